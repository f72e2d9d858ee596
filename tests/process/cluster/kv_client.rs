//! An HTTP client for the object store, with one persistent connection. It returns responses, values and causal
//! contexts; the tests decide what is correct.

use super::harness::Cluster;
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

const ANSWER_WITHIN: Duration = Duration::from_secs(60);

/// An HTTP response. Header names are in lower case.
#[derive(Clone, Debug)]
pub(super) struct Reply {
    pub(super) status: u16,
    pub(super) headers: BTreeMap<String, String>,
    pub(super) body: String,
}

impl Reply {
    fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }

    /// Whether the node reported that the request had no effect and will have none.
    pub(super) fn is_refused(&self) -> bool {
        self.header("x-ringwork-outcome") == "refused"
    }
}

/// The result of a read.
#[derive(Clone, Debug)]
pub(super) struct Found {
    /// In ascending order.
    pub(super) values: Vec<String>,
    /// The causal context for a write that replaces these values.
    pub(super) context: String,
    /// Whether acknowledged writes may be missing.
    pub(super) degraded: bool,
}

/// A client that reconnects after a connection failure.
pub(super) struct Client {
    node: SocketAddr,
    connection: Option<BufReader<TcpStream>>,
}

impl Client {
    pub(super) fn of(node: SocketAddr) -> Self {
        Self { node, connection: None }
    }

    /// Sends a request. Returns `None` if no complete response arrives; the request may still have taken effect.
    pub(super) fn ask(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> Option<Reply> {
        let reply = self.exchange(method, path, headers, body);
        if reply.is_none() {
            self.connection = None;
        }
        reply
    }

    /// Sends a request and reads the response head. The caller reads the body.
    pub(super) fn begin(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> Option<(Reply, &mut BufReader<TcpStream>)> {
        if self.connection.is_none() {
            let stream = TcpStream::connect_timeout(&self.node, ANSWER_WITHIN).ok()?;
            stream.set_read_timeout(Some(ANSWER_WITHIN)).ok()?;
            stream.set_nodelay(true).ok()?;
            self.connection = Some(BufReader::new(stream));
        }
        let connection = self.connection.as_mut()?;
        let more: String = headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
        let length = body.len();
        let request =
            format!("{method} {path} HTTP/1.1\r\nhost: node\r\n{more}content-length: {length}\r\n\r\n{body}");
        connection.get_mut().write_all(request.as_bytes()).ok()?;
        let mut line = String::new();
        connection.read_line(&mut line).ok()?;
        let status = line.split(' ').nth(1)?.parse().ok()?;
        let mut headers = BTreeMap::new();
        loop {
            line.clear();
            connection.read_line(&mut line).ok().filter(|bytes| *bytes > 0)?;
            let Some((name, value)) = line.trim_end().split_once(':') else { break };
            headers.insert(name.to_lowercase(), value.trim().to_owned());
        }
        Some((Reply { status, headers, body: String::new() }, connection))
    }

    fn exchange(&mut self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Option<Reply> {
        let (mut reply, connection) = self.begin(method, path, headers, body)?;
        if reply.header("transfer-encoding") == "chunked" {
            while let Some(piece) = chunk(connection)? {
                reply.body.push_str(&piece);
            }
        } else if reply.status != 204 {
            let mut bytes = vec![0; reply.header("content-length").parse().ok()?];
            connection.read_exact(&mut bytes).ok()?;
            reply.body = String::from_utf8(bytes).ok()?;
        }
        Some(reply)
    }

    /// Writes a value. An empty `context` is not sent.
    pub(super) fn put(&mut self, path: &str, value: &str, context: &str, query: &str) -> Option<Reply> {
        let mut headers = vec![("content-type", "text/plain")];
        if !context.is_empty() {
            headers.push(("x-riak-vclock", context));
        }
        self.ask("PUT", &format!("{path}{query}"), &headers, value)
    }

    /// Reads all siblings. Returns `None` if the read fails.
    pub(super) fn get(&mut self, path: &str, query: &str) -> Option<Found> {
        let reply =
            self.ask("GET", &format!("{path}{query}"), &[("accept", "multipart/mixed, */*;q=0.5")], "")?;
        let mut values = match reply.status {
            200 => vec![reply.body.clone()],
            300 => parts(&reply),
            404 => Vec::new(),
            _ => return None,
        };
        values.sort_unstable();
        let context = reply.header("x-riak-vclock").to_owned();
        Some(Found { values, context, degraded: reply.header("x-ringwork-degraded") == "true" })
    }
}

/// Reads the next chunk of a body. Returns `Some(None)` at the end of the body, and `None` if the connection broke.
pub(super) fn chunk(connection: &mut BufReader<TcpStream>) -> Option<Option<String>> {
    let mut line = String::new();
    connection.read_line(&mut line).ok()?;
    let size = usize::from_str_radix(line.trim(), 16).ok()?;
    let mut bytes = vec![0; size + 2];
    connection.read_exact(&mut bytes).ok()?;
    bytes.truncate(size);
    Some((size > 0).then(|| String::from_utf8(bytes).unwrap()))
}

fn parts(reply: &Reply) -> Vec<String> {
    let boundary = reply.header("content-type").split("boundary=").nth(1).unwrap_or_default();
    let part = |text: &str| {
        let (_, value) = text.split_once("\r\n\r\n")?;
        Some(value.strip_suffix("\r\n").unwrap_or(value).to_owned())
    };
    reply.body.split(&format!("--{boundary}")).filter_map(part).collect()
}

/// Sets `allow_mult` on a bucket and waits until all nodes have the change.
pub(super) fn keep_siblings(cluster: &Cluster, bucket: &str) {
    let path = format!("/buckets/{bucket}/props");
    let set = cluster.ask(0, "PUT", &path, r#"{"props": {"allow_mult": true}}"#);
    assert_eq!(set.status, 204, "{}", set.body);
    crate::node::wait_until("all know the bucket's properties", || {
        let knows =
            |number: &usize| cluster.ask(*number, "GET", &path, "").json()["props"]["allow_mult"] == true;
        cluster.running().iter().all(knows)
    });
}
