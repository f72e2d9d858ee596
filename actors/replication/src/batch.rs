//! Packs the items of any groups into requests, and removes their marks when the target has confirmed them. A request
//! that fails because of its body is divided, until it passes or one item is left.

use super::peer::{Obstacle, RequestFailure};
use super::protocol::{Operation, ROWS_MAX};
use super::sender::Sender;
use bytes::Bytes;
use ringwork_cluster::backup::rows;
use ringwork_cluster::context::links::MarkCount;
use ringwork_cluster::partition::vnode::link_feed::{Confirmation, LinkTask};
use ringwork_core::handoff::dirty::Change;
use ringwork_core::ids::Partition;
use ringwork_core::knobs;
use ringwork_core::module::keyspace::Snapshot;
use ringwork_core::module::store::{Flow, KeyRange};
use ringwork_core::mutant::{Mutant, planted};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

/// A receiver that breaks down at so many single items in a row has a fault of its own.
const BROKEN_IN_A_ROW_MAX: usize = 8;

/// The key of an item, with its last change if it is marked.
pub(super) type Key = (Vec<u8>, Option<Change>);

/// Where items are read.
#[derive(Clone)]
pub(super) struct Source {
    pub(super) group: Partition,
    pub(super) partition: Partition,
    pub(super) run: MarkCount,
    pub(super) items: Rc<Snapshot>,
    /// For streams.
    pub(super) version: String,
}

/// What has failed, and why.
pub(super) enum Failure {
    /// A group cannot be read here.
    Group(String),
    /// The target cannot store some items of a group now.
    Refused(String),
    Link(String),
}

type Sent = Vec<(Vec<u8>, Change)>;

/// An item in the body.
struct Entry {
    group: Partition,
    bytes: Range<usize>,
    /// `None` for an item of another replica.
    key: Option<Key>,
    /// Empty for a link.
    routing_key: Vec<u8>,
}

pub(super) struct Batch<'a> {
    sender: &'a Sender,
    body: Vec<u8>,
    bytes_max: usize,
    entries: Vec<Entry>,
    /// The groups of this batch, each with the keys that the target has.
    sources: BTreeMap<Partition, (Source, Sent)>,
    /// The groups that the target has refused in this round, and why.
    refused: BTreeMap<Partition, String>,
}

impl<'a> Batch<'a> {
    pub(super) fn new(sender: &'a Sender) -> Self {
        let (body, entries, sources, refused) = Default::default();
        Self { sender, body, bytes_max: sender.peer.batch_bytes(), entries, sources, refused }
    }

    /// Fails if the target has refused an item of the group.
    pub(super) fn check(&self, group: Partition) -> Result<(), Failure> {
        self.refused.get(&group).map_or(Ok(()), |why| Err(Failure::Refused(why.clone())))
    }

    /// Adds the items with these keys, and sends whenever the batch is full. An item that cannot be read waits.
    pub(super) async fn add(&mut self, source: &Source, keys: Vec<Key>) -> Result<(), Failure> {
        let mut scratch = Vec::new();
        for key in keys {
            // Checked for each key, because a flush in this loop may find that the target refuses the group.
            self.check(source.group)?;
            if self.sender.refused.borrow().must_wait(source.group, &key) {
                continue;
            }

            let start = self.body.len();
            match self.add_item(source, &key.0, &mut scratch) {
                Ok(_) if self.body.len() == start => self.unmark(source, key),
                Ok(routing_key) => {
                    self.note_source(source);
                    self.entries.push(Entry {
                        group: source.group,
                        bytes: start..self.body.len(),
                        key: Some(key),
                        routing_key,
                    });
                }
                Err(why) => {
                    // Rendering may have written a part of the item.
                    self.body.truncate(start);
                    self.set_aside(source, key, &format!("it cannot be sent: {why}"))
                        .map_err(Failure::Group)?;
                }
            }

            if self.is_full() {
                self.flush().await.map_err(Failure::Link)?;
            }
        }
        Ok(())
    }

    /// Adds an item of another replica.
    pub(super) async fn add_encoded(&mut self, group: Partition, item: &[u8]) -> Result<(), Failure> {
        debug_assert!(!self.sender.is_stream(), "the versions of a stream come from one replica");
        let start = self.body.len();
        rows::put(&mut self.body, &[], item);
        self.entries.push(Entry { group, bytes: start..self.body.len(), key: None, routing_key: Vec::new() });
        if self.is_full() { self.flush().await.map_err(Failure::Link) } else { Ok(()) }
    }

    fn is_full(&self) -> bool {
        self.entries.len() >= knobs::bound("items in a batch of a link", ROWS_MAX)
            || self.body.len() >= self.bytes_max
    }

    /// A key has no item if that has expired, or if another item hides it. Returns the routing key for a stream.
    fn add_item(&mut self, source: &Source, key: &[u8], encoded: &mut Vec<u8>) -> Result<Vec<u8>, String> {
        let mut routing_key = Vec::new();
        self.sender.service.fold(&source.items, &KeyRange::only(key), &mut |item| {
            if planted(Mutant::SkipDeletions) && item.is_deletion() {
                return Ok(Flow::Break(()));
            }

            item.encode(encoded)?;
            match &mut *self.sender.render.borrow_mut() {
                Some(render) => {
                    routing_key = item.routing_key().to_vec();
                    render(key, encoded, &source.version, &mut self.body)?;
                }
                None => rows::put(&mut self.body, &[], encoded),
            }
            Ok(Flow::Break(()))
        })?;
        Ok(routing_key)
    }

    fn note_source(&mut self, source: &Source) {
        let (known, _) = self.sources.entry(source.group).or_insert_with(|| (source.clone(), Vec::new()));
        debug_assert!(known.run.ptr_eq(&source.run), "a round reads each feed once");
    }

    /// Removes the mark of a key that needs no request.
    pub(super) fn unmark(&mut self, source: &Source, key: Key) {
        self.note_source(source);
        self.note_sent(source.group, key);
    }

    fn note_sent(&mut self, group: Partition, (key, change): Key) {
        self.sender.refused.borrow_mut().remove(group, &key);
        if let Some(((_, sent), change)) = self.sources.get_mut(&group).zip(change) {
            sent.push((key, change));
        }
    }

    /// Lets an item wait, so that the others can go on.
    fn set_aside(&self, source: &Source, key: Key, why: &str) -> Result<(), String> {
        let sender = self.sender;
        let mut name = None;
        let mut encoded = Vec::new();
        // An item that cannot be read is named by its key.
        let _ = sender.service.fold(&source.items, &KeyRange::only(&key.0), &mut |item| {
            item.encode(&mut encoded)?;
            name = sender.replication().host.item_name(sender.facts.name, &encoded);
            Ok(Flow::Break(()))
        });

        let name = name.unwrap_or_else(|| format!("{:?}", String::from_utf8_lossy(&key.0)));
        let why = format!("{}: {why}", String::from_iter(name.chars().take(300)));
        sender.refused.borrow_mut().note(source.group, key, why, sender.node().clock.moment())
    }

    pub(super) async fn flush(&mut self) -> Result<(), String> {
        let body = Bytes::from(std::mem::take(&mut self.body));
        let mut entries = std::mem::take(&mut self.entries);
        if planted(Mutant::UnmarkBeforeConfirmed) {
            entries
                .iter()
                .for_each(|entry| entry.key.iter().for_each(|key| self.note_sent(entry.group, key.clone())));
            self.confirm();
        }

        let outcome = self.send_all(&body, &mut entries).await;
        // Also after a failure: the keys that needed no request can lose their marks.
        self.confirm();
        self.sources.clear();
        outcome
    }

    async fn send_all(&mut self, body: &Bytes, entries: &mut [Entry]) -> Result<(), String> {
        let limit = &self.sender.peer.limit;
        let mut broken_in_a_row = 0;

        // The next part is the last one.
        let mut parts = vec![entries];
        while let Some(part) = parts.pop() {
            let Some(start) = part.first().map(|first| first.bytes.start) else { continue };
            // The limit may have shrunk since the batch was filled. A single item is sent even if it exceeds it.
            let fitting = part.partition_point(|entry| entry.bytes.end - start <= limit.get().bytes());
            let (part, rest) = part.split_at_mut(fitting.max(1));
            parts.push(rest);

            let bytes = body.slice(start..part[part.len() - 1].bytes.end);
            let size = bytes.len();
            let Err(failure) = self.send(bytes, part).await else {
                broken_in_a_row = 0;
                continue;
            };

            match (failure.obstacle, part) {
                (Obstacle::Other, _) => return Err(failure.why),
                (obstacle, [single]) => {
                    self.refuse(single, &failure.why)?;
                    broken_in_a_row += usize::from(obstacle == Obstacle::Broken);
                    if obstacle == Obstacle::TooSlow {
                        limit.update(|limit| limit.with_longer_timeout());
                    }
                    if obstacle == Obstacle::TooSlow || broken_in_a_row == BROKEN_IN_A_ROW_MAX {
                        return Err(self.sender.refused.borrow().describe().unwrap_or(failure.why));
                    }
                }
                (obstacle, several) => {
                    limit.update(|limit| limit.after_failure(size, obstacle));
                    // The operator has waited long enough to learn of it.
                    if obstacle == Obstacle::TooSlow {
                        return Err(format!("{}; the next requests are smaller", failure.why));
                    }
                    let (first, second) = several.split_at_mut(several.len() / 2);
                    parts.extend([second, first]);
                }
            }
        }
        Ok(())
    }

    /// Makes one request. The groups that the target cannot store do not hold up the others.
    async fn send(&mut self, body: Bytes, entries: &mut [Entry]) -> Result<(), RequestFailure> {
        let sender = self.sender;
        let bytes = body.len();
        sender.peer.pace(bytes).await;
        // Checked after the wait for bandwidth, during which the link may have expired.
        sender.check_allowed()?;

        let begun = sender.node().clock.moment();

        if sender.is_stream() {
            // If a power loss took a state back, nothing would correct the receiver.
            sender.node().storage.barrier(true).await.map_err(|error| error.to_string())?;
            sender.peer.post_lines(body).await?;
        } else if let Err(failure) = sender.exchange(Operation::Merge, &body).await {
            let groups: Option<Vec<_>> =
                failure.rows.iter().map(|row| Some(entries.get(*row)?.group)).collect();
            let Some(groups) = groups.filter(|groups| !groups.is_empty()) else { return Err(failure) };
            self.refused.extend(groups.into_iter().map(|group| (group, failure.why.clone())));
        }

        let is_quick = sender.node().clock.moment() < begun + sender.peer.within(bytes) / 4;
        sender.peer.limit.update(|limit| limit.after_success(bytes, is_quick));

        if sender.is_stream() {
            let routing_keys = entries.iter().map(|entry| entry.routing_key.as_slice()).collect();
            let failed = sender.mark_successors(routing_keys).await;
            for (place, why) in failed {
                self.refuse(
                    &mut entries[place],
                    &format!("the item that replaces it cannot be sent: {why}"),
                )?;
            }
        }

        let mut items = 0;
        for entry in entries {
            if !self.refused.contains_key(&entry.group) {
                items += 1;
                entry.key.take().into_iter().for_each(|key| self.note_sent(entry.group, key));
            }
        }

        sender.progress(|feed| {
            feed.activity.items += items;
            feed.activity.bytes += bytes as u64;
        });
        // Confirm after each request, so that a slow or failing later one does not keep these keys marked.
        self.confirm();
        Ok(())
    }

    fn refuse(&mut self, entry: &mut Entry, why: &str) -> Result<(), String> {
        match entry.key.take().zip(self.sources.get(&entry.group)) {
            Some((key, (source, _))) => self.set_aside(source, key, why),
            // No job of the group may go without this item.
            None => {
                self.refused.insert(entry.group, why.to_owned());
                Ok(())
            }
        }
    }

    fn confirm(&mut self) {
        for (source, sent) in self.sources.values_mut().filter(|(_, sent)| !sent.is_empty()) {
            let keys = std::mem::take(sent);
            let confirmation =
                Confirmation { run: source.run.clone(), keys, comparison: None, refused: Vec::new() };
            self.sender.service.tell(source.partition, LinkTask::Confirm(confirmation));
        }
    }
}
