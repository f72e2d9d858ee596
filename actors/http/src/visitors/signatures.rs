//! Lets `jsonwebtoken` check signatures with ring, which TLS needs anyway. Its own backends would add a C build, or
//! some thirty crates.

use jsonwebtoken::crypto::{CryptoProvider, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::signature::{Error, Verifier};
use jsonwebtoken::{Algorithm, DecodingKey, DecodingKeyKind};
use ring::signature::{
    self as schemes, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm,
};

static WITH_RING: CryptoProvider = CryptoProvider {
    signer_factory: |_, _| Err(ErrorKind::UnsupportedAlgorithm.into()),
    verifier_factory: |algorithm, key| Ok(Box::new(RingVerifier(*algorithm, key.clone()))),
    key_utils: KeyUtils::new_unimplemented(),
};

/// A process has one backend. A program that uses the library itself keeps its own.
pub(super) fn install() {
    if CryptoProvider::try_get_default().is_none() {
        let _ = WITH_RING.install_default();
    }
}

struct RingVerifier(Algorithm, DecodingKey);

impl JwtVerifier for RingVerifier {
    fn algorithm(&self) -> Algorithm {
        self.0
    }
}

impl Verifier<Vec<u8>> for RingVerifier {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> Result<(), Error> {
        let rsa = |parameters: &RsaParameters| {
            let DecodingKeyKind::RsaModulusExponent { n, e } = self.1.kind() else { return None };
            // Some providers write the numbers with a sign byte.
            let [n, e] = [n, e].map(|number| number.strip_prefix(&[0]).unwrap_or(number));
            RsaPublicKeyComponents { n, e }.verify(parameters, message, signature).ok()
        };
        let curve = |scheme: &'static dyn VerificationAlgorithm| {
            UnparsedPublicKey::new(scheme, self.1.try_get_as_bytes().ok()?).verify(message, signature).ok()
        };

        let verified = match self.0 {
            Algorithm::RS256 => rsa(&schemes::RSA_PKCS1_2048_8192_SHA256),
            Algorithm::RS384 => rsa(&schemes::RSA_PKCS1_2048_8192_SHA384),
            Algorithm::RS512 => rsa(&schemes::RSA_PKCS1_2048_8192_SHA512),
            Algorithm::PS256 => rsa(&schemes::RSA_PSS_2048_8192_SHA256),
            Algorithm::PS384 => rsa(&schemes::RSA_PSS_2048_8192_SHA384),
            Algorithm::PS512 => rsa(&schemes::RSA_PSS_2048_8192_SHA512),
            Algorithm::ES256 => curve(&schemes::ECDSA_P256_SHA256_FIXED),
            Algorithm::ES384 => curve(&schemes::ECDSA_P384_SHA384_FIXED),
            Algorithm::EdDSA => curve(&schemes::ED25519),
            _ => None,
        };
        verified.ok_or_else(Error::new)
    }
}
