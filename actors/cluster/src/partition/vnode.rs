//! Runs one vnode: the module's turns one after another, with panics caught so that they affect only this vnode. It
//! submits what a turn wrote to the storage, and sends the reply once that is committed. It decides nothing about data.
//! `vnode/actor.rs` has the actor around it, `vnode/handoff.rs` its tasks for transfers, `vnode/change_feed.rs` those
//! for indexes, `vnode/link_feed.rs` those for links, `vnode/listing.rs` those for listings, `vnode/trees.rs` those for
//! hash trees, `vnode/actor_link.rs` those for actor modules. The vnode master decides what happens after it ends.

mod actor;
mod actor_link;
mod change_feed;
mod committed_reads;
mod handoff;
pub mod link_feed;
mod link_marks;
mod listing;
mod trees;
mod turn_host;

use crate::partition::messages::{Asked, ReplyTo, Request, Task, VnodeAnswer};
use crate::partition::service_core::ServiceCore;
use crate::partition::vnode_master::{MasterMessage, VnodeMaster};
use ringwork_core::ids::Partition;
use ringwork_core::internal::name_of;
use ringwork_core::internal::quarantine::NamedCall;
use ringwork_core::limits::LATER_COMMANDS_MAX;
use ringwork_core::module::keyspace::{KeyspaceHost, Sealed, Sequence};
use ringwork_core::module::outbox;
use ringwork_core::module::store::{StoreError, Write};
use ringwork_core::module::vnode::{After, Item, Merged, Outcome, Turn, TurnEffects, TurnPlace, Vnode, Work};
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::ring::KeyHash;
use ringwork_core::routing::preflist::{Judgement, Role};
use ringwork_core::routing::quorum::Refusal;
use ringwork_platform::locks::locked;
use ringwork_platform::marks::{Mark, Patience};
use ringwork_platform::post::{Postbox, Posted};
use ringwork_platform::telemetry::Telemetry;
use ringwork_platform::trace;
use ringwork_store::Committed;
use std::any::Any;
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use turn_host::{TurnHost, count_command};

pub use actor::VnodeActor;
pub(crate) use actor::{Freeze, Route, Stop, Thaw};
pub(crate) use actor_link::{ActorLink, Actors, Notice, PendingCall, Place};
pub(crate) use change_feed::{ChangeFeed, FeedTask};
pub use change_feed::{FeedChanges, FeedState};
pub(crate) use handoff::{Fetched, HandoffTask, Marking, Retire, encode_item, fold_of, moves_owner_rows};
use ringwork_store::changed_keys::StoredMarks;
use ringwork_store::incarnation::Incarnation;
pub(crate) use trees::{TreeTask, Trees};

/// The pause before a scheduled command is run again whose turn has failed.
const SCHEDULED_AGAIN_AFTER: Duration = Duration::from_secs(10);

/// An opened vnode, ready to become an actor.
pub struct Opened<V: Vnode> {
    /// The module's state machine.
    pub vnode: V,
    /// Its keyspace.
    pub host: KeyspaceHost,
    /// See `Incarnation`.
    pub incarnation: Incarnation,
    /// Keys that an earlier run of the vnode has marked as changed since they were sent; `None` if changes are not
    /// marked.
    pub marked: Option<Vec<Vec<u8>>>,
    /// Its hash trees; `None` if anti-entropy is disabled.
    pub(crate) trees: Option<Trees>,
    /// What an index on this node follows; `None` if there is none.
    pub(crate) feed: Option<ChangeFeed>,
    /// What links to other clusters follow.
    pub(crate) link_feeds: link_feed::LinkFeeds,
}

/// What waits while a vnode is held back.
enum HeldMessage<V: Vnode> {
    Request(Posted<Request<V>>),
    Continue(Continue<V>),
    Own(V::Command),
    Finish(actor_link::Finish<V>),
}

/// Runs the turns of one vnode, and replies when their writes are committed.
struct RunningVnode<V: Vnode> {
    partition: Partition,
    service: Arc<ServiceCore<V>>,
    master: Postbox<VnodeMaster<V>>,
    /// Shared, because each clone of an actix address allocates.
    me: Option<Arc<Postbox<VnodeActor<V>>>>,
    state: Option<Opened<V>>,
    /// The last of this keyspace's writes that the storage thread has committed.
    committed: Arc<AtomicU64>,
    later_commands: usize,
    /// Those of them for which the actor has yet to set a timer.
    unscheduled: Vec<(Duration, V::Command)>,
    has_started: bool,
    /// Requests that wait here while the partition is about to be passed on. Each keeps its permit, so the limit of
    /// requests on their way to a vnode also bounds this queue.
    held_back: Option<VecDeque<HeldMessage<V>>>,
    /// Set while the partition is being sent to its new owner.
    dirty_keys: Option<StoredMarks>,
    /// Set while an index on this node follows the vnode.
    feed: Option<ChangeFeed>,
    /// Set for an actor module.
    actor_link: Option<Box<dyn ActorLink<V>>>,
    /// Each request that the actor has holds a reference.
    awaited: Arc<()>,
}

/// A command that the vnode's own work on the pool has returned.
struct Continue<V: Vnode> {
    command: V::Command,
    reply: ReplyTo<V>,
    sync: bool,
    reads: Option<Complete>,
}

/// Whether the replica that served a read is complete. The field is `None` for requests that are not reads.
#[derive(Clone, Copy)]
struct Complete(bool);

/// A turn whose reply is computed on the pool.
struct OffloadedTurn<V: Vnode> {
    work: Work<V>,
    call: Option<Box<NamedCall>>,
    changed: Vec<V::Item>,
    reply: ReplyTo<V>,
    sync: bool,
    reads: Option<Complete>,
}

/// The result of a turn that succeeded.
struct TurnOutput<T, V: Vnode> {
    value: T,
    effects: TurnEffects<V>,
    sealed: TurnWrites,
    /// The author's command that work on the pool belongs to.
    call: Option<Box<NamedCall>>,
}

/// A [`Sealed`] without its changes, which are large to pass around.
#[derive(Default)]
struct TurnWrites {
    writes: Vec<Write>,
    sequence: Sequence,
    wait_for: Sequence,
}

impl From<Sealed> for TurnWrites {
    fn from(Sealed { writes, sequence, wait_for, .. }: Sealed) -> Self {
        Self { writes, sequence, wait_for }
    }
}

/// Why a turn changed nothing.
enum TurnFailure {
    Module(String),
    Panic(String),
}

impl<V: Vnode> RunningVnode<V> {
    fn new(
        partition: Partition,
        service: Arc<ServiceCore<V>>,
        master: Postbox<VnodeMaster<V>>,
        me: Postbox<VnodeActor<V>>,
        mut opened: Opened<V>,
    ) -> Self {
        let dirty_keys = opened
            .marked
            .take()
            .map(|keys| handoff::stored_marks(&service.node, V::SERVICE, partition, keys));
        let feed = opened.feed.take();
        Self {
            partition,
            service,
            master,
            me: Some(Arc::new(me)),
            state: Some(opened),
            committed: Arc::default(),
            later_commands: 0,
            unscheduled: Vec::new(),
            has_started: false,
            held_back: None,
            dirty_keys,
            feed,
            actor_link: None,
            awaited: Arc::default(),
        }
    }

    fn start(&mut self) {
        self.show_standing();
        self.report_found_changes();
        self.link_actor();
        match self.turn(|vnode, turn| vnode.started(turn).map(|()| Outcome::Nothing)) {
            Ok(ended) => self.conclude(ended, ReplyTo::nobody(), false, None),
            Err(failure) => self.fail(failure, ReplyTo::nobody()),
        }
        self.has_started = true;
    }

    fn receive(&mut self, message: HeldMessage<V>) {
        match (&mut self.held_back, message) {
            (Some(waiting), message) => waiting.push_back(message),
            (None, HeldMessage::Request(posted)) => self.handle_request(posted.message),
            (None, HeldMessage::Continue(next)) => self.run(next.command, next.reply, next.sync, next.reads),
            (None, HeldMessage::Own(command)) => self.run_scheduled(command),
            (None, HeldMessage::Finish(finish)) => self.finish(finish),
        }
    }

    fn turn<T>(
        &mut self,
        body: impl FnOnce(&mut V, &mut Turn<'_, V>) -> Result<T, V::Error>,
    ) -> Result<TurnOutput<T, V>, TurnFailure> {
        let node = &*self.service.node;
        let Some(state) = &mut self.state else {
            return Err(TurnFailure::Module("the vnode has ended".into()));
        };
        state.host.committed(Sequence(self.committed.load(Ordering::Acquire)));
        let place = TurnPlace {
            now_ms: node.clock.wall_ms(),
            partition: self.partition,
            ring_size: node.ring.load().size(),
        };
        if let Err(error) = state.incarnation.renew_if_set_back(&node.old_data, &node.randomness) {
            return Err(TurnFailure::Module(format!("no randomness: {error}")));
        }

        let Incarnation { actor, counter, kept, .. } = state.incarnation;
        let mut host = TurnHost::new(node, &mut state.incarnation, V::SERVICE);
        let vnode = &mut state.vnode;
        let result = catch_unwind(AssertUnwindSafe(|| {
            let mut turn = Turn::new(&mut host, place).with_waiting(self.later_commands);
            vnode.note_time(place.now_ms);
            let value = body(vnode, &mut turn);
            (value, turn.finish())
        }));
        let minted = host.minted;
        let call = host.end(matches!(result, Ok((Ok(_), _))));

        match result {
            Ok((Ok(value), effects)) => {
                let Sealed { mut writes, sequence, wait_for, changes } = state.host.seal();
                if minted {
                    writes.push(state.incarnation.write());
                }
                if let Some(actor_link) = &mut self.actor_link {
                    actor_link.after_turn(&mut state.vnode);
                }
                if self.dirty_keys.is_some() {
                    self.mark_owner_rows(&mut writes);
                }
                self.take_changes(changes);
                Ok(TurnOutput { value, effects, call, sealed: TurnWrites { writes, sequence, wait_for } })
            }
            Ok((Err(error), _)) => {
                state.host.discard();
                (state.incarnation.actor, state.incarnation.counter) = (actor, counter);
                state.incarnation.kept = kept;
                node.telemetry.vnode_errors.increment();
                tracing::warn!(service = V::SERVICE, partition = self.partition.0, %error, "a turn failed");
                Err(TurnFailure::Module(error.to_string()))
            }
            Err(payload) => {
                state.host.discard();
                Err(TurnFailure::Panic(panic_text(&*payload)))
            }
        }
    }

    /// Submits what a turn wrote, and runs `then` once that is committed, together with any uncommitted writes that the
    /// turn has read.
    fn after_commit(
        &self,
        sealed: TurnWrites,
        sync: bool,
        then: impl FnOnce(Result<Committed, StoreError>) + Send + 'static,
    ) {
        let written = sealed.sequence;
        if sealed.writes.is_empty() && !sync && sealed.wait_for.0 <= self.committed.load(Ordering::Acquire) {
            return then(Ok(Committed { durable: false }));
        }
        let committed = self.committed.clone();
        let added = sealed.writes.iter().filter(|write| V::OUTBOX.is_some() && write.value.is_some());
        let due_ms = added.filter_map(|write| outbox::due_ms_of(&write.key)).min();
        let job = due_ms.map(|due_ms| (self.service.clone(), self.partition, due_ms));

        self.service.node.storage.submit_turn(sealed.writes, sync, move |result| {
            if result.is_ok() && written.0 > 0 {
                committed.store(written.0, Ordering::Release);
            }
            if let Some((service, partition, due_ms)) = job {
                service.due_jobs.note(partition, due_ms);
            }
            then(result);
        });
    }

    fn handle_request(&mut self, request: Request<V>) {
        let Request { asked, task, mut reply, deadline, sync } = request;
        reply.begin();
        reply.begin_span(self.partition, &task);
        let _entered = reply.cause().enter();
        let logged = reply.cause().request.filter(|_| trace::is_on());
        let _span = logged.map(|id| trace::at_vnode(id, V::SERVICE, self.partition));

        let node = &self.service.node;
        if node.clock.moment() > deadline {
            node.telemetry.requests_expired.increment();
            return reply.answer(VnodeAnswer::Refused(Refusal::Expired));
        }
        let has_room = || {
            node.storage.has_room()
                && !self.actor_link.as_ref().is_some_and(|actor_link| actor_link.is_behind())
        };
        if !task.only_reads() && !has_room() {
            node.telemetry.requests_overloaded.increment();
            let refusal = if node.is_stopping() { Refusal::Stopping } else { Refusal::Overloaded };
            return reply.answer(VnodeAnswer::Refused(refusal));
        }
        if let Some(refusal) = task.without_space(node, self.partition) {
            node.note_missed(V::SERVICE, self.partition);
            return reply.answer(VnodeAnswer::Refused(refusal));
        }

        let complete = match self.judge(asked, task.only_reads()) {
            Ok(complete) => complete,
            Err(answer) => return reply.answer(answer),
        };

        let reads = task.only_reads().then_some(Complete(complete));
        match task {
            Task::Read(command) | Task::Run(command)
                if self.actor_link.as_ref().is_some_and(|to| to.takes(&command)) =>
            {
                let request =
                    actor_link::ActorRequest { command, reply, asked, is_complete: complete, deadline, sync };
                self.pass_on(request, reads);
            }
            Task::Merge(item) => self.merge(item, reply, sync),
            Task::MergeMany(items) => self.merge_many(items, reply, sync),
            Task::Read(command) => self.run(command, reply, false, reads),
            Task::Run(command) => self.run(command, reply, sync, None),
            Task::Page(ask) => self.show_page(ask, reply, deadline),
        }
    }

    /// Whether this vnode may serve the request, and whether its replica is complete; otherwise the reply to send
    /// instead.
    fn judge(&self, asked: Asked, reads: bool) -> Result<bool, VnodeAnswer<V>> {
        let node = &self.service.node;
        let judge_now = || {
            let view = node.ring.load();
            let judged = view.judge(V::SERVICE, self.partition, asked.role, asked.possession);
            let ownership = view.ownership(self.partition);
            if ownership.is_some_and(|ours| ours < asked.possession) {
                node.learn(self.partition, asked.possession);
            }
            (judged, ownership.map(|ownership| ownership.holder), view.completeness_epoch())
        };

        if asked.role == Role::Hinted && !reads {
            let why = "a node that only may have something of the partition is asked to read, not to write";
            return Err(VnodeAnswer::Refused(Refusal::Unavailable(why.to_owned())));
        }

        let (mut judged, holder, completeness_epoch) = judge_now();
        if asked.role == Role::Fallback && !reads && holder != Some(node.id) {
            // The partition is marked before anything is written, and the request is judged again after that. A member
            // that asks for its hints gets an answer only once this node sees it as up. So either the answer includes
            // this partition, or this request is refused.
            node.note_hinted(self.partition);
            judged = judge_now().0;
        }

        match judged {
            Judgement::Moved(ownership) => {
                node.telemetry.requests_moved.increment();
                Err(VnodeAnswer::Moved(ownership))
            }
            Judgement::Serve { complete } => {
                let certain = completeness_epoch == node.completeness.epoch.load(Ordering::SeqCst);
                let complete = complete && certain && !node.completeness.leaving.load(Ordering::SeqCst);
                let is_refilled =
                    || node.refills.is_done(V::SERVICE, node.ring.load().state(), self.partition);
                let complete = complete && (!V::IN_MEMORY || is_refilled());
                if asked.complete_only && !complete {
                    return Err(VnodeAnswer::Refused(Refusal::Incomplete));
                }
                Ok(complete)
            }
        }
    }

    fn merge(&mut self, item: V::Item, reply: ReplyTo<V>, sync: bool) {
        let heard = self.service.watchers.interested_in(&item).map(Box::new);
        let key = self.dirty_keys.is_some().then(|| item.key());
        let fed = self.fed_key(&item);

        match self.turn(|vnode, _| vnode.merge_or_object(item)) {
            Ok(mut ended) => {
                let (merged, objection) = ended.value;
                if matches!(merged, Merged::Changed | Merged::Conflicting) {
                    self.mark(key, &mut ended.sealed.writes);
                    self.mark_fed(fed, None, &mut ended.sealed.writes);
                }
                if merged == Merged::Conflicting {
                    self.service.node.telemetry.merge_conflicts.increment();
                }

                // Both are rare, and would make every callback large.
                let tell = heard
                    .filter(|_| merged == Merged::Changed)
                    .map(|heard| (self.service.watchers.clone(), heard));
                let objection = objection.map(Box::new);
                if planted(Mutant::AcknowledgeBeforeCommit) {
                    reply.answer(VnodeAnswer::Merged { merged, durable: false });
                    return self.after_commit(ended.sealed, sync, |_| {});
                }

                self.after_commit(ended.sealed, sync, move |result| match result {
                    Ok(Committed { durable }) => {
                        // Earlier releases count both answers as an acknowledgement.
                        reply.answer(match objection {
                            Some(reply) => VnodeAnswer::Ran { reply: *reply, touched: Vec::new(), durable },
                            None => VnodeAnswer::Merged { merged, durable },
                        });
                        if let Some((watchers, heard)) = tell {
                            watchers.tell(&heard.0, &heard.1);
                        }
                    }
                    Err(error) => reply.answer(VnodeAnswer::Failed(error.to_string())),
                });
            }
            Err(failure) => self.fail(failure, reply),
        }
    }

    /// Periodic work schedules its next run itself, so one failure would end it. Commands that keep failing must leave
    /// room for others, though.
    fn run_scheduled(&mut self, command: V::Command) {
        match self.command_turn(command.clone()) {
            Ok(ended) => self.conclude(ended, ReplyTo::background(), false, None),
            Err(TurnFailure::Module(_)) if self.later_commands < LATER_COMMANDS_MAX / 2 => {
                self.later_commands += 1;
                self.unscheduled.push((SCHEDULED_AGAIN_AFTER, command));
            }
            Err(failure) => self.fail(failure, ReplyTo::background()),
        }
    }

    fn run(&mut self, command: V::Command, reply: ReplyTo<V>, sync: bool, reads: Option<Complete>) {
        match self.command_turn(command) {
            Ok(ended) => self.conclude(ended, reply, sync, reads),
            Err(failure) => self.fail(failure, reply),
        }
    }

    #[inline]
    fn command_turn(&mut self, command: V::Command) -> Result<TurnOutput<Outcome<V>, V>, TurnFailure> {
        let measured = V::IS_HAND_WRITTEN.then(|| (name_of(&command), self.service.node.clock.moment()));
        let turn = self.turn(|vnode, turn| vnode.handle_command(command, turn));
        if let Some((name, begun)) = measured {
            count_command(&self.service.node, (V::SERVICE, name, &[]), begun, turn.is_ok());
        }
        turn
    }

    fn conclude(
        &mut self,
        ended: TurnOutput<Outcome<V>, V>,
        mut reply: ReplyTo<V>,
        sync: bool,
        reads: Option<Complete>,
    ) {
        let TurnOutput { value, effects, mut sealed, call } = ended;
        if let Err(why) = self.schedule(effects.later) {
            // The writes stay, because the module's state in memory has changed with them.
            tracing::error!(service = V::SERVICE, partition = self.partition.0, "{why}");
            std::mem::replace(&mut reply, ReplyTo::nobody()).answer(VnodeAnswer::Failed(why));
        }

        let changed = effects.touched;
        if self.dirty_keys.is_some() {
            self.mark(changed.iter().map(Item::key), &mut sealed.writes);
        }
        if self.is_followed() {
            for item in &changed {
                self.mark_fed(self.fed_key(item), None, &mut sealed.writes);
            }
        }

        match value {
            Outcome::Reply(answer) => {
                // If no coordinator waits that could send the items on, the vnode itself sends them to the other
                // replicas.
                let own = reply.is_nobody().then(|| (self.service.clone(), changed.clone()));
                self.tell_watchers_and(sealed, sync, changed, move |result, changed| match result {
                    Ok(Committed { durable }) => {
                        reply.answer(match reads {
                            Some(Complete(complete)) => VnodeAnswer::Reply { reply: answer, complete },
                            None => VnodeAnswer::Ran { reply: answer, touched: changed, durable },
                        });
                        own.into_iter().for_each(|(service, changed)| service.replicate(changed));
                    }
                    Err(error) => reply.answer(VnodeAnswer::Failed(error.to_string())),
                });
            }
            Outcome::Nothing => {
                let service = self.service.clone();
                self.tell_watchers_and(sealed, sync, changed, move |result, changed| {
                    if result.is_ok() {
                        service.replicate(changed);
                    }
                    drop(reply);
                });
            }
            Outcome::Offload(work) => {
                self.offload(OffloadedTurn { work, call, changed, reply, sync, reads }, sealed)
            }
        }
    }

    fn tell_watchers_and(
        &self,
        sealed: TurnWrites,
        sync: bool,
        changed: Vec<V::Item>,
        then: impl FnOnce(Result<Committed, StoreError>, Vec<V::Item>) + Send + 'static,
    ) {
        let watchers = self.service.watchers.clone();
        self.after_commit(sealed, sync, move |result| {
            if result.is_ok() && watchers.any() {
                for item in &changed {
                    watchers.tell(&KeyHash::of(V::SERVICE, item.routing_key()), item);
                }
            }
            then(result, changed);
        });
    }

    fn schedule(&mut self, later: Vec<(Duration, V::Command)>) -> Result<(), String> {
        for (delay, command) in later {
            if self.later_commands >= LATER_COMMANDS_MAX {
                return Err(format!(
                    "the module has scheduled more than {LATER_COMMANDS_MAX} commands; dropped the rest"
                ));
            }
            self.later_commands += 1;
            self.unscheduled.push((delay, command));
        }
        Ok(())
    }

    fn offload(&mut self, offloaded: OffloadedTurn<V>, sealed: TurnWrites) {
        let OffloadedTurn { work, call, changed, reply, sync, reads } = offloaded;
        let (Some(state), Some(me)) = (&self.state, self.me.clone()) else { return };
        let service = self.service.clone();
        let snapshot = state.host.snapshot();
        let spawner = self.service.node.spawner.clone();
        let telemetry = self.service.node.telemetry.clone();

        self.tell_watchers_and(sealed, sync, changed, move |result, changed| {
            if let Err(error) = result {
                return reply.answer(VnodeAnswer::Failed(error.to_string()));
            }
            service.replicate(changed);

            let is_background = reply.is_background;
            let holder = Arc::new(std::sync::Mutex::new(Some(reply)));
            let inner = holder.clone();
            let job = move || {
                let Some(reply) = take(&inner) else { return };
                let _entered = reply.cause().enter();
                let mark = call.map(|call| Mark::set(call.borrowed(), Patience::OwnThread));
                let result = catch_unwind(AssertUnwindSafe(|| work(&snapshot)));
                drop(mark);
                Self::finish_offloaded(result, reply, sync, reads, &me, &telemetry);
            };

            // All vnodes sweep at the same time. Index queries and long reads must not wait behind them.
            let queued = if is_background { spawner.on_background(job) } else { spawner.on_pool(job) };
            if queued.is_err()
                && let Some(reply) = take(&holder)
            {
                reply.answer(VnodeAnswer::Refused(Refusal::Overloaded));
            }
        });
    }

    /// Runs on the pool: answers the request, or sends the command that continues it to the vnode.
    fn finish_offloaded(
        result: std::thread::Result<Result<After<V>, V::Error>>,
        reply: ReplyTo<V>,
        sync: bool,
        reads: Option<Complete>,
        me: &Postbox<VnodeActor<V>>,
        telemetry: &Telemetry,
    ) {
        match result {
            Ok(Ok(After::Reply(answer))) => reply.answer(match reads {
                Some(Complete(complete)) => VnodeAnswer::Reply { reply: answer, complete },
                None => VnodeAnswer::Ran { reply: answer, touched: Vec::new(), durable: false },
            }),
            Ok(Ok(After::Command(command))) => {
                me.post_control(Continue { command, reply, sync, reads });
            }
            Ok(Err(error)) => {
                reply.answer(VnodeAnswer::Refused(Refusal::Unavailable(error.to_string())));
            }
            Err(payload) => {
                telemetry.vnode_panics.increment();
                let text = panic_text(&*payload);
                tracing::error!(service = V::SERVICE, panic = text, "work of a vnode panicked on the pool");
                reply.answer(VnodeAnswer::Refused(Refusal::Unavailable(text)));
            }
        }
    }

    fn fail(&mut self, failure: TurnFailure, reply: ReplyTo<V>) {
        match failure {
            TurnFailure::Module(text) => reply.answer(VnodeAnswer::Refused(Refusal::Unavailable(text))),
            TurnFailure::Panic(text) => {
                self.service.node.telemetry.vnode_panics.increment();
                tracing::error!(
                    service = V::SERVICE,
                    partition = self.partition.0,
                    panic = text,
                    "a vnode panicked; it will be restarted from its store"
                );
                (self.state, self.actor_link) = (None, None);
                self.show_standing();
                // The order matters: a request that finds no route goes to the master, which must know the reason by
                // then.
                self.master.post_control(MasterMessage::Panicked(self.partition));
                self.service.routes.forget(self.partition);
                // The turn's writes were dropped, so nothing was done.
                reply.answer(VnodeAnswer::Refused(Refusal::Unavailable(format!(
                    "the vnode panicked: {text}"
                ))));
            }
        }
    }
}

fn take<T>(slot: &std::sync::Mutex<Option<T>>) -> Option<T> {
    locked(slot).take()
}

pub(crate) fn panic_text(payload: &(dyn Any + Send)) -> String {
    let text = payload.downcast_ref::<&str>().map(|s| (*s).to_owned());
    text.or_else(|| payload.downcast_ref::<String>().cloned()).unwrap_or_else(|| "without a message".into())
}
