//! What the partitions of a node are known to have lost. A partition is also rebuilt if its data directory is merely a
//! copy that may be old, and then nothing is recorded here. If all replicas of a key have such a record, the key is
//! lost.

use super::{Generations, Table};
use crate::groups::place_of_vnode;
use bytes::Bytes;
use ringwork_core::cluster::membership::ClusterState;
use ringwork_core::ids::{NodeId, Partition};
use ringwork_core::internal::losses::Missing;
use ringwork_core::module::store::{
    Direction, Flow, KeyRange, KeyspaceId, OpenTree, StoreError, TreeSlot, Write, read_stored,
};
use ringwork_core::wire::stored;
use std::collections::BTreeMap;

const PREFIX: &str = "missing.";

pub(super) fn read(own: &OpenTree) -> Result<BTreeMap<Partition, Missing>, StoreError> {
    let mut all = BTreeMap::new();
    own.tree.scan(&KeyRange::prefix(PREFIX.as_bytes()), Direction::Ascending, &mut |key, value| {
        let number = std::str::from_utf8(&key[PREFIX.len()..]).ok().and_then(|text| text.parse().ok());
        // A record that cannot be read stands for the worst.
        let missing =
            read_stored("the record of a loss", value).ok().flatten().unwrap_or(Missing::Everything);
        all.extend(number.map(|number| (Partition(number), missing)));
        Flow::Continue(())
    })?;
    Ok(all)
}

pub(super) fn write_of(tree: TreeSlot, partition: Partition, missing: Option<&Missing>) -> Write {
    let value = missing.map(|missing| Bytes::from(stored(missing).unwrap_or_default()));
    Write { tree, key: format!("{PREFIX}{:05}", partition.0).into(), value }
}

impl Generations {
    /// Records what a partition that has to be rebuilt has lost. The caller has to sync this.
    pub fn note_missing(&self, partition: Partition, what: Missing) {
        let Table { held, missing, .. } = &mut *self.table();
        if held.get(partition).is_some_and(|held| held.lost) {
            let known = missing.entry(partition).or_default();
            known.add(what);
            self.storage.submit(vec![write_of(self.slot, partition, Some(known))], false, |_| {});
        }
    }

    /// Whether a partition of this node has lost anything that has not been fetched again.
    pub fn is_missing_data(&self, state: &ClusterState, me: NodeId) -> bool {
        self.table().missing.keys().any(|partition| state.holder(*partition) == Some(me))
    }

    /// What the partitions that this node holds have lost. With `counts_damage`, that includes keyspaces that have not
    /// been set aside yet.
    pub fn missing(
        &self,
        state: &ClusterState,
        me: NodeId,
        counts_damage: bool,
    ) -> BTreeMap<Partition, Missing> {
        // The damage is read first: it stops showing only after its loss is recorded.
        let damaged = self.store.integrity().filter(|_| counts_damage).map(|store| store.damaged());
        let mut all = self.table().missing.clone();

        for keyspace in damaged.unwrap_or_default().into_keys() {
            if let (Some((partition, _)), KeyspaceId::Vnode { service, .. }) =
                (place_of_vnode(&keyspace), keyspace)
            {
                all.entry(partition).or_default().add(Missing::of(service));
            }
        }
        all.extend(state.unrepaired().map(|partition| (partition, Missing::Everything)));

        all.retain(|partition, _| state.holder(*partition) == Some(me));
        all
    }
}
