//! Finds the end of the complete batches in one of the engine's own journals `N.jnl`, which releases up to 0.1.1 write.
//! After a power loss any page that was not synced may be missing, even if later pages are there. The engine refuses
//! some kinds of such damage and cuts others, so the journal is cut before the engine reads it.
//!
//! A batch has a start (tag, number of entries, sequence number), its entries, and an end (tag, checksum of the
//! entries, magic bytes). An entry is an item (tag, kind, compression, keyspace, lengths, key, value) or a note that a
//! keyspace was cleared. Numbers are little-endian. The last batch is followed by zeros, because a journal is allocated
//! with its maximum length.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use xxhash_rust::xxh3::Xxh3;

pub(super) const EXTENSION: &str = "jnl";
const START: u8 = 1;
const ITEM: u8 = 2;
const END: u8 = 3;
const CLEAR: u8 = 4;
const END_MAGIC: &[u8; 4] = b"FJL\x03";
const CHUNK_BYTES: usize = 256 * 1024;

/// The usable part of a journal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Front {
    /// Its length, which ends after a complete batch.
    pub(super) bytes: u64,
    /// Whether anything other than zeros follows.
    pub(super) torn: bool,
}

impl Front {
    pub(super) fn of(mut journal: impl Read + Seek) -> io::Result<Self> {
        journal.seek(SeekFrom::Start(0))?;
        let mut batches = Batches {
            source: BufReader::with_capacity(CHUNK_BYTES, &mut journal),
            position: 0,
            checksum: Xxh3::new(),
        };

        let mut bytes = 0;
        while batches.pass_one()? {
            bytes = batches.position;
        }

        journal.seek(SeekFrom::Start(bytes))?;
        Ok(Self { bytes, torn: !is_zeros(BufReader::with_capacity(CHUNK_BYTES, journal))? })
    }
}

/// The files `NUMBER.extension` of a directory, in the order of their numbers.
pub(super) fn numbered_files(directory: &Path, extension: &str) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut numbered = Vec::new();
    for entry in directory.read_dir()? {
        let path = entry?.path();
        let stem = path.file_stem().filter(|_| path.extension().is_some_and(|found| found == extension));
        if let Some(number) = stem.and_then(|stem| number_in(stem.to_str()?)).filter(|_| !path.is_dir()) {
            numbered.push((number, path));
        }
    }
    numbered.sort();
    Ok(numbered)
}

pub(super) fn is_zeros(mut rest: impl BufRead) -> io::Result<bool> {
    loop {
        let chunk = rest.fill_buf()?;
        if chunk.is_empty() {
            return Ok(true);
        }
        // Without an early exit, many bytes are compared at once.
        if chunk.iter().fold(0, |all, byte| all | byte) != 0 {
            return Ok(false);
        }
        let length = chunk.len();
        rest.consume(length);
    }
}

struct Batches<R> {
    source: R,
    position: u64,
    /// The checksum of all bytes since the last reset.
    checksum: Xxh3,
}

impl<R: BufRead> Batches<R> {
    /// Skips the next batch. Returns false if there is none, or if it is not complete.
    fn pass_one(&mut self) -> io::Result<bool> {
        match self.pass_whole() {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(false),
            result => result,
        }
    }

    fn pass_whole(&mut self) -> io::Result<bool> {
        if self.u8()? != START {
            return Ok(false);
        }

        let entries = u32::from_le_bytes(self.array()?);
        self.pass(8)?;

        self.checksum.reset();
        for _ in 0..entries {
            match self.u8()? {
                ITEM => {
                    self.pass(1 + 1 + 8)?;
                    let key_bytes = u16::from_le_bytes(self.array()?);
                    self.pass(4)?;
                    let value_bytes = u32::from_le_bytes(self.array()?);
                    self.pass(u64::from(key_bytes) + u64::from(value_bytes))?;
                }
                CLEAR => self.pass(8)?,
                _ => return Ok(false),
            }
        }

        // Taken here, because reading the end of the batch also updates the checksum.
        let checksum = self.checksum.digest();
        Ok(self.u8()? == END && u64::from_le_bytes(self.array()?) == checksum && self.array()? == *END_MAGIC)
    }

    fn u8(&mut self) -> io::Result<u8> {
        self.array().map(|[byte]| byte)
    }

    fn array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.source.read_exact(&mut bytes)?;
        self.checksum.update(&bytes);
        self.position += N as u64;
        Ok(bytes)
    }

    /// Skips bytes without storing them, because a damaged length may have any value.
    fn pass(&mut self, mut count: u64) -> io::Result<()> {
        while count > 0 {
            let chunk = self.source.fill_buf()?;
            if chunk.is_empty() {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            let length = chunk.len().min(usize::try_from(count).unwrap_or(usize::MAX));
            self.checksum.update(&chunk[..length]);
            self.source.consume(length);
            self.position += length as u64;
            count -= length as u64;
        }
        Ok(())
    }
}

/// The number in a name that the store has made. Names such as `007` are of other programs.
pub(super) fn number_in(name: &str) -> Option<u64> {
    name.parse().ok().filter(|number: &u64| number.to_string() == name)
}
