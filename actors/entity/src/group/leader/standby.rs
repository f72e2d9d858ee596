//! Takes the rows of an archive. Their order matters, so only the latest command writes, and never an earlier batch.

use super::{EntryRows, Leader};
use crate::call::protocol::RestoreStep;
use crate::error::EntityError;
use crate::store::archive::{SKIPPED_TERMS, Standby};
use crate::store::rows::STANDBY;

impl Leader {
    fn put_standby(&mut self, standby: Standby) -> Result<(), EntityError> {
        self.mode.rows.standby = Some(standby);
        self.put_own_row(STANDBY, self.mode.rows.standby.clone())
    }

    /// [`EntityError::Conflict`] means that another command has taken over.
    fn standby_in(&self, archive: &str, turn: (u64, u64)) -> Result<Standby, EntityError> {
        if self.term >= SKIPPED_TERMS {
            let why = "this standby was recovered, and may lack rows; begin anew with an empty cluster";
            return Err(EntityError::Wrong(why.to_owned()));
        }

        let standby = self.mode.rows.standby.clone().unwrap_or_default();
        let may_write = self.mode.progress_of(archive) == Some(false) && standby.turn <= turn;
        may_write.then_some(Standby { turn, ..standby }).ok_or(EntityError::Conflict)
    }

    pub(super) fn claim(&mut self, archive: &str, command: Option<u64>) -> Result<Standby, EntityError> {
        let before = self.mode.rows.standby.clone().unwrap_or_default();
        if before.is_sealed && self.mode.progress_of(archive).is_some() {
            return Ok(before);
        }
        let standby = self.standby_in(archive, (command.unwrap_or(before.turn.0 + 1), 0))?;
        self.put_standby(standby.clone()).map(|()| standby)
    }

    pub(super) fn note_progress(&mut self, archive: &str, standby: Standby) -> Result<(), EntityError> {
        self.standby_in(archive, standby.turn)?;
        self.put_standby(standby)
    }

    /// No row comes twice.
    pub(super) fn apply(
        &mut self,
        archive: String,
        turn: (u64, u64),
        rows: EntryRows,
    ) -> Result<(), EntityError> {
        self.put_standby(self.standby_in(&archive, turn)?)?;
        self.pending.write(
            rows.iter().filter(|(_, value)| value.is_none()).map(|(row, _)| (row.0.clone(), None)).collect(),
        );

        let written = rows.into_iter().filter_map(|(row, value)| Some((row, value?)));
        self.restore(archive, RestoreStep::Write(written.collect()))
    }
}
