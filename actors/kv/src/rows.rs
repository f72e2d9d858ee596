//! The format of a vnode's keyspace: the rows of objects, and index rows for finding deleted and expired ones. This is
//! the format on disk, so it must not change. This module does not decide when objects are buried or forgotten.
//!
//! | key | value |
//! |---|---|
//! | an object's name | layout (1), whether there is something to read (see below), the object |
//! | NUL `t`, time, name | empty: the object is dead and has tombstones; the time is that of its latest write |
//! | NUL `g`, time, name | empty: the object is buried |
//! | NUL `h` | the horizon: dead objects up to this millisecond have been forgotten |
//! | NUL `e`, time, name | empty: the first value of the object expires at this time |
//! | NUL `f`, time, name | empty: the object is buried, and all values that it ever had expire by this time |
//! | NUL `F` | the horizon of those objects |
//! | NUL `E` | how far the rows of earlier releases are checked for values that expire: see `adoption` |
//! | NUL `p`, SHA-1 of a name, id | a part of a large value, or with one more byte a slice of it: see `parts` |
//! | NUL `i`, NUL `l`, NUL `x` | secondary indexes: see [`crate::index`] |
//!
//! Numbers have eight bytes, highest first. No name begins with a NUL.
//!
//! Whether an object can be read depends on the bucket, which rows do not know. 0: it can be read. 1: it cannot. 2: it
//! cannot be read in buckets where the latest value counts, because that is a tombstone; in other buckets it can. 3:
//! that depends on the time, because a value expires.

use crate::name::ObjectName;
use crate::object::{Conflicts, KvItem, Object};
use crate::parts;
use bytes::Bytes;
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::limits::STORE_VALUE_BYTES_MAX;
use ringwork_core::module::keyspace::{Keyspace, Read, Snapshot};
use ringwork_core::module::store::{Direction, Flow, KeyRange, StoreError};
use ringwork_core::wire::{WireError, codec};
use serde::{Deserialize, Serialize};
use std::ops::{Bound, RangeInclusive};
use std::sync::atomic::{AtomicU64, Ordering};

const LAYOUT: u8 = 1;
const HEADER_BYTES: usize = 2;
/// The first allocation for a row. Without it, even a small row grows several times while it is encoded.
const SMALL_ROW_BYTES: usize = 256;
const ALIVE: u8 = 0;
const DEAD: u8 = 1;
const DELETED_LAST: u8 = 2;
const EXPIRING: u8 = 3;
/// The first possible byte of a name.
const FIRST_NAME: [u8; 1] = [1];

static UNREADABLE: AtomicU64 = AtomicU64::new(0);

/// The number of times that this process has found an unreadable row of an object. A row that stays unreadable is
/// counted each time.
pub fn unreadable_rows() -> u64 {
    UNREADABLE.load(Ordering::Relaxed)
}

/// Errors of writing and reading rows.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RowError {
    /// The row has an unknown layout. This must be an error: if the object were treated as missing, the row would be
    /// overwritten.
    #[error("the row of object {name} has layout {found}, and this release reads layout {LAYOUT}{}", later(*found))]
    Layout {
        /// The name of the object, as printable text.
        name: String,
        /// The layout in the row.
        found: u8,
    },
    /// The row has the right layout, but does not contain an object. Other replicas have the object. The row is not
    /// overwritten; see `merge` of [`crate::Kv`]. To repair it, start the node with an empty store and fetch its data
    /// again.
    #[error("the row of object {name} cannot be read: {why}")]
    Unreadable {
        /// The name of the object, as printable text.
        name: String,
        /// The reason.
        why: WireError,
    },
    /// Joined writes from several sides of a split network are too large for a row.
    #[error(
        "object {name} has {bytes} bytes with all that was written of it: a row takes {STORE_VALUE_BYTES_MAX}"
    )]
    TooLarge {
        /// The name of the object, as printable text.
        name: String,
        /// Its size.
        bytes: usize,
    },
}

fn later(layout: u8) -> &'static str {
    if layout > LAYOUT { ": a later release wrote it, start that one" } else { "" }
}

fn printed(key: &[u8]) -> String {
    key.escape_ascii().to_string()
}

/// Encodes the row of an object.
pub(crate) fn write(item: &KvItem) -> Result<Vec<u8>, RowError> {
    let standing = match standing_of(&item.object) {
        None => DEAD,
        Some(_) if item.object.first_end_ms().is_some() => EXPIRING,
        Some(Standing::DeletedLast) => DELETED_LAST,
        Some(Standing::Readable) => ALIVE,
    };
    let mut row = Vec::with_capacity(SMALL_ROW_BYTES);
    row.extend_from_slice(&[LAYOUT, standing]);
    let too_large = |bytes| RowError::TooLarge { name: printed(item.name.bytes()), bytes };
    codec::encode_into(&item.object, &mut row).map_err(|_| too_large(item.object.bytes()))?;
    if row.len() > STORE_VALUE_BYTES_MAX { Err(too_large(row.len())) } else { Ok(row) }
}

/// Decodes the row of an object. Unreadable rows are counted.
pub(crate) fn read(key: &[u8], row: &[u8]) -> Result<KvItem, RowError> {
    parse(key, ObjectName::from_bytes(key), row).inspect_err(count_unreadable)
}

/// Like [`read`], for a row that was found by its name.
pub(crate) fn read_named(name: &ObjectName, row: &[u8]) -> Result<KvItem, RowError> {
    parse(name.bytes(), Some(name.clone()), row).inspect_err(count_unreadable)
}

fn count_unreadable(_: &RowError) {
    UNREADABLE.fetch_add(1, Ordering::Relaxed);
}

fn parse(key: &[u8], name: Option<ObjectName>, row: &[u8]) -> Result<KvItem, RowError> {
    let unreadable = |why| RowError::Unreadable { name: printed(key), why };
    match row.split_first_chunk::<HEADER_BYTES>() {
        Some(([LAYOUT, _], body)) => {
            let object: Object = codec::decode(body).map_err(unreadable)?;
            let name = name.ok_or_else(|| unreadable(WireError::Kind))?;
            Ok(KvItem { name, object })
        }
        other => {
            Err(RowError::Layout { name: printed(key), found: other.map_or(0, |([layout, _], _)| *layout) })
        }
    }
}

/// Whether an object that is not dead can be read.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Standing {
    /// In all buckets.
    Readable,
    /// Not in buckets where the latest value counts, because that is a tombstone.
    DeletedLast,
}

impl Standing {
    /// Whether the object can be read in a bucket with this handling of conflicts.
    pub fn is_readable_in(self, conflicts: Conflicts) -> bool {
        match (self, conflicts) {
            (Self::DeletedLast, Conflicts::Latest | Conflicts::Overwrite) => false,
            (Self::DeletedLast, Conflicts::Siblings | Conflicts::First) | (Self::Readable, _) => true,
        }
    }
}

/// `None` for a dead object.
fn standing_of(object: &Object) -> Option<Standing> {
    let is_deleted_last = object.is_dead_in(Conflicts::Latest);
    (!object.is_dead()).then_some(if is_deleted_last { Standing::DeletedLast } else { Standing::Readable })
}

/// The standing in an object's row at a time; `None` for a dead object. Unreadable rows count as readable objects,
/// because a list with a missing key is worse than one with a superfluous key.
pub(crate) fn standing(row: &[u8], now_ms: u64) -> Option<Standing> {
    match row {
        [LAYOUT, EXPIRING, body @ ..] => {
            let Ok(mut object) = codec::decode::<Object>(body) else { return Some(Standing::Readable) };
            object.expire(|| now_ms);
            standing_of(&object)
        }
        [LAYOUT, DEAD, ..] => None,
        [LAYOUT, DELETED_LAST, ..] => Some(Standing::DeletedLast),
        _ => Some(Standing::Readable),
    }
}

/// The part of a range that contains names of objects.
pub(crate) fn names_within(range: &KeyRange) -> KeyRange {
    let mut range = range.clone();
    let before_names = match &range.start {
        Bound::Unbounded => true,
        Bound::Included(start) | Bound::Excluded(start) => start.as_ref() < FIRST_NAME.as_slice(),
    };
    if before_names {
        range.start = Bound::Included(Bytes::from_static(&FIRST_NAME));
    }
    range
}

/// Whether there is a row of an object.
pub(crate) fn has_objects(read: &dyn Read) -> Result<bool, StoreError> {
    let mut has_one = false;
    read.scan(&names_within(&KeyRange::all()), Direction::Ascending, &mut |_, _| {
        has_one = true;
        Flow::Break(())
    })?;
    Ok(has_one)
}

fn index_key(queue: Queue, time: HybridTime, name: &ObjectName) -> Vec<u8> {
    [queue.prefix().as_slice(), &time.0.to_be_bytes(), name.bytes()].concat()
}

/// The queue in which an object waits, and its time there. `None` if it lives and has no value that expires.
pub(crate) fn queue_of(object: &Object) -> Option<(Queue, HybridTime)> {
    if !object.is_dead() {
        return Some((Queue::Expiring, HybridTime::at_ms(object.first_end_ms()?)));
    }
    if !object.is_buried() {
        return Some((Queue::WithTombstones, object.latest()));
    }

    Some(match object.history_end_ms() {
        Some(end_ms @ 1..) => (Queue::Expired, HybridTime::at_ms(end_ms)),
        _ => (Queue::Buried, object.last_change()),
    })
}

fn queue_key(item: &KvItem) -> Option<Vec<u8>> {
    queue_of(&item.object).map(|(queue, time)| index_key(queue, time, &item.name))
}

/// Stages the new state of an object, or its removal, and reports the change for the comparison of replicas.
pub(crate) fn keep(
    keyspace: &Keyspace,
    before: Option<&KvItem>,
    after: Option<&KvItem>,
) -> Result<(), RowError> {
    let abridged = after.and_then(parts::abridged);
    let row = abridged.as_ref().or(after).map(write).transpose()?;
    parts::keep(keyspace, before, after);
    crate::index::entries::keep(keyspace, before, after);

    let old_key = before.and_then(queue_key);
    let new_key = after.and_then(queue_key);
    if old_key != new_key {
        old_key.into_iter().for_each(|key| keyspace.remove(key));
        new_key.into_iter().for_each(|key| keyspace.put(key, Vec::new()));
    }
    let Some((row, item)) = row.zip(after) else {
        before.iter().for_each(|item| keyspace.remove(item.name.shared()));
        keyspace.changed(before, None);
        return Ok(());
    };

    // An item is encoded as its name and its object, and the row has the latter.
    let mut name = Vec::with_capacity(item.name.bytes().len() + size_of::<u32>());
    let is_encoded = codec::encode_into(&item.name, &mut name).is_ok();
    let pieces = [&name, &row[HEADER_BYTES..]];
    keyspace.changed_and_encoded(before, after, if is_encoded { &pieces } else { &[] });
    keyspace.put(item.name.shared(), row);
    Ok(())
}

/// Stages all rows of an abridged object whose values expire, if its row does not say so.
pub(crate) fn adopt(keyspace: &Keyspace, item: &KvItem, row: &[u8]) -> Result<(), RowError> {
    if item.object.first_end_ms().is_some() && !matches!(row, [LAYOUT, EXPIRING | DEAD, ..]) {
        keyspace.put(item.name.shared(), write(item)?);
        queue_key(item).into_iter().for_each(|key| keyspace.put(key, Vec::new()));
        crate::index::entries::keep(keyspace, None, Some(item));
    }
    Ok(())
}

/// The index rows of objects that wait for some time to come. An object is in one queue at most.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Queue {
    /// Dead objects with tombstones, by the time of their latest write.
    WithTombstones,
    /// Buried objects, by the time of their latest write or expiry.
    Buried,
    /// Objects with a value that expires, by the first end.
    Expiring,
    /// Buried objects that only ever had such values, by the last end.
    Expired,
}

/// The contents of an index row.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Queued {
    pub(crate) time: HybridTime,
    pub(crate) name: ObjectName,
}

impl Queue {
    fn prefix(self) -> [u8; 2] {
        match self {
            Self::WithTombstones => [0, b't'],
            Self::Buried => [0, b'g'],
            Self::Expiring => [0, b'e'],
            Self::Expired => [0, b'f'],
        }
    }
}

/// Stages the removal of an index row.
pub(crate) fn remove_queued(keyspace: &Keyspace, queue: Queue, queued: &Queued) {
    keyspace.remove(index_key(queue, queued.time, &queued.name));
}

/// Visits the objects of a queue within these milliseconds, the earliest first, until `visit` breaks.
pub(crate) fn visit_queue(
    read: &dyn Read,
    queue: Queue,
    within_ms: RangeInclusive<u64>,
    visit: &mut dyn FnMut(Queued) -> Flow,
) -> Result<(), StoreError> {
    let prefix = queue.prefix();
    let key_at = |time_ms| [prefix.as_slice(), &HybridTime::at_ms(time_ms).0.to_be_bytes()].concat().into();
    let range = KeyRange {
        start: Bound::Included(key_at(*within_ms.start())),
        end: Bound::Excluded(key_at(within_ms.end().saturating_add(1))),
    };

    let mut checked = Ok(());
    read.scan(&range, Direction::Ascending, &mut |key, value| {
        checked = StoreError::check_unversioned("the row of a deleted object", value, 0);
        if checked.is_err() {
            return Flow::Break(());
        }
        let rest = key.get(prefix.len()..).unwrap_or_default();
        let found = rest.split_first_chunk::<8>().and_then(|(time, name)| {
            let time = HybridTime(u64::from_be_bytes(*time));
            Some(Queued { time, name: ObjectName::from_bytes(name)? })
        });
        found.map_or(Flow::Continue(()), &mut *visit)
    })?;
    checked
}

/// Whether there may be objects that expire, or what is left of them. If that cannot be read, the vnode
/// has to report it.
pub fn has_expiring_objects(read: &Snapshot) -> bool {
    !crate::adoption::is_done(read).unwrap_or(false)
        || [Queue::Expiring, Queue::Expired].into_iter().any(|queue| {
            let mut has_one = false;
            let visited = visit_queue(read, queue, 0..=u64::MAX, &mut |_| {
                has_one = true;
                Flow::Break(())
            });
            has_one || visited.is_err()
        })
}

/// A time up to which a vnode has forgotten dead objects.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Horizon {
    Deleted,
    Expired,
}

impl Horizon {
    /// The objects that it applies to.
    pub(crate) fn queues(self) -> &'static [Queue] {
        match self {
            Self::Deleted => &[Queue::WithTombstones, Queue::Buried],
            Self::Expired => &[Queue::Expired],
        }
    }

    fn key(self) -> [u8; 2] {
        match self {
            Self::Deleted => [0, b'h'],
            Self::Expired => [0, b'F'],
        }
    }
}

/// The millisecond up to which dead objects have been forgotten; 0 if none have been.
pub(crate) fn horizon_ms(read: &dyn Read, horizon: Horizon) -> Result<u64, StoreError> {
    let Some(kept) = read.get(&horizon.key())? else { return Ok(0) };
    StoreError::check_unversioned("the row of the last deletion that was forgotten", &kept, 8)?;
    Ok(<[u8; 8]>::try_from(kept.as_ref()).map_or(0, u64::from_be_bytes))
}

/// Stages a new horizon.
pub(crate) fn set_horizon(keyspace: &Keyspace, horizon: Horizon, through_ms: u64) {
    keyspace.put(horizon.key().to_vec(), through_ms.to_be_bytes().to_vec());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::content::Content;
    use proptest::prelude::*;
    use ringwork_core::clock::dotted::CausalContext;
    use ringwork_core::ids::{Dot, ReplicaId};

    fn dot(counter: u64) -> Dot {
        Dot { actor: ReplicaId(7), counter }
    }

    fn item() -> KvItem {
        let mut object = Object::new();
        let content = Content { modified: HybridTime(9), content_type: "t".into(), ..Content::of("v") };
        assert!(object.put(content, &CausalContext::new(), dot(5), Conflicts::Siblings));
        KvItem { name: ObjectName::new("default", b"b", b"k").unwrap(), object }
    }

    #[test]
    fn the_layout_on_disk_does_not_change() {
        let row = write(&item()).unwrap();
        // Layout; not dead; one replica id; its counter; one value with counter 5: "v", "t", five empty fields, time,
        // not deleted; the latest time.
        assert_eq!(row, [1, 0, 1, 7, 5, 1, 5, 1, b'v', 1, b't', 0, 0, 0, 0, 0, 9, 0, 9]);
        assert_eq!(read(item().name.bytes(), &row), Ok(item()));
        assert_eq!(standing(&row, 0), Some(Standing::Readable));
        let tombstone = Content { modified: HybridTime(10), ..Content::tombstone() };
        let mut gone = item();
        assert!(gone.object.put(tombstone, &CausalContext::new(), dot(6), Conflicts::Siblings));
        let row = write(&gone).unwrap();
        assert_eq!((row[1], standing(&row, 0)), (2, Some(Standing::DeletedLast)));
        let seen = gone.object.context();
        assert!(gone.object.put(Content::tombstone(), &seen, dot(7), Conflicts::Siblings));
        let row = write(&gone).unwrap();
        assert_eq!((row[1], standing(&row, 0)), (1, None));
        assert_eq!(standing(&[LAYOUT, 9], 0), Some(Standing::Readable), "of a later release, perhaps");
        assert_eq!(
            index_key(Queue::Buried, HybridTime(258), &item().name),
            b"\0g\0\0\0\0\0\0\x01\x02default\0b\0\0k"
        );
    }

    #[test]
    fn a_row_that_cannot_be_read_is_an_error_with_its_name() {
        let row = write(&item()).unwrap();
        let error = |row: &[u8]| read(item().name.bytes(), row).unwrap_err().to_string();
        assert!(error(&[]).contains(r"default\x00b\x00\x00k has layout 0"));
        assert!(error(&[2, 0, 1]).contains("layout 2"));
        assert!(error(&row[..row.len() - 1]).contains("cannot be read"));
        assert!(read(b"no name", &row).is_err());
    }

    #[test]
    fn ranges_of_names_leave_out_what_lies_before_names() {
        let before = [0, b't', 9];
        for range in [
            KeyRange::all(),
            KeyRange { start: Bound::Excluded(Bytes::from_static(&[0])), end: Bound::Unbounded },
        ] {
            assert!(!names_within(&range).contains(&before));
            assert!(names_within(&range).contains(b"a"));
        }
        let some = KeyRange { start: Bound::Excluded(Bytes::from_static(b"b")), end: Bound::Unbounded };
        assert!(!names_within(&some).contains(b"b") && names_within(&some).contains(b"c"));
    }

    proptest! {
        #[test]
        fn any_bytes_are_a_row_or_none(bytes: Vec<u8>, body: Vec<u8>) {
            let _ = read(&bytes, &body);
            let _ = read(item().name.bytes(), &[[1u8, 0].as_slice(), &body].concat());
        }
    }
}
