//! Damaged files, kept in `<store>.damaged` for inspection. They may have the last copy of something, so only an
//! operator removes them.

use super::catalog::NAME_FILE;
use super::rescue::{copy_sparse, with_suffix};
use super::salvage::all_rows_in;
use crate::groups::is_of_groups;
use bytes::Bytes;
use ringwork_core::ids::Generation;
use ringwork_core::module::store::{KeyspaceId, Store, StoreError, Write};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// The size of a commit of [`load`].
const BATCH_BYTES: usize = 1024 * 1024;

fn directory(store: &Path) -> PathBuf {
    with_suffix(store, ".damaged")
}

pub(super) fn entries(directory: &Path) -> impl Iterator<Item = fs::DirEntry> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten()
}

/// The number of a directory that [`keep`] has made.
fn number_of(entry: &fs::DirEntry) -> Option<u64> {
    entry.file_name().to_str()?.split_once('-')?.0.parse().ok()
}

/// Keeps files and directories in a new directory `NUMBER-what`, and returns its path. The originals stay.
pub fn keep(store: &Path, what: &str, cause: &str, paths: &[PathBuf]) -> io::Result<PathBuf> {
    let all = directory(store);

    let number = entries(&all).filter_map(|entry| number_of(&entry)).max().unwrap_or(0) + 1;

    let kept = all.join(format!("{number}-{what}"));
    fs::create_dir_all(&kept)?;
    fs::write(kept.join("cause.txt"), format!("{cause}\n"))?;
    paths.iter().try_for_each(|path| link(path, &kept))?;

    kept.ancestors()
        .take(3)
        .filter(|path| path.exists())
        .try_for_each(|path| File::open(path)?.sync_all())?;
    tracing::warn!(kept = %kept.display(), cause, "damaged files are kept for inspection");
    Ok(kept)
}

/// Links need no room, and no read of a bad block.
fn link(path: &Path, into: &Path) -> io::Result<()> {
    let target = into.join(path.file_name().unwrap_or_default());
    if path.is_dir() {
        fs::create_dir(&target)?;
        entries(path).try_for_each(|entry| link(&entry.path(), &target))?;
        return File::open(target)?.sync_all();
    }

    match fs::hard_link(path, &target) {
        // No link leads out of a store that is a mount of its own. The copy skips the pages that cannot be read.
        Err(error) if error.kind() != ErrorKind::NotFound && path.is_file() => {
            copy_sparse(path, &target).map_err(io::Error::other)?;
            File::open(target)?.sync_all()
        }
        _ => Ok(()),
    }
}

pub(super) fn count(store: &Path) -> u64 {
    entries(&directory(store)).filter(|entry| number_of(entry).is_some()).count() as u64
}

pub(super) fn bytes(store: &Path) -> u64 {
    fn below(directory: &Path) -> u64 {
        use std::os::unix::fs::MetadataExt;
        let size = |entry: fs::DirEntry| match entry.metadata() {
            Ok(found) if found.is_dir() => below(&entry.path()),
            found => found.map_or(0, |found| found.len().min(found.blocks() * 512)),
        };
        entries(directory).map(size).sum()
    }
    below(&directory(store))
}

/// The trees that were set aside beside `store`, the oldest first, each with the name of its keyspace.
pub fn trees(store: &Path) -> Vec<(KeyspaceId, PathBuf)> {
    let mut incidents = Vec::from_iter(entries(&directory(store)));
    incidents.sort_by_key(number_of);

    let mut trees = Vec::new();
    for incident in incidents {
        let of_incident = || KeyspaceId::parse(incident.file_name().to_str()?.split_once('-')?.1);
        for tree in entries(&incident.path()).map(|entry| entry.path()).filter(|path| path.is_dir()) {
            let own_name =
                fs::read_to_string(tree.join(NAME_FILE)).ok().and_then(|name| KeyspaceId::parse(&name));
            trees.extend(own_name.or_else(of_incident).map(|name| (name, tree)));
        }
    }
    trees
}

/// Writes all rows that can be read in these trees to a new store, and returns their number. It leaves out what a node
/// has stored about itself, and the logs of entities.
pub fn load(trees: Vec<(KeyspaceId, PathBuf)>, into: &dyn Store) -> Result<u64, StoreError> {
    let mut rows = 0;
    for (number, (name, folder)) in (1..).zip(trees) {
        // The generations of a vnode are merged item by item. In a group, later rows replace earlier ones.
        let generation = Generation(if is_of_groups(&name) { 1 } else { number });
        let is_group = is_of_groups(&name);
        let KeyspaceId::Vnode { service, partition, .. } = name else { continue };
        if is_group && partition.0 == u16::MAX {
            continue;
        }

        let tree = into.open(&KeyspaceId::Vnode { service, partition, generation })?.slot;
        let mut batch = Vec::new();
        let mut batch_bytes = 0;
        for row in all_rows_in(&folder) {
            rows += 1;
            batch_bytes += row.key.user_key.len() + row.value.len();
            let key = Bytes::copy_from_slice(&row.key.user_key);
            batch.push(Write { tree, key, value: Some(Bytes::copy_from_slice(&row.value)) });
            if batch_bytes >= BATCH_BYTES {
                into.commit(&mut batch)?;
                batch_bytes = 0;
            }
        }
        into.commit(&mut batch)?;
    }
    into.sync().map(|()| rows)
}
