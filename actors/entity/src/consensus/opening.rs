//! Reads the groups from the store when a node starts.

use super::Consensus;
use crate::caller::{Caller, locked};
use crate::disk::{self, CREATION, GroupId, PROGRESS, Table, entry_key, logs_id, record_key, rows_id};
use crate::host::Stored;
use crate::local::{Local, MakeShared, Summary};
use crate::method::Method;
use crate::mutant::{Mutant, planted};
use crate::protocol::Creation;
use crate::raft::message::Record;
use crate::rows::between;
use bytes::Bytes;
use ringwork_core::module::store::{KeyRange, KeyspaceId, Store, StoreError, Write};
use ringwork_core::module::testing::Draw;
use ringwork_runtime::backup;
use ringwork_runtime::context::groups::{Groups, GroupsBuilder, GroupsStart};
use ringwork_runtime::storage::groups::is_of_groups;
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::sync::{Arc, Mutex, Weak};

/// In the node's own keyspace, because it is needed before the groups exist.
const DISK_KEY: &[u8] = b"groups.disk";

pub(super) type Failure = Box<dyn Error + Send + Sync>;

/// The entities and shared values of a program.
#[derive(Default)]
pub(crate) struct Registry {
    pub(crate) entities: Vec<(&'static str, &'static [Method])>,
    pub(crate) shared: Vec<MakeShared>,
}

impl GroupsBuilder for Registry {
    fn open(self: Box<Self>, start: GroupsStart) -> Result<Arc<dyn Groups>, String> {
        let GroupsStart { node, is_torn, .. } = start;
        let mut names = BTreeSet::from_iter(backup::services(&node));
        // A module named `entities` would have the same files in a backup.
        if let Some(name) =
            self.entities.iter().map(|(name, _)| *name).chain(["entities"]).find(|name| !names.insert(name))
        {
            return Err(format!("the name {name} is taken; give each entity and module a name of its own"));
        }
        let seed = u64::from_be_bytes(node.randomness.bytes().map_err(|error| error.to_string())?);

        let consensus = Arc::new_cyclic(|consensus: &Weak<Consensus>| {
            let consensus = consensus.clone();
            let own = node.id;
            let serve_here = Box::new(move |request, reply| {
                _ = consensus.upgrade().map(|it| it.answer(own, request, reply))
            });
            let local = Local {
                caller: Arc::new(Caller::new(node.clone(), serve_here)),
                entities: BTreeMap::from_iter(self.entities),
                shared: self.shared,
                summaries: Mutex::new(vec![Summary::default(); node.spawner.shard_count()]),
                draw: Mutex::new(Draw::from_seed(seed)),
                creation: Default::default(),
                witness: Default::default(),
                submitting: Default::default(),
                snapshots: Default::default(),
                counters: Default::default(),
                node,
            };
            let (hosts, opened, creating, wake) = Default::default();
            Consensus { local: Arc::new(local), hosts, opened, creating, wake }
        });

        *locked(&consensus.opened) = load(&consensus.local, is_torn).map_err(|error| {
            format!(
                "the entities cannot be read: {error}. If the other nodes have a majority, move 'store' out of the \
                 data directory, and start with --rebuild"
            )
        })?;
        Ok(consensus)
    }
}

pub(super) fn disk_write(store: &dyn Store, disk: u64) -> Result<Write, Failure> {
    Ok(Table::open(store, &KeyspaceId::Node)?.put(Bytes::from_static(DISK_KEY), &disk)?)
}

fn load(local: &Local, is_torn: bool) -> Result<Vec<Stored>, Failure> {
    let store = &*local.node.store;
    let mut unused = BTreeSet::from_iter(store.keyspaces()?.into_iter().filter(is_of_groups));
    let missing = BTreeMap::from_iter(store.missing());
    let mut open = |id: KeyspaceId| match missing.get(&id) {
        Some(error) => Err(error.clone()),
        None => unused.remove(&id).then(|| Table::open(store, &id)).transpose(),
    };

    let mut writes = Vec::new();
    let mut replicas = Vec::new();
    let logs = open(logs_id())?;
    let creation = logs.as_ref().map(|logs| logs.read::<Creation>(CREATION)).transpose()?.flatten();
    if let Some((creation, logs)) = creation.zip(logs) {
        for group in 0..creation.voters.len() as GroupId {
            let Some(mut record) = logs.read::<Record>(&record_key(group))? else { continue };
            if is_torn {
                record.needs_copy = true;
                writes.push(logs.put(record_key(group), &record)?);
            }
            let lost = || StoreError::Damaged(format!("the rows of group {group} are missing"));
            let rows = record.generation.map(|generation| open(rows_id(group, generation))?.ok_or_else(lost));
            let replica = logs.replica(group, record, local.random())?;
            if is_torn {
                let behind_a_gap =
                    between(entry_key(group, replica.last().index + 1), entry_key(group + 1, 0));
                writes.extend(
                    logs.keys(&behind_a_gap, usize::MAX)?.into_iter().map(|key| logs.write(key, None)),
                );
            }
            replicas.push((group, replica, rows.transpose()?));
        }
        load_progress(local, &logs)?;
        let _ = local.creation.set((creation, logs));
    }

    // Without its id, the disk may have forgotten votes. Its replicas then take new ids, too.
    let kept = Table::open(store, &KeyspaceId::Node)?.read(DISK_KEY)?.filter(|_| !is_torn);
    let new =
        if planted(Mutant::KeepReplicaId) { u64::from_be_bytes(local.node.id.tag()) } else { local.random() };
    locked(&local.witness).own.disk = kept.unwrap_or(new);
    if kept.is_none() {
        writes.push(disk_write(store, new)?);
        store.commit(&mut writes)?;
        store.sync()?;
    }

    // Copies that were interrupted, and replicas that were removed.
    unused.iter().try_for_each(|id| store.drop_keyspace(id))?;
    Ok(replicas)
}

fn load_progress(local: &Local, logs: &Table) -> Result<(), Failure> {
    let mut witness = locked(&local.witness);
    for (key, value) in logs.page(&KeyRange::prefix(PROGRESS), usize::MAX)?.rows {
        witness.heard.insert(u64::from_be_bytes(key[PROGRESS.len()..].try_into()?), disk::parse(&value)?);
    }
    witness.own.rounds = logs.read(disk::OWN_ROUNDS)?.unwrap_or_default();
    witness.submitted = witness.own.rounds;
    Ok(())
}
