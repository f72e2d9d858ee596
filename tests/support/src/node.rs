//! Runs a node as a child process and sends HTTP requests to it.

use crate::address::own_address;
use crate::client::{Answer, ask};
use crate::wait::{PATIENCE, wait_until, waited_for, waited_for_within};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// The path of the program under test. Cargo puts it beside `deps`, the directory of the running test.
pub fn program_path() -> PathBuf {
    let beside_tests = || std::env::current_exe().unwrap().parent().unwrap().with_file_name("ringwork");
    std::env::var_os("CARGO_BIN_EXE_ringwork").map_or_else(beside_tests, PathBuf::from)
}

/// The program under test, without inherited environment variables that could change its settings.
pub fn program() -> Command {
    command_of(&program_path())
}

fn command_of(program: &Path) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("RINGWORK") {
            command.env_remove(name);
        }
    }
    command
}

/// A running node. Dropping it kills the process.
pub struct RunningNode {
    child: Child,
    pub address: SocketAddr,
    log: PathBuf,
}

/// How a node is started.
#[derive(Clone, Debug)]
pub struct Launch {
    program: PathBuf,
    data: PathBuf,
    /// Separates the logs of launches that share a data directory.
    serial: u32,
    pub http: SocketAddr,
    /// The cluster address. Defaults to any free port, because several nodes run on one machine.
    pub cluster: SocketAddr,
    name: Option<String>,
    seeds: Vec<SocketAddr>,
    settings: Vec<String>,
    namespace: Option<String>,
    open_files: Option<u32>,
    flag: Option<&'static str>,
    dropped: Vec<&'static str>,
    variables: Vec<(&'static str, &'static str)>,
}

impl Launch {
    /// Uses `data` as the data directory, and port 0.
    pub fn new(data: &Path) -> Self {
        static SERIALS: AtomicU32 = AtomicU32::new(0);
        Self {
            program: program_path(),
            data: data.to_owned(),
            serial: SERIALS.fetch_add(1, Ordering::Relaxed),
            http: SocketAddr::from(([127, 0, 0, 1], 0)),
            cluster: SocketAddr::from(([127, 0, 0, 1], 0)),
            name: None,
            seeds: Vec::new(),
            settings: Vec::new(),
            namespace: None,
            open_files: None,
            flag: None,
            dropped: Vec::new(),
            variables: Vec::new(),
        }
    }

    pub fn at(self, http: SocketAddr, cluster: SocketAddr) -> Self {
        Self { http, cluster, ..self }
    }

    /// Runs `program` instead of the program under test.
    pub fn by(self, program: &Path) -> Self {
        Self { program: program.to_owned(), ..self }
    }

    pub fn named(self, name: &str) -> Self {
        Self { name: Some(name.to_owned()), ..self }
    }

    pub fn join(mut self, seed: SocketAddr) -> Self {
        self.seeds.push(seed);
        self
    }

    pub fn set(mut self, settings: &[&str]) -> Self {
        self.settings.extend(settings.iter().map(ToString::to_string));
        self
    }

    /// Passes `--rebuild`, which replaces a lost store with an empty one.
    pub fn rebuilding(self) -> Self {
        self.flag("--rebuild")
    }

    /// Passes one more flag.
    pub fn flag(self, flag: &'static str) -> Self {
        Self { flag: Some(flag), ..self }
    }

    /// Passes `--drop-module` for each of these.
    pub fn dropping(self, modules: &[&'static str]) -> Self {
        Self { dropped: modules.to_vec(), ..self }
    }

    /// Sets an environment variable.
    pub fn variable(mut self, name: &'static str, value: &'static str) -> Self {
        self.variables.push((name, value));
        self
    }

    /// Uses another data directory.
    pub fn over(self, data: &Path) -> Self {
        Self { data: data.to_owned(), ..self }
    }

    /// The data directory.
    pub fn data(&self) -> &Path {
        &self.data
    }

    /// Runs the node in the given network namespace.
    pub fn inside(self, namespace: &str) -> Self {
        Self { namespace: Some(namespace.to_owned()), ..self }
    }

    /// Limits the node to `count` open files.
    pub fn with_open_files(self, count: u32) -> Self {
        Self { open_files: Some(count), ..self }
    }

    fn command(&self, http: SocketAddr) -> Command {
        let mut command = command_of(&self.program);
        if let Some(namespace) = &self.namespace {
            let program = command.get_program().to_owned();
            command = Command::new("ip");
            command.args(["netns", "exec", namespace]).arg(program);
        }
        if let Some(count) = self.open_files {
            let program = command.get_program().to_owned();
            command = Command::new("sh");
            command.args(["-c", &format!(r#"ulimit -n {count} && exec "$0" "$@""#)]).arg(program);
        }
        command.envs(self.variables.iter().copied());
        command.arg("start");
        if let Some(name) = &self.name {
            command.args(["--name", name]);
        }
        command.arg("--data-dir").arg(&self.data).args(["--http", &http.to_string()]);
        command.args(["--cluster", &self.cluster.to_string()]);
        for seed in &self.seeds {
            command.args(["--join", &seed.to_string()]);
        }
        command.args(self.flag);
        command.args(self.dropped.iter().flat_map(|module| ["--drop-module", module]));
        for setting in &self.settings {
            command.args(["--set", setting]);
        }
        command
    }

    /// Starts the node without waiting for it. Its output is appended to its log file.
    pub fn spawn(&self) -> RunningNode {
        self.spawn_with(self.open_log())
    }

    /// As [`Self::spawn`], with another standard error.
    pub fn spawn_with(&self, errors: impl Into<Stdio>) -> RunningNode {
        // The caller needs the address before the node can report it.
        let http = if self.http.port() == 0 { own_address() } else { self.http };
        self.spawn_at(http, errors)
    }

    fn spawn_at(&self, http: SocketAddr, errors: impl Into<Stdio>) -> RunningNode {
        let child =
            self.command(http).stderr(errors).stdin(Stdio::null()).stdout(Stdio::null()).spawn().unwrap();
        RunningNode { child, address: http, log: self.log() }
    }

    pub fn log(&self) -> PathBuf {
        self.data.with_extension(format!("{}.log", self.serial))
    }

    fn open_log(&self) -> std::fs::File {
        std::fs::File::options().create(true).append(true).open(self.log()).unwrap()
    }

    /// Starts the node and waits until it is ready. Returns its exit code and log if it exits instead.
    /// A node on port 0 must log to standard error at level `info`, where it reports its address.
    pub fn attempt(&self) -> Result<RunningNode, (Option<i32>, String)> {
        let earlier_runs = std::fs::read_to_string(self.log()).unwrap_or_default();
        let mut node = self.spawn_at(self.http, self.open_log());

        if self.http.port() == 0 {
            let reported = |node: &RunningNode| reported_address(node.log().get(earlier_runs.len()..)?);
            if let Some(code) = node.wait_until_or_exit(|node| reported(node).is_some()) {
                return Err((code, node.log()));
            }
            node.address = reported(&node).unwrap();
        }

        match node.wait_until_answers("/health/ready") {
            Some(code) => Err((code, node.log())),
            None => Ok(node),
        }
    }
}

impl RunningNode {
    /// Starts a node over `data` with `--set` for each of `settings`, and waits until it serves.
    pub fn start(data: &Path, settings: &[&str]) -> Self {
        match Launch::new(data).set(settings).attempt() {
            Ok(node) => node,
            Err((code, said)) => panic!("no start: {code:?}\n{said}"),
        }
    }

    /// Waits until `path` returns 200. Returns the exit code if the node exits first.
    pub fn wait_until_answers(&mut self, path: &str) -> Option<Option<i32>> {
        self.wait_until_or_exit(|node| {
            ask(node.address, "GET", path, &[], "").is_some_and(|answer| answer.status == 200)
        })
    }

    fn wait_until_or_exit(&mut self, holds: impl Fn(&Self) -> bool) -> Option<Option<i32>> {
        let mut exit = None;
        let waited = waited_for(|| {
            exit = self.child.try_wait().unwrap();
            exit.is_some() || holds(self)
        });
        assert!(waited.is_ok(), "neither up nor down: {}", self.log());
        exit.map(|status| status.code())
    }

    /// Starts a node that is expected to fail. Returns its exit code and log.
    pub fn refused(data: &Path, settings: &[&str]) -> (Option<i32>, String) {
        match Launch::new(data).set(settings).attempt() {
            Ok(node) => panic!("a node that must not start has started: {}", node.log()),
            Err(end) => end,
        }
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// The current resident set size.
    pub fn resident_mib(&self) -> u64 {
        self.memory_mib("VmRSS:")
    }

    /// The peak resident set size.
    pub fn most_resident_mib(&self) -> u64 {
        self.memory_mib("VmHWM:")
    }

    /// Resets the peak resident set size.
    pub fn forget_most_resident(&self) {
        std::fs::write(format!("/proc/{}/clear_refs", self.child.id()), "5").unwrap();
    }

    fn memory_mib(&self, field: &str) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix(field)).unwrap_or("0 kB");
        let kib: u64 = line.trim().trim_end_matches(" kB").parse().unwrap();
        kib / 1024
    }

    /// kill -9.
    pub fn kill(mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Sends a signal by name.
    pub fn signal(&self, name: &str) {
        let signal: Signal = format!("SIG{name}").parse().unwrap();
        kill(Pid::from_raw(self.child.id().try_into().unwrap()), signal).unwrap();

        // On a busy machine, threads go on until the one that takes the signal gets its turn.
        if name == "STOP" && cfg!(target_os = "linux") {
            wait_until("all threads have stopped", || self.is_stopped());
        }
    }

    fn is_stopped(&self) -> bool {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.child.id())).unwrap();
        threads.flatten().all(|thread| {
            // A thread that has just ended has no status.
            let status = std::fs::read_to_string(thread.path().join("status")).unwrap_or_default();
            status.is_empty() || status.contains("State:\tT")
        })
    }

    /// Waits for the process to exit.
    pub fn wait(&mut self) -> Option<ExitStatus> {
        self.wait_within(PATIENCE)
    }

    /// Waits for the process to exit, with the given timeout.
    pub fn wait_within(&mut self, patience: Duration) -> Option<ExitStatus> {
        waited_for_within(patience, || self.child.try_wait().unwrap().is_some()).ok()?;
        self.child.try_wait().unwrap()
    }

    /// Stops the node gracefully.
    pub fn stop(mut self) {
        self.signal("TERM");
        let status = self.wait().expect("the node does not stop");
        assert_eq!(status.code(), Some(0), "{}", self.log());
    }

    pub fn ask(&self, method: &str, path: &str, body: &str) -> Answer {
        ask(self.address, method, path, &[], body).expect("the node does not answer")
    }

    /// Reads all pages of a user's messages as (id, text).
    pub fn log_of(&self, user: &str) -> Vec<(String, String)> {
        let (mut all, mut after) = (Vec::new(), String::new());
        loop {
            let answer = self.ask("GET", &format!("/chat/users/{user}/messages?limit=1000{after}"), "");
            assert_eq!(answer.status, 200, "{}", answer.body);
            let page = answer.json();
            for message in page["messages"].as_array().unwrap() {
                all.push((text(&message["id"]), text(&message["text"])));
            }
            match page["next"].as_str() {
                Some(next) => after = format!("&after={next}"),
                None => return all,
            }
        }
    }

    /// Runs a client command against this node.
    pub fn run(&self, arguments: &[&str]) -> Output {
        program().args(arguments).args(["--node", &self.url()]).output().unwrap()
    }
}

impl Drop for RunningNode {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The address in the log line "ready at", once it is written in full.
fn reported_address(log: &str) -> Option<SocketAddr> {
    let (_, rest) = log.split_once("ready at http")?.1.split_once("://")?;
    let (address, _) = rest.split_once(['"', ' ', '\n'])?;
    address.parse().ok()
}

pub fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}
