//! Membership and ownership. The ring manager writes this node's cluster state. The gossip agent spreads it and tracks
//! which members are up. The other modules join or create a cluster, introduce members to each other, and carry out
//! changes by operators.

pub mod administration;
#[doc(hidden)]
pub mod automation;
pub(crate) mod capacity;
pub mod claimant;
pub mod compatibility;
pub mod founding;
pub mod gossip_agent;
pub mod introduction;
pub mod joining;
pub mod metadata_manager;
pub(crate) mod plan_status;
pub mod record_keeping;
pub mod refill_notice;
pub mod ring_manager;
#[doc(hidden)]
pub mod stabilizing;
pub mod twin;
