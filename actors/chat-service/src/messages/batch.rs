//! `POST /chat/messages`: many sends in one request, each with an outcome of its own. The messages of one user get
//! their ids in the order of the batch.

use super::{Bounds, SendBody, Stored, chat, content_of, key_of, merge, send_one, stored};
use actix_web::web::Payload;
use actix_web::{HttpRequest, HttpResponse, web};
use futures_util::future::join_all;
use ringwork_chat::{ChatItem, Content, IdempotencyKey, MessageId, validate_user};
use ringwork_core::routing::quorum::Refusal;
use ringwork_http::front::access::Caller;
use ringwork_http::front::input::{self, Query};
use ringwork_http::front::{AppState, Problem, batch};
use ringwork_http::percent::encode;
use ringwork_server::modules::Needed;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const EXAMPLE: &str = r#"{"messages": [{"user": "ann", "text": "hello"}]}"#;
/// The messages for one user that are under way at a time.
const IN_FLIGHT_MAX: usize = 64;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Batch {
    #[serde(deserialize_with = "batch::entries")]
    #[schemars(length(max = batch::ENTRIES_MAX))]
    messages: Vec<BatchMessage>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, expecting = "an object with user and text")]
struct BatchMessage {
    user: String,
    text: String,
    from: Option<String>,
    /// As the header of a single send.
    idempotency_key: Option<String>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct BatchOutcomes {
    /// How many of the results have another status than 201.
    failed: usize,
    /// One for each message, in their order.
    results: Vec<BatchOutcome>,
}

#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
enum BatchOutcome {
    Sent {
        status: u16,
        id: String,
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        alone: bool,
    },
    /// The problem that a single send would get.
    Failed(serde_json::Value),
}

/// A checked message, and its position in the batch.
struct Message {
    position: usize,
    key: Option<IdempotencyKey>,
    content: Content,
}

type Outcomes = Vec<(usize, BatchOutcome)>;

fn outcome(result: Result<Stored, Problem>) -> BatchOutcome {
    match result {
        Ok(Stored { id, written }) => {
            BatchOutcome::Sent { status: 201, id: id.to_string(), alone: written.alone }
        }
        Err(problem) => BatchOutcome::Failed(problem.to_json()),
    }
}

pub(crate) async fn send(state: web::Data<AppState>, request: HttpRequest, payload: Payload) -> HttpResponse {
    try_send(&state, &request, payload).await.unwrap_or_else(Problem::response)
}

async fn try_send(
    state: &AppState,
    request: &HttpRequest,
    payload: Payload,
) -> Result<HttpResponse, Problem> {
    let asked = Query::parse(request, &[])?.quorum(state.request_timeout)?;
    asked.0.resolve(&chat(state)?.quorum_defaults())?;
    if input::idempotency_key(request)?.is_some() {
        let detail = "a batch has no idempotency key of its own; give each message an \"idempotency_key\"";
        return Err(Problem::bad_request("bad-idempotency-key", detail));
    }
    let (Batch { messages }, _room) = batch::read(state, request, payload, EXAMPLE).await?;
    let (caller, bounds) = (Caller::of(state, request), Bounds::new(state, asked));

    // A message that brings its id has its place in the log, and need not wait for the others of its user.
    let (mut outcomes, mut logs) = (Outcomes::with_capacity(messages.len()), BTreeMap::<_, Vec<_>>::new());
    for (position, message) in messages.into_iter().enumerate() {
        match checked(state, &caller, position, message) {
            Ok((user, message)) => {
                let id = if let Some(IdempotencyKey::Id(id)) = message.key { Some(id) } else { None };
                logs.entry((user, id)).or_default().push(message);
            }
            Err(problem) => outcomes.push((position, outcome(Err(problem)))),
        }
    }

    // Boxed, because the batch moves each future several times.
    let sends =
        logs.into_iter().map(|((user, _), messages)| Box::pin(send_in_order(state, user, messages, bounds)));
    outcomes.extend(chat(state)?.batch(sends.enumerate()).await.into_iter().flatten());
    outcomes.sort_unstable_by_key(|(position, _)| *position);

    let results: Vec<_> = outcomes.into_iter().map(|(_, outcome)| outcome).collect();
    let failed = results.iter().filter(|outcome| matches!(outcome, BatchOutcome::Failed(_))).count();
    Ok(HttpResponse::Ok().json(BatchOutcomes { failed, results }))
}

fn checked(
    state: &AppState,
    caller: &Caller,
    position: usize,
    BatchMessage { user, text, from, idempotency_key }: BatchMessage,
) -> Result<(String, Message), Problem> {
    caller.require(|| Needed::new("chat.send", &[&encode(user.as_bytes())]))?;
    validate_user(&user).map_err(|error| Problem::bad_request("bad-user", error.to_string()))?;

    let key = idempotency_key.map(|text| key_of(state, &input::checked_key(text)?)).transpose()?;
    Ok((user, Message { position, key, content: content_of(state, SendBody { text, from })? }))
}

async fn send_in_order(state: &AppState, user: String, messages: Vec<Message>, bounds: Bounds) -> Outcomes {
    let (mut outcomes, mut messages) = (Vec::with_capacity(messages.len()), messages.into_iter().peekable());
    while let Some(Message { position, key, content }) = messages.next() {
        if bounds.left(state).is_zero() {
            outcomes.push((position, outcome(Err(Problem::refused(&Refusal::Expired)))));
            continue;
        }

        // The first message has found out whether a delete mark lies ahead. The next ones can then go together.
        let is_new = key.is_none();
        let result = send_one(state, &user, key, content, bounds).await;
        let above = result.as_ref().ok().filter(|_| is_new).map(|first| first.id);
        outcomes.push((position, outcome(result)));
        if let Some(above) = above.filter(|_| messages.peek().is_some()) {
            let next = std::iter::from_fn(|| messages.next_if(|message| message.key.is_none()));
            let next = next.take(IN_FLIGHT_MAX).collect();
            outcomes.extend(Box::pin(send_above(state, &user, above, next, bounds)).await);
        }
    }
    outcomes
}

async fn send_above(
    state: &AppState,
    user: &str,
    mut id: MessageId,
    messages: Vec<Message>,
    bounds: Bounds,
) -> Outcomes {
    let sends = messages.into_iter().map(|Message { position, content, .. }| {
        id = super::new_id(state, Some(id));
        let (id, item) = (id, ChatItem::Message { user: user.to_owned(), id, content });
        async move {
            let written = merge(state, user, item, bounds).await;
            (position, outcome(written.and_then(|written| stored(id, written))))
        }
    });
    join_all(sends).await
}
