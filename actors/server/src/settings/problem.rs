//! Errors in a node's settings. Each prints as one line with the key, the given value, its origin and the expected
//! value.

use ringwork_core::internal::advice::PROGRAM;
use std::fmt;
use std::path::{Path, PathBuf};

/// Maximum number of problems reported individually; the rest are only counted. Otherwise a garbage file would flood
/// the screen.
pub const PROBLEMS_MAX: usize = 100;
/// Maximum number of characters of a key or value quoted in a problem.
const SHOWN_CHARACTERS_MAX: usize = 80;

/// Where the value of a setting comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The default value.
    Default,
    /// The configuration file.
    File {
        /// The file as it was named.
        path: PathBuf,
        /// The line of the key, from 1.
        line: usize,
    },
    /// An environment variable.
    Environment {
        /// Its name.
        variable: String,
    },
    /// The command line.
    Flag {
        /// The flag, with its hyphens.
        flag: String,
    },
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::File { path, line } => write!(f, "file {}:{line}", shown_path(path)),
            Self::Environment { variable } => write!(f, "environment {}", shown(variable)),
            Self::Flag { flag } => write!(f, "flag {}", shown(flag)),
        }
    }
}

/// A key with its given value and origin. Displayed as `key = value (origin)`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stated {
    /// The key, with its section.
    pub key: String,
    /// The value, formatted for one line.
    pub value: String,
    /// Where it was set.
    pub origin: Origin,
}

impl fmt::Display for Stated {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} = {} ({})", self.key, self.value, self.origin)
    }
}

/// One error in the settings. Any problem makes loading fail, so the node does not start until the operator fixes it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Problem {
    /// The configuration file could not be read at all. The other layers were still checked.
    #[error("configuration file {}: {reason}", shown_path(.path))]
    FileUnreadable {
        /// The file as it was named.
        path: PathBuf,
        /// The operating system's error message.
        reason: String,
    },
    /// The configuration file exceeds the size limit; it was not parsed.
    #[error("configuration file {}: exceeds {bytes_max} bytes; is it the right one?", shown_path(.path))]
    FileTooLong {
        /// The file as it was named.
        path: PathBuf,
        /// The size limit.
        bytes_max: u64,
    },
    /// The configuration file is not text; it was not parsed.
    #[error("configuration file {}:{line}: is not UTF-8 text from byte {byte} on", shown_path(.path))]
    FileNotText {
        /// The file as it was named.
        path: PathBuf,
        /// The line with the first wrong byte, from 1.
        line: usize,
        /// The offset of the first invalid byte, from 0.
        byte: usize,
    },
    /// The configuration file is not TOML; none of its values were checked.
    #[error("configuration file {}:{line}: is not TOML: {}", shown_path(.path), shown(.reason))]
    FileNotToml {
        /// The file as it was named.
        path: PathBuf,
        /// The line where the parser stopped, from 1.
        line: usize,
        /// The parser's error message.
        reason: String,
    },
    /// No setting has this name. It is an error because the value would silently have no effect.
    #[error("{key} ({origin}): there is no such setting; {}", suggestion(.nearest))]
    UnknownKey {
        /// The key, with its section.
        key: String,
        /// Where it was set.
        origin: Origin,
        /// The setting that was probably meant, spelled as its source requires.
        nearest: Option<String>,
    },
    /// The value has the wrong type or is out of range.
    #[error("{stated}: must be {expected}")]
    WrongValue {
        /// The given value.
        stated: Stated,
        /// A description of the valid values.
        expected: String,
    },
    /// Two values, each fine alone, contradict each other.
    #[error("{stated}: must be {relation} {other}")]
    Contradiction {
        /// The value that conflicts with `other`.
        stated: Stated,
        /// The required relation, such as "at most".
        relation: &'static str,
        /// The other value.
        other: Stated,
    },
    /// A value that is valid alone but cannot work with the other settings.
    #[error("{stated}: {why}")]
    Impractical {
        /// The value.
        stated: Stated,
        /// The reason and the remedy.
        why: &'static str,
    },
    /// Each layer was valid, but merging them failed. This is a bug in ringwork, not an operator error.
    #[error("the settings do not fit together, a defect of ringwork; please report it: {}", shown(.reason))]
    NotAssembled {
        /// The error from merging.
        reason: String,
    },
    /// There were more problems than are reported individually.
    #[error("and {count} more")]
    More {
        /// How many more.
        count: usize,
    },
}

/// All problems in the settings, so that an operator can fix them in one pass. Displayed as one line each.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", lines(.problems))]
pub struct SettingsError {
    /// The problems in this order: file, environment, flags, conflicts. Never empty.
    pub problems: Vec<Problem>,
}

/// Collects problems up to a bound and counts those beyond it.
#[derive(Default)]
pub(super) struct Problems {
    reported: Vec<Problem>,
    omitted: usize,
}

impl Problems {
    /// Adds a problem. It is built only if it will be reported, because describing it costs more than detecting it.
    pub(super) fn add(&mut self, problem: impl FnOnce() -> Problem) {
        if self.reported.len() < PROBLEMS_MAX { self.reported.push(problem()) } else { self.omitted += 1 }
    }

    /// Whether the key may already have a problem, in which case its value must not be used in further checks.
    pub(super) fn concern(&self, key: &str) -> bool {
        self.omitted > 0
            || self
                .reported
                .iter()
                .any(|problem| matches!(problem, Problem::WrongValue { stated, .. } if stated.key == key))
    }

    /// The problems as an error, unless there were none.
    pub(super) fn into_result(mut self) -> Result<(), SettingsError> {
        if self.omitted > 0 {
            self.reported.push(Problem::More { count: self.omitted });
        }
        if self.reported.is_empty() { Ok(()) } else { Err(SettingsError { problems: self.reported }) }
    }
}

fn lines(problems: &[Problem]) -> String {
    problems.iter().map(Problem::to_string).collect::<Vec<_>>().join("\n")
}

fn suggestion(nearest: &Option<String>) -> String {
    match nearest {
        Some(name) => format!("did you mean {name}?"),
        None => format!("`{PROGRAM} config reference` lists all there are"),
    }
}

/// Truncates and escapes text, so that it is safe in one line of a terminal or a log.
pub(super) fn shown(text: &str) -> String {
    let mut line: String = text.chars().take(SHOWN_CHARACTERS_MAX).flat_map(shown_character).collect();
    if text.chars().nth(SHOWN_CHARACTERS_MAX).is_some() {
        line.push('…');
    }
    line
}

/// Like `shown`, but quoted, so that spaces and empty strings are visible.
pub(super) fn quoted(text: &str) -> String {
    format!("\"{}\"", shown(text))
}

fn shown_path(path: &Path) -> String {
    // A truncated path is useless, so only escape it.
    path.to_string_lossy().chars().flat_map(shown_character).collect()
}

fn shown_character(character: char) -> impl Iterator<Item = char> {
    // `escape_debug` also escapes quotation marks and backslashes, which are harmless.
    let plain = matches!(character, '"' | '\'' | '\\');
    plain
        .then_some(character)
        .into_iter()
        .chain((!plain).then(|| character.escape_debug()).into_iter().flatten())
}
