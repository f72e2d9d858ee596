//! Takes the rows of an archive. Their order matters, so only the latest command writes, and never an earlier batch.

use super::EntryRows;
use super::led_group::LedGroup;
use crate::error::EntityError;
use crate::store::archive::{SKIPPED_TERMS, Standby};
use crate::store::rows::STANDBY;
use ringwork_core::wire::blob::Blob;

fn put_standby(group: &mut LedGroup, standby: Standby) -> Result<(), EntityError> {
    group.mode.rows.standby = Some(standby);
    group.put_own_row(STANDBY, group.mode.rows.standby.clone())
}

/// [`EntityError::Conflict`] means that another command has taken over.
fn standby_in(group: &LedGroup, archive: &str, turn: (u64, u64)) -> Result<Standby, EntityError> {
    if group.term >= SKIPPED_TERMS {
        let why = "this standby was recovered, and may lack rows; begin anew with an empty cluster";
        return Err(EntityError::Wrong(why.to_owned()));
    }

    let standby = group.mode.rows.standby.clone().unwrap_or_default();
    let may_write = group.mode.progress_of(archive) == Some(false) && standby.turn <= turn;
    may_write.then_some(Standby { turn, ..standby }).ok_or(EntityError::Conflict)
}

pub(super) fn claim(
    group: &mut LedGroup,
    archive: &str,
    command: Option<u64>,
) -> Result<Standby, EntityError> {
    let before = group.mode.rows.standby.clone().unwrap_or_default();
    if before.is_sealed && group.mode.progress_of(archive).is_some() {
        return Ok(before);
    }
    let standby = standby_in(group, archive, (command.unwrap_or(before.turn.0 + 1), 0))?;
    put_standby(group, standby.clone()).map(|()| standby)
}

pub(super) fn note_progress(
    group: &mut LedGroup,
    archive: &str,
    standby: Standby,
) -> Result<(), EntityError> {
    standby_in(group, archive, standby.turn)?;
    put_standby(group, standby)
}

/// Takes the removals of a batch, and returns the rows that it writes. No row comes twice.
pub(super) fn begin_batch(
    group: &mut LedGroup,
    archive: &str,
    turn: (u64, u64),
    rows: EntryRows,
) -> Result<Vec<(Blob, Blob)>, EntityError> {
    put_standby(group, standby_in(group, archive, turn)?)?;
    group.pending.write(
        rows.iter().filter(|(_, value)| value.is_none()).map(|(row, _)| (row.0.clone(), None)).collect(),
    );
    Ok(rows.into_iter().filter_map(|(row, value)| Some((row, value?))).collect())
}
