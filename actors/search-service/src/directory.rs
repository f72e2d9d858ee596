//! The indexes known to this node: those created explicitly, and those of Riak Search 1 buckets, which are named after
//! their bucket.

use ringwork_core::cluster::metadata::Metadata;
use ringwork_core::routing::quorum::QuorumDefaults;
use ringwork_kv::directory::{bucket_props, indexes_of_datatypes, search_indexes};
use ringwork_platform::locks::locked;
use ringwork_search::directory::{self, DirectoryError, IndexEntry};
use ringwork_search::schema::{DEFAULT_NAME, DEFAULT_XML, Schema, SchemaError};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};

/// What the default schema gains in an index of kv's data types, as in Riak. Other indexes may have texts in fields
/// with such names.
const FIELDS_OF_DATATYPES: &str = r#"<field name="counter" type="long"/>
    <field name="set" type="string" multiValued="true"/>
    <dynamicField name="*_counter" type="long"/>
    <dynamicField name="*_flag" type="boolean"/>
    <dynamicField name="*_register" type="string"/>
    <dynamicField name="*_set" type="string" multiValued="true"/>
  </fields>"#;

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

    for name in indexes_of_datatypes(metadata, QuorumDefaults::of(n_val)) {
        if let Some(index) = all.get_mut(&name).filter(|index| index.schema_text == DEFAULT_XML) {
            index.schema_text = DEFAULT_XML.replace("</fields>", FIELDS_OF_DATATYPES);
        }
    }

    // Riak Search 1 does not split `ann@example.com`, so a search for it must not find every `com`.
    for index in all.values_mut().filter(|index| index.is_immediate && index.schema_text == DEFAULT_XML) {
        let text_type = r#"class="solr.TextField""#;
        index.schema_text =
            DEFAULT_XML.replace(text_type, &format!(r#"{text_type} autoGeneratePhraseQueries="true""#));
    }
    all
}

/// An index with what searches need of it.
pub(super) struct Listed {
    pub(super) index: Arc<Index>,
    schema: OnceLock<Result<Arc<Schema>, SchemaError>>,
    /// The name of that schema between nodes.
    pub(super) fingerprint: u64,
    /// The services that have items for it, each with the incarnation that a search must specify.
    pub(super) sources: Vec<(&'static str, u64)>,
}

impl Listed {
    pub(super) fn schema(&self) -> Result<Arc<Schema>, SchemaError> {
        self.schema.get_or_init(|| Schema::from_xml(&self.index.schema_text).map(Arc::new)).clone()
    }
}

/// All indexes, kept until the metadata changes: reading them takes longer than most searches.
#[derive(Default)]
pub(super) struct Catalog(Mutex<Option<(Arc<Metadata>, ByName)>>);

type ByName = BTreeMap<String, Arc<Listed>>;

impl Catalog {
    pub(super) fn get(
        &self,
        metadata: Arc<Metadata>,
        n_val: usize,
        name: &str,
    ) -> Result<Arc<Listed>, DirectoryError> {
        let mut kept = locked(&self.0);
        kept.take_if(|(of, _)| !Arc::ptr_eq(of, &metadata));
        let (_, all) = kept.get_or_insert_with(|| {
            let mut sources = super::sources::by_index(&metadata, n_val);
            let listed = |(name, index): (String, Index)| {
                let sources = sources.remove(&name).unwrap_or_default();
                let fingerprint = super::indexing::fingerprint(&index.schema_text);
                (
                    name,
                    Arc::new(Listed {
                        index: Arc::new(index),
                        schema: OnceLock::new(),
                        fingerprint,
                        sources,
                    }),
                )
            };
            (metadata.clone(), indexes(&metadata, n_val).into_iter().map(listed).collect())
        });
        all.get(name).cloned().ok_or_else(|| DirectoryError::UnknownIndex(name.chars().take(128).collect()))
    }
}
