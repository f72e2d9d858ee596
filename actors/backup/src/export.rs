//! `ringwork export`: the data of a cluster or of a backup as JSON Lines. It reads as a backup does, and each module
//! says what its items look like.

use super::archive::Chosen;
use super::extract::{Extract, Part, matches_nothing};
use super::files::{Copies, Missing};
use super::nodes::contents;
use super::replicas::{Needed, Replicas};
use super::restoring::wanted;
use super::saved::{Saved, SavedItems};
use super::storage::{PathOrUrl, StorageArguments};
use super::times::parse_time;
use super::{ANSWER_TIMEOUT, warn, warn_of_missing};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::cluster::metadata::{At, Metadata, NamespaceName};
use ringwork_core::ids::{ClusterId, NodeId};
use ringwork_core::internal::advice::PROGRAM;
use ringwork_server::command::client::{CliError, NodeArguments};
use ringwork_server::command::progress::Progress;
use ringwork_server::operate::backup::Portable;
use ringwork_server::operate::backup::routes::Entry;
use std::io::{BufWriter, Write};

const HELP: &str = "\
Prints one line for each item of the modules that can be exported. It leaves out deleted data, definitions, users,
timers, waiting messages and effects, and the runs of workflows; 'ringwork backup' has them. An import makes new writes,
so it also replaces newer values. To get deleted data back, use 'ringwork restore --undelete'.

Examples:
  ringwork export --only module:NAME > items.jsonl
  ringwork export --from /srv/backups/ringwork --only module:NAME > earlier.jsonl
  ringwork export --from s3://backups/archive --follow";

/// Arguments of `ringwork export`.
#[derive(clap::Args)]
#[command(after_help = HELP)]
pub struct ExportArguments {
    /// Export only module:NAME, or a part that a module offers. May be repeated.
    #[arg(long, value_name = "KIND:NAME")]
    only: Vec<String>,
    /// Read the backups in a directory or in s3://BUCKET/PREFIX, not the cluster.
    #[arg(long, value_name = "DIR")]
    from: Option<PathOrUrl>,
    /// The backup to read; by default the last one that is finished.
    #[arg(long, requires = "from")]
    number: Option<u32>,
    /// The point in time at which to read an archive, in UTC or with an offset; by default the latest.
    #[arg(long, value_name = "TIME", value_parser = parse_time, requires = "from")]
    #[arg(conflicts_with_all = ["number", "allow_partial"])]
    at: Option<u64>,
    /// While nodes are down, go on with one copy of each key instead of a majority.
    #[arg(long, conflicts_with = "from")]
    allow_partial: bool,
    /// Keep running, and print the changes of an archive's entities. A mark follows each consistent state.
    #[arg(long, requires = "from", conflicts_with_all = ["number", "at", "allow_partial"])]
    follow: bool,
    /// Resume --follow after this mark.
    #[arg(long, value_name = "MARK", requires = "follow", conflicts_with_all = ["number", "at", "allow_partial"])]
    after: Option<String>,
    #[command(flatten)]
    storage: StorageArguments,
    #[command(flatten)]
    node: NodeArguments,
}

/// The entries that belong to a module, as it reads them on a node.
pub(super) fn metadata_of(service: &str, entries: &[Entry]) -> Result<Metadata, String> {
    let mut metadata = Metadata::new(ClusterId([0; 16]));
    let now = HybridTime::at_ms(1);
    let at = At { life: metadata.begin_life(NodeId([0; 16]), now), now };
    for entry in entries.iter().filter(|entry| entry.active && entry.module() == service) {
        let value = STANDARD.decode(&entry.value).map_err(|error| error.to_string())?;
        let put = NamespaceName::try_from(&*entry.namespace)
            .and_then(|name| metadata.put(&name, &entry.key, value, at));
        put.map_err(|error| error.to_string())?;
    }
    Ok(metadata)
}

/// The items of a module in a cluster, or in a backup.
pub(super) enum Items<'a> {
    Live(Replicas<'a>),
    Stored(Box<SavedItems>),
}

impl Items<'_> {
    pub(super) async fn next(&mut self, progress: &mut Progress) -> Result<Option<Copies>, CliError> {
        match self {
            Self::Live(replicas) => replicas.next(progress).await,
            Self::Stored(items) => items.next(),
        }
    }
}

type Prefix = (String, Vec<u8>);

struct Lines<'a> {
    output: BufWriter<&'a mut dyn Write>,
    progress: Progress,
    count: u64,
    /// The parts of `--only` that have had no line yet, each with the modules and prefixes that it chooses.
    unmatched: Vec<(String, Vec<Prefix>)>,
}

impl Lines<'_> {
    fn expect(
        &mut self,
        only: Option<&[String]>,
        modules: &[String],
        entries: &[Entry],
    ) -> Result<(), CliError> {
        for choice in only.unwrap_or_default() {
            let prefixes = wanted(std::slice::from_ref(choice), modules, entries)?.prefixes;
            let prefixes = prefixes.into_iter().map(|(module, prefix)| (module.to_owned(), prefix));
            self.unmatched.push((choice.clone(), prefixes.collect()));
        }
        Ok(())
    }

    fn write_extract(&mut self, part: &Part<'_>, extract: &Extract) -> Result<(), CliError> {
        self.count += (part.rules.export)(extract, &mut self.output)?;
        part.require_matches(&[extract])
    }

    async fn write(
        &mut self,
        module: &str,
        prefix: &[u8],
        entries: &[Entry],
        items: &mut Items<'_>,
    ) -> Result<(), CliError> {
        let unreadable = |why| CliError::Failed(format!("the data of {module} cannot be read: {why}"));
        let portable = inventory::iter::<Portable>().find(|portable| portable.service == module);
        let metadata = metadata_of(module, entries).map_err(unreadable)?;
        let mut exporter = portable.map(|portable| (portable.exporter)(metadata));

        loop {
            let next = items.next(&mut self.progress).await?;
            let Some((key, copies)) = next.filter(|(key, _)| key.starts_with(prefix)) else { return Ok(()) };
            let Some(exporter) = &mut exporter else {
                self.unmatched.retain(|(_, chosen)| chosen.iter().all(|(of, _)| of != module));
                warn(&format!(
                    "the module {module} has data, and cannot be exported; '{PROGRAM} backup' has it"
                ));
                return Ok(());
            };

            for mut line in exporter(&copies).map_err(unreadable)? {
                line["module"] = module.into();
                writeln!(self.output, "{line}").map_err(CliError::writing)?;
                self.count += 1;
                self.unmatched.retain(|(_, chosen)| {
                    !chosen.iter().any(|(of, prefix)| of == module && key.starts_with(prefix))
                });
            }
            self.progress.show(|| format!("exporting {module}: {} lines so far", self.count));
        }
    }
}

/// Runs `ringwork export`.
pub async fn export(arguments: ExportArguments, output: &mut dyn Write) -> Result<(), CliError> {
    let mut lines =
        Lines { output: BufWriter::new(output), progress: Progress::new(), count: 0, unmatched: Vec::new() };
    match &arguments.storage.place_if_given(arguments.from.as_deref())? {
        Some(root) if arguments.follow => {
            return super::change_stream::follow(
                root,
                &arguments.only,
                arguments.after.as_deref(),
                &mut lines.output,
            )
            .await;
        }
        Some(root) => {
            let chosen = Chosen::of(root, arguments.number, arguments.at)?;
            let manifest = &chosen.manifest;
            let (part, only) = Part::split(&arguments.only, &chosen.modules())?;
            let entries = chosen.metadata()?;
            let modules = super::snapshots::merging(&chosen.modules());
            lines.expect(only.as_deref(), &modules, &entries)?;
            let wanted = only.map(|only| wanted(&only, &modules, &entries)).transpose()?.unwrap_or_default();
            warn_of_missing(&manifest.missing);
            chosen.lack_of_items(&wanted.merging_modules()).inspect(|lack| warn(lack));

            let saved = Saved::of(&chosen, &wanted.parts(), &mut lines.progress)?;
            for (module, prefix) in &wanted.prefixes {
                let mut items = Items::Stored(saved.items(module, prefix)?.into());
                lines.write(module, prefix, &entries, &mut items).await?;
            }

            if let Some(part) = part {
                lines.write_extract(&part, &part.of_backup(&chosen)?)?;
            }
        }
        None => {
            let client = arguments.node.client()?.for_large_items().with_answer_timeout(ANSWER_TIMEOUT);
            let (cluster, mut missing) = (contents(&client).await?, Missing::default());
            let modules = super::snapshots::merging(&cluster.services);
            let (part, only) = Part::split(&arguments.only, &cluster.services)?;
            lines.expect(only.as_deref(), &modules, &cluster.metadata)?;
            let wanted = only.map(|only| wanted(&only, &modules, &cluster.metadata)).transpose()?;

            for (module, prefix) in wanted.unwrap_or_default().prefixes {
                let (from, known_missing) = (prefix.clone().into(), std::mem::take(&mut missing));
                let mut items = Items::Live(
                    Replicas::open(
                        &client,
                        &cluster,
                        module,
                        from,
                        known_missing,
                        Needed::unless_partial(arguments.allow_partial),
                        &mut lines.progress,
                    )
                    .await?,
                );
                lines.write(module, &prefix, &cluster.metadata, &mut items).await?;
                if let Items::Live(replicas) = items {
                    missing = replicas.missing;
                }
            }
            warn_of_missing(&missing);

            if let Some(part) = part {
                match part.of_cluster(&client, true).await {
                    Err(error @ CliError::Refused { .. }) if arguments.allow_partial => {
                        warn(&format!("all {} are left out: {error}", part.module.name))
                    }
                    rows => lines.write_extract(&part, &rows?)?,
                }
            }
        }
    }

    lines.output.flush().map_err(CliError::writing)?;
    lines.unmatched.first().map_or(Ok(()), |(choice, _)| Err(matches_nothing(choice)))
}
