//! Checks a JWT as RFC 8725 asks. Keys and addresses in its header are never used.

use super::Verified;
use super::keys::{Key, KeySet};
use super::visitor::{Visitor, check_id};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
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
    /// The claim that names the application, usually `aud`.
    pub audience_claim: String,
    /// That claim, or one of its values, has to be among these.
    pub audiences: Vec<String>,
    /// It keeps the ids of different providers apart. One provider may have none.
    pub id_prefix: String,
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

/// What a token says about itself. It only chooses the provider that checks the token.
pub(super) fn unverified_claims(token: &str) -> Value {
    let payload = token.split('.').nth(1).filter(|_| token.len() <= TOKEN_BYTES_MAX);
    let json = payload.and_then(|payload| BASE64_URL_SAFE_NO_PAD.decode(payload).ok());
    json.and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default()
}

impl Provider {
    pub(super) fn has_audience_of(&self, claims: &Value) -> bool {
        let claim = &claims[&self.audience_claim];
        let values = claim.as_array().map_or(std::slice::from_ref(claim), Vec::as_slice);
        values.iter().any(|value| self.audiences.iter().any(|audience| value == audience))
    }

    fn check_audience(&self, claims: &Value) -> Result<(), Rejection> {
        let name = &self.audience_claim;
        if claims[name].is_null() {
            return Err(Rejection::Other(format!(
                "it has no valid claim {name}; see visitors.audience_claim"
            )));
        }
        if !self.has_audience_of(claims) {
            let expected = Vec::from_iter(self.audiences.iter().map(|audience| format!("{audience:?}")));
            return Err(Rejection::Other(format!("its audience is not {} in {name}", expected.join(" or "))));
        }
        Ok(())
    }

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
        let mut rules =
            Validation { validate_exp: false, validate_aud: false, ..Validation::new(key.algorithm) };
        rules.set_required_spec_claims(&["exp", "iss"]);
        rules.set_issuer(&[&self.issuer]);

        let decoded = jsonwebtoken::decode(token, &key.public, &rules);
        decoded.map(|token| token.claims).map_err(|error| {
            Rejection::Other(match error.kind() {
                ErrorKind::InvalidSignature | ErrorKind::InvalidAlgorithm => return Rejection::Signature,
                ErrorKind::InvalidIssuer => format!("its issuer is not {:?}", self.issuer),
                ErrorKind::MissingRequiredClaim(name) => format!("it has no valid claim {name}"),
                _ => "it cannot be read".to_owned(),
            })
        })
    }

    fn visitor(&self, claims: &Value, key: &Key, now_ms: u64) -> Result<Verified, Rejection> {
        self.check_audience(claims)?;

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
        // Apple writes it as a text.
        let is_verified = claims["email_verified"] == true || claims["email_verified"] == "true";
        require(self.id_claim != "email" || is_verified, "its email_verified is not true")?;

        let missing = || Rejection::Other(format!("it has no text in the claim {}", self.id_claim));
        let id = claims[&self.id_claim].as_str().ok_or_else(missing)?;
        check_id(id).map_err(Rejection::Other)?;
        let id = &format!("{}{id}", self.id_prefix);
        check_id(id).map_err(Rejection::Other)?;

        let expires_ms = in_ms(&claims["exp"]).unwrap_or(0);
        Ok(Verified { visitor: Visitor::new(id, claims), expires_ms, key: Some(key.fingerprint) })
    }
}
