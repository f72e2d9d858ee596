//! The parts of core and of the runtime that authors of modules and embedders use.

/// What a module needs, in one import.
pub mod prelude {
    #[doc(hidden)]
    pub use ringwork_core::prelude::*;
    #[doc(inline)]
    pub use ringwork_core::prelude::{
        After, Command, Counter, Item, ItemModule, ItemsError, Keyspace, Latest, Lease, Max, Merged, Min,
        OfItems, Once, Outcome, Resolution, Runs, SavedItems, Turn, Vnode, Wire,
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
