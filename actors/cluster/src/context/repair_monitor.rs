//! Settings and status of anti-entropy: what is compared, the age of the oldest comparison, what was repaired, and the
//! last problem. This module decides the names in metrics and in the admin API; only operators read them.

use prometheus::proto::MetricType::{COUNTER, GAUGE};
use ringwork_core::ids::Partition;
use ringwork_core::repair::exchange::{Ending, NotNow};
use ringwork_platform::locks::locked;
use ringwork_platform::metrics::Metrics;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

/// Settings of anti-entropy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RepairSettings {
    /// Whether hash trees are kept at all. Does not change while the node runs.
    pub enabled: bool,
    /// How often each pair of replicas is compared.
    pub interval: Duration,
    /// Comparisons of one service that this node starts at a time. With 0 it starts none and takes part in none, but
    /// keeps its hash trees up to date.
    pub exchanges: usize,
    /// Items that each comparison sends in a second.
    pub items_per_second: u64,
    /// How old hash trees may become before they are rebuilt from the items.
    pub rebuild_interval: Duration,
}

impl RepairSettings {
    /// Whether the replicas on this node are compared, by this node or by others.
    pub fn compares(&self) -> bool {
        self.enabled && self.exchanges > 0
    }
}

impl Default for RepairSettings {
    fn default() -> Self {
        Self {
            enabled: true,
            interval: Duration::from_secs(15),
            exchanges: 2,
            items_per_second: 5000,
            rebuild_interval: Duration::from_secs(7 * 24 * 3600),
        }
    }
}

/// Anti-entropy of one service on one node.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, schemars::JsonSchema)]
pub struct RepairLine {
    /// Pairs of replicas that this node compares. Other nodes compare the other pairs of its replicas.
    pub pairs: usize,
    /// Pairs that have not been found equal since the node's start.
    pub never_equal: usize,
    /// Comparisons under way.
    pub running: usize,
    /// Milliseconds since the pair that has waited longest was last found equal; `None` before the first comparison.
    pub oldest_ms: Option<u64>,
    /// Partitions of this node whose trees are up to date.
    pub trees_ready: usize,
    /// Partitions whose trees are being built.
    pub trees_building: usize,
    /// Partitions whose trees are waiting to be built.
    pub trees_in_doubt: usize,
    /// How often trees were built from the items.
    pub builds: u64,
    /// Builds that found that the previous trees did not match the items.
    pub corrected: u64,
    /// Comparisons that found both sides equal.
    pub equal: u64,
    /// Comparisons that found differences.
    pub differed: u64,
    /// Comparisons that did not finish.
    pub failed: u64,
    /// Items sent from this node that other nodes have merged.
    pub items_sent: u64,
    /// Items from other nodes that this node has merged.
    pub items_fetched: u64,
    /// The last problem, as text.
    pub last_problem: Option<String>,
}

/// The settings of anti-entropy on this node, and its status for each service.
#[derive(Debug)]
pub struct RepairMonitor {
    settings: Mutex<RepairSettings>,
    lines: Mutex<BTreeMap<&'static str, RepairLine>>,
}

impl RepairMonitor {
    /// An empty status.
    pub fn new(settings: RepairSettings) -> Self {
        Self { settings: Mutex::new(settings), lines: Mutex::default() }
    }

    /// The current settings.
    pub fn settings(&self) -> RepairSettings {
        *locked(&self.settings)
    }

    /// Changes the settings. They take effect at once, except for batches already sent.
    pub(crate) fn change(&self, change: impl FnOnce(&mut RepairSettings)) {
        change(&mut locked(&self.settings));
    }

    fn lines(&self) -> MutexGuard<'_, BTreeMap<&'static str, RepairLine>> {
        locked(&self.lines)
    }

    /// Replaces the current values of a service; the counters keep counting.
    pub(crate) fn show(&self, service: &'static str, now: RepairLine) {
        let mut lines = self.lines();
        let line = lines.entry(service).or_default();
        *line = RepairLine {
            builds: line.builds,
            corrected: line.corrected,
            equal: line.equal,
            differed: line.differed,
            failed: line.failed,
            items_sent: line.items_sent,
            items_fetched: line.items_fetched,
            last_problem: line.last_problem.take(),
            ..now
        };
    }

    /// Updates only the age of the oldest comparison.
    pub(crate) fn grow_older(&self, service: &'static str, oldest_ms: Option<u64>) {
        self.lines().entry(service).or_default().oldest_ms = oldest_ms;
    }

    pub(crate) fn built(&self, service: &'static str) {
        self.lines().entry(service).or_default().builds += 1;
    }

    pub(crate) fn corrected(&self, service: &'static str, partition: Partition) {
        tracing::warn!(service, %partition, "the hash trees did not match the items; they were rebuilt");
        self.lines().entry(service).or_default().corrected += 1;
    }

    pub(crate) fn problem(&self, service: &'static str, problem: String) {
        tracing::debug!(service, problem, "anti-entropy");
        self.lines().entry(service).or_default().last_problem = Some(problem);
    }

    /// Counts an exchange that has ended; `describe` turns the text of a problem into a sentence.
    pub(crate) fn ended(&self, service: &'static str, ending: &Ending, describe: impl Fn(&str) -> String) {
        let mut lines = self.lines();
        let line = lines.entry(service).or_default();

        let (repaired, problem) = match ending {
            Ending::Equal => {
                line.equal += 1;
                return;
            }
            // The second comparison decides.
            Ending::Unsettled(_) => return,
            Ending::Repaired { repaired, .. } => {
                line.differed += 1;
                (*repaired, None)
            }
            Ending::TreesDiffer => {
                line.differed += 1;
                (Default::default(), Some("the trees differ where the items do not".to_owned()))
            }
            // Replicas that cannot be compared after a start, during a change of members or under load are not a
            // problem.
            Ending::NotNow(_, NotNow::Disabled, repaired) => {
                line.failed += 1;
                (*repaired, Some(NotNow::Disabled.to_string()))
            }
            Ending::NotNow(_, _, repaired) => (*repaired, None),
            Ending::GaveUp { why, repaired, .. } => {
                line.failed += 1;
                (*repaired, Some(why.clone()))
            }
        };

        line.items_sent += repaired.sent;
        line.items_fetched += repaired.fetched;
        if let Some(problem) = problem {
            line.last_problem = Some(describe(&problem));
        }
    }

    /// All services, by name.
    pub fn snapshot(&self) -> BTreeMap<&'static str, RepairLine> {
        self.lines().clone()
    }

    /// The numbers as Prometheus text.
    pub fn prometheus(&self) -> String {
        Metrics::text_of(|metrics| self.add_metrics(metrics))
    }

    /// Adds the metrics of anti-entropy.
    #[doc(hidden)]
    pub fn add_metrics(&self, metrics: &mut Metrics) {
        let lines = self.snapshot();
        let mut write = |name: &str, kind, help: &str, of: &dyn Fn(&RepairLine) -> u64| {
            let mut series = metrics.add(format!("ringwork_repair_{name}"), help, kind);
            lines.iter().for_each(|(service, line)| series.with(&[("service", service)], of(line)));
        };

        write("pairs", GAUGE, "Pairs of replicas that this node compares.", &|line| line.pairs as u64);
        write("pairs_never_equal", GAUGE, "Pairs not found equal since the start.", &|line| {
            line.never_equal as u64
        });
        write("running", GAUGE, "Comparisons of replicas under way.", &|line| line.running as u64);
        write(
            "oldest_milliseconds",
            GAUGE,
            "Age of the oldest comparison that found a pair equal.",
            &|line| line.oldest_ms.unwrap_or(0),
        );
        write("trees_ready", GAUGE, "Partitions with current hash trees.", &|line| line.trees_ready as u64);
        write("trees_in_doubt", GAUGE, "Partitions that need new hash trees.", &|line| {
            (line.trees_in_doubt + line.trees_building) as u64
        });

        write("builds_total", COUNTER, "Builds of hash trees from stored items.", &|line| line.builds);
        write("corrected_total", COUNTER, "Builds that found the old hash trees wrong.", &|line| {
            line.corrected
        });
        write("equal_total", COUNTER, "Comparisons that found both sides equal.", &|line| line.equal);
        write("differed_total", COUNTER, "Comparisons that found differences.", &|line| line.differed);
        write("failed_total", COUNTER, "Anti-entropy comparisons that were aborted.", &|line| line.failed);
        write("items_sent_total", COUNTER, "Items repaired on other replicas.", &|line| line.items_sent);
        write("items_fetched_total", COUNTER, "Items fetched from other replicas.", &|line| {
            line.items_fetched
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwork_core::repair::exchange::{Repaired, Side};

    #[test]
    fn what_is_counted_stays_when_what_is_seen_changes() {
        let progress = RepairMonitor::new(RepairSettings::default());
        let describe = |problem: &str| format!("group 1: {problem}");
        let repaired = Repaired { sent: 3, fetched: 2 };
        progress.ended("chat", &Ending::Equal, describe);
        progress.ended("chat", &Ending::Repaired { repaired, more: false }, describe);
        progress.ended("chat", &Ending::NotNow(Side::Theirs, NotNow::Busy, repaired), describe);
        let why = "planted".to_owned();
        progress.ended("chat", &Ending::GaveUp { side: Side::Theirs, why, repaired }, describe);
        progress.show("chat", RepairLine { pairs: 9, oldest_ms: Some(70), ..RepairLine::default() });
        progress.grow_older("chat", Some(570));
        assert_eq!(progress.snapshot()["chat"].oldest_ms, Some(570));
        progress.grow_older("chat", Some(70));
        let line = progress.snapshot()["chat"].clone();
        assert_eq!((line.pairs, line.equal, line.differed, line.failed), (9, 1, 1, 1));
        assert_eq!((line.items_sent, line.items_fetched), (9, 6));
        assert_eq!(line.last_problem.as_deref(), Some("group 1: planted"));
        let text = progress.prometheus();
        for line in [
            "ringwork_repair_pairs{service=\"chat\"} 9",
            "ringwork_repair_oldest_milliseconds{service=\"chat\"} 70",
            "ringwork_repair_items_sent_total{service=\"chat\"} 9",
            "ringwork_repair_failed_total{service=\"chat\"} 1",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is not in\n{text}");
        }
    }
}
