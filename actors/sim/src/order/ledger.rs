//! The history of one key, and what a read of it may return. One client makes all requests for a key, one after the
//! other, so their order is known. A request without an answer may take effect at any later time, or never.

use std::collections::BTreeSet;

/// How a write or removal ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Ended {
    /// It was acknowledged.
    Done,
    /// Nothing was done.
    Refused,
    /// It may have been done, or may still be.
    Unknown,
}

/// What a read says about the writes since the last removal. Report what the module stores, and leave out the rest:
/// `Observed::default().last(value).count(edits)`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Observed(pub(super) Vec<Fact>);

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Fact {
    First(Option<u64>),
    Last(Option<u64>),
    All(BTreeSet<u64>),
    Count(u64),
    /// A condition that does not hold yet.
    Pending(&'static str),
}

impl Observed {
    fn with(mut self, fact: Fact) -> Self {
        self.0.push(fact);
        self
    }

    /// The number of the first write; `None` if there is none.
    pub fn first(self, number: Option<u64>) -> Self {
        self.with(Fact::First(number))
    }

    /// The number of the last write; `None` if there is none.
    pub fn last(self, number: Option<u64>) -> Self {
        self.with(Fact::Last(number))
    }

    /// The numbers of all writes.
    pub fn all(self, numbers: impl IntoIterator<Item = u64>) -> Self {
        self.with(Fact::All(numbers.into_iter().collect()))
    }

    /// How many writes there were.
    pub fn count(self, writes: u64) -> Self {
        self.with(Fact::Count(writes))
    }

    /// A condition that must hold in the end, such as that every message has arrived. The check of contention waits
    /// for it when the faults are over.
    pub fn finally(self, holds: bool, what: &'static str) -> Self {
        if holds { self } else { self.with(Fact::Pending(what)) }
    }
}

/// The writes to a key that has one client.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// Acknowledged writes since the last acknowledged removal. Numbers rise with time.
    done: BTreeSet<u64>,
    /// All writes without an answer.
    unknown: BTreeSet<u64>,
    /// A removal had no answer.
    may_be_removed: bool,
}

impl Ledger {
    pub(super) fn wrote(&mut self, number: u64, ended: Ended) {
        match ended {
            Ended::Done => _ = self.done.insert(number),
            Ended::Unknown => _ = self.unknown.insert(number),
            Ended::Refused => {}
        }
    }

    pub(super) fn removed(&mut self, ended: Ended) {
        match ended {
            Ended::Done => self.done.clear(),
            Ended::Unknown => self.may_be_removed = true,
            Ended::Refused => {}
        }
    }

    /// Whether only one result of a read is right.
    pub(super) fn is_certain(&self) -> bool {
        self.unknown.is_empty() && !self.may_be_removed
    }

    /// Whether a read may return this now.
    pub(super) fn allows(&self, observed: &Observed) -> bool {
        let possible = |number: &u64| self.done.contains(number) || self.unknown.contains(number);
        let is = |found: &Option<u64>, expected: Option<&u64>| {
            found.as_ref() == expected
                || found.is_some_and(|number| self.unknown.contains(&number))
                || self.may_be_removed && found.as_ref().is_none_or(possible)
        };
        let least = if self.may_be_removed { 0 } else { self.done.len() };

        observed.0.iter().all(|fact| match fact {
            Fact::Pending(_) => true,
            Fact::First(found) => is(found, self.done.first()),
            Fact::Last(found) => is(found, self.done.last()),
            Fact::All(found) => found.iter().all(possible) && (least == 0 || found.is_superset(&self.done)),
            Fact::Count(found) => (least..=self.done.len() + self.unknown.len()).contains(&(*found as usize)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_lost_doubled_and_overtaken_writes() {
        let (mut ledger, read) = (Ledger::default(), Observed::default);
        ledger.wrote(1, Ended::Done);
        ledger.removed(Ended::Done);
        ledger.wrote(2, Ended::Done);
        ledger.wrote(3, Ended::Done);
        ledger.wrote(4, Ended::Refused);

        assert!(ledger.allows(&read().first(Some(2)).last(Some(3)).all([2, 3]).count(2)));
        let values = [None, Some(2), Some(4)].map(|number| read().last(number));
        let others =
            [read().first(Some(1)), read().all([3]), read().all([1, 2, 3]), read().count(1), read().count(3)];
        for wrong in values.iter().chain(&others) {
            assert!(!ledger.allows(wrong), "{wrong:?}");
        }

        ledger.wrote(5, Ended::Unknown);
        assert!(ledger.allows(&read().last(Some(5)).count(3)) && ledger.allows(&read().last(Some(3))));
        ledger.removed(Ended::Unknown);
        assert!(ledger.allows(&read().last(None).all([])) && !ledger.allows(&read().last(Some(1))));
    }
}
