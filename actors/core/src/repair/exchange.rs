//! The comparison of one group's trees at two vnodes and the repair of differences, from the view of the side that
//! began. This module decides what is asked next of which side, and when and why the exchange ends. It does not know
//! how questions are sent. Both sides are asked in the same way, including the vnode on the same node.
//!
//! The roots are compared first, and if they differ the levels below, down to the leaves. That ends the first pass. The
//! second pass, a moment later, compares only the leaves that differed, because a write may have reached only one
//! replica at the time. The items of leaves that differ again are listed on both sides, page by page in key order, and
//! the two lists are compared. What a side lacks, or has in another state, is sent to it and merged. Items that are
//! sent twice, late, or after a newer write do no harm.
//!
//! Every question has a deadline and is asked a limited number of times. Every answer is validated before it is used.

use super::listing::{Entry, Page, Picked, Through, Wanted};
use super::tree::{Digest, FAN_OUT, LEAF_LEVEL, Root, children_of, width_of};
use crate::ids::Partition;
use crate::limits::{REPAIR_BATCH_ITEMS_MAX, REPAIRS_EXCHANGE_MAX, STORE_KEY_BYTES_MAX};
use crate::module::fingerprint::Fingerprints;
use crate::ring::RingSize;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::fmt;

/// The time until an unanswered question is repeated.
const ANSWER_MS: u64 = 15_000;
/// How often one question is asked.
const ATTEMPTS_MAX: u32 = 3;
/// The pause between two attempts.
const PAUSE_MS: u64 = 500;
/// The time between the two passes over leaves that differ. It is longer than a write takes to reach all replicas.
pub const SETTLE_MS: u64 = 1000;

/// The side that is asked.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Side {
    /// The vnode on the node that runs the exchange.
    Mine,
    /// The other vnode.
    Theirs,
}

/// A question to one side about one group.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Question {
    /// Asks for the root of the tree.
    Root,
    /// Asks for the digests of the children of these nodes.
    Children {
        /// The level of the nodes.
        level: u8,
        /// The nodes, ascending.
        nodes: Vec<u16>,
    },
    /// Asks for a page of the list of items.
    List(Wanted),
    /// Asks for the items with these keys, as many as fit.
    Pick(Vec<Vec<u8>>),
    /// Sends items to be merged.
    Take(Vec<Vec<u8>>),
}

impl Question {
    /// Whether a question from another node is valid.
    pub fn is_valid(&self, size: RingSize) -> bool {
        match self {
            Self::Root => true,
            Self::Children { level, nodes } => {
                *level < LEAF_LEVEL
                    && nodes.is_sorted_by(|a, b| a < b)
                    && nodes.last().is_none_or(|node| *node < width_of(*level))
            }
            Self::List(wanted) => wanted.is_valid(size),
            Self::Pick(keys) => {
                keys.len() <= REPAIR_BATCH_ITEMS_MAX
                    && keys.iter().all(|key| key.len() <= STORE_KEY_BYTES_MAX)
            }
            Self::Take(items) => items.len() <= REPAIR_BATCH_ITEMS_MAX,
        }
    }

    #[doc(hidden)]
    #[deprecated(note = "use is_valid")]
    pub fn is_lawful(&self, size: RingSize) -> bool {
        self.is_valid(size)
    }
}

/// Why a side does not take part at present. This is not a failure, and it is asked again later.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum NotNow {
    /// According to the state of its node, the node does not hold the partition.
    NotHolder,
    /// The replica is incomplete.
    Incomplete,
    /// The partition is being transferred.
    Moving,
    /// The trees are being built.
    Building,
    /// The node is overloaded.
    Busy,
    /// The node is stopping.
    Stopping,
    /// Anti-entropy is turned off on that node.
    Disabled,
}

impl fmt::Display for NotNow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotHolder => "the partition is held elsewhere",
            Self::Incomplete => "the replica is not complete",
            Self::Moving => "the partition is in transfer",
            Self::Building => "the trees are being built",
            Self::Busy => "the node is busy",
            Self::Stopping => "the node stops",
            Self::Disabled => "anti-entropy is turned off there",
        })
    }
}

/// The answer of a side.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Answer {
    /// The side does not take part. Nothing was done.
    NotNow(NotNow),
    /// To [`Question::Root`].
    Root(Root),
    /// To [`Question::Children`]: the digests of all children in order.
    Children(Vec<Digest>),
    /// To [`Question::List`].
    Page(Page),
    /// To [`Question::Pick`].
    Picked(Picked),
    /// To [`Question::Take`]: the items were merged.
    Taken,
}

impl Answer {
    /// Whether this is a valid answer to the question.
    fn fits(&self, question: &Question, prints: &Fingerprints) -> bool {
        match (question, self) {
            (_, Self::NotNow(_)) | (Question::Root, Self::Root(_)) | (Question::Take(_), Self::Taken) => true,
            (Question::Children { nodes, .. }, Self::Children(digests)) => {
                digests.len() == nodes.len() * usize::from(FAN_OUT)
            }
            (Question::List(wanted), Self::Page(page)) => page.is_valid(wanted, prints),
            (Question::Pick(keys), Self::Picked(picked)) => {
                let some = picked.looked_at > 0 || keys.is_empty();
                some && picked.looked_at <= keys.len() && picked.items.len() <= picked.looked_at
            }
            _ => false,
        }
    }
}

/// The number of items that were exchanged.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Repaired {
    /// Items that the other side has merged.
    pub sent: u64,
    /// Items that this side has merged.
    pub fetched: u64,
}

impl Repaired {
    /// The sum of both.
    pub fn items(&self) -> u64 {
        self.sent.saturating_add(self.fetched)
    }
}

/// The result of an exchange.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Ending {
    /// Both replicas have the same items.
    Equal,
    /// The first pass found that these leaves differ. They must be compared again after [`SETTLE_MS`].
    Unsettled(Vec<u16>),
    /// The replicas differed, and the differences were sent.
    Repaired {
        /// The number of items.
        repaired: Repaired,
        /// There are more differences than one exchange may send.
        more: bool,
    },
    /// Leaves differed twice, but their items do not. So one of the trees does not match its items.
    TreesDiffer,
    /// A side does not take part at present.
    NotNow(Side, NotNow, Repaired),
    /// A side did not answer, or gave an invalid answer.
    GaveUp {
        /// The side.
        side: Side,
        /// The reason as text for the log.
        why: String,
        /// What was sent until then.
        repaired: Repaired,
    },
}

/// What the caller must do.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Ask a side, and return the answer with this number.
    Ask {
        /// The side.
        side: Side,
        /// The number for [`Event::Answered`].
        number: u64,
        /// The question.
        question: Question,
    },
    /// Send an [`Event::Tick`] at this time, unless there is another event before.
    WakeAt(u64),
    /// The exchange has ended.
    End(Ending),
}

/// An event for an exchange.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// Time has passed. The first tick begins the exchange.
    Tick,
    /// A side has answered.
    Answered {
        /// The number of the question.
        number: u64,
        /// The answer.
        answer: Answer,
    },
    /// A question could not be sent, or will not be answered.
    Failed {
        /// The number of the question.
        number: u64,
        /// The reason as text.
        why: String,
    },
}

/// A question that waits for its answer or for another attempt.
#[derive(Clone, Debug)]
struct OpenQuestion {
    side: Side,
    question: Question,
    number: u64,
    attempts: u32,
    /// When the attempt ends, or the next one begins if it has failed.
    due_ms: u64,
    failed: Option<String>,
    answer: Option<Answer>,
}

/// One side's list of items, as far as it is received and not yet compared.
#[derive(Clone, Debug, Default)]
struct Listing {
    entries: VecDeque<Entry>,
    through: Option<Through>,
}

impl Listing {
    fn is_over(&self) -> bool {
        self.through == Some(Through::End) && self.entries.is_empty()
    }

    fn after(&self) -> Option<Vec<u8>> {
        match &self.through {
            Some(Through::Key(key)) => Some(key.clone()),
            _ => None,
        }
    }
}

#[derive(Clone, Debug)]
enum Phase {
    Roots,
    /// Waiting for the children of these nodes.
    Levels {
        level: u8,
        nodes: Vec<u16>,
    },
    /// Waiting for pages.
    Listing,
    /// Waiting for the items that a side sends to the other.
    Picking {
        from: Side,
    },
    /// Waiting for the other side to merge them.
    Taking {
        from: Side,
        looked_at: usize,
        items: u64,
    },
    Ended,
}

/// The state machine that compares two replicas of a group and repairs their differences.
#[derive(Clone, Debug)]
pub struct Exchange {
    group: Partition,
    prints: Fingerprints,
    items_per_second: u64,
    /// For the second pass: the leaves that differed at the first.
    before: Option<Vec<u16>>,
    phase: Phase,
    open: Vec<OpenQuestion>,
    numbers: u64,
    leaves: Vec<u16>,
    mine: Listing,
    theirs: Listing,
    /// The keys of items that the other side lacks, or has in another state.
    to_send: VecDeque<Vec<u8>>,
    /// The keys of items that this side lacks, or has in another state.
    to_fetch: VecDeque<Vec<u8>>,
    differed: bool,
    /// The other replica takes no items.
    only_fetches: bool,
    has_fetched_all: bool,
    repaired: Repaired,
    /// When the next batch may be sent.
    resume_ms: u64,
}

impl Exchange {
    /// An exchange of one group that sends at most `items_per_second`. If `before` has the leaves that differed at the
    /// first pass, this is the second one. An [`Event::Tick`] begins the exchange.
    pub fn new(
        group: Partition,
        prints: Fingerprints,
        items_per_second: u64,
        before: Option<Vec<u16>>,
    ) -> Self {
        Self {
            group,
            prints,
            items_per_second: items_per_second.max(1),
            before,
            phase: Phase::Roots,
            open: Vec::new(),
            numbers: 0,
            leaves: Vec::new(),
            mine: Listing::default(),
            theirs: Listing::default(),
            to_send: VecDeque::new(),
            to_fetch: VecDeque::new(),
            differed: false,
            only_fetches: false,
            has_fetched_all: false,
            repaired: Repaired::default(),
            resume_ms: 0,
        }
    }

    /// Changes the rate limit from the next batch on.
    pub fn pace(&mut self, items_per_second: u64) {
        self.items_per_second = items_per_second.max(1);
    }

    /// What was sent so far.
    pub fn repaired(&self) -> Repaired {
        self.repaired
    }

    /// Processes an event.
    pub fn handle(&mut self, now_ms: u64, event: Event) -> Vec<Effect> {
        let mut effects = Vec::new();
        match event {
            Event::Tick => {}
            Event::Answered { number, answer } => {
                let Some(open) = self.open.iter_mut().find(|open| open.number == number) else {
                    return effects;
                };
                if !answer.fits(&open.question, &self.prints) {
                    let side = open.side;
                    let why = "it answered what it was not asked".to_owned();
                    return self.end(Ending::GaveUp { side, why, repaired: self.repaired });
                }
                let is_full =
                    answer == Answer::NotNow(NotNow::Busy) && matches!(open.question, Question::Take(_));
                match (answer, open.side) {
                    // This replica can still become complete, by fetching what it lacks.
                    (_, Side::Theirs) if is_full => {
                        self.open.clear();
                        (self.only_fetches, self.phase) = (true, Phase::Listing);
                    }
                    (_, side) if is_full => return self.end(self.without_room(side)),
                    (Answer::NotNow(why), side) => return self.end(Ending::NotNow(side, why, self.repaired)),
                    (answer, _) => open.answer = Some(answer),
                }
            }
            Event::Failed { number, why } => {
                if let Some(open) = self.open.iter_mut().find(|open| open.number == number)
                    && open.answer.is_none()
                    && open.failed.is_none()
                {
                    open.failed = Some(why);
                    open.due_ms = now_ms.saturating_add(PAUSE_MS);
                }
            }
        }

        if matches!(self.phase, Phase::Ended) {
            return effects;
        }
        if let Some(ending) = self.ask_again(now_ms, &mut effects) {
            return self.end(ending);
        }

        if self.open.iter().all(|open| open.answer.is_some())
            && now_ms >= self.resume_ms
            && let Some(ending) = self.advance(now_ms, &mut effects)
        {
            return self.end(ending);
        }

        let waits = self.open.iter().filter(|open| open.answer.is_none()).map(|open| open.due_ms).min();
        effects.push(Effect::WakeAt(waits.unwrap_or(self.resume_ms).max(now_ms)));
        effects
    }

    /// Whether the exchange has given up sending, but has fetched all that the own replica lacked.
    #[doc(hidden)]
    pub fn has_fetched_all(&self) -> bool {
        self.has_fetched_all
    }

    fn without_room(&self, side: Side) -> Ending {
        Ending::GaveUp { side, why: "it has no room for the items".to_owned(), repaired: self.repaired }
    }

    fn end(&mut self, ending: Ending) -> Vec<Effect> {
        self.phase = Phase::Ended;
        self.open.clear();
        vec![Effect::End(ending)]
    }

    /// Repeats questions that were not answered in time. Returns the result if one of them was asked too often.
    fn ask_again(&mut self, now_ms: u64, effects: &mut Vec<Effect>) -> Option<Ending> {
        let repaired = self.repaired;
        for open in self.open.iter_mut().filter(|open| open.answer.is_none() && now_ms >= open.due_ms) {
            if open.attempts >= ATTEMPTS_MAX {
                let late = || format!("no answer within {} s", ANSWER_MS / 1000);
                let why = open.failed.take().unwrap_or_else(late);
                return Some(Ending::GaveUp { side: open.side, why, repaired });
            }
            self.numbers += 1;
            open.number = self.numbers;
            open.attempts += 1;
            open.failed = None;
            open.due_ms = now_ms.saturating_add(ANSWER_MS);
            let side = open.side;
            let question = open.question.clone();
            effects.push(Effect::Ask { side, number: open.number, question });
        }
        None
    }

    fn ask(&mut self, now_ms: u64, side: Side, question: Question, effects: &mut Vec<Effect>) {
        debug_assert!(self.open.len() < 2, "each side has at most one open question");

        self.numbers += 1;
        let number = self.numbers;
        let due_ms = now_ms.saturating_add(ANSWER_MS);
        effects.push(Effect::Ask { side, number, question: question.clone() });
        self.open.push(OpenQuestion {
            side,
            question,
            number,
            attempts: 1,
            due_ms,
            failed: None,
            answer: None,
        });
    }

    fn ask_both(&mut self, now_ms: u64, question: &Question, effects: &mut Vec<Effect>) {
        for side in [Side::Mine, Side::Theirs] {
            self.ask(now_ms, side, question.clone(), effects);
        }
    }

    /// Continues after all questions were answered.
    fn advance(&mut self, now_ms: u64, effects: &mut Vec<Effect>) -> Option<Ending> {
        let answers = std::mem::take(&mut self.open);
        let of = |side| answers.iter().find(|open| open.side == side).and_then(|open| open.answer.as_ref());

        match std::mem::replace(&mut self.phase, Phase::Ended) {
            Phase::Ended => None,
            Phase::Roots => match (of(Side::Mine), of(Side::Theirs)) {
                (Some(mine), Some(theirs)) if mine == theirs => Some(Ending::Equal),
                (Some(_), Some(_)) => {
                    if let Some(before) = &self.before {
                        let mut parents: Vec<u16> = before.iter().map(|leaf| leaf / FAN_OUT).collect();
                        parents.dedup();
                        self.ask_children(now_ms, LEAF_LEVEL - 1, parents, effects);
                    } else {
                        self.ask_children(now_ms, 0, vec![0], effects);
                    }
                    None
                }
                _ => {
                    self.phase = Phase::Roots;
                    self.ask_both(now_ms, &Question::Root, effects);
                    None
                }
            },
            Phase::Levels { level, nodes } => {
                let (Some(Answer::Children(mine)), Some(Answer::Children(theirs))) =
                    (of(Side::Mine), of(Side::Theirs))
                else {
                    return Some(Ending::Equal);
                };

                let places = nodes.iter().flat_map(|node| children_of(*node));
                let differing: Vec<u16> = places
                    .zip(mine.iter().zip(theirs))
                    .filter(|(_, (mine, theirs))| mine != theirs)
                    .map(|(place, _)| place)
                    .collect();
                self.on_level_compared(now_ms, level + 1, differing, effects)
            }
            Phase::Listing => {
                for OpenQuestion { side, answer, .. } in answers {
                    let Some(Answer::Page(page)) = answer else { continue };
                    let listing = self.listing(side);
                    listing.entries.extend(page.entries);
                    listing.through = Some(page.through);
                }
                self.join();
                self.next(now_ms, effects)
            }
            Phase::Picking { from } => {
                let Some(Answer::Picked(picked)) = of(from) else { return Some(Ending::Equal) };
                let looked_at = picked.looked_at;
                let items = picked.items.len() as u64;
                self.phase = Phase::Taking { from, looked_at, items };
                if items == 0 {
                    return self.advance(now_ms, effects);
                }
                self.ask(now_ms, other(from), Question::Take(picked.items.clone()), effects);
                None
            }
            Phase::Taking { from, looked_at, items } => {
                let (keys, count) = match from {
                    Side::Mine => (&mut self.to_send, &mut self.repaired.sent),
                    Side::Theirs => (&mut self.to_fetch, &mut self.repaired.fetched),
                };
                keys.drain(..looked_at.min(keys.len()));
                *count = count.saturating_add(items);

                let takes_ms = items.saturating_mul(1000).div_ceil(self.items_per_second);
                self.resume_ms = now_ms.saturating_add(takes_ms);
                if items == 0 {
                    return self.next(now_ms, effects);
                }
                self.phase = Phase::Listing;
                None
            }
        }
    }

    fn ask_children(&mut self, now_ms: u64, level: u8, nodes: Vec<u16>, effects: &mut Vec<Effect>) {
        self.ask_both(now_ms, &Question::Children { level, nodes: nodes.clone() }, effects);
        self.phase = Phase::Levels { level, nodes };
    }

    fn on_level_compared(
        &mut self,
        now_ms: u64,
        level: u8,
        mut differing: Vec<u16>,
        effects: &mut Vec<Effect>,
    ) -> Option<Ending> {
        if let Some(before) = &self.before {
            differing.retain(|leaf| before.binary_search(leaf).is_ok());
        }
        if differing.is_empty() {
            return Some(Ending::Equal);
        }
        if level < LEAF_LEVEL {
            self.ask_children(now_ms, level, differing, effects);
        } else if self.before.is_none() {
            return Some(Ending::Unsettled(differing));
        } else {
            self.leaves = differing;
            return self.next(now_ms, effects);
        }
        None
    }

    fn listing(&mut self, side: Side) -> &mut Listing {
        match side {
            Side::Mine => &mut self.mine,
            Side::Theirs => &mut self.theirs,
        }
    }

    /// Compares the two lists as far as both have been received.
    fn join(&mut self) {
        let within = |listing: &Listing, key: &[u8]| {
            listing.through.as_ref().is_some_and(|through| through.reaches(key))
        };
        loop {
            let (mine, theirs) = (self.mine.entries.front(), self.theirs.entries.front());
            let order = match (mine, theirs) {
                (Some(mine), Some(theirs)) => mine.key.cmp(&theirs.key),
                (Some(mine), None) if within(&self.theirs, &mine.key) => std::cmp::Ordering::Less,
                (None, Some(theirs)) if within(&self.mine, &theirs.key) => std::cmp::Ordering::Greater,
                _ => return,
            };
            let ours = if order.is_le() { self.mine.entries.pop_front() } else { None };
            let others = if order.is_ge() { self.theirs.entries.pop_front() } else { None };
            if ours.as_ref().map(|entry| entry.print) == others.as_ref().map(|entry| entry.print) {
                continue;
            }
            self.differed = true;
            self.to_send.extend(ours.map(|entry| entry.key));
            self.to_fetch.extend(others.map(|entry| entry.key));
        }
    }

    /// Requests the next batch of items, or the next page if there is no full batch.
    fn next(&mut self, now_ms: u64, effects: &mut Vec<Effect>) -> Option<Ending> {
        if self.repaired.items() >= REPAIRS_EXCHANGE_MAX {
            return Some(Ending::Repaired { repaired: self.repaired, more: true });
        }

        if self.only_fetches {
            self.to_send.clear();
        }

        let over = self.mine.is_over() && self.theirs.is_over();
        let whole = if over { 1 } else { REPAIR_BATCH_ITEMS_MAX };
        for from in [Side::Mine, Side::Theirs] {
            let keys = if from == Side::Mine { &self.to_send } else { &self.to_fetch };
            if keys.len() >= whole {
                let keys = keys.iter().take(REPAIR_BATCH_ITEMS_MAX).cloned().collect();
                self.ask(now_ms, from, Question::Pick(keys), effects);
                self.phase = Phase::Picking { from };
                return None;
            }
        }

        if over && self.only_fetches {
            self.has_fetched_all = true;
            return Some(self.without_room(Side::Theirs));
        }
        if over {
            let repaired = self.repaired;
            return Some(match self.differed {
                true => Ending::Repaired { repaired, more: false },
                false => Ending::TreesDiffer,
            });
        }

        self.phase = Phase::Listing;
        for side in [Side::Mine, Side::Theirs] {
            let listing = self.listing(side);
            // Only the side that is behind is asked, while the remaining entries of the other wait.
            if listing.entries.is_empty() && listing.through != Some(Through::End) {
                let after = listing.after();
                let wanted = Wanted { group: self.group, leaves: self.leaves.clone(), after };
                self.ask(now_ms, side, Question::List(wanted), effects);
            }
        }
        None
    }
}

fn other(side: Side) -> Side {
    match side {
        Side::Mine => Side::Theirs,
        Side::Theirs => Side::Mine,
    }
}
