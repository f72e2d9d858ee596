//! Riak's HTTP interface: `/types/…`, `/buckets/…`, `/riak/…`, `/stats` and `/`. This file dispatches on path and
//! method. The store ([`crate::services::kv::store`]) carries out the operations.
//!
//! Reading order: `path` (routing); `query`, `value`, `link`, `accept` (request parsing); `render`, `fault`
//! (responses); then `object`, `walk`, `counter`, `bucket`, `list`, `about` (handlers).

mod about;
mod accept;
mod bucket;
mod counter;
mod fault;
mod link;
mod list;
mod object;
mod path;
mod query;
mod render;
mod value;
mod walk;

use crate::services::kv::store::AskedProps;
use crate::services::kv::store::{KvStore, WITHIN_DEFAULT};
use actix_web::http::Method;
use actix_web::web::{Bytes, Payload};
use actix_web::{HttpRequest, HttpResponse, web};
use fault::Fault;
use path::{Bucket, Target};
use query::Parameters;
use ringwork_core::cluster::metadata::features::LONG_OBJECT_NAMES;
use ringwork_core::routing::quorum::Refusal;
use ringwork_kv::ObjectName;
use ringwork_kv::limits::{NAME_BYTES_FIRST_RELEASE, OBJECT_BYTES_WARN_DEFAULT};
use ringwork_node::front::AppState;
use ringwork_node::front::input;
use ringwork_node::front::{Problem, access};
use ringwork_node::modules::{Needed, Route};
use ringwork_node::security::permission::encode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Maximum timeout of a request.
const TIMEOUT_MAX: Duration = Duration::from_secs(600);
/// Maximum body size on routes that take no object.
const DOCUMENT_BYTES_MAX: usize = 64 * 1024;

/// The size of one read from a connection, or slightly more.
const READ_BYTES: usize = 128 * 1024;

/// State shared by the handlers of these routes.
pub struct Riak {
    app: web::Data<AppState>,
    store: KvStore,
    object_bytes_max: usize,
    object_bytes_warn: usize,
    counts: Counts,
}

/// Request counts since the node started, for `/stats`.
#[derive(Default)]
struct Counts {
    gets: AtomicU64,
    puts: AtomicU64,
    deletes: AtomicU64,
    gets_with_siblings: AtomicU64,
    /// Puts that left more siblings than `kv.siblings_warn`.
    puts_with_many_siblings: AtomicU64,
    lists: AtomicU64,
}

fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

impl Riak {
    /// Creates the state for a node that hosts the store. `object_bytes_max` limits request bodies that carry an
    /// object.
    pub fn new(app: web::Data<AppState>, store: KvStore, object_bytes_max: usize) -> Self {
        let object_bytes_warn = OBJECT_BYTES_WARN_DEFAULT;
        Self { app, store, object_bytes_max, object_bytes_warn, counts: Counts::default() }
    }

    /// Sets the object size above which a write logs a warning.
    pub fn warn_from(self, object_bytes_warn: usize) -> Self {
        Self { object_bytes_warn, ..self }
    }

    /// The object store.
    pub fn store(&self) -> &KvStore {
        &self.store
    }

    /// Builds an object's name, and rejects it if some member could not read it.
    fn name(&self, bucket: &Bucket, key: &[u8]) -> Result<ObjectName, Fault> {
        let name = ObjectName::new(&bucket.bucket_type, &bucket.name, key)?;
        let bytes = name.bytes().len();
        if bytes > NAME_BYTES_FIRST_RELEASE && !self.app.core.metadata.is_active(LONG_OBJECT_NAMES) {
            return Err(Fault::bad_request(format!(
                "type, bucket and key have {bytes} bytes together: at most {NAME_BYTES_FIRST_RELEASE} are allowed \
                 until every member of the cluster runs a release that reads longer names"
            )));
        }
        Ok(name)
    }

    fn now_ms(&self) -> u64 {
        self.app.core.clock.wall_ms()
    }

    /// Reads a body of at most `bytes_max` and reserves memory for it. Keep the reservation as long as the body.
    async fn body(
        &self,
        request: &HttpRequest,
        payload: Payload,
        bytes_max: usize,
    ) -> Result<(Bytes, ringwork_node::front::budget::Reserved), Fault> {
        let announced = input::header(request, "content-length")?.and_then(|text| text.parse::<usize>().ok());
        // Without a Content-Length, the reservation grows as the body arrives.
        let at_once = announced.filter(|length| *length <= bytes_max).unwrap_or_default();
        let mut room =
            self.app.answers.reserve(at_once).ok_or_else(|| Fault::refused(&Refusal::Overloaded))?;
        let grow = |bytes| room.grow(bytes);
        let bytes =
            input::body_with_room(request, payload, bytes_max, self.app.request_timeout, grow).await?;
        if bytes.len() > self.object_bytes_warn {
            let path: String = request.path().chars().take(200).collect();
            tracing::warn!(path, bytes = bytes.len(), "a large object is written; see kv.object_bytes_warn");
        }
        // Copy small bodies, so that a stored value does not keep the connection's whole read buffer alive.
        let bytes = if bytes.len() < READ_BYTES { Bytes::copy_from_slice(&bytes) } else { bytes };
        Ok((bytes, room))
    }

    async fn json(&self, request: &HttpRequest, payload: Payload) -> Result<Bytes, Fault> {
        let announced = input::header(request, "content-type")?.unwrap_or_default();
        let essence = announced.split(';').next().unwrap_or_default().trim();
        // A form on another site could send other content types without a preflight request.
        if !essence.eq_ignore_ascii_case("application/json") {
            return Err(Fault::media_type("application/json"));
        }
        let body = self.body(request, payload, DOCUMENT_BYTES_MAX).await?.0;
        ringwork_node::front::audit::note_body(request, &body);
        Ok(body.slice_ref(input::without_mark(&body)))
    }

    /// Properties that connect a bucket to an index let its objects into that index. So they need the permission to
    /// write to it. Without `bucket` they are those of a type.
    pub(super) fn check_index_access(
        &self,
        request: &HttpRequest,
        bucket_type: &str,
        bucket: Option<&[u8]>,
        asked: &AskedProps,
    ) -> Result<(), Problem> {
        let before = bucket.map_or_else(
            || self.store.type_props(bucket_type),
            |bucket| self.store.bucket_props(bucket_type, bucket),
        );
        let (index_before, search_before) =
            before.map_or((None, false), |before| (before.search_index, before.search));
        let require = |index: Option<&[u8]>| {
            let needed = |permission: &'static str| Needed {
                permission: permission.into(),
                on: index.map(encode).into_iter().collect(),
            };
            if access::allows(&self.app, request, &needed("search.admin")) {
                return Ok(());
            }
            access::require(&self.app, request, needed("search.update"))
        };

        let named = asked.get("search_index").and_then(|index| index.as_str());
        if let Some(index) =
            named.filter(|index| !["_dont_index_", ""].contains(index) && named != index_before.as_deref())
        {
            require(Some(index.as_bytes()))?;
        }
        // With `search`, the index has the name of the bucket.
        let searches = asked.get("search").is_some_and(|search| search != false && search != "false");
        if searches && !search_before { require(bucket) } else { Ok(()) }
    }

    /// Charges a response body to the memory budget.
    fn held(&self, bytes: Bytes) -> Result<ringwork_node::front::budget::HeldAnswer, Fault> {
        self.app.answers.hold(bytes).ok_or_else(|| Fault::refused(&Refusal::Overloaded))
    }
}

/// Parses a path and discards the result. For fuzzing.
pub(crate) fn read_path(path: &str) {
    let _ = Target::of(path);
}

/// The permission that a request needs. The names are Riak's, except for the service prefix.
pub(super) fn permission(route: &Route) -> Option<Needed> {
    if let ["" | "stats"] = route.parts {
        return Some(Needed::login());
    }
    let ["buckets" | "types" | "riak" | "mapred", ..] = route.parts else { return None };
    let (get, put) = (route.method == Method::GET, route.method == Method::PUT);
    // An invalid path gets an error response for every user.
    let target = Target::of(route.path).unwrap_or(Target::Nowhere);
    let (permission, bucket) = match &target {
        Target::Buckets(of) => return Some(Needed::new("kv.list_buckets", &[&encode(of.as_bytes())])),
        Target::TypeProps(of) => {
            let permission = if get { "kv.get_bucket_type" } else { "kv.set_bucket_type" };
            return Some(Needed::new(permission, &[&encode(of.as_bytes())]));
        }
        Target::Walk(..) | Target::Missing(_) | Target::Nowhere => return Some(Needed::new("kv.get", &[])),
        Target::Props(bucket) if get => ("kv.get_bucket", bucket),
        Target::Props(bucket) => ("kv.set_bucket", bucket),
        Target::OldBucket(bucket) if put => ("kv.set_bucket", bucket),
        Target::OldBucket(bucket) | Target::Keys(bucket) if get => ("kv.list_keys", bucket),
        Target::OldBucket(bucket) | Target::Keys(bucket) => ("kv.put", bucket),
        Target::Preflist(bucket, _) => ("kv.get_preflist", bucket),
        Target::Object(bucket, _) | Target::Counter(bucket, _) if get => ("kv.get", bucket),
        Target::Object(bucket, _) if route.method == Method::DELETE => ("kv.delete", bucket),
        Target::Object(bucket, _) | Target::Counter(bucket, _) => ("kv.put", bucket),
    };
    Some(Needed::new(permission, &[&encode(bucket.bucket_type.as_bytes()), &encode(&bucket.name)]))
}

/// Adds Riak's routes. Handlers find [`Riak`] as `web::Data`.
pub fn routes(config: &mut web::ServiceConfig) {
    for path in ["/buckets", "/buckets/{rest:.*}", "/types/{rest:.*}", "/riak", "/riak/{rest:.*}"] {
        config.service(web::resource(path).default_service(web::to(answer)));
    }
    let missing = || async { Fault::missing("MapReduce").response() };
    config.service(web::resource("/mapred").default_service(web::to(missing)));
    // The search module serves these routes if it is enabled.
    for path in ["/search/{rest:.*}", "/solr/{rest:.*}"] {
        let off = || async { Fault::no_search().response() };
        config.service(web::resource(path).default_service(web::to(off)));
    }
    config
        .service(ringwork_node::front::only_get("/", web::get().to(about::resources)))
        .service(ringwork_node::front::only_get("/stats", web::get().to(about::stats)))
        .configure(super::bucket_types::routes);
}

/// A browser runs a stored page as if it came from another site, so it cannot use the viewer's login here.
fn sandboxed(mut response: HttpResponse) -> HttpResponse {
    use actix_web::http::header::{CONTENT_SECURITY_POLICY, HeaderValue};
    let policy = HeaderValue::from_static("sandbox allow-scripts allow-forms allow-popups allow-downloads");
    response.headers_mut().insert(CONTENT_SECURITY_POLICY, policy);
    response
}

async fn answer(riak: web::Data<Riak>, request: HttpRequest, payload: Payload) -> HttpResponse {
    let begun = riak.app.core.clock.moment();
    let failed = match try_answer(riak.clone(), &request, payload).await {
        Ok(response) => return if riak.app.security.is_required() { sandboxed(response) } else { response },
        Err(fault) => fault,
    };
    let within = Parameters::of(request.query_string())
        .and_then(|parameters| parameters.timeout(WITHIN_DEFAULT, TIMEOUT_MAX))
        .unwrap_or(WITHIN_DEFAULT);
    let is_late = riak.app.core.clock.moment() >= begun + within;
    failed.for_request(!request.method().is_safe(), is_late).response()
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
        Target::Object(bucket, key) if get => object::get(&riak, request, &bucket, &key).await,
        Target::Object(bucket, key) if put || post => {
            object::put(&riak, request, payload, &bucket, Some(key)).await
        }
        Target::Object(bucket, key) if delete => object::delete(&riak, request, &bucket, &key).await,
        Target::Object(..) => wrong_method("GET, HEAD, PUT, POST, DELETE"),
        Target::Keys(bucket) | Target::OldBucket(bucket) if post => {
            object::put(&riak, request, payload, &bucket, None).await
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
        Target::Walk(bucket, key, steps) if get => walk::get(&riak, request, (&bucket, &key), &steps).await,
        Target::Walk(..) => wrong_method("GET, HEAD"),
        Target::Missing(what) => Err(Fault::missing(what)),
        Target::Nowhere => Err(Fault::nowhere(request.path())),
    }
}

fn json(text: String) -> HttpResponse {
    HttpResponse::Ok().content_type("application/json").body(text)
}

#[cfg(test)]
pub(crate) mod tests;
