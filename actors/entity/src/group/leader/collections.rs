//! Stores what a call has changed in its collections, and removes the rows of those that its state no longer has.

use super::Leader;
use super::mode::Work;
use crate::call::collection::Handle;
use crate::call::collection::scope::Collected;
use crate::call::protocol::{Call, Replacement, Staged};
use crate::error::EntityError;
use crate::store::rows::{self, Address, Collections, ELEMENT, EXPIRY, GARBAGE, join};
use crate::store::view::Changes;
use bytes::Bytes;
use ringwork_core::knobs;
use ringwork_core::module::store::KeyRange;
use ringwork_core::wire::{codec, stored};
use std::ops::Bound;

/// One step of the sweep passes so much, and so many collections.
const SWEPT_KIB: usize = 128;
const SWEPT_COLLECTIONS_MAX: usize = 64;
/// Smaller keys are not listed by their size.
const LISTED_BYTES_MIN: u64 = 64 * 1024;

/// Rounds down to five bits, so that few calls have to move their key in the list.
fn listed_size(bytes: u64) -> Option<u64> {
    (bytes >= LISTED_BYTES_MIN).then(|| bytes & u64::MAX << (bytes.ilog2() - 4))
}

impl Leader {
    /// Updates the key's list of collections for its new state. It looks at the encoded state, because that also has
    /// the fields that this program does not know.
    pub(super) fn list_collections(
        &self,
        address: &Address,
        state: &[u8],
        created: &[u64],
        changes: &mut Changes,
    ) -> Result<(), EntityError> {
        if !created.is_empty() {
            self.require_upgrade("collections")?;
        }
        let before: Collections = self.pending.read(&address.collections())?.unwrap_or_default();
        let mut known = [&before.ids, created].concat();
        known.sort_unstable();

        let (mut ids, mut bytes) = (Vec::new(), state.len() as u64);
        for (_, handle) in
            Handle::find_in(state).filter(|(_, handle)| known.binary_search(&handle.id).is_ok())
        {
            ids.push(handle.id);
            bytes = bytes.saturating_add(handle.bytes);
        }
        ids.sort_unstable();
        if created.iter().any(|id| ids.binary_search(id).is_err()) {
            let why = "a `Map` or `Log` must be serialized as a plain part of the state";
            return Err(EntityError::Failed(why.to_owned()));
        }

        let after = Collections { listed_bytes: listed_size(bytes).filter(|_| !ids.is_empty()), ids };
        if after != before {
            let dropped = before.ids.iter().filter(|id| after.ids.binary_search(id).is_err());
            changes.extend(dropped.map(|id| (address.garbage(*id), Some(Bytes::new()))));
            changes.extend(before.listed_bytes.map(|bytes| (address.size(bytes), None)));
            changes.extend(after.listed_bytes.map(|bytes| (address.size(bytes), Some(Bytes::new()))));
            changes.insert(
                address.collections(),
                Some(stored(&after)?.into()).filter(|_| !after.ids.is_empty()),
            );
        }
        Ok(())
    }

    /// Converted elements may be too many for one entry, so they go ahead. They count as garbage until the entry with
    /// `changes` is committed.
    pub(super) fn write_elements(&mut self, address: &Address, collected: Collected, changes: &mut Changes) {
        if !collected.converted.is_empty() {
            let marks = collected.created.iter().map(|id| address.garbage(*id));
            changes.extend(marks.clone().map(|mark| (mark, None)));
            for row in marks.map(|mark| (mark, Some(Bytes::new()))).chain(collected.converted) {
                self.pending.write([row].into());
            }
        }
        changes.extend(collected.rows);
    }

    /// Whether the key has the collection of this mark.
    pub(super) fn is_listed(&self, address: &Address, mark: &[u8]) -> Result<bool, EntityError> {
        let listed: Collections = self.pending.read(&address.collections())?.unwrap_or_default();
        Ok(listed.ids.iter().any(|id| address.garbage(*id) == mark))
    }

    fn require_staged(
        &self,
        address: &Address,
        collection: u64,
        deadline_ms: u64,
    ) -> Result<(), EntityError> {
        let expiry = self.pending.get(&rows::at_time(EXPIRY, deadline_ms, &address.garbage(collection)))?;
        expiry.map(drop).ok_or_else(|| {
            EntityError::Wrong("the repair of this key has taken too long, or a clock is wrong".to_owned())
        })
    }

    pub(super) fn stage(&mut self, staged: Staged) -> Result<(), EntityError> {
        let Staged { address, collection, deadline_ms, is_first, elements } = staged;
        self.check(Work::Write)?;

        // Calls may have changed it since this request first came.
        let mark = address.garbage(collection);
        if self.is_listed(&address, &mark)? {
            return Ok(());
        }

        if is_first && self.now_ms() < deadline_ms {
            self.pending.write([(rows::at_time(EXPIRY, deadline_ms, &mark), Some(Bytes::new()))].into());
        }
        self.require_staged(&address, collection, deadline_ms)?;
        self.pending.write(
            elements
                .into_iter()
                .map(|(key, value)| (address.element(collection, &key), Some(value.0)))
                .collect(),
        );
        Ok(())
    }

    pub(super) fn check_replacement(&self, call: &Call) -> Result<(), EntityError> {
        let Replacement { collections, deadline_ms, .. } = codec::decode(&call.arguments)?;
        collections.into_iter().try_for_each(|id| self.require_staged(&call.address, id, deadline_ms))
    }

    pub(super) fn note_garbage(&mut self, mark: &Bytes) {
        self.garbage_from = self.garbage_from.take().into_iter().chain([mark.clone()]).min();
    }

    /// Removes the next rows of dropped collections. The value of a mark says how far that has come.
    pub(super) fn sweep_garbage(&mut self) -> Result<(), EntityError> {
        let Some(from) = self.garbage_from.clone() else { return Ok(()) };
        let marks =
            self.pending.stored.keys(&rows::between(from, join(&[&[GARBAGE + 1]])), SWEPT_COLLECTIONS_MAX)?;
        self.garbage_from = marks.first().cloned();

        let mut bytes_left = knobs::bound("KiB of swept elements", SWEPT_KIB) * 1024;
        for mark in marks {
            // The last step is still under way, or the collection is being converted.
            if self.pending.unstored(&mark).is_some() || bytes_left == 0 {
                break;
            }

            let prefix = join(&[&[ELEMENT], &mark[1..]]);
            let first = self.pending.get(&mark)?.unwrap_or_default().max(prefix.clone());
            let range = KeyRange { start: Bound::Included(first), ..KeyRange::prefix(&prefix) };
            let page = self.pending.stored.page(&range, bytes_left)?;
            bytes_left =
                bytes_left.saturating_sub(page.rows.iter().map(|(row, it)| row.len() + it.len()).sum());

            let removals = page.rows.into_iter().map(|(row, _)| (row.0, None));
            self.pending.write(removals.chain([(mark, page.next.map(|next| next.0))]).collect());
        }
        Ok(())
    }
}
