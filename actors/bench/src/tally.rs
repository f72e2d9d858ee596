//! Counters and latency histograms of a phase, and their sums over phases. This module decides which operations have
//! their latency recorded.

use super::request::Operation;
use super::tenths::Tenths;
use hdrhistogram::Histogram;
use ringwork_server::command::client::{CliError, explanation};
use std::collections::BTreeMap;
use std::time::Duration;

/// Histograms cover 1 µs to one minute with three significant digits. Longer latencies count as one minute.
const LATENCY_US_MAX: u64 = 60_000_000;
const DIGITS: u8 = 3;
/// Maximum number of distinct failure kinds. The server supplies their names, so this bounds memory.
const KINDS_MAX: usize = 32;

/// The counts of one phase, or of several together.
#[derive(Debug)]
pub(super) struct Tally {
    pub(super) sends: Histogram<u64>,
    pub(super) gets: Histogram<u64>,
    /// How late the generator sent requests when there was no backlog.
    pub(super) lateness: Histogram<u64>,
    pub(super) failures: BTreeMap<String, u64>,
    pub(super) reconnects: u64,
    pub(super) answered_bytes: u64,
    /// Latencies per tenth of a second. Set only for a single phase of an open loop.
    pub(super) tenths: Option<Tenths>,
    answered: u64,
}

impl Tally {
    pub(super) fn new() -> Result<Self, CliError> {
        let histogram = || {
            Histogram::new_with_bounds(1, LATENCY_US_MAX, DIGITS)
                .map_err(|error| CliError::Failed(format!("cannot make a histogram: {error}")))
        };
        Ok(Self {
            sends: histogram()?,
            gets: histogram()?,
            lateness: histogram()?,
            failures: BTreeMap::new(),
            reconnects: 0,
            answered_bytes: 0,
            tenths: None,
            answered: 0,
        })
    }

    /// Operations that succeeded.
    pub(super) fn answered(&self) -> u64 {
        self.answered
    }

    /// Failed operations and failed connection attempts.
    pub(super) fn failed_count(&self) -> u64 {
        self.failures.values().sum()
    }

    /// Records a successful operation. `at` is when it began or was due.
    pub(super) fn answered_after(
        &mut self,
        operation: Operation,
        at: Duration,
        latency: Duration,
        bytes: u64,
    ) {
        self.answered += 1;
        self.answered_bytes += bytes;
        self.record(operation, at, latency);
    }

    /// Counts an error response or a lost connection. It records no latency, because a node that rejects requests
    /// immediately would look fast.
    pub(super) fn failed(&mut self, kind: &str) {
        let mut kind = explanation(kind);
        if self.failures.len() >= KINDS_MAX && !self.failures.contains_key(&kind) {
            "other".clone_into(&mut kind);
        }
        *self.failures.entry(kind).or_default() += 1;
    }

    /// Counts a timeout and records the time waited as its latency. Omitting it would cut off the tail that the high
    /// percentiles measure.
    pub(super) fn timed_out(&mut self, operation: Operation, at: Duration, waited: Duration) {
        self.failed("timeout (unknown)");
        self.record(operation, at, waited);
    }

    pub(super) fn sent_late_by(&mut self, late: Duration) {
        self.lateness.saturating_record(microseconds(late));
    }

    pub(super) fn reconnected(&mut self) {
        self.reconnects += 1;
    }

    fn record(&mut self, operation: Operation, at: Duration, latency: Duration) {
        let histogram = match operation {
            Operation::Send => &mut self.sends,
            Operation::Get => &mut self.gets,
        };
        histogram.saturating_record(microseconds(latency));
        if let Some(tenths) = &mut self.tenths {
            tenths.record(at, u32::try_from(microseconds(latency)).unwrap_or(u32::MAX));
        }
    }

    /// Adds the counts of another phase. `tenths` is left unchanged.
    pub(super) fn add(&mut self, other: &Tally) -> Result<(), CliError> {
        let pairs = [
            (&mut self.sends, &other.sends),
            (&mut self.gets, &other.gets),
            (&mut self.lateness, &other.lateness),
        ];
        for (sum, part) in pairs {
            sum.add(part).map_err(|error| CliError::Failed(format!("cannot add histograms: {error}")))?;
        }
        for (kind, count) in &other.failures {
            *self.failures.entry(kind.clone()).or_default() += count;
        }
        self.reconnects += other.reconnects;
        self.answered_bytes += other.answered_bytes;
        self.answered += other.answered;
        Ok(())
    }
}

/// Rounds up, so that no latency is zero.
fn microseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos().div_ceil(1000)).unwrap_or(u64::MAX).clamp(1, LATENCY_US_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latencies_are_kept_between_a_microsecond_and_a_minute() {
        let mut tally = Tally::new().unwrap();
        tally.answered_after(Operation::Send, Duration::ZERO, Duration::ZERO, 10);
        tally.answered_after(Operation::Send, Duration::ZERO, Duration::from_secs(3600), 10);
        assert_eq!(tally.sends.min(), 1);
        assert!(
            tally.sends.max() >= LATENCY_US_MAX && tally.sends.max() < LATENCY_US_MAX + LATENCY_US_MAX / 1000
        );
    }

    #[test]
    fn timeouts_have_a_latency_and_other_failures_do_not() {
        let mut tally = Tally::new().unwrap();
        tally.failed("503 overload");
        tally.timed_out(Operation::Get, Duration::ZERO, Duration::from_secs(10));
        assert_eq!(
            (tally.sends.len(), tally.gets.len(), tally.answered(), tally.failed_count()),
            (0, 1, 0, 2)
        );
    }

    #[test]
    fn failure_kinds_are_bounded_and_escaped() {
        let mut tally = Tally::new().unwrap();
        for number in 0..1000 {
            tally.failed(&format!("500 \u{1b}[2J{number}{}", "x".repeat(10_000)));
        }
        assert_eq!(tally.failures.len(), KINDS_MAX + 1);
        assert_eq!(tally.failures["other"], 1000 - KINDS_MAX as u64);
        assert!(tally.failures.keys().all(|kind| kind.len() < 2000 && !kind.contains('\u{1b}')));
    }

    #[test]
    fn phases_add_up() {
        let mut sum = Tally::new().unwrap();
        let mut part = Tally::new().unwrap();
        part.answered_after(Operation::Send, Duration::ZERO, Duration::from_millis(1), 100);
        part.failed("503");
        part.reconnected();
        sum.add(&part).unwrap();
        sum.add(&part).unwrap();
        assert_eq!((sum.answered(), sum.failures["503"], sum.reconnects, sum.answered_bytes), (2, 2, 2, 200));
    }
}
