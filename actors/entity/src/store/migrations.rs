//! The rows that say how far keys are converted in the background. They follow from the states, so backups leave them
//! out, and leaders of earlier releases ignore them.

use crate::store::rows::{Address, DERIVED, join};
use bytes::Bytes;
use ringwork_core::wire::Wire;
use ringwork_core::wire::blob::Blob;
use serde::{Deserialize, Serialize};

/// How the rows begin that have a [`KeyProgress`], and those that have a [`Search`].
pub(crate) const KEYS: &[u8] = &[DERIVED, b'm'];
pub(crate) const SEARCHES: &[u8] = &[DERIVED, b'v'];

/// A key that is to be converted. Its collections are passed in the order of their ids.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct KeyProgress {
    /// The version that the other fields are about.
    pub(crate) version: u32,
    pub(crate) collection: u64,
    /// Whether that has had a conversion so far.
    pub(crate) has_conversion: bool,
    /// The last key that was passed in that collection, and the number of elements up to there.
    pub(crate) after: Option<Blob>,
    pub(crate) passed: u64,
    /// Whether one of those could not be converted.
    pub(crate) has_skipped: bool,
    /// About how many elements of all collections are left.
    pub(crate) elements_left: u64,
    /// The first error.
    pub(crate) failure: Option<String>,
    /// The Raft term in which it has ended with that error. A later leader may have a corrected program.
    pub(crate) failed_in_term: Option<u64>,
}

impl Wire for KeyProgress {}

/// An operator has asked to convert all keys of an entity, and the group looks for those that need it.
#[derive(Serialize, Deserialize)]
pub(crate) struct Search {
    pub(crate) version: u32,
    /// The next state to look at; `None` at the end.
    pub(crate) next: Option<Blob>,
    pub(crate) keys_found: u64,
}

impl Wire for Search {}

pub(crate) fn key_row((entity, key): (&str, &str)) -> Bytes {
    join(&[KEYS, entity.as_bytes(), &[0], key.as_bytes()])
}

/// The reverse of [`key_row`].
pub(crate) fn address_of(row: &[u8]) -> Option<Address> {
    let (entity, key) = str::from_utf8(row.strip_prefix(KEYS)?).ok()?.split_once('\0')?;
    Address::new(entity, key.as_bytes()).ok()
}

pub(crate) fn search_row(entity: &str) -> Bytes {
    join(&[SEARCHES, entity.as_bytes()])
}
