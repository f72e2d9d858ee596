//! Paths of release 0.1 for items that have moved since. Programs that use them still compile, with a warning that says
//! where to look.

macro_rules! moved {
    ($($old:ident => $($new:ident)::+;)+) => {$(
        #[deprecated(since = "0.1.1", note = "it has moved: see src/compat.rs of ringwork-runtime")]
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
        #[deprecated(since = "0.1.1", note = "it has moved: see src/compat.rs of ringwork-runtime")]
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
    pub use ringwork_store::incarnation::Incarnation;
}

pub(crate) use {moved, renamed};

#[allow(deprecated)]
impl crate::node::NodeBuilder {
    #[deprecated(note = "use the crate ringwork-entity")]
    #[doc(hidden)]
    pub fn groups<B: crate::context::groups::GroupsBuilder + Default>(
        self,
        change: impl FnOnce(&mut B),
    ) -> Self {
        self.with_entities(change)
    }
}
