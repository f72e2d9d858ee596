//! The vnode master of one service. It starts a vnode with its first request, restarts it from its store after a panic
//! (the first time at once, then with growing pauses), and stops all vnodes cleanly. It publishes the routing table in
//! which requests find the address of a vnode. Requests to a vnode that does not run wait in the master. While it is
//! busy, the pages of listings pass through it to stay behind them. `handoff` has its tasks for transfers, and
//! `own_thread` keeps a module's `init` from blocking others.

mod handoff;
mod own_thread;

use crate::context::node_core::NodeCore;
use crate::context::troubles;
use crate::partition::messages::{Request, VnodeAnswer};
use crate::partition::sealed_read::with_sealed;
use crate::partition::service_core::ServiceCore;
use crate::partition::vnode::link_feed::LinkFeeds;
use crate::partition::vnode::{ChangeFeed, Freeze, Opened, Route, Stop, Thaw, Trees, VnodeActor};
use actix::{Actor, ActorFutureExt, AsyncContext, Context, Handler, WrapFuture};
use arc_swap::ArcSwapOption;
use own_thread::InitThreads;
use ringwork_core::ids::{Partition, ReplicaId};
use ringwork_core::internal::backoff::Backoff;
use ringwork_core::limits::RING_SIZE_MAX;
use ringwork_core::module::keyspace::Keyspace;
use ringwork_core::module::store::{Direction, Flow, KeyRange, KeyspaceId, OpenTree, StoreError};
use ringwork_core::module::vnode::Vnode;
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::routing::quorum::Refusal;
use ringwork_platform::locks::locked;
use ringwork_platform::post::{Postbox, Posted};
use ringwork_platform::time::Moment;
use ringwork_store::incarnation::{Incarnation, incarnation_key, random_replica_id};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::sync::oneshot;

/// Maximum number of requests that wait for one vnode to start.
const WAITING_REQUESTS_MAX: usize = 1024;
/// Pause before the second restart in a row. It doubles with each further restart.
const RESTART_PAUSE_MIN: Duration = Duration::from_millis(100);
/// Longest pause between restarts.
const RESTART_PAUSE_MAX: Duration = Duration::from_secs(10);
/// Pause between two starts when all vnodes are started without requests, so that requests are served in between.
const EARLY_START_PAUSE: Duration = Duration::from_millis(5);
/// How often a node that has not caught up yet looks whether it has to try an actor without holding its partition.
const TRIAL_START_PAUSE: Duration = Duration::from_millis(250);
/// After this time without a panic, the next panic counts as the first.
const RECOVERED_AFTER: Duration = Duration::from_secs(60);

/// Maps a partition to the address of its vnode on this node. Every request reads it without a lock.
pub struct Routes<V: Vnode> {
    blocks: Vec<OnceLock<RouteBlock<V>>>,
    /// The partitions that have an address. In a large cluster they are a tiny part of the ring.
    running: Mutex<BTreeSet<Partition>>,
}

/// Addresses of consecutive partitions.
type RouteBlock<V> = Box<[ArcSwapOption<Route<V>>]>;
/// Number of addresses in one block. It is small, so that a node in a large ring allocates little more than it needs.
const ROUTES_PER_BLOCK: usize = 256;

impl<V: Vnode> Default for Routes<V> {
    /// An empty table. It covers the largest possible ring, because the node may join a cluster with another ring size.
    /// Memory is allocated when the first vnode of a block starts.
    fn default() -> Self {
        let blocks =
            (0..(RING_SIZE_MAX as usize).div_ceil(ROUTES_PER_BLOCK)).map(|_| OnceLock::new()).collect();
        Self { blocks, running: Mutex::default() }
    }
}

impl<V: Vnode> Routes<V> {
    fn place(&self, partition: Partition) -> Option<&ArcSwapOption<Route<V>>> {
        let number = usize::from(partition.0);
        self.blocks.get(number / ROUTES_PER_BLOCK)?.get()?.get(number % ROUTES_PER_BLOCK)
    }

    /// Calls `with` with the address of the vnode, or with `None` if it does not run.
    pub fn find<T>(
        &self,
        partition: Partition,
        with: impl FnOnce(Option<&Postbox<VnodeActor<V>>>) -> T,
    ) -> T {
        match self.place(partition).map(ArcSwapOption::load) {
            // If the thread of an actor has ended, the actor does not run any more either.
            Some(guard) => {
                with(guard.as_deref().map(|route| &route.postbox).filter(|postbox| postbox.lives()))
            }
            None => with(None),
        }
    }

    /// See [`Route::call`].
    pub(crate) fn call(&self, partition: Partition, request: &mut Option<Request<V>>) {
        if let Some(route) =
            self.place(partition).map(ArcSwapOption::load).as_deref().and_then(Option::as_ref)
        {
            route.call(request);
        }
    }

    pub(crate) fn publish(&self, partition: Partition, route: Route<V>) {
        if let Some(block) = self.blocks.get(usize::from(partition.0) / ROUTES_PER_BLOCK) {
            block.get_or_init(|| (0..ROUTES_PER_BLOCK).map(|_| ArcSwapOption::empty()).collect());
        }
        if let Some(slot) = self.place(partition) {
            slot.store(Some(Arc::new(route)));
            locked(&self.running).insert(partition);
        }
    }

    pub(crate) fn forget(&self, partition: Partition) {
        if let Some(slot) = self.place(partition) {
            locked(&self.running).remove(&partition);
            slot.store(None);
        }
    }

    /// Number of running vnodes, and of requests on their way to them.
    pub fn census(&self) -> (usize, usize) {
        let partitions = locked(&self.running);
        let slots = partitions.iter().filter_map(|partition| self.place(*partition));
        let running = slots.filter_map(ArcSwapOption::load_full);
        running.fold((0, 0), |(count, depth), route| (count + 1, depth + route.postbox.depth()))
    }
}

/// Messages to the master.
pub enum MasterMessage<V: Vnode> {
    /// Forward a request to a vnode, and start that first if it does not run.
    Wanted(Partition, Request<V>),
    /// The vnode runs, and its address is in the routing table.
    Started(Partition),
    /// The vnode could not be opened.
    StartFailed(Partition, String),
    /// The vnode has panicked.
    Panicked(Partition),
    /// Start a vnode without a request.
    Ensure(Partition),
    /// Return those partitions that are empty, and hold back requests to them until `Thaw`.
    Freeze(Vec<Partition>, oneshot::Sender<BTreeSet<Partition>>),
    /// Continue with the requests to these partitions.
    Thaw(Vec<Partition>),
    /// Start a vnode if it does not run, and reply whether it runs.
    Run(Partition, oneshot::Sender<bool>),
    /// Hold back requests to a partition until `Thaw`. Replies with the number of changed keys that have not been read,
    /// or with `None` if the partition cannot be held back now.
    Hold(Partition, oneshot::Sender<Option<HeldBack>>),
    /// The partition, which is held back, has another data generation now. Its requests go to the next run of the
    /// vnode.
    Reopen(Partition, oneshot::Sender<()>),
    /// Stop every vnode, and reply when the last one has ended.
    StopAll(oneshot::Sender<()>),
}

/// The reply to `Hold`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HeldBack {
    /// Changes are not marked.
    Unmarked,
    /// Changes are marked, and this many changed keys have not been read.
    Marked(usize),
}

enum VnodeState<V: Vnode> {
    Starting {
        waiting: Vec<Request<V>>,
    },
    Running {
        since: Moment,
    },
    Resting {
        until: Moment,
        reason: String,
    },
    /// The vnode does not run, and its partition is about to be passed on.
    Frozen {
        waiting: Vec<Request<V>>,
    },
}

/// The actor that starts, restarts and stops the vnodes of one service.
pub struct VnodeMaster<V: Vnode> {
    service: Arc<ServiceCore<V>>,
    me: Option<Postbox<VnodeMaster<V>>>,
    lives: BTreeMap<Partition, VnodeState<V>>,
    /// Number of panics and failed starts in a row.
    deaths: BTreeMap<Partition, u32>,
    /// Callers that wait until a vnode runs.
    runners: BTreeMap<Partition, Vec<oneshot::Sender<bool>>>,
    stopping: bool,
    init_threads: InitThreads,
}

impl<V: Vnode> VnodeMaster<V> {
    /// Starts the master of `service` on the calling thread.
    pub fn start(service: Arc<ServiceCore<V>>) -> Postbox<Self> {
        let in_flight_max = service.node.limits.master_in_flight_max;
        if service.actors.is_some() {
            service.node.modules.actors.expect(V::SERVICE);
        }

        let (lives, deaths, runners) = Default::default();
        Postbox::start(in_flight_max, |me| Self {
            service,
            me: Some(me),
            lives,
            deaths,
            runners,
            stopping: false,
            init_threads: InitThreads::default(),
        })
    }

    fn route_request(&mut self, partition: Partition, request: Request<V>, ctx: &mut Context<Self>) {
        if self.stopping {
            return request.reply.answer(VnodeAnswer::Refused(Refusal::Stopping));
        }

        let now = self.service.node.clock.moment();
        match self.lives.get_mut(&partition) {
            Some(VnodeState::Running { .. })
                if self.service.routes.find(partition, |found| found.is_some()) =>
            {
                return self.pass_on(partition, request);
            }
            Some(VnodeState::Running { .. } | VnodeState::Resting { .. })
                if planted(Mutant::LeavePanickedVnode) =>
            {
                return request.reply.answer(VnodeAnswer::Refused(Refusal::Overloaded));
            }
            Some(VnodeState::Running { .. }) => {
                tracing::error!(
                    service = V::SERVICE,
                    partition = partition.0,
                    "the thread of a vnode has ended; restarting the vnode on another one"
                );
                self.service.node.telemetry.vnode_restarts.increment();
            }

            Some(VnodeState::Starting { waiting } | VnodeState::Frozen { waiting }) => {
                if waiting.len() < WAITING_REQUESTS_MAX {
                    waiting.push(request);
                } else {
                    request.reply.answer(VnodeAnswer::Refused(Refusal::Overloaded));
                }
                return;
            }

            Some(VnodeState::Resting { until, reason }) if now < *until => {
                let pause = (*until - now).as_millis();
                let why = format!("{reason}; started again in {pause} ms");
                return request.reply.answer(VnodeAnswer::Refused(Refusal::Unavailable(why)));
            }
            Some(VnodeState::Resting { .. }) => self.service.node.telemetry.vnode_restarts.increment(),
            None => {}
        }

        self.lives.insert(partition, VnodeState::Starting { waiting: vec![request] });
        self.open(partition, ctx);
    }

    fn ensure(&mut self, partition: Partition, ctx: &mut Context<Self>) {
        if !self.stopping && !self.lives.contains_key(&partition) {
            self.lives.insert(partition, VnodeState::Starting { waiting: Vec::new() });
            self.open(partition, ctx);
        }
    }

    fn pass_on(&self, partition: Partition, request: Request<V>) {
        self.service.routes.find(partition, |postbox| match postbox {
            Some(postbox) => {
                if let Err(full) = postbox.post(request) {
                    self.service.node.telemetry.requests_overloaded.increment();
                    full.0.reply.answer(VnodeAnswer::Refused(Refusal::Overloaded));
                }
            }
            // The vnode has just ended, and the master has not processed that yet.
            None => {
                let why = "the vnode has just ended".to_owned();
                request.reply.answer(VnodeAnswer::Refused(Refusal::Unavailable(why)));
            }
        });
    }

    /// Opens the vnode on another thread and starts its actor on its shard.
    fn open(&self, partition: Partition, ctx: &mut Context<Self>) {
        let (service, Some(me)) = (self.service.clone(), self.me.clone()) else { return };
        let init_threads = self.init_threads.clone();
        let work = async move {
            if let Err(why) = open_and_start(service, partition, init_threads, me.clone()).await {
                me.post_control(MasterMessage::StartFailed(partition, why));
            }
        };
        ctx.spawn(work.into_actor(self));
    }

    fn started(&mut self, partition: Partition) {
        self.service.node.telemetry.vnode_starts.increment();
        let since = self.service.node.clock.moment();
        let before = self.lives.insert(partition, VnodeState::Running { since });
        tracing::debug!(service = V::SERVICE, partition = partition.0, "vnode started");
        self.service.node.resting.is_over(V::SERVICE, partition);
        self.tell_runners(partition, true);
        if let Some(VnodeState::Starting { waiting }) = before {
            for mut request in waiting {
                // The data generation may have changed since the request arrived, so there may be a newly sealed one.
                with_sealed(&self.service, partition, &mut request);
                self.pass_on(partition, request);
            }
        }
    }

    fn start_failed(&mut self, partition: Partition, reason: String, ctx: &mut Context<Self>) {
        self.service.node.telemetry.vnode_start_failures.increment();
        tracing::error!(
            service = V::SERVICE,
            partition = partition.0,
            reason,
            "a vnode could not be started"
        );
        self.service.node.resting.note_failed_start(V::SERVICE, partition, reason.clone());
        self.tell_runners(partition, false);
        if let Some(VnodeState::Starting { waiting }) = self.rest(partition, reason.clone(), ctx) {
            for request in waiting {
                request.reply.answer(VnodeAnswer::Refused(Refusal::Unavailable(reason.clone())));
            }
        }
    }

    /// Records that the vnode has ended, and schedules a restart after a pause that grows with the number of failures
    /// in a row.
    fn rest(
        &mut self,
        partition: Partition,
        reason: String,
        ctx: &mut Context<Self>,
    ) -> Option<VnodeState<V>> {
        let now = self.service.node.clock.moment();
        let deaths = self.deaths.entry(partition).or_default();
        if let Some(VnodeState::Running { since }) = self.lives.get(&partition)
            && now.saturating_sub(*since) >= RECOVERED_AFTER
        {
            *deaths = 0;
        }
        let pause = restart_pause(*deaths);
        *deaths = deaths.saturating_add(1);
        // The restart does not wait for a request, because the vnode may have work of its own.
        ctx.run_later(pause, move |master, ctx| master.wake(partition, ctx));
        self.service.node.resting.rests(V::SERVICE, partition, now + pause);
        self.lives.insert(partition, VnodeState::Resting { until: now + pause, reason })
    }

    /// Restarts a vnode after its pause, if this node still holds the partition.
    fn wake(&mut self, partition: Partition, ctx: &mut Context<Self>) {
        let node = self.service.node.clone();
        let now = node.clock.moment();
        let rested =
            matches!(self.lives.get(&partition), Some(VnodeState::Resting { until, .. }) if now >= *until);
        let held = node.ring.load().state().holder(partition) == Some(node.id);
        if rested && held && !self.stopping && !planted(Mutant::LeavePanickedVnode) {
            node.telemetry.vnode_restarts.increment();
            self.lives.insert(partition, VnodeState::Starting { waiting: Vec::new() });
            self.open(partition, ctx);
        } else if rested && !held {
            node.resting.is_over(V::SERVICE, partition);
        }
    }

    /// Finds out which of the partitions are empty, and holds back requests to those.
    fn freeze(
        &mut self,
        partitions: Vec<Partition>,
        done: oneshot::Sender<BTreeSet<Partition>>,
        ctx: &mut Context<Self>,
    ) {
        let (mut running, mut unopened) = (Vec::new(), Vec::new());
        for partition in partitions {
            match self.lives.get(&partition) {
                Some(VnodeState::Running { .. }) => self.service.routes.find(partition, |postbox| {
                    if let Some(postbox) = postbox {
                        let (sender, receiver) = oneshot::channel();
                        postbox.post_control(Freeze(sender));
                        running.push((partition, receiver));
                    }
                }),
                None | Some(VnodeState::Resting { .. }) => {
                    self.service.node.resting.is_over(V::SERVICE, partition);
                    self.lives.insert(partition, VnodeState::Frozen { waiting: Vec::new() });
                    unopened.push(partition);
                }
                // The vnode is being started, or held back by another caller. The caller tries again later.
                Some(VnodeState::Starting { .. } | VnodeState::Frozen { .. }) => {}
            }
        }

        let node = self.service.node.clone();
        let of_pool = unopened.clone();
        let work = async move {
            let opener = node.clone();
            // Writes that an earlier run of a vnode has submitted must be in the store before it is checked.
            let of_pool = if node.storage.barrier(false).await.is_ok() { of_pool } else { Vec::new() };
            let scanned = node.spawner.on_pool_for(move || unwritten(&opener, V::SERVICE, of_pool));
            let mut empty: BTreeSet<Partition> = scanned.await.unwrap_or_default().into_iter().collect();
            for (partition, receiver) in running {
                if receiver.await == Ok(true) {
                    empty.insert(partition);
                }
            }
            empty
        };

        let replying = work.into_actor(self).map(move |empty, master, ctx| {
            let full = unopened.into_iter().filter(|partition| !empty.contains(partition)).collect();
            master.thaw(full, ctx);
            let _ = done.send(empty);
        });
        ctx.spawn(replying);
    }

    fn thaw(&mut self, partitions: Vec<Partition>, ctx: &mut Context<Self>) {
        for partition in partitions {
            match self.lives.remove(&partition) {
                Some(VnodeState::Frozen { waiting }) => {
                    for request in waiting {
                        self.route_request(partition, request, ctx);
                    }
                }
                Some(life) => {
                    self.lives.insert(partition, life);
                    self.service.routes.find(partition, |postbox| {
                        if let Some(postbox) = postbox {
                            postbox.post_control(Thaw);
                        }
                    });
                }
                None => {}
            }
        }
    }

    fn stop_all(&mut self, done: oneshot::Sender<()>, ctx: &mut Context<Self>) {
        self.stopping = true;

        // Some vnodes may belong to the previous ring, which was larger than that of the cluster that the node joined.
        let mut partitions: BTreeSet<Partition> = self.service.node.ring.load().size().partitions().collect();
        for (partition, life) in std::mem::take(&mut self.lives) {
            partitions.insert(partition);
            if let VnodeState::Starting { waiting } | VnodeState::Frozen { waiting } = life {
                for request in waiting {
                    request.reply.answer(VnodeAnswer::Refused(Refusal::Stopping));
                }
            }
        }

        let mut ends = Vec::new();
        for partition in partitions {
            self.service.routes.find(partition, |postbox| {
                if let Some(postbox) = postbox {
                    let (sender, receiver) = oneshot::channel();
                    postbox.post_control(Stop(sender));
                    ends.push(receiver);
                }
            });
            self.service.routes.forget(partition);
        }

        let all = async move {
            for end in ends {
                let _ = end.await; // an error means that the vnode has ended by itself
            }
            let _ = done.send(());
        };
        ctx.spawn(all.into_actor(self));
    }
}

/// The pause before a restart after `deaths` earlier failures in a row.
fn restart_pause(deaths: u32) -> Duration {
    match deaths {
        0 => Duration::ZERO,
        n => Backoff::new(RESTART_PAUSE_MIN, RESTART_PAUSE_MAX).after(n - 1),
    }
}

async fn open_and_start<V: Vnode>(
    service: Arc<ServiceCore<V>>,
    partition: Partition,
    init_threads: InitThreads,
    master: Postbox<VnodeMaster<V>>,
) -> Result<(), String> {
    // Writes that an earlier run of this vnode has submitted must be in the store before it is read.
    service.node.storage.barrier(false).await.map_err(|e| e.to_string())?;

    let node = service.node.clone();
    let opener = service.clone();
    let open = move || open::<V>(&opener, partition);
    let opened = if V::IS_HAND_WRITTEN {
        init_threads.run(&node, (V::SERVICE, partition), open).await??
    } else {
        let why = |_| "the worker pool is full, or opening the vnode panicked".to_owned();
        node.spawner.on_pool_for(open).await.map_err(why)??
    };

    let starter = move || {
        let to_master = master.clone();
        let create = || VnodeActor::start_here(partition, service, master, opened);
        // A caller that finds the address also finds the master busy, until it has forwarded the waiting requests.
        to_master.post_control_after(create, MasterMessage::Started(partition));
    };

    if node.spawner.on_shard(partition.0 as usize, starter) {
        Ok(())
    } else {
        Err("no shard runs to place the vnode on".to_owned())
    }
}

/// Those partitions that were never written to, of vnodes that do not run. A partition that cannot be read counts as
/// written.
fn unwritten(node: &NodeCore, service: &str, partitions: Vec<Partition>) -> Vec<Partition> {
    let Ok(known) = node.store.keyspaces() else { return Vec::new() };
    let known: BTreeSet<KeyspaceId> = known.into_iter().collect();
    let is_unwritten = |partition: &Partition| {
        let generation = node.generation_of(*partition);
        let keyspace = KeyspaceId::Vnode { service: service.to_owned(), partition: *partition, generation };
        !known.contains(&keyspace) || has_no_rows(node, &keyspace)
    };
    partitions.into_iter().filter(is_unwritten).collect()
}

/// Whether an existing keyspace is empty. One that cannot be read counts as not empty.
pub fn has_no_rows(node: &NodeCore, keyspace: &KeyspaceId) -> bool {
    node.store.open(keyspace).is_ok_and(|opened| !has_rows(&opened))
}

/// Whether a keyspace contains rows. One that cannot be read counts as not empty.
fn has_rows(opened: &OpenTree) -> bool {
    let mut found = false;
    let scanned = opened.tree.scan(&KeyRange::all(), Direction::Ascending, &mut |_, _| {
        found = true;
        Flow::Break(())
    });
    scanned.is_err() || found
}

fn open<V: Vnode>(service: &ServiceCore<V>, partition: Partition) -> Result<Opened<V>, String> {
    let node = &service.node;
    let live = node.generations.live(partition);
    let generation = live.map(|live| live.number).unwrap_or_default();
    let keyspace = KeyspaceId::Vnode { service: V::SERVICE.to_owned(), partition, generation };
    let text = |e: StoreError| e.to_string();
    let own = node.store.open(&KeyspaceId::Node).map_err(text)?;
    let opened = node.store.open(&keyspace).map_err(text)?;

    let key = incarnation_key(&keyspace);
    let kept = own.tree.get(&key).map_err(text)?.filter(|_| planted(Mutant::ReuseActor) || has_rows(&opened));
    let (actor, counter, kept) = match kept.as_deref().map(<[u8; 16]>::try_from) {
        Some(Ok(bytes)) => {
            let (actor, counter) = bytes.split_at(8);
            let number = |half: &[u8]| u64::from_be_bytes(half.try_into().unwrap_or_default());
            (ReplicaId(number(actor)), number(counter), true)
        }
        // A replica id that cannot be read counts as lost, and so does one whose keyspace is empty. A new replica id is
        // always safe, because no vnode has used its dots.
        Some(Err(_)) | None => {
            let actor = random_replica_id(&node.randomness).map_err(|e| format!("no randomness: {e}"))?;
            (actor, 0, false)
        }
    };

    let (handle, host) = Keyspace::new(opened.clone());
    host.cache_within(node.caches.share());
    let trees = Trees::open::<V>(node, partition, &keyspace, &own, &opened, &host).map_err(text)?;
    let vnode = V::init(partition, &service.config, handle).map_err(|e| e.to_string())?;

    let held = node.generations.held(partition);
    let marked = match held.filter(|held| held.outbound.is_some()) {
        Some(_) => Some(node.generations.dirty_keys(V::SERVICE, partition).map_err(text)?),
        None => None,
    };
    let feed = ChangeFeed::found(node, V::SERVICE, partition, generation, &own).map_err(text)?;
    let link_feeds = LinkFeeds::found(node, V::SERVICE, partition, live, own.clone()).map_err(text)?;

    let incarnation = Incarnation { slot: own.slot, key, actor, counter, kept };
    Ok(Opened { vnode, host, incarnation, marked, trees, feed, link_feeds })
}

impl<V: Vnode> Actor for VnodeMaster<V> {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.service.start_late_copies();

        let (Some(me), true) = (self.me.clone(), V::starts_early(&self.service.config)) else { return };
        let (node, has_actors) = (self.service.node.clone(), self.service.actors.is_some());
        let one_by_one = async move {
            while !node.spawner.complete() && !node.is_stopping() {
                tokio::time::sleep(EARLY_START_PAUSE).await;
            }
            let owned: Vec<Partition> = node.ring.load().state().held_by(node.id).collect();
            for partition in owned {
                me.post_control(MasterMessage::Ensure(partition));
                tokio::time::sleep(EARLY_START_PAUSE).await;
            }

            while has_actors
                && !node.completeness.has_caught_up.load(Ordering::Relaxed)
                && !node.is_stopping()
            {
                if let Some(partition) = troubles::trial_partition(&node) {
                    me.post_control(MasterMessage::Ensure(partition));
                }
                tokio::time::sleep(TRIAL_START_PAUSE).await;
            }
        };
        ctx.spawn(one_by_one.into_actor(self));
    }
}

impl<V: Vnode> Handler<Posted<MasterMessage<V>>> for VnodeMaster<V> {
    type Result = ();

    fn handle(&mut self, posted: Posted<MasterMessage<V>>, ctx: &mut Self::Context) {
        match posted.message {
            MasterMessage::Wanted(partition, request) => self.route_request(partition, request, ctx),
            MasterMessage::Ensure(partition) => self.ensure(partition, ctx),
            MasterMessage::Started(partition) => self.started(partition),
            MasterMessage::StartFailed(partition, reason) => self.start_failed(partition, reason, ctx),
            // The partition is held back. The caller that holds it releases it or starts the next run.
            MasterMessage::Panicked(partition)
                if matches!(self.lives.get(&partition), Some(VnodeState::Frozen { .. })) =>
            {
                *self.deaths.entry(partition).or_default() += 1;
            }
            MasterMessage::Panicked(partition) => {
                self.rest(partition, "the vnode panicked".to_owned(), ctx);
            }
            MasterMessage::Freeze(partitions, done) => self.freeze(partitions, done, ctx),
            MasterMessage::Thaw(partitions) => self.thaw(partitions, ctx),
            MasterMessage::Run(partition, done) => self.run(partition, done, ctx),
            MasterMessage::Hold(partition, done) => self.hold(partition, done, ctx),
            MasterMessage::Reopen(partition, done) => self.reopen(partition, done, ctx),
            MasterMessage::StopAll(done) => self.stop_all(done, ctx),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_restart_is_at_once_and_pauses_grow_to_their_bound() {
        assert_eq!(restart_pause(0), Duration::ZERO);
        assert_eq!(restart_pause(1), RESTART_PAUSE_MIN);
        assert_eq!(restart_pause(3), RESTART_PAUSE_MIN * 4);
        assert_eq!(restart_pause(u32::MAX), RESTART_PAUSE_MAX);
    }
}
