//! Carries out the timers, messages and effects of a service ([`ringwork_core::module::outbox`]). Each replica reads
//! the jobs that are due from its index. It claims a job at the key's first replica, delivers it, and writes the
//! result. A majority of the key's own replicas has to confirm a claim, so in a healthy cluster a job runs once.
//!
//! `scan` finds the jobs, `places` shares the places among them, and `attempt` runs one, also for entities. `failing`
//! shows operators the jobs whose attempts fail.

#[doc(hidden)]
pub mod attempt;
pub mod failing;
mod places;
mod scan;

#[doc(hidden)]
pub use attempt::deliver;

use crate::backup;
use crate::context::modules::{Page, Reachable};
use crate::partition::items::{self, MergedItems, read_partition};
use crate::partition::messages::Asked;
use crate::partition::service_core::ServiceCore;
use crate::request::{Degraded, Service, are_writes_ordered, done, freshness, of_majority};
use bytes::Bytes;
use ringwork_core::cluster::membership::Ownership;
use ringwork_core::ids::Partition;
use ringwork_core::module::freshness::READ_ROUNDS_MAX;
use ringwork_core::module::outbox::{self, ATTEMPT_WITHIN, Deliver, Delivery, Job};
use ringwork_core::module::store::{Direction, Flow, KeyspaceId};
use ringwork_core::module::vnode::Vnode;
use ringwork_core::ring::RingSize;
use ringwork_core::routing::preflist::Role;
use ringwork_core::routing::quorum::QuorumOptions;
use ringwork_platform::post::Later;
use ringwork_platform::spawner::spawn;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The time limit for a claim, and for writing a result. Both together with an attempt fit into the claim.
const WRITE_WITHIN: Duration = Duration::from_secs(2);
/// The tries to write a result or to release a claim, and the pause between them. A node refuses writes for half a
/// second after it was paused.
const WRITE_TRIES: usize = 4;
const WRITE_PAUSE: Duration = Duration::from_millis(300);
/// The most reads before a command.
const READS_MAX: usize = 4;

impl<V: Vnode> Reachable for ServiceCore<V> {
    fn is_in_memory(&self) -> bool {
        V::IN_MEMORY
    }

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
        if const { V::OUTBOX.is_none() } {
            return Ok(Vec::new());
        }
        let mut jobs = Vec::new();
        for partition in self.node.ring.load_full().state().held_by(self.node.id) {
            read_partition(&self.node, V::SERVICE, partition, |snapshot| {
                let mut add = |row: &[u8], _: &[u8]| {
                    let job = outbox::name_of(row).and_then(|name| scan::read_job::<V>(snapshot, &name));
                    jobs.extend(job.filter(|job| jobs.len() < most && wanted(job)));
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

    fn place_items(&self, items: Vec<Bytes>, size: RingSize) -> Result<Vec<(Partition, Bytes)>, String> {
        backup::place_items::<V>(items, size)
    }

    fn with_later_changes(&self, partition: Partition, items: Vec<Bytes>) -> Result<Vec<Bytes>, String> {
        backup::with_later_changes::<V>(&self.node, partition, items)
    }

    fn merge_items(self: Arc<Self>, to: Partition, held: Ownership, items: Vec<Bytes>) -> Later<MergedItems> {
        Box::pin(items::merge(self, to, held, items))
    }

    fn merge_hints(
        self: Arc<Self>,
        to: Partition,
        held: Ownership,
        items: Vec<Bytes>,
    ) -> Later<Result<(), String>> {
        let asked = Asked { role: Role::Fallback, possession: held, complete_only: false };
        Box::pin(items::merge_as(self, to, asked, items, None))
    }

    fn remove_unreadable(self: Arc<Self>, key: String) -> Option<Later<Result<Option<usize>, String>>> {
        Some((self.actors.as_ref()?.remove_unreadable)(self.clone(), key))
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
        spawn(scan::run(self));
    }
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
            let read = delivering.read(stamp(delivering.earliest()))?;
            let read = request().running_method(true).read_unless(degraded, read).await;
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
