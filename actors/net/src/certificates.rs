//! The certificates of a node: read from a directory, and read again when the files change. They prove that a node or
//! an operator belongs to the cluster, and encrypt connections. This module decides which files are used and which
//! certificates are accepted. It opens no connections.
//!
//! A certificate says whose it is in a URI: `ringwork://CLUSTER/node/NAME`. The name of the cluster in it is chosen
//! when the authority is created. So an authority that signs for two clusters does not make them one.

use super::authority::Issued;
use super::revocation::{Revocations, Shown};
use super::secret::{self, AUTHORITY_KEY_FILE, SelfIssuing};
use super::tolerant::{ConfirmedMs, Tolerant};
use arc_swap::{ArcSwap, ArcSwapOption};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use ringwork_platform::locks::locked;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use std::fmt;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use x509_parser::extensions::GeneralName;

/// The certificates of the authorities that are trusted.
pub const AUTHORITY_FILE: &str = "authority.pem";
/// The certificate of the node or operator, with those between it and the authority.
pub const CERTIFICATE_FILE: &str = "certificate.pem";
/// Its private key.
pub const KEY_FILE: &str = "key.pem";
/// A certificate from elsewhere that clients are shown, if there is one.
pub const HTTPS_CERTIFICATE_FILE: &str = "https-certificate.pem";
/// Its private key.
pub const HTTPS_KEY_FILE: &str = "https-key.pem";
const FILES: [&str; 6] =
    [AUTHORITY_FILE, AUTHORITY_KEY_FILE, CERTIFICATE_FILE, KEY_FILE, HTTPS_CERTIFICATE_FILE, HTTPS_KEY_FILE];

/// The host name that the certificates of all nodes have. Nodes change their addresses, so they check this name and the
/// URI instead.
pub const NODE_HOST: &str = "node.ringwork.internal";

/// Maximum size of a file.
const FILE_BYTES_MAX: u64 = 1024 * 1024;
/// Permissions that a private key must not have: access for everybody.
const MODE_OF_OTHERS: u32 = 0o007;
const SCHEME: &str = "ringwork://";
/// Characters of names that a URI cannot have.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// What the holder of a certificate is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// It signs the others.
    Authority,
    /// A node.
    Node,
    /// A person or program that may do everything over HTTPS.
    Operator,
}

impl Role {
    const ALL: [(Self, &str); 3] =
        [(Self::Authority, "authority"), (Self::Node, "node"), (Self::Operator, "operator")];

    pub(super) fn word(self) -> &'static str {
        Self::ALL.iter().find(|(role, _)| *role == self).map_or("", |(_, word)| word)
    }
}

/// Whose certificate it is.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Holder {
    /// The cluster.
    pub cluster: String,
    /// What it is.
    pub role: Role,
    /// Its name.
    pub name: String,
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let encoded = |text| utf8_percent_encode(text, ENCODED);
        write!(f, "{SCHEME}{}/{}/{}", encoded(&self.cluster), self.role.word(), encoded(&self.name))
    }
}

impl FromStr for Holder {
    type Err = ();

    fn from_str(uri: &str) -> Result<Self, ()> {
        let mut parts = uri.strip_prefix(SCHEME).ok_or(())?.split('/');
        let mut next = || {
            let decoded = percent_decode_str(parts.next()?).decode_utf8().ok()?;
            (!decoded.is_empty() && !decoded.contains(char::is_control)).then(|| decoded.into_owned())
        };
        let cluster = next().ok_or(())?;
        let role = next().ok_or(())?;
        let name = next().ok_or(())?;
        let (role, _) = Role::ALL.into_iter().find(|(_, word)| *word == role).ok_or(())?;
        if parts.next().is_some() {
            return Err(());
        }
        Ok(Self { cluster, role, name })
    }
}

impl Holder {
    /// The holder of a certificate. The error is a sentence.
    pub fn of(certificate: &[u8]) -> Result<Self, String> {
        Details::of(certificate).map(|details| details.holder)
    }

    /// The holder of the first certificate in a text.
    pub fn of_pem(text: &[u8]) -> Result<Self, String> {
        Details::of_pem(text).map(|details| details.holder)
    }
}

/// What a certificate says.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Details {
    /// Whose it is.
    pub holder: Holder,
    /// The end of its validity, since 1970.
    pub expires: Duration,
    /// The names of its hosts.
    pub host_names: Vec<String>,
}

impl Details {
    /// Those of a certificate in binary form. The error is a sentence.
    pub fn of(certificate: &[u8]) -> Result<Self, String> {
        let Summary { holder, expires, mut hosts, .. } = Summary::of(certificate)?;
        let holder = holder.ok_or("the certificate does not say that it is for a ringwork cluster")?;
        hosts.retain(|host| host.parse::<IpAddr>().is_err());
        Ok(Self { holder, expires, host_names: hosts })
    }

    /// Those of all certificates in a text.
    pub fn all_of_pem(text: &[u8]) -> Result<Vec<Self>, String> {
        let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text).collect();
        certificates.map_err(|error| error.to_string())?.iter().map(|one| Self::of(one)).collect()
    }

    /// Those of the first certificate in a text.
    pub fn of_pem(text: &[u8]) -> Result<Self, String> {
        let certificate =
            CertificateDer::from_pem_slice(text).map_err(|_| "there is no certificate in it".to_owned())?;
        Self::of(&certificate)
    }
}

/// What any certificate says, also one from elsewhere.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Summary {
    /// Whose it is, if it is for a ringwork cluster.
    pub holder: Option<Holder>,
    /// Its subject.
    pub subject: String,
    /// The end of its validity, since 1970.
    pub expires: Duration,
    /// The names and addresses of its hosts.
    pub hosts: Vec<String>,
}

impl Summary {
    fn of(certificate: &[u8]) -> Result<Self, String> {
        let (_, parsed) = x509_parser::parse_x509_certificate(certificate)
            .map_err(|error| format!("it is no certificate: {error}"))?;
        let expires =
            Duration::from_secs(u64::try_from(parsed.validity().not_after.timestamp()).unwrap_or_default());

        let mut holder = None;
        let mut hosts = Vec::new();
        for name in parsed
            .subject_alternative_name()
            .ok()
            .flatten()
            .iter()
            .flat_map(|names| &names.value.general_names)
        {
            match *name {
                GeneralName::DNSName(host) if host != NODE_HOST => hosts.push(host.to_owned()),
                GeneralName::IPAddress(bytes) => {
                    let address = <[u8; 4]>::try_from(bytes)
                        .map(IpAddr::from)
                        .or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
                    hosts.extend(address.map(|address| address.to_string()));
                }
                GeneralName::URI(uri) => holder = holder.or_else(|| uri.parse().ok()),
                _ => {}
            }
        }
        Ok(Self { holder, subject: parsed.subject().to_string(), expires, hosts })
    }

    /// Those of all certificates in a file.
    pub fn all_in(path: &Path) -> Result<Vec<Self>, CertificateError> {
        read_certificates(path)?.iter().map(|one| Self::of(one).map_err(|why| wrong(path, why))).collect()
    }
}

/// The files cannot be used. The certificates that were used before remain in use.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}: {why}", path.display())]
pub struct CertificateError {
    /// The file.
    pub path: PathBuf,
    /// The reason and the remedy.
    pub why: String,
}

/// The contents of a directory with certificates.
struct Material {
    authorities: Arc<RootCertStore>,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    details: Details,
    /// What clients are shown instead.
    https: Option<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)>,
    first_expiry: (Duration, &'static str),
}

pub(super) fn wrong(path: &Path, why: impl fmt::Display) -> CertificateError {
    CertificateError { path: path.to_owned(), why: why.to_string() }
}

pub(super) fn read(path: &Path) -> Result<Vec<u8>, CertificateError> {
    let size = std::fs::metadata(path).map_err(|error| wrong(path, error))?.len();
    if size > FILE_BYTES_MAX {
        return Err(wrong(path, format!("it has {size} bytes, at most {FILE_BYTES_MAX} are read")));
    }
    std::fs::read(path).map_err(|error| wrong(path, error))
}

fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, CertificateError> {
    let text = read(path)?;
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&text).collect();
    match certificates {
        Ok(certificates) if !certificates.is_empty() => Ok(certificates),
        Ok(_) => Err(wrong(path, "there is no certificate in it; it has to be a PEM file")),
        Err(error) => Err(wrong(path, error)),
    }
}

fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, CertificateError> {
    let mode = std::fs::metadata(path).map_err(|error| wrong(path, error))?.mode();
    if mode & MODE_OF_OTHERS != 0 {
        return Err(wrong(
            path,
            "everybody on this machine can read this private key; run 'chmod 600' on it",
        ));
    }
    let text = read(path)?;
    PrivateKeyDer::from_pem_slice(&text).map_err(|error| wrong(path, format!("no private key: {error}")))
}

fn read_authorities(path: &Path) -> Result<Arc<RootCertStore>, CertificateError> {
    let mut authorities = RootCertStore::empty();
    for certificate in read_certificates(path)? {
        authorities.add(certificate).map_err(|error| wrong(path, error))?;
    }
    Ok(Arc::new(authorities))
}

impl Material {
    /// A certificate that was `issued` a moment ago takes the place of the one in the files.
    fn read(directory: &Path, issued: Option<Issued>) -> Result<Self, CertificateError> {
        let file = |name| directory.join(name);
        let pair = |certificate, key_file| {
            let chain = read_certificates(&file(certificate))?;
            let key = read_key(&file(key_file))?;
            Summary::all_in(&file(certificate))?;
            match CertifiedKey::from_der(chain.clone(), key.clone_key(), &provider()) {
                Ok(_) => Ok((chain, key)),
                Err(error) => {
                    Err(wrong(&file(certificate), format!("it cannot be used with {key_file}: {error}")))
                }
            }
        };
        let (chain, key) = match issued {
            Some(Issued { certificate, key }) => {
                let unreadable = |error| wrong(directory, error);
                let certificate =
                    CertificateDer::from_pem_slice(certificate.as_bytes()).map_err(unreadable)?;
                (vec![certificate], PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(unreadable)?)
            }
            None => pair(CERTIFICATE_FILE, KEY_FILE)?,
        };
        let first = chain.first().map_or(&[][..], |first| first);
        let details = Details::of(first).map_err(|why| wrong(&file(CERTIFICATE_FILE), why))?;
        let https = file(HTTPS_CERTIFICATE_FILE)
            .exists()
            .then(|| pair(HTTPS_CERTIFICATE_FILE, HTTPS_KEY_FILE))
            .transpose()?;
        let authorities = read_authorities(&file(AUTHORITY_FILE))?;

        // The first certificate of each file is in use. Further authorities are being phased out.
        let expiry = |name| Some((Summary::all_in(&file(name)).ok()?.first()?.expires, name));
        let others = [HTTPS_CERTIFICATE_FILE, AUTHORITY_FILE].into_iter().filter_map(expiry);
        let first_expiry = others.fold((details.expires, CERTIFICATE_FILE), Ord::min);
        Ok(Self { authorities, chain, key, details, https, first_expiry })
    }
}

/// The cryptography provider. The other one needs a C compiler; this one has no post-quantum key exchange.
#[allow(deprecated)]
pub fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// The certificate of this node, ready for use.
pub struct OwnCertificate {
    /// What it says.
    pub details: Details,
    /// The file that expires first, and when: this certificate, that of its authority, or the one that clients are
    /// shown.
    pub first_expiry: (Duration, &'static str),
    /// Rises with each change of the files.
    pub version: u64,
    /// For connections to other nodes.
    pub(super) to_nodes: Arc<ClientConfig>,
    /// For connections from other nodes.
    pub(super) from_nodes: Arc<ServerConfig>,
    /// For connections of clients. They may show a certificate of the cluster.
    pub from_clients: Arc<ServerConfig>,
    pub(super) shown: Option<Shown>,
}

impl OwnCertificate {
    /// `confirmed_ms` is given if the nodes sign their own certificates.
    fn new(
        material: Material,
        version: u64,
        confirmed_ms: Option<&ConfirmedMs>,
    ) -> Result<Self, rustls::Error> {
        let Material { authorities, chain, key, details, https, first_expiry } = material;
        let shown = chain.first().and_then(|own| Shown::of(own).ok());
        let builder = || WebPkiClientVerifier::builder_with_provider(authorities.clone(), provider());
        let unusable =
            |error: rustls::server::VerifierBuilderError| rustls::Error::General(error.to_string());

        let mut of_nodes = builder().build().map_err(unusable)?;
        if let Some(confirmed_ms) = confirmed_ms.cloned() {
            of_nodes = Arc::new(Tolerant { verifier: of_nodes, confirmed_ms });
        }

        let mut from_nodes = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(of_nodes)
            .with_single_cert(chain.clone(), key.clone_key())?;
        // Each connection shows its certificates anew, so that expired and replaced ones are noticed.
        from_nodes.session_storage = Arc::new(NoServerSessionStorage {});
        from_nodes.send_tls13_tickets = 0;

        let mut to_nodes = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])?
            .with_root_certificates(authorities.clone())
            .with_client_auth_cert(chain.clone(), key.clone_key())?;
        to_nodes.resumption = Resumption::disabled();
        if let Some(confirmed_ms) = confirmed_ms.cloned() {
            let verifier = WebPkiServerVerifier::builder_with_provider(authorities.clone(), provider());
            let tolerant = Tolerant { verifier: verifier.build().map_err(unusable)?, confirmed_ms };
            to_nodes.dangerous().set_certificate_verifier(Arc::new(tolerant));
        }

        let (chain, key) = https.unwrap_or((chain, key));
        let mut from_clients = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13, &TLS12])?
            .with_client_cert_verifier(builder().allow_unauthenticated().build().map_err(unusable)?)
            .with_single_cert(chain, key)?;
        from_clients.alpn_protocols = vec![b"http/1.1".to_vec()];

        Ok(Self {
            shown,
            details,
            first_expiry,
            version,
            to_nodes: Arc::new(to_nodes),
            from_nodes: Arc::new(from_nodes),
            from_clients: Arc::new(from_clients),
        })
    }
}

/// What shows whether a file or its permissions have changed.
type Stamp = (u64, u64, i64, i64);

/// A node's current certificate and the cluster's revocations; the files are read again when they change.
pub struct Certificates {
    directory: PathBuf,
    /// The node that they have to be for.
    node: Option<String>,
    /// Set if the directory has the cluster's secret, and no certificate of the node.
    issuing: Option<SelfIssuing>,
    confirmed_ms: ConfirmedMs,
    current: ArcSwapOption<OwnCertificate>,
    files: Mutex<Files>,
    required: AtomicBool,
    /// The node does not know whether certificates are required.
    distrusts_plain: AtomicBool,
    revocations: ArcSwap<Revocations>,
    /// Rises with each change of `revocations`.
    revocations_version: AtomicU64,
}

#[derive(Default)]
struct Files {
    stamps: Option<[Option<Stamp>; FILES.len()]>,
    version: u64,
}

impl Certificates {
    /// Reads the certificates in `directory`. Without any, there are none until they are put there.
    pub fn open(directory: &Path) -> Result<Arc<Self>, CertificateError> {
        Self::open_for(directory, None)
    }

    /// As `open`, and refuses certificates that are for another node than this one.
    pub fn open_for(directory: &Path, node: Option<&str>) -> Result<Arc<Self>, CertificateError> {
        Self::open_with(directory, node, None)
    }

    /// Signs the node's certificate with the secret in `directory`. [`Self::read_again`] renews it when that is due.
    #[doc(hidden)]
    pub fn open_secret(directory: &Path, issuing: SelfIssuing) -> Result<Arc<Self>, CertificateError> {
        Self::open_with(directory, None, Some(issuing))
    }

    /// Whether the node signs its own certificates.
    #[doc(hidden)]
    pub fn are_self_issued(&self) -> bool {
        self.issuing.is_some()
    }

    fn open_with(
        directory: &Path,
        node: Option<&str>,
        issuing: Option<SelfIssuing>,
    ) -> Result<Arc<Self>, CertificateError> {
        let certificates = Self {
            directory: directory.to_owned(),
            node: node.map(str::to_owned),
            issuing,
            confirmed_ms: ConfirmedMs::default(),
            current: ArcSwapOption::empty(),
            files: Mutex::default(),
            required: AtomicBool::new(false),
            distrusts_plain: AtomicBool::new(false),
            revocations: ArcSwap::default(),
            revocations_version: AtomicU64::new(0),
        };
        certificates.read_again()?;
        Ok(Arc::new(certificates))
    }

    /// The directory.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Reads the files again if they have changed. Returns whether other certificates are in use now.
    pub fn read_again(&self) -> Result<bool, CertificateError> {
        let stamp = |name: &str| {
            let file = std::fs::metadata(self.directory.join(name)).ok()?;
            Some((file.ino(), file.len(), file.ctime(), file.ctime_nsec()))
        };
        let stamps = FILES.map(stamp);
        let mut files = locked(&self.files);
        let issuing = self.issuing.as_ref();
        let is_due =
            issuing.zip(self.current()).is_some_and(|(issuing, own)| issuing.is_due(own.details.expires));
        if files.stamps == Some(stamps) && !is_due {
            return Ok(false);
        }

        // Without a certificate the node goes on with the one that it has: the files may be replaced just now.
        if issuing.is_none() && !self.directory.join(CERTIFICATE_FILE).exists() {
            return Ok(false);
        }

        let issued = issuing.map(|issuing| issuing.issue(&self.directory)).transpose()?;
        let material = Material::read(&self.directory, issued)?;
        let certificate = self.directory.join(CERTIFICATE_FILE);
        if material.details.holder.role != Role::Node {
            let why = format!("it is for {}, and a node needs one for a node", material.details.holder);
            return Err(wrong(&certificate, why));
        }
        let name = &material.details.holder.name;
        if let Some(node) = self.node.as_ref().filter(|node| *node != name) {
            return Err(wrong(&certificate, format!("it is for node {name}, and this one is called {node}")));
        }

        let version = files.version + 1;
        let confirmed_ms = issuing.map(|_| &self.confirmed_ms);
        let own = OwnCertificate::new(material, version, confirmed_ms)
            .map_err(|error| wrong(&certificate, error))?;
        *files = Files { stamps: Some(stamps), version };
        self.current.store(Some(Arc::new(own)));
        Ok(true)
    }

    /// Sets the time by which the self-signed certificates of other nodes expire, if the machine's clock is ahead.
    #[doc(hidden)]
    pub fn set_confirmed_ms(&self, confirmed_ms: u64) {
        self.confirmed_ms.store(confirmed_ms, Ordering::Relaxed);
    }

    /// The certificate in use.
    pub fn current(&self) -> Option<Arc<OwnCertificate>> {
        self.current.load_full()
    }

    /// Whether connections without certificates are refused.
    pub fn is_required(&self) -> bool {
        self.required.load(Ordering::Relaxed)
            || self.distrusts_plain.load(Ordering::Relaxed) && self.current.load().is_some()
    }

    /// Requires certificates from others while this node has one itself, whatever the setting says.
    pub fn distrust_plain(&self, distrusts: bool) {
        self.distrusts_plain.store(distrusts, Ordering::Relaxed);
    }

    /// Whether the cluster has revoked a certificate.
    #[doc(hidden)]
    pub fn is_revoked(&self, certificate: &Shown) -> bool {
        self.revocations.load().contains(certificate)
    }

    /// Whether this node knows that its own certificate is revoked.
    #[doc(hidden)]
    pub fn is_own_revoked(&self) -> bool {
        self.current().is_some_and(|own| own.shown.as_ref().is_some_and(|shown| self.is_revoked(shown)))
    }

    /// Replaces the list of revoked certificates.
    pub fn set_revocations(&self, revocations: Revocations) {
        if **self.revocations.load() != revocations {
            self.revocations.store(Arc::new(revocations));
            self.revocations_version.fetch_add(1, Ordering::Release);
        }
    }

    /// Changes whenever a certificate was revoked.
    #[doc(hidden)]
    pub fn revocations_version(&self) -> u64 {
        self.revocations_version.load(Ordering::Acquire)
    }

    /// Refuses connections without certificates from now on, or accepts them again.
    pub fn require(&self, required: bool) {
        self.required.store(required, Ordering::Relaxed);
    }
}

impl fmt::Debug for Certificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "certificates in {}", self.directory.display())
    }
}

/// How a client connects to nodes: with the certificates in `directory`, which may be those of an operator, or the
/// cluster's secret. With neither, only the nodes show theirs. `also_trusted` are more authorities, for nodes that show
/// clients a certificate from elsewhere.
pub fn for_client(
    directory: &Path,
    also_trusted: impl IntoIterator<Item = CertificateDer<'static>>,
) -> Result<Arc<ClientConfig>, CertificateError> {
    let with_others = |authorities: Arc<RootCertStore>| {
        let mut authorities = Arc::unwrap_or_clone(authorities);
        authorities.add_parsable_certificates(also_trusted);
        authorities
    };
    let unusable = |error: rustls::Error| wrong(directory, error);
    let builder = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13, &TLS12])
        .map_err(unusable)?;
    let has_own = directory.join(CERTIFICATE_FILE).exists();
    let has_secret = !has_own && secret::is_in(directory);
    let issued = has_secret.then(|| secret::issue_for_operator(directory)).transpose()?;
    if !has_own && !has_secret {
        let authorities = read_authorities(&directory.join(AUTHORITY_FILE))?;
        return Ok(Arc::new(builder.with_root_certificates(with_others(authorities)).with_no_client_auth()));
    }
    let Material { authorities, chain, key, .. } = Material::read(directory, issued)?;
    let config = builder.with_root_certificates(with_others(authorities)).with_client_auth_cert(chain, key);
    config.map(Arc::new).map_err(unusable)
}

/// How a client connects to nodes whose certificates are signed by one of these authorities.
pub fn for_client_that_trusts(
    authorities: impl IntoIterator<Item = CertificateDer<'static>>,
) -> Result<Arc<ClientConfig>, rustls::Error> {
    let mut trusted = RootCertStore::empty();
    trusted.add_parsable_certificates(authorities);
    let builder =
        ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13, &TLS12])?;
    Ok(Arc::new(builder.with_root_certificates(trusted).with_no_client_auth()))
}

#[cfg(test)]
mod tests;
