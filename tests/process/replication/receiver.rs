//! A small HTTP server, and on it the receiver of a stream that keeps the rules of the manual.

use super::run;
use ringwork_test_support::address::own_address;
use ringwork_test_support::node::RunningNode;
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

/// A status and a body.
pub(super) type Answer = (u16, Vec<u8>);

/// Answers each POST, until the test ends. Returns the URL.
pub(super) fn serve(answer: impl Fn(&[u8]) -> Answer + Send + Sync + 'static) -> String {
    let listener = TcpListener::bind(own_address()).unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let answer = Arc::new(answer);
    std::thread::spawn(move || {
        for connection in listener.incoming().flatten() {
            let answer = answer.clone();
            std::thread::spawn(move || while exchange(&connection, &*answer).is_some() {});
        }
    });
    url
}

fn exchange(mut connection: &TcpStream, answer: &dyn Fn(&[u8]) -> Answer) -> Option<()> {
    let mut reader = BufReader::new(connection);
    let head =
        Vec::from_iter(reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()));
    let mut body = vec![0; head.iter().find_map(|line| line.strip_prefix("content-length: "))?.parse().ok()?];
    reader.read_exact(&mut body).ok()?;

    let (status, body) = answer(&body);
    let head = format!("HTTP/1.1 {status} Status\r\ncontent-length: {}\r\n\r\n", body.len());
    connection.write_all(&[head.as_bytes(), &body].concat()).ok()
}

/// For each item its version and its lines.
type Items = BTreeMap<String, (String, Vec<Value>)>;

/// The receiver of the stream `copy`.
pub(super) struct Receiver(Arc<Mutex<Items>>);

impl Receiver {
    /// `refuses` sees each body first.
    pub(super) fn of(
        node: &RunningNode,
        refuses: impl Fn(&str) -> Option<Answer> + Send + Sync + 'static,
    ) -> Self {
        let items = Arc::<Mutex<Items>>::default();
        let shared = items.clone();
        let url = serve(move |body| {
            let body = str::from_utf8(body).unwrap();
            refuses(body).unwrap_or_else(|| {
                let mut items = shared.lock().unwrap();
                body.lines().for_each(|line| apply(&mut items, line.parse().unwrap()));
                (200, Vec::new())
            })
        });
        run(node, &format!("replication add copy {url} --stream"));
        Self(items)
    }

    /// The lines of all that exists.
    pub(super) fn lines(&self) -> Vec<Value> {
        let items = self.0.lock().unwrap();
        let all = || items.values().flat_map(|(_, lines)| lines);
        let is_covered = |line: &Value| {
            all().any(|mark| mark["user"] == line["user"] && mark["through"].as_str() >= line["id"].as_str())
        };
        let exists =
            |line: &&Value| line["deleted"] != true && (line["module"] != "chat" || !is_covered(line));
        all().filter(exists).cloned().collect()
    }

    /// The same as an export has them, sorted.
    pub(super) fn exported(&self) -> Vec<String> {
        let mut lines = self.lines();
        lines.iter_mut().for_each(|line| drop(line.as_object_mut().unwrap().remove("data")));
        sorted(lines)
    }
}

fn apply(items: &mut Items, mut line: Value) {
    let change = line.as_object_mut().unwrap().remove("change").unwrap();
    let (version, lines) = items.entry(format!("{}{}", line["module"], change["item"])).or_default();
    let sent = change["version"].as_str().unwrap();
    if version.as_str() <= sent {
        *version = sent.to_owned();
        lines.truncate(change["part"].as_u64().unwrap() as usize);
        lines.push(line);
    }
}

fn sorted(lines: Vec<Value>) -> Vec<String> {
    let text = |mut line: Value| {
        line.sort_all_objects();
        line.to_string()
    };
    let mut texts = Vec::from_iter(lines.into_iter().map(text));
    texts.sort();
    texts
}

/// The data of a cluster, sorted.
pub(super) fn export(node: &RunningNode) -> Vec<String> {
    sorted(run(node, "export").lines().map(|line| line.parse().unwrap()).collect())
}
