//! The steps that entities add to a backup and a restore. They do not merge, so all are read from one snapshot, and
//! restored only where there are none.

use super::files::Manifest;
use super::restoring::send;
use super::{Patience, warn};
use crate::command::client::{CliError, NodeClient};
use crate::command::progress::Progress;
use crate::operate::cluster::understood;
pub(super) use ringwork_runtime::storage::groups::SERVICE as MODULE;
use serde_json::json;

/// Takes a snapshot, and returns the name under which it is read.
pub(super) async fn snapshot(client: &NodeClient, progress: &mut Progress) -> Result<String, CliError> {
    let mut patience = Patience::new();
    loop {
        match client.post("/admin/backup/entities", None).await {
            Ok(answer) => {
                let id: String = understood(&answer["snapshot"], client.url())?;
                return Ok(format!("{MODULE}@{id}"));
            }
            Err(error) => patience.wait(error, progress).await?,
        }
    }
}

/// The name under which a backup's entities are restored.
pub(super) fn restored_as(manifest: &Manifest) -> String {
    format!("{MODULE}@{}", manifest.sha256())
}

/// Between the steps `begin` and `finish`, entities refuse calls.
pub(super) async fn restore_step(
    client: &NodeClient,
    manifest: &Manifest,
    step: &str,
) -> Result<(), CliError> {
    let body = json!({ "step": step, "backup": manifest.sha256() }).to_string();
    send(client, "/admin/restore/entities", "application/json", body.into()).await
}

/// The other modules, for a command that cannot handle entities.
pub(super) fn left_out<'a>(modules: impl IntoIterator<Item = &'a String>) -> Vec<String> {
    let (entities, others): (Vec<_>, _) = modules.into_iter().cloned().partition(|name| name == MODULE);
    if !entities.is_empty() {
        warn("entities are left out: they can only be backed up, and restored into a cluster that has none");
    }
    others
}
