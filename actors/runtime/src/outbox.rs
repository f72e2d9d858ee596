//! Carries out the timers, messages and effects of a service ([`ringwork_core::module::outbox`]). Each replica reads
//! the jobs that are due from its index. It claims a job at the key's first replica, delivers it, and writes the
//! result. A majority of the key's own replicas has to confirm a claim, so in a healthy cluster a job runs once.
//!
//! `failing` shows operators the jobs whose attempts fail.

pub mod failing;

use crate::backup;
use crate::context::modules::{Page, Reachable};
use crate::context::node_core::NodeCore;
use crate::partition::due_jobs::Duty;
use crate::partition::items::{self, MergedItems, read_partition};
use crate::partition::service_core::ServiceCore;
use crate::platform::post::Later;
use crate::platform::spawner::spawn;
use crate::request::{
    Degraded, KeyRequest, Objections, Service, are_writes_ordered, done, freshness, of_majority,
};
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt};
use ringwork_core::cluster::membership::Ownership;
use ringwork_core::ids::Partition;
use ringwork_core::module::freshness::READ_ROUNDS_MAX;
use ringwork_core::module::outbox::{self, ATTEMPT_WITHIN, Deliver, Delivery, Job, JobCommand, JobName};
use ringwork_core::module::store::{Direction, Flow, KeyRange, KeyspaceId};
use ringwork_core::module::vnode::Vnode;
use ringwork_core::ring::{KeyHash, RingSize};
use ringwork_core::routing::quorum::{QuorumOptions, Verdict};
use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::Semaphore;

/// The attempts of one service that run on a node at a time.
const ATTEMPTS_IN_FLIGHT_MAX: usize = 1024;
const TIMER_TURNS: usize = 1024;
/// The index rows that are read at a time, and how many of their jobs are claimed at a time.
const PAGE_ROWS_MAX: usize = 256;
const CLAIMS_IN_FLIGHT_MAX: usize = 16;
/// The time limit for a claim, and for writing a result. Both together with an attempt fit into the claim.
const WRITE_WITHIN: Duration = Duration::from_secs(2);
/// The tries to write a result or to release a claim, and the pause between them. A node refuses writes for half a
/// second after it was paused.
const WRITE_TRIES: usize = 4;
const WRITE_PAUSE: Duration = Duration::from_millis(300);
/// The pause before jobs that are still overdue are scanned again.
const RESCAN_AFTER_MS: u64 = 1000;
/// The longest wait for a job before the clock is read again, because it may have been set.
const SLEEP_MAX: Duration = Duration::from_secs(10);
/// The most reads before a command.
const READS_MAX: usize = 4;

impl<V: Vnode> Reachable for ServiceCore<V> {
    fn deliver(self: Arc<Self>, delivery: Delivery) -> Later<Result<(), String>> {
        // A constant condition keeps the rest from being compiled for a module without jobs.
        if const { V::OUTBOX.is_none() } {
            return Box::pin(async { Err("the module takes no messages".to_owned()) });
        }
        if let Some(actors) = &self.actors {
            return (actors.deliver)(self.clone(), delivery);
        }
        Box::pin(async move {
            let deliver =
                V::OUTBOX.and_then(|outbox| outbox.deliver()).ok_or("the module takes no messages")?;
            run_command(Service::new(self), deliver, delivery).await
        })
    }

    fn failing(&self, wanted: &dyn Fn(&Job) -> bool, most: usize) -> Result<Vec<Job>, String> {
        let Some(outbox) = V::OUTBOX else { return Ok(Vec::new()) };
        let mut jobs = Vec::new();
        for partition in self.node.ring.load_full().state().held_by(self.node.id) {
            read_partition(&self.node, V::SERVICE, partition, |snapshot| {
                let mut add = |row: &[u8], _: &[u8]| {
                    let key: Bytes =
                        outbox::name_of(row).map(|name| name.stored_key()).unwrap_or_default().into();
                    let only = KeyRange { start: Bound::Included(key.clone()), end: Bound::Included(key) };
                    // A job that cannot be read shows up as a problem of transfers and repairs.
                    let _ = V::fold(snapshot, &only, &mut |item| {
                        jobs.extend(outbox.job_in_item(&item).filter(|job| jobs.len() < most && wanted(job)));
                        Flow::Break(())
                    });
                    if jobs.len() < most { Flow::Continue(()) } else { Flow::Break(()) }
                };
                snapshot
                    .scan(&outbox::failing(), Direction::Ascending, &mut add)
                    .map_err(|error| error.to_string())
            })?;
        }
        Ok(jobs)
    }

    fn write(self: Arc<Self>, job: Job) -> Later<bool> {
        if const { V::OUTBOX.is_none() } {
            return Box::pin(async { false });
        }
        Box::pin(async move {
            let (service, Some(outbox)) = (Service::new(self), V::OUTBOX) else { return false };
            let request = service.key(job.name().key()).within(WRITE_WITHIN);
            for _ in 0..WRITE_TRIES {
                if request.merge_all(vec![outbox.item(job.clone())]).await.is_ok() {
                    return true;
                }
                tokio::time::sleep(WRITE_PAUSE).await;
            }
            false
        })
    }

    fn read_items(&self, partition: Partition, from: &[u8], size: (usize, bool)) -> Result<Page, String> {
        backup::read_here::<V>(&self.node, partition, from, size)
    }

    fn first_partitions(&self, items: &[Bytes], size: RingSize) -> Result<Vec<Partition>, String> {
        backup::first_partitions::<V>(items, size)
    }

    fn merge_items(self: Arc<Self>, to: Partition, held: Ownership, items: Vec<Bytes>) -> Later<MergedItems> {
        Box::pin(items::merge(self, to, held, items))
    }

    fn start_jobs(self: Arc<Self>) {
        if const { V::OUTBOX.is_none() } {
            return;
        }

        // A large ring has thousands of partitions that were never written to.
        let partition_of = |keyspace| match keyspace {
            KeyspaceId::Vnode { service, partition, .. } if service == V::SERVICE => Some(partition),
            _ => None,
        };
        let stored: Option<BTreeSet<Partition>> =
            self.node.store.keyspaces().ok().map(|all| all.into_iter().filter_map(partition_of).collect());
        for held in self.node.ring.load().state().held_by(self.node.id) {
            if stored.as_ref().is_none_or(|stored| stored.contains(&held)) {
                self.due_jobs.note(held, 0);
            }
        }
        spawn(run(self));
    }
}

/// Begins each scan when it is due. While it waits, it does not keep the service alive.
async fn run<V: Vnode>(service: Arc<ServiceCore<V>>) {
    let changed = service.due_jobs.changed.clone();
    let attempts = Arc::new(Semaphore::new(ATTEMPTS_IN_FLIGHT_MAX));
    let turns: Arc<[_]> = (0..TIMER_TURNS).map(|_| Arc::new(Semaphore::new(1))).collect();
    let weak = Arc::downgrade(&service);
    drop(service);

    while let Some(service) = weak.upgrade().filter(|service| !service.node.is_stopping()) {
        let now_ms = service.node.clock.wall_ms();
        let (scans, next_ms) = service.due_jobs.begin(now_ms);
        for (partition, duty, from_ms) in scans {
            let job_scan = JobScan {
                service: Service::new(service.clone()),
                attempts: attempts.clone(),
                turns: turns.clone(),
                partition,
                duty,
            };
            spawn(job_scan.run(from_ms));
        }
        drop(service);

        match next_ms.map(|next_ms| Duration::from_millis(next_ms - now_ms).min(SLEEP_MAX)) {
            Some(pause) => drop(tokio::time::timeout(pause, changed.notified()).await),
            None => changed.notified().await,
        }
    }
}

/// One scan for the due jobs of a partition.
struct JobScan<V: Vnode> {
    service: Service<V>,
    attempts: Arc<Semaphore>,
    /// The timers of a key run one after the other, because they use the same data. Some keys share a turn.
    turns: Arc<[Arc<Semaphore>]>,
    partition: Partition,
    duty: Duty,
}

impl<V: Vnode> JobScan<V> {
    async fn run(self, from_ms: u64) {
        let core = self.service.core();
        let (next_ms, pause_ms) = self.take_up(from_ms).await.unwrap_or_else(|why| {
            tracing::warn!(service = V::SERVICE, partition = self.partition.0, why, "cannot read the timers");
            (from_ms, RESCAN_AFTER_MS)
        });
        let not_before_ms = if pause_ms == 0 { 0 } else { core.node.clock.wall_ms() + pause_ms };
        core.due_jobs.end(self.partition, self.duty, next_ms, not_before_ms);
    }

    /// Starts the jobs that are due. Returns the time from which the next scan has to read, and the pause before it.
    async fn take_up(&self, from_ms: u64) -> Result<(u64, u64), String> {
        let node = &self.service.core().node;
        let partition = self.partition;
        let until_ms = node.clock.wall_ms().saturating_sub(self.duty.delay_ms());
        let mut range = outbox::due_from(from_ms);
        let mut overdue_ms = None;

        loop {
            let view = node.ring.load_full();
            if node.is_stopping() || view.state().holder(partition) != Some(node.id) {
                return Ok((u64::MAX, 0));
            }
            if node.begin_attempt(V::SERVICE).is_none() {
                return Ok((from_ms, RESCAN_AFTER_MS));
            }

            let reader = node.clone();
            let part = range.clone();
            let page = node
                .spawner
                .on_pool_in_turn(move || read_due(&reader, V::SERVICE, partition, &part, until_ms));
            let (rows, next_ms) = page.await.map_err(|error| error.to_string())??;

            let is_first =
                |name: &JobName| view.size().partition_of(&KeyHash::of(V::SERVICE, name.key())) == partition;
            let names = rows.iter().filter_map(|row| outbox::name_of(row));
            let names = names.filter(|name| self.duty == Duty::Standby || is_first(name));
            futures_util::stream::iter(names)
                .for_each_concurrent(CLAIMS_IN_FLIGHT_MAX, |name| self.begin(name))
                .await;

            let first_ms = rows.first().and_then(|row| outbox::due_ms_of(row));
            overdue_ms = overdue_ms.or(first_ms.filter(|_| self.duty == Duty::Standby));
            match rows.last().filter(|_| next_ms <= until_ms) {
                Some(last) => range.start = Bound::Excluded(last.clone()),
                None => {
                    return Ok(overdue_ms.map_or((next_ms, 0), |overdue_ms| (overdue_ms, RESCAN_AFTER_MS)));
                }
            }
        }
    }

    /// Claims a job, and begins its attempt.
    async fn begin(&self, name: JobName) {
        let turn = match name.timer().map(|_| crc32fast::hash(name.key()) as usize % TIMER_TURNS) {
            Some(turn) => self.turns[turn].clone().acquire_owned().await.ok(),
            None => None,
        };
        let (Ok(permit), Some(outbox)) = (self.attempts.clone().acquire_owned().await, V::OUTBOX) else {
            return;
        };
        let core = self.service.core();
        let Some(running) = core.node.begin_attempt(V::SERVICE) else { return };
        let request = by_majority(&self.service, &name);
        let claimed_ms = core.node.clock.wall_ms();

        let claim = JobCommand::Claim(name.clone(), claimed_ms);
        let mut objections = Objections::default();
        let Ok(written) = request.run_checked(outbox.command(claim), &mut objections).await else { return };
        if written.verdict == Verdict::Unknown || objections.declined.is_some() {
            let release = release(self.service.clone(), name, claimed_ms);
            return drop(spawn(release.map(|()| drop((permit, running)))));
        }
        if written.verdict != Verdict::Done {
            return;
        }

        match written.reply.and_then(|reply| outbox.job_in_reply(reply)) {
            Some(job) if job.is_given_up() => note_failure(&core.node, V::SERVICE, &job),
            Some(job) => {
                let attempt = attempt(core.node.clone(), V::SERVICE, core.clone(), job);
                spawn(async move {
                    attempt.await;
                    drop((permit, turn, running));
                });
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

/// A page of the index rows that are due, and the time of the row that follows.
fn read_due(
    node: &NodeCore,
    service: &str,
    partition: Partition,
    range: &KeyRange,
    until_ms: u64,
) -> Result<(Vec<Bytes>, u64), String> {
    let mut rows = Vec::new();
    let mut next_ms = u64::MAX;
    let mut add = |row: &[u8], _: &[u8]| {
        let due_ms = outbox::due_ms_of(row).unwrap_or(u64::MAX);
        if due_ms > until_ms || rows.len() == PAGE_ROWS_MAX {
            next_ms = due_ms;
            return Flow::Break(());
        }
        rows.push(Bytes::copy_from_slice(row));
        Flow::Continue(())
    };
    read_partition(node, service, partition, |snapshot| {
        snapshot.scan(range, Direction::Ascending, &mut add).map_err(|error| error.to_string())
    })?;
    Ok((rows, next_ms))
}

/// Delivers a claimed job, and writes the result. If that fails, the job is tried again when the claim ends.
async fn attempt(node: Arc<NodeCore>, service: &'static str, owner: Arc<dyn Reachable>, job: Job) {
    let Some(delivery) = Delivery::of(&job) else { return };
    node.modules.attempts.fetch_add(1, Ordering::Relaxed);

    // In a task of its own, a panic of an effect ends only the attempt.
    let receivers = node.clone();
    let delivered =
        actix_rt::spawn(
            async move { tokio::time::timeout(ATTEMPT_WITHIN, deliver(&receivers, delivery)).await },
        );
    let delivered = match delivered.await {
        Ok(Ok(delivered)) => delivered,
        Ok(Err(_)) => Err(format!("it has not ended within {} s", ATTEMPT_WITHIN.as_secs())),
        Err(error) => Err(error.to_string()),
    };

    let now_ms = node.clock.wall_ms();
    let job = match delivered {
        Ok(()) => job.done(now_ms),
        Err(why) => job.failed(now_ms, &why),
    };
    if job.error().is_some() {
        note_failure(&node, service, &job);
    }
    owner.write(job).await;
}

fn note_failure(node: &NodeCore, service: &str, job: &Job) {
    let (id, attempts, why) = (job.id(), job.attempts(), job.error());
    node.modules.failures.fetch_add(1, Ordering::Relaxed);
    if job.is_given_up() {
        node.modules.given_up.fetch_add(1, Ordering::Relaxed);
        tracing::error!(service, %id, attempts, why, "gave up a timer, message or effect; see 'ringwork outbox list'");
    } else {
        tracing::warn!(service, %id, attempts, why, "a timer, message or effect has failed; it will be tried again");
    }
}

/// Carries out an effect, or passes a message to its module.
#[doc(hidden)]
pub async fn deliver(node: &NodeCore, delivery: Delivery) -> Result<(), String> {
    let action = &delivery.action;
    if action.service.is_empty() {
        let effect = node.modules.effects.get().and_then(|effects| effects.get(action.name.as_str()));
        return effect.ok_or_else(|| format!("node {} has no effect {:?}", node.name, action.name))?(
            delivery,
        )
        .await;
    }
    if let Some(groups) = node.groups().filter(|groups| groups.hosts(&action.service)) {
        return groups.deliver(delivery).await;
    }

    let receiver = node.modules.named(&action.service);
    receiver
        .ok_or_else(|| format!("node {} has no module {:?}", node.name, action.service))?
        .deliver(delivery)
        .await
}

/// Delivers a command to a module of items.
async fn run_command<V: Vnode>(
    service: Service<V>,
    deliver: Deliver<V>,
    delivery: Delivery,
) -> Result<(), String> {
    let node = &service.core().node;
    let text = |error: crate::request::CallError| error.to_string();

    // A timer often decides something for good, so it must see all that was written before.
    let is_timer = delivery.timer.is_some();
    let options = if is_timer { of_majority(QuorumOptions::default()) } else { QuorumOptions::default() };
    let degraded = if is_timer { Degraded::Refused } else { Degraded::AllowedWhileDown };
    let key = delivery.action.key.clone();
    let request = || service.key(&key).quorum(options);
    let is_ordered = are_writes_ordered(node, node.clock.moment() + ATTEMPT_WITHIN).await;
    let mut delivering = deliver(delivery, node.clock.wall_ms(), is_ordered);
    let stamp = |earliest| {
        let stamp = node.stamp_above(earliest);
        ringwork_core::clock::hybrid::Stamp { time: stamp.time.max(earliest), ..stamp }
    };

    for round in 0..READ_ROUNDS_MAX {
        delivering.begin_reads(freshness(node, round));
        for _ in 0..READS_MAX {
            let read = request().read_unless(degraded, delivering.read(stamp(delivering.earliest()))?).await;
            let reply = read.map_err(|error| error.to_string())?.map_err(|failure| text(failure.into()))?;
            if !delivering.learn(reply) {
                break;
            }
        }

        let written = request().run(delivering.write(stamp(delivering.earliest()))?).await;
        let written = written.map_err(|error| error.to_string())?;
        done(written.verdict).map_err(text)?;
        if delivering.result(written.reply.ok_or("the replica has not replied")?)? {
            return Ok(());
        }
    }
    Err("the replica is too slow".to_owned())
}
