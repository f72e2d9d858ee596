//! One page of a listing: the request to a vnode and its answer. This module decides which rows a page has, where it
//! ends, and which pages are invalid. It does not know how pages of several vnodes are merged.

use super::question::{Question, Row, Seen};
use crate::ids::Partition;
use crate::limits::{
    LISTING_PAGE_BYTES_MAX, LISTING_PAGE_LOOKS_MAX, LISTING_PAGE_ROWS_MAX, N_VAL_MAX, STORE_KEY_BYTES_MAX,
};
use crate::module::keyspace::Snapshot;
use crate::module::store::Flow;
use crate::module::vnode::Vnode;
use crate::ring::{KeyHash, RingSize};
use serde::{Deserialize, Serialize};

/// The partitions for whose keys a vnode answers. Bit i stands for the i-th partition counterclockwise of the vnode's
/// own.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct KeyPartitions(u16);

const _: () = assert!(N_VAL_MAX <= u16::BITS as usize);

impl KeyPartitions {
    /// All partitions of which the vnode has keys, for n replicas.
    pub fn all(n: usize) -> Self {
        (0..n.min(N_VAL_MAX)).fold(Self::default(), Self::with)
    }

    /// Only the partition that is `steps` counterclockwise of the vnode's.
    #[must_use]
    pub fn one(steps: usize) -> Self {
        Self::default().with(steps)
    }

    /// These, and the partition that is `steps` counterclockwise of the vnode's.
    #[must_use]
    pub fn with(self, steps: usize) -> Self {
        Self(self.0 | 1u16.checked_shl(steps as u32).unwrap_or_default())
    }

    /// The number of partitions.
    pub fn count(self) -> usize {
        self.0.count_ones() as usize
    }

    /// Whether the vnode of partition `at` answers for the keys whose first partition is `first`.
    pub fn contains(self, size: RingSize, at: Partition, first: Partition) -> bool {
        let steps = (size.count() + usize::from(at.0) - usize::from(first.0) % size.count()) % size.count();
        steps < N_VAL_MAX && self.0 >> steps & 1 == 1
    }

    /// The partitions, for the vnode of partition `at`.
    pub fn of(self, size: RingSize, at: Partition) -> impl Iterator<Item = Partition> {
        let steps = (0..N_VAL_MAX).filter(move |steps| self.0 >> steps & 1 == 1);
        steps.map(move |steps| size.clockwise(at, size.count() - steps))
    }
}

/// Which rows a vnode is to return.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PageBounds {
    /// Only the keys of these partitions; `None` for all.
    pub filter: Option<KeyPartitions>,
    /// Only rows after this key.
    pub after: Option<Vec<u8>>,
    /// The maximum number of rows, 1 or more.
    pub rows_max: u32,
    /// The maximum size of all rows together. The last row may exceed it.
    pub bytes_max: u32,
}

/// A page.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Page<R> {
    /// In ascending order of their keys.
    pub rows: Vec<R>,
    /// The vnode has examined all keys up to and including this one, and there may be more. `None` if it has reached
    /// the end.
    pub through: Option<Vec<u8>>,
}

/// A request or a page that is invalid.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PageError {
    /// The key to start after is longer than any stored key.
    #[error("the key to begin behind has {0} bytes, at most {STORE_KEY_BYTES_MAX} are allowed")]
    After(usize),
    /// The number of rows or bytes in the request is out of range.
    #[error(
        "a page of {rows} rows and {bytes} bytes was asked for; 1 to {LISTING_PAGE_ROWS_MAX} rows and 1 to \
         {LISTING_PAGE_BYTES_MAX} bytes are allowed"
    )]
    Size {
        /// In the request.
        rows: u32,
        /// In the request.
        bytes: u32,
    },
    /// The rows are not in ascending order, or lie outside the limits of the page.
    #[error("the rows of a page do not ascend within its ends")]
    Order,
    /// The page has more rows or bytes than requested.
    #[error("a page is larger than it was asked to be")]
    TooLarge,
    /// The page has no rows, and ends where it started although there may be more.
    #[error("a page says that there is more and does not come nearer to it")]
    NoProgress,
}

impl PageBounds {
    /// Checks a request for a page.
    pub fn check(&self) -> Result<(), PageError> {
        let after = self.after.as_ref().map_or(0, Vec::len);
        if after > STORE_KEY_BYTES_MAX {
            return Err(PageError::After(after));
        }
        let rows = self.rows_max;
        let bytes = self.bytes_max;
        let is_valid =
            (1..=LISTING_PAGE_ROWS_MAX).contains(&rows) && (1..=LISTING_PAGE_BYTES_MAX).contains(&bytes);
        if is_valid { Ok(()) } else { Err(PageError::Size { rows, bytes }) }
    }
}

impl<R: Row> Page<R> {
    /// Replaces the rows by their [sum](Row::SUM).
    #[doc(hidden)]
    pub fn summed(self) -> Self {
        let Some(add) = R::SUM else { return self };
        let sum = self.rows.into_iter().reduce(|mut sum, row| {
            add(&mut sum, row);
            sum
        });
        Self { rows: Vec::from_iter(sum), ..self }
    }

    /// Checks that the page is a valid answer to a request with these bounds.
    pub fn check(&self, bounds: &PageBounds) -> Result<(), PageError> {
        let mut before = bounds.after.as_deref();
        for row in &self.rows {
            if before.is_some_and(|before| row.key() <= before) || row.key().len() > STORE_KEY_BYTES_MAX {
                return Err(PageError::Order);
            }
            before = Some(row.key());
        }
        if let Some(through) = &self.through {
            if before.is_some_and(|before| through.as_slice() < before) || through.len() > STORE_KEY_BYTES_MAX
            {
                return Err(PageError::Order);
            }
            if self.rows.is_empty() && before.is_some_and(|before| through.as_slice() <= before) {
                return Err(PageError::NoProgress);
            }
        }
        let but_the_last = self.rows.len().saturating_sub(1);
        let bytes: usize = self.rows.iter().take(but_the_last).map(Row::bytes).sum();
        if self.rows.len() > bounds.rows_max as usize || bytes > bounds.bytes_max as usize {
            return Err(PageError::TooLarge);
        }
        Ok(())
    }
}

/// Reads a page from a snapshot of the vnode of `partition`. Also ends after [`LISTING_PAGE_LOOKS_MAX`] keys, with or
/// without rows.
pub fn read_page<V: Vnode>(
    snapshot: &Snapshot,
    question: &V::Question,
    bounds: &PageBounds,
    partition: Partition,
    size: RingSize,
) -> Result<Page<<V::Question as Question<V>>::Row>, V::Error> {
    let mut page = Page { rows: Vec::new(), through: None };
    let mut bytes = 0;
    let mut visited = 0;
    let mut more = false;
    let shown = |routing_key: &[u8]| {
        bounds.filter.is_none_or(|filter| {
            filter.contains(size, partition, size.partition_of(&KeyHash::of(V::SERVICE, routing_key)))
        })
    };

    question.cover(snapshot, bounds.after.as_deref(), &mut |seen| {
        // Checked here and not after the last row, so that a page that ends with the last row is known to be the last
        // page.
        let full = page.rows.len() >= bounds.rows_max as usize || bytes >= bounds.bytes_max as usize;
        if full || visited >= LISTING_PAGE_LOOKS_MAX {
            more = true;
            return Flow::Break(());
        }

        visited += 1;
        match seen {
            Seen::Row { routing_key, row } => {
                page.through = Some(row.key().to_vec());
                if shown(routing_key) {
                    bytes += row.bytes();
                    page.rows.push(row);
                }
            }
            Seen::Nothing { key } => page.through = Some(key.to_vec()),
            Seen::Enough if page.through.is_none() => {}
            Seen::Enough => {
                more = true;
                return Flow::Break(());
            }
        }
        Flow::Continue(())
    })?;

    page.through.take_if(|_| !more);
    Ok(page)
}
