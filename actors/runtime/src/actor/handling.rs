//! What happens inside of an actor: a future in its context takes work from the queue, calls the handlers, and has the
//! vnode commit what they have changed. Core decides the versions of entries ([`Versions`]).

use super::call::{Changes, Shared};
use super::supervision::{AfterCommit, Inbox, Work};
use super::{ActorModule, Call, Entries, Hosted, OfActor, name_of};
use crate::context::node_core::NodeCore;
use crate::partition::vnode::{Awaited, Notice};
use crate::platform::post::Later;
use actix::dev::MessageResponse;
use actix::{Actor, ActorContext, ActorFuture, ActorFutureExt, AsyncContext, Context, Handler, Message};
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::limits::{ROUTING_KEY_BYTES_MAX, STORE_KEY_BYTES_MAX, TURN_ITEMS_MAX};
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::entries::{
    self, Answer, CallHead, Change, EntriesCommand, Entry, Handled, Mode, News, Stored, Versions, Writer,
};
use ringwork_core::module::item::order::Ordered;
use ringwork_core::module::item::{prefix_of, type_name};
use ringwork_core::module::outbox::{JobName, Starter};
use ringwork_core::routing::quorum::Refusal;
use ringwork_core::wire::blob::Blob;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::ops::Bound;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::oneshot;

/// How long a handler may take to reply.
pub(super) const REPLY_WITHIN: Duration = Duration::from_secs(60);
/// The work that an actor does before other tasks of its thread get their turn.
const WORK_AT_A_TIME: usize = 64;
/// The largest encoded entry.
const ENTRY_BYTES_MAX: usize = 8 * 1024 * 1024;

/// A message whose handler has returned.
pub(super) enum Started {
    Replied(Handled),
    Waiting(Later<Handled>),
}

/// Decodes a message, and calls its handler.
pub(super) fn start<A, M>(call: Call<&[u8]>, actor: &mut A, ctx: &mut Context<A>) -> Result<Started, String>
where
    A: Actor<Context = Context<A>> + Handler<Call<M>>,
    M: Message<Result: Serialize + DeserializeOwned> + DeserializeOwned + 'static,
{
    let message = entries::decode(call.message);
    let message: M = message.map_err(|error| format!("{} cannot be read: {error}", type_name::<M>()))?;
    let (sender, mut receiver) = oneshot::channel();
    actor.handle(call.with(message), ctx).handle(ctx, Some(sender));

    let encode = |reply: M::Result| match entries::encode(&reply) {
        Ok(reply) => Handled::Done(reply.into()),
        Err(error) => {
            tracing::error!(%error, "the reply to {} cannot be sent", type_name::<M>());
            Handled::Unknown
        }
    };
    Ok(match receiver.try_recv() {
        Ok(reply) => Started::Replied(encode(reply)),
        Err(_) => Started::Waiting(Box::pin(async move { receiver.await.map_or(Handled::Unknown, encode) })),
    })
}

/// The state of one run of an actor, beside the actor's own.
pub(super) struct Handling<A: ActorModule> {
    inbox: Arc<Inbox<A>>,
    queue: RefCell<UnboundedReceiver<Work<A>>>,
    versions: RefCell<Versions<Hosted<A>>>,
    /// The calls whose handlers have not replied.
    waiting: Cell<usize>,
    /// The commits that will give the actor entries back, and the work that must not see it before that.
    restoring: Cell<usize>,
    put_off: RefCell<VecDeque<Work<A>>>,
    /// The timers that were set or cancelled after the vnode has checked the calls in the queue.
    timers: RefCell<Timers>,
    /// The timers that were set or cancelled by calls whose handlers have not replied.
    open_timers: RefCell<Timers>,
    /// The due timers that such a call replaces.
    timers_put_off: RefCell<Vec<Work<A>>>,
    is_gone: Cell<bool>,
    is_ending: Cell<bool>,
}

/// A call between its start and its commit.
struct Open<A: ActorModule> {
    shared: Arc<Shared>,
    mode: Mode,
    answer: Answer<Hosted<A>>,
    awaited: Awaited<OfActor<A>>,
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

/// An encoded id, and the actor's encoded value.
type Found = (Vec<u8>, Option<Blob>);

struct Pump<A: ActorModule>(Rc<Handling<A>>);

impl<A: ActorModule> ActorFuture<A> for Pump<A> {
    type Output = ();

    fn poll(
        self: Pin<&mut Self>,
        actor: &mut A,
        ctx: &mut Context<A>,
        task: &mut std::task::Context<'_>,
    ) -> Poll<()> {
        // As with its mailbox, an actor that waits for a future gets no messages.
        for _ in 0..WORK_AT_A_TIME {
            if ctx.waiting() {
                break;
            }
            let put_off =
                (self.0.restoring.get() == 0).then(|| self.0.put_off.borrow_mut().pop_front()).flatten();
            let work = match put_off {
                Some(work) => Some(work),
                None => std::task::ready!(self.0.queue.borrow_mut().poll_recv(task)),
            };
            let Some(work) = work else { return Poll::Ready(()) };
            self.0.work(work, actor, ctx);
        }
        task.waker().wake_by_ref();
        Poll::Pending
    }
}

/// Freeing the versions takes as long as freeing the actor, and other actors wait for this thread.
impl<A: ActorModule> Drop for Handling<A> {
    fn drop(&mut self) {
        let versions = self.versions.take();
        let _ = self.node().spawner.on_background(move || drop(versions));
    }
}

impl<A: ActorModule> Handling<A> {
    pub(super) fn new(inbox: Arc<Inbox<A>>, queue: UnboundedReceiver<Work<A>>) -> Self {
        let (versions, waiting, restoring, put_off, timers, open_timers, timers_put_off, is_gone, is_ending) =
            Default::default();
        Self {
            inbox,
            queue: RefCell::new(queue),
            versions,
            waiting,
            restoring,
            put_off,
            timers,
            open_timers,
            timers_put_off,
            is_gone,
            is_ending,
        }
    }

    pub(super) fn pump(self: Rc<Self>) -> impl ActorFuture<A, Output = ()> {
        Pump(self)
    }

    pub(super) fn node(&self) -> &NodeCore {
        &self.inbox.place.service.node
    }

    /// Accepts no more work, and returns what is left.
    pub(super) fn close(&self) -> Vec<Work<A>> {
        let mut queue = self.queue.borrow_mut();
        queue.close();
        let put_off = self.put_off.take().into_iter().chain(self.timers_put_off.take());
        put_off.chain(std::iter::from_fn(|| queue.try_recv().ok())).collect()
    }

    fn work(self: &Rc<Self>, work: Work<A>, actor: &mut A, ctx: &mut Context<A>) {
        match work {
            Work::Restored => self.restoring.set(self.restoring.get() - 1),
            Work::Call(..) | Work::Changed | Work::TimersStored(_) | Work::End
                if self.restoring.get() > 0 =>
            {
                self.put_off.borrow_mut().push_back(work);
            }
            Work::TimersStored(timers) => {
                timers.iter().for_each(|timer| _ = self.timers.borrow_mut().remove(timer))
            }
            Work::Call(head, awaited) => self.call(head, awaited, actor, ctx),
            Work::News(news) => self.take_news(news, actor),
            Work::Changed => {
                self.inbox.take_changed().into_iter().for_each(|key| self.commit_unasked(&key, actor))
            }
            Work::Notice(Notice::Held) => {}
            Work::Notice(Notice::Sending) => actor.handoff_starting(ctx),
            Work::Notice(Notice::Staying) => actor.handoff_cancelled(ctx),
            Work::Notice(Notice::Gone) => {
                self.is_gone.set(true);
                actor.handoff_finished(ctx);
            }
            Work::End => {
                self.is_ending.set(true);
                self.end_if_idle(actor, ctx);
            }
        }
    }

    fn take_news(&self, news: Vec<News>, actor: &mut A) {
        self.inbox.news_waiting.fetch_sub(news.len(), Ordering::Relaxed);
        for news in news {
            match news {
                News::Entry(entry) => self.learn(actor, entry),
                News::Forgotten(removal) => self.versions.borrow_mut().forget(&removal),
                _ => {}
            }
        }
    }

    fn end_if_idle(&self, actor: &mut A, ctx: &mut Context<A>) {
        if self.is_ending.get() && self.waiting.get() == 0 {
            if self.is_gone.get() {
                actor.delete();
            }
            ctx.terminate();
        }
    }

    /// Gives the actor an entry or a removal, unless it has something later.
    pub(super) fn learn(&self, actor: &mut A, news: Entry) {
        let key = String::from_utf8_lossy(news.key()).into_owned();
        let id = decode_id::<A>(news.id());
        let current =
            || entries::encode(&actor.entries().entry_of(&key, id.as_ref().ok()?)?).ok().map(Blob::from);
        let Some(entry) = self.versions.borrow().join(news, current) else { return };

        let value =
            entry.value().map(|value| entries::decode::<A::Entry>(value).map_err(|error| error.to_string()));
        // What counts later is how this release encodes the value: the entry may have fields of another one.
        let encoded = match id.and_then(|id| Ok((id, value.transpose()?))) {
            Ok((id, Some(value))) => {
                let encoded = entries::encode(&value).ok();
                actor.entries().put_entry(&key, id, value);
                encoded
            }
            Ok((id, None)) => {
                actor.entries().drop_entry(&key, &id);
                None
            }
            Err(why) => {
                tracing::error!(
                    service = A::SERVICE,
                    key,
                    why,
                    "an entry cannot be read; it is kept, but hidden"
                );
                decode_id::<A>(entry.id()).iter().for_each(|id| actor.entries().drop_entry(&key, id));
                None
            }
        };
        self.versions.borrow_mut().got(&entry, encoded.as_deref());
    }

    fn call(
        self: &Rc<Self>,
        head: Box<CallHead>,
        awaited: Awaited<OfActor<A>>,
        actor: &mut A,
        ctx: &mut Context<A>,
    ) {
        if awaited.is_expired() {
            self.node().telemetry.requests_expired.increment();
            return awaited.refuse(Refusal::Expired);
        }

        let mut answer = Answer::new(self.inbox.place.partition, Handled::Done(Blob::default()));
        answer.is_complete = awaited.is_complete();
        if matches!(head.mode, Mode::Read | Mode::Digest) {
            (answer.digest, answer.latest) = self.versions.borrow_mut().digest(&head.key);
        }
        if !self.versions.borrow().has(&head.needs) {
            answer.handled = Handled::Differs;
        }

        let is_replaced_by = |timers: &RefCell<Timers>| {
            head.timer.as_ref().is_some_and(|timer| has_later(&timers.borrow(), timer))
        };
        if head.mode == Mode::Digest || answer.handled == Handled::Differs || is_replaced_by(&self.timers) {
            return awaited.finish(EntriesCommand::reply(answer));
        }
        // An open call may still fail, so the timer that it replaces waits for its end.
        if is_replaced_by(&self.open_timers) {
            return self.timers_put_off.borrow_mut().push(Work::Call(head, awaited));
        }

        let shared = Arc::new(self.share(&head));
        let key = String::from_utf8_lossy(&head.key).into_owned();
        let call =
            Call { message: &*head.body, key, id: head.id, now_ms: head.now_ms, shared: shared.clone() };
        let handles = A::MESSAGES.iter().find(|handles| handles.name == head.name);
        let handles =
            handles.ok_or_else(|| format!("its release of {} has no message {:?}", A::SERVICE, head.name));
        let started = match handles.and_then(|handles| (handles.start)(call, actor, ctx)) {
            Ok(started) => started,
            Err(why) => return awaited.refuse(Refusal::Unavailable(why)),
        };

        let open = Open { shared, mode: head.mode, answer, awaited };
        match started {
            Started::Replied(handled) => self.commit(open, handled, actor),
            Started::Waiting(reply) => self.wait(open, reply, ctx),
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
        let (key, version) = (head.key.clone(), head.version);
        Shared {
            service: A::SERVICE,
            name_of: name_of::<A>,
            key,
            version,
            entries_version: head.entries_version,
            group,
            changes: Mutex::new(changes),
        }
    }

    fn wait(self: &Rc<Self>, open: Open<A>, reply: Later<Handled>, ctx: &mut Context<A>) {
        self.waiting.set(self.waiting.get() + 1);
        let timers = open.shared.changes().as_ref().map(timers_of).unwrap_or_default();
        self.open_timers.borrow_mut().extend(timers.iter().cloned());

        let handling = self.clone();
        let replied = actix::fut::wrap_future(tokio::time::timeout(REPLY_WITHIN, reply));
        ctx.spawn(replied.map(move |handled, actor, ctx| {
            timers.iter().for_each(|timer| _ = handling.open_timers.borrow_mut().remove(timer));
            handling.commit(open, handled.unwrap_or(Handled::Unknown), actor);
            if !timers.is_empty() {
                handling.timers_put_off.take().into_iter().for_each(|timer| handling.work(timer, actor, ctx));
            }

            handling.waiting.set(handling.waiting.get() - 1);
            handling.end_if_idle(actor, ctx);
        }));
    }

    fn commit_unasked(&self, key: &str, actor: &mut A) {
        let id = CallId::of(self.node().stamp_above(HybridTime::default()));
        let shared =
            Arc::new(self.share(&CallHead::new(key.as_bytes(), Default::default(), Mode::First, id, 0)));
        let answer = Answer::new(self.inbox.place.partition, Handled::Unknown);
        self.commit(
            Open { shared, mode: Mode::First, answer, awaited: self.inbox.place.unasked() },
            Handled::Unknown,
            actor,
        );
    }

    /// Has the vnode store what a call has changed, and reply.
    fn commit(&self, open: Open<A>, handled: Handled, actor: &mut A) {
        let Open { shared, mode, mut answer, mut awaited } = open;
        answer.handled = handled;
        let Some(changes) = shared.changes().take() else {
            return awaited.finish(EntriesCommand::reply(answer));
        };
        let (timers, Changes { jobs, ids, .. }) = (timers_of(&changes), changes);

        let writer = Writer::new(shared.entries_version, mode != Mode::All, !ids.is_empty());
        let (found, wrong) = self.find_changes(&shared.key, ids, actor);
        let count = found.len() + jobs.len();
        let too_many =
            || format!("a call has changed {count} entries and timers: up to {TURN_ITEMS_MAX} are allowed");
        if let Some(why) = wrong.or_else(|| (count > TURN_ITEMS_MAX).then(too_many)) {
            answer.handled = Handled::Wrong(why.clone());
            awaited.finish(EntriesCommand::reply(answer));
            return self.undo(&shared.key, found, why, actor);
        }

        let mut items: Vec<_> = jobs.into_values().map(Stored::of_job).collect();
        let (mut restore, follows) = (Vec::new(), self.versions.borrow_mut().follows(&shared.key, writer));
        for (id, value) in found {
            match self.versions.borrow_mut().change((&shared.key, &id), value, writer) {
                Some(Change::Written(entry)) => {
                    let later = follows.filter(|_| mode == Mode::All).map(|other| entry.clone().after(other));
                    answer.overtaken.extend(later.map(Stored::of_entry));
                    items.push(Stored::of_entry(entry));
                }
                Some(Change::Overtaken(entry)) => {
                    restore.push(entry.stored_key().into());
                    answer.overtaken.push(Stored::of_entry(follows.into_iter().fold(entry, Entry::after)));
                }
                _ => {}
            }
        }

        let mut afterwards = Vec::new();
        if !restore.is_empty() {
            self.restoring.set(self.restoring.get() + 1);
            afterwards.push(Work::Restored);
        }
        if !timers.is_empty() {
            self.timers.borrow_mut().extend(timers.iter().cloned());
            afterwards.push(Work::TimersStored(timers.into_iter().collect()));
        }
        if !afterwards.is_empty() {
            awaited = awaited.with_guard(AfterCommit(self.inbox.clone(), afterwards));
        }

        let is_forwarded = self.inbox.is_dismissed.load(Ordering::Relaxed);
        awaited.finish(EntriesCommand::Commit { items, restore, mode, is_forwarded, answer });
    }

    /// The entries with the `named` ids, or else those of the key that have changed. Also returns why one of them
    /// cannot be stored.
    fn find_changes(&self, key: &[u8], named: Vec<Vec<u8>>, actor: &mut A) -> (Vec<Found>, Option<String>) {
        let (text, versions, is_named) =
            (String::from_utf8_lossy(key), self.versions.borrow(), !named.is_empty());
        let mut ids = named;
        if !is_named {
            ids.extend(
                actor.entries().entry_ids(&text).iter().map(Ordered::ordered).chain(versions.ids(key)),
            );
        }

        ids.sort_unstable();
        ids.dedup();

        let (mut found, mut wrong, prefix_bytes) = (Vec::new(), None, prefix_of(key).len());
        for id in ids {
            let value = decode_id::<A>(&id).and_then(|id| {
                let value = actor.entries().entry_of(&text, &id).map(|value| entries::encode(&value));
                value.transpose().map_err(|error| error.to_string())
            });
            let value = value.and_then(|value| check_sizes((key.len(), prefix_bytes + id.len()), value));
            match value {
                Ok(value) if is_named || versions.differs(key, &id, value.as_deref()) => {
                    found.push((id, value))
                }
                Ok(_) => {}
                Err(why) => {
                    found.push((id, None));
                    wrong = Some(why);
                }
            }
        }
        (found, wrong)
    }

    /// Takes back the changes of a call. If it has only added entries, they are removed. Otherwise the actor ends, and
    /// the next one gets the entries as they were.
    fn undo(&self, key: &[u8], found: Vec<Found>, why: String, actor: &mut A) {
        let text = String::from_utf8_lossy(key);
        tracing::warn!(service = A::SERVICE, key = &*text, why, "the changes of an actor cannot be stored");
        if found.iter().any(|(id, _)| self.versions.borrow().differs(key, id, None)) {
            std::panic::resume_unwind(Box::new(why));
        }
        found
            .iter()
            .flat_map(|(id, _)| decode_id::<A>(id))
            .for_each(|id| actor.entries().drop_entry(&text, &id));
    }
}

fn decode_id<A: ActorModule>(mut id: &[u8]) -> Result<A::Id, String> {
    A::Id::take(&mut id)
        .filter(|_| id.is_empty())
        .ok_or_else(|| format!("an id is no {}", type_name::<A::Id>()))
}

fn check_sizes(
    (key_bytes, stored_bytes): (usize, usize),
    value: Option<Vec<u8>>,
) -> Result<Option<Blob>, String> {
    if !(1..=ROUTING_KEY_BYTES_MAX).contains(&key_bytes) || stored_bytes > STORE_KEY_BYTES_MAX {
        return Err(format!(
            "a key of {key_bytes} bytes, {stored_bytes} with the id: 1 to {ROUTING_KEY_BYTES_MAX} and up to \
             {STORE_KEY_BYTES_MAX} are allowed"
        ));
    }
    match value.as_ref().map_or(0, Vec::len) {
        0..=ENTRY_BYTES_MAX => Ok(value.map(Blob::from)),
        bytes => Err(format!("an entry of {bytes} bytes: up to {ENTRY_BYTES_MAX} are allowed")),
    }
}
