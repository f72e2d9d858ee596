//! The parts of core and of the runtime that authors of modules and embedders use.

/// What a module needs, in one import.
pub mod prelude {
    #[doc(hidden)]
    pub use ringwork_core::prelude::*;
    #[doc(inline)]
    pub use ringwork_core::prelude::{
        After, CallId, Command, Counter, Effect, Item, ItemModule, ItemsError, Keyspace, Latest, Lease, Max,
        Merged, Min, OfItems, Once, Outcome, Outgoing, Ranking, Resolution, Runs, SavedItems, Turn, Vnode,
        Wire,
    };
    #[doc(inline)]
    pub use ringwork_runtime::actor::{ActorModule, Call, Entries, Handles, OfActor, VnodeHandle};
    #[doc(no_inline)]
    pub use {
        crate::declare,
        crate::modules::{
            Actors, CallError, Calls, LoggedIn, Module, Modules, Needed, Permissions, Problem, Service,
            events,
        },
        actix_web::{HttpRequest, HttpResponse, web},
        ringwork_core::routing::quorum::{Count, QuorumOptions},
    };
}

/// Tests of a module on one replica, and against the laws.
pub mod testing {
    #[doc(inline)]
    pub use ringwork_core::module::testing::{
        Draw, check_laws, check_listing_laws,
        commands::{call, check_module, harness, run, save},
        format::check_format,
        harness::TestHarness,
    };
}

/// A node without HTTP, inside another program.
pub mod node {
    #[doc(inline)]
    pub use ringwork_runtime::{
        node::{Node, NodeBuilder, NodeOptions, StartError},
        platform::spawner::Placement,
    };
}
