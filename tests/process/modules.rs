//! Runs programs with custom modules as three processes: a job queue and a rate limiter while one node is killed and
//! another joins, and a module whose item type changes between releases.

use ringwork_test_support::client::{Answer, ask};
use ringwork_test_support::cluster::{Cluster, launches};
use ringwork_test_support::load::SetOnDrop;
use ringwork_test_support::node::Launch;
use ringwork_test_support::steps::commit;
use ringwork_test_support::wait::wait_until;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, RwLock};
use std::time::{Duration, Instant};

/// The ring divides evenly among three or four nodes. Otherwise a node has two replicas of some keys, and reads of
/// these keys are refused while it is down.
pub(crate) const SETTINGS: [&str; 3] = ["cluster.ring_size=12", "chat.enabled=false", "kv.enabled=false"];
const WORKERS: u64 = 6;
/// Each worker does at least this much, however slow the machine is.
const ROUNDS_MIN: u64 = 60;
const LEASE: Duration = Duration::from_secs(5);

/// An example, which `cargo test` builds beside the programs under test.
pub(crate) fn example(name: &str) -> PathBuf {
    let program = PathBuf::from(env!("CARGO_BIN_EXE_ringwork")).parent().unwrap().join("examples").join(name);
    assert!(program.exists(), "{} is not there: cargo build --example {name}", program.display());
    program
}

pub(crate) fn cluster_of(program: &str) -> Cluster {
    let program = example(program);
    let directory = tempfile::tempdir().unwrap();
    let nodes = launches(directory.path(), 3, &SETTINGS).into_iter().map(|launch| launch.by(&program));
    let cluster = Cluster::of(nodes.collect(), directory);
    cluster.form();
    cluster
}

/// Runs `worker` on some threads while a node is killed and comes back, and another one joins.
pub(crate) fn while_nodes_come_and_go(
    cluster: &mut Cluster,
    program: &str,
    set_up: impl FnOnce(Launch) -> Launch,
    worker: impl Fn(u64, &[SocketAddr], &AtomicBool) + Sync,
) {
    let nodes: Vec<SocketAddr> = (0..3).map(|number| cluster.address(number)).collect();
    let ended = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for number in 0..WORKERS {
            let (worker, nodes, ended) = (&worker, &nodes, &ended);
            scope.spawn(move || worker(number, nodes, ended));
        }
        let _end = SetOnDrop(&ended);
        let pause = || std::thread::sleep(Duration::from_secs(1));
        pause();
        cluster.kill(1);
        pause();
        pause();
        cluster.start_again(1);
        join(cluster, &example(program), set_up);
        pause();
    });
}

/// Adds a node, and waits until it has its partitions.
pub(crate) fn join(cluster: &mut Cluster, program: &Path, set_up: impl FnOnce(Launch) -> Launch) {
    cluster.add_with(|launch| set_up(launch.by(program).set(&SETTINGS)));
    commit(cluster, 0);
    cluster.wait_settled();
}

#[derive(Default)]
struct Job {
    is_added: bool,
    /// No other worker may get the job before this time.
    leased_until: Option<Instant>,
    may_be_done: bool,
    is_done: bool,
}

#[derive(Default)]
struct Jobs(Mutex<BTreeMap<String, Job>>);

impl Jobs {
    fn of<T>(&self, name: &str, what: impl FnOnce(&mut Job) -> T) -> T {
        what(self.0.lock().unwrap().entry(name.to_owned()).or_default())
    }

    fn claim(&self, node: SocketAddr) -> Option<String> {
        let asked = Instant::now();
        let path = format!("/jobs/mail/next?seconds={}", LEASE.as_secs());
        let answer = ask(node, "POST", &path, &[], "").filter(|answer| answer.status == 200)?;
        let name = ringwork_test_support::node::text(&answer.json()["name"]);
        let wrong = self.of(&name, |job| {
            // The lease starts at some point between the request and the response.
            let is_leased = job.leased_until.is_some_and(|until| Instant::now() < until) && !job.may_be_done;
            job.leased_until = Some(asked + LEASE);
            is_leased || job.is_done
        });
        assert!(!wrong, "{name} was given to two workers, or after it was done");
        Some(name)
    }

    fn done(&self, node: SocketAddr, name: &str) {
        self.of(name, |job| job.may_be_done = true);
        if ask(node, "DELETE", &format!("/jobs/mail/{name}"), &[], "")
            .is_some_and(|answer| answer.status == 204)
        {
            self.of(name, |job| job.is_done = true);
        }
    }
}

#[test]
fn no_job_is_lost_and_none_has_two_workers_while_nodes_come_and_go() {
    let mut cluster = cluster_of("job_queue");
    let jobs = Jobs::default();
    while_nodes_come_and_go(
        &mut cluster,
        "job_queue",
        |launch| launch,
        |worker, nodes, ended| {
            for round in 0.. {
                if ended.load(Ordering::Relaxed) && round >= ROUNDS_MIN {
                    return;
                }
                let node = nodes[(worker + round) as usize % nodes.len()];
                let name = format!("{worker}-{round}");
                let added = ask(node, "PUT", &format!("/jobs/mail/{name}"), &[], "hello");
                jobs.of(&name, |job| job.is_added = added.is_some_and(|answer| answer.status == 204));
                if let Some(name) = jobs.claim(node) {
                    // Some workers abandon their job, as if they had crashed.
                    if round % 5 > 0 {
                        jobs.done(node, &name);
                    }
                }
                std::thread::sleep(Duration::from_millis(10));
            }
        },
    );
    // Outlast every lease, so that a finished job that wrongly returns is claimed below.
    std::thread::sleep(LEASE + Duration::from_secs(2));
    let node = cluster.address(0);
    wait_until("every job that was added has been given to a worker", || {
        while let Some(name) = jobs.claim(node) {
            jobs.done(node, &name);
        }
        jobs.0.lock().unwrap().values().all(|job| !job.is_added || job.may_be_done)
    });
    let done = jobs.0.lock().unwrap().values().filter(|job| job.is_done).count();
    assert!(done > 100, "only {done} jobs were done");
}

#[test]
fn a_limit_counts_what_it_has_allowed_while_nodes_come_and_go() {
    let mut cluster = cluster_of("rate_limiter");
    let (allowed, refused) = (AtomicU64::new(0), AtomicU64::new(0));
    while_nodes_come_and_go(
        &mut cluster,
        "rate_limiter",
        |launch| launch,
        |worker, nodes, ended| {
            for round in 0.. {
                if ended.load(Ordering::Relaxed) && round >= ROUNDS_MIN {
                    return;
                }
                let node = nodes[(worker + round) as usize % nodes.len()];
                let status =
                    ask(node, "POST", "/limit/ann?per_minute=1000000", &[], "").map(|answer| answer.status);
                allowed.fetch_add(u64::from(status == Some(204)), Ordering::Relaxed);
                refused.fetch_add(u64::from(status == Some(429)), Ordering::Relaxed);
                std::thread::sleep(Duration::from_millis(10));
            }
        },
    );
    assert_eq!(refused.load(Ordering::Relaxed), 0, "nobody has used up so many");
    assert!(allowed.load(Ordering::Relaxed) > 100);
    // A limit of five admits five requests across all nodes. Retry, because the minute may roll over meanwhile.
    let limited = |user: &str| {
        let take = |round: usize| {
            let path = format!("/limit/{user}?per_minute=5");
            cluster.ask(round % 4, "POST", &path, "").status == 204
        };
        (0..8).filter(|round| take(*round)).count()
    };
    assert!((0..3).any(|user| limited(&format!("user{user}")) == 5));
}

#[test]
fn an_item_gains_a_field_and_loses_one_while_clients_go_on() {
    let mut cluster = cluster_of("two_releases");
    let nodes: Vec<SocketAddr> = (0..3).map(|number| cluster.address(number)).collect();
    // Clients share a node's lock while they use the node. Its upgrade takes the lock exclusively.
    let in_use: [RwLock<()>; 3] = Default::default();
    let (ended, visits) = (AtomicBool::new(false), Mutex::new([0_u64; WORKERS as usize]));
    let failures = Mutex::new(Vec::new());
    let ask_well = |node, method, path: &str| -> Option<Answer> {
        let answer = ask(node, method, path, &[], "");
        let outcome = answer.as_ref().map(|answer| (answer.status, &answer.body));
        if !matches!(outcome, Some((200, _))) {
            failures.lock().unwrap().push(format!("{method} {path} at {node}: {outcome:?}"));
        }
        answer.filter(|answer| answer.status == 200)
    };
    std::thread::scope(|scope| {
        for worker in 0..WORKERS {
            let (nodes, ended, visits, in_use, ask_well) = (&nodes, &ended, &visits, &in_use, &ask_well);
            scope.spawn(move || {
                for round in 0_u64.. {
                    if ended.load(Ordering::Relaxed) {
                        return;
                    }
                    // Skip the node that is being upgraded, as a load balancer would.
                    let number = (worker + round) % 3;
                    if let Ok(_using) = in_use[number as usize].try_read() {
                        let (node, path) = (nodes[number as usize], format!("/visits/{worker}"));
                        ask_well(node, "POST", &format!("{path}?text=x{round}&number={round}"));
                        visits.lock().unwrap()[worker as usize] += 1;
                        ask_well(node, "GET", &path);
                    }
                    std::thread::sleep(Duration::from_millis(10));
                }
            });
        }
        let _end = SetOnDrop(&ended);
        let wait_for_visits = || {
            let before = *visits.lock().unwrap();
            wait_until("every client has used every node several times", || {
                visits.lock().unwrap().iter().zip(before).all(|(now, before)| *now >= before + 12)
            });
        };
        for (number, lock) in in_use.iter().enumerate() {
            wait_for_visits();
            let _drained = lock.write().unwrap();
            cluster.stop(number);
            cluster.launches[number] = cluster.launches[number].clone().variable("RELEASE", "2");
            cluster.start_again(number);
            cluster.wait_settled();
        }
        wait_for_visits();
    });
    let failures = failures.into_inner().unwrap();
    assert!(
        failures.is_empty(),
        "{} requests failed: {:?}",
        failures.len(),
        &failures[..failures.len().min(5)]
    );
    for (worker, visits) in visits.into_inner().unwrap().into_iter().enumerate() {
        for node in &nodes {
            let shown = ask(*node, "GET", &format!("/visits/{worker}"), &[], "").unwrap().json();
            assert_eq!(shown["visits"], visits, "{shown}");
            assert!(shown["browser"].as_str().is_some_and(|text| text.starts_with('x')), "{shown}");
        }
    }
}

#[test]
fn a_module_has_settings_metrics_commands_and_start_and_stop_hooks() {
    let (program, directory) = (example("two_releases"), tempfile::tempdir().unwrap());
    let launch = Launch::new(directory.path()).by(&program);
    let node = launch.clone().set(&["module.visits.level=7"]).attempt().unwrap();
    let metrics = ask(node.address, "GET", "/metrics", &[], "").unwrap().body;
    assert!(metrics.contains("\n# TYPE visits_level gauge\nvisits_level 7\n"), "{metrics}");
    let refused = ask(node.address, "POST", "/visits/ann?txt=x", &[], "").unwrap();
    assert_eq!(refused.json()["code"], "bad-request", "{}", refused.body);
    let log = launch.log();
    node.stop();
    let log = std::fs::read_to_string(log).unwrap();
    assert!(log.contains("visits are counted at") && log.contains("visits are counted no more"), "{log}");

    let Err((code, said)) = launch.clone().set(&["module.visits.levle=7"]).attempt() else {
        panic!("no such setting")
    };
    assert!(code == Some(1) && said.contains("module.visits: unknown field `levle`"), "{code:?}: {said}");

    let Err((code, said)) = launch.clone().set(&["module.visitors.level=7"]).attempt() else {
        panic!("no such module")
    };
    assert!(code == Some(1) && said.contains("this program has settings of visits"), "{code:?}: {said}");
    let mut check = std::process::Command::new(&program);
    let checked = check.args(["config", "check", "--set", "module.visits.levle=7"]).output().unwrap();
    assert_eq!(checked.status.code(), Some(1));

    let greet = |whom: &str| std::process::Command::new(&program).args(["greet", whom]).output().unwrap();
    assert_eq!(greet("ann").stdout, b"hello ann\n");
    let nobody = greet("nobody");
    assert_eq!(nobody.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&nobody.stderr).contains("there is nobody to greet"));
    let help = std::process::Command::new(&program).arg("--help").output().unwrap();
    let help = String::from_utf8_lossy(&help.stdout).into_owned();
    assert!(help.contains("Greets somebody") && help.contains("A cluster of three"), "{help}");
}
