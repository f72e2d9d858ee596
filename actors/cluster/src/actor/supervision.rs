//! The life of the actor beside a vnode: it is created, gets the vnode's entries, runs, and ends with the vnode. If it
//! panics or stops by itself, the vnode ends too, so the vnode master starts both again.

use super::dispatcher::{Check, Dispatcher, REPLY_WITHIN};
use super::{ActorModule, Hosted, OfActor, VnodeHandle};
use crate::context::actor_health::{ActorRun, End};
use crate::partition::vnode::{ActorLink, Actors, Notice, PendingCall, Place, panic_text};
use crate::request::{CallError, Service};
use actix::{ActorContext, AsyncContext, Context};
use futures_util::FutureExt;
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::cluster::membership::Status;
use ringwork_core::ids::ReplicaId;
use ringwork_core::internal::reason::Reason;
use ringwork_core::knobs;
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::entries::{
    Answer, CallHead, EntriesCommand, EntriesReply, Entry, EntryUpdate, Handled, Stored,
};
use ringwork_core::module::keyspace::{KeyspaceHost, Snapshot};
use ringwork_core::module::outbox::JobName;
use ringwork_core::module::store::{Flow, KeyRange};
use ringwork_core::module::vnode::{Item, Vnode};
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::routing::quorum::Refusal;
use ringwork_platform::locks::locked;
use ringwork_platform::spawner::spawn;
use std::collections::BTreeSet;
use std::ops::Bound;
use std::panic::AssertUnwindSafe;
use std::rc::Rc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Poll;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;

/// The changed entries that may wait for an actor. Beyond that its vnode refuses writes.
const NEWS_WAITING_MAX: usize = 65_536;
/// The entries that a new actor gets without a pause, and their size.
const LOADED_AT_A_TIME: usize = 500;
const LOADED_BYTES_MAX: usize = 1024 * 1024;

/// What an actor has to do. The vnode limits the calls and the news; the others are few.
#[allow(clippy::large_enum_variant)] // most work is a call, and a box would cost each one an allocation
pub(super) enum Work<A: ActorModule> {
    Call(Box<CallHead>, PendingCall<OfActor<A>>),
    /// The handler of the open call with this number can go on.
    Woken(u64),
    News(Vec<EntryUpdate>),
    /// Keys in [`Inbox::changed`].
    Changed,
    /// A majority has been read for one of them.
    Checked(Check),
    /// The changes of one of them have been rolled back.
    RolledBack(String, CallError),
    /// The actor has been sent the entries again whose changes have lost against later ones.
    Restored,
    /// The vnode has these timers now.
    TimersStored(Vec<(JobName, CallId)>),
    Notice(Notice),
    End,
}

/// The work queue of one run of an actor.
pub(super) struct Inbox<A: ActorModule> {
    pub(super) place: Place<OfActor<A>>,
    work: UnboundedSender<Work<A>>,
    pub(super) news_waiting: AtomicUsize,
    /// The keys that the actor has changed without a call.
    changed: Mutex<BTreeSet<String>>,
    pub(super) run: Arc<ActorRun>,
    /// Each run has another one, because it may have lost counts of the one before.
    pub(super) replica_id: ReplicaId,
}

impl<A: ActorModule> Inbox<A> {
    /// Work for an actor that has ended is refused or dropped.
    pub(super) fn post(&self, work: Work<A>) {
        self.run.posted.fetch_add(1, Ordering::Relaxed);
        if let Err(unsent) = self.work.send(work) {
            self.refuse(unsent.0);
        }
    }

    fn refuse(&self, work: Work<A>) {
        let Work::Call(_, awaited) = work else { return };
        awaited.refuse(if self.place.service.node.modules.actors.are_stopping() {
            Refusal::Stopping
        } else {
            Refusal::Unavailable("the actor has ended, and is started again".to_owned())
        });
    }

    pub(super) fn note_changed(&self, key: &str) {
        let mut changed = locked(&self.changed);
        if changed.insert(key.to_owned()) && changed.len() == 1 {
            self.post(Work::Changed);
        }
    }

    pub(super) fn is_changed(&self, key: &str) -> bool {
        locked(&self.changed).contains(key)
    }

    /// Removes this key from the changed keys. Returns whether it was one of them.
    pub(super) fn take_if_changed(&self, key: &str) -> bool {
        locked(&self.changed).remove(key)
    }

    /// Takes the changed keys round-robin, because they may change again at once. The others wait for another turn.
    pub(super) fn take_changed_after(&self, last: &str) -> Option<String> {
        let mut changed = locked(&self.changed);
        let later = changed.range::<str, _>((Bound::Excluded(last), Bound::Unbounded)).next().cloned();
        let key = later.and_then(|key| changed.take(&key)).or_else(|| changed.pop_first());
        if !changed.is_empty() {
            self.post(Work::Changed);
        }
        key
    }

    pub(super) fn take_all_changed(&self) -> BTreeSet<String> {
        std::mem::take(&mut locked(&self.changed))
    }
}

/// Tells the actor when a commit has run, and the actor has been sent what that has changed.
pub(super) struct AfterCommit<A: ActorModule>(pub(super) Arc<Inbox<A>>, pub(super) Vec<Work<A>>);

impl<A: ActorModule> Drop for AfterCommit<A> {
    fn drop(&mut self) {
        self.1.drain(..).for_each(|work| self.0.post(work));
    }
}

pub(super) fn actors<A: ActorModule>() -> Actors<OfActor<A>> {
    Actors {
        link: |place| Box::new(Supervisor { place, running: None, is_sending: false }),
        forward: |commit| {
            if let EntriesCommand::Commit { is_forwarded, .. } = commit {
                *is_forwarded = true;
            }
        },
        deliver: |service, delivery| {
            Box::pin(async move {
                Service::new(service).deliver(delivery).await.map_err(|error| error.to_string())
            })
        },
        remove_unreadable: |service, key| {
            Box::pin(async move {
                Service::new(service).at(key).remove_unreadable().await.map_err(|error| error.to_string())
            })
        },
        responsiveness: Mutex::default(),
    }
}

/// The vnode's side of its actor.
struct Supervisor<A: ActorModule> {
    place: Place<OfActor<A>>,
    running: Option<RunningActor<A>>,
    is_sending: bool,
}

/// Dropping it ends the actor.
struct RunningActor<A: ActorModule> {
    inbox: Arc<Inbox<A>>,
    _alive: oneshot::Sender<()>,
}

impl<A: ActorModule> Drop for RunningActor<A> {
    fn drop(&mut self) {
        self.inbox.run.is_dismissed.store(true, Ordering::Relaxed);
        self.inbox.post(Work::End);
    }
}

impl<A: ActorModule> Supervisor<A> {
    /// Starts the actor if it does not run. Work waits until it has all entries.
    fn inbox(&mut self, vnode: &mut OfActor<A>, host: &KeyspaceHost) -> &Inbox<A> {
        let start = || {
            let (work, queue) = unbounded_channel();
            let (_alive, dismissed) = oneshot::channel();
            let (news_waiting, changed, run) = Default::default();
            let place = self.place.clone();
            let replica_id =
                CallId::of(place.service.node.stamp_above(HybridTime::default())).as_replica_id();
            let inbox = Arc::new(Inbox { place, work, news_waiting, changed, run, replica_id });
            self.place.service.node.modules.actors.note_start(
                A::SERVICE,
                self.place.partition,
                inbox.run.clone(),
            );
            // This does nothing, but shows that the actor takes messages.
            inbox.post(Work::Notice(Notice::Held));

            vnode.listen(true);
            let own = inbox.clone();
            let snapshot = host.snapshot();
            let life = move || live(own, queue, dismissed, snapshot);
            if A::BLOCKS {
                self.place.service.node.spawner.on_new_thread(life);
            } else {
                spawn(life());
            }
            RunningActor { inbox, _alive }
        };
        &self.running.get_or_insert_with(start).inbox
    }

    fn post(&self, work: Work<A>) {
        if let Some(running) = &self.running {
            running.inbox.post(work);
        }
    }
}

impl<A: ActorModule> ActorLink<OfActor<A>> for Supervisor<A> {
    fn takes(&self, command: &EntriesCommand<Hosted<A>>) -> bool {
        matches!(command, EntriesCommand::Call(_))
    }

    fn take(
        &mut self,
        command: EntriesCommand<Hosted<A>>,
        awaited: PendingCall<OfActor<A>>,
        vnode: &mut OfActor<A>,
        host: &KeyspaceHost,
    ) {
        let EntriesCommand::Call(head) = command else { return };
        let without_actor = |handled| Answer::new(self.place.partition, handled);
        if head.timer.as_ref().is_some_and(|timer| vnode.is_replaced(timer)) {
            return awaited.finish(EntriesCommand::reply(without_actor(Handled::Done(Default::default()))));
        }
        // Waiting for a slow actor does not count: no other replica takes the calls meanwhile.
        if head.fresh.is_over(self.place.service.node.clock.wall_ms(), head.body.len()) {
            return awaited.reply(EntriesReply::Answer(without_actor(Handled::Differs)));
        }

        self.inbox(vnode, host).post(Work::Call(head, awaited));
    }

    fn notice(&mut self, notice: Notice, vnode: &mut OfActor<A>, host: &KeyspaceHost) {
        match notice {
            Notice::Held => _ = self.inbox(vnode, host),
            Notice::Sending | Notice::Staying => {
                let is_sending = notice == Notice::Sending;
                if std::mem::replace(&mut self.is_sending, is_sending) != is_sending {
                    self.post(Work::Notice(notice));
                }
            }
            Notice::Gone => {
                self.post(Work::Notice(notice));
                (self.running, self.is_sending) = (None, false);
                vnode.listen(false);
            }
        }
    }

    fn after_turn(&mut self, vnode: &mut OfActor<A>) {
        let news = vnode.take_news();
        if let Some(running) = self.running.as_ref().filter(|_| !news.is_empty()) {
            running.inbox.news_waiting.fetch_add(news.len(), Ordering::Relaxed);
            running.inbox.post(Work::News(news));
        }
    }

    fn is_behind(&self) -> bool {
        let waiting = |running: &RunningActor<A>| running.inbox.news_waiting.load(Ordering::Relaxed);
        self.running.as_ref().map_or(0, waiting) > knobs::bound("waiting news", NEWS_WAITING_MAX)
    }
}

/// One run of an actor, on its thread.
async fn live<A: ActorModule>(
    inbox: Arc<Inbox<A>>,
    queue: UnboundedReceiver<Work<A>>,
    dismissed: oneshot::Receiver<()>,
    snapshot: Snapshot,
) {
    let dispatcher = Rc::new(Dispatcher::new(inbox.clone(), queue));

    // The actor is dropped outside of the code that may panic. It runs `stopped` then, which may panic again.
    let mut running = None;
    let run = async {
        let mut actor = inbox.place.service.config.0(VnodeHandle(inbox.clone()));
        load(&dispatcher, &mut actor, snapshot).await?;
        inbox.run.begun_at.get_or_init(|| dispatcher.node().clock.moment());

        let mut context = Context::new();
        context.spawn(dispatcher.clone().dispatch_loop());
        let running = running.insert(context.into_future(actor));
        std::future::poll_fn(|task| {
            let polled = dispatcher.poll_marked(|| running.poll_unpin(task));
            if dispatcher.has_stopped() { Poll::Ready(()) } else { polled }
        })
        .await;
        Ok::<_, String>(())
    };
    let overdue = async {
        tokio::select! {
            biased;
            _ = dismissed => {}
            () = inbox.run.node_stops.notified() => inbox.post(Work::End),
        }
        tokio::time::sleep(REPLY_WITHIN).await;
    };
    let why = tokio::select! {
        biased;
        ended = AssertUnwindSafe(run).catch_unwind() => match ended {
            Ok(Ok(())) => format!("{reason}stopped by itself", reason = Reason::ActorEnded),
            Ok(Err(why)) => format!("{reason}not got its entries: {why}", reason = Reason::ActorEnded),
            Err(payload) => format!("{reason}panicked: {}", panic_text(&*payload), reason = Reason::ActorEnded),
        },
        () = overdue => format!("{reason}not replied before its vnode ended", reason = Reason::ActorEnded),
    };

    let node = dispatcher.node();
    let is_dismissed = inbox.run.is_dismissed.load(Ordering::Relaxed) || node.modules.actors.are_stopping();
    let end = match () {
        () if is_dismissed => End::Dismissed,
        () if dispatcher.has_open_calls() => End::InCall,
        () => End::ByItself(&why),
    };
    dispatcher.close(&why).into_iter().for_each(|work| inbox.refuse(work));

    if let Some(running) = running.as_mut().filter(|_| dispatcher.has_stopped()) {
        // Otherwise dropping it would call `stopped` again.
        running.ctx().terminate();
    }
    dispatcher.store_last_changes().await;

    node.modules.actors.note_end((A::SERVICE, inbox.place.partition), &inbox.run, end, node.clock.moment());
    if !is_dismissed {
        inbox.place.tell(EntriesCommand::Panicked(why));
    } else if node.ring.load().state().status(node.id) == Some(Status::Leaving) {
        // The ring manager may have been waiting for this actor.
        node.note_complete();
    }
    let _ = std::panic::catch_unwind(AssertUnwindSafe(|| drop((running, dispatcher))));

    if let Some(key) = inbox.take_all_changed().first() {
        tracing::error!(service = A::SERVICE, key, "the actor has ended before its change was stored");
    }
}

/// Gives a new actor the entries of its vnode. They are read on the worker pool.
async fn load<A: ActorModule>(
    dispatcher: &Dispatcher<A>,
    actor: &mut A,
    snapshot: Snapshot,
) -> Result<(), String> {
    let snapshot = Arc::new(snapshot);
    let mut start = Bound::Unbounded;
    while !planted(Mutant::SkipHandoffData) {
        let snapshot = snapshot.clone();
        let range = KeyRange { start, end: Bound::Unbounded };
        let read = dispatcher.node().spawner.on_pool_in_turn(move || read_entries::<A>(&snapshot, &range));
        let (entries, last) = read.await.map_err(|error| error.to_string())??;

        entries.into_iter().for_each(|entry| dispatcher.learn(actor, entry));
        let Some(last) = last else { break };
        start = Bound::Excluded(last.into());
        // The pool may have been quick enough for this task not to wait.
        tokio::task::yield_now().await;
    }
    Ok(())
}

/// The next entries, and the stored key at which they end unless there are no more.
fn read_entries<A: ActorModule>(
    snapshot: &Snapshot,
    range: &KeyRange,
) -> Result<(Vec<Entry>, Option<Vec<u8>>), String> {
    let mut entries = Vec::new();
    let mut bytes = 0;
    let mut last = None;
    let folded = OfActor::<A>::fold(snapshot, range, &mut |item: Stored<Hosted<A>>| {
        // Jobs come after all entries.
        let Some(entry) = item.entry() else { return Flow::Break(()) };
        entries.push(entry.clone());
        bytes += item.bytes_about();
        last = (entries.len() == knobs::bound("loaded entries", LOADED_AT_A_TIME)
            || bytes >= LOADED_BYTES_MAX)
            .then(|| item.key());
        if last.is_none() { Flow::Continue(()) } else { Flow::Break(()) }
    });
    folded.map(|()| (entries, last)).map_err(|error| error.to_string())
}
