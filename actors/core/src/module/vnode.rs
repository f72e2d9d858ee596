//! The contract between a module and the runtime. A module is a small state machine over keyed items that can be
//! merged. The runtime provides partitioning, replication, durability and repair for every implementation of [`Vnode`].
//! This module decides what a module may do in a turn. It does not know actors, threads or the network.
//!
//! All data reaches a vnode in one way: *an item arrives, and the vnode merges it*. Join is commutative, associative
//! and idempotent, so items can arrive repeatedly, in any order and over any path, and lead to the same state.
//! [`crate::module::testing::check_laws`] tests a module against this contract.

use crate::clock::dotted::CausalContext;
use crate::clock::hybrid::{HybridTime, Stamp};
use crate::ids::{Dot, Partition};
use crate::limits::{LATER_COMMANDS_MAX, SERVICE_NAME_BYTES_MAX, TURN_ITEMS_MAX};
use crate::module::horizon::Horizon;
use crate::module::inspection::Flaw;
use crate::module::keyspace::{Keyspace, Snapshot};
use crate::module::outbox::Outbox;
use crate::module::question::Question;
use crate::module::recovery::{self, Goal, Verdict};
use crate::module::store::{Flow, KeyRange, StoreError};
use crate::ring::{KeyHash, RingSize};
use crate::wire::Wire;
use std::any::Any;
use std::fmt::Debug;
use std::time::Duration;

/// The unit of replication, handoff and repair.
pub trait Item: Wire + Clone + PartialEq + Debug {
    /// The key that is hashed to find the partition: in chat the user, in kv bucket and key. At most
    /// [`crate::limits::ROUTING_KEY_BYTES_MAX`] bytes.
    fn routing_key(&self) -> &[u8];

    /// Identifies the item within its vnode. Only items with the same key are joined. Folds return items in the order
    /// of these keys. The default is the routing key, which allows one item for each routing key.
    fn key(&self) -> Vec<u8> {
        self.routing_key().to_vec()
    }

    /// The item's approximate size, if it can be large: folds pause according to it. 0 if items are small, so that
    /// their number is enough.
    fn bytes_about(&self) -> usize {
        0
    }

    /// Whether the item only records a deletion. A replica takes such items even if its disk is nearly full.
    fn is_deletion(&self) -> bool {
        false
    }

    /// A smaller item that differs whenever this one does, if there is one. Replicas compare its fingerprint, so that
    /// a change to a large item can be reported without reading all of it.
    #[doc(hidden)]
    fn abridged(&self) -> Option<Self> {
        None
    }

    /// For `restore --undelete` and `--rollback`: a version that wins the join with this one and has the content of
    /// `saved`, or is a deletion if that is `None`. If the content is the same already, return this version. With the
    /// default, only missing items come back.
    #[doc(hidden)] // only for a hand-written `Vnode`, which docs/vnodes.md describes
    fn rolled_back(&self, saved: Option<&Self>) -> Option<Self> {
        let _ = saved;
        None
    }

    /// Compares the item of a backup with the current one.
    #[doc(hidden)]
    fn recover(saved: Option<&Self>, current: Option<&Self>, goal: Goal) -> Verdict<Self> {
        recovery::recover(saved, current, goal)
    }

    /// Whether an item of a backup can win the join with one that was changed later.
    #[doc(hidden)]
    const MAY_UNDO_LATER_CHANGES: bool = false;

    /// The version of this current item that survives the join with `saved`, if it was changed later and would not.
    #[doc(hidden)]
    fn outliving(&self, saved: &Self) -> Option<Self> {
        let _ = saved;
        None
    }

    /// The least state that contains both items. Must be commutative, associative and idempotent. Only called with an
    /// item that has the same key.
    fn join(self, other: Self) -> Self;
}

/// The result of merging an item.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub enum Merged {
    /// The state has changed.
    Changed,
    /// The state already contained the item.
    Unchanged,
    /// Another item (such as a delete mark) hides this one for good. Nothing was changed.
    Absorbed,
    /// The item has the identity of a stored item but other content. The join has kept one of the two, the same one on
    /// every replica. The client that sent it made a mistake and should be told.
    Conflicting,
}

/// The result of a turn that did not fail.
pub enum Outcome<V: Vnode> {
    /// A reply.
    Reply(V::Reply),
    /// The reply takes longer than a turn may. This closure runs on the worker pool, with a snapshot of the state after
    /// the turn.
    Offload(Work<V>),
    /// No reply, for commands that the vnode scheduled itself.
    Nothing,
}

/// The callback of a fold, called with each item.
pub type VisitItem<'a, I> = &'a mut dyn FnMut(I) -> Flow;

/// Work for the worker pool.
pub type Work<V> = Box<dyn FnOnce(&Snapshot) -> Result<After<V>, <V as Vnode>::Error> + Send>;

/// The result of work on the pool.
pub enum After<V: Vnode> {
    /// The reply to the command that started the work.
    Reply(V::Reply),
    /// Another command for the same vnode. Its outcome is the reply.
    Command(V::Command),
}

/// The merged replies of the replicas to a read.
pub struct Resolution<V: Vnode> {
    /// The merged reply.
    pub reply: V::Reply,
    /// The items that replicas lack, each with the index of that replica's reply.
    pub repairs: Vec<(usize, V::Item)>,
}

impl<I: Item, V: Vnode<Item = I, Reply = Option<I>>> Resolution<V> {
    /// Merges replies that consist of one item with the same key: the result is their join, and replicas that have less
    /// are sent it. `None` if there are no replies.
    pub fn joined(replies: &[Option<I>]) -> Option<Self> {
        if replies.is_empty() {
            return None;
        }
        let joined = replies.iter().flatten().cloned().reduce(I::join);
        let lacks = |(place, reply): (usize, &Option<I>)| {
            let less = reply.as_ref() != joined.as_ref();
            joined.clone().filter(|_| less).map(|item| (place, item))
        };
        let repairs = replies.iter().enumerate().filter_map(lacks).collect();
        Some(Self { reply: joined, repairs })
    }
}

/// A module. Each value of this type serves one partition on one node.
///
/// A method that returns an error must leave the value in memory unchanged; the runtime drops what it staged in the
/// keyspace. After a panic the vnode is dropped, and the next request starts it again from its store.
pub trait Vnode: Sized + Send + Unpin + 'static {
    /// The service's name: lower-case letters and digits, at most [`crate::limits::SERVICE_NAME_BYTES_MAX`] bytes. It
    /// is part of every key's hash and of keyspace names on disk, so it can never be changed.
    const SERVICE: &'static str;
    /// Whether an old write that was delayed in a suspended node can undo a newer one. If so, a node that resumes
    /// refuses writes for a short time, because clients may have given up on them and written something newer
    /// elsewhere.
    const REFUSES_OLD_WRITES: bool = true;
    /// Whether the module expires its tombstones by [`Turn::stable_ms`], and not by the clock. A node can then return
    /// with its data after an absence of any length.
    const FORGETS_BY_STABLE_TIME: bool = false;
    /// The prefix of rows that are no items, but have to move to the partition's next owner. See
    /// [`Self::fold_for_new_owner`].
    #[doc(hidden)]
    const OWNER_ROWS: Option<&'static [u8]> = None;
    /// Whether the keyspaces are kept in memory only, and refilled from the other replicas after a start.
    #[doc(hidden)]
    const IN_MEMORY: bool = false;
    /// Set if the module has timers, messages and effects.
    #[doc(hidden)]
    const OUTBOX: Option<Outbox<Self>> = None;
    /// False for ringwork's own implementations. The commands of all others are measured by their names, and an
    /// undelete verifies that their `merge` has taken the items.
    #[doc(hidden)]
    const IS_HAND_WRITTEN: bool = true;
    /// Settings for the operator.
    type Config: Clone + Send + Sync + 'static;
    /// All requests to the module, as one enum.
    type Command: Wire + Clone;
    /// All replies of the module.
    type Reply: Wire + Clone;
    /// The stored items.
    type Item: Item;
    /// What can be listed; [`crate::module::question::NoQuestion`] if the module has no listings.
    type Question: Question<Self>;
    /// Errors of the module, including those of the store.
    type Error: std::error::Error + From<StoreError> + Send + Sync + 'static;

    /// Opens the vnode of `partition` over its keyspace, which is empty or has the data of an earlier run. Runs outside
    /// the arbiters' threads, so it may read from disk.
    fn init(partition: Partition, config: &Self::Config, store: Keyspace) -> Result<Self, Self::Error>;

    /// Runs one command. It should take microseconds and must not block or do long scans (see [`Outcome::Offload`]).
    fn handle_command(
        &mut self,
        command: Self::Command,
        turn: &mut Turn<'_, Self>,
    ) -> Result<Outcome<Self>, Self::Error>;

    /// Merges an item that comes from another replica, a handoff, a repair, or a coordinator that created it.
    fn merge(&mut self, item: Self::Item) -> Result<Merged, Self::Error>;

    /// As [`Self::merge`], for a single item that a coordinator has sent. If this replica knows of an earlier write
    /// that hides the item, it also returns an *objection*, so that the caller can write again.
    fn merge_or_object(&mut self, item: Self::Item) -> Result<(Merged, Option<Self::Reply>), Self::Error> {
        Ok((self.merge(item)?, None))
    }

    /// Visits all items with a key in `range`, in key order, each as joined so far. Runs on a snapshot outside the
    /// vnode's thread, so it has no `self`.
    ///
    /// An unreadable row must be returned as an error. The operation that needs the fold then stops; a transfer leaves
    /// the partition where it is. A module that creates no dots may skip the row instead, and call
    /// [`Snapshot::skipped_unreadable`]: the row is then not transferred, but other replicas have it.
    fn fold(
        snapshot: &Snapshot,
        range: &KeyRange,
        visit: VisitItem<'_, Self::Item>,
    ) -> Result<(), Self::Error>;

    /// As [`Self::fold`], for a transfer of ownership. It also visits the rows below [`Self::OWNER_ROWS`], each in the
    /// form of an item with the key of the row.
    #[doc(hidden)]
    fn fold_for_new_owner(
        snapshot: &Snapshot,
        range: &KeyRange,
        visit: VisitItem<'_, Self::Item>,
    ) -> Result<(), Self::Error> {
        Self::fold(snapshot, range, visit)
    }

    /// Called with the wall clock before each turn, for modules whose merges need the time.
    #[doc(hidden)]
    #[inline]
    fn note_time(&mut self, now_ms: u64) {
        let _ = now_ms;
    }

    /// Whether there are no items to hand off.
    fn is_empty(&self) -> Result<bool, Self::Error>;

    /// Deletes all data, in memory and in the keyspace.
    fn delete(&mut self) -> Result<(), Self::Error>;

    /// Called in the first turn after `init`, for example to schedule recurring commands.
    fn started(&mut self, turn: &mut Turn<'_, Self>) -> Result<(), Self::Error> {
        let _ = turn;
        Ok(())
    }

    /// Whether vnodes have work of their own (such as expiry) and so must be started before the first request.
    fn starts_early(config: &Self::Config) -> bool {
        let _ = config;
        false
    }

    /// The settings by which the module deletes data, each with its name and a number that is larger if more is kept.
    /// See [`Turn::retention_of_cluster`].
    #[doc(hidden)]
    fn retention(config: &Self::Config) -> Vec<(&'static str, u64)> {
        let _ = config;
        Vec::new()
    }

    /// How long replicas remember that something was deleted; `None` if for ever. A node whose data is older refuses
    /// to serve, because it would bring deleted data back.
    fn forgets_deletions_after(config: &Self::Config) -> Option<Duration> {
        let _ = config;
        None
    }

    /// The same for links between clusters. It differs for a module in memory, because a cluster keeps its data
    /// although each node loses it.
    #[doc(hidden)]
    fn keeps_deletions_for(config: &Self::Config) -> Option<Duration> {
        Self::forgets_deletions_after(config)
    }

    /// The command for a second replica if the first one that got `command` is late or has failed. The first one may
    /// have run it, or may still run it; both runs together must have the effect of one. With `None`, the default, no
    /// second replica is asked, and the request ends as *unknown*.
    fn again(command: &Self::Command) -> Option<Self::Command> {
        let _ = command;
        None
    }

    /// Whether a replica that has run `command` must be told, with [`Self::again`], that a second replica was asked too
    /// and may run it much later. For commands whose runs cannot be recognised as the same by anything else that is
    /// stored.
    fn is_settled(command: &Self::Command) -> bool {
        let _ = command;
        false
    }

    /// Whether the command only deletes. See [`Item::is_deletion`].
    fn only_deletes(command: &Self::Command) -> bool {
        let _ = command;
        false
    }

    /// The approximate size of a command. For large commands it takes longer until a second replica is asked.
    fn payload_bytes(command: &Self::Command) -> usize {
        let _ = command;
        0
    }

    /// The replacement for `command` if it is sent to a member with release 0.1, which does not know `command`. It runs
    /// at one replica only.
    fn for_first_release(command: &Self::Command) -> Option<Self::Command> {
        let _ = command;
        None
    }

    /// Merges the replies of the replicas to a read. `replies` is never empty. The default returns the first reply,
    /// which is right only for commands to which all replicas give the same answer.
    fn resolve(command: &Self::Command, replies: &[Self::Reply]) -> Option<Resolution<Self>> {
        let _ = command;
        replies.first().map(|reply| Resolution { reply: reply.clone(), repairs: Vec::new() })
    }

    /// Whether [`Self::resolve`] returns a single reply unchanged, so that it need not be copied.
    #[doc(hidden)]
    const KEEPS_SINGLE_REPLY: bool = false;

    /// The feature that all members must have before digest reads are used; `None` if every release of the module
    /// supports them.
    const GLANCE_FEATURE: Option<&'static str> = None;

    /// The digest read for `command`, which is sent to all replicas but one. For large answers that are mostly equal on
    /// all replicas: the reply says what a replica has without including it. With `None` all replicas get `command`. If
    /// there is a digest read, [`Vnode::resolve`] gets replies of both kinds, and [`Vnode::needs_full_read`] says
    /// whether they are enough. Riak (since 3.0) and Cassandra have similar reads.
    fn digest(command: &Self::Command) -> Option<Self::Command> {
        #[allow(deprecated)] // modules that were written for release 0.1
        Self::glance(command)
    }

    /// The former name of [`Self::digest`].
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "implement `digest`")]
    fn glance(command: &Self::Command) -> Option<Self::Command> {
        let _ = command;
        None
    }

    /// The indexes of replies to digest reads that show more than all full replies contain. These replicas are then
    /// sent `command` itself, so there should be as few as possible. If it is empty, [`Vnode::resolve`] can merge the
    /// replies.
    fn needs_full_read(command: &Self::Command, replies: &[Self::Reply]) -> Vec<usize> {
        #[allow(deprecated)] // as above
        Self::unseen(command, replies)
    }

    /// The former name of [`Self::needs_full_read`].
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "implement `needs_full_read`")]
    fn unseen(command: &Self::Command, replies: &[Self::Reply]) -> Vec<usize> {
        let _ = (command, replies);
        Vec::new()
    }

    /// What starts the actor beside each vnode of an actor module. Only the runtime knows its type.
    #[doc(hidden)]
    fn actors(config: &Self::Config) -> Option<Box<dyn Any + Send + Sync>> {
        let _ = config;
        None
    }

    /// Checks the parts of a stored item that are decoded only when they are used.
    #[doc(hidden)]
    fn inspect(item: &Self::Item) -> Option<Flaw> {
        let _ = item;
        None
    }

    /// Decodes a waiting timer or message for this module, without running it.
    #[doc(hidden)]
    fn check_message(name: &str, body: &[u8]) -> Result<(), String> {
        let _ = (name, body);
        Err(format!("{} takes no messages", Self::SERVICE))
    }

    /// Called last when the vnode stops without an error.
    fn terminate(&mut self) {}
}

/// Provides what a turn cannot compute itself: unique times and dots.
pub trait Host {
    /// A time later than `above` and than all times that this node has given or seen. If `above` is too far ahead to be
    /// plausible, the clock does not follow it, and the stamp is only unique.
    fn stamp_above(&mut self, above: HybridTime) -> Stamp;
    /// The vnode's next event, under its current replica id. It is durable before the reply of the turn is sent, to the
    /// same degree as the reply.
    fn dot(&mut self) -> Dot;
    /// Gives the vnode a new replica id from now on. Returns whether that was possible.
    fn renew_actor(&mut self) -> bool {
        false
    }
    /// The rest of the turn runs a command of the module's author. The error says why it may not.
    #[doc(hidden)]
    fn begin_command(&mut self, key: &[u8], name: &str, arguments: &[u8]) -> Result<(), String> {
        let _ = (key, name, arguments);
        Ok(())
    }
    /// The times by which data may be destroyed; `None` if the wall clock is trusted.
    #[doc(hidden)]
    fn horizon(&self) -> Option<Horizon> {
        None
    }
    /// See [`Turn::retention_of_cluster`].
    #[doc(hidden)]
    fn retention_of_cluster(&self, setting: &str) -> u64 {
        let _ = setting;
        0
    }
    /// See [`Turn::is_linked`].
    #[doc(hidden)]
    fn is_linked(&self) -> bool {
        false
    }
    /// See [`Turn::earlier_run_ms`].
    #[doc(hidden)]
    fn earlier_run_ms(&self) -> u64 {
        0
    }
}

/// One uninterrupted run of a command at a vnode. It gives access to the host and collects the effects of the command.
pub struct Turn<'a, V: Vnode> {
    host: &'a mut dyn Host,
    place: TurnPlace,
    effects: TurnEffects<V>,
    /// Commands of earlier turns that still wait.
    waiting: usize,
}

/// The time and the partition of a turn.
#[derive(Clone, Copy, Debug)]
pub struct TurnPlace {
    /// Wall clock, milliseconds since 1970.
    pub now_ms: u64,
    /// The vnode's partition.
    pub partition: Partition,
    /// The size of the ring.
    pub ring_size: RingSize,
}

impl TurnPlace {
    /// Whether this partition is the first in the key's preference list for the service. For work that exactly one
    /// replica must do (such as expiry).
    pub fn is_first_for(&self, service: &str, routing_key: &[u8]) -> bool {
        self.ring_size.partition_of(&KeyHash::of(service, routing_key)) == self.partition
    }
}

/// The effects of a turn, to be carried out by the runtime.
pub struct TurnEffects<V: Vnode> {
    /// Items to send to the other replicas.
    pub touched: Vec<V::Item>,
    /// Commands to run at this vnode later.
    pub later: Vec<(Duration, V::Command)>,
}

impl<V: Vnode> Default for TurnEffects<V> {
    fn default() -> Self {
        Self { touched: Vec::new(), later: Vec::new() }
    }
}

impl<'a, V: Vnode> Turn<'a, V> {
    /// Begins a turn.
    pub fn new(host: &'a mut dyn Host, place: TurnPlace) -> Self {
        Self { host, place, effects: TurnEffects::default(), waiting: 0 }
    }

    /// Says how many commands of earlier turns still wait.
    #[doc(hidden)]
    pub fn with_waiting(self, waiting: usize) -> Self {
        Self { waiting, ..self }
    }

    /// Ends the turn and returns its effects.
    pub fn finish(self) -> TurnEffects<V> {
        self.effects
    }

    /// The wall clock at the start of the turn, in milliseconds since 1970.
    pub fn now_ms(&self) -> u64 {
        self.place.now_ms
    }

    /// The time by which to delete values that have expired. A majority of the members has reached it, so one wrong
    /// clock deletes nothing. It is 0 while a new node has not heard a majority.
    pub fn confirmed_ms(&self) -> u64 {
        self.horizon().confirmed_ms
    }

    /// The time by which to expire tombstones. All deletions before it have reached every replica, and no hint or
    /// transfer has an older copy. It stands still while a member is away. See [`Vnode::FORGETS_BY_STABLE_TIME`].
    pub fn stable_ms(&self) -> u64 {
        self.horizon().stable_ms
    }

    pub(crate) fn horizon(&self) -> Horizon {
        let Some(horizon) = self.host.horizon() else { return Horizon::at(self.place.now_ms) };
        let confirmed_ms = horizon.confirmed_ms.min(self.place.now_ms);
        Horizon { confirmed_ms, stable_ms: horizon.stable_ms.min(confirmed_ms) }
    }

    /// The largest value that any member has for a setting of [`Vnode::retention`]; `u64::MAX` while that is unknown.
    #[doc(hidden)]
    pub fn retention_of_cluster(&self, setting: &str) -> u64 {
        self.host.retention_of_cluster(setting)
    }

    /// Whether the cluster sends or receives over a link or a stream. The stable time does not wait for those.
    #[doc(hidden)]
    pub fn is_linked(&self) -> bool {
        self.host.is_linked()
    }

    /// The time of the last commit before this node's start. It is ahead of the clock if that was set back.
    #[doc(hidden)]
    pub fn earlier_run_ms(&self) -> u64 {
        self.host.earlier_run_ms()
    }

    /// The vnode's partition.
    pub fn partition(&self) -> Partition {
        self.place.partition
    }

    /// The time and the partition of the turn, which can be copied into offloaded work.
    pub fn place(&self) -> TurnPlace {
        self.place
    }

    /// See [`Host::stamp_above`].
    pub fn stamp_above(&mut self, above: HybridTime) -> Stamp {
        self.host.stamp_above(above)
    }

    pub(crate) fn begin_command(&mut self, key: &[u8], name: &str, arguments: &[u8]) -> Result<(), String> {
        self.host.begin_command(key, name, arguments)
    }

    /// See [`Host::dot`].
    pub fn dot(&mut self) -> Dot {
        self.host.dot()
    }

    /// The vnode's next event, which must not be in `seen` yet. If `seen` contains it, the vnode's store has lost
    /// writes, and the next event numbers already name other writes (riak_kv#679); the vnode then takes a new replica
    /// id. Writes to a set of [`crate::clock::dotted`] should use this method with the context of the set.
    pub fn dot_unseen_by(&mut self, seen: &CausalContext) -> Dot {
        let dot = self.host.dot();
        if seen.contains(dot) && self.host.renew_actor() { self.host.dot() } else { dot }
    }

    /// Marks an item as changed in this turn, so that the runtime sends it to the other replicas. Returns false if the
    /// turn has reached the limit of items; the rest then has to be done in a later command.
    #[must_use]
    pub fn replicate(&mut self, item: V::Item) -> bool {
        if self.effects.touched.len() >= TURN_ITEMS_MAX {
            return false;
        }
        self.effects.touched.push(item);
        true
    }

    /// The former name of [`Self::replicate`].
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `replicate`")]
    pub fn touched(&mut self, item: V::Item) -> bool {
        self.replicate(item)
    }

    /// Runs a command at this vnode after `delay`, unless the vnode stops before. Returns false, and schedules nothing,
    /// if [`LATER_COMMANDS_MAX`] commands wait already.
    #[must_use]
    pub fn try_later(&mut self, delay: Duration, command: V::Command) -> bool {
        let has_room = self.waiting + self.effects.later.len() < LATER_COMMANDS_MAX;
        if has_room {
            self.later(delay, command);
        }
        has_room
    }

    /// As [`Self::try_later`], for a module with a fixed number of timers. Beyond the limit the command is dropped, an
    /// error is logged, and the request of this turn ends as *unknown*, because it was done only in part.
    pub fn later(&mut self, delay: Duration, command: V::Command) {
        self.effects.later.push((delay, command));
    }
}

/// Whether a service can have this name: see [`Vnode::SERVICE`].
pub const fn is_service_name(name: &str) -> bool {
    let name = name.as_bytes();
    let mut at = 0;
    while at < name.len() && (name[at].is_ascii_lowercase() || name[at].is_ascii_digit()) {
        at += 1;
    }
    at == name.len() && at > 0 && at <= SERVICE_NAME_BYTES_MAX
}

/// The same name. In a constant, a name that no service can have is an error of the compiler.
pub const fn service_name(name: &'static str) -> &'static str {
    assert!(is_service_name(name), "a SERVICE is named with 1 to 32 lower-case letters and digits");
    name
}
