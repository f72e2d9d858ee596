//! Finds the jobs of a service that are due, claims them, and writes their results. A scan never waits for one key or
//! receiver: it skips a job that gets no place, and a task for that account takes such jobs up.

use super::places::{Place, Places};
use super::{WRITE_PAUSE, WRITE_TRIES, WRITE_WITHIN, attempt};
use crate::context::backlog::Backlog;
use crate::context::draining::Unfinished;
use crate::context::modules::Reachable;
use crate::context::node_core::NodeCore;
use crate::partition::due_jobs::JobRole;
use crate::partition::items::read_partition;
use crate::partition::service_core::ServiceCore;
use crate::request::{KeyRequest, Objections, Service, of_majority};
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};
use ringwork_core::gossip::detector::Availability;
use ringwork_core::ids::Partition;
use ringwork_core::internal::CLAIM_LASTS_MS;
use ringwork_core::internal::shares::{Account, Accounts};
use ringwork_core::module::keyspace::Snapshot;
use ringwork_core::module::outbox::{self, ATTEMPT_WITHIN, Job, JobCommand, JobName};
use ringwork_core::module::store::{Direction, Flow, KeyRange};
use ringwork_core::module::vnode::Vnode;
use ringwork_core::ring::KeyHash;
use ringwork_core::routing::quorum::{QuorumOptions, Verdict};
use ringwork_platform::spawner::spawn;
use std::ops::Bound;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// The index rows that are read at a time, and how many of their jobs are claimed at a time.
const PAGE_ROWS_MAX: usize = 256;
const CLAIMS_IN_FLIGHT_MAX: usize = 16;
/// The pause before jobs that are still overdue are scanned again. It is longer if there are many.
const RESCAN_AFTER_MS: u64 = 1000;
const RESCANNED_ROWS_PER_MS: u64 = 10;
const RESCAN_AFTER_MS_MAX: u64 = 15_000;
/// The longest wait for a job before the clock is read again, because it may have been set.
const SLEEP_MAX: Duration = Duration::from_secs(10);
/// How often a long attempt renews its claim.
const RENEW_EVERY: Duration = Duration::from_secs(5);

/// Begins each scan when it is due. While it waits, it does not keep the service alive.
pub(super) async fn run<V: Vnode>(service: Arc<ServiceCore<V>>) {
    let changed = service.due_jobs.changed.clone();
    let places = Places::new();
    let weak = Arc::downgrade(&service);
    drop(service);

    while let Some(service) = weak.upgrade().filter(|service| !service.node.is_stopping()) {
        let now_ms = service.node.clock.wall_ms();
        let (scans, next_ms) = service.due_jobs.begin(now_ms);
        for (partition, role, from_ms) in scans {
            let job_scan =
                JobScan { service: Service::new(service.clone()), places: places.clone(), partition };
            spawn(job_scan.run(role, from_ms));
        }
        drop(service);

        match next_ms.map(|next_ms| Duration::from_millis(next_ms - now_ms).min(SLEEP_MAX)) {
            Some(pause) => drop(tokio::time::timeout(pause, changed.notified()).await),
            None => changed.notified().await,
        }
    }
}

/// A row of the index.
struct Due {
    row: Bytes,
    due_ms: u64,
    name: JobName,
    accounts: Accounts,
}

/// Rows that are due, and the time of the row that follows.
type DuePage = (Vec<Due>, u64);

/// One scan for the due jobs of a partition.
struct JobScan<V: Vnode> {
    service: Service<V>,
    places: Rc<Places>,
    partition: Partition,
}

impl<V: Vnode> JobScan<V> {
    fn node(&self) -> &Arc<NodeCore> {
        &self.service.core().node
    }

    async fn run(self, role: JobRole, from_ms: u64) {
        let (next_ms, pause_ms) = self.take_up(role, from_ms).await.unwrap_or_else(|why| {
            tracing::warn!(service = V::SERVICE, partition = self.partition.0, why, "cannot read the timers");
            (from_ms, RESCAN_AFTER_MS)
        });
        let not_before_ms = if pause_ms == 0 { 0 } else { self.node().clock.wall_ms() + pause_ms };
        self.service.core().due_jobs.end(self.partition, role, next_ms, not_before_ms);
    }

    fn has_partition(&self) -> bool {
        let node = self.node();
        !node.is_stopping()
            && !node.modules.draining.has_begun()
            && node.ring.load().state().holder(self.partition) == Some(node.id)
    }

    fn first_partition(&self, name: &JobName) -> Partition {
        self.node().ring.load().size().partition_of(&KeyHash::of(V::SERVICE, name.key()))
    }

    /// Whether this replica works off the backlog of a key. Three of them would take three times its share.
    fn works_off(&self, name: &JobName) -> bool {
        let (view, first) = (self.node().ring.load(), self.first_partition(name));
        let is_down = |holder| view.availability(holder) == Availability::Down;
        first == self.partition || view.state().holder(first).is_none_or(is_down)
    }

    /// Reads a page, and moves the range past it.
    async fn read(&self, range: &mut KeyRange, until_ms: u64) -> Result<DuePage, String> {
        let (node, partition, part) = (self.node().clone(), self.partition, range.clone());
        let page =
            self.node().spawner.on_pool_in_turn(move || read_due::<V>(&node, partition, &part, until_ms));
        let page = page.await.map_err(|error| error.to_string())??;
        page.0.last().inspect(|last| range.start = Bound::Excluded(last.row.clone()));
        Ok(page)
    }

    /// Starts the jobs that are due. Returns the time from which the next scan has to read, and the pause before it.
    async fn take_up(&self, role: JobRole, from_ms: u64) -> Result<(u64, u64), String> {
        let node = self.node();
        let now_ms = node.clock.wall_ms();
        let until_ms = now_ms.saturating_sub(role.delay_ms());
        let mut range = outbox::due_from(from_ms);
        let (mut overdue_ms, mut rows, mut backlog) = (None, 0, Backlog::default());

        let next_ms = loop {
            if !self.has_partition() {
                return Ok((u64::MAX, 0));
            }
            if node.begin_attempt(V::SERVICE).is_none() {
                return Ok((from_ms, RESCAN_AFTER_MS));
            }

            let (mut page, next_ms) = self.read(&mut range, until_ms).await?;
            let is_last = page.is_empty() || next_ms > until_ms;
            if role == JobRole::Standby {
                overdue_ms = overdue_ms.or(page.first().map(|due| due.due_ms));
                rows += page.len() as u64;
                for due in page.iter().filter(|due| self.works_off(&due.name)) {
                    backlog.add(V::SERVICE, due.name.key(), now_ms - due.due_ms);
                }
                self.leave_to_first(&mut page, now_ms).await?;
            } else {
                page.retain(|due| self.first_partition(&due.name) == self.partition);
            }

            self.offer_all(page, None).await;
            if is_last {
                break next_ms;
            }
        };

        if role == JobRole::Standby {
            node.note_backlog(V::SERVICE, self.partition.0, backlog);
        }
        let pause_ms = (rows / RESCANNED_ROWS_PER_MS).clamp(RESCAN_AFTER_MS, RESCAN_AFTER_MS_MAX);
        Ok(overdue_ms.map_or((next_ms, 0), |overdue_ms| (overdue_ms, pause_ms)))
    }

    /// Drops the messages and effects that only wait their turn at the first replica. It has claimed another one with
    /// the same sender and target.
    async fn leave_to_first(&self, page: &mut Vec<Due>, now_ms: u64) -> Result<(), String> {
        let may_wait = |due: &Due| due.name.timer().is_none() && !self.works_off(&due.name);
        if page.iter().any(may_wait) {
            let (claimed, _) =
                self.read(&mut outbox::due_from(now_ms), now_ms + CLAIM_LASTS_MS + 1000).await?;
            page.retain(|due| !(may_wait(due) && claimed.iter().any(|it| it.accounts == due.accounts)));
        }
        Ok(())
    }

    /// Begins the jobs that get a place. It waits only for the places of `awaited`.
    async fn offer_all(&self, page: Vec<Due>, awaited: Option<Account>) {
        let offer = async |due: Due| match self.places.take(due.accounts, awaited).await {
            Ok(place) => self.begin(due.name, due.due_ms, place).await,
            Err(account) => {
                if self.works_off(&due.name) && self.places.skip(self.partition, account, due.row) {
                    self.begin_to_work_off(account);
                }
            }
        };
        stream::iter(page).for_each_concurrent(CLAIMS_IN_FLIGHT_MAX, &offer).await;
    }

    fn begin_to_work_off(&self, account: Account) {
        let scan =
            Self { service: self.service.clone(), places: self.places.clone(), partition: self.partition };
        spawn(async move {
            while let Some(mut range) = scan.places.take_skipped(scan.partition, account) {
                // After an error, the scans for overdue jobs find these again.
                while scan.has_partition()
                    && let Ok((mut page, _)) = scan.read(&mut range, u64::MAX).await
                    && !page.is_empty()
                {
                    page.retain(|due| due.accounts.has(account) && scan.works_off(&due.name));
                    scan.offer_all(page, Some(account)).await;
                }
            }
        });
    }

    /// Claims a job, and begins its attempt.
    async fn begin(&self, name: JobName, due_ms: u64, place: Place) {
        let core = self.service.core();
        let (Some(outbox), Some(running)) = (V::OUTBOX, core.node.begin_attempt(V::SERVICE)) else { return };
        let unfinished = core.node.modules.draining.count();
        if core.node.modules.draining.has_begun() {
            return;
        }

        let request = by_majority(&self.service, &name);
        let claimed_ms = core.node.clock.wall_ms();

        let claim = JobCommand::Claim(name.clone(), claimed_ms);
        let mut objections = Objections::default();
        let Ok(written) = request.run_checked(outbox.command(claim), &mut objections).await else { return };
        if written.verdict == Verdict::Unknown || objections.declined.is_some() {
            let release = release(self.service.clone(), name, claimed_ms);
            return drop(spawn(release.map(|()| drop((place, running)))));
        }
        if written.verdict != Verdict::Done {
            return;
        }

        match written.reply.and_then(|reply| outbox.job_in_reply(reply)) {
            Some(job) => {
                let attempt =
                    carry_out(core.node.clone(), V::SERVICE, core.clone(), job, due_ms, place, unfinished);
                spawn(attempt.map(|()| drop(running)));
            }
            // This replica or the first one has an old copy of the job. A read repairs that.
            None => drop(request.read(outbox.command(JobCommand::Get(name))).await),
        }
    }
}

fn by_majority<'a, V: Vnode>(service: &'a Service<V>, name: &JobName) -> KeyRequest<'a, V> {
    service.key(name.key()).quorum(of_majority(QuorumOptions::default())).within(WRITE_WITHIN)
}

/// Takes back a claim that was not confirmed. If that fails, the job waits until the claim ends.
async fn release<V: Vnode>(service: Service<V>, name: JobName, claimed_ms: u64) {
    let (core, Some(outbox)) = (service.core(), V::OUTBOX) else { return };
    for _ in 0..WRITE_TRIES {
        let read = by_majority(&service, &name).read(outbox.command(JobCommand::Get(name.clone()))).await;
        let Ok(Ok(answered)) = read else {
            tokio::time::sleep(WRITE_PAUSE).await;
            continue;
        };

        let job = outbox.job_in_reply(answered.reply);
        if let Some(released) = job.and_then(|job| job.released(claimed_ms, core.node.clock.wall_ms())) {
            core.clone().write(released).await;
        }
        return;
    }
}

/// A job that cannot be read shows up as a problem of transfers and repairs.
pub(super) fn read_job<V: Vnode>(snapshot: &Snapshot, name: &JobName) -> Option<Job> {
    let key = Bytes::from(name.stored_key());
    let only = KeyRange { start: Bound::Included(key.clone()), end: Bound::Included(key) };
    let mut job = None;
    let _ = V::fold(snapshot, &only, &mut |item| {
        job = V::OUTBOX.and_then(|outbox| outbox.job_in_item(&item));
        Flow::Break(())
    });
    job
}

fn read_due<V: Vnode>(
    node: &NodeCore,
    partition: Partition,
    range: &KeyRange,
    until_ms: u64,
) -> Result<DuePage, String> {
    let mut page = Vec::new();
    let mut next_ms = u64::MAX;
    if range.is_empty() {
        return Ok((page, next_ms));
    }

    read_partition(node, V::SERVICE, partition, |snapshot| {
        let mut add = |row: &[u8], _: &[u8]| {
            let due_ms = outbox::due_ms_of(row).unwrap_or(u64::MAX);
            if due_ms > until_ms || page.len() == PAGE_ROWS_MAX {
                next_ms = due_ms;
                return Flow::Break(());
            }
            if let Some(name) = outbox::name_of(row) {
                let job = name.timer().is_none().then(|| read_job::<V>(snapshot, &name)).flatten();
                let accounts = Accounts::of(V::SERVICE, &name, job.as_ref().and_then(Job::action));
                page.push(Due { row: Bytes::copy_from_slice(row), due_ms, name, accounts });
            }
            Flow::Continue(())
        };
        snapshot.scan(range, Direction::Ascending, &mut add).map_err(|error| error.to_string())
    })?;
    Ok((page, next_ms))
}

/// Attempts a claimed job, and writes the result. If that fails, the job is tried again when the claim ends.
async fn carry_out(
    node: Arc<NodeCore>,
    service: &'static str,
    owner: Arc<dyn Reachable>,
    claimed: Job,
    due_ms: u64,
    mut place: Place,
    unfinished: Unfinished,
) {
    if claimed.is_given_up() {
        owner.write(attempt::after_failure(&node, service, claimed)).await;
        return;
    }

    let is_long = attempt::timeout(&node, &claimed) > ATTEMPT_WITHIN;
    let mut job = claimed.clone();
    let attempted = {
        let mut running = pin!(place.time(&node.clock, attempt::run(&node, service, &claimed, due_ms)));
        loop {
            tokio::select! {
                biased;
                attempted = &mut running => break attempted,
                () = tokio::time::sleep(RENEW_EVERY), if is_long => {
                    job = job.renewed(node.clock.wall_ms());
                    spawn(owner.clone().write(job.clone()).map(drop));
                }
            }
        }
    };
    owner.write(attempt::concluded(&node, service, job, attempted)).await;
    drop(unfinished);
    place.leave().await;
}
