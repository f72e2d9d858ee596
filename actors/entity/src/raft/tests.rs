//! The library and our rules round it, as one implementation of Raft. Each step of a [`Group`] asserts its safety.

use super::message::Fitness;
use super::trial::{Group, node};
use ringwork_core::internal::Draw;

const SEEDS: u64 = 100;

/// The first node leads, and one write is acknowledged.
fn working() -> Group {
    let mut group = Group::new();
    group.settle();
    assert!(writes(&mut group, 0));
    group
}

fn writes(group: &mut Group, at: usize) -> bool {
    let before = group.acknowledged.len();
    group.write(at);
    group.pass(10);
    group.acknowledged.len() > before
}

fn term(group: &Group, at: usize) -> u64 {
    group.members[at].replica.as_ref().unwrap().term()
}

#[test]
fn random_faults_lose_nothing() {
    let (mut acknowledged, mut reads, mut copies) = (0, 0, 0);
    for seed in 0..SEEDS {
        let mut draw = Draw::from_seed(seed);
        let choices = Vec::from_iter((0..800).map(|_| draw.below(256) as u8));
        let run = std::panic::catch_unwind(|| {
            let mut group = Group::new();
            group.follow(&choices);
            group.settle();
            (group.acknowledged.len(), group.reads, group.copies)
        });

        let counts = run.unwrap_or_else(|_| panic!("seed {seed}"));
        (acknowledged, reads, copies) = (acknowledged + counts.0, reads + counts.1, copies + counts.2);
    }
    assert!(acknowledged.min(reads).min(copies) > SEEDS as usize, "{acknowledged} {reads} {copies}");
}

#[test]
fn an_idle_group_is_silent() {
    let mut group = working();
    group.pass(20);
    let before = group.messages;
    group.pass(200);
    assert_eq!(group.messages, before);
}

#[test]
fn a_minority_neither_writes_nor_reads() {
    let mut group = working();
    group.members[0].is_cut_off = true;
    group.read(0);
    assert!(!writes(&mut group, 0) && group.reads == 0);

    group.pass(20);
    assert!(writes(&mut group, 1));
    group.settle();
    assert_eq!(group.acknowledged.len(), 2);
}

#[test]
fn a_returning_follower_deposes_nobody() {
    let mut group = working();
    let before = term(&group, 0);
    group.members[2].is_cut_off = true;
    group.pass(200);
    group.settle();
    assert_eq!(term(&group, 0), before);
}

#[test]
fn a_follower_behind_the_log_gets_a_copy() {
    let mut group = working();
    group.members[2].is_cut_off = true;
    assert!((0..120).all(|_| writes(&mut group, 0)));
    group.settle();
    assert_eq!(group.copies, 1);
}

#[test]
fn the_log_for_an_absent_follower_does_not_outgrow_the_rows() {
    let copies_with = |copy_bytes| {
        let mut group = working();
        group.members[0].replica.as_mut().unwrap().copy_bytes = copy_bytes;

        // At the first checkpoint, the follower lacks less than the limit of a log.
        assert!((0..20).all(|_| writes(&mut group, 0)));
        group.members[2].is_cut_off = true;
        assert!((0..20).all(|_| writes(&mut group, 0)));
        group.settle();
        group.copies
    };
    assert_eq!([usize::MAX, 1].map(copies_with), [0, 1]);
}

#[test]
fn all_may_lose_power() {
    let mut group = working();
    (0..3).for_each(|at| group.lose_power(at));
    group.settle();
    assert!(writes(&mut group, 0));
}

#[test]
fn a_replica_counts_again_when_its_volume_is_back() {
    for steps in [2, 6, 40] {
        let mut group = working();
        let original = std::mem::take(&mut group.members[2]);
        group.reconnect(2);
        group.pass(steps);

        group.members[2] = original;
        group.settle();
        group.members[1].is_cut_off = true;
        assert!(writes(&mut group, 0), "after {steps} steps on another volume");
    }
}

#[test]
fn a_lost_disk_makes_no_majority() {
    let mut group = working();
    group.members[2].is_cut_off = true;
    assert!(writes(&mut group, 0));
    group.members[0].is_cut_off = true;
    group.lose_disk(1);
    group.reconnect(2);

    group.pass(200);
    assert_eq!(group.leader(), None);
    group.settle();
}

#[test]
fn a_group_moves_to_other_nodes() {
    let mut group = working();
    group.intended = [4, 3, 1].map(node).into();
    group.settle();
    group.members[..3].iter_mut().for_each(|member| member.is_cut_off = true);
    assert!(writes(&mut group, 4));
}

#[test]
fn an_unfit_leader_makes_way() {
    for fitness in [Fitness::Slow, Fitness::Full] {
        let mut group = working();
        group.members[0].fitness = fitness;
        group.pass(200);
        assert_eq!(group.leader(), Some(1), "{fitness:?}");
        assert!(writes(&mut group, 1));
        group.settle();
    }
}

#[test]
fn damaged_rows_are_replaced() {
    let mut group = working();
    group.members[0].has_damaged_rows = true;
    group.pass(40);
    assert_eq!((group.leader(), group.copies), (Some(1), 1));
    group.settle();
}

#[test]
fn a_log_is_stored_again_from_memory() {
    let mut group = working();
    for at in 0..3 {
        group.store_again(at);
    }
    (0..3).for_each(|at| group.lose_power(at));
    group.settle();
    assert_eq!(group.copies, 0);
}

#[test]
#[cfg(feature = "mutants")]
fn promises_before_their_sync_are_found() {
    use crate::mutant::{Mutant, plant};

    for mutant in [Mutant::AcknowledgeBeforeSync, Mutant::VoteBeforeSync, Mutant::CountLaterEntriesAsSynced] {
        plant(Some(mutant));
        assert!(std::panic::catch_unwind(random_faults_lose_nothing).is_err(), "{mutant:?} is not found");
    }
}
