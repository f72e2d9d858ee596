//! The simplest storage for items: one row for each item, under the item's key. This module decides the format of a
//! row, how an item is merged into it, and which changes are reported. It does not know the content of items. A module
//! that stores more (an index, delete marks that hide other items) writes its rows itself.

use super::{Keyspace, Snapshot};
use crate::limits::{ROUTING_KEY_BYTES_MAX, STORE_KEY_BYTES_MAX, TURN_ITEMS_MAX};
use crate::module::outbox;
use crate::module::store::{Direction, Flow, KeyRange, StoreError, Visit};
use crate::module::vnode::{Item, Merged, VisitItem};
use crate::wire::{WireError, codec, versioned};
use serde::de::DeserializeOwned;
use std::marker::PhantomData;
use std::ops::Bound;

/// Size of the version number at the start of a row.
const VERSION_BYTES: usize = 2;
/// What a row usually needs beside the content of its item.
const ROW_BYTES_USUAL: usize = 32;

/// Errors when items are stored or read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ItemsError {
    /// The store failed; see [`StoreError`] for what that changed. The turn's own writes are dropped.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The item is too large, or has a value that could not be read back. Nothing was changed.
    #[error("the item cannot be stored: {0}")]
    Unwritable(WireError),
    /// The item's key cannot be a key. Nothing was changed.
    #[error(
        "an item has a routing key of {routing_key} bytes and a key of {key} bytes: 1 to {ROUTING_KEY_BYTES_MAX} \
         and at most {STORE_KEY_BYTES_MAX} are allowed; check names before they become keys"
    )]
    Key {
        /// Length of the routing key.
        routing_key: usize,
        /// Length of the key.
        key: usize,
    },
    /// A command has saved an item under another key than its own. Nothing was changed.
    #[error(
        "a command for the key {called:?} has saved an item with the key {saved:?}: call it with that key"
    )]
    OtherKey {
        /// The key of the call.
        called: String,
        /// The key of the item.
        saved: String,
    },
    /// The command cannot be read. Nothing was changed.
    #[error("a command cannot be read, because another release of the module has written it: {0}")]
    Command(WireError),
    /// One command has saved more items than it may. Nothing was changed.
    #[error("a command saves at most {TURN_ITEMS_MAX} items: spread them over several commands")]
    TooMany,
    /// The row has another format version. Nothing was changed: treating the row as missing would overwrite it.
    #[error(
        "a stored item has version {found}, and this module reads version {known}; run the module that wrote it, or \
         one that reads both"
    )]
    Version {
        /// The version of the row; 0 if the row is too short to have one.
        found: u16,
        /// The version of the item type.
        known: u16,
    },
    /// The row has the right version but cannot be decoded. Nothing was changed.
    #[error("a stored item cannot be read: {0}")]
    Unreadable(WireError),
    /// A field that is written only once has another value already. The item was not saved.
    #[error("a field that is written only once has another value already")]
    Conflict,
    /// A timer, message or effect cannot be stored, or an item has a key reserved for them. Nothing was changed.
    #[error("{0}")]
    Outbox(String),
    /// The command has ended or blocked a node before, and was not run.
    #[doc(hidden)]
    #[error("{0}")]
    Quarantined(String),
}

/// A keyspace in which every row is an item.
pub struct Items<I: Item> {
    keyspace: Keyspace,
    items: PhantomData<fn() -> I>,
}

impl<I: Item> Items<I> {
    /// For a keyspace that nothing else writes to.
    pub fn over(keyspace: Keyspace) -> Self {
        Self { keyspace, items: PhantomData }
    }

    /// The item with this key.
    pub fn get(&self, key: &[u8]) -> Result<Option<I>, ItemsError> {
        self.keyspace.get(key)?.map(|row| read_row(key, &row)).transpose()
    }

    /// As [`Self::get`], without adding the row to the cache.
    pub(crate) fn get_once(&self, key: &[u8]) -> Result<Option<I>, ItemsError> {
        self.keyspace.get_once(key)?.map(|row| read_row(key, &row)).transpose()
    }

    /// For the index of the outbox, whose rows are no items.
    pub(crate) fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    /// Joins an item with the stored item of the same key. Writes nothing if that changes nothing.
    pub fn merge(&self, item: I) -> Result<Merged, ItemsError> {
        let key = item.key();
        let before = self.get(&key)?;
        let after = match before.clone() {
            Some(before) => before.join(item),
            None => item,
        };
        if before.as_ref() == Some(&after) {
            return Ok(Merged::Unchanged);
        }
        self.replace(before.as_ref(), &after)?;
        Ok(Merged::Changed)
    }

    /// Stores an item in place of the one that was there, and reports the change.
    pub(crate) fn replace(&self, before: Option<&I>, after: &I) -> Result<(), ItemsError> {
        self.keyspace.put(after.key(), row_of(after)?);
        self.keyspace.changed(before, Some(after));
        Ok(())
    }

    /// The beginning of a row, which may be readable although the item is not.
    pub(crate) fn head<H: DeserializeOwned>(&self, key: &[u8]) -> Result<Option<H>, ItemsError> {
        let row = self.keyspace.get(key)?;
        Ok(row.and_then(|row| codec::decode_front(row.get(VERSION_BYTES..)?).ok()).map(|(head, _)| head))
    }

    /// Stores an item in place of a row that cannot be read.
    pub(crate) fn overwrite(&self, item: &I) -> Result<(), ItemsError> {
        let key = item.key();
        let row = row_of(item)?;
        let only = Bound::Included(bytes::Bytes::copy_from_slice(&key));
        self.keyspace.changed_within(&KeyRange { start: only.clone(), end: only });
        self.keyspace.put(key, row);
        Ok(())
    }

    /// Deletes a stored item and reports the change. Other replicas keep theirs, and bring it back unless they agree.
    pub(crate) fn forget(&self, item: &I) {
        self.keyspace.remove(item.key());
        self.keyspace.changed(Some(item), None);
    }

    /// Visits the items of `range` as they are now, in key order, until `visit` breaks. This blocks the vnode: a range
    /// of unknown size is read with [`Self::fold`], on the worker pool.
    pub fn scan(&self, range: &KeyRange, visit: VisitItem<'_, I>) -> Result<(), ItemsError> {
        visit_rows(visit, |visit| self.keyspace.scan(range, Direction::Ascending, visit))
    }

    /// Whether there are no items.
    pub fn is_empty(&self) -> Result<bool, ItemsError> {
        let mut empty = true;
        self.keyspace.scan(&KeyRange::all(), Direction::Ascending, &mut |_, _| {
            empty = false;
            Flow::Break(())
        })?;
        Ok(empty)
    }

    /// Removes all items, including unreadable ones.
    pub fn clear(&self) -> Result<(), ItemsError> {
        let mut keys = Vec::new();
        self.keyspace.scan(&KeyRange::all(), Direction::Ascending, &mut |key, _| {
            keys.push(key.to_vec());
            Flow::Continue(())
        })?;
        self.keyspace.changed_within(&KeyRange::all());
        keys.into_iter().for_each(|key| self.keyspace.remove(key));
        Ok(())
    }

    /// Visits the items of `range` in key order until `visit` breaks; an implementation of
    /// [`crate::module::vnode::Vnode::fold`]. Stops with an error at an unreadable row.
    pub fn fold(snapshot: &Snapshot, range: &KeyRange, visit: VisitItem<'_, I>) -> Result<(), ItemsError> {
        Self::fold_in(snapshot, range, Direction::Ascending, visit)
    }

    /// The same in either direction.
    pub(crate) fn fold_in(
        snapshot: &Snapshot,
        range: &KeyRange,
        direction: Direction,
        visit: VisitItem<'_, I>,
    ) -> Result<(), ItemsError> {
        visit_rows(visit, |visit| snapshot.scan(range, direction, visit))
    }
}

fn visit_rows<I: Item>(
    visit: VisitItem<'_, I>,
    scan: impl FnOnce(Visit<'_>) -> Result<(), StoreError>,
) -> Result<(), ItemsError> {
    let mut failed = None;
    scan(
        &mut |key, row| match (!row.is_empty() || !outbox::is_index_row(key)).then(|| read_row(key, row)) {
            None => Flow::Continue(()),
            Some(Ok(item)) => visit(item),
            Some(Err(error)) => {
                failed = Some(error);
                Flow::Break(())
            }
        },
    )?;
    failed.map_or(Ok(()), Err)
}

fn row_of<I: Item>(item: &I) -> Result<Vec<u8>, ItemsError> {
    let mut row = Vec::with_capacity(ROW_BYTES_USUAL + item.bytes_about());
    versioned::encode_into(item, &mut row).map_err(ItemsError::Unwritable)?;
    Ok(row)
}

/// A stored key for messages, with a slash between key and id.
fn shown(key: &[u8]) -> String {
    let key = key.strip_suffix(&[0, 0]).unwrap_or(key);
    let escaped = |chunk: std::str::Utf8Chunk<'_>| {
        format!("{}{}", chunk.valid().replace("\0\0", "/").escape_debug(), chunk.invalid().escape_ascii())
    };
    key.utf8_chunks().map(escaped).collect()
}

fn read_row<I: Item>(key: &[u8], row: &[u8]) -> Result<I, ItemsError> {
    let found = versioned::version_of(row);
    let body = row.get(VERSION_BYTES..).filter(|_| versioned::is_known::<I>(found));
    let body = body.ok_or(ItemsError::Version { found, known: I::VERSION })?;

    let named = |error| WireError::Body(format!("the row \"{}\": {error}", shown(key)));
    versioned::decode_body(found, body).map_err(|error| ItemsError::Unreadable(named(error)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Partition;
    use crate::module::question::EveryItem;
    use crate::module::store::memory::MemoryStore;
    use crate::module::store::{KeyspaceId, Store};
    use crate::module::testing::{Draw, check_laws, check_listing_laws, find_violation};
    use crate::module::vnode::{Outcome, Resolution, Turn, Vnode};
    use crate::wire::Wire;
    use serde::{Deserialize, Serialize};

    /// Keeps the largest number under each name. With `LATEST` it keeps the last one merged, which is not a valid join.
    #[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
    struct Highest<const LATEST: bool> {
        name: String,
        number: u64,
    }

    impl<const LATEST: bool> Wire for Highest<LATEST> {
        const VERSION: u16 = 7;
    }

    impl<const LATEST: bool> Item for Highest<LATEST> {
        fn routing_key(&self) -> &[u8] {
            self.name.as_bytes()
        }
        fn key(&self) -> Vec<u8> {
            self.name.clone().into_bytes()
        }
        fn join(self, other: Self) -> Self {
            let number = if LATEST { other.number } else { self.number.max(other.number) };
            Self { number, name: self.name }
        }
    }

    #[derive(Clone, Debug, Serialize, Deserialize)]
    struct Get(String);

    impl Wire for Get {
        const VERSION: u16 = 1;
    }

    struct Kept<const LATEST: bool>(Items<Highest<LATEST>>);

    impl<const LATEST: bool> Vnode for Kept<LATEST> {
        const SERVICE: &'static str = "kept";
        type Config = ();
        type Command = Get;
        type Reply = Option<Highest<LATEST>>;
        type Item = Highest<LATEST>;
        type Question = EveryItem;
        type Error = ItemsError;

        fn init(_: Partition, _: &(), store: Keyspace) -> Result<Self, ItemsError> {
            Ok(Self(Items::over(store)))
        }
        fn handle_command(
            &mut self,
            Get(name): Get,
            _: &mut Turn<'_, Self>,
        ) -> Result<Outcome<Self>, ItemsError> {
            Ok(Outcome::Reply(self.0.get(name.as_bytes())?))
        }
        fn merge(&mut self, item: Highest<LATEST>) -> Result<Merged, ItemsError> {
            self.0.merge(item)
        }
        fn fold(
            snapshot: &Snapshot,
            range: &KeyRange,
            visit: VisitItem<'_, Highest<LATEST>>,
        ) -> Result<(), ItemsError> {
            Items::fold(snapshot, range, visit)
        }
        fn is_empty(&self) -> Result<bool, ItemsError> {
            self.0.is_empty()
        }
        fn delete(&mut self) -> Result<(), ItemsError> {
            self.0.clear()
        }
        fn resolve(_: &Get, replies: &[Self::Reply]) -> Option<Resolution<Self>> {
            Resolution::joined(replies)
        }
    }

    fn drawn<const LATEST: bool>(draw: &mut Draw) -> Highest<LATEST> {
        // Includes a name that is a prefix of another, and an empty one.
        let name = draw.pick(&["", "a", "ab", "b"]).copied().unwrap_or_default();
        Highest { name: name.to_owned(), number: draw.below(5) }
    }

    fn highest(name: &str, number: u64) -> Highest<false> {
        Highest { name: name.to_owned(), number }
    }

    #[test]
    fn plain_item_module_obeys_vnode_and_listing_laws() {
        check_laws::<Kept<false>>(&(), drawn);
        check_listing_laws::<Kept<false>>(&(), drawn, |_| EveryItem);
    }

    #[test]
    fn a_join_that_is_none_is_found() {
        assert!(find_violation::<Kept<true>>(&(), 300, drawn).is_some());
    }

    #[test]
    fn a_row_that_cannot_be_read_is_an_error_and_stays() {
        let (keyspace, host) = Keyspace::new(MemoryStore::new().open(&KeyspaceId::Node).unwrap());
        keyspace.put(&b"a"[..], vec![0, 8, 1]);
        keyspace.put(&b"b"[..], vec![0, 7, 200]);
        keyspace.put(&b"c"[..], vec![7]);
        let items = Items::<Highest<false>>::over(keyspace);
        assert!(matches!(items.get(b"a"), Err(ItemsError::Version { found: 8, known: 7 })));
        assert!(matches!(items.get(b"b"), Err(ItemsError::Unreadable(_))));
        assert!(matches!(items.get(b"c"), Err(ItemsError::Version { found: 0, known: 7 })));
        assert!(items.merge(highest("a", 1)).is_err());
        assert_eq!(items.keyspace.get(b"a").unwrap().as_deref(), Some(&[0, 8, 1][..]));
        let mut visited = 0;
        let folded = Items::<Highest<false>>::fold(&host.snapshot(), &KeyRange::all(), &mut |_| {
            visited += 1;
            Flow::Continue(())
        });
        assert!(folded.is_err() && visited == 0);
        assert!(!items.is_empty().unwrap());
        items.clear().unwrap();
        assert!(items.is_empty().unwrap());
    }

    #[test]
    fn replies_that_are_items_join_and_who_lacks_something_is_sent_it() {
        let replies = [Some(highest("a", 2)), None, Some(highest("a", 5)), Some(highest("a", 5))];
        let joined = Resolution::<Kept<false>>::joined(&replies).unwrap();
        assert_eq!(joined.reply, Some(highest("a", 5)));
        assert_eq!(joined.repairs, [(0, highest("a", 5)), (1, highest("a", 5))]);
        let nothing = Resolution::<Kept<false>>::joined(&[None, None]).unwrap();
        assert!(nothing.reply.is_none() && nothing.repairs.is_empty());
        assert!(Resolution::<Kept<false>>::joined(&[]).is_none());
    }
}
