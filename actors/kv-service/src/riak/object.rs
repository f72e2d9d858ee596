//! Handlers that get, put and delete objects. Each parses the request, checks limits, calls the store and builds the
//! response.

use super::accept::Accept;
use super::fault::Fault;
use super::path::Bucket;
use super::query::Parameters;
use super::render::View;
use super::{Riak, TIMEOUT_MAX, value};
use crate::store::{Deleted, PutRequest, Request, WITHIN_DEFAULT};
use crate::{portable, ttl};
use actix_web::http::StatusCode;
use actix_web::http::header::{HeaderName, HeaderValue};
use actix_web::web::{Bytes, Payload};
use actix_web::{HttpRequest, HttpResponse};
use ringwork_http::front::budget::COUNTED_BYTES_MIN;
use ringwork_http::front::input;
use ringwork_http::front::plain::{Answer, HeaderLines, Headers, ResponseParts};
use ringwork_http::front::time_limit::Waited;
use ringwork_kv::{BucketProps, ObjectName, OperationKey, ReadJudgement, Tags};

/// Log filters name the program, not this crate.
const LOG_TARGET: &str = "ringwork::services::kv::riak::object";

/// Fewer complete replicas than asked for could answer: something acknowledged may be missing.
const DEGRADED: &str = "x-ringwork-degraded";
/// Several copies were requested, but all are on one node.
const ALONE: &str = "x-ringwork-alone";
/// The number of siblings after a write, if it exceeds `kv.siblings_warn`. It indicates writes without a context.
const SIBLINGS: &str = "x-ringwork-siblings";

/// What the handlers need of a request, whether it is plain or not.
#[derive(Clone, Copy)]
pub(super) struct Head<'a> {
    pub(super) headers: Headers<'a>,
    pub(super) query: &'a str,
    pub(super) waited: Waited,
}

impl<'a> From<&'a HttpRequest> for Head<'a> {
    fn from(request: &'a HttpRequest) -> Self {
        Self { headers: request.headers().into(), query: request.query_string(), waited: Waited::of(request) }
    }
}

pub(super) enum Body<'a> {
    /// It is within all limits.
    Whole(&'a [u8]),
    Unread(&'a HttpRequest, Payload),
}

/// The parsed parts that all object requests have in common.
pub(super) struct ObjectRequest {
    pub(super) name: ObjectName,
    pub(super) props: BucketProps,
    pub(super) parameters: Parameters,
}

impl ObjectRequest {
    pub(super) fn of<'a>(
        riak: &Riak,
        request: impl Into<Head<'a>>,
        bucket: &Bucket,
        key: &[u8],
    ) -> Result<Self, Fault> {
        let name = bucket.object(key)?;
        let parameters = Parameters::of(request)?;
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

    /// The same for the update of a counter or another data type.
    pub(super) fn update_request(&self, request: &HttpRequest) -> Result<Request<'_>, Fault> {
        let has_header =
            [ttl::EXPIRES_AT, ttl::METADATA_HEADER].iter().any(|name| request.headers().contains_key(*name));
        if has_header || self.parameters.get("ttl").is_some() {
            return Err(Fault::bad_request(
                "counters and other data types cannot expire, so they take no ttl",
            ));
        }
        self.request()
    }

    pub(super) fn n(&self) -> usize {
        self.props.n_val
    }
}

pub(super) async fn get(
    riak: &Riak,
    request: Head<'_>,
    bucket: &Bucket,
    key: &[u8],
) -> Result<Answer, Fault> {
    let asked = ObjectRequest::of(riak, request, bucket, key)?;
    let mut conditions = value::conditions(request.headers, &asked.name, riak.now_ms())?;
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
        ReadJudgement::Show => view.show(&Accept::of(request.headers), asked.parameters.get("vtag")),
        ReadJudgement::NotModified => Ok(view.not_modified()),
        ReadJudgement::Failed(failure) => Err(Fault::precondition(failure)),
    };
    let answer = shown.and_then(|shown| send(riak, shown));
    let mut answer = answer.unwrap_or_else(|fault| Answer::Response(fault.response()));
    if got.degraded {
        answer.add(DEGRADED, "true");
    }
    Ok(answer)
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
    request: Head<'_>,
    body: Body<'_>,
    bucket: &Bucket,
    key: Option<Vec<u8>>,
) -> Result<Answer, Fault> {
    let is_new = key.is_none();
    let once = client_key(request)?;
    let key = key.unwrap_or_else(|| riak.store.new_key(once.as_deref()));
    let asked = ObjectRequest::of(riak, request, bucket, &key)?;
    let wanted = asked.request()?;

    if asked.parameters.is("asis")? {
        return Err(Fault::bad_request("asis is not supported: a put always makes a new version"));
    }
    let return_object = asked.parameters.is("returnbody")?;
    let accept = Accept::of(request.headers);
    let headers = request.headers;

    // An import sends the metadata that headers cannot carry before the value.
    let described = value::description_bytes(headers)?;
    let (mut body, _room) = match body {
        Body::Whole(body) => (Bytes::copy_from_slice(body), None),
        Body::Unread(request, payload) => {
            let (body, room) = riak.body(request, payload, riak.object_bytes_max + described).await?;
            (body, Some(room))
        }
    };
    let description = body.split_to(described.min(body.len()));
    let mut content = value::content(headers, body)?;
    if described > 0 {
        portable::describe(&mut content, &description).map_err(Fault::bad_request)?;
    }
    ttl::apply(&mut content, asked.parameters.get("ttl"), value::optional(headers, ttl::EXPIRES_AT)?)
        .map_err(Fault::bad_request)?;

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
            shown.headers.add(SIBLINGS, &siblings.to_string());
        }
        if is_new {
            shown.status = StatusCode::CREATED;
            shown.headers.add("location", &bucket.object_path(&key));
        }
        if done.alone {
            shown.headers.add(ALONE, "true");
        }
        send(riak, shown)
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

    // As in Riak, a success has a type even without a body.
    let sent = headers.get_all("content-type").next().and_then(|sent| str::from_utf8(sent).ok());
    let mut headers = HeaderLines::default();
    headers.add("content-type", sent.unwrap_or("text/plain"));
    answer(ResponseParts { status: StatusCode::NO_CONTENT, headers, body: Bytes::new() })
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
pub(super) fn client_key<'a>(request: impl Into<Head<'a>>) -> Result<Option<String>, Fault> {
    input::idempotency_key_in(request.into().headers).map_err(|problem| Fault::bad_request(problem.detail()))
}

fn send(riak: &Riak, mut shown: ResponseParts) -> Result<Answer, Fault> {
    shown.headers.add("vary", "Accept");
    if shown.body.len() < COUNTED_BYTES_MIN {
        return Ok(Answer::Parts(shown));
    }
    Ok(Answer::Response(shown.with_body(riak.held(shown.body.clone())?)))
}
