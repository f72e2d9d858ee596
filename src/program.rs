//! The `main` of the `ringwork` program, and of programs that add modules to chat, kv and search.

use crate::bench::{self, Monotonic};
use crate::reference::{self, Page};
use crate::{create, services};
use ringwork_core::internal::advice::PROGRAM;
use ringwork_node::command::client::CliError;
use ringwork_node::internal::cli::program::with_deploy;
use ringwork_node::modules::Modules;
use ringwork_node::program;
use std::io::{Write, stderr, stdout};
use std::process::ExitCode;

pub use ringwork_node::program::{NotHosted, RunningNode};

const ABOUT: &str = "A masterless runtime for replicated services: entities and modules of your own, \
    with chat, kv and search included";
const FIRST_STEPS: &str = "\
Begin with: ringwork start
Then, in another terminal: ringwork chat send ann hello

A service of your own: ringwork new accounts --entity
A cluster of three on this machine: ringwork dev
Machines of your own: ringwork deploy --help, or ringwork cluster --help";

/// The `main` of the `ringwork` program.
#[doc(hidden)]
pub fn ringwork() -> ExitCode {
    program::run_command(command_line(), with_deploy(built_in()))
}

/// The `main` of a program that is a node with chat, kv, search and `modules`. Without a command it starts, with the
/// flags of `ringwork start`. It has all commands of `ringwork`: `dev` runs a cluster of it on this machine.
pub fn run(modules: Modules) -> ExitCode {
    program::run(built_in().extend(modules))
}

/// Like [`run`], within an `async` program: see [`ringwork_node::program::run_beside`].
pub async fn run_beside(
    modules: impl FnOnce() -> Modules + Send + 'static,
    application: impl AsyncFnOnce(RunningNode) -> Result<(), Box<dyn std::error::Error>>,
) -> ExitCode {
    program::run_beside(|| built_in().extend(modules()), application).await
}

fn command_line() -> clap::Command {
    let commands = program::command_line(&with_deploy(built_in()));
    // The completions and man pages of a user's program must not describe it as ringwork.
    if PROGRAM.is_set() {
        return commands.about("A node with modules of its own");
    }

    commands.version(env!("CARGO_PKG_VERSION")).about(ABOUT).after_help(FIRST_STEPS)
}

fn built_in() -> Modules {
    let create = async |arguments| create::run(arguments, &mut stdout());
    let vendor = async |arguments| create::vendor(arguments, &mut stdout());
    let bench = async |arguments| bench::run(arguments, monotonic(), &mut stdout(), &mut stderr()).await;
    services::all()
        .named_command("new", "Creates a project with an entity or another module of your own", create)
        .named_command("vendor", "Copies the sources of ringwork into a project", vendor)
        .named_command("reference", "Prints a generated page of the manual", print_page)
        .named_command("completions", "Prints the completions for a shell", print_completions)
        .named_command("man", "Writes a man page for each command", write_man_pages)
        .named_command("bench", "Puts load on nodes and measures throughput, latency and CPU time", bench)
}

#[derive(clap::Args)]
struct ReferenceArguments {
    /// The page to print.
    page: Page,
}

async fn print_page(arguments: ReferenceArguments) -> Result<(), CliError> {
    let text = match arguments.page {
        Page::Errors => reference::errors(),
        Page::Metrics => reference::metrics().await.map_err(CliError::Failed)?,
        Page::Commands => reference::commands(command_line()),
    };
    stdout().write_all(text.as_bytes()).map_err(CliError::writing)
}

#[derive(clap::Args)]
#[command(after_help = "Example:\n  source <(ringwork completions bash)")]
struct CompletionsArguments {
    /// The shell.
    shell: clap_complete::Shell,
}

async fn print_completions(arguments: CompletionsArguments) -> Result<(), CliError> {
    let mut script = Vec::new();
    clap_complete::generate(arguments.shell, &mut command_line(), PROGRAM.as_str(), &mut script);
    stdout().write_all(&script).map_err(CliError::writing)
}

#[derive(clap::Args)]
struct ManArguments {
    /// The directory for the pages. It is created if it is missing.
    #[arg(value_name = "DIR")]
    directory: std::path::PathBuf,
}

async fn write_man_pages(ManArguments { directory }: ManArguments) -> Result<(), CliError> {
    let written = std::fs::create_dir_all(&directory)
        .and_then(|()| clap_mangen::generate_to(command_line(), &directory));
    written.map_err(|error| CliError::Failed(format!("cannot write to {}: {error}", directory.display())))
}

fn monotonic() -> Monotonic {
    #[allow(clippy::disallowed_methods)] // the program's own clock, handed in from here
    fn now() -> std::time::Duration {
        static ORIGIN: std::sync::OnceLock<std::time::Instant> = std::sync::OnceLock::new();
        ORIGIN.get_or_init(std::time::Instant::now).elapsed()
    }
    Monotonic(now)
}
