//! A node with two durable actor modules, for the comparison in docs/performance.md: notes that are replaced, and logs.

use actix::{Actor, Context, Handler, Message};
use actix_web::web::{self, Json, Path, ServiceConfig};
use ringwork::prelude::*;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Message, Serialize, Deserialize)]
#[rtype("()")]
struct Write {
    text: String,
}

#[derive(Message, Serialize, Deserialize)]
#[rtype("Option<String>")]
struct Show;

#[derive(Default)]
struct Notes(BTreeMap<String, String>);

impl Actor for Notes {
    type Context = Context<Self>;
}

impl Handler<Call<Write>> for Notes {
    type Result = ();

    fn handle(&mut self, call: Call<Write>, _: &mut Context<Self>) {
        self.0.insert(call.key, call.message.text);
    }
}

impl Handler<Call<Show>> for Notes {
    type Result = Option<String>;

    fn handle(&mut self, call: Call<Show>, _: &mut Context<Self>) -> Option<String> {
        self.0.get(&call.key).cloned()
    }
}

impl ActorModule for Notes {
    const SERVICE: &str = "notes";
    const MESSAGES: &[Handles<Self>] =
        &[Handles::at_first::<Write>("replace"), Handles::read::<Show>("show")];
    const DURABLE: bool = true;
    type Id = ();
    type Entry = String;

    fn entries(&mut self) -> &mut impl Entries<(), String> {
        &mut self.0
    }
}

#[derive(Default)]
struct Logs(BTreeMap<String, BTreeMap<CallId, String>>);

impl Actor for Logs {
    type Context = Context<Self>;
}

impl Handler<Call<Write>> for Logs {
    type Result = ();

    fn handle(&mut self, call: Call<Write>, _: &mut Context<Self>) {
        call.changed(&call.id);
        self.0.entry(call.key).or_default().insert(call.id, call.message.text);
    }
}

impl ActorModule for Logs {
    const SERVICE: &str = "logs";
    const MESSAGES: &[Handles<Self>] = &[Handles::at_all::<Write>("append")];
    const DURABLE: bool = true;
    type Id = CallId;
    type Entry = String;

    fn entries(&mut self) -> &mut impl Entries<CallId, String> {
        &mut self.0
    }
}

async fn replace(notes: Actors<Notes>, key: Path<String>, write: Json<Write>) -> Result<Json<()>, Problem> {
    Ok(Json(notes.at(&*key).send(write.0).await?))
}

async fn show(notes: Actors<Notes>, key: Path<String>) -> Result<Json<Option<String>>, Problem> {
    Ok(Json(notes.at(&*key).send(Show).await?))
}

async fn append(logs: Actors<Logs>, key: Path<String>, write: Json<Write>) -> Result<Json<()>, Problem> {
    Ok(Json(logs.at(&*key).send(write.0).await?))
}

fn routes_of_notes(app: &mut ServiceConfig) {
    app.service(web::resource("/notes/{key}").put(replace).get(show));
}

fn routes_of_logs(app: &mut ServiceConfig) {
    app.service(web::resource("/logs/{key}").post(append));
}

fn main() -> std::process::ExitCode {
    let modules = Modules::default().actor(|_| Notes::default(), routes_of_notes);
    ringwork::program::run(modules.actor(|_| Logs::default(), routes_of_logs))
}
