//! A simulation of placement without a cluster: a ring grows and shrinks along a path of node counts, and every step is
//! measured. Nodes are numbered, the last ones leave first, and node i is in location i mod L. It does not influence
//! placement, it only shows the results.

use super::{
    LeastViolations, NODES_MAX, PlacementError, PlacementNode, PlacementRequest, PlacementResult,
    least_violations, place,
};
use crate::ids::NodeId;
use crate::ring::RingSize;
use std::str::FromStr;

/// Limit for the steps of a path.
pub const PATH_STEPS_MAX: usize = 4096;

/// A list of node counts: `1,3,8` means that two nodes join at once and then five, and `1..8` includes every count in
/// between. Both forms can be combined, and counts may decrease.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Path {
    counts: Vec<usize>,
}

/// The text is not a valid path.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PathError {
    /// A part is not a valid count.
    #[error("'{0}' is no number of nodes from 1 to {NODES_MAX}; write a path such as 1,3,8 or 1..8")]
    Count(String),
    /// The path has too many steps.
    #[error("the path has more than {PATH_STEPS_MAX} steps; take a shorter one")]
    TooLong,
}

impl FromStr for Path {
    type Err = PathError;

    fn from_str(text: &str) -> Result<Self, PathError> {
        let count = |text: &str| match text.trim().parse::<usize>() {
            Ok(count) if (1..=NODES_MAX).contains(&count) => Ok(count),
            _ => Err(PathError::Count(text.trim().chars().take(32).collect())),
        };
        let mut path = Self { counts: Vec::new() };
        for part in text.split(',') {
            match part.split_once("..") {
                Some((first, last)) => {
                    let (first, last) = (count(first)?, count(last)?);
                    path.push(first)?;
                    path.walk_to(last)?;
                }
                None => path.push(count(part)?)?,
            }
        }
        Ok(path)
    }
}

impl Path {
    /// The node counts in order.
    pub fn counts(&self) -> &[usize] {
        &self.counts
    }

    /// The same path with one node at a time.
    pub fn one_at_a_time(&self) -> Result<Self, PathError> {
        let mut path = Self { counts: Vec::new() };
        for count in &self.counts {
            if path.counts.is_empty() {
                path.push(*count)?;
            }
            path.walk_to(*count)?;
        }
        Ok(path)
    }

    fn push(&mut self, count: usize) -> Result<(), PathError> {
        if self.counts.len() >= PATH_STEPS_MAX {
            return Err(PathError::TooLong);
        }
        self.counts.push(count);
        Ok(())
    }

    fn walk_to(&mut self, last: usize) -> Result<(), PathError> {
        while let Some(now) = self.counts.last().copied().filter(|now| *now != last) {
            self.push(if now < last { now + 1 } else { now - 1 })?;
        }
        Ok(())
    }
}

/// The parameters of a simulation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Simulation {
    /// The size of the ring, Q.
    pub size: RingSize,
    /// The number of nodes after each step. The ring always begins with one node; if the path begins with more, they
    /// join it first.
    pub path: Path,
    /// The number of locations. With fewer than two, locations are ignored.
    pub locations: usize,
    /// The length of the windows of nodes.
    pub target_n: usize,
    /// The length of the windows of locations.
    pub location_n: usize,
    /// The maximum number of steps for each placement.
    pub steps_max: u64,
}

/// The result of one step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SimulationRow {
    /// The number of nodes before.
    pub from: usize,
    /// The number of nodes after.
    pub to: usize,
    /// The result of placement.
    pub claim: PlacementResult,
    /// The lower bounds of violations.
    pub least: LeastViolations,
}

/// Node number `index`, with `locations` locations.
pub fn numbered_node(index: usize, locations: usize) -> PlacementNode {
    let mut id = [0; 16];
    id[..8].copy_from_slice(&(index as u64).to_be_bytes());
    let location = (locations > 1).then(|| format!("location-{}", index % locations));
    PlacementNode { node: NodeId(id), location }
}

/// Runs the simulation and passes each step to `see` as soon as it is computed. Ends early if that returns false, or at
/// an error.
pub fn simulate(
    simulation: &Simulation,
    see: &mut dyn FnMut(SimulationRow) -> bool,
) -> Result<(), PlacementError> {
    let mut from = 1;
    let mut owners = vec![Some(numbered_node(0, 0).node); simulation.size.count()];
    for to in simulation.path.counts().iter().copied() {
        if to == from {
            continue;
        }
        let nodes: Vec<PlacementNode> =
            (0..to).map(|index| numbered_node(index, simulation.locations)).collect();
        let placement = place(&PlacementRequest {
            size: simulation.size,
            owners: &owners,
            nodes: &nodes,
            target_n: simulation.target_n,
            location_n: simulation.location_n,
            steps_max: simulation.steps_max,
        })?;
        owners = placement.owners.iter().copied().map(Some).collect();
        let least = least_violations(simulation.size, &nodes, simulation.target_n, simulation.location_n);
        if !see(SimulationRow { from, to, claim: placement, least }) {
            break;
        }
        from = to;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::placement::STEPS_DEFAULT;

    #[test]
    fn paths_are_read_and_walked() {
        let counts = |text: &str| text.parse::<Path>().map(|path| path.counts().to_vec());
        assert_eq!(counts("1..4"), Ok(vec![1, 2, 3, 4]));
        assert_eq!(counts("1, 3,8..6"), Ok(vec![1, 3, 8, 7, 6]));
        assert_eq!(
            "2,4,3".parse::<Path>().unwrap().one_at_a_time().map(|path| path.counts().to_vec()),
            Ok(vec![2, 3, 4, 3])
        );
        for wrong in ["", "0", "1,,2", "1..", "a", "5000", "1..2..3", "-1"] {
            assert!(matches!(counts(wrong), Err(PathError::Count(_))), "{wrong}");
        }
        assert_eq!(counts("1..4096,4095..1"), Err(PathError::TooLong));
    }

    #[test]
    fn a_walk_shows_every_change() {
        let mut rows = Vec::new();
        let simulation = Simulation {
            size: RingSize::try_from(64).unwrap(),
            path: "1,3,3,4,2".parse().unwrap(),
            locations: 0,
            target_n: 4,
            location_n: 3,
            steps_max: STEPS_DEFAULT,
        };
        simulate(&simulation, &mut |row| {
            rows.push(row);
            true
        })
        .unwrap();
        let steps: Vec<(usize, usize)> = rows.iter().map(|row| (row.from, row.to)).collect();
        assert_eq!(steps, [(1, 3), (3, 4), (4, 2)]);
        assert_eq!(rows[0].claim.violations.nodes, [0, 2, 64]);
        assert_eq!(rows[0].claim.moved, 42);
    }
}
