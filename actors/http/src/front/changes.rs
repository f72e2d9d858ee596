//! Helpers for JSON routes that change state: origin check, body parsing and the response.

use super::input::{self, Query};
use super::{AppState, Problem, audit};
use actix_web::web::{Bytes, Payload};
use actix_web::{HttpRequest, HttpResponse};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

const NO_BODY_EXAMPLE: &str = "no body, or {}";

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields)]
struct NoBody {}

/// Responds with the value as JSON, or with the problem.
pub fn answer(outcome: Result<impl Serialize, Problem>) -> HttpResponse {
    match outcome {
        Ok(value) => HttpResponse::Ok().json(value),
        Err(problem) => problem.response(),
    }
}

/// Checks the origin, rejects query parameters and reads the body.
async fn body(state: &AppState, request: &HttpRequest, payload: Payload) -> Result<Bytes, Problem> {
    input::same_origin(request)?;
    Query::parse_only(request, &[])?;
    let body = input::body(request, payload, state.body_bytes_max, state.request_timeout).await?;
    audit::note_body(request, &body);
    Ok(body)
}

/// Parses a required body.
pub async fn needed<T: DeserializeOwned>(
    state: &AppState,
    request: &HttpRequest,
    payload: Payload,
    example: &str,
) -> Result<T, Problem> {
    let bytes = body(state, request, payload).await?;
    input::json(request, &bytes, example)
}

/// Parses an optional body.
pub async fn optional<T: DeserializeOwned + Default>(
    state: &AppState,
    request: &HttpRequest,
    payload: Payload,
    example: &str,
) -> Result<T, Problem> {
    let bytes = body(state, request, payload).await?;
    if bytes.is_empty() { Ok(T::default()) } else { input::json(request, &bytes, example) }
}

/// No body, or an empty object.
pub async fn nothing(state: &AppState, request: &HttpRequest, payload: Payload) -> Result<(), Problem> {
    optional::<NoBody>(state, request, payload, NO_BODY_EXAMPLE).await.map(|NoBody {}| ())
}

/// Like [`nothing`], for a change whose options are in the query. In a body they would be ignored.
pub async fn only_query(state: &AppState, request: &HttpRequest, payload: Payload) -> Result<(), Problem> {
    input::same_origin(request)?;
    let bytes = input::body(request, payload, state.body_bytes_max, state.request_timeout).await?;
    match bytes.trim_ascii() {
        b"" | b"{}" | b"null" => Ok(()),
        _ => {
            Err(Problem::bad_request("bad-body", "this request takes its options in the query; send no body"))
        }
    }
}
