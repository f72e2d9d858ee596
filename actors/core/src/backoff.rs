//! Exponential backoff: a pause that doubles after each failure, up to a limit.

use std::time::Duration;

/// The pauses between attempts. A loop calls [`Self::next_pause`]; code that counts its own failures, [`Self::after`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Backoff {
    pause: Duration,
    longest: Duration,
}

impl Backoff {
    /// Pauses that begin with `first`, and never exceed `longest`.
    pub const fn new(first: Duration, longest: Duration) -> Self {
        Self { pause: first, longest }
    }

    /// The same in milliseconds.
    pub const fn of_ms(first_ms: u64, longest_ms: u64) -> Self {
        Self::new(Duration::from_millis(first_ms), Duration::from_millis(longest_ms))
    }

    /// Pauses that stop growing after so many doublings.
    pub const fn doubling(first: Duration, doublings_max: u32) -> Self {
        Self::new(first, first.saturating_mul(2_u32.saturating_pow(doublings_max)))
    }

    /// The pause after so many further doublings.
    pub fn after(self, doublings: u32) -> Duration {
        self.pause.saturating_mul(2_u32.saturating_pow(doublings)).min(self.longest)
    }

    /// The same in milliseconds.
    pub fn after_ms(self, doublings: u32) -> u64 {
        u64::try_from(self.after(doublings).as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns the present pause, and doubles it for the next call.
    pub fn next_pause(&mut self) -> Duration {
        let pause = self.after(0);
        self.pause = self.after(1);
        pause
    }
}

/// Between half of a pause and all of it, so that those who have failed together do not all try again together.
pub fn jittered(pause: Duration, random: u64) -> Duration {
    let half = pause / 2;
    half + half.mul_f64(random as f64 / u64::MAX as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_limit() {
        let backoff = Backoff::of_ms(100, 500);
        assert_eq!(
            [0, 1, 2, 3, 64, u32::MAX].map(|count| backoff.after_ms(count)),
            [100, 200, 400, 500, 500, 500]
        );

        let mut in_a_loop = backoff;
        assert!((0..6).all(|count| in_a_loop.next_pause() == backoff.after(count)));
        assert_eq!(Backoff::doubling(Duration::from_millis(150), 3).after_ms(9), 1200);
    }

    #[test]
    fn jitter_takes_up_to_a_half_away() {
        let pause = Duration::from_secs(2);
        assert_eq!([0, u64::MAX].map(|random| jittered(pause, random)), [pause / 2, pause]);
    }
}
