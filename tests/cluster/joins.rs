//! Joins in which something goes wrong for a while.

use crate::harness::{Machine, become_one, simulate};
use crate::manual::{Thing, Things};
use crate::max_register::MaxRegister;
use crate::{eventually, stop};
use ringwork_core::cluster::metadata::features;
use ringwork_core::module::item_module::OfItems;
use ringwork_core::prelude::ItemFields;
use ringwork_runtime::node::{Node, NodeOptions};

async fn start(options: NodeOptions) -> Node {
    Node::builder(options).service::<OfItems<Things>>(()).service::<MaxRegister>(()).start().await.unwrap()
}

#[test]
fn a_join_ends_after_a_vnode_failed_to_start() {
    simulate(async {
        let (mut one, mut two) = (Machine::new(1), Machine::new(2));
        one.repair.exchanges = 0; // comparisons would start all vnodes
        let first = start(one.options(None, features::own())).await;
        one.gate.refuse(Some("register"));
        let things = first.service::<OfItems<Things>>().unwrap();
        for number in 0..40 {
            let key = format!("key {number}");
            things.at(key.clone()).save(Thing::with_key(key, number)).await.unwrap();
        }

        // The transfers fail at `register`, before they reach the running vnodes of `things`.
        let nodes = [first, start(two.options(Some(one.listen), features::own())).await];
        become_one(&nodes).await;
        let core = nodes[0].core();
        eventually("a transfer has begun", async || !core.generations.outbound().is_empty()).await;
        let failures = core.telemetry.vnode_start_failures.value();
        eventually("it has failed", async || core.telemetry.vnode_start_failures.value() > failures + 2)
            .await;

        one.gate.refuse(None);
        eventually("settled", async || nodes[0].administration().cluster_status().settled).await;
        for node in nodes {
            stop(node).await;
        }
    });
}
