//! The task that looks after the directory `removed`, in which a node that was removed has left its files. It merges
//! their data into the cluster where no deleted data can return that way, and reports the others. Files that are merged
//! are deleted only when the disk needs their room.

use super::next_identity::{KEPT_DIRECTORY, mark_as_set_aside};
use ringwork_cluster::backup::former::{self, NotMerged};
use ringwork_cluster::context::node_core::NodeCore;
use ringwork_cluster::partition::hosted::Services;
use ringwork_core::internal::advice::PROGRAM;
use ringwork_core::module::store::{KeyspaceId, Store};
use ringwork_platform::spawner::spawn;
use ringwork_store::engine::disk::{DiskOptions, DiskStore, has_store};
use ringwork_store::engine::kept;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// It marks a directory whose data is in the cluster.
const MERGED_FILE: &str = "merged";
const LOOK_EVERY: Duration = Duration::from_secs(2);
const CACHE_BYTES: u64 = 4 * 1024 * 1024;

/// The files of one removed node.
struct Former {
    directory: PathBuf,
    bytes: u64,
    /// Its store, and the keyspaces that are not merged yet.
    opened: Option<(DiskStore, Vec<KeyspaceId>)>,
    obstacle: Option<NotMerged>,
}

pub(super) fn start(node: &Arc<NodeCore>, services: &Services, data_directory: &Path) {
    let entries = fs::read_dir(data_directory.join(KEPT_DIRECTORY)).into_iter().flatten().flatten();
    let with_store = entries.map(|entry| entry.path()).filter(|path| has_store(&path.join("store")));
    let former = |directory: PathBuf| {
        mark_as_set_aside(&directory);
        let obstacle = Some(NotMerged::Later("the node is in no cluster yet".to_owned()));
        Former { bytes: kept::bytes_below(&directory), directory, opened: None, obstacle }
    };
    let mut all = Vec::from_iter(with_store.map(former));
    if all.is_empty() {
        return;
    }

    let (weak_node, services) = (Arc::downgrade(node), Arc::downgrade(services));
    node.spawner.on_handoff(move || {
        spawn(async move {
            while let Some((node, services)) = weak_node.upgrade().zip(services.upgrade()) {
                node.report_set_aside(all.iter().filter_map(Former::finding).collect());
                if all.is_empty() || node.is_stopping() {
                    return;
                }

                for former in all.iter_mut().filter(|_| !node.is_outside()) {
                    former.look(&node, &services).await;
                }
                all.retain(|former| former.directory.exists());
                drop((node, services));
                tokio::time::sleep(LOOK_EVERY).await;
            }
        });
    });
}

impl Former {
    fn is_merged(&self) -> bool {
        self.directory.join(MERGED_FILE).exists()
    }

    fn finding(&self) -> Option<String> {
        let directory = self.directory.display();
        Some(match self.obstacle.as_ref().filter(|_| !self.is_merged())? {
            NotMerged::Later(why) => format!(
                "{directory} is not merged yet: {why}. This is tried again. If it keeps the node from joining for lack \
                 of room, move it to another disk, where --salvage can read it"
            ),
            NotMerged::Unsafe(why) => format!(
                "{directory} is not merged: {why}. Read it with '{PROGRAM} start --salvage {directory} --data-dir \
                 NEW', and then delete it"
            ),
        })
    }

    async fn look(&mut self, node: &Arc<NodeCore>, services: &Services) {
        if !self.is_merged() && !matches!(self.obstacle, Some(NotMerged::Unsafe(_))) {
            self.obstacle = self.merge(node, services).await.err();
            if let Some(NotMerged::Unsafe(why)) = &self.obstacle {
                tracing::warn!(directory = %self.directory.display(), why, "the data of a removed node is not merged");
                self.opened = None;
            }
        }

        // The node is about to get as much data again, or has got it.
        let needs_room =
            node.store.space().is_some_and(|space| space.usage().spare_bytes() < 2 * self.bytes as i64);
        if needs_room && self.is_merged() {
            let directory = self.directory.clone();
            // The marker goes last, so that a rest is never taken for a store that has to be merged.
            let delete = move || {
                let _ = fs::remove_dir_all(directory.join("store"));
                fs::remove_dir_all(directory)
            };
            if let Ok(Ok(())) = node.spawner.on_pool_in_turn(delete).await {
                tracing::info!(directory = %self.directory.display(), "deleted merged files, to make room");
            }
        }
    }

    async fn merge(&mut self, node: &Arc<NodeCore>, services: &Services) -> Result<(), NotMerged> {
        let later = |error: &dyn std::fmt::Display| NotMerged::Later(error.to_string());
        if self.opened.is_none() {
            let options = DiskOptions { directory: self.directory.join("store"), cache_bytes: CACHE_BYTES };
            let opened = node.spawner.on_pool_in_turn(move || DiskStore::open(&options, true));
            let store = opened.await.map_err(|full| later(&full))?.map_err(|error| match error {
                ringwork_core::module::store::StoreError::Damaged(why) => NotMerged::Unsafe(why),
                other => later(&other),
            })?;
            let keyspaces = former::keyspaces(&store)?;
            self.opened = Some((store, keyspaces));
        }

        if let Some((store, keyspaces)) = &mut self.opened {
            while let Some(keyspace) = keyspaces.last() {
                former::merge(node, services, store as &dyn Store, keyspace).await?;
                keyspaces.pop();
            }
        }
        self.opened = None;

        let marker = File::create(self.directory.join(MERGED_FILE)).and_then(|file| file.sync_all());
        marker.map_err(|error| later(&error))?;
        tracing::info!(directory = %self.directory.display(), "the data of a removed node is merged into the cluster");
        Ok(())
    }
}
