//! Links to other clusters, and change streams. `ringwork-replication` runs them. `host` gives it HTTP and what modules
//! declare, `routes` serves operators and other clusters, and `findings` says what in a status needs attention.

pub mod findings;
pub mod host;
pub mod routes;

pub(crate) use host::Http;
pub use host::{Linkable, renderer};
