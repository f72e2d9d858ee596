//! Runs entities on a simulated cluster while nodes crash, pause, join, leave and lose their disks, and the network
//! splits. The same seed gives the same run.

mod backups;
mod rehearsal;
mod upgrade;

use crate::call::api::client::{Entities, Key};
use crate::call::api::entity::Entity;
use crate::call::api::trace;
use crate::call::wire::requests::{Close, ReadHistory, ReadKeys, ReadMembers, ReadRow};
use crate::error::{EntityError, panic_text};
use crate::group::consensus::Consensus;
use crate::group::leader::INTERRUPTS;
use crate::group::operate::{backup, indexes, keys, status};
use crate::service::registration::HostEntities;
use crate::service::routes::Registered;
use crate::store::jobs::StoredJob;
use crate::store::rows::{self, Address};
use futures_util::FutureExt;
pub use rehearsal::Rehearsal;
use ringwork_cluster::context::entity_hooks::Replicas;
use ringwork_cluster::outbox::failing::{self, FailingJob};
use ringwork_core::ids::{Generation, Partition};
use ringwork_core::internal::Draw;
use ringwork_core::knobs;
use ringwork_core::module::store::memory::MemoryStore;
use ringwork_core::wire::blob::Blob;
use ringwork_platform::locks::locked;
use ringwork_runtime::node::{Node, NodeBuilder};
use ringwork_sim::history::{Operation, Outcome};
use ringwork_sim::plan::Plan;
use ringwork_sim::service::{Clients, Items, Later, Service, ServiceClient};
use ringwork_sim::world::{Report, World};
use std::any::{Any, TypeId};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{sleep, timeout};
use upgrade::Rollout;
pub use upgrade::simulate_upgrade;

/// A rollback that no other node can witness loses writes. The others concern only modules that merge.
const OTHER_FAULTS: [&str; 3] = ["unheard-life", "metadata", "handoff-paused"];
const DAMAGE_FAULTS: [&str; 4] =
    ["bad-block", "bad-journal", "bad-journal-while-away", "bad-journal-while-away"];
const DAMAGE_FOR: Duration = Duration::from_secs(100);
/// Half of the time that a cluster has to heal.
const SMALL_LIMITS_AFTER_FAULTS: Duration = Duration::from_secs(30);
const STEP_WITHIN: Duration = Duration::from_secs(120);
const CLOCK_JUMP_MS_MAX: i64 = 3_600_000;
const POLL: Duration = Duration::from_millis(500);
const QUIET_WITHIN: Duration = Duration::from_secs(300);

/// One run: what its clients share.
struct Run {
    world: Rc<World>,
    draw: RefCell<Draw>,
    notes: RefCell<BTreeMap<TypeId, Rc<dyn Any>>>,
    rollout: Option<Rc<Rollout>>,
}

/// A client of the entity `E`, at one node.
pub struct Client<E> {
    entities: Entities<E>,
    run: Rc<Run>,
}

impl<E: Entity> Client<E> {
    /// See [`Entities::at`].
    pub fn at(&self, key: impl AsRef<str>) -> E::Client<Key> {
        self.entities.at(key)
    }

    /// The entities of this or another type.
    pub fn entities<O: Entity>(&self) -> Entities<O> {
        Entities::new(self.entities.caller.clone())
    }

    /// A random number below `limit`, from the seed.
    pub fn below(&self, limit: u64) -> u64 {
        self.run.draw.borrow_mut().below(limit)
    }

    /// A random one of these.
    pub fn pick<T: Clone>(&self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize].clone()
    }

    /// The simulated time since the run began.
    pub fn now(&self) -> Duration {
        self.run.world.now()
    }

    /// Lets simulated time pass.
    pub async fn sleep(&self, time: Duration) {
        sleep(time).await;
    }

    /// A value that all steps and the check of one run share. There is one of each type.
    pub fn notes<T: Default + Any>(&self) -> Rc<RefCell<T>> {
        let mut notes = self.run.notes.borrow_mut();
        let found = notes.entry(TypeId::of::<T>()).or_insert_with(|| Rc::<RefCell<T>>::default());
        found.clone().downcast().unwrap_or_default()
    }

    /// The runs of a key that have not ended, each as its name and what it waits for or why it fails.
    pub async fn runs(&self, key: &str) -> Result<Vec<String>, EntityError> {
        let runs = keys::runs(&self.entities.caller, Address::new(E::NAME, key.as_bytes())?, 0).await?;
        Ok(runs
            .into_iter()
            .map(|it| format!("{}: {}", it.name, it.error.unwrap_or(it.waits_for.join(", "))))
            .collect())
    }

    /// The history of a key, as `entities history --json` prints it.
    #[doc(hidden)]
    pub async fn history(&self, key: &str) -> Result<serde_json::Value, EntityError> {
        let (caller, address) = (&self.entities.caller, Address::new(E::NAME, key.as_bytes())?);
        let group = caller.layout().await?.group_of(&address);
        let history: ringwork_server::operate::runs::KeyHistory =
            caller.ask(group, ReadHistory { address }).await?;
        Ok(serde_json::json!(history))
    }

    /// Does what `entities close` does, or `entities open`.
    #[doc(hidden)]
    pub async fn set_closed(&self, is_closed: bool) -> Result<(), EntityError> {
        backup::at_all(&self.entities.caller, Close { is_closed }).await.map(drop)
    }

    /// The names of the leader of a key and of its other voters.
    #[doc(hidden)]
    pub async fn voters(&self, key: &str) -> Option<Vec<String>> {
        self.voters_of::<E>(key).await
    }

    /// The number of rows that a key has stored.
    #[doc(hidden)]
    pub async fn rows_of<O: Entity>(&self, key: &str) -> Result<usize, EntityError> {
        let (caller, address) = (&self.entities.caller, Address::new(O::NAME, key.as_bytes())?);
        let read = ReadKeys { prefix: Blob::default(), from: Blob::default(), most: usize::MAX };
        let rows: Vec<Blob> = caller.ask(caller.layout().await?.group_of(&address), read).await?;
        Ok(rows.iter().filter(|row| Address::of_row(row).as_ref() == Some(&address)).count())
    }

    /// As [`Self::voters`], for any entity.
    #[doc(hidden)]
    pub async fn voters_of<O: Entity>(&self, key: &str) -> Option<Vec<String>> {
        let local = Consensus::of(&self.entities.caller.node)?.local.clone();
        let group = local.caller.layout().await.ok()?.group_of(&Address::new(O::NAME, key.as_bytes()).ok()?);
        let mut group = status::groups(&local).await.swap_remove(group.into());
        let leader = group.leader?;
        group.voters.sort_by_key(|name| *name != leader);
        Some(group.voters)
    }
}

/// A simulated cluster that hosts `E`.
#[doc(hidden)]
pub struct Cluster<E>(Rc<Run>, std::marker::PhantomData<E>);

impl<E: Entity> Cluster<E> {
    /// Its machines and its network.
    pub fn world(&self) -> &Rc<World> {
        &self.0.world
    }

    /// Runs `what` in the process of a node, from now on; `None` if that ends first.
    pub fn at<T: 'static>(
        &self,
        node: u8,
        what: impl AsyncFnOnce(Client<E>) -> T + 'static,
    ) -> Later<Option<T>> {
        Box::pin(self.try_at(node, what).map(Option::flatten))
    }

    /// The same. The inner `None` is for a panic, which has been reported.
    fn try_at<T: 'static>(
        &self,
        node: u8,
        what: impl AsyncFnOnce(Client<E>) -> T + 'static,
    ) -> Later<Option<Option<T>>> {
        let run = self.0.clone();
        let task = spawn_local(async move {
            let world = run.world.clone();
            let machine = world.machine(node);
            let client = Client { entities: Entities::of_core(&*machine.core()?)?, run };
            let ended =
                machine.inside(AssertUnwindSafe(async move { what(client).await }).catch_unwind()).await?;
            Some(ended.map_err(|panic| world.breaks(panic_text(&*panic).to_owned())).ok())
        });
        Box::pin(async move { task.await.ok()? })
    }

    fn any_node(&self) -> Option<u8> {
        let mut nodes = self.world().serving();
        nodes.retain(|node| self.world().invited.borrow().contains(node));
        self.0.draw.borrow_mut().pick(&nodes).copied()
    }

    /// Waits until all groups are in order, and no message or effect waits.
    pub async fn quiet(&self) {
        let until = self.world().now() + QUIET_WITHIN;
        let mut obstacle = None;
        while self.world().now() < until {
            sleep(POLL).await;
            let Some(node) = self.any_node() else { continue };
            obstacle = self.at(node, async |client| unrest(client.entities.caller).await).await;
            if let Some(Ok(None)) = obstacle {
                return;
            }
        }

        let why = format!("{obstacle:?}{}", self.obstacles().await);
        self.world().breaks(format!("the entities do not come to rest within {QUIET_WITHIN:?}: {why}"));
    }

    /// Lines about failing jobs and about groups that are not in order. The former are usually the program's mistake.
    async fn obstacles(&self) -> String {
        let Some(node) = self.any_node() else { return String::new() };
        let found = self.at(node, async |client| {
            let node = &client.entities.caller.node;
            let failing = failing::order(node, failing::Order::List).await;
            let (count, more) = (failing.jobs.len(), if failing.more { " or more" } else { "" });
            let mut lines = Vec::new();
            if let Some(FailingJob { service, key, what, error, .. }) = failing.jobs.first() {
                let example = format!("{what} from {service} {key:?}: {error}");
                lines.push(format!("{count}{more} jobs of your entities keep failing, such as {example}"));
            }

            let groups = status::groups(&Consensus::of(node)?.local).await;
            let unsound = groups.iter().filter(|group| group.state != "ok");
            lines.extend(
                unsound.map(|it| format!("group {} is {}, with a lag of {}", it.group, it.state, it.lag)),
            );
            Some(String::from_iter(lines.iter().flat_map(|line| ["\n    ", line])))
        });
        found.await.flatten().unwrap_or_default()
    }
}

async fn unrest(caller: Arc<crate::call::routing::caller::Caller>) -> Result<Option<String>, EntityError> {
    let local = Consensus::of(&caller.node).ok_or(EntityError::Unknown)?.local.clone();
    // A single node creates its groups at the first request.
    caller.ask(0, ReadMembers {}).await?;
    if let Some(group) = status::groups(&local).await.into_iter().find(|group| group.state != "ok") {
        return Ok(serde_json::to_string(&group).ok());
    }

    let (layout, indexes) = (caller.layout().await?, indexes::status(&local).await);
    if let Some(index) = indexes.iter().find(|index| index.built_groups < layout.count) {
        return Ok(Some(format!(
            "the index {} of {} is not built: {:?}",
            index.name, index.entity, index.obstacle
        )));
    }

    // A message can cause another one in a group that has been looked at.
    for group in layout.groups().chain(layout.groups()) {
        let read = ReadKeys { prefix: vec![rows::JOB].into(), from: Blob::default(), most: usize::MAX };
        for row in caller.ask(group, read).await? {
            if let Some(address) =
                Address::of_row(&row).filter(|address| !row.starts_with(&address.timer("")))
                && !is_waiting_run(&caller, group, row.clone()).await?
            {
                return Ok(Some(format!(
                    "a message, an effect or a run of {} {:?} still waits",
                    address.entity(),
                    address.key()
                )));
            }
        }
    }
    Ok(None)
}

/// Such a run is like a timer.
async fn is_waiting_run(
    caller: &Arc<crate::call::routing::caller::Caller>,
    group: u16,
    row: Blob,
) -> Result<bool, EntityError> {
    let Some(value) = caller.ask(group, ReadRow { row }).await? else { return Ok(false) };
    let job = StoredJob::parse(&value)?.job;
    Ok(job.attempts() > 0
        && job.error().is_none()
        && job.due_ms().is_none_or(|ms| ms > caller.node.clock.wall_ms()))
}

type Step<E> = Rc<dyn Fn(Client<E>) -> Later<()>>;

struct Simulated<E> {
    host: fn(NodeBuilder) -> NodeBuilder,
    rollout: Option<Rc<Rollout>>,
    step: Option<Step<E>>,
    end: Box<dyn Fn(Cluster<E>) -> Later<()>>,
    /// Set between the start of the clients and the check. It holds the world, which holds this value.
    run: RefCell<Option<Rc<Run>>>,
    is_readable: bool,
}

impl<E> Simulated<E> {
    fn rehearsal(&self) -> Option<&Rehearsal> {
        self.rollout.as_ref()?.rehearsal.as_ref()
    }
}

/// The simulator's view of [`Simulated`].
struct Hosting<E>(Rc<Simulated<E>>);

struct NoCommonRequests;

impl ServiceClient for NoCommonRequests {
    fn perform(&self, _: Operation, _: Duration) -> Later<Outcome> {
        Box::pin(async { Outcome::Refused("only the steps call entities".to_owned()) })
    }
}

impl<E: Registered> Service for Hosting<E> {
    fn name(&self) -> &'static str {
        E::NAME
    }

    fn host(&self, builder: NodeBuilder) -> NodeBuilder {
        let builder = match self.0.rollout.as_ref().filter(|rollout| rollout.has_begun.get()) {
            Some(rollout) => (rollout.host)(builder),
            None => (self.0.host)(builder.entity::<E>()),
        };
        match self.0.rehearsal() {
            Some(rehearsal) => builder.with_stubbed_effects(rehearsal.effects),
            None => builder,
        }
    }

    fn face(&self, _: &Node) -> Later<Rc<dyn ServiceClient>> {
        Box::pin(async { Rc::new(NoCommonRequests) as Rc<dyn ServiceClient> })
    }

    fn forgets(&self) -> bool {
        false
    }

    fn items(&self, _: &MemoryStore, _: Partition, _: Generation) -> Items {
        Items::new()
    }

    /// Every group has three voters, all of which exist.
    fn can_lose_a_disk(&self, world: &World) -> bool {
        let is_sound = |number: &u8| {
            let consensus = Consensus::of(&*world.machine(*number).core()?)?;
            let state = consensus.local.node.ring.load().state().clone();
            let has_greeted_all =
                state.members().all(|(node, _)| locked(&consensus.local.detector).trusts(node));
            let has_three = consensus.local.caller.likely_layout().owners(&state, 0, 3).len() == 3;

            // A member that is about to be removed by force is no longer invited. Its disk is as good as lost.
            let is_invited = |node| {
                let name = consensus.local.caller.names(&[node]);
                world.invited.borrow().iter().any(|number| world.machine(*number).name() == name)
            };
            let all_stay = state.members().all(|(node, _)| is_invited(node));
            (has_three && all_stay && has_greeted_all && consensus.exist() && consensus.are_placed(&state))
                .then(|| state.target().key())
        };
        let targets = Vec::from_iter(world.invited.borrow().iter().map(is_sound));
        targets.iter().all(|target| target.is_some() && *target == targets[0])
    }

    fn clients(&self) -> Option<Rc<dyn Clients>> {
        Some(self.0.clone())
    }
}

impl<E: Registered> Clients for Simulated<E> {
    fn prepare(&self, world: &Rc<World>) -> Later<()> {
        let Some(rehearsal) = self.rehearsal().cloned() else { return Box::pin(async {}) };
        let world = world.clone();

        Box::pin(async move {
            let machine = world.machine(1);
            let Some(consensus) = machine.core().and_then(|core| Consensus::of(&core)) else {
                return world.breaks("the first node has not started".to_owned());
            };
            let restored = machine.inside(async move { rehearsal.restore(&consensus.local).await }).await;
            if restored != Some(Ok(())) {
                world.breaks(format!("the keys of the backup cannot be restored: {restored:?}"));
            }
        })
    }

    fn start(&self, world: &Rc<World>, stopped: &Rc<Cell<bool>>) -> Vec<JoinHandle<()>> {
        let run = Rc::new(Run {
            world: world.clone(),
            draw: RefCell::new(world.draw()),
            notes: RefCell::default(),
            rollout: self.rollout.clone(),
        });
        self.run.replace(Some(run.clone()));
        trace::set(self.is_readable.then(|| world.around.trace.clone()));

        let client = |step: &Step<E>| {
            spawn_local(repeat(Cluster(run.clone(), Default::default()), step.clone(), stopped.clone()))
        };
        let rollout = self.rollout.clone().map(|rollout| spawn_local(rollout.run(world.clone())));
        self.step.iter().cycle().take(world.plan().clients as usize).map(client).chain(rollout).collect()
    }

    fn check(&self, _: &Rc<World>) -> Later<()> {
        let end = self.run.take().map(|run| (self.end)(Cluster(run, Default::default())));
        end.unwrap_or_else(|| Box::pin(async {}))
    }

    fn obstacles(&self, _: &Rc<World>) -> Later<String> {
        let cluster = self.run.borrow().clone().map(|run| Cluster::<E>(run, Default::default()));
        Box::pin(async move {
            let Some(cluster) = cluster else { return String::new() };
            cluster.obstacles().await
        })
    }
}

async fn repeat<E: Entity>(cluster: Cluster<E>, step: Step<E>, stopped: Rc<Cell<bool>>) {
    let world = cluster.world();
    while !stopped.get() {
        // With a tiny log, the copy of a large group would be outdated each time that it ends.
        if world.now() > world.plan().faults_for + SMALL_LIMITS_AFTER_FAULTS {
            knobs::shrink(None);
        }

        let pause_us = cluster.0.draw.borrow_mut().below(world.plan().pause_max.as_micros() as u64);
        sleep(Duration::from_micros(1 + pause_us)).await;
        let Some(node) = cluster.any_node() else { continue };

        let step = step.clone();
        world.asked(false);
        if let Ok(Some(())) =
            timeout(STEP_WITHIN, cluster.at(node, async move |client| step(client).await)).await
        {
            world.asked(true);
        }
    }
}

fn run<E: Registered>(plan: Plan, simulated: Simulated<E>) -> Report {
    let (is_readable, simulated) = (simulated.is_readable, Rc::new(simulated));
    let report = ringwork_sim::world::run(plan, Rc::new(Hosting(simulated.clone())), is_readable);
    simulated.run.take();
    trace::set(None);
    report
}

/// For each seed, several clients repeat `step` at random nodes during the faults. A step ends early if its node dies.
/// `check` runs once afterwards, when all messages have arrived. A panic in either fails the test, which then prints
/// how to repeat that run.
pub fn simulate<E: Registered>(
    seeds: impl IntoIterator<Item = u64>,
    step: impl AsyncFn(Client<E>) + Copy + Sync + 'static,
    check: impl AsyncFn(Client<E>) + Copy + Sync + 'static,
) {
    simulate_with(|node| node, seeds, step, check);
}

/// As [`simulate`]. `host` adds further entities, shared values and effects to each node.
pub fn simulate_with<E: Registered>(
    host: fn(NodeBuilder) -> NodeBuilder,
    seeds: impl IntoIterator<Item = u64>,
    step: impl AsyncFn(Client<E>) + Copy + Sync + 'static,
    check: impl AsyncFn(Client<E>) + Copy + Sync + 'static,
) {
    ringwork_sim::workload::run_seeds(seeds, &|seed, is_readable| {
        run_seed(host, seed, is_readable, step, check)
    });
}

/// Timers and retries that were set by a clock that ran ahead are late. So all clocks end as far ahead as any has been.
fn advance_clocks(world: &World) {
    let plan = world.plan();
    let jump_ms = plan.faults.contains(&"clock-jump").then_some(CLOCK_JUMP_MS_MAX);
    let skew_ms = plan.skews_ms.iter().copied().chain(jump_ms).max().unwrap_or(0);
    (1..=plan.nodes()).for_each(|node| world.machine(node).clock.set_skew_ms(skew_ms));
}

/// One run of [`simulate_with`].
#[doc(hidden)]
pub fn run_seed<E: Registered>(
    host: fn(NodeBuilder) -> NodeBuilder,
    seed: u64,
    is_readable: bool,
    step: impl AsyncFn(Client<E>) + Copy + 'static,
    check: impl AsyncFn(Client<E>) + Copy + 'static,
) -> Report {
    run_with_faults(host, None, seed, is_readable, step, check)
}

fn run_with_faults<E: Registered, Checked: Entity>(
    host: fn(NodeBuilder) -> NodeBuilder,
    rollout: Option<Rc<Rollout>>,
    seed: u64,
    is_readable: bool,
    step: impl AsyncFn(Client<E>) + Copy + 'static,
    check: impl AsyncFn(Client<Checked>) + Copy + 'static,
) -> Report {
    let mut plan = Plan { keys: 0, ..Plan::of(seed, |_| E::NAME) };
    plan.faults.retain(|name| !OTHER_FAULTS.contains(name));
    if seed % 6 == 1 {
        // A disk is only damaged while the cluster is whole, which is rare among other faults.
        plan =
            Plan { faults: DAMAGE_FAULTS.into(), founders: 3, churn: false, faults_for: DAMAGE_FOR, ..plan };
    }
    if let Some(rehearsal) = rollout.as_ref().and_then(|rollout| rollout.rehearsal.as_ref()) {
        // A jump would set a clock back to the simulator's own date.
        plan.faults.retain(|name| *name != "clock-jump");
        plan.skews_ms.resize(plan.nodes().into(), 0);
        let offset_ms = rehearsal.taken_ms as i64 - ringwork_sim::clock::BEGIN_MS;
        plan.skews_ms.iter_mut().for_each(|skew_ms| *skew_ms += offset_ms);
    }

    let end = Box::new(move |cluster: Cluster<E>| -> Later<()> {
        Box::pin(async move {
            let cluster = Cluster::<Checked>(cluster.0, Default::default());
            advance_clocks(cluster.world());
            cluster.quiet().await;
            let checked = cluster.try_at(cluster.any_node().unwrap_or(1), check).await;
            if checked.is_none() {
                cluster.world().breaks("the check has not come to its end".to_owned());
            }
        })
    });
    let step: Step<E> = Rc::new(move |client| Box::pin(async move { step(client).await }));

    // Small limits make copies and trimming frequent. Some nodes have several worker threads.
    knobs::shrink(seed.is_multiple_of(2).then_some(seed));
    ringwork_sim::workers::set(if seed % 5 == 4 { 2 } else { 1 }, seed);
    INTERRUPTS.set(seed % 4 != 3);
    let report =
        run(plan, Simulated { host, rollout, step: Some(step), end, run: RefCell::default(), is_readable });
    ringwork_sim::workers::set(1, seed);
    INTERRUPTS.set(false);
    knobs::shrink(None);
    report
}

/// Runs a script that causes all faults itself, and returns what it has found.
#[doc(hidden)]
pub fn run_script<E: Registered>(
    host: fn(NodeBuilder) -> NodeBuilder,
    nodes: u8,
    script: impl AsyncFn(Cluster<E>) + Copy + 'static,
) -> Vec<String> {
    let plan = Plan {
        founders: nodes,
        spares: 0,
        ring_size: 8,
        keys: 0,
        durability: ringwork_store::Durability::Os,
        commit_ms: 2,
        faults: Vec::new(),
        faults_for: Duration::ZERO,
        skews_ms: Vec::new(),
        ..Plan::of(0, |_| E::NAME)
    };
    let end = Box::new(move |cluster: Cluster<E>| -> Later<()> {
        Box::pin(async move {
            cluster.quiet().await;
            let world = cluster.world().clone();
            if let Err(panic) = AssertUnwindSafe(script(cluster)).catch_unwind().await {
                world.breaks(panic_text(&*panic).to_owned());
            }
        })
    });
    run(plan, Simulated { host, rollout: None, step: None, end, run: RefCell::default(), is_readable: false })
        .violations
}
