//! What a leader knows of the rows that it has to remove later. To search for each receipt would fill the store's cache
//! with rows that nobody reads again.

use crate::store::rows::{self, CALL_RECEIPT, EXPIRY, MESSAGE_RECEIPT};
use bytes::Bytes;
use ringwork_core::module::call_id::CallId;
use std::collections::{BTreeMap, BTreeSet};

/// Further receipts of calls are searched for.
const LISTED_MAX: usize = 16_384;

#[derive(Default)]
pub(super) struct Expiring {
    listed: BTreeSet<CallId>,
    /// The last row of each kind that is not listed.
    last_unlisted: BTreeMap<u8, Bytes>,
}

impl Expiring {
    /// Notes a row that this leader writes.
    pub(super) fn add(&mut self, row: &Bytes) {
        match row.first() {
            Some(&CALL_RECEIPT) if self.listed.len() < LISTED_MAX => self.listed.extend(rows::id_of(row)),
            Some(&(CALL_RECEIPT | MESSAGE_RECEIPT | EXPIRY)) => self.add_unlisted(row),
            _ => {}
        }
    }

    pub(super) fn add_unlisted(&mut self, row: &Bytes) {
        let last = self.last_unlisted.entry(row[0]).or_default();
        if *last < *row {
            *last = row.clone();
        }
    }

    /// Whether a receipt above the horizon may exist. Most calls are no repeats, and this saves them a search.
    pub(super) fn may_have(&self, row: &Bytes) -> bool {
        self.last_unlisted.get(&row[0]).is_some_and(|last| row <= last)
            || rows::id_of(row).is_none_or(|id| self.listed.contains(&id))
    }

    /// Takes the rows between `horizon` and `end`, which are of one kind. `None` if the store has to be searched.
    pub(super) fn take(&mut self, horizon: &Bytes, end: &Bytes, most: usize) -> Option<Vec<Bytes>> {
        let kind = end[0];
        let mut pop = |is_due: &dyn Fn(&Bytes) -> bool| {
            let row = rows::call_receipt(*self.listed.first().filter(|_| kind == CALL_RECEIPT)?);
            is_due(&row).then(|| self.listed.pop_first()).map(|_| row)
        };

        // A search has found these.
        while pop(&|row| row <= horizon).is_some() {}

        let is_listed = self.last_unlisted.get(&kind).is_none_or(|last| last <= horizon);
        is_listed.then(|| std::iter::from_fn(|| pop(&|row| row < end)).take(most).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unlisted_rows_are_searched_for() {
        let row = |time: usize| rows::at_time(CALL_RECEIPT, time as u64, &[0; 8]);
        let mut expiring = Expiring::default();
        (1..=LISTED_MAX).for_each(|time| expiring.add(&row(time)));
        assert_eq!(expiring.take(&row(0), &row(3), 10), Some(vec![row(1), row(2)]));

        (1..=3).for_each(|more| expiring.add(&row(LISTED_MAX + more)));
        assert_eq!(expiring.take(&row(9), &row(20), 10), None);

        expiring.add(&row(LISTED_MAX + 4));
        assert_eq!(
            expiring.take(&row(LISTED_MAX + 3), &row(usize::MAX), 10),
            Some(vec![row(LISTED_MAX + 4)])
        );
    }
}
