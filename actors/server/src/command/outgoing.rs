//! The HTTP client for requests that leave a program.

use super::whole_body::WholeBodies;
use ringwork_net::certificates;
use rustls::ClientConfig;
use std::sync::{Arc, LazyLock};

/// The client that [`http_client`] makes.
pub type HttpClient = awc::Client;

/// Reading the system's certificates takes some milliseconds, so it is done once.
static ENCRYPTION: LazyLock<Result<Arc<ClientConfig>, rustls::Error>> = LazyLock::new(|| {
    let found = rustls_native_certs::load_native_certs();
    if found.certs.is_empty() {
        tracing::warn!(errors = ?found.errors, "no root certificates were found, so HTTPS requests will fail; \
             install ca-certificates, or set SSL_CERT_FILE");
    }
    certificates::for_client_that_trusts(found.certs)
});

/// A client for HTTP and HTTPS, for effects and the steps of workflows.
///
/// It trusts the system's root certificates, or those in `SSL_CERT_FILE` and `SSL_CERT_DIR`. It has no time limit for
/// an answer, because an effect or a step has its own. Its clones share their connections.
pub fn http_client() -> HttpClient {
    install_crypto_provider();
    let mut connector = awc::Connector::new();
    match &*ENCRYPTION {
        Ok(encryption) => connector = connector.rustls_0_23(encryption.clone()),
        Err(error) => tracing::error!(%error, "cannot set up TLS, so HTTPS requests will fail"),
    }
    awc::Client::builder().connector(connector).disable_timeout().wrap(WholeBodies).finish()
}

/// To be called before a connector is made. A program's other dependencies may give rustls a second provider, and awc
/// would then panic unless one is the default. One that the program has installed stays.
pub(crate) fn install_crypto_provider() {
    let _ = Arc::unwrap_or_clone(certificates::provider()).install_default();
}
