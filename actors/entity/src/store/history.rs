//! The rows of a key's history: its last calls, and its runs that have ended.
//!
//! They have the kinds of receipts and their expiries. So an earlier release knows whose rows they are, and can back
//! them up and restore them after a rollback.

use crate::store::rows::{self, Address, EXPIRY, join};
use crate::store::runs::AwaitKind;
use bytes::Bytes;
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::item::order::Ordered;
use ringwork_core::wire::Wire;
use ringwork_core::wire::blob::Blob;
use ringwork_server::operate::runs::EndedRun;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The index of ended runs has expiries at this time plus their ends. They never become due. A sweep of their own
/// removes them, so a change of `workflows.history_keep` also applies to the runs that have ended before.
const INDEX_ORIGIN_MS: u64 = 1 << 62;
/// The row of an ended run ends with its time and its id.
const RUN_SUFFIX_BYTES: usize = 8 + 16;

/// The numbers of the calls that a key keeps. Its row is [`Address::past_calls`] itself.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct KeptCalls(pub(crate) Range<u64>);

impl Wire for KeptCalls {}

/// A run that has ended. Most are never looked at, so their results become text only when they are read.
#[derive(Serialize, Deserialize)]
pub(crate) struct KeptRun {
    /// The row in the index has this alone.
    pub(crate) summary: EndedRun,
    pub(crate) awaits: Vec<KeptAwait>,
}

impl Wire for KeptRun {}

#[derive(Serialize, Deserialize)]
pub(crate) struct KeptAwait {
    pub(crate) name: String,
    pub(crate) kind: AwaitKind,
    pub(crate) begun_ms: u64,
    pub(crate) ended_ms: Option<u64>,
    pub(crate) failures: u32,
    pub(crate) outcome: AwaitOutcome,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum AwaitOutcome {
    /// A short result, as it was recorded.
    Value(Blob),
    Text(String),
}

pub(crate) fn past_call(address: &Address, number: u64) -> Bytes {
    join(&[&address.past_calls(), &number.to_be_bytes()])
}

pub(crate) fn ended_run(address: &Address, ended_ms: u64, id: CallId) -> Bytes {
    join(&[&address.ended_runs(), &ended_ms.to_be_bytes(), &id.ordered()])
}

/// Where the runs that have ended at this time begin in the index.
pub(crate) fn index_at(ended_ms: u64) -> Bytes {
    rows::at_time(EXPIRY, INDEX_ORIGIN_MS.saturating_add(ended_ms), &[])
}

/// The row in the index for that of an ended run.
pub(crate) fn index_of(run: &[u8]) -> Option<Bytes> {
    let (_, suffix) = run.split_last_chunk::<RUN_SUFFIX_BYTES>()?;
    Some(join(&[&index_at(u64::from_be_bytes(*suffix.first_chunk()?)), run]))
}

/// The reverse of [`index_of`]; `None` for the row of an ordinary expiry.
pub(crate) fn run_of(index: &[u8]) -> Option<&[u8]> {
    let (time_ms, run) = rows::timed(index)?;
    (index[0] == EXPIRY && time_ms >= INDEX_ORIGIN_MS).then_some(run)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_has_these_rows_and_knows_their_key() {
        let address = Address::new("orders", b"17").unwrap();
        let run = ended_run(&address, 5, CallId::default());
        let index = index_of(&run).unwrap();
        assert!(index_at(5) < index && index < index_at(6) && run_of(&index) == Some(&run[..]));
        assert_eq!(run_of(&rows::at_time(EXPIRY, 5, &run)), None);

        for row in [address.past_calls(), past_call(&address, 1), run, index] {
            assert!(rows::is_backed_up(&row) && Address::of_row(&row).as_ref() == Some(&address));
        }
    }
}
