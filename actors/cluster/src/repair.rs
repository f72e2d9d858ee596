//! Anti-entropy of one service on one node. This actor has missing hash trees built, asks core's [`Schedule`] which
//! pairs of replicas are due, and runs a root comparison or core's [`Exchange`] for them. It decides nothing about
//! trees or order; it sends questions to both replicas and passes on the answers. `partition::anti_entropy` answers
//! such questions,
//! `comparing_roots` runs root comparisons, `vnode/trees` has the trees of a vnode, and
//! [`crate::context::repair_monitor`] the status for operators.

mod comparing_roots;

use crate::context::links::Ticket;
use crate::context::node_core::NodeCore;
use crate::context::repair_monitor::{RepairLine, RepairSettings};
use crate::partition::anti_entropy::{self, Replicas, moving, not_now};
use crate::partition::catching_up::CatchingUp;
use crate::partition::remote::TreesAsked;
use crate::partition::vnode::TreeTask;
use actix::{Actor, ActorContext, ActorFutureExt, AsyncContext, Context, Handler, WrapFuture};
use ringwork_core::cluster::membership::ClusterState;
use ringwork_core::gossip::detector::Availability;
use ringwork_core::ids::{NodeId, Partition};
use ringwork_core::module::fingerprint::Fingerprints;
use ringwork_core::module::store::KeyRange;
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::repair::exchange::{Answer, Effect, Ending, Event, Exchange, Question, Repaired, Side};
use ringwork_core::repair::hash_trees::TreeState;
use ringwork_core::repair::listing::Summing;
use ringwork_core::repair::root_comparison::RootMatch;
use ringwork_core::repair::schedule::{
    Consequence, Decisions, Pair, RootComparison, Schedule, ScheduleInput, Start, pairs_of,
};
use ringwork_core::routing::preflist::RingView;
use ringwork_core::wire::codec;
use ringwork_net::Channel;
use ringwork_net::families;
use ringwork_platform::locks::locked;
use ringwork_platform::post::{Permits, Postbox, Posted};
use ringwork_platform::spawner::spawn;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// How often the actor checks which comparisons are due.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(500);
/// How long the actor skips the full check while nothing is due and none of the known conditions has changed. Slightly
/// less than a multiple of the check interval. There must be a limit, because the end of some obstacles is not
/// announced.
const REST_MAX: Duration = Duration::from_millis(1900);
/// Pause between the end of an exchange and the next one. The schedule goes through all pairs to choose it.
const NEXT_AFTER: Duration = Duration::from_millis(40);
/// Time limit for one question to another node. Core repeats the question a little later.
const ANSWER_WITHIN: Duration = Duration::from_secs(14);
/// Time limit for a whole exchange: several times what the largest one needs.
const EXCHANGE_WITHIN: Duration = Duration::from_secs(600);
/// Trees that were just built and are invalid again are only rebuilt after this time.
const BUILD_PAUSE: Duration = Duration::from_secs(30);
/// Pause after a vnode could not be started, or its items could not be read.
const FAILED_BUILD_PAUSE: Duration = Duration::from_secs(5);

/// The actor that builds the hash trees of a service and compares its replicas.
pub struct AntiEntropy {
    service: Arc<dyn Replicas>,
    schedule: Schedule,
    /// The partition whose trees are being built. There is only one at a time, because a scan occupies a pool thread.
    building: Option<Partition>,
    /// For each partition, the earliest time of the next build, and the time at which its trees are rebuilt in any
    /// case.
    builds: BTreeMap<Partition, Builds>,
    /// An exchange has ended, and a check for the next one is scheduled.
    next_soon: bool,
    /// The partitions that this node holds, with the state that they are from. Each check needs them, and computing
    /// them takes long in a large ring.
    held: Option<(Arc<ClusterState>, Arc<BTreeSet<Partition>>)>,
    /// How many of these partitions are in each tree state, with the change number of the table for which that was
    /// counted.
    counted: Option<(u64, Arc<BTreeSet<Partition>>, [usize; 4])>,
    /// The time until which nothing is due, and the conditions under which that is true.
    resting: Option<(u64, Circumstances)>,
    /// The partitions that are being compared because somebody waits for a link.
    for_links: BTreeMap<Partition, Ticket>,
    /// The round of the stable time that waits for comparisons, with the pairs that it still waits for.
    for_round: (u64, BTreeSet<Pair>),
}

/// Conditions that a check depends on, and whose changes are not announced to the actor.
struct Circumstances {
    view: Arc<RingView>,
    trees: u64,
    failures: u64,
    wanted: Ticket,
    round: u64,
    settings: RepairSettings,
    serves: bool,
}

impl PartialEq for Circumstances {
    fn eq(&self, other: &Self) -> bool {
        let of = |it: &Self| (it.trees, it.failures, it.wanted, it.round, it.settings, it.serves);
        Arc::ptr_eq(&self.view, &other.view) && of(self) == of(other)
    }
}

#[derive(Clone, Copy)]
struct Builds {
    not_before_ms: u64,
    due_ms: u64,
}

/// The first message to the actor, which makes it check at once.
struct Reconcile;

impl AntiEntropy {
    /// Starts the actor on the calling thread, which must be an actix thread.
    pub fn start(service: Arc<dyn Replicas>) {
        let (schedule, builds) = Default::default();
        let actor = Self {
            service,
            schedule,
            building: None,
            builds,
            next_soon: false,
            held: None,
            counted: None,
            resting: None,
            for_links: BTreeMap::new(),
            for_round: Default::default(),
        };
        let permits = Permits::new(1);
        Self::create(|ctx| {
            Postbox::new(ctx.address(), permits).post_control(Reconcile);
            actor
        });
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.service.node().clock.moment().as_millis()).unwrap_or(u64::MAX)
    }

    fn held(&mut self, state: &Arc<ClusterState>) -> Arc<BTreeSet<Partition>> {
        match &self.held {
            Some((of, held)) if Arc::ptr_eq(of, state) => held.clone(),
            _ => {
                let held = Arc::new(state.held_set(self.service.node().id));
                self.held = Some((state.clone(), held.clone()));
                held
            }
        }
    }

    /// Starts the builds and comparisons that are due, and updates the status.
    fn reconcile(&mut self, ctx: &mut Context<Self>) {
        let node = self.service.node().clone();
        if node.is_stopping() && node.started.load().is_none() {
            return ctx.stop();
        }

        let view = node.ring.load_full();
        // No vnode can be started before all shards run, and a vnode whose start fails loses the trees that it had
        // stored.
        let serves = node.spawner.complete() && !node.is_stopping() && !node.is_outside();
        let settings = node.repair.settings();
        let trees = self.service.trees().changes();
        let failures = node.completeness.failures.load(Ordering::SeqCst);
        let wanted = node.modules.links.of(self.service.name(), |links| links.repair_wanted);
        let round = locked(&node.modules.times.comparisons).wanted;
        let around = Circumstances { view: view.clone(), trees, failures, wanted, round, settings, serves };
        let now_ms = self.now_ms();
        if self.resting.as_ref().is_some_and(|(until_ms, as_of)| now_ms < *until_ms && *as_of == around) {
            return node.repair.grow_older(self.service.name(), self.schedule.oldest_ms(now_ms));
        }

        let held = self.held(view.state());
        if self.service.catching_up().load().failures != failures {
            // All partitions, because one that is on its way here may lack a write, too.
            let partitions = view.size().partitions().collect();
            self.schedule.compare_anew(&partitions);
            self.service.catching_up().store(Arc::new(CatchingUp { failures, partitions }));
        }

        // A link reads only the first replica, which can miss a write on a single node, too. So does an archive after a
        // restart, and then it asks for a comparison.
        if serves && (view.state().was_ever_shared() || wanted > 0 || !node.link_directory().links.is_empty())
        {
            if node.repair.settings().compares() {
                self.build_next(&held, ctx);
            }
            self.schedule.compare_anew(&node.unverified.take_missed(self.service.name()));
            self.compare_for_links(&view, &held);
            self.compare_for_round(round, &view, &held);
            self.begin_due(&held, ctx);
            self.verify(&view, &held);
            self.note_refilled(&view);
        }

        self.show(&held);
        let rest_ms = self.now_ms().saturating_add(milliseconds(REST_MAX));
        let due_ms = self.schedule.due_ms(milliseconds(settings.interval)).unwrap_or(rest_ms);
        self.resting = Some((rest_ms.min(due_ms), around));
    }

    fn begin_due(&mut self, held: &BTreeSet<Partition>, ctx: &mut Context<Self>) {
        if planted(Mutant::NeverCompare) {
            return;
        }

        let node = self.service.node().clone();
        let settings = node.repair.settings();
        let view = node.ring.load_full();
        let moving = moving(&node);

        let ready = held.iter().copied();
        let ready = ready
            .filter(|partition| self.service.trees().standing(*partition) == Some(TreeState::Ready))
            .filter(|partition| not_now(&node, *partition, &moving).is_none())
            .collect();
        let holder = |partition| {
            let holder = view.state().holder(partition)?;
            let answers = view.availability(holder) == Availability::Up;
            (holder == node.id || answers && view.can_be_asked(self.service.name(), holder)).then_some(holder)
        };

        let catching_up = self.service.catching_up().load_full();
        let mut unverified = node.unverified.of(self.service.name());
        unverified.extend(node.refills.open(self.service.name(), view.state(), node.id));
        unverified.extend(&catching_up.partitions);

        let around = ScheduleInput {
            size: view.size(),
            n: node.copies_written(),
            ready: &ready,
            unverified: &unverified,
            holder: &holder,
            limit: settings.exchanges,
            interval_ms: milliseconds(settings.interval),
            pressure: pressure(&*self.service),
        };

        if !catching_up.partitions.is_empty() {
            let is_here = |partition: &Partition| held.contains(partition) || moving.contains(partition);
            let open = catching_up.partitions.iter().filter(|partition| is_here(partition));
            let partitions =
                open.copied().filter(|open| !self.schedule.is_caught_up(*open, &around)).collect();
            self.service.catching_up().store(Arc::new(CatchingUp { partitions, ..*catching_up }));
        }

        let Decisions { surveys: root_comparisons, starts } = self.schedule.decide(self.now_ms(), &around);
        for root_comparison in root_comparisons {
            let comparison = comparing_roots::run(self.service.clone(), root_comparison);
            let ended = comparison.into_actor(self).map(|(root_comparison, sights), actor, ctx| {
                actor.on_roots_compared(&root_comparison, sights, ctx)
            });
            ctx.spawn(ended);
        }
        for start in starts {
            let (pair, partner) = (start.pair, start.partner);
            let run = exchange(self.service.clone(), start);
            let ended = run.into_actor(self).map(move |(ending, has_fetched_all), actor, ctx| {
                if has_fetched_all {
                    actor.schedule.note_fetched_all(pair);
                }
                actor.ended(pair, partner, &ending, ctx);
            });
            ctx.spawn(ended);
        }
    }

    /// Has each partition compared with the later replicas of its keys that are not down, and records the end of that.
    fn compare_for_links(&mut self, view: &RingView, held: &BTreeSet<Partition>) {
        let node = self.service.node();
        let name = self.service.name();
        let is_up =
            |pair: &Pair| view.state().holder(pair.theirs).is_some_and(|at| view.can_be_asked(name, at));

        let mut begun = BTreeSet::new();
        node.modules.links.of(name, |links| {
            self.for_links.retain(|partition, ticket| {
                let mut pairs = pairs_of(view.size(), node.copies_written(), *partition).filter(is_up);
                let is_done = pairs.all(|pair| self.schedule.was_compared(pair));
                links.repaired.extend(is_done.then_some((*partition, *ticket)));
                !is_done && held.contains(partition)
            });

            // A running comparison is finished first, or frequent requests would keep it from ending.
            for partition in held {
                let is_wanted = links.repaired.get(partition).copied().unwrap_or(0) < links.repair_wanted;
                if is_wanted && !self.for_links.contains_key(partition) {
                    self.for_links.insert(*partition, links.repair_wanted);
                    begun.insert(*partition);
                }
            }
        });
        self.schedule.compare_anew(&begun);
    }

    /// Has every pair that this node begins compared once more, and records the end of that. Tombstones expire by it,
    /// so a replica that is down is waited for.
    fn compare_for_round(&mut self, wanted: u64, view: &RingView, held: &BTreeSet<Partition>) {
        let node = self.service.node();
        let (round, open) = &mut self.for_round;
        if std::mem::replace(round, wanted) != wanted {
            self.schedule.compare_anew(held);
            *open =
                held.iter().flat_map(|mine| pairs_of(view.size(), node.copies_written(), *mine)).collect();
        }

        open.retain(|pair| !self.schedule.was_compared(*pair));
        if open.is_empty() {
            locked(&node.modules.times.comparisons).done.insert(self.service.name(), wanted);
        }
    }

    /// During a rollout that adds or drops this module, the members without it cannot be compared with.
    fn is_verified(&self, view: &RingView, partition: Partition) -> bool {
        let lacks_module = |other| {
            view.state()
                .holder(other)
                .is_some_and(|holder| view.lacks_in_program(holder, self.service.name()))
        };
        self.schedule.is_verified_except(
            view.size(),
            self.service.node().copies_written(),
            partition,
            lacks_module,
        )
    }

    /// Records which unverified partitions have been compared with all other replicas.
    fn verify(&self, view: &RingView, held: &BTreeSet<Partition>) {
        let node = &self.service.node();
        let mut open = node.unverified.of(self.service.name());
        if open.is_empty() {
            return;
        }
        open.retain(|partition| !held.contains(partition) || self.is_verified(view, *partition));
        if node.unverified.compared(self.service.name(), &open) {
            node.note_verified();
        }
    }

    /// Records which partitions of a service in memory have been compared with all other replicas.
    fn note_refilled(&self, view: &RingView) {
        let (node, name, state) = (self.service.node(), self.service.name(), view.state());
        let mut open = node.refills.open(name, state, node.id);
        open.retain(|partition| self.is_verified(view, *partition));
        if !open.is_empty() {
            node.refills.compared(name, state, &open);
            node.note_complete();
        }
    }

    /// Processes the result of a root comparison.
    fn on_roots_compared(
        &mut self,
        root_comparison: &RootComparison,
        sights: Option<Vec<RootMatch>>,
        ctx: &mut Context<Self>,
    ) {
        let now_ms = self.now_ms();
        for (pair, ending) in self.schedule.root_comparison_ended(now_ms, root_comparison, sights.as_deref())
        {
            self.note(pair, root_comparison.partner, &ending);
        }
        self.reconcile_soon(ctx);
    }

    /// Updates the status for operators.
    fn note(&self, pair: Pair, partner: NodeId, ending: &Ending) {
        let node = &self.service.node();
        node.repair.ended(self.service.name(), ending, |problem| {
            format!("group {} with node {}: {problem}", pair.group, node.name_of(partner))
        });
    }

    fn reconcile_soon(&mut self, ctx: &mut Context<Self>) {
        self.resting = None;
        if !std::mem::replace(&mut self.next_soon, true) {
            ctx.run_later(NEXT_AFTER, |actor, ctx| {
                actor.next_soon = false;
                actor.reconcile(ctx);
            });
        }
    }

    fn ended(&mut self, pair: Pair, partner: NodeId, ending: &Ending, ctx: &mut Context<Self>) {
        let node = self.service.node().clone();
        let now_ms = self.now_ms();
        let consequence = self.schedule.ended(now_ms, pair, ending);
        self.note(pair, partner, ending);
        if let Ending::Repaired { repaired: Repaired { sent, fetched }, .. } = ending {
            tracing::info!(
                service = self.service.name(),
                group = pair.group.0,
                partner = %node.name_of(partner),
                sent,
                fetched,
                "two replicas differed; repairing them"
            );
        }
        self.reconcile_soon(ctx);
        if consequence == Consequence::Doubt {
            tracing::warn!(
                service = self.service.name(),
                partition = pair.mine.0,
                "hash trees differ although the items are equal; rebuilding them"
            );
            for partition in [Some(pair.mine), (partner == node.id).then_some(pair.theirs)] {
                partition
                    .into_iter()
                    .for_each(|partition| self.service.give(partition, TreeTask::Invalidate));
            }
        }
    }

    /// Builds the next trees that are missing, invalid or too old.
    fn build_next(&mut self, held: &BTreeSet<Partition>, ctx: &mut Context<Self>) {
        let now_ms = self.now_ms();
        self.builds.retain(|partition, _| held.contains(partition));
        if self.building.is_some() {
            return;
        }

        let rebuild_ms = milliseconds(self.service.node().repair.settings().rebuild_interval);
        let mut due = None;
        for partition in held {
            let due_ms = old_at_ms(now_ms, rebuild_ms, *partition);
            let builds = self.builds.entry(*partition).or_insert(Builds { not_before_ms: 0, due_ms });
            let standing = self.service.trees().standing(*partition);
            let wanted = match standing {
                None | Some(TreeState::InDoubt) => true,
                Some(TreeState::Building) => false,
                Some(TreeState::Ready) => builds.due_ms <= now_ms && pressure(&*self.service) < 25,
            };
            if wanted && builds.not_before_ms <= now_ms {
                due = Some((*partition, standing));
                break;
            }
        }
        let Some((partition, standing)) = due else { return };

        self.building = Some(partition);
        let built = build(self.service.clone(), partition, standing.is_some());

        let ended = built.into_actor(self).map(move |outcome, actor, ctx| {
            (actor.building, actor.resting) = (None, None);
            let now_ms = actor.now_ms();
            let pause = match &outcome {
                Ok(true) => BUILD_PAUSE,
                // The vnode reports in a moment whether it has trees.
                Ok(false) => RECONCILE_INTERVAL,
                Err(_) => FAILED_BUILD_PAUSE,
            };
            if let Some(builds) = actor.builds.get_mut(&partition) {
                builds.not_before_ms = now_ms.saturating_add(milliseconds(pause));
                if matches!(outcome, Ok(true)) {
                    builds.due_ms = old_at_ms(now_ms, rebuild_ms, partition);
                }
            }

            match outcome {
                Ok(true) => actor.service.node().repair.built(actor.service.name()),
                Ok(false) => {}
                Err(why) => {
                    let problem = format!("the trees of partition {partition} could not be built: {why}");
                    actor.service.node().repair.problem(actor.service.name(), problem);
                    // If the vnode could not be started, nothing was built, and trees that it finds at its next start
                    // are correct.
                    if standing.is_some() {
                        actor.service.give(partition, TreeTask::Invalidate);
                    }
                }
            }
            actor.reconcile(ctx);
        });
        ctx.spawn(ended);
    }

    fn show(&mut self, held: &Arc<BTreeSet<Partition>>) {
        let changes = self.service.trees().changes();
        let counted = self.counted.take().filter(|(at, of, _)| *at == changes && Arc::ptr_eq(of, held));
        let counts = counted.map_or_else(|| self.service.trees().count(held), |(_, _, counts)| counts);
        self.counted = Some((changes, held.clone(), counts));
        let [not_running, invalid, building, ready] = counts;
        self.service.node().repair.show(
            self.service.name(),
            RepairLine {
                pairs: self.schedule.pairs(),
                never_equal: self.schedule.never_equal(),
                running: self.schedule.running(),
                oldest_ms: self.schedule.oldest_ms(self.now_ms()),
                trees_ready: ready,
                trees_building: building,
                trees_in_doubt: invalid + not_running,
                ..RepairLine::default()
            },
        );
    }
}

impl Actor for AntiEntropy {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.service.node().ticker.clone().each(RECONCILE_INTERVAL, ctx, Self::reconcile);
    }
}

impl Handler<Posted<Reconcile>> for AntiEntropy {
    type Result = ();

    fn handle(&mut self, _: Posted<Reconcile>, ctx: &mut Self::Context) {
        self.reconcile(ctx);
    }
}

fn milliseconds(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

/// The time at which trees that are built now are rebuilt. It is spread over the second half of the interval, so that
/// not all trees are due at once.
fn old_at_ms(now_ms: u64, rebuild_ms: u64, partition: Partition) -> u64 {
    let spread = u64::from(partition.0.wrapping_mul(40_503) % 1024);
    now_ms.saturating_add(rebuild_ms / 2 + rebuild_ms / 2 / 1024 * spread)
}

/// The fill level, in percent, of the fullest of the queues that requests and repairs share.
fn pressure(service: &dyn Replicas) -> u8 {
    let node = service.node();
    let limits = node.storage.limits();
    let (writes, bytes) = node.storage.waiting();
    let requests = service.requests_waiting();
    let parts =
        [(writes, limits.writes_max), (bytes, limits.bytes_max), (requests, node.limits.vnode_in_flight_max)];
    let hundredths = parts.map(|(used, max)| used.saturating_mul(100) / max.max(1));
    u8::try_from(hundredths.into_iter().max().unwrap_or(0).min(100)).unwrap_or(100)
}

/// Builds the trees of a vnode. A vnode that does not run is only started, and then reports whether it has trees.
/// Returns whether trees were built.
async fn build(service: Arc<dyn Replicas>, partition: Partition, runs: bool) -> Result<bool, String> {
    if !runs {
        return match service.start_vnode(partition).await {
            true => Ok(false),
            false => Err("the vnode does not start".to_owned()),
        };
    }

    let (done, begun) = oneshot::channel();
    service.give(partition, TreeTask::Build(done));
    let (building, snapshot, groups) = begun.await.map_err(|_| "the vnode has ended".to_owned())?;

    let mut summing = Summing::new(snapshot, KeyRange::all(), groups);
    loop {
        let module = service.clone();
        let step = move || {
            let stepped = anti_entropy::guarded(&*module, || module.sum(&mut summing));
            (summing, stepped)
        };

        let stepped = service.node().spawner.on_pool_in_turn(step).await;
        let (after, more) = stepped.map_err(|_| "the worker pool is full".to_owned())?;
        summing = after;
        if service.node().is_stopping() {
            return Err("the node stops".to_owned());
        }
        if !more? {
            break;
        }
    }

    service.give(partition, TreeTask::Built(building, Some(summing.finish())));
    Ok(true)
}

/// Runs one exchange. Returns its ending, and [`Exchange::has_fetched_all`].
async fn exchange(service: Arc<dyn Replicas>, start: Start) -> (Ending, bool) {
    let Start { pair, partner, before } = start;
    let node = service.node().clone();
    let now_ms = || milliseconds(node.clock.moment());
    let begun_ms = now_ms();
    let prints = Fingerprints::new(node.ring.load().state().cluster(), service.name());
    let mut exchange = Exchange::new(pair.group, prints, node.repair.settings().items_per_second, before);

    // The two replicas have only a few open questions each.
    let (sender, mut answers) = mpsc::channel(16);
    let mut event = Event::Tick;

    loop {
        let mut wake_at_ms = None;
        // The rate may have been changed since the exchange began.
        exchange.pace(node.repair.settings().items_per_second);
        for effect in exchange.handle(now_ms(), event) {
            match effect {
                Effect::End(ending) => return (ending, exchange.has_fetched_all()),
                Effect::WakeAt(at_ms) => wake_at_ms = Some(at_ms),
                Effect::Ask { side, number, question } => {
                    let service = service.clone();
                    let sender = sender.clone();
                    let group = pair.group;
                    let (partition, at) = match side {
                        Side::Mine => (pair.mine, service.node().id),
                        Side::Theirs => (pair.theirs, partner),
                    };
                    spawn(async move {
                        let event = match ask(service, at, partition, group, question).await {
                            Ok(answer) => Event::Answered { number, answer },
                            Err(why) => Event::Failed { number, why },
                        };
                        let _ = sender.send(event).await;
                    });
                }
            }
        }

        if now_ms().saturating_sub(begun_ms) > milliseconds(EXCHANGE_WITHIN) {
            let why = format!("it has not ended within {} s", EXCHANGE_WITHIN.as_secs());
            return (Ending::GaveUp { side: Side::Mine, why, repaired: exchange.repaired() }, false);
        }

        let wait_ms = wake_at_ms.unwrap_or(begun_ms).saturating_sub(now_ms()).max(1);
        let waited = tokio::time::timeout(Duration::from_millis(wait_ms), answers.recv()).await;
        event = waited.ok().flatten().unwrap_or(Event::Tick);
    }
}

/// Sends a question to a vnode, on this node or on another one.
async fn ask(
    service: Arc<dyn Replicas>,
    at: NodeId,
    partition: Partition,
    group: Partition,
    question: Question,
) -> Result<Answer, String> {
    if at == service.node().id {
        return anti_entropy::answer(service, partition, group, question).await;
    }
    let node: &NodeCore = service.node();
    let name = node.name_of(at);
    let network = node.network().ok_or("this node has no network any more")?;
    let asked = TreesAsked {
        service: service.name().to_owned(),
        layout: service.layout(),
        partition,
        group,
        question,
    };
    let encode = |out: &mut Vec<u8>| codec::encode_into(&asked, out);
    let called =
        network.call(at, Channel::Request, families::TREES, families::VERSION, ANSWER_WITHIN, encode);
    let incoming = called.await.map_err(|error| format!("node {name}: {error}"))?;
    codec::decode::<Result<Answer, String>>(&incoming.body)
        .map_err(|error| format!("the answer of node {name} cannot be read: {error}"))?
}
