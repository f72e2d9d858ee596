//! Tells nodes which keys have changed. The leader knows nothing of their subscriptions, and notes changes only while
//! some node asks.

use super::pending::Pending;
use crate::call::wire::protocol::{Answer, Changed, EVENTS_WAIT, Fault, ReplyTo, Tick};
use crate::call::wire::requests::{AwaitChanges, Question};
use crate::store::rows::{Address, NEWEST_EVENT, RUNS, STATE};
use crate::store::view::Changes;
use ringwork_core::knobs;
use ringwork_platform::time::Moment;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

/// A node that falls further behind reads all its topics again.
const KEPT_MAX: usize = 16_384;
const WAITING_MAX: usize = 16_384;
const UNUSED_AFTER: Duration = Duration::from_secs(10);

struct Waiting {
    only: Option<Vec<u32>>,
    until: Moment,
    reply: ReplyTo,
}

fn wanted<'a>(only: Option<&[u32]>, hashes: impl Iterator<Item = &'a u32>) -> BTreeSet<u32> {
    hashes.copied().filter(|hash| only.is_none_or(|only| only.binary_search(hash).is_ok())).collect()
}

fn answer(position: Tick, hashes: Option<BTreeSet<u32>>) -> Answer {
    AwaitChanges::answer(&Changed { position, hashes: hashes.map(Vec::from_iter) })
}

#[derive(Default)]
pub(super) struct Feed {
    position: Tick,
    /// The changes just before the position.
    hashes: VecDeque<u32>,
    asked_at: Option<Moment>,
    /// The oldest one first.
    waiting: VecDeque<Waiting>,
}

impl Feed {
    pub(super) fn new(position: Tick) -> Self {
        Self { position, ..Self::default() }
    }

    pub(super) fn ask(&mut self, after: Option<Tick>, only: Option<Vec<u32>>, now: Moment, reply: ReplyTo) {
        self.asked_at = Some(now);
        let (term, count) = self.position;
        let missed = after.filter(|after| after.0 == term).and_then(|after| count.checked_sub(after.1));
        let first = missed.and_then(|missed| self.hashes.len().checked_sub(missed as usize));

        match first.map(|first| wanted(only.as_deref(), self.hashes.range(first..))) {
            _ if self.waiting.len() >= knobs::bound("waiting feeds", WAITING_MAX) => {
                reply.send(Err(Fault::Busy))
            }
            Some(hashes) if hashes.is_empty() => {
                self.waiting.push_back(Waiting { only, until: now + EVENTS_WAIT, reply })
            }
            hashes => reply.send(answer(self.position, hashes)),
        }
    }

    /// These rows are committed.
    pub(super) fn note(&mut self, changes: &Changes) {
        if self.asked_at.is_none() {
            return;
        }

        // The state has a revision of each collection, so it changes with any element. A method can also ask
        // whether a timer or a run exists.
        let rows = changes
            .keys()
            .filter(|row| matches!(row[0], STATE | NEWEST_EVENT | RUNS) || Address::is_timer(row));
        let changed = BTreeSet::from_iter(rows.filter_map(|row| Some(Address::of_row(row)?.short_hash())));

        self.position.1 += changed.len() as u64;
        self.hashes.extend(&changed);
        self.hashes.drain(..self.hashes.len().saturating_sub(knobs::bound("changes in a feed", KEPT_MAX)));

        self.waiting.retain_mut(|waiting| {
            let hashes = wanted(waiting.only.as_deref(), changed.iter());
            let goes_on = hashes.is_empty();
            if !goes_on {
                std::mem::take(&mut waiting.reply).send(answer(self.position, Some(hashes)));
            }
            goes_on
        });
    }

    /// "Nothing has changed" holds only if this replica still leads, so a majority has to confirm that.
    pub(super) fn release_expired(&mut self, now: Moment, pending: &mut Pending) {
        while let Some(waiting) = self.waiting.pop_front_if(|waiting| waiting.until <= now) {
            pending.reply(waiting.reply, answer(self.position, Some(BTreeSet::new())));
        }

        // No earlier position is valid afterwards.
        if self.asked_at.take_if(|at| *at + UNUSED_AFTER < now).is_some() {
            self.hashes = VecDeque::new();
            self.position.1 += 1;
        }
    }
}
