//! Handlers that read and update data types: `/types/T/buckets/B/datatypes/K`.

use super::fault::Fault;
use super::object::{ObjectRequest, client_key, marked, marked_alone};
use super::path::{Bucket, decode_leniently};
use super::{Riak, stream};
use crate::portable::PERCENT_ENCODED;
use crate::store::{Fetched, KvFailure, UpdateRequest};
use actix_web::http::StatusCode;
use actix_web::http::header::{HeaderValue, LOCATION};
use actix_web::web::Payload;
use actix_web::{HttpRequest, HttpResponse};
use ringwork_kv::datatype::Update;
use ringwork_kv::limits::UPDATE_BYTES_MAX;
use ringwork_kv::{Datatype, OperationKey, context};
use serde_json::{Value, json};

/// The data type of the bucket, and whether an answer includes the context.
fn options(asked: &ObjectRequest) -> Result<(Datatype, bool), Fault> {
    let datatype = asked.props.datatype.ok_or(KvFailure::NoDatatype)?;
    Ok((datatype, asked.parameters.boolean("include_context")?.unwrap_or(true) && datatype.has_context()))
}

fn show(riak: &Riak, asked: &ObjectRequest, fetched: &Fetched) -> Result<HttpResponse, Fault> {
    let (datatype, has_context) = options(asked)?;
    let Some(value) = &fetched.value else {
        return Ok(HttpResponse::NotFound().json(json!({ "type": datatype.word(), "error": "notfound" })));
    };

    let mut shown = json!({ "type": datatype.word() });
    shown["value"] = value.to_json();
    if has_context && !fetched.context.is_empty() {
        shown["context"] = json!(context::to_text(&fetched.context, &asked.name));
    }
    stream::answer(riak, shown.to_string())
}

pub(super) async fn get(
    riak: &Riak,
    request: &HttpRequest,
    bucket: &Bucket,
    key: &[u8],
) -> Result<HttpResponse, Fault> {
    let asked = ObjectRequest::of(riak, request, bucket, key)?;
    let fetched = match asked.parameters.get("member") {
        Some(member) => Box::pin(riak.store.fetch_member(&asked.request()?, member.as_bytes())).await,
        None => riak.store.fetch(&asked.request()?).await,
    };
    let fetched = fetched.map_err(|failure| Fault::of(failure, asked.n()))?;
    Ok(marked(show(riak, &asked, &fetched), fetched.degraded))
}

/// Whether the parser has dropped a name, because it came again. Each name in the text has one colon after it.
fn has_repeated_name(text: &[u8], parsed: &Value) -> bool {
    fn names(value: &Value) -> usize {
        match value {
            Value::Object(all) => all.len() + all.values().map(names).sum::<usize>(),
            Value::Array(all) => all.iter().map(names).sum(),
            _ => 0,
        }
    }

    let (mut bytes, mut is_quoted, mut colons) = (text.iter(), false, 0);
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => is_quoted = !is_quoted,
            b':' if !is_quoted => colons += 1,
            _ => {}
        }
    }
    colons > names(parsed)
}

/// Generates a key if none is given.
pub(super) async fn update(
    riak: &Riak,
    request: &HttpRequest,
    payload: Payload,
    bucket: &Bucket,
    key: Option<Vec<u8>>,
) -> Result<HttpResponse, Fault> {
    let (is_new, once) = (key.is_none(), client_key(request)?);
    let key = key.unwrap_or_else(|| riak.store.new_key(once.as_deref()));
    let asked = ObjectRequest::of(riak, request, bucket, &key)?;
    let (datatype, _) = options(&asked)?;

    let (body, _room) = riak.json(request, payload, UPDATE_BYTES_MAX).await?;
    let json = serde_json::from_slice(&body);
    let json = json.map_err(|error| Fault::bad_request(format!("the update is not JSON: {error}")))?;
    if has_repeated_name(&body, &json) {
        return Err(Fault::bad_request(
            "an object in the update has a name twice; use add_all or remove_all",
        ));
    }
    let (mut update, seen) = Update::from_json(datatype, json)?;
    if request.headers().get(PERCENT_ENCODED).is_some_and(|is| is == "true") {
        update.decode(|text| decode_leniently(&String::from_utf8_lossy(text)));
    }
    let mut update = UpdateRequest::of(update);
    let seen = seen.map(|text| context::from_text(&text, &asked.name)).transpose();
    update.seen = seen.map_err(|wrong| Fault::bad_request(wrong.to_string()))?;
    update.return_value = asked.parameters.is("returnbody")? || asked.parameters.is("return_body")?;
    update.key = once.as_deref().map(OperationKey::of);

    // The update has succeeded, so a failure to show the value must not look like a refusal.
    let done = riak
        .store
        .update(&asked.update_request(request)?, update)
        .await
        .map_err(|failure| Fault::of(failure, asked.n()))?;
    let degraded = done.fetched.as_ref().is_some_and(|fetched| fetched.degraded);
    let shown =
        done.fetched.filter(|fetched| fetched.value.is_some()).and_then(|of| show(riak, &asked, &of).ok());
    let mut response = shown.unwrap_or_else(|| HttpResponse::NoContent().finish());
    if let Some(Ok(place)) = is_new.then(|| HeaderValue::from_str(&bucket.object_path(&key))) {
        *response.status_mut() = StatusCode::CREATED;
        response.headers_mut().insert(LOCATION, place);
    }
    Ok(marked_alone(marked(Ok(response), degraded), done.alone))
}
