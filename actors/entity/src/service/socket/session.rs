//! One socket: its login, its subscriptions, and the order of its calls.
//!
//! The calls of one key run one after the other. If the client has to repeat one, those that it has sent behind it are
//! refused, too. So they keep their order, also if they are repeated at another node while this one still works.
//! Calls that have arrived before the client closes the socket still run.

use super::message::{Invocation, Message};
use super::operation::{Prepared, Targets, forward, problem_of};
use super::replies::{HeldReplies, Reply, until_watches_have};
use crate::call::routing::topic::Subscriber;
use crate::call::subscriptions::subscription::Subscription;
use crate::call::wire::protocol;
use crate::group::node_state::NodeState;
use crate::service::catalog::OpenEntity;
use crate::service::routes::OpenMethod;
use crate::service::routes::{TIMEOUT_MS_MAX, path};
use crate::service::typescript;
use crate::store::rows::Address;
use actix_http::ws::{CloseCode, OpCode};
use actix_web::http::StatusCode;
use actix_web::web::Data;
use futures_util::future::{AbortHandle, LocalBoxFuture, abortable};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use ringwork_core::routing::quorum::Refusal;
use ringwork_http::front::guest::{Guest, OpenCall, Peer};
use ringwork_http::front::request_span::RequestSpan;
use ringwork_http::front::websocket::{Incoming, Output, Transport, UNSENT_BYTES_MAX, is_temporary, wrong};
use ringwork_http::front::{AppState, Problem};
use ringwork_http::visitors::Visitor;
use ringwork_http::visitors::quota::Place;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::time::sleep;

const SUBSCRIPTIONS_MAX: usize = 256;
const OPEN_CALLS_MAX: usize = 64;
const INTERRUPTED_KEYS_MAX: usize = 256;
/// It is kept for as long as the watch.
const WATCH_BYTES_MAX: usize = 8 * 1024;
/// Such a reply is sent however much waits for the client.
const SMALL_REPLY_BYTES: usize = 1024;
const LOGIN_WITHIN: Duration = Duration::from_secs(10);
/// Proxies close a connection after a minute of silence.
const PING_EVERY: Duration = Duration::from_secs(30);

/// What has happened.
enum Event {
    Received(Incoming),
    Replied(Address, Box<Reply>),
    /// The first held reply of this key may be sent.
    WatchesUpdated(Address),
    Unsubscribed(u64, Problem),
    Cancelled,
    MayRead,
    PingDue,
    Ended(Problem),
}

struct Waiting {
    id: u64,
    prepared: Prepared,
    counted: OpenCall,
    span: RequestSpan,
}

struct Subscribed {
    task: AbortHandle,
    subscriber: Arc<Subscriber>,
    /// The key of a watch. It is boxed, because the map has room for many entries.
    watched: Option<Box<Address>>,
}

pub(super) struct Session {
    state: Data<AppState>,
    targets: Targets,
    peer: Peer,
    output: Rc<Output>,
    message_bytes_max: usize,
    guest: Option<Guest>,
    place: Option<Place>,
    /// Of the task that ends the socket with its login, or without one.
    expiry: Option<AbortHandle>,
    tasks: FuturesUnordered<LocalBoxFuture<'static, Event>>,
    subscriptions: BTreeMap<u64, Subscribed>,
    held: HeldReplies,
    /// For each key with a running call, those behind it.
    queues: BTreeMap<Address, VecDeque<Waiting>>,
    open_calls: usize,
    /// The keys with a call that the client has to repeat.
    interrupted: BTreeSet<Address>,
    may_read: bool,
    /// A client that has sent `hello` may send any number of calls before it closes. They wait unread.
    is_greeted: bool,
    /// Its last login was refused, so its further calls may be meant for another visitor.
    is_login_in_doubt: bool,
}

fn not_run(why: &str) -> Problem {
    Problem::refused(&Refusal::Overloaded).because(why)
}

fn skipped() -> Problem {
    not_run("an earlier call of this key has to be repeated first")
}

impl Session {
    pub(super) fn new(
        state: Data<AppState>,
        local: &NodeState,
        peer: Peer,
        transport: &Transport,
    ) -> Box<Self> {
        let targets = Targets {
            caller: local.caller.clone(),
            entities: OpenEntity::all(Some(local)),
            is_other_release: false,
        };
        let (guest, place, expiry, tasks, subscriptions, queues, open_calls, interrupted) =
            Default::default();
        Box::new(Self {
            state,
            targets,
            peer,
            output: transport.output.clone(),
            message_bytes_max: transport.reader.bytes_max(),
            held: HeldReplies::default(),
            is_greeted: false,
            is_login_in_doubt: false,
            guest,
            place,
            expiry,
            tasks,
            subscriptions,
            queues,
            open_calls,
            interrupted,
            may_read: true,
        })
    }

    fn start(&self, task: impl Future<Output = Event> + 'static) -> AbortHandle {
        let (task, handle) = abortable(task);
        self.tasks.push(Box::pin(task.map(|event| event.unwrap_or(Event::Cancelled))));
        handle
    }

    /// The pings of all sockets are due at whole seconds, so that one wake-up sends many.
    fn ping_later(&self) {
        let fraction = Duration::from_nanos(self.state.core.clock.moment().subsec_nanos().into());
        self.tasks.push(Box::pin(sleep(PING_EVERY - fraction).map(|()| Event::PingDue)));
    }

    pub(super) async fn run(mut self: Box<Self>, mut transport: Box<Transport>) {
        transport.unconfirmed_bytes = Some(0);
        let mut closing = self.state.closing.clone();
        self.tasks.push(Box::pin(async move {
            let _ = closing.wait_for(|is_closing| *is_closing).await;
            Event::Ended(Problem::refused(&Refusal::Stopping).of_a_read())
        }));
        let late = |()| Event::Ended(wrong(format!("log in within {LOGIN_WITHIN:?}")));
        self.expiry = Some(self.start(sleep(LOGIN_WITHIN).map(late)));
        self.ping_later();

        let served = self.serve(&mut transport).await;
        Box::pin(self.close(*transport, served)).await;
    }

    async fn close(self: Box<Self>, transport: Transport, served: Result<(), Problem>) {
        let Err(problem) = served else {
            tokio::join!(self.finish_calls(), transport.close(CloseCode::Normal.into()));
            return;
        };

        drop(self);
        transport.output.problem(None, &problem);
        let code = if is_temporary(&problem) { CloseCode::Again } else { CloseCode::Policy };
        transport.close((code, problem.code()).into()).await;
    }

    /// Runs the calls of a client that has gone. Each has a deadline, and one that misses it ends its key's queue.
    async fn finish_calls(mut self: Box<Self>) {
        self.place = None;
        self.output = Rc::default();
        std::mem::take(&mut self.subscriptions).values().for_each(|subscribed| subscribed.task.abort());

        while !self.queues.is_empty()
            && let Some(event) = self.tasks.next().await
        {
            if let Event::Replied(address, reply) = event {
                self.continue_queue(address, reply.result.as_ref().is_err_and(is_temporary));
            }
        }
    }

    async fn serve(&mut self, transport: &mut Transport) -> Result<(), Problem> {
        let output = self.output.clone();
        loop {
            // Tasks come first, so that all their answers go out in one write.
            let event = poll_fn(|context| match self.tasks.poll_next_unpin(context) {
                Poll::Ready(Some(event)) => Poll::Ready(Ok(event)),
                _ => {
                    // Pongs may wait behind unread calls, whose replies wait for watches. So those must not pause.
                    let has_room = self.open_calls <= OPEN_CALLS_MAX;
                    if !has_room {
                        output.acknowledge(u64::MAX);
                    }
                    transport.poll_next(context, self.may_read && has_room).map_ok(Event::Received)
                }
            });

            match event.await? {
                Event::Received(Incoming::Close) => return Ok(()),
                // The node has asked for this one, so it does not count against the rate.
                Event::Received(Incoming::Pong(position))
                    if position
                        .first_chunk()
                        .is_some_and(|it| output.acknowledge(u64::from_be_bytes(*it))) => {}
                Event::Received(incoming) => {
                    match incoming {
                        Incoming::Text(text) => Box::pin(self.take(&text)).await?,
                        Incoming::Ping(bytes) => output.frame(OpCode::Pong, &bytes),
                        Incoming::Pong(_) | Incoming::Close => {}
                    }
                    self.keep_to_rate();
                }
                Event::Replied(address, reply) => self.end_call(address, *reply),
                Event::WatchesUpdated(address) => self.release_reply(&address),
                Event::Unsubscribed(id, problem) => {
                    self.subscriptions.remove(&id);
                    self.refuse(id, problem);
                }
                Event::Cancelled => {}
                Event::MayRead => self.may_read = true,
                Event::PingDue if !transport.take_liveness() => {
                    return Err(wrong("the client has not answered a ping"));
                }
                Event::PingDue => {
                    // Browsers answer the first one also while a page sleeps. Pages see only the second.
                    output.frame(OpCode::Ping, &[]);
                    output.heartbeat();
                    self.ping_later();
                }
                Event::Ended(problem) => return Err(problem),
            }

            if self.interrupted.len() > INTERRUPTED_KEYS_MAX {
                return Err(not_run("the calls of too many keys have to be repeated"));
            }
        }
    }

    fn keep_to_rate(&mut self) {
        let pause = self.guest.as_ref().map_or(LOGIN_WITHIN / 100, |guest| guest.quota.message());
        self.may_read = pause.is_zero();
        if !self.may_read {
            self.tasks.push(Box::pin(sleep(pause).map(|()| Event::MayRead)));
        }
    }

    fn refuse(&self, id: u64, problem: Problem) {
        let masked = self.guest.as_ref().and_then(|guest| guest.mask(problem.status()));
        self.output.problem(Some(id), &masked.unwrap_or(problem));
    }

    /// An error ends the socket. Before the login, each one does.
    async fn take(&mut self, text: &[u8]) -> Result<(), Problem> {
        let (id, taken) = match Message::parse(text) {
            Ok(message) => (Some(message.id()), self.carry_out(message, text).await),
            Err(problem) => (Message::id_in(text), Err(problem)),
        };
        match id.filter(|_| self.guest.is_some()) {
            Some(id) => taken.unwrap_or_else(|problem| self.refuse(id, problem)),
            None => taken?,
        }
        Ok(())
    }

    async fn carry_out(&mut self, message: Message, text: &[u8]) -> Result<(), Problem> {
        match (message, &self.guest) {
            (Message::Login { id, token }, _) => {
                let logged_in = Box::pin(self.log_in(id, token)).await;
                self.is_login_in_doubt = self.is_greeted && logged_in.is_err();
                logged_in?;
            }
            (_, None) => return Err(wrong("the first message is a login")),
            (Message::Hello { interface, .. }, _) => {
                self.is_greeted = true;
                self.output.is_greeted.set(true);
                self.targets.is_other_release =
                    interface != typescript::interface_digest(&self.targets.entities);
            }
            (Message::Ping { id }, _) => self.output.reply(id, b"null"),
            (Message::Cancel { id }, _) => {
                self.subscriptions.remove(&id).into_iter().for_each(|subscribed| subscribed.task.abort())
            }

            (Message::Follow { id, entity, key, after }, Some(guest)) => {
                let subscription = self.targets.events(&entity, &key, guest)?.subscribe(after);
                self.subscribe(id, subscription.await?, None)?;
            }
            (
                Message::Watch(
                    asked @ Invocation {
                        id,
                        idempotency_key: None,
                        traceparent: None,
                        timeout_ms: None,
                        pipelined: false,
                        ..
                    },
                ),
                Some(guest),
            ) if text.len() <= WATCH_BYTES_MAX => {
                let Prepared { request, open, address } =
                    self.targets.method(asked, text, guest, &self.state)?;
                self.subscribe(id, request.subscribe(None).await?, Some((open, address)))?;
            }
            (Message::Watch(_), _) => {
                return Err(wrong(format!(
                    "a watch has up to {WATCH_BYTES_MAX} bytes, and no options of a call"
                )));
            }

            (Message::Call(asked @ Invocation { id, pipelined, .. }), Some(guest)) => {
                let traceparent = asked.traceparent.as_deref().map(str::as_bytes);
                let span =
                    RequestSpan::begin(self.state.core.next_request(), traceparent, self.peer.is_encrypted());
                let may_be_repeated =
                    self.targets.is_other_release.then(|| self.targets.address(&asked)).flatten();
                let prepared =
                    self.targets.method(asked, text, guest, &self.state).inspect_err(|problem| {
                        self.interrupted.extend(may_be_repeated.filter(|_| is_temporary(problem)));
                    })?;
                let counted = match self.interrupted.remove(&prepared.address) && pipelined {
                    true => Err(skipped()),
                    false if self.is_login_in_doubt => {
                        Err(not_run("the last login was refused; log in again"))
                    }
                    false if self.is_greeted || self.open_calls < OPEN_CALLS_MAX => {
                        guest.begin_call(&self.state)
                    }
                    false => Err(not_run(&format!("a socket has up to {OPEN_CALLS_MAX} open calls"))),
                };
                let counted =
                    counted.inspect_err(|_| _ = self.interrupted.insert(prepared.address.clone()))?;
                self.add_call(Waiting { id, prepared, counted, span });
            }
        }
        Ok(())
    }

    async fn log_in(&mut self, id: u64, token: Option<String>) -> Result<(), Problem> {
        let guest = Guest::log_in(&self.state, self.peer, token.as_deref().map(str::trim)).await?;
        let name = guest.visitor().map(Visitor::id);
        match &self.guest {
            None => self.place = Some(guest.quota.request().and_then(|()| guest.quota.open_socket())?),
            Some(before) if before.visitor().map(Visitor::id) == name => {}
            Some(_) => return Err(Problem::wrong_token("it is another visitor's; open another socket")),
        }

        let denied = self.start(guest.clone().until_denied(self.state.security.clone()).map(Event::Ended));
        self.expiry.replace(denied).inspect(AbortHandle::abort);
        for Subscribed { subscriber, .. } in self.subscriptions.values() {
            subscriber.renew(protocol::Guest(guest.visitor().cloned()));
        }

        // The clock of a browser can be wrong, so it is told a duration.
        let expires_ms =
            guest.login.as_ref().filter(|login| login.key.is_some()).map(|login| login.expires_ms);
        let reply = json!({
            "visitor": name,
            "expires_in_ms": expires_ms.map(|ms| ms.saturating_sub(self.state.core.clock.wall_ms())),
            "message_bytes_max": self.message_bytes_max,
            "timeout_ms_max": TIMEOUT_MS_MAX,
            "interface": typescript::interface_digest(&self.targets.entities),
        });
        self.output.reply(id, reply.to_string().as_bytes());
        self.guest = Some(guest);
        Ok(())
    }

    fn subscribe(
        &mut self,
        id: u64,
        subscription: Subscription,
        watch: Option<(&'static OpenMethod, Address)>,
    ) -> Result<(), Problem> {
        // A problem ends whatever has its id.
        if let Some(Subscribed { task, .. }) = self.subscriptions.remove(&id) {
            task.abort();
            return Err(wrong("another subscription had this id; both have ended"));
        }
        if self.subscriptions.len() >= SUBSCRIPTIONS_MAX {
            return Err(wrong(format!("a socket has up to {SUBSCRIPTIONS_MAX} subscriptions")));
        }

        let (subscriber, output) = (subscription.subscriber.clone(), self.output.clone());
        let (open, watched) = watch.unzip();
        let task = self.start(async move {
            Event::Unsubscribed(id, forward(id, &mut { subscription }, open, &output).await)
        });
        self.subscriptions.insert(id, Subscribed { task, subscriber, watched: watched.map(Box::new) });
        Ok(())
    }

    fn add_call(&mut self, call: Waiting) {
        self.open_calls += 1;
        match self.queues.get_mut(&call.prepared.address) {
            Some(queue) => queue.push_back(call),
            None => self.begin_call(call, VecDeque::new()),
        }
    }

    fn begin_call(&mut self, call: Waiting, behind: VecDeque<Waiting>) {
        let Waiting { id, prepared: Prepared { address, open, request }, counted, span } = call;
        self.queues.insert(address.clone(), behind);

        let (state, writes) = (self.state.clone(), open.method.writes);
        self.tasks.push(Box::pin(async move {
            let reply = span.cause().around(pin!(request.encoded_reply())).await;
            let reply = reply.map_err(problem_of).and_then(|it| (open.reply_as_json)(&it));
            let status = reply.as_ref().map_or_else(Problem::status, |_| StatusCode::OK);
            let verb = if writes { "POST" } else { "GET" };
            counted.end(&state, address.entity(), verb, status);
            let route = || path(address.entity(), open.method.name);
            span.end_on_socket(verb, route, super::SOCKET, status);

            let written_at = (writes && reply.is_ok()).then(|| state.core.clock.moment());
            let result = if writes { reply } else { reply.map_err(Problem::of_a_read) };
            Event::Replied(address, Box::new(Reply { id, result, written_at }))
        }));
    }

    fn send_or_hold(&mut self, address: &Address, reply: Reply) {
        if self.held.has(address) {
            return self.held.push(address, reply);
        }

        let mut watches =
            self.subscriptions.values().filter(|it| it.watched.as_deref() == Some(address)).peekable();
        if let Some(written_at) = reply.written_at
            && watches.peek().is_some()
        {
            let updated = until_watches_have(written_at, watches.map(|it| it.subscriber.clone()).collect());
            let key = address.clone();
            self.tasks.push(Box::pin(updated.map(|()| Event::WatchesUpdated(key))));
            return self.held.push(address, reply);
        }

        self.open_calls -= 1;
        match reply.result {
            Ok(json) => self.output.reply(reply.id, &json),
            Err(problem) => self.refuse(reply.id, problem),
        }
    }

    fn release_reply(&mut self, address: &Address) {
        let mut replies = self.held.take(address);
        if let Some(first) = replies.front_mut() {
            first.written_at = None;
        }
        replies.into_iter().for_each(|reply| self.send_or_hold(address, reply));
    }

    fn end_call(&mut self, address: Address, mut reply: Reply) {
        let is_full = self.output.is_full() || self.held.bytes >= UNSENT_BYTES_MAX;
        if is_full && reply.bytes() > SMALL_REPLY_BYTES {
            reply.result =
                Err(Problem::unknown("the call has run, but too many answers wait for the client"));
        }

        let is_repeated = reply.result.as_ref().is_err_and(is_temporary);
        self.send_or_hold(&address, reply);
        self.continue_queue(address, is_repeated);
    }

    fn continue_queue(&mut self, address: Address, is_repeated: bool) {
        let mut behind = self.queues.remove(&address).unwrap_or_default();
        if is_repeated {
            self.open_calls -= behind.len();
            behind.into_iter().for_each(|call| self.refuse(call.id, skipped()));
            self.interrupted.insert(address);
        } else if let Some(next) = behind.pop_front() {
            self.begin_call(next, behind);
        }
    }
}
