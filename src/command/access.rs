//! The credentials of commands and the certificate authorities they trust. Both come from the environment, because
//! other users of the machine can read a command line.

use super::client::CliError;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ringwork_runtime::net::certificates;
use rustls::ClientConfig;
use std::env::var_os;
use std::path::Path;
use std::sync::Arc;

/// The environment variable with a token, or with name and password as `NAME:PASSWORD`.
pub const LOGIN_VARIABLE: &str = "RINGWORK_LOGIN";
/// The environment variable that names the directory with the cluster's CA certificate and, for operators, their client
/// certificate.
pub const CERTIFICATES_VARIABLE: &str = "RINGWORK_CERTIFICATES";

/// The header `Authorization` of requests, if there is a login.
pub(crate) fn authorization() -> Option<String> {
    let login = var_os(LOGIN_VARIABLE)?.into_string().ok().filter(|login| !login.is_empty())?;
    Some(match login.contains(':') {
        true => format!("Basic {}", STANDARD.encode(login)),
        false => format!("Bearer {login}"),
    })
}

/// The TLS configuration for HTTPS. It also trusts the system's certificate authorities, because a node may present a
/// certificate issued by one of them.
pub(crate) fn encryption() -> Result<Arc<ClientConfig>, CliError> {
    let trusted = rustls_native_certs::load_native_certs().certs;
    if let Some(directory) = var_os(CERTIFICATES_VARIABLE).filter(|directory| !directory.is_empty()) {
        return certificates::for_client(Path::new(&directory), trusted)
            .map_err(|error| CliError::Failed(format!("{CERTIFICATES_VARIABLE}: {error}")));
    }
    certificates::for_client_that_trusts(trusted)
        .map_err(|error| CliError::Failed(format!("cannot use the certificates of the system: {error}")))
}
