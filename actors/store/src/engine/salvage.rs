//! Finds the rows of a damaged tree that are still right. A table is read from both ends up to its damage. Between
//! these, it may have replaced or removed any row of an older table, so those are left out, too.

use super::catalog::DiskTree;
use lsm_tree::table::filter::standard_bloom::Builder as Filter;
use lsm_tree::{AbstractTree, InternalValue, SeqNo, Table, UserKey};
use std::iter::Peekable;
use std::panic::{AssertUnwindSafe, catch_unwind};

enum Piece {
    Row(InternalValue),
    /// The keys from the previous piece, or from the first of these, through the second are unknown.
    Hole(UserKey, UserKey),
}

impl Piece {
    fn key(&self) -> &UserKey {
        match self {
            Self::Row(row) => &row.key.user_key,
            Self::Hole(first, _) => first,
        }
    }
}

/// `Err` for damage, on some kinds of which the engine panics.
fn read(next: impl FnOnce() -> Option<lsm_tree::Result<InternalValue>>) -> Result<Option<InternalValue>, ()> {
    catch_unwind(AssertUnwindSafe(next)).map_err(drop)?.transpose().map_err(drop)
}

/// Whether no read meets damage. If the file has a wrong checksum all the same, it has the content of another table.
pub(super) fn is_readable(table: &Table) -> bool {
    let is_found = |row: lsm_tree::Result<InternalValue>| {
        row.and_then(|row| table.get(&row.key.user_key, SeqNo::MAX, Filter::get_hash(&row.key.user_key)))
            .is_ok()
    };
    catch_unwind(AssertUnwindSafe(|| table.iter().all(is_found))).unwrap_or(false)
}

fn pieces(table: Table) -> impl Iterator<Item = Piece> {
    let mut forward = Some(table.iter());
    let mut last_key = None;
    let mut rest = Vec::new();

    std::iter::from_fn(move || {
        let Some(rows) = &mut forward else { return rest.pop().map(Piece::Row) };
        if let Ok(row) = read(|| rows.next()) {
            last_key = Some(row.as_ref()?.key.user_key.clone());
            return row.map(Piece::Row);
        }

        forward = None;
        let mut backward = table.iter();
        let is_unread = |row: &InternalValue| last_key.as_ref().is_none_or(|last| row.key.user_key > *last);
        rest.extend(std::iter::from_fn(|| read(|| backward.next_back()).ok()?).take_while(is_unread));

        // The first row behind the damage may be an older version of a key within it.
        let range = &table.metadata.key_range;
        let through = rest.last().map_or(range.max(), |row| &row.key.user_key).clone();
        rest.retain(|row| row.key.user_key != through);
        Some(Piece::Hole(last_key.take().unwrap_or_else(|| range.min().clone()), through))
    })
}

/// Tables whose keys do not overlap.
struct Run {
    pieces: Peekable<Box<dyn Iterator<Item = Piece>>>,
    unknown_through: Option<UserKey>,
}

impl Run {
    /// Passes a key. Returns `None` if the run has nothing about it, and `Some(None)` if that is unknown.
    fn pass(&mut self, key: &UserKey) -> Option<Option<InternalValue>> {
        let mut newest = None;
        while let Some(piece) = self.pieces.next_if(|piece| piece.key() == key) {
            match piece {
                Piece::Row(row) => _ = newest.get_or_insert(row),
                Piece::Hole(_, through) => self.unknown_through = Some(through),
            }
        }
        let is_unknown = self.unknown_through.as_ref().is_some_and(|through| key <= through);
        (newest.is_some() || is_unknown).then_some(newest)
    }
}

/// The rows whose latest value can be read, in the order of their keys.
pub(super) fn readable_rows(tree: &DiskTree) -> impl Iterator<Item = InternalValue> + use<> {
    let version = tree.tree.current_version();
    let newest_first = version.iter_levels().flat_map(|level| level.iter());
    let mut runs = Vec::from_iter(newest_first.map(|run| {
        let tables = Vec::from_iter(run.iter().cloned());
        let pieces: Box<dyn Iterator<Item = Piece>> = Box::new(tables.into_iter().flat_map(pieces));
        Run { pieces: pieces.peekable(), unknown_through: None }
    }));

    let keys = std::iter::from_fn(move || {
        let key = runs.iter_mut().filter_map(|run| run.pieces.peek().map(Piece::key)).min()?.clone();
        Some(runs.iter_mut().fold(None, |newer, run| {
            let own = run.pass(&key);
            newer.or(own)
        }))
    });
    keys.flatten().flatten().filter(|row| !row.is_tombstone())
}
