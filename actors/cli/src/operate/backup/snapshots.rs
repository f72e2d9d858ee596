//! The steps that a backup and a restore add for a module whose items do not merge. All of them are read from one
//! snapshot, and restored only where there are none.

use super::extract::SnapshotRules;
use super::files::{LATER_FORMAT, Manifest};
use super::restoring::send;
use super::{Patience, warn};
use crate::operate::cluster::understood;
use ringwork_cluster::backup::SNAPSHOT_MARK;
use ringwork_core::module::vnode::is_service_name;
use ringwork_server::command::client::{CliError, NodeClient};
use ringwork_server::command::progress::Progress;
use serde_json::json;

/// A module that needs a snapshot. It serves `/admin/backup/NAME` and `/admin/restore/NAME`.
#[derive(Clone, Copy)]
pub(super) struct SnapshotModule<'a> {
    /// Without the mark.
    pub(super) name: &'a str,
}

impl<'a> SnapshotModule<'a> {
    /// `None` for a module that merges.
    pub(super) fn of(module: &'a str) -> Option<Self> {
        // The name comes from a backup's files, and becomes part of a path.
        module.strip_prefix(SNAPSHOT_MARK).filter(|name| is_service_name(name)).map(|name| Self { name })
    }

    /// Takes a snapshot, and returns the name under which it is read.
    pub(super) async fn snapshot(
        self,
        client: &NodeClient,
        progress: &mut Progress,
    ) -> Result<String, CliError> {
        let mut patience = Patience::new();
        loop {
            match client.post(&format!("/admin/backup/{}", self.name), None).await {
                Ok(answer) => return Ok(self.at(&understood::<String>(&answer["snapshot"], client.url())?)),
                Err(error) => patience.wait(error, progress).await?,
            }
        }
    }

    /// The name under which the items of a backup are restored.
    pub(super) fn restored_as(self, manifest: &Manifest) -> String {
        self.at(&manifest.sha256())
    }

    /// Refuses a backup that the cluster could only restore in part.
    pub(super) async fn check_format(self, client: &NodeClient, manifest: &Manifest) -> Result<(), CliError> {
        if manifest.format < LATER_FORMAT {
            return Ok(());
        }
        self.restore_step(client, manifest, "check").await.map_err(|error| match error {
            // Earlier releases do not know this step.
            CliError::Refused { status: 400, .. } => CliError::Failed(format!(
                "the {} of this backup need a newer release of ringwork; upgrade the cluster first",
                self.name
            )),
            error => error,
        })
    }

    /// Between the steps `begin` and `finish`, the module refuses calls.
    pub(super) async fn restore_step(
        self,
        client: &NodeClient,
        manifest: &Manifest,
        step: &str,
    ) -> Result<(), CliError> {
        let body = json!({ "step": step, "backup": manifest.sha256() }).to_string();
        send(client, &format!("/admin/restore/{}", self.name), "application/json", body.into()).await
    }

    fn at(self, id: &str) -> String {
        format!("{SNAPSHOT_MARK}{}@{id}", self.name)
    }
}

/// The modules that merge. It warns of others that this program has no rules for.
pub(super) fn merging<'a>(modules: impl IntoIterator<Item = &'a String>) -> Vec<String> {
    let mut merging = Vec::new();
    for module in modules {
        match SnapshotModule::of(module) {
            Some(_) if inventory::iter::<SnapshotRules>().any(|rules| rules.module == module) => {}
            Some(SnapshotModule { name }) => {
                warn(&format!("{name} are left out: use the program that has them"))
            }
            None => merging.push(module.clone()),
        }
    }
    merging
}
