//! Keeps the indexes of a group in step with its states, and builds them for the keys that are there already.
//!
//! The record of an entity names the indexes that all leaders have maintained since it was written. So a leader whose
//! program has others replaces it before its first call. The terms of a key are stored, and never computed again to
//! remove them, because the code may have changed.
//!
//! If an enum in the terms has only gained variants, the index goes on under its earlier definition, which old and new
//! leaders can both serve.

use super::led_group::LedGroup;
use super::mode::{Obstacle, Work};
use super::scheduler::{BUSY_PAUSE, BackgroundWork, IDLE_PAUSE, OwnCall, Step, TermsOf};
use super::unindexed::Unindexed;
use crate::call::api::entity::Index;
use crate::call::api::method::Kind;
use crate::call::wire::protocol::{SKIPPED_TERMS, Scan};
use crate::error::EntityError;
use crate::group::notices::Concern;
use crate::mutant::{Mutant, planted};
use crate::store::indexes::{self, IndexId, IndexRecord, Terms, UNINDEXED};
use crate::store::rows::Address;
use crate::store::view::Changes;
use bytes::Bytes;
use ringwork_core::knobs;
use ringwork_core::module::store::KeyRange;
use ringwork_core::wire::blob::Blob;
use ringwork_core::wire::stored;
use ringwork_platform::locks::locked;
use ringwork_platform::time::Moment;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

/// A step of a build ends at either of these, and calls get their turn.
const STEP_KIB: usize = 16;
const STEP_WITHIN: Duration = Duration::from_millis(2);
const RETRY_AFTER: Duration = Duration::from_secs(1);

const UNINDEXED_RETRY_WITHIN: Duration = Duration::from_millis(2);

pub(super) struct Indexes {
    /// The records as they are after all waiting rows, each with the time of its next step.
    records: BTreeMap<&'static str, (IndexRecord, Moment)>,
    unindexed: Unindexed,
    /// For each entity: the present and the stored definition of the indexes in which these differ.
    continued: BTreeMap<&'static str, Vec<(IndexId, IndexId)>>,
}

impl BackgroundWork for Indexes {
    fn subject(&self) -> &'static str {
        "indexes"
    }

    fn has_work(&self) -> bool {
        let is_being_built =
            |(record, _): &(IndexRecord, _)| record.next.is_some() && record.obstacle.is_none();
        self.records.values().any(is_being_built) || self.unindexed.are_being_retried()
    }

    /// Calls are refused until the end of an upgrade is noticed, which each step checks.
    fn idle_pause(&self, group: &LedGroup) -> Duration {
        if group.upgrade.is_err() { BUSY_PAUSE } else { IDLE_PAUSE }
    }

    fn step(&mut self, step: &mut Step<'_>) -> Result<Option<OwnCall>, EntityError> {
        self.follow_upgrade(step.group)?;
        let built = self.build_indexes(step.group, step.terms_of, step.begun);
        let retried = self.retry_unindexed(step.group, step.terms_of, step.begun);
        built.and(retried).map(|()| None)
    }

    /// A restore waits for an upgrade, too.
    fn step_while_closed(&mut self, group: &mut LedGroup) -> Result<(), EntityError> {
        self.follow_upgrade(group)
    }
}

impl Indexes {
    pub(super) fn open(group: &mut LedGroup) -> Result<Self, EntityError> {
        let mut indexes =
            Self { records: BTreeMap::new(), unindexed: Unindexed::new(), continued: BTreeMap::new() };
        indexes.open_indexes(group, &|_| false)?;
        Ok(indexes)
    }

    /// Updates [`LedGroup::upgrade`]. Indexes are maintained only while all members know their rows.
    fn follow_upgrade(&mut self, group: &mut LedGroup) -> Result<(), EntityError> {
        let before = std::mem::replace(&mut group.upgrade, group.host.upgrade());
        if before.is_ok() == group.upgrade.is_ok() {
            return Ok(());
        }
        self.open_indexes(group, &|_| false).inspect_err(|_| group.upgrade = before)
    }

    /// Whether queries have to look for keys that the indexes lack.
    pub(super) fn may_lack_keys(&self) -> bool {
        self.unindexed.may_exist()
    }

    /// Makes the records agree with this program. Complete indexes are built again if `distrusts` says so.
    pub(super) fn open_indexes(
        &mut self,
        group: &mut LedGroup,
        distrusts: &dyn Fn(&str) -> bool,
    ) -> Result<(), EntityError> {
        for kind in group.host.clone().entities().values() {
            let own = kind.indexes.iter().filter(|_| group.upgrade.is_ok());
            let own = Vec::from_iter(own.copied());
            let found: Option<IndexRecord> = group.pending.read(&indexes::record(kind.name))?;
            self.continued.remove(kind.name);
            if own.is_empty() && (found.is_none() || planted(Mutant::KeepRecordOfUnknownIndex)) {
                continue;
            }

            // `entities recover` skips terms, and may have begun with rows of which some are missing.
            let is_trusted =
                |record: &IndexRecord| group.term < record.term + SKIPPED_TERMS && !distrusts(kind.name);
            let found = found.filter(is_trusted);
            let own = self.choose_definitions(kind.name, &own, found.as_ref());

            match found {
                Some(record) if record.maintained == own => {
                    _ = self.records.insert(kind.name, (record, group.now()))
                }
                other => {
                    let mut complete = other.unwrap_or_default().complete;
                    complete.retain(|index| own.contains(index));
                    let [first, ..] = indexes::build_stages(kind.name).map(Blob);
                    let record = IndexRecord {
                        maintained: own,
                        complete,
                        next: Some(first),
                        obstacle: None,
                        term: group.term,
                    };
                    self.put_record(group, kind.name, record)?;
                }
            }
        }
        Ok(())
    }

    /// Returns what the record has to list as maintained.
    fn choose_definitions(
        &mut self,
        entity: &'static str,
        own: &[Index],
        found: Option<&IndexRecord>,
    ) -> Vec<IndexId> {
        let mut maintained = Vec::new();
        for index in own {
            let present = index.id();
            let definitions = found.and_then(|record| index.continued(&record.definitions_of(index.name)));
            let listed =
                indexes::listed(index.name, &definitions.unwrap_or_else(|| vec![present.definition]));

            if listed[0] != present {
                self.continued.entry(entity).or_default().push((present, listed[0].clone()));
            }
            maintained.extend(listed);
        }
        maintained
    }

    /// Gives the terms that this program has computed the labels under which the group stores them.
    fn as_stored(&self, entity: &str, mut terms: Terms) -> Terms {
        for (present, stored) in self.continued.get(entity).into_iter().flatten() {
            terms.relabel(present, stored);
        }
        terms
    }

    fn put_record(
        &mut self,
        group: &mut LedGroup,
        entity: &'static str,
        record: IndexRecord,
    ) -> Result<(), EntityError> {
        debug_assert!(
            record.complete.iter().all(|index| record.maintained.contains(index)),
            "an index that writes do not maintain cannot stay complete"
        );
        if record.maintained.is_empty() && record.next.is_none() {
            group.pending.write([(indexes::record(entity), None)].into());
            self.records.remove(entity);
        } else {
            group.pending.write([(indexes::record(entity), Some(stored(&record)?.into()))].into());
            self.records.insert(entity, (record, group.now()));
        }
        Ok(())
    }

    /// Replaces the terms of a key whose state has changed.
    pub(super) fn put_terms(
        &self,
        group: &LedGroup,
        address: &Address,
        terms: Terms,
        changes: &mut Changes,
    ) -> Result<(), EntityError> {
        let terms = match self.records.get(address.entity()) {
            Some((record, _)) if !record.maintained.is_empty() => self.as_stored(address.entity(), terms),
            None if group.host.entities().contains_key(address.entity()) => return Ok(()),
            // An operator can also delete the key of an entity that only other programs have.
            _ => Terms::default(),
        };
        let row = indexes::terms(address.parts());
        let before: Terms = group.pending.read(&row)?.unwrap_or_default();
        if before == terms {
            return Ok(());
        }

        for (these, others, is_added) in [(&before, &terms, false), (&terms, &before, true)] {
            let changed = these.0.iter().filter(|term| others.0.binary_search(term).is_err());
            let entries = changed.map(|term| indexes::entry(address, term));
            changes.extend(entries.map(|(row, value)| (row, is_added.then_some(value))));
        }
        changes.insert(row, Some(stored(&terms)?.into()).filter(|_| !terms.0.is_empty()));
        Ok(())
    }

    fn build_indexes(
        &mut self,
        group: &mut LedGroup,
        terms_of: TermsOf<'_>,
        now: Moment,
    ) -> Result<(), EntityError> {
        // A step lists stored keys, so all rows before the record have to be stored. Later calls index their own keys.
        let due = self.records.iter().find(|(entity, (record, step_at))| {
            record.next.is_some()
                && *step_at <= now
                && group.pending.unstored(&indexes::record(entity)).is_none()
        });
        let Some((&entity, (before, _))) = due else { return Ok(()) };
        let (before, mut record) = (before.clone(), before.clone());

        let kind = group.host.entities()[entity];
        record.obstacle = match group.check(Work::IndexBuild) {
            Ok(()) => {
                self.build_step(group, terms_of, &kind, &mut record).err().map(|error| error.to_string())
            }
            Err(Obstacle::DiskFull(why)) => Some(why),
            Err(other) => Some(EntityError::from(other).to_string()),
        };
        if record.next.is_none() {
            record.complete = record.maintained.clone();
        }

        let obstacle = record.obstacle.clone();
        if (&record.next, &record.obstacle) != (&before.next, &before.obstacle) {
            self.put_record(group, entity, record)?;
        }
        if let Some(why) = obstacle {
            self.records.entry(entity).and_modify(|(_, step_at)| *step_at = now + RETRY_AFTER);
            *locked(group.host.stuck_build()) =
                Some((format!("the indexes of {entity} cannot be built: {why}"), now));
        }
        Ok(())
    }

    /// After an error, the record has the row that has caused it.
    fn build_step(
        &mut self,
        group: &mut LedGroup,
        terms_of: TermsOf<'_>,
        kind: &Kind,
        record: &mut IndexRecord,
    ) -> Result<(), EntityError> {
        let until = group.now() + STEP_WITHIN;
        let stages = indexes::build_stages(kind.name);
        for (stage, prefix) in stages.iter().enumerate() {
            let Some(first) = record.next.clone().filter(|next| next.starts_with(prefix)) else { continue };
            let range = KeyRange { start: Bound::Included(first.0), ..KeyRange::prefix(prefix) };
            let page = group
                .pending
                .stored
                .page(&range, knobs::bound("KiB of a step of a build", STEP_KIB) * 1024)?;

            for (number, (row, value)) in page.rows.into_iter().enumerate() {
                record.next = Some(row.clone());
                if number > 0 && (group.now() > until || !group.may(Work::Job)) {
                    return Ok(());
                }
                let rest = &row[prefix.len()..];
                let changes = match stage {
                    0 => check_entry(group, kind, &row.0, indexes::split_entry(rest, &value))?,
                    1 => self.check_terms(group, &Address::new(kind.name, rest)?, record)?,
                    _ => self.index_key(group, terms_of, kind, &Address::new(kind.name, rest)?)?,
                };
                group.pending.write(changes);
            }

            // Without indexes there was only something to remove.
            let following = stages.get(stage + 1).filter(|_| stage == 0 || !record.maintained.is_empty());
            record.next = page.next.or(following.cloned().map(Blob));
        }
        Ok(())
    }

    /// Removes the terms of a key that cannot have any.
    fn check_terms(
        &self,
        group: &LedGroup,
        address: &Address,
        record: &IndexRecord,
    ) -> Result<Changes, EntityError> {
        let mut changes = Changes::new();
        if record.maintained.is_empty() || group.pending.get(&address.state())?.is_none() {
            self.put_terms(group, address, Terms::default(), &mut changes)?;
        }
        Ok(changes)
    }

    fn index_key(
        &mut self,
        group: &LedGroup,
        terms_of: TermsOf<'_>,
        kind: &Kind,
        address: &Address,
    ) -> Result<Changes, EntityError> {
        let with_key = |error| {
            EntityError::Failed(format!(
                "key {:?}: {error}; repair that key, or correct the program",
                address.key()
            ))
        };
        let terms = match terms_of(group, kind, address) {
            Ok(terms) => self.as_stored(kind.name, terms),
            // The queries of earlier releases would not say that a key is missing.
            Err(error) if error.is_of_the_store() || group.host.require_migrations().is_err() => {
                return Err(with_key(error));
            }
            Err(error) => self.unindexed.terms_of_unindexed(group, address, &error)?,
        };

        // Entries that the key lists already may have been lost.
        let entries = terms.0.iter().map(|term| indexes::entry(address, term));
        let mut changes = Changes::from_iter(entries.map(|(row, value)| (row, Some(value))));
        self.put_terms(group, address, terms, &mut changes)?;
        Ok(changes)
    }

    fn retry_unindexed(
        &mut self,
        group: &mut LedGroup,
        terms_of: TermsOf<'_>,
        now: Moment,
    ) -> Result<(), EntityError> {
        self.unindexed.list_if_due(group, now)?;

        let until = group.now() + UNINDEXED_RETRY_WITHIN;
        while group.now() <= until
            && let Some(address) = self.unindexed.next_to_retry()
            && group.may(Work::IndexBuild)
        {
            let kind = group.host.entities()[address.entity()];
            let changes = self.index_key(group, terms_of, &kind, &address)?;

            if changes.get(&indexes::entry(&address, UNINDEXED).0) == Some(&None) {
                group.pending.write(changes);
                locked(group.host.notices()).remove(&address, |concern| concern == Concern::Unindexed);
                self.unindexed.note_indexed(now);
            }
        }
        Ok(())
    }

    /// The error says why the rows of a scan may be incomplete.
    pub(super) fn check_scan(&self, group: &LedGroup, scan: &Scan) -> Result<(), String> {
        let entity = scan.entity.as_str();
        let why = match (&scan.index, self.records.get(entity), &group.upgrade) {
            _ if let Err(obstacle) = group.check(Work::Call) => EntityError::from(obstacle).to_string(),
            (None, ..) => return Ok(()),
            (Some(index), Some((record, _)), _) if record.complete.contains(index) => return Ok(()),
            (Some(index), Some((record, _)), _) if record.maintained.contains(index) => {
                match &record.obstacle {
                    Some(why) => format!("the index {} of {entity} cannot be built: {why}", index.name),
                    None => {
                        format!("the index {} of {entity} is being built; see 'entities status'", index.name)
                    }
                }
            }
            (.., Err(outdated)) => EntityError::before_upgrade("indexes", outdated).to_string(),
            (Some(index), ..) => format!(
                "node {} has no index {} of {entity}, or another version of it; finish the upgrade",
                group.host.name(),
                index.name
            ),
        };
        Err(why)
    }
}

/// Removes an entry that its key does not list.
fn check_entry(
    group: &LedGroup,
    kind: &Kind,
    row: &Bytes,
    parts: Option<(&[u8], &[u8])>,
) -> Result<Changes, EntityError> {
    let (term, key) = parts.unwrap_or_default();
    let terms: Option<Terms> =
        group.pending.read(&indexes::terms((kind.name, &String::from_utf8_lossy(key))))?;
    let is_listed = terms.is_some_and(|terms| terms.0.iter().any(|listed| **listed == *term));
    Ok(Changes::from_iter((!is_listed).then(|| (row.clone(), None))))
}
