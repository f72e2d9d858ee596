//! `backup --follow`: adds a segment each second, takes full backups beside that, verifies them, and removes what is
//! too old.

mod job;
pub(super) mod orders;
mod pruning;
mod start;
mod step;
mod watch;

use super::archive::clock::{ArchiveClock, Stamp, TOLERANCE_MS};
use super::archive::{Archive, Base, Head};
use super::files::{Directory, Manifest, random_name, random_number, sha256};
use super::metadata::FollowedMetadata;
use super::nodes::{Nodes, client_of, contents};
use super::snapshots::SnapshotModule;
use super::storage::Place;
use super::taking::take;
use super::{BackupArguments, RETRIED_FOR, announce, warn};
use job::Job;
use pruning::Pruning;
use ringwork_core::internal::backoff::Backoff;
use ringwork_platform::time::{Clock, Moment};
use ringwork_server::command::client::{CliError, NodeClient};
use ringwork_server::operate::backup::routes::Contents;
use std::io::Write;
use std::rc::Rc;
use std::time::Duration;
use step::{EntityRequest, ItemSteps};
use watch::Watch;

/// The pause after a failed full backup doubles each time.
const BASE_BACKOFF: Backoff = Backoff::new(Duration::from_secs(10), BASE_BACKOFF_MAX);
const BASE_BACKOFF_MAX: Duration = Duration::from_secs(1800);
/// A full backup waits no longer for replicas that may still know their changes.
const CERTAINTY_AWAITED_FOR: Duration = Duration::from_secs(10);
/// A step waits no longer for the removal of a request for a full backup.
const REQUEST_REMOVED_WITHIN: Duration = Duration::from_secs(2);

/// A full backup that is under way. It began before this segment of this span.
struct Taking {
    span: u64,
    segment: u64,
    losses: u64,
    job: Job<Manifest>,
}

struct Following<'a> {
    arguments: &'a BackupArguments,
    nodes: Rc<Nodes>,
    directory: Directory,
    archive: Archive,
    metadata: FollowedMetadata,
    items: ItemSteps,
    /// It stays open while the entities do not answer.
    entity_request: Option<EntityRequest>,
    /// Whether that has ever taken longer than a step.
    has_waited: bool,
    watch: Watch,
    pruning: Pruning,

    own_clock: Clock,
    started_at: Moment,
    archive_clock: ArchiveClock,
    do_clocks_differ: bool,
    /// The time of the last segment that this service has written.
    segments_until: Stamp,
    /// The last segment gets its time only from a later one.
    has_untimed_segment: bool,

    taking: Option<Taking>,
    /// No full backup begins before the service has run for so long.
    paused_until: Duration,
    base_backoff: Backoff,
    /// An operator's request has been taken, but its file is not removed yet.
    has_stale_request: bool,
    request_removal: Option<Job<()>>,
}

/// The module that does not merge, if the cluster has one.
fn snapshot_module(cluster: &Contents) -> Option<&str> {
    cluster.services.iter().map(String::as_str).find(|module| SnapshotModule::of(module).is_some())
}

/// The time of the call. This machine's clock overrules that of the asked node only if another node agrees with it.
async fn agreed_time_ms(nodes: &Nodes, own_clock: &Clock, node_ms: Option<u64>) -> u64 {
    let own_ms = own_clock.wall_ms();
    let Some(node_ms) = node_ms.filter(|node_ms| node_ms.abs_diff(own_ms) > TOLERANCE_MS) else {
        return own_ms;
    };

    let time_of = async |client: NodeClient| {
        tokio::time::timeout(Duration::from_millis(TOLERANCE_MS), contents(&client)).await.ok()?.ok()?.now_ms
    };
    let times = futures_util::future::join_all(nodes.all().into_iter().map(&time_of)).await;
    if times.into_iter().flatten().any(|other_ms| other_ms.abs_diff(own_ms) <= TOLERANCE_MS) {
        own_ms
    } else {
        node_ms
    }
}

pub(super) async fn follow(
    root: &Place,
    arguments: &BackupArguments,
    output: &mut dyn Write,
) -> Result<(), CliError> {
    let nodes = Nodes::new(&arguments.node.node, true)?;
    let cluster = start::restored_cluster(&nodes).await?;

    let own_clock = Clock::system();
    let started_at = own_clock.moment();
    let now_ms = agreed_time_ms(&nodes, &own_clock, cluster.now_ms).await;

    let _lock = Archive::folder(root).lock()?;
    let directory = Directory::open(root)?;
    start::check_place(root, &directory, &cluster).await?;

    let first_head = Head {
        id: sha256(random_name().as_bytes()),
        cluster: cluster.cluster.clone(),
        module: snapshot_module(&cluster).unwrap_or_default().to_owned(),
        begun_ms: now_ms,
        asked_ms: now_ms,
        restored_ms: cluster.archive.restored_ms(),
        ..Head::default()
    };
    let mut archive = Archive::take_over(root, first_head, start::inherited(&cluster))?;
    archive.head.interval_ms = Some(arguments.interval.as_millis() as u64);
    archive.head.sources = nodes.addresses();

    let mut following = Following {
        arguments,
        nodes: Rc::new(nodes),
        directory,
        metadata: FollowedMetadata::default(),
        items: ItemSteps::new(random_number(), arguments.interval),
        entity_request: None,
        has_waited: false,
        watch: Watch::new(root, &archive.head, arguments.verify_every),
        pruning: Pruning::default(),
        own_clock,
        started_at,
        archive_clock: ArchiveClock::starting_at(now_ms),
        do_clocks_differ: false,

        segments_until: Stamp::default(),
        has_untimed_segment: true,
        archive,
        taking: None,
        paused_until: Duration::ZERO,
        base_backoff: BASE_BACKOFF,
        has_stale_request: false,
        request_removal: None,
    };
    following.resume(now_ms).await?;

    loop {
        let begun = following.uptime();
        following.round(output).await?;
        tokio::time::sleep((begun + following.items.next_pause()).saturating_sub(following.uptime())).await;
    }
}

impl Following<'_> {
    fn uptime(&self) -> Duration {
        self.own_clock.moment().saturating_sub(self.started_at)
    }

    /// Tells the uptime in milliseconds.
    fn stopwatch(&self) -> impl Fn() -> u64 + use<> {
        let clock = self.own_clock.clone();
        let started_at = self.started_at;
        move || clock.moment().saturating_sub(started_at).as_millis() as u64
    }

    /// The pieces of an interrupted backup go first, because they may be what has filled the disk.
    async fn resume(&mut self, now_ms: u64) -> Result<(), CliError> {
        self.make_room();
        self.remove_old(self.arguments.keep)?;

        match self.save().await {
            // The archive's time stands still while the disk is full, so nothing would ever expire.
            Err(_) if !self.directory.place.is_in_bucket() => {
                let downtime_ms =
                    now_ms.min(self.own_clock.wall_ms()).saturating_sub(self.archive.head.asked_ms);
                self.remove_old(self.arguments.keep.saturating_sub(Duration::from_millis(downtime_ms)))?;
                self.make_room();
                self.save().await?;
            }
            saved => saved?,
        }

        self.pruning.plan(Duration::ZERO);
        self.prune()
    }

    async fn round(&mut self, output: &mut dyn Write) -> Result<(), CliError> {
        let now = self.uptime();
        self.watch.poll(&mut self.archive, now)?;

        // A base counts from the first cut that was asked for after its end.
        let result = self.taking.as_mut().and_then(|taking| taking.job.take_result());
        let taken = match self.taking.take_if(|_| result.is_some()).zip(result) {
            Some((taken, result)) => {
                let result = result.and_then(|manifest| self.of_own_cluster(manifest));
                result.map(|manifest| (taken, manifest)).map_err(|error| self.give_up_base(&error)).ok()
            }
            None => None,
        };
        while !self.step().await? {}

        if let Some((taken, manifest)) =
            taken.filter(|(taken, _)| taken.span == self.archive.head.span.number)
        {
            self.add_base(&manifest, &taken)?;
            announce(&self.nodes.current(), &manifest, self.arguments.node.json, output).await?;
        }
        if self.taking.is_none() {
            self.remove_old(self.arguments.keep)?;
            self.begin_base()?;
        }
        self.prune()
    }

    fn of_own_cluster(&self, manifest: Manifest) -> Result<Manifest, CliError> {
        if manifest.cluster != self.archive.head.cluster {
            return Err(self.directory.of(manifest.number).unusable("its node is of another cluster"));
        }
        Ok(manifest)
    }

    async fn save(&mut self) -> Result<(), CliError> {
        self.await_request_removal(Duration::ZERO).await;

        let control = self.with_room(Archive::save).await?;
        self.has_stale_request &= control.is_full_requested();
        if control.is_full_requested() && !self.has_stale_request {
            self.archive.head.wanted_backup = self.archive.head.last_backup + 1;
            self.paused_until = Duration::ZERO;

            self.with_room(Archive::save).await?;
            self.has_stale_request = true;
            self.request_removal = Some(Job::start("prune", move || control.remove_request())?);
            self.await_request_removal(REQUEST_REMOVED_WITHIN).await;
        }
        Ok(())
    }

    async fn await_request_removal(&mut self, patience: Duration) {
        let Some(job) = &mut self.request_removal else { return };
        let Some(result) = job.result_within(patience).await else { return };

        self.request_removal = None;
        match result {
            Ok(()) => self.has_stale_request = false,
            Err(error) => warn(&format!(
                "further requests for a full backup are not seen until this one is removed: {error}"
            )),
        }
    }

    /// The changes matter more than a full backup, so one that has filled the disk is given up.
    async fn with_room<T>(
        &mut self,
        write: impl Fn(&mut Archive) -> Result<T, CliError>,
    ) -> Result<T, CliError> {
        let mut result = write(&mut self.archive);
        if result.is_err()
            && !self.directory.place.is_in_bucket()
            && self.pruning.ends_within(RETRIED_FOR).await
        {
            result = write(&mut self.archive);
        }
        let error = match result {
            Err(error) if !self.directory.place.is_in_bucket() => error,
            result => return result,
        };

        // Its next write fails, too.
        let Some(taking) = self.taking.take() else { return Err(error) };
        if tokio::time::timeout(RETRIED_FOR, taking.job.ended()).await.is_err() {
            return Err(error);
        }
        self.directory.of(self.archive.head.last_backup).remove_folder()?;
        self.give_up_base(&error);
        write(&mut self.archive)
    }

    fn begin_base(&mut self) -> Result<(), CliError> {
        let head = &self.archive.head;
        let every = self.arguments.full_every.min(self.arguments.keep);
        let is_enough = |base: &Base| {
            base.is_intact() && base.backup >= head.wanted_backup && head.time_since(base.from()) < every
        };
        let lacks_items = !head.span.merging.modules.is_empty() && !head.span.follows_items();
        let waits_until = self.items.uncertain_since.map(|since| since + CERTAINTY_AWAITED_FOR);
        let is_paused = self.uptime() < self.paused_until.max(waits_until.unwrap_or_default());
        if is_paused || !lacks_items && head.span.bases.last().is_some_and(is_enough) {
            return Ok(());
        }

        // A storage that damages each backup must not be filled with them, nor one whose cluster keeps losing changes.
        if head.span.bases.last().is_some_and(|base| !base.is_intact()) {
            warn("taking a full backup, so that the archive can be restored again");
            self.back_off();
        } else if lacks_items && !head.span.bases.is_empty() {
            self.back_off();
        }

        let number = self.directory.numbers()?.into_iter().fold(self.archive.head.last_backup, u32::max) + 1;
        self.archive.head.last_backup = number;
        self.archive.save()?;

        let url = self.nodes.current().url().to_owned();
        let root = self.directory.place.clone();
        let arguments = self.arguments.clone();
        let job = Job::start("full-backup", move || {
            actix_rt::System::new()
                .block_on(async { take(&client_of(&url)?, &root, &arguments, Some(number)).await })
        })?;

        let span = &self.archive.head.span;
        self.taking =
            Some(Taking { span: span.number, segment: span.next_segment, losses: span.merging.losses, job });
        Ok(())
    }

    fn back_off(&mut self) {
        if self.uptime() > self.paused_until + BASE_BACKOFF_MAX {
            self.base_backoff = BASE_BACKOFF;
        }
        self.paused_until = self.uptime() + self.base_backoff.next_pause();
    }

    fn give_up_base(&mut self, error: &CliError) {
        warn(&format!("a full backup has failed, and is tried again: {error}"));
        self.back_off();
        self.make_room();
        self.pruning.plan(Duration::ZERO);
    }

    fn add_base(&mut self, manifest: &Manifest, taken: &Taking) -> Result<(), CliError> {
        let span = &self.archive.head.span;
        let was_lacking = !span.merging.modules.is_empty() && !span.follows_items();
        if span.bases.last().is_none_or(|base| base.is_intact() && !was_lacking) {
            self.base_backoff = BASE_BACKOFF;
        }

        self.archive.head.add_base(manifest, taken.segment, taken.losses);
        self.archive.save_with_copy()?;

        self.watch.read_soon();
        self.pruning.plan(Duration::ZERO);
        Ok(())
    }

    fn prune(&mut self) -> Result<(), CliError> {
        let last_backup = self.archive.head.last_backup;
        let spared_from = if self.taking.is_some() { last_backup } else { last_backup.saturating_add(1) };

        let now = self.uptime();
        self.pruning.poll(&self.directory.place, &mut self.archive, spared_from, now)
    }

    /// Prunes at once, because a disk may be too full for the next write. No backup may be under way.
    fn make_room(&self) {
        debug_assert!(self.taking.is_none());
        if !self.directory.place.is_in_bucket()
            && let Err(error) = self.archive.remove_unused(&self.directory, u32::MAX)
        {
            pruning::warn_of_failure(&error);
        }
    }

    fn remove_old(&mut self, keep: Duration) -> Result<(), CliError> {
        if !self.archive.head.expire(keep) {
            return Ok(());
        }
        self.pruning.plan(Duration::ZERO);

        // On a full disk, the head can only be written afterwards.
        if self.archive.save_with_copy().is_err() {
            self.make_room();
            self.archive.save_with_copy()?;
        }
        Ok(())
    }
}
