//! `GET /NAME/{key}/events`, as server-sent events or as a WebSocket. The next events are fetched only when the client
//! has taken the last ones, so a slow client uses no more memory than a fast one.

use crate::call::api::client::Key;
use crate::call::api::following::{Event, Follower};
use crate::error::EntityError;
use actix_http::ws::{CloseCode, CloseReason, OpCode};
use actix_web::http::header::UPGRADE;
use actix_web::web::Data;
use actix_web::{HttpRequest, HttpResponse};
use futures_util::{Stream, StreamExt, TryFutureExt, stream};
use ringwork_http::front::guest::Guest;
use ringwork_http::front::input::{self, Query};
use ringwork_http::front::websocket::{self, Incoming, Transport};
use ringwork_http::front::{AppState, Problem, access, event_stream};
use std::future::poll_fn;
use std::pin::pin;
use std::time::Duration;

/// It also shows that a client has gone.
const PING_EVERY: Duration = Duration::from_secs(5);
/// How soon a browser connects again.
const RETRY_DELAY: Duration = Duration::from_millis(500);

enum Pushed {
    /// With the id after which the events follow, so that a client can resume before it has got any.
    Start(u64),
    Event(Event),
    /// The events up to this id are skipped.
    Behind(u64),
    End(CloseCode, String),
}

fn pushed(follower: Follower) -> impl Stream<Item = Pushed> {
    let start = stream::iter([Pushed::Start(follower.last_id())]);
    start.chain(stream::unfold(Some(follower), async |follower| {
        let mut follower = follower?;
        Some(match follower.next().await {
            Ok(event) => (Pushed::Event(event), Some(follower)),
            Err(EntityError::Behind { newest }) => (Pushed::Behind(newest), Some(follower)),
            Err(error @ EntityError::Denied) => (Pushed::End(CloseCode::Policy, error.to_string()), None),
            Err(EntityError::Failed(_)) => {
                (Pushed::End(CloseCode::Again, "a read has failed; see the log".to_owned()), None)
            }
            // Another node may reach the majority.
            Err(error) => (Pushed::End(CloseCode::Again, error.to_string()), None),
        })
    }))
}

fn server_sent(pushed: Pushed) -> event_stream::Event {
    let block = event_stream::Event::default();
    match pushed {
        Pushed::Start(id) => block.retry(RETRY_DELAY).kind("start").id(id).json(id.to_string().as_bytes()),
        Pushed::Event(Event { id, json }) => block.id(id).json(json.as_bytes()),
        Pushed::Behind(id) => block.kind("behind").id(id).json(id.to_string().as_bytes()),
        Pushed::End(_, why) => block.comment(&why),
    }
}

fn reason(code: CloseCode, why: &str) -> CloseReason {
    (code, &why[..why.floor_char_boundary(120)]).into()
}

/// Returns why the socket has to close.
async fn send_events(transport: &mut Transport, follower: Follower) -> CloseReason {
    let output = transport.output.clone();
    let mut pushed = pin!(pushed(follower));

    loop {
        let next = async {
            output.until_drained().await;
            pushed.next().await
        };
        // Events come first, so that all of a page go out in one write.
        tokio::select! {
            biased;
            Some(pushed) = next => match socket_message(pushed) {
                Ok(text) => output.frame(OpCode::Text, text.as_bytes()),
                Err(reason) => return reason,
            },
            incoming = poll_fn(|context| transport.poll_next(context, true)) => match incoming {
                Ok(Incoming::Ping(bytes)) => output.frame(OpCode::Pong, &bytes),
                Ok(Incoming::Pong(_)) => {}
                Ok(Incoming::Close) => return CloseCode::Normal.into(),
                _ => return reason(CloseCode::Unsupported, "this socket only sends events; use POST for calls"),
            },
            () = tokio::time::sleep(PING_EVERY) => if !output.is_busy() {
                output.frame(OpCode::Ping, &[]);
            },
        }
    }
}

/// The error is why the events end.
fn socket_message(pushed: Pushed) -> Result<String, CloseReason> {
    match pushed {
        Pushed::Start(id) => Ok(format!(r#"{{"event":"start","id":{id}}}"#)),
        Pushed::Event(Event { id, json }) => Ok(format!(r#"{{"event":"message","id":{id},"data":{json}}}"#)),
        Pushed::Behind(id) => Ok(format!(r#"{{"event":"behind","id":{id}}}"#)),
        Pushed::End(code, why) => Err(reason(code, &why)),
    }
}

async fn open_socket(state: &Data<AppState>, request: &HttpRequest, follower: Follower) -> Problem {
    let denied = access::until_revoked(state, request);
    let mut closing = state.closing.clone();

    let serve = async move |mut transport: Transport| {
        let reason = tokio::select! {
            biased;
            () = denied => reason(CloseCode::Policy, "the login no longer allows this"),
            _ = closing.wait_for(|is_closing| *is_closing) => reason(CloseCode::Again, "the node stops"),
            reason = send_events(&mut transport, follower) => reason,
        };
        transport.close(reason).await;
    };
    // Clients only send pings and the end, so their messages need no room for a body.
    websocket::upgrade(request, 0, state.core.spawner.clone(), |transport| Box::pin(serve(transport))).await
}

pub(crate) async fn follow(
    key: Key,
    state: Data<AppState>,
    request: HttpRequest,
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
        websocket::verify_handshake(&request)?;
        return Err(Box::pin(open_socket(&state, &request, follower.await?)).await);
    }

    match follower.await {
        Ok(follower) => Ok(event_stream::respond(&request, pushed(follower).map(server_sent))),
        // A browser would not try again after such a status.
        Err(problem) if matches!(problem.status().as_u16(), 503 | 504) => Ok(event_stream::put_off(&problem)),
        Err(problem) => Err(problem),
    }
}
