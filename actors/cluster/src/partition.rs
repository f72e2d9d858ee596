//! The data of partitions on this node: the vnode, which processes requests one turn at a time ([`vnode`]), the vnode
//! master of each service, which starts and restarts vnodes ([`vnode_master`]), and the requests that reach them from
//! this node ([`service_core`]) and from other nodes (`remote`).

pub(crate) mod anti_entropy;
pub(crate) mod catching_up;
pub(crate) mod changed_feeds;
pub(crate) mod due_jobs;
pub mod hosted;
pub mod items;
pub(crate) mod late_copies;
pub mod linked;
pub(crate) mod listings;
pub mod messages;
pub mod relay;
pub mod remote;
pub(crate) mod responsiveness;
pub(crate) mod sealed_read;
pub mod service_core;
pub mod switch;
pub(crate) mod tree_table;
pub mod vnode;
pub mod vnode_master;
pub mod watch;
