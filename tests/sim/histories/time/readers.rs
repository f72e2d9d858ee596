//! Readers follow chat logs with pages and streams, each time at another node. Some messages are sent long after the
//! time in their key. In the end each reader has every acknowledged message, or was told of the gap (P18). It has none
//! under two ids, and none twice unless there was a fault (P3). Retention has removed only old messages (P19).
//! Other logs are deleted through an id from the future, which removes nothing that is sent afterwards (P19).

use super::{Faults, any_node, plan_of};
use crate::services::chat::{Routes, read, routes_of};
use actix_web::body::MessageBody;
use actix_web::http::Method;
use actix_web::test::TestRequest;
use futures_util::FutureExt;
use futures_util::future::{Shared, join_all, join4};
use ringwork::chat::{Chat, ChatConfig, MessageId};
use ringwork_core::ids::NodeId;
use ringwork_core::knobs;
use ringwork_core::module::testing::Draw;
use ringwork_sim::clock::BEGIN_MS;
use ringwork_sim::faults::between;
use ringwork_sim::service::{Clients, Later};
use ringwork_sim::workload::service_with;
use ringwork_sim::world::{self, Report, World};
use serde_json::Value;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

const USERS: [&str; 2] = ["alice", "bob"];
const SHORT_RETENTION: Duration = Duration::from_secs(30);
const REST: Duration = Duration::from_secs(35);
/// Longer than a stream waits between two reads.
const LAST_STREAM: Duration = Duration::from_secs(20);

struct Sent {
    user: &'static str,
    /// `None` unless it is acknowledged.
    id: Option<MessageId>,
    /// Whether it was on time in a healthy cluster. Any other message can expire before a reader can know of it.
    is_plain: bool,
}

struct Run {
    faults: Faults,
    retention: Duration,
    routes: RefCell<BTreeMap<NodeId, Shared<Later<Routes>>>>,
    /// The text of a message is its place here.
    sent: RefCell<Vec<Sent>>,
    senders: Cell<usize>,
}

/// What one reader has been told.
#[derive(Default)]
struct Inbox {
    resume: Option<String>,
    messages: Vec<(usize, MessageId)>,
    deleted_through: Option<MessageId>,
}

/// Runs one seed. A fifth of the seeds has no fault, and a third has a retention that readers fall behind.
pub fn run(seed: u64, readable: bool) -> Report {
    let retention = if seed.is_multiple_of(3) { SHORT_RETENTION } else { Duration::from_secs(86_400) };
    let run = Rc::new(Run {
        faults: Faults::new(REST, if seed % 5 == 4 { 0 } else { 2 }),
        retention,
        routes: RefCell::default(),
        sent: RefCell::default(),
        senders: Cell::new(USERS.len()),
    });

    let sweep_interval = Duration::from_secs(3);
    let config = ChatConfig { retention_age: Some(retention), retention_count: None, sweep_interval };
    let starts = run.clone();
    let service = service_with::<Chat>(
        config,
        Rc::new(Readers(run.clone())),
        |builder| builder,
        move |node| _ = starts.routes.borrow_mut().insert(node.core().id, routes_of(node).shared()),
    );

    knobs::shrink(seed.is_multiple_of(2).then_some(seed));
    let report = world::run(plan_of(seed, "chat"), service, readable);
    knobs::shrink(None);
    report
}

struct Readers(Rc<Run>);

impl Clients for Readers {
    fn start(&self, _: &Rc<World>, _: &Rc<Cell<bool>>) -> Vec<JoinHandle<()>> {
        Vec::new()
    }

    fn check(&self, world: &Rc<World>) -> Later<()> {
        let run = self.0.clone();
        let world = world.clone();
        Box::pin(async move {
            let senders = USERS.map(|user| run.send_to(&world, user));
            let readers = (0..3 * USERS.len()).map(|number| run.follow(&world, number));
            join4(run.faults.inject(&world), join_all(senders), join_all(readers), run.delete_ahead(&world))
                .await;
            run.routes.borrow_mut().clear();
        })
    }
}

fn true_ms(world: &World) -> u64 {
    BEGIN_MS as u64 + world.now().as_millis() as u64
}

fn id_in(value: &Value) -> Option<MessageId> {
    value.as_str()?.parse().ok()
}

fn uuid(time_ms: u64, number: usize) -> String {
    format!("{:08x}-{:04x}-7000-8000-{number:012x}", time_ms >> 16, time_ms & 0xffff)
}

fn send(user: &str, number: usize, key: Option<String>) -> TestRequest {
    let request = TestRequest::with_uri(&format!("/chat/users/{user}/messages"))
        .method(Method::POST)
        .insert_header(("content-type", "application/json"))
        .set_payload(format!(r#"{{"text":"{number}"}}"#));
    key.into_iter().fold(request, |it, key| it.insert_header(("idempotency-key", key)))
}

impl Inbox {
    fn take_message(&mut self, message: &Value) {
        let number = message["text"].as_str().and_then(|text| text.parse().ok());
        self.messages.push(number.zip(id_in(&message["id"])).expect("a message that a client has sent"));
    }

    fn take_gap(&mut self, gap: &Value) {
        self.deleted_through = self.deleted_through.max(id_in(&gap["deleted_through"]));
    }

    /// Takes a piece of a stream, as an `EventSource` does.
    fn take_events(&mut self, text: &str) {
        for block in text.split("\n\n") {
            let field = |name| block.lines().find_map(|line| line.strip_prefix(name));
            match (field("event: "), field("data: ").map(|data| serde_json::from_str(data).unwrap())) {
                (Some("gap"), Some(gap)) => self.take_gap(&gap),
                (_, Some(message)) => self.take_message(&message),
                _ => {}
            }
            self.resume = field("id: ").map(str::to_owned).or(self.resume.take());
        }
    }
}

impl Run {
    /// Runs a request at any node. `None` if that ends first.
    async fn at_any_node<T: 'static>(
        &self,
        world: &World,
        draw: &mut Draw,
        request: impl AsyncFnOnce(Routes) -> T + 'static,
    ) -> Option<(u8, T)> {
        let machine = world.machine(any_node(world, draw)?);
        let routes = self.routes.borrow().get(&machine.core()?.id)?.clone();
        world.asked(false);
        let answer = machine.inside(async move { request(routes.await).await }).await?;
        world.asked(true);
        Some((machine.number, answer))
    }

    async fn call(&self, world: &World, draw: &mut Draw, request: TestRequest) -> Option<(u8, Value)> {
        let call = async move |routes: Routes| read(routes(request).await).await;
        let (node, (status, body)) = self.at_any_node(world, draw, call).await?;
        (status < 300).then_some((node, body))
    }

    async fn send_to(&self, world: &World, user: &'static str) {
        let mut draw = world.draw();
        while !self.faults.are_over.get() {
            let number = self.sent.borrow().len();
            self.sent.borrow_mut().push(Sent { user, id: None, is_plain: false });

            let uuid = |time_ms| uuid(time_ms, number);
            let (key, is_on_time) = match draw.below(20) {
                0..3 => (Some(uuid(true_ms(world) - draw.below(25_000))), false),
                3 => (Some(uuid(true_ms(world) + draw.below(240_000))), false),
                4..6 => (Some(uuid(true_ms(world))), true),
                6..10 => (Some(format!("name-{number}")), true),
                _ => (None, true),
            };
            let request = send(user, number, key);

            let begun = world.now();
            if let Some((node, body)) = self.call(world, &mut draw, request).await {
                world.note(&format!("n{node} has stored {number} for {user} as {}", body["id"]));
                let is_plain = is_on_time && self.faults.is_calm_since(begun);
                self.sent.borrow_mut()[number] = Sent { user, id: id_in(&body["id"]), is_plain };
            }
            sleep(between(&mut draw, 0, 1_500)).await;
        }
        self.senders.set(self.senders.get() - 1);
    }

    /// Each log gets two messages from a client that is ahead, is deleted through the second, and then gets another.
    async fn delete_ahead(&self, world: &World) {
        let mut draw = world.draw();
        let mut logs = Vec::new();
        while !self.faults.are_over.get() && self.retention != SHORT_RETENTION {
            sleep(between(&mut draw, 500, 4_000)).await;
            let user = format!("carol{}", world.now().as_millis());
            let key = uuid(true_ms(world) + 190_000, 0);
            if self.call(world, &mut draw, send(&user, 0, Some(key))).await.is_none() {
                continue;
            }
            let key = uuid(true_ms(world) + 200_000, 0);
            let Some((_, ahead)) = self.call(world, &mut draw, send(&user, 0, Some(key))).await else {
                continue;
            };

            let uri = format!("/chat/users/{user}/messages?through={}", id_in(&ahead["id"]).unwrap());
            let delete = TestRequest::with_uri(&uri).method(Method::DELETE);
            if self.call(world, &mut draw, delete).await.is_none() {
                continue;
            }

            // The clocks of the nodes differ by less.
            sleep(between(&mut draw, 1_500, 3_000)).await;
            let is_acknowledged = self.call(world, &mut draw, send(&user, 1, None)).await.is_some();
            world.note(&format!("{user} is deleted, and has a new message: {is_acknowledged}"));
            logs.push((user, is_acknowledged));
        }

        for (user, is_acknowledged) in logs {
            let inbox = RefCell::default();
            while self.poll(world, &mut draw, &user, &inbox, 1).await.is_none() {
                sleep(Duration::from_secs(1)).await;
            }

            let has = |wanted| inbox.borrow().messages.iter().any(|(number, _)| *number == wanted);
            if has(0) {
                return world.breaks(format!("P3: the deleted message of {user} is back"));
            }
            if is_acknowledged && !has(1) {
                return world.breaks(format!("P19: the deletion of {user} has removed a later message"));
            }
        }
    }

    /// Each user has a reader with pages, one with streams, and one with pages who is often away or takes few at a
    /// time.
    async fn follow(&self, world: &World, number: usize) {
        let mut draw = world.draw();
        let user = USERS[number / 3];
        let inbox = Rc::new(RefCell::new(Inbox::default()));
        let name = format!("reader {number} of {user}");

        let mut is_last = false;
        while !is_last {
            is_last = self.senders.get() == 0;
            let known = inbox.borrow().messages.len();
            let node = if number % 3 == 1 {
                let open_for = if is_last { LAST_STREAM } else { between(&mut draw, 100, 20_000) };
                self.stream(world, &mut draw, user, &inbox, open_for).await
            } else {
                let limit = if number % 3 == 2 { 1 + draw.below(5) } else { 100 };
                self.poll(world, &mut draw, user, &inbox, limit).await
            };

            self.note_step(world, &name, node, &inbox.borrow(), known);
            is_last &= node.is_some();
            let is_away = number % 3 == 2 && draw.one_in(15) && !is_last;
            sleep(between(&mut draw, 50, if is_away { 70_000 } else { 1_500 })).await;
        }
        self.judge(world, &name, user, &inbox.borrow());
    }

    fn note_step(&self, world: &World, name: &str, node: Option<u8>, inbox: &Inbox, known: usize) {
        let numbers = Vec::from_iter(inbox.messages[known..].iter().map(|(number, _)| number));
        world.note(&format!("{name} gets {numbers:?} at {node:?}, and resumes at {:?}", inbox.resume));

        let oldest_kept_ms = true_ms(world) + 1_000 - self.retention.as_millis() as u64;
        if let Some(mark) = inbox.deleted_through.filter(|mark| mark.time_ms() > oldest_kept_ms) {
            world.breaks(format!(
                "P19: {name} is told that messages up to {mark} have expired, which is too early"
            ));
        }
    }

    /// Reads pages until there are no more. Returns the last node, unless a request has failed.
    async fn poll(
        &self,
        world: &World,
        draw: &mut Draw,
        user: &str,
        inbox: &RefCell<Inbox>,
        limit: u64,
    ) -> Option<u8> {
        loop {
            let after = inbox.borrow().resume.as_ref().map(|it| format!("&after={it}")).unwrap_or_default();
            let uri = format!("/chat/users/{user}/messages?limit={limit}{after}");
            let (node, page) = self.call(world, draw, TestRequest::with_uri(&uri)).await?;

            let mut inbox = inbox.borrow_mut();
            page["messages"].as_array()?.iter().for_each(|message| inbox.take_message(message));
            inbox.take_gap(&page);
            inbox.resume = page["resume"].as_str().map(str::to_owned);
            if page["next"].is_null() || page["degraded"] == true {
                return Some(node);
            }
        }
    }

    /// Returns the node, if the stream has stayed open for so long.
    async fn stream(
        &self,
        world: &World,
        draw: &mut Draw,
        user: &str,
        inbox: &Rc<RefCell<Inbox>>,
        open_for: Duration,
    ) -> Option<u8> {
        // Without a start, the first stream would leave out what is older than two seconds.
        let request =
            TestRequest::with_uri(&format!("/chat/users/{user}/stream?after={}", MessageId::SMALLEST));
        let last_id = inbox.borrow().resume.clone();
        let request = last_id.into_iter().fold(request, |it, id| it.insert_header(("last-event-id", id)));

        let inbox = inbox.clone();
        let listen = async move |routes: Routes| {
            let mut body = routes(request).await.into_body();
            let reading = async {
                while let Some(Ok(piece)) = poll_fn(|context| Pin::new(&mut body).poll_next(context)).await {
                    inbox.borrow_mut().take_events(&String::from_utf8_lossy(&piece));
                }
            };
            timeout(open_for, reading).await.is_err()
        };
        let (node, has_stayed_open) = self.at_any_node(world, draw, listen).await?;
        has_stayed_open.then_some(node)
    }

    fn judge(&self, world: &World, name: &str, user: &str, inbox: &Inbox) {
        let sent = self.sent.borrow();
        let mut ids = BTreeMap::new();
        for (number, id) in &inbox.messages {
            match ids.insert(*number, *id) {
                _ if sent[*number].user != user => {
                    world.breaks(format!("P3: {name} has {number} of another user"))
                }
                Some(_) if self.faults.count == 0 => {
                    world.breaks(format!("P3: {name} has {number} twice, in a healthy cluster"));
                }
                Some(first) if first != *id => {
                    world.breaks(format!("P3: {name} has {number} as {first} and {id}"))
                }
                _ => {}
            }
        }

        let expired_ms = true_ms(world) - self.retention.as_millis() as u64;
        for (number, message) in sent.iter().enumerate().filter(|(_, message)| message.user == user) {
            let Some(id) = message.id.filter(|id| Some(*id) > inbox.deleted_through) else { continue };
            if !ids.contains_key(&number) && (message.is_plain || id.time_ms() > expired_ms) {
                return world.breaks(format!("P18: {name} never gets message {number}, with the id {id}"));
            }
        }
    }
}
