//! The vnode with the logs of one partition. This module defines the commands and what is cached in memory. How items
//! merge is in `merge`, how logs are read in [`crate::page`], and how messages expire in [`crate::sweep`]. It does not
//! know about replicas: an item to merge can come from anywhere.
//!
//! The cache contains nothing that is not in the store. It is dropped when a turn fails.

use crate::digest::{self, PageDigest};
use crate::id::MessageId;
use crate::item::{ChatItem, Content};
use crate::late::carrier::{LastArrival, Notes, Question};
use crate::late::rows::{self as late_rows, Lateness};
use crate::layout::{self, LoadedKey};
use crate::limits::{ChatInputError, HEADS_MAX, KEY_BYTES_MAX, PAGE_MESSAGES_INLINE, REMOVED_ROWS_MAX};
use crate::page::{self, PageBounds, PageQuery, PageReply};
use crate::recent::{Piece, Recent};
use crate::reservations::{self, Reservations};
use crate::sweep::ScanPosition;
use crate::users::UserList;
use crate::{fold, limits};
use ringwork_core::cluster::metadata::features::CHAT_DIGESTS;
use ringwork_core::ids::Partition;
use ringwork_core::module::keyspace::cache::CacheMap;
use ringwork_core::module::keyspace::{Keyspace, Sequence, Snapshot};
use ringwork_core::module::store::{Direction, Flow, KeyRange, StoreError};
use ringwork_core::module::vnode::{After, Item, Merged, Outcome, Resolution, Turn, Vnode};
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::wire::{Wire, WireError};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// The settings for operators.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChatConfig {
    /// Messages older than this expire; `None` keeps them forever.
    pub retention_age: Option<Duration>,
    /// The number of newest messages to keep for each user; `None` keeps all.
    pub retention_count: Option<u64>,
    /// The interval between searches for expired messages.
    pub sweep_interval: Duration,
}

impl Default for ChatConfig {
    fn default() -> Self {
        Self { retention_age: None, retention_count: None, sweep_interval: Duration::from_secs(60) }
    }
}

/// The commands of the vnode. A send without a text key needs no command: the coordinator creates the item, with
/// [`MessageId::from_stamp`] or the id from the client, and the replicas merge it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ChatCommand {
    /// Sends a message with a text key. Returns the id that already belongs to the key, or creates one.
    SendKeyed {
        /// The recipient.
        user: String,
        /// The idempotency key.
        key: String,
        /// The message.
        content: Content,
    },
    /// Reads a part of a log.
    Page(PageQuery),
    /// Returns the keyed message for which `id` is an alias.
    Aliased {
        /// The user whose log it is.
        user: String,
        /// The possible alias.
        id: MessageId,
    },
    /// Scheduled by the vnode itself at each sweep interval.
    Sweep,
    /// Scheduled by the vnode itself, to remove the next rows below delete marks.
    ClearLeftovers,
    /// Scheduled by the vnode itself, to search for expired messages from the beginning or from a position.
    Scan(Option<ScanPosition>),
    /// The result of a scan: delete marks to set, and the position for the next scan if this one did not reach the end.
    Expire {
        /// Users, each with the last id that has expired.
        marks: Vec<(String, MessageId)>,
        /// The position for the next scan.
        next: Option<ScanPosition>,
    },
    /// Returns the digest of a page, while another replica returns the page itself.
    Digest(PageQuery),
    /// Like [`Self::SendKeyed`], but with an id for the message. It is used if the key has no id yet and the log ends
    /// below this one. So two replicas that get the same command use the same id.
    Send {
        /// The recipient.
        user: String,
        /// The idempotency key.
        key: String,
        /// The message.
        content: Content,
        /// The proposed id, from the clock of the node that received the request.
        id: MessageId,
    },
}

/// Marks a proposed id as the only one that the message may get. It is a bit of the last byte that no id has.
const EXACT: u8 = 0x80;
/// The same bit tells the end of a reservation from its beginning.
const RELEASE: u8 = 0x80;

impl ChatCommand {
    /// A [`Self::Send`] that stores a new message under `id` or not at all, so a late run cannot move it. If the log
    /// does not end below `id`, the reply is its last page. All members need the feature `ordered-writes`.
    pub fn send_exactly(user: String, key: String, content: Content, mut id: MessageId) -> Self {
        id.0[19] |= EXACT;
        Self::Send { user, key, content, id }
    }

    /// Reads the message with an idempotency key. If there is none, it reserves the key for `sender`, or replies
    /// [`ChatReply::Sent`] with the sender who has it. It travels as [`Self::Aliased`], because this enum is released.
    /// All members need the feature `key-lookups`.
    #[doc(hidden)]
    pub fn reserve(user: &str, key: &str, sender: MessageId) -> Self {
        Self::Aliased { user: reservations::name_of(user, key), id: sender }
    }

    /// Ends such a reservation.
    #[doc(hidden)]
    pub fn release(user: &str, key: &str, mut sender: MessageId) -> Self {
        sender.0[19] |= RELEASE;
        Self::reserve(user, key, sender)
    }
}

impl Wire for ChatCommand {
    const VERSION: u16 = 1;
}

/// The replies of the vnode.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ChatReply {
    /// The reply to [`ChatCommand::SendKeyed`] and [`ChatCommand::Send`].
    Sent {
        /// The id of the message.
        id: MessageId,
        /// Whether this send created the message.
        new: bool,
        /// Whether the key was used before with another text or sender, which is a mistake of the client. The stored
        /// message is unchanged.
        conflicting: bool,
    },
    /// The reply to [`ChatCommand::Page`].
    Page(PageReply),
    /// The reply to [`ChatCommand::Aliased`]; `None` if the id is not an alias.
    Aliased(Option<ChatItem>),
    /// The reply to [`ChatCommand::Digest`].
    Digest(PageDigest),
}

impl Wire for ChatReply {
    const VERSION: u16 = 1;
}

/// Errors of the vnode.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ChatError {
    /// The store failed. The [`StoreError`] says what has happened to the store. The writes of this turn are dropped.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The item is too large to be stored as a row. Nothing was changed.
    #[error("the item cannot be stored: {0}")]
    Unwritable(#[from] WireError),
    /// The command has values that clients are not allowed to send. Nothing was changed.
    #[error(transparent)]
    Input(#[from] ChatInputError),
    /// This replica's row for the key cannot be read, so the replica can neither return the id nor create one. Nothing
    /// was changed. Another replica can answer, and a repair makes the row readable again.
    #[error("the row of an idempotency key of user {user:?} cannot be read")]
    KeyUnreadable {
        /// The user whose key it is.
        user: String,
    },
    /// The user's delete mark is so far in the future that no plausible id is above it. Nothing was changed. Until that
    /// time, nothing can be sent to the user.
    #[error("everything of user {user:?} up to {mark} is deleted, which is ahead of this node's clock")]
    BelowMark {
        /// The user whose log it is.
        user: String,
        /// The delete mark.
        mark: MessageId,
    },
}

/// The part of a log's state that a send needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Head {
    /// All messages up to this id are deleted.
    pub(crate) mark: Option<MessageId>,
    /// The largest id of the message rows above the mark.
    pub(crate) tail: Option<MessageId>,
}

/// A cached [`Head`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct KnownHead {
    pub(crate) mark: Option<MessageId>,
    /// `None` if it was not looked up yet. Finding the end of a log takes a seek in each table that may contain it,
    /// while point look-ups of missing keys are answered by filters. So the end is looked up only at the second write
    /// to a log.
    pub(crate) tail: Option<Option<MessageId>>,
    /// The last turn that wrote any of it. A reply that depends on it waits until that turn is committed.
    pub(crate) written: Sequence,
}

/// The logs of one partition on one node.
pub struct Chat {
    pub(crate) store: Keyspace,
    pub(crate) config: ChatConfig,
    /// Heads of recently used logs. The map is emptied when it is full, because reading a head again takes only two
    /// look-ups.
    pub(crate) heads: CacheMap<KnownHead>,
    /// Whether every user with a row is in `heads`.
    has_all_heads: bool,
    /// Pages of recently read logs.
    pub(crate) recent: Recent,
    pub(crate) reservations: Reservations,
    pub(crate) late: Lateness,
    /// No second scan or clean-up starts before these times. They are times instead of flags, so that one that was lost
    /// does not block all later ones.
    pub(crate) scanning_until_ms: u64,
    pub(crate) clearing_until_ms: u64,
}

impl Chat {
    /// Returns the head of a user's log, from the cache or from the store.
    pub(crate) fn head(&mut self, user: &str) -> Result<Head, ChatError> {
        let known = self.heads.get(user.as_bytes()).copied();
        let mark = match known {
            Some(KnownHead { mark, tail, written }) => {
                self.store.observe(written);
                if let Some(tail) = tail {
                    return Ok(Head { mark, tail });
                }
                mark
            }
            None => layout::read_mark(&self.store, user)?,
        };
        let mut tail = None;
        let range = layout::message_range(user, mark, MessageId::LARGEST);
        self.store.scan(&range, Direction::Descending, &mut |key, _| {
            let row = layout::split_user(key).and_then(|(_, end)| layout::parse_row(key.get(end..)?));
            match row {
                Some(layout::Row::Message { id, .. }) => {
                    tail = Some(id);
                    Flow::Break(())
                }
                _ => Flow::Continue(()),
            }
        })?;
        self.know(user, KnownHead { mark, tail: Some(tail), written: self.store.observed() });
        Ok(Head { mark, tail })
    }

    /// Returns the delete mark of a user's log, from the cache or from the store.
    pub(crate) fn mark(&mut self, user: &str) -> Result<Option<MessageId>, ChatError> {
        if let Some(known) = self.heads.get(user.as_bytes()) {
            self.store.observe(known.written);
            return Ok(known.mark);
        }
        let mark = layout::read_mark(&self.store, user)?;
        self.know(user, KnownHead { mark, tail: None, written: self.store.observed() });
        Ok(mark)
    }

    /// For a user who is not in the cache. If the log is known to be new, this caches that and returns true. So an
    /// empty vnode reads nothing while a transfer or a link fills it, and loads no blocks into the store's cache.
    pub(crate) fn begin_log(&mut self, user: &str) -> bool {
        debug_assert!(!self.heads.contains_key(user.as_bytes()));
        if self.heads.is_empty() {
            let mut has_rows = false;
            let scanned = self.store.scan(&KeyRange::all(), Direction::Ascending, &mut |_, _| {
                has_rows = true;
                Flow::Break(())
            });
            self.has_all_heads = scanned.is_ok() && !has_rows;
        }

        let is_new = self.has_all_heads;
        if is_new {
            self.know(user, KnownHead { mark: None, tail: Some(None), written: self.store.observed() });
        }
        is_new
    }

    fn forget_heads(&mut self) {
        self.heads.clear();
        self.has_all_heads = false;
    }

    fn know(&mut self, user: &str, head: KnownHead) {
        if let Some(known) = self.heads.get_mut(user.as_bytes()) {
            *known = head;
            return;
        }
        if self.heads.len() >= HEADS_MAX {
            self.forget_heads();
        }
        self.heads.insert(user.as_bytes().into(), head);
    }

    /// Runs `run`, and clears the cache if it fails. The cache may then contain writes of this turn, which are dropped.
    fn or_forget<T>(&mut self, run: impl FnOnce(&mut Self) -> Result<T, ChatError>) -> Result<T, ChatError> {
        let result = run(self);
        if result.is_err() {
            self.forget_heads();
            self.recent.clear();
            self.late.forget_rows();
        }
        result
    }

    fn send_keyed(
        &mut self,
        user: String,
        key: String,
        content: Content,
        proposed: Option<MessageId>,
        is_exact: bool,
        turn: &mut Turn<'_, Self>,
    ) -> Result<ChatReply, ChatError> {
        limits::validate_user(&user)?;
        if key.is_empty() || key.len() > KEY_BYTES_MAX {
            return Err(ChatInputError::KeyLength { bytes: key.len() }.into());
        }
        let head = self.head(&user)?;
        let (item, id, new, conflicting) = match layout::load_keyed(&self.store, &user, &key, head.mark)? {
            LoadedKey::Found(item) if !planted(Mutant::ForgetKeys) => {
                let conflicting = item.content().is_some_and(|before| *before != content);
                let id = item.id();
                (item, id, false, conflicting)
            }
            LoadedKey::Unreadable => return Err(ChatError::KeyUnreadable { user }),
            LoadedKey::Found(_) | LoadedKey::Missing => {
                // Below the end of the log, the message could be deleted by a reader who has not seen it. But the clock
                // of a client does not say where the log ends.
                let end = head.mark.max(head.tail.filter(|tail| !tail.is_client_minted()));
                let proposed = proposed.filter(|id| Some(*id) > end);
                if proposed.is_none() && is_exact && !planted(Mutant::RenumberLateSend) {
                    return self.last_page(user).map(ChatReply::Page);
                }

                let id = proposed.unwrap_or_else(|| {
                    let end = end.unwrap_or(MessageId::SMALLEST);
                    MessageId::above(end, turn.now_ms(), |time| turn.stamp_above(time))
                });
                if let Some(mark) = head.mark.filter(|mark| *mark >= id) {
                    return Err(ChatError::BelowMark { user, mark });
                }
                let content = Some(content);
                let item = match content {
                    Some(content) if planted(Mutant::ForgetKeys) => ChatItem::Message { user, id, content },
                    content => ChatItem::Keyed { user, key, id, aliases: BTreeSet::new(), content },
                };
                self.merge_item(item.clone(), &mut 0)?;
                (item, id, true, false)
            }
        };
        // Also sends an existing message to the other replicas: the client may retry because they did not get it the
        // first time. It is the only item of the turn, so the limit is not reached.
        let _ = turn.replicate(item);
        Ok(ChatReply::Sent { id, new, conflicting })
    }

    /// Runs [`ChatCommand::Aliased`], and the two commands that travel as it.
    fn look_up(&mut self, name: &str, mut id: MessageId, now_ms: u64) -> Result<ChatReply, ChatError> {
        let Some((user, key)) = name.split_once('\0') else {
            return Ok(ChatReply::Aliased(layout::aliased(&self.store, name, id)?));
        };
        if id.0[19] & RELEASE != 0 {
            id.0[19] &= !RELEASE;
            self.reservations.release(name, id);
            return Ok(ChatReply::Aliased(None));
        }

        let mark = self.mark(user)?;
        let (item, is_free) = match layout::load_keyed(&self.store, user, key, mark)? {
            // The send that has the key may still give its message another id.
            LoadedKey::Found(item) => (Some(item), self.reservations.check(name, id, now_ms)),
            LoadedKey::Missing => (None, self.reservations.reserve(name, id, now_ms)),
            LoadedKey::Unreadable => return Err(ChatError::KeyUnreadable { user: user.to_owned() }),
        };
        Ok(match is_free {
            Err(id) if !planted(Mutant::IgnoreReservation) => {
                ChatReply::Sent { id, new: false, conflicting: false }
            }
            _ => ChatReply::Aliased(item),
        })
    }

    fn last_page(&mut self, user: String) -> Result<PageReply, ChatError> {
        self.page(&PageQuery { user, after: None, before: None, limit: 1, backward: true })
    }

    /// Returns a short page, from the cache if it has the whole page.
    fn page(&mut self, query: &PageQuery) -> Result<PageReply, ChatError> {
        let bounds = PageBounds::default();
        if let Some((page, written)) = self.recent.page(query, bounds) {
            self.store.observe(written);
            return Ok(page);
        }
        // One more message than requested, so that the cached part also shows whether there are more.
        let wider = PageQuery { limit: query.limit.max(1).saturating_add(1), ..query.clone() };
        let piece = Piece::of(page::read_page(&self.store, &wider, bounds)?, self.store.observed());
        let page = piece.page(query, bounds);
        self.recent.keep(&query.user, piece);
        page.map_or_else(|| page::read_page(&self.store, query, bounds), Ok)
    }

    fn digest(&mut self, query: &PageQuery) -> Result<PageDigest, ChatError> {
        if let Some((digest, written)) = self.recent.digest(query, PageBounds::default()) {
            self.store.observe(written);
            return Ok(digest);
        }
        self.page(query).map(|page| PageDigest::of_page(&page))
    }

    fn run(&mut self, command: ChatCommand, turn: &mut Turn<'_, Self>) -> Result<Outcome<Self>, ChatError> {
        match command {
            ChatCommand::SendKeyed { user, key, content } => {
                self.send_keyed(user, key, content, None, false, turn).map(Outcome::Reply)
            }
            ChatCommand::Send { user, key, content, mut id } => {
                let is_exact = id.0[19] & EXACT != 0;
                id.0[19] &= !EXACT;
                self.send_keyed(user, key, content, Some(id), is_exact, turn).map(Outcome::Reply)
            }
            ChatCommand::Page(mut query) => {
                let last = self.promise_for(&mut query)?;
                if query.limit <= PAGE_MESSAGES_INLINE {
                    return self.page(&query).map(|page| Outcome::Reply(page_reply(page, last)));
                }
                Ok(Outcome::Offload(Box::new(move |snapshot| {
                    Ok(After::Reply(page_reply(
                        page::read_page(snapshot, &query, PageBounds::default())?,
                        last,
                    )))
                })))
            }
            ChatCommand::Digest(mut query) => {
                let last = self.promise_for(&mut query)?;
                if query.limit <= PAGE_MESSAGES_INLINE {
                    return self
                        .digest(&query)
                        .map(|digest| Outcome::Reply(ChatReply::Digest(digest.with_note(last))));
                }
                Ok(Outcome::Offload(Box::new(move |snapshot| {
                    let page = page::read_page(snapshot, &query, PageBounds::default())?;
                    Ok(After::Reply(ChatReply::Digest(PageDigest::of_page(&page).with_note(last))))
                })))
            }
            ChatCommand::Aliased { user, id } => match Question::of(&user) {
                Some(question) => Ok(Outcome::Offload(Box::new(move |snapshot| {
                    Ok(After::Reply(late_rows::answer(snapshot, question)?.into_reply()?))
                }))),
                None => self.look_up(&user, id, turn.now_ms()).map(Outcome::Reply),
            },
            ChatCommand::Sweep => self.sweep(turn),
            ChatCommand::ClearLeftovers => self.clear_leftovers(turn),
            ChatCommand::Scan(position) => Ok(self.scan(position, turn)),
            ChatCommand::Expire { marks, next } => self.expire(marks, next, turn),
        }
    }
}

#[inline]
fn page_reply(mut page: PageReply, last: Option<LastArrival>) -> ChatReply {
    if let Some(last) = last {
        Notes { last_arrivals: vec![last], first_lacking: None }.append_to(&mut page);
    }
    ChatReply::Page(page)
}

impl Vnode for Chat {
    const SERVICE: &'static str = "chat";
    /// A message never replaces another one.
    const REFUSES_OLD_WRITES: bool = false;
    const OWNER_ROWS: Option<&'static [u8]> = Some(layout::LATE);
    const IS_HAND_WRITTEN: bool = false;
    type Config = ChatConfig;
    type Command = ChatCommand;
    type Reply = ChatReply;
    type Item = ChatItem;
    type Question = UserList;
    type Error = ChatError;

    fn init(partition: Partition, config: &ChatConfig, store: Keyspace) -> Result<Self, ChatError> {
        let config = config.clone();
        let (heads, recent) = (store.cache_share().new_map(), Recent::within(store.cache_share()));
        Ok(Self {
            late: Lateness::open(partition, &store)?,
            store,
            config,
            heads,
            has_all_heads: false,
            recent,
            reservations: Reservations::default(),
            scanning_until_ms: 0,
            clearing_until_ms: 0,
        })
    }

    fn handle_command(
        &mut self,
        command: ChatCommand,
        turn: &mut Turn<'_, Self>,
    ) -> Result<Outcome<Self>, ChatError> {
        self.or_forget(|chat| chat.run(command, turn))
    }

    fn merge(&mut self, item: ChatItem) -> Result<Merged, ChatError> {
        self.or_forget(|chat| chat.merge_item(item, &mut { REMOVED_ROWS_MAX }))
    }

    fn fold(
        snapshot: &Snapshot,
        range: &KeyRange,
        visit: &mut dyn FnMut(ChatItem) -> Flow,
    ) -> Result<(), ChatError> {
        Ok(fold::fold(snapshot, range, visit)?)
    }

    fn fold_for_new_owner(
        snapshot: &Snapshot,
        range: &KeyRange,
        visit: &mut dyn FnMut(ChatItem) -> Flow,
    ) -> Result<(), ChatError> {
        // The late rows sort before those of all users.
        if late_rows::fold(snapshot, range, visit)?.is_continue() {
            fold::fold(snapshot, range, visit)?;
        }
        Ok(())
    }

    #[inline]
    fn note_time(&mut self, now_ms: u64) {
        self.late.now_ms = now_ms;
    }

    fn is_empty(&self) -> Result<bool, ChatError> {
        Ok(fold::is_empty(&self.store)?)
    }

    fn delete(&mut self) -> Result<(), ChatError> {
        let mut keys = Vec::new();
        self.store.scan(&KeyRange::all(), Direction::Ascending, &mut |key, _| {
            keys.push(key.to_vec());
            Flow::Continue(())
        })?;
        self.store.changed_within(&KeyRange::all());
        for key in keys {
            self.store.remove(key);
        }
        self.forget_heads();
        self.recent.clear();
        self.late.forget_rows();
        Ok(())
    }

    fn started(&mut self, turn: &mut Turn<'_, Self>) -> Result<(), ChatError> {
        turn.later(self.sweep_interval(), ChatCommand::Sweep);
        Ok(self.late.serve(&self.store, turn.now_ms().max(turn.earlier_run_ms()))?)
    }

    fn retention(config: &ChatConfig) -> Vec<(&'static str, u64)> {
        crate::sweep::retention(config)
    }

    fn starts_early(config: &ChatConfig) -> bool {
        config.retention_age.is_some() || config.retention_count.is_some()
    }

    /// Because of the key, two runs create only one message.
    fn again(command: &ChatCommand) -> Option<ChatCommand> {
        matches!(command, ChatCommand::Send { .. }).then(|| command.clone())
    }

    /// Objects to a message with a key that is below the delete mark. Its key is stored, so it is not absorbed.
    fn merge_or_object(&mut self, item: ChatItem) -> Result<(Merged, Option<ChatReply>), ChatError> {
        let objection = match &item {
            ChatItem::Keyed { user, id, content: Some(_), .. } if self.mark(user)? >= Some(*id) => {
                Some(ChatReply::Page(self.last_page(user.clone())?))
            }
            _ => None,
        };
        let merged = self.merge(item)?;
        Ok((merged, objection.filter(|_| merged == Merged::Changed)))
    }

    fn for_first_release(command: &ChatCommand) -> Option<ChatCommand> {
        match command {
            ChatCommand::Send { user, key, content, .. } => {
                let (user, key, content) = (user.clone(), key.clone(), content.clone());
                Some(ChatCommand::SendKeyed { user, key, content })
            }
            _ => None,
        }
    }

    const GLANCE_FEATURE: Option<&'static str> = Some(CHAT_DIGESTS);

    /// One replica returns the page, and the others return its digest.
    fn digest(command: &ChatCommand) -> Option<ChatCommand> {
        match command {
            ChatCommand::Page(query) => Some(ChatCommand::Digest(query.clone())),
            _ => None,
        }
    }

    fn needs_full_read(command: &ChatCommand, replies: &[ChatReply]) -> Vec<usize> {
        match command {
            ChatCommand::Page(_) => digest::needs_full_read(replies),
            _ => Vec::new(),
        }
    }

    fn resolve(command: &ChatCommand, replies: &[ChatReply]) -> Option<Resolution<Self>> {
        match command {
            ChatCommand::Page(query) => {
                let (reply, repairs) = digest::resolve(query, replies)?;
                Some(Resolution { reply: ChatReply::Page(reply), repairs })
            }
            ChatCommand::Digest(_) => {
                let reply = ChatReply::Digest(PageDigest::joined(replies)?);
                Some(Resolution { reply, repairs: Vec::new() })
            }
            ChatCommand::Aliased { .. } => {
                let found = replies.iter().filter_map(|reply| match reply {
                    ChatReply::Aliased(item) => item.clone(),
                    _ => None,
                });
                let reserved_by = replies.iter().filter_map(|reply| match reply {
                    ChatReply::Sent { id, .. } => Some(*id),
                    _ => None,
                });

                let reply = match reserved_by.min() {
                    Some(id) => ChatReply::Sent { id, new: false, conflicting: false },
                    None => ChatReply::Aliased(found.reduce(Item::join)),
                };
                (!replies.is_empty()).then_some(Resolution { reply, repairs: Vec::new() })
            }
            _ => replies.first().map(|reply| Resolution { reply: reply.clone(), repairs: Vec::new() }),
        }
    }
}
