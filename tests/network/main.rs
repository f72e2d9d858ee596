//! Tests of the network layer over loopback in one process: delivery, send errors, detection of closed connections, and
//! refusal of invalid peers.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)] // a test that cannot go on has failed

mod calls;
mod ends;
mod fixtures;
mod large;
mod secured;
mod strangers;
