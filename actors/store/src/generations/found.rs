//! Reads what a store contains about generations when a node starts: records, and keyspaces, which may lack a record.
//! This module decides nothing.

use super::places::StoreNonce;
use super::{BIRTH_KEY, HELD_PREFIX, Held, INBOUND_PREFIX, KeptBirth, KeptInbound};
use crate::groups::vnode_keyspaces;
use ringwork_core::handoff::Inbound;
use ringwork_core::ids::{Generation, NodeId, Partition};
use ringwork_core::module::store::{
    Direction, Flow, KeyRange, KeyspaceId, OpenTree, Store, StoreError, read_stored,
};
use std::collections::BTreeMap;

/// What the store contains about partitions when a node starts.
#[derive(Default)]
pub(super) struct StoreInventory {
    pub(super) birth: Option<StoreNonce>,
    pub(super) held: BTreeMap<Partition, Held>,
    pub(super) inbound: BTreeMap<(Partition, NodeId), Inbound>,
    /// Numbers of the keyspaces of each partition, and whether they contain anything.
    pub(super) keyspaces: BTreeMap<Partition, BTreeMap<Generation, bool>>,
}

/// Reads the nonce, the records of partitions and transfers, and the list of keyspaces.
pub(super) fn find(store: &dyn Store, own: &OpenTree) -> Result<StoreInventory, StoreError> {
    let mut found = StoreInventory::default();
    let damaged =
        |what: &str| StoreError::Damaged(format!("the store's own record of {what} cannot be read"));

    if let Some(value) = own.tree.get(BIRTH_KEY)? {
        let KeptBirth(nonce) =
            read_stored("the store's birth nonce", &value)?.ok_or_else(|| damaged("its birth"))?;
        found.birth = Some(StoreNonce(nonce));
    }

    let mut failed = None;
    own.tree.scan(&KeyRange::prefix(HELD_PREFIX.as_bytes()), Direction::Ascending, &mut |key, value| {
        let number = std::str::from_utf8(&key[HELD_PREFIX.len()..]).ok().and_then(|text| text.parse().ok());
        match (number, read_stored::<Held>("the record of a partition's generations", value)) {
            (Some(number), Ok(Some(held))) => {
                found.held.insert(Partition(number), held);
                Flow::Continue(())
            }
            (_, held) => {
                failed = Some(held.err().unwrap_or_else(|| damaged("a partition's generations")));
                Flow::Break(())
            }
        }
    })?;

    own.tree.scan(
        &KeyRange::prefix(INBOUND_PREFIX.as_bytes()),
        Direction::Ascending,
        &mut |key, value| {
            let number = key.get(INBOUND_PREFIX.len()..INBOUND_PREFIX.len() + 5);
            let number = number.and_then(|digits| std::str::from_utf8(digits).ok()?.parse().ok());
            match (number, read_stored("the record of a transfer", value)) {
                (Some(number), Ok(Some(KeptInbound(record)))) => {
                    found.inbound.insert((Partition(number), record.sender), record);
                }
                (_, Err(later)) => {
                    failed = Some(later);
                    return Flow::Break(());
                }
                // If the record of a transfer cannot be read, that transfer only starts again from the beginning.
                _ => {}
            }
            Flow::Continue(())
        },
    )?;
    if let Some(error) = failed {
        return Err(error);
    }

    for (keyspace, partition, generation) in vnode_keyspaces(store.keyspaces()?) {
        let filled = found.keyspaces.entry(partition).or_default().entry(generation).or_default();
        *filled |= has_rows(store, &keyspace)?;
    }
    Ok(found)
}

fn has_rows(store: &dyn Store, keyspace: &KeyspaceId) -> Result<bool, StoreError> {
    let mut filled = false;
    let scanned = store.open(keyspace)?.tree.scan(&KeyRange::all(), Direction::Ascending, &mut |_, _| {
        filled = true;
        Flow::Break(())
    });

    // The node sets a damaged keyspace aside once it runs.
    match scanned {
        Err(StoreError::Damaged(_)) if store.integrity().is_some() => Ok(true),
        scanned => scanned.map(|()| filled),
    }
}
