//! Joins: the order of their moves, and failures on the way.

use crate::harness::{Machine, become_one, settle, simulate};
use crate::manual::{Thing, Things};
use crate::max_register::{Ask, MaxRegister};
use crate::{eventually, item, stop};
use ringwork_core::cluster::metadata::features;
use ringwork_core::gossip::detector::Availability;
use ringwork_core::handoff::order::MoveOrder;
use ringwork_core::ids::Partition;
use ringwork_core::module::item_module::OfItems;
use ringwork_core::prelude::ItemFields;
use ringwork_core::routing::quorum::{Count, QuorumOptions};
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

#[test]
fn a_leave_does_not_wait_for_a_member_that_is_marked_down() {
    for is_marked_first in [true, false] {
        simulate(async {
            let (mut machines, mut nodes) = ([1, 2, 3, 4, 5].map(Machine::new), Vec::new());
            let seed = machines[0].listen;
            machines.iter_mut().for_each(|machine| (machine.ring_size, machine.repair.exchanges) = (20, 0));
            for machine in &mut machines {
                nodes
                    .push(start(machine.options((!nodes.is_empty()).then_some(seed), features::own())).await);
            }
            become_one(&nodes).await;
            settle(&nodes).await;

            // The node that is to leave gets hints for the one that is down.
            let (down, leaver) = (nodes.pop().unwrap(), nodes.pop().unwrap());
            let (down_id, is_claimant) =
                (down.core().id, down.administration().ring_status().claimant == Some("n5".into()));
            stop(down).await;
            let is_down = async || nodes[0].core().ring.load().availability(down_id) == Availability::Down;
            eventually("n5 is down", is_down).await;
            let register = nodes[0].service::<MaxRegister>().unwrap();
            let keys = Vec::from_iter((0..100).map(|number| format!("key {number}")));
            let all = QuorumOptions { w: Some(Count::All), r: Some(Count::All), ..QuorumOptions::default() };
            for key in &keys {
                register.key(key.as_bytes()).quorum(all).merge(item(key, 7)).await.unwrap();
            }
            assert!(!leaver.core().strays.marked().is_empty());

            let administration = nodes[0].administration();
            if is_marked_first || is_claimant {
                administration.mark_down("n5").await.unwrap();
            }
            let leave =
                async || administration.stage(Change::Leave { node: Some("n4".into()) }).await.is_ok();
            eventually("the leave is staged", leave).await;
            administration.plan().await.unwrap();
            administration.commit().await.unwrap();
            administration.mark_down("n5").await.unwrap();
            tokio::time::timeout(Duration::from_secs(120), leaver.core().ending()).await.unwrap();
            stop(leaver).await;

            // No replicas are compared, so n5 has only what has come as hints.
            nodes.push(start(machines[4].options(Some(seed), features::own())).await);
            settle(&nodes).await;
            for key in &keys {
                let read = register.key(key.as_bytes()).quorum(all).read(Ask::Get(key.as_str().into())).await;
                assert!(read.unwrap().is_ok());
            }
            assert_eq!(nodes[0].core().telemetry.read_repairs.value(), 0);
            for node in nodes {
                stop(node).await;
            }
        });
    }
}
