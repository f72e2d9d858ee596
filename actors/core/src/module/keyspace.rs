//! A vnode's view of its keyspace. Reads see the vnode's own writes at once, before the storage thread has committed
//! them. This module decides which writes belong to a turn, and which commit a reply has to wait for so that it never
//! reveals uncommitted data. It does not know when commits happen: the host reports them.
//!
//! A write is *staged* while its turn runs, *pending* from the end of the turn until its commit, and then in the store.
//! All writes of a turn share one sequence number; turns are committed in that order.

#[doc(hidden)]
pub mod cache;
pub mod changes;
pub mod items;
mod new_item;
mod pending;
mod rows;

use crate::module::fingerprint::GroupOf;
use crate::module::store::{Direction, Flow, KeyRange, OpenTree, StoreError, Tree, TreeSlot, Visit, Write};
use crate::module::vnode::Item;
use crate::mutant::{Mutant, planted};
use bytes::Bytes;
use cache::CacheShare;
use changes::{ChangeRecorder, Changes};
use new_item::NewItem;
use pending::{PendingWrite, PendingWrites};
use rows::Rows;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Numbers the turns that wrote to a keyspace, from 1. 0 means that there is nothing to wait for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Sequence(pub u64);

impl Sequence {
    fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// A vnode's handle to its keyspace. Reads see the vnode's own writes at once.
///
/// The vnode and its host share the state, but both run on the same thread, so the lock is never contended.
pub struct Keyspace(Arc<Shared>);

/// The host's handle to the same keyspace: ends turns and reports commits.
pub struct KeyspaceHost(Arc<Shared>);

struct Shared {
    slot: TreeSlot,
    tree: Arc<dyn Tree>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Those with a higher sequence number than `last` are staged.
    writes: PendingWrites,
    last: Sequence,
    observed: Sequence,
    /// Cache of rows that were recently read from the store.
    rows: Rows,
    /// The item changes that the current turn has reported; `None` if the host does not need them.
    recorder: Option<ChangeRecorder>,
    /// `None` if the host does not need new items.
    new_item: Option<NewItem>,
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// The uncommitted write to `key`, if there is one.
    fn pending(&mut self, key: &[u8]) -> Option<Option<Bytes>> {
        let pending = self.writes.last_of(key)?;
        if pending.sequence <= self.last {
            self.observed = self.observed.max(pending.sequence);
        }
        Some(pending.value.clone())
    }

    /// The uncommitted writes in a range, in ascending order.
    fn pending_within(&mut self, range: &KeyRange) -> Overlay {
        let mut overlay = Vec::new();
        for pending in self.writes.within(range) {
            if pending.sequence <= self.last {
                self.observed = self.observed.max(pending.sequence);
            }
            overlay.push((pending.key.clone(), pending.value.clone()));
        }
        overlay
    }

    fn record<I: Item>(&mut self, was: Option<&I>, is: Option<&I>, pieces: &[&[u8]]) {
        self.new_item.iter_mut().for_each(NewItem::forget);
        if let Some(recorder) = &mut self.recorder
            && !planted(Mutant::TellNothing)
        {
            recorder.item(was, is, pieces);
        }
    }

    fn stage(&mut self, key: Bytes, value: Option<Bytes>) {
        self.writes.add(PendingWrite { sequence: self.last.next(), key, value });
    }
}

impl Keyspace {
    /// Creates both handles of an open keyspace.
    pub fn new(open: OpenTree) -> (Keyspace, KeyspaceHost) {
        let shared = Arc::new(Shared { slot: open.slot, tree: open.tree, state: Mutex::default() });
        (Keyspace(shared.clone()), KeyspaceHost(shared))
    }

    /// An empty share of the node's cache budget, for a cache of the module's own.
    #[doc(hidden)]
    pub fn cache_share(&self) -> CacheShare {
        self.0.state().rows.share.another()
    }

    /// The value under `key`.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        {
            let mut state = self.0.state();
            if let Some(value) = state.pending(key) {
                return Ok(value);
            }
            if let Some(value) = state.rows.get(key) {
                return Ok(value.clone());
            }
        }
        let value = self.0.tree.get(key)?;
        self.0.state().rows.keep(key, value.clone());
        Ok(value)
    }

    /// Like [`Self::get`], for rows that are rarely read: the row is not added to the cache.
    pub fn get_once(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        if let Some(value) = self.0.state().pending(key) {
            return Ok(value);
        }
        self.0.tree.get(key)
    }

    /// The sequence number that the writes of the current turn will have, if there are any.
    pub fn turn(&self) -> Sequence {
        self.0.state().last.next()
    }

    /// The latest turn whose uncommitted writes the current turn has read.
    pub fn observed(&self) -> Sequence {
        self.0.state().observed
    }

    /// Declares that the reply of the current turn depends on the writes of turn `sequence`, which the vnode knows
    /// without reading them from here. The reply then waits for their commit.
    pub fn observe(&self, sequence: Sequence) {
        let mut state = self.0.state();
        state.observed = state.observed.max(sequence);
    }

    /// Stages a write. It is visible here at once and committed with the turn.
    pub fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.0.state().stage(key.into(), Some(value.into()));
    }

    /// Stages a removal.
    pub fn remove(&self, key: impl Into<Bytes>) {
        self.0.state().stage(key.into(), None);
    }

    /// Visits the keys of `range` in order until `visit` breaks.
    pub fn scan(&self, range: &KeyRange, direction: Direction, visit: Visit<'_>) -> Result<(), StoreError> {
        let mut over = if range.is_empty() { Vec::new() } else { self.0.state().pending_within(range) };
        if direction == Direction::Descending {
            over.reverse();
        }
        scan_merged(&*self.0.tree, over, range, direction, visit)
    }

    /// Reports that the turn has changed what a fold returns for an item: its state before and after. A module must
    /// report every such item, or a range that includes it. If the turn fails, its reports are dropped.
    pub fn changed<I: Item>(&self, was: Option<&I>, is: Option<&I>) {
        let mut state = self.0.state();
        state.record(was, is, &[]);
        if let (Some(new_item), None, Some(item)) = (&mut state.new_item, was, is) {
            new_item.keep(item);
        }
    }

    /// The same for a module that has encoded the item anyway. Unless `pieces` is empty, they are together the encoding
    /// of the abridged `is`.
    #[doc(hidden)]
    pub fn changed_and_encoded<I: Item>(&self, was: Option<&I>, is: Option<&I>, pieces: &[&[u8]]) {
        self.0.state().record(was, is, pieces);
    }

    /// Reports that the turn changes what a fold returns for items in `range`, before or after this call. For changes
    /// that are too many to report one by one. The range is later scanned twice, on another thread.
    pub fn changed_within(&self, range: &KeyRange) {
        let State { recorder, new_item, writes, last, .. } = &mut *self.0.state();
        new_item.iter_mut().for_each(NewItem::forget);
        if let Some(recorder) = recorder {
            recorder.range(range, || snapshot_through(*last, writes, &*self.0.tree));
        }
    }

    /// A snapshot of what this handle shows now, for work on another thread.
    pub fn snapshot(&self) -> Snapshot {
        let mut state = self.0.state();
        if state.writes.count_through(state.last) > 0 {
            state.observed = state.observed.max(state.last);
        }
        snapshot_through(state.last.next(), &state.writes, &*self.0.tree)
    }
}

/// The result of a turn for its keyspace.
#[derive(Debug, Default)]
pub struct Sealed {
    /// The writes, to be committed atomically.
    pub writes: Vec<Write>,
    /// The sequence number of these writes; 0 if there are none.
    pub sequence: Sequence,
    /// The reply of this turn must wait until this sequence number is committed. It covers the turn's own writes and
    /// the pending writes of earlier turns that it has read.
    pub wait_for: Sequence,
    /// The items that the turn changed; empty unless [`KeyspaceHost::listen`] was called.
    pub changes: Changes,
}

impl KeyspaceHost {
    /// Starts collecting the item changes that turns report, for hash trees of these groups. To be called between
    /// turns.
    pub fn listen(&self, groups: GroupOf) {
        self.0.state().recorder = Some(ChangeRecorder::new(groups));
    }

    /// Says whether [`Self::take_new_item`] is used.
    #[doc(hidden)]
    pub fn keep_new_items(&self, are_needed: bool) {
        self.0.state().new_item = are_needed.then(NewItem::default);
    }

    /// Gives `then` the encoded item with this key, if it is small, and the last reported change has created it.
    #[doc(hidden)]
    pub fn take_new_item<T>(&self, key: &[u8], then: impl FnOnce(Option<&[u8]>) -> T) -> T {
        then(self.0.state().new_item.as_mut().and_then(|new_item| new_item.take(key)))
    }

    /// Clears the row cache, so that the next reads see what is on disk. To be called before damaged rows are repaired:
    /// otherwise an item whose cached row is intact would not be written again.
    pub fn look_up_anew(&self) {
        let mut state = self.0.state();
        state.rows = Rows::within(state.rows.share.another());
    }

    /// Makes the caches of this keyspace part of the node's budget. To be called before the vnode is created.
    #[doc(hidden)]
    pub fn cache_within(&self, share: CacheShare) {
        self.0.state().rows = Rows::within(share);
    }

    /// Ends a turn that succeeded.
    pub fn seal(&self) -> Sealed {
        let State { writes: pending, last, observed, recorder, .. } = &mut *self.0.state();
        let mut sealed = Sealed { wait_for: std::mem::take(observed), ..Sealed::default() };
        if let Some(recorder) = recorder {
            recorder.finish(&mut sealed.changes, || snapshot_through(last.next(), pending, &*self.0.tree));
        }

        let staged = pending.after(*last);
        if staged.len() > 0 {
            *last = last.next();
            (sealed.sequence, sealed.wait_for) = (*last, *last);

            // The host often adds one.
            sealed.writes = Vec::with_capacity(staged.len() + 1);
            for PendingWrite { key, value, .. } in staged {
                sealed.writes.push(Write { tree: self.0.slot, key: key.clone(), value: value.clone() });
            }
        }
        sealed
    }

    /// Ends a turn that failed, and drops its staged writes.
    pub fn discard(&self) {
        let mut state = self.0.state();
        state.observed = Sequence(0);
        state.new_item.iter_mut().for_each(NewItem::forget);
        if let Some(recorder) = &mut state.recorder {
            recorder.forget();
        }
        let last = state.last;
        state.writes.discard_after(last);
    }

    /// Reports that all writes up to `sequence` are committed. From now on they are read from the store.
    pub fn committed(&self, sequence: Sequence) {
        let mut state = self.0.state();
        let sequence = sequence.min(state.last);
        while let Some(PendingWrite { key, value, .. }) = state.writes.take_through(sequence) {
            state.rows.changed(&key, value);
        }
    }

    /// The number of keys with staged or pending writes.
    pub fn pending(&self) -> usize {
        self.0.state().writes.within(&KeyRange::all()).count()
    }

    /// See [`Keyspace::snapshot`].
    pub fn snapshot(&self) -> Snapshot {
        Keyspace(self.0.clone()).snapshot()
    }
}

/// A keyspace at one point in time, for folds and long reads on other threads.
pub struct Snapshot {
    tree: Arc<dyn Tree>,
    overlay: BTreeMap<Bytes, Option<Bytes>>,
    unreadable: AtomicU64,
}

impl Snapshot {
    /// A snapshot of a keyspace without a host, in which everything is committed.
    pub fn of(tree: &Arc<dyn Tree>) -> Self {
        Self { tree: tree.snapshot(), overlay: BTreeMap::new(), unreadable: AtomicU64::new(0) }
    }

    /// Counts a row that a fold over this snapshot skipped because it is unreadable. A handoff reports this number.
    pub fn skipped_unreadable(&self) {
        self.unreadable.fetch_add(1, Ordering::Relaxed);
    }

    /// How many rows folds over this snapshot have skipped. A row that was skipped twice counts twice.
    pub fn unreadable(&self) -> u64 {
        self.unreadable.load(Ordering::Relaxed)
    }

    /// The value under `key`.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        match self.overlay.get(key) {
            Some(value) => Ok(value.clone()),
            None => self.tree.get(key),
        }
    }

    /// Visits the keys of `range` in order until `visit` breaks.
    pub fn scan(&self, range: &KeyRange, direction: Direction, visit: Visit<'_>) -> Result<(), StoreError> {
        let mut over: Overlay = if range.is_empty() { Vec::new() } else { clone_range(&self.overlay, range) };
        if direction == Direction::Descending {
            over.reverse();
        }
        scan_merged(&*self.tree, over, range, direction, visit)
    }
}

/// Read access that is the same for a live keyspace and a snapshot, so that a module needs each query only once.
pub trait Read {
    /// The value under `key`.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError>;
    /// Visits the keys of `range` in order until `visit` breaks.
    fn scan(&self, range: &KeyRange, direction: Direction, visit: Visit<'_>) -> Result<(), StoreError>;
}

impl Read for Keyspace {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.get(key)
    }
    fn scan(&self, range: &KeyRange, direction: Direction, visit: Visit<'_>) -> Result<(), StoreError> {
        self.scan(range, direction, visit)
    }
}

impl Read for Snapshot {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.get(key)
    }
    fn scan(&self, range: &KeyRange, direction: Direction, visit: Visit<'_>) -> Result<(), StoreError> {
        self.scan(range, direction, visit)
    }
}

/// The keyspace without the writes of later turns.
fn snapshot_through(turn: Sequence, writes: &PendingWrites, tree: &dyn Tree) -> Snapshot {
    Snapshot { tree: tree.snapshot(), overlay: writes.values(turn), unreadable: AtomicU64::new(0) }
}

type Overlay = Vec<(Bytes, Option<Bytes>)>;

fn clone_range(map: &BTreeMap<Bytes, Option<Bytes>>, range: &KeyRange) -> Overlay {
    map.range::<[u8], _>(range.bounds()).map(|(k, v)| (k.clone(), v.clone())).collect()
}

/// Scans the tree merged with the entries of the overlay, which must already be in the order of `direction`.
fn scan_merged(
    tree: &dyn Tree,
    over: Overlay,
    range: &KeyRange,
    direction: Direction,
    visit: Visit<'_>,
) -> Result<(), StoreError> {
    if range.is_empty() {
        return Ok(());
    }

    let mut over = over.into_iter().peekable();
    let before = |a: &[u8], b: &[u8]| match direction {
        Direction::Ascending => a < b,
        Direction::Descending => a > b,
    };

    let mut stopped = false;
    tree.scan(range, direction, &mut |key, value| {
        while let Some((over_key, over_value)) = over.next_if(|(k, _)| before(k, key)) {
            if let Some(over_value) = over_value
                && visit(&over_key, &over_value).is_break()
            {
                stopped = true;
                return Flow::Break(());
            }
        }

        let flow = match over.next_if(|(k, _)| k.as_ref() == key) {
            Some((_, Some(newer))) => visit(key, &newer),
            Some((_, None)) => Flow::Continue(()),
            None => visit(key, value),
        };
        stopped = flow.is_break();
        flow
    })?;

    // The rest of the overlay lies beyond the last stored key.
    if !stopped {
        for (key, value) in over {
            if let Some(value) = value
                && visit(&key, &value).is_break()
            {
                break;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::module::store::memory::MemoryStore;
    use crate::module::store::{KeyspaceId, Store};
    use proptest::prelude::*;
    use std::collections::VecDeque;

    fn open(store: &MemoryStore) -> (Keyspace, KeyspaceHost) {
        Keyspace::new(store.open(&KeyspaceId::Node).unwrap())
    }

    fn all(read: &dyn Read, direction: Direction) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut out = Vec::new();
        read.scan(&KeyRange::all(), direction, &mut |k, v| {
            out.push((k.to_vec(), v.to_vec()));
            Flow::Continue(())
        })
        .unwrap();
        out
    }

    #[test]
    fn a_reader_waits_for_the_pending_write_it_saw_and_only_for_that() {
        let store = MemoryStore::new();
        let (keyspace, host) = open(&store);
        keyspace.put(&b"a"[..], &b"1"[..]);
        let first = host.seal();
        assert_eq!(first.wait_for, Sequence(1));
        assert_eq!(keyspace.get(b"b").unwrap(), None);
        assert_eq!(host.seal().wait_for, Sequence(0), "an unrelated read does not wait");
        assert_eq!(keyspace.get(b"a").unwrap().as_deref(), Some(&b"1"[..]));
        assert_eq!(host.seal().wait_for, Sequence(1));
        let mut writes = first.writes;
        store.commit(&mut writes).unwrap();
        host.committed(Sequence(1));
        assert_eq!(host.pending(), 0);
        assert_eq!(keyspace.get(b"a").unwrap().as_deref(), Some(&b"1"[..]));
        assert_eq!(host.seal().wait_for, Sequence(0));
    }

    #[test]
    fn a_discarded_turn_leaves_the_pending_write_before_it_in_place() {
        let (keyspace, host) = open(&MemoryStore::new());
        keyspace.put(&b"a"[..], &b"1"[..]);
        host.seal();
        keyspace.put(&b"a"[..], &b"2"[..]);
        keyspace.put(&b"a"[..], &b"3"[..]);
        keyspace.put(&b"b"[..], &b"4"[..]);
        host.discard();
        assert_eq!(all(&keyspace, Direction::Ascending), [(b"a".to_vec(), b"1".to_vec())]);
        assert_eq!(host.seal().wait_for, Sequence(1));
    }

    #[derive(Clone, Debug)]
    enum Step {
        Put(u8, u8),
        Remove(u8),
        Seal,
        Discard,
        CommitOne,
        Get(u8),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            4 => (0u8..6, any::<u8>()).prop_map(|(k, v)| Step::Put(k, v)),
            2 => (0u8..6).prop_map(Step::Remove),
            3 => Just(Step::Seal),
            1 => Just(Step::Discard),
            2 => Just(Step::CommitOne),
            3 => (0u8..6).prop_map(Step::Get),
        ]
    }

    proptest! {
        #[test]
        fn a_keyspace_shows_what_a_plain_map_would(steps in prop::collection::vec(step(), 0..60)) {
            let store = MemoryStore::new();
            let (keyspace, host) = open(&store);
            let (mut model, mut turn) = (BTreeMap::new(), BTreeMap::new());
            let mut queue: VecDeque<Sealed> = VecDeque::new();
            for step in steps {
                match step.clone() {
                    Step::Put(k, v) => { keyspace.put(vec![k], vec![v]); turn.insert(vec![k], Some(vec![v])); }
                    Step::Remove(k) => { keyspace.remove(vec![k]); turn.insert(vec![k], None); }
                    Step::Seal => {
                        let sealed = host.seal();
                        if !sealed.writes.is_empty() { queue.push_back(sealed); }
                        for (k, v) in std::mem::take(&mut turn) {
                            match v { Some(v) => { model.insert(k, v); } None => { model.remove(&k); } }
                        }
                    }
                    Step::Discard => { host.discard(); turn.clear(); }
                    Step::CommitOne => if let Some(mut sealed) = queue.pop_front() {
                        store.commit(&mut sealed.writes).unwrap();
                        host.committed(sealed.sequence);
                    }
                    Step::Get(_) => {}
                }
                let mut expected = model.clone();
                for (k, v) in &turn {
                    match v { Some(v) => { expected.insert(k.clone(), v.clone()); } None => { expected.remove(k); } }
                }
                if let Step::Get(k) = step {
                    let shown = keyspace.get(&[k]).unwrap().map(|value| value.to_vec());
                    prop_assert_eq!(shown.as_ref(), expected.get(&vec![k]));
                }
                let mut expected: Vec<_> = expected.into_iter().collect();
                prop_assert_eq!(&all(&keyspace, Direction::Ascending), &expected);
                prop_assert_eq!(&all(&keyspace.snapshot(), Direction::Ascending), &expected);
                expected.reverse();
                prop_assert_eq!(&all(&keyspace, Direction::Descending), &expected);
                prop_assert_eq!(&all(&keyspace.snapshot(), Direction::Descending), &expected);
            }
        }
    }
}
