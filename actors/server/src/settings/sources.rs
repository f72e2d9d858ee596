//! Reads the layers of settings (defaults, file, environment, flags) and validates each against the table of keys. The
//! caller passes in the environment and the command line. Relations between keys are checked later.

use super::file;
use super::keys::{ENVIRONMENT_PREFIX, ENVIRONMENT_SEPARATOR, Key};
use super::kind::Given;
use super::layer::Layer;
use super::problem::{Origin, Problem, Problems, Stated, shown};
use super::table::{Named, is_of_module, keys, look_up, nearest, section_expected};
use config::ValueKind;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

/// The sources of settings.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    /// The file named with `--config`, if any.
    pub file: Option<PathBuf>,
    /// Environment variables; those that do not begin with `RINGWORK__` are ignored, unless they misspell a security
    /// setting.
    pub environment: BTreeMap<String, String>,
    /// Settings from the command line. If a key repeats, the last value wins.
    pub overrides: Vec<Override>,
}

/// One setting given on the command line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Override {
    /// The key with its section.
    pub key: String,
    /// The value as it was written.
    pub value: String,
    /// The flag that gave it, with its hyphens: `--http`, `--set`.
    pub origin: String,
}

impl Override {
    /// An override from a dedicated flag, such as `--http`.
    pub fn new(key: &str, value: impl Into<String>, flag: &str) -> Self {
        Self { key: key.to_owned(), value: value.into(), origin: flag.to_owned() }
    }

    /// Parses `--set key=value` for clap. The key and the value are validated later.
    pub fn from_assignment(assignment: &str) -> Result<Self, String> {
        match assignment.split_once('=') {
            Some((key, value)) if !key.is_empty() => Ok(Self::new(key, value, "--set")),
            _ => Err("expected key=value, such as store.durability=sync".to_owned()),
        }
    }
}

/// Selects the environment variables that are settings. Invalid UTF-8, on which `std::env::vars` would panic, is
/// replaced here and refused when the settings are loaded.
pub fn environment(variables: impl IntoIterator<Item = (OsString, OsString)>) -> BTreeMap<String, String> {
    variables
        .into_iter()
        .map(|(name, value)| (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned()))
        .filter(|(name, _)| name.starts_with(ENVIRONMENT_PREFIX) || meant_by(name).is_some())
        .collect()
}

/// The security setting whose variable differs from this one only in case and underscores. Other misspelt variables are
/// ignored, as in earlier releases, because they cannot leave a node open.
fn meant_by(variable: &str) -> Option<&'static Key> {
    let letters = |name: &str| name.replace('_', "").to_ascii_uppercase();
    let given = Some(letters(variable)).filter(|given| given.starts_with("RINGWORK"))?;
    keys().find(|key| key.name.starts_with("security.") && letters(&key.variable()) == given)
}

fn read_defaults(problems: &mut Problems) -> Layer {
    let mut layer = Layer::default();
    for key in keys() {
        let given = match (key.default)() {
            serde_json::Value::Bool(flag) => Given::Untyped(flag.to_string()),
            serde_json::Value::Number(number) => Given::Untyped(number.to_string()),
            serde_json::Value::String(text) => Given::Text(text),
            serde_json::Value::Array(items) => {
                Given::List(items.iter().filter_map(|item| item.as_str().map(str::to_owned)).collect())
            }
            _ => Given::Other("nothing"),
        };
        layer.offer(key, &given, Origin::Default, problems);
    }
    layer
}

fn read_environment(variables: &BTreeMap<String, String>, problems: &mut Problems) -> Layer {
    let mut layer = Layer::default();
    for (variable, value) in variables {
        let Some(rest) = variable.strip_prefix(ENVIRONMENT_PREFIX) else { continue };
        let origin = Origin::Environment { variable: variable.clone() };
        let name = rest.replace(ENVIRONMENT_SEPARATOR, ".").to_ascii_lowercase();
        if value.contains(char::REPLACEMENT_CHARACTER) {
            let stated = Stated { key: name, value: Given::Untyped(value.clone()).to_string(), origin };
            problems.add(|| Problem::WrongValue { stated, expected: "text in UTF-8".to_owned() });
            continue;
        }
        // Compare case-sensitively, or two variables could set the same key.
        match keys().find(|key| key.variable() == *variable) {
            Some(key) => layer.offer(key, &Given::Untyped(value.clone()), origin, problems),
            None if is_of_module(&name.split('.').collect::<Vec<_>>()) => {
                layer.take(name, untyped(value), origin);
            }
            None => refuse(&name, value, origin, Key::variable, problems),
        }
    }
    layer
}

fn read_flags(overrides: &[Override], problems: &mut Problems) -> Layer {
    let mut layer = Layer::default();
    for Override { key, value, origin } in overrides {
        let origin = Origin::Flag { flag: origin.clone() };
        match keys().find(|known| known.name == key) {
            Some(key) => layer.offer(key, &Given::Untyped(value.clone()), origin, problems),
            None if is_of_module(&key.split('.').collect::<Vec<_>>()) => {
                layer.take(key.clone(), untyped(value), origin);
            }
            None => refuse(key, value, origin, |key| key.name.to_owned(), problems),
        }
    }
    layer
}

/// Parses the value of a module's setting as TOML, falling back to a string.
fn untyped(value: &str) -> ValueKind {
    let parsed = format!("value = {value}").parse::<toml::Table>().ok();
    match parsed.as_ref().filter(|table| table.len() == 1).and_then(|table| table.get("value")) {
        Some(toml::Value::Integer(number)) => (*number).into(),
        Some(toml::Value::Float(number)) => (*number).into(),
        Some(toml::Value::Boolean(flag)) => (*flag).into(),
        Some(toml::Value::String(text)) => text.clone().into(),
        _ => value.to_owned().into(),
    }
}

/// Reports a name that is not a setting, with a suggestion spelled for its layer.
fn refuse(name: &str, value: &str, origin: Origin, spelling: fn(&Key) -> String, problems: &mut Problems) {
    problems.add(|| match look_up(&name.split('.').collect::<Vec<_>>()) {
        Named::Section(section) => Problem::WrongValue {
            stated: Stated {
                key: section.name.to_owned(),
                value: Given::Untyped(value.to_owned()).to_string(),
                origin,
            },
            expected: section_expected(section),
        },
        Named::Key(key) => Problem::UnknownKey { key: shown(name), origin, nearest: Some(spelling(key)) },
        Named::Nothing => {
            Problem::UnknownKey { key: shown(name), origin, nearest: nearest(name).map(spelling) }
        }
    });
}

/// All layers, from the lowest precedence to the highest.
pub(super) fn read(sources: &Sources, problems: &mut Problems) -> [Layer; 4] {
    let defaults = read_defaults(problems);
    let file = sources.file.as_deref().map(|path| file::read(path, problems)).unwrap_or_default();
    let environment = read_environment(&sources.environment, problems);
    let flags = read_flags(&sources.overrides, problems);

    // A script may have such a variable of its own and pass it on, so it is a mistake only if the setting is not given.
    let is_given = |key: &Key| {
        [&file, &environment, &flags].iter().any(|layer| layer.origins().any(|(name, _)| name == key.name))
    };
    for variable in sources.environment.keys().filter(|name| !name.starts_with(ENVIRONMENT_PREFIX)) {
        if let Some(key) = meant_by(variable).filter(|key| !is_given(key)) {
            let origin = Origin::Environment { variable: variable.clone() };
            problems.add(|| Problem::UnknownKey {
                key: shown(variable),
                origin,
                nearest: Some(key.variable()),
            });
        }
    }
    [defaults, file, environment, flags]
}
