//! The snippets of docs/actors.md, with the code that they need to compile.

use actix::{Actor, ActorFutureExt, Context, Handler, Message, ResponseActFuture, WrapFuture};
use ringwork::prelude::*;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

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
