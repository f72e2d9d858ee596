//! Two nodes whose releases encode items differently, and so compute different fingerprints, do not compare hash trees.
//! They report the mismatch until the older one is upgraded. After that, they send no item that both already have.

use crate::harness::{Machine, become_one, settle, simulate};
use crate::max_register::{BEFORE, Highest, MaxRegister, NOW};
use crate::{eventually, stop};
use ringwork_core::cluster::metadata::features;
use ringwork_core::routing::quorum::{Count, QuorumOptions, Verdict};
use ringwork_runtime::context::repair_monitor::RepairLine;
use ringwork_runtime::node::Node;

const NAMES: u64 = 40;

/// Writes all items to the node's own vnodes; the vnodes of the other release refuse them.
async fn climb<const RELEASE: u16>(node: &Node) {
    let register = node.service::<MaxRegister<RELEASE>>().unwrap();
    let one = QuorumOptions { w: Some(Count::Exactly(1)), ..QuorumOptions::default() };
    for number in 1..=NAMES {
        let name = format!("peak {number}");
        let item = Highest { name: name.clone(), number };
        let written = register.key(name.as_bytes()).quorum(one).merge(item).await.unwrap();
        assert_eq!((written.verdict, written.nodes), (Verdict::Done, vec![node.core().id]));
    }
}

fn line(node: &Node) -> RepairLine {
    node.core().repair.snapshot().get("register").cloned().unwrap_or_default()
}

#[test]
fn nodes_of_releases_that_fingerprint_differently_compare_nothing_and_send_nothing_until_they_are_alike() {
    simulate(async {
        let (mut one, mut two) = (Machine::new(1), Machine::new(2));
        let first = one.start_with::<MaxRegister<NOW>>(None, features::own()).await;
        let second = two.start_with::<MaxRegister<BEFORE>>(Some(one.listen), features::own()).await;
        let nodes = [first, second];
        become_one(&nodes).await;

        // Until the partitions have moved, the second node may hold no replica of a key.
        settle(&nodes).await;
        climb::<NOW>(&nodes[0]).await;
        climb::<BEFORE>(&nodes[1]).await;
        for node in &nodes {
            eventually("it has tried", async || line(node).failed > 0).await;
            let line = line(node);
            let why = line.last_problem.clone().unwrap_or_default();
            assert!(why.contains("items of register are laid out differently there and here"), "{why}");
            assert_eq!((line.differed, line.items_sent, line.items_fetched), (0, 0, 0), "{line:?}");
        }
        let [first, second] = nodes;
        let builds = line(&second).builds;
        assert_eq!(builds, 0, "what was said of each change is in the trees, which are kept over the stop");
        stop(second).await;

        // Upgrade the node. Its hash trees still contain the fingerprints of the previous release.
        let second = two.start_with::<MaxRegister<NOW>>(None, features::own()).await;
        for node in [&first, &second] {
            eventually("all pairs are equal", async || {
                let line = line(node);
                line.pairs > 0 && line.never_equal == 0 && line.trees_ready > 0
            })
            .await;
            let line = line(node);
            assert_eq!((line.differed, line.items_sent, line.items_fetched), (0, 0, 0), "{line:?}");
        }
        assert!(line(&second).builds > 0, "its trees were built anew");
        stop(first).await;
        stop(second).await;
    });
}
