//! Membership and ownership. The ring manager writes this node's cluster state. The gossip agent spreads it and tracks
//! which members are up. The other modules join or create a cluster, introduce members to each other, and carry out
//! changes by operators.

pub mod administration;
pub(crate) mod claimant;
pub(crate) mod founding;
pub(crate) mod gossip_agent;
pub(crate) mod introduction;
pub(crate) mod joining;
pub(crate) mod metadata_manager;
pub(crate) mod plan_status;
pub mod ring_manager;
pub(crate) mod twin;
