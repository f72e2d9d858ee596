//! Certificates for the measured servers, and what clients need to log in.

use crate::Outcome;
use crate::node::{Cluster, Programs, address, ask, until};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::{ClientConfig, RootCertStore, crypto};

pub const USER: &str = "load";

#[derive(Clone)]
pub struct Login {
    pub token: String,
    /// The file with the certificate that clients trust.
    pub authority: PathBuf,
    /// A client on the same machine may do without it.
    pub tls: Option<TlsConnector>,
}

fn output(command: &mut Command) -> Outcome<Vec<u8>> {
    let output = command.output()?;
    if output.status.success() {
        Ok(output.stdout)
    } else {
        Err(String::from_utf8_lossy(&output.stderr).into())
    }
}

/// Puts certificates where the nodes on these hosts look for them. Returns the directory for clients.
pub fn certify(programs: &Programs, directory: &Path, hosts: Range<u8>) -> Outcome<PathBuf> {
    let out = directory.join("certificates");
    let names = hosts.clone().map(|host| format!("n{host}={}", address(host, 0).ip()));
    output(Command::new(&programs.ringwork).args(["cert", "create", "--out"]).arg(&out).args(names))?;

    for name in hosts.map(|host| format!("n{host}")) {
        std::fs::create_dir_all(directory.join(&name))?;
        std::fs::rename(out.join(&name), directory.join(&name).join("certificates"))?;
    }
    Ok(out.join("operator"))
}

impl Login {
    /// Trusts the authority in a directory of certificates.
    #[allow(deprecated)] // the nodes use the same provider
    pub fn new(token: &str, certificates: &Path) -> Outcome<Self> {
        let authority = certificates.join("authority.pem");
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(&authority)?)?;

        let config = ClientConfig::builder_with_provider(crypto::ring::default_provider().into())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        Ok(Self { token: token.to_owned(), authority, tls: Some(Arc::new(config).into()) })
    }
}

/// A node on each host, with certificates. They require a login.
pub fn secured_cluster<'a>(
    hosts: Range<u8>,
    programs: &'a Programs,
    directory: &Path,
) -> Outcome<Cluster<'a>> {
    let certificates = certify(programs, directory, hosts.clone())?;
    let (mut cluster, _) = Cluster::start_at(hosts.start, programs, directory, hosts.len(), &[])?;
    let url = cluster.node(0)?.url();
    let run = |words: &[&str]| output(Command::new(&programs.ringwork).args(words).args(["--node", &url]));

    run(&["user", "add", "operator", "--role", "admin", "--token"])?;
    let added: serde_json::Value =
        serde_json::from_slice(&run(&["user", "add", USER, "--role", "writer", "--token", "--json"])?)?;
    let login = Login::new(added["token"].as_str().ok_or("no token")?, &certificates)?;

    let every = Duration::from_millis(200);
    until("security is required", every, || run(&["set", "security.required", "true"]).is_ok())?;
    for node in cluster.nodes.iter_mut().flatten() {
        until("a login is needed", every, || matches!(ask(node.http, "GET", "/admin/ring"), Ok((401, _))))?;
        node.login = Some(login.clone());
    }
    Ok(cluster)
}
