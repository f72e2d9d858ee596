//! Measures kv's secondary indexes, sets and protocol buffers. Each figure compares the CPU time of two kinds of
//! requests, in alternating rounds.

use crate::node::{Cluster, PROTOBUF_PORT, Process, ask, now, pause};
use crate::table::{Bar, Table, median};
use crate::{Outcome, Suite};
use serde_json::json;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const CONNECTIONS: usize = 48;
const ROUND: Duration = Duration::from_secs(1);
const KEYS: u64 = 1000;
const VALUE_BYTES: usize = 100;
const RANGE_ENTRIES: u64 = 1000;
const SET_MEMBERS: [u64; 2] = [100, 100_000];
const OBJECTS: [u64; 2] = [100_000, 1_000_000];

/// A connection that stays open.
struct Client(BufReader<TcpStream>);

type Sent<T = ()> = Result<T, std::io::Error>;

impl Client {
    fn connect(address: SocketAddr) -> Sent<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        Ok(Self(BufReader::new(stream)))
    }

    fn line(&mut self) -> Sent<String> {
        let mut line = String::new();
        self.0.read_line(&mut line).map(|_| line)
    }

    /// Sends an HTTP request that must succeed, and returns the body. `headers` end with a line break.
    fn http(&mut self, target: &str, headers: &str, body: &str) -> Sent<Vec<u8>> {
        let head = format!("{target} HTTP/1.1\r\nhost: n\r\n{headers}content-length: {}\r\n\r\n", body.len());
        self.0.get_mut().write_all((head + body).as_bytes())?;

        let (status, mut length) = (self.line()?, 0);
        while let Some(line) = Some(self.line()?).filter(|line| line.len() > 2) {
            length = line
                .strip_prefix("content-length: ")
                .and_then(|rest| rest.trim().parse().ok())
                .unwrap_or(length);
        }
        let mut body = vec![0; length];
        self.0.read_exact(&mut body)?;
        if !status.starts_with("HTTP/1.1 2") {
            return Err(std::io::Error::other(format!(
                "{target}: {status} {}",
                String::from_utf8_lossy(&body)
            )));
        }
        Ok(body)
    }

    fn post(&mut self, path: &str, body: serde_json::Value) -> Sent {
        self.http(&format!("POST {path}"), "content-type: application/json\r\n", &body.to_string()).map(drop)
    }

    /// Puts a value whose index entries have these terms.
    fn put(&mut self, bucket: &str, key: u64, term: Option<u64>) -> Sent {
        let entries =
            term.map(|term| format!("x-riak-index-n_int: {term}\r\nx-riak-index-t_bin: term-{term}\r\n"));
        let headers = format!("content-type: text/plain\r\n{}", entries.unwrap_or_default());
        let value = format!("{:020}", key.wrapping_mul(0x9e37_79b9_7f4a_7c15)).repeat(VALUE_BYTES / 20);
        self.http(&format!("PUT /buckets/{bucket}/keys/{key}"), &headers, &value).map(drop)
    }

    /// Gets an object over protocol buffers.
    fn get(&mut self, bucket: &str, key: u64) -> Sent {
        let field = |tag: u8, text: &str| [&[tag << 3 | 2, text.len() as u8], text.as_bytes()].concat();
        let message = [vec![9], field(1, bucket), field(2, &key.to_string())].concat();
        self.0.get_mut().write_all(&[&(message.len() as u32).to_be_bytes(), message.as_slice()].concat())?;

        let mut length = [0; 4];
        self.0.read_exact(&mut length)?;
        let mut answer = vec![0; u32::from_be_bytes(length) as usize];
        self.0.read_exact(&mut answer)?;
        let is_found = answer.first() == Some(&10) && answer.len() > VALUE_BYTES;
        if is_found { Ok(()) } else { Err(std::io::Error::other(String::from_utf8_lossy(&answer))) }
    }
}

/// Requests of one kind, which get rising numbers.
struct Requests<'a> {
    cluster: &'a Cluster<'a>,
    is_protobuf: bool,
    connections: usize,
    /// How many of the nodes get requests.
    nodes: usize,
    next: AtomicU64,
    send: &'a (dyn Fn(&mut Client, u64) -> Sent + Sync),
}

impl<'a> Requests<'a> {
    fn new(cluster: &'a Cluster<'a>, send: &'a (dyn Fn(&mut Client, u64) -> Sent + Sync)) -> Self {
        Self {
            cluster,
            is_protobuf: false,
            connections: CONNECTIONS,
            nodes: usize::MAX,
            next: AtomicU64::new(0),
            send,
        }
    }

    /// Sends requests as long as `goes_on` holds for the next number. Returns the nodes' CPU time for each, in µs.
    fn run(&self, goes_on: impl Fn(u64) -> bool + Sync) -> Outcome<f64> {
        let port = |http: SocketAddr| if self.is_protobuf { PROTOBUF_PORT } else { http.port() };
        let addresses: Vec<_> =
            self.cluster.running().map(|node| SocketAddr::new(node.http.ip(), port(node.http))).collect();
        let cpu = || self.cluster.running().map(Process::cpu_time).sum::<Duration>();
        let (next, send, before) = (&self.next, self.send, cpu());
        let client = |address| -> Sent<u64> {
            let mut client = Client::connect(address)?;
            let numbers = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
            numbers
                .take_while(|number| goes_on(*number))
                .map(|number| send(&mut client, number).map(|()| 1))
                .sum()
        };

        let sent: Sent<u64> = std::thread::scope(|scope| {
            let spawn = |address: &SocketAddr| {
                scope.spawn({
                    let (client, address) = (&client, *address);
                    move || client(address)
                })
            };
            let threads: Vec<_> =
                addresses.iter().take(self.nodes).cycle().take(self.connections).map(spawn).collect();
            threads
                .into_iter()
                .map(|thread| thread.join().unwrap_or_else(|_| Err(std::io::Error::other("panic"))))
                .sum()
        });
        Ok((cpu() - before).as_secs_f64() * 1e6 / sent? as f64)
    }

    fn round(&self) -> Outcome<f64> {
        let clock = ringwork::runtime::platform::time::Clock::system();
        let ends = clock.moment() + ROUND;
        self.run(|_| clock.moment() < ends)
    }
}

/// Adds the row for the cost of `measured` as a multiple of that of `base`.
fn compare(
    suite: &Suite,
    table: &mut Table,
    (what, bar): (&str, Bar),
    measured: &Requests,
    base: &Requests,
) -> Outcome {
    let mut rounds = Vec::new();
    for _ in 0..=suite.rounds {
        rounds.push((measured.round()?, base.round()?));
    }

    // The first round warms up.
    let middle = |of: fn(&(f64, f64)) -> f64| median(rounds[1..].iter().map(of).collect()).ok_or("no rounds");
    let remark = format!("{:.0} µs against {:.0} µs", middle(|round| round.0)?, middle(|round| round.1)?);
    table.row(what, bar, middle(|round| round.0 / round.1)?, "×", remark);
    Ok(())
}

/// Puts with index entries, gets over protocol buffers, and changes of large sets, on three nodes.
pub fn requests(suite: &Suite, table: &mut Table) -> Outcome {
    let (cluster, _) = Cluster::start(&suite.programs, &suite.directory.path().join("kv"), 3, &[])?;
    cluster.open(KEYS)?;

    // Each put makes a new object, so both of its entries are written.
    let indexed = |client: &mut Client, number| client.put("indexed", number, Some(number));
    let plain = |client: &mut Client, number| client.put("plain", number, None);
    let what = ("CPU of a put with two index entries, over one without", Bar::Most(1.5, 1.5));
    compare(suite, table, what, &Requests::new(&cluster, &indexed), &Requests::new(&cluster, &plain))?;

    Requests::new(&cluster, &|client, number| client.put("read", number, None))
        .run(|number| number < KEYS)?;
    let protobuf = |client: &mut Client, number| client.get("read", number % KEYS);
    let http = |client: &mut Client, number| {
        client.http(&format!("GET /buckets/read/keys/{}", number % KEYS), "", "").map(drop)
    };
    let protobuf = Requests { is_protobuf: true, ..Requests::new(&cluster, &protobuf) };
    let what = ("CPU of a get over protocol buffers, over one over HTTP", Bar::Most(0.8, 0.8));
    compare(suite, table, what, &protobuf, &Requests::new(&cluster, &http))?;

    sets(suite, table, &cluster)?;
    cluster.stop()
}

fn sets(suite: &Suite, table: &mut Table, cluster: &Cluster<'_>) -> Outcome {
    let first = cluster.node(0)?.http;
    let props = json!({ "props": { "datatype": "set" } }).to_string();
    let mut client = Client::connect(first)?;
    client.http("PUT /admin/bucket-types/sets", "content-type: application/json\r\n", &props)?;
    crate::node::until("the type is active everywhere", Duration::from_millis(50), || {
        let _ = ask(first, "POST", "/admin/bucket-types/sets/activate");
        cluster.running().all(|node| node.get("/types/sets/props").is_ok())
    })?;

    // Members are added again, so that the sets keep their sizes.
    let (path, member) =
        (|size| format!("/types/sets/buckets/b/datatypes/{size}"), |number| format!("member-{number}"));
    for size in SET_MEMBERS {
        client.post(&path(size), json!({ "add_all": (0..size).map(member).collect::<Vec<_>>() }))?;
    }
    let [small, large] = SET_MEMBERS.map(|size| {
        move |client: &mut Client, number| client.post(&path(size), json!({ "add": member(number % size) }))
    });
    let alone = |send| Requests { connections: 1, ..Requests::new(cluster, send) };
    let what = ("CPU of an addition to a set of 100 000 members, over one to 100", Bar::Most(2.0, 2.0));
    compare(suite, table, what, &alone(&large), &alone(&small))?;

    let [small, large] = SET_MEMBERS.map(|size| {
        move |client: &mut Client, number: u64| {
            client
                .http(&format!("GET {}?member={}", path(size), member(number * 7919 % size)), "", "")
                .map(drop)
        }
    });
    let what = ("CPU of a test for one of 100 000 members, over one of 100", Bar::Most(3.0, 2.0));
    compare(suite, table, what, &alone(&large), &alone(&small))?;

    // The removals have no context, so they also test for the member. One in 51 requests adds the members again.
    let [small, large] = SET_MEMBERS.map(|size| {
        let removed = AtomicU64::new(0);
        move |client: &mut Client, _| {
            let (count, nth) = (removed.fetch_add(1, Ordering::Relaxed) + 1, |nth| member(nth * 7919 % size));
            client.post(&path(size), json!({ "remove": nth(count) }))?;
            if !count.is_multiple_of(50) {
                return Ok(());
            }
            client.post(&path(size), json!({ "add_all": Vec::from_iter((count - 49..=count).map(nth)) }))
        }
    });
    let what = ("CPU of a removal from a set of 100 000 members, over one from 100", Bar::Most(3.0, 2.0));
    compare(suite, table, what, &alone(&large), &alone(&small))
}

/// Queries for ten keys on three nodes: from many clients, and while one node pauses. A refusal or a wrong answer ends
/// the suite.
pub fn queries(suite: &Suite, table: &mut Table) -> Outcome {
    let (cluster, _) = Cluster::start(&suite.programs, &suite.directory.path().join("queries"), 3, &[])?;
    Requests::new(&cluster, &|client, number| client.put("b", number, Some(number / 10)))
        .run(|number| number < KEYS)?;
    pause(ROUND);

    let times = Mutex::new(Vec::new());
    let query = |client: &mut Client, number: u64| {
        let begun = now();
        let found = client.http(&format!("GET /buckets/b/index/n_int/{}", number % (KEYS / 10)), "", "")?;
        times.lock().iter_mut().for_each(|times| times.push(now() - begun));
        let is_whole = found.split(|byte| *byte == b',').count() == 10;
        if is_whole { Ok(()) } else { Err(std::io::Error::other("a query lacks keys")) }
    };
    let tail = || -> Outcome<(f64, String)> {
        let mut times = std::mem::take(&mut *times.lock().map_err(|_| "a client has panicked")?);
        times.sort();
        let remark =
            format!("{} queries, the slowest {:.2?}", times.len(), times.last().ok_or("no queries")?);
        Ok((times[times.len() * 99 / 100].as_secs_f64() * 1e3, remark))
    };

    let (first, ends) = (cluster.node(0)?, now() + ROUND * suite.rounds);
    let (before_mb, most_mb) = (first.resident_mb(), AtomicU64::new(0));
    Requests { connections: 500, nodes: 1, ..Requests::new(&cluster, &query) }.run(|number| {
        if number.is_multiple_of(100) {
            most_mb.fetch_max(first.resident_mb() as u64, Ordering::Relaxed);
        }
        now() < ends
    })?;
    let grown_mb = most_mb.into_inner() as f64 - before_mb;
    table.row(
        "memory that 500 clients take who query at one node",
        Bar::Most(256.0, 64.0),
        grown_mb,
        "MB",
        tail()?.1,
    );

    // The clients rest between queries. Otherwise the many quick ones would hide those that meet a pause.
    let write_and_query = |client: &mut Client, number| {
        pause(Duration::from_millis(100));
        client.put("log", number, None).and_then(|()| query(client, number))
    };
    let clients = Requests { connections: 16, nodes: 2, ..Requests::new(&cluster, &write_and_query) };
    let third = cluster.node(2)?;
    std::thread::scope(|scope| -> Outcome {
        let pauses = scope.spawn(|| {
            (0..suite.rounds).try_for_each(|_| {
                pause(Duration::from_millis(700));
                third.suspend(Duration::from_millis(1300))
            })
        });
        clients.run(|_| !pauses.is_finished())?;
        Ok(pauses.join().map_err(|_| "the pauses have panicked")??)
    })?;
    let (p99_ms, remark) = tail()?;
    table.row(
        "p99 of queries while another node pauses for 1.3 s every 2 s",
        Bar::Most(500.0, 200.0),
        p99_ms,
        "ms",
        remark,
    );
    cluster.stop()
}

/// Ranges of an index among few and many objects. Each size has a node of its own, with one copy of each object.
pub fn ranges(suite: &Suite, table: &mut Table) -> Outcome {
    let start = |host, objects: u64, cache: &str| {
        let directory = suite.directory.path().join(format!("ranges-{objects}"));
        let settings = ["quorum.n_val=1", "quorum.r=1", "quorum.w=1", &format!("store.cache_bytes={cache}")];
        Cluster::alone_at(host, &suite.programs, &directory, &settings)
    };
    let mut clusters = Vec::new();
    for (host, objects) in (1..).zip(OBJECTS) {
        let cluster = start(host, objects, "64MiB")?;
        Requests::new(&cluster, &|client, number| client.put("b", number, Some(number)))
            .run(|number| number < objects)?;
        clusters.push(cluster);
    }

    let [few, many] = OBJECTS.map(|objects| {
        move |client: &mut Client, number: u64| {
            let first = number * 7919 % (objects - RANGE_ENTRIES);
            let found = client.http(
                &format!("GET /buckets/b/index/n_int/{first}/{}", first + RANGE_ENTRIES - 1),
                "",
                "",
            )?;
            let is_whole = found.iter().filter(|byte| **byte == b',').count() as u64 == RANGE_ENTRIES - 1;
            if is_whole { Ok(()) } else { Err(std::io::Error::other("a range lacks entries")) }
        }
    });
    let of = |cluster, send| Requests { connections: 4, ..Requests::new(cluster, send) };
    let what = ("CPU of a range of 1000 entries among 1 000 000 objects, over 100 000", Bar::Most(1.3, 1.0));
    compare(suite, table, what, &of(&clusters[1], &many), &of(&clusters[0], &few))?;

    // A stream fills the block cache. With a small one, the growth is what the stream itself takes.
    for ((cluster, objects), host) in clusters.into_iter().zip(OBJECTS).zip(1..) {
        cluster.stop()?;
        let cluster = start(host, objects, "8MiB")?;
        Requests { connections: 4, ..Requests::new(&cluster, &few) }.run(|number| number < 100)?;
        let (grown_mb, bytes) = stream_all(cluster.node(0)?)?;
        let what = format!("memory that a stream of {objects} index entries takes, with 8 MiB of cache");
        table.row(&what, Bar::Most(32.0, 8.0), grown_mb, "MB", format!("{} MB sent", bytes >> 20));
        cluster.stop()?;
    }
    Ok(())
}

/// Returns the most that the node has grown by, and the size of the answer.
fn stream_all(node: &Process) -> Outcome<(f64, usize)> {
    let (mut stream, before) = (TcpStream::connect(node.http)?, node.resident_mb());
    stream.write_all(b"GET /buckets/b/index/t_bin/a/z?stream=true&return_terms=true HTTP/1.0\r\n\r\n")?;

    let (mut buffer, mut bytes, mut most) = (vec![0; 256 * 1024], 0, before);
    while let read @ 1.. = stream.read(&mut buffer)? {
        if buffer[..read].windows(7).any(|text| text == b"\"error\"") {
            return Err("the stream has failed".into());
        }
        (bytes, most) = (bytes + read, most.max(node.resident_mb()));
    }
    Ok((most - before, bytes))
}
