//! Visits all items of a partition in key order. This module defines which rows are an item. A keyed message is visited
//! at the row of its key; its message row and its alias rows are skipped. Everything at or below the user's delete mark
//! is skipped, too.

use crate::item::ChatItem;
use crate::layout::{self, LoadedKey, Row, StoredMark, StoredMessage};
use ringwork_core::module::keyspace::{Read, Snapshot};
use ringwork_core::module::store::{Direction, Flow, KeyRange, StoreError};

/// The user whose rows are being visited.
struct Current {
    prefix: Vec<u8>,
    user: String,
    mark: Option<crate::id::MessageId>,
}

/// The result of visiting a row.
enum DecodedRow {
    Item(ChatItem),
    /// The row belongs to an item that is visited elsewhere, or to no item.
    Nothing,
    /// The row, or another row that its item needs, cannot be read. It is skipped.
    Unreadable,
}

/// Visits all items, and reports the number of skipped rows to the snapshot.
pub(crate) fn fold(
    snapshot: &Snapshot,
    range: &KeyRange,
    visit: &mut dyn FnMut(ChatItem) -> Flow,
) -> Result<(), StoreError> {
    visit_items(snapshot, range, visit, &mut || snapshot.skipped_unreadable())
}

pub(crate) fn is_empty(read: &dyn Read) -> Result<bool, StoreError> {
    let mut empty = true;
    let found = &mut |_| {
        empty = false;
        Flow::Break(())
    };
    visit_items(read, &KeyRange::all(), found, &mut || {})?;
    Ok(empty)
}

fn visit_items(
    read: &dyn Read,
    range: &KeyRange,
    visit: &mut dyn FnMut(ChatItem) -> Flow,
    skipped: &mut dyn FnMut(),
) -> Result<(), StoreError> {
    let mut current = None;
    let mut failed = None;
    read.scan(range, Direction::Ascending, &mut |key, value| match item_of(
        read,
        range,
        &mut current,
        key,
        value,
    ) {
        Ok(DecodedRow::Item(item)) => visit(item),
        Ok(DecodedRow::Nothing) => Flow::Continue(()),
        Ok(DecodedRow::Unreadable) => {
            skipped();
            Flow::Continue(())
        }
        Err(error) => {
            failed = Some(error);
            Flow::Break(())
        }
    })?;
    failed.map_or(Ok(()), Err)
}

fn item_of(
    read: &dyn Read,
    range: &KeyRange,
    current: &mut Option<Current>,
    key: &[u8],
    value: &[u8],
) -> Result<DecodedRow, StoreError> {
    if layout::is_leftover(key) {
        return Ok(DecodedRow::Nothing);
    }
    if !current.as_ref().is_some_and(|current| key.starts_with(&current.prefix)) {
        *current = match layout::split_user(key) {
            Some((user, end)) => Some(Current {
                prefix: key.get(..end).unwrap_or_default().to_vec(),
                mark: mark_before(read, range, &user, key, value)?,
                user,
            }),
            None => None,
        };
    }
    let Some(Current { prefix, user, mark }) = current else {
        layout::count_unreadable();
        return Ok(DecodedRow::Unreadable);
    };
    let whole = |item: Option<ChatItem>| item.map_or(DecodedRow::Unreadable, DecodedRow::Item);
    match key.get(prefix.len()..).and_then(layout::parse_row) {
        Some(Row::Mark) => {
            // An unreadable mark was already counted at the first row of the user.
            Ok(whole(mark.map(|through| ChatItem::Mark { user: user.clone(), through })))
        }
        Some(Row::Key(name)) => match layout::complete_keyed(read, user, name, value, *mark)? {
            LoadedKey::Found(item) => Ok(DecodedRow::Item(item)),
            LoadedKey::Missing => Ok(DecodedRow::Nothing),
            LoadedKey::Unreadable => Ok(DecodedRow::Unreadable),
        },
        Some(Row::Message { id, key: None }) if *mark < Some(id) => {
            let message = layout::decode_row::<StoredMessage>(value)?;
            Ok(whole(message.map(|m| ChatItem::Message { user: user.clone(), id, content: m.content })))
        }
        Some(Row::Message { .. } | Row::Alias) => Ok(DecodedRow::Nothing),
        None => {
            layout::count_unreadable();
            Ok(DecodedRow::Unreadable)
        }
    }
}

/// Returns a user's delete mark, at the user's first row in the range. This is either the row of the mark, or the range
/// begins after that row. Only then must the mark be looked up.
fn mark_before(
    read: &dyn Read,
    range: &KeyRange,
    user: &str,
    key: &[u8],
    value: &[u8],
) -> Result<Option<crate::id::MessageId>, StoreError> {
    let mark = layout::mark_key(user);
    if mark == key {
        Ok(layout::decode_row::<StoredMark>(value)?.map(|mark| mark.through))
    } else if range.contains(&mark) {
        Ok(None)
    } else {
        layout::read_mark(read, user)
    }
}
