//! The rules of replication between clusters. A *link* sends the items of some modules to another cluster, which merges
//! them. A *stream* is a link to any other system. The runtime does the sending.
//!
//! [`directory`] has what a cluster knows of its links, `job_owner` says which cluster runs jobs, and [`comparison`]
//! how far a sender has gone through all its items.

pub mod comparison;
pub mod directory;
pub(crate) mod job_owner;

/// The path of release 8d0a28a1.
pub mod duty {
    #[deprecated(note = "it is called JobOwner now, and is internal")]
    pub type Duty = super::job_owner::JobOwner;
}
