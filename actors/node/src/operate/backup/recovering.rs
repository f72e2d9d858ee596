//! `restore --undelete` and `--rollback`: reads the cluster as a backup does, lets each module compare that with the
//! backup, and sends the result as a restore does. The rules run in the command, so it has to know the modules.

use super::entries::{is_definition, prefixes};
use super::export::metadata_of;
use super::files::{Directory, Manifest, Missing};
use super::recovery_report::Report;
use super::replicas::{Needed, Replicas};
use super::restoring::{Batches, Wanted, send, wanted, warn_of_empty_parts};
use super::routes::{Contents, ENTRIES_MAX, Entry, RESTORE_METADATA};
use super::taking::contents;
use super::{Renew, Restorable, RestoreArguments, warn, warn_of_missing};
use crate::command::client::{CliError, NodeClient, json_line, write_line};
use crate::command::progress::Progress;
use crate::modules::{BeginRecovery, Modules};
use crate::settings::{Settings, Sources};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ringwork_core::cluster::metadata::Metadata;
use ringwork_core::module::recovery::{Found, Goal, Recovery, Saved};
use serde_json::json;
use std::collections::BTreeMap;
use std::io::{IsTerminal, Write, stderr, stdin};

/// Writes are sent after so many steps at the latest, so that they follow soon after their reads.
const STEPS_IN_A_BATCH_MAX: u64 = 50_000;

/// What a module's own rules get.
#[doc(hidden)]
#[non_exhaustive]
pub struct RecoveredPart {
    pub goal: Goal,
    pub saved: [Saved; 2],
    /// The module's definitions in the backup.
    pub saved_metadata: Metadata,
    /// Those in the cluster.
    pub metadata: Metadata,
    /// How the keys of the part begin in the cluster.
    pub prefix: Vec<u8>,
}

/// The items of a module whose keys begin alike.
struct Part<'a> {
    module: &'a str,
    saved_prefix: Vec<u8>,
    prefix: Vec<u8>,
}

struct Recovering<'a> {
    client: &'a NodeClient,
    arguments: &'a RestoreArguments,
    recoveries: Vec<(&'static str, BeginRecovery)>,
    directory: Directory,
    chain: Vec<Manifest>,
    metadata: &'a [Entry],
    wanted: Wanted<'a>,
}

pub(super) async fn recover(
    client: &NodeClient,
    arguments: &RestoreArguments,
    modules: Modules,
    output: &mut dyn Write,
) -> Result<(), CliError> {
    let must_ask = arguments.rollback && !arguments.dry_run && !arguments.yes;
    if must_ask && !stdin().is_terminal() {
        return Err(CliError::Usage(
            "a rollback loses later writes; look at --dry-run, then add --yes".into(),
        ));
    }
    let sources = Sources { file: arguments.config.clone(), ..Sources::default() };
    let loaded = Settings::load(&sources).map_err(|error| CliError::Failed(error.to_string()))?;
    let recoveries = modules.recoveries(&loaded.settings);

    let directory = Directory::open(&arguments.directory)?;
    let manifest = directory.finished(arguments.number)?;
    if arguments.rollback && !manifest.missing.reasons.is_empty() && !arguments.allow_partial {
        return Err(CliError::Failed(format!(
            "backup {} has not read all replicas, and a rollback would remove what it has missed. Choose another one \
             with --number, or add --allow-partial and look at --dry-run first",
            manifest.number
        )));
    }
    let (chain, metadata) = (directory.chain(manifest.number)?, directory.metadata(&manifest)?);
    let modules = super::entities::left_out(manifest.modules.keys());
    let wanted = wanted(&arguments.only, &modules, &metadata)?;

    let is_needed = |module: &str| wanted.prefixes.iter().any(|(needed, _)| *needed == module);
    chain.iter().try_for_each(|one| directory.verify(one, is_needed, &mut Progress::new()))?;
    warn_of_missing(&manifest.missing);
    warn_of_empty_parts(&arguments.only, &directory, &chain, &modules, &metadata)?;

    let recovering =
        Recovering { client, arguments, recoveries, directory, chain, metadata: &metadata, wanted };
    if must_ask {
        confirm(&recovering.run(&manifest, true).await?)?;
    }
    let report = recovering.run(&manifest, arguments.dry_run).await?;
    write_line(output, &if arguments.node.json { json_line(&report.to_json()) } else { report.to_text() })?;
    report.outcome()
}

fn confirm(report: &Report) -> Result<(), CliError> {
    write!(stderr(), "{}\nRoll back? Type yes: ", report.to_text()).map_err(CliError::writing)?;
    let mut answer = String::new();
    stdin()
        .read_line(&mut answer)
        .map_err(|error| CliError::Failed(format!("cannot read the answer: {error}")))?;
    let is_confirmed = answer.trim().eq_ignore_ascii_case("yes");
    if is_confirmed { Ok(()) } else { Err(CliError::Failed("nothing was changed".into())) }
}

fn kinds_of(module: &str) -> impl Iterator<Item = &'static Restorable> {
    inventory::iter::<Restorable>().filter(move |kind| kind.service == module)
}

fn renew_of(module: &str) -> Option<Renew> {
    kinds_of(module).find_map(|kind| kind.renew)
}

/// A definition as it would be created now.
fn renewed(entry: &Entry, goal: Goal) -> Option<Entry> {
    let Some(renew) = renew_of(entry.module()) else { return Some(entry.clone()) };
    let value = renew(&entry.namespace, &STANDARD.decode(&entry.value).ok()?, goal.now_ms)?;
    Some(Entry { value: STANDARD.encode(value), ..entry.clone() })
}

impl<'a> Recovering<'a> {
    async fn run(&self, manifest: &Manifest, is_dry: bool) -> Result<Report, CliError> {
        let mut cluster = contents(self.client).await?;
        let is_old =
            || CliError::Failed(format!("{} runs an earlier release; upgrade it first", self.client.url()));
        let now_ms = cluster.now_ms.ok_or_else(is_old)?;
        let goal = if self.arguments.rollback { Goal::rollback(now_ms) } else { Goal::undelete(now_ms) };
        if manifest.cluster != cluster.cluster {
            warn("the backup is of another cluster");
        }

        // All that can be refused is refused before the first write.
        let deleted = self.deleted_definitions(&cluster, goal);
        cluster.metadata.extend_from_slice(&deleted);
        self.parts(&cluster)?.iter().try_for_each(|part| self.begin(part, &cluster, goal).map(drop))?;

        if !is_dry && !deleted.is_empty() {
            for some in deleted.chunks(ENTRIES_MAX) {
                let body = json!({ "metadata": some }).to_string().into();
                send(self.client, RESTORE_METADATA, "application/json", body).await?;
            }
            // Somebody may have created one of them meanwhile.
            cluster = contents(self.client).await?;
        }

        let mut report = Report::new(manifest, &deleted, is_dry);
        for part in self.parts(&cluster)? {
            let compared = self.compare(&part, &cluster, goal, is_dry, report.of_module(part.module)).await;
            compared.map_err(|error| {
                CliError::Failed(format!("{error}. It is not finished, and can be run again"))
            })?;
        }
        if report.is_empty() && !self.arguments.only.is_empty() {
            let only = self.arguments.only.join(", ");
            return Err(CliError::Failed(format!("backup {} has no items of {only}", manifest.number)));
        }
        Ok(report)
    }

    /// The definitions that have to come back. Warns of those that differ, because other data may depend on them.
    fn deleted_definitions(&self, cluster: &Contents, goal: Goal) -> Vec<Entry> {
        let all_here: BTreeMap<_, _> = cluster.metadata.iter().map(|entry| (entry.name(), entry)).collect();
        let definitions = self.wanted.entries.iter().filter(|entry| is_definition(entry));

        let mut deleted = Vec::new();
        for entry in definitions.filter_map(|entry| renewed(entry, goal)) {
            match all_here.get(&entry.name()) {
                None => deleted.push(entry),
                Some(here) if renewed(here, goal).is_some_and(|here| here.value == entry.value) => {}
                Some(Entry { namespace, key, .. }) => {
                    warn(&format!("{key:?} in {namespace} has changed since the backup; it stays as it is"));
                }
            }
        }
        deleted
    }

    fn parts(&self, cluster: &Contents) -> Result<Vec<Part<'a>>, CliError> {
        let mut parts = Vec::new();
        for &(module, ref wanted) in &self.wanted.prefixes {
            if renew_of(module).is_none() {
                parts.push(Part { module, saved_prefix: wanted.clone(), prefix: wanted.clone() });
                continue;
            }

            // Each definition is a part, and may have other keys than in the backup.
            let prefix_of = |entry: &Entry| prefixes(entry, |kind| kind.service == module).pop();
            for (here, prefix) in cluster.metadata.iter().filter_map(|here| Some((here, prefix_of(here)?))) {
                let saved = self.metadata.iter().find(|saved| saved.name() == here.name());
                let saved_prefix = saved.and_then(prefix_of).unwrap_or_else(|| prefix.clone());
                parts.extend(saved_prefix.starts_with(wanted).then_some(Part {
                    module,
                    saved_prefix,
                    prefix,
                }));
            }
        }

        let mut needed = Vec::new();
        for part in parts {
            if self.arguments.rollback || self.saved(&part)?.next().is_some() {
                needed.push(part);
            }
        }
        Ok(needed)
    }

    fn saved(&self, part: &Part<'_>) -> Result<Saved, CliError> {
        let prefix = part.saved_prefix.clone();
        let mut items = self.directory.items(&self.chain, part.module, &prefix)?;
        Ok(Box::new(std::iter::from_fn(move || match items.next() {
            Ok(next) => next.filter(|(key, _)| key.starts_with(&prefix)).map(Ok),
            Err(error) => Some(Err(error.to_string())),
        })))
    }

    fn begin(&self, part: &Part<'_>, cluster: &Contents, goal: Goal) -> Result<Box<dyn Recovery>, CliError> {
        let module = part.module;
        if !cluster.services.iter().any(|has| has == module) {
            return Err(CliError::Failed(format!(
                "the cluster has no module {module}; switch it on, or use --only"
            )));
        }

        let saved = [self.saved(part)?, self.saved(part)?];
        if let Some(recover) = kinds_of(module).find_map(|kind| kind.recover) {
            let saved_metadata = metadata_of(module, self.metadata).map_err(CliError::Failed)?;
            let metadata = metadata_of(module, &cluster.metadata).map_err(CliError::Failed)?;
            return Ok(recover(RecoveredPart {
                goal,
                saved,
                saved_metadata,
                metadata,
                prefix: part.prefix.clone(),
            }));
        }
        match self.recoveries.iter().find(|(service, _)| *service == module) {
            Some((_, begin)) => Ok(begin(goal, saved)),
            None => Err(CliError::Failed(format!(
                "this program has no module {module}. Use the nodes' program, with --config if the module needs \
                 settings, or use --only"
            ))),
        }
    }

    async fn compare(
        &self,
        part: &Part<'_>,
        cluster: &Contents,
        goal: Goal,
        is_dry: bool,
        found: &mut Found,
    ) -> Result<(), CliError> {
        let (module, mut progress) = (part.module, Progress::new());
        let unreadable = |why| CliError::Failed(format!("an item of {module} cannot be compared: {why}"));
        let mut recovery = self.begin(part, cluster, goal)?;
        let mut batches = Batches::new(self.client, module);
        let from = part.prefix.clone().into();
        let mut replicas = Replicas::open(
            self.client,
            cluster,
            module,
            from,
            Missing::default(),
            Needed::All,
            &mut progress,
        )
        .await?;

        for steps in 1u64.. {
            if recovery.needs_current() {
                let next =
                    replicas.next(&mut progress).await?.filter(|(key, _)| key.starts_with(&part.prefix));
                recovery.give(next, replicas.holders >= cluster.replicas, found).map_err(unreadable)?;
            }
            if !recovery.step(found).map_err(unreadable)? {
                break;
            }

            for write in found.writes.drain(..).filter(|_| !is_dry) {
                batches.add(&write).await?;
            }
            if steps.is_multiple_of(STEPS_IN_A_BATCH_MAX) {
                batches.flush().await?;
            }
            progress.show(|| {
                format!(
                    "comparing {module}: {} items so far",
                    found.counts.values().map(|of| of.items).sum::<u64>()
                )
            });
        }
        debug_assert!(found.writes.is_empty(), "the last step writes nothing");
        batches.finish().await
    }
}
