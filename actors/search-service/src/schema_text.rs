//! Edits the XML of a schema: writes new elements, leaves out comments, and includes the files that filters name.

mod includes;

pub(super) use includes::{has_includes, with_includes};

use quick_xml::escape::{escape, partial_escape};
use ringwork_search::document::values_of;
use ringwork_search::internal::packed_schema;
use ringwork_search::limits::SCHEMA_BYTES_MAX;
use ringwork_search::value::{shown, text_of};
use roxmltree::{Document, Node};
use serde_json::Value as Json;
use std::collections::{BTreeMap, BTreeSet};

/// The size of a schema with its comments.
pub(super) const UPLOAD_BYTES_MAX: usize = 1024 * 1024;

/// Of a schema's room, this much is filled with lists. The rest is for the fields that are added later.
const WITH_LISTS_BYTES_MAX: usize = SCHEMA_BYTES_MAX * 3 / 4;

/// A schema without comments and indentation, if it is too large with them.
pub(super) fn compacted(text: String) -> String {
    let xml = text.trim_start_matches('\u{feff}').trim_start();
    let Some(document) = Document::parse(xml).ok().filter(|_| text.len() > SCHEMA_BYTES_MAX) else {
        return text;
    };

    let (mut short, mut at) = (String::new(), 0);
    for comment in document.descendants().filter(Node::is_comment).map(|comment| comment.range()) {
        short.push_str(&xml[at..comment.start]);
        at = comment.end;
    }
    short.push_str(&xml[at..]);
    short.lines().map(str::trim).filter(|line| !line.is_empty()).collect::<Vec<_>>().join("\n")
}

/// The lists that a schema has no room for.
#[derive(Default)]
pub(super) struct LeftOut {
    /// Those in `lang/`.
    pub(super) of_languages: Vec<String>,
    pub(super) largest: Vec<String>,
}

/// Adds the lists of words that a schema names as `<file>` elements.
///
/// Solr's examples name the lists of forty languages, which would fill a schema. Built-in ones stand in for them.
pub(super) fn with_files(text: &str, read: impl Fn(&str) -> Option<String>) -> (String, LeftOut) {
    let xml = text.trim_start_matches('\u{feff}').trim_start();
    let mut left_out = LeftOut::default();
    let Ok(document) = Document::parse(xml) else { return (text.to_owned(), left_out) };
    let Some(end) = xml[..document.root_element().range().end].rfind("</") else {
        return (text.to_owned(), left_out);
    };

    let mut files = file_elements(&document, read);
    let whole = |files: &BTreeMap<String, String>| match files.is_empty() {
        true => text.to_owned(),
        false => [&xml[..end], &String::from_iter(files.values().map(String::as_str)), &xml[end..]].concat(),
    };
    if compacted(whole(&files)).len() > WITH_LISTS_BYTES_MAX {
        left_out
            .of_languages
            .extend(files.extract_if(.., |name, _| name.starts_with("lang/")).map(|(name, _)| name));
    }

    let fits = |text: String| {
        let text = compacted(text);
        text.len() <= SCHEMA_BYTES_MAX
            || packed_schema(&text).is_ok_and(|it| it.len() <= WITH_LISTS_BYTES_MAX)
    };
    while !fits(whole(&files))
        && let Some(largest) = files.keys().max_by_key(|name| files[*name].len()).cloned()
    {
        files.remove(&largest);
        left_out.largest.push(largest);
    }
    (whole(&files), left_out)
}

/// An element for each list that the schema names and does not have, if it can be read.
fn file_elements(document: &Document<'_>, read: impl Fn(&str) -> Option<String>) -> BTreeMap<String, String> {
    let named = |tag: &'static str| document.descendants().filter(move |node| node.has_tag_name(tag));
    let attributes = ["words", "synonyms", "protected", "articles", "mapping"];
    let lists = named("filter")
        .chain(named("charFilter"))
        .flat_map(|node| attributes.map(|name| node.attribute(name)));
    let mut names: BTreeSet<&str> =
        lists.flatten().flat_map(|names| names.split(',')).map(str::trim).collect();
    names.retain(|name| !named("file").any(|file| file.attribute("name") == Some(name)));

    let file = |name: &str| {
        let content = read(name)?;
        let lines: Vec<&str> =
            content.trim_start_matches('\u{feff}').lines().filter(|line| !line.starts_with('#')).collect();
        Some(format!("<file name=\"{}\">{}</file>\n", escape(name), partial_escape(lines.join("\n").trim())))
    };
    names.into_iter().filter_map(|name| Some((name.to_owned(), file(name)?))).collect()
}

/// The element for an object of the Schema API.
pub(super) fn element(tag: &str, json: &Json) -> Result<String, String> {
    let (mut attributes, mut inner) = (String::new(), Vec::new());
    for (name, value) in json.as_object().ok_or(format!("a {tag} is an object"))? {
        let (order, child, kind) = match name.as_str() {
            "charFilters" => (0, "charFilter", ""),
            "tokenizer" | "analyzer" | "similarity" => (1, name.as_str(), ""),
            "indexAnalyzer" => (1, "analyzer", " type=\"index\""),
            "queryAnalyzer" => (1, "analyzer", " type=\"query\""),
            "filters" => (2, "filter", ""),
            _ => {
                let text = text_of(value).filter(|_| name.bytes().all(|byte| byte.is_ascii_alphanumeric()));
                attributes += &format!(
                    " {name}=\"{}\"",
                    escape(text.ok_or(format!("{:?} of a {tag} is not known", shown(name)))?)
                );
                continue;
            }
        };
        for one in values_of(value) {
            inner.push((order, element(child, one)?.replacen(child, &format!("{child}{kind}"), 1)));
        }
    }
    inner.sort_by_key(|(order, _)| *order);
    let inner: String = inner.into_iter().map(|(_, child)| child).collect();
    Ok(if inner.is_empty() {
        format!("<{tag}{attributes}/>")
    } else {
        format!("<{tag}{attributes}>{inner}</{tag}>")
    })
}
