//! `GET /chat/search`: searches the messages of one user or of all users, newest first.

mod typed;

use super::SearchNode;
use super::solr::{directory_problem, problem};
use super::sources::MESSAGES_INDEX;
use actix_web::{HttpRequest, HttpResponse, web};
use input::Query;
use ringwork_chat::Chat;
use ringwork_core::module::vnode::Vnode;
use ringwork_http::front::changes::answer;
use ringwork_http::front::openapi::{Described, number};
use ringwork_http::front::{Problem, access, input, only_get};
use ringwork_http::security::permission::{Needed, encode};
use ringwork_search::order::{CURSOR_START, SortBy, cursor, cursor_after};
use ringwork_search::request::{Hit, Search};
use serde_json::Value;

const LIMIT_DEFAULT: u64 = 50;
const LIMIT_MAX: u64 = 1000;
/// The fields of a message. The default schema takes any name for a field.
const FIELDS: [&str; 5] = ["message", "user_s", "from_s", "sent_at_dt", "id"];

#[derive(serde::Serialize, schemars::JsonSchema)]
struct FoundMessages {
    /// The newest first.
    messages: Vec<FoundMessage>,
    total: u64,
    /// Leads to the next page.
    next: Option<String>,
}

#[derive(serde::Serialize, schemars::JsonSchema)]
struct FoundMessage {
    user: Option<String>,
    id: Option<String>,
    text: Option<String>,
    from: Option<String>,
    sent_at: Option<String>,
}

ringwork_server::declare!(Described(|api| {
    let text = || serde_json::json!({ "type": "string" });
    api.route("GET /chat/search", "Finds messages, once the index chat exists")
        .needs("q", text(), "A query in Lucene's syntax")
        .query("user", text(), "Only the messages of this user")
        .query("limit", number(1, LIMIT_MAX), "The size of the page")
        .query("after", text(), "next of the page before")
        .answers::<FoundMessages>(200);
}));

pub(super) fn routes(config: &mut web::ServiceConfig) {
    config.service(only_get("/chat/search", web::get().to(find)));
}

async fn find(search: web::Data<SearchNode>, request: HttpRequest) -> HttpResponse {
    answer(found(&search, &request).await)
}

async fn found(search: &SearchNode, request: &HttpRequest) -> Result<FoundMessages, Problem> {
    let query = Query::parse_only(request, &["q", "user", "limit", "after"])?;
    let user = query.get("user");
    let on = user.map(|user| encode(user.as_bytes())).into_iter().collect();
    access::require(&search.app, request, Needed { permission: "chat.read".into(), on })?;

    let bad = |why: String| Problem::bad_request("bad-search", why);
    let text = query.get("q").ok_or_else(|| bad("the parameter q has the words to search for".to_owned()))?;
    let limit = query.number("limit", 1, LIMIT_MAX)?.unwrap_or(LIMIT_DEFAULT) as usize;
    let (_, schema) = search.cluster.index(MESSAGES_INDEX).map_err(|error| directory_problem(&error))?;
    let is_field = |name: &str| FIELDS.contains(&name) || schema.fields().any(|(known, _)| known == name);
    let newest_first = |field: &str| SortBy { field: Some(field.to_owned()), descending: true };
    let sort = vec![newest_first("sent_at_dt"), newest_first("id")];
    let after = match query.get("after").filter(|after| *after != CURSOR_START) {
        Some(after) => Some(
            cursor(after, &sort).map_err(|_| bad("after is none that a search has returned".to_owned()))?,
        ),
        None => None,
    };
    let quoted = |user: &str| user.replace('\\', "\\\\").replace('"', "\\\"");
    let core = search.core();
    let asked = Search {
        // Objects and documents can be in this index, too, but they are not messages.
        source: Chat::SERVICE.to_owned(),
        index: MESSAGES_INDEX.to_owned(),
        query: typed::as_query(text, is_field),
        filters: user.map(|user| format!("user_s:\"{}\"", quoted(user))).into_iter().collect(),
        default_field: Some("message".to_owned()),
        sort: sort.clone(),
        results_max: limit,
        after,
        now_ms: core.clock.wall_ms(),
        within_ms: search.app.request_timeout.as_millis() as u64,
        ..Search::default()
    };
    let found = search.cluster.find(asked).await.map_err(|failure| problem(&failure))?;
    let message = |hit: &Hit| {
        let fields: Value = serde_json::from_str(&hit.text).unwrap_or_default();
        // Use the same time format as the other chat routes.
        let sent_at = fields["sent_at_dt"].as_str().and_then(|text| humantime::parse_rfc3339(text).ok());
        let sent_at = sent_at.map(|at| humantime::format_rfc3339_millis(at).to_string());
        let field = |name: &str| fields[name].as_str().map(str::to_owned);
        FoundMessage {
            user: field("user_s"),
            id: field("id"),
            text: field("message"),
            from: field("from_s"),
            sent_at,
        }
    };
    let next = found.results.last().filter(|_| found.results.len() == limit);
    let next = next.map(|last| cursor_after(&sort, &last.order));
    // Under a schema that splits names into words, the filter also matches other users.
    let is_of_user = |message: &FoundMessage| user.is_none() || message.user.as_deref() == user;
    let messages = found.results.iter().map(message).filter(is_of_user).collect();
    Ok(FoundMessages { messages, total: found.total, next })
}
