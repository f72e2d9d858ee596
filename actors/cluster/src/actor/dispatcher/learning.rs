//! Gives an actor the entries of its vnode. An entry that cannot be decoded stays in the vnode as it is, and calls for
//! its key are refused: the actor would take it for absent, and replace it.

use super::{Dispatcher, decode_id};
use crate::actor::encoding;
use crate::actor::{ActorModule, Entries};
use ringwork_core::internal::advice::PROGRAM;
use ringwork_core::internal::quarantine::shown_key;
use ringwork_core::module::entries::{Entry, EntryUpdate, Mode};
use ringwork_core::module::item::{prefix_of, type_name};
use ringwork_core::ring::KeyHash;
use ringwork_core::wire::blob::Blob;
use std::sync::atomic::Ordering;

impl<A: ActorModule> Dispatcher<A> {
    pub(super) fn take_news(&self, news: Vec<EntryUpdate>, actor: &mut A) {
        for news in news {
            // A change without a call has to be checked first, or the actor would lose a part of it and not be told.
            if let EntryUpdate::Entry(entry) = &news
                && !self.is_being_restored(entry.key())
                && let key = String::from_utf8_lossy(entry.key())
                && self.inbox.take_if_changed(&key)
            {
                self.check_change(&key, actor);
            }

            // It could replace a change of an open call, whose other changes would then be stored without it.
            if let EntryUpdate::Entry(entry) = &news
                && !self.holds.borrow().is_empty()
                && let key = Blob::from(entry.key())
                && self.is_held(&key, actor)
                && let Some(hold) = self.holds.borrow_mut().get_mut(&key)
            {
                hold.news.push(news);
                continue;
            }

            self.inbox.news_waiting.fetch_sub(1, Ordering::Relaxed);
            match news {
                EntryUpdate::Entry(entry) => self.learn(actor, entry),
                EntryUpdate::Forgotten(removal) => self.versions.borrow_mut().forget(&removal),
                _ => {}
            }
        }
    }

    /// Gives the actor an entry or a removal, unless it has something later.
    pub(in crate::actor) fn learn(&self, actor: &mut A, news: Entry) {
        let key = String::from_utf8_lossy(news.key()).into_owned();
        let id = decode_id::<A>(news.id());
        let current = || {
            encoding::comparable::<A>(&actor.entries().entry_of(&key, id.as_ref().ok()?)?)
                .ok()
                .map(Blob::from)
        };
        let Some(entry) = self.versions.borrow().join(news, current) else { return };

        let value = entry.value().map(|value| encoding::decode::<A>(value));
        let decoded = id.and_then(|id| Ok((id, value.transpose()?)));
        self.note_unreadable(&entry, decoded.as_ref().err());
        if self.restoring.get() > 0 {
            self.undone.borrow_mut().remove(&Blob::from(entry.stored_key()));
        }

        // What counts later is how this release encodes the value: the entry may have fields of another one.
        let encoded = match decoded {
            Ok((id, Some(value))) => {
                let encoded = encoding::comparable::<A>(&value).ok();
                actor.entries().put_entry(&key, id, value);
                encoded
            }
            Ok((id, None)) => {
                actor.entries().drop_entry(&key, &id);
                None
            }
            Err(_) => {
                decode_id::<A>(entry.id()).iter().for_each(|id| actor.entries().drop_entry(&key, id));
                None
            }
        };
        self.versions.borrow_mut().got(&entry, encoded.as_deref());
    }

    /// Records why an entry cannot be read, or that it can.
    fn note_unreadable(&self, entry: &Entry, why: Option<&String>) {
        let mut unreadable = self.unreadable.borrow_mut();
        let count = &self.node().modules.entries_unreadable;
        let name = || (entry.key().into(), entry.id().into());
        if !unreadable.is_empty() && unreadable.remove(&name()).is_some() {
            count.fetch_sub(1, Ordering::Relaxed);
        }

        if let Some(why) = why.filter(|_| entry.value().is_some()) {
            let key = &*String::from_utf8_lossy(entry.key());
            tracing::error!(
                service = A::SERVICE,
                key,
                why,
                "an entry cannot be read; calls for its key fail"
            );
            unreadable.insert(name(), why.clone());
            count.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// The error for a call that is about an entry which cannot be read.
    pub(super) fn why_unreadable(&self, key: &Blob, mode: Mode) -> Option<String> {
        if self.restoring.get() == 0
            && !self.undone.borrow().is_empty()
            && (matches!(mode, Mode::Group(_)) || self.is_being_restored(key))
        {
            return Some("the partition has moved before the actor has got its entries back".to_owned());
        }

        let unreadable = Some(self.unreadable.borrow()).filter(|unreadable| !unreadable.is_empty())?;
        let ((key, _), why) = if let Mode::Group(group) = mode {
            let size = self.node().ring.load().size();
            unreadable.iter().find(|((of, _), _)| size.partition_of(&KeyHash::of(A::SERVICE, of)) == group)?
        } else {
            unreadable.range((key.clone(), Blob::default())..).next().filter(|((of, _), _)| of == key)?
        };
        Some(format!(
            "a stored entry of {} with the key {} cannot be read as {}: {why}. Deploy a version that reads it. \
             If no version is to read it again, '{PROGRAM} modules remove-unreadable' removes it",
            A::SERVICE,
            shown_key(key),
            type_name::<A::Entry>()
        ))
    }

    fn is_being_restored(&self, key: &[u8]) -> bool {
        let undone = self.undone.borrow();
        let is_of_key =
            |prefix: Blob| undone.range(&prefix..).next().is_some_and(|next| next.starts_with(&prefix));
        !undone.is_empty() && is_of_key(prefix_of(key).into())
    }

    /// A commit that restores entries has run. If some are still missing after the last one, the actor is restarted.
    /// A dismissed actor gets no entries any more, and only their keys fail: it still has to end in order.
    pub(super) fn restored(&self) {
        self.restoring.set(self.restoring.get() - 1);
        let is_dismissed = self.inbox.run.is_dismissed.load(Ordering::Relaxed);
        if self.restoring.get() == 0 && !self.undone.borrow().is_empty() && !is_dismissed {
            std::panic::resume_unwind(Box::new("the changes of a call could not be undone"));
        }
    }
}
