//! The documented interface: what authors of modules, and programs that embed a node, use of the inner crates.

/// What a module needs, in one import.
pub mod prelude {
    #[doc(inline)]
    pub use ringwork_cluster::actor::{ActorModule, Call, Entries, Handles, OfActor, VnodeHandle};
    #[doc(hidden)]
    pub use ringwork_core::prelude::*;
    #[doc(inline)]
    pub use ringwork_core::prelude::{
        After, CallId, Command, Counter, Effect, Item, ItemModule, ItemsError, Keyspace, Latest, Lease, Max,
        Merged, Min, OfItems, Once, Outcome, Outgoing, Ranking, Resolution, Runs, SavedItems, Turn, Vnode,
        Wire,
    };
    // Only the derive: the trait's `put` would hide that of other traits, such as `BufMut`.
    #[doc(inline)]
    pub use ringwork_derive::Ordered;
    #[doc(inline)]
    pub use ringwork_platform::trace::traceparent;
    #[doc(inline)]
    pub use ringwork_server::command::outgoing::{HttpClient, http_client};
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

/// What a hand-written [`Vnode`](prelude::Vnode) needs beside the prelude: its rows, and coverage queries.
pub mod vnode {
    #[doc(inline)]
    pub use {
        ringwork_cluster::request::{Covering, Listing, ReadFailure, ReadResult, WriteResult},
        ringwork_core::listing::state::CoverageFailure,
        ringwork_core::module::item::order::Ordered,
        ringwork_core::module::question::Seen,
        ringwork_core::prelude::{
            Direction, Earlier, EveryItem, Flow, HybridTime, ItemRow, Items, KeyRange, NoQuestion, Partition,
            Question, Read, Row, Snapshot, StoreError, VisitItem,
        },
        ringwork_core::routing::quorum::Refusal,
        ringwork_core::wire::{WireError, from_stored, stored},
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
    pub use {
        ringwork_platform::spawner::Placement,
        ringwork_runtime::node::{Node, NodeBuilder, NodeOptions, StartError},
    };
}

/// Adds a module to a node: its settings, routes, state for handlers, metrics and commands.
pub mod modules {
    #[doc(inline)]
    pub use ringwork_core::ids::ReplicaId;
    #[doc(inline)]
    pub use ringwork_server::modules::{
        ActorAt, ActorFactory, Actors, AllActors, AppState, At, Buckets, CallError, Calls, Claimed,
        CommandHelp, DashboardView, DevPort, Examples, Following, FollowingAll, LoggedIn, Metric, Module,
        Modules, Needed, Permissions, Port, Problem, Route, Routes, Service, ShownInHelp, Visitor, events,
    };
}

/// The `main` of a node program, with the commands for operators and those that its modules add.
pub mod program {
    pub use crate::beside::{NotHosted, RunningNode, run_beside};
    #[doc(inline)]
    pub use ringwork_cli::program::run;
    #[doc(hidden)]
    pub use ringwork_cli::program::{command_line, run_command};
}

/// Runs a whole node, with its HTTP server, inside another program.
#[allow(deprecated)]
pub mod server {
    #[doc(inline)]
    pub use ringwork_server::server::{ServeError, Served, options, serve, serve_program, trial_options};
    #[doc(hidden)]
    pub use ringwork_server::server::{app_state, look_around, serve_given, wait_for_members};
}

/// A node's settings. They are loaded once, before anything starts. `ringwork config reference` describes them.
pub mod settings {
    #[doc(hidden)]
    pub use ringwork_server::settings::{
        CONFIG_FILE_BYTES_MAX, ClusterSettings, Durability, ENVIRONMENT_PREFIX, ENVIRONMENT_SEPARATOR,
        Engine, HandoffSettings, HttpSettings, Key, Kind, LOCATION_CHARACTERS_MAX, LOG_FILTER_BYTES_MAX,
        LogFormat, LogSettings, NODE_NAME_CHARACTERS_MAX, NodeSettings, Origin, PATH_BYTES_MAX, PROBLEMS_MAX,
        Problem, QuorumSetting, QuorumSettings, Rate, RepairSettings, RetentionAge, Rule, RuntimeSettings,
        Section, SectionValues, SecuritySettings, SettingsOfModule, Size, Span, Stated, StoreSettings,
        TransferPriority, ValueError, Values, environment, keys, read_field, reference, sections, toml_value,
    };
    #[doc(inline)]
    pub use ringwork_server::settings::{Loaded, Override, Settings, SettingsError, Sources};

    #[doc(hidden)]
    pub mod resources {
        pub use ringwork_server::settings::resources::{DiskSettings, MemorySettings};
    }
}
