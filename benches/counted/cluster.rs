//! A single-threaded cluster for the paths that need nodes: in-memory stores and connections, and a virtual clock. The
//! nodes are started and joined with the same calls as in production.

use ringwork::chat::{Chat, ChatConfig};
use ringwork::kv::{Kv, KvConfig};
use ringwork::runtime::cluster::administration::{Administration, Availability};
use ringwork::runtime::net::{Accepted, Dialling, GivenListener, GivenStream, GivenTransport, Transport};
use ringwork::runtime::node::{ClusterOptions, Node, NodeBuilder, NodeOptions};
use ringwork::runtime::platform::randomness::Randomness;
use ringwork::runtime::platform::spawner::Placement;
use ringwork::runtime::platform::time::{Clock, Moment, TimeSource};
use ringwork::server::{trial_options, wait_for_members};
use std::collections::{BTreeMap, VecDeque};
use std::error::Error;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// The buffer size of one direction of a connection.
const PIPE_BYTES: usize = 256 * 1024;
const PORT: u16 = 8099;
/// The initial wall-clock time, in 2027.
const BEGIN_MS: u64 = 1_800_000_000_000;
/// The virtual time allowed for forming a cluster.
const FORMED_WITHIN: Duration = Duration::from_secs(60);

/// Creates a single-threaded runtime whose clock advances only when it is idle. It is never shut down, so unfinished
/// work ends with the process.
pub fn system() -> &'static actix_rt::SystemRunner {
    Box::leak(Box::new(actix_rt::System::with_tokio_rt(|| {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        #[allow(clippy::expect_used)] // nothing is measured without a runtime
        builder.enable_all().start_paused(true).build().expect("a runtime")
    })))
}

struct VirtualTime(tokio::time::Instant);

impl TimeSource for VirtualTime {
    fn wall_ms(&self) -> u64 {
        BEGIN_MS + self.0.elapsed().as_millis() as u64
    }

    fn moment(&self) -> Moment {
        self.0.elapsed()
    }
}

/// Connections in memory between the nodes of this process.
#[derive(Clone, Default)]
struct Network(Arc<Mutex<BTreeMap<SocketAddr, Listening>>>);

#[derive(Default)]
struct Listening {
    waiting: VecDeque<Accepted>,
    waker: Option<Waker>,
}

impl Network {
    fn listening(&self) -> MutexGuard<'_, BTreeMap<SocketAddr, Listening>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Endpoint {
    network: Network,
    address: SocketAddr,
}

impl GivenTransport for Endpoint {
    fn connect(&self, address: &str) -> Dialling {
        let (network, from, to) = (self.network.clone(), self.address, address.parse::<SocketAddr>());
        Box::pin(async move {
            let to = to.map_err(io::Error::other)?;
            let (ours, theirs) = tokio::io::duplex(PIPE_BYTES);
            let mut listening = network.listening();
            let there = listening.get_mut(&to).ok_or(io::ErrorKind::ConnectionRefused)?;
            there.waiting.push_back((Box::new(theirs), from));
            there.waker.take().into_iter().for_each(Waker::wake);
            Ok(Box::new(ours) as Box<dyn GivenStream>)
        })
    }

    fn bind(&self, address: SocketAddr) -> io::Result<(Box<dyn GivenListener>, SocketAddr)> {
        self.network.listening().insert(address, Listening::default());
        Ok((Box::new(Endpoint { network: self.network.clone(), address }), address))
    }
}

impl GivenListener for Endpoint {
    fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Accepted>> {
        let mut listening = self.network.listening();
        let here = listening.entry(self.address).or_default();
        match here.waiting.pop_front() {
            Some(accepted) => Poll::Ready(Ok(accepted)),
            None => {
                here.waker = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }
}

fn address_of(number: u8) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::new(10, 0, 0, number), PORT))
}

/// Starts `nodes` nodes, joins them and waits until the cluster has settled. Must run in [`system`].
pub async fn cluster_of(nodes: u8) -> Result<Vec<Node>, Box<dyn Error>> {
    cluster_with(nodes, |builder| builder).await
}

/// The same, with further modules.
pub async fn cluster_with(
    nodes: u8,
    host: fn(NodeBuilder) -> NodeBuilder,
) -> Result<Vec<Node>, Box<dyn Error>> {
    let network = Network::default();
    let mut started = Vec::new();
    for number in 1..=nodes {
        let seeds = (number > 1).then(|| address_of(1).to_string());
        let listen = address_of(number);
        #[allow(clippy::disallowed_methods)] // the virtual clock's own origin
        let origin = tokio::time::Instant::now();
        let options = NodeOptions {
            name: format!("n{number}"),
            cluster: Some(ClusterOptions {
                listen,
                advertise: None,
                seeds: seeds.into_iter().collect(),
                location: None,
            }),
            clock: Clock::of(Arc::new(VirtualTime(origin))),
            randomness: Randomness::seeded(u64::from(number)),
            transport: Transport::given(Arc::new(Endpoint { network: network.clone(), address: listen })),
            ..trial_options(Placement::Here)
        };
        let builder = host(Node::builder(options)).service::<Chat>(ChatConfig::default());
        started.push(builder.service::<Kv>(KvConfig::default()).start().await?);
    }
    let first = started.first().ok_or("a cluster has nodes")?.administration();
    let formed = form(&*first, usize::from(nodes));
    tokio::time::timeout(FORMED_WITHIN, formed).await.map_err(|_| "the cluster does not settle")??;
    for node in &started {
        wait_for_members(node).await;
    }
    Ok(started)
}

async fn form(first: &dyn Administration, nodes: usize) -> Result<(), Box<dyn Error>> {
    let pause = || tokio::time::sleep(Duration::from_millis(20));
    while first.cluster_status().staged.len() + 1 < nodes {
        pause().await;
    }
    if nodes > 1 {
        first.plan().await?;
        first.commit().await?;
    }
    loop {
        let status = first.cluster_status();
        let up = status.members.iter().filter(|member| member.available == Availability::Up).count();
        if status.settled && up == nodes {
            return Ok(());
        }
        pause().await;
    }
}
