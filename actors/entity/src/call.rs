//! A call of an entity, from its sender to its method.
//!
//! Each module imports only from those before it: [`protocol`], [`encoding`], [`caller`], [`entity`], [`state`],
//! [`inner_calls`], `trace`, [`client`], [`context`], [`method`].

pub(crate) mod caller;
pub(crate) mod client;
pub(crate) mod context;
pub(crate) mod encoding;
pub(crate) mod entity;
pub(crate) mod inner_calls;
pub(crate) mod method;
pub(crate) mod protocol;
pub(crate) mod state;
#[cfg(feature = "simulation")]
pub(crate) mod trace;
