//! Checks a JWT as RFC 8725 asks. Keys and addresses in its header are never used.

use super::Verified;
use super::keys::{Key, KeySet};
use super::visitor::{Visitor, check_id};
use jsonwebtoken::Validation;
use jsonwebtoken::errors::ErrorKind;
use serde_json::Value;
use std::time::Duration;

const TOKEN_BYTES_MAX: usize = 16 * 1024;
pub(super) const EXPIRED: &str = "it has expired";

/// Whose tokens count.
pub struct Provider {
    /// The claim `iss`.
    pub issuer: String,
    /// The claim `aud`, or one of its values.
    pub audience: String,
    /// The claim that names the visitor.
    pub id_claim: String,
    /// How far the provider's clock may differ.
    pub clock_tolerance: Duration,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum Rejection {
    #[error("the identity provider has no key with its id and algorithm")]
    UnknownKey,
    #[error("its signature or algorithm is not that of its key")]
    Signature,
    #[error("{0}")]
    Other(String),
}

fn require(holds: bool, why: &str) -> Result<(), Rejection> {
    if holds { Ok(()) } else { Err(Rejection::Other(why.to_owned())) }
}

impl Provider {
    pub(super) fn check(&self, token: &str, keys: &KeySet, now_ms: u64) -> Result<Verified, Rejection> {
        require(token.len() <= TOKEN_BYTES_MAX, "it has more than 16 KiB")?;
        let unsigned = |_| Rejection::Other("it is no JWT with a known signature algorithm".to_owned());
        let header = jsonwebtoken::decode_header(token).map_err(unsigned)?;

        let kind = header.typ.as_deref().unwrap_or("jwt").to_ascii_lowercase();
        let is_login = ["jwt", "at+jwt"].contains(&kind.trim_start_matches("application/"));
        require(is_login, "its type is neither JWT nor at+jwt")?;
        require(header.crit.is_none(), "it needs extensions (crit)")?;

        let is_named = |key: &&Key| header.kid.is_none() || key.id.is_none() || key.id == header.kid;
        let mut rejection = Rejection::UnknownKey;
        for key in keys.0.iter().filter(is_named) {
            match self.claims(token, key) {
                Ok(claims) => return self.visitor(&claims, key, now_ms),
                // Without an id, a new key looks like a wrong signature.
                Err(Rejection::Signature) if header.kid.is_none() || key.id.is_none() => {}
                Err(Rejection::Signature) => rejection = Rejection::Signature,
                Err(other) => return Err(other),
            }
        }
        Err(rejection)
    }

    fn claims(&self, token: &str, key: &Key) -> Result<Value, Rejection> {
        // Times are compared with the node's clock, also for tokens that are remembered.
        let mut rules = Validation { validate_exp: false, ..Validation::new(key.algorithm) };
        rules.set_required_spec_claims(&["exp", "iss", "aud"]);
        rules.set_issuer(&[&self.issuer]);
        rules.set_audience(&[&self.audience]);

        let decoded = jsonwebtoken::decode(token, &key.public, &rules);
        decoded.map(|token| token.claims).map_err(|error| {
            Rejection::Other(match error.kind() {
                ErrorKind::InvalidSignature | ErrorKind::InvalidAlgorithm => return Rejection::Signature,
                ErrorKind::InvalidIssuer => format!("its issuer is not {:?}", self.issuer),
                ErrorKind::InvalidAudience => format!("its audience is not {:?}", self.audience),
                ErrorKind::MissingRequiredClaim(name) => format!("it has no valid claim {name}"),
                _ => "it cannot be read".to_owned(),
            })
        })
    }

    fn visitor(&self, claims: &Value, key: &Key, now_ms: u64) -> Result<Verified, Rejection> {
        let in_ms = |time: &Value| time.as_f64().map(|seconds| (seconds * 1000.0) as u64);
        let latest_ms = now_ms + self.clock_tolerance.as_millis() as u64;
        let mut beginnings =
            ["nbf", "iat"].into_iter().map(|name| &claims[name]).filter(|time| !time.is_null());
        require(beginnings.all(|time| in_ms(time).is_some_and(|ms| ms <= latest_ms)), "it is not valid yet")?;

        require(claims["iss"].is_string(), "it has several issuers")?;
        require(claims.get("events").is_none(), "it reports an event, such as a logout")?;
        require(
            claims.get("cnf").is_none(),
            "it is bound to a key of its holder (cnf), which is not supported",
        )?;
        let is_unverified = self.id_claim == "email" && claims["email_verified"] != true;
        require(!is_unverified, "its email_verified is not true")?;

        let missing = || Rejection::Other(format!("it has no text in the claim {}", self.id_claim));
        let id = claims[&self.id_claim].as_str().ok_or_else(missing)?;
        check_id(id).map_err(Rejection::Other)?;

        let expires_ms = in_ms(&claims["exp"]).unwrap_or(0);
        Ok(Verified { visitor: Visitor::new(id, claims), expires_ms, key: Some(key.fingerprint) })
    }
}
