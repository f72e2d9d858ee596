//! Key and bucket listings, buffered or streamed. A partial list never looks complete: a listing that cannot finish
//! returns an error, which in a stream is a final object `{"error": …}`. The runtime chooses the vnodes to query.

use super::fault::Fault;
use super::path::Bucket;
use super::query::Parameters;
use super::{Riak, count};
use crate::services::kv::store::{Buckets, Keys};
use actix_web::web::Bytes;
use actix_web::{HttpRequest, HttpResponse, web};
use futures_util::stream::unfold;
use ringwork_core::routing::quorum::Refusal;
use serde_json::{Value, json};
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// Default timeout of a listing; enough for several million keys.
const WITHIN: Duration = Duration::from_secs(600);
/// Maximum timeout of a listing.
const WITHIN_MAX: Duration = Duration::from_secs(3600);
/// Maximum size of a buffered list. Longer lists must be streamed.
const WHOLE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// A stream is ended if its client reads nothing for this long, to make room for other listings.
const STALLED_AFTER: Duration = Duration::from_secs(60);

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

    /// The next names, or `None` at the end. JSON cannot hold raw bytes, so invalid UTF-8 is replaced with U+FFFD.
    async fn next(&mut self) -> Result<Option<Vec<String>>, Fault> {
        let found = match self {
            Self::Keys(keys) => keys.next().await.map_err(|failure| Fault::of_listing(&failure))?,
            Self::Buckets(buckets) => buckets.next().await.map_err(|failure| Fault::of_buckets(&failure))?,
        };
        let shown = |names: Vec<Vec<u8>>| {
            names.iter().map(|name| String::from_utf8_lossy(name).into_owned()).collect::<Vec<_>>()
        };
        Ok(found.map(shown))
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
    riak.name(bucket, b"k")?;
    let parameters = Parameters::of(request.query_string())?;
    let within = parameters.timeout(WITHIN, WITHIN_MAX)?;
    let begin = || {
        let listing = riak.store.keys(&bucket.bucket_type, &bucket.name, within);
        Ok(Source::Keys(Box::new(listing.map_err(|refusal| Fault::refused(&refusal))?)))
    };
    listed(riak, parameters.get("keys"), begin, document).await
}

/// Lists the buckets of a type.
pub(super) async fn buckets(
    riak: &web::Data<Riak>,
    request: &HttpRequest,
    bucket_type: &str,
) -> Result<HttpResponse, Fault> {
    riak.store.type_props(bucket_type)?;
    let parameters = Parameters::of(request.query_string())?;
    let within = parameters.timeout(WITHIN, WITHIN_MAX)?;
    let begin = || Ok(Source::Buckets(Box::new(riak.store.buckets(bucket_type, within))));
    listed(riak, parameters.get("buckets"), begin, None).await
}

async fn listed(
    riak: &web::Data<Riak>,
    how: Option<&str>,
    begin: impl FnOnce() -> Result<Source, Fault>,
    document: Option<Value>,
) -> Result<HttpResponse, Fault> {
    match how {
        Some("stream") => {
            count(&riak.counts.lists);
            Ok(stream(riak, begin()?, document))
        }
        Some("true") => {
            count(&riak.counts.lists);
            whole(riak, begin()?, document).await
        }
        // Riak's response if the request does not ask for a list.
        None | Some("false") => Ok(super::json("{}".to_owned())),
        Some(_) => Err(Fault::bad_request(
            "use keys=true or keys=stream (for buckets, buckets=true or buckets=stream)",
        )),
    }
}

async fn whole(riak: &Riak, mut source: Source, document: Option<Value>) -> Result<HttpResponse, Fault> {
    let mut text = match document.as_ref().and_then(|document| document.get("props")) {
        Some(props) => format!("{{\"props\":{props},\"{}\":[", source.field()),
        None => format!("{{\"{}\":[", source.field()),
    };
    let mut is_first = true;
    // Reserve memory as the list grows. Otherwise, concurrent lists could far exceed the budget for responses.
    let overloaded = || Fault::refused(&Refusal::Overloaded);
    let mut room = riak.app.answers.reserve(0).ok_or_else(overloaded)?;
    while let Some(names) = source.next().await? {
        for name in names {
            if !std::mem::take(&mut is_first) {
                text.push(',');
            }
            text.push_str(&json!(name).to_string());
        }
        if text.len() > WHOLE_BYTES_MAX {
            let field = source.field();
            return Err(Fault::bad_request(format!(
                "the list is too long for one answer; ask with {field}=stream"
            )));
        }
        if !room.grow(text.len()) {
            return Err(overloaded());
        }
    }
    text.push_str("]}");
    drop(room);
    Ok(HttpResponse::Ok().content_type("application/json").body(riak.held(text.into())?))
}

/// A piece of a stream's body.
enum Piece {
    More(Bytes),
    Last(Bytes),
}

/// Streams a listing. Once it has started, errors are reported inside the stream, because clients leave the connection
/// hanging on any status other than 200.
fn stream(riak: &web::Data<Riak>, source: Source, document: Option<Value>) -> HttpResponse {
    let (sender, receiver) = mpsc::channel(1);
    let pump = Pump { source, closing: riak.app.closing.clone(), sender };
    // Use a separate task. Otherwise, a client that does not read would hold the listing and its slot forever.
    actix_web::rt::spawn(pump.run(document));
    let body = unfold(Some(receiver), |receiver| async move {
        let mut receiver = receiver?;
        Some(match receiver.recv().await {
            Some(Piece::More(bytes)) => (Ok::<_, Infallible>(bytes), Some(receiver)),
            Some(Piece::Last(bytes)) => (Ok(bytes), None),
            None => (Ok(error("the client read nothing for a minute")), None),
        })
    });
    HttpResponse::Ok().content_type("application/json").streaming(body)
}

fn error(text: &str) -> Bytes {
    json!({ "error": text }).to_string().into()
}

/// Sends a listing to a client at the rate that the client reads.
struct Pump {
    source: Source,
    closing: watch::Receiver<bool>,
    sender: mpsc::Sender<Piece>,
}

impl Pump {
    async fn send(&self, piece: Piece) -> bool {
        matches!(tokio::time::timeout(STALLED_AFTER, self.sender.send(piece)).await, Ok(Ok(())))
    }

    async fn run(mut self, document: Option<Value>) {
        if let Some(document) = document
            && !self.send(Piece::More(document.to_string().into())).await
        {
            return;
        }
        let (field, mut is_empty) = (self.source.field(), true);
        loop {
            let batch = tokio::select! {
                batch = self.source.next() => batch,
                () = self.sender.closed() => return,
                () = closed(&mut self.closing) => Err(Fault::refused(&Refusal::Stopping)),
            };
            let piece = match batch {
                Ok(Some(names)) if names.is_empty() => None,
                Ok(Some(names)) => {
                    is_empty = false;
                    Some(Piece::More(json!({ field: names }).to_string().into()))
                }
                // Clients expect at least one object, and no empty list after non-empty ones.
                Ok(None) if is_empty => Some(Piece::Last(json!({ field: [] }).to_string().into())),
                Ok(None) => Some(Piece::Last(Bytes::new())),
                Err(Fault { text, .. }) => Some(Piece::Last(error(&text))),
            };
            if let Some(piece) = piece {
                let is_last = matches!(piece, Piece::Last(_));
                if !self.send(piece).await || is_last {
                    return;
                }
            }
        }
    }
}

/// Completes when the node begins to shut down.
async fn closed(closing: &mut watch::Receiver<bool>) {
    while !*closing.borrow_and_update() {
        if closing.changed().await.is_err() {
            return;
        }
    }
}
