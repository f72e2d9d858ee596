//! A ringwork node without modules. A program that has only its own modules depends on this crate, and compiles neither
//! chat nor kv nor search. The crate `ringwork` adds these three and has the same paths.
//!
//! | to | see |
//! |---|---|
//! | write a module | [`prelude`] |
//! | add it to a node, and call it from routes | [`modules`], [`program::run`] |
//! | test it | [`testing`], and the crate `ringwork-sim` |
//! | run a node inside another program | [`program::run_beside`], [`server`], or [`node`] without HTTP |

mod beside;
mod facade;
mod released;

/// What only the crates of ringwork need. **It is unstable:** any release may change or remove any of it.
pub mod internal {
    #[doc(hidden)]
    pub use {
        ringwork_cli as cli, ringwork_core::internal as core, ringwork_http as http,
        ringwork_runtime::internal::*, ringwork_server as server,
    };
}

pub use facade::{modules, node, prelude, program, server, settings, testing, vnode};
/// Declares a fact about a module that holds whether or not it runs, such as its [permissions](modules::Permissions).
///
/// ```
/// use ringwork_node::modules::Permissions;
///
/// ringwork_node::declare!(Permissions::of("shop").read(&["browse"]).write(&["order"]).administer(&["set_price"]));
/// ```
#[doc(inline)]
pub use inventory::submit as declare;
#[doc(hidden)]
pub use released::*;
#[doc(hidden)]
pub use ringwork_server::section;
#[doc(hidden)]
pub use {ringwork_core as core, ringwork_runtime as runtime};
