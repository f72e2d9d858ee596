//! Lists the keys of a bucket and the buckets of a type. This module defines the rows that a vnode returns. It does not
//! know how the lists of all vnodes are merged.
//!
//! Whether an object can be read depends on the properties of its bucket, which vnodes do not know. So a row includes
//! the [`Standing`] of the object, and the caller omits the rows that the bucket does not show.
//!
//! The rows for a list of buckets are names of objects. Every vnode has objects of a bucket, and none knows whether
//! another one has already returned it. The caller takes the first name of each bucket and skips the others. If there
//! are many, it continues after the bucket's last name ([`crate::name::last_of_bucket`]).

use crate::Blob;
use crate::index::{self, IndexQuery};
use crate::kv::{Kv, KvError};
use crate::name::{ObjectName, names_of_bucket, names_of_type};
use crate::rows::{self, Standing};
use bytes::Bytes;
use ringwork_core::limits::VISITED_BYTES_MAX;
use ringwork_core::module::keyspace::Snapshot;
use ringwork_core::module::question::{Question, Row, Seen};
use ringwork_core::module::store::{Direction, Flow};
use ringwork_core::wire::{Wire, codec};
use serde::{Deserialize, Serialize};
use std::ops::Bound;

/// In place of a bucket type, this says that the bucket holds a time and another list. No type has such a name.
const TIMED_TYPE: &str = "\0time";

/// The lists that a vnode can return.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum KvList {
    /// The keys of a bucket, without dead objects. Also carries an [`IndexQuery`].
    Keys {
        /// The bucket type.
        bucket_type: String,
        /// The bucket.
        bucket: Blob,
    },
    /// The names of all objects of a type, in all buckets, without dead objects.
    Names {
        /// The bucket type.
        bucket_type: String,
    },
}

impl KvList {
    /// The same list without the values that have expired at `now_ms`. All replicas get the same time, so their pages
    /// agree. Only members with the feature `kv-expiry` understand it.
    #[doc(hidden)]
    pub fn at(self, now_ms: u64) -> Self {
        // Texts and numbers of a limited size can always be encoded.
        let timed = codec::encode(&(now_ms, self)).unwrap_or_default();
        Self::Keys { bucket_type: TIMED_TYPE.to_owned(), bucket: timed.into() }
    }

    /// The reverse of [`Self::at`]. The time of any other list is 0.
    fn time_and_list(&self) -> Result<(u64, Self), KvError> {
        match self {
            Self::Keys { bucket_type, bucket } if bucket_type == TIMED_TYPE => {
                codec::decode(bucket).map_err(|error| KvError::Unreadable(error.to_string()))
            }
            other => Ok((0, other.clone())),
        }
    }
}

/// A key or the bytes of a name, and whether its object can be read.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct KvRow(pub Blob, pub Standing);

impl KvRow {
    /// The name, in a list of names.
    pub fn name(&self) -> Option<ObjectName> {
        ObjectName::from_bytes(&self.0)
    }
}

impl Wire for KvList {
    const VERSION: u16 = 1;
}

impl Wire for KvRow {
    const VERSION: u16 = 1;
}

impl Row for KvRow {
    fn key(&self) -> &[u8] {
        index::position(&self.0)
    }

    fn bytes(&self) -> usize {
        self.0.len() + 32
    }
}

impl Question<Kv> for KvList {
    type Row = KvRow;

    fn waits_for_repair(&self) -> bool {
        self.time_and_list().is_ok_and(|(_, list)| IndexQuery::in_list(&list).is_some())
    }

    fn cover(
        &self,
        snapshot: &Snapshot,
        after: Option<&[u8]>,
        visit: &mut dyn FnMut(Seen<'_, KvRow>) -> Flow,
    ) -> Result<(), KvError> {
        let (now_ms, list) = self.time_and_list()?;
        if let Some(query) = IndexQuery::in_list(&list) {
            return query?.cover(snapshot, now_ms, after, visit);
        }

        // In a list of keys, the common prefix of the bucket's names is removed.
        let (mut range, shown_from) = match &list {
            Self::Keys { bucket_type, bucket } => {
                let range = names_of_bucket(bucket_type, bucket);
                let prefix = match &range.start {
                    Bound::Included(prefix) => prefix.len(),
                    _ => 0,
                };
                (range, prefix)
            }
            Self::Names { bucket_type } => (names_of_type(bucket_type), 0),
        };

        if let Some(after) = after {
            let prefix = match &range.start {
                Bound::Included(start) => start.get(..shown_from).unwrap_or_default(),
                _ => &[],
            };
            let behind = Bytes::from([prefix, after].concat());
            let beyond = matches!(&range.end, Bound::Excluded(end) if behind >= *end);
            if beyond {
                return Ok(());
            }
            if !matches!(&range.start, Bound::Included(start) if behind < *start) {
                range.start = Bound::Excluded(behind);
            }
        }

        let mut visited_bytes = 0;
        Ok(snapshot.scan(&range, Direction::Ascending, &mut |name, row| {
            let shown = name.get(shown_from..).unwrap_or_default();
            let flow = match rows::standing(row, now_ms) {
                Some(standing) => visit(Seen::Row { routing_key: name, row: KvRow(shown.into(), standing) }),
                None => visit(Seen::Nothing { key: shown }),
            };

            visited_bytes += row.len();
            if visited_bytes < VISITED_BYTES_MAX || flow == Flow::Break(()) {
                return flow;
            }
            visited_bytes = 0;
            visit(Seen::Enough)
        })?)
    }
}
