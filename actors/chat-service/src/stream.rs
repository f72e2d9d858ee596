//! `stream`: sends a user's messages as server-sent events. A stream is a reader that polls the replicas. The live feed
//! of the local vnodes says when there is more, and `order` says how long a message waits.

mod order;

use super::messages::polling::poll;
use super::messages::visitors::reader_of;
use super::messages::written::{Calendar, mark_late, push_message};
use super::messages::{Bounds, chat, stream_start, watch_user};
use actix_web::{HttpRequest, HttpResponse, web};
use futures_util::{StreamExt, stream};
use order::{Now, Order};
use ringwork_chat::internal::{Polled, Reader, Wanted};
use ringwork_chat::limits::{CURSOR_LOOK_BACK_MS, PAGE_MESSAGES_DEFAULT};
use ringwork_chat::{Chat, Cursor, MessageId, Position};
use ringwork_cluster::partition::watch::{Watch, WatchEvent};
use ringwork_core::routing::quorum::QuorumOptions;
use ringwork_http::front::AppState;
use ringwork_http::front::event_stream::{Event, put_off_one_more, respond};
use std::time::Duration;

/// The polling interval on a node that has no replica of the user, and while reads are degraded. The live feed covers
/// only local vnodes.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(500);
/// The same on a node with a replica, for messages that this replica has missed.
const REPLICA_POLL_INTERVAL: Duration = Duration::from_secs(15);
/// Pause after a read that failed.
const READ_PAUSE: Duration = Duration::from_millis(500);
/// Failed reads in a row after which the stream ends; the client comes back with Last-Event-ID.
const READ_FAILURES_MAX: u32 = 20;

struct Stream {
    state: web::Data<AppState>,
    user: String,
    watch: Watch<Chat>,
    order: Order,
    reader: Reader,
    /// The last `id:` that the client has.
    resumes_at: String,
    /// Whether more can be read at once.
    has_more: bool,
    is_degraded: bool,
    failures: u32,
}

fn now(state: &AppState) -> Now {
    Now { moment: state.core.clock.moment(), wall_ms: state.core.clock.wall_ms() }
}

pub(super) async fn stream(state: web::Data<AppState>, request: HttpRequest) -> HttpResponse {
    let begun = reader_of(&request).and_then(|user| Ok((user, stream_start(&state, &request)?)));
    let (user, reader) = match begun {
        Ok(begun) => begun,
        Err(problem) => return problem.response(),
    };
    let Some(watch) = watch_user(&state, &user) else {
        return put_off_one_more(&request);
    };

    // A client that loses the connection before the first message resumes here.
    let now = now(&state);
    let mut reader = reader.unwrap_or_else(|| Reader::since(now.wall_ms.saturating_sub(CURSOR_LOOK_BACK_MS)));
    reader.enter(state.core.linked_cluster());
    let start = reader.position().passed().unwrap_or(MessageId::SMALLEST);
    let resumes_at = reader.start_id().map_or_else(|| cursor(reader.position()), |id| id.to_string());
    let first = Event::default().id(&resumes_at);

    let order = Order::new(start, now);
    let following = Stream {
        state,
        user,
        watch,
        order,
        reader,
        resumes_at,
        has_more: true,
        is_degraded: false,
        failures: 0,
    };
    let events =
        stream::unfold(following, async |mut following| Some((following.next_piece().await?, following)));
    respond(&request, stream::iter([first]).chain(events))
}

fn cursor(position: &Position) -> String {
    Cursor::Forward(position.clone()).to_string()
}

impl Stream {
    /// The events of the next read that has any; `None` at the end.
    async fn next_piece(&mut self) -> Option<Event> {
        loop {
            if !self.has_more {
                self.listen().await;
                // What degraded reads have covered is read again when they have ended.
                if !self.is_degraded {
                    self.reader.rewind();
                }
            }

            let Some(polled) = self.read().await else {
                self.failures += 1;
                if self.failures > READ_FAILURES_MAX {
                    return None;
                }
                tokio::time::sleep(READ_PAUSE).await;
                continue;
            };
            self.failures = 0;
            if let Some(piece) = self.events_of(polled) {
                return Some(piece);
            }
        }
    }

    /// Follows the live feed until it is time to read.
    async fn listen(&mut self) {
        let is_replica = chat(&self.state).is_ok_and(|chat| chat.is_replica(self.user.as_bytes()));
        let idle =
            if is_replica && !self.reader.has_to_rewind() { REPLICA_POLL_INTERVAL } else { FOLLOW_INTERVAL };
        loop {
            let begun = now(&self.state);
            let left = self.order.next_read_at(idle, begun).saturating_sub(begun.moment);
            if left.is_zero() {
                return;
            }

            match tokio::time::timeout(left, self.watch.next()).await {
                Ok(WatchEvent::Item(item)) => self.order.hear(&item, now(&self.state)),
                Ok(WatchEvent::Lagged) => self.order.follow_up(),
                Err(_) => {}
            }
        }
    }

    /// `None` if the read has failed.
    async fn read(&mut self) -> Option<Polled> {
        let begun = now(&self.state);
        let due_before_ms = self.order.begin_read(begun);
        let mut wanted =
            Wanted::at(begun.wall_ms, PAGE_MESSAGES_DEFAULT, self.state.core.records_late_messages());
        if wanted.is_recorded {
            // The replicas record what still arrives below the sent messages, so the position need not list these.
            wanted.horizon_ms = due_before_ms;
        }

        self.has_more = true;
        let bounds = Bounds::new(&self.state, (QuorumOptions::default(), self.state.request_timeout));
        let (poll, is_degraded) =
            poll(&self.state, &self.user, self.reader.clone(), wanted, bounds).await.ok()?;

        let ended = now(&self.state);
        poll.new_items().for_each(|item| self.order.hear(item, ended));
        let polled = poll.finish(|item| self.order.is_due(item.id(), ended));
        self.order.end_read();

        self.has_more = polled.more;
        self.is_degraded = is_degraded;
        Some(polled)
    }

    /// The blocks for a read. They are sent in one piece, so that the position comes with its messages.
    fn events_of(&mut self, polled: Polled) -> Option<Event> {
        let mut piece: Option<Event> = None;
        let next_block = |piece: &mut Option<Event>| piece.take().map_or_else(Event::default, Event::and);

        if let Some(id) = polled.deleted_through {
            let json = format!(r#"{{"deleted_through":"{id}"}}"#);
            piece = Some(Event::default().kind("gap").json(json.as_bytes()));
        }

        let now = now(&self.state);
        let is_recorded = self.state.core.records_late_messages();
        let mut ends_without_id = false;
        let mut calendar = Calendar::new();
        for (number, item) in polled.items.iter().enumerate() {
            let mut json = Vec::new();
            if !self.order.note_shown(item) || !push_message(&mut json, item, &mut calendar) {
                continue;
            }
            if number < polled.late_count {
                mark_late(&mut json);
            }

            // The connection can break after any block. Without an `id:`, the client keeps its earlier position.
            let mut block = next_block(&mut piece);
            ends_without_id = is_recorded && !polled.reader.can_resume_after(item.id());
            if !ends_without_id {
                self.resumes_at = item.id().to_string();
                block = block.id(&self.resumes_at);
            }
            piece = Some(block.json(&json));
        }

        // Members of earlier releases accept only ids.
        let position = match polled.plain_position {
            _ if !is_recorded => self.order.largest_shown(now).to_string(),
            Some(id) => id.to_string(),
            None => cursor(polled.reader.position()),
        };
        if position != self.resumes_at {
            // Some clients only keep the `id:` of an event with data.
            let block = piece.take_if(|_| ends_without_id).unwrap_or_else(|| next_block(&mut piece));
            piece = Some(block.id(&position));
            self.resumes_at = position;
        }

        self.reader = polled.reader;
        piece
    }
}
