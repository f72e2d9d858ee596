//! The command line of a node program: the commands for operators, and those that its modules add.

use crate::config::{self, ConfigCommand, ConfigCommandError};
use crate::deploy;
use crate::dev::{self, DevArguments};
use crate::help::Renaming;
use crate::operate::cancel::{self, CancelArguments};
use crate::operate::certificate::{self, CertificateArguments};
use crate::operate::cluster::{self, CLUSTER_HELP, ClusterArguments, ClusterCommand};
use crate::operate::compact::{self, CompactArguments};
use crate::operate::doctor::{self, DoctorArguments};
use crate::operate::handoff::{self, HandoffArguments};
use crate::operate::keep::{self, KeepArguments};
use crate::operate::loss::{self, AcceptLossArguments};
use crate::operate::quarantine::{self, QuarantineArguments};
use crate::operate::repair::{self, RepairArguments};
use crate::operate::replication::{self, ReplicationArguments};
use crate::operate::ring::{self, RingArguments};
use crate::operate::setting::{self, GetArguments, SetArguments, UnsetArguments};
use crate::operate::status::{self, StatusArguments, WaitCommand};
use crate::operate::user::{self, UserArguments};
use crate::start::{self, Program, SettingsArguments, StartArguments};
use clap::{Arg, ArgAction, ArgMatches, CommandFactory, FromArgMatches, Subcommand};
use ringwork_backup::{
    self as backup, BackupArguments, ExportArguments, ImportArguments, ModulesCommand, RestoreArguments,
};
use ringwork_core::internal::advice::PROGRAM;
use ringwork_server::command::client::{CliError, conclude, conclude_in_json};
use ringwork_server::command::source::refuse_url;
use ringwork_server::modules::{CommandHelp, Modules, OwnCommand, ShownInHelp};
use ringwork_server::settings::Settings;
use std::collections::BTreeSet;
use std::io::{IsTerminal, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

/// The commands that only show something, and so can be repeated with `--watch`.
const WATCHED: [&[&str]; 9] = [
    &["status"],
    &["doctor"],
    &["cluster", "status"],
    &["ring", "status"],
    &["handoff", "status"],
    &["repair", "status"],
    &["replication", "status"],
    &["outbox", "list"],
    &["quarantine", "list"],
];
/// The id of that flag, for the commands that do not have their own.
const WATCH: &str = "repeat";
const WATCH_EVERY: Duration = Duration::from_secs(1);

#[derive(Subcommand)]
enum Command {
    /// Runs a node in the foreground; Ctrl-C stops it gracefully, a second Ctrl-C immediately.
    #[command(
        after_help = "Example: ringwork start --name n1 --data-dir data/n1 --set store.durability=sync"
    )]
    Start(StartArguments),
    /// Runs a cluster on this machine, one process for each node, joined and settled; Ctrl-C stops all.
    Dev {
        #[command(flatten)]
        arguments: DevArguments,
        /// Require TLS and authentication, and create an operator certificate.
        #[arg(long)]
        tls: bool,
        /// With 2, run a second cluster of as many nodes, linked in both directions.
        #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=2))]
        sites: u16,
    },
    /// Checks the settings, shows their effective values, or prints their reference.
    Config {
        #[command(flatten)]
        sources: SettingsArguments,
        /// Print JSON.
        #[arg(long, global = true)]
        json: bool,
        #[command(subcommand)]
        command: ConfigCommand,
    },
    /// Joins nodes to a cluster, and changes it: stage, plan, commit.
    #[command(subcommand, after_help = CLUSTER_HELP)]
    Cluster(MembershipCommand),
    /// Shows partition ownership and preference lists.
    Ring(RingArguments),
    /// Shows and limits transfers between nodes.
    Handoff(HandoffArguments),
    /// Changes a setting while nodes run.
    Set(SetArguments),
    /// Shows the settings that can be changed while nodes run.
    Get(GetArguments),
    /// Removes a value that was set while nodes run.
    Unset(UnsetArguments),
    /// Shows the status of anti-entropy.
    Repair(RepairArguments),
    /// Shows, retries and drops timers, messages and effects that fail.
    Outbox(crate::operate::outbox::OutboxArguments),
    /// Shows and releases the calls that have crashed or blocked a node.
    Quarantine(QuarantineArguments),
    /// Manages users, roles and grants.
    User(UserArguments),
    /// Creates and shows the certificates that secure a cluster.
    Cert(CertificateArguments),
    /// Shows an overview of the cluster and one node.
    Status(StatusArguments),
    /// Waits until a node is ready, the cluster is settled, or it is safe to stop a node.
    Wait(WaitCommand),
    /// Checks limits, clocks, disks, certificates and placement, and says what to do.
    Doctor(DoctorArguments),
    /// Copies all data of a running cluster into a directory, or verifies such a copy.
    Backup(BackupArguments),
    /// Merges a backup into a cluster, brings deleted data back, or rolls a part back.
    Restore(RestoreArguments),
    /// Sends data to other clusters, and changes to other systems.
    Replication(ReplicationArguments),
    /// Prints the items of modules as JSON Lines.
    Export(ExportArguments),
    /// Writes the lines of an export.
    Import(ImportArguments),
    /// Runs a compaction, which frees the disk space of deleted data now.
    Compact(CompactArguments),
    /// Serves keys again whose data is lost on all replicas.
    AcceptLoss(AcceptLossArguments),
}

const MODULES: &str = "modules";

/// A program may have had a command of this name first, and keeps that.
#[derive(Subcommand)]
enum LaterCommand {
    /// Checks whether this program can read the data of actors, items and vnodes, and removes unreadable entries.
    #[command(subcommand)]
    Modules(ModulesCommand),
}

/// The subcommands of `cluster`. Programs can list those of [`ClusterCommand`] in full, so it gets no new ones.
#[derive(Subcommand)]
enum MembershipCommand {
    #[command(flatten)]
    Manual(ClusterCommand),
    /// Lets the automation remove all members but these, and waits for that.
    Keep(KeepArguments),
    /// Calls off a committed change that is not complete, such as a leave.
    Cancel(CancelArguments),
}

/// Adds the command `deploy`, unless the program has its own.
#[doc(hidden)]
pub fn with_deploy(modules: Modules) -> Modules {
    let program = deploy::Program::new(PROGRAM.as_str(), |command| modules.has_command(command));
    let run = async move |arguments| deploy::run(arguments, &program, &mut std::io::stdout());
    modules.extend(Modules::default().named_command("deploy", deploy::ABOUT, run))
}

/// The `main` of a program that is a node with `modules`. Without a command it starts, with the flags of
/// `ringwork start`. It has the commands for operators, such as `status`, and `dev` runs a cluster of it on this
/// machine. [`Modules::program`] states its name and version.
pub fn run(mut modules: Modules) -> ExitCode {
    let identity = match modules.identify() {
        Ok(identity) => identity,
        Err(why) => return ExitCode::from(report(Err(CliError::Failed(why)), false)),
    };
    PROGRAM.set(&identity.name);
    let modules = with_deploy(modules);

    // Clap takes only a static text as the version.
    let version: &'static str = identity.versions(env!("CARGO_PKG_VERSION")).leak();
    let program = command_line(&modules).version(version);

    let first =
        std::env::args_os().nth(1).map(|first| first.to_string_lossy().into_owned()).unwrap_or_default();
    if first.is_empty() || first.starts_with('-') && !["-h", "--help"].contains(&first.as_str()) {
        let flags = Program::command().name(PROGRAM.as_str()).version(version);
        let matches = Renaming::new(PROGRAM.as_str(), &program).apply(flags).get_matches();
        let parsed = Program::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
        return carry_out(Command::Start(parsed.start), modules, false);
    }

    let program = program
        .about("A node with modules of its own. Without a command it starts, with the flags of 'start'.")
        .after_help("A cluster of three on this machine: dev");
    run_command(program, modules)
}

/// The commands of a node and of its modules.
#[doc(hidden)]
pub fn command_line(modules: &Modules) -> clap::Command {
    let program = Command::augment_subcommands(clap::Command::new(PROGRAM.as_str()));
    let program =
        if modules.has_command(MODULES) { program } else { LaterCommand::augment_subcommands(program) };
    let program = WATCHED.into_iter().fold(program, |program, path| changed(program, path, &with_watch));
    let program = BTreeSet::from_iter(inventory::iter::<CommandHelp>).into_iter().fold(program, with_help);
    let program = program.subcommands(modules.commands());
    let program = inventory::iter::<ShownInHelp>
        .into_iter()
        .fold(program, with_shown)
        .subcommand_required(true)
        .arg_required_else_help(true);

    if PROGRAM.is_set() { Renaming::new(PROGRAM.as_str(), &program).apply(program) } else { program }
}

/// Changes the subcommand at `path`.
fn changed(
    command: clap::Command,
    path: &[&str],
    change: &dyn Fn(clap::Command) -> clap::Command,
) -> clap::Command {
    let [name, rest @ ..] = path else { return change(command) };
    // Changing only that one would move it to the end of the help.
    command
        .mut_subcommands(|inner| if inner.get_name() == *name { changed(inner, rest, change) } else { inner })
}

fn with_watch(command: clap::Command) -> clap::Command {
    if command.get_arguments().any(|argument| argument.get_long() == Some("watch")) {
        return command;
    }
    let help = "Show it again every second, until Ctrl-C";
    command.arg(Arg::new(WATCH).long("watch").action(ArgAction::SetTrue).help(help))
}

fn with_help(program: clap::Command, help: &CommandHelp) -> clap::Command {
    changed(program, &Vec::from_iter(help.command.split(' ')), &|command| {
        let before = command.get_after_help().map(|before| format!("{before}\n\n")).unwrap_or_default();
        command.after_help(before + help.text)
    })
}

fn with_shown(program: clap::Command, shown: &ShownInHelp) -> clap::Command {
    changed(program, &Vec::from_iter(shown.command.split(' ')), &|command| {
        changed(command, &[shown.name], &|inner| inner.hide(false))
            .mut_args(|flag| if flag.get_long() == Some(shown.name) { flag.hide(false) } else { flag })
    })
}

/// Whether the command or one of its subcommands was given a flag.
fn has_flag(matches: &ArgMatches, id: &str) -> bool {
    matches!(matches.try_get_one(id), Ok(Some(true)))
        || matches.subcommand().is_some_and(|(_, inner)| has_flag(inner, id))
}

/// Checks all arguments that are paths, also those of the commands of modules.
fn refuse_urls(matches: &ArgMatches) -> Result<(), CliError> {
    let mut paths =
        matches.ids().filter_map(|id| matches.try_get_many::<PathBuf>(id.as_str()).ok()?).flatten();
    paths.try_for_each(|path| refuse_url(path))?;
    matches.subcommand().map_or(Ok(()), |(_, inner)| refuse_urls(inner))
}

/// Prints the error, if there is one, and returns the exit code.
fn report(outcome: Result<(), CliError>, in_json: bool) -> u8 {
    if in_json {
        conclude_in_json(outcome, &mut std::io::stderr())
    } else {
        conclude(outcome, &mut std::io::stderr())
    }
}

/// Replaces what a terminal shows. It neither wraps nor scrolls, so the first lines stay visible at any size.
fn screen(text: &[u8]) -> String {
    const BEGIN_WITHOUT_WRAPPING: &str = "\x1b[H\x1b[J\x1b[?7l";
    const WRAP_AGAIN: &str = "\x1b[?7h";
    // The end of a long line overwrites the last column, so that is a space. In the last row the cursor stays there.
    const NEXT_ROW: &str = " \x1b[E\x1b[K";

    let rows = String::from_utf8_lossy(text).replace('\n', NEXT_ROW);
    format!("{BEGIN_WITHOUT_WRAPPING}{rows}(as much as fits; Ctrl-C ends){WRAP_AGAIN}")
}

/// Repeats a command, also while its node does not answer.
async fn watch(matches: &ArgMatches, in_json: bool) -> Result<(), CliError> {
    let mut out = std::io::stdout();
    loop {
        let command =
            Command::from_arg_matches(matches).map_err(|error| CliError::Usage(error.to_string()))?;
        let mut shown = Vec::new();
        let outcome = perform(command, Modules::default(), &mut shown).await;
        if matches!(outcome, Err(CliError::Usage(_))) {
            return outcome;
        }

        if out.is_terminal() && !in_json {
            conclude(outcome, &mut shown);
            write!(out, "{}", screen(&shown)).and_then(|()| out.flush()).map_err(CliError::writing)?;
        } else {
            let between = if in_json { "" } else { "\n" };
            write!(out, "{between}").and_then(|()| out.write_all(&shown)).map_err(CliError::writing)?;
            report(outcome, in_json);
        }
        tokio::time::sleep(WATCH_EVERY).await;
    }
}

/// Parses the arguments of this process, and runs the command that they name.
#[doc(hidden)]
pub fn run_command(program: clap::Command, modules: Modules) -> ExitCode {
    let wants_json = || std::env::args_os().take_while(|word| word != "--").any(|word| word == "--json");
    let mut matches = match program.try_get_matches() {
        Ok(matches) => matches,
        Err(error) if error.use_stderr() && wants_json() => {
            let text = error.to_string();
            let text = text.strip_prefix("error: ").unwrap_or(&text).trim_end();
            return ExitCode::from(report(Err(CliError::Usage(text.to_owned())), true));
        }
        Err(error) => error.exit(),
    };

    if !matches!(matches.subcommand_name(), Some("start" | "dev")) {
        start::end_at_signal();
    }

    let ((modules, own), in_json) = (modules.take_commands(), has_flag(&matches, "json"));
    if let Err(error) = refuse_urls(&matches) {
        return ExitCode::from(report(Err(error), in_json));
    }

    if let Some(OwnCommand { run, .. }) =
        own.into_iter().find(|own| Some(own.command.get_name()) == matches.subcommand_name())
        && let Some((_, matches)) = matches.remove_subcommand()
    {
        let outcome = actix_rt::System::new().block_on(run(matches));
        return ExitCode::from(report(outcome, in_json));
    }
    if let Ok(LaterCommand::Modules(command)) = LaterCommand::from_arg_matches(&matches) {
        let outcome =
            actix_rt::System::new().block_on(backup::inspect(command, modules, &mut std::io::stdout()));
        return ExitCode::from(report(outcome, in_json));
    }
    if has_flag(&matches, WATCH) {
        return ExitCode::from(report(actix_rt::System::new().block_on(watch(&matches, in_json)), in_json));
    }

    match Command::from_arg_matches(&matches) {
        Ok(command) => carry_out(command, modules, in_json),
        Err(error) => error.exit(),
    }
}

fn carry_out(command: Command, modules: Modules, in_json: bool) -> ExitCode {
    let is_node = matches!(command, Command::Start(_));
    let outcome = actix_rt::System::new().block_on(perform(command, modules, &mut std::io::stdout()));
    if is_node { start::end(outcome) } else { ExitCode::from(report(outcome, in_json)) }
}

async fn perform(command: Command, modules: Modules, out: &mut dyn Write) -> Result<(), CliError> {
    match command {
        Command::Start(arguments) => start::run(&arguments, modules).await,
        Command::Config { sources, json, command } => {
            let sources = sources.sources()?;
            if let (ConfigCommand::Check, Ok(loaded)) = (&command, Settings::load(&sources)) {
                let checked = ringwork_server::server::check(&loaded.settings, modules);
                checked.map_err(|error| CliError::Failed(error.to_string()))?;
            }
            config::run(&command, &sources, json, out).map_err(|error| match error {
                ConfigCommandError::Output(error) => CliError::writing(error),
                other => CliError::Failed(other.to_string()),
            })
        }
        Command::Dev { arguments, tls, sites } => {
            dev::run_sites(arguments, tls, sites, out, &mut std::io::stderr()).await
        }
        Command::Cluster(MembershipCommand::Manual(command)) => {
            cluster::run(ClusterArguments { command }, out).await
        }
        Command::Cluster(MembershipCommand::Keep(arguments)) => keep::run(arguments, out).await,
        Command::Cluster(MembershipCommand::Cancel(arguments)) => cancel::run(arguments, out).await,
        Command::Ring(arguments) => ring::run(arguments, out).await,
        Command::Handoff(arguments) => {
            let terminal = std::io::stdout().is_terminal();
            handoff::run(arguments, terminal, out, &mut std::io::stderr()).await
        }
        Command::Set(arguments) => setting::set(arguments, out).await,
        Command::Get(arguments) => setting::get(arguments, out).await,
        Command::Unset(arguments) => setting::unset(arguments, out).await,
        Command::Repair(arguments) => repair::run(arguments, out).await,
        Command::Outbox(arguments) => crate::operate::outbox::run(arguments, out).await,
        Command::Quarantine(arguments) => quarantine::run(arguments, out).await,
        Command::User(arguments) => user::run(arguments, &mut std::io::stdin(), out).await,
        Command::Cert(arguments) => certificate::run(arguments, out).await,
        Command::Status(arguments) => status::status(arguments, out).await,
        Command::Wait(arguments) => status::wait_for(arguments, out).await,
        Command::AcceptLoss(arguments) => loss::accept(arguments, out).await,
        Command::Doctor(arguments) => doctor::run(arguments, out).await,
        Command::Backup(arguments) => backup::backup(arguments, out).await,
        Command::Restore(arguments) => backup::restore(arguments, modules, out).await,
        Command::Replication(arguments) => replication::run(arguments, out).await,
        Command::Export(arguments) => backup::export(arguments, out).await,
        Command::Import(arguments) => backup::import(arguments, out).await,
        Command::Compact(arguments) => compact::run(arguments, out).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwork_server::command::client::NodeClient;
    use ringwork_server::settings::Engine;

    fn all_help(command: &mut clap::Command) -> String {
        let own = command.render_long_help().to_string();
        own + &command.get_subcommands_mut().map(all_help).collect::<String>()
    }

    #[actix_rt::test]
    async fn a_bare_node_names_no_module() {
        let mut settings = Settings::default();
        settings.store.engine = Engine::Memory;
        settings.http.address.set_port(0);
        settings.cluster.address.set_port(0);
        let served = ringwork_server::server::serve(&settings, Modules::default()).await.unwrap();
        let client = NodeClient::new(&format!("http://{}", served.address())).unwrap();

        let mut shown = all_help(&mut command_line(&Modules::default()));
        for path in ["/admin/ui", "/admin/ui/dashboard.js", "/openapi.json"] {
            let answer = client.request_with(awc::http::Method::GET, path, &[], None).await.unwrap();
            assert_eq!(answer.status, 200);
            shown += &String::from_utf8_lossy(&answer.body).replace("\",", "\n");
        }
        served.stop().await.unwrap();

        // A bucket of S3 is not one of kv.
        let shown = shown.replace("s3://BUCKET", "");
        let of_modules = ["chat", "kv", "search", "riak", "solr", "bucket", "buckets"];
        let is_module = |word: &str| of_modules.contains(&&*word.to_lowercase());
        let naming = shown.lines().filter(|line| line.split(|c: char| !c.is_alphabetic()).any(is_module));
        assert_eq!(Vec::from_iter(naming), [""; 0]);
    }
}
