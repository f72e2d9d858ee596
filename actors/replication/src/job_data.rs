//! Makes sure that the target has the data of a job before it gets the job. Replicas receive the items of a call one by
//! one, and can miss earlier calls, so the sender's own replica is not enough. The sender asks the other replicas for
//! the items of the job's routing key that it lacks, and sends those first.

use super::Replication;
use super::batch::{Batch, Failure, Key};
use super::members::Question;
use super::sender::{Group, Sender, replicas_up};
use futures_util::future::join_all;
use ringwork_cluster::partition::items::read_partition;
use ringwork_cluster::partition::linked::{LinkedService, VisitAny};
use ringwork_core::cluster::membership::Ownership;
use ringwork_core::ids::{NodeId, Partition};
use ringwork_core::knobs;
use ringwork_core::module::fingerprint::Fingerprints;
use ringwork_core::module::keyspace::Snapshot;
use ringwork_core::module::store::{Flow, KeyRange};
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::wire::blob::Blob;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

const PAGE_ROUTING_KEYS_MAX: usize = 256;
const PAGE_ITEMS_MAX: usize = 8192;
const PAGE_BYTES_MAX: usize = 1 << 20;
/// How long jobs wait for a replica that is up and does not answer. Only that one may have the items of a call that is
/// still under way. This is the default time limit of a call.
const LAST_REPLICA_WITHIN: Duration = Duration::from_secs(10);

/// Some items of a few routing keys. Items sort like their routing keys.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct DataPage {
    /// In ascending order.
    routing_keys: Vec<Blob>,
    /// If set, the page begins after this item of the first key, and ends with this item of the last key.
    after: Option<Blob>,
    last: Option<Blob>,
    /// Of the items that the sender has.
    fingerprints: BTreeSet<[u8; 8]>,
}

/// The items of a page that a replica has and the sender lacks.
#[derive(Serialize, Deserialize)]
pub(super) struct MissingItems {
    items: Vec<Blob>,
    /// Where the replica has stopped, if that is before the end of the page.
    last: Option<Blob>,
    is_complete: bool,
}

impl DataPage {
    /// Visits the items. If there are too many, it returns the key of the last one that it has visited.
    fn fold(
        &self,
        service: &dyn LinkedService,
        items: &Snapshot,
        visit: VisitAny<'_>,
    ) -> Result<Option<Blob>, String> {
        let items_max = knobs::bound("items in a page of a job's data", PAGE_ITEMS_MAX);
        let mut visited_items = 0;
        let mut visited_bytes = 0;
        let mut last = None;

        for mut range in self.routing_keys.iter().filter_map(|key| service.data_range(key)) {
            let [after, end] =
                [&self.after, &self.last].map(|limit| limit.clone().filter(|key| range.contains(key)));
            range.start = after.map_or(range.start, |key| Bound::Excluded(key.0));
            range.end = end.map_or(range.end, |key| Bound::Included(key.0));
            if range.is_empty() || last.is_some() {
                continue;
            }

            service.fold(items, &range, &mut |item| {
                visited_items += 1;
                visited_bytes += item.bytes_about();
                if visit(item)?.is_break() || visited_items >= items_max || visited_bytes >= PAGE_BYTES_MAX {
                    last = Some(item.key().into());
                    return Ok(Flow::Break(()));
                }
                Ok(Flow::Continue(()))
            })?;
        }
        Ok(last)
    }
}

/// The checks of one round.
pub(super) struct JobData<'a> {
    sender: &'a Sender,
    /// The nodes that have not answered, and why. Each would cost every further group a timeout.
    failed: BTreeMap<NodeId, String>,
}

impl<'a> JobData<'a> {
    pub(super) fn new(sender: &'a Sender) -> Self {
        Self { sender, failed: BTreeMap::new() }
    }

    /// Adds what `items` lack for these jobs to the batch. Returns whether the jobs may follow it.
    pub(super) async fn add_missing(
        &mut self,
        group: &mut Group,
        items: &Snapshot,
        jobs: &[Key],
        batch: &mut Batch<'_>,
    ) -> Result<bool, Failure> {
        if planted(Mutant::SendJobOfOneReplica) {
            return Ok(true);
        }

        let now = self.sender.node().clock.moment();
        let needs_all = now < *group.jobs_wait_since.get_or_insert(now) + LAST_REPLICA_WITHIN;
        let routing_keys = self.routing_keys(items, jobs).map_err(Failure::Group)?;
        let mut left = &routing_keys[..];
        let mut after = None;

        while !left.is_empty() {
            batch.check(group.name.group)?;
            let page = self.read_page(items, left, after).map_err(Failure::Group)?;
            let answers = match self.ask_replicas(group, &page, needs_all).await {
                Ok(answers) => answers,
                Err(_) if needs_all => return Ok(false),
                Err(why) => return Err(Failure::Group(format!("its jobs wait for other replicas: {why}"))),
            };

            for item in BTreeSet::from_iter(answers.iter().flat_map(|answer| &answer.items)) {
                batch.add_encoded(group.name.group, item).await?;
            }
            after = answers.into_iter().filter_map(|answer| answer.last).chain(page.last).min();
            left = &left[self.position(&page.routing_keys, after.as_ref())..];
        }

        group.jobs_wait_since = None;
        Ok(true)
    }

    /// Those of the jobs that can still run, in ascending order.
    fn routing_keys(&self, items: &Snapshot, jobs: &[Key]) -> Result<Vec<Blob>, String> {
        let mut keys = BTreeSet::new();
        for (job, _) in jobs {
            self.sender.service.fold(items, &KeyRange::only(job), &mut |item| {
                keys.extend(item.is_open_job().then(|| item.routing_key().into()));
                Ok(Flow::Break(()))
            })?;
        }
        Ok(Vec::from_iter(keys))
    }

    /// The position of an item's routing key. Without an item it is the end.
    fn position(&self, routing_keys: &[Blob], item: Option<&Blob>) -> usize {
        let has_item = |key: &Blob| {
            item.zip(self.sender.service.data_range(key)).is_some_and(|(item, range)| range.contains(item))
        };
        routing_keys.iter().position(has_item).unwrap_or(routing_keys.len())
    }

    fn read_page(&self, items: &Snapshot, left: &[Blob], after: Option<Blob>) -> Result<DataPage, String> {
        let keys_max = knobs::bound("routing keys in a page of a job's data", PAGE_ROUTING_KEYS_MAX);
        let routing_keys = left[..left.len().min(keys_max)].to_vec();
        let mut page = DataPage { routing_keys, after, last: None, fingerprints: BTreeSet::new() };

        let prints = Fingerprints::new(self.sender.replication().cluster(), self.sender.facts.name);
        let mut fingerprints = BTreeSet::new();
        let mut scratch = Vec::new();
        let last = page.fold(&*self.sender.service, items, &mut |item| {
            fingerprints.insert(item.fingerprint(&prints, &mut scratch)?);
            Ok(Flow::Continue(()))
        })?;

        page.routing_keys.truncate(self.position(&page.routing_keys, last.as_ref()) + 1);
        Ok(DataPage { last, fingerprints, ..page })
    }

    /// Asks the other replicas that are up. With the sender's own, half of all must be complete. One of these has each
    /// write that a majority has acknowledged.
    async fn ask_replicas(
        &mut self,
        group: &Group,
        page: &DataPage,
        needs_all: bool,
    ) -> Result<Vec<MissingItems>, String> {
        let sender = self.sender;
        let module = sender.facts.name;
        let ask = async |(partition, ownership): (Partition, Ownership)| {
            let question =
                Question::MissingItems { module: module.to_owned(), partition, page: page.clone() };
            let answer = match self.failed.get(&ownership.holder) {
                Some(why) => Err(why.clone()),
                None => sender.replication().ask::<MissingItems>(ownership.holder, &question).await,
            };
            answer.map_err(|why| (ownership.holder, why))
        };

        let view = sender.node().ring.load_full();
        let replicas = sender.node().copies();
        let up = replicas_up(&view, module, group.name.group, replicas);
        let results = join_all(up.filter(|(its, _)| *its != group.assignment.partition).map(ask)).await;

        let failures = Vec::from_iter(results.iter().filter_map(|result| result.as_ref().err().cloned()));
        let problem = failures.first().map(|(_, why)| why.clone());
        self.failed.extend(failures);

        let answers = Vec::from_iter(results.into_iter().flatten());
        let complete = 1 + answers.iter().filter(|answer| answer.is_complete).count();
        if 2 * complete < replicas || needs_all && problem.is_some() {
            return Err(problem.unwrap_or_else(|| "too few have all data".to_owned()));
        }
        Ok(answers)
    }
}

impl Replication {
    /// The answer of a replica on this node.
    pub(super) async fn missing_items(
        &self,
        module: &str,
        partition: Partition,
        page: DataPage,
    ) -> Result<MissingItems, String> {
        let service = self.service(module)?.clone();
        let node = self.node.clone();
        let prints = Fingerprints::new(self.cluster(), module);

        let read = move || {
            let was_complete = service.is_complete(partition);
            let mut items = Vec::new();
            let mut last = None;
            let mut scratch = Vec::new();
            read_partition(&node, service.facts().name, partition, |snapshot| {
                last = page.fold(&*service, snapshot, &mut |item| {
                    if !page.fingerprints.contains(&item.fingerprint(&prints, &mut scratch)?) {
                        item.encode(&mut scratch)?;
                        items.push(scratch.as_slice().into());
                    }
                    Ok(Flow::Continue(()))
                })?;
                Ok(())
            })?;
            Ok(MissingItems { items, last, is_complete: was_complete && service.is_complete(partition) })
        };
        self.node.spawner.on_pool_in_turn(read).await.map_err(|full| full.to_string())?
    }
}
