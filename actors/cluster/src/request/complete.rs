//! Reads for callers that cannot be told that a result is degraded. After a start or a move, replicas are incomplete
//! only for a moment, so such a read is repeated. This module decides for how long, and what happens then.

use super::{KeyRequest, ReadFailure, ReadResult};
use crate::context::node_core::NodeCore;
use ringwork_core::cluster::membership::Member;
use ringwork_core::gossip::detector::Availability;
use ringwork_core::internal::backoff::Backoff;
use ringwork_core::module::vnode::Vnode;
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::routing::preflist::{PreflistEntry, Role};
use ringwork_core::routing::quorum::{Count, ImpossibleQuorum, QuorumOptions, Refusal};
use ringwork_platform::time::Moment;
use std::time::Duration;

/// The pause before a degraded read is repeated. It doubles up to the maximum.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// How long a read is repeated while a member is down. Replicas may then stay incomplete until it is back.
const WAIT_WHILE_DOWN: Duration = Duration::from_secs(1);
/// For this long after a start or a pause, a member that seems down may only not have been heard yet.
const MEMBERS_HEARD_WITHIN: Duration = Duration::from_secs(3);

/// What becomes of a degraded read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Degraded {
    /// It is repeated, and refused in the end.
    Refused,
    /// The same while all members are up. For the read before a write, which is also accepted without a majority.
    AllowedWhileDown,
    /// It is returned.
    Allowed,
}

fn is_member_down(node: &NodeCore) -> bool {
    let view = node.ring.load();
    let is_down = |(id, member): (_, &Member)| {
        let counts = member.status().is_waited_for() || view.state().held_by(id).next().is_some();
        counts && view.availability(id) == Availability::Down
    };
    node.clock.moment() > MEMBERS_HEARD_WITHIN && view.state().members().any(is_down)
}

/// For reads that one replica answers. A node that resumes from a pause takes its replicas for complete until another
/// member tells it that it was seen as down, so it waits for that news.
pub(super) async fn wait_after_pause(node: &NodeCore, deadline: Moment) -> Result<(), Refusal> {
    let is_in_doubt = || {
        node.pause_detector.was_paused_within(
            MEMBERS_HEARD_WITHIN,
            node.clock.moment(),
            node.cluster_clock.machine_ms(),
        ) && node.ring.load().state().was_ever_shared()
    };

    while is_in_doubt() {
        if node.clock.moment() + PAUSE_MAX >= deadline {
            return Err(Refusal::Incomplete);
        }
        tokio::time::sleep(PAUSE_MAX).await;
    }
    Ok(())
}

/// For reads that one replica answers. On the minority side of a network partition, replicas take themselves for
/// complete, and miss the writes of the majority.
pub(super) async fn wait_for_majority(node: &NodeCore, deadline: Moment) -> Result<(), Refusal> {
    let sees_majority = || {
        let view = node.ring.load();
        let holders = view.state().members().filter(|(id, _)| view.state().held_by(*id).next().is_some());
        let lead = holders.map(|(id, _)| if view.availability(id) == Availability::Down { -1 } else { 1 });
        lead.sum::<i64>() > 0
    };

    let now = node.clock.moment();
    let until = deadline.min(MEMBERS_HEARD_WITHIN.max(now) + WAIT_WHILE_DOWN);
    while !sees_majority() {
        if node.clock.moment() + PAUSE_MAX >= until {
            return Err(Refusal::Unavailable("this node sees no majority of the members".to_owned()));
        }
        tokio::time::sleep(PAUSE_MAX).await;
    }
    Ok(())
}

impl<V: Vnode> KeyRequest<'_, V> {
    /// Makes this the read before a write with these quorums. It must not need more replicas than the write.
    #[doc(hidden)]
    pub fn before_write(self) -> Result<Self, ImpossibleQuorum> {
        let (rules, _) = self.begin()?;
        let at_most_majority = |count: usize| Some(Count::Exactly(count.min(Count::Quorum.of(rules.n))));
        let (r, pr) = (at_most_majority(rules.w.max(rules.pw)), at_most_majority(rules.pw));
        Ok(Self { options: QuorumOptions { r, pr, ..self.options }, ..self })
    }

    /// The first replica and the nearest other one, if these two primaries are enough for the read before a write.
    pub(crate) fn pair_before_write(self) -> Option<(PreflistEntry, PreflistEntry)> {
        let request = self.before_write().ok()?;
        let (rules, _) = request.begin().ok()?;
        let preflist = request.preflist(&rules);
        let is_usual = preflist.iter().all(|entry| entry.role == Role::Primary);
        if rules.r != 2 || rules.node_confirms.is_some() || !is_usual {
            return None;
        }

        let node = &request.service.0.node;
        let (first, others) = preflist.split_first()?;
        let latencies = &node.peers.latencies;
        let is_quick =
            |other: &&PreflistEntry| !latencies.is_slow(other.node) && !latencies.is_late(other.node);
        let own = others.iter().find(|other| other.node == node.id);
        Some((*first, *own.or_else(|| others.iter().find(is_quick))?))
    }

    /// As [`Self::read`], with a rule for a degraded result.
    #[doc(hidden)]
    pub async fn read_unless(
        mut self,
        degraded: Degraded,
        command: V::Command,
    ) -> Result<Result<V::Reply, ReadFailure>, ImpossibleQuorum> {
        let node = &self.service.0.node;
        let begun = node.clock.moment();
        let within = self.within;
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        let is_allowed = degraded == Degraded::Allowed || planted(Mutant::HideDegradedRead);

        loop {
            let reply = match self.read(command.clone()).await? {
                Ok(ReadResult { reply, degraded: true }) if !is_allowed => reply,
                answered => return Ok(answered.map(|answered| answered.reply)),
            };
            let is_down = is_member_down(node);
            if is_down && degraded == Degraded::AllowedWhileDown {
                return Ok(Ok(reply));
            }

            let pause = backoff.next_pause();
            let waited = node.clock.moment().saturating_sub(begun) + pause;
            if waited + pause >= within || is_down && waited >= WAIT_WHILE_DOWN {
                return Ok(Err(ReadFailure::Refused(Refusal::Incomplete)));
            }
            tokio::time::sleep(pause).await;
            self.within = within - waited;
        }
    }
}
