//! Writes the schemas of schemars as types of TypeScript.

use crate::percent;
use serde_json::{Map, Value, json};

const SMALL_INTEGERS: [&str; 6] = ["int8", "int16", "int32", "uint8", "uint16", "uint32"];

fn is_identifier(name: &str) -> bool {
    name.starts_with(|first: char| !first.is_ascii_digit())
        && name.chars().all(|it| it.is_ascii_alphanumeric() || it == '_')
}

/// The name of a field, in quotes if it needs them.
pub fn property(name: &str) -> String {
    if is_identifier(name) { name.to_owned() } else { json!(name).to_string() }
}

/// Other names could be keywords, or hide the one name that the types use.
fn type_name(name: &str) -> String {
    if is_identifier(name) && name.starts_with(char::is_uppercase) && name != "Int64" {
        return name.to_owned();
    }
    let escaped = name
        .chars()
        .map(|it| if it.is_ascii_alphanumeric() { it.into() } else { format!("${:x}", it as u32) });
    format!("_{}", String::from_iter(escaped))
}

/// A documentation comment on one line.
pub fn comment(text: &str) -> String {
    format!("/** {} */", text.replace("*/", "*\\/").replace(['\n', '\r'], " "))
}

/// A namespace with a type for each definition.
pub fn declarations(namespace: &str, definitions: &Map<String, Value>) -> String {
    let lines = definitions.iter().map(|(name, schema)| {
        let about =
            schema["description"].as_str().map(|text| format!("  {}\n", comment(text))).unwrap_or_default();
        format!("{about}  type {} = {};\n", type_name(name), type_of(schema, ""))
    });
    format!("export declare namespace {namespace} {{\n{}}}\n", String::from_iter(lines))
}

fn joined(parts: impl Iterator<Item = String>, operator: &str, without_any: &str) -> String {
    match &Vec::from_iter(parts)[..] {
        [] => without_any.to_owned(),
        [only] => only.clone(),
        several => format!("({})", several.join(operator)),
    }
}

fn union(parts: impl Iterator<Item = String>) -> String {
    joined(parts, " | ", "never")
}

/// `namespace` precedes the names of other types.
pub fn type_of(schema: &Value, namespace: &str) -> String {
    let inner = |schema| type_of(schema, namespace);
    let plain = |kind: &Value| of_kind(kind.as_str().unwrap_or_default(), schema, namespace);

    let own = match (schema.get("const"), &schema["enum"], &schema["type"]) {
        (Some(value), ..) => Some(value.to_string()),
        (_, Value::Array(values), _) => Some(union(values.iter().map(Value::to_string))),
        (.., Value::Array(kinds)) => Some(union(kinds.iter().map(plain))),
        (.., kind) => kind.is_string().then(|| plain(kind)),
    };
    let named = schema["$ref"].as_str().and_then(|pointer| pointer.rsplit('/').next()).map(|name| {
        let name =
            String::from_utf8_lossy(&percent::decode(name, false)).replace("~1", "/").replace("~0", "~");
        format!("{namespace}{}", type_name(&name))
    });

    let choices = ["oneOf", "anyOf"]
        .into_iter()
        .filter_map(|word| Some(union(schema[word].as_array()?.iter().map(inner))));
    let parts = own
        .into_iter()
        .chain(named)
        .chain(choices)
        .chain(schema["allOf"].as_array().into_iter().flatten().map(inner));
    joined(parts, " & ", if *schema == false { "never" } else { "unknown" })
}

fn of_kind(kind: &str, schema: &Value, namespace: &str) -> String {
    let inner = |schema| type_of(schema, namespace);
    match (kind, schema["prefixItems"].as_array()) {
        ("integer", _) if SMALL_INTEGERS.iter().any(|format| schema["format"] == *format) => {
            "number".to_owned()
        }
        ("integer", _) => "Int64".to_owned(),
        ("array", Some(fields)) => format!("[{}]", Vec::from_iter(fields.iter().map(inner)).join(", ")),
        ("array", None) => format!("{}[]", inner(&schema["items"])),
        ("object", _) => object(schema, namespace),
        ("string" | "number" | "boolean" | "null", _) => kind.to_owned(),
        _ => "unknown".to_owned(),
    }
}

fn object(schema: &Value, namespace: &str) -> String {
    let is_required =
        |name: &str| schema["required"].as_array().is_some_and(|all| all.iter().any(|it| it == name));
    let mut fields =
        Vec::from_iter(schema["properties"].as_object().into_iter().flatten().map(|(name, field)| {
            format!(
                "{}{}: {}",
                property(name),
                if is_required(name) { "" } else { "?" },
                type_of(field, namespace)
            )
        }));

    let by_pattern = schema["patternProperties"].as_object().and_then(|patterns| patterns.values().next());
    if let Some(others) = by_pattern.or(schema.get("additionalProperties")).filter(|others| **others != false)
    {
        // The signature has to cover the named fields, too.
        let value = if fields.is_empty() { type_of(others, namespace) } else { "unknown".to_owned() };
        fields.push(format!("[key: string]: {value}"));
    }
    if fields.is_empty() { "object".to_owned() } else { format!("{{ {} }}", fields.join("; ")) }
}
