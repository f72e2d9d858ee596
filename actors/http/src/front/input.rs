//! Parses path segments, query parameters and bodies. Parsing is strict: unknown, duplicate or undecodable input is
//! rejected with a message that says what to fix. The routes interpret the values.

use super::plain::Headers;
use super::problem::{Problem, quoted};
use super::time_limit::Waited;
use crate::percent;
use actix_web::HttpRequest;
use actix_web::error::PayloadError;
use actix_web::http::header::{CONTENT_ENCODING, CONTENT_TYPE, HeaderValue};
use actix_web::web::{Bytes, BytesMut, Payload};
use futures_util::StreamExt;
use ringwork_core::routing::quorum::{Count, QuorumOptions, Refusal};
use serde::de::DeserializeOwned;
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

/// The maximum `timeout` of a request. Clients must implement longer waits themselves.
const TIMEOUT_MS_MAX: u64 = 600_000;

/// Bytes of an idempotency key, without its quotation marks.
pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 128;

/// Bodies up to this size must arrive within the ordinary request timeout.
const SMALL_BODY_BYTES: usize = 64 * 1024;
/// The minimum transfer rate from which the extra time for larger bodies is computed.
const BODY_BYTES_PER_SECOND_MIN: u64 = 256 * 1024;

/// The values of `Content-Encoding` that name a compression.
const COMPRESSIONS: [&str; 6] = ["gzip", "x-gzip", "deflate", "br", "zstd", "compress"];

/// The quorum parameters that every route of a service takes.
pub const QUORUM_PARAMETERS: [&str; 9] =
    ["n_val", "r", "w", "dw", "pr", "pw", "node_confirms", "sloppy", "timeout"];

/// The segment of the request's path at `position`, from 0, percent-decoded.
pub fn path_segment(request: &HttpRequest, position: usize, name: &str) -> Result<String, Problem> {
    // For such short texts this is several times as fast as a pattern of one character.
    let raw =
        request.uri().path().as_bytes().split(|byte| *byte == b'/').nth(position + 1).unwrap_or_default();
    let raw = str::from_utf8(raw).unwrap_or_default();
    percent_decode(raw, false)
        .map_err(|why| Problem::bad_request("bad-path", format!("the {name} in the path {why}")))
}

/// Decodes `%41`, and `+` as a space when `plus`. The error is the rest of a sentence.
pub fn percent_decode(raw: &str, plus: bool) -> Result<String, String> {
    if !raw.bytes().any(|byte| byte == b'%' || byte == b'+') {
        return Ok(raw.to_owned());
    }
    if !percent::is_valid(raw) {
        return Err("has a '%' that is not followed by two hexadecimal digits".into());
    }
    let bytes = percent::decode(raw, plus);
    String::from_utf8(bytes).map_err(|_| "is not UTF-8 once its percent-encoding is decoded".into())
}

/// All pairs of a query string or a form, in their order. For interfaces that clients of other servers use: they may
/// name parameters several times, and send some that mean nothing here.
pub fn pairs(raw: &str) -> Result<Vec<(String, String)>, String> {
    let pair = |pair: &str| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        Ok((percent_decode(name, true)?, percent_decode(value, true)?))
    };
    raw.split('&').filter(|pair| !pair.is_empty()).map(pair).collect()
}

/// A query string that contains only known parameters.
pub struct Query {
    pairs: Vec<(&'static str, String)>,
    waited: Waited,
}

impl Query {
    /// Parses the request's query. Parameters other than `own` and the quorum's are refused, and so are
    /// doubled ones.
    pub fn parse(request: &HttpRequest, own: &[&'static str]) -> Result<Self, Problem> {
        Self::parse_known(request, &[own, &QUORUM_PARAMETERS], &[])
    }

    /// Like `parse`, for routes without quorum parameters.
    pub fn parse_only(request: &HttpRequest, own: &[&'static str]) -> Result<Self, Problem> {
        Self::parse_known(request, &[own], &[])
    }

    /// Like `parse_only`, with further parameters that may be given several times.
    #[doc(hidden)]
    pub fn parse_with_lists(
        request: &HttpRequest,
        own: &[&'static str],
        lists: &[&'static str],
    ) -> Result<Self, Problem> {
        Self::parse_known(request, &[own, lists], lists)
    }

    /// All values of a parameter.
    #[doc(hidden)]
    pub fn all(&self, name: &str) -> Vec<&str> {
        self.pairs.iter().filter(|(known, _)| *known == name).map(|(_, value)| value.as_str()).collect()
    }

    /// Whether the value of any parameter is such a one.
    #[doc(hidden)]
    pub fn has_value(&self, is_wanted: impl Fn(&str) -> bool) -> bool {
        self.pairs.iter().any(|(_, value)| is_wanted(value))
    }

    fn parse_known(
        request: &HttpRequest,
        known: &[&[&'static str]],
        lists: &[&str],
    ) -> Result<Self, Problem> {
        let all = || known.iter().copied().flatten();
        let mut found: Vec<(&'static str, String)> = Vec::new();
        let Some(raw) = request.uri().query() else {
            return Ok(Self { pairs: found, waited: Waited::default() });
        };

        for pair in raw.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let bad = |why: String| Problem::bad_request("bad-query", format!("a query parameter {why}"));
            let name = percent_decode(name, true).map_err(bad)?;

            let known = all().find(|known| **known == name);
            let Some(known) = known else {
                let mut list: Vec<_> = all().copied().collect();
                // List the most similar names first, because the cause is usually a typing error.
                list.sort_by(|a, b| {
                    strsim::jaro_winkler(b, &name).total_cmp(&strsim::jaro_winkler(a, &name)).then(a.cmp(b))
                });
                let shown: String = name.chars().take(64).collect();
                let list = if list.is_empty() { "none".to_owned() } else { list.join(", ") };
                let detail = format!("unknown query parameter {shown:?}; known here: {list}");
                return Err(Problem::bad_request("unknown-parameter", detail));
            };

            if !lists.contains(known) && found.iter().any(|(name, _)| name == known) {
                let detail = format!("the query parameter {known} is given twice");
                return Err(Problem::bad_request("doubled-parameter", detail));
            }

            let value = percent_decode(value, true)
                .map_err(|why| Problem::bad_request("bad-query", format!("the value of {known} {why}")))?;
            found.push((known, value));
        }

        Ok(Self { pairs: found, waited: Waited::of(request) })
    }

    /// The value of a parameter, if present.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.pairs.iter().find(|(known, _)| *known == name).map(|(_, value)| value.as_str())
    }

    /// A number from `low` to `high`.
    pub fn number(&self, name: &'static str, low: u64, high: u64) -> Result<Option<u64>, Problem> {
        let Some(text) = self.get(name) else { return Ok(None) };
        let digits = !text.is_empty() && text.len() <= 20 && text.bytes().all(|b| b.is_ascii_digit());
        match digits.then(|| text.parse().ok()).flatten() {
            Some(number) if (low..=high).contains(&number) => Ok(Some(number)),
            _ => Err(Self::bad_value(name, text, &format!("a whole number from {low} to {high}"))),
        }
    }

    /// What remains of the parameter `timeout`, for a route that takes it as its deadline.
    #[doc(hidden)]
    pub fn time_left(&self, ms_max: u64) -> Result<Option<Duration>, Problem> {
        Ok(self.number("timeout", 1, ms_max)?.map(|ms| self.waited.left_of(Duration::from_millis(ms))))
    }

    fn bad_value(name: &str, text: &str, expected: &str) -> Problem {
        let shown: String = text.chars().take(64).collect();
        Problem::bad_request("bad-parameter", format!("{name}={shown:?} is not {expected}"))
    }

    fn count(&self, name: &'static str) -> Result<Option<Count>, Problem> {
        self.get(name)
            .map(|text| {
                text.parse()
                    .map_err(|_| Self::bad_value(name, text, "a whole number, 'one', 'quorum' or 'all'"))
            })
            .transpose()
    }

    /// The quorum parameters and the time limit.
    pub fn quorum(&self, timeout: Duration) -> Result<(QuorumOptions, Duration), Problem> {
        if self.pairs.is_empty() {
            return Ok((QuorumOptions::default(), timeout));
        }
        let small = |name| self.number(name, 0, 1000).map(|n| n.map(|n| n as usize));
        let sloppy = match self.get("sloppy") {
            None => None,
            Some("true") => Some(true),
            Some("false") => Some(false),
            Some(other) => return Err(Self::bad_value("sloppy", other, "'true' or 'false'")),
        };
        let options = QuorumOptions {
            n_val: small("n_val")?,
            r: self.count("r")?,
            w: self.count("w")?,
            dw: self.count("dw")?,
            pr: self.count("pr")?,
            pw: self.count("pw")?,
            node_confirms: small("node_confirms")?,
            sloppy,
        };
        Ok((options, self.time_left(TIMEOUT_MS_MAX)?.unwrap_or(timeout)))
    }
}

/// Reads a body of at most `bytes_max` bytes within `timeout`, which is extended while a large body keeps arriving. Do
/// not keep the result for long: if it arrived in one piece, it holds on to the connection's whole read buffer.
pub async fn body(
    request: &HttpRequest,
    payload: Payload,
    bytes_max: usize,
    timeout: Duration,
) -> Result<Bytes, Problem> {
    body_with_room(request, payload, bytes_max, timeout, |_| true).await
}

/// Like `body`, but calls `room` with the new total size before buffering each piece. If it returns false, the request
/// is refused.
pub async fn body_with_room(
    request: &HttpRequest,
    mut payload: Payload,
    bytes_max: usize,
    timeout: Duration,
    mut room: impl FnMut(usize) -> bool,
) -> Result<Bytes, Problem> {
    super::body_limits::BodyLimits::lift(request);
    let too_large = || Problem::too_large(format!("the body is longer than {bytes_max} bytes"));
    let announced = request.headers().get(actix_web::http::header::CONTENT_LENGTH);
    if announced.and_then(|length| length.to_str().ok()?.trim().parse().ok()) > Some(bytes_max as u64) {
        return Err(too_large());
    }

    // Most bodies have arrived with their head, and need no timer.
    let mut timer = None;
    let start_timer = || Box::pin(tokio::time::sleep(timeout));
    let (mut only, mut all) = (Bytes::new(), BytesMut::new());
    loop {
        let next = poll_fn(|context| match payload.poll_next_unpin(context) {
            Poll::Ready(next) => Poll::Ready(Ok(next)),
            Poll::Pending => timer
                .get_or_insert_with(start_timer)
                .as_mut()
                .poll(context)
                .map(|()| Err(Problem::slow_body())),
        });
        let next = next.await?;
        let Some(piece) = next else { break };
        let piece = piece.map_err(|error| broken_off(&error))?;

        let length = only.len() + all.len() + piece.len();
        if length > bytes_max {
            return Err(too_large());
        }
        if !room(length) {
            return Err(Problem::refused(&Refusal::Overloaded));
        }

        if length > SMALL_BODY_BYTES {
            // Extend the deadline by the time that this piece takes on a slow network.
            let time = Duration::from_micros(piece.len() as u64 * 1_000_000 / BODY_BYTES_PER_SECOND_MIN);
            let ends = timer.get_or_insert_with(start_timer);
            let later = ends.deadline() + time;
            ends.as_mut().reset(later);
        }

        // A body that arrives in one piece needs no copy.
        if length == piece.len() {
            only = piece;
            continue;
        }
        if all.is_empty() {
            all.reserve(length);
            all.extend_from_slice(&std::mem::take(&mut only));
        }
        all.extend_from_slice(&piece);
    }

    Ok(if all.is_empty() { only } else { all.freeze() })
}

/// Explains why the body is incomplete.
fn broken_off(error: &PayloadError) -> Problem {
    let why = match error {
        PayloadError::Incomplete(_) => {
            "it ends before the length that was announced, or before its last chunk"
        }
        // The library's own message refers to a different kind of encoding.
        PayloadError::EncodingCorrupted => "a chunk has an invalid size (Transfer-Encoding: chunked)",
        _ => "the connection broke",
    };
    Problem::bad_request("bad-body", format!("the body could not be read: {why}"))
}

#[doc(hidden)]
#[deprecated(note = "use without_bom")]
pub use without_bom as without_mark;

/// A JSON text without the byte order mark that some programs write before it.
pub fn without_bom(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes)
}

/// The compression that a body begins with, or else the encoding that its request names.
fn compression<'a>(request: &'a HttpRequest, bytes: &[u8]) -> Option<&'a str> {
    match bytes {
        [0x1f, 0x8b, ..] => Some("gzip"),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => Some("zstd"),
        _ => {
            let said = request.headers().get(CONTENT_ENCODING)?.to_str().ok();
            said.filter(|name| !name.is_empty() && !name.eq_ignore_ascii_case("identity"))
        }
    }
}

fn compressed(name: &str) -> String {
    format!("the body is compressed ({}), which is not supported: send it uncompressed", quoted(name))
}

/// Refuses a compressed body of any format. A `Content-Encoding` that names a charset, or comes with plain text, is
/// ignored.
pub fn uncompressed(request: &HttpRequest, bytes: &[u8]) -> Result<(), Problem> {
    let is_known = |name: &str| COMPRESSIONS.iter().any(|known| name.trim().eq_ignore_ascii_case(known));
    match compression(request, bytes) {
        Some(names) if names.split(',').any(is_known) && std::str::from_utf8(bytes).is_err() => {
            Err(Problem::bad_request("bad-body", compressed(names)))
        }
        _ => Ok(()),
    }
}

/// Returns an explanation if a JSON body is compressed or not UTF-8.
pub fn foreign_encoding(request: &HttpRequest, bytes: &[u8]) -> Option<String> {
    if let Some(name) = compression(request, bytes) {
        return Some(compressed(name));
    }
    // Text in UTF-16 begins with its mark, or with a letter of which one byte is 0.
    let is_wide = matches!(bytes, [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, 1..=255, ..] | [1..=255, 0, ..]);
    if is_wide {
        return Some("the body is UTF-16; JSON is sent as UTF-8".to_owned());
    }
    let at = std::str::from_utf8(bytes).err()?.valid_up_to();
    Some(format!("the body is not UTF-8, which JSON requires: byte {at} is invalid"))
}

/// A JSON body, which is an object.
pub fn json<T: DeserializeOwned>(request: &HttpRequest, bytes: &[u8], example: &str) -> Result<T, Problem> {
    let text = json_object(request, bytes, example)?;
    serde_json::from_slice(text).map_err(|error| unexpected_json(request, bytes, example, &error))
}

/// The text of a body, if it can be a JSON object.
fn json_object<'a>(request: &HttpRequest, bytes: &'a [u8], example: &str) -> Result<&'a [u8], Problem> {
    let is_json = |announced: &HeaderValue| {
        let essence = || announced.to_str().ok()?.split(';').next();
        announced == "application/json"
            || essence().is_some_and(|it| it.trim().eq_ignore_ascii_case("application/json"))
    };
    // A form on another site can send other content types without a CORS preflight.
    if !request.headers().get(CONTENT_TYPE).is_some_and(is_json) {
        return Err(Problem::media_type());
    }
    if bytes.is_empty() {
        return Err(Problem::bad_request("bad-body", format!("the body is empty; send {example}")));
    }

    // serde would also take a list of the fields' values.
    let text = without_bom(bytes);
    if text.trim_ascii_start().first() != Some(&b'{') {
        return Err(bad_json(request, bytes, example, "the body is not a JSON object".to_owned()));
    }
    Ok(text)
}

fn unexpected_json(request: &HttpRequest, bytes: &[u8], example: &str, error: &serde_json::Error) -> Problem {
    let why = format!("the body is not what is expected here ({})", quoted(&error.to_string()));
    bad_json(request, bytes, example, why)
}

fn bad_json(request: &HttpRequest, bytes: &[u8], example: &str, why: String) -> Problem {
    let why = foreign_encoding(request, bytes).unwrap_or(why);
    Problem::bad_request("bad-body", format!("{why}; send {example}"))
}

/// Returns a header's value. Duplicates are an error.
pub fn header<'a>(request: &'a HttpRequest, name: &'static str) -> Result<Option<&'a str>, Problem> {
    single_text(request.headers().get_all(name).map(|value| value.as_bytes()), name)
}

fn single_text<'a>(
    mut values: impl Iterator<Item = &'a [u8]>,
    name: &str,
) -> Result<Option<&'a str>, Problem> {
    let Some(value) = values.next() else { return Ok(None) };
    if values.next().is_some() {
        return Err(Problem::bad_request("doubled-header", format!("the header {name} is given twice")));
    }
    let bad = || Problem::bad_request("bad-header", format!("the header {name} is not visible ASCII text"));
    str::from_utf8(value).ok().filter(|text| text.is_ascii()).map(Some).ok_or_else(bad)
}

/// The text of the header `Idempotency-Key`, of 1 to 128 printable bytes. Its standard has the key in quotation marks
/// and most clients send it without; both are the same key.
pub fn idempotency_key(request: &HttpRequest) -> Result<Option<String>, Problem> {
    idempotency_key_in(request.headers().into())
}

/// The same for any request.
pub fn idempotency_key_in(headers: Headers<'_>) -> Result<Option<String>, Problem> {
    let name = "idempotency-key";
    let Some(sent) = single_text(headers.get_all(name), name)? else { return Ok(None) };
    checked_key(unquoted(sent).unwrap_or_else(|| sent.to_owned())).map(Some)
}

/// Checks an idempotency key, wherever it was given.
#[doc(hidden)]
pub fn checked_key(key: String) -> Result<String, Problem> {
    let wrong = |why: String| {
        let detail = format!(
            "the idempotency key {why}: 1 to {IDEMPOTENCY_KEY_BYTES_MAX} printable bytes are expected"
        );
        Err(Problem::bad_request("bad-idempotency-key", detail))
    };
    if key.is_empty() {
        return wrong("must not be empty".into());
    }
    if key.len() > IDEMPOTENCY_KEY_BYTES_MAX {
        return wrong(format!("has {} bytes", key.len()));
    }
    match key.find(char::is_control) {
        Some(at) => wrong(format!("has a control character at byte {at}")),
        None => Ok(key),
    }
}

/// Parses a quoted string with the escapes `\\` and `\"`. Returns `None` unless the whole text is such a string.
fn unquoted(text: &str) -> Option<String> {
    let inner = text.strip_prefix('"')?.strip_suffix('"')?;
    let mut found = String::with_capacity(inner.len());
    let mut letters = inner.chars();
    while let Some(letter) = letters.next() {
        found.push(match letter {
            '"' => return None,
            '\\' => letters.next().filter(|escaped| matches!(escaped, '"' | '\\'))?,
            other => other,
        });
    }
    Some(found)
}

/// Rejects cross-site requests. The content type check is not enough, because browsers send requests without a body
/// with no preflight.
pub fn same_origin(request: &HttpRequest) -> Result<(), Problem> {
    let Some(origin) = header(request, "origin")? else { return Ok(()) };
    let host = header(request, "host")?.unwrap_or_default();
    let Some((scheme, authority)) = origin.split_once("://") else {
        return Err(Problem::foreign_origin(origin));
    };
    // The scheme's default port may be explicit or omitted.
    let port = if scheme.eq_ignore_ascii_case("https") { "443" } else { "80" };
    let is_own = without_port(authority, port).eq_ignore_ascii_case(without_port(host, port));
    // Behind a proxy that changes `Host`, only the browser knows. A page cannot set this header.
    let is_own = is_own || header(request, "sec-fetch-site")? == Some("same-origin");
    if is_own || super::origins::is_allowed(request) {
        return Ok(());
    }
    Err(Problem::foreign_origin(origin))
}

fn without_port<'a>(authority: &'a str, port: &str) -> &'a str {
    authority.strip_suffix(port).and_then(|host| host.strip_suffix(':')).unwrap_or(authority)
}

#[cfg(test)]
mod tests {
    use super::*;
    use actix_web::test::TestRequest;
    use proptest::prelude::*;

    #[test]
    fn percent_encoding_is_decoded_strictly() {
        assert_eq!(percent_decode("a%20b+c", false).unwrap(), "a b+c");
        assert_eq!(percent_decode("a+b", true).unwrap(), "a b");
        assert_eq!(percent_decode("%C3%A4", false).unwrap(), "ä");
        for raw in ["%", "%4", "%zz", "a%4", "%C3", "%ff%fe", "%+1"] {
            assert!(percent_decode(raw, false).is_err(), "{raw}");
        }
    }

    #[test]
    fn the_origin_check_ignores_default_ports() {
        let same = |host: &str, origin: &str| {
            let request =
                TestRequest::default().insert_header(("host", host)).insert_header(("origin", origin));
            same_origin(&request.to_http_request()).is_ok()
        };
        for (host, origin) in [
            ("n:8098", "http://n:8098"),
            ("n", "http://N"),
            ("n:80", "http://n"),
            ("n", "http://n:80"),
            ("n", "https://n"),
            ("n:443", "https://n"),
            ("[::1]", "http://[::1]:80"),
        ] {
            assert!(same(host, origin), "{host} {origin}");
        }
        for (host, origin) in [
            ("n", "http://m"),
            ("n:8098", "http://n"),
            ("n:443", "http://n"),
            ("n:80", "https://n"),
            ("n1", "http://n180"),
            ("[::1]:8098", "http://[::1]"),
            ("n", "null"),
        ] {
            assert!(!same(host, origin), "{host} {origin}");
        }
    }

    #[test]
    fn an_idempotency_key_is_the_same_with_quotation_marks_and_without() {
        let key = |sent: &str| {
            let request = TestRequest::default().insert_header(("idempotency-key", sent)).to_http_request();
            idempotency_key(&request).map_err(|problem| problem.detail().to_owned())
        };
        assert_eq!(idempotency_key(&TestRequest::default().to_http_request()).unwrap(), None);
        for (sent, meant) in [
            ("order 66", "order 66"),
            ("\"order 66\"", "order 66"),
            (r#""a \"b\" \\ c""#, r#"a "b" \ c"#),
            // Not valid quoted strings, so they are used literally.
            ("\"half", "\"half"),
            ("\"", "\""),
            (r#""a"b""#, r#""a"b""#),
            (r#""a\""#, r#""a\""#),
        ] {
            assert_eq!(key(sent), Ok(Some(meant.to_owned())), "{sent}");
        }
        let longest = "k".repeat(IDEMPOTENCY_KEY_BYTES_MAX);
        assert_eq!(key(&format!("\"{longest}\"")), Ok(Some(longest.clone())));
        assert!(key(&format!("\"{longest}k\"")).unwrap_err().contains("129 bytes"));
        assert!(key("\"\"").unwrap_err().contains("empty"));
        assert!(key("a\tb").unwrap_err().contains("control character at byte 1"));
    }

    proptest! {
        #[test]
        fn any_text_is_decoded_or_refused(raw: String) {
            let _ = percent_decode(&raw, true);
        }
    }
}
