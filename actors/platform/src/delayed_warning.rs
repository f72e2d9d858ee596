//! Problems that may end by themselves, such as a member that has not heard yet of a joining node. They only cause a
//! warning if they last. This module reads no clock: the time is passed in.

use crate::time::Moment;
use std::time::Duration;

/// How long a problem may last without a warning. This is longer than gossip takes to reach all members.
const PASSES_WITHIN: Duration = Duration::from_secs(10);

/// One such problem.
#[derive(Default)]
pub struct DelayedWarning(Option<Since>);

struct Since {
    since: Moment,
    warn_after: Duration,
}

impl DelayedWarning {
    /// Records that the problem exists, for the first time or still. Returns whether to log a warning now: after ten
    /// seconds, and again whenever that time has doubled.
    pub fn warns(&mut self, now: Moment) -> bool {
        let trouble = self.0.get_or_insert(Since { since: now, warn_after: PASSES_WITHIN });
        let lasted = now.saturating_sub(trouble.since);
        let warns = lasted >= trouble.warn_after;
        if warns {
            trouble.warn_after = lasted * 2;
        }
        warns
    }

    /// Records that the problem has ended.
    pub fn over(&mut self) {
        self.0 = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_passes_is_no_warning_and_what_lasts_is_one_ever_more_rarely() {
        let warned = |lasting: &mut DelayedWarning, seconds: std::ops::Range<u64>| {
            seconds.filter(|second| lasting.warns(Duration::from_secs(*second))).collect::<Vec<_>>()
        };
        let mut lasting = DelayedWarning::default();
        assert!(warned(&mut lasting, 5..15).is_empty());
        lasting.over();
        assert_eq!(warned(&mut lasting, 15..100), [25, 35, 55, 95]);
    }
}
