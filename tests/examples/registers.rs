//! The history check of actor modules: an entry that each write replaces, beside one that each write adds.

use actix::{Actor, Context, Handler, Message, MessageResult};
use ringwork::prelude::*;
use ringwork_sim::{Ended, Observed, Operations};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The id of the entry with the last number. The others have their number as id.
const LAST: u64 = 0;

/// With `AT_FIRST` it is durable, and its first replica handles the writes.
#[derive(Default)]
pub(crate) struct Register<const AT_FIRST: bool>(BTreeMap<String, BTreeMap<u64, u64>>);

/// Writes a number, or removes all.
#[derive(Message, Serialize, Deserialize)]
#[rtype("()")]
struct Write(Option<u64>);

#[derive(Message, Serialize, Deserialize)]
#[rtype("BTreeMap<u64, u64>")]
struct Read;

impl<const AT_FIRST: bool> Actor for Register<AT_FIRST> {
    type Context = Context<Self>;
}

impl<const AT_FIRST: bool> Handler<Call<Write>> for Register<AT_FIRST> {
    type Result = ();

    fn handle(&mut self, call: Call<Write>, _: &mut Context<Self>) {
        match call.message.0 {
            Some(number) => self.0.entry(call.key).or_default().extend([(LAST, number), (number, number)]),
            None => drop(self.0.remove(&call.key)),
        }
    }
}

impl<const AT_FIRST: bool> Handler<Call<Read>> for Register<AT_FIRST> {
    type Result = MessageResult<Call<Read>>;

    fn handle(&mut self, call: Call<Read>, _: &mut Context<Self>) -> Self::Result {
        MessageResult(self.0.get(&call.key).cloned().unwrap_or_default())
    }
}

impl<const AT_FIRST: bool> ActorModule for Register<AT_FIRST> {
    const SERVICE: &str = "register";
    const MESSAGES: &[Handles<Self>] = &[
        if AT_FIRST { Handles::at_first::<Write>("write") } else { Handles::at_all::<Write>("write") },
        Handles::read::<Read>("read"),
    ];
    const DURABLE: bool = AT_FIRST;
    type Id = u64;
    type Entry = u64;

    fn entries(&mut self) -> &mut impl Entries<u64, u64> {
        &mut self.0
    }
}

impl<const AT_FIRST: bool> Operations for Register<AT_FIRST> {
    type Module = OfActor<Self>;

    async fn write(&self, calls: Service<Self::Module>, key: &str, number: u64) -> Ended {
        calls.at(key).send(Write(Some(number))).await.into()
    }

    async fn remove(&self, calls: Service<Self::Module>, key: &str) -> Ended {
        calls.at(key).send(Write(None)).await.into()
    }

    async fn read(&self, calls: Service<Self::Module>, key: &str) -> Option<Observed> {
        let mut entries = calls.at(key).send(Read).await.ok()?;
        Some(Observed::default().last(entries.remove(&LAST)).all(entries.into_keys()))
    }
}
