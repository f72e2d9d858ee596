//! What the threads of one node share about its groups.

use crate::call::api::method::Kind;
use crate::call::routing::caller::Caller;
use crate::call::wire::protocol::{Creation, Lags, Progress};
use crate::group::notices::{Concern, Notices};
use crate::store::disk::{GroupId, OWN_ROUNDS, Table, progress_key};
use crate::store::rows::Address;
use ringwork_core::cluster::membership::TargetKey;
use ringwork_core::ids::NodeId;
use ringwork_core::internal::Draw;
use ringwork_core::module::store::Write;
use ringwork_core::wire::WireError;
use ringwork_platform::locks::locked;
use ringwork_platform::time::Moment;
use ringwork_runtime::node::NodeCore;
use ringwork_store::WhenSynced;
use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

/// Makes a shared value for one thread.
pub(crate) type MakeShared = Box<dyn Fn() -> Rc<dyn Any> + Send + Sync>;

/// How the groups of one thread are doing.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Summary {
    /// The target that `misplaced` is about.
    pub(crate) target: Option<TargetKey>,
    /// The number of voters that it is about.
    pub(crate) copies: usize,
    pub(crate) replicas: usize,
    pub(crate) led: usize,
    /// Those of the led ones in which a majority can be reached.
    pub(crate) working: usize,
    /// Those of the led ones that another node could lead.
    pub(crate) passable: usize,
    pub(crate) misplaced: usize,
    pub(crate) without_leader: usize,
    pub(crate) without_majority: usize,
    /// They lack a voter, and cannot lose another one.
    pub(crate) at_risk: usize,
    /// They work, and their replicas here do not have all committed entries yet.
    pub(crate) catching_up: usize,
    /// They have no leader now, or cannot lose another voter.
    pub(crate) without_spare: usize,
    /// Their rows here are damaged.
    pub(crate) damaged: usize,
    /// The program lacks entities of the cluster, and the replicas here have no keys of them.
    pub(crate) has_no_lacked_keys: bool,
    /// In the groups that it leads.
    pub(crate) stuck_runs: usize,
    pub(crate) lags: Lags,
    /// Those of the led ones that refuse calls until a restore has ended.
    pub(crate) restoring: usize,
}

/// Detects that a disk was rolled back: see [`Progress`].
#[derive(Default)]
pub(crate) struct RollbackDetector {
    pub(crate) own: Progress,
    /// The rounds that were begun, synced or not.
    pub(crate) submitted: u64,
    /// The rounds of other disks. Former disks stay, because an old copy can be put back twice.
    pub(crate) heard: BTreeMap<u64, u64>,
    unstored: BTreeSet<u64>,
    /// The members that have said what they have heard of this node. Only they take part in its groups.
    pub(crate) greeted: BTreeSet<NodeId>,
    /// All members have been asked, or have been waited for long enough.
    pub(crate) may_vote: bool,
    /// The data directory is a copy, and not every member has said yet that it is not old. It is waited for without a
    /// limit, because the one that is missing may be the only other node with an entry that the copy lacks.
    pub(crate) is_unconfirmed_copy: bool,
    /// The node has lost data and knows of no groups, so it cannot tell whether they were ever created.
    pub(crate) may_have_forgotten: bool,
}

impl RollbackDetector {
    pub(crate) fn trusts(&self, node: NodeId) -> bool {
        self.may_vote && self.greeted.contains(&node)
    }

    pub(crate) fn store_again(&mut self) {
        self.unstored.extend(self.heard.keys());
    }

    pub(crate) fn hear(&mut self, progress: Progress) {
        let known = self.heard.entry(progress.disk).or_default();
        if *known < progress.rounds {
            *known = progress.rounds;
            self.unstored.insert(progress.disk);
        }
    }
}

/// The rows of the groups that this node led when a backup began.
#[derive(Default)]
pub(crate) struct Snapshot {
    pub(crate) rows: BTreeMap<GroupId, Table>,
    pub(crate) used_at: Moment,
}

pub(crate) struct NodeState {
    pub(crate) node: Arc<NodeCore>,
    pub(crate) caller: Arc<Caller>,
    pub(crate) entities: BTreeMap<&'static str, Kind>,
    /// For groups that this node has led: the entities with stored keys that it lacks, and when they were seen.
    pub(crate) strangers: Mutex<BTreeMap<GroupId, (BTreeSet<String>, Moment)>>,
    /// The last call that has failed because of the state of its key: the key, why, and when.
    pub(crate) unusable: Mutex<Option<(Address, String, Moment)>>,
    /// Why the last step of the build of an index has failed, and when.
    pub(crate) stuck_build: Mutex<Option<(String, Moment)>>,
    pub(crate) notices: Mutex<Notices>,
    /// When any group of this node may make its next step of a migration.
    pub(crate) migration_step_at: Mutex<Moment>,
    pub(crate) shared: Vec<MakeShared>,
    /// With the keyspace of the logs.
    pub(crate) creation: OnceLock<(Creation, Table)>,
    pub(crate) detector: Mutex<RollbackDetector>,
    /// Held while a round is submitted, so that rounds are stored in the order of their numbers.
    pub(crate) submitting: Mutex<()>,
    pub(crate) summaries: Mutex<Vec<Summary>>,
    pub(crate) snapshots: Mutex<BTreeMap<u64, Snapshot>>,
    pub(crate) draw: Mutex<Draw>,
    pub(crate) counters: Counters,
    /// How long ended runs are kept.
    pub(crate) history_keep: Duration,
    pub(crate) scrub_interval: Duration,
    pub(crate) scrub_bytes_per_second: u64,
    /// When each replica here has last applied the entry of a comparison.
    pub(crate) compared_at: Mutex<BTreeMap<GroupId, Moment>>,
    /// The groups whose last comparison from here has found differences, and no majority.
    pub(crate) differing: Mutex<BTreeSet<GroupId>>,
    /// Held while a checksum is computed.
    pub(crate) checksums: tokio::sync::Semaphore,
}

#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) calls: AtomicU64,
    pub(crate) failures: AtomicU64,
    pub(crate) leaderships: AtomicU64,
    pub(crate) messages: AtomicU64,
    pub(crate) replaced: AtomicU64,
    pub(crate) migration_steps: AtomicU64,
    pub(crate) runs_ended: AtomicU64,
    pub(crate) run_failures: AtomicU64,
}

impl NodeState {
    pub(crate) fn notice(&self, concern: Concern, address: &Address, why: impl ToString) {
        locked(&self.notices).add(concern, address, why.to_string(), self.node.clock.moment());
    }

    pub(crate) fn random(&self) -> u64 {
        locked(&self.draw).bits()
    }

    pub(crate) fn set_creation(&self, creation: Creation, logs: Table) {
        self.caller.note_creation(creation.voters.len());
        let _ = self.creation.set((creation, logs));
    }

    /// See [`RollbackDetector::may_have_forgotten`].
    pub(crate) fn may_have_forgotten(&self) -> bool {
        locked(&self.detector).may_have_forgotten
    }

    /// The number of voters that a group should have. It is never lowered.
    pub(crate) fn copies(&self) -> usize {
        let recorded = self.node.record().current().copies.map(|copies| copies.written);
        let created = self.creation.get().map(|(creation, _)| creation.copies);
        recorded.max(created).unwrap_or(self.node.quorum.n_val)
    }

    pub(crate) fn disk(&self) -> u64 {
        locked(&self.detector).own.disk
    }

    pub(crate) fn total(&self, figure: fn(&Summary) -> usize) -> usize {
        locked(&self.summaries).iter().map(figure).sum()
    }

    /// Stores a round. If the store fails, the node ends, and neither function is called.
    pub(crate) fn submit(
        self: &Arc<Self>,
        logs: &Table,
        mut writes: Vec<Write>,
        when_written: impl FnOnce() + Send + 'static,
        when_synced: Option<WhenSynced>,
    ) -> Result<(), WireError> {
        let sync = when_synced.is_some();
        let _in_order = locked(&self.submitting);
        let mut detector = locked(&self.detector);
        for disk in std::mem::take(&mut detector.unstored) {
            writes.push(logs.put(progress_key(disk), &detector.heard[&disk])?);
        }
        detector.submitted += u64::from(sync);
        let rounds = detector.submitted;
        if sync {
            writes.push(logs.put(OWN_ROUNDS.into(), &rounds)?);
        }
        drop(detector);

        let local = self.clone();
        let when_synced = when_synced.map(|done| -> WhenSynced {
            Box::new(move || {
                let mut detector = locked(&local.detector);
                detector.own.rounds = detector.own.rounds.max(rounds);
                drop(detector);
                done();
            })
        });
        self.node.storage.submit_staged(writes, when_written, when_synced);
        Ok(())
    }
}
