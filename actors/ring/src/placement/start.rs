//! The start of the search: the present owners, balanced with the fewest moves. Nodes that own too much release
//! partitions at even distances around the ring. Nodes that own too little take the free ones where they cause the
//! fewest repeats. This module decides the quotas, but does not correct existing repeats.

use super::problem::{NOBODY, Problem, clockwise};
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// The penalty for a partition outside its intended location. It is higher than that of any neighbours.
const WRONG_LOCATION_PENALTY: usize = 1 << 20;

/// Balanced owners close to `owners`, which may include [`NOBODY`]. If `locations` is given, partitions are in these as
/// far as the quotas allow.
pub(super) fn balanced(problem: &Problem, mut owners: Vec<u16>, locations: Option<&[u16]>) -> Vec<u16> {
    for (owner, location) in owners.iter_mut().zip(locations.unwrap_or_default()) {
        if *owner != NOBODY && problem.location[usize::from(*owner)] != *location {
            *owner = NOBODY;
        }
    }
    let quotas = quotas(problem, &owners, locations);
    release(problem, &quotas, &mut owners);
    fill(problem, &quotas, &mut owners, locations);
    owners
}

/// The number of partitions that each node gets. The larger quotas go to the nodes that own most, so that they keep
/// more. With `locations`, they go where the partitions are.
fn quotas(problem: &Problem, owners: &[u16], locations: Option<&[u16]>) -> Vec<usize> {
    let mut owned = vec![0usize; problem.nodes()];
    for owner in owners.iter().filter(|owner| **owner != NOBODY) {
        owned[usize::from(*owner)] += 1;
    }

    // How many of the larger quotas each location can use.
    let mut room = vec![usize::MAX; problem.locations];
    if let Some(locations) = locations {
        room.fill(0);
        for location in locations {
            room[usize::from(*location)] += 1;
        }
        for location in &problem.location {
            let room = &mut room[usize::from(*location)];
            *room = room.saturating_sub(problem.floor);
        }
    }

    let mut by_owned: Vec<usize> = (0..problem.nodes()).collect();
    by_owned.sort_by_key(|node| (Reverse(owned[*node]), *node));
    let mut quotas = vec![problem.floor; problem.nodes()];
    let mut left = problem.extra;
    for only_with_room in [true, false] {
        for node in &by_owned {
            let room = &mut room[usize::from(problem.location[*node])];
            if left > 0 && quotas[*node] == problem.floor && (*room > 0 || !only_with_room) {
                *room = room.saturating_sub(1);
                quotas[*node] += 1;
                left -= 1;
            }
        }
    }
    quotas
}

fn release(problem: &Problem, quotas: &[usize], owners: &mut [u16]) {
    let q = problem.partitions;
    let mut ahead = vec![0usize; problem.nodes()];
    for owner in owners.iter().filter(|owner| **owner != NOBODY) {
        ahead[usize::from(*owner)] += 1;
    }
    let mut surplus: Vec<usize> =
        ahead.iter().zip(quotas).map(|(owned, quota)| owned.saturating_sub(*quota)).collect();
    let total: usize = surplus.iter().sum();
    if total == 0 {
        return;
    }

    let lookahead = (q / total / 2).max(1);
    let mut due = 0;
    for partition in 0..q {
        due += total;
        if due >= q {
            // The most urgent partition within reach, by the owner's surplus in relation to its remaining partitions.
            let chosen = (partition..(partition + lookahead).min(q))
                .filter(|at| owners[*at] != NOBODY && surplus[usize::from(owners[*at])] > 0)
                .max_by(|a, b| {
                    let (x, y) = (usize::from(owners[*a]), usize::from(owners[*b]));
                    (surplus[x] * ahead[y].max(1)).cmp(&(surplus[y] * ahead[x].max(1))).then(b.cmp(a))
                });
            if let Some(at) = chosen {
                let owner = usize::from(owners[at]);
                surplus[owner] -= 1;
                if at > partition {
                    ahead[owner] -= 1;
                }
                owners[at] = NOBODY;
                due -= q;
            }
        }
        if owners[partition] != NOBODY {
            let owner = usize::from(owners[partition]);
            ahead[owner] = ahead[owner].saturating_sub(1);
        }
    }

    // Release any surplus that the evenly spaced pass has left.
    for partition in (0..q).rev() {
        let owner = owners[partition];
        if owner != NOBODY && surplus[usize::from(owner)] > 0 {
            surplus[usize::from(owner)] -= 1;
            owners[partition] = NOBODY;
        }
    }
}

fn fill(problem: &Problem, quotas: &[usize], owners: &mut [u16], locations: Option<&[u16]>) {
    let q = problem.partitions;
    let mut missing: Vec<usize> = quotas.to_vec();
    for owner in owners.iter().filter(|owner| **owner != NOBODY) {
        missing[usize::from(*owner)] -= 1;
    }

    // In order of preference if none causes a repeat, so that the first such node can be chosen.
    let mut takers: BTreeSet<(Reverse<usize>, usize, u16)> = (0..problem.nodes() as u16)
        .filter(|node| missing[usize::from(*node)] > 0)
        .map(|node| (Reverse(missing[usize::from(node)]), 0, node))
        .collect();
    for partition in 0..q {
        if owners[partition] != NOBODY {
            continue;
        }

        let mut chosen = None;
        for taker in &takers {
            let disturbs = disturbance(problem, owners, locations, partition, taker.2);
            if chosen.is_none_or(|(fewest, _)| disturbs < fewest) {
                chosen = Some((disturbs, *taker));
            }
            if disturbs == 0 {
                break;
            }
        }

        let Some((_, taker)) = chosen else { return };
        takers.remove(&taker);
        let (Reverse(missing), _, node) = taker;
        owners[partition] = node;
        if missing > 1 {
            takers.insert((Reverse(missing - 1), partition + 1, node));
        }
    }
}

/// The penalty for `node` at `partition`, for repeats in the windows around it and for a wrong location.
fn disturbance(
    problem: &Problem,
    owners: &[u16],
    locations: Option<&[u16]>,
    partition: usize,
    node: u16,
) -> usize {
    let q = problem.partitions;
    let location = problem.location[usize::from(node)];
    let mut disturbs = match locations {
        Some(locations) if locations[partition] != location => WRONG_LOCATION_PENALTY,
        _ => 0,
    };
    for distance in 1..problem.node_window.max(problem.location_window) {
        for other in [clockwise(partition, distance, q), clockwise(partition, q - distance, q)] {
            let other = owners[other];
            if other == node && distance < problem.node_window {
                disturbs += 4 * (problem.node_window - distance);
            } else if other != NOBODY
                && distance < problem.location_window
                && problem.location[usize::from(other)] == location
            {
                disturbs += problem.location_window - distance;
            }
        }
    }
    disturbs
}
