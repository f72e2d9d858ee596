//! One layer of settings: validated values and the origin of each. Invalid values are never stored.

use super::keys::Key;
use super::kind::Given;
use super::problem::{Origin, Problem, Problems, Stated};
use config::{ConfigError, Map, Source, Value, ValueKind};
use std::borrow::Cow;
use std::collections::BTreeMap;

/// The validated values of one layer.
#[derive(Clone, Debug, Default)]
pub(super) struct Layer {
    values: BTreeMap<Cow<'static, str>, (ValueKind, Origin)>,
}

impl Layer {
    /// Stores a value if it is valid for the key, and reports a problem otherwise.
    pub(super) fn offer(
        &mut self,
        key: &'static Key,
        given: &Given,
        origin: Origin,
        problems: &mut Problems,
    ) {
        match key.kind.accept(given) {
            Some(value) => {
                self.values.insert(key.name.into(), (value, origin));
            }
            None => problems.add(|| Problem::WrongValue {
                stated: Stated { key: key.name.to_owned(), value: given.to_string(), origin },
                expected: key.kind.to_string(),
            }),
        }
    }

    /// Stores a setting of a custom module. The module validates it.
    pub(super) fn take(&mut self, key: String, value: ValueKind, origin: Origin) {
        self.values.insert(key.into(), (value, origin));
    }

    /// The keys in this layer with their origins.
    pub(super) fn origins(&self) -> impl Iterator<Item = (&str, &Origin)> {
        self.values.iter().map(|(key, (_, origin))| (key.as_ref(), origin))
    }
}

/// Lets the `config` crate merge this layer over the preceding ones.
impl Source for Layer {
    fn clone_into_box(&self) -> Box<dyn Source + Send + Sync> {
        Box::new(self.clone())
    }

    fn collect(&self) -> Result<Map<String, Value>, ConfigError> {
        Ok(self
            .values
            .iter()
            .map(|(key, (value, origin))| {
                (key.to_string(), Value::new(Some(&origin.to_string()), value.clone()))
            })
            .collect())
    }
}
