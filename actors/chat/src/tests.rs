//! Tests of the vnode as a whole: the laws of modules, and each guarantee of the chat on one replica.

mod later;
mod laws;
mod reading;
mod sending;
mod sweeping;
mod telling;
mod tombstones;
