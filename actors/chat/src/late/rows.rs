//! The late rows of a replica: when a message gets one, what readers are told about them, and when they are removed.
//!
//! A message is late if it is below an id that was promised to a reader. It is also late if it is older than the
//! look-back, because a replica that was rebuilt or rolled back does not know its promises.

use super::Arrival;
use super::carrier::{self, Answer, LastArrival, LateRow, Question, Wish};
use crate::chat::{Chat, ChatError};
use crate::id::MessageId;
use crate::item::ChatItem;
use crate::layout;
use crate::limits::{CURSOR_LOOK_BACK_MS, HEADS_MAX, LATE_ROWS_MAX, PAGE_BYTES_MAX, VOUCHING_ROWS_MAX};
use crate::page::{self, PageBounds, PageQuery};
use ringwork_core::ids::Partition;
use ringwork_core::knobs;
use ringwork_core::limits::CLOCK_AHEAD_MS_MAX;
use ringwork_core::module::keyspace::cache::CacheMap;
use ringwork_core::module::keyspace::{Keyspace, Read};
use ringwork_core::module::store::{Direction, Flow, KeyRange, StoreError};

/// Promises of older ids are kept for the whole vnode, and those of newer ones for each user.
const RECENT_MS: u64 = CURSOR_LOOK_BACK_MS / 2;

/// What a vnode keeps in memory about late messages.
pub(crate) struct Lateness {
    partition: Partition,
    /// The wall clock of the present turn; 0 if the vnode is not told.
    pub(crate) now_ms: u64,
    /// Whether the vnode serves. One that collects a transfer gets the late rows of the former owner instead.
    serves: bool,
    /// In any log, the ids before this time and below its end may have been promised.
    promised_before_ms: u64,
    /// The ids that were promised beyond that, for each user, and the largest of them.
    promised: CacheMap<MessageId>,
    promised_most: MessageId,
    /// The stored time of the message that is furthest ahead of the clock.
    ahead_ms: u64,
    /// Whether any user has a late row.
    has_rows: bool,
    last_arrivals: CacheMap<Arrival>,
}

fn has_any(read: &dyn Read, range: &KeyRange) -> Result<bool, StoreError> {
    let mut has_any = false;
    read.scan(range, Direction::Ascending, &mut |_, _| {
        has_any = true;
        Flow::Break(())
    })?;
    Ok(has_any)
}

/// Visits the number and the id of each late row in a range. A row that cannot be read is an error.
fn visit_rows(
    read: &dyn Read,
    range: &KeyRange,
    direction: Direction,
    visit: &mut dyn FnMut(Arrival, MessageId) -> Flow,
) -> Result<(), StoreError> {
    let mut failed = None;
    read.scan(range, direction, &mut |key, value| match layout::parse_late(key, value) {
        Ok((arrival, id)) => visit(arrival, id),
        Err(error) => {
            failed = Some(error);
            Flow::Break(())
        }
    })?;
    failed.map_or(Ok(()), Err)
}

impl Lateness {
    pub(crate) fn open(partition: Partition, store: &Keyspace) -> Result<Self, StoreError> {
        Ok(Self {
            partition,
            now_ms: 0,
            serves: false,
            promised_before_ms: 0,
            promised: store.cache_share().new_map(),
            promised_most: MessageId::SMALLEST,
            ahead_ms: layout::read_ahead_ms(store)?,
            has_rows: has_any(store, &KeyRange::prefix(layout::LATE))?,
            last_arrivals: store.cache_share().new_map(),
        })
    }

    /// Begins to serve. An earlier run or owner may have promised any id that the vnode has. None of them is later
    /// than `latest_ms`, unless it was ahead of the clock.
    pub(crate) fn serve(&mut self, store: &Keyspace, latest_ms: u64) -> Result<(), StoreError> {
        self.serves = true;
        if has_any(store, &KeyRange::all())? {
            self.promised_before_ms = latest_ms.max(self.ahead_ms).saturating_add(1);
        }
        Ok(())
    }

    /// Drops what may be of a turn that has failed.
    pub(crate) fn forget_rows(&mut self) {
        self.last_arrivals.clear();
        self.ahead_ms = 0;
    }

    fn promise(&mut self, user: &str, through: MessageId) {
        self.promised_most = self.promised_most.max(through);
        if let Some(promised) = self.promised.get_mut(user.as_bytes()) {
            *promised = through.max(*promised);
            return;
        }

        if self.promised.len() >= knobs::bound("logs with promises", HEADS_MAX) {
            self.promised_before_ms = self.promised_before_ms.max(self.promised_most.time_ms() + 1);
            self.promised.clear();
        }
        self.promised.insert(user.as_bytes().into(), through);
    }

    /// The number of a user's last late row; 0 if there is none.
    fn last_arrival(&mut self, store: &Keyspace, user: &str) -> Result<Arrival, StoreError> {
        let mut last = Arrival::default();
        if !self.has_rows {
            return Ok(last);
        }
        if let Some(known) = self.last_arrivals.get(user.as_bytes()) {
            return Ok(*known);
        }

        visit_rows(store, &layout::late_range(user, last), Direction::Descending, &mut |arrival, _| {
            last = arrival;
            Flow::Break(())
        })?;
        self.know_last(user, last);
        Ok(last)
    }

    fn know_last(&mut self, user: &str, arrival: Arrival) {
        if self.last_arrivals.len() >= HEADS_MAX {
            self.last_arrivals.clear();
        }
        self.last_arrivals.insert(user.as_bytes().into(), arrival);
    }
}

impl Chat {
    /// Writes the late row of a message that is about to be stored, unless it is on time.
    #[inline]
    pub(crate) fn note_arrival(&mut self, user: &str, id: MessageId) -> Result<(), ChatError> {
        let late = &self.late;
        let time_ms = id.time_ms();
        let is_on_time = time_ms.abs_diff(late.now_ms) <= CURSOR_LOOK_BACK_MS
            && time_ms >= late.promised_before_ms
            && id > late.promised_most;
        if is_on_time || late.now_ms == 0 { Ok(()) } else { self.note_unusual_arrival(user, id) }
    }

    fn note_unusual_arrival(&mut self, user: &str, id: MessageId) -> Result<(), ChatError> {
        let now_ms = self.late.now_ms;
        let time_ms = id.time_ms();
        if time_ms > self.late.ahead_ms.max(now_ms + CURSOR_LOOK_BACK_MS) {
            self.late.ahead_ms = time_ms.max(layout::read_ahead_ms(&self.store)?);
            self.store.put(layout::AHEAD_KEY, self.late.ahead_ms.to_be_bytes().to_vec());
        }

        let promised = self.late.promised.get(user.as_bytes()).copied();
        let is_late = self.late.serves
            && (time_ms + CURSOR_LOOK_BACK_MS < now_ms
                || Some(id) <= promised
                || time_ms < self.late.promised_before_ms && Some(id) < self.head(user)?.tail);
        if !is_late {
            return Ok(());
        }

        // A reader that has only an id asks for the rows since that time, so no row is dated before a promise.
        let promised_ms = promised.map_or(0, |promised| promised.time_ms()).max(self.late.promised_before_ms);
        let arrival = self.late.last_arrival(&self.store, user)?.next(now_ms.max(promised_ms), id);
        self.put_late_row(user, arrival, id);
        self.late.know_last(user, arrival);
        Ok(())
    }

    pub(crate) fn put_late_row(&mut self, user: &str, arrival: Arrival, id: MessageId) {
        self.store.put(layout::late_key(user, arrival), id.0.to_vec());
        self.late.has_rows = true;
        self.late.last_arrivals.swap_remove(user.as_bytes());
    }

    /// Makes the promise that a query asks for, and turns it into an ordinary one. Returns what its reader has to know.
    #[inline]
    pub(crate) fn promise_for(&mut self, query: &mut PageQuery) -> Result<Option<LastArrival>, ChatError> {
        let Some(horizon_ms) = carrier::horizon_ms(query) else { return Ok(None) };
        query.before = None;
        if !self.late.serves {
            return Ok(None);
        }

        let recent_ms = self.late.now_ms.saturating_sub(RECENT_MS);
        let after = query.after.filter(|after| after.time_ms() >= recent_ms);
        self.late.promised_before_ms = self.late.promised_before_ms.max(horizon_ms.min(recent_ms));
        if horizon_ms > recent_ms || after.is_some() {
            // The horizon may be of a wrong clock and `after` of a client, so neither is followed far beyond the log.
            let passed = self.head(&query.user)?.tail.min(Some(MessageId::at_ms(horizon_ms)));
            let latest = MessageId::at_ms(self.late.now_ms + CLOCK_AHEAD_MS_MAX);
            if let Some(through) = passed.max(after.min(Some(latest))) {
                self.late.promise(&query.user, through);
            }
        }

        let arrival = self.late.last_arrival(&self.store, &query.user)?;
        Ok(arrival.is_of_row().then_some(LastArrival { partition: self.late.partition, arrival }))
    }

    /// Removes a user's first late rows while their messages are deleted, as far as the budget allows. Returns whether
    /// some are left. Later rows stay, so that a reader's row is missing only if all earlier ones are. The last row of
    /// a deleted message stays too: a reader who has not taken it learns that it has missed something.
    pub(crate) fn remove_late_rows(
        &mut self,
        user: &str,
        mark: MessageId,
        budget: &mut usize,
    ) -> Result<bool, ChatError> {
        if !self.late.has_rows {
            return Ok(false);
        }

        let mut deleted = Vec::new();
        let all = layout::late_range(user, Arrival::default());
        visit_rows(&self.store, &all, Direction::Ascending, &mut |arrival, id| {
            deleted.extend((id <= mark).then_some(arrival));
            if id <= mark && deleted.len() <= *budget + 1 { Flow::Continue(()) } else { Flow::Break(()) }
        })?;
        deleted.pop();

        let are_left = deleted.len() > *budget;
        deleted.truncate(*budget);
        *budget -= deleted.len();
        for arrival in deleted {
            self.store.remove(layout::late_key(user, arrival));
        }
        self.late.last_arrivals.swap_remove(user.as_bytes());
        Ok(are_left)
    }
}

/// Visits the late rows in a range as items. Returns whether the visitor wants more.
pub(crate) fn fold(
    read: &dyn Read,
    range: &KeyRange,
    visit: &mut dyn FnMut(ChatItem) -> Flow,
) -> Result<Flow, StoreError> {
    let mut flow = Flow::Continue(());
    read.scan(&layout::late_within(range), Direction::Ascending, &mut |key, value| {
        // A reader gets a message again if a row is missing, so a damaged one need not stop the transfer.
        if let Some((user, (arrival, id))) = layout::late_user(key).zip(layout::parse_late(key, value).ok()) {
            flow = visit(carrier::row_as_item(user, arrival, id));
        }
        flow
    })?;
    Ok(flow)
}

fn message_at(read: &dyn Read, user: &str, id: MessageId) -> Result<Option<ChatItem>, ChatError> {
    let query = PageQuery {
        user: user.to_owned(),
        after: id.previous(),
        before: id.next(),
        limit: 1,
        backward: false,
    };
    let page = page::read_page(read, &query, PageBounds::default())?;
    Ok(page.items.first().filter(|item| !item.is_tombstone()).map(|item| ChatItem::clone(item)))
}

/// Answers a reader's question.
pub(crate) fn answer(read: &dyn Read, Question { user, after, wish }: Question) -> Result<Answer, ChatError> {
    let is_own = !after.is_of_row() || read.get(&layout::late_key(&user, after))?.is_some();
    let mut answer = Answer { after: if is_own { after } else { Arrival::default() }, ..Answer::default() };

    let most = match wish {
        Wish::Rows(_) => knobs::bound("late rows in an answer", LATE_ROWS_MAX),
        Wish::Vouch(_) => VOUCHING_ROWS_MAX,
    };
    let mut rows = Vec::new();
    visit_rows(read, &layout::late_range(&user, answer.after), Direction::Ascending, &mut |arrival, id| {
        answer.more = rows.len() == most;
        rows.extend((!answer.more).then_some((arrival, id)));
        if answer.more { Flow::Break(()) } else { Flow::Continue(()) }
    })?;

    match wish {
        Wish::Rows(through) => {
            let mut bytes = 0;
            for (arrival, id) in rows {
                if bytes >= PAGE_BYTES_MAX {
                    answer.more = true;
                    break;
                }
                let message = if Some(id) <= through { message_at(read, &user, id)? } else { None };
                bytes += message.as_ref().map_or(0, ChatItem::text_bytes);
                answer.rows.push(LateRow { arrival, id, message });
            }
        }
        // Any of the rows that were not read could be for one of the messages.
        Wish::Vouch(_) if answer.more => {}
        Wish::Vouch(mut ids) => {
            rows.iter().for_each(|(_, id)| _ = ids.remove(id));
            for id in ids {
                answer.vouched.extend(message_at(read, &user, id)?.map(|_| id));
            }
        }
    }
    Ok(answer)
}
