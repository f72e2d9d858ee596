//! Runs the calls of each key one at a time.

use super::author_code::Permit;
use super::batches::Batch;
use super::jobs::Attempted;
use super::mode::{Obstacle, Work};
use super::pending::Deferred;
use super::{Background, Completion, Leader, author_code, events, stored_jobs};
use crate::call::api::client::other_identities;
use crate::call::api::inner_calls::{Origin, Rows};
use crate::call::api::method::{DELETE, ELEMENTS, Method, Outcome, PUT, SET};
use crate::call::api::method::{MIGRATE, REPAIR_ELEMENT, is_repair};
use crate::call::wire::existing::{ABSENT, IF_EXISTS};
use crate::call::wire::growth;
use crate::call::wire::protocol::{Answer, Call, EVENTS, EXISTS, Fault, Identity, ReplyTo};
use crate::error::EntityError;
use crate::group::notices::Concern;
use crate::mutant::{Mutant, planted};
use crate::store::rows::Address;
use futures_util::FutureExt;
use ringwork_core::internal::quarantine::MethodCall;
use ringwork_core::internal::reason::Reason;
use ringwork_core::module::store::KeyRange;
use ringwork_core::wire::blob::Blob;
use ringwork_platform::activity::Measurement;
use ringwork_platform::locks::locked;
use ringwork_platform::time::Moment;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

const METHOD_WITHIN: Duration = Duration::from_secs(60);
/// The calls that may wait behind `async` methods: for one key, and in the group.
const QUEUE_MAX: usize = 1024;
const QUEUED_BYTES_MAX: usize = 16 * 1024 * 1024;
/// After a method has kept the thread for so long, its key pauses for a part of that time, and other keys get a turn.
const SLOW_METHOD: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_millis(250);

pub(super) struct Invocation {
    pub(super) call: Call,
    pub(super) deadline: Moment,
    pub(super) reply: ReplyTo,
    /// For an ordered message. The reply is that of its whole batch.
    pub(super) batch: Option<Box<Batch>>,
    /// When this node has received it, or when its timer has become due.
    pub(super) arrived: Moment,
    /// It is set while the method runs.
    pub(super) measurement: Option<Measurement>,
}

impl Invocation {
    pub(super) fn new(call: Call, arrived: Moment, deadline: Moment, reply: ReplyTo) -> Self {
        Self { call, deadline, reply, batch: None, arrived, measurement: None }
    }

    fn bytes(&self) -> usize {
        self.call.arguments.len() + 1024 + self.batch.as_ref().map_or(0, |batch| batch.bytes)
    }
}

/// An `async` method from the lock of its key to its end.
struct Holder {
    invocation: Invocation,
    method: Method,
    permit: Permit,
    origin: Option<Arc<Origin>>,
}

/// A key whose method awaits, or that pauses.
#[derive(Default)]
struct Lock {
    /// `None` during a pause.
    holder: Option<Holder>,
    task: Option<Background>,
    queue: VecDeque<Invocation>,
    queued_bytes: usize,
}

#[derive(Default)]
pub(super) struct Locks {
    by_key: BTreeMap<Address, Lock>,
    bytes: usize,
}

impl Locks {
    pub(super) fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }
}

impl Leader {
    pub(super) fn method(&self, call: &Call) -> Result<Method, EntityError> {
        let entity = call.address.entity();
        let kind = self.local.entities.get(entity);
        let method = match call.method.as_str() {
            DELETE => Some(&Method::DELETE),
            ELEMENTS => Some(kind.map_or(&Method::ELEMENTS, |kind| &kind.elements)),
            EVENTS => kind.map(|kind| &kind.events),
            EXISTS => Some(&Method::EXISTS),
            MIGRATE => kind.map(|kind| &kind.migrate),
            REPAIR_ELEMENT => kind.map(|kind| &kind.repair_element),
            PUT => kind.map(|kind| &kind.put),
            SET => kind.map(|kind| &kind.set),
            name => kind.and_then(|kind| kind.methods.iter().find(|method| method.name == name)),
        };
        let is_read = matches!(call.identity, Identity::Read);

        method.filter(|method| !(is_read && method.writes)).copied().ok_or_else(|| {
            let (node, method) = (&self.local.node.name, call.method.trim_start_matches('\0'));
            EntityError::Refused(format!(
                "node {node} has no method {method} of {entity}; {}",
                Reason::OtherVersion
            ))
        })
    }

    pub(super) fn call(&mut self, mut invocation: Invocation) {
        if invocation.call.method.starts_with(IF_EXISTS) {
            invocation.call.method.remove(0);
            invocation.call.needs_key = true;
        }
        if planted(Mutant::GuardBeforeQueue)
            && !self.locks.is_empty()
            && let Ok(method) = self.method(&invocation.call)
            && let Ok(permit) = self.admit_call(&invocation.call, method)
            && let Ok(None) = self.receive_guests(&invocation.call, method, permit)
        {
            invocation.call.visit = None;
        }

        let Invocation { call, deadline, .. } = &invocation;
        let method = match self.method(call) {
            Ok(method) => method,
            // The leader before this one may have had the method.
            Err(error) => {
                let answer = self
                    .parts
                    .receipts
                    .receipt(&self.group, call)
                    .and_then(|reply| reply.ok_or(error.into()));
                return self.answer(invocation, answer);
            }
        };

        // A plain read comes before the method that awaits, which has not taken effect yet.
        let must_wait =
            method.is_async || !matches!(call.identity, Identity::Read) && !planted(Mutant::UnlockEarly);
        let lock = self.locks.by_key.get_mut(&call.address).filter(|lock| must_wait || lock.holder.is_none());
        // One key may have as many bytes as it leaves to the others.
        let free_bytes = QUEUED_BYTES_MAX.saturating_sub(self.locks.bytes);
        match lock {
            Some(lock) if lock.queued_bytes < free_bytes && lock.queue.len() < QUEUE_MAX => {
                self.locks.bytes += invocation.bytes();
                lock.queued_bytes += invocation.bytes();
                return lock.queue.push_back(invocation);
            }
            None if free_bytes > 0 || !method.is_async => {}
            _ => return self.answer(invocation, Err(EntityError::overloaded().into())),
        }

        if let Some(answer) = self.answer_without_running(call, *deadline).transpose() {
            return self.answer(invocation, answer);
        }
        if method.name == DELETE
            && let Err(fault) = stored_jobs::remove_excess_timers(&mut self.group, &call.address)
        {
            return self.answer(invocation, Err(fault));
        }
        let permit = match self.admit_call(call, method) {
            Ok(permit) => permit,
            Err(fault) => return self.answer(invocation, Err(fault)),
        };

        // No other call of the key comes between the guard and the method.
        let begun = self.group.now();
        if call.visit.is_some()
            && let Some(answer) = call.cause.within(|| self.receive_guests(call, method, permit)).transpose()
        {
            self.record_watched_read(&invocation, begun, &answer);
            self.pause_if_slow(&call.address, self.group.now().saturating_sub(begun));
            self.count_failure(&call.address, answer.as_ref().err());
            return self.answer(invocation, answer);
        }
        if call.needs_key
            && let state @ (Ok(None) | Err(_)) = self.group.pending.get(&call.address.state())
        {
            // It gets a receipt, or a late repeat could run after its caller has learned that it did not.
            let absent = Outcome { reply: ABSENT.into(), ..Outcome::default() };
            return self.finish(invocation, begun, state.map(|_| absent).map_err(Fault::from), None);
        }
        if method.is_async {
            return self.lock(invocation, method, permit);
        }

        invocation.begin_measurement(begun);
        let call = &invocation.call;
        let outcome = call.cause.within(|| self.run_plain(call, method, permit));
        let ended = self.group.now();
        self.pause_if_slow(&call.address, ended.saturating_sub(begun));
        self.finish(invocation, ended, outcome, None);
    }

    fn admit_call(&self, call: &Call, method: Method) -> Result<Permit, Fault> {
        author_code::admit(&self.local, &call.address, method.name, MethodCall::digest(&call.arguments))
            .map_err(|barred| {
                let may_wait = barred.is_brief && !matches!(call.identity, Identity::Timer(_));
                if may_wait { Fault::Busy } else { EntityError::Refused(barred.why).into() }
            })
    }

    pub(super) fn run_plain(&self, call: &Call, method: Method, permit: Permit) -> Result<Outcome, Fault> {
        let running = self.run(call, method, None)?;
        Ok(permit.run(&call.address, || running.now_or_never()).ok_or(Fault::NoAnswer)??)
    }

    fn pause_if_slow(&mut self, address: &Address, took: Duration) {
        if took < SLOW_METHOD {
            return;
        }

        let time = (took / 4).min(PAUSE_MAX);
        let Entry::Vacant(free) = self.locks.by_key.entry(address.clone()) else { return };
        let (notify, address) = (self.notify.clone(), address.clone());
        let task = Background::spawn(async move {
            tokio::time::sleep(time).await;
            notify(Completion::Pause(address));
        });
        free.insert(Lock { task: Some(task), ..Lock::default() });
    }

    pub(super) fn end_pause(&mut self, address: &Address) {
        if let Some(lock) = self.locks.by_key.remove(address) {
            self.take_up_queue(address, lock, true);
        }
    }

    fn answer_without_running(&self, call: &Call, deadline: Moment) -> Result<Option<Blob>, Fault> {
        let work = match call.identity {
            Identity::Message(_) | Identity::Awaited(..) => Work::Message,
            _ => Work::Call,
        };

        match self.group.check(work) {
            Ok(()) if self.group.now() <= deadline => self.parts.receipts.receipt(&self.group, call),
            Err(closed @ Obstacle::Closed(_)) if !self.group.mode.has_just_closed(self.group.now_ms()) => {
                Err(EntityError::from(closed).into())
            }
            _ => Err(Fault::Busy),
        }
    }

    fn run(
        &self,
        call: &Call,
        method: Method,
        origin: Option<Arc<Origin>>,
    ) -> Result<impl Future<Output = Result<Outcome, EntityError>> + use<>, Fault> {
        self.local.counters.calls.fetch_add(1, Relaxed);
        let mut input = author_code::input(&self.local, &self.shared, &self.group, call, origin)?;
        if method.takes_context {
            input.context.last_event_id = events::newest_event(&self.group, &call.address)?;
            author_code::show_jobs(&self.group, call, &mut input);
        }

        let mut next_beat = None;
        if let Identity::Timer(job) = &call.identity {
            let row = call.address.job(job);
            if let Some(beat) = stored_jobs::stored_job(&self.group, &row)?.and_then(|stored| stored.beat) {
                let (beats, next) = beat.pass(input.context.now_ms())?;
                (input.context.missed_beats, next_beat) = (beats - 1, Some(next));
            } else if let Some(jobs) = &mut input.context.stored_jobs {
                jobs.unstored.insert(row, None);
            }
        }
        Ok(method.run(input).map(move |outcome| Ok(Outcome { next_beat, ..outcome? })))
    }

    fn lock(&mut self, invocation: Invocation, method: Method, permit: Permit) {
        let address = invocation.call.address.clone();
        self.locks.bytes += invocation.bytes();
        let holder = Some(Holder { invocation, method, permit, origin: None });
        self.locks.by_key.insert(address.clone(), Lock { holder, ..Lock::default() });

        // The method can tell others what it sees, so that has to be committed and current.
        self.group.pending.defer(Deferred::Begin(address));
    }

    /// With what earlier runs of the call have recorded.
    fn origin(&self, call: &Call, method: Method) -> Result<Option<Arc<Origin>>, Fault> {
        let state = self.group.pending.get(&call.address.state())?;
        let origin_of = |call: &Call| {
            let (notify, address) = (self.notify.clone(), call.address.clone());
            let commit =
                Box::new(move |rows, reply| notify(Completion::InnerCall(address.clone(), rows, reply)));
            Origin::of(call, state.as_deref(), self.group.now_ms(), commit)
        };
        let Some(mut origin) = origin_of(call) else { return Ok(None) };

        // An earlier run may have begun with or without the default arguments, and its inner calls must not repeat.
        let mut others = method.defaults.map(|it| other_identities(call, it)).unwrap_or_default().into_iter();
        let mut has_record = self.group.pending.get(&origin.row)?.is_some();
        while !has_record && let Some(identity) = others.next() {
            if let Some(other) = origin_of(&Call { identity, ..call.clone() })
                && self.group.pending.get(&other.row)?.is_some()
            {
                (origin, has_record) = (other, true);
            }
        }

        if has_record {
            for row in self.group.pending.candidates(&KeyRange::prefix(&origin.row), usize::MAX)? {
                self.group.pending.get(&row)?.map(|value| origin.load(&row, &value)).transpose()?;
            }
        }
        Ok(Some(Arc::new(origin)))
    }

    pub(super) fn begin(&mut self, address: Address) {
        let now = self.group.now();
        let Some(Lock { holder: Some(holder), .. }) = self.locks.by_key.get_mut(&address) else { return };
        holder.invocation.begin_measurement(now);

        let Some(Lock { holder: Some(holder), .. }) = self.locks.by_key.get(&address) else { return };
        let Holder { invocation: Invocation { ref call, .. }, method, permit, .. } = *holder;
        let begun = self
            .origin(call, method)
            .and_then(|origin| Ok((self.run(call, method, origin.clone())?, origin)));
        let (running, origin) = match begun {
            Ok(begun) => begun,
            Err(fault) => return self.unlock(&address, Err(fault)),
        };

        let notify = self.notify.clone();
        let Some(Lock { holder: Some(holder), task, .. }) = self.locks.by_key.get_mut(&address) else {
            return;
        };
        holder.origin = origin;
        let cause = holder.invocation.call.cause;
        *task = Some(Background::spawn(async move {
            let ended = {
                let running = pin!(permit.run_async(&address, running));
                tokio::time::timeout(METHOD_WITHIN, cause.around(running)).await
            };
            let outcome = ended.unwrap_or_else(|_| {
                let name = method.name;
                Err(EntityError::Failed(format!("the method {name} has taken more than {METHOD_WITHIN:?}")))
            });
            notify(Completion::Method(address, Box::new(outcome)));
        }));
    }

    /// A dropped reply tells the method that its call was not recorded.
    pub(super) fn record_inner_call(&mut self, address: &Address, rows: Rows, reply: ReplyTo) {
        if !self.group.may(Work::Request) {
            reply.send(Err(EntityError::overloaded().into()));
        } else if self.locks.by_key.contains_key(address) {
            self.group.pending.write(rows);
            self.group.pending.reply(reply, Ok(Blob::default()));
        }
    }

    pub(super) fn unlock(&mut self, address: &Address, outcome: Result<Outcome, Fault>) {
        let Some(mut lock) = self.locks.by_key.remove(address) else { return };
        if let Some(Holder { invocation, origin, .. }) = lock.holder.take() {
            self.locks.bytes -= invocation.bytes();
            self.finish(invocation, self.group.now(), outcome, origin.as_deref());
        }
        self.take_up_queue(address, lock, false);
    }

    /// Plain reads wait for a pause, but not for a method that awaits.
    fn take_up_queue(&mut self, address: &Address, mut ended: Lock, has_reads: bool) {
        while let Some(next) = ended.queue.pop_front() {
            self.locks.bytes -= next.bytes();
            ended.queued_bytes -= next.bytes();
            let other_batches = self.next_messages.len();
            if !self.group.may(Work::Request) {
                self.answer(next, Err(EntityError::overloaded().into()));
            } else {
                self.call(next);
            }

            // A batch keeps its turn, or only one message would pass between two methods that await.
            for message in self.next_messages.drain(other_batches..) {
                self.locks.bytes += message.bytes();
                ended.queued_bytes += message.bytes();
                ended.queue.push_front(message);
            }
            if let Some(lock) =
                self.locks.by_key.get_mut(address).filter(|it| !has_reads || it.holder.is_none())
            {
                lock.queue = ended.queue;
                lock.queued_bytes = ended.queued_bytes;
                return;
            }
        }
    }

    fn finish(
        &mut self,
        mut invocation: Invocation,
        ended: Moment,
        outcome: Result<Outcome, Fault>,
        origin: Option<&Origin>,
    ) {
        let is_declined = outcome.as_ref().is_ok_and(|outcome| outcome.is_error);
        let changes_key =
            outcome.as_ref().is_ok_and(|outcome| outcome.state.is_some() || outcome.effects.deletes);
        let answer = outcome.and_then(|outcome| {
            origin.map(|origin| origin.check(outcome.is_error)).transpose()?;
            Ok(self.store(&invocation.call, outcome)?)
        });
        // Texts and numbers can always be encoded.
        if let Some(Ok(rows)) = origin.map(|origin| origin.end(answer.is_ok())) {
            self.group.pending.write(rows);
        }

        let Call { address, method, .. } = &invocation.call;
        match &answer {
            Err(Fault::Error(error)) if crate::call::api::state::is_unusable(error) => {
                *locked(&self.local.unusable) = Some((address.clone(), error.to_string(), self.group.now()));
            }
            Ok(_) if changes_key && is_repair(method) => {
                locked(&self.local.notices).remove(address, |_| true);
                locked(&self.local.unusable).take_if(|(unusable, ..)| unusable == address);
            }
            _ => {}
        }
        self.count_failure(address, answer.as_ref().err());
        self.end_measurement(&mut invocation, ended, is_declined, &answer);
        self.answer(invocation, answer);
    }

    fn count_failure(&self, address: &Address, fault: Option<&Fault>) {
        if let Some(Fault::Error(EntityError::Failed(why))) = fault {
            self.local.counters.failures.fetch_add(1, Relaxed);
            tracing::warn!(entity = address.entity(), key = address.key(), why, "a call has failed");
        } else if let Some(Fault::Error(error)) = fault
            && growth::is_exceeded(error)
        {
            self.local.notice(Concern::BeyondLimit, address, error);
        }
    }

    fn answer(&mut self, mut invocation: Invocation, answer: Answer) {
        if let Some(batch) = invocation.batch.take() {
            return self.end_message(invocation, batch, answer);
        }

        let Invocation { call, reply, .. } = invocation;
        if call.method == MIGRATE {
            return self.parts.migrations.end_migration_step(&mut self.group, &call.address, answer);
        }

        match (call.identity, answer) {
            (Identity::Timer(job), Err(Fault::Error(error))) => {
                self.end_job(call.address, *job, Attempted::Alone(Err(error.to_string())))
            }
            (Identity::Timer(job), _) => self.end_job(call.address, *job, Attempted::Alone(Ok(None))),
            (_, answer @ Err(Fault::Busy | Fault::Error(EntityError::Refused(_)))) => reply.send(answer),
            (Identity::Read, answer @ Ok(_)) => {
                self.group.pending.reply_to_read(&call.address, reply, answer)
            }
            (_, answer) => self.group.pending.reply(reply, answer),
        }
    }
}
