//! Items that a struct describes: `#[derive(Item)]` implements everything for them. This module decides how an item
//! with such fields is named, encoded and joined, how it changes from release to release, and how it ends.
//!
//! Reading order: [`field`] (types that can be joined), [`order`] (keys), [`fields`] (the encoding), [`record`] (an
//! item as replicas keep it, with its removal and expiry).

pub mod field;
pub mod fields;
pub(crate) mod layout;
pub mod order;
pub mod record;
pub(crate) mod value;

use crate::clock::hybrid::HybridTime;
use crate::module::vnode::Item;
use crate::wire::WireError;
use fields::Fields;
use order::Ordered;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt::Debug;

/// The key that places an item: text or bytes.
pub trait RoutingKey: Ordered + AsRef<[u8]> + Clone + Debug + Send + Sync + 'static {
    /// The key with these bytes; `None` if they are none.
    fn from_bytes(bytes: &[u8]) -> Option<Self>;
}

impl RoutingKey for String {
    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Self::from_utf8(bytes.to_vec()).ok()
    }
}

impl RoutingKey for Vec<u8> {
    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Some(bytes.to_vec())
    }
}

/// An item whose fields say how they are joined. `#[derive(Item)]` implements it.
pub trait ItemFields: Item {
    /// The type of the field with `#[item(key)]`.
    type Key: RoutingKey;
    /// What names an item among those with the same key: the fields with `#[item(id)]`, or `()`.
    type Id: Ordered + Clone + Debug + Send + Sync + 'static;
    /// Whether a field has `#[item(expires)]`.
    const EXPIRES: bool;

    /// The name of each field and what is stored in it.
    fn format() -> Vec<(&'static str, String)>;

    /// An item with this name and nothing else in it.
    fn with_key(key: Self::Key, id: Self::Id) -> Self;
    /// Its name.
    fn name(&self) -> (Self::Key, Self::Id);
    /// When it expires, in milliseconds since 1970; 0 if it does not.
    fn expires_ms(&self) -> u64;
    /// Whether the two were written by writers who should not both have done so.
    fn conflicts(&self, other: &Self) -> bool;
    /// Whether somebody has a lease on it, or it is closed.
    fn is_taken(&self, now_ms: u64) -> bool;
    /// The time of the latest stamp that orders writes of its fields.
    fn written_at(&self) -> HybridTime {
        HybridTime::default()
    }
    /// See [`field::Field::move_counts`].
    #[doc(hidden)]
    fn move_counts(&mut self, unused_id: u64) {
        let _ = unused_id;
    }
    /// The layouts of the fields, as records store them; `None` if they are not checked.
    #[doc(hidden)]
    fn layouts() -> Option<&'static [u8]> {
        None
    }

    /// Adds all fields.
    fn put_fields(&self, fields: &mut Fields) -> Result<(), WireError>;
    /// Takes its fields out; those that it does not know remain.
    fn take_fields(fields: &mut Fields) -> Result<Self, WireError>;
}

/// The key under which an item with this name is stored: the routing key, or, if it has an id, both.
pub fn stored_key<I: ItemFields>(key: &[u8], id: &I::Id) -> Vec<u8> {
    let id = id.ordered();
    if size_of::<I::Id>() == 0 {
        return key.to_vec();
    }
    [prefix_of(key), id].concat()
}

/// How the keys of all items begin that have an id and this routing key.
pub fn prefix_of(key: &[u8]) -> Vec<u8> {
    prefixed(key, &[])
}

/// The prefix of a key, followed by an encoded id.
pub(crate) fn prefixed(key: &[u8], id: &[u8]) -> Vec<u8> {
    let mut stored = Vec::with_capacity(key.len() + 2 + id.len());
    order::put_bytes(key, &mut stored);
    stored.extend_from_slice(id);
    stored
}

/// The name of a type without the modules that it is in. For the derived implementations.
#[doc(hidden)]
pub fn type_name<T: ?Sized>() -> String {
    without_modules(std::any::type_name::<T>())
}

fn without_modules(name: &str) -> String {
    let mut short = String::with_capacity(name.len());
    let mut word_begins = 0;
    for letter in name.chars() {
        if letter == ':' {
            short.truncate(word_begins);
            continue;
        }

        short.push(letter);
        if !(letter.is_alphanumeric() || letter == '_') {
            word_begins = short.len();
        }
    }
    short
}

/// Serializes an item by its fields. For the derived implementations.
#[doc(hidden)]
pub fn serialize<I: ItemFields, S: Serializer>(item: &I, serializer: S) -> Result<S::Ok, S::Error> {
    let mut fields = Fields::default();
    item.put_fields(&mut fields).map_err(serde::ser::Error::custom)?;
    fields.put_layouts(I::layouts());
    fields.serialize(serializer)
}

/// Reads an item by its fields, and drops those that it does not know. For the derived implementations.
#[doc(hidden)]
pub fn deserialize<'de, I: ItemFields, D: Deserializer<'de>>(deserializer: D) -> Result<I, D::Error> {
    let mut fields = Fields::deserialize(deserializer)?;
    fields.check_layouts(I::layouts()).map_err(serde::de::Error::custom)?;
    I::take_fields(&mut fields).map_err(serde::de::Error::custom)
}

/// What the code that `#[derive(Item)]` writes refers to.
#[doc(hidden)]
pub mod derived {
    pub use super::field::{Field, Max};
    pub use super::fields::Fields;
    pub use super::{ItemFields, deserialize, serialize, stored_key, type_name};
    pub use crate::clock::hybrid::HybridTime;
    pub use crate::module::vnode::Item;
    pub use crate::wire::{Wire, WireError};
    pub use serde::{Deserialize, Deserializer, Serialize, Serializer};
}
