//! The credentials of commands and the certificate authorities they trust. Both come from the environment, because
//! other users of the machine can read a command line.

use super::client::CliError;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ringwork_net::certificates;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{VerifierBuilderError, WebPkiServerVerifier};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use std::env::var_os;
use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read};
use std::net::Ipv6Addr;
use std::path::Path;
use std::sync::Arc;

/// The environment variable with a token, or with name and password as `NAME:PASSWORD`.
pub const LOGIN_VARIABLE: &str = "RINGWORK_LOGIN";
/// The environment variable that names the directory with the cluster's CA certificate and, for operators, their client
/// certificate.
pub const CERTIFICATES_VARIABLE: &str = "RINGWORK_CERTIFICATES";

/// The environment variable that names a file with such a login, as orchestrators provide secrets.
const LOGIN_FILE_VARIABLE: &str = "RINGWORK_LOGIN_FILE";
const LOGIN_FILE_BYTES_MAX: u64 = 1024;

/// The text of a file with a login.
pub(crate) fn read_login(file: &Path) -> io::Result<String> {
    let text = io::read_to_string(File::open(file)?.take(LOGIN_FILE_BYTES_MAX + 1))?;
    if text.len() as u64 > LOGIN_FILE_BYTES_MAX {
        return Err(io::Error::other(format!("it has more than {LOGIN_FILE_BYTES_MAX} bytes")));
    }
    Ok(text)
}

fn login_of_file(file: &Path) -> Result<String, CliError> {
    let wrong =
        |why: &dyn Display| CliError::Usage(format!("{LOGIN_FILE_VARIABLE}: {}: {why}", file.display()));
    let login = read_login(file).map_err(|error| wrong(&error))?;
    if login.trim().is_empty() { Err(wrong(&"the file is empty")) } else { Ok(login) }
}

/// The header `Authorization` of requests, if there is a login.
pub fn authorization() -> Result<Option<String>, CliError> {
    let wrong =
        || CliError::Usage(format!("{LOGIN_VARIABLE} must be one line in UTF-8: a token, or NAME:PASSWORD"));
    let login = var_os(LOGIN_VARIABLE).unwrap_or_default().into_string().map_err(|_| wrong())?;
    let login = match var_os(LOGIN_FILE_VARIABLE).filter(|file| !file.is_empty()) {
        None => login,
        Some(file) if login.is_empty() => login_of_file(Path::new(&file))?,
        Some(_) => {
            return Err(CliError::Usage(format!(
                "set only one of {LOGIN_VARIABLE} and {LOGIN_FILE_VARIABLE}"
            )));
        }
    };

    // The value often comes from a file. A password may end with a space.
    match login.trim_start_matches('\u{feff}').trim_start().trim_end_matches(['\r', '\n']) {
        "" => Ok(None),
        login if login.contains(char::is_control) => Err(wrong()),
        login if login.contains(':') => Ok(Some(format!("Basic {}", STANDARD.encode(login)))),
        token => Ok(Some(format!("Bearer {}", token.trim_end()))),
    }
}

/// The TLS configuration for HTTPS. It also trusts the system's certificate authorities, because a node may present a
/// certificate issued by one of them.
pub fn encryption() -> Result<Arc<ClientConfig>, CliError> {
    let trusted = rustls_native_certs::load_native_certs().certs;
    if let Some(directory) = var_os(CERTIFICATES_VARIABLE).filter(|directory| !directory.is_empty()) {
        super::source::refuse_url(Path::new(&directory))?;
        return certificates::for_client(Path::new(&directory), trusted)
            .map_err(|error| CliError::Failed(format!("{CERTIFICATES_VARIABLE}: {error}")));
    }
    certificates::for_client_that_trusts(trusted)
        .map_err(|error| CliError::Failed(format!("cannot use the certificates of the system: {error}")))
}

/// Makes a configuration expect a certificate for `address`, whatever host the URL names. The HTTP client cannot use an
/// IPv6 address as the name of a server.
pub(crate) fn expecting(address: Ipv6Addr, config: Arc<ClientConfig>) -> Result<Arc<ClientConfig>, CliError> {
    let mut trusted = rustls_native_certs::load_native_certs().certs;
    if let Some(directory) = var_os(CERTIFICATES_VARIABLE).filter(|directory| !directory.is_empty()) {
        let authorities =
            CertificateDer::pem_file_iter(Path::new(&directory).join(certificates::AUTHORITY_FILE));
        trusted.extend(authorities.into_iter().flatten().flatten());
    }
    expecting_from(address, config, trusted)
        .map_err(|error| CliError::Failed(format!("{CERTIFICATES_VARIABLE}: {error}")))
}

/// The same with only these authorities.
pub(crate) fn expecting_from(
    address: Ipv6Addr,
    config: Arc<ClientConfig>,
    authorities: Vec<CertificateDer<'static>>,
) -> Result<Arc<ClientConfig>, VerifierBuilderError> {
    let mut trusted = RootCertStore::empty();
    trusted.add_parsable_certificates(authorities);

    let mut config = Arc::unwrap_or_clone(config);
    let usual = WebPkiServerVerifier::builder_with_provider(trusted.into(), config.crypto_provider().clone())
        .build()?;
    config.dangerous().set_certificate_verifier(Arc::new(ForAddress { usual, address }));
    config.enable_sni = false;
    Ok(Arc::new(config))
}

/// The usual checks, for another server name.
#[derive(Debug)]
struct ForAddress {
    usual: Arc<WebPkiServerVerifier>,
    address: Ipv6Addr,
}

impl ServerCertVerifier for ForAddress {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.usual.verify_server_cert(own, chain, &self.address.into(), ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.usual.verify_tls12_signature(message, own, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.usual.verify_tls13_signature(message, own, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.usual.supported_verify_schemes()
    }
}
