//! An actor whose interval removes expired subscriptions, and a workload for it: clients keep renewing theirs, and
//! require that none is removed before its time.

use actix::{Actor, AsyncContext, Context, Handler, Message};
use ringwork::modules::ActorFactory;
use ringwork::prelude::*;
use ringwork_sim::{Client, Workload};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const LEASE: Duration = Duration::from_secs(3);
/// The clocks of simulated nodes differ by less.
const SKEW: Duration = Duration::from_millis(300);
const SWEEP_EVERY: Duration = Duration::from_millis(200);

/// How often `stopped` and `handoff_finished` have run in this process.
pub(crate) static HOOKS: [AtomicU64; 2] = [const { AtomicU64::new(0) }; 2];

/// For each topic and subscriber, when the subscription expires.
pub(crate) struct Table {
    topics: BTreeMap<String, BTreeMap<u64, u64>>,
    vnode: VnodeHandle<Self>,
}

pub(crate) fn factory() -> ActorFactory<Table> {
    ActorFactory::new(|vnode| Table { topics: BTreeMap::new(), vnode })
}

#[derive(Message, Serialize, Deserialize)]
#[rtype("()")]
struct Renew(u64);

#[derive(Message, Serialize, Deserialize)]
#[rtype("Vec<u64>")]
struct Subscribers;

#[allow(clippy::disallowed_methods)] // an application's own interval, not the node's
impl Actor for Table {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        ctx.run_interval(SWEEP_EVERY, |table, _| {
            let now_ms = table.vnode.now_ms();
            for (topic, subscriptions) in &mut table.topics {
                if table.vnode.is_first_for(topic) {
                    subscriptions.retain(|_, until_ms| *until_ms > now_ms);
                    table.vnode.changed(topic);
                }
            }
        });
    }

    fn stopped(&mut self, _: &mut Context<Self>) {
        HOOKS[0].fetch_add(1, Ordering::Relaxed);
    }
}

impl Handler<Call<Renew>> for Table {
    type Result = ();

    fn handle(&mut self, call: Call<Renew>, _: &mut Context<Self>) {
        call.changed(&call.message.0);
        self.topics
            .entry(call.key)
            .or_default()
            .insert(call.message.0, call.now_ms + LEASE.as_millis() as u64);
    }
}

impl Handler<Call<Subscribers>> for Table {
    type Result = Vec<u64>;

    fn handle(&mut self, call: Call<Subscribers>, _: &mut Context<Self>) -> Vec<u64> {
        let covered = self.topics.iter().filter(|(topic, _)| call.covers(topic));
        covered.flat_map(|(_, subscriptions)| subscriptions.keys().copied()).collect()
    }
}

impl ActorModule for Table {
    const SERVICE: &str = "topics";
    const MESSAGES: &[Handles<Self>] =
        &[Handles::at_all::<Renew>("renew"), Handles::read::<Subscribers>("list")];
    const DURABLE: bool = true;
    type Id = u64;
    type Entry = u64;

    fn entries(&mut self) -> &mut impl Entries<u64, u64> {
        &mut self.topics
    }

    fn handoff_finished(&mut self, _: &mut Context<Self>) {
        HOOKS[1].fetch_add(1, Ordering::Relaxed);
    }
}

pub(crate) struct Renewals;

type Subscriber = Client<OfActor<Table>>;

async fn count_all(client: &Subscriber) -> Option<usize> {
    let count = |sum, found: Vec<u64>| sum + found.len();
    client.ask(|table| async move { table.ask_all(Subscribers, 0, count).await }).await?.ok()
}

impl Workload for Renewals {
    type Module = OfActor<Table>;
    const KEYS: &'static [&'static str] = &["a", "b", "c", "d"];
    const CLIENTS: u64 = 4;

    async fn client(self: Rc<Self>, client: Subscriber) {
        let me = client.number();
        let topic = Self::KEYS[me as usize];
        let mut safe_until = Duration::ZERO;

        while client.goes_on() {
            tokio::time::sleep(SWEEP_EVERY).await;
            let asked_at = client.now();
            if asked_at + LEASE / 2 > safe_until {
                let renewed =
                    client.ask(|table| async move { table.at(topic).by_majority().send(Renew(me)).await });
                if let Some(Ok(())) = renewed.await {
                    safe_until = asked_at + LEASE - SKEW;
                }
            }

            let read =
                client.ask(|table| async move { table.at(topic).by_majority().send(Subscribers).await });
            if let Some(Ok(found)) = read.await {
                client.require(found == [me] || client.now() > safe_until, "a renewed subscription is gone");
            }
            if client.below(20) == 0 {
                let count = count_all(&client).await.unwrap_or(0);
                client.require(count as u64 <= Self::CLIENTS, format!("{count} subscriptions are counted"));
            }
        }
    }

    async fn check(self: Rc<Self>, client: Subscriber) {
        tokio::time::sleep(2 * LEASE).await;
        let count = count_all(&client).await;
        client.require(count == Some(0), format!("{count:?} subscriptions are left after their time"));
    }
}
