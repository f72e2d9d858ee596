//! Verifies the certificates of nodes that sign their own, although one of the two clocks may be wrong. A node learns
//! the cluster's time only over a connection, so the handshake must not depend on the clock of its machine.
//!
//! A certificate from the future is accepted, because its holder has the authority's key and could sign any other. Its
//! end is compared with the confirmed time, so a clock that is ahead does not make all other members look expired.

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The node's confirmed time in milliseconds since 1970; 0 while it is unknown.
pub(super) type ConfirmedMs = Arc<AtomicU64>;

/// Has `verifier` do all checks, at another time than that of the machine.
#[derive(Debug)]
pub(super) struct Tolerant<V: ?Sized> {
    pub(super) verifier: Arc<V>,
    pub(super) confirmed_ms: ConfirmedMs,
}

impl<V: ?Sized> Tolerant<V> {
    fn time_for(&self, certificate: &[u8], now: UnixTime) -> UnixTime {
        let now_s = match self.confirmed_ms.load(Ordering::Relaxed) {
            0 => now.as_secs(),
            confirmed_ms => now.as_secs().min(confirmed_ms / 1000),
        };
        let parsed = x509_parser::parse_x509_certificate(certificate).ok();
        let begins_s = parsed.and_then(|(_, it)| u64::try_from(it.validity().not_before.timestamp()).ok());
        UnixTime::since_unix_epoch(Duration::from_secs(now_s.max(begins_s.unwrap_or(0))))
    }
}

/// The methods that both kinds of verifiers have, and that do not depend on the time.
macro_rules! delegate_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.verifier.verify_tls12_signature(message, certificate, signature)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.verifier.verify_tls13_signature(message, certificate, signature)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.verifier.supported_verify_schemes()
        }
    };
}

impl ClientCertVerifier for Tolerant<dyn ClientCertVerifier> {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.verifier.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verifier.verify_client_cert(certificate, intermediates, self.time_for(certificate, now))
    }

    delegate_signatures!();
}

impl ServerCertVerifier for Tolerant<WebPkiServerVerifier> {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let time = self.time_for(certificate, now);
        self.verifier.verify_server_cert(certificate, intermediates, name, ocsp_response, time)
    }

    delegate_signatures!();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authority::Authority;
    use crate::certificates::provider;
    use rustls::RootCertStore;
    use rustls::pki_types::pem::PemObject;
    use rustls::server::WebPkiClientVerifier;

    const NOW: Duration = Duration::from_secs(1_800_000_000);
    const YEAR: Duration = Duration::from_secs(365 * 86_400);

    #[test]
    fn a_wrong_clock_at_either_end_is_tolerated_but_an_expired_certificate_is_not() {
        let der = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        let created = Authority::create("east", NOW - 2 * YEAR).unwrap();
        let authority = Authority::open(&created.certificate, &created.key).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(der(&created.certificate)).unwrap();

        let tolerant = Tolerant {
            verifier: WebPkiClientVerifier::builder_with_provider(roots.into(), provider()).build().unwrap(),
            confirmed_ms: Arc::new((NOW.as_millis() as u64).into()),
        };
        let accepts = |signed_at, verified_at| {
            let certificate = der(&authority.for_node("n1", &[], signed_at, 90).unwrap().certificate);
            tolerant.verify_client_cert(&certificate, &[], UnixTime::since_unix_epoch(verified_at)).is_ok()
        };

        assert!(accepts(NOW + YEAR, NOW) && accepts(NOW, NOW + YEAR) && accepts(NOW, NOW - YEAR));
        assert!(!accepts(NOW - YEAR, NOW));
    }
}
