//! Changes of properties by clients and operators, in Riak's JSON format. A change is applied as a whole or not at all,
//! and the error names every invalid property. This module does not know where properties are stored.

use super::{BucketProps, Datatype, SyncOnWrite};
use crate::limits::TTL_SECONDS_MAX;
use ringwork_core::routing::quorum::Count;
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::fmt;

/// The only supported hash function for keys.
pub(super) const KEYFUN: (&str, &str) = ("riak_core_util", "chash_std_keyfun");
/// The only supported function for links.
pub(super) const LINKFUN: (&str, &str) = ("riak_kv_wm_link_walker", "mapreduce_linkfun");
/// The only supported hook. It indexes objects for Riak Search 1.
const SEARCH_HOOK: (&str, &str) = ("riak_search_kv_hook", "precommit");
/// The maximum size of a document with properties. All properties together are much smaller.
pub const PROPS_BYTES_MAX: usize = 16 * 1024;
/// Length of the name of an index.
const INDEX_NAME_BYTES_MAX: usize = 256;
const UNKNOWN: &str = "unknown";
/// The maximum number of unknown properties that an error names, so that clients cannot cause large answers.
const UNKNOWN_NAMED_MAX: usize = 16;
/// The maximum number of characters of such a name in an error. No property has a longer name.
const NAME_SHOWN_MAX: usize = 64;
/// Clocks are never pruned, so every number that clients can represent is accepted.
const CLOCK_LIMIT_MAX: u64 = u32::MAX as u64;

/// The object of a change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Target {
    /// A type that is being created, or that is not active yet.
    NewType,
    /// An active type.
    ActiveType,
    /// A bucket.
    Bucket,
}

/// The error for one property.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Problem {
    /// Riak's word for the error, if it has one.
    pub word: &'static str,
    /// A description of valid values.
    pub expected: String,
}

/// The errors for each property. Of the unknown properties only the first ones are included, with shortened names.
/// Nothing was changed.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PropProblems(pub BTreeMap<String, Problem>);

impl PropProblems {
    /// The errors in Riak's format: an object from property to word.
    pub fn to_json(&self) -> Value {
        self.0
            .iter()
            .map(|(name, problem)| (name.clone(), Value::from(problem.word)))
            .collect::<Map<_, _>>()
            .into()
    }

    pub(crate) fn add(&mut self, name: &str, (word, expected): (&'static str, String)) {
        let unknown = self.0.values().filter(|problem| problem.word == UNKNOWN).count();
        if word != UNKNOWN || unknown < UNKNOWN_NAMED_MAX {
            let name = name.chars().take(NAME_SHOWN_MAX).collect();
            self.0.entry(name).or_insert(Problem { word, expected });
        }
    }
}

impl fmt::Display for PropProblems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (place, (name, problem)) in self.0.iter().enumerate() {
            write!(f, "{}{name}: {}", if place == 0 { "" } else { "; " }, problem.expected)?;
        }
        Ok(())
    }
}

impl std::error::Error for PropProblems {}

/// The error for a document without properties. Nothing was changed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PropsDocumentError {
    /// It is too large.
    #[error("the properties have {0} bytes: at most {PROPS_BYTES_MAX} are allowed")]
    TooLong(usize),
    /// It is not JSON.
    #[error("the properties are not JSON: {0}")]
    Json(String),
    /// It does not have the expected form.
    #[error("expected a document of the form {{\"props\": {{…}}}}")]
    Form,
}

/// Returns the properties in a document from a client.
pub fn read_document(bytes: &[u8]) -> Result<Map<String, Value>, PropsDocumentError> {
    if bytes.len() > PROPS_BYTES_MAX {
        return Err(PropsDocumentError::TooLong(bytes.len()));
    }
    let document: Value =
        serde_json::from_slice(bytes).map_err(|error| PropsDocumentError::Json(error.to_string()))?;
    match document {
        Value::Object(mut document) => match document.remove("props") {
            Some(Value::Object(props)) => Ok(props),
            _ => Err(PropsDocumentError::Form),
        },
        _ => Err(PropsDocumentError::Form),
    }
}

/// The properties that were set for a type or a bucket, by name, with valid values. The others come from the type or
/// from the defaults, and follow their changes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Overrides(BTreeMap<String, Value>);

/// The entry with the lowest number of replicas that there has ever been, if it is lower than the current one. It is
/// not a property: clients cannot see or set it.
const LEAST_N_VAL: &str = "least_n_val";

/// Riak's word for the error, and a description of valid values.
type Wrong = (&'static str, String);

fn number(value: &Value, low: u64, high: u64) -> Result<u64, Wrong> {
    let wrong =
        |word| (word, format!("a whole number from {low} to {high} is expected, not {}", shown(value)));
    let number = value.as_u64().ok_or_else(|| wrong("not_integer"))?;
    if (low..=high).contains(&number) { Ok(number) } else { Err(wrong("not_valid")) }
}

fn truth(value: &Value) -> Result<bool, Wrong> {
    // riak-js and the gateways for protocol buffers send booleans as strings.
    let word = value.as_str().and_then(|word| word.parse().ok());
    value
        .as_bool()
        .or(word)
        .ok_or_else(|| ("not_boolean", format!("true or false is expected, not {}", shown(value))))
}

fn count(value: &Value, low: usize) -> Result<Count, Wrong> {
    let parsed = match value {
        Value::String(word) => word.parse().ok(),
        value => value.as_u64().and_then(|number| usize::try_from(number).ok()).map(Count::Exactly),
    };
    let wrong = || {
        let expected =
            format!("one, quorum, all or a whole number from {low} is expected, not {}", shown(value));
        ("not_valid", expected)
    };
    parsed.filter(|count| !matches!(count, Count::Exactly(number) if *number < low)).ok_or_else(wrong)
}

fn modfun(value: &Value, (module, function): (&str, &str)) -> Result<(), Wrong> {
    if value.get("mod").and_then(Value::as_str) == Some(module)
        && value.get("fun").and_then(Value::as_str) == Some(function)
    {
        return Ok(());
    }
    Err(("not_valid", format!("only {{\"mod\": \"{module}\", \"fun\": \"{function}\"}} is there")))
}

fn hooks(value: &Value, known: Option<(&str, &str)>) -> Result<Vec<Value>, Wrong> {
    let none = || ("not_valid", "a list of hooks is expected".to_owned());
    let list = value.as_array().ok_or_else(none)?;
    for hook in list {
        let known = known.is_some_and(|known| modfun(hook, known).is_ok());
        if !known {
            return Err((
                "not_valid",
                format!("there is no hook {}: hooks of Erlang are not run here", shown(hook)),
            ));
        }
    }
    Ok(list.clone())
}

/// The beginning of a value, for an error message.
fn shown(value: &Value) -> String {
    let text = value.to_string();
    let cut: String = text.chars().take(40).collect();
    if cut.len() < text.len() { format!("{cut}…") } else { cut }
}

/// Sets one property, or returns what is wrong with its value.
fn put(props: &mut BucketProps, name: &str, value: &Value) -> Result<(), Wrong> {
    let size = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
    match name {
        "n_val" => props.n_val = size(number(value, 1, ringwork_core::limits::N_VAL_MAX as u64)?),
        "r" => props.r = count(value, 1)?,
        "w" => props.w = count(value, 1)?,
        "dw" => props.dw = count(value, 0)?,
        "rw" => props.rw = count(value, 1)?,
        "pr" => props.pr = count(value, 0)?,
        "pw" => props.pw = count(value, 0)?,
        "node_confirms" => {
            props.node_confirms = size(number(value, 0, ringwork_core::limits::N_VAL_MAX as u64)?);
        }
        "allow_mult" => props.allow_mult = truth(value)?,
        "last_write_wins" => props.last_write_wins = truth(value)?,
        "notfound_ok" => props.notfound_ok = truth(value)?,
        "basic_quorum" => props.basic_quorum = truth(value)?,
        "dvv_enabled" => props.dvv_enabled = truth(value)?,
        "write_once" => props.write_once = truth(value)?,
        "sync_on_write" => {
            props.sync_on_write = match value.as_str() {
                Some("backend") => SyncOnWrite::Backend,
                Some("one") => SyncOnWrite::One,
                Some("all") => SyncOnWrite::All,
                _ => {
                    return Err((
                        "not_valid",
                        format!("backend, one or all is expected, not {}", shown(value)),
                    ));
                }
            }
        }
        "small_vclock" => props.small_vclock = number(value, 0, CLOCK_LIMIT_MAX)?,
        "big_vclock" => props.big_vclock = number(value, 0, CLOCK_LIMIT_MAX)?,
        "young_vclock" => props.young_vclock = number(value, 0, CLOCK_LIMIT_MAX)?,
        "old_vclock" => props.old_vclock = number(value, 0, CLOCK_LIMIT_MAX)?,
        "precommit" => props.precommit = hooks(value, Some(SEARCH_HOOK))?,
        "postcommit" => props.postcommit = hooks(value, None)?,
        "chash_keyfun" => modfun(value, KEYFUN)?,
        "linkfun" => modfun(value, LINKFUN)?,
        "datatype" => {
            let found = Datatype::ALL.into_iter().find(|datatype| value.as_str() == Some(datatype.word()));
            let wrong =
                || ("not_valid", format!("counter, set, gset, map or hll is expected, not {}", shown(value)));
            props.datatype = Some(found.ok_or_else(wrong)?);
        }
        "hll_precision" => props.hll_precision = number(value, 4, 16)?,
        "search" => props.search = truth(value)?,
        "search_index" => match value.as_str() {
            Some("_dont_index_" | "") => props.search_index = None,
            Some(index) if index.len() <= INDEX_NAME_BYTES_MAX => props.search_index = Some(index.to_owned()),
            _ => return Err(("not_valid", "the name of an index is expected, or _dont_index_".to_owned())),
        },
        "repl" => match value {
            Value::Bool(_) => props.repl = value.clone(),
            Value::String(word)
                if ["realtime", "fullsync", "both", "true", "false"].contains(&word.as_str()) =>
            {
                props.repl = value.clone();
            }
            _ => return Err(("not_valid", "true, false, realtime, fullsync or both is expected".to_owned())),
        },
        // `directory::ttl` reads it.
        "ttl" => {
            number(value, 0, TTL_SECONDS_MAX).map_err(|(word, expected)| {
                (word, format!("{expected}; it counts seconds, and 0 means no expiry"))
            })?;
        }
        "consistent" => {
            if truth(value)? {
                return Err(("not_valid", "there are no strongly consistent buckets here".to_owned()));
            }
        }
        _ => return Err((UNKNOWN, "there is no such property".to_owned())),
    }
    Ok(())
}

/// Whether clients only read this name and may send it back, but cannot change it.
fn is_only_shown(name: &str, target: Target) -> bool {
    name == "name" || (target != Target::Bucket && matches!(name, "active" | "claimant"))
}

impl Overrides {
    /// Whether no properties were set.
    pub fn is_empty(&self) -> bool {
        self.0.keys().all(|name| name == LEAST_N_VAL)
    }

    fn replicas(&self, name: &str) -> Option<usize> {
        self.get(name)?.as_u64().and_then(|n| usize::try_from(n).ok())
    }

    /// The number of replicas that is set now.
    pub(crate) fn n_val(&self) -> Option<usize> {
        self.replicas("n_val")
    }

    /// The time to live that is set, in seconds.
    pub(crate) fn ttl(&self) -> Option<u64> {
        self.get("ttl")?.as_u64()
    }

    /// The lowest number of replicas that was ever set, as far as it is remembered here; `None` if none was.
    pub fn least_n_val(&self) -> Option<usize> {
        let ever = [self.replicas("n_val"), self.replicas(LEAST_N_VAL)];
        ever.into_iter().flatten().min()
    }

    /// Adds the lowest earlier number of replicas.
    pub fn remembering(mut self, least: Option<usize>) -> Self {
        let now = self.replicas("n_val");
        if let Some(least) = least.filter(|least| now.is_none_or(|now| *least < now)) {
            self.0.insert(LEAST_N_VAL.to_owned(), least.into());
        }
        self
    }

    /// Returns a property that was set.
    pub fn get(&self, name: &str) -> Option<&Value> {
        self.0.get(name)
    }

    pub(super) fn apply(&self, props: &mut BucketProps) {
        for (name, value) in &self.0 {
            // The value was valid when it was set. If it was set by a later release and is unknown here, it is kept
            // without effect.
            let _ = put(props, name, value);
        }
    }

    /// Encodes the properties for storage.
    pub fn to_bytes(&self) -> Vec<u8> {
        Value::from_iter(self.0.clone()).to_string().into_bytes()
    }

    /// Decodes stored properties. If they are unreadable, none are set, and an operator can set them again.
    pub fn from_bytes(bytes: &[u8]) -> Self {
        match serde_json::from_slice(bytes) {
            Ok(Value::Object(given)) => Self(given.into_iter().collect()),
            _ => Self::default(),
        }
    }

    /// Returns these properties with the requested changes, or all errors. `now` has the effective properties, and
    /// `n_val_max` is the number of replicas of the service.
    pub fn change(
        &self,
        asked: &Map<String, Value>,
        now: &BucketProps,
        target: Target,
        n_val_max: usize,
    ) -> Result<Self, PropProblems> {
        let mut problems = PropProblems::default();
        let (mut after, mut given) = (now.clone(), self.clone());
        for (name, value) in asked.iter().filter(|(name, _)| !is_only_shown(name, target)) {
            match put(&mut after, name, value) {
                Ok(()) if name == "consistent" => {}
                Ok(()) => _ = given.0.insert(name.clone(), value.clone()),
                Err(wrong) => problems.add(name, wrong),
            }
        }

        // Older clients switch Riak Search 1 on and off by its hook.
        if after.precommit.is_empty() != now.precommit.is_empty() && after.search == now.search {
            after.search = !after.precommit.is_empty();
            given.0.insert("search".to_owned(), after.search.into());
        }

        check_together(asked, now, &after, n_val_max, &mut problems);
        check_immutable(now, &after, target, &mut problems);
        if problems.0.is_empty() { Ok(given) } else { Err(problems) }
    }
}

/// Checks the properties together. If possible, the error is reported for a property that the client has sent.
fn check_together(
    asked: &Map<String, Value>,
    now: &BucketProps,
    after: &BucketProps,
    n_val_max: usize,
    problems: &mut PropProblems,
) {
    if after.n_val > n_val_max && after.n_val != now.n_val {
        let expected = format!("a bucket has at most as many replicas as the service, which has {n_val_max}");
        problems.add("n_val", ("not_valid", expected));
    }

    let n = after.n_val;
    // A search asks as few nodes as can have all objects, and counts on every object having all replicas.
    let indexed = after.search || after.search_index.is_some();
    if indexed
        && n < n_val_max
        && (asked.contains_key("search_index")
            || asked.contains_key("search")
            || after.search != now.search
            || n != now.n_val)
    {
        let expected = format!("objects with a search index have n_val = {n_val_max}, as the index");
        problems
            .add(if asked.contains_key("n_val") { "n_val" } else { "search_index" }, ("not_valid", expected));
    }

    let counts = [
        ("r", after.r),
        ("w", after.w),
        ("dw", after.dw),
        ("rw", after.rw),
        ("pr", after.pr),
        ("pw", after.pw),
        ("node_confirms", Count::Exactly(after.node_confirms)),
    ];
    for (name, count) in counts.into_iter().filter(|(_, count)| count.of(n) > n) {
        let at_fault = if asked.contains_key(name) { name } else { "n_val" };
        problems.add(at_fault, ("not_valid", format!("{name} = {} of n_val = {n} cannot be", count.of(n))));
    }

    if let Some(datatype) = after.datatype {
        let word = datatype.word();
        if !after.allow_mult {
            problems.add("allow_mult", ("must_be_true", format!("must be true with datatype {word}")));
        }
        if asked.get("ttl").and_then(Value::as_u64) > Some(0) {
            problems
                .add("ttl", ("not_valid", format!("only plain values can expire, not the datatype {word}")));
        }
        if after.write_once {
            problems.add("write_once", ("not_valid", format!("must be false with datatype {word}")));
        }
        if after.last_write_wins {
            problems.add("last_write_wins", ("not_valid", format!("must be false with datatype {word}")));
        }
    }
}

/// Checks the properties that cannot change after creation, because data was written according to them.
fn check_immutable(now: &BucketProps, after: &BucketProps, target: Target, problems: &mut PropProblems) {
    if target == Target::NewType {
        return;
    }
    if after.datatype != now.datatype {
        let expected = "the data type is given when a type is created, and stays".to_owned();
        problems.add("datatype", ("immutable", expected));
    }
    if after.write_once != now.write_once {
        let expected = "whether keys are written once is given when a type is created, and stays".to_owned();
        problems.add("write_once", ("immutable", expected));
    }
    if after.hll_precision > now.hll_precision {
        let expected = format!("the precision may become smaller, and is {}", now.hll_precision);
        problems.add("hll_precision", ("immutable", expected));
    }
}

#[cfg(test)]
mod tests;
