//! Why a node does not start: one message for each reason, with a way out. The start decides which reason applies.

use ringwork_core::internal::advice::PROGRAM;
use ringwork_core::limits::{BOOTS_MAX, SERVICE_NAME_BYTES_MAX};
use ringwork_core::module::store::StoreError;
use ringwork_core::ring::RingSize;
use ringwork_platform::files::FileError;
use std::path::{Path, PathBuf};

/// Why a node did not start. No part of it is running.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// One of the node's own files cannot be used.
    #[error(transparent)]
    File(#[from] FileError),
    /// The store cannot be used.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Another process uses the directory.
    #[error(
        "{} is in use by another process: is this node running already? Stop it, or choose another \
         node.data_dir", .0.display()
    )]
    InUse(PathBuf),
    /// Another process has this node's identity.
    #[error("{0}")]
    Twin(String),
    /// The ring has another size than the configured one.
    #[error(
        "cluster.ring_size is {configured}, but the ring in {} was born with {kept} partitions, and a ring's size \
         does not change: set cluster.ring_size = {kept}", file.as_deref().unwrap_or(Path::new("memory")).display()
    )]
    RingSize {
        /// The configured size.
        configured: RingSize,
        /// The size of the stored ring.
        kept: RingSize,
        /// The file of the stored ring.
        file: Option<PathBuf>,
    },
    /// A file is missing that the directory had before.
    #[error("{} is missing, although this node has kept data beside it. Way out: restore it from a backup of this \
             very directory; without it the data cannot be served", .0.display())]
    Missing(PathBuf),
    /// A rebuild without an identity file.
    #[error(
        "{} has no identity to rebuild: put the file 'identity' of the node there whose data is lost; without it the \
         node cannot come back as itself: start a new one and run '{PROGRAM} cluster force-replace OLD NEW'",
        .0.display()
    )]
    NoIdentity(PathBuf),
    /// A rebuild with a store that is not empty.
    #[error(
        "{} is there, and a rebuild begins with an empty one: move it away first, or start without --rebuild to use it",
        .0.display()
    )]
    StoreInTheWay(PathBuf),
    /// A rebuild without a ring file and without seeds.
    #[error("{} has no file 'ring', so a rebuild has to ask a member of the cluster: name one with --join",
             .0.display())]
    NoSeeds(PathBuf),
    /// The directory has been started too often.
    #[error(
        "{} has been started {BOOTS_MAX} times; message ids have no room for more: begin a new data directory",
        .0.display()
    )]
    Boots(PathBuf),
    /// The system gives no random bytes.
    #[error("the operating system gives no random bytes: {0}")]
    Randomness(std::io::Error),
    /// A thread cannot be started.
    #[error("a thread cannot be started: {0}")]
    Thread(std::io::Error),
    /// The node's name, address or location is not valid.
    #[error("{0}")]
    Member(String),
    /// The cluster address cannot be used.
    #[error(transparent)]
    Network(#[from] ringwork_net::NetworkError),
    /// The name of a service is not valid.
    #[error(
        "service name {0:?} is not 1 to {SERVICE_NAME_BYTES_MAX} lower-case letters and digits, or is taken"
    )]
    ServiceName(&'static str),
    /// A module cannot run as it is set up. Nothing was changed.
    #[error("{0}")]
    Module(String),
    /// The data directory does not fit this node, its settings or its flags.
    #[doc(hidden)]
    #[error("{0}")]
    Mismatch(String),
}
