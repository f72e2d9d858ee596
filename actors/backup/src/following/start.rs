//! Decides whether a service may write to its place: that must be empty, or have the archive of its cluster, or of the
//! lost cluster that its own replaces.

use super::super::archive::Archive;
use super::super::files::Directory;
use super::super::nodes::{Nodes, contents};
use super::super::storage::Place;
use super::super::warn;
use super::orders::require_no_writer;
use ringwork_cluster::context::archive::ArchivePosition;
use ringwork_core::internal::advice::PROGRAM;
use ringwork_server::command::client::{CliError, NodeClient, understood};
use ringwork_server::operate::backup::archive::{ArchiveStatus, SERVICE_STATUS};
use ringwork_server::operate::backup::routes::Contents;
use std::time::Duration;

const RESTORE_POLLED_EVERY: Duration = Duration::from_millis(500);

/// Returns when the cluster has its data.
pub(super) async fn restored_cluster(nodes: &Nodes) -> Result<Contents, CliError> {
    loop {
        let cluster = nodes.insist(contents).await?;
        if !cluster.archive.is_restoring {
            return Ok(cluster);
        }
        warn(&format!("waiting until '{PROGRAM} restore' is complete"));

        // Each read of the contents is a line in the audit log, so they are not polled.
        let status = async |client: &NodeClient| {
            understood::<ArchiveStatus>(&client.get(SERVICE_STATUS).await?, client.url())
        };
        while nodes.insist(status).await?.is_restoring {
            tokio::time::sleep(RESTORE_POLLED_EVERY).await;
        }
    }
}

/// Where the archive was that this cluster may continue. A copy for staging or for a test is restored from an archive,
/// too, so the operator must have said that this cluster replaces the source.
pub(super) fn inherited(cluster: &Contents) -> Option<&ArchivePosition> {
    cluster
        .archive
        .restore
        .as_ref()
        .filter(|restore| restore.is_finished && restore.was_awaited)?
        .source
        .as_ref()
}

pub(super) async fn check_place(
    root: &Place,
    directory: &Directory,
    cluster: &Contents,
) -> Result<(), CliError> {
    let is_empty = !directory.has_backups()?;
    let inherited = inherited(cluster);

    let advice = match Archive::open(root)? {
        None if is_empty => return Ok(()),
        Some(mut archive)
            if archive.head.cluster == cluster.cluster || inherited == Some(&archive.head.position()) =>
        {
            return require_no_writer(root, &mut archive).await;
        }
        Some(archive) if archive.head.is_of(&cluster.cluster) => {
            ". A cluster that was restored from this archive has continued it"
        }
        Some(archive) if inherited.is_some_and(|source| source.archive == archive.head.id) => {
            ". This cluster was restored from it, but another one has written to it since"
        }
        Some(_) => {
            ". A cluster continues this archive only if it had cluster.await_restore before its restore; see \
             docs/disaster-recovery.md"
        }
        None => "",
    };
    Err(CliError::Failed(format!(
        "{root} has other backups, or is of another cluster; take a new directory{advice}"
    )))
}
