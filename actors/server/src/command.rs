//! Code shared by the commands: the HTTP [`client`], reading input, and printing tables. No command opens a node's
//! data.

pub mod access;
pub mod client;
pub mod effects;
pub mod lifeline;
pub mod outgoing;
pub mod progress;
pub(crate) mod proxy;
pub mod source;
pub mod table;
pub(crate) mod whole_body;
