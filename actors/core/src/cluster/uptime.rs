//! When the cluster was running, as far as one node has heard. Members merge what they know whenever they are
//! connected. So a period that another member knows and this node does not is one that this node has missed. If it
//! began before the oldest deletions that are still remembered, this node's data must not be used.
//!
//! Nobody knows of a period in which all nodes were off, so such a cluster starts normally.
//!
//! This matters only where tombstones expire by a clock: in releases up to 0.3.0, and in hand-written modules that do
//! not use the stable time (see `stability`).

use crate::ids::ClusterId;
use serde::{Deserialize, Serialize};

/// The most periods in a list. The oldest are dropped.
const PERIODS_MAX: usize = 64;

/// How long deletions are remembered, and what follows from that.
#[derive(Clone, Copy, Debug)]
pub struct Retention {
    keep_ms: u64,
}

impl Retention {
    /// For deletions that are remembered for `keep_ms`.
    pub fn of(keep_ms: u64) -> Self {
        Self { keep_ms }
    }

    /// Shorter gaps do not count, because nodes are never stopped at the same moment. An hour for ten days.
    fn gap_ms_max(self) -> u64 {
        super::stability::round_interval_ms(self.keep_ms)
    }

    /// How often a node has to store what it knows.
    pub fn store_every_ms(self) -> u64 {
        self.gap_ms_max() / 4
    }
}

/// Beginnings and ends in milliseconds since 1970, in ascending order.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct Periods {
    /// Nothing is known of the time before.
    since_ms: u64,
    periods: Vec<(u64, u64)>,
}

impl Periods {
    fn add(&mut self, more: &[(u64, u64)], retention: Retention) {
        self.periods.extend(more.iter().take(PERIODS_MAX));
        self.periods.sort_unstable();
        self.periods.dedup_by(|next, last| {
            let continues = next.0 <= last.1.saturating_add(retention.gap_ms_max());
            if continues {
                last.1 = last.1.max(next.1);
            }
            continues
        });

        let excess = self.periods.len().saturating_sub(PERIODS_MAX);
        self.since_ms =
            self.periods.drain(..excess).fold(self.since_ms, |since_ms, (_, end_ms)| since_ms.max(end_ms));
    }

    /// The beginning of the first long period that only `theirs` has.
    fn first_missed_ms(&self, theirs: &Self, retention: Retention) -> Option<u64> {
        let begins = std::iter::once(0).chain(self.periods.iter().map(|(_, end_ms)| *end_ms));
        let ends = self.periods.iter().map(|(begin_ms, _)| *begin_ms).chain([u64::MAX]);
        begins.zip(ends).find_map(|gap| {
            theirs.periods.iter().take(PERIODS_MAX).find_map(|period| {
                let begin_ms = period.0.max(gap.0).max(self.since_ms);
                let end_ms = period.1.min(gap.1);
                (end_ms.saturating_sub(begin_ms) > retention.gap_ms_max()).then_some(begin_ms)
            })
        })
    }
}

/// The periods in which the cluster was running, as far as this node knows.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Uptime {
    cluster: ClusterId,
    /// When any member was running, except those that were alone and idle.
    any: Periods,
    /// When a majority was connected. A node that ran but was cut off has missed these.
    majority: Periods,
}

impl Uptime {
    /// For a node that has no data from before `now_ms`.
    pub fn new(cluster: ClusterId, now_ms: u64) -> Self {
        let periods = Periods { since_ms: now_ms, periods: Vec::new() };
        Self { cluster, any: periods.clone(), majority: periods }
    }

    /// What a node that starts in `cluster` knows. If it has joined since this was stored, its data is at most as old
    /// as that.
    pub fn at_start_in(self, cluster: ClusterId) -> Self {
        if cluster == self.cluster {
            return self;
        }
        Self::new(cluster, self.any.periods.last().map_or(self.any.since_ms, |(_, end_ms)| *end_ms))
    }

    /// Records that this node runs in `cluster` now. `has_written` is about the time since it last saw a majority.
    pub fn note_running(
        &mut self,
        cluster: ClusterId,
        now_ms: u64,
        (sees_majority, has_written): (bool, bool),
        retention: Retention,
    ) {
        if cluster != self.cluster {
            *self = Self::new(cluster, now_ms);
        }
        if sees_majority || has_written {
            self.any.add(&[(now_ms, now_ms)], retention);
        }
        if sees_majority {
            self.majority.add(&[(now_ms, now_ms)], retention);
        }
    }

    /// Takes in what another member knows. If this node has missed deletions that are forgotten by now, nothing
    /// changes, and the error says how many milliseconds ago its absence began.
    pub fn merge(&mut self, theirs: &Self, now_ms: u64, retention: Retention) -> Result<(), u64> {
        if theirs.cluster != self.cluster {
            return Ok(());
        }
        let missed = [(&self.any, &theirs.any), (&self.majority, &theirs.majority)]
            .map(|(ours, theirs)| ours.first_missed_ms(theirs, retention));
        let ago_ms = missed.into_iter().flatten().min().map_or(0, |begin_ms| now_ms.saturating_sub(begin_ms));
        if ago_ms > retention.keep_ms {
            return Err(ago_ms);
        }

        self.any.add(&theirs.any.periods, retention);
        self.majority.add(&theirs.majority.periods, retention);
        Ok(())
    }

    /// As [`Self::merge`], but only what a majority has done counts. So a node that once served alone cannot make all
    /// others outdated.
    #[doc(hidden)]
    pub fn merge_majority(&mut self, theirs: &Self, now_ms: u64, retention: Retention) -> Result<(), u64> {
        self.merge(&Self { any: theirs.majority.clone(), ..theirs.clone() }, now_ms, retention)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 86_400_000;
    const TEN_DAYS: Retention = Retention { keep_ms: 10 * DAY_MS };
    const CLUSTER: ClusterId = ClusterId([1; 16]);

    fn ms(day: f64) -> u64 {
        (day * DAY_MS as f64) as u64
    }

    /// A node that ran from one day to another, with or without a majority.
    fn ran(runs: &[(f64, f64, bool)]) -> Uptime {
        let mut uptime = Uptime::new(CLUSTER, ms(runs[0].0));
        for (from, to, sees_majority) in runs {
            for now_ms in (ms(*from)..=ms(*to)).step_by(TEN_DAYS.store_every_ms() as usize) {
                uptime.note_running(CLUSTER, now_ms, (*sees_majority, true), TEN_DAYS);
            }
        }
        uptime
    }

    fn may_return(node: &Uptime, other: &Uptime, day: f64) -> bool {
        node.clone().merge(other, ms(day), TEN_DAYS).is_ok()
    }

    #[test]
    fn absence_is_limited() {
        let always = ran(&[(0.0, 12.0, true)]);
        assert!(may_return(&ran(&[(0.0, 2.1, true)]), &always, 12.0));
        assert!(!may_return(&ran(&[(0.0, 1.9, true)]), &always, 12.0));
        assert!(may_return(&ran(&[(12.0, 12.0, false)]), &always, 12.0), "a new or rebuilt node");

        let cut_off = ran(&[(0.0, 1.0, true), (1.0, 12.0, false)]);
        assert!(!may_return(&cut_off, &always, 12.0) && may_return(&always, &cut_off, 12.0));
    }

    #[test]
    fn cluster_starts_after_a_month_off() {
        // The first node was stopped half an hour before the others, and starts a day after them.
        let (first, others) = (ran(&[(0.0, 5.0, true)]), ran(&[(0.0, 5.02, true), (35.0, 36.0, true)]));
        assert!(may_return(&first, &others, 36.0) && may_return(&others, &first, 36.0));
        assert!(!may_return(&ran(&[(0.0, 4.0, true)]), &others, 36.0), "it missed the last day");
    }

    #[test]
    fn lone_node_counts_only_if_it_writes() {
        let off = ran(&[(0.0, 5.0, true)]);
        for has_written in [false, true] {
            let mut lone = off.clone();
            for now_ms in (ms(7.0)..ms(8.0)).step_by(60_000) {
                lone.note_running(CLUSTER, now_ms, (false, has_written), TEN_DAYS);
            }
            assert_eq!(may_return(&off, &lone, 35.0), !has_written);
        }
    }

    #[test]
    fn a_node_that_served_alone_does_not_outdate_the_majority() {
        let mut majority = ran(&[(0.0, 1.0, true), (2.0, 12.0, true)]);
        let mut lone = ran(&[(0.0, 1.0, true), (1.0, 2.0, false)]);
        assert_eq!(majority.merge_majority(&lone, ms(12.5), TEN_DAYS), Ok(()));
        assert!(lone.merge_majority(&majority, ms(12.5), TEN_DAYS).is_err());
    }

    #[test]
    fn absence_that_was_made_up_is_forgotten() {
        let mut node = ran(&[(0.0, 1.0, true), (8.0, 30.0, true)]);
        node.merge(&ran(&[(0.0, 8.0, true)]), ms(8.0), TEN_DAYS).unwrap();
        assert!(may_return(&node, &ran(&[(0.0, 30.0, true)]), 30.0));
    }

    #[test]
    fn dropped_periods_are_not_missed() {
        let days: Vec<_> = (0..100).map(|day| (f64::from(day), f64::from(day) + 0.5, true)).collect();
        let node = ran(&days);
        assert_eq!(node.any.periods.len(), PERIODS_MAX);
        assert!(may_return(&node, &ran(&days[..50]), 100.0));
    }
}
