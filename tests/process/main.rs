//! Runs the `ringwork` program as a user does, on real disks and sockets. Covers what in-process tests cannot: kill -9,
//! damaged files, signals, and two nodes on one directory.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)] // a panic fails the test
#![allow(clippy::disallowed_methods)] // the tests' own clock and threads, not the node's
#![allow(clippy::print_stdout, clippy::print_stderr)] // tests print measurements and skip notices

mod actors;
mod alerts;
mod cluster;
mod commands;
mod damage;
mod deploys;
mod dev;
mod durability;
mod endings;
mod expiry;
mod logs;
mod modules;
mod operating;
mod plain;
mod replication;
mod ring_sizes;
mod solr;
