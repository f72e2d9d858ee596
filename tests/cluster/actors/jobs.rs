//! Timers, messages and effects, between an actor module and a module of items.

use super::probe::{Do, Everywhere, First, Probe};
use super::{eventually, on_nodes, on_threads};
use crate::stop;
use ringwork::prelude::*;
use ringwork_runtime::outbox::failing::{Order, order};
use serde::{Deserialize, Serialize};
use std::time::Duration;

#[derive(Clone, PartialEq, Debug, Item)]
pub(super) struct Total {
    #[item(key)]
    key: String,
    count: Counter,
}

pub(super) struct Counters;

impl ItemModule for Counters {
    const SERVICE: &str = "counters";
    type Item = Total;
    const COMMANDS: &[Runs<Self>] =
        &[Runs::command::<Add>(), Runs::command::<Remind>(), Runs::command::<Ring>()];
}

#[derive(Serialize, Deserialize)]
pub(super) struct Add {
    pub(super) amount: u64,
}

impl Command<Counters> for Add {
    const NAME: &str = "add";
    type Reply = ();

    fn run(self, items: &mut SavedItems<Counters>) -> Result<(), ItemsError> {
        let mut total = items.load(())?;
        total.count.add(items.replica_id(), self.amount);
        items.save(total).map(drop)
    }
}

/// Sets a timer that has the probe note the text, or cancels it.
#[derive(Serialize, Deserialize)]
struct Remind(String, Option<(u64, String)>);

impl Command<Counters> for Remind {
    const NAME: &str = "remind";
    type Reply = ();
    const REPEATABLE: bool = true;

    fn run(self, items: &mut SavedItems<Counters>) -> Result<(), ItemsError> {
        match self.1 {
            Some((ms, event)) => items.set_timer(&self.0, Duration::from_millis(ms), Ring(event)),
            None => items.cancel_timer(&self.0),
        }
    }
}

#[derive(Serialize, Deserialize)]
struct Ring(String);

impl Command<Counters> for Ring {
    const NAME: &str = "ring";
    type Reply = ();

    fn run(self, items: &mut SavedItems<Counters>) -> Result<(), ItemsError> {
        items.send(Probe::<false>::to(items.key(), First(Do::Note(self.0))))
    }
}

/// Longer than other replicas leave a job to the first one.
const PAST_STANDBY_MS: u64 = 3500;

#[test]
fn timers_run_once_unless_replaced_or_cancelled() {
    on_nodes::<false>(3, async |cluster| {
        let steps = [
            ("a", Some((0, "kept"))),
            ("b", Some((60_000, "replaced"))),
            ("b", Some((10, "kept"))),
            ("c", Some((3000, "cancelled"))),
            ("c", None),
            ("d", Some((PAST_STANDBY_MS, "last"))),
        ];
        for (number, (name, set)) in steps.into_iter().enumerate() {
            let (probe, name) = (cluster.probe(number), || name.to_owned());
            let set = || set.map(|(ms, event)| (ms, event.to_owned()));
            probe.at("ann").send(Everywhere(Do::Timer(name(), set()))).await.unwrap();
            probe.at("bob").send(First(Do::Timer(name(), set()))).await.unwrap();
            probe.module::<OfItems<Counters>>().unwrap().at("eve").run(Remind(name(), set())).await.unwrap();
        }

        eventually("the last timers have run", async || cluster.journal.count("last") == 3).await;
        assert_eq!(["kept", "replaced", "cancelled"].map(|event| cluster.journal.count(event)), [6, 0, 0]);

        let counters = cluster.nodes[0].service::<OfItems<Counters>>().unwrap();
        assert_eq!(counters.list(None, 10).await, Ok(Vec::new()), "timers are no items");
        let too_long = counters.at("eve").run(Remind("x".repeat(300), None)).await;
        assert!(matches!(too_long, Err(CallError::Wrong(_))));
    });
}

#[test]
fn a_write_that_races_with_a_timer_stays() {
    on_threads::<false>(3, async |cluster| {
        let race = async |number: usize| {
            let (probe, key) = (cluster.probe(number), format!("k{number}"));
            probe.at(&key).send(Everywhere(Do::Expiring(1, 30))).await.unwrap();
            tokio::time::sleep(Duration::from_millis(20 + number as u64 % 30)).await;
            probe.at(&key).send(Everywhere(Do::Expiring(2, 3_600_000))).await.unwrap();
        };
        for first in (0..600).step_by(10) {
            futures_util::future::join_all((first..first + 10).map(race)).await;
        }

        for number in 0..600 {
            assert_eq!(cluster.entries(0, &format!("k{number}")).await.get("x"), Some(&2), "k{number}");
        }
        assert_eq!(cluster.journal.count("replaced"), 0);
    });
}

#[test]
fn a_timer_waits_for_the_call_that_cancels_it() {
    on_nodes::<false>(1, async |cluster| {
        cluster.first("ann", Do::Timer("t".into(), Some((2000, "cancelled".into())))).await.unwrap();
        cluster.first("bob", Do::Timer("t".into(), Some((2500, "last".into())))).await.unwrap();

        let watch = async {
            eventually("the timer is overdue", async || cluster.journal.count("last") == 1).await;
            assert_eq!(order(cluster.nodes[0].core(), Order::List).await.jobs.len(), 0, "nothing has failed");
            cluster.journal.note("go on", "");
        };
        tokio::join!(cluster.first("ann", Do::CancelSlowly("t".into())), watch).0.unwrap();

        // The timers of a key run one after the other.
        cluster.first("ann", Do::Timer("v".into(), Some((0, "next".into())))).await.unwrap();
        eventually("the next timer has run", async || cluster.journal.count("next") == 1).await;
        assert_eq!(cluster.journal.count("cancelled"), 0);
    });
}

#[test]
fn a_message_from_all_replicas_arrives_once() {
    on_nodes::<false>(3, async |cluster| {
        for number in 0..40 {
            let at = cluster.probe(number);
            at.at(format!("k{number}")).send(Everywhere(Do::AddTo("sum".into()))).await.unwrap();
        }
        cluster.first("ann", Do::Timer("t".into(), Some((PAST_STANDBY_MS, "last".into())))).await.unwrap();
        eventually("all replicas have looked", async || cluster.journal.count("last") == 1).await;

        let counters = cluster.nodes[0].service::<OfItems<Counters>>().unwrap();
        assert_eq!(counters.at("sum").get(()).await.unwrap().unwrap().count.total(), 40);
    });
}

#[test]
fn timers_outlast_a_restart_and_a_join() {
    on_nodes::<false>(1, async |cluster| {
        let counters = cluster.nodes[0].service::<OfItems<Counters>>().unwrap();
        for number in 0..30 {
            let remind = Remind("t".into(), Some((3000, format!("k{number}"))));
            counters.at(format!("k{number}")).run(remind).await.unwrap();
        }

        stop(cluster.nodes.remove(0)).await;
        let node = cluster.start_node(0).await;
        cluster.nodes.push(node);
        cluster.grow().await;
        eventually("all have run", async || {
            (0..30).all(|number| cluster.journal.count(&format!("k{number}")) > 0)
        })
        .await;
    });
}

#[test]
fn effects_that_fail_are_retried_and_shown() {
    on_nodes::<false>(3, async |cluster| {
        for name in ["mail", "panics"] {
            cluster.probe(0).at("ann").send(Everywhere(Do::Start(name.into()))).await.unwrap();
        }
        let failing = async || order(cluster.nodes[2].core(), Order::List).await.jobs;
        eventually("both fail twice", async || {
            let jobs = failing().await;
            jobs.len() == 2 && jobs.iter().all(|job| job.attempts > 1)
        })
        .await;
        assert_eq!(cluster.journal.distinct("mail"), 1, "every attempt has the same id");

        let jobs = failing().await;
        let id = |error| jobs.iter().find(|job| job.error.contains(error)).unwrap().id;
        assert!(jobs.iter().all(|job| job.key == "ann" && job.what == "effect webhook"));
        order(cluster.nodes[0].core(), Order::Drop(id("panic"))).await;
        cluster.journal.note("repaired mail", "");
        order(cluster.nodes[1].core(), Order::Retry(Some(id("mail is down")))).await;
        eventually("nothing fails", async || failing().await.is_empty()).await;
    });
}

#[test]
fn a_retry_by_hand_runs_each_effect_once() {
    on_threads::<false>(3, async |cluster| {
        for key in 0..30 {
            cluster
                .probe(0)
                .at(format!("user {key}"))
                .send(Everywhere(Do::Start("slow".into())))
                .await
                .unwrap();
        }
        let failing = async || order(cluster.nodes[2].core(), Order::List).await.jobs;
        eventually("all wait for a late attempt", async || {
            let jobs = failing().await;
            // An attempt that runs is due again in 15 s. None may run or begin while the order is under way.
            let now_ms = cluster.nodes[2].core().clock.wall_ms();
            let is_late = |due_ms| (now_ms + 3000..now_ms + 9000).contains(&due_ms);
            jobs.len() == 30 && jobs.iter().all(|job| job.attempts > 2 && job.next_ms.is_some_and(is_late))
        })
        .await;

        // One node gets to the order late, when attempts could be running already.
        cluster.journal.note("repaired slow", "");
        cluster.nodes[0].core().spawner.on_handoff(|| std::thread::sleep(Duration::from_millis(500)));
        order(cluster.nodes[1].core(), Order::Retry(None)).await;
        eventually("nothing fails", async || failing().await.is_empty()).await;
        tokio::time::sleep(Duration::from_millis(PAST_STANDBY_MS)).await;
        assert_eq!(cluster.journal.count("sent slow"), 30);
    });
}
