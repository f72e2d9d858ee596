//! Brings the entries of a backup back into a set or map.
//!
//! An entry with an empty path notes the *period* whose updates have returned, as two times of 8 bytes. Readers ignore
//! it. A delete or a rollback removes it together with those entries, so they can return again.

use super::{Entries, Entry, counted, sum_of, take_fixed, take_while};
use crate::datatype::history;
use crate::object::Object;
use ringwork_core::ids::Dot;
use ringwork_core::mutant::{Mutant, planted};

/// The times between which the updates of a value were made.
#[derive(Clone, Copy)]
pub(in crate::datatype) struct Period {
    from: u64,
    through: u64,
}

impl<'a> Entries<'a> {
    fn recovered_periods(&self) -> impl Iterator<Item = Period> {
        self.entries.iter().take_while(|entry| entry.path.is_empty()).filter_map(|entry| {
            let mut times = &*entry.data;
            Some(Period { from: take_fixed(&mut times)?, through: take_fixed(&mut times)? })
        })
    }

    /// The period of these entries, which are those of `object`.
    pub(in crate::datatype) fn period(&self, object: &Object) -> Period {
        let from =
            self.recovered_periods().map(|period| period.from).fold(history::start(object).0, u64::min);
        Period { from, through: object.latest().0 }
    }

    /// Whether a backup of this period has more than has returned so far, and would count nothing twice.
    pub(in crate::datatype) fn can_take(&self, saved: Period) -> bool {
        let fits = |has: Period| {
            let is_apart = saved.through < has.from || has.through < saved.from;
            is_apart || has.from == saved.from && has.through < saved.through
        };
        self.recovered_periods().all(fits) || planted(Mutant::UndeleteTwice)
    }

    /// Adds the entries of the earlier state `saved` that this one lacks, as one new entry for each path.
    pub(in crate::datatype) fn with_lost(mut self, mut saved: Self, period: Period, dot: Dot) -> Self {
        let is_here = |entry: &Entry<'a>| {
            let mut rest = &self.entries[self.entries.partition_point(|own| own.path < entry.path)..];
            take_while(&mut rest, |path| path == entry.path).iter().any(|own| own.includes(entry))
        };
        saved.entries.retain(|entry| !entry.path.is_empty() && !is_here(entry));

        // A request counts once. So no counter gets the values of two runs, or of two backups that begin alike.
        let write = if planted(Mutant::UndeleteTwice) { dot.actor.0 } else { !period.from };
        let times = [period.from, period.through].map(u64::to_be_bytes).concat();
        saved.entries.insert(0, Entry { path: &[], dot, data: times.into(), write });

        let returns = |path| saved.entries.binary_search_by_key(&path, |entry| entry.path).is_ok();
        self.entries.retain(|own| own.write != write || !returns(own.path));

        for same in saved.entries.chunk_by(|one, next| one.path == next.path) {
            // A register keeps its time, so a later assignment still wins.
            let latest = || same.iter().map(|entry| &entry.data).max().cloned().unwrap_or_default();
            let data = if same[0].is_counter() { counted(1, sum_of(same)) } else { latest() };
            self.entries.push(Entry { path: same[0].path, dot, data, write });
        }
        self.entries.sort();
        self
    }
}
