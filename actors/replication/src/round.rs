//! What a round sends of each group: its marked keys and one page of its comparison, both from one snapshot. Jobs wait
//! until the target has confirmed all other items, because a job must not overtake the data of its call.

use super::batch::{Batch, Failure, Key, Source};
use super::job_data::JobData;
use super::peer::Obstacle;
use super::protocol::{Operation, ROWS_MAX};
use super::sender::{Group, Milestone, Sender};
use super::stream::Resend;
use ringwork_cluster::backup::rows;
use ringwork_cluster::partition::vnode::link_feed::{Confirmation, LinkChanges, LinkTask};
use ringwork_core::knobs;
use ringwork_core::module::fingerprint::Fingerprints;
use ringwork_core::module::keyspace::Snapshot;
use ringwork_core::module::store::{Flow, KeyRange};
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::replication::comparison::{Comparison, Skipping, is_job};
use ringwork_core::ring::KeyHash;
use ringwork_core::wire::blob::Blob;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::oneshot;

/// A page ends when this much was read, also if it belongs to other groups.
const SCANNED_ITEMS_MAX: usize = 8 * ROWS_MAX;
const SCANNED_BYTES_MAX: usize = 8 << 20;
/// A group that was refused first tries this many keys, which saves bandwidth during a long outage.
const RETRIED_KEYS_MAX: usize = 16;
pub(super) const VNODE_ANSWERS_WITHIN: Duration = Duration::from_secs(10);

/// What is left to do for a group once its data is confirmed.
struct Remainder {
    jobs: Option<(Source, Vec<Key>)>,
    milestone: Option<Milestone>,
    /// The comparison after the page, if there was one.
    comparison: Option<Comparison>,
    differences: u64,
    /// What remains to be sent again, if a page of that was.
    resend: Option<Resend>,
}

/// Some keys of a group.
pub(super) struct Page {
    pub(super) keys: Vec<Key>,
    /// Their rows for [`Operation::Compare`]. A stream has none.
    fingerprints: Vec<u8>,
    /// Where the page ends, unless that is the end of its range.
    pub(super) last: Option<Blob>,
}

impl Sender {
    /// Takes groups from `due` until none is left, with one request at a time. The flag says whether a group also
    /// sends a page.
    pub(super) async fn send_groups(&self, due: &RefCell<Vec<(&mut Group, bool)>>) -> Result<(), String> {
        let mut batch = Batch::new(self);
        let mut open = Vec::new();
        while let Some((group, has_page)) = { due.borrow_mut().pop() } {
            let sent = self.send_data(group, has_page, &mut batch).await;
            open.extend(self.unless_local(group, sent)?.flatten().map(|remainder| (group, remainder)));
        }
        batch.flush().await?;

        // A job's data may be only on other replicas. The target must confirm that, too, before it gets the job.
        let mut job_data = JobData::new(self);
        let mut ready = Vec::new();
        for (group, mut remainder) in open {
            let is_ready = match &mut remainder.jobs {
                Some((source, jobs)) => match self.hold_jobs(source, jobs) {
                    Ok(()) => job_data.add_missing(group, &source.items, jobs, &mut batch).await,
                    Err(why) => Err(Failure::Group(why)),
                },
                None => Ok(true),
            };
            ready.extend((self.unless_local(group, is_ready)? == Some(true)).then_some((group, remainder)));
        }
        batch.flush().await?;

        let mut done = Vec::new();
        for (group, mut remainder) in ready {
            let added = match remainder.jobs.take() {
                Some((source, jobs)) => batch.add(&source, jobs).await,
                None => Ok(()),
            };
            done.extend(self.unless_local(group, added)?.map(|()| (group, remainder)));
        }
        batch.flush().await?;

        // Any of the requests above may have been refused for a group. Its progress must then not be recorded.
        for (group, remainder) in done {
            if self.unless_local(group, batch.check(group.name.group))?.is_some() {
                self.finish(group, remainder);
            }
        }
        Ok(())
    }

    /// Leaves out the jobs that would overtake a refused item of their key.
    fn hold_jobs(&self, source: &Source, jobs: &mut Vec<Key>) -> Result<(), String> {
        if !self.refused.borrow().has_any(source.group) {
            return Ok(());
        }

        for job in std::mem::take(jobs) {
            let mut data = None;
            self.service.fold(&source.items, &KeyRange::only(&job.0), &mut |item| {
                data = self.service.data_range(item.routing_key());
                Ok(Flow::Break(()))
            })?;

            let mut refused = self.refused.borrow_mut();
            match data.and_then(|data| refused.first_in(source.group, &data)) {
                Some(why) => refused.note(source.group, job, why, self.node().clock.moment())?,
                None => jobs.push(job),
            }
        }
        Ok(())
    }

    /// A group that cannot be read or stored does not hold up the others.
    fn unless_local<T>(&self, group: &mut Group, outcome: Result<T, Failure>) -> Result<Option<T>, String> {
        match outcome {
            Ok(value) => Ok(Some(value)),
            Err(Failure::Link(why)) => Err(why),
            Err(Failure::Refused(why)) => {
                self.retry_later(group, why);
                Ok(None)
            }
            Err(Failure::Group(why)) => {
                self.problem
                    .set(Some(format!("cannot read partition {}: {why}", group.assignment.partition)));
                Ok(None)
            }
        }
    }

    /// `None` if the vnode is starting or moving.
    async fn read_feed(&self, group: &mut Group) -> Result<Option<LinkChanges>, Failure> {
        let partition = group.assignment.partition;
        let read = async {
            if group.run.strong_count() == 0 && !self.service.start_vnode(partition).await {
                return None;
            }
            let (done, changes) = oneshot::channel();
            self.service.tell(partition, LinkTask::Read(group.name, 0, done));
            changes.await.ok()
        };
        let Ok(Some(changes)) = tokio::time::timeout(VNODE_ANSWERS_WITHIN, read).await else {
            return Ok(None);
        };
        let changes = changes.map_err(|error| Failure::Group(error.to_string()))?;

        // The feed has begun a new run, so what this sender knows of the previous one no longer holds.
        if !changes.run.ptr_eq(&group.run) {
            group.run = changes.run.clone();
            group.generation = changes.generation;
            group.comparison = changes.comparison.clone();
            group.skipping = Skipping::default();
            group.compares_for = 0;
            self.refused.borrow_mut().keep_groups(|its| its != group.name.group);
            self.reach(group, None);
        }

        Ok(self.is_current(group).then_some(changes))
    }

    async fn send_data(
        &self,
        group: &mut Group,
        has_page: bool,
        batch: &mut Batch<'_>,
    ) -> Result<Option<Remainder>, Failure> {
        let partition = group.assignment.partition;
        // Taken before the feed is read. Otherwise it could cover a write that is not among the keys.
        let milestone = self.milestone(group);
        let Some(LinkChanges { run, keys, items, .. }) = self.read_feed(group).await? else {
            return Ok(None);
        };

        // The items may need a definition that is as new as they are.
        self.follow_metadata().map_err(Failure::Link)?;

        let source = Source {
            group: group.name.group,
            partition,
            run,
            items: Rc::new(items),
            version: self.version(group).map_err(Failure::Link)?,
        };

        let mut keys = Vec::from_iter(keys.into_iter().map(|(key, change)| (key, Some(change))));
        let mut remainder =
            Remainder { jobs: None, milestone, comparison: None, differences: 0, resend: None };

        if has_page && group.comparison.runs() {
            let (mut differing, next) = self.compare_page(group, &source.items).await?;
            // Marked keys are sent anyway, and do not count as differences.
            differing.retain(|(key, _)| keys.binary_search_by(|(marked, _)| marked.cmp(key)).is_err());
            remainder.comparison = Some(next);
            remainder.differences = differing.len() as u64;

            if planted(Mutant::SendPageOfOldSnapshot) {
                let items = group.old_items.get_or_insert_with(|| source.items.clone()).clone();
                batch.add(&Source { items, ..source.clone() }, std::mem::take(&mut differing)).await?;
            }
            keys.extend(differing);
        }

        let mut further = self.refused.borrow().keys_to_retry(source.group);
        if let Some((page, next)) = self.page_to_resend(group, &source.items).map_err(Failure::Group)? {
            further.extend(page);
            remainder.resend = Some(next);
        }
        if !further.is_empty() {
            // The sort is stable, so of equal keys the marked one stays.
            keys.extend(further);
            keys.sort_by(|one, other| one.0.cmp(&other.0));
            keys.dedup_by(|later, earlier| later.0 == earlier.0);
        }

        let mut jobs = Vec::from_iter(keys.extract_if(.., |(key, _)| self.facts.has_jobs && is_job(key)));
        if planted(Mutant::SendJobFirst) && !jobs.is_empty() {
            std::mem::swap(&mut jobs, &mut keys);
        }

        // Flush a few keys first. If the target still refuses the group, the next `add` fails before it sends the rest.
        if group.retry.is_some() {
            batch.add(&source, keys.drain(..keys.len().min(RETRIED_KEYS_MAX)).collect()).await?;
            batch.flush().await.map_err(Failure::Link)?;
        }
        batch.add(&source, keys).await?;

        if jobs.is_empty() {
            return Ok(Some(remainder));
        }
        if self.is_stream() || group.comparison.postpones_jobs() {
            jobs.into_iter().for_each(|job| batch.unmark(&source, job));
            return Ok(Some(remainder));
        }
        // Without a milestone, this replica does not count for the data of a job.
        Ok(milestone.map(|_| Remainder { jobs: Some((source, jobs)), ..remainder }))
    }

    /// Returns the keys of the next page that have to be sent, and the comparison after it.
    async fn compare_page(
        &self,
        group: &mut Group,
        items: &Snapshot,
    ) -> Result<(Vec<Key>, Comparison), Failure> {
        let comparison = &group.comparison;
        let page = self.read_page(group, items, &comparison.range(), &|key| comparison.includes(key));
        let Page { mut keys, fingerprints, last } = page.map_err(Failure::Group)?;
        let next = comparison.advanced(last, self.node().clock.wall_ms());

        if self.is_stream() || keys.is_empty() {
            return Ok((keys, next));
        }

        if group.comparison.is_copying() && group.skipping.skips_next() {
            group.skipping = group.skipping.after(true);
            return Ok((keys, next));
        }

        self.peer.pace(fingerprints.len()).await;
        let differs = self.exchange(Operation::Compare, &fingerprints).await.map_err(|error| {
            if error.obstacle != Obstacle::Other {
                self.peer.limit.update(|limit| limit.after_failure(fingerprints.len(), error.obstacle));
            }
            if error.rows.is_empty() { Failure::Link(error.why) } else { Failure::Refused(error.why) }
        })?;
        self.progress(|feed| feed.activity.bytes += fingerprints.len() as u64);

        group.skipping = group.skipping.after(!differs.contains(&0));
        let mut differs = differs.iter();
        keys.retain(|_| differs.next() != Some(&0));
        Ok((keys, next))
    }

    /// The first keys of a group in a range.
    pub(super) fn read_page(
        &self,
        group: &Group,
        items: &Snapshot,
        range: &KeyRange,
        is_wanted: &dyn Fn(&[u8]) -> bool,
    ) -> Result<Page, String> {
        let view = self.node().ring.load();
        let prints = Fingerprints::new(view.state().cluster(), self.facts.name);
        let keys_max = knobs::bound("keys in a page of a link", ROWS_MAX);
        let bytes_max = self.peer.page_bytes();

        let mut keys = Vec::new();
        let mut fingerprints = Vec::new();
        let mut scratch = Vec::new();
        let mut scanned_items = 0;
        let mut scanned_bytes = 0;
        let mut last = None;

        self.service.fold(items, range, &mut |item| {
            let its_group = view.size().partition_of(&KeyHash::of(self.facts.name, item.routing_key()));
            let key = (its_group == group.name.group).then(|| item.key());
            if let Some(key) = key.filter(|key| is_wanted(key)) {
                if !self.is_stream() {
                    let print = item.fingerprint(&prints, &mut scratch)?;
                    rows::put(&mut fingerprints, &key, &[&print, item.routing_key()].concat());
                }
                keys.push((key, None));
            }

            // Keys of other groups count, too. Otherwise one page of a small group could scan the whole partition.
            scanned_items += 1;
            scanned_bytes += item.bytes_about();
            let is_full = keys.len() >= keys_max || fingerprints.len() >= bytes_max;
            if is_full || scanned_items >= SCANNED_ITEMS_MAX || scanned_bytes >= SCANNED_BYTES_MAX {
                last = Some(item.key().into());
                return Ok(Flow::Break(()));
            }
            Ok(Flow::Continue(()))
        })?;
        Ok(Page { keys, fingerprints, last })
    }

    fn finish(&self, group: &mut Group, remainder: Remainder) {
        group.retry = None;
        if let Some(resend) = remainder.resend {
            self.skips_pause.set(true);
            group.resend = resend;
        }

        if let Some(comparison) = remainder.comparison {
            self.skips_pause
                .set(self.skips_pause.get() || group.comparison.is_copying() || group.compares_for > 0);
            group.comparison = comparison.clone();
            group.differences += remainder.differences;

            let refused = self.refused.borrow_mut().take_unmarked(group.name.group);
            let confirmation = Confirmation {
                run: group.run.clone(),
                keys: Vec::new(),
                comparison: Some(comparison),
                refused,
            };
            self.service.tell(group.assignment.partition, LinkTask::Confirm(confirmation));

            self.progress(|feed| feed.activity.differences += remainder.differences);
        }
        self.reach(group, remainder.milestone);
    }
}
