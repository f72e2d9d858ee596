//! Answers of this node's vnodes to the questions of an exchange, from this node or from others. This module decides
//! when a vnode takes no part. The answers themselves come from its hash trees and items.

use crate::context::node_core::NodeCore;
use crate::partition::items;
use crate::partition::service_core::ServiceCore;
use crate::partition::vnode::TreeTask;
use ringwork_core::ids::Partition;
use ringwork_core::limits::REPAIR_BATCH_BYTES_MAX;
use ringwork_core::module::vnode::Vnode;
use ringwork_core::repair::exchange::{Answer, NotNow, Question};
use ringwork_core::repair::listing::{list, pick};
use ringwork_core::repair::root_comparison::{RootReply, TreeOf};
use ringwork_core::routing::preflist::RingView;
use ringwork_core::wire::Wire;
use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::oneshot;

/// Identifies how fingerprints are computed. Nodes whose items have different layouts cannot compare them.
pub(crate) fn layout<V: Vnode>() -> u32 {
    // 1 was SHA-1 of keys and items, without a key of the cluster.
    const TREES: u32 = 2;
    TREES << 16 | u32::from(V::Item::VERSION)
}

/// Partitions that are being transferred to or from this node.
pub(crate) fn moving(node: &NodeCore) -> BTreeSet<Partition> {
    let mut moving = node.generations.with_inbound();
    moving.extend(node.generations.outbound().into_keys());
    moving
}

/// Whether a replica is incomplete for a reason other than a comparison that it still needs.
fn lacks_more_than_a_comparison(node: &NodeCore, view: &RingView, partition: Partition) -> bool {
    view.incomplete().contains(&partition)
        && (!node.unverified.partitions().contains(&partition)
            || node.completeness.maybe_hinted.load().contains(&partition)
            || node.generations.lacking(view.state(), node.id).contains(&partition))
}

/// The reason why the vnodes of a partition cannot be compared now, if there is one.
pub(crate) fn not_now(node: &NodeCore, partition: Partition, moving: &BTreeSet<Partition>) -> Option<NotNow> {
    let view = node.ring.load();
    let epoch_changed = view.completeness_epoch() != node.completeness.epoch.load(Ordering::SeqCst);
    match () {
        () if !node.repair.settings().compares() => Some(NotNow::Disabled),
        () if node.is_stopping() => Some(NotNow::Stopping),
        () if view.state().holder(partition) != Some(node.id) => Some(NotNow::NotHolder),
        () if moving.contains(&partition) => Some(NotNow::Moving),
        () if epoch_changed || lacks_more_than_a_comparison(node, &view, partition) => {
            Some(NotNow::Incomplete)
        }
        () if !node.storage.has_room() => Some(NotNow::Busy),
        () => None,
    }
}

/// The roots of these hash trees of this node, or the reason why there is none, in the given order. All vnodes are
/// asked before the first answer is awaited.
pub(crate) async fn roots<V: Vnode>(service: Arc<ServiceCore<V>>, trees: Vec<TreeOf>) -> Vec<RootReply> {
    let node = service.node.clone();
    let moving = moving(&node);
    let mut asked = Vec::with_capacity(trees.len());
    for TreeOf { vnode, group } in trees {
        asked.push(match not_now(&node, vnode, &moving) {
            Some(why) => Err(why),
            None => {
                let (done, answered) = oneshot::channel();
                give(&service, vnode, TreeTask::Ask { group, question: Question::Root, done });
                Ok(answered)
            }
        });
    }

    let mut replies = Vec::with_capacity(asked.len());
    for asked in asked {
        let answer = match asked {
            Err(why) => Answer::NotNow(why),
            Ok(answered) => answered.await.unwrap_or(Answer::NotNow(NotNow::Building)),
        };
        replies.push(match answer {
            Answer::Root(root) => RootReply::Root(root),
            Answer::NotNow(why) => RootReply::NotNow(why),
            // No vnode gives another answer.
            _ => RootReply::NotNow(NotNow::Building),
        });
    }
    replies
}

/// Sends a task to the vnode of a partition. If none runs, the task is dropped, and the caller sees that as an answer.
fn give<V: Vnode>(service: &ServiceCore<V>, partition: Partition, task: TreeTask) {
    service.routes.find(partition, |postbox| match postbox {
        Some(postbox) => postbox.post_control(task),
        None => drop(task),
    });
}

/// Answers a question to the vnode of a partition on this node. After an error, the question may be repeated.
pub(crate) async fn answer<V: Vnode>(
    service: Arc<ServiceCore<V>>,
    partition: Partition,
    group: Partition,
    question: Question,
) -> Result<Answer, String> {
    let node = service.node.clone();
    if let Some(why) = not_now(&node, partition, &moving(&node)) {
        return Ok(Answer::NotNow(why));
    }

    let give = |task| give(&service, partition, task);
    match question {
        Question::Root | Question::Children { .. } => {
            let (done, answered) = oneshot::channel();
            give(TreeTask::Ask { group, question, done });
            // A vnode that does not run has no trees. This node's own anti-entropy starts it.
            Ok(answered.await.unwrap_or(Answer::NotNow(NotNow::Building)))
        }
        Question::List(wanted) => {
            let (done, looked) = oneshot::channel();
            give(TreeTask::Look(done));
            let Ok((snapshot, groups)) = looked.await else { return Ok(Answer::NotNow(NotNow::Building)) };
            let read = move || list::<V>(&snapshot, groups, &wanted).map(Answer::Page);
            on_pool::<V>(&node, read).await
        }
        Question::Pick(keys) => {
            let (done, looked) = oneshot::channel();
            give(TreeTask::Look(done));
            let Ok((snapshot, groups)) = looked.await else { return Ok(Answer::NotNow(NotNow::Building)) };
            let read = move || {
                pick::<V>(&snapshot, groups, group, &keys, REPAIR_BATCH_BYTES_MAX).map(Answer::Picked)
            };
            on_pool::<V>(&node, read).await
        }
        Question::Take(items) => {
            let Some(ownership) = node.ring.load().ownership(partition) else {
                return Ok(Answer::NotNow(NotNow::NotHolder));
            };
            let items = items.into_iter().map(Into::into).collect();
            items::merge(service, partition, ownership, items).await.map(|_| Answer::Taken)
        }
    }
}

async fn on_pool<V: Vnode>(
    node: &NodeCore,
    read: impl FnOnce() -> Result<Answer, V::Error> + Send + 'static,
) -> Result<Answer, String> {
    let guarded = move || match catch_unwind(AssertUnwindSafe(read)) {
        Ok(Ok(answer)) => Ok(answer),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("the module {} panicked while it was read", V::SERVICE)),
    };
    let read = node.spawner.on_pool_in_turn(guarded).await;
    read.map_err(|_| "the worker pool is full".to_owned())?
}
