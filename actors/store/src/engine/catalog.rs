//! Which keyspaces there are, and the options of their tables.
//!
//! The names are rows in the journals, under the keyspace number 0, so creating a keyspace needs no sync. Each journal
//! has the whole list. A keyspace gets its tree of the engine in `keyspaces/NUMBER` when it is first flushed.

use super::disk::DiskOptions;
use super::format::{self, Salt};
use super::journal::number_in;
use super::unlisted;
use super::verify::{self, Fault, TableFile};
use lsm_tree::compaction::Leveled;
use lsm_tree::config::PartitioningPolicy;
use lsm_tree::{AbstractTree, AnyTree, Cache, Config, DescriptorTable, Guard, InternalValue, SeqNo};
use ringwork_core::module::store::{KeyspaceId, StoreError};
use ringwork_platform::open_files;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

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

/// The keyspace number of the names.
pub(super) const NAMES: u64 = 0;
/// A copy of the name in the directory of a tree, in case the journals are lost.
pub(super) const NAME_FILE: &str = "name";
/// Has the salt of the store and the number of the keyspace, so that a directory in another's place is noticed.
const OWNER_FILE: &str = "owner";

/// What the directory of a keyspace must have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Needed {
    /// At least this version of its tree. With 0 the journals have all rows.
    Version(u64),
    /// Its tables are lost or wrong, and it has not been salvaged yet.
    Lost,
    /// An earlier release has left its name without a directory. It may only have lost the removal.
    Unknown,
}

/// The entry of a keyspace in the list.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Name {
    pub(super) text: String,
    pub(super) needed: Needed,
}

impl Name {
    pub(super) fn encode(&self) -> Vec<u8> {
        let needed = match self.needed {
            Needed::Version(version) => version,
            Needed::Lost => u64::MAX,
            Needed::Unknown => u64::MAX - 1,
        };
        [&needed.to_le_bytes(), self.text.as_bytes()].concat()
    }

    pub(super) fn decode(value: &[u8]) -> Option<Self> {
        let (needed, text) = value.split_first_chunk()?;
        let needed = match u64::from_le_bytes(*needed) {
            u64::MAX => Needed::Lost,
            version if version == u64::MAX - 1 => Needed::Unknown,
            version => Needed::Version(version),
        };
        Some(Self { text: String::from_utf8(text.to_vec()).ok()?, needed })
    }
}

/// The tables of one keyspace.
pub(super) struct DiskTree {
    pub(super) tree: AnyTree,
    /// The removed rows that scans have walked since the last rewrite.
    pub(super) skipped_rows: AtomicU64,
    is_removed: AtomicBool,
    /// Shared by those who write tables.
    writing: RwLock<()>,
    /// Another process must not open the store while this can still remove files.
    _lock: Arc<File>,
}

impl DiskTree {
    pub(super) fn path(&self) -> &Path {
        &self.tree.tree_config().path
    }

    /// Runs a step that writes tables. If the disk fills up meanwhile, the unfinished tables are removed.
    pub(super) fn writing(&self, step: impl FnOnce() -> lsm_tree::Result<()>) -> lsm_tree::Result<()> {
        let shared = self.writing.read().unwrap_or_else(PoisonError::into_inner);
        let (version, first_table) = (self.tree.current_version().id(), self.tree.next_table_id());
        let written = step();
        drop(shared);
        if !written.as_ref().is_err_and(is_disk_full) {
            return written;
        }

        // The engine reports the failure also if only the sync of its next list has failed.
        let _alone = self.writing.write().unwrap_or_else(PoisonError::into_inner);
        let current = self.tree.current_version().id();
        if verify::Layout::of_damaged(self.path()).is_none_or(|layout| layout.version != current) {
            return Err(
                std::io::Error::other("the disk filled up while the list of tables was replaced").into()
            );
        }

        // Otherwise another step has added tables that may still be read. The next start removes ours then.
        if current == version {
            for number in first_table..self.tree.next_table_id() {
                let _ = fs::remove_file(self.path().join(format!("tables/{number}")));
            }
        }
        written
    }

    /// Does one merge, if one is due.
    pub(super) fn merge(&self, name: &str) -> lsm_tree::Result<()> {
        let levels = Leveled::default().with_l0_threshold(flushed_tables(name));
        self.tree.compact(Arc::new(levels.with_table_target_size(TABLE_BYTES)), SeqNo::MAX)
    }

    /// Adds rows that are newer than all others.
    pub(super) fn add_table(
        &self,
        rows: impl Iterator<Item = lsm_tree::Result<InternalValue>>,
    ) -> lsm_tree::Result<()> {
        match self.tree.flush_to_tables(rows)? {
            Some((tables, _)) if !tables.is_empty() => {
                self.tree.register_tables(&tables, None, None, &[], SeqNo::MAX)
            }
            _ => Ok(()),
        }
    }

    pub(super) fn files(&self) -> Vec<TableFile> {
        self.tree.current_version().iter_tables().map(TableFile::of).collect()
    }

    /// Whether reads would take a table that has failed its check for a right one.
    pub(super) fn is_misled_by(&self, file: &TableFile) -> bool {
        let version = self.tree.current_version();
        version.iter_tables().any(|table| TableFile::of(table) == *file && super::salvage::is_readable(table))
    }

    pub(super) fn is_removed(&self) -> bool {
        self.is_removed.load(Ordering::Relaxed)
    }

    /// The files stay for as long as they are read.
    pub(super) fn remove(&self) {
        self.is_removed.store(true, Ordering::Relaxed);
    }
}

impl Drop for DiskTree {
    fn drop(&mut self) {
        if !*self.is_removed.get_mut() {
            return;
        }

        // A file keeps its blocks for as long as it is open. After a panic the engine may refuse to name its tables.
        let close = |files: &Arc<DescriptorTable>| {
            let version = self.tree.current_version();
            version
                .iter_tables()
                .for_each(|table| files.remove_for_table(&(self.tree.id(), table.id()).into()));
        };
        let _ = catch_unwind(AssertUnwindSafe(|| {
            self.tree.tree_config().descriptor_table.iter().for_each(close)
        }));

        if let Err(error) = fs::remove_dir_all(self.path()) {
            tracing::warn!(path = %self.path().display(), %error, "cannot remove the files of a keyspace");
        }
    }
}

pub(super) fn is_disk_full(error: &lsm_tree::Error) -> bool {
    matches!(error, lsm_tree::Error::Io(error) if ringwork_platform::files::is_disk_full(error))
}

/// A number between the limits, which depends on the name only.
pub(super) fn flushed_tables(name: &str) -> u8 {
    let choices = u32::from(FLUSHED_TABLES_MAX - FLUSHED_TABLES_MIN) + 1;
    let hash = crc32fast::hash(name.as_bytes()) >> 16;
    FLUSHED_TABLES_MIN + (hash % choices) as u8
}

/// Opens and creates trees. All share the caches.
pub(super) struct Catalog {
    pub(super) directory: PathBuf,
    cache: Arc<Cache>,
    files: Arc<DescriptorTable>,
    lock: Arc<File>,
}

impl Catalog {
    pub(super) fn new(options: &DiskOptions, lock: File) -> Self {
        Self {
            directory: options.directory.join("keyspaces"),
            cache: Arc::new(Cache::with_capacity_bytes(options.cache_bytes)),
            files: Arc::new(DescriptorTable::new(open_files::for_tables(open_files::allowed()))),
            lock: Arc::new(lock),
        }
    }

    pub(super) fn path(&self, number: u64) -> PathBuf {
        self.directory.join(number.to_string())
    }

    /// The numbers of the keyspaces that have a directory.
    pub(super) fn numbers(&self) -> std::io::Result<Vec<u64>> {
        let mut numbers = Vec::new();
        for entry in self.directory.read_dir()? {
            let number = entry?.file_name().to_str().and_then(number_in);
            numbers.extend(number.filter(|number| *number != NAMES));
        }
        Ok(numbers)
    }

    /// Opens a tree that exists. On some kinds of damage the engine panics.
    pub(super) fn open(&self, number: u64) -> Result<Arc<DiskTree>, Fault> {
        let path = self.path(number);
        let failed = |error| Fault::Other(StoreError::Broken(format!("{}: {error}", path.display())));
        // A start may have been interrupted while files were hidden.
        unlisted::restore(&path).map_err(failed)?;
        let layout = verify::checked_layout(&path)?;

        unlisted::hide(&path, &layout).map_err(failed)?;
        let opened = catch_unwind(AssertUnwindSafe(|| self.open_or_create(number)));
        unlisted::restore(&path).map_err(failed)?;

        opened.unwrap_or(Err(lsm_tree::Error::Unrecoverable)).map_err(|error| {
            verify::find_damaged_table(&path).unwrap_or_else(|| Fault::of_engine(&path, &error))
        })
    }

    pub(super) fn create(&self, number: u64, name: &str, salt: Salt) -> lsm_tree::Result<Arc<DiskTree>> {
        let create = || {
            let tree = self.open_or_create(number)?;
            self.label(number, name, salt)?;
            File::open(&self.directory)?.sync_all()?;
            Ok(tree)
        };

        // The next attempt could not open half a tree.
        create().inspect_err(|error| {
            if is_disk_full(error) {
                let _ = fs::remove_dir_all(self.path(number));
            }
        })
    }

    fn open_or_create(&self, number: u64) -> lsm_tree::Result<Arc<DiskTree>> {
        // Tables are compressed and filtered as by fjall in earlier releases.
        let options = fjall::KeyspaceCreateOptions::default();
        let tree = Config::new(self.path(number), Default::default(), Default::default())
            .use_cache(self.cache.clone())
            .use_descriptor_table(Some(self.files.clone()))
            .data_block_compression_policy(options.data_block_compression_policy)
            .data_block_restart_interval_policy(options.data_block_restart_interval_policy)
            .filter_policy(options.filter_policy)
            // Merged tables get indexes and filters in parts, which are read through the cache. Whole indexes
            // would stay in memory, also after a move to a deeper level, and so grow with the data.
            .index_block_partitioning_policy(PartitioningPolicy::new([false, true]))
            .filter_block_partitioning_policy(PartitioningPolicy::new([false, true]))
            .open()?;
        Ok(Arc::new(DiskTree {
            tree,
            skipped_rows: AtomicU64::new(0),
            is_removed: AtomicBool::new(false),
            writing: RwLock::default(),
            _lock: self.lock.clone(),
        }))
    }

    /// Writes the name and the owner. They are not synced, because each start writes them again if they differ.
    pub(super) fn label(&self, number: u64, name: &str, salt: Salt) -> std::io::Result<()> {
        if self.owner(number) != Some((salt, number)) {
            let owner = format::line(&format!("{:016x} {number}", u64::from_be_bytes(salt)));
            fs::write(self.path(number).join(OWNER_FILE), owner)?;
        }
        if self.copied_name(number).as_deref() != Some(name) {
            fs::write(self.path(number).join(NAME_FILE), name)?;
        }
        Ok(())
    }

    /// The store and the keyspace for which a directory was made. Earlier releases have not recorded that.
    pub(super) fn owner(&self, number: u64) -> Option<(Salt, u64)> {
        let content = fs::read_to_string(self.path(number).join(OWNER_FILE)).ok()?;
        let (salt, number) = format::text_of(&content)?.split_once(' ')?;
        Some((u64::from_str_radix(salt, 16).ok()?.to_be_bytes(), number.parse().ok()?))
    }

    pub(super) fn copied_name(&self, number: u64) -> Option<String> {
        fs::read_to_string(self.path(number).join(NAME_FILE)).ok()
    }

    /// The names as earlier releases have stored them: in the tree with the number 0.
    pub(super) fn earlier_names(&self) -> Result<BTreeMap<u64, Name>, Fault> {
        let folder = self.path(NAMES);
        verify::check_structure(&folder)?;
        verify::find_damaged_table(&folder).map_or(Ok(()), Err)?;

        // Such a keyspace had a directory from the beginning, and its flushed rows are nowhere else.
        let name = |(number, text): (u64, String)| {
            let is_needed = self.path(number).exists() || text == KeyspaceId::Node.to_string();
            let needed = if is_needed { Needed::Version(1) } else { Needed::Unknown };
            (number, Name { text, needed })
        };
        Ok(names_in(&folder)?.into_iter().map(name).collect())
    }
}

/// Reads the tree in which earlier releases kept the names.
pub(super) fn names_in(folder: &Path) -> Result<BTreeMap<u64, String>, Fault> {
    let read = || {
        let tree = Config::new(folder, Default::default(), Default::default()).open()?;
        let mut found = BTreeMap::new();
        for entry in tree.prefix(b"n", SeqNo::MAX, None) {
            let (key, name) = entry.into_inner()?;
            let number = key.get(1..).and_then(|number| number.try_into().ok()).map(u64::from_be_bytes);
            found.extend(number.map(|number| (number, String::from_utf8_lossy(&name).into_owned())));
        }
        Ok(found)
    };
    read().map_err(|error| Fault::of_engine(folder, &error))
}
