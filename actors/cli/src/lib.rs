//! The command line of a node program. [`start`] runs a node, [`dev`] a cluster on this machine, and [`operate`] has
//! the commands that talk to a running node. [`program`] puts them together.
//!
//! This crate is internal: any release may change it. `ringwork-node` has the paths that earlier releases promised.

pub mod config;
pub mod deploy;
pub mod dev;
mod help;
pub mod operate;
pub mod program;
pub mod start;
