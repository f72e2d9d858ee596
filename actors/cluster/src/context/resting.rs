//! Vnodes that do not run because they panicked or failed to start, with the time of their next start. Operators and
//! tests read it. This module decides nothing; the vnode masters update it.

use ringwork_core::ids::Partition;
use ringwork_platform::locks::locked;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

/// The vnodes that wait for a restart after a failure, each with the time of that restart.
#[derive(Default)]
pub struct Resting {
    vnodes: Mutex<BTreeMap<(&'static str, Partition), Duration>>,
    /// Why vnodes could not be opened at their last start.
    failed_starts: Mutex<BTreeMap<(&'static str, Partition), String>>,
}

impl Resting {
    fn table(&self) -> MutexGuard<'_, BTreeMap<(&'static str, Partition), Duration>> {
        locked(&self.vnodes)
    }

    pub(crate) fn note_failed_start(&self, service: &'static str, partition: Partition, why: String) {
        locked(&self.failed_starts).insert((service, partition), why);
    }

    /// A service with a vnode that cannot be started, and the reason.
    pub(crate) fn failed_start(&self) -> Option<(&'static str, String)> {
        locked(&self.failed_starts).first_key_value().map(|((service, _), why)| (*service, why.clone()))
    }

    /// Records that a vnode has ended and is started again at this moment of the node's clock.
    pub(crate) fn rests(&self, service: &'static str, partition: Partition, until: Duration) {
        self.table().insert((service, partition), until);
    }

    /// Removes a vnode from the list: it runs, or is held back while its data generation changes, or is no longer
    /// needed here.
    pub(crate) fn is_over(&self, service: &'static str, partition: Partition) {
        self.table().remove(&(service, partition));
        locked(&self.failed_starts).remove(&(service, partition));
    }

    /// Vnodes that do not run, by service and partition, with the moment of the node's clock at which each is started
    /// again.
    pub fn all(&self) -> Vec<(&'static str, Partition, Duration)> {
        self.table().iter().map(|((service, partition), until)| (*service, *partition, *until)).collect()
    }
}
