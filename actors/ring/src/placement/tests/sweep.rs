//! Sweeps over every ring size up to 1024 with up to 64 nodes, which join one by one and in groups, leave, and are in
//! two to five locations. The benchmark `claim` runs the larger ones.

use super::{Walk, walk};

const SIZES: [u32; 8] = [8, 16, 32, 64, 128, 256, 512, 1024];

/// The sums of a sweep.
#[derive(Default)]
struct Sum {
    moved: usize,
    bound: usize,
}

impl Sum {
    fn add(&mut self, q: u32, steps: &[Walk]) {
        for step in steps {
            let (from, to) = (step.from, step.to);
            assert_eq!(step.claim.violations.nodes, step.least.nodes, "Q={q} {from}→{to}");
            assert!(step.claim.violations.is_balanced(), "Q={q} {from}→{to}: {:?}", step.claim.balance);
            self.moved += step.claim.moved;
            self.bound += step.claim.moves_bound;
        }
    }

    fn is_within(&self, percent: usize) -> bool {
        self.moved * 100 <= self.bound * percent
    }
}

#[test]
fn joining_and_leaving_one_by_one_is_clean_and_moves_little() {
    let mut sum = Sum::default();
    for q in SIZES {
        let counts: Vec<usize> = (2..=64).chain((1..64).rev()).collect();
        sum.add(q, &walk(q, 0, 3, &counts));
    }
    assert!(sum.is_within(102), "moved {} of {}", sum.moved, sum.bound);
}

#[test]
fn joining_and_leaving_in_groups_is_clean_and_moves_little() {
    let mut sum = Sum::default();
    for q in SIZES {
        for count in 2..=64 {
            let later = count * 37 % 64 + 1;
            sum.add(q, &walk(q, 0, 3, &[count, later]));
        }
    }
    assert!(sum.is_within(102), "moved {} of {}", sum.moved, sum.bound);
}

/// The lower bounds of repeats are reached, so they are exact. The moves are close to their lower bound.
#[test]
fn locations_repeat_as_little_as_can_be() {
    for q in [8, 64] {
        let mut sum = Sum::default();
        for locations in 2..=5 {
            let counts = [locations + 1, 2 * locations, 7, 10, 13, 5];
            for n in 2..=locations.min(4) {
                let steps = walk(q, locations, n, &counts);
                sum.add(q, &steps);
                for step in steps {
                    let context = format!("Q={q} L={locations} n={n} {}→{}", step.from, step.to);
                    assert_eq!(step.claim.violations.locations, step.least.locations, "{context}");
                }
            }
        }
        assert!(sum.is_within(125), "Q={q}: moved {} of {}", sum.moved, sum.bound);
    }
}

/// Of all rings up to 1024 this one needs the largest tables: five locations, of which one occurs 92 times too often.
#[test]
fn five_locations_repeat_as_little_as_can_be_on_a_large_ring() {
    for step in walk(1024, 5, 4, &[10, 11]) {
        let context = format!("{}→{}", step.from, step.to);
        assert_eq!(step.claim.violations.locations, step.least.locations, "{context}");
    }
}
