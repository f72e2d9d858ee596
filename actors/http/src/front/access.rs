//! Applies the node's security to requests: which routes need a login, which certificates count, what a node refuses
//! while it may not know the cluster's security settings, and when an open stream loses its access.

use super::connection::{Client, Exchange};
use super::guest::{self, Guest};
use super::plain::PlainRequest;
use super::{AppState, Problem, time_limit};
use crate::security::permission::Needed;
use crate::security::{AccessRequest, Decision, Denied, Login, Recognized, Security};
use crate::visitors::quota::Place;
use actix_web::http::Method;
use actix_web::http::header::AUTHORIZATION;
use actix_web::{HttpMessage, HttpRequest, web};
use ringwork_cluster::context::metadata::catch_up;
use ringwork_cluster::context::refusal::refusal_outside;
use ringwork_core::cluster::membership::Status;
use ringwork_net::certificates::Role;
use ringwork_net::revocation::Shown;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

/// The routes that need no login, for health checks and load balancers. They have no parameters, and come before those
/// of modules, so a path that equals one of them is served by it.
/// The files of the dashboard have no data, and show the form for the login.
const PUBLIC_ROUTES: [&str; 8] = [
    "/ping",
    "/health/live",
    "/health/ready",
    "/health/safe",
    "/admin/ui",
    "/admin/ui/",
    "/admin/ui/dashboard.js",
    "/admin/ui/dashboard.css",
];
/// How often the certificate of an open stream is checked.
const CERTIFICATE_CHECKED_EVERY: Duration = Duration::from_secs(1);
/// How long a change waits for a member to confirm this node's metadata.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(1);

/// The path as the router sees it, which ignores differences in percent-encoding.
fn routed(request: &HttpRequest) -> &str {
    request.match_info().as_str()
}

pub(super) fn is_public(request: &HttpRequest) -> bool {
    PUBLIC_ROUTES.contains(&routed(request))
}

pub(super) fn is_for_operators(request: &HttpRequest) -> bool {
    let is_theirs = |route: &str| route == "/metrics" || route.starts_with("/admin/");
    // The first test only saves most requests the search for their route.
    is_theirs(routed(request))
        && request.resource_map().match_pattern(routed(request)).is_none_or(|route| is_theirs(&route))
}

/// Whether the node accepts nothing but certificates, because the cluster may have been secured, or users removed,
/// without its knowledge.
pub fn is_locked(state: &AppState) -> bool {
    let (metadata, security) = (&state.core.metadata, &state.security);
    let has_certificate = || security.certificates().is_some_and(|own| own.current().is_some());
    if metadata.is_confirmed() {
        // A change takes effect once it is stored. The one that waits for the disk may be the removal of a user.
        return metadata.is_being_stored() && security.is_required() && state.core.is_disk_hung();
    }
    metadata.is_lost() || has_certificate() && (metadata.is_in_doubt() || !security.is_required())
}

/// The refusal for requests to modules while the node lacks the metadata of its cluster, or the cluster its data. Their
/// answer could be that an index does not exist, or they could write with the wrong properties.
pub(super) fn without_data(state: &AppState) -> Option<Problem> {
    if state.core.metadata.restore().is_closed() {
        return Some(Problem::restoring());
    }
    if state.core.metadata.is_confirmed() {
        return None;
    }
    let outside = state.core.is_outside().then(|| Problem::refused(&refusal_outside()));
    outside.or_else(|| state.core.metadata.is_awaited().then(Problem::starting))
}

/// Whether a certificate has lost its rights: it is revoked, or of a node that is no member.
fn is_withdrawn(state: &AppState, shown: &Shown) -> bool {
    let (holder, view) = (&shown.details.holder, state.core.ring.load());
    let is_member = || {
        let mut admitted = view.state().members().filter(|(_, member)| member.status() != Status::Joining);
        holder.name == state.core.name || admitted.any(|(node, _)| *view.name(node) == holder.name)
    };
    state.security.certificates().is_some_and(|own| own.is_revoked(shown))
        || holder.role == Role::Node && !is_member()
}

/// The certificate by which a request logs in. An explicit login takes precedence.
pub(super) fn certificate<'a>(request: &HttpRequest, exchange: Option<&'a Exchange>) -> Option<&'a Shown> {
    exchange?.client().certificate.get().filter(|_| !request.headers().contains_key(AUTHORIZATION))
}

/// Collects the inputs of the security checks.
pub(super) fn access_request(
    state: &AppState,
    request: &HttpRequest,
    exchange: Option<&Exchange>,
) -> AccessRequest {
    AccessRequest {
        method: request.method().clone(),
        path: request.uri().path().to_owned(),
        authorization: request.headers().get(AUTHORIZATION).map(|login| login.as_bytes().to_vec()),
        from: state.security.client_address(request),
        is_private: exchange.is_some_and(|exchange| exchange.client().is_private()),
        certificate: certificate(request, exchange).map(|shown| shown.details.clone()),
    }
}

/// Whether the routes of modules serve requests without a login.
pub(super) fn is_open(state: &AppState) -> bool {
    // In this order: the settings are in force before the metadata counts as confirmed.
    let metadata = &state.core.metadata;
    metadata.is_confirmed() && !state.security.is_required() && !metadata.restore().is_closed()
}

/// Whether [`check`] has anything to do.
pub(super) fn is_checked(state: &AppState, request: &HttpRequest) -> bool {
    !is_open(state)
        || state.has_operators_address
        || state.security.visitors().is_some() && request.headers().contains_key(AUTHORIZATION)
}

/// Authenticates and authorizes a request. If it has logged in, its extensions then have the [`Login`].
pub(super) async fn check(
    state: &AppState,
    request: &HttpRequest,
    exchange: Option<&Exchange>,
) -> Result<(), Problem> {
    let is_elsewhere = exchange.is_none_or(|exchange| !exchange.client().is_at_operators_address);
    if state.has_operators_address && is_elsewhere && is_for_operators(request) {
        return Err(Problem::at_operators_address());
    }
    if is_public(request) {
        return Ok(());
    }
    // It arrives a moment after a join, and may say that a login is required.
    if state.core.metadata.is_awaited() && !is_for_operators(request) {
        Box::pin(wait_confirmed(state, request)).await;
    }
    if let Some(visitors) = state.security.visitors()
        && Box::pin(guest::admit(state, visitors, request, exchange)).await?
    {
        return without_data(state).map_or(Ok(()), Err);
    }

    let (security, metadata) = (&state.security, &state.core.metadata);
    let permission = || security.needed(request.method(), request.path()).permission;
    let is_change = !request.method().is_safe();
    let changes_security = is_change && is_for_operators(request) && permission() == "admin.users";
    let is_checked = is_locked(state) || security.is_required();
    if is_checked {
        log_in(state, request, exchange).await?;
    }

    // The certificate or the user may have been revoked while this node was down or slow. A change of users would
    // spread to the cluster and outlast that, so the node asks the other members first.
    let has_certificate = is_checked && certificate(request, exchange).is_some();
    if changes_security && (is_checked || !metadata.is_confirmed())
        || has_certificate && !metadata.is_confirmed()
    {
        // Both are rare, and their futures are large.
        Box::pin(catch_up(&state.core)).await;
        if is_change {
            Box::pin(wait_confirmed(state, request)).await;
        }
        if is_locked(state) || security.is_required() {
            log_in(state, request, exchange).await?;
        }
    }

    // Nobody has answered. Only somebody on this machine may declare the other members lost.
    let is_local = exchange.is_some_and(|exchange| exchange.client().is_local);
    let changes_cluster = || is_checked && is_change && !is_local && permission() == "admin.change";
    if !metadata.is_confirmed() && (changes_security || !state.core.is_outside() && changes_cluster()) {
        return Err(Problem::unconfirmed());
    }
    without_data(state).filter(|_| !is_for_operators(request)).map_or(Ok(()), Err)
}

/// [`check`] for a plain request, on a node whose metadata is confirmed. It sets the request's user. With false,
/// nothing has been counted, and `check` decides: about refusals, guests, certificates and new passwords.
pub(super) fn admit_plain(
    state: &AppState,
    exchange: &Exchange,
    peer: Option<SocketAddr>,
    request: &mut PlainRequest<'_>,
) -> bool {
    let security = &state.security;
    let mut logins = request.headers.get_all("authorization");
    let Some(login) = logins.next() else { return is_open(state) };

    let may_be_for_guests = security.visitors().is_some_and(|visitors| {
        visitors.token_in(login).is_some() || visitors.routes.may_be_of_author(request.path)
    });
    if !security.is_required() || logins.next().is_some() || may_be_for_guests || is_locked(state) {
        return false;
    }

    let client = exchange.client();
    let by_password = || {
        let forwarded = Vec::from_iter(request.headers.get_all("x-forwarded-for"));
        security.granted_at_once(&AccessRequest {
            method: request.method.clone(),
            path: request.path.to_owned(),
            authorization: Some(login.to_vec()),
            from: peer.map(|peer| security.client_behind(peer.ip(), &forwarded)),
            is_private: client.is_private(),
            certificate: None,
        })
    };
    request.user = by_token(state, client, login, &request.method, request.path).or_else(by_password);
    request.user.is_some()
}

/// The login of a request with a valid token that has the permission. This shortcut refuses nothing: with `None`, the
/// full check decides.
pub(super) fn by_token(
    state: &AppState,
    client: &Client,
    header: &[u8],
    method: &Method,
    path: &str,
) -> Option<Login> {
    state.security.follow(&state.core.metadata);
    if !client.is_private() || is_locked(state) {
        return None;
    }
    state.security.granted_by_token(&client.last_token, header, method, path)
}

/// Members report their metadata a moment after an exchange.
async fn wait_confirmed(state: &AppState, request: &HttpRequest) {
    let confirmed = async {
        while !state.core.metadata.is_confirmed() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let limit = time_limit::in_query(request.query_string()).unwrap_or(Duration::MAX);
    let _ = tokio::time::timeout(CONFIRMED_WITHIN.min(limit), confirmed).await;
}

/// Checks the certificate or login by what this node knows now.
pub(super) async fn log_in(
    state: &AppState,
    request: &HttpRequest,
    exchange: Option<&Exchange>,
) -> Result<(), Problem> {
    let granted = exchange.zip(request.headers().get(AUTHORIZATION)).and_then(|(exchange, header)| {
        by_token(state, exchange.client(), header.as_bytes(), request.method(), request.uri().path())
    });
    let login = match granted {
        Some(login) => login,
        None => {
            let access = access_request(state, request, exchange);
            Box::pin(authenticate(state, &access, certificate(request, exchange))).await?
        }
    };
    request.extensions_mut().insert(login);
    Ok(())
}

/// The same for any protocol.
pub(super) async fn authenticate(
    state: &AppState,
    access: &AccessRequest,
    certificate: Option<&Shown>,
) -> Result<Login, Problem> {
    let security = &state.security;
    match certificate {
        Some(shown) if is_withdrawn(state, shown) => {
            let _ = security.counted(Err(Denied::WrongLogin), access.from);
            return Err(Problem::certificate_withdrawn());
        }
        None if is_locked(state) => return Err(Problem::unconfirmed()),
        _ => {}
    }

    security.follow(&state.core.metadata);
    let has_others = || state.core.is_outside() || state.core.ring.load().state().members().count() > 1;
    // The accounts may still be on their way. A request without a login needs none of them.
    let needs_accounts = access.authorization.is_some() && access.certificate.is_none();
    let is_of_secret = || security.recognize(access) == Recognized::User;
    if needs_accounts && security.may_lack_accounts() && has_others() && !is_of_secret() {
        return Err(Problem::starting());
    }
    let checked = match security.check(access) {
        Decision::Made(outcome) => outcome,
        Decision::Password(check) => security.finish(*check).await,
    };
    checked.map_err(|denied| Problem::denied(&denied))
}

/// Who has sent an admitted request, in any protocol.
#[derive(Clone)]
pub struct Caller {
    pub(super) security: Arc<Security>,
    /// `None` if the node requires no login.
    pub(super) login: Option<Login>,
    pub(super) from: Option<IpAddr>,
}

impl Caller {
    /// The sender of an HTTP request.
    pub fn of(state: &AppState, request: &HttpRequest) -> Self {
        let (login, from) = (request.extensions().get().cloned(), state.security.client_address(request));
        Self { security: state.security.clone(), login, from }
    }

    /// Whether the caller has a permission now.
    pub fn allows(&self, needed: &Needed) -> bool {
        self.login.as_ref().is_none_or(|login| self.security.allows(login, needed))
    }

    /// As [`Self::allows`], and counts and logs a refusal. `needed` is only called if a login is required.
    pub fn require(&self, needed: impl FnOnce() -> Needed) -> Result<(), Problem> {
        let Some(login) = &self.login else { return Ok(()) };
        let needed = needed();
        if self.security.allows(login, &needed) {
            return Ok(());
        }

        let refused =
            self.security.counted(Err(Denied::Forbidden { who: login.0.to_string(), needed }), self.from);
        refused.map(drop).map_err(|denied| Problem::denied(&denied))
    }
}

/// Whether an admitted request has a permission that depends on its query or body.
pub fn allows(state: &AppState, request: &HttpRequest, needed: &Needed) -> bool {
    request.extensions().get().is_none_or(|login| state.security.allows(login, needed))
}

/// As [`allows`], and refuses the request if it has not.
pub fn require(state: &AppState, request: &HttpRequest, needed: Needed) -> Result<(), Problem> {
    Caller::of(state, request).require(|| needed)
}

/// Completes when an admitted request would be refused. For a handler that takes its connection over.
pub fn until_revoked(state: &web::Data<AppState>, request: &HttpRequest) -> impl Future<Output = ()> + use<> {
    until_denied(state, request, Exchange::of(request).as_deref())
}

/// The same with the request's exchange.
pub(super) fn until_denied(
    state: &web::Data<AppState>,
    request: &HttpRequest,
    exchange: Option<&Exchange>,
) -> impl Future<Output = ()> + use<> {
    let denied = state.security.clone().until_denied(access_request(state, request, exchange));
    let (state, shown) = (state.clone(), certificate(request, exchange).cloned());
    // A guest's stream keeps its place for as long as this waits.
    let guest = Guest::of(request).zip(request.extensions().get::<Arc<Place>>().cloned());
    async move {
        if let Some((guest, _place)) = guest {
            return drop(guest.until_denied(state.security.clone()).await);
        }
        let Some(shown) = shown else { return denied.await };
        let withdrawn = async {
            while !(state.security.is_required() && is_withdrawn(&state, &shown)) {
                tokio::time::sleep(CERTIFICATE_CHECKED_EVERY).await;
            }
        };
        tokio::select! {
            () = denied => {}
            () = withdrawn => {}
        }
    }
}
