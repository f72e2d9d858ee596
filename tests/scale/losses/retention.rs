//! A node records only now and then that it runs. That must not look like an absence after a restart.

use ringwork_kv::{Kv, KvConfig};
use ringwork_runtime::node::{Node, NodeBuilder};
use ringwork_sim::internal::Fleet;
use std::cell::Cell;
use std::time::Duration;
use tokio::time::sleep;

const MINUTE: Duration = Duration::from_secs(60);

thread_local! {
    static TOMBSTONE_KEEP: Cell<Duration> = Cell::new(KvConfig::default().tombstone_keep);
}

fn modules(node: NodeBuilder) -> NodeBuilder {
    node.service::<Kv>(KvConfig { tombstone_keep: TOMBSTONE_KEEP.get(), ..KvConfig::default() })
}

#[test]
fn a_rolling_restart_can_shorten_the_life_of_tombstones() {
    Fleet::run(0, 2, 8, modules, async |fleet| {
        (0..2).for_each(|node| fleet.start(node));
        sleep(MINUTE / 6).await;
        let operator = fleet.with(0, Node::administration).unwrap();
        let commit = async move { operator.plan().await.and(operator.commit().await) };
        fleet.inside(0, commit).await.unwrap().unwrap();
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
