//! The sources of searchable data: added documents, kv objects and chat messages. Each source lists its indexes and
//! converts its items to index entries. `indexing` reads the items.

mod documents;
mod key_set;
mod messages;
mod objects;

pub(super) use documents::AddedDocuments;
pub(super) use key_set::KeySet;
pub(super) use messages::{MESSAGES_INDEX, Messages};
pub(super) use objects::{Objects, id_ranges};

use ringwork_core::cluster::metadata::Metadata;
use ringwork_core::module::vnode::Vnode;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// An index that a source has items for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Wanted {
    /// The text of its schema.
    pub(super) schema: String,
    /// Changes whenever a different set of items belongs to the index.
    pub(super) incarnation: u64,
    /// `Some` if items can be attached to the index, and detached from it.
    pub(super) selection: Option<Selection>,
}

/// The keys of the items that belong to an index.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Selection {
    /// Tells the index apart from earlier ones of the same name.
    pub(super) created: u64,
    pub(super) keys: KeySet,
    /// Those of them that have a document for each sibling.
    pub(super) with_siblings: KeySet,
}

/// The representation of an item in an index.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Entry {
    /// The index.
    pub(super) index: String,
    /// The incarnation of the index, or `None` for any.
    pub(super) incarnation: Option<u64>,
    /// Identifies the item in the index.
    pub(super) id: String,
    /// The key that determines the item's partition.
    pub(super) routing_key: Vec<u8>,
    /// Its documents, as JSON.
    pub(super) texts: Vec<String>,
    /// When each of them expires. It can be empty if none does.
    pub(super) ends_ms: Vec<Option<u64>>,
    /// A query for other documents that the item deletes.
    pub(super) deletes: Option<String>,
}

/// Items of a service that can be searched.
pub(super) trait Source: Send + 'static {
    /// The service.
    type Vnode: Vnode;

    /// The indexes that it has items for, by their names.
    fn indexes(metadata: &Metadata, n_val: usize) -> BTreeMap<String, Wanted>;

    /// The entry for the item with this key, or `None` if it belongs to no index. `item` is `None` if it was removed.
    fn entry(
        &mut self,
        metadata: &Arc<Metadata>,
        key: &[u8],
        item: Option<<Self::Vnode as Vnode>::Item>,
        now_ms: u64,
    ) -> Option<Entry>;
}

/// For each index the services that have items for it, each with the incarnation that a search must specify.
pub(super) fn by_index(metadata: &Metadata, n_val: usize) -> BTreeMap<String, Vec<(&'static str, u64)>> {
    fn of<S: Source>(metadata: &Metadata, n_val: usize) -> (&'static str, BTreeMap<String, Wanted>) {
        (S::Vnode::SERVICE, S::indexes(metadata, n_val))
    }
    let mut all = BTreeMap::<String, Vec<_>>::new();
    for (service, indexes) in
        [of::<AddedDocuments>, of::<Objects>, of::<Messages>].map(|of| of(metadata, n_val))
    {
        indexes
            .into_iter()
            .for_each(|(name, wanted)| all.entry(name).or_default().push((service, wanted.incarnation)));
    }
    all
}
