//! Collects the values for one request for metrics. The `prometheus` crate writes them.

use prometheus::TextEncoder;
use prometheus::proto::{Bucket, Counter, Gauge, Histogram, LabelPair, Metric, MetricFamily, MetricType};

/// Metrics with their present values.
#[derive(Default)]
pub struct Metrics(Vec<MetricFamily>);

/// One metric, which has a value for each combination of labels.
pub struct Series<'a>(&'a mut MetricFamily);

impl Metrics {
    /// The text that `add` gives alone.
    pub fn text_of(add: impl FnOnce(&mut Self)) -> String {
        let mut metrics = Self::default();
        add(&mut metrics);
        metrics.text()
    }

    /// Adds a metric that only rises. It is named `ringwork_NAME_total`.
    pub fn counter(&mut self, name: &str, help: &str) -> Series<'_> {
        self.add(format!("ringwork_{name}_total"), help, MetricType::COUNTER)
    }

    /// Adds a metric that rises and falls. It is named `ringwork_NAME`.
    pub fn gauge(&mut self, name: &str, help: &str) -> Series<'_> {
        self.add(format!("ringwork_{name}"), help, MetricType::GAUGE)
    }

    /// Adds a histogram. It is named `ringwork_NAME`, and gets its values from [`Series::with_buckets`].
    pub fn histogram(&mut self, name: &str, help: &str) -> Series<'_> {
        self.add(format!("ringwork_{name}"), help, MetricType::HISTOGRAM)
    }

    /// Adds a metric with its whole name.
    pub fn add(&mut self, name: String, help: &str, kind: MetricType) -> Series<'_> {
        let mut family = MetricFamily::default();
        family.set_name(name);
        family.set_help(help.trim().to_owned());
        family.set_field_type(kind);

        let at = self.0.len();
        self.0.push(family);
        Series(&mut self.0[at])
    }

    /// Adds metrics that the library has collected.
    pub fn extend(&mut self, families: Vec<MetricFamily>) {
        self.0.extend(families);
    }

    /// The name, type and description of each metric, also of those that have no value now.
    pub fn described(&self) -> impl Iterator<Item = (&str, String, &str)> {
        let kind = |family: &MetricFamily| format!("{:?}", family.get_field_type()).to_lowercase();
        self.0.iter().map(move |family| (family.name(), kind(family), family.help()))
    }

    /// The text format of Prometheus.
    pub fn text(mut self) -> String {
        self.0.retain(|family| !family.get_metric().is_empty());
        // Only a metric without a name or a value is an error.
        TextEncoder::new().encode_to_string(&self.0).unwrap_or_default()
    }
}

impl Series<'_> {
    /// Sets the only value.
    pub fn set(mut self, value: impl Value) {
        self.with(&[], value);
    }

    /// Adds the value for some labels.
    pub fn with(&mut self, labels: &[(&str, &str)], value: impl Value) {
        let mut metric = labelled(labels);
        if self.0.get_field_type() == MetricType::COUNTER {
            let mut counter = Counter::default();
            counter.set_value(value.float());
            metric.set_counter(counter);
        } else {
            let mut gauge = Gauge::default();
            gauge.set_value(value.float());
            metric.set_gauge(gauge);
        }
        self.0.mut_metric().push(metric);
    }

    /// Adds the histogram for some labels. `counts` has the values up to each bound, and then those above the last.
    pub fn with_buckets(&mut self, labels: &[(&str, &str)], bounds: &[f64], counts: &[u64], sum: f64) {
        debug_assert_eq!(counts.len(), bounds.len() + 1);
        let mut cumulative_count = 0;
        let bucket = |(bound, count): (&f64, &u64)| {
            cumulative_count += count;
            let mut bucket = Bucket::default();
            bucket.set_upper_bound(*bound);
            bucket.set_cumulative_count(cumulative_count);
            bucket
        };

        let mut histogram = Histogram::default();
        histogram.set_bucket(bounds.iter().zip(counts).map(bucket).collect());
        histogram.set_sample_count(counts.iter().sum());
        histogram.set_sample_sum(sum);

        let mut metric = labelled(labels);
        metric.set_histogram(histogram);
        self.0.mut_metric().push(metric);
    }
}

fn labelled(labels: &[(&str, &str)]) -> Metric {
    let label = |(name, value): &(&str, &str)| {
        let mut label = LabelPair::default();
        label.set_name((*name).to_owned());
        label.set_value((*value).to_owned());
        label
    };
    let mut metric = Metric::default();
    metric.set_label(labels.iter().map(label).collect());
    metric
}

/// A number for a metric.
pub trait Value {
    /// Its nearest float.
    fn float(self) -> f64;
}

macro_rules! values {
    ($($number:ty),+) => {$(
        impl Value for $number {
            fn float(self) -> f64 {
                self as f64
            }
        }
    )+};
}

values!(u64, usize, i64, f64);

impl Value for bool {
    fn float(self) -> f64 {
        f64::from(self)
    }
}
