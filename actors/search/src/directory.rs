//! Indexes and schemas. They are entries of the metadata, which every member has. This module defines these entries and
//! which changes are allowed.

use crate::limits::NAME_BYTES_MAX;
use crate::schema::{DEFAULT_NAME, DEFAULT_XML, Schema, SchemaError, stored};
use ringwork_core::cluster::metadata::{At, EntryRefusal, Metadata, NamespaceName};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub(crate) const INDEXES: &str = "search-indexes";
const SCHEMAS: &str = "search-schemas";
/// The deleted indexes whose documents are still stored, by the prefix of their keys.
#[doc(hidden)]
pub const DELETED: &str = "search-deleted";

/// An index.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct IndexEntry {
    /// The name of its schema.
    pub schema: String,
    /// Tells it apart from earlier indexes of the same name.
    pub incarnation: u64,
}

/// Errors of look-ups and changes. Nothing was changed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DirectoryError {
    /// There is no such index.
    #[error("there is no index {0:?}")]
    UnknownIndex(String),
    /// There is no such schema.
    #[error("there is no schema {0:?}")]
    UnknownSchema(String),
    /// No index or schema can have this name.
    #[error(
        "{0:?} is no name for an index or a schema: 1 to {NAME_BYTES_MAX} letters, digits and the characters - _ . are \
         allowed"
    )]
    Name(String),
    /// The schema cannot be used.
    #[error(transparent)]
    Schema(#[from] SchemaError),
    /// An index uses the schema.
    #[error("the index {0:?} uses this schema")]
    SchemaInUse(String),
    /// The metadata has refused the entry.
    #[error(transparent)]
    Entry(#[from] EntryRefusal),
}

fn check_name(name: &str) -> Result<(), DirectoryError> {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let good = (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(allowed);
    // A name is also the name of a directory.
    if good && !name.starts_with('.') {
        return Ok(());
    }
    let shown = name.chars().take(NAME_BYTES_MAX).collect();
    Err(DirectoryError::Name(shown))
}

fn namespace(name: &str) -> Result<NamespaceName, DirectoryError> {
    Ok(NamespaceName::try_from(name)?)
}

/// All indexes.
pub fn indexes(metadata: &Metadata) -> BTreeMap<String, IndexEntry> {
    let Some(all) = namespace(INDEXES).ok().and_then(|name| metadata.namespace(&name)) else {
        return BTreeMap::new();
    };
    let entry = |key: &str| Some((key.to_owned(), serde_json::from_slice(all.value(key)?).ok()?));
    all.keys().filter_map(entry).collect()
}

/// An index.
pub fn index(metadata: &Metadata, name: &str) -> Result<IndexEntry, DirectoryError> {
    let unknown = || DirectoryError::UnknownIndex(name.chars().take(NAME_BYTES_MAX).collect());
    let value =
        metadata.namespace(&namespace(INDEXES)?).and_then(|all| all.value(name)).ok_or_else(unknown)?;
    serde_json::from_slice(value).map_err(|_| unknown())
}

/// The text of a schema.
pub fn schema_text(metadata: &Metadata, name: &str) -> Result<String, DirectoryError> {
    let value = metadata.namespace(&namespace(SCHEMAS)?).and_then(|all| all.value(name));
    match value {
        Some(value) => Ok(stored::unpacked(value)?),
        None if name == DEFAULT_NAME => Ok(DEFAULT_XML.to_owned()),
        None => Err(DirectoryError::UnknownSchema(name.chars().take(NAME_BYTES_MAX).collect())),
    }
}

/// The names of all schemas.
pub fn schemas(metadata: &Metadata) -> Vec<String> {
    let all = namespace(SCHEMAS).ok().and_then(|name| metadata.namespace(&name));
    let stored = all.into_iter().flat_map(|all| all.keys()).map(str::to_owned);
    let mut names: Vec<String> = stored.chain([DEFAULT_NAME.to_owned()]).collect();
    names.sort();
    names.dedup();
    names
}

/// Creates an index. Returns whether it is new: creating one again with the same schema changes nothing.
pub fn create_index(
    metadata: &mut Metadata,
    name: &str,
    schema: &str,
    at: At,
) -> Result<bool, DirectoryError> {
    check_name(name)?;
    schema_text(metadata, schema)?;
    let before = index(metadata, name).ok();
    if before.as_ref().is_some_and(|before| before.schema == schema) {
        return Ok(false);
    }
    let incarnation = before.as_ref().map_or(at.now.0, |before| before.incarnation);
    let entry = IndexEntry { schema: schema.to_owned(), incarnation };
    // A struct of texts and numbers always has a JSON form.
    let value = serde_json::to_vec(&entry).unwrap_or_default();
    metadata.put(&namespace(INDEXES)?, name, value, at)?;
    Ok(before.is_none())
}

/// How the keys of an index's documents begin, and the namespace and key of its entries. `value` looks up an entry.
#[doc(hidden)]
pub fn parts_of_index<'a>(
    name: &str,
    value: &dyn Fn(&str, &str) -> Option<&'a [u8]>,
) -> Option<(String, Vec<(&'static str, String)>)> {
    let entry: IndexEntry = serde_json::from_slice(value(INDEXES, name)?).ok()?;
    let prefix = crate::items::key(name, entry.incarnation, "");
    Some((prefix, vec![(SCHEMAS, entry.schema), (INDEXES, name.to_owned())]))
}

/// Deletes an index. Returns it, if there was one.
pub fn delete_index(metadata: &mut Metadata, name: &str) -> Result<Option<IndexEntry>, DirectoryError> {
    let before = index(metadata, name).ok();
    metadata.remove(&namespace(INDEXES)?, name);
    Ok(before)
}

/// Notes that the documents with this prefix belong to a deleted index.
pub fn note_deleted(metadata: &mut Metadata, prefix: &str, at: At) -> Result<(), DirectoryError> {
    Ok(metadata.put(&namespace(DELETED)?, prefix, b"{}".to_vec(), at)?)
}

/// The prefixes of the documents that remain to be deleted.
pub fn deleted(metadata: &Metadata) -> Vec<String> {
    let all = namespace(DELETED).ok().and_then(|name| metadata.namespace(&name));
    all.into_iter().flat_map(|all| all.keys()).map(str::to_owned).collect()
}

/// Notes that no document with this prefix is left.
pub fn forget_deleted(metadata: &mut Metadata, prefix: &str) -> Result<bool, DirectoryError> {
    Ok(metadata.remove(&namespace(DELETED)?, prefix))
}

/// Stores a schema. Indexes that use it are rebuilt if the change concerns a field of their documents.
pub fn put_schema(metadata: &mut Metadata, name: &str, text: &str, at: At) -> Result<(), DirectoryError> {
    check_name(name)?;
    Schema::from_xml(text)?;
    Ok(metadata.put(&namespace(SCHEMAS)?, name, stored::packed(text)?, at)?)
}

/// Deletes a schema that no index uses. Returns whether there was one.
pub fn delete_schema(metadata: &mut Metadata, name: &str) -> Result<bool, DirectoryError> {
    if let Some((index, _)) = indexes(metadata).into_iter().find(|(_, entry)| entry.schema == name) {
        return Err(DirectoryError::SchemaInUse(index));
    }
    Ok(metadata.remove(&namespace(SCHEMAS)?, name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwork_core::clock::hybrid::HybridTime;
    use ringwork_core::ids::{ClusterId, NodeId};

    #[test]
    fn indexes_and_schemas() {
        let mut metadata = Metadata::new(ClusterId([7; 16]));
        let at = |metadata: &Metadata, time| {
            let now = HybridTime(time);
            At { life: metadata.begin_life(NodeId([1; 16]), now), now }
        };
        let now = at(&metadata, 5);
        assert_eq!(create_index(&mut metadata, "books", DEFAULT_NAME, now), Ok(true));
        assert_eq!(create_index(&mut metadata, "books", DEFAULT_NAME, now), Ok(false));
        assert_eq!(index(&metadata, "books").unwrap().incarnation, 5);
        let missing = create_index(&mut metadata, "films", "own", now);
        assert_eq!(missing, Err(DirectoryError::UnknownSchema("own".to_owned())));
        for name in ["", "a/b", "..", "é"] {
            assert!(matches!(
                create_index(&mut metadata, name, DEFAULT_NAME, now),
                Err(DirectoryError::Name(_))
            ));
        }
        let own =
            r#"<schema><fieldType name="s" class="solr.StrField"/><field name="id" type="s"/></schema>"#;
        put_schema(&mut metadata, "own", own, now).unwrap();
        assert!(matches!(put_schema(&mut metadata, "bad", "<schema/>", now), Err(DirectoryError::Schema(_))));
        assert_eq!(create_index(&mut metadata, "books", "own", now), Ok(false), "another schema");
        assert_eq!(
            index(&metadata, "books").unwrap(),
            IndexEntry { schema: "own".to_owned(), incarnation: 5 }
        );
        assert_eq!(delete_schema(&mut metadata, "own"), Err(DirectoryError::SchemaInUse("books".to_owned())));
        assert_eq!(schemas(&metadata), [DEFAULT_NAME, "own"]);
        assert!(delete_index(&mut metadata, "books").unwrap().is_some());
        assert_eq!((indexes(&metadata).len(), delete_schema(&mut metadata, "own")), (0, Ok(true)));
    }
}
