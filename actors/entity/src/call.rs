//! A call of an entity, from its sender to its method.
//!
//! Each module imports only from those before it: [`protocol`], [`encoding`], [`growth`], [`fields`], [`topic`],
//! [`known_locations`], [`caller`], [`sharing`], [`feed`], [`presence`], [`subscription`], [`coverage`], [`entity`],
//! [`state`], [`collection`], [`migration`], [`inspect`], [`inner_calls`], `trace`, [`client`], [`following`],
//! [`query`], [`context`], [`flow`], [`method`].

pub(crate) mod caller;
pub(crate) mod client;
pub(crate) mod collection;
pub(crate) mod context;
pub(crate) mod coverage;
pub(crate) mod encoding;
pub(crate) mod entity;
pub(crate) mod existing;
pub(crate) mod feed;
pub(crate) mod fields;
pub(crate) mod flow;
pub(crate) mod following;
pub(crate) mod growth;
pub(crate) mod inner_calls;
pub(crate) mod inspect;
pub(crate) mod known_locations;
pub(crate) mod method;
pub(crate) mod migration;
pub(crate) mod presence;
pub(crate) mod protocol;
pub(crate) mod query;
pub(crate) mod sharing;
pub(crate) mod state;
pub(crate) mod subscription;
pub(crate) mod topic;
#[cfg(feature = "simulation")]
pub(crate) mod trace;
