//! Tests of rings whose size is not a power of two.

use super::walk;

/// The purpose of the default size: all replicas of a key on distinct nodes, and equal shares.
#[test]
fn three_to_six_nodes_share_sixty_partitions_without_a_repeat() {
    let one_by_one = [2, 3, 4, 5, 6, 5, 4, 3, 4, 6, 3];
    let at_once = (3..=6).map(|count| vec![count]);
    let after_others = (3..=6).flat_map(|count| [1, 2, 7, 10].map(|before| vec![before, count]));
    for counts in at_once.chain(after_others).chain([one_by_one.to_vec()]) {
        for step in walk(60, 0, 3, &counts).iter().filter(|step| (3..=6).contains(&step.to)) {
            let (found, context) =
                (&step.claim.violations, format!("{}→{} of {counts:?}", step.from, step.to));
            assert_eq!((found.nodes_of(2), found.nodes_of(3)), (0, 0), "{context}");
            assert!(found.nodes_of(4) == 0 || step.to == 3, "{context}");
            assert_eq!(step.claim.balance, (60 / step.to, 60 / step.to), "{context}");
        }
    }
}

#[test]
fn no_window_repeats_a_node_that_need_not() {
    let (mut moved, mut bound) = (0, 0);
    for q in [9, 10, 12, 15, 50, 60, 61, 63] {
        for step in walk(q, 0, 3, &[2, 3, 4, 5, 6, 7, 3, 9, 4, 2, 1]) {
            let context = format!("Q={q} {}→{}", step.from, step.to);
            assert_eq!(step.claim.violations.nodes, step.least.nodes, "{context}");
            assert!(step.claim.violations.is_balanced(), "{context}: {:?}", step.claim.balance);
            moved += step.claim.moved;
            bound += step.claim.moves_bound;
        }
    }
    assert!(moved * 100 <= bound * 115, "moved {moved} of {bound}");
}
