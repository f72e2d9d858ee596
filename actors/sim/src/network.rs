//! The simulated network: ordered byte streams, as in TCP. Links can be slow, lossy, or cut in one or both directions,
//! and machines can lose power. The network decides when bytes arrive and does not interpret them.
//!
//! Data sent over a cut link is not lost: it is retransmitted when the link is restored, unless one end has given up by
//! then. Each connection retransmits at its own random time, within a second or within the duration of the cut. Packet
//! loss appears as delay. So data is never duplicated or reordered within a connection, but often is across
//! connections.

mod transport;

use crate::trace::Trace;
use ringwork_core::module::testing::Draw;
use ringwork_net::{Accepted, GivenTransport};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Waker;
use std::time::Duration;
use tokio::time::Instant;
use transport::NodeTransport;

/// Bytes that one direction of a connection holds before its writer has to wait.
const PIPE_BYTES_MAX: usize = 256 * 1024;
/// What passes a link with a wrong MTU.
const SMALL_BYTES_MAX: usize = 1400;
/// The delay after the first loss of a packet. It doubles with each further loss.
const RETRANSMIT: Duration = Duration::from_millis(200);

/// After a cut, half of the connections retransmit within this time, and the rest within the duration of the cut.
const RESENT_WITHIN_MIN: Duration = Duration::from_secs(1);

/// On a connection with late answers, this many first packets are on time, so that the handshake and the acceptance are
/// not delayed.
const PROMPT_ANSWERS: u64 = 2;

/// The cluster port of every simulated node.
pub const PORT: u16 = 8099;

/// Where a node listens.
pub fn address_of(node: u8) -> SocketAddr {
    wide_address_of(node.into())
}

/// The released functions number nodes with one byte. Those with `wide` in their names are for larger clusters.
pub(crate) fn wide_address_of(node: u16) -> SocketAddr {
    let [high, low] = node.to_be_bytes();
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, high, low)), PORT)
}

fn node_at(address: SocketAddr) -> u16 {
    match address.ip() {
        IpAddr::V4(ip) => ip.to_bits() as u16,
        IpAddr::V6(_) => 0,
    }
}

/// The latency and loss rate of a link.
#[derive(Clone, Copy)]
pub struct LinkQuality {
    /// The minimum latency of a packet.
    pub latency_min: Duration,
    /// The maximum latency of a packet that is not lost.
    pub latency_max: Duration,
    /// How many of a thousand packets are lost and must be retransmitted.
    pub lost_per_thousand: u64,
}

#[doc(hidden)]
#[deprecated(note = "use LinkQuality")]
pub type Weather = LinkQuality;

impl Default for LinkQuality {
    fn default() -> Self {
        Self {
            latency_min: Duration::from_micros(200),
            latency_max: Duration::from_millis(3),
            lost_per_thousand: 0,
        }
    }
}

/// The network between all simulated nodes. Cheap to clone.
#[derive(Clone)]
pub struct SimulatedNetwork(Arc<Mutex<Inner>>);

struct Inner {
    draw: Draw,
    trace: Trace,
    weather: LinkQuality,
    /// Overrides of `weather` for single links, by (from, to).
    local: BTreeMap<(u16, u16), LinkQuality>,
    /// The links that are cut, with the time of the cut.
    cut: BTreeMap<(u16, u16), Instant>,
    /// The links that lose large packets.
    narrow: BTreeSet<(u16, u16)>,
    /// The nodes whose name server does not answer.
    without_names: BTreeSet<u16>,
    /// The nodes whose firewall drops attempts to connect.
    firewalled: BTreeSet<u16>,
    without_power: BTreeSet<u16>,
    /// Pairs [from, to]: on connections that `from` dials to `to`, all answers but the first ones are delayed.
    late_answers: BTreeSet<[u16; 2]>,
    listeners: BTreeMap<SocketAddr, Listening>,
    connections: BTreeMap<u64, Connection>,
    next: u64,
    /// Tasks that are dialling over a cut link.
    dialling: Vec<Waker>,
    counts: Counts,
}

/// Counters of network events.
#[derive(Clone, Copy, Default)]
pub struct Counts {
    /// Packets that were held by a cut link.
    pub held: u64,
    /// Packets that were lost and retransmitted.
    pub lost: u64,
    /// Connections that ended by a reset.
    pub reset: u64,
    /// Packets that exceeded the default maximum latency.
    pub slow: u64,
    /// Packets sent.
    pub packets: u64,
}

#[derive(Default)]
struct Listening {
    serial: u64,
    waiting: VecDeque<Accepted>,
    sleeper: Option<Waker>,
}

/// Two pipes; the first carries the data of the dialling end.
struct Connection {
    ends: [u16; 2],
    pipes: [Pipe; 2],
    /// When each end learns that the connection is gone.
    reset: [Option<Instant>; 2],
    /// Whether each end has dropped its stream.
    dropped: [bool; 2],
}

#[derive(Default)]
struct Pipe {
    /// Packets in order, with their arrival time: `None` while a cut link holds them. An empty packet ends the stream.
    packets: VecDeque<(Option<Instant>, Vec<u8>)>,
    bytes: usize,
    last: Option<Instant>,
    sent: u64,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

#[allow(clippy::disallowed_methods)] // the simulation's own clock
fn now() -> Instant {
    Instant::now()
}

impl Inner {
    fn weather(&self, from: u16, to: u16) -> LinkQuality {
        self.local.get(&(from, to)).copied().unwrap_or(self.weather)
    }

    /// Draws the transit time of a packet.
    fn travel(&mut self, from: u16, to: u16) -> Duration {
        let weather = self.weather(from, to);
        let span = (weather.latency_max - weather.latency_min).as_micros() as u64;
        let mut time = weather.latency_min + Duration::from_micros(self.draw.below(span + 1));
        self.counts.slow += u64::from(time > LinkQuality::default().latency_max);
        let mut again = RETRANSMIT;
        while self.draw.below(1000) < weather.lost_per_thousand {
            self.counts.lost += 1;
            time += again;
            again *= 2;
        }
        time
    }

    fn is_cut(&self, from: u16, to: u16) -> bool {
        self.cut.contains_key(&(from, to))
    }

    fn send(&mut self, number: u64, side: usize, bytes: Vec<u8>) {
        let Some(connection) = self.connections.get(&number) else { return };
        let (from, to) = (connection.ends[side], connection.ends[1 - side]);
        if self.without_power.contains(&from) {
            return;
        }
        self.trace.packet(from as u8, to as u8, number, &bytes);
        self.counts.packets += 1;
        let answers = side == 1 && connection.pipes[side].sent >= PROMPT_ANSWERS;
        let late = answers && self.late_answers.contains(&[to, from]);
        let due =
            if self.is_cut(from, to) || bytes.len() > SMALL_BYTES_MAX && self.narrow.contains(&(from, to)) {
                self.counts.held += 1;
                None
            } else {
                let late_ms = if late { 300 + self.draw.below(700) } else { 0 };
                Some(now() + self.travel(from, to) + Duration::from_millis(late_ms))
            };
        let Some(connection) = self.connections.get_mut(&number) else { return };
        let pipe = &mut connection.pipes[side];
        pipe.bytes += bytes.len();
        pipe.sent += 1;
        let due = due.map(|due| pipe.last.map_or(due, |last| last.max(due)));
        pipe.last = due.or(pipe.last);
        pipe.packets.push_back((due, bytes));
        if let Some(reader) = pipe.reader.take() {
            reader.wake();
        }
    }

    fn reset(&mut self, number: u64, side: usize, at: Instant) {
        let Some(connection) = self.connections.get_mut(&number) else { return };
        if connection.reset[side].is_none() {
            connection.reset[side] = Some(at);
            self.counts.reset += 1;
        }
        // Wake readers and writers, so that both see the reset.
        for pipe in &mut connection.pipes {
            pipe.reader.take().into_iter().chain(pipe.writer.take()).for_each(Waker::wake);
        }
    }

    /// Schedules the packets that were held on links that are no longer cut. Links in `mended`, which maps them to the
    /// time of their cut, get a retransmission delay; other links get none.
    fn release(&mut self, mended: &BTreeMap<(u16, u16), Instant>) {
        let numbers: Vec<u64> = self.connections.keys().copied().collect();
        for number in numbers {
            for side in 0..2 {
                let Some(connection) = self.connections.get(&number) else { continue };
                let (from, to) = (connection.ends[side], connection.ends[1 - side]);
                let mut held =
                    connection.pipes[side].packets.iter().filter(|(due, _)| due.is_none()).peekable();
                let is_stuck = |(_, bytes): &(_, Vec<u8>)| {
                    bytes.len() > SMALL_BYTES_MAX && self.narrow.contains(&(from, to))
                };
                if held.peek().is_none() || self.is_cut(from, to) || held.any(is_stuck) {
                    continue;
                }

                let cut = mended.get(&(from, to)).map(|since| now() - *since);
                // Half retransmit soon, so that quick and slow recoveries from a cut are equally likely.
                let drawn = self.draw.below(1000);
                let within = match cut {
                    None => Duration::ZERO,
                    Some(_) if drawn < 500 => RESENT_WITHIN_MIN,
                    Some(cut) => cut.max(RESENT_WITHIN_MIN),
                };
                let pause = within.mul_f64((drawn % 500) as f64 / 500.0);
                let due = now() + self.travel(from, to) + pause;

                let Some(connection) = self.connections.get_mut(&number) else { continue };
                let pipe = &mut connection.pipes[side];
                // A connection keeps its order, so held packets must not arrive before earlier ones.
                let due = pipe.last.map_or(due, |last| last.max(due));
                pipe.packets
                    .iter_mut()
                    .filter(|(due, _)| due.is_none())
                    .for_each(|packet| packet.0 = Some(due));
                pipe.last = Some(due);
                if let Some(reader) = pipe.reader.take() {
                    reader.wake();
                }
            }
        }

        self.dialling.drain(..).for_each(Waker::wake);
    }
}

impl SimulatedNetwork {
    /// A network without links that are cut.
    pub fn new(seed: u64, trace: Trace) -> Self {
        Self(Arc::new(Mutex::new(Inner {
            draw: Draw::from_seed(seed),
            trace,
            weather: LinkQuality::default(),
            local: BTreeMap::new(),
            cut: BTreeMap::new(),
            narrow: BTreeSet::new(),
            without_names: BTreeSet::new(),
            firewalled: BTreeSet::new(),
            without_power: BTreeSet::new(),
            late_answers: BTreeSet::new(),
            listeners: BTreeMap::new(),
            connections: BTreeMap::new(),
            next: 0,
            dialling: Vec::new(),
            counts: Counts::default(),
        })))
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap()
    }

    /// The transport for one node.
    pub fn at(&self, node: u8) -> Arc<dyn GivenTransport> {
        self.wide_at(node.into())
    }

    pub(crate) fn wide_at(&self, node: u16) -> Arc<dyn GivenTransport> {
        Arc::new(NodeTransport { network: self.clone(), node })
    }

    /// Whether a process listens at the address of that node.
    pub fn listens(&self, node: u8) -> bool {
        self.inner().listeners.contains_key(&address_of(node))
    }

    /// Sets the behaviour of all links that have no override.
    pub fn set_weather(&self, weather: LinkQuality) {
        self.inner().weather = weather;
    }

    /// Overrides the behaviour of one direction of one link; `None` removes the override.
    pub fn set_local_weather(&self, from: u8, to: u8, weather: Option<LinkQuality>) {
        let [from, to] = [from, to].map(u16::from);
        let mut inner = self.inner();
        match weather {
            Some(weather) => inner.local.insert((from, to), weather),
            None => inner.local.remove(&(from, to)),
        };
    }

    /// Cuts the link from `from` to `to`, in that direction only.
    pub fn cut(&self, from: u8, to: u8) {
        let [from, to] = [from, to].map(u16::from);
        self.inner().cut.entry((from, to)).or_insert_with(now);
    }

    /// Lets a link lose large packets, as with a wrong MTU. What follows one on its connection waits, too.
    #[doc(hidden)]
    pub fn narrow(&self, from: u8, to: u8) {
        self.inner().narrow.insert((from.into(), to.into()));
    }

    /// Lets the name server of a node fall silent. All addresses count as names.
    #[doc(hidden)]
    pub fn silence_name_server(&self, node: u8) {
        self.inner().without_names.insert(node.into());
    }

    /// Lets a node take no new connections. It can still open them.
    #[doc(hidden)]
    pub fn firewall(&self, node: u8) {
        self.inner().firewalled.insert(node.into());
    }

    /// Restores the link from `from` to `to`.
    pub fn mend(&self, from: u8, to: u8) {
        let [from, to] = [from, to].map(u16::from);
        let mut inner = self.inner();
        let mended = inner.cut.remove_entry(&(from, to)).into_iter().collect();
        inner.release(&mended);
    }

    /// Restores the link and delivers held packets without a retransmission delay.
    pub fn mend_at_once(&self, from: u8, to: u8) {
        let [from, to] = [from, to].map(u16::from);
        let mut inner = self.inner();
        inner.cut.remove(&(from, to));
        inner.release(&BTreeMap::new());
    }

    /// Restores all links, with default latency and no loss.
    pub fn mend_all(&self) {
        let mut inner = self.inner();
        let mended = std::mem::take(&mut inner.cut);
        inner.local.clear();
        inner.narrow.clear();
        inner.without_names.clear();
        inner.firewalled.clear();
        inner.late_answers.clear();
        inner.weather = LinkQuality::default();
        inner.release(&mended);
    }

    /// Powers a machine off. Its peers are not notified.
    pub fn power_off(&self, node: u8) {
        self.wide_power_off(node.into())
    }

    pub(crate) fn wide_power_off(&self, node: u16) {
        self.inner().without_power.insert(node);
    }

    /// Powers a machine on again. Its peers see their old connections reset.
    pub fn power_on(&self, node: u8) {
        self.wide_power_on(node.into())
    }

    pub(crate) fn wide_power_on(&self, node: u16) {
        let mut inner = self.inner();
        if !inner.without_power.remove(&node) {
            return;
        }
        let old: Vec<(u64, usize)> = inner
            .connections
            .iter()
            .filter_map(|(number, connection)| {
                let side = connection.ends.iter().position(|end| *end == node)?;
                Some((*number, 1 - side))
            })
            .collect();
        for (number, side) in old {
            let time = now() + inner.travel(node, node);
            inner.reset(number, side, time);
        }
        inner.dialling.drain(..).for_each(Waker::wake);
    }

    /// Resets all connections between two nodes at both ends, losing data in flight. Returns their number.
    pub fn reset_between(&self, one: u8, other: u8) -> usize {
        let [one, other] = [one, other].map(u16::from);
        let mut inner = self.inner();
        let between =
            |connection: &Connection| connection.ends == [one, other] || connection.ends == [other, one];
        let numbers: Vec<u64> =
            inner.connections.iter().filter(|(_, connection)| between(connection)).map(|(n, _)| *n).collect();
        for number in &numbers {
            for side in 0..2 {
                inner.reset(*number, side, now());
            }
        }
        numbers.len()
    }

    /// Whether answers come late over connections that `from` makes to `to` from now on.
    pub fn set_late_answers(&self, from: u8, to: u8, late: bool) {
        let [from, to] = [from, to].map(u16::from);
        let mut inner = self.inner();
        if late {
            inner.late_answers.insert([from, to]);
        } else {
            inner.late_answers.remove(&[from, to]);
        }
    }

    /// Stalls the data towards a node on each existing connection for its own random time, as when single packets are
    /// lost repeatedly. New connections are not affected. Returns the number of stalled connections.
    pub fn stall_towards(&self, node: u8, least_ms: u64, most_ms: u64) -> usize {
        let node = u16::from(node);
        let mut inner = self.inner();
        let with_node = |connection: &Connection| connection.ends.iter().position(|end| *end == node);
        let sides: Vec<(u64, usize)> =
            inner.connections.iter().filter_map(|(number, c)| Some((*number, 1 - with_node(c)?))).collect();
        for (number, side) in &sides {
            let until = now() + Duration::from_millis(least_ms + inner.draw.below(most_ms - least_ms + 1));
            let Some(connection) = inner.connections.get_mut(number) else { continue };
            let pipe = &mut connection.pipes[*side];
            for (due, _) in &mut pipe.packets {
                *due = due.map(|due| due.max(until));
            }
            pipe.last = Some(pipe.last.map_or(until, |last| last.max(until)));
        }
        sides.len()
    }

    /// The current event counters.
    pub fn counts(&self) -> Counts {
        self.inner().counts
    }
}
