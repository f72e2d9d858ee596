//! MapReduce jobs and their results as Erlang terms, which Riak's Erlang client uses. A job is translated into its JSON
//! form, so it has the same checks and functions. `term` reads and writes the terms.

mod term;

use eetf::Term;
use ringwork_kv::KvInputError;
use ringwork_kv::mapreduce::{JOB_BYTES_MAX, Job};
use serde_json::{Map, Value, json};
use term::{atom, atom_of, elements_of, fields_of, from_value, list, to_value, tuple};

/// The form of a phase's results. JSON has only lists, where Riak names an object by a tuple or by a list.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Shape {
    /// `{Bucket, Key}` or `{{Bucket, Key}, Data}`, as the inputs of a job are.
    Tuples,
    /// `[Bucket, Key]` or `[Bucket, Key, Data]`.
    Lists,
    Values,
}

/// Encodes the results of a job. It has the shape for each phase.
pub(crate) struct Results(Vec<Shape>);

fn wrong(why: impl Into<String>) -> KvInputError {
    KvInputError::Job(why.into())
}

/// Reads `[{inputs, …}, {query, […]}, {timeout, …}]`.
pub(crate) fn read_job(bytes: &[u8]) -> Result<(Job, Results), KvInputError> {
    if bytes.len() > JOB_BYTES_MAX {
        return Err(wrong(format!("a job has at most {JOB_BYTES_MAX} bytes")));
    }
    let sent = term::decode(bytes)?;
    let expected =
        || wrong("a job is a list with {inputs, Inputs}, {query, Phases} and perhaps {timeout, Ms}");

    let mut job = Map::new();
    for property in elements_of(&sent).ok_or_else(expected)? {
        let (Some(name), [_, value]) = tagged(property) else { return Err(expected()) };
        let value = match name {
            "inputs" => inputs(value)?,
            "query" => {
                elements_of(value).ok_or_else(expected)?.iter().map(phase).collect::<Result<_, _>>()?
            }
            "timeout" if atom_of(value) == Some("infinity") => json!(u32::MAX),
            _ => optional(value)?,
        };
        // In a list of properties the first one counts.
        job.entry(name).or_insert(value);
    }

    let job = Value::Object(job);
    Ok((Job::from_json(&job)?, Results::of(&job["query"])))
}

/// The fields of a tuple, and the first one if it is an atom.
fn tagged(term: &Term) -> (Option<&str>, &[Term]) {
    let fields = fields_of(term);
    (fields.first().and_then(atom_of), fields)
}

/// A value for which an atom can say that there is none.
fn optional(term: &Term) -> Result<Value, KvInputError> {
    if matches!(atom_of(term), Some("none" | "undefined")) { Ok(Value::Null) } else { to_value(term) }
}

/// A text, which may also be an atom or a string.
fn text(term: &Term) -> Result<Value, KvInputError> {
    match term {
        Term::Atom(atom) => Ok(json!(atom.name)),
        Term::ByteList(string) => Ok(ringwork_kv::mapreduce::binary::to_value(&string.bytes)),
        Term::List(list) if list.is_nil() => Ok(json!("")),
        other => to_value(other),
    }
}

/// `Bucket` or `{Type, Bucket}`.
fn bucket(term: &Term) -> Result<Value, KvInputError> {
    match fields_of(term) {
        [bucket_type, name] => Ok(json!([to_value(bucket_type)?, to_value(name)?])),
        _ => to_value(term),
    }
}

fn inputs(term: &Term) -> Result<Value, KvInputError> {
    if let Some(objects) = elements_of(term) {
        return objects.iter().map(object).collect();
    }

    Ok(match tagged(term) {
        (Some("index"), [_, of, index, key]) => {
            json!({ "bucket": bucket(of)?, "index": text(index)?, "key": text(key)? })
        }
        (Some("index"), [_, of, index, start, end]) => {
            json!({ "bucket": bucket(of)?, "index": text(index)?, "start": text(start)?, "end": text(end)? })
        }
        (Some("search"), [_, index, query]) => json!({ "index": text(index)?, "query": text(query)? }),
        (Some("search"), [_, index, query, filter]) => {
            json!({ "index": text(index)?, "query": text(query)?, "filter": text(filter)? })
        }
        (Some("modfun"), [_, module, function, Term::List(arguments)]) => {
            let arguments: Value = arguments.elements.iter().map(text).collect::<Result<_, _>>()?;
            json!({ "module": text(module)?, "function": text(function)?, "arg": arguments })
        }
        (None, [of, filters @ Term::List(_)]) => {
            json!({ "bucket": bucket(of)?, "key_filters": to_value(filters)? })
        }
        (None, [] | [_, _]) => json!({ "bucket": bucket(term)? }),
        _ => {
            return Err(wrong(
                "the inputs are a list of objects, a bucket, {Bucket, Filters}, an index or a search",
            ));
        }
    })
}

fn object(term: &Term) -> Result<Value, KvInputError> {
    let expected = || wrong("an input is {Bucket, Key} or {{Bucket, Key}, Data}");
    let [first, second] = fields_of(term) else { return Err(expected()) };
    match fields_of(first) {
        [] => Ok(json!([to_value(first)?, to_value(second)?])),
        [of, key] => Ok(json!([bucket(of)?, to_value(key)?, optional(second)?])),
        _ => Err(expected()),
    }
}

fn phase(term: &Term) -> Result<Value, KvInputError> {
    match tagged(term) {
        (Some("link"), [_, of, tag, keep]) => {
            Ok(json!({ "link": { "bucket": text(of)?, "tag": text(tag)?, "keep": to_value(keep)? } }))
        }
        (Some(kind @ ("map" | "reduce")), [_, named, given, keep]) => {
            let mut fields = function(named)?;
            fields["arg"] = argument(given)?;
            fields["keep"] = to_value(keep)?;
            Ok(json!({ kind: fields }))
        }
        _ => Err(wrong(
            "a phase is {map, Fun, Arg, Keep}, {reduce, Fun, Arg, Keep} or {link, Bucket, Tag, Keep}",
        )),
    }
}

fn function(term: &Term) -> Result<Value, KvInputError> {
    match tagged(term) {
        (Some("modfun"), [_, Term::Atom(module), Term::Atom(function)]) => {
            match format!("{}:{}", module.name, function.name).as_str() {
                // A binary need not be UTF-8.
                "riak_kv_mapreduce:map_object_value" => Ok(json!({ "name": "ringwork:map_object_bytes" })),
                "riak_kv_mapreduce:map_identity" => Err(wrong(
                    "map_identity cannot return Riak's own record of an object; use map_object_value",
                )),
                name => Ok(json!({ "name": name })),
            }
        }
        (Some("jsfun"), [_, name]) => Ok(json!({ "name": text(name)? })),
        // These get the refusals that they get in JSON.
        (Some("jsanon"), _) => Ok(json!({ "language": "javascript", "source": "" })),
        (Some("strfun"), _) => Ok(json!({ "language": "erlang", "source": "" })),
        _ => Err(wrong("a function is {modfun, Module, Function} or {jsfun, Name}")),
    }
}

/// A list of properties, such as `[reduce_phase_only_1]`, becomes an object.
fn argument(term: &Term) -> Result<Value, KvInputError> {
    match (atom_of(term), tagged(term)) {
        (Some(word @ ("include_notfound" | "include_keydata")), _) => return Ok(json!(word)),
        (_, (Some("sub"), [_, value])) => return Ok(json!({ "sub": to_value(value)? })),
        _ => {}
    }

    let property = |term| match (atom_of(term), tagged(term)) {
        (Some("true" | "false" | "null"), _) => None,
        (Some(name), _) => Some(Ok((name, json!(true)))),
        (_, (Some(name), [_, value])) if name != "struct" => Some(to_value(value).map(|value| (name, value))),
        _ => None,
    };
    let properties = elements_of(term).filter(|all| !all.is_empty());
    properties.and_then(|all| all.iter().map(property).collect()).unwrap_or_else(|| optional(term))
}

impl Results {
    fn of(query: &Value) -> Self {
        let mut shape = Shape::Tuples;
        let shapes = query.as_array().into_iter().flatten().map(|phase| {
            let reducer =
                phase["reduce"]["name"].as_str().and_then(|name| name.strip_prefix("riak_kv_mapreduce:"));
            shape = match reducer {
                Some("reduce_sort" | "reduce_set_union") => shape,
                Some("reduce_identity") if shape != Shape::Values => Shape::Lists,
                _ if phase.get("link").is_some() => Shape::Lists,
                _ => Shape::Values,
            };
            shape
        });
        Self(shapes.collect())
    }

    /// The list of some results of a phase, each of which is given as JSON.
    pub(crate) fn encode(&self, phase: usize, values: &[String]) -> Result<Vec<u8>, KvInputError> {
        let shape = self.0.get(phase).copied().unwrap_or(Shape::Tuples);
        let terms = values.iter().map(|text| serde_json::from_str(text).map(|value| shape.term_of(&value)));
        let terms = terms.collect::<Result<_, _>>().map_err(|error| wrong(format!("a result: {error}")))?;
        term::encode(&list(terms))
    }
}

impl Shape {
    fn term_of(self, value: &Value) -> Term {
        let name = value.as_array().filter(|_| self != Self::Values).map(Vec::as_slice);
        let Some([of, key, data @ ..]) = name else {
            let is_missing = value["not_found"].get("keydata").is_some();
            return if is_missing { tuple(vec![atom("error"), atom("notfound")]) } else { from_value(value) };
        };

        let typed = of.as_array().map(|both| tuple(both.iter().map(from_value).collect()));
        let name = vec![typed.unwrap_or_else(|| from_value(of)), from_value(key)];
        match (self, data.first().map(from_value)) {
            (Self::Lists, data) => list(name.into_iter().chain(data).collect()),
            // With a type, this would be taken for a name with data.
            (_, None) if !of.is_array() => tuple(name),
            (_, data) => tuple(vec![tuple(name), data.unwrap_or_else(|| atom("undefined"))]),
        }
    }
}

/// Reads a term and a job, for fuzzing. Panics if a value changes when it is written and read again.
pub fn read_erlang(bytes: &[u8]) {
    let _ = read_job(bytes);
    if let Ok(value) = term::decode(bytes).and_then(|term| to_value(&term)) {
        let term = from_value(&value);
        assert_eq!(to_value(&term).map(|again| from_value(&again)), Ok(term));
    }
}

#[cfg(test)]
mod tests;
