//! One of five nodes is killed or paused under load. The others keep serving, and no read misses an acknowledged write.

use ringwork_test_support::cluster::{Cluster, send};
use ringwork_test_support::load::{Acknowledged, Load, check_all_there};
use ringwork_test_support::wait::wait_until;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// The target is 6 s at the 99th percentile. Twice that allows for a busy machine.
const DETECTED_WITHIN: Duration = Duration::from_secs(12);
const LAST: usize = 4;

/// Measures how long each of the other four nodes takes to detect the last one as down.
fn detection(cluster: &Cluster) -> Vec<Duration> {
    let begun = Instant::now();
    let mut seen = BTreeMap::new();
    wait_until("all four see the fifth as down", || {
        for by in 0..LAST {
            if !seen.contains_key(&by) && cluster.seen(by, LAST, "available") == "down" {
                seen.insert(by, begun.elapsed());
            }
        }
        seen.len() == LAST
    });
    seen.into_values().collect()
}

fn others(cluster: &Cluster) -> Vec<SocketAddr> {
    (0..LAST).map(|number| cluster.address(number)).collect()
}

fn everybody(cluster: &Cluster) -> Vec<SocketAddr> {
    (0..=LAST).map(|number| cluster.address(number)).collect()
}

fn lose_the_last(cluster: &mut Cluster, what: &str, lose: impl FnOnce(&mut Cluster)) -> Load {
    let load = Load::run(&others(cluster), what, |load| {
        load.go_on_for(Duration::from_secs(2));
        lose(cluster);
        let times = detection(cluster);
        println!("{what}: seen as down after {times:.1?}");
        assert!(times.iter().all(|time| *time <= DETECTED_WITHIN), "{times:?}");
        load.go_on_for(Duration::from_secs(6));
    });
    load.check(what);
    load
}

/// Sends to many users with `w=3`, and checks that the three copies are on different nodes.
fn send_with_all_copies(cluster: &Cluster, what: &str) -> Vec<Acknowledged> {
    let number_of_users = 120;
    (0..number_of_users)
        .map(|number| {
            let sent =
                Acknowledged { user: format!("{what}-{number}"), text: format!("text {what} {number}") };
            let node = cluster.running()[number % cluster.running().len()];
            let answer = send(cluster.address(node), &sent.user, &sent.text, "?w=3").expect("an answer");
            assert_eq!(answer.status, 201, "{}", answer.body);
            assert_eq!(answer.json()["nodes"].as_array().unwrap().len(), 3, "{}", answer.body);
            sent
        })
        .collect()
}

#[test]
fn four_of_five_serve_on_when_one_is_killed_and_when_one_is_stopped() {
    let mut cluster = Cluster::start(5, &[]);

    let killed = lose_the_last(&mut cluster, "killed", |cluster| cluster.kill(LAST));
    check_all_there(&[cluster.address(0), cluster.address(3)], &killed.acknowledged());
    let copied = send_with_all_copies(&cluster, "copied");
    cluster.start_again(LAST);
    // The restarted node must not report the writes that it missed as absent.
    let back = Load::run(&everybody(&cluster), "back", |load| {
        cluster.wait_whole();
        load.go_on_for(Duration::from_secs(3));
    });
    back.check("back");
    check_all_there(&everybody(&cluster), &killed.acknowledged());
    check_all_there(&everybody(&cluster), &copied);

    let stopped = lose_the_last(&mut cluster, "stopped", |cluster| cluster.node(LAST).signal("STOP"));
    check_all_there(&[cluster.address(0), cluster.address(3)], &stopped.acknowledged());
    cluster.node(LAST).signal("CONT");
    let back = Load::run(&everybody(&cluster), "continued", |load| {
        cluster.wait_whole();
        load.go_on_for(Duration::from_secs(3));
    });
    back.check("continued");
    check_all_there(&everybody(&cluster), &stopped.acknowledged());
    check_all_there(&everybody(&cluster), &killed.acknowledged());
}

/// While two of a key's three primaries are down, fallbacks store their copies. After a restart those two would satisfy
/// r = 2, but they must not answer "not found".
#[test]
fn writes_to_fallbacks_are_visible_as_soon_as_two_dead_primaries_return() {
    let mut cluster = Cluster::start(5, &[]);
    let before = send_with_all_copies(&cluster, "before");
    for number in [LAST - 1, LAST] {
        cluster.kill(number);
    }
    for number in [LAST - 1, LAST] {
        cluster.wait_seen(number, "down");
    }
    let meanwhile = send_with_all_copies(&cluster, "meanwhile");
    check_all_there(&[cluster.address(0), cluster.address(1)], &meanwhile);
    for number in [LAST - 1, LAST] {
        cluster.start_again(number);
    }
    // Read from these two first, because reads at the other nodes would repair them.
    check_all_there(&[cluster.address(LAST - 1), cluster.address(LAST)], &meanwhile);
    check_all_there(&everybody(&cluster), &meanwhile);
    cluster.wait_whole();
    check_all_there(&everybody(&cluster), &meanwhile);
    check_all_there(&everybody(&cluster), &before);
}
