//! The routes of chat in `/openapi.json`.

use super::messages::batch::{Batch, BatchOutcomes};
use super::messages::{SendBody, Sent};
use super::users::ShownUsers;
use ringwork_chat::limits::{KEY_BYTES_MAX, USER_BYTES_MAX};
use ringwork_http::front::openapi::{Described, Operation, number, text};
use schemars::JsonSchema;
use serde_json::json;

/// A page of messages, the oldest first.
#[derive(JsonSchema, serde::Serialize)]
#[serde(deny_unknown_fields)]
struct Page {
    user: String,
    messages: Vec<Message>,
    /// Leads to the next page; null on the last one.
    next: Option<String>,
    /// Where to read later for new messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    resume: Option<String>,
    /// Messages up to this id were deleted, and the reader may not have seen them all.
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted_through: Option<String>,
    /// Too few replicas were asked, so messages may be missing.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    degraded: bool,
}

// For speed, pages are written without these two types. The fuzzing of `/openapi.json` compares them with real pages.
#[derive(JsonSchema, serde::Serialize)]
#[serde(deny_unknown_fields)]
struct Message {
    id: String,
    text: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    from: Option<String>,
    #[schemars(extend("format" = "date-time"))]
    sent_at: String,
    /// It has arrived after the reader had passed its id.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    late: bool,
}

fn with_quorums(operation: Operation<'_>) -> Operation<'_> {
    let count = json!({ "type": "string", "pattern": "^([0-9]+|one|quorum|all|default)$" });
    let counts = [
        ("r", "Replicas that must answer a read"),
        ("w", "Replicas that must confirm a write"),
        ("dw", "Replicas that must have synced it to disk"),
        ("pr", "How many of r must be primaries"),
        ("pw", "How many of w must be primaries"),
        ("node_confirms", "Distinct nodes that must confirm"),
    ];
    (counts
        .into_iter()
        .fold(operation, |operation, (name, about)| operation.query(name, count.clone(), about)))
    .query("n_val", number(1, ringwork_core::limits::N_VAL_MAX as u64), "Replicas to use")
    .query("sloppy", json!({ "type": "boolean" }), "Whether fallbacks replace primaries that are down")
    .query("timeout", number(1, 600_000), "In milliseconds")
}

ringwork_server::declare!(Described(|api| {
    let id = || json!({ "type": "string", "minLength": 1 });
    with_quorums(api.route("POST /chat/users/{user}/messages", "Sends a message"))
        .header("Idempotency-Key", text(1, KEY_BYTES_MAX + 2), "The same key is the same message")
        .takes::<SendBody>()
        .answers::<Sent>(201);
    with_quorums(api.route("POST /chat/messages", "Sends many messages"))
        .takes::<Batch>()
        .answers::<BatchOutcomes>(200);
    with_quorums(api.route("GET /chat/users/{user}/messages", "Reads a page of messages"))
        .query("limit", json!({ "type": "integer", "minimum": 1 }), "By default 100")
        .query("after", id(), "An id, or next or resume of an earlier page")
        .query("before", id(), "An id, end, or next of a page that was read with before")
        .answers::<Page>(200);
    with_quorums(api.route("DELETE /chat/users/{user}/messages", "Deletes the oldest messages"))
        .needs("through", id(), "The id of the last message to delete")
        .answers_with(204, None);
    api.route("GET /chat/users/{user}/stream", "Follows the messages, as server-sent events")
        .query("after", id(), "The id after which the stream starts, or resume of a page")
        .header("Last-Event-ID", id(), "The last id of an earlier stream")
        .answers_with_events();
    api.route("GET /chat/users", "Lists the users that have messages")
        .query("prefix", text(0, USER_BYTES_MAX), "Only names that begin with it")
        .query("after", text(0, USER_BYTES_MAX), "A user, or next of an earlier page")
        .query("limit", number(1, 1000), "By default 100")
        .query("timeout", number(1, 3_600_000), "In milliseconds")
        .answers::<ShownUsers>(200)
        .answers_with(200, Some("application/x-ndjson"));
}));
