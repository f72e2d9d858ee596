//! Merges items into the store. This module decides which rows are written, what a delete mark hides, and what the
//! sender gets as a reply.
//!
//! An item is only joined with items of the same type. A delete mark is applied when items are read: a message at or
//! below it is not returned, and a keyed message at or below it has no content. This holds for all reads and folds from
//! the turn that merges the mark. The rows below it are removed later. The row of an idempotency key, with about 200
//! bytes, is never removed. So a late retry gets the old id, and a deleted message cannot return.

use crate::chat::{Chat, ChatError, KnownHead};
use crate::id::MessageId;
use crate::item::{ChatItem, Content};
use crate::late::carrier;
use crate::layout::{self, LoadedKey, Row, StoredAlias, StoredKey, StoredMark, StoredMessage};
use ringwork_core::module::keyspace::Sequence;
use ringwork_core::module::store::{Direction, Flow};
use ringwork_core::module::vnode::{Item, Merged};
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::wire::stored;
use std::cmp::Reverse;
use std::collections::BTreeSet;

impl Chat {
    /// Merges an item. If it is a delete mark, up to `budget` rows are removed immediately, and `budget` is reduced by
    /// their number.
    ///
    /// For a keyed message at or below the mark, the key is stored but the message is not returned to readers. The
    /// result is `Changed` if the key was new, and `Absorbed` if nothing was written.
    pub(crate) fn merge_item(&mut self, item: ChatItem, budget: &mut usize) -> Result<Merged, ChatError> {
        match item {
            ChatItem::Message { user, id, content } => self.merge_message(user, id, content),
            ChatItem::Keyed { ref user, ref key, id, .. } => match carrier::arrival_in(key) {
                Some(arrival) => {
                    self.put_late_row(user, arrival, id);
                    Ok(Merged::Unchanged)
                }
                None => self.merge_keyed(item),
            },
            ChatItem::Mark { user, through } => self.merge_mark(&user, through, budget),
        }
    }

    fn raise_tail(&mut self, user: &str, id: MessageId, turn: Sequence) {
        if let Some(KnownHead { tail: Some(tail), written, .. }) = self.heads.get_mut(user.as_bytes()) {
            *tail = (*tail).max(Some(id));
            *written = turn;
        }
    }

    /// For a new message at the end of a recently used log, which is the common case, this reads nothing from the
    /// store.
    fn merge_message(&mut self, user: String, id: MessageId, content: Content) -> Result<Merged, ChatError> {
        // The first write to a log looks up two rows that do not exist. From the second write on, the end of the log is
        // cached.
        let (mark, tail, written) = match self.heads.get(user.as_bytes()).copied() {
            Some(KnownHead { mark, tail: Some(tail), written }) => (mark, Some(tail), written),
            Some(KnownHead { tail: None, .. }) => {
                let head = self.head(&user)?;
                (head.mark, Some(head.tail), Sequence::default())
            }
            None if self.begin_log(&user) => (None, Some(None), Sequence::default()),
            None => (self.mark(&user)?, None, Sequence::default()),
        };
        if mark >= Some(id) {
            self.store.observe(written);
            return Ok(Merged::Absorbed);
        }
        let row = layout::message_key(&user, id, None);
        let (before, merged) = if tail.is_some_and(|tail| tail < Some(id)) {
            (None, Merged::Changed)
        } else {
            // A message row is not read again in this way, so it is not cached.
            let before = self.store.get_once(&row)?;
            match before.map_or(Ok(None), |row| layout::decode_row::<StoredMessage>(&row))? {
                None => (None, Merged::Changed),
                Some(before) if before.content == content => return Ok(Merged::Unchanged),
                Some(before) if before.content.is_tombstone(id) => return Ok(Merged::Absorbed),
                Some(before) if content.is_tombstone(id) => (Some(before.content), Merged::Changed),
                Some(before) if before.content < content => return Ok(Merged::Conflicting),
                Some(before) => (Some(before.content), Merged::Conflicting),
            }
        };
        if before.is_none() {
            self.note_arrival(&user, id)?;
        }
        let message = StoredMessage { content, aliases: BTreeSet::new() };
        self.store.put(row, stored(&message)?);
        let turn = self.store.turn();
        self.raise_tail(&user, id, turn);
        let before = before.map(|content| ChatItem::Message { user: user.clone(), id, content });
        let item = ChatItem::Message { user, id, content: message.content };
        self.store.changed(before.as_ref(), Some(&item));
        if before.is_none() {
            self.recent.added(item, turn);
        } else {
            self.recent.forget(item.user());
        }
        Ok(merged)
    }

    fn merge_keyed(&mut self, item: ChatItem) -> Result<Merged, ChatError> {
        let ChatItem::Keyed { user, key, .. } = &item else { return Ok(Merged::Unchanged) };
        let (user, key) = (user.clone(), key.clone());
        let mark = self.mark(&user)?;
        let offered = item.content().cloned();
        let before = match layout::load_keyed(&self.store, &user, &key, mark)? {
            LoadedKey::Found(before) => Some(before),
            // An unreadable row is overwritten. If it contained more than this item, a repair restores that.
            LoadedKey::Unreadable => {
                layout::count_unreadable();
                None
            }
            LoadedKey::Missing => None,
        };
        let joined = match &before {
            Some(before) => before.clone().join(item),
            // The join with itself removes invalid aliases.
            None => item.clone().join(item),
        };
        let ChatItem::Keyed { id, aliases, content, .. } = joined else { return Ok(Merged::Unchanged) };
        let content = content.filter(|_| mark < Some(id));
        let after = ChatItem::Keyed { user, key, id, aliases, content };
        let merged = match (before.as_ref(), offered) {
            (None, _) => Merged::Changed,
            (Some(before), Some(offered)) if before.content().is_some_and(|kept| *kept != offered) => {
                Merged::Conflicting
            }
            (Some(before), _) if *before != after => Merged::Changed,
            (Some(_), Some(_)) if after.content().is_none() => Merged::Absorbed,
            _ => Merged::Unchanged,
        };
        if before.as_ref() != Some(&after) {
            self.store.changed(before.as_ref(), Some(&after));
            self.write_keyed(before, after)?;
        }
        Ok(merged)
    }

    fn write_keyed(&mut self, before: Option<ChatItem>, after: ChatItem) -> Result<(), ChatError> {
        let ChatItem::Keyed { user, key, id, aliases, content } = after else { return Ok(()) };
        self.recent.forget(&user);
        for alias in &aliases {
            let row = layout::alias_key(&user, *alias);
            let known = layout::read_row::<StoredAlias>(&self.store, &row)?;
            let claimed = StoredAlias { id, key: key.clone() };
            // The id of a key never becomes smaller.
            let stands = |known: &StoredAlias| (&known.key, Reverse(known.id)) <= (&key, Reverse(id));
            if !known.as_ref().is_some_and(stands) {
                self.store.put(row, stored(&claimed)?);
            }
        }
        let deleted = content.is_none();
        if !deleted && before.as_ref().is_none_or(|before| before.id() != id) {
            self.note_arrival(&user, id)?;
        }
        let key_row = StoredKey { id, aliases: aliases.clone(), deleted };
        let message = content.map(|content| stored(&StoredMessage { content, aliases })).transpose()?;
        self.store.put(layout::keyed_key(&user, &key), stored(&key_row)?);
        if let Some(before) = before.filter(|before| before.content().is_some())
            && (before.id() != id || deleted)
        {
            self.store.remove(layout::message_key(&user, before.id(), Some(&key)));
        }
        if let Some(message) = message {
            self.store.put(layout::message_key(&user, id, Some(&key)), message);
            self.raise_tail(&user, id, self.store.turn());
        }
        Ok(())
    }

    fn merge_mark(
        &mut self,
        user: &str,
        through: MessageId,
        budget: &mut usize,
    ) -> Result<Merged, ChatError> {
        let mark = self.mark(user)?;
        if mark >= Some(through) {
            return Ok(Merged::Unchanged);
        }
        if planted(Mutant::ForgetMarks) {
            return Ok(Merged::Changed);
        }
        self.tell_hidden(user, mark, through, *budget)?;
        // Rows below the old mark have been removed or are already listed.
        if let Some(removed_through) = self.remove_messages(user, mark, through, budget)? {
            let listed = layout::leftover_key(user);
            if self.store.get(&listed)?.is_none() {
                self.store.put(listed, removed_through.0.to_vec());
            }
        }
        self.recent.forget(user);
        self.store.put(layout::mark_key(user), stored(&StoredMark { through })?);
        let turn = self.store.turn();
        if let Some(head) = self.heads.get_mut(user.as_bytes()) {
            (head.mark, head.written) = (Some(through), turn);
        }
        Ok(Merged::Changed)
    }

    /// Reports the changes when a mark rises from `mark` to `through`: the mark itself and the messages that it hides.
    /// Up to `rows_max` messages are reported one by one, more as a range. Removing their rows later is not a change,
    /// because they are already hidden.
    fn tell_hidden(
        &self,
        user: &str,
        mark: Option<MessageId>,
        through: MessageId,
        rows_max: usize,
    ) -> Result<(), ChatError> {
        let range = layout::message_range(user, mark, through);
        let prefix = layout::user_prefix(user).len();
        let (mut hidden, mut keys, mut rows, mut failed) = (Vec::new(), BTreeSet::new(), 0, None);
        self.store.scan(&range, Direction::Ascending, &mut |key, value| {
            rows += 1;
            match key.get(prefix..).and_then(layout::parse_row) {
                Some(Row::Message { id, key: None }) => match layout::decode_row::<StoredMessage>(value) {
                    Ok(message) => hidden.extend(message.map(|message| (id, message.content))),
                    Err(error) => failed = Some(error),
                },
                Some(Row::Message { key: Some(key), .. }) => {
                    keys.insert(key.to_owned());
                }
                _ => {}
            }
            if rows > rows_max || failed.is_some() { Flow::Break(()) } else { Flow::Continue(()) }
        })?;
        if let Some(error) = failed {
            return Err(error.into());
        }
        if rows > rows_max {
            self.store.changed_within(&layout::mark_and_keys(user));
            self.store.changed_within(&range);
            return Ok(());
        }
        let item = |through| ChatItem::Mark { user: user.to_owned(), through };
        self.store.changed(mark.map(item).as_ref(), Some(&item(through)));
        for (id, content) in hidden {
            let was = ChatItem::Message { user: user.to_owned(), id, content };
            self.store.changed(Some(&was), None);
        }
        for key in keys {
            let load = |mark| match layout::load_keyed(&self.store, user, &key, mark)? {
                LoadedKey::Found(item) => Ok::<_, ChatError>(Some(item)),
                _ => Ok(None),
            };
            self.store.changed(load(mark)?.as_ref(), load(Some(through))?.as_ref());
        }
        Ok(())
    }

    /// Removes the message rows from `after` (exclusive) to `through` (inclusive), and then their late rows, as far as
    /// the budget allows. If some are left, returns the id up to which they were removed.
    pub(crate) fn remove_messages(
        &mut self,
        user: &str,
        after: Option<MessageId>,
        through: MessageId,
        budget: &mut usize,
    ) -> Result<Option<MessageId>, ChatError> {
        let mut rows = Vec::new();
        let mut removed_through = None;
        let prefix = layout::user_prefix(user).len();
        let range = layout::message_range(user, after, through);
        self.store.scan(&range, Direction::Ascending, &mut |key, _| {
            if rows.len() < *budget {
                rows.push(key.to_vec());
                return Flow::Continue(());
            }
            removed_through = match key.get(prefix..).and_then(layout::parse_row) {
                Some(Row::Message { id, .. }) => id.previous(),
                // This is not a message row: the next run starts at `after` again.
                _ => after,
            }
            .or(Some(MessageId::SMALLEST));
            Flow::Break(())
        })?;
        *budget -= rows.len();
        for row in rows {
            self.store.remove(row);
        }

        let has_late_rows = removed_through.is_none() && self.remove_late_rows(user, through, budget)?;
        Ok(removed_through.or(has_late_rows.then_some(through)))
    }
}
