//! A call of an entity, from its sender to its method.
//!
//! Each module imports only from those before it: [`protocol`], [`encoding`], [`fields`], [`caller`], [`coverage`],
//! [`entity`], [`state`], [`collection`], [`inspect`], [`inner_calls`], `trace`, [`client`], [`query`], [`context`],
//! [`method`].

pub(crate) mod caller;
pub(crate) mod client;
pub(crate) mod collection;
pub(crate) mod context;
pub(crate) mod coverage;
pub(crate) mod encoding;
pub(crate) mod entity;
pub(crate) mod fields;
pub(crate) mod inner_calls;
pub(crate) mod inspect;
pub(crate) mod method;
pub(crate) mod protocol;
pub(crate) mod query;
pub(crate) mod state;
#[cfg(feature = "simulation")]
pub(crate) mod trace;
