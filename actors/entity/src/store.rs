//! What a Raft group keeps on disk, and which nodes should have it.
//!
//! Each module imports only from those before it: [`rows`], [`disk`], [`locations`], [`placement`], [`view`],
//! [`jobs`], [`indexes`], [`runs`], [`item`], [`archive`].

pub(crate) mod archive;
pub(crate) mod calendar;
pub(crate) mod disk;
pub(crate) mod history;
pub(crate) mod indexes;
pub(crate) mod item;
pub(crate) mod jobs;
pub(crate) mod locations;
pub(crate) mod migrations;
pub(crate) mod placement;
pub(crate) mod rows;
pub(crate) mod runs;
pub(crate) mod view;
