//! Edits the XML of a schema: writes new elements, leaves out comments, and includes the files that filters name.

use quick_xml::escape::escape;
use ringwork_search::document::values_of;
use ringwork_search::limits::SCHEMA_BYTES_MAX;
use ringwork_search::value::{shown, text_of};
use roxmltree::{Document, Node};
use serde_json::Value as Json;
use std::collections::BTreeSet;

/// The size of a schema with its comments.
pub(super) const UPLOAD_BYTES_MAX: usize = 1024 * 1024;

/// The rest is for the fields that are added later.
const WITH_LANGUAGES_BYTES_MAX: usize = SCHEMA_BYTES_MAX * 3 / 4;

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

/// Adds the lists of words that a schema names as `<file>` elements. Returns the names of those that are left out.
///
/// Solr's examples name the lists of forty languages, which no schema has room for. Built-in ones stand in for them.
pub(super) fn with_files(text: &str, read: impl Fn(&str) -> Option<String>) -> (String, Vec<String>) {
    let (whole, taken) = with_some_files(text, &read);
    if compacted(whole.clone()).len() <= WITH_LANGUAGES_BYTES_MAX {
        return (whole, Vec::new());
    }

    let is_of_language = |name: &str| name.starts_with("lang/");
    let (shorter, _) = with_some_files(text, &|name| read(name).filter(|_| !is_of_language(name)));
    (shorter, taken.into_iter().filter(|name| is_of_language(name)).collect())
}

/// Also returns the names of the lists that it has added.
fn with_some_files(text: &str, read: &dyn Fn(&str) -> Option<String>) -> (String, Vec<String>) {
    let xml = text.trim_start_matches('\u{feff}').trim_start();
    let Ok(document) = Document::parse(xml) else { return (text.to_owned(), Vec::new()) };
    let named = |tag: &'static str| document.descendants().filter(move |node| node.has_tag_name(tag));

    let lists = named("filter")
        .flat_map(|node| ["words", "synonyms", "protected", "articles"].map(|name| node.attribute(name)));
    let mut names: BTreeSet<&str> =
        lists.flatten().flat_map(|names| names.split(',')).map(str::trim).collect();
    names.retain(|name| !named("file").any(|file| file.attribute("name") == Some(name)));
    let file = |name: &str| {
        let content = read(name)?;
        let lines: Vec<&str> =
            content.trim_start_matches('\u{feff}').lines().filter(|line| !line.starts_with('#')).collect();
        Some(format!("<file name=\"{}\">{}</file>\n", escape(name), escape(lines.join("\n").trim())))
    };

    let (names, files): (Vec<_>, String) =
        names.into_iter().filter_map(|name| Some((name.to_owned(), file(name)?))).unzip();
    match xml[..document.root_element().range().end].rfind("</").filter(|_| !files.is_empty()) {
        Some(end) => ([&xml[..end], &files, &xml[end..]].concat(), names),
        None => (text.to_owned(), Vec::new()),
    }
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
