//! Finds what a call has changed, and has the vnode store all of it or undoes all of it. Core decides the versions of
//! entries ([`ringwork_core::module::entries::Versions`]).

use super::{Dispatcher, Open, decode_id, timers_of};
use crate::actor::call::Changes;
use crate::actor::encoding;
use crate::actor::supervision::{AfterCommit, Work};
use crate::actor::{ActorModule, Entries};
use ringwork_core::knobs;
use ringwork_core::limits::{ROUTING_KEY_BYTES_MAX, STORE_KEY_BYTES_MAX, TURN_ITEMS_MAX};
use ringwork_core::module::entries::{Change, EntriesCommand, Entry, Handled, Mode, Stored, Writer};
use ringwork_core::module::item::order::Ordered;
use ringwork_core::module::item::prefix_of;
use ringwork_core::wire::blob::Blob;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

/// The largest encoded entry.
const ENTRY_BYTES_MAX: usize = 8 * 1024 * 1024;

/// An encoded id, and the actor's encoded value.
pub(super) type EncodedEntry = (Vec<u8>, Option<Blob>);

impl<A: ActorModule> Dispatcher<A> {
    /// Has the vnode store what a call has changed, and reply.
    pub(super) fn commit(&self, open: Open<A>, handled: Handled, actor: &mut A) {
        let Open { shared, mode, mut answer, mut awaited, .. } = open;
        answer.handled = handled;
        let Some(changes) = shared.changes().take() else {
            return awaited.finish(EntriesCommand::reply(answer));
        };
        let timers = timers_of(&changes);
        let Changes { jobs, ids, .. } = changes;

        let writer = Writer::new(shared.entries_version, mode != Mode::All, !ids.is_empty());
        let (found, wrong) = self.find_changes(&shared.key, ids, actor);
        let count = found.len() + jobs.len();
        let too_many =
            || format!("a call has changed {count} entries and timers: up to {TURN_ITEMS_MAX} are allowed");
        let wrong = wrong.or_else(|| (count > TURN_ITEMS_MAX).then(too_many));
        if let Some(why) = wrong.or_else(|| self.why_unreadable(&shared.key, mode)) {
            let key = &*String::from_utf8_lossy(&shared.key);
            tracing::warn!(service = A::SERVICE, key, why, "the changes of an actor cannot be stored");
            answer.handled = Handled::Wrong(why);
        }
        // A handler without a reply may have done only a part of its work.
        if !matches!(answer.handled, Handled::Done(_)) {
            return self.undo(Open { shared, mode, answer, awaited, measurement: None }, actor);
        }

        let mut items: Vec<_> = jobs.into_values().map(Stored::of_job).collect();
        let mut restore = Vec::new();
        let follows = self.versions.borrow_mut().follows(&shared.key, writer);
        for (id, value) in found {
            match self.versions.borrow_mut().change((&shared.key, &id), value, writer) {
                Some(Change::Written(entry)) => {
                    let entry = entry.map_value(encoding::storable::<A>);
                    let later = follows.filter(|_| mode == Mode::All).map(|other| entry.clone().after(other));
                    answer.overtaken.extend(later.map(Stored::of_entry));
                    items.push(Stored::of_entry(entry));
                }
                Some(Change::Overtaken(entry)) => {
                    let entry = entry.map_value(encoding::storable::<A>);
                    restore.push(entry.stored_key().into());
                    answer.overtaken.push(Stored::of_entry(follows.into_iter().fold(entry, Entry::after)));
                }
                _ => {}
            }
        }

        let mut afterwards = Vec::new();
        if !restore.is_empty() {
            self.restoring.set(self.restoring.get() + 1);
            afterwards.push(Work::Restored);
        }
        if !timers.is_empty() {
            self.timers.borrow_mut().extend(timers.iter().cloned());
            afterwards.push(Work::TimersStored(timers.into_iter().collect()));
        }
        if !afterwards.is_empty() {
            awaited = awaited.with_guard(AfterCommit(self.inbox.clone(), afterwards));
        }

        let is_forwarded = self.inbox.run.is_dismissed.load(Ordering::Relaxed);
        awaited.finish(EntriesCommand::Commit { items, restore, mode, is_forwarded, answer });
    }

    /// Whether the actor has changes of this key that are not stored.
    pub(super) fn has_changes(&self, key: &[u8], named: Vec<Vec<u8>>, actor: &mut A) -> bool {
        let (found, wrong) = self.find_changes(key, named, actor);
        wrong.is_some()
            || found.iter().any(|(id, value)| self.versions.borrow().differs(key, id, value.as_deref()))
    }

    /// The entries with the `named` ids, and the others of the key that have changed. Of a large key the others are
    /// only read if none is named. Also returns why one of them cannot be stored.
    pub(super) fn find_changes(
        &self,
        key: &[u8],
        mut named: Vec<Vec<u8>>,
        actor: &mut A,
    ) -> (Vec<EncodedEntry>, Option<String>) {
        let text = String::from_utf8_lossy(key);
        let versions = self.versions.borrow();
        let finds_unnamed = named.is_empty() || versions.is_small(key);
        named.sort_unstable();

        let mut ids = named.clone();
        if finds_unnamed || knobs::checks_all() {
            ids.extend(
                actor.entries().entry_ids(&text).iter().map(Ordered::ordered).chain(versions.ids(key)),
            );
        }
        ids.sort_unstable();
        ids.dedup();

        let mut found = Vec::new();
        let mut wrong = None;
        let prefix_bytes = prefix_of(key).len();
        for id in ids {
            let value = decode_id::<A>(&id).and_then(|id| {
                let value =
                    actor.entries().entry_of(&text, &id).map(|value| encoding::comparable::<A>(&value));
                value.transpose()
            });
            let value = value.and_then(|value| check_sizes(key.len(), prefix_bytes + id.len(), value));
            match value {
                Ok(value) if named.binary_search(&id).is_ok() => found.push((id, value)),
                Ok(value) if !versions.differs(key, &id, value.as_deref()) => {}
                Ok(value) if finds_unnamed => found.push((id, value)),
                // A release build would miss this change, so the author has to learn of it.
                Ok(_) => {
                    wrong = Some(
                        "the handler has changed an entry that it has not named with `call.changed`"
                            .to_owned(),
                    )
                }
                Err(why) => {
                    found.push((id, None));
                    wrong = Some(why);
                }
            }
        }
        (found, wrong)
    }

    /// Takes back the changes of a call, and replies. The vnode sends the actor the entries as they were.
    fn undo(&self, Open { shared, mode, answer, awaited, .. }: Open<A>, actor: &mut A) {
        let restore = self.take_back(&shared.key, actor);
        let commit = EntriesCommand::Commit { items: Vec::new(), restore, mode, is_forwarded: false, answer };
        awaited.with_guard(AfterCommit(self.inbox.clone(), vec![Work::Restored])).finish(commit);
    }

    /// Drops the changed entries of a key. Returns those that a commit must restore, before [`Work::Restored`].
    pub(super) fn take_back(&self, key: &[u8], actor: &mut A) -> Vec<Blob> {
        let text = String::from_utf8_lossy(key);
        let mut restore = Vec::<Blob>::new();
        for (id, _) in self.find_changes(key, Vec::new(), actor).0 {
            decode_id::<A>(&id).iter().for_each(|id| actor.entries().drop_entry(&text, id));
            if self.versions.borrow().differs(key, &id, None) {
                restore.push([prefix_of(key), id].concat().into());
            }
        }

        self.undone.borrow_mut().extend(restore.iter().cloned());
        self.restoring.set(self.restoring.get() + 1);
        restore
    }

    /// Runs a part of a handler. If the message is a read and has changed an entry, that is undone, and the error is
    /// its reply. The change cannot be replicated instead, because this replica may lack earlier writes.
    pub(super) fn watched<T>(
        &self,
        key: &[u8],
        mode: Mode,
        actor: &mut A,
        run: impl FnOnce(&mut A) -> T,
    ) -> Result<T, Handled> {
        let has_changed = || {
            Handled::Wrong("a read has changed an entry; list its message as at_first or at_all".to_owned())
        };
        if matches!(mode, Mode::Group(_)) {
            return self.watch_all_keys(actor, run).ok_or_else(has_changed);
        }
        if mode != Mode::Read || !(knobs::checks_all() || self.versions.borrow().is_small(key)) {
            return Ok(run(actor));
        }
        let key = &*String::from_utf8_lossy(key);

        let before = copy_of(key, actor);
        let result = run(actor);
        let after = copy_of(key, actor);

        // Equal values can differ in their bytes, as hash maps do. Values with a NaN are never equal.
        let is_same = |((_, one), (_, other)): (&(_, A::Entry), &(_, A::Entry))| {
            one == other || encoding::comparable::<A>(one).ok() == encoding::comparable::<A>(other).ok()
        };
        if before.keys().eq(after.keys()) && before.values().zip(after.values()).all(is_same) {
            return Ok(result);
        }
        // The handler has asked for it with `vnode.changed`.
        if self.inbox.take_if_changed(key) {
            self.inbox.note_changed(key);
            return Ok(result);
        }

        after.into_values().for_each(|(id, _)| actor.entries().drop_entry(key, &id));
        before.into_values().for_each(|(id, value)| actor.entries().put_entry(key, id, value));
        Err(has_changed())
    }
}

/// The entries of a key, by their encoded ids.
fn copy_of<A: ActorModule>(key: &str, actor: &mut A) -> BTreeMap<Vec<u8>, (A::Id, A::Entry)> {
    let entries = actor.entries();
    let copy = |id: A::Id| entries.entry_of(key, &id).map(|value| (id.ordered(), (id, value)));
    entries.entry_ids(key).into_iter().filter_map(copy).collect()
}

fn check_sizes(
    key_bytes: usize,
    stored_bytes: usize,
    value: Option<Vec<u8>>,
) -> Result<Option<Blob>, String> {
    if !(1..=ROUTING_KEY_BYTES_MAX).contains(&key_bytes) || stored_bytes > STORE_KEY_BYTES_MAX {
        return Err(format!(
            "a key of {key_bytes} bytes, {stored_bytes} with the id: 1 to {ROUTING_KEY_BYTES_MAX} and up to \
             {STORE_KEY_BYTES_MAX} are allowed"
        ));
    }
    match value.as_ref().map_or(0, Vec::len) {
        0..=ENTRY_BYTES_MAX => Ok(value.map(Blob::from)),
        bytes => Err(format!("an entry of {bytes} bytes: up to {ENTRY_BYTES_MAX} are allowed")),
    }
}
