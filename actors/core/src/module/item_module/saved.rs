//! The items of one key, as a command sees and changes them. Changes are collected in memory, and stored only when
//! the command has succeeded and may write (see `prepared`).

use super::listed::{LISTED_MAX, range_of};
use super::{Command, ItemModule, OfItems};
use crate::clock::hybrid::{HybridTime, Stamp};
use crate::ids::{Boot, Dot, ReplicaId};
use crate::limits::{ROUTING_KEY_BYTES_MAX, STORE_KEY_BYTES_MAX, TURN_ITEMS_MAX};
use crate::module::call_id::CallId;
use crate::module::item::field::{Field, Latest, Plain};
use crate::module::item::fields::Fields;
use crate::module::item::record::Record;
use crate::module::item::{ItemFields, RoutingKey, stored_key};
use crate::module::keyspace::items::ItemsError;
use crate::module::outbox::{self, Effect, Outgoing, Starter};
use crate::module::store::Flow;
use crate::module::vnode::{Item, Turn};
use crate::mutant::{Mutant, planted};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

type Key<M> = <<M as ItemModule>::Item as ItemFields>::Key;
type Id<M> = <<M as ItemModule>::Item as ItemFields>::Id;

/// Records by their stored keys.
pub(super) type Records<I> = BTreeMap<Vec<u8>, Record<I>>;

/// Where the stamps of a run come from.
#[derive(Clone, Copy)]
pub(super) enum Stamps {
    /// From the replica's clock, later than this time. For a command that runs only here.
    Above(HybridTime),
    /// From the call; this is the next one. Every run of the command gets the same stamps, however late it is.
    Repeated(Stamp),
}

fn reserved_key() -> ItemsError {
    ItemsError::Outbox("keys that begin with the bytes ff ff and \"outbox\" are reserved".to_owned())
}

/// The items with one routing key at one replica, for a command.
pub struct SavedItems<'a, 'b, M: ItemModule> {
    vnode: &'a mut OfItems<M>,
    turn: &'a mut Turn<'b, OfItems<M>>,
    key: Key<M>,
    stamps: Stamps,
    pub(super) now_ms: u64,
    /// What the caller has read from a majority of the replicas.
    pub(super) known: Records<M::Item>,
    /// Whether the command sees only `known`, and not the store.
    pub(super) ignores_store: bool,
    /// Nothing of this run will be kept.
    pub(super) is_trial: bool,
    pub(super) are_writes_ordered: bool,
    /// The stored records that the command has used, if they have anything that is not in `known`.
    pub(super) news: RefCell<Records<M::Item>>,
    written: Records<M::Item>,
    starter: Starter,
}

impl<'a, 'b, M: ItemModule> SavedItems<'a, 'b, M> {
    pub(super) fn of(
        vnode: &'a mut OfItems<M>,
        turn: &'a mut Turn<'b, OfItems<M>>,
        key: &[u8],
        stamps: Stamps,
    ) -> Result<Self, ItemsError> {
        let no_key = || ItemsError::Key { routing_key: key.len(), key: key.len() };
        let key = Key::<M>::from_bytes(key).ok_or_else(no_key)?;
        let now_ms = turn.now_ms();
        let (known, news, written) = Default::default();
        Ok(Self {
            vnode,
            turn,
            key,
            stamps,
            now_ms,
            known,
            ignores_store: false,
            is_trial: false,
            are_writes_ordered: false,
            news,
            written,
            starter: Starter::new(CallId::default(), now_ms),
        })
    }

    /// Sets the id of the call, once its time is set.
    pub(super) fn begin_call(&mut self, id: CallId) {
        self.starter = Starter::new(id, self.now_ms);
    }

    /// Stores what the command has written, and has it replicated.
    pub(super) fn commit(self) -> Result<(), ItemsError> {
        // The keys of jobs sort last. Jobs are sent first, so that a replica that has the items also has them.
        let mut items = self.written;
        let jobs: Vec<_> = items.extract_if(.., |_, record| record.job().is_some()).collect();
        for (_, record) in jobs.into_iter().chain(items) {
            let (after, _) = self.vnode.join(record)?;
            if !self.turn.replicate(after) {
                return Err(ItemsError::TooMany);
            }
        }
        Ok(())
    }

    /// A run that has ignored the store must still not replace a value that is written only once.
    pub(super) fn check_conflicts(&self) -> Result<(), ItemsError> {
        for (key, record) in self.written.iter().filter(|_| self.ignores_store) {
            if let Ok(Some(stored)) = self.vnode.get(key)
                && stored.conflicts(record)
            {
                return Err(ItemsError::Conflict);
            }
        }
        Ok(())
    }

    pub(super) fn has_written(&self) -> bool {
        !self.written.is_empty()
    }

    /// The record with this stored key, as the command sees it.
    fn record(&self, key: &[u8]) -> Result<Option<Record<M::Item>>, ItemsError> {
        let needs_store = !self.ignores_store && !self.written.contains_key(key);
        // A removal that is about to be forgotten still counts: other replicas may have it a little longer.
        let stored = if needs_store { self.vnode.items.get(key)? } else { None };
        Ok(self.view(key, stored))
    }

    /// Adds what is known and written to a stored record.
    fn view(&self, key: &[u8], stored: Option<Record<M::Item>>) -> Option<Record<M::Item>> {
        if let Some(written) = self.written.get(key) {
            return Some(written.clone());
        }

        let known = self.known.get(key);
        let stored = stored.filter(|stored| known.is_none() || !stored.is_over(self.turn.horizon()));
        let joined = stored.into_iter().chain(known.cloned()).reduce(Item::join)?;
        if known != Some(&joined) {
            self.news.borrow_mut().insert(key.to_vec(), joined.clone());
        }
        Some(joined)
    }

    /// When the item was last removed. An item that cannot be read can still be removed.
    fn removed_at(&self, key: &[u8]) -> Result<HybridTime, ItemsError> {
        match self.record(key) {
            Err(ItemsError::Unreadable(_)) => self.vnode.removed_at(key),
            record => Ok(record?.map(|record| record.removed_at).unwrap_or_default()),
        }
    }

    /// Whether all members read before they write. A save by an earlier release can be lost to a replacement before it.
    #[doc(hidden)]
    pub fn are_writes_ordered(&self) -> bool {
        self.are_writes_ordered
    }

    /// The key for which the command was called.
    pub fn key(&self) -> &Key<M> {
        &self.key
    }

    /// The item with this id, `()` where items have none.
    pub fn get(&self, id: Id<M>) -> Result<Option<M::Item>, ItemsError> {
        let stored = self.record(&stored_key::<M::Item>(self.key.as_ref(), &id))?;
        Ok(stored.and_then(|record| record.at(self.now_ms())))
    }

    /// The item with this id, or an empty one.
    pub fn load(&self, id: Id<M>) -> Result<M::Item, ItemsError> {
        Ok(self.get(id.clone())?.unwrap_or_else(|| M::Item::with_key(self.key.clone(), id)))
    }

    /// Items with this key in the order of their ids: up to `most`, at most 1000, after the one with the id `after`.
    pub fn list(&self, after: Option<Id<M>>, most: usize) -> Result<Vec<M::Item>, ItemsError> {
        let after = after.map(|id| stored_key::<M::Item>(self.key.as_ref(), &id).into());
        let range = range_of::<M::Item>(self.key.as_ref(), after);
        let most = most.min(LISTED_MAX as usize);
        let mut found = Vec::new();
        let mut add = |key: &[u8], stored| {
            if found.len() < most {
                found.extend(self.view(key, stored).and_then(|record| record.at(self.now_ms)));
            }
            if found.len() < most { Flow::Continue(()) } else { Flow::Break(()) }
        };

        // The keys in memory are merged with those of the store.
        let in_memory = self.known.keys().chain(self.written.keys()).filter(|key| range.contains(key));
        let mut in_memory = in_memory.collect::<BTreeSet<_>>().into_iter().peekable();
        if !self.ignores_store {
            self.vnode.items.scan(&range, &mut |stored| {
                let key = stored.key();
                while let Some(earlier) = in_memory.next_if(|other| **other < key) {
                    add(earlier, None)?;
                }
                in_memory.next_if_eq(&&key);
                add(&key, Some(stored))
            })?;
        }
        let _ = in_memory.try_for_each(|key| add(key, None));
        Ok(found)
    }

    /// Joins an item with the stored one, stores the result, and has it replicated. Returns the result, or
    /// [`ItemsError::Conflict`] if a `Once` field has another value.
    pub fn save(&mut self, item: M::Item) -> Result<M::Item, ItemsError> {
        self.join(item, true)
    }

    /// As [`Self::save`], but of two values that conflict the join keeps one.
    pub(super) fn save_unchecked(&mut self, item: M::Item) -> Result<M::Item, ItemsError> {
        self.join(item, false)
    }

    fn join(&mut self, item: M::Item, refuses_conflict: bool) -> Result<M::Item, ItemsError> {
        let key = self.check(&item)?;
        let after = match self.record(&key)? {
            Some(before) => {
                let record = before.next_with(item, self.now_ms, || self.written.contains_key(&key));
                if refuses_conflict && before.conflicts(&record) {
                    return Err(ItemsError::Conflict);
                }
                let due_ms = before.due_ms();
                before.join(record).following(due_ms, self.now_ms)
            }
            None => Record::new(item, HybridTime::default()),
        };

        let saved = after.item().cloned().ok_or_else(reserved_key)?;
        self.write(key, after).map(|()| saved)
    }

    /// Stores an item in place of the one with its id, without a join. Of two replacements or removals the later
    /// counts.
    pub fn replace(&mut self, item: M::Item) -> Result<(), ItemsError> {
        let key = self.check(&item)?;
        let Some(removed_at) = self.time_of_removal(&key)? else { return Ok(()) };

        let mut record = Record::new(item, removed_at);
        if record.due_ms().is_some()
            && let Some(before) = self.record(&key).transpose()
        {
            // An item that cannot be read may have no end.
            record = record.following(before.ok().and_then(|before| before.due_ms()), self.now_ms);
        }
        self.write(key, record)
    }

    /// Removes the item with this id. A change that another replica makes at the same time is removed, too.
    pub fn remove(&mut self, id: Id<M>) -> Result<(), ItemsError> {
        // The removal is written even if there is no item here: a replica that cannot be reached may have one.
        let key = stored_key::<M::Item>(self.key.as_ref(), &id);
        if key.len() > STORE_KEY_BYTES_MAX || outbox::is_reserved(&key) {
            return Ok(());
        }
        match self.time_of_removal(&key)? {
            Some(removed_at) => self.write(key, Record::removal((self.key.clone(), id), removed_at)),
            None => Ok(()),
        }
    }

    /// `None` if the command is repeated, and the item was removed since.
    fn time_of_removal(&mut self, key: &[u8]) -> Result<Option<HybridTime>, ItemsError> {
        let before = self.removed_at(key)?;
        let time = self.stamp_above(before).time;
        Ok((time > before).then_some(time))
    }

    /// Returns the stored key of an item that can be saved here, and read again.
    fn check(&self, item: &M::Item) -> Result<Vec<u8>, ItemsError> {
        let key = item.key();
        let routing_key = item.routing_key();
        if !(1..=ROUTING_KEY_BYTES_MAX).contains(&routing_key.len()) || key.len() > STORE_KEY_BYTES_MAX {
            return Err(ItemsError::Key { routing_key: routing_key.len(), key: key.len() });
        }
        if outbox::is_reserved(&key) {
            return Err(reserved_key());
        }
        if routing_key != self.key.as_ref() {
            let shown = |key: &[u8]| String::from_utf8_lossy(key).into_owned();
            return Err(ItemsError::OtherKey { called: shown(self.key.as_ref()), saved: shown(routing_key) });
        }

        let mut fields = Fields::default();
        let read_back = item.put_fields(&mut fields).and_then(|()| M::Item::take_fields(&mut fields));
        read_back.map(|_| key).map_err(ItemsError::Unwritable)
    }

    fn write(&mut self, key: Vec<u8>, record: Record<M::Item>) -> Result<(), ItemsError> {
        if self.written.len() >= TURN_ITEMS_MAX && !self.written.contains_key(&key) {
            return Err(ItemsError::TooMany);
        }
        self.written.insert(key, record);
        Ok(())
    }

    /// The id of the call. A timer or message that is delivered again has the same one.
    pub fn call_id(&self) -> CallId {
        self.starter.id()
    }

    /// Runs `command` for this key after `delay`. It replaces the key's timer with the same name.
    pub fn set_timer<C: Command<M>>(
        &mut self,
        name: &str,
        delay: Duration,
        command: C,
    ) -> Result<(), ItemsError> {
        self.write_timer(name, Some((delay, M::to(&self.key, command))))
    }

    /// Cancels the key's timer with this name, if there is one.
    pub fn cancel_timer(&mut self, name: &str) -> Result<(), ItemsError> {
        self.write_timer(name, None)
    }

    fn write_timer(&mut self, name: &str, set: Option<(Duration, Outgoing)>) -> Result<(), ItemsError> {
        let name = Starter::timer_name(self.key.as_ref(), name).map_err(ItemsError::Outbox)?;
        let key = name.stored_key();
        let before = self.removed_at(&key)?;
        let stamp = self.stamp_above(before);
        if stamp.time <= before {
            return Ok(());
        }

        let timer = self.starter.timer(name, CallId::of(stamp), set).map_err(ItemsError::Outbox)?;
        self.write(key, Record::of_job(timer))
    }

    /// Sends a message to another key or module once this command is stored: `items.send(Wallets::to("ann", charge))`.
    pub fn send(&mut self, message: Outgoing) -> Result<(), ItemsError> {
        let job = self.starter.message(self.key.as_ref(), message).map_err(ItemsError::Outbox)?;
        self.write(job.name().stored_key(), Record::of_job(job))
    }

    /// Starts an effect once this command is stored.
    pub fn start<E: Effect>(&mut self, effect: E) -> Result<(), ItemsError> {
        self.send(Outgoing::effect(&effect))
    }

    /// Gives a field of an item a new value, later than its last one. When another replica may have run the command
    /// already, a newer value stays.
    pub fn set<T: Plain>(&mut self, field: &mut Latest<T>, value: T) {
        let stamp = self.stamp_above(field.written_at());
        if field.written() < Some(stamp) {
            *field = Latest::new(value, stamp);
        }
    }

    /// The cluster's clock, in milliseconds since 1970. Two nodes differ by less than a second.
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// A time that no other event in the cluster has.
    pub fn stamp(&mut self) -> Stamp {
        self.stamp_above(HybridTime::default())
    }

    fn stamp_above(&mut self, above: HybridTime) -> Stamp {
        match &mut self.stamps {
            Stamps::Repeated(_) if planted(Mutant::RestampLateRun) => self.turn.stamp_above(above),
            Stamps::Repeated(next) => {
                // The caller's node may give the following times to other calls. The boot number keeps them apart.
                let following =
                    Stamp { time: next.time.successor(), boot: Boot(next.boot.0.wrapping_add(1)), ..*next };
                std::mem::replace(next, following)
            }
            Stamps::Above(last) => {
                // The clock does not follow a time that is far ahead, but the write has to.
                let above = above.max(*last);
                let stamp = self.turn.stamp_above(above);
                *last = stamp.time.max(above.successor());
                Stamp { time: *last, ..stamp }
            }
        }
    }

    /// The replica that runs the command, for counters.
    pub fn replica_id(&mut self) -> ReplicaId {
        self.dot().actor
    }

    #[doc(hidden)]
    #[deprecated(note = "use replica_id")]
    pub fn actor(&mut self) -> ReplicaId {
        self.replica_id()
    }

    /// The next event of this replica: no other replica has its replica id, and its number grows.
    pub fn dot(&mut self) -> Dot {
        if self.is_trial { Dot { actor: ReplicaId(0), counter: 0 } } else { self.turn.dot() }
    }
}
