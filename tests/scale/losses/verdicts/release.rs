//! The program that a node gets when it starts. Rollouts change it.

use crate::automation::automated;
use crate::client;
use actix::{Actor, AsyncContext, Context, Handler, Message};
use ringwork::entities::*;
use ringwork_cluster::actor::{ActorFactory, ActorModule, Call, Entries, Handles, OfActor};
use ringwork_runtime::node::NodeBuilder;
use ringwork_runtime::request::Service;
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

/// How a release differs from the first one, which has chat, kv, notes, drafts and the module [`LEDGER`].
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Release {
    pub(super) has_cache: bool,
    pub(super) has_archive: bool,
    pub(super) lacks_drafts: bool,
    /// Of the actors of [`LEDGER`].
    pub(super) defect: Option<Defect>,
}

/// What an actor does in `started`.
#[derive(Clone, Copy, Debug)]
pub(super) enum Defect {
    Panics,
    PanicsLater,
    Waits,
}

thread_local! {
    pub(super) static RELEASE: Cell<Release> = Cell::default();
}

/// The actor modules. Only the cache is in memory.
pub(super) const LEDGER: usize = 0;
pub(super) const CACHE: usize = 1;
pub(super) const ARCHIVE: usize = 2;

pub(super) fn modules(node: NodeBuilder) -> NodeBuilder {
    let Release { has_cache, has_archive, lacks_drafts, defect } = RELEASE.get();
    let ledger = ActorFactory::new(move |_| Texts::<LEDGER> { defect, ..Texts::default() });

    let node = automated(client::modules(node)).service::<OfActor<Texts<LEDGER>>>(ledger);
    let node = if has_cache { node.service::<OfActor<Texts<CACHE>>>(ActorFactory::default()) } else { node };
    let node =
        if has_archive { node.service::<OfActor<Texts<ARCHIVE>>>(ActorFactory::default()) } else { node };
    if lacks_drafts { node } else { node.entity::<Draft>() }
}

/// No key of it is ever written.
#[derive(Default, Serialize, Deserialize)]
struct Draft {
    text: String,
}

#[ringwork::entity("drafts")]
impl Draft {
    fn set(&mut self, text: String) {
        self.text = text;
    }
}

#[derive(Default)]
pub(super) struct Texts<const MODULE: usize> {
    texts: BTreeMap<String, BTreeMap<u8, String>>,
    defect: Option<Defect>,
}

pub(super) type Calls<const MODULE: usize> = Service<OfActor<Texts<MODULE>>>;

#[derive(Message, Serialize, Deserialize)]
#[rtype("()")]
pub(super) struct Set(pub(super) String);

#[derive(Message, Serialize, Deserialize)]
#[rtype("Option<String>")]
pub(super) struct Get;

impl<const MODULE: usize> Actor for Texts<MODULE> {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Context<Self>) {
        let fail = || std::panic::resume_unwind(Box::new("a setting is missing"));
        match self.defect {
            Some(Defect::Panics) => fail(),
            Some(Defect::PanicsLater) => _ = context.run_later(Duration::from_secs(2), move |_, _| fail()),
            Some(Defect::Waits) => context.wait(actix::fut::wrap_future(std::future::pending())),
            None => {}
        }
    }
}

impl<const MODULE: usize> Handler<Call<Set>> for Texts<MODULE> {
    type Result = ();

    fn handle(&mut self, call: Call<Set>, _: &mut Context<Self>) {
        self.texts.entry(call.key.clone()).or_default().insert(0, call.message.0.clone());
    }
}

impl<const MODULE: usize> Handler<Call<Get>> for Texts<MODULE> {
    type Result = Option<String>;

    fn handle(&mut self, call: Call<Get>, _: &mut Context<Self>) -> Option<String> {
        self.texts.get(&call.key)?.get(&0).cloned()
    }
}

impl<const MODULE: usize> ActorModule for Texts<MODULE> {
    const SERVICE: &'static str = ["ledger", "cache", "archive"][MODULE];
    const MESSAGES: &'static [Handles<Self>] =
        &[Handles::at_first::<Set>("set"), Handles::read::<Get>("get")];
    const DURABLE: bool = MODULE != CACHE;
    type Id = u8;
    type Entry = String;

    fn entries(&mut self) -> &mut impl Entries<u8, String> {
        &mut self.texts
    }
}
