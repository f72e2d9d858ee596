//! Measures an author's code on one node: each method, step and effect is counted by outcome, with the time that it has
//! waited and run. The same measurement becomes a span if its work is traced.

mod busy_keys;

pub use busy_keys::BusyKey;

use crate::metrics::Metrics;
use crate::spans::{Attribute, Span};
use crate::time::{Clock, Moment};
use crate::trace::{self, Cause};
use busy_keys::BusyKeys;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError, RwLock};
use std::time::Duration;

/// The upper ends of the buckets. A last bucket has the longer times.
pub const BOUNDS_MICROS: [u64; 13] = [
    100, 500, 1000, 5000, 10_000, 25_000, 50_000, 100_000, 250_000, 1_000_000, 2_500_000, 10_000_000,
    60_000_000,
];
const BUCKETS: usize = BOUNDS_MICROS.len() + 1;
/// The name of a step may be made from users' data, so a module has no more than this. Further steps share one name.
const STEP_NAMES_MAX: usize = 100;
const OTHER_STEPS: &str = "other";

/// What kind of code is measured.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Kind {
    /// A method of an entity, a handler of an actor, or a command of items or of a vnode.
    Method,
    /// One attempt of a step of a workflow.
    Step,
    /// One attempt of an effect.
    Effect,
}

impl Kind {
    const ALL: [Self; 3] = [Self::Method, Self::Step, Self::Effect];

    /// Its label.
    pub fn name(self) -> &'static str {
        ["method", "step", "effect"][self as usize]
    }
}

/// How the code has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// It has succeeded.
    Ok,
    /// A method has returned an `Err`, which is an ordinary answer.
    Declined,
    /// It has panicked, timed out or exceeded a limit, or a step or an effect has returned an `Err`.
    Failed,
}

const OUTCOMES: [&str; 3] = ["ok", "declined", "failed"];

/// The code that is measured, and the key for which it runs.
#[derive(Clone, Copy)]
pub struct Subject<'a> {
    /// Whether it is a method, a step or an effect.
    pub kind: Kind,
    /// The entity or module.
    pub module: &'a str,
    /// Its name. That of a step begins with its workflow, as in `fulfil/charge`.
    pub name: &'a str,
    /// It is never a label.
    pub key: &'a [u8],
}

/// The measurement of code that has begun to run.
pub struct Measurement {
    waited: Duration,
    begun: Moment,
    span: Option<Box<Span>>,
}

impl Measurement {
    /// The code begins `now`, and was ready to run since `arrived`. Its span covers that wait.
    pub fn begin(arrived: Moment, now: Moment, mut span: Option<Box<Span>>) -> Self {
        let waited = now.saturating_sub(arrived);
        if let Some(span) = &mut span {
            span.begun = span.begun.saturating_sub(waited);
        }
        Self { waited, begun: now, span }
    }

    /// The cause of what the measured code does, given the cause of that code itself.
    pub fn inside(&self, cause: Cause) -> Cause {
        cause.inside(self.span.as_deref())
    }
}

#[derive(Default)]
struct Histogram {
    counts: [AtomicU64; BUCKETS],
    sum_micros: AtomicU64,
}

impl Histogram {
    fn add(&self, time: Duration) {
        let micros = time.as_micros() as u64;
        let bucket = BOUNDS_MICROS.iter().position(|bound| micros <= *bound).unwrap_or(BUCKETS - 1);
        self.counts[bucket].fetch_add(1, Relaxed);
        self.sum_micros.fetch_add(micros, Relaxed);
    }

    fn read(&self) -> Times {
        let counts = self.counts.each_ref().map(|count| count.load(Relaxed));
        Times { counts, sum_micros: self.sum_micros.load(Relaxed) }
    }
}

#[derive(Default)]
struct Series {
    outcomes: [AtomicU64; OUTCOMES.len()],
    waiting: Histogram,
    running: Histogram,
}

/// The values of a histogram.
#[derive(Clone, Copy, Default, PartialEq, Debug, Serialize, Deserialize)]
pub struct Times {
    /// For each bucket of [`BOUNDS_MICROS`].
    pub counts: [u64; BUCKETS],
    /// Of all values.
    pub sum_micros: u64,
}

/// What has been measured of one method, step or effect.
#[derive(Clone, Copy, Default, PartialEq, Debug, Serialize, Deserialize)]
pub struct Totals {
    /// For each [`Outcome`].
    pub outcomes: [u64; OUTCOMES.len()],
    /// Until it has begun.
    pub waiting: Times,
    /// From then to its end.
    pub running: Times,
}

/// A module, a kind and a name.
pub type Labels = (String, Kind, String);

/// The measurements of one node.
#[derive(Default)]
pub struct Activity {
    /// By module, kind and name.
    series: RwLock<BTreeMap<String, [BTreeMap<String, Series>; Kind::ALL.len()]>>,
    busy_keys: Mutex<BusyKeys>,
}

impl Activity {
    /// Counts code that has ended `now`. Returns its span, which the caller ends once the result is final.
    pub fn record(
        &self,
        subject: Subject<'_>,
        measurement: Measurement,
        outcome: Outcome,
        now: Moment,
    ) -> Option<Box<Span>> {
        let Measurement { waited, begun, span } = measurement;
        let ran = now.saturating_sub(begun);
        self.with_series(subject, |series| {
            series.outcomes[outcome as usize].fetch_add(1, Relaxed);
            series.waiting.add(waited);
            series.running.add(ran);
        });

        // The list is an estimate, so a worker rather leaves a call out than waits for another worker.
        if subject.kind == Kind::Method
            && !subject.key.is_empty()
            && let Ok(mut busy_keys) = self.busy_keys.try_lock()
        {
            busy_keys.count(subject.module, subject.key, now);
        }

        let mut span = span?;
        span.name = format!("{} {}", subject.module, subject.name);
        span.has_failed = outcome == Outcome::Failed;
        span.add_text("ringwork.kind", subject.kind.name());
        span.add_text("ringwork.key", String::from_utf8_lossy(subject.key));
        span.add_text("ringwork.outcome", OUTCOMES[outcome as usize]);
        span.attributes.push(("ringwork.wait_seconds", Attribute::Seconds(waited.as_secs_f64())));
        span.attributes.push(("ringwork.run_seconds", Attribute::Seconds(ran.as_secs_f64())));
        Some(span)
    }

    fn with_series(&self, Subject { kind, module, name, .. }: Subject<'_>, add: impl FnOnce(&Series)) {
        let all = self.series.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(series) = all.get(module).and_then(|kinds| kinds[kind as usize].get(name)) {
            return add(series);
        }
        drop(all);

        let mut all = self.series.write().unwrap_or_else(PoisonError::into_inner);
        let names = &mut all.entry(module.to_owned()).or_default()[kind as usize];
        let has_room = kind != Kind::Step || names.len() < STEP_NAMES_MAX || names.contains_key(name);
        add(names.entry(if has_room { name } else { OTHER_STEPS }.to_owned()).or_default());
    }

    /// Runs and measures one attempt of a step or an effect, within the trace of the present work.
    pub async fn attempt<T, E>(
        &self,
        subject: Subject<'_>,
        arrived: Moment,
        clock: &Clock,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let cause = trace::current();
        let measurement = Measurement::begin(arrived, clock.moment(), Span::below(&cause));
        let cause = measurement.inside(cause);
        let mut attempt = Attempt { activity: self, subject, clock, measurement: Some(measurement) };

        let result = cause.around(pin!(work)).await;
        attempt.end(if result.is_ok() { Outcome::Ok } else { Outcome::Failed });
        result
    }

    /// All that has been measured since the node has started.
    pub fn totals(&self) -> BTreeMap<Labels, Totals> {
        let mut totals = BTreeMap::new();
        for (module, kinds) in &*self.series.read().unwrap_or_else(PoisonError::into_inner) {
            for kind in Kind::ALL {
                for (name, series) in &kinds[kind as usize] {
                    let outcomes = series.outcomes.each_ref().map(|count| count.load(Relaxed));
                    let read =
                        Totals { outcomes, waiting: series.waiting.read(), running: series.running.read() };
                    totals.insert((module.clone(), kind, name.clone()), read);
                }
            }
        }
        totals
    }

    /// The keys with the most calls lately, the busiest one first.
    pub fn busy_keys(&self, now: Moment) -> Vec<BusyKey> {
        crate::locks::locked(&self.busy_keys).rates(now)
    }

    /// Adds the counters and the histograms.
    pub fn add_metrics(&self, metrics: &mut Metrics) {
        fn labels((module, kind, name): &Labels) -> [(&str, &str); 3] {
            [("module", module), ("kind", kind.name()), ("name", name)]
        }
        let totals = self.totals();

        let help = "Executions of authors' code by `module`, `kind` (`method`, `step` or `effect`), `name` and \
            `outcome` (`ok`, `declined` or `failed`).";
        let mut counters = metrics.counter("calls", help);
        for (of, totals) in &totals {
            for (outcome, count) in OUTCOMES.into_iter().zip(totals.outcomes) {
                counters.with(&[&labels(of)[..], &[("outcome", outcome)]].concat(), count);
            }
        }

        let bounds_seconds = BOUNDS_MICROS.map(|micros| micros as f64 / 1e6);
        let mut add_histogram = |name, help, times_of: fn(&Totals) -> Times| {
            let mut series = metrics.histogram(name, help);
            for (of, totals) in &totals {
                let Times { counts, sum_micros } = times_of(totals);
                series.with_buckets(&labels(of), &bounds_seconds, &counts, sum_micros as f64 / 1e6);
            }
        };
        let help =
            "How long methods, steps and effects have waited to begin, by `module`, `kind` and `name`.";
        add_histogram("call_wait_seconds", help, |totals| totals.waiting);
        let help = "How long they have run, without the commit of their results.";
        add_histogram("call_run_seconds", help, |totals| totals.running);
    }
}

/// An attempt that is under way. A panic counts as a failure. One that is only cancelled has no outcome.
struct Attempt<'a> {
    activity: &'a Activity,
    subject: Subject<'a>,
    clock: &'a Clock,
    measurement: Option<Measurement>,
}

impl Attempt<'_> {
    fn end(&mut self, outcome: Outcome) {
        let Some(measurement) = self.measurement.take() else { return };
        if let Some(span) = self.activity.record(self.subject, measurement, outcome, self.clock.moment()) {
            span.end();
        }
    }
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.end(Outcome::Failed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(activity: &Activity, kind: Kind, name: &str, outcome: Outcome) {
        let at_ms = Duration::from_millis;
        let subject = Subject { kind, module: "orders", name, key: b"17" };
        activity.record(subject, Measurement::begin(at_ms(1), at_ms(3), None), outcome, at_ms(33));
    }

    #[test]
    fn waiting_and_running_are_told_apart() {
        let activity = Activity::default();
        record(&activity, Kind::Method, "pay", Outcome::Declined);

        let text = Metrics::text_of(|metrics| activity.add_metrics(metrics));
        let text = text.replace(r#"module="orders",kind="method",name="pay""#, "");
        for line in [
            r#"ringwork_calls_total{,outcome="declined"} 1"#,
            r#"ringwork_calls_total{,outcome="failed"} 0"#,
            r#"ringwork_call_wait_seconds_sum{} 0.002"#,
            r#"ringwork_call_run_seconds_bucket{,le="0.025"} 0"#,
            r#"ringwork_call_run_seconds_bucket{,le="0.05"} 1"#,
            r#"ringwork_call_run_seconds_bucket{,le="+Inf"} 1"#,
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is not in {text}");
        }
    }

    #[test]
    fn the_names_of_steps_are_bounded() {
        let activity = Activity::default();
        for number in 0..3 * STEP_NAMES_MAX {
            record(&activity, Kind::Step, &format!("fulfil/mail-{number}"), Outcome::Ok);
        }

        let totals = activity.totals();
        let others = totals[&("orders".to_owned(), Kind::Step, OTHER_STEPS.to_owned())];
        assert_eq!((totals.len(), others.outcomes[0]), (STEP_NAMES_MAX + 1, 2 * STEP_NAMES_MAX as u64));
    }
}
