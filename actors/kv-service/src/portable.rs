//! kv in backups and exports: the items of one bucket, and a value as a line of JSON.

use crate::settings::KvSettings;
use crate::ttl;
use actix_web::web::Bytes;
use awc::http::Method;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ringwork_core::cluster::metadata::Metadata;
use ringwork_core::module::recovery;
use ringwork_core::routing::quorum::{Count, QuorumDefaults};
use ringwork_http::percent::encode;
use ringwork_kv::content::{IndexEntry, IndexTerm, Link};
use ringwork_kv::props::Datatype;
use ringwork_kv::recovery::Objects;
use ringwork_kv::{Conflicts, Content, KvItem, ObjectName, OperationKey, datatype, directory};
use ringwork_platform::time::Clock;
use ringwork_replication::{Limit, Replacement};
use ringwork_server::declare;
use ringwork_server::operate::backup::{Exporter, ImportRequest, Portable, Restorable, joined};
use ringwork_server::operate::replication::Linkable;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;

const DEFAULT_TYPE: &str = "default";
/// JSON takes up to six bytes for one. An update of this size is still within the limit of a request.
const UPDATE_LINE_BYTES_MAX: usize = 1024 * 1024;
/// Each member and field counts this much more, which also bounds their number.
const STEP_BYTES: usize = 32;
/// A longer text with control characters is written in base64, so that its line is not too long for an import.
const ESCAPED_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The header with the length of a [`Description`] at the start of the body.
pub(super) const DESCRIPTION_BYTES: &str = "x-ringwork-description-bytes";
/// The header with the content type of such a request. It has no `Content-Type`, so a node of an earlier release
/// refuses it, and does not store the description as part of the value.
pub(super) const DESCRIBED_TYPE: &str = "x-ringwork-content-type";
/// The header that says that the texts of an update, or the names in a list, are percent-encoded.
pub(super) const PERCENT_ENCODED: &str = "x-ringwork-percent-encoded";
/// The header that asks for a last object `{"done":true}` in a streamed list. A node that will send it repeats the
/// header. Some HTTP clients cannot tell the end of a chunked body from a connection that was closed.
pub(super) const MARKS_END: &str = "x-ringwork-marks-end";

declare!(
    Restorable::new("bucket", "kv", |name, _| {
        let (bucket_type, bucket) = name.split_once('/').unwrap_or((DEFAULT_TYPE, name));
        let some_object =
            ObjectName::new(bucket_type, bucket.as_bytes(), b"k").map_err(|error| error.to_string())?;
        let prefix = some_object.bytes().strip_suffix(b"k").unwrap_or_default().to_vec();
        Ok((prefix, directory::entries_of_bucket(bucket_type, bucket.as_bytes())))
    })
    .also_under(&[ringwork_kv::name::RECEIPT])
    .recovered_by(|part| recovery::begin(
        Objects::new(part.goal, part.saved_metadata, part.metadata),
        part.saved
    ))
);
declare!(
    Portable::new("kv", |metadata| exporter(metadata, false), request)
        .streamed_by(|metadata| exporter(metadata, true))
        .with_deletions(deletion)
);
declare!(
    Linkable::new("kv")
        .unless(|metadata| {
            let name = directory::kept_from_links(metadata)?;
            Some(format!("{name} has repl=false, but a link sends all buckets of kv; change the property"))
        })
        .compared_by(ringwork_kv::internal::meaning)
        .checked_by(ringwork_kv::internal::objection)
        .replaced_by(|metadata, name, old, new| ringwork_kv::internal::replacement(metadata, name, old, new)
            .map(Replacement::new))
        .with_renderings(ringwork_kv::internal::rules_for_siblings)
        .with_limits(|settings| {
            let KvSettings { object_bytes_max, siblings_max, .. } = settings.section();
            vec![
                Limit::new("kv.object_bytes_max", object_bytes_max.bytes_usize() as u64, object_bytes_max),
                Limit::new("kv.siblings_max", siblings_max as u64, siblings_max),
            ]
        })
);

/// Bytes, as a text where they are one.
#[derive(Clone, Serialize, Deserialize)]
#[serde(untagged, deny_unknown_fields, expecting = "expected a text, or {\"base64\": TEXT}")]
pub(super) enum Data {
    Text(String),
    Binary { base64: String },
}

impl Data {
    fn of(bytes: &[u8]) -> Self {
        let is_control = |byte: &u8| byte.is_ascii_control() && !byte.is_ascii_whitespace();
        match std::str::from_utf8(bytes) {
            Ok(text) if bytes.len() <= ESCAPED_BYTES_MAX || !bytes.iter().any(is_control) => {
                Self::Text(text.into())
            }
            _ => Self::Binary { base64: STANDARD.encode(bytes) },
        }
    }

    pub(super) fn bytes(self) -> Result<Vec<u8>, String> {
        match self {
            Self::Text(text) => Ok(text.into()),
            Self::Binary { base64 } => STANDARD.decode(base64).map_err(|error| format!("base64: {error}")),
        }
    }
}

/// The path of an object, with `route` before its key. A wrong name is refused here: without a key, the path would be
/// that of another route.
fn path_of(bucket_type: Option<&str>, bucket: Data, route: &str, key: Data) -> Result<String, String> {
    let (bucket, key) = (bucket.bytes()?, key.bytes()?);
    ObjectName::new(bucket_type.unwrap_or(DEFAULT_TYPE), &bucket, &key).map_err(|error| error.to_string())?;

    let typed = bucket_type.map(|named| format!("/types/{}", encode(named.as_bytes()))).unwrap_or_default();
    Ok(format!("{typed}/buckets/{}/{route}/{}", encode(&bucket), encode(&key)))
}

/// One value. An object with siblings has a line for each.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Line {
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    bucket_type: Option<String>,
    bucket: Data,
    key: Data,
    value: Data,
    content_type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_encoding: Option<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    metadata: BTreeMap<String, String>,
    /// Each with its name and its term.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    indexes: Vec<(String, Data)>,
    /// Each with its bucket, key and tag.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    links: Vec<(Data, Data, String)>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<String>,
}

/// A set or a map. Its state is valid only in its own object, so the line has the update that creates its value.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct UpdateLine {
    #[serde(rename = "type")]
    bucket_type: String,
    bucket: Data,
    key: Data,
    update: Value,
    /// Whether the texts in the update are percent-encoded, because some are not UTF-8.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    percent_encoded: bool,
}

/// The metadata, index entries and links of a line. Headers cannot carry all of them, so they precede the value.
type Description = (BTreeMap<String, String>, Vec<(String, Data)>, Vec<(Data, Data, String)>);

/// Adds a [`Description`] in JSON to a value.
pub(super) fn describe(content: &mut Content, json: &[u8]) -> Result<(), String> {
    add_description(content, serde_json::from_slice(json).map_err(|why| why.to_string())?)
}

/// Adds a [`Description`] to a value, and checks the result.
pub(super) fn add_description(
    content: &mut Content,
    (metadata, indexes, links): Description,
) -> Result<(), String> {
    content.metadata.extend(metadata);
    for (name, term) in indexes {
        content.indexes.insert(IndexEntry::parse(&name, &term.bytes()?).map_err(|why| why.to_string())?);
    }
    for (bucket, key, tag) in links {
        content.links.push(Link { bucket: bucket.bytes()?.into(), key: key.bytes()?.into(), tag });
    }
    content.check().map_err(|why| why.to_string())
}

/// Adds the value of a data type as a read returns it.
fn with_data(mut line: Value, datatype: Datatype, value: &datatype::Value) -> Value {
    line["data"] = json!({ "type": datatype.word(), "value": value.to_json() });
    line
}

/// The lines of a set or map: one, or several if it is too large for one update. With `shown_as` each has its data.
fn update_lines(
    name: &ObjectName,
    value: datatype::Value,
    shown_as: Option<Datatype>,
) -> Result<Vec<Value>, String> {
    let line = |part: datatype::Value| {
        let plain = part.to_update_json(|bytes| String::from_utf8(bytes.to_vec()).ok());
        let percent_encoded = plain.is_none();
        let update = plain.or_else(|| part.to_update_json(|bytes| Some(encode(bytes))));
        let update =
            update.ok_or_else(|| format!("{name:?} has a counter beyond 64 bits; use a backup for it"))?;
        let (bucket, key) = (Data::of(&name.bucket()), Data::of(name.key()));
        let bucket_type = name.bucket_type().to_owned();
        let line = json!(UpdateLine { bucket_type, bucket, key, update, percent_encoded });
        Ok(shown_as.into_iter().fold(line, |line, datatype| with_data(line, datatype, &part)))
    };
    split(value, 0).into_iter().map(line).collect()
}

/// The size of the update that creates a value. Each step repeats the names of the maps around it.
fn update_bytes(value: &datatype::Value, path_bytes: usize) -> usize {
    let step_bytes = path_bytes + STEP_BYTES;
    step_bytes
        + match value {
            datatype::Value::Set(members) => members.iter().map(|member| step_bytes + member.len()).sum(),
            datatype::Value::Map(fields) => {
                fields.iter().map(|(field, value)| update_bytes(value, step_bytes + field.name.len())).sum()
            }
            datatype::Value::Register(bytes) => bytes.len(),
            _ => 0,
        }
}

/// Halves a value until each part fits into one update.
fn split(value: datatype::Value, path_bytes: usize) -> Vec<datatype::Value> {
    use datatype::Value::{Map, Set};
    if update_bytes(&value, path_bytes) <= UPDATE_LINE_BYTES_MAX {
        return vec![value];
    }

    let [second, first] = match value {
        Set(mut members) if members.len() > 1 => [members.split_off(members.len() / 2), members].map(Set),
        Map(mut fields) if fields.len() > 1 => [fields.split_off(fields.len() / 2), fields].map(Map),
        Map(mut fields) if fields.len() == 1 => {
            let (field, inner) = fields.remove(0);
            let parts = split(inner, path_bytes + STEP_BYTES + field.name.len());
            return parts.into_iter().map(|part| Map(vec![(field.clone(), part)])).collect();
        }
        single => return vec![single],
    };
    [first, second].into_iter().flat_map(|half| split(half, path_bytes)).collect()
}

fn update_request(line: Value) -> Result<ImportRequest, String> {
    let line: UpdateLine = serde_json::from_value(line).map_err(|error| error.to_string())?;
    let path = path_of(Some(&line.bucket_type), line.bucket, "datatypes", line.key)?;
    let body = line.update.to_string();

    // A second import must not add to the counters of a map again.
    let once = format!("import-{:x}", OperationKey::of(&body).bits());
    let mut request =
        ImportRequest::new((Method::POST, path), String::new(), "application/json", body.into());
    request.apply_once(once);
    if line.percent_encoded {
        request.add_header(PERCENT_ENCODED, "true");
    }
    Ok(request)
}

pub(super) fn line_of(name: &ObjectName, content: &Content) -> Line {
    let charset = content.charset.as_ref().map(|charset| format!("; charset={charset}")).unwrap_or_default();
    let term = |term: &IndexTerm| match term {
        IndexTerm::Binary(bytes) => Data::of(bytes),
        IndexTerm::Integer(number) => Data::Text(number.to_string()),
    };
    Line {
        bucket_type: Some(name.bucket_type().to_owned()).filter(|named| named != DEFAULT_TYPE),
        bucket: Data::of(&name.bucket()),
        key: Data::of(name.key()),
        value: Data::of(&content.value),
        content_type: Some(format!("{}{charset}", content.content_type)),
        content_encoding: content.content_encoding.clone(),
        metadata: content.user_metadata().map(|(name, value)| (name.clone(), value.clone())).collect(),
        indexes: content.indexes.iter().map(|entry| (entry.field.clone(), term(&entry.term))).collect(),
        links: content
            .links
            .iter()
            .map(|link| (Data::of(&link.bucket), Data::of(&link.key), link.tag.clone()))
            .collect(),
        expires_at: content.expires_at_ms().map(ttl::end_text),
    }
}

/// For a stream, data types also have their readable value.
fn exporter(metadata: Metadata, is_stream: bool) -> Exporter {
    // Only the rule for conflicts is read from the properties.
    let quorum = QuorumDefaults { n_val: 3, r: Count::Quorum, w: Count::Quorum };
    Box::new(move |copies| {
        let KvItem { name, mut object } = joined(copies)?;
        // A stream would send a deletion, and one wrong clock must not cause that. It follows the sweep instead.
        if !is_stream {
            object.expire(|| Clock::system().wall_ms());
        }
        // This includes receipts, which are in no bucket.
        if object.is_empty() {
            return Ok(Vec::new());
        }

        let props = directory::bucket_props(&metadata, name.bucket_type(), &name.bucket(), quorum);
        let props = props.map_err(|error| error.to_string())?;
        if let Some(Ok(value)) = props.datatype.filter(|of| of.has_entries()).map(|of| of.value_of(&object)) {
            return value.map_or(Ok(Vec::new()), |value| {
                update_lines(&name, value, props.datatype.filter(|_| is_stream))
            });
        }
        // The counters of Riak 1.4 are in buckets without a data type.
        let is_of =
            |of: &Datatype| object.siblings().any(|its| its.content.content_type == of.content_type());
        if is_stream
            && let Some(datatype) = [Datatype::Counter, Datatype::HyperLogLog].into_iter().find(is_of)
            && let Ok(value) = datatype.value_of(&object)
            && let Some(joined) = datatype::joined_content(&object)
        {
            let line = |(content, value)| with_data(json!(line_of(&name, &content)), datatype, &value);
            return Ok(joined.zip(value).map(line).into_iter().collect());
        }
        if object.len() > 1
            && props.conflicts() == Conflicts::Siblings
            && let Some(joined) = datatype::joined_content(&object)
        {
            return Ok(joined.iter().map(|content| json!(line_of(&name, content))).collect());
        }

        let shown = object.shown(props.conflicts());
        let values = shown.siblings().filter(|sibling| !sibling.content.deleted);
        Ok(values.map(|sibling| json!(line_of(&name, sibling.content))).collect())
    })
}

fn deletion(copies: &[Bytes]) -> Result<Option<Value>, String> {
    let KvItem { name, .. } = joined(copies)?;
    if name.bytes().starts_with(&[ringwork_kv::name::RECEIPT]) {
        return Ok(None);
    }

    let mut line = json!({ "bucket": Data::of(&name.bucket()), "key": Data::of(name.key()) });
    if name.bucket_type() != DEFAULT_TYPE {
        line["type"] = name.bucket_type().into();
    }
    Ok(Some(line))
}

fn request(line: Value) -> Result<ImportRequest, String> {
    if line.get("update").is_some() {
        return update_request(line);
    }

    let mut operation = line.clone();
    let line: Line = serde_json::from_value(line).map_err(|error| error.to_string())?;
    operation["op"] = "put".into();
    let route = (Method::PUT, path_of(line.bucket_type.as_deref(), line.bucket, "keys", line.key)?);
    let content_type = line.content_type.as_deref().unwrap_or("application/octet-stream");
    let value = line.value.bytes()?;

    let mut request = if line.metadata.is_empty() && line.indexes.is_empty() && line.links.is_empty() {
        ImportRequest::new(route, String::new(), content_type, value.into())
    } else {
        let description: Description = (line.metadata, line.indexes, line.links);
        let description = serde_json::to_vec(&description).map_err(|error| error.to_string())?;
        let mut request =
            ImportRequest::new(route, String::new(), "", [&description[..], &value].concat().into());
        request.add_header(DESCRIPTION_BYTES, description.len().to_string());
        request.add_header(DESCRIBED_TYPE, content_type);
        request
    };
    line.content_encoding.into_iter().for_each(|encoding| request.add_header("content-encoding", encoding));
    line.expires_at.into_iter().for_each(|end| request.add_header(ttl::EXPIRES_AT, end));
    request.expect_siblings();
    request.allow_batch("/kv/batch", Some("operations"), &operation);
    Ok(request)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwork_core::ids::{ClusterId, Dot, ReplicaId};

    #[test]
    fn an_empty_key_is_named() {
        for line in [
            json!({"bucket": "b", "key": "", "value": "v"}),
            json!({"type": "t", "bucket": "b", "key": "", "update": 1}),
        ] {
            assert!(request(line).err().unwrap().contains("key"));
        }
    }

    #[test]
    fn only_an_export_leaves_out_a_value_by_the_clock() {
        let mut content = Content::of("v");
        content.set_expires_at_ms(Some(1));
        let mut object = ringwork_kv::Object::new();
        let dot = Dot { actor: ReplicaId(1), counter: 1 };
        assert!(object.put(content, &Default::default(), dot, Conflicts::Latest));

        let item = KvItem { name: ObjectName::new(DEFAULT_TYPE, b"b", b"k").unwrap(), object };
        let copies = [recovery::encoded(&item).unwrap()];
        let lines =
            |is_stream| exporter(Metadata::new(ClusterId([1; 16])), is_stream)(&copies).unwrap().len();
        assert_eq!([false, true].map(lines), [0, 1]);
    }

    #[test]
    fn a_long_value_of_zeros_is_base64() {
        assert!(matches!(Data::of(&vec![0; ESCAPED_BYTES_MAX + 1]), Data::Binary { .. }));
        assert!(matches!(Data::of(&[0; 9]), Data::Text(_)));
    }
}
