//! A leader's part in a continuous backup, and in closing the entities for a move to another cluster.

use super::Leader;
use super::led_group::LedGroup;
use super::pending::{Cuts, Deferred};
use super::{collections, standby};
use crate::call::wire::protocol::{ArchiveTask, Fault, Lags, Peeked, Read, ReplyTo, RestoreStep};
use crate::call::wire::requests::{ClaimStandby, PeekArchive, Question, ReadLags};
use crate::error::EntityError;
use crate::store::archive::{Reader, leads_to};
use crate::store::rows::{ARCHIVE, CLOSED, CUT};
use ringwork_core::wire::blob::Blob;

/// An idle group gets a cut after this time, so that its next leader knows the lag.
const IDLE_CUT_MS: u64 = 30_000;
/// The place in the log of an archive that has to begin again. It is beyond all entries.
const INTERRUPTED: u64 = u64::MAX;

pub(super) fn open_cuts(group: &mut LedGroup) -> Result<(), EntityError> {
    group.pending.cuts = None;
    if group.mode.rows.reader.is_some() {
        let present =
            group.pending.get(CUT)?.and_then(|cut| cut.first_chunk().copied()).map_or(0, u64::from_be_bytes);
        group.host.cut().raise(present);
        group.pending.cuts = Some(Cuts { host: group.host.clone(), present, changed: present });
    }
    Ok(())
}

pub(super) fn begin_archive(group: &mut LedGroup, archive: String) -> Result<(), EntityError> {
    if group.mode.is_restoring() {
        return Err(group.mode.closure().into());
    }
    if group.mode.rows.reader.as_ref().is_some_and(|reader| reader.archive != archive) {
        return Err(EntityError::Wrong(
            "another archive follows this cluster; end it, and run 'backup DIR --stop'".to_owned(),
        ));
    }

    let until_ms = group.mode.rows.reader.as_ref().map_or(group.now_ms(), |reader| reader.until_ms);
    group.mode.rows.reader = Some(Reader { archive, place: Default::default(), cut: 0, until_ms });
    open_cuts(group)?;
    group.put_own_row(ARCHIVE, group.mode.rows.reader.clone())
}

/// The archive gets a gap, and no entries are kept for it. The group still knows it, so that its lag shows.
pub(super) fn interrupt_archive(group: &mut LedGroup) -> Result<(), EntityError> {
    let Some(reader) = &mut group.mode.rows.reader else { return Ok(()) };
    reader.place.index = INTERRUPTED;
    group.put_own_row(ARCHIVE, group.mode.rows.reader.clone())
}

fn follows(group: &LedGroup, reader: &Reader) -> bool {
    let is_its = |known: &Reader| known.archive == reader.archive && known.place.index != INTERRUPTED;
    let is_known = group.mode.rows.reader.as_ref().is_some_and(is_its);

    // A leader of an earlier release begins a restore without interrupting the archive.
    is_known && !group.mode.is_restoring() && leads_to(reader.place, group.term)
}

pub(super) fn peek(group: &mut LedGroup, reader: Reader) -> Result<Peeked, EntityError> {
    let Some(stored) =
        group.pending.read::<Reader>(ARCHIVE)?.filter(|it| it.cut >= reader.cut && follows(group, &reader))
    else {
        return Ok(Peeked::Gap);
    };

    let is_stale = stored.until_ms.abs_diff(reader.until_ms) > IDLE_CUT_MS;
    let has_changed = is_stale || group.pending.cuts.as_ref().is_none_or(|cuts| cuts.changed >= reader.cut);
    group.mode.note_peek(reader, group.now());
    Ok(Peeked::Follows { has_changed, is_closed: group.mode.is_closed_by_operator() })
}

impl Leader {
    /// The entries up to this one can be removed.
    pub(crate) fn archived_index(&self) -> u64 {
        self.group.mode.rows.reader.as_ref().map_or(u64::MAX, |reader| reader.place.index)
    }

    pub(crate) fn lags(&self) -> Lags {
        self.group.mode.lags(self.group.now_ms())
    }

    pub(crate) fn has_unfinished_restore(&self) -> bool {
        self.group.mode.has_unfinished_restore()
    }

    pub(crate) fn take_change_of_mode(&mut self) -> bool {
        self.group.mode.take_change()
    }

    pub(super) fn take_for_archive(&mut self, task: ArchiveTask, reply: ReplyTo) {
        let needs_position = matches!(task, ArchiveTask::Begin(_) | ArchiveTask::Cut(_));
        match self.answer_archive(task) {
            Ok(_) if needs_position => self.group.pending.defer(Deferred::Read(Read::Members, reply)),
            answer => self.group.pending.reply(reply, answer),
        }
    }

    fn answer_archive(&mut self, task: ArchiveTask) -> Result<Blob, Fault> {
        match task {
            ArchiveTask::Begin(archive) => begin_archive(&mut self.group, archive)?,
            ArchiveTask::Peek(reader) => return PeekArchive::answer(&peek(&mut self.group, reader)?),
            // This write also raises the cut.
            ArchiveTask::Cut(reader) if follows(&self.group, &reader) => {
                let known =
                    self.group.pending.read::<Reader>(ARCHIVE)?.filter(|known| known.cut > reader.cut);
                self.group.put_own_row(ARCHIVE, known.or(Some(reader)))?;
            }
            ArchiveTask::Cut(_) => {
                return Err(EntityError::Refused("the archive has a gap".to_owned()).into());
            }
            ArchiveTask::Stop if self.group.mode.is_archive_running(self.group.now()) => {
                return Err(EntityError::Refused(
                    "an archive still follows this cluster; end its command first".to_owned(),
                )
                .into());
            }
            ArchiveTask::Stop => {
                self.group.mode.rows.reader = None;
                self.group.pending.cuts = None;
                self.group.put_own_row(ARCHIVE, None::<Reader>)?;
            }

            ArchiveTask::Close { is_closed: true } if self.group.mode.is_restoring() => {
                return Err(EntityError::Wrong(
                    "this cluster is a standby, or is being restored; close its source".to_owned(),
                )
                .into());
            }
            ArchiveTask::Close { is_closed } => {
                self.group.mode.rows.closed_ms =
                    is_closed.then(|| self.group.mode.rows.closed_ms.unwrap_or(self.group.now_ms()));
                self.group.put_own_row(CLOSED, self.group.mode.rows.closed_ms)?;
                self.parts.receipts.begin_grace(self.group.now());
            }
            ArchiveTask::Lags => return ReadLags::answer(&self.lags()),
            ArchiveTask::Claim(archive, command) => {
                return ClaimStandby::answer(&standby::claim(&mut self.group, &archive, command)?);
            }
            ArchiveTask::Apply { archive, turn, rows } => {
                let written = standby::begin_batch(&mut self.group, &archive, turn, rows)?;
                self.restore(archive, RestoreStep::Write(written))?;
            }
            ArchiveTask::Note(archive, standby) => {
                standby::note_progress(&mut self.group, &archive, standby)?
            }
            ArchiveTask::Stage(staged) => collections::stage(&mut self.group, staged)?,
        }
        Ok(Blob::default())
    }
}
