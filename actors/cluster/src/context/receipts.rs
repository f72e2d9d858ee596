//! Receipts for the items that links have brought. A node counts the requests that it has synced, in each run, and
//! stores the counts with its data. A source keeps the last receipt. If the node does not know that one any more, it
//! has lost items, in whatever way.

use crate::context::links::OldData;
use crate::context::node_core::NodeCore;
use bytes::Bytes;
use ringwork_core::ids::NodeId;
use ringwork_core::module::store::{KeyspaceId, StoreError, Write, read_stored};
use ringwork_core::replication::directory::Directory;
use ringwork_core::wire::{Wire, stored};
use ringwork_platform::locks::locked;
use serde::{Deserialize, Serialize};
use std::sync::Mutex;

const KEY: &str = "link-receipts";
const OLD_DATA_KEY: &str = "link-old-data";
/// A source that has missed more starts of a node compares all items.
const RUNS_MAX: usize = 64;

/// Says that a node had synced so many requests in one of its runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Receipt {
    /// The node that has stored the requests.
    pub node: NodeId,
    /// Random, because a node on an old copy gets a boot number for the second time.
    pub run: u64,
    /// The number of requests that it had synced in that run.
    pub count: u64,
}

/// Each run with its count, the present one last.
#[derive(Default, Serialize, Deserialize)]
struct Runs(Vec<(u64, u64)>);

impl Wire for Runs {}

impl Runs {
    fn begin(&mut self, run: u64) {
        self.0.drain(..self.0.len().saturating_sub(RUNS_MAX - 1));
        self.0.push((run, 0));
    }

    /// The items of a module in memory end with their run.
    fn has(&self, receipt: &Receipt, is_in_memory: bool) -> bool {
        let mut runs = self.0.iter().rev().take(if is_in_memory { 1 } else { RUNS_MAX });
        runs.any(|(run, count)| *run == receipt.run && *count >= receipt.count)
    }
}

#[derive(Default)]
struct State {
    /// `None` until they are first needed.
    runs: Option<Runs>,
    is_forgotten: bool,
    synced_run: Option<u64>,
}

#[derive(Default)]
pub(crate) struct Receipts(Mutex<State>);

impl NodeCore {
    /// Reads a row of the node's keyspace. One that cannot be decoded is an error.
    pub fn read_link_row<T: Wire>(&self, key: &str) -> Result<Option<T>, StoreError> {
        let Some(value) = self.store.open(&KeyspaceId::Node)?.tree.get(key.as_bytes())? else {
            return Ok(None);
        };
        let row = read_stored("a row of a link", &value)?;
        row.map(Some).ok_or_else(|| StoreError::Damaged(format!("the row {key} cannot be read")))
    }

    /// Submits a row of the node's keyspace, or its removal. It is on disk before all that is submitted later.
    pub fn write_link_row<T: Wire>(&self, key: &str, row: Option<&T>) -> Result<(), StoreError> {
        let value = row.map(stored).transpose().map_err(|error| StoreError::Damaged(error.to_string()))?;
        let tree = self.store.open(&KeyspaceId::Node)?.slot;
        let write =
            Write { tree, key: Bytes::copy_from_slice(key.as_bytes()), value: value.map(Bytes::from) };
        self.storage.submit(vec![write], false, |_| {});
        Ok(())
    }

    fn with_runs<T>(&self, with: impl FnOnce(&mut Runs) -> Result<T, StoreError>) -> Result<T, String> {
        let mut state = locked(&self.modules.receipts.0);
        let runs = match state.runs.take() {
            Some(runs) => runs,
            None => {
                let earlier = if state.is_forgotten { Ok(None) } else { self.read_link_row(KEY) };
                let mut runs: Runs = earlier.map_err(|error| error.to_string())?.unwrap_or_default();
                runs.begin(u64::from_be_bytes(self.randomness.bytes().map_err(|error| error.to_string())?));
                self.write_link_row(KEY, Some(&runs)).map_err(|error| error.to_string())?;
                runs
            }
        };
        with(state.runs.insert(runs)).map_err(|error| error.to_string())
    }

    /// Counts a request whose items are committed. The caller syncs before it hands the receipt out.
    pub fn next_receipt(&self) -> Result<Receipt, String> {
        self.with_runs(|runs| {
            let (run, count) = runs.0.pop().unwrap_or_default();
            runs.0.push((run, count + 1));
            self.write_link_row(KEY, Some(runs))?;
            Ok(Receipt { node: self.id, run, count: count + 1 })
        })
    }

    /// Whether the node has all that these receipts stand for. Also returns one that stands for its earlier runs.
    pub async fn verify_receipts(
        &self,
        receipts: &[Receipt],
        is_in_memory: bool,
    ) -> Result<(bool, Receipt), String> {
        let (has_all, run) = self.with_runs(|runs| {
            let has_all = receipts.iter().all(|receipt| runs.has(receipt, is_in_memory));
            Ok((has_all, runs.0.last().map_or(0, |(run, _)| *run)))
        })?;

        // Otherwise a power loss could take the run away, although no item is lost.
        let state = || locked(&self.modules.receipts.0);
        if state().synced_run != Some(run) {
            self.storage.barrier(true).await.map_err(|error| error.to_string())?;
            state().synced_run = Some(run);
        }
        Ok((has_all, Receipt { node: self.id, run, count: 0 }))
    }

    /// Makes all sources compare their items with this cluster.
    pub fn forget_receipts(&self) {
        let mut state = locked(&self.modules.receipts.0);
        *state = State { is_forgotten: true, ..State::default() };
        if let Err(error) = self.write_link_row::<Runs>(KEY, None) {
            tracing::warn!(%error, "cannot remove the receipts of links");
        }
    }

    /// Tells the links what a start has found, or what an earlier run has not dealt with.
    pub fn note_start(&self, is_copy: bool, is_damaged: bool) -> Result<(), StoreError> {
        if is_copy || is_damaged {
            self.note_old_data(!is_damaged);
        } else {
            self.modules.links.set_old_data(self.read_link_row(OLD_DATA_KEY)?);
        }
        Ok(())
    }

    /// Tells the links that this node may lack items. A copy has its own counts, but damage can spare them.
    pub fn note_old_data(&self, is_copy: bool) {
        let old_data = OldData { is_copy, found_ms: self.clock.wall_ms() };
        self.modules.links.set_old_data(Some(old_data));
        if !Directory::exists(&self.metadata.current()) {
            return;
        }

        if let Err(error) = self.write_link_row(OLD_DATA_KEY, Some(&old_data)) {
            tracing::warn!(%error, "cannot record that links may have sent more than this node has");
        }
        if !is_copy {
            self.forget_receipts();
        }
    }

    /// Removes the note that this node may lack writes, after the links have dealt with it.
    pub fn forget_old_data(&self) {
        self.modules.links.set_old_data(None);
        // Otherwise the next start deals with it again.
        let _ = self.write_link_row::<OldData>(OLD_DATA_KEY, None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_synced_requests_are_known() {
        let receipt = |run, count| Receipt { node: NodeId([1; 16]), run, count };
        let mut runs = Runs(vec![(7, 3)]);
        runs.begin(8);
        assert!(runs.has(&receipt(7, 3), false) && runs.has(&receipt(8, 0), true));
        assert!(!runs.has(&receipt(7, 4), false) && !runs.has(&receipt(9, 0), false));
        assert!(!runs.has(&receipt(7, 3), true));

        (100..100 + RUNS_MAX as u64).for_each(|run| runs.begin(run));
        assert!(runs.0.len() == RUNS_MAX && !runs.has(&receipt(8, 0), false));
    }
}
