//! Whether the disks can take a change of the cluster. Each member reports its disk, and this module works out what it
//! has once all partitions are with their targets. Pure: the caller asks the members.

use super::membership::ClusterState;
use crate::ids::{NodeId, Partition};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// What one member has on its disk. Nodes send it as JSON, so that it can gain fields.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskReport {
    /// The size of the disk.
    pub size_bytes: u64,
    /// What is in use, by any program. Journals that a flush would remove do not count.
    pub used_bytes: u64,
    /// How much more can be moved to it. Negative if it has too much already.
    pub spare_bytes: i64,
    /// The data of each partition, with its share of the search indexes: held, being received, or hinted.
    pub partitions: Vec<(Partition, u64)>,
    /// The partitions that it holds without their data.
    pub lacking: Vec<Partition>,
    /// The data of each Raft group.
    pub groups: Vec<(u16, u64)>,
}

/// One member's disk during a change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Outlook {
    /// The size of the disk.
    pub size_bytes: u64,
    /// In use now.
    pub now_bytes: u64,
    /// In use when nothing has to move any more.
    pub after_bytes: u64,
    /// The most that is in use meanwhile.
    pub peak_bytes: u64,
    /// Transfers pause at this use.
    pub limit_bytes: u64,
    /// What has to be added for the change to fit; 0 if it fits.
    pub missing_bytes: u64,
}

/// A cluster state, with the voters that it asks for in each Raft group.
pub type Placement<'a> = (&'a ClusterState, &'a [Vec<NodeId>]);

/// What each reporting member has if the cluster goes from the state `now` to the state `after`.
///
/// A change that gives a member no more than it would have anyway always fits there. Otherwise no node could be added
/// to a cluster whose disks are full.
pub fn outlooks(
    now: Placement<'_>,
    after: Placement<'_>,
    reports: &BTreeMap<NodeId, DiskReport>,
) -> BTreeMap<NodeId, Outlook> {
    let partition_bytes = partition_bytes(now.0, reports);
    let mut group_bytes = vec![0; after.1.len()];
    for (group, bytes) in reports.values().flat_map(|report| &report.groups) {
        if let Some(largest) = group_bytes.get_mut(usize::from(*group)) {
            *largest = (*bytes).max(*largest);
        }
    }

    let outlook = |node: NodeId, report: &DiskReport| {
        let moved = |(state, voters): Placement<'_>| {
            let owners = state.target().owners();
            let partitions = report.partitions.iter().map(|(partition, bytes)| (partition.0, *bytes));
            let of_ring = difference(&partition_bytes, |at| owners[at] == node, partitions);
            let is_voter = |at: usize| voters.get(at).is_some_and(|voters| voters.contains(&node));
            let of_groups = difference(&group_bytes, is_voter, report.groups.iter().copied());
            (of_ring.0 + of_groups.0, of_ring.1 + of_groups.1)
        };
        let use_after = |(gained_bytes, lost_bytes): (u64, u64)| {
            (report.used_bytes + gained_bytes).saturating_sub(lost_bytes)
        };

        let now_bytes = report.used_bytes;
        let limit_bytes = now_bytes.saturating_add_signed(report.spare_bytes);
        let after_bytes = use_after(moved(after));
        let grows = after_bytes > now_bytes.max(use_after(moved(now)));
        let missing_bytes = if grows { after_bytes.saturating_sub(limit_bytes) } else { 0 };

        // At worst it gets everything before it gives anything away, but no transfer takes it beyond the limit.
        let peak_bytes = (now_bytes + moved(after).0).min(limit_bytes).max(now_bytes).max(after_bytes);
        Outlook {
            size_bytes: report.size_bytes,
            now_bytes,
            after_bytes,
            peak_bytes,
            limit_bytes,
            missing_bytes,
        }
    };
    reports.iter().map(|(node, report)| (*node, outlook(*node, report))).collect()
}

/// The bytes that a node gains and loses if it is to have the whole of each wanted unit, and no other.
fn difference(
    whole_bytes: &[u64],
    is_wanted: impl Fn(usize) -> bool,
    present: impl Iterator<Item = (u16, u64)>,
) -> (u64, u64) {
    let present = BTreeMap::from_iter(present.map(|(unit, bytes)| (usize::from(unit), bytes)));
    let lack = |at: usize| whole_bytes[at].saturating_sub(present.get(&at).copied().unwrap_or(0));
    let gained_bytes = (0..whole_bytes.len()).filter(|at| is_wanted(*at)).map(lack).sum();

    let lost = present.iter().filter(|(at, _)| **at < whole_bytes.len() && !is_wanted(**at));
    (gained_bytes, lost.map(|(_, bytes)| bytes).sum())
}

/// The size of each partition when it has all its data.
fn partition_bytes(state: &ClusterState, reports: &BTreeMap<NodeId, DiskReport>) -> Vec<u64> {
    let count = state.size().count();
    let mut bytes = vec![0; count];
    for (node, report) in reports {
        for (partition, part_bytes) in report.partitions.iter().filter(|(it, _)| usize::from(it.0) < count) {
            // What a new owner has collected is a copy. Hints are what the holder lacks.
            let at = usize::from(partition.0);
            if state.holder(*partition) == Some(*node) || state.target().owners()[at] != *node {
                bytes[at] += part_bytes;
            }
        }
    }

    let lacking = BTreeSet::from_iter(reports.values().flat_map(|report| &report.lacking).copied());
    let is_known = |partition: Partition| {
        !lacking.contains(&partition) && state.holder(partition).is_some_and(|it| reports.contains_key(&it))
    };
    let known =
        Vec::from_iter(state.size().partitions().filter(|it| is_known(*it)).map(|it| usize::from(it.0)));

    // Neighbours have most keys in common, so the nearest known ones stand in for a partition that is lost.
    let estimate = |at: usize| match known.binary_search(&at) {
        Err(next) if !known.is_empty() => {
            let around = [known[next % known.len()], known[(next + known.len() - 1) % known.len()]];
            bytes[at].max(u64::midpoint(bytes[around[0]], bytes[around[1]]))
        }
        _ => bytes[at],
    };
    (0..count).map(estimate).collect()
}

/// What a member would lack if the member with the most partitions were removed, and its partitions were shared out.
/// `data_bytes` is this member's data. It is 0 in a cluster that has no member to spare anyway.
pub fn shortfall_after_loss(
    state: &ClusterState,
    me: NodeId,
    copies: usize,
    data_bytes: u64,
    spare_bytes: i64,
) -> u64 {
    let mut counts: BTreeMap<NodeId, u64> = BTreeMap::new();
    state.ownership().iter().for_each(|held| *counts.entry(held.holder).or_default() += 1);
    let Some(own) = counts.remove(&me).filter(|_| counts.len() >= copies) else { return 0 };

    let largest = counts.values().copied().max().unwrap_or(0);
    let gained_bytes = data_bytes / own * largest.div_ceil(counts.len() as u64);
    if gained_bytes == 0 { 0 } else { gained_bytes.saturating_add_signed(spare_bytes.saturating_neg()) }
}

/// A size for messages, such as `1.5 GiB`.
pub fn size_text(bytes: u64) -> String {
    let units = ["bytes", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    match (bytes.max(1).ilog2() / 10) as usize {
        0 => format!("{bytes} bytes"),
        power => format!("{:.1} {}", bytes as f64 / (1u64 << (10 * power)) as f64, units[power]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::membership::{Joiner, Member, Status};
    use crate::ids::ClusterId;

    fn id(number: u8) -> NodeId {
        NodeId([number; 16])
    }

    fn join(state: &mut ClusterState, number: u8) {
        let (name, address) = (format!("n{number}"), format!("n{number}:1"));
        let ring_size = state.size();
        let joiner = Joiner {
            node: id(number),
            name,
            address,
            location: None,
            ring_size,
            member_of: None,
            rebuilds: false,
        };
        state.admit(&joiner, id(1)).unwrap();
    }

    fn committed(state: &ClusterState) -> ClusterState {
        state.clone().committed_with(&state.plan().unwrap(), id(1)).unwrap()
    }

    /// Twelve partitions of 100 bytes each.
    fn cluster(nodes: u8, spare_bytes: i64) -> (ClusterState, BTreeMap<NodeId, DiskReport>) {
        let founder = Member::new("n1", "n1:1", None, Status::Valid, id(1)).unwrap();
        let mut state = ClusterState::born(ClusterId([7; 16]), 12.try_into().unwrap(), id(1), founder);
        (2..=nodes).for_each(|number| join(&mut state, number));
        let mut state = committed(&state);
        state.size().partitions().for_each(|partition| _ = state.pass_on(id(1), partition));

        let report = |node| {
            let partitions = Vec::from_iter(state.held_by(node).map(|partition| (partition, 100)));
            let used_bytes = 100 * partitions.len() as u64;
            (
                node,
                DiskReport { size_bytes: 1000, used_bytes, spare_bytes, partitions, ..DiskReport::default() },
            )
        };
        let reports = (1..=nodes).map(id).map(report).collect();
        (state, reports)
    }

    #[test]
    fn the_partitions_of_a_lost_node_are_estimated_from_their_neighbours() {
        let (mut state, mut reports) = cluster(4, 60);
        reports.remove(&id(4));
        assert_eq!(shortfall_after_loss(&state, id(1), 3, 300, 60), 40);
        assert_eq!(shortfall_after_loss(&state, id(1), 3, 300, 100), 0);
        assert_eq!(shortfall_after_loss(&state, id(1), 4, 300, 60), 0, "no member can be removed");

        state.stage_force_remove(id(4), id(1)).unwrap();
        for outlook in outlooks((&state, &[]), (&committed(&state), &[]), &reports).values() {
            assert_eq!((outlook.now_bytes, outlook.after_bytes, outlook.missing_bytes), (300, 400, 40));
        }
    }

    #[test]
    fn a_node_can_be_added_to_full_disks_if_its_own_is_large_enough() {
        let (mut state, mut reports) = cluster(3, -50);
        join(&mut state, 4);
        reports.get_mut(&id(1)).unwrap().groups = vec![(0, 30)];
        reports.insert(id(4), DiskReport { spare_bytes: 320, ..DiskReport::default() });

        let (before, after) = ([vec![id(1)]], [vec![id(4)]]);
        let found = outlooks((&state, &before), (&committed(&state), &after), &reports);
        assert_eq!(Vec::from_iter(found.values().map(|it| it.after_bytes)), [270, 300, 300, 330]);
        assert_eq!(Vec::from_iter(found.values().map(|it| it.missing_bytes)), [0, 0, 0, 10]);
        assert_eq!(found[&id(2)].peak_bytes, 400);
    }
}
