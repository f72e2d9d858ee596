//! What a module declares about its export, its import and its change streams.

use awc::http::Method;
use bytes::Bytes;
use ringwork_core::cluster::metadata::Metadata;
use ringwork_core::module::recovery;
use ringwork_core::module::vnode::Item;
use serde_json::Value;

/// Larger lines gain nothing from a batch.
const BATCH_LINE_BYTES_MAX: usize = 8 * 1024;

/// Gets the encoded copies of each item in the order of their keys, and returns its lines.
pub type Exporter = Box<dyn FnMut(&[Bytes]) -> Result<Vec<Value>, String>>;

type Deletion = fn(&[Bytes]) -> Result<Option<Value>, String>;

/// How a module's data is exported and imported, for [`declare!`](crate::declare).
pub struct Portable {
    /// The name of the module.
    pub service: &'static str,
    /// Builds the exporter from the module's definitions.
    pub exporter: fn(Metadata) -> Exporter,
    pub(crate) streamer: fn(Metadata) -> Exporter,
    pub(crate) deletion: Deletion,
    /// Turns a line, without its field `module`, into the request that writes it.
    pub request: fn(Value) -> Result<ImportRequest, String>,
    /// Whether `request` gets a number as a text if it has more digits than a JSON value keeps.
    pub takes_numbers_as_text: bool,
}

inventory::collect!(Portable);

impl Portable {
    /// `request` gets a line without its field `module`.
    pub const fn new(
        service: &'static str,
        exporter: fn(Metadata) -> Exporter,
        request: fn(Value) -> Result<ImportRequest, String>,
    ) -> Self {
        let deletion: Deletion = |_| Ok(Some(serde_json::json!({})));
        Self { service, exporter, streamer: exporter, request, deletion, takes_numbers_as_text: false }
    }

    /// `request` gets a number as a text if it has more digits than a JSON value keeps.
    #[doc(hidden)]
    pub const fn with_long_numbers_as_text(self) -> Self {
        Self { takes_numbers_as_text: true, ..self }
    }

    /// For change streams, if their lines have more than those of an export.
    #[doc(hidden)]
    pub const fn streamed_by(self, streamer: fn(Metadata) -> Exporter) -> Self {
        Self { streamer, ..self }
    }

    /// For change streams: `deletion` gets an item that has no lines. It returns the fields that name what was deleted,
    /// or `None` if the item is no deletion. By default such an item is a deletion without fields.
    #[doc(hidden)]
    pub const fn with_deletions(self, deletion: Deletion) -> Self {
        Self { deletion, ..self }
    }
}

/// Decodes the copies of an item, and joins them.
pub fn joined<I: Item>(copies: &[Bytes]) -> Result<I, String> {
    recovery::joined(copies)
}

/// The request that writes one line.
pub struct ImportRequest {
    /// The HTTP method of the module's route.
    pub method: Method,
    /// The path of that route on the node.
    pub path: String,
    /// Names and values, beginning with `content-type`.
    pub headers: Vec<(String, String)>,
    /// The body that is sent if the line is not part of a batch.
    pub body: Bytes,
    /// Requests with the same path and the same value here are sent in the order of their lines.
    pub item: String,
    /// The route that takes many lines, and this line as its entry.
    pub in_batch: Option<(BatchRoute, String)>,
    /// How the line relates to other lines of the same item.
    pub kind: Kind,
}

/// What a line means if there are several for its item.
#[derive(PartialEq, Eq)]
pub enum Kind {
    /// The line is sent as it is, whatever came before it.
    Plain,
    /// A value that may have siblings. It becomes `Sibling` if the previous line has the same path.
    Value,
    /// A value that follows another one of the same item.
    Sibling,
    /// Has an idempotency key.
    Update(String),
}

/// A path, and the name of the list in its body.
pub type BatchRoute = (String, Option<&'static str>);

impl ImportRequest {
    /// `item` tells apart the items that are written through one path.
    pub fn new((method, path): (Method, String), item: String, content_type: &str, body: Bytes) -> Self {
        Self {
            method,
            path,
            headers: vec![("content-type".to_owned(), content_type.to_owned())],
            body,
            item,
            in_batch: None,
            kind: Kind::Plain,
        }
    }

    /// Lets the line be posted to `path` together with others. The body is an object with the entries in `list`, and
    /// the answer has their `results`. Without `list` the body is the list itself, and may be sent twice.
    pub fn allow_batch(&mut self, path: impl Into<String>, list: Option<&'static str>, entry: &Value) {
        let entry = Some(entry.to_string()).filter(|entry| entry.len() <= BATCH_LINE_BYTES_MAX);
        self.in_batch = entry.map(|entry| ((path.into(), list), entry));
    }

    /// Adds a header.
    pub fn add_header(&mut self, name: impl Into<String>, value: impl Into<String>) {
        self.headers.push((name.into(), value.into()));
    }

    /// Says that lines in a row for this path are siblings, and that the path answers 300 if it has kept them.
    #[doc(hidden)]
    pub fn expect_siblings(&mut self) {
        self.kind = Kind::Value;
    }

    /// Makes a second import skip the line. Equal lines of one file are all applied.
    #[doc(hidden)]
    pub fn apply_once(&mut self, idempotency_key: String) {
        self.kind = Kind::Update(idempotency_key);
    }
}
