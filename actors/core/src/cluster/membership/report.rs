//! A node's report about itself: the state that it has seen, its services, and its hinted partitions. Only that node
//! writes it, and each report replaces the one before.

use crate::ids::{Boot, Partition};
use crate::limits::SERVICE_NAME_BYTES_MAX;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Limit for the services in one report.
pub const SERVICES_MAX: usize = 64;

/// What a node publishes about its own state.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Report {
    /// The boot number of the node when it wrote the report.
    pub boot: Boot,
    /// The number of the report within that run.
    pub sequence: u64,
    /// The stamp ([`super::ClusterState::stamp`]) of the latest state that the node has seen and in which all its
    /// replicas are complete. While some are incomplete it is [`Self::catching_up`] of the stamp.
    pub seen: u64,
    /// Its services that are up.
    pub services: BTreeSet<String>,
    /// Partitions of which it has data without being the holder.
    pub strays: BTreeSet<Partition>,
}

impl Report {
    /// The value of `seen` for a member that has seen the state with this stamp, but has incomplete partitions. It
    /// differs from the stamp, so a plain comparison does not match.
    pub const fn catching_up(stamp: u64) -> u64 {
        !stamp
    }

    /// A placeholder for `seen` that makes a new report due. It is never sent.
    pub const UNSAID: u64 = u64::MAX;

    /// An empty report for this boot number.
    pub fn first(boot: Boot) -> Self {
        Self { boot, sequence: 0, seen: 0, services: BTreeSet::new(), strays: BTreeSet::new() }
    }

    /// Whether its contents are possible in a ring with this number of partitions.
    pub fn is_sound(&self, partitions: usize) -> bool {
        let names = self.services.iter().all(|name| name.len() <= SERVICE_NAME_BYTES_MAX);
        let known = self.strays.last().is_none_or(|last| usize::from(last.0) < partitions);
        self.services.len() <= SERVICES_MAX && names && known
    }

    /// Keeps the later report. Returns whether this one was replaced.
    pub fn merge(&mut self, other: &Self) -> bool {
        // A node writes only one report with a given number; the other fields are compared only to keep the order
        // total.
        let grows = other > self;
        if grows {
            *self = other.clone();
        }
        grows
    }
}
