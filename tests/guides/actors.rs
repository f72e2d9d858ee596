//! The snippets of docs/actors.md, with the code that they need to compile.

use actix::{Actor, ActorFutureExt, AsyncContext, Context, Handler, Message, ResponseActFuture, WrapFuture};
use ringwork::prelude::*;
use ringwork_sim::workload::run_script;
use ringwork_sim::{Ended, Observed, Operations, check_contention};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

struct Cache {
    pages: BTreeMap<String, String>,
}

impl Actor for Cache {
    type Context = Context<Self>;
}

#[derive(Message, Serialize, Deserialize)]
#[rtype("String")]
struct Fetch {
    url: String,
}

impl Handler<Call<Fetch>> for Cache {
    type Result = ResponseActFuture<Self, String>;

    fn handle(&mut self, call: Call<Fetch>, _: &mut Context<Self>) -> Self::Result {
        let download = fetch(call.message.url).into_actor(self);

        Box::pin(download.map(move |page, cache, _| {
            // Another call may have stored the page during the download.
            cache.pages.entry(call.key).or_insert(page).clone()
        }))
    }
}

async fn fetch(url: String) -> String {
    format!("the page at {url}")
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Subscription {
    until_ms: u64,
}

struct Table {
    topics: BTreeMap<String, BTreeMap<String, Subscription>>,
    vnode: VnodeHandle<Self>,
}

#[allow(clippy::disallowed_methods)] // an application's own interval, not the node's
impl Actor for Table {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        ctx.run_interval(Duration::from_secs(1), |table, _| {
            let now_ms = table.vnode.confirmed_ms();
            for (topic, subscriptions) in &mut table.topics {
                if table.vnode.is_first_for(topic) {
                    subscriptions.retain(|_, subscription| subscription.until_ms > now_ms);
                    table.vnode.changed(topic);
                }
            }
        });
    }
}

impl ActorModule for Table {
    const SERVICE: &str = "topics";
    const MESSAGES: &[Handles<Self>] = &[];
    type Id = String;
    type Entry = Subscription;

    fn entries(&mut self) -> &mut impl Entries<String, Subscription> {
        &mut self.topics
    }
}

#[derive(Default)]
struct Hits {
    pages: BTreeMap<String, Counter>,
}

impl Actor for Hits {
    type Context = Context<Self>;
}

#[derive(Message, Serialize, Deserialize)]
#[rtype("()")]
struct Hit;

impl Handler<Call<Hit>> for Hits {
    type Result = ();

    fn handle(&mut self, call: Call<Hit>, _: &mut Context<Self>) {
        let replica_id = call.replica_id();
        self.pages.entry(call.key).or_default().add(replica_id, 1);
    }
}

#[derive(Message, Serialize, Deserialize)]
#[rtype("u64")]
struct Total;

impl Handler<Call<Total>> for Hits {
    type Result = u64;

    fn handle(&mut self, call: Call<Total>, _: &mut Context<Self>) -> u64 {
        self.pages.iter().filter(|(page, _)| call.covers(page)).map(|(_, hits)| hits.total()).sum()
    }
}

impl ActorModule for Hits {
    const SERVICE: &str = "hits";
    const MESSAGES: &[Handles<Self>] = &[Handles::at_first::<Hit>("hit"), Handles::read::<Total>("total")];
    const DURABLE: bool = true;
    const JOIN: Option<fn(&mut Counter, Counter)> = Some(Counter::join);
    type Id = ();
    type Entry = Counter;

    fn entries(&mut self) -> &mut impl Entries<(), Counter> {
        &mut self.pages
    }
}

async fn all_hits(hits: Actors<Hits>) -> Result<u64, CallError> {
    let all = hits.all().within(Duration::from_secs(30));
    all.ask(Total, 0, |sum, part| sum + part).await
}

struct Visitors;

impl Operations for Visitors {
    type Module = OfActor<Hits>;

    async fn write(&self, hits: Service<Self::Module>, key: &str, _: u64) -> Ended {
        hits.at(key).send(Hit).await.into()
    }

    async fn remove(&self, _: Service<Self::Module>, _: &str) -> Ended {
        Ended::Refused
    }

    async fn read(&self, hits: Service<Self::Module>, key: &str) -> Option<Observed> {
        Some(Observed::default().count(hits.at(key).send(Total).await.ok()?))
    }
}

#[test]
fn a_counter_loses_no_hit() {
    check_contention(0..ringwork_sim::runs::scaled(4, 100), || Visitors);
}

#[derive(Default)]
struct Resizer;

impl Actor for Resizer {
    type Context = Context<Self>;
}

#[derive(Message, Serialize, Deserialize)]
#[rtype("u32")]
struct Resize(u32);

impl Handler<Call<Resize>> for Resizer {
    type Result = u32;

    fn handle(&mut self, call: Call<Resize>, _: &mut Context<Self>) -> u32 {
        call.message.0 / 2
    }
}

impl ActorModule for Resizer {
    const SERVICE: &str = "resizer";
    const MESSAGES: &[Handles<Self>] = &[Handles::at_first::<Resize>("resize")];
    type Id = ();
    type Entry = ();
}

#[test]
fn an_actor_needs_no_entries() {
    let report = run_script::<OfActor<Resizer>>(
        0,
        |builder| builder,
        |world| {
            Box::pin(async move {
                let calls =
                    world.machine(1).calls().unwrap().downcast::<Service<OfActor<Resizer>>>().ok().unwrap();
                let resized =
                    world.machine(1).inside(async move { calls.at("photo").send(Resize(640)).await });
                assert_eq!(resized.await, Some(Ok(320)));
            })
        },
    );
    assert_eq!(report.violations, [""; 0]);
}
