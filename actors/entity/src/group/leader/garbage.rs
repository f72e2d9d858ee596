//! Removes the rows of collections that their keys no longer have. Each such collection has a mark, whose value says
//! how far its removal has come.

use super::scheduler::{BackgroundWork, OwnCall, Step};
use crate::error::EntityError;
use crate::store::rows::{self, ELEMENT, GARBAGE, join};
use bytes::Bytes;
use ringwork_core::knobs;
use ringwork_core::module::store::KeyRange;
use std::ops::Bound;

/// One step passes so much, and so many collections.
const SWEPT_KIB: usize = 128;
const SWEPT_COLLECTIONS_MAX: usize = 64;

pub(super) struct Garbage {
    /// No mark is before this row; `None` if there is none at all.
    first_mark: Option<Bytes>,
}

impl Garbage {
    pub(super) fn new() -> Self {
        Self { first_mark: Some(Bytes::from_static(&[GARBAGE])) }
    }
}

impl BackgroundWork for Garbage {
    fn subject(&self) -> &'static str {
        "collections"
    }

    fn has_work(&self) -> bool {
        self.first_mark.is_some()
    }

    fn note_stored(&mut self, row: &Bytes) -> bool {
        if row.first() == Some(&GARBAGE) {
            self.first_mark = self.first_mark.take().into_iter().chain([row.clone()]).min();
        }
        false
    }

    fn step(&mut self, step: &mut Step<'_>) -> Result<Option<OwnCall>, EntityError> {
        let pending = &mut step.group.pending;
        let Some(from) = self.first_mark.clone() else { return Ok(None) };
        debug_assert_eq!(from.first(), Some(&GARBAGE), "the search would find other rows");

        let marks =
            pending.stored.keys(&rows::between(from, join(&[&[GARBAGE + 1]])), SWEPT_COLLECTIONS_MAX)?;
        self.first_mark = marks.first().cloned();

        let mut bytes_left = knobs::bound("KiB of swept elements", SWEPT_KIB) * 1024;
        for mark in marks {
            // The last step is still under way, or the collection is being converted.
            if pending.unstored(&mark).is_some() || bytes_left == 0 {
                break;
            }

            let prefix = join(&[&[ELEMENT], &mark[1..]]);
            let first = pending.get(&mark)?.unwrap_or_default().max(prefix.clone());
            let range = KeyRange { start: Bound::Included(first), ..KeyRange::prefix(&prefix) };
            let page = pending.stored.page(&range, bytes_left)?;
            bytes_left =
                bytes_left.saturating_sub(page.rows.iter().map(|(row, it)| row.len() + it.len()).sum());

            let removals = page.rows.into_iter().map(|(row, _)| (row.0, None));
            pending.write(removals.chain([(mark, page.next.map(|next| next.0))]).collect());
        }
        Ok(None)
    }
}
