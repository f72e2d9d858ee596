//! Messages that arrive after a reader has passed their id: from the other side of a network partition, under a
//! client's UUIDv7, by repair, a link or a restore.
//!
//! A reader passes an id only in a read from a majority of the replicas, and each of these *promises* to record any
//! message that still arrives below it. The record is a *late row*, numbered by the replica in the order of arrival.
//! The reader's cursor has the last number that it has taken from each replica. Any two majorities share a replica, so
//! a later read finds the row, whichever replicas it asks.
//!
//! `rows` is the part of a replica, `progress` what a cursor remembers, `poll` the part of a reader, and `carrier` how
//! their messages travel.

pub(crate) mod carrier;
pub(crate) mod poll;
pub(crate) mod progress;
pub(crate) mod rows;

#[cfg(test)]
mod tests;

use crate::cursor::hash;
use crate::id::MessageId;
use serde::{Deserialize, Serialize};

const CHECK_BITS: u32 = 16;

/// The number of a late row at one replica: the time of the arrival, and 16 bits of a hash of the message's id. These
/// bits tell a replica that a reader's number is not one of its own, as after a rebuild. If they are zero, the number
/// names no row, and only stands for a time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Arrival(pub(crate) u64);

impl Arrival {
    /// The number before all rows of this millisecond.
    pub(crate) fn at_ms(time_ms: u64) -> Self {
        Self(time_ms.min(u64::MAX >> CHECK_BITS) << CHECK_BITS)
    }

    /// The number of the row after this one, which is for `id` and not earlier than `time_ms`.
    pub(crate) fn next(self, time_ms: u64, id: MessageId) -> Self {
        let check = (hash(&id) >> (u64::BITS - CHECK_BITS)).max(1);
        Self(Self::at_ms(time_ms.max(self.time_ms() + 1)).0 | check)
    }

    pub(crate) fn time_ms(self) -> u64 {
        self.0 >> CHECK_BITS
    }

    pub(crate) fn is_of_row(self) -> bool {
        self != Self::at_ms(self.time_ms())
    }
}
