//! The steps that a backup and a restore add for a module whose items do not merge. All of them are read from one
//! snapshot, and restored only where there are none.

use super::extract::SnapshotRules;
use super::files::{LATER_FORMAT, Manifest};
use super::nodes::post;
use super::{Patience, warn};
use ringwork_cluster::backup::SNAPSHOT_MARK;
use ringwork_core::module::vnode::is_service_name;
use ringwork_server::command::client::understood;
use ringwork_server::command::client::{CliError, NodeClient, printable};
use ringwork_server::command::progress::Progress;
use ringwork_server::operate::backup::protocol::{
    EntityVersions, RestoreAnswer, RestoreOrder, TakenSnapshot, decode, encode,
};
use serde_json::json;
use std::time::Duration;

const RELEASE_WITHIN: Duration = Duration::from_secs(2);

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

    /// Takes a snapshot. The nodes keep only a few, so it has to be released.
    pub(super) async fn snapshot(
        self,
        client: &NodeClient,
        progress: &mut Progress,
    ) -> Result<TakenSnapshot, CliError> {
        let mut patience = Patience::new();
        loop {
            match client.post(&format!("/admin/backup/{}", self.name), None).await {
                Ok(answer) => return understood(&answer, client.url()),
                Err(error) => patience.wait(error, progress).await?,
            }
        }
    }

    /// If this fails, as at nodes of earlier releases, the snapshot expires by itself.
    pub(super) async fn release(self, client: &NodeClient, taken: &TakenSnapshot) {
        let path = format!("/admin/backup/{}/release", self.name);
        let _ = tokio::time::timeout(RELEASE_WITHIN, client.post(&path, Some(&json!(taken)))).await;
    }

    /// The name under which the items of a backup are restored.
    pub(super) fn restored_as(self, manifest: &Manifest) -> String {
        self.at(&manifest.sha256())
    }

    /// Refuses a backup that the cluster could only restore in part, and warns of entities that it cannot serve.
    pub(super) async fn check(self, client: &NodeClient, manifest: &Manifest) -> Result<(), CliError> {
        let answer = if manifest.format < LATER_FORMAT {
            // Every release can restore it, so a refusal of this step does not matter.
            let order = json!(RestoreOrder::Check(manifest.sha256()));
            let Ok(answer) = client.post(&self.restore_route(), Some(&order)).await else { return Ok(()) };
            understood(&answer, client.url())
        } else {
            self.restore_step(client, RestoreOrder::Check(manifest.sha256())).await
        };

        match answer {
            // Earlier releases do not know this step.
            Err(CliError::Refused { status: 400, .. }) => Err(CliError::Failed(format!(
                "the {} of this backup need a newer release of ringwork; upgrade the cluster first",
                self.name
            ))),
            answer => answer.map(|answer| warn_of_other_program(&manifest.entities, &answer)),
        }
    }

    pub(super) fn restore_route(self) -> String {
        format!("/admin/restore/{}", self.name)
    }

    /// Between the steps `begin` and `finish`, the module refuses calls.
    pub(super) async fn restore_step(
        self,
        client: &NodeClient,
        order: RestoreOrder,
    ) -> Result<RestoreAnswer, CliError> {
        decode(&post(client, &self.restore_route(), super::JSON, encode(&order)).await?)
    }

    /// The name under which the nodes know the module in a snapshot or a restore.
    pub(super) fn at(self, id: &str) -> String {
        format!("{SNAPSHOT_MARK}{}@{id}", self.name)
    }
}

/// Names the entities of a backup that the restored cluster will store, but cannot serve.
pub(super) fn warn_of_other_program(saved: &EntityVersions, cluster: &RestoreAnswer) {
    let Some(present) = &cluster.entities else { return };

    for (name, saved_version) in saved {
        let difference = match present.get(name) {
            None => "does not have it".to_owned(),
            Some(version) if version < saved_version => {
                format!("has only version {version} of it, not {saved_version}")
            }
            Some(_) => continue,
        };
        warn(&printable(&format!(
            "the backup is of another program, which has the entity {name}. The cluster's program {difference}, so \
             its keys are restored, but cannot be served"
        )));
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
