//! A sender skips unreadable rows, transfers the others, and reports how many it skipped. Its receiver skips none.

use crate::harness::{Machine, become_one, simulate};
use crate::max_register::{Ask, MaxRegister, MaxRegisterReply, NOW, UNVERSIONED};
use crate::{complete, eventually, get, stop};
use ringwork_core::cluster::metadata::features;
use ringwork_core::module::vnode::Vnode;
use ringwork_core::ring::KeyHash;
use ringwork_core::routing::quorum::Verdict;
use ringwork_runtime::context::handoff_monitor::Direction;
use ringwork_runtime::node::Node;

/// Enough that the transferred partitions have both readable and unreadable rows, in several batches.
const NAMES: u64 = 80;

fn is_spoiled(number: u64) -> bool {
    number.is_multiple_of(2)
}

/// How many ownership transfers out of the node have completed, and how many rows they skipped.
fn given(node: &Node) -> (u64, u64) {
    let totals = node.core().handoff.snapshot().totals[&(Direction::Out, "ownership")];
    (totals.completed, totals.unreadable)
}

#[test]
fn a_transfer_leaves_rows_that_cannot_be_read_behind_and_says_how_many() {
    simulate(async {
        let (mut one, mut two) = (Machine::new(1), Machine::new(2));
        one.limits.handoff_batch_items_max = 2;
        let first = one.start_with::<MaxRegister>(None, features::own()).await;
        let register = first.service::<MaxRegister>().unwrap();
        for number in 1..=NAMES {
            let name = format!("peak {number}");
            let key = || register.key(name.as_bytes());
            assert_eq!(key().run(Ask::Raise(name.clone())).await.unwrap().verdict, Verdict::Done);
            if is_spoiled(number) {
                let spoiled = key().run(Ask::Spoil(name.clone())).await.unwrap();
                assert_eq!(spoiled.reply, Some(MaxRegisterReply::Number(1)));
            }
        }
        let second = two.start_with::<MaxRegister>(Some(one.listen), features::own()).await;
        let nodes = [first, second];
        become_one(&nodes).await;
        eventually("half of the partitions are given", async || {
            let counts = nodes[0].core().handoff.counts();
            given(&nodes[0]).0 == 4 && counts.running_out + counts.waiting == 0
        })
        .await;
        let view = nodes[1].core().ring.load();
        let is_given = |number: &u64| {
            let hash = KeyHash::of(MaxRegister::<NOW>::SERVICE, format!("peak {number}").as_bytes());
            view.state().holder(view.state().size().partition_of(&hash)) == Some(nodes[1].core().id)
        };
        let left_behind = (1..=NAMES).filter(|number| is_spoiled(*number)).filter(is_given).count() as u64;
        assert!(left_behind > 0);
        assert_eq!(given(&nodes[0]).1, left_behind, "each once, wherever a batch ends");
        drop(view);
        let register = nodes[1].service::<MaxRegister>().unwrap();
        for number in (1..=NAMES).filter(|number| !is_spoiled(*number)) {
            let name = format!("peak {number}");
            eventually("it is found by both", async || {
                get(&register, &name).await.is_ok_and(|found| found == complete(MaxRegisterReply::Number(1)))
            })
            .await;
        }
        for node in nodes {
            stop(node).await;
        }
    });
}

#[test]
fn items_that_the_receiver_cannot_read_stay() {
    simulate(async {
        let mut machines = [1, 2].map(Machine::new);
        let first = machines[0].start(None, features::own()).await;
        let register = first.service::<MaxRegister>().unwrap();
        for name in (1..=NAMES).map(|number| format!("peak {number}")) {
            register.key(name.as_bytes()).run(Ask::Raise(name.clone())).await.unwrap();
        }

        let seed = Some(machines[0].listen);
        let nodes = [first, machines[1].start_with::<MaxRegister<UNVERSIONED>>(seed, features::own()).await];
        become_one(&nodes).await;
        tokio::time::sleep(std::time::Duration::from_secs(30)).await;
        assert_eq!(given(&nodes[0]).0, 0);
        assert!(format!("{:?}", nodes[1].core().handoff.snapshot()).contains("cannot be read"));
    });
}
