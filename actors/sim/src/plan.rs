//! The parameters derived from a seed: cluster size, node settings, workload, and kinds of faults. Each seed enables
//! only some kinds, because all of them together would mask each other's bugs.

use crate::faults;
use ringwork_core::module::testing::Draw;
use ringwork_store::Durability;
use std::time::Duration;

/// The parameters of one run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The seed.
    pub seed: u64,
    /// The name of the service under test.
    pub service: &'static str,
    /// The number of initial members.
    pub founders: u8,
    /// Nodes that may join later.
    pub spares: u8,
    /// Partitions.
    pub ring_size: usize,
    /// When writes are synced, relative to their acknowledgement.
    pub durability: Durability,
    /// The duration of a commit without faults, in milliseconds.
    pub commit_ms: u64,
    /// The number of distinct keys.
    pub keys: u64,
    /// Clients, each with one request at a time.
    pub clients: u64,
    /// The longest pause between two requests of a client.
    pub pause_max: Duration,
    /// Reads per thousand requests.
    pub reads: u64,
    /// Deletions per thousand requests.
    pub forgets: u64,
    /// Writes with w = 1 per thousand writes.
    pub weak: u64,
    /// The minimum and maximum request timeout.
    pub within: (Duration, Duration),
    /// How long faults are injected.
    pub faults_for: Duration,
    /// The longest pause between two faults.
    pub fault_pause_max: Duration,
    /// Names of the kinds of faults.
    pub faults: Vec<&'static str>,
    /// Whether every key is read at every node whenever all nodes see each other again. This detects missing data
    /// immediately, but read repair then hides differences that would be found later.
    pub probes: bool,
    /// Items in one batch of a transfer: with few, transfers take long and are interrupted often.
    pub batch_items_max: usize,
    /// Whether membership changes and connection resets are frequent while much data is in transfer.
    pub churn: bool,
    /// The rate limit of transfers while faults are injected.
    pub transfer_bytes_per_second: Option<u64>,
    /// The age at which hash trees are rebuilt and compared with the rebuilt ones.
    pub rebuild_interval: Duration,
    /// The skew of each node's wall clock in milliseconds, node 1 first.
    pub skews_ms: Vec<i64>,
}

/// A hash of a name that is the same on every machine.
pub fn hash_of(name: &str) -> u64 {
    name.bytes()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3))
}

impl Plan {
    /// Derives the plan from a seed. `choose` draws the service.
    pub fn of(seed: u64, choose: impl FnOnce(&mut Draw) -> &'static str) -> Self {
        let mut draw = Draw::from_seed(seed);
        let founders = 3 + draw.below(3) as u8;
        let spares = draw.below(3) as u8;
        let durability = match draw.below(4) {
            0 => Durability::Sync,
            1 => Durability::Os,
            _ => Durability::Interval(Duration::from_secs(1)),
        };

        let mut faults: Vec<&'static str> = faults::all().iter().map(|fault| fault.name()).collect();
        let share = 2 + draw.below(4);
        // Each kind has its own random generator, so that adding a kind does not affect the others.
        faults.retain(|name| Draw::from_seed(seed ^ hash_of(name)).below(8) < share);
        if matches!(durability, Durability::Os) {
            // This mode guarantees nothing on power loss.
            faults.retain(|name| *name != "power-loss");
        }

        let skew_max = if draw.one_in(3) { 200_000 } else { 500 };
        let skews_ms =
            (0..founders + spares).map(|_| draw.below(skew_max * 2 + 1) as i64 - skew_max as i64).collect();

        let mut plan = Self {
            seed,
            service: choose(&mut draw),
            founders,
            spares,
            ring_size: [8, 15, 32][draw.below(3) as usize],
            durability,
            commit_ms: if draw.one_in(2) { 0 } else { 1 + draw.below(5) },
            keys: 2 + draw.below(12),
            clients: 4 + draw.below(5),
            pause_max: Duration::from_millis(40 + draw.below(120)),
            reads: 250 + draw.below(300),
            forgets: if draw.one_in(3) { 0 } else { draw.below(12) },
            weak: if draw.one_in(2) { 0 } else { draw.below(200) },
            within: (
                Duration::from_millis(300 + draw.below(1200)),
                Duration::from_millis(2000 + draw.below(6000)),
            ),
            faults_for: Duration::from_secs(20 + draw.below(25)),
            fault_pause_max: Duration::from_millis(800 + draw.below(6000)),
            faults,
            probes: draw.one_in(2),
            batch_items_max: [1, 1, 5, 1000][draw.below(4) as usize],
            transfer_bytes_per_second: draw.one_in(2).then(|| 4_000 + draw.below(16_000)),
            churn: draw.one_in(5),
            rebuild_interval: [4, 12, 600].map(Duration::from_secs)
                [Draw::from_seed(seed ^ hash_of("rebuild")).below(3) as usize],
            skews_ms,
        };

        if plan.churn {
            plan.transfer_bytes_per_second = Some(1_000 + draw.below(8_000));
            plan.spares = plan.spares.max(1);
            plan.faults.retain(|name| !["membership", "reset"].contains(name));
            plan.faults.extend(["membership", "membership", "membership", "reset", "reset"]);
            plan.faults.extend(["to-and-fro", "to-and-fro"]);
            // Small batches are interrupted often; with large ones, all data is in flight at once.
            plan.batch_items_max = if draw.one_in(2) { 1 } else { 1000 };
            plan.fault_pause_max = Duration::from_millis(300 + draw.below(1500));
            plan.skews_ms.resize(usize::from(plan.nodes()), 0);
        }
        plan
    }

    /// Whether all clocks roughly agree throughout the run.
    pub fn clocks_are_right(&self) -> bool {
        self.skews_ms.iter().all(|skew_ms| skew_ms.abs() <= 1000) && !self.faults.contains(&"clock-jump")
    }

    /// The total number of nodes, including spares.
    pub fn nodes(&self) -> u8 {
        self.founders + self.spares
    }

    /// How long an acknowledged write may stay unsynced.
    pub fn unsynced_at_most(&self) -> Option<Duration> {
        match self.durability {
            Durability::Sync => Some(Duration::ZERO),
            // The committer's interval plus an allowance for a slow disk.
            Durability::Interval(every) => Some(every + Duration::from_secs(2)),
            Durability::Os => None,
        }
    }
}
