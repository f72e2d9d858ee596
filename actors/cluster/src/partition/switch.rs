//! Changes the data generation of a partition while its vnodes run: requests are held back, the record of the partition
//! is changed, and the requests go on in the next generation. This module decides the safe order of these steps.
//! Transfers and the ring manager decide when a change is due.

use super::hosted::Services;
use crate::context::node_core::NodeCore;
use crate::partition::vnode_master::HeldBack;
use ringwork_core::handoff::{GenerationId, Outbound};
use ringwork_core::ids::{Generation, Partition};
use ringwork_store::generations::{Generations, PartitionLock};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The pause before trying again to hold a partition that another caller holds.
const LOCK_PAUSE: Duration = Duration::from_millis(5);
/// How many times to try. A vnode that is just being started cannot be held back, either.
const HOLD_TRIES: usize = 200;

/// A partition whose vnodes are held back, in every service.
pub(crate) struct HeldPartition {
    services: Services,
    partition: Partition,
    /// Number of changed keys that have not been read, by the position of the service; `None` if nothing is marked.
    pub(crate) waiting: BTreeMap<u8, Option<usize>>,
    reopened: bool,
    /// Dropped last, after all vnodes have been released.
    _lock: PartitionLock,
}

impl HeldPartition {
    /// Ends the vnodes. Requests that were held back go to the vnodes that start next, in the generation that is live
    /// now.
    pub(crate) async fn reopen(mut self) {
        self.reopened = true;
        for service in self.services.iter() {
            service.reopen(self.partition).await;
        }
    }
}

impl Drop for HeldPartition {
    fn drop(&mut self) {
        if !self.reopened {
            for service in self.services.iter() {
                service.thaw(vec![self.partition]);
            }
        }
    }
}

/// Holds a partition back in every service. Returns `None` if another caller holds it, or a vnode cannot be held back
/// now. With `running`, vnodes that do not run are started first.
pub(crate) async fn hold(
    generations: &Arc<Generations>,
    services: &Services,
    partition: Partition,
    running: bool,
) -> Option<HeldPartition> {
    let lock = generations.lock(partition)?;
    hold_locked(lock, services, partition, running).await
}

async fn hold_locked(
    lock: PartitionLock,
    services: &Services,
    partition: Partition,
    running: bool,
) -> Option<HeldPartition> {
    let mut held = HeldPartition {
        services: services.clone(),
        partition,
        waiting: BTreeMap::new(),
        reopened: false,
        _lock: lock,
    };
    for (service, place) in services.iter().zip(0u8..) {
        let waiting = match service.hold(partition, running).await? {
            HeldBack::Unmarked => None,
            HeldBack::Marked(waiting) => Some(waiting),
        };
        held.waiting.insert(place, waiting);
    }
    Some(held)
}

/// As [`hold`], but waits while another caller holds the partition.
async fn hold_in_turn(
    generations: &Arc<Generations>,
    services: &Services,
    partition: Partition,
) -> Option<HeldPartition> {
    for _ in 0..HOLD_TRIES {
        if let Some(held) = hold(generations, services, partition, false).await {
            return Some(held);
        }
        tokio::time::sleep(LOCK_PAUSE).await;
    }
    None
}

/// Seals the live generation and syncs that, so that nothing is merged into it any more. Returns its id, or the reason
/// why it was not sealed.
pub(crate) async fn seal(
    node: &Arc<NodeCore>,
    services: &Services,
    partition: Partition,
) -> Result<GenerationId, String> {
    let Some(held) = hold_in_turn(&node.generations, services, partition).await else {
        return Err("the partition is held back by something else".to_owned());
    };
    if node.ring.load().state().holder(partition) == Some(node.id) {
        return Err("the partition is held here now".to_owned());
    }
    // The partition is hinted until the data has been sent to the holder, so the flag must stay.
    node.strays.mark(partition);
    let sealed = node.generations.seal_live(partition).map_err(|error| error.to_string())?;
    held.reopen().await;
    node.storage.barrier(true).await.map_err(|error| error.to_string())?;
    sealed.ok_or_else(|| "there is no such partition".to_owned())
}

/// Stops using a damaged generation of a partition, or all of them. If the partition is held here, it is rebuilt. The
/// caller has to sync this.
pub async fn set_aside(
    node: &Arc<NodeCore>,
    services: &Services,
    partition: Partition,
    damaged: Option<Generation>,
) -> Result<(), String> {
    // A node that has joined a cluster with a smaller ring.
    if node.generations.held(partition).is_none() {
        return Ok(());
    }
    let Some(held) = hold_in_turn(&node.generations, services, partition).await else {
        return Err("the partition is held back by something else".to_owned());
    };

    let is_held = || node.ring.load().state().holder(partition) == Some(node.id);
    let was_held = is_held();
    node.generations.set_aside(partition, damaged, was_held).map_err(|error| error.to_string())?;
    if was_held {
        services.iter().for_each(|service| service.forget(partition));
    } else {
        node.strays.mark(partition);
    }

    // No request may find the empty generation while it counts as complete. If the ring cannot be stored, the node
    // ends.
    node.note_complete();
    let is_lost = || is_held() && node.generations.held(partition).is_some_and(|held| held.lost);
    while is_lost() && !node.ring.load().incomplete().contains(&partition) && !node.is_stopping() {
        tokio::time::sleep(LOCK_PAUSE).await;
    }
    held.reopen().await;
    Ok(())
}

/// This node has become the holder of a partition: the generation that was collected for it becomes the live one. Must
/// be called before the new cluster state takes effect. Returns whether there was such a generation.
pub(crate) async fn take_over(node: &Arc<NodeCore>, services: &Services, partition: Partition) -> bool {
    let is_inbound = || node.generations.held(partition).is_some_and(|held| held.inbound.is_some());
    while is_inbound() && !node.is_stopping() {
        if let Some(held) = hold_in_turn(&node.generations, services, partition).await {
            let taken = node.generations.inherit(partition).is_some();
            held.reopen().await;
            return taken;
        }
    }
    false
}

/// Ownership was passed on: seals the generation that was sent. Its dirty keys are no longer needed.
pub(crate) async fn pass_on_held(
    node: &Arc<NodeCore>,
    services: &Services,
    partition: Partition,
    held: HeldPartition,
) -> Result<(), String> {
    node.generations.update(partition, |held| held.outbound = None);
    let sealed = node.generations.seal_live(partition);
    for service in services.iter() {
        service.forget(partition);
    }
    held.reopen().await;
    sealed.map(drop).map_err(|error| error.to_string())
}

/// Stores the ownership transfer that is about to be completed, and syncs it.
pub(crate) async fn persist_intent(
    node: &Arc<NodeCore>,
    partition: Partition,
    outbound: Outbound,
) -> Result<(), String> {
    node.generations.update(partition, |held| held.intent = Some(Box::new(outbound)));
    node.storage.barrier(true).await.map_err(|error| error.to_string())
}

/// Removes a sealed generation. The partition stays marked as hinted.
pub(crate) async fn drop_generation(
    node: &Arc<NodeCore>,
    partition: Partition,
    generation: GenerationId,
) -> Result<(), String> {
    let generations = node.generations.clone();
    let dropped =
        node.spawner.on_pool_in_turn(move || generations.drop_generation(partition, generation)).await;
    node.note_complete();
    dropped.map_err(|_| "the worker pool is full".to_owned())?.map_err(|error| error.to_string())
}
