//! The table of field types.

use super::*;
use futures_util::future::join_all;
use ringwork_runtime::request::CallError;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::UNIX_EPOCH;

/// Has everything that needs a self-describing format.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Profile {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    phone: Option<Phone>,
    #[serde(flatten)]
    more: BTreeMap<String, Value>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(untagged)]
enum Phone {
    Number(u64),
    Text(String),
}

/// 1 can never be read. 2 cannot be read once [`IS_SPOILED`] is set, as after a change of the type.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(try_from = "u8")]
pub(super) struct Fickle(u8);

static IS_SPOILED: AtomicBool = AtomicBool::new(false);

impl TryFrom<u8> for Fickle {
    type Error = &'static str;

    fn try_from(number: u8) -> Result<Self, Self::Error> {
        let is_unreadable = number == 1 || number == 2 && IS_SPOILED.load(Ordering::Relaxed);
        if is_unreadable { Err("not this number") } else { Ok(Self(number)) }
    }
}

#[test]
fn latest_keeps_last_and_counter_counts_once() {
    on_nodes(3, async |cluster| {
        for (node, text) in ["b", "c", "a"].into_iter().enumerate() {
            cluster.at(node).run(SetText(text.into())).await.unwrap();
            assert_eq!(cluster.stored(0).await.text.value(), text);
        }

        let cluster = &*cluster;
        join_all((0..30).map(async |node| cluster.at(node).run(Do::Count).await.unwrap())).await;
        let again = cluster.at(0).save(cluster.stored(0).await).await.unwrap();
        assert_eq!(again.count.total(), 30);
    });
}

#[test]
fn extremes_sets_and_maps_join() {
    on_nodes(3, async |cluster| {
        for (node, (number, name)) in [(5, "m"), (2, "a"), (9, "z"), (4, "k")].into_iter().enumerate() {
            let (mut one, time) = (thing(0), Duration::from_secs(number));
            one.signed.raise(-(number as i64));
            one.highest.raise(-0.5 * number as f64);
            one.lowest.lower(0.5 * number as f64);
            one.last_seen.raise(UNIX_EPOCH + time);
            one.shortest.lower(time);
            one.first_name.lower(name.into());
            one.pair.raise((number % 2, name.into()));
            one.flag.raise(number == 2);
            one.tags.insert(name.into());
            one.scores.entry((number % 2).to_string()).or_default().raise(number);
            cluster.at(node).save(one).await.unwrap();
        }

        let expected = Thing {
            signed: Max(-2),
            highest: Max(-1.0),
            lowest: Min(Some(1.0)),
            last_seen: Max(UNIX_EPOCH + Duration::from_secs(9)),
            shortest: Min(Some(Duration::from_secs(2))),
            first_name: Min(Some("a".into())),
            pair: Max((1, "z".into())),
            flag: Max(true),
            tags: ["a", "k", "m", "z"].map(String::from).into(),
            scores: [("0".into(), Max(4)), ("1".into(), Max(9))].into(),
            ..thing(0)
        };
        assert_eq!(cluster.stored(0).await, expected);
    });
}

#[test]
fn once_refuses_another_value() {
    on_nodes(3, async |cluster| {
        let owned = |name: &str| Thing { owner: Once(name.into()), tags: [name.into()].into(), ..thing(0) };
        cluster.at(0).save(owned("ann")).await.unwrap();
        for (node, other) in ["bob", "al", "zacharias"].into_iter().enumerate() {
            assert_eq!(cluster.at(node + 1).save(owned(other)).await, Err(CallError::Conflict));
            assert_eq!(cluster.at(node).run(Do::Own(other.into())).await, Err(CallError::Conflict));
        }
        assert_eq!(cluster.at(1).save(owned("ann")).await, Ok(owned("ann")));

        cluster.at(2).remove(0).await.unwrap();
        assert_eq!(cluster.at(0).save(owned("bob")).await, Ok(owned("bob")));
    });
}

#[test]
fn ordinary_serde_types_work() {
    on_nodes(3, async |cluster| {
        for value in [
            json!({ "phone": 7 }),
            json!({ "a": [0.1, null, { "b": -1 }] }),
            json!({ "phone": "7" }),
            json!({}),
        ] {
            let profile: Profile = serde_json::from_value(value.clone()).unwrap();
            assert_eq!(cluster.at(0).run(Do::SetProfile(profile.clone())).await, Ok(value));
            assert_eq!(cluster.stored(0).await.profile.value(), &profile);
        }
        assert_eq!(cluster.services[1].list(None, 10).await.unwrap().len(), 1);
    });
}

#[test]
fn unreadable_value_is_refused() {
    on_nodes(1, async |cluster| {
        let refused = cluster.at(0).save(Thing { fickle: Once(Fickle(1)), ..thing(0) }).await;
        assert!(
            matches!(&refused, Err(CallError::Wrong(why)) if why.contains("not this number")),
            "{refused:?}"
        );
        assert_eq!(cluster.at(0).get(0).await, Ok(None));
    });
}

#[test]
fn unreadable_row_is_named_and_removable() {
    on_nodes(1, async |cluster| {
        let all = calls::all_replicas();
        cluster.at(0).quorum(all).save(Thing { fickle: Once(Fickle(2)), ..thing(0) }).await.unwrap();
        cluster.at(0).save(thing(1)).await.unwrap();
        IS_SPOILED.store(true, Ordering::Relaxed);

        cluster.add_node().await;
        become_one(&cluster.nodes).await;
        eventually("the status names the row", async || {
            format!("{:?}", cluster.nodes[0].core().handoff.snapshot().ended).contains("the row \\\"ann")
        })
        .await;

        cluster.at(1).quorum(all).remove(0).await.unwrap();
        settle(&cluster.nodes).await;
        assert_eq!(cluster.at(1).list(None, 10).await, Ok(vec![thing(1)]));
    });
}

#[test]
fn save_after_expiry_starts_anew() {
    on_nodes(3, async |cluster| {
        let until_ms = Max(cluster.at(0).now_ms() + 50);
        cluster.at(0).save(Thing { until_ms, owner: Once("ann".into()), ..thing(0) }).await.unwrap();
        eventually("it expires", async || cluster.at(1).get(0).await == Ok(None)).await;

        let next = Thing { owner: Once("bob".into()), ..thing(0) };
        cluster.at(1).save(next.clone()).await.unwrap();
        assert_eq!(cluster.stored(0).await, next);
    });
}
