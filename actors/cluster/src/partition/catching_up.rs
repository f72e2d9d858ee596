//! Replicas that may lack writes because a node or a link has failed. A coordinator acknowledges a write before the
//! last replica has it. Only the coordinator would send it again, and not for long. So after each failure all replicas
//! are compared at once, see [`crate::repair`]. This module records which have not been compared yet.
//!
//! These replicas still count as complete. A read asks a quorum and so finds the write, and it must not depend on a
//! comparison. Listings that ask for it get their pages from a majority meanwhile, or wait.

use crate::partition::service_core::ServiceCore;
use ringwork_core::ids::Partition;
use ringwork_core::module::vnode::Vnode;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

/// The replicas of a service that have not been compared since the last failure of a node.
#[derive(Default)]
pub struct CatchingUp {
    /// The number of node failures that the comparisons have begun for.
    pub(crate) failures: u64,
    /// The partitions that have not been compared since.
    pub(crate) partitions: BTreeSet<Partition>,
}

impl<V: Vnode> ServiceCore<V> {
    /// Whether the replica of this partition waits for its comparison after the failure of a node.
    pub(crate) fn is_catching_up(&self, partition: Partition) -> bool {
        let known = self.catching_up.load();
        // This is cleared after the failure is counted, so it has to be read first.
        let misses_copies = self.node.completeness.misses_copies.load(Ordering::SeqCst);
        let failures = self.node.completeness.failures.load(Ordering::SeqCst);

        (misses_copies || known.failures != failures || known.partitions.contains(&partition))
            && self.node.repair.settings().compares()
            && self.node.ring.load().state().was_ever_shared()
    }
}
