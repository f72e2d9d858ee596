//! Which backup has brought an entry of the metadata. A later backup of the same cluster may replace or remove such an
//! entry, unless it was changed here since.
//!
//! An origin is stored under the time at which the restore wrote its entries. Any other write gives an entry another
//! time, so nothing else has to know of origins.

use ringwork_core::cluster::metadata::{At, EntryRefusal, Metadata, NamespaceName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

pub(super) const NAMESPACE: &str = "restored-backups";

/// A backup.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Origin {
    /// The id of the cluster that was backed up.
    pub cluster: String,
    /// In RFC 3339 and UTC.
    pub begun: String,
    /// The number of the backup in its directory.
    pub number: u32,
}

impl Origin {
    /// Whether this is a later backup of the same cluster.
    pub fn follows(&self, other: &Self) -> bool {
        self.cluster == other.cluster && (&self.begun, self.number) > (&other.begun, other.number)
    }

    /// The origin of an entry that no one has changed since it was restored.
    pub(super) fn of(metadata: &Metadata, name: &NamespaceName, key: &str) -> Option<Self> {
        let origins = metadata.namespace(&NAMESPACE.try_into().ok()?)?;
        serde_json::from_slice(origins.value(&time_of(metadata, name, key)?)?).ok()
    }

    /// Notes that an entry, as it is now, has come from this backup.
    pub(super) fn note(
        &self,
        metadata: &mut Metadata,
        name: &NamespaceName,
        key: &str,
        at: At,
    ) -> Result<(), EntryRefusal> {
        let Some(time) = time_of(metadata, name, key) else { return Ok(()) };
        metadata.put(&NAMESPACE.try_into()?, &time, serde_json::json!(self).to_string().into(), at)
    }
}

/// `None` if the entry has concurrent versions.
fn time_of(metadata: &Metadata, name: &NamespaceName, key: &str) -> Option<String> {
    let mut versions = metadata.namespace(name)?.siblings(key);
    let first = versions.next()?;
    versions.next().is_none().then(|| first.written.0.to_string())
}

/// Removes the origins that no entry has any more.
pub(super) fn forget_unused(metadata: &mut Metadata) -> Result<(), EntryRefusal> {
    let own = NamespaceName::try_from(NAMESPACE)?;
    let Some(origins) = metadata.namespace(&own) else { return Ok(()) };

    let mut unused: BTreeSet<String> = origins.keys().map(str::to_owned).collect();
    for (_, entries) in metadata.namespaces().filter(|(name, _)| **name != own) {
        entries.versions().for_each(|(_, _, version)| _ = unused.remove(&version.written.0.to_string()));
    }
    unused.iter().for_each(|time| _ = metadata.remove(&own, time));
    Ok(())
}
