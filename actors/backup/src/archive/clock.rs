//! The times of an archive. They are the cluster's, because its cuts are, and the machine of the archive is only a
//! witness against a node whose clock jumps.
//!
//! If both clocks jump, a new *period* begins. Times are in order only within their period.

use ringwork_server::operate::backup::protocol::StepTime;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// Clocks that differ by less count as equal.
pub(crate) const TOLERANCE_MS: u64 = 2000;

/// A place in the history of an archive. Unlike plain times, these are in the order of the events.
#[derive(Clone, Copy, Default, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Stamp {
    pub(crate) period: u32,
    pub(crate) ms: u64,
}

/// The beginning of a period.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Jump {
    /// The last time of the period before.
    pub(crate) from_ms: u64,
    pub(crate) to: Stamp,
}

impl Jump {
    /// A time from before the jump, in a form that is too late for neither side of it. Nobody knows how far clocks have
    /// gone back, because the service may have been down. Zero would mean that there is no such time.
    pub(crate) fn earliest_of(&self, ms: u64) -> u64 {
        if self.to.ms < self.from_ms { ms.min(1) } else { ms }
    }
}

/// When a step has begun at the earliest, and ended at the latest.
#[derive(Debug, PartialEq)]
pub(crate) struct Reading {
    pub(crate) asked_ms: u64,
    pub(crate) ended_ms: u64,
    pub(crate) has_jumped: bool,
    /// This machine's time, if it differs.
    pub(crate) disputed_ms: Option<u64>,
}

pub(crate) struct ArchiveClock {
    /// The cluster's time when the monotonic time of this command was zero.
    origin_ms: u64,
}

impl ArchiveClock {
    pub(crate) fn starting_at(origin_ms: u64) -> Self {
        Self { origin_ms }
    }

    /// The cluster's time at a monotonic time of this command.
    pub(crate) fn at(&self, monotonic_ms: u64) -> u64 {
        self.origin_ms + monotonic_ms
    }

    /// `request` has the monotonic times of a request and its answer. Nodes of earlier releases do not tell their time.
    pub(crate) fn read(&mut self, request: Range<u64>, node: Option<StepTime>, own_wall_ms: u64) -> Reading {
        let expected = Reading {
            asked_ms: self.origin_ms + request.start,
            ended_ms: self.origin_ms + request.end,
            has_jumped: false,
            disputed_ms: None,
        };
        let plausible = expected.asked_ms.saturating_sub(TOLERANCE_MS)..=expected.ended_ms + TOLERANCE_MS;
        let request_ms = request.end - request.start;
        let node = node.unwrap_or(StepTime { ended_ms: own_wall_ms, took_ms: request_ms });

        let has_jumped = !plausible.contains(&node.ended_ms);
        let is_outvoted =
            plausible.contains(&own_wall_ms) && own_wall_ms.abs_diff(node.ended_ms) > TOLERANCE_MS;
        if has_jumped && is_outvoted {
            return expected;
        }

        // The node has read its clock at some time during the request. A slow answer says little about the origin.
        let earliest_ms = node.ended_ms.saturating_sub(request.end);
        self.origin_ms = self.origin_ms.clamp(earliest_ms, node.ended_ms.saturating_sub(request.start));
        Reading {
            asked_ms: node.ended_ms.saturating_sub(node.took_ms),
            ended_ms: node.ended_ms,
            has_jumped,
            disputed_ms: Some(own_wall_ms)
                .filter(|own_ms| own_ms.abs_diff(node.ended_ms) > TOLERANCE_MS + request_ms),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_after_a_second(node_ms: u64, own_ms: u64) -> (u64, bool) {
        let node = StepTime { ended_ms: node_ms, took_ms: 5 };
        let reading = ArchiveClock::starting_at(100_000).read(990..1000, Some(node), own_ms);
        (reading.ended_ms, reading.has_jumped)
    }

    #[test]
    fn one_clock_cannot_move_the_time() {
        for wrong_ms in [5000, 900_000] {
            assert_eq!(read_after_a_second(101_000, wrong_ms), (101_000, false));
            assert_eq!(read_after_a_second(wrong_ms, 101_000), (101_000, false));
            assert_eq!(read_after_a_second(wrong_ms, wrong_ms), (wrong_ms, true));
        }
    }
}
