//! A cluster with `cluster.automatic`, to which no operator gives a command. It forms, grows and shrinks, and meets
//! splits, flapping nodes, a dead claimant and emptied volumes. At all times there is at most one cluster. After each
//! episode, all acknowledged writes are there, and have all their copies.
//!
//! `AUTOMATION_SEEDS=1000..1500` chooses other seeds.

use crate::client::{self, KINDS};
use crate::history::History;
use ringwork_cluster::context::automation::{AutomationOptions, EXCLUDED, NOBODY};
use ringwork_core::cluster::membership::{ClusterState, Status};
use ringwork_core::ids::{ClusterId, NodeId};
use ringwork_core::mutant::{Mutant, plant};
use ringwork_runtime::node::{Node, NodeBuilder};
use ringwork_sim::disk::Disk;
use ringwork_sim::internal::{Fleet, ZONES};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::Range;
use std::panic::UnwindSafe;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const SEEDS: Range<u64> = 0..EPISODES;
const EPISODES: u64 = 7;
pub(crate) const MACHINES: u16 = 6;
const EXPECTED_NODES: u16 = 3;
const RING_SIZE: u32 = 12;
const REMOVE_AFTER: Duration = Duration::from_secs(20);
/// Long enough for the failure detector, the removal, and a few attempts.
pub(crate) const BEYOND_REMOVAL: Duration = Duration::from_secs(40);
const SUPERVISED_EVERY: Duration = Duration::from_millis(250);
/// The load is light, because most of the time is spent waiting.
const REQUEST_PAUSE_MS_MAX: usize = 3000;

const TWO_CLUSTERS: &str = "there are two clusters";
const GIVEN_UP: &str = "copies were given up";

fn modules(node: NodeBuilder) -> NodeBuilder {
    automated(client::modules(node))
}

pub(crate) fn automated(node: NodeBuilder) -> NodeBuilder {
    let options =
        AutomationOptions { expected_nodes: EXPECTED_NODES.into(), remove_after: Some(REMOVE_AFTER) };
    node.automatic(options)
}

/// Starts and stops machines, as Kubernetes would.
pub(crate) struct Orchestrator {
    pub(crate) history: History,
    running: RefCell<BTreeSet<u16>>,
}

impl Orchestrator {
    pub(crate) fn fleet(&self) -> &std::rc::Rc<Fleet> {
        &self.history.fleet
    }

    pub(crate) fn running(&self) -> Vec<u16> {
        self.running.borrow().iter().copied().collect()
    }

    /// Some of the running machines, in a random order.
    pub(crate) fn any(&self, count: usize) -> Vec<u16> {
        let mut running = self.running();
        (0..count).map(|_| running.swap_remove(self.history.below(running.len()))).collect()
    }

    pub(crate) fn start(&self, machine: u16) {
        // A real node sets its store aside itself. The simulated one is not in the directory.
        if self.fleet().disk(machine).directory().join("was-removed").exists() {
            self.empty_volume(machine);
        }
        self.fleet().start(machine);
        self.running.borrow_mut().insert(machine);
    }

    pub(crate) async fn kill(&self, machine: u16) {
        self.running.borrow_mut().remove(&machine);
        self.fleet().kill(machine).await;
    }

    /// The node is not started again when it ends.
    pub(crate) fn stop_supervising(&self, machine: u16) {
        self.running.borrow_mut().remove(&machine);
    }

    pub(crate) fn empty_volume(&self, machine: u16) {
        self.fleet().disk(machine).put_back(&Disk::default().copy(), false);
    }

    /// The state of a node that is in a cluster.
    pub(crate) fn state(&self, machine: u16) -> Option<Arc<ClusterState>> {
        let of = |node: &Node| (!node.core().is_outside()).then(|| node.core().ring.load().state().clone());
        self.fleet().with(machine, of)?
    }

    pub(crate) fn id(&self, machine: u16) -> Option<NodeId> {
        self.fleet().with(machine, |node| node.core().id)
    }

    /// Restarts the nodes that have ended, and checks that there is one cluster.
    async fn supervise(&self) {
        let mut first: Option<ClusterId> = None;
        loop {
            sleep(SUPERVISED_EVERY).await;
            for machine in self.running() {
                if let Some(cluster) = self.state(machine).map(|state| state.cluster()) {
                    assert!(*first.get_or_insert(cluster) == cluster, "{TWO_CLUSTERS}, one at n{machine}");
                }

                let Some(why) = self.fleet().ending(machine) else { continue };
                self.history.note(&format!("n{machine} has ended: {why}"));
                assert!(
                    why.contains("empty volume") || why.contains("was removed"),
                    "n{machine} has ended: {why}"
                );
                self.fleet().kill(machine).await;
                if self.running.borrow().contains(&machine) && self.fleet().ending(machine).is_some() {
                    self.start(machine);
                }
            }
        }
    }

    pub(crate) fn reasons(&self) -> Vec<String> {
        let of = |node: &Node| {
            let core = node.core();
            let of_seeds = core.is_outside().then(|| core.founding.waits_for().to_string());
            core.automation()?.status().waits_because.or(of_seeds)
        };
        self.running().into_iter().filter_map(|machine| self.fleet().with(machine, of)?).collect()
    }

    /// Waits until exactly these machines are the members, and any one of them may stop.
    pub(crate) async fn wait_for_members(&self, machines: &[u16]) {
        let are_members = |machine: &u16| {
            let ids = machines.iter().map(|machine| Some((self.id(*machine)?, Status::Valid)));
            let wanted: BTreeSet<_> = ids.collect::<Option<_>>()?;
            let found =
                BTreeSet::from_iter(self.state(*machine)?.members().map(|(id, it)| (id, it.status())));
            let is_settled =
                self.fleet().with(*machine, |node| node.administration().ring_status().settled)?;
            Some(found == wanted && is_settled)
        };
        let check = async || match machines.iter().find(|machine| are_members(machine) != Some(true)) {
            Some(machine) => {
                Err(format!("n{machine} is not settled with {machines:?}: {:?}", self.reasons()))
            }
            None => Ok(()),
        };

        self.history.until(check).await;
        self.history.wait_safe_at(machines).await;
        self.history.note(&format!("the members are {machines:?}"));
    }

    /// Fails if any node knows of a removal, or one of these nodes has taken a member's place.
    fn assert_nothing_given_up(&self, members: &BTreeSet<NodeId>, emptied: &[u16]) {
        for state in self.running().into_iter().filter_map(|machine| self.state(machine)) {
            assert!(
                members.iter().all(|id| state.status(*id) != Some(Status::Removed)),
                "{GIVEN_UP} by a removal"
            );
        }
        let is_member = |machine: &u16| self.id(*machine).is_some_and(|id| members.contains(&id));
        assert!(!emptied.iter().any(is_member), "{GIVEN_UP} by a rebuild");
    }

    fn ids(&self) -> BTreeSet<NodeId> {
        self.running().into_iter().filter_map(|machine| self.id(machine)).collect()
    }

    /// Whether some data has two of its three copies on these machines.
    fn share_data(&self, machines: &[u16]) -> bool {
        let ids = Vec::from_iter(machines.iter().filter_map(|machine| self.id(*machine)));
        let owners = self.state(machines[0]).unwrap().target().owners().repeat(2);
        owners.windows(3).any(|replicas| replicas.iter().filter(|owner| ids.contains(owner)).count() >= 2)
    }

    pub(crate) async fn set(&self, key: &'static str, value: String) {
        let set = async || {
            let machine = self.running()[0];
            let (operator, value) = (self.fleet().with(machine, Node::administration), value.clone());
            let change = async move { operator?.change_setting(key, Some(&value), None).await.ok() };
            self.fleet().inside(machine, change).await.flatten().ok_or(format!("{key} cannot be set"))
        };
        self.history.until(set).await;
    }

    pub(crate) async fn grow_to(&self, count: usize) {
        while self.running().len() < count {
            self.start((0..MACHINES).find(|machine| !self.running.borrow().contains(machine)).unwrap());
            self.history.pause_up_to([10, 15_000][self.history.below(2)]).await;
        }
        self.wait_for_members(&self.running()).await;
    }

    async fn shrink(&self) {
        self.grow_to(4 + self.history.below(2)).await;
        let mut staying = self.running();
        let leaving = staying.split_off(EXPECTED_NODES.into());
        self.history.note(&format!("{leaving:?} are excluded"));

        self.set(EXCLUDED, Vec::from_iter(leaving.iter().map(|machine| format!("n{machine}"))).join(","))
            .await;
        self.wait_for_members(&staying).await;

        // They have started again, and must not get back in.
        sleep(Duration::from_secs(15)).await;
        assert_eq!(self.state(staying[0]).unwrap().members().count(), staying.len());
        for machine in leaving {
            self.kill(machine).await;
        }
        self.set(EXCLUDED, NOBODY.to_owned()).await;
    }

    async fn empty_one_volume(&self) {
        let machine = self.any(1)[0];
        let id = self.id(machine);
        let restarts_all = self.history.below(3) == 0;
        self.history.note(&format!("the volume of n{machine} is emptied; all restart: {restarts_all}"));

        let mut down = if restarts_all { self.any(self.running().len()) } else { vec![machine] };
        for machine in &down {
            self.kill(*machine).await;
        }
        self.empty_volume(machine);
        while let Some(machine) = down.pop() {
            self.history.pause_up_to([10, 3000][self.history.below(2)]).await;
            self.start(machine);
        }

        self.wait_for_members(&self.running()).await;
        assert_eq!(self.id(machine), id, "n{machine} has not taken its own place");
    }

    /// Two volumes are not mounted. One of them comes back.
    async fn empty_two_volumes(&self, has_silent_seed: bool) {
        let emptied = if has_silent_seed { vec![0, 1] } else { self.any(2) };
        if !self.share_data(&emptied) {
            return;
        }
        let members = self.ids();
        let spare = has_silent_seed.then(|| self.spare());
        let others = Vec::from_iter(self.running().into_iter().filter(|machine| !emptied.contains(machine)));
        self.history
            .note(&format!("{emptied:?} start on empty volumes; the others are cut off: {has_silent_seed}"));

        // With its other replicas down, a node would acknowledge writes that only these volumes have.
        self.history.avoid(&self.running()).await;
        for machine in &emptied {
            self.kill(*machine).await;
        }
        if let Some(spare) = spare {
            self.set_cut(&others, true);
            self.start(spare);
        }
        self.fleet().set_mounted(emptied[0], false);
        self.empty_volume(emptied[1]);
        emptied.iter().for_each(|machine| self.start(*machine));
        self.history.avoid(&[]).await;

        sleep(BEYOND_REMOVAL).await;
        self.assert_nothing_given_up(&members, &emptied);
        assert!(self.reasons().len() >= 2, "the nodes do not say why they wait: {:?}", self.reasons());

        self.kill(emptied[0]).await;
        self.fleet().set_mounted(emptied[0], true);
        self.start(emptied[0]);
        self.fleet().network().mend_all();
    }

    pub(crate) fn spare(&self) -> u16 {
        (0..MACHINES).find(|machine| !self.running.borrow().contains(machine)).unwrap()
    }

    /// Cuts or mends the links between these machines and all others.
    fn set_cut(&self, side: &[u16], is_cut: bool) {
        let others = (0..MACHINES).filter(|machine| !side.contains(machine));
        let pairs = others.flat_map(|other| side.iter().flat_map(move |own| [(*own, other), (other, *own)]));
        for (from, to) in pairs.map(|(from, to)| (from as u8, to as u8)) {
            if is_cut { self.fleet().network().cut(from, to) } else { self.fleet().network().mend(from, to) }
        }
    }

    async fn split(&self) {
        self.grow_to(4 + self.history.below(2)).await;
        let side = self.any(1 + self.history.below(2));
        let must_stay = side.len() == 2 && self.share_data(&side);
        let members = self.ids();
        self.history.note(&format!("{side:?} are cut off"));

        // What only a removed node has acknowledged is lost.
        self.history.avoid(&side).await;
        self.set_cut(&side, true);
        sleep(BEYOND_REMOVAL).await;

        for state in side.iter().filter_map(|machine| self.state(*machine)) {
            assert!(
                members.iter().all(|id| state.status(*id) != Some(Status::Removed)),
                "{GIVEN_UP} by a minority"
            );
        }
        if must_stay {
            self.assert_nothing_given_up(&members, &[]);
        }
        self.set_cut(&side, false);
        self.wait_for_members(&self.running()).await;
        self.history.avoid(&[]).await;
    }

    async fn flap(&self) {
        self.grow_to(4).await;
        let machine = self.any(1)[0];
        let members = self.ids();
        self.history.note(&format!("n{machine} flaps, and a node wants to join"));
        if self.running().len() < usize::from(MACHINES) {
            self.start(self.spare());
        }

        self.history.begin_isolation(machine);
        for _ in 0..4 {
            let is_killed = self.history.below(2) == 0;
            self.history.note(&format!("n{machine} is {}", if is_killed { "killed" } else { "cut off" }));
            if is_killed {
                self.kill(machine).await
            } else {
                self.set_cut(&[machine], true)
            }
            self.history.pause_up_to(10_000).await;

            if is_killed {
                self.start(machine)
            } else {
                self.set_cut(&[machine], false)
            }
            sleep(Duration::from_secs(8)).await;
            self.history.pause_up_to(4000).await;
        }
        self.assert_nothing_given_up(&members, &[]);

        self.wait_for_members(&self.running()).await;
        self.history.end_isolation();
    }

    async fn lose_the_claimant(&self) {
        self.grow_to(3 + self.history.below(3)).await;
        let claimant = self.state(self.running()[0]).unwrap().claimant();
        let lost = self.running().into_iter().find(|machine| self.id(*machine) == claimant).unwrap();
        self.history.note(&format!("the claimant n{lost} is lost"));
        self.kill(lost).await;

        // The only node of a zone is removed only when the zone has another one.
        let in_same_zone = (lost + ZONES) % MACHINES;
        if !self.running.borrow().contains(&in_same_zone) {
            self.history.pause_up_to(40_000).await;
            self.start(in_same_zone);
        }
        self.wait_for_members(&self.running()).await;

        self.history.note(&format!("n{lost} comes back with its data"));
        self.history.avoid(&[lost]).await;
        self.start(lost);
        self.wait_for_members(&self.running()).await;
        self.history.avoid(&[]).await;
    }

    async fn form(&self) {
        let first = self.history.below(EXPECTED_NODES.into()) as u16;
        for machine in (first..first + EXPECTED_NODES).map(|number| number % EXPECTED_NODES) {
            for kind in KINDS {
                assert!(
                    self.history.write(first, kind).await.is_err(),
                    "a cluster serves before it has formed"
                );
            }
            self.start(machine);
            self.history.pause_up_to([10, 15_000][self.history.below(2)]).await;
        }
        self.wait_for_members(&self.running()).await;

        for kind in KINDS.into_iter().cycle().take(36) {
            self.history.until(async || self.history.write(first, kind).await).await;
        }
    }

    async fn play(&self, seed: u64) {
        for episode in [seed % EPISODES, self.history.below(EPISODES as usize) as u64] {
            // A sixth machine would leave no spare one.
            let has_spare = self.running().len() < usize::from(MACHINES);
            match episode {
                0 => self.empty_two_volumes(false).await,
                1 if has_spare => self.empty_two_volumes(true).await,
                2 => self.shrink().await,
                3 => self.split().await,
                4 => self.flap().await,
                5 => self.lose_the_claimant().await,
                _ => self.empty_one_volume().await,
            }
            self.wait_for_members(&self.running()).await;
        }

        let [lost, asked] = self.any(2)[..] else { unreachable!() };
        self.kill(lost).await;
        self.history.check_all(asked).await;
    }
}

fn run(seed: u64) -> Result<(), String> {
    run_with(seed, async |orchestrator| orchestrator.play(seed).await)
}

/// Forms a cluster, and plays a script under load.
pub(crate) fn run_with(seed: u64, play: impl AsyncFnOnce(&Orchestrator) + UnwindSafe) -> Result<(), String> {
    run_program(seed, modules, play)
}

/// The same with other modules.
pub(crate) fn run_program(
    seed: u64,
    modules: fn(NodeBuilder) -> NodeBuilder,
    play: impl AsyncFnOnce(&Orchestrator) + UnwindSafe,
) -> Result<(), String> {
    crate::first_violation(|| {
        Fleet::run(seed, MACHINES, RING_SIZE, modules, async |fleet| {
            fleet.share_seeds(EXPECTED_NODES);
            let orchestrator =
                Orchestrator { history: History::new(fleet, seed), running: RefCell::default() };
            let history = &orchestrator.history;
            history.nodes.set(MACHINES);
            history.copies.set(3);

            let script = async {
                orchestrator.form().await;
                tokio::select! {
                    biased;
                    () = history.load_with_pauses(REQUEST_PAUSE_MS_MAX) => {}
                    () = play(&orchestrator) => {}
                }
            };
            tokio::select! {
                biased;
                () = orchestrator.supervise() => {}
                () = script => {}
            }
        })
    })
}

#[test]
fn seeds_pass() {
    crate::assert_seeds_pass("AUTOMATION_SEEDS", SEEDS, run);
}

/// Entities are not created while the founder looks for its seeds, and a call waits only two seconds for that.
#[test]
fn the_founder_ends_its_search_when_the_last_seed_has_joined() {
    for seed in 0..24 {
        Fleet::run(seed, MACHINES, RING_SIZE, modules, async |fleet| {
            fleet.share_seeds(EXPECTED_NODES);
            (0..EXPECTED_NODES).for_each(|machine| fleet.start(machine));

            let members = |node: &Node| node.core().ring.load().state().members().count();
            let mut found = None;
            for _ in 0..600 {
                sleep(Duration::from_millis(100)).await;
                found = fleet.with(0, members);
                if found == Some(EXPECTED_NODES.into()) {
                    break;
                }
            }
            assert_eq!(found, Some(EXPECTED_NODES.into()));

            sleep(Duration::from_millis(1000)).await;
            assert_eq!(fleet.with(0, |node| node.core().founding.seeks()), Some(false), "seed {seed}");
        });
    }
}

#[test]
fn seeds_find_the_planted_bugs() {
    // These seeds begin with two emptied volumes.
    for (seed, mutant, violation) in
        [(0, Mutant::GiveUpLastCopy, GIVEN_UP), (1, Mutant::FoundDespiteSilence, TWO_CLUSTERS)]
    {
        plant(Some(mutant));
        let found = run(seed);
        assert!(found.as_ref().is_err_and(|why| why.contains(violation)), "{mutant:?} gives {found:?}");
    }
}
