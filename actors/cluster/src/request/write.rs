//! Collects the acknowledgements of one write, on any thread. It wakes its coordinator once, when the result is known,
//! and then continues while replies arrive: if a partition has moved, the write is sent to its new holder even if no
//! request waits any more, because that replica is needed, too.
//!
//! If a replica's node is lost while the request waits, the items go to the node that replaces it, soon after the lost
//! one is seen as down. A replica that gets an item twice keeps it once. What a replica has not confirmed in the end is
//! queued as a late copy.

use super::{MOVES_FOLLOWED_MAX, Objections, Service, WriteResult};
use crate::context::quarantine::CRASH_KNOWN_AFTER;
use crate::partition::late_copies::FallbackCopy;
use crate::partition::messages::{Lost, ReplyTo, Sink, VnodeAnswer};
use crate::partition::remote::Ask;
use ringwork_core::cluster::membership::Ownership;
use ringwork_core::ids::{NodeId, Partition};
use ringwork_core::internal::reason::Reason;
use ringwork_core::knobs;
use ringwork_core::module::vnode::{Merged, Vnode};
use ringwork_core::ring::KeyHash;
use ringwork_core::routing::preflist::{Preflist, PreflistEntry, Role};
use ringwork_core::routing::quorum::{Answer, Refusal, Verdict, WriteQuorum};
use ringwork_platform::locks::locked;
use ringwork_platform::time::Moment;
use smallvec::SmallVec;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Poll, Waker};

/// What happens to a write if a replica declines an item.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OnDecline {
    /// The write ends, and the client has to decide again.
    Ends,
    /// Counts as an acknowledgement: the item came from a replica, and the replica has a newer one.
    CountAsAck,
}

/// How the items of a write are sent.
#[derive(Clone, Copy)]
pub(super) struct SendOptions {
    pub(super) on_decline: OnDecline,
    pub(super) deadline: Moment,
    pub(super) sync: bool,
    /// The key and its number of replicas, to find replacements; `None` if only primaries may be asked.
    pub(super) replaced_from: Option<(KeyHash, usize)>,
}

/// The longest pause before items are sent to the same node again, in polls. It starts at one poll and doubles.
const BACKOFF_POLLS_MAX: u32 = 16;

/// The reply of a replica to a command, and the items that it has changed.
pub(super) type Ran<V> = (<V as Vnode>::Reply, Vec<<V as Vnode>::Item>);

/// One write in progress: its items, and the replicas that have acknowledged them.
pub(super) struct WriteGather<V: Vnode> {
    /// Replies come through a plain reference, and may have to send the items again.
    me: Weak<Self>,
    service: Service<V>,
    replicas: usize,
    items: Vec<V::Item>,
    /// What every replica runs, in place of merging items.
    command: Option<V::Command>,
    /// What the replicas that have run it have returned.
    ran: Mutex<Vec<Ran<V>>>,
    sending: SendOptions,
    state: Mutex<WriteState>,
    objections: Mutex<Objections<V::Reply>>,
}

struct WriteState {
    quorum: WriteQuorum,
    places: Vec<ReplicaWrite>,
    verdict: Option<Verdict>,
    declined: Option<Merged>,
    /// The replica that has got a command before the others, until it has answered.
    awaited: Option<usize>,
    waker: Option<Waker>,
}

struct ReplicaWrite {
    entry: PreflistEntry,
    /// Number of items that this replica has not acknowledged.
    left: usize,
    durable: bool,
    followed: usize,
    answered: bool,
    /// The answer was that the replica has the items, or later ones.
    confirmed: bool,
    /// Set from the first attempt at a fallback until the items are confirmed.
    at_fallback: Option<Arc<FallbackCopy>>,
    /// How often the items were sent. Replies to earlier attempts do not count.
    attempt: u32,
    /// The node cannot be reached, and the replica has no other one yet.
    lost: Option<Answer>,
    /// A node that was lost may have the items.
    may_be_done: bool,
    /// The items were sent again because only others reach the node.
    by_relay: bool,
    /// The polls to skip before the items are sent to the same node again: this time, and the next time.
    polls_left: u32,
    backoff_polls: u32,
}

impl ReplicaWrite {
    fn new(entry: PreflistEntry, items: usize) -> Self {
        Self {
            entry,
            left: items,
            durable: true,
            followed: 0,
            answered: false,
            confirmed: false,
            at_fallback: None,
            attempt: 0,
            lost: None,
            may_be_done: false,
            by_relay: false,
            polls_left: 0,
            backoff_polls: 1,
        }
    }

    /// Whether a reply to this attempt counts.
    fn expects(&self, attempt: u32) -> bool {
        self.attempt == attempt && self.lost.is_none() && !self.answered
    }

    /// Whether the items may be sent to the same node again now.
    fn may_repeat(&mut self) -> bool {
        if self.polls_left > 0 {
            self.polls_left -= 1;
            return false;
        }
        self.polls_left = self.backoff_polls;
        self.backoff_polls = (self.backoff_polls * 2).min(BACKOFF_POLLS_MAX);
        true
    }
}

impl WriteState {
    /// Records the reply of a replica for all items. Returns whom to wake, after the lock is released.
    fn take(&mut self, replica: usize, mut answer: Answer, declined: Option<Merged>) -> Option<Waker> {
        if self.declined.is_none() {
            self.declined = declined;
        }
        if let Some(place) = self.places.get_mut(replica) {
            place.answered = true;
            place.confirmed = matches!(answer, Answer::Done { .. } | Answer::Declined);
            if place.confirmed {
                place.at_fallback = None;
            }
            if place.may_be_done && matches!(answer, Answer::Refused(_)) {
                answer = Answer::Failed;
            }
        }
        let was_awaited = self.awaited.take_if(|awaited| *awaited == replica).is_some();
        match self.quorum.answer(replica, answer) {
            None if !was_awaited => return None,
            None => {}
            verdict => self.verdict = verdict,
        }
        self.waker.take()
    }
}

impl<V: Vnode> WriteGather<V> {
    #[inline]
    pub(super) fn new(
        service: &Service<V>,
        quorum: WriteQuorum,
        preflist: &Preflist,
        items: Vec<V::Item>,
        sending: SendOptions,
    ) -> Arc<Self> {
        Self::with_command(service, quorum, preflist, items, None, sending)
    }

    /// Sends either items or a command.
    #[inline]
    pub(super) fn with_command(
        service: &Service<V>,
        quorum: WriteQuorum,
        preflist: &Preflist,
        items: Vec<V::Item>,
        command: Option<V::Command>,
        sending: SendOptions,
    ) -> Arc<Self> {
        debug_assert!(items.is_empty() || command.is_none());

        let replicas = preflist.len();
        let parts = items.len() + usize::from(command.is_some());
        let places = preflist.iter().map(|entry| ReplicaWrite::new(*entry, parts)).collect();
        let state = WriteState { quorum, places, verdict: None, declined: None, awaited: None, waker: None };
        Arc::new_cyclic(|me| Self {
            me: me.clone(),
            service: service.clone(),
            replicas,
            items,
            command,
            ran: Mutex::default(),
            sending,
            state: Mutex::new(state),
            objections: Mutex::default(),
        })
    }

    fn state(&self) -> MutexGuard<'_, WriteState> {
        locked(&self.state)
    }

    pub(super) fn objections(&self) -> MutexGuard<'_, Objections<V::Reply>> {
        locked(&self.objections)
    }

    pub(super) fn ran(&self) -> MutexGuard<'_, Vec<Ran<V>>> {
        locked(&self.ran)
    }

    /// The number of requests that each replica gets.
    fn parts(&self) -> usize {
        self.items.len() + usize::from(self.command.is_some())
    }

    pub(super) fn replicas(&self) -> usize {
        self.replicas
    }

    /// Sends all items to a replica. The replica counts once it has acknowledged all of them.
    pub(super) fn send(self: &Arc<Self>, replica: usize) {
        let found = self.state().places.get(replica).map(|place| (place.entry, place.attempt));
        let Some((entry, attempt)) = found else { return };
        if entry.role == Role::Fallback {
            let copy = self.service.0.note_fallback_copy(entry.partition);
            self.state().places[replica].at_fallback.get_or_insert(copy);
        }

        for number in 0..self.parts().min(self.window()) {
            self.send_item(replica, number, &entry, attempt);
        }
    }

    /// Sends the command to one replica, and to the others when that has answered, or has had the time to report a
    /// crash. They also get it if the caller goes away.
    pub(super) async fn send_to_one_first(self: &Arc<Self>) {
        struct OnDrop<F: FnMut()>(F);

        impl<F: FnMut()> Drop for OnDrop<F> {
            fn drop(&mut self) {
                self.0();
            }
        }

        let (own, latencies) = (self.service.0.node.id, &self.service.0.node.peers.latencies);
        let nodes = SmallVec::<[_; 5]>::from_iter(self.state().places.iter().map(|place| place.entry.node));
        let local = nodes.iter().position(|node| *node == own);
        let first = local.or_else(|| nodes.iter().position(|node| !latencies.is_late(*node))).unwrap_or(0);
        let _others = OnDrop(|| (0..self.replicas).filter(|it| *it != first).for_each(|it| self.send(it)));

        self.state().awaited = Some(first);
        self.send(first);
        let answered = poll_fn(|cx| {
            let mut state = self.state();
            state.waker = Some(cx.waker().clone());
            if state.awaited.is_none() { Poll::Ready(()) } else { Poll::Pending }
        });
        let is_late = tokio::time::timeout(CRASH_KNOWN_AFTER, answered).await.is_err();
        if let Some(late) = nodes.get(first).filter(|node| is_late && **node != own) {
            latencies.note_late(*late);
        }
    }

    /// How many items may be on their way to one replica. A turn can change more than a vnode's mailbox takes, so each
    /// further item is sent when an earlier one is acknowledged.
    fn window(&self) -> usize {
        knobs::bound("items on their way", (self.service.0.node.limits.vnode_in_flight_max / 4).max(1))
    }

    fn send_item(self: &Arc<Self>, replica: usize, number: usize, entry: &PreflistEntry, attempt: u32) {
        let Some(ask) = self.items.get(number).map(Ask::Merge).or(self.command.as_ref().map(Ask::Run)) else {
            return;
        };
        let reply =
            ReplyTo::new(self.clone(), (attempt as usize * self.replicas + replica) * self.parts() + number);
        let SendOptions { deadline, sync, .. } = self.sending;
        self.service.0.ask(entry, entry.into(), &ask, reply, deadline, sync);
    }

    /// The replica, the item and the attempt that a reply is for.
    fn sent_as(&self, place: usize) -> (usize, usize, u32) {
        let (parts, replicas) = (self.parts().max(1), self.replicas.max(1));
        (place / parts % replicas, place % parts, (place / parts / replicas) as u32)
    }

    /// The node of a replica cannot be reached. The answer counts only if no other node replaces it before the
    /// deadline. [`Self::replace_down_replicas`] looks for one: this function may run where many requests are
    /// released at once.
    fn node_lost(&self, replica: usize, attempt: u32, lost: Lost) {
        let answer = match lost {
            Lost::Unsent(why) => Answer::Refused(Refusal::Unavailable(why)),
            Lost::Sent(_) => Answer::Failed,
        };
        let waker = {
            let mut state = self.state();
            let waits = self.sending.replaced_from.is_some() && state.verdict.is_none();
            let Some(place) = state.places.get_mut(replica).filter(|place| place.expects(attempt)) else {
                return;
            };
            place.may_be_done |= answer == Answer::Failed;
            if waits {
                place.lost = Some(answer);
                return;
            }
            state.take(replica, answer, None)
        };
        waker.into_iter().for_each(Waker::wake);
    }

    /// Sends the items to another node if that of the replica is down; or again to the same one, if that was lost and
    /// is connected again, or can only be reached through a relay.
    fn replace(self: &Arc<Self>, replica: usize) {
        let Some((hash, n)) = self.sending.replaced_from else { return };
        let node = &self.service.0.node;
        let view = node.ring.load();

        {
            let mut state = self.state();
            let others: SmallVec<[NodeId; 5]> = (state.places.iter().enumerate())
                .filter(|(place, _)| *place != replica)
                .map(|(_, place)| place.entry.node)
                .collect();
            let Some(place) = state.places.get_mut(replica).filter(|place| !place.answered) else { return };

            let next = match view.replacement(V::SERVICE, &hash, n, &place.entry, &others) {
                Some(next) => next,
                None if place.lost.is_some() && self.service.0.reaches(place.entry.node) => {
                    if !place.may_repeat() {
                        return;
                    }
                    place.entry
                }
                None if !place.by_relay && node.peers.detours.contains(place.entry.node) => {
                    place.by_relay = true;
                    place.entry
                }
                None => return,
            };

            // Unless the earlier attempt was reported as lost, it may still arrive.
            place.may_be_done |= place.lost.is_none();
            (place.entry, place.lost, place.left, place.durable) = (next, None, self.parts(), true);
            place.attempt += 1;
            state.quorum.relocate(replica, next.node, next.role == Role::Primary);
        }

        self.send(replica);
    }

    /// The request has waited for a while: notes the nodes that it waits for, and replaces those that are down.
    pub(super) fn replace_down_replicas(self: &Arc<Self>) {
        let waiting: SmallVec<[(usize, NodeId); 5]> = (self.state().places.iter().enumerate())
            .filter(|(_, place)| !place.answered)
            .map(|(replica, place)| (replica, place.entry.node))
            .collect();
        let node = &self.service.0.node;
        node.peers.awaited.note(waiting.iter().map(|(_, of)| *of).filter(|of| *of != node.id));
        waiting.into_iter().for_each(|(replica, _)| self.replace(replica));
    }

    fn moved(self: &Arc<Self>, replica: usize, number: usize, attempt: u32, ownership: Ownership) {
        let next = {
            let view = self.service.0.node.ring.load();
            let mut state = self.state();
            let waits = self.sending.replaced_from.is_some() && state.verdict.is_none();
            let Some(place) = state.places.get_mut(replica).filter(|place| place.expects(attempt)) else {
                return;
            };

            let is_same = place.entry.role == Role::Fallback && place.entry.possession == ownership;
            if waits && is_same && !view.can_be_asked(V::SERVICE, ownership.holder) {
                // The fallback does not know yet that the holder is down. It is asked again at the next poll.
                let why = "the fallback does not see the holder as down yet".to_owned();
                place.lost = Some(Answer::Refused(Refusal::Unavailable(why)));
                return;
            }

            place.followed += 1;
            let limit = usize::from(MOVES_FOLLOWED_MAX) * self.parts();
            (place.followed <= limit).then_some(place.entry)
        };

        match next {
            Some(entry) => {
                let entry = self.service.follow(&entry, ownership);
                {
                    let mut state = self.state();
                    state.quorum.relocate(replica, entry.node, true);
                    if let Some(place) = state.places.get_mut(replica) {
                        place.entry = entry;
                    }
                }
                self.send_item(replica, number, &entry, attempt);
            }
            None => {
                let why =
                    Refusal::Unavailable("the partition moves faster than it can be followed".to_owned());
                self.take(replica, Answer::Refused(why), None);
            }
        }
    }

    fn item_answered(self: &Arc<Self>, replica: usize, number: usize, attempt: u32, answer: VnodeAnswer<V>) {
        let (answer, declined) = match answer {
            VnodeAnswer::Moved(ownership) => return self.moved(replica, number, attempt, ownership),
            VnodeAnswer::Merged { merged: merged @ (Merged::Absorbed | Merged::Conflicting), durable } => {
                match self.sending.on_decline {
                    OnDecline::Ends => (Answer::Declined, Some(merged)),
                    OnDecline::CountAsAck => {
                        self.objections().declined = Some(merged);
                        (Answer::Done { durable }, None)
                    }
                }
            }
            VnodeAnswer::Merged { durable, .. } => (Answer::Done { durable }, None),
            VnodeAnswer::Ran { reply, touched, durable } if self.command.is_some() => {
                self.ran().push((reply, touched));
                (Answer::Done { durable }, None)
            }
            VnodeAnswer::Ran { reply, durable, .. } => {
                self.objections().replies.push(reply);
                (Answer::Done { durable }, None)
            }
            VnodeAnswer::Reply { .. } => (Answer::Done { durable: false }, None),
            VnodeAnswer::Refused(Refusal::Unavailable(why))
                if Reason::of(why.as_str()) == Some(Reason::MessageUnreadable) =>
            {
                self.objections().failure = Some(why.clone());
                (Answer::Refused(Refusal::Unavailable(why)), None)
            }
            VnodeAnswer::Refused(refusal) => (Answer::Refused(refusal), None),
            VnodeAnswer::Failed(why) => {
                self.objections().failure = Some(why);
                (Answer::Failed, None)
            }
            VnodeAnswer::Page(_) => (Answer::Failed, None),
        };

        let waker = {
            let mut state = self.state();
            let Some(place) = state.places.get_mut(replica).filter(|place| place.expects(attempt)) else {
                return;
            };

            let answer = match answer {
                Answer::Done { durable } => {
                    place.left = place.left.saturating_sub(1);
                    place.durable &= durable;
                    if place.left > 0 {
                        let entry = place.entry;
                        drop(state);
                        return self.send_item(replica, number + self.window(), &entry, attempt);
                    }
                    Answer::Done { durable: place.durable }
                }
                other => other,
            };
            state.take(replica, answer, declined)
        };
        waker.into_iter().for_each(Waker::wake);
    }

    /// Records the reply of a replica for all items.
    pub(super) fn take(&self, replica: usize, answer: Answer, declined: Option<Merged>) {
        let waker = self.state().take(replica, answer, declined);
        waker.into_iter().for_each(Waker::wake);
    }

    pub(super) async fn verdict(&self) -> Verdict {
        poll_fn(|cx| {
            let mut state = self.state();
            match &state.verdict {
                Some(verdict) => Poll::Ready(verdict.clone()),
                None => {
                    state.waker = Some(cx.waker().clone());
                    Poll::Pending
                }
            }
        })
        .await
    }

    pub(super) fn deadline(&self) -> Verdict {
        let lost: SmallVec<[(usize, Answer); 5]> = (self.state().places.iter_mut().enumerate())
            .filter_map(|(replica, place)| Some((replica, place.lost.take()?)))
            .collect();
        for (replica, answer) in lost {
            self.take(replica, answer, None);
        }
        let mut state = self.state();
        state.verdict.clone().unwrap_or_else(|| state.quorum.deadline())
    }

    pub(super) fn written<R>(&self, verdict: Verdict, reply: Option<R>, w: usize) -> WriteResult<R> {
        let state = self.state();
        let mut nodes: Vec<NodeId> = Vec::with_capacity(self.replicas);
        let mut acks = 0;
        for place in state.quorum.confirmed_by().filter_map(|replica| state.places.get(replica)) {
            acks += 1;
            if !nodes.contains(&place.entry.node) {
                nodes.push(place.entry.node);
            }
        }
        let alone = w > 1 && nodes.len() == 1;
        WriteResult { verdict, declined: state.declined, reply, acks, nodes, alone }
    }
}

/// The gather is dropped when its request has ended and no more replies can come.
impl<V: Vnode> Drop for WriteGather<V> {
    fn drop(&mut self) {
        let state = self.state.get_mut().unwrap_or_else(PoisonError::into_inner);
        let (Some(Verdict::Done), Some((_, n))) = (&state.verdict, self.sending.replaced_from) else {
            return;
        };
        if state.places.iter().all(|place| place.confirmed) {
            return;
        }

        let lacking = state.places.iter().filter(|place| !place.confirmed);
        let lacking: SmallVec<[Partition; 5]> = lacking.map(|place| place.entry.partition).collect();
        let ran = self.ran.get_mut().unwrap_or_else(PoisonError::into_inner);
        ran.dedup_by(|one, other| one.1 == other.1);
        self.items.extend(ran.drain(..).flat_map(|(_, changed)| changed));
        if !self.items.is_empty() {
            let since =
                state.places.iter().filter_map(|place| Some(place.at_fallback.as_ref()?.sent_at)).min();
            self.service.0.send_later(std::mem::take(&mut self.items), &lacking, n, since);
        }
    }
}

impl<V: Vnode> Sink<V> for WriteGather<V> {
    fn answer(&self, place: usize, answer: VnodeAnswer<V>) {
        let (replica, number, attempt) = self.sent_as(place);
        if let Some(me) = self.me.upgrade() {
            me.item_answered(replica, number, attempt, answer);
        }
    }

    fn lost(&self, place: usize, lost: Lost) {
        let (replica, _, attempt) = self.sent_as(place);
        self.node_lost(replica, attempt, lost);
    }
}
