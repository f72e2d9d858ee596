//! Creates the certificates of a cluster: those of its authority, and those that the authority signs for nodes and
//! operators. This module decides what they contain and how long they are valid. [`super::certificates`] reads them.

use super::certificates::{Holder, NODE_HOST, Role};
use rcgen::string::Ia5String;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, SanType,
};
use std::time::Duration;
use time::OffsetDateTime;

const DAY: Duration = Duration::from_secs(86_400);
/// How long an authority is valid.
pub const AUTHORITY_DAYS: u32 = 3650;
/// Certificates are valid from this long before their creation, because clocks differ.
pub(super) const CLOCKS_DIFFER: Duration = Duration::from_secs(3600);
/// Addresses by which a node is reached on its own machine. Every node's certificate has them.
const OWN_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// A certificate with its private key, both as PEM.
pub struct Issued {
    /// The certificate.
    pub certificate: String,
    /// The private key.
    pub key: String,
}

/// A certificate could not be created.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AuthorityError {
    /// The certificate or key of the authority cannot be used.
    #[error("the authority's certificate or key cannot be used: {0}")]
    Unusable(String),
    /// A host or name cannot be part of a certificate.
    #[error("{0:?} cannot be in a certificate: give host names or IP addresses without a port")]
    Host(String),
    /// The cryptography has failed.
    #[error("a certificate could not be created: {0}")]
    Creation(String),
}

impl From<rcgen::Error> for AuthorityError {
    fn from(error: rcgen::Error) -> Self {
        Self::Creation(error.to_string())
    }
}

/// Signs certificates of one cluster.
pub struct Authority {
    cluster: String,
    issuer: Issuer<'static, KeyPair>,
}

fn date(since_epoch: Duration) -> OffsetDateTime {
    let seconds = i64::try_from(since_epoch.as_secs()).unwrap_or(i64::MAX);
    OffsetDateTime::from_unix_timestamp(seconds).unwrap_or(OffsetDateTime::UNIX_EPOCH)
}

/// With TLS 1.2, a client must offer the curve of the certificate. Some proxies offer only this one.
fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

/// What all certificates have in common.
fn parameters(
    holder: &Holder,
    hosts: &[String],
    now: Duration,
    lifetime: Duration,
) -> Result<CertificateParams, AuthorityError> {
    let mut parameters = CertificateParams::default();
    for host in hosts {
        let name = match host.parse() {
            Ok(address) => SanType::IpAddress(address),
            Err(_) if host.is_empty() || host.contains([':', '/', ' ', ',']) => {
                return Err(AuthorityError::Host(host.clone()));
            }
            Err(_) => SanType::DnsName(
                Ia5String::try_from(host.as_str()).map_err(|_| AuthorityError::Host(host.clone()))?,
            ),
        };
        if !parameters.subject_alt_names.contains(&name) {
            parameters.subject_alt_names.push(name);
        }
    }

    let uri = Ia5String::try_from(holder.to_string())?;
    parameters.subject_alt_names.push(SanType::URI(uri));

    parameters.distinguished_name = DistinguishedName::new();
    parameters
        .distinguished_name
        .push(DnType::OrganizationName, format!("ringwork cluster {}", holder.cluster));
    parameters.distinguished_name.push(DnType::CommonName, holder.name.clone());

    parameters.not_before = date(now.saturating_sub(CLOCKS_DIFFER));
    parameters.not_after = date(now + lifetime);
    parameters.use_authority_key_identifier_extension = true;
    Ok(parameters)
}

impl Authority {
    /// Creates the authority of a cluster. `now` is the time since 1970.
    pub fn create(cluster: &str, now: Duration) -> Result<Issued, AuthorityError> {
        let holder =
            Holder { cluster: cluster.to_owned(), role: Role::Authority, name: "authority".to_owned() };
        let mut parameters = parameters(&holder, &[], now, DAY * AUTHORITY_DAYS)?;
        parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = new_key()?;
        let certificate = parameters.self_signed(&key)?;
        Ok(Issued { certificate: certificate.pem(), key: key.serialize_pem() })
    }

    /// An existing authority. Of several certificates the first one is used.
    pub fn open(certificate: &str, key: &str) -> Result<Self, AuthorityError> {
        let unusable = |error: String| AuthorityError::Unusable(error);
        let holder = Holder::of_pem(certificate.as_bytes()).map_err(unusable)?;
        if holder.role != Role::Authority {
            return Err(unusable(format!("it is the certificate of {holder}, not of an authority")));
        }
        Self::open_for(&holder.cluster, certificate, key)
    }

    /// Any authority, such as that of a company, signing for `cluster`.
    pub fn open_for(cluster: &str, certificate: &str, key: &str) -> Result<Self, AuthorityError> {
        let unusable = |error: &dyn std::fmt::Display| AuthorityError::Unusable(error.to_string());
        let key = KeyPair::from_pem(key).map_err(|error| {
            unusable(&format!("{error}; convert the key with 'openssl pkcs8 -topk8 -nocrypt'"))
        })?;

        // With another key or an ordinary certificate, signing works, but no node accepts the result.
        let (_, pem) =
            x509_parser::pem::parse_x509_pem(certificate.as_bytes()).map_err(|error| unusable(&error))?;
        let parsed = pem.parse_x509().map_err(|error| unusable(&error))?;
        if !parsed.is_ca() {
            return Err(unusable(&"the first certificate is not that of an authority"));
        }
        if *parsed.public_key().subject_public_key.data != *key.public_key_raw() {
            return Err(unusable(&"the key does not belong to the first certificate"));
        }

        let issuer = Issuer::from_ca_cert_pem(certificate, key).map_err(|error| unusable(&error))?;
        Ok(Self { cluster: cluster.to_owned(), issuer })
    }

    /// The cluster.
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// The same authority, signing for a cluster of another name. Nodes of the two clusters do not accept each other.
    pub fn signing_for(self, cluster: &str) -> Self {
        Self { cluster: cluster.to_owned(), ..self }
    }

    /// A certificate for a node, which is reached at `hosts`.
    pub fn for_node(
        &self,
        name: &str,
        hosts: &[String],
        now: Duration,
        days: u32,
    ) -> Result<Issued, AuthorityError> {
        self.for_node_during(name, hosts, now, DAY * days)
    }

    pub(super) fn for_node_during(
        &self,
        name: &str,
        hosts: &[String],
        now: Duration,
        lifetime: Duration,
    ) -> Result<Issued, AuthorityError> {
        let hosts: Vec<String> =
            hosts.iter().cloned().chain(OWN_HOSTS.map(str::to_owned)).chain([NODE_HOST.to_owned()]).collect();
        let usages = [ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        self.issue(Role::Node, name, &hosts, now, lifetime, &usages)
    }

    /// A certificate for an operator, who may do everything on the nodes of the cluster.
    pub fn for_operator(&self, name: &str, now: Duration, days: u32) -> Result<Issued, AuthorityError> {
        self.issue(Role::Operator, name, &[], now, DAY * days, &[ExtendedKeyUsagePurpose::ClientAuth])
    }

    fn issue(
        &self,
        role: Role,
        name: &str,
        hosts: &[String],
        now: Duration,
        lifetime: Duration,
        usages: &[ExtendedKeyUsagePurpose],
    ) -> Result<Issued, AuthorityError> {
        let holder = Holder { cluster: self.cluster.clone(), role, name: name.to_owned() };
        let mut parameters = parameters(&holder, hosts, now, lifetime)?;
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages = usages.to_vec();
        let key = new_key()?;
        let certificate = parameters.signed_by(&key, &self.issuer)?;
        Ok(Issued { certificate: certificate.pem(), key: key.serialize_pem() })
    }
}
