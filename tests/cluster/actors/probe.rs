//! An actor module that does what a test tells it, and writes into a journal what has happened.

use super::jobs::{Add, Counters};
use actix::{
    Actor, ActorContext, ActorFutureExt, AsyncContext, Context, Handler, Message, MessageResult,
    ResponseActFuture, WrapFuture, fut,
};
use ringwork::prelude::*;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Events, each with a detail.
#[derive(Clone, Default)]
pub(super) struct Journal(Arc<Mutex<Vec<(String, String)>>>);

impl Journal {
    pub(super) fn note(&self, event: &str, detail: impl ToString) {
        self.0.lock().unwrap().push((event.to_owned(), detail.to_string()));
    }

    fn details(&self, event: &str) -> Vec<String> {
        let all = self.0.lock().unwrap();
        all.iter().filter(|(other, _)| other == event).map(|(_, detail)| detail.clone()).collect()
    }

    pub(super) fn count(&self, event: &str) -> usize {
        self.details(event).len()
    }

    pub(super) fn distinct(&self, event: &str) -> usize {
        BTreeSet::from_iter(self.details(event)).len()
    }

    /// The effect fails until the journal has the event `repaired NAME`.
    pub(super) fn run(&self, Webhook(name): Webhook, id: CallId) -> Result<(), String> {
        self.note(&name, id);
        assert!(name != "panics", "the effect panics");
        if self.count(&format!("repaired {name}")) == 0 {
            return Err(format!("{name} is down"));
        }
        self.note(&format!("sent {name}"), id);
        Ok(())
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct Webhook(pub(super) String);

impl Effect for Webhook {
    const NAME: &str = "webhook";
}

pub(super) struct Probe<const BLOCKS: bool> {
    entries: HashMap<String, HashMap<String, u64>>,
    vnode: VnodeHandle<Self>,
    journal: Journal,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Do {
    Note(String),
    Set(String, u64),
    Count,
    Clear,
    Fill(u64),
    Panic,
    PanicLater,
    Stop,
    Block,
    CopyFrom(String),
    SetLater,
    SetWhenTold,
    /// Cancels a timer, and replies when told.
    CancelSlowly(String),
    /// Sets a timer that notes the text, or cancels it.
    Timer(String, Option<(u64, String)>),
    /// Sets `x`, and a timer that removes it if it still has that value.
    Expiring(u64, u64),
    Expire(u64),
    AddTo(String),
    Start(String),
}

#[derive(Message, Serialize, Deserialize)]
#[rtype("u64")]
pub(super) struct Everywhere(pub(super) Do);

#[derive(Message, Serialize, Deserialize)]
#[rtype("u64")]
pub(super) struct First(pub(super) Do);

/// It has the size of a listed message, or it would not compile.
#[derive(Message, Serialize, Deserialize)]
#[rtype("u64")]
pub(super) struct Unlisted(pub(super) Do);

#[derive(Message, Serialize, Deserialize)]
#[rtype("BTreeMap<String, u64>")]
pub(super) enum Ask {
    Entries,
    Keys,
}

impl<const BLOCKS: bool> Probe<BLOCKS> {
    pub(super) fn new(vnode: VnodeHandle<Self>, journal: Journal) -> Self {
        Self { entries: HashMap::new(), vnode, journal }
    }

    fn of(&mut self, key: &str) -> &mut HashMap<String, u64> {
        self.entries.entry(key.to_owned()).or_default()
    }

    fn perform<M>(
        &mut self,
        what: Do,
        call: &Call<M>,
        ctx: &mut Context<Self>,
    ) -> ResponseActFuture<Self, u64> {
        let (key, journal) = (call.key.clone(), self.journal.clone());
        match what {
            Do::Note(event) => journal.note(&event, format!("{} {}", call.id, call.now_ms)),
            Do::Set(id, value) => _ = self.of(&key).insert(id, value),
            Do::Count => {
                let count = self.of(&key).entry("count".to_owned()).or_default();
                *count += 1;
                return Box::pin(fut::ready(*count));
            }
            Do::Clear => _ = self.entries.remove(&key),
            Do::Fill(count) => self.of(&key).extend((0..count).map(|number| (number.to_string(), number))),
            Do::Panic => {
                self.entries.clear();
                panic!("as the test wants");
            }
            Do::PanicLater => return Box::pin(async { panic!("as the test wants") }.into_actor(self)),
            Do::Stop => {
                ctx.stop();
                return Box::pin(std::future::pending().into_actor(self));
            }
            Do::Block => {
                journal.note("blocks", "");
                while journal.count("go on") == 0 {
                    std::thread::sleep(Duration::from_millis(5));
                }
            }
            Do::CopyFrom(other) => {
                let calls = self.vnode.calls();
                let asked = async move { calls.at(other).send(Ask::Entries).await.unwrap() }.into_actor(self);
                return Box::pin(asked.map(move |entries, probe, _| {
                    probe.of(&key).extend(entries);
                    probe.of(&key).len() as u64
                }));
            }
            Do::SetLater => {
                ctx.run_later(Duration::from_millis(20), move |probe, _| {
                    probe.of(&key).insert("later".to_owned(), 1);
                    assert!(probe.vnode.is_first_for(&key));
                    probe.vnode.changed(&key);
                });
            }
            Do::SetWhenTold => {
                journal.note("waits", "");
                let told =
                    async move { super::eventually("it is told", async || journal.count("go on") > 0).await };
                let set = move |(), probe: &mut Self, _: &mut _| {
                    probe.of(&key).insert("told".to_owned(), 1).unwrap_or(0)
                };
                return Box::pin(told.into_actor(self).map(set));
            }
            Do::Timer(name, Some((ms, event))) => {
                call.set_timer(&name, Duration::from_millis(ms), Everywhere(Do::Note(event))).unwrap();
            }
            Do::CancelSlowly(name) => {
                call.cancel_timer(&name).unwrap();
                return self.perform(Do::SetWhenTold, call, ctx);
            }
            Do::Timer(name, None) => call.cancel_timer(&name).unwrap(),
            Do::Expiring(value, ms) => {
                self.of(&key).insert("x".to_owned(), value);
                call.set_timer("expire", Duration::from_millis(ms), First(Do::Expire(value))).unwrap();
            }
            Do::Expire(value) if self.of(&key).get("x") == Some(&value) => _ = self.entries.remove(&key),
            Do::Expire(_) => journal.note("replaced", key),
            Do::AddTo(other) => call.send(Counters::to(other, Add { amount: 1 })).unwrap(),
            Do::Start(name) => call.start(Webhook(name)).unwrap(),
        }
        Box::pin(fut::ready(0))
    }
}

impl<const BLOCKS: bool> Actor for Probe<BLOCKS> {
    type Context = Context<Self>;

    fn started(&mut self, _: &mut Context<Self>) {
        self.journal.note("started", self.vnode.partition());
    }
}

impl<const BLOCKS: bool> Handler<Call<Everywhere>> for Probe<BLOCKS> {
    type Result = ResponseActFuture<Self, u64>;

    fn handle(&mut self, mut call: Call<Everywhere>, ctx: &mut Context<Self>) -> Self::Result {
        self.perform(std::mem::replace(&mut call.message.0, Do::Clear), &call, ctx)
    }
}

impl<const BLOCKS: bool> Handler<Call<First>> for Probe<BLOCKS> {
    type Result = ResponseActFuture<Self, u64>;

    fn handle(&mut self, mut call: Call<First>, ctx: &mut Context<Self>) -> Self::Result {
        self.perform(std::mem::replace(&mut call.message.0, Do::Clear), &call, ctx)
    }
}

impl<const BLOCKS: bool> Handler<Call<Unlisted>> for Probe<BLOCKS> {
    type Result = u64;

    fn handle(&mut self, _: Call<Unlisted>, _: &mut Context<Self>) -> u64 {
        0
    }
}

impl<const BLOCKS: bool> Handler<Call<Ask>> for Probe<BLOCKS> {
    type Result = MessageResult<Call<Ask>>;

    fn handle(&mut self, call: Call<Ask>, _: &mut Context<Self>) -> Self::Result {
        let covered = self.entries.iter().filter(|(key, entries)| call.covers(key) && !entries.is_empty());
        MessageResult(match call.message {
            Ask::Entries => covered.flat_map(|(_, entries)| entries.clone()).collect(),
            Ask::Keys => covered.map(|(key, entries)| (key.clone(), entries.len() as u64)).collect(),
        })
    }
}

impl<const BLOCKS: bool> ActorModule for Probe<BLOCKS> {
    const SERVICE: &str = "probe";
    const MESSAGES: &[Handles<Self>] = &[
        Handles::at_all::<Everywhere>("all"),
        Handles::at_first::<First>("first"),
        Handles::read::<Ask>("ask"),
    ];
    const BLOCKS: bool = BLOCKS;
    type Id = String;
    type Entry = u64;

    fn entries(&mut self) -> &mut impl Entries<String, u64> {
        &mut self.entries
    }

    fn handoff_starting(&mut self, _: &mut Context<Self>) {
        self.journal.note("starting", "");
    }

    fn handoff_finished(&mut self, _: &mut Context<Self>) {
        // A node that joins also gives up the empty partitions that it had alone.
        self.journal.note(if self.entries.is_empty() { "was empty" } else { "finished" }, "");
    }

    fn delete(&mut self) {
        self.journal.note(if self.entries.is_empty() { "was empty" } else { "deleted" }, "");
    }
}
