//! Copied data directories: run alongside the original, started at another address, or restored after the cluster has
//! accepted newer writes.

use ringwork_test_support::address::own_loopback;
use ringwork_test_support::cluster::Cluster;
use ringwork_test_support::node::Launch;
use ringwork_test_support::wait::wait_until;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

fn copy(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-a").args([from, to]).status().unwrap();
    assert!(copied.success());
}

/// Overwrites `to` with the contents of `from`. Files that exist in both keep their inodes.
fn write_over(from: &Path, to: &Path) {
    for entry in std::fs::read_dir(to).unwrap().map(Result::unwrap) {
        if !from.join(entry.file_name()).exists() {
            let remove =
                if entry.path().is_dir() { std::fs::remove_dir_all } else { std::fs::remove_file::<PathBuf> };
            remove(entry.path()).unwrap();
        }
    }
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        let place = to.join(entry.file_name());
        if entry.path().is_dir() {
            std::fs::create_dir_all(&place).unwrap();
            write_over(&entry.path(), &place);
        } else {
            std::fs::write(place, std::fs::read(entry.path()).unwrap()).unwrap();
        }
    }
}

fn elsewhere(launch: &Launch) -> Launch {
    let address = own_loopback();
    launch.clone().at(SocketAddr::new(address, 8098), SocketAddr::new(address, 8099))
}

#[test]
fn a_copy_exits_while_the_original_runs_and_replaces_it_once_it_has_stopped() {
    let mut cluster = Cluster::start(2, &[]);
    cluster.stop(1);
    // With another extension, both would write to one log.
    let data = cluster.launches[1].data().to_owned();
    let copied = data.with_file_name("copy");
    copy(&data, &copied);
    cluster.start_again(1);
    let clone = elsewhere(&cluster.launches[1]).over(&copied);
    let (code, log) = clone.attempt().err().expect("the copy serves beside the original");
    assert_eq!(code, Some(1), "{log}");
    let last = log.trim_end().lines().last().unwrap_or_default();
    assert!(last.contains("identity") && last.contains("empty data directory"), "{log}");
    cluster.wait_whole();

    cluster.stop(1);
    cluster.launches[1] = clone;
    cluster.start_again(1);
    cluster.wait_whole();
}

/// The copy is consistent, so nothing in it reveals its age. The node must get newer writes from the other nodes, and
/// they must not mistake its next writes for ones they have already seen.
#[test]
fn an_old_copy_that_is_put_back_loses_nothing_that_was_acknowledged() {
    let mut cluster = Cluster::start(3, &["cluster.ring_size=16"]);
    let keys: Vec<String> = (0..60).map(|number| format!("k{number}")).collect();
    let path = |key: &str| format!("/buckets/b/keys/{key}");
    let put = |cluster: &Cluster, key: &str, value: &str| {
        let answer = cluster.ask(0, "PUT", &path(key), value);
        assert_eq!(answer.status, 204, "{}", answer.body);
    };
    keys.iter().for_each(|key| put(&cluster, key, "old"));
    cluster.stop(2);
    let data = cluster.launches[2].data().to_owned();
    copy(&data, &data.with_extension("copy"));
    cluster.start_again(2);
    cluster.wait_settled();
    for round in 1..=3 {
        keys.iter().for_each(|key| put(&cluster, key, &format!("new {round}")));
    }
    cluster.stop(2);
    std::fs::rename(&data, data.with_extension("lost")).unwrap();
    std::fs::rename(data.with_extension("copy"), &data).unwrap();
    cluster.start_again(2);

    let (changed, left) = keys.split_at(30);
    changed.iter().for_each(|key| put(&cluster, key, "newest"));
    let has =
        |number: usize, key: &str, value: &str| cluster.ask(number, "GET", &path(key), "").body == value;
    let all = || {
        (0..3).all(|number| {
            changed.iter().all(|key| has(number, key, "newest"))
                && left.iter().all(|key| has(number, key, "new 3"))
        })
    };
    assert!(all(), "an acknowledged value is not read");
    wait_until("the cluster has shown the node that it was set back", || {
        cluster.node(2).log().contains("an old copy was put back")
    });
    cluster.wait_settled();
    assert!(all(), "an acknowledged value was lost");
}

/// The files keep their inodes, so the node cannot detect the rollback until it reaches another member.
#[test]
fn additions_to_an_old_copy_that_is_alone_are_counted() {
    let mut cluster = Cluster::start(3, &["cluster.ring_size=16"]);
    let path = |number: u32| format!("/buckets/b/counters/c{number}");
    let add = |cluster: &Cluster, node: usize, amount: &str| {
        for number in 0..12 {
            let answer = cluster.ask(node, "POST", &path(number), amount);
            assert_eq!(answer.status, 204, "{}", answer.body);
        }
    };
    let props = cluster.ask(2, "PUT", "/buckets/b/props", r#"{"props": {"allow_mult": true}}"#);
    assert_eq!(props.status, 204, "{}", props.body);
    add(&cluster, 2, "1");
    cluster.stop(2);
    let data = cluster.launches[2].data().to_owned();
    let copied = data.with_extension("copy");
    copy(&data, &copied);
    cluster.start_again(2);
    cluster.wait_settled();
    add(&cluster, 2, "10");
    (0..3).for_each(|number| cluster.stop(number));
    write_over(&copied, &data);
    cluster.start_again(2);
    add(&cluster, 2, "100");
    (0..2).for_each(|number| cluster.start_again(number));
    cluster.wait_settled();
    for number in 0..12 {
        assert_eq!(cluster.ask(0, "GET", &path(number), "").body, "111", "c{number}");
    }
}

/// The snapshot is of the node's last run, so the directory looks as after a crash.
#[test]
fn rollback_to_snapshot_loses_no_later_write() {
    let mut cluster = Cluster::start(3, &["cluster.ring_size=16"]);
    let path = |number: u32| format!("/buckets/b/counters/c{number}");
    let add = |cluster: &Cluster, amount: &str| {
        for number in 0..20 {
            let answer = cluster.ask(2, "POST", &path(number), amount);
            assert_eq!(answer.status, 204, "adding {amount} to c{number}: {}", answer.body);
        }
    };
    cluster.ask(2, "PUT", "/buckets/b/props", r#"{"props": {"allow_mult": true}}"#);
    add(&cluster, "1");

    let data = cluster.launches[2].data().to_owned();
    cluster.node(2).signal("STOP");
    copy(&data, &data.with_extension("snapshot"));
    cluster.node(2).signal("CONT");
    wait_until("it takes writes again", || cluster.ask(2, "PUT", "/buckets/b/keys/k?pw=3", "").status == 204);
    add(&cluster, "10");

    cluster.kill(2);
    write_over(&data.with_extension("snapshot"), &data);
    cluster.start_again(2);
    add(&cluster, "100");
    cluster.wait_settled();
    (0..20).for_each(|number| assert_eq!(cluster.ask(0, "GET", &path(number), "").body, "111"));
}
