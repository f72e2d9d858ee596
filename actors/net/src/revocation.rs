//! Revoked certificates. They are entries of the cluster's metadata, so every member knows them. An entry names one
//! certificate by its serial number, or all certificates of a holder that were issued before some time.

use super::authority::CLOCKS_DIFFER;
use super::certificates::{Details, OwnCertificate};
use ringwork_core::cluster::membership::{ClusterState, Status};
use ringwork_core::cluster::metadata::{At, EntryRefusal, Metadata, NamespaceName};
use ringwork_core::ids::NodeId;
use ringwork_core::wire::{Wire, from_stored, stored};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde::{Deserialize, Serialize};

pub const NAMESPACE: &str = "revocations";
/// By node id, the certificates of members that have joined under another name than the one in their certificate.
const RENAMED_NAMESPACE: &str = "renamed-certificates";

/// The fields that identify a certificate.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Shown {
    /// Whose it is, and until when.
    pub details: Details,
    /// Its serial number.
    pub serial: String,
    /// When it was issued, in seconds since 1970.
    issued_s: u64,
}

impl Shown {
    /// Reads a certificate in binary form. The error is a sentence.
    pub fn of(certificate: &[u8]) -> Result<Self, String> {
        let details = Details::of(certificate)?;
        let (_, parsed) =
            x509_parser::parse_x509_certificate(certificate).map_err(|error| error.to_string())?;
        let valid_from_s = u64::try_from(parsed.validity().not_before.timestamp()).unwrap_or_default();
        Ok(Self {
            details,
            serial: parsed.serial.to_str_radix(16),
            issued_s: valid_from_s + CLOCKS_DIFFER.as_secs(),
        })
    }

    /// Reads the first certificate in a text.
    pub fn of_pem(text: &[u8]) -> Result<Self, String> {
        Self::of(&CertificateDer::from_pem_slice(text).map_err(|_| "there is no certificate in it")?)
    }

    fn holder(&self) -> String {
        format!("{} {}", self.details.holder.role.word(), self.details.holder.name)
    }
}

/// One entry.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Revocation {
    /// Such as `node n2`.
    holder: String,
    serial: Option<String>,
    /// In seconds since 1970.
    issued_before: Option<u64>,
}

impl Wire for Revocation {}

impl Revocation {
    /// Revokes this certificate.
    pub fn of(certificate: &Shown) -> Self {
        Self { holder: certificate.holder(), serial: Some(certificate.serial.clone()), issued_before: None }
    }

    /// Revokes the earlier certificates of the same holder.
    pub fn of_older_than(certificate: &Shown) -> Self {
        Self { holder: certificate.holder(), serial: None, issued_before: Some(certificate.issued_s) }
    }

    /// Adds it to the metadata.
    pub fn add_to(&self, metadata: &mut Metadata, at: At) -> Result<(), EntryRefusal> {
        let which =
            self.serial.clone().unwrap_or_else(|| format!("before {}", self.issued_before.unwrap_or(0)));
        self.put(metadata, &format!("{} {which}", self.holder), at)
    }

    fn put(&self, metadata: &mut Metadata, key: &str, at: At) -> Result<(), EntryRefusal> {
        metadata.put(&NamespaceName::try_from(NAMESPACE)?, key, stored(self).unwrap_or_default(), at)
    }
}

/// All entries.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, schemars::JsonSchema)]
pub struct Revocations(Vec<Revocation>);

impl Revocations {
    /// Reads them from the metadata.
    pub fn of(metadata: &Metadata) -> Self {
        let Some(entries) =
            NamespaceName::try_from(NAMESPACE).ok().and_then(|name| metadata.namespace(&name))
        else {
            return Self::default();
        };
        // Several members may note a removal. The earliest time is nearest to it.
        let earliest = |key| {
            let versions =
                entries.siblings(key).filter_map(|version| from_stored::<Revocation>(&version.value).ok());
            versions.min_by_key(|revocation| revocation.issued_before)
        };
        let revokes = |entry: &Revocation| entry.serial.is_some() || entry.issued_before.is_some();
        Self(entries.keys().filter_map(earliest).filter(revokes).collect())
    }

    pub(super) fn contains(&self, certificate: &Shown) -> bool {
        self.0.iter().any(|entry| {
            let is_named = entry.serial.as_ref() == Some(&certificate.serial);
            (is_named || entry.issued_before > Some(certificate.issued_s))
                && entry.holder == certificate.holder()
        })
    }
}

/// Protects the certificate of a node whose name still belongs to the member that it is to replace. The removal of
/// that member would revoke it.
#[doc(hidden)]
pub fn spare_own(metadata: &mut Metadata, state: &ClusterState, me: NodeId, own: &OwnCertificate, at: At) {
    let is_renamed =
        |own: &&Shown| state.member(me).is_some_and(|it| *it.name.value() != own.details.holder.name);
    let (Some(own), Ok(namespace)) = (own.shown.as_ref().filter(is_renamed), RENAMED_NAMESPACE.try_into())
    else {
        return;
    };

    let key = me.to_string();
    let value = stored(&Revocation::of_older_than(own)).unwrap_or_default();
    let is_noted = metadata.namespace(&namespace).and_then(|entries| entries.value(&key)) == Some(&value[..]);
    if !is_noted && let Err(error) = metadata.put(&namespace, &key, value, at) {
        tracing::warn!(%error, "cannot record the certificate of this node");
    }
}

/// Notes that the removal of this node revokes nothing. As the earliest, that note overrides those of other members.
#[doc(hidden)]
pub fn spare_removed(metadata: &mut Metadata, node: NodeId, name: &str, at: At) -> Result<(), EntryRefusal> {
    let note = Revocation { holder: format!("node {name}"), serial: None, issued_before: None };
    note.put(metadata, &format!("removed {node}"), at)
}

/// When the oldest certificate of this holder was issued that a present member uses.
fn oldest_in_use(metadata: &Metadata, state: &ClusterState, holder: &str) -> Option<u64> {
    let entries = metadata.namespace(&RENAMED_NAMESPACE.try_into().ok()?)?;
    let of_member =
        |(member, _): (NodeId, _)| from_stored::<Revocation>(entries.value(&member.to_string())?).ok();
    state
        .members()
        .filter_map(of_member)
        .filter(|entry| entry.holder == holder)
        .filter_map(|it| it.issued_before)
        .min()
}

/// Revokes the certificates that removed members have. A new node with the same name needs a new one.
pub fn revoke_removed(metadata: &mut Metadata, state: &ClusterState, at: At) {
    let Ok(namespace) = NamespaceName::try_from(NAMESPACE) else { return };
    for node in state.everybody().keys().filter(|node| state.status(**node) == Some(Status::Removed)) {
        let key = format!("removed {node}");
        let name = state.name_of(*node);
        let is_noted = metadata.namespace(&namespace).is_some_and(|entries| entries.value(&key).is_some());
        // The name may have been given to another node before this release.
        if is_noted || state.members().any(|(member, _)| state.name_of(member) == name) {
            continue;
        }

        let holder = format!("node {name}");
        let issued_before = oldest_in_use(metadata, state, &holder).or(Some(at.now.milliseconds() / 1000));
        if let Err(error) = (Revocation { holder, serial: None, issued_before }).put(metadata, &key, at) {
            tracing::warn!(%error, name, "cannot revoke the certificate of a removed node");
        }
    }
}
