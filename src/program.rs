//! The commands of the `ringwork` program. A program with custom modules has the same commands, plus those that its
//! modules add.

use crate::bench::{self, BenchArguments, Monotonic};
use crate::command::client::{CliError, conclude};
use crate::config::{self, ConfigCommand, ConfigCommandError};
use crate::create::{self, NewArguments};
use crate::dev::{self, DevArguments};
use crate::operate::certificate::{self, CertificateArguments};
use crate::operate::cluster::{self, ClusterArguments};
use crate::operate::handoff::{self, HandoffArguments};
use crate::operate::repair::{self, RepairArguments};
use crate::operate::ring::{self, RingArguments};
use crate::operate::setting::{self, GetArguments, SetArguments, UnsetArguments};
use crate::operate::status::{self, StatusArguments, WaitArguments};
use crate::operate::user::{self, UserArguments};
use crate::reference::{self, Page};
use crate::services::registration::{Modules, OwnCommand};
use crate::services::{self, ModuleCommand};
use crate::settings::Settings;
use crate::start::{self, Program, SettingsArguments, StartArguments};
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use std::ffi::OsString;
use std::io::{IsTerminal, Write};
use std::process::ExitCode;

/// A masterless, actor-based node: replicated, repairing, rebalancing state, and a chat service on top of it.
#[derive(Parser)]
#[command(
    version,
    after_help = "Begin with: ringwork start\nThen, in another terminal: ringwork chat send ann hello\n\n\
                  A cluster of three on this machine: ringwork dev\n\
                  Machines of your own: ringwork cluster --help"
)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
pub(crate) enum Command {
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
    /// Creates a project with a module of your own.
    New(NewArguments),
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
    #[command(flatten)]
    Module(ModuleCommand),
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
    /// Manages users, roles and grants.
    User(UserArguments),
    /// Creates and shows the certificates that secure a cluster.
    Cert(CertificateArguments),
    /// Shows an overview of the cluster and one node.
    Status(StatusArguments),
    /// Waits until a node is ready or the cluster is settled.
    Wait(WaitArguments),
    /// Prints a generated page of the manual.
    Reference {
        /// The page to print.
        page: Page,
    },
    /// Puts load on nodes and measures throughput, latency and CPU time.
    Bench(BenchArguments),
}

/// The `main` of the `ringwork` program.
pub fn ringwork() -> ExitCode {
    let Arguments { command } = Arguments::parse();
    carry_out(command, Modules::default())
}

/// The `main` of a program that is a node with `modules`. It takes the flags of `ringwork start`, and has all commands
/// of `ringwork`: `dev` runs a cluster of it on this machine.
pub fn run(modules: Modules) -> ExitCode {
    let arguments: Vec<OsString> = std::env::args_os().collect();
    let first = arguments.get(1).map(|first| first.to_string_lossy().into_owned()).unwrap_or_default();
    if first.is_empty() || first.starts_with('-') && !["-h", "--help"].contains(&first.as_str()) {
        return carry_out(Command::Start(Program::parse().start), modules);
    }
    let (modules, own) = modules.take_commands();
    let program = Arguments::command()
        .version(None::<&str>)
        .about("A node with modules of its own. Without a command it starts, with the flags of 'start'.")
        .after_help("A cluster of three on this machine: dev")
        .subcommands(own.iter().map(|own| own.command.clone()));
    let mut matches = program.get_matches_from(arguments);
    if let Some(OwnCommand { run, .. }) =
        own.into_iter().find(|own| Some(own.command.get_name()) == matches.subcommand_name())
        && let Some((_, matches)) = matches.remove_subcommand()
    {
        let outcome = actix_rt::System::new().block_on(run(matches));
        return ExitCode::from(conclude(outcome, &mut std::io::stderr()));
    }
    match Arguments::from_arg_matches(&matches) {
        Ok(Arguments { command }) => carry_out(command, modules),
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
        Command::Module(command) => services::run(command).await,
        Command::Dev { arguments, tls } => {
            dev::run_closed(arguments, tls, &mut out, &mut std::io::stderr()).await
        }
        Command::New(arguments) => create::run(arguments, &mut out),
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
        Command::User(arguments) => user::run(arguments, &mut std::io::stdin(), &mut out).await,
        Command::Cert(arguments) => certificate::run(arguments, &mut out).await,
        Command::Status(arguments) => status::status(arguments, &mut out).await,
        Command::Wait(arguments) => status::wait(arguments, &mut out).await,
        Command::Reference { page } => {
            let text = match page {
                Page::Errors => reference::errors(),
                Page::Metrics => reference::metrics().await.map_err(CliError::Failed)?,
                Page::Commands => reference::commands(Arguments::command()),
            };
            out.write_all(text.as_bytes()).map_err(CliError::writing)
        }
        Command::Bench(arguments) => {
            bench::run(arguments, monotonic(), &mut out, &mut std::io::stderr()).await
        }
    }
}

fn monotonic() -> Monotonic {
    #[allow(clippy::disallowed_methods)] // the program's own clock, handed in from here
    fn now() -> std::time::Duration {
        static ORIGIN: std::sync::OnceLock<std::time::Instant> = std::sync::OnceLock::new();
        ORIGIN.get_or_init(std::time::Instant::now).elapsed()
    }
    Monotonic(now)
}
