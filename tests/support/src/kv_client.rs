//! Reads and writes objects over HTTP. It returns responses, values and causal contexts; the tests decide what is
//! correct.

use crate::client::{Answer, Client};
use crate::cluster::Cluster;

/// The result of a read.
#[derive(Clone, Debug)]
pub struct Found {
    /// In ascending order.
    pub values: Vec<String>,
    /// The causal context for a write that replaces these values.
    pub context: String,
    /// Whether acknowledged writes may be missing.
    pub degraded: bool,
}

impl Client {
    /// Writes a value. An empty `context` is not sent.
    pub fn put(&mut self, path: &str, value: &str, context: &str, query: &str) -> Option<Answer> {
        let mut headers = vec![("content-type", "text/plain")];
        if !context.is_empty() {
            headers.push(("x-riak-vclock", context));
        }
        self.ask("PUT", &format!("{path}{query}"), &headers, value)
    }

    /// Reads all siblings. Returns `None` if the read fails.
    pub fn get(&mut self, path: &str, query: &str) -> Option<Found> {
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

fn parts(reply: &Answer) -> Vec<String> {
    let boundary = reply.header("content-type").split("boundary=").nth(1).unwrap_or_default();
    let part = |text: &str| {
        let (_, value) = text.split_once("\r\n\r\n")?;
        Some(value.strip_suffix("\r\n").unwrap_or(value).to_owned())
    };
    reply.body.split(&format!("--{boundary}")).filter_map(part).collect()
}

/// Sets `allow_mult` on a bucket and waits until all nodes have the change.
pub fn keep_siblings(cluster: &Cluster, bucket: &str) {
    let path = format!("/buckets/{bucket}/props");
    let set = cluster.ask(0, "PUT", &path, r#"{"props": {"allow_mult": true}}"#);
    assert_eq!(set.status, 204, "{}", set.body);
    crate::wait::wait_until("all know the bucket's properties", || {
        let knows =
            |number: &usize| cluster.ask(*number, "GET", &path, "").json()["props"]["allow_mult"] == true;
        cluster.running().iter().all(knows)
    });
}
