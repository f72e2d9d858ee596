//! What commits do when the disk has no room for them.

use super::{State, Writer};
use crate::engine::commit_log::{Journal, Record};
use crate::engine::rescue;
use crate::engine::room::{Access, Figures, with_overhead};
use ringwork_core::internal::capacity::Fullness;
use ringwork_core::module::store::StoreError;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The journal takes the ballast in small parts, so that most of it is left for freeing space.
const JOURNAL_STEP_BYTES: u64 = 64 * 1024;
const ROOM_POLL: Duration = Duration::from_millis(200);

pub(super) fn is_disk_full(error: &fjall::Error) -> bool {
    let (fjall::Error::Io(error) | fjall::Error::Storage(lsm_tree::Error::Io(error))) = error else {
        return false;
    };
    ringwork_platform::files::is_disk_full(error)
}

impl Writer {
    pub(in crate::engine) fn no_room(&self, doing: &str) -> StoreError {
        StoreError::Full(format!("{doing} in {}: no space left on the disk", self.directory.display()))
    }

    pub(super) fn append_to(&self, journal: &mut Journal, record: &mut Record) -> Result<(), StoreError> {
        loop {
            let step_bytes = record.bytes() + JOURNAL_STEP_BYTES;
            match self.attempt_if_room("writing", || journal.append(record)) {
                Err(StoreError::Full(_)) if self.room.release_ballast(step_bytes) => {
                    journal.allocate(step_bytes - JOURNAL_STEP_BYTES / 4);
                }
                appended => return appended,
            }
        }
    }

    /// Repeats a step until it finds room, or the node stops. Its writes are accepted already, and cannot be refused.
    /// The requests behind them have deadlines, and the node takes no further ones.
    pub(in crate::engine) fn waiting_for_room<T>(
        &self,
        mut step: impl FnMut() -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let mut done = step();
        if !matches!(done, Err(StoreError::Full(_))) {
            return done;
        }

        self.room.waiting.fetch_add(1, Relaxed);
        while matches!(done, Err(StoreError::Full(_))) && !self.room.is_stopping.load(Relaxed) {
            self.measure_room();
            drop(self.progress.wait_timeout(self.state(), ROOM_POLL));
            done = step();
        }
        self.room.waiting.fetch_sub(1, Relaxed);
        self.measure_room();
        done
    }

    /// Refuses a flush in the background that would use up the reserve before it has freed a journal.
    pub(in crate::engine) fn check_room_for_oldest_journal(&self) -> Result<(), StoreError> {
        if self.room.fullness() < Fullness::Full {
            return Ok(());
        }

        let state = self.state();
        let slots = state.pace.oldest_needed().map(|journal| state.pace.slots_needing(journal));
        let needed_bytes =
            slots.into_iter().flatten().map(|slot| with_overhead(state.pace.bytes_of(slot))).sum();
        drop(state);
        self.room.grant(needed_bytes, Access::FreeSpace).map(drop).ok_or_else(|| self.no_room("flushing"))
    }

    /// A journal is created with its full length, and takes only the blocks that are written.
    pub(in crate::engine) fn allocated_journal_bytes(&self) -> u64 {
        let journals = rescue::journals(&self.directory).into_iter().filter_map(|path| path.metadata().ok());
        journals.map(|file| file.blocks() * 512).sum()
    }

    pub(in crate::engine) fn measure_room(&self) {
        self.measure_room_with(&mut self.state());
    }

    pub(in crate::engine) fn measure_room_and(&self, update: impl FnOnce(&mut Figures)) {
        let mut state = self.state();
        state.unmeasured_bytes = 0;
        self.room.measure(state.pace.exhausts_memory(), |figures| {
            figures.unflushed_bytes = state.pace.total_bytes();
            update(figures);
        });
    }

    pub(super) fn measure_room_with(&self, state: &mut State) {
        let written_bytes = std::mem::take(&mut state.unmeasured_bytes);
        self.room.measure(state.pace.exhausts_memory(), |figures| {
            figures.unflushed_bytes = state.pace.total_bytes();
            figures.journal_bytes += written_bytes;
        });
    }
}
