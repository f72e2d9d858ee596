//! `POST /kv/batch`: many gets, puts and deletes in one request, each with an outcome of its own. Operations on one key
//! run in their order. Riak has no such route.

use super::fault::Fault;
use super::query::Parameters;
use super::{Riak, TIMEOUT_MAX, value};
use crate::permissions::Action;
use crate::portable::{self, Data};
use crate::store::{Deleted, PutRequest, Request, WITHIN_DEFAULT};
use crate::ttl;
use actix_web::web::Payload;
use actix_web::{HttpRequest, HttpResponse, web};
use ringwork_core::routing::quorum::Refusal;
use ringwork_http::front::access::Caller;
use ringwork_http::front::budget::Reserved;
use ringwork_http::front::problem::quoted;
use ringwork_http::front::{Problem, batch, input};
use ringwork_kv::{
    Blob, Conditions, Content, DEFAULT_TYPE, ObjectName, OperationKey, Quorums, Tags, context,
};
use ringwork_platform::time::Moment;
use serde::{Deserialize, Serialize};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

const EXAMPLE: &str = r#"{"operations": [{"op": "put", "bucket": "fruit", "key": "apple", "value": "red"}]}"#;
const PARAMETERS: &str = "n_val, r, w, dw, rw, pr, pw, node_confirms, notfound_ok, basic_quorum, \
    sync_on_write, sloppy_quorum, timeout";
/// The values that one batch returns. A get beyond that is refused.
const VALUE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The gets of one batch that are under way at a time. The size of an object is unknown until it is read.
const GETS_IN_FLIGHT_MAX: usize = 16;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Batch {
    #[serde(deserialize_with = "batch::entries")]
    operations: Vec<Operation>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Verb {
    Get,
    Put,
    Delete,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with op, bucket and key")]
struct Operation {
    op: Verb,
    #[serde(rename = "type")]
    bucket_type: Option<String>,
    bucket: Data,
    key: Data,
    vclock: Option<String>,
    idempotency_key: Option<String>,
    #[serde(default)]
    if_none_match: bool,
    #[serde(default)]
    if_not_modified: bool,
    value: Option<Data>,
    content_type: Option<String>,
    content_encoding: Option<String>,
    #[serde(default)]
    metadata: BTreeMap<String, String>,
    #[serde(default)]
    indexes: Vec<(String, Data)>,
    #[serde(default)]
    links: Vec<(Data, Data, String)>,
    ttl: Option<u64>,
    expires_at: Option<String>,
}

/// The status and the contents of the answer that the operation would get alone.
#[derive(Default, Serialize)]
struct Outcome {
    status: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    /// With status 503: `refused` or `unknown`.
    #[serde(skip_serializing_if = "Option::is_none")]
    outcome: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    vclock: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    values: Vec<portable::Line>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    degraded: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    alone: bool,
}

#[derive(Serialize)]
struct Outcomes {
    /// How many of the results have an error.
    failed: usize,
    results: Vec<Outcome>,
}

/// What the operations of a batch share.
struct Running<'a> {
    riak: &'a Riak,
    caller: Caller,
    quorums: Quorums,
    ends: Moment,
    gets: tokio::sync::Semaphore,
    value_bytes: Cell<usize>,
    room: RefCell<Reserved>,
}

pub(super) async fn answer(riak: web::Data<Riak>, request: HttpRequest, payload: Payload) -> HttpResponse {
    try_answer(&riak, &request, payload)
        .await
        .unwrap_or_else(|fault| fault.for_request(true, false).response())
}

async fn try_answer(riak: &Riak, request: &HttpRequest, payload: Payload) -> Result<HttpResponse, Fault> {
    input::same_origin(request)?;
    if input::idempotency_key(request)?.is_some() {
        return Err(Fault::bad_request(
            "a batch has no idempotency key; give each write an \"idempotency_key\"",
        ));
    }
    let parameters = Parameters::of(request)?;
    let given = input::pairs(request.query_string()).map_err(Fault::bad_request)?;
    if let Some((name, _)) = given.iter().find(|(name, _)| !PARAMETERS.split(", ").any(|known| known == name))
    {
        return Err(Fault::bad_request(format!(
            "a batch has no parameter {:?}; it has {PARAMETERS}",
            quoted(name)
        )));
    }
    let (quorums, within) = (parameters.quorums()?, parameters.timeout(WITHIN_DEFAULT, TIMEOUT_MAX)?);
    let (Batch { operations }, _room) = batch::read(&riak.app, request, payload, EXAMPLE).await?;

    let running = &Running {
        riak,
        caller: Caller::of(&riak.app, request),
        quorums,
        ends: riak.app.core.clock.moment() + within,
        gets: tokio::sync::Semaphore::new(GETS_IN_FLIGHT_MAX),
        value_bytes: Cell::new(0),
        room: RefCell::new(riak.reserve(0)?),
    };
    let calls = operations.into_iter().map(|operation| {
        let name = running.name_of(&operation);
        let key = name.as_ref().ok().map(|name| name.bytes().to_vec());
        (key, async move {
            let writes = operation.op != Verb::Get;
            let ended = match name {
                Ok(name) => running.run(&name, operation).await,
                Err(fault) => Err(fault),
            };
            ended.unwrap_or_else(|fault| failed(fault.for_request(writes, running.left().is_zero())))
        })
    });
    let results = riak.store.calls().batch(calls).await;

    // The writes are done, so the answer must not be refused. Its values were counted as they came.
    let failed = results.iter().filter(|outcome| outcome.error.is_some()).count();
    let json = serde_json::to_vec(&Outcomes { failed, results })
        .map_err(|error| Problem::failed(error.to_string()))?;
    Ok(HttpResponse::Ok().content_type("application/json").body(riak.app.answers.hold_anyway(json)))
}

fn failed(fault: Fault) -> Outcome {
    Outcome {
        status: fault.status.as_u16(),
        outcome: fault.outcome(),
        error: Some(fault.text),
        ..Outcome::default()
    }
}

impl Operation {
    fn has_content(&self) -> bool {
        let texts = [&self.content_type, &self.content_encoding, &self.expires_at];
        let has_lists = !(self.metadata.is_empty() && self.indexes.is_empty() && self.links.is_empty());
        self.value.is_some() || self.ttl.is_some() || texts.iter().any(|text| text.is_some()) || has_lists
    }

    fn into_content(self) -> Result<Content, String> {
        let mut content = Content::of(Blob(self.value.ok_or("a put needs a \"value\"")?.bytes()?.into()));
        if let Some(announced) = self.content_type {
            (content.content_type, content.charset) = value::media_type(&announced);
        }
        if content.content_type.is_empty() {
            return Err("the content_type is empty; leave it out for application/octet-stream".to_owned());
        }

        content.content_encoding = self.content_encoding;
        portable::add_description(&mut content, (self.metadata, self.indexes, self.links))?;

        let seconds = self.ttl.map(|seconds| seconds.to_string());
        ttl::apply(&mut content, seconds.as_deref(), self.expires_at.as_deref()).map(|()| content)
    }
}

impl Running<'_> {
    fn left(&self) -> std::time::Duration {
        self.ends.saturating_sub(self.riak.app.core.clock.moment())
    }

    /// The object of an operation that the caller is permitted.
    fn name_of(&self, operation: &Operation) -> Result<ObjectName, Fault> {
        let bytes = |data: &Data| data.clone().bytes().map_err(Fault::bad_request);
        let (bucket_type, bucket) =
            (operation.bucket_type.as_deref().unwrap_or(DEFAULT_TYPE), bytes(&operation.bucket)?);
        let action = match operation.op {
            Verb::Get => Action::Get,
            Verb::Put => Action::Put,
            Verb::Delete => Action::Delete,
        };
        self.caller.require(|| action.on_bucket(bucket_type, &bucket))?;
        Ok(ObjectName::new(bucket_type, &bucket, &bytes(&operation.key)?)?)
    }

    async fn run(&self, name: &ObjectName, mut operation: Operation) -> Result<Outcome, Fault> {
        let (store, verb) = (&self.riak.store, operation.op);
        let seen = operation.vclock.as_deref().map(|text| context::from_text(text, name)).transpose()?;
        let once = operation.idempotency_key.take().map(input::checked_key).transpose()?;
        let conditions = Conditions {
            if_none_match: operation.if_none_match.then_some(Tags::Any),
            if_not_modified: seen.clone().filter(|_| operation.if_not_modified),
            ..Conditions::default()
        };
        let has_write_options = seen.is_some() || once.is_some() || operation.if_none_match;
        let misplaced = match verb {
            _ if operation.if_not_modified && seen.is_none() => Some("if_not_modified needs a vclock"),
            Verb::Get if operation.has_content() || has_write_options => {
                Some("a get has only type, bucket and key")
            }
            Verb::Delete if operation.has_content() => {
                Some("a delete has no value, and nothing that describes one")
            }
            _ => None,
        };
        misplaced.map_or(Ok(()), |why| Err(Fault::bad_request(why)))?;

        let _turn = if verb == Verb::Get { self.gets.acquire().await.ok() } else { None };
        let (props, within) = (store.bucket_props(name.bucket_type(), &name.bucket())?, self.left());
        if within.is_zero() {
            return Err(Fault::refused(&Refusal::Expired));
        }
        let request = Request { quorums: self.quorums, within, ..Request::new(name, &props) };
        let (once, fault) =
            (once.as_deref().map(OperationKey::of), |failure| Fault::of(failure, props.n_val));

        let alone = match verb {
            Verb::Get => return Box::pin(self.get(name, &request, props.n_val)).await,
            Verb::Put => {
                let content = operation.into_content().map_err(Fault::bad_request)?;
                self.riak.check_value(name, &props, &content)?;
                let put =
                    PutRequest { content, seen: seen.unwrap_or_default(), conditions, return_object: false };
                store.put_with_key(&request, put, once).await.map_err(fault)?.alone
            }
            Verb::Delete => match Box::pin(store.delete_with_key(&request, seen, conditions, once))
                .await
                .map_err(fault)?
            {
                Deleted::Done { alone } => alone,
                Deleted::NotFound => return Ok(Outcome { status: 404, ..Outcome::default() }),
            },
        };
        Ok(Outcome { status: 204, alone, ..Outcome::default() })
    }

    async fn get(&self, name: &ObjectName, request: &Request<'_>, n: usize) -> Result<Outcome, Fault> {
        let too_much = || {
            let why =
                format!("a batch returns at most {VALUE_BYTES_MAX} bytes of values; get this key by itself");
            Fault::from(Problem::too_large(why))
        };
        if self.value_bytes.get() > VALUE_BYTES_MAX {
            return Err(too_much());
        }
        let got = self.riak.store.get(request).await.map_err(|failure| Fault::of(failure, n))?;

        let shown = got.object.sorted_siblings().filter(|sibling| !sibling.content.deleted);
        let contents: Vec<&Content> = shown.map(|sibling| sibling.content).collect();
        let bytes = self.value_bytes.get() + contents.iter().map(|content| content.bytes()).sum::<usize>();
        self.value_bytes.set(bytes);
        if bytes > VALUE_BYTES_MAX {
            return Err(too_much());
        }
        if !self.room.borrow_mut().grow(bytes) {
            return Err(Fault::refused(&Refusal::Overloaded));
        }

        let status = match contents.len() {
            0 => 404,
            1 if got.object.len() == 1 => 200,
            _ => 300,
        };
        Ok(Outcome {
            status,
            vclock: (!got.object.is_empty()).then(|| context::to_text(&got.object.context(), name)),
            values: contents.into_iter().map(|content| portable::line_of(name, content)).collect(),
            degraded: got.degraded,
            ..Outcome::default()
        })
    }
}
