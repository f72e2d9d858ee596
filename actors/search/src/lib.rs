//! The search module: documents with fields, as items of a vnode, and what a search may ask for. This crate defines
//! what a document may contain, what a query means, and how the answers of several nodes become one. It does not know
//! the index that finds documents (`ringwork-index`), HTTP, or the network.
//!
//! Read the modules in this order: [`value`] (dates, numbers, words), [`schema`] (the fields of an index), [`document`]
//! (what clients send), [`extract`] (documents in values that were stored for themselves), [`items`] (what is stored),
//! [`query`] (the language), [`request`] (a search and its answer), [`order`] (which result comes first), [`similar`]
//! (documents like another one), [`placement`] (which node answers for which documents), [`directory`] (indexes and
//! schemas in the metadata).

pub mod directory;
pub mod document;
pub mod extract;
pub mod items;
pub mod limits;
pub mod order;
pub mod placement;
pub mod query;
#[doc(hidden)]
pub mod recovery;
pub mod request;
pub mod schema;
pub mod similar;
pub mod value;

/// What only the crates of ringwork need. **It is unstable:** any release may change or remove any of it.
#[doc(hidden)]
pub mod internal {
    pub use crate::schema::analyzer::word_lists::Mapping;
    pub use crate::schema::stored::packed as packed_schema;
}
