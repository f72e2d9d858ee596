//! `users`: lists the users that have messages in the whole cluster, in pages or as one stream. A partial list is
//! always recognizable: a page has the position of the next one, and the last line of a stream reports completion or an
//! error. The runtime chooses the vnodes to query.

use super::messages::chat;
use actix_web::{HttpRequest, HttpResponse, web};
use futures_util::StreamExt;
use futures_util::stream::unfold;
use ringwork_chat::limits::validate_user_prefix;
use ringwork_chat::{Chat, UserList, UserRow, validate_user};
use ringwork_cluster::request::Listing;
use ringwork_core::routing::quorum::Refusal;
use ringwork_http::front::AppState;
use ringwork_http::front::input::{self, Query};
use ringwork_http::front::problem::Problem;
use serde::Serialize;
use serde_json::json;
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// The default page size.
const PAGE_USERS_DEFAULT: usize = 100;
/// The maximum page size.
const PAGE_USERS_MAX: usize = 1000;
/// The default timeout of a stream, enough for several million users.
const STREAM_WITHIN: Duration = Duration::from_secs(600);
/// The maximum `timeout` of a request.
const TIMEOUT_MS_MAX: u64 = 3_600_000;
/// A stream is closed if its client reads nothing for this long, to free its slot for other listings.
const STALLED_AFTER: Duration = Duration::from_secs(60);
/// The media type in `Accept` that selects a stream.
const LINES: &str = "application/x-ndjson";

#[derive(Serialize, schemars::JsonSchema)]
pub(super) struct ShownUsers {
    users: Vec<String>,
    next: Option<String>,
}

#[derive(Serialize)]
struct ShownUser<'a> {
    user: &'a str,
}

pub(super) async fn users(state: web::Data<AppState>, request: HttpRequest) -> HttpResponse {
    let streamed = match input::header(&request, "accept") {
        Ok(accept) => accept.is_some_and(takes_lines),
        Err(problem) => return problem.response(),
    };
    let answer = if streamed { stream(state, &request).await } else { page(&state, &request).await };
    answer.unwrap_or_else(Problem::response)
}

fn takes_lines(accept: &str) -> bool {
    let essence = |kind: &str| kind.split(';').next().unwrap_or_default().trim().eq_ignore_ascii_case(LINES);
    accept.split(',').any(essence)
}

/// The parsed parameters of a listing.
struct ListParameters {
    question: UserList,
    after: Option<String>,
    within: Duration,
    limit: Option<usize>,
}

fn parse_parameters(request: &HttpRequest, within: Duration) -> Result<ListParameters, Problem> {
    let query = Query::parse_only(request, &["prefix", "limit", "after", "timeout"])?;
    let prefix = query.get("prefix").unwrap_or_default().to_owned();
    validate_user_prefix(&prefix).map_err(|error| Problem::bad_request("bad-prefix", error.to_string()))?;
    let after = query.get("after").filter(|after| !after.is_empty()).map(str::to_owned);
    if let Some(after) = &after {
        validate_user(after).map_err(|error| {
            let detail = format!("'after' must be a user name, as returned in 'next': {error}");
            Problem::bad_request("bad-position", detail)
        })?;
    }
    let limit = query.number("limit", 1, PAGE_USERS_MAX as u64)?.map(|limit| limit as usize);
    let within = query.time_left(TIMEOUT_MS_MAX)?.unwrap_or(within);
    Ok(ListParameters { question: UserList { prefix }, after, within, limit })
}

fn begin(
    state: &AppState,
    parameters: &ListParameters,
    rows_max: Option<usize>,
) -> Result<Listing<Chat>, Problem> {
    let after = parameters.after.as_ref().map(|after| after.as_bytes().to_vec());
    let covering = chat(state)?.coverage(parameters.question.clone()).within(parameters.within).after(after);
    let covering = match rows_max {
        Some(rows) => covering.rows_max(rows),
        None => covering,
    };
    covering.list().map_err(|refusal| Problem::refused(&refusal).of_a_read())
}

async fn page(state: &AppState, request: &HttpRequest) -> Result<HttpResponse, Problem> {
    let parameters = parse_parameters(request, state.request_timeout)?;
    let limit = parameters.limit.unwrap_or(PAGE_USERS_DEFAULT);
    // Fetch one extra row to detect whether there is another page.
    let mut listing = begin(state, &parameters, Some(limit + 1))?;
    let mut users: Vec<String> = Vec::new();
    while let Some(batch) = listing.next().await {
        let rows = batch.map_err(Problem::from)?;
        users.extend(rows.into_iter().map(|UserRow(user)| user));
    }
    let more = users.len() > limit;
    users.truncate(limit);
    let next = users.last().filter(|_| more).cloned();
    let page = serde_json::to_vec(&ShownUsers { users, next })
        .map_err(|error| Problem::unknown(format!("the page cannot be shown: {error}")))?;
    let body = state.answers.hold(page).ok_or_else(|| Problem::refused(&Refusal::Overloaded).of_a_read())?;
    Ok(HttpResponse::Ok().content_type("application/json").body(body))
}

/// A piece of a stream's body.
enum Piece {
    Users(web::Bytes),
    /// The final status line.
    Last(web::Bytes),
}

async fn stream(state: web::Data<AppState>, request: &HttpRequest) -> Result<HttpResponse, Problem> {
    let parameters = parse_parameters(request, STREAM_WITHIN)?;
    if parameters.limit.is_some() {
        let detail =
            format!("a stream has no 'limit': leave it out, or leave {LINES} out of 'Accept' for pages");
        return Err(Problem::bad_request("bad-parameter", detail));
    }
    let mut listing = begin(&state, &parameters, None)?;
    // Wait for the first batch, so that an immediate failure gets an HTTP error status.
    let first = listing.next().await.transpose().map_err(Problem::from)?;
    let (sender, receiver) = mpsc::channel(1);
    let user_stream =
        UserStream { listing, closing: state.closing.clone(), sender, users: 0, last: parameters.after };
    // Use a separate task, or a client that does not read would hold the listing and its slot forever.
    actix_web::rt::spawn(user_stream.run(first));
    let body = unfold(Some(receiver), |receiver| async move {
        let mut receiver = receiver?;
        Some(match receiver.recv().await {
            Some(Piece::Users(bytes)) => (Ok::<_, Infallible>(bytes), Some(receiver)),
            Some(Piece::Last(bytes)) => (Ok(bytes), None),
            None => (Ok(incomplete("stalled", "the client read nothing for a minute", None)), None),
        })
    });
    let mut response = HttpResponse::Ok();
    response.content_type(LINES).insert_header(("cache-control", "no-store"));
    Ok(response.streaming(body))
}

fn line(value: &impl Serialize) -> Vec<u8> {
    // Serialization cannot fail for these types.
    let mut line = serde_json::to_vec(value).unwrap_or_default();
    line.push(b'\n');
    line
}

/// The last line of an incomplete list. `after` is the position to resume from.
fn incomplete(code: &str, detail: &str, after: Option<&str>) -> web::Bytes {
    line(&json!({ "complete": false, "code": code, "detail": detail, "after": after })).into()
}

/// Carries a listing to a client as fast as it reads.
struct UserStream {
    listing: Listing<Chat>,
    closing: watch::Receiver<bool>,
    sender: mpsc::Sender<Piece>,
    users: u64,
    last: Option<String>,
}

impl UserStream {
    async fn run(mut self, first: Option<Vec<UserRow>>) {
        let mut batch = first.map(Ok);
        loop {
            let piece = match batch {
                Some(Ok(rows)) => Piece::Users(self.lines(rows)),
                Some(Err(failure)) => self.ended(&Problem::from(failure)),
                None => Piece::Last(line(&json!({ "complete": true, "users": self.users })).into()),
            };
            let is_last = matches!(piece, Piece::Last(_));
            let sent = tokio::time::timeout(STALLED_AFTER, self.sender.send(piece)).await;
            if is_last || !matches!(sent, Ok(Ok(()))) {
                return;
            }
            batch = tokio::select! {
                batch = self.listing.next() => batch,
                () = self.sender.closed() => return,
                () = closed(&mut self.closing) => {
                    let piece = self.ended(&Problem::refused(&Refusal::Stopping).of_a_read());
                    let _ = tokio::time::timeout(STALLED_AFTER, self.sender.send(piece)).await;
                    return;
                }
            };
        }
    }

    fn lines(&mut self, rows: Vec<UserRow>) -> web::Bytes {
        self.users += rows.len() as u64;
        let lines: Vec<u8> = rows.iter().flat_map(|UserRow(user)| line(&ShownUser { user })).collect();
        if let Some(UserRow(user)) = rows.into_iter().next_back() {
            self.last = Some(user);
        }
        lines.into()
    }

    fn ended(&self, problem: &Problem) -> Piece {
        Piece::Last(incomplete(problem.code(), problem.detail(), self.last.as_deref()))
    }
}

/// Completes when the node starts to shut down.
async fn closed(closing: &mut watch::Receiver<bool>) {
    while !*closing.borrow_and_update() {
        if closing.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_accept_header_selects_ndjson() {
        assert!(takes_lines("application/x-ndjson"));
        assert!(takes_lines("text/plain, Application/X-NDJSON;q=0.5"));
        assert!(!takes_lines("application/json, */*"));
        assert!(!takes_lines("application/x-ndjson-like"));
    }
}
