//! Which keyspaces there are, and the options of their tables. Each is a tree of the engine in `keyspaces/NUMBER`. The
//! tree with the number 0 has their names. A name is written last and removed first, so a directory without one is a
//! leftover.

use super::disk::DiskOptions;
use crate::platform::open_files;
use lsm_tree::compaction::Leveled;
use lsm_tree::config::PartitioningPolicy;
use lsm_tree::{AbstractTree, AnyTree, Cache, Config, DescriptorTable, Guard, SeqNo, SequenceNumberCounter};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The size at which tables are split. In the engine, the first level below flushed tables holds as many of these as
/// flushed tables are merged at once, and each further level ten times as many. Its default, 64 MiB and four, is made
/// for flushes of 64 MiB. Ours have a tenth of that or less. With the default, every few of them were merged with all
/// data of the vnode, up to 256 MiB, so writes became more expensive as the data grew: 2.0 bytes were written for each
/// byte of data after 2 million rows, and 13 after 20 million. With this size these figures are 2.0 and 4.7. Smaller
/// tables did not reduce them, and larger ones mean fewer files.
pub(super) const TABLE_BYTES: u64 = 2 * 1024 * 1024;
/// Flushed tables of a keyspace are merged when there are this many. The number differs between keyspaces, within these
/// limits: all vnodes get similar writes, and with equal numbers all would merge at the same time. The upper limit is
/// low because a read looks into each of these tables.
const FLUSHED_TABLES_MIN: u8 = 6;
const FLUSHED_TABLES_MAX: u8 = 10;

/// The tables of one keyspace.
pub(super) struct NamedTree {
    pub(super) number: u64,
    pub(super) name: String,
    pub(super) tree: AnyTree,
    is_removed: AtomicBool,
    /// Another process must not open the store while this can still remove files.
    _lock: Option<Arc<File>>,
}

impl NamedTree {
    pub(super) fn path(&self) -> &Path {
        &self.tree.tree_config().path
    }

    /// Does one merge, if one is due.
    pub(super) fn merge(&self) -> lsm_tree::Result<()> {
        let levels = Leveled::default().with_l0_threshold(flushed_tables(&self.name));
        self.tree.compact(Arc::new(levels.with_table_target_size(TABLE_BYTES)), SeqNo::MAX)
    }
}

/// The files of a removed keyspace stay for as long as it is read.
impl Drop for NamedTree {
    fn drop(&mut self) {
        if *self.is_removed.get_mut()
            && let Err(error) = fs::remove_dir_all(self.path())
        {
            tracing::warn!(path = %self.path().display(), %error, "cannot remove the files of a keyspace");
        }
    }
}

/// A number between the limits, which depends on the name only.
pub(super) fn flushed_tables(name: &str) -> u8 {
    let choices = u32::from(FLUSHED_TABLES_MAX - FLUSHED_TABLES_MIN) + 1;
    let hash = crc32fast::hash(name.as_bytes()) >> 16;
    FLUSHED_TABLES_MIN + (hash % choices) as u8
}

pub(super) struct Catalog {
    directory: PathBuf,
    names: AnyTree,
    last_number: u64,
    lock: Option<Arc<File>>,
}

fn name_key(number: u64) -> Vec<u8> {
    [b"n", &number.to_be_bytes()[..]].concat()
}

impl Catalog {
    /// Opens all keyspaces, and removes leftovers.
    pub(super) fn open(
        options: &DiskOptions,
        lock: Option<File>,
    ) -> lsm_tree::Result<(Self, Vec<Arc<NamedTree>>)> {
        let (directory, sequences) = (options.directory.join("keyspaces"), SequenceNumberCounter::default());
        let files = DescriptorTable::new(open_files::for_tables(open_files::allowed()));
        let names = Config::new(directory.join("0"), sequences.clone(), SequenceNumberCounter::default())
            .use_cache(Arc::new(Cache::with_capacity_bytes(options.cache_bytes)))
            .use_descriptor_table(Some(Arc::new(files)))
            .open()?;
        sequences.fetch_max(names.get_highest_persisted_seqno().map_or(0, |last| last + 1));

        // The number of a keyspace that has lost its directory is not free.
        let last_key = names.prefix(b"n", SeqNo::MAX, None).next_back().map(Guard::key).transpose()?;
        let last_number = last_key.and_then(|key| key.last_chunk().copied()).map_or(0, u64::from_be_bytes);
        let catalog = Self { directory, names, last_number, lock: lock.map(Arc::new) };

        let mut trees = Vec::new();
        for entry in catalog.directory.read_dir()? {
            let entry = entry?;
            let Some(number @ 1..) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else {
                continue;
            };
            match catalog.names.get(name_key(number), SeqNo::MAX)? {
                Some(name) => trees.push(catalog.open_tree(number, &String::from_utf8_lossy(&name))?),
                None => fs::remove_dir_all(entry.path())?,
            }
        }
        trees.sort_by_key(|tree| tree.number);
        Ok((catalog, trees))
    }

    fn open_tree(&self, number: u64, name: &str) -> lsm_tree::Result<Arc<NamedTree>> {
        // All trees share the caches. Their tables are compressed and filtered as by fjall in earlier releases.
        let (shared, options) = (self.names.tree_config(), fjall::KeyspaceCreateOptions::default());
        let tree =
            Config::new(self.directory.join(number.to_string()), Default::default(), Default::default())
                .use_cache(shared.cache.clone())
                .use_descriptor_table(shared.descriptor_table.clone())
                .data_block_compression_policy(options.data_block_compression_policy)
                .data_block_restart_interval_policy(options.data_block_restart_interval_policy)
                .filter_policy(options.filter_policy)
                // Merged tables get indexes and filters in parts, which are read through the cache. Whole indexes
                // would stay in memory, also after a move to a deeper level, and so grow with the data.
                .index_block_partitioning_policy(PartitioningPolicy::new([false, true]))
                .filter_block_partitioning_policy(PartitioningPolicy::new([false, true]))
                .open()?;

        let (name, is_removed) = (name.to_owned(), AtomicBool::new(false));
        Ok(Arc::new(NamedTree { number, name, tree, is_removed, _lock: self.lock.clone() }))
    }

    /// Gives new keyspaces higher numbers, because a journal has rows with this one.
    pub(super) fn skip_number(&mut self, number: u64) {
        self.last_number = self.last_number.max(number);
    }

    pub(super) fn create(&mut self, name: &str) -> lsm_tree::Result<Arc<NamedTree>> {
        self.last_number += 1;
        let tree = self.open_tree(self.last_number, name)?;
        File::open(&self.directory)?.sync_all()?;

        self.write_name(tree.number, Some(name))?;
        Ok(tree)
    }

    pub(super) fn remove(&self, tree: &NamedTree) -> lsm_tree::Result<()> {
        self.write_name(tree.number, None)?;
        tree.is_removed.store(true, Ordering::Relaxed);
        Ok(())
    }

    fn write_name(&self, number: u64, name: Option<&str>) -> lsm_tree::Result<()> {
        let mut table = self.names.ingestion()?;
        match name {
            Some(name) => table.write(name_key(number), name),
            None => table.write_tombstone(name_key(number)),
        }?;
        table.finish()?;

        // Each name is a table at first. The change is done, and the next one tries the merge again.
        if self.names.table_count() > usize::from(FLUSHED_TABLES_MAX)
            && let Err(error) = self.names.major_compact(u64::MAX, SeqNo::MAX)
        {
            tracing::warn!(%error, "cannot merge the names of keyspaces");
        }
        Ok(())
    }
}
