//! What an actor has of ringwork: the [`Call`] around each message, and the [`VnodeHandle`] of its partition.

use super::supervision::Inbox;
use super::{ActorModule, OfActor};
use crate::request::{CallError, Service};
use actix::Message;
use ringwork_core::ids::{Partition, ReplicaId};
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::item::order::Ordered;
use ringwork_core::module::outbox::{Effect, Job, JobName, Outgoing, Starter};
use ringwork_core::ring::{KeyHash, RingSize};
use ringwork_core::routing::preflist::Role;
use ringwork_platform::locks::locked;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::any::TypeId;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// A message with its key: actors implement `Handler<Call<M>>`. What the handler starts here is stored together with
/// the entries that it has changed, when its reply is ready.
pub struct Call<M> {
    /// The message.
    pub message: M,
    /// The key for which it was sent; empty if it was sent to all partitions.
    pub key: String,
    /// The same at all replicas, and when a timer or message is delivered again.
    pub id: CallId,
    /// The time of the call in milliseconds since 1970, the same at all replicas.
    pub now_ms: u64,
    pub(super) shared: Arc<Shared>,
}

impl<M: Message> Message for Call<M> {
    type Result = M::Result;
}

/// What a call shares with the code that commits it.
pub(super) struct Shared {
    pub(super) service: &'static str,
    pub(super) name_of: fn(TypeId) -> Option<&'static str>,
    pub(super) key: ringwork_core::wire::blob::Blob,
    pub(super) version: CallId,
    pub(super) entries_version: CallId,
    /// The keys for which a message to all partitions is asked.
    pub(super) group: Option<(RingSize, Partition)>,
    pub(super) replica_id: ReplicaId,
    /// `None` for a read, and after the reply.
    pub(super) changes: Mutex<Option<Changes>>,
}

pub(super) struct Changes {
    pub(super) starter: Starter,
    pub(super) jobs: BTreeMap<JobName, Job>,
    /// The encoded ids of the entries that have changed, if the handler has named any.
    pub(super) ids: Vec<Vec<u8>>,
}

impl Shared {
    pub(super) fn changes(&self) -> MutexGuard<'_, Option<Changes>> {
        locked(&self.changes)
    }
}

impl<M> Call<M> {
    pub(super) fn with<N>(self, message: N) -> Call<N> {
        Call { message, key: self.key, id: self.id, now_ms: self.now_ms, shared: self.shared }
    }

    /// Names an entry that this call writes or removes. If a handler names any, it must name all: of a large key only
    /// these are read. Otherwise all entries of the key are compared, which takes long if there are many.
    pub fn changed(&self, id: &impl Ordered) {
        if let Some(changes) = &mut *self.shared.changes() {
            changes.ids.push(id.ordered());
        }
    }

    /// See [`VnodeHandle::replica_id`].
    pub fn replica_id(&self) -> ReplicaId {
        self.shared.replica_id
    }

    /// Whether the call is about this key. A message to all partitions must leave other keys out, because an actor also
    /// has copies of its neighbours' keys.
    pub fn covers(&self, key: &str) -> bool {
        match self.shared.group {
            Some((size, group)) => {
                size.partition_of(&KeyHash::of(self.shared.service, key.as_bytes())) == group
            }
            None => *self.shared.key == *key.as_bytes(),
        }
    }

    /// Sends `message` to this key after `delay`. It replaces the key's timer with the same name.
    pub fn set_timer<T>(&self, name: &str, delay: Duration, message: T) -> Result<(), CallError>
    where
        T: Serialize + DeserializeOwned + 'static,
    {
        let Shared { service, key, name_of, .. } = &*self.shared;
        self.write_timer(
            name,
            Some((delay, Outgoing::new(service, key, name_of(TypeId::of::<T>()), &message))),
        )
    }

    /// Cancels the key's timer with this name, if there is one.
    pub fn cancel_timer(&self, name: &str) -> Result<(), CallError> {
        self.write_timer(name, None)
    }

    /// Sends a message to another key or module: `call.send(Wallets::to("ann", charge))`.
    pub fn send(&self, message: Outgoing) -> Result<(), CallError> {
        self.add_job(|starter| starter.message(&self.shared.key, message))
    }

    /// Starts an effect.
    pub fn start<E: Effect>(&self, effect: E) -> Result<(), CallError> {
        self.send(Outgoing::effect(&effect))
    }

    fn write_timer(&self, name: &str, set: Option<(Duration, Outgoing)>) -> Result<(), CallError> {
        self.add_job(|starter| {
            starter.timer(Starter::timer_name(&self.shared.key, name)?, self.shared.version, set)
        })
    }

    fn add_job(&self, create: impl FnOnce(&mut Starter) -> Result<Job, String>) -> Result<(), CallError> {
        let mut changes = self.shared.changes();
        let too_late =
            || CallError::Wrong("a read, or a call that has its reply, can start nothing".to_owned());
        let changes = changes.as_mut().ok_or_else(too_late)?;

        let job = create(&mut changes.starter).map_err(CallError::Wrong)?;
        changes.jobs.insert(job.name().clone(), job);
        Ok(())
    }
}

/// The partition of an actor. The closure that creates the actor gets it. Cheap to clone.
pub struct VnodeHandle<A: ActorModule>(pub(super) Arc<Inbox<A>>);

impl<A: ActorModule> Clone for VnodeHandle<A> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<A: ActorModule> VnodeHandle<A> {
    /// The number of the partition.
    pub fn partition(&self) -> u16 {
        self.0.place.partition.0
    }

    /// The id under which this actor adds to a `Counter`. No other actor has it, not even this one after a restart.
    /// Count in an `at_first` message: with `at_all`, every replica would add.
    pub fn replica_id(&self) -> ReplicaId {
        self.0.replica_id
    }

    /// The node's clock, in milliseconds since 1970. In a simulation it is the simulated one.
    pub fn now_ms(&self) -> u64 {
        self.0.place.service.node.clock.wall_ms()
    }

    /// The time by which to remove entries that have expired. A majority of the members has reached it, so one wrong
    /// clock removes nothing. It is 0 while a new node has not heard a majority.
    pub fn confirmed_ms(&self) -> u64 {
        self.0.place.service.node.horizon().confirmed_ms.min(self.now_ms())
    }

    /// For calls to other keys, and with `module` to other modules.
    pub fn calls(&self) -> Service<OfActor<A>> {
        Service::new(self.0.place.service.clone())
    }

    /// Replicates the entries of a key that the actor has changed without a call, for example in an interval or in
    /// `stopped`. If that would undo a write that the actor has not seen, see [`ActorModule::rolled_back`].
    pub fn changed(&self, key: &str) {
        self.0.note_changed(key);
    }

    /// Whether this actor is the key's first replica that is up, for work that only one of them should do.
    pub fn is_first_for(&self, key: &str) -> bool {
        let node = &self.0.place.service.node;
        let partition = self.0.place.partition;
        let preflist = self.calls().preflist(key.as_bytes(), node.copies());

        // A fallback has only the writes since its primary has gone down.
        let first = preflist.iter().find(|entry| entry.role == Role::Primary).or(preflist.first());
        first.is_some_and(|first| (first.node, first.partition) == (node.id, partition))
    }
}
