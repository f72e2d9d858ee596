//! Admits guests: visitors, and those who use a public route without a login. They have no grants.

use super::admission::Permit;
use super::connection::Exchange;
use super::traffic::outcome_with;
use super::{AppState, Problem, access, event_stream};
use crate::security::attempts::network;
use crate::security::{Denied, Login, Recognized, Security};
use crate::visitors::quota::{Place, Quota};
use crate::visitors::routes::Audience;
use crate::visitors::{LoginError, Verified, Visitor, Visitors};
use actix_web::dev::Payload;
use actix_web::http::StatusCode;
use actix_web::http::header::AUTHORIZATION;
use actix_web::{FromRequest, HttpMessage, HttpRequest};
use ringwork_core::routing::quorum::Refusal;
use ringwork_platform::time::Moment;
use std::future::{Ready, ready};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// Handlers check permissions against this name, which no account can have.
const WITHOUT_GRANTS: &str = "a visitor";
/// The wall clock can jump.
const RECHECK_EVERY: Duration = Duration::from_secs(300);

/// Where a guest comes from.
#[derive(Clone, Copy)]
pub struct Peer {
    address: Option<IpAddr>,
    is_private: bool,
    is_encrypted: bool,
}

impl Peer {
    /// That of a request.
    pub fn of(state: &AppState, request: &HttpRequest) -> Self {
        let exchange = Exchange::of(request);
        let is_encrypted = exchange.as_ref().is_some_and(|it| it.client().is_encrypted.get());
        let is_private = is_encrypted || exchange.is_some_and(|it| it.client().is_local);
        Self { address: state.security.client_address(request), is_private, is_encrypted }
    }

    /// Whether its connection has TLS.
    pub fn is_encrypted(self) -> bool {
        self.is_encrypted
    }

    fn check(self, security: &Security) -> Result<(), Problem> {
        if self.is_private || !security.is_required() {
            Ok(())
        } else {
            Err(Problem::denied(&Denied::NotEncrypted))
        }
    }
}

/// An admitted guest.
#[derive(Clone)]
pub struct Guest {
    /// `None` without a login.
    pub login: Option<Verified>,
    /// That of the visitor, or else of the address.
    pub quota: Arc<Quota>,
    peer: Peer,
}

impl Guest {
    /// `None` for users, and in an open cluster for requests without a visitor's token.
    pub fn of(request: &HttpRequest) -> Option<Self> {
        request.extensions().get().cloned()
    }

    /// Checks the token, if there is one.
    pub async fn log_in(state: &AppState, peer: Peer, token: Option<&str>) -> Result<Self, Problem> {
        let security = &state.security;
        let visitors = security.visitors().ok_or_else(Problem::closed_to_visitors)?;
        peer.check(security)?;
        if access::is_locked(state) {
            return Err(Problem::unconfirmed());
        }

        let Some(token) = token else {
            return Ok(Self {
                login: None,
                quota: visitors.quotas.of_address(peer.address.map(network))?,
                peer,
            });
        };
        let login = visitors.log_in(token, security.is_required()).await.map_err(|error| {
            visitors.logins_failed.increment();
            match error {
                LoginError::Wrong(why) => Problem::wrong_token(&why),
                LoginError::Unchecked => Problem::token_unchecked(),
            }
        })?;
        Ok(Self { quota: visitors.quotas.of_visitor(login.visitor.id())?, login: Some(login), peer })
    }

    /// Who has logged in.
    pub fn visitor(&self) -> Option<&Visitor> {
        self.login.as_ref().map(|login| &login.visitor)
    }

    /// Counts a call that has come over a socket like a request, until the result is dropped.
    pub fn begin_call(&self, state: &AppState) -> Result<OpenCall, Problem> {
        let _place = self.quota.open_request()?;
        let Some(_permit) = state.door.enter() else {
            state.core.telemetry.requests_overloaded.increment();
            return Err(Problem::refused(&Refusal::Overloaded));
        };
        Ok(OpenCall { _place, _permit, begun: state.core.clock.moment() })
    }

    /// What the guest gets in place of an answer with this status. The text of a panic can quote the data of others,
    /// so only developers see it.
    pub fn mask(&self, status: StatusCode) -> Option<Problem> {
        let is_developer = self.login.as_ref().is_some_and(|login| login.key.is_none());
        (status == StatusCode::INTERNAL_SERVER_ERROR && !is_developer)
            .then(|| Problem::failed("the request has failed; a node's log says why"))
    }

    /// Completes when the guest would no longer be admitted.
    pub async fn until_denied(self, security: Arc<Security>) -> Problem {
        let mut changes = security.changes.subscribe();
        loop {
            let left = match self.login.as_ref().zip(security.visitors()) {
                Some((login, visitors)) => visitors.time_left(login, security.is_required()),
                None => Ok(RECHECK_EVERY),
            };
            let left = match self.peer.check(&security).and(left.map_err(Problem::wrong_token)) {
                Ok(left) => left,
                Err(problem) => return problem,
            };
            let _ = tokio::time::timeout(left.min(RECHECK_EVERY), changes.changed()).await;
        }
    }
}

/// See [`Guest::begin_call`].
pub struct OpenCall {
    _place: Place,
    _permit: Permit,
    begun: Moment,
}

impl OpenCall {
    /// Counts it in the metrics. `verb` is the HTTP method that would do the same.
    pub fn end(self, state: &AppState, module: &str, verb: &str, status: StatusCode) {
        let took = state.core.clock.moment().saturating_sub(self.begun);
        state.modules.traffic.note_other(module, verb, outcome_with(status, || false), took);
    }
}

impl FromRequest for Visitor {
    type Error = Problem;
    type Future = Ready<Result<Self, Problem>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        ready(request.extensions().get().and_then(Guest::visitor).cloned().ok_or_else(Problem::token_needed))
    }
}

/// Returns false if the request has to log in as a user. Otherwise its extensions say who has sent it.
pub(super) async fn admit(
    state: &AppState,
    visitors: &Visitors,
    request: &HttpRequest,
    exchange: Option<&Exchange>,
) -> Result<bool, Problem> {
    let (audience, peer) = (visitors.routes.audience(request), Peer::of(state, request));
    let header = request.headers().get(AUTHORIZATION);
    let mut token = header.and_then(|header| visitors.token_in(header.as_bytes()));
    let mut is_user = header.is_some() || access::certificate(request, exchange).is_some();

    // At an author's route the header may be the application's own, as that of a webhook. It is no failed login.
    if header.is_some() && visitors.routes.is_of_author(request) {
        let is_public = audience == Some(Audience::Anybody);
        token = token.filter(|token| !is_public || visitors.is_meant_for_us(token));
        if token.is_none() {
            state.security.follow(&state.core.metadata);
            let found = state.security.recognize(&access::access_request(state, request, exchange));
            is_user = found == Recognized::User || found == Recognized::Password && !is_public;
        }
    }

    match audience {
        Some(Audience::Unchecked) => return peer.check(&state.security).map(|()| true),
        _ if token.is_some() => {}
        None => return Ok(false),
        _ if !state.security.is_required() => return Ok(false),
        Some(Audience::Visitors) if is_user => return Ok(false),
        Some(Audience::Visitors) => return peer.check(&state.security).and(Err(Problem::token_needed())),
        // A user without the permission may do what anybody may.
        Some(Audience::Anybody) if is_user => match access::log_in(state, request, exchange).await {
            Err(problem) if problem.status() == StatusCode::FORBIDDEN => {}
            other => return other.map(|()| false),
        },
        Some(Audience::Anybody) => {}
    }

    let guest = Guest::log_in(state, peer, token).await?;
    guest.quota.request()?;
    audience.ok_or_else(Problem::closed_to_visitors)?;
    let is_stream = event_stream::is_asked_for(request);
    let place: Place = if is_stream { guest.quota.open_socket() } else { guest.quota.open_request() }?;

    let mut extensions = request.extensions_mut();
    extensions.insert(Login(WITHOUT_GRANTS.into()));
    extensions.insert(Arc::new(place));
    extensions.insert(guest);
    Ok(true)
}
