//! `restore --undelete` and `--rollback`: reads the cluster as a backup does, lets each module compare that with the
//! backup, and sends the result as a restore does. The rules run in the command, so it has to know the modules.

use super::archive::Chosen;
use super::entries::{is_definition, prefixes};
use super::export::metadata_of;
use super::extract::{self, Extract, Repair};
use super::files::{Manifest, Missing};
use super::history::{self, Earlier};
use super::links;
use super::nodes::contents;
use super::recovery_report::Report;
use super::replicas::{Needed, Replicas};
use super::restoring::{Batches, Wanted, refuse_empty_parts, send, wanted};
use super::saved::Saved as SavedState;
use super::times::time;
use super::{RestoreArguments, warn, warn_of_missing};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ringwork_core::internal::advice::PROGRAM;
use ringwork_core::internal::inspection::DataRules;
use ringwork_core::module::recovery::{Finding, Found, Goal, Recovery, Saved};
use ringwork_server::command::client::{CliError, NodeClient, json_line, write_line};
use ringwork_server::command::progress::Progress;
use ringwork_server::modules::Modules;
use ringwork_server::operate::backup::routes::{Contents, ENTRIES_MAX, Entry, RESTORE_METADATA};
use ringwork_server::operate::backup::{RecoveredPart, Renew, Restorable};
use ringwork_server::settings::{Settings, Sources};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{IsTerminal, Write, stderr, stdin};

/// Writes are sent after so many steps at the latest, so that they follow soon after their reads.
const STEPS_IN_A_BATCH_MAX: u64 = 50_000;

/// The items of a module whose keys begin alike.
#[derive(Clone)]
struct Part<'a> {
    module: &'a str,
    saved_prefix: Vec<u8>,
    prefix: Vec<u8>,
}

struct Recovering<'a> {
    client: &'a NodeClient,
    arguments: &'a RestoreArguments,
    recoveries: Vec<DataRules>,
    chosen: &'a Chosen,
    saved: SavedState<'a>,
    metadata: &'a [Entry],
    wanted: Wanted<'a>,
    /// Of a module that does not merge.
    extracted: Option<(extract::Part<'a>, Extract)>,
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
    let recoveries = modules.data_rules(&loaded.settings);

    let chosen = Chosen::of(&arguments.place()?, arguments.number, arguments.at)?;
    let (mut part, only) = extract::Part::split(&arguments.only, &chosen.modules())?;
    if chosen.later.is_some() && arguments.at.is_none() {
        return Err(CliError::Usage(
            "the archive also has the accident; choose a time before it with --at, or a backup with --number"
                .into(),
        ));
    }
    if let Some(all) = part.take_if(|_| arguments.only.is_empty()) {
        warn(&format!("{} are left out; choose them with --only {}:NAME", all.module.name, all.rules.kind));
    }

    let extracted = part.map(|part| part.of_backup(&chosen).map(|rows| (part, rows))).transpose()?;
    let manifest = &chosen.manifest;

    if arguments.rollback
        && only.is_some()
        && !manifest.missing.reasons.is_empty()
        && !arguments.allow_partial
    {
        return Err(CliError::Failed(format!(
            "backup {} has not read all replicas, and a rollback would remove what it has missed. Choose another one \
             with --number, or add --allow-partial and look at --dry-run first",
            manifest.number
        )));
    }
    let metadata = chosen.metadata()?;
    let modules = super::snapshots::merging(&chosen.modules());
    let wanted = only.as_ref().map(|only| wanted(only, &modules, &metadata)).transpose()?.unwrap_or_default();
    match chosen.lack_of_items(&wanted.merging_modules()) {
        Some(lack) if arguments.rollback && !arguments.allow_partial => {
            return Err(CliError::Failed(format!(
                "{lack}, and a rollback would undo those. Choose another time with --at, or add --allow-partial and \
                 look at --dry-run first"
            )));
        }
        Some(lack) => warn(&lack),
        None => {}
    }

    let saved = SavedState::of(&chosen, &wanted.parts(), &mut Progress::new())?;
    warn_of_missing(&manifest.missing);

    if arguments.only.len() > 1 {
        let rolled_back = arguments.rollback.then_some(client);
        refuse_empty_parts(rolled_back, &only.unwrap_or_default(), &saved, &modules, &metadata).await?;
    }

    let recovering = Recovering {
        client,
        arguments,
        recoveries,
        chosen: &chosen,
        saved,
        metadata: &metadata,
        wanted,
        extracted,
    };
    let backup = chosen.as_backup();
    if must_ask {
        confirm(&recovering.run(&backup, true).await?)?;
    }
    let report = recovering.run(&backup, arguments.dry_run).await?;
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
        let mut goal = if self.arguments.rollback { Goal::rollback(now_ms) } else { Goal::undelete(now_ms) };
        let is_own =
            self.chosen.later.as_ref().is_some_and(|(archive, _)| archive.head.cluster == cluster.cluster);
        if manifest.cluster != cluster.cluster && !is_own {
            warn("the backup is of another cluster");
        }

        // All that can be refused is refused before the first write.
        let present = self.present_rows().await?;
        let mut deleted = self.deleted_definitions(&cluster, goal);
        cluster.metadata.extend_from_slice(&deleted);
        let parts = self.parts(&cluster)?;
        parts.iter().try_for_each(|part| self.begin(part, &cluster, goal).map(drop))?;

        let modules = BTreeSet::from_iter(parts.iter().map(|part| part.module));
        let waits = cluster.is_linked && !self.arguments.ignore_links && !self.wanted.prefixes.is_empty();
        if waits {
            links::before(self.client, &modules, is_dry).await?;

            // The other cluster may have sent its history, and clients' writes until now come before this run.
            cluster = contents(self.client).await?;
            goal.now_ms = cluster.now_ms.ok_or_else(is_old)?;
            deleted = self.deleted_definitions(&cluster, goal);
            cluster.metadata.extend_from_slice(&deleted);
        }
        self.warn_of_changed_definitions(&cluster, goal);
        if !goal.is_rollback {
            self.check_history(manifest, &cluster, goal).await?;
        }

        if !is_dry && !deleted.is_empty() {
            for some in deleted.chunks(ENTRIES_MAX) {
                let body = json!({ "metadata": some }).to_string().into();
                send(self.client, RESTORE_METADATA, "application/json", body).await?;
            }
            // Somebody may have created one of them meanwhile.
            cluster = contents(self.client).await?;
        }

        let mut report = Report::new(&self.chosen.manifest, &deleted, is_dry);
        let has_changes = self.chosen.later.is_some() && !self.wanted.prefixes.is_empty();
        report.changes_until = has_changes.then(|| self.chosen.time_of_items());
        let parts = self.parts(&cluster)?;
        let prefixes = Vec::from_iter(parts.iter().map(|part| (part.module, part.prefix.as_slice())));
        let note = async || match cluster.notes_recoveries && !is_dry && !self.wanted.prefixes.is_empty() {
            true => history::send(self.client, manifest, goal.is_rollback, &prefixes).await,
            false => Ok(()),
        };

        note().await?;
        for part in &parts {
            let found = report.of_module(part.module);
            let compared = match self.compare(part, &cluster, goal, is_dry, found).await {
                Ok(()) if !is_dry => self.verify(part, &cluster, goal, found).await,
                compared => compared,
            };
            compared.map_err(|error| {
                CliError::Failed(format!("{error}. It is not finished, and can be run again"))
            })?;
        }
        // A backup that was taken meanwhile has the first note, and may lack what was written.
        note().await?;
        if waits && !is_dry {
            links::after(self.client, &modules).await?;
        }
        if cluster.is_linked && !is_dry && !deleted.is_empty() {
            warn(&format!(
                "definitions have returned; for each link, run '{PROGRAM} replication copy-definitions NAME'"
            ));
        }

        self.repair_extracted(present.as_ref(), &mut report, is_dry).await?;
        if report.is_empty() && !self.arguments.only.is_empty() {
            let only = self.arguments.only.join(", ");
            return Err(CliError::Failed(format!("backup {} has no items of {only}", manifest.number)));
        }
        Ok(report)
    }

    /// The cluster's rows of a module that does not merge. An undelete only needs to know which keys exist.
    async fn present_rows(&self) -> Result<Option<Extract>, CliError> {
        let Some((part, saved)) = &self.extracted else { return Ok(None) };
        let present = part.of_cluster(self.client, self.arguments.rollback).await?;

        let searched = if self.arguments.rollback { &[saved, &present][..] } else { &[saved] };
        part.require_matches(searched)?;
        Ok(Some(present))
    }

    async fn repair_extracted(
        &self,
        present: Option<&Extract>,
        report: &mut Report,
        is_dry: bool,
    ) -> Result<(), CliError> {
        let Some(((part, saved), present)) = self.extracted.as_ref().zip(present) else { return Ok(()) };
        let repair =
            Repair { client: self.client, saved, present, is_rollback: self.arguments.rollback, is_dry };

        report.at = self.chosen.later.as_ref().map(|(_, point)| time(point.at_ms));
        let repaired = (part.rules.repair)(repair, report.of_module(part.module.name)).await;
        repaired
            .map_err(|error| CliError::Failed(format!("{error}. It is not finished, and can be run again")))
    }

    /// Refuses an undelete that would undo a rollback, or repeat what another backup has brought.
    async fn check_history(
        &self,
        manifest: &Manifest,
        cluster: &Contents,
        goal: Goal,
    ) -> Result<(), CliError> {
        let parts = self.parts(cluster)?;
        for earlier in Earlier::unknown_to(manifest, self.metadata, cluster)? {
            for part in parts.iter().filter(|part| part.module == earlier.module) {
                let covers = |prefix: &[u8]| prefix.starts_with(&earlier.prefix);
                let shared = match () {
                    () if covers(&part.prefix) || covers(&part.saved_prefix) => part.clone(),
                    () if earlier.prefix.starts_with(&part.prefix) && part.prefix == part.saved_prefix => {
                        Part {
                            module: part.module,
                            saved_prefix: earlier.prefix.clone(),
                            prefix: earlier.prefix.clone(),
                        }
                    }
                    () => continue,
                };

                let mut found = Found::default();
                let compared = self.compare(&shared, cluster, goal, true, &mut found).await;
                compared.map_err(|error| CliError::Failed(format!("{error}. Nothing was changed")))?;
                let written = found.counts.iter().find(|(finding, _)| finding.needs_write());
                if let Some((_, count)) = written.filter(|_| earlier.is_rollback) {
                    return Err(earlier.refusal(manifest, &count.examples));
                }
            }
        }
        Ok(())
    }

    /// The definitions of the backup, as they would be created now.
    fn definitions(&self, goal: Goal) -> impl Iterator<Item = Entry> {
        self.wanted
            .entries
            .iter()
            .filter(|entry| is_definition(entry))
            .filter_map(move |entry| renewed(entry, goal))
    }

    /// The definitions that have to come back.
    fn deleted_definitions(&self, cluster: &Contents, goal: Goal) -> Vec<Entry> {
        let all_here = BTreeSet::from_iter(cluster.metadata.iter().map(Entry::name));
        self.definitions(goal).filter(|entry| !all_here.contains(&entry.name())).collect()
    }

    /// They stay, because other data may depend on them.
    fn warn_of_changed_definitions(&self, cluster: &Contents, goal: Goal) {
        let all_here: BTreeMap<_, _> = cluster.metadata.iter().map(|entry| (entry.name(), entry)).collect();
        for entry in self.definitions(goal) {
            let Some(here) = all_here.get(&entry.name()) else { continue };
            if renewed(here, goal).is_none_or(|here| here.value != entry.value) {
                warn(&format!(
                    "{:?} in {} has changed since the backup; it stays as it is",
                    here.key, here.namespace
                ));
            }
        }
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
        let mut items = self.saved.items(part.module, &prefix)?;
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
            let part = RecoveredPart::new(goal, saved, [saved_metadata, metadata], part.prefix.clone());
            return Ok(recover(part));
        }
        match self.recoveries.iter().find(|rules| rules.service == module) {
            Some(rules) => Ok((rules.begin_recovery)(goal, saved)),
            None => Err(CliError::Failed(format!(
                "this program has no module {module}. Use the nodes' program, with --config if the module needs \
                 settings, or use --only"
            ))),
        }
    }

    /// The `merge` of a hand-written vnode can absorb an item, as under a mark that deletes a range. That is only seen
    /// afterwards, when the item is still missing.
    async fn verify(
        &self,
        part: &Part<'_>,
        cluster: &Contents,
        goal: Goal,
        found: &mut Found,
    ) -> Result<(), CliError> {
        let may_absorb =
            self.recoveries.iter().any(|rules| rules.service == part.module && rules.is_hand_written);
        if !may_absorb || !found.counts.contains_key(&Finding::Added) {
            return Ok(());
        }

        let mut again = Found::default();
        self.compare(part, cluster, goal, true, &mut again).await?;
        found.note_absorbed(again);
        Ok(())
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
