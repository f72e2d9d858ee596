//! The fields of a sample, at any depth.

use crate::call::api::state::tree::{is_empty, name_of};
use ringwork_core::internal::value::sampler::WrittenStruct;
use rmpv::Value;

/// One field.
pub(super) struct Place {
    /// Its path, the tag that its struct may have, and whether it is empty. One sample of each is enough to vary.
    pub(super) identity: String,
    /// The positions that lead to its struct, and its own one there.
    outer: Vec<usize>,
    position: usize,
}

pub(super) fn path_below(outer: &str, name: &Value) -> String {
    if outer.is_empty() { name_of(name) } else { format!("{outer}.{}", name_of(name)) }
}

pub(super) fn names(fields: &[(Value, Value)]) -> Vec<String> {
    fields.iter().map(|(name, _)| name_of(name)).collect()
}

/// Calls `visit` with the path, the positions and the fields of each struct or map.
type Visit<'a> = &'a mut dyn FnMut(&str, &[usize], &[(Value, Value)]);

pub(super) fn visit_structs(tree: &Value, path: &str, positions: &[usize], visit: Visit<'_>) {
    let at = |position| [positions, &[position]].concat();
    match tree {
        Value::Map(fields) => {
            visit(path, positions, fields);
            for (position, (name, value)) in fields.iter().enumerate() {
                visit_structs(value, &path_below(path, name), &at(position), visit);
            }
        }
        Value::Array(elements) => {
            for (position, element) in elements.iter().enumerate() {
                visit_structs(element, path, &at(position), visit);
            }
        }
        _ => {}
    }
}

pub(super) fn structs(tree: &Value) -> Vec<WrittenStruct> {
    let mut found = Vec::new();
    visit_structs(tree, "", &[], &mut |path, _, fields| {
        found.push(WrittenStruct {
            place: path.rsplit('.').next().unwrap_or_default().to_owned(),
            fields: names(fields),
        })
    });
    found
}

pub(super) fn places(tree: &Value) -> Vec<Place> {
    let mut found = Vec::new();
    visit_structs(tree, "", &[], &mut |path, outer, fields| {
        let tag = fields.first().and_then(|(_, first)| first.as_str()).unwrap_or_default();
        for (position, (name, value)) in fields.iter().enumerate() {
            let identity = format!("{} {tag} {}", path_below(path, name), is_empty(value));
            found.push(Place { identity, outer: outer.to_vec(), position });
        }
    });
    found
}

/// Values that its type may take too: an empty one, which a program can leave out, and those of a wider type.
pub(super) fn variations(value: &Value) -> Vec<Value> {
    match value {
        Value::Array(elements) => {
            let is_plain = |last: &&Value| !last.is_map() && !last.is_array();
            let lasts = elements.last().filter(is_plain).map(variations).unwrap_or_default();
            let with = |last| Value::Array([&elements[..elements.len() - 1], &[last]].concat());
            lasts.into_iter().map(with).chain([Value::Array(Vec::new())]).collect()
        }
        Value::Map(_) => vec![Value::Map(Vec::new())],
        Value::String(_) => vec!["".into(), Value::Map(vec![("a".into(), 1.into())])],
        Value::Integer(_) => vec![0.into(), (-1).into()],
        Value::Boolean(_) => vec![false.into()],
        _ => Vec::new(),
    }
}

impl Place {
    fn fields_in<'a>(&self, tree: &'a mut Value) -> Option<&'a mut Vec<(Value, Value)>> {
        let found = self.outer.iter().try_fold(tree, |tree, position| match tree {
            Value::Map(fields) => fields.get_mut(*position).map(|(_, value)| value),
            Value::Array(elements) => elements.get_mut(*position),
            _ => None,
        });
        if let Value::Map(fields) = found? { Some(fields) } else { None }
    }

    /// Copies of its sample, each with another of its [`variations`].
    pub(super) fn varied(&self, tree: &Value) -> Vec<Value> {
        let mut copy = tree.clone();
        let values = self.fields_in(&mut copy).map(|fields| variations(&fields[self.position].1));

        let with = |value| {
            self.fields_in(&mut copy)?[self.position].1 = value;
            Some(copy.clone())
        };
        values.into_iter().flatten().filter_map(with).collect()
    }

    /// A copy of its sample without it.
    pub(super) fn removed(&self, tree: &Value) -> Value {
        let mut copy = tree.clone();
        self.fields_in(&mut copy).map(|fields| fields.remove(self.position));
        copy
    }
}
