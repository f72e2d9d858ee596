//! The snippets of docs/modules.md, with the code that they need to compile.

use actix::{Actor, Context};
use ringwork::modules::Metric;
use ringwork::prelude::*;
use serde::Deserialize;
use std::collections::BTreeMap;

#[derive(Clone, PartialEq, Debug, Item)]
struct Note {
    #[item(key)]
    user: String,
    #[item(id)]
    name: String,
    text: Latest<String>,
}

struct Notes;

impl ItemModule for Notes {
    const SERVICE: &str = "notes";
    type Item = Note;
    const COMMANDS: &[Runs<Self>] = &[];
}

fn routes(_: &mut web::ServiceConfig) {}

async fn read_by_majority(notes: Calls<Notes>) -> Result<bool, Problem> {
    let note = notes.at("ann").by_majority().get("milk".to_owned()).await?;
    Ok(note.is_some())
}

declare!(Permissions::of("notes").read(&["read"]).write(&["share", "write"]));

fn notes_module() -> Module {
    let module = Module::of_items::<Notes>().routes_to::<OfItems<Notes>>(routes);

    module.permissions(|route| match route.parts {
        ["notes", user, _, "share"] => Some(Needed::new("notes.share", &[user])),
        _ => None,
    })
}

async fn count_failed_reads(notes: Calls<Notes>, users: &[String]) -> usize {
    let read = async |user: &str| notes.at(user).get("milk".to_owned()).await;
    let calls = users.iter().map(|user| (user, read(user)));
    let outcomes = notes.batch(calls).await;

    outcomes.iter().filter(|outcome| outcome.is_err()).count()
}

fn allow_pipelines(module: Module) -> Module {
    module.pipelined(|path| {
        let user = path.strip_prefix("/notes/")?.split('/').next()?;
        let is_encoded = user.contains('%');
        if is_encoded { None } else { Some(user.as_bytes().to_vec()) }
    })
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Limits {
    #[serde(default)]
    notes_max: u32,
}

fn modules() -> Modules {
    Modules::default().configured("notes", |limits: Limits| {
        let notes_max = f64::from(limits.notes_max);

        Module::of_items::<Notes>()
            .routes_to::<OfItems<Notes>>(routes)
            .metric(Metric::gauge("notes_max", "The configured limit.", move || notes_max))
            .on_start(|node| tracing::info!("notes have started at {}", node.core().name))
            .on_stop(async || tracing::info!("notes have stopped"))
    })
}

#[derive(Clone, Deserialize)]
struct CacheSettings {
    origin: String,
}

struct Cache {
    vnode: VnodeHandle<Self>,
    settings: CacheSettings,
    pages: BTreeMap<String, String>,
}

impl Cache {
    fn new(vnode: VnodeHandle<Self>, settings: CacheSettings) -> Self {
        Self { vnode, settings, pages: BTreeMap::new() }
    }
}

impl Actor for Cache {
    type Context = Context<Self>;
}

impl ActorModule for Cache {
    const SERVICE: &str = "cache";
    const MESSAGES: &[Handles<Self>] = &[];
    type Id = ();
    type Entry = String;

    fn entries(&mut self) -> &mut impl Entries<(), String> {
        &mut self.pages
    }
}

fn cache_modules() -> Modules {
    Modules::default().configured("cache", |settings: CacheSettings| {
        let module = Module::of_actor(move |vnode| Cache::new(vnode, settings.clone()));
        module.routes_to::<OfActor<Cache>>(routes)
    })
}

fn versioned_modules() -> Modules {
    let modules = Modules::default().program(env!("CARGO_PKG_NAME"), env!("CARGO_PKG_VERSION"));
    modules.items::<Notes>(routes)
}

fn main() -> std::process::ExitCode {
    let modules = ringwork_chat_service::register().items::<Notes>(routes);
    ringwork_node::program::run(modules)
}
