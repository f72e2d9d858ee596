//! The public keys of an identity provider. Each has one algorithm, which no token can choose (RFC 8725, 3.1).

use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey};
use serde_json::Value;

const KEYS_MAX: usize = 100;
/// 2048 bits in base64.
const MODULUS_LETTERS_MIN: usize = 342;

pub(super) struct Key {
    pub(super) id: Option<String>,
    pub(super) algorithm: Algorithm,
    pub(super) public: DecodingKey,
    pub(super) fingerprint: [u8; 32],
}

/// The keys of a JSON Web Key Set that can check signatures.
#[derive(Default)]
pub struct KeySet(pub(super) Vec<Key>);

pub(super) fn sha256(bytes: &[u8]) -> [u8; 32] {
    let mut digest = [0; 32];
    digest.copy_from_slice(ring::digest::digest(&ring::digest::SHA256, bytes).as_ref());
    digest
}

impl Key {
    fn parse(key: &Value) -> Option<Self> {
        let text = |name| key[name].as_str();
        // Some providers write plain base64.
        let part = |name| Some(text(name)?.trim_end_matches('=').replace('+', "-").replace('/', "_"));
        let verifies = key["key_ops"].as_array().is_none_or(|uses| uses.contains(&"verify".into()));
        if !verifies || text("use").is_some_and(|purpose| purpose != "sig") {
            return None;
        }

        let point = || DecodingKey::from_ec_components(&part("x")?, &part("y")?).ok();
        let (algorithm, public) = match (text("kty")?, text("crv"), text("alg")) {
            ("RSA", _, named) if part("n")?.len() >= MODULUS_LETTERS_MIN => {
                let algorithm = named.unwrap_or("RS256").parse().ok();
                let algorithm = algorithm.filter(|it| AlgorithmFamily::Rsa.algorithms().contains(it))?;
                (algorithm, DecodingKey::from_rsa_components(&part("n")?, &part("e")?).ok()?)
            }
            ("EC", Some("P-256"), None | Some("ES256")) => (Algorithm::ES256, point()?),
            ("EC", Some("P-384"), None | Some("ES384")) => (Algorithm::ES384, point()?),
            ("OKP", Some("Ed25519"), None | Some("EdDSA")) => {
                (Algorithm::EdDSA, DecodingKey::from_ed_components(&part("x")?).ok()?)
            }
            _ => return None,
        };

        let fingerprint = sha256(format!("{algorithm:?} {:?}", ["n", "e", "x", "y"].map(part)).as_bytes());
        Some(Self { id: text("kid").map(str::to_owned), algorithm, public, fingerprint })
    }
}

impl KeySet {
    /// Providers also list keys for other purposes, which are skipped. An empty list withdraws all keys.
    pub fn parse(text: &str) -> Result<Self, String> {
        let expected = r#"it is no JSON Web Key Set, {"keys": […]}"#;
        let set: Value = serde_json::from_str(text).map_err(|error| format!("{expected}: {error}"))?;
        let listed = set["keys"].as_array().ok_or(expected)?;
        if listed.len() > KEYS_MAX {
            return Err(format!("it has {} keys: up to {KEYS_MAX} are allowed", listed.len()));
        }

        let keys = Vec::from_iter(listed.iter().filter_map(Key::parse));
        if keys.is_empty() && !listed.is_empty() {
            return Err(
                "it has no public key for signatures: RSA from 2048 bits on, P-256, P-384 or Ed25519".into(),
            );
        }
        Ok(Self(keys))
    }

    pub(super) fn fingerprints(&self) -> impl Iterator<Item = [u8; 32]> {
        self.0.iter().map(|key| key.fingerprint)
    }
}
