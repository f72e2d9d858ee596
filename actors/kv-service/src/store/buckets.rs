//! Changes to buckets and bucket types, which any node can make. [`ringwork_kv::directory`] validates them, and the
//! cluster metadata spreads them to every member.

use super::KvStore;
use ringwork_cluster::cluster::administration::AdministrationRefusal;
use ringwork_cluster::context::metadata;
use ringwork_core::cluster::metadata::{At, Metadata, Stage};
use ringwork_core::ids::NodeId;
use ringwork_kv::{BucketProps, DirectoryError, directory};
use ringwork_platform::locks::locked;
use serde_json::{Map, Value};
use std::sync::{Arc, Mutex};

/// Properties as parsed from a client's document by [`ringwork_kv::props::change::read_document`].
pub type AskedProps = Map<String, Value>;

/// Why a change was not made.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeFailure {
    /// The change is not allowed. Nothing was changed.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// The node could not make the change. If the code is `deadline`, it may still be applied; otherwise nothing was
    /// changed.
    #[error("{}", .0.detail)]
    Node(AdministrationRefusal),
}

impl KvStore {
    /// The types that were created, each with its stage.
    pub fn types(&self) -> Vec<(String, Stage)> {
        directory::types(&self.calls.core().node.metadata.current())
    }

    /// The properties of an active type.
    pub fn type_props(&self, bucket_type: &str) -> Result<BucketProps, DirectoryError> {
        let node = &self.calls.core().node;
        directory::type_props(&node.metadata.current(), bucket_type, self.calls.quorum_defaults())
    }

    async fn change(
        &self,
        change: impl FnOnce(&mut Metadata, At) -> Result<(), DirectoryError> + Send + 'static,
    ) -> Result<(), ChangeFailure> {
        let wrong = Arc::new(Mutex::new(None));
        let error_slot = wrong.clone();
        let changed = metadata::change(&self.calls.core().node, move |metadata, at| {
            change(metadata, at).map_err(|error| {
                let refusal = AdministrationRefusal::new("bad-properties", error.to_string());
                *locked(&error_slot) = Some(error);
                refusal
            })
        })
        .await;
        match (changed, locked(&wrong).take()) {
            (Ok(_), _) => Ok(()),
            (Err(_), Some(wrong)) => Err(ChangeFailure::Directory(wrong)),
            (Err(refusal), None) => Err(ChangeFailure::Node(refusal)),
        }
    }

    /// Creates a type, or replaces one that is not active yet. The type is ready when every member has it.
    pub async fn create_type(&self, bucket_type: &str, asked: AskedProps) -> Result<(), ChangeFailure> {
        self.check_ttl_is_known(&asked).await?;
        let (name, quorum) = (bucket_type.to_owned(), self.calls.quorum_defaults());
        self.change(move |metadata, at| directory::create_type(metadata, &name, &asked, quorum, at)).await
    }

    /// Activates a type that every member has.
    pub async fn activate_type(&self, bucket_type: &str) -> Result<(), ChangeFailure> {
        let name = bucket_type.to_owned();
        let ring = self.calls.core().node.ring.load();
        let members: Vec<NodeId> = ring.state().members().map(|(node, _)| node).collect();
        self.change(move |metadata, _| directory::activate_type(metadata, &name, &members)).await
    }

    /// Changes properties of an active type.
    pub async fn update_type(&self, bucket_type: &str, asked: AskedProps) -> Result<(), ChangeFailure> {
        self.check_ttl_is_known(&asked).await?;
        let (name, quorum) = (bucket_type.to_owned(), self.calls.quorum_defaults());
        self.change(move |metadata, at| directory::update_type(metadata, &name, &asked, quorum, at)).await
    }

    /// Changes a bucket's own properties.
    pub async fn set_bucket_props(
        &self,
        bucket_type: &str,
        bucket: &[u8],
        asked: AskedProps,
    ) -> Result<(), ChangeFailure> {
        self.check_ttl_is_known(&asked).await?;
        let quorum = self.calls.quorum_defaults();
        let (name, bucket) = (bucket_type.to_owned(), bucket.to_vec());
        self.change(move |metadata, at| directory::set_bucket(metadata, (&name, &bucket), &asked, quorum, at))
            .await
    }

    /// Removes a bucket's own properties, so that those of its type apply again.
    pub async fn reset_bucket_props(&self, bucket_type: &str, bucket: &[u8]) -> Result<(), ChangeFailure> {
        let n_val = self.calls.core().node.copies();
        let (name, bucket) = (bucket_type.to_owned(), bucket.to_vec());
        self.change(move |metadata, at| {
            directory::reset_bucket(metadata, &name, &bucket, n_val, at).map(|_| ())
        })
        .await
    }
}
