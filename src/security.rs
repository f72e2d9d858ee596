//! Authentication and authorization of HTTP requests. A client authenticates with a cluster certificate, a token, or a
//! name and password. Its roles and grants determine its permissions. Each module declares the permissions that its
//! routes require.
//!
//! Reading order: `permission` (required permissions), `account` (users, roles and grants), `password` (hashing),
//! `attempts` (login throttling), and the checks below.

pub mod account;
mod attempts;
pub mod password;
pub mod permission;
#[cfg(test)]
mod tests;

use account::{ADMINISTRATOR, Accounts};
use actix_web::http::Method;
use arc_swap::ArcSwap;
use attempts::{Attempts, LogThrottle};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use permission::{Classify, Needed};
use ringwork_core::cluster::metadata::Metadata;
use ringwork_runtime::net::certificates::{Certificates, Details, Role};
use ringwork_runtime::platform::telemetry::Counter;
use ringwork_runtime::platform::time::{Clock, Moment};
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Semaphore, watch};

/// The setting that makes a node require encryption and logins.
pub const SECURITY_REQUIRED: &str = "security.required";
/// The maximum number of concurrent password checks. Each takes 19 MiB and about 20 ms of CPU time.
const CHECKS_MAX: usize = 2;
/// How long a request waits for its check.
const CHECKED_WITHIN: Duration = Duration::from_secs(5);
/// The size of the login cache, which avoids hashing the password for each request.
const REMEMBERED_MAX: usize = 10_000;
/// How often a streaming response is reauthorized if nothing has changed.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);
/// How long the accounts of a cluster may take to reach a node that joins.
const ACCOUNTS_WITHIN: Duration = Duration::from_secs(30);
/// The maximum length of the `Authorization` header.
const LOGIN_BYTES_MAX: usize = 1024;

/// The parts of a request that access checks use. They are available before the body is read.
#[derive(Clone, Debug)]
pub struct AccessRequest {
    /// The method.
    pub method: Method,
    /// The path, as it was sent.
    pub path: String,
    /// The header `Authorization`.
    pub authorization: Option<Vec<u8>>,
    /// The client's address.
    pub from: Option<IpAddr>,
    /// Whether the connection is encrypted or local to the machine.
    pub is_private: bool,
    /// The certificate that the client has shown.
    pub certificate: Option<Details>,
}

/// Why access is denied.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Denied {
    /// It came without encryption from another machine.
    #[error("this node takes HTTPS only: use https:// with the same host and port")]
    NotEncrypted,
    /// The request has no credentials.
    #[error("a login is needed: send 'Authorization: Bearer TOKEN', or a name and password")]
    NoLogin,
    /// The name, password or token is wrong.
    #[error("the name, password or token is wrong")]
    WrongLogin,
    /// The account may not do this.
    #[error("{who} may not do this: it needs {needed}; an administrator can grant it")]
    Forbidden {
        /// The account.
        who: String,
        /// The missing permission.
        needed: Needed,
    },
    /// Too many wrong passwords came from this address.
    #[error("too many failed logins from this address; passwords are checked again in {} s", .0.as_secs())]
    TooManyAttempts(Duration),
    /// Too many passwords wait to be checked.
    #[error("too many logins are being checked; try again")]
    Busy,
}

/// The name of an authenticated client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Login(pub Arc<str>);

/// The result of the checks that need no password hashing.
pub enum Decision {
    /// Access is granted or denied.
    Made(Result<Login, Denied>),
    /// A password has to be checked first.
    Password(Box<PasswordCheck>),
}

/// A password that has to be checked.
pub struct PasswordCheck {
    name: String,
    password: String,
    key: [u8; 32],
    /// `None` if the account does not exist or has no password. The check takes the same time in that case.
    hash: Option<String>,
    needed: Needed,
    from: Option<IpAddr>,
}

/// The state of a node's security.
pub struct Security {
    required: AtomicBool,
    certificates: Option<Arc<Certificates>>,
    accounts: ArcSwap<Accounts>,
    classify: Vec<Classify>,
    started: Moment,
    clock: Clock,
    /// Verified logins, with the password hash that each was checked against.
    remembered: Mutex<HashMap<[u8; 32], String>>,
    attempts: Mutex<Attempts>,
    logged: Mutex<LogThrottle>,
    checks: Semaphore,
    /// Signalled when a client may have lost access.
    changes: watch::Sender<()>,
    /// Requests with a wrong login, or none.
    pub logins_failed: Counter,
    /// Requests of accounts that lack a permission.
    pub requests_forbidden: Counter,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Security {
    /// Creates the state with security not required. `classify` has the modules' functions that map requests to
    /// permissions.
    pub fn new(certificates: Option<Arc<Certificates>>, classify: Vec<Classify>, clock: Clock) -> Self {
        Self {
            required: AtomicBool::new(false),
            certificates,
            accounts: ArcSwap::default(),
            classify,
            started: clock.moment(),
            clock,
            remembered: Mutex::default(),
            attempts: Mutex::default(),
            logged: Mutex::default(),
            checks: Semaphore::new(CHECKS_MAX),
            changes: watch::Sender::new(()),
            logins_failed: Counter::default(),
            requests_forbidden: Counter::default(),
        }
    }

    /// Whether requests need encryption and a login.
    pub fn is_required(&self) -> bool {
        self.required.load(Ordering::Relaxed)
    }

    /// Sets whether security is required, for both clients and other nodes.
    pub fn require(&self, required: bool) {
        self.required.store(required, Ordering::Relaxed);
        if let Some(certificates) = &self.certificates {
            certificates.require(required);
        }
        self.changes.send_replace(());
    }

    /// The certificates of the node, if it can have any.
    pub fn certificates(&self) -> Option<&Arc<Certificates>> {
        self.certificates.as_ref()
    }

    /// The accounts in force.
    pub fn accounts(&self) -> Arc<Accounts> {
        self.accounts.load_full()
    }

    /// Loads the accounts from the cluster metadata.
    pub fn learn(&self, metadata: &Metadata) {
        let accounts = Accounts::of(metadata);
        if *self.accounts.load_full() != accounts {
            self.accounts.store(Arc::new(accounts));
            self.changes.send_replace(());
        }
    }

    /// Whether the node started recently and has no accounts. It may not have received the cluster's accounts yet.
    pub fn may_lack_accounts(&self) -> bool {
        self.accounts.load().all().next().is_none() && self.clock.moment() < self.started + ACCOUNTS_WITHIN
    }

    /// The permission that a request requires.
    pub fn needed(&self, method: &Method, path: &str) -> Needed {
        permission::of(&self.classify, method, path)
    }

    /// Runs the checks that need no password hashing.
    pub fn check(&self, request: &AccessRequest) -> Decision {
        let outcome = match self.evaluate(request) {
            Decision::Made(Err(Denied::WrongLogin)) => self.failed(request.from),
            Decision::Made(outcome) => outcome,
            Decision::Password(check) => match self.barred(request.from) {
                Some(wait) => Err(Denied::TooManyAttempts(wait)),
                None => return Decision::Password(check),
            },
        };
        Decision::Made(self.counted(outcome, request.from))
    }

    /// Completes when an admitted request is no longer authorized. Used for streaming responses.
    pub async fn until_denied(self: Arc<Self>, request: AccessRequest) {
        let mut changes = self.changes.subscribe();
        loop {
            if self.is_required() {
                let outcome = match self.evaluate(&request) {
                    Decision::Made(outcome) => outcome,
                    // Security was off when the request arrived, or the login is no longer cached.
                    Decision::Password(check) => self.finish(*check).await,
                };
                let is_unknown = matches!(outcome, Err(Denied::Busy | Denied::TooManyAttempts(_)));
                if outcome.is_err() && !is_unknown {
                    return;
                }
            }
            // Also recheck periodically, because certificate expiry sends no signal.
            let changed = tokio::time::timeout(RECHECK_INTERVAL, changes.changed()).await;
            if matches!(changed, Ok(Err(_))) {
                return;
            }
        }
    }

    fn evaluate(&self, request: &AccessRequest) -> Decision {
        if !request.is_private {
            return Decision::Made(Err(Denied::NotEncrypted));
        }
        // An explicit login takes precedence over a client certificate.
        let shown = request.certificate.as_ref().filter(|_| request.authorization.is_none());
        if let Some(shown) = shown.filter(|shown| self.is_operator(shown)) {
            return Decision::Made(Ok(Login(format!("{} (certificate)", shown.holder.name).into())));
        }
        let Some(header) = &request.authorization else { return Decision::Made(Err(Denied::NoLogin)) };
        let accounts = self.accounts.load();
        let needed = || self.needed(&request.method, &request.path);
        match read_login(header) {
            Some(Credentials::Token(token)) => {
                let name = accounts.of_token(&token).ok_or(Denied::WrongLogin);
                Decision::Made(name.and_then(|name| allowed(&accounts, name, needed())))
            }
            Some(Credentials::Password { name, password }) => {
                let (key, hash) = (password::digest(header), accounts.password_of(&name));
                if self.is_remembered(&key, hash.as_deref()) {
                    return Decision::Made(allowed(&accounts, &name, needed()));
                }
                let check = PasswordCheck { name, password, key, hash, needed: needed(), from: request.from };
                Decision::Password(Box::new(check))
            }
            None => Decision::Made(Err(Denied::WrongLogin)),
        }
    }

    /// Whether this login was verified before and the password has not changed since.
    fn is_remembered(&self, key: &[u8; 32], hash: Option<&str>) -> bool {
        locked(&self.remembered).get(key).is_some_and(|checked| Some(checked.as_str()) == hash)
    }

    /// Verifies the password, then authorizes the request.
    pub async fn finish(&self, check: PasswordCheck) -> Result<Login, Denied> {
        let PasswordCheck { name, password, key, hash, needed, from } = check;
        let permit = tokio::time::timeout(CHECKED_WITHIN, self.checks.acquire()).await;
        let Ok(Ok(_permit)) = permit else { return self.counted(Err(Denied::Busy), from) };
        // A program with several connections sends the same login over all of them.
        if self.is_remembered(&key, hash.as_deref()) {
            return self.counted(allowed(&self.accounts.load(), &name, needed), from);
        }
        // Others from the same address may have failed while this one waited.
        if let Some(wait) = self.barred(from) {
            return self.counted(Err(Denied::TooManyAttempts(wait)), from);
        }
        let expected = hash.clone();
        let checked = tokio::task::spawn_blocking(move || password::is_right(&password, expected.as_deref()));
        let (true, Some(hash)) = (checked.await.unwrap_or(false), hash) else {
            let outcome = self.failed(from);
            return self.counted(outcome, from);
        };
        let mut remembered = locked(&self.remembered);
        if remembered.len() >= REMEMBERED_MAX {
            remembered.clear();
        }
        remembered.insert(key, hash);
        drop(remembered);
        let outcome = allowed(&self.accounts.load(), &name, needed);
        self.counted(outcome, from)
    }

    fn is_operator(&self, shown: &Details) -> bool {
        let own = self.certificates.as_ref().and_then(|certificates| certificates.current());
        own.is_some_and(|own| own.details.holder.cluster == shown.holder.cluster)
            && shown.holder.role != Role::Authority
            && shown.expires.as_millis() > u128::from(self.clock.wall_ms())
    }

    fn barred(&self, from: Option<IpAddr>) -> Option<Duration> {
        locked(&self.attempts).barred(from?, self.clock.moment())
    }

    fn failed(&self, from: Option<IpAddr>) -> Result<Login, Denied> {
        let now = self.clock.moment();
        let mut attempts = locked(&self.attempts);
        match from.and_then(|from| attempts.barred(from, now)) {
            Some(wait) => Err(Denied::TooManyAttempts(wait)),
            None => {
                if let Some(from) = from {
                    attempts.failed(from, now);
                }
                Err(Denied::WrongLogin)
            }
        }
    }

    /// Counts a refusal, and logs it unless the same was logged a short time ago.
    fn counted(&self, outcome: Result<Login, Denied>, from: Option<IpAddr>) -> Result<Login, Denied> {
        let Err(denied) = &outcome else { return outcome };
        let (counter, who) = match denied {
            Denied::Forbidden { who, .. } => (&self.requests_forbidden, who.as_str()),
            _ => (&self.logins_failed, ""),
        };
        counter.increment();
        let from = from.map(|from| from.to_string()).unwrap_or_default();
        let kind = std::mem::discriminant(denied);
        if locked(&self.logged).is_due(format!("{kind:?} {who} {from}"), self.clock.moment()) {
            tracing::warn!(from, "a request was refused: {denied}");
        }
        outcome
    }
}

fn allowed(accounts: &Accounts, name: &str, needed: Needed) -> Result<Login, Denied> {
    if accounts.allow(name, &needed) {
        return Ok(Login(name.into()));
    }
    Err(Denied::Forbidden { who: name.to_owned(), needed })
}

/// The contents of the `Authorization` header.
enum Credentials {
    Token(String),
    Password { name: String, password: String },
}

/// Parses a login and discards the result. For fuzzing.
pub(crate) fn read_login_only(header: &[u8]) {
    let _ = read_login(header);
}

fn read_login(header: &[u8]) -> Option<Credentials> {
    let header = std::str::from_utf8(header).ok().filter(|header| header.len() <= LOGIN_BYTES_MAX)?;
    let (scheme, rest) = header.trim().split_once(' ')?;
    let rest = rest.trim();
    if scheme.eq_ignore_ascii_case("bearer") {
        return Some(Credentials::Token(rest.to_owned()));
    }
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let decoded = String::from_utf8(STANDARD.decode(rest).ok()?).ok()?;
    let (name, password) = decoded.split_once(':')?;
    // Clients that can only send a name and password send a token as the password.
    if password.starts_with(password::TOKEN_PREFIX) {
        return Some(Credentials::Token(password.to_owned()));
    }
    Some(Credentials::Password { name: name.to_owned(), password: password.to_owned() })
}

/// Whether anybody could log in as administrator.
pub fn has_administrator(accounts: &Accounts) -> bool {
    accounts.users().any(|(_, account)| account.roles.contains(ADMINISTRATOR) && account.can_log_in())
}
