//! One machine of the simulated cluster: its disk, its clocks, and the node's process while it runs. It starts the
//! node through the same builder as production, restarts it when it ends by itself, and can end it in every way a real
//! one ends.

use crate::clock::MachineClock;
use crate::disk::{Disk, DiskCopy, JournalDamage};
use crate::history::{Operation, Outcome};
use crate::host::{Host, Pace};
use crate::network::{SimulatedNetwork, address_of};
use crate::plan::Plan;
use crate::service::{Service, ServiceClient};
use crate::trace::Trace;
use ringwork_cluster::cluster::administration::Administration;
use ringwork_cluster::context::handoff_monitor::HandoffSettings;
use ringwork_cluster::context::repair_monitor::RepairSettings;
use ringwork_core::internal::integrity::SCRUB_BYTES_PER_SECOND;
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::ring::RingSize;
use ringwork_net::Transport;
use ringwork_platform::randomness::Randomness;
use ringwork_platform::spawner::Placement;
use ringwork_platform::time::{Clock, TimeSource};
use ringwork_runtime::node::{ClusterOptions, DataLocation, Ending, Node, NodeCore, NodeLimits, NodeOptions};
use ringwork_server::server::{trial_options, wait_for_members};
use std::any::Any;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// How long a client waits past a request's timeout before it gives up on the node.
const PATIENCE: Duration = Duration::from_secs(2);
/// How long an operator or a supervisor takes to restart a node that exited by itself.
const SUPERVISED_AFTER: Duration = Duration::from_secs(2);
/// A clone's number is its original's plus this.
const CLONES_FROM: u8 = 100;
/// How often the replicas of entities compare their rows, in half of the runs with faults.
const COMPARE_EVERY: Duration = Duration::from_secs(10);

/// A simulated machine that runs one node.
pub struct Machine {
    /// 1, 2, …; its name is n1, n2, ….
    pub number: u8,
    /// Its disk.
    pub disk: Disk,
    /// Its clocks.
    pub clock: Arc<MachineClock>,
    /// Its process.
    process: RefCell<Option<Process>>,
    /// How often the node was started.
    pub starts: Cell<u32>,
    /// How often its ring file was lost or rolled back with its disk.
    pub rings_lost: Cell<u64>,
    /// Whether its next start is a rebuild.
    pub rebuild: Rc<Cell<bool>>,
    /// Why the node ended by itself, each time.
    pub endings: RefCell<Vec<String>>,
    /// The times at which its process ended.
    pub ended_at: RefCell<Vec<Duration>>,
    /// The times at which its process started.
    pub started_at: RefCell<Vec<Duration>>,
    /// The intervals in which its process was starved, paused or down.
    unwell: RefCell<Vec<(Duration, Option<Duration>)>>,
}

struct Process {
    host: Host,
    pace: Cell<Pace>,
    handles: Rc<RefCell<ProcessHandles>>,
}

/// The handles and state that a process publishes as they become available.
#[derive(Default)]
struct ProcessHandles {
    core: Option<Arc<NodeCore>>,
    administration: Option<Arc<dyn Administration>>,
    face: Option<Rc<dyn ServiceClient>>,
    /// The node ended by itself, or could not start.
    ended: Option<String>,
    /// Requests a graceful stop.
    stop: Option<oneshot::Sender<()>>,
}

/// The environment that all machines share.
pub struct Surroundings {
    /// The plan of the run.
    pub plan: Plan,
    /// The network.
    pub network: SimulatedNetwork,
    /// The service.
    pub service: Rc<dyn Service>,
    /// The trace of the run.
    pub trace: Trace,
    /// Whether faults are still being injected.
    pub faults_on: Cell<bool>,
}

impl Machine {
    /// A machine with an empty disk, switched on, without a process.
    pub fn new(number: u8, skew_ms: i64) -> Self {
        Self {
            number,
            disk: Disk::default(),
            clock: MachineClock::new(skew_ms),
            process: RefCell::default(),
            starts: Cell::new(0),
            rings_lost: Cell::new(0),
            rebuild: Rc::default(),
            endings: RefCell::default(),
            unwell: RefCell::default(),
            ended_at: RefCell::default(),
            started_at: RefCell::default(),
        }
    }

    /// Its node's name.
    pub fn name(&self) -> String {
        format!("n{}", self.number % CLONES_FROM)
    }

    /// A machine at another address with a copy of this one's disk and settings, without a process.
    pub fn cloned(&self) -> Self {
        let clone = Self { clock: self.clock.clone(), ..Self::new(CLONES_FROM + self.number, 0) };
        clone.disk.put_back(&self.disk.copy(), false);
        clone
    }

    fn options(&self, around: &Surroundings, seeds: Vec<String>) -> NodeOptions {
        let seed = around.plan.seed ^ (u64::from(self.number) << 32) ^ (u64::from(self.starts.get()) << 40);
        NodeOptions {
            name: self.name(),
            keep: DataLocation::Given {
                store: self.disk.store(),
                directory: Some(self.disk.directory().to_owned()),
                machine_boot: Some(self.disk.machine_boot()),
            },
            ring_size: RingSize::try_from(around.plan.ring_size as u32).unwrap(),
            cluster: Some(ClusterOptions {
                listen: address_of(self.number),
                advertise: None,
                seeds,
                location: None,
            }),
            rebuild: self.rebuild.get(),
            durability: around.plan.durability,
            // Anti-entropy would hide the mutant that disables read repair.
            repair: RepairSettings {
                enabled: !planted(Mutant::NoReadRepair),
                rebuild_interval: around.plan.rebuild_interval,
                ..RepairSettings::default()
            },
            handoff: HandoffSettings {
                bytes_per_second: around.plan.transfer_bytes_per_second.filter(|_| around.faults_on.get()),
                ..HandoffSettings::default()
            },
            limits: NodeLimits {
                handoff_batch_items_max: around.plan.batch_items_max,
                ..NodeLimits::default()
            },
            clock: Clock::of(self.clock.clone()),
            randomness: Randomness::seeded(seed),
            transport: Transport::given(around.network.at(self.number)),
            ..trial_options(Placement::Here)
        }
    }

    /// Starts the node's process. The node joins the cluster through `seeds`.
    pub fn start(&self, around: &Rc<Surroundings>, seeds: Vec<String>) {
        assert!(self.process.borrow().is_none(), "{} runs already", self.name());
        self.starts.set(self.starts.get() + 1);
        around.network.power_on(self.number);
        around.trace.note(&format!("{} starts", self.name()));
        self.started_at.borrow_mut().push(self.clock.moment());

        let mut builder = Node::builder(self.options(around, seeds));
        if !around.plan.faults.is_empty() && around.plan.seed % 4 < 2 {
            builder = builder.scrub_every(COMPARE_EVERY, SCRUB_BYTES_PER_SECOND);
        }
        let builder = around.service.host(builder);

        let handles: Rc<RefCell<ProcessHandles>> = Rc::default();
        let (ours, service, rebuild) = (handles.clone(), around.service.clone(), self.rebuild.clone());
        let host = Host::start(async move {
            let node = match builder.start().await {
                Ok(node) => node,
                Err(error) => return ours.borrow_mut().ended = Some(format!("it cannot start: {error}")),
            };
            rebuild.set(false);

            let (stop, stopped) = oneshot::channel();
            {
                let mut handles = ours.borrow_mut();
                handles.core = Some(node.core().clone());
                handles.administration = Some(node.administration());
                handles.stop = Some(stop);
            }

            wait_for_members(&node).await;
            let face = service.face(&node).await;
            ours.borrow_mut().face = Some(face);

            let core = node.core().clone();
            let why = tokio::select! {
                biased;
                _ = stopped => "it was stopped".to_owned(),
                error = core.storage.failure() => format!("the store has failed: {error}"),
                ending = core.ending() => match ending {
                    Ending::Failed(why) | Ending::Departed(why) => why,
                },
            };

            ours.borrow_mut().face = None;
            let stopped = node.stop(Duration::from_secs(5)).await;
            ours.borrow_mut().ended = Some(match stopped {
                Ok(()) => why,
                Err(error) => format!("{why}; and {error}"),
            });
        });

        self.note_unwell(false);
        *self.process.borrow_mut() = Some(Process { host, pace: Cell::new(Pace::Running), handles });
    }

    /// Whether there is a process, running or not.
    pub fn is_up(&self) -> bool {
        self.process.borrow().is_some()
    }

    /// Describes this node's incomplete partitions and its rebuilds; `None` if all are complete.
    pub fn lacks(&self) -> Option<String> {
        let core = self.core()?;
        let incomplete = core.ring.load().incomplete().clone();
        let named = |line: ringwork_cluster::context::handoff_monitor::RepairLine| {
            let from =
                line.from.into_iter().map(|(source, node)| format!("{source:?} of {}", core.name_of(node)));
            format!("{:?} from {:?}", line.partition, from.collect::<Vec<_>>())
        };
        let repairing = || core.handoff.snapshot().repairing.into_iter().map(named).collect::<Vec<_>>();
        (!incomplete.is_empty())
            .then(|| format!("; n{} lacks {incomplete:?} and repairs {:?}", self.number, repairing()))
    }

    /// Whether clients are served.
    pub fn serves(&self) -> bool {
        self.face().is_some()
    }

    /// How its process is scheduled.
    pub fn pace(&self) -> Option<Pace> {
        self.process.borrow().as_ref().map(|process| process.pace.get())
    }

    /// Whether the process was starved, paused or down at any time between `from` and `to`.
    pub fn was_unwell(&self, from: Duration, to: Duration) -> bool {
        self.unwell
            .borrow()
            .iter()
            .any(|(begun, ended)| *begun <= to && ended.is_none_or(|ended| ended >= from))
    }

    fn note_unwell(&self, unwell: bool) {
        let now = self.clock.moment();
        let mut spans = self.unwell.borrow_mut();
        match spans.last_mut() {
            Some((_, ended @ None)) if !unwell => *ended = Some(now),
            Some((_, None)) => {}
            _ if unwell => spans.push((now, None)),
            _ => {}
        }
    }

    /// Changes how the process is scheduled.
    pub fn set_pace(&self, pace: Pace) {
        self.note_unwell(pace != Pace::Running);
        if let Some(process) = &*self.process.borrow() {
            process.pace.set(pace);
            process.host.set_pace(pace);
        }
    }

    /// The node's shared state, once the node has started.
    pub fn core(&self) -> Option<Arc<NodeCore>> {
        self.process.borrow().as_ref()?.handles.borrow().core.clone()
    }

    /// The node's operator interface.
    pub fn administration(&self) -> Option<Arc<dyn Administration>> {
        self.process.borrow().as_ref()?.handles.borrow().administration.clone()
    }

    fn face(&self) -> Option<Rc<dyn ServiceClient>> {
        self.process.borrow().as_ref()?.handles.borrow().face.clone()
    }

    /// The handle through which a workload's clients call the module, while the node serves.
    pub fn calls(&self) -> Option<Rc<dyn Any>> {
        self.face()?.calls()
    }

    /// Runs a future in the process. Returns `None` if there is no process, or if it ends first.
    pub async fn inside<T: 'static>(&self, what: impl Future<Output = T> + 'static) -> Option<T> {
        let (sender, receiver) = oneshot::channel();
        {
            let process = self.process.borrow();
            process.as_ref()?.host.spawn(async move {
                let _ = sender.send(what.await);
            });
        }
        receiver.await.ok()
    }

    /// Performs a client request as if over a connection of its own.
    pub async fn ask(&self, operation: Operation, within: Duration) -> Outcome {
        let Some(face) = self.face() else { return Outcome::Refused("nobody listens".into()) };
        let answer = self.inside(async move { face.perform(operation, within).await });
        match tokio::time::timeout(within + PATIENCE, answer).await {
            Ok(Some(outcome)) => outcome,
            Ok(None) => Outcome::Unknown { name: None, why: "the node died".into() },
            Err(_) => Outcome::Unknown { name: None, why: "no answer came".into() },
        }
    }

    /// Like [`Self::ask`], for a service-specific request. Returns the outcome as text for the trace.
    pub async fn ask_own(&self, number: usize, within: Duration) -> String {
        let Some(face) = self.face() else { return "nobody listens".to_owned() };
        let answer = self.inside(async move { face.perform_own(number, within).await });
        let reply = tokio::time::timeout(within + PATIENCE, answer).await;
        reply
            .map_or_else(|_| "no answer came".to_owned(), |reply| reply.unwrap_or("the node died".to_owned()))
    }

    /// Kills the process, like `kill -9`.
    pub async fn kill(&self, around: &Surroundings) {
        let Some(process) = self.process.take() else { return };
        self.note_unwell(true);
        self.ended_at.borrow_mut().push(self.clock.moment());
        around.trace.note(&format!("{} is killed", self.name()));
        let core = process.handles.borrow_mut().core.take();
        process.host.kill().await;
        process.handles.take();
        if let Some(core) = core {
            core.abandon();
        }
    }

    /// Cuts the power. Only `kept` of the unsynced commits survive.
    pub async fn lose_power(&self, around: &Surroundings, kept: usize) {
        around.trace.note(&format!(
            "{} loses power, and {} of {} commits that were not synced",
            self.name(),
            self.disk.memory.unsynced_commits().saturating_sub(kept),
            self.disk.memory.unsynced_commits()
        ));
        around.network.power_off(self.number);
        self.kill(around).await;
        self.disk.lose_power(kept);
    }

    /// Cuts the power and replaces the disk with an empty one.
    pub async fn wipe(&self, around: &Surroundings, keep_ring: bool) {
        around.trace.note(&format!("{} loses its disk; its ring is kept: {keep_ring}", self.name()));
        around.network.power_off(self.number);
        self.kill(around).await;
        self.disk.wipe(keep_ring);
        self.rings_lost.set(self.rings_lost.get() + u64::from(!keep_ring));
        self.rebuild.set(true);
    }

    /// Kills the process, and damages the record of its journal that is `back` before the last one.
    #[doc(hidden)]
    pub async fn damage_journal(
        &self,
        around: &Surroundings,
        back: usize,
        how: JournalDamage,
        is_reboot: bool,
    ) {
        let name = self.name();
        around
            .trace
            .note(&format!("the journal of {name} gets a {how:?} {back} from its end; reboot: {is_reboot}"));
        if is_reboot {
            around.network.power_off(self.number);
        }
        self.kill(around).await;
        self.disk.damage_journal(back, how, is_reboot);
    }

    /// Kills the process and restores an old snapshot of the disk.
    pub async fn set_back(&self, around: &Surroundings, copy: &DiskCopy, in_place: bool) {
        around.trace.note(&format!("{} is killed, and its disk set back; in place: {in_place}", self.name()));
        self.kill(around).await;
        self.disk.put_back(copy, in_place);
        self.rings_lost.set(self.rings_lost.get() + 1);
    }

    /// Requests a graceful stop, as a single signal does.
    pub fn stop(&self) {
        if let Some(process) = &*self.process.borrow() {
            let _ = process.handles.borrow_mut().stop.take().map(|stop| stop.send(()));
        }
    }

    /// Why the process has ended by itself, if it has.
    pub fn ended(&self) -> Option<String> {
        self.process.borrow().as_ref()?.handles.borrow().ended.clone()
    }

    /// If the process has exited by itself, removes it and returns the reason.
    pub async fn reap(&self, around: &Surroundings) -> Option<String> {
        let ended = self.ended()?;
        around.trace.note(&format!("{} has ended: {ended}", self.name()));
        self.endings.borrow_mut().push(ended.clone());
        self.kill(around).await;
        tokio::time::sleep(SUPERVISED_AFTER).await;
        Some(ended)
    }
}
