//! A value that a module adds to `GET /metrics`.

use prometheus::proto::MetricType;
use ringwork_platform::metrics::Metrics;

/// A value that is sampled on each request for metrics.
pub struct Metric {
    name: String,
    help: String,
    kind: MetricType,
    read: Box<dyn Fn() -> f64 + Send + Sync>,
}

impl Metric {
    /// A value that rises and falls.
    pub fn gauge(
        name: impl Into<String>,
        help: impl Into<String>,
        read: impl Fn() -> f64 + Send + Sync + 'static,
    ) -> Self {
        Self { name: name.into(), help: help.into(), kind: MetricType::GAUGE, read: Box::new(read) }
    }

    /// A value that only rises. Its name ends with `_total`.
    pub fn counter(
        name: impl Into<String>,
        help: impl Into<String>,
        read: impl Fn() -> f64 + Send + Sync + 'static,
    ) -> Self {
        Self { kind: MetricType::COUNTER, ..Self::gauge(name, help, read) }
    }

    /// The name that the module gave to the metric.
    #[doc(hidden)]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether the name has only ASCII letters, digits and underscores, and begins with a letter or an underscore.
    #[doc(hidden)]
    pub fn has_valid_name(&self) -> bool {
        let first = self.name.bytes().next();
        first.is_some_and(|first| !first.is_ascii_digit())
            && self.name.bytes().all(|letter| letter.is_ascii_alphanumeric() || letter == b'_')
    }

    /// Samples the value now and adds it to `metrics`.
    #[doc(hidden)]
    pub fn add_to(&self, metrics: &mut Metrics) {
        metrics.add(self.name.clone(), &self.help, self.kind).set((self.read)());
    }
}
