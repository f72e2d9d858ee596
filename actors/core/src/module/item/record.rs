//! An item as replicas keep it: with the fields that this program does not know, and with its removal. A removal is
//! later than all that it removes: what late replicas still have does not come back.

use super::ItemFields;
use super::fields::Fields;
use super::fields::LAYOUTS_FIELD;
use crate::clock::hybrid::HybridTime;
use crate::knobs;
use crate::module::horizon::Horizon;
use crate::module::outbox::Job;
use crate::module::recovery::{Finding, Goal, Verdict};
use crate::module::vnode::{Item, Merged};
use crate::mutant::{Mutant, planted};
use crate::wire::{Wire, codec};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::time::Duration;

/// How long after its end an item is kept, hidden: longer than clocks can differ, so that all replicas agree that it
/// has ended before the first one deletes it.
pub const ENDED_KEPT: Duration = Duration::from_secs(10 * 60);
/// How long a removal is kept at least.
pub const REMOVAL_KEPT: Duration = Duration::from_secs(10 * 24 * 60 * 60);

/// The only field of a record that is a job. Releases without jobs cannot read such a record, and refuse it.
const JOB_FIELD: &str = "\0job";
/// When an item got an end before that of its previous version. Earlier releases keep the field, and ignore it.
const SHORTENED_FIELD: &str = "\0shortened";
/// Marks an item that was saved after its removal. A replacement has no such mark, because it may keep the old counts.
const ANEW_FIELD: &str = "\0anew";

#[derive(Clone, PartialEq, Debug)]
enum Content<I> {
    Item(I),
    /// A job of the outbox. `removed_at` is the time of its version.
    Job(Box<Job>),
}

/// An item or a job as a replica stores it, with the time of its last removal.
#[derive(Clone, Debug)]
pub struct Record<I> {
    /// When an item of this name was last removed; 0 if never. What was written before does not count.
    pub(crate) removed_at: HybridTime,
    /// Whether it is removed, and was not written again.
    pub(crate) is_removed: bool,
    content: Content<I>,
    /// Fields of other releases of the program.
    others: Fields,
    /// Its size when it was read; 0 if it was not.
    bytes: usize,
}

impl<I: PartialEq> PartialEq for Record<I> {
    fn eq(&self, other: &Self) -> bool {
        (self.removed_at, self.is_removed) == (other.removed_at, other.is_removed)
            && self.content == other.content
            && self.others == other.others
    }
}

impl<I: ItemFields> Record<I> {
    /// An item written after the removal at `removed_at`.
    pub fn new(item: I, removed_at: HybridTime) -> Self {
        let mut others = Fields::default();
        others.put_layouts(I::layouts());
        Self { removed_at, is_removed: false, content: Content::Item(item), others, bytes: 0 }
    }

    pub(crate) fn of_job(job: Job) -> Self {
        let removed_at = job.version().time();
        let bytes = job.action().map_or(0, |action| action.body.len());
        Self {
            removed_at,
            is_removed: false,
            content: Content::Job(Box::new(job)),
            others: Fields::default(),
            bytes,
        }
    }

    /// The item, also if it is removed or has expired; `None` for a job.
    pub(crate) fn item(&self) -> Option<&I> {
        if let Content::Item(item) = &self.content { Some(item) } else { None }
    }

    pub(crate) fn job(&self) -> Option<&Job> {
        if let Content::Job(job) = &self.content { Some(job) } else { None }
    }

    /// The id of the item; `None` for a job.
    pub fn id(&self) -> Option<I::Id> {
        self.item().map(|item| item.name().1)
    }

    fn expires_ms(&self) -> u64 {
        self.item().map_or(0, I::expires_ms)
    }

    /// Whether the two are of the same life of an item, and have different values in a field that is written once.
    pub(crate) fn conflicts(&self, other: &Self) -> bool {
        self.removed_at == other.removed_at
            && self.item().zip(other.item()).is_some_and(|(one, other)| one.conflicts(other))
    }

    /// The removal of an item.
    pub fn removal(name: (I::Key, I::Id), removed_at: HybridTime) -> Self {
        // A removal has no layouts, so that any version of the program can read it.
        Self {
            is_removed: true,
            others: Fields::default(),
            ..Self::new(I::with_key(name.0, name.1), removed_at)
        }
    }

    /// The item, if there is one at that time.
    pub fn at(self, now_ms: u64) -> Option<I> {
        let is_there = self.is_there(now_ms);
        if let Content::Item(item) = self.content { is_there.then_some(item) } else { None }
    }

    fn is_there(&self, now_ms: u64) -> bool {
        !self.is_removed && !(1..=now_ms).contains(&self.expires_ms())
    }

    /// Whether there is an item at that time that nobody has a lease on.
    pub(crate) fn is_free(&self, now_ms: u64) -> bool {
        self.is_there(now_ms) && self.item().is_some_and(|item| !item.is_taken(now_ms))
    }

    /// When an item with this name was last removed.
    pub fn removed_at(&self) -> HybridTime {
        self.removed_at
    }

    /// The `removed_at` of an item that is saved after this record. An item that has expired counts as removed at that
    /// time, so that a new one does not inherit its fields and its end.
    fn removed_at_for_next(&self, now_ms: u64) -> HybridTime {
        match self.expires_ms() {
            expires_ms if (1..=now_ms).contains(&expires_ms) => {
                HybridTime::at_ms(expires_ms).max(self.removed_at.successor())
            }
            _ => self.removed_at,
        }
    }

    /// The record for an item that is saved after this one. A command that removes and saves an item replaces it.
    pub(crate) fn next_with(&self, item: I, now_ms: u64, is_same_command: impl FnOnce() -> bool) -> Self {
        let mut next = Self::new(item, self.removed_at_for_next(now_ms));
        if self.is_removed && !is_same_command() {
            next.others.put_bytes(ANEW_FIELD, Vec::new().into());
        }
        next
    }

    /// Makes this the version after one with this [`Self::due_ms`]. If it were forgotten first, a late replica could
    /// bring back that one, or what that has removed. Its end is then kept as long as a removal.
    pub(crate) fn following(mut self, due_ms: Option<u64>, now_ms: u64) -> Self {
        let is_shortened = self.due_ms().unwrap_or(u64::MAX) < due_ms.unwrap_or(u64::MAX);
        if is_shortened && self.shortened_ms().is_none() {
            self.others.put_bytes(SHORTENED_FIELD, now_ms.to_be_bytes().to_vec().into());
        }
        self
    }

    fn shortened_ms(&self) -> Option<u64> {
        self.others.bytes_of(SHORTENED_FIELD)?.first_chunk().copied().map(u64::from_be_bytes)
    }

    /// When it can be deleted; `None` while it is of use.
    pub(crate) fn due_ms(&self) -> Option<u64> {
        let removed_ms = self.is_removed.then(|| self.removed_at.milliseconds());
        let kept_ms = || knobs::removals::kept(REMOVAL_KEPT).as_millis() as u64;
        let ended_ms = match (removed_ms.or_else(|| self.job()?.done_ms()), self.expires_ms()) {
            (Some(removed_ms), _) => removed_ms.saturating_add(kept_ms()),
            (None, 0) => return None,
            (None, expires_ms) => self
                .shortened_ms()
                .map_or(expires_ms, |shortened_ms| shortened_ms.max(expires_ms).saturating_add(kept_ms())),
        };
        Some(ended_ms.saturating_add(ENDED_KEPT.as_millis() as u64))
    }

    /// The time that [`Self::due_ms`] is compared with. A record that only expires hides no older version, so it need
    /// not wait for the other replicas.
    fn clock_ms(&self, horizon: Horizon) -> u64 {
        let is_tombstone = self.is_removed || self.job().is_some() || self.shortened_ms().is_some();
        if is_tombstone { horizon.stable_ms } else { horizon.confirmed_ms }
    }

    /// Whether it can be deleted now.
    pub(crate) fn is_due(&self, horizon: Horizon) -> bool {
        self.due_ms().is_some_and(|due_ms| due_ms <= self.clock_ms(horizon))
    }

    /// Whether it is treated as if it were not there. That begins before it is deleted anywhere.
    pub(crate) fn is_over(&self, horizon: Horizon) -> bool {
        let margin_ms = ENDED_KEPT.as_millis() as u64 / 2;
        self.due_ms().is_some_and(|due_ms| due_ms <= self.clock_ms(horizon).saturating_add(margin_ms))
    }

    /// The version after this one that has the content of `saved`, or is a removal.
    fn recovered(&self, saved: Option<&Self>, goal: Goal) -> Option<Self> {
        let begins_anew = goal.is_rollback && !planted(Mutant::RollBackByJoin);
        let removed_at = if begins_anew { goal.time_after(self.removed_at) } else { self.removed_at };
        let Some(saved) = saved else { return Some(Self::removal(self.item()?.name(), removed_at)) };

        // Clients count from 0 after a removal. What a backup had stays apart from that, and is never added twice.
        let mut next = Self { removed_at, ..saved.clone() };
        next.others.take_bytes(ANEW_FIELD);
        if let Content::Item(item) = &mut next.content {
            item.move_counts(removed_at.0);
        }
        Some(next.following(self.due_ms(), goal.now_ms))
    }

    /// For an item that was removed after `saved` and written again: the version with the counts of both, unless it has
    /// them already. Its other fields stay.
    fn with_counts_of(&self, saved: &Self) -> Option<Self> {
        let fields = |item: &I| {
            let mut fields = Fields::default();
            item.put_fields(&mut fields).ok().map(|()| fields)
        };
        self.others.bytes_of(ANEW_FIELD)?;
        let (item, saved) = (self.item()?, saved.item().filter(|_| saved.removed_at < self.removed_at)?);

        // This changes exactly the fields that have counters.
        let mut moved = saved.clone();
        moved.move_counts(self.removed_at.0);
        let counters = fields(&moved)?.without(&fields(saved)?);

        let next = I::take_fields(&mut fields(item)?.joined(counters)).ok()?;
        (next != *item).then(|| Self { content: Content::Item(next), ..self.clone() })
    }

    /// Whether this has the content of `saved`, or what an undelete makes of that.
    fn has_content_of(&self, saved: &Self) -> bool {
        let unknown_fields = |record: &Self| {
            let mut fields = record.others.clone();
            fields.take_bytes(SHORTENED_FIELD);
            fields.take_bytes(LAYOUTS_FIELD);
            fields.take_bytes(ANEW_FIELD);
            fields
        };
        let is_undeleted = || {
            self.recovered(Some(saved), Goal::undelete(0))
                .is_some_and(|undeleted| undeleted.content == self.content)
        };
        unknown_fields(self) == unknown_fields(saved) && (self.content == saved.content || is_undeleted())
    }

    /// Classifies the merge of `other` into the stored `self`, whose result is `joined`.
    pub(crate) fn judge(&self, other: &Self, joined: &Self) -> Merged {
        if let Some((stored, other)) = self.job().zip(other.job()) {
            return stored.judge(other);
        }
        if other.removed_at < self.removed_at {
            return Merged::Absorbed;
        }
        if !self.is_removed && !other.is_removed && self.conflicts(other) {
            Merged::Conflicting
        } else if self == joined {
            Merged::Unchanged
        } else {
            Merged::Changed
        }
    }
}

impl<I: ItemFields> Item for Record<I> {
    fn routing_key(&self) -> &[u8] {
        match &self.content {
            Content::Item(item) => item.routing_key(),
            Content::Job(job) => job.name().key(),
        }
    }

    fn key(&self) -> Vec<u8> {
        match &self.content {
            Content::Item(item) => item.key(),
            Content::Job(job) => job.name().stored_key(),
        }
    }

    fn bytes_about(&self) -> usize {
        self.bytes
    }

    fn is_deletion(&self) -> bool {
        self.is_removed
    }

    fn recover(saved: Option<&Self>, current: Option<&Self>, goal: Goal) -> Verdict<Self> {
        if let Some(finding) = Job::finding(saved.and_then(Self::job), current.and_then(Self::job)) {
            return finding.with(None);
        }

        // For an undelete, an item that has got an earlier end was changed, not deleted.
        let saved = saved.filter(|saved| saved.is_there(goal.now_ms));
        let is_there =
            current.is_some_and(|current| current.is_there(if goal.is_rollback { goal.now_ms } else { 0 }));
        let counted = current.zip(saved).filter(|_| is_there && !goal.is_rollback);
        if let Some(next) = counted.and_then(|(current, saved)| current.with_counts_of(saved)) {
            return Finding::Changed.with(Some(next));
        }

        let is_same = || current.zip(saved).is_some_and(|(current, saved)| current.has_content_of(saved));
        match (goal.finding(saved.is_some(), is_there, is_same), current) {
            (Finding::Added, None) => Finding::Added.with(saved.cloned()),
            (finding, Some(current)) if finding.needs_write() => finding.with(current.recovered(saved, goal)),
            (finding, _) => finding.with(None),
        }
    }

    /// The later removal counts, and what was written after it.
    fn join(self, other: Self) -> Self {
        let rank = |record: &Self| (record.removed_at, !record.is_removed);
        match rank(&self).cmp(&rank(&other)) {
            std::cmp::Ordering::Less => other,
            std::cmp::Ordering::Greater => self,
            std::cmp::Ordering::Equal => Self {
                content: match (self.content, other.content) {
                    (Content::Item(one), Content::Item(other)) => Content::Item(one.join(other)),
                    (Content::Job(one), Content::Job(other)) => Content::Job(one.max(other)),
                    // The two never have the same key.
                    (job @ Content::Job(_), _) | (_, job) => job,
                },
                others: self.others.joined(other.others),
                bytes: self.bytes.max(other.bytes),
                ..self
            },
        }
    }
}

impl<I: ItemFields> Wire for Record<I> {}

impl<I: ItemFields> Serialize for Record<I> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut fields = self.others.clone();
        let put = match &self.content {
            Content::Item(item) => item.put_fields(&mut fields),
            Content::Job(job) => codec::encode(job).map(|job| fields.put_bytes(JOB_FIELD, job.into())),
        };
        put.map_err(serde::ser::Error::custom)?;
        (self.removed_at, self.is_removed, fields).serialize(serializer)
    }
}

impl<'de, I: ItemFields> Deserialize<'de> for Record<I> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (removed_at, is_removed, mut fields) = <(_, _, Fields)>::deserialize(deserializer)?;
        if let Some(job) = fields.take_bytes(JOB_FIELD) {
            return codec::decode(&job).map(Self::of_job).map_err(serde::de::Error::custom);
        }

        fields.check_layouts(I::layouts()).map_err(serde::de::Error::custom)?;
        let bytes = fields.bytes();
        let item = I::take_fields(&mut fields).map_err(serde::de::Error::custom)?;
        Ok(Self { removed_at, is_removed, content: Content::Item(item), others: fields, bytes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::ReplicaId;
    use crate::module::item::field::{Counter, Max};

    #[derive(Clone, PartialEq, Debug, ringwork_derive::Item)]
    struct Page {
        #[item(key)]
        key: String,
        views: Counter,
        largest: Max<u64>,
    }

    fn page(number: u64) -> Page {
        let mut page = Page { largest: Max(number), ..Page::with_key("k".into(), ()) };
        page.views.add(ReplicaId(1), number);
        page
    }

    #[test]
    fn deleted_counts_return_once() {
        let saved = Record::new(page(700), HybridTime(0));
        let undeleted = |current| Record::recover(Some(&saved), Some(&current), Goal::undelete(0)).write;
        let anew = Record::removal(("k".into(), ()), HybridTime(9)).next_with(page(1), 0, || false);

        let both = anew.clone().join(undeleted(anew).unwrap());
        assert_eq!(both.item().map(|page| (page.views.total(), page.largest.0)), Some((701, 1)));
        assert_eq!(undeleted(both), None);
        assert_eq!(undeleted(Record::new(page(701), HybridTime(9))), None, "it was replaced");
    }
}
