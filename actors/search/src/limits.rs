//! Limits of the search module.

/// Maximum size of the name of an index or a schema.
pub const NAME_BYTES_MAX: usize = 128;
/// Maximum size of a document's id. With the name of the index it is a routing key.
pub const ID_BYTES_MAX: usize = 3072;
/// Maximum size of a document, as JSON.
pub const DOCUMENT_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum number of documents with one id. Each write of one reads and indexes all of them.
pub(crate) const DUPLICATES_MAX: usize = 100;
/// Maximum number of values in a document.
pub const VALUES_MAX: usize = 10_000;
/// Maximum size of a schema as it is stored. Every node keeps all schemas in memory. Larger XML is compressed.
pub const SCHEMA_BYTES_MAX: usize = 60 * 1024;
/// Maximum size of a schema, as XML.
pub(crate) const SCHEMA_TEXT_BYTES_MAX: usize = 512 * 1024;
/// Maximum size of a query.
pub const QUERY_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of clauses in a query.
pub const CLAUSES_MAX: usize = 1024;
/// No longer used: a phrase of any length ends at the time limit of its search.
pub const SHORT_PHRASE_WORDS_MAX: usize = 16;
/// No longer used, as [`SHORT_PHRASE_WORDS_MAX`].
pub const PHRASE_LOOKUPS_MAX: u64 = 10_000_000;
/// How deep parentheses can be nested.
pub const DEPTH_MAX: usize = 32;
/// A wildcard or a regular expression that stands for more terms is searched without a list of them.
pub const EXPANDED_TERMS_MAX: usize = 10_000;
/// Maximum number of results before and on a page. A cursor leads further.
pub const RESULTS_MAX: usize = 10_000;
/// Maximum size of the documents that one node returns for a search.
pub const ANSWER_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum number of different values that a facet can count.
pub const FACET_VALUES_MAX: usize = 100_000;
/// Maximum size of a value that is split into n-grams, each of which is a word of the index.
pub const GRAM_TEXT_BYTES_MAX: usize = 64 * 1024;
/// Maximum size of the name of a field.
pub const FIELD_NAME_BYTES_MAX: usize = 1024;
/// Maximum size of a value that is searched as a whole, as in Lucene.
pub const WORD_BYTES_MAX: usize = 32_766;
