//! Stores the events of a key, and gives them to followers. A follower asks for those after the last one that it has,
//! so the leader need not remember it.

use super::led_group::LedGroup;
use crate::call::api::context::Effects;
use crate::call::api::method::Allow;
use crate::call::wire::protocol::{EVENTS_WAIT, Events, Fault, ReplyTo};
use crate::call::wire::requests::{Question, ReadEvents};
use crate::error::EntityError;
use crate::store::disk::parse;
use crate::store::rows::{self, Address};
use crate::store::view::Changes;
use bytes::Bytes;
use ringwork_core::module::store::StoreError;
use ringwork_core::wire::blob::Blob;
use ringwork_core::wire::stored;
use ringwork_platform::time::Moment;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

const EVENTS_KEPT: u64 = 1000;
/// Followers still get the last events of a deleted key.
const KEPT_AFTER_DELETION_MS: u64 = 60_000;
const PAGE_BYTES: usize = 64 * 1024;

/// The ids of the events that are kept.
pub(super) fn kept(newest: u64) -> RangeInclusive<u64> {
    newest.saturating_sub(EVENTS_KEPT) + 1..=newest
}

/// No event has this id. Its row has the newest id at the last deletion of the key, while those events are kept.
pub(super) const DELETED_THROUGH: u64 = 0;

type GetRow<'a> = &'a dyn Fn(&[u8]) -> Result<Option<Bytes>, StoreError>;

/// The events after an id, and the id of the newest one.
///
/// The events of a deleted key go to nobody once the key is used again. They also do not go to those whom a guard has
/// admitted by the present state: see [`super::Leader::deleted_events`].
pub(super) fn page(
    get: GetRow<'_>,
    address: &Address,
    after: Option<u64>,
    is_guarded: bool,
) -> Result<(Events, u64), EntityError> {
    let newest = get(&address.newest_event())?.as_deref().map_or(Ok(0), parse)?;
    let after = after.unwrap_or(newest);
    if after < newest
        && let Some(deleted_through) =
            get(&address.event(DELETED_THROUGH))?.as_deref().map(parse::<u64>).transpose()?
        && after < deleted_through
        && (is_guarded || newest > deleted_through || get(&address.state())?.is_some())
    {
        return Err(EntityError::Behind { newest });
    }
    Ok((page_through(get, address, after, newest)?, newest))
}

pub(super) fn page_through(
    get: GetRow<'_>,
    address: &Address,
    after: u64,
    newest: u64,
) -> Result<Events, EntityError> {
    let mut page = Events { after, events: Vec::new() };
    let mut bytes = 0;
    while page.last_id() != newest && bytes <= PAGE_BYTES {
        let row = address.event(page.last_id().saturating_add(1));
        let json = get(&row)?.ok_or(EntityError::Behind { newest })?;
        bytes += row.len() + json.len();
        page.events.push(Blob(json));
    }
    Ok(page)
}

struct Waiting {
    after: u64,
    until: Moment,
    reply: ReplyTo,
}

/// The followers that have all events. Each node limits its own, and none waits for long.
#[derive(Default)]
pub(super) struct Followers {
    by_key: BTreeMap<Address, Vec<Waiting>>,
    check_at: Moment,
}

impl Followers {
    /// They ask again, which also shows whether this replica still leads.
    pub(super) fn release_expired(&mut self, now: Moment) {
        if now < self.check_at {
            return;
        }
        self.check_at = now + EVENTS_WAIT / 10;
        self.by_key.retain(|_, waiting| {
            for Waiting { after, reply, .. } in waiting.extract_if(.., |one| one.until <= now) {
                reply.send(ReadEvents::answer(&Events { after, events: Vec::new() }));
            }
            !waiting.is_empty()
        });
    }

    /// For nodes of earlier releases, and all others until those are upgraded.
    pub(super) fn follow(&mut self, group: &LedGroup, address: Address, after: Option<u64>, reply: ReplyTo) {
        let found = page(&|row| group.pending.stored.get(row), &address, after, false).map(|(page, _)| page);
        match (found, after) {
            (Ok(found), Some(after)) if found.events.is_empty() => {
                let until = group.now() + EVENTS_WAIT;
                self.by_key.entry(address).or_default().push(Waiting { after, until, reply });
            }
            // The next leader can read them.
            (Err(_), _) if group.pending.stored.is_damaged() => reply.send(Err(Fault::Busy)),
            (found, _) => {
                reply.send(found.map_err(Fault::Error).and_then(|found| ReadEvents::answer(&found)))
            }
        }
    }

    pub(super) fn wake_followers(&mut self, group: &LedGroup, row: &[u8]) {
        let Some(address) = Address::of_row(row) else { return };
        for Waiting { after, reply, .. } in self.by_key.remove(&address).unwrap_or_default() {
            self.follow(group, address.clone(), Some(after), reply);
        }
    }
}

pub(super) fn add_events(
    group: &LedGroup,
    address: &Address,
    effects: &Effects,
    changes: &mut Changes,
) -> Result<(), EntityError> {
    if effects.events.is_empty() && !effects.deletes {
        return Ok(());
    }
    let row = address.newest_event();
    let mut newest: u64 = group.pending.get(&row)?.as_deref().map_or(Ok(0), parse)?;

    for json in &effects.events {
        newest += 1;
        changes.insert(address.event(newest), Some(json.clone().into()));
        changes.extend((newest > EVENTS_KEPT).then(|| (address.event(newest - EVENTS_KEPT), None)));
    }

    if effects.deletes && newest > 0 {
        // The events of an earlier life of the key must not pass for those of this one.
        let mark = address.event(DELETED_THROUGH);
        let earlier = group.pending.read::<u64>(&mark)?.unwrap_or(0);
        if earlier == newest {
            return Ok(());
        }
        changes.extend(kept(earlier).map(|id| (address.event(id), None)));
        changes.insert(mark, Some(stored(&newest)?.into()));
    }

    // The number outlasts a deletion, so that no id is used twice.
    if newest > 0 {
        let expiry = effects
            .deletes
            .then(|| rows::at_time(rows::EXPIRY, group.now_ms() + KEPT_AFTER_DELETION_MS, &row));
        for row in expiry.into_iter().chain([row]) {
            changes.insert(row, Some(stored(&newest)?.into()));
        }
    }
    Ok(())
}

pub(super) fn newest_event(group: &LedGroup, address: &Address) -> Result<u64, StoreError> {
    Ok(group.pending.read(&address.newest_event())?.unwrap_or(0))
}

/// `changes` delete a key. Its state and collections stay for as long as its events, if those have a guard.
pub(super) fn keep_state_for_guard(
    group: &LedGroup,
    address: &Address,
    changes: &mut Changes,
) -> Result<(), EntityError> {
    let kind = group.host.entities().get(address.entity());
    let is_guarded = kind.is_some_and(|kind| matches!(kind.events.allow, Allow::Guard(..)));
    if !is_guarded || !changes.contains_key(&address.event(DELETED_THROUGH)) {
        return Ok(());
    }

    let expiry = |row: &[u8], after_ms| rows::at_time(rows::EXPIRY, group.now_ms() + after_ms, row);
    let row = address.deleted_state(group.pending.read_after(changes, &address.newest_event())?.unwrap_or(0));
    changes.insert(expiry(&row, KEPT_AFTER_DELETION_MS), Some(Bytes::new()));
    changes.insert(row, group.pending.get(&address.state())?);

    // The elements go after the state, so that a guard never sees a part of them.
    let garbage = Vec::from_iter(changes.keys().filter(|row| row[0] == rows::GARBAGE).cloned());
    for row in garbage {
        changes.remove(&row);
        changes.insert(expiry(&row, KEPT_AFTER_DELETION_MS + 1), Some(Bytes::new()));
    }
    Ok(())
}

/// An operator's deletion also removes what a method's deletion has left for the guard.
pub(super) fn drop_state_for_guard(
    group: &LedGroup,
    address: &Address,
    changes: &mut Changes,
) -> Result<(), StoreError> {
    let through = group.pending.read(&address.event(DELETED_THROUGH))?;
    changes.extend(through.map(|through| (address.deleted_state(through), None)));
    Ok(())
}

/// Followers find a gap, and read the state again.
pub(super) fn skip_event(
    group: &LedGroup,
    address: &Address,
    changes: &mut Changes,
) -> Result<(), EntityError> {
    if let Some(newest) = group.pending.read::<u64>(&address.newest_event())? {
        changes.insert(address.newest_event(), Some(stored(&(newest + 1))?.into()));
        changes.extend(kept(newest).map(|id| (address.event(id), None)));
    }
    Ok(())
}
