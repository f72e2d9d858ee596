//! What a cluster knows of replication: its links, how far they have got, whose items it accepts, and who runs jobs.
//! These are entries of the metadata, in JSON. This module also decides when a link expires.

use super::job_owner::JobOwner;
use crate::cluster::metadata::{At, EntryRefusal, Metadata, Namespace, NamespaceName};
use crate::ids::ClusterId;
use crate::mutant::{Mutant, planted};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// No module can have this namespace.
pub const NAMESPACE: &str = "-replication";

/// Identifies the feeds of one link and module. With a new id, everything is compared again.
pub type FeedId = u64;

/// Where a link sends to.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Endpoint {
    pub urls: Vec<String>,
    /// A path on each node. The token itself is not in the metadata.
    pub token_file: Option<String>,
    /// The certificates that are trusted, in PEM; `None` for those of the system.
    pub authority: Option<String>,
}

impl Endpoint {
    pub fn new(urls: Vec<String>, token_file: Option<String>, authority: Option<String>) -> Self {
        Self { urls, token_file, authority }
    }
}

/// A module of a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LinkedModule {
    pub feed: FeedId,
    /// The target has all deletions before this time, or was found empty or accepted as it is.
    pub since_ms: u64,
    /// Orders the feeds of a link and module. Earlier releases have left it at 0.
    #[serde(default)]
    pub begun_ms: u64,
}

impl LinkedModule {
    pub fn new(feed: FeedId, since_ms: u64) -> Self {
        Self { feed, since_ms, begun_ms: since_ms }
    }

    /// The module with a new feed that follows this one, whatever the clock says.
    #[doc(hidden)]
    pub fn renewed(self, feed: FeedId, since_ms: u64, now_ms: u64) -> Self {
        Self { feed, since_ms, begun_ms: now_ms.max(self.begun_ms.max(self.since_ms).saturating_add(1)) }
    }
}

/// A link or a stream.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Link {
    pub endpoint: Endpoint,
    /// `None` for a stream.
    pub target: Option<ClusterId>,
    pub modules: BTreeMap<String, LinkedModule>,
    /// For all nodes and modules together.
    pub bytes_per_second: Option<u64>,
    pub is_paused: bool,
}

impl Link {
    /// A link without a target and modules.
    pub fn new(endpoint: Endpoint, bytes_per_second: Option<u64>) -> Self {
        Self { endpoint, target: None, modules: BTreeMap::new(), bytes_per_second, is_paused: false }
    }
}

/// All entries.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Directory {
    pub links: BTreeMap<String, Link>,
    /// The time before which the target has confirmed all changes.
    pub confirmed_ms: BTreeMap<FeedId, u64>,
    /// The clusters from which this one accepts items, each with a module.
    pub sources: BTreeSet<(ClusterId, String)>,
    /// For the target and module of each removed link, when that would have expired.
    pub removed_expiry_ms: BTreeMap<(ClusterId, String), u64>,
    /// By module. A module without an entry runs its jobs here.
    pub duties: BTreeMap<String, JobOwner>,
    /// The key of an entry that cannot be read. Nothing may then be sent, accepted or run.
    pub unreadable: Option<String>,
}

fn namespace(metadata: &Metadata) -> Option<&Namespace> {
    metadata.namespaces().find_map(|(name, entries)| (name.as_str() == NAMESPACE).then_some(entries))
}

/// Of concurrent versions the greatest one counts.
fn greatest<T: DeserializeOwned + Ord>(entries: &Namespace, key: &str) -> Option<T> {
    let versions = entries.siblings(key).map(|version| serde_json::from_slice(&version.value).ok());
    versions.collect::<Option<Vec<T>>>()?.into_iter().max()
}

impl Directory {
    /// Whether the cluster has ever had to do with a link.
    pub fn exists(metadata: &Metadata) -> bool {
        namespace(metadata).is_some()
    }

    pub fn of(metadata: &Metadata) -> Self {
        let mut directory = Self::default();
        let Some(entries) = namespace(metadata) else { return directory };
        for key in entries.keys() {
            if directory.read(entries, key).is_none() {
                directory.unreadable = Some(key.to_owned());
            }
        }
        directory
    }

    fn read(&mut self, entries: &Namespace, key: &str) -> Option<()> {
        let (kind, name) = key.split_once('/')?;
        match kind {
            "link" => _ = self.links.insert(name.into(), serde_json::from_slice(entries.value(key)?).ok()?),
            "confirmed" => _ = self.confirmed_ms.insert(name.parse().ok()?, greatest(entries, key)?),
            "source" => _ = self.sources.insert(greatest(entries, key)?),
            "removed" => self.removed_expiry_ms.extend([greatest::<(_, u64)>(entries, key)?]),
            "duty" => _ = self.duties.insert(name.into(), greatest(entries, key)?),
            _ => return None,
        }
        Some(())
    }

    fn entries(&self) -> BTreeMap<String, serde_json::Value> {
        use serde_json::json;
        let links = self.links.iter().map(|(name, link)| (format!("link/{name}"), json!(link)));
        let times = self.confirmed_ms.iter().map(|(feed, ms)| (format!("confirmed/{feed}"), json!(ms)));
        let sources =
            self.sources.iter().map(|source| (format!("source/{}/{}", source.0, source.1), json!(source)));
        let duties = self.duties.iter().map(|(module, duty)| (format!("duty/{module}"), json!(duty)));
        let removed = self
            .removed_expiry_ms
            .iter()
            .map(|(to, ms)| (format!("removed/{}/{}", to.0, to.1), json!((to, ms))));
        links.chain(times).chain(sources).chain(removed).chain(duties).collect()
    }

    /// Writes the entries that have changed: all of them, or none.
    pub fn store(mut self, metadata: &mut Metadata, at: At) -> Result<(), EntryRefusal> {
        let feeds = self.feeds();
        self.confirmed_ms.retain(|feed, _| feeds.contains(feed));

        let name = NamespaceName::try_from(NAMESPACE)?;
        let mut before = Self::of(metadata).entries();
        let mut changed = metadata.clone();
        for (key, value) in self.entries() {
            if before.remove(&key).as_ref() != Some(&value) {
                changed.put(&name, &key, value.to_string().into(), at)?;
            }
        }
        before.keys().for_each(|key| _ = changed.remove(&name, key));

        *metadata = changed;
        Ok(())
    }

    /// The feeds of all links.
    pub fn feeds(&self) -> BTreeSet<FeedId> {
        self.links.values().flat_map(|link| link.modules.values()).map(|linked| linked.feed).collect()
    }

    /// Whether a link to another cluster has this module.
    pub fn replicates(&self, module: &str) -> bool {
        self.links.values().any(|link| link.target.is_some() && link.modules.contains_key(module))
    }

    /// Whether the module's items come from a cluster that does not learn what is deleted here.
    pub fn is_standby(&self, module: &str) -> bool {
        self.sources.iter().any(|(source, its)| its == module && self.link_to(*source, module).is_none())
    }

    /// The link that sends a module to a cluster, with its name.
    pub fn link_to(&self, cluster: ClusterId, module: &str) -> Option<(&str, LinkedModule)> {
        let mut links = self.links.iter().filter(|(_, link)| link.target == Some(cluster));
        links.find_map(|(name, link)| Some((name.as_str(), *link.modules.get(module)?)))
    }

    /// The stored time before which the target has all changes.
    pub fn through_ms(&self, linked: LinkedModule) -> u64 {
        self.confirmed_ms.get(&linked.feed).map_or(linked.since_ms, |ms| linked.since_ms.max(*ms))
    }

    /// When a link expires, unless it makes progress. Soon afterwards this cluster forgets deletions that the target
    /// lacks. `None` if the module keeps them for ever.
    pub fn expires_ms(&self, linked: LinkedModule, deletions_kept_ms: Option<u64>) -> Option<u64> {
        let kept_ms = deletions_kept_ms.filter(|_| !planted(Mutant::IgnoreExpiredLink))?;
        Some(self.through_ms(linked).saturating_add(kept_ms / 10 * 9))
    }

    /// Keeps the greater of this duty and the stored one.
    pub fn join_duty(&mut self, module: &str, duty: JobOwner) {
        let stored = self.duties.entry(module.to_owned()).or_insert(duty);
        *stored = duty.max(*stored);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::hybrid::HybridTime;
    use crate::ids::NodeId;

    const CLUSTER: ClusterId = ClusterId([1; 16]);

    fn at(metadata: &Metadata, node: u8) -> At {
        let now = HybridTime::at_ms(node.into());
        At { life: metadata.begin_life(NodeId([node; 16]), now), now }
    }

    fn changed(before: &Metadata, node: u8, change: impl FnOnce(&mut Directory)) -> Metadata {
        let mut directory = Directory::of(before);
        let mut after = before.clone();
        change(&mut directory);
        directory.store(&mut after, at(before, node)).unwrap();
        after
    }

    #[test]
    fn progress_postpones_the_expiry() {
        let linked = LinkedModule::new(u64::MAX, 1000);
        let mut link = Link::new(Endpoint::new(Vec::new(), None, None), None);
        link.modules.insert("kv".into(), linked);
        let added = changed(&Metadata::new(CLUSTER), 1, |all| _ = all.links.insert("west".into(), link));
        assert_eq!(Directory::of(&added).expires_ms(linked, Some(100)), Some(1090));

        // The later of two concurrent writes has less progress.
        let mut joined = changed(&added, 2, |all| _ = all.confirmed_ms.insert(linked.feed, 1050));
        joined
            .join(&changed(&added, 3, |all| _ = all.confirmed_ms.insert(linked.feed, 1020)), |_| true)
            .unwrap();
        assert_eq!(Directory::of(&joined).expires_ms(linked, Some(100)), Some(1140));

        assert_eq!(Directory::of(&changed(&joined, 4, |all| all.links.clear())), Directory::default());
    }

    #[test]
    fn an_unreadable_entry_is_named() {
        let mut metadata = Metadata::new(CLUSTER);
        let at = at(&metadata, 1);
        metadata.put(&NAMESPACE.try_into().unwrap(), "duty/bank", b"{}".to_vec(), at).unwrap();
        assert_eq!(Directory::of(&metadata).unreadable.as_deref(), Some("duty/bank"));
    }
}
