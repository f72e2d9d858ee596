//! Connections between nodes. This crate decides when to connect, which messages are combined into one write, when a
//! connection counts as broken, and what a sender is told then. It does not know what a message means, or which nodes
//! are members; it asks the [`NetworkHandler`] for both.
//!
//! Two nodes share one *control* and one *request* connection. Both are used in both directions, and the node with the
//! lower id connects. So a heartbeat never waits behind large messages, and two nodes need only these two connections
//! for any number of requests.
//!
//! Reading order: [`network`] (the interface), `peer` (one other node), `link` (one connection), `listener` and `greet`
//! (how a connection is set up), `tunnel` (the way round a broken link), `socket` (the only file that uses TCP), `tls`
//! and [`certificates`] (who may connect).
//!
//! This crate is internal: any release may change it. `ringwork-runtime` has the paths that earlier releases promised.

pub mod authority;
pub mod awaited;
mod carrier;
pub mod certificates;
pub mod cluster_clock;
pub(crate) mod detours;
mod error;
pub mod families;
mod greet;
mod guest;
mod handler;
mod identify_peer;
mod keepalive;
pub mod latencies;
mod link;
mod listener;
mod names;
pub mod network;
mod peer;
mod peer_slot;
pub mod peer_state;
mod pending;
#[doc(hidden)]
pub mod revocation;
mod routes;
#[doc(hidden)]
pub mod secret;
mod socket;
mod tls;
mod tolerant;
mod transfer;
mod tunnel;

pub use error::{CallError, DialError, LinkError, NetworkError, SendError};
pub use handler::{Channel, Incoming, LocalHello, NetworkHandler, Sender};
pub use identify_peer::Answering;
pub use link::Responder;
pub use network::{Network, NetworkLimits, NetworkOptions, PeerSpec};
pub use ringwork_core::wire::handshake::{MemberCheck, RefusalReason, Refused, Welcome};
pub use routes::RouteFault;
pub use socket::{Accepted, Dialling, GivenListener, GivenStream, GivenTransport, Lookup, Transport};
pub use transfer::{TransferReader, TransferStream, TransferWriter};
