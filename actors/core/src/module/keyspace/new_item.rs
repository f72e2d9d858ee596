//! The item that a turn has just created, as it is encoded in transfers. An archive needs it a moment later, and a copy
//! costs much less than reading it back from the store. An item that changes again may be large, or change many times
//! until then, so it is not copied.

use crate::module::vnode::Item;
use crate::wire::versioned;

/// For a larger item, the lookup in the store is a small part of the cost.
const ITEM_BYTES_MAX: usize = 4096;

#[derive(Default)]
pub(super) struct NewItem {
    /// `None` unless the last reported change has created an item.
    key: Option<Vec<u8>>,
    encoded: Vec<u8>,
}

impl NewItem {
    pub(super) fn keep<I: Item>(&mut self, item: &I) {
        self.encoded.clear();
        let is_encoded =
            item.bytes_about() <= ITEM_BYTES_MAX && versioned::encode_into(item, &mut self.encoded).is_ok();
        self.key = (is_encoded && self.encoded.len() <= ITEM_BYTES_MAX).then(|| item.key());

        if self.encoded.len() > ITEM_BYTES_MAX {
            self.encoded = Vec::new();
        }
    }

    pub(super) fn forget(&mut self) {
        self.key = None;
    }

    pub(super) fn take(&mut self, key: &[u8]) -> Option<&[u8]> {
        self.key.take_if(|own| own == key).map(|_| &self.encoded[..])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::module::keyspace::Keyspace;
    use crate::module::store::memory::MemoryStore;
    use crate::module::store::{KeyRange, KeyspaceId, Store};
    use crate::wire::Wire;
    use serde::{Deserialize, Serialize};

    #[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
    struct Note(String, String);

    impl Wire for Note {}

    impl Item for Note {
        fn routing_key(&self) -> &[u8] {
            self.0.as_bytes()
        }

        fn join(self, other: Self) -> Self {
            Self(self.0, self.1.max(other.1))
        }
    }

    #[test]
    fn only_a_small_item_that_is_still_as_it_was_created_is_kept() {
        let (keyspace, host) = Keyspace::new(MemoryStore::new().open(&KeyspaceId::Node).unwrap());
        host.keep_new_items(true);
        let note = |text: &str| Note("ann".to_owned(), text.to_owned());
        let kept_after = |later: &dyn Fn()| {
            keyspace.changed(None, Some(&note("a")));
            later();
            host.take_new_item(b"ann", |encoded| encoded.map(|it| versioned::decode::<Note>(it).unwrap()))
        };

        assert_eq!(kept_after(&|| {}), Some(note("a")));
        assert_eq!(kept_after(&|| keyspace.changed(Some(&note("a")), Some(&note("b")))), None);
        assert_eq!(kept_after(&|| keyspace.changed(Some(&note("a")), None)), None);
        assert_eq!(kept_after(&|| keyspace.changed_and_encoded(None, Some(&note("abridged")), &[])), None);
        assert_eq!(kept_after(&|| keyspace.changed_within(&KeyRange::all())), None);
        assert_eq!(kept_after(&|| keyspace.changed(None, Some(&Note("bob".into(), "a".into())))), None);
        assert_eq!(kept_after(&|| keyspace.changed(None, Some(&note(&"a".repeat(ITEM_BYTES_MAX))))), None);
        assert_eq!(kept_after(&|| host.discard()), None);
    }
}
