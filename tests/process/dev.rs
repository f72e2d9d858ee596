//! Tests `ringwork dev`, whose nodes start and stop with the parent process. Tests use a single-node cluster unless the
//! number of nodes matters.

use ringwork_test_support::client::ask;
use ringwork_test_support::node::program;
use ringwork_test_support::wait::{wait_until, waited_for};
use std::io::{BufRead, BufReader, Read};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Child, ChildStderr, ChildStdout, Command, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};

/// A running `ringwork dev` process. Dropping it kills the process.
struct Dev {
    child: Child,
    output: BufReader<ChildStdout>,
    errors: ChildStderr,
    node: SocketAddr,
}

/// Below the ephemeral port range, which other tests and their connections use.
const PORTS: std::ops::Range<u16> = 10_000..30_000;
/// Ports that one test may use.
const PORTS_EACH: u16 = 40;

/// Finds a base port for up to three nodes whose ports are currently free. Each test gets a different one.
pub(crate) fn free_base_port(nodes: u16) -> u16 {
    static GIVEN: AtomicU16 = AtomicU16::new(0);
    let places = PORTS.len() as u32 / u32::from(PORTS_EACH);
    loop {
        // Tests in other processes start at a different offset.
        let place = (std::process::id() * 8 + u32::from(GIVEN.fetch_add(1, Ordering::Relaxed))) % places;
        let base = PORTS.start + u16::try_from(place).unwrap() * PORTS_EACH;
        let free = |port: u16| TcpListener::bind(("127.0.0.1", port)).is_ok();
        if (1..=nodes).all(|node| free(base + 10 * node) && free(base + 10 * node + 1)) {
            return base;
        }
    }
}

fn command(data: &Path, base_port: u16) -> Command {
    command_for(1, data, base_port)
}

fn command_for(nodes: u16, data: &Path, base_port: u16) -> Command {
    let mut command = program();
    command.args(["dev", "--nodes", &nodes.to_string(), "--base-port", &base_port.to_string(), "--data-dir"]);
    command.arg(data);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

impl Dev {
    /// Starts `ringwork dev` with one node and waits until it reports the node as ready.
    fn start(data: &Path) -> Self {
        Self::start_nodes(1, data, free_base_port(1), "one node serves:\n")
    }

    fn start_nodes(nodes: u16, data: &Path, base_port: u16, greeting: &str) -> Self {
        Self::run(&mut command_for(nodes, data, base_port), base_port, greeting)
    }

    fn run(command: &mut Command, base_port: u16, greeting: &str) -> Self {
        let mut child = command.spawn().unwrap();
        let (output, mut errors) = (child.stdout.take().unwrap(), child.stderr.take().unwrap());
        let mut output = BufReader::new(output);
        let mut line = String::new();
        output.read_line(&mut line).unwrap();
        if line != greeting {
            let mut said = String::new();
            errors.read_to_string(&mut said).unwrap();
            panic!("{line}{said}");
        }
        let node = SocketAddr::from(([127, 0, 0, 1], base_port + 10));
        Self { child, output, errors, node }
    }

    fn signal(&self, name: &str) {
        signal(self.child.id(), name);
    }

    fn node_process(&self) -> u32 {
        let status = ask(self.node, "GET", "/admin/status", &[], "").unwrap().json();
        u32::try_from(status["pid"].as_u64().unwrap()).unwrap()
    }

    /// Waits for the process to exit. Returns its exit code and output.
    fn end(mut self) -> (Option<i32>, String) {
        let (mut output, mut errors) = (String::new(), String::new());
        self.output.read_to_string(&mut output).unwrap();
        self.errors.read_to_string(&mut errors).unwrap();
        (self.child.wait().unwrap().code(), output + &errors)
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn signal(process: u32, name: &str) {
    assert!(
        Command::new("kill").args([&format!("-{name}"), &process.to_string()]).status().unwrap().success()
    );
}

#[test]
fn an_interrupted_cluster_stops_gracefully_and_keeps_its_data() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("dev");
    let dev = Dev::start(&data);
    let sent = ask(dev.node, "POST", "/chat/users/ann/messages", &[], r#"{"text": "hello"}"#).unwrap();
    assert_eq!(sent.status, 201, "{}", sent.body);
    dev.signal("INT");
    let (code, said) = dev.end();
    assert_eq!(code, Some(0), "{said}");
    assert!(said.contains("try in another terminal") && said.contains("the data stays in"), "{said}");
    assert!(std::fs::read_to_string(data.join("n1.log")).unwrap().trim_end().ends_with("stopped"));

    let dev = Dev::start(&data);
    let page = ask(dev.node, "GET", "/chat/users/ann/messages", &[], "").unwrap();
    assert_eq!(page.json()["messages"][0]["text"], "hello");
    // Simulate a Ctrl-C in the terminal that reaches the node before its parent.
    signal(dev.node_process(), "INT");
    dev.signal("INT");
    let (code, said) = dev.end();
    assert_eq!(code, Some(0), "{said}");
}

#[test]
fn three_nodes_form_a_cluster_and_keep_their_data_across_restarts() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("dev");
    let mut base_port = free_base_port(3);
    for run in 0..3 {
        if run == 2 {
            base_port = free_base_port(3); // all addresses change at once, so no node knows another's address
        }
        let begun = std::time::Instant::now();
        let mut dev = Dev::start_nodes(3, &data, base_port, "three nodes serve:\n");
        println!("run {run}: three nodes serve after {:.1?}", begun.elapsed());
        let nodes: Vec<SocketAddr> = (1..=3)
            .map(|number| {
                let mut line = String::new();
                dev.output.read_line(&mut line).unwrap();
                let words: Vec<&str> = line.split_whitespace().collect();
                assert_eq!(words[0], format!("n{number}"), "{line}");
                words[1].strip_prefix("http://").unwrap().parse().unwrap()
            })
            .collect();
        let settled = program().args(["wait", "settled", "--node", &format!("http://{}", nodes[2])]).output();
        assert_eq!(settled.unwrap().status.code(), Some(0));
        for (sender, node) in nodes.iter().enumerate() {
            let body = format!(r#"{{"text": "run {run} from {sender}"}}"#);
            let sent = ask(*node, "POST", "/chat/users/ann/messages", &[], &body).unwrap();
            assert_eq!(sent.status, 201, "{}", sent.body);
        }
        for node in &nodes {
            let page = ask(*node, "GET", "/chat/users/ann/messages", &[], "").unwrap().json();
            assert_eq!(page["messages"].as_array().unwrap().len(), 3 * (run + 1), "{page}");
        }
        dev.signal("INT");
        let (code, said) = dev.end();
        assert_eq!(code, Some(0), "{said}");
        for number in 1..=3 {
            let log = std::fs::read_to_string(data.join(format!("n{number}.log"))).unwrap();
            assert!(log.trim_end().ends_with("stopped"), "{log}");
        }
    }
}

#[test]
fn an_interrupt_that_ends_a_starting_node_stops_all() {
    let directory = tempfile::tempdir().unwrap();
    let mut dev = command_for(2, directory.path(), free_base_port(2)).spawn().unwrap();

    let list = format!("/proc/{0}/task/{0}/children", dev.id());
    let first = || std::fs::read_to_string(&list).unwrap().split(' ').next()?.parse().ok();
    wait_until("a node is started", || first().is_some());
    signal(first().unwrap(), "KILL");
    wait_until("its end is noticed", || {
        std::fs::read_to_string(&list).unwrap().split_whitespace().count() < 2
    });
    signal(dev.id(), "INT");

    let has_ended = waited_for(|| dev.try_wait().unwrap().is_some()).is_ok();
    let _ = dev.kill();
    dev.wait().unwrap();
    assert!(has_ended);
}

#[test]
fn a_new_secured_cluster_asks_for_a_login() {
    let (directory, base_port) = (tempfile::tempdir().unwrap(), free_base_port(2));
    let dev =
        Dev::run(command_for(2, directory.path(), base_port).arg("--tls"), base_port, "two nodes serve:\n");

    let answer = ask(dev.node, "GET", "/chat/users/ann/messages", &[], "").unwrap();
    assert_eq!(answer.status, 401, "{}", answer.body);
}

#[test]
fn nodes_end_with_the_program_that_started_them_however_it_ends() {
    let directory = tempfile::tempdir().unwrap();
    let dev = Dev::start(&directory.path().join("dev"));
    dev.signal("KILL");
    dev.end();
    let log = || std::fs::read_to_string(directory.path().join("dev/n1.log")).unwrap();
    wait_until("the node stops in peace", || log().trim_end().ends_with("stopped"));
}

#[test]
fn a_second_interrupt_ends_a_node_that_does_not_stop() {
    let directory = tempfile::tempdir().unwrap();
    let mut dev = Dev::start(&directory.path().join("dev"));
    let node = dev.node_process();
    signal(node, "STOP");
    dev.signal("INT");
    let mut said = [0; 4096];
    let mut heard = String::new();
    while !heard.contains("Ctrl-C again") {
        let count = dev.errors.read(&mut said).unwrap();
        assert!(count > 0, "{heard}");
        heard.push_str(&String::from_utf8_lossy(&said[..count]));
    }
    dev.signal("INT");
    let (code, said) = dev.end();
    assert_eq!(code, Some(0), "{said}");
    assert!(said.contains("stopped immediately"), "{said}");
    assert!(!Path::new(&format!("/proc/{node}")).exists(), "the node goes on");
}

#[test]
fn the_death_of_the_only_node_is_reported_with_the_end_of_its_log() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("dev");
    let dev = Dev::start(&data);
    wait_until("the start is logged", || {
        std::fs::read_to_string(data.join("n1.log")).unwrap().contains("ready at http://")
    });
    signal(dev.node_process(), "KILL");
    let (code, said) = dev.end();
    assert_eq!(code, Some(1), "{said}");
    assert!(said.contains("error: n1 has ended (signal: 9 (SIGKILL)); the end of its log"), "{said}");
    assert!(said.contains("ready at http://"), "{said}");

    std::fs::write(data.join("n1/identity"), "nonsense").unwrap();
    let ended = command(&data, free_base_port(1)).output().unwrap();
    let said = String::from_utf8_lossy(&ended.stderr).into_owned();
    assert_eq!(ended.status.code(), Some(1), "{said}");
    assert!(said.contains("n1 has ended (exit status: 1)") && said.contains("identity is damaged"), "{said}");
}

#[test]
fn when_a_node_dies_the_others_keep_serving_and_the_printed_command_restarts_it() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("dev");
    let base_port = free_base_port(3);
    let mut dev = Dev::start_nodes(3, &data, base_port, "three nodes serve:\n");
    let last = SocketAddr::from(([127, 0, 0, 1], base_port + 30));
    let status = ask(last, "GET", "/admin/status", &[], "").unwrap().json();
    signal(u32::try_from(status["pid"].as_u64().unwrap()).unwrap(), "KILL");

    let mut lines = BufReader::new(&mut dev.errors).lines().map(Result::unwrap);
    let command = lines.find(|line| line.contains("ringwork start --name n3 ")).unwrap();
    assert!(command.contains("kv.pb_address=") && command.contains("http.workers="), "{command}");
    let sent = ask(dev.node, "POST", "/chat/users/ann/messages", &[], r#"{"text": "without n3"}"#).unwrap();
    assert_eq!(sent.status, 201, "{}", sent.body);

    let mut again = program().args(command.split_whitespace().skip(1)).stderr(Stdio::null()).spawn().unwrap();
    let waits = program().args(["wait", "settled", "--node", &format!("http://{last}")]).status();
    let page = ask(last, "GET", "/chat/users/ann/messages", &[], "").unwrap().json();
    signal(again.id(), "TERM");
    assert!(again.wait().unwrap().success() && waits.unwrap().success());
    assert_eq!(page["messages"][0]["text"], "without n3");
    dev.signal("INT");
    let (code, said) = dev.end();
    assert_eq!(code, Some(0), "{said}");
}

#[test]
fn a_taken_port_and_a_wrong_number_of_nodes_start_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("dev");
    let base_port = free_base_port(1);
    let _taken = TcpListener::bind(("127.0.0.1", base_port + 11)).unwrap();
    let ended = command(&data, base_port).output().unwrap();
    let said = String::from_utf8_lossy(&ended.stderr).into_owned();
    assert_eq!(ended.status.code(), Some(1), "{said}");
    assert!(said.contains(&format!("port {}, for the cluster of n1", base_port + 11)), "{said}");
    assert!(said.contains("--base-port") && !data.exists(), "{said}");
    for nodes in ["0", "17", "many"] {
        assert_eq!(program().args(["dev", "--nodes", nodes]).output().unwrap().status.code(), Some(2));
    }
}

#[test]
fn until_stdin_closes_requires_a_pipe() {
    let directory = tempfile::tempdir().unwrap();
    let started = program()
        .args([
            "start",
            "--until-stdin-closes",
            "--http",
            "127.0.0.1:0",
            "--cluster",
            "127.0.0.1:0",
            "--data-dir",
        ])
        .arg(directory.path().join("data"))
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&started.stderr).into_owned();
    assert_eq!(started.status.code(), Some(2), "{said}");
    assert!(said.contains("needs a pipe"), "{said}");
}

#[test]
fn two_sites_are_linked_in_each_run() {
    let directory = tempfile::tempdir().unwrap();
    for (key, [from, to]) in [("there", [10, 20]), ("back", [20, 10])] {
        let base_port = free_base_port(2);
        let mut command = command(directory.path(), base_port);
        let dev = Dev::run(
            command.args(["--sites", "2", "--set", "cluster.ring_size=8"]),
            base_port,
            "two nodes serve:\n",
        );

        let status = |offset: u16, method, body| {
            let node = SocketAddr::from(([127, 0, 0, 1], base_port + offset));
            ask(node, method, &format!("/buckets/b/keys/{key}"), &[], body).unwrap().status
        };
        assert_eq!(status(from, "PUT", "1"), 204);
        wait_until("the other site has the object", || status(to, "GET", "") == 200);
        dev.signal("INT");
        assert_eq!(dev.end().0, Some(0));
    }
}

#[test]
fn a_lost_first_node_is_named() {
    let directory = tempfile::tempdir().unwrap();
    let base_port = free_base_port(2);
    let dev = Dev::start_nodes(2, directory.path(), base_port, "two nodes serve:\n");
    dev.signal("INT");
    assert_eq!(dev.end().0, Some(0));

    std::fs::remove_dir_all(directory.path().join("n1")).unwrap();
    let said =
        String::from_utf8(command_for(2, directory.path(), base_port).output().unwrap().stderr).unwrap();
    // Either the command or the node notices it first.
    let reasons = ["n1 is not the data directory that n1 had", "this node has lost its data directory"];
    assert!(reasons.iter().any(|reason| said.contains(reason)), "{said}");
}
