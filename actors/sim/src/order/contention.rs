//! The history check for busy keys: an acknowledged write stays, and counts once. A seed has 1 to 100 clients on as few
//! as one key, and one or several workers on each node. It may shrink the runtime's bounds ([`knobs`]) and split the
//! network. Each node is also called in the first moment after its start.

use super::ledger::Fact;
use super::overlapping::{Overlapping, Request};
use super::{Ended, Observed, Operations, inject_faults, plan_of, service_of, slow_links};
use crate::faults::between;
use crate::host::Pace;
use crate::plan::{Plan, hash_of};
use crate::service::{Clients, Later};
use crate::workers;
use crate::workload::{Client, run_seeds};
use crate::world::{Report, World};
use ringwork_core::knobs;
use ringwork_core::module::testing::Draw;
use ringwork_core::ring::KeyHash;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{sleep, timeout};

/// The larger faults of the seeds in which a majority is always reachable, and of the others.
const FAULTS: &[&str] = &["kill", "stop", "reset", "membership"];
const FAULTS_WITH_SPLITS: &[&str] = &["kill", "isolate", "halves", "pause", "membership"];
const FAULTS_FOR: Duration = Duration::from_secs(15);
/// The clients send in waves, with this much time for each client. So all seeds have about as many requests.
const WAVE_MS_PER_CLIENT: u64 = 15;
/// After this many writes other keys are used, so that values stay small.
const WRITES_PER_KEYS: u64 = 200;
/// How often a client sends a write that it may repeat, and how long it waits for each answer.
const ATTEMPTS_MAX: u64 = 6;
const PATIENCE: Duration = Duration::from_millis(700);
/// How many seconds the last read of a key may fail, or find work that is not finished.
const LAST_READS_MAX: u64 = 120;

/// Runs the check of contention with each seed. Failures are reported, and repeated, as by [`crate::simulate`].
pub fn check_contention<O: Operations>(
    seeds: impl IntoIterator<Item = u64>,
    operations: impl Fn() -> O + Sync,
) {
    run_seeds(seeds, &|seed, readable| run(seed, operations(), readable));
}

/// Runs the check of contention with one seed on the calling thread. With `readable`, the report has the trace.
pub fn run<O: Operations>(seed: u64, operations: O, readable: bool) -> Report {
    let mut draw = Draw::from_seed(seed ^ hash_of("contention"));
    let mut one_of = |all: &[u64]| all[draw.below(all.len() as u64) as usize];
    let (clients, keys) = (one_of(&[1, 3, 8, 30, 100, 100]), one_of(&[1, 1, 2, 4]));
    workers::set(one_of(&[1, 2, 6]), seed);
    knobs::shrink(draw.one_in(2).then_some(seed));

    let (operations, (histories, numbers)) = (Rc::new(operations), Default::default());
    let check = Check { operations: operations.clone(), keys, has_splits: seed % 2 == 1, histories, numbers };
    let plan = Plan { clients, spares: 1, faults_for: FAULTS_FOR, ..plan_of::<O>(seed) };
    let report = crate::world::run(plan, service_of(operations, Rc::new(Rc::new(check))), readable);

    knobs::shrink(None);
    workers::set(1, seed);
    report
}

struct Check<O> {
    operations: Rc<O>,
    keys: u64,
    has_splits: bool,
    histories: RefCell<BTreeMap<String, Overlapping>>,
    numbers: Cell<u64>,
}

impl<O: Operations> Check<O> {
    fn history<T>(&self, key: &str, what: impl FnOnce(&mut Overlapping) -> T) -> T {
        what(self.histories.borrow_mut().entry(key.to_owned()).or_default())
    }

    /// A new number, and one of the keys that are in use.
    fn next(&self, client: &Client<O::Module>) -> (u64, String) {
        let number = self.numbers.get() + 1;
        self.numbers.set(number);
        (number, self.key(client.below(self.keys)))
    }

    fn key(&self, which: u64) -> String {
        format!("key{}", self.numbers.get() / WRITES_PER_KEYS * self.keys + which)
    }

    /// The node with the first replica of a key that is in use, as the node `at` sees it.
    fn first_replica(&self, world: &World, at: u8) -> Option<u8> {
        let hash = KeyHash::of(world.plan().service, &self.operations.routing_key(&self.key(0)));
        let first = world.machine(at).core()?.ring.load().primary_preflist(&hash, 1).first()?.node;
        world
            .healthy()
            .into_iter()
            .find(|node| world.machine(*node).core().is_some_and(|core| core.id == first))
    }

    /// Until when a read that begins now must have the acknowledged requests. Both sides of a split take writes.
    fn begun(&self, key: &str) -> u64 {
        if self.has_splits && !O::BY_MAJORITY { 0 } else { self.history(key, |history| history.now) }
    }

    fn judge(&self, client: &Client<O::Module>, key: &str, observed: &Observed, begun: u64) {
        let fault = self.history(key, |history| history.fault_of(observed, begun));
        client.require(fault.is_none(), format_args!("{key} {}", fault.unwrap_or_default()));
    }

    async fn client(self: Rc<Self>, client: Client<O::Module>, wave_ms: u64) {
        while client.goes_on() {
            let pause_ms = wave_ms - client.now().as_millis() as u64 % wave_ms + client.below(10);
            sleep(Duration::from_millis(pause_ms)).await;

            let (number, key) = self.next(&client);
            if client.below(6) == 0 {
                self.read(&client, &key, self.begun(&key)).await;
            } else if O::IS_IDEMPOTENT {
                self.write_repeatedly(&client, &key, number).await;
            } else if self.write(&client, None, &key, number).await == Ended::Done && client.below(2) == 0 {
                self.take_back(&client, &key, number).await;
            }
        }
    }

    /// Writes at each node as soon as it serves again.
    async fn first_caller(self: Rc<Self>, client: Client<O::Module>, world: Rc<World>) {
        let mut before = world.serving();
        while client.goes_on() {
            sleep(Duration::from_millis(2)).await;
            let serving = world.serving();
            for node in serving.iter().filter(|node| !before.contains(node)) {
                for _ in 0..4 {
                    let (number, key) = self.next(&client);
                    self.write(&client, Some(*node), &key, number).await;
                }
            }
            before = serving;
        }
    }

    async fn write(&self, client: &Client<O::Module>, node: Option<u8>, key: &str, number: u64) -> Ended {
        let (operations, name, begun) = (self.operations.clone(), key.to_owned(), self.begun(key));
        let write = |calls| async move { operations.write_and_read(calls, &name, number).await };
        client.note(&format!("writes {number} to {key}"));
        self.history(key, |history| history.begin(Request::Write(number)));

        let answer = match node {
            Some(node) => client.ask_at(node, write).await,
            None => client.ask(write).await,
        };
        let (ended, observed) = answer.unwrap_or((Ended::Unknown, Observed::default()));
        self.history(key, |history| history.end(Request::Write(number), ended));
        self.judge(client, key, &observed, begun);
        ended
    }

    /// An attempt goes on when its client gives up, and some acknowledgements are lost.
    async fn write_repeatedly(&self, client: &Client<O::Module>, key: &str, number: u64) {
        for attempt in 0..ATTEMPTS_MAX {
            let patience = if attempt == 0 && client.below(4) == 0 { Duration::ZERO } else { PATIENCE };
            match timeout(patience, self.write(client, None, key, number)).await {
                Ok(Ended::Done) if client.below(4) > 0 => return,
                Ok(_) => sleep(Duration::from_millis(client.below(500))).await,
                Err(_) => {}
            }
        }
    }

    async fn take_back(&self, client: &Client<O::Module>, key: &str, number: u64) {
        let (operations, name) = (self.operations.clone(), key.to_owned());
        client.note(&format!("takes {number} back from {key}"));
        self.history(key, |history| history.begin(Request::TakeBack(number)));

        let ended = client.ask(|calls| async move { operations.take_back(calls, &name, number).await }).await;
        self.history(key, |history| history.end(Request::TakeBack(number), ended.unwrap_or(Ended::Unknown)));
    }

    async fn read(&self, client: &Client<O::Module>, key: &str, begun: u64) -> Option<Observed> {
        let (operations, name) = (self.operations.clone(), key.to_owned());
        client.note(&format!("reads {key}"));
        let observed = client.ask(|calls| async move { operations.read(calls, &name).await }).await??;
        self.judge(client, key, &observed, begun);
        Some(observed)
    }

    async fn read_finally(&self, client: &Client<O::Module>, key: &str) {
        let mut missing = "it can be read";
        for _ in 0..LAST_READS_MAX {
            if let Some(observed) = self.read(client, key, u64::MAX).await {
                let pending = |fact: &Fact| if let Fact::Pending(what) = fact { Some(*what) } else { None };
                let Some(what) = observed.0.iter().find_map(pending) else { return };
                missing = what;
            }
            sleep(Duration::from_secs(1)).await;
        }
        client.require(false, format_args!("for {key} this never holds: {missing}"));
    }
}

impl<O: Operations> Clients for Rc<Check<O>> {
    fn start(&self, world: &Rc<World>, stopped: &Rc<Cell<bool>>) -> Vec<JoinHandle<()>> {
        world.history.borrow_mut().members_change = true;
        let (count, faults) =
            (world.plan().clients, if self.has_splits { FAULTS_WITH_SPLITS } else { FAULTS });
        let client = |number| Client::new(world, number, stopped.clone());

        let others = [
            spawn_local(self.clone().first_caller(client(count), world.clone())),
            spawn_local(interrupt_waves(world.clone(), world.draw(), self.clone())),
            spawn_local(slow_links(world.clone(), world.draw())),
            spawn_local(inject_faults(world.clone(), world.draw(), faults)),
        ];
        let start = |number| spawn_local(self.clone().client(client(number), count * WAVE_MS_PER_CLIENT));
        (0..count).map(start).chain(others).collect()
    }

    fn check(&self, world: &Rc<World>) -> Later<()> {
        let (check, client) = (self.clone(), Client::new(world, world.plan().clients + 1, Rc::default()));
        Box::pin(async move {
            let keys: Vec<String> = check.histories.borrow().keys().cloned().collect();
            for key in &keys {
                check.read_finally(&client, key).await;
            }
            let has_written = check.histories.borrow().values().any(|history| history.now > 0);
            client.require(has_written, "no write was acknowledged");
        })
    }
}

/// Pauses a node, or drops what it sends, just when the requests of a wave reach it. The pauses are too short for the
/// failure detector.
async fn interrupt_waves<O: Operations>(world: Rc<World>, mut draw: Draw, check: Rc<Check<O>>) {
    let (network, wave_ms) = (&world.around.network, world.plan().clients * WAVE_MS_PER_CLIENT);
    while world.faults_on() {
        sleep(Duration::from_millis(wave_ms - world.now().as_millis() as u64 % wave_ms + draw.below(6)))
            .await;
        let Some(node) = draw.pick(&world.healthy()).copied().filter(|_| world.faults_on()) else { continue };
        let node = check.first_replica(&world, node).filter(|_| !draw.one_in(3)).unwrap_or(node);

        if check.has_splits && draw.one_in(3) {
            let others = || (1..=world.plan().nodes()).filter(|other| *other != node);
            world.note(&format!("nobody hears n{node}"));
            others().for_each(|other| network.cut(node, other));
            world.while_faults(between(&mut draw, 1000, 5000)).await;
            others().for_each(|other| network.mend(node, other));
        } else {
            world.note(&format!("n{node} pauses"));
            world.machine(node).set_pace(Pace::Stopped);
            sleep(between(&mut draw, 10, 600)).await;
            world.machine(node).set_pace(Pace::Running);
        }
        world.note(&format!("n{node} is back"));
        sleep(between(&mut draw, 100, 800)).await;
    }
}
