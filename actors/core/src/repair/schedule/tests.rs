//! Tests of which pairs are compared when, and which of them together.

use super::*;
use crate::repair::exchange::{Repaired, Side};

const NONE: BTreeSet<Partition> = BTreeSet::new();

fn size(q: u32) -> RingSize {
    RingSize::try_from(q).unwrap()
}

fn node(n: usize) -> NodeId {
    NodeId([n as u8 + 1; 16])
}

/// The node that holds a partition, if the partitions are distributed in turn.
fn owner(partition: Partition, nodes: usize) -> NodeId {
    node(usize::from(partition.0) % nodes)
}

fn decide(schedule: &mut Schedule, now_ms: u64, me: usize, nodes: usize, pressure: u8) -> Vec<Start> {
    let size = size(64);
    let ready = size.partitions().filter(|p| owner(*p, nodes) == node(me)).collect();
    let around = ScheduleInput {
        size,
        n: 3,
        ready: &ready,
        unverified: &NONE,
        holder: &|partition| Some(owner(partition, nodes)),
        limit: 2,
        interval_ms: 15_000,
        pressure,
    };
    starts(schedule, now_ms, &around)
}

/// The exchanges that begin if no root comparison finds a pair equal.
fn starts(schedule: &mut Schedule, now_ms: u64, around: &ScheduleInput<'_>) -> Vec<Start> {
    let mut begun = Vec::new();
    loop {
        let Decisions { surveys: root_comparisons, starts } = schedule.decide(now_ms, around);
        begun.extend(starts);
        if root_comparisons.is_empty() {
            return begun;
        }
        for root_comparison in root_comparisons {
            assert_eq!(schedule.root_comparison_ended(now_ms, &root_comparison, None), []);
        }
    }
}

#[test]
fn every_two_replicas_of_every_group_are_one_pair_and_one_of_them_begins() {
    for (q, n) in [(8, 3), (64, 3), (8, 1), (8, 8), (16, 20)] {
        let size = size(q);
        let mut met = BTreeSet::new();
        for mine in size.partitions() {
            for pair in pairs_of(size, n, mine) {
                let both = BTreeSet::from([pair.mine, pair.theirs]);
                assert_eq!(both.len(), 2);
                assert!(met.insert((pair.group, both)), "{pair:?} twice");
            }
        }
        let n = n.min(q as usize);
        assert_eq!(met.len(), q as usize * n * (n - 1) / 2);
        for (group, both) in met {
            let replicas: BTreeSet<_> = (0..n).map(|steps| size.clockwise(group, steps)).collect();
            assert!(both.is_subset(&replicas));
        }
    }
}

/// Each answer takes 50 ms, which is more than two equal trees need.
#[test]
fn at_the_defaults_every_pair_of_three_nodes_meets_within_twenty_seconds() {
    for me in 0..3 {
        let mut schedule = Schedule::default();
        let (mut now_ms, mut last) = (0, BTreeMap::<Pair, u64>::new());
        while now_ms < 120_000 {
            let starts = decide(&mut schedule, now_ms, me, 3, 0);
            assert!(starts.len() <= 2);
            now_ms += 50;
            for Start { pair, partner, .. } in starts {
                assert_eq!(partner, owner(pair.theirs, 3));
                let before = last.insert(pair, now_ms).unwrap_or(0);
                assert!(now_ms - before <= 20_000, "{pair:?} after {} ms", now_ms - before);
                schedule.ended(now_ms, pair, &Ending::Equal);
            }
        }
        assert!(last.len() >= 63, "{}", last.len());
        assert!(last.values().all(|at| now_ms - at <= 20_000));
        assert_eq!((schedule.pairs(), schedule.never_equal()), (last.len(), 0));
    }
}

/// The number of pairs of one node that begin within a time span, if each is found equal at once.
fn begun(schedule: &mut Schedule, from_ms: u64, to_ms: u64, interval_ms: u64) -> usize {
    let size = size(64);
    let ready = size.partitions().filter(|p| owner(*p, 3) == node(0)).collect();
    let holder = |partition| Some(owner(partition, 3));
    let around = ScheduleInput {
        size,
        n: 3,
        ready: &ready,
        unverified: &NONE,
        holder: &holder,
        limit: 2,
        interval_ms,
        pressure: 0,
    };
    let mut begun = 0;
    for now_ms in (from_ms..to_ms).step_by(50) {
        for Start { pair, .. } in starts(schedule, now_ms, &around) {
            begun += 1;
            schedule.ended(now_ms, pair, &Ending::Equal);
        }
    }
    begun
}

#[test]
fn another_interval_counts_at_once_for_pairs_that_wait_already() {
    let mut schedule = Schedule::default();
    let pairs = begun(&mut schedule, 0, 10_000, 60_000);
    assert_eq!((pairs, schedule.never_equal()), (schedule.pairs(), 0));
    let mut longer = schedule.clone();
    assert_eq!(begun(&mut schedule.clone(), 10_000, 20_000, 60_000), 0);
    assert!(begun(&mut schedule, 10_000, 20_000, 10_000) >= pairs);
    assert_eq!(begun(&mut longer, 10_000, 80_000, 600_000), 0);
}

#[test]
fn a_node_with_much_to_do_begins_fewer_and_then_none() {
    assert_eq!(decide(&mut Schedule::default(), 0, 0, 3, 0).len(), 2);
    assert_eq!(decide(&mut Schedule::default(), 0, 0, 3, PRESSURE_SLOW).len(), 1);
    assert_eq!(decide(&mut Schedule::default(), 0, 0, 3, PRESSURE_STOP).len(), 0);
    let mut schedule = Schedule::default();
    let before = decide(&mut schedule, 0, 0, 3, 0);
    assert_eq!(decide(&mut schedule, 0, 0, 3, 0), [], "both places are taken");
    schedule.ended(0, before[0].pair, &Ending::Equal);
    assert_eq!(decide(&mut schedule, 0, 0, 3, 0).len(), 1);
}

#[test]
fn what_fails_waits_longer_each_time_and_does_not_hold_up_the_others() {
    let mut schedule = Schedule::default();
    let (mut now_ms, mut begun) = (0, BTreeMap::<Pair, u32>::new());
    let bad = Pair { group: Partition(0), mine: Partition(0), theirs: Partition(1) };
    while now_ms < 300_000 {
        for Start { pair, .. } in decide(&mut schedule, now_ms, 0, 3, 0) {
            *begun.entry(pair).or_default() += 1;
            let why = "planted".to_owned();
            let gave_up = Ending::GaveUp { side: Side::Theirs, why, repaired: Repaired::default() };
            let ending = if pair == bad { gave_up } else { Ending::Equal };
            schedule.ended(now_ms, pair, &ending);
        }
        now_ms += 50;
    }
    assert!((6..=12).contains(&begun[&bad]), "{}", begun[&bad]);
    assert!(begun.iter().all(|(pair, times)| *pair == bad || *times >= 18), "{begun:?}");
    assert_eq!(schedule.never_equal(), 1);
}

#[test]
fn trees_that_differ_over_equal_items_twice_are_invalidated() {
    let mut schedule = Schedule::default();
    let pair = decide(&mut schedule, 0, 0, 3, 0)[0].pair;
    assert_eq!(schedule.ended(0, pair, &Ending::TreesDiffer), Consequence::Nothing);
    assert_eq!(schedule.ended(0, pair, &Ending::Equal), Consequence::Nothing);
    assert_eq!(schedule.ended(0, pair, &Ending::TreesDiffer), Consequence::Nothing);
    assert_eq!(schedule.ended(0, pair, &Ending::TreesDiffer), Consequence::Doubt);
}

/// Under constant writes every first pass ends like this. If each pair waited for its second pass, it would delay all
/// others by a second.
#[test]
fn other_pairs_run_between_the_two_passes_of_a_pair() {
    let mut schedule = Schedule::default();
    let (mut now_ms, mut looked) = (0, BTreeMap::<Pair, Vec<(u64, bool)>>::new());
    while now_ms < 10_000 {
        for Start { pair, before, .. } in decide(&mut schedule, now_ms, 0, 3, 0) {
            let leaves = vec![pair.group.0, 4000];
            assert!(before.as_ref().is_none_or(|before| *before == leaves));
            looked.entry(pair).or_default().push((now_ms, before.is_some()));
            let ending = if before.is_some() { Ending::Equal } else { Ending::Unsettled(leaves) };
            assert_eq!(schedule.ended(now_ms, pair, &ending), Consequence::Nothing);
        }
        now_ms += 50;
    }
    assert_eq!((looked.len(), schedule.never_equal()), (schedule.pairs(), 0));
    for (pair, looks) in looked {
        let [(first_ms, false), (second_ms, true)] = looks[..] else { panic!("{pair:?}: {looks:?}") };
        assert!(second_ms - first_ms >= SETTLE_MS, "{pair:?}: {looks:?}");
    }
}

#[test]
fn pairs_that_are_no_longer_of_this_node_are_forgotten_unless_they_run() {
    let mut schedule = Schedule::default();
    let running = decide(&mut schedule, 0, 0, 3, 0);
    let nothing = BTreeSet::new();
    let around = ScheduleInput {
        size: size(64),
        n: 3,
        ready: &nothing,
        unverified: &NONE,
        holder: &|_| None,
        limit: 2,
        interval_ms: 15_000,
        pressure: 0,
    };
    assert_eq!(schedule.decide(0, &around), Decisions::default());
    assert_eq!((schedule.pairs(), schedule.running()), (2, 2));
    for Start { pair, .. } in running {
        schedule.ended(0, pair, &Ending::NotNow(Side::Mine, NotNow::NotHolder, Repaired::default()));
    }
    schedule.decide(0, &around);
    assert_eq!(schedule.pairs(), 0);
}

/// The situation of node 0 of three, without load.
fn surroundings(q: u32, work: impl FnOnce(&ScheduleInput<'_>)) {
    let size = size(q);
    let ready = size.partitions().filter(|p| owner(*p, 3) == node(0)).collect();
    let holder = |partition| Some(owner(partition, 3));
    let interval_ms = 15_000;
    work(&ScheduleInput {
        size,
        n: 3,
        ready: &ready,
        unverified: &NONE,
        holder: &holder,
        limit: 2,
        interval_ms,
        pressure: 0,
    });
}

#[test]
fn roots_are_compared_per_node_and_unequal_pairs_get_an_exchange() {
    surroundings(64, |around| {
        let mut schedule = Schedule::default();
        let Decisions { surveys: root_comparisons, starts } = schedule.decide(0, around);
        assert_eq!(starts, []);
        let partners: BTreeSet<NodeId> =
            root_comparisons.iter().map(|root_comparison| root_comparison.partner).collect();
        assert_eq!((root_comparisons.len(), partners.len()), (3, 3), "63 is this node's, and so is 0");
        let all: BTreeSet<Pair> = root_comparisons
            .iter()
            .flat_map(|root_comparison| root_comparison.pairs.iter().copied())
            .collect();
        assert_eq!(all.len(), schedule.pairs());
        assert_eq!(schedule.decide(50, around), Decisions::default(), "one at a time with each");

        assert_eq!(schedule.due_ms(15_000), None, "all of them are being looked at");

        let root_comparison =
            root_comparisons.iter().max_by_key(|root_comparison| root_comparison.pairs.len()).unwrap();
        let mut sights = vec![RootMatch::Equal; root_comparison.pairs.len()];
        (sights[3], sights[5]) = (RootMatch::Unequal, RootMatch::NotNow(Side::Theirs, NotNow::Building));
        let ended = schedule.root_comparison_ended(100, root_comparison, Some(&sights));
        assert_eq!(ended.len(), root_comparison.pairs.len() - 1);
        assert!(ended.iter().all(|(pair, _)| *pair != root_comparison.pairs[3]));
        let building = Ending::NotNow(Side::Theirs, NotNow::Building, Repaired::default());
        assert!(ended.contains(&(root_comparison.pairs[5], building)));
        let begun = schedule.decide(100, around);
        assert_eq!(begun.surveys, []);
        let due_ms = schedule.due_ms(15_000).unwrap();
        assert!((1850..=2100).contains(&due_ms), "{due_ms}: the one whose trees were being built");
        let begun: Vec<Pair> = begun.starts.into_iter().map(|start| start.pair).collect();
        assert_eq!(begun, [root_comparison.pairs[3]]);

        // The pair whose trees were being built is compared again, alone. A pair that needs an exchange is not part of
        // a root comparison.
        schedule.ended(200, root_comparison.pairs[3], &Ending::Unsettled(vec![7]));
        let soon = schedule.decide(2100, around);
        assert_eq!(soon.surveys.len(), 1);
        assert_eq!(soon.surveys[0].pairs, [root_comparison.pairs[5]]);
        let second =
            Start { pair: root_comparison.pairs[3], partner: root_comparison.partner, before: Some(vec![7]) };
        assert_eq!(soon.starts, [second]);
    });
}

#[test]
fn a_root_comparison_includes_pairs_that_are_due_soon() {
    surroundings(64, |around| {
        let mut schedule = Schedule::default();
        let mut root_comparisons = Vec::new();
        for now_ms in (0..60_000).step_by(50) {
            for root_comparison in schedule.decide(now_ms, around).surveys {
                let equal = vec![RootMatch::Equal; root_comparison.pairs.len()];
                schedule.root_comparison_ended(now_ms, &root_comparison, Some(&equal));
                root_comparisons.push((root_comparison.partner, now_ms, root_comparison.pairs.len()));
            }
        }
        for partner in [0, 1, 2].map(node) {
            let of: Vec<_> = root_comparisons.iter().filter(|(with, ..)| *with == partner).collect();
            assert_eq!(of.len(), 5, "{of:?}: every 13 s or so");
            assert!(of.windows(2).all(|two| two[0].2 == two[1].2 && two[1].1 - two[0].1 <= 15_000));
        }
    });
}

#[test]
fn more_pairs_than_one_root_comparison_may_have_are_looked_at_by_the_next() {
    surroundings(16_384, |around| {
        let mut schedule = Schedule::default();
        let mut met = BTreeSet::new();
        for now_ms in (0..15_000).step_by(50) {
            for root_comparison in schedule.decide(now_ms, around).surveys {
                assert!(root_comparison.pairs.len() <= ROOT_COMPARISON_TREES_MAX);
                met.extend(root_comparison.pairs.iter().copied());
                let equal = vec![RootMatch::Equal; root_comparison.pairs.len()];
                schedule.root_comparison_ended(now_ms, &root_comparison, Some(&equal));
            }
            if met.len() == schedule.pairs() {
                assert!(now_ms <= 3000, "{now_ms}");
                return;
            }
        }
        panic!("{} of {} in one interval", met.len(), schedule.pairs());
    });
}

#[test]
fn a_node_with_much_to_do_looks_at_fewer_roots_and_then_at_none() {
    surroundings(64, |around| {
        let busy = ScheduleInput { pressure: PRESSURE_STOP, ..*around };
        assert_eq!(Schedule::default().decide(0, &busy), Decisions::default());
        let off = ScheduleInput { limit: 0, ..*around };
        assert_eq!(Schedule::default().decide(0, &off), Decisions::default());
        let slow = ScheduleInput { pressure: PRESSURE_SLOW, ..*around };
        let mut schedule = Schedule::default();
        assert_eq!(schedule.decide(0, &slow).surveys.len(), 1, "one at a time in all");
        assert_eq!(schedule.decide(0, &slow), Decisions::default());
    });
}

#[test]
fn pairs_of_a_root_comparison_are_not_forgotten_before_its_end() {
    surroundings(64, |around| {
        let mut schedule = Schedule::default();
        let root_comparisons = schedule.decide(0, around).surveys;
        let (pairs, nothing) = (schedule.pairs(), BTreeSet::new());
        let gone = ScheduleInput { ready: &nothing, ..*around };
        schedule.decide(50, &gone);
        assert_eq!(schedule.pairs(), pairs);
        for root_comparison in root_comparisons {
            schedule.root_comparison_ended(100, &root_comparison, None);
        }
        assert_eq!(schedule.decide(150, &gone), Decisions::default());
        assert_eq!(schedule.pairs(), 0);
    });
}

#[test]
fn a_pair_that_was_taken_along_and_is_not_equal_is_compared_at_once() {
    surroundings(64, |around| {
        let mut schedule = Schedule::default();
        for root_comparison in schedule.decide(0, around).surveys {
            let equal = vec![RootMatch::Equal; root_comparison.pairs.len()];
            schedule.root_comparison_ended(0, &root_comparison, Some(&equal));
        }
        // The first pair with each node is due now, the last one in two seconds.
        let at_ms = schedule.due_ms(15_000).unwrap();
        let root_comparisons = schedule.decide(at_ms, around).surveys;
        assert!(!root_comparisons.is_empty());
        for root_comparison in &root_comparisons {
            let unequal = vec![RootMatch::Unequal; root_comparison.pairs.len()];
            assert_eq!(schedule.root_comparison_ended(at_ms, root_comparison, Some(&unequal)), []);
        }
        assert_eq!(schedule.due_ms(15_000), Some(0));
        let mut begun = BTreeSet::new();
        loop {
            let starts = schedule.decide(at_ms, around).starts;
            if starts.is_empty() {
                break;
            }
            for Start { pair, .. } in starts {
                begun.insert(pair);
                schedule.ended(at_ms, pair, &Ending::Equal);
            }
        }
        assert_eq!(
            begun,
            root_comparisons.into_iter().flat_map(|root_comparison| root_comparison.pairs).collect()
        );
    });
}

#[test]
fn failed_pair_skips_root_comparisons_until_an_exchange_succeeds() {
    surroundings(64, |around| {
        let mut schedule = Schedule::default();
        let root_comparison = schedule.decide(0, around).surveys.remove(0);
        let mut sights = vec![RootMatch::Equal; root_comparison.pairs.len()];
        sights[0] = RootMatch::Unequal;
        schedule.root_comparison_ended(0, &root_comparison, Some(&sights));
        let silent = root_comparison.pairs[0];
        assert_eq!(schedule.decide(0, around).starts[0].pair, silent);
        let why = "planted".to_owned();
        let gave_up = Ending::GaveUp { side: Side::Theirs, why, repaired: Repaired::default() };
        schedule.ended(46_000, silent, &gave_up);
        // The others are overdue and are compared without it. This pair waits until it is due itself.
        let decisions = schedule.decide(46_000, around);
        let again = decisions.surveys.iter().find(|again| again.partner == root_comparison.partner).unwrap();
        assert_eq!(again.pairs.len(), root_comparison.pairs.len() - 1);
        assert!(!again.pairs.contains(&silent));
        assert_eq!(decisions.starts, []);
        let begun = schedule.decide(48_000, around).starts;
        assert_eq!(begun.iter().map(|start| start.pair).collect::<Vec<_>>(), [silent]);
        schedule.ended(48_010, silent, &Ending::Equal);
        let later = schedule.decide(75_000, around);
        assert_eq!(later.starts, []);
    });
}

#[test]
fn an_unverified_partition_starts_comparisons_with_all_replicas() {
    let (mut schedule, size, mine) = (Schedule::default(), size(64), Partition(9));
    let ready = size.partitions().filter(|partition| owner(*partition, 3) == owner(mine, 3)).collect();
    let around = |unverified| ScheduleInput {
        size,
        n: 3,
        ready: &ready,
        unverified,
        holder: &|partition| Some(owner(partition, 3)),
        limit: 100,
        interval_ms: 15_000,
        pressure: 0,
    };
    let unverified = BTreeSet::from([mine]);
    let begun = starts(&mut schedule, 0, &around(&unverified));
    let with_mine: Vec<Pair> =
        begun.iter().map(|start| start.pair).filter(|pair| pair.mine == mine).collect();
    assert_eq!(with_mine.len(), 6, "two others in each of three groups: {with_mine:?}");
    for (at, pair) in with_mine.iter().enumerate() {
        assert!(!schedule.is_verified(size, 3, mine), "after {at} of them");
        let repaired = Repaired::default();
        let ending = if at % 2 == 0 { Ending::Equal } else { Ending::Repaired { repaired, more: false } };
        schedule.ended(1, *pair, &ending);
    }
    assert!(schedule.is_verified(size, 3, mine));

    // A comparison counts only if it began after the last missed write.
    let mut missed = schedule.clone();
    missed.compare_anew(&unverified);
    for (now_ms, misses_a_write) in [(100_000, true), (200_000, false)] {
        assert!(!missed.is_verified(size, 3, mine));
        let begun = starts(&mut missed, now_ms, &around(&unverified));
        if misses_a_write {
            missed.compare_anew(&unverified);
        }
        for start in begun {
            missed.ended(now_ms, start.pair, &Ending::Equal);
        }
    }
    assert!(missed.is_verified(size, 3, mine));

    starts(&mut schedule, 2, &around(&NONE));
    assert!(!schedule.is_verified(size, 3, mine), "the pairs that others begin are forgotten");
}

#[test]
fn catching_up_waits_only_for_replicas_that_can_be_compared() {
    let (mut schedule, mine) = (Schedule::default(), Partition(9));
    let ready = BTreeSet::from([mine]);
    let around = ScheduleInput {
        size: size(64),
        n: 3,
        ready: &ready,
        unverified: &ready,
        holder: &|partition| Some(owner(partition, 3)).filter(|holder| *holder != node(2)),
        limit: 100,
        interval_ms: 15_000,
        pressure: 0,
    };
    let mut round = |now_ms, ending: Ending| {
        for start in starts(&mut schedule, now_ms, &around) {
            schedule.ended(now_ms, start.pair, &ending);
        }
        let is_caught_up = schedule.is_caught_up(mine, &around);
        if is_caught_up {
            schedule.compare_anew(&ready);
        }
        is_caught_up
    };
    let refusal = |why| Ending::NotNow(Side::Theirs, why, Repaired::default());

    assert!(round(0, Ending::Equal), "the node that is down is not waited for");
    assert!(!round(10_000, refusal(NotNow::Busy)) && !round(20_000, refusal(NotNow::Busy)));
    assert!(!round(30_000, refusal(NotNow::Building)) && round(40_000, refusal(NotNow::Building)));
}
