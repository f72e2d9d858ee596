//! Which transfers run, according to the cluster state, the data on this node's disk, and which nodes are up. This
//! module decides which transfers begin and end, and when to decide again. It is called at every event that may change
//! the result (cluster state, availability, hinted data, the end of a transfer, a setting), not periodically. It does
//! not know how a transfer works.
//!
//! Hinted data goes first, because reads lack it now. A partition that must move waits until its new owner has no
//! hinted data of it. Among equals, the node with the fewest transfers goes first, then the lowest partition.

use super::message::{CancelReason, Kind, Refusal, SessionId};
use super::sending::Outcome;
use crate::backoff::Backoff;
use crate::cluster::membership::ClusterState;
use crate::ids::{NodeId, Partition};
use std::collections::{BTreeMap, BTreeSet};

/// The pause after the first failure. It doubles with each further one.
const PAUSE_MS: u64 = 250;
/// The longest pause.
const PAUSE_MS_MAX: u64 = 15_000;
/// Pauses differ by partition in this many steps, so that transfers are not all retried at once.
const SPREAD: u64 = 8;

/// A repair that a holder has requested.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Repair {
    /// The node that requested it, which holds `partition`.
    pub to: NodeId,
    /// The partition to rebuild.
    pub partition: Partition,
    /// The partition on this node that has the data. It must be complete.
    pub source: Partition,
}

/// An outgoing transfer that is running. They are listed in the order in which they began.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Running {
    /// The session.
    pub session: SessionId,
    /// The purpose.
    pub kind: Kind,
    /// The partition.
    pub partition: Partition,
    /// The receiver.
    pub to: NodeId,
    /// See [`super::Sending::is_revocable`].
    pub revocable: bool,
}

/// What the decisions are based on.
#[derive(Clone, Copy, Debug)]
pub struct ScheduleInput<'a> {
    /// This node.
    pub me: NodeId,
    /// The cluster state of this node.
    pub state: &'a ClusterState,
    /// The nodes that are up, without suspect ones.
    pub up: &'a BTreeSet<NodeId>,
    /// Partitions with hinted data on this node: any generation with data that is neither inbound nor the live one of a
    /// partition held here.
    pub hints: &'a BTreeSet<Partition>,
    /// Partitions held here that have data. The others are passed on without a transfer.
    pub filled: &'a BTreeSet<Partition>,
    /// Partitions with a record of an ownership transfer on disk ([`super::Outbound`]), each with its new owner.
    pub outbound: &'a BTreeMap<Partition, NodeId>,
    /// The requested repairs whose `source` is complete here.
    pub repairs: &'a BTreeSet<Repair>,
    /// The transfers that are running.
    pub running: &'a [Running],
    /// The limit of outgoing transfers.
    pub limit: u32,
    /// Whether an operator has paused outgoing transfers, or the node is stopping.
    pub paused: bool,
}

#[doc(hidden)]
#[deprecated(note = "use ScheduleInput")]
pub use ScheduleInput as Surroundings;

/// A transfer that should begin.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Start {
    /// The purpose.
    pub kind: Kind,
    /// The partition.
    pub partition: Partition,
    /// The receiver.
    pub to: NodeId,
}

/// What must be done now.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Decisions {
    /// End these transfers. This comes first, so that their slots are free.
    pub cancel: Vec<(SessionId, CancelReason)>,
    /// Records of transfers that are no longer needed. Remove them with their dirty keys.
    pub forget: Vec<Partition>,
    /// Partitions with hinted data that are held here now. Merge the data into the live generation, sync, and drop the
    /// hints.
    pub absorb: Vec<Partition>,
    /// Begin these transfers.
    pub start: Vec<Start>,
    /// Decide again at this time at the latest.
    pub wake_at_ms: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Pause {
    failures: u32,
    until_ms: u64,
    /// Whether one of the nodes had an old cluster state. The pause then ends with the next change of the state.
    is_state_stale: bool,
}

/// Recent failures, which delay the next attempts.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Schedule {
    pauses: BTreeMap<(Partition, NodeId), Pause>,
    /// Nodes that accept no transfers at present.
    busy: BTreeMap<NodeId, Pause>,
}

fn next_pause(before: Option<Pause>, now_ms: u64, spread: u64, is_state_stale: bool) -> Pause {
    let failures = before.map_or(0, |pause| pause.failures);
    let pause = Backoff::of_ms(PAUSE_MS, PAUSE_MS_MAX).after_ms(failures);
    let until_ms = now_ms.saturating_add(pause + pause * (spread % SPREAD) / SPREAD / 2);
    Pause { failures: failures.saturating_add(1), until_ms, is_state_stale }
}

impl Schedule {
    /// Records the end of an outgoing transfer.
    pub fn ended(&mut self, now_ms: u64, partition: Partition, to: NodeId, outcome: &Outcome) {
        let key = (partition, to);
        let spread = u64::from(partition.0);

        match outcome {
            Outcome::Completed => {
                self.pauses.remove(&key);
                self.busy.remove(&to);
            }
            // The receiver's slots are taken, and may be free when any of its transfers ends. The pause does not grow:
            // an offer costs only one connection, and with a long pause the receiver could be idle.
            Outcome::Refused(Refusal::Busy { .. }) => {
                self.busy.insert(to, next_pause(None, now_ms, 0, false));
            }
            Outcome::Refused(Refusal::Paused | Refusal::Stopping) => {
                let pause = next_pause(self.busy.get(&to).copied(), now_ms, 0, false);
                self.busy.insert(to, pause);
            }
            // The other node's transfer goes first, or this one begins anew. That is not a failure.
            Outcome::Cancelled(CancelReason::Anew | CancelReason::Paused) => {}
            Outcome::Refused(refusal) => {
                let known = matches!(refusal, Refusal::NotHolder(_) | Refusal::NotHeir(_) | Refusal::Behind);
                let pause = next_pause(self.pauses.get(&key).copied(), now_ms, spread, known);
                self.pauses.insert(key, pause);
            }
            Outcome::Cancelled(_) | Outcome::CutOff | Outcome::Untold => {
                let pause = next_pause(self.pauses.get(&key).copied(), now_ms, spread, false);
                self.pauses.insert(key, pause);
            }
        }
    }

    /// The cluster state has changed, so offers that were refused because of an old state can be repeated.
    pub fn state_changed(&mut self) {
        self.pauses.retain(|_, pause| !pause.is_state_stale);
    }

    /// A node is up again, or accepts transfers again.
    pub fn peer_ready(&mut self, node: NodeId) {
        self.pauses.retain(|(_, to), _| *to != node);
        self.busy.remove(&node);
    }

    /// Decides what to do now. Also removes pauses of transfers that are no longer needed.
    pub fn decide(&mut self, now_ms: u64, around: &ScheduleInput<'_>) -> Decisions {
        let me = around.me;
        let state = around.state;
        let candidates = candidates(around);
        self.pauses.retain(|(partition, to), _| {
            candidates.iter().any(|candidate| candidate.partition == *partition && candidate.to == *to)
        });
        self.busy.retain(|_, pause| pause.until_ms.saturating_add(PAUSE_MS_MAX) > now_ms);

        let mut decisions = Decisions {
            absorb: around.hints.iter().filter(|p| state.holder(**p) == Some(me)).copied().collect(),
            ..Decisions::default()
        };

        let mut running: Vec<Running> = Vec::new();
        for transfer in around.running {
            let is_candidate = candidates.contains(&Start {
                kind: transfer.kind,
                partition: transfer.partition,
                to: transfer.to,
            });
            let reason = match () {
                () if !transfer.revocable => None,
                () if !still_right(transfer, around, is_candidate) => Some(CancelReason::Moved),
                () if around.paused => Some(CancelReason::Paused),
                // The oldest transfers continue, because they are closest to their end.
                () if running.len() >= around.limit as usize => Some(CancelReason::Paused),
                () => None,
            };
            match reason {
                Some(reason) => decisions.cancel.push((transfer.session, reason)),
                None => running.push(*transfer),
            }
        }

        let of_running = |partition: &Partition| {
            around.running.iter().any(|t| t.partition == *partition && t.kind == Kind::Ownership)
        };
        decisions.forget = around
            .outbound
            .iter()
            .filter(|(partition, new_owner)| {
                state.ownership_notice(me, **partition) != Some(**new_owner) && !of_running(partition)
            })
            .map(|(partition, _)| *partition)
            .collect();

        if !around.paused {
            self.start(now_ms, around, candidates, running, &mut decisions);
        }
        decisions
    }

    fn start(
        &self,
        now_ms: u64,
        around: &ScheduleInput<'_>,
        candidates: Vec<Start>,
        running: Vec<Running>,
        decisions: &mut Decisions,
    ) {
        let taken = |candidate: &Start| {
            around.running.iter().any(|transfer| match (transfer.kind, candidate.kind) {
                // One source after the other, because the receiver keeps only one record for each sender to resume
                // from.
                (Kind::Repair { .. }, Kind::Repair { .. }) => {
                    transfer.partition == candidate.partition && transfer.to == candidate.to
                }
                (Kind::Repair { .. }, _) | (_, Kind::Repair { .. }) => false,
                // Only one transfer of a partition at a time: a sealed generation, the next one, or ownership.
                _ => transfer.partition == candidate.partition,
            })
        };

        let mut load: BTreeMap<NodeId, usize> = BTreeMap::new();
        for transfer in &running {
            *load.entry(transfer.to).or_default() += 1;
        }

        let mut ready: Vec<Start> = Vec::new();
        for candidate in candidates {
            if taken(&candidate)
                || decisions.absorb.contains(&candidate.partition)
                || !around.up.contains(&candidate.to)
            {
                continue;
            }
            let pauses =
                [self.pauses.get(&(candidate.partition, candidate.to)), self.busy.get(&candidate.to)];
            match pauses.into_iter().flatten().map(|pause| pause.until_ms).max() {
                Some(until) if until > now_ms => {
                    decisions.wake_at_ms = Some(decisions.wake_at_ms.map_or(until, |at| at.min(until)));
                }
                _ => ready.push(candidate),
            }
        }

        let room = (around.limit as usize).saturating_sub(running.len());
        while decisions.start.len() < room {
            let rank = |candidate: &Start| {
                (
                    rank(candidate.kind),
                    load.get(&candidate.to).copied().unwrap_or(0),
                    candidate.partition,
                    *candidate,
                )
            };
            let Some(next) = ready.iter().copied().min_by_key(rank) else { break };

            // The next repair of the same partition has to wait for this one, because its offer would end it.
            let follows = |candidate: &Start| {
                let repairs =
                    matches!((candidate.kind, next.kind), (Kind::Repair { .. }, Kind::Repair { .. }));
                repairs && (candidate.partition, candidate.to) == (next.partition, next.to)
            };
            ready.retain(|candidate| *candidate != next && !follows(candidate));
            *load.entry(next.to).or_default() += 1;
            decisions.start.push(next);
        }
    }
}

fn rank(kind: Kind) -> u8 {
    match kind {
        Kind::Hinted => 0,
        Kind::Repair { .. } => 1,
        Kind::Ownership => 2,
    }
}

/// All transfers that are needed, whether or not they are possible at present.
fn candidates(around: &ScheduleInput<'_>) -> Vec<Start> {
    let me = around.me;
    let state = around.state;
    let mut candidates = Vec::new();
    for partition in around.hints {
        match state.holder(*partition) {
            Some(to) if to != me => candidates.push(Start { kind: Kind::Hinted, partition: *partition, to }),
            _ => {}
        }
    }

    for repair in around.repairs {
        let holds =
            state.holder(repair.partition) == Some(repair.to) && state.holder(repair.source) == Some(me);
        if holds && repair.to != me {
            let kind = Kind::Repair { source: repair.source };
            candidates.push(Start { kind, partition: repair.partition, to: repair.to });
        }
    }

    let hinted: BTreeSet<(Partition, NodeId)> =
        state.hinted().map(|(node, partition)| (partition, node)).collect();
    // Iterates over partitions with data, not over all that must be passed on: a large ring has many, and this runs
    // twice a second.
    for partition in around.filled.iter().copied() {
        match state.ownership_notice(me, partition) {
            Some(to) if !hinted.contains(&(partition, to)) => {
                candidates.push(Start { kind: Kind::Ownership, partition, to });
            }
            _ => {}
        }
    }
    candidates
}

/// Whether a running transfer may continue. That is also the case if it would not begin now (because the new owner has
/// reported hinted data, which it will offer), but not if the receiver is no longer the right one.
fn still_right(transfer: &Running, around: &ScheduleInput<'_>, is_candidate: bool) -> bool {
    match transfer.kind {
        Kind::Ownership => around.state.ownership_notice(around.me, transfer.partition) == Some(transfer.to),
        // The last generation may just be dropped, or was empty when it was sealed, so that it is no longer
        // listed.
        Kind::Hinted => around.state.holder(transfer.partition) == Some(transfer.to),
        Kind::Repair { .. } => is_candidate,
    }
}
