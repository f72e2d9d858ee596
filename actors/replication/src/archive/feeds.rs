//! A member's part in a step: it removes the marks that the archive has confirmed, and reads the feeds of all its
//! replicas. It keeps only its last answer. If that is not confirmed, the marks stay, and are read again.

use super::coverage::Replica;
use super::protocol::{Batch, FeedReport, Request, StepOrder};
use super::reading::{Marks, Page, Reading};
use crate::Replication;
use futures_util::future::join_all;
use ringwork_cluster::context::links::{MarkCount, Ticket};
use ringwork_cluster::context::node_core::NodeCore;
use ringwork_cluster::partition::linked::LinkedService;
use ringwork_cluster::partition::vnode::link_feed::{
    Confirmation, FeedName, LinkChanges, LinkTask, marks_max,
};
use ringwork_core::cluster::membership::Ownership;
use ringwork_core::ids::{Generation, Partition};
use ringwork_core::knobs;
use ringwork_core::replication::comparison::Comparison;
use ringwork_core::replication::directory::FeedId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::oneshot;

/// The other replicas of a vnode that takes longer must not wait for it.
const VNODE_ANSWERS_WITHIN: Duration = Duration::from_secs(2);
/// A step reads no further feed beyond so many marks, because their items would hardly fit into its answer.
const MARKS_READ_MAX: usize = 65_536;
/// The copies of new items that a node keeps of one module between two steps. Others are read from the store.
const NEW_BYTES_OF_A_MODULE_MAX: usize = 8 << 20;

/// Where a feed is. All members go through their feeds in this order, so that a step has the same keys of each replica.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    group: Partition,
    module: &'static str,
    partition: Partition,
}

/// One run of a feed.
struct Feed {
    run: MarkCount,
    data: (Ownership, Generation),
    is_trusted: bool,
    is_fresh: bool,
    /// Those of the last answer.
    sent: Marks,
}

#[derive(Default)]
pub(super) struct Feeds {
    id: FeedId,
    known: BTreeMap<Place, Feed>,
    last_batch: Option<u64>,
    /// The comparison that the archive has asked for, and the ticket with which it began here.
    comparison: Option<(u64, Ticket)>,
    /// The replicas whose comparison had ended at the last step. What it has found is marked on all members by now.
    compared: BTreeSet<(&'static str, Partition)>,
    /// When this node has found its data old or damaged, and the feeds that have begun anew since.
    renewed: Option<(u64, BTreeSet<Place>)>,
}

/// The state of a feed whose first comparison has ended, which is how a stored feed says that it is trusted.
fn ended_comparison(now_ms: u64) -> Comparison {
    let mut comparison = Comparison::first();
    while comparison.runs() {
        comparison = comparison.advanced(None, now_ms);
    }
    comparison
}

/// The feeds that this node should have.
fn places(replication: &Replication) -> BTreeMap<Place, Ownership> {
    let node = &replication.node;
    let view = node.ring.load();

    let mut places = BTreeMap::new();
    for group in view.size().partitions() {
        for partition in (0..node.copies()).map(|step| view.size().clockwise(group, step)) {
            let Some(ownership) = view.ownership(partition).filter(|its| its.holder == node.id) else {
                continue;
            };
            places.extend(
                replication.services.keys().map(|module| (Place { group, module, partition }, ownership)),
            );
        }
    }
    places
}

/// `None` if the vnode is starting or moving.
async fn read_feed(
    service: &dyn LinkedService,
    partition: Partition,
    name: FeedName,
    new_bytes_max: usize,
    (is_running, must_renew): (bool, bool),
) -> Option<Result<LinkChanges, String>> {
    let read = async {
        if !is_running && !service.start_vnode(partition).await {
            return None;
        }
        if must_renew {
            service.tell(partition, LinkTask::End(name.id, name.group));
        }
        let (done, changes) = oneshot::channel();
        service.tell(partition, LinkTask::Read(name, new_bytes_max, done));
        changes.await.ok()
    };
    let changes = tokio::time::timeout(VNODE_ANSWERS_WITHIN, read).await.ok()??;
    Some(changes.map_err(|error| format!("the changes of {} cannot be read: {error}", service.facts().name)))
}

impl Feed {
    /// `None` if it has ended.
    fn marks(&self) -> Option<usize> {
        self.run.upgrade().map(|count| count.load(Ordering::Acquire))
    }
}

impl Feeds {
    /// Whether an order confirms this member's last answer.
    pub(super) fn is_confirmed_by(&self, order: &StepOrder) -> bool {
        self.last_batch.is_some_and(|batch| order.cursor.batches.contains(&batch))
    }

    /// Ends the feeds that are only in memory. The first replicas still have their marks.
    pub(super) fn end_further_replicas(&mut self, replication: &Replication) {
        for (place, _) in self.known.extract_if(.., |place, _| place.group != place.partition) {
            replication.services[place.module].tell(place.partition, LinkTask::End(self.id, place.group));
        }
    }

    pub(super) async fn answer(
        &mut self,
        replication: &Replication,
        request: Request,
    ) -> Result<Batch, String> {
        let node = &replication.node;
        if self.id != request.feed {
            *self = Self { id: request.feed, ..Self::default() };
        }
        if self.is_confirmed_by(&request.order) {
            self.confirm(replication, &request.order);
        }
        self.last_batch = None;
        self.known.values_mut().for_each(|feed| feed.sent = Vec::new());

        let places = places(replication);
        self.forget_outdated(replication, &places);

        // Both come before the marks are counted. Otherwise they could cover a write whose mark was not.
        let replicas = BTreeSet::from_iter(places.keys().map(|place| (place.module, place.partition)));
        let compared = self.follow_comparison(node, &request.order, &replicas);
        let is_complete = |(module, partition): &(_, _)| replication.services[module].is_complete(*partition);
        let complete = BTreeSet::from_iter(replicas.into_iter().filter(is_complete));

        let mut batch = Batch::default();
        let mut pages = self.read(replication, &request, &places, &mut batch).await?;

        let compares = node.repair.settings().compares();
        batch.modules.extend(replication.services.keys().map(|module| ((*module).to_owned(), Vec::new())));
        for (place, feed) in &mut self.known {
            let Page { rows, marks, is_whole } = pages.remove(place).unwrap_or_default();
            feed.sent = marks;

            let of_replica = (place.module, place.partition);
            let replica = Replica {
                is_trusted: feed.is_trusted,
                is_fresh: feed.is_fresh,
                is_complete: complete.contains(&of_replica),
                is_drained: is_whole && complete.contains(&of_replica),
                is_compared: compares.then(|| compared.contains(&of_replica)),
            };
            let report =
                FeedReport { partition: place.partition, group: place.group, replica, rows: rows.into() };
            if let Some(reports) = batch.modules.get_mut(place.module) {
                reports.push(report);
            }
        }

        batch.id = replication.random_id().map_err(|refusal| refusal.detail)?;
        self.last_batch = Some(batch.id);
        Ok(batch)
    }

    fn confirm(&mut self, replication: &Replication, order: &StepOrder) {
        for (place, feed) in &mut self.known {
            let groups = order.cursor.trusted.get(place.module);
            let gets_trusted =
                !feed.is_trusted && groups.is_some_and(|groups| groups.contains(&place.group.0));
            feed.is_trusted |= gets_trusted;
            feed.is_fresh = false;

            if gets_trusted || !feed.sent.is_empty() {
                let confirmation = Confirmation {
                    run: feed.run.clone(),
                    keys: std::mem::take(&mut feed.sent),
                    comparison: gets_trusted.then(|| ended_comparison(replication.node.clock.wall_ms())),
                    refused: Vec::new(),
                };
                replication.services[place.module].tell(place.partition, LinkTask::Confirm(confirmation));
            }
        }
    }

    /// Forgets the feeds that have ended, or are not of the data that this node serves.
    fn forget_outdated(&mut self, replication: &Replication, places: &BTreeMap<Place, Ownership>) {
        let node = &replication.node;
        let found_ms = node.modules.links.old_data().map(|old_data| old_data.found_ms);
        if let Some(found_ms) =
            found_ms.filter(|ms| self.renewed.as_ref().is_none_or(|(known, _)| known != ms))
        {
            self.renewed = Some((found_ms, BTreeSet::new()));
            self.known.clear();
        }

        let is_outdated = |place: &Place, feed: &mut Feed| {
            let data = places.get(place).map(|ownership| (*ownership, node.generation_of(place.partition)));
            data != Some(feed.data) || feed.marks().is_none()
        };
        for (place, _) in
            self.known.extract_if(.., is_outdated).filter(|(place, _)| !places.contains_key(place))
        {
            replication.services[place.module].tell(place.partition, LinkTask::End(self.id, place.group));
        }
    }

    /// Asks for a comparison if the archive needs one. Returns the replicas for which it counts as ended.
    fn follow_comparison(
        &mut self,
        node: &NodeCore,
        order: &StepOrder,
        replicas: &BTreeSet<(&'static str, Partition)>,
    ) -> BTreeSet<(&'static str, Partition)> {
        let links = &node.modules.links;
        if self.comparison.take_if(|(id, _)| *id != order.cursor.comparison).is_some() {
            self.compared.clear();
        }
        if self.comparison.is_none() && order.cursor.needs_comparison {
            let ticket = node.ticket();
            self.comparison = Some((order.cursor.comparison, ticket));
            for (module, _) in replicas {
                links.of(module, |links| links.repair_wanted = links.repair_wanted.max(ticket));
            }
        }

        let Some((_, ticket)) = self.comparison else { return BTreeSet::new() };
        let has_ended = |(module, partition): &(&'static str, Partition)| {
            links.of(module, |links| links.repaired.get(partition) >= Some(&ticket))
        };
        std::mem::replace(&mut self.compared, replicas.iter().copied().filter(has_ended).collect())
    }

    /// Begins the feeds that are missing, and reads the items of those that have marks.
    async fn read(
        &mut self,
        replication: &Replication,
        request: &Request,
        places: &BTreeMap<Place, Ownership>,
        batch: &mut Batch,
    ) -> Result<BTreeMap<Place, Page>, String> {
        let node = &replication.node;

        // Each step begins with another group, so that none starves.
        let groups = node.ring.load().size().count() as u64;
        let first_group = Partition((request.order.cursor.step % groups) as u16);
        let mut in_turn = Vec::from_iter(places);
        let skipped = in_turn.partition_point(|(place, _)| place.group < first_group);
        in_turn.rotate_left(skipped);

        let mut pages = BTreeMap::new();
        let mut due = Vec::new();
        let mut marks_read = 0;
        let marks_read_max = knobs::bound("marks of a member in a step of an archive", MARKS_READ_MAX);
        for (&place, &ownership) in in_turn {
            match self.known.get(&place).and_then(Feed::marks) {
                Some(0) => _ = pages.insert(place, Page { is_whole: true, ..Page::default() }),
                Some(_) if marks_read >= marks_read_max => batch.has_more = true,
                marks => {
                    marks_read += marks.unwrap_or(0);
                    due.push((place, FeedName { id: self.id, group: place.group, target: None, ownership }));
                }
            }
        }

        let new_bytes_max = NEW_BYTES_OF_A_MODULE_MAX * replication.services.len() / places.len().max(1);
        let reads = due.iter().map(|(place, name)| {
            let is_running = self.known.contains_key(place);
            let must_renew = self.renewed.as_ref().is_some_and(|(_, renewed)| !renewed.contains(place));
            let service = &*replication.services[place.module];
            read_feed(service, place.partition, *name, new_bytes_max, (is_running, must_renew))
        });
        let answers = join_all(reads).await;

        let mut marked = Vec::new();
        let mut largest_marks = 0;
        for ((place, name), answer) in due.into_iter().zip(answers) {
            match answer {
                Some(Ok(changes)) if self.note_run(node, place, name.ownership, &changes) => {
                    largest_marks = largest_marks.max(changes.keys.len());
                    marked.push((place, Arc::clone(&replication.services[place.module]), changes));
                }
                Some(Err(why)) => batch.obstacle = Some(why),
                _ => {}
            }
        }
        batch.fullness_percent = (100 * largest_marks / marks_max(node).max(1)) as u64;
        if marked.is_empty() {
            return Ok(pages);
        }

        let clock = node.clock.clone();
        let request = request.clone();
        let read_items = move || {
            let mut reading = Reading::new(clock, &request);
            for (place, service, changes) in marked {
                pages.insert(place, reading.page(&*service, changes));
            }
            (pages, reading)
        };
        let (pages, reading) =
            node.spawner.on_pool_in_turn(read_items).await.map_err(|full| full.to_string())?;

        batch.has_more |= reading.is_full;
        batch.has_large_item = reading.has_large_item;
        batch.obstacle = reading.obstacle.or(batch.obstacle.take());
        Ok(pages)
    }

    /// Returns whether the changes are of the data that this node serves.
    fn note_run(
        &mut self,
        node: &NodeCore,
        place: Place,
        ownership: Ownership,
        changes: &LinkChanges,
    ) -> bool {
        if changes.generation != node.generation_of(place.partition) {
            self.known.remove(&place);
            return false;
        }

        if self.known.get(&place).is_none_or(|feed| !feed.run.ptr_eq(&changes.run)) {
            let feed = Feed {
                run: changes.run.clone(),
                data: (ownership, changes.generation),
                is_trusted: !changes.comparison.is_copying(),
                is_fresh: true,
                sent: Vec::new(),
            };
            self.known.insert(place, feed);
            self.renewed.iter_mut().for_each(|(_, renewed)| _ = renewed.insert(place));
        }
        true
    }
}
