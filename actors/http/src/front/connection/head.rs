//! Parses a request head to find where the request ends and whether the HTTP library will accept it. Invalid heads get
//! a specific error. Three unambiguous cases are corrected instead: unencoded characters in the target, offers to
//! upgrade to an unsupported protocol, and an empty POST in HTTP/1.0 without a length.

use crate::front::plain::{Headers, PlainRequest};
use crate::front::problem::{Problem, quoted};
use actix_web::http::header::{self, HeaderName, HeaderValue};
use actix_web::http::{Method, StatusCode, Uri, Version};
use bytes::Bytes;
use httparse::{Header, Request, Status};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use std::borrow::Cow;
use std::mem::MaybeUninit;

/// The HTTP library's limit on the size of a head.
pub(super) const HEAD_BYTES_MAX: usize = 128 * 1024;
/// The HTTP library's limit on the number of headers.
const HEADERS_MAX: usize = 96;
/// The limit on the length of a header name. The HTTP library panics on longer ones.
const NAME_BYTES_MAX: usize = u16::MAX as usize;
/// The HTTP library's limit on the length of a target.
const TARGET_BYTES_MAX: usize = u16::MAX as usize - 1;
/// A longer body is not read before its request is admitted.
const SIMPLE_BODY_BYTES_MAX: u64 = 64 * 1024;
/// A longer body counts toward the budget of memory.
const PLAIN_BODY_BYTES_MAX: u64 = crate::front::budget::COUNTED_BYTES_MIN as u64 - 1;

/// How the body that follows a head ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Body {
    /// After this many bytes.
    Bytes(u64),
    /// After its last chunk.
    Chunks,
    /// With the connection.
    Endless,
}

/// A valid head.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Head {
    /// Its length.
    pub(super) bytes: usize,
    pub(super) body: Body,
    /// The rewritten head, if the original needs correction.
    pub(super) instead: Option<Vec<u8>>,
}

/// The result of parsing the start of a request.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Reading {
    /// The head is incomplete.
    Part,
    Whole(Head),
}

fn wrong(detail: impl Into<String>) -> Problem {
    Problem::unreadable(StatusCode::BAD_REQUEST, detail)
}

fn too_large(detail: impl Into<String>) -> Problem {
    Problem::unreadable(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, detail)
}

/// The connection ended in the middle of a head.
pub(super) fn cut_off() -> Problem {
    wrong("the request ended before the empty line that closes its head")
}

/// Reads the head with which these bytes begin.
pub(super) fn read(bytes: &[u8]) -> Result<Reading, Problem> {
    let mut headers = [const { MaybeUninit::uninit() }; HEADERS_MAX];
    parse(&mut Request::new(&mut []), bytes, &mut headers)
}

/// What [`read_simple`] has found.
pub(super) enum Simple<Key> {
    /// A request with its key, and its length with the body.
    Whole(Key, actix_http::Request, usize),
    /// It may be a simple request, but more has to arrive.
    Part,
    Other,
}

/// Reads a request that needs nothing of the HTTP library: it is short, `key_of` knows its path, and it neither changes
/// how answers are written nor ends the connection.
pub(super) fn read_simple<Key>(bytes: &[u8], key_of: impl FnOnce(&str) -> Option<Key>) -> Simple<Key> {
    let mut headers = [const { MaybeUninit::uninit() }; HEADERS_MAX];
    let mut parsed = Request::new(&mut []);
    let (head_bytes, body_bytes) = match parse(&mut parsed, bytes, &mut headers) {
        Ok(Reading::Whole(Head {
            bytes,
            body: Body::Bytes(body @ ..=SIMPLE_BODY_BYTES_MAX),
            instead: None,
        })) => (bytes, body as usize),
        Ok(Reading::Part) => return Simple::Part,
        _ => return Simple::Other,
    };

    let length = head_bytes + body_bytes;
    let request = simple_request(&parsed, &bytes[..head_bytes]);
    let Some((key, mut request)) = request.and_then(|request| Some((key_of(request.path())?, request)))
    else {
        return Simple::Other;
    };
    match bytes.get(head_bytes..length) {
        None => return Simple::Part,
        Some([]) => {}
        Some(body) => *request.payload() = Bytes::copy_from_slice(body).into(),
    }
    Simple::Whole(key, request, length)
}

/// The first segment of the path, without parsing the head. It is only a guess.
pub(super) fn first_segment(bytes: &[u8]) -> &[u8] {
    bytes.split(|byte| *byte == b'/').nth(1).unwrap_or_default()
}

/// Why the bytes are no [plain](crate::front::plain) request.
#[derive(PartialEq, Eq)]
pub(super) enum NotPlain {
    Part,
    /// They begin with one, and more follows.
    Several,
    Other,
}

/// Reads the plain request with which the bytes begin. Also returns its length with the body.
pub(super) fn read_plain<'headers, 'bytes: 'headers>(
    bytes: &'bytes [u8],
    headers: &'headers mut [MaybeUninit<Header<'bytes>>],
) -> Result<(PlainRequest<'headers>, usize), NotPlain> {
    let mut parsed = Request::new(&mut []);
    let body = match parse(&mut parsed, bytes, headers) {
        Ok(Reading::Whole(Head {
            bytes: head,
            body: Body::Bytes(length @ ..=PLAIN_BODY_BYTES_MAX),
            instead: None,
        })) => head..head + length as usize,
        Ok(Reading::Part) => return Err(NotPlain::Part),
        _ => return Err(NotPlain::Other),
    };
    let method = match (parsed.method, parsed.version) {
        (Some("GET"), Some(1)) => Method::GET,
        (Some("PUT"), Some(1)) => Method::PUT,
        (Some("POST"), Some(1)) => Method::POST,
        _ => return Err(NotPlain::Other),
    };

    let is_special = |Header { name, value }: &Header<'_>| {
        ["expect", "origin", crate::front::length::NAME]
            .iter()
            .any(|special| name.eq_ignore_ascii_case(special))
            || name.eq_ignore_ascii_case("connection") && !value.eq_ignore_ascii_case(b"keep-alive")
    };
    // The library has rules of its own for other characters, such as `#`.
    let target =
        parsed.path.filter(|target| target.starts_with('/') && is_usual(target)).ok_or(NotPlain::Other)?;
    if parsed.headers.iter().any(is_special) {
        return Err(NotPlain::Other);
    }

    let length = body.end;
    let body = bytes.get(body).ok_or(NotPlain::Part)?;
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    Ok((PlainRequest { method, path, query, headers: Headers::of(parsed.headers), body, user: None }, length))
}

/// Whether a target has only characters that are valid in paths and in queries.
fn is_usual(target: &str) -> bool {
    let is_valid = |byte| matches!(byte, b'!' | b'$'..=b';' | b'=' | b'?'..=b'Z' | b'_' | b'a'..=b'z' | b'~');
    target.bytes().all(|byte| crate::percent::is_unreserved(byte) || is_valid(byte))
}

fn simple_request(parsed: &Request<'_, '_>, bytes: &[u8]) -> Option<actix_http::Request> {
    let method = Method::from_bytes(parsed.method?.as_bytes()).ok()?;
    if parsed.version != Some(1)
        || !matches!(method, Method::GET | Method::PUT | Method::POST | Method::DELETE)
    {
        return None;
    }

    // The target and the values share one copy of the head.
    let copy = Bytes::copy_from_slice(bytes);
    let shared = |part: &[u8]| match part.first() {
        Some(first) => bytes.element_offset(first).map(|start| copy.slice(start..start + part.len())),
        None => Some(Bytes::new()),
    };

    let mut request = actix_http::Request::new();
    let head = request.head_mut();
    (head.method, head.version) = (method, Version::HTTP_11);
    head.uri = Uri::from_maybe_shared(shared(parsed.path?.as_bytes())?).ok()?;
    for Header { name, value } in parsed.headers.iter() {
        let name = HeaderName::from_bytes(name.as_bytes()).ok()?;
        let closes = || options(value).any(|option| option.eq_ignore_ascii_case(b"close"));
        if name == header::EXPECT || name == header::CONNECTION && closes() {
            return None;
        }
        head.headers.append(name, HeaderValue::from_maybe_shared(shared(value)?).ok()?);
    }
    Some(request)
}

fn parse<'headers, 'bytes>(
    request: &mut Request<'headers, 'bytes>,
    bytes: &'bytes [u8],
    headers: &'headers mut [MaybeUninit<Header<'bytes>>],
) -> Result<Reading, Problem> {
    let length = match request.parse_with_uninit_headers(bytes, headers) {
        Ok(Status::Complete(length)) if length < HEAD_BYTES_MAX => length,
        Ok(Status::Partial) if bytes.len() < HEAD_BYTES_MAX => return Ok(Reading::Part),
        Ok(_) => {
            return Err(too_large(format!("the head of the request has {HEAD_BYTES_MAX} bytes or more")));
        }
        Err(error) => return Err(unparsed(bytes, error)),
    };
    let (Some(method), Some(target), Some(minor)) = (request.method, request.path, request.version) else {
        return Err(cut_off());
    };
    let framing = Framing::of(request.headers, minor)?;
    let body = framing.body(method, minor)?;
    let offers = framing.upgrade && body != Body::Endless;
    let typed = escaped(target);
    let read = typed.as_deref().unwrap_or(target);
    if read.len() > TARGET_BYTES_MAX {
        let detail =
            format!("the request's target has {} bytes, at most {TARGET_BYTES_MAX} are read", read.len());
        return Err(Problem::unreadable(StatusCode::URI_TOO_LONG, detail));
    }
    if !read.starts_with('/') && Uri::try_from(read).is_err() {
        return Err(wrong(format!(
            "{:?} is not a valid request target: a path is expected, as in /ping",
            quoted(target)
        )));
    }

    // nginx passes on an empty POST in this form, which the HTTP library refuses. Bytes after it were meant as its
    // body.
    let lacks_length = minor == 0 && method == "POST" && framing.length.is_none();
    if lacks_length && (!bytes[length..].trim_ascii().is_empty() || request.headers.len() == HEADERS_MAX) {
        return Err(wrong("an HTTP/1.0 POST with a body needs a Content-Length header"));
    }

    let instead = (offers || typed.is_some() || lacks_length).then(|| {
        let mut headers = request.headers.to_vec();
        if lacks_length {
            // The connection closes, so that a body that comes later cannot be taken for a request.
            headers.retain(|header| !header.name.eq_ignore_ascii_case("connection"));
            headers.push(Header { name: "content-length", value: b"0" });
        }
        written(method, read, minor, &headers, offers)
    });
    if instead.as_ref().is_some_and(|head| head.len() >= HEAD_BYTES_MAX) {
        return Err(too_large("the head of the request is too long once its target is percent-encoded"));
    }
    Ok(Reading::Whole(Head { bytes: length, body, instead }))
}

/// The answer to HTTP/2 where it is not served.
pub(crate) fn http2_refused() -> Problem {
    wrong("HTTP/2 is only served for some routes, and without TLS: use HTTP/1.1")
}

/// Translates a parser error into a message for the client.
fn unparsed(bytes: &[u8], error: httparse::Error) -> Problem {
    if bytes.starts_with(b"\x16\x03") {
        return wrong("received a TLS handshake, but this port serves plain HTTP: use http://");
    }
    if bytes.starts_with(b"PRI * HTTP/2") {
        return http2_refused();
    }

    let line = bytes.split(|byte| *byte == b'\r' || *byte == b'\n').find(|line| !line.is_empty());
    wrong(match error {
        httparse::Error::TooManyHeaders => {
            return too_large(format!("the request has more than {HEADERS_MAX} headers"));
        }
        httparse::Error::HeaderName => {
            "a header's name has an invalid character, or is not followed by a colon"
        }
        httparse::Error::HeaderValue => "a header's value has a control character",
        httparse::Error::Version => {
            "expected HTTP/1.1 or HTTP/1.0 after the request target; write spaces in the target as %20"
        }
        httparse::Error::NewLine => {
            "a line of the request's head does not end with a carriage return and a line feed"
        }
        httparse::Error::Token if line.is_some_and(|line| std::str::from_utf8(line).is_err()) => {
            "the first line of the request is not UTF-8: percent-encode its target, as in /users?prefix=j%C3%BC"
        }
        httparse::Error::Token | httparse::Error::Status => {
            "not an HTTP request: expected a method, a target and a version, as in GET /ping HTTP/1.1"
        }
    })
}

/// The header values that affect framing and validity.
#[derive(Default)]
struct Framing {
    length: Option<u64>,
    chunks: bool,
    hosts: usize,
    /// Another protocol is offered, or asked for.
    upgrade: bool,
    websocket: bool,
    websocket_key: bool,
}

impl Framing {
    fn of(headers: &[Header<'_>], minor: u8) -> Result<Self, Problem> {
        let mut framing = Self::default();
        for header in headers {
            let (name, value) = (header.name, header.value.trim_ascii());
            let is = |known: &str| name.eq_ignore_ascii_case(known);
            match name.len() {
                4 if is("host") => framing.hosts += 1,
                7 if is("upgrade") => {
                    framing.upgrade = true;
                    framing.websocket |= value.eq_ignore_ascii_case(b"websocket");
                }
                10 if is("connection") => framing.upgrade |= options(value).any(is_offer),
                14 if is("content-length") => {
                    let digits = value.iter().all(u8::is_ascii_digit);
                    let length =
                        std::str::from_utf8(value).ok().filter(|_| digits).and_then(|text| text.parse().ok());
                    if framing.length.is_some() || length.is_none() {
                        return Err(wrong("Content-Length must appear once and be a whole number"));
                    }
                    framing.length = length;
                }
                17 if is("transfer-encoding") => {
                    if framing.chunks || minor == 0 || !value.eq_ignore_ascii_case(b"chunked") {
                        return Err(wrong(
                            "the only supported transfer encoding is 'chunked', given once, with HTTP/1.1",
                        ));
                    }
                    framing.chunks = true;
                }
                17 if is("sec-websocket-key") => framing.websocket_key = true,
                NAME_BYTES_MAX.. => {
                    return Err(too_large(format!("a header's name has {} bytes", name.len())));
                }
                _ => {}
            }
        }
        Ok(framing)
    }

    fn body(&self, method: &str, minor: u8) -> Result<Body, Problem> {
        match (self.length, self.chunks) {
            _ if self.hosts > 1 => Err(wrong("the header Host is given more than once")),
            _ if self.hosts == 0 && minor > 0 => Err(wrong("an HTTP/1.1 request needs a Host header")),
            (Some(_), true) => Err(wrong("Content-Length and Transfer-Encoding exclude each other")),
            (None, false) if method == "CONNECT" => Ok(Body::Endless),
            // Custom routes may implement WebSocket.
            (None, false) if method == "GET" && self.websocket && self.websocket_key => Ok(Body::Endless),
            (length, false) => Ok(Body::Bytes(length.unwrap_or_default())),
            (None, true) => Ok(Body::Chunks),
        }
    }
}

/// The options of a header `Connection`.
fn options(value: &[u8]) -> impl Iterator<Item = &[u8]> {
    value.split(|byte| *byte == b',').map(<[u8]>::trim_ascii).filter(|option| !option.is_empty())
}

/// Whether an option offers another protocol.
fn is_offer(option: &[u8]) -> bool {
    option.eq_ignore_ascii_case(b"upgrade") || option.eq_ignore_ascii_case(b"http2-settings")
}

/// Percent-encodes the characters that are invalid in a target; `None` if there are none. `%` is left unchanged, to
/// avoid double encoding.
fn escaped(target: &str) -> Option<String> {
    const INVALID: &AsciiSet =
        &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`').add(b'{').add(b'}');
    if is_usual(target) {
        return None;
    }
    match Cow::from(utf8_percent_encode(target, INVALID)) {
        Cow::Borrowed(same) if same == target => None,
        escaped => Some(escaped.into_owned()),
    }
}

/// Serializes a head. If `offers` is set, the upgrade offer is omitted.
fn written(method: &str, target: &str, minor: u8, headers: &[Header<'_>], offers: bool) -> Vec<u8> {
    let mut head = format!("{method} {target} HTTP/1.{minor}\r\n").into_bytes();
    let mut push = |name: &str, value: &[u8]| {
        head.extend_from_slice(name.as_bytes());
        head.extend_from_slice(b": ");
        head.extend_from_slice(value);
        head.extend_from_slice(b"\r\n");
    };
    for Header { name, value } in headers {
        if !offers {
            push(name, value);
        } else if name.eq_ignore_ascii_case("connection") {
            let kept: Vec<&[u8]> = options(value).filter(|option| !is_offer(option)).collect();
            if !kept.is_empty() {
                push(name, &kept.join(&b", "[..]));
            }
        } else if !name.eq_ignore_ascii_case("upgrade") && !name.eq_ignore_ascii_case("http2-settings") {
            push(name, value);
        }
    }
    head.extend_from_slice(b"\r\n");
    head
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn head(bytes: &str) -> Head {
        match read(bytes.as_bytes()) {
            Ok(Reading::Whole(head)) => head,
            other => panic!("{bytes:?} is {other:?}"),
        }
    }

    fn instead(bytes: &str) -> Option<String> {
        head(bytes).instead.map(|head| String::from_utf8(head).unwrap())
    }

    #[test]
    fn a_long_body_is_left_to_the_library() {
        let read = |bytes: u64| {
            let head = format!("PUT /k HTTP/1.1\r\nHost: h\r\nContent-Length: {bytes}\r\n\r\n");
            read_simple((head + &"x".repeat(bytes as usize)).as_bytes(), |_| Some(()))
        };
        assert!(matches!(read(SIMPLE_BODY_BYTES_MAX), Simple::Whole(..)));
        assert!(matches!(read(SIMPLE_BODY_BYTES_MAX + 1), Simple::Other));
    }

    #[test]
    fn the_body_ends_where_the_head_says() {
        for (rest, body) in [
            ("", Body::Bytes(0)),
            ("Content-Length: 7\r\n", Body::Bytes(7)),
            ("transfer-encoding: Chunked\r\n", Body::Chunks),
            ("Upgrade: websocket\r\nSec-WebSocket-Key: x\r\nConnection: Upgrade\r\n", Body::Endless),
            ("Upgrade: websocket\r\nContent-Length: 7\r\n", Body::Bytes(7)),
        ] {
            let sent = format!("GET / HTTP/1.1\r\nHost: n\r\n{rest}\r\n");
            assert_eq!((head(&sent).bytes, head(&sent).body), (sent.len(), body), "{rest}");
        }
        assert_eq!(head("CONNECT a:1 HTTP/1.1\r\nHost: n\r\n\r\n").body, Body::Endless);
        assert_eq!(read(b"GET / HTTP/1.1\r\nHost: n\r\n"), Ok(Reading::Part));
    }

    #[test]
    fn the_offer_of_another_protocol_is_left_out() {
        let sent = |rest: &str| format!("GET /a HTTP/1.1\r\nHost: n\r\n{rest}X: y\r\n\r\n");
        for (offer, kept) in [
            // Java, nginx, curl --http2, and both lines of nginx for web sockets in a plain request.
            (
                "Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAEAAEAAAAIAAAAB\r\n",
                "",
            ),
            ("Connection: upgrade\r\n", ""),
            ("Connection: keep-alive, Upgrade\r\nUpgrade: h2c\r\n", "Connection: keep-alive\r\n"),
            ("Connection: close , upgrade\r\n", "Connection: close\r\n"),
            ("Upgrade: websocket\r\nConnection: upgrade\r\n", ""),
        ] {
            assert_eq!(instead(&sent(offer)), Some(sent(kept)), "{offer}");
        }
        for kept in ["", "Connection: keep-alive\r\n", "Connection: close\r\n"] {
            assert_eq!(instead(&sent(kept)), None, "{kept}");
        }
        let websocket = "Upgrade: websocket\r\nSec-WebSocket-Key: x\r\nConnection: Upgrade\r\n";
        assert_eq!(instead(&sent(websocket)), None, "a program's own routes may speak it");
    }

    #[test]
    fn a_post_without_a_length_is_empty() {
        let read = instead("POST / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n");
        assert_eq!(read.unwrap(), "POST / HTTP/1.0\r\ncontent-length: 0\r\n\r\n");
    }

    #[test]
    fn unencoded_characters_in_the_target_are_encoded() {
        let sent = |target: &str| format!("GET {target} HTTP/1.1\r\nHost: n\r\n\r\n");
        for (typed, meant) in [
            ("/chat/users?prefix=jü", "/chat/users?prefix=j%C3%BC"),
            ("/buckets/b/keys/<a>\"{%20}`", "/buckets/b/keys/%3Ca%3E%22%7B%20%7D%60"),
        ] {
            assert_eq!(instead(&sent(typed)), Some(sent(meant)), "{typed}");
            assert_eq!(instead(&sent(meant)), None, "{meant}");
        }
    }

    #[test]
    fn invalid_heads_get_specific_errors() {
        let host = "GET / HTTP/1.1\r\nHost: n\r\n";
        for (sent, status, word) in [
            ("\x16\x03\x01\x02".to_owned(), 400, "TLS"),
            ("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_owned(), 400, "HTTP/2"),
            ("GET /a b HTTP/1.1\r\n\r\n".to_owned(), 400, "%20"),
            ("\0rubbish\r\n\r\n".to_owned(), 400, "not an HTTP request"),
            ("GET HTTP/1.1\r\n\r\n".to_owned(), 400, "HTTP"),
            ("GET / HTTP/1.1\r\n\r\n".to_owned(), 400, "Host"),
            (format!("{host}Host: m\r\n\r\n"), 400, "Host"),
            (format!("{host}Content-Length: 1\r\nContent-Length: 1\r\n\r\n"), 400, "Content-Length"),
            (format!("{host}Content-Length: +1\r\n\r\n"), 400, "Content-Length"),
            (format!("{host}Content-Length:\r\n\r\n"), 400, "Content-Length"),
            (format!("{host}Transfer-Encoding: gzip, chunked\r\n\r\n"), 400, "chunked"),
            (format!("{host}Content-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n"), 400, "exclude"),
            ("POST / HTTP/1.0\r\n\r\nbody".to_owned(), 400, "Content-Length"),
            (format!("{host}a b: c\r\n\r\n"), 400, "name"),
            (format!("{host}a: \0\r\n\r\n"), 400, "value"),
            (format!("{host}{}\r\n", "a: b\r\n".repeat(HEADERS_MAX)), 431, "96 headers"),
            (format!("{host}{}: b\r\n\r\n", "a".repeat(70_000)), 431, "70000"),
            (format!("{host}a: {}", "b".repeat(HEAD_BYTES_MAX)), 431, "131072"),
            (format!("GET /{} HTTP/1.1\r\nHost: n\r\n\r\n", "a".repeat(70_000)), 414, "70001"),
            ("GET a/b HTTP/1.1\r\nHost: n\r\n\r\n".to_owned(), 400, "not a valid request target"),
        ] {
            let refused = read(sent.as_bytes()).unwrap_err();
            let shown: String = sent.chars().take(60).collect();
            assert_eq!(refused.status().as_u16(), status, "{shown}: {refused}");
            assert!(refused.detail().contains(word), "{shown}: {refused}");
        }
    }

    proptest! {
        #[test]
        fn a_rewritten_head_keeps_its_framing(target in "/[ -~ü€]{0,20}", value in "[ -~é]{0,20}") {
            let headers = format!("Host: n\r\nUpgrade: a\r\nX: {value}\r\nContent-Length: 5\r\n");
            let sent = format!("PUT {target} HTTP/1.1\r\n{headers}\r\n");
            if let Ok(Reading::Whole(Head { body, instead: Some(again), .. })) = read(sent.as_bytes()) {
                let length = again.len();
                prop_assert_eq!(read(&again), Ok(Reading::Whole(Head { bytes: length, body, instead: None })));
            }
        }

        #[test]
        fn any_bytes_are_a_head_or_refused(
            bytes: Vec<u8>,
            text in "(GET|POST) .{0,9} HTTP/1.[01]\r\n(.{0,9}:.{0,9}\r\n){0,3}\r\n",
        ) {
            let _ = read(&bytes);
            let _ = read(text.as_bytes());
        }
    }
}
