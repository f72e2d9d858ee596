//! Links to other clusters, and change streams. The runtime runs them. `host` gives it HTTP and what modules declare,
//! `routes` serves operators and other clusters, `command` is `ringwork replication`, and `screen` shows a status.

pub(crate) mod command;
mod host;
pub(super) mod routes;
pub(super) mod screen;

pub(crate) use host::Http;
pub use host::{Linkable, renderer};
