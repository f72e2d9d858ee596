//! One attempt of a timer, message or effect, and what becomes of the job then. Entities use this, too.

use crate::context::modules::Attempted;
use crate::context::node_core::NodeCore;
use futures_util::FutureExt;
use ringwork_core::internal::advice::PROGRAM;
use ringwork_core::internal::quarantine::MethodCall;
use ringwork_core::module::outbox::{ATTEMPT_WITHIN, Action, Delivery, Job};
use ringwork_platform::activity::{Kind, Subject};
use ringwork_platform::marks::{Mark, Patience};
use ringwork_platform::time::Moment;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The time limit of an attempt.
pub(super) fn timeout(node: &NodeCore, job: &Job) -> Duration {
    job.action().and_then(|action| node.modules.effect(action)).map_or(ATTEMPT_WITHIN, |it| it.timeout)
}

/// Makes an attempt of a job that a key of `service` has started, and that has been due since `due_ms`. An effect may
/// return the message with its result.
pub async fn run(node: &NodeCore, service: &str, job: &Job, due_ms: u64) -> Result<Option<Action>, String> {
    let Some(delivery) = Delivery::of(job) else { return Ok(None) };
    let attempt = run_within_timeout(node, service, job, delivery);

    // A message is measured by the method that receives it.
    let Some(effect) = job.action().filter(|action| node.modules.effect(action).is_some()) else {
        return attempt.await;
    };
    let subject = Subject { kind: Kind::Effect, module: service, name: &effect.name, key: job.name().key() };
    node.modules.activity.attempt(subject, moment_of(node, due_ms), &node.clock, attempt).await
}

/// The time at which a job has become due, on the monotonic clock.
pub fn moment_of(node: &NodeCore, due_ms: u64) -> Moment {
    let overdue_ms = node.clock.wall_ms().saturating_sub(due_ms);
    node.clock.moment().saturating_sub(Duration::from_millis(overdue_ms))
}

async fn run_within_timeout(node: &NodeCore, service: &str, job: &Job, delivery: Delivery) -> Attempted {
    let within = timeout(node, job);

    // A panic of an effect ends only the attempt.
    let attempt = AssertUnwindSafe(deliver_from(node, service, job.name().key(), delivery)).catch_unwind();
    match tokio::time::timeout(within, attempt).await {
        Ok(Ok(attempted)) => attempted,
        Ok(Err(panic)) => Err(format!("it has panicked: {}", crate::partition::vnode::panic_text(&*panic))),
        Err(_) => Err(format!("it has not ended within {} s", within.as_secs_f32())),
    }
}

/// Carries out an effect, or passes a message to its module.
pub async fn deliver(node: &NodeCore, delivery: Delivery) -> Result<(), String> {
    deliver_from(node, "", &[], delivery).await.map(drop)
}

fn call_of<'a>(service: &'a str, key: &'a [u8], effect: &'a Action) -> MethodCall<'a> {
    MethodCall::new(service, key, &effect.name, MethodCall::digest(&effect.body))
}

async fn deliver_from(node: &NodeCore, service: &str, key: &[u8], delivery: Delivery) -> Attempted {
    let action = &delivery.action;
    if action.service.is_empty() {
        let missing = || format!("node {} has no effect {:?}", node.name, action.name);
        let effect = node.modules.effect(action).ok_or_else(missing)?;
        let call = call_of(service, key, action);
        node.admit(call).map_err(|barred| barred.why)?;
        return Mark::around(call, Patience::TakenOver, (effect.run)(key, delivery.clone())).await;
    }
    if let Some(hooks) = node.entity_hooks().filter(|hooks| hooks.jobs.has_entity(&action.service)) {
        return hooks.jobs.clone().deliver(delivery).await.map(|()| None);
    }

    let missing = || format!("node {} has no module {:?}", node.name, action.service);
    let receiver = node.modules.named(&action.service).ok_or_else(missing)?;
    receiver.deliver(delivery).await.map(|()| None)
}

/// The job after an attempt, which it has counted already.
pub fn concluded(node: &NodeCore, service: &str, job: Job, attempted: Result<Option<Action>, String>) -> Job {
    let now_ms = node.clock.wall_ms();
    node.modules.attempts.fetch_add(1, Ordering::Relaxed);
    match attempted {
        Ok(None) => job.done(now_ms),
        Ok(Some(answer)) => job.answered(now_ms, answer),
        Err(why) => after_failure(node, service, job.failed(now_ms, &why)),
    }
}

/// Gives a job up that has had all its attempts, or tells its key.
pub(super) fn after_failure(node: &NodeCore, service: &str, job: Job) -> Job {
    let (id, attempts, why) = (job.id(), job.attempts(), job.error().unwrap_or_default());
    let effect = job.action().and_then(|action| Some((action, node.modules.effect(action)?)));
    node.modules.failures.fetch_add(1, Ordering::Relaxed);
    let call = effect.map(|(action, _)| call_of(service, job.name().key(), action));

    // An effect in quarantine waits for its release. Its answer may be what has ended a node.
    let is_barred = call.is_some_and(|call| node.admit(call).is_err());
    if !job.is_given_up() && (is_barred || effect.is_none_or(|(_, effect)| attempts < effect.attempts)) {
        tracing::warn!(service, %id, attempts, why, "a timer, message or effect has failed; it will be tried again");
        return job;
    }

    if let Some((action, effect)) = effect
        && let Some(answer) = &effect.answer_failure
        && let Some(call) = call.filter(|_| !is_barred)
    {
        let _mark = Mark::set(call, Patience::TakenOver);
        let key = job.name().key();
        let answer = catch_unwind(AssertUnwindSafe(|| answer(key, action, why.to_owned())));
        match answer.unwrap_or_else(|_| Err("it has panicked".to_owned())) {
            Ok(answer) => {
                tracing::warn!(service, %id, attempts, why, "an effect has had its last attempt; its key is told");
                return job.answered(node.clock.wall_ms(), answer);
            }
            Err(why) => tracing::error!(service, %id, why, "the answer of an effect cannot be made"),
        }
    }

    node.modules.given_up.fetch_add(1, Ordering::Relaxed);
    tracing::error!(service, %id, attempts, why, "gave up a timer, message or effect; see '{PROGRAM} outbox list'");
    job.given_up()
}
