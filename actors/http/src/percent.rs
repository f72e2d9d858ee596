//! Percent-encoding, as all routes and commands use it.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use std::borrow::Cow;

/// All but the unreserved characters of RFC 3986.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Encodes everything but letters, digits and `-._~`.
pub fn encode(bytes: &[u8]) -> String {
    Cow::from(percent_encode(bytes, RESERVED)).into_owned()
}

/// Whether each `%` is followed by two hexadecimal digits.
pub fn is_valid(raw: &str) -> bool {
    let is_escape =
        |rest: &str| rest.as_bytes().get(..2).is_some_and(|two| two.iter().all(u8::is_ascii_hexdigit));
    raw.split('%').skip(1).all(is_escape)
}

/// Decodes `%41`, and `+` as a space if `plus`. A `%` that begins no escape stays as it is.
pub fn decode(raw: &str, plus: bool) -> Vec<u8> {
    if plus && raw.contains('+') {
        return decode(&raw.replace('+', " "), false);
    }
    Cow::from(percent_decode_str(raw)).into_owned()
}
