//! One step of a reader: a page, and the late messages that the reader lacks. This module decides what to ask the
//! replicas, and what the reader gets. It sends nothing.
//!
//! Nearly always the page says that no replica has a new late row, and nothing more is asked. Otherwise all replicas
//! are asked for their rows. A message that the reader has missed is late at every replica that it has passed the id
//! with. So if a majority *vouches* that it has had the message before, the row is only that of a repair, and is
//! skipped.

use super::Arrival;
use super::carrier::{self, Answer, LateRow, Notes, Question, Wish};
use super::progress::{self, Replicas};
use crate::chat::{ChatCommand, ChatReply};
use crate::cursor::{Position, Settling};
use crate::id::MessageId;
use crate::limits::{CURSOR_LOOK_BACK_MS, CURSOR_SEEN_MAX, LATE_ROUNDS_MAX};
use crate::page::{PageBounds, PageQuery, PageReply, Room};
use crate::shared::SharedItem;
use ringwork_core::ids::Partition;
use ringwork_core::limits::N_VAL_MAX;
use ringwork_core::mutant::{Mutant, planted};
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;

/// Where a reader stands.
#[derive(Clone, Debug)]
pub struct Reader {
    position: Position,
    /// It begins now, so the late messages that the replicas have already are no news to it.
    is_new: bool,
    /// It has asked for everything after its position, and is told if some of that is deleted.
    minds_gaps: bool,
    /// It has come with an id, and no cursor.
    has_only_id: bool,
}

impl Reader {
    /// A reader that begins at the first message that exists.
    pub fn at_start() -> Self {
        Self { position: Position::start(), is_new: true, minds_gaps: false, has_only_id: true }
    }

    /// A reader that begins with the messages of this time.
    pub fn since(time_ms: u64) -> Self {
        Self { position: Position::at(MessageId::at_ms(time_ms)), ..Self::at_start() }
    }

    /// A reader that begins at a position of its choice.
    pub fn beginning_at(position: Position) -> Self {
        let minds_gaps = position.passed() > Some(MessageId::SMALLEST);
        Self { position, is_new: true, minds_gaps, has_only_id: true }
    }

    /// A reader that goes on with a cursor.
    pub fn resumed(position: Position) -> Self {
        Self { position, is_new: false, minds_gaps: true, has_only_id: false }
    }

    /// A reader that goes on with only the id of its last message. It gets what has arrived since that time.
    pub fn resumed_after(id: MessageId, replicas: usize) -> Self {
        let mut position = Position::at(id);
        for replica in 0..replicas.min(N_VAL_MAX) {
            position.progress.set_arrival(replica, Arrival::at_ms(id.time_ms()));
        }
        Self { has_only_id: true, ..Self::resumed(position) }
    }

    /// Notes the cluster in which it reads, if that has links. A message that is late in one cluster may be on time in
    /// the other, so a reader that comes from there begins again.
    #[inline]
    pub fn enter(&mut self, cluster: Option<NonZeroU64>) {
        if cluster.is_none() {
            return;
        }
        if self.position.progress.cluster.is_some_and(|own| Some(own) != cluster) {
            *self = Self { minds_gaps: true, ..Self::at_start() };
        }
        self.position.progress.cluster = cluster;
        self.has_only_id = false;
    }

    /// Its position.
    pub fn position(&self) -> &Position {
        &self.position
    }

    /// An id that is enough to resume with before the first step, unless the reader has come with a longer cursor.
    pub fn start_id(&self) -> Option<MessageId> {
        self.position.passed().filter(|_| self.has_only_id)
    }

    /// Its position, to be written as a cursor.
    pub fn into_position(self) -> Position {
        self.position
    }

    /// Whether it would miss nothing if it went on with only the id of this message, which it has got.
    pub fn can_resume_after(&self, id: MessageId) -> bool {
        Some(id) <= self.position.passed()
            && !self.has_to_rewind()
            && self.position.progress.cluster.is_none()
    }

    /// Whether it has passed ids in a degraded read, and has not gone back yet.
    pub fn has_to_rewind(&self) -> bool {
        self.position.progress.rewind.is_some()
    }

    /// Goes back to those ids.
    pub fn rewind(&mut self) {
        if let Some(rewound) = self.position.rewound() {
            self.position = rewound;
        }
    }
}

/// How a page was read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Quorum {
    /// From a majority of the replicas.
    Majority,
    /// From fewer, because the reader has asked for that.
    Minority,
    /// From fewer complete replicas than it has asked for.
    Degraded,
}

/// What a reader wants to read.
#[derive(Clone, Copy, Debug)]
pub struct Wanted {
    /// The most messages.
    pub limit: u16,
    /// The reader passes the ids before this time. It remembers those of later messages one by one.
    pub horizon_ms: u64,
    /// Whether all members record late messages. Otherwise the reader only looks back to the horizon.
    pub is_recorded: bool,
}

impl Wanted {
    /// With the usual look-back. `now_ms` must be a time before the page is read.
    pub fn at(now_ms: u64, limit: u16, is_recorded: bool) -> Self {
        Self { limit, horizon_ms: now_ms.saturating_sub(CURSOR_LOOK_BACK_MS), is_recorded }
    }

    /// The query for the page.
    pub fn query(self, reader: &Reader, user: &str) -> PageQuery {
        let query = reader.position.query(user, self.limit);
        match query.limit {
            _ if !self.is_recorded => query,
            // A cursor that cannot remember all recent ids has to pass some of them.
            limit if usize::from(limit) + progress::WORDS_MAX > CURSOR_SEEN_MAX => {
                carrier::with_horizon(query, u64::MAX)
            }
            _ => carrier::with_horizon(query, self.horizon_ms),
        }
    }
}

/// What a reader gets.
#[derive(Debug)]
pub struct Polled {
    /// The messages: first the late ones, then those after the reader's position. Each part is in the order of the ids.
    pub items: Vec<SharedItem>,
    /// How many of them are late.
    pub late_count: usize,
    /// Whether more messages can be read at once.
    pub more: bool,
    /// Messages up to this id are deleted, and the reader has not seen them all.
    pub deleted_through: Option<MessageId>,
    /// The reader after these messages.
    pub reader: Reader,
    /// An id that is enough to resume with, if there is one. See [`Reader::resumed_after`].
    pub plain_position: Option<MessageId>,
    /// Where to poll next, if that is not the reader's position because the page may have had gaps.
    pub resume: Option<Position>,
}

/// A step of a reader between its page and its result.
pub struct Poll {
    reader: Reader,
    wanted: Wanted,
    quorum: Quorum,
    page: PageReply,
    notes: Notes,
    /// `None` if no replica has news.
    search: Option<Box<Search>>,
}

/// The search for late messages.
struct Search {
    replicas: usize,
    rounds_left: usize,
    /// The rows of the present round, while the replicas are asked to vouch for these messages.
    doubted: Option<(Vec<Option<Answer>>, BTreeSet<MessageId>)>,
    /// The late messages that the reader has, or gets now, each with the replicas whose rows it has passed.
    known: BTreeMap<MessageId, Replicas>,
    found: Vec<SharedItem>,
    room: Room,
    /// Whether a replica has rows left, and whether one has not answered.
    has_more: bool,
    is_partial: bool,
    /// Whether any row was for something else than a repair.
    has_news: bool,
    /// The replicas that have answered, and those with a row for a message that was deleted before the reader got it.
    answered: Replicas,
    with_deleted: Replicas,
}

impl Poll {
    /// Takes the page of [`Wanted::query`]. `partitions` returns the user's preference list.
    pub fn new(
        reader: Reader,
        wanted: Wanted,
        mut page: PageReply,
        quorum: Quorum,
        partitions: impl FnOnce() -> Vec<Partition>,
    ) -> Self {
        let mut notes = Notes::default();
        notes.take_from(&mut page);
        let mut poll = Self { reader, wanted, quorum, page, notes, search: None };

        let progress = &mut poll.reader.position.progress;
        progress.is_weak |= quorum == Quorum::Minority && wanted.is_recorded;
        let may_have_news = progress.is_weak || !poll.notes.last_arrivals.is_empty();
        if may_have_news && wanted.is_recorded && !planted(Mutant::OnlyLookBack) {
            poll.compare_arrivals(&partitions());
        }
        poll
    }

    fn compare_arrivals(&mut self, partitions: &[Partition]) {
        let progress = &mut self.reader.position.progress;
        let last_of = |partition: &Partition| {
            self.notes.last_arrivals.iter().find(|last| last.partition == *partition).map(|last| last.arrival)
        };

        // A majority vouches for the earlier rows of the other replicas. Without one, those are skipped by their time.
        if self.reader.is_new {
            let unknown = Arrival::at_ms(if progress.is_weak { self.wanted.horizon_ms } else { 0 });
            for (replica, partition) in partitions.iter().enumerate() {
                progress.set_arrival(replica, last_of(partition).unwrap_or(unknown));
            }
            return;
        }

        let has_news = partitions.iter().enumerate().any(|(replica, partition)| {
            let taken = progress.arrival(replica);
            last_of(partition)
                .is_some_and(|last| if taken.is_of_row() { last != taken } else { last > taken })
        });
        self.search = (has_news || progress.is_weak).then(|| {
            Box::new(Search {
                replicas: partitions.len(),
                rounds_left: LATE_ROUNDS_MAX,
                doubted: None,
                known: BTreeMap::new(),
                found: Vec::new(),
                room: Room::of(self.wanted.limit, PageBounds::default()),
                has_more: true,
                is_partial: false,
                has_news: false,
                answered: 0,
                with_deleted: 0,
            })
        });
    }

    /// The messages of the page that the reader has not seen.
    pub fn new_items(&self) -> impl Iterator<Item = &SharedItem> {
        self.page.items.iter().filter(|item| !self.reader.position.has_seen(item))
    }

    /// Whether the replicas have to be asked for late messages.
    pub fn is_searching(&self) -> bool {
        self.search.is_some()
    }

    /// The next command for each replica, in the order of the preference list. `None` if no more is to be asked.
    pub fn questions(&self, user: &str) -> Option<Vec<ChatCommand>> {
        let search = self.search.as_ref().filter(|search| search.has_more && search.rounds_left > 0)?;
        let wish = match &search.doubted {
            Some((_, ids)) => Wish::Vouch(ids.clone()),
            None => Wish::Rows(self.reader.position.passed()),
        };

        let question = |replica| {
            let after = self.reader.position.progress.arrival(replica);
            Question { user: user.to_owned(), after, wish: wish.clone() }.into_command().ok()
        };
        (0..search.replicas).map(question).collect()
    }

    /// Takes the replies to those commands; `None` for a replica that has not answered.
    pub fn take_replies(&mut self, replies: &[Option<ChatReply>]) {
        let Some(mut search) = self.search.take() else { return };
        let answers = Vec::from_iter(replies.iter().map(|reply| reply.as_ref().and_then(Answer::of)));
        let needed =
            if self.reader.position.progress.is_weak { search.replicas } else { search.replicas / 2 + 1 };

        match search.doubted.take() {
            Some((rows, _)) => self.take_rows(&mut search, rows, &vouchers(&answers), needed),
            None => match doubted(&answers, search.replicas - needed) {
                ids if ids.is_empty() => self.take_rows(&mut search, answers, &BTreeMap::new(), needed),
                ids => search.doubted = Some((answers, ids)),
            },
        }
        self.search = Some(search);
    }

    /// Passes the rows of each replica, as far as their messages fit into the page.
    fn take_rows(
        &mut self,
        search: &mut Search,
        answers: Vec<Option<Answer>>,
        vouchers: &BTreeMap<MessageId, Replicas>,
        needed: usize,
    ) {
        search.rounds_left -= 1;
        search.has_more = false;

        for (replica, answer) in answers.into_iter().enumerate() {
            let Some(Answer { after, rows, more, .. }) = answer else {
                search.is_partial = true;
                continue;
            };
            self.reader.position.progress.set_arrival(replica, after);
            search.has_more |= more;
            search.answered |= 1 << replica;

            for row in rows {
                let arrival = row.arrival;
                let vouching = vouchers.get(&row.id).copied().unwrap_or(0);
                let is_repair = vouching.count_ones() as usize >= needed;
                if !self.take_row(search, row, vouching | 1 << replica, is_repair) {
                    search.has_more = true;
                    search.rounds_left = 0;
                    break;
                }
                self.reader.position.progress.set_arrival(replica, arrival);
            }
        }
    }

    /// Returns false if the reader lacks the message, and the page has no room for it.
    fn take_row(&mut self, search: &mut Search, row: LateRow, replicas: Replicas, is_repair: bool) -> bool {
        let LateRow { id, message, .. } = row;
        let position = &mut self.reader.position;
        if Some(id) <= self.page.mark {
            let is_known = position.progress.take_shown(id).is_some() || position.has_seen_id(id);
            search.with_deleted |= if is_known || Some(id) > position.passed() { 0 } else { replicas };
            return true;
        }

        // The pages have this message. If it has arrived since this one was read, the reader must not pass it yet.
        if Some(id) > position.passed() {
            if self.page.items.binary_search_by_key(&id, |item| item.id()).is_err() {
                self.notes.note_lacking(id);
            }
            search.has_news = true;
            return true;
        }

        let shown_at = position.progress.take_shown(id).or_else(|| search.known.get(&id).copied());
        let message =
            message.filter(|message| shown_at.is_none() && !is_repair && !position.has_seen(message));
        match message {
            Some(message) if !search.room.take(message.text_bytes()) => return false,
            Some(message) => search.found.push(message.into()),
            None if shown_at.is_none() => return true,
            None => {}
        }
        search.has_news = true;
        search.known.insert(id, shown_at.unwrap_or(0) | replicas);
        true
    }

    /// Ends the step. The page is cut before its first new message that is not `is_due`.
    pub fn finish(self, mut is_due: impl FnMut(&SharedItem) -> bool) -> Polled {
        let Self { reader: Reader { mut position, minds_gaps, .. }, wanted, quorum, page, notes, search } =
            self;
        let mark = page.mark.filter(|_| minds_gaps);
        let is_before_mark = mark.is_some_and(|mark| position.lacks_through(mark));

        let mut room = Room::of(wanted.limit, PageBounds::default());
        let mut late = Vec::new();
        let mut has_more = false;
        let mut is_behind = false;
        let mut has_all_rows = true;
        let mut has_missed_late = false;
        if let Some(search) = search {
            // From a majority on, the replicas vouch for a message, and the cursor need not remember it.
            let needed = if position.progress.is_weak { search.replicas } else { search.replicas / 2 + 1 };
            for (id, replicas) in search.known {
                if (replicas.count_ones() as usize) < needed {
                    position.progress.note_shown(id, replicas);
                }
            }

            // If a majority has no such row, it was only that of a repair.
            let without_deleted = search.answered & !search.with_deleted;
            has_missed_late = search.with_deleted != 0 && (without_deleted.count_ones() as usize) < needed;

            has_more = search.has_more;
            is_behind = search.has_more && (search.has_news || !search.found.is_empty());
            has_all_rows = !search.has_more && !search.is_partial;
            room = search.room;
            late = search.found;
            late.sort_by_key(|item| item.id());
        }

        // Rows that are left would look late once the reader has passed their ids, so the page waits for them.
        let late_count = late.len();
        let mut resume = None;
        let mut items = late;
        if !is_behind {
            let is_degraded = quorum == Quorum::Degraded;
            if is_degraded {
                resume = Some(position.rewound().unwrap_or_else(|| position.clone()));
                position.rewind_to(position.passed());
            }

            let settling = Settling {
                horizon_ms: wanted.horizon_ms,
                below: notes.first_lacking.filter(|_| !is_degraded),
            };
            let mut is_waiting = false;
            let step = position.advance_while(page, settling, |item| {
                is_waiting = !is_due(item);
                !is_waiting && room.take(item.text_bytes())
            });

            has_more |= step.more && !is_waiting;
            position = step.position;
            items = if items.is_empty() { step.items } else { [items, step.items].concat() };
        }

        Polled {
            items,
            late_count,
            more: has_more,
            deleted_through: mark.filter(|_| has_missed_late || is_before_mark && !is_behind),
            plain_position: position.as_id().filter(|_| has_all_rows),
            resume: resume.or_else(|| position.rewound()),
            reader: Reader::resumed(position),
        }
    }
}

/// The messages that so few replicas have a row for that the others could vouch for them.
fn doubted(answers: &[Option<Answer>], rows_max: usize) -> BTreeSet<MessageId> {
    let mut counts = BTreeMap::<MessageId, usize>::new();
    for row in answers.iter().flatten().flat_map(|answer| &answer.rows).filter(|row| row.message.is_some()) {
        *counts.entry(row.id).or_default() += 1;
    }
    counts.into_iter().filter(|(_, count)| *count <= rows_max).map(|(id, _)| id).collect()
}

fn vouchers(answers: &[Option<Answer>]) -> BTreeMap<MessageId, Replicas> {
    let mut vouchers = BTreeMap::<MessageId, Replicas>::new();
    for (replica, answer) in answers.iter().enumerate() {
        for id in answer.iter().flat_map(|answer| &answer.vouched) {
            *vouchers.entry(*id).or_default() |= 1 << replica;
        }
    }
    vouchers
}
