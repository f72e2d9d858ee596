//! What a cluster records of its archive and of its restore. These are entries of the metadata, in JSON. Their keys
//! have the cluster's id, because a restore by an earlier release copies them to other clusters.

use ringwork_core::cluster::metadata::{At, EntryRefusal, Metadata, NamespaceName};
use ringwork_core::replication::directory::FeedId;
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::sync::atomic::{AtomicBool, Ordering};

/// No module can have this namespace.
pub const NAMESPACE: &str = "-archive";
/// The namespace that has the time of a cluster's last backup, under the cluster's id.
pub const LAST_BACKUP: &str = "last-backup";

/// An entry of [`NAMESPACE`].
pub trait Recorded: Serialize + DeserializeOwned {
    /// The last part of its key.
    const NAME: &str;

    /// `None` if there is none.
    fn of(metadata: &Metadata) -> Result<Option<Self>, String> {
        let value = value_of(metadata, NAMESPACE, &key_of::<Self>(metadata));
        let read = value.map(serde_json::from_slice).transpose();
        read.map_err(|error| format!("the cluster's record of its {} cannot be read: {error}", Self::NAME))
    }

    /// Writes the entry.
    fn store(&self, metadata: &mut Metadata, at: At) -> Result<(), EntryRefusal> {
        let value = serde_json::json!(self).to_string().into_bytes();
        metadata.put(&NAMESPACE.try_into()?, &key_of::<Self>(metadata), value, at)
    }

    /// Removes the entry.
    fn remove(metadata: &mut Metadata) -> Result<(), EntryRefusal> {
        metadata.remove(&NAMESPACE.try_into()?, &key_of::<Self>(metadata));
        Ok(())
    }
}

fn key_of<T: Recorded>(metadata: &Metadata) -> String {
    format!("{}/{}", metadata.cluster(), T::NAME)
}

fn value_of<'a>(metadata: &'a Metadata, namespace: &str, key: &str) -> Option<&'a [u8]> {
    metadata.namespace(&NamespaceName::try_from(namespace).ok()?)?.value(key)
}

/// The archive for which the vnodes mark their changes.
#[derive(Clone, Serialize, Deserialize)]
pub struct Follower {
    /// The id of the archive.
    pub archive: String,
    /// Identifies its feeds.
    pub feed: FeedId,
}

impl Recorded for Follower {
    const NAME: &str = "archive";
}

/// A restore of a whole cluster, which serves no client until that is finished.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Restore {
    /// When it began, in milliseconds since 1970.
    pub begun_ms: u64,
    /// Whether all data has arrived.
    pub is_finished: bool,
    /// Whether the cluster was started with `cluster.await_restore`, and so replaces the one that was backed up.
    pub was_awaited: bool,
    /// The archive that it came from, as that was then.
    pub source: Option<ArchivePosition>,
}

impl Recorded for Restore {
    const NAME: &str = "restore";
}

/// How far an archive has been written. Each step of its service changes this.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ArchivePosition {
    /// The id of the archive.
    #[schemars(length(max = 64))]
    pub archive: String,
    /// The number of its next segment.
    pub segment: u64,
    /// The time of its last step, in milliseconds since 1970.
    pub step_ms: u64,
}

/// Whether a restore keeps this node from serving. Every request asks that, so it is derived once for each change of
/// the metadata.
#[derive(Default)]
pub struct RestoreGate {
    is_under_way: AtomicBool,
    /// The cluster has neither been restored nor backed up.
    is_new: AtomicBool,
    awaits_if_new: AtomicBool,
}

impl RestoreGate {
    pub(super) fn follow(&self, metadata: &Metadata) {
        let restore = Restore::of(metadata);
        let is_under_way = !matches!(restore, Ok(None | Some(Restore { is_finished: true, .. })));
        let has_backup = value_of(metadata, LAST_BACKUP, &metadata.cluster().to_string()).is_some();

        // In this order, the gate stays closed when a restore begins.
        self.is_under_way.store(is_under_way, Ordering::Release);
        self.is_new.store(matches!(restore, Ok(None)) && !has_backup, Ordering::Release);
    }

    /// Obeys the setting `cluster.await_restore`.
    pub fn await_if_new(&self) {
        self.awaits_if_new.store(true, Ordering::Release);
    }

    /// Whether the cluster waits for a restore that has not begun.
    #[inline]
    pub fn is_awaiting(&self) -> bool {
        self.awaits_if_new.load(Ordering::Acquire) && self.is_new.load(Ordering::Acquire)
    }

    /// Whether clients are refused, and jobs wait.
    #[inline]
    pub fn is_closed(&self) -> bool {
        self.is_awaiting() || self.is_under_way.load(Ordering::Acquire)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwork_core::clock::hybrid::HybridTime;
    use ringwork_core::ids::{ClusterId, NodeId};

    #[test]
    fn only_a_new_cluster_awaits_a_restore_and_only_its_end_opens_it() {
        let mut metadata = Metadata::new(ClusterId([1; 16]));
        let now = HybridTime::at_ms(1);
        let at = At { life: metadata.begin_life(NodeId([1; 16]), now), now };
        let is_closed = |metadata: &Metadata, awaits: bool| {
            let gate = RestoreGate::default();
            gate.follow(metadata);
            gate.awaits_if_new.store(awaits, Ordering::Release);
            gate.is_closed()
        };
        assert!(is_closed(&metadata, true) && !is_closed(&metadata, false));

        let mut backed_up = metadata.clone();
        let name = LAST_BACKUP.try_into().unwrap();
        backed_up.put(&name, &metadata.cluster().to_string(), b"{}".to_vec(), at).unwrap();
        assert!(!is_closed(&backed_up, true));

        for is_finished in [false, true] {
            let restore = Restore { begun_ms: 1, is_finished, was_awaited: true, source: None };
            restore.store(&mut metadata, at).unwrap();
            assert_eq!([true, false].map(|awaits| is_closed(&metadata, awaits)), [!is_finished; 2]);
        }
    }
}
