//! A blocking HTTP/1.1 client. It never repeats a request, so a test sees every failure.

use crate::wait::PATIENCE;
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};

/// The header of a JSON body.
pub const JSON: (&str, &str) = ("content-type", "application/json");

/// An HTTP response from a node.
#[derive(Clone, Debug, Default)]
pub struct Answer {
    pub status: u16,
    /// The status line and all headers, in lower case.
    pub head: String,
    headers: BTreeMap<String, String>,
    pub body: String,
}

impl Answer {
    /// The value of a header, or "" if it is absent. `name` is in lower case.
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }

    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|e| panic!("{e}: {} {}", self.status, self.body))
    }

    /// Whether the node reported that the request had no effect and will have none.
    pub fn is_refused(&self) -> bool {
        self.header("x-ringwork-outcome") == "refused"
    }
}

/// Sends one request on a new connection. Returns `None` if no complete response arrives.
pub fn ask(
    address: SocketAddr,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> Option<Answer> {
    let headers = [&[("connection", "close"), JSON], headers].concat();
    let mut client = Client::of(address);
    let answer = client.ask(method, path, &headers, body)?;

    // The node has finished with the request when it closes the connection.
    client.into_connection()?.read_to_end(&mut Vec::new()).ok()?;
    Some(answer)
}

impl Client {
    /// Sends a request as a plain one to the first node, and through the router to the second. The answers must be
    /// equal, except for the values of the headers that `vary`.
    #[doc(hidden)]
    pub fn ask_both_ways(
        nodes: [SocketAddr; 2],
        (method, path, headers, body): (&str, &str, &[(&str, &str)], &str),
        vary: &[&str],
    ) -> Answer {
        let plain = Self::of(nodes[0]).ask(method, path, headers, body).unwrap();
        // No plain request has this header.
        let headers = [headers, &[("origin", "http://node")]].concat();
        let routed = Self::of(nodes[1]).ask(method, path, &headers, body).unwrap();

        let varies = |name| ["date", "x-request-id"].contains(&name) || vary.contains(&name);
        let [one, other] = [&plain, &routed].map(|answer| {
            let shown = answer
                .head
                .lines()
                .map(|line| line.split(':').next().filter(|name| varies(*name)).unwrap_or(line));
            let mut lines = Vec::from_iter(shown);
            lines.sort_unstable();
            (lines, &answer.body)
        });
        assert_eq!(one, other, "{method} {path} {headers:?}");
        plain
    }
}

/// A client that reconnects after a connection failure.
pub struct Client {
    node: SocketAddr,
    connection: Option<BufReader<TcpStream>>,
}

impl Client {
    pub fn of(node: SocketAddr) -> Self {
        Self { node, connection: None }
    }

    /// Sends a request. Returns `None` if no complete response arrives; the request may still have taken effect.
    pub fn ask(&mut self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Option<Answer> {
        let answer = self.exchange(method, path, headers, body);
        if answer.is_none() {
            self.connection = None;
        }
        answer
    }

    /// Sends a request and reads the response head. The caller reads the body.
    pub fn begin(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> Option<(Answer, &mut BufReader<TcpStream>)> {
        if self.connection.is_none() {
            let stream = TcpStream::connect_timeout(&self.node, PATIENCE).ok()?;
            stream.set_read_timeout(Some(PATIENCE)).ok()?;
            stream.set_nodelay(true).ok()?;
            self.connection = Some(BufReader::new(stream));
        }
        let connection = self.connection.as_mut()?;
        let more: String = headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
        let length = body.len();
        let request =
            format!("{method} {path} HTTP/1.1\r\nhost: node\r\n{more}content-length: {length}\r\n\r\n{body}");
        connection.get_mut().write_all(request.as_bytes()).ok()?;
        Some((read_head(connection)?, connection))
    }

    /// Gives up the connection, for example to keep a stream after [`Self::begin`].
    pub fn into_connection(self) -> Option<BufReader<TcpStream>> {
        self.connection
    }

    fn exchange(&mut self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Option<Answer> {
        let (mut answer, connection) = self.begin(method, path, headers, body)?;
        if method == "HEAD" || matches!(answer.status, 204 | 304) {
            return Some(answer);
        }

        let mut bytes = Vec::new();
        if answer.header("transfer-encoding") == "chunked" {
            while let Some(piece) = chunk_bytes(connection)? {
                bytes.extend(piece);
            }
        } else if let Ok(length) = answer.header("content-length").parse() {
            bytes = vec![0; length];
            connection.read_exact(&mut bytes).ok()?;
        } else {
            connection.read_to_end(&mut bytes).ok()?;
        }
        answer.body = String::from_utf8_lossy(&bytes).into_owned();
        Some(answer)
    }
}

fn read_head(connection: &mut impl BufRead) -> Option<Answer> {
    let mut bytes = Vec::new();
    while !bytes.ends_with(b"\r\n\r\n") {
        connection.read_until(b'\n', &mut bytes).ok().filter(|count| *count > 0)?;
    }

    let head = String::from_utf8_lossy(bytes.strip_suffix(b"\r\n\r\n")?);
    let status = head.split(' ').nth(1)?.parse().ok()?;
    let fields = head.lines().skip(1).filter_map(|line| line.split_once(':'));
    let headers = fields.map(|(name, value)| (name.to_lowercase(), value.trim().to_owned())).collect();
    Some(Answer { status, head: head.to_lowercase(), headers, body: String::new() })
}

/// Reads the next chunk of a body. Returns `Some(None)` at the end of the body, and `None` if the connection broke.
pub fn chunk(connection: &mut BufReader<TcpStream>) -> Option<Option<String>> {
    Some(chunk_bytes(connection)?.map(|bytes| String::from_utf8(bytes).unwrap()))
}

fn chunk_bytes(connection: &mut impl BufRead) -> Option<Option<Vec<u8>>> {
    let mut line = String::new();
    connection.read_line(&mut line).ok()?;
    let size = usize::from_str_radix(line.trim(), 16).ok()?;
    let mut bytes = vec![0; size + 2];
    connection.read_exact(&mut bytes).ok()?;
    bytes.truncate(size);
    Some((size > 0).then_some(bytes))
}
