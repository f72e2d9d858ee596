//! The command line of a node program: the commands for operators, and those that its modules add.

use crate::command::client::{CliError, conclude};
use crate::config::{self, ConfigCommand, ConfigCommandError};
use crate::dev::{self, DevArguments};
use crate::modules::{Modules, OwnCommand};
use crate::operate::certificate::{self, CertificateArguments};
use crate::operate::cluster::{self, ClusterArguments};
use crate::operate::handoff::{self, HandoffArguments};
use crate::operate::repair::{self, RepairArguments};
use crate::operate::ring::{self, RingArguments};
use crate::operate::setting::{self, GetArguments, SetArguments, UnsetArguments};
use crate::operate::status::{self, StatusArguments, WaitArguments};
use crate::operate::user::{self, UserArguments};
use crate::settings::Settings;
use crate::start::{self, Program, SettingsArguments, StartArguments};
use clap::{FromArgMatches, Parser, Subcommand};
use std::io::IsTerminal;
use std::process::ExitCode;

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
    Cluster(ClusterArguments),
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
    /// Manages users, roles and grants.
    User(UserArguments),
    /// Creates and shows the certificates that secure a cluster.
    Cert(CertificateArguments),
    /// Shows an overview of the cluster and one node.
    Status(StatusArguments),
    /// Waits until a node is ready or the cluster is settled.
    Wait(WaitArguments),
}

/// The `main` of a program that is a node with `modules`. Without a command it starts, with the flags of
/// `ringwork start`. It has the commands for operators, such as `status`, and `dev` runs a cluster of it on this
/// machine.
pub fn run(modules: Modules) -> ExitCode {
    let first =
        std::env::args_os().nth(1).map(|first| first.to_string_lossy().into_owned()).unwrap_or_default();
    if first.is_empty() || first.starts_with('-') && !["-h", "--help"].contains(&first.as_str()) {
        return carry_out(Command::Start(Program::parse().start), modules);
    }

    let program = command_line(&modules)
        .about("A node with modules of its own. Without a command it starts, with the flags of 'start'.")
        .after_help("A cluster of three on this machine: dev");
    run_command(program, modules)
}

/// The commands of a node and of its modules.
#[doc(hidden)]
pub fn command_line(modules: &Modules) -> clap::Command {
    let program = Command::augment_subcommands(clap::Command::new("ringwork"));
    program.subcommands(modules.commands()).subcommand_required(true).arg_required_else_help(true)
}

/// Parses the arguments of this process, and runs the command that they name.
#[doc(hidden)]
pub fn run_command(program: clap::Command, modules: Modules) -> ExitCode {
    let mut matches = program.get_matches();
    let (modules, own) = modules.take_commands();
    if let Some(OwnCommand { run, .. }) =
        own.into_iter().find(|own| Some(own.command.get_name()) == matches.subcommand_name())
        && let Some((_, matches)) = matches.remove_subcommand()
    {
        let outcome = actix_rt::System::new().block_on(run(matches));
        return ExitCode::from(conclude(outcome, &mut std::io::stderr()));
    }

    match Command::from_arg_matches(&matches) {
        Ok(command) => carry_out(command, modules),
        Err(error) => error.exit(),
    }
}

fn carry_out(command: Command, modules: Modules) -> ExitCode {
    let is_node = matches!(command, Command::Start(_));
    let outcome = actix_rt::System::new().block_on(perform(command, modules));
    if is_node { start::end(outcome) } else { ExitCode::from(conclude(outcome, &mut std::io::stderr())) }
}

async fn perform(command: Command, modules: Modules) -> Result<(), CliError> {
    let mut out = std::io::stdout();
    match command {
        Command::Start(arguments) => start::run(&arguments, modules).await,
        Command::Config { sources, json, command } => {
            let sources = sources.sources()?;
            if let (ConfigCommand::Check, Ok(loaded)) = (&command, Settings::load(&sources)) {
                modules.made(&loaded.settings).map_err(CliError::Failed)?;
            }
            config::run(&command, &sources, json, &mut out).map_err(|error| match error {
                ConfigCommandError::Output(error) => CliError::writing(error),
                other => CliError::Failed(other.to_string()),
            })
        }
        Command::Dev { arguments, tls } => {
            dev::run_closed(arguments, tls, &mut out, &mut std::io::stderr()).await
        }
        Command::Cluster(arguments) => cluster::run(arguments, &mut out).await,
        Command::Ring(arguments) => ring::run(arguments, &mut out).await,
        Command::Handoff(arguments) => {
            let terminal = out.is_terminal();
            handoff::run(arguments, terminal, &mut out, &mut std::io::stderr()).await
        }
        Command::Set(arguments) => setting::set(arguments, &mut out).await,
        Command::Get(arguments) => setting::get(arguments, &mut out).await,
        Command::Unset(arguments) => setting::unset(arguments, &mut out).await,
        Command::Repair(arguments) => repair::run(arguments, &mut out).await,
        Command::Outbox(arguments) => crate::operate::outbox::run(arguments, &mut out).await,
        Command::User(arguments) => user::run(arguments, &mut std::io::stdin(), &mut out).await,
        Command::Cert(arguments) => certificate::run(arguments, &mut out).await,
        Command::Status(arguments) => status::status(arguments, &mut out).await,
        Command::Wait(arguments) => status::wait(arguments, &mut out).await,
    }
}
