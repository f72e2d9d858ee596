//! What MessagePack cannot say about a value follows it as notes. Earlier releases stop reading before them.
//!
//! A note is a letter that says what it is about, and a MessagePack text.

use super::tokens::{NAMED_PREFIX, Token, skip_value, take_token};

/// What a note is about.
#[derive(Clone, Copy)]
#[repr(u8)]
#[non_exhaustive]
pub enum Note {
    /// The name of the value's type, for error messages.
    Type = b't',
    /// The method that has returned it.
    Method = b'm',
    /// The type of the id under which it is stored.
    IdType = b'i',
    /// A hash of the names of the fields and variants, if it has only their positions.
    Positions = b'p',
    /// A letter for each block of 16 bytes, which says whether that is a number.
    Wide = b'w',
}

/// What a block of 16 bytes is.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Wide {
    Unsigned = b'u',
    Signed = b'i',
    Bytes = b'b',
}

impl Wide {
    pub(super) const BYTES: usize = 16;
}

impl Note {
    /// Adds this note to an encoded value. One that is written as JSON takes no notes.
    pub fn add(self, encoded: &mut Vec<u8>, text: &str) {
        // `()` has no bytes, unless it has a note.
        if encoded.is_empty() {
            encoded.extend_from_slice(NAMED_PREFIX);
            encoded.push(rmp::Marker::Null.to_u8());
        }

        if encoded.starts_with(NAMED_PREFIX) {
            encoded.push(self as u8);
            let _ = rmp::encode::write_str(encoded, text); // a vector takes all bytes
        }
    }

    /// The text of this note, if the value has it.
    pub fn of(self, encoded: &[u8]) -> Option<&str> {
        let mut rest = encoded.strip_prefix(NAMED_PREFIX)?;
        skip_value(|| take_token(&mut rest))?;

        loop {
            let letter = *rest.split_off_first()?;
            let Token::Text(text) = take_token(&mut rest)? else { return None };
            if letter == self as u8 {
                return str::from_utf8(text).ok();
            }
        }
    }
}

pub(super) fn add_wide(encoded: &mut Vec<u8>, blocks: &[Wide]) {
    if blocks.iter().any(|block| *block != Wide::Bytes) {
        Note::Wide.add(encoded, &String::from_iter(blocks.iter().map(|block| char::from(*block as u8))));
    }
}

/// The blocks of 16 bytes in an encoded value, in their order.
fn wide_blocks(encoded: &[u8]) -> Vec<&[u8]> {
    let mut rest = encoded.strip_prefix(NAMED_PREFIX).unwrap_or_default();
    let mut blocks = Vec::new();
    skip_value(|| {
        take_token(&mut rest).inspect(|token| {
            if let Token::Bytes(block) = token
                && block.len() == Wide::BYTES
            {
                blocks.push(*block);
            }
        })
    });
    blocks
}

/// Gives a value that was put together from parts of `sources` their notes about numbers of 128 bits.
pub fn inherit_wide_notes(encoded: &mut Vec<u8>, sources: &[&[u8]]) {
    let unknown = char::from(Wide::Bytes as u8);
    let mut kinds = std::collections::BTreeMap::new();
    for source in sources {
        let noted = Note::Wide.of(source).unwrap_or_default().chars().chain(std::iter::repeat(unknown));
        for (block, kind) in wide_blocks(source).into_iter().zip(noted) {
            let known = kinds.entry(block).or_insert(kind);
            if *known != kind {
                *known = unknown;
            }
        }
    }

    let note =
        String::from_iter(wide_blocks(encoded).iter().map(|block| *kinds.get(block).unwrap_or(&unknown)));
    if note.contains(|kind| kind != unknown) {
        Note::Wide.add(encoded, &note);
    }
}
