//! The calls about many items: the last ones of a key, all changes of a key, and the best ones of the cluster.

use super::{Thing, Things, on_nodes, thing};
use ringwork::prelude::*;
use serde::{Deserialize, Serialize};

/// Orders the items whose id is at most this one by `signed`.
#[derive(Serialize, Deserialize)]
pub(super) struct BySigned(u32);

impl Ranking<Things> for BySigned {
    const NAME: &str = "signed";

    fn score(&self, thing: &Thing) -> Option<f64> {
        (thing.id <= self.0).then_some(thing.signed.0 as f64)
    }
}

fn ids(things: Result<Vec<Thing>, CallError>) -> Vec<u32> {
    things.unwrap().iter().map(|thing| thing.id).collect()
}

#[test]
fn last_skips_removed_items() {
    on_nodes(3, async |cluster| {
        assert_eq!(ids(cluster.at(0).last(3).await), [0; 0]);
        for id in 0..12 {
            cluster.at(id as usize).save(thing(id)).await.unwrap();
        }
        cluster.services[0].at("bob").save(Thing::with_key("bob".into(), 99)).await.unwrap();
        assert_eq!(ids(cluster.at(1).last(3).await), [9, 10, 11]);

        for id in [6, 7, 8, 9, 11] {
            cluster.at(id as usize).remove(id).await.unwrap();
        }
        assert_eq!(ids(cluster.at(2).last(3).await), [4, 5, 10]);
        assert_eq!(ids(cluster.at(0).last(usize::MAX).await), [0, 1, 2, 3, 4, 5, 10]);
    });
}

#[test]
fn follow_all_shows_each_item_and_each_change() {
    on_nodes(4, async |cluster| {
        cluster.at(0).save(thing(1)).await.unwrap();
        let mut followers: Vec<_> = (0..4).map(|node| cluster.at(node).follow_all().unwrap()).collect();
        let mut expect = async |change| {
            for following in &mut followers {
                assert_eq!(following.next().await.as_ref(), Ok(&change));
            }
        };

        expect((1, Some(thing(1)))).await;
        let flagged = cluster.at(1).save(Thing { flag: Max(true), ..thing(2) }).await.unwrap();
        expect((2, Some(flagged))).await;
        cluster.at(2).remove(1).await.unwrap();
        expect((1, None)).await;
    });
}

#[test]
fn top_has_the_best_of_all_partitions_once() {
    on_nodes(3, async |cluster| {
        let all = QuorumOptions { w: Some(Count::All), ..QuorumOptions::default() };
        for id in 0..50 {
            let key = format!("k{}", id % 20);
            let thing = Thing { signed: Max(i64::from(id * 7 % 50)), ..Thing::with_key(key.clone(), id) };
            cluster.services[0].at(key).quorum(all).save(thing).await.unwrap();
        }
        cluster.services[1].at("k14").quorum(all).remove(14).await.unwrap();

        crate::eventually("replicas are complete", async || {
            cluster.services[2].top(BySigned(0), 1).await.is_ok()
        })
        .await;
        assert_eq!(ids(cluster.services[2].top(BySigned(99), 4).await), [7, 21, 28, 35]);
        assert_eq!(ids(cluster.services[0].top(BySigned(2), 4).await), [2, 1, 0]);
        assert!(matches!(cluster.services[0].top(BySigned(2), 1001).await, Err(CallError::Wrong(_))));
    });
}
