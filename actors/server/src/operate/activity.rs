//! What the code of authors has done in the last minute, summed over all members: the rates, errors and latencies of
//! methods, steps and effects, and the busiest keys.

use actix_web::HttpRequest;
use actix_web::web::{self, Data, Json};
use futures_util::future::join_all;
use ringwork_core::gossip::detector::Availability;
use ringwork_core::wire::{Wire, codec};
use ringwork_http::front::input::Query;
use ringwork_http::front::{AppState, Problem, only_get};
use ringwork_platform::activity::{BOUNDS_MICROS, BusyKey, Labels, Outcome, Times, Totals};
use ringwork_platform::locks::locked;
use ringwork_platform::time::Moment;
use ringwork_runtime::node::NodeCore;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

pub(super) const METHODS: &str = "/admin/methods";
/// Keys are users' data, so it needs the permission for backups.
pub(super) const BUSIEST: &str = "/admin/backup/busiest";

const NAME: &str = "\0activity";
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
const SAMPLED_EVERY: Duration = Duration::from_secs(10);
/// The oldest one is about a minute old.
const SAMPLES_KEPT: usize = 6;
const BUSIEST_KEYS: usize = 10;

/// What one node has measured.
#[derive(Serialize, Deserialize)]
struct Report {
    /// The time from the earlier totals to the present ones.
    seconds: f64,
    earlier: BTreeMap<Labels, Totals>,
    present: BTreeMap<Labels, Totals>,
    busy_keys: Vec<BusyKey>,
}

impl Wire for Report {}

/// The methods, steps and effects that have run.
#[derive(Serialize, JsonSchema)]
pub(super) struct Methods {
    methods: Vec<MethodActivity>,
    /// The members that have not answered. Their part is missing.
    silent: Vec<String>,
}

/// One method, step or effect. Rates and times are those of the last minute.
#[derive(Default, Serialize, JsonSchema)]
struct MethodActivity {
    module: String,
    /// `method`, `step` or `effect`.
    kind: &'static str,
    name: String,
    per_second: f64,
    declined_per_second: f64,
    failed_per_second: f64,
    /// Since the nodes have started.
    total: u64,
    /// Since the nodes have started.
    total_failed: u64,
    /// Null if it has not run in the last minute.
    waiting: Option<Latency>,
    running: Option<Latency>,
}

/// A summary of times.
#[derive(PartialEq, Debug, Serialize, JsonSchema)]
struct Latency {
    mean_ms: f64,
    /// An upper bound of the 99th percentile; null if that is above a minute.
    p99_ms: Option<f64>,
}

/// The keys with the most calls in the last half minute, the busiest one first.
#[derive(Serialize, JsonSchema)]
pub(super) struct BusiestKeys {
    keys: Vec<KeyActivity>,
    /// The members that have not answered. Their part is missing.
    silent: Vec<String>,
}

/// A key with many calls.
#[derive(Serialize, JsonSchema)]
struct KeyActivity {
    module: String,
    key: String,
    /// An estimate, which may be too low.
    calls_per_second: f64,
}

pub(super) fn routes(config: &mut web::ServiceConfig) {
    config
        .service(only_get(METHODS, web::get().to(methods)))
        .service(only_get(BUSIEST, web::get().to(busiest)));
}

/// Takes samples from now on, and reports to the members that ask.
pub(crate) fn record(state: &Data<AppState>) {
    let samples = Arc::new(Mutex::new(VecDeque::<(Moment, BTreeMap<Labels, Totals>)>::new()));
    let reported = samples.clone();
    let node = Arc::downgrade(&state.core);
    state.core.calls.answer(NAME, move |_, answer| {
        let Some(node) = node.upgrade() else { return };
        let (since, earlier) = locked(&reported).front().cloned().unwrap_or_default();
        let (now, activity) = (node.clock.moment(), &node.modules.activity);

        let seconds = now.saturating_sub(since).as_secs_f64().max(1.0);
        let report =
            Report { seconds, earlier, present: activity.totals(), busy_keys: activity.busy_keys(now) };
        codec::encode(&report).ok().map(answer);
    });

    let weak = Arc::downgrade(&state.clone().into_inner());
    let sample = |node: &NodeCore| (node.clock.moment(), node.modules.activity.totals());
    actix_rt::spawn(async move {
        while let Some(sample) = weak.upgrade().map(|state| sample(&state.core)) {
            {
                let mut samples = locked(&samples);
                samples.push_back(sample);
                let excess = samples.len().saturating_sub(SAMPLES_KEPT);
                samples.drain(..excess);
            }
            tokio::time::sleep(SAMPLED_EVERY).await;
        }
    });
}

/// The reports of all members, and the names of those that have given none.
async fn reports(node: &NodeCore) -> (Vec<Report>, Vec<String>) {
    let view = node.ring.load_full();
    let ask = async |member| {
        let name = view.name(member).to_string();
        if view.availability(member) == Availability::Down {
            return Err(name);
        }
        node.ask_node::<(), Report>(member, NAME, &(), ANSWER_WITHIN).await.map_err(|_| name)
    };

    let (mut reports, mut silent) = (Vec::new(), Vec::new());
    for answer in join_all(view.state().members().map(|(member, _)| ask(member))).await {
        match answer {
            Ok(report) => reports.push(report),
            Err(name) => silent.push(name),
        }
    }
    (reports, silent)
}

fn add_difference(sum: &mut Times, present: &Times, earlier: &Times) {
    for (bucket, count) in sum.counts.iter_mut().enumerate() {
        *count += present.counts[bucket].saturating_sub(earlier.counts[bucket]);
    }
    sum.sum_micros += present.sum_micros.saturating_sub(earlier.sum_micros);
}

fn latency(times: &Times) -> Option<Latency> {
    let count: u64 = times.counts.iter().sum();
    let mut below = 0;
    let p99_bucket = times.counts.iter().position(|in_bucket| {
        below += in_bucket;
        below as f64 >= 0.99 * count as f64
    })?;

    (count > 0).then(|| Latency {
        mean_ms: times.sum_micros as f64 / count as f64 / 1000.0,
        p99_ms: BOUNDS_MICROS.get(p99_bucket).map(|micros| *micros as f64 / 1000.0),
    })
}

fn summed(reports: &[Report]) -> Vec<MethodActivity> {
    let mut sums = BTreeMap::<&Labels, (MethodActivity, Times, Times)>::new();
    for report in reports {
        for (labels, present) in &report.present {
            let earlier = report.earlier.get(labels).copied().unwrap_or_default();
            let (sum, waiting, running) = sums.entry(labels).or_default();
            let rate = |outcome: Outcome| {
                let [present, earlier] = [present, &earlier].map(|totals| totals.outcomes[outcome as usize]);
                present.saturating_sub(earlier) as f64 / report.seconds
            };

            sum.per_second += rate(Outcome::Ok) + rate(Outcome::Declined) + rate(Outcome::Failed);
            sum.declined_per_second += rate(Outcome::Declined);
            sum.failed_per_second += rate(Outcome::Failed);
            sum.total += present.outcomes.iter().sum::<u64>();
            sum.total_failed += present.outcomes[Outcome::Failed as usize];
            add_difference(waiting, &present.waiting, &earlier.waiting);
            add_difference(running, &present.running, &earlier.running);
        }
    }

    let described = |((module, kind, name), (sum, waiting, running)): (&Labels, _)| MethodActivity {
        module: module.clone(),
        kind: kind.name(),
        name: name.clone(),
        waiting: latency(&waiting),
        running: latency(&running),
        ..sum
    };
    sums.into_iter().map(described).collect()
}

async fn methods(state: Data<AppState>, request: HttpRequest) -> Result<Json<Methods>, Problem> {
    Query::parse_only(&request, &[])?;
    let (reports, silent) = reports(&state.core).await;
    Ok(Json(Methods { methods: summed(&reports), silent }))
}

async fn busiest(state: Data<AppState>, request: HttpRequest) -> Result<Json<BusiestKeys>, Problem> {
    Query::parse_only(&request, &[])?;
    let (reports, silent) = reports(&state.core).await;

    let mut rates = BTreeMap::<_, f64>::new();
    for BusyKey { module, key, calls_per_second } in reports.into_iter().flat_map(|report| report.busy_keys) {
        *rates.entry((module, key)).or_default() += calls_per_second;
    }

    let described = |((module, key), calls_per_second)| KeyActivity { module, key, calls_per_second };
    let mut keys = Vec::from_iter(rates.into_iter().map(described));
    keys.sort_by(|one, other| other.calls_per_second.total_cmp(&one.calls_per_second));
    keys.truncate(BUSIEST_KEYS);
    Ok(Json(BusiestKeys { keys, silent }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwork_platform::activity::Kind;

    #[test]
    fn rates_are_those_since_the_earlier_sample_of_each_node() {
        let totals = |ok: u64, failed: u64| {
            let mut running = Times { sum_micros: 2000 * (ok + failed), ..Times::default() };
            running.counts[3] = ok + failed;
            let labels = ("orders".to_owned(), Kind::Step, "fulfil/ship".to_owned());
            BTreeMap::from([(labels, Totals { outcomes: [ok, 0, failed], running, ..Totals::default() })])
        };
        let report = |seconds, earlier, present| Report { seconds, earlier, present, busy_keys: Vec::new() };
        let reports =
            [report(50.0, totals(900, 7), totals(1000, 7)), report(10.0, BTreeMap::new(), totals(20, 10))];

        let [step] = &summed(&reports)[..] else { panic!("there is one step") };
        assert_eq!((step.per_second, step.failed_per_second, step.total_failed), (5.0, 1.0, 17));
        assert_eq!(step.running, Some(Latency { mean_ms: 2.0, p99_ms: Some(5.0) }));
        assert_eq!(step.waiting, None);
    }
}
