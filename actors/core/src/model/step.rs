//! The events of a run, as values. They are generated from a seed before the run begins, and do not depend on it. So
//! any subset of them is a valid run, and a failure can be reduced to a few steps. The effect of a step is not known
//! here.

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

/// The kinds of events. The numbers in the [`Step`] select the nodes and other parameters.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum What {
    /// A message between nodes arrives.
    Deliver,
    /// A message of a transfer arrives.
    Carry,
    /// A node runs its next queued job.
    Work,
    /// A node checks what is due.
    Reconcile,
    /// A node sends its cluster state to another.
    Gossip,
    /// A node learns that another one is up.
    Meet,
    /// A node sees another one as down.
    Miss,
    /// A node syncs its disk.
    Sync,
    /// A client writes.
    Write,
    /// A client reads.
    Read,
    /// A read stops waiting.
    Hurry,
    /// A node asks to join, or an operator stages a change.
    Stage,
    /// A node that sees itself as the claimant plans and commits.
    Commit,
    /// An operator marks a node as down.
    MarkDown,
    /// A process is killed. Its written data remains.
    Kill,
    /// A machine crashes, and may lose unsynced data.
    Stop,
    /// A disk is lost.
    Wipe,
    /// A node starts.
    Start,
    /// The network splits.
    Part,
    /// The split ends.
    Heal,
    /// A transfer's connection breaks.
    Break,
    /// Time passes without an event.
    Wait,
}

/// One event.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Step {
    pub(super) what: What,
    pub(super) a: u16,
    pub(super) b: u16,
    pub(super) c: u16,
}

/// The kinds of events that may happen in a run, besides requests and transfers.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scenario {
    /// The number of steps before all failures end.
    pub(super) steps: usize,
    /// The number of initial members.
    pub(super) members: usize,
    /// The number of nodes that may join.
    pub(super) others: usize,
    /// Whether replicas confirm only synced writes.
    pub(super) durable: bool,
    /// The network splits, and connections break.
    pub(super) cuts: bool,
    /// Nodes are seen as down although they are up and reachable.
    pub(super) alarms: bool,
    /// Processes are killed, and machines crash.
    pub(super) crashes: bool,
    /// Disks are lost.
    pub(super) wipes: bool,
    /// The target changes.
    pub(super) plans: bool,
    /// Operators mark nodes as down, which can lead to a second claimant.
    pub(super) marks_down: bool,
    /// A rule that is left out.
    pub(super) without: Option<Omission>,
}

/// Rules for rebuilds that the users of core's state machines must follow. A test can leave one out to show what it
/// prevents.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Omission {
    /// If replicas confirm unsynced writes, all partitions of a node count as lost after a crash of its machine.
    UncleanIsLost,
    /// After a loss, rebuilds begin anew, because data that they had brought may be lost again.
    RepairAnew,
    /// A source that was lost itself still sends the data that it has got since then.
    LostSource,
    /// A source on the same node is merged like any other.
    OwnSource,
    /// Repairs are requested only after every member has said which hinted data it has, and if none has any for the
    /// source.
    WordsFirst,
    /// All other replicas are sources, not only the two adjacent partitions.
    AllSources,
    /// A partition whose data is lost is rebuilt before it moves.
    LostStays,
    /// A loss is remembered over a restart.
    Remembered,
}

/// The relative frequency of each kind of event.
fn weights(scenario: &Scenario) -> Vec<(What, u32)> {
    let when = |may: bool, weight: u32| if may { weight } else { 0 };
    vec![
        (What::Deliver, 300),
        (What::Carry, 200),
        (What::Work, 220),
        (What::Reconcile, 90),
        (What::Gossip, 40),
        (What::Meet, 60),
        (What::Miss, when(scenario.cuts || scenario.crashes || scenario.wipes || scenario.alarms, 16)),
        (What::Sync, 20),
        (What::Write, 50),
        (What::Read, 30),
        (What::Hurry, 10),
        (What::Stage, when(scenario.plans, 5)),
        (What::Commit, when(scenario.plans, 5)),
        (What::MarkDown, when(scenario.marks_down, 3)),
        (What::Kill, when(scenario.crashes, 2)),
        (What::Stop, when(scenario.crashes, 3)),
        (What::Wipe, when(scenario.wipes, 4)),
        (What::Start, 16),
        (What::Part, when(scenario.cuts, 2)),
        (What::Heal, when(scenario.cuts, 4)),
        (What::Break, when(scenario.cuts, 6)),
        (What::Wait, 4),
    ]
}

/// Generates the steps for a seed.
pub(super) fn draw(seed: u64, scenario: &Scenario) -> Vec<Step> {
    let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
    let weights = weights(scenario);
    let sum: u32 = weights.iter().map(|(_, weight)| weight).sum();
    (0..scenario.steps)
        .map(|_| {
            let mut at = random.random_range(0..sum);
            let chosen = weights.iter().find(|(_, weight)| {
                let here = at < *weight;
                at = at.saturating_sub(*weight);
                here
            });
            let what = chosen.map_or(What::Wait, |(what, _)| *what);
            Step { what, a: random.random(), b: random.random(), c: random.random() }
        })
        .collect()
}

/// Reduces the steps to a small number with which the failure still occurs.
pub(super) fn shrink(mut steps: Vec<Step>, goes_wrong: impl Fn(&[Step]) -> bool) -> Vec<Step> {
    let mut size = steps.len() / 2;
    while size >= 1 {
        let mut at = 0;
        while at < steps.len() {
            let mut fewer = steps.clone();
            fewer.drain(at..(at + size).min(steps.len()));
            if goes_wrong(&fewer) {
                steps = fewer;
            } else {
                at += size;
            }
        }
        size /= 2;
    }
    steps
}
