//! What a Raft group keeps on disk, and which nodes should have it.
//!
//! Each module imports only from those before it: [`rows`], [`disk`], [`placement`].

pub(crate) mod disk;
pub(crate) mod placement;
pub(crate) mod rows;
