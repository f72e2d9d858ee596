//! Passes the rows of a link's request to their replicas in this cluster's ring, with one message and one sync for each
//! node. Only a majority of a key's own replicas counts. Fallbacks get hints, as for any write.

use super::Replication;
use super::members::Question;
use super::protocol::{Head, Operation, ROWS_MAX, RequestError, Row, split};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use ringwork_cluster::backup::rows;
use ringwork_cluster::context::node_core::NodeCore;
use ringwork_cluster::context::receipts::Receipt;
use ringwork_cluster::partition::items::read_partition;
use ringwork_cluster::partition::linked::LinkedService;
use ringwork_cluster::partition::messages::Asked;
use ringwork_core::cluster::membership::Ownership;
use ringwork_core::ids::{ClusterId, NodeId, Partition};
use ringwork_core::module::fingerprint::Fingerprints;
use ringwork_core::module::store::{Flow, KeyRange};
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::ring::KeyHash;
use ringwork_core::routing::preflist::{PreflistEntry, Role};
use ringwork_core::wire::blob::Blob;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long the last replica is awaited. Waiting for it keeps a fast source from leaving it behind.
const LAST_REPLICA_WITHIN: Duration = Duration::from_secs(1);
const FINGERPRINT_BYTES: usize = 8;

/// The work for one node.
#[derive(Serialize, Deserialize)]
pub(super) struct ReplicaRequest {
    operation: Operation,
    source: ClusterId,
    module: String,
    /// By group.
    rows: BTreeMap<Partition, Blob>,
    replicas: Vec<Replica>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Replica {
    group: Partition,
    partition: Partition,
    role: Role,
    possession: Ownership,
}

/// The result of one replica. After a comparison it has a byte for each row, which is 1 if the item is the same.
type ReplicaResult = Result<Blob, String>;

type Served = (Vec<ReplicaResult>, Option<Receipt>);

/// The rows that have the same replicas.
#[derive(Default)]
struct Group {
    /// Their positions in the request.
    positions: Vec<usize>,
    unconfirmed: Vec<Partition>,
    /// The results of the key's own replicas.
    results: Vec<Blob>,
    problem: Option<String>,
}

type Groups = BTreeMap<Partition, Group>;

/// The part of one node.
pub(super) async fn serve_replicas(
    replication: &Replication,
    request: ReplicaRequest,
    wants_receipt: bool,
) -> Result<Served, String> {
    let service = replication.service(&request.module)?.clone();
    let results: Vec<ReplicaResult> = if request.operation == Operation::Merge {
        join_all(request.replicas.iter().map(|replica| request.merge(&*service, replica))).await
    } else {
        let node = replication.node.clone();
        let compare = move || {
            request.replicas.iter().map(|replica| request.compare(&node, &*service, replica)).collect()
        };
        replication.node.spawner.on_pool_in_turn(compare).await.map_err(|full| full.to_string())?
    };

    // An item that is found equal will not be sent, so it has to be synced, too.
    let is_relied_on = results.iter().flatten().any(|same| same.is_empty() || same.contains(&1));
    let receipt = (is_relied_on && wants_receipt).then(|| replication.node.next_receipt()).transpose()?;
    if is_relied_on && !planted(Mutant::ConfirmBeforeSync) {
        replication.node.storage.barrier(true).await.map_err(|error| error.to_string())?;
    }
    Ok((results, receipt))
}

/// Returns the receipts, if they are wanted.
async fn gather(
    replication: &Replication,
    requests: BTreeMap<NodeId, ReplicaRequest>,
    groups: &mut Groups,
    majority: usize,
    wants_receipts: bool,
) -> Vec<Receipt> {
    let ask = async |node, request: ReplicaRequest| {
        let replicas = request.replicas.clone();
        let answer = match wants_receipts {
            true => replication.ask::<Served>(node, &Question::ReplicasWithReceipt(request)).await,
            false => replication.ask(node, &Question::Replicas(request)).await.map(|results| (results, None)),
        };
        let (results, receipt) = answer.unwrap_or_else(|why| (vec![Err(why); replicas.len()], None));
        (replicas.into_iter().zip(results), receipt)
    };
    let mut receipts = Vec::new();
    let mut pending =
        FuturesUnordered::from_iter(requests.into_iter().map(|(node, request)| ask(node, request)));

    loop {
        let next = match groups.values().all(|group| group.results.len() >= majority) {
            true => tokio::time::timeout(LAST_REPLICA_WITHIN, pending.next()).await.ok().flatten(),
            false => pending.next().await,
        };
        let Some((results, receipt)) = next else { return receipts };
        receipts.extend(receipt);

        for (replica, result) in results {
            let group = groups.entry(replica.group).or_default();
            match result {
                Ok(result) => {
                    group.unconfirmed.retain(|partition| *partition != replica.partition);
                    group.results.extend((replica.role == Role::Primary).then_some(result));
                }
                Err(why) => group.problem = Some(why),
            }
        }
    }
}

fn requests(
    replication: &Replication,
    head: &Head,
    all: &[Row],
    copies: usize,
    groups: &mut Groups,
) -> BTreeMap<NodeId, ReplicaRequest> {
    let view = replication.node.ring.load();
    let mut requests = BTreeMap::new();
    for (&first, group) in groups {
        let mut encoded = Vec::new();
        group.positions.iter().for_each(|at| rows::put(&mut encoded, &all[*at].0, &all[*at].1));
        let encoded = Blob::from(encoded);

        let hash = KeyHash::in_partition(view.size(), view.size().clockwise(first, 0));
        for entry in view.preflist(&head.module, &hash, copies) {
            let PreflistEntry { partition, node, role, possession } = entry;
            if role != Role::Primary && head.operation == Operation::Compare {
                continue;
            }

            let request = requests.entry(node).or_insert_with(|| ReplicaRequest {
                operation: head.operation,
                source: head.source,
                module: head.module.clone(),
                rows: BTreeMap::new(),
                replicas: Vec::new(),
            });
            request.rows.insert(first, encoded.clone());
            request.replicas.push(Replica { group: first, partition, role, possession });
            group.unconfirmed.push(partition);
        }
    }
    requests
}

async fn groups_of(replication: &Replication, head: &Head, rows: &[Row]) -> Result<Vec<Partition>, String> {
    let size =
        if planted(Mutant::RouteBySourceRing) { head.ring_size } else { replication.node.ring.load().size() };
    if head.operation == Operation::Compare || rows.is_empty() {
        let group = |(_, value): &Row| {
            let routing_key = value.get(FINGERPRINT_BYTES..).ok_or("a key has no fingerprint")?;
            Ok(size.partition_of(&KeyHash::of(&head.module, routing_key)))
        };
        return rows.iter().map(group).collect();
    }

    let service = replication.node.modules.named(&head.module).ok_or("the node is stopping")?;
    let items = Vec::from_iter(rows.iter().map(|(_, item)| item.clone()));
    let found = replication.node.spawner.on_pool_in_turn(move || service.first_partitions(&items, size));
    found.await.map_err(|full| full.to_string())?
}

/// Carries out [`Operation::Merge`] or [`Operation::Compare`].
pub(super) async fn pass_to_replicas(
    replication: &Replication,
    head: &Head,
    rows: Vec<Row>,
    receipts: &mut Vec<Receipt>,
) -> Result<Vec<u8>, RequestError> {
    let begun = replication.node.clock.moment();
    let mut groups = Groups::new();
    for (position, group) in groups_of(replication, head, &rows).await?.into_iter().enumerate() {
        groups.entry(group).or_default().positions.push(position);
    }

    let copies = replication.node.record().copies();
    let majority = copies.majority();
    let requests = requests(replication, head, &rows, copies.written, &mut groups);
    *receipts = gather(replication, requests, &mut groups, majority, head.has_checks()).await;

    let failed = Vec::from_iter(groups.extract_if(.., |_, group| group.results.len() < majority));
    let outcome = failed.first().map_or(Ok(()), |(first, group)| {
        let why = group.problem.as_deref().unwrap_or("too many of its replicas are down");
        Err(RequestError {
            why: format!("its partition {first} has no majority: {why}"),
            rows: failed.iter().flat_map(|(_, group)| &group.positions).copied().collect(),
        })
    });

    if head.operation == Operation::Merge {
        for group in groups.values().filter(|group| !group.unconfirmed.is_empty()) {
            let items = Vec::from_iter(group.positions.iter().map(|position| rows[*position].1.clone()));
            replication.service(&head.module)?.send_later(&items, &group.unconfirmed, begun);
        }
        return outcome.map(|()| Vec::new());
    }

    let mut differs = vec![1; rows.len()];
    for group in groups.values() {
        for (index, position) in group.positions.iter().enumerate() {
            let equal = group.results.iter().filter(|result| result.get(index) == Some(&1)).count();
            differs[*position] = u8::from(equal < majority);
        }
    }
    outcome.map(|()| differs)
}

impl ReplicaRequest {
    fn rows_of(&self, replica: &Replica) -> Result<Vec<Row>, String> {
        split(self.rows.get(&replica.group).ok_or("a replica has no rows")?.0.clone(), ROWS_MAX)
    }

    async fn merge(&self, service: &dyn LinkedService, replica: &Replica) -> ReplicaResult {
        let items: Vec<Bytes> = self.rows_of(replica)?.into_iter().map(|(_, item)| item).collect();
        let asked = Asked { role: replica.role, possession: replica.possession, complete_only: false };
        service.merge(replica.partition, asked, items, self.source).await.map(|()| Blob::default())
    }

    /// Reads from the disk.
    fn compare(&self, node: &NodeCore, service: &dyn LinkedService, replica: &Replica) -> ReplicaResult {
        let rows = self.rows_of(replica)?;
        let prints = Fingerprints::new(self.source, &self.module);
        let mut scratch = Vec::new();

        let mut same = vec![0; rows.len()];
        read_partition(node, &self.module, replica.partition, |items| {
            rows.iter().zip(&mut same).try_for_each(|((key, theirs), same)| {
                service.fold(items, &KeyRange::only(key), &mut |item| {
                    *same = theirs.starts_with(&item.fingerprint(&prints, &mut scratch)?).into();
                    Ok(Flow::Break(()))
                })
            })
        })?;
        Ok(same.into())
    }
}
