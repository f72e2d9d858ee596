//! Runs the calls of each key one at a time.

use super::pending::{Changes, Deferred};
use super::{Background, Completion, Leader, backup};
use crate::context::Context;
use crate::error::EntityError;
use crate::method::{Method, Outcome};
use crate::mutant::{Mutant, planted};
use crate::protocol::{Answer, Call, Fault, Identity, ReplyTo};
use crate::rows::Address;
use futures_util::FutureExt;
use ringwork_core::wire::blob::Blob;
use ringwork_runtime::platform::time::Moment;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

const METHOD_WITHIN: Duration = Duration::from_secs(60);
/// The calls that may wait behind `async` methods: for one key, and in the group.
const QUEUE_MAX: usize = 1024;
const QUEUED_BYTES_MAX: usize = 16 * 1024 * 1024;

pub(super) struct Invocation {
    pub(super) call: Call,
    pub(super) deadline: Moment,
    pub(super) reply: ReplyTo,
}

impl Invocation {
    fn bytes(&self) -> usize {
        self.call.arguments.len() + 1024
    }
}

/// A key whose method awaits.
struct Lock {
    holder: Invocation,
    method: Method,
    task: Option<Background>,
    queue: VecDeque<Invocation>,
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
    fn method(&self, call: &Call) -> Result<Method, EntityError> {
        let entity = call.address.entity();
        let method = self
            .local
            .entities
            .get(entity)
            .and_then(|all| all.iter().find(|method| method.name == call.method));
        let is_read = matches!(call.identity, Identity::Read);

        method.filter(|method| !(is_read && method.writes)).copied().ok_or_else(|| {
            let (node, method) = (&self.local.node.name, &call.method);
            EntityError::Refused(format!(
                "node {node} has no method {method} of {entity}; does it run another version?"
            ))
        })
    }

    pub(super) fn call(&mut self, invocation: Invocation) {
        let Invocation { call, deadline, .. } = &invocation;
        let method = match self.method(call) {
            Ok(method) => method,
            // The leader before this one may have had the method.
            Err(error) => {
                let answer = self.receipt(call).and_then(|reply| reply.ok_or(error.into()));
                return self.answer(invocation, answer);
            }
        };

        // A plain read comes before the method that awaits, which has not taken effect yet.
        let must_wait =
            method.is_async || !matches!(call.identity, Identity::Read) && !planted(Mutant::UnlockEarly);
        let lock = self.locks.by_key.get_mut(&call.address).filter(|_| must_wait);
        let is_full = self.locks.bytes >= QUEUED_BYTES_MAX;
        match lock {
            Some(lock) if !is_full && lock.queue.len() < QUEUE_MAX => {
                self.locks.bytes += invocation.bytes();
                return lock.queue.push_back(invocation);
            }
            None if !(is_full && method.is_async) => {}
            _ => return self.answer(invocation, Err(EntityError::overloaded().into())),
        }

        if let Some(answer) = self.answer_without_running(call, *deadline).transpose() {
            return self.answer(invocation, answer);
        }
        if method.is_async {
            return self.lock(invocation, method);
        }
        let outcome =
            self.run(call, method).and_then(|running| Ok(running.now_or_never().ok_or(Fault::Lost)??));
        self.finish(invocation, outcome);
    }

    fn answer_without_running(&self, call: &Call, deadline: Moment) -> Result<Option<Blob>, Fault> {
        if self.is_restoring() {
            return Err(backup::unfinished_restore().into());
        }
        if self.now() > deadline || self.holds_messages() && matches!(call.identity, Identity::Message(_)) {
            return Err(Fault::Later);
        }
        self.receipt(call)
    }

    fn run(
        &self,
        call: &Call,
        method: Method,
    ) -> Result<impl Future<Output = Result<Outcome, EntityError>> + use<>, Fault> {
        self.local.counters.calls.fetch_add(1, Relaxed);
        let stored = self.pending.get(&call.address.state())?;
        let context = Context::new(call, method.is_async, &self.local.caller, self.shared.clone());
        Ok(method.run(stored, call.arguments.clone(), context))
    }

    fn lock(&mut self, holder: Invocation, method: Method) {
        let address = holder.call.address.clone();
        self.locks.bytes += holder.bytes();
        self.locks
            .by_key
            .insert(address.clone(), Lock { holder, method, task: None, queue: VecDeque::new() });

        // The method can tell others what it sees, so that has to be committed and current.
        self.pending.defer(Deferred::Begin(address));
    }

    pub(super) fn begin(&mut self, address: Address) {
        let Some(lock) = self.locks.by_key.get(&address) else { return };
        let name = lock.method.name;
        let running = match self.run(&lock.holder.call, lock.method) {
            Ok(running) => running,
            Err(fault) => return self.unlock(&address, Err(fault)),
        };

        let notify = self.notify.clone();
        let Some(lock) = self.locks.by_key.get_mut(&address) else { return };
        lock.task = Some(Background::spawn(async move {
            let late = |_| {
                Err(EntityError::Failed(format!("the method {name} has taken more than {METHOD_WITHIN:?}")))
            };
            notify(Completion::Method(
                address,
                tokio::time::timeout(METHOD_WITHIN, running).await.unwrap_or_else(late),
            ));
        }));
    }

    pub(super) fn unlock(&mut self, address: &Address, outcome: Result<Outcome, Fault>) {
        let Some(Lock { holder, mut queue, .. }) = self.locks.by_key.remove(address) else { return };
        self.locks.bytes -= holder.bytes();
        self.finish(holder, outcome);

        while let Some(next) = queue.pop_front() {
            self.locks.bytes -= next.bytes();
            if self.pending.is_full() {
                self.answer(next, Err(EntityError::overloaded().into()));
            } else {
                self.call(next);
            }
            if let Some(lock) = self.locks.by_key.get_mut(address) {
                return lock.queue = queue;
            }
        }
    }

    fn finish(&mut self, invocation: Invocation, outcome: Result<Outcome, Fault>) {
        let answer = outcome.and_then(|outcome| Ok(self.store(&invocation.call, outcome)?));
        if let Err(Fault::Error(EntityError::Failed(why))) = &answer {
            self.local.counters.failures.fetch_add(1, Relaxed);
            let address = &invocation.call.address;
            tracing::warn!(entity = address.entity(), key = address.key(), why, "a call has failed");
        }
        self.answer(invocation, answer);
    }

    fn answer(&mut self, invocation: Invocation, answer: Answer) {
        let Invocation { call, reply, .. } = invocation;
        match (call.identity, answer) {
            (Identity::Timer(job), Err(Fault::Error(error))) => {
                self.end_job(call.address, *job, Err(error.to_string()))
            }
            (Identity::Timer(job), _) => self.end_job(call.address, *job, Ok(())),
            (_, answer @ Err(Fault::Later | Fault::Error(EntityError::Refused(_)))) => reply.send(answer),
            (_, answer) => self.pending.reply(reply, answer),
        }
    }

    /// Writes all that a call has done, or nothing.
    fn store(&mut self, call: &Call, outcome: Outcome) -> Result<Blob, EntityError> {
        let Outcome { reply, is_error, state, effects } = outcome;
        let address = &call.address;
        match call.identity {
            Identity::Read => return Ok(reply),
            // Nobody would see the error, so the job stays in its outbox.
            Identity::Message(_) | Identity::Foreign(_) | Identity::Timer(_) if is_error => {
                return Err(EntityError::Wrong(format!(
                    "{} has returned {}",
                    call.method,
                    crate::state::shown(&reply)
                )));
            }
            _ => {}
        }
        if let Some(refusal) = self.lack_of_space().filter(|_| !effects.deletes) {
            return Err(EntityError::Refused(refusal));
        }

        let mut changes = Changes::new();
        self.add_receipt(call, &reply, &mut changes)?;
        self.add_events(address, &effects, &mut changes)?;
        if effects.deletes {
            changes.insert(address.state(), None);
            self.remove_timers(address, &mut changes)?;
        } else if let Some(state) = state {
            changes.insert(address.state(), Some(state.into()));
        }
        for job in effects.jobs.into_iter().filter(|job| !(effects.deletes && job.is_timer())) {
            if job.is_timer() && job.action().is_some_and(|action| action.service != address.entity()) {
                return Err(EntityError::Failed(
                    "a timer calls its own entity: use `Self::later()`".to_owned(),
                ));
            }
            self.put_job(address, &job, &mut changes)?;
            if planted(Mutant::SendBeforeCommit) && !job.is_timer() {
                self.start_job(address.clone(), job);
            }
        }

        self.pending.write(changes);
        if planted(Mutant::RemoveTimerSeparately) {
            self.pending.cut();
        }
        Ok(reply)
    }
}
