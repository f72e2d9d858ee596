//! A node's statement about itself, in addition to its report: the protocols and features that it supports, and which
//! metadata it has. Only that node writes it, and each statement replaces the one before. It is sent as bytes with the
//! number of their format. A release that does not know the format still passes the statement on, and treats the node
//! as one without new features.

use crate::ids::Boot;
use crate::limits::{FEATURE_NAME_BYTES_MAX, FEATURES_MAX};
use crate::wire::{WireError, codec};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Limit for the content of a statement. All features and entry digests fit with room to spare.
pub const STATEMENT_BYTES_MAX: usize = 8 * 1024;
/// Limit for entries that are created and not ready, and so for the digests in a statement.
pub const HAVING_MAX: usize = 512;
/// The format of [`StatementBody`].
const LAYOUT: u16 = 1;

/// The content of a statement.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct StatementBody {
    /// The oldest protocol version that the node supports.
    pub protocol_min: u16,
    /// The newest protocol version that it supports.
    pub protocol_max: u16,
    /// Its features.
    pub features: BTreeSet<String>,
    /// The digest of all entries that it has on disk; see [`super::Metadata::stamp`].
    pub seen: u64,
    /// The digests of created entries that it has; see [`super::Metadata::having`].
    pub having: BTreeSet<u64>,
}

#[doc(hidden)]
#[deprecated(note = "use StatementBody")]
pub type Said = StatementBody;

/// An encoded statement. Of two statements the greater one is kept.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Statement {
    /// The boot number of the node when it made the statement.
    pub boot: Boot,
    /// The number of the statement within that run.
    pub sequence: u64,
    layout: u16,
    body: Vec<u8>,
}

impl Statement {
    /// Encodes a statement.
    pub fn of(boot: Boot, sequence: u64, said: &StatementBody) -> Result<Self, WireError> {
        let body = codec::encode(said)?;
        if body.len() > STATEMENT_BYTES_MAX {
            return Err(WireError::TooLarge { limit: STATEMENT_BYTES_MAX, found: body.len() });
        }
        Ok(Self { boot, sequence, layout: LAYOUT, body })
    }

    /// The content; `None` if a later release wrote it in another format, or if it is invalid.
    pub fn said(&self) -> Option<StatementBody> {
        let said: StatementBody =
            (self.layout == LAYOUT).then(|| codec::decode(&self.body).ok()).flatten()?;
        let is_valid = said.features.len() <= FEATURES_MAX
            && said.features.iter().all(|name| name.len() <= FEATURE_NAME_BYTES_MAX)
            && said.having.len() <= HAVING_MAX;
        is_valid.then_some(said)
    }

    /// What [`Self::said`] depends on.
    pub(super) fn content(&self) -> Option<&[u8]> {
        (self.layout == LAYOUT).then_some(&self.body[..])
    }

    /// The approximate size.
    pub fn bytes(&self) -> usize {
        self.body.len() + 32
    }

    /// Whether it is small enough to be stored.
    pub fn is_sound(&self) -> bool {
        self.body.len() <= STATEMENT_BYTES_MAX
    }

    /// Keeps the later statement. Returns whether this one was replaced.
    pub fn merge(&mut self, other: &Self) -> bool {
        // A node makes only one statement with a given number; the other fields are compared only to keep the order
        // total.
        let grows = other > self;
        if grows {
            *self = other.clone();
        }
        grows
    }
}
