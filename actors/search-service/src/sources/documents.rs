//! Documents that were added with Solr's `update`.

use super::{Entry, Source, Wanted};
use crate::directory;
use ringwork_core::cluster::metadata::Metadata;
use ringwork_core::module::item::record::Record;
use ringwork_core::module::item_module::OfItems;
use ringwork_search::document::block;
use ringwork_search::items::{Documents, StoredDocument, parts};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The source for documents that the search module stores.
#[derive(Default)]
pub(crate) struct AddedDocuments;

impl Source for AddedDocuments {
    type Vnode = OfItems<Documents>;

    fn indexes(metadata: &Metadata, n_val: usize) -> BTreeMap<String, Wanted> {
        let all = directory::indexes(metadata, n_val).into_iter();
        all.map(|(name, of)| {
            (name, Wanted { schema: of.schema_text, incarnation: of.entry.incarnation, selection: None })
        })
        .collect()
    }

    fn entry(
        &mut self,
        _: &Arc<Metadata>,
        key: &[u8],
        item: Option<Record<StoredDocument>>,
        now_ms: u64,
    ) -> Option<Entry> {
        let (index, incarnation, id) = std::str::from_utf8(key).ok().and_then(parts)?;
        let stored = item.and_then(|record| record.at(now_ms));
        Some(Entry {
            ends_ms: Vec::new(),
            index: index.to_owned(),
            incarnation: Some(incarnation),
            id: id.to_owned(),
            routing_key: key.to_vec(),
            texts: stored.map(|document| block::documents(document.text.value())).unwrap_or_default(),
            deletes: None,
        })
    }
}
