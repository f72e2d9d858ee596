//! A node with a module of items and an actor module. Each keeps numbers under a key: POST adds one, GET reads them,
//! and DELETE removes all. `POST /sums/KEY/report` starts an effect, which appends the key to the file `$REPORTS`.
//! With the feature `entities` and the variable `HAS_ENTITIES`, it also has the entity `tallies`.

use actix::{Actor, Context, Handler, Message};
use actix_web::web::{Json, Path, ServiceConfig};
use ringwork::prelude::*;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::Write;

#[derive(Message, Serialize, Deserialize)]
#[rtype("()")]
struct Add(u64);

#[derive(Clone, PartialEq, Debug, Item)]
struct Sum {
    #[item(key)]
    key: String,
    sum: Counter,
}

struct Sums;

impl ItemModule for Sums {
    const SERVICE: &'static str = "sums";
    type Item = Sum;
    const COMMANDS: &'static [Runs<Self>] = &[Runs::command::<Add>(), Runs::command::<Report>()];
}

impl Command<Sums> for Add {
    const NAME: &'static str = "add";
    type Reply = ();

    fn run(self, items: &mut SavedItems<Sums>) -> Result<(), ItemsError> {
        let mut item = items.load(())?;
        item.sum.add(items.replica_id(), self.0);
        items.save(item).map(drop)
    }
}

#[derive(Serialize, Deserialize)]
struct Report(String);

impl Effect for Report {
    const NAME: &str = "report";
}

impl Command<Sums> for Report {
    const NAME: &'static str = "report";
    type Reply = ();

    fn run(self, items: &mut SavedItems<Sums>) -> Result<(), ItemsError> {
        items.start(self).map(drop)
    }
}

async fn report(Report(key): Report, _: CallId) -> Result<(), String> {
    let file = std::fs::File::options().append(true).open(std::env::var_os("REPORTS").unwrap_or_default());
    file.and_then(|mut file| file.write_all(format!("{key}\n").as_bytes())).map_err(|error| error.to_string())
}

fn answer<T>(result: Result<T, impl Into<Problem>>) -> Result<Json<T>, Problem> {
    result.map(Json).map_err(Into::into)
}

fn routes_of_sums(app: &mut ServiceConfig) {
    let add =
        async |sums: Calls<Sums>, key: Path<String>, add: Json<Add>| answer(sums.at(&*key).run(add.0).await);
    let show = async |sums: Calls<Sums>, key: Path<String>| {
        answer(sums.at(&*key).get(()).await.map(|item| item.map(|item| item.sum.total())))
    };
    let clear = async |sums: Calls<Sums>, key: Path<String>| answer(sums.at(&*key).remove(()).await);
    app.service(web::resource("/sums/{key}").post(add).get(show).delete(clear));

    let report =
        async |sums: Calls<Sums>, key: Path<String>| answer(sums.at(&*key).run(Report(key.clone())).await);
    app.route("/sums/{key}/report", web::post().to(report));
}

#[derive(Default)]
struct Lists(BTreeMap<String, BTreeMap<u64, u64>>);

#[derive(Message, Serialize, Deserialize)]
#[rtype("Vec<u64>")]
struct Show;

#[derive(Message, Serialize, Deserialize)]
#[rtype("()")]
struct Clear;

impl Actor for Lists {
    type Context = Context<Self>;

    fn started(&mut self, _: &mut Context<Self>) {
        assert!(std::env::var_os("LISTS_ARE_BROKEN").is_none(), "a setting is missing");
    }
}

impl Handler<Call<Add>> for Lists {
    type Result = ();

    /// Numbers with the same last digit share an entry, so that entries also change.
    fn handle(&mut self, call: Call<Add>, _: &mut Context<Self>) {
        self.0.entry(call.key).or_default().insert(call.message.0 % 10, call.message.0);
    }
}

impl Handler<Call<Show>> for Lists {
    type Result = Vec<u64>;

    fn handle(&mut self, call: Call<Show>, _: &mut Context<Self>) -> Vec<u64> {
        self.0.get(&call.key).into_iter().flat_map(|list| list.values().copied()).collect()
    }
}

impl Handler<Call<Clear>> for Lists {
    type Result = ();

    fn handle(&mut self, call: Call<Clear>, _: &mut Context<Self>) {
        self.0.remove(&call.key);
    }
}

impl ActorModule for Lists {
    const SERVICE: &str = "lists";
    const MESSAGES: &[Handles<Self>] = &[
        Handles::at_first::<Add>("add"),
        Handles::at_first::<Clear>("clear").only_removes(),
        Handles::read::<Show>("show"),
    ];
    const DURABLE: bool = true;
    type Id = u64;
    type Entry = u64;

    fn entries(&mut self) -> &mut impl Entries<u64, u64> {
        &mut self.0
    }
}

fn routes_of_lists(app: &mut ServiceConfig) {
    let add = async |lists: Actors<Lists>, key: Path<String>, add: Json<Add>| {
        answer(lists.at(&*key).send(add.0).await)
    };
    let show = async |lists: Actors<Lists>, key: Path<String>| answer(lists.at(&*key).send(Show).await);
    let clear = async |lists: Actors<Lists>, key: Path<String>| answer(lists.at(&*key).send(Clear).await);
    app.service(web::resource("/lists/{key}").post(add).get(show).delete(clear));
}

#[cfg(feature = "entities")]
mod tallies {
    #[derive(Default, serde::Serialize, serde::Deserialize)]
    pub(super) struct Tally {
        sum: u64,
    }

    #[ringwork::entity("tallies")]
    impl Tally {
        #[route]
        fn add(&mut self, number: u64) {
            self.sum += number;
        }

        #[route]
        fn clear(&mut self) {
            self.sum = 0;
        }

        #[route]
        fn show(&self) -> u64 {
            self.sum
        }
    }
}

fn main() -> std::process::ExitCode {
    let modules = Modules::default()
        .effect(report)
        .items::<Sums>(routes_of_sums)
        .actor(|_| Lists::default(), routes_of_lists);

    #[cfg(feature = "entities")]
    let modules = match std::env::var_os("HAS_ENTITIES") {
        Some(_) => ringwork::entities::HostEntities::entity::<tallies::Tally>(modules),
        None => modules,
    };
    ringwork::program::run(modules)
}
