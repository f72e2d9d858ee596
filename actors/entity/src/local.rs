//! What the threads of one node share about its groups.

use crate::caller::{Caller, locked};
use crate::disk::{GroupId, OWN_ROUNDS, Table, progress_key};
use crate::method::Method;
use crate::protocol::{Creation, Progress};
use ringwork_core::cluster::membership::TargetKey;
use ringwork_core::ids::NodeId;
use ringwork_core::module::store::Write;
use ringwork_core::module::testing::Draw;
use ringwork_core::wire::WireError;
use ringwork_runtime::node::NodeCore;
use ringwork_runtime::platform::time::Moment;
use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, OnceLock};

/// Makes a shared value for one thread.
pub(crate) type MakeShared = Box<dyn Fn() -> Rc<dyn Any> + Send + Sync>;

/// How the groups of one thread are doing.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Summary {
    /// The target that `misplaced` is about.
    pub(crate) target: Option<TargetKey>,
    pub(crate) replicas: usize,
    pub(crate) led: usize,
    /// Those of the led ones that another node could lead.
    pub(crate) passable: usize,
    pub(crate) misplaced: usize,
    pub(crate) without_leader: usize,
    pub(crate) without_majority: usize,
    /// They lack a voter, and cannot lose another one.
    pub(crate) at_risk: usize,
}

/// What shows that a disk was rolled back: see [`Progress`].
#[derive(Default)]
pub(crate) struct Witness {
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
}

impl Witness {
    pub(crate) fn trusts(&self, node: NodeId) -> bool {
        self.may_vote && self.greeted.contains(&node)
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

pub(crate) struct Local {
    pub(crate) node: Arc<NodeCore>,
    pub(crate) caller: Arc<Caller>,
    pub(crate) entities: BTreeMap<&'static str, &'static [Method]>,
    pub(crate) shared: Vec<MakeShared>,
    /// With the keyspace of the logs.
    pub(crate) creation: OnceLock<(Creation, Table)>,
    pub(crate) witness: Mutex<Witness>,
    /// Held while a round is submitted, so that rounds are stored in the order of their numbers.
    pub(crate) submitting: Mutex<()>,
    pub(crate) summaries: Mutex<Vec<Summary>>,
    pub(crate) snapshots: Mutex<BTreeMap<u64, Snapshot>>,
    pub(crate) draw: Mutex<Draw>,
    pub(crate) counters: Counters,
}

#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) calls: AtomicU64,
    pub(crate) failures: AtomicU64,
    pub(crate) leaderships: AtomicU64,
    pub(crate) messages: AtomicU64,
}

impl Local {
    pub(crate) fn random(&self) -> u64 {
        locked(&self.draw).bits()
    }

    pub(crate) fn disk(&self) -> u64 {
        locked(&self.witness).own.disk
    }

    pub(crate) fn total(&self, figure: fn(&Summary) -> usize) -> usize {
        locked(&self.summaries).iter().map(figure).sum()
    }

    /// Stores a round. If the store fails, the node ends, and `done` is never called.
    pub(crate) fn submit(
        self: &Arc<Self>,
        logs: &Table,
        mut writes: Vec<Write>,
        sync: bool,
        done: impl FnOnce() + Send + 'static,
    ) -> Result<(), WireError> {
        let _in_order = locked(&self.submitting);
        let mut witness = locked(&self.witness);
        for disk in std::mem::take(&mut witness.unstored) {
            writes.push(logs.put(progress_key(disk), &witness.heard[&disk])?);
        }
        witness.submitted += u64::from(sync);
        let rounds = witness.submitted;
        if sync {
            writes.push(logs.put(OWN_ROUNDS.into(), &rounds)?);
        }
        drop(witness);

        let local = self.clone();
        self.node.storage.submit(writes, sync, move |result| {
            if result.is_ok() {
                if sync {
                    locked(&local.witness).own.rounds = rounds;
                }
                done();
            }
        });
        Ok(())
    }
}
