//! Admission support for server-sent events, whose refusals need a special format.

use super::problem::Problem;
use actix_web::HttpResponse;
use actix_web::http::Method;
use std::time::Duration;

/// The retry delay sent with a refused stream.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Whether this is a request for a stream.
pub(crate) fn is_asked_for(method: &Method, path: &str) -> bool {
    method == Method::GET && path.ends_with("/stream")
}

/// Refuses a stream by sending one that contains only a retry delay. Browsers never reconnect after a status other than
/// 200.
pub(crate) fn put_off(why: &Problem) -> HttpResponse {
    let body = format!("retry: {}\n: {}\n\n", RETRY_DELAY.as_millis(), why.detail());
    HttpResponse::Ok()
        .content_type("text/event-stream")
        .insert_header(("cache-control", "no-store"))
        .body(body)
}
