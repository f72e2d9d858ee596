//! Partitions move no faster than they are indexed. Say n1, n2 and n3 have the copies of a document, and a leave moves
//! all three. A transfer is much quicker than indexing, so soon no node could search that document. A node therefore
//! passes a partition on only when the other nodes have indexed its neighbours, which have the other copies.

use super::Sources;
use futures_util::future::join_all;
use ringwork_cluster::context::node_core::{HandoffNotice, NodeCore};
use ringwork_core::ids::{NodeId, Partition};
use ringwork_core::internal::capacity::Fullness;
use ringwork_core::wire::{Wire, codec};
use ringwork_platform::locks::locked;
use ringwork_platform::spawner::spawn;
use ringwork_platform::time::Moment;
use ringwork_search::request::SERVICE;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The service that is asked for some vnodes, and answers with those that its indexes have yet to read.
const UNREAD_SERVICE: &str = "search-unread";
/// A node that does not answer in this time is not waited for. It could not answer a search either.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
const ASK_AGAIN: Duration = Duration::from_millis(100);
/// An index that makes no progress must not stop a leave.
const DELAY_MAX: Duration = Duration::from_secs(300);
/// After this time without a question, a partition was not waiting, or has left and come back.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(10);

#[derive(Serialize, Deserialize)]
struct Vnodes(BTreeSet<Partition>);

impl Wire for Vnodes {}

/// The vnodes of other nodes that have some of a partition's keys.
type Neighbours = BTreeSet<(NodeId, Partition)>;

struct Move {
    since: Moment,
    asked_at: Moment,
    /// The neighbours that were found to be indexed.
    indexed: Option<Neighbours>,
}

/// The partitions that could leave this node.
#[derive(Default)]
struct Moves {
    all: BTreeMap<Partition, Move>,
    is_asking: bool,
}

impl Moves {
    /// Whether a partition has to wait for these neighbours.
    fn waits(&mut self, partition: Partition, neighbours: &Neighbours, now: Moment) -> bool {
        self.all.retain(|_, waiting| now < waiting.asked_at + FORGOTTEN_AFTER);
        let waiting = self.all.entry(partition).or_insert(Move { since: now, asked_at: now, indexed: None });
        waiting.asked_at = now;
        !neighbours.is_empty()
            && waiting.indexed.as_ref() != Some(neighbours)
            && now < waiting.since + DELAY_MAX
    }
}

/// Answers the other nodes, and delays the transfers of this one.
pub(super) fn start(core: &Arc<NodeCore>, sources: &Arc<Sources>) {
    let node = Arc::downgrade(core);
    let asked_sources = sources.clone();
    core.calls.answer(UNREAD_SERVICE, move |question, answer| {
        let Ok(Vnodes(mut vnodes)) = codec::decode(&question) else { return };

        // A full disk stops the reading, and it may be these very transfers that make room.
        let has_room = node.upgrade().is_some_and(|node| node.disk_fullness() < Fullness::Full);
        vnodes.retain(|vnode| has_room && asked_sources.indexes.values().any(|of| of.has_to_read(*vnode)));
        if !vnodes.is_empty() {
            asked_sources.indexes.values().for_each(|indexes| indexes.wake.notify_one());
        }
        codec::encode(&Vnodes(vnodes)).ok().map(answer);
    });

    let node = Arc::downgrade(core);
    let sources = Arc::downgrade(sources);
    let moves = Arc::new(Mutex::new(Moves::default()));
    core.modules.delay_moves(move |moving| {
        let has_indexes =
            sources.upgrade().is_some_and(|all| all.indexes.values().any(|of| !of.all().is_empty()));
        let Some(node) = node.upgrade().filter(|_| has_indexes) else { return BTreeSet::new() };

        let mut known = locked(&moves);
        let mut waiting = neighbours_of(&node, moving);
        waiting.retain(|partition, neighbours| known.waits(*partition, neighbours, node.clock.moment()));

        let delayed = waiting.keys().copied().collect();
        if !waiting.is_empty() && !std::mem::replace(&mut known.is_asking, true) {
            spawn(ask(node, moves.clone(), waiting));
        }
        delayed
    });
}

fn neighbours_of(node: &NodeCore, moving: &BTreeSet<Partition>) -> BTreeMap<Partition, Neighbours> {
    let holders = node.ring.load().listing_holders(SERVICE);
    let size = holders.size();

    let of_partition = |partition: Partition| {
        let steps = (1..node.copies().min(size.count())).flat_map(|steps| [steps, size.count() - steps]);
        let vnodes = steps.map(|steps| size.clockwise(partition, steps));
        vnodes
            .filter_map(|vnode| Some((holders.node(vnode).filter(|holder| *holder != node.id)?, vnode)))
            .collect()
    };
    moving.iter().map(|partition| (*partition, of_partition(*partition))).collect()
}

/// Asks the neighbours' nodes once, and has the handoff manager decide again.
async fn ask(node: Arc<NodeCore>, moves: Arc<Mutex<Moves>>, mut waiting: BTreeMap<Partition, Neighbours>) {
    let mut by_node = BTreeMap::<NodeId, BTreeSet<Partition>>::new();
    for (holder, vnode) in waiting.values().flatten() {
        by_node.entry(*holder).or_default().insert(*vnode);
    }

    let ask_holder = async |(holder, vnodes)| -> Option<Vnodes> {
        node.ask_node(holder, UNREAD_SERVICE, &Vnodes(vnodes), ANSWER_WITHIN).await.ok()
    };
    let answers = join_all(by_node.into_iter().map(&ask_holder)).await;
    let unread = BTreeSet::from_iter(answers.into_iter().flatten().flat_map(|Vnodes(vnodes)| vnodes));

    waiting.retain(|_, neighbours| neighbours.iter().all(|(_, vnode)| !unread.contains(vnode)));
    if waiting.is_empty() {
        tokio::time::sleep(ASK_AGAIN).await;
    }

    let mut known = locked(&moves);
    known.is_asking = false;
    for (partition, neighbours) in waiting {
        known.all.entry(partition).and_modify(|waiting| waiting.indexed = Some(neighbours));
    }
    drop(known);
    node.tell_handoff(HandoffNotice::Look);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_move_waits_for_its_present_neighbours_and_not_for_ever() {
        let at = |node: u8| Neighbours::from([(NodeId([node; 16]), Partition(1))]);
        let mut moves = Moves::default();
        assert!(!moves.waits(Partition(5), &Neighbours::new(), Moment::ZERO), "there is no other copy");
        assert!(moves.waits(Partition(0), &at(2), Moment::ZERO));

        moves.all.get_mut(&Partition(0)).unwrap().indexed = Some(at(2));
        assert!(!moves.waits(Partition(0), &at(2), Moment::ZERO));

        let waited =
            (0..1000).find(|second| !moves.waits(Partition(0), &at(3), Duration::from_secs(*second)));
        assert_eq!(waited, Some(DELAY_MAX.as_secs()), "the neighbour has moved, and is never indexed");
    }
}
