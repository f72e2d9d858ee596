//! The order of writes to items. The replica that runs a write may lack an earlier one, and clocks differ. So the
//! caller first reads the records that the write uses from a majority, and sends them along with a time that is later
//! than theirs. Which records a command uses is found by a *trial*: a run whose changes are dropped.
//!
//! A write that two replicas may run depends on nothing but this message, so a late run changes nothing. If the first
//! replica has newer records, it does not write, and the caller asks again for a single run.
//!
//! A write that was held up may have been overtaken at another replica. It is not run, and the caller reads again.
//!
//! The messages are commands with reserved names. Earlier releases answer that they do not know them.

use super::saved::{Records, Stamps};
use super::{Command, ItemModule, ItemsCommand, ItemsReply, OfItems, Runs, SavedItems};
use crate::clock::hybrid::{HybridTime, Stamp};
use crate::module::call_id::CallId;
use crate::module::freshness::Freshness;
use crate::module::item::record::Record;
use crate::module::item::{ItemFields, value};
use crate::module::keyspace::items::ItemsError;
use crate::module::outbox::{Delivery, JobName};
use crate::module::vnode::{Item, Resolution, Turn};
use crate::mutant::{Mutant, planted};
use crate::wire::blob::Blob;
use crate::wire::{WireError, codec};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub(super) const TRIAL: &str = "\0trial";
pub(super) const REPEATABLE: &str = "\0repeatable";
const SINGLE: &str = "\0single";

/// The most records in the reply to a trial, and their size. A list can pass any number of removed items.
const TRIAL_RECORDS_MAX: usize = 8192;
const TRIAL_BYTES_MAX: usize = 8 * 1024 * 1024;

/// What a call does.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
enum Action<I: ItemFields> {
    Command {
        name: String,
        body: Blob,
    },
    Save(I),
    /// Only as a trial, which finds the last removal of the item. The new removal then goes to all replicas directly.
    Remove(I),
    /// Joins a record unless it is in conflict with the stored one.
    Vote(Record<I>),
}

/// A write, with the records that were read for it.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub struct Prepared<I: ItemFields> {
    action: Action<I>,
    known: Records<I>,
    now_ms: u64,
    /// Until when `known` can be relied on.
    fresh: Freshness,
    /// See [`SavedItems::are_writes_ordered`].
    are_writes_ordered: bool,
    id: CallId,
    /// See [`Delivery`].
    timer: Option<(JobName, CallId)>,
}

/// The reply to a write.
#[derive(Serialize, Deserialize)]
#[non_exhaustive]
pub enum Applied {
    /// The reply of the command, or the saved item: see [`decode`].
    Done(Blob),
    /// The replica has newer records. Nothing was written.
    Outdated,
    /// The write has come too long after its read. Nothing was written.
    Stale,
    /// A field that is written only once has another value. Nothing was written.
    Conflict,
    /// The write can never succeed, for this reason. Nothing was written.
    Wrong(String),
}

/// The reply to a trial.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
struct TrialReply<I: ItemFields> {
    /// The records that were used and not known.
    news: Vec<Record<I>>,
    /// All replicas had the same ones, so the command will use no others.
    is_unanimous: bool,
    /// There were more than a reply may have.
    is_cut: bool,
}

/// What a caller knows after a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Knowledge {
    /// All records that the write uses.
    Complete,
    /// With the records that were found, the command may use further ones.
    Growing,
    /// Not all records, and another read would not help.
    Partial,
}

/// Reads the content of [`Applied::Done`].
pub fn decode<T: DeserializeOwned>(reply: &[u8]) -> Result<T, WireError> {
    value::decode(reply)
}

impl<I: ItemFields> Prepared<I> {
    fn new(action: Action<I>, now_ms: u64) -> Self {
        let (known, fresh, id) = Default::default();
        Self { action, known, now_ms, fresh, are_writes_ordered: false, id, timer: None }
    }

    /// Sets until when the reads that follow can be relied on.
    pub fn begin_reads(&mut self, fresh: Freshness) {
        self.fresh = fresh;
    }

    /// Prepares a command of the module `M`.
    pub fn command<M: ItemModule<Item = I>, C: Command<M>>(
        command: &C,
        id: CallId,
        now_ms: u64,
        are_writes_ordered: bool,
    ) -> Result<Self, WireError> {
        let action = Action::Command { name: C::NAME.to_owned(), body: value::encode_named(command)?.into() };
        Ok(Self { are_writes_ordered, id, ..Self::new(action, now_ms) })
    }

    /// Prepares a command that a job sends.
    pub(super) fn of_delivery(delivery: Delivery, now_ms: u64, are_writes_ordered: bool) -> Self {
        let Delivery { id, action, timer } = delivery;
        let action = Action::Command { name: action.name, body: action.body };
        Self { are_writes_ordered, id, timer, ..Self::new(action, now_ms) }
    }

    /// Prepares a save.
    pub fn save(item: I, now_ms: u64) -> Self {
        Self::new(Action::Save(item), now_ms)
    }

    /// Prepares a removal.
    pub fn removal(key: I::Key, id: I::Id, now_ms: u64) -> Self {
        Self::new(Action::Remove(I::with_key(key, id)), now_ms)
    }

    /// The write of a vote for a claim. It needs no read, and does not bring back an item that was removed.
    pub fn vote(record: Record<I>, asked_at: Stamp) -> Result<ItemsCommand<I>, WireError> {
        let key = record.routing_key().to_vec();
        Self::new(Action::Vote(record), 0).message(REPEATABLE, &key, asked_at)
    }

    /// The read that finds the records which the write uses.
    pub fn read(&self, key: &[u8], asked_at: Stamp) -> Result<ItemsCommand<I>, WireError> {
        match &self.action {
            Action::Save(item) => Ok(ItemsCommand::Get(item.key().into())),
            Action::Command { .. } if size_of::<I::Id>() == 0 => Ok(ItemsCommand::Get(key.into())),
            _ => self.trial(key, asked_at),
        }
    }

    /// The same as a trial, which also works if a row cannot be read.
    pub fn trial(&self, key: &[u8], asked_at: Stamp) -> Result<ItemsCommand<I>, WireError> {
        self.message(TRIAL, key, asked_at)
    }

    /// Takes in the reply to a read.
    pub fn learn(&mut self, reply: ItemsReply<I>) -> Knowledge {
        let tried = match reply {
            ItemsReply::Records(news) => Some(TrialReply { news, is_unanimous: true, is_cut: false }),
            other => TrialReply::of(&other),
        };
        let Some(tried) = tried.filter(|_| !planted(Mutant::WriteWithoutRead)) else {
            return Knowledge::Partial;
        };

        let before = self.known.len();
        join_into(&mut self.known, tried.news);
        let is_one_item = matches!(self.action, Action::Remove(_));
        match () {
            () if tried.is_cut => Knowledge::Partial,
            () if tried.is_unanimous || is_one_item || self.known.len() == before => Knowledge::Complete,
            () => Knowledge::Growing,
        }
    }

    /// The earliest time that the write may have.
    pub fn earliest(&self) -> HybridTime {
        let times = self
            .known
            .values()
            .map(|record| record.removed_at.max(record.item().map(I::written_at).unwrap_or_default()));
        times.max().unwrap_or_default().successor()
    }

    /// The write. If it `is_repeatable`, a second replica may run it, too.
    pub fn write(
        &self,
        key: &[u8],
        asked_at: Stamp,
        is_repeatable: bool,
    ) -> Result<ItemsCommand<I>, WireError> {
        debug_assert!(asked_at.time >= self.earliest(), "a write is later than what it has read");
        self.message(if is_repeatable { REPEATABLE } else { SINGLE }, key, asked_at)
    }

    fn message(&self, name: &str, key: &[u8], asked_at: Stamp) -> Result<ItemsCommand<I>, WireError> {
        let body = codec::encode(self)?.into();
        Ok(ItemsCommand::Run { key: key.into(), name: name.to_owned(), body, asked_at, is_again: false })
    }
}

impl<I: ItemFields> TrialReply<I> {
    /// The reply of one replica.
    fn new(found: impl ExactSizeIterator<Item = Record<I>>) -> Self {
        // If not all fit, old removals are left out first. They are what the other replicas most likely have.
        let mut found: Vec<_> = found.collect();
        found.sort_by_key(|record| (record.is_removed, std::cmp::Reverse(record.removed_at)));

        let count = found.len();
        let mut bytes = 0;
        let fits = |record: &Record<I>| {
            let has_room = bytes < TRIAL_BYTES_MAX;
            bytes += record.bytes_about();
            has_room
        };
        let news: Vec<_> = found.into_iter().take(TRIAL_RECORDS_MAX).take_while(fits).collect();
        Self { is_cut: news.len() < count, news, is_unanimous: true }
    }

    fn of(reply: &ItemsReply<I>) -> Option<Self> {
        let ItemsReply::Ran(body) = reply else { return None };
        codec::decode(body).ok()
    }
}

fn join_into<I: ItemFields>(all: &mut Records<I>, records: Vec<Record<I>>) {
    for record in records {
        let key = record.key();
        let joined = all.remove(&key).into_iter().fold(record, Item::join);
        all.insert(key, joined);
    }
}

fn reply<I: ItemFields>(content: &impl Serialize) -> Result<ItemsReply<I>, ItemsError> {
    Ok(ItemsReply::Ran(codec::encode(content).map_err(ItemsError::Unwritable)?.into()))
}

/// Joins the replies to a trial. Nothing is repaired: a replica may have a record that it has not named.
pub(super) fn resolve_trial<M: ItemModule>(
    replies: &[ItemsReply<M::Item>],
) -> Option<Resolution<OfItems<M>>> {
    let tried: Vec<TrialReply<M::Item>> = replies.iter().filter_map(TrialReply::of).collect();
    let is_unanimous = tried.iter().all(|one| one.is_unanimous && one.news == tried[0].news);
    let is_cut = tried.len() < replies.len() || tried.iter().any(|one| one.is_cut);

    let mut news = Records::new();
    tried.into_iter().for_each(|one| join_into(&mut news, one.news));
    let joined = TrialReply { news: news.into_values().collect(), is_unanimous, is_cut };
    Some(Resolution { reply: reply(&joined).ok()?, repairs: Vec::new() })
}

impl<M: ItemModule> OfItems<M> {
    fn vote(&mut self, record: Record<M::Item>, turn: &mut Turn<'_, Self>) -> Result<Applied, ItemsError> {
        let stored = self.get(&record.key())?;
        if stored.is_some_and(|stored| stored.conflicts(&record)) {
            return Ok(Applied::Conflict);
        }

        self.join(record.clone())?;
        turn.replicate(record).then(|| Applied::Done(Blob::default())).ok_or(ItemsError::TooMany)
    }

    /// Runs a command whose name is not one of the module's.
    pub(super) fn run_prepared(
        &mut self,
        key: &[u8],
        name: &str,
        body: &[u8],
        asked_at: Stamp,
        is_again: bool,
        turn: &mut Turn<'_, Self>,
    ) -> Result<ItemsReply<M::Item>, ItemsError> {
        if ![TRIAL, REPEATABLE, SINGLE].contains(&name) {
            return Ok(ItemsReply::NoSuchCommand);
        }
        let Prepared::<M::Item> { action, known, now_ms, fresh, are_writes_ordered, id, timer } =
            codec::decode(body).map_err(ItemsError::Command)?;
        if let Some((timer, version)) = timer.filter(|_| name != TRIAL)
            && self.job(&timer)?.is_some_and(|job| job.version() > version)
        {
            return reply(&Applied::Done(Blob::default()));
        }

        if let Action::Command { name, body } = &action {
            turn.begin_command(key, name, body).map_err(ItemsError::Quarantined)?;
        }

        let is_stale = !is_again && fresh.is_over(turn.now_ms(), body.len());
        let stamps = if name == SINGLE { Stamps::Above(asked_at.time) } else { Stamps::Repeated(asked_at) };
        let mut items = SavedItems::of(self, turn, key, stamps)?;
        items.known = known;
        items.now_ms = now_ms;
        items.is_trial = name == TRIAL;
        items.ignores_store = is_again;
        items.are_writes_ordered = are_writes_ordered;
        items.begin_call(id);

        let result = match action {
            Action::Command { name, body } => match Runs::<M>::command_named(&name) {
                Some(run) => run(&body, &mut items),
                None => return Ok(ItemsReply::NoSuchCommand),
            },
            Action::Remove(item) => {
                let last = Record::<M::Item>::removal(item.name(), self.removed_at(&item.key())?);
                return reply(&TrialReply::new([last].into_iter()));
            }
            Action::Vote(record) => return reply(&self.vote(record, turn)?),
            Action::Save(item) => {
                items.save(item).and_then(|saved| codec::encode(&saved).map_err(ItemsError::Unwritable))
            }
        };
        if items.is_trial {
            return reply(&TrialReply::new(items.news.take().into_values()));
        }

        let is_outdated =
            name == REPEATABLE && !items.news.borrow().is_empty() && !planted(Mutant::RestampLateRun);
        let result = result.and_then(|done| {
            if (is_stale || is_outdated) && items.has_written() {
                return Ok(if is_stale { Applied::Stale } else { Applied::Outdated });
            }
            items.check_conflicts().map(|()| Applied::Done(done.into()))
        });
        match result {
            Ok(done @ Applied::Done(_)) => items.commit().and_then(|()| reply(&done)),
            Ok(outdated) => reply(&outdated),
            Err(ItemsError::Conflict) => reply(&Applied::Conflict),
            Err(
                error @ (ItemsError::Unwritable(_)
                | ItemsError::Key { .. }
                | ItemsError::OtherKey { .. }
                | ItemsError::Outbox(_)
                | ItemsError::TooMany),
            ) => reply(&Applied::Wrong(error.to_string())),
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Clone, PartialEq, Debug, crate::prelude::Item)]
    struct Task {
        #[item(key)]
        queue: String,
        #[item(id)]
        number: u64,
    }

    #[test]
    fn a_cut_trial_keeps_items_and_new_removals() {
        let removal = |number| Record::<Task>::removal(("q".into(), number), HybridTime::at_ms(number));
        let waiting = Record::new(Task::with_key("q".into(), 9001), HybridTime::default());
        let found = Vec::from_iter((1..=9000).map(removal).chain([waiting.clone()]));

        let reply = TrialReply::new(found.into_iter());
        assert!(reply.is_cut && reply.news.contains(&waiting) && reply.news.contains(&removal(9000)));
    }
}
