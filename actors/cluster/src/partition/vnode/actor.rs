//! The actor of a vnode, and the two ways in which requests reach it. A caller on the vnode's own thread runs the turn
//! itself if no request waits. Everything else goes through the mailbox. So turns never overlap or change threads, and
//! requests keep their order.

use super::{Continue, HeldMessage, Opened, RunningVnode, TurnFailure, TurnOutput, panic_text};
use crate::partition::messages::{ReplyTo, Request};
use crate::partition::service_core::ServiceCore;
use crate::partition::vnode_master::VnodeMaster;
use actix::fut::wrap_future;
use actix::{Actor, ActorContext, ActorFutureExt, AsyncContext, Context, Handler};
use ringwork_core::ids::Partition;
use ringwork_core::module::vnode::Vnode;
use ringwork_platform::background::Slice;
use ringwork_platform::locks::locked;
use ringwork_platform::post::{Postbox, Posted};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::thread::ThreadId;
use tokio::sync::oneshot;

thread_local! {
    static THIS_THREAD: ThreadId = std::thread::current().id();
}

/// The actor that runs the turns of one vnode, and replies when their writes are committed.
pub struct VnodeActor<V: Vnode>(Arc<Mutex<RunningVnode<V>>>);

/// Asks whether the vnode is empty. If so, requests are held back until [`Thaw`], so that it stays empty.
pub(crate) struct Freeze(pub(crate) oneshot::Sender<bool>);

/// Continues with the requests that were held back.
pub(crate) struct Thaw;

/// Stops the vnode cleanly, after all messages that were posted before.
pub(crate) struct Stop(pub(crate) oneshot::Sender<()>);

/// A direct call has left something that only the actor can do.
struct CatchUp;

/// How a running vnode is reached.
pub(crate) struct Route<V: Vnode> {
    pub(crate) postbox: Postbox<VnodeActor<V>>,
    /// The thread that may call it directly, if any.
    thread: Option<ThreadId>,
    vnode: Weak<Mutex<RunningVnode<V>>>,
}

impl<V: Vnode> Route<V> {
    /// Takes the request and runs it at once, if that is possible.
    pub(crate) fn call(&self, request: &mut Option<Request<V>>) {
        if self.thread != Some(THIS_THREAD.with(|id| *id)) || self.postbox.depth() > 0 {
            return;
        }
        // The lock is held only if the vnode itself is the caller.
        let Some(vnode) = self.vnode.upgrade() else { return };
        let Ok(mut vnode) = vnode.try_lock() else { return };
        if !vnode.has_started || vnode.held_back.is_some() || vnode.leaves_work() {
            return;
        }

        // A module's code also runs outside turns, and its panic must not reach the caller.
        let run = || request.take().map(|request| vnode.handle_request(request));
        if let Err(payload) = catch_unwind(AssertUnwindSafe(run)) {
            vnode.fail(TurnFailure::Panic(panic_text(&*payload)), ReplyTo::nobody());
        }
        if vnode.leaves_work() {
            self.postbox.post_control(CatchUp);
        }
    }
}

impl<V: Vnode> RunningVnode<V> {
    fn leaves_work(&self) -> bool {
        self.state.is_none() || !self.unscheduled.is_empty()
    }
}

impl<V: Vnode> VnodeActor<V> {
    /// Starts the actor for an opened vnode on the calling thread, and publishes its route.
    pub(crate) fn start_here(
        partition: Partition,
        service: Arc<ServiceCore<V>>,
        master: Postbox<VnodeMaster<V>>,
        opened: Opened<V>,
    ) {
        // The commits of a module's actor come without a permit, and a request must not overtake them.
        let is_called = service.actors.is_none() && !service.node.spawner.simulates_shards();
        let thread = is_called.then(|| THIS_THREAD.with(|id| *id));

        Postbox::start(service.node.limits.vnode_in_flight_max, |postbox| {
            let running = RunningVnode::new(partition, service.clone(), master, postbox.clone(), opened);
            let running = Arc::new(Mutex::new(running));
            service.routes.publish(partition, Route { postbox, thread, vnode: Arc::downgrade(&running) });
            Self(running)
        });
    }

    pub(super) fn running(&self) -> MutexGuard<'_, RunningVnode<V>> {
        locked(&self.0)
    }

    /// Runs turns, sets the timers that they ask for, and stops if one has panicked.
    fn with_turns(&self, ctx: &mut Context<Self>, turns: impl FnOnce(&mut RunningVnode<V>)) {
        let mut vnode = self.running();
        turns(&mut vnode);

        for (delay, command) in std::mem::take(&mut vnode.unscheduled) {
            Self::run_later(ctx, delay, command);
        }
        if vnode.state.is_none() {
            ctx.stop();
        }
    }

    fn run_later(ctx: &mut Context<Self>, delay: std::time::Duration, command: V::Command) {
        let due = tokio::time::sleep(delay);
        let turn = async {
            due.await;
            Slice::in_turn().await
        };
        ctx.spawn(wrap_future(turn).map(move |_slice, actor: &mut Self, ctx| {
            actor.running().later_commands -= 1;
            actor.receive(HeldMessage::Own(command), ctx);
        }));
    }

    pub(super) fn receive(&self, message: HeldMessage<V>, ctx: &mut Context<Self>) {
        self.with_turns(ctx, |vnode| vnode.receive(message));
    }
}

impl<V: Vnode> Actor for VnodeActor<V> {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.with_turns(ctx, RunningVnode::start);
    }
}

impl<V: Vnode> Handler<Posted<Request<V>>> for VnodeActor<V> {
    type Result = ();

    fn handle(&mut self, posted: Posted<Request<V>>, ctx: &mut Self::Context) {
        self.receive(HeldMessage::Request(posted), ctx);
    }
}

impl<V: Vnode> Handler<Posted<Continue<V>>> for VnodeActor<V> {
    type Result = ();

    fn handle(&mut self, posted: Posted<Continue<V>>, ctx: &mut Self::Context) {
        if !posted.message.reply.is_background {
            return self.receive(HeldMessage::Continue(posted.message), ctx);
        }

        let next = HeldMessage::Continue(posted.message);
        ctx.spawn(
            wrap_future(Slice::in_turn()).map(|_slice, actor: &mut Self, ctx| actor.receive(next, ctx)),
        );
    }
}

impl<V: Vnode> Handler<Posted<CatchUp>> for VnodeActor<V> {
    type Result = ();

    fn handle(&mut self, _: Posted<CatchUp>, ctx: &mut Self::Context) {
        self.with_turns(ctx, |_| {});
    }
}

impl<V: Vnode> Handler<Posted<Freeze>> for VnodeActor<V> {
    type Result = ();

    fn handle(&mut self, posted: Posted<Freeze>, _: &mut Self::Context) {
        let mut vnode = self.running();
        let empty = matches!(vnode.turn(|vnode, _| vnode.is_empty()), Ok(TurnOutput { value: true, .. }));
        let empty = empty && vnode.awaited() == 0;
        if empty {
            vnode.held_back.get_or_insert_default();
        }
        let _ = posted.message.0.send(empty);
    }
}

impl<V: Vnode> Handler<Posted<Thaw>> for VnodeActor<V> {
    type Result = ();

    fn handle(&mut self, _: Posted<Thaw>, ctx: &mut Self::Context) {
        self.with_turns(ctx, |vnode| {
            vnode.held_back.take().into_iter().flatten().for_each(|waiting| vnode.receive(waiting));
            vnode.notice_if_gone();
        });
    }
}

impl<V: Vnode> Handler<Posted<Stop>> for VnodeActor<V> {
    type Result = ();

    fn handle(&mut self, posted: Posted<Stop>, ctx: &mut Self::Context) {
        let mut vnode = self.running();
        vnode.keep_trees();
        vnode.actor_link = None;
        if let Some(mut state) = vnode.state.take() {
            let ended = catch_unwind(AssertUnwindSafe(|| state.vnode.terminate()));
            if ended.is_err() {
                vnode.service.node.telemetry.vnode_panics.increment();
            }
        }
        let _ = posted.message.0.send(());
        ctx.stop();
    }
}
