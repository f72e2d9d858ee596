//! Logging for a node process. Logging never blocks: lines pass through a bounded queue to a dedicated thread, which
//! writes them to standard error or a file. Dropped lines are counted and reported, and repeated lines are grouped. A
//! node embedded in another program does not start this logger, and neither does a program that has its own subscriber.
//!
//! Reading order: `repeats` (the grouping rule), `grouping` (applies it to every line), `queue`, `writer` (the thread),
//! `output` (standard error, files and rotation), `style` (the format of the logger's own lines), `targets`
//! (the names of a node's parts), `call_fields` (what is added to an author's lines).

mod call_fields;
mod grouping;
mod level;
mod output;
mod queue;
mod repeats;
mod style;
mod targets;
mod writer;

use crate::settings::{LogFormat, LogSettings};
use grouping::{AUDIT, Grouping, GroupingLayer};
use output::{LogFile, Output};
use queue::Queue;
use ringwork_cluster::context::run_time_settings::RunTimeSetting;
use ringwork_core::cluster::metadata::Family;
use ringwork_platform::log_context::{self, SPAN_TARGET};
use ringwork_platform::time::Clock;
use std::io::{self, IsTerminal, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, mpsc};
use std::time::Duration;
use style::Style;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, Registry, reload};
use writer::{Lost, Writer};

/// Log filters name the program, not this crate.
const LOG_TARGET: &str = "ringwork::logging";

/// How long shutdown waits for the last lines to be written. A disk takes milliseconds, and a stalled reader must not
/// keep a node from exiting.
const LAST_LINES_WITHIN: Duration = Duration::from_secs(2);
/// How long a panicking thread waits for its message to be written, so that the log explains a subsequent abort.
const PANIC_WITHIN: Duration = Duration::from_millis(100);

// A process has one logger, so its queue and counters are global.
static QUEUE: OnceLock<Arc<Queue>> = OnceLock::new();
static DROPPED: AtomicU64 = AtomicU64::new(0);
static REPEATED: AtomicU64 = AtomicU64::new(0);

fn count_dropped(is_dropped: bool) {
    DROPPED.fetch_add(is_dropped.into(), Ordering::Relaxed);
}

fn count_repeated(is_repeated: bool) {
    REPEATED.fetch_add(is_repeated.into(), Ordering::Relaxed);
}

/// The logger's counters in Prometheus text format.
pub(crate) fn add_metrics(metrics: &mut ringwork_platform::metrics::Metrics) {
    let counters = [
        ("log_lines_dropped", "Log lines that could not be written, or not fast enough.", &DROPPED),
        ("log_lines_repeated", "Log lines that were only counted, because they repeated others.", &REPEATED),
    ];
    for (name, help, counter) in counters {
        metrics.counter(name, help).set(counter.load(Ordering::Relaxed));
    }
}

/// Why the logger could not start.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// `log.level` is not a valid filter.
    #[error("log.level: {0}")]
    Level(#[from] tracing_subscriber::filter::ParseError),
    /// The log file cannot be opened for writing.
    #[error("log.file: {path} cannot be written: {source}")]
    File {
        /// The value of the setting.
        path: String,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The output or the thread of the logger cannot be set up.
    #[error("logs cannot be started: {0}")]
    Start(#[from] io::Error),
    /// The process already has a logger.
    #[error("logs cannot be started: {0}")]
    Taken(#[from] tracing_subscriber::util::TryInitError),
}

const OWN_SUBSCRIBER: &str = "this program has installed its own subscriber";

/// Refuses a log file that a node could not write. It creates nothing.
#[doc(hidden)]
pub fn check(settings: &LogSettings) -> Result<(), String> {
    if settings.file.as_os_str().is_empty() {
        return Ok(());
    }
    if tracing::dispatcher::has_been_set() {
        return Err(format!("{OWN_SUBSCRIBER}, so remove the setting log.file"));
    }

    let path = settings.file.display().to_string();
    output::check(&settings.file).map_err(|source| LogError::File { path, source }.to_string())
}

/// Audit lines pass at any level, unless the setting names their target.
fn filter_of(level: &str) -> Result<EnvFilter, tracing_subscriber::filter::ParseError> {
    let level = &level::as_meant(level);
    let mut filter = EnvFilter::try_new(level)?;
    for directive in targets::translated(level) {
        filter = filter.add_directive(directive.parse()?);
    }

    Ok(if level.contains(AUDIT) { filter } else { filter.add_directive(format!("{AUDIT}=info").parse()?) })
}

/// The same, with the spans of calls only for a program's own layers. A span in each call would cost time.
fn filter_for(level: &str, has_layers: bool) -> Result<EnvFilter, tracing_subscriber::filter::ParseError> {
    let spans = if has_layers { "error" } else { "off" };
    Ok(filter_of(level)?.add_directive(format!("{SPAN_TARGET}={spans}").parse()?))
}

/// The run-time setting `log.level`. `apply` gets a valid filter.
fn level_setting(
    settings: &LogSettings,
    has_layers: bool,
    apply: impl Fn(EnvFilter) -> Result<(), String> + Send + Sync + 'static,
) -> RunTimeSetting {
    let read = move |text: &str| match text.is_ascii() {
        true => filter_for(text, has_layers).map_err(|error| error.to_string()),
        false => Err("a level has only ASCII characters".to_owned()),
    };
    RunTimeSetting {
        key: "log.level".to_owned(),
        family: Family::Settings,
        takes: "error, warn, info, debug or trace, or such words for parts".to_owned(),
        configured: settings.level.clone(),
        check: Box::new(move |text| read(text).map(|_| ())),
        apply: Box::new(move |text| {
            apply(read(text)?)?;
            level::warn_if_missing(text);
            Ok(())
        }),
    }
}

/// A layer that a program adds to the node's logger.
pub type LogLayer = Box<dyn Layer<Registry> + Send + Sync>;

/// The running logger. Dropping it flushes the queue.
pub struct Log {
    /// False if the program's own subscriber gets the lines.
    is_running: bool,
    queue: Arc<Queue>,
    grouping: Arc<Grouping>,
    is_file: bool,
}

impl Log {
    /// Starts the logger of this process. Also returns the run-time setting `log.level`.
    pub fn start(settings: &LogSettings) -> Result<(Self, RunTimeSetting), LogError> {
        Self::start_with(settings, Vec::new())
    }

    /// The same with further layers. If the program has installed a subscriber, that one stays.
    #[doc(hidden)]
    pub fn start_with(
        settings: &LogSettings,
        layers: Vec<LogLayer>,
    ) -> Result<(Self, RunTimeSetting), LogError> {
        if tracing::dispatcher::has_been_set() {
            return Self::leave_to_program(settings, &layers);
        }
        let has_layers = !layers.is_empty();
        let filter = filter_for(&settings.level, has_layers)?;

        let is_file = !settings.file.as_os_str().is_empty();
        let output = if is_file {
            let opened = LogFile::open(
                &settings.file,
                settings.file_bytes_max.bytes(),
                u64::from(settings.old_files_max),
            );
            let path = settings.file.display().to_string();
            Output::File(opened.map_err(|source| LogError::File { path, source })?)
        } else {
            Output::standard_error()?
        };

        let is_terminal = !is_file && io::stderr().is_terminal();
        let json = match settings.format {
            LogFormat::Auto => !is_terminal,
            LogFormat::Pretty => false,
            LogFormat::Json => true,
        };
        let style = Style { json, clock: Clock::system() };

        let queue = Arc::new(Queue::default());
        let grouping = Arc::new(Grouping::new(style.clone()));
        let lines = tracing_subscriber::fmt::layer().with_writer(MakeQueueWriter(queue.clone()));
        let lines = if json {
            lines.json().flatten_event(true).with_target(true).boxed()
        } else {
            lines.with_ansi(is_terminal).with_target(false).boxed()
        };

        let (filter, handle) = reload::Layer::new(filter);
        let grouping_layer = GroupingLayer { grouping: grouping.clone(), queue: queue.clone() };
        let registry = tracing_subscriber::registry().with(has_layers.then_some(layers)).with(filter);
        if has_layers {
            registry.with(lines.with_filter(grouping_layer)).try_init()?;
        } else {
            registry.with(lines).with(grouping_layer).try_init()?;
        }
        QUEUE.get_or_init(|| queue.clone());

        let writer =
            Writer { queue: queue.clone(), grouping: grouping.clone(), output, style, lost: Lost::default() };
        std::thread::Builder::new().name("ringwork-log".to_owned()).spawn(move || writer.run())?;

        level::warn_if_missing(&settings.level);
        let reload = move |filter| handle.reload(filter).map_err(|error| error.to_string());
        Ok((Self { is_running: true, queue, grouping, is_file }, level_setting(settings, has_layers, reload)))
    }

    /// The program's subscriber decides what is logged and where, so the node cannot obey its own settings for that.
    fn leave_to_program(
        settings: &LogSettings,
        layers: &[LogLayer],
    ) -> Result<(Self, RunTimeSetting), LogError> {
        if !layers.is_empty() {
            let why =
                format!("{OWN_SUBSCRIBER}, so add the layers to that one instead of calling `log_layer`");
            return Err(io::Error::other(why).into());
        }
        check(settings).map_err(io::Error::other)?;

        // `dev` sets the format for all programs, so these two are no reason to exit.
        let usual = LogSettings::default();
        if settings.level != usual.level || settings.format != usual.format {
            tracing::warn!(target: LOG_TARGET, "{OWN_SUBSCRIBER}, so log.level and log.format have no effect");
        }

        let check = Box::new(|_: &str| Err(format!("{OWN_SUBSCRIBER}, which decides the level")));
        let level = RunTimeSetting { check, ..level_setting(settings, false, |_| Ok(())) };
        let grouping = Arc::new(Grouping::new(Style { json: false, clock: Clock::system() }));
        Ok((Self { is_running: false, queue: Arc::default(), grouping, is_file: false }, level))
    }

    /// Installs a hook that logs each panic with its source location. A program with its own subscriber keeps its hook.
    pub fn log_panics(&self) {
        if !self.is_running {
            return;
        }

        let queue = self.queue.clone();
        std::panic::set_hook(Box::new(move |info| {
            let place = info.location().map(ToString::to_string).unwrap_or_default();
            let payload = info.payload();
            let text = payload.downcast_ref::<&str>().copied();
            let text =
                text.or_else(|| payload.downcast_ref::<String>().map(String::as_str)).unwrap_or("no message");
            log_context::unmute();
            tracing::error!(target: LOG_TARGET, place, panic = text, "panic");
            queue.wait_until_written(PANIC_WITHIN);
        }));
    }

    /// Whether lines go to a file instead of standard error.
    pub fn is_file(&self) -> bool {
        self.is_file
    }

    /// Reopens the log file.
    pub fn reopen(&self) {
        self.queue.reopen();
    }

    /// Logs all pending summaries of repeated lines now.
    pub fn flush_repeats(&self) {
        for line in self.grouping.rest() {
            count_dropped(!self.queue.offer(line));
        }
    }

    /// Waits until the last lines are written, for two seconds at most.
    pub fn finish(&self) {
        if self.is_running {
            self.flush_repeats();
            self.queue.wait_until_written(LAST_LINES_WITHIN);
        }
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        self.finish();
    }
}

/// Writes to standard error after the logger has finished, with a timeout in case the reader is stalled.
pub fn print_final_message(words: Vec<u8>) {
    let (sender, receiver) = mpsc::channel();
    let print = move || {
        // Other threads may still log, and the reason for the exit must be the last line.
        if let Some(queue) = QUEUE.get() {
            queue.close();
            queue.wait_until_written(LAST_LINES_WITHIN / 2);
        }

        // If standard error is closed, the exit code still reports the failure.
        let _ = io::stderr().write_all(&words);
        let _ = sender.send(());
    };
    if std::thread::Builder::new().spawn(print).is_ok() {
        let _ = receiver.recv_timeout(LAST_LINES_WITHIN);
    }
}

/// Queues the lines from tracing-subscriber, which writes each line in a single call.
struct MakeQueueWriter(Arc<Queue>);

impl MakeWriter<'_> for MakeQueueWriter {
    type Writer = QueueWriter;

    fn make_writer(&self) -> QueueWriter {
        QueueWriter { queue: self.0.clone(), is_of_author: false }
    }

    fn make_writer_for(&self, about: &tracing::Metadata<'_>) -> QueueWriter {
        QueueWriter { queue: self.0.clone(), is_of_author: targets::is_of_author(about.target()) }
    }
}

struct QueueWriter {
    queue: Arc<Queue>,
    is_of_author: bool,
}

impl Write for QueueWriter {
    /// Never fails. tracing-subscriber would report an error with `eprintln!`, which panics if standard error is
    /// closed, and that panic would be logged in turn.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut written = targets::with_name(line);
        if self.is_of_author {
            call_fields::append(&mut written, &log_context::current());
        }

        count_dropped(!self.queue.offer(written));
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    const FILE: &str = "LOG_OF_A_PROCESS_THAT_ABORTS";

    /// The logger and the panic hook are global, so this test runs itself in a child process and checks the child's
    /// log.
    #[test]
    fn a_panic_of_any_thread_is_in_the_log_even_when_the_process_aborts_after_it() {
        if let Some(file) = std::env::var_os(FILE) {
            let (log, _) = Log::start(&LogSettings { file: file.into(), ..LogSettings::default() }).unwrap();
            log.log_panics();
            tracing::warn!("a line with the target of this module");
            let thread = std::thread::Builder::new().spawn(|| panic!("a thread is {}", "lost"));
            assert!(thread.unwrap().join().is_err());
            std::process::abort();
        }
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("n.log");
        let name =
            "logging::tests::a_panic_of_any_thread_is_in_the_log_even_when_the_process_aborts_after_it";
        let ended = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", name, "--nocapture"])
            .env(FILE, &file)
            .output()
            .unwrap();
        let logged = std::fs::read_to_string(&file).unwrap_or_default();
        assert!(ended.status.code().is_none(), "it was to abort: {ended:?}");
        assert!(logged.contains("a thread is lost") && logged.contains("src/logging.rs:"), "{logged:?}");
        assert!(logged.contains(r#""target":"ringwork_node::logging::tests""#), "{logged:?}");
    }
}
