//! Collects the replies to one read, and sends its requests: first to r replicas, then to another one if a replica
//! fails, is late or is not complete, and to all nodes with hinted data if too few replicas are complete. Core decides
//! when the replies are sufficient.
//!
//! If the module has a digest read for the command, one replica gets the command itself and the others get the digest
//! read. A replica whose digest shows more than the full replies contain then gets the command, too. The module decides
//! what a digest contains and when it is sufficient.

use super::local_read::LocalRead;
use super::{MOVES_FOLLOWED_MAX, ReadFailure, ReadResult, Service};
use crate::context::quarantine::CRASH_KNOWN_AFTER;
use crate::partition::messages::{Lost, ReplyTo, Sink, VnodeAnswer};
use crate::partition::remote::Ask;
use ringwork_core::ids::{NodeId, Partition};
use ringwork_core::knobs;
use ringwork_core::module::vnode::Vnode;
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::routing::coordination::moving;
use ringwork_core::routing::preflist::{Preflist, PreflistEntry, Role};
use ringwork_core::routing::quorum::{ReadAnswer, ReadQuorum, ReadStep, Refusal};
use ringwork_net::awaited::LOOK_INTERVAL;
use ringwork_platform::locks::locked;
use ringwork_platform::time::Moment;
use smallvec::SmallVec;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::{Poll, Waker};
use std::time::Duration;

/// How long a read with too few complete replicas waits for nodes with hinted data.
const DEGRADED_WAIT: Duration = Duration::from_secs(1);
/// Maximum number of nodes with hinted data that one read asks. More than this can hardly have been fallbacks for one
/// key.
const HINTED_ASKED_MAX: usize = 64;
/// More than a read has replicas and nodes with hinted data. A reply is labelled with its place and its attempt.
const PLACES: usize = 1 << 16;

/// One read in progress: the replicas that were asked, and their replies.
pub(super) struct ReadGather<V: Vnode> {
    /// Replies come through a plain reference, and may have to ask again.
    me: Weak<Self>,
    service: Service<V>,
    command: V::Command,
    /// The digest read, for replicas that need not send the full reply.
    digest: Option<V::Command>,
    deadline: Moment,
    /// Number of entries of the preference list. The places after them are nodes with hinted data.
    listed: usize,
    /// A node that was asked could not be reached.
    lost: AtomicBool,
    state: Mutex<ReadState<V>>,
}

struct ReadState<V: Vnode> {
    quorum: ReadQuorum,
    places: Vec<ReplicaRead<V>>,
    /// A replica that was asked before the gathering began.
    local: Option<Arc<LocalRead<V>>>,
    news: bool,
    waker: Option<Waker>,
}

struct ReplicaRead<V: Vnode> {
    entry: PreflistEntry,
    reply: Option<V::Reply>,
    asked: bool,
    /// It gets the command itself, not the digest read.
    whole: bool,
    /// It was asked and will not answer.
    refused: bool,
    /// Whether it has replied as a complete replica; `None` without a reply.
    is_complete: Option<bool>,
    followed: u8,
    /// It was asked again because only others reach its node.
    by_relay: bool,
    /// How often it was asked. Replies to earlier questions do not count.
    attempt: u32,
}

impl<V: Vnode> ReplicaRead<V> {
    fn new(entry: PreflistEntry) -> Self {
        Self {
            entry,
            reply: None,
            asked: false,
            whole: false,
            refused: false,
            is_complete: None,
            followed: 0,
            by_relay: false,
            attempt: 0,
        }
    }
}

impl<V: Vnode> ReadGather<V> {
    pub(super) fn new(
        service: &Service<V>,
        quorum: ReadQuorum,
        preflist: &Preflist,
        command: V::Command,
        deadline: Moment,
        local: Option<Arc<LocalRead<V>>>,
    ) -> Arc<Self> {
        let listed = preflist.len();
        // With only one reply there is nothing to compare.
        let compares = quorum.answers_needed() > 1;
        let understood =
            || V::GLANCE_FEATURE.is_none_or(|feature| service.0.node.metadata.is_active(feature));
        let digest = if compares && understood() { V::digest(&command) } else { None };
        let places = preflist.iter().copied().map(ReplicaRead::new).collect();
        let state = ReadState { quorum, places, local, news: false, waker: None };
        let service = service.clone();
        let lost = AtomicBool::new(false);
        let state = Mutex::new(state);
        Arc::new_cyclic(|me| Self { me: me.clone(), service, command, digest, deadline, listed, lost, state })
    }

    /// The primaries that have replied, unless one of them is complete.
    pub(super) fn primaries_in_doubt(&self) -> Vec<PreflistEntry> {
        let places = &self.state().places;
        if places.iter().any(|place| place.is_complete == Some(true)) {
            return Vec::new();
        }
        let replied = places.iter().filter(|place| place.is_complete.is_some()).map(|place| place.entry);
        replied.filter(|entry| entry.node == entry.possession.holder).collect()
    }

    /// The command that is asked.
    pub(super) fn command(&self) -> &V::Command {
        &self.command
    }

    /// Whether a node that was asked could not be reached.
    pub(super) fn has_lost(&self) -> bool {
        self.lost.load(Ordering::Relaxed)
    }

    fn state(&self) -> MutexGuard<'_, ReadState<V>> {
        locked(&self.state)
    }

    /// Asks a replica. It gets the full command if no other replica has sent a full reply or is still expected to. With
    /// `hurry`, only full replies that have arrived count.
    fn ask_next(self: &Arc<Self>, replica: usize, hurry: bool) {
        {
            let mut state = self.state();
            let tells =
                |place: &ReplicaRead<V>| place.reply.is_some() || (place.asked && !place.refused && !hurry);
            let replied = state.places.iter().any(|place| place.whole && tells(place));
            if let Some(place) = state.places.get_mut(replica) {
                place.whole = !replied || replica >= self.listed;
            }
        }
        self.ask(replica);
    }

    fn ask(self: &Arc<Self>, replica: usize) {
        let (entry, whole, attempt, local) = {
            let mut state = self.state();
            let Some(place) = state.places.get_mut(replica) else { return };
            place.asked = true;
            place.attempt += 1;
            let entry = place.entry;
            (entry, place.whole, place.attempt, state.local.take_if(|local| local.entry == entry))
        };
        debug_assert!(replica < PLACES);
        let reply = ReplyTo::new(self.clone(), attempt as usize * PLACES + replica);
        if let Some(local) = local {
            return local.forward(reply);
        }

        let command = self.digest.as_ref().filter(|_| !whole).unwrap_or(&self.command);
        let ask = Ask::Read(command);
        self.service.0.ask(&entry, (&entry).into(), &ask, reply, self.deadline, false);
    }

    fn ask_hinted(self: &Arc<Self>) {
        let (first, count) = {
            let mut state = self.state();
            let partitions: Vec<Partition> = state.places.iter().map(|place| place.entry.partition).collect();
            let hinted = self.service.0.node.ring.load().hinted_of(V::SERVICE, &partitions);
            let known = |entry: &PreflistEntry| {
                let same = |place: &ReplicaRead<V>| {
                    place.entry.node == entry.node && place.entry.partition == entry.partition
                };
                state.places.iter().any(same)
            };
            let fresh: Vec<PreflistEntry> = hinted
                .into_iter()
                .filter(|entry| !known(entry) && !planted(Mutant::NeverAskStrays))
                .take(knobs::bound("hinted nodes asked", HINTED_ASKED_MAX))
                .collect();
            let first = state.places.len();
            state.quorum.hinted_asked(fresh.len());
            state.places.extend(fresh.into_iter().map(ReplicaRead::new));
            (first, state.places.len() - first)
        };
        for replica in first..first + count {
            self.ask_next(replica, false);
        }
    }

    /// Sends requests and waits until core reports that the replies are sufficient, or cannot be.
    /// A cautious read gives its first replica the time to report a crash, before another one runs the command.
    pub(super) async fn carry_out(
        self: Arc<Self>,
        is_cautious: bool,
    ) -> Result<ReadResult<V::Reply>, ReadFailure> {
        let clock = &self.service.0.node.clock;
        let mut degraded_until = None;
        let mut waits_for_first = is_cautious && self.digest.is_none();

        loop {
            let step = self.state().quorum.step();
            match step {
                ReadStep::Ask(replica) => {
                    self.ask_next(replica, false);
                    if std::mem::take(&mut waits_for_first) {
                        self.news_within(clock.moment(), CRASH_KNOWN_AFTER).await;
                    }
                }
                ReadStep::AskHinted => {
                    degraded_until = Some(clock.moment() + DEGRADED_WAIT);
                    self.ask_hinted();
                }
                ReadStep::Done { degraded } => {
                    if let Some(answered) = self.settle(degraded) {
                        return answered;
                    }
                }
                // After the deadline the result is a timeout, not a refusal.
                ReadStep::Ended(_) if clock.moment() >= self.deadline => return Err(ReadFailure::Deadline),
                ReadStep::Ended(refusal) => return Err(ReadFailure::Refused(refusal)),

                ReadStep::Wait => {
                    let now = clock.moment();
                    let waited = degraded_until.is_some_and(|until| now >= until);
                    if waited
                        && self.state().quorum.give_up_on_the_rest()
                        && let Some(answered) = self.settle(true)
                    {
                        return answered;
                    }

                    let patience = match degraded_until {
                        Some(until) if until > now => until - now,
                        Some(_) => Duration::MAX,
                        None if is_cautious => self.hedge_delay().max(CRASH_KNOWN_AFTER),
                        None => self.hedge_delay(),
                    };
                    let patience = self.deadline.saturating_sub(now).min(patience);

                    if !self.news_within(now, patience).await {
                        let now = clock.moment();
                        if degraded_until.is_some()
                            && self.state().quorum.give_up_on_the_rest()
                            && let Some(answered) = self.settle(true)
                        {
                            return answered;
                        }
                        if now >= self.deadline {
                            return Err(ReadFailure::Deadline);
                        }

                        let further = self.state().quorum.hedge();
                        if let Some(replica) = further {
                            self.service.0.node.telemetry.reads_hedged.increment();
                            self.ask_next(replica, true);
                        }
                    }
                }
            }
        }
    }

    /// How long to wait for the replicas that were asked before asking another one: as long as the slowest of them
    /// usually takes.
    fn hedge_delay(&self) -> Duration {
        let state = self.state();
        let waiting = state.places.iter().filter(|place| place.asked && place.reply.is_none());
        self.service.0.node.peers.latencies.patience_with(waiting.map(|place| place.entry.node))
    }

    /// Waits for a reply. Returns whether there was one. Meanwhile it notes the nodes that are late.
    async fn news_within(self: &Arc<Self>, now: Moment, patience: Duration) -> bool {
        let (until, mut left) = (now + patience, patience);
        loop {
            if tokio::time::timeout(left.min(LOOK_INTERVAL), self.news()).await.is_ok() {
                return true;
            }
            if left <= LOOK_INTERVAL {
                return false;
            }
            self.note_late();
            left = until.saturating_sub(self.service.0.node.clock.moment());
        }
    }

    /// Notes the nodes that are late, and asks those again that only others reach.
    fn note_late(self: &Arc<Self>) {
        let node = &self.service.0.node;
        let mut by_relay = Vec::new();
        let mut state = self.state();
        let waiting = |place: &&mut ReplicaRead<V>| place.asked && place.reply.is_none() && !place.refused;
        let late: Vec<NodeId> = (state.places.iter_mut().enumerate())
            .filter(|(_, place)| waiting(place) && place.entry.node != node.id)
            .map(|(replica, place)| {
                if !place.by_relay && node.peers.detours.contains(place.entry.node) {
                    place.by_relay = true;
                    by_relay.push(replica);
                }
                place.entry.node
            })
            .collect();
        drop(state);
        node.peers.awaited.note(late);
        by_relay.into_iter().for_each(|replica| self.ask(replica));
    }

    async fn news(&self) {
        poll_fn(|cx| {
            let mut state = self.state();
            if std::mem::take(&mut state.news) {
                return Poll::Ready(());
            }
            state.waker = Some(cx.waker().clone());
            Poll::Pending
        })
        .await;
    }

    /// Ends the read. Returns `None` if a digest shows more than the full replies contain; that replica is then asked
    /// for all of it.
    fn settle(self: &Arc<Self>, degraded: bool) -> Option<Result<ReadResult<V::Reply>, ReadFailure>> {
        let mut state = self.state();
        let mut at = SmallVec::<[_; 3]>::new();
        let mut entries = SmallVec::<[_; 3]>::new();
        let mut replies = SmallVec::<[_; 3]>::new();
        for (place, replied) in state.places.iter_mut().enumerate() {
            if let Some(reply) = replied.reply.take() {
                at.push(place);
                entries.push(replied.entry);
                replies.push(reply);
            }
        }

        let to_read =
            if self.digest.is_some() { V::needs_full_read(&self.command, &replies) } else { Vec::new() };
        // A module cannot always tell a full reply from a digest.
        let to_read = to_read.into_iter().filter_map(|replied| at.get(replied).copied());
        let to_read: Vec<usize> = to_read.filter(|place| !state.places[*place].whole).collect();
        if to_read.is_empty() {
            drop(state);
            return Some(self.service.resolve(&self.command, self.deadline, degraded, &entries, &replies));
        }

        // The read goes on, so the replies are needed again.
        for (place, reply) in at.into_iter().zip(replies) {
            if let Some(place) = state.places.get_mut(place) {
                place.reply = Some(reply);
            }
        }
        for replica in &to_read {
            state.quorum.asked_again(*replica);
            if let Some(place) = state.places.get_mut(*replica) {
                (place.reply, place.whole) = (None, true);
            }
        }

        drop(state);
        self.service.0.node.telemetry.reads_asked_whole.increment();
        to_read.into_iter().for_each(|replica| self.ask(replica));
        None
    }

    fn replied(self: &Arc<Self>, replica: usize, attempt: u32, answer: VnodeAnswer<V>) {
        if self.state().places.get(replica).is_none_or(|place| place.attempt != attempt) {
            return;
        }

        let answer = match answer {
            VnodeAnswer::Moved(ownership) => {
                let again = {
                    let mut state = self.state();
                    let Some(place) = state.places.get_mut(replica) else { return };
                    place.followed += 1;
                    let again = place.followed <= MOVES_FOLLOWED_MAX && place.entry.role != Role::Hinted;
                    if again {
                        let entry = self.service.follow(&place.entry, ownership);
                        place.entry = entry;
                        state.quorum.relocate(replica, entry.node, true);
                    }
                    again
                };

                if again {
                    return self.ask(replica);
                }
                ReadAnswer::Refused(moving())
            }

            VnodeAnswer::Reply { reply, complete } => {
                if let Some(place) = self.state().places.get_mut(replica) {
                    place.reply = Some(reply);
                }
                if complete { ReadAnswer::Complete } else { ReadAnswer::Incomplete }
            }
            VnodeAnswer::Refused(refusal) => ReadAnswer::Refused(refusal),
            VnodeAnswer::Failed(why) => ReadAnswer::Refused(Refusal::Unavailable(why)),
            VnodeAnswer::Ran { .. } | VnodeAnswer::Merged { .. } | VnodeAnswer::Page(_) => {
                let why = "the replica answered something else".to_owned();
                ReadAnswer::Refused(Refusal::Unavailable(why))
            }
        };

        let waker = {
            let mut state = self.state();
            if let (ReadAnswer::Refused(_), Some(place)) = (&answer, state.places.get_mut(replica)) {
                place.refused = true;
            }
            if replica < self.listed {
                if !matches!(answer, ReadAnswer::Refused(_)) {
                    state.places[replica].is_complete = Some(answer == ReadAnswer::Complete);
                }
                state.quorum.answer(replica, answer);
            } else {
                state.quorum.hinted_answered();
            }
            // Waking the coordinator for a reply that changes nothing costs as much as processing the reply.
            state.news = !state.quorum.only_waits();
            if state.news { state.waker.take() } else { None }
        };

        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl<V: Vnode> Service<V> {
    /// Joins the replies, and repairs the replicas that lack something.
    pub(super) fn resolve(
        &self,
        command: &V::Command,
        deadline: Moment,
        degraded: bool,
        entries: &[PreflistEntry],
        replies: &[V::Reply],
    ) -> Result<ReadResult<V::Reply>, ReadFailure> {
        let node = &self.0.node;
        if degraded {
            node.telemetry.reads_degraded.increment();
        }
        let Some(resolution) = V::resolve(command, replies) else {
            return Err(ReadFailure::Refused(Refusal::Replicas { needed: 1, up: 0 }));
        };
        let repairs = resolution.repairs.into_iter().filter(|_| !planted(Mutant::NoReadRepair));
        for (place, item) in repairs {
            // A node that has data without holding the partition is not repaired.
            if let Some(entry) = entries.get(place).filter(|entry| entry.role != Role::Hinted) {
                node.telemetry.read_repairs.increment();
                let ask = Ask::Merge(&item);
                let reply = ReplyTo::nobody();
                self.0.ask(entry, entry.into(), &ask, reply, deadline, false);
            }
        }
        Ok(ReadResult { reply: resolution.reply, degraded })
    }
}

impl<V: Vnode> Sink<V> for ReadGather<V> {
    fn answer(&self, place: usize, answer: VnodeAnswer<V>) {
        if let Some(me) = self.me.upgrade() {
            me.replied(place % PLACES, (place / PLACES) as u32, answer);
        }
    }

    fn lost(&self, place: usize, lost: Lost) {
        self.lost.store(true, Ordering::Relaxed);
        self.answer(place, lost.into());
    }
}
