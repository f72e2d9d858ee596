//! An earlier release can store a value that expires, after a rollback or from a link. It does not write the rows by
//! which lists hide such a value and sweeps find it. So a keyspace that this release has not created is read once.

use crate::kv::KvError;
use crate::rows;
use bytes::Bytes;
use ringwork_core::module::keyspace::{Keyspace, Read};
use ringwork_core::module::store::{Direction, Flow, KeyRange, StoreError};
use std::ops::Bound;

/// Its value is [`DONE`], or else a NUL and the last name that was read.
const PROGRESS: &[u8] = b"\0E";
const DONE: &[u8] = &[1];
/// What one turn reads. That takes about a millisecond.
const OBJECTS_PER_TURN_MAX: usize = 500;
const BYTES_PER_TURN_MAX: usize = 1024 * 1024;

pub(crate) fn is_done(read: &dyn Read) -> Result<bool, StoreError> {
    Ok(read.get(PROGRESS)?.is_some_and(|progress| progress == DONE) || !rows::has_objects(read)?)
}

/// Stages the flag for a keyspace that gets its first object.
pub(crate) fn mark_done(keyspace: &Keyspace) {
    keyspace.put(PROGRESS, DONE);
}

/// Stages the missing rows of some more objects. Returns whether there are more.
pub(crate) fn adopt_some(keyspace: &Keyspace) -> Result<bool, KvError> {
    if is_done(keyspace)? {
        return Ok(false);
    }

    let done =
        keyspace.get(PROGRESS)?.filter(|progress| progress.len() > 1).map(|progress| progress.slice(1..));
    let range = KeyRange { start: done.map_or(Bound::Unbounded, Bound::Excluded), end: Bound::Unbounded };
    let mut found = Vec::new();
    let mut bytes = 0;
    let mut last = None;
    keyspace.scan(&rows::names_within(&range), Direction::Ascending, &mut |name, row| {
        found.push((name.to_vec(), row.to_vec()));
        bytes += row.len();
        if found.len() < OBJECTS_PER_TURN_MAX && bytes < BYTES_PER_TURN_MAX {
            return Flow::Continue(());
        }
        last = Some(Bytes::from([&[0], name].concat()));
        Flow::Break(())
    })?;

    for (name, row) in found {
        // An unreadable object is reported when it is asked for.
        if let Ok(item) = rows::read(&name, &row) {
            rows::adopt(keyspace, &item, &row)?;
        }
    }
    keyspace.put(PROGRESS, last.clone().unwrap_or(Bytes::from_static(DONE)));
    Ok(last.is_some())
}
