//! A node hangs, a zone is lost, all nodes restart, and a tenth is added.

use crate::client::{Kind, Record};
use crate::cluster::{Cluster, VALUE_BYTES};
use futures_util::future::join_all;
use ringwork_core::ring::{KeyHash, RingSize};
use ringwork_sim::host::Pace;
use ringwork_sim::internal::ZONES;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::sleep;

const SERVES_WITHIN: Duration = Duration::from_secs(5);
const QUERY_WITHIN: Duration = Duration::from_secs(2);
/// Each zone restarts in this many parts, one after the other.
const PARTS_OF_A_ZONE: usize = 3;

/// A tenth more, and as many for each zone.
pub(crate) fn grown(nodes: u16) -> u16 {
    nodes + nodes.div_ceil(10).next_multiple_of(ZONES)
}

fn zone(cluster: &Cluster, number: u16) -> Vec<u16> {
    (number..cluster.nodes.get()).step_by(ZONES.into()).collect()
}

pub(crate) async fn check_leaderships(cluster: &Cluster, groups: u32) {
    let counted = || {
        let led = cluster.leaderships();
        (led.iter().sum::<u32>(), *led.iter().min().unwrap(), *led.iter().max().unwrap())
    };
    let are_even = async || matches!(counted(), (sum, least, most) if sum == groups && most - least <= 1);
    cluster.until("all nodes lead equally many groups", are_even).await;
    println!("  a node leads {} to {} groups", counted().1, counted().2);
}

async fn query_beside_a_hung_node(cluster: &Cluster) {
    let kinds = [Kind::Kv, Kind::Entity];
    let expected = join_all(kinds.map(|kind| cluster.query(kind, 50))).await;
    cluster.fleet.set_pace(1, Pace::Stopped);

    let begun = cluster.fleet.now();
    let query = async |(kind, expected)| {
        assert_eq!(cluster.query(kind, 50).await, expected);
        let took = cluster.fleet.now() - begun;
        println!("  {kind:?}, a query while a node hangs: {took:.2?}");
        assert!(took < QUERY_WITHIN);
    };
    join_all(kinds.into_iter().zip(expected).map(query)).await;

    cluster.fleet.set_pace(1, Pace::Running);
    cluster.settle().await;
}

fn one_key_of_each_group(cluster: &Cluster, groups: u32) -> Vec<Record> {
    let (size, mut found) = (RingSize::try_from(groups).unwrap(), BTreeMap::new());
    while found.len() < size.count() {
        let record = cluster.new_record(Kind::Entity, VALUE_BYTES);
        found.insert(size.partition_of(&KeyHash::of("notes", record.key.as_bytes())), record);
    }
    found.into_values().collect()
}

async fn lose_a_zone(cluster: &Cluster, groups: u32) {
    let (lost, records) = (zone(cluster, 1), one_key_of_each_group(cluster, groups));
    let outage = async {
        sleep(Duration::from_secs(1)).await;
        join_all(lost.iter().map(|node| cluster.fleet.lose_power(*node))).await;

        let (begun, nodes) = (cluster.fleet.now(), cluster.serving());
        join_all(nodes.iter().cycle().zip(records).map(|(node, record)| cluster.write(*node, record))).await;
        let took = cluster.fleet.now() - begun;
        println!("  every group has served a call {took:.2?} after the loss of a zone");
        assert!(took <= SERVES_WITHIN);
        sleep(SERVES_WITHIN - took).await;
    };
    cluster.under_load(outage).await;
    assert_eq!(cluster.failures.take().first(), None);
    cluster.check_all().await;

    lost.iter().for_each(|node| cluster.fleet.start(*node));
    cluster.settle().await;
}

async fn restart_all(cluster: &Cluster) {
    for nodes in (0..ZONES).map(|number| zone(cluster, number)) {
        for part in nodes.chunks(nodes.len().div_ceil(PARTS_OF_A_ZONE)) {
            join_all(part.iter().map(|node| cluster.fleet.stop(*node))).await;
            part.iter().for_each(|node| cluster.fleet.start(*node));
            cluster.settle().await;
        }
    }
}

pub(crate) async fn pass_through(cluster: &Cluster, groups: u32) {
    let mut begun = cluster.fleet.now();
    let mut end_step = |what| {
        let now = cluster.fleet.now();
        println!("  {what}: {:.1?}", now - std::mem::replace(&mut begun, now));
        assert_eq!(cluster.failures.take().first(), None);
    };

    query_beside_a_hung_node(cluster).await;
    end_step("a node hangs and goes on");
    lose_a_zone(cluster, groups).await;
    end_step("a zone is lost and returns");
    cluster.under_load(restart_all(cluster)).await;
    end_step("all nodes restart");
    cluster.under_load(cluster.grow_to(grown(cluster.nodes.get()))).await;
    end_step("a tenth joins");

    check_leaderships(cluster, groups).await;
    cluster.check_all().await;
    cluster.check_indexes().await;
}
