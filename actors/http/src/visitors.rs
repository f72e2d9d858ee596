//! Visitors: an application's own users, who log in with a token of its identity provider. Nothing about them is
//! stored. A *guest* is a visitor, or somebody who uses a public route without a login.
//!
//! Reading order: `visitor`, `signatures`, `keys`, `token`, `quota`, `routes`, and the login below.

pub mod keys;
pub mod quota;
pub mod routes;
mod signatures;
mod token;
mod visitor;

pub use token::Provider;
pub use visitor::Visitor;

use keys::KeySet;
use quota::{Limits, Quotas};
use ringwork_platform::locks::locked;
use ringwork_platform::post::Permits;
use ringwork_platform::telemetry::Counter;
use ringwork_platform::time::Clock;
use routes::OpenRoutes;
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use token::Rejection;
use tokio::sync::{Notify, watch};

/// Such a token is only a percent-encoded name.
const DEVELOPMENT_PREFIX: &str = "dev:";
const REMEMBERED_MAX: usize = 4096;
/// How long, and how many, logins wait for a key that may be new.
const NEW_KEY_WITHIN: Duration = Duration::from_secs(4);
const WAITING_MAX: usize = 512;

/// What a node's settings say about visitors.
pub struct Options {
    /// Without one, no JWT is accepted.
    pub provider: Option<Provider>,
    /// Whether a name is enough while the cluster is not secured.
    pub has_development_login: bool,
    /// Where browsers reach the nodes.
    pub urls: Vec<String>,
    /// What guests may use of this node.
    pub limits: Limits,
}

/// Why a token is not accepted.
pub enum LoginError {
    /// It is wrong.
    Wrong(String),
    /// It cannot be checked now.
    Unchecked,
}

/// A visitor with what the login rests on.
#[derive(Clone)]
pub struct Verified {
    /// Who it is.
    pub visitor: Visitor,
    /// In milliseconds since 1970, without the tolerance.
    pub expires_ms: u64,
    /// The fingerprint of the key that has signed; `None` for the login for development.
    pub key: Option<[u8; 32]>,
}

/// The keys that a node knows, and why its last attempt to renew them has failed.
#[derive(Default)]
struct Known {
    keys: Arc<KeySet>,
    failure: Option<String>,
    /// Counts the attempts that have begun, and is the number of the last one that has ended.
    begun: u64,
    ended: u64,
}

/// The visitors of one node.
pub struct Visitors {
    /// From the settings.
    pub options: Options,
    /// What guests may ask for.
    pub routes: OpenRoutes,
    /// What each guest has used.
    pub quotas: Quotas,
    /// Notified when a token may have been signed with a new key.
    pub keys_wanted: Notify,
    /// Tokens that were not accepted.
    pub logins_failed: Counter,
    known: watch::Sender<Known>,
    waiting: Arc<Permits>,
    /// By the digest of the token. A signature costs as much as a call.
    remembered: Mutex<HashMap<[u8; 32], Verified>>,
    clock: Clock,
}

impl Visitors {
    /// It knows no key yet.
    pub fn new(options: Options, routes: OpenRoutes, clock: Clock) -> Self {
        options.provider.iter().for_each(|_| signatures::install());
        let (keys_wanted, logins_failed, known, remembered) = Default::default();
        let (quotas, waiting) = (Quotas::new(options.limits, clock.clone()), Permits::new(WAITING_MAX));
        Self { options, routes, quotas, keys_wanted, logins_failed, known, waiting, remembered, clock }
    }

    /// The token in a header `Authorization`, unless that has the login of a user.
    pub fn token_in<'a>(&self, header: &'a [u8]) -> Option<&'a str> {
        let (scheme, token) = std::str::from_utf8(header).ok()?.trim().split_once(' ')?;
        let token = token.trim();

        // A program without visitors may have a use of its own for JWTs.
        let is_expected = self.options.provider.is_some() || self.routes.need_tokens();
        let is_ours = token.starts_with(DEVELOPMENT_PREFIX) || token.contains('.') && is_expected;
        (scheme.eq_ignore_ascii_case("bearer") && is_ours).then_some(token)
    }

    /// Replaces the keys by those of `fetch`, or keeps them after an error. Returns whether they have changed.
    pub async fn renew_keys(&self, fetch: impl Future<Output = Result<KeySet, String>>) -> bool {
        self.known.send_modify(|known| known.begun += 1);
        let (fetched, mut has_changed) = (fetch.await, false);

        self.known.send_modify(|known| {
            known.ended = known.begun;
            known.failure = fetched.as_ref().err().cloned();
            if let Ok(keys) = fetched {
                has_changed = !keys.fingerprints().eq(known.keys.fingerprints());
                known.keys = Arc::new(keys);
            }
        });
        has_changed
    }

    /// The number of known keys, and why they cannot be renewed.
    pub fn key_status(&self) -> (usize, Option<String>) {
        let known = self.known.borrow();
        (known.keys.fingerprints().count(), known.failure.clone())
    }

    /// What operators should know, each with whether it needs action now.
    pub fn findings(&self, is_secured: bool) -> Vec<(bool, String)> {
        let has_provider = self.options.provider.is_some();
        let of_keys = match self.key_status() {
            (0, Some(why)) => {
                Some((true, format!("no visitor can log in, because no keys are known: {why}")))
            }
            (_, Some(why)) => {
                Some((false, format!("the keys cannot be renewed, and the known ones count: {why}")))
            }
            (0, None) if has_provider => Some((true, "no key of the identity provider is known".to_owned())),
            _ => None,
        };
        let of_security = match (has_provider, is_secured) {
            (true, false) => {
                Some("requests without a token pass all guards, because the cluster is not secured")
            }
            (false, true) if self.routes.need_tokens() => {
                Some("no visitor can log in without visitors.issuer")
            }
            _ => None,
        };

        let (open, most) = (self.quotas.sockets(), self.options.limits.all_sockets_max);
        let crowded = || format!("visitors have {open} of {most} sockets; raise http.connections_max");
        let of_sockets = (open * 10 > most * 9).then(|| (open >= most, crowded()));
        of_keys
            .into_iter()
            .chain(of_security.map(|found| (false, found.to_owned())))
            .chain(of_sockets)
            .collect()
    }

    /// For how long a login still counts. The error says why it no longer does.
    pub fn time_left(&self, verified: &Verified, is_secured: bool) -> Result<Duration, &'static str> {
        let tolerance = self.options.provider.as_ref().map_or(Duration::ZERO, |it| it.clock_tolerance);
        let ends = Duration::from_millis(verified.expires_ms) + tolerance;
        let left = ends.saturating_sub(Duration::from_millis(self.clock.wall_ms()));

        match verified.key {
            None if is_secured => Err("a secured cluster has no login for development"),
            None if !self.options.has_development_login => Err("visitors.development_login is off"),
            Some(key) if !self.known.borrow().keys.fingerprints().any(|known| known == key) => {
                Err("the identity provider has withdrawn its key")
            }
            _ if left.is_zero() => Err(token::EXPIRED),
            _ => Ok(left),
        }
    }

    /// Checks a token.
    pub async fn log_in(&self, token: &str, is_secured: bool) -> Result<Verified, LoginError> {
        let verified = match token.strip_prefix(DEVELOPMENT_PREFIX) {
            Some(name) => {
                let name = String::from_utf8(crate::percent::decode(name, false)).unwrap_or_default();
                visitor::check_id(&name).map_err(LoginError::Wrong)?;
                Verified { visitor: Visitor::for_test(&name), expires_ms: u64::MAX, key: None }
            }
            None => self.verify(token).await?,
        };
        self.time_left(&verified, is_secured).map_err(|why| LoginError::Wrong(why.to_owned()))?;
        Ok(verified)
    }

    async fn verify(&self, token: &str) -> Result<Verified, LoginError> {
        let no_provider = || LoginError::Wrong("this node has no visitors.issuer".to_owned());
        let provider = self.options.provider.as_ref().ok_or_else(no_provider)?;
        let digest = keys::sha256(token.as_bytes());
        if let Some(verified) = locked(&self.remembered).get(&digest) {
            return Ok(verified.clone());
        }

        let check = || {
            let keys = self.known.borrow().keys.clone();
            provider.check(token, &keys, self.clock.wall_ms())
        };
        let mut checked = check();
        if let Err(Rejection::Signature) = checked {
            // Some providers keep the id of a key that they replace.
            self.keys_wanted.notify_one();
        }
        if let Err(Rejection::UnknownKey) = checked {
            self.wait_for_keys().await.ok_or(LoginError::Unchecked)?;
            checked = check();
        }
        let verified = checked.map_err(|rejection| LoginError::Wrong(rejection.to_string()))?;

        let mut remembered = locked(&self.remembered);
        if remembered.len() >= REMEMBERED_MAX {
            remembered.clear();
        }
        remembered.insert(digest, verified.clone());
        Ok(verified)
    }

    /// An attempt that has begun before the token came may lack its key, so only a later one counts.
    async fn wait_for_keys(&self) -> Option<()> {
        let (_place, mut changes) = (self.waiting.take()?, self.known.subscribe());
        let begun = changes.borrow().begun;
        self.keys_wanted.notify_one();

        let renewed =
            tokio::time::timeout(NEW_KEY_WITHIN, changes.wait_for(|known| known.ended > begun)).await;
        renewed.ok()?.ok()?.failure.is_none().then_some(())
    }
}
