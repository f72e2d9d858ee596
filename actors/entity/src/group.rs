//! The Raft groups of a node, the workers that run them, and what operators do with them.
//!
//! Each module imports only from those before it: [`node_state`], [`scan`], [`leader`], [`worker`], [`operate`],
//! [`consensus`].

pub(crate) mod consensus;
pub(crate) mod leader;
pub(crate) mod node_state;
pub(crate) mod notices;
pub(crate) mod operate;
pub(crate) mod scan;
pub(crate) mod worker;
