//! Bytes in the values of a job. Those are JSON, whose texts must be UTF-8. Other bytes become an object with one
//! reserved name, so that a key reaches the next phase unchanged.
//!
//! Reserved names begin with NUL. A client's name that does so has a second NUL within the job.

use crate::context::{from_base64, to_base64};
use serde_json::{Value, json};

const NAME: &str = "\0bytes";
const RESERVED_IN_JSON: &str = r#""\u0000"#;

/// A text, if the bytes are UTF-8.
pub fn to_value(bytes: &[u8]) -> Value {
    std::str::from_utf8(bytes).map_or_else(|_| json!({ NAME: to_base64(bytes) }), Value::from)
}

/// The reverse of [`to_value`].
pub fn from_value(value: &Value) -> Option<Vec<u8>> {
    match value {
        Value::String(text) => Some(text.as_str().into()),
        Value::Object(all) if all.len() == 1 => from_base64(all.get(NAME)?.as_str()?),
        _ => None,
    }
}

/// Parses a client's JSON.
pub(super) fn from_plain_json(bytes: &[u8]) -> serde_json::Result<Value> {
    fn escape(value: &mut Value) {
        match value {
            Value::Array(all) => all.iter_mut().for_each(escape),
            Value::Object(all) => {
                all.values_mut().for_each(escape);
                if all.keys().any(|name| name.starts_with('\0')) {
                    let escaped =
                        |name: String| if name.starts_with('\0') { format!("\0{name}") } else { name };
                    *all =
                        std::mem::take(all).into_iter().map(|(name, value)| (escaped(name), value)).collect();
                }
            }
            _ => {}
        }
    }

    let mut value = serde_json::from_slice(bytes)?;
    escape(&mut value);
    Ok(value)
}

/// A name as the client wrote it.
pub fn plain_name(name: &str) -> &str {
    name.strip_prefix('\0').filter(|rest| rest.starts_with('\0')).unwrap_or(name)
}

/// A result as clients of JSON get it: with U+FFFD in place of bytes that are not UTF-8.
pub fn to_plain_json(text: String) -> String {
    fn replace(value: &mut Value) {
        match (from_value(value), value) {
            (Some(bytes), value) => *value = String::from_utf8_lossy(&bytes).into(),
            (None, Value::Array(all)) => all.iter_mut().for_each(replace),
            (None, Value::Object(all)) => {
                all.values_mut().for_each(replace);
                *all = std::mem::take(all)
                    .into_iter()
                    .map(|(name, value)| (plain_name(&name).to_owned(), value))
                    .collect();
            }
            _ => {}
        }
    }

    let Some(Ok(mut value)) = text.contains(RESERVED_IN_JSON).then(|| serde_json::from_str(&text)) else {
        return text;
    };
    replace(&mut value);
    value.to_string()
}
