//! The *confirmed time*: the clock by which data is destroyed. A node's wall clock may be years ahead, and what it
//! deletes is gone on all replicas. So retention and expiry use a time that one wrong clock cannot move.
//!
//! It advances with the monotonic clock, and the members' wall clocks only correct it: forward to a time that a
//! majority has reached, and back to one that a majority has not passed. All clocks can be wrong together, and a single
//! node has nobody to ask. So a large step forward is taken only after it has lasted for an hour.

/// A larger step forward has to wait.
pub const JUMP_MS_MAX: u64 = 3_600_000;
/// How long it waits.
pub const JUMP_WAITS_MS: u64 = 3_600_000;

/// What the wall clocks of the members say at one moment, in milliseconds since 1970.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MajorityTime {
    /// A majority has reached this time.
    pub reached_ms: u64,
    /// A majority has not passed this time.
    pub not_passed_ms: u64,
}

impl MajorityTime {
    /// Takes the earliest and the latest time that each known clock can show. `None` unless they are a majority of
    /// `members`.
    pub fn of(clocks: &[(u64, u64)], members: usize) -> Option<Self> {
        let majority = members / 2 + 1;
        let mut earliest = Vec::from_iter(clocks.iter().map(|(earliest_ms, _)| *earliest_ms));
        let mut latest = Vec::from_iter(clocks.iter().map(|(_, latest_ms)| *latest_ms));
        earliest.sort_unstable_by(|one, other| other.cmp(one));
        latest.sort_unstable();

        Some(Self { reached_ms: *earliest.get(majority - 1)?, not_passed_ms: *latest.get(majority - 1)? })
    }
}

/// A time, and the moment of the monotonic clock at which it held.
#[derive(Clone, Copy, Debug)]
struct Anchor {
    time_ms: u64,
    moment_ms: u64,
}

impl Anchor {
    fn at(self, moment_ms: u64) -> u64 {
        self.time_ms.saturating_add(moment_ms.saturating_sub(self.moment_ms))
    }
}

/// Keeps the confirmed time of one node.
#[derive(Clone, Debug, Default)]
pub struct ConfirmedClock {
    own: Option<Anchor>,
    /// The latest confirmed time that another member has told.
    of_member: Option<Anchor>,
    /// The moment since which the majority has been far ahead.
    jumped_at_ms: Option<u64>,
}

impl ConfirmedClock {
    /// Goes on from the time that an earlier run has stored. The time in between is unknown, and counts as none.
    pub fn resume(stored_ms: Option<u64>, moment_ms: u64) -> Self {
        Self { own: stored_ms.map(|time_ms| Anchor { time_ms, moment_ms }), ..Self::default() }
    }

    /// Notes the confirmed time of another member; 0 if it has none. If that has kept running, a long downtime of this
    /// node is no jump, and a clock that is behind does not hold this node back.
    pub fn hear(&mut self, time_ms: u64, moment_ms: u64) {
        if time_ms > self.of_member.map_or(0, |known| known.at(moment_ms)) {
            self.of_member = Some(Anchor { time_ms, moment_ms });
        }
    }

    /// Returns the confirmed time; `None` if no majority has ever been heard.
    pub fn advance(&mut self, majority: Option<MajorityTime>, moment_ms: u64) -> Option<u64> {
        let own_ms = self.own.map(|own| own.at(moment_ms));
        let Some(majority) = majority else { return own_ms };

        let known_ms = own_ms.max(self.of_member.take().map(|member| member.at(moment_ms)));
        let is_jump =
            known_ms.is_some_and(|known_ms| majority.reached_ms > known_ms.saturating_add(JUMP_MS_MAX));
        let waits = is_jump && moment_ms < *self.jumped_at_ms.get_or_insert(moment_ms) + JUMP_WAITS_MS;
        let reached_ms = if waits { 0 } else { majority.reached_ms };
        self.jumped_at_ms.take_if(|_| !waits);

        let time_ms = known_ms.unwrap_or(0).max(reached_ms).min(majority.not_passed_ms);
        self.own = Some(Anchor { time_ms, moment_ms });
        Some(time_ms)
    }

    /// Whether the members' clocks have made a large step forward that this clock has not followed yet.
    pub fn is_waiting(&self) -> bool {
        self.jumped_at_ms.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;
    const YEAR_MS: u64 = 365 * 86_400_000;

    fn of_three(clocks_ms: &[u64]) -> Option<MajorityTime> {
        MajorityTime::of(&Vec::from_iter(clocks_ms.iter().map(|ms| (*ms, *ms))), 3)
    }

    #[test]
    fn one_wrong_clock_moves_nothing_even_while_the_third_member_is_down() {
        for wrong_ms in [NOW_MS + YEAR_MS, NOW_MS - YEAR_MS] {
            let mut clock = ConfirmedClock::resume(Some(NOW_MS), 0);
            assert_eq!(clock.advance(of_three(&[wrong_ms]), 0), Some(NOW_MS));
            assert_eq!(clock.advance(of_three(&[wrong_ms, NOW_MS + 5]), 5), Some(NOW_MS + 5));
            assert!(!clock.is_waiting());
        }

        let mut new = ConfirmedClock::default();
        assert_eq!(new.advance(of_three(&[NOW_MS + YEAR_MS]), 0), None);
        assert_eq!(new.advance(of_three(&[NOW_MS + YEAR_MS, NOW_MS]), 0), Some(NOW_MS));
    }

    #[test]
    fn a_jump_of_all_clocks_waits_an_hour_and_is_forgotten_if_they_return() {
        let mut clock = ConfirmedClock::resume(Some(NOW_MS), 0);
        let mut advance = |off_ms, moment_ms| {
            clock.advance(of_three(&[NOW_MS + off_ms + moment_ms; 3]), moment_ms).unwrap()
                - moment_ms
                - NOW_MS
        };

        assert_eq!([advance(YEAR_MS, 0), advance(YEAR_MS, JUMP_WAITS_MS - 1)], [0, 0]);
        assert_eq!([advance(0, JUMP_WAITS_MS), advance(YEAR_MS, JUMP_WAITS_MS + 1)], [0, 0]);
        assert_eq!(advance(YEAR_MS, 2 * JUMP_WAITS_MS + 1), YEAR_MS);
        assert_eq!(advance(0, 2 * JUMP_WAITS_MS + 2), 0, "a step back is taken at once");
    }

    #[test]
    fn a_new_store_with_a_clock_that_is_behind_takes_the_time_of_the_others() {
        let mut clock = ConfirmedClock::default();
        clock.hear(NOW_MS, 0);
        assert_eq!(clock.advance(of_three(&[NOW_MS - YEAR_MS, NOW_MS]), 0), Some(NOW_MS));

        clock.hear(NOW_MS + YEAR_MS, 0);
        assert_eq!(clock.advance(of_three(&[NOW_MS; 2]), 0), Some(NOW_MS), "no clock bears that out");
    }

    #[test]
    fn a_long_downtime_is_no_jump_if_another_member_has_kept_running() {
        let mut clock = ConfirmedClock::resume(Some(NOW_MS - YEAR_MS), 0);
        assert_eq!(clock.advance(of_three(&[NOW_MS; 3]), 0), Some(NOW_MS - YEAR_MS));
        clock.hear(NOW_MS, 0);
        assert_eq!(clock.advance(of_three(&[NOW_MS; 3]), 0), Some(NOW_MS));
    }
}
