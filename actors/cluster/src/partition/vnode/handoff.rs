//! Tasks of a vnode while its partition is sent to another node: it marks changes, reads changed items, holds back
//! requests, and ends so that its next run uses another data generation. The state machine of the transfer decides when
//! each of these is due.

use super::{HeldMessage, Notice, RunningVnode, TurnOutput, TurnWrites, VnodeActor};
use crate::context::node_core::NodeCore;
use crate::partition::messages::{ReplyTo, Request, VnodeAnswer};
use actix::{ActorContext, Handler};
use bytes::Bytes;
use ringwork_core::gossip::detector::Availability;
use ringwork_core::handoff::dirty::Change;
use ringwork_core::ids::Partition;
use ringwork_core::internal::features::LATE_MESSAGES;
use ringwork_core::module::keyspace::Snapshot;
use ringwork_core::module::store::{Flow, KeyRange, Write};
use ringwork_core::module::vnode::{Item, Merged, VisitItem, Vnode};
use ringwork_core::mutant::{Mutant, planted};
use ringwork_platform::post::Posted;
use ringwork_store::changed_keys::StoredMarks;
use std::panic::{AssertUnwindSafe, catch_unwind};
use tokio::sync::oneshot;

/// The keys that have changed since they were sent to the new owner. `keys` are those that are marked on disk.
pub(super) fn stored_marks(
    node: &NodeCore,
    service: &str,
    partition: Partition,
    keys: Vec<Vec<u8>>,
) -> StoredMarks {
    StoredMarks::new(node.generations.dirty_rows(service, partition), node.generations.next_life(), keys)
}

/// The reply to `Mark`: from now on every change is marked.
pub struct Marking {
    /// Number of changed keys that have not been read.
    pub(crate) waiting: usize,
    /// The data as it was before.
    pub(crate) snapshot: Snapshot,
}

/// Changed keys, with their present items.
#[derive(Default)]
pub struct Fetched {
    /// The encoded items. There are fewer items than keys if some items no longer exist.
    pub(crate) items: Vec<Bytes>,
    /// Each key with the change up to which it was read.
    pub(crate) keys: Vec<(Vec<u8>, Change)>,
    /// Number of changed keys that still have not been read.
    pub(crate) waiting: usize,
    /// The store could not be read. The other fields are then invalid.
    pub(crate) failure: Option<String>,
}

/// Tasks from a transfer. If changes are no longer marked, because there were too many, the reply is `None`.
pub(crate) enum HandoffTask {
    /// Hold back everything that would change the vnode. Replies with the number of changed keys that have not been
    /// read.
    Hold(oneshot::Sender<Option<usize>>),
    /// Mark every change from now on, and begin a new session.
    Mark {
        /// Remove existing dirty keys first.
        anew: bool,
        /// For the reply.
        done: oneshot::Sender<Marking>,
    },
    /// Read changed keys.
    Fetch {
        /// Maximum number of items.
        items_max: usize,
        /// Maximum number of bytes. A single item may be larger.
        bytes_max: usize,
        /// For the reply.
        done: oneshot::Sender<Option<Fetched>>,
    },
    /// The new owner has these keys. Replies with the number of changed keys that have not been read.
    Clean {
        /// Each key with the change up to which it was read.
        keys: Vec<(Vec<u8>, Change)>,
        /// For the reply.
        done: oneshot::Sender<Option<usize>>,
    },
    /// Stop marking changes, and remove the dirty keys.
    Forget,
    /// This node has become the holder.
    Came,
}

/// Ends the vnode after a hold. The requests that were held back go to its next run, in another data generation.
pub(crate) struct Retire<V: Vnode>(pub(crate) oneshot::Sender<Vec<Request<V>>>);

/// An item as it is encoded in a transfer: the version of its layout, then its bytes.
pub(crate) fn encode_item<I: Item>(item: &I) -> Option<Bytes> {
    ringwork_core::module::recovery::encoded(item).ok()
}

/// Whether a new owner understands [`Vnode::OWNER_ROWS`]. An earlier release would store them as items.
pub(crate) fn moves_owner_rows(node: &NodeCore) -> bool {
    let view = node.ring.load();
    let metadata = node.metadata.current();
    let members = Vec::from_iter(view.state().members().map(|(member, _)| member));

    // After a start, the features of a member that is down are unknown. But that one receives nothing.
    let is_absent =
        |member| view.availability(member) == Availability::Down && metadata.said(member).is_none();
    metadata.lacking(LATE_MESSAGES, &members).into_iter().all(is_absent) && !planted(Mutant::LeaveLateRows)
}

type Fold<V> = fn(&Snapshot, &KeyRange, VisitItem<'_, <V as Vnode>::Item>) -> Result<(), <V as Vnode>::Error>;

/// The fold that a transfer reads.
pub(crate) fn fold_of<V: Vnode>(with_owner_rows: bool) -> Fold<V> {
    if with_owner_rows { V::fold_for_new_owner } else { V::fold }
}

impl<V: Vnode> RunningVnode<V> {
    /// Marks the keys that a turn has changed, in the same batch as the changes themselves.
    pub(super) fn mark(&mut self, keys: impl IntoIterator<Item = Vec<u8>>, writes: &mut Vec<Write>) {
        for key in keys {
            let Some(dirty_keys) = &mut self.dirty_keys else { return };
            if !dirty_keys.mark(key, writes) {
                tracing::info!(
                    service = V::SERVICE,
                    partition = self.partition.0,
                    "too many keys have changed during a transfer; restarting it"
                );
                // This must come before the change itself: a transfer record with missing dirty keys would be trusted.
                self.dirty_keys = None;
                self.service.node.generations.update(self.partition, |held| held.outbound = None);
            }
        }
    }

    /// The same for the rows that move with the partition although they are no items.
    pub(super) fn mark_owner_rows(&mut self, writes: &mut Vec<Write>) {
        let Some(prefix) = V::OWNER_ROWS else { return };
        let added = writes.iter().filter(|write| write.value.is_some() && write.key.starts_with(prefix));
        let keys = Vec::from_iter(added.map(|write| write.key.to_vec()));
        self.mark(keys, writes);
    }

    fn handoff(&mut self, task: HandoffTask) {
        match task {
            HandoffTask::Hold(done) => {
                self.held_back.get_or_insert_default();
                let _ = done.send(self.dirty_keys.as_ref().map(|dirty_keys| dirty_keys.dirty.unfetched()));
            }
            HandoffTask::Mark { anew, done } => self.begin_marking(anew, done),
            HandoffTask::Fetch { items_max, bytes_max, done } => {
                let fetched = self.fetch(items_max, bytes_max);
                self.once_seen_is_committed(move || {
                    let _ = done.send(fetched);
                });
            }

            HandoffTask::Clean { keys, done } => {
                let writes =
                    self.dirty_keys.as_mut().map(|marks| marks.acknowledge(keys)).unwrap_or_default();
                if !writes.is_empty() {
                    self.service.node.storage.submit(writes, false, |_| {});
                }
                let _ = done.send(self.dirty_keys.as_ref().map(|marks| marks.dirty.unfetched()));
            }

            HandoffTask::Forget => {
                self.dirty_keys = None;
                self.remove_dirty_keys();
                if self.actor_link.is_some() && self.is_held() {
                    self.notice(Notice::Staying);
                }
            }
            HandoffTask::Came => self.notice_if_held(),
        }
    }

    /// Removes all dirty keys. Dirty keys without a transfer record have no effect, so dirty keys that are not written
    /// yet do no harm.
    fn remove_dirty_keys(&self) {
        let generations = &self.service.node.generations;
        let writes = generations.dirty_key_removal(V::SERVICE, self.partition).unwrap_or_default();
        if !writes.is_empty() {
            self.service.node.storage.submit(writes, false, |_| {});
        }
    }

    fn begin_marking(&mut self, anew: bool, done: oneshot::Sender<Marking>) {
        if !anew && self.dirty_keys.is_none() {
            // Marking has ended, or the session that wrote the record ended before it reached this vnode. This
            // session gets no reply. Without the record, the next one begins anew.
            self.service.node.generations.update(self.partition, |held| held.outbound = None);
            return;
        }
        self.notice(Notice::Sending);
        if anew {
            self.remove_dirty_keys();
            let node = self.service.node.clone();
            self.dirty_keys = Some(stored_marks(&node, V::SERVICE, self.partition, Vec::new()));
        }
        let Some((dirty_keys, state)) = self.dirty_keys.as_mut().zip(self.state.as_ref()) else { return };
        dirty_keys.dirty.begin_session();
        let marking = Marking { waiting: dirty_keys.dirty.unfetched(), snapshot: state.host.snapshot() };
        self.once_seen_is_committed(move || {
            let _ = done.send(marking);
        });
    }

    fn fetch(&mut self, items_max: usize, bytes_max: usize) -> Option<Fetched> {
        let (dirty_keys, state) = self.dirty_keys.as_mut().zip(self.state.as_ref())?;
        let snapshot = state.host.snapshot();

        let fold = fold_of::<V>(moves_owner_rows(&self.service.node));
        let mut fetched = Fetched::default();
        let mut bytes = 0;
        for (key, change) in dirty_keys.dirty.fetch(items_max) {
            if bytes >= bytes_max {
                dirty_keys.dirty.put_back(&key, change);
                continue;
            }

            let range = KeyRange::only(&key);
            let mut found = None;
            let read = catch_unwind(AssertUnwindSafe(|| {
                fold(&snapshot, &range, &mut |item| {
                    found = encode_item(&item);
                    Flow::Break(())
                })
            }));

            let failure = match read {
                Ok(Ok(())) => None,
                Ok(Err(error)) => Some(error.to_string()),
                Err(_) => Some(format!("the module {} panicked while it was read", V::SERVICE)),
            };
            if let Some(why) = failure {
                dirty_keys.dirty.put_back(&key, change);
                fetched.failure.get_or_insert(why);
                continue;
            }

            if let Some(item) = found {
                if bytes + item.len() > bytes_max && !fetched.items.is_empty() {
                    dirty_keys.dirty.put_back(&key, change);
                    bytes = bytes_max;
                    continue;
                }
                bytes += item.len();
                fetched.items.push(item);
            }
            fetched.keys.push((key, change));
        }

        fetched.waiting = dirty_keys.dirty.unfetched();
        Some(fetched)
    }

    /// Merges many items: each in a turn of its own, but all written in one batch.
    pub(super) fn merge_many(&mut self, items: Vec<V::Item>, reply: ReplyTo<V>, sync: bool) {
        let mut all = TurnWrites::default();
        let mut failure = None;
        let mut news = Vec::new();
        let watchers = self.service.watchers.clone();
        let origin = reply.origin();
        let is_echoed = planted(Mutant::MarkEveryArrival);

        for item in items {
            let key = self.dirty_keys.is_some().then(|| item.key());
            let fed = self.fed_key(&item).filter(|_| origin.is_some() || !planted(Mutant::SkipRepairedItems));
            let heard = watchers.interested_in(&item);

            match self.turn(|vnode, _| vnode.merge(item)) {
                Ok(TurnOutput { value, sealed, .. }) => {
                    all.writes.extend(sealed.writes);
                    all.sequence = all.sequence.max(sealed.sequence);
                    all.wait_for = all.wait_for.max(sealed.wait_for);

                    if value == Merged::Conflicting {
                        self.service.node.telemetry.merge_conflicts.increment();
                    }
                    if matches!(value, Merged::Changed | Merged::Conflicting) || is_echoed {
                        self.mark(key, &mut all.writes);
                        self.mark_fed(fed, origin.filter(|_| !is_echoed), &mut all.writes);
                    }
                    news.extend(heard.filter(|_| value == Merged::Changed));
                }
                Err(error) => {
                    failure = Some(error);
                    break;
                }
            }
        }

        // Watchers must also get items that arrive as hints or by a comparison. These may be older than the last item
        // that a watcher has seen, and watchers do not look back that far in the store.
        let tell = move || news.iter().for_each(|(hash, item)| watchers.tell(hash, item));
        match failure {
            None => self.after_commit(all, sync, move |result| {
                if result.is_ok() {
                    tell();
                }
                reply.answer(match result {
                    Ok(committed) => {
                        VnodeAnswer::Merged { merged: Merged::Changed, durable: committed.durable }
                    }
                    Err(error) => VnodeAnswer::Failed(error.to_string()),
                });
            }),
            Some(failure) => {
                self.after_commit(all, sync, move |result| {
                    if result.is_ok() {
                        tell();
                    }
                });
                self.fail(failure, reply);
            }
        }
    }

    /// Ends the vnode, and returns the requests that were held back.
    fn retire(&mut self) -> Vec<Request<V>> {
        if self.actor_link.is_some() && !self.is_held() {
            self.notice(Notice::Gone);
        }
        self.actor_link = None;
        if let Some(mut state) = self.state.take() {
            self.show_standing();
            let ended = catch_unwind(AssertUnwindSafe(|| state.vnode.terminate()));
            if ended.is_err() {
                self.service.node.telemetry.vnode_panics.increment();
            }
        }
        let mut waiting = Vec::new();
        for held in self.held_back.take().unwrap_or_default() {
            // The next run of the vnode schedules its own commands again. For a command that work on the pool has
            // returned, the dropped reply handle answers. An actor's changes go to the holder when they are dropped.
            if let HeldMessage::Request(posted) = held {
                waiting.push(posted.message);
            }
        }
        waiting
    }
}

impl<V: Vnode> Handler<Posted<HandoffTask>> for VnodeActor<V> {
    type Result = ();

    fn handle(&mut self, posted: Posted<HandoffTask>, _: &mut Self::Context) {
        self.running().handoff(posted.message);
    }
}

impl<V: Vnode> Handler<Posted<Retire<V>>> for VnodeActor<V> {
    type Result = ();

    fn handle(&mut self, posted: Posted<Retire<V>>, ctx: &mut Self::Context) {
        let waiting = self.running().retire();
        let _ = posted.message.0.send(waiting);
        ctx.stop();
    }
}
