//! Visitors: an application's own users, who log in with a token of its identity provider. Nothing about them is
//! stored. A *guest* is a visitor, or somebody who uses a public route without a login.
//!
//! Reading order: `visitor`, `signatures`, `keys`, `token`, `issuer`, `quota`, `routes`, and the login below.

mod issuer;
pub mod keys;
pub mod quota;
pub mod routes;
mod signatures;
mod token;
mod visitor;

pub use issuer::Issuer;
pub use token::Provider;
pub use visitor::Visitor;

use quota::{Limits, Quotas};
use ringwork_platform::locks::locked;
use ringwork_platform::telemetry::Counter;
use ringwork_platform::time::Clock;
use routes::OpenRoutes;
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Such a token is only a percent-encoded name.
const DEVELOPMENT_PREFIX: &str = "dev:";
const REMEMBERED_MAX: usize = 4096;
/// What a node's settings say about visitors.
pub struct Options {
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

/// The visitors of one node.
pub struct Visitors {
    /// From the settings.
    pub options: Options,
    /// What guests may ask for.
    pub routes: OpenRoutes,
    /// What each guest has used.
    pub quotas: Quotas,
    /// Without any, no JWT is accepted.
    pub issuers: Vec<Arc<Issuer>>,
    /// Tokens that were not accepted.
    pub logins_failed: Counter,
    /// By the digest of the token. A signature costs as much as a call.
    remembered: Mutex<HashMap<[u8; 32], Verified>>,
    clock: Clock,
}

impl Visitors {
    /// It knows no key yet.
    pub fn new(options: Options, providers: Vec<Provider>, routes: OpenRoutes, clock: Clock) -> Self {
        Self {
            issuers: providers.into_iter().map(Issuer::new).collect(),
            quotas: Quotas::new(options.limits, clock.clone()),
            logins_failed: Counter::default(),
            remembered: Mutex::default(),
            options,
            routes,
            clock,
        }
    }

    /// The identity providers, in the order of the settings.
    pub fn providers(&self) -> impl Iterator<Item = &Provider> {
        self.issuers.iter().map(|issuer| &issuer.provider)
    }

    /// The issuers, audiences and id claims as three texts, for comparing nodes. `None` without a provider.
    pub fn accepted_tokens(&self) -> Option<[String; 3]> {
        let joined = |part: fn(&Provider) -> String| Vec::from_iter(self.providers().map(part)).join("; ");
        let issuers = joined(|provider| provider.issuer.clone());
        let audiences = joined(|provider| match provider.audience_claim.as_str() {
            "aud" => provider.audiences.join(", "),
            claim => format!("{} in {claim}", provider.audiences.join(", ")),
        });
        let ids = joined(|provider| format!("{}{}", provider.id_prefix, provider.id_claim));
        (!self.issuers.is_empty()).then_some([issuers, audiences, ids])
    }

    /// The fewest keys that are known of any provider, and why those of one cannot be renewed.
    pub fn key_status(&self) -> (usize, Option<String>) {
        let statuses = self.issuers.iter().map(|issuer| issuer.key_status());
        let fewest = statuses.clone().map(|(count, _)| count).min().unwrap_or(0);
        (fewest, statuses.filter_map(|(_, failure)| failure).next())
    }

    /// Whether a token says that it is for this application. It may still be wrong.
    pub(crate) fn is_meant_for_us(&self, token: &str) -> bool {
        let claims = token::unverified_claims(token);
        token.starts_with(DEVELOPMENT_PREFIX)
            || self
                .providers()
                .any(|provider| claims["iss"] == provider.issuer && provider.has_audience_of(&claims))
    }

    /// The provider to which an id belongs.
    fn issuer_of(&self, visitor: &Visitor) -> Option<&Arc<Issuer>> {
        let fitting =
            self.issuers.iter().filter(|issuer| visitor.id().starts_with(&issuer.provider.id_prefix));
        fitting.max_by_key(|issuer| issuer.provider.id_prefix.len())
    }

    /// The token in a header `Authorization`, unless that has the login of a user.
    pub fn token_in<'a>(&self, header: &'a [u8]) -> Option<&'a str> {
        let (scheme, token) = std::str::from_utf8(header).ok()?.trim().split_once(' ')?;
        let token = token.trim();

        // A program without visitors may have a use of its own for JWTs.
        let is_expected = !self.issuers.is_empty() || self.routes.need_tokens();
        let is_ours = token.starts_with(DEVELOPMENT_PREFIX) || token.contains('.') && is_expected;
        (scheme.eq_ignore_ascii_case("bearer") && is_ours).then_some(token)
    }

    /// What operators should know, each with whether it needs action now.
    pub fn findings(&self, is_secured: bool) -> Vec<(bool, String)> {
        let has_provider = !self.issuers.is_empty();
        let of_keys = self.issuers.iter().filter_map(|issuer| {
            let (is_urgent, found) = match issuer.key_status() {
                (0, Some(why)) => (true, format!("no visitor can log in, because no keys are known: {why}")),
                (_, Some(why)) => {
                    (false, format!("the keys cannot be renewed, and the known ones count: {why}"))
                }
                (0, None) => (true, "no key of the identity provider is known".to_owned()),
                _ => return None,
            };
            Some((
                is_urgent,
                if self.issuers.len() > 1 {
                    format!("with {}, {found}", issuer.provider.issuer)
                } else {
                    found
                },
            ))
        });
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
        of_keys.chain(of_security.map(|found| (false, found.to_owned()))).chain(of_sockets).collect()
    }

    /// For how long a login still counts. The error says why it no longer does.
    pub fn time_left(&self, verified: &Verified, is_secured: bool) -> Result<Duration, &'static str> {
        let issuer = self.issuer_of(&verified.visitor);
        let tolerance = issuer.map_or(Duration::ZERO, |it| it.provider.clock_tolerance);
        let ends = Duration::from_millis(verified.expires_ms) + tolerance;
        let left = ends.saturating_sub(Duration::from_millis(self.clock.wall_ms()));

        match verified.key {
            None if is_secured => Err("a secured cluster has no login for development"),
            None if !self.options.has_development_login => Err("visitors.development_login is off"),
            Some(key) if !issuer.is_some_and(|issuer| issuer.has_key(key)) => {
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
        let first = self.issuers.first().ok_or_else(no_provider)?;
        let digest = keys::sha256(token.as_bytes());
        if let Some(verified) = locked(&self.remembered).get(&digest) {
            return Ok(verified.clone());
        }

        let claims = token::unverified_claims(token);
        let issuer = match self.issuers.iter().find(|issuer| claims["iss"] == issuer.provider.issuer) {
            Some(issuer) => issuer,
            None if claims["iss"].is_string() => {
                let expected =
                    Vec::from_iter(self.providers().map(|provider| format!("{:?}", provider.issuer)));
                return Err(LoginError::Wrong(format!("its issuer is not {}", expected.join(" or "))));
            }
            // Any provider can say what is wrong with it.
            None => first,
        };

        let verified = issuer.verify(token, &self.clock).await?;
        if !self.issuer_of(&verified.visitor).is_some_and(|owner| Arc::ptr_eq(owner, issuer)) {
            return Err(LoginError::Wrong("its id begins with the name of another provider".to_owned()));
        }

        let mut remembered = locked(&self.remembered);
        if remembered.len() >= REMEMBERED_MAX {
            remembered.clear();
        }
        remembered.insert(digest, verified.clone());
        Ok(verified)
    }
}
