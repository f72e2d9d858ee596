//! Finds request boundaries in the bytes of a connection, and releases at most one unanswered request. The HTTP library
//! validates bodies. If it disagrees about a boundary, a request is released late or early, but no byte is lost or
//! duplicated.

use super::head::{self, Body, Head, Reading};
use crate::front::problem::Problem;

/// The placeholder for a malformed request. All following bytes become its body, which is never read.
const PLACEHOLDER: &str =
    "GET /unreadable HTTP/1.1\r\nhost: unreadable\r\ncontent-length: 18446744073709551615\r\n\r\n";

/// The parser's position in the byte stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum ParseState {
    /// Before a request.
    #[default]
    Head,
    /// In a body, with this many bytes left.
    Body(u64),
    /// In a chunked body.
    Chunks(Chunks),
    /// After a request, waiting for its response.
    Answer,
    /// In a body that lasts until the connection closes.
    Endless,
}

/// Requests of a connection.
#[derive(Clone, Default)]
pub(super) struct Requests {
    state: ParseState,
    /// The current request has been answered, which can happen before its body ends.
    answered: bool,
}

/// How to handle buffered bytes: consume `taken` bytes, pass on the first `unchanged` of them, then pass on `instead`.
/// Bytes after `taken` stay buffered.
#[derive(Default, PartialEq, Debug)]
pub(super) struct Sorted {
    pub(super) taken: usize,
    pub(super) unchanged: usize,
    pub(super) instead: Vec<u8>,
    /// Set if the request is malformed; `instead` then holds the placeholder.
    pub(super) unreadable: Option<Problem>,
}

impl Requests {
    /// Records that the response to the current request is written.
    pub(super) fn answered(&mut self) {
        self.answered = true;
        if self.state == ParseState::Answer {
            self.state = ParseState::Head;
        }
    }

    /// Whether the next bytes begin a request that may be released.
    pub(super) fn is_before_request(&self) -> bool {
        self.state == ParseState::Head
    }

    /// As `pass`, but passes nothing if the bytes begin with several requests. These may run together.
    pub(super) fn pass_single(&mut self, bytes: &[u8]) -> usize {
        let before = self.clone();
        let passed = self.pass(bytes);
        if passed < bytes.len() && before.is_before_request() {
            *self = before;
            return 0;
        }
        passed
    }

    /// Returns how many of these bytes can be passed on unchanged. The rest must go through `sort`.
    fn pass(&mut self, bytes: &[u8]) -> usize {
        let mut passed = 0;
        while passed < bytes.len() {
            let rest = &bytes[passed..];
            match self.state {
                ParseState::Head => match head::read(rest) {
                    Ok(Reading::Whole(Head { bytes, body, instead: None })) => {
                        self.begin(body);
                        passed += bytes;
                    }
                    _ => break,
                },
                ParseState::Answer => break,
                _ => passed += self.within_body(rest),
            }
        }
        passed
    }

    /// Decides how to handle buffered bytes. `ended` means that no more will arrive.
    pub(super) fn sort(&mut self, bytes: &[u8], ended: bool) -> Sorted {
        let unchanged = self.pass(bytes);
        if unchanged > 0 || self.state != ParseState::Head {
            return Sorted { taken: unchanged, unchanged, ..Sorted::default() };
        }
        let unreadable = match head::read(bytes) {
            Ok(Reading::Whole(Head { bytes, body, instead })) => {
                self.begin(body);
                return Sorted { taken: bytes, instead: instead.unwrap_or_default(), ..Sorted::default() };
            }
            Ok(Reading::Part) if !ended => return Sorted::default(),
            // Some clients end with an empty line.
            Ok(Reading::Part) if bytes.trim_ascii().is_empty() => {
                return Sorted { taken: bytes.len(), ..Sorted::default() };
            }
            Ok(Reading::Part) => head::cut_off(),
            Err(problem) => problem,
        };
        self.state = ParseState::Endless;
        Sorted { taken: bytes.len(), instead: PLACEHOLDER.into(), unreadable: Some(unreadable), unchanged: 0 }
    }

    fn begin(&mut self, body: Body) {
        self.answered = false;
        self.state = match body {
            Body::Bytes(0) => self.after_request(),
            Body::Bytes(bytes) => ParseState::Body(bytes),
            Body::Chunks => ParseState::Chunks(Chunks::default()),
            Body::Endless => ParseState::Endless,
        };
    }

    /// The state after a complete request.
    fn after_request(&self) -> ParseState {
        if self.answered { ParseState::Head } else { ParseState::Answer }
    }

    /// Advances within a body and returns the number of bytes consumed.
    fn within_body(&mut self, bytes: &[u8]) -> usize {
        let (state, passed) = match self.state {
            ParseState::Body(left) => {
                let passed = usize::try_from(left).unwrap_or(usize::MAX).min(bytes.len());
                let left = left - passed as u64;
                (if left == 0 { self.after_request() } else { ParseState::Body(left) }, passed)
            }
            ParseState::Chunks(mut chunks) => match chunks.end(bytes) {
                Some(end) => (self.after_request(), end),
                None => (ParseState::Chunks(chunks), bytes.len()),
            },
            state => (state, bytes.len()),
        };
        self.state = state;
        passed
    }
}

/// The parser's position in a chunked body.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Chunks {
    /// In a chunk size line: the value so far, and whether more digits can follow.
    Size(u64, bool),
    /// In a chunk, with this many bytes until the next size line.
    Data(u64),
    /// After the last chunk; true if the current line is empty so far.
    Trailer(bool),
}

impl Default for Chunks {
    fn default() -> Self {
        Self::Size(0, true)
    }
}

impl Chunks {
    /// Consumes these bytes. Returns the offset just past the body if it ends within them.
    fn end(&mut self, bytes: &[u8]) -> Option<usize> {
        let mut at = 0;
        while let Some(byte) = bytes.get(at) {
            at += 1;
            *self = match *self {
                Self::Data(left) => {
                    // `left` includes the current byte.
                    let skipped = usize::try_from(left).unwrap_or(usize::MAX).min(bytes.len() - at + 1);
                    at += skipped - 1;
                    match left - skipped as u64 {
                        0 => Self::default(),
                        left => Self::Data(left),
                    }
                }
                Self::Size(0, _) if *byte == b'\n' => Self::Trailer(true),
                // The chunk data and its CRLF.
                Self::Size(size, _) if *byte == b'\n' => Self::Data(size.saturating_add(2)),
                Self::Size(size, true) => match char::from(*byte).to_digit(16) {
                    Some(digit) => Self::Size(size.saturating_mul(16).saturating_add(digit.into()), true),
                    None => Self::Size(size, false),
                },
                Self::Trailer(true) if *byte == b'\n' => return Some(at),
                Self::Trailer(_) if *byte == b'\n' => Self::Trailer(true),
                Self::Trailer(is_empty) => Self::Trailer(is_empty && *byte == b'\r'),
                other => other,
            };
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const GET: &str = "GET /a HTTP/1.1\r\nhost: n\r\n\r\n";
    const POST: &str = "POST /a HTTP/1.1\r\nhost: n\r\ncontent-length: 3\r\n\r\nabc";
    const IN_CHUNKS: &str = "POST /a HTTP/1.1\r\nhost: n\r\ntransfer-encoding: chunked\r\n\r\n\
                             3;x=\"1\"\r\nabc\r\n0c\r\n\r\n0\r\n\r\nGET /\r\n\r\n0\r\nX: y\r\n\r\n";

    /// Returns the released requests when the input arrives in pieces of this size.
    fn requests(bytes: &[u8], piece: usize) -> Vec<Vec<u8>> {
        let (mut requests, mut found) = (Requests::default(), vec![Vec::new()]);
        let mut waiting = Vec::new();
        let mut pieces = bytes.chunks(piece);
        loop {
            let sorted = requests.sort(&waiting, false);
            if let Some(found) = found.last_mut() {
                found.extend_from_slice(&waiting[..sorted.unchanged]);
                found.extend_from_slice(&sorted.instead);
            }
            waiting.drain(..sorted.taken);
            if sorted.taken > 0 {
                continue;
            }
            if requests.state == ParseState::Answer {
                requests.answered();
                found.push(Vec::new());
                continue;
            }
            match pieces.next() {
                Some(piece) => waiting.extend_from_slice(piece),
                None => break,
            }
        }
        found.retain(|request| !request.is_empty());
        found
    }

    #[test]
    fn requests_are_handed_on_one_at_a_time() {
        let sent = [GET, POST, IN_CHUNKS, GET, POST];
        for piece in [1, 2, 7, 50, 10_000] {
            let found = requests(sent.concat().as_bytes(), piece);
            assert_eq!(found, sent.map(|request| request.as_bytes().to_vec()), "in pieces of {piece}");
        }
    }

    #[test]
    fn an_answer_before_the_end_of_a_body_lets_the_next_request_through_behind_it() {
        let mut requests = Requests::default();
        assert_eq!(requests.pass(&POST.as_bytes()[..POST.len() - 1]), POST.len() - 1);
        requests.answered();
        let rest = ["c", GET, GET].concat();
        assert_eq!(requests.pass(rest.as_bytes()), 1 + GET.len());
        assert_eq!(requests.sort(GET.as_bytes(), false), Sorted::default(), "the next waits for its answer");
    }

    #[test]
    fn a_malformed_request_is_replaced_and_the_rest_is_ignored() {
        for (sent, ended) in [("rubbish\r\n\r\n", false), ("GET / HTTP/1.1\r\nHost: n", true)] {
            let mut requests = Requests::default();
            let sorted = requests.sort(sent.as_bytes(), ended);
            assert!(sorted.unreadable.is_some(), "{sent}");
            assert_eq!((sorted.taken, &*sorted.instead), (sent.len(), PLACEHOLDER.as_bytes()));
            assert_eq!(requests.pass(GET.as_bytes()), GET.len(), "it goes into the body that nobody reads");
        }
        let sorted = Requests::default().sort(b"\r\n", true);
        assert_eq!((sorted.taken, sorted.unreadable.is_none()), (2, true));
    }

    proptest! {
        #[test]
        fn no_byte_is_lost_or_doubled(
            bodies in proptest::collection::vec((0_usize..40, any::<bool>(), 1_usize..9), 1..6),
            piece in 1_usize..60,
        ) {
            let sent: Vec<Vec<u8>> = bodies
                .iter()
                .map(|(bytes, in_chunks, chunk)| {
                    let body = b"GET / HTTP/1.1\r\n\r\n0\r\n\r\n".repeat(2)[..*bytes].to_vec();
                    let head = "POST / HTTP/1.1\r\nhost: n\r\n";
                    if !in_chunks {
                        return [format!("{head}content-length: {bytes}\r\n\r\n").as_bytes(), &body].concat();
                    }
                    let mut whole = format!("{head}transfer-encoding: chunked\r\n\r\n").into_bytes();
                    for chunk in body.chunks(*chunk) {
                        whole.extend([format!("{:x}\r\n", chunk.len()).as_bytes(), chunk, b"\r\n"].concat());
                    }
                    whole.extend(b"0\r\n\r\n");
                    whole
                })
                .collect();
            prop_assert_eq!(requests(&sent.concat(), piece), sent);
        }
    }
}
