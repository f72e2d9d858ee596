//! A cluster of real nodes, with helpers for requests and fault injection. Each node has its own loopback address, so
//! that no other local connection takes its ports while it is down.

use crate::address::{CLUSTER_PORT, HTTP_PORT, own_loopback};
use crate::client::{Answer, ask};
use crate::node::{Launch, RunningNode, program_path};
use crate::settled::{is_settled, is_whole};
use crate::wait::{wait_until, waited_for};
use serde_json::Value;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Lines of each node's log that a failed test shows.
const LOG_LINES_SHOWN: usize = 25;

/// Configures `count` nodes, with the first as the seed of the others. Node n1 has its data in `n1`.
pub fn launches(directory: &Path, count: usize, settings: &[&str]) -> Vec<Launch> {
    let mut launches: Vec<Launch> = Vec::new();
    for number in 1..=count {
        let name = format!("n{number}");
        let address = own_loopback();
        let (http, cluster) = (SocketAddr::new(address, HTTP_PORT), SocketAddr::new(address, CLUSTER_PORT));
        let launch = Launch::new(&directory.join(&name)).named(&name).at(http, cluster).set(settings);
        let seed = launches.first().map(|first| first.cluster);
        launches.push(seed.map_or(launch.clone(), |seed| launch.join(seed)));
    }
    launches
}

/// The nodes of one cluster. They are named n1, n2, … and indexed from 0.
pub struct Cluster {
    nodes: Vec<Option<RunningNode>>,
    pub launches: Vec<Launch>,
    // Dropped last.
    directory: TempDir,
}

impl Cluster {
    /// Starts `count` nodes, with the first as the seed of the others, but does not commit their joins.
    pub fn apart(count: usize, settings: &[&str]) -> Self {
        Self::over(tempfile::tempdir().unwrap(), count, settings)
    }

    /// Like [`Self::apart`], on the data in `directory`. Node n1 has its data in `n1`.
    pub fn over(directory: TempDir, count: usize, settings: &[&str]) -> Self {
        Self::of(launches(directory.path(), count, settings), directory)
    }

    /// Starts the given nodes and waits until they are live.
    pub fn of(launches: Vec<Launch>, directory: TempDir) -> Self {
        let nodes = launches.iter().map(|launch| Some(launch.spawn())).collect();
        let mut cluster = Self { nodes, launches, directory };
        for node in cluster.nodes.iter_mut().flatten() {
            assert_eq!(node.wait_until_answers("/health/live"), None, "{}", node.log());
        }
        cluster
    }

    /// Starts `count` nodes and forms a settled cluster.
    pub fn start(count: usize, settings: &[&str]) -> Self {
        let cluster = Self::apart(count, settings);
        cluster.form();
        cluster
    }

    /// Commits all joins through the first node. Returns the time from the commit until all nodes have settled.
    pub fn form(&self) -> Duration {
        let joins = self.launches.len() - 1;
        wait_until("all joins are staged", || {
            self.members(0)["staged"].as_array().is_some_and(|s| s.len() == joins)
        });
        // The claimant is chosen by id and can be any node, so joins staged at the seed may reach it a little later.
        wait_until("the joins are committed", || {
            let planned = self.ask(0, "POST", "/admin/cluster/plan", "");
            let whole = planned.status == 200 && planned.json()["changes"].as_array().unwrap().len() == joins;
            whole && self.ask(0, "POST", "/admin/cluster/commit", "").status == 200
        });
        let committed = Instant::now();
        self.wait_settled();
        committed.elapsed()
    }

    /// Starts another node with the first as its seed, and waits until its join is staged. Returns its index.
    pub fn add(&mut self, settings: &[&str]) -> usize {
        self.add_by(&program_path(), settings)
    }

    /// Like [`Self::add`], but the node runs `program`.
    pub fn add_by(&mut self, program: &Path, settings: &[&str]) -> usize {
        self.add_with(|launch| launch.by(program).set(settings))
    }

    /// Like [`Self::add`], with any other options.
    pub fn add_with(&mut self, set_up: impl FnOnce(Launch) -> Launch) -> usize {
        let (number, address) = (self.launches.len(), own_loopback());
        let name = format!("n{}", number + 1);
        let (http, cluster) = (SocketAddr::new(address, HTTP_PORT), SocketAddr::new(address, CLUSTER_PORT));
        let launch = Launch::new(&self.directory.path().join(&name)).named(&name).at(http, cluster);
        self.launches.push(set_up(launch).join(self.launches[0].cluster));
        self.nodes.push(None);
        self.spawn_again(number);
        wait_until("its join is staged, for all to see", || {
            self.running().iter().filter(|by| **by != number).all(|by| {
                let members = self.members(*by);
                let staged = members["staged"].as_array().unwrap();
                staged.iter().any(|change| change["kind"] == "join" && change["node"] == name.as_str())
            })
        });
        number
    }

    pub fn node(&self, number: usize) -> &RunningNode {
        self.nodes[number].as_ref().expect("that node does not run")
    }

    pub fn node_mut(&mut self, number: usize) -> &mut RunningNode {
        self.nodes[number].as_mut().expect("that node does not run")
    }

    /// The indexes of the running nodes.
    pub fn running(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|number| self.nodes[*number].is_some()).collect()
    }

    pub fn address(&self, number: usize) -> SocketAddr {
        self.launches[number].http
    }

    pub fn ask(&self, number: usize, method: &str, path: &str, body: &str) -> Answer {
        ask(self.address(number), method, path, &[], body)
            .unwrap_or_else(|| panic!("n{} does not answer {method} {path}", number + 1))
    }

    /// Stops all running nodes gracefully. Returns their indexes and data directories.
    pub fn stop_all(&mut self) -> Vec<(usize, PathBuf)> {
        let running = self.running();
        for number in &running {
            self.nodes[*number].take().unwrap().stop();
        }
        running.into_iter().map(|number| (number, self.launches[number].data().to_owned())).collect()
    }

    /// Stops one node gracefully.
    pub fn stop(&mut self, number: usize) {
        self.nodes[number].take().expect("that node does not run").stop();
    }

    /// Kills one node with SIGKILL.
    pub fn kill(&mut self, number: usize) {
        self.nodes[number].take().expect("that node does not run").kill();
    }

    /// Drops the handle of a node that has exited by itself.
    pub fn forget(&mut self, number: usize) {
        self.nodes[number] = None;
    }

    /// Restarts a node with the same options and waits until it is ready.
    pub fn start_again(&mut self, number: usize) {
        self.spawn_again(number);
        let node = self.node_mut(number);
        assert_eq!(node.wait_until_answers("/health/ready"), None, "{}", node.log());
    }

    pub fn spawn_again(&mut self, number: usize) {
        assert!(self.nodes[number].is_none());
        self.nodes[number] = Some(self.launches[number].spawn());
    }

    /// Fetches `/admin/members` from a node.
    pub fn members(&self, number: usize) -> Value {
        let mut answer = self.ask(number, "GET", "/admin/members", "");
        // A node with a certificate that has just joined waits for a member to confirm its security settings.
        let _ = waited_for(|| {
            if answer.status == 503 {
                answer = self.ask(number, "GET", "/admin/members", "");
            }
            answer.status != 503
        });
        assert_eq!(answer.status, 200, "{}", answer.body);
        answer.json()
    }

    /// A field of one member as node `by` sees it.
    pub fn seen(&self, by: usize, number: usize, field: &str) -> String {
        let (members, name) = (self.members(by), format!("n{}", number + 1));
        let members = members["members"].as_array().unwrap();
        let member = members.iter().find(|member| member["name"] == name.as_str());
        member.and_then(|member| member[field].as_str()).unwrap_or("absent").to_owned()
    }

    /// Waits until every running node reports the given availability for node `number`.
    pub fn wait_seen(&self, number: usize, available: &str) -> Duration {
        let what = format!("n{} is seen as {available} by all", number + 1);
        wait_until(&what, || self.running().iter().all(|by| self.seen(*by, number, "available") == available))
    }

    /// Waits until all running nodes agree on the ring and see each other as valid members that are up.
    pub fn wait_whole(&self) -> Duration {
        self.wait_for_views("all nodes see one whole cluster", is_whole)
    }

    /// Like [`Self::wait_whole`], and also waits until every partition is on its target node.
    pub fn wait_settled(&self) -> Duration {
        self.wait_whole() + self.wait_for_views("all nodes are settled", is_settled)
    }

    fn wait_for_views(&self, what: &str, holds: fn(&[Value]) -> bool) -> Duration {
        let mut views: Vec<Value> = Vec::new();
        let waited = waited_for(|| {
            views = self.running().iter().map(|number| self.members(*number)).collect();
            holds(&views)
        });
        waited.unwrap_or_else(|patience| panic!("not within {patience:?}: {what}: {views:#?}"))
    }

    /// A user's preference list as node `by` sees it: (node index, role), in ring order.
    pub fn preflist(&self, by: usize, user: &str) -> Vec<(usize, String)> {
        let answer = self.ask(by, "GET", &format!("/admin/ring/preflist?service=chat&key={user}"), "");
        let places = answer.json()["places"].as_array().unwrap().clone();
        let number = |name: &str| name.trim_start_matches('n').parse::<usize>().unwrap() - 1;
        places
            .iter()
            .map(|place| (number(place["node"].as_str().unwrap()), crate::node::text(&place["role"])))
            .collect()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        for number in self.running() {
            let log = self.node(number).log();
            let lines: Vec<&str> = log.lines().collect();
            let shown = lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n");
            eprintln!("--- n{} at the end:\n{shown}", number + 1);
        }
    }
}

/// Sends a chat message and returns the response, if any.
pub fn send(address: SocketAddr, user: &str, text: &str, query: &str) -> Option<Answer> {
    let path = format!("/chat/users/{user}/messages{query}");
    ask(address, "POST", &path, &[], &format!(r#"{{"text": "{text}"}}"#))
}

/// Reads the texts of a user's first page, up to a thousand messages. Returns `None` unless the status is 200.
pub fn texts(address: SocketAddr, user: &str, query: &str) -> Option<Vec<String>> {
    let path = format!("/chat/users/{user}/messages?limit=1000{query}");
    let answer = ask(address, "GET", &path, &[], "").filter(|answer| answer.status == 200)?;
    let page = answer.json();
    Some(page["messages"].as_array().unwrap().iter().map(|m| crate::node::text(&m["text"])).collect())
}
