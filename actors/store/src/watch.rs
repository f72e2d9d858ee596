//! Tells whether the disk is slow or hangs. The threads that wait for the disk only count; another one looks at them.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64};
use std::time::Duration;

/// The disk is slow after so many syncs in a row that took this long, and fast after as many that took half of it.
const SLOW_SYNC: Duration = Duration::from_millis(100);
const SYNCS_IN_A_ROW: u64 = 5;
/// Syncs are quick if so many of the last sixteen took less than this. The others may have waited for a processor.
const QUICK_SYNCS_MIN: u32 = 3;
const QUICK_SYNC: Duration = Duration::from_millis(1);

/// One kind of work that one thread does at a time.
#[derive(Default)]
pub(super) struct Activity {
    /// Odd while the work is under way.
    steps: AtomicU64,
    steps_at_check: AtomicU64,
    stalled_checks: AtomicU64,
}

impl Activity {
    pub(super) fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        let steps = self.steps.load(Relaxed);
        self.steps.store(steps + 1, Relaxed);
        let result = work();
        self.steps.store(steps + 2, Relaxed);
        result
    }

    fn check(&self) {
        let steps = self.steps.load(Relaxed);
        let is_stalled = self.steps_at_check.swap(steps, Relaxed) == steps && steps % 2 == 1;
        self.stalled_checks
            .store(if is_stalled { self.stalled_checks.load(Relaxed) + 1 } else { 0 }, Relaxed);
    }

    fn stalled_checks(&self) -> u64 {
        let goes_on = self.steps.load(Relaxed) == self.steps_at_check.load(Relaxed);
        if goes_on { self.stalled_checks.load(Relaxed) } else { 0 }
    }
}

#[derive(Default)]
pub(super) struct DiskWatch {
    pub(super) commits: Activity,
    pub(super) background_syncs: Activity,
    is_slow: AtomicBool,
    /// The syncs in a row that contradict `is_slow`.
    contrary_syncs: AtomicU64,
    /// A bit for each of the last syncs.
    quick_syncs: AtomicU16,
    /// The number of the last commit that is synced.
    pub(super) synced_commit: AtomicU64,
}

impl DiskWatch {
    pub(super) fn has_quick_syncs(&self) -> bool {
        self.quick_syncs.load(Relaxed).count_ones() >= QUICK_SYNCS_MIN
    }

    /// A sync without a new commit says nothing about the disk.
    pub(super) fn note_sync_through(&self, commit: u64, took: Duration) {
        if self.synced_commit.fetch_max(commit, Relaxed) < commit {
            self.note_sync(took);
        }
    }

    fn note_sync(&self, took: Duration) {
        self.quick_syncs.store(self.quick_syncs.load(Relaxed) << 1 | u16::from(took < QUICK_SYNC), Relaxed);

        let is_slow = self.is_slow.load(Relaxed);
        let is_contrary = if is_slow { took < SLOW_SYNC / 2 } else { took >= SLOW_SYNC };
        let count = if is_contrary { self.contrary_syncs.load(Relaxed) + 1 } else { 0 };

        self.contrary_syncs.store(count % SYNCS_IN_A_ROW, Relaxed);
        self.is_slow.store(is_slow != (count == SYNCS_IN_A_ROW), Relaxed);
    }

    pub(super) fn is_slow(&self) -> bool {
        self.is_slow.load(Relaxed)
    }

    /// To be called every second. Calls are counted, not time, because the whole process may have been paused.
    pub(super) fn check(&self) {
        self.commits.check();
        self.background_syncs.check();
    }

    /// For how long a commit or a sync has not returned.
    pub(super) fn stalled_for(&self) -> Duration {
        Duration::from_secs(self.commits.stalled_checks().max(self.background_syncs.stalled_checks()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_syncs_in_a_row_count() {
        let watch = DiskWatch::default();
        let after = |syncs_ms: &[u64]| {
            syncs_ms.iter().for_each(|ms| watch.note_sync(Duration::from_millis(*ms)));
            watch.is_slow()
        };

        assert!(!after(&[900, 900, 900, 900, 1, 900]));
        assert!(after(&[100; 4]));
        assert!(after(&[1, 1, 1, 1, 60, 1]));
        assert!(!after(&[1; 4]));
    }

    #[test]
    fn only_one_long_step_is_a_stall() {
        let watch = DiskWatch::default();
        (0..5).for_each(|_| watch.commits.run(|| watch.check()));
        assert_eq!(watch.stalled_for(), Duration::ZERO);

        watch.background_syncs.run(|| {
            (0..5).for_each(|_| watch.check());
            assert_eq!(watch.stalled_for(), Duration::from_secs(4));
        });
        assert_eq!(watch.stalled_for(), Duration::ZERO);
    }
}
