//! Nested documents. A document and all that it contains are stored together, as a JSON list in which children come
//! before their parent. The index keeps that order, which is how queries get from one to the other. Documents
//! that share an id are stored in such a list too, the latest one last.

use super::{DocumentError, Fields, complete, text_within_limits, within_limit, wrong};
use crate::limits::{DOCUMENT_BYTES_MAX, DUPLICATES_MAX};
use crate::schema::Schema;
use crate::value::shown;
use serde_json::Value as Json;
use std::collections::BTreeSet;

/// The id of the outermost document.
pub const ROOT: &str = "_root_";
/// The id of a child's parent.
pub const PARENT: &str = "_nest_parent_";
/// The field of the parent in which a child was sent, with `#` and its place if that was a list.
pub const LABEL: &str = "_nest_label_";

/// A document with its children.
#[derive(Clone, PartialEq, Debug, Default)]
#[non_exhaustive]
pub struct Nested {
    /// Its own fields.
    pub fields: Fields,
    /// Its children, each with its [`LABEL`] if it has one.
    pub children: Vec<(Option<String>, Nested)>,
}

impl Nested {
    /// Checks all documents. Returns the id of the outermost one, and the text that is stored.
    pub fn prepare(mut self, schema: &Schema, now_ms: u64) -> Result<(String, String), DocumentError> {
        // Documents that were read from an index come with these.
        self.fields.retain(|name, _| ![ROOT, PARENT, LABEL].contains(&name.as_str()));
        if self.children.is_empty() {
            return super::prepare(schema, self.fields, now_ms);
        }

        let root = super::id_of(schema, &self.fields)?;
        let mut block = Block { schema, now_ms, root, ids: BTreeSet::new(), texts: Vec::new() };
        block.add(self, Fields::new())?;
        let text = within_limit(&block.root, joined(&block.texts))?;
        Ok((block.root, text))
    }
}

struct Block<'a> {
    schema: &'a Schema,
    now_ms: u64,
    root: String,
    ids: BTreeSet<String>,
    texts: Vec<String>,
}

impl Block<'_> {
    /// Whoever has read the documents has bounded how deep this goes.
    fn add(&mut self, Nested { mut fields, children }: Nested, place: Fields) -> Result<(), DocumentError> {
        fields.retain(|name, _| ![ROOT, PARENT, LABEL].contains(&name.as_str()));
        let id = complete(self.schema, &mut fields, self.now_ms)?;
        if !self.ids.insert(id.clone()) {
            return wrong(format!(
                "the id {:?} occurs twice in document {:?}",
                shown(&id),
                shown(&self.root)
            ));
        }

        for (label, child) in children {
            let place = [(PARENT, id.clone())].into_iter().chain(label.map(|label| (LABEL, label)));
            self.add(child, place.map(|(name, value)| (name.to_owned(), Json::String(value))).collect())?;
        }
        fields.extend(place);
        fields.insert(ROOT.to_owned(), Json::String(self.root.clone()));
        self.texts.push(text_within_limits(&id, fields)?);
        Ok(())
    }
}

/// Adds a stored text to the documents that have its id.
pub(crate) fn add_duplicate(documents: &mut Vec<String>, text: String) -> Result<(), DocumentError> {
    let is_nested =
        |text: &String| serde_json::from_str(text).is_ok_and(|fields: Fields| fields.contains_key(ROOT));
    if documents.last().is_some_and(|last| is_block(&text) || is_nested(last)) {
        return wrong("a document with nested ones cannot share its id; send it without overwrite=false");
    }

    if documents.len() >= DUPLICATES_MAX {
        return wrong(format!("at most {DUPLICATES_MAX} documents may have one id"));
    }
    let bytes = text.len() + documents.iter().map(String::len).sum::<usize>();
    if bytes > DOCUMENT_BYTES_MAX {
        return wrong(format!("all documents with this id may have {DOCUMENT_BYTES_MAX} bytes together"));
    }
    documents.push(text);
    Ok(())
}

/// Whether a stored text has several documents.
pub fn is_block(text: &str) -> bool {
    text.starts_with('[')
}

/// The documents of a stored text.
pub fn documents(text: &str) -> Vec<String> {
    if !is_block(text) {
        return vec![text.to_owned()];
    }
    serde_json::from_str::<Vec<Json>>(text).unwrap_or_default().iter().map(Json::to_string).collect()
}

/// The stored text of several documents.
pub fn joined(documents: &[String]) -> String {
    format!("[{}]", documents.join(","))
}
