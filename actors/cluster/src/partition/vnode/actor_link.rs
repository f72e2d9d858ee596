//! Tasks of a vnode for the actor beside it, in an actor module. The vnode passes calls on, and commits what the actor
//! has changed once it has replied. This module decides where that goes if the partition has moved meanwhile. It does
//! not know what calls contain; [`crate::actor`] does.

use super::{Complete, Continue, HeldMessage, RunningVnode, VnodeActor};
use crate::context::troubles;
use crate::partition::messages::{Asked, ReplyTo, Sink, VnodeAnswer};
use crate::partition::remote::Ask;
use crate::partition::responsiveness::Responsiveness;
use crate::partition::service_core::{REPLICATE_WITHIN, ServiceCore};
use actix::Handler;
use ringwork_core::cluster::membership::Ownership;
use ringwork_core::ids::Partition;
use ringwork_core::internal::reason::Reason;
use ringwork_core::limits::REASON_BYTES_MAX;
use ringwork_core::module::keyspace::KeyspaceHost;
use ringwork_core::module::outbox::Delivery;
use ringwork_core::module::vnode::Vnode;
use ringwork_core::routing::preflist::{PreflistEntry, Role};
use ringwork_core::routing::quorum::Refusal;
use ringwork_platform::locks::locked;
use ringwork_platform::post::{Later, Postbox, Posted};
use ringwork_platform::time::Moment;
use ringwork_platform::trace::Cause;
use std::sync::{Arc, Mutex, Weak};

/// How many times changes follow a partition that has moved.
const FORWARDS_MAX: u8 = 3;

/// What a service needs of its actors. It gets this from [`Vnode::actors`] when it starts.
pub(crate) struct Actors<V: Vnode> {
    /// Creates the link from one run of a vnode to its actor. The actor starts when it is needed.
    pub(crate) link: fn(Place<V>) -> Box<dyn ActorLink<V>>,
    /// Prepares a commit for a vnode whose actor has not made the changes itself.
    pub(crate) forward: fn(&mut V::Command),
    pub(crate) deliver: Deliver<V>,
    pub(crate) remove_unreadable: RemoveUnreadable<V>,
    pub(crate) responsiveness: Mutex<Responsiveness>,
}

/// Removes the entries of a key that this program cannot read, and counts them. `None` if others can read them.
type RemoveUnreadable<V> = fn(Arc<ServiceCore<V>>, String) -> Later<Result<Option<usize>, String>>;

/// Has an actor handle a timer or message.
type Deliver<V> = fn(Arc<ServiceCore<V>>, Delivery) -> Later<Result<(), String>>;

/// The actor of one vnode. Dropping this ends it, once it has replied to all calls.
pub(crate) trait ActorLink<V: Vnode>: Send + Sync {
    /// Whether the command is for the actor.
    fn takes(&self, command: &V::Command) -> bool;
    /// Passes a command on.
    fn take(&mut self, command: V::Command, awaited: PendingCall<V>, vnode: &mut V, host: &KeyspaceHost);
    /// Tells the actor what has happened to its partition.
    fn notice(&mut self, notice: Notice, vnode: &mut V, host: &KeyspaceHost);
    /// Passes on what a turn has changed.
    fn after_turn(&mut self, vnode: &mut V);
    /// Whether too many such changes wait for the actor.
    fn is_behind(&self) -> bool;
}

/// What happens to a partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Notice {
    /// This node holds it.
    Held,
    /// It is being sent to another node.
    Sending,
    /// That has ended, and it stays.
    Staying,
    /// Another node has its data now.
    Gone,
}

/// The vnode of an actor.
pub(crate) struct Place<V: Vnode> {
    pub(crate) service: Arc<ServiceCore<V>>,
    pub(crate) partition: Partition,
    vnode: Arc<Postbox<VnodeActor<V>>>,
    awaited: Weak<()>,
}

impl<V: Vnode> Clone for Place<V> {
    fn clone(&self) -> Self {
        let service = self.service.clone();
        let vnode = self.vnode.clone();
        let awaited = self.awaited.clone();
        Self { service, partition: self.partition, vnode, awaited }
    }
}

impl<V: Vnode> Place<V> {
    /// For changes that the actor has made without a call.
    pub(crate) fn unasked(&self) -> PendingCall<V> {
        let reply = ReplyTo::nobody();
        let _counted = self.awaited.upgrade();
        PendingCall {
            place: self.clone(),
            asked: None,
            arrived: Moment::ZERO,
            deadline: Moment::MAX,
            sync: false,
            reads: None,
            reply,
            _counted,
            guard: None,
        }
    }

    /// Runs a command at this run of the vnode, if it still lasts.
    pub(crate) fn tell(&self, command: V::Command) {
        self.vnode.post_control(Continue { command, reply: ReplyTo::nobody(), sync: false, reads: None });
    }
}

/// A request that a vnode passes on to its actor.
pub(super) struct ActorRequest<V: Vnode> {
    pub(super) command: V::Command,
    pub(super) reply: ReplyTo<V>,
    pub(super) asked: Asked,
    /// Whether the replica was complete when the request arrived.
    pub(super) is_complete: bool,
    pub(super) deadline: Moment,
    pub(super) sync: bool,
}

/// A request that an actor is handling. If this is dropped, the request ends as *unknown*.
pub(crate) struct PendingCall<V: Vnode> {
    place: Place<V>,
    /// The role and ownership of the request, and whether the replica was complete when it arrived.
    asked: Option<(Asked, bool)>,
    /// When the vnode has passed the request on.
    pub(crate) arrived: Moment,
    deadline: Moment,
    sync: bool,
    reads: Option<Complete>,
    reply: ReplyTo<V>,
    _counted: Option<Arc<()>>,
    /// Dropped once the commit has run.
    guard: Option<Box<dyn Send>>,
}

impl<V: Vnode> PendingCall<V> {
    pub(crate) fn is_expired(&self) -> bool {
        self.place.service.node.clock.moment() > self.deadline
    }

    pub(crate) fn cause(&self) -> Cause {
        self.reply.cause()
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.asked.is_some_and(|(_, is_complete)| is_complete)
    }

    /// The actor has not seen the request.
    pub(crate) fn refuse(self, refusal: Refusal) {
        self.reply.answer(VnodeAnswer::Refused(refusal));
    }

    /// Replies without the vnode. The reply must show no entry, because that may not be committed yet.
    pub(crate) fn reply(self, reply: V::Reply) {
        self.reply.answer(match self.reads {
            Some(Complete(complete)) => VnodeAnswer::Reply { reply, complete },
            None => VnodeAnswer::Ran { reply, touched: Vec::new(), durable: false },
        });
    }

    /// The actor has ended while it had the request.
    pub(crate) fn abort(self, why: &str) {
        debug_assert_eq!(Reason::of(why), Some(Reason::ActorEnded));
        self.reply.answer(VnodeAnswer::Failed(why[..why.floor_char_boundary(REASON_BYTES_MAX)].to_owned()));
    }

    /// Has `guard` dropped after the commit, when the actor has been told what that has changed.
    pub(crate) fn with_guard(self, guard: impl Send + 'static) -> Self {
        Self { guard: Some(Box::new(guard)), ..self }
    }

    /// Runs the command that stores the actor's changes and replies.
    pub(crate) fn finish(self, commit: V::Command) {
        self.place.vnode.clone().post_control(Finish(Some((self, commit))));
    }
}

/// A commit on its way to the vnode. If the vnode has ended, it goes to the holder of the partition.
pub(crate) struct Finish<V: Vnode>(Option<(PendingCall<V>, V::Command)>);

impl<V: Vnode> Drop for Finish<V> {
    fn drop(&mut self) {
        if let Some((awaited, commit)) = self.0.take().filter(|(awaited, _)| awaited.reads.is_none()) {
            Forward::send(awaited, commit, None, 0);
        }
    }
}

/// A commit that was sent to the holder of its partition, and how often it has been.
struct Forward<V: Vnode>(Mutex<Option<(PendingCall<V>, V::Command)>>, u8);

impl<V: Vnode> Forward<V> {
    fn send(awaited: PendingCall<V>, mut commit: V::Command, moved: Option<Ownership>, forwards: u8) {
        let service = awaited.place.service.clone();
        let partition = awaited.place.partition;
        let sync = awaited.sync;
        let Some(possession) = service.node.ring.load().ownership(partition).max(moved) else { return };
        let entry = PreflistEntry { partition, node: possession.holder, role: Role::Primary, possession };
        service.actors.iter().for_each(|actors| (actors.forward)(&mut commit));

        let sink = Arc::new(Self(Mutex::new(Some((awaited, commit.clone()))), forwards + 1));
        let deadline = service.node.clock.moment() + REPLICATE_WITHIN;
        service.ask(&entry, (&entry).into(), &Ask::Run(&commit), ReplyTo::new(sink, 0), deadline, sync);
    }
}

impl<V: Vnode> Sink<V> for Forward<V> {
    fn answer(&self, _: usize, answer: VnodeAnswer<V>) {
        let Some((awaited, commit)) = locked(&self.0).take() else {
            return;
        };
        match answer {
            VnodeAnswer::Moved(moved) if self.1 < FORWARDS_MAX => {
                Self::send(awaited, commit, Some(moved), self.1)
            }
            VnodeAnswer::Ran { touched, .. } if awaited.reply.is_nobody() => {
                awaited.place.service.replicate(touched)
            }
            ran @ VnodeAnswer::Ran { .. } => awaited.reply.answer(ran),
            _ if awaited.reply.is_nobody() => {
                let text = "a change without a call may be lost: the new holder has not confirmed it";
                tracing::error!(service = V::SERVICE, partition = awaited.place.partition.0, "{text}");
            }
            // The actor has run, so the request must not count as refused.
            _ => {}
        }
    }
}

impl<V: Vnode> RunningVnode<V> {
    pub(super) fn link_actor(&mut self) {
        self.actor_link =
            self.service.actors.as_ref().zip(self.place()).map(|(actors, place)| (actors.link)(place));
        self.notice_if_held();

        // A transfer outlasts a restart of the vnode. A hook that panics each time must not prevent it, though.
        let fails = || self.service.node.modules.actors.fails_repeatedly(V::SERVICE, self.partition);
        if self.actor_link.is_some() && !fails() && self.dirty_keys.is_some() {
            self.notice(Notice::Sending);
        }
    }

    fn place(&self) -> Option<Place<V>> {
        let service = self.service.clone();
        let awaited = Arc::downgrade(&self.awaited);
        Some(Place { service, partition: self.partition, vnode: self.me.clone()?, awaited })
    }

    /// The number of requests that the actor has not finished.
    pub(super) fn awaited(&self) -> usize {
        Arc::strong_count(&self.awaited) - 1
    }

    pub(super) fn is_held(&self) -> bool {
        self.service.node.ring.load().state().holder(self.partition) == Some(self.service.node.id)
    }

    pub(super) fn notice(&mut self, notice: Notice) {
        if let Some((actor_link, state)) = self.actor_link.as_mut().zip(self.state.as_mut()) {
            actor_link.notice(notice, &mut state.vnode, &state.host);
        }
    }

    pub(super) fn notice_if_held(&mut self) {
        if self.actor_link.is_some() && self.needs_actor() {
            self.notice(Notice::Held);
        }
    }

    fn needs_actor(&self) -> bool {
        self.is_held() || troubles::trial_partition(&self.service.node) == Some(self.partition)
    }

    /// An empty partition changes hands without a transfer.
    pub(super) fn notice_if_gone(&mut self) {
        let is_idle = self.actor_link.is_some() && self.awaited() == 0 && !self.needs_actor();
        if is_idle && self.turn(|vnode, _| vnode.is_empty()).is_ok_and(|ended| ended.value) {
            self.notice(Notice::Gone);
        }
    }

    /// Passes a command to the actor, unless it has too many.
    pub(super) fn pass_on(&mut self, request: ActorRequest<V>, reads: Option<Complete>) {
        let ActorRequest { command, reply, asked, is_complete, deadline, sync } = request;
        if self.awaited() >= self.service.node.limits.vnode_in_flight_max {
            self.service.node.telemetry.requests_overloaded.increment();
            return reply.answer(VnodeAnswer::Refused(Refusal::Overloaded));
        }

        let place = self.place();
        let _counted = Some(self.awaited.clone());
        if let Some(((actor_link, state), place)) =
            self.actor_link.as_mut().zip(self.state.as_mut()).zip(place)
        {
            let awaited = PendingCall {
                place,
                asked: Some((asked, is_complete)),
                arrived: self.service.node.clock.moment(),
                deadline,
                sync,
                reads,
                reply,
                _counted,
                guard: None,
            };
            actor_link.take(command, awaited, &mut state.vnode, &state.host);
        }
    }

    pub(super) fn finish(&mut self, mut finish: Finish<V>) {
        let Some((awaited, commit)) = finish.0.take_if(|_| self.state.is_some()) else { return };

        let own = || {
            let role = if self.is_held() { Role::Primary } else { Role::Fallback };
            let possession = self.service.node.ring.load().ownership(self.partition)?;
            Some(Asked { role, possession, complete_only: false })
        };
        let asked = awaited.asked.map(|(asked, _)| Asked { complete_only: false, ..asked }).or_else(own);
        if let Some(asked) = asked.filter(|_| awaited.reads.is_none())
            && let Err(VnodeAnswer::Moved(moved)) = self.judge(asked, false)
        {
            return Forward::send(awaited, commit, Some(moved), 0);
        }

        self.run(commit, awaited.reply, awaited.sync, awaited.reads);
        drop(awaited.guard);
    }
}

impl<V: Vnode> Handler<Posted<Finish<V>>> for VnodeActor<V> {
    type Result = ();

    fn handle(&mut self, posted: Posted<Finish<V>>, ctx: &mut Self::Context) {
        self.receive(HeldMessage::Finish(posted.message), ctx);
    }
}
