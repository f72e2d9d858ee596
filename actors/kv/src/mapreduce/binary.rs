//! Bytes in the values of a job. Those are JSON, whose texts must be UTF-8. Other bytes become an object with one
//! reserved name, so that a key reaches the next phase unchanged.

use crate::context::{from_base64, to_base64};
use serde_json::{Value, json};

const NAME: &str = "\0bytes";
const NAME_IN_JSON: &str = r#""\u0000bytes""#;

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

/// A result as clients of JSON get it: with U+FFFD in place of bytes that are not UTF-8.
pub fn to_plain_json(text: String) -> String {
    fn replace(value: &mut Value) {
        match (from_value(value), value) {
            (Some(bytes), value) => *value = String::from_utf8_lossy(&bytes).into(),
            (None, Value::Array(all)) => all.iter_mut().for_each(replace),
            (None, Value::Object(all)) => all.values_mut().for_each(replace),
            _ => {}
        }
    }

    let Some(Ok(mut value)) = text.contains(NAME_IN_JSON).then(|| serde_json::from_str(&text)) else {
        return text;
    };
    replace(&mut value);
    value.to_string()
}
