//! Fields that were renamed with `#[serde(alias)]`, but without a new version.
//!
//! An old leader then writes the former name, and preserves the present one as an unknown field. serde refuses a value
//! with both. It names only the present one, so the former name and the places of the struct are found by trial.

use super::tree::{Format, is_empty, name_of, parse};
use super::unknown;
use crate::call::api::entity::Value as Stored;
use ringwork_core::internal::value;
use rmpv::Value;
use std::collections::BTreeSet;

/// Each trial decodes the whole value. Beyond these limits it stays unreadable.
const RENAMED_FIELDS_MAX: usize = 16;
const TRIALS_MAX: usize = 256;

type Fields = [(Value, Value)];

/// Decodes a value as its type, and encodes it again in the same format.
type Rewrite<'a> = &'a dyn Fn(&[u8]) -> Result<Vec<u8>, String>;

/// The same for a tree.
type Trial<'a> = &'a dyn Fn(Value) -> Result<Vec<u8>, String>;

/// The two names of a field.
#[derive(PartialEq)]
struct Rename {
    former: String,
    present: String,
}

/// A kind of struct that has both names.
struct Doubled<'a> {
    rename: &'a Rename,
    /// Those of all its fields. They tell it from other structs and maps.
    names: Vec<String>,
    /// What an old leader writes if it does not use the field, where that is known.
    default: Option<Value>,
}

fn rewrite<T: Stored>(encoded: &[u8]) -> Result<Vec<u8>, String> {
    super::before_call(&value::read::<T>(encoded)?, encoded).map_err(|error| error.to_string())
}

/// Reads a value whose decoding has failed with `why`. Any other cause than a doubled field is returned.
#[cold]
pub(crate) fn read<T: Stored>(encoded: &[u8], why: String) -> Result<T, String> {
    let resolved = doubled_field(&why).and_then(|_| resolve(encoded, &rewrite::<T>));
    resolved.and_then(|resolved| value::read(&resolved).ok()).ok_or(why)
}

/// The present name of a field that is stored under an alias. `rewritten` is what this program makes of `stored`.
pub(crate) fn first_with_alias<T: Stored>(stored: &[u8], rewritten: &[u8]) -> Option<String> {
    let both = unknown::union_if_each_has_more(stored, rewritten)?;
    doubled_field(&value::read::<T>(&both).err()?).map(str::to_owned)
}

/// serde's JSON parser has no other way to say it than the text of its error.
fn doubled_field(why: &str) -> Option<&str> {
    why.split_once("duplicate field `")?.1.split('`').next()
}

fn field<'a>(fields: &'a Fields, name: &str) -> Option<&'a Value> {
    fields.iter().find(|(key, _)| key.as_str() == Some(name)).map(|(_, value)| value)
}

fn names_of(fields: &Fields) -> Vec<String> {
    fields.iter().map(|(key, _)| name_of(key)).collect()
}

fn structs_in(tree: &Value) -> Vec<&Fields> {
    let mut found = Vec::new();
    let mut open = vec![tree];
    while let Some(value) = open.pop() {
        match value {
            Value::Array(elements) => open.extend(elements),
            Value::Map(fields) => {
                found.push(&fields[..]);
                open.extend(fields.iter().map(|(_, value)| value));
            }
            _ => {}
        }
    }
    found
}

/// A copy in which each struct lacks the fields that `dropped` names.
fn without<'a>(tree: &Value, dropped: &dyn Fn(&Fields) -> Vec<&'a str>) -> Value {
    match tree {
        Value::Array(elements) => elements.iter().map(|element| without(element, dropped)).collect(),
        Value::Map(fields) => {
            let names = dropped(fields);
            let kept = fields.iter().filter(|(key, _)| key.as_str().is_none_or(|key| !names.contains(&key)));
            Value::Map(kept.map(|(key, value)| (key.clone(), without(value, dropped))).collect())
        }
        plain => plain.clone(),
    }
}

impl Rename {
    fn is_doubled_in(&self, fields: &Fields) -> bool {
        field(fields, &self.former).and(field(fields, &self.present)).is_some()
    }
}

/// The former names that a struct has beside the present ones.
fn former_names<'a>(renames: &'a [Rename], fields: &Fields) -> Vec<&'a str> {
    renames.iter().filter(|it| it.is_doubled_in(fields)).map(|it| it.former.as_str()).collect()
}

/// Finds the names without which the value can be read.
fn find_renames(tree: &Value, trial: Trial<'_>) -> Option<Vec<Rename>> {
    let mut renames = Vec::new();
    let mut left = tree.clone();

    while let Err(why) = trial(left.clone()) {
        let present = doubled_field(&why).filter(|_| renames.len() < RENAMED_FIELDS_MAX)?;
        let has_present = |fields: &&Fields| field(fields, present).is_some();

        // Dropping a field that contains the doubled one would end the error, too.
        let is_candidate = |(_, value): &&(Value, Value)| !structs_in(value).iter().any(has_present);
        let neighbors = structs_in(&left).into_iter().filter(has_present).flatten().filter(is_candidate);
        let mut candidates = BTreeSet::from_iter(neighbors.map(|(key, _)| name_of(key)));
        candidates.remove(present);

        let (rename, shorter) = candidates.into_iter().take(TRIALS_MAX).find_map(|former| {
            let rename = Rename { former, present: present.to_owned() };
            let shorter = without(&left, &|fields| former_names(std::slice::from_ref(&rename), fields));
            let is_past_it = match trial(shorter.clone()) {
                Ok(_) => true,
                Err(why) => doubled_field(&why).is_some_and(|next| next != present),
            };
            is_past_it.then_some((rename, shorter))
        })?;
        renames.push(rename);
        left = shorter;
    }
    Some(renames)
}

/// What `rewritten` has in the place where `tree` has its first struct with these names.
fn counterpart<'a>(tree: &Value, rewritten: &'a Value, names: &[String]) -> Option<&'a Fields> {
    match (tree, rewritten) {
        (Value::Map(fields), Value::Map(others)) if names_of(fields) == names => Some(others),
        (Value::Map(fields), Value::Map(others)) => fields.iter().find_map(|(key, value)| {
            counterpart(value, &others.iter().find(|(other, _)| other == key)?.1, names)
        }),
        (Value::Array(elements), Value::Array(others)) => {
            elements.iter().zip(others).find_map(|(element, other)| counterpart(element, other, names))
        }
        _ => None,
    }
}

/// Another struct or a map may have both names by chance. Such a one can be read with both.
fn find_doubled<'a>(tree: &Value, renames: &'a [Rename], trial: Trial<'_>) -> Option<Vec<Doubled<'a>>> {
    let mut found = Vec::new();
    for rename in renames {
        let suspects = structs_in(tree).into_iter().filter(|fields| rename.is_doubled_in(fields));
        let suspects =
            Some(BTreeSet::from_iter(suspects.map(names_of))).filter(|it| it.len() <= TRIALS_MAX)?;

        for names in suspects {
            // Reads the value with both names in these structs, or with neither.
            let read_with = |has_both: bool| {
                trial(without(tree, &|fields| {
                    let mut dropped = former_names(renames, fields);
                    if names_of(fields) == names {
                        dropped.retain(|name| !has_both || *name != rename.former);
                        dropped.extend((!has_both).then_some(rename.present.as_str()));
                    }
                    dropped
                }))
            };
            if read_with(true).is_ok() {
                continue;
            }

            let defaults = read_with(false).ok().and_then(|rewritten| parse(&rewritten));
            let default =
                defaults.as_ref().and_then(|it| field(counterpart(tree, it, &names)?, &rename.present));
            found.push(Doubled { rename, default: default.cloned(), names });
        }
    }
    Some(found)
}

impl Doubled<'_> {
    fn is_kind_of(&self, fields: &Fields) -> bool {
        self.names.len() == fields.len() && self.names == names_of(fields)
    }

    /// The name to drop; `None` if that could lose data. The former name was written later. But its writer has begun
    /// with the default, so only an `Option` is replaced as it has meant: a count or a list would lack what it had.
    fn dropped_from(&self, fields: &Fields) -> Option<&str> {
        let Rename { former, present } = self.rename;
        let (later, earlier) = field(fields, former).zip(field(fields, present))?;
        let is_default =
            |value: &Value| self.default.as_ref().map_or_else(|| is_empty(value), |it| it == value);
        let is_option = self.default.as_ref().map_or(earlier.is_str(), Value::is_nil);

        if is_default(later) || later == earlier {
            return Some(former);
        }
        let has_collection = earlier.to_string().contains(super::HANDLE_PREFIX);
        (is_default(earlier) || is_option && !has_collection).then_some(present)
    }
}

/// Keeps one name of each field.
fn resolve(encoded: &[u8], rewrite: Rewrite<'_>) -> Option<Vec<u8>> {
    let (format, tree) = Format::of(encoded).zip(parse(encoded))?;
    let write = |tree: Value| {
        let mut bytes = format.write(tree);
        value::inherit_wide_notes(&mut bytes, &[encoded]);
        bytes
    };
    let trial = |tree: Value| rewrite(&write(tree));

    let renames = find_renames(&tree, &trial)?;
    let doubled = find_doubled(&tree, &renames, &trial)?;
    let dropped = |fields: &Fields| -> Option<Vec<&str>> {
        doubled.iter().filter(|it| it.is_kind_of(fields)).map(|it| it.dropped_from(fields)).collect()
    };
    let is_resolved = structs_in(&tree).into_iter().all(|fields| dropped(fields).is_some());
    is_resolved.then(|| write(without(&tree, &|fields| dropped(fields).unwrap_or_default())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::{Deserialize, Serialize};
    use serde_json::json;
    use std::collections::BTreeMap;

    fn ten() -> u64 {
        10
    }

    #[derive(Serialize, Deserialize)]
    struct Bill {
        #[serde(alias = "coupon")]
        voucher: Option<String>,
        #[serde(alias = "days", default = "ten")]
        term: u64,
        #[serde(default)]
        lines: Vec<Line>,
        #[serde(default)]
        labels: BTreeMap<String, String>,
    }

    #[derive(Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum Line {
        Item {
            #[serde(alias = "note")]
            remark: Option<String>,
        },
    }

    fn encodings(stored: &serde_json::Value) -> [Vec<u8>; 2] {
        [Format::MessagePack, Format::Json].map(|format| format.encode(stored).unwrap())
    }

    #[track_caller]
    fn assert_read(stored: serde_json::Value, expected: serde_json::Value) {
        for encoded in encodings(&stored) {
            let why = value::read::<Bill>(&encoded).err().expect("serde refuses both names");
            let bill = json!(read::<Bill>(&encoded, why).unwrap());
            expected.as_object().unwrap().iter().for_each(|(name, value)| assert_eq!(bill[name], *value));
        }
    }

    #[test]
    fn the_later_write_counts_unless_it_is_the_default() {
        assert_read(json!({ "coupon": null, "voucher": "a" }), json!({ "voucher": "a" }));
        assert_read(json!({ "coupon": "b", "voucher": "a" }), json!({ "voucher": "b" }));
        assert_read(json!({ "days": 10, "term": 30 }), json!({ "term": 30 }));
        assert_read(json!({ "days": 0, "term": 10 }), json!({ "term": 0 }));
    }

    #[test]
    fn nested_fields_are_found_and_a_map_keeps_both_names() {
        let line = |note: Option<&str>| json!({ "kind": "Item", "note": note, "remark": "old" });
        let labels = json!({ "coupon": "c", "voucher": "v" });
        assert_read(
            json!({ "coupon": null, "voucher": "a", "lines": [line(None), line(Some("new"))], "labels": labels }),
            json!({
                "voucher": "a",
                "lines": [{ "kind": "Item", "remark": "old" }, { "kind": "Item", "remark": "new" }],
                "labels": labels,
            }),
        );
    }

    #[test]
    fn two_counts_or_another_mistake_stay_an_error() {
        for stored in [
            json!({ "days": 11, "term": 30 }),
            json!({ "coupon": null, "voucher": "a", "zzz": 1, "days": "" }),
        ] {
            let [encoded, _] = encodings(&stored);
            let why = value::read::<Bill>(&encoded).err().unwrap();
            assert_eq!(read::<Bill>(&encoded, why.clone()).err(), Some(why));
        }
    }

    #[test]
    fn an_alias_is_told_from_a_removed_field() {
        for (stored, renamed) in
            [(json!({ "coupon": null }), Some("voucher")), (json!({ "gone": null }), None)]
        {
            for encoded in encodings(&stored) {
                let rewritten = rewrite::<Bill>(&encoded).unwrap();
                assert_eq!(first_with_alias::<Bill>(&encoded, &rewritten).as_deref(), renamed);
            }
        }
    }
}
