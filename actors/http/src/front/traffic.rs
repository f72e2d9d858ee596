//! Counts and times the requests of clients by module, method and outcome. A request belongs to the module whose
//! permission its route needs, so the labels never come from what a client has sent.

use super::problem::OUTCOME;
use crate::security::Security;
use actix_web::HttpRequest;
use actix_web::dev::ServiceResponse;
use actix_web::http::{Method, StatusCode};
use arc_swap::ArcSwap;
use prometheus::core::Collector;
use prometheus::proto::{MetricFamily, MetricType};
use prometheus::{Histogram, HistogramOpts, HistogramVec};
use ringwork_platform::metrics::Metrics;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

const NAME: &str = "ringwork_request_duration_seconds";
const HELP: &str = "Latency until the response head, by `module`, `verb` and `outcome`: `done`, `invalid` (4xx), \
    `refused`, `unknown` or `failed`. Its `_count` is the number of requests.";
/// The upper ends of the buckets.
pub const BOUNDS_SECONDS: [f64; 15] =
    [0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];
const VERBS: [&str; 7] = ["GET", "POST", "PUT", "DELETE", "HEAD", "PATCH", "other"];
/// In the order of [`Outcome`].
const OUTCOMES: [&str; 5] = ["done", "invalid", "refused", "unknown", "failed"];
/// The module of paths without a route, or whose route begins with a parameter.
const OTHER: &str = "other";
/// The first segments of the routes of operators.
const OF_OPERATORS: [&str; 7] = ["", "admin", "health", "metrics", "openapi.json", "ping", "stats"];

/// How a request has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Outcome {
    /// It was answered.
    Done,
    /// The client has made a mistake.
    Invalid,
    /// Nothing was done, and a retry may succeed.
    Refused,
    /// A write may have been done.
    Unknown,
    /// The node has failed.
    Failed,
}

/// The requests of one node.
pub struct Traffic {
    seconds: HistogramVec,
    /// Found when they are first asked for. There are no more than routes.
    segments: ArcSwap<Vec<Arc<Segment>>>,
    other: Segment,
}

/// The routes with the same first segment of the path.
#[derive(Default)]
struct Segment {
    name: String,
    module: String,
    /// Saves looking up the labels for each request.
    series: [[OnceLock<Histogram>; OUTCOMES.len()]; VERBS.len()],
}

/// The requests for one module since the node has started.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ModuleTraffic {
    /// All requests.
    pub requests: u64,
    /// Those that were refused, have failed, or whose outcome is unknown.
    pub errors: u64,
    /// How many took at most each of `latency_bounds_seconds`.
    pub(crate) within: Vec<u64>,
}

impl Default for Traffic {
    fn default() -> Self {
        let options = HistogramOpts::new(NAME, HELP).buckets(BOUNDS_SECONDS.to_vec());
        #[allow(clippy::expect_used)] // the names are constants
        let seconds = HistogramVec::new(options, &["module", "verb", "outcome"]).expect("valid names");
        let other = Segment { module: OTHER.to_owned(), ..Segment::default() };
        Self { seconds, segments: ArcSwap::default(), other }
    }
}

fn first_segment(path: &str) -> &str {
    let rest = path.strip_prefix('/').unwrap_or(path);
    rest.bytes().position(|byte| byte == b'/').map_or(rest, |end| &rest[..end])
}

/// The module of a request whose route begins with this segment.
fn module_of(security: &Security, request: &HttpRequest, segment: &str) -> Option<String> {
    if OF_OPERATORS.contains(&segment) {
        return Some("admin".to_owned());
    }
    let route = request.resource_map().match_pattern(request.match_info().as_str())?;
    let needed = security.needed(request.method(), request.path());
    let module = match needed.permission.split_once('.') {
        Some((module, _)) => module,
        // The route needs a login, and checks the permissions itself.
        None => needed.on.first().map_or(segment, String::as_str),
    };
    (first_segment(&route) == segment).then(|| module.to_owned())
}

fn outcome_of<B>(response: &ServiceResponse<B>) -> Outcome {
    // Riak's routes answer 503 for both, and say which it is in a header.
    let is_unknown = || response.headers().get(OUTCOME).is_some_and(|outcome| outcome == "unknown");
    outcome_with(response.status(), is_unknown)
}

pub(super) fn outcome_with(status: StatusCode, is_unknown: impl Fn() -> bool) -> Outcome {
    match status {
        status if status.is_client_error() => Outcome::Invalid,
        status if !status.is_server_error() => Outcome::Done,
        StatusCode::SERVICE_UNAVAILABLE if !is_unknown() => Outcome::Refused,
        StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT => Outcome::Unknown,
        _ => Outcome::Failed,
    }
}

impl Traffic {
    pub(super) fn note<B>(
        &self,
        security: &Security,
        method: &Method,
        response: &ServiceResponse<B>,
        took: Duration,
    ) {
        let verb = VERBS.iter().position(|verb| method.as_str() == *verb).unwrap_or(VERBS.len() - 1);
        let (outcome, request) = (outcome_of(response) as usize, response.request());
        let observe = |segment: &Segment| self.observe(segment, verb, outcome, took);

        let name = first_segment(request.match_info().as_str());
        if let Some(known) = self.segments.load().iter().find(|known| known.name == name) {
            return observe(known);
        }
        let Some(module) = module_of(security, request, name) else { return observe(&self.other) };
        observe(&self.add_segment(name, module));
    }

    /// The same for a request in another protocol than HTTP.
    pub(super) fn note_other(&self, module: &str, verb: &str, outcome: Outcome, took: Duration) {
        let verb = VERBS.iter().position(|known| *known == verb).unwrap_or(VERBS.len() - 1);
        match self.segments.load().iter().find(|known| known.module == module) {
            Some(known) => self.observe(known, verb, outcome as usize, took),
            // No segment of a path has a slash.
            None => self.observe(&self.add_segment("/", module.to_owned()), verb, outcome as usize, took),
        }
    }

    fn add_segment(&self, name: &str, module: String) -> Arc<Segment> {
        let segment = Arc::new(Segment { name: name.to_owned(), module, ..Segment::default() });
        self.segments.rcu(|known| known.iter().chain([&segment]).cloned().collect::<Vec<_>>());
        segment
    }

    fn observe(&self, segment: &Segment, verb: usize, outcome: usize, took: Duration) {
        let series = || self.seconds.with_label_values(&[&segment.module, VERBS[verb], OUTCOMES[outcome]]);
        segment.series[verb][outcome].get_or_init(series).observe(took.as_secs_f64());
    }

    /// Adds the histograms of request durations, sorted by their labels.
    pub fn add_metrics(&self, metrics: &mut Metrics) {
        let mut families = self.seconds.collect();
        let labels = |metric: &prometheus::proto::Metric| -> Vec<String> {
            metric.get_label().iter().map(|label| label.value().to_owned()).collect()
        };
        families.iter_mut().for_each(|family| family.mut_metric().sort_by_cached_key(labels));
        debug_assert!(families.iter().all(|family| family.get_field_type() == MetricType::HISTOGRAM));
        metrics.extend(families);
    }

    /// The sums for each module.
    pub fn by_module(&self) -> BTreeMap<String, ModuleTraffic> {
        let mut all: BTreeMap<String, ModuleTraffic> = BTreeMap::new();
        for metric in self.seconds.collect().iter().flat_map(MetricFamily::get_metric) {
            let label = |name| {
                metric.get_label().iter().find(|label| label.name() == name).map_or("", |of| of.value())
            };
            let (sums, histogram) =
                (all.entry(label("module").to_owned()).or_default(), metric.get_histogram());

            sums.requests += histogram.get_sample_count();
            sums.errors +=
                if OUTCOMES[2..].contains(&label("outcome")) { histogram.get_sample_count() } else { 0 };
            sums.within.resize(BOUNDS_SECONDS.len(), 0);
            for (sum, bucket) in sums.within.iter_mut().zip(histogram.get_bucket()) {
                *sum += bucket.cumulative_count();
            }
        }
        all
    }
}
