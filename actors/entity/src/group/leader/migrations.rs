//! Converts keys in the background: those whose state has a new version but whose elements do not, and on an
//! operator's request all others. Untouched keys are otherwise left alone, so that a deploy can be rolled back.

use super::led_group::LedGroup;
use super::mode::Work;
use super::scheduler::{BackgroundWork, OwnCall, Step};
use crate::call::api::method::MIGRATE;
use crate::call::api::migration::{self, Stepped};
use crate::call::api::state;
use crate::call::wire::protocol::{Answer, Fault};
use crate::error::EntityError;
use crate::group::notices::Concern;
use crate::store::migrations::{self, KeyProgress, Search};
use crate::store::rows::{self, Address, join};
use crate::store::view::Changes;
use bytes::Bytes;
use ringwork_core::module::store::KeyRange;
use ringwork_core::wire::blob::Blob;
use ringwork_core::wire::{codec, stored};
use ringwork_platform::locks::locked;
use std::collections::{BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// One turn of a group ends after so many keys, or after this time.
const TURN_KEYS: usize = 32;
const TURN_WITHIN: Duration = Duration::from_micros(500);
const SEARCHED_BYTES: usize = 4 * 1024;
/// After a turn, all groups of the node pause so many times as long. Replicating the rows costs more than the turn.
const PAUSE_FACTOR: u32 = 19;

pub(super) struct Migrations {
    /// No key that waits for its next step is before this row; `None` if there is none at all.
    keys_from: Option<Bytes>,
    may_have_search: bool,
    /// The keys whose step waits behind an `async` method.
    queued: BTreeSet<Address>,
    /// The rows of the keys that the running turn has yet to look at.
    turn: VecDeque<Bytes>,
}

impl Migrations {
    pub(super) fn new(group: &LedGroup) -> Self {
        let has_raised_versions = group.host.entities().values().any(|kind| kind.version > 1);
        Self {
            keys_from: has_raised_versions.then(|| migrations::KEYS.into()),
            may_have_search: has_raised_versions,
            queued: BTreeSet::new(),
            turn: VecDeque::new(),
        }
    }

    /// Takes a row that was stored, and returns whether it asks for a step. So a key has one step under way at most.
    fn note(&mut self, row: &Bytes) -> bool {
        let is_of_key = row.starts_with(migrations::KEYS);
        if is_of_key {
            self.keys_from = self.keys_from.take().into_iter().chain([row.clone()]).min();
        }

        let is_search = row.starts_with(migrations::SEARCHES);
        self.may_have_search |= is_search;
        is_of_key || is_search
    }

    /// Goes on with a turn until a key needs a call.
    fn next_call(&mut self, step: &mut Step<'_>) -> Result<Option<OwnCall>, EntityError> {
        if step.calls_made == 0 {
            debug_assert!(self.turn.is_empty(), "the last turn has not ended");
            let Some(first) = self.keys_from.clone() else {
                return self.search_keys(step.group).map(|()| None);
            };

            let range = KeyRange { start: Bound::Included(first), ..KeyRange::prefix(migrations::KEYS) };
            self.turn = step.group.pending.stored.keys(&range, TURN_KEYS)?.into();
            self.keys_from = self.turn.get(TURN_KEYS - 1).map(|last| join(&[last, &[0]]));
        }

        // The first key is looked at however late it is.
        let mut is_first = step.calls_made == 0;
        while let Some(row) = self.turn.front().cloned()
            && (std::mem::take(&mut is_first) || step.group.now() <= step.begun + TURN_WITHIN)
        {
            let call = self.step_key(step.group, &row)?;
            self.turn.pop_front();
            if call.is_some() {
                return Ok(call);
            }
        }
        Ok(None)
    }

    fn step_key(&mut self, group: &LedGroup, row: &Bytes) -> Result<Option<OwnCall>, EntityError> {
        let address =
            migrations::address_of(row).filter(|it| group.host.entities().contains_key(it.entity()));
        let Some(address) = address.filter(|_| group.pending.unstored(row).is_none()) else {
            return Ok(None);
        };
        let progress = group.pending.read::<KeyProgress>(row)?;
        let Some(progress) = progress.filter(|it| it.failed_in_term != Some(group.term)) else {
            return Ok(None);
        };

        // It waits for its turn like any other call, because an `async` method may have the key.
        let arguments = codec::encode(&progress)?.into();
        if !self.queued.insert(address.clone()) {
            return Ok(None);
        }
        Ok(Some(OwnCall { address, method: MIGRATE.to_owned(), arguments, visit: None }))
    }

    /// Stores how far a key has come. If that is lost, the step is repeated, and finds its elements converted.
    pub(super) fn end_migration_step(&mut self, group: &mut LedGroup, address: &Address, answer: Answer) {
        self.queued.remove(address);

        let row = migrations::key_row(address.parts());
        let is_lasting = |error: &EntityError| match error {
            EntityError::Refused(_) => error.is_quarantined() || state::is_unusable(error),
            other => *other != EntityError::Unknown,
        };
        let stepped = match answer.and_then(|reply| Ok(codec::decode(&reply)?)) {
            Ok(stepped) => stepped,
            Err(Fault::Error(error)) if is_lasting(&error) => Stepped::Failed(error.to_string()),
            Err(_) => {
                self.note(&row);
                return;
            }
        };

        let progress = match stepped {
            Stepped::Unfinished(progress) => Some(progress),
            Stepped::Finished => {
                locked(group.host.notices()).remove(address, |concern| concern == Concern::Unmigrated);
                None
            }
            Stepped::Failed(why) => {
                group.notice(Concern::Unmigrated, address, &why);
                Some(KeyProgress {
                    failure: Some(why),
                    failed_in_term: Some(group.term),
                    ..KeyProgress::default()
                })
            }
        };

        group.host.counters().migration_steps.fetch_add(1, Relaxed);
        // Texts and numbers can always be encoded.
        if let Ok(value) = progress.as_ref().map(stored).transpose() {
            group.pending.write([(row, value.map(Bytes::from))].into());
        }
    }

    /// Looks at the next states of each entity that an operator wants converted.
    fn search_keys(&mut self, group: &mut LedGroup) -> Result<(), EntityError> {
        for kind in group.host.clone().entities().values().filter(|kind| kind.version > 1) {
            let row = migrations::search_row(kind.name);
            let search =
                group.pending.read::<Search>(&row)?.filter(|_| group.pending.unstored(&row).is_none());
            let Some(mut search) = search.filter(|search| search.version == kind.version) else { continue };
            let Some(first) = search.next.take() else { continue };

            let range = KeyRange {
                start: Bound::Included(first.0),
                ..KeyRange::prefix(&rows::states(kind.name, ""))
            };
            let page = group.pending.stored.page(&range, SEARCHED_BYTES)?;
            let outdated = page.rows.iter().filter(|(_, state)| migration::is_outdated(state, kind.version));

            let mut changes = Changes::new();
            for address in outdated.filter_map(|(row, _)| Address::of_row(row)) {
                want_migration(group, &address, true, &mut changes)?;
                search.keys_found += 1;
            }
            changes.insert(row, Some(stored(&Search { next: page.next, ..search })?.into()));
            group.pending.write(changes);
        }

        self.may_have_search = false;
        Ok(())
    }
}

impl BackgroundWork for Migrations {
    fn subject(&self) -> &'static str {
        "migrations"
    }

    fn has_work(&self) -> bool {
        self.keys_from.is_some() || self.may_have_search
    }

    fn note_stored(&mut self, row: &Bytes) -> bool {
        row.first() == Some(&rows::DERIVED) && self.note(row)
    }

    fn step(&mut self, step: &mut Step<'_>) -> Result<Option<OwnCall>, EntityError> {
        let group = &*step.group;
        let may_begin = || {
            self.has_work() && group.may(Work::Write) && step.begun >= *locked(group.host.migration_step_at())
        };
        if step.calls_made == 0 && !may_begin() {
            return Ok(None);
        }

        let next = self.next_call(step);
        if !matches!(next, Ok(Some(_))) {
            // The next turn begins with the first key that this one has left.
            if let Some(row) = std::mem::take(&mut self.turn).front() {
                self.note(row);
            }
            let ended = step.group.now();
            *locked(step.group.host.migration_step_at()) =
                ended + ended.saturating_sub(step.begun) * PAUSE_FACTOR;
        }
        next
    }
}

/// Has a key converted, unless that has begun. One that has failed is tried again only with `retries`.
pub(super) fn want_migration(
    group: &LedGroup,
    address: &Address,
    retries: bool,
    changes: &mut Changes,
) -> Result<(), EntityError> {
    let row = migrations::key_row(address.parts());
    let known: Option<KeyProgress> = group.pending.read(&row)?;
    if known.is_none_or(|known| retries && known.failure.is_some()) {
        changes.insert(row, Some(stored(&KeyProgress::default())?.into()));
    }
    Ok(())
}

/// Has all keys of an entity converted.
pub(super) fn begin_migration(group: &mut LedGroup, entity: &str, version: u32) -> Result<(), EntityError> {
    group.check(Work::Write)?;
    if group.host.entities().get(entity).is_none_or(|kind| kind.version != version) {
        let node = group.host.name();
        return Err(EntityError::Refused(format!(
            "node {node} runs another version of {entity}; finish the deploy"
        )));
    }

    // No key can be older than the first version.
    let search =
        Search { version, next: (version > 1).then(|| Blob(rows::states(entity, ""))), keys_found: 0 };
    group.pending.write([(migrations::search_row(entity), Some(stored(&search)?.into()))].into());
    Ok(())
}
