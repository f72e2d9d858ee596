//! Features that all members support. A *feature* is a message or storage format that older releases do not know. It is
//! used once every member has published that it supports it. This module defines the features of this release, and
//! which are active. It does not know what they are used for.

use super::store::Metadata;
use crate::ids::NodeId;
use crate::limits::{FEATURE_NAME_BYTES_MAX, FEATURES_MAX};
use std::collections::BTreeSet;

/// Settings and properties that all members share.
pub const SHARED_SETTINGS: &str = "shared-settings";

/// Digest reads of chat pages: replicas send sums instead of a whole page.
pub const CHAT_DIGESTS: &str = "chat-digests";

/// kv object names longer than 1024 bytes. A node without this feature cannot read messages or rows that contain one.
pub const LONG_OBJECT_NAMES: &str = "long-object-names";

/// Every write to an item reads first, and a send with an idempotency key is stored under the proposed id or not at
/// all.
pub const ORDERED_WRITES: &str = "ordered-writes";

/// Searches with details, conditional writes of documents, and nested documents.
pub const SEARCH_DETAILS: &str = "search-details";

/// Queries of kv's secondary indexes, and updates of its data types. A node without this feature would answer a query
/// with no keys, and store an update as a value.
pub const KV_INDEXES_AND_TYPES: &str = "kv-indexes-and-types";

/// Idempotency keys are looked up at a quorum: kv has receipts for them, and chat reads a message by its key.
pub const KEY_LOOKUPS: &str = "key-lookups";

/// A replica that may lack a write gives pages to a listing that compares them with those of other replicas.
pub const COMPARED_PAGES: &str = "compared-pages";

/// Members of kv's large sets are looked up and removed without reading the whole set.
pub const MEMBER_LOOKUPS: &str = "member-lookups";

/// Links between clusters. A node without this feature would neither send its changes nor leave jobs to the other
/// cluster.
#[doc(hidden)]
pub const REPLICATION: &str = "replication";

/// Features whose names are public only under [`crate::internal`].
pub(crate) mod later {
    /// Replicas of entities compare checksums, and tell their leader about a full or slow disk.
    pub const DISK_HEALTH: &str = "disk-health";

    /// The target of a link gives receipts, and learns how complete it is.
    pub const LINK_CHECKS: &str = "link-checks";
    /// The cluster records its number of copies, its modules and its lost data, and members report their condition.
    pub const CLUSTER_RECORD: &str = "cluster-record";
    /// All values are written with their types, and the elements of entities can be migrated.
    pub const TYPED_VALUES: &str = "typed-values";
    /// Members take part in the rounds that establish the stable time, and tombstones expire only by that.
    pub const STABLE_TIME: &str = "stable-time";
    /// Replicas of chat record the messages that arrive late, and readers ask for those.
    pub const LATE_MESSAGES: &str = "late-messages";
    /// Search schemas that are too large for an entry of the metadata are stored compressed.
    pub const LARGE_SCHEMAS: &str = "large-schemas";
    /// A search names the schema with which all nodes have to answer it.
    pub const SEARCH_SCHEMAS: &str = "search-schemas";
    /// Values of kv can have a time to live, and a list carries the time of its request.
    pub const KV_EXPIRY: &str = "kv-expiry";
}

/// The features that the target of a link needs if its source has them.
#[doc(hidden)]
pub const OF_ITEMS: [&str; 4] = [LONG_OBJECT_NAMES, KV_INDEXES_AND_TYPES, KEY_LOOKUPS, REPLICATION];

/// The features of commit fb13881; [`own`] has all. A release must not remove one that a member may still rely on.
pub const FEATURES: [&str; 3] = [SHARED_SETTINGS, CHAT_DIGESTS, LONG_OBJECT_NAMES];

/// The features of the previous release, for tests with members of different releases.
pub const FEATURES_BEFORE: [&str; 0] = [];

const _: () = {
    assert!(COMPARED_PAGES.len() <= FEATURE_NAME_BYTES_MAX && MEMBER_LOOKUPS.len() <= FEATURE_NAME_BYTES_MAX);
    assert!(
        KV_INDEXES_AND_TYPES.len() <= FEATURE_NAME_BYTES_MAX && KEY_LOOKUPS.len() <= FEATURE_NAME_BYTES_MAX
    );
    assert!(FEATURES.len() + 16 <= FEATURES_MAX && ORDERED_WRITES.len() <= FEATURE_NAME_BYTES_MAX);
    assert!(SHARED_SETTINGS.len() <= FEATURE_NAME_BYTES_MAX && CHAT_DIGESTS.len() <= FEATURE_NAME_BYTES_MAX);
    assert!(
        LONG_OBJECT_NAMES.len() <= FEATURE_NAME_BYTES_MAX && SEARCH_DETAILS.len() <= FEATURE_NAME_BYTES_MAX
    );
};

/// The features of this release in the form in which nodes publish them.
pub fn own() -> BTreeSet<String> {
    FEATURES
        .iter()
        .chain(&[ORDERED_WRITES, SEARCH_DETAILS, KV_INDEXES_AND_TYPES, KEY_LOOKUPS])
        .chain(&[COMPARED_PAGES, MEMBER_LOOKUPS, REPLICATION, later::DISK_HEALTH, later::LINK_CHECKS])
        .chain(&[later::CLUSTER_RECORD, later::TYPED_VALUES, later::STABLE_TIME, later::LATE_MESSAGES])
        .chain(&[later::LARGE_SCHEMAS, later::SEARCH_SCHEMAS, later::KV_EXPIRY])
        .map(|name| (*name).to_owned())
        .collect()
}

impl Metadata {
    /// The members among `members` that have not published this feature.
    pub fn lacking(&self, feature: &str, members: &[NodeId]) -> Vec<NodeId> {
        let has = |member: NodeId| self.said(member).is_some_and(|said| said.features.contains(feature));
        members.iter().copied().filter(|member| !has(*member)).collect()
    }

    /// Whether one of `members` has published features without this one. A member that has only just joined has not.
    #[doc(hidden)]
    pub fn is_known_to_lack(&self, feature: &str, members: &[NodeId]) -> bool {
        self.distinct_statements(members).flatten().any(|said| !said.features.contains(feature))
    }

    /// The features that all of `members` have published. A member without a statement, or with one in an unknown
    /// format, has no features. For an empty list the result is empty.
    pub fn features_of_all(&self, members: &[NodeId]) -> BTreeSet<String> {
        let mut all = self.distinct_statements(members).map(|said| said.map(|said| said.features));
        let first = all.next().flatten().unwrap_or_default();
        all.fold(first, |common, said| &common & &said.unwrap_or_default())
    }
}
