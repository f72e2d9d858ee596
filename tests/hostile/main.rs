//! Tests the whole server on a real socket with invalid input, random input, slow clients, overload, streams, and
//! shutdown under load. They assert what every client can rely on: errors say what was wrong, the node never crashes,
//! and acknowledged writes are kept.
//!
//! Read `server` (starts a node) and `client` (raw HTTP/1.1) first. Each other file covers one kind of client
//! behaviour.

#![allow(clippy::disallowed_methods, reason = "servers and clients of tests have threads of their own")]
#![allow(clippy::expect_used, clippy::unwrap_used, reason = "helpers of tests, which may fail like tests")]

mod access;
mod client;
mod dialects;
mod encrypted;
mod noise;
mod overload;
mod pipelines;
mod protobuf;
mod rows;
mod server;
mod slow;
mod stopping;
mod stream;
mod table;
