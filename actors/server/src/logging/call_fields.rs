//! Adds the call to a line that an author's code has logged: its module, key, method, run, step, request and trace.

use serde_json::Value;

/// Appends the fields to a formatted line. In JSON they are one object, so that none collides with a field of the line.
pub(super) fn append(line: &mut Vec<u8>, fields: &[(&str, String)]) {
    let is_json = line.starts_with(b"{");
    let ending = if is_json { "}\n" } else { "\n" };
    if fields.is_empty() || !line.ends_with(ending.as_bytes()) {
        return;
    }

    // Both forms escape line ends and control characters, so a key cannot forge a line.
    let shown = |(name, value): &(&str, String)| match is_json {
        true => format!("\"{name}\":{}", Value::from(value.as_str())),
        false => format!(" {name}={value:?}"),
    };
    let shown = Vec::from_iter(fields.iter().map(shown));
    let added = if is_json { format!(",\"call\":{{{}}}", shown.join(",")) } else { shown.concat() };

    let end = line.len() - ending.len();
    line.splice(end..end, added.bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_stays_a_text() {
        let with_fields = |line: &str| {
            let mut line = line.as_bytes().to_vec();
            append(&mut line, &[("module", "orders".to_owned()), ("key", "a\"\n\u{1b}".to_owned())]);
            String::from_utf8(line).unwrap()
        };

        let json: Value = serde_json::from_str(&with_fields("{\"key\":1}\n")).unwrap();
        assert_eq!(
            json,
            serde_json::json!({ "key": 1, "call": { "module": "orders", "key": "a\"\n\u{1b}" } })
        );
        assert_eq!(with_fields("INFO paid\n"), "INFO paid module=\"orders\" key=\"a\\\"\\n\\u{1b}\"\n");
    }
}
