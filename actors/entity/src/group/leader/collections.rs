//! Stores what a call has changed in its collections, and marks those that its state no longer has as garbage.

use super::led_group::LedGroup;
use super::mode::Work;
use crate::call::api::collection::Handle;
use crate::call::api::collection::scope::Collected;
use crate::call::wire::protocol::{Call, Replacement, Staged};
use crate::error::EntityError;
use crate::store::rows::{self, Address, Collections, EXPIRY};
use crate::store::view::Changes;
use bytes::Bytes;
use ringwork_core::wire::{codec, stored};

/// Smaller keys are not listed by their size.
const LISTED_BYTES_MIN: u64 = 64 * 1024;

/// Rounds down to five bits, so that few calls have to move their key in the list.
fn listed_size(bytes: u64) -> Option<u64> {
    (bytes >= LISTED_BYTES_MIN).then(|| bytes & u64::MAX << (bytes.ilog2() - 4))
}

/// Updates the key's list of collections for its new state. It looks at the encoded state, because that also has
/// the fields that this program does not know.
pub(super) fn list_collections(
    group: &LedGroup,
    address: &Address,
    state: &[u8],
    created: &[u64],
    changes: &mut Changes,
) -> Result<(), EntityError> {
    if !created.is_empty() {
        group.require_upgrade("collections")?;
    }
    let before: Collections = group.pending.read(&address.collections())?.unwrap_or_default();
    let mut known = [&before.ids, created].concat();
    known.sort_unstable();

    let (mut ids, mut bytes) = (Vec::new(), state.len() as u64);
    for (_, handle) in Handle::find_in(state).filter(|(_, handle)| known.binary_search(&handle.id).is_ok()) {
        ids.push(handle.id);
        bytes = bytes.saturating_add(handle.bytes);
    }
    ids.sort_unstable();
    if created.iter().any(|id| ids.binary_search(id).is_err()) {
        let why = "a `Map` or `Log` must be serialized as a plain part of the state";
        return Err(EntityError::Failed(why.to_owned()));
    }

    let after = Collections { listed_bytes: listed_size(bytes).filter(|_| !ids.is_empty()), ids };
    if after != before {
        let dropped = before.ids.iter().filter(|id| after.ids.binary_search(id).is_err());
        changes.extend(dropped.map(|id| (address.garbage(*id), Some(Bytes::new()))));
        changes.extend(before.listed_bytes.map(|bytes| (address.size(bytes), None)));
        changes.extend(after.listed_bytes.map(|bytes| (address.size(bytes), Some(Bytes::new()))));
        changes.insert(address.collections(), Some(stored(&after)?.into()).filter(|_| !after.ids.is_empty()));
    }
    Ok(())
}

/// Converted elements may be too many for one entry, so they go ahead. They count as garbage until the entry with
/// `changes` is committed.
pub(super) fn write_elements(
    group: &mut LedGroup,
    address: &Address,
    collected: Collected,
    changes: &mut Changes,
) {
    if !collected.converted.is_empty() {
        let marks = collected.created.iter().map(|id| address.garbage(*id));
        changes.extend(marks.clone().map(|mark| (mark, None)));
        for row in marks.map(|mark| (mark, Some(Bytes::new()))).chain(collected.converted) {
            group.pending.write([row].into());
        }
    }
    changes.extend(collected.rows);
}

/// Whether the key has the collection of this mark.
pub(super) fn is_listed(group: &LedGroup, address: &Address, mark: &[u8]) -> Result<bool, EntityError> {
    let listed: Collections = group.pending.read(&address.collections())?.unwrap_or_default();
    Ok(listed.ids.iter().any(|id| address.garbage(*id) == mark))
}

fn require_staged(
    group: &LedGroup,
    address: &Address,
    collection: u64,
    deadline_ms: u64,
) -> Result<(), EntityError> {
    let expiry = group.pending.get(&rows::at_time(EXPIRY, deadline_ms, &address.garbage(collection)))?;
    expiry.map(drop).ok_or_else(|| {
        EntityError::Wrong("the repair of this key has taken too long, or a clock is wrong".to_owned())
    })
}

pub(super) fn stage(group: &mut LedGroup, staged: Staged) -> Result<(), EntityError> {
    let Staged { address, collection, deadline_ms, is_first, elements } = staged;
    group.check(Work::Write)?;

    // Calls may have changed it since this request first came.
    let mark = address.garbage(collection);
    if is_listed(group, &address, &mark)? {
        return Ok(());
    }

    if is_first && group.now_ms() < deadline_ms {
        group.pending.write([(rows::at_time(EXPIRY, deadline_ms, &mark), Some(Bytes::new()))].into());
    }
    require_staged(group, &address, collection, deadline_ms)?;
    group.pending.write(
        elements.into_iter().map(|(key, value)| (address.element(collection, &key), Some(value.0))).collect(),
    );
    Ok(())
}

pub(super) fn check_replacement(group: &LedGroup, call: &Call) -> Result<(), EntityError> {
    let Replacement { collections, deadline_ms, .. } = codec::decode(&call.arguments)?;
    collections.into_iter().try_for_each(|id| require_staged(group, &call.address, id, deadline_ms))
}
