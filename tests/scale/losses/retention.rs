//! A node exits after an absence only if tombstones have expired meanwhile, which takes an earlier release.

use ringwork_core::internal::features::STABLE_TIME;
use ringwork_kv::{Kv, KvConfig};
use ringwork_runtime::node::{Node, NodeBuilder};
use ringwork_sim::internal::Fleet;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

const MINUTE: Duration = Duration::from_secs(60);

thread_local! {
    static TOMBSTONE_KEEP: Cell<Duration> = Cell::new(KvConfig::default().tombstone_keep);
}

fn modules(node: NodeBuilder) -> NodeBuilder {
    node.service::<Kv>(KvConfig { tombstone_keep: TOMBSTONE_KEEP.get(), ..KvConfig::default() })
}

async fn found(fleet: &Rc<Fleet>, nodes: u16) {
    (0..nodes).for_each(|node| fleet.start(node));
    sleep(MINUTE / 6).await;
    let operator = fleet.with(0, Node::administration).unwrap();
    let commit = async move { operator.plan().await.and(operator.commit().await) };
    fleet.inside(0, commit).await.unwrap().unwrap();
}

/// Node 2 stays away for three times the life of tombstones. The others are upgraded after `upgrade_after` of that.
fn ending_after_an_absence_in_an_upgrade(upgrade_after: Duration) -> Option<String> {
    TOMBSTONE_KEEP.set(MINUTE);
    Fleet::run(0, 3, 8, modules, async |fleet| {
        fleet.withhold_features(&[STABLE_TIME]);
        found(&fleet, 3).await;
        sleep(MINUTE).await;
        fleet.stop(2).await;

        sleep(upgrade_after).await;
        fleet.withhold_features(&[]);
        for node in [1, 0] {
            fleet.stop(node).await;
            fleet.start(node);
            sleep(MINUTE / 12).await;
        }

        sleep(3 * MINUTE - upgrade_after).await;
        fleet.start(2);
        sleep(MINUTE / 2).await;
        assert_eq!([fleet.ending(0), fleet.ending(1)], [None, None]);
        fleet.ending(2)
    })
}

#[test]
fn an_absence_counts_only_until_the_others_are_upgraded() {
    assert_eq!(ending_after_an_absence_in_an_upgrade(Duration::ZERO), None);
    assert!(ending_after_an_absence_in_an_upgrade(2 * MINUTE).unwrap().contains("away for too long"));
}

/// A node records only now and then that it runs. That must not look like an absence after a restart.
#[test]
fn a_rolling_restart_can_shorten_the_life_of_tombstones() {
    Fleet::run(0, 2, 8, modules, async |fleet| {
        found(&fleet, 2).await;
        sleep(2 * MINUTE).await;

        TOMBSTONE_KEEP.set(MINUTE);
        for node in [1, 0] {
            fleet.stop(node).await;
            fleet.start(node);
            sleep(MINUTE / 6).await;
            assert_eq!(fleet.ending(node), None);
        }
    });
}
