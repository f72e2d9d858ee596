//! What the cluster state says about this node itself: that it has become a member, that its data directory is an old
//! copy, or that another process has its identity. This module decides what follows for the node's data.
//! [`crate::cluster::joining`] has the join.

use super::{Changed, RingManager, RingMessage};
use crate::cluster::administration::AdministrationRefusal;
use crate::cluster::twin::end_if_twin;
use actix::Context;
use ringwork_core::cluster::membership::{ClusterState, Report, Status};
use ringwork_core::ids::{Boot, Partition};
use ringwork_core::mutant::{Mutant, planted};
use ringwork_platform::randomness::Randomness;
use ringwork_platform::spawner::spawn;
use ringwork_store::groups::vnode_keyspaces;
use ringwork_store::incarnation::removals;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use tokio::sync::oneshot;

/// The lower bits of a report's sequence number. They are the same in all reports of one run of a node, and differ
/// between runs. This detects a boot number that was used twice because the data directory is an old copy.
const LIFE_MASK: u64 = 0xf_ffff;

/// Draws these bits.
pub(super) fn nonce_of_life(randomness: &Randomness) -> u64 {
    // Never 0, because sequence numbers without these bits begin at 0.
    (randomness.bytes().map_or(1, u64::from_be_bytes) & LIFE_MASK).max(1)
}

/// The first sequence number of a run: the later the run begins, the lower it is. If two runs have the same boot
/// number, the reports of the first one win until the second one has received them, and so detects the first run. With
/// rising numbers, the second run would replace these reports without ever seeing them.
pub(super) fn first_sequence(now_ms: u64, life: u64) -> u64 {
    const HIGHEST: u64 = 1 << 43;
    (HIGHEST.saturating_sub(now_ms) << LIFE_MASK.count_ones()) | life
}

/// The sequence number after `before`.
pub(super) fn next_sequence(before: u64, life: u64) -> u64 {
    (before | LIFE_MASK).saturating_add(1) | life
}

impl RingManager {
    /// Adopts the state of the cluster that this node joins. The data in the `filled` partitions is hinted from now on,
    /// and is sent to their holders there.
    pub(super) fn join_cluster(
        &mut self,
        state: ClusterState,
        filled: BTreeSet<Partition>,
        leaves_others: bool,
        done: oneshot::Sender<Changed>,
        ctx: &mut Context<Self>,
    ) {
        let me = self.node.id;
        // A node that waits to be admitted holds nothing, and may move to another cluster.
        let waits = self.state.status(me) == Some(Status::Joining);
        let others_hold =
            self.state.members().any(|(node, member)| node != me && member.status() != Status::Joining);
        let thawed = self.all_partitions(); // of the previous ring, which may be larger

        if self.state.cluster() == state.cluster() {
            // This cannot fail: the handshake has compared the clusters, and the ring sizes were compared, too.
            let _ = self.state.merge(&state);
        } else if others_hold && !waits && !leaves_others {
            let detail = "this node has become a member of a cluster meanwhile";
            let _ = done.send(Err(AdministrationRefusal::new("already-a-member", detail)));
            return self.thaw_all();
        } else {
            // Mark these partitions before other nodes see this node in that cluster.
            for partition in filled {
                self.node.strays.mark(partition);
            }
            self.state = state;
            self.node.refills.forget_all();
        }

        self.node.generations.fit(self.state.size().count());
        self.mark_all_incomplete();
        self.when_kept(done);

        // Release the requests that were held back once the new state is stored.
        let services = self.services.clone();
        self.waiting.push(Box::new(move |_| {
            for service in services.iter() {
                service.thaw(thawed.clone());
            }
        }));
        self.settle(ctx);
    }

    /// Compares what the cluster state says about this node with what the node knows.
    pub(super) fn check_own_entry(&mut self) {
        let me = self.node.id;
        if let Some(known) = self.state.reports().get(&me)
            && known.boot >= self.report.boot
            && known.sequence & LIFE_MASK != self.life
        {
            // Continue after the last report of the later run.
            if (known.boot, known.sequence) > (self.report.boot, self.report.sequence) {
                (self.report.boot, self.report.sequence) = (known.boot, known.sequence);
                self.report.seen = Report::UNSAID;
            }
            let later = known.boot;
            self.was_set_back(Some(later));
        }

        // If the state has another address for this node, a second process may run there. If none does, correct the
        // address.
        let (Some(own), Some(member)) = (self.node.address.get(), self.state.member(me)) else { return };
        if member.address.value() != own
            && member.is_member()
            && !self.node.old_data.looks_for_twin.swap(true, Ordering::Relaxed)
            && let Some(me) = self.me.clone()
        {
            let node = self.node.clone();
            let known = member.address.value().clone();
            let own = own.clone();
            spawn(async move {
                if !end_if_twin(&node, &known).await {
                    let id = node.id;
                    let name = node.name.clone();
                    let (done, _) = oneshot::channel();
                    let introduce = move |state: &mut ClusterState| {
                        state.introduce(id, &name, &own);
                        Ok(())
                    };
                    me.post_control(RingMessage::Change(Box::new(introduce), done));
                }
                node.old_data.looks_for_twin.store(false, Ordering::Relaxed);
            });
        }
    }

    /// The cluster has seen a `later` run or later commits than the data directory has: it is an old copy. Later
    /// writes are missing here, and other nodes have seen more of the vnodes' version vectors than the vnodes have
    /// counted.
    pub(super) fn was_set_back(&mut self, later: Option<Boot>) {
        if planted(Mutant::IgnoreOldCopy) {
            return;
        }
        if let Some(later) = later {
            self.node.count_beyond(later);
        }
        if self.node.old_data.set_back.swap(true, Ordering::SeqCst) {
            return;
        }

        self.node.refills.forget_all();

        let what = if later.is_some() { "a later start" } else { "later writes" };
        tracing::warn!(
            "the cluster has seen {what} of this node than its data directory has recorded: an old copy was put \
             back. Its vnodes take new replica ids, and its data is fetched from the other replicas"
        );
        match removals(&*self.node.store) {
            Ok(writes) => self.node.storage.submit(writes, true, |_| {}),
            Err(error) => tracing::warn!(%error, "cannot record that the vnodes need new replica ids"),
        }
        self.node.generations.lose_all(self.state.size());
        // Partitions that were passed on since the copy was made have data here again. Flags on empty partitions are
        // removed later.
        for (_, partition, generation) in vnode_keyspaces(self.node.store.keyspaces().unwrap_or_default()) {
            if self.state.holder(partition) != Some(self.node.id)
                && !self.node.generations.is_inbound(partition, generation)
            {
                self.node.strays.mark(partition);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_of_reports_grow_and_tell_one_life_from_another() {
        let (mut number, mut before) = (0, 0);
        for life in [7, 3, 3, LIFE_MASK, 1] {
            number = next_sequence(number, life);
            assert!(number > before && number & LIFE_MASK == life, "{number}");
            before = number;
        }
        let now_ms = 1_800_000_000_000;
        let (first, second) = (first_sequence(now_ms, 5), first_sequence(now_ms + 500, 9));
        let after_a_while = (0..100).fold(second, |number, _| next_sequence(number, 9));
        assert!(after_a_while < first && second & LIFE_MASK == 9);
    }
}
