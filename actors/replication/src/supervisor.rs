//! Keeps one sender running for each module of each link that is not paused, and removes feeds that nobody will read.
//! A sender may be dropped at any point, because feeds keep what is not confirmed.
//!
//! All of this has a thread of its own, which reads from the disk. A cluster without links or an archive does not
//! start it.

use super::Replication;
use super::peer::Peer;
use super::sender::Sender;
use ringwork_cluster::context::archive::{Follower, Recorded};
use ringwork_cluster::partition::vnode::link_feed::{FeedRows, LinkTask};
use ringwork_core::module::store::{KeyspaceId, StoreError};
use ringwork_core::replication::directory::{Directory, FeedId, Link};
use ringwork_platform::spawner::spawn;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;

const RECONCILE_EVERY: Duration = Duration::from_secs(1);
const SWEEP_EVERY: Duration = Duration::from_secs(60);

/// A task that ends when this is dropped.
struct Task(JoinHandle<()>);

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

pub(super) fn start_when_needed(replication: &Arc<Replication>) {
    let mut changes = replication.node.metadata.subscribe();
    let weak = Arc::downgrade(replication);
    let start = async move {
        let has_feeds = changes.wait_for(|metadata| {
            Directory::exists(metadata) || matches!(Follower::of(metadata), Ok(Some(_)))
        });
        let is_needed = has_feeds.await.is_ok();
        if let Some(replication) = weak.upgrade().filter(|_| is_needed) {
            replication.node.spawner.clone().on_new_thread(|| supervise(replication));
        }
    };
    replication.node.spawner.on_control(move || drop(spawn(start)));
}

/// Ends all feeds but these, and those of partitions that have moved. If a partition returns, it has another ownership,
/// and so gets a new feed.
fn sweep(replication: &Replication, feeds: &BTreeSet<FeedId>) -> Result<(), StoreError> {
    let node = &replication.node;
    replication.progress.keep_only(feeds);

    let own = node.store.open(&KeyspaceId::Node)?;
    for (module, service) in &replication.services {
        for rows in FeedRows::all(&own, module, None)? {
            if !feeds.contains(&rows.id) || node.ring.load().state().holder(rows.partition) != Some(node.id) {
                service.tell(rows.partition, LinkTask::End(rows.id, rows.partition));
                node.storage.submit(rows.removal(&own)?, false, |_| {});
            }
        }
    }
    super::contact::remove_records(node, &own, feeds)
}

fn start_senders(replication: &Arc<Replication>, name: &str, link: &Link) -> Vec<Task> {
    let peer = Rc::new(Peer::new(replication, link.clone()));
    let senders = link.modules.iter().filter_map(|(module, linked)| {
        Some(Sender::new(name, peer.clone(), replication.service(module).ok()?.clone(), *linked))
    });
    senders.map(|sender| Task(spawn(sender.run()))).collect()
}

async fn supervise(replication: Arc<Replication>) {
    let node = &replication.node;
    let mut changes = node.metadata.subscribe();
    let mut running: BTreeMap<String, (Link, Vec<Task>)> = BTreeMap::new();
    let mut swept = None;
    let mut knows_limits = false;
    let mut of_links = Vec::new();

    while !node.is_stopping() {
        let is_linked = replication.is_used();
        if is_linked && of_links.is_empty() {
            of_links.push(Task(spawn(replication.clone().run_collector())));
            of_links.push(Task(spawn(crate::sources::note_own_writes(replication.clone()))));
        }

        // A node that was away must first learn whether its links still exist, and whether its data is too old.
        let is_ready = node.spawner.complete() && node.metadata.is_confirmed();
        if is_ready
            && is_linked
            && let Err(error) = replication.settle_old_data().await
        {
            tracing::debug!(error, "cannot tell yet whether the cluster has lost writes");
        }
        knows_limits = knows_limits
            || is_ready && is_linked && crate::limits::remember_own_limits(&replication).await.is_ok();
        if let Some(directory) = replication.directory().ok().filter(|_| is_ready) {
            running.retain(|name, (link, senders)| {
                directory.links.get(name) == Some(link) && !senders.iter().any(|task| task.0.is_finished())
            });
            for (name, link) in directory.links.iter().filter(|(_, link)| !link.is_paused) {
                running
                    .entry(name.clone())
                    .or_insert_with(|| (link.clone(), start_senders(&replication, name, link)));
            }

            if let Ok(follower) = Follower::of(&node.metadata.current()) {
                let of_archive = follower.map(|follower| follower.feed);
                crate::archive::limit_marks(&replication, of_archive);

                let feeds = BTreeSet::from_iter(directory.feeds().into_iter().chain(of_archive));
                let occasion = (feeds.clone(), node.clock.moment().as_secs() / SWEEP_EVERY.as_secs());
                if swept.replace(occasion.clone()) != Some(occasion)
                    && let Err(error) = sweep(&replication, &feeds)
                {
                    tracing::warn!(%error, "cannot remove the feeds of former links");
                }
            }
        }
        let _ = tokio::time::timeout(node.ticker.until_next(RECONCILE_EVERY), changes.changed()).await;
    }
}
