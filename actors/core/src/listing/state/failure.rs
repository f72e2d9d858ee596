//! The error of a listing.

use crate::ids::Partition;
use std::fmt;

/// The maximum number of partitions named in an error. Further ones are counted.
const PARTITIONS_NAMED_MAX: usize = 8;

/// Why a list is incomplete.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CoverageFailure {
    /// No available vnode can list the keys of these partitions.
    Uncovered {
        /// The partitions whose keys are missing.
        partitions: Vec<Partition>,
        /// The answer of the last vnode that was asked; `None` if there was none.
        why: Option<String>,
    },
    /// The deadline has passed.
    Deadline,
}

impl fmt::Display for CoverageFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Uncovered { partitions, why } => {
                let named = partitions.iter().take(PARTITIONS_NAMED_MAX).map(Partition::to_string);
                let named: Vec<String> = named.collect();
                let more = partitions.len().saturating_sub(named.len());
                write!(f, "no complete replica of partition {} can be asked", named.join(", "))?;
                if more > 0 {
                    write!(f, " (and of {more} more)")?;
                }
                why.as_ref().map_or(Ok(()), |why| write!(f, "; the last that was asked said: {why}"))
            }
            Self::Deadline => f.write_str("the list did not end within its time"),
        }
    }
}

impl std::error::Error for CoverageFailure {}
