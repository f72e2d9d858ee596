//! The parts of core and of the runtime that authors of modules and embedders use.

/// What a module needs, in one import.
///
/// This includes the low-level trait [`Vnode`](ringwork_core::module::vnode::Vnode) and its types. They are documented
/// in [`ringwork_core::module`].
pub mod prelude {
    #[doc(hidden)]
    pub use ringwork_core::prelude::*;
    #[doc(inline)]
    pub use ringwork_core::prelude::{
        CallId, Command, Counter, Effect, Item, ItemModule, ItemsError, Latest, Lease, Max, Min, OfItems,
        Once, Outgoing, Ranking, Runs, SavedItems,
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
///
/// `TestHarness`, `check_laws` and `check_listing_laws` test a low-level `Vnode`. They are here too, and are documented
/// in [`ringwork_core::module::testing`].
pub mod testing {
    #[doc(inline)]
    pub use ringwork_core::module::testing::{
        Draw,
        commands::{call, check_module, harness, run, save},
        format::check_format,
    };
    #[doc(hidden)]
    pub use ringwork_core::module::testing::{check_laws, check_listing_laws, harness::TestHarness};
}

/// A node without HTTP, inside another program.
pub mod node {
    #[doc(inline)]
    pub use ringwork_runtime::{
        node::{Node, NodeBuilder, NodeOptions, StartError},
        platform::spawner::Placement,
    };
}
