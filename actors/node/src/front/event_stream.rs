//! Admission support for server-sent events, whose refusals need a special format.

use super::problem::Problem;
use actix_web::http::Method;
use actix_web::http::header::ACCEPT;
use actix_web::{HttpRequest, HttpResponse};
use std::time::Duration;

/// The retry delay sent with a refused stream.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// The name of a route that always answers with events.
pub const ROUTE_NAME: &str = "event-stream";

/// Whether this is a request for a stream: to such a route, or of a browser to a module's route `…/stream`.
pub fn is_asked_for(request: &HttpRequest) -> bool {
    let wants_events = || request.headers().get(ACCEPT).is_some_and(|accept| accept == "text/event-stream");
    request.method() == Method::GET
        && (request.match_name() == Some(ROUTE_NAME)
            || wants_events() && request.match_pattern().is_some_and(|route| route.ends_with("/stream")))
}

/// Refuses a stream by sending one that contains only a retry delay. Browsers never reconnect after a status other than
/// 200.
pub fn put_off(why: &Problem) -> HttpResponse {
    let body = format!("retry: {}\n: {}\n\n", RETRY_DELAY.as_millis(), why.detail());
    HttpResponse::Ok()
        .content_type("text/event-stream")
        .insert_header(("cache-control", "no-store"))
        .body(body)
}
