//! The functions of map and reduce phases: those that a program registers, and Riak's built-in ones, which are written
//! in Rust here under their Erlang and JavaScript names.

use super::{binary, shown, wrong};
use crate::content::Content;
use crate::datatype;
use crate::limits::{KvInputError, quoted};
use crate::name::ObjectName;
use crate::object::Object;
use serde_json::{Value, json};
use std::cmp::Ordering;

/// The results of a function, or why the job must fail.
type Results = Result<Vec<Value>, String>;
/// A map function. It gets one input and the phase's argument.
pub type Mapper = fn(&MapInput, &Value) -> Results;

/// A reduce function.
#[derive(Clone, Copy, Debug)]
pub struct Reducer {
    reduce: fn(Vec<Value>, &Value) -> Results,
    is_repeatable: bool,
}

impl Reducer {
    /// Calls the function.
    pub fn reduce(&self, values: Vec<Value>, argument: &Value) -> Results {
        (self.reduce)(values, argument)
    }

    /// Whether it may get its own results again, with further values. Otherwise it needs all values at once.
    pub fn is_repeatable(&self) -> bool {
        self.is_repeatable
    }
}

/// What a map function gets.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct MapInput {
    /// The name of the object.
    pub name: ObjectName,
    /// The object as readers see it. It is dead if there is none.
    pub object: Object,
    /// Its value, in a bucket with a data type.
    pub typed: Option<datatype::Value>,
    /// The data that came with the input, or null.
    pub data: Value,
}

impl MapInput {
    /// The input for an object without a data type.
    pub fn new(name: ObjectName, object: Object, data: Value) -> Self {
        Self { name, object, typed: None, data }
    }

    /// The values of the object: none if it is missing, several if it has siblings.
    pub fn contents(&self) -> impl Iterator<Item = &Content> {
        self.object.sorted_siblings().map(|sibling| sibling.content).filter(|content| !content.deleted)
    }

    /// The only value; `None` if the object is missing.
    fn only(&self) -> Result<Option<&[u8]>, String> {
        match self.contents().collect::<Vec<_>>().as_slice() {
            [] => Ok(None),
            [only] => Ok(Some(&only.value)),
            several => Err(format!("it has {} siblings; write one value with their context", several.len())),
        }
    }

    /// The value as text. A data type gives its value as JSON.
    fn text(&self) -> Result<Option<Value>, String> {
        if let Some(typed) = &self.typed {
            return Ok(Some(typed.to_json()));
        }
        let text =
            |bytes| std::str::from_utf8(bytes).map(Value::from).map_err(|_| "it is not UTF-8".to_owned());
        self.only()?.map(text).transpose()
    }

    fn json(&self) -> Result<Option<Value>, String> {
        if let Some(typed) = &self.typed {
            return Ok(Some(typed.to_json()));
        }
        let parse =
            |bytes: &[u8]| binary::from_plain_json(bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes));
        self.only()?.map(parse).transpose().map_err(|error| format!("it is not JSON: {error}"))
    }

    /// What Riak's JavaScript functions return for a missing object.
    fn not_found(&self) -> Value {
        let data = if self.data.is_null() { json!("undefined") } else { self.data.clone() };
        let (bucket, key) = (binary::to_value(&self.name.bucket()), binary::to_value(self.name.key()));
        json!({ "not_found": { "bucket": bucket, "key": key, "keydata": data } })
    }
}

/// A function that jobs can name. A program registers one with `declare!`, the same on all nodes.
pub struct Function {
    name: &'static str,
    kind: Kind,
}

enum Kind {
    Map(Mapper),
    Reduce(Reducer),
}

inventory::collect!(Function);

impl Function {
    /// A map function, named as in `"shop:totals"` for the module `shop` and the function `totals`. It may be called
    /// twice for one input.
    pub const fn map(name: &'static str, map: Mapper) -> Self {
        Self { name, kind: Kind::Map(map) }
    }

    /// A reduce function. As in Riak, it is called several times, with its own results and further values.
    pub const fn reduce(name: &'static str, reduce: fn(Vec<Value>, &Value) -> Results) -> Self {
        Self { name, kind: Kind::Reduce(Reducer { reduce, is_repeatable: true }) }
    }

    const fn reduce_once(name: &'static str, reduce: fn(Vec<Value>, &Value) -> Results) -> Self {
        Self { name, kind: Kind::Reduce(Reducer { reduce, is_repeatable: false }) }
    }

    fn find<T>(name: &str, what: &str, pick: impl Fn(&Self) -> Option<T>) -> Result<T, KvInputError> {
        let all = || BUILT_IN.iter().chain(inventory::iter::<Self>);
        all().filter(|known| known.name == name).find_map(&pick).ok_or_else(|| {
            let names: Vec<&str> =
                all().filter(|known| pick(known).is_some()).map(|known| known.name).collect();
            wrong(format!("there is no {what} function {}; there are {}", quoted(name), names.join(", ")))
        })
    }

    /// The map function with this name.
    pub fn mapper(name: &str) -> Result<(&'static str, Mapper), KvInputError> {
        Self::find(
            name,
            "map",
            |known| if let Kind::Map(map) = known.kind { Some((known.name, map)) } else { None },
        )
    }

    pub(super) fn reducer(name: &str, argument: &Value) -> Result<Reducer, KvInputError> {
        let of = |known: &Self| if let Kind::Reduce(reducer) = known.kind { Some(reducer) } else { None };
        let reducer = Self::find(name, "reduce", of)?;
        if name == "Riak.reduceSort" && !argument.is_null() {
            return Err(wrong(
                "JavaScript source is not run here; Riak.reduceSort takes no comparison function",
            ));
        }
        let is_once = argument["reduce_phase_only_1"] == true;
        Ok(Reducer { is_repeatable: reducer.is_repeatable && !is_once, ..reducer })
    }
}

static BUILT_IN: [Function; 22] = [
    Function::map("riak_kv_mapreduce:map_identity", map_identity),
    Function::map("riak_kv_mapreduce:map_object_value", |input, argument| {
        Ok(input.text()?.map_or_else(|| for_missing(input, argument), |value| vec![value]))
    }),
    Function::map("ringwork:map_object_bytes", |input, argument| {
        let value = if input.typed.is_some() { input.text()? } else { input.only()?.map(binary::to_value) };
        Ok(value.map_or_else(|| for_missing(input, argument), |value| vec![value]))
    }),
    Function::map("riak_kv_mapreduce:map_object_value_list", |input, argument| match input.json()? {
        Some(Value::Array(values)) => Ok(values),
        Some(_) => Err("it is not a JSON list".to_owned()),
        None => Ok(for_missing(input, argument)),
    }),
    Function::map("Riak.mapValues", |input, _| Ok(vec![input.text()?.unwrap_or_else(|| input.not_found())])),
    Function::map("Riak.mapValuesJson", |input, _| {
        Ok(vec![input.json()?.unwrap_or_else(|| input.not_found())])
    }),
    Function::map("Riak.mapByFields", |input, argument| {
        let fields = argument.as_object().ok_or("\"arg\" must have the fields to compare")?;
        let Some(value) = input.json()? else { return Ok(vec![input.not_found()]) };
        Ok(fields.iter().all(|(name, wanted)| value[name] == *wanted).then_some(value).into_iter().collect())
    }),
    Function::reduce("riak_kv_mapreduce:reduce_identity", |values, _| Ok(values)),
    Function::reduce("riak_kv_mapreduce:reduce_sort", |values, _| Ok(sorted(values))),
    Function::reduce("riak_kv_mapreduce:reduce_set_union", |values, _| {
        let mut values = sorted(values);
        values.dedup();
        Ok(values)
    }),
    Function::reduce("riak_kv_mapreduce:reduce_string_to_integer", |values, _| {
        let integer = |value: &Value| value.as_i64().or_else(|| value.as_str()?.trim().parse().ok());
        let parse =
            |value: Value| integer(&value).map(Value::from).ok_or_else(|| not_a("whole number", &value));
        found(values).map(parse).collect()
    }),
    Function::reduce("riak_kv_mapreduce:reduce_sum", |values, _| Ok(vec![sum(found(values))?])),
    Function::reduce("riak_kv_mapreduce:reduce_plist_sum", sum_by_name),
    // As in Riak, a whole number is taken for an earlier count.
    Function::reduce("riak_kv_mapreduce:reduce_count_inputs", |values, _| {
        Ok(vec![sum(values.iter().map(|value| json!(value.as_i64().unwrap_or(1))))?])
    }),
    Function::reduce("Riak.filterNotFound", |values, _| Ok(found(values).collect())),
    Function::reduce("Riak.reduceSum", |values, _| Ok(vec![sum(found(values))?])),
    Function::reduce("Riak.reduceMin", |values, _| Ok(found(values).min_by(compare).into_iter().collect())),
    Function::reduce("Riak.reduceMax", |values, _| Ok(found(values).max_by(compare).into_iter().collect())),
    Function::reduce("Riak.reduceNumericSort", |values, _| Ok(sorted(values))),
    // JavaScript sorts numbers as texts.
    Function::reduce("Riak.reduceSort", |mut values, _| {
        values.sort_by_cached_key(|value| value.as_str().map_or_else(|| value.to_string(), str::to_owned));
        Ok(values)
    }),
    Function::reduce("Riak.reduceLimit", |mut values, argument| {
        values.truncate(argument.as_u64().ok_or("\"arg\" must be the number of values to keep")? as usize);
        Ok(values)
    }),
    Function::reduce_once("Riak.reduceSlice", |values, argument| {
        let (start, end) =
            argument[0].as_u64().zip(argument[1].as_u64()).ok_or("\"arg\" must be [START, END]")?;
        Ok(values.into_iter().take(end as usize).skip(start as usize).collect())
    }),
];

/// What an Erlang function returns for a missing object, according to its argument.
fn for_missing(input: &MapInput, argument: &Value) -> Vec<Value> {
    match argument.as_str() {
        Some("include_notfound") => vec![input.not_found()],
        Some("include_keydata") => vec![input.data.clone()],
        _ => argument.get("sub").into_iter().cloned().collect(),
    }
}

fn map_identity(input: &MapInput, _: &Value) -> Results {
    if input.object.is_dead() {
        return Ok(vec![input.not_found()]);
    }

    let value = |content: &Content| {
        let of_user = std::collections::BTreeMap::from_iter(content.user_metadata());
        let metadata = json!({ "content-type": content.content_type, "X-Riak-Meta": of_user });
        let data =
            input.typed.as_ref().map_or_else(|| binary::to_value(&content.value), datatype::Value::to_json);
        json!({ "metadata": metadata, "data": data })
    };
    let count = if input.typed.is_some() { 1 } else { usize::MAX };
    Ok(vec![json!({
        "bucket_type": input.name.bucket_type(),
        "bucket": binary::to_value(&input.name.bucket()),
        "key": binary::to_value(input.name.key()),
        "vclock": crate::context::to_text(&input.object.context(), &input.name),
        "values": input.contents().take(count).map(value).collect::<Vec<_>>(),
    })])
}

fn not_a(what: &str, value: &Value) -> String {
    format!("{} is not a {what}", shown(value))
}

fn found(values: Vec<Value>) -> impl Iterator<Item = Value> {
    values.into_iter().filter(|value| value.get("not_found").is_none())
}

/// Whole numbers are added exactly.
fn sum(mut values: impl Iterator<Item = Value>) -> Result<Value, String> {
    values.try_fold(json!(0), |sum, value| match sum.as_i64().zip(value.as_i64()) {
        Some((sum, more)) => {
            sum.checked_add(more).map(Value::from).ok_or_else(|| "the sum exceeds 64 bits".to_owned())
        }
        None => Ok(json!(
            sum.as_f64().unwrap_or(f64::NAN) + value.as_f64().ok_or_else(|| not_a("number", &value))?
        )),
    })
}

/// Adds up objects whose fields are numbers.
fn sum_by_name(values: Vec<Value>, _: &Value) -> Results {
    let mut sums = serde_json::Map::new();
    for value in found(values) {
        for (name, number) in value.as_object().ok_or_else(|| not_a("JSON object", &value))? {
            let before = sums.remove(name);
            sums.insert(name.clone(), sum(before.into_iter().chain([number.clone()]))?);
        }
    }
    Ok(vec![sums.into()])
}

fn sorted(mut values: Vec<Value>) -> Vec<Value> {
    values.sort_by(compare);
    values
}

/// The order of Erlang: numbers, words, objects, lists, texts.
fn compare(one: &Value, other: &Value) -> Ordering {
    let rank = |value: &Value| match value {
        Value::Number(_) => 0,
        Value::Bool(_) | Value::Null => 1,
        Value::Object(_) if binary::from_value(value).is_none() => 2,
        Value::Array(_) => 3,
        Value::String(_) | Value::Object(_) => 4,
    };
    match (one, other) {
        (Value::Number(one), Value::Number(other)) => {
            let float = |number: &serde_json::Number| number.as_f64().unwrap_or_default();
            float(one).total_cmp(&float(other)).then(one.as_i128().cmp(&other.as_i128()))
        }
        (Value::String(one), Value::String(other)) => one.cmp(other),
        (Value::Array(one), Value::Array(other)) => {
            let differing =
                one.iter().zip(other).map(|(one, other)| compare(one, other)).find(|order| order.is_ne());
            differing.unwrap_or(one.len().cmp(&other.len()))
        }
        _ => rank(one)
            .cmp(&rank(other))
            .then_with(|| binary::from_value(one).cmp(&binary::from_value(other)))
            .then_with(|| one.to_string().cmp(&other.to_string())),
    }
}
