//! Partial updates. The node that takes the request checks each edit against the schema. A replica has no schema, so
//! it gets the few rules that the edited document has to keep.

use super::{
    DocumentError, Fields, check_values, drop_empty, of_field, text_within_limits, values_of, wrong,
};
use crate::schema::{Kind, Schema};
use crate::value::{self, shown, text_of};
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;
use std::collections::BTreeSet;

/// Why an update of nested documents is refused.
pub const NOT_NESTED: &str =
    "a partial update cannot change nested documents; send the outermost document again";

/// One change of a field, such as `"tags": {"add": ["a", "b"]}`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Edit {
    field: String,
    how: String,
    operand: Json,
    values_are: Values,
}

/// How the values of a field are compared and added: `1` and `1.0` are the same number.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
enum Values {
    Texts,
    Numbers,
    /// Of 32 bits.
    Floats,
    Dates,
}

impl Edit {
    /// `how` is `set`, `add`, `add-distinct`, `remove` or `inc`.
    pub fn new(field: String, how: String, operand: Json) -> Self {
        Self { field, how, operand, values_are: Values::Texts }
    }

    /// The field, and the values that the edit names.
    pub fn values(&self) -> (&str, &Json) {
        (&self.field, &self.operand)
    }

    /// A value that is no object replaces the field.
    pub(super) fn all_of(changes: &Fields) -> Vec<Self> {
        let of_field = |(field, change): (&String, &Json)| {
            let edit = |how: &str, operand: &Json| Self::new(field.clone(), how.to_owned(), operand.clone());
            match change {
                Json::Object(edits) => edits.iter().map(|(how, operand)| edit(how, operand)).collect(),
                value => vec![edit("set", value)],
            }
        };
        changes.iter().flat_map(of_field).collect()
    }

    pub(super) fn apply(self, fields: &mut Fields) -> Result<(), DocumentError> {
        let same = |value: &Json| {
            let text = text_of(value).unwrap_or_default();
            let double = || value::double(&text);
            let plain = match self.values_are {
                Values::Texts => return text.into_owned(),
                Values::Numbers => value::long(&text)
                    .map(|long| long.to_string())
                    .or_else(|_| double().map(|double| double.to_string())),
                Values::Floats => double().map(|double| (double as f32).to_string()),
                Values::Dates => value::date(&text, 0).map(|ms| ms.to_string()),
            };
            plain.unwrap_or_else(|_| text.into_owned())
        };
        let given = || values_of(&self.operand).iter().filter(|value| !value.is_null());
        let before = fields.remove(&self.field);
        let mut values: Vec<Json> = before.iter().flat_map(values_of).cloned().collect();

        match self.how.as_str() {
            "set" if self.operand.is_null() => return Ok(()),
            "set" => return Ok(_ = fields.insert(self.field, self.operand)),
            "add" => values.extend(given().cloned()),
            "add-distinct" => {
                let mut known: BTreeSet<String> = values.iter().map(same).collect();
                values.extend(given().filter(|value| known.insert(same(value))).cloned());
            }
            "remove" => {
                let gone: BTreeSet<String> = given().map(same).collect();
                values.retain(|value| !gone.contains(&same(value)));
            }
            "inc" => {
                let why = || {
                    DocumentError(format!(
                        "field {:?}: \"inc\" adds to a number, within 64 bits",
                        shown(&self.field)
                    ))
                };
                let sum = sum(&values, values_of(&self.operand)).ok_or_else(why)?;
                let sum = match sum.as_f64().filter(|_| self.values_are == Values::Floats) {
                    // The shortest text of the float is what users search for.
                    Some(sum) => value::double(&(sum as f32).to_string()).map_err(|_| why())?.into(),
                    None => sum,
                };
                return Ok(_ = fields.insert(self.field, sum));
            }
            _ => return Err(self.unknown()),
        }
        fields.insert(self.field, Json::Array(values));
        Ok(())
    }

    fn unknown(&self) -> DocumentError {
        DocumentError(format!(
            "field {:?}: {:?} is not known; a partial update has set, add, add-distinct, remove or inc",
            shown(&self.field),
            shown(&self.how)
        ))
    }
}

fn sum(before: &[Json], operand: &[Json]) -> Option<Json> {
    let (before, operand) = match (before, operand) {
        ([], [operand]) => ("0".into(), text_of(operand)?),
        ([before], [operand]) => (text_of(before)?, text_of(operand)?),
        _ => return None,
    };
    match (value::long(&before), value::long(&operand)) {
        (Ok(before), Ok(operand)) => Some(before.checked_add(operand)?.into()),
        _ => Some(value::double(&before).ok()? + value::double(&operand).ok()?)
            .filter(|sum| sum.is_finite())
            .map(Json::from),
    }
}

/// The edits of one document, with the rules of its schema.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Edits {
    id: String,
    edits: Vec<Edit>,
    /// The edited fields that can have only one value.
    single: BTreeSet<String>,
    required: Vec<String>,
    defaults: Fields,
}

impl Edits {
    /// Checks edits as far as that is possible without the document. `fields` replace those of the document, and
    /// include its id.
    pub fn checked(
        schema: &Schema,
        fields: Fields,
        edits: Vec<Edit>,
        now_ms: u64,
    ) -> Result<Self, DocumentError> {
        let id = super::id_of(schema, &fields)?;
        let plain = fields.into_iter().filter(|(name, _)| *name != schema.unique_key);
        let plain = plain.map(|(name, value)| Edit::new(name, "set".to_owned(), value));
        let (edits, single, required, defaults) =
            (plain.chain(edits).collect(), BTreeSet::new(), Vec::new(), Fields::new());
        let mut all = Self { id, edits, single, required, defaults };

        for edit in &mut all.edits {
            let of = |why: &str| of_field(&all.id, &edit.field, why);
            if values_of(&edit.operand).iter().any(Json::is_object) {
                return Err(of(NOT_NESTED));
            }

            let definition =
                schema.definition(&edit.field).ok_or_else(|| of("the schema has no such field"))?;
            edit.values_are = match definition.kind {
                Kind::Double if schema.field(&edit.field).is_some_and(|field| field.is_narrow) => {
                    Values::Floats
                }
                Kind::Long | Kind::Double => Values::Numbers,
                Kind::Date => Values::Dates,
                _ => Values::Texts,
            };
            let is_number = matches!(edit.values_are, Values::Numbers | Values::Floats);
            match edit.how.as_str() {
                _ if edit.field == schema.unique_key => return Err(of("the id cannot be changed")),
                "inc" if !is_number => return Err(of("\"inc\" adds to a number")),
                "set" | "add" | "add-distinct" | "remove" | "inc" => {}
                _ => return Err(edit.unknown()),
            }

            let values = match &mut edit.operand {
                Json::Array(values) => values.as_mut_slice(),
                one => std::slice::from_mut(one),
            };
            for value in values.iter_mut().filter(|value| !value.is_null()) {
                let checked = match value.is_array() {
                    true => Err("a list within a list".to_owned()),
                    false => check_values(schema, &edit.field, value, now_ms),
                };
                checked.map_err(|why| of_field(&all.id, &edit.field, &why))?;
            }
            all.single.extend((!definition.has_many).then(|| edit.field.clone()));
        }

        all.defaults.insert(schema.unique_key.clone(), Json::String(all.id.clone()));
        for (name, definition) in schema.fields() {
            all.required.extend(definition.is_required.then(|| name.to_owned()));
            if let Some(mut default) = definition.default.clone().map(Json::String) {
                check_values(schema, name, &mut default, now_ms)
                    .map_err(|why| of_field(&all.id, name, &why))?;
                all.defaults.entry(name).or_insert(default);
            }
        }

        // What is too large for any document is not sent to the replicas.
        let added = all.edits.iter().filter(|edit| edit.how != "remove").enumerate();
        text_within_limits(
            &all.id,
            added.map(|(at, edit)| (at.to_string(), edit.operand.clone())).collect(),
        )?;
        Ok(all)
    }

    /// The id of the document.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The memory that the edits take.
    pub fn bytes_about(&self) -> usize {
        let of_value = |value: &Json| size_of::<Json>() + value.as_str().map_or(0, str::len);
        let of_edit = |edit: &Edit| {
            2 * size_of::<Edit>() + values_of(&edit.operand).iter().map(of_value).sum::<usize>()
        };
        // The smallest node of a tree has room for several entries.
        let rules = 1024 + 64 * (self.required.len() + self.defaults.len());
        rules + self.edits.iter().map(of_edit).sum::<usize>()
    }

    /// Returns the text of the edited document.
    pub fn apply(self, mut fields: Fields) -> Result<String, DocumentError> {
        self.edits.into_iter().try_for_each(|edit| edit.apply(&mut fields))?;
        drop_empty(&mut fields);
        self.defaults.into_iter().for_each(|(name, default)| _ = fields.entry(name).or_insert(default));

        let count = |name: &String| fields.get(name).map_or(0, |json| values_of(json).len());
        if let Some(name) = self.single.iter().find(|name| count(name) > 1) {
            return Err(of_field(&self.id, name, "it would have several values, and the schema allows one"));
        }
        if let Some(name) = self.required.iter().find(|name| count(name) == 0) {
            return wrong(format!("document {:?} has no field {name:?}, which is required", shown(&self.id)));
        }
        text_within_limits(&self.id, fields)
    }

    /// The edits as [`super::update`] takes them, for replicas of earlier releases. `None` if their order matters.
    pub fn as_changes(&self) -> Option<Fields> {
        let mut changes = Fields::new();
        for edit in &self.edits {
            let change = Fields::from_iter([(edit.how.clone(), edit.operand.clone())]);
            changes.insert(edit.field.clone(), Json::Object(change)).is_none().then_some(())?;
        }
        Some(changes)
    }
}
