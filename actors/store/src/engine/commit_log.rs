//! The journals `N.wal`, with one record for each commit. They keep the rows that are in no table yet. This module has
//! their format. `writer` decides when one is begun, synced and removed, and `replay` what a start makes of them.
//!
//! A record has the length and the XXH3 of its body (8 bytes each). The body has a sequence number (8) and entries. An
//! entry has its kind (1), the number of the keyspace (8), the lengths of key (2) and value (4), and both.
//! Numbers are little-endian. Zeros follow the last record.

use super::buffer::Row;
use super::format::Salt;
use super::journal::is_zeros;
use super::verify::is_damage;
use bytes::Buf;
use ringwork_core::module::store::StoreError;
use ringwork_platform::files::{NumberFile, is_disk_full};
use std::fs::{self, File};
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

pub(super) const EXTENSION: &str = "wal";
/// Has the number of the first journal that is needed, so that its loss is noticed.
pub(super) const OLDEST_FILE: &str = "oldest-journal";
/// Has the sequence number of the last record that was synced.
pub(super) const SYNCED_FILE: &str = "synced-commit";
/// The next journal is begun at this size, or earlier on a small disk. A file has this length from the start, which
/// makes writes and syncs cheaper.
pub(super) const JOURNAL_BYTES: u64 = 32 * 1024 * 1024;
const HEAD_BYTES: usize = 16;
/// Where the salt is in a record: it is the key of the first entry.
const SALT_OFFSET: usize = HEAD_BYTES + 8 + 15;
const PAGE_BYTES: u64 = 4096;
const READ_BYTES: usize = 256 * 1024;
/// Smaller values gain too little.
const COMPRESSED_BYTES_MIN: usize = 4096;
/// The memory of a larger record is not kept for the next one.
const KEPT_BYTES_MAX: usize = 512 * 1024;

const VALUE: u8 = 1;
const REMOVAL: u8 = 2;
/// The length of the value (4 bytes), and a block of LZ4.
const COMPRESSED_VALUE: u8 = 3;
/// The salt, and the last sequence number that was synced when the record was written.
const SYNCED: u8 = 4;

/// The record of a commit, while it is encoded.
#[derive(Default)]
pub(super) struct Record(Vec<u8>);

impl Record {
    pub(super) fn begin(&mut self, sequence: u64, salt: &Salt, synced: u64) {
        self.0.clear();
        self.0.extend_from_slice(&[0; HEAD_BYTES]);
        self.0.extend_from_slice(&sequence.to_le_bytes());
        self.add_entry(SYNCED, 0, salt, &synced.to_le_bytes());
    }

    pub(super) fn bytes(&self) -> u64 {
        self.0.len() as u64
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

    pub(super) fn finish(&mut self) -> &[u8] {
        let (head, body) = self.0.split_at_mut(HEAD_BYTES);
        head[..8].copy_from_slice(&(body.len() as u64).to_le_bytes());
        head[8..].copy_from_slice(&xxh3_64(body).to_le_bytes());
        &self.0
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

pub(super) fn path_of(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{number}.{EXTENSION}"))
}

impl Journal {
    /// Opens or creates a journal, and cuts off what follows its first `bytes`.
    pub(super) fn open(directory: &Path, number: u64, bytes: u64) -> io::Result<Self> {
        let file =
            File::options().write(true).create(true).truncate(false).open(path_of(directory, number))?;
        // Cut first, then extend with zeros. Otherwise old bytes after the last record could be read as records.
        file.set_len(bytes)?;
        file.set_len(bytes.max(JOURNAL_BYTES))?;

        file.sync_all()?;
        // Without this, a power loss could remove a new file together with its synced commits.
        File::open(directory)?.sync_all()?;
        Ok(Self { number, file: Arc::new(file), bytes })
    }

    /// Takes the blocks for the next records, before another program does.
    pub(super) fn allocate(&self, bytes: u64) {
        let _ = rustix::fs::fallocate(&*self.file, rustix::fs::FallocateFlags::KEEP_SIZE, self.bytes, bytes);
    }

    pub(super) fn append(&mut self, record: &mut Record) -> io::Result<()> {
        let bytes = record.finish();
        if let Err(error) = self.file.write_all_at(bytes, self.bytes) {
            // A shorter record may take this place, and a start would take the rest for damage. The zeros end where
            // the record has ended for lack of blocks.
            if is_disk_full(&error) {
                let _ = self.file.write_all_at(&vec![0; bytes.len()], self.bytes);
            }
            return Err(error);
        }

        let Record(record) = record;
        self.bytes += record.len() as u64;
        if record.capacity() > KEPT_BYTES_MAX {
            *record = Vec::new();
        }
        Ok(())
    }
}

/// Writes a part of a journal again. After a failed sync, the system shows pages that it will never write by itself.
pub(super) fn write_again(directory: &Path, number: u64, range: std::ops::Range<u64>) -> io::Result<()> {
    let file = File::options().read(true).write(true).open(path_of(directory, number))?;
    let mut chunk = vec![0; READ_BYTES];
    for offset in range.clone().step_by(READ_BYTES) {
        let chunk = &mut chunk[..READ_BYTES.min((range.end - offset) as usize)];
        file.read_exact_at(chunk, offset)?;
        file.write_all_at(chunk, offset)?;
    }
    Ok(())
}

pub(super) fn note_oldest(directory: &Path, number: u64) -> io::Result<()> {
    let path = directory.join(OLDEST_FILE);
    NumberFile::open(&path).and_then(|mut file| file.set(number)).map_err(io::Error::other)?;
    File::open(path)?.sync_all()
}

/// Removes the oldest journals. One that comes back is not read, because its rows could replace later ones.
pub(super) fn remove(directory: &Path, numbers: std::ops::Range<u64>) -> io::Result<()> {
    // The number comes first. Otherwise a start after a crash would take the removed journals for lost ones.
    note_oldest(directory, numbers.end)?;
    for number in numbers {
        match fs::remove_file(path_of(directory, number)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    File::open(directory)?.sync_all()
}

/// A file in which a page that the disk cannot read counts as one with wrong content.
pub(super) struct PastBadPages(pub(super) File);

impl Read for PastBadPages {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.0.read(buffer) {
            Err(error) if is_damage(&error) => {}
            read => return read,
        }

        // Read only to the end of this page, so that one bad page does not hide the good ones around it.
        let position = self.0.stream_position()?;
        let bytes = buffer.len().min((PAGE_BYTES - position % PAGE_BYTES) as usize);
        self.0.read(&mut buffer[..bytes]).or_else(|_| {
            let bytes = bytes.min(self.0.metadata()?.len().saturating_sub(position) as usize);
            // Not zeros: these would look like the regular end of the journal.
            buffer[..bytes].fill(0xff);
            self.0.seek(SeekFrom::Current(bytes as i64)).map(|_| bytes)
        })
    }
}

impl Seek for PastBadPages {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.0.seek(to)
    }
}

/// A record whose checksum is right.
pub(super) struct Found<'a> {
    /// Where it is in its journal.
    pub(super) range: std::ops::Range<u64>,
    pub(super) sequence: u64,
    entries: &'a [u8],
}

impl Found<'_> {
    /// The salt of the store that has written it; `None` in a record of an earlier release.
    pub(super) fn salt(&self) -> Option<Salt> {
        let key = self.entries.get(SALT_OFFSET - HEAD_BYTES - 8..).filter(|_| self.entries[0] == SYNCED)?;
        key.first_chunk().copied()
    }

    /// The last sequence number that was synced when it was written; 0 in a record of an earlier release.
    pub(super) fn synced(&self) -> u64 {
        let value = self.entries.get(SALT_OFFSET - HEAD_BYTES..).filter(|_| self.entries[0] == SYNCED);
        value.and_then(|mut value| value.try_get_u64_le().ok()).unwrap_or(0)
    }

    /// Gives each row with the number of its keyspace. Returns `None` if the record has another format.
    pub(super) fn rows(&self, apply: &mut dyn FnMut(u64, Row<'_>)) -> Option<()> {
        let mut body = self.entries;
        while let Ok(kind) = body.try_get_u8() {
            let keyspace = body.try_get_u64_le().ok()?;
            let (key_bytes, value_bytes) = (body.try_get_u16_le().ok()?, body.try_get_u32_le().ok()?);
            let (key, value) =
                (body.split_off(..usize::from(key_bytes))?, body.split_off(..value_bytes as usize)?);

            match kind {
                VALUE => apply(keyspace, (key, Some(value))),
                REMOVAL => apply(keyspace, (key, None)),
                COMPRESSED_VALUE => apply(keyspace, (key, Some(&decompress(value)?))),
                SYNCED => {}
                _ => return None,
            }
        }
        Some(())
    }
}

fn decompress(mut value: &[u8]) -> Option<Vec<u8>> {
    /// No block of LZ4 grows more.
    const RATIO_MAX: usize = 255;
    let bytes = value.try_get_u32_le().ok()? as usize;
    lz4_flex::decompress(value, Some(bytes).filter(|bytes| *bytes <= value.len() * RATIO_MAX)?).ok()
}

/// Reads the records of one journal.
struct Records<R> {
    source: BufReader<R>,
    file_bytes: u64,
    body: Vec<u8>,
}

impl<R: Read + Seek> Records<R> {
    /// The source must be at `position`.
    fn read_at(&mut self, position: u64) -> io::Result<Option<Found<'_>>> {
        let Some(left) = self.file_bytes.checked_sub(position + HEAD_BYTES as u64) else { return Ok(None) };
        let mut head = [[0; 8]; 2];
        self.source.read_exact(head.as_flattened_mut())?;
        let [bytes, checksum] = head.map(u64::from_le_bytes);
        // The length may be damaged, so it is checked before memory is allocated for it.
        if !(8..=left).contains(&bytes) {
            return Ok(None);
        }

        self.body.resize(bytes as usize, 0);
        self.source.read_exact(&mut self.body)?;
        let range = position..position + HEAD_BYTES as u64 + bytes;
        let parts = self.body.split_first_chunk().filter(|_| xxh3_64(&self.body) == checksum);
        Ok(parts.map(|(sequence, entries)| Found { range, sequence: u64::from_le_bytes(*sequence), entries }))
    }

    /// The next position after this one at which a record has its salt.
    fn search(&mut self, after: u64, salt: &Salt) -> io::Result<Option<u64>> {
        let mut start = after + 1;
        loop {
            self.source.seek(SeekFrom::Start(start + SALT_OFFSET as u64))?;
            self.body.clear();
            self.source.by_ref().take(READ_BYTES as u64).read_to_end(&mut self.body)?;

            if let Some(offset) = self.body.windows(salt.len()).position(|window| window == salt) {
                return Ok(Some(start + offset as u64));
            }
            if self.body.len() < READ_BYTES {
                return Ok(None);
            }
            // The chunks overlap, because a salt may lie across their border.
            start += (READ_BYTES - salt.len()) as u64;
        }
    }
}

/// The sequence number and the salt of a journal's first record, if that can be read.
pub(super) fn first_record(path: &Path) -> Option<(u64, Salt)> {
    let file = File::open(path).ok()?;
    let file_bytes = file.metadata().ok()?.len();
    let mut records = Records { source: BufReader::new(file), file_bytes, body: Vec::new() };
    let found = records.read_at(0).ok()??;
    Some((found.sequence, found.salt()?))
}

/// Visits all records of a journal that can be read. Without the salt it stops at the first that cannot. Returns
/// whether the journal has anything besides these and zeros.
pub(super) fn read(
    mut journal: impl Read + Seek,
    salt: Option<Salt>,
    visit: &mut dyn FnMut(Found<'_>),
) -> io::Result<bool> {
    let file_bytes = journal.seek(SeekFrom::End(0))?;
    journal.rewind()?;
    let mut records =
        Records { source: BufReader::with_capacity(READ_BYTES, journal), file_bytes, body: Vec::new() };

    let mut position = 0;
    let mut has_garbage = false;
    loop {
        while let Some(found) = records.read_at(position)? {
            position = found.range.end;
            visit(found);
        }

        records.source.seek(SeekFrom::Start(position))?;
        if is_zeros(&mut records.source)? {
            return Ok(has_garbage);
        }
        has_garbage = true;

        // A damaged length does not lead to the next record, but the salt does. Clients do not know the salt, so a
        // value cannot pass for a record.
        let next = salt.map(|salt| records.search(position, &salt)).transpose()?.flatten();
        let Some(next) = next else { return Ok(true) };
        position = records.source.seek(SeekFrom::Start(next))?;
    }
}

/// Reads any bytes as a journal, and then a real one that has them as a value and as damage.
#[cfg(any(test, fuzzing))]
pub fn fuzz_journal(input: &[u8]) {
    let salt = *b"\xffsalt\xfe\xfd\xfc";
    let sequences = |journal: &[u8]| {
        let mut sequences = Vec::new();
        let mut visit = |found: Found<'_>| {
            let _ = (found.synced(), found.rows(&mut |_, _| {}));
            sequences.push(found.sequence);
        };
        assert!(read(io::Cursor::new(journal), Some(salt), &mut visit).is_ok(), "memory can be read");
        sequences
    };
    sequences(input);

    // With a right checksum, the input reaches the reader of entries.
    let mut record = Record([&[0; HEAD_BYTES + 8], input].concat());
    assert_eq!(sequences(record.finish()), [0]);

    let mut journal = Vec::new();
    for sequence in 1..=2 {
        record.begin(sequence, &salt, 0);
        assert!(record.add(1, (b"key", Some(input))).is_ok(), "the row is small");
        journal.extend_from_slice(record.finish());
        journal.extend_from_slice(input);
    }
    let found = sequences(&journal);
    let knows_salt = input.windows(salt.len()).any(|window| window == salt);
    assert!(
        knows_salt || found.first() == Some(&1) && found.contains(&2),
        "damage hides a record: {found:?}"
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwork_core::module::testing::Draw;

    #[test]
    fn no_input_causes_a_panic_or_hides_a_record() {
        let mut record = Record::default();
        record.begin(7, b"some salt"[..8].try_into().unwrap(), 6);
        for value in [None, Some(&b"value"[..]), Some(&[9; COMPRESSED_BYTES_MIN][..])] {
            record.add(1, (b"key", value)).unwrap();
        }
        let valid = record.finish().to_vec();

        for seed in 0..2000 {
            let mut draw = Draw::from_seed(seed);
            let mut input = valid[if draw.one_in(2) { 0 } else { HEAD_BYTES + 8 }..].to_vec();
            let at = draw.below(input.len() as u64) as usize;
            input[at] = draw.below(256) as u8;
            fuzz_journal(&input[..input.len() - draw.below(3) as usize]);
        }
    }
}
