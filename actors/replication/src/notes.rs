//! What a cluster remembers of the clusters that it is linked with, beside the directory. These are entries of the
//! metadata, in JSON. They have a namespace of their own, because earlier releases stop at an unknown entry in that
//! one.

use super::limits::KnownLimits;
use super::{Outcome, refused};
use ringwork_core::cluster::metadata::{At, Metadata, Namespace, NamespaceName};
use ringwork_core::ids::ClusterId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt;

/// No module can have this namespace.
pub const NAMESPACE: &str = "-link-notes";
/// The namespace with the undeletes and rollbacks of each module, under `MODULE/`. Links copy it. Of two entries, that
/// with the greater `at_ms` counts.
pub const RECOVERIES: &str = "-recoveries";
const RECOVERIES_MAX: usize = 128;

/// Another cluster, and a module.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Pair(pub(super) ClusterId, pub(super) &'static str);

impl fmt::Display for Pair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.0, self.1)
    }
}

/// How complete a target is, as its source reports it. The times are the source's, except `heard_ms`.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Received {
    /// That of the feed. Reports of a later one replace this.
    pub(super) begun_ms: u64,
    /// The target has all deletions before this time, and if it is complete all writes.
    pub(super) through_ms: u64,
    pub(super) is_complete: bool,
    pub(super) partitions: usize,
    pub(super) partitions_complete: usize,
    /// See [`Notes::raise_mark`].
    pub(super) mark: u64,
    pub(super) heard_ms: u64,
    /// When the source has made `warnings`.
    pub(super) warned_ms: u64,
    pub(super) warnings: Vec<String>,
}

impl Received {
    pub(super) fn join(self, other: Self) -> Self {
        let (mark, heard_ms) = (self.mark.max(other.mark), self.heard_ms.max(other.heard_ms));
        let (warned_ms, warnings) = (self.warned_ms, &self.warnings).max((other.warned_ms, &other.warnings));
        let warnings = warnings.clone();

        let progress =
            |of: &Self| (of.begun_ms, of.is_complete, of.through_ms, of.partitions_complete, of.partitions);
        let further = if progress(&self) < progress(&other) { other } else { self };
        Self { mark, heard_ms, warned_ms, warnings, ..further }
    }

    /// Whether this says so much more than `stored` that it should be stored, too.
    pub(super) fn is_news(&self, stored: &Self, every_ms: u64) -> bool {
        let state = |of: &Self| (of.begun_ms, of.is_complete, of.mark, of.warnings.clone());
        state(self) != state(stored)
            || !self.is_complete && self.partitions_complete > stored.partitions_complete
            || self.through_ms.saturating_sub(stored.through_ms) >= every_ms
            || self.heard_ms.saturating_sub(stored.heard_ms) >= every_ms
    }
}

/// A target has writes that no link takes to its source.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct OwnWrites {
    pub(super) since_ms: u64,
    /// Whether it has taken the jobs, and so serves the clients.
    pub(super) is_taken_over: bool,
}

impl OwnWrites {
    fn join(self, other: Self) -> Self {
        Self {
            since_ms: self.since_ms.min(other.since_ms),
            is_taken_over: self.is_taken_over || other.is_taken_over,
        }
    }
}

fn entries<'a>(metadata: &'a Metadata, namespace: &str) -> Option<&'a Namespace> {
    metadata.namespaces().find_map(|(name, entries)| (name.as_str() == namespace).then_some(entries))
}

/// The concurrent versions of an entry. The metadata has checksums, and later releases only add fields.
fn versions<T: DeserializeOwned>(metadata: &Metadata, key: &str) -> std::vec::IntoIter<T> {
    let all = entries(metadata, NAMESPACE).into_iter().flat_map(|entries| entries.siblings(key));
    Vec::from_iter(all.filter_map(|version| serde_json::from_slice(&version.value).ok())).into_iter()
}

pub(super) fn received(metadata: &Metadata, source: Pair) -> Option<Received> {
    versions(metadata, &format!("received/{source}")).reduce(Received::join)
}

pub(super) fn admitted_ms(metadata: &Metadata, source: Pair) -> u64 {
    versions(metadata, &format!("admitted/{source}")).max().unwrap_or(0)
}

pub(super) fn own_writes(metadata: &Metadata, source: Pair) -> Option<OwnWrites> {
    versions(metadata, &format!("own-writes/{source}")).reduce(OwnWrites::join)
}

pub(super) fn writes_at_target(metadata: &Metadata, target: Pair) -> Option<OwnWrites> {
    versions(metadata, &format!("target-writes/{target}")).reduce(OwnWrites::join)
}

pub(super) fn limits(metadata: &Metadata, other: Pair) -> KnownLimits {
    versions::<KnownLimits>(metadata, &format!("limits/{other}"))
        .max_by_key(|its| its.stricter.len())
        .unwrap_or_default()
}

pub(super) fn mark(metadata: &Metadata, target: ClusterId) -> u64 {
    versions(metadata, &format!("mark/{target}")).max().unwrap_or(0)
}

/// Set if this cluster lacks writes that it has sent over the link. It has all before this time.
pub(super) fn went_back_to_ms(metadata: &Metadata, link: &str) -> Option<u64> {
    versions(metadata, &format!("went-back/{link}")).min()
}

/// The entries of [`RECOVERIES`] for a module.
pub(super) fn recoveries(metadata: &Metadata, module: &str) -> BTreeMap<String, Value> {
    let Some(all) = entries(metadata, RECOVERIES) else { return BTreeMap::new() };
    let keys = all.keys().filter(|key| key.split('/').next() == Some(module));
    keys.filter_map(|key| Some((key.to_owned(), serde_json::from_slice(all.value(key)?).ok()?))).collect()
}

/// Those of another cluster's entries that are later than the ones here.
pub(super) fn later_recoveries(
    metadata: &Metadata,
    module: &str,
    mut theirs: BTreeMap<String, Value>,
) -> Result<BTreeMap<String, Value>, String> {
    if theirs.len() > RECOVERIES_MAX || theirs.keys().any(|key| key.split('/').next() != Some(module)) {
        return Err(format!("a request has up to {RECOVERIES_MAX} recoveries, all of {module}"));
    }
    let ours = recoveries(metadata, module);
    theirs.retain(|key, entry| entry["at_ms"].as_u64() > ours.get(key).and_then(|own| own["at_ms"].as_u64()));
    Ok(theirs)
}

/// Changes the notes.
pub(super) struct Notes<'a> {
    metadata: &'a mut Metadata,
    at: At,
}

impl<'a> Notes<'a> {
    pub(super) fn new(metadata: &'a mut Metadata, at: At) -> Self {
        Self { metadata, at }
    }

    fn put_in(&mut self, namespace: &str, key: &str, value: &impl Serialize) -> Outcome<()> {
        let value = serde_json::to_vec(value).map_err(|error| refused(error.to_string()))?;
        let put =
            NamespaceName::try_from(namespace).and_then(|name| self.metadata.put(&name, key, value, self.at));
        put.map_err(|refusal| refused(refusal.to_string()))
    }

    fn put(&mut self, key: &str, value: &impl Serialize) -> Outcome<()> {
        self.put_in(NAMESPACE, key, value)
    }

    fn remove(&mut self, key: &str) {
        if let Ok(name) = NamespaceName::try_from(NAMESPACE) {
            self.metadata.remove(&name, key);
        }
    }

    /// A source is accepted with the data that this cluster has. `first` is `None` if it will not report.
    pub(super) fn admit(&mut self, source: Pair, now_ms: u64, first: Option<Received>) -> Outcome<()> {
        if own_writes(self.metadata, source).is_some_and(|own| !own.is_taken_over) {
            self.forget_own_writes(source);
        }
        let known = limits(self.metadata, source);
        if !known.stricter.is_empty() {
            self.set_limits(source, &KnownLimits { accepted: known.stricter.clone(), ..known })?;
        }
        match first {
            Some(first) if received(self.metadata, source).is_none() => self.note_received(source, first)?,
            Some(_) => {}
            None => self.remove(&format!("received/{source}")),
        }
        self.put(&format!("admitted/{source}"), &now_ms)
    }

    pub(super) fn forget_source(&mut self, source: Pair) {
        ["received", "admitted", "own-writes"]
            .iter()
            .for_each(|kind| self.remove(&format!("{kind}/{source}")));
    }

    pub(super) fn note_received(&mut self, source: Pair, report: Received) -> Outcome<()> {
        let joined = received(self.metadata, source).into_iter().fold(report, Received::join);
        self.put(&format!("received/{source}"), &joined)
    }

    pub(super) fn note_own_writes(&mut self, source: Pair, writes: OwnWrites) -> Outcome<()> {
        let joined = own_writes(self.metadata, source).into_iter().fold(writes, OwnWrites::join);
        self.put(&format!("own-writes/{source}"), &joined)
    }

    pub(super) fn forget_own_writes(&mut self, source: Pair) {
        self.remove(&format!("own-writes/{source}"));
    }

    pub(super) fn set_writes_at_target(&mut self, target: Pair, writes: Option<OwnWrites>) -> Outcome<()> {
        let key = format!("target-writes/{target}");
        self.remove(&key);
        writes.map_or(Ok(()), |writes| self.put(&key, &writes))
    }

    pub(super) fn set_limits(&mut self, other: Pair, limits: &KnownLimits) -> Outcome<()> {
        self.put(&format!("limits/{other}"), limits)
    }

    /// The operator accepts what this cluster has deleted.
    pub(super) fn forget_stricter_limits(&mut self, other: Pair) -> Outcome<()> {
        let known = limits(self.metadata, other);
        if known.stricter.is_empty() {
            Ok(())
        } else {
            self.set_limits(other, &KnownLimits { stricter: Vec::new(), ..known })
        }
    }

    /// Raises a number that the target stores, too. If the target ever has a greater one, this cluster has gone back.
    pub(super) fn raise_mark(&mut self, target: ClusterId, least: u64) -> Outcome<()> {
        self.put(&format!("mark/{target}"), &least.max(mark(self.metadata, target).saturating_add(1)))
    }

    pub(super) fn mark(&self, target: ClusterId) -> u64 {
        mark(self.metadata, target)
    }

    pub(super) fn note_going_back(&mut self, link: &str, to_ms: u64) -> Outcome<()> {
        let earliest_ms = went_back_to_ms(self.metadata, link).map_or(to_ms, |known_ms| known_ms.min(to_ms));
        self.put(&format!("went-back/{link}"), &earliest_ms)
    }

    pub(super) fn forget_going_back(&mut self, link: &str) {
        self.remove(&format!("went-back/{link}"));
    }

    pub(super) fn add_recoveries(&mut self, module: &str, theirs: BTreeMap<String, Value>) -> Outcome<()> {
        let later = later_recoveries(self.metadata, module, theirs).map_err(refused)?;
        later.iter().try_for_each(|(key, entry)| self.put_in(RECOVERIES, key, entry))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_feed_makes_a_target_incomplete() {
        let old = Received { begun_ms: 1, through_ms: 9, is_complete: true, mark: 7, ..Received::default() };
        let new = Received { begun_ms: 2, through_ms: 3, ..Received::default() };
        let joined = old.clone().join(new.clone());
        assert_eq!(joined, Received { mark: 7, ..new.clone() });
        assert_eq!(joined, new.join(old.clone()));

        let later = |through_ms| Received { through_ms, ..old.clone() };
        assert!(joined.is_news(&old, 100) && later(109).is_news(&old, 100) && !later(108).is_news(&old, 100));
    }
}
