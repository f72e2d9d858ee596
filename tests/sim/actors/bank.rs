//! A durable actor whose handlers do the steps that a test sends them, and reply with the sum of the key's accounts.

use actix::{Actor, ActorFutureExt, Context, Handler, Message, ResponseActFuture, WrapFuture, fut};
use ringwork::prelude::*;
use serde::{Deserialize, Deserializer, Serialize};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

thread_local! {
    /// Whether the nodes run a version whose accounts need a further field.
    pub(super) static IS_UPGRADED: Cell<bool> = const { Cell::new(false) };
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Account {
    #[serde(deserialize_with = "unless_upgraded")]
    cents: i64,
    padding: String,
}

fn unless_upgraded<'a, D: Deserializer<'a>>(from: D) -> Result<i64, D::Error> {
    if IS_UPGRADED.get() { Err(serde::de::Error::missing_field("currency")) } else { i64::deserialize(from) }
}

#[derive(Default)]
pub struct Bank(BTreeMap<String, BTreeMap<u8, Account>>);

#[derive(Serialize, Deserialize)]
pub(super) enum Do {
    Add(u8, i64),
    /// Sets the first account to this, if it has one less.
    Follow(i64),
    Name(u8),
    Pad(usize),
    Credit(String, i64),
    /// Sets a timer. The first account gets the negative of the time.
    Timer(u64, Vec<Do>),
    /// Makes that the time since the timer was set.
    NoteAge,
    Await(u64),
    Panic,
    /// Changes other keys than that of the call.
    ClearAll,
    Open(String),
    Close(String),
}

#[derive(Message, Serialize, Deserialize)]
#[rtype("i64")]
pub(super) struct Write(pub(super) Vec<Do>);

#[derive(Message, Serialize, Deserialize)]
#[rtype("i64")]
pub(super) struct Read(pub(super) Vec<Do>);

impl Bank {
    fn perform<M: 'static>(&mut self, mut steps: Vec<Do>, call: Call<M>) -> ResponseActFuture<Self, i64> {
        while !steps.is_empty() {
            let accounts = self.0.entry(call.key.clone()).or_default();
            let first = accounts.get(&0).map_or(0, |account| account.cents);
            match steps.remove(0) {
                Do::Add(id, cents) => accounts.entry(id).or_default().cents += cents,
                Do::Follow(cents) => accounts.entry(0).or_default().cents += i64::from(first + 1 == cents),
                Do::Name(id) => call.changed(&id),
                Do::Pad(bytes) => accounts.entry(0).or_default().padding = " ".repeat(bytes),
                Do::Credit(key, cents) => call.send(Self::to(key, Write(vec![Do::Add(0, cents)]))).unwrap(),
                Do::Timer(ms, steps) => {
                    accounts.entry(0).or_default().cents = -call.now_ms.cast_signed();
                    call.set_timer("timer", Duration::from_millis(ms), Write(steps)).unwrap();
                }
                Do::NoteAge if first < 0 => accounts.entry(0).or_default().cents += call.now_ms.cast_signed(),
                Do::NoteAge => {}
                Do::Await(ms) => {
                    let awaited = tokio::time::sleep(Duration::from_millis(ms)).into_actor(self);
                    return Box::pin(awaited.then(|(), bank, _| bank.perform(steps, call)));
                }
                Do::Panic => std::panic::resume_unwind(Box::new("the bank is broke")),
                Do::ClearAll => self.0.clear(),
                Do::Close(key) => drop(self.0.remove(&key)),
                Do::Open(key) => self.0.entry(key).or_default().entry(0).or_default().cents = 1,
            }
        }

        let accounts =
            self.0.iter().filter(|(key, _)| call.covers(key)).flat_map(|(_, accounts)| accounts.values());
        Box::pin(fut::ready(accounts.map(|account| account.cents).sum()))
    }
}

impl Actor for Bank {
    type Context = Context<Self>;
}

impl Handler<Call<Write>> for Bank {
    type Result = ResponseActFuture<Self, i64>;

    fn handle(&mut self, mut call: Call<Write>, _: &mut Context<Self>) -> Self::Result {
        self.perform(std::mem::take(&mut call.message.0), call)
    }
}

impl Handler<Call<Read>> for Bank {
    type Result = ResponseActFuture<Self, i64>;

    fn handle(&mut self, mut call: Call<Read>, _: &mut Context<Self>) -> Self::Result {
        self.perform(std::mem::take(&mut call.message.0), call)
    }
}

impl ActorModule for Bank {
    const SERVICE: &str = "bank";
    const MESSAGES: &[Handles<Self>] = &[Handles::at_first::<Write>("write"), Handles::read::<Read>("read")];
    const DURABLE: bool = true;
    type Id = u8;
    type Entry = Account;

    fn entries(&mut self) -> &mut impl Entries<u8, Account> {
        &mut self.0
    }
}
