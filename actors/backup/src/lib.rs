//! Backups, archives, restores and exports, with their commands. It talks to a cluster over HTTP, like any client.
//!
//! A backup reads all replicas of each module side by side in the order of their keys (`replicas`), and writes each
//! distinct copy of an item once (`files`). Items are joined when they are restored, so the command needs to know no
//! module. Because everything is sorted, a backup can continue after its last key, and an incremental one is the
//! difference between two streams (`taking`). `restoring` sends the items back.
//! `catalog` lists the backups of a place. `entries` decides what becomes of the metadata, and `metadata` of which time
//! it is. `recovering` is undelete and rollback.
//! `history` keeps one from undoing another, and `links` keeps linked clusters in step with them.
//!
//! `following` keeps all changes in an `archive`, and `saved` reads the items of a chosen time from that. Entities do
//! not merge: `standby` restores them, `extract` reads chosen parts of them, and `change_stream` prints their changes.
//! All files are in a `storage`.
//!
//! `export` and `import` have the same data as JSON Lines, for the modules that declare how.
//! `inspecting` reads it to check a program before its deploy.
//! The node's side is [`ringwork_server::operate::backup`].
//!
//! This crate is internal: any release may change it.

mod archive;
mod catalog;
mod change_stream;
mod distinct;
mod entries;
mod export;
pub mod extract;
mod files;
mod following;
mod history;
mod import;
mod inspecting;
mod links;
mod metadata;
pub mod mirror;
mod nodes;
mod recovering;
mod recovery_report;
mod replicas;
mod restoring;
mod saved;
mod snapshots;
mod standby;
pub mod storage;
mod taking;
pub mod times;
mod verifying;

pub use export::{ExportArguments, export};
pub use import::{ImportArguments, import};
pub use inspecting::{ModulesCommand, inspect};
pub use nodes::post;

use archive::Archive;
use ringwork_platform::time::{Clock, Moment};
use ringwork_server::command::client::{CliError, NodeArguments, NodeClient, json_line, write_line};
use ringwork_server::command::progress::Progress;
use ringwork_server::command::table::{bytes, counted};
use ringwork_server::modules::Modules;
use ringwork_server::operate::backup::last;
use serde_json::json;
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;
use storage::{PathOrUrl, Place, StorageArguments};
use times::parse_time;

const BACKUP_HELP: &str = "\
With --follow it keeps running, and stores every change of all modules, users, definitions and shared
settings within seconds. Without it, each run adds one backup of all that, in a numbered directory.
The first one is full; the following ones are incremental: they have only what has changed.

Examples:
  ringwork backup s3://backups/ringwork --follow --node http://n1:8098,http://n2:8098
  ringwork backup /srv/backups/ringwork
  ringwork backup /srv/backups/ringwork --list
  ringwork backup /srv/backups/ringwork --verify";

const RESTORE_HELP: &str = "\
The cluster may have other nodes and another number of partitions. All its nodes have to be up. Items
are merged with those that it has, as between replicas: later writes and deletions stay. So a restore
that was interrupted can simply be run again. To replace a lost cluster, see docs/disaster-recovery.md.

--undelete and --rollback can be repeated, too. They leave users, settings, timers, messages between
actors and effects as they are.

Examples:
  ringwork restore /srv/backups/ringwork
  ringwork restore /srv/backups/ringwork --number 3 --only module:NAME
  ringwork restore /srv/backups/ringwork --undelete --dry-run
  ringwork restore /srv/backups/ringwork --rollback --only module:NAME
  ringwork restore /srv/archive --rollback --only entity:NAME/KEY --at 2027-01-05T09:30:00Z";

const JSON: &str = "application/json";

/// How long a command keeps trying while the cluster does not answer.
const RETRIED_FOR: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// Longer than a node waits for another one.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(50);

/// Arguments of `ringwork backup`.
#[derive(Clone, clap::Args)]
#[command(after_help = BACKUP_HELP)]
pub struct BackupArguments {
    /// The directory of the backups, or s3://BUCKET/PREFIX. A directory is created if it is missing.
    #[arg(value_name = "DIR")]
    directory: PathOrUrl,
    /// Copy everything, so that earlier backups are no longer needed. For an archive, ask its service to do so now.
    #[arg(long)]
    full: bool,
    /// Continue the backup that was interrupted, instead of beginning again.
    #[arg(long, conflicts_with = "full")]
    resume: bool,
    /// Only check all files against their checksums. No node is asked.
    #[arg(long, conflicts_with_all = ["full", "resume"])]
    verify: bool,
    /// Only list what can be restored, by cluster and time. No data is read, and no node is asked.
    #[arg(long, conflicts_with_all = ["full", "resume", "verify", "allow_partial", "follow", "stop"])]
    #[arg(conflicts_with_all = ["keep", "full_every", "interval", "verify_every"])]
    list: bool,
    /// While nodes are down, go on with one copy of each key instead of a majority.
    #[arg(long, conflicts_with = "verify")]
    allow_partial: bool,
    /// Continuous backup: archive all changes each second. --node may list several URLs, separated by commas.
    #[arg(long, conflicts_with_all = ["full", "resume", "verify", "allow_partial"])]
    follow: bool,
    /// The archive's retention: how far back a point-in-time restore can go at least. Older files are removed.
    #[arg(long, value_name = "DURATION", default_value = "7d", value_parser = humantime::parse_duration)]
    #[arg(requires = "follow", conflicts_with_all = ["full", "resume", "verify", "allow_partial", "stop"])]
    keep: Duration,
    /// How often the archive gets a full backup; at least once within --keep.
    #[arg(long, value_name = "DURATION", default_value = "1d", value_parser = humantime::parse_duration)]
    #[arg(requires = "follow", conflicts_with_all = ["full", "resume", "verify", "allow_partial", "stop"])]
    full_every: Duration,
    /// The time between two segments of the archive, from 100ms to 30s. A failover loses about so much.
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = parse_interval)]
    #[arg(requires = "follow", conflicts_with_all = ["full", "resume", "verify", "allow_partial", "stop"])]
    interval: Duration,
    /// How often the archive's newest full backup and an older one are read back, with their changes.
    #[arg(long, value_name = "DURATION", default_value = "1d", value_parser = humantime::parse_duration)]
    #[arg(requires = "follow", conflicts_with_all = ["full", "resume", "verify", "allow_partial", "stop"])]
    verify_every: Duration,
    /// Tell the cluster to stop keeping changes for the archive. The files stay.
    #[arg(long, conflicts_with_all = ["full", "resume", "verify", "allow_partial", "follow"])]
    stop: bool,
    #[command(flatten)]
    storage: StorageArguments,
    #[command(flatten)]
    node: NodeArguments,
}

/// `doctor` warns of a lag of a minute, so a longer interval would make it warn all the time.
fn parse_interval(text: &str) -> Result<Duration, String> {
    let allowed = Duration::from_millis(100)..=Duration::from_secs(30);
    let interval = humantime::parse_duration(text).ok().filter(|interval| allowed.contains(interval));
    interval.ok_or_else(|| "write a duration from 100ms to 30s".to_owned())
}

const NOT_FOR_STANDBYS: [&str; 10] = [
    "number",
    "only",
    "keep_existing",
    "undelete",
    "rollback",
    "dry_run",
    "yes",
    "allow_partial",
    "ignore_links",
    "config",
];

/// Arguments of `ringwork restore`.
#[derive(clap::Args)]
#[command(after_help = RESTORE_HELP)]
pub struct RestoreArguments {
    /// The directory of the backups, or s3://BUCKET/PREFIX.
    #[arg(value_name = "DIR")]
    directory: PathOrUrl,
    /// The backup to restore; by default the last one that is finished.
    #[arg(long)]
    number: Option<u32>,
    /// Point-in-time restore from an archive: the time, in UTC or with an offset; by default the latest.
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with = "number")]
    at: Option<u64>,
    /// Keep running, and make the cluster a standby for the archive's entities. --node may list several URLs,
    /// separated by commas.
    #[arg(long, conflicts_with = "at", conflicts_with_all = NOT_FOR_STANDBYS)]
    follow: bool,
    /// Fail over: let a standby catch up, then promote it. With --follow, it waits for 'entities close' at the source.
    #[arg(long, conflicts_with_all = NOT_FOR_STANDBYS)]
    finish: bool,
    /// Serve although something is missing: modules that the cluster lacks, or all but --only. With --finish: what a
    /// gap or a damaged file keeps from the standby, or the later calls of its source.
    #[arg(long, conflicts_with_all = ["follow", "recovery"])]
    as_is: bool,
    /// Restore only module:NAME, or a part that a module offers. May be repeated.
    #[arg(long, value_name = "KIND:NAME")]
    only: Vec<String>,
    /// Go on if a module's definition exists and differs, and keep the one that exists.
    #[arg(long, conflicts_with = "recovery")]
    keep_existing: bool,
    /// Bring back what the backup has and was deleted since. Everything else stays.
    #[arg(long, group = "recovery")]
    undelete: bool,
    /// Make the items of --only equal to the backup. Later writes are lost.
    #[arg(long, group = "recovery", requires = "only")]
    rollback: bool,
    /// Only say what --undelete or --rollback would add, change and remove.
    #[arg(long, requires = "recovery")]
    dry_run: bool,
    /// Do not ask before a rollback.
    #[arg(long, requires = "recovery")]
    yes: bool,
    /// Roll back although the backup or archive may lack writes. What it has missed is removed.
    #[arg(long, requires = "rollback", conflicts_with = "undelete")]
    allow_partial: bool,
    /// Do not wait for linked clusters. What they write meanwhile can be lost, or counted twice.
    #[arg(long, requires = "recovery")]
    ignore_links: bool,
    /// A node's settings file, if a module of your own cannot be built without it.
    #[arg(long, value_name = "FILE", requires = "recovery")]
    config: Option<PathBuf>,
    #[command(flatten)]
    storage: StorageArguments,
    #[command(flatten)]
    node: NodeArguments,
}

impl RestoreArguments {
    fn place(&self) -> Result<Place, CliError> {
        self.storage.place(&self.directory)
    }
}

/// Decides how long requests are repeated.
struct Patience {
    clock: Clock,
    failing_since: Option<Moment>,
}

impl Patience {
    fn new() -> Self {
        Self { clock: Clock::system(), failing_since: None }
    }

    /// Notes a failure. Returns how long requests have been failing.
    fn failed(&mut self) -> Duration {
        let now = self.clock.moment();
        now.saturating_sub(*self.failing_since.get_or_insert(now))
    }

    fn may_pass(error: &CliError) -> bool {
        matches!(error, CliError::Failed(_) | CliError::Refused { status: 408 | 502 | 503 | 504, .. })
    }

    /// Waits before the next attempt, unless it is of no use.
    async fn wait(&mut self, error: CliError, progress: &mut Progress) -> Result<(), CliError> {
        if !Self::may_pass(&error) || self.failed() > RETRIED_FOR {
            return Err(error);
        }
        progress.show(|| format!("trying again: {error}"));
        tokio::time::sleep(RETRY_PAUSE).await;
        Ok(())
    }
}

/// Writes to the standard error.
#[cfg_attr(test, allow(clippy::print_stderr))]
pub fn warn(text: &str) {
    // Only the macro is captured in a unit test, but it panics if the standard error is closed.
    #[cfg(test)]
    eprintln!("warning: {text}");
    #[cfg(not(test))]
    let _ = writeln!(std::io::stderr(), "warning: {text}");
}

fn warn_of_missing(missing: &files::Missing) {
    if missing.reasons.is_empty() {
        return;
    }

    let reasons = Vec::from_iter(missing.reasons.iter().map(String::as_str).take(3)).join("; ");
    let effect = if missing.lacks_majority {
        "Some keys were read from less than a majority of their copies, so acknowledged writes may be missing"
    } else {
        "The others have every write that a majority has confirmed; writes with w=1, and buckets with a smaller n_val, \
         may be missing"
    };
    warn(&format!("some replicas were not read (during the backup: {reasons}). {effect}"));
}

/// Runs `ringwork backup`.
pub async fn backup(arguments: BackupArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let root = &arguments.storage.place(&arguments.directory)?;
    match () {
        () if arguments.list => return catalog::list(root, arguments.node.json, output),
        () if arguments.verify => return verifying::verify(root, arguments.node.json, output),
        () if arguments.follow => return following::follow(root, &arguments, output).await,
        () if arguments.stop => return following::orders::stop(root, &arguments, output).await,
        () => {}
    }

    if let Some(archive) = Archive::open(root)? {
        if !arguments.full || arguments.allow_partial {
            return Err(
                root.unusable("it has an archive; add only --follow or --full, or take another directory")
            );
        }
        return print_summary(
            &following::orders::request_full(root, archive, &arguments).await?,
            arguments.node.json,
            output,
        );
    }

    let client = arguments.node.client()?.for_large_items().with_answer_timeout(ANSWER_TIMEOUT);
    announce(&client, &taking::take(&client, root, &arguments, None).await?, arguments.node.json, output)
        .await
}

async fn announce(
    client: &NodeClient,
    manifest: &files::Manifest,
    in_json: bool,
    output: &mut dyn Write,
) -> Result<(), CliError> {
    // Earlier releases do not have the route.
    match client.post(last::PATH, None).await {
        Ok(_) | Err(CliError::Refused { status: 404, .. }) => {}
        Err(error) => warn(&format!("the backup is finished, but the dashboard may not show it: {error}")),
    }
    print_summary(manifest, in_json, output)
}

fn print_summary(manifest: &files::Manifest, in_json: bool, output: &mut dyn Write) -> Result<(), CliError> {
    warn_of_missing(&manifest.missing);
    write_line(output, &if in_json { json_line(&summary(manifest)) } else { describe(manifest) })
}

fn summary(manifest: &files::Manifest) -> serde_json::Value {
    let (items, size_bytes) = manifest.totals();
    json!({
        "number": manifest.number, "base": manifest.base, "begun": manifest.begun, "finished": manifest.is_finished,
        "items": items, "bytes": size_bytes, "missing_replicas": manifest.missing.reasons,
        "missing_partitions": manifest.missing.partitions, "lacks_majority": manifest.missing.lacks_majority,
    })
}

fn describe(manifest: &files::Manifest) -> String {
    let (items, size_bytes) = manifest.totals();
    let what = match manifest.base {
        _ if !manifest.is_finished => "not finished".to_owned(),
        Some(base) => format!("{} since backup {base}", counted(items as usize, "change", "changes")),
        None => format!("full, {}", counted(items as usize, "item", "items")),
    };
    let gap = if manifest.missing.reasons.is_empty() { "" } else { ", without some replicas" };
    format!("backup {} of {}: {what}, {}{gap}", manifest.number, manifest.begun, bytes(size_bytes))
}

/// Runs `ringwork restore`.
pub async fn restore(
    arguments: RestoreArguments,
    modules: Modules,
    output: &mut dyn Write,
) -> Result<(), CliError> {
    if arguments.as_is && arguments.finish && arguments.at.is_some() {
        return Err(CliError::Usage(
            "--finish --as-is serves what the standby has, and cannot be used with --at".into(),
        ));
    }
    if arguments.follow || arguments.finish {
        return standby::failover::run(&arguments, output).await;
    }

    let client = arguments.node.client()?.with_answer_timeout(ANSWER_TIMEOUT);
    if arguments.undelete || arguments.rollback {
        return recovering::recover(&client.for_large_items(), &arguments, modules, output).await;
    }

    let restored = restoring::restore(&client, &arguments).await?;
    if arguments.node.json {
        return write_line(output, &json_line(&json!(restored)));
    }

    if let Some(at) = &restored.at {
        write_line(output, &standby::describe_outcome(at, restored.is_closed))?;
    }
    if let Some(until) = &restored.changes_until {
        write_line(
            output,
            &format!("every write to {} before {until} is restored", restored.merging_modules),
        )?;
    }
    let items = counted(restored.items as usize, "item", "items");
    let entries = counted(restored.metadata_entries, "entry", "entries");
    let changes = restored.changes_until.as_ref().map_or("", |_| " and the changes since");
    let outcome =
        if restored.has_opened { "the cluster serves" } else { "later changes and deletions here stay" };
    write_line(
        output,
        &format!(
            "merged {items} and {entries} of the metadata from backup {}{changes}; {outcome}",
            restored.number
        ),
    )
}
