//! The limits that a key can reach by growing. Its callers can do nothing about those, so operators are told early.

use crate::error::EntityError;
use ringwork_core::internal::reason::{Growth, Reason, beyond_limit};
use std::fmt;

/// A limit that depends on what a key has stored.
#[derive(Clone, Copy)]
pub(crate) struct Limit {
    growth: Growth,
    pub(crate) most: usize,
}

const MIB: usize = 1024 * 1024;

pub(crate) const STATE_BYTES: Limit = Limit { growth: Growth::StateBytes, most: MIB };
pub(crate) const REPLY_BYTES: Limit = Limit { growth: Growth::ReplyBytes, most: 2 * MIB };
pub(crate) const ELEMENT_BYTES: Limit = Limit { growth: Growth::ElementBytes, most: MIB };
pub(crate) const READ_ELEMENTS: Limit = Limit { growth: Growth::ReadElements, most: 10_000 };
pub(crate) const READ_BYTES: Limit = Limit { growth: Growth::ReadBytes, most: 16 * MIB };
pub(crate) const WRITTEN_BYTES: Limit = Limit { growth: Growth::WrittenBytes, most: 4 * MIB };
pub(crate) const TERMS: Limit = Limit { growth: Growth::Terms, most: 100 };
pub(crate) const RUNS: Limit = Limit { growth: Growth::Runs, most: 100 };
pub(crate) const EFFECTS: Limit = Limit { growth: Growth::Effects, most: 1000 };

/// A call has used more than three quarters of a limit.
#[derive(Clone, Copy)]
pub(crate) struct NearLimit {
    limit: Limit,
    found: usize,
}

impl Limit {
    pub(crate) fn check(self, found: usize) -> Result<(), EntityError> {
        EntityError::limit(self.growth.what(), found, self.most)
    }

    pub(crate) fn near(self, found: usize) -> Option<NearLimit> {
        if found > self.most / 4 * 3 { Some(NearLimit { limit: self, found }) } else { None }
    }
}

impl fmt::Display for NearLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&beyond_limit(self.found, self.limit.growth.what(), self.limit.most))
    }
}

/// Whether an error is from [`Limit::check`].
pub(crate) fn is_exceeded(error: &EntityError) -> bool {
    matches!(error.reason(), Some(Reason::Outgrown(_)))
}
