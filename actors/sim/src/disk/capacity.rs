//! The size of a simulated disk, and the other programs that fill it. A disk has no size until one is set.

use ringwork_core::internal::capacity::Fullness;
use ringwork_core::module::store::memory::MemoryStore;
use ringwork_core::module::store::{Direction, Flow, KeyRange, KeyspaceId, Space, Store, Tree, Usage};
use ringwork_platform::locks::locked;
use std::sync::Mutex;

/// What a sized disk holds.
#[doc(hidden)]
pub struct Capacity {
    memory: MemoryStore,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    size_bytes: u64,
    reserve_bytes: u64,
    other_bytes: u64,
    /// `None` after a change.
    data_bytes: Option<u64>,
    /// What the node has added since the disk has last had room.
    overrun_bytes: u64,
}

/// The number of rows, and their size.
pub(super) fn measure(tree: &dyn Tree) -> (u64, u64) {
    let (mut rows, mut bytes) = (0, 0);
    let _ = tree.scan(&KeyRange::all(), Direction::Ascending, &mut |key, value| {
        (rows, bytes) = (rows + 1, bytes + (key.len() + value.len()) as u64);
        Flow::Continue(())
    });
    (rows, bytes)
}

impl Capacity {
    pub(super) fn of(memory: &MemoryStore) -> Self {
        Self { memory: memory.clone(), state: Mutex::default() }
    }

    /// Gives the disk a size, and its node a reserve.
    pub fn set_size(&self, size_bytes: u64, reserve_bytes: u64) {
        *locked(&self.state) = State { size_bytes, reserve_bytes, ..State::default() };
    }

    /// Another program takes all but so many bytes, or gives back what it has taken.
    pub fn leave_free(&self, free_bytes: Option<u64>) {
        self.note_change();
        let data_bytes = self.data_bytes();
        let mut state = locked(&self.state);
        state.other_bytes =
            free_bytes.map_or(0, |free_bytes| state.size_bytes.saturating_sub(data_bytes + free_bytes));
    }

    /// What the node has added although only the reserve was left.
    pub fn overrun_bytes(&self) -> u64 {
        locked(&self.state).overrun_bytes
    }

    pub(super) fn has_size(&self) -> bool {
        locked(&self.state).size_bytes > 0
    }

    pub(super) fn note_change(&self) {
        locked(&self.state).data_bytes = None;
    }

    /// Runs a commit, and counts what it adds to a full disk.
    pub(super) fn around<T>(&self, commit: impl FnOnce() -> T) -> T {
        if !self.has_size() {
            return commit();
        }
        let (was_full, before_bytes) = (self.is_full(), self.data_bytes());
        let committed = commit();
        self.note_change();

        let after_bytes = self.data_bytes();
        let overrun_bytes = &mut locked(&self.state).overrun_bytes;
        *overrun_bytes =
            if was_full { (*overrun_bytes + after_bytes).saturating_sub(before_bytes) } else { 0 };
        committed
    }

    fn data_bytes(&self) -> u64 {
        let count = || self.keyspace_bytes().iter().map(|(_, bytes)| bytes).sum();
        *locked(&self.state).data_bytes.get_or_insert_with(count)
    }
}

impl Space for Capacity {
    fn usage(&self) -> Usage {
        let data_bytes = self.data_bytes();
        let state = locked(&self.state);
        let mut usage = Usage::default();
        (usage.used_bytes, usage.data_bytes, usage.disk_bytes) = (data_bytes, data_bytes, state.size_bytes);
        (usage.free_bytes_min, usage.reserve_bytes) = (state.reserve_bytes, state.reserve_bytes);
        usage.free_bytes = state.size_bytes.saturating_sub(state.other_bytes + data_bytes);
        usage
    }

    fn is_full(&self) -> bool {
        self.fullness() >= Fullness::Full
    }

    fn fullness(&self) -> Fullness {
        let Usage { free_bytes, reserve_bytes, disk_bytes, .. } = self.usage();
        Fullness::of(free_bytes, reserve_bytes, disk_bytes)
    }

    fn keyspace_bytes(&self) -> Vec<(KeyspaceId, u64)> {
        let size = |id: KeyspaceId| Some((id.clone(), measure(&*self.memory.open(&id).ok()?.tree).1));
        self.memory.keyspaces().unwrap_or_default().into_iter().filter_map(size).collect()
    }

    fn limit(&self, free_bytes_min: u64, _: u64) {
        locked(&self.state).reserve_bytes = free_bytes_min;
    }

    /// Removed rows take no room here.
    fn compact(&self) {}
}
