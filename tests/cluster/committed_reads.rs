//! A vnode sends only committed data, also during anti-entropy. With `sync` durability a replica id survives a crash,
//! so a dot that reached another node but was lost locally would be issued twice.

use crate::harness::two_that_are_equal;
use crate::max_register::{Ask, MaxRegister, MaxRegisterReply, NOW};
use crate::{eventually, run, stop};
use ringwork_core::module::vnode::Vnode;
use ringwork_core::ring::KeyHash;
use ringwork_core::routing::quorum::{Count, QuorumOptions};
use ringwork_runtime::node::Node;

const NAMES: usize = 16;

/// Names whose commands this node's own vnodes run.
fn names_of(node: &Node) -> Vec<String> {
    let (core, view) = (node.core(), node.core().ring.load());
    let is_first = |name: &String| {
        let hash = KeyHash::of(MaxRegister::<NOW>::SERVICE, name.as_bytes());
        view.primary_preflist(&hash, core.quorum.n_val).first().is_some_and(|place| place.node == core.id)
    };
    (0..).map(|number| format!("peak {number}")).filter(is_first).take(NAMES).collect()
}

/// Reads the values of the node's own replicas.
async fn own(node: &Node, names: &[String]) -> Vec<u64> {
    let register = node.service::<MaxRegister>().unwrap();
    let one = QuorumOptions { r: Some(Count::One), ..QuorumOptions::default() };
    let mut found = Vec::new();
    for name in names {
        let read = register.key(name.as_bytes()).quorum(one).read(Ask::Get(name.clone())).await.unwrap();
        let MaxRegisterReply::Number(height) = read.unwrap().reply else { panic!("no number") };
        found.push(height);
    }
    found
}

#[test]
fn anti_entropy_sends_only_committed_items() {
    run(async {
        let (machines, nodes) = two_that_are_equal(16).await;

        let names = names_of(&nodes[0]);
        machines[0].gate.close();
        let register = nodes[0].service::<MaxRegister>().unwrap();
        let raise = |name: String| {
            let register = register.clone();
            actix_rt::spawn(async move {
                register.key(name.as_bytes()).run(Ask::Raise(name.clone())).await.unwrap()
            })
        };
        let raises: Vec<_> = names.iter().cloned().map(raise).collect();
        // Hash trees include uncommitted writes, so the replicas differ, and this node starts all their exchanges at
        // once. While it waits for its disk, the other node's comparisons continue.
        let line = |node: usize| nodes[node].core().repair.snapshot()["register"].clone();
        eventually("differences are met", async || line(0).running > 0 || line(0).differed > 0).await;
        let before = line(1);
        eventually("others have ended", async || line(1).equal >= before.equal + 3 * before.pairs as u64)
            .await;
        assert_eq!(own(&nodes[1], &names).await, [0; NAMES], "nothing of it is anywhere but here");

        machines[0].gate.open();
        for raise in raises {
            let written = raise.await.unwrap();
            assert!(matches!(written.reply, Some(MaxRegisterReply::Dot(_, _))), "{written:?}");
        }
        eventually("the other has it", async || own(&nodes[1], &names).await == [1; NAMES]).await;
        for node in nodes {
            stop(node).await;
        }
    });
}
