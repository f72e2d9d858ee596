//! Reads Solr's `schema.xml`. Types, tokenizers and filters that are not supported here make only the fields that use
//! them unusable, because published schemas define many more types than they use.

use super::analyzer::Reader;
use super::{Analyzers, CopyOf, Definition, Field, Kind, Pattern, Schema, SchemaError, stored};
use roxmltree::{Document, Node, ParsingOptions};
use std::collections::BTreeMap;
use std::sync::Arc;

/// More than a schema of the allowed size needs.
const NODES_MAX: u32 = 65_536;

/// The empty places between two values of a text field, unless its type names a number.
const GAP_DEFAULT: usize = 100;
const GAP_MAX: usize = 100_000;

/// A type, with what its fields have unless they say otherwise.
struct Type<'a, 'input> {
    node: Node<'a, 'input>,
    kind: Kind,
    analyzers: Option<Arc<Analyzers>>,
    is_newly_supported: bool,
}

pub(super) fn read(text: &str) -> Result<Schema, SchemaError> {
    stored::check_size(text)?;
    let options = ParsingOptions { allow_dtd: false, nodes_limit: NODES_MAX, ..ParsingOptions::default() };
    let text = text.trim_start_matches('\u{feff}').trim_start();
    let document = Document::parse_with_options(text, options)
        .map_err(|error| SchemaError(format!("not XML: {error}")))?;
    let root = document.root_element();
    if !root.has_tag_name("schema") {
        return Err(SchemaError("a schema is an XML document with the element <schema>".to_owned()));
    }
    let named = |name: &'static str| root.descendants().filter(move |node| node.tag_name().name() == name);
    let version: f32 = root.attribute("version").and_then(|text| text.parse().ok()).unwrap_or(1.0);

    let files =
        named("file").filter_map(|node| Some((node.attribute("name")?, node.text().unwrap_or_default())));
    let mut reader = Reader::new(files.collect());
    let mut types = BTreeMap::new();
    for node in named("fieldType").chain(named("fieldtype")) {
        types.insert(needed(node, "name")?, type_of(node, &mut reader)?);
        reader.check_room().map_err(SchemaError)?;
    }

    let name = root.attribute("name").unwrap_or_default();
    let mut schema = Schema {
        name: name.to_owned(),
        // Solr guesses with the schema that it comes with.
        guesses_fields: flag(&[root], "autoCreateFields", name == "default-config")?,
        unique_key: text_of(named("uniqueKey").next()).unwrap_or_else(|| "id".to_owned()),
        default_field: text_of(named("defaultSearchField").next()),
        needs_all: named("solrQueryParser")
            .next()
            .and_then(|node| node.attribute("defaultOperator"))
            .is_some_and(|operator| operator.eq_ignore_ascii_case("and")),
        ..Schema::default()
    };
    for node in named("field") {
        let name = needed(node, "name")?;
        schema.fields.insert(name.to_owned(), field_of(node, &types, version)?);
    }
    for node in named("dynamicField") {
        let pattern = pattern_of(needed(node, "name")?)?;
        schema.dynamic.push((pattern, field_of(node, &types, version)?));
    }
    schema.dynamic.sort_by_key(|(pattern, _)| std::cmp::Reverse(pattern.len()));
    for node in named("copyField") {
        let characters_max = node.attribute("maxChars").map(|text| {
            text.parse().map_err(|_| SchemaError(format!("maxChars={text:?} of a copyField is not a number")))
        });
        let (from, to) = (pattern_of(needed(node, "source")?)?, needed(node, "dest")?.to_owned());
        schema.copies.push(CopyOf { from, to, characters_max: characters_max.transpose()? });
    }

    // Solr has the default field in another file. Its examples use these two.
    let usual = ["text", "_text_"].into_iter().find(|name| schema.fields.contains_key(*name));
    schema.default_field = schema.default_field.take().or(usual.map(str::to_owned));

    for (name, of) in &types {
        if let Kind::Unsupported(why) = &of.kind {
            schema.notes.push(format!("fields of the type {name} are stored, but cannot be searched: {why}"));
        }
    }
    if named("similarity").next().is_some() {
        schema.notes.push("<similarity> is not supported: scores are those of BM25".to_owned());
    }
    if root.descendants().any(|node| node.attribute("sortMissingFirst") == Some("true")) {
        schema
            .notes
            .push("sortMissingFirst is not supported: documents without a value come last".to_owned());
    }
    schema.notes.extend(reader.notes);
    schema.check()
}

fn pattern_of(text: &str) -> Result<Pattern, SchemaError> {
    Pattern::new(text)
        .ok_or_else(|| SchemaError(format!("in {text:?} the * is neither the first nor the last character")))
}

fn text_of(node: Option<Node<'_, '_>>) -> Option<String> {
    node?.text().map(|text| text.trim().to_owned()).filter(|text| !text.is_empty())
}

fn needed<'a>(node: Node<'a, '_>, attribute: &str) -> Result<&'a str, SchemaError> {
    let value = node.attribute(attribute).filter(|value| !value.is_empty());
    value.ok_or_else(|| SchemaError(format!("a <{}> without a {attribute}", node.tag_name().name())))
}

/// The attribute of the first of these elements that has it.
fn flag(nodes: &[Node<'_, '_>], attribute: &str, otherwise: bool) -> Result<bool, SchemaError> {
    match nodes.iter().find_map(|node| node.attribute(attribute)) {
        None => Ok(otherwise),
        Some(text) if text.eq_ignore_ascii_case("true") => Ok(true),
        Some(text) if text.eq_ignore_ascii_case("false") => Ok(false),
        Some(other) => Err(SchemaError(format!("{attribute}={other:?} is neither true nor false"))),
    }
}

fn field_of(
    node: Node<'_, '_>,
    types: &BTreeMap<&str, Type<'_, '_>>,
    version: f32,
) -> Result<Field, SchemaError> {
    let (name, type_name) = (needed(node, "name")?, needed(node, "type")?);
    let of = types.get(type_name).ok_or_else(|| {
        SchemaError(format!("the field {name:?} has the type {type_name:?}, which is not defined"))
    })?;
    let (class, nodes) = (short(needed(of.node, "class")?), [node, of.node]);

    // In Solr, the values of a column can be searched and shown, too.
    let is_plain = !matches!(of.kind, Kind::Text(_) | Kind::Unsupported(_));
    let has_column = is_plain && flag(&nodes, "docValues", version > 1.65)?;
    let is_stored = flag(&nodes, "stored", true)?;
    let shows_column = has_column && flag(&nodes, "useDocValuesAsStored", version > 1.55)?;
    let definition = Definition {
        kind: of.kind.clone(),
        is_indexed: flag(&nodes, "indexed", true)? || has_column,
        is_stored: is_stored || shows_column,
        has_many: flag(&nodes, "multiValued", class == "DenseVectorField")?,
        is_required: flag(&nodes, "required", false)?,
        default: nodes.iter().find_map(|node| node.attribute("default")).map(str::to_owned),
    };
    Ok(Field {
        analyzers: of.analyzers.clone(),
        is_narrow: ["Int", "Short", "Byte", "Float"].into_iter().any(|narrow| class.contains(narrow)),
        is_sortable_text: class == "SortableTextField",
        omits_norms: flag(&nodes, "omitNorms", is_plain)?,
        is_shown_by_name: has_column && !definition.is_stored,
        is_catch_all: name == "*",
        is_point: class.ends_with("PointField"),
        is_newly_supported: of.is_newly_supported,
        definition,
    })
}

fn type_of<'a, 'input>(
    node: Node<'a, 'input>,
    reader: &mut Reader<'_>,
) -> Result<Type<'a, 'input>, SchemaError> {
    let (class, mut analyzers) = (short(needed(node, "class")?), None);
    let earlier_notes = reader.notes.clone();
    let kind = match class {
        "StrField" | "UUIDField" | "NestPathField" => Kind::Word,
        "ICUCollationField" | "CollationField" => {
            reader.note_stand_in(format!("the field type {class} sorts as a string, by code points"));
            Kind::Word
        }
        "BoolField" => Kind::Boolean,
        "TextField" | "SortableTextField" => match analyzers_of(node, reader) {
            Ok(read) => Kind::Text(analyzers.insert(Arc::new(read)).index.summary()),
            Err(why) => {
                // Its other filters do not matter then.
                reader.notes = earlier_notes;
                Kind::Unsupported(why)
            }
        },
        _ => {
            let number = class.trim_start_matches("Trie").trim_start_matches("Sortable");
            match number.trim_end_matches("Field").trim_end_matches("Point") {
                "Int" | "Long" | "Short" | "Byte" => Kind::Long,
                "Float" | "Double" => Kind::Double,
                "Date" => Kind::Date,
                _ => Kind::Unsupported(format!("the field type {class} is not supported")),
            }
        }
    };

    let is_newly_supported =
        std::mem::take(&mut reader.is_newly_supported) && !matches!(kind, Kind::Unsupported(_));
    Ok(Type { node, kind, analyzers, is_newly_supported })
}

/// The last part of a class name: `solr.StrField` and `org.apache.solr.schema.StrField` are the same.
fn short(class: &str) -> &str {
    class.rsplit('.').next().unwrap_or(class)
}

/// An error says which part is not supported.
fn analyzers_of(node: Node<'_, '_>, reader: &mut Reader<'_>) -> Result<Analyzers, String> {
    let all: Vec<_> = node.children().filter(|child| child.has_tag_name("analyzer")).collect();
    let mut read = |kind: &str| {
        let of_kind = |kind| all.iter().find(|analyzer| analyzer.attribute("type") == kind);
        let found = of_kind(Some(kind)).or(of_kind(None)).or(all.first());
        found.map_or(Ok(Default::default()), |analyzer| reader.analyzer(*analyzer))
    };

    let gap = node.attribute("positionIncrementGap").and_then(|text| text.parse().ok());
    Ok(Analyzers {
        index: read("index")?,
        query: read("query")?,
        gap: gap.unwrap_or(GAP_DEFAULT).min(GAP_MAX),
        makes_phrases: node.attribute("autoGeneratePhraseQueries") == Some("true"),
    })
}
