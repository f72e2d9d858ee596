//! What only this repository's tests use.

use serde_json::Value;

/// Whether `now` matches `before`. JSON objects in `now` may have additional fields.
pub fn says_as_much(now: &Value, before: &Value) -> bool {
    match before {
        Value::Object(before) => before.iter().all(|(name, value)| says_as_much(&now[name], value)),
        Value::Array(before) => now.as_array().is_some_and(|now| {
            now.len() == before.len() && now.iter().zip(before).all(|(now, before)| says_as_much(now, before))
        }),
        _ => now == before,
    }
}
