//! Keeps the indexes of a group in step with its states, and builds them for the keys that are there already.
//!
//! The record of an entity names the indexes that all leaders have maintained since it was written. So a leader whose
//! program has others replaces it before its first call. The terms of a key are stored, and never computed again to
//! remove them, because the code may have changed.

use super::Leader;
use super::mode::{Obstacle, Work};
use super::pending::Deferred;
use crate::call::method::Kind;
use crate::call::protocol::SKIPPED_TERMS;
use crate::error::EntityError;
use crate::group::scan::SharedScan;
use crate::mutant::{Mutant, planted};
use crate::store::indexes::{self, IndexRecord, Terms};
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
use std::sync::Arc;
use std::time::Duration;

/// A step of a build ends at either of these, and calls get their turn.
const STEP_KIB: usize = 16;
const STEP_WITHIN: Duration = Duration::from_millis(2);
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The records as they are after all waiting rows, each with the time of its next step.
#[derive(Default)]
pub(super) struct Indexes(BTreeMap<&'static str, (IndexRecord, Moment)>);

impl Indexes {
    pub(super) fn are_being_built(&self) -> bool {
        self.0.values().any(|(record, _)| record.next.is_some() && record.obstacle.is_none())
    }
}

impl Leader {
    /// Makes the records agree with this program. Complete indexes are built again if `distrusts` says so.
    pub(super) fn open_indexes(&mut self, distrusts: &dyn Fn(&str) -> bool) -> Result<(), EntityError> {
        for kind in self.local.clone().entities.values() {
            let own = kind.indexes.iter().filter(|_| self.upgrade.is_ok());
            let own = Vec::from_iter(own.map(|index| index.id()));
            let found: Option<IndexRecord> = self.pending.read(&indexes::record(kind.name))?;
            if own.is_empty() && (found.is_none() || planted(Mutant::KeepRecordOfUnknownIndex)) {
                continue;
            }

            // `entities recover` skips terms, and may have begun with rows of which some are missing.
            let is_trusted =
                |record: &IndexRecord| self.term < record.term + SKIPPED_TERMS && !distrusts(kind.name);
            match found.filter(is_trusted) {
                Some(record) if record.maintained == own => {
                    _ = self.indexes.0.insert(kind.name, (record, self.now()))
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
                        term: self.term,
                    };
                    self.put_record(kind.name, record)?;
                }
            }
        }
        Ok(())
    }

    fn put_record(&mut self, entity: &'static str, record: IndexRecord) -> Result<(), EntityError> {
        if record.maintained.is_empty() && record.next.is_none() {
            self.pending.write([(indexes::record(entity), None)].into());
            self.indexes.0.remove(entity);
        } else {
            self.pending.write([(indexes::record(entity), Some(stored(&record)?.into()))].into());
            self.indexes.0.insert(entity, (record, self.now()));
        }
        Ok(())
    }

    /// Replaces the terms of a key whose state has changed.
    pub(super) fn put_terms(
        &self,
        address: &Address,
        terms: Terms,
        changes: &mut Changes,
    ) -> Result<(), EntityError> {
        let terms = match self.indexes.0.get(address.entity()) {
            Some((record, _)) if !record.maintained.is_empty() => terms,
            None if self.local.entities.contains_key(address.entity()) => return Ok(()),
            // An operator can also delete the key of an entity that only other programs have.
            _ => Terms::default(),
        };
        let row = indexes::terms(address.parts());
        let before: Terms = self.pending.read(&row)?.unwrap_or_default();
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

    pub(super) fn build_indexes(&mut self, now: Moment) -> Result<(), EntityError> {
        // A step lists stored keys, so all rows before the record have to be stored. Later calls index their own keys.
        let due = self.indexes.0.iter().find(|(entity, (record, step_at))| {
            record.next.is_some()
                && *step_at <= now
                && self.pending.unstored(&indexes::record(entity)).is_none()
        });
        let Some((&entity, (before, _))) = due else { return Ok(()) };
        let (before, mut record) = (before.clone(), before.clone());

        let kind = self.local.entities[entity];
        record.obstacle = match self.check(Work::IndexBuild) {
            Ok(()) => self.build_step(&kind, &mut record).err().map(|error| error.to_string()),
            Err(Obstacle::DiskFull(why)) => Some(why),
            Err(other) => Some(EntityError::from(other).to_string()),
        };
        if record.next.is_none() {
            record.complete = record.maintained.clone();
        }

        let obstacle = record.obstacle.clone();
        if (&record.next, &record.obstacle) != (&before.next, &before.obstacle) {
            self.put_record(entity, record)?;
        }
        if let Some(why) = obstacle {
            self.indexes.0.entry(entity).and_modify(|(_, step_at)| *step_at = now + RETRY_AFTER);
            *locked(&self.local.stuck_build) =
                Some((format!("the indexes of {entity} cannot be built: {why}"), now));
        }
        Ok(())
    }

    /// After an error, the record has the row that has caused it.
    fn build_step(&mut self, kind: &Kind, record: &mut IndexRecord) -> Result<(), EntityError> {
        let until = self.now() + STEP_WITHIN;
        let stages = indexes::build_stages(kind.name);
        for (stage, prefix) in stages.iter().enumerate() {
            let Some(first) = record.next.clone().filter(|next| next.starts_with(prefix)) else { continue };
            let range = KeyRange { start: Bound::Included(first.0), ..KeyRange::prefix(prefix) };
            let page = self
                .pending
                .stored
                .page(&range, knobs::bound("KiB of a step of a build", STEP_KIB) * 1024)?;

            for (number, (row, value)) in page.rows.into_iter().enumerate() {
                record.next = Some(row.clone());
                if number > 0 && (self.now() > until || !self.may(Work::Job)) {
                    return Ok(());
                }
                let rest = &row[prefix.len()..];
                let changes = match stage {
                    0 => self.check_entry(kind, &row.0, indexes::split_entry(rest, &value))?,
                    1 => self.check_terms(&Address::new(kind.name, rest)?, record)?,
                    _ => self.index_key(kind, &Address::new(kind.name, rest)?)?,
                };
                self.pending.write(changes);
            }

            // Without indexes there was only something to remove.
            let following = stages.get(stage + 1).filter(|_| stage == 0 || !record.maintained.is_empty());
            record.next = page.next.or(following.cloned().map(Blob));
        }
        Ok(())
    }

    /// Removes an entry that its key does not list.
    fn check_entry(
        &self,
        kind: &Kind,
        row: &Bytes,
        parts: Option<(&[u8], &[u8])>,
    ) -> Result<Changes, EntityError> {
        let (term, key) = parts.unwrap_or_default();
        let terms: Option<Terms> =
            self.pending.read(&indexes::terms((kind.name, &String::from_utf8_lossy(key))))?;
        let is_listed = terms.is_some_and(|terms| terms.0.iter().any(|listed| **listed == *term));
        Ok(Changes::from_iter((!is_listed).then(|| (row.clone(), None))))
    }

    /// Removes the terms of a key that cannot have any.
    fn check_terms(&self, address: &Address, record: &IndexRecord) -> Result<Changes, EntityError> {
        let mut changes = Changes::new();
        if record.maintained.is_empty() || self.pending.get(&address.state())?.is_none() {
            self.put_terms(address, Terms::default(), &mut changes)?;
        }
        Ok(changes)
    }

    pub(super) fn index_key(&mut self, kind: &Kind, address: &Address) -> Result<Changes, EntityError> {
        let with_key = |error| {
            EntityError::Failed(format!(
                "key {:?}: {error}; repair that key, or correct the program",
                address.key()
            ))
        };
        let terms = match self.run_now(address, kind.terms) {
            Ok(outcome) => outcome.terms,
            // The queries of earlier releases would not say that a key is missing.
            Err(error) if error.is_of_the_store() || self.local.caller.require_migrations().is_err() => {
                return Err(with_key(error));
            }
            Err(error) => self.terms_of_unindexed(address, &error)?,
        };

        // Entries that the key lists already may have been lost.
        let entries = terms.0.iter().map(|term| indexes::entry(address, term));
        let mut changes = Changes::from_iter(entries.map(|(row, value)| (row, Some(value))));
        self.put_terms(address, terms, &mut changes)?;
        Ok(changes)
    }

    /// Tells the scan if its rows may be incomplete.
    fn may_serve(&self, shared: &SharedScan) -> bool {
        let entity = shared.scan.entity.as_str();
        let why = match (&shared.scan.index, self.indexes.0.get(entity), &self.upgrade) {
            _ if let Err(obstacle) = self.check(Work::Call) => EntityError::from(obstacle).to_string(),
            (None, ..) => return true,
            (Some(index), Some((record, _)), _) if record.complete.contains(index) => return true,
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
                self.local.node.name, index.name
            ),
        };
        shared.refuse(why);
        false
    }

    /// The record in memory is ahead of the store. If it is complete now and then, the snapshot is, too.
    pub(crate) fn begin_scan(&mut self, shared: &Arc<SharedScan>) {
        if self.may(Work::Request) && self.may_serve(shared) {
            self.pending.defer(Deferred::Scan(shared.clone()));
        }
    }

    pub(super) fn end_scan(&self, shared: &SharedScan) {
        if self.may_serve(shared) {
            shared.add(self.group, self.pending.stored.snapshot(), self.unindexed.may_exist);
        }
    }
}
