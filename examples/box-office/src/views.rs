//! An actor module that counts how often each show is looked at.

use actix::{Actor, Context, Handler, Message};
use ringwork::prelude::*;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Default)]
pub struct Views(BTreeMap<String, BTreeMap<CallId, bool>>);

impl Actor for Views {
    type Context = Context<Self>;
}

#[derive(Serialize, Deserialize)]
pub struct View;

impl Message for View {
    type Result = u64;
}

impl Handler<Call<View>> for Views {
    type Result = u64;

    fn handle(&mut self, call: Call<View>, _: &mut Context<Self>) -> u64 {
        call.changed(&call.id);
        let views = self.0.entry(call.key).or_default();
        views.insert(call.id, true);
        views.len() as u64
    }
}

impl ActorModule for Views {
    const SERVICE: &str = "views";
    const MESSAGES: &[Handles<Self>] = &[Handles::at_all::<View>("view")];
    type Id = CallId;
    type Entry = bool;

    fn entries(&mut self) -> &mut impl Entries<CallId, bool> {
        &mut self.0
    }
}
