//! Handlers that read and increment Riak 1.4 counters. [`ringwork_kv::counter`] implements the counters and ensures
//! that concurrent increments are not lost.

use super::Riak;
use super::fault::Fault;
use super::object::{ObjectRequest, client_key, marked, marked_alone};
use super::path::Bucket;
use crate::store::KvFailure;
use actix_web::web::Payload;
use actix_web::{HttpRequest, HttpResponse};
use ringwork_http::front::input;
use ringwork_kv::counter::CountRefusal;
use ringwork_kv::{Conflicts, Counter, OperationKey};

/// Maximum size of a body, which holds a number as text.
const NUMBER_BYTES_MAX: usize = 64;

fn text(number: i128) -> HttpResponse {
    HttpResponse::Ok().content_type("text/plain").body(number.to_string())
}

fn no_counter() -> Fault {
    Fault::conflict("the object has a value that is not a counter")
}

pub(super) async fn get(
    riak: &Riak,
    request: &HttpRequest,
    bucket: &Bucket,
    key: &[u8],
) -> Result<HttpResponse, Fault> {
    let asked = ObjectRequest::of(riak, request, bucket, key)?;
    let got = riak.store().get(&asked.request()?).await.map_err(|failure| Fault::of(failure, asked.n()))?;
    let answer = match Counter::of(&got.object) {
        Ok(Some(counter)) => Ok(text(counter.value())),
        Ok(None) => Err(Fault::not_found()),
        Err(CountRefusal::NoCounter | CountRefusal::TooMuch) => Err(no_counter()),
    };
    Ok(marked(answer, got.degraded))
}

pub(super) async fn add(
    riak: &Riak,
    request: &HttpRequest,
    payload: Payload,
    bucket: &Bucket,
    key: &[u8],
) -> Result<HttpResponse, Fault> {
    let asked = ObjectRequest::of(riak, request, bucket, key)?;
    // The store checks this too, but this answer comes before any about the body.
    if asked.props.conflicts() != Conflicts::Siblings {
        return Err(KvFailure::NeedsSiblings.into());
    }

    let return_value = asked.parameters.is("returnvalue")?;
    let (body, _) = riak.body(request, payload, NUMBER_BYTES_MAX).await?;
    input::uncompressed(request, &body)?;
    let amount: Option<i64> = std::str::from_utf8(&body).ok().and_then(|text| text.trim().parse().ok());
    let amount = amount
        .ok_or_else(|| Fault::bad_request("the body must be a 64-bit whole number, such as 5 or -1"))?;
    let (wanted, begun) = (asked.update_request(request)?, riak.store().now());
    let once = client_key(request)?.as_deref().map(OperationKey::of);
    let done = riak
        .store()
        .count_with_key(&wanted, amount, once)
        .await
        .map_err(|failure| Fault::of(failure, asked.n()))?;

    let Some(own) = done.stored.object.filter(|_| return_value) else {
        return Ok(marked_alone(HttpResponse::NoContent().finish(), done.alone));
    };
    let (object, degraded) = riak.store().with_earlier_writes(&wanted, own, begun).await;
    let answer = match Counter::of(&object) {
        Ok(Some(counter)) => text(counter.value()),
        _ => HttpResponse::NoContent().finish(),
    };
    Ok(marked_alone(marked(Ok(answer), degraded), done.alone))
}
