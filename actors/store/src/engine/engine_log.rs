//! The reason for a failure of the engine. When a flush or a merge fails in one of the engine's threads, only its log
//! contains the error, and further writes are refused without a reason. So a program that runs a node reads this log.
//! This is the only global state of this crate, because the `log` crate has one logger for the whole process.

use log::{Level, LevelFilter, Log, Metadata, Record};
use std::sync::OnceLock;

struct EngineLog;

static FIRST_FAILURE: OnceLock<String> = OnceLock::new();

impl Log for EngineLog {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let of_engine = ["fjall", "lsm_tree"].iter().any(|name| metadata.target().starts_with(name));
        metadata.level() == Level::Error && of_engine
    }

    fn log(&self, record: &Record<'_>) {
        if !self.enabled(record.metadata()) {
            return;
        }
        let text = record.args().to_string();
        tracing::error!(engine = record.target(), "{text}");
        if let Some(reason) = failure(&text) {
            let _ = FIRST_FAILURE.set(reason);
        }
    }

    fn flush(&self) {}
}

/// Starts to read the engine's log, unless the program has installed another logger.
pub fn listen() {
    static LISTENER: EngineLog = EngineLog;
    if log::set_logger(&LISTENER).is_ok() {
        log::set_max_level(LevelFilter::Error);
    }
}

/// Why an engine in this process refuses writes: the first reason, if there is one.
pub(super) fn first_failure() -> Option<&'static str> {
    FIRST_FAILURE.get().map(String::as_str)
}

/// Extracts the reason from the message that the engine logs before it refuses writes: `Worker #1 crashed: ` and an
/// error, or `persist failed, which is a FATAL, and possibly hardware-related, failure: ` and an error.
fn failure(text: &str) -> Option<String> {
    let (prefix, error) = text.split_once(" crashed: ").or_else(|| text.split_once(" failure: "))?;
    if !prefix.starts_with("Worker #") && !prefix.contains("FATAL") {
        return None;
    }
    // An error of the operating system is printed as a struct, of which only the code is needed.
    let code = error.split_once("Os { code: ").and_then(|(_, rest)| rest.split(',').next()?.parse().ok());
    Some(code.map_or_else(|| error.to_owned(), |code| std::io::Error::from_raw_os_error(code).to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_failure_is_kept_in_the_systems_words() {
        let full = std::io::Error::from_raw_os_error(28);
        let storage = fjall::Error::Storage(fjall::LsmError::Io(std::io::Error::from_raw_os_error(28)));
        let io = fjall::Error::Io(std::io::Error::from_raw_os_error(28));
        for error in [storage, io] {
            assert_eq!(failure(&format!("Worker #2 crashed: {error:?}")), Some(full.to_string()));
        }
        let persist = "persist failed, which is a FATAL, and possibly hardware-related, failure: \
                       Os { code: 28, kind: _ }";
        assert_eq!(failure(persist), Some(full.to_string()));
        let other = format!("Worker #0 crashed: {:?}", fjall::Error::Unrecoverable);
        assert_eq!(failure(&other).as_deref(), Some("Unrecoverable"));
        assert_eq!(failure("Flush error: Io(Os { code: 28, kind: StorageFull })"), None);
        let say = |target| {
            let text = format_args!("Worker #1 crashed: Unrecoverable");
            EngineLog.log(&Record::builder().level(Level::Error).target(target).args(text).build());
        };
        say("another");
        assert_eq!(first_failure(), None);
        say("fjall::worker_pool");
        assert_eq!(first_failure(), Some("Unrecoverable"));
    }
}
