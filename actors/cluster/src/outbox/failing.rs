//! The timers, messages and effects of a cluster whose last attempt has failed. Every member is asked for its copies.
//! If an operator says so, one member for each job retries or drops it.

use crate::context::node_core::NodeCore;
use futures_util::future::join_all;
use ringwork_core::internal::reason::Reason;
use ringwork_core::module::call_id::CallId;
use ringwork_core::module::outbox::Job;
use ringwork_core::wire::{Wire, codec};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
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
#[derive(Clone, Debug, Serialize, Deserialize, schemars::JsonSchema)]
#[non_exhaustive]
pub struct FailingJob {
    /// The id that its receiver sees.
    #[schemars(with = "String")]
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
#[derive(Clone, Debug, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[non_exhaustive]
pub struct FailingJobs {
    /// The oldest one first.
    pub jobs: Vec<FailingJob>,
    /// Whether there are more than a node reports at a time.
    pub more: bool,
    /// The nodes that have not answered, or could not do all of it.
    pub problems: Vec<String>,
}

/// An order for one member.
#[derive(Serialize, Deserialize)]
struct Question {
    order: Order,
    /// The jobs that it applies to; `None` for all.
    only: Option<BTreeSet<CallId>>,
}

impl Wire for Question {}
impl Wire for Order {}
impl Wire for FailingJobs {}

fn changed(job: Job, order: Order, node: &NodeCore) -> Option<Job> {
    match order {
        Order::List => None,
        Order::Retry(_) => Some(job.retried(node.clock.wall_ms())),
        Order::Drop(_) => Some(job.done(node.clock.wall_ms())),
    }
}

/// Carries out an order for the jobs of entities. Their leaders are asked from here.
async fn of_entities(node: &NodeCore, Question { order, only }: Question) -> FailingJobs {
    let mut report = FailingJobs::default();
    let Some(hooks) = node.entity_hooks() else { return report };

    let is_meant = Box::new(move |job: &Job| only.as_ref().is_none_or(|ids| ids.contains(&job.id())));
    let jobs = hooks.jobs.clone().failing(is_meant, JOBS_MAX).await.unwrap_or_else(|why| {
        report.problems.push(format!("the jobs of entities cannot be read: {why}"));
        Vec::new()
    });
    report.more = jobs.len() == JOBS_MAX;
    report.jobs.extend(jobs.iter().map(|(name, job)| describe(name, job)));

    let replace = |(name, job)| Some(hooks.jobs.clone().replace_job(name, changed(job, order, node)?));
    let results = join_all(jobs.into_iter().filter_map(replace)).await;
    report.problems.extend(results.into_iter().find_map(Result::err));
    report
}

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
pub fn answer(node: &Arc<NodeCore>) {
    let weak = Arc::downgrade(node);
    node.calls.answer(NAME, move |question, answer| {
        let (Some(node), Ok(question)) = (weak.upgrade(), codec::decode(&question)) else { return };
        node.spawner.clone().on_handoff(move || {
            actix_rt::spawn(async move { codec::encode(&carry_out(&node, question).await).map(answer) });
        });
    });
}

async fn carry_out(node: &NodeCore, Question { order, only }: Question) -> FailingJobs {
    let mut report = FailingJobs::default();
    for (name, service) in node.modules.all() {
        let reader = service.clone();
        let only = only.clone();
        let is_meant = move |job: &Job| only.as_ref().is_none_or(|ids| ids.contains(&job.id()));
        let read = node.spawner.on_pool_in_turn(move || reader.failing(&is_meant, JOBS_MAX));
        let mut jobs = read.await.unwrap_or_else(|full| Err(full.to_string())).unwrap_or_else(|why| {
            report.problems.push(format!("node {} cannot read {name}: {why}", node.name));
            Vec::new()
        });
        report.more |= jobs.len() == JOBS_MAX;

        // A node may have several replicas of a key. The newest copy of each job counts.
        jobs.sort_by_key(|job| (job.id(), Reverse(job.attempts())));
        jobs.dedup_by_key(|job| job.id());
        report.jobs.extend(jobs.iter().map(|job| describe(name, job)));

        let changed = jobs.into_iter().filter_map(|job| changed(job, order, node));
        if join_all(changed.map(|job| service.clone().write(job))).await.contains(&false) {
            report.problems.push(format!("node {} could not write all changes of {name}", node.name));
        }
    }
    report
}

/// Carries out an order in the whole cluster.
pub async fn order(node: &NodeCore, order: Order) -> FailingJobs {
    let only = match order {
        Order::List | Order::Retry(None) => None,
        Order::Retry(Some(id)) | Order::Drop(id) => Some(BTreeSet::from([id])),
    };
    order_for(node, order, only).await
}

/// Tries the jobs again that the quarantine has refused.
#[doc(hidden)]
pub async fn retry_quarantined(node: &NodeCore) -> FailingJobs {
    let mut listed = order(node, Order::List).await;
    listed.jobs.retain(|job| Reason::Quarantined.is_quoted_in(&job.error));
    if listed.jobs.is_empty() {
        return listed;
    }
    let ids = listed.jobs.iter().map(|job| job.id).collect();
    FailingJobs { more: listed.more, ..order_for(node, Order::Retry(None), Some(ids)).await }
}

async fn order_for(node: &NodeCore, order: Order, only: Option<BTreeSet<CallId>>) -> FailingJobs {
    let ask = async |member, question: Question| {
        let answer = node.ask_node::<_, FailingJobs>(member, NAME, &question, ANSWER_WITHIN).await;
        let problem = |why: String| FailingJobs { problems: vec![why], ..Default::default() };
        (member, answer.unwrap_or_else(|error| problem(error.to_string())))
    };
    let members: Vec<_> = node.ring.load().state().members().map(|(member, _)| member).collect();
    let list = |member| ask(member, Question { order: Order::List, only: only.clone() });

    let mut all = of_entities(node, Question { order, only: only.clone() }).await;
    let mut jobs = BTreeMap::new();
    for (member, report) in join_all(members.into_iter().map(list)).await {
        all.more |= report.more;
        all.problems.extend(report.problems);
        for job in report.jobs {
            let known = jobs.entry(job.id).or_insert_with(|| (member, job.clone()));
            if job.attempts > known.1.attempts {
                *known = (member, job);
            }
        }
    }

    // Only the member with the newest copy writes. A second retry would overtake the attempt that the first one starts.
    let mut shares = BTreeMap::<_, BTreeSet<_>>::new();
    for (id, (member, _)) in jobs.iter().filter(|_| order != Order::List) {
        shares.entry(*member).or_default().insert(*id);
    }
    let changes = shares.into_iter().map(|(member, ids)| ask(member, Question { order, only: Some(ids) }));
    all.problems.extend(join_all(changes).await.into_iter().flat_map(|(_, report)| report.problems));

    all.jobs.extend(jobs.into_values().map(|(_, job)| job));
    all
}

/// The counters of the outbox, in the text format of Prometheus.
pub fn add_metrics(node: &NodeCore, metrics: &mut ringwork_platform::metrics::Metrics) {
    let counters = [
        (
            "attempts",
            "Attempts of timers, messages and effects that this node has made.",
            &node.modules.attempts,
        ),
        ("failures", "Outbox attempts that have failed.", &node.modules.failures),
        (
            "given_up",
            "Timers, messages and effects that this node has stopped trying.",
            &node.modules.given_up,
        ),
    ];
    for (name, help, value) in counters {
        metrics.counter(&format!("outbox_{name}"), help).set(value.load(Ordering::Relaxed));
    }

    let backlogs = node.backlogs();
    let help = "Timers, messages and effects that are due, and wait for a concurrency slot here.";
    metrics.gauge("outbox_due", help).set(backlogs.iter().map(|backlog| backlog.jobs).sum::<u64>());
    let oldest_ms = backlogs.iter().map(|backlog| backlog.oldest_age_ms).max().unwrap_or(0);
    let help = "How long the oldest waiting job has been due.";
    metrics.gauge("outbox_oldest_due_seconds", help).set(oldest_ms as f64 / 1000.0);
}
