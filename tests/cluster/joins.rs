//! Joins: the order of their moves, and failures on the way.

use crate::harness::{Machine, become_one, settle, simulate};
use crate::manual::{Thing, Things};
use crate::max_register::MaxRegister;
use crate::{eventually, stop};
use ringwork_core::cluster::metadata::features;
use ringwork_core::handoff::order::MoveOrder;
use ringwork_core::ids::Partition;
use ringwork_core::module::item_module::OfItems;
use ringwork_core::prelude::ItemFields;
use ringwork_runtime::cluster::administration::Change;
use ringwork_runtime::node::{Node, NodeOptions};
use std::time::Duration;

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

#[test]
fn moves_keep_copies_apart() {
    simulate(async {
        let (mut machines, mut nodes) = ([1, 2, 3, 4, 5].map(Machine::new), Vec::new());
        let seed = machines[0].listen;
        machines.iter_mut().for_each(|machine| machine.ring_size = 20);
        for machine in &mut machines {
            nodes.push(start(machine.options((!nodes.is_empty()).then_some(seed), features::own())).await);
        }
        become_one(&nodes).await;
        settle(&nodes).await;

        let things = nodes[0].service::<OfItems<Things>>().unwrap();
        for number in 0..100 {
            let key = format!("key {number}");
            things.at(key.clone()).save(Thing::with_key(key, number)).await.unwrap();
        }

        let state = || nodes[0].core().ring.load().state().clone();
        let (before, administration) = (state(), nodes[0].administration());
        administration.stage(Change::Leave { node: Some("n5".into()) }).await.unwrap();
        administration.plan().await.unwrap();
        administration.commit().await.unwrap();
        let order = MoveOrder::of(&before, state().target().owners(), 3, |_| false);
        assert!(!order.waiting.is_empty());

        let moving = async {
            while state().pending().next().is_some() {
                for pair in (0..20).flat_map(|at| [1, 2].map(|by| [at, (at + by) % 20].map(Partition))) {
                    let is_planned = pair.iter().any(|partition| order.crowded.contains(partition));
                    assert!(is_planned || state().holder(pair[0]) != state().holder(pair[1]), "{pair:?}");
                }
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(120), moving).await.unwrap();
        for node in nodes {
            stop(node).await;
        }
    });
}
