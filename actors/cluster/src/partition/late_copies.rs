//! Copies of acknowledged writes that a replica has not confirmed. They are sent again: to the same node, or as hints
//! to its fallback once that node is seen as down. A node that returns is not complete while some wait for it. What
//! does not fit here, or cannot be delivered in time, is left to the comparison of replicas.

use crate::partition::messages::{ReplyTo, VnodeAnswer};
use crate::partition::remote::Ask;
use crate::partition::service_core::ServiceCore;
use futures_util::future::join_all;
use ringwork_core::ids::{NodeId, Partition};
use ringwork_core::internal::backoff::Backoff;
use ringwork_core::knobs;
use ringwork_core::module::vnode::{Item, Vnode};
use ringwork_core::ring::KeyHash;
use ringwork_core::wire::codec;
use ringwork_net::awaited::LOOK_INTERVAL;
use ringwork_platform::locks::locked;
use ringwork_platform::spawner::spawn;
use ringwork_platform::time::Moment;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;
use tokio::sync::Notify;

/// The most copies that wait, for each service, and the most bytes in them.
const COPIES_MAX: usize = 65_536;
const BYTES_MAX: usize = 64 << 20;
/// The most copies that are on their way at a time.
const IN_FLIGHT_MAX: usize = 128;
/// How long a copy is tried. A node that has failed is seen as down well before.
const KEPT_FOR: Duration = Duration::from_secs(20);
/// The longest pause between attempts. A node that has returned stays incomplete meanwhile.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// The time limit of one attempt.
const ATTEMPT_WITHIN: Duration = Duration::from_secs(2);

struct LateCopy<I> {
    item: Arc<I>,
    bytes: usize,
    /// The replica that lacks it, and the number of replicas of its key.
    partition: Partition,
    n: usize,
    queued_at: Moment,
    due: Moment,
    until: Moment,
    /// The pause after the next failure of the replica. It doubles each time.
    pause: Duration,
}

/// A copy that a fallback has not confirmed yet. If the holder returns first, the fallback refuses it, and it is in no
/// hints. So it counts as late for as long as this exists.
pub(crate) struct FallbackCopy {
    partition: Partition,
    pub(crate) sent_at: Moment,
}

struct Queue<I> {
    copies: VecDeque<LateCopy<I>>,
    /// The replicas of the copies that are on their way, and when each was queued.
    in_flight: Vec<(Partition, Moment)>,
    /// Bounded by the requests that are under way.
    at_fallbacks: Vec<Weak<FallbackCopy>>,
    bytes: usize,
    given_up: usize,
}

/// The bounded queue of writes that a service has to send to a replica again.
pub(crate) struct LateCopies<V: Vnode> {
    queue: Mutex<Queue<V::Item>>,
    added: Arc<Notify>,
}

impl<V: Vnode> Default for LateCopies<V> {
    fn default() -> Self {
        Self {
            queue: Mutex::new(Queue {
                copies: VecDeque::new(),
                in_flight: Vec::new(),
                at_fallbacks: Vec::new(),
                bytes: 0,
                given_up: 0,
            }),
            added: Arc::default(),
        }
    }
}

impl<I> Queue<I> {
    fn push(&mut self, copy: LateCopy<I>) {
        if self.copies.len() >= knobs::bound("late copies", COPIES_MAX) || self.bytes + copy.bytes > BYTES_MAX
        {
            self.given_up += 1;
            return;
        }
        self.bytes += copy.bytes;
        self.copies.push_back(copy);
    }

    /// Takes the next copies to send, and drops those that are too old.
    fn take_due(&mut self, now: Moment) -> Vec<LateCopy<I>> {
        let mut due = Vec::new();
        for _ in 0..self.copies.len() {
            let Some(copy) = self.copies.pop_front() else { break };
            debug_assert!(self.bytes >= copy.bytes, "a queued copy was not counted");
            self.bytes -= copy.bytes;
            match copy {
                copy if now >= copy.until => self.given_up += 1,
                copy if now >= copy.due => due.push(copy),
                copy => self.push(copy),
            }
            if due.len() == IN_FLIGHT_MAX {
                break;
            }
        }

        self.in_flight = due.iter().map(|copy| (copy.partition, copy.queued_at)).collect();
        due
    }
}

/// How one attempt ended.
enum Attempt {
    Delivered,
    /// The nodes do not agree yet on who takes the copy. Asking again costs little.
    NoTaker,
    Failed,
}

impl<V: Vnode> ServiceCore<V> {
    fn late_copy_queue(&self) -> MutexGuard<'_, Queue<V::Item>> {
        locked(&self.late_copies.queue)
    }

    /// To be called before a copy is sent to a fallback.
    #[cold]
    pub(crate) fn note_fallback_copy(&self, partition: Partition) -> Arc<FallbackCopy> {
        let copy = Arc::new(FallbackCopy { partition, sent_at: self.node.clock.moment() });
        let all = &mut self.late_copy_queue().at_fallbacks;
        if all.len() == all.capacity() {
            all.retain(|copy| copy.strong_count() > 0);
            all.reserve(all.len());
        }

        all.push(Arc::downgrade(&copy));
        copy
    }

    /// Queues the items of a write for those of its `n` replicas that have not confirmed them. They count as late from
    /// `since`, or from now.
    #[cold]
    pub fn send_later(&self, items: Vec<V::Item>, partitions: &[Partition], n: usize, since: Option<Moment>) {
        // A copy must not arrive after a later deletion of its item was forgotten.
        let kept_for =
            V::forgets_deletions_after(&self.config).map_or(KEPT_FOR, |time| KEPT_FOR.min(time / 2));
        let now = self.node.clock.moment();
        let due = now + LOOK_INTERVAL;
        let until = now + kept_for;
        let pause = LOOK_INTERVAL * 2;

        for item in items.into_iter().map(Arc::new) {
            let mut bytes = 0;
            if codec::encode_in_pieces(&*item, &mut |piece| bytes += piece.len()).is_err() {
                continue;
            }
            let mut queue = self.late_copy_queue();
            for partition in partitions.iter().copied() {
                queue.push(LateCopy {
                    item: item.clone(),
                    bytes,
                    partition,
                    n,
                    queued_at: since.unwrap_or(now),
                    due,
                    until,
                    pause,
                });
            }
        }
        self.late_copies.added.notify_one();
    }

    /// Whether a replica on `holder` still lacks a copy that was queued up to this time.
    pub(crate) fn has_late_copies(&self, holder: NodeId, up_to: Moment) -> bool {
        let view = self.node.ring.load();
        if !view.can_be_asked(V::SERVICE, holder) {
            return false;
        }

        let queue = self.late_copy_queue();
        let waiting = queue.copies.iter().map(|copy| (copy.partition, copy.queued_at));
        let at_fallbacks =
            queue.at_fallbacks.iter().filter_map(Weak::upgrade).map(|copy| (copy.partition, copy.sent_at));
        waiting.chain(queue.in_flight.iter().copied()).chain(at_fallbacks).any(|(partition, queued_at)| {
            queued_at <= up_to && view.state().holder(partition) == Some(holder)
        })
    }

    /// Starts the task that sends the copies. It does not keep the service alive while it has nothing to do.
    pub(crate) fn start_late_copies(self: &Arc<Self>) {
        let service = Arc::downgrade(self);
        let added = self.late_copies.added.clone();
        self.node.spawner.on_handoff(move || {
            spawn(async move {
                loop {
                    added.notified().await;
                    let Some(service) = service.upgrade() else { return };
                    service.send_late_copies().await;
                }
            });
        });
    }

    async fn send_late_copies(self: &Arc<Self>) {
        while !self.node.is_stopping() && !self.late_copy_queue().copies.is_empty() {
            let due = self.late_copy_queue().take_due(self.node.clock.moment());
            if due.is_empty() {
                tokio::time::sleep(LOOK_INTERVAL).await;
            }

            let attempts = join_all(due.iter().map(|copy| self.attempt(copy))).await;
            let now = self.node.clock.moment();
            let mut queue = self.late_copy_queue();
            queue.in_flight.clear();
            for (copy, attempt) in due.into_iter().zip(attempts) {
                match attempt {
                    Attempt::Delivered => {}
                    Attempt::NoTaker => queue.push(LateCopy { due: now + LOOK_INTERVAL * 2, ..copy }),
                    Attempt::Failed => {
                        let pause = Backoff::new(copy.pause, PAUSE_MAX).after(1);
                        queue.push(LateCopy { due: now + copy.pause, pause, ..copy });
                    }
                }
            }
        }

        let copies = std::mem::take(&mut self.late_copy_queue().given_up);
        if copies > 0 {
            tracing::info!(service = V::SERVICE, copies, "some replicas lack writes until they are compared");
        }
    }

    /// Sends a copy to the node that has its replica now: the holder or a fallback.
    async fn attempt(self: &Arc<Self>, copy: &LateCopy<V::Item>) -> Attempt {
        let hash = KeyHash::of(V::SERVICE, copy.item.routing_key());
        let preflist = self.node.ring.load().preflist(V::SERVICE, &hash, copy.n);
        let entry = preflist.into_iter().find(|entry| entry.partition == copy.partition);
        let Some(entry) = entry.filter(|entry| self.reaches(entry.node)) else { return Attempt::NoTaker };

        let (reply, answer) = ReplyTo::channel();
        let deadline = self.node.clock.moment() + ATTEMPT_WITHIN;
        self.ask(&entry, (&entry).into(), &Ask::Merge(&*copy.item), reply, deadline, false);
        match tokio::time::timeout(ATTEMPT_WITHIN, answer).await {
            Ok(Ok(Ok(VnodeAnswer::Merged { .. } | VnodeAnswer::Ran { .. }))) => Attempt::Delivered,
            Ok(Ok(Ok(VnodeAnswer::Moved(ownership)))) => {
                self.node.learn(copy.partition, ownership);
                Attempt::NoTaker
            }
            _ => Attempt::Failed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn copy(bytes: usize, due_s: u64) -> LateCopy<()> {
        let (due, until) = (Duration::from_secs(due_s), Duration::from_secs(10));
        LateCopy {
            item: Arc::new(()),
            bytes,
            partition: Partition(0),
            n: 3,
            queued_at: Duration::ZERO,
            due,
            until,
            pause: Duration::ZERO,
        }
    }

    #[test]
    fn the_queue_is_bounded_in_bytes_and_time() {
        let mut queue = Queue {
            copies: VecDeque::new(),
            in_flight: Vec::new(),
            at_fallbacks: Vec::new(),
            bytes: 0,
            given_up: 0,
        };
        queue.push(copy(BYTES_MAX - 1, 5));
        queue.push(copy(1, 1));
        queue.push(copy(1, 1));
        assert_eq!((queue.copies.len(), queue.given_up), (2, 1));

        assert_eq!(queue.take_due(Duration::from_secs(1)).len(), 1);
        assert!(queue.take_due(Duration::from_secs(10)).is_empty());
        assert_eq!((queue.bytes, queue.given_up), (0, 2));
    }
}
