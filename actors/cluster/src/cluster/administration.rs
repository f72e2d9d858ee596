//! Requests and status values for operators: plain values with names instead of ids, in the form in which the command
//! line and HTTP pass them on. This module decides the names of fields, which scripts rely on. It does not know which
//! part carries out a request (the ring manager, or that of the claimant).

use crate::context::repair_monitor::RepairLine;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::Pin;

pub use crate::context::refusal::AdministrationRefusal;

/// Whether a member can be reached, as seen by the node that was asked.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Availability {
    /// It answers.
    Up,
    /// It did not answer a probe; requests still go to it.
    Suspect,
    /// It does not answer; fallbacks take its place.
    Down,
}

/// One member of the cluster.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct MemberStatus {
    /// Its name.
    pub name: String,
    /// Its id.
    pub id: String,
    /// The address of its cluster port, host:port.
    pub address: String,
    /// `joining`, `valid`, `leaving`, `exiting` or `down` (marked so by an operator).
    pub status: String,
    /// As seen by the node that was asked.
    pub available: Availability,
    /// Share of the ring that it holds now, 0 to 1.
    pub share: f64,
    /// Share of the ring that it holds once all pending moves are done, 0 to 1.
    pub pending_share: f64,
    /// Number of partitions that it holds now.
    pub partitions: usize,
    /// Number of partitions that it holds once all pending moves are done.
    pub pending_partitions: usize,
    /// Its location.
    pub location: Option<String>,
    /// The services that run on it and are healthy.
    pub services: Vec<String>,
    /// The oldest and the newest protocol version that it supports; `None` until it has reported them.
    #[serde(default)]
    pub protocols: Option<(u16, u16)>,
    /// The features that it publishes.
    #[serde(default)]
    pub features: Vec<String>,
}

/// A staged change: it waits for a plan and a commit.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct StagedChange {
    /// `join`, `leave`, `location`, `rebalance`, `replace`, `force-replace` or `force-remove`.
    pub kind: String,
    /// The member's name; empty for `rebalance`.
    pub node: String,
    /// The new location, for a change of location; `None`: no location.
    pub location: Option<String>,
    /// The member's replacement, for a change that has one.
    pub with: Option<String>,
}

/// The cluster, as one node sees it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ClusterStatus {
    /// The cluster's id.
    pub cluster: String,
    /// The node that was asked.
    pub node: String,
    /// The claimant, the only member that may change the target; `None` if every member is marked down.
    pub claimant: Option<String>,
    /// Whether every member that is waited for has seen the same state as this node, with all its replicas complete.
    pub ring_ready: bool,
    /// Names of the members for which that is not so.
    pub waiting_for: Vec<String>,
    /// Whether every partition is with its target, no node has hinted data, and every member that answers has seen
    /// that.
    pub settled: bool,
    /// Number of committed plans.
    pub epoch: u64,
    /// Number of partitions of the ring.
    pub ring_size: usize,
    /// Every member, by name.
    pub members: Vec<MemberStatus>,
    /// Changes that wait for a plan and a commit.
    pub staged: Vec<StagedChange>,
    /// The features that every member that is waited for has, and that are therefore in use.
    #[serde(default)]
    pub features: Vec<String>,
}

/// One partition.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PartitionStatus {
    /// Its number.
    pub partition: u16,
    /// Its 160-bit index in decimal.
    pub index: String,
    /// The node that holds it.
    pub holder: String,
    /// The node that is to hold it.
    pub target: String,
    /// How often ownership was taken by force.
    pub fence: u32,
    /// How often a holder has passed it on since then.
    pub hop: u32,
}

/// A hinted partition: data that a node has without holding the partition.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct HintedStatus {
    /// The node that has the data.
    pub node: String,
    /// The partition.
    pub partition: u16,
    /// The node that holds the partition.
    pub holder: String,
}

/// A summary of the ring.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RingStatus {
    /// Number of partitions.
    pub ring_size: usize,
    /// Number of committed plans.
    pub epoch: u64,
    /// The claimant's name.
    pub claimant: Option<String>,
    /// Whether every member that is waited for has seen the same state as this node.
    pub ring_ready: bool,
    /// Names of those that have not.
    pub waiting_for: Vec<String>,
    /// See [`ClusterStatus::settled`].
    pub settled: bool,
    /// Partitions that are to move. Those with data wait for a transfer.
    pub pending: Vec<PartitionStatus>,
    /// Hinted partitions on all nodes.
    pub strays: Vec<HintedStatus>,
    /// For n = 2, 3, …: how many groups of n consecutive partitions have a node twice, as held now.
    pub node_violations: Vec<usize>,
    /// The same for locations; empty if there are fewer than two.
    pub location_violations: Vec<usize>,
    /// Partitions of the node that was asked whose replicas are incomplete: it waits until all members have said that
    /// they have no hints for it.
    pub incomplete: Vec<u16>,
}

/// One entry of a preference list.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PreflistPlace {
    /// The partition.
    pub partition: u16,
    /// The node that is asked.
    pub node: String,
    /// Its cluster address.
    pub address: String,
    /// `primary` or `fallback`.
    pub role: String,
    /// The holder that a fallback replaces.
    pub stands_in_for: Option<String>,
    /// As seen by the node that was asked.
    pub available: Availability,
}

/// The preference list of a key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PreflistStatus {
    /// The service.
    pub service: String,
    /// The key.
    pub key: String,
    /// The entries in order.
    pub places: Vec<PreflistPlace>,
}

/// Partitions of one member before and after a plan.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PlannedShare {
    /// Its name.
    pub node: String,
    /// Its status after the commit.
    pub status: String,
    /// Partitions of which it is the target now.
    pub before: usize,
    /// Partitions of which it is the target after the commit.
    pub after: usize,
}

/// Partitions that move from one node to another.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PlannedMove {
    /// The node that has them now.
    pub from: String,
    /// The node that gets them.
    pub to: String,
    /// The partitions.
    pub partitions: Vec<u16>,
}

/// The effect of a commit.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PlanStatus {
    /// Digest of the content. A commit carries out exactly this plan or refuses.
    pub digest: String,
    /// The epoch that the commit would begin.
    pub epoch: u64,
    /// The staged changes.
    pub changes: Vec<StagedChange>,
    /// Every member that has partitions before or after the commit.
    pub shares: Vec<PlannedShare>,
    /// Partitions that get another owner, by transfer or by force.
    pub moves: Vec<PlannedMove>,
    /// Partitions that are taken from lost members: at once, and without data.
    pub forced: Vec<PlannedMove>,
    /// Number of partitions that get another owner.
    pub moved: usize,
    /// Lower bound for that number, for any algorithm.
    pub moved_bound: usize,
    /// For n = 2, 3, …: how many groups of n consecutive partitions have a node twice after the commit.
    pub node_violations: Vec<usize>,
    /// The same for locations; empty if there are fewer than two.
    pub location_violations: Vec<usize>,
    /// Warnings that the operator should read before the commit.
    pub warnings: Vec<String>,
}

/// The disk of one member during a plan.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
#[doc(hidden)]
pub struct PlannedDisk {
    /// Its name.
    pub node: String,
    /// The size of the disk.
    pub size_bytes: u64,
    /// What is in use now, by any program.
    pub now_bytes: u64,
    /// What is in use when all partitions have moved.
    pub after_bytes: u64,
    /// The most that is in use meanwhile.
    pub peak_bytes: u64,
    /// Transfers pause at this use.
    pub limit_bytes: u64,
    /// What the disk lacks for this plan. A commit is refused unless it is 0 for all.
    pub missing_bytes: u64,
}

/// The effect of a commit, also on the disks.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
#[doc(hidden)]
pub struct SizedPlan {
    /// The effect on the ring.
    #[serde(flatten)]
    pub plan: PlanStatus,
    /// The members that have reported their disks.
    #[serde(default)]
    pub disks: Vec<PlannedDisk>,
}

impl PlanStatus {
    /// Partitions that have to be passed on after a commit. Those that are taken by force change hands at once.
    pub fn passed_on(&self) -> usize {
        let taken: BTreeSet<u16> = self.forced.iter().flat_map(|taken| &taken.partitions).copied().collect();
        let moving = self.moves.iter().flat_map(|moved| &moved.partitions);
        moving.filter(|partition| !taken.contains(partition)).count()
    }
}

/// A running transfer into or out of the node that was asked.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TransferStatus {
    /// `in` or `out`.
    pub direction: String,
    /// `hinted` (a node sends its hints to the holder), `ownership` (a holder sends a partition to its new owner) or
    /// `repair` (a replica sends a holder the data that it has lost).
    pub kind: String,
    /// The partition.
    pub partition: u16,
    /// The node at the other end.
    pub peer: String,
    /// Items acknowledged in this session.
    pub items_done: u64,
    /// Estimated number of items in all; never less than `items_done`.
    pub items_estimate: u64,
    /// Bytes of the acknowledged items.
    pub bytes_done: u64,
    /// Estimated number of bytes in all; never less than `bytes_done`.
    pub bytes_estimate: u64,
    /// Bytes sent, acknowledged or not.
    #[serde(default)]
    pub bytes_sent: u64,
    /// The part that is done, 0 to 1.
    pub share: f64,
    /// Recent rate of acknowledged items per second.
    pub items_per_second: u64,
    /// Recent rate of acknowledged bytes per second.
    pub bytes_per_second: u64,
    /// Estimated seconds until the end; `None` if unknown.
    pub eta_s: Option<u64>,
    /// Seconds since it began or was resumed.
    pub age_s: u64,
    /// Seconds since the last acknowledgement.
    pub idle_s: u64,
    /// Items that were skipped because they could not be read.
    pub unreadable: u64,
}

/// A transfer out of the node that was asked that is due but does not run.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct WaitingTransfer {
    /// As in [`TransferStatus::kind`].
    pub kind: String,
    /// The partition.
    pub partition: u16,
    /// The node that it goes to.
    pub peer: String,
    /// The reason why it waits.
    pub why: String,
}

/// A transfer that has ended.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct EndedTransfer {
    /// `in` or `out`.
    pub direction: String,
    /// As in [`TransferStatus::kind`].
    pub kind: String,
    /// The partition.
    pub partition: u16,
    /// The node at the other end.
    pub peer: String,
    /// Whether all items arrived.
    pub completed: bool,
    /// How it ended, as text.
    pub outcome: String,
    /// Items acknowledged in it.
    pub items: u64,
    /// Bytes of these items.
    pub bytes: u64,
    /// Items that were skipped because they could not be read.
    pub unreadable: u64,
    /// Seconds since the end.
    pub ago_s: u64,
}

/// A source of data for a repair.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RepairSource {
    /// The neighbouring partition.
    pub partition: u16,
    /// The holder of that partition.
    pub node: String,
}

/// A partition of the node that was asked that is being repaired.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RepairStatus {
    /// The partition.
    pub partition: u16,
    /// The sources whose data has not arrived completely.
    pub from: Vec<RepairSource>,
    /// The state of the repair, as text.
    pub text: String,
}

/// Totals of transfers since the start of the node that was asked, including running ones.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TransferTotals {
    /// `in` or `out`.
    pub direction: String,
    /// As in [`TransferStatus::kind`].
    pub kind: String,
    /// Transfers that completed.
    pub completed: u64,
    /// Transfers that ended before they were complete. Most of them were resumed later.
    pub ended: u64,
    /// Items acknowledged.
    pub items: u64,
    /// Bytes of these items.
    pub bytes: u64,
    /// Items sent or received, acknowledged or not. The difference is what was sent again after interruptions.
    #[serde(default)]
    pub items_sent: u64,
    /// Bytes of these items.
    pub bytes_sent: u64,
    /// Items that were skipped because they could not be read.
    pub unreadable: u64,
}

/// Status of anti-entropy on one node.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AntiEntropyStatus {
    /// The node's name.
    pub node: String,
    /// Whether its replicas are compared.
    pub enabled: bool,
    /// The interval between two comparisons of each pair, in milliseconds.
    pub interval_ms: u64,
    /// Status of each service.
    pub services: BTreeMap<String, RepairLine>,
}

/// Transfers of one node, and their settings.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct HandoffStatus {
    /// The node that was asked.
    pub node: String,
    /// Maximum number of transfers that run in each direction.
    pub limit: u32,
    /// Whether transfers are paused: none starts, and none is accepted.
    pub paused: bool,
    /// Bytes per second that each transfer out of the node may send; `None`: no limit.
    pub bytes_per_second: Option<u64>,
    /// Running transfers.
    pub running: Vec<TransferStatus>,
    /// Transfers out of the node that are due.
    pub waiting: Vec<WaitingTransfer>,
    /// Recently ended transfers, the latest first.
    pub recent: Vec<EndedTransfer>,
    /// Partitions of the node that are being repaired or wait for it.
    pub repairing: Vec<RepairStatus>,
    /// Totals for every combination of direction and kind.
    pub totals: Vec<TransferTotals>,
}

/// A setting that can be changed while nodes run.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ClusterSetting {
    /// Its name.
    pub key: String,
    /// The value in force on the node that was asked.
    pub value: String,
    /// Where it comes from: `node` (set for that node), `cluster` (set for all) or `configuration`.
    pub source: String,
    /// The values that it takes, as text.
    pub takes: String,
    /// The value in the configuration of the node that was asked.
    pub configured: String,
    /// The value set for the whole cluster.
    pub cluster: Option<String>,
    /// The values set for single nodes, by name.
    pub nodes: BTreeMap<String, String>,
}

/// A change of the cluster that an operator asks for.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub enum Change {
    /// The node that was asked joins the cluster of a seed (host:port of its cluster port).
    Join {
        /// The address of the seed.
        seed: String,
    },
    /// A member passes on all its partitions and leaves.
    Leave {
        /// Its name or id; `None`: the node that was asked.
        node: Option<String>,
    },
    /// The location of a member changes.
    Location {
        /// Its name or id; `None`: the node that was asked.
        node: Option<String>,
        /// The new location; `None`: no location.
        location: Option<String>,
    },
    /// Runs a new placement for all partitions.
    Rebalance,
    /// A member passes all its partitions to a replacement and leaves.
    Replace {
        /// Name or id of the member that leaves.
        old: String,
        /// Name or id of the replacement: a node that waits to join, or a member without partitions.
        new: String,
    },
    /// Removes a member that is down, and gives its partitions to a replacement without their data.
    ForceReplace {
        /// Name or id of the lost member.
        old: String,
        /// As for [`Change::Replace`].
        new: String,
    },
    /// Removes a member that is down; the remaining members get its partitions without their data.
    ForceRemove {
        /// Its name or id.
        node: String,
    },
}

/// A future with the result of a request.
pub type Answering<T> = Pin<Box<dyn Future<Output = Result<T, AdministrationRefusal>>>>;

/// The interface of a node for operators. Any node can be asked: requests that only the claimant may carry out are
/// forwarded to it. Every call ends within a deadline of its own.
pub trait Administration: Send + Sync {
    /// The cluster as this node sees it.
    fn cluster_status(&self) -> ClusterStatus;
    /// The ring as this node sees it.
    fn ring_status(&self) -> RingStatus;
    /// Every partition, or those that the member with name or id `of` holds or is to hold.
    fn partitions(&self, of: Option<&str>) -> Result<Vec<PartitionStatus>, AdministrationRefusal>;
    /// The preference list for a key of a service. Without `n`, the service's number of replicas is used.
    fn preflist(
        &self,
        service: &str,
        key: &[u8],
        n: Option<usize>,
    ) -> Result<PreflistStatus, AdministrationRefusal>;
    /// Stages a change, and returns all staged changes.
    fn stage(&self, change: Change) -> Answering<Vec<StagedChange>>;
    /// Marks a member that is not up as down, so that it is no longer waited for. Takes effect at once, without plan
    /// and commit.
    fn mark_down(&self, node: &str) -> Answering<()>;
    /// Computes the effect of a commit, and stores its digest for the commit.
    fn plan(&self) -> Answering<PlanStatus>;
    /// The plan that was shown last, if a commit would still have the same effect.
    fn shown_plan(&self) -> Answering<PlanStatus>;
    /// Carries out the plan that was shown last, or refuses with the reason.
    fn commit(&self) -> Answering<PlanStatus>;
    /// Discards the staged changes.
    fn clear(&self) -> Answering<()>;
    /// The same as [`Self::plan`], with the disks.
    #[doc(hidden)]
    fn sized_plan(&self) -> Answering<SizedPlan> {
        let plan = self.plan();
        Box::pin(async move { Ok(SizedPlan { plan: plan.await?, disks: Vec::new() }) })
    }
    /// Calls off the committed changes that are not complete.
    #[doc(hidden)]
    fn cancel(&self) -> Answering<()> {
        Box::pin(async {
            Err(AdministrationRefusal::new("feature-missing", "this node cannot call a change off"))
        })
    }
    /// The settings that can be changed at run time, with their values on the node that was asked.
    fn settings(&self) -> Vec<ClusterSetting>;
    /// One of these settings.
    fn setting(&self, key: &str) -> Result<ClusterSetting, AdministrationRefusal>;
    /// Sets a value, or removes it if `value` is `None`: for the whole cluster, or for the member with name or id `of`.
    /// Returns the setting as it then is on the node that was asked. Other nodes follow within seconds, or when they
    /// are back.
    fn change_setting(&self, key: &str, value: Option<&str>, of: Option<&str>) -> Answering<ClusterSetting>;
    /// Transfers of the node that was asked.
    fn handoff_status(&self) -> HandoffStatus;
    /// Sets how many transfers run at a time on the node that was asked, and how many bytes per second each of them may
    /// send (`Some(None)`: no limit). A value that is `None` stays unchanged, and after a refusal both do. The change
    /// lasts until the node's next start.
    fn set_handoff_limit(
        &self,
        limit: Option<u32>,
        bytes_per_second: Option<Option<u64>>,
    ) -> Result<HandoffStatus, AdministrationRefusal>;
    /// Pauses the transfers of the node that was asked: none starts, and none is accepted. Running transfers out of it
    /// end as soon as possible and are resumed later.
    fn pause_handoff(&self) -> HandoffStatus;
    /// Ends a pause.
    fn resume_handoff(&self) -> HandoffStatus;
    /// Status of anti-entropy on the node that was asked.
    fn anti_entropy_status(&self) -> AntiEntropyStatus;
    /// Makes the node that was asked fetch the data of these partitions from other replicas; `None`: of all partitions
    /// that it holds. Returns these partitions. After a refusal none is repaired.
    fn repair(&self, partitions: Option<Vec<u16>>) -> Result<Vec<u16>, AdministrationRefusal>;
}
