//! The data of partitions on this node: the vnode, which processes requests one turn at a time ([`vnode`]), the vnode
//! master of each service, which starts and restarts vnodes ([`vnode_master`]), and the requests that reach them from
//! this node ([`service_core`]) and from other nodes (`remote`).

pub(crate) mod anti_entropy;
pub(crate) mod catching_up;
pub(crate) mod changed_feeds;
pub(crate) mod due_jobs;
pub(crate) mod hosted;
pub(crate) mod items;
pub(crate) mod late_copies;
pub(crate) mod linked;
pub(crate) mod listings;
pub mod messages;
pub(crate) mod relay;
pub(crate) mod remote;
pub(crate) mod sealed_read;
pub mod service_core;
pub(crate) mod switch;
pub(crate) mod tree_table;
pub mod vnode;
pub mod vnode_master;
pub mod watch;
