//! What the routes of modules can use beside their calls: the user who has logged in, and a stream of changes.

use super::event_stream::put_off;
use super::{AppState, Problem};
use crate::security::Login;
use actix_web::dev::Payload;
use actix_web::{FromRequest, HttpMessage, HttpRequest, HttpResponse, web};
use ringwork_core::module::item::ItemFields;
use ringwork_core::module::item_module::ItemModule;
use ringwork_core::routing::quorum::Refusal;
use ringwork_runtime::request::{CallError, FollowingAll};
use serde::Serialize;
use std::convert::Infallible;
use std::future::{Ready, ready};
use std::time::Duration;

/// The idle time after which a comment is sent, to keep proxies from timing out and to detect dead peers.
const KEEP_ALIVE: Duration = Duration::from_secs(15);

/// An argument of a handler: who has sent the request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LoggedIn(Option<String>);

impl LoggedIn {
    /// The name of the user or certificate; `None` in a cluster that is not secured.
    pub fn name(&self) -> Option<&str> {
        self.0.as_deref()
    }
}

impl FromRequest for LoggedIn {
    type Error = Infallible;
    type Future = Ready<Result<Self, Infallible>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        ready(Ok(Self(request.extensions().get().map(|Login(name)| name.to_string()))))
    }
}

/// Answers with server-sent events: `show` makes the JSON of one from each item, and then from each change. The stream
/// ends when the node stops or a read fails. Browsers then connect again, and get all items anew.
pub fn events<M: ItemModule, T: Serialize>(
    request: &HttpRequest,
    following: Option<FollowingAll<M>>,
    show: impl Fn(<M::Item as ItemFields>::Id, Option<M::Item>) -> T + 'static,
) -> HttpResponse {
    let Some(following) = following else {
        return put_off(&Problem::refused(&Refusal::Overloaded).of_a_read());
    };
    let closing = request.app_data::<web::Data<AppState>>().map(|state| state.closing.clone());

    let changes = futures_util::stream::unfold(Some((following, show, closing)), async |state| {
        let (mut following, show, mut closing) = state?;
        let closed = async {
            match &mut closing {
                Some(closing) => drop(closing.wait_for(|is_closing| *is_closing).await),
                None => std::future::pending().await,
            }
        };
        let next = tokio::select! {
            biased;
            () = closed => return None,
            next = tokio::time::timeout(KEEP_ALIVE, following.next()) => next,
        };

        // JSON has no line breaks, and neither has the debug form of a text.
        let event = match next.map(|next| data(next.map(|(id, item)| show(id, item)))) {
            Ok(Ok(event)) => event,
            Ok(Err(why)) => return Some((format!(": {why:?}\n\n"), None)),
            Err(_) => ": still here\n\n".to_owned(),
        };
        Some((event, Some((following, show, closing))))
    });

    // The first comment sends the head of the response, also if there are no items.
    let events = futures_util::StreamExt::chain(futures_util::stream::iter([":\n\n".to_owned()]), changes);
    HttpResponse::Ok()
        .content_type("text/event-stream")
        .insert_header(("cache-control", "no-store"))
        .streaming(futures_util::StreamExt::map(events, |event| Ok::<_, Infallible>(web::Bytes::from(event))))
}

fn data(shown: Result<impl Serialize, CallError>) -> Result<String, String> {
    let json = serde_json::to_string(&shown.map_err(|error| error.to_string())?);
    json.map(|json| format!("data: {json}\n\n")).map_err(|error| error.to_string())
}
