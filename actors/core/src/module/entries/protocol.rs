//! The commands and replies of an actor module, and how the replies of several replicas become one.
//!
//! A reply of an actor cannot be joined with another one. So one replica handles a read, and each adds a digest of the
//! key's entries. If the digests differ, the caller lists the entries, sends all replicas those that differ, and asks
//! again. A replica that was compared and has these entries then has every acknowledged write.

use super::stored::Entry;
use super::{EntryModule, OfEntries, Stored};
use crate::clock::hybrid::HybridTime;
use crate::ids::Partition;
use crate::module::call_id::CallId;
use crate::module::freshness::Freshness;
use crate::module::outbox::{Job, JobCommand, JobName};
use crate::module::vnode::Resolution;
use crate::wire::Wire;
use crate::wire::blob::Blob;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The most that entries are dated back: the default time limit of a call.
pub(super) const DATED_BACK_MS_MAX: u64 = 10_000;

/// Which replicas handle a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Mode {
    /// Each of them. A replica may get the message after a later one.
    All,
    /// One, which sends the changed entries to the others.
    First,
    /// One or more of a read quorum. The message changes nothing.
    Read,
    /// None: only the digest is wanted.
    Digest,
    /// One, for all keys that hash to this partition. The message changes nothing.
    Group(Partition),
}

/// A message for an actor.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CallHead {
    /// The routing key; empty for a group.
    pub key: Blob,
    /// The name of the message.
    pub name: String,
    /// The encoded message.
    pub body: Blob,
    /// Which replicas handle it.
    pub mode: Mode,
    /// The id that the actor sees.
    pub id: CallId,
    /// Orders what the call writes. Unlike the id it is new in each attempt of a job.
    pub version: CallId,
    /// The same for entries. See [`Self::order_after`].
    pub entries_version: CallId,
    /// The time that the actor sees.
    pub now_ms: u64,
    /// See [`crate::module::outbox::Delivery`].
    pub timer: Option<(JobName, CallId)>,
    /// The stored keys of entries that a replica must have, each with its least version.
    pub needs: Vec<(Blob, CallId)>,
    /// The replicas whose entries were compared for this call.
    pub compared: Vec<Partition>,
    /// Until when the first replica may handle it.
    pub fresh: Freshness,
}

impl CallHead {
    /// A call that begins now.
    pub fn new(key: &[u8], (name, body): (String, Blob), mode: Mode, id: CallId, now_ms: u64) -> Self {
        let (needs, compared, fresh) = Default::default();
        Self {
            key: key.into(),
            name,
            body,
            mode,
            id,
            version: id,
            entries_version: id,
            now_ms,
            timer: None,
            needs,
            compared,
            fresh,
        }
    }

    /// Lets a message to all partitions leave out the entries that cannot be read. Such a message compares no replicas,
    /// so that field says it, and earlier releases can still decode the call.
    #[doc(hidden)]
    pub fn skip_unreadable(&mut self) {
        if let Mode::Group(group) = self.mode {
            self.compared = vec![group];
        }
    }

    /// See [`Self::skip_unreadable`].
    #[doc(hidden)]
    pub fn skips_unreadable(&self) -> bool {
        matches!(self.mode, Mode::Group(_)) && !self.compared.is_empty()
    }

    /// Has the first replica handle the call only if its entries have this digest. It is sent as the need for an entry
    /// that cannot exist, so an earlier release answers that the replicas differ.
    #[doc(hidden)]
    pub fn expect_digest(&mut self, digest: u64) {
        self.needs = vec![(Blob::default(), CallId::of_digest(digest))];
    }

    /// Removes what [`Self::expect_digest`] has set, and returns it.
    #[doc(hidden)]
    pub fn take_expected_digest(&mut self) -> Option<u64> {
        self.needs.pop_if(|(stored_key, _)| stored_key.is_empty()).map(|(_, need)| need.as_digest())
    }

    /// Moves a call behind a change of its key that [`Self::order_after`] has not been told of.
    #[doc(hidden)]
    pub fn keep_after(&mut self, latest: HybridTime) {
        let after = |id: CallId| id.at(id.time().max(latest.successor()));
        (self.version, self.entries_version) = (after(self.version), after(self.entries_version));
    }

    /// Orders a call to the first replica, which begins `now`, after the `latest` change of its key. Its entries are
    /// dated back as far as that allows: a message to all replicas that is under way, and that it does not see, stays.
    pub fn order_after(&mut self, latest: HybridTime, now: CallId) {
        let earliest = HybridTime::at_ms(now.time().milliseconds().saturating_sub(DATED_BACK_MS_MAX));
        (self.version, self.entries_version) = (now, now.at(earliest.max(latest.successor())));
    }
}

/// How a replica has handled a message.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Handled {
    /// The encoded reply of the actor; empty if it was not asked.
    Done(Blob),
    /// The replicas have different entries, or may have by now. Nothing was changed.
    Differs,
    /// The call can never succeed, for this reason. Nothing was changed.
    Wrong(String),
    /// The actor has not replied. Earlier releases keep what it has changed.
    Unknown,
}

/// The reply of a replica to a message.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
#[non_exhaustive]
pub struct Answer<M> {
    /// The replica.
    pub partition: Partition,
    /// Whether it has all data.
    pub is_complete: bool,
    /// The result.
    pub handled: Handled,
    /// The digest of the key's entries, for reads. For a degraded read of a whole partition, the number of its keys.
    pub digest: u64,
    /// The time of the last change of the key, for reads.
    pub latest: HybridTime,
    /// What the call would have written here if there were no later version, now with a version after that one. If the
    /// caller still waits, the other version may be of an earlier call with a faster clock, so it writes these.
    pub overtaken: Vec<Stored<M>>,
}

impl<M> Answer<M> {
    /// An answer without a digest.
    pub fn new(partition: Partition, handled: Handled) -> Self {
        let (digest, latest, overtaken) = Default::default();
        Self { partition, is_complete: false, handled, digest, latest, overtaken }
    }
}

impl<M> Answer<M> {
    /// Whether this may be the answer to a digest read. A reply of the type `()` looks the same.
    fn lacks_reply(&self) -> bool {
        matches!(&self.handled, Handled::Done(reply) if reply.is_empty())
    }
}

impl<M> Clone for Answer<M> {
    fn clone(&self) -> Self {
        Self { handled: self.handled.clone(), overtaken: self.overtaken.clone(), ..*self }
    }
}

/// Entries of one key, from one replica or joined from several.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Page {
    /// The replicas that have answered.
    pub partitions: Vec<Partition>,
    /// The entries that all of them have.
    pub entries: Vec<Entry>,
    /// The joined entries that some of them lack.
    pub differing: Vec<Entry>,
    /// The stored key after which the next page begins.
    pub end: Option<Blob>,
}

impl Page {
    /// An empty page of a replica.
    pub fn of(partition: Partition) -> Self {
        Self { partitions: vec![partition], entries: Vec::new(), differing: Vec::new(), end: None }
    }
}

/// What is asked of the vnode of an actor module.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
#[non_exhaustive]
pub enum EntriesCommand<M> {
    /// Has the actor handle a message.
    Call(Box<CallHead>),
    /// Stores what the actor has changed, and replies.
    Commit {
        /// Jobs, then entries: a replica that has the entries of a call also has its jobs.
        items: Vec<Stored<M>>,
        /// The stored keys of entries that the actor has to get again.
        restore: Vec<Blob>,
        /// The mode of the call.
        mode: Mode,
        /// Whether another actor has made the changes than the one that the vnode has now.
        is_forwarded: bool,
        /// The reply.
        answer: Answer<M>,
    },
    /// Reads a page of the entries of a key.
    List {
        /// The routing key.
        key: Blob,
        /// See [`Page::end`].
        after: Option<Blob>,
    },
    /// Claims or reads a job.
    Job(JobCommand),
    /// Looks for removals that can be forgotten, after this stored key.
    Sweep(Option<Blob>),
    /// Forgets them.
    Forget {
        /// Their stored keys.
        keys: Vec<Blob>,
        /// Where the next step begins.
        after: Option<Blob>,
        /// When the first of the others is due.
        next_ms: u64,
    },
    /// The actor has ended for this reason. The vnode ends as after a panic of its own, and is started again.
    Panicked(String),
}

impl<M> EntriesCommand<M> {
    /// The commit of a call that has changed nothing.
    pub fn reply(answer: Answer<M>) -> Self {
        Self::Commit { items: Vec::new(), restore: Vec::new(), mode: Mode::Read, is_forwarded: false, answer }
    }
}

impl<M> Clone for EntriesCommand<M> {
    fn clone(&self) -> Self {
        match self {
            Self::Call(call) => Self::Call(call.clone()),
            Self::Commit { items, restore, mode, is_forwarded, answer } => {
                let items = items.clone();
                let restore = restore.clone();
                let answer = answer.clone();
                Self::Commit { items, restore, mode: *mode, is_forwarded: *is_forwarded, answer }
            }
            Self::List { key, after } => Self::List { key: key.clone(), after: after.clone() },
            Self::Job(command) => Self::Job(command.clone()),
            Self::Sweep(after) => Self::Sweep(after.clone()),
            Self::Forget { keys, after, next_ms } => {
                Self::Forget { keys: keys.clone(), after: after.clone(), next_ms: *next_ms }
            }
            Self::Panicked(text) => Self::Panicked(text.clone()),
        }
    }
}

/// The reply to an [`EntriesCommand`].
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
#[non_exhaustive]
pub enum EntriesReply<M> {
    /// To a call.
    Answer(Answer<M>),
    /// To `List`.
    Page(Page),
    /// To `Job`.
    Job(Option<Box<Job>>),
}

impl<M> Clone for EntriesReply<M> {
    fn clone(&self) -> Self {
        match self {
            Self::Answer(answer) => Self::Answer(answer.clone()),
            Self::Page(page) => Self::Page(page.clone()),
            Self::Job(job) => Self::Job(job.clone()),
        }
    }
}

impl<M: EntryModule> Wire for EntriesCommand<M> {}
impl<M: EntryModule> Wire for EntriesReply<M> {}

/// After a comparison any of the replicas may be the one whose reply counts, so then all of them handle the read.
fn has_digest_read(call: &CallHead) -> bool {
    call.mode == Mode::Read && call.compared.is_empty()
}

pub(super) fn digest_read<M>(command: &EntriesCommand<M>) -> Option<EntriesCommand<M>> {
    let EntriesCommand::Call(call) = command else { return None };
    let digest = || CallHead::new(&call.key, Default::default(), Mode::Digest, call.id, call.now_ms);
    has_digest_read(call).then(|| EntriesCommand::Call(Box::new(digest())))
}

/// The replica that is to handle a read, if those that have answered have only sent digests.
pub(super) fn needs_full_read<M>(replies: &[EntriesReply<M>]) -> Vec<usize> {
    let lacks_reply = |reply: &EntriesReply<M>| matches!(reply, EntriesReply::Answer(it) if it.lacks_reply());
    Vec::from_iter(replies.iter().all(lacks_reply).then_some(0))
}

pub(super) fn resolve<M: EntryModule>(
    command: &EntriesCommand<M>,
    replies: &[EntriesReply<M>],
) -> Option<Resolution<OfEntries<M>>> {
    let mut answers = Vec::new();
    let mut pages = Vec::new();
    let mut jobs = Vec::new();
    for reply in replies {
        match reply {
            EntriesReply::Answer(answer) => answers.push(answer),
            EntriesReply::Page(page) => pages.push(page),
            EntriesReply::Job(job) => jobs.push(job.as_deref()),
        }
    }

    let mut repairs = Vec::new();
    let reply = match command {
        EntriesCommand::Call(call) => EntriesReply::Answer(choose(call, &answers)?),
        EntriesCommand::List { .. } => EntriesReply::Page(compare::<M>(&pages)),
        _ => {
            let latest = jobs.iter().max().copied()?;
            let lacking = (0..jobs.len()).filter(|replica| jobs[*replica] != latest);
            repairs.extend(lacking.filter_map(|replica| Some((replica, Stored::of_job(latest?.clone())))));
            EntriesReply::Job(latest.cloned().map(Box::new))
        }
    };
    Some(Resolution { reply, repairs })
}

/// The answer of a replica that has every acknowledged write, or one that says that the replicas differ.
fn choose<M>(call: &CallHead, answers: &[&Answer<M>]) -> Option<Answer<M>> {
    let first = *answers.first()?;
    let is_usable = |answer: &&Answer<M>| answer.handled != Handled::Differs;
    let mut usable = answers.iter().copied().filter(is_usable);

    let chosen = if matches!(call.mode, Mode::Group(_)) {
        usable.max_by_key(|answer| (answer.is_complete, answer.digest))
    } else if answers.iter().all(|answer| is_usable(answer) && answer.digest == first.digest) {
        usable.find(|answer| !answer.lacks_reply()).or(Some(first))
    } else {
        // An incomplete replica may be on another node than the one that was compared for its partition.
        let is_any_complete = answers.iter().any(|answer| answer.is_complete);
        usable
            .find(|answer| call.compared.contains(&answer.partition) && answer.is_complete == is_any_complete)
    };

    let latest = answers.iter().map(|answer| answer.latest).max()?;
    let chosen = chosen.cloned().unwrap_or_else(|| Answer {
        is_complete: first.is_complete,
        ..Answer::new(first.partition, Handled::Differs)
    });
    Some(Answer { latest, ..chosen })
}

/// Joins pages up to the end of the shortest one.
fn compare<M: EntryModule>(pages: &[&Page]) -> Page {
    let end = pages.iter().filter_map(|page| page.end.clone()).min();

    // For each entry: the join, and the number of pages that agree on it.
    let mut joined: BTreeMap<Vec<u8>, (Entry, usize)> = BTreeMap::new();
    for page in pages {
        let all =
            page.entries.iter().map(|entry| (entry, 1)).chain(page.differing.iter().map(|entry| (entry, 0)));
        for (entry, agrees) in all {
            let key = entry.stored_key();
            if end.as_ref().is_some_and(|end| *key > **end) {
                continue;
            }
            let next = match joined.remove(&key) {
                Some((before, count)) if before == *entry => (before, count + agrees),
                Some((before, _)) => (before.join::<M>(entry.clone()), 0),
                None => (entry.clone(), agrees),
            };
            joined.insert(key, next);
        }
    }

    let partitions = pages.iter().flat_map(|page| page.partitions.iter().copied()).collect();
    let mut page = Page { partitions, entries: Vec::new(), differing: Vec::new(), end };
    for (entry, count) in joined.into_values() {
        if count == pages.len() { &mut page.entries } else { &mut page.differing }.push(entry);
    }
    page
}
