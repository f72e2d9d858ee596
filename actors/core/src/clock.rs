//! Clocks and causality. [`hybrid`] orders events by time without relying on correct clocks, [`agreement`] determines
//! the time on which the members agree, [`dotted`] orders events by causality. None of them reads a
//! clock.

pub mod agreement;
pub(crate) mod confirmed;
pub mod dotted;
pub mod hybrid;
mod small_map;
/// Not used by ringwork, and kept for programs written for release 0.1.
#[doc(hidden)]
pub mod vector;
