//! The rows of secondary indexes in a vnode's keyspace. They are derived from the objects, written in the same turn,
//! and never sent to other replicas. This is the format on disk, so it must not change.
//!
//! | key | value |
//! |---|---|
//! | NUL `i`, index, term, key | layout (1), and a bit for each handling of conflicts in which readers see the entry |
//! | NUL `l`, index, key | the same for all entries of the object that are too long for a row |
//! | NUL `w` | nothing: there are or were NUL `l` rows |
//! | NUL `x` | 1 if all objects have their rows; else 0 and the last name that has them |
//!
//! The index is twelve bytes of a hash of type, bucket and name, so that the longest key still fits.

use crate::content::IndexTerm;
use crate::kv::KvError;
use crate::limits::INDEXED_BYTES_MAX;
use crate::name::{ObjectName, bucket_prefix};
use crate::object::{Conflicts, KvItem};
use crate::rows;
use bytes::Bytes;
use ringwork_core::limits::STORE_KEY_BYTES_MAX;
use ringwork_core::module::keyspace::{Keyspace, Read, Snapshot};
use ringwork_core::module::store::{Direction, Flow, KeyRange, StoreError};
use ringwork_core::mutant::{Mutant, planted};
use sha1::{Digest, Sha1};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

const ENTRY: u8 = b'i';
const TOO_LONG: u8 = b'l';
/// This row says that there are or were entries that are too long. Looking it up is much cheaper than a scan for them.
const HAD_TOO_LONG: &[u8] = b"\0w";
const PROGRESS: &[u8] = b"\0x";
const BUILT: &[u8] = &[1];
const LAYOUT: u8 = 1;
const HASH_BYTES: usize = 12;
/// In the order of their bits.
const HANDLINGS: [Conflicts; 4] =
    [Conflicts::Siblings, Conflicts::Latest, Conflicts::Overwrite, Conflicts::First];
/// The objects and entries that one turn reads when it builds the indexes. That takes some milliseconds.
const BUILT_PER_TURN_MAX: usize = 1000;
const BUILT_BYTES_PER_TURN_MAX: usize = 4 * 1024 * 1024;
/// The pause between two such turns, so that requests are served in between.
pub(crate) const BUILD_PAUSE: Duration = Duration::from_millis(50);

const _: () = assert!(2 + HASH_BYTES + INDEXED_BYTES_MAX <= STORE_KEY_BYTES_MAX);

/// How the rows of an index begin. `bucket` is the common prefix of the bucket's names.
pub(super) fn prefix(bucket: &[u8], index: &str) -> Vec<u8> {
    [&[0, ENTRY], &Sha1::new().chain_update(bucket).chain_update(index).finalize()[..HASH_BYTES]].concat()
}

fn bit(conflicts: Conflicts) -> u8 {
    1 << HANDLINGS.iter().position(|known| *known == conflicts).unwrap_or_default()
}

/// Whether readers of a bucket see the entry with this value. As in lists of keys, an unknown layout counts as seen.
pub(super) fn is_shown(value: &[u8], conflicts: Conflicts) -> bool {
    !matches!(value, [LAYOUT, bits] if bits & bit(conflicts) == 0)
}

/// The rows of an object, with their bits.
fn rows_of(item: Option<&KvItem>) -> BTreeMap<Vec<u8>, u8> {
    let mut rows = BTreeMap::new();
    let has_entries =
        |item: &&KvItem| item.object.siblings().any(|sibling| !sibling.content.indexes.is_empty());
    let Some(KvItem { name, object }) = item.filter(has_entries) else { return rows };

    let key = name.key();
    let bucket = &name.bytes()[..name.bytes().len() - key.len()];
    for sibling in object.siblings().filter(|sibling| !sibling.content.deleted) {
        let bits = if object.len() == 1 && sibling.content.modified == object.latest() {
            HANDLINGS.into_iter().map(bit).sum()
        } else {
            HANDLINGS.into_iter().filter(|of| object.shows(sibling.dot, *of)).map(bit).sum::<u8>()
        };

        for entry in &sibling.content.indexes {
            let (mut row, term) = (prefix(bucket, &entry.field), entry.term.sortable());
            if is_too_long(&term, key) {
                row[1] = TOO_LONG;
            } else {
                row.extend(term);
            }
            row.extend(key);
            *rows.entry(row).or_default() |= bits;
        }
    }
    rows
}

fn is_too_long(term: &[u8], key: &[u8]) -> bool {
    // The two bytes that end a term do not count.
    term.len() + key.len() > INDEXED_BYTES_MAX + 2
}

/// Stages the rows that differ between two states of an object.
pub(crate) fn keep(keyspace: &Keyspace, before: Option<&KvItem>, after: Option<&KvItem>) {
    let mut old = rows_of(before);
    for (row, bits) in rows_of(after) {
        if old.remove(&row) != Some(bits) {
            if row[1] == TOO_LONG {
                keyspace.put(HAD_TOO_LONG, Vec::new());
            }
            keyspace.put(row, vec![LAYOUT, bits]);
        }
    }
    if !planted(Mutant::KeepIndexEntries) {
        old.into_keys().for_each(|row| keyspace.remove(row));
    }
}

/// An object with a wanted entry that has no row of its own.
pub(super) fn find_too_long(
    snapshot: &Snapshot,
    (bucket_type, bucket): (&str, &[u8]),
    index: &str,
    conflicts: Conflicts,
    is_wanted: &dyn Fn(&IndexTerm) -> bool,
) -> Result<Option<ObjectName>, KvError> {
    if snapshot.get(HAD_TOO_LONG)?.is_none() {
        return Ok(None);
    }

    let mut start = prefix(&bucket_prefix(bucket_type, bucket), index);
    start[1] = TOO_LONG;
    let find = |key: &[u8]| -> Result<Option<ObjectName>, KvError> {
        let Ok(name) = ObjectName::new(bucket_type, bucket, key) else { return Ok(None) };
        let Some(row) = snapshot.get(name.bytes())? else { return Ok(None) };
        let object = rows::read_named(&name, &row)?.object.shown(conflicts);
        let mut entries = object.siblings().flat_map(|sibling| &sibling.content.indexes);
        let has_one = entries.any(|entry| {
            entry.field == index && is_too_long(&entry.term.sortable(), key) && is_wanted(&entry.term)
        });
        Ok(has_one.then_some(name))
    };

    let mut found = Ok(None);
    snapshot.scan(&KeyRange::prefix(&start), Direction::Ascending, &mut |row, _| {
        found = find(row.get(start.len()..).unwrap_or_default());
        if matches!(found, Ok(None)) { Flow::Continue(()) } else { Flow::Break(()) }
    })?;
    found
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

    let done =
        keyspace.get(PROGRESS)?.filter(|progress| !progress.is_empty()).map(|progress| progress.slice(1..));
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

    found.into_iter().for_each(|(row, bits)| keyspace.put(row, vec![LAYOUT, bits]));
    keyspace.put(PROGRESS, last.clone().unwrap_or(Bytes::from_static(BUILT)));
    Ok(last.is_some())
}
