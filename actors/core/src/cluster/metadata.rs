//! Metadata that all members share besides the cluster state: settings that operators change at run time, properties of
//! services, and other small values that are needed everywhere. Pure: it does not know which nodes are reachable, when
//! messages are sent, or where the metadata is stored.
//!
//! Reading order: [`causal`] (what a replica has seen), [`namespace`] (entries that share one history), [`lifecycle`]
//! (entries that must be known everywhere before they are used), [`statement`] (what a node publishes about itself),
//! [`store`] (all metadata), [`section`] (how it is sent), [`features`] (what all members support), [`setting`]
//! (settings as entries).

pub mod causal;
pub mod features;
pub mod lifecycle;
pub mod namespace;
pub mod section;
pub mod setting;
pub mod statement;
pub mod store;

pub use causal::{Life, LifeDot, Seen};
pub use lifecycle::Stage;
pub use namespace::{EntryRefusal, Namespace, NamespaceName, Version};
pub use section::{MetadataDigest, MetadataPart, MetadataSection, SharedMetadata};
pub use setting::{Family, SetFor};
#[doc(hidden)]
#[allow(deprecated)]
pub use statement::Said;
pub use statement::{Statement, StatementBody};
pub use store::{At, Metadata, MetadataError};

#[cfg(test)]
mod tests;
