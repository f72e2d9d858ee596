//! The kinds of awaits, without their types.

use super::host::{Attempt, Outbound};
use super::journal::Claim;
use super::recordable;
use crate::error::EntityError;
use crate::mutant::{Mutant, planted};
use crate::store::rows::Address;
use crate::store::runs::Failure;
use futures_util::future::LocalBoxFuture;
use ringwork_core::internal::backoff::Backoff;
use ringwork_core::internal::reason::Reason;
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::outbox::{ATTEMPT_WITHIN, ATTEMPTS_MAX};
use ringwork_core::wire::blob::Blob;
use ringwork_platform::log_context;
use std::cell::Cell;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

const STEP_WITHIN_MAX: Duration = Duration::from_secs(600);
/// The pause after a failure doubles, as for other jobs.
const PAUSE_MS_MIN: u64 = 1000;
const PAUSE_MS_MAX: u64 = 3_600_000;
/// While a key cannot be reached, the attempts of a call do not count beyond this, so its pauses stay short.
const OUTAGE_ATTEMPTS_MAX: u32 = 4;
const OUTAGE_MS_MAX: u64 = 3_600_000;
const ERROR_BYTES_MAX: usize = 500;

#[derive(Clone, Copy, Default)]
pub(super) struct StepRules {
    pub(super) within: Option<Duration>,
    pub(super) attempts: Option<u32>,
    /// What the last attempt has asked for in place of the backoff.
    pub(super) delay_ms: Option<u64>,
}

type Condition<'a> = &'a dyn Fn() -> Result<bool, String>;

/// The futures are boxed, so that no workflow compiles them again.
impl Claim<'_> {
    /// Asks `is_over` again when the time of the record has come, and when the key or the run has changed.
    async fn block<T>(&self, is_over: impl Fn(bool) -> Option<T>) -> T {
        poll_fn(|context| {
            let is_due = self.entry().record.due_ms <= self.journal.host.now_ms();
            let over = is_over(is_due);
            match over {
                Some(_) => self.progress().blocked.remove(&self.place),
                None => self.progress().blocked.insert(self.place, context.waker().clone()),
            };
            over.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// Returns whether the condition holds; `None` if the run is cancelled.
    pub(super) fn wait<'a>(
        &'a self,
        due_ms: u64,
        holds: Option<Condition<'a>>,
    ) -> LocalBoxFuture<'a, Option<Blob>> {
        Box::pin(async move {
            if let Some(recorded) = self.replay().await {
                return recorded;
            }
            let deadline_ms = self.entry().record.due_ms;
            if deadline_ms == 0 {
                self.change(|record| record.due_ms = due_ms);
            }

            let ended = self.block(|is_due| match holds {
                _ if self.journal.run.borrow().is_cancelled => Some(None),
                None => is_due.then(|| Some(recordable(&()))),
                // The run has had no place at its deadline, and the signal has come afterwards.
                Some(_) if is_due && (1..self.journal.run.borrow().changed_ms).contains(&deadline_ms) => {
                    Some(Some(recordable(&false)))
                }
                Some(holds) => match holds() {
                    Ok(false) if !is_due => None,
                    found => Some(Some(found.and_then(|holds| recordable(&holds)))),
                },
            });
            self.end(self.or_stop(ended.await.transpose()).await).await
        })
    }

    pub(super) fn read<'a>(
        &'a self,
        value: &'a dyn Fn() -> Result<Blob, String>,
    ) -> LocalBoxFuture<'a, Blob> {
        Box::pin(async move {
            match self.replay().await {
                Some(recorded) => recorded.unwrap_or_default(),
                None => self.end(Some(self.or_stop(value()).await)).await.unwrap_or_default(),
            }
        })
    }

    /// The failed attempts since an operator's last retry.
    fn failures(&self) -> u32 {
        let retries = self.journal.run.borrow().retries;
        self.entry().record.failure.as_ref().filter(|it| it.retries == retries).map_or(0, |it| it.attempts)
    }

    fn note_failure(&self, mut error: String, attempts: u32, delay_ms: Option<u64>) {
        error.truncate(error.floor_char_boundary(ERROR_BYTES_MAX));
        let failure = Failure { attempts, error, retries: self.journal.run.borrow().retries };

        // The last possible time says that the attempts are used up.
        let due_ms = if attempts < ATTEMPTS_MAX {
            let pause_ms =
                delay_ms.unwrap_or(Backoff::of_ms(PAUSE_MS_MIN, PAUSE_MS_MAX).after_ms(attempts - 1));
            self.journal.host.now_ms().saturating_add(pause_ms).min(u64::MAX - 1)
        } else {
            u64::MAX
        };
        self.change(|record| (record.failure, record.due_ms) = (Some(Box::new(failure)), due_ms));
    }

    /// What an attempt does can depend on earlier results, so those must not change any more.
    async fn commit(&self) {
        let needed = {
            let mut progress = self.progress();
            let is_dirty = !progress.changed.is_empty();
            progress.wants_commit |= is_dirty;
            progress.commits_asked + u64::from(progress.wants_commit)
        };

        poll_fn(|context| {
            let mut progress = self.progress();
            if progress.commits_ended >= needed || planted(Mutant::StepBeforeCommit) {
                return Poll::Ready(());
            }
            progress.committing.insert(self.place, context.waker().clone());
            Poll::Pending
        })
        .await;
    }

    /// Waits until the next attempt is due.
    async fn pause(&self) {
        if self.entry().record.failure.is_some() {
            self.progress().failed.insert(self.place);
            self.block(|is_due| (is_due || self.failures() == 0).then_some(())).await;
        }
    }

    async fn attempt<T>(&self, work: impl Future<Output = T>) -> T {
        // A unit test never yields to a runtime, which would renew its budget.
        self.progress().attempts += 1;
        let _turn = tokio::task::unconstrained(self.journal.turns.acquire()).await;

        // After a pause, another node may lead.
        let has_paused = self.entry().record.failure.is_some();
        self.progress().wants_commit |= has_paused;
        self.commit().await;
        self.or_stop(Ok(())).await;

        let steps = usize::from(self.entry().record.kind == crate::store::runs::AwaitKind::Step);
        self.progress().attempts_begun += 1;
        self.progress().steps_begun += steps;
        let result = work.await;
        let mut progress = self.progress();
        progress.attempts_begun -= 1;
        progress.steps_begun -= steps;
        progress.attempts -= 1;
        result
    }

    pub(super) fn call(&self, call: Result<Outbound, String>) -> LocalBoxFuture<'_, Option<Blob>> {
        Box::pin(async move {
            if let Some(recorded) = self.replay().await {
                return recorded;
            }

            let (mut call, host) = (self.or_stop(call).await, &self.journal.host);
            if call.writes && self.entry().record.message.is_none() {
                let address = Address::new(&call.action.service, &call.action.key);
                self.or_stop(address.map_err(|error| error.to_string())).await;
                self.require_room(call.action.body.len()).await;
                self.change(|record| record.message = Some(Box::new((host.new_id(), call.action.clone()))));
            }
            let (mut id, action) = self.entry().record.message.as_deref().cloned().unzip();
            call.action = action.unwrap_or(call.action);

            loop {
                self.pause().await;
                if self.failures() == 0
                    && self
                        .entry()
                        .record
                        .failure
                        .take_if(|it| Reason::of(&it.error) == Some(Reason::CallTooOld))
                        .is_some()
                {
                    id = Some(host.new_id());
                    self.change(|record| record.message = id.map(|id| Box::new((id, call.action.clone()))));
                }

                match self.attempt(host.call(&call, id)).await {
                    Ok(reply) => return self.end(Some(reply)).await,
                    Err(error) => self.note_failed_call(error),
                }
            }
        })
    }

    fn note_failed_call(&self, error: EntityError) {
        let is_recent =
            self.journal.host.now_ms() < self.entry().record.begun_ms.saturating_add(OUTAGE_MS_MAX);
        let most = match &error {
            _ if error.reason() == Some(Reason::MessageTooOld) => {
                return self.note_failure(Reason::CallTooOld.to_string(), ATTEMPTS_MAX, None);
            }
            EntityError::Refused(_) | EntityError::Unknown if is_recent => OUTAGE_ATTEMPTS_MAX,
            _ => u32::MAX,
        };
        self.note_failure(error.to_string(), most.min(self.failures() + 1), None);
    }

    pub(super) fn step<'a, 'b: 'a>(
        &'a self,
        rules: &'a Cell<StepRules>,
        work: &'a dyn Fn(CallId) -> Attempt<'b>,
    ) -> Attempt<'a> {
        Box::pin(async move {
            let value = match self.replay().await {
                Some(recorded) => recorded,
                None => self.end(Box::pin(self.try_step(rules, work)).await).await,
            };
            if value.is_none() && rules.get().attempts.is_none() {
                self.or_stop::<()>(Err("it is recorded as failed. Keep its `.attempts(…)`".to_owned())).await;
            }
            value.ok_or_else(|| {
                self.entry().record.failure.as_ref().map(|it| it.error.clone()).unwrap_or_default()
            })
        })
    }

    async fn try_step<'b>(
        &self,
        shared: &Cell<StepRules>,
        work: &dyn Fn(CallId) -> Attempt<'b>,
    ) -> Option<Blob> {
        let rules = shared.get();
        let within = rules.within.unwrap_or(ATTEMPT_WITHIN);
        if within > STEP_WITHIN_MAX || rules.attempts.is_some_and(|most| !(1..=ATTEMPTS_MAX).contains(&most))
        {
            self.or_stop::<()>(Err(format!("a step has 1 to {ATTEMPTS_MAX} attempts of up to ten minutes")))
                .await;
        }

        let (journal, name) = (self.journal, self.entry().name.clone());
        let id = journal.id_of(&name);
        while rules.attempts.is_none_or(|most| self.failures() < most) {
            self.pause().await;
            let mut running = journal.host.step(&name, id, within, work(id));
            let marked = poll_fn(|context| {
                journal.current_step.set(Some(self.place));
                let polled = log_context::within_step(&name, || running.as_mut().poll(context));
                journal.current_step.set(None);
                polled
            });
            match self.attempt(marked).await {
                Ok(value) => return Some(value),
                Err(error) => self.note_failure(error, self.failures() + 1, shared.replace(rules).delay_ms),
            }
        }
        None
    }
}
