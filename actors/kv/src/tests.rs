//! Tests of the vnode, by subject.

mod expiry;
mod large;
mod laws;
mod reaping;
mod repeating;
mod unreadable;
mod writing;
