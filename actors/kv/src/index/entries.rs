//! The rows of secondary indexes in a vnode's keyspace. They are derived from the objects, written in the same turn,
//! and never sent to other replicas. This is the format on disk, so it must not change.
//!
//! | key | value |
//! |---|---|
//! | NUL `i`, index, term, key | layout (1), and a bit for each handling of conflicts in which readers see the entry |
//! | NUL `i`, index, the first 4062 bytes of a longer term and key, their SHA-1 | the same, then all of term and key |
//! | NUL `l`, index, key | release 0.1.1 has left out long entries of this object |
//! | NUL `w` | nothing; it is no longer read |
//! | NUL `x` | 1 if all objects have their rows; else 0 and the last name that has them |
//!
//! The highest of those bits says that a value of the object expires.
//!
//! The index is twelve bytes of a hash of type, bucket and name, so that the longest key still fits.

use crate::limits::INDEXED_BYTES_MAX;
use crate::object::{Conflicts, KvItem};
use crate::rows;
use bytes::Bytes;
use ringwork_core::limits::STORE_KEY_BYTES_MAX;
use ringwork_core::module::keyspace::{Keyspace, Read};
use ringwork_core::module::store::{Direction, Flow, KeyRange, StoreError};
use ringwork_core::mutant::{Mutant, planted};
use sha1::{Digest, Sha1};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

const ENTRY: u8 = b'i';
const LEFT_OUT: &[u8] = b"\0l";
const PROGRESS: &[u8] = b"\0x";
const BUILT: &[u8] = &[1];
const UNBUILT: &[u8] = &[0];
const LAYOUT: u8 = 1;
const MAY_EXPIRE: u8 = 0x80;
const HASH_BYTES: usize = 12;
/// The most bytes of term and key in the key of a row, with the two that end a term.
pub(super) const POSITION_BYTES_MAX: usize = INDEXED_BYTES_MAX + 2;
/// A longer entry is sorted by this many bytes, and then by its SHA-1.
pub(super) const SORTED_BYTES_MAX: usize = POSITION_BYTES_MAX - 20;
/// In the order of their bits.
const HANDLINGS: [Conflicts; 4] =
    [Conflicts::Siblings, Conflicts::Latest, Conflicts::Overwrite, Conflicts::First];
/// The objects and entries that one turn reads when it builds the indexes. That takes some milliseconds.
const BUILT_PER_TURN_MAX: usize = 1000;
const BUILT_BYTES_PER_TURN_MAX: usize = 4 * 1024 * 1024;
/// The pause between two such turns, so that requests are served in between.
pub(crate) const BUILD_PAUSE: Duration = Duration::from_millis(50);

const _: () = assert!(2 + HASH_BYTES + POSITION_BYTES_MAX <= STORE_KEY_BYTES_MAX);

/// How the rows of an index begin. `bucket` is the common prefix of the bucket's names.
pub(super) fn prefix(bucket: &[u8], index: &str) -> Vec<u8> {
    [&[0, ENTRY], &Sha1::new().chain_update(bucket).chain_update(index).finalize()[..HASH_BYTES]].concat()
}

fn bit(conflicts: Conflicts) -> u8 {
    1 << HANDLINGS.iter().position(|known| *known == conflicts).unwrap_or_default()
}

/// Whether readers of a bucket see the entry with this value. As in lists of keys, an unknown layout counts as seen.
pub(super) fn is_shown(value: &[u8], conflicts: Conflicts) -> bool {
    !matches!(value, [LAYOUT, bits, ..] if bits & bit(conflicts) == 0)
}

/// Whether the entry with this value is of an object with a value that expires.
pub(super) fn may_expire(value: &[u8]) -> bool {
    matches!(value, [LAYOUT, bits, ..] if bits & MAY_EXPIRE != 0)
}

/// Whether an object has the entry with this key, and readers of its bucket see it.
pub(super) fn has_shown(item: Option<&KvItem>, row: &[u8], conflicts: Conflicts) -> bool {
    rows_of(item).get(row).is_some_and(|value| is_shown(value, conflicts))
}

/// The term and key in the value of a long entry. Empty for other entries.
pub(super) fn long_entry(value: &[u8]) -> &[u8] {
    value.get(2..).unwrap_or_default()
}

/// The rows of an object, with their values.
fn rows_of(item: Option<&KvItem>) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let mut rows = BTreeMap::new();
    let Some(KvItem { name, object }) = item.filter(|item| has_entries(item)) else { return rows };

    let key = name.key();
    let bucket = &name.bytes()[..name.bytes().len() - key.len()];
    let expiry_bit = if object.first_end_ms().is_some() { MAY_EXPIRE } else { 0 };
    for sibling in object.siblings().filter(|sibling| !sibling.content.deleted) {
        let bits = if object.len() == 1 && sibling.content.modified == object.latest() {
            HANDLINGS.into_iter().map(bit).sum()
        } else {
            HANDLINGS.into_iter().filter(|of| object.shows(sibling.dot, *of)).map(bit).sum::<u8>()
        };

        for entry in &sibling.content.indexes {
            let mut whole = entry.term.sortable();
            whole.extend(key);

            let (mut row, mut value) = (prefix(bucket, &entry.field), vec![LAYOUT, 0]);
            if whole.len() > POSITION_BYTES_MAX {
                row.extend(&whole[..SORTED_BYTES_MAX]);
                row.extend(Sha1::digest(&whole));
                value.extend(whole);
            } else {
                row.extend(whole);
            }
            rows.entry(row).or_insert(value)[1] |= bits | expiry_bit;
        }
    }
    rows
}

fn has_entries(item: &KvItem) -> bool {
    item.object.siblings().any(|sibling| !sibling.content.indexes.is_empty())
}

/// Stages the rows that differ between two states of an object.
pub(crate) fn keep(keyspace: &Keyspace, before: Option<&KvItem>, after: Option<&KvItem>) {
    if !before.is_some_and(has_entries) && !after.is_some_and(has_entries) {
        return;
    }

    let mut old = rows_of(before);
    for (row, value) in rows_of(after) {
        if old.remove(&row).as_ref() != Some(&value) {
            keyspace.put(row, value);
        }
    }
    if !planted(Mutant::KeepIndexEntries) {
        old.into_keys().for_each(|row| keyspace.remove(row));
    }
}

/// Begins the build anew if an earlier release has left out long entries. Returns whether it has. Each call removes
/// some of the rows that say so.
pub(crate) fn restart_if_incomplete(keyspace: &Keyspace) -> Result<bool, StoreError> {
    let mut found = Vec::new();
    keyspace.scan(&KeyRange::prefix(LEFT_OUT), Direction::Ascending, &mut |row, _| {
        found.push(row.to_vec());
        if found.len() < BUILT_PER_TURN_MAX { Flow::Continue(()) } else { Flow::Break(()) }
    })?;
    if found.is_empty() {
        return Ok(false);
    }

    found.into_iter().for_each(|row| keyspace.remove(row));
    keyspace.put(PROGRESS, UNBUILT);
    Ok(true)
}

/// Whether all objects have their rows. Earlier releases have written none.
pub(crate) fn are_built(read: &dyn Read) -> Result<bool, StoreError> {
    Ok(read.get(PROGRESS)?.is_some_and(|progress| progress == BUILT) || !rows::has_objects(read)?)
}

/// Stages the flag that all objects have their rows.
pub(crate) fn mark_built(keyspace: &Keyspace) {
    keyspace.put(PROGRESS, BUILT);
}

/// Stages the rows of some more objects. Returns whether there are more. Writes keep the rows of all objects right
/// meanwhile.
pub(crate) fn build_some(keyspace: &Keyspace) -> Result<bool, StoreError> {
    if are_built(keyspace)? {
        return Ok(false);
    }
    if restart_if_incomplete(keyspace)? {
        return Ok(true);
    }

    let done =
        keyspace.get(PROGRESS)?.filter(|progress| progress.len() > 1).map(|progress| progress.slice(1..));
    let range = KeyRange { start: done.map_or(Bound::Unbounded, Bound::Excluded), end: Bound::Unbounded };
    let (mut found, mut objects, mut bytes, mut last) = (BTreeMap::new(), 0, 0, None);
    keyspace.scan(&rows::names_within(&range), Direction::Ascending, &mut |name, row| {
        // An unreadable object cannot be fetched from this replica either.
        found.extend(rows_of(rows::read(name, row).ok().as_ref()));
        (objects, bytes) = (objects + 1, bytes + row.len());
        if objects + found.len() < BUILT_PER_TURN_MAX && bytes < BUILT_BYTES_PER_TURN_MAX {
            return Flow::Continue(());
        }
        last = Some(Bytes::from([&[0], name].concat()));
        Flow::Break(())
    })?;

    found.into_iter().for_each(|(row, value)| keyspace.put(row, value));
    keyspace.put(PROGRESS, last.clone().unwrap_or(Bytes::from_static(BUILT)));
    Ok(last.is_some())
}
