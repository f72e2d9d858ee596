//! Handlers that get, put and delete objects. Each parses the request, checks limits, calls the store and builds the
//! response.

use super::accept::Accept;
use super::fault::Fault;
use super::path::Bucket;
use super::query::Parameters;
use super::render::{ResponseParts, View};
use super::{Riak, TIMEOUT_MAX, value};
use crate::portable;
use crate::store::{Deleted, PutRequest, Request, WITHIN_DEFAULT};
use actix_web::http::StatusCode;
use actix_web::http::header::{HeaderName, HeaderValue, LOCATION, VARY};
use actix_web::web::Payload;
use actix_web::{HttpRequest, HttpResponse};
use ringwork_http::front::input;
use ringwork_kv::{BucketProps, ObjectName, OperationKey, ReadJudgement, Tags};
use std::str::FromStr;

/// Log filters name the program, not this crate.
const LOG_TARGET: &str = "ringwork::services::kv::riak::object";

/// Fewer complete replicas than asked for could answer: something acknowledged may be missing.
const DEGRADED: &str = "x-ringwork-degraded";
/// Several copies were requested, but all are on one node.
const ALONE: &str = "x-ringwork-alone";
/// The number of siblings after a write, if it exceeds `kv.siblings_warn`. It indicates writes without a context.
const SIBLINGS: &str = "x-ringwork-siblings";

/// The parsed parts that all object requests have in common.
pub(super) struct ObjectRequest {
    pub(super) name: ObjectName,
    pub(super) props: BucketProps,
    pub(super) parameters: Parameters,
}

impl ObjectRequest {
    pub(super) fn of(riak: &Riak, request: &HttpRequest, bucket: &Bucket, key: &[u8]) -> Result<Self, Fault> {
        let name = bucket.object(key)?;
        let parameters = Parameters::of(request.query_string())?;
        let props = riak.store.bucket_props(&bucket.bucket_type, &bucket.name)?;
        Ok(Self { name, props, parameters })
    }

    pub(super) fn request(&self) -> Result<Request<'_>, Fault> {
        let within = match self.parameters.get("timeout") {
            Some("0") if self.props.datatype.is_some() => TIMEOUT_MAX,
            _ => self.parameters.timeout(WITHIN_DEFAULT, TIMEOUT_MAX)?,
        };
        Ok(Request { quorums: self.parameters.quorums()?, within, ..Request::new(&self.name, &self.props) })
    }

    pub(super) fn n(&self) -> usize {
        self.props.n_val
    }
}

pub(super) async fn get(
    riak: &Riak,
    request: &HttpRequest,
    bucket: &Bucket,
    key: &[u8],
) -> Result<HttpResponse, Fault> {
    let asked = ObjectRequest::of(riak, request, bucket, key)?;
    let mut conditions = value::conditions(request.headers(), &asked.name, riak.now_ms())?;
    let got = riak.store.get(&asked.request()?).await.map_err(|failure| Fault::of(failure, asked.n()))?;

    // If one sibling is asked for, its tag stands for the object.
    let chosen = asked.parameters.get("vtag").filter(|tag| got.object.siblings().any(|of| of.vtag() == *tag));
    for tags in [&mut conditions.if_match, &mut conditions.if_none_match] {
        if let Some(Tags::OneOf(tags)) = tags
            && tags.iter().any(|tag| Some(tag.as_str()) == chosen)
        {
            tags.extend(got.object.etag());
        }
    }

    let view = View { object: &got.object, name: &asked.name, bucket };
    let judged = if got.object.is_dead() { ReadJudgement::Show } else { conditions.judge_read(&got.object) };
    let shown = match judged {
        ReadJudgement::Show => view.show(&Accept::of(request.headers()), asked.parameters.get("vtag")),
        ReadJudgement::NotModified => Ok(view.not_modified()),
        ReadJudgement::Failed(failure) => Err(Fault::precondition(failure)),
    };
    Ok(marked(shown.and_then(|shown| send(riak, shown)), got.degraded))
}

/// Adds the degraded header to the response or error of a read, if the read was degraded.
pub(super) fn marked(answer: Result<HttpResponse, Fault>, degraded: bool) -> HttpResponse {
    let mut response = answer.unwrap_or_else(Fault::response);
    if degraded {
        response.headers_mut().insert(HeaderName::from_static(DEGRADED), HeaderValue::from_static("true"));
    }
    response
}

/// Adds a header to the response of a successful write, if all copies are on one node.
pub(super) fn marked_alone(mut response: HttpResponse, alone: bool) -> HttpResponse {
    if alone {
        response.headers_mut().insert(HeaderName::from_static(ALONE), HeaderValue::from_static("true"));
    }
    response
}

/// Writes an object. Generates a key if none is given.
pub(super) async fn put(
    riak: &Riak,
    request: &HttpRequest,
    payload: Payload,
    bucket: &Bucket,
    key: Option<Vec<u8>>,
) -> Result<HttpResponse, Fault> {
    let is_new = key.is_none();
    let once = client_key(request)?;
    let key = key.unwrap_or_else(|| riak.store.new_key(once.as_deref()));
    let asked = ObjectRequest::of(riak, request, bucket, &key)?;
    let wanted = asked.request()?;

    if asked.parameters.is("asis")? {
        return Err(Fault::bad_request("asis is not supported: a put always makes a new version"));
    }
    let return_object = asked.parameters.is("returnbody")?;
    let accept = Accept::of(request.headers());
    let headers = request.headers();

    // An import sends the metadata that headers cannot carry before the value.
    let described = value::description_bytes(headers)?;
    let (mut body, _room) = riak.body(request, payload, riak.object_bytes_max + described).await?;
    let description = body.split_to(described.min(body.len()));
    let mut content = value::content(headers, body)?;
    if described > 0 {
        portable::describe(&mut content, &description).map_err(Fault::bad_request)?;
    }

    // Checked before the write, so that a refusal means that nothing is stored.
    riak.check_value(&asked.name, &asked.props, &content)?;
    if return_object && !accept.admits(&content.content_type) {
        return Err(Fault::not_acceptable(&content.content_type));
    }

    // A generated key has no causal context.
    let seen = if is_new { None } else { value::seen(headers, &asked.name)? };
    let conditions = value::conditions(headers, &asked.name, riak.now_ms())?;
    let put = PutRequest { content, seen: seen.unwrap_or_default(), conditions, return_object };
    let once = once.as_deref().map(OperationKey::of);
    let done =
        riak.store.put_with_key(&wanted, put, once).await.map_err(|failure| Fault::of(failure, asked.n()))?;

    let many = Some(done.stored.siblings).filter(|_| done.stored.many_siblings);
    let answer = |mut shown: ResponseParts| {
        if let Some(siblings) = many {
            shown.headers.push((SIBLINGS.to_owned(), siblings.to_string()));
        }
        if is_new {
            shown.status = StatusCode::CREATED;
            shown.headers.push((LOCATION.as_str().to_owned(), bucket.object_path(&key)));
        }
        send(riak, shown).map(|response| marked_alone(response, done.alone))
    };

    if let Some(object) = done.stored.object.filter(|_| return_object) {
        let shown = View { object: &object, name: &asked.name, bucket }.show(&accept, None);
        let shown = shown.map(|mut shown| {
            if shown.status == StatusCode::OK && shown.body.is_empty() {
                shown.status = StatusCode::NO_CONTENT;
            }
            shown
        });
        match shown.and_then(&answer) {
            Ok(response) => return Ok(response),
            // The write succeeded, so a failure to render the object must not look like a refusal.
            Err(_) => tracing::debug!(target: LOG_TARGET, "what was written cannot be shown in the answer"),
        }
    }

    answer(ResponseParts {
        status: StatusCode::NO_CONTENT,
        headers: Vec::new(),
        body: actix_web::web::Bytes::new(),
    })
}

pub(super) async fn delete(
    riak: &Riak,
    request: &HttpRequest,
    bucket: &Bucket,
    key: &[u8],
) -> Result<HttpResponse, Fault> {
    let asked = ObjectRequest::of(riak, request, bucket, key)?;
    let seen = value::seen(request.headers(), &asked.name)?;
    let conditions = value::conditions(request.headers(), &asked.name, riak.now_ms())?;
    let once = client_key(request)?.as_deref().map(OperationKey::of);
    match riak.store.delete_with_key(&asked.request()?, seen, conditions, once).await {
        Ok(Deleted::Done { alone }) => Ok(marked_alone(HttpResponse::NoContent().finish(), alone)),
        Ok(Deleted::NotFound) => Err(Fault::not_found()),
        Err(failure) => Err(Fault::of(failure, asked.n())),
    }
}

/// The client's idempotency key.
pub(super) fn client_key(request: &HttpRequest) -> Result<Option<String>, Fault> {
    input::idempotency_key(request).map_err(|problem| Fault::bad_request(problem.detail()))
}

fn send(riak: &Riak, shown: ResponseParts) -> Result<HttpResponse, Fault> {
    let mut response = HttpResponse::build(shown.status);
    response.insert_header((VARY, "Accept"));
    for (name, value) in &shown.headers {
        match (HeaderName::from_str(name), HeaderValue::from_bytes(value.as_bytes())) {
            (Ok(name), Ok(value)) => _ = response.insert_header((name, value)),
            // Metadata that was not written over HTTP can have names that are invalid in a header.
            _ => tracing::debug!(target: LOG_TARGET, name, "a header cannot be shown"),
        }
    }
    if shown.body.is_empty() && shown.status != StatusCode::OK {
        return Ok(response.finish());
    }
    Ok(response.body(riak.held(shown.body)?))
}
