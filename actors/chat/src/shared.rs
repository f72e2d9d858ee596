//! An item that is shared by the cache, the pages from it, and the replies with these pages. Sharing avoids copies of
//! the texts, and the hash for digests is computed only once.

use crate::digest::PageDigest;
use crate::item::ChatItem;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

/// A shared item. It is serialized and compared like the [`ChatItem`] itself.
#[derive(Clone)]
pub struct SharedItem(Arc<Summed>);

struct Summed {
    item: ChatItem,
    /// The hash of the item, once it has been computed.
    sum: OnceLock<u128>,
}

impl SharedItem {
    /// The size of a shared item without its texts. It includes an estimate for the allocator.
    pub(crate) const BYTES: usize = size_of::<Summed>() + 64;

    /// The hash of the item for the digest of a page.
    pub(crate) fn sum(&self) -> u128 {
        *self.0.sum.get_or_init(|| PageDigest::sum_of(&self.0.item))
    }
}

impl From<ChatItem> for SharedItem {
    fn from(item: ChatItem) -> Self {
        Self(Arc::new(Summed { item, sum: OnceLock::new() }))
    }
}

impl Deref for SharedItem {
    type Target = ChatItem;

    fn deref(&self) -> &ChatItem {
        &self.0.item
    }
}

impl PartialEq for SharedItem {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || self.0.item == other.0.item
    }
}

impl Eq for SharedItem {}

impl PartialEq<ChatItem> for SharedItem {
    fn eq(&self, other: &ChatItem) -> bool {
        self.0.item == *other
    }
}

impl fmt::Debug for SharedItem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.item.fmt(f)
    }
}

impl Serialize for SharedItem {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.item.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for SharedItem {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        ChatItem::deserialize(deserializer).map(Self::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::MessageId;
    use crate::item::Content;
    use ringwork_core::wire::codec::{decode, encode};

    #[test]
    fn on_the_wire_it_is_the_item_and_its_sum_is_the_items() {
        let content = Content { text: "t".into(), from: Some("bob".into()) };
        let item = ChatItem::Message { user: "u".into(), id: MessageId([7; 20]), content };
        let shared = vec![SharedItem::from(item.clone())];
        let encoded = encode(&vec![item.clone()]).unwrap();
        assert_eq!(encode(&shared).unwrap(), encoded);
        let decoded: Vec<SharedItem> = decode(&encoded).unwrap();
        assert_eq!(decoded, shared);
        let sum = PageDigest::sum_of(&item);
        assert_eq!((decoded[0].sum(), shared[0].clone().sum()), (sum, sum));
        let other = ChatItem::Mark { user: "u".into(), through: MessageId([7; 20]) };
        assert!(decoded[0] != other);
        assert_ne!(decoded[0], SharedItem::from(other));
    }
}
