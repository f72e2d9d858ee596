//! All metadata: the namespaces, and the nodes' statements. Like the cluster state it is a join-semilattice, so
//! replicas can be joined in any order and any number of times. This module decides what may be written, the size
//! limits, and when histories are folded.

use super::causal::{Life, LifeDot};
use super::lifecycle::Stage;
use super::namespace::{EntryRefusal, Namespace, NamespaceName};
use super::statement::{Statement, StatementBody};
use crate::clock::hybrid::HybridTime;
use crate::cluster::membership::section::digest_of;
use crate::ids::{Boot, ClusterId, NodeId};
use crate::limits::{METADATA_BYTES_MAX, METADATA_JOINED_BYTES_MAX, METADATA_NAMESPACES_MAX};
use crate::mutant::{Mutant, planted};
use crate::wire::WireError;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A history is folded only if it has more lives than this.
const LIVES_KEPT: usize = 16;

/// The writer and the time of a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct At {
    /// The life that writes; see [`Metadata::begin_life`].
    pub life: Life,
    /// The time by its hybrid clock.
    pub now: HybridTime,
}

/// All namespaces and statements of a cluster. Statements are not stored on disk, because nodes publish them again.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "UncheckedMetadata")]
pub struct Metadata {
    cluster: ClusterId,
    /// Namespaces in which something was written.
    namespaces: BTreeMap<NamespaceName, Namespace>,
    #[serde(skip)]
    statements: BTreeMap<NodeId, Statement>,
}

/// A decoded value before validation.
#[derive(Deserialize)]
struct UncheckedMetadata {
    cluster: ClusterId,
    namespaces: BTreeMap<NamespaceName, Namespace>,
}

/// Metadata, or a part of it, is invalid. Nothing was joined.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MetadataError {
    /// It belongs to another cluster.
    #[error("it is of cluster {theirs}, this is {ours}: two clusters never mix")]
    OtherCluster {
        /// This cluster.
        ours: ClusterId,
        /// The other.
        theirs: ClusterId,
    },
    /// There are too many namespaces.
    #[error("{0} namespaces, at most {METADATA_NAMESPACES_MAX} are possible")]
    Namespaces(usize),
    /// The joined metadata would be too large to send and store.
    #[error(
        "joined it would take {0} bytes, at most {METADATA_JOINED_BYTES_MAX} are possible: parts of the cluster that \
         could not see each other have written too much; remove entries on one side"
    )]
    Whole(usize),
    /// There are too many statements, or one is too large.
    #[error("statements of {0} nodes, or one that is too large")]
    Statements(usize),
}

impl TryFrom<UncheckedMetadata> for Metadata {
    type Error = MetadataError;

    fn try_from(unchecked: UncheckedMetadata) -> Result<Self, MetadataError> {
        let UncheckedMetadata { cluster, mut namespaces } = unchecked;
        if namespaces.len() > METADATA_NAMESPACES_MAX {
            return Err(MetadataError::Namespaces(namespaces.len()));
        }
        namespaces.retain(|_, namespace| !namespace.is_untouched());
        Ok(Self { cluster, namespaces, statements: BTreeMap::new() })
    }
}

impl Metadata {
    /// The empty metadata of a new cluster.
    pub fn new(cluster: ClusterId) -> Self {
        Self { cluster, namespaces: BTreeMap::new(), statements: BTreeMap::new() }
    }

    /// The cluster.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Begins a new life of `node`, later than all its lives that are known here.
    pub fn begin_life(&self, node: NodeId, now: HybridTime) -> Life {
        let known = self.namespaces.values().filter_map(|namespace| namespace.seen().latest_life(node)).max();
        let after = known.map_or(HybridTime(0), |known| HybridTime(known.0.saturating_add(1)));
        Life { node, begun: now.max(after) }
    }

    /// Whether a life must not write any more, because it counts as over.
    pub fn is_over(&self, life: Life) -> bool {
        self.namespaces.values().any(|namespace| namespace.seen().has_whole(life))
    }

    /// All namespaces in which something was ever written.
    pub fn namespaces(&self) -> impl Iterator<Item = (&NamespaceName, &Namespace)> {
        self.namespaces.iter()
    }

    /// A namespace; `None` if nothing was ever written in it.
    pub fn namespace(&self, name: &NamespaceName) -> Option<&Namespace> {
        self.namespaces.get(name)
    }

    /// A copy with only some namespaces.
    pub fn only(&self, is_wanted: impl Fn(&str) -> bool) -> Self {
        let wanted = self.namespaces.iter().filter(|(name, _)| is_wanted(name.as_str()));
        Self {
            namespaces: wanted.map(|(name, entries)| (name.clone(), entries.clone())).collect(),
            ..Self::new(self.cluster)
        }
    }

    /// Writes an entry that is active at once.
    pub fn put(
        &mut self,
        name: &NamespaceName,
        key: &str,
        value: Vec<u8>,
        at: At,
    ) -> Result<(), EntryRefusal> {
        self.write(name, key, value, Stage::Active, at)
    }

    pub(super) fn write(
        &mut self,
        name: &NamespaceName,
        key: &str,
        value: Vec<u8>,
        stage: Stage,
        at: At,
    ) -> Result<(), EntryRefusal> {
        if !self.namespaces.contains_key(name) && self.namespaces.len() >= METADATA_NAMESPACES_MAX {
            return Err(EntryRefusal::Namespaces(self.namespaces.len()));
        }
        let mut namespace = self.namespaces.get(name).cloned().unwrap_or_default();
        let before = namespace.bytes();
        namespace.put(name, key, value, stage, at.life, at.now)?;
        let after = namespace.bytes();
        let whole = self.bytes().saturating_sub(before) + after;
        if whole > METADATA_BYTES_MAX && after > before {
            return Err(EntryRefusal::Whole(whole));
        }
        self.namespaces.insert(name.clone(), namespace);
        Ok(())
    }

    /// Copies the entries of another cluster's metadata, with their original times. Returns how many had no room.
    pub fn take_over(&mut self, other: &Self, life: Life) -> usize {
        let mut left_out = 0;
        for (name, namespace) in other.namespaces() {
            for key in namespace.keys() {
                let Some((_, version)) = namespace.latest(key) else { continue };
                let at = At { life, now: version.written };
                let written = self.write(name, key, version.value.clone(), version.stage, at);
                left_out += usize::from(written.is_err());
            }
        }
        left_out
    }

    /// Removes all known versions of an entry. Returns whether there were any.
    pub fn remove(&mut self, name: &NamespaceName, key: &str) -> bool {
        self.namespaces.get_mut(name).is_some_and(|namespace| namespace.remove(key))
    }

    pub(super) fn raise(&mut self, name: &NamespaceName, key: &str, dot: LifeDot, stage: Stage) {
        if let Some(namespace) = self.namespaces.get_mut(name) {
            namespace.raise(key, dot, stage);
        }
    }

    /// The latest statement of a node; `None` if there is none or this release cannot read it.
    pub fn said(&self, node: NodeId) -> Option<StatementBody> {
        self.statements.get(&node).and_then(Statement::said)
    }

    /// What these members have said, without repeats. Most say the same, and that is decoded once.
    pub(super) fn distinct_statements(
        &self,
        members: &[NodeId],
    ) -> impl Iterator<Item = Option<StatementBody>> {
        let mut seen = std::collections::BTreeSet::new();
        let statements = members.iter().map(|member| self.statements.get(member));
        statements
            .filter(move |it| seen.insert(it.map(Statement::content)))
            .map(|it| it.and_then(Statement::said))
    }

    /// The statements of all nodes.
    pub fn statements(&self) -> &BTreeMap<NodeId, Statement> {
        &self.statements
    }

    /// Updates the statement of `node`, which is this node, if the content has changed. Returns whether it did. A node
    /// that was reset to an old copy uses numbers above those of its later run.
    pub fn state(&mut self, node: NodeId, boot: Boot, said: &StatementBody) -> Result<bool, WireError> {
        let (boot, sequence) = match self.statements.get(&node) {
            Some(last) if last.boot >= boot && last.said().as_ref() == Some(said) => return Ok(false),
            Some(last) if last.boot >= boot => (last.boot, last.sequence.saturating_add(1)),
            _ => (boot, 1),
        };
        self.statements.insert(node, Statement::of(boot, sequence, said)?);
        Ok(true)
    }

    /// A digest of all entries and histories, without the statements.
    pub fn stamp(&self) -> u64 {
        digest_of(&self.namespaces)
    }

    /// The members among `members` that have not published this exact state.
    pub fn behind(&self, members: &[NodeId]) -> Vec<NodeId> {
        let stamp = self.stamp();
        let has = |member: NodeId| self.said(member).is_some_and(|said| said.seen == stamp);
        members.iter().copied().filter(|member| !has(*member)).collect()
    }

    /// Folds histories if one has many lives and all of `members` have published this exact state, so that no write of
    /// earlier lives is still on its way. Returns whether anything was folded.
    pub fn retire(&mut self, members: &[NodeId], is_gone: impl Fn(NodeId) -> bool) -> bool {
        let many = self.namespaces.values().any(|namespace| namespace.seen().lives() > LIVES_KEPT);
        let may = many && !members.is_empty() && self.behind(members).is_empty();
        if !may && !planted(Mutant::FoldEarly) {
            return false;
        }
        self.namespaces.values_mut().fold(false, |folded, namespace| namespace.retire(&is_gone) | folded)
    }

    /// Joins two values. Returns whether this one changed. Statements of nodes for which `is_known` is false are
    /// dropped; they will be sent again.
    pub fn join(&mut self, other: &Self, is_known: impl Fn(NodeId) -> bool) -> Result<bool, MetadataError> {
        self.join_part(&super::MetadataPart::of(other), is_known)
    }

    pub(super) fn take_namespace(
        &mut self,
        name: &NamespaceName,
        theirs: &Namespace,
        room: usize,
    ) -> Result<bool, MetadataError> {
        if theirs.is_untouched() {
            return Ok(false);
        }
        if !self.namespaces.contains_key(name) && self.namespaces.len() >= METADATA_NAMESPACES_MAX {
            return Err(MetadataError::Namespaces(self.namespaces.len() + 1));
        }
        let mut joined = self.namespaces.get(name).cloned().unwrap_or_default();
        if !joined.join(theirs) {
            return Ok(false);
        }
        if joined.bytes() > room {
            return Err(MetadataError::Whole(
                METADATA_JOINED_BYTES_MAX.saturating_sub(room) + joined.bytes(),
            ));
        }
        self.namespaces.insert(name.clone(), joined);
        Ok(true)
    }

    pub(super) fn take_statement(&mut self, node: NodeId, theirs: &Statement) -> bool {
        match self.statements.get_mut(&node) {
            Some(ours) => ours.merge(theirs),
            None => self.statements.insert(node, theirs.clone()).is_none(),
        }
    }

    /// Replaces a namespace.
    #[cfg(test)]
    pub(super) fn put_back(&mut self, name: &NamespaceName, namespace: Namespace) {
        self.namespaces.insert(name.clone(), namespace);
    }

    /// An upper estimate of the size of all entries.
    pub fn bytes(&self) -> usize {
        self.namespaces.values().map(Namespace::bytes).sum()
    }
}
