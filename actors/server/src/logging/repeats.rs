//! Decides which lines are written and which are only counted when one call site logs repeatedly. The logic is pure:
//! the caller passes in the time and does the writing.

use ringwork_platform::time::Moment;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long lines from one call site are grouped before a summary is written.
pub(super) const WINDOW: Duration = Duration::from_secs(10);
/// Maximum lines written per call site and window. It is more than a person reads, and enough to name every node of a
/// rack that has lost power.
pub(super) const WRITTEN_MAX: u32 = 50;
/// Maximum identical lines written per window. It is above one because events recur: a node goes down, up and down
/// again.
pub(super) const SAME_MAX: u32 = 3;

/// A logged line.
pub(super) struct Line<W> {
    /// The call site.
    pub(super) place: &'static str,
    /// A hash of the contents. It excludes the partition, so that the same message for many partitions is grouped.
    pub(super) fingerprint: u64,
    /// The partition that the line refers to.
    pub(super) partition: Option<u64>,
    /// The data needed for a summary.
    pub(super) words: W,
}

/// A summary of suppressed lines.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Summary<W> {
    /// Taken from the first line of the window.
    pub(super) words: W,
    /// The number of suppressed lines.
    pub(super) count: u64,
    /// The partitions that the lines referred to.
    pub(super) partitions: BTreeSet<u64>,
    /// The time from the first line of the window to the last suppressed line.
    pub(super) within: Duration,
}

/// Recent lines by call site. The number of call sites in the program bounds its size.
pub(super) struct Repeats<W> {
    places: BTreeMap<&'static str, Window<W>>,
}

struct Window<W> {
    words: W,
    since: Moment,
    /// The number of lines written, by fingerprint.
    written: BTreeMap<u64, u32>,
    written_in_all: u32,
    counted: u64,
    partitions: BTreeSet<u64>,
    last: Moment,
}

impl<W> Window<W> {
    fn is_over(&self, now: Moment) -> bool {
        now >= self.since + WINDOW
    }

    fn summary(self) -> Option<Summary<W>> {
        let within = self.last.saturating_sub(self.since);
        let Self { words, counted: count, partitions, .. } = self;
        (count > 0).then_some(Summary { words, count, partitions, within })
    }
}

impl<W> Repeats<W> {
    pub(super) fn new() -> Self {
        Self { places: BTreeMap::new() }
    }

    /// Returns the summary of the call site's expired window, if any, and whether to write the line after it.
    pub(super) fn line(&mut self, line: Line<W>, now: Moment) -> (Option<Summary<W>>, bool) {
        let Line { place, fingerprint, partition, words } = line;
        if let Some(window) = self.places.get_mut(place).filter(|window| !window.is_over(now)) {
            let same = window.written.get(&fingerprint).copied().unwrap_or(0);
            let is_written = same < SAME_MAX && window.written_in_all < WRITTEN_MAX;
            if is_written {
                window.written.insert(fingerprint, same + 1);
                window.written_in_all += 1;
            } else {
                window.counted += 1;
                window.partitions.extend(partition);
                window.last = now;
            }
            return (None, is_written);
        }
        let window = Window {
            words,
            since: now,
            written: BTreeMap::from([(fingerprint, 1)]),
            written_in_all: 1,
            counted: 0,
            partitions: BTreeSet::new(),
            last: now,
        };
        (self.places.insert(place, window).and_then(Window::summary), true)
    }

    /// Closes the expired windows and returns their summaries.
    pub(super) fn due(&mut self, now: Moment) -> Vec<Summary<W>> {
        self.end(|window| window.is_over(now))
    }

    /// Closes all windows and returns their summaries. Used at shutdown.
    pub(super) fn rest(&mut self) -> Vec<Summary<W>> {
        self.end(|_| true)
    }

    /// The time until the next window ends, or `None` if none is open. Windows without suppressed lines count too,
    /// because a line that is suppressed later does not wake the writer.
    pub(super) fn due_in(&self, now: Moment) -> Option<Duration> {
        self.places.values().map(|window| (window.since + WINDOW).saturating_sub(now)).min()
    }

    fn end(&mut self, ends: impl Fn(&Window<W>) -> bool) -> Vec<Summary<W>> {
        self.places
            .extract_if(.., |_, window| ends(window))
            .filter_map(|(_, window)| window.summary())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const fn s(seconds: u64) -> Moment {
        Duration::from_secs(seconds)
    }

    fn line<W>(place: &'static str, fingerprint: u64, words: W) -> Line<W> {
        Line { place, fingerprint, partition: None, words }
    }

    fn summary_of<W>(words: W, count: u64, within: Moment) -> Summary<W> {
        Summary { words, count, partitions: BTreeSet::new(), within }
    }

    #[test]
    fn the_same_line_is_written_a_few_times_and_then_counted_until_its_window_ends() {
        let mut repeats = Repeats::new();
        for _ in 0..SAME_MAX {
            assert_eq!(repeats.line(line("a", 1, "late"), s(100)), (None, true));
            assert_eq!(repeats.due_in(s(100)), Some(WINDOW), "a suppressed line does not wake the writer");
        }
        for at in [100, 101, 102] {
            assert_eq!(repeats.line(line("a", 1, "late"), s(at)), (None, false));
        }
        assert_eq!(repeats.line(line("b", 1, "other"), s(102)), (None, true), "another place is by itself");
        assert_eq!((repeats.due_in(s(104)), repeats.due(s(109))), (Some(s(6)), vec![]));
        assert_eq!(repeats.due(s(110)), [summary_of("late", 3, s(2))]);
        assert_eq!((repeats.due(s(112)), repeats.due_in(s(112))), (vec![], None));
        assert_eq!(
            repeats.line(line("a", 1, "late"), s(110)),
            (None, true),
            "a new window begins with a line"
        );
    }

    #[test]
    fn a_line_after_an_expired_window_returns_its_summary() {
        let mut repeats = Repeats::new();
        (0..SAME_MAX).for_each(|_| drop(repeats.line(line("a", 1, "late"), s(0))));
        repeats.line(line("a", 1, "late"), s(9));
        assert_eq!(repeats.line(line("a", 2, "again"), s(30)), (Some(summary_of("late", 1, s(9))), true));
        (0..SAME_MAX).for_each(|_| drop(repeats.line(line("a", 2, "again"), s(31))));
        assert_eq!(repeats.rest(), [summary_of("again", 1, s(1))]);
    }

    #[test]
    fn lines_that_differ_are_written_up_to_a_bound() {
        let mut repeats = Repeats::new();
        let written = (0..450).filter(|node| repeats.line(line("a", *node, "down"), s(1)).1).count();
        assert_eq!(written, WRITTEN_MAX as usize);
        assert_eq!(repeats.due(s(11)), [summary_of("down", 400, s(0))]);
    }

    #[test]
    fn lines_about_many_partitions_share_a_summary_that_lists_them() {
        let mut repeats = Repeats::new();
        for partition in [3, 2, 1, 9, 4, 9] {
            repeats.line(Line { partition: Some(partition), ..line("a", 1, "not repaired") }, s(1));
        }
        assert_eq!(repeats.rest()[0].partitions, BTreeSet::from([4, 9]), "the first have lines of their own");
    }

    proptest! {
        /// For any order and timing, each line is either written or counted in a summary.
        #[test]
        fn no_line_is_forgotten(
            lines in proptest::collection::vec((0..3usize, 0..80u64, 0..3000u64, any::<bool>()), 0..400)
        ) {
            let mut repeats = Repeats::new();
            let (mut now, mut written, mut counted) = (Duration::ZERO, 0, 0);
            for (place, fingerprint, pause_ms, looks) in &lines {
                now += Duration::from_millis(*pause_ms);
                if *looks {
                    counted += repeats.due(now).iter().map(|summary| summary.count).sum::<u64>();
                    prop_assert!(repeats.due_in(now).is_none_or(|due| due > Duration::ZERO && due <= WINDOW));
                }
                let place = ["a", "b", "c"][*place];
                let (summary, is_written) = repeats.line(line(place, *fingerprint, ()), now);
                counted += summary.map_or(0, |summary| summary.count);
                written += u64::from(is_written);
            }
            counted += repeats.rest().iter().map(|summary| summary.count).sum::<u64>();
            prop_assert_eq!(written + counted, lines.len() as u64);
        }
    }
}
