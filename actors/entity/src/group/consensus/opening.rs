//! Reads the groups from the store when a node starts. A replica whose record or log cannot be read may have forgotten
//! a vote or an entry, so it takes a new id, and with that stops being a voter.

use super::Consensus;
use crate::call::api::method::Kind;
use crate::call::routing::caller::Caller;
use crate::call::wire::protocol::Creation;
use crate::group::node_state::{MakeShared, NodeState, Summary};
use crate::group::worker::Stored;
use crate::mutant::{Mutant, planted};
use crate::raft::Replica;
use crate::raft::message::{Position, Record};
use crate::store::disk::{
    self, CREATION, DISK, GroupId, PROGRESS, Table, entry_key, logs_id, progress_key, record_key, rows_id,
};
use crate::store::placement;
use crate::store::rows::between;
use bytes::Bytes;
use ringwork_cluster::backup;
use ringwork_cluster::context::entity_hooks::{EntityBuilder, EntityHooks, GroupsStart};
use ringwork_core::internal::Draw;
use ringwork_core::module::store::{KeyRange, KeyspaceId, Store, StoreError, Write};
use ringwork_core::mutant as disk_mutant;
use ringwork_core::wire::Wire;
use ringwork_platform::locks::locked;
use ringwork_server::settings::workflows::WorkflowSettings;
use ringwork_store::groups::is_of_groups;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

/// In the node's own keyspace, because it is needed before the groups exist.
const DISK_KEY: &[u8] = b"groups.disk";
/// All groups depend on the creation and the id of the disk, so each of the two keyspaces has both.
const CREATION_KEY: &[u8] = b"groups.creation";
/// See [`crate::group::node_state::RollbackDetector::is_unconfirmed_copy`].
pub(super) const COPIED_KEY: &[u8] = b"groups.copied";

/// See [`crate::group::node_state::RollbackDetector::may_have_forgotten`]. It counts only without a creation.
const FORGOTTEN_KEY: &[u8] = b"groups.forgotten";

pub(super) type Failure = Box<dyn Error + Send + Sync>;

/// The entities and shared values of a program.
#[derive(Default)]
pub(crate) struct Registry {
    pub(crate) entities: Vec<Kind>,
    pub(crate) shared: Vec<MakeShared>,
    /// `None` in a node that has no settings.
    pub(crate) history_keep: Option<Duration>,
}

impl EntityBuilder for Registry {
    fn features(&self) -> Vec<String> {
        let known = [
            placement::COLLECTIONS_FEATURE,
            placement::VISITORS_FEATURE,
            placement::WORKFLOWS_FEATURE,
            placement::ARCHIVE_FEATURE,
            placement::LOCATIONS_FEATURE,
            placement::HISTORY_FEATURE,
            placement::ROLLOUTS_FEATURE,
        ]
        .into_iter()
        .chain(cfg!(feature = "calendar").then_some(placement::CALENDAR_FEATURE));
        let known = known.filter(|_| !planted(Mutant::HideCollectionsFeature)).map(str::to_owned);
        let versions = placement::feature_of_versions(self.entities.iter().map(|kind| kind.version));
        known.chain(versions).collect()
    }

    fn names(&self) -> Vec<String> {
        self.entities.iter().map(|kind| kind.name.to_owned()).collect()
    }

    fn open(self: Box<Self>, start: GroupsStart) -> Result<EntityHooks, String> {
        let GroupsStart {
            node, is_torn, is_copy, has_lost_data, scrub_interval, scrub_bytes_per_second, ..
        } = start;
        let mut names = BTreeSet::from_iter(backup::services(&node));
        // A module named `entities` would have the same files in a backup.
        let own = self.entities.iter().flat_map(|kind| BTreeSet::from([kind.name, kind.present_name]));
        if let Some(name) = own.chain(["entities"]).find(|name| !names.insert(name)) {
            return Err(format!("the name {name} is taken; give each entity and module a name of its own"));
        }
        let seed = u64::from_be_bytes(node.randomness.bytes().map_err(|error| error.to_string())?);

        let consensus = Arc::new_cyclic(|consensus: &Weak<Consensus>| {
            let (consensus, of_tasks) = (consensus.clone(), consensus.clone());
            let spawn =
                Box::new(move |group, task| of_tasks.upgrade().is_some_and(|it| it.spawn(group, task)));
            let own = node.id;
            let serve_here = Box::new(move |request, reply| {
                _ = consensus.upgrade().map(|it| it.answer(own, request, reply))
            });
            let local = NodeState {
                caller: Arc::new(Caller::new(node.clone(), serve_here, spawn)),
                entities: BTreeMap::from_iter(self.entities.iter().map(|kind| (kind.name, *kind))),
                strangers: Default::default(),
                unusable: Default::default(),
                stuck_build: Default::default(),
                notices: Default::default(),
                migration_step_at: Default::default(),
                shared: self.shared,
                summaries: Mutex::new(vec![Summary::default(); node.spawner.shard_count()]),
                draw: Mutex::new(Draw::from_seed(seed)),
                creation: Default::default(),
                detector: Default::default(),
                submitting: Default::default(),
                snapshots: Default::default(),
                counters: Default::default(),
                history_keep: self
                    .history_keep
                    .unwrap_or_else(|| WorkflowSettings::default().history_keep.duration()),
                scrub_interval,
                scrub_bytes_per_second: scrub_bytes_per_second.max(1),
                compared_at: Default::default(),
                differing: Default::default(),
                checksums: tokio::sync::Semaphore::new(1),
                node,
            };
            let (workers, opened, fellows, creating, wake) = Default::default();
            Consensus { local: Arc::new(local), workers, opened, fellows, creating, wake }
        });

        let replicas = load(&consensus.local, is_torn, is_copy, has_lost_data).map_err(|error| {
            format!(
                "the entities cannot be read: {error}. If the other nodes have a majority, move 'store' out of the \
                 data directory, and start with --rebuild"
            )
        })?;

        let members =
            replicas.iter().flat_map(|(_, replica, _)| replica.config().all().map(|(_, node)| node));
        let _ = consensus.fellows.set(members.filter(|node| *node != consensus.local.node.id).collect());
        *locked(&consensus.opened) = replicas;
        Ok(EntityHooks::of(consensus))
    }
}

pub(super) fn disk_writes(store: &dyn Store, logs: Option<&Table>, disk: u64) -> Result<Vec<Write>, Failure> {
    let mut writes = vec![Table::open(store, &KeyspaceId::Node)?.put(Bytes::from_static(DISK_KEY), &disk)?];
    writes.extend(logs.map(|logs| logs.put(Bytes::from_static(DISK), &disk)).transpose()?);
    Ok(writes)
}

pub(super) fn creation_writes(
    store: &dyn Store,
    logs: &Table,
    creation: &Creation,
) -> Result<Vec<Write>, Failure> {
    let put = |table: &Table, key| match creation.has_many_groups() {
        true => table.put(Bytes::from_static(key), &ManyGroups(creation.clone())),
        false => table.put(Bytes::from_static(key), creation),
    };
    Ok(vec![put(logs, CREATION)?, put(&Table::open(store, &KeyspaceId::Node)?, CREATION_KEY)?])
}

/// Its version keeps earlier releases from starting.
#[derive(Serialize, Deserialize)]
struct ManyGroups(Creation);

impl Wire for ManyGroups {
    const VERSION: u16 = 2;
}

fn read_creation(table: &Table, key: &[u8]) -> Result<Option<Creation>, StoreError> {
    table
        .read(key)
        .or_else(|error| Ok(table.read(key).map_err(|_| error)?.map(|ManyGroups(creation)| creation)))
}

/// Returns `None` for damage. Other errors, such as a row of a later release, stop the start.
fn unless_damaged<T>(read: Result<T, StoreError>) -> Result<Option<T>, StoreError> {
    match read {
        Err(StoreError::Damaged(_)) => Ok(None),
        read => read.map(Some),
    }
}

fn load(
    local: &NodeState,
    is_torn: bool,
    is_copy: bool,
    has_lost_data: bool,
) -> Result<Vec<Stored>, Failure> {
    let store = &*local.node.store;
    let own = Table::open(store, &KeyspaceId::Node)?;
    let keyspaces = keyspaces_of_groups(store)?;
    let logs = keyspaces.contains(&logs_id()).then(|| Table::open(store, &logs_id())).transpose()?;

    let mut creation = read_creation(&own, CREATION_KEY)?;
    let mut disk = own.read::<u64>(DISK_KEY)?;
    let mut is_creation_lost = false;
    if let Some(logs) = &logs {
        let in_logs = unless_damaged(read_creation(logs, CREATION))?;
        is_creation_lost = in_logs.is_none() && creation.is_none();
        creation = in_logs.flatten().or(creation);
        disk = disk.or(unless_damaged(logs.read(DISK))?.flatten());
    }

    let has_newly_forgotten = creation.is_none() && (is_creation_lost || has_lost_data);
    let may_have_forgotten = has_newly_forgotten || creation.is_none() && own.get(FORGOTTEN_KEY)?.is_some();

    // Without its id, the disk may have forgotten votes. Its replicas then take new ids, too.
    let is_torn = is_torn || has_newly_forgotten || creation.is_some() && logs.is_none();
    let new =
        if planted(Mutant::KeepReplicaId) { u64::from_be_bytes(local.node.id.tag()) } else { local.random() };
    let kept = disk.filter(|_| !is_torn);
    let disk = kept.unwrap_or(new);
    locked(&local.detector).own.disk = disk;

    if let Some(creation) = creation {
        let (logs, replicas) = open_replicas(local, &creation, is_torn, is_copy)?;
        local.set_creation(creation, logs);
        return Ok(replicas);
    }

    // The rows stay until a member has sent the creation, because they may be the last copy.
    let is_bug_planted =
        disk_mutant::planted(disk_mutant::Mutant::ServeLostAsEmpty) || planted(Mutant::KeepReplicaId);
    let keeps_rows = may_have_forgotten && !is_bug_planted;
    locked(&local.detector).may_have_forgotten = keeps_rows;
    if kept.is_none() {
        let mut writes = disk_writes(store, None, disk)?;
        writes.extend(keeps_rows.then(|| own.write(Bytes::from_static(FORGOTTEN_KEY), Some(Bytes::new()))));
        store.commit(&mut writes)?;
        store.sync()?;
    }
    if !keeps_rows {
        drop_unused(store, keyspaces, is_torn)?;
    }
    Ok(Vec::new())
}

fn keyspaces_of_groups(store: &dyn Store) -> Result<BTreeSet<KeyspaceId>, StoreError> {
    Ok(store.keyspaces()?.into_iter().filter(is_of_groups).collect())
}

/// Opens what is left on a node that had lost the creation. None of it votes or serves before it has a new copy, or an
/// operator chooses it.
pub(super) fn open_forgotten(
    local: &NodeState,
    creation: &Creation,
) -> Result<(Table, Vec<Stored>), Failure> {
    // In a large ring the lost creation may have had another number of groups, and so other keys in each.
    let store = &*local.node.store;
    if creation.replaces_lost_one() && local.node.ring.load().size().count() > placement::GROUPS_PER_NODE_MAX
    {
        drop_unused(store, keyspaces_of_groups(store)?, true)?;
    }
    open_replicas(local, creation, true, false)
}

/// Stores the creation again, and returns the keyspace of the logs with the replicas.
fn open_replicas(
    local: &NodeState,
    creation: &Creation,
    is_torn: bool,
    is_copy: bool,
) -> Result<(Table, Vec<Stored>), Failure> {
    let store = &*local.node.store;
    let own = Table::open(store, &KeyspaceId::Node)?;
    let logs = Table::open(store, &logs_id())?;
    let disk = local.disk();
    let mut unused = keyspaces_of_groups(store)?;
    unused.remove(&logs_id());

    let mut replicas = Vec::new();
    let mut reader = Reader { local, logs: &logs, unused: &mut unused, is_torn, disk };
    for group in 0..creation.voters.len() as GroupId {
        replicas.extend(reader.replica(group)?);
    }
    load_progress(local, &logs, creation)?;

    let mut writes = creation_writes(store, &logs, creation)?;
    writes.extend(disk_writes(store, Some(&logs), disk)?);
    if is_copy || own.get(COPIED_KEY)?.is_some() {
        locked(&local.detector).is_unconfirmed_copy = true;
        writes.push(own.write(Bytes::from_static(COPIED_KEY), Some(Bytes::new())));
    }

    // The first search can meet damage that no read has met, and that is salvaged next.
    unless_damaged(stray_entries(&logs, &replicas))?;
    store_findings(local, &logs, &mut replicas, writes)?;
    let mut removals = stray_entries(&logs, &replicas)?;
    if !removals.is_empty() {
        store.commit(&mut removals)?;
    }

    drop_unused(store, unused, is_torn)?;
    Ok((logs, replicas))
}

/// Drops copies that were interrupted, and replicas that were removed. After a loss nothing tells what they are, so
/// their files are kept.
fn drop_unused(store: &dyn Store, unused: BTreeSet<KeyspaceId>, is_torn: bool) -> Result<(), StoreError> {
    for id in unused {
        let cause = "commits were lost, and no replica names these rows".to_owned();
        store.integrity().filter(|_| is_torn).map(|store| store.condemn(&id, cause)).transpose()?;
        store.drop_keyspace(&id)?;
    }
    Ok(())
}

/// Reads the replicas of one node.
struct Reader<'a> {
    local: &'a NodeState,
    logs: &'a Table,
    /// The keyspaces that no replica has named so far.
    unused: &'a mut BTreeSet<KeyspaceId>,
    is_torn: bool,
    disk: u64,
}

impl Reader<'_> {
    fn replica(&mut self, group: GroupId) -> Result<Option<Stored>, Failure> {
        let (record, is_record_lost) = match unless_damaged(self.logs.read::<Record>(&record_key(group)))? {
            Some(Some(record)) if record.is_plausible() => (record, false),
            Some(None) if !self.is_torn => return Ok(None),
            found => match self.record_for_rows(group) {
                record if record.generation.is_none() && matches!(found, Some(None)) => return Ok(None),
                record => (record, true),
            },
        };

        let id = record.generation.map(|generation| rows_id(group, generation));
        let lacks_rows = id.as_ref().is_some_and(|id| !self.unused.remove(id));
        let store = &*self.local.node.store;
        let rows = id.as_ref().map(|id| Table::open(store, id)).transpose()?;

        // The node reports the damage that its start has found before any worker has a group, and again only later.
        if let (Some(id), Some(rows), Some(integrity)) = (&id, &rows, store.integrity()) {
            rows.set_damaged(integrity.damaged().contains_key(id));
        }

        let seed = self.local.random();
        let (mut replica, failure) = if is_record_lost {
            (Replica::open(record, [], seed), None)
        } else {
            self.logs.replica(group, record, seed)
        };
        let lacks_entries = unless_damaged(failure.map_or(Ok(()), Err))?.is_none();

        let is_lost = is_record_lost || lacks_rows || lacks_entries;
        if is_lost && !self.is_torn {
            tracing::error!(group, "a replica of entities cannot be read; it joins its group anew");
            replica.retire(self.local.random(), self.disk);
        }
        if is_lost || self.is_torn {
            replica.distrust_rows();
        }
        Ok(Some((group, replica, rows)))
    }

    /// Keeps the rows of a replica whose record is lost. They are an operator's last choice.
    fn record_for_rows(&self, group: GroupId) -> Record {
        let generation = self.unused.iter().find_map(|id| match id {
            KeyspaceId::Vnode { partition, generation, .. } if partition.0 == group => Some(*generation),
            _ => None,
        });
        let applied = generation.is_some().into();
        let base = Position { term: 0, index: applied };
        Record { id: self.local.random(), disk: self.disk, base, applied, generation, ..Record::default() }
    }
}

/// Stores which replicas cannot be trusted. Damaged logs can then be salvaged.
fn store_findings(
    local: &NodeState,
    logs: &Table,
    replicas: &mut [Stored],
    mut writes: Vec<Write>,
) -> Result<(), Failure> {
    let store = &*local.node.store;
    let damaged = store.integrity().filter(|store| store.damaged().contains_key(&logs_id()));

    for (group, replica, _) in replicas {
        damaged.inspect(|_| replica.store_again());
        logs.add_writes(*group, &mut replica.take_output(), &mut writes)?;
    }
    if damaged.is_some() {
        let detector = locked(&local.detector);
        writes.push(logs.put(disk::OWN_ROUNDS.into(), &detector.own.rounds)?);
        for (disk, rounds) in &detector.heard {
            writes.push(logs.put(progress_key(*disk), rounds)?);
        }
    }
    store.commit(&mut writes)?;
    store.sync()?;
    Ok(damaged.map_or(Ok(()), |store| store.salvage(&logs_id()))?)
}

/// Returns the removals of entries behind a gap, which could later pass for the continuation of a log. Only a replica
/// that needs a copy can have any.
fn stray_entries(logs: &Table, replicas: &[Stored]) -> Result<Vec<Write>, StoreError> {
    let mut writes = Vec::new();
    for (group, replica, _) in replicas.iter().filter(|(_, replica, _)| replica.record().needs_copy) {
        let before = between(entry_key(*group, 0), entry_key(*group, replica.record().base.index + 1));
        let behind = between(entry_key(*group, replica.last().index + 1), entry_key(group + 1, 0));
        for range in [before, behind] {
            writes.extend(logs.keys(&range, usize::MAX)?.into_iter().map(|key| logs.write(key, None)));
        }
    }
    Ok(writes)
}

fn load_progress(local: &NodeState, logs: &Table, creation: &Creation) -> Result<(), Failure> {
    let mut detector = locked(&local.detector);
    detector.heard.extend(creation.voters.iter().flatten().map(|(disk, _)| (*disk, 0)));
    for (key, value) in
        unless_damaged(logs.page(&KeyRange::prefix(PROGRESS), usize::MAX))?.unwrap_or_default().rows
    {
        detector.heard.insert(u64::from_be_bytes(key[PROGRESS.len()..].try_into()?), disk::parse(&value)?);
    }

    // If the number is lost, the other nodes have heard of a later one, and all replicas join anew.
    detector.own.rounds = unless_damaged(logs.read(disk::OWN_ROUNDS))?.flatten().unwrap_or_default();
    detector.submitted = detector.own.rounds;
    Ok(())
}
