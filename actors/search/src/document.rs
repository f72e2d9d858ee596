//! A document as clients send it: a JSON object whose values are texts, numbers, truth values, or lists of these. This
//! module checks it against a schema, and says which values each field gets. `edits` applies partial updates, and
//! `block` stores nested documents.

pub mod block;
pub mod edits;

use crate::limits::{
    DOCUMENT_BYTES_MAX, FIELD_NAME_BYTES_MAX, GRAM_TEXT_BYTES_MAX, ID_BYTES_MAX, VALUES_MAX, WORD_BYTES_MAX,
};
use crate::schema::{Definition, Field, Kind, Schema};
use crate::value::{self, Value, shown, text_of};
use serde_json::{Map, Value as Json};
use std::borrow::Cow;

/// The fields of a document, as JSON.
pub type Fields = Map<String, Json>;

/// A document that cannot be accepted. The text says why, and what would be right.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct DocumentError(pub String);

fn wrong<T>(why: impl Into<String>) -> Result<T, DocumentError> {
    Err(DocumentError(why.into()))
}

/// The id of a document.
pub fn id_of(schema: &Schema, fields: &Fields) -> Result<String, DocumentError> {
    let key = &schema.unique_key;
    let value = match fields.get(key) {
        Some(Json::Array(values)) if values.len() == 1 => values.first(),
        value => value,
    };
    match value.and_then(text_of) {
        Some(id) if id.is_empty() => wrong(format!("the {key} of a document is empty")),
        Some(id) if id.len() > ID_BYTES_MAX => wrong(format!(
            "the {key} of a document has {} bytes, at most {ID_BYTES_MAX} are allowed",
            id.len()
        )),
        Some(id) => Ok(id.into_owned()),
        None if value.is_some_and(Json::is_array) => wrong(format!("a document has more than one {key}")),
        None => {
            let names = Vec::from_iter(fields.keys().take(5).map(|name| shown(name)));
            wrong(format!(
                "a document without the field {key:?}, which identifies it; its first fields are {names:?}"
            ))
        }
    }
}

/// Whether it only says what changes: a value is `{"set": …}`, `{"add": …}`, `{"remove": …}` or `{"inc": …}`.
pub fn is_partial(fields: &Fields) -> bool {
    fields.values().any(Json::is_object)
}

/// The values of a field.
pub fn values_of(json: &Json) -> &[Json] {
    json.as_array().map_or(std::slice::from_ref(json), Vec::as_slice)
}

/// The field in which answers have the [version](version_of) of a document, and updates their condition.
pub const VERSION: &str = "_version_";

/// The version of a stored document, for `_version_`. It follows from the content, so all replicas agree on it.
pub fn version_of(text: &str) -> i64 {
    // JavaScript reads up to 53 bits exactly. Versions 0 and 1 have a meaning of their own.
    (siphasher::sip::SipHasher13::new().hash(text.as_bytes()) >> 12 | 1 << 52).cast_signed()
}

/// Checks a whole document, and adds defaults. Returns its id and its text as it is stored.
pub fn prepare(schema: &Schema, mut fields: Fields, now_ms: u64) -> Result<(String, String), DocumentError> {
    let id = complete(schema, &mut fields, now_ms)?;
    let text = text_within_limits(&id, fields)?;
    Ok((id, text))
}

/// Checks the values of a document, and adds defaults. Returns its id.
fn complete(schema: &Schema, fields: &mut Fields, now_ms: u64) -> Result<String, DocumentError> {
    drop_empty(fields);
    let id = id_of(schema, fields)?;
    fields.insert(schema.unique_key.clone(), Json::String(id.clone()));

    for (name, definition) in schema.fields() {
        if let Some(default) = definition.default.as_ref().filter(|_| !fields.contains_key(name)) {
            fields.insert(name.to_owned(), Json::String(default.clone()));
        }
        if definition.is_required && !fields.contains_key(name) {
            return wrong(format!("document {:?} has no field {name:?}, which is required", shown(&id)));
        }
    }
    for (name, json) in fields.iter_mut() {
        check_values(schema, name, json, now_ms).map_err(|why| of_field(&id, name, &why))?;
    }
    Ok(id)
}

fn drop_empty(fields: &mut Fields) {
    fields.retain(|_, value| {
        value.as_array_mut().into_iter().for_each(|values| values.retain(|value| !value.is_null()));
        !value.is_null() && !values_of(value).is_empty()
    });
}

fn of_field(id: &str, name: &str, why: &str) -> DocumentError {
    DocumentError(format!("document {:?}, field {:?}: {why}", shown(id), shown(name)))
}

/// Checks the values of a field, also for the fields that get a copy. Dates that depend on the present time are
/// replaced by their result.
fn check_values(schema: &Schema, name: &str, json: &mut Json, now_ms: u64) -> Result<(), String> {
    if !(1..=FIELD_NAME_BYTES_MAX).contains(&name.len()) {
        return Err(format!("the name of a field has 1 to {FIELD_NAME_BYTES_MAX} bytes"));
    }
    let field = schema.field(name).ok_or("the schema has no such field")?;
    let values = match json {
        Json::Array(values) => values.as_mut_slice(),
        one => std::slice::from_mut(one),
    };
    if values.len() > 1 && !field.definition.has_many {
        return Err(format!("{} values, and the schema allows one", values.len()));
    }

    for json in values {
        let text = text_of(json).ok_or("a value that is no text, number or truth value")?;
        if field.definition.kind == Kind::Date && text.contains("NOW") {
            *json = Json::String(value::date_text(value::date(&text, now_ms)?));
        }
        let text = text_of(json).unwrap_or_default();
        checked(field, Cow::Borrowed(&text))?;
        for (to, text) in copies(schema, name, &text) {
            let copied = schema.field(&to).map(|field| checked(field, text.into())).transpose();
            copied.map_err(|why| format!("it is copied to {to}: {why}"))?;
        }
    }
    Ok(())
}

/// The fields that get a copy of a value, each with the part that it gets.
pub fn copies<'a>(
    schema: &'a Schema,
    name: &'a str,
    text: &'a str,
) -> impl Iterator<Item = (String, &'a str)> {
    schema.copies_of(name).map(|(to, characters_max)| {
        let end = characters_max.and_then(|max| text.char_indices().nth(max)).map(|(end, _)| end);
        (to, &text[..end.unwrap_or(text.len())])
    })
}

/// A document with the copies that the schema stores.
pub fn with_copies(schema: &Schema, mut fields: Fields) -> Fields {
    let is_kept =
        |to: &str| schema.field(to).is_some_and(|to| to.definition.is_stored || to.is_shown_by_name);
    let mut copied = Vec::new();
    for (name, json) in fields.iter().filter(|(name, _)| schema.copies_of(name).any(|(to, _)| is_kept(&to))) {
        for text in values_of(json).iter().filter_map(text_of) {
            let kept = copies(schema, name, &text).filter(|(to, _)| is_kept(to));
            copied.extend(kept.map(|(to, text)| (to, Json::from(text))));
        }
    }
    copied.into_iter().for_each(|(to, value)| append(&mut fields, to, value));
    fields
}

/// Adds a value to a field. A second value turns the field into a list.
pub fn append(fields: &mut Fields, name: String, value: Json) {
    match fields.get_mut(&name) {
        None => _ = fields.insert(name, value),
        Some(Json::Array(values)) => values.push(value),
        Some(one) => *one = Json::Array(vec![one.take(), value]),
    }
}

fn text_within_limits(id: &str, fields: Fields) -> Result<String, DocumentError> {
    let count: usize = fields.values().map(|json| values_of(json).len()).sum();
    if count > VALUES_MAX {
        return wrong(format!(
            "document {:?} has {count} values, at most {VALUES_MAX} are allowed",
            shown(id)
        ));
    }
    within_limit(id, Json::Object(fields).to_string())
}

fn within_limit(id: &str, text: String) -> Result<String, DocumentError> {
    match text.len() {
        0..=DOCUMENT_BYTES_MAX => Ok(text),
        bytes => wrong(format!(
            "document {:?} has {bytes} bytes, at most {DOCUMENT_BYTES_MAX} are allowed",
            shown(id)
        )),
    }
}

/// A value of a stored document; `None` for a type that cannot be searched.
fn checked<'a>(field: &Field, text: Cow<'a, str>) -> Result<Option<Value<'a>>, String> {
    let bytes_max = match (&field.definition.kind, &field.analyzers) {
        (Kind::Unsupported(_), _) => return Ok(None),
        _ if !field.definition.is_indexed => usize::MAX,
        (Kind::Word, _) => WORD_BYTES_MAX,
        (_, Some(analyzers)) if analyzers.index.makes_grams() => GRAM_TEXT_BYTES_MAX,
        _ => usize::MAX,
    };
    if text.len() > bytes_max {
        return Err(format!("a value of {} bytes, at most {bytes_max} are allowed for its type", text.len()));
    }
    // The date of a stored document does not depend on the present time.
    typed(&field.definition.kind, text, 0).map(Some)
}

fn typed<'a>(kind: &Kind, text: Cow<'a, str>, now_ms: u64) -> Result<Value<'a>, String> {
    match kind {
        Kind::Text(_) | Kind::Word => Ok(Value::Text(text)),
        Kind::Long => value::long(&text).map(Value::Long),
        Kind::Double => value::double(&text).map(Value::Double),
        Kind::Date => value::date(&text, now_ms).map(Value::Long),
        Kind::Boolean => value::boolean(&text).map(Value::Long),
        Kind::Unsupported(why) => Err(why.clone()),
    }
}

/// Calls `visit` with every value that is searched, also those that are copied from other fields. A value that does not
/// fit the schema, because the schema was changed after the document was stored, is left out; returns how many were.
pub fn searched(
    schema: &Schema,
    fields: &Fields,
    visit: &mut dyn FnMut(&str, &Definition, Value<'_>),
) -> usize {
    searched_fields(schema, fields, &mut |name, field, value| visit(name, &field.definition, value))
}

/// As [`searched`], with all that the schema says about each field.
pub fn searched_fields(
    schema: &Schema,
    fields: &Fields,
    visit: &mut dyn FnMut(&str, &Field, Value<'_>),
) -> usize {
    let mut left_out = 0;
    let mut give = |name: &str, text: &str| match schema.field(name) {
        Some(field) if !field.definition.is_indexed => {}
        Some(field) => match checked(field, text.into()) {
            Ok(value) => value.into_iter().for_each(|value| visit(name, field, value)),
            Err(_) => left_out += 1,
        },
        None => left_out += 1,
    };

    for (name, json) in fields {
        for text in values_of(json).iter().filter_map(text_of) {
            copies(schema, name, &text).for_each(|(to, text)| give(&to, text));
            give(name, &text);
        }
    }
    left_out
}

/// Applies a partial update to a stored document.
pub fn update(fields: &mut Fields, changes: &Fields) -> Result<(), DocumentError> {
    edits::Edit::all_of(changes).into_iter().try_for_each(|edit| edit.apply(fields))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::default_schema;
    use serde_json::json;

    fn fields(json: Json) -> Fields {
        json.as_object().unwrap().clone()
    }

    #[test]
    fn a_document_is_checked_against_the_schema() {
        let schema = default_schema();
        let good =
            fields(json!({"id": 7, "title": "One", "age_i": "3", "tags_ss": ["a", "b"], "none": null}));
        let (id, text) = prepare(&schema, good, 0).unwrap();
        assert_eq!(id, "7");
        assert_eq!(text, r#"{"age_i":"3","id":"7","tags_ss":["a","b"],"title":"One"}"#);
        for (document, said) in [
            (json!({"title": "x"}), "identifies"),
            (json!({"id": ""}), "empty"),
            (json!({"id": "1", "age_i": "old"}), "whole number"),
            (json!({"id": "1", "age_i": [1, 2]}), "allows one"),
            (json!({"id": "1", "at_dt": "soon"}), "date"),
            (json!({"id": "1", "a": [["b"]]}), "no text"),
            (json!({"id": "x".repeat(4000)}), "at most"),
        ] {
            let error = prepare(&schema, fields(document), 0).unwrap_err().0;
            assert!(error.contains(said), "{error}");
        }
    }

    #[test]
    fn each_value_is_searched_where_the_schema_says() {
        let mut found = Vec::new();
        let document = fields(json!({"id": "1", "age_i": 3, "tags_ss": ["a", "b"], "age_b": "perhaps"}));
        let left_out = searched(&default_schema(), &document, &mut |name, _, value| {
            found.push((name.to_owned(), format!("{value:?}")));
        });
        assert_eq!(left_out, 1);
        let of = |name: &str| {
            found.iter().filter(|(of, _)| of == name).map(|(_, v)| v.clone()).collect::<Vec<_>>()
        };
        assert_eq!(of("age_i"), ["Long(3)"]);
        assert_eq!(of("tags_ss").len(), 2);
        assert_eq!(of("text").len(), 5, "copies of everything");
    }

    #[test]
    fn partial_updates() {
        let mut stored = fields(json!({"id": "1", "n_i": "4", "tags_ss": ["a"], "gone": "x"}));
        let change = fields(json!({
            "id": "1", "n_i": {"inc": 3}, "tags_ss": {"add": ["b", "c"], "remove": "a"}, "gone": {"set": null},
            "new": {"set": "y"}, "d": {"inc": 1.5}
        }));
        assert!(is_partial(&change) && !is_partial(&stored));
        update(&mut stored, &change).unwrap();
        assert_eq!(
            Json::Object(stored),
            json!({"id": "1", "n_i": 7, "tags_ss": ["b", "c"], "new": "y", "d": 1.5})
        );
        assert!(update(&mut fields(json!({"a": "x"})), &fields(json!({"a": {"inc": 1}}))).is_err());
        assert!(update(&mut Fields::new(), &fields(json!({"a": {"put": 1}}))).is_err());
    }
}
