//! The additions of a counter that had a client's key. On two sides of a split network, two vnodes can each count the
//! same one. So a value lists those whose keys it remembers. When such values meet, the addition with the smallest id
//! stays, and each of the others gets an entry that takes it back.

use super::Counter;
use crate::content::Content;
use crate::operation::Operation;
use ringwork_core::ids::{Dot, ReplicaId};
use std::collections::BTreeSet;

/// The metadata entry with the list. Each addition has its key, id and amount, in 16 hexadecimal digits each.
pub(crate) const ADDITIONS: &str = "\0c";

/// A counter with this many entries gets no more for single keys, because entries stay for good.
const ENTRIES_MAX: usize = 256;

/// Sorts by key, then by id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Addition {
    key: u64,
    id: u64,
    amount: i64,
}

/// The additions with a key that one or several values list.
#[derive(Default)]
pub(crate) struct KeyedAdditions(BTreeSet<Addition>);

/// The id of an addition. It differs from the name of the request, which can be that of an entry.
fn id_of(operation: &Operation) -> u64 {
    operation.name.rotate_left(1)
}

impl KeyedAdditions {
    /// Joins the lists of these values.
    pub(crate) fn of<'a>(contents: impl Iterator<Item = &'a Content>) -> Self {
        let parse = |text: &[u8]| {
            let number =
                |at: usize| u64::from_str_radix(str::from_utf8(text.get(at..at + 16)?).ok()?, 16).ok();
            Some(Addition { key: number(0)?, id: number(16)?, amount: number(32)?.cast_signed() })
        };
        let lists = contents.filter_map(|content| content.metadata.get(ADDITIONS));
        Self(lists.flat_map(|list| list.as_bytes().chunks(48)).filter_map(parse).collect())
    }

    /// Adds the addition of a request, if that has a key.
    pub(crate) fn add(&mut self, operation: &Operation, amount: i64) {
        let id = id_of(operation);
        self.0.extend(operation.key.map(|key| Addition { key: key.bits(), id, amount }));
    }

    /// Counts an addition in an entry that is named after its key. Every vnode writes the same one, so that earlier
    /// releases, which do not know this list, also read it once. Returns false if it has done nothing.
    pub(crate) fn count_under_key(
        &mut self,
        counter: &mut Counter,
        operation: &Operation,
        amount: i64,
    ) -> bool {
        let Some(key) = operation.key.filter(|_| counter.0.len() < ENTRIES_MAX) else { return false };
        counter.add_once(amount, key.entry());
        self.0.insert(Addition { key: key.bits(), id: 0, amount });

        // A vnode of an earlier release may count the same request, and then cancels the request's entry. So that
        // entry is written, too, together with its correction.
        counter.add_once(amount, operation.entry());
        self.add(operation, amount);
        counter.join(&Counter(self.corrections().collect()));

        // If this vnode was asked first, others count the request in that entry alone, and it never has to count.
        if !operation.again {
            counter.cancel(operation.entry());
            counter.cancel(Dot { actor: ReplicaId(id_of(operation)), counter: 1 });
        }
        true
    }

    /// The entries that take back repeated additions, each with its sums. No vnode has their replica ids.
    pub(super) fn corrections(&self) -> impl Iterator<Item = (Dot, (u64, u64))> {
        let repeated = self.0.iter().zip(self.0.iter().skip(1)).filter(|(one, next)| one.key == next.key);
        repeated.map(|(_, Addition { id, amount, .. })| {
            let whole = amount.unsigned_abs();
            (Dot { actor: ReplicaId(*id), counter: 1 }, if *amount < 0 { (whole, 0) } else { (0, whole) })
        })
    }

    /// Stores the additions that count in a value, as far as it remembers their keys.
    pub(crate) fn store_in(self, content: &mut Content) {
        if self.0.is_empty() {
            return;
        }
        let mut keys: BTreeSet<u64> = content.remembered().map(|write| write.name()).collect();
        let counting = self.0.into_iter().filter(|addition| keys.remove(&addition.key));
        let list = counting.map(|Addition { key, id, amount }| format!("{key:016x}{id:016x}{amount:016x}"));
        content.metadata.insert(ADDITIONS.to_owned(), list.collect());
    }
}
