//! The rows of a partition: their keys, their values, and how both are read. This is the format on disk, so it must not
//! change.
//!
//! The key of a row begins with the user, escaped so that the rows of different users never mix. Then comes a tag byte
//! for the type of the row, and then the rest. Callers count unreadable rows and skip them: one damaged row must not
//! hide a log, and other replicas have the data.
//!
//! | tag | rest of the key | value |
//! |---|---|---|
//! | 1 mark | nothing | the last deleted id |
//! | 2 key | the idempotency key | id, aliases, deleted |
//! | 3 alias | the alias | the id that it stands for, the key |
//! | 4 message | the id, then the idempotency key if there is one | content, aliases; an empty text in a tombstone |
//!
//! The key of a message row includes the idempotency key. So a message and a keyed message with the same id, which no
//! node creates, are two rows and do not overwrite each other. Users with deleted rows that still must be removed are
//! listed under a prefix that no escaped user begins with.
//!
//! The late rows (see `late`) follow that list, under the same prefix: the user and the number of the arrival, with
//! the id as value. Earlier releases take them for invalid entries of the list, and remove them.

use crate::id::MessageId;
use crate::item::{ChatItem, Content};
use crate::late::Arrival;
use ringwork_core::module::keyspace::Read;
use ringwork_core::module::store::{KeyRange, StoreError, read_stored};
use ringwork_core::wire::Wire;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::atomic::{AtomicU64, Ordering};

const MARK: u8 = 1;
const KEY: u8 = 2;
const ALIAS: u8 = 3;
const MESSAGE: u8 = 4;
const ID_BYTES: usize = 20;
const TOMBSTONE_BYTES_MAX: usize = 32;
/// The name of a row in errors.
const ROW: &str = "a stored row of chat";
/// At this position, an escaped user has 0x00 0x00 (its end) or 0x00 0xff (a NUL), but never 0x00 0x01.
const LEFTOVERS: [u8; 2] = [0, 1];
/// The time of the message that was furthest ahead of the clock. No name has this byte, or that of [`LATE`].
pub(crate) const AHEAD_KEY: &[u8] = &[0, 1, 0xfe];
/// The prefix of the late rows.
pub(crate) const LATE: &[u8] = &[0, 1, 0xff];
/// The first key after the list of leftovers and the late rows.
pub(crate) const AFTER_LEFTOVERS: [u8; 2] = [0, 2];

static UNREADABLE: AtomicU64 = AtomicU64::new(0);

/// The number of times that this process has skipped an unreadable row. A row that stays unreadable is counted each
/// time.
pub fn unreadable_rows() -> u64 {
    UNREADABLE.load(Ordering::Relaxed)
}

pub(crate) fn count_unreadable() {
    UNREADABLE.fetch_add(1, Ordering::Relaxed);
}

/// The row of an idempotency key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct StoredKey {
    pub(crate) id: MessageId,
    pub(crate) aliases: BTreeSet<MessageId>,
    /// Whether the message was deleted for another reason than this replica's delete mark, which is always checked.
    pub(crate) deleted: bool,
}

/// The row of an alias. If two keys have the same alias, the row of the smaller key is kept.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct StoredAlias {
    pub(crate) id: MessageId,
    pub(crate) key: String,
}

/// The row of a message. The aliases are also in the row of the key; with this copy a page needs no second look-up.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct StoredMessage {
    pub(crate) content: Content,
    pub(crate) aliases: BTreeSet<MessageId>,
}

/// The row of a delete mark.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct StoredMark {
    pub(crate) through: MessageId,
}

impl Wire for StoredKey {
    const VERSION: u16 = 1;
}
impl Wire for StoredAlias {
    const VERSION: u16 = 1;
}
impl Wire for StoredMessage {
    const VERSION: u16 = 1;
}
impl Wire for StoredMark {
    const VERSION: u16 = 1;
}

/// The escaped form of a user's name, or of the beginning of one.
#[inline]
pub(crate) fn escaped(user: &[u8]) -> Vec<u8> {
    // Reserves space for the rest of most keys.
    let mut escaped = Vec::with_capacity(user.len() + 3 + ID_BYTES);
    if !user.contains(&0) {
        escaped.extend_from_slice(user);
        return escaped;
    }

    for byte in user {
        escaped.push(*byte);
        if *byte == 0 {
            escaped.push(0xff);
        }
    }
    escaped
}

/// Like [`user_prefix`], for bytes that need not be a name.
pub(crate) fn user_prefix_of(user: &[u8]) -> Vec<u8> {
    let mut prefix = escaped(user);
    prefix.extend([0, 0]);
    prefix
}

/// The prefix of all rows of a user.
#[doc(hidden)]
pub fn user_prefix(user: &str) -> Vec<u8> {
    user_prefix_of(user.as_bytes())
}

/// The first key after all rows with this user's prefix.
pub(crate) fn after_user(prefix: &[u8]) -> Vec<u8> {
    let mut after = prefix.to_vec();
    after.pop();
    after.push(1);
    after
}

/// Returns the user of a row, and the length of the prefix.
pub(crate) fn split_user(key: &[u8]) -> Option<(String, usize)> {
    let mut user = Vec::new();
    let mut at = 0;
    loop {
        match (key.get(at)?, key.get(at + 1)) {
            (0, Some(0)) => return Some((String::from_utf8(user).ok()?, at + 2)),
            (0, Some(0xff)) => {
                user.push(0);
                at += 2;
            }
            (0, _) => return None,
            (byte, _) => {
                user.push(*byte);
                at += 1;
            }
        }
    }
}

/// The rest of a key after the user's prefix.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Row<'a> {
    Mark,
    Key(&'a str),
    Alias,
    Message { id: MessageId, key: Option<&'a str> },
}

pub(crate) fn parse_row(rest: &[u8]) -> Option<Row<'_>> {
    match rest.split_first()? {
        (&MARK, []) => Some(Row::Mark),
        (&KEY, key) => Some(Row::Key(std::str::from_utf8(key).ok()?)),
        (&ALIAS, id) if id.len() == ID_BYTES => Some(Row::Alias),
        (&MESSAGE, rest) => {
            let (id, key) = rest.split_first_chunk::<ID_BYTES>()?;
            let key = std::str::from_utf8(key).ok()?;
            Some(Row::Message { id: MessageId(*id), key: Some(key).filter(|key| !key.is_empty()) })
        }
        _ => None,
    }
}

#[inline]
fn tagged(user: &str, tag: u8, rest: &[&[u8]]) -> Vec<u8> {
    let mut key = escaped(user.as_bytes());
    key.extend_from_slice(&[0, 0, tag]);
    for part in rest {
        key.extend_from_slice(part);
    }
    key
}

pub(crate) fn mark_key(user: &str) -> Vec<u8> {
    tagged(user, MARK, &[])
}

pub(crate) fn keyed_key(user: &str, key: &str) -> Vec<u8> {
    tagged(user, KEY, &[key.as_bytes()])
}

pub(crate) fn alias_key(user: &str, alias: MessageId) -> Vec<u8> {
    tagged(user, ALIAS, &[&alias.0])
}

pub(crate) fn message_key(user: &str, id: MessageId, key: Option<&str>) -> Vec<u8> {
    let mut row = tagged(user, MESSAGE, &[&id.0]);
    if let Some(key) = key {
        row.extend_from_slice(key.as_bytes());
    }
    row
}

/// The message rows of a user from `after` (exclusive) to `through` (inclusive).
pub(crate) fn message_range(user: &str, after: Option<MessageId>, through: MessageId) -> KeyRange {
    let prefix = tagged(user, MESSAGE, &[]);
    let at = |id: MessageId| [prefix.as_slice(), &id.0].concat();
    let first = match after {
        None => Some(at(MessageId::SMALLEST)),
        Some(after) => after.next().map(at),
    };
    // A row with the last id may also have an idempotency key.
    let end = through.next().map_or_else(|| tagged(user, MESSAGE + 1, &[]), at);
    let start = first.unwrap_or_else(|| end.clone());
    KeyRange { start: Bound::Included(start.into()), end: Bound::Excluded(end.into()) }
}

/// The rows of a user's delete mark and idempotency keys.
pub(crate) fn mark_and_keys(user: &str) -> KeyRange {
    let (start, end) = (tagged(user, MARK, &[]), tagged(user, ALIAS, &[]));
    KeyRange { start: Bound::Included(start.into()), end: Bound::Excluded(end.into()) }
}

/// The list of users with rows that must be removed.
pub(crate) fn leftovers() -> KeyRange {
    KeyRange { end: Bound::Excluded(AHEAD_KEY.into()), ..KeyRange::prefix(&LEFTOVERS) }
}

pub(crate) fn is_leftover(key: &[u8]) -> bool {
    key.starts_with(&LEFTOVERS)
}

/// The row that lists a user. Its value is the id up to which rows have been removed.
pub(crate) fn leftover_key(user: &str) -> Vec<u8> {
    [LEFTOVERS.as_slice(), &user_prefix(user)].concat()
}

pub(crate) fn leftover_user(key: &[u8]) -> Option<String> {
    let (user, end) = split_user(key.get(LEFTOVERS.len()..)?)?;
    (key.len() == LEFTOVERS.len() + end).then_some(user)
}

/// The id up to which rows of the user have been removed; `None` if no row has been.
pub(crate) fn leftover_place(value: &[u8]) -> Result<Option<MessageId>, StoreError> {
    StoreError::check_unversioned(ROW, value, ID_BYTES)?;
    Ok(<[u8; ID_BYTES]>::try_from(value).ok().map(MessageId))
}

pub(crate) fn late_key(user: &str, arrival: Arrival) -> Vec<u8> {
    [LATE, &user_prefix(user), &arrival.0.to_be_bytes()].concat()
}

/// The late rows of a user after this one.
pub(crate) fn late_range(user: &str, after: Arrival) -> KeyRange {
    let end = [LATE, &after_user(&user_prefix(user))].concat();
    KeyRange { start: Bound::Excluded(late_key(user, after).into()), end: Bound::Excluded(end.into()) }
}

/// The part of a range that has late rows.
pub(crate) fn late_within(range: &KeyRange) -> KeyRange {
    let all = KeyRange::prefix(LATE);
    let start = match &range.start {
        Bound::Included(key) | Bound::Excluded(key) if &key[..] >= LATE => range.start.clone(),
        _ => all.start,
    };
    let end = match &range.end {
        Bound::Included(key) | Bound::Excluded(key) if key[..] < AFTER_LEFTOVERS[..] => range.end.clone(),
        _ => all.end,
    };
    KeyRange { start, end }
}

pub(crate) fn late_user(key: &[u8]) -> Option<String> {
    split_user(key.strip_prefix(LATE)?).map(|(user, _)| user)
}

/// The number of a late row, and the id of its message.
pub(crate) fn parse_late(key: &[u8], value: &[u8]) -> Result<(Arrival, MessageId), StoreError> {
    StoreError::check_unversioned(ROW, value, ID_BYTES)?;
    let row = key.last_chunk().zip(value.try_into().ok());
    let (number, id) =
        row.ok_or_else(|| StoreError::Damaged("a late row of chat cannot be read".to_owned()))?;
    Ok((Arrival(u64::from_be_bytes(*number)), MessageId(id)))
}

/// The value of [`AHEAD_KEY`]; 0 if there is none.
pub(crate) fn read_ahead_ms(read: &dyn Read) -> Result<u64, StoreError> {
    let Some(value) = read.get(AHEAD_KEY)? else { return Ok(0) };
    StoreError::check_unversioned(ROW, &value, size_of::<u64>())?;
    Ok(value.first_chunk().map_or(0, |time| u64::from_be_bytes(*time)))
}

/// The value of a row; `None` if there is no such row or it cannot be read.
pub(crate) fn read_row<T: Wire>(read: &dyn Read, key: &[u8]) -> Result<Option<T>, StoreError> {
    read.get(key)?.map_or(Ok(None), |value| decode_row(&value))
}

/// The value of a row; `None` if it cannot be read, which is counted.
pub(crate) fn decode_row<T: Wire>(value: &[u8]) -> Result<Option<T>, StoreError> {
    let row = read_stored(ROW, value)?;
    if row.is_none() {
        count_unreadable();
    }
    Ok(row)
}

/// Whether a message row is only the tombstone of its message. Most rows need not be decoded for that.
pub(crate) fn is_tombstone(id: MessageId, value: &[u8]) -> bool {
    let message = || read_stored::<StoredMessage>(ROW, value).ok().flatten();
    id.is_client_minted()
        && value.len() <= TOMBSTONE_BYTES_MAX
        && message().is_some_and(|message| message.content.is_tombstone(id))
}

pub(crate) fn read_mark(read: &dyn Read, user: &str) -> Result<Option<MessageId>, StoreError> {
    Ok(read_row::<StoredMark>(read, &mark_key(user))?.map(|mark| mark.through))
}

/// Returns the keyed item that has `id` as an alias, if there is one.
pub(crate) fn aliased(read: &dyn Read, user: &str, id: MessageId) -> Result<Option<ChatItem>, StoreError> {
    // Only nodes can create two ids for one message.
    if id.is_client_minted() {
        return Ok(None);
    }
    let Some(alias) = read_row::<StoredAlias>(read, &alias_key(user, id))? else { return Ok(None) };
    match load_keyed(read, user, &alias.key, read_mark(read, user)?)? {
        LoadedKey::Found(item) => Ok(Some(item)),
        LoadedKey::Missing | LoadedKey::Unreadable => Ok(None),
    }
}

/// The result of looking up an idempotency key.
pub(crate) enum LoadedKey {
    Missing,
    /// The row of the key or of its message exists, but cannot be read.
    Unreadable,
    /// The item, without its content if the delete mark covers it.
    Found(ChatItem),
}

pub(crate) fn load_keyed(
    read: &dyn Read,
    user: &str,
    key: &str,
    mark: Option<MessageId>,
) -> Result<LoadedKey, StoreError> {
    match read.get(&keyed_key(user, key))? {
        None => Ok(LoadedKey::Missing),
        Some(value) => complete_keyed(read, user, key, &value, mark),
    }
}

/// Builds the keyed item from the value of its row. If the content exists but is unreadable, the result is not an item
/// without content, because other replicas would take that for a deletion.
pub(crate) fn complete_keyed(
    read: &dyn Read,
    user: &str,
    key: &str,
    value: &[u8],
    mark: Option<MessageId>,
) -> Result<LoadedKey, StoreError> {
    let Some(StoredKey { id, aliases, deleted }) = decode_row(value)? else {
        return Ok(LoadedKey::Unreadable);
    };
    let content = if deleted || mark >= Some(id) {
        None
    } else {
        match read_row::<StoredMessage>(read, &message_key(user, id, Some(key)))? {
            Some(message) => Some(message.content),
            None => return Ok(LoadedKey::Unreadable),
        }
    };
    Ok(LoadedKey::Found(ChatItem::Keyed { user: user.to_owned(), key: key.to_owned(), id, aliases, content }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_layout_on_disk_does_not_change() {
        let id = MessageId([7; 20]);
        assert_eq!(mark_key("a"), [b'a', 0, 0, 1]);
        assert_eq!(keyed_key("\0", "k"), [0, 0xff, 0, 0, 2, b'k']);
        assert_eq!(alias_key("", id), [&[0, 0, 3][..], &[7; 20]].concat());
        assert_eq!(message_key("a", id, Some("k")), [&[b'a', 0, 0, 4][..], &[7; 20], b"k"].concat());
        assert_eq!(leftover_key("a"), [0, 1, b'a', 0, 0]);
        assert_eq!(late_key("a", Arrival(0x0102)), [0, 1, 0xff, b'a', 0, 0, 0, 0, 0, 0, 0, 0, 1, 2]);
        let row = StoredMessage {
            content: Content { text: "hi".into(), from: Some("b".into()) },
            aliases: BTreeSet::new(),
        };
        assert_eq!(ringwork_core::wire::stored(&row).unwrap(), [1, 2, b'h', b'i', 1, 1, b'b', 0]);
        let key = StoredKey { id, aliases: BTreeSet::from([id]), deleted: true };
        let expected = [&[1][..], &[7; 20], &[1], &[7; 20], &[1]].concat();
        assert_eq!(ringwork_core::wire::stored(&key).unwrap(), expected);
    }

    #[test]
    fn the_ends_of_the_id_space_make_lawful_ranges() {
        let (small, large) = (MessageId::SMALLEST, MessageId::LARGEST);
        assert!(message_range("a", None, large).contains(&message_key("a", large, Some("k"))));
        assert!(message_range("a", None, small).contains(&message_key("a", small, None)));
        assert!(message_range("a", Some(large), large).is_empty());
        assert!(message_range("a", Some(small), small).is_empty());
        assert!(!message_range("a", Some(small), large).contains(&message_key("a", small, Some("k"))));
    }

    fn user() -> impl Strategy<Value = String> {
        prop::collection::vec(prop_oneof![Just('\0'), Just('\u{1}'), Just('a'), any::<char>()], 0..6)
            .prop_map(|characters| characters.into_iter().collect())
    }

    proptest! {
        #[test]
        fn rows_are_read_back_and_users_do_not_mix(
            one in user(), other in user(), id: [u8; 20], key in ".{1,8}"
        ) {
            let id = MessageId(id);
            let keys = [
                mark_key(&one), keyed_key(&one, &key), alias_key(&one, id), message_key(&one, id, None),
                message_key(&one, id, Some(&key)),
            ];
            for row in &keys {
                let (found, end) = split_user(row).unwrap();
                prop_assert_eq!(&found, &one);
                prop_assert!(parse_row(&row[end..]).is_some());
                prop_assert!(!is_leftover(row));
                prop_assert!(*row < after_user(&user_prefix(&one)));
                if one != other {
                    prop_assert_eq!(one < other, row < &mark_key(&other));
                    prop_assert!(!row.starts_with(&user_prefix(&other)));
                }
            }
            let [.., message, keyed] = &keys;
            let rest = one.len() + one.matches('\0').count() + 2;
            prop_assert_eq!(parse_row(&message[rest..]), Some(Row::Message { id, key: None }));
            prop_assert_eq!(parse_row(&keyed[rest..]), Some(Row::Message { id, key: Some(&key) }));
            prop_assert_eq!(leftover_user(&leftover_key(&one)), Some(one));
        }

        #[test]
        fn any_bytes_are_a_row_or_none(key: Vec<u8>, value: Vec<u8>) {
            let _ = split_user(&key);
            let _ = parse_row(&key);
            let _ = leftover_user(&key);
            let _ = decode_row::<StoredKey>(&value);
            let _ = decode_row::<StoredMessage>(&value);
        }
    }
}
