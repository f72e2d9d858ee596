//! The timers, messages and effects of a cluster whose last attempt has failed. Every member is asked for its copies,
//! and retries or drops them if an operator says so.

use crate::context::node_core::NodeCore;
use futures_util::future::join_all;
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::outbox::Job;
use ringwork_core::wire::{Wire, codec};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The name under which nodes ask each other. No service can have it.
const NAME: &str = "\0outbox";
/// The most jobs of one service that a node looks at for one question.
const JOBS_MAX: usize = 1000;
const ANSWER_WITHIN: Duration = Duration::from_secs(8);

/// What an operator wants.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Order {
    /// Only to see the jobs.
    List,
    /// To try this job again now, or all of them.
    Retry(Option<CallId>),
    /// Never to try this job again.
    Drop(CallId),
}

/// A job whose last attempt has failed.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FailingJob {
    /// The id that its receiver sees.
    pub id: CallId,
    /// The module that has started it.
    pub service: String,
    /// The key that has.
    pub key: String,
    /// What it does, in words.
    pub what: String,
    /// The number of attempts so far.
    pub attempts: u32,
    /// When the next one is due, in milliseconds since 1970; `None` if it was given up.
    pub next_ms: Option<u64>,
    /// Why the last one has failed.
    pub error: String,
}

/// The jobs to which an order has applied.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FailingJobs {
    /// The oldest one first.
    pub jobs: Vec<FailingJob>,
    /// Whether there are more than a node reports at a time.
    pub more: bool,
    /// The nodes that have not answered, or could not do all of it.
    pub problems: Vec<String>,
}

impl Wire for Order {}
impl Wire for FailingJobs {}

fn describe(service: &str, job: &Job) -> FailingJob {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let what = job.action().map(|action| match job.name().timer() {
        Some(timer) => format!("timer {timer:?}"),
        None if action.service.is_empty() => format!("effect {}", action.name),
        None => format!("{} to {} {:?}", action.name, action.service, text(&action.key)),
    });
    FailingJob {
        id: job.id(),
        service: service.to_owned(),
        key: text(job.name().key()),
        what: what.unwrap_or_default(),
        attempts: job.attempts(),
        next_ms: job.due_ms(),
        error: job.error().unwrap_or_default().to_owned(),
    }
}

/// Has this node answer the other members.
pub(crate) fn answer(node: &Arc<NodeCore>) {
    let weak = Arc::downgrade(node);
    node.calls.answer(NAME, move |order, answer| {
        let (Some(node), Ok(order)) = (weak.upgrade(), codec::decode(&order)) else { return };
        node.spawner.clone().on_handoff(move || {
            actix_rt::spawn(async move { codec::encode(&carry_out(&node, order).await).map(answer) });
        });
    });
}

async fn carry_out(node: &NodeCore, order: Order) -> FailingJobs {
    let id = match order {
        Order::List => None,
        Order::Retry(id) => id,
        Order::Drop(id) => Some(id),
    };

    let mut report = FailingJobs::default();
    for (name, service) in node.modules.all() {
        let reader = service.clone();
        let read = node
            .spawner
            .on_pool_in_turn(move || reader.failing(&|job| id.is_none_or(|id| job.id() == id), JOBS_MAX));
        let jobs = read.await.unwrap_or_else(|full| Err(full.to_string())).unwrap_or_else(|why| {
            report.problems.push(format!("node {} cannot read {name}: {why}", node.name));
            Vec::new()
        });
        report.more |= jobs.len() == JOBS_MAX;
        report.jobs.extend(jobs.iter().map(|job| describe(name, job)));

        let now_ms = node.clock.wall_ms();
        let changed = jobs.into_iter().filter_map(|job| match order {
            Order::List => None,
            Order::Retry(_) => Some(job.retried(now_ms)),
            Order::Drop(_) => Some(job.done(now_ms)),
        });
        if join_all(changed.map(|job| service.clone().write(job))).await.contains(&false) {
            report.problems.push(format!("node {} could not write all changes of {name}", node.name));
        }
    }
    report
}

/// Gives an order to all members.
pub async fn order(node: &NodeCore, order: Order) -> FailingJobs {
    let members: Vec<_> = node.ring.load().state().members().map(|(member, _)| member).collect();
    let asked = members
        .into_iter()
        .map(|member| node.ask_node::<_, FailingJobs>(member, NAME, &order, ANSWER_WITHIN));

    let (mut all, mut jobs) = (FailingJobs::default(), BTreeMap::new());
    for answer in join_all(asked).await {
        let report = answer
            .unwrap_or_else(|error| FailingJobs { problems: vec![error.to_string()], ..Default::default() });
        all.more |= report.more;
        all.problems.extend(report.problems);
        for job in report.jobs {
            let known = jobs.entry(job.id).or_insert_with(|| job.clone());
            if job.attempts > known.attempts {
                *known = job;
            }
        }
    }
    FailingJobs { jobs: jobs.into_values().collect(), ..all }
}

/// The counters of the outbox, in the text format of Prometheus.
pub fn prometheus(node: &NodeCore) -> String {
    let counters = [
        (
            "attempts",
            "Attempts of timers, messages and effects that this node has made.",
            &node.modules.attempts,
        ),
        ("failures", "Those of them that have failed.", &node.modules.failures),
        (
            "given_up",
            "Timers, messages and effects that this node has stopped trying.",
            &node.modules.given_up,
        ),
    ];
    let lines = counters.map(|(name, help, value)| {
        let (name, value) = (format!("ringwork_outbox_{name}_total"), value.load(Ordering::Relaxed));
        format!("# HELP {name} {help}\n# TYPE {name} counter\n{name} {value}\n")
    });
    lines.concat()
}
