//! The node processes of a local cluster. Each runs in its own process group, so that Ctrl-C reaches only the parent,
//! and stops when its pipe from the parent closes.

use super::{DevNode, LIFELINE_FLAG};
use ringwork_server::command::client::{CliError, explanation};
use std::ffi::OsString;
use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

/// Interval between checks for exited processes.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How much of a log is read, and how many lines are shown, to explain why a node exited.
const LOG_TAIL_BYTES: u64 = 8 * 1024;
const LOG_TAIL_LINES: usize = 12;

/// These settings are specific to one node, so the nodes must not all inherit them.
const UNSHARED_VARIABLES: [&str; 4] = [
    "RINGWORK__CLUSTER__ADVERTISE",
    "RINGWORK__CLUSTER__SEEDS",
    "RINGWORK__NODE__LOCATION",
    "RINGWORK__LOG__FILE",
];

fn start_arguments(node: &DevNode, nodes: &[DevNode], settings: &[String]) -> Vec<OsString> {
    let mut arguments = vec![OsString::from("start")];
    let mut add = |flag: &str, value: OsString| arguments.extend([flag.into(), value]);
    add("--name", node.name.clone().into());
    add("--data-dir", node.directory.clone().into());
    add("--http", node.http.to_string().into());
    add("--cluster", node.cluster.to_string().into());

    // Existing members also need the seed to find each other after all ports have changed.
    if let Some(seed) = nodes.iter().find(|first| first.site == node.site).filter(|first| *first != node) {
        add("--join", seed.cluster.to_string().into());
    }

    let usual = ["log.format=pretty".to_owned(), format!("http.workers={}", workers(nodes.len()))];
    let ports = node.ports.iter().map(|(port, address)| format!("{}={address}", port.setting));
    for setting in usual.into_iter().chain(ports).chain(settings.iter().cloned()) {
        add("--set", setting.into());
    }
    arguments
}

/// The line for a shell that starts the same node again.
pub(super) fn start_command(node: &DevNode, nodes: &[DevNode], settings: &[String]) -> String {
    let inherited = UNSHARED_VARIABLES.into_iter().filter(|variable| std::env::var_os(variable).is_some());
    let without = inherited.flat_map(|variable| ["env", "-u", variable]).map(OsString::from);

    // Name this executable, because it may have its own modules.
    let program = std::env::args_os().next().unwrap_or_else(|| "ringwork".into());
    let words = without.chain([program]).chain(start_arguments(node, nodes, settings));
    Vec::from_iter(words.map(|word| for_shell(&word.to_string_lossy()))).join(" ")
}

pub(super) fn for_shell(word: &str) -> String {
    let is_plain = word.chars().all(|letter| letter.is_ascii_alphanumeric() || "_-./:=,".contains(letter));
    if is_plain && !word.is_empty() { word.to_owned() } else { format!("'{}'", word.replace('\'', "'\\''")) }
}

/// Processes that are killed when this is dropped.
pub(super) struct Children(Vec<Running>);

struct Running {
    node: DevNode,
    child: Child,
    /// Where this run's part of the log begins.
    log_start: u64,
    status: Option<ExitStatus>,
    /// Whether the exit has been reported.
    reported: bool,
}

/// A node that exited unexpectedly.
pub(super) struct Ended {
    pub(super) name: String,
    status: ExitStatus,
    log: PathBuf,
    last_lines: Vec<String>,
}

impl fmt::Display for Ended {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, status, log) = (&self.name, self.status, self.log.display());
        match self.last_lines.as_slice() {
            [] => write!(f, "{name} has ended ({status}) without output; its log is {log}"),
            lines => {
                write!(f, "{name} has ended ({status}); the end of its log {log}:\n  {}", lines.join("\n  "))
            }
        }
    }
}

impl Children {
    /// Starts all nodes. If one fails to start, those already started are killed.
    pub(super) fn start(program: &Path, nodes: &[DevNode], settings: &[String]) -> Result<Self, CliError> {
        let mut children = Self(Vec::new());
        for node in nodes {
            let cannot = |error| {
                CliError::Failed(format!(
                    "{} cannot be started with its log {}: {error}",
                    node.name,
                    node.log.display()
                ))
            };
            let log = OpenOptions::new().create(true).append(true).open(&node.log).map_err(cannot)?;
            let log_start = log.metadata().map_err(cannot)?.len();
            let mut command = Command::new(program);
            command.args(start_arguments(node, nodes, settings)).arg(format!("--{LIFELINE_FLAG}"));
            for variable in UNSHARED_VARIABLES {
                command.env_remove(variable);
            }
            command
                .stdin(Stdio::piped())
                .stdout(log.try_clone().map_err(cannot)?)
                .stderr(log)
                .process_group(0);
            let child = command.spawn().map_err(cannot)?;
            children.0.push(Running { node: node.clone(), child, log_start, status: None, reported: false });
        }
        Ok(children)
    }

    /// Waits for the next unexpected exit that has not been reported yet.
    pub(super) async fn next_end(&mut self) -> Ended {
        loop {
            for running in &mut self.0 {
                if running.has_ended() && !running.reported {
                    running.reported = true;
                    return running.report();
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether all nodes have exited.
    pub(super) fn none_runs(&mut self) -> bool {
        self.0.iter_mut().all(Running::has_ended)
    }

    /// Closes every lifeline.
    pub(super) fn ask_to_stop(&mut self) {
        self.0.iter_mut().for_each(|running| drop(running.child.stdin.take()));
    }

    /// Waits until all nodes have exited.
    pub(super) async fn all_ended(&mut self) {
        while !self.0.iter_mut().all(Running::has_ended) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl Drop for Children {
    fn drop(&mut self) {
        for running in &mut self.0 {
            if !running.has_ended() {
                // Killing is safe: acknowledged writes survive a crash.
                let _ = running.child.kill();
                let _ = running.child.wait();
            }
        }
    }
}

impl Running {
    fn has_ended(&mut self) -> bool {
        if self.status.is_none() {
            // An error means that the process is no longer our child.
            self.status = self.child.try_wait().unwrap_or_else(|_| Some(ExitStatus::default()));
        }
        self.status.is_some()
    }

    fn report(&self) -> Ended {
        Ended {
            name: self.node.name.clone(),
            status: self.status.unwrap_or_default(),
            log: self.node.log.clone(),
            last_lines: last_lines(&self.node.log, self.log_start),
        }
    }
}

/// HTTP threads per node when `nodes` nodes share this machine's cores.
fn workers(nodes: usize) -> usize {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    (cores / nodes.max(1)).max(1)
}

/// The last lines that this run logged. Empty if the log is unreadable; the error still gives the log's path.
fn last_lines(log: &Path, start: u64) -> Vec<String> {
    let read = || {
        let mut file = File::open(log)?;
        let end = file.metadata()?.len();
        file.seek(SeekFrom::Start(start.max(end.saturating_sub(LOG_TAIL_BYTES))))?;
        let mut bytes = Vec::new();
        file.take(LOG_TAIL_BYTES).read_to_end(&mut bytes)?;
        Ok::<_, std::io::Error>(bytes)
    };
    let bytes = read().unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let lines: Vec<&str> = text.lines().filter(|line| !line.trim().is_empty()).collect();
    lines.iter().skip(lines.len().saturating_sub(LOG_TAIL_LINES)).map(|line| explanation(line)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    #[test]
    fn last_lines_returns_the_tail_of_the_current_run() {
        let mut log = tempfile::NamedTempFile::new().unwrap();
        writeln!(log, "an earlier run").unwrap();
        let start = log.as_file().metadata().unwrap().len();
        assert_eq!(last_lines(log.path(), start), [""; 0]);
        writeln!(log, "one\n\ntwo\u{1b}[2J").unwrap();
        assert_eq!(last_lines(log.path(), start), ["one", "two\\u{1b}[2J"]);
        (0..10_000).for_each(|i| writeln!(log, "line {i}").unwrap());
        let lines = last_lines(log.path(), start);
        assert_eq!((lines.len(), lines.last().unwrap().as_str()), (LOG_TAIL_LINES, "line 9999"));
        assert_eq!(last_lines(Path::new("/nowhere"), 0), [""; 0]);
    }
}
