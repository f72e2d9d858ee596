//! A leader's part in a continuous backup, and in closing the entities for a move to another cluster.

use super::Leader;
use super::pending::{Cuts, Deferred};
use crate::call::protocol::{ArchiveTask, Fault, Lags, Peeked, Read, ReplyTo, encoded};
use crate::error::EntityError;
use crate::store::archive::{Reader, leads_to};
use crate::store::rows::{ARCHIVE, CLOSED, CUT};
use ringwork_core::wire::blob::Blob;
use ringwork_core::wire::{Wire, stored};

/// An idle group gets a cut after this time, so that its next leader knows the lag.
const IDLE_CUT_MS: u64 = 30_000;

impl Leader {
    pub(super) fn open_cuts(&mut self) -> Result<(), EntityError> {
        self.pending.cuts = None;
        if self.mode.rows.reader.is_some() {
            let present = self
                .pending
                .get(CUT)?
                .and_then(|cut| cut.first_chunk().copied())
                .map_or(0, u64::from_be_bytes);
            self.local.caller.cut.raise(present);
            self.pending.cuts = Some(Cuts { caller: self.local.caller.clone(), present, changed: present });
        }
        Ok(())
    }

    /// The entries up to this one can be removed.
    pub(crate) fn archived_index(&self) -> u64 {
        self.mode.rows.reader.as_ref().map_or(u64::MAX, |reader| reader.place.index)
    }

    pub(crate) fn lags(&self) -> Lags {
        self.mode.lags(self.now_ms())
    }

    pub(super) fn put_own_row(
        &mut self,
        row: &'static [u8],
        value: Option<impl Wire>,
    ) -> Result<(), EntityError> {
        self.pending.write([(row.into(), value.as_ref().map(stored).transpose()?.map(Into::into))].into());
        Ok(())
    }

    pub(super) fn take_for_archive(&mut self, task: ArchiveTask, reply: ReplyTo) {
        let needs_position = matches!(task, ArchiveTask::Begin(_) | ArchiveTask::Cut(_));
        match self.answer_archive(task) {
            Ok(_) if needs_position => self.pending.defer(Deferred::Read(Read::Members, reply)),
            answer => self.pending.reply(reply, answer),
        }
    }

    fn answer_archive(&mut self, task: ArchiveTask) -> Result<Blob, Fault> {
        match task {
            ArchiveTask::Begin(archive) => self.begin_archive(archive)?,
            ArchiveTask::Peek(reader) => return encoded(&self.peek(reader)?),
            // This write also raises the cut.
            ArchiveTask::Cut(reader) if self.follows(&reader) => {
                let known = self.pending.read::<Reader>(ARCHIVE)?.filter(|known| known.cut > reader.cut);
                self.put_own_row(ARCHIVE, known.or(Some(reader)))?;
            }
            ArchiveTask::Cut(_) => {
                return Err(EntityError::Refused("the archive has a gap".to_owned()).into());
            }
            ArchiveTask::Stop if self.mode.is_archive_running(self.now()) => {
                return Err(EntityError::Refused(
                    "an archive still follows this cluster; end its command first".to_owned(),
                )
                .into());
            }
            ArchiveTask::Stop => {
                self.mode.rows.reader = None;
                self.pending.cuts = None;
                self.put_own_row(ARCHIVE, None::<Reader>)?;
            }

            ArchiveTask::Close(true) if self.mode.is_restoring() => {
                return Err(EntityError::Wrong(
                    "this cluster is a standby, or is being restored; close its source".to_owned(),
                )
                .into());
            }
            ArchiveTask::Close(closes) => {
                self.mode.rows.closed_ms = closes.then(|| self.mode.rows.closed_ms.unwrap_or(self.now_ms()));
                self.put_own_row(CLOSED, self.mode.rows.closed_ms)?;
                self.receipts.begin_grace(self.now());
            }
            ArchiveTask::Lags => return encoded(&self.lags()),
            ArchiveTask::Claim(archive, command) => return encoded(&self.claim(&archive, command)?),
            ArchiveTask::Apply(archive, turn, rows) => self.apply(archive, turn, rows)?,
            ArchiveTask::Note(archive, standby) => self.note_progress(&archive, standby)?,
            ArchiveTask::Stage(staged) => self.stage(staged)?,
        }
        Ok(Blob::default())
    }

    fn begin_archive(&mut self, archive: String) -> Result<(), EntityError> {
        if self.mode.is_restoring() {
            return Err(self.mode.closure().into());
        }
        if self.mode.rows.reader.as_ref().is_some_and(|reader| reader.archive != archive) {
            return Err(EntityError::Wrong(
                "another archive follows this cluster; end it, and run 'backup DIR --stop'".to_owned(),
            ));
        }

        let until_ms = self.mode.rows.reader.as_ref().map_or(self.now_ms(), |reader| reader.until_ms);
        self.mode.rows.reader = Some(Reader { archive, place: Default::default(), cut: 0, until_ms });
        self.open_cuts()?;
        self.put_own_row(ARCHIVE, self.mode.rows.reader.clone())
    }

    fn follows(&self, reader: &Reader) -> bool {
        let is_known = self.mode.rows.reader.as_ref().is_some_and(|known| known.archive == reader.archive);
        is_known && leads_to(reader.place, self.term)
    }

    fn peek(&mut self, reader: Reader) -> Result<Peeked, EntityError> {
        let Some(stored) =
            self.pending.read::<Reader>(ARCHIVE)?.filter(|it| it.cut >= reader.cut && self.follows(&reader))
        else {
            return Ok(Peeked::Gap);
        };

        let is_stale = stored.until_ms.abs_diff(reader.until_ms) > IDLE_CUT_MS;
        let has_changed =
            is_stale || self.pending.cuts.as_ref().is_none_or(|cuts| cuts.changed >= reader.cut);
        self.mode.note_peek(reader, self.now());
        Ok(Peeked::Follows { has_changed, is_closed: self.mode.is_closed_by_operator() })
    }
}
