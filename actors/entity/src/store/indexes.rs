//! The rows of indexes. They follow from the states, so backups leave them out.

use crate::store::rows::{self, Address, DERIVED, join};
use bytes::Bytes;
use ringwork_core::module::store::KeyRange;
use ringwork_core::wire::Wire;
use ringwork_core::wire::blob::Blob;
use serde::{Deserialize, Serialize};
use std::ops::Bound;

/// An index of an entity. With another definition it is another index.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct IndexId {
    pub(crate) name: String,
    /// A hash of what its terms depend on.
    pub(crate) definition: u32,
}

impl IndexId {
    pub(crate) fn label(&self) -> Vec<u8> {
        label(&self.name, self.definition)
    }
}

/// In a record, it precedes the name of an index whose entries are stored under an earlier definition. No method has
/// such a name, so an earlier release sees that another program has written terms, and computes them again.
const CONTINUATION: &str = "+";

/// How a record lists an index with these definitions. See [`IndexRecord::definitions_of`].
pub(crate) fn listed(name: &str, definitions: &[u32]) -> Vec<IndexId> {
    let id = |(number, definition): (usize, &u32)| IndexId {
        name: if number == 0 { name.to_owned() } else { format!("{CONTINUATION}{name}") },
        definition: *definition,
    };
    definitions.iter().enumerate().map(id).collect()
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

    /// The terms with this label, without it.
    pub(crate) fn with_label<'a>(&'a self, label: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
        self.0.iter().filter_map(move |term| term.strip_prefix(label))
    }

    /// Moves the terms of one definition of an index to another one.
    pub(crate) fn relabel(&mut self, from: &IndexId, to: &IndexId) {
        debug_assert_eq!(from.name, to.name, "the order of the terms depends on the names of their indexes");
        let (from, to) = (from.label(), to.label());
        for term in &mut self.0 {
            if let Some(rest) = term.strip_prefix(&from[..]) {
                *term = [&to[..], rest].concat().into();
            }
        }
        self.0.sort_unstable();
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

impl IndexRecord {
    /// The indexes under which entries are stored.
    pub(crate) fn stored(&self) -> impl Iterator<Item = &IndexId> {
        self.maintained.iter().filter(|id| !id.name.starts_with(CONTINUATION))
    }

    /// The definition under which an index is stored, and then those with more variants that have continued it.
    pub(crate) fn definitions_of(&self, name: &str) -> Vec<u32> {
        let own = self.maintained.iter().filter(|id| id.name.trim_start_matches(CONTINUATION) == name);
        own.map(|id| id.definition).collect()
    }
}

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
    join(&[&ALL_TERMS, entity.as_bytes(), &[0], key.as_bytes()])
}

/// How the rows with the terms of all keys begin.
pub(crate) const ALL_TERMS: [u8; 2] = [DERIVED, b't'];

/// The rows of a snapshot from `first` on. Those with terms are read only by asking for them, so no backup has them.
pub(crate) fn rows_of_snapshot(first: Bytes) -> KeyRange {
    match first.starts_with(&ALL_TERMS) {
        true => KeyRange { start: Bound::Included(first), ..KeyRange::prefix(&ALL_TERMS) },
        false => rows::backed_up(first),
    }
}

/// A build passes the rows with these prefixes: entries, lists of terms, and states.
pub(crate) fn build_stages(entity: &str) -> [Bytes; 3] {
    [entries(entity, &[]), terms((entity, "")), rows::states(entity, "")]
}
