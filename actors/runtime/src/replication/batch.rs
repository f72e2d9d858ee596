//! Packs the items of any groups into requests, and removes their marks when the target has confirmed them.

use super::protocol::{Operation, ROWS_MAX, RequestError};
use super::sender::Sender;
use crate::backup::rows;
use crate::context::links::MarkCount;
use crate::partition::vnode::link_feed::{Confirmation, LinkTask};
use ringwork_core::handoff::dirty::Change;
use ringwork_core::ids::Partition;
use ringwork_core::knobs;
use ringwork_core::module::keyspace::Snapshot;
use ringwork_core::module::store::{Flow, KeyRange};
use ringwork_core::mutant::{Mutant, planted};
use std::collections::BTreeMap;
use std::rc::Rc;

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

pub(super) struct Batch<'a> {
    sender: &'a Sender,
    body: Vec<u8>,
    bytes_max: usize,
    /// The group of each item.
    items: Vec<Partition>,
    /// By group, each with the partition of its vnode.
    confirmations: BTreeMap<Partition, (Partition, Confirmation)>,
    /// The groups that the target has refused in this round, and why.
    refused: BTreeMap<Partition, String>,
}

impl<'a> Batch<'a> {
    pub(super) fn new(sender: &'a Sender) -> Self {
        let (body, items, confirmations, refused) = Default::default();
        Self { sender, body, bytes_max: sender.peer.batch_bytes(), items, confirmations, refused }
    }

    /// Fails if the target has refused an item of the group.
    pub(super) fn check(&self, group: Partition) -> Result<(), Failure> {
        self.refused.get(&group).map_or(Ok(()), |why| Err(Failure::Refused(why.clone())))
    }

    /// Adds the items with these keys, and sends whenever the batch is full. An item that cannot be read stays marked.
    pub(super) async fn add(&mut self, source: &Source, keys: Vec<Key>) -> Result<(), Failure> {
        let mut scratch = Vec::new();
        let mut outcome = Ok(());
        for key in keys {
            self.check(source.group)?;
            match self.add_item(source, &key.0, &mut scratch) {
                Ok(()) => self.unmark(source, key),
                Err(why) => outcome = Err(Failure::Group(why)),
            }
            if self.is_full() {
                self.flush().await.map_err(Failure::Link)?;
            }
        }
        outcome
    }

    /// Adds an item of another replica.
    pub(super) async fn add_encoded(&mut self, group: Partition, item: &[u8]) -> Result<(), Failure> {
        debug_assert!(!self.sender.is_stream(), "the versions of a stream come from one replica");
        rows::put(&mut self.body, &[], item);
        self.items.push(group);
        if self.is_full() { self.flush().await.map_err(Failure::Link) } else { Ok(()) }
    }

    fn is_full(&self) -> bool {
        self.items.len() >= knobs::bound("items in a batch of a link", ROWS_MAX)
            || self.body.len() >= self.bytes_max
    }

    /// A key has no item if that has expired, or if another item hides it.
    fn add_item(&mut self, source: &Source, key: &[u8], encoded: &mut Vec<u8>) -> Result<(), String> {
        self.sender.service.fold(&source.items, &KeyRange::only(key), &mut |item| {
            if planted(Mutant::SkipDeletions) && item.is_deletion() {
                return Ok(Flow::Break(()));
            }

            item.encode(encoded)?;
            match &mut *self.sender.render.borrow_mut() {
                Some(render) => render(key, encoded, &source.version, &mut self.body)?,
                None => rows::put(&mut self.body, &[], encoded),
            }
            self.items.push(source.group);
            Ok(Flow::Break(()))
        })
    }

    /// Removes the mark of a key when this batch is confirmed.
    pub(super) fn unmark(&mut self, source: &Source, key: Key) {
        let (key, Some(change)) = key else { return };
        let empty = || Confirmation { run: source.run.clone(), keys: Vec::new(), comparison: None };
        let (_, confirmation) =
            self.confirmations.entry(source.group).or_insert_with(|| (source.partition, empty()));
        debug_assert!(confirmation.run.ptr_eq(&source.run), "a round reads each feed once");
        confirmation.keys.push((key, change));
    }

    pub(super) async fn flush(&mut self) -> Result<(), String> {
        if planted(Mutant::UnmarkBeforeConfirmed) {
            self.confirm();
        }

        let sender = self.sender;
        let body = std::mem::take(&mut self.body);
        let bytes = body.len();
        if bytes > 0 {
            sender.peer.pace(bytes).await;
            sender.check_allowed()?;
            if sender.is_stream() {
                // If a power loss took a state back, nothing would correct the receiver.
                sender.node().storage.barrier(true).await.map_err(|error| error.to_string())?;
                sender.peer.post_lines(body.into()).await?;
            } else if let Err(error) = sender.peer.exchange(sender.facts, Operation::Merge, &body).await {
                self.note_refused(error)?;
            }

            sender.progress(|feed| {
                feed.activity.items += self.items.len() as u64;
                feed.activity.bytes += bytes as u64;
            });
        }

        self.items.clear();
        self.confirm();
        Ok(())
    }

    /// Takes the refused groups out of the batch, so that they do not hold up the others. Fails if the error is not
    /// about single rows.
    fn note_refused(&mut self, error: RequestError) -> Result<(), String> {
        let groups: Option<Vec<_>> = error.rows.iter().map(|row| self.items.get(*row).copied()).collect();
        for group in groups.filter(|groups| !groups.is_empty()).ok_or(&error.why)? {
            self.refused.entry(group).or_insert_with(|| error.why.clone());
            self.confirmations.remove(&group);
        }
        self.items.retain(|group| !self.refused.contains_key(group));
        Ok(())
    }

    fn confirm(&mut self) {
        for (partition, confirmation) in std::mem::take(&mut self.confirmations).into_values() {
            self.sender.service.tell(partition, LinkTask::Confirm(confirmation));
        }
    }
}
