//! Percent-encoding, as all routes and commands use it.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use std::borrow::Cow;

/// All but the unreserved characters of RFC 3986.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Encodes everything but letters, digits and `-._~`.
pub fn encode(bytes: &[u8]) -> String {
    Cow::from(percent_encode(bytes, RESERVED)).into_owned()
}

/// The same for a text. One that needs no change is not copied.
#[doc(hidden)]
pub fn encoded(text: &str) -> Cow<'_, str> {
    if text.bytes().all(is_unreserved) { Cow::Borrowed(text) } else { Cow::Owned(encode(text.as_bytes())) }
}

/// Whether [`encode`] leaves a byte as it is.
pub(crate) fn is_unreserved(byte: u8) -> bool {
    static TABLE: [bool; 256] = {
        let mut table = [false; 256];
        let mut byte = 0u8;
        while byte < 128 {
            table[byte as usize] = byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~');
            byte += 1;
        }
        table
    };
    TABLE[usize::from(byte)]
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
