//! Runs a command at one replica, and sends the changed items to the others. Core decides which replica is asked, and
//! when a second one is ([`Coordination`]). This module sends the requests, waits, and measures response times.

use super::write::{OnDecline, WriteGather};
use super::{KeyRequest, MOVES_FOLLOWED_MAX, Objections, Service, WriteResult};
use crate::partition::messages::{Asked, Lost, ReplyTo, VnodeAnswer};
use crate::partition::remote::Ask;
use ringwork_core::cluster::membership::Ownership;
use ringwork_core::ids::{NodeId, Partition};
use ringwork_core::module::vnode::Vnode;
use ringwork_core::mutant::{self, Mutant, planted};
use ringwork_core::routing::coordination::{Coordination, CoordinationStep, moving};
use ringwork_core::routing::preflist::{Preflist, PreflistEntry, Role};
use ringwork_core::routing::quorum::{Answer, ImpossibleQuorum, Refusal, Verdict};
use ringwork_core::wire::handshake::FEATURE_REPEATED_COMMANDS;
use ringwork_net::Channel;
use ringwork_net::awaited::LOOK_INTERVAL;
use ringwork_net::latencies::time_of_bytes;
use ringwork_platform::time::Moment;
use smallvec::SmallVec;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;
use tokio::time::timeout;

/// Which replica runs a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Runner {
    /// The first available one. If it is late and the command may run twice, the next one as well.
    First,
    /// This one if there is one, or another one if it refuses. The command never runs twice.
    Preferred(Option<Partition>),
    /// This one, or none. The command does not follow a partition that has moved.
    Only(PreflistEntry),
    /// The same, if that replica is complete.
    OnlyComplete(PreflistEntry),
}

/// The order in which replicas are asked.
#[derive(Clone, Copy)]
enum ReplicaOrder<'a> {
    ToRun(Runner),
    /// A read that finds a replica which answers quickly.
    ForQuickest,
    /// A read that finds the first replica which answers at all, except these.
    ForFirst(&'a [Partition]),
}

/// The result of a command at one replica.
pub(super) enum Ran<V: Vnode> {
    Done {
        reply: V::Reply,
        changed: Vec<V::Item>,
        durable: bool,
    },
    Moved(Ownership),
    Refused(Refusal),
    /// The command may have run, or may still run. The text says why there is no reply.
    Failed(String),
    /// The node cannot be reached.
    Lost(Lost),
}

/// A node whose answer is outstanding.
struct AskedNode {
    node: NodeId,
    /// It was known beforehand that only others reach it.
    by_relay: bool,
}

/// Where a command has run, and its result.
struct CommandResult<V: Vnode> {
    replica: usize,
    at: PreflistEntry,
    reply: V::Reply,
    changed: Vec<V::Item>,
    durable: bool,
    /// Another replica was asked after this one, and may still run the command.
    unsettled: bool,
}

impl<V: Vnode> Service<V> {
    /// Has `amend` change the answers that this node's vnodes give to commands from coordinators of earlier releases.
    /// Only the first call has an effect.
    #[doc(hidden)]
    pub fn amend_for_old_coordinators<F: Future<Output = VnodeAnswer<V>> + 'static>(
        &self,
        amend: fn(Self, V::Command, VnodeAnswer<V>) -> F,
    ) {
        let _ = self
            .0
            .amend_answer
            .set(Box::new(move |core, command, answer| Box::pin(amend(Self(core), command, answer))));
    }

    /// Whether a node supports the commands of this release.
    fn knows_commands(&self, node: NodeId) -> bool {
        let core = &self.0.node;
        let supports_commands = |network: &ringwork_net::Network| {
            // Without a connection nothing is sent, so the answer does not matter.
            network
                .open_link(node, Channel::Request)
                .is_none_or(|link| link.has_feature(FEATURE_REPEATED_COMMANDS))
        };
        node == core.id || core.network().as_ref().is_none_or(supports_commands)
    }

    /// Asks one replica, and waits until it answers or no longer can.
    pub(super) async fn run_at(
        &self,
        entry: &PreflistEntry,
        asked: Asked,
        ask: Ask<'_, V>,
        deadline: Moment,
        sync: bool,
    ) -> Ran<V> {
        let (reply, receiver) = ReplyTo::channel();
        self.0.ask(entry, asked, &ask, reply, deadline, sync);
        match receiver.await {
            Ok(Ok(VnodeAnswer::Reply { reply, .. })) => {
                Ran::Done { reply, changed: Vec::new(), durable: false }
            }
            Ok(Ok(VnodeAnswer::Ran { reply, touched: changed, durable })) => {
                Ran::Done { reply, changed, durable }
            }
            Ok(Ok(VnodeAnswer::Refused(refusal))) => Ran::Refused(refusal),
            Ok(Ok(VnodeAnswer::Moved(ownership))) => Ran::Moved(ownership),
            Ok(Err(lost)) => Ran::Lost(lost),
            Ok(Ok(VnodeAnswer::Failed(why))) => Ran::Failed(why),
            _ => Ran::Failed("the replica answered something else".to_owned()),
        }
    }
}

/// The next result of the few replicas that were asked; `None` if all have answered.
fn next_answer<F: Future>(asked: &mut SmallVec<[Pin<Box<F>>; 2]>) -> impl Future<Output = Option<F::Output>> {
    poll_fn(|context| {
        for index in 0..asked.len() {
            if let Poll::Ready(answer) = asked[index].as_mut().poll(context) {
                asked.remove(index);
                return Poll::Ready(Some(answer));
            }
        }
        if asked.is_empty() { Poll::Ready(None) } else { Poll::Pending }
    })
}

/// A command, and how it is sent.
struct Command<'a, V: Vnode> {
    first: &'a V::Command,
    asking: ReplicaOrder<'a>,
    /// Why the first replica that failed has done so.
    failure: OnceLock<String>,
    /// The command for further replicas, created when it is first needed.
    again: OnceLock<Option<V::Command>>,
    /// A node of the first release was asked. The command must then not run at any other replica.
    alone: AtomicBool,
    /// A node that was asked could not be reached.
    lost: AtomicBool,
    deadline: Moment,
    sync: bool,
    /// The additional time for the bytes of the command.
    takes: Duration,
}

impl<'a, V: Vnode> Command<'a, V> {
    fn new(first: &'a V::Command, asking: ReplicaOrder<'a>, deadline: Moment, sync: bool) -> Self {
        let (failure, again, alone, lost) = Default::default();
        let takes = time_of_bytes(V::payload_bytes(first));
        Self { first, asking, failure, again, alone, lost, deadline, sync, takes }
    }

    fn is_read(&self) -> bool {
        !matches!(self.asking, ReplicaOrder::ToRun(_))
    }

    fn pinned(&self) -> Option<&PreflistEntry> {
        match &self.asking {
            ReplicaOrder::ToRun(Runner::Only(entry) | Runner::OnlyComplete(entry)) => Some(entry),
            _ => None,
        }
    }

    fn again(&self) -> Option<&V::Command> {
        match self.asking {
            ReplicaOrder::ForQuickest | ReplicaOrder::ForFirst(_) => Some(self.first),
            ReplicaOrder::ToRun(Runner::First) if !self.alone.load(Ordering::Relaxed) => {
                self.again.get_or_init(|| V::again(self.first)).as_ref()
            }
            ReplicaOrder::ToRun(_) => None,
        }
    }

    /// Whether another replica is asked if one is late.
    fn hedges(&self) -> bool {
        !matches!(self.asking, ReplicaOrder::ForFirst(_))
            && self.again().is_some()
            && !planted(Mutant::RepeatLostUpdate)
    }

    fn coordination(&self, preflist: &Preflist, is_late: impl Fn(NodeId) -> bool) -> Coordination {
        // Nodes differ about who is late. A command that cannot run twice often replaces what it has read, so all
        // nodes must send it to the same replica.
        let mut coordination = Coordination::new(preflist, |node| is_late(node) && self.hedges());

        match self.asking {
            ReplicaOrder::ToRun(Runner::Preferred(Some(partition))) => {
                if let Some(replica) = preflist.iter().position(|entry| entry.partition == partition) {
                    coordination.prefer(replica);
                }
            }
            ReplicaOrder::ToRun(Runner::Only(entry)) => coordination.pin(preflist, &entry, false),
            ReplicaOrder::ToRun(Runner::OnlyComplete(entry)) => coordination.pin(preflist, &entry, true),
            ReplicaOrder::ForFirst(except) => {
                coordination.restrict(|at| !except.contains(&preflist[at].partition))
            }
            ReplicaOrder::ToRun(_) | ReplicaOrder::ForQuickest => {}
        }
        coordination
    }
}

impl<V: Vnode> KeyRequest<'_, V> {
    /// Sets which replica runs a command.
    #[doc(hidden)]
    pub fn by(mut self, runner: Runner) -> Self {
        self.runner = if mutant::runs_twice() { Runner::First } else { runner };
        self
    }

    /// The replicas that this request would ask now.
    #[doc(hidden)]
    pub fn replicas(&self) -> Result<Preflist, ImpossibleQuorum> {
        Ok(self.preflist(&self.begin()?.0))
    }

    /// The first replica that answers a cheap read in its usual time. A command that must not run twice goes there,
    /// because it cannot be taken back from a replica that hangs.
    #[doc(hidden)]
    pub async fn quickest(&self, read: &V::Command) -> Option<PreflistEntry> {
        self.find(read, ReplicaOrder::ForQuickest).await.ok().map(|(entry, _)| entry)
    }

    /// The first available replica that is not in `except`, with its reply to a read. It waits for one that is late.
    pub(crate) async fn first(
        &self,
        read: &V::Command,
        except: &[Partition],
    ) -> Result<(PreflistEntry, V::Reply), Refusal> {
        self.find(read, ReplicaOrder::ForFirst(except)).await
    }

    async fn find(
        &self,
        read: &V::Command,
        asking: ReplicaOrder<'_>,
    ) -> Result<(PreflistEntry, V::Reply), Refusal> {
        let (rules, deadline) = self.begin().map_err(|error| Refusal::Unavailable(error.to_string()))?;
        self.lost(&rules).map_or(Ok(()), Err)?;
        match self
            .coordinate(&self.preflist(&rules), &Command::new(read, asking, deadline, false), false)
            .await
        {
            Ok(CommandResult { at, reply, .. }) => Ok((at, reply)),
            Err(Verdict::Refused(refusal)) => Err(refusal),
            Err(_) => Err(Refusal::Expired),
        }
    }

    /// A coordinated write: the command runs at the first complete replica that can run it, else at the first holder,
    /// else at the first fallback. The changed items are then sent to the other replicas. If a replica is late and the
    /// command may run twice (see [`Vnode::again`]), the next replica is asked as well.
    pub async fn run(&self, command: V::Command) -> Result<WriteResult<V::Reply>, ImpossibleQuorum> {
        self.run_checked(command, &mut Objections::default()).await
    }

    /// As [`Self::run`], and reports objections of the other replicas. The replica that runs the command may lack an
    /// earlier write. If both writes wait for a majority, one of the replicas that acknowledge this one has it.
    pub async fn run_checked(
        &self,
        command: V::Command,
        objections: &mut Objections<V::Reply>,
    ) -> Result<WriteResult<V::Reply>, ImpossibleQuorum> {
        let (rules, deadline, _copies) = self.begin_write()?;
        if let Some(refusal) = self.without_space(&[], Some(&command)) {
            return Ok(WriteResult::refused(refusal));
        }

        let mut preflist = self.preflist(&rules);
        let mut quorum = match self.write_quorum(rules, &preflist) {
            Ok(quorum) => quorum,
            Err(refusal) => return Ok(WriteResult::refused(refusal)),
        };

        let command = Command::new(&command, ReplicaOrder::ToRun(self.runner), deadline, rules.dw > 0);
        let mut may_have_run = false;
        let CommandResult { replica, at, reply, mut changed, mut durable, unsettled } = loop {
            let mut verdict = match self.coordinate(&preflist, &command, may_have_run).await {
                Ok(coordinated) => break coordinated,
                Err(verdict) => verdict,
            };
            may_have_run |= verdict == Verdict::Unknown;

            // The caller of a pinned command reads again after these, and needs no other node for that.
            let is_outdated = command.pinned().is_some()
                && matches!(&verdict, Verdict::Refused(why) if *why == Refusal::Incomplete || *why == moving());

            // Nodes that replace lost ones may run the command, if it may run twice.
            if !is_outdated && (!may_have_run || command.again().is_some()) {
                let next = self
                    .replaced(&rules, &preflist, deadline, command.lost.swap(false, Ordering::Relaxed))
                    .await;
                if let Some((next, again)) =
                    next.and_then(|next| Some((self.write_quorum(rules, &next).ok()?, next)))
                {
                    (quorum, preflist) = (next, again);
                    continue;
                }
            }

            if may_have_run {
                verdict = Verdict::Unknown;
                objections.failure = command.failure.get().cloned();
                self.service.0.node.telemetry.requests_unknown.increment();
            }
            let nothing = Refusal::Replicas { needed: 1, up: 0 };
            return Ok(WriteResult { verdict, ..WriteResult::refused(nothing) });
        };

        if unsettled && !changed.is_empty() && V::is_settled(command.first) {
            (changed, durable) = Box::pin(self.settle(&at, &command, (changed, durable))).await;
        }

        if let Some(place) = preflist.get_mut(replica) {
            *place = at;
        }
        quorum.relocate(replica, at.node, at.role == Role::Primary);

        let changed_nothing = changed.is_empty();
        let sending = self.sending(&rules, OnDecline::CountAsAck, deadline);
        let gather = WriteGather::new(self.service, quorum, &preflist, changed, sending);
        gather.take(replica, Answer::Done { durable }, None);
        if changed_nothing {
            return Ok(gather.written(Verdict::Done, Some(reply), rules.w));
        }

        self.service.0.note_write();
        for other in (0..gather.replicas()).filter(|other| *other != replica) {
            gather.send(other);
        }

        let verdict = self.wait_for(&gather, deadline).await;
        *objections = Objections { ran_at: Some(at), ..std::mem::take(&mut gather.objections()) };
        Ok(gather.written(verdict, Some(reply), rules.w))
    }

    /// Tells the replica that has run the command that another one was asked as well and may run it much later. What it
    /// writes then has to record the operation permanently. If there is no answer, the operation is only remembered for
    /// a limited time.
    async fn settle(
        &self,
        at: &PreflistEntry,
        command: &Command<'_, V>,
        done: (Vec<V::Item>, bool),
    ) -> (Vec<V::Item>, bool) {
        let service = self.service;
        let Some(again) = command.again().filter(|_| service.knows_commands(at.node)) else { return done };
        let left = command.deadline.saturating_sub(service.0.node.clock.moment());
        let wait_max = service.0.node.peers.command_latencies.command_hedge_delay(at.node).min(left);
        let asked = service.run_at(at, Asked::from(at), Ask::Run(again), command.deadline, command.sync);
        match timeout(wait_max, asked).await {
            Ok(Ran::Done { changed, durable, .. }) if !changed.is_empty() => (changed, durable),
            _ => done,
        }
    }

    /// Runs the command at one replica.
    async fn coordinate(
        &self,
        preflist: &Preflist,
        command: &Command<'_, V>,
        may_have_run: bool,
    ) -> Result<CommandResult<V>, Verdict> {
        let node = &self.service.0.node;
        // Response times of this node's own vnodes are not measured by the network, so this node is never late.
        let is_late = |other| other != node.id && node.peers.latencies.is_late(other);
        let mut coordination = command.coordination(preflist, is_late);
        // While the number of copies is raised, the new replicas only take the results.
        let readable = node.copies();
        if preflist.len() > readable {
            coordination.restrict(|replica| replica < readable);
        }
        if may_have_run {
            coordination.has_run_elsewhere();
        }

        let mut asked = SmallVec::new();
        let mut waits_for: SmallVec<[AskedNode; 3]> = SmallVec::new();
        let mut last_asked = node.id;
        let mut late_at = command.deadline;
        let mut did_nothing = None;

        loop {
            match coordination.step() {
                CoordinationStep::Ended(verdict) => match did_nothing {
                    // No other replica has run the command, and none can run it later.
                    Some(coordinated) if verdict != Verdict::Unknown => return Ok(coordinated),
                    _ => return Err(verdict),
                },

                CoordinationStep::Ask { replica, complete_only, again } => {
                    let Some(entry) = command.pinned().or(preflist.get(replica)) else { continue };
                    let wait_max =
                        node.peers.command_latencies.command_hedge_delay(entry.node) + command.takes;
                    (last_asked, late_at) = (entry.node, node.clock.moment() + wait_max);

                    let by_relay = node.peers.detours.contains(entry.node);
                    waits_for.push(AskedNode { node: entry.node, by_relay });
                    asked.push(Box::pin(async move {
                        (replica, again, self.run_following(*entry, complete_only, command, again).await)
                    }));
                }

                CoordinationStep::Wait => {
                    let hurries = late_at < command.deadline && coordination.has_another();
                    let until = if hurries { late_at } else { command.deadline };
                    let wait_max = until.saturating_sub(node.clock.moment());
                    let answered = timeout(wait_max.min(LOOK_INTERVAL), next_answer(&mut asked)).await;
                    if let Ok(Some((replica, ..))) = &answered {
                        let of = preflist.get(*replica).map(|entry| entry.node);
                        waits_for.retain(|asked| Some(asked.node) != of);
                    }

                    match answered {
                        // Another replica is about to be asked, so this request needs no fallback.
                        Err(_) if wait_max > LOOK_INTERVAL && hurries && command.hedges() => {}
                        Err(_) if wait_max > LOOK_INTERVAL => {
                            if self.should_repeat_by_relay(command, &waits_for) {
                                command.lost.store(true, Ordering::Relaxed);
                                return Err(Verdict::Unknown);
                            }
                            let others = waits_for.iter().map(|asked| asked.node).filter(|of| *of != node.id);
                            node.peers.awaited.note(others);
                        }
                        Ok(Some((replica, again, (at, ran)))) => match ran {
                            Ran::Done { reply, changed, durable } => {
                                let unsettled = !again && coordination.is_unsettled(replica);
                                // If the command changed nothing here, another replica that was asked may still have
                                // run it.
                                let is_final = command.is_read()
                                    || !changed.is_empty()
                                    || !coordination.may_be_done(replica);
                                let coordinated =
                                    CommandResult { replica, at, reply, changed, durable, unsettled };
                                if is_final {
                                    return Ok(coordinated);
                                }
                                coordination.did_nothing(replica);
                                did_nothing = Some(coordinated);
                            }
                            Ran::Refused(refusal) => coordination.refused(replica, refusal),
                            Ran::Moved(_) => coordination.moved(replica),
                            Ran::Lost(Lost::Unsent(why)) => {
                                command.lost.store(true, Ordering::Relaxed);
                                coordination.refused(replica, Refusal::Unavailable(why));
                            }
                            Ran::Lost(Lost::Sent(_)) => {
                                command.lost.store(true, Ordering::Relaxed);
                                coordination.failed(replica, command.again().is_some());
                            }
                            Ran::Failed(why) => {
                                command.failure.get_or_init(|| why);
                                coordination.failed(replica, command.again().is_some());
                            }
                        },
                        Err(_) if hurries && command.hedges() => {
                            node.telemetry.commands_repeated.increment();
                            node.peers.latencies.note_late(last_asked);
                            coordination.late();
                        }
                        Err(_) if hurries => late_at = command.deadline,
                        Ok(None) | Err(_) => return Err(Verdict::Unknown),
                    }
                }
            }
        }
    }

    /// Whether all outstanding requests went on paths that have turned out to be broken. Their connections are given up
    /// only after seconds, so a command that may run twice does not wait for that.
    fn should_repeat_by_relay(&self, command: &Command<'_, V>, waits_for: &[AskedNode]) -> bool {
        let detours = &self.service.0.node.peers.detours;
        let is_cut_off = |asked: &AskedNode| !asked.by_relay && detours.contains(asked.node);

        !waits_for.is_empty()
            && waits_for.iter().all(is_cut_off)
            && !command.is_read()
            && command.again().is_some()
            && !planted(Mutant::WaitOnBrokenPath)
    }

    /// Asks one replica, and follows the partition if it has moved.
    async fn run_following(
        &self,
        mut entry: PreflistEntry,
        complete_only: bool,
        command: &Command<'_, V>,
        again: bool,
    ) -> (PreflistEntry, Ran<V>) {
        let node = &self.service.0.node;
        let mut followed = 0;
        loop {
            let asked = Asked { complete_only, ..Asked::from(&entry) };
            let older = if self.service.knows_commands(entry.node) {
                None
            } else {
                V::for_first_release(command.first)
            };
            let to_send = match (&older, again) {
                (None, false) => command.first,
                (None, true) => command.again().unwrap_or(command.first),
                (Some(older), false) => {
                    command.alone.store(true, Ordering::Relaxed);
                    older
                }
                (Some(_), true) => {
                    let why = "a node of an older release cannot repeat a command".to_owned();
                    return (entry, Ran::Refused(Refusal::Unavailable(why)));
                }
            };

            let began = node.clock.moment();
            let ask = if command.is_read() { Ask::Read(to_send) } else { Ask::Run(to_send) };
            let ran = self.service.run_at(&entry, asked, ask, command.deadline, command.sync).await;

            match ran {
                Ran::Moved(ownership) if command.pinned().is_some() => {
                    node.learn(entry.partition, ownership);
                    return (entry, Ran::Moved(ownership));
                }
                Ran::Moved(ownership) if followed < MOVES_FOLLOWED_MAX => {
                    followed += 1;
                    entry = self.service.follow(&entry, ownership);
                }
                ran => {
                    if matches!(ran, Ran::Done { .. }) && !command.is_read() {
                        let took = node.clock.moment().saturating_sub(began + command.takes);
                        node.peers.command_latencies.of(entry.node).observe(took);
                    }
                    return (entry, ran);
                }
            }
        }
    }
}
