//! Two items can have the same name in the lines of a stream, such as a document of a deleted index and its successor
//! in a new one. They are in different groups, so the deletion of the old one may arrive last. Therefore it counts as
//! sent only when the successor has been marked after it, and so is sent again.

use super::Replication;
use super::members::Question;
use super::round::VNODE_ANSWERS_WITHIN;
use super::sender::Sender;
use futures_util::future::join_all;
use ringwork_cluster::partition::vnode::link_feed::{Confirmation, FeedName, LinkTask};
use ringwork_core::ids::{NodeId, Partition};
use ringwork_core::internal::features::CLUSTER_RECORD;
use ringwork_core::replication::directory::FeedId;
use ringwork_core::ring::KeyHash;
use ringwork_core::wire::blob::Blob;
use std::collections::BTreeMap;
use tokio::sync::oneshot;

/// The item that has taken over the name of another one. It need not exist.
pub struct Successor {
    /// The key under which it is stored.
    pub key: Vec<u8>,
    /// The bytes whose hash decides its partition.
    pub routing_key: Vec<u8>,
}

pub(super) type KeysByGroup = BTreeMap<Partition, Vec<Blob>>;

impl Sender {
    /// Gets the routing keys of items that the receiver has confirmed. Returns the places of those whose successors
    /// could not be marked, each with the cause.
    pub(super) async fn mark_successors(&self, routing_keys: Vec<&[u8]>) -> Vec<(usize, String)> {
        let (node, module) = (self.node(), self.facts.name);
        if !node.metadata.is_active(CLUSTER_RECORD) {
            return Vec::new();
        }

        // Not the metadata of the lines, because a successor may have appeared during the request.
        let metadata = node.metadata.current();
        let view = node.ring.load_full();
        let mut by_holder: BTreeMap<Option<NodeId>, (Vec<usize>, KeysByGroup)> = BTreeMap::new();
        for (place, routing_key) in routing_keys.into_iter().enumerate() {
            let Some(successor) = self.replication().host.successor(module, &metadata, routing_key) else {
                continue;
            };
            let group = view.size().partition_of(&KeyHash::of(module, successor.routing_key.as_slice()));
            let holder = view.state().holder(group).filter(|holder| view.can_be_asked(module, *holder));
            let (places, keys) = by_holder.entry(holder).or_default();
            places.push(place);
            keys.entry(group).or_default().push(successor.key.into());
        }

        let asked = by_holder.into_iter().map(|(holder, (places, keys))| async move {
            let question = Question::SendAgain { module: module.to_owned(), feed: self.linked.feed, keys };
            let outcome = match holder {
                Some(holder) => self.replication().ask::<()>(holder, &question).await,
                None => Err("its node is down".to_owned()),
            };
            let Err(why) = outcome else { return Vec::new() };
            Vec::from_iter(places.into_iter().map(|place| (place, why.clone())))
        });
        join_all(asked).await.into_iter().flatten().collect()
    }
}

/// `None` if the vnode is starting or moving, or if its feed has ended meanwhile.
async fn mark_in_feed(
    replication: &Replication,
    module: &str,
    id: FeedId,
    group: Partition,
    keys: Vec<Blob>,
) -> Option<()> {
    let service = replication.service(module).ok()?;
    let ownership = replication.node.ring.load().ownership(group)?;
    if ownership.holder != replication.node.id || !service.start_vnode(group).await {
        return None;
    }
    let read = || {
        let (done, changes) = oneshot::channel();
        service.tell(group, LinkTask::Read(FeedName { id, group, target: None, ownership }, 0, done));
        changes
    };

    let run = read().await.ok()?.ok()?.run;
    let refused = keys.iter().map(|key| key.to_vec()).collect();
    let confirmation = Confirmation { run: run.clone(), keys: Vec::new(), comparison: None, refused };
    service.tell(group, LinkTask::Confirm(confirmation));
    // A confirmation has no answer. It has counted if the feed still has the same run.
    let later_run = read().await.ok()?.ok()?.run;

    // Whoever waits for the deletions has to wait for these keys, too.
    replication.progress.of(id, |feed| {
        let known = feed.groups.entry(group).or_default();
        known.setbacks += 1;
        known.sent_for = 0;
    });
    later_run.ptr_eq(&run).then_some(())
}

/// Marks keys in this node's feeds of a stream. Returns when the marks are on the disk.
pub(super) async fn send_again(
    replication: &Replication,
    module: &str,
    feed: FeedId,
    keys: KeysByGroup,
) -> Result<(), String> {
    let directory = replication.directory()?;
    // The stream was removed, or this node has yet to begin it.
    if !directory.links.values().flat_map(|link| link.modules.values()).any(|linked| linked.feed == feed) {
        return Ok(());
    }

    let marking = keys.into_iter().map(|(group, keys)| async move {
        let marked =
            tokio::time::timeout(VNODE_ANSWERS_WITHIN, mark_in_feed(replication, module, feed, group, keys))
                .await;
        marked
            .ok()
            .flatten()
            .ok_or_else(|| format!("partition {group} is not ready on node {}", replication.node.name))
    });
    join_all(marking).await.into_iter().collect::<Result<(), String>>()?;
    replication.node.storage.barrier(true).await.map_err(|error| error.to_string())
}
