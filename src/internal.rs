//! What only the crates of ringwork need. **It is unstable:** any release may change or remove any of it.

#[doc(hidden)]
pub use ringwork_node::internal::*;

/// Reads documents as a node does, and as `ringwork search add` does. `kind` chooses their format.
#[doc(hidden)]
pub fn read_documents(kind: u8, bytes: &[u8]) {
    ringwork_search_service::internal::read_update(kind, bytes);
    ringwork_search_service::internal::read_file(bytes);
}
