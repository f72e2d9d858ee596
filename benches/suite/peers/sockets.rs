//! The sockets of visitors, all at one node of three, beside workerd: events, idle sockets, and calls.

use super::compare;
use super::load::Measured;
use crate::node::{Cluster, Process, Programs, address, now, until};
use crate::table::{Bar, Table, median};
use crate::{Outcome, Suite};
use futures_util::future::{try_join, try_join_all};
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::{JoinSet, LocalSet};
use tokio::time::{sleep, timeout};

const SOCKETS: usize = 10_000;
/// workerd has three open files for each key and two for each socket, and a process may get only 20 000.
const WORKERD_SOCKETS: usize = 9000;
const WORKERD_KEYS: usize = 2000;
const CALLERS: usize = 64;
const EVENTS: usize = 30;
const EVENT_PAUSE: Duration = Duration::from_millis(500);
const CALLS_FOR: Duration = Duration::from_secs(2);
/// Each socket is pinged once in this time.
const IDLE_FOR: Duration = Duration::from_secs(30);
const CALM_AFTER: Duration = Duration::from_secs(15);
const SETTINGS: [&str; 2] = ["visitors.development_login=true", "visitors.requests_per_second=1000000"];
const WORKERD_CONFIG: &str = r#"using W = import "/workerd/workerd.capnp";
const config :W.Config = (
  sockets = [(name = "http", address = "ADDRESS", service = "main")],
  services = [(name = "disk", disk = (path = ".", writable = true)), (name = "main", worker = (
    modules = [(name = "main.js", esModule = embed "main.js")],
    compatibilityDate = "2026-01-01",
    durableObjectNamespaces = [(className = "Club", uniqueKey = "clubs", enableSql = true)],
    durableObjectStorage = (localDisk = "disk"),
    bindings = [(name = "CLUBS", durableObjectNamespace = "Club")]))]);"#;

/// A connection of one visitor to one key.
struct Visitor {
    stream: BufReader<TcpStream>,
    number: usize,
    key: String,
}

impl Visitor {
    async fn connect(at: SocketAddr, number: usize, key: String) -> Outcome<Self> {
        let stream = TcpStream::connect(at).await?;
        stream.set_nodelay(true)?;
        Ok(Self { stream: BufReader::with_capacity(1024, stream), number, key })
    }

    async fn request(&mut self, text: &str, status: &str) -> Outcome {
        self.stream.write_all(text.as_bytes()).await?;
        let mut head = String::new();
        while self.stream.read_line(&mut head).await? > 2 {}
        if head.split(' ').nth(1) != Some(status) {
            return Err(format!("the answer is {head:?}").into());
        }

        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap_or("0");
        self.stream.read_exact(&mut vec![0; length.parse()?]).await?;
        Ok(())
    }

    /// A member of the key, with a socket.
    async fn member(at: SocketAddr, number: usize, key: String) -> Outcome<Self> {
        let upgrade = format!(
            "GET /entities/socket HTTP/1.1\r\nhost: n\r\nx-key: {key}\r\nupgrade: websocket\r\nconnection: upgrade\r\n\
             sec-websocket-version: 13\r\nsec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
        );
        let mut visitor = Self::connect(at, number, key).await?;
        visitor.request(&upgrade, "101").await?;
        visitor.send(json!({ "type": "login", "id": 1, "token": format!("dev:{number}") })).await?;
        visitor.receive().await?;
        visitor.ask(json!({ "type": "call", "method": "join" })).await?;
        Ok(visitor)
    }

    /// The mask is zero.
    async fn send(&mut self, message: Value) -> Outcome {
        let text = message.to_string();
        let frame =
            [&[0x81, 0xfe], &(text.len() as u16).to_be_bytes()[..], &[0; 4], text.as_bytes()].concat();
        Ok(self.stream.write_all(&frame).await?)
    }

    async fn receive(&mut self) -> Outcome {
        loop {
            let [code, length] = self.stream.read_u16().await?.to_be_bytes();
            let length = if length < 126 { length.into() } else { self.stream.read_u16().await? };
            let mut content = vec![0; length.into()];
            self.stream.read_exact(&mut content).await?;

            match (code, String::from_utf8_lossy(&content)) {
                (0x89, _) => self.stream.write_all(&[0x8a, 0x80, 0, 0, 0, 0]).await?,
                (0x81, text) if text == "{}" => {}
                (0x81, text) if !text.contains("problem") => return Ok(()),
                (_, text) => return Err(format!("a socket has got {text}").into()),
            }
        }
    }

    async fn ask(&mut self, mut message: Value) -> Outcome {
        (message["id"], message["entity"], message["key"]) =
            (1.into(), "clubs".into(), self.key.as_str().into());
        self.send(message).await?;
        self.receive().await
    }

    async fn say(&mut self, is_http: bool) -> Outcome {
        let (arguments, once) = (json!({ "text": "x".repeat(100) }), now().as_nanos().to_string());
        if !is_http {
            let call =
                json!({ "type": "call", "method": "say", "arguments": arguments, "idempotency_key": once });
            return self.ask(call).await;
        }

        let (Self { number, key, .. }, body) = (&*self, arguments.to_string());
        let request = format!(
            "POST /clubs/{key}/say HTTP/1.1\r\nhost: n\r\nauthorization: Bearer dev:{number}\r\n\
             idempotency-key: {once}\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        self.request(&request, "200").await
    }
}

/// Sockets that follow keys, and the times at which they get events.
struct Followers {
    tasks: JoinSet<Outcome>,
    arrivals: mpsc::Receiver<Duration>,
}

async fn followers(at: SocketAddr, count: usize, key: fn(usize) -> String) -> Outcome<Followers> {
    let follow = async |number| {
        let mut visitor = Visitor::member(at, number, key(number)).await?;
        visitor.ask(json!({ "type": "follow" })).await.map(|()| visitor)
    };
    let mut opened = stream::iter(0..count).map(&follow).buffer_unordered(CALLERS);

    let ((sender, arrivals), mut tasks) = (mpsc::channel(count), JoinSet::new());
    while let Some(mut visitor) = opened.try_next().await? {
        let sender = sender.clone();
        tasks.spawn_local(async move {
            loop {
                visitor.receive().await?;
                sender.send(now()).await?;
            }
        });
    }
    Ok(Followers { tasks, arrivals })
}

/// The memory of a socket in KB with that of its key, and the percent of a core for all.
async fn idle(server: &Process, count: usize) -> Outcome<(f64, f64)> {
    let before_mb = server.resident_mb();
    let mut followers = followers(server.http, count, |number| format!("idle{number}")).await?;
    sleep(CALM_AFTER).await;

    let before = server.cpu_time();
    sleep(IDLE_FOR).await;
    followers.tasks.try_join_next().transpose()?.transpose()?;
    let percent = 100.0 * server.cpu_time().saturating_sub(before).div_duration_f64(IDLE_FOR);
    Ok(((server.resident_mb() - before_mb) * 1000.0 / count as f64, percent))
}

/// From the start of the call that publishes.
async fn event_p99_ms(server: &Process, count: usize) -> Outcome<f64> {
    let mut followers = followers(server.http, count, |_| "all".to_owned()).await?;
    let (mut speaker, mut delays) =
        (Visitor::member(server.http, count, "all".to_owned()).await?, Vec::new());
    sleep(CALM_AFTER / 3).await;

    for _ in 0..EVENTS {
        sleep(EVENT_PAUSE).await;
        let begun = now();
        let arrive = async {
            for _ in 0..count {
                delays.extend(followers.arrivals.recv().await.map(|at| at - begun));
            }
            Ok(())
        };
        timeout(IDLE_FOR, try_join(speaker.say(false), arrive)).await??;
    }
    delays.sort_unstable();
    Ok(delays.get(count * EVENTS * 99 / 100).ok_or("the sockets have closed")?.as_secs_f64() * 1000.0)
}

async fn calls(servers: &[&Process], is_http: bool) -> Outcome<Measured> {
    let connect = async |number: usize| {
        let member = Visitor::member(servers[0].http, number, number.to_string()).await?;
        if is_http { Visitor::connect(servers[0].http, number, member.key).await } else { Ok(member) }
    };
    let mut visitors = try_join_all((0..CALLERS).map(&connect)).await?;

    let cpu = || servers.iter().map(|server| server.cpu_time()).sum::<Duration>();
    let wake_ups = || servers.iter().map(|server| server.wake_ups()).sum::<u64>();
    let (cpu_before, wake_ups_before, end) = (cpu(), wake_ups(), now() + CALLS_FOR);
    let talk = async |visitor: &mut Visitor| {
        let mut times = Vec::new();
        while let Some(begun) = Some(now()).filter(|now| *now < end) {
            visitor.say(is_http).await?;
            times.push(now() - begun);
        }
        Outcome::Ok(times)
    };
    let mut times = try_join_all(visitors.iter_mut().map(&talk)).await?.concat();
    times.sort_unstable();

    let count = times.len() as f64;
    Ok(Measured {
        cpu_us: cpu().saturating_sub(cpu_before).as_secs_f64() * 1e6 / count,
        wake_ups: wake_ups().saturating_sub(wake_ups_before) as f64 / count,
        per_second: count / CALLS_FOR.as_secs_f64(),
        median_ms: times[times.len() / 2].as_secs_f64() * 1000.0,
        p99_ms: times[times.len() * 99 / 100].as_secs_f64() * 1000.0,
    })
}

fn start_workerd(suite: &Suite) -> Outcome<Process> {
    let (directory, at) = (suite.directory.path().join("workerd"), address(85, 8098));
    std::fs::create_dir_all(&directory)?;
    std::fs::write(directory.join("main.js"), include_str!("workerd.js"))?;
    std::fs::write(directory.join("config.capnp"), WORKERD_CONFIG.replace("ADDRESS", &at.to_string()))?;

    let mut command = Command::new("workerd");
    command.args(["serve", "config.capnp"]).current_dir(directory);
    let process = Process::other(command, at)?;
    until("workerd listens", Duration::from_millis(20), || std::net::TcpStream::connect(at).is_ok())?;
    Ok(process)
}

async fn measure_both(suite: &Suite, programs: &Programs, table: &mut Table) -> Outcome {
    let (cluster, _) =
        Cluster::start_at(81, programs, &suite.directory.path().join("sockets"), 3, &SETTINGS)?;
    let (nodes, workerd) = (Vec::from_iter(cluster.running()), start_workerd(suite)?);

    let (ours, theirs) = try_join(idle(nodes[0], SOCKETS), idle(&workerd, WORKERD_KEYS)).await?;
    let beside = |figure: f64| format!("workerd, with {WORKERD_KEYS}: {figure:.1}");
    table.row("an idle socket with a key of its own", Bar::Most(30.0, 30.0), ours.0, "KB", beside(theirs.0));
    table.row("a node with 10 000 of them", Bar::Most(2.0, 2.0), ours.1, "%", beside(theirs.1));

    // It would keep the files of those keys open.
    drop(workerd);
    sleep(CALM_AFTER).await;
    let (ours, workerd) = (event_p99_ms(nodes[0], SOCKETS).await?, start_workerd(suite)?);
    table.row("p99 of an event for 10 000 sockets", Bar::Most(200.0, 200.0), ours, "ms", "three copies");
    let theirs = event_p99_ms(&workerd, WORKERD_SOCKETS).await?;
    table.row("the same in workerd", Bar::None, theirs, "ms", format!("one copy, {WORKERD_SOCKETS} sockets"));

    let mut rounds = [const { Vec::new() }; 3];
    for turn in (0..suite.rounds as usize).flat_map(|round| (round..round + 3).map(|turn| turn % 3)) {
        rounds[turn].push(if turn == 2 {
            calls(&[&workerd], false).await
        } else {
            calls(&nodes, turn == 1).await
        }?);
    }
    compare(table, "a call over the socket, against HTTP", 1.0, &rounds[0], &rounds[1]);
    let theirs = median(rounds[2].iter().map(|round| round.cpu_us).collect()).unwrap_or(f64::NAN);
    table.row("such a call in workerd", Bar::None, theirs, "µs", "one copy");

    let (mut deaf, before_mb) =
        (Visitor::member(nodes[0].http, 0, "0".to_owned()).await?, nodes[0].resident_mb());
    for id in 0..256 {
        let mut watch =
            json!({ "type": "watch", "id": id, "entity": "clubs", "key": "0", "method": "large" });
        watch["arguments"] = json!({ "bytes": 10_000 + id });
        deaf.send(watch).await?;
    }
    let mut speaker = Visitor::member(nodes[0].http, 1, "0".to_owned()).await?;
    for _ in 0..4000 {
        speaker.say(false).await?;
    }
    let grown_mb = nodes[0].resident_mb() - before_mb;
    table.row(
        "growth with a client that never reads",
        Bar::None,
        grown_mb,
        "MB",
        "its watches change by 10 GB",
    );
    Ok(())
}

pub async fn measure(suite: &Suite, programs: &Programs, table: &mut Table) -> Outcome {
    ringwork::runtime::platform::open_files::raise_for(2 * WORKERD_SOCKETS)?;
    let programs = Programs { ledger_version: "club", ..programs.clone() };
    LocalSet::new().run_until(measure_both(suite, &programs, table)).await
}
