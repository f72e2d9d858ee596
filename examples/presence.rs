//! Presence, a module that implements `Vnode` itself: it stores when each user was last seen. Most modules need less:
//! `examples/notes.rs` is written with items and commands.

use actix_web::{HttpResponse, web};
use ringwork::modules::{Modules, Problem, Service};
use ringwork::prelude::*;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;

/// What is stored. Of two items of one user, the later one is kept.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Seen {
    pub(crate) user: String,
    pub(crate) at: HybridTime,
}

/// This is version 1 of the format. `docs/vnodes.md` says how to change it.
impl Wire for Seen {}

impl Item for Seen {
    fn routing_key(&self) -> &[u8] {
        self.user.as_bytes()
    }
    fn join(self, other: Self) -> Self {
        if other.at > self.at { other } else { self }
    }
}

/// The only command: when was this user last seen? Writes need no command, because the route sends finished items.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct WhenSeen(pub(crate) String);
impl Wire for WhenSeen {}

/// One partition on one node. `Items` stores each item as a row.
pub(crate) struct Presence(Items<Seen>);

impl Vnode for Presence {
    const SERVICE: &'static str = "presence";
    type Config = ();
    type Command = WhenSeen;
    type Reply = Option<Seen>;
    type Item = Seen;
    type Question = EveryItem;
    type Error = ItemsError;

    fn init(_: Partition, _: &(), store: Keyspace) -> Result<Self, ItemsError> {
        Ok(Self(Items::over(store)))
    }
    fn handle_command(&mut self, asked: WhenSeen, _: &mut Turn<Self>) -> Result<Outcome<Self>, ItemsError> {
        Ok(Outcome::Reply(self.0.get(asked.0.as_bytes())?))
    }
    fn merge(&mut self, seen: Seen) -> Result<Merged, ItemsError> {
        self.0.merge(seen)
    }
    fn fold(from: &Snapshot, range: &KeyRange, visit: VisitItem<'_, Seen>) -> Result<(), ItemsError> {
        Items::fold(from, range, visit)
    }
    fn is_empty(&self) -> Result<bool, ItemsError> {
        self.0.is_empty()
    }
    fn delete(&mut self) -> Result<(), ItemsError> {
        self.0.clear()
    }
    fn resolve(_: &WhenSeen, replies: &[Option<Seen>]) -> Option<Resolution<Self>> {
        Resolution::joined(replies)
    }
}

type Calls = web::Data<Service<Presence>>;
type Answer = Result<HttpResponse, Problem>;

/// Checks the length of a name from a client. The error says what is allowed.
fn checked(user: &str) -> Result<String, Problem> {
    let wrong = || Problem::bad_request("bad-user", "a user's name has 1 to 100 bytes");
    (1..=100).contains(&user.len()).then(|| user.to_owned()).ok_or_else(wrong)
}

async fn seen_now(calls: Calls, user: web::Path<String>) -> Answer {
    let at = calls.core().node.stamp_above(HybridTime::default()).time;
    let written = calls.key(user.as_bytes()).merge(Seen { user: checked(&user)?, at }).await?;
    Problem::unless_done(&written, "Say it again")?;
    Ok(HttpResponse::NoContent().finish())
}

async fn when_seen(calls: Calls, user: web::Path<String>) -> Answer {
    let found = calls.key(user.as_bytes()).read(WhenSeen(checked(&user)?)).await??;
    let seen = found.reply.ok_or(Problem::not_found("unknown-user", "nobody of that name was seen"))?;
    Ok(HttpResponse::Ok().json(json!({ "user": seen.user, "seen_ms": seen.at.milliseconds() })))
}

/// A page of up to 1000 users. The next page is `?after=` with the last user of this one.
async fn everybody(calls: Calls, query: web::Query<BTreeMap<String, String>>) -> Answer {
    let after = query.get("after").map(|user| checked(user)).transpose()?.map(String::into_bytes);
    let page = calls.coverage(EveryItem).after(after).rows_max(1000).within(Duration::from_secs(10));
    let users: Vec<_> = page.list()?.rows().await?.into_iter().map(|row| row.into_item().user).collect();
    Ok(HttpResponse::Ok().json(json!({ "users": users })))
}

fn routes(app: &mut web::ServiceConfig) {
    app.route("/presence", web::get().to(everybody));
    app.route("/presence/{user}", web::get().to(when_seen));
    app.route("/presence/{user}", web::put().to(seen_now));
}

fn main() -> std::process::ExitCode {
    ringwork::program::run(Modules::default().vnode::<Presence>((), routes))
}

#[test]
fn presence_is_lawful() {
    use ringwork::testing::{Draw, check_laws, check_listing_laws};
    // Few users and few times, so that items with the same key occur.
    let seen = |draw: &mut Draw| Seen { user: draw.below(4).to_string(), at: HybridTime(draw.below(5)) };
    check_laws::<Presence>(&(), seen);
    check_listing_laws::<Presence>(&(), seen, |_| EveryItem);
}

#[test]
fn the_later_of_two_sightings_is_read() {
    let mut vnode = ringwork::testing::TestHarness::<Presence>::new((), 1);
    for at in [7, 9, 8] {
        vnode.merge(Seen { user: "ann".into(), at: HybridTime(at) });
    }
    assert_eq!(vnode.run(WhenSeen("ann".into())).unwrap().at, HybridTime(9));
}
