//! Key and bucket listings, buffered or streamed. A partial list never looks complete: a listing that cannot finish
//! returns an error, which in a stream is a final object `{"error": …}`. The runtime chooses the vnodes to query.

use super::Riak;
use super::fault::Fault;
use super::path::Bucket;
use super::query::Parameters;
use super::stream::{self, Pieces, Whole};
use crate::portable::{MARKS_END, PERCENT_ENCODED};
use crate::service::{LIST_WITHIN, LIST_WITHIN_MAX};
use crate::store::{Buckets, Keys};
use actix_web::http::header::{HeaderName, HeaderValue};
use actix_web::web::Bytes;
use actix_web::{HttpRequest, HttpResponse, web};
use ringwork_http::percent;
use serde_json::{Value, json};

/// A running listing.
enum Source {
    Keys(Box<Keys>),
    Buckets(Box<Buckets>),
}

impl Source {
    fn field(&self) -> &'static str {
        match self {
            Self::Keys(_) => "keys",
            Self::Buckets(_) => "buckets",
        }
    }

    /// The next names, or `None` at the end. JSON cannot hold raw bytes, so invalid UTF-8 is replaced with U+FFFD,
    /// unless the client wants the names percent-encoded.
    async fn next(&mut self, encodes: bool) -> Result<Option<Vec<String>>, Fault> {
        let found = match self {
            Self::Keys(keys) => keys.next().await.map_err(|failure| Fault::of_listing(&failure))?,
            Self::Buckets(buckets) => buckets.next().await.map_err(|failure| Fault::of_buckets(&failure))?,
        };
        let shown = |name: &Vec<u8>| {
            if encodes { percent::encode(name) } else { String::from_utf8_lossy(name).into_owned() }
        };
        Ok(found.map(|names| names.iter().map(shown).collect()))
    }
}

/// Lists the keys of a bucket, preceded by the properties in `document` if given.
pub(super) async fn keys(
    riak: &web::Data<Riak>,
    request: &HttpRequest,
    bucket: &Bucket,
    document: Option<Value>,
) -> Result<HttpResponse, Fault> {
    // Reject an inactive type or an invalid name.
    riak.store.bucket_props(&bucket.bucket_type, &bucket.name)?;
    bucket.object(b"k")?;
    let parameters = Parameters::of(request)?;
    let within = parameters.timeout(LIST_WITHIN, LIST_WITHIN_MAX)?;
    let begin = || {
        let listing = riak.store.keys(&bucket.bucket_type, &bucket.name, within);
        Ok(Source::Keys(Box::new(listing.map_err(|refusal| Fault::refused(&refusal))?)))
    };
    listed(riak, request, parameters.get("keys"), begin, document).await
}

/// Lists the buckets of a type.
pub(super) async fn buckets(
    riak: &web::Data<Riak>,
    request: &HttpRequest,
    bucket_type: &str,
) -> Result<HttpResponse, Fault> {
    riak.store.type_props(bucket_type)?;
    let parameters = Parameters::of(request)?;
    let within = parameters.timeout(LIST_WITHIN, LIST_WITHIN_MAX)?;
    let begin = || Ok(Source::Buckets(Box::new(riak.store.buckets(bucket_type, within))));
    listed(riak, request, parameters.get("buckets"), begin, None).await
}

async fn listed(
    riak: &web::Data<Riak>,
    request: &HttpRequest,
    how: Option<&str>,
    begin: impl FnOnce() -> Result<Source, Fault>,
    document: Option<Value>,
) -> Result<HttpResponse, Fault> {
    let encodes = request.headers().get(PERCENT_ENCODED).is_some_and(|value| value == "true");
    match how {
        Some("stream") => {
            let marks_end = request.headers().get(MARKS_END).is_some_and(|value| value == "true");
            let list =
                Streamed { source: begin()?, document, encodes, marks_end, is_empty: true, has_ended: false };

            let mut response = stream::start(riak, list);
            if marks_end {
                response
                    .headers_mut()
                    .insert(HeaderName::from_static(MARKS_END), HeaderValue::from_static("true"));
            }
            Ok(response)
        }
        Some("true") => whole(riak, begin()?, document, encodes).await,
        // Riak's response if the request does not ask for a list.
        None | Some("false") => Ok(super::json("{}".to_owned())),
        Some(_) => Err(Fault::bad_request(
            "use keys=true or keys=stream (for buckets, buckets=true or buckets=stream)",
        )),
    }
}

async fn whole(
    riak: &Riak,
    mut source: Source,
    document: Option<Value>,
    encodes: bool,
) -> Result<HttpResponse, Fault> {
    let field = source.field();
    let mut list = Whole::new(riak, format!("{field}=stream"))?;
    while let Some(names) = source.next(encodes).await? {
        list.extend(names.into_iter().map(|name| json!(name).to_string()))?;
    }

    let props = document.as_ref().and_then(|document| document.get("props"));
    let props = props.map(|props| format!("\"props\":{props},")).unwrap_or_default();
    stream::answer(riak, format!("{{{props}\"{field}\":[{}]}}", list.into_text()))
}

/// A list as JSON objects, one after the other.
struct Streamed {
    source: Source,
    /// The properties, which come first.
    document: Option<Value>,
    encodes: bool,
    marks_end: bool,
    is_empty: bool,
    has_ended: bool,
}

impl Pieces for Streamed {
    const CONTENT_TYPE: &str = "application/json";
    const END: &str = "";

    fn piece(json: String) -> Bytes {
        json.into()
    }

    async fn next(&mut self) -> Result<Option<String>, Fault> {
        if let Some(document) = self.document.take() {
            return Ok(Some(document.to_string()));
        }
        if self.has_ended {
            return Ok(None);
        }

        loop {
            // Clients expect at least one object, and no empty list after non-empty ones.
            let names = match self.source.next(self.encodes).await? {
                Some(names) if names.is_empty() => continue,
                Some(names) => names,
                None if self.is_empty => Vec::new(),
                None => {
                    self.has_ended = true;
                    return Ok(self.marks_end.then(|| json!({ "done": true }).to_string()));
                }
            };
            self.is_empty = false;
            return Ok(Some(json!({ self.source.field(): names }).to_string()));
        }
    }
}
