//! Solr's Schema API: shows the schema of an index, and changes it by editing its XML. An index that shares its schema
//! gets a copy of its own first.

use super::output::{Entries, Output, entries};
use super::request::SolrRequest;
use super::{FORM_BYTES_MAX, bad, directory_problem, update};
use crate::admin::{SchemaRoom, changed, check_chat, managed_name};
use crate::schema_text::{compacted, element};
use actix_web::HttpRequest;
use actix_web::http::Method;
use actix_web::web::Payload;
use ringwork_core::cluster::metadata::Metadata;
use ringwork_core::routing::quorum::Refusal;
use ringwork_http::front::{Problem, input};
use ringwork_search::directory::{self, DirectoryError};
use ringwork_search::document::block::Nested;
use ringwork_search::document::edits::Edit;
use ringwork_search::document::values_of;
use ringwork_search::internal::packed_schema;
use ringwork_search::schema::{DEFAULT_NAME, Schema, SchemaError};
use ringwork_search::value::{self, shown, text_of};
use roxmltree::{Document, Node};
use serde_json::{Value as Json, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::oneshot;

/// Each list of a schema: its route, its name in answers, its element, and its name in commands.
const LISTS: [(&str, &str, &str, &str); 4] = [
    ("fieldtypes", "fieldTypes", "fieldType", "field-type"),
    ("fields", "fields", "field", "field"),
    ("dynamicfields", "dynamicFields", "dynamicField", "dynamic-field"),
    ("copyfields", "copyFields", "copyField", "copy-field"),
];
/// The most commands of a request, and the most new fields of an update.
const COMMANDS_MAX: usize = 1000;
/// Each command parses the whole schema.
const PARSED_BYTES_MAX: usize = 64 * 1024 * 1024;
/// More than this is parsed on the background pool. Otherwise the node's gossip would wait for it.
const PARSED_IN_PLACE_BYTES_MAX: usize = 1024 * 1024;
const EDIT_ATTEMPTS_MAX: usize = 5;
/// No double needs more digits. A number that has more would be rounded.
const DOUBLE_DIGITS_MAX: usize = 17;

pub(super) async fn answer(
    asking: &SolrRequest<'_>,
    action: &str,
    request: &HttpRequest,
    payload: Payload,
) -> Result<Entries, Problem> {
    if request.method() != Method::POST {
        return show(asking, action);
    }
    input::same_origin(request)?;
    let body = input::body(request, payload, FORM_BYTES_MAX, asking.within).await?;
    input::uncompressed(request, &body)?;
    let text = std::str::from_utf8(input::without_bom(&body)).map_err(|_| bad("the body is not UTF-8"))?;

    let commands = update::commands_of(text).map_err(bad)?.into_iter();
    let commands = commands.flat_map(|(name, json)| {
        values_of(&json).iter().map(|one| (name.clone(), one.clone())).collect::<Vec<_>>()
    });
    let commands = Vec::from_iter(commands);

    let commands_max = COMMANDS_MAX.min(PARSED_BYTES_MAX / asking.index.schema_text.len().max(1));
    let count = commands.iter().map(|(_, json)| json.get("dest").map_or(1, |dest| values_of(dest).len()));
    let count: usize = count.sum();
    if count > commands_max {
        return Err(bad(format!("this schema gets at most {commands_max} changes at a time")));
    }

    let edit = move |text: &str| {
        commands.iter().try_fold(text.to_owned(), |text, (command, json)| edited(&text, command, json))
    };
    if count * asking.index.schema_text.len() <= PARSED_IN_PLACE_BYTES_MAX {
        change(asking, move |text, _| edit(text)).await?;
    } else {
        change_in_background(asking, edit).await?;
    }
    Ok(Entries::new())
}

/// Like [`change`], for an edit that takes long. It is repeated if another request changes the schema meanwhile.
async fn change_in_background(
    asking: &SolrRequest<'_>,
    edit: impl Fn(&str) -> Result<String, String> + Send + Sync + 'static,
) -> Result<(), Problem> {
    let core = asking.node.core();
    let edit = Arc::new(edit);

    for _ in 0..EDIT_ATTEMPTS_MAX {
        let before =
            text_of_index(&core.metadata.current(), asking.name).map_err(|it| directory_problem(&it))?;
        let (sender, receiver) = oneshot::channel();
        let edit = edit.clone();
        // If the pool is full, the sender is dropped.
        let _ = core.spawner.on_background(move || drop(sender.send((edit(&before), before))));
        let Ok(Ok((after, before))) = tokio::time::timeout(asking.within, receiver).await else {
            return Err(Problem::refused(&Refusal::Overloaded));
        };

        let after = after.map_err(|why| directory_problem(&SchemaError(why).into()))?;
        let is_outdated = Arc::new(AtomicBool::new(false));
        let notice = is_outdated.clone();
        let unless_outdated = move |text: &str, _| {
            notice.store(text != before, Ordering::Relaxed);
            if text == before { Ok(after) } else { Err(String::new()) }
        };

        let changed = change(asking, unless_outdated).await;
        if !is_outdated.load(Ordering::Relaxed) {
            return changed;
        }
    }
    Err(Problem::refused(&Refusal::Overloaded))
}

fn text_of_index(metadata: &Metadata, index: &str) -> Result<String, DirectoryError> {
    let text = directory::schema_text(metadata, &directory::index(metadata, index)?.schema)?;
    Ok(text.trim_start_matches('\u{feff}').trim_start().to_owned())
}

fn show(asking: &SolrRequest<'_>, action: &str) -> Result<Entries, Problem> {
    let xml = Document::parse(asking.index.schema_text.trim_start_matches('\u{feff}').trim_start());
    let xml = xml.map_err(|error| Problem::failed(error.to_string()))?;
    let list = |tag: &'static str| {
        xml.descendants().filter(move |node| node.tag_name().name().eq_ignore_ascii_case(tag))
    };
    let whole = |tag| Output::List(list(tag).map(shown_element).collect());
    let (name, key) = (
        Output::text(xml.root_element().attribute("name").unwrap_or_default()),
        Output::text(&asking.schema.unique_key),
    );

    let mut path = action.split('/').skip(1);
    let (part, wanted) = (path.next().map(str::to_ascii_lowercase), path.next());
    let missing = || Problem::not_found("no-such-route", format!("the schema has no {}", shown(action)));
    match (part.as_deref(), LISTS.iter().find(|(route, ..)| Some(*route) == part.as_deref()), wanted) {
        (None, ..) => {
            let lists = LISTS.map(|(_, name, tag, _)| (name.to_owned(), whole(tag)));
            Ok(entries([(
                "schema",
                Output::Map(entries([("name", name), ("uniqueKey", key)]).into_iter().chain(lists).collect()),
            )]))
        }
        (Some("name"), ..) => Ok(entries([("name", name)])),
        (Some("uniquekey"), ..) => Ok(entries([("uniqueKey", key)])),
        (_, Some((_, name, tag, _)), None) => Ok(entries([(name, whole(tag))])),
        (_, Some((_, _, tag, _)), wanted) => {
            let found = list(tag).find(|node| node.attribute("name") == wanted).ok_or_else(missing)?;
            Ok(entries([(tag, shown_element(found))]))
        }
        _ => Err(missing()),
    }
}

fn shown_element(node: Node<'_, '_>) -> Output {
    let value = |text: &str| text.parse().map_or_else(|_| Output::text(text), Output::Bool);
    let mut all: Entries = node.attributes().map(|one| (one.name().to_owned(), value(one.value()))).collect();
    let named = |tag: &'static str| node.children().filter(move |child| child.has_tag_name(tag));

    all.extend(named("tokenizer").map(|tokenizer| ("tokenizer".to_owned(), shown_element(tokenizer))));
    all.extend(
        named("filter")
            .next()
            .map(|_| ("filters".to_owned(), Output::List(named("filter").map(shown_element).collect()))),
    );
    for analyzer in named("analyzer") {
        let name = analyzer.attribute("type").map_or("analyzer".to_owned(), |kind| format!("{kind}Analyzer"));
        all.push((name, shown_element(analyzer)));
    }
    Output::Map(all)
}

/// Replaces the text of the index's schema by what `edit` makes of it.
async fn change(
    asking: &SolrRequest<'_>,
    edit: impl FnOnce(&str, SchemaRoom) -> Result<String, String> + Send + 'static,
) -> Result<(), Problem> {
    let name = asking.name.to_owned();
    let room = SchemaRoom::of(asking.node).await;
    changed(asking.node, move |metadata, at| {
        let schema = directory::index(metadata, &name)?.schema;
        let text = edit(&text_of_index(metadata, &name)?, room).map_err(SchemaError)?;

        let is_used = |schema: &str| {
            directory::indexes(metadata).iter().any(|(index, of)| *index != name && of.schema == schema)
        };
        let own = if schema == DEFAULT_NAME || is_used(&schema) { managed_name(&name) } else { schema };
        if is_used(&own) {
            return Err(DirectoryError::SchemaInUse(own));
        }

        let text = compacted(text);
        room.check(&text)?;
        directory::put_schema(metadata, &own, &text, at)?;
        directory::create_index(metadata, &name, &own, at)?;
        check_chat(metadata)
    })
    .await
}

fn edited(text: &str, command: &str, json: &Json) -> Result<String, String> {
    let (verb, what) = command.split_once('-').unwrap_or_default();
    let list = LISTS
        .iter()
        .find(|(.., name)| *name == what)
        .filter(|_| ["add", "replace", "delete"].contains(&verb));
    let (Some((_, _, tag, _)), Json::Object(given)) = (list, json) else {
        let known = "add, replace or delete, and field, dynamic-field, copy-field or field-type";
        return Err(format!(
            "{:?} is not supported; a command has {known}, as in {{\"add-field\": {{…}}}}",
            shown(command)
        ));
    };
    if let Some(Json::Array(all)) = given.get("dest") {
        let to = |text: String, dest| {
            let mut one = json.clone();
            one["dest"] = Json::from(text_of(dest).unwrap_or_default());
            edited(&text, command, &one)
        };
        return all.iter().take(COMMANDS_MAX).try_fold(text.to_owned(), to);
    }

    let xml = Document::parse(text).map_err(|error| error.to_string())?;
    let names: &[&str] = if *tag == "copyField" { &["source", "dest"] } else { &["name"] };
    let is_same = |node: &Node<'_, '_>| {
        let has = |name: &&str| node.attribute(*name) == given.get(*name).and_then(Json::as_str);
        node.tag_name().name().eq_ignore_ascii_case(tag) && names.iter().all(has)
    };
    let end = text[..xml.root_element().range().end].rfind("</").ok_or("the schema is empty")?;
    let which = || format!("{tag} {}", shown(&given.get(names[0]).map(Json::to_string).unwrap_or_default()));

    let range = match (verb, xml.descendants().find(is_same)) {
        ("add", None) => end..end,
        ("add", Some(_)) => return Err(format!("there is a {} already", which())),
        (_, Some(found)) => found.range(),
        (_, None) => return Err(format!("there is no {}", which())),
    };
    let new = if verb == "delete" { String::new() } else { element(tag, json)? + "\n" };
    Ok([&text[..range.start], &new, &text[range.end..]].concat())
}

/// The types that fit the values of unknown fields, from the narrowest to the widest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Guess {
    Boolean,
    Date,
    Long,
    Double,
    /// A whole number that a double would round.
    WideLong,
    Text,
}

/// The fields of an update that the schema does not have.
pub(super) struct Guesses(BTreeMap<String, Guess>);

impl Guesses {
    /// Begins with the fields that are known to be text.
    pub(super) fn of_text(schema: &Schema, names: &[String]) -> Self {
        let new = names.iter().filter(|name| schema.field(name).is_none() && !name.starts_with('_'));
        Self(new.map(|name| (name.clone(), Guess::Text)).collect())
    }

    pub(super) fn note(&mut self, schema: &Schema, document: &Nested, edits: &[Edit]) -> Result<(), String> {
        let fields = document
            .fields
            .iter()
            .map(|(name, json)| (name.as_str(), json))
            .chain(edits.iter().map(Edit::values));
        for (name, json) in fields.filter(|(name, _)| schema.field(name).is_none() && !name.starts_with('_'))
        {
            for guess in values_of(json).iter().filter_map(guess_of) {
                let known = self.0.entry(name.to_owned()).or_insert(guess);
                *known = match ((*known).min(guess), (*known).max(guess)) {
                    (one, other) if one == other => one,
                    (Guess::Long, Guess::Double) => Guess::Double,
                    (Guess::Long, Guess::WideLong) => Guess::WideLong,
                    _ => Guess::Text,
                };
            }
        }
        if self.0.len() > COMMANDS_MAX / 2 {
            return Err(format!("an update adds at most {} fields to the schema", COMMANDS_MAX / 2));
        }
        document.children.iter().try_for_each(|(_, child)| self.note(schema, child, &[]))
    }

    /// Adds the fields as Solr does, with the types of its default schema. Returns whether there were any.
    pub(super) async fn add_to(self, asking: &SolrRequest<'_>) -> Result<bool, Problem> {
        if self.0.is_empty() {
            return Ok(false);
        }

        let edit = move |text: &str, room: SchemaRoom| {
            let text = compacted(self.added_to(text)?);
            room.check(&text).and_then(|()| packed_schema(&text)).map(|_| text).map_err(|why| {
                format!(
                    "there is no room for further guessed fields: {why}. Add a dynamic field whose pattern matches \
                     their names, such as attribute_*"
                )
            })
        };
        change(asking, edit).await.map(|()| true)
    }

    /// What another request has added meanwhile stays as it is.
    fn added_to(&self, text: &str) -> Result<String, String> {
        let xml = Document::parse(text).map_err(|error| error.to_string())?;
        let end = text[..xml.root_element().range().end].rfind("</").ok_or("the schema is empty")?;
        let fields = xml.descendants().filter(|node| node.has_tag_name("field"));
        let known = BTreeSet::from_iter(fields.filter_map(|field| field.attribute("name")));

        let mut added = String::new();
        for (name, guess) in self.0.iter().filter(|(name, _)| !known.contains(name.as_str())) {
            let kind =
                ["booleans", "pdates", "plongs", "pdoubles", "plongs", "text_general"][*guess as usize];
            added += &(element("field", &json!({ "name": name, "type": kind }))? + "\n");
            if *guess == Guess::Text && !name.contains('*') {
                let copy = json!({ "source": name, "dest": format!("{name}_str"), "maxChars": 256 });
                added += &(element("copyField", &copy)? + "\n");
            }
        }
        Ok([&text[..end], &added, &text[end..]].concat())
    }
}

/// A text such as `+4917012345`, `01067` or `12e5` would not come back from a field of numbers as it was written.
fn guess_of(json: &Json) -> Option<Guess> {
    let text = text_of(json)?;
    let has_zero = matches!(text.as_bytes(), [b'0', b'0'..=b'9', ..]);
    let is_code = json.is_string() && (text.starts_with('+') || has_zero || text.contains('e'));

    Some(match guess(&text) {
        Guess::Long | Guess::WideLong | Guess::Double if is_code => Guess::Text,
        other => other,
    })
}

fn guess(text: &str) -> Guess {
    let before_exponent = text.split(['e', 'E']).next().unwrap_or_default();
    let significant =
        if text.contains('.') { before_exponent.trim_end_matches('0') } else { before_exponent };
    let digits = significant.chars().filter(char::is_ascii_digit).skip_while(|digit| *digit == '0').count();

    match text {
        _ if ["true", "false"].iter().any(|truth| text.eq_ignore_ascii_case(truth)) => Guess::Boolean,
        _ if text.parse::<i64>().is_ok_and(|number| number.unsigned_abs() <= 1 << 53) => Guess::Long,
        _ if text.parse::<i64>().is_ok() => Guess::WideLong,
        _ if value::double(text).is_ok() && digits > DOUBLE_DIGITS_MAX => Guess::Text,
        _ if value::double(text).is_ok() => Guess::Double,
        _ if !text.contains("NOW") && value::date(text, 0).is_ok() => Guess::Date,
        _ => Guess::Text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwork_search::schema::{DEFAULT_XML, Kind};

    const BARE: &str = r#"<schema name="s" version="1.6"><fieldType name="s" class="solr.StrField"/>
        <field name="id" type="s"/><uniqueKey>id</uniqueKey></schema>"#;

    #[test]
    fn no_guess_changes_a_value() {
        let of = |values: Json| {
            let (schema, mut guesses) = (Schema::from_xml(BARE).unwrap(), Guesses(BTreeMap::new()));
            let mut document = Nested::default();
            document.fields.insert("a".to_owned(), values);
            guesses.note(&schema, &document, &[]).unwrap();
            guesses.0["a"]
        };
        assert!(of(json!([1, "0.30000000000000004"])) == Guess::Double);
        assert!(of(json!([1, "9007199254740993"])) == Guess::WideLong);
        assert!(of(json!([1e21, "0.5", "0", "-3"])) == Guess::Double);
        assert!(["+4917012345", "01067", "12e5"].into_iter().all(|code| of(json!(code)) == Guess::Text));
        for values in
            [json!([1.5, "9007199254740993"]), json!("+89014103211118510720"), json!("0.123456789012345678")]
        {
            assert!(of(values) == Guess::Text);
        }
    }

    #[test]
    fn fields_are_added_replaced_and_deleted() {
        let name = "a\"<b";
        let kind = |text: &str| Schema::from_xml(text).unwrap().definition(name).unwrap().kind.clone();
        let added = edited(DEFAULT_XML, "add-field", &json!({"name": name, "type": "long"})).unwrap();
        assert_eq!(kind(&added), Kind::Long);
        assert!(edited(&added, "add-field", &json!({"name": name, "type": "date"})).is_err());

        let replaced = edited(&added, "replace-field", &json!({"name": name, "type": "date"})).unwrap();
        assert_eq!(kind(&replaced), Kind::Date);
        assert!(matches!(
            kind(&edited(&replaced, "delete-field", &json!({"name": name})).unwrap()),
            Kind::Text(_)
        ));
        assert!(edited(DEFAULT_XML, "add-field", &json!({"name": "a", "x y=''": "b"})).is_err());
    }
}
