//! An actor and a module of items. Each of their instances takes long to compile, so both sides share one.
//!
//! A `u64` with nothing around it is encoded in a way of its own. With `LEDGER_BARE=value` that is the type of entries,
//! messages and replies, and it becomes an `i64`. With `LEDGER_BARE=id` it stays, and the actor's id becomes optional.

use super::table::{BEFORE, Outcome, after, before, rendered};
use super::{Crossing, own_side};
use actix::{Actor, Handler, Message, MessageResult};
use ringwork::core::module::item::order::Ordered;
use ringwork::prelude::*;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::sync::LazyLock;

static BARE: LazyLock<Option<String>> = LazyLock::new(|| std::env::var("LEDGER_BARE").ok());

/// Otherwise a replica of the caller's side could take a message that the other side has refused.
fn one_replica() -> QuorumOptions {
    QuorumOptions { n_val: Some(1), ..QuorumOptions::default() }
}

trait Sample: Serialize + DeserializeOwned + Clone + PartialEq + Send + Sync + Unpin + 'static {
    fn of(row: &str) -> Self;
    fn rendered(&self) -> String;
}

impl Sample for u64 {
    fn of(_: &str) -> Self {
        before::sign()
    }

    fn rendered(&self) -> String {
        rendered(self)
    }
}

/// It is written and read exactly like the type that this process has chosen.
#[derive(Clone, PartialEq, Serialize)]
#[serde(untagged)]
enum Chosen {
    Bare(i64),
    Before(before::AnyRow),
    After(after::AnyRow),
}

impl<'de> Deserialize<'de> for Chosen {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        match own_side() {
            _ if BARE.is_some() => Deserialize::deserialize(from).map(Self::Bare),
            BEFORE => Deserialize::deserialize(from).map(Self::Before),
            _ => Deserialize::deserialize(from).map(Self::After),
        }
    }
}

impl Sample for Chosen {
    fn of(row: &str) -> Self {
        match own_side() {
            _ if BARE.is_some() => Self::Bare(after::sign()),
            BEFORE => Self::Before(before::AnyRow::of(row)),
            _ => Self::After(after::AnyRow::of(row)),
        }
    }

    fn rendered(&self) -> String {
        match self {
            Self::Bare(value) => rendered(value),
            Self::Before(value) => value.rendered(),
            Self::After(value) => value.rendered(),
        }
    }
}

/// A message whose type does not change.
#[derive(Serialize, Deserialize)]
struct Act {
    action: String,
    row: String,
}

impl Message for Act {
    type Result = String;
}

/// Brings a value to the receiver.
#[derive(Serialize, Deserialize)]
struct Render<T>(T);

impl<T: Sample> Message for Render<T> {
    type Result = String;
}

/// Asks for the receiver's sample.
#[derive(Serialize, Deserialize)]
struct Fetch<T> {
    row: String,
    #[serde(skip)]
    reply: PhantomData<T>,
}

impl<T: Sample> Message for Fetch<T> {
    type Result = T;
}

/// An entry has the default id. The ids 0 and `None` have the same bytes.
trait DrawerId: Ordered + Ord + Clone + Default + Unpin + 'static {}

impl DrawerId for u64 {}
impl DrawerId for Option<u64> {}

struct Drawers<I, T>(BTreeMap<String, BTreeMap<I, T>>);

impl<I: DrawerId, T: Sample> Actor for Drawers<I, T> {
    type Context = actix::Context<Self>;
}

impl<I: DrawerId, T: Sample> Handler<Call<Act>> for Drawers<I, T> {
    type Result = MessageResult<Call<Act>>;

    fn handle(&mut self, call: Call<Act>, _: &mut Self::Context) -> Self::Result {
        let Act { action, row } = &call.message;
        if action == "side" {
            return MessageResult(own_side().to_string());
        }

        if action == "write" {
            self.0.entry(call.key.clone()).or_default().insert(I::default(), T::of(row));
        }
        let entry = self.0.get(&call.key).and_then(|entries| entries.values().next());
        MessageResult(entry.map(T::rendered).unwrap_or_default())
    }
}

impl<I: DrawerId, T: Sample> Handler<Call<Render<T>>> for Drawers<I, T> {
    type Result = MessageResult<Call<Render<T>>>;

    fn handle(&mut self, call: Call<Render<T>>, _: &mut Self::Context) -> Self::Result {
        MessageResult(call.message.0.rendered())
    }
}

impl<I: DrawerId, T: Sample> Handler<Call<Fetch<T>>> for Drawers<I, T> {
    type Result = MessageResult<Call<Fetch<T>>>;

    fn handle(&mut self, call: Call<Fetch<T>>, _: &mut Self::Context) -> Self::Result {
        MessageResult(T::of(&call.message.row))
    }
}

impl<I: DrawerId, T: Sample> ActorModule for Drawers<I, T> {
    const SERVICE: &'static str = "drawers";
    const MESSAGES: &'static [Handles<Self>] = &[
        Handles::at_first::<Act>("act"),
        Handles::at_first::<Render<T>>("render"),
        Handles::at_first::<Fetch<T>>("fetch"),
    ];
    const DURABLE: bool = true;
    type Id = I;
    type Entry = T;

    fn entries(&mut self) -> &mut impl Entries<I, T> {
        &mut self.0
    }
}

async fn cross_actor<I: DrawerId, T: Sample>(
    drawers: Actors<Drawers<I, T>>,
    path: Crossing,
) -> web::Json<Outcome> {
    let (action, row, key) = path.into_inner();
    let drawer = drawers.at(key).quorum(one_replica());

    let outcome = match action.as_str() {
        "argument" => drawer.send(Render(T::of(&row))).await,
        "reply" => drawer.send(Fetch::<T> { row, reply: PhantomData }).await.map(|value| value.rendered()),
        _ => drawer.send(Act { action, row }).await,
    };
    web::Json(outcome.map_err(|error| error.to_string()))
}

/// None is ever saved: the test crosses the fields of items without nodes.
#[derive(Clone, PartialEq, Debug, Item)]
struct Tray {
    #[item(key)]
    key: String,
    number: Max<u64>,
}

struct Trays<T>(PhantomData<T>);

impl<T: Sample> ItemModule for Trays<T> {
    const SERVICE: &'static str = "trays";
    type Item = Tray;
    const COMMANDS: &'static [Runs<Self>] =
        &[Runs::command::<Act>(), Runs::command::<Render<T>>(), Runs::command::<Fetch<T>>()];
}

impl<T: Sample> Command<Trays<T>> for Act {
    const NAME: &'static str = "side";
    type Reply = String;

    fn run(self, _: &mut SavedItems<Trays<T>>) -> Result<String, ItemsError> {
        Ok(own_side().to_string())
    }
}

impl<T: Sample> Command<Trays<T>> for Render<T> {
    const NAME: &'static str = "render";
    type Reply = String;

    fn run(self, _: &mut SavedItems<Trays<T>>) -> Result<String, ItemsError> {
        Ok(self.0.rendered())
    }
}

impl<T: Sample> Command<Trays<T>> for Fetch<T> {
    const NAME: &'static str = "fetch";
    type Reply = T;

    fn run(self, _: &mut SavedItems<Trays<T>>) -> Result<T, ItemsError> {
        Ok(T::of(&self.row))
    }
}

async fn cross_items<T: Sample>(trays: Calls<Trays<T>>, path: Crossing) -> web::Json<Outcome> {
    let (action, row, key) = path.into_inner();
    let tray = trays.at(key).quorum(one_replica());

    let outcome = match action.as_str() {
        "argument" => tray.run(Render(T::of(&row))).await,
        "reply" => tray.run(Fetch::<T> { row, reply: PhantomData }).await.map(|value| value.rendered()),
        _ => tray.run(Act { action, row }).await,
    };
    web::Json(outcome.map_err(|error| error.to_string()))
}

fn add_with<I: DrawerId, T: Sample>(modules: Modules) -> Modules {
    modules
        .actor(
            |_| Drawers::<I, T>(BTreeMap::new()),
            |app| _ = app.route("/cross/actor/{action}/{row}/{key}", web::post().to(cross_actor::<I, T>)),
        )
        .items::<Trays<T>>(|app| {
            app.route("/cross/items/{action}/{row}/{key}", web::post().to(cross_items::<T>));
        })
}

pub(super) fn add(modules: Modules) -> Modules {
    match (BARE.as_deref(), own_side()) {
        (Some(_), BEFORE) => add_with::<u64, u64>(modules),
        (Some("id"), _) => add_with::<Option<u64>, u64>(modules),
        _ => add_with::<u64, Chosen>(modules),
    }
}
