//! Properties of transfers in random simulations, and tests that violations of the rules would be found.

use super::simulation::{BATCH_ITEMS, ITEM_BYTES, PARTITION, Scenario, WINDOW, World};
use crate::mutant::{Mutant, plant};

const CALM_STEPS: usize = 60_000;

fn everything() -> Scenario {
    Scenario {
        steps: 4000,
        keys: 6,
        writes: true,
        cuts: true,
        parts: true,
        crashes: true,
        kills: false,
        wipes: true,
        plans: true,
        false_alarms: true,
    }
}

#[test]
fn nothing_acknowledged_is_lost_nothing_dropped_too_early_and_it_ends() {
    let (mut flips, mut drops, mut resumed) = (0, 0, 0);
    for seed in 0..300 {
        let nodes = 2 + seed as usize % 3;
        // Some have fewer kinds of events, so that more transfers are completed.
        let calmer = Scenario { crashes: seed % 4 < 2, parts: seed % 8 < 4, ..everything() };
        let scenario = Scenario { false_alarms: seed % 5 == 0, ..calmer };
        let mut world = World::new(seed, nodes, scenario);
        world.fill();
        let broken = world.run(CALM_STEPS);
        assert!(broken.is_empty(), "seed {seed}: {broken:#?}");
        flips += world.flips;
        drops += world.drops;
        resumed += world.resumed;
    }
    assert!(flips > 150 && drops > 400 && resumed > 100, "{flips} flips, {drops} drops, {resumed} resumed");
}

#[test]
fn without_faults_a_plan_is_followed_under_a_load_that_never_pauses() {
    for seed in 0..40 {
        let scenario = Scenario { steps: 0, keys: 6, writes: true, ..Scenario::default() };
        let mut world = World::new(seed, 3, scenario);
        world.fill();
        world.plan(0, 1);
        let mut steps = 0;
        while world.flips == 0 {
            world.step(false);
            steps += 1;
            assert!(steps < 20_000, "seed {seed}: ownership does not pass");
        }
        let broken = world.run(CALM_STEPS);
        assert!(broken.is_empty(), "seed {seed}: {broken:#?}");
    }
}

/// Connections break and either side is killed, but no written data is lost. Then no more data is sent twice than was
/// under way.
#[test]
fn an_interruption_costs_no_more_than_a_window() {
    let (mut resumed, mut interrupted) = (0, 0);
    for seed in 0..200 {
        let keys = 40;
        let scenario = Scenario { steps: 2500, keys, cuts: true, kills: true, ..Scenario::default() };
        let mut world = World::new(seed, 2, scenario);
        world.fill();
        world.plan(0, 1);
        let broken = world.run(CALM_STEPS);
        assert!(broken.is_empty(), "seed {seed}: {broken:#?}");
        let once = 2 * u64::from(keys) * ITEM_BYTES;
        let window = u64::from(WINDOW) * BATCH_ITEMS as u64 * ITEM_BYTES;
        let most = once + world.interruptions * window;
        assert!(world.sent_bytes <= most, "seed {seed}: {} sent, at most {most}", world.sent_bytes);
        resumed += world.resumed;
        interrupted += world.interruptions;
        assert_eq!(world.nodes[0].ownership().hop, 1, "{PARTITION} has moved once");
    }
    assert!(resumed > 100, "{resumed} of {interrupted} were resumed");
}

/// The failure that a deliberate fault causes, if it shows with any seed.
fn found(mutant: Mutant, scenario: Scenario, seeds: u64) -> Option<String> {
    plant(Some(mutant));
    let found = (0..seeds).find_map(|seed| {
        let mut world = World::new(seed, 2 + seed as usize % 3, scenario);
        world.fill();
        let broken = world.run(CALM_STEPS / 4);
        broken.last().cloned()
    });
    plant(None);
    found
}

#[test]
fn to_drop_before_the_receiver_has_confirmed_is_found() {
    let how = found(Mutant::DropBeforeConfirmed, everything(), 400).unwrap();
    assert!(how.contains("nowhere"), "{how}");
}

/// Node 0 has sent all data to node 1, whose acknowledgements are still under way. Node 1 then gets another claimant's
/// target, according to which the partition stays where it is. So node 1 returns the data, and drops it after the
/// confirmation. Only then do the acknowledgements arrive.
fn new_owner_offers_back_its_copy() -> World {
    let scenario = Scenario { keys: 1, ..Scenario::default() };
    let mut world = World::new(1, 3, scenario);
    world.fill();
    world.plan(0, 1);
    world.gossip(0, 1);
    world.decide(0);
    world.carry(0, 1, 0);
    world.work_off(1);
    world.carry(0, 0, 1);
    world.work_off(0);
    world.carry(0, 9, 0);
    world.work_off(1);
    assert!(world.nodes[1].disk.inbound.is_some());
    world.plan(1, 0);
    assert!(world.nodes[1].disk.inbound.is_none(), "it is a hint now");
    world.decide(1);
    for _ in 0..9 {
        world.carry(1, 9, 9);
        world.work_off(1);
        // Only messages from node 1: node 0 receives nothing for its own transfer.
        world.work_off(0);
    }
    assert_eq!(world.drops, 1, "node 1 has given it back");
    // The acknowledgements, but not the message after them that ends the transfer.
    world.carry(0, 0, 2);
    world.work_off(0);
    world
}

#[test]
fn ignoring_an_offer_from_the_new_owner_is_found() {
    let mut world = new_owner_offers_back_its_copy();
    assert_eq!(world.flips, 0);
    let broken = world.run(CALM_STEPS);
    assert!(broken.is_empty(), "{broken:#?}");

    plant(Some(Mutant::IgnoreHeirsOffer));
    let world = new_owner_offers_back_its_copy();
    plant(None);
    let how = world.broken.last().cloned().unwrap_or_default();
    assert!(how.contains("lacks"), "{how}");
}

#[test]
fn to_resume_without_what_has_changed_is_found() {
    let how = found(Mutant::ForgetDirty, everything(), 400).unwrap();
    assert!(how.contains("lacks") || how.contains("nowhere"), "{how}");
}

mod ends;
mod plans;
