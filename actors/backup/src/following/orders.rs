//! What an operator can ask of an archive from another shell: `--full` and `--stop`.

use super::super::archive::{Archive, Control};
use super::super::files::{Directory, Manifest};
use super::super::nodes::Nodes;
use super::super::nodes::contents;
use super::super::storage::{Place, is_unavailable};
use super::super::{BackupArguments, JSON, warn};
use super::snapshot_module;
use super::step::route_of;
use ringwork_server::command::client::{CliError, write_line};
use ringwork_server::command::progress::Progress;
use ringwork_server::operate::backup::archive::STOP;
use std::io::Write;
use std::time::Duration;

/// A service that has stored no head for its interval and this time counts as ended.
const TAKEN_OVER_AFTER: Duration = Duration::from_secs(3);
const GIVEN_UP_AFTER: Duration = Duration::from_secs(15);
const CLUSTER_NAMED_WITHIN: Duration = Duration::from_secs(5);

fn of_other_cluster(root: &Place) -> CliError {
    root.unusable("it is the archive of another cluster; name its source with --node")
}

/// Waits for the next head. Returns whether one has come.
async fn advances(archive: &mut Archive, margin: Duration) -> Result<bool, CliError> {
    let state = |archive: &Archive| (archive.head.now(), archive.head.span.next_segment);
    let before = state(archive);

    let waiting = Progress::new();
    while state(archive) == before && waiting.elapsed() < archive.head.interval() + margin {
        tokio::time::sleep(archive.poll_interval()).await;
        archive.refresh()?;
    }
    Ok(state(archive) != before)
}

/// In a bucket, two services that are restarted would take the archive from each other for ever. So the second one is
/// refused, as by the lock of a directory. The archive stays intact also if this misses a writer.
pub(super) async fn require_no_writer(root: &Place, archive: &mut Archive) -> Result<(), CliError> {
    // The last upload of a killed writer can still arrive, so one new head proves nothing.
    if root.is_in_bucket()
        && advances(archive, TAKEN_OVER_AFTER).await?
        && advances(archive, TAKEN_OVER_AFTER).await?
    {
        return Err(root.unusable("another backup is being written there"));
    }
    Ok(())
}

/// A request needs no node. But a cluster that names this place by mistake must not believe that it has a backup.
async fn refuse_other_cluster(
    root: &Place,
    archive: &Archive,
    arguments: &BackupArguments,
) -> Result<(), CliError> {
    let own = &archive.head.cluster;
    for client in Nodes::new(&arguments.node.node, false)?.all() {
        if let Ok(Ok(found)) = tokio::time::timeout(CLUSTER_NAMED_WITHIN, contents(&client)).await {
            return if found.cluster == *own { Ok(()) } else { Err(of_other_cluster(root)) };
        }
    }

    warn(&format!("no node has said whether this is its archive; the backup is of the cluster {own}"));
    Ok(())
}

/// Asks the service for a full backup, and waits for that as long as the service makes progress.
pub(crate) async fn request_full(
    root: &Place,
    mut archive: Archive,
    arguments: &BackupArguments,
) -> Result<Manifest, CliError> {
    refuse_other_cluster(root, &archive, arguments).await?;
    if archive.head.interval_ms.is_none() {
        return Err(root.unusable("its service is of an earlier release; restart that with this program"));
    }
    let last_backup = archive.head.bases().map(|base| base.backup).fold(archive.head.last_backup, u32::max);
    Control::read(&Archive::folder(root))?.request_full()?;

    let mut progress = Progress::new();
    let mut first_attempt = None;
    while advances(&mut archive, GIVEN_UP_AFTER).await? {
        let head = &archive.head;
        if let Some(base) = head.bases().find(|base| base.backup > last_backup) {
            return base.manifest(&Directory::open(root)?);
        }

        if head.last_backup > last_backup && *first_attempt.get_or_insert(head.last_backup) < head.last_backup
        {
            return Err(root
                .unusable("the full backup has failed. The service tries again, and its log has the cause"));
        }
        progress.show(|| "waiting for the archive's service to take a full backup".to_owned());
    }

    Err(root.unusable(
        "its service, 'backup DIR --follow', does not run or cannot reach the cluster. It takes the full backup when \
         it is back",
    ))
}

pub(crate) async fn stop(
    root: &Place,
    arguments: &BackupArguments,
    output: &mut dyn Write,
) -> Result<(), CliError> {
    // One that still runs would begin again.
    let folder = Archive::folder(root);
    let _lock = folder.list().is_ok_and(|files| !files.is_empty()).then(|| folder.lock()).transpose()?;

    let nodes = Nodes::new(&arguments.node.node, false)?;
    let cluster = nodes.insist(contents).await?;

    // An archive must be stopped also when its files are lost.
    match Archive::require(root) {
        Ok(archive) if archive.head.cluster != cluster.cluster => {
            return Err(of_other_cluster(root));
        }
        Ok(mut archive) => require_no_writer(root, &mut archive).await?,
        Err(error) if is_unavailable(&error) => return Err(error),
        Err(error) => warn(&format!("stopping whichever archive this cluster has, because of {error}")),
    }

    if let Some(route) = snapshot_module(&cluster).and_then(route_of) {
        nodes.post(&format!("{route}/stop"), JSON, Default::default()).await?;
    }
    if cluster.archive.has_merging_modules {
        nodes.post(STOP, JSON, Default::default()).await?;
    }
    write_line(
        output,
        if arguments.node.json { "{}" } else { "the cluster keeps no more changes for an archive" },
    )
}
