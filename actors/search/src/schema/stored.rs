//! The form in which the metadata has a schema: its XML, or, if that is too large, a mark and the XML compressed with
//! deflate. The second form needs the cluster feature `large-schemas`.

use super::SchemaError;
use crate::limits::{SCHEMA_BYTES_MAX, SCHEMA_TEXT_BYTES_MAX};
use flate2::Compression;
use flate2::bufread::{DeflateDecoder, DeflateEncoder};
use std::io::Read;

/// No XML begins with a NUL.
const DEFLATED: &[u8] = b"\0deflate\0";

/// The stored form of a schema; an error if it is too large.
pub fn packed(text: &str) -> Result<Vec<u8>, SchemaError> {
    if text.len() <= SCHEMA_BYTES_MAX {
        return Ok(text.into());
    }
    check_size(text)?;

    let mut stored = DEFLATED.to_vec();
    let deflated = DeflateEncoder::new(text.as_bytes(), Compression::default()).read_to_end(&mut stored);
    deflated.map_err(|error| SchemaError(format!("the schema cannot be compressed: {error}")))?;
    match stored.len() {
        0..=SCHEMA_BYTES_MAX => Ok(stored),
        bytes => Err(SchemaError(format!(
            "the schema has {bytes} bytes when it is compressed, at most {SCHEMA_BYTES_MAX} are allowed"
        ))),
    }
}

pub(crate) fn unpacked(stored: &[u8]) -> Result<String, SchemaError> {
    let Some(deflated) = stored.strip_prefix(DEFLATED) else {
        return Ok(String::from_utf8_lossy(stored).into_owned());
    };

    let mut text = String::new();
    let inflated =
        DeflateDecoder::new(deflated).take(SCHEMA_TEXT_BYTES_MAX as u64 + 1).read_to_string(&mut text);
    inflated.map_err(|error| SchemaError(format!("the stored schema cannot be read: {error}")))?;
    check_size(&text).map(|()| text)
}

pub(super) fn check_size(text: &str) -> Result<(), SchemaError> {
    match text.len() {
        0..=SCHEMA_TEXT_BYTES_MAX => Ok(()),
        bytes => Err(SchemaError(format!(
            "the schema has {bytes} bytes, at most {SCHEMA_TEXT_BYTES_MAX} are allowed"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use siphasher::sip::SipHasher13;

    #[test]
    fn a_large_schema_is_compressed_within_limits() {
        let small = "a".repeat(SCHEMA_BYTES_MAX);
        assert_eq!(packed(&small).unwrap(), small.as_bytes(), "earlier releases read it");

        let large = "a".repeat(SCHEMA_TEXT_BYTES_MAX);
        let stored = packed(&large).unwrap();
        assert_eq!(unpacked(&stored).unwrap(), large);
        assert!(unpacked(&stored[..stored.len() / 2]).is_err());
        assert!(packed(&(large + "a")).is_err());

        let random = (0..20_000_u32).map(|number| SipHasher13::new().hash(&number.to_le_bytes()).to_string());
        assert!(packed(&String::from_iter(random)).unwrap_err().0.contains("compressed"));
    }
}
