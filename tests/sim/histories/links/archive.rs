//! An archive follows the first cluster through faults, and is then restored into the second one. Its service is the
//! loop here, which loses some answers and takes a full backup when a step asks for one.

use super::super::Chat;
use super::load::{Load, MODULES};
use super::sites::{Checked, Sites, pass, require};
use bytes::Bytes;
use futures_util::future::{join, join_all, join3};
use ringwork_chat::{ChatItem, Content, MessageId};
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::module::vnode::Item;
use ringwork_core::routing::quorum::{Count, QuorumOptions, Verdict};
use ringwork_runtime::backup::{self, PAGE_BYTES_MAX, PageSize, rows};
use ringwork_runtime::internal::replication::archive::{self, Cursor, StepOrder};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

const CATCHING_UP_STEPS_MAX: usize = 4000;

/// The copies of each key.
type Items = BTreeMap<Bytes, BTreeSet<Bytes>>;

struct Service<'a> {
    sites: &'a Sites,
    cursor: RefCell<Cursor>,
    segment: Cell<u64>,
    needs_backup: Cell<bool>,
    backups: Cell<u64>,
    modules: RefCell<BTreeMap<String, Items>>,
    /// The keys of the messages that a majority of their replicas has acknowledged.
    acknowledged: RefCell<Vec<Vec<u8>>>,
    /// How many of them the last complete step has promised.
    promised: Cell<usize>,
    is_running: Cell<bool>,
}

impl Service<'_> {
    fn store(&self, module: &str, mut page: Bytes, flag_bytes: usize) {
        let mut modules = self.modules.borrow_mut();
        let items = modules.entry(module.to_owned()).or_default();
        while let Some((key, item)) = rows::take(&mut page) {
            items.entry(key).or_default().insert(item.slice(flag_bytes..));
        }
    }

    /// Returns whether the archive has everything. The error is a broken promise.
    async fn step(&self) -> Checked<bool> {
        let order = StepOrder {
            archive: "simulated".to_owned(),
            segment: self.segment.get(),
            needs_backup: self.needs_backup.get(),
            cursor: self.cursor.borrow().clone(),
            ..StepOrder::default()
        };
        let acknowledged_before = self.acknowledged.borrow().len();
        let answer = self.sites.operate(0, async move |links| archive::step(&links, &order).await).await;

        // The answer can be lost, or the service can crash before it has stored that.
        let Some((outcome, items)) = answer.ok().filter(|_| self.sites.below(8) > 0) else {
            return Ok(false);
        };
        let mut items = Bytes::from(items);
        while let Some((module, page)) = rows::take(&mut items) {
            self.store(str::from_utf8(&module).unwrap(), page, 1);
        }
        self.cursor.replace(outcome.cursor);
        self.segment.update(|segment| segment + 1);

        if let Some(loss) = outcome.loss {
            self.sites.world(0).note(&format!("the archive needs a full backup: {loss}"));
            self.needs_backup.set(true);
        }
        if self.needs_backup.get() {
            self.needs_backup.set(self.back_up().await.is_err());
            return Ok(false);
        }

        if outcome.is_complete {
            let modules = self.modules.borrow();
            let has = |key: &[u8]| modules.get("chat").is_some_and(|items| items.contains_key(key));
            let missing =
                self.acknowledged.borrow()[..acknowledged_before].iter().filter(|key| !has(key)).count();
            require(missing == 0, format!("a complete step lacks {missing} acknowledged messages"))?;
            self.promised.set(acknowledged_before);
        }
        Ok(outcome.is_complete)
    }

    async fn back_up(&self) -> Checked {
        for module in MODULES {
            let read = self.sites.call(0, async move |calls, _| {
                let node = &calls.core().node;
                let mut pages = Vec::new();
                for partition in node.ring.load_full().size().partitions() {
                    let page =
                        backup::read(node, module, partition, (&[], PageSize::AtMost(PAGE_BYTES_MAX))).await;
                    pages.push(page.map_err(|error| error.to_string())?.rows.0);
                }
                Checked::Ok(pages)
            });
            read.await??.into_iter().for_each(|page| self.store(module, page, 0));
        }
        self.backups.update(|count| count + 1);
        Ok(())
    }

    async fn catch_up(&self) -> Checked {
        for _ in 0..CATCHING_UP_STEPS_MAX {
            if self.step().await? {
                return Ok(());
            }
            pass(50).await;
        }
        Err("the archive does not catch up".to_owned())
    }

    /// Follows the cluster and sends messages to it, until `work` has ended.
    async fn during(&self, work: impl Future<Output = ()>) -> Checked {
        self.is_running.set(true);
        let work = async {
            work.await;
            self.is_running.set(false);
        };
        let follow = async {
            while self.is_running.get() {
                self.step().await?;
                // Sometimes the service is down for a while.
                let is_down = self.sites.below(25) == 0;
                pass(self.sites.below(if is_down { 8000 } else { 600 })).await;
            }
            Ok(())
        };
        let send = async {
            while self.is_running.get() {
                self.send().await;
                pass(self.sites.below(60)).await;
            }
        };
        join3(work, follow, send).await.1
    }

    async fn send(&self) {
        let user = format!("strict{}", self.sites.below(40));
        let sent = self.sites.call(0, async move |calls, _| {
            let id = MessageId::from_stamp(calls.core().node.stamp_above(HybridTime(0)));
            let chat = calls.module::<Chat>().unwrap();
            let majority = Some(Count::Quorum);
            let options = QuorumOptions { w: majority, pw: majority, ..QuorumOptions::default() };
            let request = chat.key(user.as_bytes()).quorum(options);

            let item = ChatItem::Message { user, id, content: Content { text: "x".to_owned(), from: None } };
            let key = item.key();
            request.merge(item).await.is_ok_and(|written| written.verdict == Verdict::Done).then_some(key)
        });
        if let Ok(Some(key)) = sent.await {
            self.acknowledged.borrow_mut().push(key);
        }
    }

    async fn restore(&self) -> Checked {
        for (module, items) in self.modules.take() {
            let copies = Vec::from_iter(items.into_values().flatten());
            let merge = self
                .sites
                .call(1, async move |calls, _| backup::restore(&calls.core().node, &module, copies).await);
            merge.await?.map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    fn require_backups(&self, count: u64, after: &str) -> Checked {
        let holds = self.backups.get() == count || !super::keeps_all_marks();
        require(holds, format!("the archive needs a full backup after {after}"))
    }
}

pub async fn run(sites: &Sites) -> Checked {
    let (cursor, segment, backups, modules, acknowledged, promised, is_running) = Default::default();
    let needs_backup = Cell::new(true);
    let service = Service {
        sites,
        cursor,
        segment,
        needs_backup,
        backups,
        modules,
        acknowledged,
        promised,
        is_running,
    };
    let load = Load::new(sites);
    let world = sites.world(0);

    load.run_at(0, 1000).await;
    service.catch_up().await?;
    service.catch_up().await?;
    let backups = service.backups.get();

    // While one node is down, the others have all that the archive needs.
    let last = *world.serving().last().ok_or("no node serves")?;
    world.machine(last).kill(&world.around).await;
    service.during(load.run_at(0, 3000)).await?;
    // With few marks it needs a full backup, and the one here reads all replicas.
    if super::keeps_all_marks() {
        service.catch_up().await?;
    }
    world.start(last);
    service.during(load.run_at(0, 5000)).await?;
    service.catch_up().await?;
    service.require_backups(backups, "the loss of one node")?;

    let kill_all = async {
        pass(sites.below(2000)).await;
        let nodes = world.serving();
        join_all(nodes.iter().map(|node| world.machine(*node).kill(&world.around))).await;
        nodes.iter().for_each(|node| world.start(*node));
    };
    service.during(async { join(load.run_at(0, 4000), kill_all).await.0 }).await?;
    service.catch_up().await?;
    service.require_backups(backups, "a restart of all nodes")?;

    service.during(async { join(load.run_at(0, 20_000), super::disturb(sites, 0, 18_000)).await.0 }).await?;
    sites.until("the cluster heals", async || require(world.is_whole(), "no")).await?;
    load.check_alarms().await?;
    // Jobs write their results after they have run.
    pass(30_000).await;
    for module in MODULES {
        sites.until("the replicas agree", async || load.items(0, module).await).await?;
    }
    service.catch_up().await?;
    require(service.promised.get() > 0, "no message was acknowledged")?;

    // The target holds its jobs back, as during any restore.
    let target = sites.world(1);
    for node in target.serving() {
        target.machine(node).core().ok_or("a node is down")?.metadata.restore().await_if_new();
    }
    service.restore().await?;
    load.check_writes(1).await?;
    load.check_equal().await
}

/// A value and its tombstone are restored when that has expired.
pub async fn expired_tombstone(sites: &Sites) -> Checked {
    let load = Load::new(sites);
    let saved = async || sites.until("the replicas agree", async || load.items(0, "kv").await).await;
    load.put(0, "old").await;
    let value = saved().await?;
    load.delete(0, "old").await;
    let copies = Vec::from_iter(saved().await?.into_values().chain(value.into_values()));
    require(copies.len() == 2, "the tombstone was not read")?;

    pass(200_000).await;
    let merge = sites.call(1, async move |calls, _| backup::restore(&calls.core().node, "kv", copies).await);
    merge.await?.map_err(|error| error.to_string())?;
    require(!load.has(1, "old").await?, "a deleted object has come back")
}
