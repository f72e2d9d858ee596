//! The HTTP server in front of a node: connections, admission, reading requests, problems. It translates between HTTP
//! and typed calls, and knows no module; `ringwork-server` adds the routes of operators and of modules.
//!
//! Reading order: `listener` and `connection` (transport), `input` (parsing), `problem` (error responses), `admission`
//! (admission control), `access` and `guest` (logins), `audit` and `unread` (unread request bodies).
//! `session` has the same for a module's own protocol, and `plain` a shorter way for the most frequent requests.

pub mod access;
mod admission;
pub mod arguments;
pub mod audit;
#[doc(hidden)]
pub mod batch;
mod body_limits;
pub mod budget;
pub mod changes;
mod connection;
pub mod event_stream;
pub mod for_modules;
pub mod guest;
pub mod input;
pub mod length;
pub mod listener;
mod metric;
#[doc(hidden)]
pub mod numbers;
pub mod openapi;
mod origins;
#[doc(hidden)]
pub mod overlap;
#[doc(hidden)]
pub mod plain;
pub mod problem;
pub mod request_span;
pub mod session;
pub mod spare;
#[doc(hidden)]
pub mod time_limit;
pub mod traffic;
pub mod typescript;
mod unread;
#[doc(hidden)]
pub mod websocket;

#[doc(hidden)]
#[allow(deprecated)]
pub use admission::Door;
pub use admission::{Http2Routes, InFlightLimit, admit};
pub use budget::AnswerBudget;
pub use connection::handover::{RawStream, take_connection};
pub use connection::read_requests_in_pieces;
#[doc(hidden)]
pub use listener::serve_stream;
pub use metric::Metric;
pub use problem::Problem;

use crate::security::Security;
use actix_web::{HttpRequest, HttpResponse, web};
use ringwork_cluster::cluster::administration::Administration;
use ringwork_runtime::node::{NodeCore, ServiceCensus};
use std::any::{Any, TypeId};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// The state shared by all handlers.
pub struct AppState {
    /// The node.
    pub core: Arc<NodeCore>,
    /// The interface for operator queries and changes.
    pub administration: Arc<dyn Administration>,
    /// The handler state of each module.
    pub modules: ModuleStates,
    /// The state of the node's services.
    pub census: Box<dyn Fn() -> Vec<ServiceCensus> + Send + Sync>,
    /// Requests being handled.
    pub door: Arc<InFlightLimit>,
    /// The memory budget for large responses.
    pub answers: Arc<AnswerBudget>,
    /// Set once every worker thread has started.
    pub ready: AtomicBool,
    /// Turns true when the node stops: streams end.
    pub closing: watch::Receiver<bool>,
    /// The address of the HTTP server.
    pub address: SocketAddr,
    /// The durability of acknowledged writes, in a word.
    pub durability: &'static str,
    /// The maximum size of a request body, unless a module sets its own limit.
    pub body_bytes_max: usize,
    /// The default request timeout.
    pub request_timeout: Duration,
    /// Authentication and authorization.
    pub security: Arc<Security>,
    /// Other sites whose pages may send requests.
    pub allowed_origins: Vec<String>,
    /// Whether operators have an address of their own, so that their routes are not served at the other one.
    pub has_operators_address: bool,
}

impl AppState {
    /// Whether the node serves.
    pub fn is_ready(&self) -> bool {
        self.ready.load(Ordering::Relaxed)
            && !self.core.is_stopping()
            && !self.core.is_outside()
            && !self.core.is_forming()
            && !self.core.metadata.is_awaited()
            && !access::is_locked(self)
            && !self.core.is_disk_hung()
    }

    /// Returns a module's handler state. Fails if the node does not run the module.
    pub fn module<T: Any>(&self) -> Result<&T, Problem> {
        let state = self.modules.states.get(&TypeId::of::<T>()).and_then(|state| state.downcast_ref());
        state.ok_or_else(|| {
            Problem::not_found("no-such-module", "this node does not run the module of this route")
        })
    }
}

/// The handler state of all modules, keyed by type.
#[derive(Default)]
pub struct ModuleStates {
    states: BTreeMap<TypeId, Box<dyn Any + Send + Sync>>,
    /// The values that modules add to `GET /metrics`.
    pub metrics: Vec<Metric>,
    /// The counts and durations of requests, by module.
    pub traffic: traffic::Traffic,
    /// The modules' functions that find the key in a path. Only requests with a key may overlap on a connection.
    pub keys_of_paths: Vec<overlap::KeyOfPath>,
    /// The memory that the node may use, if it has a limit.
    pub memory_bytes_max: Option<u64>,
}

impl ModuleStates {
    /// Adds a module's state.
    pub fn add<T: Any + Send + Sync>(&mut self, state: T) {
        self.states.insert(TypeId::of::<T>(), Box::new(state));
    }
}

/// A resource that can only be read.
pub fn only_get(path: &str, route: actix_web::Route) -> actix_web::Resource {
    web::resource(path).route(route).default_service(web::to(|request: HttpRequest| async move {
        Problem::method(request.method().as_str(), "GET, HEAD").response()
    }))
}

/// A resource that accepts only POST.
pub fn only_post(path: &str, route: actix_web::Route) -> actix_web::Resource {
    web::resource(path).route(route).default_service(web::to(|request: HttpRequest| async move {
        Problem::method(request.method().as_str(), "POST").response()
    }))
}

/// Handles requests that match no route.
pub async fn not_found(request: HttpRequest) -> HttpResponse {
    let is_below = |start: &str| {
        request.path().strip_prefix(start).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    let off =
        request.app_data::<SwitchedOff>().and_then(|off| off.0.iter().find(|(start, _)| is_below(start)));
    match off {
        Some((_, module)) => Problem::switched_off(module).response(),
        None => Problem::no_route(request.method().as_str(), request.path()).response(),
    }
}

#[doc(hidden)]
#[deprecated(note = "use not_found")]
pub async fn nowhere(request: HttpRequest) -> HttpResponse {
    not_found(request).await
}

/// The starts of paths whose modules are switched off, each with its module. Clients of kv would take a 404 for "no
/// such key".
#[doc(hidden)]
#[derive(Clone)]
pub struct SwitchedOff(Vec<(&'static str, &'static str)>);

impl FromIterator<(&'static str, &'static str)> for SwitchedOff {
    fn from_iter<I: IntoIterator<Item = (&'static str, &'static str)>>(paths: I) -> Self {
        Self(paths.into_iter().collect())
    }
}
