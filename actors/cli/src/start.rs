//! The `start` command of every node program: runs a node in the foreground and handles its flags, signals and
//! shutdown. The server itself is in [`ringwork_server::server`].

use clap::{Args, Parser};
use futures_util::future::{OptionFuture, select_all};
use ringwork_cluster::context::run_time_settings::RunTimeSetting;
use ringwork_platform::open_files;
use ringwork_runtime::node::Ending;
use ringwork_server::command::client::{CliError, conclude};
use ringwork_server::command::lifeline::{LIFELINE_FLAG, Lifeline};
use ringwork_server::command::source::refuse_url;
use ringwork_server::logging::{self, Log};
use ringwork_server::modules::{Application, Examples, Modules};
use ringwork_server::server::{self, Recovery, Served};
use ringwork_server::settings::{Override, Settings, Sources, environment};
use ringwork_store::engine::engine_log;
use std::io::{IsTerminal, Write};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Log filters name the program, not this crate.
const LOG_TARGET: &str = "ringwork::start";

/// The flags of `start`, and of programs that are nodes.
#[derive(Args)]
pub struct StartArguments {
    #[command(flatten)]
    settings: SettingsArguments,
    /// Recover from a lost store: start as the same node with an empty store and fetch its data from the other nodes.
    /// The data directory must have the node's file 'identity' and no store; if the file 'ring' is missing, name a
    /// member with --join.
    #[arg(long)]
    rebuild: bool,
    /// Start a node whose store is damaged and whose data has no other replicas, and give up the lost data. The
    /// damaged files are kept. Members of a cluster heal without it.
    #[arg(long, conflicts_with = "rebuild")]
    accept_loss: bool,
    /// Start a new, single node with what can be read in the 'store.damaged' of this other data directory, in order to
    /// export or back up that data. It runs no timers, effects or workflows.
    #[arg(long, value_name = "DIR", conflicts_with_all = ["rebuild", "accept_loss"])]
    salvage: Option<PathBuf>,
    /// Delete this node's data of a module that it no longer runs. May be given more than once.
    #[arg(long, value_name = "MODULE")]
    drop_module: Vec<String>,
    /// Stop gracefully when the pipe on standard input closes; for programs that start nodes.
    #[arg(long = LIFELINE_FLAG, hide = true)]
    lifeline: bool,
}

/// Where settings come from.
#[derive(Args)]
pub struct SettingsArguments {
    /// A settings file (TOML); `ringwork config reference` prints one with every key.
    #[arg(long, value_name = "FILE", global = true)]
    config: Option<PathBuf>,
    /// The node's display name (node.name).
    #[arg(long, value_name = "NAME", global = true)]
    name: Option<String>,
    /// Where the node keeps its data (node.data_dir).
    #[arg(long, value_name = "DIR", global = true)]
    data_dir: Option<PathBuf>,
    /// Where it serves HTTP (http.address).
    #[arg(long, value_name = "ADDRESS", global = true)]
    http: Option<SocketAddr>,
    /// Where it listens for other nodes (cluster.address).
    #[arg(long, value_name = "ADDRESS", global = true)]
    cluster: Option<SocketAddr>,
    /// The cluster address of a member, to join its cluster (cluster.seeds). May be given more than once.
    #[arg(long, value_name = "ADDRESS", global = true)]
    join: Vec<String>,
    /// Any setting, such as store.durability=sync. May be given more than once.
    #[arg(long, value_name = "KEY=VALUE", value_parser = Override::from_assignment, global = true)]
    set: Vec<Override>,
}

impl SettingsArguments {
    /// The sources of settings. Flags override the environment and the file.
    pub fn sources(&self) -> Result<Sources, CliError> {
        self.config.as_deref().map(refuse_url).transpose()?;

        let mut overrides = self.set.clone();
        if let Some(name) = &self.name {
            overrides.push(Override::new("node.name", name, "--name"));
        }
        if let Some(directory) = &self.data_dir {
            let text = directory.to_str().ok_or_else(|| {
                CliError::Usage("--data-dir is not UTF-8; choose another directory".to_owned())
            })?;
            overrides.push(Override::new("node.data_dir", text, "--data-dir"));
        }
        if let Some(address) = self.http {
            overrides.push(Override::new("http.address", address.to_string(), "--http"));
        }
        if let Some(address) = self.cluster {
            overrides.push(Override::new("cluster.address", address.to_string(), "--cluster"));
        }
        if !self.join.is_empty() {
            overrides.push(Override::new("cluster.seeds", self.join.join(","), "--join"));
        }
        Ok(Sources { file: self.config.clone(), environment: environment(std::env::vars_os()), overrides })
    }
}

/// A node with custom modules. It takes the same flags as `ringwork start`.
#[derive(Parser)]
pub(crate) struct Program {
    #[command(flatten)]
    pub(crate) start: StartArguments,
}

/// Returns the exit code of a node process and prints any error to standard error. A stalled reader does not prevent
/// the exit.
pub fn end(outcome: Result<(), CliError>) -> ExitCode {
    let mut words = Vec::new();
    let code = conclude(outcome, &mut words);
    if !words.is_empty() {
        logging::print_final_message(words);
    }
    ExitCode::from(code)
}

fn failed(text: impl Into<String>) -> CliError {
    CliError::Failed(text.into())
}

/// Runs a node with `modules` until it is asked to stop.
pub async fn run(arguments: &StartArguments, mut modules: Modules) -> Result<(), CliError> {
    let sources = arguments.settings.sources()?;
    let settings = Settings::load(&sources).map_err(|e| failed(e.to_string()))?.settings;
    let Signals { mut stop, mut reopen } =
        Signals::install().map_err(|e| failed(format!("cannot install signal handlers: {e}")))?;
    let (log, log_level) =
        Log::start_with(&settings.log, modules.take_log_layers()).map_err(|e| failed(e.to_string()))?;
    log.log_panics();
    engine_log::listen();
    let reopens = async {
        loop {
            any(&mut reopen).await;
            log.reopen();
        }
    };
    let outcome = tokio::select! {
        outcome = serve(arguments, modules, &settings, log_level, &mut stop, &log) => outcome,
        () = reopens => Ok(()),
    };
    if let Err(error) = &outcome
        && log.is_file()
    {
        tracing::error!(target: LOG_TARGET, "{error}");
    }
    outcome
}

/// The signals that a node handles. Unhandled, they would kill it silently.
struct Signals {
    /// Signals for a graceful shutdown.
    stop: [Signal; 2],
    /// Signals that reopen the log file. Log rotation tools use all three; SIGHUP also arrives when a terminal closes.
    reopen: [Signal; 3],
}

impl Signals {
    fn install() -> std::io::Result<Self> {
        Ok(Self {
            stop: [signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?],
            reopen: [
                signal(SignalKind::hangup())?,
                signal(SignalKind::user_defined1())?,
                signal(SignalKind::user_defined2())?,
            ],
        })
    }
}

/// Lets SIGTERM and Ctrl-C end a command that is no node. The first process of a container would ignore them.
pub(crate) fn end_at_signal() {
    let wait = async || {
        let mut signals = [signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?];
        let (_, index, _) = select_all(signals.iter_mut().map(|signal| Box::pin(signal.recv()))).await;
        std::io::Result::Ok([130, 143][index])
    };

    // The command may block its own thread, for example while a bucket does not answer.
    if std::process::id() == 1 {
        let thread = std::thread::Builder::new().name("ringwork-signals".to_owned());
        let _ = thread.spawn(move || actix_rt::System::new().block_on(wait()).map(std::process::exit));
    }
}

/// Waits for one of these signals.
async fn any(signals: &mut [Signal]) {
    select_all(signals.iter_mut().map(|signal| Box::pin(signal.recv()))).await;
}

async fn serve(
    arguments: &StartArguments,
    mut modules: Modules,
    settings: &Settings,
    log_level: RunTimeSetting,
    stop_signals: &mut [Signal],
    log: &Log,
) -> Result<(), CliError> {
    raise_open_files(settings);
    let lifeline = arguments.lifeline.then(Lifeline::stdin).transpose();
    let mut lifeline = lifeline
        .map_err(|e| CliError::Usage(format!("--{} needs a pipe as standard input: {e}", LIFELINE_FLAG)))?;
    let recovery = Recovery {
        rebuilds: arguments.rebuild,
        accepts_loss: arguments.accept_loss,
        salvaged_directory: arguments.salvage.clone(),
        dropped_modules: arguments.drop_module.clone(),
    };
    let application = modules.replace_application(None);
    let served = server::serve_as_process(settings, recovery, vec![log_level], modules).await;
    let served = served.map_err(|e| failed(e.to_string()))?;
    let core = served.node().core();
    tracing::info!(
        target: LOG_TARGET,
        node = core.name,
        id = %core.id,
        boot = core.boot.0,
        data = %settings.node.data_dir.display(),
        "ready at {}://{}",
        scheme(&served),
        served.address()
    );
    print_examples(settings, &served);

    let (stopping, is_stopping) = tokio::sync::watch::channel(false);
    let mut application = application.map(|begin| Box::pin(when_ready(begin, &served, is_stopping)));
    let mut ended = None;
    let mut starts_again = false;
    tokio::select! {
        Some(result) = OptionFuture::from(application.as_mut()) => ended = Some(result),
        () = any(stop_signals) => {}
        () = cut(lifeline.as_mut()) => {}
        ending = served.ending() => match ending {
            // Crash-only: the engine takes no more writes, and the next start recovers what it acknowledged.
            Ending::Failed(why) => return Err(failed(format!("the node ends: {why}"))),
            Ending::Departed(why) => {
                starts_again = core.automation().is_some_and(|automation| !automation.has_begun_to_leave());
                if starts_again && core.automation().is_some_and(|it| it.predecessor().is_none()) {
                    tracing::warn!(target: LOG_TARGET, "this node was removed, and starts again as a new one");
                } else {
                    tracing::info!(target: LOG_TARGET, "{why}");
                }
            }
        },
    }
    tracing::info!(target: LOG_TARGET, "stopping: new work is refused, what is under way is finished");
    let stop_both = async {
        stopping.send_replace(true);
        if let Some(application) = application.filter(|_| ended.is_none()) {
            // A node that drains fails its readiness probe, but still serves the application's last requests.
            let timeout = settings.http.shutdown_timeout.duration();
            ended = tokio::join!(tokio::time::timeout(timeout, application), served.drain()).0.ok();
            if ended.is_none() {
                tracing::warn!(target: LOG_TARGET, "the application has not ended within {timeout:?}");
            }
        }
        stop(served, log).await?;
        ended.unwrap_or(Ok(())).map_err(failed)
    };
    tokio::select! {
        stopped = stop_both => stopped?,
        () = any(stop_signals) => {
            tracing::warn!(target: LOG_TARGET, "stopped at once by a second signal");
            log.finish();
            // Acknowledged writes have already reached the operating system.
            std::process::exit(130);
        }
    }

    if starts_again { Err(start_again(log)) } else { Ok(()) }
}

/// Runs the program around the node once that is ready, unless it has to stop before.
fn when_ready(
    begin: Application,
    served: &Served,
    mut is_stopping: tokio::sync::watch::Receiver<bool>,
) -> impl Future<Output = Result<(), String>> + use<> {
    let application = begin(served.node(), served.address(), is_stopping.clone());
    let ready = served.until_ready();
    async move {
        tokio::select! {
            biased;
            _ = is_stopping.changed() => Ok(()),
            () = ready => application.await,
        }
    }
}

/// Replaces this process with a new run of the same command, in which the node has another identity. It keeps its
/// process id, so a service manager sees no failure. Returns only if that has failed.
fn start_again(log: &Log) -> CliError {
    log.finish();
    let mut words = std::env::args_os();
    let name = words.next().unwrap_or_default();
    let (Ok(error) | Err(error)) =
        std::env::current_exe().map(|it| Command::new(it).arg0(name).args(words).exec());
    failed(format!("the node has a new identity, and must be started again: {error}"))
}

fn scheme(served: &Served) -> &'static str {
    if served.is_secured() { "https" } else { "http" }
}

fn dashboard_url(settings: &Settings, served: &Served) -> String {
    let address = settings.http.operators_address.parse().unwrap_or(served.address());
    format!("{}://{address}/admin/ui", scheme(served))
}

/// Shows a new user what to try. Scripts may read all output of a configured node as its log, so they get nothing.
fn print_examples(settings: &Settings, served: &Served) {
    let is_unconfigured = || Settings::load(&Sources::default()).is_ok_and(|new| new.settings == *settings);
    let mut output = std::io::stdout();
    if !(output.is_terminal() || is_unconfigured()) {
        return;
    }

    let _ = writeln!(output, "dashboard: {}", dashboard_url(settings, served));
    if served.is_secured() {
        return;
    }
    let url = format!("http://{}", served.address());
    for example in inventory::iter::<Examples>().filter_map(|examples| (examples.for_node)(settings, &url)) {
        let _ = writeln!(output, "try in another terminal:\n  {example}");
    }
}

async fn stop(served: Served, log: &Log) -> Result<(), CliError> {
    served.stop().await.map_err(|e| failed(e.to_string()))?;
    log.flush_repeats();
    tracing::info!(target: LOG_TARGET, "stopped");
    Ok(())
}

/// Waits until the lifeline closes, or forever if there is none.
async fn cut(lifeline: Option<&mut Lifeline>) {
    match lifeline {
        Some(lifeline) => lifeline.cut().await,
        None => std::future::pending().await,
    }
}

/// Raises the limit of open files. Each connection needs one, and the usual soft limit of 1024 would make clients wait
/// long before the node's own limit is reached.
fn raise_open_files(settings: &Settings) {
    let wanted = settings.http.connections_max;
    match open_files::raise_for(wanted) {
        Ok(limit) => {
            let connections = open_files::for_connections(limit, wanted);
            if connections < wanted {
                tracing::warn!(
                    target: LOG_TARGET,
                    limit,
                    connections,
                    "the system allows fewer open files than http.connections_max needs, so clients get fewer \
                     connections; raise 'ulimit -n' or lower it"
                );
            }
        }
        Err(error) => tracing::warn!(target: LOG_TARGET, %error, "the limit of open files cannot be raised"),
    }
}
