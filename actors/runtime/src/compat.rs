//! Paths of release 0.1 for items that have moved since. Programs that use them still compile, with a warning that says
//! where to look.

use crate::cluster::ring_manager::RingMessage;
use crate::net::Responder;
use ringwork_core::cluster::membership::{Ownership, StatePart};
use ringwork_core::ids::NodeId;

macro_rules! moved {
    ($($old:ident => $($new:ident)::+;)+) => {$(
        #[deprecated(since = "0.1.1", note = "it has moved: the front page of ringwork_runtime says where to")]
        #[allow(missing_docs)]
        pub mod $old {
            pub use crate::$($new)::+::*;
        }
    )+};
}

moved! {
    coordinator => request;
    files => platform::files;
    messages => partition::messages;
    node_core => context::node_core;
    post => platform::post;
    randomness => platform::randomness;
    resting => context::resting;
    run_time_settings => context::run_time_settings;
    service_core => partition::service_core;
    spawner => platform::spawner;
    start_error => storage::start_error;
    store => storage::engine;
    telemetry => platform::telemetry;
    time => platform::time;
    vnode_master => partition::vnode_master;
    watch => partition::watch;
}

macro_rules! renamed {
    ($($old:ident => $($new:ident)::+ { $($now:ident as $was:ident),+ })+) => {$(
        #[deprecated(since = "0.1.1", note = "it has moved: the front page of ringwork_runtime says where to")]
        #[allow(missing_docs)]
        pub mod $old {
            pub use crate::$($new)::+::*;
            pub use crate::$($new)::+::{$($now as $was),+};
        }
    )+};
}

renamed! {
    administration => cluster::administration { HintedStatus as StrayStatus }
    families => net::families { HINTED as STRAYS, OWNERSHIP_NOTICE as BEQUEST }
    metadata => context::metadata { PublishedMetadata as MetadataBoard }
    ring_manager => cluster::ring_manager { OwnershipNotice as Bequest }
    strays => storage::hinted { HintedPartitions as StrayTable }
}

/// The same for a module whose parts have moved to several places.
#[deprecated(
    since = "0.1.1",
    note = "it is in ringwork_runtime::repair and ringwork_runtime::context::repair_monitor"
)]
pub mod antientropy {
    #[allow(missing_docs)]
    pub mod board {
        pub use crate::context::repair_monitor::{RepairMonitor as RepairBoard, *};
    }
}

/// Likewise.
#[deprecated(since = "0.1.1", note = "it is in ringwork_runtime::partition::vnode")]
pub mod vnode {
    pub use crate::partition::vnode::*;
    pub use crate::storage::incarnation::Incarnation;
}

pub(crate) use {moved, renamed};

impl<V: ringwork_core::module::vnode::Vnode> crate::partition::vnode_master::Routes<V> {
    /// An empty table.
    #[deprecated(note = "use `default`: a table has room for any number of partitions")]
    pub fn new(_partitions: usize) -> Self {
        Self::default()
    }
}

/// Messages of the first release that have other names now. They can be built, but not matched.
#[allow(non_snake_case, missing_docs)]
impl RingMessage {
    #[deprecated(since = "0.1.1", note = "use HintedAsked")]
    pub fn StraysAsked(node: NodeId, generation: u64, respond: Responder) -> Self {
        Self::HintedAsked(node, generation, respond)
    }

    #[deprecated(since = "0.1.1", note = "use HintedReply")]
    pub fn StraysTold(node: NodeId, round: u64, part: Option<StatePart>) -> Self {
        Self::HintedReply(node, round, part)
    }

    #[deprecated(since = "0.1.1", note = "use AskState")]
    pub fn Heard(ownership: Ownership) -> Self {
        Self::AskState(ownership.holder)
    }
}
