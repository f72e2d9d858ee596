//! A client's connection in a module's own protocol. It gets what HTTP requests get: encryption, logins, admission,
//! metrics and the audit log. The module reads and writes the bytes.

pub use super::traffic::Outcome;

use super::access::{self, Caller};
use super::admission::{Permit, Sending};
use super::connection::{Client, ClientStream};
use super::{AppState, Problem};
use crate::security::AccessRequest;
use actix_web::http::Method;
use actix_web::web;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::LocalBoxFuture;
use ringwork_cluster::context::metadata::catch_up;
use ringwork_core::routing::quorum::Refusal;
use ringwork_platform::time::Moment;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

/// A route that needs a login and no permission.
const ANY_LOGIN_PATH: &str = "/openapi.json";

/// Serves one connection until it ends.
pub type Serve = Arc<dyn Fn(Session) -> LocalBoxFuture<'static, ()> + Send + Sync>;

/// One client's connection to a module's port.
pub struct Session {
    state: web::Data<AppState>,
    stream: ClientStream,
    client: Rc<Client>,
    from: Option<IpAddr>,
    /// The login, as in the header `Authorization`. It is checked for each request, because users can change.
    authorization: Option<Vec<u8>>,
}

/// A request that counts as in flight. A node that stops waits for it.
pub struct Admitted {
    caller: Caller,
    places: (Permit, Sending),
}

impl Admitted {
    /// Who has sent it.
    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Makes room for another request. A node that stops still waits until the result is dropped.
    pub fn answered(self) -> impl Sized + use<> {
        self.places.1
    }
}

impl Session {
    pub(super) fn new(state: web::Data<AppState>, stream: TcpStream) -> Self {
        let (client, from) = (Client::of(&stream, false), stream.peer_addr().ok().map(|peer| peer.ip()));
        Self {
            stream: ClientStream::new(stream, None, client.clone()),
            state,
            client,
            from,
            authorization: None,
        }
    }

    /// The socket.
    pub fn stream(&mut self) -> &mut (impl AsyncRead + AsyncWrite + Unpin + use<>) {
        &mut self.stream
    }

    /// Whether the connection is encrypted.
    pub fn is_encrypted(&self) -> bool {
        self.client.is_encrypted.get()
    }

    /// Whether the client has to log in before it can ask anything.
    pub fn needs_login(&self) -> bool {
        self.is_checked() && self.authorization.is_none() && self.client.certificate.get().is_none()
    }

    fn is_checked(&self) -> bool {
        access::is_locked(&self.state) || self.state.security.is_required()
    }

    /// Accepts a TLS handshake as the client's next bytes. Returns false if the node has no certificate.
    pub fn expect_tls(&mut self) -> bool {
        let own = self.state.security.certificates().filter(|own| own.current().is_some()).cloned();
        own.map(|own| self.stream.detect_again(own)).is_some()
    }

    /// Checks a login, and keeps it for later requests. Without a password, the client's certificate counts.
    pub async fn log_in(&mut self, name: &[u8], password: &[u8]) -> Result<(), Problem> {
        let encoded = STANDARD.encode([name, b":", password].concat());
        self.authorization = (!password.is_empty()).then(|| format!("Basic {encoded}").into_bytes());

        let checked = self.caller().await;
        self.authorization.take_if(|_| checked.is_err());
        checked.map(drop)
    }

    /// Checks the login by what this node knows now.
    pub async fn caller(&self) -> Result<Caller, Problem> {
        let state = &self.state;
        let mut caller = Caller { security: state.security.clone(), login: None, from: self.from };
        if !self.is_checked() {
            return Ok(caller);
        }

        let header = self.authorization.as_deref();
        caller.login = header
            .and_then(|header| access::by_token(state, &self.client, header, &Method::GET, ANY_LOGIN_PATH));
        if caller.login.is_some() {
            return Ok(caller);
        }

        // The certificate may have been revoked while this node was down or slow.
        let certificate = self.client.certificate.get().filter(|_| self.authorization.is_none());
        if certificate.is_some() && !state.core.metadata.is_confirmed() {
            catch_up(&state.core).await;
        }

        let request = AccessRequest {
            method: Method::GET,
            path: ANY_LOGIN_PATH.to_owned(),
            authorization: self.authorization.clone(),
            from: self.from,
            is_private: self.is_encrypted() || self.client.is_local,
            certificate: certificate.map(|shown| shown.details.clone()),
        };
        caller.login = Some(Box::pin(access::authenticate(state, &request, certificate)).await?);
        Ok(caller)
    }

    /// Admits a request, or refuses it.
    pub async fn admit(&self) -> Result<Admitted, Problem> {
        let (caller, state) = (self.caller().await?, &self.state);
        let refusal = match state.door.enter() {
            _ if state.core.is_stopping() => Problem::refused(&Refusal::Stopping),
            _ if !state.ready.load(Ordering::Relaxed) => Problem::starting(),
            _ if let Some(refusal) = access::without_data(state) => refusal,
            None => Problem::refused(&Refusal::Overloaded),
            Some(permit) => return Ok(Admitted { caller, places: (permit, Sending::of(&state.door)) }),
        };
        state.core.telemetry.requests_overloaded.increment();
        Err(refusal)
    }

    /// Counts a request in the metrics. `verb` is the HTTP method that would do the same.
    pub fn note(&self, module: &str, verb: &str, outcome: Outcome, begun: Moment) {
        let took = self.state.core.clock.moment().saturating_sub(begun);
        self.state.modules.traffic.note_other(module, verb, outcome, took);
    }
}
