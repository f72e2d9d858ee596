//! The names of all fields that the documents of an index have had. A change of the schema that concerns none of them
//! needs no rebuild.

use crate::node_index::IndexError;
use ringwork_search::document::Fields;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use tantivy::schema::{Field, Value};
use tantivy::{Searcher, TantivyDocument};

/// The names are stored with each commit.
const NAMES_BYTES_MAX: usize = 128 * 1024;

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct FieldNames {
    names: BTreeSet<String>,
    bytes: usize,
    /// Whether there were too many, or an earlier release has built the index.
    is_unknown: bool,
}

impl FieldNames {
    pub(crate) fn unknown() -> Self {
        Self { is_unknown: true, ..Self::default() }
    }

    /// Reads them from the documents, whose JSON is in `text`.
    pub(crate) fn of_documents(searcher: &Searcher, text: Field) -> Result<Self, IndexError> {
        let unreadable = |error: &dyn std::fmt::Display| IndexError(error.to_string());
        let mut names = Self::default();
        for part in searcher.segment_readers() {
            let store = part.get_store_reader(1).map_err(|error| unreadable(&error))?;
            for document in store.iter::<TantivyDocument>(part.alive_bitset()) {
                let document = document?;
                let json = document.get_first(text).and_then(|json| json.as_str()).unwrap_or_default();
                names.note(&serde_json::from_str(json).map_err(|error| unreadable(&error))?);
            }
        }
        Ok(names)
    }

    pub(crate) fn note(&mut self, fields: &Fields) {
        for name in fields.keys() {
            if !self.is_unknown && !self.names.contains(name) {
                self.bytes += name.len();
                self.names.insert(name.clone());
            }
        }
        if self.bytes > NAMES_BYTES_MAX {
            *self = Self::unknown();
        }
    }

    /// Whether something is known to hold for all of them.
    pub(crate) fn all(&self, holds: impl Fn(&str) -> bool) -> bool {
        !self.is_unknown && self.names.iter().all(|name| holds(name))
    }
}
