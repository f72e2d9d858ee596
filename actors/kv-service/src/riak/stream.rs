//! Long answers: as a stream at the rate that the client reads, or collected within a limit. A partial answer never
//! looks complete: a stream that cannot finish ends with `{"error": …}`.

use super::Riak;
use super::fault::Fault;
use crate::service::{STALLED_AFTER, WHOLE_BYTES_MAX};
use actix_web::web::Bytes;
use actix_web::{HttpResponse, web};
use futures_util::stream::unfold;
use ringwork_core::routing::quorum::Refusal;
use ringwork_http::front::budget::Reserved;
use serde_json::json;
use std::convert::Infallible;
use tokio::sync::mpsc;

/// The JSON objects of a stream. By default each is a part of a multipart body. JSON has no line breaks here, so it
/// cannot contain the boundary.
pub(super) trait Pieces: 'static {
    const CONTENT_TYPE: &str = "multipart/mixed;boundary=ringwork";
    const END: &str = "\r\n--ringwork--\r\n";

    fn piece(json: String) -> Bytes {
        format!("\r\n--ringwork\r\nContent-Type: application/json\r\n\r\n{json}").into()
    }

    /// The next object, or `None` at the end.
    async fn next(&mut self) -> Result<Option<String>, Fault>;
}

enum Piece {
    More(Bytes),
    Last(Bytes),
}

fn error<P: Pieces>(text: &str) -> Bytes {
    [&*P::piece(json!({ "error": text }).to_string()), P::END.as_bytes()].concat().into()
}

/// Starts a stream. From now on errors are reported inside it, because clients leave the connection hanging on any
/// status other than 200.
pub(super) fn start<P: Pieces>(riak: &web::Data<Riak>, pieces: P) -> HttpResponse {
    // Use a separate task. Otherwise, a client that does not read would hold the listing and its slot forever.
    let (sender, receiver) = mpsc::channel(1);
    actix_web::rt::spawn(pump(riak.clone(), pieces, sender));

    let body = unfold(Some(receiver), |receiver| async move {
        let mut receiver = receiver?;
        Some(match receiver.recv().await {
            Some(Piece::More(bytes)) => (Ok::<_, Infallible>(bytes), Some(receiver)),
            Some(Piece::Last(bytes)) => (Ok(bytes), None),
            None => (Ok(error::<P>("the client read nothing for a minute")), None),
        })
    });
    HttpResponse::Ok().content_type(P::CONTENT_TYPE).streaming(body)
}

async fn pump<P: Pieces>(riak: web::Data<Riak>, mut pieces: P, sender: mpsc::Sender<Piece>) {
    loop {
        let next = tokio::select! {
            next = pieces.next() => next,
            () = sender.closed() => return,
            () = riak.closing() => Err(Fault::refused(&Refusal::Stopping)),
        };
        let piece = match next {
            Ok(Some(json)) => Piece::More(P::piece(json)),
            Ok(None) => Piece::Last(Bytes::from_static(P::END.as_bytes())),
            Err(fault) => Piece::Last(error::<P>(&fault.text)),
        };

        let is_last = matches!(piece, Piece::Last(_));
        if !matches!(tokio::time::timeout(STALLED_AFTER, sender.send(piece)).await, Ok(Ok(()))) || is_last {
            return;
        }
    }
}

/// The elements of a JSON list that is sent in one answer.
pub(super) struct Whole {
    text: String,
    /// It grows with the list. Otherwise, concurrent lists could far exceed the budget for responses.
    room: Reserved,
    /// The parameter that asks for a stream.
    instead: String,
}

impl Whole {
    pub(super) fn new(riak: &Riak, instead: impl Into<String>) -> Result<Self, Fault> {
        Ok(Self { text: String::new(), room: riak.reserve(0)?, instead: instead.into() })
    }

    pub(super) fn extend(&mut self, elements: impl IntoIterator<Item = String>) -> Result<(), Fault> {
        for element in elements {
            self.text.extend((!self.text.is_empty()).then_some(','));
            self.text.push_str(&element);
        }

        if self.text.len() > WHOLE_BYTES_MAX {
            return Err(Fault::bad_request(format!(
                "the list is too long for one answer; ask with {}",
                self.instead
            )));
        }
        if self.room.grow(self.text.len()) { Ok(()) } else { Err(Fault::refused(&Refusal::Overloaded)) }
    }

    /// The elements, without brackets.
    pub(super) fn into_text(self) -> String {
        self.text
    }
}

/// The answer with this JSON, within the budget for responses.
pub(super) fn answer(riak: &Riak, json: String) -> Result<HttpResponse, Fault> {
    Ok(HttpResponse::Ok().content_type("application/json").body(riak.held(json.into())?))
}
