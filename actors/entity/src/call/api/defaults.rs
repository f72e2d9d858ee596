//! Finds the arguments of a call that only have their default values.
//!
//! A typed caller sends all arguments that its program knows. After a deploy has added `tip: 0`, the repeat of a call
//! must still match its receipt, also after a rollback. So the digest of such a call leaves the defaults out.
//! It also sorts the sets, because a `HashSet` that is built again has another order.

use crate::call::api::entity::{Message, Value as Stored};
use crate::call::api::state::for_digest;
use crate::call::api::state::tree::{name_of, packed, parse};
use crate::call::wire::encoding::{JSON_PREFIX, NAMED_PREFIX, named};
use ringwork_core::internal::value;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

/// Each trial decodes all arguments on the caller's thread. So defaults and sets each get these bytes in all, and a
/// number of trials in this range.
const TRIED_BYTES_MAX: usize = 2 * 1024 * 1024;
const TRIALS: RangeInclusive<usize> = 4..=256;
/// The header of a client cannot have more.
const SENDERS_PATHS_MAX: usize = HEADER_BYTES_MAX / 4;
/// The fields within larger arguments are not tried.
const NESTED_BYTES_MAX: usize = 64 * 1024;
/// Proxies refuse long headers.
const HEADER_BYTES_MAX: usize = 2048;
/// Each further form of the arguments takes a request to the leader.
const SINGLE_FIELDS_MAX: usize = 8;

/// In the paths of a client, it stands for each key of a map.
const WILDCARD: &str = "*";

/// The names that lead to a field. Lists are passed through, so it stands for that field in all their elements.
pub(crate) type Path = Vec<String>;

type Fields = Vec<(rmpv::Value, rmpv::Value)>;

/// The arguments of a method, without their types.
pub(crate) struct Defaults {
    required: &'static [&'static str],
    /// Decodes them, and writes them as JSON, or else as MessagePack.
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

/// Calls `change` with each struct that has the field at the path, and with the place of that field.
fn edit(tree: &mut rmpv::Value, path: &[String], change: &dyn Fn(&mut Fields, usize)) {
    match (tree, path) {
        (rmpv::Value::Array(elements), _) => {
            elements.iter_mut().for_each(|element| edit(element, path, change))
        }
        (rmpv::Value::Map(fields), [name, rest @ ..]) => {
            match fields.iter().position(|it| name_of(&it.0) == *name) {
                Some(place) if rest.is_empty() => change(fields, place),
                Some(place) => edit(&mut fields[place].1, rest, change),
                None => {}
            }
        }
        _ => {}
    }
}

/// The lists at a path, or those that many levels of lists further in, as in a `Vec<HashSet<_>>`.
type ListPlace = (Path, usize);

/// Calls `change` with each list at the place.
fn edit_json(value: &mut Value, path: &[String], level: usize, change: fn(&mut Vec<Value>)) {
    match (value, path) {
        (Value::Array(elements), []) if level == 0 => change(elements),
        (Value::Array(elements), _) => {
            let level = if path.is_empty() { level - 1 } else { level };
            elements.iter_mut().for_each(|element| edit_json(element, path, level, change))
        }
        (value, [name, rest @ ..]) => {
            value.get_mut(name).into_iter().for_each(|it| edit_json(it, rest, level, change))
        }
        _ => {}
    }
}

fn lists_at<'a>(value: &'a Value, (path, level): &ListPlace) -> Vec<&'a Vec<Value>> {
    let lists = values_at(value, path).into_iter().filter_map(Value::as_array).collect();
    (0..*level)
        .fold(lists, |lists: Vec<_>, _| lists.into_iter().flatten().filter_map(Value::as_array).collect())
}

fn duplicate_first(tree: &mut rmpv::Value, level: usize) {
    match (tree, level) {
        (rmpv::Value::Array(elements), 0) => elements.extend(elements.first().cloned()),
        (rmpv::Value::Array(elements), _) => {
            elements.iter_mut().for_each(|it| duplicate_first(it, level - 1))
        }
        _ => {}
    }
}

/// Adds each path with the most fields of any object on the way to it.
fn add_paths(
    value: &Value,
    outer: &[String],
    width: usize,
    depth_max: usize,
    paths: &mut BTreeMap<Path, usize>,
) {
    match value {
        Value::Array(elements) => {
            elements.iter().for_each(|it| add_paths(it, outer, width, depth_max, paths))
        }
        Value::Object(fields) if outer.len() < depth_max => {
            for (name, value) in fields {
                let path = [outer, std::slice::from_ref(name)].concat();
                add_paths(value, &path, width.max(fields.len()), depth_max, paths);
                paths.insert(path, width.max(fields.len()));
            }
        }
        _ => {}
    }
}

/// The paths in groups with the same depth and last name, such as one field in all values of a map. The outer ones
/// come first. The keys of a large map must not use up the trials, so they are the first to be left out.
fn grouped_paths(value: &Value, depth_max: usize, trials_max: usize) -> Vec<Vec<Path>> {
    let mut paths = BTreeMap::new();
    add_paths(value, &[], 0, depth_max, &mut paths);

    let mut groups = BTreeMap::<_, (usize, Vec<Path>)>::new();
    for (path, width) in paths {
        let group = groups.entry((path.len(), path.last().cloned())).or_insert((width, Vec::new()));
        group.1.push(path);
    }

    let mut groups = Vec::from_iter(groups.into_values());
    groups.sort_by_key(|(width, paths)| width / paths.len());
    groups.truncate(trials_max);
    groups.sort_by_key(|(_, paths)| paths[0].len());
    groups.into_iter().map(|(_, paths)| paths).collect()
}

fn has_long_list(value: &Value) -> bool {
    value.as_array().is_some_and(|elements| elements.len() > 1 || elements.iter().any(has_long_list))
}

fn has_fields(value: &Value) -> bool {
    value.is_object() || value.as_array().is_some_and(|elements| elements.iter().any(has_fields))
}

fn reread<M: Stored>(encoded: &[u8]) -> Option<Vec<u8>> {
    let message = value::read::<M>(encoded).ok()?;
    let mut json = JSON_PREFIX.to_vec();
    serde_json::to_writer(&mut json, &message).map(|()| json).or_else(|_| named(&message)).ok()
}

/// Arguments as this program writes them.
struct Whole {
    value: Value,
    /// Only for what JSON cannot hold, such as a map with tuples as its keys.
    tree: Option<rmpv::Value>,
}

impl Whole {
    fn without(&self, paths: &[Path]) -> Vec<u8> {
        let Some(mut tree) = self.tree.clone() else { return as_json(&without(&self.value, paths)) };
        paths.iter().for_each(|path| edit(&mut tree, path, &|fields, place| _ = fields.remove(place)));
        [NAMED_PREFIX, &packed(&tree)].concat()
    }

    /// With the first element of each list at the place once more.
    fn with_duplicates(&self, (path, level): &ListPlace) -> Vec<u8> {
        let Some(mut tree) = self.tree.clone() else {
            let mut value = self.value.clone();
            edit_json(&mut value, path, *level, |elements| elements.extend(elements.first().cloned()));
            return as_json(&value);
        };

        edit(&mut tree, path, &|fields, place| duplicate_first(&mut fields[place].1, *level));
        [NAMED_PREFIX, &packed(&tree)].concat()
    }
}

fn as_json(value: &Value) -> Vec<u8> {
    [JSON_PREFIX, value.to_string().as_bytes()].concat()
}

fn trials_max_for(encoded: &[u8]) -> usize {
    (TRIED_BYTES_MAX / encoded.len().max(1)).clamp(*TRIALS.start(), *TRIALS.end())
}

fn depth_max_for(encoded: &[u8]) -> usize {
    if encoded.len() > NESTED_BYTES_MAX { 1 } else { usize::MAX }
}

impl Defaults {
    pub(crate) const fn of<M: Message>() -> Self {
        Self { required: M::REQUIRED_NAMES, reread: reread::<M> }
    }

    /// If not, the arguments have only one form. That saves most calls the trials. A digest leaves nulls out anyway.
    pub(crate) fn may_be_among(&self, arguments: &Value) -> bool {
        let may_have_one = |(name, value): (&String, &Value)| {
            has_fields(value)
                || has_long_list(value)
                || !value.is_null() && !self.required.contains(&name.as_str())
        };
        arguments.as_object().is_some_and(|fields| fields.iter().any(may_have_one))
    }

    fn read(&self, encoded: &[u8]) -> Option<Whole> {
        let written = (self.reread)(encoded)?;
        Some(match written.strip_prefix(JSON_PREFIX) {
            Some(json) => Whole { value: serde_json::from_slice(json).ok()?, tree: None },
            None => Whole { value: for_digest(&written), tree: parse(&written) },
        })
    }

    /// The fields that have the same value if they are left out.
    fn find(&self, encoded: &[u8], depth_max: usize) -> Vec<Path> {
        let Some(whole) = self.read(encoded) else { return Vec::new() };
        let try_without = |paths: &[Path]| {
            let read = self.read(&whole.without(paths))?;
            let is_same = |path: &&Path| values_at(&read.value, path) == values_at(&whole.value, path);
            Some(Vec::from_iter(paths.iter().filter(is_same).cloned()))
        };

        let mut found = Vec::<Path>::new();
        let groups = grouped_paths(&whole.value, depth_max, trials_max_for(encoded));
        let mut spare_trials = trials_max_for(encoded) - groups.len();
        for mut paths in groups {
            paths.retain(|path| {
                let is_required = path.len() == 1 && self.required.contains(&path[0].as_str());
                !is_required && !found.iter().any(|outer| path.starts_with(outer))
            });
            if paths.is_empty() {
                continue;
            }

            // Different structs can have a field of the same name, of which only some have a default.
            match try_without(&paths) {
                Some(defaults) => found.extend(defaults),
                None if (2..=spare_trials).contains(&paths.len()) => {
                    spare_trials -= paths.len();
                    found.extend(paths.chunks(1).filter_map(try_without).flatten())
                }
                None => {}
            }
        }
        found
    }

    /// The lists that drop a duplicate, the inner ones first.
    fn find_sets(&self, encoded: &[u8]) -> Vec<ListPlace> {
        let Some(whole) = self.read(encoded) else { return Vec::new() };
        let count_at =
            |value: &Value, place: &_| lists_at(value, place).into_iter().map(Vec::len).sum::<usize>();
        let is_set = |place: &ListPlace| {
            let read = self.read(&whole.with_duplicates(place));
            read.is_some_and(|read| count_at(&read.value, place) == count_at(&whole.value, place))
        };

        let mut places = Vec::new();
        for path in grouped_paths(&whole.value, depth_max_for(encoded), *TRIALS.end()).into_iter().flatten() {
            let levels = (0..).map(|level| (path.clone(), level));
            places.extend(levels.take_while(|place| count_at(&whole.value, place) > 0));
        }
        places.retain(|place| lists_at(&whole.value, place).iter().any(|list| list.len() > 1));

        places.truncate(trials_max_for(encoded));
        places.into_iter().rev().filter(is_set).collect()
    }

    fn find_nested(&self, encoded: &[u8]) -> Vec<Path> {
        self.find(encoded, depth_max_for(encoded))
    }

    /// The forms in which other programs may have had the same arguments. The first one has sorted sets, and lacks all
    /// defaults, also those that only a newer sender knows.
    pub(crate) fn forms(&self, encoded: &[u8], arguments: &Value, of_sender: &[Path]) -> Vec<Value> {
        let defaults = self.find_nested(encoded);
        let of_sender = of_sender.iter().take(SENDERS_PATHS_MAX).flat_map(|path| expanded(arguments, path));
        let of_sender = BTreeSet::from_iter(of_sender);
        let all = defaults.iter().chain(&of_sender);
        let shortest = without(arguments, all);

        let mut sorted = shortest.clone();
        sorted.sort_all_objects();
        for (path, level) in self.find_sets(encoded) {
            edit_json(&mut sorted, &path, level, |elements| elements.sort_by_cached_key(Value::to_string));
        }
        let mut forms = vec![sorted, shortest, arguments.clone()];

        // ringwork 0.3.0 and earlier, and callers of the route, keep the defaults that they know.
        forms.extend(defaults.iter().take(SINGLE_FIELDS_MAX).map(|path| without(arguments, [path])));
        forms
    }
}

/// The paths in a value for which one with wildcards stands.
fn expanded(value: &Value, path: &[String]) -> BTreeSet<Path> {
    match (value, path) {
        (_, []) => [Vec::new()].into(),
        (Value::Array(elements), _) => elements.iter().flat_map(|element| expanded(element, path)).collect(),
        (Value::Object(fields), [name, rest @ ..]) => {
            let chosen: Vec<_> = if name == WILDCARD {
                fields.iter().collect()
            } else {
                fields.get_key_value(name).into_iter().collect()
            };
            let below = |(name, value): (&String, _)| {
                Vec::from_iter(
                    expanded(value, rest).into_iter().map(|rest| [vec![name.clone()], rest].concat()),
                )
            };
            chosen.into_iter().flat_map(below).collect()
        }
        _ => BTreeSet::new(),
    }
}

/// Joins the paths of a field that has its default in all values of a map.
fn with_wildcards(paths: &[Path], value: &Value) -> Vec<Path> {
    let all = BTreeSet::from_iter(paths.iter().cloned());
    let mut is_whole = BTreeMap::new();
    let mut joined = |path: &Path| {
        let patterns = (1..path.len().saturating_sub(1))
            .map(|place| [&path[..place], &[WILDCARD.to_owned()], &path[place + 1..]].concat());
        let mut patterns = patterns.filter(|pattern| {
            *is_whole.entry(pattern.clone()).or_insert_with(|| {
                let meant = expanded(value, pattern);
                meant.len() > 1 && meant.is_subset(&all)
            })
        });
        patterns.next().or_else(|| Some(path.clone()).filter(|path| path.iter().all(|name| name != WILDCARD)))
    };
    Vec::from_iter(BTreeSet::from_iter(paths.iter().filter_map(&mut joined)))
}

/// The value of the header by which a client names the fields in this JSON that have their defaults.
pub fn header_of_defaults<M: Message>(json: &str) -> String {
    let paths = Defaults::of::<M>().find_nested(&[JSON_PREFIX, json.as_bytes()].concat());
    let mut paths = with_wildcards(&paths, &serde_json::from_str(json).unwrap_or_default());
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
mod tests;
