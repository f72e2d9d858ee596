//! Answers of this node's vnodes to the questions of an exchange, from this node or from others. This module decides
//! when a vnode takes no part. The answers themselves come from its hash trees and items.

use crate::context::node_core::NodeCore;
use crate::partition::catching_up::CatchingUp;
use crate::partition::hosted::Hosting;
use crate::partition::items::{self, MergedItems};
use crate::partition::remote::{RootsAsked, TreesAsked};
use crate::partition::service_core::ServiceCore;
use crate::partition::tree_table::TreeTable;
use crate::partition::vnode::TreeTask;
use arc_swap::ArcSwap;
use bytes::Bytes;
use ringwork_core::cluster::membership::Ownership;
use ringwork_core::ids::Partition;
use ringwork_core::internal::capacity::Fullness;
use ringwork_core::internal::versioned::oldest_written;
use ringwork_core::limits::{REPAIR_BATCH_BYTES_MAX, SCAN_STEP_ITEMS_MAX};
use ringwork_core::module::fingerprint::GroupOf;
use ringwork_core::module::keyspace::Snapshot;
use ringwork_core::module::vnode::Vnode;
use ringwork_core::repair::exchange::{Answer, NotNow, Question};
use ringwork_core::repair::listing::{Summing, Wanted, list, pick};
use ringwork_core::repair::root_comparison::{RootReply, TreeOf, is_valid};
use ringwork_core::routing::preflist::RingView;
use ringwork_core::wire::{Wire, codec};
use ringwork_net::Responder;
use ringwork_net::families::VERSION;
use ringwork_platform::post::Later;
use ringwork_platform::spawner::spawn;
use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::oneshot;

/// Identifies how fingerprints are computed. Nodes whose items have different layouts cannot compare them.
pub(crate) fn layout<V: Vnode>() -> u32 {
    // 1 was SHA-1 of keys and items, without a key of the cluster.
    const TREES: u32 = 2;
    TREES << 16 | u32::from(oldest_written::<V::Item>())
}

/// The same for stored trees. They are built again for a new version, whose conversion may change the items.
pub(crate) fn stored_layout<V: Vnode>() -> u32 {
    layout::<V>() | u32::from(V::Item::VERSION - oldest_written::<V::Item>()) << 24
}

/// The replicas of a service on this node, without the module's type. So anti-entropy is compiled once for all modules.
pub trait Replicas: Send + Sync {
    fn name(&self) -> &'static str;
    fn layout(&self) -> u32;
    fn node(&self) -> &Arc<NodeCore>;
    fn trees(&self) -> &TreeTable;
    fn catching_up(&self) -> &ArcSwap<CatchingUp>;
    fn requests_waiting(&self) -> usize;

    /// Returns whether the vnode runs.
    fn start_vnode(self: Arc<Self>, partition: Partition) -> Later<bool>;
    /// Sends a task to a vnode. If none runs, the task is dropped, and the caller sees that as an answer.
    fn give(&self, partition: Partition, task: TreeTask);
    fn merge(self: Arc<Self>, partition: Partition, held: Ownership, items: Vec<Bytes>)
    -> Later<MergedItems>;

    /// Adds the next items to trees that are being built. Returns whether there are more.
    fn sum(&self, summing: &mut Summing) -> Result<bool, String>;
    fn list(&self, snapshot: &Snapshot, groups: GroupOf, wanted: &Wanted) -> Result<Answer, String>;
    fn pick(
        &self,
        snapshot: &Snapshot,
        groups: GroupOf,
        group: Partition,
        keys: &[Vec<u8>],
    ) -> Result<Answer, String>;
}

impl<V: Vnode> Replicas for ServiceCore<V> {
    fn name(&self) -> &'static str {
        V::SERVICE
    }

    fn layout(&self) -> u32 {
        layout::<V>()
    }

    fn node(&self) -> &Arc<NodeCore> {
        &self.node
    }

    fn trees(&self) -> &TreeTable {
        &self.trees
    }

    fn catching_up(&self) -> &ArcSwap<CatchingUp> {
        &self.catching_up
    }

    fn requests_waiting(&self) -> usize {
        self.routes.census().1
    }

    fn start_vnode(self: Arc<Self>, partition: Partition) -> Later<bool> {
        Hosting(self).run(partition)
    }

    fn give(&self, partition: Partition, task: TreeTask) {
        self.routes.find(partition, |postbox| match postbox {
            Some(postbox) => postbox.post_control(task),
            None => drop(task),
        });
    }

    fn merge(
        self: Arc<Self>,
        partition: Partition,
        held: Ownership,
        items: Vec<Bytes>,
    ) -> Later<MergedItems> {
        Box::pin(items::merge(self, partition, held, items))
    }

    fn sum(&self, summing: &mut Summing) -> Result<bool, String> {
        summing.step::<V>(SCAN_STEP_ITEMS_MAX).map_err(|error| error.to_string())
    }

    fn list(&self, snapshot: &Snapshot, groups: GroupOf, wanted: &Wanted) -> Result<Answer, String> {
        list::<V>(snapshot, groups, wanted).map(Answer::Page).map_err(|error| error.to_string())
    }

    fn pick(
        &self,
        snapshot: &Snapshot,
        groups: GroupOf,
        group: Partition,
        keys: &[Vec<u8>],
    ) -> Result<Answer, String> {
        let picked = pick::<V>(snapshot, groups, group, keys, REPAIR_BATCH_BYTES_MAX);
        picked.map(Answer::Picked).map_err(|error| error.to_string())
    }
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
pub(crate) async fn roots(service: Arc<dyn Replicas>, trees: Vec<TreeOf>) -> Vec<RootReply> {
    let node = service.node().clone();
    let moving = moving(&node);
    let mut asked = Vec::with_capacity(trees.len());
    for TreeOf { vnode, group } in trees {
        asked.push(match not_now(&node, vnode, &moving) {
            Some(why) => Err(why),
            None => {
                let (done, answered) = oneshot::channel();
                service.give(vnode, TreeTask::Ask { group, question: Question::Root, done });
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

/// Answers a question to the vnode of a partition on this node. After an error, the question may be repeated.
pub(crate) async fn answer(
    service: Arc<dyn Replicas>,
    partition: Partition,
    group: Partition,
    question: Question,
) -> Result<Answer, String> {
    let node = service.node().clone();
    if let Some(why) = not_now(&node, partition, &moving(&node)) {
        return Ok(Answer::NotNow(why));
    }

    match question {
        Question::Root | Question::Children { .. } => {
            let (done, answered) = oneshot::channel();
            service.give(partition, TreeTask::Ask { group, question, done });
            // A vnode that does not run has no trees. This node's own anti-entropy starts it.
            Ok(answered.await.unwrap_or(Answer::NotNow(NotNow::Building)))
        }
        Question::List(wanted) => {
            read(service, partition, move |module, snapshot, groups| module.list(snapshot, groups, &wanted))
                .await
        }
        Question::Pick(keys) => {
            read(service, partition, move |module, snapshot, groups| {
                module.pick(snapshot, groups, group, &keys)
            })
            .await
        }
        Question::Take(items) => {
            let Some(ownership) = node.ring.load().ownership(partition) else {
                return Ok(Answer::NotNow(NotNow::NotHolder));
            };
            let items = items.into_iter().map(Into::into).collect();
            match service.merge(partition, ownership, items).await {
                Err(_) if node.disk_fullness() >= Fullness::Full => Ok(Answer::NotNow(NotNow::Busy)),
                merged => merged.map(|()| Answer::Taken),
            }
        }
    }
}

/// Answers from a snapshot of a vnode, on the worker pool.
async fn read(
    service: Arc<dyn Replicas>,
    partition: Partition,
    read: impl FnOnce(&dyn Replicas, &Snapshot, GroupOf) -> Result<Answer, String> + Send + 'static,
) -> Result<Answer, String> {
    let (done, looked) = oneshot::channel();
    service.give(partition, TreeTask::Look(done));
    let Ok((snapshot, groups)) = looked.await else { return Ok(Answer::NotNow(NotNow::Building)) };

    let module = service.clone();
    let job = move || guarded(&*module, || read(&*module, &snapshot, groups));
    service.node().spawner.on_pool_in_turn(job).await.map_err(|error| error.to_string())?
}

/// Turns a panic of the module into an error.
pub(crate) fn guarded<T>(
    service: &dyn Replicas,
    read: impl FnOnce() -> Result<T, String>,
) -> Result<T, String> {
    let panicked = |_| format!("the module {} panicked while it was read", service.name());
    catch_unwind(AssertUnwindSafe(read)).map_err(panicked)?
}

/// Answers another node's question of an exchange. If the question is out of bounds, no reply is sent.
pub(crate) fn serve_question(service: Arc<dyn Replicas>, asked: TreesAsked, respond: Responder) {
    let size = service.node().ring.load().size();
    let TreesAsked { layout, partition, group, question, .. } = asked;
    if !size.contains(partition) || !size.contains(group) || !question.is_valid(size) {
        service.node().telemetry.requests_unreadable.increment();
        return;
    }

    spawn(async move {
        let answer = if layout == service.layout() {
            answer(service, partition, group, question).await
        } else {
            Err(laid_out_differently(&*service))
        };
        let _ = respond.reply(VERSION, |out| codec::encode_into(&answer, out));
    });
}

/// The same for a root comparison.
pub(crate) fn serve_roots(service: Arc<dyn Replicas>, asked: RootsAsked, respond: Responder) {
    let RootsAsked { layout, trees, .. } = asked;
    if !is_valid(&trees, service.node().ring.load().size()) {
        service.node().telemetry.requests_unreadable.increment();
        return;
    }

    spawn(async move {
        let roots = if layout == service.layout() {
            Ok(roots(service, trees).await)
        } else {
            Err(laid_out_differently(&*service))
        };
        let _ = respond.reply(VERSION, |out| codec::encode_into(&roots, out));
    });
}

fn laid_out_differently(service: &dyn Replicas) -> String {
    format!("items of {} are laid out differently there and here", service.name())
}
