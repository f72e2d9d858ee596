//! How many pipelined requests of one connection run at the same time, in any protocol, and how much memory their
//! answers may hold.

use super::InFlightLimit;
use std::cell::Cell;
use std::rc::Rc;

/// Large answers share one budget, and their size is unknown until they are read. So a connection begins with few.
const REQUESTS_FIRST: usize = 4;
const REQUESTS_MIN: usize = 2;
const REQUESTS_MAX: usize = 32;
/// The number grows as long as the answers of a group stay below this size.
const ANSWER_BYTES_MAX: usize = 1024 * 1024;
/// A group reaches this size only if its answers are much larger than those of the group before it.
const BACKLOG_BYTES_MAX: usize = 4 * ANSWER_BYTES_MAX;

/// Finds the key in the path of a module's route: see `Module::pipelined`.
pub type KeyOfPath = fn(&str) -> Option<Vec<u8>>;

/// The limit on the concurrent requests of one connection.
#[derive(Clone, Copy, Debug)]
pub struct Overlap(usize);

impl Default for Overlap {
    fn default() -> Self {
        Self(REQUESTS_FIRST)
    }
}

impl Overlap {
    /// The size of the next group. On a busy node the requests wait in the connection, and are not refused.
    pub fn requests_max(self, door: &InFlightLimit) -> usize {
        self.0.min(door.room() / 2).max(1)
    }

    /// The overlap after a group whose answers had this size.
    #[must_use]
    pub fn after(self, answer_bytes: usize) -> Self {
        Self(if answer_bytes > ANSWER_BYTES_MAX { REQUESTS_MIN } else { (2 * self.0).min(REQUESTS_MAX) })
    }
}

/// The answers of one group, which stay in memory until the client reads them. All connections share one budget for
/// that. So beyond a limit the answers of reads are dropped, and each of those reads is repeated when its turn comes.
#[derive(Clone, Default)]
pub struct Backlog(Rc<Cell<usize>>);

impl Backlog {
    /// Counts an answer. Returns false if the caller has to drop it, and to repeat the request later.
    pub fn keeps(&self, answer_bytes: usize, is_read: bool) -> bool {
        let keeps = !is_read || self.0.get() <= BACKLOG_BYTES_MAX;
        if keeps {
            self.0.set(self.0.get() + answer_bytes);
        }
        keeps
    }
}

/// Whether a request has to wait for the next group. A write does if the group reads its key, because that read may be
/// repeated later, and must not see the write. Each request is given as its key, and whether it only reads.
pub fn ends_group<K: PartialEq>(
    mut group: impl Iterator<Item = (K, bool)>,
    (key, is_read): (K, bool),
) -> bool {
    !is_read && group.any(|(earlier_key, is_earlier_read)| is_earlier_read && earlier_key == key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_write_of_a_key_that_is_read_ends_a_group() {
        let ends = |next| ends_group([('a', true), ('b', false)].into_iter(), next);
        assert_eq!(
            [('a', false), ('a', true), ('b', false), ('c', false)].map(ends),
            [true, false, false, false]
        );
    }
}
