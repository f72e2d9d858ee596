//! Finds the arguments of a call that only have their default values.
//!
//! A typed caller sends all arguments that its program knows. After a deploy has added `tip: 0`, the repeat of a call
//! must still match its receipt, also after a rollback. So the digest of such a call leaves the defaults out.

use crate::call::api::entity::Message;
use crate::call::wire::encoding::JSON_PREFIX;
use ringwork_core::internal::value;
use serde_json::Value;
use std::collections::BTreeSet;

/// Each field takes a trial, which decodes all arguments. So only this many are tried, the outer ones first.
const FIELDS_TRIED_MAX: usize = 128;
/// The fields within larger arguments are not tried.
const NESTED_BYTES_MAX: usize = 64 * 1024;
/// Proxies refuse long headers.
const HEADER_BYTES_MAX: usize = 2048;
/// Each further form of the arguments takes a request to the leader.
const SINGLE_FIELDS_MAX: usize = 8;

/// The names that lead to a field. Lists are passed through, so it stands for that field in all their elements.
pub(crate) type Path = Vec<String>;

/// The arguments of a method, without their types.
pub(crate) struct Defaults {
    required: &'static [&'static str],
    /// Decodes them, and writes them as JSON.
    reread: fn(&[u8]) -> Option<Vec<u8>>,
}

fn values_at<'a>(value: &'a Value, path: &[String]) -> Vec<&'a Value> {
    match (value, path) {
        (_, []) => vec![value],
        (Value::Array(elements), _) => elements.iter().flat_map(|it| values_at(it, path)).collect(),
        (_, [name, rest @ ..]) => value.get(name).map(|it| values_at(it, rest)).unwrap_or_default(),
    }
}

fn remove(value: &mut Value, path: &[String]) {
    match (value, path) {
        (Value::Array(elements), _) => elements.iter_mut().for_each(|element| remove(element, path)),
        (Value::Object(fields), [name]) => _ = fields.remove(name),
        (Value::Object(fields), [name, rest @ ..]) => {
            fields.get_mut(name).into_iter().for_each(|it| remove(it, rest))
        }
        _ => {}
    }
}

fn without<'a>(value: &Value, paths: impl IntoIterator<Item = &'a Path>) -> Value {
    let mut value = value.clone();
    paths.into_iter().for_each(|path| remove(&mut value, path));
    value
}

/// The paths sort by their depth, which is the first of each pair.
fn add_paths(value: &Value, outer: &[String], depth_max: usize, paths: &mut BTreeSet<(usize, Path)>) {
    match value {
        Value::Array(elements) => elements.iter().for_each(|it| add_paths(it, outer, depth_max, paths)),
        Value::Object(fields) if outer.len() < depth_max => {
            for (name, value) in fields {
                let path = [outer, std::slice::from_ref(name)].concat();
                add_paths(value, &path, depth_max, paths);
                paths.insert((path.len(), path));
            }
        }
        _ => {}
    }
}

fn has_fields(value: &Value) -> bool {
    value.is_object() || value.as_array().is_some_and(|elements| elements.iter().any(has_fields))
}

impl Defaults {
    pub(crate) const fn of<M: Message>() -> Self {
        Self {
            required: M::REQUIRED_NAMES,
            reread: |encoded| serde_json::to_vec(&value::read::<M>(encoded).ok()?).ok(),
        }
    }

    /// If not, the arguments have only one form. That saves most calls the trials. A digest leaves nulls out anyway.
    pub(crate) fn may_be_among(&self, arguments: &Value) -> bool {
        let may_have_one = |(name, value): (&String, &Value)| {
            has_fields(value) || !value.is_null() && !self.required.contains(&name.as_str())
        };
        arguments.as_object().is_some_and(|fields| fields.iter().any(may_have_one))
    }

    fn read(&self, encoded: &[u8]) -> Option<Value> {
        serde_json::from_slice(&(self.reread)(encoded)?).ok()
    }

    /// The fields that have the same value if they are left out.
    fn find(&self, encoded: &[u8], depth_max: usize) -> Vec<Path> {
        let Some(whole) = self.read(encoded) else { return Vec::new() };
        let mut paths = BTreeSet::new();
        add_paths(&whole, &[], depth_max, &mut paths);

        let mut found = Vec::<Path>::new();
        for (depth, path) in paths.into_iter().take(FIELDS_TRIED_MAX) {
            let is_required = depth == 1 && self.required.contains(&path[0].as_str());
            if is_required || found.iter().any(|outer| path.starts_with(outer)) {
                continue;
            }

            let shorter = [JSON_PREFIX, without(&whole, [&path]).to_string().as_bytes()].concat();
            if self.read(&shorter).is_some_and(|read| values_at(&read, &path) == values_at(&whole, &path)) {
                found.push(path);
            }
        }
        found
    }

    fn find_nested(&self, encoded: &[u8]) -> Vec<Path> {
        self.find(encoded, if encoded.len() > NESTED_BYTES_MAX { 1 } else { usize::MAX })
    }

    /// The forms in which other programs may have had the same arguments. The first one lacks all defaults, also those
    /// that only a newer sender knows.
    pub(crate) fn forms(&self, encoded: &[u8], arguments: &Value, of_sender: &[Path]) -> Vec<Value> {
        let defaults = self.find_nested(encoded);
        let all = defaults.iter().chain(of_sender.iter().take(FIELDS_TRIED_MAX));
        let mut forms = vec![without(arguments, all), arguments.clone()];

        // ringwork 0.3.0 and earlier, and callers of the route, keep the defaults that they know.
        forms.extend(defaults.iter().take(SINGLE_FIELDS_MAX).map(|path| without(arguments, [path])));
        forms
    }
}

/// The value of the header by which a client names the fields in this JSON that have their defaults.
pub fn header_of_defaults<M: Message>(json: &str) -> String {
    let mut paths = Defaults::of::<M>().find_nested(&[JSON_PREFIX, json.as_bytes()].concat());
    let mut bytes = 0;
    paths.retain(|path| {
        bytes += path.iter().map(|name| name.len() + 4).sum::<usize>();
        bytes <= HEADER_BYTES_MAX && path.concat().bytes().all(|byte| byte.is_ascii_graphic())
    });
    serde_json::json!(paths).to_string()
}

/// The JSON of a method's arguments without the last one that has its default; `None` if there is none.
pub fn without_last_default<M: Message>(json: &str) -> Option<String> {
    let defaults = Defaults::of::<M>().find(&[JSON_PREFIX, json.as_bytes()].concat(), 1);
    let mut given: serde_json::Map<String, Value> = serde_json::from_str(json).ok()?;

    let mut candidates =
        M::ARGUMENT_NAMES?.iter().rev().filter(|name| defaults.iter().any(|path| path[0] == **name));
    candidates.find_map(|name| given.remove(*name))?;
    Some(Value::Object(given).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::{Deserialize, Serialize};
    use serde_json::json;
    use std::collections::BTreeMap;

    #[derive(Serialize, Deserialize)]
    struct Line {
        count: u64,
        #[serde(default)]
        is_gift: bool,
    }

    #[derive(Serialize, Deserialize)]
    struct Order {
        lines: Vec<Line>,
        flags: BTreeMap<String, bool>,
        #[serde(default = "euro")]
        currency: String,
    }

    fn euro() -> String {
        "EUR".to_owned()
    }

    fn shortest(arguments: Value) -> Value {
        let reread = |encoded: &[u8]| serde_json::to_vec(&value::read::<Order>(encoded).ok()?).ok();
        let encoded = [JSON_PREFIX, arguments.to_string().as_bytes()].concat();
        Defaults { required: &["lines", "flags"], reread }.forms(&encoded, &arguments, &[]).remove(0)
    }

    #[test]
    fn defaults_are_left_out_at_any_depth_but_empty_values_are_not() {
        let flags = json!({ "fast": false });
        assert_eq!(
            shortest(
                json!({ "lines": [{ "count": 0, "is_gift": false }], "flags": flags, "currency": "EUR" })
            ),
            json!({ "lines": [{ "count": 0 }], "flags": flags })
        );

        let lines = json!([{ "count": 1, "is_gift": false }, { "count": 1, "is_gift": true }]);
        let other = json!({ "lines": lines, "flags": {}, "currency": "" });
        assert_eq!(shortest(other.clone()), other);
    }
}
