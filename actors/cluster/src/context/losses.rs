//! Keys that are lost on all their replicas: finds them, records them for the cluster, and refuses requests for them.
//! Core has the [rule](ringwork_core::internal::losses).

use crate::context::cluster_record::{self, Record, has_other_copies};
use crate::context::condition::is_of_earlier_release;
use crate::context::metadata::change_here;
use crate::context::node_core::NodeCore;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use ringwork_core::cluster::membership::{Member, Status};
use ringwork_core::cluster::metadata::Metadata;
use ringwork_core::gossip::detector::Availability;
use ringwork_core::ids::{NodeId, Partition};
use ringwork_core::internal::advice::PROGRAM;
use ringwork_core::internal::losses::{LostRanges, Missing, lost_ranges, ranges_of, replicas_of};
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::routing::preflist::PreflistEntry;
use ringwork_core::routing::quorum::Refusal;
use ringwork_core::wire::{Wire, codec};
use ringwork_platform::locks::locked;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The name under which nodes answer. No module can have it.
const SERVICE: &str = "-missing";
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

#[derive(Serialize, Deserialize)]
struct Question(Vec<Partition>);

/// What each of those partitions has lost. One that the node does not hold is left out.
#[derive(Default, Serialize, Deserialize)]
struct Answer(BTreeMap<Partition, Missing>);

impl Wire for Question {}
impl Wire for Answer {}

/// What the partitions of this node have lost.
pub(crate) fn missing_here(node: &NodeCore) -> BTreeMap<Partition, Missing> {
    let view = node.ring.load();
    // A node without other copies runs with damage only if its operator has accepted that.
    node.generations.missing(view.state(), node.id, has_other_copies(view.state(), node.id, node.copies()))
}

/// Answers the other members from now on.
pub fn serve(node: &Arc<NodeCore>) {
    let weak = Arc::downgrade(node);
    node.calls.answer(SERVICE, move |question, answer| {
        let (Some(node), Ok(Question(partitions))) = (weak.upgrade(), codec::decode(&question)) else {
            return;
        };
        let view = node.ring.load();
        let missing = missing_here(&node);

        let held =
            partitions.into_iter().filter(|partition| view.state().holder(*partition) == Some(node.id));
        let found = held.map(|partition| (partition, missing.get(&partition).cloned().unwrap_or_default()));
        let _ = codec::encode(&Answer(found.collect())).map(answer);
    });
}

async fn ask(node: &NodeCore, holder: NodeId, partitions: Vec<Partition>, within: Duration) -> Answer {
    // An earlier release cannot tell, and must not hold up a rebuild.
    if is_of_earlier_release(node, holder) {
        return Answer(partitions.into_iter().map(|partition| (partition, Missing::default())).collect());
    }
    node.ask_node(holder, SERVICE, &Question(partitions), within).await.unwrap_or_default()
}

/// Whether a read that only these incomplete primaries have answered may lack all that was stored.
pub(crate) fn have_all_lost<'a>(
    node: &'a NodeCore,
    module: &'a str,
    mut primaries: Vec<PreflistEntry>,
    within: Duration,
) -> BoxFuture<'a, bool> {
    Box::pin(async move {
        // This node answers at once, and then the others are usually not asked.
        primaries.sort_by_key(|entry| entry.node != node.id);
        let ask =
            |entry: PreflistEntry| ask(node, entry.node, vec![entry.partition], within.min(ANSWER_WITHIN));
        let mut answers = FuturesUnordered::from_iter(primaries.into_iter().map(ask));

        // One that does not answer in time may have lost it, too.
        let was_any_asked = !answers.is_empty();
        while let Some(Answer(answer)) = answers.next().await {
            if answer.values().any(|missing| !missing.includes(module)) {
                return false;
            }
        }
        was_any_asked
    })
}

/// Asks the other replicas of these partitions, and records the ranges that all have lost. Returns whether the
/// partitions may count as complete: nothing is in doubt, and all members refuse what is lost.
pub(crate) async fn examine(node: &NodeCore, partitions: &[Partition]) -> bool {
    let modules = &node.record().own.durable_modules;
    let mut missing = missing_here(node);
    missing.retain(|partition, _| partitions.binary_search(partition).is_ok());
    if missing.is_empty() || modules.is_empty() || planted(Mutant::ServeLostAsEmpty) {
        return true;
    }

    let state = node.ring.load().state().clone();
    let size = state.size();
    let copies = node.copies();
    let ranges =
        BTreeSet::from_iter(missing.keys().flat_map(|partition| ranges_of(size, *partition, copies)));
    let replicas = BTreeSet::from_iter(ranges.iter().flat_map(|range| replicas_of(size, *range, copies)));

    let mut by_holder: BTreeMap<NodeId, Vec<Partition>> = BTreeMap::new();
    for replica in &replicas {
        by_holder.entry(state.holder(*replica).unwrap_or(node.id)).or_default().push(*replica);
    }
    let questions =
        by_holder.into_iter().map(|(holder, partitions)| ask(node, holder, partitions, ANSWER_WITHIN));
    missing.extend(futures_util::future::join_all(questions).await.into_iter().flat_map(|answer| answer.0));

    // A replica that has not answered may have lost everything, too.
    let lost = lost_with(node, &missing);
    replicas.into_iter().for_each(|replica| _ = missing.entry(replica).or_insert(Missing::Everything));
    let is_certain = lost == lost_with(node, &missing);

    (lost.is_empty() || record(node, lost).await && is_known_to_all(node)) && is_certain
}

/// The name under which the loss of keys with fewer copies than the cluster's is recorded.
fn name_with_copies(module: &str, copies: usize) -> String {
    format!("{module} with n_val={copies}")
}

/// The ranges that are lost if these replicas lack data.
pub(crate) fn lost_with(node: &NodeCore, missing: &BTreeMap<Partition, Missing>) -> LostRanges {
    let size = node.ring.load().size();
    let mut lost = lost_ranges(size, node.copies(), &node.record().own.durable_modules, missing);

    for (module, find) in locked(&node.record().own_copies).iter().filter(|_| !missing.is_empty()) {
        for copies in
            BTreeSet::from_iter(find(&node.metadata.current()).into_values()).range(1..node.copies())
        {
            let ranges = lost_ranges(size, *copies, &[module], missing).into_values();
            lost.extend(ranges.map(|ranges| (name_with_copies(module, *copies), ranges)));
        }
    }
    lost
}

/// The lowest number of copies that any keys have.
pub(crate) fn fewest_copies(node: &NodeCore) -> usize {
    let metadata = node.metadata.current();
    let finders = locked(&node.record().own_copies);
    finders
        .values()
        .flat_map(|find| find(&metadata).into_values())
        .filter(|copies| *copies > 0)
        .fold(node.copies(), Ord::min)
}

/// To be called before new metadata is published. If it gives some keys more copies, their new replicas are empty, and
/// must not count for a read until they have been compared with the old ones.
pub(crate) fn note_raised_copies(node: &NodeCore, next: &Arc<Metadata>) {
    if Arc::ptr_eq(next, &node.metadata.current()) {
        return;
    }

    let finders = locked(&node.record().own_copies).clone();
    for (module, find) in finders {
        let before = find(&node.metadata.current());
        let Some(fewest) = before.values().copied().min().filter(|fewest| *fewest < node.copies()) else {
            continue;
        };

        // A new entry may be of a bucket that had the number of its type.
        let after = find(next);
        let has_risen =
            before.iter().any(|(part, copies)| after.get(part).unwrap_or(&node.copies()) > copies);
        let may_have_risen =
            after.iter().any(|(part, copies)| !before.contains_key(part) && *copies > fewest);
        if has_risen || may_have_risen {
            node.note_all_missed(module);
        }
    }
}

/// Returns whether the ranges are in this node's record.
async fn record(node: &NodeCore, lost: LostRanges) -> bool {
    let recorded = change_here(node, move |metadata, at| {
        let mut known = Record::of(metadata).unwrap_or_default().lost;
        for (module, ranges) in lost {
            let known = known.remove(&module).unwrap_or_default();
            if !ranges.is_subset(&known) {
                let partitions = Vec::from_iter(ranges.difference(&known).map(|range| range.0));
                tracing::error!(module, ?partitions, "data is lost on all replicas; see docs/failures.md");
                cluster_record::put_lost(metadata, &module, &(&known | &ranges), at)?;
            }
        }
        Ok(())
    });
    recorded.await.inspect_err(|refusal| tracing::warn!(%refusal, "cannot record a loss of data")).is_ok()
}

/// A member that seems down may only be paused, and would then serve with its old record.
fn is_known_to_all(node: &NodeCore) -> bool {
    let view = node.ring.load();
    let may_serve = |(id, member): &(NodeId, &Member)| {
        view.availability(*id) != Availability::Down
            || member.status().is_waited_for() && member.status() != Status::Joining
    };
    let members = Vec::from_iter(view.state().members().filter(may_serve).map(|(id, _)| id));
    node.metadata.current().behind(&members).is_empty()
}

/// The refusal of a request to a module, if one of the ranges that it needs is lost.
#[inline]
pub fn refusal(node: &NodeCore, module: &str, needs: &dyn Fn(Partition) -> bool) -> Option<Refusal> {
    refusal_with_copies(node, module, usize::MAX, needs)
}

/// The same for keys that may have only so many copies.
#[inline]
pub(crate) fn refusal_with_copies(
    node: &NodeCore,
    module: &str,
    copies: usize,
    needs: &dyn Fn(Partition) -> bool,
) -> Option<Refusal> {
    if node.record().has_losses() { recorded_refusal(node, module, copies, needs) } else { None }
}

#[cold]
fn recorded_refusal(
    node: &NodeCore,
    module: &str,
    copies: usize,
    needs: &dyn Fn(Partition) -> bool,
) -> Option<Refusal> {
    let record = node.record().current();
    let with_fewer = (copies..node.copies()).map(|copies| name_with_copies(module, copies));
    [module.to_owned()].into_iter().chain(with_fewer).find_map(|name| {
        let range = record.lost.get(&name)?.iter().find(|range| needs(**range))?.0;
        Some(Refusal::Unavailable(format!(
            "data of {name} in partition {range} is lost on all replicas; see '{PROGRAM} accept-loss --help'"
        )))
    })
}
