//! Finds what differs between a sample and what another program makes of it.

use super::Sample;
use super::fields::path_below;
use super::outline::Outline;
use crate::call::api::state::tree::parse;
use crate::call::api::{inspect, state};
use rmpv::Value;
use std::collections::BTreeMap;

/// What has happened to a field. An old leader keeps unknown fields by their places, so it matters whether the struct
/// around one `can_move`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Change {
    Added {
        can_move: bool,
    },
    Removed {
        can_move: bool,
    },
    /// It has another type or value.
    Altered,
    /// It has become a float with more bits.
    Widened,
    /// It has become a `Map` or a `Log`, or has ceased to be one.
    Moved,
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
    pub(crate) fn changes_to(&self, rewritten: &Self, running: &Outline) -> Vec<(Change, String)> {
        let mut comparison = Comparison { collections: self.collections(), running, changes: Vec::new() };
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
    running: &'a Outline,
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
            // A log that does not begin at 0 has its elements in a field.
            (Value::Map(before), Value::Map(after)) if levels == Some(1) && around.list_count == 0 => {
                if let Some((before, after)) = before.last().zip(after.last()) {
                    self.compare(&before.1, &after.1, path, around);
                }
            }
            (Value::Map(before), Value::Map(after)) => {
                let can_move = [before, after].into_iter().any(|fields| self.running.can_move(path, fields));
                around.can_move |= can_move && !around.is_in_collection;
                self.compare_fields(before, after, path, Surroundings { list_count: 0, ..around });
            }
            (Value::F32(_), Value::F64(_)) => self.changes.push((Change::Widened, path.to_owned())),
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
        let Surroundings { can_move, .. } = around;
        for (name, value) in before {
            let path = path_below(path, name);
            match field(after, name) {
                Some(rewritten) => self.compare(value, rewritten, &path, around),
                None => self.changes.push((Change::Removed { can_move }, path)),
            }
        }

        let added = after.iter().filter(|(name, _)| field(before, name).is_none());
        self.changes.extend(added.map(|(name, _)| (Change::Added { can_move }, path_below(path, name))));
    }
}
