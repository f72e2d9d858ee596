//! Handlers that await. Other calls run meanwhile, also for the same key. But a handler that awaits *after* it has
//! changed an entry holds its key until it replies. Otherwise another call would show or store that change without
//! the rest of the call.

use super::{Called, Dispatcher, REPLY_WITHIN, Timers, timers_of};
use crate::actor::ActorModule;
use crate::actor::supervision::{Inbox, Work};
use actix::{ActorFutureExt, AsyncContext, Context, ResponseActFuture};
use ringwork_core::ids::Partition;
use ringwork_core::module::entries::{EntryUpdate, Handled, Mode};
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::ring::KeyHash;
use ringwork_core::wire::blob::Blob;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Poll, Wake, Waker};

/// In place of the number of a call, for a key whose changes without a call are being checked.
const NO_CALL: u64 = 0;

/// The rest of a handler.
pub(super) struct SuspendedHandler<A: ActorModule> {
    called: Called,
    reply: ResponseActFuture<A, Handled>,
    /// See [`crate::actor::starting::Started::Spawned`].
    is_spawned: bool,
    alarm: Arc<Alarm<A>>,
    /// The timers that it has set or cancelled before its first await.
    timers: Timers,
}

/// Wakes one handler through the actor's queue, where it is at most once.
struct Alarm<A: ActorModule> {
    inbox: Weak<Inbox<A>>,
    number: u64,
    is_queued: AtomicBool,
}

impl<A: ActorModule> Wake for Alarm<A> {
    fn wake(self: Arc<Self>) {
        if let Some(inbox) = self.inbox.upgrade().filter(|_| !self.is_queued.swap(true, Ordering::AcqRel)) {
            inbox.post(Work::Woken(self.number));
        }
    }
}

/// A key that an open call or a check has to itself, and what waits for it. The vnode limits the calls and the news.
pub(super) struct Hold<A: ActorModule> {
    number: u64,
    /// Whether the call has changed anything. For a large key that is only checked when something else needs the key.
    is_confirmed: bool,
    pub(super) work: Vec<Work<A>>,
    pub(super) news: Vec<EntryUpdate>,
    /// Whether the actor has also changed the key by itself.
    pub(super) is_changed: bool,
}

impl<A: ActorModule> Dispatcher<A> {
    /// Takes over the future that the handler of an open call has returned.
    pub(super) fn suspend(
        &self,
        number: u64,
        called: Called,
        reply: ResponseActFuture<A, Handled>,
        is_spawned: bool,
        actor: &mut A,
        ctx: &mut Context<A>,
    ) {
        let timers = self.open.borrow()[&number].shared.changes().as_ref().map(timers_of).unwrap_or_default();
        self.open_timers.borrow_mut().extend(timers.iter().cloned());

        let reply =
            Box::pin(reply.timeout(REPLY_WITHIN).map(|reply, _, _| reply.unwrap_or(Handled::Unknown)));
        let alarm = Arc::new(Alarm { inbox: Arc::downgrade(&self.inbox), number, is_queued: false.into() });
        self.step(number, SuspendedHandler { called, reply, is_spawned, alarm, timers }, actor, ctx);
    }

    /// Lets a handler go on, unless another one holds its key.
    pub(super) fn resume(&self, number: u64, actor: &mut A, ctx: &mut Context<A>) {
        let Some(key) = self.open.borrow().get(&number).map(|open| open.shared.key.clone()) else { return };
        if !self.may_run(&key, Some(number), actor) {
            return self.put_off_for(&key, Work::Woken(number));
        }

        let Some(suspended) = self.suspended.borrow_mut().remove(&number) else { return };
        suspended.alarm.is_queued.swap(false, Ordering::AcqRel);
        self.step(number, suspended, actor, ctx);
    }

    /// Runs a handler up to its next await, or to its end.
    fn step(&self, number: u64, mut suspended: SuspendedHandler<A>, actor: &mut A, ctx: &mut Context<A>) {
        let Some((key, mode)) =
            self.open.borrow().get(&number).map(|open| (open.shared.key.clone(), open.mode))
        else {
            return;
        };
        let waker = Waker::from(suspended.alarm.clone());
        let poll = |actor: &mut A| {
            // As in actix, a future that the actor waits for comes first.
            if ctx.waiting() {
                waker.wake_by_ref();
                return Poll::Pending;
            }
            let _entered = suspended.called.cause.enter();
            let _mark = suspended.called.mark::<A>(&key);
            suspended.reply.as_mut().poll(actor, ctx, &mut std::task::Context::from_waker(&waker))
        };

        let (Ok(Poll::Ready(handled)) | Err(handled)) = self.watched(&key, mode, actor, poll) else {
            if matches!(mode, Mode::All | Mode::First) && !planted(Mutant::ShareOpenChanges) {
                self.hold(&key, number, suspended.is_spawned || ctx.waiting(), actor);
            }
            self.suspended.borrow_mut().insert(number, suspended);
            return;
        };

        // Such a handler cannot be dropped, and would go on after its changes were undone.
        if suspended.is_spawned && handled == Handled::Unknown {
            std::panic::resume_unwind(Box::new("a handler has not replied in time"));
        }

        self.end(number, handled, actor);
        self.release(&key, actor);
        if !suspended.timers.is_empty() {
            suspended.timers.iter().for_each(|timer| _ = self.open_timers.borrow_mut().remove(timer));
            self.put_off.borrow_mut().extend(self.timers_put_off.take());
        }
    }

    fn hold(&self, key: &Blob, number: u64, is_confirmed: bool, actor: &mut A) {
        let hold = Hold { number, is_confirmed, work: Vec::new(), news: Vec::new(), is_changed: false };
        self.holds.borrow_mut().entry(key.clone()).or_insert(hold);

        // Checked later, a change that the actor makes by itself would count as one of this call.
        let is_small = self.versions.borrow().is_small(key);
        if is_small {
            self.is_held(key, actor);
        }
    }

    pub(super) fn hold_for_check(&self, key: &Blob) {
        let hold = Hold {
            number: NO_CALL,
            is_confirmed: true,
            work: Vec::new(),
            news: Vec::new(),
            is_changed: false,
        };
        let earlier = self.holds.borrow_mut().insert(key.clone(), hold);
        debug_assert!(earlier.is_none());
    }

    /// Whether an open call has changes of this key, or it is being checked.
    pub(super) fn is_held(&self, key: &Blob, actor: &mut A) -> bool {
        let mut holds = self.holds.borrow_mut();
        let Some(hold) = holds.get_mut(key) else { return false };

        let named = |number| Some(self.open.borrow().get(&number)?.shared.changes().as_ref()?.ids.clone());
        hold.is_confirmed =
            hold.is_confirmed || self.has_changes(key, named(hold.number).unwrap_or_default(), actor);
        let is_confirmed = hold.is_confirmed;
        if !is_confirmed {
            debug_assert!(hold.work.is_empty() && hold.news.is_empty());
            holds.remove(key);
        }
        is_confirmed
    }

    /// Whether a new call, or the open one with this number, may run now.
    pub(super) fn may_run(&self, key: &Blob, number: Option<u64>, actor: &mut A) -> bool {
        if self.holds.borrow().get(key).is_some_and(|hold| Some(hold.number) == number) {
            return true;
        }

        // What the actor has changed by itself does not belong to this call.
        let text = String::from_utf8_lossy(key);
        if self.inbox.take_if_changed(&text) {
            self.check_change(&text, actor);
        }
        !self.is_held(key, actor) && self.restoring.get() == 0
    }

    /// A held key that a message to all partitions would read. It does not wait for checks, which may never pause.
    pub(super) fn held_in(&self, group: Partition, actor: &mut A) -> Option<Blob> {
        let size = self.node().ring.load().size();
        let of_call = |(key, hold): (&Blob, &Hold<A>)| (hold.number != NO_CALL).then(|| key.clone());
        let keys = Vec::from_iter(self.holds.borrow().iter().filter_map(of_call));
        keys.into_iter()
            .find(|key| size.partition_of(&KeyHash::of(A::SERVICE, key)) == group && self.is_held(key, actor))
    }

    /// Keeps work that may not run now.
    pub(super) fn put_off_for(&self, key: &Blob, work: Work<A>) {
        match self.holds.borrow_mut().get_mut(key) {
            Some(hold) => hold.work.push(work),
            None => self.put_off.borrow_mut().push_front(work),
        }
    }

    pub(super) fn release(&self, key: &Blob, actor: &mut A) {
        let Some(Hold { work, news, is_changed, .. }) = self.holds.borrow_mut().remove(key) else { return };
        if is_changed {
            self.inbox.note_changed(&String::from_utf8_lossy(key));
        }
        self.take_news(news, actor);
        work.into_iter().rev().for_each(|work| self.put_off.borrow_mut().push_front(work));
    }
}
