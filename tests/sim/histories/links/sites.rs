//! Two clusters, the receiver of a stream, and a network between them that delays, loses and repeats requests.

use super::super::lagging_replicas::calls_at;
use super::super::{Calls, Chat, Kv, KvConfig};
use super::alarms::{Alarms, Bell, Bells};
use bytes::Bytes;
use ringwork_core::cluster::metadata::Metadata;
use ringwork_core::module::item_module::OfItems;
use ringwork_core::module::testing::Draw;
use ringwork_core::replication::directory::{Endpoint, Link};
use ringwork_runtime::cluster::administration::AdministrationRefusal;
use ringwork_runtime::internal::replication::{
    Goal, Incoming, LinkHost, LinkKind, Obstacle, Post, Render, Replication,
};
use ringwork_runtime::node::{Node, NodeBuilder};
use ringwork_sim::plan::Plan;
use ringwork_sim::service::{Clients, Later};
use ringwork_sim::workload::service_with;
use ringwork_sim::world::{Report, World, run_together};
use serde_json::Value;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinHandle, spawn_local};

pub const LINK: &str = "other";
pub const STREAM: &str = "stream";
/// The index of the stream's weather. Those before it are for the requests of each cluster.
pub const TO_STREAM: usize = 2;
const NARROW_BYTES_MAX: usize = 2000;
const TOO_LARGE: &str = "the body is too large";
const BROKEN: &str = "the connection broke";
const EVENTUALLY: Duration = Duration::from_secs(180);

pub type Checked<T = ()> = Result<T, String>;
type Script = Box<dyn FnOnce(Rc<Sites>) -> Later<Checked>>;

pub fn require(holds: bool, why: impl Into<String>) -> Checked {
    if holds { Ok(()) } else { Err(why.into()) }
}

pub async fn pass(ms: u64) {
    tokio::time::sleep(Duration::from_millis(ms)).await;
}

#[derive(Clone, Copy, PartialEq, Default)]
pub enum Weather {
    #[default]
    Calm,
    Lossy,
    /// A proxy refuses large bodies.
    Narrow,
    Cut,
}

struct Request {
    /// See [`TO_STREAM`].
    way: usize,
    node: u8,
    body: Bytes,
    reply: oneshot::Sender<Checked<Bytes>>,
}

/// A URL is the number of a node.
struct Host {
    site: usize,
    network: mpsc::UnboundedSender<Request>,
}

impl LinkHost for Host {
    fn connect(&self, _: &Endpoint, url: &str, kind: LinkKind) -> Checked<Post> {
        let way = if kind == LinkKind::Stream { TO_STREAM } else { self.site };
        let node = url.parse().unwrap();
        let network = self.network.clone();
        Ok(Box::new(move |body| {
            let (reply, answer) = oneshot::channel();
            let _ = network.send(Request { way, node, body, reply });
            Box::pin(async { answer.await.map_err(|_| BROKEN)? })
        }))
    }

    fn renderer(&self, module: &str, metadata: &Metadata) -> Option<Render> {
        ringwork_node::operate::replication::renderer(module, metadata)
    }

    fn obstacle(&self, _: &str, _: &Metadata) -> Option<String> {
        None
    }

    fn has_definitions(&self, module: &str, namespace: &str) -> bool {
        (module, namespace) == ("kv", "kv-buckets")
    }

    fn renderings(&self, _: &str, metadata: &Metadata) -> BTreeMap<Vec<u8>, String> {
        ringwork_kv::internal::rules_for_siblings(metadata)
    }

    fn obstacle_in(&self, error: &str) -> Obstacle {
        match error {
            TOO_LARGE => Obstacle::TooLarge,
            BROKEN => Obstacle::Broken,
            _ => Obstacle::Other,
        }
    }
}

/// The receiver of a stream: for each item its latest version, and the lines of that by their part.
#[derive(Default)]
pub struct Table(pub BTreeMap<String, (String, BTreeMap<String, Value>)>);

impl Table {
    pub fn apply(&mut self, body: &[u8]) {
        for line in str::from_utf8(body).unwrap().lines() {
            let mut line: Value = serde_json::from_str(line).unwrap();
            let change = line["change"].take();
            let [item, version, part] = ["item", "version", "part"].map(|field| change[field].to_string());

            let known = self.0.entry(item).or_default();
            if version > known.0 {
                *known = (version.clone(), BTreeMap::new());
            }
            if version == known.0 {
                known.1.insert(part, line);
            }
        }
    }
}

pub struct Sites {
    worlds: RefCell<BTreeMap<usize, Rc<World>>>,
    links: RefCell<BTreeMap<(usize, String), Arc<Replication>>>,
    draw: RefCell<Draw>,
    script: RefCell<Option<Script>>,
    has_ended: Cell<bool>,
    pub weather: [Cell<Weather>; 3],
    pub table: RefCell<Table>,
    pub bells: Arc<Bells>,
}

/// Runs a script once both clusters stand.
pub fn run(
    plans: [Plan; 2],
    tombstone_keep: Duration,
    readable: bool,
    script: impl AsyncFnOnce(&Sites) -> Checked + 'static,
) -> Report {
    let (network, mut requests) = mpsc::unbounded_channel();
    let script: Script = Box::new(|sites| {
        let carrier = sites.clone();
        spawn_local(async move {
            while let Some(request) = requests.recv().await {
                spawn_local(carrier.clone().carry(request));
            }
        });
        Box::pin(async move { script(&sites).await })
    });
    let (worlds, links, has_ended, weather, table, bells) = Default::default();
    let draw = RefCell::new(Draw::from_seed(!plans[0].seed));
    let sites =
        Rc::new(Sites { worlds, links, draw, script: Some(script).into(), has_ended, weather, table, bells });

    let cluster = |(site, plan)| {
        let bells = sites.bells.clone();
        let host = move |builder: NodeBuilder| {
            let bells = bells.clone();
            let builder = builder.service::<Chat>(Default::default()).service::<OfItems<Alarms>>(());
            builder.effect(async move |bell: Bell, _| {
                bells.note(bell);
                pass(300).await;
                Ok(())
            })
        };

        let (all, network) = (sites.clone(), network.clone());
        let started = move |node: &Node| {
            let links = node.start_replication(Box::new(Host { site, network: network.clone() }));
            all.links.borrow_mut().insert((site, node.core().name.clone()), links);
        };
        let config =
            KvConfig { tombstone_keep, sweep_interval: Duration::from_secs(5), ..KvConfig::default() };
        (plan, service_with::<Kv>(config, Rc::new(Site(site, sites.clone())), host, started))
    };
    let mut reports = run_together(plans.into_iter().enumerate().map(cluster).collect(), readable);
    sites.worlds.take();

    let (second, mut first) = (reports.remove(1), reports.remove(0));
    first.violations.extend(second.violations);
    first.asked += second.asked;
    first.completed += second.completed;
    second.happened.into_iter().for_each(|(fault, times)| *first.happened.entry(fault).or_default() += times);
    first
}

struct Site(usize, Rc<Sites>);

impl Clients for Site {
    fn start(&self, _: &Rc<World>, _: &Rc<Cell<bool>>) -> Vec<JoinHandle<()>> {
        Vec::new()
    }

    /// The cluster that comes second runs the script, and the other one waits for its end.
    fn check(&self, world: &Rc<World>) -> Later<()> {
        let (world, sites) = (world.clone(), self.1.clone());
        sites.worlds.borrow_mut().insert(self.0, world.clone());
        Box::pin(async move {
            let have_met = || sites.worlds.borrow().len() == 2;
            if have_met() {
                let script = sites.script.take().unwrap();
                script(sites.clone()).await.unwrap_or_else(|why| world.breaks(why));
                sites.has_ended.set(true);
            }
            while !sites.has_ended.get() && (have_met() || world.now() < EVENTUALLY) {
                pass(500).await;
            }
        })
    }
}

impl Sites {
    pub fn world(&self, site: usize) -> Rc<World> {
        self.worlds.borrow()[&site].clone()
    }

    pub fn below(&self, limit: u64) -> u64 {
        self.draw.borrow_mut().below(limit)
    }

    async fn carry(self: Rc<Self>, request: Request) {
        let Request { way, node, body, reply } = request;
        let goes_wrong = || match self.weather[way].get() {
            Weather::Calm | Weather::Narrow => false,
            Weather::Lossy => self.below(6) == 0,
            Weather::Cut => true,
        };

        pass(40 + self.below(40)).await;
        if self.weather[way].get() == Weather::Narrow && body.len() > NARROW_BYTES_MAX {
            return drop(reply.send(Err(TOO_LARGE.into())));
        }
        let answer = if goes_wrong() { None } else { Some(self.deliver(way, node, body.clone()).await) };
        pass(40 + self.below(40)).await;
        match answer.filter(|_| !goes_wrong()) {
            Some(answer) => drop(reply.send(answer)),
            // The sender notices at once, or only by its time limit.
            None if self.below(8) > 0 => drop(reply),
            None => pass(20_000).await,
        }

        if self.weather[way].get() == Weather::Lossy && goes_wrong() {
            pass(self.below(20_000)).await;
            let _ = self.deliver(way, node, body).await;
        }
    }

    async fn deliver(&self, way: usize, node: u8, body: Bytes) -> Checked<Bytes> {
        if way == TO_STREAM {
            self.table.borrow_mut().apply(&body);
            return Ok(Bytes::new());
        }
        self.at(1 - way, node, async |_, links| links.receive(Incoming::decode(body)?).await).await?
    }

    async fn at<T: 'static>(
        &self,
        site: usize,
        node: u8,
        work: impl AsyncFnOnce(Calls<Kv>, Arc<Replication>) -> T + 'static,
    ) -> Checked<T> {
        let world = self.world(site);
        let machine = world.machine(node);
        require(
            machine.serves() && machine.core().is_some_and(|core| !core.is_outside()),
            "the node does not serve",
        )?;

        let calls = calls_at(&world, node);
        let links = self.links.borrow()[&(site, machine.name())].clone();
        machine.inside(async move { work(calls, links).await }).await.ok_or("the node has died".into())
    }

    /// Runs `work` on any node of a cluster.
    pub async fn call<T: 'static>(
        &self,
        site: usize,
        work: impl AsyncFnOnce(Calls<Kv>, Arc<Replication>) -> T + 'static,
    ) -> Checked<T> {
        let node = self.draw.borrow_mut().pick(&self.world(site).healthy()).copied();
        self.at(site, node.ok_or("no node serves")?, work).await
    }

    pub async fn operate<T: 'static>(
        &self,
        site: usize,
        work: impl AsyncFnOnce(Arc<Replication>) -> Result<T, AdministrationRefusal> + 'static,
    ) -> Checked<T> {
        self.call(site, async |_, links| work(links).await).await?.map_err(|refusal| refusal.detail)
    }

    /// Repeats a check until it passes.
    pub async fn until<T>(&self, what: &str, check: impl AsyncFn() -> Checked<T>) -> Checked<T> {
        let begun = self.world(0).now();
        loop {
            let waited = self.world(0).now() - begun;
            match check().await {
                Err(_) if waited < EVENTUALLY => pass(100 + waited.as_millis() as u64 / 8).await,
                last => return last.map_err(|why| format!("{what}: {why}")),
            }
        }
    }

    /// Links a cluster to the other one.
    pub async fn link(&self, from: usize) -> Checked {
        let urls = self.world(1 - from).serving().iter().map(u8::to_string).collect();
        let link = Link::new(Endpoint::new(urls, None, None), None);
        self.operate(from, async |links| links.add(LINK, link, LinkKind::Cluster, &[], false).await).await
    }

    pub async fn link_both(&self) -> Checked {
        self.link(0).await?;
        self.link(1).await
    }

    pub async fn add_stream(&self) -> Checked {
        let link = Link::new(Endpoint::new(vec!["0".into()], None, None), None);
        self.operate(0, async |links| links.add(STREAM, link, LinkKind::Stream, &["kv".into()], false).await)
            .await
    }

    /// Returns the number of differences.
    pub async fn wait(&self, site: usize, name: &'static str, goal: Goal) -> Checked<u64> {
        let id = self.below(u64::MAX);
        let poll = async || {
            let awaited =
                self.operate(site, async move |links| links.poll(name, goal, Some(id)).await).await?;
            require(
                awaited.partitions_left == 0,
                format!("{} partitions are left", awaited.partitions_left),
            )?;
            Ok(awaited.differences)
        };
        match self.until(&format!("{name} of site {site} reaches {goal:?}"), poll).await {
            Err(why) => Err(format!("{why}; {}", self.status(site).await?["links"][name])),
            done => done,
        }
    }

    pub async fn status(&self, site: usize) -> Checked<Value> {
        self.call(site, async |_, links| serde_json::json!(links.status().await)).await
    }

    pub async fn check_state(&self, site: usize, state: &str) -> Checked {
        let of_kv = self.status(site).await?["links"][LINK]["modules"]["kv"].take();
        require(of_kv["state"] == state, format!("the link is not {state}: {of_kv}"))
    }

    pub async fn runs_jobs(&self, site: usize) -> Checked<bool> {
        Ok(self.status(site).await?["jobs"]["alarms"]["run_here"] == true)
    }
}
