//! Reads and writes the cluster's notes of undeletes and rollbacks, so that one does not undo another.

use super::files::Manifest;
use super::restoring;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ringwork_replication::RECOVERIES;
use ringwork_server::command::client::{CliError, NodeClient, printable};
use ringwork_server::operate::backup::history::{Last, PATH, Run, fits};
use ringwork_server::operate::backup::origins::Origin;
use ringwork_server::operate::backup::routes::{Contents, Entry};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// A run that has used another backup, and of which this one knows nothing.
pub(super) struct Earlier {
    pub(super) module: String,
    pub(super) prefix: Vec<u8>,
    pub(super) is_rollback: bool,
    backup: Origin,
}

impl Earlier {
    pub(super) fn unknown_to(
        backup: &Manifest,
        saved: &[Entry],
        cluster: &Contents,
    ) -> Result<Vec<Self>, CliError> {
        let parse = |entry: &Entry| {
            let Last { backup, .. } = serde_json::from_slice(&STANDARD.decode(&entry.value).ok()?).ok()?;
            let mut parts = entry.key.splitn(3, '/');
            let (module, is_rollback) = (parts.next()?.to_owned(), parts.next()? == "rollback");
            Some(Self { module, prefix: STANDARD.decode(parts.next()?).ok()?, is_rollback, backup })
        };
        let unknown =
            cluster.metadata.iter().filter(|entry| entry.namespace == RECOVERIES && !saved.contains(entry));
        let unreadable = |entry: &Entry| {
            CliError::Failed(format!(
                "the cluster's note of a recovery cannot be read: {}",
                printable(&entry.key)
            ))
        };

        let mut all: Vec<Self> =
            unknown.map(|entry| parse(entry).ok_or_else(|| unreadable(entry))).collect::<Result<_, _>>()?;
        all.retain(|earlier| earlier.backup != backup.origin());
        Ok(all)
    }

    pub(super) fn refusal(&self, backup: &Manifest, examples: &[String]) -> CliError {
        let Origin { number, begun, .. } = &self.backup;
        CliError::Failed(printable(&format!(
            "backup {} is older than a rollback of {} to backup {number} of {begun}, and could bring back what that \
             has removed: {}. Nothing was changed. Undelete from that backup or from one after the rollback, choose \
             other parts with --only, or take the rollback back with --rollback",
            backup.number,
            self.module,
            examples.join(", ")
        )).into_owned())
    }
}

/// Tells the cluster of a run over these prefixes of modules.
pub(super) async fn send(
    client: &NodeClient,
    backup: &Manifest,
    is_rollback: bool,
    parts: &[(&str, &[u8])],
) -> Result<(), CliError> {
    let mut modules = BTreeMap::<_, BTreeSet<_>>::new();
    parts
        .iter()
        .for_each(|(module, prefix)| _ = modules.entry(*module).or_default().insert(STANDARD.encode(prefix)));

    for (module, mut prefixes) in modules {
        if !fits(&prefixes) {
            prefixes = [String::new()].into();
        }
        let run = Run { module: module.to_owned(), prefixes, is_rollback, backup: backup.origin() };
        restoring::send(client, PATH, "application/json", json!(run).to_string().into()).await?;
    }
    Ok(())
}
