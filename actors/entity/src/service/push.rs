//! `GET /NAME/{key}/events`, as server-sent events or as a WebSocket. The next events are fetched only when the client
//! has taken the last ones, so a slow client uses no more memory than a fast one.

use crate::call::client::Key;
use crate::call::following::{Event, Follower};
use crate::error::EntityError;
use actix_http::ws::{self, CloseCode, Codec, Frame, Message};
use actix_web::body::BodyStream;
use actix_web::http::header::UPGRADE;
use actix_web::web::{Bytes, BytesMut, Data, Payload};
use actix_web::{HttpRequest, HttpResponse};
use futures_util::{Stream, StreamExt, TryFutureExt, stream};
use ringwork_http::front::guest::Guest;
use ringwork_http::front::input::{self, Query};
use ringwork_http::front::{AppState, Problem, event_stream};
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::codec::{Decoder, Encoder};

/// It also shows that a client has gone.
const PING_EVERY: Duration = Duration::from_secs(5);
/// How soon a browser connects again.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Clients only send pings and the end.
const RECEIVED_BYTES_MAX: usize = 4096;

enum Pushed {
    /// With the id after which the events follow, so that a client can resume before it has got any.
    Start(u64),
    Event(Event),
    /// The events up to this id are skipped.
    Behind(u64),
    End(String),
}

fn pushed(follower: Follower) -> impl Stream<Item = Pushed> {
    let start = stream::iter([Pushed::Start(follower.last_id())]);
    start.chain(stream::unfold(Some(follower), async |follower| {
        let mut follower = follower?;
        Some(match follower.next().await {
            Ok(event) => (Pushed::Event(event), Some(follower)),
            Err(EntityError::Behind { newest }) => (Pushed::Behind(newest), Some(follower)),
            Err(EntityError::Failed(_)) => (Pushed::End("a read has failed; see the log".to_owned()), None),
            // Another node may reach the majority.
            Err(error) => (Pushed::End(error.to_string()), None),
        })
    }))
}

fn server_sent(pushed: Pushed) -> event_stream::Event {
    let block = event_stream::Event::default();
    match pushed {
        Pushed::Start(id) => block.retry(RETRY_DELAY).kind("start").id(id).json(id.to_string().as_bytes()),
        Pushed::Event(Event { id, json }) => block.id(id).json(json.as_bytes()),
        Pushed::Behind(id) => block.kind("behind").id(id).json(id.to_string().as_bytes()),
        Pushed::End(why) => block.comment(&why),
    }
}

fn close(code: CloseCode, why: &str) -> Message {
    Message::Close(Some((code, &why[..why.floor_char_boundary(120)]).into()))
}

fn socket_message(pushed: Pushed) -> Message {
    Message::Text(match pushed {
        Pushed::Start(id) => format!(r#"{{"event":"start","id":{id}}}"#).into(),
        Pushed::Event(Event { id, json }) => {
            format!(r#"{{"event":"message","id":{id},"data":{json}}}"#).into()
        }
        Pushed::Behind(id) => format!(r#"{{"event":"behind","id":{id}}}"#).into(),
        Pushed::End(why) => return close(CloseCode::Again, &why),
    })
}

/// The answer to the client's next frame that needs one.
async fn answer(payload: &mut Payload, received: &mut BytesMut) -> Message {
    loop {
        match Codec::new().max_size(RECEIVED_BYTES_MAX).decode(received) {
            Ok(Some(Frame::Ping(bytes))) => return Message::Pong(bytes),
            Ok(Some(Frame::Pong(_))) => {}
            Ok(Some(Frame::Close(reason))) => return Message::Close(reason),
            Ok(None) if received.len() < RECEIVED_BYTES_MAX => match payload.next().await {
                Some(Ok(bytes)) => received.extend_from_slice(&bytes),
                _ => return Message::Close(None),
            },
            _ => return close(CloseCode::Unsupported, "this socket only sends events; use POST for calls"),
        }
    }
}

fn frames(
    pushed: impl Stream<Item = Pushed>,
    payload: Payload,
    closing: watch::Receiver<bool>,
) -> impl Stream<Item = Result<Bytes, ws::ProtocolError>> {
    stream::unfold(Some((Box::pin(pushed), payload, BytesMut::new(), closing)), async |state| {
        let (mut pushed, mut payload, mut received, mut closing) = state?;
        let message = tokio::select! {
            biased;
            answer = answer(&mut payload, &mut received) => answer,
            _ = closing.wait_for(|is_closing| *is_closing) => close(CloseCode::Again, "the node stops"),
            next = pushed.next() => socket_message(next?),
            () = tokio::time::sleep(PING_EVERY) => Message::Ping(Bytes::new()),
        };

        let goes_on = !matches!(message, Message::Close(_));
        let mut frame = BytesMut::new();
        let encoded = Codec::new().encode(message, &mut frame).map(|()| frame.freeze());
        Some((encoded, goes_on.then_some((pushed, payload, received, closing))))
    })
}

pub(crate) async fn follow(
    key: Key,
    state: Data<AppState>,
    request: HttpRequest,
    payload: Payload,
) -> Result<HttpResponse, Problem> {
    let after = Query::parse_only(&request, &["after"])?.number("after", 0, u64::MAX)?;
    let resumed =
        input::header(&request, "last-event-id")?.filter(|id| !id.is_empty()).map(str::parse).transpose();
    let resumed = resumed
        .map_err(|_| Problem::bad_request("bad-header", "Last-Event-ID is not the number of an event"))?;
    let guest = Guest::of(&request);
    let follower = Follower::begin(key, resumed.or(after), guest.as_ref());
    let follower = follower.map_err(|error| Problem::from(error).of_a_read());

    if request.headers().contains_key(UPGRADE) {
        // Browsers let any page open a socket.
        input::same_origin(&request)?;
        let mut response = ws::handshake(request.head())
            .map_err(|error| Problem::bad_request("bad-header", error.to_string()))?;
        let frames = frames(pushed(follower.await?), payload, state.closing.clone());
        return Ok(HttpResponse::from(response.body(BodyStream::new(frames))).map_into_boxed_body());
    }

    match follower.await {
        Ok(follower) => Ok(event_stream::respond(&request, pushed(follower).map(server_sent))),
        // A browser would not try again after such a status.
        Err(problem) if matches!(problem.status().as_u16(), 503 | 504) => Ok(event_stream::put_off(&problem)),
        Err(problem) => Err(problem),
    }
}
