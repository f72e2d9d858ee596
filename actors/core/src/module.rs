//! The interface for modules: the contract ([`vnode`]), storage ([`store`], [`keyspace`]), listings ([`question`],
//! [`page`]), item hashes ([`fingerprint`]), and checks of the contract for a module's tests ([`testing`]).

pub mod call_id;
pub mod entries;
pub mod fingerprint;
pub(crate) mod formats;
pub mod freshness;
pub(crate) mod horizon;
pub(crate) mod inspection;
pub mod item;
pub mod item_module;
pub mod keyspace;
pub mod outbox;
pub mod page;
pub(crate) mod quarantine;
pub mod question;
#[doc(hidden)]
pub mod recovery;
pub(crate) mod shares;
pub mod store;
pub mod testing;
pub mod vnode;
