//! Measures actor modules and timers. The nodes run in this process, with real sockets and disks, and are called
//! without HTTP. So the costs that an actor shares with chat are smaller than in the other parts, and the ratios are
//! stricter.

use crate::node::now;
use crate::table::{Bar, FLAT, Table, median};
use crate::{Outcome, Suite};
use actix::{Actor, AsyncContext, Context, Handler, Message};
use futures_util::{StreamExt, TryStreamExt, stream};
use ringwork::chat::{Chat, ChatConfig, ChatItem, Content, MessageId};
use ringwork::core::routing::quorum::Verdict;
use ringwork::modules::ActorFactory;
use ringwork::node::{Node, NodeOptions, Placement};
use ringwork::prelude::*;
use ringwork::runtime::node::{ClusterOptions, DataLocation};
use ringwork::runtime::platform::time::Clock;
use ringwork::runtime::storage::Durability;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::sleep;

const MILLION: u64 = 1_000_000;
const IN_FLIGHT: usize = 64;
const CALLS_IN_A_ROUND: u64 = 20_000;
/// Entries or timers that one call writes while a node is filled.
const AT_A_TIME: u64 = 100;
const TICK: Duration = Duration::from_millis(1);

/// What the actors report.
#[derive(Default)]
struct Seen {
    /// How late each timer was, in milliseconds.
    late_ms: Mutex<Vec<f64>>,
    /// The longest pause of an actor between two ticks during a handoff, in microseconds.
    pause_us: AtomicU64,
}

/// A chat in memory.
struct Log {
    logs: BTreeMap<String, BTreeMap<(CallId, u64), String>>,
    seen: Arc<Seen>,
}

/// Appends the text so many times.
#[derive(Message, Serialize, Deserialize)]
#[rtype("()")]
struct Append(String, u64);

impl Actor for Log {
    type Context = Context<Self>;
}

impl Handler<Call<Append>> for Log {
    type Result = ();

    fn handle(&mut self, call: Call<Append>, _: &mut Context<Self>) {
        let ids = (0..call.message.1).map(|number| (call.id, number));
        ids.clone().for_each(|id| call.changed(&id));
        self.logs.entry(call.key).or_default().extend(ids.map(|id| (id, call.message.0.clone())));
    }
}

impl Log {
    fn tick(&mut self, ctx: &mut Context<Self>) {
        let last = now();
        ctx.run_later(TICK, move |log, ctx| {
            log.seen
                .pause_us
                .fetch_max((now() - last).saturating_sub(TICK).as_micros() as u64, Ordering::Relaxed);
            log.tick(ctx);
        });
    }
}

impl ActorModule for Log {
    const SERVICE: &str = "log";
    const MESSAGES: &[Handles<Self>] = &[Handles::at_all::<Append>("append")];
    type Id = (CallId, u64);
    type Entry = String;

    fn entries(&mut self) -> &mut impl Entries<(CallId, u64), String> {
        &mut self.logs
    }

    fn handoff_starting(&mut self, ctx: &mut Context<Self>) {
        self.tick(ctx);
    }
}

/// A durable module that has only timers.
struct Alarms(BTreeMap<String, ()>, Arc<Seen>);

#[derive(Message, Serialize, Deserialize)]
#[rtype("Result<(), String>")]
enum Alarm {
    Set { count: u64, after_ms: u64 },
    Ring { due_ms: u64 },
}

impl Actor for Alarms {
    type Context = Context<Self>;
}

impl Handler<Call<Alarm>> for Alarms {
    type Result = Result<(), String>;

    fn handle(&mut self, call: Call<Alarm>, _: &mut Context<Self>) -> Result<(), String> {
        match call.message {
            Alarm::Set { count, after_ms } => (0..count).try_for_each(|number| {
                let (delay, ring) =
                    (Duration::from_millis(after_ms), Alarm::Ring { due_ms: call.now_ms + after_ms });
                call.set_timer(&number.to_string(), delay, ring).map_err(|error| error.to_string())
            }),
            Alarm::Ring { due_ms } => {
                let late_ms = Clock::system().wall_ms().saturating_sub(due_ms);
                self.1.late_ms.lock().unwrap_or_else(PoisonError::into_inner).push(late_ms as f64);
                Ok(())
            }
        }
    }
}

impl ActorModule for Alarms {
    const SERVICE: &str = "alarms";
    const MESSAGES: &[Handles<Self>] = &[Handles::at_all::<Alarm>("alarm")];
    const DURABLE: bool = true;
    type Id = ();
    type Entry = ();

    fn entries(&mut self) -> &mut impl Entries<(), ()> {
        &mut self.0
    }
}

/// Starts node `number` of the cluster on `host`.
async fn start(directory: &Path, (host, number): (u8, u8), seen: &Arc<Seen>) -> Outcome<Node> {
    let address = |number| std::net::SocketAddr::from(([127, 77, host, number], 8099));
    let seeds = (number > 1).then(|| address(1).to_string()).into_iter().collect();
    let options = NodeOptions {
        name: format!("n{number}"),
        keep: DataLocation::Directory {
            path: directory.join(format!("actors-{host}-{number}")),
            cache_bytes: 64 << 20,
        },
        cluster: Some(ClusterOptions { listen: address(number), advertise: None, seeds, location: None }),
        durability: Durability::Interval(Duration::from_secs(1)),
        ring_size: ringwork::core::ring::RingSize::DEFAULT,
        ..ringwork::server::trial_options(Placement::Own(1))
    };

    let (of_log, of_alarms) = (seen.clone(), seen.clone());
    let builder = Node::builder(options)
        .service::<Chat>(ChatConfig::default())
        .service::<OfActor<Log>>(ActorFactory::new(move |_| Log {
            logs: BTreeMap::new(),
            seen: of_log.clone(),
        }))
        .service::<OfActor<Alarms>>(ActorFactory::new(move |_| Alarms(BTreeMap::new(), of_alarms.clone())));
    Ok(builder.start().await?)
}

async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) -> Outcome {
    for _ in 0..3000 {
        if holds().await {
            return Ok(());
        }
        sleep(Duration::from_millis(100)).await;
    }
    Err(format!("not within five minutes: {what}").into())
}

/// Commits the joins of all nodes but the first one, and waits until the cluster is settled.
async fn join(nodes: &[Node]) -> Outcome {
    let administration = nodes[0].administration();
    let is_whole =
        async || administration.plan().await.is_ok_and(|plan| plan.changes.len() == nodes.len() - 1);
    until("the joins are committed", async || is_whole().await && administration.commit().await.is_ok())
        .await?;

    let is_settled = |node: &Node| {
        let status = node.administration().cluster_status();
        status.settled
            && status.members.iter().filter(|member| member.status == "valid").count() == nodes.len()
    };
    until("the cluster is settled", async || nodes.iter().all(is_settled)).await
}

async fn stop(nodes: impl IntoIterator<Item = Node>) -> Outcome {
    for node in nodes {
        node.stop(Duration::from_secs(10)).await?;
    }
    Ok(())
}

fn service<V: Vnode>(node: &Node) -> Outcome<Service<V>> {
    Ok(node.service().ok_or("the module is not hosted")?)
}

/// Makes `count` calls, several at a time.
async fn calls(count: u64, in_flight: usize, call: impl AsyncFn(u64) -> Outcome) -> Outcome {
    stream::iter(0..count).map(|number| call(number)).buffer_unordered(in_flight).try_collect().await
}

/// The CPU time of this process's threads.
fn cpu_time() -> Duration {
    let threads = std::fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    let of_thread = |thread: std::fs::DirEntry| {
        std::fs::read_to_string(thread.path().join("schedstat")).ok()?.split(' ').next()?.parse::<u64>().ok()
    };
    Duration::from_nanos(threads.filter_map(of_thread).sum())
}

fn has_thread(name: &str) -> bool {
    let mut threads = std::fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    threads.any(|thread| {
        std::fs::read_to_string(thread.path().join("comm")).is_ok_and(|found| found.trim() == name)
    })
}

fn resident_mb() -> f64 {
    let pages =
        std::fs::read_to_string("/proc/self/statm").ok().and_then(|it| it.split(' ').nth(1)?.parse().ok());
    pages.map_or(0.0, |pages: f64| pages * 4096.0 / 1e6)
}

/// Measures calls, timers and a handoff.
pub fn actors(suite: &Suite, table: &mut Table) -> Outcome {
    let (directory, seen) = (suite.directory.path(), Arc::default());
    actix_rt::System::new().block_on(async {
        let mut nodes = Vec::new();
        for number in 1..=3 {
            nodes.push(start(directory, (2, number), &seen).await?);
        }
        join(&nodes).await?;
        punctuality(&nodes[0], &seen, table).await?;
        call_cost(&nodes[0], suite.rounds, table).await?;
        stop(nodes).await?;

        handoff(directory, table).await
    })
}

async fn call_cost(node: &Node, rounds: u32, table: &mut Table) -> Outcome {
    let (chat, log, text) = (service::<Chat>(node)?, service::<OfActor<Log>>(node)?, "x".repeat(100));
    let send = async |number: u64| {
        let (user, id) = (
            format!("u{}", number % 1000),
            MessageId::from_stamp(node.core().stamp_above(Default::default())),
        );
        let message =
            ChatItem::Message { user: user.clone(), id, content: Content { text: text.clone(), from: None } };
        let verdict = chat.key(user.as_bytes()).merge(message).await?.verdict;
        if verdict == Verdict::Done { Ok(()) } else { Err(format!("a send ends as {verdict:?}").into()) }
    };
    let append =
        async |number: u64| Ok(log.at(format!("u{}", number % 1000)).send(Append(text.clone(), 1)).await?);

    let (mut sends, mut appends) = (Vec::new(), Vec::new());
    let us_since = |before: Duration| (cpu_time() - before).as_secs_f64() * 1e6 / CALLS_IN_A_ROUND as f64;
    for _ in 0..rounds {
        let before = cpu_time();
        calls(CALLS_IN_A_ROUND, IN_FLIGHT, send).await?;
        sends.push(us_since(before));

        let before = cpu_time();
        calls(CALLS_IN_A_ROUND, IN_FLIGHT, append).await?;
        appends.push(us_since(before));
    }

    let ratio =
        median(appends.iter().zip(&sends).map(|(append, send)| append / send).collect()).unwrap_or_default();
    let [append, send] = [appends, sends].map(|costs| median(costs).unwrap_or_default());
    let what = "CPU of a call to an actor in memory over that of a send, three nodes";
    table.row(what, Bar::Most(1.0, 0.8), ratio, "×", format!("{append:.0} and {send:.0} µs, without HTTP"));
    Ok(())
}

async fn punctuality(node: &Node, seen: &Seen, table: &mut Table) -> Outcome {
    const TIMERS: u64 = 5000;
    let alarms = service::<OfActor<Alarms>>(node)?;
    let begun = now();
    let set = async |number: u64| {
        let after_ms = (5000 + 2 * number).saturating_sub((now() - begun).as_millis() as u64);
        Ok(alarms.at(format!("k{number}")).send(Alarm::Set { count: 1, after_ms }).await??)
    };
    calls(TIMERS, IN_FLIGHT, set).await?;

    let late_ms = || seen.late_ms.lock().unwrap_or_else(PoisonError::into_inner);
    until("all timers have run", async || late_ms().len() as u64 >= TIMERS).await?;
    let mut late_ms = late_ms().clone();
    late_ms.sort_by(f64::total_cmp);
    let remark =
        format!("median {} ms; {} runs of {TIMERS} timers", late_ms[late_ms.len() / 2], late_ms.len());
    let what = "p99 of the delay of timers, 500 a second, three nodes";
    table.row(what, Bar::Most(100.0, 20.0), late_ms[late_ms.len() * 99 / 100], "ms", remark);
    Ok(())
}

/// Compares a node that has started with a million waiting timers with one that has a single one.
pub fn waiting_timers(suite: &Suite, table: &mut Table) -> Outcome {
    // Only a new process shows what the timers need, without what setting them has left in the allocator.
    let in_process = |host: u8, timers: u64| -> Outcome<Vec<u8>> {
        let mut node = std::process::Command::new(std::env::current_exe()?);
        node.env(ALONE_VARIABLE, format!("[{host}, {timers}]")).current_dir(suite.directory.path());
        let ended = node.stderr(std::process::Stdio::inherit()).output()?;
        if ended.status.success() { Ok(ended.stdout) } else { Err("a node has failed".into()) }
    };

    let (mut cpu, mut memory) = (Vec::new(), Vec::new());
    for (host, timers) in [(10, 1), (11, MILLION)] {
        in_process(host, timers)?;
        let [cpu_ms, megabytes]: [f64; 2] = serde_json::from_slice(&in_process(host, 0)?)?;
        cpu.push(cpu_ms);
        memory.push(megabytes);
    }

    for (what, unit, figures) in [("idle CPU", "ms a second", cpu), ("resident memory", "MB", memory)] {
        let remark = format!("{:.1} and {:.1} {unit}", figures[1], figures[0]);
        table.row(
            &format!("{what} with a million timers over one"),
            FLAT,
            figures[1] / figures[0],
            "×",
            remark,
        );
    }
    Ok(())
}

/// Set to `[HOST, TIMERS]`, it makes this program a node of its own.
pub const ALONE_VARIABLE: &str = "RINGWORK_BENCH_ALONE";

/// Sets so many timers. With 0 it prints the CPU time and the memory of the idle node instead.
pub fn alone((host, timers): (u8, u64)) -> Outcome {
    const MEASURED: Duration = Duration::from_secs(15);
    actix_rt::System::new().block_on(async {
        let node = start(Path::new("."), (host, 1), &Arc::default()).await?;
        if timers > 0 {
            let alarms = service::<OfActor<Alarms>>(&node)?;
            let message = || Alarm::Set { count: timers.min(AT_A_TIME), after_ms: 86_400_000 };
            // The disk does not always keep up, and setting a timer again does no harm.
            let set = async |number| {
                let at = alarms.at(format!("k{number}"));
                until("timers are set", async || at.send(message()).await == Ok(Ok(()))).await
            };
            calls(timers.div_ceil(AT_A_TIME), 8, set).await?;
            return stop([node]).await;
        }

        // After a start, a thread compares all tables with their checksums once.
        sleep(Duration::from_secs(10)).await;
        until("the tables are checked", async || !has_thread("ringwork-tables")).await?;

        let before = cpu_time();
        sleep(MEASURED).await;
        let cpu_ms = (cpu_time() - before).as_secs_f64() * 1000.0 / MEASURED.as_secs_f64();
        serde_json::to_writer(std::io::stdout(), &[cpu_ms, resident_mb()])?;
        stop([node]).await
    })
}

/// A node with two million entries, counting all replicas, gives half of them to another one.
async fn handoff(directory: &Path, table: &mut Table) -> Outcome {
    let seen = Arc::default();
    let first = start(directory, (3, 1), &seen).await?;
    let (log, text) = (service::<OfActor<Log>>(&first)?, "x".repeat(100));
    let append =
        async |number| Ok(log.at(format!("u{number}")).send(Append(text.clone(), AT_A_TIME)).await?);
    calls((2 * MILLION / 3).div_ceil(AT_A_TIME), 8, append).await?;

    let (nodes, begun) = ([first, start(directory, (3, 2), &seen).await?], now());
    join(&nodes).await?;
    let (pause_ms, remark) =
        (seen.pause_us.load(Ordering::Relaxed) as f64 / 1000.0, (now() - begun).as_secs());
    let what = "longest pause of an actor while a million entries are handed off";
    table.row(what, Bar::Most(20.0, 10.0), pause_ms, "ms", format!("settled after {remark} s"));
    stop(nodes).await
}
