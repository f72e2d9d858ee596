//! Stages of an entry that must be known everywhere before it is used: created, ready (every member has it), active. An
//! entry never goes back to an earlier stage. This module decides the steps and which members must have the entry. The
//! caller provides the list of members and decides when to check.

use super::causal::LifeDot;
use super::namespace::{EntryRefusal, NamespaceName};
use super::store::Metadata;
use crate::cluster::membership::section::digest_of;
use crate::ids::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The stage of an entry. If two replicas differ, the later stage is kept.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum Stage {
    /// Written, but some members may not have it.
    Created,
    /// Every member has it.
    Ready,
    /// In use. Entries that need no such steps are active from the start.
    Active,
}

impl Stage {
    /// The name of the stage.
    pub fn word(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Ready => "ready",
            Self::Active => "active",
        }
    }
}

/// A digest of one write of an entry, published by members that have it.
fn entry_hash(name: &NamespaceName, key: &str, dot: LifeDot) -> u64 {
    digest_of(&(name, key, dot))
}

impl Metadata {
    /// The digests of all created entries that this replica has, up to the limit for a statement. All nodes select the
    /// same first ones, so that these can become ready and make room for others.
    pub fn having(&self) -> BTreeSet<u64> {
        self.created()
            .map(|(name, key, dot)| entry_hash(name, key, dot))
            .take(super::statement::HAVING_MAX)
            .collect()
    }

    /// Entries that are created and not known to be ready.
    fn created(&self) -> impl Iterator<Item = (&NamespaceName, &str, LifeDot)> {
        self.namespaces().flat_map(|(name, namespace)| {
            let all = namespace.versions().filter(|(_, _, version)| version.stage == Stage::Created);
            all.map(move |(key, dot, _)| (name, key, dot))
        })
    }

    /// The number of entries that are created and not ready.
    pub fn waiting_entries(&self) -> usize {
        self.created().count()
    }

    /// The members among `members` that have not published that they have the latest write of an entry. Empty if it is
    /// ready.
    pub fn awaited(&self, name: &NamespaceName, key: &str, members: &[NodeId]) -> Vec<NodeId> {
        let latest = self.namespace(name).and_then(|namespace| namespace.latest(key));
        let Some((dot, _)) = latest.filter(|(_, version)| version.stage == Stage::Created) else {
            return Vec::new();
        };
        let entry_hash = entry_hash(name, key, dot);
        members.iter().copied().filter(|member| !self.has_published(*member, entry_hash)).collect()
    }

    fn has_published(&self, member: NodeId, entry_hash: u64) -> bool {
        self.said(member).is_some_and(|said| said.having.contains(&entry_hash))
    }

    /// Marks entries as ready that all of `members` have. Returns whether anything changed.
    pub fn note_ready(&mut self, members: &[NodeId]) -> bool {
        let statements: Vec<_> = self.distinct_statements(members).collect();
        let have_all = |entry_hash: u64| {
            statements.iter().all(|said| said.as_ref().is_some_and(|said| said.having.contains(&entry_hash)))
        };
        let ready: Vec<_> = self
            .created()
            .filter(|(name, key, dot)| !members.is_empty() && have_all(entry_hash(name, key, *dot)))
            .map(|(name, key, dot)| (name.clone(), key.to_owned(), dot))
            .collect();
        for (name, key, dot) in &ready {
            self.raise(name, key, *dot, Stage::Ready);
        }
        !ready.is_empty()
    }

    /// Activates the latest write of an entry. Refused unless that is ready.
    pub fn activate(
        &mut self,
        name: &NamespaceName,
        key: &str,
        members: &[NodeId],
    ) -> Result<(), ActivationRefusal> {
        let latest = self.namespace(name).and_then(|namespace| namespace.latest(key));
        let Some((dot, stage)) = latest.map(|(dot, version)| (dot, version.stage)) else {
            return Err(ActivationRefusal::Unknown { name: name.clone(), key: key.to_owned() });
        };
        if stage == Stage::Created {
            let awaited = self.awaited(name, key, members);
            return Err(ActivationRefusal::NotReady { name: name.clone(), key: key.to_owned(), awaited });
        }
        self.raise(name, key, dot, Stage::Active);
        Ok(())
    }

    /// Creates an entry, or writes a new value for one that is not active yet and begins again at *created*.
    pub fn create(
        &mut self,
        name: &NamespaceName,
        key: &str,
        value: Vec<u8>,
        at: super::store::At,
    ) -> Result<(), EntryRefusal> {
        let stage = self.namespace(name).and_then(|n| n.stage(key));
        if stage == Some(Stage::Active) {
            return Err(EntryRefusal::Active(key.to_owned()));
        }
        if stage.is_none() && self.waiting_entries() >= super::statement::HAVING_MAX {
            return Err(EntryRefusal::Waiting);
        }
        self.write(name, key, value, Stage::Created, at)
    }
}

/// Why an entry was not activated. Nothing was changed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ActivationRefusal {
    /// There is no such entry.
    #[error("there is no {key:?} in {name}; create it first")]
    Unknown {
        /// The namespace.
        name: NamespaceName,
        /// The key.
        key: String,
    },
    /// Some members do not have it yet.
    #[error(
        "{key:?} in {name} is created, and not ready: {} members have not said that they have it; a member that is \
         gone for good is to be removed", awaited.len()
    )]
    NotReady {
        /// The namespace.
        name: NamespaceName,
        /// The key.
        key: String,
        /// The members that have not published that they have it. Empty if all have it but that was not recorded yet;
        /// the caller can then try again.
        awaited: Vec<NodeId>,
    },
}
