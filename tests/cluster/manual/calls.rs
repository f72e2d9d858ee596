//! The tables of what a command and a caller can do.

use super::*;
use futures_util::future::join_all;
use ringwork_core::routing::quorum::{Count, QuorumOptions};
use ringwork_runtime::request::CallError;
use std::cell::RefCell;

const HOUR: Duration = Duration::from_secs(3600);

pub(super) fn all_replicas() -> QuorumOptions {
    QuorumOptions { r: Some(Count::All), w: Some(Count::All), ..QuorumOptions::default() }
}

fn worker(thing: &mut Thing) -> &mut Lease {
    &mut thing.worker
}

#[test]
fn commands_read_and_change_items() {
    on_nodes(3, async |cluster| {
        let steps = [
            (Do::Get(2), json!([null, []])),
            (Do::SaveTag(2, "a".into()), json!(["a"])),
            (Do::SaveTag(2, "b".into()), json!(["a", "b"])),
            (Do::Get(2), json!([["a", "b"], ["a", "b"]])),
            (Do::SaveTag(300, "c".into()), json!(["c"])),
            (Do::SaveTag(10, "d".into()), json!(["d"])),
            (Do::List(None, 9), json!([2, 10, 300])),
            (Do::List(Some(2), 1), json!([10])),
            (Do::Remove(2), Value::Null),
            (Do::List(None, 9), json!([10, 300])),
            (Do::SaveTag(2, "e".into()), json!(["e"])),
            (Do::Replace(2, "f".into()), Value::Null),
            (Do::Get(2), json!([["f"], ["f"]])),
        ];
        for (step, (command, reply)) in steps.into_iter().enumerate() {
            assert_eq!(cluster.at(step).run(command).await, Ok(reply), "step {step}");
        }
    });
}

#[test]
fn commands_know_key_time_and_replica() {
    on_nodes(3, async |cluster| {
        let (mut stamps, mut actors) = (BTreeSet::new(), BTreeSet::new());
        for node in 0..6 {
            let before_ms = cluster.at(node).now_ms();
            let seen = cluster.at(node).run(Do::Context).await.unwrap();
            assert_eq!(seen["key"], KEY);
            assert!((before_ms..=cluster.at(node).now_ms()).contains(&seen["now_ms"].as_u64().unwrap()));
            stamps.extend(seen["stamps"].as_array().unwrap().iter().map(Value::to_string));
            actors.insert(seen["actor"].as_u64().unwrap());
        }
        assert!(stamps.len() == 12 && actors.len() <= 3 && !actors.contains(&0), "{stamps:?} {actors:?}");
    });
}

#[test]
fn callers_save_list_and_remove() {
    on_nodes(3, async |cluster| {
        for id in [300, 2, 10] {
            cluster.at(id as usize).save(thing(id)).await.unwrap();
        }
        assert_eq!(cluster.at(0).list(None, 2).await, Ok(vec![thing(2), thing(10)]));
        assert_eq!(cluster.at(1).list(Some(10), 2).await, Ok(vec![thing(300)]));

        assert_eq!(cluster.at(0).remove_if(10, |thing| thing.flag.0).await, Ok(false));
        assert_eq!(cluster.at(1).remove_if(300, |thing| !thing.flag.0).await, Ok(true));
        for node in 0..30 {
            cluster.at(node).remove(2).await.unwrap();
            cluster.at(node + 1).save(thing(2)).await.unwrap();
            assert_eq!(cluster.at(node + 2).list(None, 9).await, Ok(vec![thing(2), thing(10)]));
        }
    });
}

#[test]
fn reads_join_and_repair() {
    on_nodes(3, async |cluster| {
        let first_only = QuorumOptions { n_val: Some(1), ..QuorumOptions::default() };
        let repairs = || cluster.nodes[0].core().telemetry.read_repairs.value();
        let everywhere = cluster.at(0).quorum(all_replicas());

        cluster.at(1).quorum(first_only).save(thing(1)).await.unwrap();
        assert_eq!(everywhere.get(1).await, Ok(Some(thing(1))));
        eventually("two replicas are repaired", async || repairs() >= 2).await;

        cluster.at(1).quorum(first_only).save(thing(2)).await.unwrap();
        assert_eq!(everywhere.list(Some(1), 9).await, Ok(vec![thing(2)]));
        eventually("two more are repaired", async || repairs() >= 4).await;
    });
}

#[test]
fn follow_shows_each_change() {
    on_nodes(3, async |cluster| {
        for node in 0..3 {
            let mut following = cluster.at(node).follow(0).unwrap();
            assert_eq!(following.next().await, Ok(None));
            cluster.at(node + 1).save(thing(0)).await.unwrap();
            assert_eq!(following.next().await, Ok(Some(thing(0))));
            cluster.at(node + 2).remove(0).await.unwrap();
            assert_eq!(following.next().await, Ok(None));
        }
    });
}

#[test]
fn lease_has_one_holder_for_a_time() {
    on_nodes(3, async |cluster| {
        cluster.at(0).save(thing(0)).await.unwrap();
        let brief = cluster.at(0).claim(0, worker, Duration::from_secs(2)).await.unwrap().unwrap();
        let mut next = None;
        eventually("the lease ends", async || {
            next = cluster.at(1).claim(0, worker, HOUR).await.unwrap();
            next.is_some()
        })
        .await;
        let next = next.unwrap();
        assert!(next.until_ms - HOUR.as_millis() as u64 >= brief.until_ms);

        assert_eq!(cluster.at(2).claim(0, worker, HOUR).await, Ok(None));
        assert_eq!(cluster.at(0).extend(&brief, worker, HOUR).await, Ok(None));
        assert!(cluster.at(2).extend(&next, worker, 2 * HOUR).await.unwrap().is_some());
        assert_eq!(cluster.stored(0).await.worker.holder(next.until_ms + 60_000), Some(next.holder));

        cluster.at(0).run(Do::Close(0)).await.unwrap();
        assert_eq!(cluster.at(1).extend(&next, worker, HOUR).await, Ok(None));
    });
}

#[test]
fn nine_callers_claim_every_item_once() {
    on_threads(3, async |cluster| {
        for id in 0..60 {
            cluster.at(0).save(thing(id)).await.unwrap();
        }

        let (cluster, claimed) = (&*cluster, RefCell::new(Vec::new()));
        let caller = async |node| {
            eventually("all items are claimed", async || {
                let next = cluster.at(node).claim_next(worker, HOUR).await.unwrap();
                claimed.borrow_mut().extend(next.map(|next| next.item.id));
                claimed.borrow().len() >= 60
            })
            .await;
        };
        join_all((0..9).map(caller)).await;

        claimed.borrow_mut().sort_unstable();
        assert_eq!(claimed.take(), Vec::from_iter(0..60));
    });
}

#[test]
fn a_hundred_callers_get_an_item_each() {
    on_nodes(3, async |cluster| {
        for id in 0..100 {
            cluster.at(0).save(thing(id)).await.unwrap();
        }

        let cluster = &*cluster;
        let caller =
            async |node| cluster.at(node).claim_next(worker, HOUR).await.unwrap().map(|next| next.item.id);
        let mut claimed = join_all((0..100).map(caller)).await;

        claimed.sort_unstable();
        assert_eq!(claimed, Vec::from_iter((0..100).map(Some)));
        assert_eq!(caller(0).await, None);
    });
}

#[test]
fn second_replica_runs_repeatable_command() {
    on_threads(3, async |cluster| {
        for (late, machine) in cluster.machines.iter().enumerate() {
            cluster.at(0).quorum(all_replicas()).run(SetText("before".into())).await.unwrap();
            machine.gate.close();
            let first = cluster.at(late).run(SetText("first".into())).await;
            let second = cluster.at(late + 1).run(SetText("second".into())).await;
            machine.gate.open();

            assert_eq!((first, second), (Ok(()), Ok(())));
            let stored = cluster.at(late).quorum(all_replicas()).get(0).await.unwrap().unwrap();
            assert_eq!(stored.text.value(), "second");
        }
    });
}

#[test]
fn options_set_quorum_and_deadline() {
    on_threads(3, async |cluster| {
        cluster.at(0).quorum(all_replicas()).save(thing(0)).await.unwrap();
        cluster.machines[2].gate.close();
        let hurried = cluster.at(0).quorum(all_replicas()).within(Duration::from_secs(1));
        let hurried = tokio::time::timeout(Duration::from_secs(9), hurried.save(thing(1))).await;
        cluster.machines[2].gate.open();
        assert_eq!(hurried, Ok(Err(CallError::Unknown)));

        stop(cluster.nodes.pop().unwrap()).await;
        eventually("two owners are enough", async || {
            cluster.at(0).by_majority().save(thing(2)).await.is_ok()
        })
        .await;
        stop(cluster.nodes.pop().unwrap()).await;
        eventually("fallbacks take writes", async || cluster.at(0).save(thing(3)).await.is_ok()).await;
        assert!(matches!(cluster.at(0).by_majority().save(thing(4)).await, Err(CallError::Refused(_))));
        assert!(matches!(cluster.at(0).by_majority().get(0).await, Err(CallError::Refused(_))));
        assert!(matches!(cluster.at(0).claim(0, worker, HOUR).await, Err(CallError::Refused(_))));
    });
}
