//! MapReduce jobs in Riak's JSON: their inputs and phases. This module parses and checks a job. It does not run it.
//!
//! `filter` has the filters for keys, and `functions` the functions that phases can name.

#[doc(hidden)]
pub mod binary;
mod filter;
mod functions;

pub use filter::KeyFilter;
pub use functions::{Function, MapInput, Mapper, Reducer};

use crate::index::IndexQuery;
use crate::limits::{KvInputError, quoted};
use crate::name::{DEFAULT_TYPE, ObjectName};
use serde_json::{Map, Value, json};
use std::time::Duration;

/// The size of a job.
pub const JOB_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The phases of a job.
pub const PHASES_MAX: usize = 32;
/// The size of a phase's argument. It is sent with each batch of inputs.
const ARGUMENT_BYTES_MAX: usize = 64 * 1024;

/// A checked job.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Job {
    /// The objects for the first phase.
    pub inputs: Inputs,
    /// The phases, in order. Without any, the results are the inputs.
    pub phases: Vec<Phase>,
    /// The time limit that the job names.
    pub within: Option<Duration>,
}

/// The inputs of a job.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Inputs {
    /// Objects, each with data for the map function.
    Objects(Vec<(ObjectName, Value)>),
    /// The objects of a bucket whose keys pass a filter.
    Bucket {
        /// The bucket type.
        bucket_type: String,
        /// The bucket.
        bucket: Vec<u8>,
        /// The filter.
        filter: KeyFilter,
    },
    /// The objects that a query of a secondary index finds.
    Index(IndexQuery),
    /// The objects that a search finds.
    Search {
        /// The search index.
        index: String,
        /// The query.
        query: String,
        /// A further query that they must match.
        filter: Option<String>,
    },
}

/// A step of a job.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Phase {
    /// What it does.
    pub work: Work,
    /// The argument of its function.
    pub argument: Value,
    /// Whether its results are returned.
    pub is_kept: bool,
}

/// What a phase does.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Work {
    /// Reads each input, and calls the function with this name.
    Map(&'static str),
    /// Reads each input, and follows its links to this bucket with this tag. `None` is any.
    Link(Option<String>, Option<String>),
    /// Calls a function with the results so far.
    Reduce(Reducer),
}

fn wrong(why: impl Into<String>) -> KvInputError {
    KvInputError::Job(why.into())
}

fn shown(value: &Value) -> String {
    let text = value.to_string();
    text[..text.floor_char_boundary(100)].to_owned()
}

/// The value as an object that has no other names than these.
fn object_with<'a>(
    value: &'a Value,
    what: &str,
    known: &[&str],
) -> Result<&'a Map<String, Value>, KvInputError> {
    let all = value
        .as_object()
        .ok_or_else(|| wrong(format!("{what} must be a JSON object, not {}", shown(value))))?;
    match all.keys().find(|name| !known.contains(&name.as_str())) {
        Some(name) => {
            Err(wrong(format!("{what} has no field {}; it has {}", quoted(name), known.join(", "))))
        }
        None => Ok(all),
    }
}

fn text<'a>(all: &'a Map<String, Value>, name: &str) -> Result<Option<&'a str>, KvInputError> {
    let value = all.get(name).filter(|value| !value.is_null());
    let text = |value: &'a Value| value.as_str().ok_or_else(|| wrong(format!("\"{name}\" must be a text")));
    value.map(text).transpose()
}

impl Job {
    /// Parses a job.
    pub fn parse(bytes: &[u8]) -> Result<Self, KvInputError> {
        if bytes.len() > JOB_BYTES_MAX {
            return Err(wrong(format!("a job has at most {JOB_BYTES_MAX} bytes")));
        }
        let job: Value =
            binary::from_plain_json(bytes).map_err(|error| wrong(format!("the job is not JSON: {error}")))?;
        Self::from_json(&job)
    }

    /// Checks a job whose size is known to be within the limit.
    #[doc(hidden)]
    pub fn from_json(job: &Value) -> Result<Self, KvInputError> {
        let job = object_with(job, "a job", &["inputs", "query", "timeout"])?;

        let (Some(inputs), Some(Value::Array(query))) = (job.get("inputs"), job.get("query")) else {
            return Err(wrong(r#"a job needs "inputs", and a list of phases in "query""#));
        };
        if query.len() > PHASES_MAX {
            return Err(wrong(format!("a job has at most {PHASES_MAX} phases")));
        }
        let phases =
            query.iter().enumerate().map(|(place, phase)| Phase::parse(phase, place + 1 == query.len()));

        let within = job.get("timeout").filter(|timeout| !timeout.is_null()).map(|timeout| {
            let ms = timeout.as_u64().filter(|ms| *ms > 0);
            ms.map(Duration::from_millis)
                .ok_or_else(|| wrong(r#""timeout" must be a number of milliseconds, at least 1"#))
        });
        Ok(Self {
            inputs: Inputs::parse(inputs)?,
            phases: phases.collect::<Result<_, _>>()?,
            within: within.transpose()?,
        })
    }
}

/// A bucket, or its type and name.
fn bucket_of(value: &Value) -> Option<(&str, Vec<u8>)> {
    match value.as_array().map(Vec::as_slice) {
        Some([bucket_type, bucket]) => bucket_type.as_str().zip(binary::from_value(bucket)),
        _ => Some((DEFAULT_TYPE, binary::from_value(value)?)),
    }
}

/// Parses the input of a map or link phase: `[BUCKET, KEY]`, then perhaps data for the function, then perhaps the type.
pub fn input_of(value: &Value) -> Result<(ObjectName, Value), KvInputError> {
    let parts = match value.as_array().map(Vec::as_slice) {
        Some([bucket, key, rest @ ..]) => match (bucket_of(bucket).zip(binary::from_value(key)), rest) {
            (Some((bucket, key)), [] | [_] | [_, Value::Null]) => Some((bucket, key, rest.first())),
            (Some(((_, bucket), key)), [data, Value::String(of)]) => {
                Some(((of.as_str(), bucket), key, Some(data)))
            }
            _ => None,
        },
        _ => None,
    };
    let ((bucket_type, bucket), key, data) = parts.ok_or_else(|| {
        wrong(format!("{} is no input for a map or link phase; expected [BUCKET, KEY]", shown(value)))
    })?;
    Ok((ObjectName::new(bucket_type, &bucket, &key)?, data.cloned().unwrap_or_default()))
}

/// The reverse of [`input_of`].
pub fn input_to_json(name: &ObjectName, data: Value) -> Value {
    let bucket = binary::to_value(&name.bucket());
    let bucket =
        if name.bucket_type() == DEFAULT_TYPE { bucket } else { json!([name.bucket_type(), bucket]) };
    let data = Some(data).filter(|data| !data.is_null());
    [bucket, binary::to_value(name.key())].into_iter().chain(data).collect()
}

impl Inputs {
    fn parse(value: &Value) -> Result<Self, KvInputError> {
        match (bucket_of(value), value) {
            (Some(bucket), _) => Self::of_bucket(bucket, KeyFilter::default()),
            (None, Value::Array(inputs)) => {
                inputs.iter().map(input_of).collect::<Result<_, _>>().map(Self::Objects)
            }
            _ if value.get("module").is_some() => Self::of_function(value),
            _ if value.get("query").is_some() => {
                let all = object_with(value, "a search", &["index", "bucket", "query", "filter"])?;
                Self::of_search(
                    text(all, "index")?.or(text(all, "bucket")?),
                    text(all, "query")?,
                    text(all, "filter")?,
                )
            }
            _ => Self::within_bucket(value),
        }
    }

    fn of_bucket((bucket_type, bucket): (&str, Vec<u8>), filter: KeyFilter) -> Result<Self, KvInputError> {
        ObjectName::new(bucket_type, &bucket, b"k")?;
        Ok(Self::Bucket { bucket_type: bucket_type.to_owned(), bucket, filter })
    }

    fn of_search(
        index: Option<&str>,
        query: Option<&str>,
        filter: Option<&str>,
    ) -> Result<Self, KvInputError> {
        let (index, query) = index.zip(query).ok_or_else(|| wrong("a search needs an index and a query"))?;
        let filter = filter.filter(|filter| !filter.is_empty()).map(str::to_owned);
        Ok(Self::Search { index: index.to_owned(), query: query.to_owned(), filter })
    }

    /// Older clients name the Erlang function that searches.
    fn of_function(value: &Value) -> Result<Self, KvInputError> {
        let all = object_with(value, "\"inputs\"", &["module", "function", "arg"])?;
        let argument = |place: usize| value["arg"][place].as_str();
        match (text(all, "module")?, text(all, "function")?) {
            (Some("yokozuna" | "riak_search"), Some("mapred_search")) => {
                Self::of_search(argument(0), argument(1), argument(2))
            }
            _ => Err(wrong("the only function that gives inputs is yokozuna:mapred_search")),
        }
    }

    fn within_bucket(value: &Value) -> Result<Self, KvInputError> {
        let known: &[&str] = match value.get("index") {
            Some(_) => &["bucket", "index", "key", "start", "end"],
            None => &["bucket", "key_filters"],
        };
        let all = object_with(value, "\"inputs\"", known)?;
        let bucket = all.get("bucket").and_then(bucket_of);
        let bucket = bucket.ok_or_else(|| wrong(r#""inputs" needs a "bucket": a name, or [TYPE, NAME]"#))?;
        let Some(index) = text(all, "index")? else {
            return Self::of_bucket(
                bucket,
                all.get("key_filters").map(KeyFilter::parse).transpose()?.unwrap_or_default(),
            );
        };

        // An integer beyond 64 bits was read as a float. One more digit keeps it beyond them after that rounding.
        let written = |term: &Value| match term
            .as_f64()
            .filter(|number| term.is_f64() && number.abs() >= 2f64.powi(63))
        {
            Some(huge) => format!("{huge:.0}0"),
            None => term.to_string(),
        };
        let term = |name: &str| {
            all.get(name).map(|term| binary::from_value(term).unwrap_or_else(|| written(term).into()))
        };
        let (first, last) = match (term("key"), term("start"), term("end")) {
            (Some(term), None, None) => (term.clone(), term),
            (None, Some(first), Some(last)) => (first, last),
            _ => return Err(wrong(r#"a query of an index has "key", or "start" and "end""#)),
        };
        IndexQuery::range(bucket.0, &bucket.1, index, &first, &last).map(Self::Index)
    }
}

impl Phase {
    fn parse(value: &Value, is_last: bool) -> Result<Self, KvInputError> {
        let only = object_with(value, "a phase", &["map", "reduce", "link"])?;
        let Some((kind, fields)) = only.iter().next().filter(|_| only.len() == 1) else {
            return Err(wrong(r#"a phase is one of {"map": …}, {"reduce": …} and {"link": …}"#));
        };
        let known: &[&str] = match kind.as_str() {
            "link" => &["bucket", "tag", "keep"],
            _ => &["language", "module", "function", "name", "source", "bucket", "key", "arg", "keep"],
        };
        let all = object_with(fields, &format!("a {kind} phase"), known)?;

        let any =
            |name| Ok::<_, KvInputError>(text(all, name)?.filter(|text| *text != "_").map(str::to_owned));
        let work = match kind.as_str() {
            "link" => Work::Link(any("bucket")?, any("tag")?),
            "map" => Work::Map(Function::mapper(&function_name(all)?)?.0),
            _ => Work::Reduce(Function::reducer(&function_name(all)?, &fields["arg"])?),
        };
        if fields["arg"].to_string().len() > ARGUMENT_BYTES_MAX {
            return Err(wrong(format!("\"arg\" has at most {ARGUMENT_BYTES_MAX} bytes")));
        }
        let is_kept = match &fields["keep"] {
            Value::Null => is_last,
            keep => keep.as_bool().ok_or_else(|| wrong(r#""keep" must be true or false"#))?,
        };
        Ok(Self { work, argument: fields["arg"].clone(), is_kept })
    }
}

fn function_name(all: &Map<String, Value>) -> Result<String, KvInputError> {
    const INSTEAD: &str = "name a built-in function, or register one in Rust (docs/mapreduce.md)";
    let has_source =
        ["source", "bucket", "key"].iter().any(|name| all.get(*name).is_some_and(|of| !of.is_null()));
    match (text(all, "language")?, text(all, "module")?.zip(text(all, "function")?), text(all, "name")?) {
        // Riak's clients know by this word that Erlang source is not allowed.
        (Some("erlang"), ..) if has_source => {
            Err(wrong(format!("worker_startup_failed: Erlang source is not run here; {INSTEAD}")))
        }
        _ if has_source => Err(wrong(format!("JavaScript source is not run here; {INSTEAD}"))),
        (None | Some("erlang" | "javascript" | "rust"), Some((module, function)), None) => {
            Ok(format!("{module}:{function}"))
        }
        (None | Some("erlang" | "javascript" | "rust"), None, Some(name)) => Ok(name.to_owned()),
        _ => Err(wrong(
            r#"a phase has "module" and "function", or "name"; its language is erlang, javascript or rust"#,
        )),
    }
}

#[cfg(test)]
mod tests;
