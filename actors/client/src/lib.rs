//! Calls the entities of a ringwork cluster from another process, with the same syntax as on a node. It uses their HTTP
//! routes, so a method needs `#[route]`. It runs on any tokio runtime.
//!
//! ```no_run
//! # extern crate ringwork_entity as ringwork;
//! use ringwork_client::{Remote, RemoteError};
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Default, Serialize, Deserialize)]
//! struct Account {
//!     cents: u64,
//! }
//!
//! #[ringwork::entity("accounts")]
//! impl Account {
//!     #[route]
//!     fn deposit(&mut self, cents: u64) -> u64 {
//!         self.cents += cents;
//!         self.cents
//!     }
//! }
//!
//! async fn deposit(token: &str) -> Result<u64, RemoteError> {
//!     let cluster = Remote::builder(["https://n1:8098", "https://n2:8098"]).token(token).build()?;
//!     cluster.entities::<Account>().at("ann").deposit(500).await
//! }
//! # fn main() {}
//! ```

mod call;
mod error;
mod events;
mod nodes;
mod placement;

pub use call::{RemoteCall, RemoteEntities, RemoteKey};
pub use error::RemoteError;
pub use events::RemoteFollower;
pub use nodes::{Remote, RemoteBuilder};
