//! The snippets of docs/actors.md, with the code that they need to compile.

use actix::{Actor, ActorFutureExt, AsyncContext, Context, Handler, Message, ResponseActFuture, WrapFuture};
use ringwork::prelude::*;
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
    seconds_left: u64,
}

impl Subscription {
    fn is_expired(&self) -> bool {
        self.seconds_left == 0
    }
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
            for (topic, subscriptions) in &mut table.topics {
                if table.vnode.is_first_for(topic) {
                    subscriptions.retain(|_, subscription| !subscription.is_expired());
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
