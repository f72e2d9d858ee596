//! Tasks of a vnode for its hash trees: it applies the changes of its turns, answers questions from the trees, has
//! ranges whose changes are unknown scanned on the pool, and keeps the trees over a clean stop. The service's
//! anti-entropy decides when trees are built and compared; core's [`HashTrees`] maintains them.

use super::{RunningVnode, VnodeActor};
use crate::context::node_core::NodeCore;
use crate::partition::anti_entropy::stored_layout;
use actix::Handler;
use bytes::Bytes;
use ringwork_core::ids::Partition;
use ringwork_core::module::fingerprint::GroupOf;
use ringwork_core::module::keyspace::{KeyspaceHost, Snapshot};
use ringwork_core::module::store::{Direction, Flow, KeyRange, KeyspaceId, OpenTree, StoreError, Write};
use ringwork_core::module::vnode::Vnode;
use ringwork_core::repair::exchange::{Answer, NotNow, Question};
use ringwork_core::repair::hash_trees::{Building, Built, HashTrees, KeptTrees, PendingRanges};
use ringwork_core::repair::listing::{Sums, sum_up};
use ringwork_core::wire::{from_stored, stored};
use ringwork_platform::post::Posted;
use std::panic::{AssertUnwindSafe, catch_unwind};
use tokio::sync::oneshot;

/// Prefix of the keys in the node's keyspace under which the trees of a vnode are kept over a clean stop.
const TREES_PREFIX: &str = "trees.";

/// Tasks from anti-entropy. A vnode without trees drops them, and the sender sees that as an answer.
pub enum TreeTask {
    /// Answer a question from the trees.
    Ask {
        /// The group.
        group: Partition,
        /// The question.
        question: Question,
        /// For the reply.
        done: oneshot::Sender<Answer>,
    },
    /// Return a snapshot of the present data, to be read on the pool.
    Look(oneshot::Sender<(Snapshot, GroupOf)>),
    /// Begin to build the trees. Returns the snapshot to build them from.
    Build(oneshot::Sender<(Building, Snapshot, GroupOf)>),
    /// A build has ended.
    Built(Building, Option<Sums>),
    /// Ranges were scanned, as they were before a turn and after it.
    Settle(Building, Option<(Sums, Sums)>),
    /// Mark the trees as wrong, so that they are built again.
    Invalidate,
}

fn groups(node: &NodeCore, service: &'static str, partition: Partition) -> GroupOf {
    let view = node.ring.load();
    GroupOf::new(view.state().cluster(), service, view.size(), partition)
}

/// The hash trees of one vnode, and where they are kept over a stop.
pub(crate) struct Trees {
    keeper: HashTrees,
    slot: ringwork_core::module::store::TreeSlot,
    key: Bytes,
    layout: u32,
}

impl Trees {
    /// The trees of a vnode that is being opened; `None` if anti-entropy is disabled. Trees that an earlier run has
    /// stored are deleted at once, before any item can change, so that the next run only finds trees from a clean stop.
    /// They are deleted even if anti-entropy is disabled: a later run with anti-entropy would otherwise use outdated
    /// trees.
    pub(crate) fn open<V: Vnode>(
        node: &NodeCore,
        partition: Partition,
        keyspace: &KeyspaceId,
        own: &OpenTree,
        opened: &OpenTree,
        host: &KeyspaceHost,
    ) -> Result<Option<Self>, StoreError> {
        let key: Bytes = format!("{TREES_PREFIX}{keyspace}").into();
        let kept = own.tree.get(&key)?;
        if kept.is_some() {
            let forget = Write { tree: own.slot, key: key.clone(), value: None };
            node.storage.submit(vec![forget], false, |_| {});
        }

        if !node.repair.settings().enabled {
            return Ok(None);
        }
        let groups = groups(node, V::SERVICE, partition);
        let layout = stored_layout::<V>();
        host.listen(groups);

        let mut empty = true;
        opened.tree.scan(&KeyRange::all(), Direction::Ascending, &mut |_, _| {
            empty = false;
            Flow::Break(())
        })?;

        let keeper = match kept.as_deref().map(from_stored::<KeptTrees>) {
            _ if empty => HashTrees::empty(groups),
            Some(Ok(kept)) => HashTrees::found(groups, layout, kept),
            Some(Err(_)) | None => HashTrees::new(groups),
        };
        Ok(Some(Self { keeper, slot: own.slot, key, layout }))
    }

    /// The write that stores the trees at a clean stop.
    fn keep(&mut self) -> Option<Write> {
        let value = stored(&self.keeper.keep(self.layout)?).ok()?;
        Some(Write { tree: self.slot, key: self.key.clone(), value: Some(value.into()) })
    }
}

impl<V: Vnode> RunningVnode<V> {
    /// Applies the changes of a turn to the trees.
    pub(super) fn take_changes(&mut self, changes: ringwork_core::module::keyspace::changes::Changes) {
        let Some(trees) = self.state.as_mut().and_then(|state| state.trees.as_mut()) else { return };
        if changes.is_empty() {
            return;
        }
        let owed = trees.keeper.take(changes);
        self.show_standing();
        if let Some(owed) = owed {
            self.scan_ranges(owed);
        }
    }

    /// Publishes the state of the trees.
    pub(super) fn show_standing(&self) {
        let trees = self.state.as_ref().and_then(|state| state.trees.as_ref());
        self.service.trees.set(self.partition, trees.map(|trees| trees.keeper.standing()));
    }

    /// Stores the trees. There must be no further changes.
    pub(super) fn keep_trees(&mut self) {
        if let Some(kept) = self.state.as_mut().and_then(|state| state.trees.as_mut()?.keep()) {
            self.service.node.storage.submit(vec![kept], false, |_| {});
        }
    }

    fn scan_ranges(&mut self, owed: PendingRanges) {
        let Some(me) = self.me.clone() else { return };
        let Some(groups) = self.state.as_ref().and_then(|state| Some(state.trees.as_ref()?.keeper.groups()))
        else {
            return;
        };
        let PendingRanges { building, ranges } = owed;
        let queued = self.service.node.spawner.on_pool(move || {
            let sum = |snapshot| sum_up::<V>(snapshot, &ranges.ranges, groups).ok();
            let found = catch_unwind(AssertUnwindSafe(|| sum(&ranges.before).zip(sum(&ranges.after))));
            me.post_control(TreeTask::Settle(building, found.ok().flatten()));
        });
        if queued.is_err()
            && let Some(trees) = self.state.as_mut().and_then(|state| state.trees.as_mut())
        {
            trees.keeper.settle(building, None);
        }
    }

    fn do_tree_task(&mut self, task: TreeTask) {
        let Some(state) = self.state.as_mut() else { return };
        let Some(trees) = state.trees.as_mut() else { return };
        let keeper = &mut trees.keeper;
        let node = &self.service.node;

        // If the node has joined another cluster since this vnode was opened, fingerprints depend on the new cluster.
        if keeper.groups().cluster() != node.ring.load().state().cluster() {
            let groups = groups(node, V::SERVICE, self.partition);
            state.host.listen(groups);
            keeper.regroup(groups);
        }

        match task {
            TreeTask::Ask { group, question, done } => {
                let answer = match (keeper.tree(group), question) {
                    (Some(tree), Question::Root) => Answer::Root(tree.root()),
                    (Some(tree), Question::Children { level, nodes }) => {
                        Answer::Children(tree.children(level, &nodes))
                    }
                    _ => Answer::NotNow(NotNow::Building),
                };
                let _ = done.send(answer);
            }
            TreeTask::Look(done) => {
                let shown = (state.host.snapshot(), keeper.groups());
                self.once_seen_is_committed(move || {
                    let _ = done.send(shown);
                });
            }

            TreeTask::Build(done) => {
                let building = keeper.begin();
                // Differences are repaired later, and their items then have to be found in the store.
                state.host.look_up_anew();
                let _ = done.send((building, state.host.snapshot(), keeper.groups()));
            }
            TreeTask::Built(building, sums) => {
                if keeper.built(building, sums) == Built::Corrected {
                    self.service.node.repair.corrected(V::SERVICE, self.partition);
                }
            }
            TreeTask::Settle(building, found) => keeper.settle(building, found),
            TreeTask::Invalidate => keeper.doubt(),
        }

        self.show_standing();
    }
}

impl<V: Vnode> Handler<Posted<TreeTask>> for VnodeActor<V> {
    type Result = ();

    fn handle(&mut self, posted: Posted<TreeTask>, _: &mut Self::Context) {
        self.running().do_tree_task(posted.message);
    }
}
