//! Runs one phase of load against one set of servers. This module decides when a connection sends, when a request times
//! out, and how each outcome is counted.

use super::Monotonic;
use super::http::ResponseParser;
use super::processor::{Processes, own_time};
use super::request::{Mixture, RequestMaker, Sizes, Texts};
use super::tally::Tally;
use super::tenths::Tenths;
use super::timetable::{Lane, Pacer, Timetable};
use ringwork_server::command::client::CliError;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::cell::{Cell, RefCell};
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// Timeout for establishing a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Back-off after a failed connection. It avoids flooding a dead node, yet reconnects soon after a restart.
const BACK_OFF_MIN: Duration = Duration::from_millis(10);
const BACK_OFF_MAX: Duration = Duration::from_millis(500);
/// Size of the read buffer. A page of twenty short messages fits, so most responses take one read.
const READ_BYTES: usize = 16 * 1024;

/// A server under load.
#[derive(Debug, Clone)]
pub(super) struct Target {
    /// The value of the `Host` header.
    pub(super) authority: String,
    /// The address that accepted the first connection.
    pub(super) address: SocketAddr,
    /// For HTTPS.
    pub(super) encryption: Option<Encryption>,
}

/// How connections are encrypted.
#[derive(Clone)]
pub(super) struct Encryption {
    pub(super) config: Arc<ClientConfig>,
    pub(super) host: ServerName<'static>,
}

impl std::fmt::Debug for Encryption {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "for {:?}", self.host)
    }
}

/// A connection to a server.
enum Stream {
    Plain(TcpStream),
    Encrypted(Box<TlsStream<TcpStream>>),
}

/// Load parameters common to all workloads.
#[derive(Debug, Clone)]
pub(super) struct Load {
    pub(super) clock: Monotonic,
    pub(super) connections: usize,
    /// Operations per second of an open loop; without it the loop is closed.
    pub(super) rate: Option<f64>,
    pub(super) answer_timeout: Duration,
    pub(super) sizes: Sizes,
    pub(super) texts: Rc<Texts>,
}

/// The results of one measured phase.
#[derive(Debug)]
pub(super) struct Phase {
    pub(super) tally: Tally,
    /// Operations answered within the phase; the tally also has those that were under way at its end.
    pub(super) answered: u64,
    pub(super) elapsed: Duration,
    /// CPU time of the servers, or why it is not known.
    pub(super) server_time: Result<Duration, String>,
    pub(super) own_time: Option<Duration>,
    /// Operations of an open loop that were due, and for which no connection was free until the end.
    pub(super) not_started: u64,
}

/// State shared by the connections of a phase.
struct Shared {
    load: Load,
    timetable: Option<Timetable>,
    stopped: Cell<bool>,
    /// Operations left to start, if the phase is limited by count instead of time.
    remaining: Cell<Option<u64>>,
    tally: RefCell<Tally>,
}

impl Shared {
    fn new(load: &Load, timetable: Option<Timetable>, remaining: Option<u64>) -> Result<Rc<Self>, CliError> {
        let tally = RefCell::new(Tally::new()?);
        let (stopped, remaining) = (Cell::new(false), Cell::new(remaining));
        Ok(Rc::new(Self { load: load.clone(), timetable, stopped, remaining, tally }))
    }

    /// Returns whether another operation may start, and counts it as started.
    fn may_begin(&self) -> bool {
        let left = self.remaining.get();
        self.remaining.set(left.map(|left| left.saturating_sub(1)));
        !self.stopped.get() && left != Some(0)
    }
}

fn connect_all(
    shared: &Rc<Shared>,
    targets: &[Target],
    mixture: Mixture,
    lanes: &[Rc<Lane>],
    seed: u64,
) -> JoinSet<()> {
    let load = &shared.load;
    let mut tasks = JoinSet::new();
    // Connection i goes to target i modulo their number, so every target has its share.
    for (number, (target, lane)) in (0..load.connections as u64).zip(targets.iter().zip(lanes).cycle()) {
        let seed = seed.wrapping_mul(1_000_003).wrapping_add(number);
        let maker = RequestMaker::new(mixture, load.sizes, &target.authority, load.texts.clone(), seed);
        let connection = Connection {
            shared: shared.clone(),
            target: target.clone(),
            lane: lane.clone(),
            maker,
            parser: ResponseParser::new(),
            buffer: vec![0; READ_BYTES].into_boxed_slice(),
        };
        tasks.spawn_local(connection.run());
    }
    tasks
}

/// Sends `operations` requests as fast as the connections allow. The tally serves only to report failures.
pub(super) async fn fill(
    load: &Load,
    targets: &[Target],
    mixture: Mixture,
    operations: u64,
) -> Result<Tally, CliError> {
    let shared = Shared::new(load, None, Some(operations))?;
    let lanes: Vec<Rc<Lane>> = lanes(targets.len());
    let mut tasks = connect_all(&shared, targets, mixture, &lanes, 0);
    while tasks.join_next().await.is_some() {}
    let fresh = Tally::new()?;
    Ok(shared.tally.replace(fresh))
}

/// Loads `targets` for the warm-up and then for `duration`, which is measured.
pub(super) async fn measure(
    load: &Load,
    targets: &[Target],
    processes: &Processes,
    mixture: Mixture,
    warm_up: Duration,
    duration: Duration,
    seed: u64,
) -> Result<Phase, CliError> {
    let clock = load.clock;
    let timetable = load.rate.map(|rate| Timetable::new(clock.now(), rate));
    let shared = Shared::new(load, timetable, None)?;
    let lanes = lanes(targets.len());
    let pacer = timetable.map(|timetable| Pacer::start(clock, timetable, lanes.clone()));
    let mut tasks = connect_all(&shared, targets, mixture, &lanes, seed);

    tokio::time::sleep(warm_up).await;
    let mut fresh = Tally::new()?;
    let (server_before, own_before, began) = (processes.time(), own_time(), clock.now());
    fresh.tenths = timetable.map(|_| Tenths::new(began, duration));
    shared.tally.replace(fresh);
    tokio::time::sleep(duration).await;
    let (server_after, own_after, ended) = (processes.time(), own_time(), clock.now());
    let answered = shared.tally.borrow().answered();

    shared.stopped.set(true);
    drop(pacer);
    // A lane has permits left only if none of its connections is waiting for one.
    let not_started = lanes.iter().map(|lane| lane.due.available_permits() as u64).sum();
    lanes.iter().for_each(|lane| lane.due.close());
    // Wait for requests in flight. If a node stalls at the end they are the slowest, and omitting them would hide the
    // stall.
    let drain = load.answer_timeout.saturating_add(Duration::from_secs(1));
    let _ = tokio::time::timeout(drain, async { while tasks.join_next().await.is_some() {} }).await;

    let fresh = Tally::new()?;
    Ok(Phase {
        tally: shared.tally.replace(fresh),
        answered,
        elapsed: ended.saturating_sub(began),
        server_time: server_before.and_then(|before| Ok(server_after?.saturating_sub(before))),
        own_time: own_before.and_then(|before| Some(own_after?.saturating_sub(before))),
        not_started,
    })
}

fn lanes(count: usize) -> Vec<Rc<Lane>> {
    let count = count as u64;
    (0..count).map(|index| Rc::new(Lane::new(index, count))).collect()
}

struct Connection {
    shared: Rc<Shared>,
    target: Target,
    lane: Rc<Lane>,
    maker: RequestMaker,
    parser: ResponseParser,
    buffer: Box<[u8]>,
}

/// Why a connection is no longer used.
enum Broken {
    /// The server closed it between two requests, which HTTP allows.
    Idle,
    /// A response announced that the server closes it.
    Announced,
    /// It failed during a request or while connecting.
    Failed,
    /// The phase is over.
    Stopped,
}

impl Connection {
    async fn run(mut self) {
        let mut back_off = BACK_OFF_MIN;
        while !self.shared.stopped.get() {
            let broken = match self.connect().await {
                Ok(mut stream) => self.send_until_broken(&mut stream, &mut back_off).await,
                Err(reason) => {
                    self.shared.tally.borrow_mut().failed(&format!("cannot connect: {reason}"));
                    Broken::Failed
                }
            };
            match broken {
                Broken::Stopped => return,
                Broken::Idle | Broken::Announced => self.shared.tally.borrow_mut().reconnected(),
                // Otherwise a phase limited by count would wait forever for a dead node.
                Broken::Failed if back_off == BACK_OFF_MAX && self.shared.remaining.get().is_some() => return,
                Broken::Failed => {
                    tokio::time::sleep(back_off).await;
                    back_off = (back_off * 2).min(BACK_OFF_MAX);
                }
            }
        }
    }

    async fn connect(&self) -> Result<Stream, String> {
        let stream = connect(self.target.address).await?;
        let Some(Encryption { config, host }) = &self.target.encryption else {
            return Ok(Stream::Plain(stream));
        };
        let greeting = TlsConnector::from(config.clone()).connect(host.clone(), stream);
        let greeted =
            tokio::time::timeout(CONNECT_TIMEOUT, greeting).await.map_err(|_| "timed out".to_owned())?;
        greeted.map(|stream| Stream::Encrypted(Box::new(stream))).map_err(|error| error.to_string())
    }

    async fn send_until_broken(&mut self, stream: &mut Stream, back_off: &mut Duration) -> Broken {
        loop {
            let scheduled = match self.turn(stream).await {
                Ok(scheduled) => scheduled,
                Err(broken) => return broken,
            };
            let operation = self.maker.next();
            let clock = self.shared.load.clock;
            // In an open loop, latency counts from when the request was due, because a user would also have waited for
            // a free connection. A closed loop has no due time.
            let began = scheduled.unwrap_or_else(|| clock.now());
            match tokio::time::timeout(self.shared.load.answer_timeout, self.exchange(stream)).await {
                Ok(Ok(())) => {}
                Ok(Err(reason)) => {
                    // The request may or may not have taken effect.
                    self.shared.tally.borrow_mut().failed(&format!("{reason} (unknown)"));
                    return Broken::Failed;
                }
                Err(_) => {
                    let mut tally = self.shared.tally.borrow_mut();
                    tally.timed_out(operation, began, clock.now().saturating_sub(began));
                    return Broken::Failed;
                }
            }
            *back_off = BACK_OFF_MIN;
            let mut tally = self.shared.tally.borrow_mut();
            if self.parser.is_success() {
                let latency = clock.now().saturating_sub(began);
                tally.answered_after(operation, began, latency, self.parser.bytes());
            } else {
                tally.failed(&self.parser.refusal());
            }
            if self.parser.closes() {
                return Broken::Announced;
            }
        }
    }

    /// Waits until this connection may send. In an open loop, returns when the operation was due.
    async fn turn(&mut self, stream: &Stream) -> Result<Option<Duration>, Broken> {
        let Some(timetable) = self.shared.timetable else {
            return if self.shared.may_begin() { Ok(None) } else { Err(Broken::Stopped) };
        };
        let was_idle = self.lane.due.available_permits() == 0;
        tokio::select! {
            biased;
            permit = self.lane.due.acquire() => match permit {
                Ok(permit) => permit.forget(),
                Err(_) => return Err(Broken::Stopped),
            },
            // Only end of file can arrive now. Servers close idle connections, and detecting that only on the next send
            // would count it as a failure.
            () = ended(stream) => return Err(Broken::Idle),
        }
        let scheduled = timetable.due(self.lane.take());
        if was_idle {
            let late = self.shared.load.clock.now().saturating_sub(scheduled);
            self.shared.tally.borrow_mut().sent_late_by(late);
        }
        Ok(Some(scheduled))
    }

    /// Sends one request in a single write and reads the response.
    async fn exchange(&mut self, stream: &mut Stream) -> Result<(), String> {
        match stream {
            Stream::Plain(stream) => self.exchange_over(stream).await,
            Stream::Encrypted(stream) => self.exchange_over(stream).await,
        }
    }

    async fn exchange_over(
        &mut self,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    ) -> Result<(), String> {
        let lost = |error: io::Error| format!("connection lost: {}", error.kind());
        self.parser.begin();
        stream.write_all(self.maker.bytes()).await.map_err(lost)?;
        stream.flush().await.map_err(lost)?;
        loop {
            let count = stream.read(&mut self.buffer).await.map_err(lost)?;
            if count == 0 {
                return Err("connection lost: closed before the answer".to_owned());
            }
            let bytes = self.buffer.get(..count).unwrap_or_default();
            if self.parser.feed(bytes).map_err(|malformed| format!("unreadable answer: {malformed}"))? {
                return Ok(());
            }
        }
    }
}

/// Waits until the server closes an idle connection. A TLS connection may receive other bytes while idle, so it is used
/// until it fails.
async fn ended(stream: &Stream) {
    let Stream::Plain(stream) = stream else { return std::future::pending().await };
    loop {
        let _ = stream.readable().await;
        match stream.try_read(&mut [0]) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            _ => return,
        }
    }
}

async fn connect(address: SocketAddr) -> Result<TcpStream, String> {
    let connecting = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address));
    let stream =
        connecting.await.map_err(|_| "timed out".to_owned())?.map_err(|error| error.kind().to_string())?;
    // Nagle's algorithm would delay small requests until earlier ones are acknowledged.
    stream.set_nodelay(true).map_err(|error| error.kind().to_string())?;
    Ok(stream)
}

/// Returns the first address of `host` that accepts a connection. A name may resolve to several addresses, and the
/// server need not listen on all of them.
pub(super) async fn reach(host: &str, port: u16) -> Result<SocketAddr, String> {
    let addresses = tokio::net::lookup_host((host, port)).await.map_err(|error| error.kind().to_string())?;
    let mut reason = "the name has no address".to_owned();
    for address in addresses {
        match connect(address).await {
            Ok(_) => return Ok(address),
            Err(failed) => reason = failed,
        }
    }
    Err(reason)
}
