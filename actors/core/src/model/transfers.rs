//! The transfers of a simulated node: it decides which of them run, judges offers, carries out effects, and runs jobs
//! in order. Each job is one turn of one thread, and anything may happen between two jobs.

use super::node::{IncomingTransfer, Job, Node, belongs_to};
use super::requests::MessageBody;
use super::step::Omission;
use super::{Connection, SERVICE, WINDOW, World, id, number};
use crate::cluster::membership::Status;
use crate::handoff::message::{ForReceiver, ForSender};
use crate::handoff::receiving::{
    self, OfferDecision, Outgoing, ReceivingEffect, ReceivingEvent, ReceivingOutcome,
};
use crate::handoff::receiving::{MergeTarget, OfferContext, Receiving};
use crate::handoff::schedule::{Repair, ScheduleInput, Start};
use crate::handoff::sending::{Flip, Outbound, Outcome, Sending, SendingEffect, SendingEvent, SendingPlan};
use crate::handoff::{Amount, Kind, Offer, ReceiverSays, Refusal, SenderSays, SessionId};
use crate::ids::{Boot, NodeId, Partition};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The limit of transfers in each direction.
const LIMIT: u32 = 4;

impl World {
    /// A node checks what is due: its duties as a member, questions, empty partitions and transfers.
    pub(super) fn reconcile(&mut self, n: usize) {
        if !self.nodes[n].up || self.nodes[n].outside {
            return;
        }
        self.duties(n);
        if !self.nodes[n].up {
            return;
        }

        self.ask(n);
        self.repair_from_own(n);
        self.pass_on_what_is_empty(n);
        self.end_repairs(n);

        let now_ms = self.now_ms;
        let lacking = self.stays(n);
        let node = &mut self.nodes[n];
        let up = node.up();
        let hints = node.hints();
        let outbound: BTreeMap<Partition, NodeId> = node
            .disk
            .vaults()
            .filter_map(|(partition, vault)| Some((partition, vault.outbound.as_ref()?.heir)))
            .collect();

        let has_something = |partition: &Partition| {
            let vault = node.disk.at(*partition);
            vault.is_filled(vault.live) || vault.outbound.is_some()
        };
        // A partition whose data is lost is rebuilt before it moves.
        let moves = |partition: &Partition| has_something(partition) && !lacking.contains(partition);
        let filled: BTreeSet<Partition> = node.state.held_by(node.id).filter(moves).collect();

        // A source that was lost still sends the data that it has.
        let useless = if self.scenario.without == Some(Omission::LostSource) {
            node.incomplete()
        } else {
            node.maybe_hinted()
        };
        let me = node.id;
        let state = &node.state;
        node.asked.retain(|repair| {
            state.holder(repair.partition) == Some(repair.to) && state.holder(repair.source) == Some(me)
        });
        let repairs: BTreeSet<Repair> =
            node.asked.iter().filter(|repair| !useless.contains(&repair.source)).copied().collect();

        let running = node.running();
        let around = ScheduleInput {
            me,
            state,
            up: &up,
            hints: &hints,
            filled: &filled,
            outbound: &outbound,
            repairs: &repairs,
            running: &running,
            limit: LIMIT,
            paused: false,
        };
        let decisions = node.schedule.decide(now_ms, &around);

        for (session, reason) in decisions.cancel {
            self.dispatch(n, session, SendingEvent::Cancel(reason));
        }
        for partition in decisions.forget {
            self.nodes[n].forget(partition);
        }
        for partition in decisions.absorb {
            if !self.nodes[n].frozen.contains(&partition) {
                self.nodes[n].absorb(partition);
            }
        }
        for start in decisions.start {
            self.begin(n, start);
        }
        self.settle(n);
    }

    /// Carries out what the cluster state requires of a member.
    fn duties(&mut self, n: usize) {
        let node = &mut self.nodes[n];
        let me = node.id;
        if node.state.return_from_down(me) {
            node.begin_completeness_epoch();
        }
        let has_hinted = !node.hints().is_empty();
        node.state.exit_when_empty(me, has_hinted);
        node.state.stage_own_join(me);
        node.state.remove_exited(me);
        node.state.take_from_removed(me);
        if node.state.wishes_to_removed(me) {
            let mut state = node.state.with_only_a_rebalance_staged(me);
            if let Ok(plan) = state.plan() {
                state.show_plan(&plan, me);
                if state.commit(&plan, me).is_ok() {
                    node.state = state;
                }
            }
        }
        if node.state.status(me) == Some(Status::Removed) {
            self.note(|| format!("n{n} has left"));
            self.end(n);
        }
        self.settle(n);
    }

    /// The partitions that must be rebuilt before they move.
    fn stays(&self, n: usize) -> BTreeSet<Partition> {
        if self.without(Omission::LostStays) { BTreeSet::new() } else { self.nodes[n].lacking() }
    }

    /// Passes empty partitions directly to their new owners.
    fn pass_on_what_is_empty(&mut self, n: usize) {
        let node = &self.nodes[n];
        let lacking = self.stays(n);
        let up = node.up();
        let incomplete = node.incomplete();
        let ownership_notices: Vec<(Partition, NodeId)> = node.state.ownership_notices(node.id).collect();
        for (partition, new_owner) in ownership_notices {
            let node = &mut self.nodes[n];
            let vault = node.disk.at(partition);
            let has_nothing = vault.sealed.is_empty()
                && vault.inbound.is_none()
                && vault.outbound.is_none()
                && !vault.is_filled(vault.live);
            if !up.contains(&new_owner) || !has_nothing || lacking.contains(&partition) {
                continue;
            }
            if let Some(ownership) = node.state.pass_on(node.id, partition) {
                self.note(|| format!("n{n} passes {partition:?} on, empty, to n{}", number(new_owner)));
                if !incomplete.contains(&partition) {
                    self.tell_new_owner(n, partition, ownership.holder);
                }
            }
        }
        self.settle(n);
    }

    fn tell_new_owner(&mut self, n: usize, partition: Partition, new_owner: NodeId) {
        let node = &self.nodes[n];
        let ownership = node.ownership(partition);
        let life = node.seen.get(&new_owner).map_or(0, |(life, _)| *life);
        self.send(n, number(new_owner), MessageBody::OwnershipNotice { life, partition, ownership });
    }

    /// Merges the data of sources on the same node without a transfer.
    fn repair_from_own(&mut self, n: usize) {
        let no_source = self.without(Omission::OwnSource);
        let at_once = self.without(Omission::WordsFirst);
        let refuses_lost = self.without(Omission::LostSource);
        let node = &mut self.nodes[n];
        let maybe_hinted = node.maybe_hinted();
        let lacking = node.lacking();
        for repair in node.repairs.own(&node.state, node.id) {
            let Repair { partition, source, .. } = repair;
            // A source that was lost has the data that it got since then, including hinted data.
            if no_source || (refuses_lost && lacking.contains(&source)) {
                node.repairs.received(partition, source);
                continue;
            }
            let waits = maybe_hinted.contains(&source) || !(at_once || node.may_repair(repair));
            if waits || node.frozen.contains(&partition) {
                continue;
            }
            let vault = node.disk.at(source);
            for (key, bits) in vault.generations.get(&vault.live).cloned().unwrap_or_default() {
                if belongs_to(node.state.size(), key, partition) && belongs_to(node.state.size(), key, source)
                {
                    node.merge(partition, key, bits);
                }
            }
            node.sync();
            node.repairs.received(partition, source);
        }
    }

    /// Ends the rebuild of partitions for which all sources have sent their data.
    fn end_repairs(&mut self, n: usize) {
        let now_ms = self.now_ms;
        let node = &mut self.nodes[n];
        for incoming in &node.receiving {
            if let Kind::Repair { source } = incoming.machine.record().kind {
                node.repairs.comes(now_ms, incoming.partition, source);
            }
        }
        for partition in node.repairs.repaired() {
            let node = &mut self.nodes[n];
            node.disk.write(partition, |vault| vault.lost = false);
            node.sync();
            node.completeness.repaired(partition);
            self.counts.repaired += 1;
            self.note(|| format!("n{n} has {partition:?} again"));
        }
    }

    /// Applies a change of a node's cluster state or of the data on its disk.
    pub(super) fn settle(&mut self, n: usize) {
        let partitions: Vec<Partition> = self.nodes[n].state.size().partitions().collect();
        for partition in partitions {
            let sealed = self.nodes[n].settle(partition);
            let holds = self.nodes[n].holds(partition);
            let misdirected = |incoming: &&IncomingTransfer| {
                let live = incoming.into == MergeTarget::Live;
                incoming.partition == partition && if live { !holds } else { sealed }
            };
            let ended: Vec<SessionId> = self.nodes[n]
                .receiving
                .iter()
                .filter(misdirected)
                .map(|incoming| incoming.machine.session())
                .collect();
            for session in ended {
                self.receive(n, session, ReceivingEvent::Moved);
            }
        }
        self.nodes[n].publish();
    }

    fn begin(&mut self, n: usize, start: Start) {
        let Start { kind, partition, to } = start;
        if !self.reach(n, number(to)) {
            return;
        }

        let now_ms = self.now_ms;
        let node = &mut self.nodes[n];
        node.sessions += 1;
        let session = SessionId { node: node.id, boot: Boot(node.boot), number: node.sessions };

        let vault = node.disk.at(partition);
        let eldest = vault.sealed.first().copied().filter(|_| kind == Kind::Hinted);
        let from = if let Kind::Repair { source } = kind { node.disk.at(source) } else { vault };
        let plan = SendingPlan {
            session,
            to,
            kind,
            partition,
            possession: node.ownership(partition),
            target: node.state.target().key(),
            generation: eldest.unwrap_or(from.live),
            sealed: eldest.is_some(),
            services: vec![SERVICE.to_owned()],
            estimate: Amount::default(),
            outbound: vault.outbound.clone().filter(|_| kind == Kind::Ownership),
            bequeathed: eldest.and_then(|generation| node.passed_on(partition, generation)),
            bytes_per_second: None,
        };

        self.note(|| format!("n{n} begins {} {kind:?} of {partition:?} to n{}", session.number, number(to)));
        let (machine, effects) = Sending::begin(plan, now_ms);
        let connection = self.next_connection;
        self.next_connection += 1;
        let (forth, back) = (VecDeque::new(), VecDeque::new());
        let opened = Connection { sender: n, receiver: number(to), session, forth, back };
        self.connections.insert(connection, opened);
        self.nodes[n].sending.insert(session, Node::outward(machine, connection));
        self.route_sending_effects(n, session, effects);
    }

    pub(super) fn dispatch(&mut self, n: usize, session: SessionId, event: SendingEvent) {
        let now_ms = self.now_ms;
        let Some(outward) = self.nodes[n].sending.get_mut(&session) else { return };
        let effects = outward.machine.on(now_ms, event);
        self.route_sending_effects(n, session, effects);
    }

    /// Messages are sent at once. Other effects are queued in order.
    fn route_sending_effects(&mut self, n: usize, session: SessionId, effects: Vec<SendingEffect>) {
        for effect in effects {
            match effect {
                SendingEffect::Send(says) => {
                    let connection = self.nodes[n].sending.get(&session).map(|outward| outward.connection);
                    let mut bytes = Vec::new();
                    ForReceiver { session, says }.encode_into(&mut bytes).unwrap();
                    if let Some(connection) = connection.and_then(|open| self.connections.get_mut(&open)) {
                        connection.forth.push_back(bytes.into());
                    }
                }
                effect => self.nodes[n].jobs.push_back(Job::Send(session, effect)),
            }
        }
    }

    pub(super) fn receive(&mut self, n: usize, session: SessionId, event: ReceivingEvent) {
        let now_ms = self.now_ms;
        let of_session = |incoming: &&mut IncomingTransfer| incoming.machine.session() == session;
        let Some(incoming) = self.nodes[n].receiving.iter_mut().find(of_session) else { return };
        let connection = incoming.connection;
        let effects = incoming.machine.on(now_ms, event);
        self.received(n, session, connection, effects);
    }

    fn received(&mut self, n: usize, session: SessionId, connection: u64, effects: Vec<ReceivingEffect>) {
        for effect in effects {
            match effect {
                ReceivingEffect::Send(says) => self.answer(connection, session, says),
                ReceivingEffect::Close(outcome) => {
                    let node = &mut self.nodes[n];
                    let at = node.receiving.iter().position(|incoming| incoming.machine.session() == session);
                    let Some(incoming) = at.map(|at| node.receiving.remove(at)) else { continue };
                    if let Kind::Repair { source } = incoming.machine.record().kind
                        && outcome == ReceivingOutcome::Completed
                    {
                        node.repairs.received(incoming.partition, source);
                    }
                }
                effect => self.nodes[n].jobs.push_back(Job::Receive(session, effect)),
            }
        }
    }

    fn answer(&mut self, connection: u64, session: SessionId, says: ReceiverSays) {
        let mut bytes = Vec::new();
        ForSender { session, says }.encode_into(&mut bytes).unwrap();
        if let Some(connection) = self.connections.get_mut(&connection) {
            connection.back.push_back(bytes);
        }
    }

    /// Delivers a message of a transfer.
    pub(super) fn carry(&mut self, chosen: usize, forth: bool) {
        let waiting: Vec<u64> = self
            .connections
            .iter()
            .filter(|(_, open)| if forth { !open.forth.is_empty() } else { !open.back.is_empty() })
            .map(|(at, _)| *at)
            .collect();
        let Some(at) = waiting.get(chosen % waiting.len().max(1)).copied() else { return };
        let Some(connection) = self.connections.get_mut(&at) else { return };
        let (sender, receiver, session) = (connection.sender, connection.receiver, connection.session);
        if !forth {
            let Some(bytes) = connection.back.pop_front() else { return };
            let says = ForSender::decode(&bytes).unwrap().says;
            return self.dispatch(sender, session, SendingEvent::Said(says));
        }
        let Some(bytes) = connection.forth.pop_front() else { return };
        match ForReceiver::decode(&bytes).unwrap().says {
            SenderSays::Offer(offer) => {
                let job = Job::Judge(at, session, id(sender), Box::new(offer));
                self.nodes[receiver].jobs.push_back(job);
            }
            says => self.receive(receiver, session, ReceivingEvent::Said(says)),
        }
    }

    /// Breaks a connection. Messages under way are lost, and each side that is up notices it when it gets to it.
    pub(super) fn cut(&mut self, connection: u64) {
        let Some(connection) = self.connections.remove(&connection) else { return };
        for end in [connection.sender, connection.receiver] {
            if self.nodes[end].up {
                self.nodes[end].jobs.push_back(Job::CutOff(connection.session));
            }
        }
    }

    /// Runs one queued job of a node.
    pub(super) fn work(&mut self, n: usize) -> bool {
        let Some(job) = self.nodes[n].jobs.pop_front() else { return false };
        match job {
            Job::CutOff(session) => {
                self.dispatch(n, session, SendingEvent::CutOff);
                self.receive(n, session, ReceivingEvent::CutOff);
            }
            Job::Judge(connection, session, from, offer) => self.judge(n, connection, session, from, offer),
            Job::Send(session, effect) => self.carry_out(n, session, effect),
            Job::Receive(session, effect) => self.take_over(n, session, effect),
            Job::Synced(session, sequence) => {
                self.nodes[n].sync();
                self.receive(n, session, ReceivingEvent::Stored { sequence, unreadable: 0 });
            }
        }
        true
    }

    fn judge(&mut self, n: usize, connection: u64, session: SessionId, from: NodeId, offer: Box<Offer>) {
        let partition = offer.partition;
        let of_repair = |kind: Kind| matches!(kind, Kind::Repair { .. });
        let node = &mut self.nodes[n];
        let fresh = node.disk.fresh(partition);
        let vault = node.disk.at(partition);

        let ours = node.sending.values().find(|outward| {
            let plan = outward.machine.plan();
            plan.partition == partition && plan.to == from && !of_repair(plan.kind)
        });
        let outgoing = match ours {
            None => Outgoing::None,
            Some(ours) if ours.machine.is_revocable() => Outgoing::Revocable,
            Some(_) => Outgoing::Bound,
        };

        let same = |incoming: &&IncomingTransfer| {
            let record = incoming.machine.record();
            let alike = of_repair(record.kind) == of_repair(offer.kind);
            incoming.partition == partition && record.sender == from && alike
        };
        let old: Vec<SessionId> =
            node.receiving.iter().filter(same).map(|incoming| incoming.machine.session()).collect();

        let situation = OfferContext {
            me: node.id,
            from,
            state: &node.state,
            services: &BTreeSet::from([SERVICE.to_owned()]),
            stopping: false,
            paused: false,
            running: (node.receiving.len() - old.len()) as u32,
            limit: LIMIT,
            outgoing,
            has_hints: node.has_hints(partition),
            record: vault.records.get(&from),
            live: node.holds(partition).then_some(vault.live),
            inbound: vault.inbound,
            fresh,
        };
        let judgement = receiving::judge(&offer, &situation);
        let ours = ours.map(|ours| ours.machine.plan().session);

        match judgement {
            OfferDecision::Refuse(refusal) => {
                if refusal == Refusal::Behind {
                    self.gossip(number(from), n);
                }
                self.answer(connection, session, ReceiverSays::Refuse(refusal));
            }
            OfferDecision::Accept { ends_outgoing: true, .. } => {
                if let Some(ours) = ours {
                    self.dispatch(n, ours, SendingEvent::OfferFromReceiver(offer.generation));
                }
                // Decides again after that transfer has ended.
                self.nodes[n].jobs.push_back(Job::Judge(connection, session, from, offer));
            }
            OfferDecision::Accept { record, into, ends_outgoing: false } => {
                if into == MergeTarget::NewInbound {
                    self.nodes[n].disk.begin_inbound(partition, record.possession, record.generation);
                }
                // The sender has opened a new connection, so the old one is broken, even if nobody has noticed.
                for old in old {
                    self.receive(n, old, ReceivingEvent::CutOff);
                }
                let (machine, effects) =
                    Receiving::begin(session, record, WINDOW, offer.estimate, self.now_ms);
                self.nodes[n].receiving.push(IncomingTransfer { machine, connection, partition, into });
                self.received(n, session, connection, effects);
            }
        }
    }

    fn carry_out(&mut self, n: usize, session: SessionId, effect: SendingEffect) {
        let Some(partition) = self.nodes[n].sending.get(&session).map(|o| o.machine.plan().partition) else {
            return;
        };
        let event = match effect {
            SendingEffect::Send(_) => return,
            SendingEffect::Close(outcome) => return self.close(n, session, &outcome),
            SendingEffect::Thaw => return self.thaw(n, partition),
            SendingEffect::Flip(outbound) => SendingEvent::Flipped(self.flip(n, partition, &outbound)),
            SendingEffect::Drop(generation) => {
                self.counts.drops += 1;
                self.note(|| format!("n{n} drops {generation:?} of {partition:?}"));
                self.nodes[n].drop_generation(partition, generation);
                self.settle(n);
                SendingEvent::Dropped
            }
            other => match self.nodes[n].do_for_sending(session, other) {
                Some(event) => event,
                None => return,
            },
        };
        self.dispatch(n, session, event);
    }

    fn close(&mut self, n: usize, session: SessionId, outcome: &Outcome) {
        let Some(outward) = self.nodes[n].sending.remove(&session) else { return };
        self.close_quietly(outward.connection);
        let plan = outward.machine.plan();
        let (partition, to) = (plan.partition, plan.to);
        let node = &mut self.nodes[n];
        if let (Kind::Repair { source }, Outcome::Completed) = (plan.kind, outcome) {
            node.asked.remove(&Repair { to, partition, source });
        }
        node.schedule.ended(self.now_ms, partition, to, outcome);
        self.note(|| format!("n{n} ends {}: {outcome:?}", session.number));
        self.settle(n);
    }

    /// A connection is closed by its owner. The other side notices it after the messages that were sent before.
    fn close_quietly(&mut self, connection: u64) {
        let Some(mut gone) = self.connections.remove(&connection) else { return };
        for bytes in gone.forth.drain(..) {
            let says = ForReceiver::decode(&bytes).unwrap().says;
            if self.reach(gone.sender, gone.receiver) && !matches!(says, SenderSays::Offer(_)) {
                self.receive(gone.receiver, gone.session, ReceivingEvent::Said(says));
            }
        }
        if self.nodes[gone.receiver].up {
            self.nodes[gone.receiver].jobs.push_back(Job::CutOff(gone.session));
        }
    }

    fn thaw(&mut self, n: usize, partition: Partition) {
        let node = &mut self.nodes[n];
        node.frozen.remove(&partition);
        let (thawed, held) =
            std::mem::take(&mut node.held_jobs).into_iter().partition(|(of, _)| *of == partition);
        node.held_jobs = held;
        // Before later jobs, in their original order.
        let thawed: Vec<(Partition, Job)> = thawed;
        for (_, job) in thawed.into_iter().rev() {
            node.jobs.push_front(job);
        }
    }

    fn flip(&mut self, n: usize, partition: Partition, outbound: &Outbound) -> Option<Flip> {
        let new_owner = number(outbound.heir);
        let node = &self.nodes[n];
        let is_target = node
            .state
            .ownership_notices(node.id)
            .any(|ownership_notice| ownership_notice == (partition, outbound.heir));
        let lacks = self.stays(n).contains(&partition);
        let up = node.up().contains(&outbound.heir);
        let same = node.ownership(partition) == outbound.possession;
        if !same || !is_target || lacks || !up || node.disk.at(partition).live != outbound.source {
            return None;
        }
        let complete = !node.incomplete().contains(&partition);
        let ownership = self.nodes[n].pass_on(partition, outbound)?;
        self.counts.flips += 1;
        self.note(|| format!("n{n} passes {partition:?} on to n{new_owner}, complete: {complete}"));
        if complete {
            self.tell_new_owner(n, partition, outbound.heir);
        }
        self.settle(n);
        Some(Flip { possession: ownership, complete })
    }

    fn take_over(&mut self, n: usize, session: SessionId, effect: ReceivingEffect) {
        let found = self.nodes[n].receiving.iter().find(|incoming| incoming.machine.session() == session);
        // Effects of a transfer that has ended are ignored.
        let Some(incoming) = found else { return };
        let (partition, into) = (incoming.partition, incoming.into);
        let generation = incoming.machine.record().generation;

        match effect {
            ReceivingEffect::Send(_) | ReceivingEffect::Close(_) => {}
            ReceivingEffect::Keep(record) => self.nodes[n].keep(partition, record),
            ReceivingEffect::Store { batch, record } => {
                // A freeze holds back everything that would change the partition, not only requests of clients.
                if into == MergeTarget::Live && self.nodes[n].frozen.contains(&partition) {
                    let job = Job::Receive(session, ReceivingEffect::Store { batch, record });
                    return self.nodes[n].held_jobs.push((partition, job));
                }
                if self.nodes[n].store(partition, into, generation, &batch, record) {
                    self.nodes[n].jobs.push_back(Job::Synced(session, batch.sequence));
                } else {
                    self.receive(n, session, ReceivingEvent::Failed("the generation is gone".into()));
                }
            }
            ReceivingEffect::Inherit { possession: ownership, record, complete } => {
                if self.nodes[n].ownership(partition) < ownership {
                    self.gossip(number(record.sender), n);
                    let lives = self.nodes[n].receiving.iter().any(|i| i.machine.session() == session);
                    if self.nodes[n].ownership(partition) < ownership && lives {
                        let again = ReceivingEffect::Inherit { possession: ownership, record, complete };
                        return self.nodes[n].jobs.push_back(Job::Receive(session, again));
                    }
                }

                let taken = self.nodes[n].has_inherited(partition, &record);
                self.nodes[n].sync();
                self.settle(n);
                self.receive(n, session, ReceivingEvent::Inherited(taken));
            }
        }
    }

    /// Sends ticks to the transfers of a node whose deadlines have passed.
    pub(super) fn tick(&mut self, n: usize) {
        let now_ms = self.now_ms;
        let is_due = |at: Option<u64>| at.is_some_and(|at| at <= now_ms);
        let node = &self.nodes[n];
        let sending: Vec<SessionId> = node
            .sending
            .iter()
            .filter(|(_, outward)| is_due(outward.machine.wake_at_ms()))
            .map(|(session, _)| *session)
            .collect();
        let receiving: Vec<SessionId> = node
            .receiving
            .iter()
            .filter(|incoming| is_due(incoming.machine.wake_at_ms()))
            .map(|incoming| incoming.machine.session())
            .collect();
        for session in sending {
            self.dispatch(n, session, SendingEvent::Tick);
        }
        for session in receiving {
            self.receive(n, session, ReceivingEvent::Tick);
        }
    }
}
