//! What happens inside of an actor: a future in its context takes work from the queue, and calls the handlers. This
//! module decides when each call may run. `awaiting` has the handlers that await, `changes` finds what a call has
//! changed and has the vnode commit it, `unasked` stores changes without a call, `group_reads` watches messages to all
//! partitions, and `learning` gives the actor the entries of its vnode.

mod awaiting;
mod changes;
mod group_reads;
mod learning;
mod unasked;

pub(super) use unasked::Check;

use super::call::{Changes, Shared};
use super::encoding::decode_id;
use super::starting::Started;
use super::supervision::{Inbox, Work};
use super::{ActorModule, Call, Hosted, OfActor, name_of};
use crate::context::node_core::NodeCore;
use crate::partition::vnode::{Notice, PendingCall};
use actix::{ActorContext, ActorFuture, AsyncContext, Context};
use awaiting::{Hold, SuspendedHandler};
use ringwork_core::internal::quarantine::MethodCall;
use ringwork_core::internal::reason::Reason;
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::entries::{
    Answer, CallHead, EntriesCommand, EntriesReply, Handled, Mode, Versions,
};
use ringwork_core::module::outbox::{JobName, Starter};
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::routing::quorum::Refusal;
use ringwork_core::wire::blob::Blob;
use ringwork_platform::activity::{Kind, Measurement, Outcome, Subject};
use ringwork_platform::marks::{Mark, Patience};
use ringwork_platform::spans::Span;
use ringwork_platform::trace::Cause;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;
use tokio::sync::mpsc::UnboundedReceiver;
use unasked::LastChanges;

/// How long a handler may take to reply.
pub(super) const REPLY_WITHIN: Duration = Duration::from_secs(60);
/// The work that an actor does before other tasks of its thread get their turn.
const WORK_AT_A_TIME: usize = 64;

/// The state of one run of an actor, beside the actor's own.
pub(super) struct Dispatcher<A: ActorModule> {
    inbox: Arc<Inbox<A>>,
    queue: RefCell<UnboundedReceiver<Work<A>>>,
    versions: RefCell<Versions<Hosted<A>>>,
    /// The calls whose handlers have not replied, by number. They stay here while they run, to be told of a panic.
    open: RefCell<BTreeMap<u64, Open<A>>>,
    last_number: Cell<u64>,
    /// The handlers of open calls that are suspended at an await.
    suspended: RefCell<BTreeMap<u64, SuspendedHandler<A>>>,
    /// Those of them whose futures actix polls, and the mark of the latest one while it does so.
    spawned: RefCell<BTreeMap<u64, (Called, Blob)>>,
    spawned_mark: Cell<Option<Mark>>,
    /// The keys that such a handler has changed.
    holds: RefCell<BTreeMap<Blob, Hold<A>>>,
    /// The entries that cannot be decoded, by key and id, with the reason.
    unreadable: RefCell<BTreeMap<(Blob, Blob), String>>,
    /// The stored keys of the entries that the actor has to get back, because their changes were undone.
    undone: RefCell<BTreeSet<Blob>>,
    /// The number of pending commits that restore entries of the actor.
    restoring: Cell<usize>,
    /// Deferred work. It runs before the queue, but only while no entries are being restored.
    put_off: RefCell<VecDeque<Work<A>>>,
    /// The timers that were set or cancelled after the vnode has checked the calls in the queue.
    timers: RefCell<Timers>,
    /// The timers that were set or cancelled by calls whose handlers have not replied.
    open_timers: RefCell<Timers>,
    /// The due timers that such a call replaces.
    timers_put_off: RefCell<Vec<Work<A>>>,
    /// The number of keys whose changes without a call are being checked, and whether further ones wait for that.
    checks: Cell<usize>,
    are_changes_queued: Cell<bool>,
    /// The key that has left that queue last.
    last_checked: Cell<String>,
    /// The last key that was compared for a message to all partitions.
    last_compared: Cell<Blob>,
    last_changes: RefCell<Vec<LastChanges>>,
    is_gone: Cell<bool>,
    is_ending: Cell<bool>,
    /// Whether `Actor::stopped` has been called here.
    has_stopped: Cell<bool>,
}

/// A call between its start and its commit.
struct Open<A: ActorModule> {
    shared: Arc<Shared>,
    mode: Mode,
    answer: Answer<Hosted<A>>,
    awaited: PendingCall<OfActor<A>>,
    /// With the name of the message, once its handler has begun.
    measurement: Option<(&'static str, Measurement)>,
}

/// The message of a handler, as the quarantine and the log know it.
#[derive(Clone, Copy)]
struct Called {
    name: &'static str,
    digest: u64,
    cause: Cause,
}

impl Called {
    fn at<A: ActorModule>(self, key: &[u8]) -> MethodCall<'_> {
        MethodCall::new(A::SERVICE, key, self.name, self.digest)
    }

    fn mark<A: ActorModule>(self, key: &[u8]) -> Mark {
        Mark::set(self.at::<A>(key), if A::BLOCKS { Patience::OwnThread } else { Patience::Replicated })
    }
}

/// Timers with their versions.
type Timers = BTreeSet<(JobName, CallId)>;

fn timers_of(changes: &Changes) -> Timers {
    let timers = changes.jobs.values().filter(|job| job.is_timer());
    timers.map(|job| (job.name().clone(), job.version())).collect()
}

fn has_later(timers: &Timers, timer: &(JobName, CallId)) -> bool {
    timers.range((Bound::Excluded(timer), Bound::Unbounded)).next().is_some_and(|later| later.0 == timer.0)
}

struct DispatchLoop<A: ActorModule>(Rc<Dispatcher<A>>);

impl<A: ActorModule> ActorFuture<A> for DispatchLoop<A> {
    type Output = ();

    fn poll(
        self: Pin<&mut Self>,
        actor: &mut A,
        ctx: &mut Context<A>,
        task: &mut std::task::Context<'_>,
    ) -> Poll<()> {
        self.0.spawned_mark.take();
        let polled = self.0.poll_work(actor, ctx, task);
        self.0.mark_spawned();
        polled
    }
}

/// Freeing the versions takes as long as freeing the actor, and other actors wait for this thread.
impl<A: ActorModule> Drop for Dispatcher<A> {
    fn drop(&mut self) {
        self.node()
            .modules
            .entries_unreadable
            .fetch_sub(self.unreadable.take().len() as u64, Ordering::Relaxed);
        let versions = self.versions.take();
        let _ = self.node().spawner.on_background(move || drop(versions));
    }
}

impl<A: ActorModule> Dispatcher<A> {
    pub(super) fn new(inbox: Arc<Inbox<A>>, queue: UnboundedReceiver<Work<A>>) -> Self {
        let (open, last_number, suspended, holds, unreadable, undone) = Default::default();
        let (versions, restoring, put_off, timers, open_timers, timers_put_off, is_gone, is_ending) =
            Default::default();
        Self {
            inbox,
            queue: RefCell::new(queue),
            versions,
            open,
            last_number,
            suspended,
            spawned: RefCell::default(),
            spawned_mark: Cell::default(),
            holds,
            unreadable,
            undone,
            restoring,
            put_off,
            timers,
            open_timers,
            timers_put_off,
            checks: Cell::default(),
            are_changes_queued: Cell::default(),
            last_checked: Cell::default(),
            last_compared: Cell::default(),
            last_changes: RefCell::default(),
            is_gone,
            is_ending,
            has_stopped: Cell::default(),
        }
    }

    pub(super) fn dispatch_loop(self: Rc<Self>) -> impl ActorFuture<A, Output = ()> {
        DispatchLoop(self)
    }

    /// Polls the actor's context. A crash in the futures that actix polls there is that of the latest such call.
    pub(super) fn poll_marked<T>(&self, poll: impl FnOnce() -> T) -> T {
        self.mark_spawned();
        let polled = catch_unwind(AssertUnwindSafe(poll));
        self.spawned_mark.take();
        polled.unwrap_or_else(|panic| resume_unwind(panic))
    }

    fn mark_spawned(&self) {
        let mark = self.spawned.borrow().last_key_value().map(|(_, (called, key))| called.mark::<A>(key));
        self.spawned_mark.set(mark);
    }

    fn poll_work(&self, actor: &mut A, ctx: &mut Context<A>, task: &mut std::task::Context<'_>) -> Poll<()> {
        // As with its mailbox, an actor that waits for a future gets no messages.
        for _ in 0..WORK_AT_A_TIME {
            if ctx.waiting() {
                break;
            }
            let put_off =
                (self.restoring.get() == 0).then(|| self.put_off.borrow_mut().pop_front()).flatten();
            let work = match put_off {
                Some(work) => Some(work),
                None => std::task::ready!(self.queue.borrow_mut().poll_recv(task))
                    .inspect(|_| _ = self.inbox.run.taken.fetch_add(1, Ordering::Relaxed)),
            };
            let Some(work) = work else { return Poll::Ready(()) };
            self.work(work, actor, ctx);
        }
        task.waker().wake_by_ref();
        Poll::Pending
    }

    pub(super) fn node(&self) -> &NodeCore {
        &self.inbox.place.service.node
    }

    pub(super) fn has_open_calls(&self) -> bool {
        !self.open.borrow().is_empty()
    }

    pub(super) fn has_stopped(&self) -> bool {
        self.has_stopped.get()
    }

    /// Tells the open calls why the actor has ended, accepts no more work, and returns what is left.
    pub(super) fn close(&self, why: &str) -> Vec<Work<A>> {
        for mut open in self.open.take().into_values() {
            self.record(&mut open, Outcome::Failed);
            open.awaited.abort(why);
        }

        let mut queue = self.queue.borrow_mut();
        queue.close();
        let put_off = self.put_off.take().into_iter().chain(self.timers_put_off.take());
        let held = self.holds.take().into_values().flat_map(|hold| hold.work);
        put_off.chain(held).chain(std::iter::from_fn(|| queue.try_recv().ok())).collect()
    }

    fn work(&self, work: Work<A>, actor: &mut A, ctx: &mut Context<A>) {
        match work {
            Work::Restored => self.restored(),
            Work::Call(..)
            | Work::Woken(_)
            | Work::Changed
            | Work::Checked(_)
            | Work::RolledBack(..)
            | Work::TimersStored(_)
            | Work::Notice(_)
            | Work::End
                if self.restoring.get() > 0 =>
            {
                self.put_off.borrow_mut().push_back(work);
            }
            Work::TimersStored(timers) => {
                timers.iter().for_each(|timer| _ = self.timers.borrow_mut().remove(timer))
            }
            Work::Call(head, awaited) => self.call(head, awaited, actor, ctx),
            Work::Woken(number) => self.resume(number, actor, ctx),
            Work::News(news) => self.take_news(news, actor),
            Work::Changed => self.check_next_change(actor),
            Work::Checked(check) => self.end_check(check, actor),
            Work::RolledBack(key, error) => actor.rolled_back(&key, &error, ctx),
            Work::Notice(Notice::Held) => {}
            Work::Notice(Notice::Sending) => actor.handoff_starting(ctx),
            Work::Notice(Notice::Staying) => actor.handoff_cancelled(ctx),
            Work::Notice(Notice::Gone) => {
                self.is_gone.set(true);
                actor.handoff_finished(ctx);
            }
            Work::End => self.is_ending.set(true),
        }
        self.end_if_idle(actor, ctx);
    }

    fn end_if_idle(&self, actor: &mut A, ctx: &mut Context<A>) {
        let is_idle = || {
            self.open.borrow().is_empty()
                && self.put_off.borrow().is_empty()
                && (self.checks.get(), self.restoring.get()) == (0, 0)
        };
        // An actor that has called `ctx.stop()` gets no more work, so it would miss its end.
        let is_ending = self.is_ending.get() || self.is_gone.get() && !ctx.state().alive();
        if !is_ending || !is_idle() {
            return;
        }

        // If actix called these hooks, nothing could read the actor's entries afterwards.
        self.has_stopped.set(true);
        let _cannot_refuse = actor.stopping(ctx);
        actor.stopped(ctx);
        self.take_last_changes(actor);

        // If the partition has come back meanwhile, its new actor may use what this one would delete.
        let actors = &self.node().modules.actors;
        if self.is_gone.take()
            && !actors.has_successor(A::SERVICE, self.inbox.place.partition, &self.inbox.run)
        {
            actor.delete();
        }

        // Only unwinding keeps actix from calling the hooks of a stopping actor again.
        if !ctx.state().alive() {
            resume_unwind(Box::new("the actor has stopped itself"));
        }
        // No interval or message may run before the supervisor has dropped the actor.
        ctx.wait(actix::fut::wrap_future(std::future::pending()));
    }

    fn call(
        &self,
        mut head: Box<CallHead>,
        awaited: PendingCall<OfActor<A>>,
        actor: &mut A,
        ctx: &mut Context<A>,
    ) {
        if awaited.is_expired() {
            self.node().telemetry.requests_expired.increment();
            return awaited.refuse(Refusal::Expired);
        }

        if self.is_ending.get() && self.node().modules.actors.are_stopping() {
            return awaited.refuse(Refusal::Stopping);
        }

        if let Some(why) = self.why_unreadable(&head.key, head.mode).filter(|_| !head.skips_unreadable()) {
            return awaited.refuse(Refusal::Unavailable(why));
        }
        if let Mode::Group(group) = head.mode
            && let Some(key) = self.held_in(group, actor)
        {
            return self.put_off_for(&key, Work::Call(head, awaited));
        }
        if head.mode != Mode::Digest && !self.may_run(&head.key, None, actor) {
            return self.put_off_for(&head.key.clone(), Work::Call(head, awaited));
        }

        let mut answer = Answer::new(self.inbox.place.partition, Handled::Done(Blob::default()));
        answer.is_complete = awaited.is_complete();
        if matches!(head.mode, Mode::Read | Mode::Digest) {
            (answer.digest, answer.latest) = self.versions.borrow_mut().digest(&head.key);
        }
        if head.skips_unreadable() && !answer.is_complete {
            answer.digest = self.keys_covered(head.mode);
        }
        // Digests pass a lock, behind which this replica may have acknowledged writes that the actor has not got.
        let is_behind = head.mode == Mode::Digest
            && self.holds.borrow().get(&head.key).is_some_and(|hold| !hold.news.is_empty());
        if is_behind || !self.has_needed_entries(&mut head) {
            answer.handled = Handled::Differs;
        }
        if head.mode == Mode::Digest || answer.handled == Handled::Differs {
            return awaited.reply(EntriesReply::Answer(answer));
        }

        let is_replaced_by = |timers: &RefCell<Timers>| {
            head.timer.as_ref().is_some_and(|timer| has_later(&timers.borrow(), timer))
        };
        if is_replaced_by(&self.timers) {
            return awaited.finish(EntriesCommand::reply(answer));
        }
        // An open call may still fail, so the timer that it replaces waits for its end.
        if is_replaced_by(&self.open_timers) {
            return self.timers_put_off.borrow_mut().push(Work::Call(head, awaited));
        }

        let shared = Arc::new(self.share(&head));
        self.begin(&head, Open { shared, mode: head.mode, answer, awaited, measurement: None }, actor, ctx);
    }

    /// Whether the actor has what the caller has found at other replicas.
    fn has_needed_entries(&self, head: &mut CallHead) -> bool {
        let Some(expected) = head.take_expected_digest() else {
            return self.versions.borrow().has(&head.needs);
        };
        debug_assert!(
            head.timer.is_none(),
            "a timer can be put off after this, and would not be checked again"
        );

        let (digest, latest) = self.versions.borrow_mut().digest(&head.key);
        head.keep_after(latest);
        digest == expected || planted(Mutant::CallUnreadReplica)
    }

    fn begin(&self, head: &CallHead, mut open: Open<A>, actor: &mut A, ctx: &mut Context<A>) {
        let Some(handles) = A::MESSAGES.iter().find(|handles| handles.name == head.name) else {
            let why = format!(
                "{reason}its release of {} has no message {:?}",
                A::SERVICE,
                head.name,
                reason = Reason::MessageUnreadable
            );
            return open.awaited.refuse(Refusal::Unavailable(why));
        };
        let cause = open.awaited.cause();
        let measurement =
            Measurement::begin(open.awaited.arrived, self.node().clock.moment(), Span::below(&cause));
        let digest = MethodCall::digest(&head.body);
        let called = Called { name: handles.name, digest, cause: measurement.inside(cause) };
        if let Err(barred) = self.node().admit(called.at::<A>(&head.key)) {
            return open.awaited.refuse(Refusal::Unavailable(barred.why));
        }

        let number = self.last_number.get() + 1;
        let shared = open.shared.clone();
        self.last_number.set(number);
        open.measurement = Some((handles.name, measurement));
        self.open.borrow_mut().insert(number, open);

        let key = String::from_utf8_lossy(&head.key).into_owned();
        let call = Call { message: &*head.body, key, id: head.id, now_ms: head.now_ms, shared };
        let start = |actor: &mut A| {
            let _entered = called.cause.enter();
            let _mark = called.mark::<A>(&head.key);
            (handles.start)(call, actor, ctx)
        };
        match self.watched(&head.key, head.mode, actor, start) {
            Ok(Ok(Started::Replied(handled))) | Err(handled) => self.end(number, handled, actor),
            Ok(Ok(Started::Waiting(reply))) => self.suspend(number, called, reply, false, actor, ctx),
            Ok(Ok(Started::Spawned(reply))) => {
                self.spawned.borrow_mut().insert(number, (called, head.key.clone()));
                self.suspend(number, called, reply, true, actor, ctx);
            }
            Ok(Err(why)) => {
                let refusal =
                    Refusal::Unavailable(format!("{reason}{why}", reason = Reason::MessageUnreadable));
                _ = self.open.borrow_mut().remove(&number).map(|open| open.awaited.refuse(refusal));
            }
        }
    }

    fn end(&self, number: u64, handled: Handled, actor: &mut A) {
        self.spawned.borrow_mut().remove(&number);
        let Some(mut open) = self.open.borrow_mut().remove(&number) else { return };
        self.record(
            &mut open,
            if matches!(handled, Handled::Done(_)) { Outcome::Ok } else { Outcome::Failed },
        );
        self.commit(open, handled, actor);
    }

    fn record(&self, open: &mut Open<A>, outcome: Outcome) {
        let Some((name, measurement)) = open.measurement.take() else { return };
        let subject = Subject { kind: Kind::Method, module: A::SERVICE, name, key: &open.shared.key };

        let node = self.node();
        if let Some(span) = node.modules.activity.record(subject, measurement, outcome, node.clock.moment()) {
            span.end();
        }
    }

    fn share(&self, head: &CallHead) -> Shared {
        let group = if let Mode::Group(group) = head.mode {
            Some((self.node().ring.load().size(), group))
        } else {
            None
        };
        let changes = matches!(head.mode, Mode::All | Mode::First).then(|| Changes {
            starter: Starter::new(head.id, head.now_ms),
            jobs: Default::default(),
            ids: Vec::new(),
        });
        let key = head.key.clone();
        let version = head.version;
        Shared {
            service: A::SERVICE,
            name_of: name_of::<A>,
            key,
            version,
            entries_version: head.entries_version,
            group,
            replica_id: self.inbox.replica_id,
            changes: Mutex::new(changes),
        }
    }
}
