//! Marks of changed keys, stored in the node's keyspace. A transfer, a search index and a link each have marks under a
//! prefix of their own. A mark is written in the same batch as its change, so a node that is killed loses none.

use bytes::Bytes;
use ringwork_core::handoff::dirty::Change;
use ringwork_core::handoff::{DirtyKeys, Marked};
use ringwork_core::module::store::{Direction, Flow, KeyRange, OpenTree, StoreError, TreeSlot, Write};

/// Upper limit for the changes that one run of a vnode counts. The next run counts from a higher number, so that an
/// acknowledgement of items that were read in this run never covers a later change.
const CHANGES_PER_LIFE: u64 = 1 << 40;

/// The rows of one reader's marks. Each has the prefix and the item's key, and no value.
pub struct MarkRows {
    slot: TreeSlot,
    prefix: String,
}

impl MarkRows {
    /// `own` is the node's keyspace.
    pub fn new(own: &OpenTree, prefix: String) -> Self {
        Self { slot: own.slot, prefix }
    }

    /// The keys that are marked on disk.
    pub fn keys(&self, own: &OpenTree) -> Result<Vec<Vec<u8>>, StoreError> {
        let mut keys = Vec::new();
        let mut checked = Ok(());
        own.tree.scan(
            &KeyRange::prefix(self.prefix.as_bytes()),
            Direction::Ascending,
            &mut |key, value| {
                keys.push(key.get(self.prefix.len()..).unwrap_or_default().to_vec());
                checked = StoreError::check_unversioned("the mark of a changed key", value, 0);
                if checked.is_ok() { Flow::Continue(()) } else { Flow::Break(()) }
            },
        )?;
        checked.map(|()| keys)
    }

    /// The write that sets or removes one mark.
    #[inline]
    pub fn write(&self, key: &[u8], is_marked: bool) -> Write {
        let key = [self.prefix.as_bytes(), key].concat();
        Write { tree: self.slot, key: key.into(), value: is_marked.then(Bytes::new) }
    }

    /// The writes that remove all marks.
    pub fn removal(&self, own: &OpenTree) -> Result<Vec<Write>, StoreError> {
        Ok(self.keys(own)?.iter().map(|key| self.write(key, false)).collect())
    }
}

/// Marks in memory, with the rows that keep them over a restart.
pub struct StoredMarks {
    /// For reading. Marks are set and removed by the methods here, which also write the rows.
    pub dirty: DirtyKeys,
    rows: MarkRows,
}

impl StoredMarks {
    /// `keys` are those that the rows have. `life` differs for each run of a vnode.
    pub fn new(rows: MarkRows, life: u64, keys: Vec<Vec<u8>>) -> Self {
        Self { dirty: DirtyKeys::found_after(life.wrapping_mul(CHANGES_PER_LIFE), keys), rows }
    }

    /// Marks a key. Returns false if there are too many marks; the reader must then begin again.
    #[must_use]
    pub fn mark(&mut self, key: Vec<u8>, writes: &mut Vec<Write>) -> bool {
        match self.dirty.mark(key.clone()) {
            Marked::New => writes.push(self.rows.write(&key, true)),
            Marked::Again => {}
            Marked::TooMany => return false,
        }
        true
    }

    /// Removes the marks of keys that the reader has, unless they have changed again. Returns the writes for that.
    pub fn acknowledge(&mut self, keys: Vec<(Vec<u8>, Change)>) -> Vec<Write> {
        let clean = keys.into_iter().filter(|(key, change)| self.dirty.acknowledged(key, *change));
        clean.map(|(key, _)| self.rows.write(&key, false)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwork_core::module::store::memory::MemoryStore;
    use ringwork_core::module::store::{KeyspaceId, Store};

    #[test]
    fn a_mark_with_a_value_is_an_error() {
        let store = MemoryStore::new();
        let own = store.open(&KeyspaceId::Node).unwrap();
        let rows = MarkRows::new(&own, "marks/".to_owned());

        store.commit(&mut vec![rows.write(b"ann", true)]).unwrap();
        assert_eq!(rows.keys(&own).unwrap(), [b"ann"]);

        let later = Write { value: Some(Bytes::from_static(b"new")), ..rows.write(b"bob", true) };
        store.commit(&mut vec![later]).unwrap();
        assert!(rows.keys(&own).is_err());
    }
}
