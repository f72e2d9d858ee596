//! What only the crates of ringwork need. **It is unstable:** any release may change or remove any of it.

#![allow(missing_docs)]

pub use crate::draw::Draw;
pub use crate::knobs::removals::shorten_removals;
pub use crate::module::formats::Formats;
pub use crate::module::horizon::Horizon;
pub use crate::replication::job_owner::JobOwner;
pub use crate::wire::naming::name_of;

pub mod advice {
    pub use crate::advice::*;
}

pub mod automation {
    pub use crate::cluster::membership::automation::*;
}

pub mod backoff {
    pub use crate::backoff::*;
}

pub mod capacity {
    pub use crate::cluster::capacity::*;
    pub use crate::module::store::fullness::Fullness;
}

pub mod confirmed {
    pub use crate::clock::confirmed::*;
}

pub mod copies {
    pub use crate::routing::copies::*;
}

pub mod losses {
    pub use crate::cluster::losses::*;
}

pub mod features {
    pub use crate::cluster::metadata::features::later::*;

    /// A bit of the handshake: calls of entities and requests to vnodes can name their request and their trace.
    pub const FEATURE_CAUSES: u64 = crate::wire::handshake::FEATURE_CAUSES;
    /// A bit of the handshake: the node opens tunnels for other members, and understands the next five bits.
    pub const FEATURE_TUNNELS: u64 = crate::wire::handshake::FEATURE_TUNNELS;
    /// Only in a greeting for a transfer: the connection is to become a tunnel instead.
    pub const HELLO_WANTS_TUNNEL: u64 = 1 << 12;
    /// Only in a greeting: it has come through a tunnel.
    pub const HELLO_IS_TUNNELLED: u64 = 1 << 13;
    /// Only in a greeting: a large message is exchanged before the connection is used.
    pub const HELLO_TRIES_LARGE: u64 = 1 << 14;
    /// Only in a greeting: the node with the higher id connects, because the other one has not managed to.
    pub const HELLO_IS_REVERSED: u64 = crate::wire::handshake::HELLO_IS_REVERSED;
    /// Only in the answer to a greeting that tries a large message: the node has connections to most members.
    pub const WELCOME_HAS_MAJORITY: u64 = 1 << 16;
    /// A bit of the handshake: requests to vnodes name their [`super::Formats`], and pages can be summed.
    pub const FEATURE_FORMATS: u64 = crate::wire::handshake::FEATURE_FORMATS;
}

pub mod inspection {
    pub use crate::module::inspection::*;
}

pub mod integrity {
    pub use crate::module::store::integrity::*;
}

pub mod layout {
    pub use crate::module::item::layout::*;
    pub use crate::module::item::order::Ordered;
    pub use crate::module::item::order::shape::{ALL_VARIANTS, Shape};
}

pub mod quarantine {
    pub use crate::module::quarantine::*;
}

pub mod reason {
    pub use crate::reason::*;
}

pub mod scale {
    pub use crate::cluster::scale::*;
}

pub mod server_events {
    pub use crate::server_events::*;
}

pub mod shares {
    pub use crate::module::shares::*;
}

pub mod stability {
    pub use crate::cluster::stability::*;
}

pub mod value {
    pub use crate::module::item::value::*;
}

pub mod versioned {
    pub use crate::wire::versioned::*;
}

/// How long a claim of a job lasts.
pub const CLAIM_LASTS_MS: u64 = crate::module::outbox::CLAIM_LASTS_MS;
