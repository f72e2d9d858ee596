//! The binary format of files and messages. This module defines the envelope, and which input is refused. Only
//! [`codec`] knows the encoding of the body. Sockets and file names are not known here.
//!
//! An envelope consists of: magic "RW" (2 bytes), kind (2), version (2), body length (4), CRC-32 of all that and the
//! body (4), body. All numbers are big-endian. bincode cannot extend a struct compatibly, so every change of a body is
//! a new version, and readers keep support for the older versions that they still need.

pub mod blob;
pub mod codec;
pub mod frame;
pub mod handshake;
pub(crate) mod naming;
pub mod parts;
pub(crate) mod versioned;

pub use versioned::Earlier;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// A value that is sent or stored in the format `VERSION`.
pub trait Wire: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// The version of this type's format, beginning with 1. Every change of the format needs a new number.
    const VERSION: u16 = 1;
    /// The type of the previous version, so that its rows, backups and requests can still be read.
    const EARLIER: Option<Earlier<Self>> = None;
}

macro_rules! plain {
    ($($value:ty),+) => {$(
        /// A plain value as a reply. Its format never changes.
        impl Wire for $value {}
    )+};
}

plain!((), bool, u32, u64, i64, String);

/// For replies of modules that can be empty.
impl<T: Wire> Wire for Option<T> {
    const VERSION: u16 = T::VERSION;
    const EARLIER: Option<Earlier<Self>> =
        Earlier::around::<T>(versioned::decode_option, versioned::encode_option);
}

/// The content of an envelope. The numbers must never change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u16)]
pub enum Kind {
    /// The node's identity file.
    Identity = 1,
    /// The ring file.
    Ring = 2,
    /// A record of the state of the store's files. No longer written.
    Audit = 3,
    /// The metadata file.
    Metadata = 4,
    /// The file with the format version of a data directory.
    Directory = 5,
}

/// Invalid input. Nothing was decoded.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WireError {
    /// The length differs from the one in the header.
    #[error("{found} bytes where {expected} were announced")]
    Length {
        /// According to the header, including the header itself.
        expected: usize,
        /// The actual length.
        found: usize,
    },
    /// The input does not begin like an envelope of this kind.
    #[error("not a ringwork envelope of the expected kind")]
    Kind,
    /// The checksum does not match.
    #[error("checksum mismatch: the bytes were changed after they were written")]
    Checksum,
    /// A version that this release does not know.
    #[error("version {0} is not known to this release: a later one wrote it")]
    Version(u16),
    /// The length exceeds the limit. Nothing was allocated.
    #[error("{found} bytes, at most {limit} are allowed")]
    TooLarge {
        /// The limit.
        limit: usize,
        /// The length that was announced.
        found: usize,
    },
    /// The body does not decode.
    #[error("undecodable: {0}")]
    Body(String),
}

const MAGIC: [u8; 2] = *b"RW";
/// Size of the header of an envelope.
const HEADER_BYTES: usize = 14;
/// Offset of the checksum within the header. It covers everything before it and the body.
const CHECKSUM_AT: usize = 10;

/// Writes an envelope with `value` by passing it to `take` in pieces. The value is encoded twice, first for length and
/// checksum, but is never in memory as a whole, since a cluster state can take megabytes. On an error `take` may have
/// got a part.
pub fn seal_in_pieces<T: Serialize>(
    kind: Kind,
    version: u16,
    value: &T,
    take: &mut dyn FnMut(&[u8]),
) -> Result<(), WireError> {
    let mut body = crc32fast::Hasher::new();
    let mut body_bytes = 0usize;
    codec::encode_in_pieces(value, &mut |piece| {
        body.update(piece);
        body_bytes += piece.len();
    })?;

    let mut header = [0; HEADER_BYTES];
    header[..2].copy_from_slice(&MAGIC);
    header[2..4].copy_from_slice(&(kind as u16).to_be_bytes());
    header[4..6].copy_from_slice(&version.to_be_bytes());
    header[6..CHECKSUM_AT].copy_from_slice(&(body_bytes as u32).to_be_bytes());
    let checksum = checksum(&header[..CHECKSUM_AT], &body);
    header[CHECKSUM_AT..].copy_from_slice(&checksum.to_be_bytes());

    take(&header);
    codec::encode_in_pieces(value, take)
}

/// Verifies an envelope of `kind` and returns its version and body. The body is not decoded.
pub fn open(kind: Kind, bytes: &[u8]) -> Result<(u16, &[u8]), WireError> {
    let (Some(header), Some(body)) = (bytes.get(..HEADER_BYTES), bytes.get(HEADER_BYTES..)) else {
        return Err(WireError::Length { expected: HEADER_BYTES, found: bytes.len() });
    };
    let number = |at: usize| u16::from_be_bytes([header[at], header[at + 1]]);
    let long = |at: usize| u32::from_be_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]);
    if header[..2] != MAGIC || number(2) != kind as u16 {
        return Err(WireError::Kind);
    }
    let announced = long(6) as usize;
    if announced != body.len() {
        return Err(WireError::Length { expected: HEADER_BYTES + announced, found: bytes.len() });
    }
    let mut found = crc32fast::Hasher::new();
    found.update(body);
    if long(CHECKSUM_AT) != checksum(&header[..CHECKSUM_AT], &found) {
        return Err(WireError::Checksum);
    }
    Ok((number(4), body))
}

/// The checksum of the header followed by the body.
fn checksum(header: &[u8], body: &crc32fast::Hasher) -> u32 {
    let mut whole = crc32fast::Hasher::new();
    whole.update(header);
    whole.combine(body);
    whole.finalize()
}

/// Encodes a value for a store: one byte for the version, then the body. It has no checksum, because storage engines
/// check their own blocks.
pub fn stored<T: Wire>(value: &T) -> Result<Vec<u8>, WireError> {
    // Most values are small, and growing from one byte would copy them five times.
    let mut bytes = Vec::with_capacity(128);
    bytes.push(0);
    bytes[0] = versioned::encode_body(value, &mut bytes)? as u8;
    Ok(bytes)
}

/// Decodes the output of [`stored`]. A version that `T` does not know is refused.
pub fn from_stored<T: Wire>(bytes: &[u8]) -> Result<T, WireError> {
    match bytes.split_first() {
        Some((version, body)) => versioned::decode_body(u16::from(*version), body),
        None => Err(WireError::Length { expected: 1, found: 0 }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn seal<T: Serialize>(kind: Kind, version: u16, value: &T) -> Result<Vec<u8>, WireError> {
        let mut bytes = Vec::new();
        seal_in_pieces(kind, version, value, &mut |piece| bytes.extend_from_slice(piece))?;
        Ok(bytes)
    }

    #[test]
    fn an_envelope_opens_to_what_was_sealed() {
        let bytes = seal(Kind::Ring, 3, &("text".to_owned(), 7u64)).unwrap();
        let (version, body) = open(Kind::Ring, &bytes).unwrap();
        assert_eq!(version, 3);
        assert_eq!(codec::decode::<(String, u64)>(body).unwrap(), ("text".to_owned(), 7));
        assert_eq!(open(Kind::Identity, &bytes), Err(WireError::Kind));
    }

    #[test]
    fn the_layout_on_disk_does_not_change() {
        let bytes = seal(Kind::Identity, 1, &(1u8, "ab".to_owned())).unwrap();
        assert_eq!(bytes, [0x52, 0x57, 0, 1, 0, 1, 0, 0, 0, 4, 0x24, 0x30, 0xc3, 0x04, 1, 2, b'a', b'b']);
    }

    #[test]
    fn every_flipped_bit_and_every_cut_is_noticed() {
        let bytes = seal(Kind::Ring, 1, &vec![5u32; 20]).unwrap();
        for at in 0..bytes.len() {
            for bit in 0..8 {
                let mut damaged = bytes.clone();
                damaged[at] ^= 1 << bit;
                assert!(open(Kind::Ring, &damaged).is_err(), "byte {at}, bit {bit}");
            }
            assert!(open(Kind::Ring, &bytes[..at]).is_err(), "cut at {at}");
        }
    }

    proptest! {
        #[test]
        fn any_bytes_are_refused_or_opened_but_never_panic(bytes: Vec<u8>) {
            let _ = open(Kind::Ring, &bytes);
            let _ = codec::decode::<Vec<(String, Option<u64>)>>(&bytes);
        }
    }
}
