//! Large values in parts that never change, so that a write can add to a value without reading, storing or sending all
//! of it. Sets and maps use them. This module does not know what is in a part.
//!
//! A value lists its parts as links with a tag that clients cannot use: the id of a part is the link's bucket, and its
//! bytes are the key. An object is *whole* if it has the bytes of all its parts, and *abridged* if it has only the ids.
//! Its row is abridged, and each part has a row of its own. Reads and folds return whole objects.
//!
//! A write may send an object without the bytes of older parts. A replica that lacks one of them stores nothing and
//! objects, and the write is sent again whole. So a replica never has an object without its parts.

use crate::Blob;
use crate::content::{Content, Link};
use crate::kv::KvError;
use crate::name::ObjectName;
use crate::object::{KvItem, Object};
use ringwork_core::ids::Dot;
use ringwork_core::module::keyspace::{Keyspace, Read};
use sha1::{Digest, Sha1};
use std::collections::BTreeSet;

const TAG: &str = "\0part";
const ROWS: &[u8] = b"\0p";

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
        let lengths =
            self.links.iter().filter(|link| is_part(link)).filter_map(|link| link.bucket.last_chunk());
        lengths.map(|length| u32::from_be_bytes(*length) as usize).sum()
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
    let stored = ids_of(before);
    parts_of(&after.object).any(|part| part.key.is_empty() && !stored.contains(&part.bucket))
}

/// Reads the bytes of the newest parts of each value, at most `count`.
pub(crate) fn read_newest(read: &dyn Read, item: &mut KvItem, count: usize) -> Result<(), KvError> {
    let (name, mut outcome) = (&item.name, Ok(()));
    item.object.change_values(|content| {
        let parts = content.links.iter_mut().rev().filter(|link| is_part(link)).take(count);
        for part in parts.filter(|part| part.key.is_empty()) {
            match read.get(&row_key(name, &part.bucket)) {
                Ok(Some(bytes)) => part.key = Blob(bytes),
                Ok(None) => outcome = Err(KvError::MissingPart(name.clone())),
                Err(error) => outcome = Err(error.into()),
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
    let (Some(KvItem { name, .. }), old) = (before.or(after), ids_of(before)) else { return };
    for part in
        after.into_iter().flat_map(|after| parts_of(&after.object)).filter(|part| !old.contains(&part.bucket))
    {
        debug_assert!(!part.key.is_empty(), "a new part comes with its bytes");
        keyspace.put(row_key(name, &part.bucket), part.key.0.clone());
    }
    old.difference(&ids_of(after)).for_each(|id| keyspace.remove(row_key(name, id)));
}
