//! `ringwork modules`: whether this program can read what actors, items and vnodes have stored, and the removal of
//! entries that it cannot read. It reads the items as a backup does; core's `inspection` decodes them.

mod report;

use super::ANSWER_TIMEOUT;
use super::archive::Chosen;
use super::export::Items;
use super::files::Missing;
use super::nodes::contents;
use super::replicas::{Needed, Replicas};
use super::saved::Saved;
use super::snapshots::SnapshotModule;
use super::storage::{PathOrUrl, StorageArguments};
use bytes::Bytes;
use report::Report;
use ringwork_core::internal::inspection::{DataRules, Flaw, Inspected};
use ringwork_core::module::outbox::Action;
use ringwork_server::command::client::understood;
use ringwork_server::command::client::{
    CliError, NodeArguments, NodeClient, json_line, printable, write_line,
};
use ringwork_server::command::effects;
use ringwork_server::command::progress::Progress;
use ringwork_server::command::table::counted;
use ringwork_server::modules::Modules;
use ringwork_server::operate::programs::screen::overview;
use ringwork_server::operate::programs::screen::unfinished_deploy;
use ringwork_server::operate::unreadable::{REMOVE, RemovedEntries};
use ringwork_server::settings::{Override, Settings, Sources, environment};
use serde_json::json;
use std::io::Write;
use std::panic::catch_unwind;
use std::path::PathBuf;

const CHECK_HELP: &str = "\
Run it with the new program, before you deploy that. It decodes every entry, item and waiting timer, message or effect
of your actors, items and vnodes. It changes nothing, and runs no handler or command. Entities have their own check.

The exit code is 0 if the deploy is safe, and 1 if it is not, or if the data cannot be fetched.

Example:
  ringwork modules check --node http://10.0.0.1:8098";

const REMOVE_HELP: &str = "\
An entry that an actor cannot read fails the calls for its key, and messages to all partitions. This removes such
entries for good, and keeps the other entries of the key. The program of the asked node decides what is unreadable, so
finish a deploy or a rollback first.

Examples:
  ringwork modules remove-unreadable log ann bob
  ringwork modules remove-unreadable log --all";

/// The subcommands of `ringwork modules`.
#[derive(clap::Subcommand)]
pub enum ModulesCommand {
    /// Checks whether this program can read what a cluster or a backup has stored.
    #[command(after_help = CHECK_HELP)]
    Check(CheckArguments),
    /// Removes the entries of an actor module that cannot be read.
    #[command(after_help = REMOVE_HELP)]
    RemoveUnreadable(RemoveArguments),
}

#[derive(clap::Args)]
#[group(skip)]
pub struct CheckArguments {
    /// Read the backups in a directory or in s3://BUCKET/PREFIX, not the cluster.
    #[arg(long, value_name = "DIR")]
    from: Option<PathOrUrl>,
    /// The backup to read; by default the last one that is finished.
    #[arg(long, requires = "from")]
    number: Option<u32>,
    /// Fail for warnings, too.
    #[arg(long)]
    strict: bool,
    /// The maximum number of errors that are listed. All are counted.
    #[arg(long, default_value_t = 1000)]
    limit: usize,
    #[command(flatten)]
    settings: SettingsOfModules,
    #[command(flatten)]
    storage: StorageArguments,
    #[command(flatten)]
    node: NodeArguments,
}

#[derive(clap::Args)]
#[group(skip)]
pub struct RemoveArguments {
    /// The actor module.
    module: String,
    /// The keys.
    #[arg(required_unless_present = "all", conflicts_with_all = ["all", "config", "set"])]
    keys: Vec<String>,
    /// All keys for which 'modules check' of this program finds an unreadable entry.
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    settings: SettingsOfModules,
    #[command(flatten)]
    node: NodeArguments,
}

#[derive(clap::Args)]
#[group(skip)]
struct SettingsOfModules {
    /// The nodes' settings file, if a module cannot be built without it.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// One such setting, as in module.notes.notes_max=3. May be given more than once.
    #[arg(long, value_name = "KEY=VALUE", value_parser = Override::from_assignment)]
    set: Vec<Override>,
}

/// The modules of this program, each with whether it is built in.
struct Program(Vec<(DataRules, bool)>);

impl Program {
    fn of(modules: Modules, SettingsOfModules { config, set }: SettingsOfModules) -> Result<Self, CliError> {
        let sources = Sources { file: config, environment: environment(std::env::vars_os()), overrides: set };
        let loaded = Settings::load(&sources).map_err(|error| CliError::Failed(error.to_string()))?;
        let advice =
            |why| CliError::Failed(format!("{why}; give the nodes' settings with --config or --set"));
        modules.all_data_rules(&loaded.settings).map(Self).map_err(advice)
    }

    fn rules(&self, module: &str) -> Option<&DataRules> {
        self.0.iter().map(|(rules, _)| rules).find(|rules| rules.service == module)
    }

    /// ringwork's own modules always read their data.
    fn needs_check(&self, module: &str) -> bool {
        let is_built_in = |(rules, is_built_in): &(DataRules, bool)| *is_built_in && rules.service == module;
        SnapshotModule::of(module).is_none() && !self.0.iter().any(is_built_in)
    }

    async fn check(&self, module: &str, items: &mut Items<'_>, report: &mut Report) -> Result<(), CliError> {
        let mut progress = Progress::new();
        while let Some((key, copies)) = items.next(&mut progress).await? {
            let Some(rules) = self.rules(module) else {
                let why = "it has data, and this program lacks the module; see --drop-module".to_owned();
                report.add(module, "", Flaw::Unreadable(why));
                return Ok(());
            };

            // Replicas that differ mostly have the same flaw, so an item counts once.
            let mut inspected = copies.iter().map(|copy| self.inspect(rules, copy));
            if let Some(Inspected { routing_key, flaw: Some(flaw), .. }) =
                inspected.find(|it| it.flaw.is_some())
            {
                let key = routing_key.as_deref().unwrap_or(key.strip_suffix(&[0, 0]).unwrap_or(&key));
                report.add(module, &String::from_utf8_lossy(key).replace("\0\0", "/"), flaw);
            }
            report.checked += 1;
            progress.show(|| format!("{} items checked so far", report.checked));
        }
        Ok(())
    }

    fn inspect(&self, rules: &DataRules, copy: &[u8]) -> Inspected {
        let mut inspected = Inspected::default();
        match catch_unwind(|| (rules.inspect)(copy)) {
            Ok(found) => inspected = found,
            Err(_) => inspected.flaw = Some(Flaw::Unreadable("decoding it panics".to_owned())),
        }

        let of_action = inspected.action.as_ref().and_then(|action| self.check_action(action));
        inspected.flaw = of_action.or(inspected.flaw);
        inspected
    }

    fn check_action(&self, Action { service, name, body, .. }: &Action) -> Option<Flaw> {
        let unreadable =
            |why| Flaw::Unreadable(format!("a waiting timer, message or effect {name:?}: {why}"));
        if !service.is_empty() {
            // A receiver that is not found may be an entity.
            return (self.rules(service)?.check_message)(name, body).err().map(unreadable);
        }

        match effects::check_of(name) {
            Some(check) => check(body).err().map(unreadable),
            None => Some(Flaw::Doubtful(format!("the effect {name:?} waits, and this program lacks it"))),
        }
    }
}

/// Runs `ringwork modules`.
pub async fn inspect(
    command: ModulesCommand,
    modules: Modules,
    output: &mut dyn Write,
) -> Result<(), CliError> {
    match command {
        ModulesCommand::Check(arguments) => check(arguments, modules, output).await,
        ModulesCommand::RemoveUnreadable(arguments) => remove(arguments, modules, output).await,
    }
}

async fn check(arguments: CheckArguments, modules: Modules, output: &mut dyn Write) -> Result<(), CliError> {
    let CheckArguments { from, number, strict, limit, settings, storage, node } = arguments;
    let program = Program::of(modules, settings)?;
    let mut report = Report::new(limit);

    if let Some(root) = storage.place_if_given(from.as_deref())? {
        let chosen = Chosen::of(&root, number, None)?;
        let modules = chosen.modules();
        let modules = modules.iter().filter(|module| program.needs_check(module));
        let parts = Vec::from_iter(modules.map(|module| (module.as_str(), &[][..])));
        let saved = Saved::of(&chosen, &parts, &mut Progress::new())?;

        for (module, _) in parts {
            program.check(module, &mut Items::Stored(saved.items(module, &[])?.into()), &mut report).await?;
            report.add_missing(module, &chosen.manifest.missing);
        }
    } else {
        let client = node.client()?.for_large_items().with_answer_timeout(ANSWER_TIMEOUT);
        let cluster = contents(&client).await?;
        for module in cluster.services.iter().filter(|module| program.needs_check(module)) {
            let mut items = live_items(&client, module).await?;
            let checked_before = report.checked;
            program.check(module, &mut items, &mut report).await?;

            let is_in_memory = program.rules(module).is_some_and(|rules| rules.is_in_memory);
            if is_in_memory && cluster.durable.contains(module) && report.checked > checked_before {
                let why = "it has data in the store, so it has to stay DURABLE".to_owned();
                report.add(module, "", Flaw::Unreadable(why));
            }
            if let Items::Live(replicas) = items {
                report.add_missing(module, &replicas.missing);
            }
        }
    }
    report.conclude(strict, node.json, output)
}

async fn live_items<'a>(client: &'a NodeClient, module: &'a str) -> Result<Items<'a>, CliError> {
    let cluster = contents(client).await?;
    let progress = &mut Progress::new();
    let opened = Replicas::open(
        client,
        &cluster,
        module,
        Bytes::new(),
        Missing::default(),
        Needed::Majority,
        progress,
    );
    opened.await.map(Items::Live)
}

async fn remove(
    arguments: RemoveArguments,
    modules: Modules,
    output: &mut dyn Write,
) -> Result<(), CliError> {
    let RemoveArguments { module, keys, all, settings, node } = arguments;
    let client = node.client()?.for_large_items().with_answer_timeout(ANSWER_TIMEOUT);
    if let Some(versions) = unfinished_deploy(&overview(&client).await?.reports) {
        return Err(CliError::Failed(format!("{versions}; finish the deploy or the rollback first")));
    }

    let mut removed = 0;
    let mut remove_of = async |key: &str| {
        let answer = client.post(REMOVE, Some(&json!({ "module": module, "key": key }))).await?;
        removed += understood::<RemovedEntries>(&answer, client.url())?.removed;
        Ok::<_, CliError>(())
    };

    for key in &keys {
        remove_of(key).await?;
    }
    if all {
        let program = Program::of(modules, settings)?;
        let lacking = || CliError::Failed(format!("this program has no module {:?}", printable(&module)));
        let rules = program.rules(&module).ok_or_else(lacking)?;
        let mut items = live_items(&client, &module).await?;

        // The entries of a key follow each other, and one request removes all of them.
        let mut last = None;
        while let Some((stored_key, copies)) = items.next(&mut Progress::new()).await? {
            let mut inspected = copies.iter().map(|copy| (rules.inspect)(copy));
            let Some(unreadable) = inspected.find(|it| matches!(it.flaw, Some(Flaw::Unreadable(_)))) else {
                continue;
            };
            let key = unreadable.routing_key.unwrap_or_else(|| stored_key.to_vec());
            if last.as_ref() != Some(&key) {
                remove_of(&String::from_utf8_lossy(last.insert(key))).await?;
            }
        }
    }

    if node.json {
        return write_line(output, &json_line(&json!({ "removed": removed })));
    }
    write_line(output, &format!("removed {}", counted(removed, "unreadable entry", "unreadable entries")))
}
