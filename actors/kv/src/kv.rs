//! The vnode with the objects of one partition. This module defines what each command does: when a write is accepted,
//! what it leaves, and what a read returns. The format of rows is in `rows`, the handling of deleted objects in `reap`,
//! listings are in [`crate::keys`]. The vnode does not know about replicas: an item to merge can come from anywhere.

mod counting;
mod replies;

use crate::adoption;
use crate::command::{Add, KvCommand, KvReply, Put, PutRefusal, PutReply, Stored, Write};
use crate::datatype::{self, Change};
use crate::index::entries;
use crate::keys::KvList;
use crate::limits::{
    BURIALS_WAITING_MAX, INDEXED_BYTES_MAX, OBJECT_BYTES_DEFAULT, OBJECT_BYTES_MAX, SIBLINGS_MAX_DEFAULT,
    SIBLINGS_WARN_DEFAULT,
};
use crate::name::ObjectName;
use crate::object::{Conflicts, KvItem, Object};
use crate::operation::{KeyUse, Operation};
use crate::parts;
use crate::reap::{Burials, Reaping};
use crate::rows::{self, RowError};
use replies::{clocks_needing_full_read, joined};
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::ids::Partition;
use ringwork_core::module::keyspace::{Keyspace, Snapshot};
use ringwork_core::module::store::{Direction, Flow, KeyRange, StoreError};
use ringwork_core::module::vnode::{Item, Merged, Outcome, Resolution, Turn, VisitItem, Vnode};
use ringwork_core::mutant::{self, Mutant, planted};
use std::time::Duration;

/// When the tombstone of a delete is removed. In every mode the object's history is kept for
/// [`KvConfig::tombstone_keep`], so deleted values do not come back. The modes differ in how long clients can see the
/// tombstone and its causal context.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DeleteMode {
    /// It is kept as long as the history.
    Keep,
    /// It is removed by the delete itself.
    Immediate,
    /// It is removed after this time, unless the object is written again before.
    After(Duration),
}

/// The settings for operators.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KvConfig {
    /// The maximum size of an object with all of its siblings; at most [`OBJECT_BYTES_MAX`].
    pub object_bytes_max: usize,
    /// A write that leaves more siblings than this gets a warning.
    pub siblings_warn: usize,
    /// A write that adds a sibling beyond this number is refused.
    pub siblings_max: usize,
    /// See [`DeleteMode`]. This is Riak's `delete_mode`, with the same default.
    pub delete_mode: DeleteMode,
    /// How long the history of a deleted object is kept at least. It stays longer while any node may have an older
    /// copy.
    pub tombstone_keep: Duration,
    /// The interval between searches for objects that were deleted long ago.
    pub sweep_interval: Duration,
}

impl Default for KvConfig {
    fn default() -> Self {
        Self {
            object_bytes_max: OBJECT_BYTES_DEFAULT,
            siblings_warn: SIBLINGS_WARN_DEFAULT,
            siblings_max: SIBLINGS_MAX_DEFAULT,
            delete_mode: DeleteMode::After(Duration::from_secs(3)),
            tombstone_keep: Duration::from_secs(10 * 24 * 3600),
            sweep_interval: Duration::from_secs(60),
        }
    }
}

/// Errors of the vnode.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KvError {
    /// The store failed. The [`StoreError`] says what has happened to the store. The writes of this turn are dropped.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A row cannot be written or read. Nothing was changed.
    #[error(transparent)]
    Row(#[from] RowError),
    /// Another vnode was asked to do this write before, and so long ago that it may have forgotten whether it did it.
    /// Nothing was changed.
    #[error("it is too late to do a write that another replica was asked for, too")]
    TooLate,
    /// A node of an earlier release has asked another vnode for this update before. Nothing was changed.
    #[error("another replica was asked for this update, and it must not be done twice")]
    AskedElsewhere,
    /// The vnode's next dot is already in the object's history, and a new replica id did not help. Nothing was changed.
    #[error("this vnode cannot name a new write of object {0:?}")]
    NoNewDot(ObjectName),
    /// A query or an update from another node cannot be read. Nothing was changed.
    #[error("a query or an update cannot be read: {0}")]
    Unreadable(String),
    /// The row of a part of a large value is missing. To repair it, start the node with an empty store.
    #[error("a part of object {0:?} is missing in the store")]
    MissingPart(ObjectName),
    /// The vnode has objects of an earlier release whose index entries it has not written yet.
    #[error("the secondary indexes are still being built after an upgrade; try again later")]
    IndexesUnbuilt,
    /// No longer returned: entries of any length are indexed.
    #[error(
        "object {0:?} has a matching index entry that is too long: term and key may have {INDEXED_BYTES_MAX} bytes"
    )]
    EntryTooLong(ObjectName),
}

/// The objects of one partition on one node.
pub struct Kv {
    pub(crate) store: Keyspace,
    pub(crate) config: KvConfig,
    /// Tombstones that this vnode has written and must remove later.
    pub(crate) burials: Burials,
    pub(crate) reaping: Reaping,
    /// The wall clock of the present turn; 0 if the vnode is not told.
    pub(crate) now_ms: u64,
    /// Whether the keyspace has had no object yet.
    is_new: bool,
    /// Whether it does updates that another vnode was asked for, as earlier releases do. Only tests set this.
    pub(crate) repeats_updates: bool,
}

/// What the reply to a write includes.
#[derive(Clone, Copy)]
pub(crate) struct ReplyFlags {
    /// Whether to return the stored object.
    pub(crate) return_object: bool,
    /// Whether the key had a value before the write.
    pub(crate) existed: bool,
}

impl Kv {
    pub(crate) fn load(&self, name: &ObjectName) -> Result<Option<KvItem>, KvError> {
        self.load_abridged(name)?.map(|item| parts::whole(&self.store, item)).transpose()
    }

    /// Reads an object without the bytes of its [`parts`].
    pub(crate) fn load_abridged(&self, name: &ObjectName) -> Result<Option<KvItem>, KvError> {
        let row = self.store.get(name.bytes())?;
        Ok(row.map(|row| rows::read_named(name, &row)).transpose()?)
    }

    /// Like [`Self::load_abridged`], but returns `None` if the row cannot be read. For operations that may leave an
    /// object unchanged.
    pub(crate) fn load_if_readable(&self, name: &ObjectName) -> Result<Option<KvItem>, KvError> {
        match self.load_abridged(name) {
            Err(KvError::Row(_)) => Ok(None),
            loaded => loaded,
        }
    }

    fn put(
        &mut self,
        put: Put,
        operation: Option<Operation>,
        turn: &mut Turn<'_, Self>,
    ) -> Result<PutReply, KvError> {
        let Put { name, mut content, mut seen, read, conditions, rules, return_object } = put;
        let before = self.load(&name)?;
        let mut object = before.as_ref().map(|item| item.object.clone()).unwrap_or_default();
        if let Some(read) = &read {
            object.join(read);
        }
        object.expire(|| turn.confirmed_ms());

        if let Some(operation) = &operation {
            let key_use = operation.key.map_or(KeyUse::New, |key| object.use_of(key, &content));
            if key_use == KeyUse::Other {
                return Ok(PutReply::Refused(PutRefusal::KeyReused));
            }
            if key_use == KeyUse::Same || object.has_done(operation) {
                if operation.again {
                    object.keep_write(operation);
                }
                // This write was done before. The object is sent again, because the replicas may not have received it
                // the first time.
                let flags = ReplyFlags { return_object, existed: !object.is_dead_in(rules.conflicts) };
                return self.store(before, KvItem { name, object }, rules.conflicts, flags, turn);
            }
        }

        // If a write replaces whatever is stored, it does not matter what the writer has seen. For a delete it does:
        // without the value that it deletes, the value and the tombstone would become siblings.
        let looks_at_seen = rules.conflicts != Conflicts::Overwrite || content.deleted;
        if looks_at_seen && read.is_none() && !object.context().descends(&seen) {
            return Ok(PutReply::Behind);
        }
        if conditions.any()
            && let Err(failure) = conditions.judge_write(&object.clone().shown(rules.conflicts))
        {
            return Ok(PutReply::Refused(failure.into()));
        }
        let (existed, siblings_before) = (!object.is_dead_in(rules.conflicts), object.len());
        if rules.conflicts == Conflicts::First && existed && !content.deleted {
            let shown = object.clone().shown(Conflicts::First);
            if !shown.siblings().any(|sibling| sibling.content.says_the_same(&content)) {
                return Ok(PutReply::Refused(PutRefusal::WrittenBefore));
            }
            // Sent again, because the replicas may not have received it the first time.
            return self.store(
                before,
                KvItem { name, object },
                rules.conflicts,
                ReplyFlags { return_object, existed },
                turn,
            );
        }

        // The tombstone of a data type stays for long, and would hide a value that is put back.
        if object.is_dead() && object.has_removals() {
            seen.merge(&object.context());
        }

        let deletes = content.deleted;
        content.modified = match &operation {
            // If the clock is far behind the stored values, it does not follow them. The time of the write must still
            // be later.
            None => {
                let after = HybridTime(object.latest().0.saturating_add(1));
                turn.stamp_above(object.latest()).time.max(after)
            }
            Some(_) if planted(Mutant::ForgetRequestTime) => turn.stamp_above(object.latest()).time,
            Some(operation) => match object.time_of_write(operation.at, &seen, rules.conflicts) {
                Ok(time) => time,
                Err(latest) => {
                    let flags = ReplyFlags { return_object, existed };
                    let stands = self.store(before, KvItem { name, object }, rules.conflicts, flags, turn)?;
                    let PutReply::Stored(stored) = stands else { return Ok(stands) };
                    return Ok(PutReply::Overtaken { latest, stored });
                }
            },
        };

        let replaces = if rules.conflicts == Conflicts::Siblings { seen.clone() } else { object.context() };
        let replaced = object.remembered(&replaces, content.modified);
        let key_entry = operation.as_ref().and_then(|operation| content.key_entry(operation));
        content.remember(replaced.into_iter().chain(key_entry));
        if let Some(operation) = operation.filter(|_| rules.conflicts == Conflicts::Siblings) {
            content.set_own_write(&operation);
        }
        if deletes {
            datatype::note_deletion(&mut content, &object, &seen);
        }

        let ends_ms = content.expires_at_ms().and_then(|end_ms| Some((object.history_end_ms()?, end_ms)));
        let dot = turn.dot_unseen_by(&object.context());
        if !object.put(content, &seen, dot, rules.conflicts) {
            return Err(KvError::NoNewDot(name));
        }
        if let Some((history_end_ms, end_ms)) = ends_ms {
            object.mark_history(history_end_ms, end_ms);
        }

        if object.len() > self.config.siblings_max && object.len() > siblings_before {
            let max = self.config.siblings_max;
            return Ok(PutReply::Refused(PutRefusal::TooManySiblings { siblings: siblings_before, max }));
        }
        let max = self.config.object_bytes_max.min(OBJECT_BYTES_MAX);
        if object.check_size(max).is_err() && !deletes {
            let (bytes, siblings) = (object.bytes(), object.len());
            return Ok(PutReply::Refused(PutRefusal::TooLarge { bytes, siblings, max }));
        }

        if self.config.delete_mode == DeleteMode::Immediate {
            object.bury();
        }
        self.store(
            before,
            KvItem { name, object },
            rules.conflicts,
            ReplyFlags { return_object, existed },
            turn,
        )
    }

    /// Refuses an update that another vnode may have done, unless a client's key identifies it.
    pub(crate) fn check_first(&self, operation: &Operation) -> Result<(), KvError> {
        let is_repeated = operation.again && operation.key.is_none();
        if is_repeated && !self.repeats_updates { Err(KvError::AskedElsewhere) } else { Ok(()) }
    }

    pub(crate) fn store(
        &mut self,
        before: Option<KvItem>,
        after: KvItem,
        conflicts: Conflicts,
        flags: ReplyFlags,
        turn: &mut Turn<'_, Self>,
    ) -> Result<PutReply, KvError> {
        if before.as_ref() != Some(&after) {
            self.keep(before.as_ref(), &after)?;
        }
        self.note_tombstone(&after, turn);
        let siblings = after.object.len();
        let object = flags.return_object.then(|| after.object.clone().shown(conflicts));
        // This is the only item of the turn, so the limit is not reached.
        let _ = turn.replicate(after);
        let many_siblings = siblings > self.config.siblings_warn;
        Ok(PutReply::Stored(Stored { object, siblings, many_siblings, existed: flags.existed }))
    }

    fn keep(&mut self, before: Option<&KvItem>, after: &KvItem) -> Result<(), KvError> {
        rows::keep(&self.store, before, Some(after))?;
        // If this turn fails, the next sweep finds the flag missing.
        if std::mem::take(&mut self.is_new) {
            entries::mark_built(&self.store);
            adoption::mark_done(&self.store);
        }
        Ok(())
    }

    fn note_tombstone(&mut self, item: &KvItem, turn: &mut Turn<'_, Self>) {
        let DeleteMode::After(delay) = self.config.delete_mode else { return };
        if !item.object.is_dead() || item.object.is_buried() || self.burials.waiting() >= BURIALS_WAITING_MAX
        {
            return;
        }
        let now_ms = turn.now_ms();
        if let Some(first_in) = self.burials.add(item.name.clone(), item.object.latest(), now_ms, delay) {
            turn.later(first_in, KvCommand::Bury);
        }
    }
}

impl Vnode for Kv {
    const SERVICE: &'static str = "kv";
    const FORGETS_BY_STABLE_TIME: bool = true;
    const IS_HAND_WRITTEN: bool = false;
    type Config = KvConfig;
    type Command = KvCommand;
    type Reply = KvReply;
    type Item = KvItem;
    type Question = KvList;
    type Error = KvError;

    fn init(_: Partition, config: &KvConfig, store: Keyspace) -> Result<Self, KvError> {
        let is_new = !rows::has_objects(&store)?;
        Ok(Self {
            store,
            config: config.clone(),
            burials: Burials::default(),
            reaping: Reaping::default(),
            now_ms: 0,
            is_new,
            repeats_updates: mutant::runs_twice(),
        })
    }

    fn handle_command(
        &mut self,
        command: KvCommand,
        turn: &mut Turn<'_, Self>,
    ) -> Result<Outcome<Self>, KvError> {
        match command {
            KvCommand::Get(name) => {
                let mut item = self.load(&name)?;
                item.iter_mut().for_each(|item| _ = item.object.expire(|| turn.confirmed_ms()));
                Ok(Outcome::Reply(KvReply::Object(item)))
            }
            KvCommand::Head(name) => {
                let mut item = self.load_abridged(&name)?;
                item.iter_mut().for_each(|item| _ = item.object.expire(|| turn.confirmed_ms()));
                Ok(Outcome::Reply(KvReply::Outline(item.map(|item| item.object.outline()))))
            }
            KvCommand::Put(put) => Ok(Outcome::Reply(KvReply::Put(self.put(*put, None, turn)?))),
            KvCommand::Write(write) => {
                let Write { mut put, operation } = *write;
                operation.check_age(turn.now_ms(), put.content.value.len())?;
                let (receipt, name) = (put.name.take_receipt(), put.name.clone());
                let reply = self.unless_done(&name, receipt, turn, |kv, turn| {
                    match Change::in_content(&put.content) {
                        Some(change) => kv.update(put, &change?, operation, turn),
                        None => kv.put(put, Some(operation), turn),
                    }
                });
                Ok(Outcome::Reply(KvReply::Put(reply?)))
            }
            KvCommand::Count(name, amount) => {
                Ok(Outcome::Reply(KvReply::Put(self.count(name, amount, None, false, turn)?)))
            }
            KvCommand::Add(add) => {
                let Add { mut name, amount, operation } = *add;
                operation.check_age(turn.now_ms(), 0)?;
                let receipt = name.take_receipt();
                let has_receipt = receipt.is_some();
                let reply = self.unless_done(&name, receipt, turn, |kv, turn| {
                    kv.count(name.clone(), amount, Some(operation), has_receipt, turn)
                });
                Ok(Outcome::Reply(KvReply::Put(reply?)))
            }
            KvCommand::Sweep => {
                // In a separate turn: if it fails, the next sweep is still scheduled.
                turn.later(self.config.sweep_interval, KvCommand::Sweep);
                turn.later(Duration::ZERO, KvCommand::Reap);
                self.reaping.begin_sweep();
                Ok(Outcome::Nothing)
            }
            KvCommand::Bury => self.bury_due(turn).map(|()| Outcome::Nothing),
            KvCommand::Reap => {
                if entries::build_some(&self.store)? {
                    turn.later(entries::BUILD_PAUSE, KvCommand::Reap);
                    return Ok(Outcome::Nothing);
                }
                self.reap(turn).map(|()| Outcome::Nothing)
            }
        }
    }

    fn merge(&mut self, item: KvItem) -> Result<Merged, KvError> {
        Ok(self.join(self.load_abridged(&item.name)?, item)?.unwrap_or(Merged::Unchanged))
    }

    /// Objects if this replica has a write that is at least as late, and that the item's writer has not seen. Also
    /// objects, with no object, if it lacks parts of the item and so has stored nothing.
    fn merge_or_object(&mut self, item: KvItem) -> Result<(Merged, Option<KvReply>), KvError> {
        let before = self.load_abridged(&item.name)?;
        let hides = |stored: &&Object| {
            stored.latest() >= item.object.latest() && !item.object.context().descends(&stored.context())
        };
        let later = before.as_ref().map(|before| &before.object).filter(hides);
        let objection = later.map(|stored| KvReply::Outline(Some(stored.outline())));
        let lacking = (Merged::Unchanged, Some(KvReply::Object(None)));
        Ok(self.join(before, item)?.map_or(lacking, |merged| (merged, objection)))
    }

    fn forgets_deletions_after(config: &KvConfig) -> Option<Duration> {
        Some(config.tombstone_keep)
    }

    fn fold(snapshot: &Snapshot, range: &KeyRange, visit: VisitItem<'_, KvItem>) -> Result<(), KvError> {
        let mut failed = None;
        snapshot.scan(&rows::names_within(range), Direction::Ascending, &mut |key, row| match rows::read(
            key, row,
        )
        .map_err(KvError::from)
        .and_then(|item| parts::whole(snapshot, item))
        {
            Ok(item) => visit(item),
            // Of a damaged keyspace only some rows are left, and the other objects must still move.
            Err(KvError::MissingPart(_)) => {
                snapshot.skipped_unreadable();
                Flow::Continue(())
            }
            Err(error) => {
                failed = Some(error);
                Flow::Break(())
            }
        })?;
        failed.map_or(Ok(()), Err)
    }

    fn is_empty(&self) -> Result<bool, KvError> {
        Ok(!rows::has_objects(&self.store)?)
    }

    fn delete(&mut self) -> Result<(), KvError> {
        let mut keys = Vec::new();
        self.store.scan(&KeyRange::all(), Direction::Ascending, &mut |key, _| {
            keys.push(key.to_vec());
            Flow::Continue(())
        })?;
        self.store.changed_within(&KeyRange::all());
        keys.into_iter().for_each(|key| self.store.remove(key));
        (self.burials, self.is_new) = (Burials::default(), true);
        Ok(())
    }

    #[inline]
    fn note_time(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
    }

    fn started(&mut self, turn: &mut Turn<'_, Self>) -> Result<(), KvError> {
        turn.later(self.config.sweep_interval, KvCommand::Sweep);
        let lacks_entries = entries::restart_if_incomplete(&self.store)? || !entries::are_built(&self.store)?;
        if lacks_entries || !adoption::is_done(&self.store)? {
            turn.later(Duration::ZERO, KvCommand::Reap);
        }
        Ok(())
    }

    fn is_settled(command: &KvCommand) -> bool {
        match command {
            KvCommand::Add(_) => true,
            KvCommand::Write(write) => write.put.rules.conflicts == Conflicts::Siblings,
            _ => false,
        }
    }

    fn only_deletes(command: &KvCommand) -> bool {
        match command {
            KvCommand::Put(put) => put.content.deleted,
            KvCommand::Write(write) => write.put.content.deleted,
            _ => false,
        }
    }

    fn payload_bytes(command: &KvCommand) -> usize {
        let put = match command {
            KvCommand::Put(put) => put,
            KvCommand::Write(write) => &write.put,
            _ => return 0,
        };
        put.content.value.len() + put.read.as_ref().map_or(0, Object::bytes)
    }

    fn again(command: &KvCommand) -> Option<KvCommand> {
        match command {
            KvCommand::Write(write) => {
                let mut write = write.clone();
                write.operation.again = true;
                Some(KvCommand::Write(write))
            }
            KvCommand::Add(add) => {
                let mut add = add.clone();
                add.operation.again = true;
                Some(KvCommand::Add(add))
            }
            _ => None,
        }
    }

    fn for_first_release(command: &KvCommand) -> Option<KvCommand> {
        match command {
            KvCommand::Write(write) if Change::in_content(&write.put.content).is_none() => {
                Some(KvCommand::Put(Box::new(write.put.clone())))
            }
            KvCommand::Add(add) => Some(KvCommand::Count(add.name.clone(), add.amount)),
            _ => None,
        }
    }

    /// The clocks come from all replicas, the values from one.
    fn digest(command: &KvCommand) -> Option<KvCommand> {
        match command {
            KvCommand::Get(name) => Some(KvCommand::Head(name.clone())),
            _ => None,
        }
    }

    fn needs_full_read(command: &KvCommand, replies: &[KvReply]) -> Vec<usize> {
        match command {
            KvCommand::Get(_) => clocks_needing_full_read(replies),
            _ => Vec::new(),
        }
    }

    const KEEPS_SINGLE_REPLY: bool = true;

    fn resolve(command: &KvCommand, replies: &[KvReply]) -> Option<Resolution<Self>> {
        match command {
            KvCommand::Get(_) => joined(replies),
            KvCommand::Head(_) => {
                let mut all: Option<crate::object::Outline> = None;
                for outline in replies.iter().filter_map(|reply| match reply {
                    KvReply::Outline(outline) => outline.as_ref(),
                    _ => None,
                }) {
                    match &mut all {
                        Some(all) => all.join(outline),
                        None => all = Some(outline.clone()),
                    }
                }
                Some(Resolution { reply: KvReply::Outline(all), repairs: Vec::new() })
            }
            _ => replies.first().map(|reply| Resolution { reply: reply.clone(), repairs: Vec::new() }),
        }
    }
}

impl Kv {
    /// A dead object that was forgotten here is not merged again; see `reap`. An unreadable row is not overwritten. It
    /// may contain dots of this vnode that the item lacks. The vnode's next dot would then imply that it has seen them,
    /// and their values would be deleted on other replicas.
    ///
    /// `before` is abridged. Returns `None` if parts are missing.
    fn join(&mut self, before: Option<KvItem>, item: KvItem) -> Result<Option<Merged>, KvError> {
        let after = match &before {
            Some(before) if !item.object.replaces(&before.object) => before.clone().join(item),
            _ => item,
        };
        if before.as_ref() == Some(parts::abridged(&after).as_ref().unwrap_or(&after)) {
            return Ok(Some(Merged::Unchanged));
        }
        if parts::are_missing(before.as_ref(), &after) {
            return Ok(None);
        }
        if !self.is_forgotten(&after.object)? {
            self.keep(before.as_ref(), &after)?;
            if planted(Mutant::SkipMergedEntries) {
                entries::keep(&self.store, Some(&after), None);
            }
        } else if before.is_some() {
            rows::keep(&self.store, before.as_ref(), None)?;
        } else {
            return Ok(Some(Merged::Absorbed));
        }
        Ok(Some(Merged::Changed))
    }
}
