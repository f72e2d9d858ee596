//! The HTTP side of a node: connections, admission, logins and permissions, and what handlers share. It knows no route
//! and no module.
//!
//! This crate is internal: any release may change it. `ringwork-node` has the paths that earlier releases promised.

#[cfg(feature = "chat-state")]
pub mod compat;
/// Empty without the feature `chat-state`.
#[cfg(not(feature = "chat-state"))]
pub mod compat {}
pub mod front;
pub mod percent;
pub mod security;
pub mod visitors;
