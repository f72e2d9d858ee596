//! `stream`: sends a user's messages as server-sent events, each once. It reads them from the replicas. The live feed
//! of the local vnodes says when there is more, and `order` says what to send.

mod order;

use super::messages::visitors::reader_of;
use super::messages::written::{Calendar, push_message};
use super::messages::{Bounds, Page, chat, read_page, stream_start, watch_user};
use actix_web::{HttpRequest, HttpResponse, web};
use futures_util::{StreamExt, stream};
use order::{Now, Order};
use ringwork_chat::limits::PAGE_MESSAGES_DEFAULT;
use ringwork_chat::{Chat, MessageId, PageQuery, SharedItem};
use ringwork_cluster::partition::watch::{Watch, WatchEvent};
use ringwork_core::routing::quorum::QuorumOptions;
use ringwork_http::front::AppState;
use ringwork_http::front::event_stream::{Event, put_off_one_more, respond};
use std::collections::VecDeque;
use std::time::Duration;

/// The polling interval on a node that has no replica of the user. The live feed covers only local vnodes.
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
    /// The id after which the next page begins; `None` between two reads.
    reading: Option<MessageId>,
    /// Each with the position after it.
    ready: VecDeque<(SharedItem, MessageId)>,
    failures: u32,
}

fn now(state: &AppState) -> Now {
    Now { moment: state.core.clock.moment(), wall_ms: state.core.clock.wall_ms() }
}

pub(super) async fn stream(state: web::Data<AppState>, request: HttpRequest) -> HttpResponse {
    let begun = reader_of(&request).and_then(|user| Ok((user, stream_start(&request)?)));
    let (user, after) = match begun {
        Ok(begun) => begun,
        Err(problem) => return problem.response(),
    };
    let Some(watch) = watch_user(&state, &user) else {
        return put_off_one_more(&request);
    };

    // A client that loses the connection before the first message resumes here.
    let order = Order::new(after, now(&state));
    let start = order.position();
    let following =
        Stream { state, user, watch, order, reading: Some(start), ready: VecDeque::new(), failures: 0 };
    let events =
        stream::unfold(following, async |mut following| Some((following.next_event().await?, following)));
    respond(&request, stream::iter([Event::default().id(start)]).chain(events))
}

fn event(item: &SharedItem, position: MessageId) -> Event {
    let mut json = Vec::new();
    push_message(&mut json, item, &mut Calendar::new());

    // Resuming from the id of a late message would repeat those after it.
    let event = Event::default().id(item.id()).json(&json);
    if position == item.id() { event } else { event.and().id(position) }
}

impl Stream {
    /// `None` at the end.
    async fn next_event(&mut self) -> Option<Event> {
        loop {
            if let Some((item, position)) = self.ready.pop_front() {
                return Some(event(&item, position));
            }
            match self.reading {
                Some(after) => self.read_on(after).await?,
                None => self.listen().await,
            }
        }
    }

    /// Follows the live feed until it is time to read.
    async fn listen(&mut self) {
        let is_replica = chat(&self.state).is_ok_and(|chat| chat.is_replica(self.user.as_bytes()));
        let idle = if is_replica { REPLICA_POLL_INTERVAL } else { FOLLOW_INTERVAL };
        loop {
            let begun = now(&self.state);
            let left = self.order.next_read_at(idle, begun).saturating_sub(begun.moment);
            if left.is_zero() {
                self.reading = Some(self.order.begin_read(begun));
                return;
            }

            match tokio::time::timeout(left, self.watch.next()).await {
                Ok(WatchEvent::Item(item)) => self.order.hear(item.into(), now(&self.state)),
                Ok(WatchEvent::Lagged) => self.order.check_from(self.order.position()),
                Err(_) => {}
            }
        }
    }

    async fn read_on(&mut self, after: MessageId) -> Option<()> {
        let query = PageQuery {
            user: self.user.clone(),
            after: Some(after),
            before: None,
            limit: PAGE_MESSAGES_DEFAULT,
            backward: false,
        };
        let bounds = Bounds::new(&self.state, (QuorumOptions::default(), self.state.request_timeout));
        let Ok(Page { page, degraded }) = read_page(&self.state, query, bounds).await else {
            self.failures += 1;
            tokio::time::sleep(READ_PAUSE).await;
            return (self.failures <= READ_FAILURES_MAX).then_some(());
        };

        self.failures = 0;
        self.order.note_read(after, degraded);
        let (through, send) = (page.next_after(), |item, position| self.ready.push_back((item, position)));
        let goes_on = self.order.take_page(page.items, through, now(&self.state), send);
        self.reading = through.filter(|_| goes_on);
        Some(())
    }
}
