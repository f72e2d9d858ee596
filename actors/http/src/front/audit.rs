//! The audit log: one line for each request that has changed how the cluster is run.

use super::AppState;
use super::access::Caller;
use super::input::without_bom;
use crate::security::Login;
use actix_web::http::StatusCode;
use actix_web::web::Bytes;
use actix_web::{HttpMessage, HttpRequest};
use serde_json::{Map, Value};

const PATH_CHARACTERS_MAX: usize = 200;
const CHANGE_CHARACTERS_MAX: usize = 4096;

struct Body(Bytes);

/// Keeps the JSON body of a request for its line.
pub fn note_body(request: &HttpRequest, body: &Bytes) {
    request.extensions_mut().insert(Body(body.clone()));
}

/// Writes the line for a request in another protocol than HTTP, with the route that would do the same.
pub fn log_as(caller: &Caller, method: &str, path: &str, change: &str) {
    write(caller, method, path, change, StatusCode::NO_CONTENT);
}

/// Writes the line.
pub fn log(state: &AppState, request: &HttpRequest, status: StatusCode) {
    let extensions = request.extensions();
    let fields =
        extensions.get().and_then(|Body(body)| serde_json::from_slice::<Map<_, _>>(without_bom(body)).ok());
    let change = fields.map_or_else(
        || request.query_string().to_owned(),
        |mut fields| {
            fields.remove("password");
            Value::Object(fields).to_string()
        },
    );
    write(&Caller::of(state, request), request.method().as_str(), request.path(), &change, status);
}

fn write(caller: &Caller, method: &str, path: &str, change: &str, status: StatusCode) {
    let by = caller.login.as_ref().map_or("-", |Login(name)| name);
    let from = caller.from.map(|from| from.to_string()).unwrap_or_default();
    let path: String = path.chars().take(PATH_CHARACTERS_MAX).collect();
    let change: String = change.chars().take(CHANGE_CHARACTERS_MAX).collect();

    tracing::info!(
        target: "ringwork::audit", by = %by, from, method, path, change,
        status = status.as_u16(), "administrative request"
    );
}
