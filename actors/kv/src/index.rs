//! Secondary indexes: a query, and the rows that one vnode returns for it. Each vnode indexes its own objects, in
//! `entries`. The runtime merges the rows of all vnodes, as for any listing.
//!
//! A row is the term in an encoding that keeps its order, followed by the key. It does not depend on the vnode, so the
//! last row of a page says where the next page begins, whichever nodes answer then. A long entry has a shortened form
//! for that purpose, and its row has both.

pub(crate) mod entries;

use crate::Blob;
use crate::content::IndexTerm;
use crate::context::{from_base64, to_base64};
use crate::keys::{KvList, KvRow};
use crate::kv::KvError;
use crate::limits::{
    self, DESCRIPTION_BYTES_MAX, ENTRY_NAME_BYTES_MAX, KvInputError, QUERY_TEXT_BYTES_MAX, quoted,
};
use crate::name::{ObjectName, bucket_prefix};
use crate::object::Conflicts;
use crate::rows::{self, Standing};
use bytes::Bytes;
use regex::bytes::Regex;
use ringwork_core::limits::{STORE_KEY_BYTES_MAX, VISITED_BYTES_MAX};
use ringwork_core::module::item::order::{Ordered, put_bytes};
use ringwork_core::module::keyspace::Snapshot;
use ringwork_core::module::question::Seen;
use ringwork_core::module::store::{Direction, Flow, KeyRange};
use ringwork_core::wire::codec;
use serde::{Deserialize, Serialize};
use std::num::IntErrorKind;
use std::ops::Bound;

/// The index whose terms are the keys.
const KEY: &str = "$key";
/// The index in which all objects of a bucket have the same term.
const BUCKET: &str = "$bucket";
/// [`KvList`] is released and cannot gain variants. So a query travels as the keys of a type that cannot exist.
const QUERY_TYPE: &str = "\0index";
/// The first byte of a continuation.
const CONTINUATION_LAYOUT: u8 = 1;

/// A query of one index of a bucket.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct IndexQuery {
    bucket_type: String,
    bucket: Blob,
    index: String,
    /// The first and the last term; `None` for all keys.
    range: Option<(IndexTerm, IndexTerm)>,
    pattern: Option<String>,
    conflicts: Conflicts,
}

/// An entry that a query has found.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct IndexMatch {
    /// The term; for `$key` and `$bucket`, the key.
    pub term: IndexTerm,
    /// The key of the object.
    pub key: Vec<u8>,
}

impl IndexTerm {
    /// The term as clients write it.
    pub fn text(&self) -> Vec<u8> {
        match self {
            Self::Integer(number) => number.to_string().into_bytes(),
            Self::Binary(bytes) => bytes.to_vec(),
        }
    }

    /// The encoding in rows. No encoding is the beginning of another.
    fn sortable(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        match self {
            Self::Integer(number) => bytes.extend((number.cast_unsigned() ^ 1 << 63).to_be_bytes()),
            Self::Binary(term) => put_bytes(term, &mut bytes),
        }
        bytes
    }
}

/// The part of a row that gives its position in a listing.
pub(crate) fn position(row: &[u8]) -> &[u8] {
    if row.len() > STORE_KEY_BYTES_MAX { &row[..entries::POSITION_BYTES_MAX] } else { row }
}

fn wrong(why: impl Into<String>) -> KvInputError {
    KvInputError::Query(why.into())
}

/// Parses a term, with Riak's texts for errors.
fn term_of(index: &str, text: &[u8]) -> Result<IndexTerm, KvInputError> {
    let bytes_max = if index == KEY { QUERY_TEXT_BYTES_MAX } else { DESCRIPTION_BYTES_MAX };
    if text.len() > bytes_max {
        return Err(wrong(format!("a term has at most {bytes_max} bytes")));
    }
    if index == KEY || index.ends_with("_bin") {
        return Ok(IndexTerm::Binary(text.into()));
    }

    let (name, number) =
        (quoted(index), std::str::from_utf8(text).ok().and_then(|text| text.trim().parse().ok()));
    match number {
        _ if !index.ends_with("_int") => Err(wrong(format!(
            "{{unknown_field_type,<<{name}>>}}; the name of an index ends in _bin or _int"
        ))),
        Some(number) => Ok(IndexTerm::Integer(number)),
        None => Err(wrong(format!(
            "{{field_parsing_failed,{{<<{name}>>,<<{}>>}}}}; the terms are whole numbers",
            quoted(text)
        ))),
    }
}

/// Riak's integers have any size, so clients use huge ones for an open end. No stored term is that far out.
fn range_of(index: &str, first: &[u8], last: &[u8]) -> Result<(IndexTerm, IndexTerm), KvInputError> {
    let nearest = |text: &[u8]| {
        let text = std::str::from_utf8(text).ok().filter(|_| index.ends_with("_int"))?.trim();
        let is_number = text.bytes().skip(1).all(|byte| byte.is_ascii_digit());
        match text.parse::<i64>().err().filter(|_| is_number)?.kind() {
            IntErrorKind::PosOverflow => Some(i64::MAX),
            IntErrorKind::NegOverflow => Some(i64::MIN),
            _ => None,
        }
    };
    let end = |text| nearest(text).map_or_else(|| term_of(index, text), |end| Ok(IndexTerm::Integer(end)));

    let ends = (end(first)?, end(last)?);
    let is_outside = nearest(first) == Some(i64::MAX) || nearest(last) == Some(i64::MIN);
    Ok(if is_outside { (IndexTerm::Integer(1), IndexTerm::Integer(0)) } else { ends })
}

impl IndexQuery {
    /// The entries with this term, as a client writes it. For `$bucket` the term does not matter.
    pub fn exact(bucket_type: &str, bucket: &[u8], index: &str, term: &[u8]) -> Result<Self, KvInputError> {
        Self::range(bucket_type, bucket, index, term, term)
    }

    /// The entries from the term `first` to the term `last`, both included.
    pub fn range(
        bucket_type: &str,
        bucket: &[u8],
        index: &str,
        first: &[u8],
        last: &[u8],
    ) -> Result<Self, KvInputError> {
        ObjectName::new(bucket_type, bucket, b"k")?;
        limits::check_text("the name of an index", index, ENTRY_NAME_BYTES_MAX)?;

        let index = index.to_lowercase();
        let range = if index == BUCKET { None } else { Some(range_of(&index, first, last)?) };
        let (bucket_type, bucket) = (bucket_type.to_owned(), bucket.into());
        Ok(Self { bucket_type, bucket, index, range, pattern: None, conflicts: Conflicts::Siblings })
    }

    /// Only entries in whose term this regular expression finds a match.
    pub fn matching(self, pattern: &str) -> Result<Self, KvInputError> {
        if self.has_integers() {
            return Err(wrong("Can not use term regular expressions on integer queries"));
        }
        limits::pattern(pattern).map_err(wrong)?;
        Ok(Self { pattern: Some(pattern.to_owned()), ..self })
    }

    /// The bucket type and the bucket.
    pub fn bucket(&self) -> (&str, &[u8]) {
        (&self.bucket_type, &self.bucket)
    }

    fn has_integers(&self) -> bool {
        self.index.ends_with("_int")
    }

    fn has_keys_as_terms(&self) -> bool {
        [KEY, BUCKET].contains(&self.index.as_str())
    }

    /// The question for the vnodes, in a bucket with this handling of conflicts.
    pub fn to_list(&self, conflicts: Conflicts) -> KvList {
        // Texts and numbers of a limited size can always be encoded.
        let query = codec::encode(&Self { conflicts, ..self.clone() }).unwrap_or_default();
        KvList::Keys { bucket_type: QUERY_TYPE.to_owned(), bucket: query.into() }
    }

    pub(crate) fn in_list(list: &KvList) -> Option<Result<Self, KvError>> {
        let KvList::Keys { bucket_type, bucket } = list else { return None };
        let unreadable = |error: ringwork_core::wire::WireError| KvError::Unreadable(error.to_string());
        (bucket_type == QUERY_TYPE).then(|| codec::decode(bucket).map_err(unreadable))
    }

    /// The entry in a row; `None` if it is no row of this query.
    pub fn entry_of(&self, mut row: &[u8]) -> Option<IndexMatch> {
        if let whole @ [_, ..] = &row[position(row).len()..] {
            row = whole;
        }

        let term = if self.has_keys_as_terms() {
            IndexTerm::Binary(row.into())
        } else if self.has_integers() {
            let number;
            (number, row) = row.split_first_chunk::<8>()?;
            IndexTerm::Integer((u64::from_be_bytes(*number) ^ 1 << 63).cast_signed())
        } else {
            IndexTerm::Binary(Vec::<u8>::take(&mut row)?.into())
        };
        Some(IndexMatch { term, key: row.to_vec() })
    }

    /// The text with which a client asks for the entries after this row.
    pub fn continuation(&self, row: &[u8]) -> String {
        let row = position(row);
        // Not all clients encode a `+` or a `/` in a URL.
        to_base64(&[&[CONTINUATION_LAYOUT], row, &self.checksum(row)].concat())
            .replace('+', "-")
            .replace('/', "_")
    }

    /// The row in a continuation.
    pub fn row_after(&self, continuation: &str) -> Result<Vec<u8>, KvInputError> {
        let text = Some(continuation.trim()).filter(|text| text.len() <= 2 * STORE_KEY_BYTES_MAX);
        let bytes =
            text.and_then(|text| from_base64(&text.replace('-', "+").replace('_', "/"))).unwrap_or_default();
        match bytes.split_last_chunk::<4>() {
            Some(([CONTINUATION_LAYOUT, row @ ..], sum))
                if *sum == self.checksum(row) && row.len() <= STORE_KEY_BYTES_MAX =>
            {
                Ok(row.to_vec())
            }
            _ => Err(wrong("the continuation is not one of this index; hand back the text of the last page")),
        }
    }

    fn checksum(&self, row: &[u8]) -> [u8; 4] {
        crc32c::crc32c_append(crc32c::crc32c(self.index.as_bytes()), row).to_be_bytes()
    }

    /// The part of the keyspace after `prefix` that has the rows after `after`.
    fn rows_within(&self, prefix: &[u8], after: Option<&[u8]>) -> KeyRange {
        let (mut range, stored) =
            (KeyRange::prefix(prefix), |row: &[u8]| Bytes::from([prefix, row].concat()));
        match &self.range {
            Some((first, last)) if self.has_keys_as_terms() => {
                range.start = Bound::Included(stored(&first.text()));
                range.end = Bound::Included(stored(&last.text()));
            }
            Some((first, last)) => {
                // Rows are in order only as far as this. So the range may have some entries too many.
                let sorted = |term: Vec<u8>| stored(&term[..term.len().min(entries::SORTED_BYTES_MAX)]);
                range.start = Bound::Included(sorted(first.sortable()));
                range.end = KeyRange::prefix(&sorted(last.sortable())).end;
            }
            None => {}
        }

        if let Some(after) = after.map(stored)
            && matches!(&range.start, Bound::Included(start) if *start <= after)
        {
            range.start = Bound::Excluded(after);
        }
        range
    }

    /// See [`ringwork_core::module::question::Question::cover`].
    pub(crate) fn cover(
        &self,
        snapshot: &Snapshot,
        now_ms: u64,
        after: Option<&[u8]>,
        visit: &mut dyn FnMut(Seen<'_, KvRow>) -> Flow,
    ) -> Result<(), KvError> {
        let pattern =
            self.pattern.as_deref().map(limits::pattern).transpose().map_err(KvError::Unreadable)?;
        let mut name = bucket_prefix(&self.bucket_type, &self.bucket);
        let (bucket_bytes, has_keys_as_terms) = (name.len(), self.has_keys_as_terms());
        let prefix = if has_keys_as_terms {
            name.clone()
        } else if entries::are_built(snapshot)? {
            entries::prefix(&name, &self.index)
        } else {
            return Err(KvError::IndexesUnbuilt);
        };
        let is_wanted = |IndexMatch { term, .. }: &IndexMatch| {
            self.range.as_ref().is_none_or(|(first, last)| first <= term && term <= last)
                && matches(pattern.as_ref(), term)
        };

        let mut visited_bytes = 0;
        let mut failure = None;
        snapshot.scan(&self.rows_within(&prefix, after), Direction::Ascending, &mut |stored, value| {
            let position = stored.get(prefix.len()..).unwrap_or_default();
            let row = [position, if has_keys_as_terms { &[] } else { entries::long_entry(value) }].concat();
            let is_shown = if has_keys_as_terms {
                rows::standing(value, now_ms).is_some_and(|standing| standing.is_readable_in(self.conflicts))
            } else {
                entries::is_shown(value, self.conflicts)
            };
            let may_expire = !has_keys_as_terms && entries::may_expire(value);

            let mut is_found = false;
            if let Some(entry) =
                self.entry_of(&row).filter(|entry| (is_shown || may_expire) && is_wanted(entry))
            {
                name.truncate(bucket_bytes);
                name.extend(entry.key);
                is_found = is_shown;

                // Only the object knows which of its values have the entry, and when they expire.
                if may_expire {
                    let object_row = match snapshot.get(&name) {
                        Ok(object_row) => object_row.unwrap_or_default(),
                        Err(error) => {
                            failure = Some(error);
                            return Flow::Break(());
                        }
                    };
                    visited_bytes += object_row.len();
                    let mut item = rows::read(&name, &object_row).ok();
                    if item.as_mut().is_some_and(|item| item.object.expire(|| now_ms)) {
                        is_found = entries::has_shown(item.as_ref(), stored, self.conflicts);
                    }
                }
            }

            let flow = visit(if is_found {
                Seen::Row { routing_key: &name, row: KvRow(row.into(), Standing::Readable) }
            } else {
                Seen::Nothing { key: position }
            });

            visited_bytes += value.len();
            if visited_bytes < VISITED_BYTES_MAX || flow.is_break() {
                return flow;
            }
            visited_bytes = 0;
            visit(Seen::Enough)
        })?;
        failure.map_or(Ok(()), |error| Err(error.into()))
    }
}

fn matches(pattern: Option<&Regex>, term: &IndexTerm) -> bool {
    match (pattern, term) {
        (Some(pattern), IndexTerm::Binary(term)) => pattern.is_match(term),
        _ => true,
    }
}

#[cfg(test)]
mod tests;
