//! Authentication and authorization of HTTP requests. A client authenticates with a cluster certificate, a token, or a
//! name and password. Its roles and grants determine its permissions. Each module declares the permissions that its
//! routes require.
//!
//! Reading order: `permission` (required permissions), `account` (users, roles and grants), `password` (hashing),
//! `attempts` (login throttling), `proxies` (the address of a client), `last_token` (a cache), and the checks below.

pub mod account;
pub(crate) mod attempts;
pub(crate) mod last_token;
pub mod password;
pub mod permission;
pub mod proxies;
#[cfg(test)]
mod tests;

use crate::visitors::Visitors;
use account::{ADMINISTRATOR, Account, Accounts};
use actix_web::HttpRequest;
use actix_web::http::Method;
use arc_swap::ArcSwap;
use attempts::{Attempts, LogThrottle, Subject, network};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use last_token::LastToken;
use permission::{Classify, Needed};
use proxies::Proxies;
use ringwork_cluster::context::metadata::PublishedMetadata;
use ringwork_core::cluster::metadata::Metadata;
use ringwork_net::certificates::{Certificates, Details, Role};
use ringwork_platform::locks::locked;
use ringwork_platform::telemetry::Counter;
use ringwork_platform::time::{Clock, Moment};
use std::collections::{BTreeMap, HashSet};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

/// Log filters name the program, not this crate.
const LOG_TARGET: &str = "ringwork::security";

/// The setting that makes a node require encryption and logins.
pub const SECURITY_REQUIRED: &str = "security.required";
/// The setting that names the proxies whose `X-Forwarded-For` is believed.
pub const TRUSTED_PROXIES: &str = "security.trusted_proxies";
/// Follows the name in the [`Login`] of a certificate. No user can have such a name.
const BY_CERTIFICATE: &str = " (certificate)";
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
    /// Too many wrong passwords came for this user or from this address.
    #[error("too many failed logins by password or token; passwords are checked again in {} s", .0.as_secs())]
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
    /// A digest of the login, the address, and the hash that it is checked against.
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
    accounts_of_secret: BTreeMap<String, Account>,
    classify: Vec<Classify>,
    started: Moment,
    clock: Clock,
    /// The keys of verified logins.
    remembered: Mutex<HashSet<[u8; 32]>>,
    attempts: Mutex<Attempts>,
    logged: Mutex<LogThrottle>,
    checks: Arc<Semaphore>,
    proxies: ArcSwap<Proxies>,
    /// The metadata that the accounts were read from.
    followed: Mutex<Option<Arc<Metadata>>>,
    /// Signalled when a client may have lost access.
    pub(crate) changes: watch::Sender<()>,
    visitors: Option<Arc<Visitors>>,
    /// Requests with a wrong login, or none.
    pub logins_failed: Counter,
    /// Requests of accounts that lack a permission.
    pub requests_forbidden: Counter,
}

/// See [`Security::recognize`].
#[derive(PartialEq, Eq)]
pub(crate) enum Recognized {
    /// A valid token or certificate.
    User,
    /// A name and a password, right or wrong.
    Password,
    Nobody,
}

impl Security {
    /// Creates the state with security not required. `classify` has the modules' functions that map requests to
    /// permissions.
    pub fn new(certificates: Option<Arc<Certificates>>, classify: Vec<Classify>, clock: Clock) -> Self {
        Self {
            required: AtomicBool::new(false),
            certificates,
            accounts: ArcSwap::default(),
            accounts_of_secret: BTreeMap::new(),
            classify,
            started: clock.moment(),
            clock,
            remembered: Mutex::default(),
            attempts: Mutex::default(),
            logged: Mutex::default(),
            checks: Arc::new(Semaphore::new(CHECKS_MAX)),
            proxies: ArcSwap::default(),
            followed: Mutex::default(),
            changes: watch::Sender::new(()),
            visitors: None,
            logins_failed: Counter::default(),
            requests_forbidden: Counter::default(),
        }
    }

    /// Accepts the tokens of these accounts, beside those of the cluster's users.
    #[doc(hidden)]
    pub fn with_accounts_of_secret(self, accounts_of_secret: BTreeMap<String, Account>) -> Self {
        Self { accounts_of_secret, ..self }
    }

    /// Lets guests in.
    #[doc(hidden)]
    pub fn with_visitors(self, visitors: Option<Visitors>) -> Self {
        Self { visitors: visitors.map(Arc::new), ..self }
    }

    /// `None` if neither the program nor the settings have any.
    #[doc(hidden)]
    pub fn visitors(&self) -> Option<&Arc<Visitors>> {
        self.visitors.as_ref()
    }

    /// Has the logins of open streams and sockets checked again.
    #[doc(hidden)]
    pub fn recheck(&self) {
        self.changes.send_replace(());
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
        let accounts = Accounts::of(metadata).with_those_of_secret(&self.accounts_of_secret);
        if *self.accounts.load_full() != accounts {
            self.accounts.store(Arc::new(accounts));
            self.changes.send_replace(());
        }
    }

    /// Loads the accounts if the node's metadata has changed.
    pub fn follow(&self, published: &PublishedMetadata) {
        let mut followed = locked(&self.followed);
        let current = published.current();
        if followed.as_ref().is_none_or(|followed| !Arc::ptr_eq(followed, &current)) {
            self.learn(&current);
            *followed = Some(current);
        }
    }

    /// Replaces the proxies that are trusted to report the address of a client.
    pub fn trust(&self, proxies: Proxies) {
        self.proxies.store(Arc::new(proxies));
    }

    /// The address of the client, also if it is behind trusted proxies.
    pub(crate) fn client_address(&self, request: &HttpRequest) -> Option<IpAddr> {
        Some(self.proxies.load().client(request.peer_addr()?.ip(), request.headers()))
    }

    /// The same from the lines of `X-Forwarded-For`.
    pub(crate) fn client_behind(&self, peer: IpAddr, forwarded: &[&[u8]]) -> IpAddr {
        self.proxies.load().client_behind(peer, forwarded.iter().copied())
    }

    /// Whether a client that has logged in has a further permission.
    pub(crate) fn allows(&self, Login(name): &Login, needed: &Needed) -> bool {
        name.ends_with(BY_CERTIFICATE) || self.accounts.load().allow(name, needed)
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
            Decision::Made(Err(Denied::WrongLogin)) => Err(self.wrong_token(request.from)),
            Decision::Made(outcome) => outcome,
            Decision::Password(check) => match self.without_hashing(&check) {
                Some(outcome) => outcome,
                None => return Decision::Password(check),
            },
        };
        Decision::Made(self.counted(outcome, request.from))
    }

    /// The login, if the header has a token with which [`Self::check`] would grant the request on a private connection.
    pub(crate) fn granted_by_token(
        &self,
        last: &LastToken,
        authorization: &[u8],
        method: &Method,
        path: &str,
    ) -> Option<Login> {
        let accounts = self.accounts.load();
        let login = last.user(authorization, &accounts, || self.clock.wall_ms())?;
        accounts.allow(&login.0, &self.needed(method, path)).then_some(login)
    }

    /// The login, if [`Self::check`] would grant the request. No failure is counted.
    pub(crate) fn granted_at_once(&self, request: &AccessRequest) -> Option<Login> {
        match self.evaluate(request) {
            Decision::Made(outcome) => outcome.ok(),
            Decision::Password(check) if self.is_remembered(&check) => self.without_hashing(&check)?.ok(),
            Decision::Password(_) => None,
        }
    }

    /// Completes when an admitted request is no longer authorized. Used for streaming responses.
    pub async fn until_denied(self: Arc<Self>, request: AccessRequest) {
        let mut changes = self.changes.subscribe();
        loop {
            if self.is_required() {
                let outcome = match self.evaluate(&request) {
                    Decision::Made(outcome) => outcome,
                    // Failed logins of others must not decide whether a stream ends, so nothing is throttled here.
                    Decision::Password(check) if self.is_remembered(&check) => self.authorize(&check),
                    Decision::Password(check) => match self.turn_to_hash().await {
                        Ok(turn) => self.verify(&check, turn).await,
                        Err(busy) => Err(busy),
                    },
                };
                if outcome.is_err_and(|denied| denied != Denied::Busy) {
                    return;
                }
            }
            // Also recheck periodically, because the expiry of a certificate or token sends no signal.
            let changed = tokio::time::timeout(RECHECK_INTERVAL, changes.changed()).await;
            if matches!(changed, Ok(Err(_))) {
                return;
            }
        }
    }

    /// What the credentials of a request are. No password is checked, and no failure is counted.
    pub(crate) fn recognize(&self, request: &AccessRequest) -> Recognized {
        match self.evaluate(request) {
            Decision::Made(Ok(_) | Err(Denied::Forbidden { .. })) => Recognized::User,
            Decision::Made(Err(_)) => Recognized::Nobody,
            Decision::Password(_) => Recognized::Password,
        }
    }

    fn evaluate(&self, request: &AccessRequest) -> Decision {
        if !request.is_private {
            return Decision::Made(Err(Denied::NotEncrypted));
        }
        // An explicit login takes precedence over a client certificate.
        let shown = request.certificate.as_ref().filter(|_| request.authorization.is_none());
        if let Some(shown) = shown.filter(|shown| self.is_operator(shown)) {
            return Decision::Made(Ok(Login(format!("{}{BY_CERTIFICATE}", shown.holder.name).into())));
        }
        let Some(header) = &request.authorization else { return Decision::Made(Err(Denied::NoLogin)) };
        let accounts = self.accounts.load();
        let needed = || self.needed(&request.method, &request.path);
        let by_token = |name: Option<&str>| {
            Decision::Made(name.map_or(Err(Denied::WrongLogin), |name| allowed(&accounts, name, needed())))
        };

        let credentials = read_login(header);
        let token = credentials.as_ref().and_then(Credentials::token);
        let owner = token.and_then(|token| accounts.of_token(token, self.clock.wall_ms()));
        match credentials {
            Some(Credentials::Password { name, password }) if owner.is_none() => {
                let (hash, from) = (accounts.password_of(&name), request.from);
                let key = password::digest(
                    format!("{:?}", (&name, &password, &hash, from.map(network))).as_bytes(),
                );
                let is_own = permission::sets_password_of(&name, &request.method, &request.path);
                let needed = if is_own { Needed::login() } else { needed() };
                Decision::Password(Box::new(PasswordCheck { name, password, key, hash, needed, from }))
            }
            _ => by_token(owner),
        }
    }

    /// Whether this login was verified before from this address, and the password has not changed since.
    fn is_remembered(&self, check: &PasswordCheck) -> bool {
        locked(&self.remembered).contains(&check.key)
    }

    fn authorize(&self, check: &PasswordCheck) -> Result<Login, Denied> {
        allowed(&self.accounts.load(), &check.name, check.needed.clone())
    }

    /// The outcome for a login that is barred or remembered.
    fn without_hashing(&self, check: &PasswordCheck) -> Option<Result<Login, Denied>> {
        let barred = |subject: Subject| locked(&self.attempts).barred(&subject, self.clock.moment());
        let from = check.from.map(network);

        // This also bars the right password. Otherwise guesses could be tried against the cache at full speed.
        if let Some(wait) = barred(Subject::UserAt(check.name.clone(), from)) {
            return Some(Err(Denied::TooManyAttempts(wait)));
        }
        if self.is_remembered(check) {
            return Some(self.authorize(check));
        }

        let wait = [Subject::Login(check.key), Subject::User(check.name.clone()), Subject::Address(from)]
            .into_iter()
            .find_map(barred)?;
        self.count_wrong_password(check);
        Some(Err(Denied::TooManyAttempts(wait)))
    }

    /// Waits until a password may be hashed. Keep the permit until that is done, also if the client has gone.
    pub async fn turn_to_hash(&self) -> Result<OwnedSemaphorePermit, Denied> {
        let turn = tokio::time::timeout(CHECKED_WITHIN, self.checks.clone().acquire_owned()).await;
        turn.ok().and_then(Result::ok).ok_or(Denied::Busy)
    }

    /// Verifies the password, then authorizes the request.
    pub async fn finish(&self, check: PasswordCheck) -> Result<Login, Denied> {
        let outcome = async {
            let turn = self.turn_to_hash().await?;
            // Other requests may have succeeded or failed while this one waited.
            if let Some(outcome) = self.without_hashing(&check) {
                return outcome;
            }

            let outcome = self.verify(&check, turn).await;
            if outcome == Err(Denied::WrongLogin) {
                self.count_wrong_password(&check);
            }
            outcome
        };
        self.counted(outcome.await, check.from)
    }

    async fn verify(&self, check: &PasswordCheck, turn: OwnedSemaphorePermit) -> Result<Login, Denied> {
        let (password, hash) = (check.password.clone(), check.hash.clone());
        let checked =
            tokio::task::spawn_blocking(move || (password::is_right(&password, hash.as_deref()), turn));
        let Ok((true, _turn)) = checked.await else { return Err(Denied::WrongLogin) };

        let mut remembered = locked(&self.remembered);
        if remembered.len() >= REMEMBERED_MAX {
            remembered.clear();
        }
        remembered.insert(check.key);
        self.authorize(check)
    }

    /// Whether this is a valid certificate of this cluster.
    fn is_operator(&self, shown: &Details) -> bool {
        let own = self.certificates.as_ref().and_then(|certificates| certificates.current());
        own.is_some_and(|own| own.details.holder.cluster == shown.holder.cluster)
            && shown.holder.role != Role::Authority
            && shown.expires.as_millis() > u128::from(self.clock.wall_ms())
    }

    fn count_wrong_password(&self, check: &PasswordCheck) {
        let (mut attempts, now, from) =
            (locked(&self.attempts), self.clock.moment(), check.from.map(network));
        // A client that repeats an old password is not guessing, and bars nobody else.
        if attempts.failed(Subject::Login(check.key), now) {
            for subject in [
                Subject::UserAt(check.name.clone(), from),
                Subject::User(check.name.clone()),
                Subject::Address(from),
            ] {
                attempts.failed(subject, now);
            }
        }
    }

    fn wrong_token(&self, from: Option<IpAddr>) -> Denied {
        let (mut attempts, now, subject) =
            (locked(&self.attempts), self.clock.moment(), Subject::Tokens(from.map(network)));
        let wait = attempts.barred(&subject, now);
        attempts.failed(subject, now);
        wait.map_or(Denied::WrongLogin, Denied::TooManyAttempts)
    }

    /// Counts a refusal, and logs it unless the same was logged a short time ago.
    pub(crate) fn counted(
        &self,
        outcome: Result<Login, Denied>,
        from: Option<IpAddr>,
    ) -> Result<Login, Denied> {
        let Err(denied) = &outcome else { return outcome };
        let (counter, who) = match denied {
            Denied::Forbidden { who, .. } => (&self.requests_forbidden, who.as_str()),
            _ => (&self.logins_failed, ""),
        };
        counter.increment();
        let from = from.map(|from| from.to_string()).unwrap_or_default();
        let kind = std::mem::discriminant(denied);
        if locked(&self.logged).is_due(format!("{kind:?} {who} {from}"), self.clock.moment()) {
            tracing::warn!(target: LOG_TARGET, from, "a request was refused: {denied}");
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

impl Credentials {
    /// Clients that can only send a name and password send a token as the password.
    fn token(&self) -> Option<&str> {
        match self {
            Self::Token(token) => Some(token),
            Self::Password { password, .. } => {
                password.starts_with(password::TOKEN_PREFIX).then_some(password)
            }
        }
    }
}

/// Parses a login and discards the result. For fuzzing.
pub fn read_login_only(header: &[u8]) {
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
    // Python's requests, and so pysolr, sends Latin-1.
    let latin1 =
        |error: std::string::FromUtf8Error| error.as_bytes().iter().copied().map(char::from).collect();
    let decoded = String::from_utf8(STANDARD.decode(rest).ok()?).unwrap_or_else(latin1);
    let (name, password) = decoded.split_once(':')?;
    // Names are kept to count failed logins. One that is cut here is still too long to be a user's.
    let name = name.chars().take(account::NAME_BYTES_MAX + 1).collect();
    Some(Credentials::Password { name, password: password.to_owned() })
}

/// Whether anybody could log in as administrator.
pub fn has_administrator(accounts: &Accounts) -> bool {
    accounts.users().any(|(_, account)| account.roles.contains(ADMINISTRATOR) && account.can_log_in())
}
