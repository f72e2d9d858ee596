//! An entity, an actor and a module of items that make the same mistakes on request. Each has the route
//! `POST /NAME/{key}/step`; other ways to call them have further names. With `LEDGER_CORRECTED`, the mistakes that end
//! a node do nothing.

use actix::{Actor, Handler, Message};
use ringwork::entities::{Context, Entity, HostEntities};
use ringwork::prelude::*;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::hint::black_box;
use std::thread::park_timeout;
use std::time::Duration;

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Step {
    Look,
    Count,
    Overflow,
    Spin,
    Allocate,
    Exit,
    /// Takes more and more memory, for a test that kills the node.
    Grow,
    /// Keeps the thread for so many milliseconds, and counts.
    Block(u64),
    /// Counts, and notes how long after this time it runs.
    Late(u64),
    Note(u64),
    Timer(u64, Box<Step>),
    /// So many messages to a key.
    Send(String, usize, Box<Step>),
    /// So many effects.
    Hook(usize, Box<Step>),
    Quote(u64),
}

/// How often a key has counted, and its highest note.
type Seen = (u64, u64);

impl Message for Step {
    type Result = Seen;
}

/// Hangs, unless its step is a mistake.
#[derive(Serialize, Deserialize)]
struct Hook(Step);

impl Effect for Hook {
    const NAME: &str = "hook";
}

/// Takes so many milliseconds, and returns that number. It fails for 0.
#[derive(Serialize, Deserialize)]
struct Quote(u64);

impl Effect for Quote {
    const NAME: &str = "quote";
    const TIMEOUT: Duration = Duration::from_secs(30);
    const ATTEMPTS: u32 = 2;
}

enum Work {
    Timer(Duration, Step),
    Send(String, Step),
    Hook(Hook),
    Quote(Quote),
}

fn recurse(depth: u64) -> u64 {
    if black_box(true) { black_box([recurse(depth + 1); 16])[0] } else { depth }
}

impl Step {
    fn make_mistake(&self) {
        match self {
            Self::Block(ms) => park_timeout(Duration::from_millis(*ms)),
            _ if std::env::var_os("LEDGER_CORRECTED").is_some() => {}
            Self::Overflow => _ = recurse(0),
            Self::Spin => loop {
                park_timeout(Duration::from_millis(1));
            },
            Self::Allocate => drop(black_box(Vec::<u64>::with_capacity(99_999_999_999_999))),
            Self::Exit => std::process::exit(3),
            Self::Grow => (0..u64::MAX).for_each(|round| {
                std::mem::forget(black_box(vec![1_u8; if round < 24 { 32 << 20 } else { 0 }]));
                park_timeout(Duration::from_millis(50));
            }),
            _ => {}
        }
    }

    /// Returns the note if the key counts, and what it starts.
    fn run(self, now_ms: u64) -> (Option<u64>, Vec<Work>) {
        self.make_mistake();
        let timed = |step: &Self, delay_ms| match step {
            Self::Late(_) => Self::Late(now_ms + delay_ms),
            other => other.clone(),
        };
        let work = match self {
            Self::Look => Vec::new(),
            Self::Late(due_ms) => return (Some(now_ms.saturating_sub(due_ms)), Vec::new()),
            Self::Note(note) => return (Some(note), Vec::new()),
            Self::Timer(ms, step) => vec![Work::Timer(Duration::from_millis(ms), timed(&step, ms))],
            Self::Send(to, count, step) => {
                (0..count).map(|_| Work::Send(to.clone(), timed(&step, 0))).collect()
            }
            Self::Hook(count, step) => (0..count).map(|_| Work::Hook(Hook(*step.clone()))).collect(),
            Self::Quote(ms) => vec![Work::Quote(Quote(ms))],
            _ => return (Some(0), Vec::new()),
        };
        (None, work)
    }
}

#[derive(Default, Serialize, Deserialize)]
struct OfEntity(Seen);

#[ringwork::entity("entity")]
impl OfEntity {
    #[route]
    fn step(&mut self, context: &mut Context, step: Step) -> Seen {
        let (note, work) = step.run(context.now_ms());
        note.inspect(|note| self.0 = (self.0.0 + 1, self.0.1.max(*note)));
        for work in work {
            match work {
                Work::Timer(delay, step) => context.set_timer("step", delay, Self::later().step(step)),
                Work::Send(to, step) => context.send(Self::to(to).step(step)),
                Work::Hook(hook) => context.start(hook),
                Work::Quote(quote) => context.start(quote),
            }
        }
        self.0
    }

    #[route]
    fn page(&self, limit: usize) -> usize {
        black_box(Vec::<u64>::with_capacity(limit)).capacity()
    }
}

#[derive(Default)]
struct Stepping(BTreeMap<String, Seen>);

impl Actor for Stepping {
    type Context = actix::Context<Self>;
}

impl Handler<Call<Step>> for Stepping {
    type Result = actix::MessageResult<Call<Step>>;

    fn handle(&mut self, call: Call<Step>, _: &mut Self::Context) -> Self::Result {
        let (note, work) = call.message.clone().run(call.now_ms);
        let seen = self.0.entry(call.key.clone()).or_default();
        note.inspect(|note| *seen = (seen.0 + 1, seen.1.max(*note)));
        for work in work {
            let started = match work {
                Work::Timer(delay, step) => call.set_timer("step", delay, step),
                Work::Send(to, step) => call.send(Self::to(to, step)),
                Work::Hook(hook) => call.start(hook),
                Work::Quote(quote) => call.start(quote),
            };
            assert_eq!(started, Ok(()));
        }
        actix::MessageResult(*seen)
    }
}

/// Goes to all replicas.
#[derive(Serialize, Deserialize)]
struct Everywhere(Step);

impl Message for Everywhere {
    type Result = ();
}

impl Handler<Call<Everywhere>> for Stepping {
    type Result = ();

    fn handle(&mut self, call: Call<Everywhere>, _: &mut Self::Context) {
        call.message.0.make_mistake();
    }
}

/// actix polls its future.
#[derive(Serialize, Deserialize)]
struct Atomic(Step);

impl Message for Atomic {
    type Result = ();
}

impl Handler<Call<Atomic>> for Stepping {
    type Result = actix::AtomicResponse<Self, ()>;

    fn handle(&mut self, call: Call<Atomic>, _: &mut Self::Context) -> Self::Result {
        let step = call.message.0.clone();
        actix::AtomicResponse::new(Box::pin(actix::fut::wrap_future(async move { step.make_mistake() })))
    }
}

impl ActorModule for Stepping {
    const SERVICE: &str = "actor";
    const MESSAGES: &[Handles<Self>] = &[
        Handles::at_first::<Step>("step"),
        Handles::at_all::<Everywhere>("everywhere"),
        Handles::at_first::<Atomic>("atomic"),
    ];
    const DURABLE: bool = true;
    type Id = ();
    type Entry = Seen;

    fn entries(&mut self) -> &mut impl Entries<(), Seen> {
        &mut self.0
    }
}

#[derive(Clone, PartialEq, Debug, Item)]
struct Counted {
    #[item(key)]
    key: String,
    count: Counter,
    note: Max<u64>,
}

struct Counts;

impl ItemModule for Counts {
    const SERVICE: &str = "items";
    type Item = Counted;
    const COMMANDS: &[Runs<Self>] = &[Runs::command::<Step>()];
}

impl Command<Counts> for Step {
    const NAME: &str = "step";
    type Reply = Seen;

    fn run(self, items: &mut SavedItems<Counts>) -> Result<Seen, ItemsError> {
        let (note, work) = Step::run(self, items.now_ms());
        let mut counted = items.load(())?;
        if let Some(note) = note {
            counted.count.add(items.replica_id(), 1);
            counted.note.raise(note);
            counted = items.save(counted)?;
        }
        for work in work {
            match work {
                Work::Timer(delay, step) => items.set_timer("step", delay, step),
                Work::Send(to, step) => items.send(Counts::to(to, step)),
                Work::Hook(hook) => items.start(hook),
                Work::Quote(quote) => items.start(quote),
            }?;
        }
        Ok((counted.count.total(), counted.note.0))
    }
}

/// Its items have ids, so several replicas try a command out.
#[derive(Clone, PartialEq, Debug, Item)]
struct Line {
    #[item(key)]
    key: String,
    #[item(id)]
    number: u64,
    note: Max<u64>,
}

struct Lines;

impl ItemModule for Lines {
    const SERVICE: &str = "lines";
    type Item = Line;
    const COMMANDS: &[Runs<Self>] = &[Runs::command::<Step>(), Runs::ranking::<Step>()];
}

impl Command<Lines> for Step {
    const NAME: &str = "step";
    type Reply = ();

    fn run(self, items: &mut SavedItems<Lines>) -> Result<(), ItemsError> {
        self.make_mistake();
        let mut line = items.load(1)?;
        line.note.raise(1);
        items.save(line).map(drop)
    }
}

impl Ranking<Lines> for Step {
    const NAME: &str = "ranking";

    fn score(&self, _: &Line) -> Option<f64> {
        self.make_mistake();
        None
    }
}

#[derive(Deserialize)]
struct Body {
    step: Step,
}

async fn hook(Hook(step): Hook, _: CallId) -> Result<(), String> {
    step.make_mistake();
    if matches!(step, Step::Look) { std::future::pending().await } else { Ok(()) }
}

async fn quote(Quote(ms): Quote, _: CallId) -> Result<u64, String> {
    tokio::time::sleep(Duration::from_millis(ms)).await;
    if ms > 0 { Ok(ms) } else { Err("no price".to_owned()) }
}

/// The key begins with the name of its module. A failure is noted with the length of its text.
fn answer(key: &str, _: Quote, result: Result<u64, String>) -> Outgoing {
    if key == "unanswerable" {
        Step::Overflow.make_mistake();
    }
    let step = Step::Note(result.unwrap_or_else(|why| why.len() as u64));
    match key.split('-').next() {
        Some("actor") => Stepping::to(key, step),
        Some("items") => Counts::to(key, step),
        _ => OfEntity::to(key).step(step),
    }
}

pub(crate) fn add(modules: Modules) -> Modules {
    type Key = web::Path<String>;
    let of_actor = async |actors: Actors<Stepping>, key: Key, body: web::Json<Body>| {
        Ok::<_, Problem>(web::Json(actors.at(&*key).send(body.0.step).await?))
    };
    let of_items = async |calls: Calls<Counts>, key: Key, body: web::Json<Body>| {
        Ok::<_, Problem>(web::Json(calls.at(key.into_inner()).run(body.0.step).await?))
    };
    let everywhere = async |actors: Actors<Stepping>, key: Key, body: web::Json<Body>| {
        Ok::<_, Problem>(web::Json(actors.at(&*key).send(Everywhere(body.0.step)).await?))
    };
    let atomic = async |actors: Actors<Stepping>, key: Key, body: web::Json<Body>| {
        Ok::<_, Problem>(web::Json(actors.at(&*key).send(Atomic(body.0.step)).await?))
    };
    let of_lines = async |calls: Calls<Lines>, key: Key, body: web::Json<Body>| {
        Ok::<_, Problem>(web::Json(calls.at(key.into_inner()).run(body.0.step).await?))
    };
    let ranking = async |calls: Calls<Lines>, body: web::Json<Body>| {
        Ok::<_, Problem>(web::Json(calls.top(body.0.step, 1).await?.len()))
    };

    modules
        .entity::<OfEntity>()
        .actor(
            |_| Stepping::default(),
            move |app| {
                app.route("/actor/{key}/step", web::post().to(of_actor));
                app.route("/everywhere/{key}/step", web::post().to(everywhere));
                app.route("/atomic/{key}/step", web::post().to(atomic));
            },
        )
        .items::<Lines>(move |app| {
            app.route("/lines/{key}/step", web::post().to(of_lines));
            app.route("/ranking/{key}/step", web::post().to(ranking));
        })
        .items::<Counts>(move |app| _ = app.route("/items/{key}/step", web::post().to(of_items)))
        .effect(hook)
        .effect_with_answer(quote, answer)
}
