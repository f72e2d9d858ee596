//! The node's side of `ringwork backup`, `restore`, `export` and `import`, and what modules declare for them.
//!
//! [`routes`] reads and merges items and metadata. [`origins`] notes which backup has brought an entry of the metadata.
//! [`archive`] gives an archive its changes, and closes a cluster for its restore.
//! [`history`] keeps one recovery from undoing another, and [`links`] keeps linked clusters in step with them.

pub mod archive;
pub mod history;
pub mod last;
pub mod links;
pub mod origins;
mod portable;
pub mod protocol;
mod restorable;
pub mod routes;

pub use portable::{BatchRoute, Exporter, ImportRequest, Kind, Portable, joined};
pub use restorable::{Lookup, RecoveredPart, Renew, Restorable, Selection};

use ringwork_cluster::context::cluster_record;
use ringwork_cluster::context::quarantine;
use ringwork_core::replication::directory;
use ringwork_replication::NOTES;

/// The namespace of users and roles.
pub const ACCOUNTS: &str = "accounts";
/// The namespace of revoked certificates.
pub const REVOCATIONS: &str = "revocations";
/// The namespaces that belong to the cluster, not to a module. A new cluster often has entries of its own there.
pub const OF_THE_CLUSTER: [&str; 4] = [ACCOUNTS, REVOCATIONS, "services", "settings"];
/// The namespaces that no backup needs. A restored link would send old data to its target.
pub const NOT_BACKED_UP: [&str; 7] = [
    ringwork_cluster::context::archive::NAMESPACE,
    cluster_record::NAMESPACE,
    origins::NAMESPACE,
    last::NAMESPACE,
    directory::NAMESPACE,
    NOTES,
    quarantine::NAMESPACE,
];
