//! Lists the chat users of a cluster: by page, as a stream, and while nodes are killed. A listing is complete or
//! reports that it is not.

use ringwork_test_support::client::{Answer, Client, JSON, ask, chunk};
use ringwork_test_support::cluster::Cluster;
use ringwork_test_support::fill::{scaled, send_to_all};
use ringwork_test_support::wait::wait_until;
use serde_json::Value;
use std::io::BufReader;
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// How much more memory a node may use to list all users than to list a tenth of them. Concurrent sends grow the
/// new rows, a listing buffers up to 4 MiB, and both are allocated from the system in larger blocks.
const RESIDENT_MIB_MORE_MAX: u64 = 24;

/// Names are long so that the stream does not fit into the buffers between the node and a stalled client.
fn name(number: usize) -> String {
    format!("user-{number:08}-{}", "x".repeat(100))
}

/// Sends messages until `stop` is set. Returns the number acknowledged.
fn send_on(node: SocketAddr, stop: &AtomicBool) -> usize {
    let mut connection = Client::of(node);
    let mut confirmed = 0;
    while !stop.load(Ordering::Relaxed) {
        let path = format!("/chat/users/{}/messages", name(confirmed % 100));
        match connection.ask("POST", &path, &[JSON], r#"{"text": "more"}"#) {
            Some(Answer { status: 201, .. }) => confirmed += 1,
            _ => connection = Client::of(node),
        }
    }
    confirmed
}

/// The resident memory of each running node in MiB, in node order.
fn resident(cluster: &Cluster) -> Vec<u64> {
    cluster.running().into_iter().map(|number| cluster.node(number).resident_mib()).collect()
}

/// Samples the resident memory of these nodes until `stop` is set. Returns the peak of each.
fn most_resident(cluster: &Cluster, numbers: &[usize], stop: &AtomicBool) -> Vec<u64> {
    let mut most = vec![0; numbers.len()];
    while !stop.load(Ordering::Relaxed) {
        for (most, number) in most.iter_mut().zip(numbers) {
            *most = cluster.node(*number).resident_mib().max(*most);
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    most
}

/// A stream of users that the test reads at its own pace.
struct Stream(BufReader<TcpStream>);

impl Stream {
    fn open(node: SocketAddr, prefix: &str) -> Self {
        let mut client = Client::of(node);
        let headers = [("connection", "close"), ("accept", "application/x-ndjson")];
        let (answer, _) = client.begin("GET", &format!("/chat/users?prefix={prefix}"), &headers, "").unwrap();
        assert_eq!(answer.status, 200, "{}", answer.head);
        Self(client.into_connection().unwrap())
    }

    /// Reads the next chunk. Returns `None` at the end of the body or if the connection broke.
    fn chunk(&mut self) -> Option<String> {
        chunk(&mut self.0).flatten()
    }
}

/// Reads a listing of all users, checks that each occurs once and in order, and keeps the final status line.
struct Reading {
    stream: Stream,
    listed: usize,
    rest: String,
    last: Option<Value>,
}

impl Reading {
    fn open(node: SocketAddr) -> Self {
        Self { stream: Stream::open(node, ""), listed: 0, rest: String::new(), last: None }
    }

    /// Reads until `until` users are listed, the stream ends, or the connection breaks.
    fn on(&mut self, until: usize) {
        while self.listed < until
            && let Some(chunk) = self.stream.chunk()
        {
            self.rest.push_str(&chunk);
            let end = self.rest.rfind('\n').map_or(0, |at| at + 1);
            for line in self.rest[..end].lines() {
                assert!(self.last.is_none(), "{line} behind the last line");
                let line: Value = serde_json::from_str(line).unwrap();
                match line["user"].as_str() {
                    Some(user) => {
                        assert_eq!(user, name(self.listed));
                        self.listed += 1;
                    }
                    None => self.last = Some(line),
                }
            }
            self.rest.drain(..end);
        }
    }

    /// Reads to the end. Returns the number of users and the final status line, if any.
    fn finish(mut self) -> (usize, Option<Value>) {
        self.on(usize::MAX);
        (self.listed, self.last)
    }
}

/// All users, by page.
fn by_page(cluster: &Cluster, node: usize) -> Vec<String> {
    let (mut all, mut after) = (Vec::new(), String::new());
    loop {
        let page = cluster.ask(node, "GET", &format!("/chat/users?limit=1000{after}"), "");
        assert_eq!(page.status, 200, "{}", page.body);
        let page = page.json();
        all.extend(page["users"].as_array().unwrap().iter().map(|user| user.as_str().unwrap().to_owned()));
        match page["next"].as_str() {
            Some(next) => after = format!("&after={next}"),
            None => return all,
        }
    }
}

fn metric(node: SocketAddr, name: &str) -> u64 {
    let metrics = ask(node, "GET", "/metrics", &[], "").unwrap().body;
    let line = metrics.lines().find(|line| line.starts_with(&format!("ringwork_{name}_total ")));
    line.and_then(|line| line.rsplit(' ').next()?.parse().ok()).unwrap_or_else(|| panic!("no {name}"))
}

/// Each node's resident memory before, during and after an operation, in MiB.
#[derive(Debug)]
struct MemoryUse {
    before: Vec<u64>,
    most: Vec<u64>,
    after: Vec<u64>,
}

impl MemoryUse {
    /// Runs the operation while another thread samples memory.
    fn by<T>(cluster: &Cluster, what: &str, operation: impl FnOnce() -> T) -> (T, Self) {
        let (stop, numbers) = (AtomicBool::new(false), cluster.running());
        let before = resident(cluster);
        let begun = Instant::now();
        let (done, most) = std::thread::scope(|scope| {
            let sampler = scope.spawn(|| most_resident(cluster, &numbers, &stop));
            let done = operation();
            stop.store(true, Ordering::Relaxed);
            (done, sampler.join().unwrap())
        });
        let memory = Self { before, most, after: resident(cluster) };
        let Self { before, most, after } = &memory;
        println!("{what}, {:.1?}: before {before:?}, at most {most:?}, after {after:?}", begun.elapsed());
        (done, memory)
    }
}

/// Reads a stream to its end without keeping it. Returns the number of lines before the last one, and the last line.
fn count_listed(node: SocketAddr, prefix: &str) -> (usize, String) {
    let mut stream = Stream::open(node, prefix);
    let (mut listed, mut last) = (0, String::new());
    while let Some(chunk) = stream.chunk() {
        last.push_str(&chunk);
        let end = last.trim_end().rfind('\n').map_or(0, |at| at + 1);
        listed += last.drain(..end).filter(|letter| *letter == '\n').count();
    }
    (listed, last)
}

/// The names of a million users alone take 116 MB. The store's cache is set near its minimum, because its size is a
/// setting and not a cost of the listing. The test first measures sends without a listing, then a small listing to
/// allocate each thread's working memory. Listing all users must then take no more memory than listing a tenth.
#[test]
fn a_list_takes_no_memory_of_its_own_while_sends_go_on() {
    let users = scaled(20_000, 1_000_000);
    let (few, prefix) = (scaled(1000, 100_000), &name(0)[..scaled(10, 8)]);
    let cluster = Cluster::start(3, &["store.cache_bytes=4MiB"]);
    let nodes: Vec<SocketAddr> = (0..3).map(|number| cluster.address(number)).collect();
    send_to_all(&nodes, users, name);
    let sends = scaled(200, 20_000);
    MemoryUse::by(&cluster, &format!("{sends} sends and no list"), || {
        let mut connection = Client::of(nodes[1]);
        for number in 0..sends {
            let path = format!("/chat/users/{}/messages", name(number % 100));
            assert!(matches!(
                connection.ask("POST", &path, &[JSON], r#"{"text": "more"}"#),
                Some(Answer { status: 201, .. })
            ));
        }
    });
    let list = |what: &str, prefix: &str, expected: usize| {
        let stop = AtomicBool::new(false);
        let ((sent, (listed, last)), memory) = MemoryUse::by(&cluster, what, || {
            std::thread::scope(|scope| {
                let sender = scope.spawn(|| send_on(nodes[1], &stop));
                let counted = count_listed(nodes[0], prefix);
                stop.store(true, Ordering::Relaxed);
                (sender.join().unwrap(), counted)
            })
        });
        println!("meanwhile {sent} messages were sent");
        assert!(last.contains(r#""complete":true"#) && sent > 0, "{last}, {sent} sent");
        assert_eq!(listed, expected);
        memory
    };
    let few = list(&format!("a list of {few}"), prefix, few);
    for what in ["a list of all", "another of all"] {
        let all = list(what, "", users);
        for (few, all) in few.most.iter().zip(&all.most) {
            assert!(*all <= few + RESIDENT_MIB_MORE_MAX, "{few} MiB with few users, {all} with all");
        }
    }
}

#[test]
fn a_list_is_whole_while_a_node_dies_under_it_or_says_that_it_is_not() {
    let users = scaled(20_000, 1_000_000);
    let mut cluster = Cluster::start(4, &[]);
    let nodes: Vec<SocketAddr> = (0..4).map(|number| cluster.address(number)).collect();
    send_to_all(&nodes, users, name);
    let expected: Vec<String> = (0..users).map(name).collect();
    assert!(by_page(&cluster, 1) == expected, "by page");
    let prefix = cluster.ask(2, "GET", "/chat/users?prefix=user-0000001&limit=1000", "").json();
    assert_eq!(prefix["users"].as_array().unwrap().len(), 10);
    let output = cluster.node(3).run(&["chat", "users", "--prefix", "user-000001"]);
    let shown = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success() && shown.lines().eq(&expected[100..200]), "{shown}");

    let whole = Some(serde_json::json!({"complete": true, "users": users}));
    // At each kill, more of the listing remains than fits into the buffers between the node and the client.
    let moments = scaled(1, 4);
    for (moment, dead) in [3, 2, 3, 2].into_iter().enumerate().take(moments) {
        let replaced = metric(nodes[0], "listing_parts_replaced");
        let stop = AtomicBool::new(false);
        let (before, listed, last) = std::thread::scope(|scope| {
            let sender = scope.spawn(|| send_on(nodes[1], &stop));
            let mut read = Reading::open(nodes[0]);
            read.on(users * moment / moments + 1);
            let before = read.listed;
            assert!(before < users * (moment + 1) / (moments + 1), "the whole list at once");
            cluster.kill(dead);
            let (listed, last) = read.finish();
            stop.store(true, Ordering::Relaxed);
            assert!(sender.join().unwrap() > 0, "nothing was sent meanwhile");
            (before, listed, last)
        });
        println!("killed after {before} of {users}: {listed} listed, {last:?}");
        assert_eq!((listed, &last), (users, &whole));
        assert!(metric(nodes[0], "listing_parts_replaced") > replaced, "nobody had to take anybody's place");

        // The restarted node does not yet know what it missed. It must use other replicas or report an incomplete list.
        cluster.start_again(dead);
        let (listed, last) = Reading::open(nodes[dead]).finish();
        assert!(last == whole || last.as_ref().unwrap()["complete"] == false, "{listed} listed, {last:?}");
        cluster.wait_settled();
    }

    // If the node that serves the stream is killed, the client gets no completion line.
    let mut read = Reading::open(nodes[2]);
    read.on(1);
    cluster.kill(2);
    let (listed, last) = read.finish();
    assert!(listed < users && last.is_none(), "{listed} listed, {last:?}");
    cluster.start_again(2);
    cluster.wait_settled();

    for dead in [1, 2, 3] {
        cluster.kill(dead);
    }
    let refused = cluster.ask(0, "GET", "/chat/users", "");
    assert!([503, 504].contains(&refused.status), "{}", refused.body);
    wait_until("it is known that nobody can be asked", || {
        let answer = cluster.ask(0, "GET", "/chat/users", "");
        answer.status == 503 && answer.json()["code"] == "uncovered"
    });
    let output = cluster.node(0).run(&["chat", "users"]);
    let said = String::from_utf8(output.stderr).unwrap();
    assert!(!output.status.success() && said.contains("no complete replica"), "{said}");
}
