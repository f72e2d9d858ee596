//! The journals `N.wal`, with one record for each commit. They keep the rows that are in no table yet. This module has
//! their format, and reads them at a start. `writer` decides when one is begun, synced and removed.
//!
//! A record has the length and the XXH3 of its body (8 bytes each). The body has a sequence number (8) and entries. An
//! entry has its kind (1), the number of the keyspace (8), the lengths of key (2) and value (4), and both.
//! Numbers are little-endian. Zeros follow the last record.

use super::buffer::Row;
use super::disk::way_out;
use super::journal::{Front, is_zeros, numbered_files};
use crate::platform::files::NumberFile;
use bytes::Buf;
use ringwork_core::module::store::StoreError;
use std::fs::{self, File};
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

pub(super) const EXTENSION: &str = "wal";
/// Has the number of the first journal that is needed, so that its loss is noticed.
const OLDEST_FILE: &str = "oldest-journal";
/// The next journal is begun at this size. A file has it from the start, which makes writes and syncs cheaper.
pub(super) const JOURNAL_BYTES: u64 = 32 * 1024 * 1024;
const HEAD_BYTES: usize = 16;
const READ_BYTES: usize = 256 * 1024;
/// Smaller values gain too little.
const COMPRESSED_BYTES_MIN: usize = 4096;
/// The memory of a larger record is not kept for the next one.
const KEPT_BYTES_MAX: usize = 512 * 1024;

const VALUE: u8 = 1;
const REMOVAL: u8 = 2;
/// The length of the value (4 bytes), and a block of LZ4.
const COMPRESSED_VALUE: u8 = 3;

/// The record of a commit, while it is encoded.
#[derive(Default)]
pub(super) struct Record(Vec<u8>);

impl Record {
    pub(super) fn begin(&mut self, sequence: u64) {
        self.0.clear();
        self.0.extend_from_slice(&[0; HEAD_BYTES]);
        self.0.extend_from_slice(&sequence.to_le_bytes());
    }

    /// Refuses a row that no table could hold.
    pub(super) fn add(&mut self, keyspace: u64, (key, value): Row<'_>) -> Result<(), StoreError> {
        let (key_bytes, value_bytes) = (key.len(), value.map_or(0, <[u8]>::len));
        if key_bytes == 0 || u16::try_from(key_bytes).is_err() || i32::try_from(value_bytes).is_err() {
            return Err(StoreError::Broken(format!(
                "a row has a key of {key_bytes} bytes and a value of {value_bytes}; the store takes keys of 1 to \
                 65535 bytes, and values below 2 GiB"
            )));
        }

        match value {
            None => self.add_entry(REMOVAL, keyspace, key, &[]),
            Some(value) if value_bytes < COMPRESSED_BYTES_MIN => self.add_entry(VALUE, keyspace, key, value),
            Some(value) => {
                self.add_entry(COMPRESSED_VALUE, keyspace, key, &lz4_flex::compress_prepend_size(value))
            }
        }
        Ok(())
    }

    fn add_entry(&mut self, kind: u8, keyspace: u64, key: &[u8], value: &[u8]) {
        self.0.push(kind);
        self.0.extend_from_slice(&keyspace.to_le_bytes());
        self.0.extend_from_slice(&(key.len() as u16).to_le_bytes());
        self.0.extend_from_slice(&(value.len() as u32).to_le_bytes());
        self.0.extend_from_slice(key);
        self.0.extend_from_slice(value);
    }
}

/// The journal to which commits are added.
pub(super) struct Journal {
    pub(super) number: u64,
    pub(super) file: Arc<File>,
    /// The end of its last record.
    pub(super) bytes: u64,
}

fn path_of(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{number}.{EXTENSION}"))
}

impl Journal {
    /// Opens or creates a journal, and cuts off what follows its first `bytes`.
    pub(super) fn open(directory: &Path, number: u64, bytes: u64) -> io::Result<Self> {
        let file =
            File::options().write(true).create(true).truncate(false).open(path_of(directory, number))?;
        file.set_len(bytes)?;
        file.set_len(bytes.max(JOURNAL_BYTES))?;

        file.sync_all()?;
        File::open(directory)?.sync_all()?;
        Ok(Self { number, file: Arc::new(file), bytes })
    }

    pub(super) fn append(&mut self, Record(record): &mut Record) -> io::Result<()> {
        let (head, body) = record.split_at_mut(HEAD_BYTES);
        head[..8].copy_from_slice(&(body.len() as u64).to_le_bytes());
        head[8..].copy_from_slice(&xxh3_64(body).to_le_bytes());

        self.file.write_all_at(record, self.bytes)?;
        self.bytes += record.len() as u64;
        if record.capacity() > KEPT_BYTES_MAX {
            *record = Vec::new();
        }
        Ok(())
    }
}

fn note_oldest(directory: &Path, number: u64) -> io::Result<()> {
    let path = directory.join(OLDEST_FILE);
    NumberFile::open(&path).and_then(|mut file| file.set(number)).map_err(io::Error::other)?;
    File::open(path)?.sync_all()
}

/// Removes the oldest journal. If it came back without the next one, its rows would replace later ones.
pub(super) fn remove(directory: &Path, number: u64) -> io::Result<()> {
    note_oldest(directory, number + 1)?;
    fs::remove_file(path_of(directory, number))?;
    File::open(directory)?.sync_all()
}

/// Reads the complete records at the start of a journal.
struct Records<R> {
    source: BufReader<R>,
    file_bytes: u64,
    /// The end of the last complete record.
    position: u64,
    body: Vec<u8>,
}

impl<R: Read + Seek> Records<R> {
    fn of(mut source: R) -> io::Result<Self> {
        let file_bytes = source.seek(SeekFrom::End(0))?;
        source.rewind()?;
        Ok(Self {
            source: BufReader::with_capacity(READ_BYTES, source),
            file_bytes,
            position: 0,
            body: Vec::new(),
        })
    }

    fn next_body(&mut self) -> io::Result<Option<&[u8]>> {
        let Some(left) = self.file_bytes.checked_sub(self.position + HEAD_BYTES as u64) else {
            return Ok(None);
        };
        let mut head = [[0; 8]; 2];
        self.source.read_exact(head.as_flattened_mut())?;
        let [bytes, checksum] = head.map(u64::from_le_bytes);
        if !(8..=left).contains(&bytes) {
            return Ok(None);
        }

        self.body.resize(bytes as usize, 0);
        self.source.read_exact(&mut self.body)?;
        if xxh3_64(&self.body) != checksum {
            return Ok(None);
        }
        self.position += HEAD_BYTES as u64 + bytes;
        Ok(Some(&self.body))
    }

    fn front(mut self) -> io::Result<Front> {
        self.source.seek(SeekFrom::Start(self.position))?;
        Ok(Front { bytes: self.position, torn: !is_zeros(self.source)? })
    }
}

/// Finds the end of the complete records.
pub(super) fn front(journal: impl Read + Seek) -> io::Result<Front> {
    let mut records = Records::of(journal)?;
    while records.next_body()?.is_some() {}
    records.front()
}

/// An entry that a start has read.
pub(super) struct Replayed<'a> {
    pub(super) journal: u64,
    pub(super) sequence: u64,
    pub(super) keyspace: u64,
    pub(super) row: Row<'a>,
}

/// Returns `None` if the body has another format.
fn replay_body(journal: u64, mut body: &[u8], apply: &mut dyn FnMut(Replayed<'_>)) -> Option<()> {
    let sequence = body.try_get_u64_le().ok()?;
    while let Ok(kind) = body.try_get_u8() {
        let keyspace = body.try_get_u64_le().ok()?;
        let (key_bytes, value_bytes) = (body.try_get_u16_le().ok()?, body.try_get_u32_le().ok()?);
        let (key, value) =
            (body.split_off(..usize::from(key_bytes))?, body.split_off(..value_bytes as usize)?);

        let mut apply =
            |value: Option<&[u8]>| apply(Replayed { journal, sequence, keyspace, row: (key, value) });
        match kind {
            VALUE => apply(Some(value)),
            REMOVAL => apply(None),
            COMPRESSED_VALUE => apply(Some(&lz4_flex::decompress_size_prepended(value).ok()?)),
            _ => return None,
        }
    }
    Some(())
}

/// Reads all entries in their order. Returns the number of the oldest journal, and the newest one.
///
/// An incomplete record at the end is cut off, because a crash leaves one. If it was acknowledged, the last-commit file
/// shows that.
pub(super) fn replay(
    directory: &Path,
    apply: &mut dyn FnMut(Replayed<'_>),
) -> Result<(u64, Journal), StoreError> {
    let broken = |path: &Path, error| StoreError::Broken(format!("{}: {error}", path.display()));
    let damaged = |number, what| {
        StoreError::Damaged(format!(
            "{} {what}. {}",
            path_of(directory, number).display(),
            way_out(directory)
        ))
    };

    let found = numbered_files(directory, EXTENSION).map_err(|error| broken(directory, error))?;
    let oldest = found.first().map_or(0, |(number, _)| *number);
    let noted = NumberFile::open(&directory.join(OLDEST_FILE))
        .map_err(|error| StoreError::Broken(error.to_string()))?
        .value();
    if let Some(needed) = noted.filter(|needed| found.iter().all(|(number, _)| number != needed)) {
        return Err(damaged(needed, "is missing"));
    }

    let mut fronts: Vec<(u64, Front)> = Vec::new();
    for (expected, (number, path)) in (oldest..).zip(found) {
        if number != expected {
            return Err(damaged(expected, "is missing"));
        }

        let mut records = File::open(&path).and_then(Records::of).map_err(|error| broken(&path, error))?;
        while let Some(body) = records.next_body().map_err(|error| broken(&path, error))? {
            replay_body(number, body, apply)
                .ok_or_else(|| damaged(number, "has a record of an unknown format"))?;
        }
        let is_short = records.file_bytes < JOURNAL_BYTES;
        let mut front = records.front().map_err(|error| broken(&path, error))?;
        front.torn |= is_short;
        if let Some((torn, _)) = fronts.iter().find(|(_, earlier)| earlier.torn && front.bytes > 0) {
            return Err(damaged(*torn, "is damaged: a record cannot be read, and later commits follow"));
        }
        fronts.push((number, front));
    }

    // A journal is created before the previous one ends, so that one may be incomplete or not synced, too.
    let open = |number, bytes| {
        Journal::open(directory, number, bytes).map_err(|error| broken(&path_of(directory, number), error))
    };
    let last_used = fronts.iter().rposition(|(_, front)| front.bytes > 0).unwrap_or(0);
    let mut newest = None;
    for (number, front) in &fronts[last_used..] {
        newest = Some(open(*number, front.bytes)?);
    }
    let newest = newest.map_or_else(|| open(oldest, 0), Ok)?;
    if noted.is_none() {
        note_oldest(directory, oldest).map_err(|error| broken(directory, error))?;
    }
    Ok((oldest, newest))
}
