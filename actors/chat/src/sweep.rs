//! Expires messages, and removes the rows below delete marks. This module decides when a vnode does that, how much it
//! does in one run, and which marks follow from the retention settings. The effect of a mark is defined in `merge`. For
//! each user only one partition expires messages, so replicas never disagree about what has expired.
//!
//! A sweep recurs as long as the vnode runs. It starts at most two series of turns: one removes the listed rows, and
//! the other scans the partition in parts on the worker pool, and sets the marks that the scans return.

use crate::chat::{Chat, ChatCommand, ChatConfig, ChatError};
use crate::id::MessageId;
use crate::item::ChatItem;
use crate::layout::{self, Row};
use crate::limits::{CURSOR_LOOK_BACK_MS, REMOVED_ROWS_MAX, SCAN_MARKS_MAX, SCAN_ROWS_MAX};
use bytes::Bytes;
use ringwork_core::module::keyspace::Read;
use ringwork_core::module::store::{Direction, Flow, KeyRange, StoreError};
use ringwork_core::module::vnode::{After, Outcome, Turn, TurnPlace, Vnode};
use serde::{Deserialize, Serialize};
use std::ops::Bound;
use std::time::Duration;

/// The pause between two turns of a series, so that a large clean-up does not block the vnode's thread.
const PAUSE: Duration = Duration::from_millis(20);
/// A series that has made no progress for this many sweeps is considered lost.
const LOST_AFTER_SWEEPS: u32 = 10;
/// The cost of visiting a user, in rows: two look-ups and two seeks.
const ROWS_PER_USER: u64 = 4;
/// Counting a message reads its text, and so many bytes of that cost as much as a row.
const BYTES_LIKE_A_ROW: usize = 64;

/// The position where a scan continues.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ScanPosition {
    /// The key to continue at.
    from: Vec<u8>,
    /// The number of the user's newest messages that have been counted.
    counted: u64,
    /// The smallest id that has been counted.
    below: Option<MessageId>,
}

/// The expired messages, and the position for the next scan; `None` if this scan reached the end.
pub(crate) type Scanned = (Vec<(String, MessageId)>, Option<ScanPosition>);

const AGE_SETTING: &str = "chat.retention.age";
const COUNT_SETTING: &str = "chat.retention.count";

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// See [`Vnode::retention`].
pub(crate) fn retention(config: &ChatConfig) -> Vec<(&'static str, u64)> {
    let age_ms = config.retention_age.map_or(u64::MAX, milliseconds);
    vec![(AGE_SETTING, age_ms), (COUNT_SETTING, config.retention_count.unwrap_or(u64::MAX))]
}

impl Chat {
    /// The settings in force. A mark deletes on all replicas, so the member that keeps most decides.
    fn agreed_config(&self, turn: &Turn<'_, Self>) -> ChatConfig {
        let agreed =
            |setting, own: u64| Some(own.max(turn.retention_of_cluster(setting))).filter(|it| *it < u64::MAX);
        let age_ms = self.config.retention_age.and_then(|age| agreed(AGE_SETTING, milliseconds(age)));
        ChatConfig {
            retention_age: age_ms.map(Duration::from_millis),
            retention_count: self.config.retention_count.and_then(|count| agreed(COUNT_SETTING, count)),
            ..self.config
        }
    }

    /// Never zero, because that would cause an endless series of turns.
    pub(crate) fn sweep_interval(&self) -> Duration {
        self.config.sweep_interval.max(PAUSE)
    }

    fn lost_at(&self, now_ms: u64) -> u64 {
        let patience = (self.sweep_interval() * LOST_AFTER_SWEEPS).as_millis();
        now_ms.saturating_add(u64::try_from(patience).unwrap_or(u64::MAX))
    }

    /// Whether a series has ended or is lost. The clock may have been set back since it began.
    fn is_free(&self, until_ms: u64, now_ms: u64) -> bool {
        now_ms >= until_ms || until_ms > self.lost_at(self.lost_at(now_ms))
    }

    pub(crate) fn sweep(&mut self, turn: &mut Turn<'_, Self>) -> Result<Outcome<Self>, ChatError> {
        let now_ms = turn.now_ms();
        turn.later(self.sweep_interval(), ChatCommand::Sweep);
        if self.is_free(self.clearing_until_ms, now_ms) {
            self.clearing_until_ms = self.lost_at(now_ms);
            turn.later(Duration::ZERO, ChatCommand::ClearLeftovers);
        }
        let config = self.agreed_config(turn);
        let expires = config.retention_age.is_some() || config.retention_count.is_some();
        if expires && self.is_free(self.scanning_until_ms, now_ms) {
            self.scanning_until_ms = self.lost_at(now_ms);
            turn.later(Duration::ZERO, ChatCommand::Scan(None));
        }
        Ok(Outcome::Nothing)
    }

    /// Removes the rows below delete marks, for the listed users.
    pub(crate) fn clear_leftovers(&mut self, turn: &mut Turn<'_, Self>) -> Result<Outcome<Self>, ChatError> {
        let mut listed = Vec::new();
        self.store.scan(&layout::leftovers(), Direction::Ascending, &mut |key, value| {
            listed.push((key.to_vec(), value.to_vec()));
            if listed.len() > REMOVED_ROWS_MAX { Flow::Break(()) } else { Flow::Continue(()) }
        })?;
        let mut budget = REMOVED_ROWS_MAX;
        let mut left = listed.len() > REMOVED_ROWS_MAX;
        for (key, value) in listed {
            let mark = match layout::leftover_user(&key) {
                Some(user) => self.mark(&user)?.map(|mark| (user, mark)),
                None => None,
            };
            let remaining = match mark {
                Some((user, mark)) => {
                    let after = layout::leftover_place(&value)?;
                    self.remove_messages(&user, after, mark, &mut budget)?
                }
                None => None,
            };
            match remaining {
                Some(removed_through) => {
                    self.store.put(key, removed_through.0.to_vec());
                    left = true;
                    break;
                }
                None => self.store.remove(key),
            }
        }
        if left {
            self.clearing_until_ms = self.lost_at(turn.now_ms());
            turn.later(PAUSE, ChatCommand::ClearLeftovers);
        } else {
            self.clearing_until_ms = 0;
        }
        Ok(Outcome::Nothing)
    }

    pub(crate) fn scan(&self, position: Option<ScanPosition>, turn: &Turn<'_, Self>) -> Outcome<Self> {
        let config = self.agreed_config(turn);
        let place = TurnPlace { now_ms: turn.confirmed_ms(), ..turn.place() };
        Outcome::Offload(Box::new(move |snapshot| {
            let from = position.unwrap_or_default();
            let (marks, next) = find_expired(snapshot, &config, place, from, SCAN_ROWS_MAX)?;
            Ok(After::Command(ChatCommand::Expire { marks, next }))
        }))
    }

    pub(crate) fn expire(
        &mut self,
        marks: Vec<(String, MessageId)>,
        next: Option<ScanPosition>,
        turn: &mut Turn<'_, Self>,
    ) -> Result<Outcome<Self>, ChatError> {
        let mut budget = REMOVED_ROWS_MAX;
        for (user, through) in marks {
            let mark = ChatItem::Mark { user, through };
            self.merge_item(mark.clone(), &mut budget)?;
            // This cannot happen, because a scan returns fewer marks than a turn may touch. If it did, the next scan
            // would find the remaining ones.
            if !turn.replicate(mark) {
                break;
            }
        }
        let now_ms = turn.now_ms();
        if budget == 0 && self.is_free(self.clearing_until_ms, now_ms) {
            self.clearing_until_ms = self.lost_at(now_ms);
            turn.later(PAUSE, ChatCommand::ClearLeftovers);
        }
        if next.is_some() {
            self.scanning_until_ms = self.lost_at(now_ms);
            turn.later(PAUSE, ChatCommand::Scan(next));
        } else {
            self.scanning_until_ms = 0;
        }
        Ok(Outcome::Nothing)
    }
}

/// Searches for logs that exceed the retention settings, from a position on. Reads about `rows` rows.
pub(crate) fn find_expired(
    read: &dyn Read,
    config: &ChatConfig,
    place: TurnPlace,
    mut position: ScanPosition,
    rows: u64,
) -> Result<Scanned, StoreError> {
    let mut marks = Vec::new();
    let mut left = rows;

    // Each replica removes the rows of a mark as soon as it gets it, outside the budget for background work.
    let mut expired_rows = 0;
    while left > 0 && marks.len() < SCAN_MARKS_MAX && expired_rows < REMOVED_ROWS_MAX {
        let Some(key) = first_key_from(read, &position.from)? else { return Ok((marks, None)) };
        left = left.saturating_sub(ROWS_PER_USER);
        let Some((user, end)) = layout::split_user(&key) else {
            let leftover = layout::is_leftover(&key);
            // Keys that are not valid rows are visited one by one; folds count them.
            let from = if leftover { layout::AFTER_LEFTOVERS.to_vec() } else { [&key, &[0][..]].concat() };
            position = ScanPosition { from, ..ScanPosition::default() };
            continue;
        };
        let prefix = key.get(..end).unwrap_or_default();
        if !position.from.starts_with(prefix) {
            // The user whose messages were being counted no longer exists.
            position = ScanPosition::default();
        }
        if place.is_first_for(Chat::SERVICE, user.as_bytes()) {
            let mark = layout::read_mark(read, &user)?;
            let by_age = match config.retention_age {
                Some(age) => older_than(read, &user, mark, cutoff_ms(place, age))?,
                None => None,
            };
            let by_count = match config.retention_count {
                Some(count) => {
                    // Messages from a clock that is ahead must not push out those that are sent meanwhile. Above a
                    // mark from the future, all ids are ahead.
                    let present = MessageId::at_ms(place.now_ms + CURSOR_LOOK_BACK_MS);
                    let newest = if mark < Some(present) { present } else { MessageId::LARGEST };
                    let mut counting =
                        Counting { keep: count, newest, left: &mut left, position: &mut position };
                    counting.run(read, &user, mark.max(by_age))?
                }
                None => Counted::Through(None),
            };
            let through = match by_count {
                Counted::Through(through) => through.max(by_age),
                Counted::Cut => by_age,
            };
            let cut = matches!(by_count, Counted::Cut);
            if let Some(through) = through {
                newest_first(read, &user, mark, through, &mut |_, _| {
                    expired_rows += 1;
                    if expired_rows < REMOVED_ROWS_MAX { Flow::Continue(()) } else { Flow::Break(()) }
                })?;
                marks.push((user, through));
            }
            if cut {
                position.from = prefix.to_vec();
                break;
            }
        }
        position = ScanPosition { from: layout::after_user(prefix), ..ScanPosition::default() };
    }
    Ok((marks, Some(position)))
}

fn cutoff_ms(place: TurnPlace, age: Duration) -> u64 {
    place.now_ms.saturating_sub(milliseconds(age))
}

fn first_key_from(read: &dyn Read, from: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
    let range = KeyRange { start: Bound::Included(Bytes::copy_from_slice(from)), end: Bound::Unbounded };
    let mut first = None;
    read.scan(&range, Direction::Ascending, &mut |key, _| {
        first = Some(key.to_vec());
        Flow::Break(())
    })?;
    Ok(first)
}

/// The largest id above `mark` with a time before `cutoff_ms`.
fn older_than(
    read: &dyn Read,
    user: &str,
    mark: Option<MessageId>,
    cutoff_ms: u64,
) -> Result<Option<MessageId>, StoreError> {
    let Some(last) = MessageId::at_ms(cutoff_ms).previous() else { return Ok(None) };
    let mut found = None;
    newest_first(read, user, mark, last, &mut |id, _| {
        found = Some(id);
        Flow::Break(())
    })?;
    Ok(found)
}

/// Visits the id and the row of each message or tombstone.
fn newest_first(
    read: &dyn Read,
    user: &str,
    after: Option<MessageId>,
    through: MessageId,
    visit: &mut dyn FnMut(MessageId, &[u8]) -> Flow,
) -> Result<(), StoreError> {
    let prefix = layout::user_prefix(user).len();
    let range = layout::message_range(user, after, through);
    read.scan(&range, Direction::Descending, &mut |key, value| match key
        .get(prefix..)
        .and_then(layout::parse_row)
    {
        Some(Row::Message { id, .. }) => visit(id, value),
        _ => Flow::Continue(()),
    })
}

/// Counts the messages of a log from the newest one. For a long log this takes several runs.
struct Counting<'a> {
    keep: u64,
    /// Later ids are not counted.
    newest: MessageId,
    left: &'a mut u64,
    position: &'a mut ScanPosition,
}

enum Counted {
    /// Finished: the newest id that exceeds the count, if there is one.
    Through(Option<MessageId>),
    /// This run has read enough rows. The position says where to continue.
    Cut,
}

impl Counting<'_> {
    fn run(&mut self, read: &dyn Read, user: &str, after: Option<MessageId>) -> Result<Counted, StoreError> {
        let last = match self.position.below {
            None => self.newest,
            Some(below) => match below.previous() {
                Some(last) => last,
                None => return Ok(Counted::Through(None)),
            },
        };
        let mut counted = Counted::Through(None);
        // At least one row, so that every run makes progress.
        let mut visited = 0;
        newest_first(read, user, after, last, &mut |id, row| {
            if self.position.counted >= self.keep {
                counted = Counted::Through(Some(id));
                return Flow::Break(());
            }
            if *self.left == 0 && visited > 0 {
                counted = Counted::Cut;
                return Flow::Break(());
            }
            visited += 1;
            *self.left = self.left.saturating_sub(1 + (row.len() / BYTES_LIKE_A_ROW) as u64);
            self.position.counted += u64::from(!layout::is_tombstone(id, row));
            self.position.below = Some(id);
            Flow::Continue(())
        })?;
        Ok(counted)
    }
}
