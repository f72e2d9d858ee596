//! The arguments of a read in a query, and their description. A list of plain values repeats its parameter, as
//! generated clients do. Anything else that is nested is one parameter with JSON. A text always stays a text.

use super::Problem;
use super::input::Query;
use super::problem::quoted;
use schemars::SchemaGenerator;
use serde_json::{Value, json};
use std::collections::{BTreeMap, VecDeque};

/// A type can refer to itself.
const REFERENCES_MAX: usize = 16;

/// How an argument is written.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Form {
    /// A number, a text or a boolean.
    Plain,
    /// A list of those.
    List,
    /// Anything else.
    Json,
    /// Its type has no schema.
    Open,
}

impl Form {
    /// The form for the schema of an argument.
    pub fn of(schema: &Value, generator: &SchemaGenerator) -> Self {
        Self::within(schema, generator, REFERENCES_MAX)
    }

    fn within(schema: &Value, generator: &SchemaGenerator, depth: usize) -> Self {
        let Some(depth) = depth.checked_sub(1) else { return Self::Json };
        let of = |schema| Self::within(schema, generator, depth);
        if let Some(reference) = schema["$ref"].as_str() {
            let name = reference.rsplit('/').next().unwrap_or_default();
            return generator.definitions().get(name).map_or(Self::Json, of);
        }
        if let Some(choices) = schema["anyOf"].as_array().or(schema["oneOf"].as_array()) {
            return choices.iter().map(of).max().unwrap_or(Self::Plain);
        }

        let types = &schema["type"];
        let is =
            |name: &str| *types == name || types.as_array().is_some_and(|all| all.contains(&json!(name)));
        match () {
            () if is("array") && of(&schema["items"]) == Self::Plain => Self::List,
            () if is("array") || is("object") => Self::Json,
            () if types.is_null() && schema["enum"].is_null() && schema["const"].is_null() => Self::Open,
            () => Self::Plain,
        }
    }

    /// The schema of the parameter.
    pub fn described(self, schema: Value) -> Value {
        match self {
            Self::Plain | Self::List => schema,
            Self::Json => {
                json!({ "type": "string", "description": "Written as JSON", "contentSchema": schema })
            }
            Self::Open => json!({ "type": "string", "description": "A list or a struct is written as JSON" }),
        }
    }

    /// What the texts of a parameter can mean, the most likely first.
    fn meanings(self, texts: &[&str]) -> VecDeque<Value> {
        let parsed = |text: &str| {
            serde_json::from_str(text).ok().or_else(|| number_in(text)).unwrap_or_else(|| json!(text))
        };
        let as_lists = [json!(texts), texts.iter().copied().map(parsed).collect()];
        match (texts, self) {
            // Earlier releases took a list only as JSON.
            ([text], Self::List) => {
                let whole = parsed(text);
                let (first, last) = if whole.is_array() { (Some(whole), None) } else { (None, Some(whole)) };
                first.into_iter().chain(as_lists).chain(last).collect()
            }
            ([text], Self::Json) => [parsed(text), json!(text)].into(),
            ([text], Self::Open) if text.starts_with(['{', '[']) => [parsed(text), json!(text)].into(),
            ([text], _) => [json!(text), parsed(text)].into(),
            _ => as_lists.into(),
        }
    }
}

/// A number that JSON would write in another way, such as `007` or `.5`.
fn number_in(text: &str) -> Option<Value> {
    let integer = text.parse().ok().and_then(serde_json::Number::from_i128);
    integer.or_else(|| serde_json::Number::from_f64(text.parse().ok()?)).map(Value::Number)
}

/// Why arguments do not fit their types: the path to the value, which begins with the argument, and the message.
pub type Mismatch = (Vec<String>, String);

/// Reads the arguments, each with its form and whether it is required. Only their types tell a text from a number, so
/// the next meaning of a parameter is tried when one does not fit. It also returns the JSON that was read.
pub fn from_query<M>(
    query: &Query,
    described: &[(&str, Form, bool)],
    deserialize: fn(&Value) -> Result<M, Mismatch>,
) -> Result<(M, Value), Problem> {
    let mut meanings = BTreeMap::new();
    for &(name, form, is_required) in described {
        let texts = query.all(name);
        if texts.len() > 1 && matches!(form, Form::Plain | Form::Json) {
            let why = format!("the query parameter {name} is given twice");
            return Err(Problem::bad_request("doubled-parameter", why));
        }
        // An empty list has no parameter.
        if !texts.is_empty() || form == Form::List && is_required {
            meanings.insert(name, form.meanings(&texts));
        }
    }

    let mut earlier: Option<Mismatch> = None;
    loop {
        let given = Value::from_iter(meanings.iter().map(|(name, meanings)| (*name, meanings[0].clone())));
        let mismatch = match deserialize(&given) {
            Ok(arguments) => return Ok((arguments, given)),
            Err(mismatch) => mismatch,
        };

        // An error in an element of a list says more than that the last meaning is no list.
        let is_deeper = |path: &[String]| path.first() == mismatch.0.first() && path.len() > mismatch.0.len();
        let deeper = earlier.take().filter(|(path, _)| is_deeper(path));
        let (path, message) = &*earlier.insert(deeper.unwrap_or(mismatch));

        let others =
            path.first().and_then(|name| meanings.get_mut(name.as_str())).filter(|others| others.len() > 1);
        if others.and_then(VecDeque::pop_front).is_none() {
            let names = Vec::from_iter(described.iter().map(|(name, ..)| *name)).join(", ");
            let why = format!("{}; the parameters are: {names}", quoted(message));
            return Err(Problem::bad_request("bad-parameter", why));
        }
    }
}
