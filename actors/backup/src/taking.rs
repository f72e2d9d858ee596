//! Takes a backup: decides whether it is full, incremental or resumed, and writes what differs from the last one.

use super::files::{Copies, Directory, FORMAT, LATER_FORMAT, Manifest, PartWriter};
use super::nodes::contents;
use super::replicas::{Needed, Replicas};
use super::snapshots::SnapshotModule;
use super::storage::{Place, is_outage, is_unavailable};
use super::times::time;
use super::{BackupArguments, warn};
use bytes::Bytes;
use ringwork_cluster::operator::safety::{Safety, loss_text};
use ringwork_platform::time::Clock;
use ringwork_server::command::client::understood;
use ringwork_server::command::client::{CliError, NodeClient};
use ringwork_server::command::progress::Progress;
use ringwork_server::operate::backup::routes::Contents;
use ringwork_server::operate::safety;
use std::time::Duration;

/// A part ends at this size or after this time. An interrupted backup loses no more than that.
const PART_BYTES: u64 = 64 * 1024 * 1024;
/// A part for a bucket is in memory until it is complete.
const BUCKET_PART_BYTES: u64 = 4 * 1024 * 1024;
const PART_TIME: Duration = Duration::from_secs(5);
/// A backup is full if it would need more earlier ones, because a restore reads them all at once.
const CHAIN_MAX: usize = 100;
/// The items between two looks at the clock.
const ITEMS_AT_A_TIME: u64 = 256;

/// Returns the manifest of the finished backup. An archive chooses the number of its next base.
pub(super) async fn take(
    client: &NodeClient,
    root: &Place,
    arguments: &BackupArguments,
    base_number: Option<u32>,
) -> Result<Manifest, CliError> {
    if arguments.resume && root.is_in_bucket() {
        let why =
            "a bucket cannot tell whether the other command has ended; run the backup again without --resume";
        return Err(CliError::Usage(why.to_owned()));
    }

    let cluster = contents(client).await?;
    if cluster.archive.is_restoring {
        return Err(CliError::Failed("the cluster can be backed up when its restore is complete".to_owned()));
    }

    let directory = Directory::create(root)?;
    let mut progress = Progress::new();
    let (manifest, earlier) = match base_number {
        Some(number) => (begun(&cluster, number, None), Vec::new()),
        None if arguments.resume => interrupted(&directory, &cluster, &mut progress)?,
        None => next(&directory, &cluster, arguments.full, &mut progress)?,
    };
    if !arguments.resume {
        directory.begin(&manifest)?;
    }

    let mut run = BackupRun {
        client,
        cluster: &cluster,
        directory,
        earlier,
        manifest,
        progress,
        allows_partial: arguments.allow_partial,
        items: 0,
    };
    run.finish().await.map_err(|error| match error {
        CliError::Usage(_) | CliError::OutputClosed => error,
        error if arguments.follow || root.is_in_bucket() => error,
        error => CliError::Failed(format!("{error}. The backup is not finished; continue it with --resume")),
    })?;
    Ok(run.manifest)
}

/// A backup and those that it needs, if all their files are intact.
fn intact_chain(
    directory: &Directory,
    number: u32,
    progress: &mut Progress,
) -> Result<Vec<Manifest>, CliError> {
    let chain = directory.chain(number)?;
    chain.iter().try_for_each(|one| directory.verify(one, |_| true, progress))?;
    Ok(chain)
}

/// The manifest of the backup to continue, and those of the backups that it needs.
fn interrupted(
    directory: &Directory,
    cluster: &Contents,
    progress: &mut Progress,
) -> Result<(Manifest, Vec<Manifest>), CliError> {
    let last = directory.numbers()?.pop().map_or(Ok(None), |number| directory.manifest_if_begun(number))?;
    let none =
        || CliError::Failed("no backup was interrupted there; run the command without --resume".to_owned());
    let last = last.filter(|last| !last.is_finished).ok_or_else(none)?;
    if last.cluster != cluster.cluster {
        return Err(of_other_cluster(last.number));
    }

    let earlier = last.base.map_or(Ok(Vec::new()), |base| intact_chain(directory, base, progress))?;
    directory.verify(&last, |_| true, progress)?;
    Ok((last, earlier))
}

fn of_other_cluster(number: u32) -> CliError {
    CliError::Failed(format!("backup {number} is of another cluster; give this one a directory of its own"))
}

/// The numbers of the last finished backups.
#[derive(Default)]
struct LastFinished {
    own: Option<u32>,
    /// Of another cluster, if it is later than that.
    foreign: Option<u32>,
}

/// What cannot be read is skipped, because damage must not stop further backups.
fn last_finished(
    directory: &Directory,
    numbers: &[u32],
    cluster: &Contents,
) -> Result<LastFinished, CliError> {
    let mut last = LastFinished::default();
    for &number in numbers.iter().rev() {
        match directory.manifest_if_begun(number).map(|manifest| manifest.filter(|it| it.is_finished)) {
            Ok(Some(manifest)) if manifest.cluster == cluster.cluster => {
                return Ok(LastFinished { own: Some(number), ..last });
            }
            Ok(Some(_)) => last.foreign = last.foreign.or(Some(number)),
            Ok(None) => {}
            Err(error) if is_outage(&error) => return Err(error),
            Err(error) => {
                warn(&format!("backup {number} is not used: {error}"));

                // Access to the earlier ones is denied, too.
                if is_unavailable(&error) {
                    break;
                }
            }
        }
    }
    Ok(last)
}

/// On a disk, a new backup takes the place of one that its own cluster has not finished.
fn next_number(directory: &Directory, last: u32, cluster: &Contents) -> Result<u32, CliError> {
    // A damaged backup is not replaced.
    let manifest = (last > 0).then(|| directory.manifest_if_begun(last).ok()).flatten();
    let unfinished = manifest.filter(|manifest| manifest.as_ref().is_none_or(|it| !it.is_finished));

    if let Some(manifest) = unfinished {
        if !directory.place.is_in_bucket() && manifest.is_none_or(|it| it.cluster == cluster.cluster) {
            warn(&format!(
                "backup {last} was interrupted, and is begun again; --resume would have continued it"
            ));
            return Ok(last);
        }
        warn(&format!(
            "backup {last} is not finished; if its command has ended, delete {}",
            directory.of(last)
        ));
    }
    last.checked_add(1).ok_or_else(|| directory.of(last).unusable("no higher number is left; rename it"))
}

/// The manifest of a new backup, and those of the backups that it needs.
fn next(
    directory: &Directory,
    cluster: &Contents,
    is_full: bool,
    progress: &mut Progress,
) -> Result<(Manifest, Vec<Manifest>), CliError> {
    let numbers = directory.numbers()?;
    let last = last_finished(directory, &numbers, cluster)?;
    match last.foreign {
        Some(number) if last.own.is_none() && !is_full => return Err(of_other_cluster(number)),
        Some(number) => warn(&format!(
            "backup {number} is of another cluster, so a restore from {} needs --number. Give each cluster a \
             directory of its own",
            directory.place
        )),
        None => {}
    }

    // A lifecycle rule or a cleanup script removes the oldest backup first, which is the full one.
    let earlier = match last.own.filter(|_| !is_full).map(|base| intact_chain(directory, base, progress)) {
        Some(Ok(chain)) if chain.len() < CHAIN_MAX => chain,
        Some(Err(error)) if is_outage(&error) => return Err(error),
        Some(Err(error)) => {
            warn(&format!("taking a full backup, because the last one cannot be restored: {error}"));
            Vec::new()
        }
        Some(Ok(_)) | None => Vec::new(),
    };

    let number = next_number(directory, numbers.last().copied().unwrap_or(0), cluster)?;
    Ok((begun(cluster, number, earlier.first()), earlier))
}

fn begun(cluster: &Contents, number: u32, base: Option<&Manifest>) -> Manifest {
    Manifest {
        format: FORMAT,
        number,
        base: base.map(|base| base.number),
        base_sha256: base.map(Manifest::sha256),
        cluster: cluster.cluster.clone(),
        authority: cluster.authority.clone(),
        begun: time(cluster.now_ms.unwrap_or_else(|| Clock::system().wall_ms())),
        ..Manifest::default()
    }
}

struct BackupRun<'a> {
    client: &'a NodeClient,
    cluster: &'a Contents,
    directory: Directory,
    /// The backups to which this one has the difference.
    earlier: Vec<Manifest>,
    manifest: Manifest,
    progress: Progress,
    allows_partial: bool,
    /// The items that this run has read.
    items: u64,
}

impl BackupRun<'_> {
    fn leave_out(&mut self, service: &str, reason: String) {
        self.manifest.modules.remove(service);
        self.manifest.missing.reasons.insert(reason);
        self.manifest.missing.lacks_majority = true;
    }

    async fn finish(&mut self) -> Result<(), CliError> {
        // A user who may not ask this gets the refusal of the module itself.
        let safety = if self.allows_partial { self.client.get(safety::PATH).await.ok() } else { None };
        let lost = safety
            .map(|answer| understood::<Safety>(&answer, self.client.url()))
            .transpose()?
            .unwrap_or_default()
            .lost;

        for service in &self.cluster.services {
            if self.manifest.modules.entry(service.clone()).or_default().is_finished {
                continue;
            }
            match lost.get(service) {
                Some(partitions) => self
                    .leave_out(service, format!("{service} is left out: {}", loss_text(service, partitions))),
                None => self.module(service).await?,
            }
        }

        // Last, so that it has the index or bucket type of every item.
        let at_end = contents(self.client).await?;
        if at_end.cluster != self.manifest.cluster {
            return Err(CliError::Usage(format!("{} leads to more than one cluster", self.client.url())));
        }

        if at_end.archive.restored_ms() != self.cluster.archive.restored_ms() {
            return Err(CliError::Usage(
                "a restore has begun meanwhile; back up again when it is complete".to_owned(),
            ));
        }

        self.directory.save_metadata(&mut self.manifest, &at_end.metadata)?;
        self.manifest.is_finished = true;
        self.directory.save(&self.manifest)
    }

    async fn module(&mut self, service: &str) -> Result<(), CliError> {
        let Some(module) = SnapshotModule::of(service) else {
            return self.copy(service, service, Needed::unless_partial(self.allows_partial)).await;
        };

        // The parts of an interrupted run are of another snapshot.
        self.manifest.modules.entry(service.to_owned()).or_default().parts.clear();
        self.save_progress()?;
        let taken = match module.snapshot(self.client, &mut self.progress).await {
            Err(error @ CliError::Refused { .. }) if self.allows_partial => {
                self.leave_out(service, format!("all {} are left out: {error}", module.name));
                return Ok(());
            }
            taken => taken?,
        };
        self.manifest.entities.clone_from(&taken.entities);

        let copied = self.copy(service, &module.at(&taken.snapshot), Needed::All).await;
        module.release(self.client, &taken).await;
        copied
    }

    /// For `--resume`, which a bucket does not have.
    fn save_progress(&self) -> Result<(), CliError> {
        if self.directory.place.is_in_bucket() { Ok(()) } else { self.directory.save(&self.manifest) }
    }

    /// Copies a module, which the nodes know as `source`.
    async fn copy(&mut self, service: &str, source: &str, needed: Needed) -> Result<(), CliError> {
        let part_bytes = if self.directory.place.is_in_bucket() { BUCKET_PART_BYTES } else { PART_BYTES };

        // The least key after the last one has a zero byte more.
        let last_part = self.manifest.modules.get(service).and_then(|module| module.parts.last());
        let from = Bytes::from(last_part.map(|part| [part.through(), vec![0]].concat()).unwrap_or_default());
        let mut earlier = self.directory.items(&self.earlier, service, &from)?;
        let known_missing = self.manifest.missing.clone();
        let mut replicas = Replicas::open(
            self.client,
            self.cluster,
            source,
            from,
            known_missing,
            needed,
            &mut self.progress,
        )
        .await?;

        let (mut old, mut new) = (earlier.next()?, replicas.next(&mut self.progress).await?);
        let is_snapshot = SnapshotModule::of(service).is_some();
        let (mut part, mut through) = (None, Bytes::new());
        while let Some(key) = [&old, &new].into_iter().flatten().map(|(key, _)| key).min().cloned() {
            let is_next = |(other, _): &mut Copies| *other == key;
            let (was, is) = (old.take_if(is_next), new.take_if(is_next));
            let (writer, begun) = match &mut part {
                Some(part) => part,
                None => part.insert((self.directory.part(&self.manifest, service)?, self.progress.elapsed())),
            };
            if was != is {
                writer.add(&key, is.as_ref().map_or(&[], |(_, copies)| copies))?;
            }
            let version = is.as_ref().and_then(|(_, copies)| copies.first()?.first());
            if is_snapshot && version.is_some_and(|version| u32::from(*version) == LATER_FORMAT) {
                self.manifest.format = LATER_FORMAT;
            }

            through = key;
            self.items += 1;
            let is_late = self.items.is_multiple_of(ITEMS_AT_A_TIME) && {
                self.progress.show(|| format!("reading {service}: {} items so far", self.items));
                self.progress.elapsed() > *begun + PART_TIME
            };
            if is_late || writer.bytes >= part_bytes {
                self.end_part(service, part.take().map(|(writer, _)| (writer, &through)), &replicas, false)?;
            }

            if was.is_some() {
                old = earlier.next()?;
            }
            if is.is_some() {
                new = replicas.next(&mut self.progress).await?;
            }
        }
        self.end_part(service, part.map(|(writer, _)| (writer, &through)), &replicas, true)
    }

    fn end_part(
        &mut self,
        service: &str,
        part: Option<(PartWriter, &Bytes)>,
        replicas: &Replicas<'_>,
        is_last: bool,
    ) -> Result<(), CliError> {
        let module = self.manifest.modules.entry(service.to_owned()).or_default();
        module.parts.extend(part.map(|(writer, through)| writer.finish(through)).transpose()?);
        module.is_finished = is_last;
        self.manifest.missing.clone_from(&replicas.missing);
        self.save_progress()
    }
}
