//! What vnodes, jobs and anti-entropy share with the links to other clusters. This module decides whether this node may
//! run a job. The crate `ringwork-replication` does the rest.

use crate::context::node_core::NodeCore;
use ringwork_core::cluster::metadata::Metadata;
use ringwork_core::ids::{ClusterId, Partition};
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::replication::directory::{Directory, FeedId};
use ringwork_core::wire::Wire;
use ringwork_platform::locks::locked;
use ringwork_platform::time::Moment;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

/// How long a node that starts waits to hear whether another cluster has taken its jobs.
const FIRST_CONTACT_WITHIN: Duration = Duration::from_secs(10);

/// Orders events within one run of a node. 0 is before all of them.
pub type Ticket = u64;

/// The number of keys that a feed has marked. It also identifies one run of the feed, and ends with that.
pub type MarkCount = Weak<AtomicUsize>;

/// The state for one module.
#[derive(Default)]
pub struct ModuleLinks {
    /// Somebody waits for a comparison of replicas that has begun after this.
    pub repair_wanted: Ticket,
    /// The value of `repair_wanted` when the last finished comparison of each partition began.
    pub repaired: BTreeMap<Partition, Ticket>,
    /// Jobs wait until this time. The first reply of another cluster ends that.
    pub jobs_wait_until: Option<Moment>,
    /// When each target has last said whether it has taken the module over.
    pub contacts: BTreeMap<ClusterId, Moment>,
    /// Each attempt of a job holds a reference, from its claim until its result is written.
    attempts: Arc<()>,
}

impl ModuleLinks {
    /// Whether a job of the module is running on this node.
    pub fn has_attempts(&self) -> bool {
        Arc::strong_count(&self.attempts) > 1
    }
}

/// A node may lack writes that it has sent over links.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct OldData {
    /// Whether it has started on a copy or on an empty disk, and not found damage.
    pub is_copy: bool,
    /// When the node found that out, by its wall clock.
    pub found_ms: u64,
}

impl Wire for OldData {}

#[derive(Default)]
struct State {
    /// Set until it is known whether other members have those writes.
    old_data: Option<OldData>,
    /// The modules into which a backup was merged.
    restored: BTreeSet<String>,
    directory: Arc<Directory>,
    directory_of: Weak<Metadata>,
    modules: BTreeMap<&'static str, ModuleLinks>,
    marks: BTreeMap<(FeedId, Partition), MarkCount>,
}

/// The state of links that the parts of one node share.
#[derive(Default)]
pub struct Links(Mutex<State>);

impl Links {
    fn state(&self) -> MutexGuard<'_, State> {
        locked(&self.0)
    }

    /// Calls `with` on the state of a module. It holds the lock of all modules meanwhile.
    pub fn of<T>(&self, module: &'static str, with: impl FnOnce(&mut ModuleLinks) -> T) -> T {
        with(self.state().modules.entry(module).or_default())
    }

    /// Set while this node may lack writes that it has sent, until it is known whether other members have them.
    pub fn old_data(&self) -> Option<OldData> {
        self.state().old_data
    }

    pub(crate) fn set_old_data(&self, old_data: Option<OldData>) {
        self.state().old_data = old_data;
    }

    pub(crate) fn note_restore(&self, module: &str) {
        self.state().restored.insert(module.to_owned());
    }

    /// Whether a backup was merged into the module through this node since the last call.
    pub fn take_was_restored(&self, module: &str) -> bool {
        self.state().restored.remove(module)
    }

    pub(crate) fn show_marks(&self, feed: FeedId, group: Partition, count: MarkCount) {
        self.state().marks.insert((feed, group), count);
    }

    /// The keys that the running vnodes have marked for a link and module.
    pub fn marked_keys(&self, feed: FeedId) -> usize {
        let marks = &mut self.state().marks;
        marks.retain(|_, count| count.strong_count() > 0);

        let counts =
            marks.iter().filter(|((its, _), _)| *its == feed).filter_map(|(_, count)| count.upgrade());
        counts.map(|count| count.load(Ordering::Relaxed)).sum()
    }
}

impl NodeCore {
    /// A ticket after all earlier ones.
    pub fn ticket(&self) -> Ticket {
        self.next_request().0
    }

    /// The entries about replication in the current metadata.
    pub fn link_directory(&self) -> Arc<Directory> {
        let mut state = self.modules.links.state();
        let metadata = self.metadata.current();
        if state.directory_of.as_ptr() != Arc::as_ptr(&metadata) {
            state.directory = Arc::new(Directory::of(&metadata));
            state.directory_of = Arc::downgrade(&metadata);
        }
        state.directory.clone()
    }

    /// Allows an attempt of a job, unless another cluster may run it. The attempt counts as running while the result
    /// is held.
    pub(crate) fn begin_attempt(&self, module: &'static str) -> Option<Arc<()>> {
        // The data of a restored job may not have arrived yet.
        if self.metadata.restore().is_closed() {
            return None;
        }

        // Counted first. Whoever then sees a new job owner and no attempt knows that none will begin.
        let now = self.clock.moment();
        let (attempt, wait_until) = self.modules.links.of(module, |links| {
            (links.attempts.clone(), *links.jobs_wait_until.get_or_insert(now + FIRST_CONTACT_WITHIN))
        });

        let directory = self.link_directory();
        let is_ours = directory.duties.get(module).is_none_or(|owner| {
            let is_informed =
                self.metadata.is_confirmed() && (now >= wait_until || !directory.replicates(module));
            owner.is_with(self.ring.load().state().cluster()) && is_informed
        });
        (is_ours && directory.unreadable.is_none() || planted(Mutant::RunJobsEverywhere)).then_some(attempt)
    }
}
