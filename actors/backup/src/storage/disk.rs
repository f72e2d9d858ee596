//! Backups in a directory.

use super::{Listed, READ_BYTES_MAX, Storage, Upload, Written};
use bytes::Bytes;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

pub(super) struct Disk;

/// Only the owner may read it, because it has all data and the hashes of passwords.
fn private_folder() -> DirBuilder {
    let mut builder = DirBuilder::new();
    builder.mode(0o700);
    builder
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn unless_gone(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

pub(super) fn lock(folder: &Path) -> io::Result<File> {
    private_folder().recursive(true).create(folder)?;

    let file = File::create(folder.join("lock"))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(io::Error::other("another backup is being written there")),
        Err(TryLockError::Error(error)) => Err(io::Error::other(format!(
            "its file system cannot lock files: {error}. Mount it with locks, or take another directory"
        ))),
    }
}

impl Upload for File {
    fn finish(self: Box<Self>) -> io::Result<()> {
        self.sync_all()
    }
}

impl Storage for Disk {
    fn read(&self, paths: &[&Path]) -> Vec<io::Result<Bytes>> {
        let read = |path| {
            let mut bytes = Vec::new();
            File::open(path)?.take(READ_BYTES_MAX as u64).read_to_end(&mut bytes)?;
            Ok(bytes.into())
        };
        paths.iter().map(read).collect()
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn Read>> {
        Ok(Box::new(File::open(path)?))
    }

    fn write(&self, path: &Path, bytes: Bytes) -> io::Result<Written> {
        // Only the last folder is created, so nothing is written in place of a volume that was unmounted.
        let folder = parent(path);
        if !folder.exists() {
            private_folder().create(folder)?;
            File::open(parent(folder))?.sync_all()?;
        }

        let new = path.with_extension("new");
        let mut file = File::create(&new)?;
        file.write_all(&bytes)?;
        file.sync_all()?;

        fs::rename(new, path)?;
        File::open(folder)?.sync_all()?;
        Ok(Written::Once)
    }

    fn upload(&self, path: &Path) -> io::Result<Box<dyn Upload>> {
        Ok(Box::new(File::create(path)?))
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<Listed>> {
        let mut listed = Vec::new();
        for entry in fs::read_dir(folder)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();

            // A file that was renamed meanwhile, or a link that leads nowhere, fails only whoever reads it.
            listed.push(Listed { name, bytes: fs::metadata(entry.path()).map_or(0, |file| file.len()) });
        }
        Ok(listed)
    }

    fn remove_files(&self, paths: &[PathBuf]) -> io::Result<()> {
        paths.iter().try_for_each(|path| unless_gone(fs::remove_file(path)))
    }

    fn remove_folder(&self, folder: &Path) -> io::Result<()> {
        unless_gone(fs::remove_dir_all(folder))
    }
}
