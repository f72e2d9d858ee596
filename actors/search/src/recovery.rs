//! Undelete and rollback of documents. Those of a deleted index may still be being removed. So the index returns with a
//! new incarnation, and its documents get the keys of that.

use crate::directory::{DELETED, INDEXES, IndexEntry};
use crate::items::{StoredDocument, parts};
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::module::item::record::Record;
use ringwork_core::module::recovery::{Goal, Rules, Verdict};
use ringwork_core::module::vnode::Item;

/// The value with which a deleted entry of the metadata returns; `None` if it does not.
pub fn renewed(namespace: &str, value: &[u8], now_ms: u64) -> Option<Vec<u8>> {
    match namespace {
        DELETED => None,
        INDEXES => {
            let entry = IndexEntry {
                incarnation: HybridTime::at_ms(now_ms).0,
                ..serde_json::from_slice(value).ok()?
            };
            serde_json::to_vec(&entry).ok()
        }
        _ => Some(value.to_vec()),
    }
}

/// The rules for the documents of one index.
pub struct OfIndex {
    goal: Goal,
    prefix: String,
}

impl OfIndex {
    /// `prefix` is that of its keys in the cluster.
    pub fn new(goal: Goal, prefix: &[u8]) -> Self {
        Self { goal, prefix: String::from_utf8_lossy(prefix).into_owned() }
    }
}

fn index_and_id(record: &Record<StoredDocument>) -> (&str, &str) {
    let (index, _, id) = str::from_utf8(record.routing_key()).ok().and_then(parts).unwrap_or_default();
    (index, id)
}

impl Rules for OfIndex {
    type Item = Record<StoredDocument>;

    fn renamed(&self, saved: Self::Item) -> Self::Item {
        if saved.routing_key().starts_with(self.prefix.as_bytes()) {
            return saved;
        }

        // Documents do not expire, so the time does not matter.
        let (key, removed_at) = ([&self.prefix, index_and_id(&saved).1].concat(), saved.removed_at());
        match saved.at(0) {
            Some(document) => Record::new(StoredDocument { key, ..document }, removed_at),
            None => Record::removal((key, ()), removed_at),
        }
    }

    fn compare(
        &mut self,
        saved: Option<&Self::Item>,
        current: Option<&Self::Item>,
    ) -> Result<Verdict<Self::Item>, String> {
        Ok(Record::recover(saved, current, self.goal))
    }

    fn name(&self, record: &Self::Item) -> String {
        let (index, id) = index_and_id(record);
        format!("{index}/{id}")
    }
}
