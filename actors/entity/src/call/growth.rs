//! The limits that a key can reach by growing. Its callers can do nothing about those, so operators are told early.

use crate::error::EntityError;
use std::fmt;

/// A limit that depends on what a key has stored.
#[derive(Clone, Copy)]
pub(crate) struct Limit {
    what: &'static str,
    pub(crate) most: usize,
}

const MIB: usize = 1024 * 1024;

pub(crate) const STATE_BYTES: Limit = Limit { what: "bytes of state", most: MIB };
pub(crate) const REPLY_BYTES: Limit = Limit { what: "bytes in a reply", most: 2 * MIB };
pub(crate) const ELEMENT_BYTES: Limit = Limit { what: "bytes in an element of a collection", most: MIB };
pub(crate) const READ_ELEMENTS: Limit =
    Limit { what: "elements of collections are read by one call", most: 10_000 };
pub(crate) const READ_BYTES: Limit =
    Limit { what: "bytes of collections are read by one call", most: 16 * MIB };
pub(crate) const WRITTEN_BYTES: Limit =
    Limit { what: "or more bytes of collections are written by one call", most: 4 * MIB };
pub(crate) const TERMS: Limit = Limit { what: "terms of one key", most: 100 };
pub(crate) const RUNS: Limit = Limit { what: "runs of one key", most: 100 };
pub(crate) const EFFECTS: Limit =
    Limit { what: "events, timers, messages and effects in one call", most: 1000 };

const ALL: [Limit; 9] =
    [STATE_BYTES, REPLY_BYTES, ELEMENT_BYTES, READ_ELEMENTS, READ_BYTES, WRITTEN_BYTES, TERMS, RUNS, EFFECTS];

/// A call has used more than three quarters of a limit.
#[derive(Clone, Copy)]
pub(crate) struct NearLimit {
    limit: Limit,
    found: usize,
}

impl Limit {
    pub(crate) fn check(self, found: usize) -> Result<(), EntityError> {
        EntityError::limit(self.what, found, self.most)
    }

    pub(crate) fn near(self, found: usize) -> Option<NearLimit> {
        if found > self.most / 4 * 3 { Some(NearLimit { limit: self, found }) } else { None }
    }
}

impl fmt::Display for NearLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}: up to {} are allowed", self.found, self.limit.what, self.limit.most)
    }
}

/// Whether an error is from [`Limit::check`]. Earlier releases cannot read a new variant, so the text tells.
pub(crate) fn is_exceeded(error: &EntityError) -> bool {
    let EntityError::Wrong(why) = error else { return false };
    ALL.iter().any(|limit| why.ends_with(&format!("{}: up to {} are allowed", limit.what, limit.most)))
}
