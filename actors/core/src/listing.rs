//! Listing all data of a service: the vnodes that together answer for each key exactly once ([`plan`]), the request to
//! one of them and its answer ([`page`](crate::module::page)), and the whole listing from the first page to the last
//! ([`state`]). It does not know how a vnode is reached.
//!
//! The coordinator requests one page after the other. Vnodes keep nothing between two pages, so there is nothing to
//! cancel. If a vnode fails, another one continues after the last key that was received.

#[doc(hidden)]
pub mod agreement;
pub mod plan;
pub mod state;

#[cfg(test)]
mod harness;
