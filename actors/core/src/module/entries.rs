//! The vnode behind an actor module. It keeps an encoded copy of the actor's entries, so that replication, handoff,
//! repair and the outbox work as for any other module. This module decides how versions of an entry are joined. The
//! runtime runs the actor, passes it what changes here ([`OfEntries::take_news`]), and commits what it has changed.
//!
//! Reading order: `stored` (entries as items), `protocol` (commands and replies), `versions` (what the actor has).

mod protocol;
mod stored;
#[cfg(test)]
mod tests;
mod versions;

pub use protocol::{Answer, CallHead, EntriesCommand, EntriesReply, Handled, Mode, Page};
pub use stored::{Entry, Stored};
pub use versions::{Change, Versions, Writer};

pub use crate::module::item::value::{decode, encode_named as encode};

use crate::ids::Partition;
use crate::knobs;
use crate::limits::SCAN_STEP_ITEMS_MAX;
use crate::module::call_id::CallId;
use crate::module::inspection::Flaw;
use crate::module::item::prefix_of;
use crate::module::item::record::ENDED_KEPT;
use crate::module::keyspace::items::{Items, ItemsError};
use crate::module::keyspace::{Keyspace, Sequence, Snapshot};
use crate::module::outbox::{Job, JobCommand, JobName, Outbox};
use crate::module::question::NoQuestion;
use crate::module::store::{Flow, KeyRange};
use crate::module::vnode::{After, Item, Merged, Outcome, Resolution, Turn, VisitItem, Vnode, service_name};
use crate::wire::blob::Blob;
use std::any::Any;
use std::ops::Bound;
use std::time::Duration;

/// How often a vnode asks whether removals can be forgotten, and the pause between two steps of such a pass.
const SWEEP_EVERY: Duration = Duration::from_secs(60);
const SWEEP_PAUSE: Duration = Duration::from_millis(100);
/// The most entries in a page, and their size.
const PAGE_ENTRIES_MAX: usize = 1000;
const PAGE_BYTES_MAX: usize = 1024 * 1024;

/// Joins two encoded values of an entry.
pub type JoinEncoded = fn(&Blob, &Blob) -> Blob;

/// What the vnode has to know of an actor module.
pub trait EntryModule: Sized + Send + Sync + Unpin + 'static {
    /// See [`Vnode::SERVICE`].
    const SERVICE: &'static str;
    /// Whether entries are kept in the node's store.
    const DURABLE: bool;
    /// How long removals and finished jobs are remembered.
    const REMOVALS_KEPT: Duration;
    /// `None` if the later value replaces the earlier one.
    const JOIN: Option<JoinEncoded>;
    /// See [`Vnode::Config`].
    type Config: Clone + Send + Sync + 'static;

    /// See [`Vnode::actors`].
    fn actors(config: &Self::Config) -> Box<dyn Any + Send + Sync>;

    /// See [`Vnode::inspect`].
    #[doc(hidden)]
    fn inspect(_: &Entry) -> Option<Flaw> {
        None
    }

    /// Whether the message with this name only removes entries.
    #[doc(hidden)]
    fn only_removes(_name: &str) -> bool {
        false
    }

    /// See [`Vnode::check_message`].
    #[doc(hidden)]
    fn check_message(_name: &str, _body: &[u8]) -> Result<(), String> {
        Ok(())
    }
}

/// An update that the vnode passes to its actor.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub enum EntryUpdate {
    /// An entry, or its removal.
    Entry(Entry),
    /// This removal is forgotten.
    Forgotten(Entry),
}

#[doc(hidden)]
#[deprecated(note = "use EntryUpdate")]
pub use EntryUpdate as News;

/// The vnode of an actor module, which stores the actor's entries and jobs.
pub struct OfEntries<M: EntryModule> {
    partition: Partition,
    items: Items<Stored<M>>,
    /// `None` while no actor runs.
    news: Option<Vec<EntryUpdate>>,
    /// The last turn that has written something. The actor's replies may depend on it.
    written: Sequence,
    /// The stable time of the last command. Removals expire by it.
    stable_ms: u64,
    /// When the first removal can be forgotten, as far as is known.
    due_ms: u64,
}

impl<M: EntryModule> OfEntries<M> {
    /// Begins or ends collecting news.
    pub fn listen(&mut self, listens: bool) {
        self.news = listens.then(Vec::new);
    }

    /// What has changed here since the last call, unless the actor itself has changed it.
    pub fn take_news(&mut self) -> Vec<EntryUpdate> {
        self.news.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Whether a timer was set again or cancelled after this version.
    pub fn is_replaced(&self, (name, version): &(JobName, CallId)) -> bool {
        self.job(name).is_ok_and(|job| job.is_some_and(|job| job.version() > *version))
    }

    fn job(&self, name: &JobName) -> Result<Option<Job>, ItemsError> {
        Ok(self.items.get(&name.stored_key())?.and_then(Stored::into_job))
    }

    fn tell(&mut self, item: &Stored<M>) {
        if let Some((news, entry)) = self.news.as_mut().zip(item.entry()) {
            news.push(EntryUpdate::Entry(entry.clone()));
        }
    }

    /// Joins an item with the stored one. Returns the result, what became of the item, and whether the two are equal.
    fn join(&mut self, item: Stored<M>) -> Result<(Stored<M>, Merged, bool), ItemsError> {
        let before = self.items.get_once(&item.key())?;
        let (after, merged, is_unmixed) = match &before {
            // Replicas that have forgotten a removal must not get it back from those that are about to.
            None if item.is_over(self.stable_ms) => return Ok((item, Merged::Absorbed, true)),
            None => (item, Merged::Changed, true),
            Some(before) => {
                let after = before.clone().join(item.clone());
                let merged = before.judge(&item, &after);
                // An actor that is still to hear of the other value would take it for the winner.
                let is_tie =
                    before.entry().zip(item.entry()).is_some_and(|(one, other)| one.ties::<M>(other));
                let is_unmixed = after == item && !is_tie;
                (after, merged, is_unmixed)
            }
        };
        if before.as_ref() == Some(&after) {
            return Ok((after, merged, is_unmixed));
        }

        self.items.replace(before.as_ref(), &after)?;
        if let Some(job) = after.job() {
            job.index(before.as_ref().and_then(Stored::job), self.items.keyspace());
        }
        self.written = self.items.keyspace().turn();
        self.due_ms = self.due_ms.min(after.due_ms().unwrap_or(u64::MAX));
        Ok((after, merged, is_unmixed))
    }

    /// Stores what the actor has changed in a call.
    fn commit(
        &mut self,
        items: Vec<Stored<M>>,
        restore: Vec<Blob>,
        mode: Mode,
        is_forwarded: bool,
        answer: &mut Answer<M>,
        turn: &mut Turn<'_, Self>,
    ) -> Result<(), ItemsError> {
        self.items.keyspace().observe(self.written);
        for key in restore {
            self.items.get_once(&key)?.inspect(|item| self.tell(item));
        }

        for mut item in items {
            if let Some(timer) = item.job().filter(|job| job.is_timer())
                && let Some(stored) = self.job(timer.name())?
                && stored.version() > timer.version()
            {
                item = Stored::of_job(timer.clone().above(stored.version()));
                if mode == Mode::All {
                    answer.overtaken.push(item);
                    continue;
                }
            }

            let (after, _, is_unmixed) = self.join(item)?;
            if !is_unmixed || is_forwarded {
                self.tell(&after);
            }
            if !turn.replicate(after) {
                return Err(ItemsError::TooMany);
            }
        }
        Ok(())
    }

    fn handle_job(
        &mut self,
        command: JobCommand,
        turn: &mut Turn<'_, Self>,
    ) -> Result<Option<Job>, ItemsError> {
        let (name, now_ms) = match command {
            JobCommand::Get(name) => return self.job(&name),
            JobCommand::Claim(name, now_ms) => (name, now_ms),
        };
        let Some(claimed) = self.job(&name)?.and_then(|job| job.claimed(now_ms)) else { return Ok(None) };

        let (after, ..) = self.join(Stored::of_job(claimed.clone()))?;
        turn.replicate(after).then_some(Some(claimed)).ok_or(ItemsError::TooMany)
    }

    /// Reads a page of the entries of a key, on the worker pool.
    fn list(&self, key: &[u8], after: Option<Blob>) -> Outcome<Self> {
        let mut range = KeyRange::prefix(&prefix_of(key));
        range.start = after.map_or(range.start, |after| Bound::Excluded(after.0));
        let mut page = Page::of(self.partition);

        Outcome::Offload(Box::new(move |snapshot| {
            let mut bytes = 0;
            Items::fold(snapshot, &range, &mut |item: Stored<M>| {
                bytes += item.bytes_about();
                page.entries.extend(item.entry().cloned());
                if page.entries.len() < knobs::bound("entries in a page", PAGE_ENTRIES_MAX)
                    && bytes < PAGE_BYTES_MAX
                {
                    return Flow::Continue(());
                }
                page.end = Some(item.key().into());
                Flow::Break(())
            })?;
            Ok(After::Reply(EntriesReply::Page(page)))
        }))
    }

    /// Finds the next items that can be forgotten, on the worker pool.
    fn sweep(&mut self, after: Option<Blob>, turn: &mut Turn<'_, Self>) -> Outcome<Self> {
        let stable_ms = self.stable_ms;
        if after.is_none() && stable_ms < self.due_ms {
            turn.later(SWEEP_EVERY, EntriesCommand::Sweep(None));
            return Outcome::Nothing;
        }
        if after.is_none() {
            self.due_ms = u64::MAX;
        }

        let start = after.map_or(Bound::Unbounded, |after| Bound::Excluded(after.0));
        Outcome::Offload(Box::new(move |snapshot| {
            let mut keys = Vec::new();
            let mut after = None;
            let mut next_ms = u64::MAX;
            let mut visited = 0;
            Items::fold(snapshot, &KeyRange { start, end: Bound::Unbounded }, &mut |item: Stored<M>| {
                match item.due_ms() {
                    Some(due_ms) if due_ms <= stable_ms => keys.push(item.key().into()),
                    due_ms => next_ms = next_ms.min(due_ms.unwrap_or(u64::MAX)),
                }
                visited += 1;
                after = (visited == SCAN_STEP_ITEMS_MAX).then(|| item.key().into());
                if after.is_none() { Flow::Continue(()) } else { Flow::Break(()) }
            })?;
            Ok(After::Command(EntriesCommand::Forget { keys, after, next_ms }))
        }))
    }

    fn forget(&mut self, key: Blob) -> Result<(), ItemsError> {
        let is_due = |item: &Stored<M>| item.due_ms().is_some_and(|due_ms| due_ms <= self.stable_ms);
        let Some(item) = self.items.get_once(&key)?.filter(is_due) else { return Ok(()) };

        self.items.forget(&item);
        if let Some((news, entry)) = self.news.as_mut().zip(item.entry()) {
            news.push(EntryUpdate::Forgotten(entry.clone()));
        }
        Ok(())
    }
}

impl<M: EntryModule> Vnode for OfEntries<M> {
    const SERVICE: &'static str = service_name(M::SERVICE);
    const FORGETS_BY_STABLE_TIME: bool = true;
    const IN_MEMORY: bool = !M::DURABLE;
    const OUTBOX: Option<Outbox<Self>> = Some(Outbox {
        command: EntriesCommand::Job,
        item: Stored::of_job,
        job_in_reply: |reply| if let EntriesReply::Job(job) = reply { job.map(|job| *job) } else { None },
        job_in_item: Stored::job,
        data_range: |key| KeyRange::prefix(&prefix_of(key)),
        deliver: None,
    });
    const IS_HAND_WRITTEN: bool = false;
    type Config = M::Config;
    type Command = EntriesCommand<M>;
    type Reply = EntriesReply<M>;
    type Item = Stored<M>;
    type Question = NoQuestion;
    type Error = ItemsError;

    fn init(partition: Partition, _: &M::Config, store: Keyspace) -> Result<Self, ItemsError> {
        let items = Items::over(store);
        Ok(Self { partition, items, news: None, written: Sequence(0), stable_ms: 0, due_ms: 0 })
    }

    fn actors(config: &M::Config) -> Option<Box<dyn Any + Send + Sync>> {
        Some(M::actors(config))
    }

    fn inspect(item: &Stored<M>) -> Option<Flaw> {
        M::inspect(item.entry()?)
    }

    fn check_message(name: &str, body: &[u8]) -> Result<(), String> {
        M::check_message(name, body)
    }

    fn started(&mut self, turn: &mut Turn<'_, Self>) -> Result<(), ItemsError> {
        self.stable_ms = turn.stable_ms();
        turn.later(SWEEP_EVERY, EntriesCommand::Sweep(None));
        Ok(())
    }

    fn starts_early(_: &M::Config) -> bool {
        true
    }

    fn forgets_deletions_after(_: &M::Config) -> Option<Duration> {
        // Without a store, a node that starts has nothing to bring back.
        M::DURABLE.then_some(M::REMOVALS_KEPT)
    }

    fn keeps_deletions_for(_: &M::Config) -> Option<Duration> {
        Some(M::REMOVALS_KEPT)
    }

    fn handle_command(
        &mut self,
        command: Self::Command,
        turn: &mut Turn<'_, Self>,
    ) -> Result<Outcome<Self>, ItemsError> {
        self.stable_ms = turn.stable_ms();

        Ok(match command {
            // Calls get here only in a sealed generation, which has no actor. If it has entries of the key, the
            // replicas have to be compared.
            EntriesCommand::Call(call) => {
                let range = if call.key.is_empty() {
                    KeyRange::all()
                } else {
                    KeyRange::prefix(&prefix_of(&call.key))
                };

                let mut outcome = Outcome::Nothing;
                self.items.scan(&range, &mut |_| {
                    outcome =
                        Outcome::Reply(EntriesReply::Answer(Answer::new(self.partition, Handled::Differs)));
                    Flow::Break(())
                })?;
                outcome
            }
            EntriesCommand::Commit { items, restore, mode, is_forwarded, mut answer } => {
                self.commit(items, restore, mode, is_forwarded, &mut answer, turn)?;
                Outcome::Reply(EntriesReply::Answer(answer))
            }
            EntriesCommand::List { key, after } => self.list(&key, after),
            EntriesCommand::Job(command) => {
                Outcome::Reply(EntriesReply::Job(self.handle_job(command, turn)?.map(Box::new)))
            }
            EntriesCommand::Sweep(after) => self.sweep(after, turn),
            EntriesCommand::Forget { keys, after, next_ms } => {
                keys.into_iter().try_for_each(|key| self.forget(key))?;
                // Passes are some minutes apart, however many removals become due.
                let earliest_ms = self.stable_ms.saturating_add(ENDED_KEPT.as_millis() as u64 / 2);
                self.due_ms = self.due_ms.min(next_ms.max(earliest_ms));
                turn.later(
                    if after.is_some() { SWEEP_PAUSE } else { SWEEP_EVERY },
                    EntriesCommand::Sweep(after),
                );
                Outcome::Nothing
            }
            EntriesCommand::Panicked(text) => std::panic::resume_unwind(Box::new(text)),
        })
    }

    fn merge(&mut self, item: Stored<M>) -> Result<Merged, ItemsError> {
        let (after, merged, _) = self.join(item)?;
        if merged == Merged::Changed {
            self.tell(&after);
        }
        Ok(merged)
    }

    fn fold(
        snapshot: &Snapshot,
        range: &KeyRange,
        visit: VisitItem<'_, Stored<M>>,
    ) -> Result<(), ItemsError> {
        Items::fold(snapshot, range, visit)
    }

    fn is_empty(&self) -> Result<bool, ItemsError> {
        self.items.is_empty()
    }

    fn delete(&mut self) -> Result<(), ItemsError> {
        self.items.clear()
    }

    fn again(command: &Self::Command) -> Option<Self::Command> {
        match command {
            // Of two claims at most one is confirmed.
            EntriesCommand::Job(_) => Some(command.clone()),
            _ => None,
        }
    }

    fn only_deletes(command: &Self::Command) -> bool {
        match command {
            EntriesCommand::Call(call) => M::only_removes(&call.name),
            EntriesCommand::Commit { items, .. } => items.iter().all(Item::is_deletion),
            _ => false,
        }
    }

    fn digest(command: &Self::Command) -> Option<Self::Command> {
        protocol::digest_read(command)
    }

    fn needs_full_read(_: &Self::Command, replies: &[Self::Reply]) -> Vec<usize> {
        protocol::needs_full_read(replies)
    }

    fn resolve(command: &Self::Command, replies: &[Self::Reply]) -> Option<Resolution<Self>> {
        protocol::resolve(command, replies)
    }
}
