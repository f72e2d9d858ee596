//! The number of copies of a cluster, and the steps by which it is raised while requests go on. The next step begins
//! when all members have completed this one, so no two of them are more than one step apart. A read of one step must
//! meet the writes of the steps before and after it.

use crate::limits::N_VAL_MAX;
use crate::routing::quorum::{Count, Rules};
use serde::{Deserialize, Serialize};

/// How far a raise has come.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Step {
    /// Writes go to the new replicas, too. A member has completed it when its earlier writes have ended.
    Writing,
    /// Each partition fetches the older items of which it is a new replica.
    Filling,
    /// Reads use the new replicas. Writes still wait for enough of the old ones.
    Reading,
    /// No raise is under way.
    Done,
}

/// The number of copies. Of two values the greater one is the later.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Copies {
    /// The replicas that get each write.
    pub written: usize,
    /// How far the last raise has come.
    pub step: Step,
    /// The number before a raise that is under way.
    pub before: usize,
}

impl Copies {
    /// A number that does not change now.
    pub fn of(count: usize) -> Self {
        Self { written: count, step: Step::Done, before: count }
    }

    /// Whether a node can have made this value.
    pub fn is_valid(self) -> bool {
        (1..=self.written).contains(&self.before) && self.written <= N_VAL_MAX
    }

    /// The replicas that have all data, and are read.
    pub fn readable(self) -> usize {
        if self.step >= Step::Reading { self.written } else { self.before }
    }

    /// What follows when all members have completed this step. `wanted` is the lowest of their settings.
    pub fn next(self, wanted: usize) -> Self {
        match self.step {
            Step::Writing => Self { step: Step::Filling, ..self },
            Step::Filling => Self { step: Step::Reading, ..self },
            Step::Reading => Self::of(self.written),
            Step::Done if wanted > self.written => Self { written: wanted, step: Step::Writing, ..self },
            Step::Done => self,
        }
    }

    /// How many of the written replicas include a majority of the old ones, and of all.
    pub fn majority(self) -> usize {
        Count::Quorum.of(self.before) + self.written - self.before
    }

    /// The rules of a write during a raise. Any of its confirmations may be from a new replica, so it waits for more.
    pub fn widen(self, rules: Rules) -> Rules {
        if rules.n < self.before || rules.n > self.written {
            return rules;
        }

        let added = self.written - self.before;
        let widen = |count: usize| match count {
            0 => 0,
            _ if rules.n == self.before => count + added,
            _ => (count + self.written - rules.n).max(self.majority().min(count + added)),
        };
        Rules { n: self.written, w: widen(rules.w), dw: widen(rules.dw), pw: widen(rules.pw), ..rules }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routing::quorum::{QuorumDefaults, QuorumOptions};

    #[test]
    fn reads_meet_the_writes_of_the_neighbouring_steps() {
        let rules = |copies: Copies| {
            QuorumOptions::default().resolve(&QuorumDefaults::of(copies.readable())).unwrap()
        };

        for (from, to) in (1..=N_VAL_MAX).flat_map(|to| (1..to).map(move |from| (from, to))) {
            let mut step = Copies::of(from);
            while step != Copies::of(to) {
                let next = step.next(to);
                assert!(next > step && next.is_valid());

                for (reader, writer) in [(step, step), (step, next), (next, step)] {
                    let read = rules(reader);
                    let write = writer.widen(rules(writer));
                    assert!(write.w <= write.n && read.n <= write.n, "{reader:?} {writer:?}");
                    assert!(read.r > write.n - write.w, "{reader:?} can miss a write of {writer:?}");
                }
                step = next;
            }
        }
    }
}
