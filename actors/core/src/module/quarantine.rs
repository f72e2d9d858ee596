//! Calls that have ended a node, and which further calls are refused because of them. One report refuses the same
//! call. Two at one key refuse the method for that key, and reports at three keys refuse it for all.

use crate::reason::Reason;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use xxhash_rust::xxh3::xxh3_64;

const REPORTS_THAT_CLOSE_A_KEY: usize = 2;
const KEYS_THAT_CLOSE_A_METHOD: usize = 3;
const KEY_CHARACTERS_SHOWN: usize = 100;

/// A call of an author's code: a method, a handler, a command or an effect.
#[derive(Clone, Copy)]
pub struct MethodCall<'a> {
    module: &'a str,
    key: &'a [u8],
    method: &'a str,
    digest: u64,
}

impl<'a> MethodCall<'a> {
    /// The digest of encoded arguments.
    pub fn digest(arguments: &[u8]) -> u64 {
        xxh3_64(arguments)
    }

    /// `digest` is that of the arguments.
    pub fn new(module: &'a str, key: &'a [u8], method: &'a str, digest: u64) -> Self {
        Self { module, key, method, digest }
    }
}

/// A [`MethodCall`] that can be kept.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NamedCall {
    /// The module or entity.
    pub module: String,
    /// The key.
    pub key: Vec<u8>,
    /// The name of the method, message, command or effect.
    pub method: String,
    digest: u64,
}

impl NamedCall {
    /// Becomes another call, in the memory that it has.
    pub fn set(&mut self, call: MethodCall) {
        call.module.clone_into(&mut self.module);
        call.key.clone_into(&mut self.key);
        call.method.clone_into(&mut self.method);
        self.digest = call.digest;
    }

    /// The same for equal calls: 16 hexadecimal digits.
    pub fn id(&self) -> String {
        let parts = [self.module.as_bytes(), self.method.as_bytes(), &self.digest.to_be_bytes(), &self.key];
        format!("{:016x}", xxh3_64(&parts.join(&0)))
    }

    /// The call, borrowed.
    pub fn borrowed(&self) -> MethodCall<'_> {
        MethodCall::new(&self.module, &self.key, &self.method, self.digest)
    }

    /// Whether it is this call.
    pub fn is(&self, call: MethodCall) -> bool {
        self.digest == call.digest && self.key == call.key && self.has_method_of(call)
    }

    fn has_method_of(&self, call: MethodCall) -> bool {
        self.method == call.method && self.module == call.module
    }
}

impl fmt::Display for NamedCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} {:?}", self.method.escape_debug(), self.module, shown_key(&self.key))
    }
}

/// The beginning of a key, for messages.
pub fn shown_key(key: &[u8]) -> String {
    String::from_utf8_lossy(key).chars().take(KEY_CHARACTERS_SHOWN).collect()
}

/// A call that has ended a node. It is stored as JSON, so that it can gain fields.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Report {
    /// The call.
    pub call: NamedCall,
    /// The name of the node.
    pub node: String,
    /// How the node has ended.
    pub cause: String,
    /// When, in milliseconds since 1970.
    pub at_ms: u64,
    /// When it stops counting, if the call may be innocent.
    pub until_ms: Option<u64>,
}

impl Report {
    /// A report that counts until an operator releases it.
    pub fn new(call: NamedCall, node: &str, cause: &str, at_ms: u64) -> Self {
        Self { call, node: node.to_owned(), cause: cause.to_owned(), at_ms, until_ms: None }
    }

    /// Whether it counts at this time.
    pub fn counts(&self, now_ms: u64) -> bool {
        self.until_ms.is_none_or(|until_ms| now_ms < until_ms)
    }

    /// Its stored form.
    pub fn to_json(&self) -> Vec<u8> {
        // Texts and numbers can always be written.
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// Reads the stored form.
    pub fn from_json(json: &[u8]) -> Result<Self, String> {
        serde_json::from_slice(json).map_err(|error| error.to_string())
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} has ended node {} by {}", self.call, self.node, self.cause)
    }
}

/// What is refused because of a report and the others of its method, in words.
pub fn scope(reports: &[Report], report: &Report) -> &'static str {
    let call = report.call.borrowed();
    let refuses = |key, digest| refusal(reports.iter(), MethodCall { key, digest, ..call }).is_some();
    match () {
        // No call has such a key.
        () if refuses(&[0xff; 5000], call.digest) => "the method for all keys",
        () if refuses(call.key, !call.digest) => "the method for this key",
        () => "this call",
    }
}

/// Why a call may not run, if these reports say so.
pub fn refusal<'a>(reports: impl Iterator<Item = &'a Report>, call: MethodCall) -> Option<String> {
    let of_method = Vec::from_iter(reports.filter(|report| report.call.has_method_of(call)));
    let keys = BTreeSet::from_iter(of_method.iter().map(|report| &report.call.key));
    let of_key = of_method.iter().filter(|report| report.call.key == call.key);
    let calls_of_key = BTreeSet::from_iter(of_key.clone().map(|report| report.call.digest));

    let (report, scope) = match of_key.clone().find(|report| report.call.is(call)) {
        Some(report) => (report, ""),
        None if calls_of_key.len() >= REPORTS_THAT_CLOSE_A_KEY => {
            (of_key.clone().next_back()?, ", and so has another call; the method is closed for this key")
        }
        None if keys.len() >= KEYS_THAT_CLOSE_A_METHOD => {
            (of_method.last()?, ", and so have calls at other keys; the method is closed for all keys")
        }
        None => return None,
    };
    Some(format!("{reason}{report}{scope}. See the command 'quarantine list'", reason = Reason::Quarantined))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(key: &str, digest: u64) -> MethodCall<'_> {
        MethodCall::new("rooms", key.as_bytes(), "page", digest)
    }

    fn refuses(reported: &[(&str, u64)], call_of_test: MethodCall) -> bool {
        let report = |(key, digest): &(&str, u64)| {
            let mut named = NamedCall::default();
            named.set(call(key, *digest));
            Report::from_json(&Report::new(named, "n1", "an abort", 0).to_json()).unwrap()
        };
        refusal(Vec::from_iter(reported.iter().map(report)).iter(), call_of_test).is_some()
    }

    #[test]
    fn more_reports_close_more() {
        assert!(refuses(&[("a", 1)], call("a", 1)));
        assert!(!refuses(&[("a", 1), ("a", 1), ("b", 1)], call("a", 2)));

        assert!(refuses(&[("a", 1), ("a", 2)], call("a", 3)));
        assert!(!refuses(&[("a", 1), ("a", 2), ("b", 1)], call("c", 1)));

        let three = [("a", 1), ("b", 1), ("c", 1)];
        assert!(refuses(&three, call("d", 2)));
        assert!(!refuses(&three, MethodCall::new("rooms", b"a", "say", 1)));
    }
}
