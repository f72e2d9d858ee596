//! A node as a server: its settings and log, the registration of modules, the routes for operators, start and stop.
//!
//! A folder may import only from folders above it in this table:
//!
//! | folder | about |
//! |---|---|
//! | [`settings`], [`logging`], [`traces`] | what a node reads at its start, and what it writes while it runs |
//! | [`command`] | the HTTP client and the tables from which commands are built |
//! | [`modules`] | how a module adds its settings, routes, metrics and commands |
//! | [`operate`] | the routes for operators |
//! | [`server`] | starts all of it in order, and stops it |
//!
//! This crate is internal: any release may change it. `ringwork-node` has the paths that earlier releases promised.

pub mod command;
pub mod logging;
pub mod modules;
pub mod operate;
pub mod server;
pub mod settings;
pub mod traces;

pub use inventory::submit as declare;
