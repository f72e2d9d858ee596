//! Riak's HTTP interface: `/types/…`, `/buckets/…`, `/riak/…`, `/mapred`, `/stats` and `/`. This file dispatches
//! on path and method. The store ([`crate::store`]) carries out the operations.
//!
//! Reading order: `path` (routing); `query`, `value`, `link`, `accept` (request parsing); `render`, `fault`,
//! `stream` (responses); then `object`, `batch`, `walk`, `counter`, `datatype`, `bucket`, `list`, `index`, `job`,
//! `about`.

mod about;
mod accept;
mod batch;
mod bucket;
mod counter;
mod datatype;
mod fault;
mod index;
mod job;
mod link;
mod list;
mod object;
mod path;
mod plain;
mod query;
mod render;
mod stream;
mod value;
mod walk;

pub use super::service::Riak;

use super::permissions::Action;
use super::service::TIMEOUT_MAX;
use super::store::WITHIN_DEFAULT;
use actix_web::http::Method;
use actix_web::http::header::{CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderValue};
use actix_web::web::{Bytes, Payload};
use actix_web::{HttpRequest, HttpResponse, web};
use fault::Fault;
use object::{Body, Head};
use path::{Bucket, Target};
use query::Parameters;
use ringwork_core::routing::quorum::Refusal;
use ringwork_http::front::budget::Reserved;
use ringwork_http::front::input;
use ringwork_http::front::plain::Answer;
use ringwork_kv::ObjectName;
use ringwork_platform::time::Moment;
use ringwork_server::modules::{Needed, Route};

/// Maximum body size on routes that take no object.
const DOCUMENT_BYTES_MAX: usize = 64 * 1024;

/// With this policy, a browser runs a stored page as if it came from another site. So it cannot use the viewer's login.
const SANDBOX: &str = "sandbox allow-scripts allow-forms allow-popups allow-downloads";

/// The size of one read from a connection, or slightly more.
const READ_BYTES: usize = 128 * 1024;

impl Bucket {
    fn object(&self, key: &[u8]) -> Result<ObjectName, Fault> {
        Ok(ObjectName::new(&self.bucket_type, &self.name, key)?)
    }
}

impl Riak {
    fn now_ms(&self) -> u64 {
        self.app.core.clock.wall_ms()
    }

    /// Reads a body of at most `bytes_max` and reserves memory for it. Keep the reservation as long as the body.
    async fn body(
        &self,
        request: &HttpRequest,
        payload: Payload,
        bytes_max: usize,
    ) -> Result<(Bytes, Reserved), Fault> {
        // The request has its quorums already, so a raise of the number of copies must not end during a slow upload.
        let _copies = self.store.calls().core().node.record().copies();

        let announced = input::header(request, "content-length")?.and_then(|text| text.parse::<usize>().ok());
        // Without a Content-Length, the reservation grows as the body arrives.
        let at_once = announced.filter(|length| *length <= bytes_max).unwrap_or_default();
        let mut room = self.reserve(at_once)?;
        let grow = |bytes| room.grow(bytes);
        let bytes =
            input::body_with_room(request, payload, bytes_max, self.app.request_timeout, grow).await?;
        // Copy small bodies, so that a stored value does not keep the connection's whole read buffer alive.
        let bytes = if bytes.len() < READ_BYTES { Bytes::copy_from_slice(&bytes) } else { bytes };
        Ok((bytes, room))
    }

    /// The same for JSON.
    async fn json(
        &self,
        request: &HttpRequest,
        payload: Payload,
        bytes_max: usize,
    ) -> Result<(Bytes, Reserved), Fault> {
        let announced = input::header(request, "content-type")?.unwrap_or_default();
        let essence = announced.split(';').next().unwrap_or_default().trim();
        // A form on another site could send other content types without a preflight request.
        if !essence.eq_ignore_ascii_case("application/json") {
            return Err(Fault::media_type("application/json"));
        }
        let (body, room) = self.body(request, payload, bytes_max).await?;
        if let Some(why) = input::foreign_encoding(request, &body) {
            return Err(Fault::bad_request(why));
        }
        ringwork_http::front::audit::note_body(request, &body);
        Ok((body.slice_ref(input::without_bom(&body)), room))
    }

    /// Charges a response body to the memory budget.
    fn held(&self, bytes: Bytes) -> Result<ringwork_http::front::budget::HeldAnswer, Fault> {
        self.app.answers.hold(bytes).ok_or_else(|| Fault::refused(&Refusal::Overloaded))
    }
}

/// Parses a path and discards the result. For fuzzing.
#[doc(hidden)]
pub fn read_path(path: &str) {
    let _ = Target::of(path);
}

/// The key that a request reads or writes. Equal keys of different buckets only overlap less.
pub(super) fn key_of_path(path: &str) -> Option<Vec<u8>> {
    match Target::of(path).ok()? {
        Target::Object(_, key) | Target::Counter(_, key) | Target::Datatype(_, Some(key)) => Some(key),
        _ => None,
    }
}

/// The permission that a request needs.
pub(super) fn permission(route: &Route) -> Option<Needed> {
    // A batch checks the permissions for each of its operations.
    if let ["" | "stats"] | ["kv", "batch"] = route.parts {
        return Some(Needed::login());
    }
    let ["buckets" | "types" | "riak" | "mapred", ..] = route.parts else { return None };
    let (get, put) = (route.method == Method::GET, route.method == Method::PUT);

    // An invalid path gets an error response for every user.
    let target = Target::of(route.path).unwrap_or(Target::Nowhere);

    let (action, bucket) = match &target {
        Target::Buckets(of) => return Some(Action::ListBuckets.on_type(of)),
        Target::TypeProps(of) => {
            return Some(if get { Action::GetType } else { Action::SetType }.on_type(of));
        }
        // The buckets are in the body, so the job checks the permissions.
        Target::MapReduce => return Some(Needed::login_to("kv")),
        Target::Walk(..) | Target::Missing(_) | Target::Nowhere => return Some(Action::Get.on_any()),
        Target::Props(bucket) if get => (Action::GetBucket, bucket),
        Target::Props(bucket) => (Action::SetBucket, bucket),
        Target::OldBucket(bucket) if put => (Action::SetBucket, bucket),
        Target::OldBucket(bucket) | Target::Keys(bucket) if get => (Action::ListKeys, bucket),
        Target::OldBucket(bucket) | Target::Keys(bucket) => (Action::Put, bucket),
        Target::Preflist(bucket, _) => (Action::Preflist, bucket),
        Target::Index(bucket, ..) => (Action::Index, bucket),
        Target::Object(bucket, _) | Target::Counter(bucket, _) | Target::Datatype(bucket, _) if get => {
            (Action::Get, bucket)
        }
        Target::Object(bucket, _) if route.method == Method::DELETE => (Action::Delete, bucket),
        Target::Object(bucket, _) | Target::Counter(bucket, _) | Target::Datatype(bucket, _) => {
            (Action::Put, bucket)
        }
    };
    Some(action.on_bucket(&bucket.bucket_type, &bucket.name))
}

/// Adds Riak's routes. Handlers find [`Riak`] as `web::Data`.
pub fn routes(config: &mut web::ServiceConfig) {
    for path in [
        "/buckets",
        "/buckets/{rest:.*}",
        "/types/{rest:.*}",
        "/riak",
        "/riak/{rest:.*}",
        "/mapred",
        "/mapred/",
    ] {
        config.service(web::resource(path).default_service(web::to(answer)));
    }
    // The search module serves these routes if it is enabled.
    for path in ["/search/{rest:.*}", "/solr/{rest:.*}"] {
        let off = |riak: web::Data<Riak>| async move {
            if riak.search.is_some() { Fault::not_found() } else { Fault::no_search() }.response()
        };
        config.service(web::resource(path).default_service(web::to(off)));
    }
    config
        .service(ringwork_http::front::only_get("/", web::get().to(about::resources)))
        .service(ringwork_http::front::only_get("/stats", web::get().to(about::stats)))
        .service(ringwork_http::front::only_post("/kv/batch", web::post().to(batch::answer)))
        .configure(super::bucket_types::routes);
}

fn sandboxed(mut response: HttpResponse) -> HttpResponse {
    response.headers_mut().insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(SANDBOX));
    response
}

/// As in Riak, a success has a type even without a body, because some clients always parse that header.
fn with_content_type(mut response: HttpResponse, request: &HttpRequest) -> HttpResponse {
    if response.status().is_success() && !response.headers().contains_key(CONTENT_TYPE) {
        let sent = request.headers().get(CONTENT_TYPE).cloned();
        response.headers_mut().insert(CONTENT_TYPE, sent.unwrap_or(HeaderValue::from_static("text/plain")));
    }
    response
}

async fn answer(riak: web::Data<Riak>, request: HttpRequest, payload: Payload) -> HttpResponse {
    let begun = riak.app.core.clock.moment();
    let answered = try_answer(riak.clone(), &request, payload).await;
    match answered.map(|response| with_content_type(response, &request)) {
        Ok(response) if riak.app.security.is_required() => sandboxed(response),
        Ok(response) => response,
        Err(fault) => failure(&riak, fault, request.method(), (&request).into(), begun),
    }
}

fn failure(riak: &Riak, fault: Fault, method: &Method, head: Head<'_>, begun: Moment) -> HttpResponse {
    let within = Parameters::of(head)
        .and_then(|parameters| parameters.timeout(WITHIN_DEFAULT, TIMEOUT_MAX))
        .unwrap_or(WITHIN_DEFAULT);
    let is_late = riak.app.core.clock.moment() >= begun + within;
    fault.for_request(!method.is_safe(), is_late).response()
}

async fn try_answer(
    riak: web::Data<Riak>,
    request: &HttpRequest,
    payload: Payload,
) -> Result<HttpResponse, Fault> {
    let target = Target::of(request.uri().path())?;
    let method = match request.method() {
        &Method::HEAD => &Method::GET,
        method => {
            if method != Method::GET {
                input::same_origin(request)?;
            }
            method
        }
    };

    let (get, put) = (method == Method::GET, method == Method::PUT);
    let (post, delete) = (method == Method::POST, method == Method::DELETE);
    let wrong_method = |allowed| Err(Fault::method(method.as_str(), allowed));

    match target {
        Target::Object(bucket, key) if get => {
            object::get(&riak, request.into(), &bucket, &key).await.map(Answer::into_response)
        }
        Target::Object(bucket, key) if put || post => {
            let body = Body::Unread(request, payload);
            object::put(&riak, request.into(), body, &bucket, Some(key)).await.map(Answer::into_response)
        }
        Target::Object(bucket, key) if delete => object::delete(&riak, request, &bucket, &key).await,
        Target::Object(..) => wrong_method("GET, HEAD, PUT, POST, DELETE"),
        Target::Keys(bucket) | Target::OldBucket(bucket) if post => {
            let body = Body::Unread(request, payload);
            object::put(&riak, request.into(), body, &bucket, None).await.map(Answer::into_response)
        }
        Target::Keys(bucket) if get => list::keys(&riak, request, &bucket, None).await,
        Target::Keys(_) => wrong_method("GET, HEAD, POST"),
        Target::OldBucket(bucket) if get => bucket::old(&riak, request, &bucket).await,
        Target::Props(bucket) if get => bucket::props(&riak, &bucket),
        Target::Props(bucket) | Target::OldBucket(bucket) if put => {
            bucket::set_props(&riak, request, payload, &bucket).await
        }
        Target::Props(bucket) if delete => bucket::reset_props(&riak, &bucket).await,
        Target::Props(_) => wrong_method("GET, HEAD, PUT, DELETE"),
        Target::OldBucket(_) => wrong_method("GET, HEAD, PUT, POST"),
        Target::Buckets(bucket_type) if get => list::buckets(&riak, request, &bucket_type).await,
        Target::TypeProps(bucket_type) if get => bucket::type_props(&riak, &bucket_type),
        Target::TypeProps(bucket_type) if put => {
            bucket::set_type_props(&riak, request, payload, &bucket_type).await
        }
        Target::TypeProps(_) => wrong_method("GET, HEAD, PUT"),
        Target::Preflist(bucket, key) if get => about::preflist(&riak, &bucket, &key),
        Target::Buckets(_) | Target::Preflist(..) => wrong_method("GET, HEAD"),
        Target::Counter(bucket, key) if get => counter::get(&riak, request, &bucket, &key).await,
        Target::Counter(bucket, key) if post => counter::add(&riak, request, payload, &bucket, &key).await,
        Target::Counter(..) => wrong_method("GET, HEAD, POST"),
        Target::Walk(bucket, key, steps) if get => walk::get(&riak, request, &bucket, &key, &steps).await,
        Target::Walk(..) => wrong_method("GET, HEAD"),
        Target::Index(bucket, index, terms) if get => {
            index::query(&riak, request, &bucket, &index, &terms).await
        }
        Target::Index(..) => wrong_method("GET, HEAD"),
        Target::Datatype(bucket, Some(key)) if get => datatype::get(&riak, request, &bucket, &key).await,
        Target::Datatype(bucket, key) if post => {
            Box::pin(datatype::update(&riak, request, payload, &bucket, key)).await
        }
        Target::Datatype(_, Some(_)) => wrong_method("GET, HEAD, POST"),
        Target::MapReduce if post => Box::pin(job::run(&riak, request, payload)).await,
        Target::Datatype(_, None) | Target::MapReduce => wrong_method("POST"),
        Target::Missing(what) => Err(Fault::missing(what)),
        Target::Nowhere => Err(Fault::nowhere(request.path())),
    }
}

fn json(text: String) -> HttpResponse {
    HttpResponse::Ok().content_type("application/json").body(text)
}
