//! Keeps the digits of numbers in JSON. The JSON library turns a number that is no integer of 64 bits into a float,
//! which rounds long ones. So these are put into quotes before it reads them.

use serde::de::IgnoredAny;
use serde_json::Number;
use std::borrow::Cow;

/// A float keeps this many digits in any case.
const SAFE_DIGITS: usize = 15;
/// A name is looked up for each number in its list, so a longer one counts as none. No field has such a name.
const NAME_BYTES_MAX: usize = 1024;

/// Puts the numbers into quotes that would be rounded. Where `is_text` holds for the name before a number and for the
/// number, also one that would only be spelled differently, such as `1.10`. Names in `operations` do not count. Invalid
/// JSON stays invalid, and all lines keep their numbers.
pub fn with_all_digits<'a>(
    json: &'a [u8],
    operations: &[&str],
    is_text: impl Fn(&str, &[u8]) -> bool,
) -> Cow<'a, [u8]> {
    let (mut changed, mut copied) = (Vec::new(), 0);
    let (mut at, mut text, mut name) = (0, &json[..0], &json[..0]);
    while let Some(byte) = json.get(at) {
        let rest = &json[at..];
        let length = match byte {
            b'"' => {
                text = &rest[1..closing_quote(rest)];
                text.len() + 2
            }
            b':' if !operations.iter().any(|operation| operation.as_bytes() == text) => {
                name = if text.len() <= NAME_BYTES_MAX { text } else { &[] };
                1
            }
            b'-' | b'0'..=b'9' => {
                let length = rest.iter().take_while(|byte| b"0123456789+-.eE".contains(byte)).count();
                if would_change(&rest[..length], || is_text(&String::from_utf8_lossy(name), &rest[..length]))
                {
                    changed.extend([&json[copied..at], b"\"", &rest[..length], b"\""].into_iter().flatten());
                    copied = at + length;
                }
                length
            }
            _ => 1,
        };
        at += length;
    }

    if copied == 0 {
        return json.into();
    }
    changed.extend_from_slice(&json[copied..]);
    changed.into()
}

/// Where the text ends that begins with the first byte; the length if it does not.
fn closing_quote(bytes: &[u8]) -> usize {
    let mut at = 1;
    while let Some(byte) = bytes.get(at).filter(|byte| **byte != b'"') {
        at += if *byte == b'\\' { 2 } else { 1 };
    }
    at.min(bytes.len())
}

fn would_change(written: &[u8], is_text: impl Fn() -> bool) -> bool {
    let has = |signs: &[u8]| written.iter().any(|byte| signs.contains(byte));
    if written.len() <= SAFE_DIGITS && !has(b"eE") && !(has(b"-.") && is_text()) {
        return false;
    }

    match serde_json::from_slice::<Number>(written).map(|number| number.to_string()) {
        Ok(read) if !has(b".eE") || is_text() => read.as_bytes() != written,
        Ok(read) => digits(read.as_bytes()) != digits(written),
        // It is too large for a float, or no number.
        Err(_) => serde_json::from_slice::<IgnoredAny>(written).is_ok(),
    }
}

/// The digits before the exponent, without the zeros around them.
fn digits(number: &[u8]) -> String {
    let before_exponent = number.iter().take_while(|byte| !b"eE".contains(byte));
    let all: String =
        before_exponent.filter(|byte| byte.is_ascii_digit()).map(|byte| char::from(*byte)).collect();
    all.trim_matches('0').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changed(json: &str) -> String {
        String::from_utf8(with_all_digits(json.as_bytes(), &["set"], |name, _| name == "id").into_owned())
            .unwrap()
    }

    #[test]
    fn long_numbers_get_quotes() {
        for number in
            ["89014103211118510720", "100000000000000000000", "-0.12345678901234567891", "1e400", "1e-400"]
        {
            assert_eq!(changed(&format!("[1, {number}]")), format!("[1, \"{number}\"]"));
        }
        assert_eq!(changed(r#"{"id": 1.10, "n": 1.10}"#), r#"{"id": "1.10", "n": 1.10}"#);
        assert_eq!(changed(r#"{"id": {"set": 1e3}}"#), r#"{"id": {"set": "1e3"}}"#);
    }

    #[test]
    fn a_huge_name_is_not_looked_up() {
        let json = format!(r#"{{"{}": [1.10, 89014103211118510720]}}"#, "n".repeat(NAME_BYTES_MAX + 1));
        let exact = with_all_digits(json.as_bytes(), &[], |name, _| !name.is_empty());
        assert!(exact.ends_with(br#"[1.10, "89014103211118510720"]}"#));
    }

    #[test]
    fn the_rest_stays() {
        for json in [
            "[18446744073709551615, -9223372036854775808, 0.30000000000000004, 1.5000000000000000000, 1E3]",
            r#"{"id": 7, "a\"": "89014103211118510720", "b": false}"#,
            "[089014103211118510720, -, 1e]",
            r#"["89014103211118510720\"#,
        ] {
            assert_eq!(changed(json), json);
        }
    }
}
