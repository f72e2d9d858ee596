//! Changes of documents, as JSON or XML: lists of documents, and the commands `add`, `delete`, `commit` and `optimize`.

use super::{Answered, Parameters, bad, directory_problem};
use crate::services::search::SearchNode;
use crate::services::search::writing::{Change, Target};
use actix_web::HttpRequest;
use actix_web::web::Payload;
use ringwork_node::front::{Problem, input};
use ringwork_search::document::Fields;
use ringwork_search::value::text_of;
use roxmltree::{Document, Node, ParsingOptions};
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::{Map, Value, json};
use std::fmt;
use std::time::Duration;

/// Maximum body size of an update.
const BODY_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum number of nodes in an XML document, to limit memory use.
const NODES_MAX: u32 = 2_000_000;

/// A parsed update request.
#[derive(Default)]
struct Update {
    changes: Vec<Change>,
    /// Whether the response waits until the changes are searchable.
    commits: bool,
}

pub(super) async fn answer(
    search: &SearchNode,
    name: &str,
    parameters: &Parameters,
    request: &HttpRequest,
    payload: Payload,
    within: Duration,
) -> Result<Answered, Problem> {
    let (index, schema) = search.cluster.index(name).map_err(|error| directory_problem(&error))?;
    let room = search.app.answers.reserve(0).ok_or_else(Problem::starting)?;
    let mut room = room;
    let body =
        input::body_with_room(request, payload, BODY_BYTES_MAX, within, |bytes| room.grow(bytes)).await?;
    let announced = input::header(request, "content-type")?.unwrap_or_default().to_ascii_lowercase();
    let text = std::str::from_utf8(input::without_mark(&body)).map_err(|_| {
        let why =
            input::foreign_encoding(request, &body).unwrap_or_else(|| "the body is not UTF-8".to_owned());
        Problem::bad_request("bad-body", why)
    })?;
    let is_xml =
        announced.contains("xml") || (!announced.contains("json") && text.trim_start().starts_with('<'));
    let overwrite = parameters.get("overwrite").is_none_or(|value| value != "false");
    let mut update = if text.trim().is_empty() {
        Update::default()
    } else if is_xml {
        of_xml(text, overwrite)?
    } else {
        of_json(text, overwrite)?
    };
    update.commits |=
        parameters.flag("commit") || parameters.flag("softCommit") || parameters.flag("optimize");
    let (begun, mut body) = (search.core().clock.moment(), Map::new());
    update.commits |= index.is_immediate;
    let target = Target { name, entry: index.entry, schema };
    search.change(&target, update.changes, within).await?;
    if update.commits {
        let left = within.saturating_sub(search.core().clock.moment().saturating_sub(begun));
        // The changes are already stored. A node that does not answer makes them searchable later.
        let missing = search.cluster.refresh(left).await;
        if missing > 0 {
            let warning =
                format!("the changes are stored, but {missing} of the nodes cannot find all of them yet");
            body.insert("responseHeader".to_owned(), json!({ "warning": warning }));
        }
    }
    Ok(Answered {
        body,
        as_xml: is_xml && parameters.get("wt").is_none_or(|format| format == "xml"),
        hits: Vec::new(),
    })
}

fn of_json(text: &str, overwrite: bool) -> Result<Update, Problem> {
    let wrong = |error: serde_json::Error| bad(format!("the body is not JSON: {error}"));
    if text.trim_start().starts_with('[') {
        let documents: Vec<Fields> = serde_json::from_str(text).map_err(wrong)?;
        let changes =
            documents.into_iter().map(|fields| added(fields, overwrite)).collect::<Result<_, _>>()?;
        return Ok(Update { changes, commits: false });
    }
    let Commands(commands) = serde_json::from_str(text).map_err(wrong)?;
    // A single document without an enclosing command.
    if !commands
        .iter()
        .any(|(name, _)| ["add", "delete", "commit", "optimize", "rollback"].contains(&name.as_str()))
    {
        let fields: Fields = commands.into_iter().collect();
        return Ok(Update { changes: vec![added(fields, overwrite)?], commits: false });
    }
    let mut update = Update::default();
    for (name, value) in commands {
        match name.as_str() {
            "add" => {
                let own = value.get("overwrite").and_then(Value::as_bool).unwrap_or(overwrite);
                match value {
                    Value::Object(mut command) => match command.remove("doc") {
                        Some(Value::Object(fields)) => update.changes.push(added(fields, own)?),
                        _ => return Err(bad("\"add\" needs a document: {\"add\": {\"doc\": {…}}}")),
                    },
                    Value::Array(documents) => {
                        for document in documents {
                            let Value::Object(fields) = document else {
                                return Err(bad("a document is a JSON object"));
                            };
                            update.changes.push(added(fields, own)?);
                        }
                    }
                    _ => return Err(bad("\"add\" needs a document: {\"add\": {\"doc\": {…}}}")),
                }
            }
            "delete" => update.changes.extend(deleted(value)?),
            "commit" | "optimize" => update.commits = true,
            other => {
                return Err(bad(format!(
                    "{other:?} is not supported; there are add, delete, commit and optimize"
                )));
            }
        }
    }
    Ok(update)
}

fn added(fields: Fields, overwrite: bool) -> Result<Change, Problem> {
    if ["_childDocuments_", "_doc_"].into_iter().any(|name| fields.contains_key(name)) {
        return Err(bad("documents within documents are not supported"));
    }
    Ok(Change::Add { fields, overwrite })
}

fn deleted(value: Value) -> Result<Vec<Change>, Problem> {
    let id = |value: &Value| {
        text_of(value)
            .map(|id| Change::Delete(id.into_owned()))
            .ok_or_else(|| bad("an id to delete is no text"))
    };
    match value {
        Value::Array(ids) => ids.iter().map(id).collect(),
        Value::Object(command) => {
            let mut changes = Vec::new();
            for (name, value) in command {
                match (name.as_str(), &value) {
                    ("id", Value::Array(ids)) => {
                        changes.extend(ids.iter().map(id).collect::<Result<Vec<_>, _>>()?)
                    }
                    ("id", one) => changes.push(id(one)?),
                    ("query", Value::String(query)) => changes.push(Change::DeleteQuery(query.clone())),
                    ("commitWithin", _) => {}
                    (other, _) => {
                        return Err(bad(format!("delete by {other:?}: name an \"id\" or a \"query\"")));
                    }
                }
            }
            Ok(changes)
        }
        one => Ok(vec![id(&one)?]),
    }
}

/// The commands of a JSON object, in order. The same command can occur several times.
struct Commands(Vec<(String, Value)>);

impl<'de> serde::Deserialize<'de> for Commands {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Reads;

        impl<'de> Visitor<'de> for Reads {
            type Value = Commands;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a document, a list of documents, or commands")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Commands, A::Error> {
                let mut all = Vec::new();
                while let Some(entry) = map.next_entry()? {
                    all.push(entry);
                }
                Ok(Commands(all))
            }
        }

        deserializer.deserialize_map(Reads)
    }
}

fn of_xml(text: &str, overwrite: bool) -> Result<Update, Problem> {
    let options = ParsingOptions { allow_dtd: false, nodes_limit: NODES_MAX, ..ParsingOptions::default() };
    let document = Document::parse_with_options(text.trim_start(), options)
        .map_err(|error| bad(format!("the body is not XML: {error}")))?;
    let root = document.root_element();
    let mut update = Update::default();
    let commands: Vec<Node<'_, '_>> = if root.has_tag_name("update") {
        root.children().filter(Node::is_element).collect()
    } else {
        vec![root]
    };
    for command in commands {
        match command.tag_name().name() {
            "add" => {
                let own = command.attribute("overwrite").map_or(overwrite, |value| value != "false");
                for document in command.children().filter(Node::is_element) {
                    if !document.has_tag_name("doc") {
                        return Err(bad(format!(
                            "<{}> in <add>: documents are <doc>",
                            document.tag_name().name()
                        )));
                    }
                    update.changes.push(added(fields_of(document)?, own)?);
                }
            }
            "delete" => {
                for child in command.children().filter(Node::is_element) {
                    let text = text_within(child);
                    update.changes.push(match child.tag_name().name() {
                        "id" => Change::Delete(text),
                        "query" => Change::DeleteQuery(text),
                        other => {
                            return Err(bad(format!("<{other}> in <delete>: name an <id> or a <query>")));
                        }
                    });
                }
            }
            "commit" | "optimize" => update.commits = true,
            other => {
                return Err(bad(format!(
                    "<{other}> is not supported; there are add, delete, commit and optimize"
                )));
            }
        }
    }
    Ok(update)
}

fn text_within(node: Node<'_, '_>) -> String {
    node.descendants().filter(Node::is_text).filter_map(|node| node.text()).collect()
}

fn fields_of(document: Node<'_, '_>) -> Result<Fields, Problem> {
    let mut fields = Fields::new();
    for field in document.children().filter(Node::is_element) {
        let name = field.attribute("name").filter(|_| field.has_tag_name("field"));
        let Some(name) = name else {
            return Err(bad("a document has <field name=\"…\"> elements and nothing else"));
        };
        let text = Value::String(text_within(field));
        // {"set": …} and the like are attributes in XML.
        if let Some(how) = field.attribute("update") {
            let changes = fields.entry(name).or_insert_with(|| Value::Object(Map::new()));
            let value = if field.attribute("null") == Some("true") { Value::Null } else { text };
            if let Some(changes) = changes.as_object_mut() {
                append(changes, how, value);
            }
            continue;
        }
        append(&mut fields, name, text);
    }
    Ok(fields)
}

/// Adds a value to a field. A second value turns the field into an array.
fn append(to: &mut Fields, name: &str, value: Value) {
    match to.get_mut(name) {
        None => _ = to.insert(name.to_owned(), value),
        Some(Value::Array(values)) => values.push(value),
        Some(one) => *one = Value::Array(vec![one.take(), value]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(fields: Value) -> Change {
        Change::Add { fields: fields.as_object().unwrap().clone(), overwrite: true }
    }

    #[test]
    fn json_and_xml_parse_to_the_same_changes() {
        let delete = |id: &str| Change::Delete(id.to_owned());
        let expected = [
            add(json!({"id": "1", "t": ["a", "b"]})),
            add(json!({"id": "2", "n": {"inc": "3"}})),
            delete("7"),
            Change::DeleteQuery("t:a".to_owned()),
        ];
        let xml = r#"<update><add><doc><field name="id">1</field><field name="t">a</field>
            <field name="t">b</field></doc><doc><field name="id">2</field>
            <field name="n" update="inc">3</field></doc></add>
            <delete><id>7</id><query>t:a</query></delete><commit/></update>"#;
        let update = of_xml(xml, true).unwrap();
        assert_eq!((update.changes.as_slice(), update.commits), (&expected[..], true));
        let json = r#"{"add": {"doc": {"id": "1", "t": ["a", "b"]}}, "add": {"doc": {"id": "2", "n": {"inc": "3"}}},
            "delete": {"id": "7"}, "delete": {"query": "t:a"}, "commit": {}}"#;
        let update = of_json(json, true).unwrap();
        assert_eq!((update.changes.as_slice(), update.commits), (&expected[..], true));
        let one = of_json(r#"{"id": "1", "t": ["a", "b"]}"#, true).unwrap();
        assert_eq!(one.changes, expected[..1]);
        assert_eq!(of_json(r#"{"delete": ["7", 8]}"#, true).unwrap().changes, [delete("7"), delete("8")]);
    }

    #[test]
    fn malformed_updates_are_refused() {
        for text in ["", "{", "7", r#"{"add": 1}"#, r#"{"delete": {"x": 1}}"#, r#"[{"_doc_": []}]"#, "[[]]"] {
            assert!(of_json(text, true).is_err(), "{text}");
        }
        for text in [
            "<a",
            "<a/>",
            "<add><x/></add>",
            "<add><doc><field>x</field></doc></add>",
            "<delete><x/></delete>",
        ] {
            assert!(of_xml(text, true).is_err(), "{text}");
        }
    }
}
