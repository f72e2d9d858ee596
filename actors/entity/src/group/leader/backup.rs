//! A leader's part in backups and restores.
//!
//! A backup first has all leaders hold messages back, and then takes a snapshot of each. Between the two steps a group
//! neither takes a message nor removes one that it has sent. So a message in the backup is in its sender's outbox or
//! has its receipt at the receiver, and none has arrived without having been sent.

use super::Leader;
use super::archive::interrupt_archive;
use super::mode::Restore;
use crate::call::wire::protocol::{Answer, RestoreStep};
use crate::call::wire::requests::{Question, TakeSnapshot};
use crate::error::EntityError;
use crate::mutant::{Mutant, planted};
use crate::store::jobs::needs_upgrade;
use crate::store::migrations::SEARCHES;
use crate::store::rows::{self, CALL_RECEIPT, HORIZON, MESSAGE_RECEIPT};
use crate::store::view::Changes;
use bytes::Bytes;
use ringwork_cluster::context::entity_hooks;
use ringwork_core::module::store::KeyRange;
use ringwork_core::wire::stored;
use ringwork_platform::locks::locked;

const SNAPSHOTS_MAX: usize = 64;

impl Leader {
    pub(super) fn hold(&mut self, id: u64) -> Result<(), EntityError> {
        if self.group.mode.hold_count().max(locked(&self.local.snapshots).len()) >= SNAPSHOTS_MAX {
            return Err(EntityError::Refused("too many backups have begun in the last minutes".to_owned()));
        }
        self.group.mode.hold(id, self.group.now());
        Ok(())
    }

    pub(super) fn take_snapshot(&mut self, id: u64) -> Answer {
        if !self.group.mode.release_hold(id) {
            let why = format!("group {} has changed its leader, or was too slow", self.group.id);
            return Err(EntityError::Refused(why).into());
        }

        let mut snapshots = locked(&self.local.snapshots);
        let snapshot = snapshots.entry(id).or_default();
        snapshot.rows.insert(self.group.id, self.group.pending.stored.snapshot());
        snapshot.used_at = self.group.now();
        TakeSnapshot::answer(&())
    }

    fn is_empty(&self) -> Result<bool, EntityError> {
        let rows = self.group.pending.candidates(&rows::backed_up(Bytes::new()), 2)?;
        Ok(self.locks.is_empty() && rows.iter().all(|row| **row == [HORIZON, CALL_RECEIPT]))
    }

    pub(super) fn restore(&mut self, backup: String, step: RestoreStep) -> Result<(), EntityError> {
        let is_finished = self.group.mode.progress_of(&backup);
        let is_source = self.group.mode.rows.reader.as_ref().is_some_and(|reader| reader.archive == backup);
        let mut changes = Changes::new();

        match (step, is_finished) {
            // Calls may have changed the rows since, so a repeated restore leaves them alone.
            (_, Some(true)) | (RestoreStep::Check | RestoreStep::Begin, Some(false)) => return Ok(()),
            (RestoreStep::Check | RestoreStep::Begin, None) if is_source => {
                let why = "this cluster is the source of that archive; name a new one, or use --rollback";
                return Err(EntityError::Wrong(why.to_owned()));
            }
            (RestoreStep::Check | RestoreStep::Begin, None) if !self.is_empty()? => {
                return Err(EntityError::Conflict);
            }
            (RestoreStep::Cancel, Some(false)) if self.is_empty()? => self.group.mode.rows.restore = None,
            (RestoreStep::Check | RestoreStep::Cancel, _) => return Ok(()),
            (RestoreStep::Begin, None) => {
                // The cluster never serves the states on the way, so no archive or backup that began earlier gets them.
                interrupt_archive(&mut self.group)?;
                self.group.mode.release_all_holds();

                self.group.mode.rows.restore = Some(Restore { backup, is_finished: false });
                changes.extend(self.group.mode.rows.standby.take().map(|_| (rows::STANDBY.into(), None)));
            }
            (_, None) => {
                return Err(EntityError::Wrong("the restore of this backup has not begun".to_owned()));
            }
            (RestoreStep::Finish, Some(false)) => {
                self.parts
                    .indexes
                    .open_indexes(&mut self.group, &|_| !planted(Mutant::KeepIndexesInRestore))?;
                self.group.mode.rows.restore = Some(Restore { backup, is_finished: true });
                // A search has not seen the restored keys.
                changes.extend(
                    self.group
                        .pending
                        .candidates(&KeyRange::prefix(SEARCHES), usize::MAX)?
                        .into_iter()
                        .map(|row| (row, None)),
                );
                let now = self.group.now();
                self.parts.all().into_iter().for_each(|part| part.note_restore(now));
                self.survey.look_again(self.group.now());
            }
            (RestoreStep::Write(rows), Some(false)) => {
                if let Some(refusal) = entity_hooks::without_space(&self.local.node) {
                    return Err(EntityError::Refused(refusal.to_string()));
                }
                if self.group.upgrade.is_err() && rows.iter().any(|(row, value)| needs_upgrade(row, value)) {
                    self.group.require_upgrade("the entities of this backup")?;
                }
                if rows.iter().any(|(row, _)| row.first() == Some(&rows::RUNS)) {
                    self.local.caller.require_workflows()?;
                    self.parts.runs.may_exist = true;
                }

                for (row, value) in rows {
                    match *row {
                        [HORIZON, MESSAGE_RECEIPT] => {
                            self.parts.receipts.raise_horizon(MESSAGE_RECEIPT, &value.0, &mut changes)
                        }
                        _ => _ = changes.insert(row.0, Some(value.0)),
                    }
                }
            }
        }

        let marker = self.group.mode.rows.restore.as_ref().map(stored).transpose()?;
        changes.insert(Bytes::from_static(&[rows::RESTORE]), marker.map(Bytes::from));
        self.group.pending.write(changes);
        Ok(())
    }
}
