//! Finds what differs between a sample and what another program makes of it.

use super::Sample;
use super::fields::{names, path_below, visit_structs};
use crate::call::api::state::tree::parse;
use crate::call::api::{inspect, state};
use rmpv::Value;
use std::collections::{BTreeMap, BTreeSet};

/// What has happened to a field.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Change {
    /// It is gone.
    Removed,
    /// It is gone, and its struct has a new field.
    Renamed,
    /// It has another type or value.
    Altered,
    /// It has become a `Map` or a `Log`, or has ceased to be one.
    Moved,
    /// It is new, in a struct that has no fixed place. An old leader keeps unknown fields by their places.
    AddedWithoutPlace,
}

/// Which structs of a state the running program may move, or replace as a whole.
#[derive(Default)]
pub(crate) struct Movable {
    /// The paths of the fields that are an `Option`.
    options: BTreeSet<String>,
    /// The places of each struct, by the names of its fields. `None` stands for the arguments of a write.
    places: BTreeMap<Vec<String>, BTreeSet<Option<String>>>,
}

impl Movable {
    pub(crate) fn add(&mut self, sample: &Sample, is_state: bool) {
        let Some(tree) = parse(&sample.encoded) else { return };
        visit_structs(&tree, "", &[], &mut |path, _, fields| {
            let absent = fields.iter().filter(|(_, value)| is_state && value.is_nil());
            self.options.extend(absent.map(|(name, _)| path_below(path, name)));
            if !path.is_empty() {
                self.places.entry(names(fields)).or_default().insert(is_state.then(|| path.to_owned()));
            }
        });
    }

    fn has(&self, path: &str, fields: &[(Value, Value)]) -> bool {
        let has_other_places = || self.places.get(&names(fields)).is_some_and(|places| places.len() > 1);
        !path.is_empty() && (self.options.contains(path) || has_other_places())
    }
}

impl Sample {
    /// The paths of the fields that are a `Map` or a `Log`, with the levels of lists around their elements.
    fn collections(&self) -> BTreeMap<String, u8> {
        let handles = self.stored.iter().flat_map(|stored| inspect::collections(&state::shown(stored), ""));
        handles.map(|(path, handle)| (path, handle.exported_levels())).collect()
    }

    fn has_field(&self, path: &str) -> bool {
        state::shown(&self.encoded).pointer(&format!("/{}", path.replace('.', "/"))).is_some()
    }

    /// Each has the path of its field.
    pub(crate) fn changes_to(&self, rewritten: &Self, movable: &Movable) -> Vec<(Change, String)> {
        let mut comparison = Comparison { collections: self.collections(), movable, changes: Vec::new() };
        if let Some((before, after)) = parse(&self.encoded).zip(parse(&rewritten.encoded)) {
            comparison.compare(&before, &after, "", Surroundings::default());
        }

        // A collection that is only added or removed has not moved.
        let Comparison { collections, mut changes, .. } = comparison;
        let others = rewritten.collections();
        for path in collections.keys().chain(others.keys()) {
            let is_in_both = collections.contains_key(path) && others.contains_key(path);
            if !is_in_both && self.has_field(path) && rewritten.has_field(path) {
                changes.push((Change::Moved, path.clone()));
            }
        }
        changes
    }
}

struct Comparison<'a> {
    collections: BTreeMap<String, u8>,
    movable: &'a Movable,
    changes: Vec<(Change, String)>,
}

#[derive(Clone, Copy, Default)]
struct Surroundings {
    can_move: bool,
    /// An element has a key or a number, and a replaced one keeps no unknown fields. So it cannot be confused.
    is_in_collection: bool,
    /// The lists since the last field.
    list_count: u8,
}

fn field<'a>(fields: &'a [(Value, Value)], name: &Value) -> Option<&'a Value> {
    fields.iter().find(|(other, _)| other == name).map(|(_, value)| value)
}

impl Comparison<'_> {
    fn compare(&mut self, before: &Value, after: &Value, path: &str, mut around: Surroundings) {
        let levels = self.collections.get(path).copied();
        around.is_in_collection |= levels.is_some();

        match (before, after) {
            (Value::Map(before), Value::Map(after)) => {
                around.can_move |= !around.is_in_collection && self.movable.has(path, before);
                self.compare_fields(before, after, path, Surroundings { list_count: 0, ..around });
            }
            (Value::Array(before), Value::Array(after)) if before.len() == after.len() => {
                around.can_move |= levels.is_none_or(|levels| around.list_count >= levels);
                around.list_count = around.list_count.saturating_add(1);
                before
                    .iter()
                    .zip(after)
                    .for_each(|(before, after)| self.compare(before, after, path, around));
            }
            // Bytes, and numbers of 128 bits, have two forms.
            (Value::Binary(_), Value::Array(_) | Value::Integer(_))
            | (Value::Array(_) | Value::Integer(_), Value::Binary(_)) => {}
            _ if before == after => {}
            _ => self.changes.push((Change::Altered, path.to_owned())),
        }
    }

    fn compare_fields(
        &mut self,
        before: &[(Value, Value)],
        after: &[(Value, Value)],
        path: &str,
        around: Surroundings,
    ) {
        let added = after.iter().find(|(name, _)| field(before, name).is_none());
        for (name, value) in before {
            let path = path_below(path, name);
            match field(after, name) {
                Some(rewritten) => self.compare(value, rewritten, &path, around),
                None if added.is_some() => self.changes.push((Change::Renamed, path)),
                None => self.changes.push((Change::Removed, path)),
            }
        }

        if let Some((name, _)) = added.filter(|_| around.can_move) {
            self.changes.push((Change::AddedWithoutPlace, path_below(path, name)));
        }
    }
}
