//! Comparison with Riak's two algorithms (v2 and v4 of OpenRiak 3.2) on the same paths, as measured on a reference
//! machine. Placement must reach the better of the two in each column.

use super::{Walk, nodes_in, size, walk};
use crate::ids::NodeId;
use crate::placement::{PlacementNode, PlacementRequest, STEPS_DEFAULT, least_violations, place};

/// From, to, windows of 4 with a repeated node, highest number owned, moves.
type Row = (usize, usize, usize, usize, usize);

/// Nodes join one after the other.
const SINGLE: [(u32, &[Row]); 5] = [
    (
        16,
        &[
            (1, 2, 16, 8, 8),
            (2, 3, 16, 6, 5),
            (3, 4, 0, 4, 7),
            (4, 5, 0, 4, 3),
            (5, 6, 0, 3, 2),
            (6, 7, 0, 3, 2),
            (7, 8, 0, 2, 2),
        ],
    ),
    (
        32,
        &[
            (1, 2, 32, 16, 16),
            (2, 3, 32, 11, 10),
            (3, 4, 0, 8, 11),
            (4, 5, 0, 7, 6),
            (5, 6, 0, 6, 5),
            (6, 7, 0, 5, 4),
            (7, 8, 0, 4, 4),
            (8, 9, 0, 4, 3),
            (9, 10, 0, 4, 3),
        ],
    ),
    (
        64,
        &[
            (1, 2, 64, 32, 32),
            (2, 3, 64, 22, 21),
            (3, 4, 0, 16, 22),
            (4, 5, 0, 13, 12),
            (5, 6, 0, 11, 10),
            (6, 7, 0, 10, 9),
            (7, 8, 0, 8, 8),
            (8, 9, 0, 8, 7),
            (9, 10, 0, 7, 6),
            (10, 11, 0, 6, 5),
            (11, 12, 0, 6, 5),
            (12, 13, 0, 5, 4),
            (13, 14, 0, 5, 4),
            (14, 15, 0, 5, 4),
            (15, 16, 0, 4, 4),
        ],
    ),
    (
        256,
        &[
            (1, 2, 256, 128, 128),
            (2, 3, 256, 86, 85),
            (3, 4, 0, 64, 86),
            (4, 5, 0, 52, 51),
            (5, 6, 0, 43, 42),
            (6, 7, 0, 37, 36),
            (7, 8, 0, 32, 32),
            (8, 9, 0, 29, 28),
            (9, 10, 0, 26, 25),
            (10, 11, 0, 24, 23),
            (11, 12, 0, 22, 21),
            (12, 13, 0, 20, 19),
            (13, 14, 0, 19, 18),
            (14, 15, 0, 18, 17),
            (15, 16, 0, 16, 16),
            (16, 17, 0, 16, 15),
            (17, 18, 0, 15, 14),
            (18, 19, 0, 14, 13),
            (19, 20, 0, 13, 12),
        ],
    ),
    (
        1024,
        &[
            (1, 2, 1024, 512, 512),
            (2, 3, 1024, 342, 341),
            (3, 4, 0, 256, 342),
            (4, 5, 0, 205, 204),
            (5, 6, 0, 171, 170),
            (6, 7, 0, 147, 146),
            (7, 8, 0, 128, 128),
            (8, 9, 0, 114, 113),
            (9, 10, 0, 103, 102),
            (10, 11, 0, 94, 93),
            (11, 12, 0, 86, 85),
        ],
    ),
];

/// Several nodes join a ring of one node.
const GROUP: [(u32, &[Row]); 5] = [
    (
        16,
        &[
            (1, 3, 16, 6, 10),
            (1, 4, 0, 4, 12),
            (1, 5, 0, 4, 12),
            (1, 6, 0, 3, 13),
            (1, 7, 0, 3, 13),
            (1, 8, 0, 2, 14),
        ],
    ),
    (
        32,
        &[
            (1, 3, 32, 11, 21),
            (1, 4, 0, 8, 24),
            (1, 5, 0, 7, 25),
            (1, 6, 0, 6, 26),
            (1, 7, 0, 5, 27),
            (1, 8, 0, 4, 28),
            (1, 9, 0, 4, 28),
            (1, 10, 0, 4, 28),
        ],
    ),
    (
        64,
        &[
            (1, 3, 64, 22, 42),
            (1, 4, 0, 16, 48),
            (1, 5, 0, 13, 51),
            (1, 6, 0, 11, 53),
            (1, 7, 0, 10, 54),
            (1, 8, 0, 8, 56),
            (1, 9, 0, 8, 56),
            (1, 10, 0, 7, 57),
            (1, 12, 0, 6, 58),
            (1, 13, 0, 5, 59),
            (1, 16, 0, 4, 60),
        ],
    ),
    (
        256,
        &[
            (1, 3, 256, 86, 170),
            (1, 4, 0, 64, 192),
            (1, 5, 0, 52, 204),
            (1, 6, 0, 43, 213),
            (1, 7, 0, 37, 219),
            (1, 8, 0, 32, 224),
            (1, 9, 0, 29, 227),
            (1, 10, 0, 26, 230),
            (1, 12, 0, 22, 234),
            (1, 13, 0, 20, 236),
            (1, 16, 0, 16, 240),
            (1, 20, 0, 13, 243),
        ],
    ),
    (
        1024,
        &[
            (1, 3, 1024, 342, 682),
            (1, 4, 0, 256, 768),
            (1, 5, 0, 205, 819),
            (1, 6, 0, 171, 853),
            (1, 7, 0, 147, 877),
            (1, 8, 0, 128, 896),
            (1, 9, 0, 114, 910),
            (1, 10, 0, 103, 921),
            (1, 12, 0, 86, 938),
        ],
    ),
];

/// Compares one step. For steps to or from three nodes one by one, Riak's number of moves is not comparable: its ring
/// then has a repeated node in half of the windows of three, where this one has 2. In these cases the moves must equal
/// the bound, which is the minimum between two best rings.
fn compare(q: u32, row: Row, step: &Walk) {
    let (from, to, windows, most, moved) = row;
    let found = &step.claim;
    assert_eq!(found.violations.nodes, step.least.nodes, "Q={q} {from}→{to}");
    assert!(found.violations.nodes_of(4) <= windows, "Q={q} {from}→{to}: {:?}", found.violations);
    assert!(found.violations.is_balanced() && found.balance.1 <= most, "Q={q} {from}→{to}");
    if (from, to) == (2, 3) || from == 3 {
        assert_eq!(found.moved, found.moves_bound, "Q={q} {from}→{to}");
    } else {
        assert!(found.moved <= moved, "Q={q} {from}→{to}: {} moved, Riak {moved}", found.moved);
    }
}

#[test]
fn single_joins_are_never_worse_than_riak_s() {
    for (q, rows) in SINGLE {
        let counts: Vec<usize> = rows.iter().map(|row| row.1).collect();
        for (row, step) in rows.iter().zip(walk(q, 0, 3, &counts)) {
            compare(q, *row, &step);
        }
    }
}

#[test]
fn group_joins_are_never_worse_than_riak_s() {
    for (q, rows) in GROUP {
        for row in rows {
            compare(q, *row, &walk(q, 0, 3, &[row.1])[0]);
        }
    }
}

/// The number of nodes in each location, the length of the windows, and what v4 counts for a new ring and after one
/// more node in the first location. v4 counts every window of the longest length with a repeat twice.
type Located = (&'static [usize], usize, usize, usize);

const LOCATED: [(u32, [Located; 13]); 2] = [
    (
        64,
        [
            (&[2, 2, 2], 2, 0, 2),
            (&[2, 2, 2], 3, 4, 34),
            (&[3, 3, 3], 3, 4, 16),
            (&[3, 3, 2], 2, 0, 6),
            (&[3, 3, 2], 3, 32, 48),
            (&[2, 2, 2, 2], 3, 0, 12),
            (&[2, 2, 2, 2], 4, 0, 40),
            (&[4, 4, 4, 4], 4, 0, 0),
            (&[3, 3, 3, 3, 3], 4, 0, 8),
            (&[5, 5, 5], 3, 4, 16),
            (&[4, 1, 1], 2, 40, 52),
            (&[1, 1, 2], 2, 0, 0),
            (&[6, 3, 3], 3, 52, 78),
        ],
    ),
    (
        256,
        [
            (&[2, 2, 2], 2, 0, 18),
            (&[2, 2, 2], 3, 4, 136),
            (&[3, 3, 3], 3, 4, 88),
            (&[3, 3, 2], 2, 0, 24),
            (&[3, 3, 2], 3, 128, 200),
            (&[2, 2, 2, 2], 3, 0, 68),
            (&[2, 2, 2, 2], 4, 0, 160),
            (&[4, 4, 4, 4], 4, 0, 88),
            (&[3, 3, 3, 3, 3], 4, 0, 58),
            (&[5, 5, 5], 3, 4, 64),
            (&[4, 1, 1], 2, 168, 216),
            (&[1, 1, 2], 2, 0, 0),
            (&[6, 3, 3], 3, 312, 308),
        ],
    ),
];

/// There are never more windows with repeats than with v4. If v4 has fewer of the longest length, this placement has
/// none that are shorter, and the proven minimum of the longest. v4 has fewer because it places closer partitions in
/// one location.
#[test]
fn locations_are_never_worse_than_riak_s() {
    for (q, rows) in LOCATED {
        for (sizes, n, fresh, grown) in rows {
            let mut owners: Vec<Option<NodeId>> = vec![Some(nodes_in(sizes)[0].node); q as usize];
            let mut more = sizes.to_vec();
            more[0] += 1;
            for (sizes, windows) in [(sizes.to_vec(), fresh), (more, grown)] {
                let nodes: Vec<PlacementNode> = nodes_in(&sizes);
                let found = place(&PlacementRequest {
                    size: size(q),
                    owners: &owners,
                    nodes: &nodes,
                    target_n: 4,
                    location_n: n,
                    steps_max: STEPS_DEFAULT,
                })
                .unwrap();
                let bad = &found.violations;
                assert!(bad.is_balanced() && bad.nodes == [0, 0, 0], "Q={q} {sizes:?} {n}: {bad:?}");
                let least = least_violations(size(q), &nodes, 4, n);
                let excluded = bad.locations == least.locations && (2..n).all(|k| bad.locations_of(k) == 0);
                assert!(
                    2 * bad.locations_of(n) <= windows || excluded,
                    "Q={q} {sizes:?} {n}: {bad:?}, v4 {windows}, {least:?}"
                );
                owners = found.owners.into_iter().map(Some).collect();
            }
        }
    }
}
