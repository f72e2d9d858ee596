//! How questions about late messages travel. The commands, replies and items of chat are released and cannot get new
//! variants, so each new message takes the form of an existing one, with values that no other use has. All members need
//! the feature `late-messages`.

use super::Arrival;
use crate::chat::{ChatCommand, ChatReply};
use crate::id::MessageId;
use crate::item::ChatItem;
use crate::page::{PageQuery, PageReply};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ringwork_core::ids::Partition;
use ringwork_core::wire::{WireError, codec};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The `before` of a page that a reader wants to resume from begins with this. Its horizon follows.
const HORIZON_PREFIX: [u8; 12] = [0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xfe];
/// No user's name and no idempotency key begins with this.
const RESERVED: char = '\0';

/// Asks the replicas to promise the ids before this time.
pub(crate) fn with_horizon(query: PageQuery, horizon_ms: u64) -> PageQuery {
    let mut before = MessageId::LARGEST;
    before.0[..12].copy_from_slice(&HORIZON_PREFIX);
    before.0[12..].copy_from_slice(&horizon_ms.to_be_bytes());
    PageQuery { before: Some(before), ..query }
}

/// The horizon of such a query.
#[inline]
pub(crate) fn horizon_ms(query: &PageQuery) -> Option<u64> {
    let before = query.before.as_ref().filter(|_| !query.backward)?;
    before.0.strip_prefix(&HORIZON_PREFIX)?.try_into().ok().map(u64::from_be_bytes)
}

/// The number of a replica's last late row of a user.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct LastArrival {
    pub(crate) partition: Partition,
    pub(crate) arrival: Arrival,
}

/// What follows the messages of such a page. Both travel as delete marks, which pages never have as items.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(crate) struct Notes {
    /// Only of the replicas that have late rows.
    pub(crate) last_arrivals: Vec<LastArrival>,
    /// The first message that one of the replicas lacks. That replica has not promised this id.
    pub(crate) first_lacking: Option<MessageId>,
}

impl Notes {
    #[inline]
    pub(crate) fn are_in(page: &PageReply) -> bool {
        page.items.last().is_some_and(|item| matches!(**item, ChatItem::Mark { .. }))
    }

    pub(crate) fn note_lacking(&mut self, id: MessageId) {
        self.first_lacking = Some(self.first_lacking.map_or(id, |first| first.min(id)));
    }

    /// Moves the notes of a page here.
    #[inline]
    pub(crate) fn take_from(&mut self, page: &mut PageReply) {
        while Self::are_in(page)
            && let Some(note) = page.items.pop()
        {
            match unpack(note.user()) {
                Some(last) => self.last_arrivals.push(last),
                None => self.note_lacking(note.id()),
            }
        }
    }

    pub(crate) fn append_to(&self, page: &mut PageReply) {
        let arrivals =
            self.last_arrivals.iter().filter_map(|last| Some((pack(last).ok()?, MessageId::SMALLEST)));
        let notes = arrivals.chain(self.first_lacking.map(|id| (String::new(), id)));
        page.items.extend(notes.map(|(user, through)| ChatItem::Mark { user, through }.into()));
    }
}

/// A question to one replica. It travels as [`ChatCommand::Aliased`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Question {
    pub(crate) user: String,
    /// The last row that the reader has taken from this replica.
    pub(crate) after: Arrival,
    pub(crate) wish: Wish,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Wish {
    /// The next rows, with the messages up to this id. The reader finds later ones in its pages.
    Rows(Option<MessageId>),
    /// Those of these messages that the replica already had at that row.
    Vouch(BTreeSet<MessageId>),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LateRow {
    pub(crate) arrival: Arrival,
    pub(crate) id: MessageId,
    /// `None` if it is deleted, or was not asked for.
    pub(crate) message: Option<ChatItem>,
}

/// The answer to a [`Question`]. It travels as [`ChatReply::Aliased`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Answer {
    /// That of the question, or the beginning if the replica does not have that row.
    pub(crate) after: Arrival,
    pub(crate) rows: Vec<LateRow>,
    pub(crate) more: bool,
    pub(crate) vouched: Vec<MessageId>,
}

fn pack(value: &impl Serialize) -> Result<String, WireError> {
    let mut text = String::from(RESERVED);
    URL_SAFE_NO_PAD.encode_string(codec::encode(value)?, &mut text);
    Ok(text)
}

fn unpack<T: DeserializeOwned>(text: &str) -> Option<T> {
    codec::decode(&URL_SAFE_NO_PAD.decode(text.strip_prefix(RESERVED)?).ok()?).ok()
}

impl Question {
    pub(crate) fn into_command(self) -> Result<ChatCommand, WireError> {
        Ok(ChatCommand::Aliased { user: pack(&self)?, id: MessageId::SMALLEST })
    }

    /// Reads the `user` of such a command.
    pub(crate) fn of(name: &str) -> Option<Self> {
        unpack(name)
    }
}

impl Answer {
    pub(crate) fn into_reply(self) -> Result<ChatReply, WireError> {
        Ok(ChatReply::Aliased(Some(ChatItem::Mark { user: pack(&self)?, through: MessageId::SMALLEST })))
    }

    pub(crate) fn of(reply: &ChatReply) -> Option<Self> {
        if let ChatReply::Aliased(Some(item)) = reply { unpack(item.user()) } else { None }
    }
}

/// A late row on its way to the next owner of its partition.
pub(crate) fn row_as_item(user: String, arrival: Arrival, id: MessageId) -> ChatItem {
    let key = format!("{RESERVED}{}", arrival.0);
    ChatItem::Keyed { user, key, id, aliases: BTreeSet::new(), content: None }
}

/// The number of the row, if this is the idempotency key of such an item.
#[inline]
pub(crate) fn arrival_in(key: &str) -> Option<Arrival> {
    key.strip_prefix(RESERVED)?.parse().ok().map(Arrival)
}
