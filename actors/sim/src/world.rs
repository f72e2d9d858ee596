//! A run and the order of its phases: cluster formation, load with faults, healing, and the final check. The checks are
//! in `invariants`, the faults in `faults`, and everything that differs between runs in the plan.

mod requests;

use crate::faults::{self, Evidence};
use crate::final_check::End;
use crate::history::{History, MachineEvent};
use crate::host::Pace;
use crate::invariants::{self, Invariant};
use crate::machine::{Machine, Surroundings};
use crate::network::{SimulatedNetwork, address_of};
use crate::plan::Plan;
use crate::service::Service;
use crate::trace::Trace;
use ringwork_cluster::cluster::administration::{Administration, Availability, Change, ClusterStatus};
use ringwork_core::gossip::detector::Availability as Detected;
use ringwork_core::module::testing::Draw;
use ringwork_core::ring::KeyHash;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

/// The interval between invariant checks.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// The time limit for the cluster to form, to heal, and to agree in the final check.
pub const WITHIN: Duration = Duration::from_secs(60);
/// The interval between checks whether all nodes see each other.
const AVAILABILITY_EVERY: Duration = Duration::from_millis(10);
/// The interval at which the supervisor checks for exited nodes.
const SUPERVISED_EVERY: Duration = Duration::from_millis(500);

/// The whole state of a run.
pub struct World {
    /// The environment that all machines share.
    pub around: Rc<Surroundings>,
    /// The machines, starting with number 1.
    pub machines: Vec<Machine>,
    /// The requests of clients and their outcomes.
    pub history: RefCell<History>,
    /// How often each kind of fault happened.
    pub happened: RefCell<BTreeMap<&'static str, u64>>,
    /// Machines that have been told to join.
    pub invited: RefCell<Vec<u8>>,
    // Not a watch channel, which wakes its receivers in an order that the seed does not determine.
    faults_over: Notify,
    begun: Instant,
    serial: Cell<u64>,
    seed_of_tasks: Cell<u64>,
    broken: RefCell<Vec<String>>,
    asked: Cell<usize>,
    answered: Cell<usize>,
    all_up_since: Cell<Option<Duration>>,
    counted: RefCell<Evidence>,
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// The messages of violated invariants; empty if the run passed.
    pub violations: Vec<String>,
    /// The checksum of the trace, and its number of entries.
    pub sum: (u32, u64),
    /// Virtual time.
    pub lasted: Duration,
    /// Requests that were served.
    pub completed: usize,
    /// Requests.
    pub asked: usize,
    /// How often each kind of fault happened.
    pub happened: BTreeMap<&'static str, u64>,
    /// Counters of the faults' effects.
    pub evidence: Evidence,
    /// The lines of the trace, if a readable trace was requested.
    pub text: Vec<String>,
    /// The plan of the run.
    pub plan: Plan,
}

/// Runs one plan on the calling thread. Time is virtual, so waiting takes no real time.
pub fn run(plan: Plan, service: Rc<dyn Service>, readable: bool) -> Report {
    run_together(vec![(plan, service)], readable).remove(0)
}

/// Runs several clusters side by side. They share only the time and the trace.
pub fn run_together(clusters: Vec<(Plan, Rc<dyn Service>)>, readable: bool) -> Vec<Report> {
    ringwork_core::knobs::set_simulated(true);
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    let tasks = tokio::task::LocalSet::new();
    let reports = tasks.block_on(&runtime, async move {
        let trace = Trace::new(readable);
        let runs = clusters.into_iter().map(|(plan, service)| World::new(plan, service, trace.clone()).run());
        futures_util::future::join_all(runs).await
    });
    drop(tasks);
    ringwork_core::knobs::set_simulated(false);
    reports
}

impl World {
    fn new(plan: Plan, service: Rc<dyn Service>, trace: Trace) -> Rc<Self> {
        #[allow(clippy::disallowed_methods)] // the simulation's own clock
        let begun = Instant::now();
        let network = SimulatedNetwork::new(plan.seed ^ 0x6e65_7477, trace.clone());
        let skew = |number: u8| plan.skews_ms.get(usize::from(number) - 1).copied().unwrap_or(0);

        let machines: Vec<Machine> =
            (1..=plan.nodes()).map(|number| Machine::new(number, skew(number))).collect();
        for machine in &machines {
            machine.disk.faults.usual_ms.store(plan.commit_ms, std::sync::atomic::Ordering::Relaxed);
        }

        let members_change =
            plan.faults.iter().any(|name| ["membership", "gone", "removed-alive"].contains(name));
        let unsynced_at_most = plan.unsynced_at_most();
        let history = History { members_change, unsynced_at_most, ..History::of(&plan) };

        Rc::new(Self {
            machines,
            history: RefCell::new(history),
            happened: RefCell::default(),
            invited: RefCell::default(),
            faults_over: Notify::new(),
            begun,
            serial: Cell::new(0),
            seed_of_tasks: Cell::new(plan.seed.wrapping_mul(0x2545_f491_4f6c_dd1d)),
            broken: RefCell::default(),
            asked: Cell::new(0),
            answered: Cell::new(0),
            all_up_since: Cell::new(None),
            counted: RefCell::default(),
            around: Rc::new(Surroundings { plan, network, service, trace, faults_on: Cell::new(true) }),
        })
    }

    /// Time since the run began.
    pub fn now(&self) -> Duration {
        self.begun.elapsed()
    }

    /// The plan.
    pub fn plan(&self) -> &Plan {
        &self.around.plan
    }

    /// Creates a random generator that no other task shares.
    pub fn draw(&self) -> Draw {
        self.seed_of_tasks.set(self.seed_of_tasks.get().wrapping_add(0x9e37_79b9_7f4a_7c15));
        Draw::from_seed(self.seed_of_tasks.get())
    }

    /// Counts an effect of a fault.
    pub fn count(&self, what: &'static str) {
        *self.counted.borrow_mut().entry(what).or_default() += 1;
    }

    /// Collects the counters of faults, network and machines.
    fn evidence(&self) -> Evidence {
        let mut evidence = self.counted.borrow().clone();
        let network = self.around.network.counts();
        evidence.extend([("packets held", network.held), ("packets lost", network.lost)]);
        evidence.extend([("connections reset", network.reset), ("slow packets", network.slow)]);
        evidence.insert("packets", network.packets);
        evidence.insert("power losses", self.history.borrow().power_losses.len() as u64);
        for machine in &self.machines {
            let faults = &machine.disk.faults;
            let relaxed = std::sync::atomic::Ordering::Relaxed;
            for (what, count) in [
                ("commits failed", faults.failed.load(relaxed)),
                ("commits delayed", faults.delayed.load(relaxed)),
                ("panics", faults.panicked.load(relaxed)),
                ("restarts", u64::from(machine.starts.get().saturating_sub(1))),
            ] {
                *evidence.entry(what).or_default() += count;
            }
        }
        evidence
    }

    /// Adds an event to the trace.
    pub fn note(&self, what: &str) {
        self.around.trace.note(what);
    }

    /// The machine of that number.
    pub fn machine(&self, number: u8) -> &Machine {
        &self.machines[usize::from(number) - 1]
    }

    /// Machines whose node serves.
    pub fn serving(&self) -> Vec<u8> {
        self.machines.iter().filter(|machine| machine.serves()).map(|machine| machine.number).collect()
    }

    /// Machines whose node serves and is neither paused nor starved.
    pub fn healthy(&self) -> Vec<u8> {
        let well = |machine: &&Machine| machine.pace() == Some(Pace::Running) && machine.serves();
        self.machines.iter().filter(well).map(|machine| machine.number).collect()
    }

    /// The number of members and joining nodes that have no process.
    pub fn down(&self) -> usize {
        let invited = self.invited.borrow();
        invited.iter().filter(|number| !self.machine(**number).is_up()).count()
    }

    /// Waits for `time`, or until the fault phase ends.
    pub async fn while_faults(&self, time: Duration) {
        if self.around.faults_on.get() {
            let _ = timeout(time, self.faults_over.notified()).await;
        }
    }

    /// Whether the module keeps its data only in memory.
    pub(crate) fn is_in_memory(&self) -> bool {
        self.around.service.is_in_memory()
    }

    /// Whether faults may still happen.
    pub fn faults_on(&self) -> bool {
        self.around.faults_on.get()
    }

    /// Cuts a machine's power and records that in the history. Only `kept` of its unsynced commits survive.
    pub async fn lose_power(&self, number: u8, kept: usize) {
        let at = self.now();
        self.history.borrow_mut().power_losses.push(MachineEvent { node: number, at });
        self.machine(number).lose_power(&self.around, kept).await;
    }

    /// Starts a node's process, if it has none.
    pub fn start(&self, number: u8) {
        if !self.machine(number).is_up() {
            self.machine(number).start(&self.around, self.seeds(number));
        }
    }

    fn seeds(&self, number: u8) -> Vec<String> {
        // Use all other invited nodes, since node 1 may have left.
        let others = self.invited.borrow();
        let others = others.iter().filter(|other| **other != number);
        if number == 1 { Vec::new() } else { others.map(|other| address_of(*other).to_string()).collect() }
    }

    async fn run(self: Rc<Self>) -> Report {
        let mut invariants = invariants::all();
        let formed = timeout(WITHIN, self.form()).await;
        let mut violations = Vec::new();
        if formed.is_err() {
            violations.push(format!("formation: no cluster of {} within {WITHIN:?}", self.plan().founders));
        } else {
            violations.extend(self.live(&mut invariants).await);
        }
        violations.extend(self.broken.take());
        let (lasted, sum) = (self.now(), self.around.trace.sum());
        for machine in &self.machines {
            machine.kill(&self.around).await;
        }
        let evidence = self.evidence();
        let (asked, completed) = self.requests();
        Report {
            seed: self.plan().seed,
            violations,
            sum,
            lasted,
            completed,
            asked,
            happened: self.happened.take(),
            evidence,
            text: self.around.trace.text(),
            plan: self.plan().clone(),
        }
    }

    /// Starts the founders and joins them into one cluster.
    async fn form(&self) {
        for number in 1..=self.plan().founders {
            self.invited.borrow_mut().push(number);
            self.start(number);
        }
        let others = usize::from(self.plan().founders) - 1;
        self.until(|| self.status(1).is_some_and(|status| status.staged.len() == others)).await;
        let _ = self.administer(1, |administration| administration.plan()).await;
        let _ = self.administer(1, |administration| administration.commit()).await;
        let settled = |number: &u8| self.status(*number).is_some_and(|status| status.settled);
        self.until(|| self.is_whole() && self.serving().iter().all(settled)).await;
        self.note("the cluster stands");
    }

    async fn until(&self, holds: impl Fn() -> bool) {
        while !holds() {
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// The cluster as one node sees it.
    pub fn status(&self, number: u8) -> Option<ClusterStatus> {
        Some(self.machine(number).administration()?.cluster_status())
    }

    /// Runs an operator request at a node.
    pub async fn administer<T: 'static>(
        &self,
        number: u8,
        what: impl FnOnce(Arc<dyn Administration>) -> ringwork_cluster::cluster::administration::Answering<T>
        + 'static,
    ) -> Result<T, String> {
        let machine = self.machine(number);
        let administration = machine.administration().ok_or("no node")?;
        let answer = machine.inside(async move { what(administration).await });
        match timeout(Duration::from_secs(30), answer).await {
            Ok(Some(Ok(done))) => Ok(done),
            Ok(Some(Err(refusal))) => Err(refusal.to_string()),
            Ok(None) => Err("the node died".into()),
            Err(_) => Err("no answer".into()),
        }
    }

    /// Stages, plans and commits a change at a node.
    pub async fn change(&self, number: u8, change: Change) -> Result<(), String> {
        self.note(&format!("at n{number} an operator asks for {change:?}"));
        let staged = self.administer(number, |administration| administration.stage(change)).await;
        let planned = match staged {
            Ok(_) => self.administer(number, |administration| administration.plan()).await.map(drop),
            Err(why) => Err(why),
        };
        let done = match planned {
            Ok(()) => self.administer(number, |administration| administration.commit()).await.map(drop),
            Err(why) => Err(why),
        };
        self.note(&format!("which ends with {done:?}"));
        done
    }

    /// The machines that must be members after healing: all that have a process.
    fn expected(&self) -> Vec<u8> {
        self.machines.iter().filter(|machine| machine.is_up()).map(|machine| machine.number).collect()
    }

    /// Whether every process serves, sees every member up, and all have one ring.
    pub fn is_whole(&self) -> bool {
        self.not_whole().is_none()
    }

    fn not_whole(&self) -> Option<String> {
        let expected = self.expected();
        let mut first: Option<ClusterStatus> = None;
        for number in &expected {
            let machine = self.machine(*number);
            if !machine.serves() {
                return Some(format!("n{number} does not serve"));
            }
            if machine.core().is_some_and(|core| core.is_outside()) {
                return Some(format!("n{number} is no member"));
            }

            let Some(status) = self.status(*number) else { return Some(format!("n{number} says nothing")) };
            if !status.ring_ready {
                return Some(self.waits(*number, &status.waiting_for, &expected));
            }
            let not_up = |member: &&ringwork_cluster::cluster::administration::MemberStatus| {
                member.available != Availability::Up && member.status != "down"
            };
            if let Some(member) = status.members.iter().find(not_up) {
                return Some(format!("n{number} sees {} as {:?}", member.name, member.available));
            }

            if let Some(first) = &first
                && (first.epoch, &first.cluster) != (status.epoch, &status.cluster)
            {
                return Some(format!("n{number} is in epoch {}, others in {}", status.epoch, first.epoch));
            }
            first.get_or_insert(status);
        }
        None
    }

    async fn live(self: &Rc<Self>, invariants: &mut [Box<dyn Invariant>]) -> Vec<String> {
        let stopped: Rc<Cell<bool>> = Rc::default();
        let mut clients = Vec::new();
        match self.around.service.clients() {
            Some(workload) => {
                workload.prepare(self).await;
                clients.extend(workload.start(self, &stopped));
            }
            None => {
                for _ in 0..self.plan().clients {
                    let (world, draw) = (self.clone(), self.draw());
                    clients.push(tokio::task::spawn_local(world.client(draw, stopped.clone())));
                }
            }
        }
        clients.extend(self.further_clients(&stopped));

        let supervisor = tokio::task::spawn_local(self.clone().supervise());
        let availability = tokio::task::spawn_local(self.clone().watch_availability());
        let faults = tokio::task::spawn_local(self.clone().faults());

        let ends = self.now() + self.plan().faults_for;
        let mut violations = Vec::new();
        while self.now() < ends && violations.is_empty() {
            sleep(LOOK_EVERY).await;
            violations.extend(self.look(invariants));
        }

        self.around.faults_on.set(false);
        self.faults_over.notify_waiters();
        let _ = faults.await;
        self.heal();

        // The load continues during healing and a little longer: writes from this phase must be visible immediately.
        let whole = timeout(WITHIN, async {
            while !self.is_whole() {
                sleep(LOOK_EVERY).await;
                violations.extend(self.look(invariants));
            }
        });
        if whole.await.is_err() {
            let mut why = self.not_whole().unwrap_or_default();
            if let Some(clients) = self.around.service.clients() {
                why += &clients.obstacles(self).await;
            }
            violations.push(format!("healing: not whole within {WITHIN:?} of the last fault: {why}"));
        }

        let ends = self.now() + Duration::from_secs(2);
        while self.now() < ends && violations.is_empty() {
            sleep(LOOK_EVERY).await;
            violations.extend(self.look(invariants));
        }

        stopped.set(true);
        for client in clients {
            let _ = client.await;
        }

        let end = if violations.is_empty() {
            self.final_check(invariants, &mut violations).await
        } else {
            End::default()
        };
        if violations.is_empty() {
            for invariant in invariants.iter_mut() {
                if let Err(why) = invariant.held(self, &end) {
                    violations.push(format!("{}: {why}", invariant.name()));
                }
            }
        }

        supervisor.abort();
        availability.abort();
        violations
    }

    /// Since when all nodes have seen each other up, if they do.
    pub fn all_up_since(&self) -> Option<Duration> {
        self.all_up_since.get()
    }

    /// Updates `all_up_since`. It polls faster than the invariant checks, because some guarantees apply as soon as all
    /// nodes are up.
    async fn watch_availability(self: Rc<Self>) {
        loop {
            let before = self.all_up_since.get();
            let since = before.unwrap_or_else(|| self.now());
            self.all_up_since.set(self.are_all_up().then_some(since));
            let now_all_up = before.is_none() && self.all_up_since.get().is_some();
            if now_all_up && self.plan().probes {
                // Even on the first read, a returning node must not report writes that it missed as absent.
                tokio::task::spawn_local(self.clone().ask_everybody(2));
            }
            sleep(AVAILABILITY_EVERY).await;
        }
    }

    fn are_all_up(&self) -> bool {
        self.invited.borrow().iter().all(|number| {
            let machine = self.machine(*number);
            let Some(core) = machine.core().filter(|core| machine.serves() && !core.is_outside()) else {
                return false;
            };
            let view = core.ring.load();
            let up = |(node, _)| view.availability(node) == Detected::Up;
            view.state().members().all(up)
        })
    }

    /// Copies the start and end times of processes into the history.
    fn note_lives(&self) {
        let mut history = self.history.borrow_mut();
        let all = |times: fn(&Machine) -> &RefCell<Vec<Duration>>| {
            let of = |machine: &Machine| {
                let node = machine.number;
                times(machine).borrow().iter().map(|at| MachineEvent { node, at: *at }).collect::<Vec<_>>()
            };
            self.machines.iter().flat_map(of).collect()
        };
        history.ends = all(|machine| &machine.ended_at);
        history.starts = all(|machine| &machine.started_at);
    }

    /// Checks all invariants. Returns their violations, and those reported to [`Self::breaks`] since the last call.
    pub fn look(&self, invariants: &mut [Box<dyn Invariant>]) -> Vec<String> {
        self.note_lives();
        let broken = |invariant: &mut Box<dyn Invariant>| {
            let name = invariant.name();
            invariant.holds(self).err().map(|why| format!("{name}: {why}"))
        };
        invariants.iter_mut().filter_map(broken).chain(self.broken.take()).collect()
    }

    /// Reports a violation, which ends the run.
    pub fn breaks(&self, why: String) {
        self.broken.borrow_mut().push(why);
    }

    /// Counts a request of a workload's client, and once more when it is answered.
    pub fn asked(&self, answered: bool) {
        let count = if answered { &self.answered } else { &self.asked };
        count.set(count.get() + 1);
    }

    /// Requests so far, and those that were served.
    pub fn requests(&self) -> (usize, usize) {
        let history = self.history.borrow();
        (history.records.len() + self.asked.get(), history.completed() + self.answered.get())
    }

    /// Undoes the faults and restarts the nodes that are down.
    fn heal(&self) {
        self.note("all faults are over");
        self.around.network.mend_all();
        for machine in &self.machines {
            let faults = &machine.disk.faults;
            faults.delay_ms.store(0, std::sync::atomic::Ordering::Relaxed);
            // A pending panic that no read has triggered yet would otherwise fire after healing.
            faults.panics.store(false, std::sync::atomic::Ordering::Relaxed);
            machine.disk.verify_tables();
            machine.set_pace(Pace::Running);
            if let Some(core) = machine.core() {
                let _ = core.handoff.set(None, Some(None));
            }
        }
        for number in self.invited.borrow().clone() {
            self.start(number);
        }
    }

    /// Restarts nodes that have exited by themselves.
    async fn supervise(self: Rc<Self>) {
        loop {
            sleep(SUPERVISED_EVERY).await;
            for machine in &self.machines {
                let Some(why) = machine.reap(&self.around).await else { continue };
                let departed =
                    why.contains("no member") || why.contains("was removed") || why.contains("has left");
                let unasked = !why.contains("simulated") && !departed && !why.starts_with("it was stopped");
                if why.contains("deleted data would come back") {
                    self.count("outdated nodes rebuilt");
                    machine.wipe(&self.around, true).await;
                } else if unasked {
                    let seen = format!("a node ended by itself: {} because {why}", machine.name());
                    let mut broken = self.broken.borrow_mut();
                    if !broken.contains(&seen) {
                        broken.push(seen);
                    }
                }
                if departed {
                    self.invited.borrow_mut().retain(|number| *number != machine.number);
                } else if self.invited.borrow().contains(&machine.number) {
                    self.start(machine.number);
                }
            }
        }
    }

    /// Injects faults until the fault phase ends.
    async fn faults(self: Rc<Self>) {
        let mut draw = self.draw();
        let all = faults::all();
        let named = |name: &&'static str| all.iter().find(|fault| fault.name() == *name).copied();
        let kinds: Vec<_> = self.plan().faults.iter().filter_map(named).collect();
        let mut under_way = Vec::new();
        while self.faults_on() {
            let pause = draw.below(self.plan().fault_pause_max.as_millis() as u64);
            self.while_faults(Duration::from_millis(100 + pause)).await;
            let is_recovering =
                || !under_way.iter().all(tokio::task::JoinHandle::is_finished) || !self.is_whole();
            if self.is_in_memory() && is_recovering() {
                continue;
            }
            if let Some(kind) = draw.pick(&kinds).copied().filter(|_| self.faults_on()) {
                let (world, mut draw) = (self.clone(), self.draw());
                under_way.push(tokio::task::spawn_local(async move {
                    if kind.happen(&world, &mut draw).await {
                        *world.happened.borrow_mut().entry(kind.name()).or_default() += 1;
                    }
                }));
            }
        }
        for fault in under_way {
            let _ = fault.await;
        }
    }

    /// Names of the nodes that hold a key's replicas, as one node sees it.
    pub fn primaries(&self, at: u8, key: &str) -> Vec<String> {
        let Some(core) = self.machine(at).core() else { return Vec::new() };
        let view = core.ring.load();
        let service = &self.around.service;
        let hash = KeyHash::of(service.name(), &service.routing_key(key));
        let list = view.primary_preflist(&hash, core.copies());
        list.iter().map(|place| core.name_of(place.node).to_string()).collect()
    }
}
