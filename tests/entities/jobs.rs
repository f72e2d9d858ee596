//! Scripts for the calls that methods make to other keys, and for the shares of jobs.

use crate::probe::{Also, Probe};
use crate::scripts::{Cluster, heal, kill, pause};
use ringwork::entities::*;
use ringwork::mutant::{Mutant, plant};
use ringwork::node::NodeBuilder;
use ringwork::simulation::run_script;
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use std::time::Duration;

thread_local! {
    static RUNS: Cell<usize> = const { Cell::new(0) };
}

/// For each run the keys that it calls, with a token and an amount. The token 0 stands for the time.
type Runs = Vec<Vec<(String, u64, i64)>>;
type Payment = (&'static str, u64, i64);
type Order = (u64, i64);

#[derive(Default, Serialize, Deserialize)]
struct Payer {
    paid: u32,
    orders: Vec<Order>,
}

#[derive(Serialize, Deserialize)]
struct Hang;

impl Effect for Hang {
    const NAME: &str = "hang";
}

#[ringwork::entity("payers")]
impl Payer {
    async fn pay(&mut self, context: &Context, runs: Runs) -> Result<u32, String> {
        let run = RUNS.replace(RUNS.get() + 1).min(runs.len() - 1);
        for (key, token, cents) in runs[run].clone() {
            let token = if token == 0 { context.now_ms() } else { token };
            let call = context.entities::<Probe>().at(key).receive(token, cents);
            call.await.map_err(|error| error.to_string())??;
        }
        tokio::time::sleep(Duration::from_secs(2)).await;
        self.paid += 1;
        Ok(self.paid)
    }

    fn pay_later(&mut self, context: &mut Context, runs: Runs) {
        context.set_timer("pay", Duration::ZERO, Self::later().pay(runs));
    }

    fn have_paid_later(&mut self, context: &mut Context, runs: Runs) {
        context.set_timer("pay", Duration::ZERO, Self::later().have_paid(runs));
    }

    async fn have_paid(&mut self, context: &Context, runs: Runs) -> Result<u32, String> {
        context.entities::<Self>().at("agent").pay(runs).await.map_err(|error| error.to_string())?
    }

    fn order(&mut self, context: &mut Context, orders: Vec<Order>) {
        if std::mem::replace(&mut self.orders, orders).is_empty() {
            context.set_timer("pay", Duration::ZERO, Self::later().pay_orders());
        }
    }

    async fn pay_orders(&mut self, context: &Context) -> Result<(), String> {
        for (token, cents) in self.orders.clone() {
            let token = if token == 0 { context.now_ms() } else { token };
            let call = context.entities::<Probe>().at("wallet").receive(token, cents);
            call.await.map_err(|error| error.to_string())??;
        }
        self.paid += 1;
        Ok(())
    }

    async fn pay_often(&mut self, context: &Context, count: u64) -> Result<(), String> {
        let probes = context.entities::<Probe>();
        for first in (0..count).step_by(500) {
            let put = |number: u64| probes.at((number % 7).to_string()).put(String::new()).into_future();
            let calls = futures_util::future::try_join_all((first..count.min(first + 500)).map(put));
            calls.await.map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    fn paid(&self) -> u32 {
        self.paid
    }

    fn flood(&mut self, context: &mut Context, effects: usize, slow_messages: u64) {
        (0..effects).for_each(|_| context.start(Hang));
        (0..slow_messages).for_each(|token| context.send(Probe::to("slow").slowly(token, 200)));
    }
}

fn host(node: NodeBuilder) -> NodeBuilder {
    crate::seeds::host(node).entity::<Payer>().effect(async |Hang, _| std::future::pending().await)
}

fn violations(nodes: u8, script: impl AsyncFn(Cluster) + Copy + 'static) -> Vec<String> {
    RUNS.set(0);
    run_script(host, nodes, script)
}

fn runs(runs: &[&[Payment]]) -> Runs {
    runs.iter()
        .map(|run| run.iter().map(|(key, token, cents)| (key.to_string(), *token, *cents)).collect())
        .collect()
}

async fn probe(cluster: &Cluster, key: &'static str) -> Probe {
    cluster.at(1, async move |client| client.at(key).show().await).await.unwrap().unwrap()
}

async fn paid(cluster: &Cluster) -> u32 {
    cluster.at(1, async |client| client.entities::<Payer>().at("ann").paid().await).await.unwrap().unwrap()
}

/// The leader is killed when the first run has made its calls.
async fn pay_twice(cluster: &Cluster, runs: Runs) -> Result<Result<u32, String>, EntityError> {
    pause(4000).await;
    let leader =
        cluster.at(1, async |client| client.voters_of::<Payer>("ann").await).await.flatten().unwrap();
    let leader: u8 = leader[0][1..].parse().unwrap();
    let call =
        cluster.at(leader % 3 + 1, async |client| client.entities::<Payer>().at("ann").pay(runs).await);
    pause(1000).await;
    kill(cluster, leader).await;

    let outcome = call.await.unwrap();
    heal(cluster).await;
    assert_eq!(RUNS.get(), 2);
    outcome
}

#[test]
fn an_inner_call_with_the_time_happens_once() {
    let script = async |cluster| {
        assert_eq!(pay_twice(&cluster, runs(&[&[("bob", 0, 5)]])).await, Ok(Ok(1)));
        assert_eq!(probe(&cluster, "bob").await.cents, 5);
    };
    assert_eq!(violations(3, script), [""; 0]);
    plant(Some(Mutant::NameInnerCallsByArguments));
    assert_ne!(violations(3, script), [""; 0]);
}

#[test]
fn keys_may_come_in_another_order() {
    let script = async |cluster| {
        let runs = runs(&[&[("bob", 0, 5)], &[("eve", 0, 7), ("bob", 0, 5)]]);
        assert_eq!(pay_twice(&cluster, runs).await, Ok(Ok(1)));
        assert_eq!([probe(&cluster, "bob").await.cents, probe(&cluster, "eve").await.cents], [5, 7]);
    };
    assert_eq!(violations(3, script), [""; 0]);
}

#[test]
fn a_run_that_differs_fails() {
    const CASES: [(&[Payment], &str); 3] = [
        (&[("eve", 1, 5)], "has called receive of probes \"bob\", and this one has not"),
        (&[], "and this one has not"),
        (&[("bob", 2, 7), ("bob", 1, 5)], "in another order"),
    ];
    for (second, why) in CASES {
        let script = async move |cluster| {
            let outcome = pay_twice(&cluster, runs(&[&[("bob", 1, 5)], second])).await;
            assert!(
                matches!(&outcome, Err(EntityError::Failed(found)) if found.contains(why)),
                "{outcome:?}"
            );
            assert_eq!((paid(&cluster).await, probe(&cluster, "bob").await.cents), (0, 5));
        };
        assert_eq!(violations(3, script), [""; 0]);
    }
}

#[test]
fn a_new_attempt_asks_again() {
    let script = async |cluster: Cluster| {
        let runs = runs(&[&[("stock", 0, -1), ("wallet", 1, -500)]]);
        cluster.at(1, async |client| client.entities::<Payer>().at("ann").pay_later(runs).await).await;
        pause(5000).await;
        assert!(RUNS.get() > 1 && paid(&cluster).await == 0);

        // The stock forgets its receipt meanwhile.
        cluster.world().machine(1).clock.set_skew_ms(2 * 86_400_000);
        pause(30_000).await;
        cluster.at(1, async |client| client.at("wallet").receive(2, 500).await).await;
        pause(60_000).await;
        assert_eq!(paid(&cluster).await, 1);
        assert_eq!([probe(&cluster, "stock").await.cents, probe(&cluster, "wallet").await.cents], [-1, 0]);

        let rows = cluster.at(1, async |client| client.rows_of::<Payer>("ann").await).await;
        assert_eq!(rows, Some(Ok(1)), "only the state is left");
    };
    assert_eq!(violations(1, script), [""; 0]);
}

#[test]
fn nested_calls_happen_once() {
    let script = async |cluster: Cluster| {
        let runs = runs(&[&[("stock", 1, -1), ("wallet", 1, -500)]]);
        cluster.at(1, async |client| client.entities::<Payer>().at("ann").have_paid_later(runs).await).await;
        pause(10_000).await;
        cluster.at(1, async |client| client.at("wallet").receive(2, 500).await).await;
        pause(30_000).await;
        assert_eq!([probe(&cluster, "stock").await.cents, probe(&cluster, "wallet").await.cents], [-1, 0]);
    };
    assert_eq!(violations(1, script), [""; 0]);
}

#[test]
fn a_reply_goes_to_no_other_call() {
    // The second order is declined, and then the orders change. With the money in the wallet, and whether all is paid.
    const CASES: [(u64, &[Order], i64, u32); 3] =
        [(1, &[(2, -500)], 1, 0), (1, &[(3, -400)], 501, 0), (0, &[(0, 1), (3, -400)], 101, 1)];
    for (first, orders, cents, is_paid) in CASES {
        let script = async move |cluster: Cluster| {
            for orders in [vec![(first, 1), (2, -500)], orders.to_vec()] {
                cluster.at(1, async |client| client.entities::<Payer>().at("ann").order(orders).await).await;
                pause(5000).await;
            }
            cluster.at(1, async |client| client.at("wallet").receive(9, 500).await).await;
            pause(40_000).await;
            assert_eq!((probe(&cluster, "wallet").await.cents, paid(&cluster).await), (cents, is_paid));
        };
        assert_eq!(violations(1, script), [""; 0]);
    }
}

#[test]
fn inner_calls_have_a_limit() {
    let script = async |cluster: Cluster| {
        let call = cluster.at(1, async |client| client.entities::<Payer>().at("ann").pay_often(10_001).await);
        assert!(call.await.unwrap().unwrap().unwrap_err().contains("up to 10000"));
    };
    assert_eq!(violations(1, script), [""; 0]);
}

#[test]
fn a_backlog_delays_no_other_key() {
    let script = async |cluster: Cluster| {
        let calls = cluster.at(1, async |client| {
            let payers = client.entities::<Payer>();
            for _ in 0..3 {
                payers.at("ann").flood(1000, 0).await.unwrap();
            }
            payers.at("ann").flood(0, 200).await.unwrap();

            // Some of these share the group of the flood.
            for key in (0..40).map(|number| number.to_string()) {
                let also = vec![Also::Timer(0), Also::Transfer(key.clone(), 0)];
                client.at(&key).change(0, also).await.unwrap().unwrap();
                client.sleep(Duration::from_millis(200)).await;
                assert_eq!(client.at(&key).count().await, Ok(3));
            }
            client.sleep(Duration::from_secs(40)).await;
            assert_eq!(client.at("slow").count().await, Ok(200));
        });
        calls.await.unwrap();
    };
    assert_eq!(violations(1, script), [""; 0]);
}

#[test]
fn one_key_leaves_room_in_the_queue() {
    let script = async |cluster: Cluster| {
        let calls = cluster.at(1, async |client| {
            client.at("ann").count().await.unwrap();
            let put = |_| client.at("ann").put(" ".repeat(500_000)).into_future();
            let others = async {
                client.sleep(Duration::from_secs(1)).await;
                for key in 0..40 {
                    assert!(client.at(key.to_string()).slowly(0, 1).await.is_ok());
                }
            };
            let slow = client.at("ann").slowly(0, 5000).into_future();
            let (_, puts, ()) =
                tokio::join!(biased; slow, futures_util::future::join_all((0..40).map(put)), others);
            assert!(puts.iter().any(Result::is_err));
        });
        calls.await.unwrap();
    };
    assert_eq!(violations(1, script), [""; 0]);
}
