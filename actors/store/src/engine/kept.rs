//! Damaged files, kept in `<store>.damaged` for inspection. They may have the last copy of something, so only an
//! operator removes them.

use super::catalog::NAME_FILE;
use super::rescue::{copy_sparse, with_suffix};
use super::salvage::all_rows_in;
use crate::groups::is_of_groups;
use bytes::Bytes;
use ringwork_core::ids::Generation;
use ringwork_core::module::store::{Direction, Flow, KeyRange, KeyspaceId, Store, StoreError, Visit, Write};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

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

/// Copies a store, so that it can be opened without a change to the original. Fails if that changes meanwhile.
#[doc(hidden)]
pub fn copy_store(from: &Path, to: &Path) -> io::Result<()> {
    let before = files_below(from)?;
    for (path, _) in &before {
        let copy = to.join(path.strip_prefix(from).map_err(io::Error::other)?);
        if path.is_dir() {
            fs::create_dir_all(copy)?
        } else {
            copy_sparse(path, &copy).map_err(io::Error::other)?
        }
    }

    let changed = || io::Error::other("the store has changed while it was read; try again, or stop its node");
    if files_below(from)? == before { Ok(()) } else { Err(changed()) }
}

/// A directory and all that is in it, parents first, each with the time of its last change.
fn files_below(path: &Path) -> io::Result<Vec<(PathBuf, SystemTime)>> {
    let found = path.metadata()?;
    let mut all = vec![(path.to_owned(), found.modified()?)];
    if found.is_dir() {
        for entry in fs::read_dir(path)? {
            all.extend(files_below(&entry?.path())?);
        }
    }
    all.sort();
    Ok(all)
}

pub(super) fn count(store: &Path) -> u64 {
    entries(&directory(store)).filter(|entry| number_of(entry).is_some()).count() as u64
}

pub(super) fn bytes(store: &Path) -> u64 {
    bytes_below(&directory(store))
}

/// The space that the files in a directory and its subdirectories take.
#[doc(hidden)]
pub fn bytes_below(directory: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => bytes_below(&entry.path()),
        found => found.map_or(0, |found| found.len().min(found.blocks() * 512)),
    };
    entries(directory).map(size).sum()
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
    load_from(trees, into, |folder, visit| {
        let _ = all_rows_in(&folder).try_for_each(|row| visit(&row.key.user_key, &row.value));
        Ok(())
    })
}

/// The same for all keyspaces of an intact store.
#[doc(hidden)]
pub fn load_store(from: &dyn Store, into: &dyn Store) -> Result<u64, StoreError> {
    let keyspaces = from.keyspaces()?.into_iter().map(|name| (name.clone(), name)).collect();
    load_from(keyspaces, into, |name, visit| {
        from.open(&name)?.tree.scan(&KeyRange::all(), Direction::Ascending, visit)
    })
}

fn load_from<S>(
    sources: Vec<(KeyspaceId, S)>,
    into: &dyn Store,
    read: impl Fn(S, Visit<'_>) -> Result<(), StoreError>,
) -> Result<u64, StoreError> {
    let mut rows = 0;
    for (number, (name, source)) in (1..).zip(sources) {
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
        let mut committed = Ok(());
        read(source, &mut |key, value| {
            rows += 1;
            batch_bytes += key.len() + value.len();
            batch.push(Write {
                tree,
                key: Bytes::copy_from_slice(key),
                value: Some(Bytes::copy_from_slice(value)),
            });
            if batch_bytes >= BATCH_BYTES {
                committed = into.commit(&mut batch);
                batch_bytes = 0;
            }
            if committed.is_ok() { Flow::Continue(()) } else { Flow::Break(()) }
        })?;
        committed.and_then(|()| into.commit(&mut batch))?;
    }
    into.sync().map(|()| rows)
}
