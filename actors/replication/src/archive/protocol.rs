//! What the service of an archive, the node that it asks, and the other members say to each other.

use super::coverage::Replica;
use ringwork_core::ids::Partition;
use ringwork_core::replication::directory::FeedId;
use ringwork_core::wire::blob::Blob;
use ringwork_core::wire::{WireError, codec};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The first byte before an item that all replicas had in this state. It includes all earlier copies of its key.
pub const AGREED: u8 = 1;
/// The first byte before any other item.
pub const DISPUTED: u8 = 0;

/// Asks for the items that have changed.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StepOrder {
    /// The id of the archive.
    #[schemars(length(max = 64))]
    pub archive: String,
    /// The id of its source.
    pub cluster: String,
    /// A random number for each run of the service.
    pub run: u64,
    /// The number of the archive's next segment. If it goes back, the archive has lost what it had confirmed.
    pub segment: u64,
    /// The archive can restore all writes before this time.
    pub until_ms: u64,
    /// Whether it needs a full backup anyway, so that it need not wait for the marks of a node that is away.
    pub needs_backup: bool,
    /// From the last step that the archive has stored.
    pub cursor: Cursor,
}

/// What one step hands to the next one. It confirms that the archive has stored the first.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Cursor {
    pub(super) step: u64,
    /// The ids of the members' answers.
    pub(super) batches: BTreeSet<u64>,
    /// By module, the groups whose feeds become trusted.
    pub(super) trusted: BTreeMap<String, BTreeSet<u16>>,
    /// Identifies a comparison of replicas, which has to begin after all feeds.
    pub(super) comparison: u64,
    pub(super) needs_comparison: bool,
    /// An item has not fitted into an answer, even alone.
    pub(super) has_large_item: bool,
    /// The last time at which the archive had everything, or knew that it needs a full backup.
    pub(super) settled_ms: u64,
    /// Since when it has waited for a trusted feed of some group.
    pub(super) unknown_since_ms: Option<u64>,
}

/// What a step says about its items.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct StepOutcome {
    /// For the next order.
    pub cursor: Cursor,
    /// The modules that merge.
    pub modules: BTreeSet<String>,
    /// Unless it has lost changes before, the archive now has every write that was acknowledged before this step.
    pub is_complete: bool,
    /// Why changes are lost. A full backup that begins after this step has them.
    pub loss: Option<String>,
    /// Whether a later step may find a loss that has already happened, so that a full backup should wait.
    pub is_uncertain: bool,
    /// Whether items were left for lack of room.
    pub has_more: bool,
    /// How much of its room the fullest feed has used, in percent.
    pub fullness_percent: u64,
    /// Why the step is not complete, if a member has said that.
    pub obstacle: Option<String>,
}

/// Asks a member for the marked items of its replicas.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Request {
    pub(super) feed: FeedId,
    pub(super) order: StepOrder,
    pub(super) bytes_max: usize,
    /// Only one member in a step may send an item beyond that size.
    pub(super) may_exceed: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct FeedReport {
    pub(super) partition: Partition,
    pub(super) group: Partition,
    pub(super) replica: Replica,
    /// Keys with their items, in ascending order.
    pub(super) rows: Blob,
}

/// A member's answer.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Batch {
    pub(super) id: u64,
    pub(super) modules: BTreeMap<String, Vec<FeedReport>>,
    /// The archive has confirmed segments that it no longer has.
    pub(super) has_gone_back: bool,
    pub(super) has_more: bool,
    pub(super) has_large_item: bool,
    pub(super) fullness_percent: u64,
    pub(super) obstacle: Option<String>,
}

impl Batch {
    /// A buffer of this size is allocated once. Growing it would cost more than filling it.
    pub(crate) fn encoded(&self) -> Result<Vec<u8>, WireError> {
        let reports = self.modules.values().flatten();
        let mut bytes = Vec::with_capacity(reports.map(|it| it.rows.len() + size_of::<FeedReport>()).sum());
        codec::encode_into(self, &mut bytes).map(|()| bytes)
    }
}
