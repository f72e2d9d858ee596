//! The jobs that are due and wait for a place, for operators. Those who look for due jobs count them.

use crate::context::node_core::NodeCore;
use ringwork_core::internal::quarantine::shown_key;
use ringwork_platform::locks::locked;
use ringwork_platform::time::Moment;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

/// A count that is not renewed for so long is of a partition or a group that has moved.
const COUNTS_FOR: Duration = Duration::from_secs(30);

/// The due jobs of a module on one node.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize, schemars::JsonSchema)]
#[non_exhaustive]
pub struct Backlog {
    /// The module or entity with the oldest job.
    pub module: String,
    /// The key that has started that job.
    pub key: String,
    /// For how long it has been due.
    pub oldest_age_ms: u64,
    /// The number of jobs.
    pub jobs: u64,
}

impl Backlog {
    /// Counts a job that has been due for this time.
    pub fn add(&mut self, module: &str, key: &[u8], age_ms: u64) {
        if self.jobs == 0 || age_ms > self.oldest_age_ms {
            (self.module, self.key, self.oldest_age_ms) = (module.to_owned(), shown_key(key), age_ms);
        }
        self.jobs += 1;
    }
}

/// By service, and by partition or group.
type Counts = BTreeMap<(&'static str, u16), (Backlog, Moment)>;

#[derive(Default)]
pub(crate) struct Backlogs(Mutex<Counts>);

impl NodeCore {
    /// Replaces the count of a partition or a group.
    #[doc(hidden)]
    pub fn note_backlog(&self, service: &'static str, partition: u16, backlog: Backlog) {
        let mut counts = locked(&self.modules.backlogs.0);
        if backlog.jobs == 0 {
            counts.remove(&(service, partition));
        } else {
            counts.insert((service, partition), (backlog, self.clock.moment()));
        }
    }

    /// One for each module with jobs that wait, and one for all entities.
    #[doc(hidden)]
    pub fn backlogs(&self) -> Vec<Backlog> {
        let now = self.clock.moment();
        let mut counts = locked(&self.modules.backlogs.0);
        counts.retain(|_, (_, counted_at)| now < *counted_at + COUNTS_FOR);

        let mut sums = BTreeMap::<_, Backlog>::new();
        for ((service, _), (backlog, _)) in counts.iter() {
            let sum = sums.entry(service).or_default();
            let oldest = if backlog.oldest_age_ms >= sum.oldest_age_ms { backlog } else { &*sum };
            *sum = Backlog { jobs: sum.jobs + backlog.jobs, ..oldest.clone() };
        }
        sums.into_values().collect()
    }
}
