//! The types and ranges of settings, their descriptions for operators, and the validation of a single value.

use super::endpoint::{is_endpoint, is_origin};
use super::problem::quoted;
use super::values::{QuorumSetting, Rate, RetentionAge, Size, Span};
use config::ValueKind;
use ringwork_platform::files::is_url;
use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;

/// Maximum length of a node's name, which appears in logs, tables and command lines.
pub const NODE_NAME_CHARACTERS_MAX: usize = 64;
/// Maximum length of a location, such as a rack's or a room's name, which appears in tables.
pub const LOCATION_CHARACTERS_MAX: usize = 64;
/// Maximum length of a path, as on Linux.
pub const PATH_BYTES_MAX: usize = 4096;
/// Maximum length of a log filter. It is ample for handwritten filters and bounds the cost of compiling one.
pub const LOG_FILTER_BYTES_MAX: usize = 1024;

/// Maximum number of items of an invalid list quoted in an error. A few suffice to identify the list.
const LIST_ITEMS_SHOWN_MAX: usize = 3;

/// Maximum number of items in a list of texts or tables.
const SHORT_LIST_MAX: usize = 16;

/// The type and range of a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A node's name.
    Name,
    /// A location's name, or empty.
    Location,
    /// A file system path. It need not exist yet.
    Path,
    /// A path, or empty.
    OptionalPath,
    /// An IP address and a port.
    Address,
    /// An IP address and a port, or empty.
    OptionalAddress,
    /// A host name or address with a port, or empty.
    Endpoint,
    /// A list of distinct endpoints.
    Endpoints {
        /// The maximum number of items.
        max: usize,
    },
    /// A list of distinct web origins.
    Origins {
        /// The maximum number of items.
        max: usize,
    },
    /// A directive for the log filter.
    LogFilter,
    /// One of a few words.
    Choice(&'static [&'static str]),
    /// True or false.
    Flag,
    /// A whole number.
    Count {
        /// The smallest allowed.
        min: u64,
        /// The largest allowed.
        max: u64,
    },
    /// A whole number, or 0 to let the node choose.
    CountOrZero {
        /// The smallest allowed besides 0.
        min: u64,
        /// The largest allowed.
        max: u64,
    },
    /// A power of two.
    PowerOfTwo {
        /// The smallest allowed.
        min: u64,
        /// The largest allowed.
        max: u64,
    },
    /// A duration.
    Span {
        /// The shortest allowed.
        min: Span,
        /// The longest allowed.
        max: Span,
    },
    /// A duration, or `forever`.
    Age {
        /// The shortest allowed.
        min: Span,
        /// The longest allowed besides `forever`.
        max: Span,
    },
    /// A number of bytes.
    Size {
        /// The smallest allowed.
        min: Size,
        /// The largest allowed.
        max: Size,
    },
    /// A number of bytes a second, or `none`.
    Rate {
        /// The slowest allowed.
        min: Size,
        /// The fastest allowed besides `none`.
        max: Size,
    },
    /// A number of replicas, or `one`, `quorum` or `all`.
    Quorum {
        /// The largest number allowed.
        max: u64,
    },
}

/// A raw value before validation.
pub(super) enum Given {
    /// A whole number in a file.
    Integer(i64),
    /// A string in a file.
    Text(String),
    /// A value from the environment or a flag, where numbers and strings are not distinguished.
    Untyped(String),
    /// A list of strings in a file.
    List(Vec<String>),
    /// A list of tables in a file, each as JSON.
    Tables(Vec<String>),
    /// Any other value, with a description for errors. Booleans are `true` and `false`.
    Other(&'static str),
}

impl Given {
    fn integer(&self) -> Option<u64> {
        match self {
            Self::Integer(number) => u64::try_from(*number).ok(),
            Self::Untyped(text) => text.parse().ok(),
            Self::Text(_) | Self::List(_) | Self::Tables(_) | Self::Other(_) => None,
        }
    }

    fn text(&self) -> Option<&str> {
        match self {
            Self::Text(text) | Self::Untyped(text) => Some(text),
            Self::Integer(_) | Self::List(_) | Self::Tables(_) | Self::Other(_) => None,
        }
    }

    fn flag(&self) -> Option<bool> {
        match self {
            Self::Other("true") => Some(true),
            Self::Other("false") => Some(false),
            Self::Text(text) | Self::Untyped(text) => text.parse().ok(),
            Self::Integer(_) | Self::List(_) | Self::Tables(_) | Self::Other(_) => None,
        }
    }

    /// The tables of a list, each as JSON. In the environment and in flags the list is JSON.
    fn tables(&self) -> Option<Vec<String>> {
        match self {
            Self::Tables(tables) | Self::List(tables) => Some(tables.clone()),
            Self::Untyped(text) if text.trim().is_empty() => Some(Vec::new()),
            Self::Untyped(text) => {
                let tables: Vec<serde_json::Value> = serde_json::from_str(text).ok()?;
                Some(tables.iter().map(ToString::to_string).collect())
            }
            Self::Text(_) | Self::Integer(_) | Self::Other(_) => None,
        }
    }

    /// The items of a list. In the environment and in flags they are separated by commas or whitespace, which no item
    /// contains.
    fn list(&self) -> Option<Vec<&str>> {
        match self {
            Self::List(items) => Some(items.iter().map(|item| item.trim()).collect()),
            Self::Untyped(text) => {
                let between = |letter: char| letter == ',' || letter.is_whitespace();
                Some(text.split(between).filter(|item| !item.is_empty()).collect())
            }
            Self::Text(_) | Self::Integer(_) | Self::Tables(_) | Self::Other(_) => None,
        }
    }
}

impl fmt::Display for Given {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Integer(number) => number.fmt(f),
            Self::Untyped(text) if text.parse::<i64>().is_ok() => f.write_str(text),
            Self::Text(text) | Self::Untyped(text) => f.write_str(&quoted(text)),
            Self::List(items) => {
                let shown: Vec<_> =
                    items.iter().take(LIST_ITEMS_SHOWN_MAX).map(|item| quoted(item)).collect();
                let rest = if items.len() > LIST_ITEMS_SHOWN_MAX { ", …" } else { "" };
                write!(f, "[{}{rest}]", shown.join(", "))
            }
            Self::Tables(_) => f.write_str("a list of tables"),
            Self::Other(what) => f.write_str(what),
        }
    }
}

impl Kind {
    /// Any text, or empty. Released programs match all variants, so it is a choice without words.
    pub(crate) const TEXT: Self = Self::Choice(&[]);
    /// A list of texts, and one of tables. For the same reason they are lists that could have no item.
    pub(crate) const TEXTS: Self = Self::Origins { max: 0 };
    pub(crate) const TABLES: Self = Self::Endpoints { max: 0 };

    /// Returns the value in the canonical form that the settings' types deserialize, or `None` if it is invalid. This
    /// is stricter than the `config` crate, which would round fractions and read `yes` as 1.
    pub(super) fn accept(&self, given: &Given) -> Option<ValueKind> {
        match self {
            Self::Name => given.text().filter(|name| is_node_name(name)).map(ValueKind::from),
            Self::Location => given.text().filter(|location| is_location(location)).map(ValueKind::from),
            Self::Path => given.text().filter(|path| is_path(path)).map(ValueKind::from),
            Self::OptionalPath => {
                given.text().filter(|path| path.is_empty() || is_path(path)).map(ValueKind::from)
            }
            Self::Address => parsed::<SocketAddr>(given).map(|address| address.to_string().into()),
            Self::OptionalAddress => match given.text() {
                Some("") => Some(ValueKind::from("")),
                _ => Self::Address.accept(given),
            },
            Self::Endpoint => {
                given.text().filter(|text| text.is_empty() || is_endpoint(text)).map(ValueKind::from)
            }
            &Self::TEXTS => short_list(given.list()?.into_iter().map(str::to_owned).collect()),
            &Self::TABLES => short_list(given.tables()?),
            Self::Endpoints { max } => {
                let items = given.list()?;
                let distinct: BTreeSet<_> = items.iter().collect();
                let right = items.len() <= *max
                    && distinct.len() == items.len()
                    && items.iter().all(|item| is_endpoint(item));
                right.then(|| ValueKind::from(items.into_iter().map(str::to_owned).collect::<Vec<_>>()))
            }
            Self::Origins { max } => {
                let items = given.list()?;
                let distinct: BTreeSet<_> = items.iter().collect();
                let right = items.len() <= *max && distinct.len() == items.len();
                let right = right && items.iter().all(|item| is_origin(item));
                right.then(|| ValueKind::from(items.into_iter().map(str::to_owned).collect::<Vec<_>>()))
            }
            Self::LogFilter => given.text().filter(|filter| is_log_filter(filter)).map(ValueKind::from),
            Self::Choice([]) => {
                let is_text = |text: &&str| text.len() <= PATH_BYTES_MAX && !text.contains(char::is_control);
                given.text().map(str::trim).filter(is_text).map(ValueKind::from)
            }
            Self::Choice(words) => given.text().filter(|word| words.contains(word)).map(ValueKind::from),
            Self::Flag => given.flag().map(ValueKind::Boolean),
            Self::Count { min, max } => in_range(given, *min, *max),
            Self::PowerOfTwo { min, max } => {
                in_range(given, *min, *max).filter(|_| given.integer().is_some_and(u64::is_power_of_two))
            }
            Self::CountOrZero { min, max } => {
                in_range(given, 0, *max).filter(|_| given.integer().is_some_and(|n| n == 0 || n >= *min))
            }
            Self::Span { min, max } => parsed::<Span>(given)
                .filter(|span| (min..=max).contains(&span))
                .map(|span| span.to_string().into()),
            Self::Age { min, max } => parsed::<RetentionAge>(given)
                .filter(|age| age.limit().is_none_or(|span| (*min..=*max).contains(&span)))
                .map(|age| age.to_string().into()),
            Self::Size { min, max } => parsed::<Size>(given)
                .filter(|size| (min..=max).contains(&size))
                .map(|size| size.to_string().into()),
            Self::Rate { min, max } => parsed::<Rate>(given)
                .filter(|rate| {
                    rate.bytes_per_second().is_none_or(|bytes| (min.bytes()..=max.bytes()).contains(&bytes))
                })
                .map(|rate| rate.to_string().into()),
            Self::Quorum { max } => match parsed::<QuorumSetting>(given) {
                Some(QuorumSetting::Count(count)) => in_range(&Given::Untyped(count.to_string()), 1, *max),
                Some(word) => Some(word.to_string().into()),
                None => in_range(given, 1, *max),
            },
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name => write!(
                f,
                "1 to {NODE_NAME_CHARACTERS_MAX} letters, digits, dots, underscores and hyphens, \
                 beginning with a letter or digit"
            ),
            Self::Location => write!(
                f,
                "up to {LOCATION_CHARACTERS_MAX} characters without control characters, not beginning or \
                 ending with a space; or nothing"
            ),
            Self::Path => f.write_str("a path that is not empty and not a URL, as a string"),
            Self::OptionalPath => f.write_str("a path that is not a URL, as a string; or nothing"),
            Self::Address => f.write_str("an IP address and a port, such as 127.0.0.1:8098 or [::1]:8098"),
            Self::OptionalAddress => f.write_str("an IP address and a port, such as 127.0.0.1:8097; or nothing"),
            Self::Endpoint => f.write_str(
                "a host that others can reach and a port, such as 10.0.0.1:8099 or n1.example:8099; or nothing",
            ),
            &Self::TEXTS => write!(
                f,
                "up to {SHORT_LIST_MAX} texts: a list of strings in a file, with commas or blanks between elsewhere"
            ),
            &Self::TABLES => {
                write!(f, "up to {SHORT_LIST_MAX} tables: an array of tables in a file, and JSON elsewhere")
            }
            Self::Endpoints { max } => write!(
                f,
                "up to {max} different hosts with ports, such as 10.0.0.1:8099: a list of strings in a file, \
                 with commas or blanks between elsewhere"
            ),
            Self::Origins { max } => write!(
                f,
                "up to {max} different web sites without a path, such as https://shop.example: a list of strings in a \
                 file, with commas or blanks between elsewhere"
            ),
            Self::LogFilter => {
                f.write_str("a log filter without spaces, such as info or info,ringwork=debug")
            }
            Self::Choice(words) => match words.split_last() {
                Some((last, others)) => write!(f, "{} or {last}", others.join(", ")),
                None => f.write_str("a text in one line, as a string; or nothing"),
            },
            Self::Flag => f.write_str("true or false"),
            Self::Count { min, max } => write!(f, "a whole number from {min} to {max}"),
Self::PowerOfTwo { min, max } => write!(f, "a power of two from {min} to {max}"),
            Self::CountOrZero { min, max } => write!(f, "0, or a whole number from {min} to {max}"),
            Self::Span { min, max } => write!(f, "a duration from {min} to {max}, written like 500ms or 1s"),
            Self::Age { min, max } => {
                write!(f, "forever, or a duration from {min} to {max}, written like 30d")
            }
            Self::Size { min, max } => write!(f, "a size from {min} to {max}, written like 64KiB or 1MiB"),
            Self::Rate { min, max } => {
                write!(f, "none, or a size a second from {min} to {max}, written like 64MiB")
            }
            Self::Quorum { max } => write!(f, "a whole number from 1 to {max}, or one, quorum or all"),
        }
    }
}

fn parsed<T: std::str::FromStr>(given: &Given) -> Option<T> {
    given.text()?.parse().ok()
}

fn short_list(items: Vec<String>) -> Option<ValueKind> {
    let fits = |item: &String| (1..=PATH_BYTES_MAX).contains(&item.len());
    (items.len() <= SHORT_LIST_MAX && items.iter().all(fits)).then(|| items.into())
}

fn in_range(given: &Given, min: u64, max: u64) -> Option<ValueKind> {
    let number = given.integer().filter(|number| (min..=max).contains(number))?;
    i64::try_from(number).ok().map(ValueKind::I64)
}

fn is_node_name(name: &str) -> bool {
    // On a command line, a leading hyphen would be mistaken for a flag, and a name of dots for a directory.
    name.len() <= NODE_NAME_CHARACTERS_MAX
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-'))
}

/// Whether this is a valid location name.
fn is_location(location: &str) -> bool {
    location.chars().count() <= LOCATION_CHARACTERS_MAX
        && location.trim() == location
        && !location.contains(char::is_control)
}

fn is_path(path: &str) -> bool {
    !path.trim().is_empty() && path.len() <= PATH_BYTES_MAX && !path.contains('\0') && !is_url(path.as_ref())
}

fn is_log_filter(filter: &str) -> bool {
    // tracing-subscriber 0.3.23 computes offsets in the trimmed text but slices the untrimmed text. After a space it
    // reads `info` as a module name, and with characters such as ä it panics.
    filter.bytes().all(|byte| byte.is_ascii_graphic())
        && (1..=LOG_FILTER_BYTES_MAX).contains(&filter.len())
        && tracing_subscriber::EnvFilter::try_new(filter).is_ok()
}
