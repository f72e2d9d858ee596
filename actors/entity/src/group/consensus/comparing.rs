//! Compares the replicas of the groups that this node leads, once in each interval.
//!
//! The leader adds an entry to the log, and each replica takes a checksum of its rows just after that entry. One that
//! differs from a majority is replaced. After a start or a copy, rows can be ahead of their log for a moment. So a
//! difference only counts if the same rows show it twice.

use super::Consensus;
use crate::call::wire::protocol::{Checksum, Checksumming, ReplyTo};
use crate::call::wire::requests::{Condemn, ReadChecksum};
use crate::group::worker::Event;
use crate::store::disk::GroupId;
use futures_util::future::join_all;
use ringwork_core::ids::NodeId;
use ringwork_core::internal::backoff::Backoff;
use ringwork_core::internal::features::DISK_HEALTH;
use ringwork_core::wire::codec;
use ringwork_platform::locks::locked;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

const LOOK_EVERY: Duration = Duration::from_secs(60);
/// A node does not know when its groups were last compared before it started.
const FIRST_AFTER: Duration = Duration::from_secs(600);
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
/// The pause between two questions for a checksum doubles from the first to the second.
const POLL_MIN: Duration = Duration::from_millis(50);
const POLL_MAX: Duration = Duration::from_secs(5);
const CHECKSUM_WITHIN: Duration = Duration::from_secs(6 * 3600);

/// The checksums of the voters that have given one.
struct Comparison {
    voters: usize,
    checksums: BTreeMap<NodeId, Checksum>,
}

impl Comparison {
    fn agrees(&self) -> bool {
        let mut sums = self.checksums.values().map(|checksum| checksum.sum);
        sums.next().is_none_or(|first| sums.all(|sum| sum == first))
    }

    /// The replicas that differ from a majority of the voters.
    fn outvoted(&self) -> impl Iterator<Item = (NodeId, Checksum)> {
        let count = |sum| self.checksums.values().filter(|other| other.sum == sum).count();
        let majority = self.checksums.values().map(|it| it.sum).find(|sum| 2 * count(*sum) > self.voters);
        let differs =
            move |(_, checksum): &(NodeId, Checksum)| majority.is_some_and(|sum| sum != checksum.sum);
        self.checksums.iter().map(|(node, checksum)| (*node, *checksum)).filter(differs)
    }
}

impl Consensus {
    pub(super) async fn compare_replicas(self: Arc<Self>) {
        let local = &self.local;
        let interval = local.scrub_interval;
        let first_at = local.node.clock.moment() + interval.min(FIRST_AFTER);

        while !local.node.is_stopping() {
            sleep(interval.min(LOOK_EVERY)).await;
            for group in local.caller.likely_layout().groups() {
                let due_at = locked(&local.compared_at).get(&group).map_or(first_at, |at| *at + interval);
                let is_due = local.node.clock.moment() >= due_at || locked(&local.differing).contains(&group);
                if is_due && local.node.metadata.is_active(DISK_HEALTH) {
                    self.check(group).await;
                }
            }
        }
    }

    async fn check(&self, group: GroupId) -> Option<()> {
        let local = &self.local;
        let Some(first) = self.compare(group).await else {
            locked(&local.differing).remove(&group);
            return None;
        };
        let mut second = if first.agrees() { None } else { Some(self.compare(group).await?) };
        if let Some(second) = &mut second {
            second
                .checksums
                .retain(|node, now| first.checksums.get(node).is_some_and(|then| then.rows == now.rows));
        }
        let Some(second) = second.filter(|second| !second.agrees()) else {
            locked(&local.differing).remove(&group);
            return Some(());
        };

        let outvoted = Vec::from_iter(second.outvoted());
        if outvoted.is_empty() && second.checksums.len() < second.voters {
            // The missing voter may decide it.
            locked(&local.compared_at).remove(&group);
        } else if outvoted.is_empty() {
            tracing::error!(
                group,
                "the replicas of a group of entities differ, and no majority has the same rows"
            );
            locked(&local.differing).insert(group);
        }
        for (node, checksum) in outvoted {
            let name = local.node.name_of(node);
            tracing::error!(group, node = %name, "a replica of entities differs from the others, and is replaced");
            local.counters.replaced.fetch_add(1, Relaxed);

            let order = Condemn { group, generation: checksum.rows.1 };
            if local.caller.ask_node(node, order, ANSWER_WITHIN).await.is_err() {
                locked(&local.compared_at).remove(&group);
            }
        }
        Some(())
    }

    /// Returns `None` unless this node leads the group.
    async fn compare(&self, group: GroupId) -> Option<Comparison> {
        let id = self.local.random();
        let (sender, committed) = oneshot::channel();
        let reply = ReplyTo::new(|answer| drop(sender.send(answer)));
        self.post(group, reply, |reply| Event::Compare { group, id, reply });
        let voters: Vec<NodeId> =
            codec::decode(&timeout(ANSWER_WITHIN, committed).await.ok()?.ok()?.ok()?).ok()?;

        let ask = async |node: &NodeId| Some((*node, self.checksum_at(*node, group, id).await?));
        let checksums = join_all(voters.iter().map(ask)).await.into_iter().flatten().collect();
        Some(Comparison { voters: voters.len(), checksums })
    }

    async fn checksum_at(&self, node: NodeId, group: GroupId, id: u64) -> Option<Checksum> {
        let clock = &self.local.node.clock;
        let begun = clock.moment();
        let mut backoff = Backoff::new(POLL_MIN, POLL_MAX);
        loop {
            let request = ReadChecksum { group, id };
            let limit = match self.local.caller.ask_node(node, request, ANSWER_WITHIN).await.ok()? {
                Checksumming::Done(checksum) => return Some(checksum),
                Checksumming::Running => CHECKSUM_WITHIN,
                Checksumming::NotReached => ANSWER_WITHIN,
                Checksumming::Failed => return None,
            };
            if clock.moment() > begun + limit || self.local.node.is_stopping() {
                return None;
            }
            sleep(backoff.next_pause()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outvoted(voters: usize, sums: &[u128]) -> Vec<u8> {
        let checksums = (0..)
            .zip(sums)
            .map(|(n, sum)| (NodeId([n; 16]), Checksum { sum: *sum, rows: Default::default() }));
        Comparison { voters, checksums: checksums.collect() }.outvoted().map(|(node, _)| node.0[0]).collect()
    }

    #[test]
    fn only_a_majority_of_all_voters_outvotes() {
        assert_eq!(outvoted(3, &[7, 8, 7]), [1]);
        assert_eq!(outvoted(5, &[8, 7, 7, 7, 9]), [0, 4]);
        for (voters, sums) in [(3, &[7, 7, 7][..]), (3, &[7, 8, 9]), (3, &[7, 8]), (5, &[7, 7, 8])] {
            assert!(outvoted(voters, sums).is_empty(), "{sums:?}");
        }
    }
}
