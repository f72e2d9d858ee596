//! Converts keys in the background: those whose state has a new version but whose elements do not, and on an
//! operator's request all others. Untouched keys are otherwise left alone, so that a deploy can be rolled back.

use super::Leader;
use super::calls::Invocation;
use super::mode::Work;
use crate::call::method::MIGRATE;
use crate::call::migration::{self, Stepped};
use crate::call::protocol::{Answer, Call, Fault, Identity, ReplyTo};
use crate::call::state;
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
use ringwork_platform::time::Moment;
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
    queued: std::collections::BTreeSet<Address>,
}

impl Migrations {
    pub(super) fn new(has_raised_versions: bool) -> Self {
        Self {
            keys_from: has_raised_versions.then(|| migrations::KEYS.into()),
            may_have_search: has_raised_versions,
            queued: Default::default(),
        }
    }

    pub(super) fn has_work(&self) -> bool {
        self.keys_from.is_some() || self.may_have_search
    }

    /// Takes a row that was stored, and returns whether it asks for a step. So a key has one step under way at most.
    pub(super) fn note(&mut self, row: &Bytes) -> bool {
        let is_of_key = row.starts_with(migrations::KEYS);
        if is_of_key {
            self.keys_from = self.keys_from.take().into_iter().chain([row.clone()]).min();
        }

        let is_search = row.starts_with(migrations::SEARCHES);
        self.may_have_search |= is_search;
        is_of_key || is_search
    }
}

impl Leader {
    /// Has a key converted, unless that has begun. One that has failed is tried again only with `retries`.
    pub(super) fn want_migration(
        &self,
        address: &Address,
        retries: bool,
        changes: &mut Changes,
    ) -> Result<(), EntityError> {
        let row = migrations::key_row(address.parts());
        let known: Option<KeyProgress> = self.pending.read(&row)?;
        if known.is_none_or(|known| retries && known.failure.is_some()) {
            changes.insert(row, Some(stored(&KeyProgress::default())?.into()));
        }
        Ok(())
    }

    /// Has all keys of an entity converted.
    pub(super) fn begin_migration(&mut self, entity: &str, version: u32) -> Result<(), EntityError> {
        self.check(Work::Write)?;
        if self.local.entities.get(entity).is_none_or(|kind| kind.version != version) {
            let node = &self.local.node.name;
            return Err(EntityError::Refused(format!(
                "node {node} runs another version of {entity}; finish the deploy"
            )));
        }

        // No key can be older than the first version.
        let search =
            Search { version, next: (version > 1).then(|| Blob(rows::states(entity, ""))), keys_found: 0 };
        self.pending.write([(migrations::search_row(entity), Some(stored(&search)?.into()))].into());
        Ok(())
    }

    pub(super) fn migrate(&mut self) -> Result<(), EntityError> {
        if !self.migrations.has_work() || !self.may(Work::Write) {
            return Ok(());
        }
        let begun = self.now();
        if begun < *locked(&self.local.migration_step_at) {
            return Ok(());
        }

        let done = match self.migrations.keys_from.clone() {
            Some(first) => self.step_keys(first, begun + TURN_WITHIN),
            None => self.search_keys(),
        };

        let ended = self.now();
        *locked(&self.local.migration_step_at) = ended + ended.saturating_sub(begun) * PAUSE_FACTOR;
        done
    }

    fn step_keys(&mut self, first: Bytes, until: Moment) -> Result<(), EntityError> {
        let range = KeyRange { start: Bound::Included(first), ..KeyRange::prefix(migrations::KEYS) };
        let rows = self.pending.stored.keys(&range, TURN_KEYS)?;
        self.migrations.keys_from = rows.get(TURN_KEYS - 1).map(|last| join(&[last, &[0]]));

        for (number, row) in rows.iter().enumerate() {
            if number > 0 && self.now() > until {
                self.migrations.note(row);
                break;
            }
            self.step_key(row).inspect_err(|_| _ = self.migrations.note(row))?;
        }
        Ok(())
    }

    fn step_key(&mut self, row: &Bytes) -> Result<(), EntityError> {
        let address = migrations::address_of(row).filter(|it| self.local.entities.contains_key(it.entity()));
        let Some(address) = address.filter(|_| self.pending.unstored(row).is_none()) else { return Ok(()) };
        let progress = self.pending.read::<KeyProgress>(row)?;
        let Some(progress) = progress.filter(|it| it.failed_in_term != Some(self.term)) else {
            return Ok(());
        };

        // It waits for its turn like any other call, because an `async` method may have the key.
        let arguments = codec::encode(&progress)?.into();
        if !self.migrations.queued.insert(address.clone()) {
            return Ok(());
        }
        let call = Call::new(address, MIGRATE.to_owned(), arguments, Identity::Call(self.fresh_call_id()));
        self.call(Invocation::new(call, self.now(), Duration::MAX, ReplyTo::default()));
        Ok(())
    }

    /// Stores how far a key has come. If that is lost, the step is repeated, and finds its elements converted.
    pub(super) fn end_migration_step(&mut self, address: &Address, answer: Answer) {
        self.migrations.queued.remove(address);

        let row = migrations::key_row(address.parts());
        let is_lasting = |error: &EntityError| match error {
            EntityError::Refused(_) => error.is_quarantined() || state::is_unusable(error),
            other => *other != EntityError::Unknown,
        };
        let stepped = match answer.and_then(|reply| Ok(codec::decode(&reply)?)) {
            Ok(stepped) => stepped,
            Err(Fault::Error(error)) if is_lasting(&error) => Stepped::Failed(error.to_string()),
            Err(_) => {
                self.migrations.note(&row);
                return;
            }
        };

        let progress = match stepped {
            Stepped::Unfinished(progress) => Some(progress),
            Stepped::Finished => {
                locked(&self.local.notices).remove(address, |concern| concern == Concern::Unmigrated);
                None
            }
            Stepped::Failed(why) => {
                self.local.notice(Concern::Unmigrated, address, &why);
                Some(KeyProgress {
                    failure: Some(why),
                    failed_in_term: Some(self.term),
                    ..KeyProgress::default()
                })
            }
        };

        self.local.counters.migration_steps.fetch_add(1, Relaxed);
        // Texts and numbers can always be encoded.
        if let Ok(value) = progress.as_ref().map(stored).transpose() {
            self.pending.write([(row, value.map(Bytes::from))].into());
        }
    }

    /// Looks at the next states of each entity that an operator wants converted.
    fn search_keys(&mut self) -> Result<(), EntityError> {
        for kind in self.local.clone().entities.values().filter(|kind| kind.version > 1) {
            let row = migrations::search_row(kind.name);
            let search = self.pending.read::<Search>(&row)?.filter(|_| self.pending.unstored(&row).is_none());
            let Some(mut search) = search.filter(|search| search.version == kind.version) else { continue };
            let Some(first) = search.next.take() else { continue };

            let range = KeyRange {
                start: Bound::Included(first.0),
                ..KeyRange::prefix(&rows::states(kind.name, ""))
            };
            let page = self.pending.stored.page(&range, SEARCHED_BYTES)?;
            let outdated = page.rows.iter().filter(|(_, state)| migration::is_outdated(state, kind.version));

            let mut changes = Changes::new();
            for address in outdated.filter_map(|(row, _)| Address::of_row(row)) {
                self.want_migration(&address, true, &mut changes)?;
                search.keys_found += 1;
            }
            changes.insert(row, Some(stored(&Search { next: page.next, ..search })?.into()));
            self.pending.write(changes);
        }

        self.migrations.may_have_search = false;
        Ok(())
    }
}
