//! Time never hides, deletes or revives data. These runs have one fault after the other, and each lasts longer than the
//! module keeps anything. `readers` and `deletions` are the clients with their oracles.

pub mod deletions;
pub mod readers;

use ringwork_core::module::testing::Draw;
use ringwork_runtime::cluster::administration::Change;
use ringwork_sim::faults::between;
use ringwork_sim::plan::Plan;
use ringwork_sim::world::{WITHIN, World};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

const YEAR_MS: i64 = 365 * 86_400_000;
/// Longer than the failure detector takes, so that fallbacks get hints.
const AWAY: Duration = Duration::from_secs(15);
/// After this time in a whole cluster, every write is on all its replicas' disks.
const RECOVERY: Duration = Duration::from_secs(12);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum LongFault {
    Absence,
    Partition,
    RestingHints,
    RestingTransfer,
    LoneServer,
    WrongClock,
    OldSnapshot,
    LostDisk,
    NewOwners,
}

const FAULTS: [LongFault; 12] = {
    use LongFault::*;
    [
        Absence,
        Partition,
        Partition,
        RestingHints,
        RestingHints,
        RestingTransfer,
        LoneServer,
        WrongClock,
        WrongClock,
        OldSnapshot,
        LostDisk,
        NewOwners,
    ]
};

/// The faults of a run, and what the oracles have to know about them.
struct Faults {
    /// How long a fault rests at least. It may take twice as long.
    rest: Duration,
    count: u64,
    /// When the last one ended, with the cluster's recovery. `None` during a fault.
    calm_since: Cell<Option<Duration>>,
    are_over: Cell<bool>,
    /// The only nodes that may refuse to serve with their data.
    set_back: RefCell<BTreeSet<u8>>,
    had_wrong_clock: Cell<bool>,
}

/// The plan of a run whose clients and faults are all in its final check.
fn plan_of(seed: u64, service: &'static str) -> Plan {
    let plan = Plan::of(seed, |_| service);
    Plan {
        founders: plan.founders.min(4),
        spares: 4,
        ring_size: 8,
        keys: 0,
        faults: Vec::new(),
        faults_for: Duration::from_secs(1),
        transfer_bytes_per_second: None,
        rebuild_interval: Duration::from_secs(600),
        skews_ms: plan.skews_ms.iter().map(|skew_ms| skew_ms % 100).collect(),
        ..plan
    }
}

/// A member that serves.
fn any_node(world: &World, draw: &mut Draw) -> Option<u8> {
    let mut nodes = world.serving();
    nodes.retain(|node| world.invited.borrow().contains(node));
    draw.pick(&nodes).copied()
}

fn pause_transfers(world: &World, is_paused: bool) {
    world.note(&format!("transfers rest: {is_paused}"));
    for core in world.machines.iter().filter_map(|machine| machine.core()) {
        core.handoff.set_paused(is_paused);
    }
}

async fn until(world: &World, what: &str, holds: impl Fn() -> bool) {
    let deadline = world.now() + 3 * WITHIN;
    while !holds() {
        if world.now() > deadline {
            return world.breaks(format!("it takes too long until {what}"));
        }
        sleep(Duration::from_millis(200)).await;
    }
}

async fn until_settled(world: &World) {
    let is_settled = |node: &u8| world.status(*node).is_some_and(|status| status.settled);
    until(world, "the cluster has healed", || {
        world.down() == 0 && world.is_whole() && world.serving().iter().all(is_settled)
    })
    .await;
}

/// Starts a new node, and commits its join at `at`.
async fn take_in(world: &World, at: u8, replaced: Option<u8>, is_resting: bool) {
    let Some(new) = world.machines.iter().find(|machine| machine.starts.get() == 0) else { return };
    world.invited.borrow_mut().push(new.number);
    world.start(new.number);
    until(world, "a join is staged", || world.status(at).is_some_and(|status| !status.staged.is_empty()))
        .await;
    pause_transfers(world, is_resting);

    if let Some(old) = replaced {
        let change = Change::Replace { old: format!("n{old}"), new: new.name() };
        let _ = world.administer(at, |administration| administration.stage(change)).await;
    }
    let _ = world.administer(at, |administration| administration.plan()).await;
    let committed = world.administer(at, |administration| administration.commit()).await;
    world.note(&format!("{} joins in the place of {replaced:?}: {:?}", new.name(), committed.map(drop)));
}

impl Faults {
    fn new(rest: Duration, count: u64) -> Self {
        Self {
            rest,
            count,
            calm_since: Cell::new(Some(Duration::ZERO)),
            are_over: Cell::new(false),
            set_back: RefCell::default(),
            had_wrong_clock: Cell::new(false),
        }
    }

    /// Whether the cluster has been healthy since this time.
    fn is_calm_since(&self, time: Duration) -> bool {
        self.calm_since.get().is_some_and(|since| since <= time)
    }

    async fn inject(&self, world: &Rc<World>) {
        let mut draw = world.draw();
        sleep(if self.count == 0 { 2 * self.rest } else { between(&mut draw, 2_000, 10_000) }).await;

        for _ in 0..self.count {
            let fault = *draw.pick(&FAULTS).unwrap();
            world.note(&format!("a fault begins: {fault:?}"));
            self.calm_since.set(None);
            self.happen(world, fault, &mut draw).await;

            until_settled(world).await;
            sleep(RECOVERY).await;
            until_settled(world).await;
            world.note(&format!("the cluster has recovered from {fault:?}"));
            self.calm_since.set(Some(world.now()));
            sleep(between(&mut draw, 0, 10_000)).await;
        }
        self.are_over.set(true);
        self.check_endings(world);
    }

    async fn happen(&self, world: &Rc<World>, fault: LongFault, draw: &mut Draw) {
        let members = world.invited.borrow().clone();
        let victim = *draw.pick(&members).unwrap();
        let others = Vec::from_iter(members.iter().copied().filter(|node| *node != victim));
        let other = *draw.pick(&others).unwrap();
        let machine = world.machine(victim);
        let rest = self.rest + between(draw, 0, self.rest.as_millis() as u64);

        match fault {
            LongFault::Absence => {
                machine.kill(&world.around).await;
                sleep(rest).await;
                world.start(victim);
            }
            LongFault::Partition => {
                let side =
                    if members.len() > 3 && draw.one_in(2) { vec![victim, other] } else { vec![victim] };
                for (one, other) in
                    members.iter().flat_map(|one| members.iter().map(move |other| (one, other)))
                {
                    if side.contains(one) != side.contains(other) {
                        world.around.network.cut(*one, *other);
                    }
                }
                sleep(if draw.one_in(3) { between(draw, 2_000, 12_000) } else { rest }).await;
                world.around.network.mend_all();
            }
            LongFault::RestingHints => {
                pause_transfers(world, true);
                machine.kill(&world.around).await;
                sleep(AWAY).await;
                world.start(victim);
                sleep(rest).await;
                pause_transfers(world, false);
            }
            LongFault::RestingTransfer => {
                take_in(world, other, None, true).await;
                sleep(rest).await;
                pause_transfers(world, false);
            }
            LongFault::LoneServer => {
                for node in &others {
                    world.machine(*node).kill(&world.around).await;
                }
                sleep(rest).await;
                machine.kill(&world.around).await;
                others.iter().for_each(|node| world.start(*node));
                sleep(rest).await;
                world.start(victim);
            }
            LongFault::WrongClock => self.set_clock_wrong(world, victim, other, rest, draw).await,
            LongFault::OldSnapshot => {
                let copy = machine.disk.copy();
                sleep(rest).await;
                self.set_back.borrow_mut().insert(victim);
                machine.set_back(&world.around, &copy, draw.one_in(2)).await;
                world.start(victim);
            }
            LongFault::LostDisk => {
                machine.wipe(&world.around, true).await;
                sleep(between(draw, 500, 8_000)).await;
                world.start(victim);
            }
            // Node 1 is the seed of all others.
            LongFault::NewOwners => {
                for old in members.into_iter().filter(|node| *node != 1) {
                    take_in(world, 1, Some(old), false).await;
                    sleep(Duration::from_secs(2)).await;
                    until_settled(world).await;
                }
            }
        }
    }

    /// With `other` down, a cluster of three has no majority against the wrong clock.
    async fn set_clock_wrong(&self, world: &World, victim: u8, other: u8, rest: Duration, draw: &mut Draw) {
        let machine = world.machine(victim);
        let right_ms = machine.clock.skew_ms();
        let years = [-3, -1, 1, 1, 20][draw.below(5) as usize];
        self.had_wrong_clock.set(true);

        if !draw.one_in(4) {
            world.machine(other).kill(&world.around).await;
        }
        if draw.one_in(2) {
            machine.kill(&world.around).await;
        }
        world.note(&format!("the clock of n{victim} is {years} years wrong"));
        machine.clock.set_skew_ms(years * YEAR_MS);
        world.start(victim);
        sleep(rest).await;

        if draw.one_in(2) {
            machine.kill(&world.around).await;
        }
        world.note(&format!("the clock of n{victim} is right again"));
        machine.clock.set_skew_ms(right_ms);
        world.start(victim);
        world.start(other);
    }

    /// The supervisor rebuilds a node whose data is too old. Only one that has gone back in time may need that.
    fn check_endings(&self, world: &World) {
        for machine in world.machines.iter().filter(|it| !self.set_back.borrow().contains(&it.number)) {
            if let Some(why) = machine.endings.borrow().iter().find(|why| why.contains("would come back")) {
                world.breaks(format!(
                    "P19: {} has stopped, although its data is sound: {why}",
                    machine.name()
                ));
            }
        }
    }
}
