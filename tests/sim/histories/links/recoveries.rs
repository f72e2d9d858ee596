//! The ways to recover, each at one of two linked clusters. The other one has everything before, so nothing may be
//! lost.

use super::super::of_kv::{object, update};
use super::super::{Calls, Kv};
use super::load::Load;
use super::sites::{Checked, LINK, Sites, Weather, pass, require};
use bytes::Bytes;
use futures_util::future::join;
use ringwork::kv::{Datatype, ObjectName, Request};
use ringwork_core::cluster::metadata::Metadata;
use ringwork_core::ids::ClusterId;
use ringwork_core::module::recovery::{self, Goal as RecoveryGoal};
use ringwork_core::routing::quorum::QuorumDefaults;
use ringwork_kv::recovery::Objects;
use ringwork_kv::{KvItem, directory};
use ringwork_runtime::backup;
use ringwork_runtime::cluster::administration::Change;
use ringwork_runtime::context::metadata;
use ringwork_runtime::replication::Goal;
use ringwork_sim::history::MachineEvent;
use serde_json::json;

pub const RECOVERIES: [&str; 8] = [
    "rebuild",
    "old-copy",
    "old-copies",
    "forced-removal",
    "restore",
    "undelete",
    "rollback",
    "new-definition",
];
/// Enough for a vnode to sum up the first ones.
const INCREMENTS: i64 = 45;

struct Recovery<'a> {
    sites: &'a Sites,
    load: &'a Load<'a>,
    site: usize,
}

pub async fn recover(sites: &Sites, load: &Load<'_>, name: &'static str, site: usize) -> Checked {
    let recovery = Recovery { sites, load, site };
    recovery.settle().await?;
    // Nodes may have come and gone.
    sites.until("the links get new URLs", async || sites.link_both().await).await?;

    let world = sites.world(site);
    world.note(&format!("the recovery {name} begins at site {site}"));
    let serving = world.serving();
    let one = serving[1 + sites.below(serving.len() as u64 - 1) as usize];
    match name {
        "rebuild" | "forced-removal" => recovery.lose(one, name == "rebuild").await?,
        "old-copy" => recovery.set_back(&[one]).await?,
        "old-copies" => recovery.set_back(&serving).await?,
        "restore" => recovery.restore().await?,
        "undelete" | "rollback" => recovery.take_back(name == "rollback").await?,
        _ => recovery.define_anew().await?,
    }
    *world.happened.borrow_mut().entry(name).or_default() += 1;

    // A wait must be enough, without any further time.
    recovery.settle().await?;
    recovery.sync().await?;
    load.check_writes(0).await.and(load.check_writes(1).await).map_err(|why| format!("after {name}: {why}"))
}

impl Recovery<'_> {
    async fn settle(&self) -> Checked {
        let is_settled = |site| {
            let world = self.sites.world(site);
            let is_settled = |node: &u8| {
                world.status(*node).is_some_and(|status| status.settled)
                    && world.machine(*node).lacks().is_none()
            };
            world.is_whole() && world.serving().iter().all(is_settled)
        };
        self.sites.until("both clusters settle", async || require((0..2).all(is_settled), "no")).await
    }

    async fn sync(&self) -> Checked {
        self.sites.wait(self.site, LINK, Goal::Sent).await?;
        self.sites.wait(1 - self.site, LINK, Goal::Sent).await.map(drop)
    }

    fn note_loss(&self, node: u8) {
        let world = self.sites.world(self.site);
        world.history.borrow_mut().wipes.push(MachineEvent { node, at: world.now() });
    }

    async fn lose(&self, node: u8, comes_back: bool) -> Checked {
        let world = self.sites.world(self.site);
        self.sync().await?;
        let strike = async {
            pass(self.sites.below(1500)).await;
            self.note_loss(node);
            world.machine(node).wipe(&world.around, self.sites.below(2) == 0).await;
            if comes_back {
                pass(self.sites.below(3000)).await;
                world.start(node);
                return Ok(());
            }

            world.invited.borrow_mut().retain(|other| *other != node);
            let remove = async || {
                let (at, name) = (world.serving()[0], format!("n{node}"));
                let status = world.status(at).ok_or("no status")?;
                if status.claimant.as_ref() == Some(&name) {
                    let down = name.clone();
                    world.administer(at, move |administration| administration.mark_down(&down)).await?;
                }
                world.change(at, Change::ForceRemove { node: name }).await
            };
            self.sites.until("the node is removed", remove).await
        };
        join(strike, self.load.run_at(1 - self.site, 3000)).await.0
    }

    async fn set_back(&self, nodes: &[u8]) -> Checked {
        let world = self.sites.world(self.site);
        let is_live = self.sites.below(2) == 0;
        for node in nodes.iter().filter(|_| !is_live) {
            world.machine(*node).kill(&world.around).await;
        }
        let copies = Vec::from_iter(nodes.iter().map(|node| world.machine(*node).disk.copy()));
        nodes.iter().for_each(|node| world.start(*node));
        self.settle().await?;
        self.load.run(2000).await;
        self.sync().await?;

        let in_place = self.sites.below(2) == 0;
        for (node, copy) in nodes.iter().zip(&copies) {
            self.note_loss(*node);
            world.machine(*node).set_back(&world.around, copy, in_place).await;
        }
        self.load.run_at(1 - self.site, self.sites.below(2000)).await;
        nodes.iter().for_each(|node| world.start(*node));
        Ok(())
    }

    async fn merge(&self, items: Vec<Bytes>) -> Checked {
        let merge = async |calls: Calls<Kv>, _| backup::restore(&calls.core().node, "kv", items).await;
        self.sites.call(self.site, merge).await?.map_err(|error| error.to_string())
    }

    async fn restore(&self) -> Checked {
        let saved = self.sites.until("a backup", async || self.load.items(self.site, "kv").await).await?;
        self.load.run(2000).await;
        join(self.merge(saved.into_values().collect()), self.load.run(1000)).await.0
    }

    /// The counter of a map is deleted or wrong. The other cluster counts before it learns of that, and afterwards.
    async fn take_back(&self, is_rollback: bool) -> Checked {
        let (sites, site, key) = (self.sites, self.site, self.load.unique());
        self.count(&key, 700).await?;
        self.sync().await?;
        let saved = self.item(&key).await?;

        sites.weather[..2].iter().for_each(|weather| weather.set(Weather::Cut));
        require(is_rollback || self.load.delete(site, &key).await, "the map is not deleted")?;
        for _ in 0..INCREMENTS {
            self.count(&key, 1).await?;
        }
        let id = sites.below(u64::MAX);
        require(!self.is_in_step(id, true).await?, "links that are cut count as in step")?;

        sites.weather[..2].iter().for_each(|weather| weather.set(Weather::Calm));
        sites
            .until("the links are in step", async || require(self.is_in_step(id, true).await?, "no"))
            .await?;
        let now_ms = sites.call(site, async |calls, _| calls.core().node.clock.wall_ms()).await?;
        let goal = if is_rollback { RecoveryGoal::rollback(now_ms) } else { RecoveryGoal::undelete(now_ms) };
        let rules = Objects::new(goal, Metadata::new(ClusterId([0; 16])), Metadata::new(ClusterId([0; 16])));
        self.merge(recovery::run_over(rules, &[saved], &[self.item(&key).await?])?.writes).await?;

        let id = sites.below(u64::MAX);
        sites
            .until("the other site has it", async || require(self.is_in_step(id, false).await?, "no"))
            .await?;
        for _ in 0..INCREMENTS {
            self.count(&key, 1).await?;
        }
        self.sync().await?;

        let expected = 700 + INCREMENTS * if is_rollback { 1 } else { 2 };
        let value =
            Datatype::Map.value_of(&self.item(&key).await?.object).map_err(|error| error.to_string())?;
        let value = value.map(|value| value.to_json());
        require(
            value == Some(json!({ "n_counter": expected })),
            format!("the map has {value:?}, not {expected}"),
        )
    }

    async fn is_in_step(&self, id: u64, is_both_ways: bool) -> Checked<bool> {
        let polled = self.sites.operate(self.site, async move |links| {
            links.poll_for_recovery(&["kv".to_owned()], is_both_ways, Some(id)).await
        });
        Ok(polled.await?.partitions_left == 0)
    }

    /// At the other site.
    async fn count(&self, key: &str, amount: i64) -> Checked {
        let key = key.to_owned();
        let counted = self.sites.call(1 - self.site, async move |calls, _| {
            let (store, name, props) = object(calls, &key, Some(Datatype::Map));
            let update = update(Datatype::Map, json!({ "update": { "n_counter": amount } }));
            store
                .update(&Request::new(&name, &props), update)
                .await
                .map(drop)
                .map_err(|error| error.to_string())
        });
        counted.await?
    }

    async fn item(&self, key: &str) -> Checked<KvItem> {
        let items =
            self.sites.until("the replicas agree", async || self.load.items(self.site, "kv").await).await?;
        let name = ObjectName::new("default", b"b", key.as_bytes()).unwrap();
        recovery::joined(&[items.get(name.bytes()).ok_or("the map is missing")?.clone()])
    }

    /// The properties of the bucket are set, removed and set again. They decide which siblings a stream shows.
    async fn define_anew(&self) -> Checked {
        for keeps_siblings in [Some(true), None, Some(self.sites.below(2) == 0)] {
            let changed = self.sites.call(self.site, async move |calls, _| {
                let change = metadata::change(&calls.core().node, move |metadata, at| {
                    let props = json!({ "allow_mult": keeps_siblings, "r": 2 }).as_object().unwrap().clone();
                    match keeps_siblings {
                        Some(_) => directory::set_bucket(
                            metadata,
                            ("default", b"b"),
                            &props,
                            QuorumDefaults::of(3),
                            at,
                        ),
                        None => directory::reset_bucket(metadata, "default", b"b", 3, at).map(drop),
                    }
                    .unwrap();
                    Ok(())
                });
                change.await.map(drop).map_err(|refusal| refusal.detail)
            });
            changed.await??;
            self.load.run(700).await;
        }

        let are_equal = async |site| {
            let definitions = self.sites.status(site).await?["links"][LINK]["definitions"].take();
            require(definitions == json!([]), format!("site {site} says {definitions}"))
        };
        let copied = self.sites.operate(self.site, async |links| {
            links.copy_or_replace_definitions(LINK, Default::default(), true).await
        });
        require(copied.await?.different.is_empty(), "the definition is not replaced")?;
        self.sites
            .until("the definitions are equal", async || are_equal(0).await.and(are_equal(1).await))
            .await
    }
}
