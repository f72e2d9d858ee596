//! All nodes are killed at once. Acknowledged writes are present after they restart.

use ringwork_test_support::cluster::Cluster;
use ringwork_test_support::load::{Load, check_all_there};
use ringwork_test_support::wait::wait_until;

pub(crate) fn acknowledged_writes_survive_killing_all_nodes_at_once() {
    let mut cluster = Cluster::start(3, &["cluster.ring_size=16"]);
    let addresses: Vec<_> = (0..3).map(|number| cluster.address(number)).collect();
    let load = Load::run(&addresses, "before", |load| {
        wait_until("writes are acknowledged", || load.acknowledged().len() > 300);
        for number in 0..3 {
            cluster.kill(number);
        }
    });
    for number in 0..3 {
        cluster.spawn_again(number);
    }
    for number in 0..3 {
        let node = cluster.node_mut(number);
        assert_eq!(node.wait_until_answers("/health/ready"), None, "{}", node.log());
    }
    // Check immediately, without waiting for the nodes to contact each other.
    check_all_there(&addresses, &load.acknowledged());
    let after = Load::run(&addresses, "after", |load| {
        cluster.wait_settled();
        let before = load.acknowledged().len();
        wait_until("more writes are acknowledged", || load.acknowledged().len() > before + 100);
    });
    after.check("after");
    check_all_there(&addresses, &load.acknowledged());
}
