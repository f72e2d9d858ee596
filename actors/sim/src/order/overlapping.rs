//! The history of a key with many clients, and what a read of it may return. Requests overlap, so a read must have what
//! was acknowledged before it began, and may have what has begun before it ended.

use super::ledger::{Ended, Fact, Observed};
use std::collections::{BTreeMap, BTreeSet};

/// The attempts to write one number, or to take it back.
#[derive(Clone, Copy, Default)]
struct Attempts {
    /// Those that have begun, and were not refused.
    unrefused: u32,
    /// When the first one was acknowledged.
    done_at: Option<u64>,
}

/// A request.
#[derive(Clone, Copy, Debug)]
pub(super) enum Request {
    Write(u64),
    TakeBack(u64),
}

/// The writes to a key that has many clients.
#[derive(Default)]
pub(super) struct Overlapping {
    /// For each number, its write and its removal.
    numbers: BTreeMap<u64, [Attempts; 2]>,
    /// The number of acknowledgements so far. It is the clock of this history.
    pub(super) now: u64,
}

impl Overlapping {
    fn attempts(&mut self, request: Request) -> &mut Attempts {
        let (Request::Write(number) | Request::TakeBack(number)) = request;
        &mut self.numbers.entry(number).or_default()[usize::from(matches!(request, Request::TakeBack(_)))]
    }

    pub(super) fn begin(&mut self, request: Request) {
        self.attempts(request).unrefused += 1;
    }

    pub(super) fn end(&mut self, request: Request, ended: Ended) {
        self.now += u64::from(ended == Ended::Done);
        let (now, attempts) = (self.now, self.attempts(request));
        match ended {
            Ended::Done => _ = attempts.done_at.get_or_insert(now),
            Ended::Refused => attempts.unrefused -= 1,
            Ended::Unknown => {}
        }
    }

    /// What is wrong with a read that ends now, and must have what was acknowledged until `begun`.
    pub(super) fn fault_of(&self, observed: &Observed, begun: u64) -> Option<String> {
        let is_done = |attempts: &Attempts| attempts.done_at.is_some_and(|done_at| done_at <= begun);
        let those = |holds: &dyn Fn(&[Attempts; 2]) -> bool| -> BTreeSet<u64> {
            self.numbers.iter().filter(|(_, both)| holds(both)).map(|(number, _)| *number).collect()
        };
        let certain = those(&|[write, removal]| is_done(write) && removal.unrefused == 0);
        let possible = those(&|[write, removal]| write.unrefused > 0 && !is_done(removal));
        let is_written = |number| self.numbers.get(number).is_some_and(|[write, _]| write.unrefused > 0);

        observed.0.iter().find_map(|fact| match fact {
            Fact::Count(count) if !(certain.len()..=possible.len()).contains(&(*count as usize)) => {
                Some(format!("counts {count}, not {} to {}", certain.len(), possible.len()))
            }
            Fact::All(all) if !all.is_superset(&certain) => Some(format!("lacks {:?}", &certain - all)),
            Fact::All(all) if !all.is_subset(&possible) => {
                Some(format!("must not have {:?}", all - &possible))
            }
            Fact::First(None) | Fact::Last(None) if !certain.is_empty() => Some("is empty".to_owned()),
            Fact::First(Some(number)) | Fact::Last(Some(number)) if !is_written(number) => {
                Some(format!("must not have {number}"))
            }
            _ => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_lost_doubled_and_returned_writes() {
        let (mut history, read) = (Overlapping::default(), Observed::default);
        let writes =
            (1..).map(Request::Write).zip([Ended::Done, Ended::Done, Ended::Unknown, Ended::Refused]);
        for (request, ended) in writes.chain([(Request::TakeBack(1), Ended::Done)]) {
            history.begin(request);
            history.end(request, ended);
        }

        assert_eq!(history.fault_of(&read().all([2]).all([2, 3]).count(1).count(2), history.now), None);
        assert_eq!(history.fault_of(&read().all([1]), 1), None, "it began early");
        for wrong in
            [read().all([3]), read().all([1, 2]), read().count(0), read().count(3), read().last(Some(4))]
        {
            assert!(history.fault_of(&wrong, history.now).is_some(), "{wrong:?}");
        }
    }
}
