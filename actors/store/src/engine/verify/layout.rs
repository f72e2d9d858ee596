//! Reads the engine's own files about a keyspace: which version `current` names, and which tables that version lists,
//! with their checksums. This module refuses files that it cannot parse or whose checksum is wrong.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use xxhash_rust::xxh3::xxh3_128;

/// Length of the engine's `current` file: number of a version, checksum of its file (16 bytes), kind of checksum.
const CURRENT_BYTES: usize = 25;
/// Length of the trailer of a version file and of a table: magic bytes, version, kind of checksum, checksum of the
/// table of contents (16 bytes), position and length of the table of contents.
const TRAILER_BYTES: usize = 38;
/// A table has a few sections.
const CONTENTS_BYTES_MAX: u64 = 64 * 1024;

/// Why the layout of a keyspace cannot be read.
pub(super) enum Unknown {
    Damaged(PathBuf, String),
    Io(PathBuf, io::Error),
}

/// The content of `current` and of the version file that it names.
pub(crate) struct Layout {
    pub(crate) version: u64,
    /// The newest run comes first.
    pub(crate) runs: Vec<Run>,
}

/// The numbers and checksums of tables whose keys do not overlap, in the order of these keys.
type Run = Vec<(u64, u128)>;

impl Layout {
    pub(crate) fn tables(&self) -> impl Iterator<Item = (u64, u128)> {
        self.runs.iter().flatten().copied()
    }

    /// The list of a damaged tree. If `current` cannot be read, the newest version file takes its place.
    pub(crate) fn of_damaged(folder: &Path) -> Option<Self> {
        match Self::read(folder) {
            Ok(layout) => Some(layout),
            Err(Unknown::Damaged(path, _) | Unknown::Io(path, _)) if path.ends_with("current") => {
                let version_of =
                    |entry: fs::DirEntry| entry.file_name().to_str()?.strip_prefix('v')?.parse().ok();
                let version: u64 = fs::read_dir(folder).ok()?.flatten().filter_map(version_of).max()?;
                let runs = listed_tables(&fs::read(folder.join(format!("v{version}"))).ok()?)?;
                Some(Self { version, runs })
            }
            Err(_) => None,
        }
    }

    pub(super) fn read(folder: &Path) -> Result<Self, Unknown> {
        let current_path = folder.join("current");
        let current = fs::read(&current_path).map_err(|error| Unknown::Io(current_path.clone(), error))?;

        let mut fields = Cursor(&current);
        let (Some(version), Some(checksum), Some(0), CURRENT_BYTES) =
            (fields.u64(), fields.u128(), fields.u8(), current.len())
        else {
            return Err(Unknown::Damaged(current_path, "is damaged: it names no version".to_owned()));
        };

        let version_path = folder.join(format!("v{version}"));
        let bytes = match fs::read(&version_path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let what =
                    format!("names {}, which is missing: one of them is damaged", version_path.display());
                return Err(Unknown::Damaged(current_path, what));
            }
            Err(error) => return Err(Unknown::Io(version_path, error)),
        };

        if xxh3_128(&bytes) != checksum {
            let current = current_path.display();
            let what = format!("does not have the checksum that {current} names: one of them is damaged");
            return Err(Unknown::Damaged(version_path, what));
        }

        match listed_tables(&bytes) {
            Some(runs) => Ok(Self { version, runs }),
            None => {
                Err(Unknown::Damaged(version_path, "is damaged: its list of tables is unreadable".into()))
            }
        }
    }
}

/// The tables that a version file lists; `None` if it is not a version file. The file is an archive of named sections
/// with a table of contents near its end.
fn listed_tables(bytes: &[u8]) -> Option<Vec<Run>> {
    let (start, _) = contents(bytes.get(bytes.len().checked_sub(TRAILER_BYTES)?..)?)?;
    let mut contents = Cursor(bytes.get(usize::try_from(start).ok()?..)?);
    if contents.take(4)? != b"TOC!" {
        return None;
    }
    for _ in 0..contents.u32()? {
        let start = usize::try_from(contents.u64()?).ok()?;
        let length = usize::try_from(contents.u64()?).ok()?;
        let name_length = usize::from(contents.u16()?);
        if contents.take(name_length)? == b"tables" {
            return tables(Cursor(bytes.get(start..start.checked_add(length)?)?));
        }
    }
    None
}

/// Position and length of the table of contents, from the trailer of an archive.
fn contents(trailer: &[u8]) -> Option<(u64, u64)> {
    let mut trailer = Cursor(trailer);
    if trailer.take(4)? != b"SFA!" {
        return None;
    }
    trailer.take(1 + 1 + 16)?;
    Some((trailer.u64()?, trailer.u64()?))
}

/// Whether a table ends with its table of contents. The engine allocates what that says before it checks it.
pub(crate) fn has_end(table: &Path) -> io::Result<bool> {
    let file = File::open(table)?;
    let length = file.metadata()?.len();
    let Some(end) = length.checked_sub(TRAILER_BYTES as u64) else { return Ok(false) };
    let mut trailer = [0; TRAILER_BYTES];
    file.read_exact_at(&mut trailer, end)?;

    let fits = |(start, length): &(u64, u64)| {
        start.checked_add(*length) == Some(end) && *length <= CONTENTS_BYTES_MAX
    };
    let Some((start, length)) = contents(&trailer).filter(fits) else { return Ok(false) };
    let mut contents = vec![0; length as usize];
    file.read_exact_at(&mut contents, start)?;
    Ok(trailer[6..22] == xxh3_128(&contents).to_le_bytes())
}

/// Parses the section: levels contain runs, and runs contain tables.
fn tables(mut section: Cursor<'_>) -> Option<Vec<Run>> {
    let mut runs = Vec::new();
    for _ in 0..section.u8()? {
        for _ in 0..section.u8()? {
            let mut run = Vec::new();
            for _ in 0..section.u32()? {
                let number = section.u64()?;
                if section.u8()? != 0 {
                    return None; // another kind of checksum
                }
                run.push((number, section.u128()?));
                section.u64()?; // sequence number
            }
            runs.push(run);
        }
    }
    section.0.is_empty().then_some(runs)
}

/// Reads little-endian numbers from a slice; `None` at its end.
struct Cursor<'a>(&'a [u8]);

impl<'a> Cursor<'a> {
    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(taken)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.first_chunk().copied()
    }

    fn u8(&mut self) -> Option<u8> {
        self.array().map(u8::from_le_bytes)
    }

    fn u16(&mut self) -> Option<u16> {
        self.array().map(u16::from_le_bytes)
    }

    fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }

    fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    fn u128(&mut self) -> Option<u128> {
        self.array().map(u128::from_le_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_version_files_are_read() {
        assert_eq!(listed_tables(b""), None);
        assert_eq!(listed_tables(&[7; 100]), None);
        let mut file = vec![1, 1, 2, 0, 0, 0];
        for table in [3u64, 9] {
            file.extend_from_slice(&table.to_le_bytes());
            file.push(0);
            file.extend_from_slice(&u128::from(table * 5).to_le_bytes());
            file.extend_from_slice(&[0; 8]);
        }
        let length = file.len() as u64;
        let contents_at = length;
        file.extend_from_slice(b"TOC!\x01\0\0\0");
        file.extend_from_slice(&0u64.to_le_bytes());
        file.extend_from_slice(&length.to_le_bytes());
        file.extend_from_slice(b"\x06\0tables");
        let checksum = xxh3_128(&file[contents_at as usize..]);
        file.extend_from_slice(b"SFA!\x01\0");
        file.extend_from_slice(&checksum.to_le_bytes());
        file.extend_from_slice(&contents_at.to_le_bytes());
        file.extend_from_slice(&32u64.to_le_bytes());
        assert_eq!(listed_tables(&file).unwrap().concat(), [(3, 15), (9, 45)]);
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("archive");
        for (content, whole) in [(&file[..], true), (&file[1..], false), (&file[..20], false), (b"", false)] {
            fs::write(&path, content).unwrap();
            assert_eq!(has_end(&path).unwrap(), whole, "{} bytes", content.len());
        }
        file[2] = 3;
        assert_eq!(listed_tables(&file), None, "more tables than there is room for");
        file[2] = 1;
        assert_eq!(listed_tables(&file), None, "bytes left over");
    }
}
