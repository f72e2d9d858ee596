//! Clients of both clusters, a record of what they were told, and the checks of that record.

use super::super::of_kv::{object, update};
use super::super::{Chat, ended_in_kv};
use super::alarms::{Alarms, Step};
use super::sites::{Checked, LINK, STREAM, Sites, Table, pass, require};
use bytes::Bytes;
use futures_util::future::{join, join_all};
use ringwork::kv::{Content, Datatype, PutRequest, Request};
use ringwork_chat::{ChatItem, MessageId};
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::module::item_module::OfItems;
use ringwork_runtime::backup::{self, PAGE_BYTES_MAX, PageSize, rows};
use ringwork_runtime::replication::Goal;
use ringwork_sim::Ended;
use serde_json::{Value, json};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub const MODULES: [&str; 3] = ["kv", "chat", "alarms"];

/// What was acknowledged.
#[derive(Clone, Default)]
struct Record {
    /// Without those that a client has tried to delete.
    objects: BTreeSet<String>,
    members: BTreeSet<String>,
    alarms: BTreeSet<String>,
    additions: i64,
    /// With those whose outcome is unknown.
    additions_max: i64,
}

pub struct Load<'a> {
    sites: &'a Sites,
    serial: Cell<u64>,
    record: RefCell<Record>,
}

impl<'a> Load<'a> {
    pub fn new(sites: &'a Sites) -> Self {
        Self { sites, serial: Cell::new(0), record: RefCell::default() }
    }

    pub fn unique(&self) -> String {
        format!("u{}", self.serial.replace(self.serial.get() + 1))
    }

    pub async fn run(&self, ms: u64) {
        join(self.run_at(0, ms), self.run_at(1, ms)).await;
    }

    pub async fn run_at(&self, site: usize, ms: u64) {
        let world = self.sites.world(site);
        let until = world.now() + Duration::from_millis(ms);
        let client = async |_| {
            while world.now() < until {
                world.asked(false);
                if self.step(site).await {
                    world.asked(true);
                }
                pass(self.sites.below(300)).await;
            }
        };
        join_all((0..3).map(&client)).await;
    }

    /// Makes a random write. Returns whether it was acknowledged.
    async fn step(&self, site: usize) -> bool {
        let name = self.unique();
        match self.sites.below(9) {
            0 => self.put(site, &name).await && self.record.borrow_mut().objects.insert(name),
            1 => self.put(site, &format!("shared{}", self.sites.below(5))).await,
            choice @ (2 | 3) => {
                // The second write may come while the first one is being sent.
                self.put(site, &name).await;
                pass(self.sites.below(500)).await;
                if choice == 2 { self.put(site, &name).await } else { self.delete(site, &name).await }
            }
            4 => {
                let ended = self.update(site, Datatype::Counter, json!(1)).await;
                let mut record = self.record.borrow_mut();
                record.additions += i64::from(ended == Ended::Done);
                record.additions_max += i64::from(ended != Ended::Refused);
                ended == Ended::Done
            }
            5 => {
                // Long members make a set that is kept in parts.
                let member = format!("{name:500}");
                let ended = self.update(site, Datatype::Set, json!({ "add": member })).await;
                ended == Ended::Done && self.record.borrow_mut().members.insert(member)
            }
            6 => self.chat(site, name).await,
            _ => self.set_alarm(site, self.sites.below(2) * self.sites.below(2000)).await,
        }
    }

    pub async fn put(&self, site: usize, key: &str) -> bool {
        let (key, value) = (key.to_owned(), self.unique());
        let put = self.sites.call(site, async move |calls, _| {
            let (store, name, props) = object(calls, &key, None);
            store.put(&Request::new(&name, &props), PutRequest::of(Content::of(&*value))).await.is_ok()
        });
        put.await == Ok(true)
    }

    pub async fn delete(&self, site: usize, key: &str) -> bool {
        let key = key.to_owned();
        let delete = self.sites.call(site, async move |calls, _| {
            let (store, name, props) = object(calls, &key, None);
            store.delete(&Request::new(&name, &props), None, Default::default()).await.is_ok()
        });
        delete.await == Ok(true)
    }

    pub async fn has(&self, site: usize, key: &str) -> Checked<bool> {
        let get = async || {
            let key = key.to_owned();
            let get = self.sites.call(site, async move |calls, _| {
                let (store, name, props) = object(calls, &key, None);
                store.get(&Request::new(&name, &props)).await.map_err(|failure| failure.to_string())
            });
            Ok(get.await??.object.siblings().any(|sibling| !sibling.content.deleted))
        };
        self.sites.until("an object is read", get).await
    }

    async fn update(&self, site: usize, datatype: Datatype, json: Value) -> Ended {
        let updated = self.sites.call(site, async move |calls, _| {
            let (store, name, props) = object(calls, &format!("{datatype:?}"), Some(datatype));
            ended_in_kv(store.update(&Request::new(&name, &props), update(datatype, json)).await)
        });
        updated.await.unwrap_or(Ended::Unknown)
    }

    async fn fetch(&self, site: usize, datatype: Datatype) -> Checked<Value> {
        let fetch = async || {
            let fetch = self.sites.call(site, async move |calls, _| {
                let (store, name, props) = object(calls, &format!("{datatype:?}"), Some(datatype));
                store.fetch(&Request::new(&name, &props)).await.map_err(|failure| failure.to_string())
            });
            Ok(fetch.await??.value.map(|value| value.to_json()).unwrap_or_default())
        };
        self.sites.until("a data type is read", fetch).await
    }

    /// Both clusters use the same users and idempotency keys, and delete each other's messages.
    async fn chat(&self, site: usize, text: String) -> bool {
        let user = format!("user{}", self.sites.below(3));
        let dice = self.sites.below(12);
        let sent = self.sites.call(site, async move |calls, _| {
            let id = MessageId::from_stamp(calls.core().node.stamp_above(HybridTime(0)));
            let content = ringwork_chat::Content { text, from: None };
            let chat = calls.module::<Chat>().unwrap();
            let request = chat.key(user.as_bytes());
            let item = match dice {
                0 => ChatItem::Mark { user, through: id },
                1..4 => ChatItem::Keyed {
                    user,
                    key: dice.to_string(),
                    id,
                    aliases: BTreeSet::new(),
                    content: Some(content),
                },
                _ => ChatItem::Message { user, id, content },
            };
            request.merge(item).await.is_ok()
        });
        sent.await == Ok(true)
    }

    pub async fn set_alarm(&self, site: usize, after_ms: u64) -> bool {
        let name = self.unique();
        let key = name.clone();
        let set = self.sites.call(site, async move |calls, _| {
            calls
                .module::<OfItems<Alarms>>()
                .unwrap()
                .at(key)
                .by_majority()
                .run(Step::Set { after_ms })
                .await
                .is_ok()
        });
        set.await == Ok(true) && self.record.borrow_mut().alarms.insert(name)
    }

    /// The checks for two links, after all faults.
    pub async fn check_all(&self) -> Checked {
        let sites = self.sites;
        sites
            .until("both clusters heal", async || {
                require((0..2).all(|site| sites.world(site).is_whole()), "no")
            })
            .await?;

        let waits = join(sites.wait(0, LINK, Goal::Sent), sites.wait(1, LINK, Goal::Sent)).await;
        waits.0.and(waits.1)?;
        self.check_writes(0).await?;
        self.check_writes(1).await?;

        self.check_alarms().await?;
        self.check_equal().await?;
        let sent = async || {
            let both = [sites.status(0).await?, sites.status(1).await?];
            Checked::Ok(both.map(|status| {
                MODULES.map(|name| status["links"][LINK]["modules"][name]["items_sent"].as_u64().unwrap())
            }))
        };
        let is_silent = async || {
            let before = sent().await?;
            pass(16_000).await;
            require(sent().await? == before, "they go on sending")
        };
        sites.until("the links fall silent", is_silent).await
    }

    /// A cluster has all acknowledged writes, now.
    pub async fn check_writes(&self, site: usize) -> Checked {
        let record = self.record.borrow().clone();
        for key in &record.objects {
            require(self.has(site, key).await?, format!("site {site} lacks the object {key}"))?;
        }

        let count = self.fetch(site, Datatype::Counter).await?.as_i64().unwrap_or(0);
        let possible = record.additions..=record.additions_max;
        require(possible.contains(&count), format!("site {site} counts {count}, not {possible:?}"))?;

        let members = serde_json::from_value(self.fetch(site, Datatype::Set).await?).unwrap_or_default();
        require(record.members.is_subset(&members), format!("site {site} lacks a member of the set"))
    }

    pub async fn check_alarms(&self) -> Checked {
        let have_rung = async || {
            self.record.borrow().alarms.iter().try_for_each(|name| self.sites.bells.check_rung(name))
        };
        self.sites.until("all timers run", have_rung).await
    }

    /// The items of a module, if all their replicas agree.
    pub async fn items(&self, site: usize, module: &'static str) -> Checked<BTreeMap<Bytes, Bytes>> {
        let read = self.sites.call(site, async move |calls, _| {
            let node = &calls.core().node;
            let mut copies = BTreeMap::<_, Vec<_>>::new();
            for partition in node.ring.load_full().size().partitions() {
                let page =
                    backup::read(node, module, partition, (&[], PageSize::AtMost(PAGE_BYTES_MAX))).await;
                let mut page = page.map_err(|error| error.to_string())?.rows.0;
                while let Some((key, item)) = rows::take(&mut page) {
                    copies.entry(key).or_default().push(item);
                }
            }
            Checked::Ok(copies)
        });
        let agreed = |(key, copies): (Bytes, Vec<Bytes>)| {
            require(copies == [&copies[0]; 3], format!("the replicas of {key:?} differ at site {site}"))?;
            Ok((key, copies[0].clone()))
        };
        read.await??.into_iter().map(agreed).collect()
    }

    pub async fn check_equal(&self) -> Checked {
        for module in MODULES {
            let are_equal = async || {
                let (first, second) = (self.items(0, module).await?, self.items(1, module).await?);
                let differing =
                    first.keys().chain(second.keys()).find(|key| first.get(*key) != second.get(*key));
                differing.map_or(Ok(()), |key| {
                    Err(format!("{key:?}: {:?} and {:?}", first.get(key), second.get(key)))
                })
            };
            self.sites.until(&format!("{module} is equal"), are_equal).await?;
        }
        Ok(())
    }

    pub async fn check_stream(&self) -> Checked {
        let items = self.sites.until("the replicas agree", async || self.items(0, "kv").await).await?;
        self.sites.wait(0, STREAM, Goal::Sent).await?;

        let metadata = self.sites.call(0, async |calls, _| calls.core().node.metadata.current()).await?;
        let mut render = ringwork_node::operate::replication::renderer("kv", &metadata).unwrap();
        let mut body = Vec::new();
        items.iter().try_for_each(|(key, item)| render(key, item, "1", &mut body))?;
        let mut expected = Table::default();
        expected.apply(&body);

        let table = self.sites.table.borrow();
        for (item, (_, lines)) in &expected.0 {
            let found = table.0.get(item).map(|(_, lines)| lines);
            require(found == Some(lines), format!("the stream ends with {found:?}, not {lines:?}"))?;
        }
        require(table.0.len() == expected.0.len(), "the stream has further items")
    }
}
