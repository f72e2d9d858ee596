//! What the routes of modules can use beside their calls: the user who has logged in, and a stream of changes.

use super::event_stream::{Event, put_off_one_more, respond};
use super::guest::Guest;
use crate::security::Login;
use actix_web::dev::Payload;
use actix_web::{FromRequest, HttpMessage, HttpRequest, HttpResponse};
use futures_util::{StreamExt, stream};
use ringwork_cluster::request::{CallError, FollowingAll};
use ringwork_core::module::item::ItemFields;
use ringwork_core::module::item_module::ItemModule;
use serde::Serialize;
use std::convert::Infallible;
use std::future::{Ready, ready};

/// An argument of a handler: who has sent the request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LoggedIn(Option<String>);

impl LoggedIn {
    /// The name of the user or certificate; `None` in a cluster that is not secured, for a visitor, and on a public
    /// route without a login.
    pub fn name(&self) -> Option<&str> {
        self.0.as_deref()
    }
}

impl FromRequest for LoggedIn {
    type Error = Infallible;
    type Future = Ready<Result<Self, Infallible>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        let extensions = request.extensions();
        let login = extensions.get().filter(|_| !extensions.contains::<Guest>());
        ready(Ok(Self(login.map(|Login(name)| name.to_string()))))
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
        return put_off_one_more(request);
    };

    let changes = stream::unfold(Some((following, show)), async |state| {
        let (mut following, show) = state?;
        Some(match json(following.next().await.map(|(id, item)| show(id, item))) {
            Ok(json) => (Event::default().json(&json), Some((following, show))),
            Err(why) => (Event::default().comment(&why), None),
        })
    });

    // The comment opens the stream, also if there are no items.
    respond(request, stream::iter([Event::default().comment("open")]).chain(changes))
}

fn json(shown: Result<impl Serialize, CallError>) -> Result<Vec<u8>, String> {
    serde_json::to_vec(&shown.map_err(|error| error.to_string())?).map_err(|error| error.to_string())
}
