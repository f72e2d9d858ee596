//! Simulates the modules in `examples/` as a module author would. Clients check their responses while nodes crash, are
//! partitioned, join and leave.

#![allow(clippy::unwrap_used, clippy::expect_used)] // a test that cannot go on has failed

#[path = "../examples/auction.rs"]
#[allow(dead_code)]
mod auction;
#[path = "examples/bidders.rs"]
mod bidders;
#[path = "examples/chat_clients.rs"]
mod chat_clients;
#[path = "process/durable_chat.rs"]
#[allow(dead_code)]
mod durable_chat;
#[path = "../examples/job_queue.rs"]
#[allow(dead_code)] // its own program, and its own test
mod job_queue;
#[path = "../examples/notes.rs"]
#[allow(dead_code)]
mod notes;
#[path = "../examples/presence.rs"]
#[allow(dead_code)]
mod presence;
#[path = "../examples/rate_limiter.rs"]
#[allow(dead_code)]
mod rate_limiter;
#[path = "examples/registers.rs"]
mod registers;
#[path = "examples/subscriptions.rs"]
mod subscriptions;
#[path = "../examples/time_series.rs"]
#[allow(dead_code)]
mod time_series;
#[path = "examples/upgrades.rs"]
mod upgrades;

/// The snippets of the manual.
#[allow(dead_code)]
#[path = "guides"]
mod guides {
    mod actors;
    mod mapreduce;
    mod modules;
    mod vnodes;
}

use bidders::Bidders;
use chat_clients::Writers;
use durable_chat::DurableChat;
use durable_chat::memory_chat::{Append, Chat, Show};
use futures_util::future::join;
use futures_util::{StreamExt, stream};
use job_queue::{Done, Job, Jobs};
use rate_limiter::{RateLimiter, Take, Used};
use registers::Register;
use ringwork_core::module::item_module::OfItems;
use ringwork_core::mutant::{Mutant, plant};
use ringwork_core::prelude::*;
use ringwork_core::routing::quorum::{Count, QuorumOptions};
use ringwork_runtime::request::{CallError, Service};
use ringwork_sim::internal::run_workload;
use ringwork_sim::runs::scaled;
use ringwork_sim::workload::run_script;
use ringwork_sim::world::World;
use ringwork_sim::{Client, Workload, check_history, simulate, simulate_with};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

const QUEUE: &str = "mail";
const LEASE: Duration = Duration::from_secs(10);

/// The expected state of a job.
#[derive(Default)]
struct Known {
    added: bool,
    /// When the last lease ends, in milliseconds since 1970.
    leased_until_ms: u64,
    /// A worker has tried to mark it as done.
    may_be_done: bool,
    done_at: Option<Duration>,
}

#[derive(Default)]
struct QueueClients(RefCell<BTreeMap<String, Known>>);

impl QueueClients {
    async fn add(&self, client: &Client<OfItems<Jobs>>, name: String) {
        self.0.borrow_mut().entry(name.clone()).or_default();
        for _ in 0..5 {
            let job = Job { text: Once(name.clone()), ..Job::with_key(QUEUE.into(), name.clone()) };
            let saved = client.ask(|calls| async move { calls.at(QUEUE).by_majority().save(job).await });
            match saved.await {
                Some(Ok(_)) => return self.of(&name, |known| known.added = true),
                Some(Err(CallError::Wrong(why))) => return client.require(false, why),
                _ => client.pause().await,
            }
        }
    }

    fn of<T>(&self, name: &str, what: impl FnOnce(&mut Known) -> T) -> T {
        what(self.0.borrow_mut().entry(name.to_owned()).or_default())
    }

    /// Gets a job. No other worker may have it, and it must not be done.
    async fn claim(&self, client: &Client<OfItems<Jobs>>) -> Option<String> {
        let asked_at = client.now();
        let claimed = client
            .ask(|calls| async move { calls.at(QUEUE).claim_next(|job| &mut job.worker, LEASE).await })
            .await?
            .ok()??;
        let (name, since_ms) = (claimed.item.name, claimed.holder.time.milliseconds());
        let wrong = self.of(&name, |known| {
            let leased = since_ms < known.leased_until_ms;
            let done = known.done_at.is_some_and(|done_at| done_at < asked_at);
            known.leased_until_ms = known.leased_until_ms.max(claimed.until_ms);
            leased || done
        });
        client.note(&format!("has {name} from {since_ms} to {}", claimed.until_ms));
        client.require(!wrong, format!("the job {name} was given to two workers, or after it was done"));
        Some(name)
    }

    async fn done(&self, client: &Client<OfItems<Jobs>>, name: String) {
        self.of(&name, |known| known.may_be_done = true);
        for _ in 0..5 {
            let done = Done(name.clone());
            let reply =
                client.ask(|calls| async move { calls.at(QUEUE).by_majority().run(done).await }).await;
            if matches!(reply, Some(Ok(()))) {
                let now = client.now();
                client.note(&format!("has done {name}"));
                return self.of(&name, |known| known.done_at = known.done_at.or(Some(now)));
            }
            client.pause().await;
        }
    }
}

impl Workload for QueueClients {
    type Module = OfItems<Jobs>;
    const KEYS: &'static [&'static str] = &[QUEUE];
    const CLIENTS: u64 = 3;

    async fn client(self: Rc<Self>, client: Client<Self::Module>) {
        let mut serial = 0;
        while client.goes_on() {
            client.pause().await;
            if client.below(2) == 0 {
                serial += 1;
                self.add(&client, format!("{}-{serial}", client.number())).await;
            } else if let Some(name) = self.claim(&client).await {
                client.pause().await;
                // Some workers crash before finishing the job.
                if client.below(4) > 0 {
                    self.done(&client, name).await;
                }
            }
        }
    }

    async fn check(self: Rc<Self>, client: Client<Self::Module>) {
        // Wait for all leases to expire, so that every unfinished job can be claimed again.
        tokio::time::sleep(2 * LEASE).await;
        while let Some(name) = self.claim(&client).await {
            self.done(&client, name).await;
        }
        let lost = |(_, known): &(&String, &Known)| known.added && !known.may_be_done;
        let lost: Vec<_> = self.0.borrow().iter().filter(lost).map(|(name, _)| name.clone()).collect();
        client.require(lost.is_empty(), format!("these jobs were added, and are gone: {lost:?}"));
    }
}

#[test]
fn no_job_is_lost_and_none_is_given_to_two_workers() {
    simulate(0..scaled(2, 100), QueueClients::default);
}

const USERS: [&str; 2] = ["ann", "bob"];
/// The number of per-minute counts checked at the end. In some runs they have already expired.
static COMPARED: AtomicUsize = AtomicUsize::new(0);
/// The number of changes that followers received.
static FOLLOWED: AtomicUsize = AtomicUsize::new(0);

/// The number of requests known to be allowed, per user and minute.
#[derive(Default)]
struct LimiterClients(RefCell<BTreeMap<(&'static str, u64), u64>>);

impl Workload for LimiterClients {
    type Module = OfItems<RateLimiter>;
    const KEYS: &'static [&'static str] = &USERS;

    async fn client(self: Rc<Self>, client: Client<Self::Module>) {
        while client.goes_on() {
            client.pause().await;
            let user = USERS[client.below(2) as usize];
            let reply = client.ask(|calls| async move {
                let calls = calls.at(user);
                let asked_ms = calls.now_ms();
                let allowed = calls.run(Take { per_minute: u64::MAX }).await;
                (allowed, [asked_ms, calls.now_ms()].map(|ms| ms / 60_000))
            });
            let Some((Ok(allowed), [from, to])) = reply.await else { continue };
            client.require(allowed, "nobody has used up so many");
            if from == to {
                *self.0.borrow_mut().entry((user, from)).or_default() += 1;
            }
        }
    }

    async fn check(self: Rc<Self>, client: Client<Self::Module>) {
        for ((user, minute), allowed) in self.0.take() {
            let read = client.ask(|calls| async move { calls.at(user).get(minute).await });
            if let Some(Ok(Some(used))) = read.await {
                COMPARED.fetch_add(1, Ordering::Relaxed);
                let counted = used.requests.total();
                client.require(
                    counted >= allowed,
                    format!("{user} was allowed {allowed}, counted are {counted}"),
                );
            }
        }
        // At any node, the pages must add up to the full list, and a follower must receive changes.
        for _ in 0..4 {
            // Wait for replication: a listing reads one replica per key, and only two have confirmed each write.
            tokio::time::sleep(Duration::from_secs(1)).await;
            let listed = client.ask(|calls| async move {
                let minute = || calls.at("").now_ms() / 60_000;
                let (begun, mut pages, mut after) = (minute(), Vec::new(), None);
                while let Some(last) = calls.list(after.as_ref(), 1).await?.pop() {
                    pages.push(last.clone());
                    after = Some(last);
                }
                let whole = calls.list(None, 1000).await?;
                // Items expire at the end of the minute.
                Ok::<_, CallError>((begun == minute()).then_some((whole, pages)))
            });
            if let Some(Ok(Some((whole, pages)))) = listed.await {
                client.require(whole == pages, format!("{whole:?} in pages: {pages:?}"));
            }
            let reply = client.ask(|calls| async move {
                let calls = calls.at("fay");
                let mut following = calls.follow(calls.now_ms() / 60_000)?;
                let count = |used: Option<Used>| used.map_or(0, |used| used.requests.total());
                let before = count(following.next().await.ok()?);
                calls.run(Take { per_minute: u64::MAX }).await.ok()?;
                Some((before, count(following.next().await.ok()?)))
            });
            if let Some(Some((before, after))) = reply.await {
                client.require(after > before, format!("fay had {before} requests, and has {after}"));
                FOLLOWED.fetch_add(1, Ordering::Relaxed);
            }
        }
        let nothing = client.ask(|calls| async move { calls.at("eve").run(Take { per_minute: 0 }).await });
        client.require(nothing.await != Some(Ok(true)), "eve may ask for nothing");
    }
}

#[test]
fn what_was_allowed_is_counted_while_nodes_die() {
    simulate(0..scaled(2, 100), LimiterClients::default);
    let all_ran = std::env::var_os("RINGWORK_SEED").is_none();
    assert!(
        !all_ran || COMPARED.load(Ordering::Relaxed) > scaled(0, 20) as usize,
        "most runs end within the minute that they count"
    );
    assert!(!all_ran || FOLLOWED.load(Ordering::Relaxed) > scaled(0, 20) as usize);
}

/// Mistaken client input, on a single node.
#[test]
fn a_lease_without_end_has_one_worker_and_a_wrong_key_is_refused() {
    use ringwork_runtime::node::Node;
    use ringwork_runtime::platform::spawner::Placement;
    actix_rt::System::new().block_on(async {
        let options = ringwork::server::trial_options(Placement::Here);
        let node = Node::builder(options).service::<OfItems<Jobs>>(()).start().await.unwrap();
        let jobs = node.service::<OfItems<Jobs>>().unwrap();
        jobs.at(QUEUE).save(Job::with_key(QUEUE.into(), "1".into())).await.unwrap();
        let claim =
            || async { jobs.at(QUEUE).claim_next(|job| &mut job.worker, Duration::MAX).await.unwrap() };
        assert!(claim().await.is_some() && claim().await.is_none());
        for key in [String::new(), "k".repeat(5000)] {
            let reply = jobs.at(key.clone()).run(Done("1".to_owned())).await;
            assert!(matches!(reply, Err(CallError::Wrong(_))), "{} bytes: {reply:?}", key.len());
            assert!(matches!(jobs.at(key).list(None, 1).await, Err(CallError::Wrong(_))));
        }
        node.stop(Duration::from_secs(5)).await.unwrap();
    });
}

/// The seeds for actors and timers. `RINGWORK_SEEDS=5000..5300` names others.
fn seeds() -> std::ops::Range<u64> {
    let named = std::env::var("RINGWORK_SEEDS").ok().map(|range| {
        let (first, end) = range.split_once("..").expect("RINGWORK_SEEDS is FIRST..END");
        first.parse().unwrap()..end.parse().unwrap()
    });
    named.unwrap_or(0..scaled(1, 100))
}

#[test]
fn the_chat_in_memory_keeps_its_messages() {
    simulate(seeds(), Writers::<Chat>::default);
}

#[test]
fn the_durable_chat_keeps_its_messages() {
    simulate(seeds(), Writers::<DurableChat>::default);
}

#[test]
fn every_auction_is_closed_and_charged_once() {
    simulate(seeds(), Bidders::default);
}

#[test]
fn commands_with_timers_and_messages_are_lawful() {
    use auction::{Auctions, Step};
    ringwork::testing::check_module::<Auctions>(|draw| {
        let step = match draw.below(3) {
            0 => Step::Open { seconds: draw.below(2) as u32 },
            1 => Step::Bid { price: draw.below(9), user: "ann".to_owned() },
            _ => Step::Close,
        };
        ringwork::testing::call::<Auctions, _>("vase", step)
    });
}

#[test]
fn a_later_message_to_all_replicas_wins() {
    check_history(seeds(), Register::<false>::default);
}

#[test]
fn a_later_message_to_the_first_replica_wins() {
    check_history(seeds(), Register::<true>::default);
}

#[cfg(feature = "mutants")]
mod planted {
    use super::*;
    use ringwork_core::mutant::{Mutant, plant};

    /// Each run creates its workload on its own thread.
    fn simulate_with<W: Workload<Module: Vnode<Config: Default>> + Default>(mutant: Mutant) {
        for seed in 0..50 {
            simulate([seed], || {
                plant(Some(mutant));
                W::default()
            });
        }
    }

    #[test]
    #[should_panic(expected = "two minutes after the faults")]
    fn a_lost_timer_is_found() {
        simulate_with::<Bidders>(Mutant::LoseClaimedJob);
    }

    #[test]
    #[should_panic(expected = "acknowledged, and lost")]
    fn a_message_lost_in_handoff_is_found() {
        simulate_with::<Writers>(Mutant::SkipHandoffData);
    }
}

#[test]
fn an_interval_removes_no_renewed_subscription() {
    simulate_with(subscriptions::factory(), 0..scaled(8, 100), || subscriptions::Renewals);
    assert!(subscriptions::HOOKS.iter().all(|runs| runs.load(Ordering::Relaxed) > 0), "a hook has never run");
}

#[test]
fn the_simulator_finds_an_interval_that_removes_a_renewed_subscription() {
    plant(Some(Mutant::StoreUnchecked));
    let run = |seed| run_workload(subscriptions::factory(), subscriptions::Renewals, seed, false).violations;
    let found = (0..50).flat_map(run).next().unwrap_or_default();
    plant(None);
    assert!(found.contains("a renewed subscription is gone"), "{found}");
}

#[test]
fn a_sum_counts_each_point_once_although_a_node_crashes() {
    use time_series::{Point, Series, Since};
    const POINTS: u64 = 12_000;

    async fn at<T: 'static>(world: &World, call: impl AsyncFnOnce(Rc<Service<Series>>) -> T + 'static) -> T {
        let calls = world.machine(1).calls().unwrap().downcast().ok().unwrap();
        world.machine(1).inside(async move { call(calls).await }).await.unwrap()
    }

    async fn script(world: Rc<World>) {
        at(&world, async |calls| {
            let all = QuorumOptions { w: Some(Count::All), ..QuorumOptions::default() };
            let add = async |at_ms: u64| {
                let point = Point { series: format!("s{}", at_ms % 50), at_ms, value: 2 };
                calls.key(&point.series.clone().into_bytes()).quorum(all).merge(point).await.unwrap();
            };
            stream::iter(0..POINTS).for_each_concurrent(50, add).await;
        })
        .await;

        // Each vnode has several pages, and the crash comes between two of them.
        for crash_after_ms in [1, 3, 6] {
            let crash = async {
                tokio::time::sleep(Duration::from_millis(crash_after_ms)).await;
                world.machine(2).kill(&world.around).await;
            };
            let sum = at(&world, async |calls| calls.coverage(Since { from_ms: 2000 }).sum().await);
            let total = join(sum, crash).await.0.unwrap().unwrap();
            assert_eq!((total.count, total.sum), (POINTS - 2000, 2 * i128::from(POINTS - 2000)));

            world.start(2);
            tokio::time::sleep(Duration::from_secs(15)).await;
        }
    }

    let report = run_script::<Series>(0, |builder| builder, |world| Box::pin(script(world)));
    assert_eq!(report.violations, [""; 0]);
}
