//! The chat of `examples/memory_chat.rs` with `DURABLE`, for the tests that end all nodes at once.

#[path = "../../examples/memory_chat.rs"]
#[allow(dead_code)] // its own program
pub(crate) mod memory_chat;

use actix::{Actor, Context, Handler};
use actix_web::web::{Json, Path};
use memory_chat::{Append, Show};
use ringwork::prelude::*;
use std::collections::BTreeMap;

#[derive(Default)]
pub(crate) struct DurableChat(BTreeMap<String, BTreeMap<CallId, String>>);

impl Actor for DurableChat {
    type Context = Context<Self>;
}

impl Handler<Call<Append>> for DurableChat {
    type Result = ();

    fn handle(&mut self, call: Call<Append>, _: &mut Context<Self>) {
        call.changed(&call.id);
        self.0.entry(call.key).or_default().insert(call.id, call.message.0);
    }
}

impl Handler<Call<Show>> for DurableChat {
    type Result = Vec<String>;

    fn handle(&mut self, call: Call<Show>, _: &mut Context<Self>) -> Vec<String> {
        self.0.get(&call.key).into_iter().flat_map(|log| log.values().cloned()).collect()
    }
}

impl ActorModule for DurableChat {
    const SERVICE: &str = "log";
    const MESSAGES: &[Handles<Self>] = &[Handles::at_all::<Append>("append"), Handles::read::<Show>("show")];
    const DURABLE: bool = true;
    type Id = CallId;
    type Entry = String;

    fn entries(&mut self) -> &mut impl Entries<CallId, String> {
        &mut self.0
    }
}

async fn append(chat: Actors<DurableChat>, user: Path<String>, text: String) -> Result<Json<()>, Problem> {
    Ok(Json(chat.at(&*user).send(Append(text)).await?))
}

async fn show(chat: Actors<DurableChat>, user: Path<String>) -> Result<Json<Vec<String>>, Problem> {
    Ok(Json(chat.at(&*user).send(Show).await?))
}

fn main() -> std::process::ExitCode {
    let routes =
        |app: &mut web::ServiceConfig| _ = app.service(web::resource("/log/{user}").post(append).get(show));
    ringwork::program::run(Modules::default().actor(|_| DurableChat::default(), routes))
}
