//! The ring: which partition a key belongs to, and which node should hold each partition. Like `ringwork-core`, it is
//! pure: it reads no clock, and uses no sockets, files or threads.
//!
//! This crate is internal: any release may change it. `ringwork-core` has the paths that earlier releases promised.

// This crate and ringwork-signals are the first ones of ringwork that are compiled.
#[cfg(not(unix))]
compile_error!("ringwork needs Linux or macOS. On Windows, build and run it in WSL: `wsl --install`");

pub mod ids;
pub mod limits;
pub mod placement;
pub mod ring;
