//! The rows of indexes. They follow from the states, so backups leave them out.

use crate::store::rows::{self, Address, DERIVED, join};
use bytes::Bytes;
use ringwork_core::wire::Wire;
use ringwork_core::wire::blob::Blob;
use serde::{Deserialize, Serialize};

/// An index of an entity. With another definition it is another index.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IndexId {
    pub(crate) name: String,
    /// A hash of what its terms depend on.
    pub(crate) definition: u32,
}

/// The term of a key whose real terms could not be computed. It is the label of an index without a name.
pub(crate) const UNINDEXED: &[u8] = &[0; 5];
/// A query names up to so many of those keys. With more, the program is wrong rather than the keys, and it is refused.
pub(crate) const UNINDEXED_MAX: usize = 100;

/// Precedes each term of an index.
pub(crate) fn label(name: &str, definition: u32) -> Vec<u8> {
    [name.as_bytes(), &[0], &definition.to_be_bytes()].concat()
}

/// The terms of a key in all indexes, each after its [`label`], in ascending order.
#[derive(Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Terms(pub(crate) Vec<Blob>);

impl Wire for Terms {}

impl Terms {
    pub(crate) fn of(mut labelled: Vec<Vec<u8>>) -> Self {
        labelled.sort_unstable();
        Self(labelled.into_iter().map(Blob::from).collect())
    }

    pub(crate) fn most_of_one_index(&self) -> usize {
        fn name(term: &[u8]) -> Option<&[u8]> {
            term.split(|byte| *byte == 0).next()
        }
        self.0.chunk_by(|one, other| name(one) == name(other)).map(<[Blob]>::len).max().unwrap_or(0)
    }
}

/// Which indexes of an entity a group has.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct IndexRecord {
    /// Each write since this record was made has stored its terms for these.
    pub(crate) maintained: Vec<IndexId>,
    /// Those of them that have all keys.
    pub(crate) complete: Vec<IndexId>,
    /// The next row to look at, in the order of [`build_stages`]; `None` if the build has ended.
    pub(crate) next: Option<Blob>,
    /// Why the build does not get beyond that row.
    pub(crate) obstacle: Option<String>,
    /// The Raft term in which the build began.
    pub(crate) term: u64,
}

impl Wire for IndexRecord {}

pub(crate) fn record(entity: &str) -> Bytes {
    join(&[&[DERIVED, b'b'], entity.as_bytes()])
}

/// How the entries of an entity begin whose labelled terms have this prefix.
pub(crate) fn entries(entity: &str, prefix: &[u8]) -> Bytes {
    join(&[&[DERIVED, b'i'], entity.as_bytes(), &[0], prefix])
}

/// The row by which a key is found. Its value says where the key begins, for those who do not know the term's type.
pub(crate) fn entry(address: &Address, term: &[u8]) -> (Bytes, Bytes) {
    let (entity, key) = address.parts();
    let row = join(&[&[DERIVED, b'i'], entity.as_bytes(), &[0], term, key.as_bytes()]);
    (row, join(&[&(key.len() as u16).to_be_bytes()]))
}

/// The labelled term and the key of an entry, from its row without the entity.
pub(crate) fn split_entry<'a>(rest: &'a [u8], value: &[u8]) -> Option<(&'a [u8], &'a [u8])> {
    rest.split_at_checked(rest.len().checked_sub(u16::from_be_bytes(*value.first_chunk()?).into())?)
}

pub(crate) fn terms((entity, key): (&str, &str)) -> Bytes {
    join(&[&[DERIVED, b't'], entity.as_bytes(), &[0], key.as_bytes()])
}

/// A build passes the rows with these prefixes: entries, lists of terms, and states.
pub(crate) fn build_stages(entity: &str) -> [Bytes; 3] {
    [entries(entity, &[]), terms((entity, "")), rows::states(entity, "")]
}
