//! How far a sender has compared all its items with the target. A new feed knows nothing of earlier changes, so it
//! begins with a comparison. Later ones find what the target has lost.
//!
//! Jobs are compared after all other items, because a job must not arrive before the data of its call.

use crate::module::outbox;
use crate::module::store::KeyRange;
use crate::mutant::{Mutant, planted};
use crate::wire::blob::Blob;
use serde::{Deserialize, Serialize};
use std::ops::Bound;

const REPEATED_AFTER_MS: u64 = 24 * 3600 * 1000;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum Stage {
    Data,
    Jobs,
    Ended { at_ms: u64 },
}

/// The state of the latest comparison of one feed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Comparison {
    stage: Stage,
    /// The last key of this stage that the target has confirmed.
    after: Option<Blob>,
    is_first: bool,
}

/// Whether this is the key of a timer, message or effect.
pub fn is_job(key: &[u8]) -> bool {
    outbox::is_reserved(key)
}

impl Comparison {
    /// For a new feed.
    pub fn first() -> Self {
        let stage = if planted(Mutant::SkipComparisonOfNewFeed) { Stage::Jobs } else { Stage::Data };
        Self { stage, after: None, is_first: true }
    }

    /// For a feed whose last comparison has ended.
    pub fn again() -> Self {
        Self { stage: Stage::Data, after: None, is_first: false }
    }

    pub fn runs(&self) -> bool {
        !matches!(self.stage, Stage::Ended { .. })
    }

    /// Whether the target may lack items that are not marked.
    pub fn is_copying(&self) -> bool {
        self.is_first && self.runs()
    }

    /// Whether marked jobs are left to the last stage, which reads them anyway.
    pub fn postpones_jobs(&self) -> bool {
        self.is_first && self.stage == Stage::Data
    }

    /// Whether it is time for the daily comparison.
    pub fn is_outdated(&self, now_ms: u64) -> bool {
        matches!(self.stage, Stage::Ended { at_ms } if now_ms.abs_diff(at_ms) >= REPEATED_AFTER_MS)
    }

    /// The keys among which the next page is found.
    pub fn range(&self) -> KeyRange {
        let all = if self.stage == Stage::Jobs { outbox::reserved_keys() } else { KeyRange::all() };
        match &self.after {
            Some(after) => KeyRange { start: Bound::Excluded(after.0.clone()), ..all },
            None => all,
        }
    }

    /// Whether a key of that range belongs to this stage.
    pub fn includes(&self, key: &[u8]) -> bool {
        is_job(key) == (self.stage == Stage::Jobs)
    }

    /// The state after a page that ends with `last`, or with the range.
    pub fn advanced(&self, last: Option<Blob>, now_ms: u64) -> Self {
        debug_assert!(self.runs(), "only a running comparison has pages");
        let stage = match self.stage {
            stage if last.is_some() => stage,
            Stage::Data => Stage::Jobs,
            _ => Stage::Ended { at_ms: now_ms },
        };
        Self { stage, after: last, is_first: self.is_first }
    }
}

/// Decides which pages of a first comparison are sent without asking the target, because it has had nothing of the
/// pages before. So an empty target is rarely asked. The pages that are sent in vain are at most as many as were sent
/// before them.
#[derive(Clone, Copy, Default)]
pub struct Skipping {
    /// The pages since the last one of which the target has had an item.
    missing_pages: u64,
}

impl Skipping {
    pub fn skips_next(self) -> bool {
        !(self.missing_pages + 1).is_power_of_two()
    }

    /// The state after a page. One that was skipped counts as missing.
    pub fn after(self, was_missing: bool) -> Self {
        Self { missing_pages: if was_missing { self.missing_pages + 1 } else { 0 } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_missing_pages_cause_skips() {
        let mut skipping = Skipping::default();
        let asked = (0..18).filter(|page| {
            let skips = skipping.skips_next();
            skipping = skipping.after(skips || *page < 10);
            !skips
        });
        assert_eq!(Vec::from_iter(asked), [0, 1, 3, 7, 15, 16, 17]);
    }

    #[test]
    fn jobs_come_after_all_data() {
        let job = outbox::Starter::timer_name(b"ann", "close").unwrap().stored_key();
        let keys = [&b"ann"[..], &job, b"\xff\xff\xff"];

        let mut comparison = Comparison::first();
        let mut seen = Vec::new();
        while comparison.is_copying() {
            let next = keys.into_iter().find(|key| comparison.range().contains(key));
            seen.extend(next.filter(|key| comparison.includes(key)));
            comparison = comparison.advanced(next.map(Blob::from), 5);
        }

        assert_eq!(seen, [keys[0], keys[2], keys[1]]);
        assert!(!comparison.is_outdated(REPEATED_AFTER_MS) && comparison.is_outdated(REPEATED_AFTER_MS + 5));
    }
}
