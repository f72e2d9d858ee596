//! Large values in parts that never change, so that a write can add to a value without reading, storing or sending all
//! of it. Sets and maps use them. This module does not know what is in a part, only where it may be cut.
//!
//! A value lists its parts as links with a tag that clients cannot use: the id of a part is the link's bucket, and its
//! bytes are the key. An object is *whole* if it has the bytes of all its parts, and *abridged* if it has only the ids.
//! Its row is abridged, and each part has a row of its own. Reads and folds return whole objects.
//!
//! A large part is stored in *slices*, so that a lookup reads only some of it. Its own row then has a NUL, the number
//! of slices and what comes before the first. The key of a slice is that of the part, and its number.
//!
//! A write may send an object without the bytes of older parts. A replica that lacks one of them stores nothing and
//! objects, and the write is sent again whole. So a replica never has an object without its parts.

use crate::Blob;
use crate::content::{Content, Link};
use crate::datatype::cut_part;
use crate::kv::KvError;
use crate::name::ObjectName;
use crate::object::{KvItem, Object};
use bytes::Bytes;
use ringwork_core::ids::Dot;
use ringwork_core::module::keyspace::{Keyspace, Read};
use sha1::{Digest, Sha1};
use std::collections::BTreeSet;

const TAG: &str = "\0part";
const ROWS: &[u8] = b"\0p";
/// No part begins with this byte.
const SLICED: u8 = 0;
const SLICE_BYTES_MIN: usize = 8 * 1024;

/// A stored part, of which slices can be read.
pub(crate) struct StoredPart<'a> {
    read: &'a dyn Read,
    name: &'a ObjectName,
    key: Vec<u8>,
    /// What comes before the first slice. Without slices that is all.
    pub(crate) head: Bytes,
    pub(crate) slices: u8,
}

impl<'a> StoredPart<'a> {
    fn open(read: &'a dyn Read, name: &'a ObjectName, id: &[u8]) -> Result<Self, KvError> {
        let key = row_key(name, id);
        let row = read.get(&key)?.ok_or_else(|| KvError::MissingPart(name.clone()))?;
        let (head, slices) = match *row {
            [SLICED, slices, ..] => (row.slice(2..), slices),
            _ => (row, 0),
        };
        Ok(Self { read, name, key, head, slices })
    }

    /// The parts of a stored value.
    pub(crate) fn all_of(
        read: &'a dyn Read,
        name: &'a ObjectName,
        content: &Content,
    ) -> Result<Vec<Self>, KvError> {
        content
            .links
            .iter()
            .filter(|link| is_part(link))
            .map(|part| Self::open(read, name, &part.bucket))
            .collect()
    }

    pub(crate) fn slice(&self, number: u8) -> Result<Bytes, KvError> {
        self.read.get(&slice_key(&self.key, number))?.ok_or_else(|| KvError::MissingPart(self.name.clone()))
    }

    fn whole(self) -> Result<Blob, KvError> {
        if self.slices == 0 {
            return Ok(Blob(self.head));
        }
        let pieces =
            [Ok(self.head.clone())].into_iter().chain((0..self.slices).map(|number| self.slice(number)));
        Ok(pieces.collect::<Result<Vec<_>, _>>()?.concat().into())
    }
}

fn slice_key(part_key: &[u8], number: u8) -> Vec<u8> {
    [part_key, &[number]].concat()
}

fn length_in(id: &[u8]) -> usize {
    id.last_chunk().map_or(0, |length| u32::from_be_bytes(*length) as usize)
}

/// At most how many slices a part has. Its removal relies on this, so it must never get lower.
fn slices_max(id: &[u8]) -> u8 {
    u8::try_from(length_in(id) / SLICE_BYTES_MIN).unwrap_or(u8::MAX)
}

fn is_part(link: &Link) -> bool {
    link.tag == TAG
}

impl Content {
    /// The bytes of its parts, the oldest first. They are empty in an abridged object.
    pub(crate) fn parts(&self) -> impl Iterator<Item = &Blob> {
        self.links.iter().filter(|link| is_part(link)).map(|link| &link.key)
    }

    /// The size of its parts, also if it is abridged.
    pub(crate) fn parts_bytes(&self) -> usize {
        self.part_lengths().sum()
    }

    /// The size of each.
    pub(crate) fn part_lengths(&self) -> impl Iterator<Item = usize> {
        self.links.iter().filter(|link| is_part(link)).map(|link| length_in(&link.bucket))
    }

    /// Makes the value its last part. The id is the dot of this write, and the length.
    pub(crate) fn seal_part(&mut self, dot: Dot) {
        debug_assert!(!self.value.is_empty(), "an empty part would look abridged");
        let length = u32::try_from(self.value.len()).unwrap_or(u32::MAX);
        let id = [&dot.actor.0.to_be_bytes()[..], &dot.counter.to_be_bytes(), &length.to_be_bytes()].concat();
        self.links.push(Link {
            bucket: id.into(),
            key: std::mem::take(&mut self.value),
            tag: TAG.to_owned(),
        });
    }

    /// Takes the bytes that another copy of the same value has.
    pub(crate) fn join_parts(&mut self, other: &Self) {
        for (own, other) in self.links.iter_mut().zip(&other.links) {
            if is_part(own) && own.key.is_empty() && own.bucket == other.bucket {
                own.key = other.key.clone();
            }
        }
    }

    /// Removes the links that readers must not see.
    pub(crate) fn forget_parts(&mut self) {
        self.links.retain(|link| !is_part(link));
    }
}

fn parts_of(object: &Object) -> impl Iterator<Item = &Link> {
    object.siblings().flat_map(|sibling| &sibling.content.links).filter(|link| is_part(link))
}

fn has_parts(item: &KvItem) -> bool {
    item.object.siblings().any(|sibling| sibling.content.links.iter().any(is_part))
}

fn ids_of(item: Option<&KvItem>) -> BTreeSet<&Blob> {
    item.into_iter().flat_map(|item| parts_of(&item.object)).map(|part| &part.bucket).collect()
}

fn row_key(name: &ObjectName, id: &[u8]) -> Vec<u8> {
    [ROWS, &Sha1::digest(name.bytes()), id].concat()
}

/// The object without the bytes of its parts; `None` if it has none.
pub(crate) fn abridged(item: &KvItem) -> Option<KvItem> {
    parts_of(&item.object).find(|part| !part.key.is_empty())?;
    let mut item = item.clone();
    item.object.change_values(|content| {
        content.links.iter_mut().filter(|link| is_part(link)).for_each(|part| part.key = Blob::default());
    });
    Some(item)
}

/// Whether a replica that has `before` lacks a part for storing `after`.
pub(crate) fn are_missing(before: Option<&KvItem>, after: &KvItem) -> bool {
    if !has_parts(after) {
        return false;
    }
    let stored = ids_of(before);
    parts_of(&after.object).any(|part| part.key.is_empty() && !stored.contains(&part.bucket))
}

/// Reads the bytes of the newest parts of each value, at most `count`.
pub(crate) fn read_newest(read: &dyn Read, item: &mut KvItem, count: usize) -> Result<(), KvError> {
    let (name, mut outcome) = (&item.name, Ok(()));
    item.object.change_values(|content| {
        let parts = content.links.iter_mut().rev().filter(|link| is_part(link)).take(count);
        for part in parts.filter(|part| part.key.is_empty()) {
            match StoredPart::open(read, name, &part.bucket).and_then(StoredPart::whole) {
                Ok(bytes) => part.key = bytes,
                Err(error) => outcome = Err(error),
            }
        }
    });
    outcome
}

/// Makes a stored object whole.
pub(crate) fn whole(read: &dyn Read, mut item: KvItem) -> Result<KvItem, KvError> {
    read_newest(read, &mut item, usize::MAX).map(|()| item)
}

/// Stages the parts that differ between two states of an object.
pub(crate) fn keep(keyspace: &Keyspace, before: Option<&KvItem>, after: Option<&KvItem>) {
    if !before.is_some_and(has_parts) && !after.is_some_and(has_parts) {
        return;
    }

    let (Some(KvItem { name, .. }), old) = (before.or(after), ids_of(before)) else { return };
    for part in
        after.into_iter().flat_map(|after| parts_of(&after.object)).filter(|part| !old.contains(&part.bucket))
    {
        debug_assert!(!part.key.is_empty(), "a new part comes with its bytes");
        put(keyspace, row_key(name, &part.bucket), &part.key.0, slices_max(&part.bucket));
    }

    for id in old.difference(&ids_of(after)) {
        let key = row_key(name, id);
        (0..slices_max(id)).for_each(|number| keyspace.remove(slice_key(&key, number)));
        keyspace.remove(key);
    }
}

fn put(keyspace: &Keyspace, key: Vec<u8>, part: &Bytes, slices_max: u8) {
    let pieces = (slices_max > 1).then(|| cut_part(part, part.len().div_ceil(slices_max.into()))).flatten();
    let Some([head, slices @ ..]) = pieces.as_deref() else { return keyspace.put(key, part.clone()) };
    debug_assert!(slices.len() <= slices_max.into(), "a slice would outlast its part");

    for (number, slice) in (0..slices_max).zip(slices) {
        keyspace.put(slice_key(&key, number), slice.to_vec());
    }
    keyspace.put(key, [&[SLICED, slices.len() as u8], *head].concat());
}
