//! The program as a whole, in this process: its settings, its parsers, Riak's routes, and the style of its sources.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)] // a test that cannot go on has failed

mod fuzzing;
mod riak;
mod settings;
mod tidy;
