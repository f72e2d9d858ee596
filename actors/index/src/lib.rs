//! The full-text index of a node, over tantivy. It is derived from documents that vnodes store, and never the only copy
//! of anything: what is missing or damaged is built again. This crate decides how a document is laid out in the index,
//! and how a query is answered from it. It does not know where documents come from, or what other nodes have.
//!
//! Read the modules in this order: [`node_index`] (one index: documents in, commits), `slots` and `layout` (fields of
//! documents as fields of tantivy), `analysis` (text as words), `compile` (a query as one of tantivy's), `frequencies`
//! (scores) with `tallies`, `phrase`, `nested`, `in_order` and `excluded` (queries of our own), `columns` (values of
//! fields), `collect` (the best results), `counts` (facets), `search` (a whole search), `highlight`, `explain` (how a
//! score comes about), `words` (the words of a field), `deadline` (the time limit), `writer_files` (how merges read),
//! `field_names` (whether another schema needs a rebuild), `id_ranges` (the documents of a bucket).

mod analysis;
mod collect;
mod columns;
mod compile;
mod counts;
mod deadline;
mod excluded;
mod explain;
mod field_names;
mod frequencies;
mod highlight;
mod id_filter;
mod id_ranges;
mod in_order;
mod layout;
mod nested;
pub mod node_index;
mod phrase;
mod search;
mod slots;
mod tallies;
mod words;
mod writer_files;

pub use deadline::TimeIsOver;
pub use node_index::{IndexError, NodeIndex};
pub use search::Reading;
pub use words::{query_words, words_of};

/// What only the crates of ringwork need. **It is unstable:** any release may change or remove any of it.
#[doc(hidden)]
pub mod internal {
    pub use crate::id_ranges::IdRange;
}
