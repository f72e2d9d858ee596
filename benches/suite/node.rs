//! The measured processes: nodes, clusters and the echo server. This file assigns their addresses, starts and stops
//! them, and reads their resource use from `/proc`. It does not generate load.

use crate::Outcome;
use ringwork_test_support::client;
use ringwork_test_support::settled::is_settled;
use ringwork_test_support::wait::waited_for_at;
use serde_json::Value;
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// The programs to measure, and a probe of the machine's speed.
#[derive(Clone)]
pub struct Programs {
    /// The node, and the load generator.
    pub ringwork: PathBuf,
    /// Whether that program has the settings of kv.
    pub has_kv: bool,
    /// Chooses the modules of the program of tests/entities.
    pub ledger_version: &'static str,
    /// The echo server, which serves as the reference.
    pub echo: PathBuf,
    /// The bench of one transfer.
    pub transfer: PathBuf,
    /// The bench of a node's index.
    pub beside_tantivy: PathBuf,
}

/// Timeout for a node to become ready, a cluster to settle, or handoff to finish.
const EVENTUALLY: Duration = Duration::from_secs(120);
/// Loopback addresses 127.0.77.1, …, which no outgoing connection uses as its source address.
const NETWORK: [u8; 3] = [127, 0, 77];
const HTTP_PORT: u16 = 8098;
const CLUSTER_PORT: u16 = 8099;
/// The port of Riak's protocol buffers.
pub const PROTOBUF_PORT: u16 = CLUSTER_PORT + 7;
const ECHO_HOST: u8 = 200;
const FIRST_HOST: u8 = 1;

/// An address that only this suite uses.
pub fn address(host: u8, port: u16) -> SocketAddr {
    let [a, b, c] = NETWORK;
    SocketAddr::from((Ipv4Addr::new(a, b, c, host), port))
}

/// Sleeps while the measured processes keep running.
#[allow(clippy::disallowed_methods)] // nobody else uses this thread
pub fn pause(time: Duration) {
    std::thread::sleep(time);
}

/// The time since an arbitrary fixed moment.
pub fn now() -> Duration {
    thread_local! {
        static CLOCK: ringwork::runtime::platform::time::Clock = ringwork::runtime::platform::time::Clock::system();
    }
    CLOCK.with(|clock| clock.moment())
}

/// CPU time of the calling thread, to the nanosecond.
pub fn thread_cpu() -> Duration {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    Duration::from_nanos(text.split(' ').next().and_then(|text| text.parse().ok()).unwrap_or_default())
}

/// Polls until the condition holds, and returns the time waited.
pub fn until(what: &str, every: Duration, condition: impl FnMut() -> bool) -> Outcome<Duration> {
    let waited = waited_for_at(every, EVENTUALLY, condition);
    Ok(waited.map_err(|_| format!("after {} s it is not so that {what}", EVENTUALLY.as_secs()))?)
}

/// Sends a request on a new connection and returns the status and body.
pub fn ask(at: SocketAddr, method: &str, path: &str) -> Outcome<(u16, String)> {
    let answer = client::ask(at, method, path, &[], "")
        .ok_or_else(|| format!("{at} does not answer {method} {path}"))?;
    Ok((answer.status, answer.body))
}

/// A node or echo server process. It is killed when dropped.
pub struct Process {
    child: Child,
    /// The HTTP address.
    pub http: SocketAddr,
    /// `None` if it is open to all.
    pub login: Option<crate::login::Login>,
}

impl Process {
    /// Starts the echo server and waits until it is ready.
    pub fn echo(programs: &Programs) -> Outcome<Self> {
        let http = address(ECHO_HOST, HTTP_PORT);
        let mut command = Command::new(&programs.echo);
        let child = command.args(["--address", &http.to_string()]).stdout(Stdio::null()).spawn()?;
        let mut echo = Self { child, http, login: None };
        until("the echo answers", Duration::from_millis(5), || ask(http, "GET", "/admin/status").is_ok())?;
        // An echo server left over from an earlier run would also respond.
        let pid = serde_json::json!(echo.child.id());
        if echo.child.try_wait()?.is_some() || echo.get("/admin/status")?["pid"] != pid {
            return Err(
                format!("another process than the echo that was started answers at {http}; end it").into()
            );
        }
        Ok(echo)
    }

    /// Starts a server of another system, which will listen at `address`.
    pub fn other(mut command: Command, address: SocketAddr) -> Outcome<Self> {
        let child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let child =
            child.map_err(|error| format!("cannot start {}: {error}", command.get_program().display()))?;
        Ok(Self { child, http: address, login: None })
    }

    /// The base URL.
    pub fn url(&self) -> String {
        format!("http://{}", self.http)
    }

    /// The CPU time of all live threads, as counted by the kernel's scheduler in nanoseconds.
    pub fn cpu_time(&self) -> Duration {
        Duration::from_nanos(self.scheduled(0))
    }

    /// How often a live thread has got a processor.
    pub fn wake_ups(&self) -> u64 {
        self.scheduled(2)
    }

    /// The sum of one of the scheduler's counters over all threads, and over the children that PostgreSQL has instead.
    fn scheduled(&self, field: usize) -> u64 {
        let own = self.child.id().to_string();
        let is_ours = |process: &std::fs::DirEntry| {
            let status = std::fs::read_to_string(process.path().join("stat")).unwrap_or_default();
            let parent = status.rsplit(')').next().and_then(|rest| rest.split_whitespace().nth(1));
            process.file_name() == *own || parent == Some(&own)
        };
        let processes = std::fs::read_dir("/proc").into_iter().flatten().flatten().filter(is_ours);
        let tasks = processes.flat_map(|process| std::fs::read_dir(process.path().join("task")));
        let of_task = |task: std::fs::DirEntry| {
            let text = std::fs::read_to_string(task.path().join("schedstat")).unwrap_or_default();
            text.split_whitespace().nth(field).and_then(|text| text.parse::<u64>().ok()).unwrap_or_default()
        };
        tasks.flatten().flatten().map(of_task).sum()
    }

    /// The process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// What the process has had written to disk.
    pub fn written_bytes(&self) -> Outcome<u64> {
        let text = std::fs::read_to_string(format!("/proc/{}/io", self.id()))?;
        Ok(text.lines().find_map(|line| line.strip_prefix("write_bytes: ")).unwrap_or_default().parse()?)
    }

    /// Resident memory, in MB.
    pub fn resident_mb(&self) -> f64 {
        let text = std::fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap_or_default();
        let line = text.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap_or_default();
        line.trim().trim_end_matches(" kB").trim().parse::<f64>().unwrap_or_default() / 1000.0
    }

    /// Whether the node is ready for requests.
    pub fn is_ready(&self) -> bool {
        ask(self.http, "GET", "/health/ready").is_ok_and(|(status, _)| status == 200)
    }

    /// Fetches `path` and parses the response as JSON.
    pub fn get(&self, path: &str) -> Outcome<Value> {
        let (status, body) = ask(self.http, "GET", path)?;
        if status != 200 {
            return Err(format!("{path} of {} answers {status}: {body}", self.http).into());
        }
        Ok(serde_json::from_str(&body)?)
    }

    /// Lets the process stand still for this time.
    pub fn suspend(&self, time: Duration) -> std::io::Result<()> {
        let signal = |name| {
            let status =
                Command::new("sh").args(["-c", &format!("kill -{name} {}", self.child.id())]).status()?;
            if status.success() { Ok(()) } else { Err(std::io::Error::other("no signal was sent")) }
        };
        signal("STOP")?;
        pause(time);
        signal("CONT")
    }

    /// Kills the process with SIGKILL.
    pub fn kill(mut self) -> Outcome {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }

    /// Stops the node cleanly by closing its standard input.
    pub fn stop(mut self) -> Outcome {
        drop(self.child.stdin.take());
        self.child.wait()?;
        Ok(())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Nodes n1, n2, … with their data below one directory.
pub struct Cluster<'a> {
    programs: &'a Programs,
    directory: PathBuf,
    settings: Vec<String>,
    /// The last byte of the first node's address.
    first_host: u8,
    /// `None` for a node that is not running.
    pub nodes: Vec<Option<Process>>,
}

impl<'a> Cluster<'a> {
    /// Starts one node on `host` and waits until it is ready. The directory may already contain its data.
    pub fn alone_at(host: u8, programs: &'a Programs, directory: &Path, settings: &[&str]) -> Outcome<Self> {
        let cluster = Self::apart(host, programs, directory, 1, settings)?;
        cluster.wait_ready(0)?;
        Ok(cluster)
    }

    /// Starts `count` nodes, with the first as the seed of the others. Does not commit the joins.
    fn apart(
        first_host: u8,
        programs: &'a Programs,
        directory: &Path,
        count: usize,
        settings: &[&str],
    ) -> Outcome<Self> {
        std::fs::create_dir_all(directory)?;
        let settings = settings.iter().map(|setting| (*setting).to_owned()).collect();
        let directory = directory.to_owned();
        let mut cluster = Self { programs, directory, settings, first_host, nodes: Vec::new() };
        for number in 0..count {
            let node = cluster.spawn(number)?;
            cluster.nodes.push(Some(node));
        }
        Ok(cluster)
    }

    /// Starts a cluster and waits until it is settled. Also returns the time from the commit until then.
    pub fn start(
        programs: &'a Programs,
        directory: &Path,
        count: usize,
        settings: &[&str],
    ) -> Outcome<(Self, Duration)> {
        Self::start_at(FIRST_HOST, programs, directory, count, settings)
    }

    /// Like [`Self::start`], with addresses from `first_host` on, so that several clusters can run at once.
    pub fn start_at(
        first_host: u8,
        programs: &'a Programs,
        directory: &Path,
        count: usize,
        settings: &[&str],
    ) -> Outcome<(Self, Duration)> {
        let cluster = Self::apart(first_host, programs, directory, count, settings)?;
        cluster.wait_ready(0)?;
        let staged = || {
            let members = cluster.node(0)?.get("/admin/members")?;
            Ok::<_, Box<dyn std::error::Error>>(members["staged"].as_array().map_or(0, Vec::len))
        };
        until("all joins are staged", Duration::from_millis(50), || staged().is_ok_and(|n| n + 1 == count))?;
        // Joins staged at the seed may reach the claimant a moment later. Any node can be claimant, depending on its
        // id.
        until("the joins are committed", Duration::from_millis(50), || {
            let first = address(first_host, HTTP_PORT);
            let planned = ask(first, "POST", "/admin/cluster/plan").is_ok_and(|(status, body)| {
                let plan: Value = serde_json::from_str(&body).unwrap_or_default();
                status == 200 && plan["changes"].as_array().map_or(0, Vec::len) + 1 == count
            });
            count == 1
                || planned
                    && ask(first, "POST", "/admin/cluster/commit").is_ok_and(|(status, _)| status == 200)
        })?;
        let took = until("the cluster is settled", Duration::from_millis(10), || {
            let views: Outcome<Vec<Value>> =
                cluster.running().map(|node| node.get("/admin/members")).collect();
            views.is_ok_and(|views| is_settled(&views))
        })?;
        for number in 0..count {
            cluster.wait_ready(number)?;
        }
        Ok((cluster, took))
    }

    fn name(&self, number: usize) -> String {
        format!("n{}", self.first_host + number as u8)
    }

    /// The data directory of a node.
    pub fn data_directory(&self, number: usize) -> PathBuf {
        self.directory.join(self.name(number))
    }

    /// Starts a node's process without waiting for it.
    pub fn spawn(&self, number: usize) -> Outcome<Process> {
        let host = self.first_host + number as u8;
        let (http, peers) = (address(host, HTTP_PORT), address(host, CLUSTER_PORT));
        let name = self.name(number);
        let log =
            File::options().create(true).append(true).open(self.directory.join(format!("{name}.log")))?;
        let mut command = Command::new(&self.programs.ringwork);
        command.args(["start", "--until-stdin-closes", "--name", &name, "--data-dir"]);
        command.arg(self.data_directory(number)).env("LEDGER_VERSION", self.programs.ledger_version);
        command.args(["--http", &http.to_string(), "--cluster", &peers.to_string()]);
        if self.programs.has_kv {
            command.args(["--set", &format!("kv.pb_address={}", address(host, PROTOBUF_PORT))]);
        }
        if number > 0 {
            command.args(["--join", &address(self.first_host, CLUSTER_PORT).to_string()]);
        }
        for setting in &self.settings {
            command.args(["--set", setting]);
        }
        let child = command.stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log).spawn()?;
        Ok(Process { child, http, login: None })
    }

    /// The node with this number, or an error if it is not running.
    pub fn node(&self, number: usize) -> Outcome<&Process> {
        let node = self.nodes.get(number).and_then(Option::as_ref);
        node.ok_or_else(|| format!("n{} does not run", number + 1).into())
    }

    /// The running nodes.
    pub fn running(&self) -> impl Iterator<Item = &Process> {
        self.nodes.iter().flatten()
    }

    fn wait_ready(&self, number: usize) -> Outcome<Duration> {
        let node = self.node(number)?;
        until("a node serves", Duration::from_millis(5), || node.is_ready())
    }

    /// Reads the first `users` users and keys from all replicas. The first request to a vnode opens it and, on a new
    /// ring, creates its keyspace. That disk time must not count as request cost.
    pub fn open(&self, users: u64) -> Outcome {
        let first = self.node(0)?;
        for user in 0..users {
            for path in ["/chat/users/bench-{}/messages?r=3&limit=1", "/buckets/bench/keys/bench-{}?r=3"] {
                let path = path.replace("{}", &format!("{user:07}"));
                let (status, body) = ask(first.http, "GET", &format!("{path}&timeout=60000"))?;
                if ![200, 404].contains(&status) {
                    return Err(format!("{path} is answered with {status}: {body}").into());
                }
            }
        }
        Ok(())
    }

    /// The URLs of the running nodes.
    pub fn urls(&self) -> Vec<String> {
        self.running().map(Process::url).collect()
    }

    /// Stops all nodes cleanly.
    pub fn stop(mut self) -> Outcome {
        self.nodes.drain(..).flatten().try_for_each(Process::stop)
    }
}
