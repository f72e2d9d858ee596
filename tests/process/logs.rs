//! When its log output fails or blocks, a node still serves, stops on request, and later reports the dropped lines.

use ringwork_test_support::client::ask;
use ringwork_test_support::node::{Launch, RunningNode, program};
use ringwork_test_support::wait::{PATIENCE, wait_until};
use std::fs::{self, File};
use std::io::{PipeReader, Read};
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

/// Far less than the time until a forced exit, but more than the two seconds allowed for writing the last log lines.
const END_WITHIN: Duration = Duration::from_secs(30);

fn ready(node: &mut RunningNode) {
    assert_eq!(node.wait_until_answers("/health/ready"), None, "the node has ended");
}

fn serves(node: &RunningNode) {
    let sent = node.ask("POST", "/chat/users/ann/messages", r#"{"text": "hello"}"#);
    assert_eq!(sent.status, 201, "{}", sent.body);
}

fn stops_gracefully(node: &mut RunningNode) {
    node.signal("TERM");
    assert_eq!(node.wait_within(END_WITHIN).and_then(|status| status.code()), Some(0));
}

/// Requests a long unknown path often enough to log half a megabyte at level `debug`.
fn log_much(node: &RunningNode) {
    let path = format!("/nothing/{}", "x".repeat(30_000));
    (0..17).for_each(|_| drop(ask(node.address, "GET", &path, &[], "")));
}

fn dropped(node: &RunningNode) -> u64 {
    let metrics = node.ask("GET", "/metrics", "").body;
    let value = metrics.lines().find_map(|line| line.strip_prefix("ringwork_log_lines_dropped_total "));
    value.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("{metrics}"))
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

#[test]
fn a_node_goes_on_when_its_log_is_closed_or_its_disk_is_full() {
    for log in ["closed", "full"] {
        let directory = tempfile::tempdir().unwrap();
        let launch = Launch::new(&directory.path().join("data")).set(&["log.level=debug"]);
        let mut node = if log == "full" {
            launch.spawn_with(File::options().write(true).open("/dev/full").unwrap())
        } else {
            // The read end is closed before the first line is written.
            launch.spawn_with(std::io::pipe().unwrap().1)
        };
        ready(&mut node);
        serves(&node);
        wait_until("lines are missing and counted", || dropped(&node) > 2);
        stops_gracefully(&mut node);
    }
}

/// Reads from the pipe until `words` appears.
fn read_until(pipe: &mut PipeReader, words: &str) {
    let (mut text, mut buffer) = (String::new(), [0; 65_536]);
    let begun = Instant::now();
    while !text.contains(words) {
        assert!(begun.elapsed() < PATIENCE, "no {words:?} in: {text:.1000}");
        let count = pipe.read(&mut buffer).unwrap();
        assert!(count > 0, "no {words:?}, and the log has ended");
        text.push_str(&String::from_utf8_lossy(&buffer[..count]));
    }
}

#[test]
fn a_node_serves_and_stops_while_its_log_reader_is_stalled() {
    let directory = tempfile::tempdir().unwrap();
    let (mut reader, writer) = std::io::pipe().unwrap();
    let mut node = Launch::new(&directory.path().join("data")).set(&["log.level=debug"]).spawn_with(writer);
    ready(&mut node);
    wait_until("more is logged than can wait", || {
        log_much(&node);
        dropped(&node) > 0
    });
    serves(&node);
    read_until(&mut reader, "dropped here: more was logged than could be written");
    log_much(&node);
    serves(&node);
    stops_gracefully(&mut node);
    drop(reader);
}

#[test]
fn a_log_file_is_rotated_when_full_and_recreated_when_removed() {
    let directory = tempfile::tempdir().unwrap();
    // A common location: inside the data directory, which does not exist yet.
    let data = directory.path().join("data");
    let file = data.join("log/n1.log");
    let settings = [
        &format!("log.file={}", file.display()),
        "log.level=debug",
        "log.file_bytes_max=64KiB",
        "log.old_files_max=2",
    ];
    let launch = Launch::new(&data).set(&settings);
    let mut node = launch.spawn();
    ready(&mut node);
    wait_until("the start is logged", || read(&file).contains("ready at "));
    assert_eq!(node.log(), "", "standard error has nothing of it");

    log_much(&node);
    let old = |number: u32| data.join(format!("log/n1.log.{number}"));
    wait_until("two older files are there", || old(2).exists());
    wait_until("no file is longer than allowed", || {
        [file.clone(), old(1), old(2)]
            .iter()
            .all(|file| file.metadata().is_ok_and(|file| file.len() <= 65_536))
    });
    assert!(!old(3).exists());

    // Rename the file and then signal, as logrotate does. The new file must appear even if nothing is logged.
    let moved = directory.path().join("moved");
    // Retry, because the node may have just rotated the file.
    wait_until("the file is moved away", || fs::rename(&file, &moved).is_ok());
    node.signal("HUP");
    wait_until("a new file is begun", || file.exists());
    wait_until("the file is removed", || fs::remove_file(&file).is_ok());
    serves(&node);
    wait_until("a removed file is begun anew", || read(&file).contains("/chat/users/ann/messages"));
    stops_gracefully(&mut node);
    // Other threads may log after the "stopped" line, and the file may be rotated at that moment.
    let logged = read(&old(1)) + &read(&file);
    let last = r#""message":"stopped","target":"ringwork::start"}"#;
    assert!(logged.lines().any(|line| line.ends_with(last)), "{logged}");

    // A startup error goes to both standard error and the log file.
    let mut refused = launch.set(&["cluster.ring_size=128"]).spawn();
    assert_eq!(refused.wait().and_then(|status| status.code()), Some(1));
    for said in [refused.log(), read(&file)] {
        assert!(said.contains("born with 60 partitions"), "{said}");
    }
}

#[test]
fn a_log_file_that_cannot_be_written_stops_the_start_and_is_named() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    for file in [directory.path(), Path::new("/dev/null"), Path::new("/proc/none/n.log")] {
        let (code, said) = RunningNode::refused(&data, &[&format!("log.file={}", file.display())]);
        assert_eq!(code, Some(1), "{said}");
        let words = format!("error: log.file: {} cannot be written: ", file.display());
        assert!(said.starts_with(&words), "{said}");
        assert!(!data.exists(), "it touches no data");
    }
}

#[test]
fn log_signals_do_not_stop_a_node() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = RunningNode::start(&directory.path().join("data"), &[]);
    for signal in ["HUP", "USR1", "USR2"] {
        node.signal(signal);
        serves(&node);
    }
    stops_gracefully(&mut node);
}

/// A stalled log reader does not prevent a node from exiting after a failed start.
#[test]
fn a_failed_start_exits_even_if_stderr_is_blocked() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    RunningNode::start(&data, &[]).stop();
    let (reader, mut writer) = std::io::pipe().unwrap();
    // Standard error is full before the node begins.
    let room = Stdio::from(writer.try_clone().unwrap());
    let filler =
        std::thread::spawn(move || drop(std::io::Write::write_all(&mut writer, &vec![b'x'; 4 << 20])));
    let mut node = Launch::new(&data).set(&["cluster.ring_size=128"]).spawn_with(room);
    assert_eq!(node.wait_within(END_WITHIN).and_then(|status| status.code()), Some(1));
    drop(reader);
    filler.join().unwrap();
}

#[test]
fn commands_do_not_panic_when_their_output_is_closed() {
    let directory = tempfile::tempdir().unwrap();
    let node = RunningNode::start(&directory.path().join("data"), &[]);
    let url = node.url();
    for (words, code) in [
        (&["--help"][..], 0),
        (&["--version"], 0),
        (&["start", "--help"], 0),
        (&["config", "reference"], 0),
        (&["config", "show"], 0),
        (&["status", "--node", &url], 0),
        (&["cluster", "status", "--node", &url], 0),
        (&["ring", "preflist", "chat", "ann", "--node", &url], 0),
        (&["chat", "get", "nobody", "--node", &url], 0),
        (&["no-such-command"], 2),
        (&["config", "check", "--set", "log.level=[[["], 1),
        (&["chat", "get", "ann", "--node", "http://127.0.0.1:1"], 1),
    ] {
        // Close stdout first and check stderr for a panic message. Then close both.
        let output = program().args(words).stdout(std::io::pipe().unwrap().1).output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(code), "{words:?}: {said}");
        assert!(!said.contains("panicked"), "{words:?}: {said}");
        let status = program()
            .args(words)
            .stdout(std::io::pipe().unwrap().1)
            .stderr(std::io::pipe().unwrap().1)
            .status()
            .unwrap();
        assert_eq!(status.code(), Some(code), "{words:?}");
    }
    node.stop();
}
