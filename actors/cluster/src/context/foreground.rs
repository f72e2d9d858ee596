//! How far transfers yield to requests. The more requests this node serves, the longer transfers pause after each turn,
//! so that requests do not wait behind them. The load is estimated from the number of messages on the request
//! connections; this module does not know their content.
//!
//! A limit in bytes per second would have to be chosen for the slowest machine. This rule gives requests their share of
//! any machine, and an idle machine moves data as fast as it can.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// From this number of messages per second from other nodes on, the node counts as serving requests. Gossip and
/// comparisons alone cause about twenty.
const BUSY_MESSAGES_PER_SECOND: u64 = 50;
/// Messages per second that keep one processor busy, including the other work for a request.
const MESSAGES_PER_PROCESSOR: f64 = 20_000.0;
/// At this share of the machine's capacity, transfers pause as long as they work.
const LOAD_OF_EQUAL_REST: f64 = 0.12;
/// How often the load is measured.
const MEASURE_EVERY: Duration = Duration::from_millis(250);
/// The lower limit for incoming transfers: they keep one part in this many of the capacity of all processors, with two
/// processors a twentieth of one. Sending takes about as much at the other end.
const SHARE: usize = 40;
/// The longest pause. A turn may have taken long only because of a slow disk, or because of other processes.
const REST_MAX: Duration = Duration::from_millis(400);
/// Items merged in one turn of a vnode while the node serves requests, because requests have to wait for the turn.
const TURN_ITEMS_MAX: usize = 100;

/// Whether requests or transfers have priority on a busy machine.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum TransferPriority {
    /// Transfers yield in proportion to the load.
    #[default]
    Balanced,
    /// Transfers get the smallest share as soon as the node serves requests.
    Requests,
    /// Transfers never pause.
    Transfers,
}

impl TransferPriority {
    /// All values.
    pub const ALL: [Self; 3] = [Self::Balanced, Self::Requests, Self::Transfers];

    const fn word(self) -> &'static str {
        match self {
            Self::Balanced => "balanced",
            Self::Requests => "requests",
            Self::Transfers => "transfers",
        }
    }
}

impl fmt::Display for TransferPriority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

impl FromStr for TransferPriority {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|priority| priority.word().eq_ignore_ascii_case(text.trim()));
        found.ok_or_else(|| format!("{text:?} is none of balanced, requests and transfers"))
    }
}

/// Estimates the request load and computes the pauses of transfers. Times may be of any monotonic clock.
#[derive(Debug)]
pub(crate) struct Foreground {
    priority: TransferPriority,
    /// The capacity of this machine.
    messages_per_second_max: f64,
    /// Upper limit for the length of a pause, as a multiple of the work before it.
    rests_max: f64,
    measured_at: Duration,
    messages: u64,
    /// The current length of a pause, as such a multiple; `None` while the node serves no requests.
    rests: Option<f64>,
    /// End of the pause for the work of all transfers so far.
    rests_until: Duration,
}

impl Default for Foreground {
    fn default() -> Self {
        Self::of(std::thread::available_parallelism().map_or(1, usize::from))
    }
}

impl Foreground {
    /// For a machine with this number of processors.
    pub(crate) fn of(processors: usize) -> Self {
        let processors = processors.max(1);
        Self {
            priority: TransferPriority::default(),
            messages_per_second_max: processors as f64 * MESSAGES_PER_PROCESSOR,
            rests_max: ((SHARE / processors).max(2) - 1) as f64,
            measured_at: Duration::ZERO,
            messages: 0,
            rests: None,
            rests_until: Duration::ZERO,
        }
    }

    pub(crate) fn priority(&self) -> TransferPriority {
        self.priority
    }

    pub(crate) fn set_priority(&mut self, priority: TransferPriority) {
        self.priority = priority;
        // The new priority takes effect with the next measurement, which is due at once.
        (self.measured_at, self.rests) = (Duration::ZERO, None);
    }

    /// Maximum number of items for the next turn.
    pub(crate) fn turn_items(&mut self, now: Duration, messages: u64) -> usize {
        self.measure_load(now, messages);
        if self.rests.is_some() { TURN_ITEMS_MAX } else { usize::MAX }
    }

    /// Records that a turn took this long, and returns how long to pause. `messages` is the number of messages since
    /// the node's start. Work of other transfers counts as well: the share is that of the node, however many transfers
    /// run.
    pub(crate) fn worked(&mut self, now: Duration, messages: u64, took: Duration) -> Duration {
        self.measure_load(now, messages);
        let Some(rests) = self.rests else {
            self.rests_until = now;
            return Duration::ZERO;
        };
        let until = self.rests_until.max(now) + took.min(REST_MAX).mul_f64(rests);
        self.rests_until = until.min(now + REST_MAX);
        self.rests_until - now
    }

    /// How long to wait before the next turn, because of the work done so far.
    pub(crate) fn rest_due(&self, now: Duration) -> Duration {
        if self.rests.is_some() { self.rests_until.saturating_sub(now) } else { Duration::ZERO }
    }

    fn measure_load(&mut self, now: Duration, messages: u64) {
        let since = now.saturating_sub(self.measured_at);
        if since < MEASURE_EVERY {
            return;
        }
        // After a long time without a measurement only the average is known, which is sufficient.
        let per_second = messages.saturating_sub(self.messages) as f64 / since.as_secs_f64();
        let is_served = per_second >= BUSY_MESSAGES_PER_SECOND as f64;
        self.rests = match self.priority {
            TransferPriority::Transfers => None,
            _ if !is_served => None,
            TransferPriority::Requests => Some(self.rests_max),
            TransferPriority::Balanced => {
                let load = per_second / self.messages_per_second_max;
                Some((load / LOAD_OF_EQUAL_REST).powi(2).min(self.rests_max))
            }
        };
        (self.measured_at, self.messages) = (now, messages);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOOK: Duration = Duration::from_millis(4);
    const SECOND: Duration = Duration::from_secs(1);

    /// The pause after a turn on a machine with four processors that serves requests with this share of its capacity.
    fn rest_at(load: f64, priority: TransferPriority) -> Duration {
        let mut foreground = Foreground::of(4);
        foreground.set_priority(priority);
        foreground.worked(SECOND, (load * 4.0 * MESSAGES_PER_PROCESSOR) as u64, TOOK)
    }

    #[test]
    fn who_serves_nobody_does_not_rest() {
        let mut foreground = Foreground::of(4);
        for second in 1..10 {
            assert_eq!(foreground.worked(SECOND * second, u64::from(second) * 20, TOOK), Duration::ZERO);
        }
        assert_eq!(foreground.turn_items(SECOND * 10, 200), usize::MAX);
    }

    #[test]
    fn transfers_rest_in_proportion_to_the_load() {
        let at = |load| rest_at(load, TransferPriority::Balanced);
        assert!(at(0.01) < TOOK / 50, "eighty requests a second are next to nothing");
        assert!(at(0.1) < TOOK, "at a tenth of the machine at least half of the speed is left");
        assert!(at(0.2) > TOOK * 2 && at(0.2) < TOOK * 4);
        assert_eq!(at(0.8), TOOK * 9, "the least share is kept");
    }

    #[test]
    fn an_operator_decides_who_goes_first() {
        assert_eq!(rest_at(0.01, TransferPriority::Requests), TOOK * 9);
        assert_eq!(rest_at(0.8, TransferPriority::Transfers), Duration::ZERO);
        for priority in TransferPriority::ALL {
            assert_eq!(format!(" {} ", priority.to_string().to_uppercase()).parse(), Ok(priority));
        }
        assert!("nobody".parse::<TransferPriority>().unwrap_err().contains("balanced"));
    }

    #[test]
    fn a_rest_has_a_bound_and_ends_with_the_load() {
        let mut foreground = Foreground::of(4);
        let many = 4 * MESSAGES_PER_PROCESSOR as u64;
        assert_eq!(foreground.worked(SECOND, many, SECOND * 9), REST_MAX);
        assert_eq!(foreground.turn_items(SECOND, many), TURN_ITEMS_MAX);
        assert_eq!(foreground.worked(SECOND * 3, many + 20, TOOK), Duration::ZERO);
    }

    #[test]
    fn several_transfers_share_the_share() {
        let mut foreground = Foreground::of(4);
        let many = 4 * MESSAGES_PER_PROCESSOR as u64;
        let rests = [1, 2, 3].map(|_| foreground.worked(SECOND, many, TOOK));
        assert_eq!(rests, [TOOK * 9, TOOK * 18, TOOK * 27]);
        assert_eq!(foreground.rest_due(SECOND + TOOK), TOOK * 26);
        assert_eq!(foreground.rest_due(SECOND + TOOK * 30), Duration::ZERO);
    }

    #[test]
    fn more_processors_give_a_larger_share_and_never_more_than_half_of_one() {
        let rests = [1, 2, 8, 20, 128].map(|processors| Foreground::of(processors).rests_max);
        assert_eq!(rests, [39.0, 19.0, 4.0, 1.0, 1.0]);
    }
}
