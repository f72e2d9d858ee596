//! Changes that an actor makes without a call, as in an interval. Its replica may be stale, and no caller has compared
//! it with the others. So the key is locked while a majority is read, and a change that would undo a write there is
//! rolled back.

use super::Dispatcher;
use super::changes::EncodedEntry;
use crate::actor::supervision::{AfterCommit, Work};
use crate::actor::{ActorModule, Hosted, encoding};
use crate::request::{CallError, Service};
use futures_util::{StreamExt, stream};
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::knobs;
use ringwork_core::limits::TURN_ITEMS_MAX;
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::entries::{
    Answer, Change, EntriesCommand, Entry, EntryUpdate, Handled, Mode, Page, Stored, Writer,
};
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::routing::quorum::Refusal;
use ringwork_core::wire::blob::Blob;
use ringwork_platform::spawner::spawn;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

/// How many changed keys an actor checks at a time. A key that a call or a write waits for does not queue.
const CHECKS_MAX: usize = 32;

/// What a majority has of a changed key.
pub(in crate::actor) struct Check {
    key: Blob,
    begun: CallId,
    /// Empty if it has the same as the actor had.
    pages: Result<Vec<Page>, CallError>,
}

/// Why the changes of a key cannot be stored, and the entries that the actor should have had.
struct Objection {
    error: CallError,
    unseen: Vec<Entry>,
}

impl From<CallError> for Objection {
    fn from(error: CallError) -> Self {
        Self { error, unseen: Vec::new() }
    }
}

/// The changes that an actor has left behind in a key, and why one of them cannot be stored.
pub(super) struct LastChanges(Blob, (Vec<EncodedEntry>, Option<String>));

impl<A: ActorModule> Dispatcher<A> {
    pub(super) fn check_next_change(&self, actor: &mut A) {
        // What is left of them is stored after `stopped`.
        if self.is_ending.get() {
            return;
        }
        if self.checks.get() >= knobs::bound("checked keys", CHECKS_MAX) {
            return self.are_changes_queued.set(true);
        }

        if let Some(key) = self.inbox.take_changed_after(&self.last_checked.take()) {
            self.check_change(&key, actor);
            self.last_checked.set(key);
        }
    }

    /// Begins to store what the actor has changed in a key.
    pub(super) fn check_change(&self, key: &str, actor: &mut A) {
        let key = Blob::from(key.as_bytes());
        if self.is_held(&key, actor) {
            self.holds.borrow_mut().entry(key).and_modify(|hold| hold.is_changed = true);
            return;
        }
        if !self.has_changes(&key, Vec::new(), actor) {
            return;
        }

        self.hold_for_check(&key);
        self.checks.set(self.checks.get() + 1);

        let inbox = self.inbox.clone();
        let check = self.read_majority(key);
        spawn(async move { inbox.post(Work::Checked(check.await)) });
    }

    fn read_majority(&self, key: Blob) -> impl Future<Output = Check> + use<A> {
        let service = Service::new(self.inbox.place.service.clone());
        let partition = self.inbox.place.partition;
        let begun = CallId::of(self.node().stamp_above(HybridTime::default()));
        let (digest, _) = self.versions.borrow_mut().digest(&key);

        async move {
            let pages = service.list_unless_same(&key, partition, digest).await;
            Check { key, begun, pages }
        }
    }

    /// Stores or rolls back the changes of a key, including those since its check has begun.
    pub(super) fn end_check(&self, mut check: Check, actor: &mut A) {
        let key = check.key.clone();
        let text = String::from_utf8_lossy(&key).into_owned();
        self.inbox.take_if_changed(&text);

        // Writes that have arrived meanwhile are unseen, too.
        if let Some(hold) = self.holds.borrow_mut().get_mut(&key) {
            hold.is_changed = false;
            let mut page = Page::of(self.inbox.place.partition);
            page.differing.extend(hold.news.iter().filter_map(|news| match news {
                EntryUpdate::Entry(entry) => Some(entry.clone()),
                _ => None,
            }));
            if let Ok(pages) = &mut check.pages {
                pages.push(page);
            }
        }

        match self.judge(check, self.find_changes(&key, Vec::new(), actor)) {
            Ok(items) => items.chunks(TURN_ITEMS_MAX).for_each(|part| self.commit_part(part.to_vec())),
            Err(objection) => self.roll_back(text, objection, actor),
        }
        self.release(&key, actor);

        self.checks.set(self.checks.get() - 1);
        if self.are_changes_queued.take() {
            self.inbox.post(Work::Changed);
        }
    }

    /// Gives the changes their versions, unless they cannot be stored.
    fn judge(
        &self,
        Check { key, begun, pages }: Check,
        (found, wrong): (Vec<EncodedEntry>, Option<String>),
    ) -> Result<Vec<Stored<Hosted<A>>>, Objection> {
        if let Some(why) = wrong.or_else(|| self.why_unreadable(&key, Mode::First)) {
            return Err(CallError::Wrong(why).into());
        }

        // Unchecked, a value gets a version that loses against every unseen write. A tombstone with such an old version
        // could expire before it has reached the other replicas.
        let is_planted = planted(Mutant::StoreUnchecked);
        let writer = if is_planted {
            Writer::new(begun, true, false)
        } else {
            Writer::without_call(begun, pages.is_ok())
        };
        let pages = match pages {
            _ if is_planted => Vec::new(),
            Ok(pages) => pages,
            Err(error) if found.iter().any(|(_, value)| value.is_none()) => return Err(error.into()),
            Err(_) => Vec::new(),
        };

        let mut versions = self.versions.borrow_mut();
        let removals = BTreeMap::from_iter(found.iter().map(|(id, value)| (&**id, value.is_none())));
        let listed = pages.into_iter().flat_map(|page| {
            let agreed = page.entries.into_iter().map(|entry| (entry, false));
            agreed.chain(page.differing.into_iter().map(|entry| (entry, true)))
        });
        let unseen = Vec::from_iter(listed.filter_map(|(entry, is_differing)| {
            let removes = *removals.get(entry.id())?;
            versions.conflicts(&entry, is_differing, removes, writer).then_some(entry)
        }));
        if !unseen.is_empty() {
            let why = "an entry has been written that this replica had not got yet".to_owned();
            return Err(Objection { error: CallError::Refused(Refusal::Unavailable(why)), unseen });
        }

        let written = |(id, value): EncodedEntry| match versions.change((&key, &id), value, writer)? {
            Change::Written(entry) => Some(Stored::of_entry(entry.map_value(encoding::storable::<A>))),
            _ => None,
        };
        Ok(found.into_iter().filter_map(written).collect())
    }

    fn commit_part(&self, items: Vec<Stored<Hosted<A>>>) {
        let is_forwarded = self.inbox.run.is_dismissed.load(Ordering::Relaxed);
        self.inbox.place.unasked().finish(self.commit_of(items, Vec::new(), is_forwarded));
    }

    pub(super) fn commit_of(
        &self,
        items: Vec<Stored<Hosted<A>>>,
        restore: Vec<Blob>,
        is_forwarded: bool,
    ) -> EntriesCommand<Hosted<A>> {
        let answer = Answer::new(self.inbox.place.partition, Handled::Done(Blob::default()));
        EntriesCommand::Commit { items, restore, mode: Mode::First, is_forwarded, answer }
    }

    /// The actor gets its entries back, with the writes that it lacked, and is told afterwards.
    fn roll_back(&self, key: String, Objection { error, unseen }: Objection, actor: &mut A) {
        tracing::warn!(service = A::SERVICE, key, %error, "a change without a call is rolled back");

        let restore = self.take_back(key.as_bytes(), actor);
        let items = unseen.into_iter().take(TURN_ITEMS_MAX).map(Stored::of_entry).collect();

        // In this order the hook waits for the entries, and an actor that is ending waits for the hook.
        let guard = AfterCommit(self.inbox.clone(), vec![Work::RolledBack(key, error), Work::Restored]);
        self.inbox.place.unasked().with_guard(guard).finish(self.commit_of(items, restore, true));
    }

    /// Copies the changes of an actor that has stopped.
    pub(super) fn take_last_changes(&self, actor: &mut A) {
        let changes = self.inbox.take_all_changed().into_iter().filter_map(|key| {
            let key = Blob::from(key.as_bytes());
            let (found, wrong) = self.find_changes(&key, Vec::new(), actor);
            (!found.is_empty()).then_some(LastChanges(key, (found, wrong)))
        });
        self.last_changes.replace(changes.collect());
    }

    /// Stores them, and waits for a write quorum, because the node may be about to stop.
    pub(in crate::actor) async fn store_last_changes(&self) {
        let service = Service::new(self.inbox.place.service.clone());
        let store = async |LastChanges(key, found)| match self
            .judge(self.read_majority(key.clone()).await, found)
        {
            Ok(items) => {
                for part in items.chunks(TURN_ITEMS_MAX) {
                    // Without a quorum only this replica may have it, and a module in memory loses it with the node.
                    self.commit_part(part.to_vec());
                    if let Err(error) = service.key(&key).merge_all(part.to_vec()).await {
                        let key = &*String::from_utf8_lossy(&key);
                        let text =
                            "the last change of a stopped actor has reached no quorum, and may be lost";
                        tracing::warn!(service = A::SERVICE, key, %error, "{text}");
                    }
                }
            }
            Err(Objection { error, .. }) => {
                let key = &*String::from_utf8_lossy(&key);
                tracing::error!(service = A::SERVICE, key, %error, "the last change of a stopped actor is lost");
            }
        };
        stream::iter(self.last_changes.take()).for_each_concurrent(CHECKS_MAX, &store).await;
    }
}
