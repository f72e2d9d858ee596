//! What belongs to the cluster, and not to the settings of a node: its number of copies, its modules, its retention,
//! and the keys that it has lost. The record is a namespace of the metadata. This module has its format, and the form
//! in which requests read it.

use crate::context::node_core::NodeCore;
use crate::context::refusal::AdministrationRefusal;
use arc_swap::ArcSwap;
use ringwork_core::cluster::membership::{ClusterState, Ownership, Status};
use ringwork_core::cluster::metadata::{At, Metadata, NamespaceName};
use ringwork_core::ids::{ClusterId, NodeId, Partition};
use ringwork_core::internal::copies::Copies;
use ringwork_core::internal::losses::LostRanges;
use ringwork_platform::locks::locked;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};

/// It describes one cluster, so neither backups nor nodes take it to another.
pub const NAMESPACE: &str = "cluster";
pub(crate) const COPIES_KEY: &str = "copies";
pub(crate) const PROGRAM_KEY: &str = "program";
pub(crate) const RETENTION_KEY: &str = "retention";
/// The name of a module follows. The value has a bit for each range.
const LOST_PREFIX: &str = "lost.";

/// The names under which a program stores data.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct Program {
    /// Its merging modules.
    pub modules: BTreeSet<String>,
    /// Its entities.
    pub entities: BTreeSet<String>,
}

impl Program {
    /// Names what this program lacks of the cluster's.
    pub fn lack_of(&self, cluster: &Self) -> Option<String> {
        let modules = cluster.modules.difference(&self.modules).map(|name| format!("the module {name}"));
        let entities = cluster.entities.difference(&self.entities).map(|name| format!("the entity {name}"));
        modules.chain(entities).reduce(|all, next| format!("{all} and {next}"))
    }

    /// A name enters the cluster's program when all members have it, and leaves when none has.
    pub(crate) fn updated(&self, members: &[&Self]) -> Self {
        let update = |names: fn(&Self) -> &BTreeSet<String>| {
            let counts = |name: &&String| {
                names(self).contains(*name) || members.iter().all(|member| names(member).contains(*name))
            };
            members.iter().flat_map(|member| names(member)).filter(counts).cloned().collect()
        };
        Self { modules: update(|program| &program.modules), entities: update(|program| &program.entities) }
    }
}

/// Settings that delete data, by name. A larger value keeps more, and `u64::MAX` everything.
pub type Retention = BTreeMap<String, u64>;

/// The content of the namespace.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// `None` until all members have a release that records it.
    pub copies: Option<Copies>,
    /// What every member should run.
    pub program: Program,
    /// What is lost on all replicas, until an operator accepts that.
    pub lost: LostRanges,
    /// The most that any member wants to keep. A setting that is not listed deletes nothing.
    pub retention: Retention,
}

impl Record {
    /// `None` if the metadata has no such namespace yet.
    pub fn of(metadata: &Metadata) -> Option<Self> {
        let entries = metadata.namespace(&namespace().ok()?)?;
        let all_copies =
            entries.siblings(COPIES_KEY).filter_map(|version| serde_json::from_slice(&version.value).ok());
        let program = entries.value(PROGRAM_KEY).and_then(|value| serde_json::from_slice(value).ok());

        let retention = entries.value(RETENTION_KEY).and_then(|value| serde_json::from_slice(value).ok());

        // Several nodes may record losses at once, and all of them count.
        let mut lost = LostRanges::new();
        for (key, _, version) in entries.versions() {
            let Some(module) = key.strip_prefix(LOST_PREFIX) else { continue };
            let bits = version.value.iter().flat_map(|byte| (0..8).map(move |bit| byte >> bit & 1 == 1));
            let ranges = (0..=u16::MAX).zip(bits).filter(|(_, is_lost)| *is_lost);
            lost.entry(module.to_owned()).or_default().extend(ranges.map(|(range, _)| Partition(range)));
        }

        Some(Self {
            copies: all_copies.filter(|copies: &Copies| copies.is_valid()).max(),
            program: program.unwrap_or_default(),
            lost,
            retention: retention.unwrap_or_default(),
        })
    }

    /// Why a node with this value of `quorum.n_val` cannot be a member.
    pub fn objection_to(&self, configured_copies: usize) -> Option<String> {
        let copies = self.copies.map(|copies| copies.written).filter(|copies| *copies > configured_copies)?;
        Some(format!(
            "quorum.n_val is {configured_copies}, but the cluster keeps {copies} copies: set it to {copies}. The \
             number can only be raised; for fewer copies, restore a backup into a new cluster"
        ))
    }
}

fn not_stored(error: impl std::fmt::Display) -> AdministrationRefusal {
    AdministrationRefusal::new("store-failed", error.to_string())
}

fn namespace() -> Result<NamespaceName, AdministrationRefusal> {
    NamespaceName::try_from(NAMESPACE).map_err(not_stored)
}

pub(crate) fn put(
    metadata: &mut Metadata,
    key: &str,
    value: &impl Serialize,
    at: At,
) -> Result<(), AdministrationRefusal> {
    metadata.put(&namespace()?, key, serde_json::to_vec(value).map_err(not_stored)?, at).map_err(not_stored)
}

/// Replaces the lost ranges of a module.
pub(crate) fn put_lost(
    metadata: &mut Metadata,
    module: &str,
    ranges: &BTreeSet<Partition>,
    at: At,
) -> Result<(), AdministrationRefusal> {
    let key = format!("{LOST_PREFIX}{module}");
    let Some(last) = ranges.last() else {
        metadata.remove(&namespace()?, &key);
        return Ok(());
    };

    let mut bits = vec![0; usize::from(last.0) / 8 + 1];
    ranges.iter().for_each(|range| bits[usize::from(range.0) / 8] |= 1 << (range.0 % 8));
    metadata.put(&namespace()?, &key, bits, at).map_err(not_stored)
}

/// What a node was started with.
#[derive(Default)]
pub struct OwnSetup {
    /// The setting `quorum.n_val`.
    pub copies: usize,
    /// What it runs.
    pub program: Program,
    /// The settings by which its modules delete data.
    pub retention: Retention,
    /// Those of its modules that keep their data in the store.
    pub durable_modules: Vec<&'static str>,
    /// The modules that have data in its store, and do not run.
    pub dormant_modules: BTreeSet<String>,
    /// The modules and entities that its operator has removed on purpose.
    pub dropped_modules: Vec<String>,
    /// It only serves what was read from damaged files, so it runs no timer, message, effect or workflow.
    pub is_salvage: bool,
}

/// Finds the numbers of copies that parts of a module, such as buckets, have chosen for themselves.
type OwnCopies = fn(&Metadata) -> BTreeMap<String, usize>;
/// Names a part of a module, such as a bucket, whose quorums need every replica.
type StrictKeys = Box<dyn Fn() -> Option<String> + Send>;

/// The record that is in force on this node.
pub struct PublishedRecord {
    /// What the record is compared with.
    pub own: OwnSetup,
    current: ArcSwap<Record>,
    /// The cluster whose record that is. The lock is held while it changes.
    cluster: Mutex<Option<ClusterId>>,
    /// Each write holds the value with which it began.
    copies: ArcSwap<Copies>,
    earlier_copies: Mutex<Vec<Weak<Copies>>>,
    /// These repeat parts of the record that every request needs.
    readable_copies: AtomicUsize,
    has_losses: AtomicBool,
    lacks_entities: AtomicBool,
    /// The partitions that have fetched their items in a raise: for which number, and under which ownership.
    pub(crate) filled: Mutex<BTreeMap<Partition, (usize, Ownership)>>,
    pub(crate) own_copies: Mutex<BTreeMap<&'static str, OwnCopies>>,
    strict_keys: Mutex<BTreeMap<&'static str, StrictKeys>>,
}

impl PublishedRecord {
    pub(crate) fn new(own: OwnSetup, metadata: &Metadata) -> Self {
        let published = Self {
            current: ArcSwap::default(),
            cluster: Mutex::default(),
            copies: ArcSwap::from_pointee(Copies::of(own.copies)),
            earlier_copies: Mutex::default(),
            readable_copies: own.copies.into(),
            has_losses: false.into(),
            lacks_entities: false.into(),
            filled: Mutex::default(),
            own_copies: Mutex::default(),
            strict_keys: Mutex::default(),
            own,
        };
        published.follow(metadata);
        published
    }

    pub(crate) fn follow(&self, metadata: &Metadata) {
        if let Some(record) = Record::of(metadata) {
            let mut cluster = locked(&self.cluster);
            *cluster = Some(metadata.cluster());
            self.put_in_force(record);
        }
    }

    /// A node that has joined serves with the record that its seed has sent, until the metadata arrives.
    pub(crate) fn adopt(&self, joined: ClusterId, record: Record) {
        let mut cluster = locked(&self.cluster);
        if cluster.replace(joined) != Some(joined) {
            self.put_in_force(record);
        }
    }

    fn put_in_force(&self, record: Record) {
        let copies = record.copies.filter(|copies| copies.is_valid()).unwrap_or(Copies::of(self.own.copies));
        if copies != **self.copies.load() {
            let mut earlier = locked(&self.earlier_copies);
            earlier.retain(|copies| copies.strong_count() > 0);
            earlier.push(Arc::downgrade(&self.copies.swap(Arc::new(copies))));
            self.readable_copies.store(copies.readable(), Ordering::SeqCst);
        }

        self.has_losses.store(!record.lost.is_empty(), Ordering::SeqCst);
        self.lacks_entities
            .store(!record.program.entities.is_subset(&self.own.program.entities), Ordering::Relaxed);
        self.current.store(Arc::new(record));
    }

    /// The record.
    pub fn current(&self) -> Arc<Record> {
        self.current.load_full()
    }

    /// The number of copies. A write holds this until it has ended, and a raise waits for that.
    pub fn copies(&self) -> Arc<Copies> {
        self.copies.load_full()
    }

    pub(crate) fn has_earlier_writes(&self) -> bool {
        locked(&self.earlier_copies).iter().any(|copies| copies.strong_count() > 0)
    }

    /// Lets a module say which of its keys have fewer copies than the cluster keeps, and so are lost sooner.
    pub fn report_own_copies(&self, module: &'static str, find: OwnCopies) {
        locked(&self.own_copies).insert(module, find);
    }

    /// Lets a module name keys that cannot be served while one of their replicas is stopped.
    pub fn report_strict_keys(
        &self,
        module: &'static str,
        find: impl Fn() -> Option<String> + Send + 'static,
    ) {
        locked(&self.strict_keys).insert(module, Box::new(find));
    }

    pub(crate) fn keys_needing_all_replicas(&self) -> Option<String> {
        locked(&self.strict_keys).values().find_map(|find| find())
    }

    /// Whether any range of any module is lost.
    #[inline]
    pub fn has_losses(&self) -> bool {
        self.has_losses.load(Ordering::SeqCst)
    }

    /// The cluster's program, without what this node was told to drop.
    pub fn program_needed(&self) -> Program {
        let mut needed = self.current().program.clone();
        for name in &self.own.dropped_modules {
            needed.modules.remove(name);
            needed.entities.remove(name);
        }
        needed
    }

    /// Whether other members run an entity that this node does not have.
    pub fn lacks_entities(&self) -> bool {
        self.lacks_entities.load(Ordering::Relaxed)
    }
}

/// Whether other nodes have copies of this node's data.
pub fn has_other_copies(state: &ClusterState, me: NodeId, copies: usize) -> bool {
    copies > 1 && state.members().any(|(node, member)| node != me && member.status() != Status::Joining)
}

impl NodeCore {
    /// What belongs to the cluster, and not to this node's settings.
    #[doc(hidden)]
    #[inline]
    pub fn record(&self) -> &PublishedRecord {
        &self.metadata.record
    }

    /// The number of replicas that have all data of a key. Until a raise is complete, that is less than `quorum.n_val`.
    #[doc(hidden)]
    #[inline]
    pub fn copies(&self) -> usize {
        self.record().readable_copies.load(Ordering::SeqCst)
    }

    /// The number of replicas that get each write.
    #[doc(hidden)]
    pub fn copies_written(&self) -> usize {
        self.record().copies.load().written
    }
}
