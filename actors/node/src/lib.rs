//! A ringwork node without modules. A program that has only its own modules depends on this crate, and compiles neither
//! chat nor kv nor search. The crate `ringwork` adds these three and has the same paths.
//!
//! | to | see |
//! |---|---|
//! | write a module | [`prelude`] |
//! | add it to a node, and call it from routes | [`modules`], [`program::run`] |
//! | test it | [`testing`], and the crate `ringwork-sim` |
//! | run a node inside another program | [`server`] and [`settings`], or [`node`] without HTTP |

#[doc(hidden)]
pub mod command;
#[cfg(feature = "chat-state")]
#[doc(hidden)]
pub mod compat;
#[doc(hidden)]
pub mod config;
#[doc(hidden)]
pub mod dev;
mod facade;
#[doc(hidden)]
pub mod front;
mod logging;
pub mod modules;
#[doc(hidden)]
pub mod operate;
#[doc(hidden)]
pub mod percent;
pub mod program;
#[doc(hidden)]
pub mod security;
pub mod server;
pub mod settings;
#[doc(hidden)]
pub mod start;

pub use facade::{node, prelude, testing};
/// Declares a fact about a module that holds whether or not it runs, such as its [permissions](modules::Permissions).
#[doc(inline)]
pub use inventory::submit as declare;
#[doc(hidden)]
pub use {ringwork_core as core, ringwork_runtime as runtime};
