//! How many pipelined requests of one connection run at the same time, in any protocol.

use super::InFlightLimit;

/// Large answers share one budget, and their size is unknown until they are read. So a connection begins with few.
const REQUESTS_FIRST: usize = 4;
const REQUESTS_MIN: usize = 2;
const REQUESTS_MAX: usize = 32;
/// The number grows as long as the answers of a group stay below this size.
const ANSWER_BYTES_MAX: usize = 1024 * 1024;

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
