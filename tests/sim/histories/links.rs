//! Two linked clusters with different rings and clocks, and a stream from the first one. `sites` has the clusters and
//! the network between them, `load` the clients and the checks, `recoveries` what operators do after an accident,
//! `alarms` a module with jobs, and `archive` the other reader of the same feeds.

mod alarms;
mod archive;
mod load;
mod recoveries;
mod sites;

use super::lagging_replicas::calls_at;
use alarms::{Alarm, Alarms, Step};
use futures_util::future::{join, join_all, join4, try_join_all};
use load::Load;
use recoveries::{RECOVERIES, recover};
use ringwork_core::knobs;
use ringwork_core::module::item_module::{ItemsCommand, OfItems};
use ringwork_runtime::replication::Goal;
use ringwork_runtime::storage::Durability;
use ringwork_sim::faults;
use ringwork_sim::plan::Plan;
use ringwork_sim::world::Report;
use sites::{Checked, LINK, STREAM, Sites, TO_STREAM, Weather, pass, require};
use std::time::Duration;

/// The names for `--history`.
pub const ALL: [&str; 14] = [
    "archive",
    "archive-expiry",
    "links",
    "link-recoveries",
    "link-jobs",
    "link-job-data",
    "link-failover",
    "link-power-loss",
    "link-expiry",
    "link-takeover",
    "link-early-takeover",
    "link-clock",
    "link-no-majority",
    "link-first-copy",
];

/// The faults within a cluster. None of them loses an acknowledged write.
const FAULTS: [&str; 14] = [
    "halves",
    "isolate",
    "kill",
    "late-packets",
    "latency",
    "loss",
    "membership",
    "partial-cut",
    "pause",
    "power-loss",
    "reset",
    "slow-disk",
    "starve",
    "stop",
];
const TEN_DAYS: Duration = Duration::from_secs(10 * 86_400);

pub fn run(name: &str, seed: u64, readable: bool) -> Report {
    let plans = [0, 1].map(|site| plan(name, seed, site));
    let forgets_soon = matches!(name, "archive-expiry" | "link-expiry" | "link-early-takeover");
    let tombstone_keep = if forgets_soon { Duration::from_secs(60) } else { TEN_DAYS };
    knobs::shrink((matches!(name, "links" | "archive") && seed % 3 == 1).then_some(seed));

    let name = name.to_owned();
    let report = sites::run(plans, tombstone_keep, readable, async move |sites| match name.as_str() {
        "archive" => archive::run(sites).await,
        "archive-expiry" => archive::expired_tombstone(sites).await,
        "link-recoveries" => all_recoveries(sites, seed as usize % 2).await,
        "link-jobs" => jobs_run_once(sites).await,
        "link-job-data" => job_data(sites).await,
        "link-failover" => failover(sites).await,
        "link-power-loss" => power_loss(sites).await,
        "link-expiry" => expiry(sites).await,
        "link-takeover" => takeover(sites).await,
        "link-early-takeover" => early_takeover(sites).await,
        "link-clock" => clock_ahead(sites).await,
        "link-no-majority" => no_majority(sites).await,
        "link-first-copy" => first_copy(sites).await,
        _ => all_faults(sites).await,
    });
    knobs::shrink(None);
    report
}

fn plan(name: &str, seed: u64, site: u64) -> Plan {
    let drawn = Plan::of(seed ^ site << 60, |_| "kv");
    let is_random = name == "links" || (name, site) == ("archive", 0);
    let ahead_ms = if is_random { [0, 700, -3000, 20_000][seed as usize / 3 % 4] * site as i64 } else { 0 };
    Plan {
        founders: match name {
            "links" => drawn.founders.min(4),
            "archive" => drawn.founders.clamp(3, 4),
            // Three members would correct each other's clocks for a while.
            "link-clock" => 2,
            _ => 3,
        },
        spares: u8::from(is_random),
        ring_size: if name == "link-no-majority" { 16 } else { [9, 15][((seed + site) % 2) as usize] },
        durability: if name == "link-power-loss" { Durability::Os } else { drawn.durability },
        skews_ms: (0..5).map(|node| drawn.skews_ms[node % 3] % 100 + ahead_ms).collect(),
        rebuild_interval: TEN_DAYS,
        transfer_bytes_per_second: None,
        keys: 0,
        faults: Vec::new(),
        faults_for: Duration::ZERO,
        ..drawn
    }
}

fn keeps_all_marks() -> bool {
    ["dirty keys", "marks of a feed of a link"].iter().all(|name| knobs::bound(name, 9) == 9)
}

async fn all_faults(sites: &Sites) -> Checked {
    let load = Load::new(sites);
    load.run_at(0, 2000).await;
    sites.link_both().await?;
    sites.add_stream().await?;

    let weather = async {
        for _ in 0..8 {
            let weather = [Weather::Calm, Weather::Lossy, Weather::Lossy, Weather::Narrow, Weather::Cut];
            let weather = weather[sites.below(5) as usize];
            sites.weather[sites.below(3) as usize].set(weather);
            pass(sites.below(5000)).await;
        }
    };
    join4(load.run(20_000), disturb(sites, 0, 18_000), disturb(sites, 1, 18_000), weather).await;
    sites.weather.iter().for_each(|weather| weather.set(Weather::Calm));

    let recovery = RECOVERIES[sites.below(RECOVERIES.len() as u64) as usize];
    recover(sites, &load, recovery, sites.below(2) as usize).await?;
    load.check_all().await?;
    load.check_stream().await
}

async fn all_recoveries(sites: &Sites, site: usize) -> Checked {
    let load = Load::new(sites);
    sites.link_both().await?;
    sites.add_stream().await?;
    load.run(1000).await;
    for recovery in RECOVERIES {
        recover(sites, &load, recovery, site).await?;
    }
    load.check_all().await?;
    load.check_stream().await
}

/// Injects faults into one cluster, and undoes them.
async fn disturb(sites: &Sites, site: usize, ms: u64) {
    let world = sites.world(site);
    let mut kinds = faults::all();
    kinds
        .retain(|kind| FAULTS.contains(&kind.name()) && (sites.below(2) == 0 || kind.name() == "membership"));
    kinds.retain(|kind| kind.name() != "power-loss" || world.plan().durability == Durability::Sync);

    world.around.faults_on.set(true);
    let one = async |_| {
        pass(sites.below(ms)).await;
        let kind = kinds[sites.below(kinds.len() as u64) as usize];
        if kind.happen(&world, &mut world.draw()).await {
            *world.happened.borrow_mut().entry(kind.name()).or_default() += 1;
        }
    };
    join_all((0..sites.below(8)).map(&one)).await;
    world.around.faults_on.set(false);
    world.around.network.mend_all();
}

/// Both clusters start jobs while their owner moves there and back.
async fn jobs_run_once(sites: &Sites) -> Checked {
    let load = Load::new(sites);
    sites.link_both().await?;
    let moves = async {
        for site in [1, 0] {
            pass(3000).await;
            sites.operate(site, async |links| links.take_jobs(false).await).await?;
            sites.until("the jobs move", async || require(sites.runs_jobs(site).await?, "they stay")).await?;
        }
        Checked::Ok(())
    };
    join(load.run(20_000), moves).await.1?;
    load.check_all().await?;

    // A move that cannot end is cancelled.
    sites.weather[0].set(Weather::Cut);
    sites.operate(0, async |links| links.remove(LINK).await).await?;
    sites.operate(1, async |links| links.take_jobs(false).await).await?;
    pass(5000).await;
    require(sites.runs_jobs(0).await?, "no cluster runs jobs")?;
    sites.bells.check_once()
}

/// Each item of a timer's key is at only one replica, and the timer runs in the other cluster. The second half of the
/// keys is compared in small pages.
async fn job_data(sites: &Sites) -> Checked {
    sites.link_both().await?;
    sites.wait(1, LINK, Goal::Sent).await?;

    let ring = async |number| {
        let name = format!("key{number}");
        let key = name.clone();
        let parts = Alarm::parts(&name).map(|part| (sites.below(3) as usize, part));
        let scatter = sites.call(1, async move |calls, _| {
            let alarms = calls.module::<OfItems<Alarms>>().unwrap();
            let replicas = alarms.preflist(key.as_bytes(), 3);
            for (replica, part) in parts {
                let save = ItemsCommand::Save(Box::new(part));
                alarms.sync_command(&replicas[replica], &save, Duration::from_secs(10)).await.unwrap();
            }
            alarms.at(key).run(Step::Wake).await.unwrap();
        });
        scatter.await?;
        sites.until("the timer runs", async || sites.bells.check_rung(&name)).await
    };
    try_join_all((0..40).map(&ring)).await?;

    let has_small_pages = |seed: &u64| {
        knobs::shrink(Some(*seed));
        knobs::bound("items in a page of a job's data", 9) < 9
            && knobs::bound("routing keys in a page of a job's data", 9) < 9
            && keeps_all_marks()
    };
    knobs::shrink((sites.below(1 << 32)..).find(has_small_pages));
    try_join_all((40..80).map(&ring)).await.map(drop)
}

/// The standby takes over, and the old cluster returns with jobs that have run meanwhile.
async fn failover(sites: &Sites) -> Checked {
    let load = Load::new(sites);
    sites.link(0).await?;
    for _ in 0..20 {
        load.set_alarm(0, 15_000).await;
    }
    sites.wait(0, LINK, Goal::Sent).await?;

    let old = sites.world(0);
    join_all((1..=3).map(|node| old.machine(node).kill(&old.around))).await;
    sites.operate(1, async |links| links.take_jobs(true).await).await?;
    load.run_at(1, 3000).await;
    load.check_alarms().await?;

    (1..=3).for_each(|node| old.start(node));
    pass(15_000).await;
    sites.link(1).await?;
    sites.operate(0, async |links| links.take_jobs(false).await).await?;
    sites.until("the jobs return", async || require(sites.runs_jobs(0).await?, "they stay")).await?;

    load.check_all().await?;
    sites.bells.check_once()
}

/// The target syncs only when it is asked to, and all its nodes lose power.
async fn power_loss(sites: &Sites) -> Checked {
    let load = Load::new(sites);
    sites.link(0).await?;
    load.run_at(0, 3000).await;
    sites.wait(0, LINK, Goal::Sent).await?;

    // A node also syncs for other reasons every few seconds, so the power fails soon after an object has arrived.
    require(load.put(0, "last").await, "the last object is not written")?;
    let has_last = async || require(load.has(1, "last").await?, "the last object is missing");
    sites.until("the last object arrives", has_last).await?;
    pass(200).await;
    let target = sites.world(1);
    join_all((1..=3).map(|node| target.lose_power(node, 0))).await;

    // The link would notice a loss, and hide it by sending the items again.
    sites.weather[0].set(Weather::Cut);
    (1..=3).for_each(|node| target.start(node));
    sites.until("the target has what it has confirmed", has_last).await?;

    sites.weather[0].set(Weather::Calm);
    load.check_equal().await
}

/// The first cluster cannot send a deletion, and forgets it. The second one still has the object.
async fn expiry(sites: &Sites) -> Checked {
    let load = Load::new(sites);
    sites.link_both().await?;
    load.put(0, "old").await;
    pass(100_000).await;
    sites.wait(0, LINK, Goal::Sent).await?;

    sites.weather[0].set(Weather::Cut);
    load.delete(0, "old").await;
    pass(70_000).await;
    sites.weather[0].set(Weather::Calm);

    let send_again = async || {
        let _ = tokio::time::timeout(Duration::from_secs(10), sites.wait(1, LINK, Goal::Compared)).await;
        require(!load.has(0, "old").await?, "a deleted object has come back")
    };
    send_again().await?;
    let resumed = sites.operate(0, async |links| links.resume(LINK, false).await).await;
    require(resumed.is_err_and(|why| why.contains("has expired")), "an expired link is resumed")?;

    sites.operate(0, async |links| links.remove(LINK).await).await?;
    require(
        sites.link(0).await.is_err_and(|why| why.contains("deleted data")),
        "an expired link is added again",
    )?;
    send_again().await?;

    sites.operate(1, async |links| links.resume(LINK, true).await).await?;
    sites.wait(1, LINK, Goal::Compared).await?;
    require(load.has(0, "old").await?, "old data is not accepted")
}

/// A node of each cluster stays down.
async fn takeover(sites: &Sites) -> Checked {
    let load = Load::new(sites);
    sites.link(0).await?;
    sites.wait(0, LINK, Goal::Sent).await?;
    sites.until("the first copy ends", async || sites.check_state(0, "running").await).await?;
    for world in [0, 1].map(|site| sites.world(site)) {
        world.machine(3).kill(&world.around).await;
    }

    // Long enough to write objects to the partitions of the node that is down.
    pass(8000).await;
    load.run_at(0, 15_000).await;
    sites.until("the lag shows", async || sites.check_state(0, "lagging").await).await?;
    sites.wait(0, LINK, Goal::Sent).await?;
    load.check_writes(1).await?;

    (0..2).for_each(|site| sites.world(site).start(3));
    pass(20_000).await;
    load.check_equal().await
}

/// A node is down for longer than deletions are kept.
async fn early_takeover(sites: &Sites) -> Checked {
    sites.link(0).await?;
    sites.wait(0, LINK, Goal::Sent).await?;

    let source = sites.world(0);
    source.machine(3).kill(&source.around).await;
    pass(90_000).await;
    sites.check_state(0, "running").await
}

/// The target loses a node that has two replicas of some keys. The timers of all other keys still get there and run.
async fn no_majority(sites: &Sites) -> Checked {
    sites.link_both().await?;
    sites.wait(1, LINK, Goal::Sent).await?;

    let target = sites.world(0);
    let alarms = calls_at(&target, 1).module::<OfItems<Alarms>>().unwrap();
    let keys = Vec::from_iter((0..100).map(|number| format!("key{number}")));
    let depends_on = |key: &String, node| {
        let id = target.machine(node).core().unwrap().id;
        alarms.preflist(key.as_bytes(), 3).iter().filter(|replica| replica.node == id).count() > 1
    };
    let lost = (1..=3)
        .find(|node| keys.iter().any(|key| depends_on(key, *node)))
        .ok_or("no node has two replicas")?;
    let others = Vec::from_iter(keys.iter().filter(|key| !depends_on(key, lost)).cloned());
    drop(alarms);
    target.machine(lost).kill(&target.around).await;
    pass(10_000).await;

    let set = keys.clone().into_iter().map(|key| {
        sites.call(1, async |calls, _| {
            calls.module::<OfItems<Alarms>>().unwrap().at(key).run(Step::Set { after_ms: 0 }).await.unwrap();
        })
    });
    try_join_all(set).await?;
    let have_rung = |keys: &[String]| keys.iter().try_for_each(|key| sites.bells.check_rung(key));
    sites.until("the other timers run", async || have_rung(&others)).await?;
    let is_shown =
        async || require(sites.status(1).await?.to_string().contains("has no majority"), "no error");
    sites.until("the status has the cause", is_shown).await?;

    target.start(lost);
    sites.until("all timers run", async || have_rung(&keys)).await?;
    Load::new(sites).check_equal().await
}

/// The target's clocks are set back by an hour, so the source's items come from its future.
async fn clock_ahead(sites: &Sites) -> Checked {
    let load = Load::new(sites);
    sites.link(0).await?;
    sites.wait(0, LINK, Goal::Sent).await?;

    let set_clocks = |ms| (1..=2).for_each(|node| sites.world(1).machine(node).clock.set_skew_ms(ms));
    set_clocks(-3_600_000);
    // A node follows its clock back only when the other one has done so, too.
    pass(25_000).await;
    load.put(0, "early").await;
    pass(10_000).await;
    require(!load.has(1, "early").await?, "an item from the future was accepted")?;
    require(sites.status(0).await?.to_string().contains("its clock is"), "no error names the clock")?;

    set_clocks(0);
    sites.wait(0, LINK, Goal::Sent).await?;
    require(load.has(1, "early").await?, "the refused item is lost")
}

/// Objects change while a link and a stream copy them in small pages, and a sender restarts.
async fn first_copy(sites: &Sites) -> Checked {
    let load = Load::new(sites);
    let keys = Vec::from_iter((0..400).map(|number| format!("key{number}")));
    let write_all = async || join_all(keys.iter().map(|key| load.put(0, key))).await;
    write_all().await;

    let has_small_pages = |seed: &u64| {
        knobs::shrink(Some(*seed));
        knobs::bound("keys in a page of a link", 9) == 1 && keeps_all_marks()
    };
    knobs::shrink((0..).find(has_small_pages));
    sites.link(0).await?;
    sites.add_stream().await?;
    pass(1000).await;
    write_all().await;

    let source = sites.world(0);
    source.machine(3).kill(&source.around).await;
    source.start(3);
    sites.wait(0, STREAM, Goal::Sent).await?;
    load.check_stream().await?;

    // Requests that arrive late must not undo these.
    sites.weather[TO_STREAM].set(Weather::Lossy);
    write_all().await;
    pass(500).await;
    join_all(keys.iter().step_by(2).map(|key| load.delete(0, key))).await;
    sites.weather[TO_STREAM].set(Weather::Calm);
    pass(25_000).await;
    load.check_equal().await?;
    load.check_stream().await
}
