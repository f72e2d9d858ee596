//! The encoding of bodies: bincode 2 with variable-length integers. No other file depends on it, so another encoding
//! would only change this file and the versions. Limits are enabled, and trailing bytes are an error: otherwise a
//! shorter old format could be read as a newer one without notice.

use super::WireError;
use crate::limits::{DECODED_BYTES_MAX, MESSAGE_BYTES_MAX};
use bincode::config::{Configuration, Limit, LittleEndian, Varint};
use bincode::de::{BorrowDecode, BorrowDecoder};
use bincode::enc::write::Writer;
use bincode::error::{DecodeError, EncodeError};
use bincode::serde::BorrowCompat;
use serde::Serialize;
use serde::de::DeserializeOwned;

const CONFIG: Configuration<LittleEndian, Varint, Limit<MESSAGE_BYTES_MAX>> =
    bincode::config::standard().with_limit::<MESSAGE_BYTES_MAX>();
/// Input up to this length may claim only [`DECODED_BYTES_MAX`], because a length in it is allocated before the missing
/// bytes are noticed. bincode counts numbers with their full width of up to 16 bytes, however short their encoding is.
const SMALL_BYTES_MAX: usize = DECODED_BYTES_MAX / 16;

/// Encodes a value.
pub fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, WireError> {
    let mut bytes = Vec::new();
    encode_into(value, &mut bytes)?;
    Ok(bytes)
}

/// Appends the encoded value. On an error `out` may have got a part.
pub fn encode_into<T: Serialize + ?Sized>(value: &T, out: &mut Vec<u8>) -> Result<(), WireError> {
    let before = out.len();
    bincode::serde::encode_into_writer(value, Appender(out), CONFIG).map_err(unwritable)?;
    let written = out.len() - before;
    if written > MESSAGE_BYTES_MAX {
        return Err(WireError::TooLarge { limit: MESSAGE_BYTES_MAX, found: written });
    }
    Ok(())
}

/// Cheaper than the codec's own writer, which counts bytes and converts errors.
struct Appender<'a>(&'a mut Vec<u8>);

impl Writer for Appender<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

/// Encodes a value and passes it to `take` in pieces, for callers that need to see all bytes but not to keep them. On
/// an error `take` may have got a part.
pub fn encode_in_pieces<T: Serialize + ?Sized>(
    value: &T,
    take: &mut dyn FnMut(&[u8]),
) -> Result<(), WireError> {
    let mut pieces = Pieces { take, gathered: [0; PIECE_BYTES], filled: 0, written: 0 };
    bincode::serde::encode_into_writer(value, &mut pieces, CONFIG).map_err(unwritable)?;
    pieces.hand_over();
    match pieces.written {
        found if found > MESSAGE_BYTES_MAX => Err(WireError::TooLarge { limit: MESSAGE_BYTES_MAX, found }),
        _ => Ok(()),
    }
}

/// Size of the pieces. The codec writes single bytes, so they are collected first.
const PIECE_BYTES: usize = 1024;

struct Pieces<'a> {
    take: &'a mut dyn FnMut(&[u8]),
    gathered: [u8; PIECE_BYTES],
    filled: usize,
    written: usize,
}

impl Pieces<'_> {
    fn hand_over(&mut self) {
        (self.take)(self.gathered.get(..self.filled).unwrap_or_default());
        self.filled = 0;
    }
}

impl Writer for Pieces<'_> {
    fn write(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        self.written += bytes.len();
        // Ids are written byte by byte.
        if let ([byte], Some(place)) = (bytes, self.gathered.get_mut(self.filled)) {
            *place = *byte;
            self.filled += 1;
            return Ok(());
        }

        if bytes.len() > PIECE_BYTES - self.filled {
            self.hand_over();
        }
        match self.gathered.get_mut(self.filled..self.filled + bytes.len()) {
            Some(place) => {
                place.copy_from_slice(bytes);
                self.filled += bytes.len();
            }
            None => (self.take)(bytes),
        }
        Ok(())
    }
}

/// Decodes a value, which must take up all bytes.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, WireError> {
    let (value, read) = decode_front(bytes)?;
    if read != bytes.len() {
        return Err(WireError::Length { expected: read, found: bytes.len() });
    }
    Ok(value)
}

/// Decodes a value from the start of the input. Returns it with the number of bytes read.
pub fn decode_front<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, usize), WireError> {
    if bytes.len() > MESSAGE_BYTES_MAX {
        return Err(WireError::TooLarge { limit: MESSAGE_BYTES_MAX, found: bytes.len() });
    }

    // Decodes by borrowing, so that types which accept borrowed bytes need no copy.
    let bytes_max = if bytes.len() <= SMALL_BYTES_MAX { DECODED_BYTES_MAX } else { MESSAGE_BYTES_MAX };
    match bincode::borrow_decode_from_slice_with_context(bytes, CONFIG, bytes_max) {
        Ok((WithinLimit(value), read)) => Ok((value, read)),
        Err(error) => Err(unreadable(error)),
    }
}

/// A value that may claim as many bytes as the decoder's context says. bincode's own limit is a part of the decoder's
/// type, so with two of them the decoding of every type would be compiled twice.
struct WithinLimit<T>(T);

impl<'de, T: DeserializeOwned> BorrowDecode<'de, usize> for WithinLimit<T> {
    fn borrow_decode<D: BorrowDecoder<'de, Context = usize>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let withheld_bytes = MESSAGE_BYTES_MAX - *decoder.context();
        decoder.claim_bytes_read(withheld_bytes)?;
        BorrowCompat::borrow_decode(decoder).map(|BorrowCompat(value)| Self(value))
    }
}

#[cold]
fn unreadable(error: DecodeError) -> WireError {
    WireError::Body(error.to_string())
}

#[cold]
fn unwritable(error: EncodeError) -> WireError {
    WireError::Body(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_left_over_are_an_error() {
        let mut bytes = encode(&7u32).unwrap();
        bytes.push(0);
        assert!(matches!(decode::<u32>(&bytes), Err(WireError::Length { .. })));
    }

    #[test]
    fn a_claimed_length_beyond_the_bytes_is_refused_before_it_is_allocated() {
        let mut bytes = vec![253]; // an eight-byte length follows
        bytes.extend_from_slice(&(1u64 << 62).to_le_bytes());
        assert!(decode::<Vec<u8>>(&bytes).is_err());
        assert!(decode::<String>(&bytes).is_err());
        assert!(decode::<Vec<u64>>(&bytes).is_err());
    }

    #[test]
    fn a_few_bytes_cannot_claim_what_only_a_large_message_may() {
        let claiming = |claimed: usize, length: usize| {
            let mut bytes = vec![252]; // a four-byte length follows
            bytes.extend_from_slice(&(claimed as u32).to_le_bytes());
            bytes.resize(length, 0);
            decode_front::<String>(&bytes).unwrap_err().to_string()
        };
        let (small, large) =
            (claiming(DECODED_BYTES_MAX + 1, 100), claiming(DECODED_BYTES_MAX + 1, 1 << 20 | 1));
        assert!(small.contains("LimitExceeded") && !large.contains("LimitExceeded"), "{small}; {large}");
        assert!(claiming(MESSAGE_BYTES_MAX + 1, 1 << 20 | 1).contains("LimitExceeded"));
    }

    #[test]
    fn pieces_are_the_bytes_of_the_whole() {
        let long = |length: usize| "x".repeat(length);
        for length in [0, 1, PIECE_BYTES - 9, PIECE_BYTES - 8, PIECE_BYTES, PIECE_BYTES + 1, 5 * PIECE_BYTES]
        {
            let value = (7u64, long(length), vec![[3u8; 16]; length], Some(long(3)), u64::MAX);
            let (mut bytes, mut most) = (Vec::new(), 0);
            let mut take = |piece: &[u8]| {
                bytes.extend_from_slice(piece);
                most = most.max(piece.len());
            };
            encode_in_pieces(&value, &mut take).unwrap();
            assert_eq!(bytes, encode(&value).unwrap(), "{length}");
            assert!(most <= PIECE_BYTES.max(length));
        }
        let large = vec![0u8; MESSAGE_BYTES_MAX + 1];
        assert!(matches!(encode_in_pieces(&large, &mut |_| ()), Err(WireError::TooLarge { .. })));
    }

    #[test]
    fn what_is_over_the_limit_is_neither_written_nor_read() {
        let large = vec![0u8; MESSAGE_BYTES_MAX + 1];
        assert!(encode(&large).is_err());
        assert!(matches!(decode::<Vec<u8>>(&large), Err(WireError::TooLarge { .. })));
    }
}
