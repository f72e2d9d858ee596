//! The fields of a sample, at any depth.

use crate::call::api::state::tree::name_of;
use ringwork_core::internal::value::sampler::WrittenStruct;
use rmpv::Value;

/// One field.
pub(super) struct Place {
    /// The names that lead to it, such as `lines.price`. Lists are passed through.
    pub(super) path: String,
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
        for (position, (name, _)) in fields.iter().enumerate() {
            found.push(Place { path: path_below(path, name), outer: outer.to_vec(), position });
        }
    });
    found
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

    /// A copy of its sample in which it is empty, if its kind has an empty value.
    pub(super) fn emptied(&self, tree: &Value) -> Option<Value> {
        let mut copy = tree.clone();
        let (_, value) = self.fields_in(&mut copy)?.get_mut(self.position)?;
        *value = match value {
            Value::Array(_) => Value::Array(Vec::new()),
            Value::Map(_) => Value::Map(Vec::new()),
            Value::String(_) => "".into(),
            Value::Integer(_) => 0.into(),
            Value::Boolean(_) => false.into(),
            _ => return None,
        };
        Some(copy)
    }

    /// A copy of its sample without it.
    pub(super) fn removed(&self, tree: &Value) -> Value {
        let mut copy = tree.clone();
        self.fields_in(&mut copy).map(|fields| fields.remove(self.position));
        copy
    }
}
