//! Placement: which node should own which partition. The decision depends on the present owners, the nodes that may own
//! partitions, and their locations. This module does not know why a node joins or leaves, nor how data is moved.
//!
//! Goals, each only as far as those before it allow: windows of n consecutive partitions are on distinct nodes, for n =
//! 2, then 3, … up to `target_n`; the same for locations; as few partitions as possible change their owner. In any case
//! every node that may own partitions gets ⌊Q/S⌋ or ⌈Q/S⌉ of them. If there are more nodes than partitions, Q of them
//! own one each and the others none.
//!
//! Method: with very few nodes, the best assignments form a known family, and the member with the fewest moves is taken
//! (`pattern`). Otherwise the present assignment is balanced (`start`) and improved by exchanges (`search`). If windows
//! still have repeats, other starts are found by dynamic programming (`skeleton`), for locations also with exact shares
//! (`bounded_search`, `sequence`). `search_state` decides the order of these attempts. The work is limited by a number
//! of steps, not by time, so the same request has the same result everywhere. `check` counts violations independently
//! of all that. `bounds` computes lower bounds, with `closed` and `turns` for windows of locations and `located` for
//! the moves that locations require.

use crate::ids::NodeId;
use crate::ring::RingSize;

mod assignment;
mod bounded_search;
mod bounds;
mod check;
mod closed;
mod located;
mod pattern;
mod problem;
mod search;
mod search_state;
mod sequence;
pub mod simulation;
mod skeleton;
mod start;
#[cfg(test)]
mod tests;
mod turns;

use problem::Problem;

pub use bounds::{LeastViolations, least_violations, moves_bound};
pub use check::{Violations, check};

#[doc(hidden)]
#[deprecated(note = "use PlacementError")]
pub use PlacementError as ClaimError;
#[doc(hidden)]
#[deprecated(note = "use PlacementNode")]
pub use PlacementNode as ClaimNode;
#[doc(hidden)]
#[deprecated(note = "use PlacementRequest")]
pub use PlacementRequest as ClaimRequest;
#[doc(hidden)]
#[deprecated(note = "use PlacementResult")]
pub use PlacementResult as Claim;
#[doc(hidden)]
#[deprecated(note = "use place")]
pub use place as claim;

/// The longest window of nodes.
pub const TARGET_N_MAX: usize = 16;
/// The longest window of locations.
pub const LOCATION_N_MAX: usize = 16;
/// The default window of nodes. It is one more than the usual number of replicas, so that the replicas of a key are on
/// distinct nodes even while one partition is being moved.
pub const TARGET_N_DEFAULT: usize = 4;
/// The maximum number of nodes that may own partitions.
pub const NODES_MAX: usize = 4096;
/// The default number of steps. It takes less than ten seconds with Q = 16 384 on one core of a small server.
pub const STEPS_DEFAULT: u64 = 10_000_000;

/// A node that may own partitions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PlacementNode {
    /// Its id.
    pub node: NodeId,
    /// Its location, such as a rack or a zone. A node without one counts as a location of its own.
    pub location: Option<String>,
}

/// The input of placement.
#[derive(Clone, Copy, Debug)]
pub struct PlacementRequest<'a> {
    /// The size of the ring, Q.
    pub size: RingSize,
    /// The present or last planned owner of each partition. Owners that are not among `nodes` are leaving, and get
    /// nothing.
    pub owners: &'a [Option<NodeId>],
    /// The nodes that may own partitions. Their order does not affect the result.
    pub nodes: &'a [PlacementNode],
    /// How many consecutive partitions should be on distinct nodes.
    pub target_n: usize,
    /// How many consecutive partitions should be in distinct locations. Ignored if fewer than two locations are named.
    pub location_n: usize,
    /// The maximum number of exchanges to try, normally [`STEPS_DEFAULT`].
    pub steps_max: u64,
}

/// The result of placement.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PlacementResult {
    /// The new owner of each partition.
    pub owners: Vec<NodeId>,
    /// The number of partitions that change their owner or get their first one.
    pub moved: usize,
    /// A lower bound of `moved` for all balanced assignments with as few repeats in windows of each length, for nodes
    /// and locations; see [`moves_bound`], and for locations the file `located.rs`.
    pub moves_bound: usize,
    /// The violations in the result, counted by [`check()`].
    pub violations: Violations,
    /// The lowest and highest number of partitions that a node owns.
    pub balance: (usize, usize),
    /// Whether the search ended at the limit of steps. With more steps it might have found a better result.
    pub exhausted: bool,
}

/// The request is invalid.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PlacementError {
    /// The number of owners does not match the ring.
    #[error("{owners} owners were given for a ring of {partitions} partitions; give one per partition")]
    Owners {
        /// The number of owners given.
        owners: usize,
        /// The number required.
        partitions: usize,
    },
    /// No node may own partitions.
    #[error("no node may own partitions; at least one must")]
    NoNodes,
    /// Too many nodes may own partitions.
    #[error("{nodes} nodes may own partitions; at most {NODES_MAX} can")]
    TooManyNodes {
        /// The number of nodes.
        nodes: usize,
    },
    /// A node is listed more than once.
    #[error("node {0} is named twice among those that may own; name it once")]
    Twice(NodeId),
    /// The window of nodes is out of range.
    #[error("target_n is {0}; take 1 to {TARGET_N_MAX}")]
    TargetN(usize),
    /// The window of locations is out of range.
    #[error("location_n is {0}; take 1 to {LOCATION_N_MAX}")]
    LocationN(usize),
}

/// Computes which node should own which partition.
pub fn place(request: &PlacementRequest<'_>) -> Result<PlacementResult, PlacementError> {
    let problem = Problem::new(request)?;
    let moves_bound = bounds::bound(&problem);
    let solution = search_state::solve(&problem, moves_bound, request.steps_max);

    let score = &solution.found.score;
    let moves_bound = match located::moves_for_locations(&problem, score) {
        Some(located) if score.moved > moves_bound => moves_bound.max(located),
        _ => moves_bound,
    };

    let owners: Vec<NodeId> =
        solution.found.owners.iter().map(|node| problem.ids[usize::from(*node)]).collect();
    let violations = check(request.size, &owners, request.nodes, request.target_n, request.location_n);
    Ok(PlacementResult {
        moved: solution.found.score.moved,
        moves_bound,
        balance: (violations.owned_min, violations.owned_max),
        violations,
        exhausted: solution.exhausted,
        owners,
    })
}
