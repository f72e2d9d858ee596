//! The chat routes: send and get. Each validates its input, calls the chat service and translates the result.
//! The chat module defines messages and how pages are merged.

pub(super) mod batch;
pub(super) mod deletion;
mod keyed;
pub(super) mod polling;
pub(super) mod visitors;
pub(super) mod written;

use super::ChatState;
use actix_web::body::MessageBody;
use actix_web::http::StatusCode;
use actix_web::http::header::{CONTENT_TYPE, HeaderValue, LOCATION};
use actix_web::web::{Bytes, Payload};
use actix_web::{HttpRequest, HttpResponse, web};
use ringwork_chat::internal::{Reader, Wanted};
use ringwork_chat::limits::{CURSOR_LOOK_BACK_MS, PAGE_MESSAGES_DEFAULT, PAGE_MESSAGES_MAX};
use ringwork_chat::{
    Chat, ChatCommand, ChatItem, ChatReply, Content, Cursor, IdempotencyKey, MessageId, PageQuery, PageReply,
    Position, SharedItem, validate_from, validate_text, validate_user,
};
use ringwork_cluster::request::{ReadFailure, ReadResult, Service, WriteResult};
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::internal::reason::Reason;
use ringwork_core::limits::CLOCK_AHEAD_MS_MAX;
use ringwork_core::module::vnode::Merged;
use ringwork_core::routing::quorum::{QuorumOptions, Refusal, Verdict};
use ringwork_http::front::AppState;
use ringwork_http::front::guest::Guest;
use ringwork_http::front::input::{self, Query};
use ringwork_http::front::problem::Problem;
use ringwork_platform::time::Moment;
use serde::{Deserialize, Serialize};
use std::str::FromStr;
use std::time::Duration;
use written::{Calendar, WRITTEN_BYTES, mark_late, push_message, push_sent, push_text};

/// The maximum attempts to generate an id above the user's delete mark. A mark is at most five minutes ahead and is
/// read before the retry, so the second attempt normally succeeds.
const MINT_ATTEMPTS_MAX: usize = 4;
const SEND_EXAMPLE: &str = r#"{"text": "hello", "from": "bob"}, where "from" may be left out"#;

#[derive(Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SendBody {
    #[schemars(length(min = 1))]
    text: String,
    from: Option<String>,
}

// This describes the answer that `push_sent` writes.
#[derive(Serialize, schemars::JsonSchema)]
pub(super) struct Sent<'a> {
    id: String,
    user: &'a str,
    acks: usize,
    nodes: Vec<&'a str>,
    /// Several replicas were requested, but all confirmed copies are on one node.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    alone: bool,
}

/// The handle for calling the chat service.
pub(super) fn chat(state: &AppState) -> Result<&Service<Chat>, Problem> {
    Ok(&state.module::<ChatState>()?.chat)
}

/// The quorums and the deadline shared by all steps of a request.
#[derive(Clone, Copy)]
pub(super) struct Bounds {
    quorum: QuorumOptions,
    ends: Moment,
}

impl Bounds {
    /// Starts the timeout now.
    pub(super) fn new(state: &AppState, (quorum, within): (QuorumOptions, Duration)) -> Self {
        Self { quorum, ends: state.core.clock.moment() + within }
    }

    /// The time that is left.
    fn left(&self, state: &AppState) -> Duration {
        self.ends.saturating_sub(state.core.clock.moment())
    }
}

pub(super) fn user_of(request: &HttpRequest) -> Result<String, Problem> {
    let user = input::path_segment(request, 2, "user")?;
    validate_user(&user).map_err(|error| Problem::bad_request("bad-user", error.to_string()))?;
    Ok(user)
}

pub(super) async fn send(state: web::Data<AppState>, request: HttpRequest, payload: Payload) -> HttpResponse {
    try_send(&state, &request, payload).await.unwrap_or_else(Problem::response)
}

async fn try_send(
    state: &AppState,
    request: &HttpRequest,
    payload: Payload,
) -> Result<HttpResponse, Problem> {
    let user = user_of(request)?;
    let asked = Query::parse(request, &[])?.quorum(state.request_timeout)?;
    let is_guest = Guest::of(request).is_some();
    let key = input::idempotency_key(request)?
        .filter(|_| !is_guest)
        .map(|text| key_of(state, &text))
        .transpose()?;
    let body: SendBody = {
        let bytes = input::body(request, payload, state.body_bytes_max, state.request_timeout).await?;
        input::json(request, &bytes, SEND_EXAMPLE)?
    };

    let bounds = Bounds::new(state, asked);
    let stored = match is_guest {
        true => Box::pin(visitors::send(state, request, &user, body, bounds)).await?,
        false => send_one(state, &user, key, content_of(state, body)?, bounds).await?,
    };
    Ok(answer_send(state, &user, stored))
}

fn key_of(state: &AppState, text: &str) -> Result<IdempotencyKey, Problem> {
    let parsed = IdempotencyKey::parse(text, state.core.clock.wall_ms());
    parsed.map_err(|error| Problem::bad_request("bad-idempotency-key", error.to_string()))
}

fn content_of(state: &AppState, body: SendBody) -> Result<Content, Problem> {
    let text_bytes_max = state.module::<ChatState>()?.text_bytes_max;
    if body.text.len() > text_bytes_max {
        let (found, max) = (body.text.len(), text_bytes_max);
        return Err(Problem::too_large(format!("the text has {found} bytes, at most {max} are allowed")));
    }
    validate_text(&body.text, text_bytes_max)
        .map_err(|error| Problem::bad_request("bad-text", error.to_string()))?;
    if let Some(from) = &body.from {
        validate_from(from).map_err(|error| Problem::bad_request("bad-from", error.to_string()))?;
    }
    Ok(Content { text: body.text, from: body.from })
}

/// A message that enough replicas have confirmed.
struct Stored {
    id: MessageId,
    written: WriteResult<ChatReply>,
}

async fn send_one(
    state: &AppState,
    user: &str,
    key: Option<IdempotencyKey>,
    content: Content,
    bounds: Bounds,
) -> Result<Stored, Problem> {
    // The futures of sends with a key are large, and each send would have room for them.
    match key {
        None => send_minted(state, user, content, bounds).await,
        Some(IdempotencyKey::Id(id)) => Box::pin(send_with_id(state, user, id, content, bounds)).await,
        Some(IdempotencyKey::Text(key)) => Box::pin(keyed::send(state, user, key, content, bounds)).await,
    }
}

/// The id for a new message, which has to follow `end` if that is given.
#[inline]
fn new_id(state: &AppState, end: Option<MessageId>) -> MessageId {
    match end {
        None => MessageId::from_stamp(state.core.stamp_above(HybridTime::default())),
        Some(end) => MessageId::above(end, state.core.clock.wall_ms(), |time| state.core.stamp_above(time)),
    }
}

/// Without a key: the node mints the id, and the finished message goes to all replicas at once.
async fn send_minted(
    state: &AppState,
    user: &str,
    content: Content,
    bounds: Bounds,
) -> Result<Stored, Problem> {
    let mut mark = None;
    for _ in 0..MINT_ATTEMPTS_MAX {
        let id = new_id(state, mark);
        let item = ChatItem::Message { user: user.to_owned(), id, content: content.clone() };
        let written = merge(state, user, item, bounds).await?;
        if written.declined != Some(Merged::Absorbed) {
            return stored(id, written);
        }
        // A delete mark lies above the id: mint above the mark.
        let page = Box::pin(read_page(state, newest(user, None, 1), bounds)).await?.page;
        mark = mark.max(page.mark);
    }
    let detail =
        format!("the user's log was repeatedly deleted up to a time in the future{}", Reason::NothingWritten);
    Err(Problem::conflict("deleted", detail))
}

/// Sends with an idempotency key that is itself a message id, so the send can be repeated at any node.
async fn send_with_id(
    state: &AppState,
    user: &str,
    id: MessageId,
    content: Content,
    bounds: Bounds,
) -> Result<Stored, Problem> {
    // If two contents have the same id, a join keeps one, not necessarily the first. So check for reuse of the id
    // before writing. Only concurrent sends can still conflict in the join.
    let (after, before) = (id.previous(), id.next());
    let own = PageQuery { user: user.to_owned(), after, before, limit: 1, backward: false };
    let known = read_page(state, own, bounds).await?.page;
    if known.items.iter().any(|item| item.id() == id && item.content().is_some_and(|its| *its != content)) {
        state.core.telemetry.merge_conflicts.increment();
        return Err(reused_key(id));
    }
    let item = ChatItem::Message { user: user.to_owned(), id, content };
    let written = merge(state, user, item, bounds).await?;
    stored(id, written)
}

fn reused_key(id: MessageId) -> Problem {
    let detail =
        "this Idempotency-Key was used for a message with different content; use a new key for a new message";
    Problem::conflict("idempotency-key-reused", detail).with("id", id.to_string())
}

fn stored(id: MessageId, written: WriteResult<ChatReply>) -> Result<Stored, Problem> {
    match (&written.verdict, written.declined) {
        (Verdict::Done, _) => Ok(Stored { id, written }),
        (Verdict::Declined, Some(Merged::Absorbed)) => {
            let detail = "the user's log has been deleted up to an id above this one: the message was deleted, \
                          or came too late to be stored";
            Err(Problem::conflict("deleted", detail).with("id", id.to_string()))
        }
        (Verdict::Declined, _) => Err(reused_key(id)),
        (verdict, _) => Err(failed_send(verdict, Some(id))),
    }
}

fn answer_send(state: &AppState, user: &str, Stored { id, written }: Stored) -> HttpResponse {
    // The header and the body share one allocation.
    let mut bytes = Vec::with_capacity(2 * (WRITTEN_BYTES + user.len()));
    bytes.extend_from_slice(b"/chat/users/");
    bytes.extend_from_slice(ringwork_http::percent::encoded(user).as_bytes());
    bytes.extend_from_slice(b"/messages?");
    // A page after the preceding id starts with this message. The smallest id has no predecessor.
    if let Some(below) = id.previous() {
        bytes.extend_from_slice(b"after=");
        bytes.extend_from_slice(&below.characters());
        bytes.push(b'&');
    }
    bytes.extend_from_slice(b"limit=1");
    let location_bytes = bytes.len();

    let ring = state.core.ring.load();
    let nodes = written.nodes.iter().map(|node| ring.name(*node));
    push_sent(&mut bytes, id, user, written.acks, nodes, written.alone);

    let mut body = Bytes::from(bytes);
    let location = body.split_to(location_bytes);
    let mut response = json_answer(StatusCode::CREATED, body);
    if let Ok(value) = HeaderValue::from_maybe_shared(location) {
        response.headers_mut().insert(LOCATION, value);
    }
    response
}

/// Cheaper than the library's builder, which converts and checks the content type each time.
fn json_answer(status: StatusCode, body: impl MessageBody + 'static) -> HttpResponse {
    let mut response = HttpResponse::with_body(status, body.boxed());
    response.headers_mut().insert(CONTENT_TYPE, const { HeaderValue::from_static("application/json") });
    response
}

fn failed_send(verdict: &Verdict, id: Option<MessageId>) -> Problem {
    if let Verdict::Refused(refusal) = verdict {
        return Problem::refused(refusal);
    }
    match id {
        Some(id) => Problem::unknown(
            "too few replicas confirmed; the message may still appear. To make sure, send it again \
             with the header 'Idempotency-Key' set to this answer's idempotency_key: it will be stored once",
        )
        .with("id", id.to_string())
        .with("idempotency_key", IdempotencyKey::text_for(id)),
        None => Problem::unknown(
            "too few replicas confirmed; the message may still appear. To make sure, send it again \
             with the same Idempotency-Key: it will be stored once",
        ),
    }
}

async fn merge(
    state: &AppState,
    user: &str,
    item: ChatItem,
    bounds: Bounds,
) -> Result<WriteResult<ChatReply>, Problem> {
    Ok(chat(state)?.key(user.as_bytes()).quorum(bounds.quorum).within(bounds.left(state)).merge(item).await?)
}

/// A query for the newest messages, optionally only those before an id.
fn newest(user: &str, before: Option<MessageId>, limit: u16) -> PageQuery {
    PageQuery { user: user.to_owned(), after: None, before, limit, backward: true }
}

/// A page, and whether it came from fewer than r complete replicas.
pub(super) struct Page {
    pub(super) page: PageReply,
    pub(super) degraded: bool,
}

pub(super) async fn read_page(state: &AppState, query: PageQuery, bounds: Bounds) -> Result<Page, Problem> {
    let user = query.user.clone();
    let key = chat(state)?.key(user.as_bytes()).quorum(bounds.quorum).within(bounds.left(state));
    page_in(key.read(ChatCommand::Page(query)).await?)
}

fn page_in(read: Result<ReadResult<ChatReply>, ReadFailure>) -> Result<Page, Problem> {
    match read {
        Ok(ReadResult { reply: ChatReply::Page(page), degraded }) => Ok(Page { page, degraded }),
        Ok(_) => Err(Problem::unknown("the replicas sent an unexpected reply")),
        Err(failure) => Err(failure.into()),
    }
}

/// Where a page begins or ends: an id, or a cursor from an earlier page.
enum PageBound {
    Id(MessageId),
    Cursor(Cursor),
}

fn page_bound(name: &str, text: &str) -> Result<PageBound, Problem> {
    if let Ok(id) = MessageId::from_str(text) {
        return Ok(PageBound::Id(id));
    }
    text.parse().map(PageBound::Cursor).map_err(|_| {
        let shown: String = text.chars().take(40).collect();
        let detail = format!(
            "{name}={shown:?} is neither a message id (32 characters) nor a cursor from 'next' or 'resume'"
        );
        Problem::bad_request("bad-position", detail)
    })
}

pub(super) async fn get(state: web::Data<AppState>, request: HttpRequest) -> HttpResponse {
    try_get(&state, &request).await.unwrap_or_else(|problem| problem.of_a_read().response())
}

async fn try_get(state: &AppState, request: &HttpRequest) -> Result<HttpResponse, Problem> {
    let user = visitors::reader_of(request)?;
    let query = Query::parse(request, &["after", "before", "limit"])?;
    let bounds = Bounds::new(state, query.quorum(state.request_timeout)?);
    let limit = query.number("limit", 1, u64::from(PAGE_MESSAGES_MAX))?;
    let limit = limit.map_or(PAGE_MESSAGES_DEFAULT, |limit| limit as u16);
    let after = query.get("after").map(|text| page_bound("after", text)).transpose()?;
    let before = match query.get("before") {
        None | Some("end") => None,
        Some(text) => Some(page_bound("before", text)?),
    };
    if query.get("before").is_some() && after.is_none() {
        return page_backward(state, &user, before, limit, bounds).await;
    }
    let before = match before {
        None => None,
        Some(PageBound::Id(id)) => Some(id),
        Some(PageBound::Cursor(_)) => {
            let detail = "'before' takes a cursor only without 'after'; give a message id";
            return Err(Problem::bad_request("bad-position", detail));
        }
    };
    page_forward(state, &user, after, before, limit, bounds).await
}

async fn page_forward(
    state: &AppState,
    user: &str,
    after: Option<PageBound>,
    before: Option<MessageId>,
    limit: u16,
    bounds: Bounds,
) -> Result<HttpResponse, Problem> {
    let reader = match after {
        None => Reader::at_start(),
        Some(PageBound::Id(id)) => Reader::beginning_at(Position::after(id)),
        Some(PageBound::Cursor(Cursor::Forward(position))) => Reader::resumed(position),
        Some(PageBound::Cursor(Cursor::Backward { .. })) => {
            let detail = "this cursor pages backward: give it as 'before'";
            return Err(Problem::bad_request("bad-position", detail));
        }
    };
    let now_ms = state.core.clock.wall_ms();
    if let Some(before) = before {
        return Box::pin(page_between(state, user, reader.position(), before, limit, bounds)).await;
    }

    let wanted = Wanted::at(now_ms, limit, state.core.records_late_messages());
    let (poll, degraded) = polling::poll(state, user, reader, wanted, bounds).await?;
    let polled = poll.finish(|_| true);

    let cursor = Cursor::Forward(polled.reader.into_position()).text();
    let shown = Shown {
        items: &polled.items,
        late_count: polled.late_count,
        next: polled.more.then(|| cursor.clone()),
        resume: Some(polled.resume.map_or(cursor, |position| Cursor::Forward(position).text())),
        deleted_through: polled.deleted_through,
        degraded,
    };
    show(state, user, shown)
}

/// A page of a range. Nobody resumes from it, so it has no late messages.
async fn page_between(
    state: &AppState,
    user: &str,
    position: &Position,
    before: MessageId,
    limit: u16,
    bounds: Bounds,
) -> Result<HttpResponse, Problem> {
    // No message has an id from the last millisecond, where replicas would take `before` for a reader's horizon.
    let before = Some(before.min(MessageId::at_ms(u64::MAX)));
    let now_ms = state.core.clock.wall_ms();
    let Page { page, degraded } =
        read_page(state, PageQuery { before, ..position.query(user, limit) }, bounds).await?;

    let step = position.advance(page, limit, now_ms);
    let next = step.more.then(|| Cursor::Forward(step.position).text());
    show(state, user, Shown { items: &step.items, next, degraded, ..Shown::default() })
}

async fn page_backward(
    state: &AppState,
    user: &str,
    before: Option<PageBound>,
    limit: u16,
    bounds: Bounds,
) -> Result<HttpResponse, Problem> {
    let query = match before {
        None => newest(user, None, limit),
        Some(PageBound::Id(id)) => newest(user, Some(id), limit),
        Some(PageBound::Cursor(Cursor::Backward { before })) => newest(user, Some(before), limit),
        Some(PageBound::Cursor(Cursor::Forward(_))) => {
            let detail = "this cursor pages forward: give it as 'after'";
            return Err(Problem::bad_request("bad-position", detail));
        }
    };
    let mut read = read_page(state, query, bounds).await?;
    if read.page.more && read.page.items.iter().all(|item| item.content().is_none()) {
        let before =
            Box::pin(deletion::end_of_messages(state, user, read.page.next_before(), bounds)).await?;
        read = read_page(state, newest(user, before, limit), bounds).await?;
    }

    let Page { page, degraded } = read;
    let next = page.next_before().map(|before| Cursor::Backward { before }.text());
    show(state, user, Shown { items: &page.items, next, degraded, ..Shown::default() })
}

/// The content of a page.
#[derive(Default)]
struct Shown<'a> {
    items: &'a [SharedItem],
    /// How many of the first items are late.
    late_count: usize,
    next: Option<String>,
    resume: Option<String>,
    deleted_through: Option<MessageId>,
    degraded: bool,
}

fn show(state: &AppState, user: &str, shown: Shown<'_>) -> Result<HttpResponse, Problem> {
    let Shown { items, late_count, next, resume, deleted_through, degraded } = shown;
    let texts: usize = items.iter().map(|item| WRITTEN_BYTES + item.text_bytes()).sum();
    let cursors: usize = [&next, &resume].into_iter().flatten().map(String::len).sum();
    let mut page = Vec::with_capacity(WRITTEN_BYTES + user.len() + texts + cursors);
    page.extend_from_slice(b"{\"user\":");
    push_text(&mut page, user);
    page.extend_from_slice(b",\"messages\":[");
    let mut calendar = Calendar::new();
    for (number, item) in items.iter().enumerate() {
        if push_message(&mut page, item, &mut calendar) {
            if number < late_count {
                mark_late(&mut page);
            }
            page.push(b',');
        }
    }
    if page.last() == Some(&b',') {
        page.pop();
    }
    page.push(b']');
    for (name, cursor) in [(&b",\"next\":"[..], &next), (b",\"resume\":", &resume)] {
        page.extend_from_slice(name);
        match cursor {
            Some(cursor) => {
                [b"\"", cursor.as_bytes(), b"\""].iter().for_each(|part| page.extend_from_slice(part))
            }
            None => page.extend_from_slice(b"null"),
        }
    }
    if let Some(id) = deleted_through {
        page.extend_from_slice(b",\"deleted_through\":");
        push_text(&mut page, &id.to_string());
    }
    if degraded {
        page.extend_from_slice(b",\"degraded\":true");
    }
    page.push(b'}');
    let body = state.answers.hold(page).ok_or_else(|| Problem::refused(&Refusal::Overloaded))?;
    Ok(json_answer(StatusCode::OK, body))
}

/// The reader of a stream; `None` if the request names no start.
pub(super) fn stream_start(state: &AppState, request: &HttpRequest) -> Result<Option<Reader>, Problem> {
    let query = Query::parse(request, &["after"])?;
    query.quorum(Duration::from_secs(1))?;
    let resumed = input::header(request, "last-event-id")?.filter(|text| !text.is_empty());
    let Some(text) = resumed.or(query.get("after")) else { return Ok(None) };

    Ok(Some(match (text.parse::<MessageId>(), text.parse()) {
        // Messages have gone on arriving below an id from the future, since the earliest time at which it was accepted.
        (Ok(id), _)
            if resumed.is_some() && id.time_ms() > state.core.clock.wall_ms() + CURSOR_LOOK_BACK_MS =>
        {
            let sent_ms = id.time_ms().saturating_sub(CLOCK_AHEAD_MS_MAX).min(state.core.clock.wall_ms());
            Reader::resumed_after(MessageId::at_ms(sent_ms), state.core.copies())
        }
        (Ok(id), _) if resumed.is_some() => Reader::resumed_after(id, state.core.copies()),
        (Ok(id), _) => Reader::beginning_at(Position::at(id)),
        (Err(_), Ok(Cursor::Forward(position))) => Reader::resumed(position),
        (Err(error), _) => {
            let detail = format!(
                "the start of a stream must be a message id, the last 'id:' of a stream, or 'resume' of a page: {error}"
            );
            return Err(Problem::bad_request("bad-position", detail));
        }
    }))
}

/// Subscribes to a user's live feed.
pub(super) fn watch_user(
    state: &AppState,
    user: &str,
) -> Option<ringwork_cluster::partition::watch::Watch<Chat>> {
    chat(state).ok()?.watch(user.as_bytes())
}

#[cfg(test)]
mod tests;
