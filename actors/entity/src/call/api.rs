//! What authors write entities with, and how their code is run on stored bytes.

pub(crate) mod client;
pub(crate) mod collection;
pub(crate) mod context;
pub(crate) mod defaults;
pub(crate) mod entity;
pub(crate) mod flow;
pub(crate) mod following;
pub(crate) mod inner_calls;
pub(crate) mod inspect;
pub(crate) mod method;
pub(crate) mod migration;
pub(crate) mod query;
pub(crate) mod samples;
pub(crate) mod state;
#[cfg(feature = "simulation")]
pub(crate) mod trace;
