//! A value of an object with its metadata, and the checks of what clients may store there. This module does not know
//! the other values of the object.

use crate::Blob;
use crate::limits::{
    DESCRIPTION_BYTES_MAX, ENTRIES_MAX, ENTRY_NAME_BYTES_MAX, KvInputError, MEDIA_BYTES_MAX, check_text,
};
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::ids::Dot;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The content type of values that were written without one.
pub const DEFAULT_CONTENT_TYPE: &str = "application/octet-stream";
/// Size of the fields of a value that are always there: dot, time and lengths.
const OVERHEAD_BYTES: usize = 64;

/// A link to another object, with a tag.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Link {
    /// The bucket of the other object. It has the same type.
    pub bucket: Blob,
    /// The key of the other object.
    pub key: Blob,
    /// The meaning of the link.
    pub tag: String,
}

/// A term in an index.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum IndexTerm {
    /// A term of an index with a name that ends in `_int`.
    Integer(i64),
    /// A term of an index with a name that ends in `_bin`.
    Binary(Blob),
}

/// An entry in an index.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct IndexEntry {
    /// The name of the index, in lower case, with the suffix for its type.
    pub field: String,
    /// The term.
    pub term: IndexTerm,
}

impl IndexEntry {
    /// Parses a field and its text from a client.
    pub fn parse(field: &str, text: &[u8]) -> Result<Self, KvInputError> {
        check_text("the name of an index", field, ENTRY_NAME_BYTES_MAX)?;
        let field = field.to_lowercase();
        let term = if field.ends_with("_bin") {
            IndexTerm::Binary(text.into())
        } else if field.ends_with("_int") {
            let number = std::str::from_utf8(text).ok().and_then(|text| text.trim().parse().ok());
            let shown = || String::from_utf8_lossy(text.get(..32).unwrap_or(text)).into_owned();
            IndexTerm::Integer(
                number.ok_or_else(|| KvInputError::IndexInteger { field: field.clone(), text: shown() })?,
            )
        } else {
            return Err(KvInputError::IndexName { field });
        };
        Ok(Self { field, term })
    }

    fn bytes(&self) -> usize {
        let term = match &self.term {
            IndexTerm::Integer(_) => 8,
            IndexTerm::Binary(term) => term.len(),
        };
        self.field.len() + term
    }
}

/// A value, or the tombstone of a deleted one.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Content {
    /// The value.
    pub value: Blob,
    /// The media type, without parameters.
    pub content_type: String,
    /// The charset.
    pub charset: Option<String>,
    /// The content encoding.
    pub content_encoding: Option<String>,
    /// User metadata, by name.
    pub metadata: BTreeMap<String, String>,
    /// Links to other objects, in the order in which the client has sent them.
    pub links: Vec<Link>,
    /// Index entries.
    pub indexes: BTreeSet<IndexEntry>,
    /// The time of the write, by the clock of the node that coordinated it. It is later than the times of all values
    /// that this node had for the object.
    pub modified: HybridTime,
    /// Whether this is a tombstone.
    pub deleted: bool,
}

impl Content {
    /// A value without metadata.
    pub fn of(value: impl Into<Blob>) -> Self {
        Self { value: value.into(), content_type: DEFAULT_CONTENT_TYPE.to_owned(), ..Self::default() }
    }

    /// A tombstone.
    pub fn tombstone() -> Self {
        Self { deleted: true, ..Self::default() }
    }

    /// Approximate size within an object.
    pub fn bytes(&self) -> usize {
        OVERHEAD_BYTES + self.value.len() + self.description_bytes()
    }

    fn description_bytes(&self) -> usize {
        let optional = |text: &Option<String>| text.as_ref().map_or(0, String::len);
        let metadata: usize = self.metadata.iter().map(|(name, value)| name.len() + value.len()).sum();
        let links: usize =
            self.links.iter().map(|link| link.bucket.len() + link.key.len() + link.tag.len()).sum();
        let indexes: usize = self.indexes.iter().map(IndexEntry::bytes).sum();
        let media = self.content_type.len() + optional(&self.charset) + optional(&self.content_encoding);
        media + metadata + links + indexes
    }

    /// Whether both have the same value and metadata. The time and the remembered writes are ignored. So is the time
    /// of expiry, if both have one.
    pub fn says_the_same(&self, other: &Self) -> bool {
        let plain = |content: &Self| {
            let mut plain = Self { modified: HybridTime::default(), ..content.clone() };
            plain.forget_writes();
            plain.set_expires_at_ms(content.expires_at_ms().map(|_| 0));
            plain
        };
        plain(self) == plain(other)
    }

    /// Checks what a client wants to store. The size of the value is checked by the object.
    pub fn check(&self) -> Result<(), KvInputError> {
        check_text("the content type", &self.content_type, MEDIA_BYTES_MAX)?;
        check_text("the charset", self.charset.as_deref().unwrap_or_default(), MEDIA_BYTES_MAX)?;
        let encoding = self.content_encoding.as_deref().unwrap_or_default();
        check_text("the content encoding", encoding, MEDIA_BYTES_MAX)?;
        for (field, count) in [
            ("entries of metadata", self.metadata.len()),
            ("links", self.links.len()),
            ("index entries", self.indexes.len()),
        ] {
            if count > ENTRIES_MAX {
                return Err(KvInputError::Entries { field, count });
            }
        }
        for (name, _) in self.user_metadata() {
            check_text("the name of a metadata entry", name, ENTRY_NAME_BYTES_MAX)?;
        }
        for link in &self.links {
            check_text("the tag of a link", &link.tag, ENTRY_NAME_BYTES_MAX)?;
        }
        let bytes = self.description_bytes();
        if bytes > DESCRIPTION_BYTES_MAX {
            return Err(KvInputError::Description { bytes });
        }
        Ok(())
    }
}

/// The entity tag of the version that a write has created. It is derived from the dot, so it is the same on every
/// replica, and different for each write.
pub fn vtag(dot: Dot) -> String {
    base62((u128::from(dot.actor.0) << 64) | u128::from(dot.counter))
}

/// 22 characters, as needed for 128 bits.
fn base62(number: u128) -> String {
    const DIGITS: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    // Dividing 128 bits is slow, so the number is split into parts of ten digits first.
    const PART: u128 = 62u128.pow(10);
    let upper = number / PART;
    let parts = [number % PART, upper % PART, upper / PART].map(|part| part as u64);

    let mut text = [b'0'; 22];
    for (digits, mut part) in text.rchunks_mut(10).zip(parts) {
        for digit in digits.iter_mut().rev() {
            *digit = DIGITS[(part % 62) as usize];
            part /= 62;
        }
    }
    String::from_utf8(text.to_vec()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwork_core::ids::ReplicaId;

    #[test]
    fn an_index_says_its_type_by_its_name() {
        let int = IndexEntry::parse("Age_INT", b"-5").unwrap();
        assert_eq!(int, IndexEntry { field: "age_int".into(), term: IndexTerm::Integer(-5) });
        let bin = IndexEntry::parse("x_bin", b"\xff").unwrap();
        assert_eq!(bin.term, IndexTerm::Binary(Blob::from(vec![0xff])));
        assert!(matches!(IndexEntry::parse("x", b"1"), Err(KvInputError::IndexName { .. })));
        assert!(matches!(IndexEntry::parse("x_int", b"one"), Err(KvInputError::IndexInteger { .. })));
        assert!(IndexEntry::parse("", b"").is_err() && IndexEntry::parse(&"x".repeat(300), b"").is_err());
    }

    #[test]
    fn what_describes_a_value_is_bounded() {
        let mut content = Content::of("x");
        content.check().unwrap();
        content.content_type = "text/plain\r\nX: y".into();
        assert!(content.check().unwrap_err().to_string().contains("content type"));
        content.content_type = "text/plain".into();
        content.links = vec![Link { bucket: "b".into(), key: "k".into(), tag: "t".into() }; ENTRIES_MAX + 1];
        assert_eq!(content.check(), Err(KvInputError::Entries { field: "links", count: 1001 }));
        content.links.truncate(ENTRIES_MAX);
        content.check().unwrap();
        content.metadata.insert("m".into(), "x".repeat(DESCRIPTION_BYTES_MAX));
        assert!(matches!(content.check(), Err(KvInputError::Description { .. })));
    }

    #[test]
    fn a_tag_names_one_write() {
        let dot = |replica_id, counter| Dot { actor: ReplicaId(replica_id), counter };
        assert_eq!(vtag(dot(0, 1)), "0000000000000000000001");
        assert_eq!(vtag(dot(u64::MAX, u64::MAX)).len(), 22);
        assert_ne!(vtag(dot(1, 2)), vtag(dot(2, 1)));
    }

    #[test]
    fn base62_keeps_all_digits() {
        assert_eq!(base62(62u128.pow(10) + 61), "000000000001000000000z");
        assert_eq!(base62(u128::MAX), "7n42DGM5Tflk9n8mt7Fhc7");
    }
}
