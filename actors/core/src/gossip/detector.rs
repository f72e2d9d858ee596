//! Failure detection: SWIM with suspicion (Das, Gupta, Motivala: "SWIM", 2002, §4). The protocol comes from the foca
//! crate. This module adds what foca leaves to its user: the list of members, suspicions that are visible to the
//! caller, announcements to members that are down or were never heard of, the return of a node whose generation is too
//! low, and a clock that does not advance while the process is suspended. It does not know addresses or connections:
//! datagrams are sent to node ids, and may be lost.
//!
//! The caller passes the members whenever they change, every received datagram, and every loss of a connection. It
//! calls `tick` when the detector asks for it, and carries out the effects of each call in order.
//!
//! **Suspended processes.** When a process resumes after it was stopped for five seconds, all its timers are overdue
//! and the answers to its probes are unread. If the timers fired first, it would declare healthy members as down. So
//! each [`FailureDetector::tick`] advances the detector's time by at most `clock_step_ms_max`. Any time beyond that is
//! ignored, and the waiting datagrams are read before the next tick.

mod awaited;
mod config;
mod suspicions;

pub use config::DetectorConfig;

use awaited::{AwaitedMembers, Suggestion};

use super::datagram::{self, Codec, Datagram, DatagramError, Identity};
use crate::ids::NodeId;
use foca::{Foca, Member, Message, NoCustomBroadcast, Notification, State, Timer, TimerToken};
use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus;
use rand::seq::IteratorRandom;
use std::collections::BTreeMap;
use std::time::Duration;

/// Whether a node can be expected to answer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Availability {
    /// It answers.
    Up,
    /// It did not answer, or its connection broke. It has some time to object before it is seen as down.
    Suspect,
    /// It did not object in time, or was never heard of.
    Down,
}

/// What the caller must do, in this order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DetectorEffect {
    /// Send `datagram` to `to`. Drop it if there is no connection.
    Send {
        /// The receiver.
        to: NodeId,
        /// The data for [`FailureDetector::datagram`] on the other side.
        datagram: Vec<u8>,
    },
    /// The availability or generation of a node has changed. A higher generation means that the node was restarted, or
    /// that others had seen it as down, even if it is `Up` before and after.
    Changed {
        /// The node.
        node: NodeId,
        /// Its generation; 0 if it was never heard of.
        generation: u64,
        /// Its new availability.
        availability: Availability,
    },
    /// Others had seen this node as down, and it continues in a new generation. This effect comes before every `Send`
    /// that publishes the generation. What must happen before the node is seen as up again has to happen here.
    Renewed {
        /// The new generation of this node.
        generation: u64,
    },
}

/// Why a datagram was refused. The detector has not changed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DetectorError {
    /// The datagram is invalid.
    #[error("not a datagram: {0}")]
    Datagram(#[from] DatagramError),
    /// The sender is not known as a member (yet).
    #[error("{0} is no member of this cluster as far as this node knows")]
    Stranger(NodeId),
    /// It requests an indirect probe of its receiver.
    #[error("an indirect probe must be of a third node, not of its receiver")]
    IndirectOfReceiver,
}

/// The minimum number of members in the reply to an announcement. It is enough to compare knowledge, and does not
/// depend on the size of the cluster.
const FEED_MEMBERS_MIN: usize = 8;
/// The number of announcements when members are first set, so that a starting node need not wait for the next round.
const FIRST_ANNOUNCES_MAX: usize = 8;
/// The number of other members that are probed if one for which requests wait is late.
const OTHERS_ASKED_MAX: usize = 8;

#[derive(Clone, Copy)]
struct MemberView {
    generation: u64,
    availability: Availability,
}

/// One node's failure detector.
pub struct FailureDetector {
    foca: Foca<Identity, Codec, Xoshiro256PlusPlus, NoCustomBroadcast>,
    config: DetectorConfig,
    random: Xoshiro256PlusPlus,
    /// All members except this node.
    members: BTreeMap<NodeId, MemberView>,
    /// How many of them are down.
    lacking: usize,
    /// By the detector's time, then by the order in which they were set.
    timers: BTreeMap<(u64, u64), Timer<Identity>>,
    timers_counted: u64,
    /// The detector's own time. `last_tick_ms` is the caller's time at the last tick.
    time_ms: u64,
    last_tick_ms: u64,
    announce_at_ms: u64,
    /// foca's current epoch for timers, needed for timers that are set here.
    epoch: TimerToken,
    /// The target of the last probe. It may become suspect when the next probe begins.
    probed: Option<NodeId>,
    /// Members for which requests wait, and the time for them. It advances by half of `clock_step_ms_max` in a tick at
    /// most, because these members have only a short time to answer.
    awaited: AwaitedMembers,
    awaited_ms: u64,
    /// For each suspect the member that reported it, until the suspect objects.
    suspected_by: BTreeMap<NodeId, NodeId>,
    left: bool,
    irregularities: u64,
}

/// What foca requests during one call.
#[derive(Default)]
struct FocaOutput {
    packets: Vec<(Identity, Vec<u8>)>,
    timers: Vec<(Timer<Identity>, u64)>,
    renewed: bool,
}

impl foca::Runtime<Identity> for FocaOutput {
    fn notify(&mut self, notification: Notification<'_, Identity>) {
        // Other changes are read from the list of members, which also has suspicions.
        self.renewed |= matches!(notification, Notification::Rejoin(_));
    }

    fn send_to(&mut self, to: Identity, data: &[u8]) {
        self.packets.push((to, data.to_vec()));
    }

    fn submit_after(&mut self, event: Timer<Identity>, after: Duration) {
        self.timers.push((event, after.as_millis() as u64));
    }
}

impl FailureDetector {
    /// The detector of node `me`, which starts in `generation` (see
    /// [`first_generation`](super::datagram::first_generation)) at the caller's time `now_ms`. Zeros in `config` count
    /// as ones. `seed_random` determines which nodes are probed and when. Two nodes may have the same seed, but will
    /// probe the same nodes more often.
    pub fn new(me: NodeId, generation: u64, seed_random: u64, now_ms: u64, config: DetectorConfig) -> Self {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed_random);
        let of_foca = Xoshiro256PlusPlus::from_rng(&mut random);
        let identity = Identity { node: me, generation: generation.min(datagram::GENERATION_MAX) };
        Self {
            foca: Foca::new(identity, config::of_foca(&config, 1), of_foca, Codec),
            config,
            random,
            members: BTreeMap::new(),
            lacking: 0,
            timers: BTreeMap::new(),
            timers_counted: 0,
            time_ms: 0,
            last_tick_ms: now_ms,
            announce_at_ms: config.announce_interval_ms,
            epoch: TimerToken::default(),
            probed: None,
            awaited: AwaitedMembers::default(),
            awaited_ms: 0,
            suspected_by: BTreeMap::new(),
            left: false,
            irregularities: 0,
        }
    }

    /// This node's generation. It increases with every `Renewed`.
    pub fn generation(&self) -> u64 {
        self.foca.identity().generation
    }

    /// The availability of `node`. This node is always up for itself, and nodes that are not members are down.
    pub fn availability(&self, node: NodeId) -> Availability {
        if node == self.foca.identity().node {
            return Availability::Up;
        }
        self.members.get(&node).map_or(Availability::Down, |known| known.availability)
    }

    /// All members except this node by id, with generation (0 if never heard of) and availability.
    pub fn members(&self) -> impl Iterator<Item = (NodeId, u64, Availability)> + '_ {
        self.members.iter().map(|(node, known)| (*node, known.generation, known.availability))
    }

    /// The number of unexpected errors from foca. If it is not zero, it should be logged.
    pub fn irregularities(&self) -> u64 {
        self.irregularities
    }

    /// Sets the members, which may include this node. New members are `Down` until they are heard of, and get an
    /// announcement. Members that are missing are forgotten, and reported as `Down` if they were not.
    pub fn set_members(&mut self, members: &[NodeId]) -> Vec<DetectorEffect> {
        let me = self.foca.identity().node;
        let mut named: BTreeMap<NodeId, MemberView> = BTreeMap::new();
        let mut new = Vec::new();
        for node in members.iter().filter(|node| **node != me) {
            let known = self.members.remove(node).unwrap_or_else(|| {
                new.push(*node);
                MemberView { generation: 0, availability: Availability::Down }
            });
            named.insert(*node, known);
        }

        let gone = std::mem::replace(&mut self.members, named);
        self.awaited.retain(|node| self.members.contains_key(&node));
        self.suspected_by.retain(|node, _| self.members.contains_key(node));
        self.lacking = self.members.values().filter(|known| known.availability == Availability::Down).count();

        let mut output = FocaOutput::default();
        let mut effects = self.forget(&gone, &mut output);
        if self.foca.set_config(config::of_foca(&self.config, self.members.len() + 1)).is_err() {
            self.irregularities += 1;
        }
        let new = new.into_iter().sample(&mut self.random, FIRST_ANNOUNCES_MAX);
        self.announce(new, &mut output);
        effects.extend(self.absorb(output, &[]));
        effects
    }

    fn forget(
        &mut self,
        gone: &BTreeMap<NodeId, MemberView>,
        output: &mut FocaOutput,
    ) -> Vec<DetectorEffect> {
        let mut effects = Vec::new();
        for (node, known) in gone {
            let identity = Identity { node: *node, generation: known.generation };
            let applied = self.foca.apply_many(std::iter::once(Member::down(identity)), false, &mut *output);
            let removed = self.foca.handle_timer(Timer::RemoveDown(identity), &mut *output);
            self.irregularities += u64::from(applied.is_err()) + u64::from(removed.is_err());
            if known.availability != Availability::Down {
                let availability = Availability::Down;
                effects.push(DetectorEffect::Changed {
                    node: *node,
                    generation: known.generation,
                    availability,
                });
            }
        }
        effects
    }

    /// Processes a datagram from `from`, at the time of the last tick. Invalid input changes nothing.
    pub fn datagram(&mut self, from: NodeId, bytes: &[u8]) -> Result<Vec<DetectorEffect>, DetectorError> {
        let me = *self.foca.identity();
        if !self.members.contains_key(&from) {
            return Err(DetectorError::Stranger(from));
        }
        let mut datagram = Datagram::read(from, me.node, bytes)?;
        if self.left {
            return Ok(Vec::new());
        }

        self.awaited.heard(from);
        let mut overtaken_by = 0;
        match &datagram.header.message {
            Message::PingReq { target: third, .. }
            | Message::IndirectPing { origin: third, .. }
            | Message::IndirectAck { target: third, .. }
            | Message::ForwardedAck { origin: third, .. }
                if third.node == me.node =>
            {
                return Err(DetectorError::IndirectOfReceiver);
            }
            Message::TurnUndead => overtaken_by = datagram.remark,
            _ => {}
        }

        // Nodes that are not members are hidden from foca, which would probe them and find them down. Of the entries
        // about this node, foca gets only those about its present life. If others know a later life (because the data
        // directory was reset to an old copy), this node has to continue above it.
        datagram.members.retain(|member| {
            if member.id().node == me.node {
                overtaken_by = overtaken_by.max(member.id().generation);
                return member.id().generation == me.generation;
            }
            self.members.contains_key(&member.id().node)
        });

        let mut output = FocaOutput::default();
        if overtaken_by > me.generation {
            self.renew_above(overtaken_by, &mut output);
        }

        let mut affected = vec![from];
        affected.extend(datagram.members.iter().map(|member| member.id().node));
        affected.sort_unstable();
        let feed_members_max = match datagram.header.message {
            Message::Announce => (datagram.remark as usize).max(FEED_MEMBERS_MIN),
            _ => FEED_MEMBERS_MIN,
        };
        let of_another_life = datagram.header.dst.generation != self.foca.identity().generation
            && datagram.header.message != Message::Announce;

        if self.foca.handle_data(&datagram.for_foca(), &mut output).is_err() {
            self.irregularities += 1;
        }
        if output.renewed && self.foca.apply_many(std::iter::empty(), false, &mut output).is_err() {
            self.irregularities += 1; // otherwise foca would not probe until the next datagram
        }
        if of_another_life || output.renewed {
            // The sender does not know this generation yet, and would find this node silent and then down.
            self.announce(vec![from], &mut output);
        }

        let mut effects = self.absorb_with(output, &affected, feed_members_max);
        self.pass_on(from, &mut effects);
        Ok(effects)
    }

    fn renew_above(&mut self, generation: u64, output: &mut FocaOutput) {
        let above = Identity { node: self.foca.identity().node, generation };
        let Some(identity) = foca::Identity::renew(&above) else {
            self.irregularities += 1;
            return;
        };
        output.renewed = true;
        if self.foca.change_identity(identity, output).is_err() {
            self.irregularities += 1;
        }
    }

    /// A connection to `node` exists now. If the node is down, it gets an announcement at once instead of in the next
    /// round. If it is suspect, it is told so, because earlier messages may have been lost with the old connection.
    pub fn connected(&mut self, node: NodeId) -> Vec<DetectorEffect> {
        let Some(known) = self.members.get(&node).filter(|_| !self.left) else { return Vec::new() };
        match known.availability {
            Availability::Up => Vec::new(),
            Availability::Suspect => self.accusation(node).into_iter().collect(),
            Availability::Down => {
                let mut output = FocaOutput::default();
                self.announce(vec![node], &mut output);
                self.absorb(output, &[])
            }
        }
    }

    /// Requests wait for answers of `node` and cannot end without them. To be called several times a second as long as
    /// that is so. If nothing is heard from the node, it becomes suspect, and then down unless it objects: sooner than
    /// by regular probes, so that a fallback can take its place.
    pub fn awaited(&mut self, node: NodeId) -> Vec<DetectorEffect> {
        let Some(known) = self.members.get(&node) else { return Vec::new() };
        if self.left || known.availability == Availability::Down || !self.awaited.note(node, self.awaited_ms)
        {
            return Vec::new();
        }
        self.probe_now(node)
    }

    fn probe_now(&mut self, node: NodeId) -> Vec<DetectorEffect> {
        // Any member replies to an announcement.
        let mut output = FocaOutput::default();
        self.announce(vec![node], &mut output);
        self.absorb(output, &[])
    }

    /// Something else than a datagram has arrived from `node`, so its silence, if there was any, has ended.
    pub fn heard(&mut self, node: NodeId) {
        self.awaited.heard(node);
    }

    /// Members that are up because others hear them, although this node does not, and requests wait for them.
    pub fn heard_by_others(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.awaited.silent().filter(|node| self.availability(*node) == Availability::Up)
    }

    fn check_awaited(&mut self, effects: &mut Vec<DetectorEffect>) {
        let members = &self.members;
        let availability = |node| members.get(&node).map_or(Availability::Down, |known| known.availability);
        for (node, suggestion) in self.awaited.due(self.awaited_ms, availability) {
            effects.extend(match suggestion {
                Suggestion::AskOthers => {
                    let up = self.members.iter().filter(|(_, known)| known.availability == Availability::Up);
                    let some = up.map(|(node, _)| *node).sample(&mut self.random, OTHERS_ASKED_MAX);
                    some.into_iter().flat_map(|other| self.awaited(other)).collect()
                }
                Suggestion::AskAgain => self.probe_now(node),
                Suggestion::Suspect => self.connection_lost(node),
                Suggestion::Down => self.process_ended(node),
            });
        }
    }

    fn set_timer(&mut self, timer: Timer<Identity>, after_ms: u64) {
        self.timers_counted += 1;
        self.timers.insert((self.time_ms + after_ms, self.timers_counted), timer);
    }

    /// The last connection to `node` broke. The node becomes suspect at once, and down after `suspicion_ms` unless it
    /// objects. Has no effect unless it was up.
    pub fn connection_lost(&mut self, node: NodeId) -> Vec<DetectorEffect> {
        let up = self.availability(node) == Availability::Up;
        let found = self.foca.iter_members().find(|member| up && member.id().node == node);
        let Some((id, incarnation)) = found.map(|member| (*member.id(), member.incarnation())) else {
            return Vec::new();
        };
        let mut output = FocaOutput::default();
        let suspect = Member::new(id, incarnation, State::Suspect);
        let applied = self.foca.apply_many(std::iter::once(suspect), true, &mut output);
        let gossiped = self.foca.gossip(&mut output);
        self.irregularities += u64::from(applied.is_err()) + u64::from(gossiped.is_err());
        let timer = Timer::ChangeSuspectToDown { member_id: id, incarnation, token: self.epoch };
        output.timers.push((timer, self.config.suspicion_ms));
        self.absorb(output, &[node])
    }

    /// The address of `node` refuses connections, and none to it is left, so its process has ended. Or requests have
    /// waited for it long enough. The node is down at once. Has no effect unless it is already suspect.
    pub fn process_ended(&mut self, node: NodeId) -> Vec<DetectorEffect> {
        let Some(suspect) = self.suspicion(node).filter(|_| !self.left) else { return Vec::new() };
        let mut output = FocaOutput::default();
        let down = Member::new(*suspect.id(), suspect.incarnation(), State::Down);
        let applied = self.foca.apply_many(std::iter::once(down), true, &mut output);
        let gossiped = self.foca.gossip(&mut output);
        self.irregularities += u64::from(applied.is_err()) + u64::from(gossiped.is_err());
        self.absorb(output, &[node])
    }

    /// Advances the time to the caller's `now_ms`, by at most `clock_step_ms_max`. To be called at
    /// [`Self::next_wakeup_ms`], after all datagrams that have arrived were processed.
    pub fn tick(&mut self, now_ms: u64) -> Vec<DetectorEffect> {
        let step_ms = now_ms.saturating_sub(self.last_tick_ms).min(self.config.clock_step_ms_max.max(1));
        self.last_tick_ms = self.last_tick_ms.max(now_ms);
        let until_ms = self.time_ms + step_ms;
        let mut effects = Vec::new();
        if self.left {
            return effects;
        }

        while let Some(first) = self.timers.first_entry().filter(|timer| timer.key().0 <= until_ms) {
            let ((due_ms, _), timer) = first.remove_entry();
            // Timers that this one sets count from the time when it was due, not from a late tick.
            self.time_ms = due_ms.max(self.time_ms);
            effects.extend(self.fire(timer));
        }
        self.time_ms = until_ms;

        self.awaited_ms += step_ms.min(self.config.clock_step_ms_max / 2);
        if step_ms >= self.config.clock_step_ms_max {
            self.awaited.note_pause(self.awaited_ms);
        }
        self.check_awaited(&mut effects);

        if self.announce_at_ms <= until_ms {
            self.announce_at_ms = until_ms + self.config.announce_interval_ms.max(1);
            let lacking = self.members.iter().filter(|(_, known)| known.availability == Availability::Down);
            let some = lacking.map(|(node, _)| *node).sample(&mut self.random, self.config.announces_max);
            let mut output = FocaOutput::default();
            self.announce(some, &mut output);
            effects.extend(self.absorb(output, &[]));
        }
        effects
    }

    fn fire(&mut self, timer: Timer<Identity>) -> Vec<DetectorEffect> {
        // foca 2.0.0 sends a `Down` to a suspected member even if that has objected in time, and the member would begin
        // a new life for no reason. So suspicions that have ended are not passed to foca.
        if let Timer::ChangeSuspectToDown { member_id, incarnation, .. } = &timer {
            let suspect = Member::new(*member_id, *incarnation, State::Suspect);
            if !self.foca.iter_members().any(|member| *member == suspect) {
                return Vec::new();
            }
        }
        let affected = match &timer {
            Timer::ProbeRandomMember(_) => self.probed,
            Timer::ChangeSuspectToDown { member_id, .. } => Some(member_id.node),
            _ => None,
        };
        let mut output = FocaOutput::default();
        if self.foca.handle_timer(timer, &mut output).is_err() {
            self.irregularities += 1;
        }
        self.absorb(output, affected.as_slice())
    }

    /// When the next tick is due in the caller's time. At least every half of `clock_step_ms_max`, so that the
    /// detector's time does not fall behind.
    pub fn next_wakeup_ms(&self) -> u64 {
        let pulse_ms = self.time_ms + (self.config.clock_step_ms_max / 2).max(1);
        let timer_ms = self.timers.first_key_value().map_or(pulse_ms, |((due_ms, _), _)| *due_ms);
        let due_ms = pulse_ms.min(timer_ms).min(self.announce_at_ms);
        self.last_tick_ms + due_ms.saturating_sub(self.time_ms).max(1)
    }

    /// Tells a few other nodes that this one is leaving, so that they need not detect it. After that the detector
    /// processes and sends nothing.
    pub fn leave(&mut self) -> Vec<DetectorEffect> {
        if self.left {
            return Vec::new();
        }
        let mut output = FocaOutput::default();
        if self.foca.leave_cluster(&mut output).is_err() {
            self.irregularities += 1;
        }
        self.left = true;
        self.timers.clear();
        self.absorb(output, &[])
    }

    fn announce(&mut self, to: Vec<NodeId>, output: &mut FocaOutput) {
        for node in to {
            // An announcement is accepted whatever generation the receiver has.
            let generation = self.members.get(&node).map_or(0, |known| known.generation);
            if self.foca.announce(Identity { node, generation }, &mut *output).is_err() {
                self.irregularities += 1;
            }
        }
    }

    /// Converts foca's requests to effects. Only the members in `affected` can have changed.
    fn absorb(&mut self, output: FocaOutput, affected: &[NodeId]) -> Vec<DetectorEffect> {
        self.absorb_with(output, affected, FEED_MEMBERS_MIN)
    }

    fn absorb_with(
        &mut self,
        output: FocaOutput,
        affected: &[NodeId],
        feed_members_max: usize,
    ) -> Vec<DetectorEffect> {
        for (timer, after_ms) in output.timers {
            match &timer {
                Timer::ProbeRandomMember(token) => self.epoch = *token,
                Timer::SendIndirectProbe { probed_id, .. } => self.probed = Some(probed_id.node),
                _ => {}
            }
            self.set_timer(timer, after_ms);
        }

        let mut effects = Vec::new();
        if output.renewed {
            effects.push(DetectorEffect::Renewed { generation: self.generation() });
            self.suspect_anew(&mut effects);
        }
        self.report(affected, &mut effects);

        for (to, packet) in output.packets {
            if let Some(known) = self.members.get(&to.node) {
                let suspect = (known.availability == Availability::Suspect).then(|| self.suspicion(to.node));
                let mut datagram =
                    datagram::from_foca(&packet, self.lacking, known.generation, feed_members_max);
                if let Some(suspect) = suspect.flatten() {
                    datagram::tell(&mut datagram, &suspect);
                }
                effects.push(DetectorEffect::Send { to: to.node, datagram });
            }
        }
        effects
    }

    /// Reports changes of `nodes`, which must be sorted, since the last report.
    fn report(&mut self, nodes: &[NodeId], effects: &mut Vec<DetectorEffect>) {
        if nodes.is_empty() {
            return;
        }
        for member in self.foca.iter_membership_state() {
            let node = member.id().node;
            let generation = member.id().generation;
            if nodes.binary_search(&node).is_err() {
                continue;
            }
            let Some(known) = self.members.get_mut(&node) else { continue };
            let availability = match member.state() {
                State::Alive => Availability::Up,
                State::Suspect => Availability::Suspect,
                State::Down => Availability::Down,
            };
            if known.generation != generation || known.availability != availability {
                self.lacking -= usize::from(known.availability == Availability::Down);
                self.lacking += usize::from(availability == Availability::Down);
                *known = MemberView { generation, availability };
                effects.push(DetectorEffect::Changed { node, generation, availability });
            }
        }
    }

    /// Marks all members as up in their first generation without having heard of them, so that a simulation of a large
    /// cluster need not begin with the start of all nodes.
    pub(super) fn assume_up(&mut self) {
        let mut output = FocaOutput::default();
        let nodes: Vec<NodeId> = self.members.keys().copied().collect();
        let up = nodes.iter().map(|node| Member::alive(Identity { node: *node, generation: 1 }));
        if self.foca.apply_many(up, false, &mut output).is_err() {
            self.irregularities += 1;
        }
        self.absorb(output, &nodes);
    }
}

#[cfg(test)]
mod tests;
