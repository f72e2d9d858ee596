//! Handlers that show, change and reset the properties of buckets and types. The kv module validates the changes.

use super::fault::Fault;
use super::path::Bucket;
use super::query::Parameters;
use super::{DOCUMENT_BYTES_MAX, Riak, json, list};
use crate::store::AskedProps;
use actix_web::web::Payload;
use actix_web::{HttpRequest, HttpResponse};
use ringwork_http::front::access::Caller;
use ringwork_kv::props::change::read_document;

fn document(riak: &Riak, bucket: &Bucket) -> Result<serde_json::Value, Fault> {
    let props = riak.store.bucket_props(&bucket.bucket_type, &bucket.name)?;
    Ok(riak.store.with_ttl(props.bucket_document(&bucket.name), &bucket.bucket_type, Some(&bucket.name)))
}

pub(super) fn props(riak: &Riak, bucket: &Bucket) -> Result<HttpResponse, Fault> {
    Ok(json(document(riak, bucket)?.to_string()))
}

async fn asked(riak: &Riak, request: &HttpRequest, payload: Payload) -> Result<AskedProps, Fault> {
    let (body, _room) = riak.json(request, payload, DOCUMENT_BYTES_MAX).await?;
    read_document(&body).map_err(|error| Fault::bad_request(error.to_string()))
}

pub(super) async fn set_props(
    riak: &Riak,
    request: &HttpRequest,
    payload: Payload,
    bucket: &Bucket,
) -> Result<HttpResponse, Fault> {
    let asked = asked(riak, request, payload).await?;
    riak.check_index_access(
        &Caller::of(&riak.app, request),
        &bucket.bucket_type,
        Some(&bucket.name),
        &asked,
    )?;
    riak.store.set_bucket_props(&bucket.bucket_type, &bucket.name, asked).await?;
    Ok(HttpResponse::NoContent().finish())
}

pub(super) async fn reset_props(riak: &Riak, bucket: &Bucket) -> Result<HttpResponse, Fault> {
    riak.store.reset_bucket_props(&bucket.bucket_type, &bucket.name).await?;
    Ok(HttpResponse::NoContent().finish())
}

pub(super) fn type_props(riak: &Riak, bucket_type: &str) -> Result<HttpResponse, Fault> {
    let props = riak.store.type_props(bucket_type)?;
    let claimant = riak.app.administration.cluster_status().claimant;
    let claimant = claimant.map_or_else(String::new, |claimant| claimant.to_string());
    Ok(json(riak.store.with_ttl(props.type_document(true, &claimant), bucket_type, None).to_string()))
}

pub(super) async fn set_type_props(
    riak: &Riak,
    request: &HttpRequest,
    payload: Payload,
    bucket_type: &str,
) -> Result<HttpResponse, Fault> {
    let asked = asked(riak, request, payload).await?;
    riak.check_index_access(&Caller::of(&riak.app, request), bucket_type, None, &asked)?;
    riak.store.update_type(bucket_type, asked).await?;
    Ok(HttpResponse::NoContent().finish())
}

/// `/riak/B` of the old scheme: properties, keys, or both.
pub(super) async fn old(
    riak: &actix_web::web::Data<Riak>,
    request: &HttpRequest,
    bucket: &Bucket,
) -> Result<HttpResponse, Fault> {
    let parameters = Parameters::of(request)?;
    let document = match parameters.get("props") {
        Some("false") => None,
        _ => Some(document(riak, bucket)?),
    };
    match (parameters.get("keys"), document) {
        (Some("true" | "stream"), document) => list::keys(riak, request, bucket, document).await,
        (_, document) => Ok(json(document.unwrap_or_else(|| serde_json::json!({})).to_string())),
    }
}
