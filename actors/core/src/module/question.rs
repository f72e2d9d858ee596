//! What a module can list. This module decides what questions and rows have to provide. It does not know how a listing
//! is spread over vnodes. A module that lists its items as they are declares `type Question = EveryItem;`, a module
//! without listings `type Question = NoQuestion;`.

use crate::module::keyspace::Snapshot;
use crate::module::store::{Flow, KeyRange};
use crate::module::vnode::{Item, Vnode};
use crate::wire::{Earlier, Wire, codec, versioned};
use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt::Debug;
use std::ops::Bound;

/// One line of a listing.
pub trait Row: Wire + Clone + PartialEq + Debug {
    /// Adds the second row to the first, for a coverage query that ends with `sum`. The order must not matter.
    const SUM: Option<fn(&mut Self, Self)> = None;

    /// Identifies the row and gives its position in the listing: two rows with the same key are the same row. At most
    /// [`crate::limits::STORE_KEY_BYTES_MAX`] bytes.
    fn key(&self) -> &[u8];

    /// Its approximate size in memory and on the wire.
    fn bytes(&self) -> usize {
        self.key().len() + 32
    }
}

/// What [`Question::cover`] passes to its callback.
pub enum Seen<'a, R> {
    /// A row.
    Row {
        /// The routing key of the items from which the row was made.
        routing_key: &'a [u8],
        /// The row.
        row: R,
    },
    /// There is no row for this key, but it had to be examined. Reported so that a page ends after a limited number of
    /// keys, even if few of them have rows.
    Nothing {
        /// The next page starts after this key.
        key: &'a [u8],
    },
    /// The entries since the last `Enough` were large to read, whatever the size of their rows. Reported after a
    /// `Row` or `Nothing`, to end the page here instead of after the usual number of keys.
    Enough,
}

/// A question that is sent to vnodes of a service, and whose answers are merged into one list.
pub trait Question<V: Vnode>: Wire + Clone + PartialEq + Debug {
    /// The rows of the list.
    type Row: Row;

    /// Visits the rows after the key `after`, in ascending key order and each once, until `visit` breaks. A row may
    /// depend only on the items of its routing key. Runs on a snapshot, not on the vnode's thread.
    fn cover(
        &self,
        snapshot: &Snapshot,
        after: Option<&[u8]>,
        visit: &mut dyn FnMut(Seen<'_, Self::Row>) -> Flow,
    ) -> Result<(), V::Error>;

    /// Whether the list must have the last writes of a node that has failed. That node may have acknowledged a write
    /// that has not reached all replicas. Until they have compared their items, the list then waits at each row on
    /// which no majority agrees. By default it does not wait, and may lack such a write for some seconds.
    fn waits_for_repair(&self) -> bool {
        false
    }
}

/// For modules that have no listings. The type has no values, so no such question can be sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum NoQuestion {}

impl Wire for NoQuestion {
    const VERSION: u16 = 1;
}

impl Row for NoQuestion {
    fn key(&self) -> &[u8] {
        match *self {}
    }
}

impl<V: Vnode> Question<V> for NoQuestion {
    type Row = Self;

    fn cover(
        &self,
        _: &Snapshot,
        _: Option<&[u8]>,
        _: &mut dyn FnMut(Seen<'_, Self>) -> Flow,
    ) -> Result<(), V::Error> {
        match *self {}
    }
}

/// Lists all items of a module, as its folds return them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct EveryItem;

impl Wire for EveryItem {
    const VERSION: u16 = 1;
}

/// An item as a row. Only the item is sent, so the key always matches it.
#[derive(Clone, PartialEq, Debug)]
pub struct ItemRow<I> {
    key: Vec<u8>,
    item: I,
}

impl<I: Item> ItemRow<I> {
    /// The row of an item.
    pub fn of(item: I) -> Self {
        Self { key: item.key(), item }
    }

    /// The item.
    pub fn into_item(self) -> I {
        self.item
    }
}

impl<I: Item> Serialize for ItemRow<I> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.item.serialize(serializer)
    }
}

impl<'de, I: Item> Deserialize<'de> for ItemRow<I> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        I::deserialize(deserializer).map(Self::of)
    }
}

impl<I: Item> Wire for ItemRow<I> {
    const VERSION: u16 = I::VERSION;
    const EARLIER: Option<Earlier<Self>> = Earlier::around::<I>(
        |version, body| versioned::decode_body(version, body).map(Self::of),
        |row, out| versioned::encode_earlier(&row.item, out),
    );
}

impl<I: Item> Row for ItemRow<I> {
    fn key(&self) -> &[u8] {
        &self.key
    }

    fn bytes(&self) -> usize {
        // Items can be large. An item that cannot be encoded is refused when it is sent.
        self.key.len() + 32 + codec::encode(&self.item).map_or(0, |bytes| bytes.len())
    }
}

impl<V: Vnode> Question<V> for EveryItem {
    type Row = ItemRow<V::Item>;

    fn cover(
        &self,
        snapshot: &Snapshot,
        after: Option<&[u8]>,
        visit: &mut dyn FnMut(Seen<'_, Self::Row>) -> Flow,
    ) -> Result<(), V::Error> {
        let start = match after {
            Some(after) => Bound::Excluded(Bytes::copy_from_slice(after)),
            None => Bound::Unbounded,
        };
        V::fold(snapshot, &KeyRange { start, end: Bound::Unbounded }, &mut |item| {
            let routing_key = item.routing_key().to_vec();
            visit(Seen::Row { routing_key: &routing_key, row: ItemRow::of(item) })
        })
    }
}
