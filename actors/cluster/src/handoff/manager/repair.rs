//! Repairs in both directions: requests data that this node lacks from the holders of neighbouring partitions, and
//! schedules repairs that other nodes request. Core decides which node is asked when, and when a partition is complete
//! again ([`ringwork_core::handoff::Repairs`]).

use super::{HandoffContext, HandoffManager, ManagerMessage, merge_generation};
use crate::cluster::ring_manager::RingMessage;
use crate::context::handoff_monitor::RepairLine;
use crate::context::losses;
use crate::context::node_core::NodeCore;
use crate::partition::items::Filter;
use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use ringwork_core::cluster::membership::ClusterState;
use ringwork_core::handoff::RepairAnswer;
use ringwork_core::handoff::repair::may_be_asked;
use ringwork_core::handoff::schedule::Repair;
use ringwork_core::ids::{NodeId, Partition};
use ringwork_core::internal::copies::Step;
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::wire::codec;
use ringwork_net::families;
use ringwork_net::{Channel, Responder};
use ringwork_platform::locks::locked;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Time limit for a member to answer whether it will send data.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// The pause before a rebuilt partition asks again whether its other replicas have lost the same data.
const EXAMINE_AGAIN_AFTER: Duration = Duration::from_millis(250);
/// Maximum number of repairs that a node schedules for others. Each member may request each partition from a few
/// sources.
const ASKED_MAX: usize = 1 << 17;

impl HandoffManager {
    /// Updates the list of partitions that need a repair, requests data for them, and completes repairs that have
    /// received everything. Returns the partitions that lack their data.
    pub(super) fn want_repairs(
        &mut self,
        now_ms: u64,
        state: &ClusterState,
        up: &BTreeSet<NodeId>,
        ctx: &mut Context<Self>,
    ) -> BTreeSet<Partition> {
        let node = self.context.node.clone();
        let n = node.copies_written();
        let lacking = node.generations.lacking(state, node.id);
        // The state shows a little later that a holder by force has its data now.
        self.whole.retain(|partition| lacking.contains(partition));
        self.begin_damaged_rebuilds_anew(state, &lacking);
        self.wanted.observe(state, node.id, &lacking.difference(&self.whole).copied().collect(), n);
        self.wanted.wish(state, node.id, node.handoff.take_wished_repairs(), n);
        self.fill_new_replicas(state);
        for coming in self.coming.values() {
            if let ringwork_core::handoff::Kind::Repair { source } = coming.kind {
                self.wanted.comes(now_ms, coming.partition, source);
            }
        }

        if !node.is_stopping() {
            let in_doubt = node.completeness.maybe_hinted.load();
            // What is sealed here is merged first, so that no data takes its room twice for long.
            let sealed = node.generations.with_sealed();
            let may = |repair: Repair| {
                may_be_asked(state, &in_doubt, repair) && !sealed.contains(&repair.partition)
            };
            for (holder, repairs) in self.wanted.to_ask(now_ms, state, node.id, up, may) {
                self.ask(holder, repairs, ctx);
            }
        }
        self.merge_own(state, ctx);
        for partition in self.wanted.repaired() {
            self.whole_again(partition, ctx);
        }

        let lines = self.wanted.awaited().map(|awaited| RepairLine {
            partition: awaited.partition,
            from: awaited
                .sources
                .iter()
                .filter_map(|source| Some((*source, state.holder(*source)?)))
                .collect(),
            text: match awaited.lost {
                true => "its data is lost; it counts as incomplete until the other replicas have sent theirs",
                false if self.filling.contains_key(&awaited.partition) => {
                    "the number of copies is being raised"
                }
                false => "requested by an operator",
            }
            .to_owned(),
        });
        node.handoff.set_repairing(lines.collect());
        node.generations.lacking(state, node.id)
    }

    /// After a raise of the number of copies, each partition fetches the items of which it is a new replica. It stays
    /// complete meanwhile, because no read asks it for those yet.
    fn fill_new_replicas(&mut self, state: &ClusterState) {
        let node = &self.context.node;
        let copies = *node.record().copies();
        if copies.step != Step::Filling {
            return self.filling.clear();
        }
        if state.pending().next().is_some() {
            return;
        }

        for partition in state.held_by(node.id) {
            let fill = (copies.written, state.ownership()[usize::from(partition.0)]);
            if self.filling.insert(partition, fill) != Some(fill) {
                let copies = if planted(Mutant::RaiseWithoutFilling) { 1 } else { copies.written };
                self.wanted.wish(state, node.id, [partition], copies);
            }
        }
    }

    /// What has arrived so far does not count if its generation has been set aside since.
    fn begin_damaged_rebuilds_anew(&mut self, state: &ClusterState, lacking: &BTreeSet<Partition>) {
        let node = &self.context.node;
        self.rebuilt_into.retain(|partition, _| lacking.contains(partition));

        for &partition in lacking {
            let Some(live) = node.generations.live(partition) else { continue };
            if self.rebuilt_into.insert(partition, live) != Some(live) {
                self.whole.remove(&partition);
                self.wanted.wish(state, node.id, [partition], node.copies_written());
            }
        }
    }

    /// Merges sources that are on this node, too, without a transfer.
    fn merge_own(&mut self, state: &ClusterState, ctx: &mut Context<Self>) {
        let node = self.context.node.clone();
        let in_doubt = node.completeness.maybe_hinted.load_full();
        for repair in self.wanted.own(state, node.id) {
            let Repair { partition, source, .. } = repair;
            let waits = in_doubt.contains(&source)
                || !node.generations.sealed(source).is_empty()
                || !may_be_asked(state, &in_doubt, repair)
                || super::room::check_room(&node, ringwork_core::handoff::Kind::Repair { source }).is_err();
            if waits || !self.merging.insert((partition, source)) {
                continue;
            }
            let context = self.context.clone();
            let live = node.generations.live(partition);
            let merged = async move { merge_from(&context, partition, source).await };
            ctx.spawn(merged.into_actor(self).map(move |merged, manager, ctx| {
                manager.merging.remove(&(partition, source));
                match merged {
                    Ok(()) if manager.generations().live(partition) != live => {}
                    Ok(()) => {
                        manager.wanted.received(partition, source);
                        manager.reconcile(ctx);
                    }
                    // The next check tries again.
                    Err(why) => tracing::warn!(partition = partition.0, why, "a repair has failed"),
                }
            }));
        }
    }

    fn ask(&mut self, holder: NodeId, repairs: Vec<Repair>, ctx: &mut Context<Self>) {
        let network = self.context.network.clone();
        let places: Vec<(Partition, Partition)> =
            repairs.into_iter().map(|repair| (repair.partition, repair.source)).collect();
        let question = async move {
            let encode = |out: &mut Vec<u8>| codec::encode_into(&places, out);
            let (channel, family, version) = (Channel::Control, families::REPAIR, families::VERSION);
            let answer = network.call(holder, channel, family, version, ANSWER_WITHIN, encode).await;
            // If there is no answer, the request is sent again.
            let answers = codec::decode::<Vec<RepairAnswer>>(&answer.ok()?.body).ok()?;
            Some((places, answers))
        };
        ctx.spawn(question.into_actor(self).map(|answered, manager, _| {
            if let (Some((places, answers)), Some(me)) = (answered, &manager.me) {
                me.post_control(ManagerMessage::RepairAnswered(places, answers));
            }
        }));
    }

    /// Completes the repair of a partition for which all available data has arrived.
    fn whole_again(&mut self, partition: Partition, ctx: &mut Context<Self>) {
        let node = self.context.node.clone();
        tracing::info!(partition = partition.0, "a partition has been repaired from its other replicas");
        let ring_manager = self.context.ring_manager.clone();
        self.whole.insert(partition);
        let live = self.rebuilt_into.get(&partition).copied();
        let fill = self.filling.get(&partition).copied();
        let kept = async move {
            // The other replicas may have had nothing to send either. Until that is known, the partition stays lost.
            while live.is_some() && !losses::examine(&node, &[partition]).await {
                if node.is_stopping() || node.generations.live(partition) != live {
                    return;
                }
                tokio::time::sleep(EXAMINE_AGAIN_AFTER).await;
            }

            // If the node restarts before this is on disk, it repairs the partition once more.
            // One that an operator has asked for must not end a loss that has begun since.
            if node.storage.barrier(true).await.is_ok()
                && live.is_none_or(|live| node.generations.repaired_into(partition, Some(live)))
            {
                locked(&node.record().filled).extend(fill.map(|fill| (partition, fill)));
                ring_manager.post_control(RingMessage::Repaired(partition));
            }
        };
        ctx.spawn(kept.into_actor(self));
    }

    pub(super) fn repair_wanted(
        &mut self,
        to: NodeId,
        wanted: Vec<(Partition, Partition)>,
        respond: Responder,
        ctx: &mut Context<Self>,
    ) {
        let node = self.context.node.clone();
        let view = node.ring.load_full();
        let state = view.state();
        let answers: Vec<RepairAnswer> = wanted
            .into_iter()
            .map(|(partition, source)| {
                if state.holder(partition) != Some(to) || state.holder(source) != Some(node.id) {
                    return RepairAnswer::NotHeld;
                }
                if self.repairs.len() < ASKED_MAX {
                    self.repairs.insert(Repair { to, partition, source });
                }
                RepairAnswer::Taken
            })
            .collect();
        let _ = respond.reply(families::VERSION, |out| codec::encode_into(&answers, out));
        self.reconcile(ctx);
    }
}

/// Merges data from one partition on this node into another one, and syncs it.
async fn merge_from(
    context: &Arc<HandoffContext>,
    partition: Partition,
    source: Partition,
) -> Result<(), String> {
    let node = &context.node;
    let live = node.generations.live(source).ok_or("there is no such partition")?;
    let filter = filter(node, partition, source);
    merge_generation(context, source, live, partition, Some(filter)).await?;
    node.storage.barrier(true).await.map_err(|error| error.to_string())
}

/// The items of `source` that a repair of `partition` sends: those that have a replica in both.
pub(super) fn filter(node: &NodeCore, partition: Partition, source: Partition) -> Filter {
    let size = node.ring.load().size();
    let count = size.count();
    let n = node.copies_written().min(count);
    let first_of = |of: Partition| -> BTreeSet<Partition> {
        (0..n).map(|back| size.clockwise(of, count - back)).collect()
    };
    let first = first_of(partition).intersection(&first_of(source)).copied().collect();
    Filter { size, first }
}
