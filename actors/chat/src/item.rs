//! The items that are replicated: messages, messages with an idempotency key, and delete marks. This module defines how
//! two states of an item are joined. The effect of a delete mark on messages is defined in `merge`.

use crate::id::MessageId;
use crate::late::carrier;
use crate::layout;
use ringwork_core::module::vnode::Item;
use ringwork_core::wire::Wire;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The content of a message. It does not include the time of sending, which is in the id, so a retry has the same
/// content as the first attempt.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Content {
    /// The text.
    pub text: String,
    /// The sender, if given.
    pub from: Option<String>,
}

impl Content {
    /// The number of bytes that the content adds to a page.
    pub fn bytes(&self) -> usize {
        self.text.len() + self.from.as_ref().map_or(0, String::len)
    }
}

/// The unit of replication.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum ChatItem {
    /// A message that is identified only by its id. The id comes from the client, or from a node if it was sent without
    /// a key.
    Message {
        /// The user whose log it is in.
        user: String,
        /// Its position in the log.
        id: MessageId,
        /// The content.
        content: Content,
    },
    /// A message that was sent with a key.
    Keyed {
        /// The user whose log it is in.
        user: String,
        /// The idempotency key.
        key: String,
        /// Its position: the largest id that any node has created for the key.
        id: MessageId,
        /// The other ids that were created for the key, by nodes that did not know of each other. All are smaller than
        /// `id`.
        aliases: BTreeSet<MessageId>,
        /// The content; `None` if the message is deleted.
        content: Option<Content>,
    },
    /// A delete mark: all messages of the user up to `through` are deleted for good.
    Mark {
        /// The user whose log it is in.
        user: String,
        /// The last deleted id.
        through: MessageId,
    },
}

/// Joins the content of two states with the same id. A deletion is kept. Of two texts the smaller one is kept: an
/// arbitrary choice, but the same on every replica.
fn join_content(one: Option<Content>, other: Option<Content>) -> Option<Content> {
    Some(one?.min(other?))
}

impl Content {
    /// Whether this stands for a deleted message with that id. No client can send it, and it wins every join.
    #[inline]
    pub(crate) fn is_tombstone(&self, id: MessageId) -> bool {
        self.text.is_empty() && self.from.is_none() && id.is_client_minted()
    }
}

impl ChatItem {
    /// Deletes one message whose id is from a client. A mark cannot do that for an id from the future: it would also
    /// delete what is sent until then through a node that does not know it. The tombstone is stored and read like a
    /// message, until a mark passes it.
    #[doc(hidden)]
    pub fn tombstone(user: &str, id: MessageId) -> Self {
        debug_assert!(id.is_client_minted());
        Self::Message { user: user.to_owned(), id, content: Content { text: String::new(), from: None } }
    }

    #[inline]
    pub(crate) fn is_tombstone(&self) -> bool {
        matches!(self, Self::Message { id, content, .. } if content.is_tombstone(*id))
    }

    /// The position in the log; for a mark the last id that it deletes.
    pub fn id(&self) -> MessageId {
        match self {
            Self::Message { id, .. } | Self::Keyed { id, .. } => *id,
            Self::Mark { through, .. } => *through,
        }
    }

    /// The user whose log it is in.
    pub fn user(&self) -> &str {
        match self {
            Self::Message { user, .. } | Self::Keyed { user, .. } | Self::Mark { user, .. } => user,
        }
    }

    /// The content, if there is any.
    pub fn content(&self) -> Option<&Content> {
        match self {
            Self::Message { id, content, .. } => (!content.is_tombstone(*id)).then_some(content),
            Self::Keyed { content, .. } => content.as_ref(),
            Self::Mark { .. } => None,
        }
    }

    /// The number of bytes that the item adds to a page.
    pub fn text_bytes(&self) -> usize {
        self.content().map_or(0, Content::bytes)
    }
}

impl Wire for ChatItem {
    const VERSION: u16 = 1;
}

impl Item for ChatItem {
    fn routing_key(&self) -> &[u8] {
        self.user().as_bytes()
    }

    fn key(&self) -> Vec<u8> {
        match self {
            Self::Message { user, id, .. } => layout::message_key(user, *id, None),
            Self::Keyed { user, key, .. } => match carrier::arrival_in(key) {
                Some(arrival) => layout::late_key(user, arrival),
                None => layout::keyed_key(user, key),
            },
            Self::Mark { user, .. } => layout::mark_key(user),
        }
    }

    fn is_deletion(&self) -> bool {
        self.content().is_none()
    }

    /// For messages, the smaller content is kept. For marks, the larger one is kept. A keyed message keeps all ids that
    /// it has ever had. The largest of them becomes its id and decides the content. Contents are joined only if both
    /// states have that id. This is the lexicographic product of a chain and a lattice, and therefore a lattice.
    ///
    /// The largest id is used, not the smallest: another attempt may have an id below a delete mark that its node did
    /// not know. With the smallest id, that mark would delete a message that was acknowledged under a larger one.
    fn join(self, other: Self) -> Self {
        match (self, other) {
            (Self::Message { user, id, content }, Self::Message { content: second, .. }) => {
                Self::Message { user, id, content: content.min(second) }
            }
            (
                Self::Keyed { user, key, id, aliases, content },
                Self::Keyed { id: second_id, aliases: second_aliases, content: second, .. },
            ) => {
                let content = match id.cmp(&second_id) {
                    std::cmp::Ordering::Greater => content,
                    std::cmp::Ordering::Equal => join_content(content, second),
                    std::cmp::Ordering::Less => second,
                };
                let largest = id.max(second_id);
                let mut ids = aliases;
                ids.extend(second_aliases);
                ids.extend([id, second_id]);
                // An alias above the id is never sent. It was never the position of a message, so it cannot become the
                // id.
                ids.retain(|alias| *alias < largest);
                Self::Keyed { user, key, id: largest, aliases: ids, content }
            }
            (Self::Mark { user, through }, Self::Mark { through: second, .. }) => {
                Self::Mark { user, through: through.max(second) }
            }
            // Items with different keys are never joined, but the function must return something.
            (one, _) => one,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(n: u8) -> MessageId {
        MessageId([n; 20])
    }

    fn keyed(n: u8, aliases: &[u8], text: Option<&str>) -> ChatItem {
        ChatItem::Keyed {
            user: "u".into(),
            key: "k".into(),
            id: id(n),
            aliases: aliases.iter().map(|n| id(*n)).collect(),
            content: text.map(|text| Content { text: text.into(), from: None }),
        }
    }

    #[test]
    fn the_larger_id_of_a_key_wins_with_its_content_and_the_other_is_an_alias() {
        let joined = keyed(5, &[3], Some("a")).join(keyed(7, &[1], Some("b")));
        assert_eq!(joined, keyed(7, &[1, 3, 5], Some("b")));
    }

    #[test]
    fn a_deleted_keyed_message_does_not_come_back_but_under_an_id_that_came_later() {
        assert_eq!(keyed(3, &[], None).join(keyed(3, &[], Some("b"))), keyed(3, &[], None));
        assert_eq!(keyed(3, &[], Some("a")).join(keyed(5, &[], None)), keyed(5, &[3], None));
        assert_eq!(keyed(3, &[], None).join(keyed(5, &[], Some("a"))), keyed(5, &[3], Some("a")));
    }

    #[test]
    fn an_alias_above_the_id_is_no_alias() {
        assert_eq!(keyed(5, &[7], Some("a")).join(keyed(5, &[], Some("a"))), keyed(5, &[], Some("a")));
    }
}
