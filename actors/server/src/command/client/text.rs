//! Encodes text for URLs and escapes it for terminals, which interpret control characters. All text is treated as
//! untrusted.

use serde_json::Value;
use std::borrow::Cow;
use std::fmt::Write as _;

/// Maximum number of characters quoted from an external message.
const EXPLANATION_CHARS_MAX: usize = 400;

/// Encodes `text` as a path segment or query value. Every byte except RFC 3986's unreserved characters is encoded. So
/// are `.` and `..`, which proxies would resolve as relative paths.
pub fn percent_encode(text: &str) -> String {
    if matches!(text, "." | "..") {
        return "%2E".repeat(text.len());
    }
    ringwork_http::percent::encode(text.as_bytes())
}

/// Builds a query string with its leading `?`. Returns an empty string if there are no parameters.
pub fn query_string(parameters: &[(&str, String)]) -> String {
    let mut query = String::new();
    for (name, value) in parameters {
        query.push(if query.is_empty() { '?' } else { '&' });
        query.push_str(name);
        query.push('=');
        query.push_str(&percent_encode(value));
    }
    query
}

/// Whether `character` could control a terminal or mislead a reader: control characters (C0, DEL, C1), line separators,
/// and bidirectional or zero-width marks.
fn needs_escaping(character: char) -> bool {
    let hides = matches!(character, '\u{200b}'..='\u{200f}' | '\u{2060}'..='\u{206f}' | '\u{feff}');
    let turns = matches!(character, '\u{2028}'..='\u{202e}');
    character.is_control() || hides || turns
}

/// Escapes `text` so that it prints on one line and cannot control a terminal.
pub fn printable(text: &str) -> Cow<'_, str> {
    if !text.contains(needs_escaping) {
        return Cow::Borrowed(text);
    }
    let mut shown = String::with_capacity(text.len() + 16);
    for character in text.chars() {
        if needs_escaping(character) {
            shown.extend(character.escape_default());
        } else {
            shown.push(character);
        }
    }
    Cow::Owned(shown)
}

/// Formats `value` as one line of JSON. JSON allows DEL and the C1 controls unescaped, but some terminals interpret
/// them, so they are escaped too. The value is unchanged.
pub fn json_line(value: &Value) -> String {
    let line = value.to_string();
    if !line.contains(needs_escaping) {
        return line;
    }
    let mut shown = String::with_capacity(line.len() + 16);
    for character in line.chars() {
        if needs_escaping(character) {
            // All of these are below 2¹⁶, so four digits suffice.
            let _ = write!(shown, "\\u{:04x}", u32::from(character));
        } else {
            shown.push(character);
        }
    }
    shown
}

/// Escapes and truncates external text for use in a one-line message.
pub fn explanation(text: &str) -> String {
    let short: String = text.chars().take(EXPLANATION_CHARS_MAX).collect();
    let mut shown = printable(&short).into_owned();
    if short.len() < text.len() {
        shown.push('…');
    }
    shown
}
