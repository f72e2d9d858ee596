//! `update`: reads the commands of a body one after the other, and checks all of them before anything is written.
//! `json`, `xml`, `csv` and [`javabin`] read the formats, `rows` splits CSV, `notation` reads its numbers and dates,
//! and `tree` makes documents of what they have read. `extract` makes a document of any other file.

mod csv;
mod extract;
mod json;
mod notation;
pub(super) mod rows;
mod tree;
pub(super) mod xml;

pub(super) use json::commands_of;
pub(crate) use notation::ASSUMED_SEPARATOR;
pub(super) use tree::{Budget, CHILDREN, Tree, add, deletes};

use super::output::{Entries, Output};
use super::render::Format;
use super::request::SolrRequest;
use super::schema::Guesses;
use super::table::{self, Routes};
use super::{FORM, HEADER, Parameters, bad, javabin};
use crate::SearchNode;
use crate::writing::{Change, Target};
use actix_web::HttpRequest;
use actix_web::http::Method;
use actix_web::web::Payload;
use bytes::Bytes;
use encoding_rs::{Encoding, UTF_8};
use extract::Upload;
use ringwork_core::internal::reason::at_line;
use ringwork_http::front::numbers::with_all_digits;
use ringwork_http::front::{Problem, input};
use ringwork_platform::randomness::Randomness;
use ringwork_search::document::VERSION;
use ringwork_search::document::block::{Nested, ROOT};
use ringwork_search::document::edits::{Edit, Edits, NOT_NESTED};
use ringwork_search::schema::{Kind, Schema};
use ringwork_search::value::{self, shown, text_of};
use std::collections::BTreeSet;
use std::mem::take;
use std::sync::{Arc, LazyLock};

/// Maximum body size of an update.
const BODY_BYTES_MAX: usize = 32 * 1024 * 1024;
/// A larger body is read on another thread, so that it does not delay other requests.
const READ_HERE_BYTES_MAX: usize = 64 * 1024;
/// Maximum size of the documents of an update. CSV and javabin have the names of fields only once.
const DOCUMENTS_BYTES_MAX: usize = 8 * BODY_BYTES_MAX;

/// One part of an update.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum Command {
    /// With edits, the fields of the document replace those of the stored one.
    Add {
        document: Nested,
        edits: Vec<Edit>,
        overwrite: Option<bool>,
    },
    Delete {
        id: String,
        version: i64,
        root: Option<String>,
    },
    DeleteQuery(String),
    Commit,
    /// In milliseconds; a negative number asks for none.
    CommitWithin(i64),
    /// The answer says that something was left out.
    Warn(String),
    /// The answer says with which decimal separator CSV was read.
    AssumedSeparator(&'static str),
}

/// When the changes of an update are to be found.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Commit {
    Now,
    WithinMs(u64),
    NotAsked,
}

impl Commit {
    fn within(ms: i64) -> Self {
        u64::try_from(ms).map_or(Self::NotAsked, Self::WithinMs)
    }
}

/// What a body asks for.
struct Checked {
    changes: Vec<Change>,
    commit: Commit,
    warnings: BTreeSet<String>,
    assumed_separator: Option<&'static str>,
}

/// Takes the commands of an update.
pub(super) type Sink<'a> = &'a mut dyn FnMut(Command) -> Result<(), String>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Syntax {
    Json,
    /// JSON that has only documents, whose inner objects become fields.
    Documents,
    Xml,
    Csv,
    Javabin,
}

/// The body of an update, in UTF-8 unless it is javabin.
#[derive(Clone)]
struct Body {
    bytes: Bytes,
    syntax: Syntax,
    parameters: Parameters,
    schema: Arc<Schema>,
    /// The fields that are text whatever their values look like.
    text_fields: Vec<String>,
    randomness: Randomness,
}

pub(super) async fn answer(
    node: &SearchNode,
    name: &str,
    action: &str,
    request: &HttpRequest,
    payload: Payload,
    parameters: &mut Parameters,
) -> Result<Entries, Problem> {
    input::same_origin(request)?;
    let (mut room, within) = (
        node.app.answers.reserve(0).ok_or_else(Problem::starting)?,
        SolrRequest::new(node, name, parameters)?.within,
    );
    let bytes =
        input::body_with_room(request, payload, BODY_BYTES_MAX, within, |bytes| room.grow(bytes)).await?;
    if request.method() != Method::POST && !bytes.is_empty() {
        return Err(Problem::method(request.method().as_str(), "POST"));
    }
    let (upload, (mut bytes, syntax)) = match action {
        "update/extract" => {
            (Some(Upload::of(request, bytes, parameters).await?), (Bytes::new(), Syntax::Json))
        }
        _ => (None, recognised(request, action, bytes, parameters)?),
    };
    table::check(Routes::Updates, parameters)?;
    Format::of(parameters)?;

    let (mut asking, mut warnings) = (SolrRequest::new(node, name, parameters)?, Vec::new());
    let mut text_fields = Vec::new();
    if let Some(upload) = upload {
        let mut extracted = upload.read(node, parameters, within).await?;
        warnings.append(&mut extracted.warnings);
        if parameters.flag("extractOnly") {
            return Ok(with_header(extracted.shown(parameters)?, &warnings, None));
        }
        (bytes, text_fields) = extracted.document(parameters, &asking.schema)?;
    }

    let (schema, randomness) = (asking.schema.clone(), node.core().randomness.clone());
    let mut body = Body { bytes, syntax, parameters: parameters.clone(), schema, text_fields, randomness };
    if asking.schema.guesses_fields() && body.elsewhere(node, Body::guesses).await?.add_to(&asking).await? {
        asking = SolrRequest::new(node, name, parameters)?;
        body.schema = asking.schema.clone();
    }
    let (now_ms, version) = (asking.now_ms, parameters.number(VERSION, 0)?);
    let Checked { mut changes, commit, warnings: of_body, assumed_separator } =
        body.elsewhere(node, move |body| body.changes(now_ms, version)).await?;
    warnings.extend(of_body);
    let commit = commit.min(Commit::within(parameters.number("commitWithin", -1)?));
    drop(body);

    for change in &mut changes {
        match change {
            Change::DeleteQuery(search) => {
                **search = asking.search(asking.query(&search.query, parameters.get("defType"))?);
            }
            Change::Put { id, text, version: 0, only_new: true } if node.duplicate_ids => {
                *change = Change::Add { id: take(id), text: take(text) };
            }
            _ => {}
        }
    }
    let skips_conflicts = !parameters.flag_or("failOnVersionConflicts", true);
    let target = Target {
        name,
        incarnation: asking.index.entry.incarnation,
        schema: &asking.schema,
        within,
        skips_conflicts,
    };
    node.change(&target, changes).await?;

    // The changes are already stored. A node that does not answer makes them searchable later.
    let commits = commit == Commit::Now
        || asking.index.is_immediate
        || ["commit", "softCommit", "optimize"].iter().any(|name| parameters.flag(name));
    if let (Commit::WithinMs(ms), false) = (commit, commits) {
        node.refresh_within(ms, within);
    }
    let missing = if commits { node.cluster.nodes_down() + node.cluster.refresh(within).await } else { 0 };
    if missing > 0 {
        warnings
            .push(format!("the changes are stored, but {missing} of the nodes cannot find all of them yet"));
    }
    Ok(with_header(Vec::new(), &warnings, assumed_separator))
}

fn with_header(mut answer: Entries, warnings: &[String], assumed_separator: Option<&str>) -> Entries {
    let warning = (!warnings.is_empty()).then(|| ("warning".to_owned(), Output::Text(warnings.join("; "))));
    let separator =
        assumed_separator.map(|separator| (ASSUMED_SEPARATOR.to_owned(), Output::text(separator)));
    let header = Entries::from_iter(warning.into_iter().chain(separator));
    answer.extend((!header.is_empty()).then(|| (HEADER.to_owned(), Output::Map(header))));
    answer
}

/// Finds the syntax of a body, and converts it to UTF-8. A form has only parameters.
fn recognised(
    request: &HttpRequest,
    action: &str,
    bytes: Bytes,
    parameters: &mut Parameters,
) -> Result<(Bytes, Syntax), Problem> {
    input::uncompressed(request, &bytes)?;
    let announced = input::header(request, "content-type")?.unwrap_or_default().to_ascii_lowercase();
    if announced.contains("javabin") {
        return Ok((bytes, Syntax::Javabin));
    }
    let bytes = in_utf8(bytes, &announced)?;

    let syntax = match (action, bytes.trim_ascii_start().first()) {
        _ if action == "update/csv" || announced.contains("csv") || announced.contains("tab-separated") => {
            Syntax::Csv
        }
        (_, first) if announced.contains("xml") || first == Some(&b'<') && !announced.contains("json") => {
            Syntax::Xml
        }
        // Curl calls every body a form.
        (_, Some(first)) if announced.starts_with(FORM) && !b"[{".contains(first) => {
            parameters.add_form(&String::from_utf8_lossy(&bytes))?;
            if parameters.0.iter().any(|(name, _)| name.contains([',', ';', '\n'])) {
                return Err(bad("the body is no form; for CSV, send it as text/csv"));
            }
            return Ok((Bytes::new(), Syntax::Json));
        }
        ("update/json/docs", _) => Syntax::Documents,
        _ => Syntax::Json,
    };
    if syntax == Syntax::Xml && parameters.get("wt").is_none() {
        parameters.0.push(("wt".to_owned(), "xml".to_owned()));
    }
    if syntax != Syntax::Csv {
        // For JSON, this is the place of the documents. That they are at the top is all that is supported.
        parameters.0.retain(|(name, value)| name != "split" || value != "/");
        if let Some(place) = parameters.get("split").filter(|place| place.starts_with('/')) {
            return Err(bad(format!("split={} is not supported: send a list of documents", shown(place))));
        }
    }
    Ok((bytes, syntax))
}

/// The encoding is that of the byte order mark, of the content type, or of the XML declaration.
fn in_utf8(bytes: Bytes, announced: &str) -> Result<Bytes, Problem> {
    let label = announced.split_once("charset=").and_then(|(_, rest)| rest.split(';').next());
    let label = label.map(|label| label.trim_matches(['"', ' '])).or_else(|| xml::declared_encoding(&bytes));
    let unknown =
        |label| Problem::bad_request("bad-body", format!("the charset {:?} is not known", shown(label)));
    let named = label
        .map_or(Ok(UTF_8), |label| Encoding::for_label(label.as_bytes()).ok_or_else(|| unknown(label)))?;
    let (encoding, mark) = Encoding::for_bom(&bytes).unwrap_or((named, 0));

    match encoding.decode_without_bom_handling_and_without_replacement(&bytes[mark..]) {
        Some(std::borrow::Cow::Borrowed(_)) => Ok(bytes.slice(mark..)),
        Some(text) => Ok(text.into_owned().into()),
        None => {
            let before = &bytes[..Encoding::utf8_valid_up_to(&bytes)];
            let line = Some(memchr::memchr_iter(b'\n', before).count() + 1).filter(|_| encoding == UTF_8);
            let why = format!(
                "{}the body is not {}; name its encoding, as in text/csv; charset=windows-1252",
                line.map(|line| at_line(line, "")).unwrap_or_default(),
                encoding.name()
            );
            Err(Problem::bad_request("bad-body", why))
        }
    }
}

impl Body {
    fn read(&self, sink: Sink<'_>) -> Result<(), String> {
        let (key, text) =
            (self.schema.unique_key.as_str(), || std::str::from_utf8(&self.bytes).unwrap_or_default());
        match self.syntax {
            Syntax::Javabin => javabin::read(&self.bytes, key, sink),
            _ if self.bytes.trim_ascii().is_empty() => Ok(()),
            Syntax::Json | Syntax::Documents => {
                // Only quotes are added, so it stays UTF-8.
                let exact = with_all_digits(&self.bytes, &tree::EDITS, |name, _| self.is_text(name));
                let text = std::str::from_utf8(&exact).unwrap_or_default();
                json::read(text, (key, self.syntax == Syntax::Documents), sink)
            }
            Syntax::Xml => xml::read(text(), key, sink),
            Syntax::Csv => csv::read(text(), &self.parameters, &self.schema, sink),
        }
    }

    /// Whether a number under this name in JSON becomes a text.
    fn is_text(&self, name: &str) -> bool {
        let kind = || self.schema.definition(name).map(|definition| &definition.kind);
        match name {
            "id" | "delete" => true,
            "commitWithin" | "version" | VERSION => false,
            _ => {
                name.eq_ignore_ascii_case(&self.schema.unique_key)
                    || matches!(kind(), Some(Kind::Word | Kind::Text(_)))
            }
        }
    }

    /// Runs `work`, on another thread if the body is large.
    async fn elsewhere<T: Send + 'static>(
        &self,
        node: &SearchNode,
        work: impl FnOnce(&Self) -> Result<T, String> + Send + 'static,
    ) -> Result<T, Problem> {
        let wrong = |why| Problem::bad_request("bad-document", why);
        if self.bytes.len() <= READ_HERE_BYTES_MAX {
            return work(self).map_err(wrong);
        }
        let (body, (sender, receiver)) = (self.clone(), tokio::sync::oneshot::channel());
        let _ = node.core().spawner.on_background(move || drop(sender.send(work(&body))));
        let overloaded = |_| Problem::refused(&ringwork_core::routing::quorum::Refusal::Overloaded);
        receiver.await.map_err(overloaded)?.map_err(wrong)
    }

    fn guesses(&self) -> Result<Guesses, String> {
        let mut guesses = Guesses::of_text(&self.schema, &self.text_fields);
        self.read(&mut |command| match command {
            Command::Add { document, edits, .. } => guesses.note(&self.schema, &document, &edits),
            _ => Ok(()),
        })?;
        Ok(guesses)
    }

    fn changes(&self, now_ms: u64, usual_version: i64) -> Result<Checked, String> {
        let (mut changes, mut commit, mut bytes, mut warnings) =
            (Vec::new(), Commit::NotAsked, 0, BTreeSet::new());
        let mut assumed_separator = None;
        self.read(&mut |command| {
            let change = match command {
                Command::Commit => {
                    commit = Commit::Now;
                    return Ok(());
                }
                Command::CommitWithin(ms) => {
                    commit = commit.min(Commit::within(ms));
                    return Ok(());
                }
                Command::AssumedSeparator(separator) => {
                    assumed_separator = Some(separator);
                    return Ok(());
                }
                Command::Warn(text) => {
                    warnings.insert(text);
                    return Ok(());
                }
                Command::Add { document, edits, overwrite } => {
                    // A document that was read from an index has its own id there.
                    let [root, id] = [ROOT, &self.schema.unique_key].map(|name| document.fields.get(name));
                    if root.is_some() && root != id && edits.is_empty() {
                        warnings
                            .insert(format!("the index sets the field {ROOT}, so its values are left out"));
                    }
                    let key = &self.schema.unique_key;
                    let gets_random_id = id.is_none() && self.schema.guesses_fields();
                    if gets_random_id && document.fields.keys().any(|name| name.eq_ignore_ascii_case(key)) {
                        warnings.insert(format!(
                            "documents without the field {key} get a random one, and have that name in another case"
                        ));
                    }
                    self.added(document, edits, overwrite, usual_version, now_ms)?
                }
                Command::Delete { id, version, root } => {
                    let root =
                        root.or(self.parameters.get("_route_").map(str::to_owned)).filter(|root| *root != id);
                    Change::Delete { id, version: if version == 0 { usual_version } else { version }, root }
                }
                Command::DeleteQuery(query) => {
                    Change::DeleteQuery(Box::new(ringwork_search::request::Search {
                        query,
                        ..Default::default()
                    }))
                }
            };

            bytes += change.bytes_about();
            changes.push(change);
            (bytes <= DOCUMENTS_BYTES_MAX)
                .then_some(())
                .ok_or_else(|| "the update has too many changes; send them in parts".to_owned())
        })?;
        Ok(Checked { changes, commit, warnings, assumed_separator })
    }

    fn added(
        &self,
        mut document: Nested,
        edits: Vec<Edit>,
        overwrite: Option<bool>,
        version: i64,
        now_ms: u64,
    ) -> Result<Change, String> {
        let own = document.fields.remove(VERSION).filter(|version| !version.is_null());
        let own = own.map(|version| value::long(&text_of(&version).unwrap_or_default()));
        let version = own.transpose().map_err(|why| format!("{VERSION}: {why}"))?.unwrap_or(version);

        // A document that would be refused for lack of an `id` may have an `ID`.
        let key = &self.schema.unique_key;
        if !self.schema.guesses_fields() && !document.fields.contains_key(key) {
            let similar =
                Vec::from_iter(document.fields.keys().filter(|name| name.eq_ignore_ascii_case(key)).cloned());
            if let [name] = &similar[..] {
                let id = document.fields.remove(name);
                document.fields.extend(id.map(|id| (key.clone(), id)));
            }
        }

        if edits.is_empty() {
            // In Solr, the same chain of processors guesses fields and makes up ids.
            if self.schema.guesses_fields() && !document.fields.contains_key(&self.schema.unique_key) {
                let bytes = self.randomness.bytes().map_err(|error| format!("no id can be made: {error}"))?;
                let id = uuid::Builder::from_random_bytes(bytes).into_uuid().to_string();
                document.fields.insert(self.schema.unique_key.clone(), id.into());
            }

            let (id, text) = document.prepare(&self.schema, now_ms).map_err(|error| error.0)?;
            let only_new = !overwrite.unwrap_or(self.parameters.flag_or("overwrite", true));
            return Ok(Change::Put { id, text, version, only_new });
        }
        let root = document
            .fields
            .remove("_root_")
            .filter(|root| Some(root) != document.fields.get(&self.schema.unique_key));
        if root.is_some() || !document.children.is_empty() {
            return Err(NOT_NESTED.to_owned());
        }
        let edits = Edits::checked(&self.schema, document.fields, edits, now_ms).map_err(|error| error.0)?;
        Ok(Change::Edit(Box::new(edits), version))
    }
}

/// Reads and checks a body of CSV, JSON, XML or javabin. `kind` chooses which, and the dialect. For fuzzing.
pub fn read_update(kind: u8, bytes: &[u8]) {
    const QUERIES: [&str; 4] =
        ["", "separator=%09&escape=%5C", "encapsulator=%22&escape=%5C&split=true", "trim=true&skipLines=1"];
    static SCHEMA: LazyLock<Arc<Schema>> =
        LazyLock::new(|| Arc::new(ringwork_search::schema::default_schema()));

    let others = [Syntax::Json, Syntax::Documents, Syntax::Xml, Syntax::Javabin];
    let syntax = if kind & 4 == 0 { Syntax::Csv } else { others[usize::from(kind % 4)] };
    let bytes = Bytes::copy_from_slice(bytes);
    let bytes = if syntax == Syntax::Javabin { Ok(bytes) } else { in_utf8(bytes, "") };
    if let (Ok(bytes), Ok(parameters)) = (bytes, Parameters::of(QUERIES[usize::from(kind % 4)])) {
        let (schema, randomness) = (SCHEMA.clone(), Randomness::seeded(0));
        let _ = Body { bytes, syntax, parameters, schema, text_fields: Vec::new(), randomness }.changes(0, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commands(syntax: Syntax, text: &str) -> Result<Vec<Command>, String> {
        let (schema, mut all) = (Arc::new(ringwork_search::schema::default_schema()), Vec::new());
        let parameters = Parameters::of("f.t.split=true&f.t.separator=|").unwrap();
        let bytes = in_utf8(text.to_owned().into(), "").unwrap();
        let (text_fields, randomness) = (Vec::new(), Randomness::seeded(0));
        Body { bytes, syntax, parameters, schema, text_fields, randomness }.read(&mut |command| {
            all.push(command);
            Ok(())
        })?;
        Ok(all)
    }

    #[test]
    fn all_formats_give_the_same_commands() {
        let json = r#"{"add": {"doc": {"id": "1", "t": "a", "t": ["b"]}},
            "add": [{"id": "2", "n": {"remove": "3", "add": "4"}}, {"id": "3", "_childDocuments_": [{"id": "4"}]}],
            "delete": ["7"], "delete": {"query": "t:a"}, "commit": {}}"#;
        let xml = r#"<update><add><doc><field name="id">1</field>
            <field name="t">a</field><field name="t">b</field></doc>
            <doc><field name="id">2</field>
            <field name="n" update="remove">3</field><field name="n" update="add">4</field>
            </doc><doc><field name="id">3</field><doc><field name="id">4</field></doc></doc></add>
            <delete><id>7</id><query>t:a</query></delete><commit/></update>"#;
        let expected = commands(Syntax::Json, json).unwrap();
        assert_eq!((expected.len(), &commands(Syntax::Xml, xml).unwrap()), (6, &expected));

        for (syntax, text) in [
            (Syntax::Json, "\u{feff}{\"id\": \"1\", \"t\": [\"a\", \"b\"]}\r\n"),
            (Syntax::Csv, "id,t,empty\n1,a|b,\n"),
            (Syntax::Csv, "\u{feff}sep=;\r\n id ;t\r\n\r\n1;\"a|b\"\r\n;\r\n"),
        ] {
            assert_eq!(commands(syntax, text).unwrap(), expected[..1], "{text}");
        }
    }

    /// The stored documents and the warning, in JSON.
    fn stored(syntax: Syntax, query: &str, text: &str) -> String {
        let (schema, parameters) =
            (ringwork_search::schema::default_schema().into(), Parameters::of(query).unwrap());
        let (text_fields, randomness) = (Vec::new(), Randomness::seeded(0));
        let body =
            Body { bytes: text.to_owned().into(), syntax, parameters, schema, text_fields, randomness };
        let Checked { changes, warnings, .. } = body.changes(0, 0).unwrap();
        let text = |change| if let Change::Put { text, .. } = change { text } else { String::new() };
        changes.into_iter().map(text).chain(warnings).collect()
    }

    #[test]
    fn no_value_is_changed_in_silence() {
        for (query, text, expected) in [
            ("", "ID, a\n1, \"x,y\"", r#"{"a":"x,y","id":"1"}"#),
            ("", ",id\n7,1", r#"{"id":"1"}column 1 has no name, so its values are left out"#),
            ("escape=%22", "id,a\n1,5\"t", r#"{"a":"5\"t","id":"1"}"#),
            ("", "id\ta, b, c\n1\tx, y", r#"{"a, b, c":"x, y","id":"1"}"#),
            (
                "",
                "id\n1\n\u{feff}\"id\"",
                r#"{"id":"1"}a row that repeats the names of the columns is left out"#,
            ),
            (
                "",
                "id,_root_\n1,2",
                r#"{"id":"1"}the index sets the field _root_, so its values are left out"#,
            ),
            ("fieldnames=,id", "7,1", r#"{"id":"1"}"#),
            ("separator=%09&escape=%5C", "id\ta\tb\n1\t\"x\t\\N", r#"{"a":"\"x","id":"1"}"#),
            ("separator=;&f.a.split=true", "id;a\n1;\"x,y;z\"", r#"{"a":["x,y","z"],"id":"1"}"#),
            ("split=true&f.a.encapsulator='", "id,a\n1,\"'x,y',z\n\"", r#"{"a":["x,y","z\n"],"id":"1"}"#),
        ] {
            assert_eq!(stored(Syntax::Csv, query, text), expected);
        }

        let json = r#"[{"id": 1.10, "a": 89014103211118510721, "b_s": 3.10, "c_d": 3.10}]"#;
        assert_eq!(
            stored(Syntax::Json, "", json),
            r#"{"a":"89014103211118510721","b_s":"3.10","c_d":3.1,"id":"1.10"}"#
        );
    }

    #[test]
    fn malformed_updates_are_refused() {
        let many = format!(r#"{{"id": "1", "t": [{}1]}}"#, "1,".repeat(100_000));
        for text in
            ["{", "7", r#"{"add": 1}"#, r#"{"delete": {"x": 1}}"#, "[[]]", r#"{"rollback": {}}"#, &many]
        {
            assert!(commands(Syntax::Json, text).is_err(), "{text}");
        }
        for text in [
            "<a",
            "<a/>",
            "<add><x/></add>",
            "<add><doc><field>x</field></doc></add>",
            "<delete><x/></delete>",
        ] {
            assert!(commands(Syntax::Xml, text).is_err(), "{text}");
        }
        assert!(commands(Syntax::Csv, "id,t\n1,a\n2,a,b\n").unwrap_err().starts_with("line 3"));
    }
}
