//! The time of the cluster, as far as a majority of its members agrees. This module decides how far a node's wall clock
//! may differ from the others before it is corrected. It reads no clock and sends nothing.
//!
//! Each member is asked for its wall clock from time to time. The answer was read at some moment between question and
//! reply, so it gives an interval, however slow the network or the node was. Two bounds follow: a time that a majority
//! has certainly reached, and a time that a majority has certainly not passed. A wall clock outside of these bounds is
//! wrong, and a minority can move neither bound. Members report their own clock, never a corrected one, because errors
//! would add up.
//!
//! Bounds are relative to the monotonic clock. So they remain valid between two answers, even if the wall clock is set.

use crate::ids::NodeId;
use crate::limits::{CLOCK_DIFFERENCE_MS_MAX, CLOCK_READING_KEPT_MS, CLOCK_READING_STANDS_MS};
use std::collections::BTreeMap;

/// The highest number of milliseconds that a hybrid time can have. Higher values are invalid.
const WALL_MS_MAX: u64 = (1 << 48) - 1;

/// The range of another member's wall clock minus this node's monotonic clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Reading {
    least_ms: i64,
    most_ms: i64,
    taken_ms: u64,
}

impl Reading {
    fn width_ms(self) -> i64 {
        self.most_ms - self.least_ms
    }

    fn contradicts(self, other: Self) -> bool {
        self.least_ms > other.most_ms || other.least_ms > self.most_ms
    }
}

/// The limits of this node's wall clock, relative to the monotonic clock. `None` if no majority is known.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Bounds {
    /// The lower limit.
    pub least_ms: Option<i64>,
    /// The upper limit.
    pub most_ms: Option<i64>,
}

impl Bounds {
    /// Returns the wall clock, or if that is more than [`CLOCK_DIFFERENCE_MS_MAX`] outside the limits, the nearest
    /// limit. Small differences are not corrected, because hybrid clocks and readers' cursors tolerate them.
    pub fn correct(self, wall_ms: u64, moment_ms: u64) -> u64 {
        let at = |bound: i64| moment_ms.saturating_add_signed(bound);
        let too_early = |least: &u64| wall_ms.saturating_add(CLOCK_DIFFERENCE_MS_MAX) < *least;
        let too_late = |most: &u64| wall_ms > most.saturating_add(CLOCK_DIFFERENCE_MS_MAX);
        let least = self.least_ms.map(at).filter(too_early);
        least.or_else(|| self.most_ms.map(at).filter(too_late)).unwrap_or(wall_ms)
    }
}

/// The last readings of the other members' clocks.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ClockReadings {
    readings: BTreeMap<NodeId, Reading>,
}

impl ClockReadings {
    /// Records the answer of a member, with the times of question and answer by the monotonic clock. Returns false if
    /// the answer is not a valid time.
    pub fn heard(&mut self, node: NodeId, wall_ms: u64, asked_ms: u64, answered_ms: u64) -> bool {
        if wall_ms > WALL_MS_MAX || answered_ms < asked_ms || answered_ms > WALL_MS_MAX {
            return false;
        }
        let less = |moment_ms: u64| wall_ms as i64 - moment_ms as i64;
        let now = Reading { least_ms: less(answered_ms), most_ms: less(asked_ms), taken_ms: answered_ms };
        let stands = |before: &Reading| {
            let age_ms = answered_ms.saturating_sub(before.taken_ms);
            !now.contradicts(*before)
                && before.width_ms() < now.width_ms()
                && age_ms < CLOCK_READING_STANDS_MS
        };
        // A narrower interval is more precise, so it is kept as long as the clock has not been set since then.
        if !self.readings.get(&node).is_some_and(stands) {
            self.readings.insert(node, now);
        }
        true
    }

    /// Removes readings of nodes that are not in `others`, and those that are too old to be reliable.
    pub fn retain(&mut self, others: &[NodeId], now_ms: u64) {
        let young = |reading: &Reading| now_ms.saturating_sub(reading.taken_ms) <= CLOCK_READING_KEPT_MS;
        self.readings.retain(|node, reading| others.contains(node) && young(reading));
    }

    /// Whether there is a reading of this member.
    pub fn has(&self, node: NodeId) -> bool {
        self.readings.contains_key(&node)
    }

    /// The earliest and the latest time that the clock of a member can show at this moment.
    #[doc(hidden)]
    pub fn range_of(&self, node: NodeId, moment_ms: u64) -> Option<(u64, u64)> {
        let reading = self.readings.get(&node)?;
        Some((
            moment_ms.saturating_add_signed(reading.least_ms),
            moment_ms.saturating_add_signed(reading.most_ms),
        ))
    }

    /// The limits of this node's wall clock in a cluster with this number of other members.
    pub fn bounds(&self, others: usize) -> Bounds {
        let majority = majority_beside(others);
        let nth = |mut all: Vec<i64>| {
            all.sort_unstable();
            all.get(majority - 1).copied()
        };
        // The largest time that a majority has reached, and the smallest that a majority has not passed.
        let least =
            nth(self.readings.values().map(|reading| -reading.least_ms).collect()).map(|least| -least);
        let most = nth(self.readings.values().map(|reading| reading.most_ms).collect());
        Bounds { least_ms: least, most_ms: most }
    }

    /// How far the clock of any other member may be ahead of this node's.
    pub fn lag_ms(&self, wall_ms: u64, moment_ms: u64) -> u64 {
        let own = wall_ms.min(WALL_MS_MAX) as i64 - moment_ms.min(WALL_MS_MAX) as i64;
        let lag_ms = self.readings.values().map(|reading| reading.most_ms - own).max().unwrap_or(0);
        // A member whose clock is further off corrects it.
        u64::try_from(lag_ms + 1).unwrap_or(0).min(2 * CLOCK_DIFFERENCE_MS_MAX)
    }

    /// How far this node's wall clock is ahead of the median of all members' clocks, including its own; negative if it
    /// is behind. `None` if there are too few readings.
    pub fn offset_ms(&self, others: usize, wall_ms: u64, moment_ms: u64) -> Option<i64> {
        let own = wall_ms.min(WALL_MS_MAX) as i64 - moment_ms.min(WALL_MS_MAX) as i64;
        let middle = |reading: &Reading| reading.least_ms + reading.width_ms() / 2;
        let mut all: Vec<i64> = self.readings.values().map(middle).collect();
        if all.is_empty() || all.len() < majority_beside(others).min(others) {
            return None;
        }
        all.push(own);
        all.sort_unstable();
        let (lower, upper) = (all[(all.len() - 1) / 2], all[all.len() / 2]);
        Some(own - (lower + (upper - lower) / 2))
    }
}

/// A node that differs from this many of the other members is in a minority, whatever the rest say.
fn majority_beside(others: usize) -> usize {
    others.div_ceil(2) + 1
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const HOUR_MS: i64 = 3_600_000;
    const NOW_MS: i64 = 1_800_000_000_000;

    fn node(number: usize) -> NodeId {
        NodeId([number as u8; 16])
    }

    /// Simulates members whose clocks are wrong by `errors_ms`, with answers that take `delay_ms`. Returns the error of
    /// each corrected clock.
    fn corrected(errors_ms: &[i64], delay_ms: u64) -> Vec<i64> {
        let moment_ms = 1_000_000;
        let wall = |error: i64| (NOW_MS + error) as u64;
        let own = |(me, error): (usize, &i64)| {
            let mut readings = ClockReadings::default();
            for (other, theirs) in errors_ms.iter().enumerate().filter(|(other, _)| *other != me) {
                // The clock was read when the question was sent. The answer took all the time.
                let read_ms = wall(*theirs) - delay_ms;
                assert!(readings.heard(node(other), read_ms, moment_ms - delay_ms, moment_ms));
            }
            let bounds = readings.bounds(errors_ms.len() - 1);
            bounds.correct(wall(*error), moment_ms) as i64 - NOW_MS
        };
        errors_ms.iter().enumerate().map(own).collect()
    }

    #[test]
    fn a_clock_an_hour_off_is_corrected_and_moves_nobody_else() {
        let near = CLOCK_DIFFERENCE_MS_MAX as i64;
        assert_eq!(corrected(&[0, 3, -HOUR_MS], 0), [0, 3, 0]);
        assert_eq!(corrected(&[0, 3, HOUR_MS], 0), [0, 3, 3]);
        assert_eq!(corrected(&[0, 0, HOUR_MS, -HOUR_MS, 0], 0), [0; 5]);
        assert_eq!(corrected(&[0, -near, near], 0), [0, -near, near], "small differences are left alone");
        assert_eq!(corrected(&[0, 0, near + 1], 0), [0; 3]);
    }

    #[test]
    fn without_a_majority_nobody_knows_who_is_right() {
        assert_eq!(corrected(&[0, -HOUR_MS], 0), [0, -HOUR_MS]);
        assert_eq!(corrected(&[0, 0, HOUR_MS, HOUR_MS], 0), [0, 0, HOUR_MS, HOUR_MS]);
        assert_eq!(corrected(&[5 * HOUR_MS], 0), [5 * HOUR_MS]);
        // Two of five members answer, which is too few for either limit.
        let mut readings = ClockReadings::default();
        for other in 0..2 {
            readings.heard(node(other), NOW_MS as u64, 0, 0);
        }
        assert_eq!(readings.bounds(4), Bounds::default());
        readings.heard(node(2), NOW_MS as u64, 0, 0);
        assert!(readings.bounds(4).least_ms.is_some());
    }

    #[test]
    fn a_bound_holds_when_the_wall_clock_is_set_and_until_it_is_old() {
        let mut readings = ClockReadings::default();
        readings.heard(node(1), NOW_MS as u64, 0, 0);
        readings.heard(node(2), NOW_MS as u64, 0, 0);
        let (now, later_ms) = (NOW_MS as u64, 10_000);
        let set = readings.bounds(2).correct(now + HOUR_MS as u64, later_ms);
        assert_eq!(set, now + later_ms);
        let others = [node(1), node(2)];
        readings.retain(&others, CLOCK_READING_KEPT_MS);
        assert!(readings.has(node(1)));
        readings.retain(&others[1..], CLOCK_READING_KEPT_MS);
        assert!(!readings.has(node(1)) && readings.has(node(2)));
        readings.retain(&others, CLOCK_READING_KEPT_MS + 1);
        assert!(!readings.has(node(2)));
    }

    #[test]
    fn a_narrow_reading_stands_against_a_wide_one_until_the_clock_is_set() {
        let mut readings = ClockReadings::default();
        let of = |readings: &ClockReadings| readings.readings[&node(1)];
        readings.heard(node(1), 1_000_000, 10, 12);
        readings.heard(node(1), 1_001_000, 10, 2_000);
        assert_eq!(of(&readings).width_ms(), 2);
        readings.heard(node(1), 9_000_000, 2_000, 4_000);
        assert_eq!(of(&readings).width_ms(), 2_000);
        assert!(!readings.heard(node(1), u64::MAX, 0, 1) && !readings.heard(node(1), 1, 1, 0));
    }

    #[test]
    fn the_offset_is_to_the_middle_of_all() {
        let mut readings = ClockReadings::default();
        let offset_ms = |readings: &ClockReadings, others| readings.offset_ms(others, NOW_MS as u64, 0);
        assert_eq!(offset_ms(&readings, 1), None);
        readings.heard(node(1), (NOW_MS + HOUR_MS) as u64, 0, 0);
        assert_eq!(offset_ms(&readings, 1), Some(-HOUR_MS / 2), "of two, both are told");
        assert_eq!(offset_ms(&readings, 2), None, "of three, two have spoken, and who is right?");
        readings.heard(node(2), (NOW_MS + HOUR_MS) as u64, 0, 0);
        assert_eq!(offset_ms(&readings, 2), Some(-HOUR_MS));
    }

    proptest! {
        /// However slow the answers are, correct clocks in a majority are not changed, and wrong ones are not moved
        /// beyond them.
        #[test]
        fn a_minority_moves_nobody(
            right in prop::collection::vec(-200i64..200, 2..6),
            wrong in prop::collection::vec(-2 * HOUR_MS..2 * HOUR_MS, 0..5),
            delay_ms in 0u64..5_000,
        ) {
            let wrong: Vec<i64> = wrong.into_iter().take(right.len() - 1).collect();
            let all = [right.clone(), wrong].concat();
            let corrected = corrected(&all, delay_ms);
            prop_assert_eq!(&corrected[..right.len()], right.as_slice());
            let furthest = 200 + CLOCK_DIFFERENCE_MS_MAX as i64 + delay_ms as i64;
            prop_assert!(corrected.iter().all(|error| error.abs() <= furthest), "{:?}", corrected);
        }
    }
}
