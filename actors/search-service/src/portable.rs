//! search in backups and exports: the items of one index, and a document as a line of JSON.

use actix_web::web::Bytes;
use awc::http::Method;
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::cluster::metadata::Metadata;
use ringwork_core::module::item::record::Record;
use ringwork_core::module::recovery;
use ringwork_core::module::vnode::Item;
use ringwork_replication::{Replacement, Successor};
use ringwork_search::directory::{self, IndexEntry};
use ringwork_search::document::block::{self, LABEL, PARENT, ROOT};
use ringwork_search::document::{Fields, VERSION, id_of};
use ringwork_search::items::{StoredDocument, key, parts};
use ringwork_search::recovery::{OfIndex, renewed};
use ringwork_search::schema::Schema;
use ringwork_server::command::client::percent_encode;
use ringwork_server::declare;
use ringwork_server::operate::backup::{Exporter, ImportRequest, Portable, Restorable, joined};
use ringwork_server::operate::replication::Linkable;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;

declare!(
    Restorable::new("index", "search", |name, lookup| {
        let (prefix, entries) = directory::parts_of_index(name, lookup).ok_or("there is no such index")?;
        Ok((prefix.into(), entries))
    })
    .recovered_by(|part| recovery::begin(OfIndex::new(part.goal, &part.prefix), part.saved))
    .renewed_by(renewed)
);
declare!(Portable::new("search", exporter, request).with_deletions(deletion).with_long_numbers_as_text());
declare!(
    Linkable::new("search")
        .without(directory::DELETED)
        .replaced_by(replacement)
        .with_renderings(unique_keys)
        .with_successors(successor)
);

/// An index that was created anew has other documents.
fn replacement(_: &Metadata, name: &str, old: &[u8], new: &[u8]) -> Result<Replacement, String> {
    let replacement = Replacement::new(new.to_vec());
    let Some(index) = name.strip_prefix("search-indexes/") else { return Ok(replacement) };

    let parse = |value| serde_json::from_slice::<IndexEntry>(value).map_err(|error| error.to_string());
    let (old, new) = (parse(old)?, parse(new)?);
    if old.incarnation == new.incarnation {
        return Ok(replacement);
    }
    let is_renewal = old.schema == new.schema && old.incarnation < new.incarnation;
    Ok(replacement.hiding(key(index, old.incarnation, "").into(), is_renewal))
}

/// A document has a line only while its index exists, and finds its children by the unique key.
fn unique_keys(metadata: &Metadata) -> BTreeMap<Vec<u8>, String> {
    let rendering = |(name, entry): (String, IndexEntry)| {
        let unique_key = schema(metadata, &entry.schema).map(|schema| schema.unique_key);
        (key(&name, entry.incarnation, "").into(), format!("{unique_key:?}"))
    };
    directory::indexes(metadata).into_iter().map(rendering).collect()
}

/// The document with the same id in the present index, if this one is of another index of that name.
fn successor(metadata: &Metadata, routing_key: &[u8]) -> Option<Successor> {
    let (index, incarnation, id) = parts(str::from_utf8(routing_key).ok()?)?;
    let present = directory::index(metadata, index).ok().filter(|entry| entry.incarnation != incarnation)?;
    // Only the keys of this record matter.
    let record = Record::<StoredDocument>::removal((key(index, present.incarnation, id), ()), HybridTime(0));
    Some(Successor { key: Item::key(&record), routing_key: record.routing_key().to_vec() })
}

fn schema(metadata: &Metadata, name: &str) -> Option<Schema> {
    Schema::from_xml(&directory::schema_text(metadata, name).ok()?).ok()
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    index: String,
    document: Fields,
}

/// The stored documents of an id with their children within them, as they were sent.
fn nested(schema: &Schema, text: &str) -> Result<Vec<Fields>, String> {
    let mut waiting: BTreeMap<String, Vec<(String, Fields)>> = BTreeMap::new();
    // A child comes before its parent, and the outermost document last.
    let mut outermost = Vec::new();
    for text in block::documents(text) {
        let mut fields: Fields = serde_json::from_str(&text).map_err(|error| error.to_string())?;
        let mut take = |name| fields.remove(name).and_then(|value| value.as_str().map(str::to_owned));
        let [parent, label, ..] = [PARENT, LABEL, ROOT, VERSION].map(&mut take);

        for (label, child) in waiting.remove(&id_of(schema, &fields).unwrap_or_default()).unwrap_or_default()
        {
            match label.strip_suffix('#') {
                Some(list) => {
                    let siblings = fields.entry(list).or_insert_with(|| json!([])).as_array_mut();
                    siblings.ok_or("a field has values and nested documents")?.push(child.into());
                }
                None => drop(fields.insert(label, child.into())),
            }
        }
        match parent {
            Some(parent) => {
                waiting.entry(parent).or_default().push((label.unwrap_or("_childDocuments_#".into()), fields))
            }
            None => outermost.push(fields),
        }
    }
    Ok(outermost)
}

fn exporter(metadata: Metadata) -> Exporter {
    let indexes = directory::indexes(&metadata).into_iter();
    let indexes: BTreeMap<_, _> =
        indexes.map(|(name, entry)| ((name, entry.incarnation), schema(&metadata, &entry.schema))).collect();

    Box::new(move |copies| {
        // Documents do not expire, so the time does not matter.
        let Some(stored) = joined::<Record<StoredDocument>>(copies)?.at(0) else { return Ok(Vec::new()) };
        let (index, incarnation, _) = parts(&stored.key).unwrap_or_default();
        let Some(schema) = indexes.get(&(index.to_owned(), incarnation)) else { return Ok(Vec::new()) };

        let schema = schema.as_ref().ok_or_else(|| format!("the index {index} has no valid schema"))?;
        let documents =
            nested(schema, stored.text.value())?.into_iter().filter(|document| !document.is_empty());
        Ok(documents.map(|document| json!(Line { index: index.to_owned(), document })).collect())
    })
}

fn deletion(copies: &[Bytes]) -> Result<Option<Value>, String> {
    let record: Record<StoredDocument> = joined(copies)?;
    let key = String::from_utf8_lossy(record.routing_key());
    Ok(parts(&key).map(|(index, _, id)| json!({ "index": index, "id": id })))
}

fn request(line: Value) -> Result<ImportRequest, String> {
    let Line { index, document } = serde_json::from_value(line).map_err(|error| error.to_string())?;
    if index.is_empty() {
        return Err("the name of the index is empty".to_owned());
    }

    let path = format!("/solr/{}/update", percent_encode(&index));
    // If the unique key has another name, all documents are sent in order.
    let id = document.get("id").map(Value::to_string).unwrap_or_default();
    // A batch may be sent twice, so it has no partial updates and no conditions.
    let is_whole = !document.values().any(Value::is_object) && !document.contains_key(VERSION);
    let document = Value::from(document);
    let body = format!("[{document}]").into();
    let mut request = ImportRequest::new((Method::POST, path.clone()), id, "application/json", body);
    if is_whole {
        request.allow_batch(path, None, &document);
    }
    Ok(request)
}
