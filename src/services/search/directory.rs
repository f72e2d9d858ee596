//! The indexes known to this node: those created explicitly, and those of Riak Search 1 buckets, which are named after
//! their bucket.

use ringwork_core::cluster::metadata::Metadata;
use ringwork_core::routing::quorum::QuorumDefaults;
use ringwork_kv::directory::{bucket_props, search_indexes};
use ringwork_search::directory::{self, DirectoryError, IndexEntry};
use ringwork_search::schema::DEFAULT_NAME;
use std::collections::BTreeMap;

/// An index with its schema.
#[derive(Clone, Debug)]
pub(super) struct Index {
    pub(super) entry: IndexEntry,
    pub(super) schema_text: String,
    /// Whether every change is searchable immediately, as in Riak Search 1.
    pub(super) is_immediate: bool,
}

/// All indexes.
pub(super) fn indexes(metadata: &Metadata, n_val: usize) -> BTreeMap<String, Index> {
    let mut all: BTreeMap<String, Index> = BTreeMap::new();
    for (name, entry) in directory::indexes(metadata) {
        if let Ok(schema_text) = directory::schema_text(metadata, &entry.schema) {
            all.insert(name, Index { entry, schema_text, is_immediate: false });
        }
    }
    for name in search_indexes(metadata, QuorumDefaults::of(n_val)).into_keys() {
        let by_name =
            bucket_props(metadata, ringwork_kv::DEFAULT_TYPE, name.as_bytes(), QuorumDefaults::of(n_val));
        if !all.contains_key(&name) && by_name.is_ok_and(|props| props.search) {
            let entry = IndexEntry { schema: DEFAULT_NAME.to_owned(), incarnation: 0 };
            let schema_text = directory::schema_text(metadata, DEFAULT_NAME).unwrap_or_default();
            all.insert(name, Index { entry, schema_text, is_immediate: true });
        }
    }
    all
}

/// Looks up an index by name.
pub(super) fn index(metadata: &Metadata, n_val: usize, name: &str) -> Result<Index, DirectoryError> {
    let found = indexes(metadata, n_val).remove(name);
    found.ok_or_else(|| DirectoryError::UnknownIndex(name.chars().take(128).collect()))
}
