//! The wall clock of a node: the clock of its machine, as long as a majority of the other members can agree with it,
//! else the nearest time that they can agree with. This module asks the members for their clocks and stores the
//! answers. What follows from them is decided in core ([`ringwork_core::clock::agreement`]).

use crate::families;
use crate::{Channel, Incoming, LinkError, Network};
use ringwork_core::clock::agreement::{Bounds, ClockReadings};
use ringwork_core::ids::NodeId;
use ringwork_core::internal::confirmed::MajorityTime;
use ringwork_core::internal::scale::{FAN_OUT_MAX, successors};
use ringwork_core::limits::CLOCK_DIFFERENCE_MS_MAX;
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::wire::codec;
use ringwork_platform::locks::locked;
use ringwork_platform::time::{Clock, HybridClock, Moment, TimeSource};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// How often members are asked for their clocks. In a large cluster they take turns.
const ASKED_EVERY_MS: u64 = 10_000;
/// How often members that have not answered yet are asked again: a node that starts waits for them.
const ASKED_AGAIN_MS: u64 = 500;
/// Time limit for an answer. A later one would be too inaccurate.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// For this long after a check, a clock that agrees with the members is used as it is. That is a few polls.
const CHECKED_FOR_MS: u64 = CLOCK_DIFFERENCE_MS_MAX / 2;
const UNCHECKED: u64 = u64::MAX;
const NO_LEAST: i64 = i64::MIN;
const NO_MOST: i64 = i64::MAX;

#[derive(Default)]
struct PeerClocks {
    readings: ClockReadings,
    /// Members that have answered since this node's start, with or without a time. Earlier releases cannot answer the
    /// question.
    answered: BTreeSet<NodeId>,
    others: Vec<NodeId>,
    /// The member behind which the next turn begins.
    asked_last: Option<NodeId>,
    asked_ms: Option<u64>,
    asked_again_ms: Option<u64>,
    /// Whether a clock difference has been logged. It is logged once, and again when it is gone.
    is_wrong: bool,
    /// See [`ClusterClock::set_floor`]. It is relative to the monotonic clock.
    floor_ms: Option<i64>,
}

impl PeerClocks {
    fn next_turn(&mut self, me: NodeId) -> Vec<NodeId> {
        // All clocks may have been set, and then the correction has to end soon.
        if self.others.len() <= FAN_OUT_MAX || self.is_wrong {
            return self.others.clone();
        }
        let turn = Vec::from_iter(successors(&self.others, self.asked_last.unwrap_or(me)).take(FAN_OUT_MAX));
        self.asked_last = turn.last().copied();
        turn
    }
}

/// The machine's clock, corrected to stay within the bounds that a majority of the other members agrees on.
pub struct ClusterClock {
    machine: Clock,
    least_ms: AtomicI64,
    most_ms: AtomicI64,
    /// The machine's time when it last needed no correction. It spares most readings that of the monotonic clock.
    checked_ms: AtomicU64,
    heard: Mutex<PeerClocks>,
}

impl TimeSource for ClusterClock {
    fn wall_ms(&self) -> u64 {
        self.wall_ms_and_micros().0
    }

    fn wall_ms_and_micros(&self) -> (u64, u16) {
        let (wall_ms, micros) = self.machine.wall_ms_and_micros();
        let since_check_ms = wall_ms.checked_sub(self.checked_ms.load(Ordering::Relaxed));
        if since_check_ms.is_some_and(|since_ms| since_ms < CHECKED_FOR_MS) || planted(Mutant::TrustOwnClock)
        {
            return (wall_ms, micros);
        }

        (self.bounds().correct(wall_ms, moment_ms(&self.machine)), micros)
    }

    fn moment(&self) -> Moment {
        self.machine.moment()
    }
}

fn moment_ms(clock: &Clock) -> u64 {
    clock.moment().as_millis() as u64
}

impl ClusterClock {
    /// A clock that shows the machine's time until other members have answered.
    pub fn over(machine: Clock) -> Arc<Self> {
        Arc::new(Self {
            machine,
            least_ms: AtomicI64::new(NO_LEAST),
            most_ms: AtomicI64::new(NO_MOST),
            checked_ms: AtomicU64::new(UNCHECKED),
            heard: Mutex::default(),
        })
    }

    fn bounds(&self) -> Bounds {
        Bounds {
            least_ms: Some(self.least_ms.load(Ordering::Relaxed)).filter(|least| *least != NO_LEAST),
            most_ms: Some(self.most_ms.load(Ordering::Relaxed)).filter(|most| *most != NO_MOST),
        }
    }

    /// Notes whether the machine's clock stays within the bounds for [`CHECKED_FOR_MS`], even if it stands still or
    /// jumps ahead by that much. The lock keeps the bounds from changing meanwhile.
    fn check(&self, _locked: &PeerClocks) {
        let bounds = self.bounds();
        let wall_ms = self.machine.wall_ms();
        let now_ms = moment_ms(&self.machine);

        let is_kept = |wall_ms, now_ms| bounds.correct(wall_ms, now_ms) == wall_ms;
        let is_sound = is_kept(wall_ms, now_ms + CHECKED_FOR_MS)
            && is_kept(wall_ms.saturating_add(CHECKED_FOR_MS), now_ms);
        self.checked_ms.store(if is_sound { wall_ms } else { UNCHECKED }, Ordering::Relaxed);
    }

    fn heard(&self) -> MutexGuard<'_, PeerClocks> {
        locked(&self.heard)
    }

    /// The machine's clock, without correction. Other members must not get a time that was corrected by their own
    /// answers.
    pub fn machine_ms(&self) -> u64 {
        self.machine.wall_ms()
    }

    /// How far the machine's clock is ahead of the median of all members' clocks; `None` while too few have answered.
    pub fn offset_ms(&self) -> Option<i64> {
        let heard = self.heard();
        heard.readings.offset_ms(heard.others.len(), self.machine.wall_ms(), moment_ms(&self.machine))
    }

    /// See [`ClockReadings::lag_ms`].
    pub fn lag_ms(&self) -> u64 {
        self.heard().readings.lag_ms(self.wall_ms(), moment_ms(&self.machine))
    }

    /// What the machines' clocks of these members say now. `me` may be one of them.
    pub fn majority_time(&self, members: &[NodeId], me: NodeId) -> Option<MajorityTime> {
        let heard = self.heard();
        let wall_ms = self.machine.wall_ms();
        let now_ms = moment_ms(&self.machine);

        let range_of = |member: &NodeId| match *member == me {
            true => Some((wall_ms, wall_ms)),
            false => heard.readings.range_of(*member, now_ms),
        };
        MajorityTime::of(&Vec::from_iter(members.iter().filter_map(range_of)), members.len())
    }

    /// Keeps the clock from being behind this time while too few members answer to correct it. Otherwise a node that
    /// starts years behind would write messages and tombstones that have expired already.
    pub fn set_floor(&self, time_ms: u64) {
        let mut heard = self.heard();
        let floor_ms = time_ms as i64 - moment_ms(&self.machine) as i64;
        heard.floor_ms = Some(floor_ms);

        let least_ms = heard.readings.bounds(heard.others.len()).least_ms;
        self.least_ms.store(least_ms.unwrap_or(floor_ms), Ordering::Relaxed);
        self.check(&heard);
    }

    /// Whether a member has answered, with or without a time.
    pub fn has_asked(&self, node: NodeId) -> bool {
        self.heard().answered.contains(&node)
    }

    /// Sets the other members.
    pub fn set_others(&self, others: &[NodeId]) {
        let mut heard = self.heard();
        heard.others = others.to_vec();
        heard.others.sort_unstable();
        heard.answered.retain(|node| others.contains(node));
        heard.readings.retain(others, moment_ms(&self.machine));
        self.update_bounds(&mut heard);
    }

    /// Asks the members that are due.
    pub fn poll(self: &Arc<Self>, network: &Network, hybrid: &Arc<HybridClock>) {
        let now_ms = moment_ms(&self.machine);
        let due = |asked_ms: Option<u64>, every_ms| asked_ms.is_none_or(|asked| now_ms >= asked + every_ms);
        let others = {
            let mut heard = self.heard();
            self.check(&heard);
            if due(heard.asked_ms, ASKED_EVERY_MS) {
                (heard.asked_ms, heard.asked_again_ms) = (Some(now_ms), Some(now_ms));
                let PeerClocks { readings, others, .. } = &mut *heard;
                readings.retain(others, now_ms);
                heard.next_turn(network.inner().options.node)
            } else if due(heard.asked_again_ms, ASKED_AGAIN_MS) {
                heard.asked_again_ms = Some(now_ms);
                heard.others.iter().filter(|node| !heard.answered.contains(node)).copied().collect()
            } else {
                return;
            }
        };
        for node in others {
            self.ask(network, node, hybrid);
        }
    }

    /// Asks one member. If there is no connection, the next call of `poll` asks again. `hybrid` is the hybrid clock
    /// that uses this clock.
    pub fn ask(self: &Arc<Self>, network: &Network, node: NodeId, hybrid: &Arc<HybridClock>) {
        let clock = self.clone();
        let hybrid = hybrid.clone();
        let asked_ms = moment_ms(&self.machine);
        let (family, version) = (families::CLOCK, families::VERSION);
        let on_reply = move |reply: Result<Incoming, LinkError>| {
            let wall_ms = reply.ok().and_then(|reply| codec::decode::<u64>(&reply.body).ok());
            clock.answered(node, wall_ms, asked_ms, &hybrid);
        };
        let _ = network.request(node, Channel::Control, family, version, ANSWER_WITHIN, |_| Ok(()), on_reply);
    }

    fn answered(&self, node: NodeId, wall_ms: Option<u64>, asked_ms: u64, hybrid: &HybridClock) {
        let mut heard = self.heard();
        if !heard.others.contains(&node) {
            return;
        }
        if let Some(wall_ms) = wall_ms {
            heard.readings.heard(node, wall_ms, asked_ms, moment_ms(&self.machine));
        }
        self.update_bounds(&mut heard);
        if self.wall_ms() < self.machine.wall_ms() {
            hybrid.go_back();
        }
        // This must come last: callers that wait for the answer use the corrected clock from then on.
        heard.answered.insert(node);
    }

    fn update_bounds(&self, heard: &mut PeerClocks) {
        let wall_ms = self.machine.wall_ms();
        let now_ms = moment_ms(&self.machine);
        let PeerClocks { readings, others, floor_ms, .. } = heard;
        let bounds = readings.bounds(others.len());
        self.least_ms.store(bounds.least_ms.or(*floor_ms).unwrap_or(NO_LEAST), Ordering::Relaxed);
        self.most_ms.store(bounds.most_ms.unwrap_or(NO_MOST), Ordering::Relaxed);

        let offset_ms = readings.offset_ms(others.len(), wall_ms, now_ms).unwrap_or(0);
        self.check(heard);

        let corrected = bounds.correct(wall_ms, now_ms) != wall_ms;
        if !heard.is_wrong && (corrected || offset_ms.unsigned_abs() > 2 * CLOCK_DIFFERENCE_MS_MAX) {
            heard.is_wrong = true;
            tracing::warn!(
                offset_ms,
                corrected,
                "this machine's clock differs from the other members'; if a majority of them agrees, this node uses \
                 theirs. Set the clocks, and run a time service"
            );
        } else if heard.is_wrong && !corrected && offset_ms.unsigned_abs() <= CLOCK_DIFFERENCE_MS_MAX {
            heard.is_wrong = false;
            tracing::info!(offset_ms, "this machine's clock agrees with the other members' again");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    #[derive(Default)]
    struct Machine {
        wall_ms: AtomicU64,
        moment_ms: AtomicU64,
    }

    impl TimeSource for Machine {
        fn wall_ms(&self) -> u64 {
            self.wall_ms.load(Ordering::SeqCst)
        }
        fn moment(&self) -> Moment {
            Duration::from_millis(self.moment_ms.load(Ordering::SeqCst))
        }
    }

    #[test]
    fn a_checked_clock_is_corrected_at_once_when_it_jumps_or_the_bounds_change() {
        let machine = Arc::new(Machine::default());
        machine.wall_ms.store(10 * HOUR_MS, Ordering::SeqCst);
        let clock = ClusterClock::over(Clock::of(machine.clone()));
        clock.set_floor(10 * HOUR_MS);
        assert_eq!(clock.checked_ms.load(Ordering::SeqCst), 10 * HOUR_MS);

        machine.wall_ms.store(9 * HOUR_MS, Ordering::SeqCst);
        assert_eq!(clock.wall_ms(), 10 * HOUR_MS);

        machine.wall_ms.store(10 * HOUR_MS, Ordering::SeqCst);
        clock.set_floor(11 * HOUR_MS);
        assert_eq!(clock.wall_ms(), 11 * HOUR_MS);
    }

    #[test]
    fn a_node_goes_by_its_machine_until_two_of_three_say_otherwise() {
        let machine = Arc::new(Machine::default());
        machine.wall_ms.store(10 * HOUR_MS, Ordering::SeqCst);
        let clock = ClusterClock::over(Clock::of(machine.clone()));
        let others = [NodeId([1; 16]), NodeId([2; 16])];
        let hybrid = HybridClock::new(Clock::of(clock.clone()));
        let answered = |node, wall_ms| clock.answered(node, wall_ms, 0, &hybrid);
        clock.set_others(&others);
        assert_eq!((clock.wall_ms(), clock.offset_ms()), (10 * HOUR_MS, None));
        answered(others[0], Some(11 * HOUR_MS));
        assert_eq!(clock.wall_ms(), 10 * HOUR_MS, "one of three may be wrong itself");
        answered(others[1], None);
        assert!(
            clock.has_asked(others[1]) && clock.wall_ms() == 10 * HOUR_MS,
            "an earlier release says nothing"
        );
        answered(others[1], Some(11 * HOUR_MS));
        assert_eq!(clock.wall_ms(), 11 * HOUR_MS);
        assert_eq!(clock.offset_ms(), Some(-(HOUR_MS as i64)));
        assert_eq!(clock.machine_ms(), 10 * HOUR_MS, "others are told what the machine says");
        // The machine's clock is set to another time while the node runs. The clock used must not jump, whatever the
        // new time is.
        machine.moment_ms.store(5_000, Ordering::SeqCst);
        machine.wall_ms.store(99 * HOUR_MS, Ordering::SeqCst);
        assert_eq!(clock.wall_ms(), 11 * HOUR_MS + 5_000);
        clock.set_others(&others[..1]);
        assert_eq!(clock.wall_ms(), 99 * HOUR_MS, "of two nobody knows who is right");
    }
}
