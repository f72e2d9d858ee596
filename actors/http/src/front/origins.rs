//! CORS: checks origins and adds the response headers. If no origins are allowed, browsers block all other sites. The
//! rules are the same for all routes.

use super::AppState;
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::Method;
use actix_web::http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_HEADERS,
    ACCESS_CONTROL_REQUEST_METHOD, HeaderMap, HeaderValue, ORIGIN, VARY,
};
use actix_web::{HttpRequest, HttpResponse, web};

const METHODS: HeaderValue = HeaderValue::from_static("GET, HEAD, POST, PUT, PATCH, DELETE");
/// The response headers that pages may read: all, including the metadata of objects. The names are for old browsers.
const EXPOSED: HeaderValue = HeaderValue::from_static(
    "etag, link, location, last-modified, retry-after, x-request-id, x-riak-vclock, x-ringwork-outcome, *",
);
/// How long a browser may cache a preflight response, in seconds.
const MAX_AGE: HeaderValue = HeaderValue::from_static("600");

/// The origin of a request, if pages from there are allowed.
fn allowed<'a>(state: &AppState, headers: &'a HeaderMap) -> Option<&'a HeaderValue> {
    if state.allowed_origins.is_empty() {
        return None;
    }
    let origin = headers.get(ORIGIN)?;
    let is_allowed = |allowed: &String| allowed.as_bytes().eq_ignore_ascii_case(origin.as_bytes());
    state.allowed_origins.iter().any(is_allowed).then_some(origin)
}

/// Whether the request comes from an allowed page of another site.
pub(super) fn is_allowed(request: &HttpRequest) -> bool {
    let state = request.app_data::<web::Data<AppState>>();
    state.is_some_and(|state| allowed(state, request.headers()).is_some())
}

/// Responds to a preflight request from an allowed origin; `None` for other requests.
pub(super) fn preflight(state: &AppState, request: &ServiceRequest) -> Option<HttpResponse> {
    let headers = request.headers();
    if request.method() != Method::OPTIONS || !headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD) {
        return None;
    }
    allowed(state, headers)?;
    let mut answer = HttpResponse::NoContent();
    answer.insert_header((ACCESS_CONTROL_ALLOW_METHODS, METHODS));
    answer.insert_header((ACCESS_CONTROL_MAX_AGE, MAX_AGE));
    if let Some(wanted) = headers.get(ACCESS_CONTROL_REQUEST_HEADERS) {
        answer.insert_header((ACCESS_CONTROL_ALLOW_HEADERS, wanted.clone()));
    }
    Some(answer.finish())
}

/// Lets an allowed page read the answer.
pub(super) fn open_answer<B>(state: &AppState, response: &mut ServiceResponse<B>) {
    if state.allowed_origins.is_empty() {
        return;
    }
    // A cache must not give an answer without these headers to an allowed page.
    response.headers_mut().append(VARY, HeaderValue::from_static("origin"));

    let Some(origin) = allowed(state, response.request().headers()).cloned() else { return };
    let headers = response.headers_mut();
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, EXPOSED);
}
