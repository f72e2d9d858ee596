//! Damaged files, kept in `<store>.damaged` for inspection. They may have the last copy of something, so only an
//! operator removes them.

use super::rescue::with_suffix;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

fn directory(store: &Path) -> PathBuf {
    with_suffix(store, ".damaged")
}

fn entries(directory: &Path) -> impl Iterator<Item = fs::DirEntry> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten()
}

/// Keeps files and directories in a new directory `NUMBER-what`, and returns its path. The originals stay.
pub fn keep(store: &Path, what: &str, cause: &str, paths: &[PathBuf]) -> io::Result<PathBuf> {
    let all = directory(store);
    let number_of = |entry: fs::DirEntry| entry.file_name().to_str()?.split('-').next()?.parse::<u64>().ok();
    let number = entries(&all).filter_map(number_of).max().unwrap_or(0) + 1;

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

    match fs::hard_link(path, &target).or_else(|_| fs::copy(path, &target).map(drop)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        linked => linked,
    }
}

pub(super) fn count(store: &Path) -> u64 {
    entries(&directory(store)).count() as u64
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
