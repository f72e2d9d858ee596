//! `stream`: sends a user's messages as server-sent events. It first reads the stored messages after the given id, then
//! follows the live feed of the local vnodes. If it falls behind, it reads from the store again. Each message is sent
//! once, including late ones.

use super::messages::written::{Calendar, push_message};
use super::messages::{Bounds, Page, chat, read_page, stream_start, user_of, watch_user};
use actix_web::{HttpRequest, HttpResponse, web};
use futures_util::stream::unfold;
use ringwork_chat::limits::PAGE_MESSAGES_DEFAULT;
use ringwork_chat::{Chat, ChatItem, MessageId, PageQuery, SharedItem};
use ringwork_core::limits::CLOCK_AHEAD_MS_MAX;
use ringwork_core::ring::KeyHash;
use ringwork_core::routing::quorum::{QuorumOptions, Refusal};
use ringwork_node::front::AppState;
use ringwork_node::front::event_stream::put_off;
use ringwork_node::front::problem::Problem;
use ringwork_runtime::partition::watch::{Watch, WatchEvent};
use std::collections::{BTreeSet, VecDeque};
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::watch;

/// The idle time after which a comment is sent, to keep proxies from timing out and to detect dead peers.
const KEEP_ALIVE: Duration = Duration::from_secs(15);
/// The polling interval on a node that has no replica of the user.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(500);
/// The number of sent ids that a stream keeps for deduplication.
const SHOWN_IDS_MAX: usize = 4096;
/// How far back a stream rereads, to allow for clock skew.
const LOOK_BACK_MS: u64 = 2000;
/// Pause after a read that failed.
const READ_PAUSE: Duration = Duration::from_millis(500);
/// Failed reads in a row after which the stream ends; the client comes back with Last-Event-ID.
const READ_FAILURES_MAX: u32 = 20;

struct Stream {
    state: web::Data<AppState>,
    user: String,
    /// The start position that the client requested.
    start: Option<MessageId>,
    /// Ids up to this one are not sent. This covers messages before the start and most ids evicted from `shown`.
    floor: MessageId,
    watch: Watch<Chat>,
    closing: watch::Receiver<bool>,
    /// The smallest id from the live feed since the last read of the store. Batches are published in id order, so
    /// missed messages come after it. After a degraded read, it is at most the position of that read.
    heard_from: Option<MessageId>,
    /// When the last read of the store began. The node may have been paused since.
    read_ms: u64,
    /// The position of the next read from the store; `None` while the live feed is enough.
    reading: Option<MessageId>,
    ready: VecDeque<SharedItem>,
    shown: BTreeSet<MessageId>,
    /// The same ids in the order sent, which is the eviction order. The smallest id may belong to a late message that
    /// two more replicas are about to publish.
    shown_in_order: VecDeque<(MessageId, Option<KeyHash>)>,
    /// Their idempotency keys. A replica that runs a send late has the message under a second id for a moment.
    shown_keys: BTreeSet<KeyHash>,
    failures: u32,
    greeted: bool,
    /// The time spent polling since the last keep-alive comment.
    silent: Duration,
}

pub(super) async fn stream(state: web::Data<AppState>, request: HttpRequest) -> HttpResponse {
    let begun = user_of(&request).and_then(|user| Ok((user, stream_start(&request)?)));
    let (user, start) = match begun {
        Ok(begun) => begun,
        Err(problem) => return problem.response(),
    };
    let Some(watch) = watch_user(&state, &user) else {
        return put_off(&Problem::refused(&Refusal::Overloaded).of_a_read());
    };
    // Repair and handoff also put old messages on the live feed; the floor filters them out.
    let from_now = || MessageId::at_ms(state.core.clock.wall_ms().saturating_sub(CLOCK_AHEAD_MS_MAX));
    let stream = Stream {
        closing: state.closing.clone(),
        floor: start.unwrap_or_else(from_now),
        read_ms: state.core.clock.wall_ms(),
        state,
        user,
        start,
        watch,
        heard_from: None,
        reading: start,
        ready: VecDeque::new(),
        shown: BTreeSet::new(),
        shown_in_order: VecDeque::new(),
        shown_keys: BTreeSet::new(),
        failures: 0,
        greeted: false,
        silent: Duration::ZERO,
    };
    let events = unfold(stream, |mut stream| async move {
        let event = stream.next_event().await?;
        Some((Ok::<_, Infallible>(web::Bytes::from(event)), stream))
    });
    HttpResponse::Ok()
        .content_type("text/event-stream")
        .insert_header(("cache-control", "no-store"))
        .streaming(events)
}

impl Stream {
    /// The next piece of the body; none at the end.
    async fn next_event(&mut self) -> Option<Vec<u8>> {
        if !std::mem::replace(&mut self.greeted, true) {
            // Send the response head now, with a resume position for clients that disconnect before the first message.
            // The block has no data, so clients do not see it as an event.
            let begins = self.start.unwrap_or_else(|| self.look_back());
            return Some(format!("id: {begins}\n\n").into_bytes());
        }
        loop {
            while let Some(item) = self.ready.pop_front() {
                if let Some(event) = self.event(&item) {
                    return Some(event);
                }
            }
            if *self.closing.borrow() {
                return None;
            }
            if let Some(position) = self.reading {
                self.read_on(position).await?;
                continue;
            }
            tokio::select! {
                heard = self.watch.next() => match heard {
                    WatchEvent::Item(item) => {
                        let id = item.id();
                        self.heard_from = Some(self.heard_from.map_or(id, |smallest| smallest.min(id)));
                        self.ready.push_back(item.into());
                    }
                    WatchEvent::Lagged => self.reading = Some(self.look_back()),
                },
                _ = self.closing.changed() => return None,
                // The live feed covers only local vnodes, so a node without a replica must poll.
                () = tokio::time::sleep(FOLLOW_INTERVAL), if !self.is_replica() => {
                    self.silent += FOLLOW_INTERVAL;
                    self.reading = Some(self.look_back());
                    if self.silent >= KEEP_ALIVE {
                        self.silent = Duration::ZERO;
                        return Some(b": still here\n\n".to_vec());
                    }
                }
                () = tokio::time::sleep(KEEP_ALIVE) => {
                    // A quorum read finds messages that the local replica missed.
                    self.reading = Some(self.look_back());
                    return Some(b": still here\n\n".to_vec());
                }
            }
        }
    }

    fn is_replica(&self) -> bool {
        chat(&self.state).is_ok_and(|chat| chat.is_replica(self.user.as_bytes()))
    }

    async fn read_on(&mut self, position: MessageId) -> Option<()> {
        let query = PageQuery {
            user: self.user.clone(),
            after: Some(position),
            before: None,
            limit: PAGE_MESSAGES_DEFAULT,
            backward: false,
        };
        let bounds = Bounds::new(&self.state, (QuorumOptions::default(), self.state.request_timeout));
        match read_page(&self.state, query, bounds).await {
            Ok(Page { page, degraded }) => {
                self.heard_from = self.heard_from.into_iter().chain(degraded.then_some(position)).min();
                self.failures = 0;
                self.reading = page.next_after();
                self.ready.extend(page.items);
            }
            Err(_) => {
                self.failures += 1;
                if self.failures > READ_FAILURES_MAX {
                    return None;
                }
                tokio::time::sleep(READ_PAUSE).await;
            }
        }
        Some(())
    }

    /// Returns an id below all messages that may have been missed.
    fn look_back(&mut self) -> MessageId {
        // A client-supplied id may be minutes ahead, and new messages would sort below it.
        let now_ms = self.state.core.clock.wall_ms();
        let read_ms = std::mem::replace(&mut self.read_ms, now_ms);
        let newest_ms = self.shown.last().map_or(read_ms, MessageId::time_ms).min(now_ms);
        let newest = MessageId::at_ms(newest_ms.saturating_sub(LOOK_BACK_MS));
        // Hinted handoff and anti-entropy can deliver many older messages at once.
        self.heard_from.take().map_or(newest, |heard| heard.min(newest)).max(self.floor)
    }

    fn event(&mut self, item: &ChatItem) -> Option<Vec<u8>> {
        let id = item.id();
        // The client may have seen the message under an alias, which can also be its start position.
        let known = |alias: &MessageId| self.start == Some(*alias) || self.shown.contains(alias);
        let known = matches!(item, ChatItem::Keyed { aliases, .. } if aliases.iter().any(known));
        item.content()?;
        if id <= self.floor || !self.shown.insert(id) {
            return None;
        }

        let key = if let ChatItem::Keyed { key, .. } = item {
            Some(KeyHash::of("chat", key.as_bytes()))
        } else {
            None
        };
        let is_repeated = key.is_some_and(|key| !self.shown_keys.insert(key));
        self.shown_in_order.push_back((id, key));
        if self.shown_in_order.len() > SHOWN_IDS_MAX
            && let Some((oldest, its_key)) = self.shown_in_order.pop_front()
        {
            self.shown.remove(&oldest);
            if let Some(key) = its_key {
                self.shown_keys.remove(&key);
            }
            let below = self.shown.first().map_or(oldest, |smallest| oldest.min(*smallest));
            self.floor = self.floor.max(below);
        }
        if known || is_repeated {
            return None;
        }

        let mut event = format!("id: {id}\ndata: ").into_bytes();
        push_message(&mut event, item, &mut Calendar::new());
        event.extend_from_slice(b"\n\n");
        Some(event)
    }
}
