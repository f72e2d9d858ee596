//! `entities check`: whether this program can work with what a cluster or a backup has stored.
//!
//! It reads a copy of the rows, one key at a time, with the code that a node would use. It runs no method, step or
//! effect. Reading order: `report`, `types`, `program`, `jobs`, `indexes`, `replay`, `states`.

mod indexes;
mod jobs;
mod program;
mod replay;
mod report;
mod states;
mod types;

pub(crate) use replay::share;

use super::{KINDS, Keys, failed};
use crate::call::api::method::Kind;
use crate::service::admin::StoredIndexes;
use crate::store::indexes::ALL_TERMS;
use crate::store::rows::{COLLECTIONS, ELEMENT, JOB, NAMED_RECEIPT, QUEUED, RUNS, STATE, join};
use report::Report;
use ringwork_backup::extract::{Extract, Selection};
use ringwork_backup::storage::{PathOrUrl, StorageArguments};
use ringwork_platform::locks::locked;
use ringwork_server::command::client::{CliError, NodeArguments};
use ringwork_server::command::progress::Progress;
use ringwork_server::settings::{Override, Settings, Sources, environment};
use ringwork_store::groups::SERVICE;
use std::collections::BTreeMap;
use std::io::Write;
use std::path::PathBuf;

pub(crate) const HELP: &str = "\
Run it with the new program, before you deploy that. It decodes and converts all states and
elements, computes their index terms, decodes waiting timers, messages, effects and kept
replies, and replays each open run of a workflow. It runs no method, step or effect.
At a cluster, it also compares the indexes, and the types and versions of the running
program. A backup has neither.

The exit code is 0 if the deploy is safe, and 1 if it is not, or if the data cannot be fetched.";

/// The entities of this program, by their stored names.
type Kinds = BTreeMap<&'static str, Kind>;

#[derive(clap::Args)]
#[group(skip)]
pub(crate) struct Arguments {
    /// Read a directory of backups or an archive, not the cluster.
    #[arg(long, value_name = "DIR")]
    from: Option<PathOrUrl>,
    /// The backup to read; by default the latest data.
    #[arg(long, requires = "from")]
    number: Option<u32>,
    /// Fail for warnings, too.
    #[arg(long)]
    strict: bool,
    /// A warning that you intend, by its entity and place, as in "accounts, version". May be given more than once.
    #[arg(long, value_name = "ENTITY, PLACE", requires = "strict")]
    accept: Vec<String>,
    /// Fail for each key that is not converted yet. Use it when you delete a conversion.
    #[arg(long)]
    converted: bool,
    /// The maximum number of errors that are listed. All are counted.
    #[arg(long, default_value_t = 1000)]
    limit: usize,
    /// The nodes' settings file, for workflows that read their settings outside a step.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// One such setting, as in module.orders.days=3. May be given more than once.
    #[arg(long, value_name = "KEY=VALUE", value_parser = Override::from_assignment)]
    set: Vec<Override>,
    #[command(flatten)]
    storage: StorageArguments,
    #[command(flatten)]
    node: NodeArguments,
}

/// The rows that have authors' types, also those of entities that this program lacks.
fn selection(has_terms: bool) -> Selection {
    let kinds = [JOB..=COLLECTIONS, NAMED_RECEIPT..=STATE, RUNS..=RUNS];
    let ranges = kinds.map(|kinds| join(&[&[*kinds.start()]])..join(&[&[kinds.end() + 1]]));
    let terms = has_terms.then(|| join(&[&ALL_TERMS])..join(&[&ALL_TERMS, &[u8::MAX]]));
    let has = |row: &[u8]| {
        matches!(row, [JOB | COLLECTIONS | NAMED_RECEIPT | QUEUED | ELEMENT | STATE | RUNS, ..])
            || row.starts_with(&ALL_TERMS)
    };
    Selection { ranges: ranges.into_iter().chain(terms).collect(), has: Box::new(has) }
}

pub(crate) async fn run(arguments: Arguments, output: &mut dyn Write) -> Result<(), CliError> {
    let Arguments { from, number, strict, accept, converted, limit, config, set, storage, node } = arguments;
    let sources = Sources { file: config, environment: environment(std::env::vars_os()), overrides: set };
    let settings = Settings::load(&sources).map_err(failed)?.settings;
    let kinds = locked(&KINDS).clone();
    let mut report = Report::new(&kinds, limit, converted, accept);

    let (extract, stored_indexes) = match &storage.place_if_given(from.as_deref())? {
        Some(root) => (Extract::of_backup(root, number, SERVICE, selection(false))?.0, None),
        None => {
            let client = node.client()?;
            program::compare(&client, &kinds, &mut report).await?;
            let stored = indexes::fetch(&client).await?;
            let has_terms = stored.as_ref().is_some_and(|stored| !stored.indexes.is_empty());
            (Extract::of_cluster(client, SERVICE, selection(has_terms)).await?, stored)
        }
    };

    report.has_compared_indexes =
        stored_indexes.is_some() || kinds.values().all(|kind| kind.indexes.is_empty());
    let stored_indexes = stored_indexes.unwrap_or_default();

    // The report has each panic of the author's code, with its key.
    let hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(|_| {}));
    let checked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        check_all(&extract, &stored_indexes, &kinds, settings, &mut report)
    }));
    std::panic::set_hook(hook);
    checked.map_err(|panic| {
        failed(format!("the check has panicked: {}", crate::error::panic_text(&*panic)))
    })??;

    report.conclude(strict, node.json, output)
}

fn check_all(
    extract: &Extract,
    stored_indexes: &StoredIndexes,
    kinds: &Kinds,
    settings: Settings,
    report: &mut Report,
) -> Result<(), CliError> {
    let mut progress = Progress::new();
    let replayer = replay::Replayer::new(kinds, settings);
    let mut states = states::States::new(Keys::of(extract), stored_indexes, kinds, replayer)?;
    while states.check_next(report)? {
        progress.show(|| format!("{} keys checked so far", report.checked.keys));
    }

    indexes::check_definitions(stored_indexes, kinds, report);
    jobs::check_waiting(Keys::of(extract), kinds, report)?;
    jobs::check_kept_replies(Keys::of(extract), kinds, report)
}
