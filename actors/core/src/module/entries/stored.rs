//! The items of an actor module: its entries and its jobs.

use super::EntryModule;
use super::protocol::DATED_BACK_MS_MAX;
use crate::module::call_id::CallId;
use crate::module::item::prefixed;
use crate::module::item::record::ENDED_KEPT;
use crate::module::outbox::Job;
use crate::module::recovery::{Finding, Goal, Verdict};
use crate::module::vnode::{Item, Merged};
use crate::wire::Wire;
use crate::wire::blob::Blob;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::marker::PhantomData;

/// One version of an entry, or its removal.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Entry {
    pub(super) key: Blob,
    pub(super) id: Blob,
    /// The call that has last replaced or removed the entry. Values are joined only if they have the same one.
    pub(super) replaced: CallId,
    /// The call that has last changed it, if that is not the same.
    pub(super) changed: Option<CallId>,
    pub(super) value: Option<Blob>,
}

impl Entry {
    /// The routing key.
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// The encoded id.
    pub fn id(&self) -> &[u8] {
        &self.id
    }

    /// The encoded value; `None` if the entry is removed.
    pub fn value(&self) -> Option<&Blob> {
        self.value.as_ref()
    }

    /// The last call that has written it.
    pub fn written(&self) -> CallId {
        self.changed.unwrap_or(self.replaced)
    }

    /// The key of its row.
    pub fn stored_key(&self) -> Vec<u8> {
        prefixed(&self.key, &self.id)
    }

    /// The same entry with another encoding of its value.
    #[doc(hidden)]
    pub fn map_value(self, encode: fn(Blob) -> Blob) -> Self {
        Self { value: self.value.map(encode), ..self }
    }

    /// The same entry in a version after `other`.
    pub fn after(self, other: CallId) -> Self {
        debug_assert!(self.changed.is_none(), "values that are joined have no order");
        Self { replaced: self.replaced.above(other), ..self }
    }

    /// The removal of this entry by a call, in a version after this one.
    #[doc(hidden)]
    pub fn removed_by(self, call: CallId) -> Self {
        Self { replaced: call.above(self.written()), changed: None, value: None, ..self }
    }

    /// Orders versions of an entry. A value ranks above the removal that it follows.
    pub(super) fn rank(&self) -> (CallId, bool) {
        (self.replaced, self.value.is_some())
    }

    /// Whether two replicas have given different values the same version, as changes without a call can.
    pub(super) fn ties<M: EntryModule>(&self, other: &Self) -> bool {
        M::JOIN.is_none() && self.rank() == other.rank() && self.value != other.value
    }

    /// The version after this one with the value of a backup.
    fn recovered<M: EntryModule>(&self, value: Option<&Blob>, goal: Goal) -> Self {
        // After an undelete the removal stays the last replacement, so a call at the same time is not lost.
        let written = self.written().at(goal.time_after(self.written().time()));
        let replaced = if goal.is_rollback { written } else { self.replaced };
        let changed = (M::JOIN.is_some() && value.is_some()).then_some(written);
        Self { replaced, changed, value: value.cloned(), ..self.clone() }
    }

    pub(super) fn join<M: EntryModule>(self, other: Self) -> Self {
        if self.rank() != other.rank() {
            return if self.rank() > other.rank() { self } else { other };
        }
        let value = match (M::JOIN, &self.value, &other.value) {
            (Some(join), Some(one), Some(other)) if one != other => Some(join(one, other)),
            _ => self.value.clone().max(other.value),
        };
        Self { changed: self.changed.max(other.changed), value, ..self }
    }
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
enum Content {
    Entry(Entry),
    Job(Box<Job>),
}

/// An entry or a job of the module `M`.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub struct Stored<M>(Content, #[serde(skip)] PhantomData<M>);

impl<M: EntryModule> Stored<M> {
    /// An entry as an item.
    pub fn of_entry(entry: Entry) -> Self {
        Self(Content::Entry(entry), PhantomData)
    }

    /// A job as an item.
    pub fn of_job(job: Job) -> Self {
        Self(Content::Job(Box::new(job)), PhantomData)
    }

    /// `None` for a job.
    pub fn entry(&self) -> Option<&Entry> {
        if let Content::Entry(entry) = &self.0 { Some(entry) } else { None }
    }

    /// `None` for an entry.
    pub fn job(&self) -> Option<&Job> {
        if let Content::Job(job) = &self.0 { Some(job) } else { None }
    }

    pub(super) fn into_job(self) -> Option<Job> {
        if let Content::Job(job) = self.0 { Some(*job) } else { None }
    }

    /// When it can be deleted; `None` while it is of use.
    pub(super) fn due_ms(&self) -> Option<u64> {
        let ended_ms = match &self.0 {
            Content::Entry(entry) => entry.value.is_none().then(|| entry.replaced.time().milliseconds()),
            Content::Job(job) => job.done_ms(),
        };
        let kept_ms = u64::try_from(M::REMOVALS_KEPT.saturating_add(ENDED_KEPT).as_millis());
        Some(ended_ms?.saturating_add(kept_ms.unwrap_or(u64::MAX)))
    }

    /// Whether it is about to be deleted everywhere.
    pub(super) fn is_over(&self, stable_ms: u64) -> bool {
        self.due_ms()
            .is_some_and(|due_ms| due_ms <= stable_ms.saturating_add(ENDED_KEPT.as_millis() as u64 / 2))
    }

    /// Classifies the merge of `other` into the stored `self`, whose result is `joined`.
    pub(super) fn judge(&self, other: &Self, joined: &Self) -> Merged {
        match self.job().zip(other.job()) {
            Some((stored, other)) => stored.judge(other),
            None if self == joined => Merged::Unchanged,
            None => Merged::Changed,
        }
    }
}

impl<M> Clone for Stored<M> {
    fn clone(&self) -> Self {
        Self(self.0.clone(), PhantomData)
    }
}

impl<M> PartialEq for Stored<M> {
    fn eq(&self, other: &Self) -> bool {
        self.0 == other.0
    }
}

impl<M> fmt::Debug for Stored<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<M: EntryModule> Wire for Stored<M> {}

impl<M: EntryModule> Item for Stored<M> {
    fn routing_key(&self) -> &[u8] {
        match &self.0 {
            Content::Entry(entry) => &entry.key,
            Content::Job(job) => job.name().key(),
        }
    }

    fn key(&self) -> Vec<u8> {
        match &self.0 {
            Content::Entry(entry) => entry.stored_key(),
            Content::Job(job) => job.name().stored_key(),
        }
    }

    fn bytes_about(&self) -> usize {
        match &self.0 {
            Content::Entry(entry) => {
                entry.key.len() + entry.id.len() + entry.value().map_or(0, |value| value.len())
            }
            Content::Job(job) => job.action().map_or(0, |action| action.body.len()),
        }
    }

    fn is_deletion(&self) -> bool {
        self.entry().is_some_and(|entry| entry.value.is_none())
    }

    fn recover(saved: Option<&Self>, current: Option<&Self>, goal: Goal) -> Verdict<Self> {
        if let Some(finding) = Job::finding(saved.and_then(Self::job), current.and_then(Self::job)) {
            return finding.with(None);
        }

        let [before, now] = [saved, current].map(|item| item?.entry()?.value());
        match (goal.finding(before.is_some(), now.is_some(), || before == now), current.and_then(Self::entry))
        {
            (Finding::Added, None) => Finding::Added.with(saved.cloned()),
            (finding, Some(current)) if finding.needs_write() => {
                finding.with(Some(Self::of_entry(current.recovered::<M>(before, goal))))
            }
            (finding, _) => finding.with(None),
        }
    }

    const MAY_UNDO_LATER_CHANGES: bool = M::JOIN.is_some();

    fn outliving(&self, saved: &Self) -> Option<Self> {
        let (current, saved) = self.entry().zip(saved.entry())?;
        let removal = saved.replaced;

        // Between replicas a removal wins over changes that have not seen it. That of a backup ends only older ones.
        // A change may have been dated back, so in doubt it stays.
        let latest_ms = current.changed?.time().milliseconds().saturating_add(2 * DATED_BACK_MS_MAX);
        let is_undone = current.replaced < removal && removal.time().milliseconds() <= latest_ms;
        is_undone.then(|| Self::of_entry(Entry { replaced: removal, ..current.clone() }))
    }

    fn join(self, other: Self) -> Self {
        let joined = match (self.0, other.0) {
            (Content::Entry(one), Content::Entry(other)) => Content::Entry(one.join::<M>(other)),
            (Content::Job(one), Content::Job(other)) => Content::Job(one.max(other)),
            // The two never have the same key.
            (job @ Content::Job(_), _) | (_, job) => job,
        };
        Self(joined, PhantomData)
    }
}
