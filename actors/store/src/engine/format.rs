//! The file `version`, which names the format of a store.

use ringwork_platform::randomness::Randomness;
use std::fs::{self, File};
use std::io;
use std::path::Path;

const FILE: &str = "version";
const PREFIX: &str = "ringwork store";
const VERSION: u32 = 3;
/// Up to release 0.1.1 the store was a database of fjall, which has the same tables.
const FJALL: &[u8] = b"FJL\x03";
pub(super) const SECOND: &[u8] = b"ringwork store 2\n";

/// Random bytes in each record of a journal. A search behind damage finds records by them. Clients do not know them,
/// so they cannot store a value that passes for a record.
pub(super) type Salt = [u8; 8];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Format {
    Missing,
    Damaged,
    Fjall,
    /// The names of the keyspaces are in a tree of their own.
    Second,
    Current(Salt),
    Later,
}

/// The checksum keeps damage from passing for another version.
pub(super) fn line(text: &str) -> String {
    format!("{text} {:08x}\n", crc32fast::hash(text.as_bytes()))
}

/// The text of such a line, if its checksum is right.
pub(super) fn text_of(content: &str) -> Option<&str> {
    content.rsplit_once(' ').map(|(text, _)| text).filter(|text| line(text) == content)
}

impl Format {
    pub(super) fn read(store: &Path) -> io::Result<Self> {
        match fs::read(store.join(FILE)) {
            Ok(content) => Ok(Self::parse(&content).unwrap_or(Self::Damaged)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::Missing),
            Err(error) if super::verify::is_damage(&error) => Ok(Self::Damaged),
            Err(error) => Err(error),
        }
    }

    fn parse(content: &[u8]) -> Option<Self> {
        match content {
            FJALL => return Some(Self::Fjall),
            SECOND => return Some(Self::Second),
            _ => {}
        }

        let text = text_of(std::str::from_utf8(content).ok()?)?;
        let mut words = text.strip_prefix(PREFIX)?.split_whitespace();
        if words.next()?.parse::<u32>().ok()? > VERSION {
            return Some(Self::Later);
        }
        Some(Self::Current(u64::from_str_radix(words.next()?, 16).ok()?.to_be_bytes()))
    }

    pub(super) fn salt(self) -> Option<Salt> {
        if let Self::Current(salt) = self { Some(salt) } else { None }
    }
}

pub(super) fn new_salt() -> io::Result<Salt> {
    Randomness::system().bytes()
}

pub(super) fn write_current(store: &Path, salt: Salt) -> io::Result<()> {
    write(store, line(&format!("{PREFIX} {VERSION} {:016x}", u64::from_be_bytes(salt))).as_bytes())
}

pub(super) fn write(store: &Path, content: &[u8]) -> io::Result<()> {
    let next = store.join("version.next");
    fs::write(&next, content)?;
    File::open(&next)?.sync_all()?;

    fs::rename(next, store.join(FILE))?;
    File::open(store)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_flipped_bit_gives_another_version() {
        let whole = line("ringwork store 3 00000000000000ff").into_bytes();
        assert_eq!(Format::parse(&whole), Some(Format::Current(255u64.to_be_bytes())));
        assert_eq!(Format::parse(line("ringwork store 4").as_bytes()), Some(Format::Later));

        for bit in 0..8 * whole.len() {
            let mut flipped = whole.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Format::parse(&flipped), None, "bit {bit}");
        }
    }
}
