//! A chat in memory: an actix actor as a module. `POST /log/ann` appends a text, `GET /log/ann` reads all.

use actix::{Actor, Context, Handler, Message};
use actix_web::web::{Json, Path, ServiceConfig};
use ringwork::prelude::*;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Default)]
pub(crate) struct Chat {
    logs: BTreeMap<String, BTreeMap<CallId, String>>,
}

impl Actor for Chat {
    type Context = Context<Self>;
}

#[derive(Message, Serialize, Deserialize)]
#[rtype("()")]
pub(crate) struct Append(pub(crate) String);

impl Handler<Call<Append>> for Chat {
    type Result = ();

    fn handle(&mut self, call: Call<Append>, _: &mut Context<Self>) {
        call.changed(&call.id);
        self.logs.entry(call.key).or_default().insert(call.id, call.message.0);
    }
}

#[derive(Message, Serialize, Deserialize)]
#[rtype("Vec<String>")]
pub(crate) struct Show;

impl Handler<Call<Show>> for Chat {
    type Result = Vec<String>;

    fn handle(&mut self, call: Call<Show>, _: &mut Context<Self>) -> Vec<String> {
        self.logs.get(&call.key).into_iter().flat_map(|log| log.values().cloned()).collect()
    }
}

impl ActorModule for Chat {
    const SERVICE: &str = "log";
    const MESSAGES: &[Handles<Self>] = &[Handles::at_all::<Append>("append"), Handles::read::<Show>("show")];
    type Id = CallId;
    type Entry = String;

    fn entries(&mut self) -> &mut impl Entries<CallId, String> {
        &mut self.logs
    }
}

async fn append(chat: Actors<Chat>, user: Path<String>, text: String) -> Result<Json<()>, Problem> {
    Ok(Json(chat.at(&*user).send(Append(text)).await?))
}

async fn show(chat: Actors<Chat>, user: Path<String>) -> Result<Json<Vec<String>>, Problem> {
    Ok(Json(chat.at(&*user).send(Show).await?))
}

fn routes(app: &mut ServiceConfig) {
    app.service(web::resource("/log/{user}").post(append).get(show));
}

fn main() -> std::process::ExitCode {
    ringwork::program::run(Modules::default().actor(|_| Chat::default(), routes))
}
