//! Watches the disk while the node runs, and sets damaged keyspaces aside. Their partitions count as lost, and are
//! rebuilt from the other replicas. What can still be read is merged in first, because it may be the last copy.

use super::damage;
use ringwork_cluster::context::cluster_record::has_other_copies;
use ringwork_cluster::context::node_core::{Ending, NodeCore};
use ringwork_cluster::partition::hosted::Services;
use ringwork_cluster::partition::switch;
use ringwork_core::ids::{Generation, Partition};
use ringwork_core::internal::losses::Missing;
use ringwork_core::module::store::KeyspaceId;
use ringwork_platform::spawner::spawn;
use ringwork_platform::time::Moment;
use ringwork_store::groups::is_of_groups;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_secs(1);
const SHARDS_POLL: Duration = Duration::from_millis(10);
/// The disk fails again and again if it has more incidents than these within that time.
const INCIDENTS_MAX: usize = 10;
const INCIDENTS_WITHIN: Duration = Duration::from_secs(3600);
/// Damage that is found within this time counts as one incident.
const INCIDENT_LASTS: Duration = Duration::from_secs(3);

/// `accepted` has the keyspaces whose loss the operator has accepted.
pub(super) fn start(node: &Arc<NodeCore>, services: Services, accepted: BTreeSet<KeyspaceId>) {
    let (for_watch, for_healer) = (Arc::downgrade(node), Arc::downgrade(node));
    let services = Arc::downgrade(&services);
    node.spawner.on_control(move || {
        // A step of the healer can wait for the disk, so it must not be the one that watches.
        spawn(async move {
            while let Some(node) = next_look(&for_watch).await {
                // A commit that waits for room ends as soon as there is some. A restart would not help.
                if !node.store.space().is_some_and(|space| space.holds_commits()) {
                    node.storage.watch_disk();
                }
            }
        });

        spawn(async move {
            let mut healer = Healer { accepted, ..Healer::default() };
            while for_healer.upgrade().is_some_and(|node| !node.spawner.complete()) {
                tokio::time::sleep(SHARDS_POLL).await;
            }

            // What the start has found is dealt with at once.
            let mut next = for_healer.upgrade();
            while let Some((node, services)) = next.zip(services.upgrade()) {
                healer.look(&node, &services).await;
                drop((node, services));
                next = next_look(&for_healer).await;
            }
        });
    });
}

async fn next_look(node: &Weak<NodeCore>) -> Option<Arc<NodeCore>> {
    let pause = node.upgrade()?.ticker.until_next(LOOK_EVERY);
    tokio::time::sleep(pause).await;
    node.upgrade().filter(|node| node.started.load().is_some())
}

#[derive(Default)]
struct Healer {
    accepted: BTreeSet<KeyspaceId>,
    /// The damaged keyspaces, each with whether it is stored that they cannot be trusted.
    known: BTreeMap<KeyspaceId, bool>,
    incidents: VecDeque<Moment>,
}

impl Healer {
    async fn look(&mut self, node: &Arc<NodeCore>, services: &Services) {
        let damaged = node.store.integrity().map(|store| store.damaged()).unwrap_or_default();
        self.known.retain(|keyspace, _| damaged.contains_key(keyspace));
        self.accepted.retain(|keyspace| damaged.contains_key(keyspace));

        for (keyspace, cause) in &damaged {
            if !self.known.contains_key(keyspace)
                && let Err(why) = self.admit(node, keyspace, cause)
            {
                return node.end(Ending::Failed(format!("the store has failed: {why}")));
            }
        }

        // Vnodes need the node's own keyspace, which comes first.
        for keyspace in damaged.keys().take_while(|_| !node.is_stopping()) {
            if let Err(why) = self.heal(node, services, keyspace).await {
                tracing::warn!(%keyspace, why, "cannot set a damaged keyspace aside; trying again");
            }
        }
    }

    /// Takes note of new damage. Returns why the node cannot go on with it.
    fn admit(&mut self, node: &NodeCore, keyspace: &KeyspaceId, cause: &str) -> Result<(), String> {
        let has_copies = has_other_copies(node.ring.load().state(), node.id, node.copies());
        if !has_copies && !self.accepted.contains(keyspace) {
            return Err(damage::refusal(&format!("{cause} (keyspace {keyspace})")).to_string());
        }

        let now = node.clock.moment();
        self.incidents.retain(|at| now < *at + INCIDENTS_WITHIN);
        if self.incidents.back().is_none_or(|last| now >= *last + INCIDENT_LASTS) {
            self.incidents.push_back(now);
        }
        if self.incidents.len() > INCIDENTS_MAX {
            return Err(format!(
                "{cause}. The disk has had damage more than {INCIDENTS_MAX} times within an hour. Way out: replace \
                 it, and start the node with its 'identity' and --rebuild"
            ));
        }

        tracing::error!(%keyspace, cause, "a keyspace is damaged; it is set aside, and its data is fetched again");
        if !is_of_groups(keyspace) {
            node.note_old_data(false);
        }
        self.known.insert(keyspace.clone(), false);
        Ok(())
    }

    async fn heal(
        &mut self,
        node: &Arc<NodeCore>,
        services: &Services,
        keyspace: &KeyspaceId,
    ) -> Result<(), String> {
        if !self.known[keyspace] && !distrust(node, services, keyspace).await? {
            return Ok(());
        }
        self.known.insert(keyspace.clone(), true);

        let (store, id) = (node.store.clone(), keyspace.clone());
        let salvaged = node
            .spawner
            .on_pool_in_turn(move || store.integrity().map_or(Ok(()), |store| store.salvage(&id)));
        salvaged.await.map_err(|_| "the worker pool is full")?.map_err(|error| error.to_string())?;

        self.known.remove(keyspace);
        node.look_at_transfers();
        Ok(())
    }
}

/// Stores that a keyspace cannot be trusted. Returns false if its owner replaces it without a salvage.
async fn distrust(node: &Arc<NodeCore>, services: &Services, keyspace: &KeyspaceId) -> Result<bool, String> {
    if is_of_groups(keyspace) {
        let Some(hooks) = node.entity_hooks() else { return Ok(false) };
        return hooks.health.clone().set_aside(keyspace.clone()).await;
    }

    let places: Vec<(Partition, Option<Generation>)> = match keyspace {
        KeyspaceId::Vnode { partition, generation, .. } => vec![(*partition, Some(*generation))],
        // It says what each partition has, and which of its keys have changed.
        KeyspaceId::Node => {
            node.generations.with_data().into_iter().map(|partition| (partition, None)).collect()
        }
    };
    for (partition, generation) in places {
        switch::set_aside(node, services, partition, generation).await?;
    }
    // A node without other copies gets here only if its operator has accepted the loss.
    if let KeyspaceId::Vnode { service, partition, .. } = keyspace
        && has_other_copies(node.ring.load().state(), node.id, node.copies())
    {
        node.generations.note_missing(*partition, Missing::of(service.clone()));
    }

    node.storage.barrier(true).await.map(|()| true).map_err(|error| error.to_string())
}
