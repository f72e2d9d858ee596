//! The files of an index as its writer reads them. A merge reads its parts from beginning to end, and pages of a mapped
//! file stay resident until it is unmapped. So these files are mapped anew every now and then, and a merge needs little
//! memory however large its parts are. Searches have mappings of their own, which last.
//!
//! Tantivy lets a merge run on after its writer is dropped. So the files can be closed: the merge then fails, and does
//! not write into a directory that is being deleted or belongs to a new index.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard};
use tantivy::directory::error::{DeleteError, LockError, OpenDirectoryError, OpenReadError, OpenWriteError};
use tantivy::directory::{
    AntiCallToken, DirectoryLock, FileHandle, Lock, MmapDirectory, OwnedBytes, TerminatingWrite,
    WatchCallback, WatchHandle, WritePtr,
};
use tantivy::{Directory, HasLen};

/// A mapping is replaced when this much was read from it.
const MAPPING_READ_BYTES_MAX: usize = 256 * 1024;

/// The directory through which an index's writer reads.
#[derive(Clone, Debug)]
pub(crate) struct WriterFiles {
    directory: PathBuf,
    files: MmapDirectory,
    is_open: Arc<RwLock<bool>>,
    is_changed: Arc<AtomicBool>,
    lack_of_room: LackOfRoom,
}

impl WriterFiles {
    pub(crate) fn open(directory: &Path) -> Result<Self, OpenDirectoryError> {
        let (is_open, is_changed) = (Arc::new(RwLock::new(true)), Arc::default());
        Ok(Self {
            directory: directory.to_owned(),
            files: MmapDirectory::open(directory)?,
            is_open,
            is_changed,
            lack_of_room: LackOfRoom::default(),
        })
    }

    /// When this returns, no clone creates or deletes a file any more.
    pub(crate) fn close(&self) {
        *self.is_open.write().unwrap_or_else(PoisonError::into_inner) = false;
    }

    /// Whether the list of the index's parts may have changed since the last call.
    pub(crate) fn take_changed(&self) -> bool {
        self.is_changed.swap(false, Ordering::AcqRel)
    }

    /// Whether a write has found the disk full. Tantivy hands on only the text of an error in one of its threads.
    pub(crate) fn has_lacked_room(&self) -> bool {
        self.lack_of_room.0.load(Ordering::Acquire)
    }

    /// Keeps the files open for one change of the directory.
    fn changing(&self) -> io::Result<RwLockReadGuard<'_, bool>> {
        let is_open = self.is_open.read().unwrap_or_else(PoisonError::into_inner);
        if *is_open { Ok(is_open) } else { Err(io::Error::other("the index is closed")) }
    }
}

impl Directory for WriterFiles {
    fn get_file_handle(&self, path: &Path) -> Result<Arc<dyn FileHandle>, OpenReadError> {
        let file = self.files.get_file_handle(path)?;
        Ok(Arc::new(RemappedFile {
            directory: self.directory.clone(),
            name: path.to_owned(),
            bytes: file.len(),
            mapping: Mutex::new(Mapping { file, read_bytes: 0 }),
        }))
    }

    fn delete(&self, path: &Path) -> Result<(), DeleteError> {
        let failed = |error| DeleteError::IoError { io_error: Arc::new(error), filepath: path.to_owned() };
        let _open = self.changing().map_err(failed)?;
        self.files.delete(path)
    }

    fn exists(&self, path: &Path) -> Result<bool, OpenReadError> {
        self.files.exists(path)
    }

    fn open_write(&self, path: &Path) -> Result<WritePtr, OpenWriteError> {
        let _open = self.changing().map_err(|error| OpenWriteError::wrap_io_error(error, path.to_owned()))?;
        let file = self.files.open_write(path).inspect_err(|error| {
            if let OpenWriteError::IoError { io_error, .. } = error {
                self.lack_of_room.note(io_error);
            }
        })?;
        Ok(WritePtr::new(Box::new(WatchedFile(file.into_parts().0, self.lack_of_room.clone()))))
    }

    fn atomic_read(&self, path: &Path) -> Result<Vec<u8>, OpenReadError> {
        self.files.atomic_read(path)
    }

    fn atomic_write(&self, path: &Path, data: &[u8]) -> io::Result<()> {
        let _open = self.changing()?;
        self.files.atomic_write(path, data).inspect_err(|error| self.lack_of_room.note(error))?;
        self.is_changed.store(true, Ordering::Release);
        Ok(())
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.files.sync_directory().inspect_err(|error| self.lack_of_room.note(error))
    }

    fn acquire_lock(&self, lock: &Lock) -> Result<DirectoryLock, LockError> {
        let _open = self.changing().map_err(LockError::wrap_io_error)?;
        self.files.acquire_lock(lock).inspect_err(|error| {
            if let LockError::IoError(error) = error {
                self.lack_of_room.note(error);
            }
        })
    }

    fn watch(&self, callback: WatchCallback) -> tantivy::Result<WatchHandle> {
        self.files.watch(callback)
    }
}

#[derive(Clone, Debug, Default)]
struct LackOfRoom(Arc<AtomicBool>);

impl LackOfRoom {
    fn note(&self, error: &io::Error) {
        let is_full = matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
        self.0.fetch_or(is_full, Ordering::AcqRel);
    }
}

/// A file that is being written, and notes a full disk.
struct WatchedFile(Box<dyn TerminatingWrite + Send + Sync>, LackOfRoom);

impl io::Write for WatchedFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes).inspect_err(|error| self.1.note(error))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush().inspect_err(|error| self.1.note(error))
    }
}

impl TerminatingWrite for WatchedFile {
    fn terminate_ref(&mut self, token: AntiCallToken) -> io::Result<()> {
        self.0.terminate_ref(token).inspect_err(|error| self.1.note(error))
    }
}

#[derive(Debug)]
struct RemappedFile {
    directory: PathBuf,
    name: PathBuf,
    bytes: usize,
    mapping: Mutex<Mapping>,
}

#[derive(Debug)]
struct Mapping {
    file: Arc<dyn FileHandle>,
    read_bytes: usize,
}

impl RemappedFile {
    fn map(&self) -> Option<Arc<dyn FileHandle>> {
        // Through another `MmapDirectory`, because each one reuses its mappings.
        MmapDirectory::open(&self.directory).ok()?.get_file_handle(&self.name).ok()
    }
}

impl HasLen for RemappedFile {
    fn len(&self) -> usize {
        self.bytes
    }
}

impl FileHandle for RemappedFile {
    fn read_bytes(&self, range: Range<usize>) -> io::Result<OwnedBytes> {
        let mut mapping = self.mapping.lock().unwrap_or_else(PoisonError::into_inner);
        let bytes = mapping.file.read_bytes(range)?;
        mapping.read_bytes += bytes.len();
        if mapping.read_bytes >= MAPPING_READ_BYTES_MAX {
            mapping.read_bytes = 0;
            // The old mapping ends with the last bytes that were read from it. A deleted file has to keep it.
            if let Some(file) = self.map() {
                mapping.file = file;
            }
        }
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_mapped_anew_as_it_is_read_and_stays_readable_when_it_is_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let (files, name) = (WriterFiles::open(directory.path()).unwrap(), Path::new("part"));
        let content: Vec<u8> = (0..MAPPING_READ_BYTES_MAX).map(|place| (place % 251) as u8).collect();
        files.atomic_write(name, &content).unwrap();
        let file = files.get_file_handle(name).unwrap();
        let read = || file.read_bytes(0..file.len()).unwrap();

        let (first, second) = (read(), read());
        assert_ne!(first.as_ptr(), second.as_ptr());
        files.delete(name).unwrap();
        assert!([first, second, read(), read()].iter().all(|bytes| bytes.as_slice() == content));
    }
}
