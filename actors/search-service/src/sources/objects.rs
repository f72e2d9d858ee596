//! Objects of kv whose bucket has a search index. As in Riak, each value becomes a document with the fields of its
//! content, plus fields for its type, bucket and key.

use super::{Entry, KeySet, Selection, Source, Wanted};
use crate::directory;
use ringwork_core::cluster::metadata::Metadata;
use ringwork_core::ids::Dot;
use ringwork_core::routing::quorum::QuorumDefaults;
use ringwork_http::front::numbers::with_all_digits;
use ringwork_index::internal::IdRange;
use ringwork_kv::directory::{bucket_props, search_indexes};
use ringwork_kv::internal::searched_prefixes;
use ringwork_kv::{BucketProps, Content, Kv, KvItem, Object, ObjectName, datatype, vtag};
use ringwork_search::extract::extract;
use serde_json::{Map, Value, json};
use siphasher::sip::SipHasher13;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum number of buckets whose properties are cached.
const BUCKETS_MAX: usize = 10_000;

/// The source for kv objects.
#[derive(Default)]
pub(crate) struct Objects {
    /// Cached bucket properties, with the metadata that they were read from.
    props: (Option<Arc<Metadata>>, PropsByBucket),
}

type PropsByBucket = BTreeMap<(String, Vec<u8>), BucketProps>;

impl Objects {
    fn props(&mut self, metadata: &Arc<Metadata>, name: &ObjectName) -> Option<&BucketProps> {
        // The stamp of the metadata would hash all of it, for each object.
        let is_current = self.props.0.as_ref().is_some_and(|kept| Arc::ptr_eq(kept, metadata));
        if !is_current || self.props.1.len() >= BUCKETS_MAX {
            self.props = (Some(metadata.clone()), BTreeMap::new());
        }

        let of = (name.bucket_type().to_owned(), name.bucket());
        if !self.props.1.contains_key(&of) {
            // The quorums do not matter here.
            let props = bucket_props(metadata, &of.0, &of.1, QuorumDefaults::of(3)).ok()?;
            self.props.1.insert(of.clone(), props);
        }
        self.props.1.get(&of)
    }
}

impl Source for Objects {
    type Vnode = Kv;

    fn indexes(metadata: &Metadata, n_val: usize) -> BTreeMap<String, Wanted> {
        let (all, buckets) =
            (directory::indexes(metadata, n_val), search_indexes(metadata, QuorumDefaults::of(n_val)));
        let mut prefixes = searched_prefixes(metadata, QuorumDefaults::of(n_val));

        let wanted = |(name, of): (String, String)| {
            let index = all.get(&name)?;
            let incarnation = SipHasher13::new().hash(of.as_bytes()) ^ index.entry.incarnation;
            let prefixes = prefixes.remove(&name)?;
            let selection = Some(Selection {
                created: index.entry.incarnation,
                keys: KeySet::of_prefixes(prefixes.all),
                with_siblings: KeySet::of_prefixes(prefixes.with_siblings),
            });
            Some((name, Wanted { schema: index.schema_text.clone(), incarnation, selection }))
        };
        buckets.into_iter().filter_map(wanted).collect()
    }

    fn entry(&mut self, metadata: &Arc<Metadata>, key: &[u8], item: Option<KvItem>, _: u64) -> Option<Entry> {
        let name = ObjectName::from_bytes(key)?;
        let props = self.props(metadata, &name)?;
        let index = props.index_of(&name.bucket())?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let place = [name.bucket_type().to_owned(), text(&name.bucket()), text(name.key())];
        let contents = item.map(|item| contents(props, item.object)).unwrap_or_default();
        let document = |(dot, content): &(Dot, Content)| {
            let is_json = content.content_type.to_ascii_lowercase().contains("json");
            let value = if is_json {
                with_all_digits(&content.value, &[], |_, _| false)
            } else {
                (*content.value).into()
            };
            let (mut fields, is_wrong) = extract(&content.content_type, &value).unwrap_or((Map::new(), true));
            let mut add =
                |name: &str, value: String| _ = fields.insert(name.to_owned(), Value::String(value));
            tags(&content.metadata).for_each(|(name, value)| add(name, value.clone()));
            let mut id = format!("1*{}", place.join("*"));
            // Names that are not UTF-8 can look the same. Jobs need the exact one.
            if id.contains(char::REPLACEMENT_CHARACTER) {
                id = format!("{id}*{}", ringwork_http::percent::encode(key));
            }
            for (name, value) in ["_yz_rt", "_yz_rb", "_yz_rk"].into_iter().zip(&place) {
                add(name, value.clone());
            }
            if contents.len() > 1 {
                add("_yz_vtag", vtag(*dot));
            }
            if is_wrong {
                add("_yz_err", "1".to_owned());
            }
            add("_yz_id", id);
            Value::Object(fields).to_string()
        };
        let texts = contents.iter().map(document).collect();
        let ends_ms = contents.iter().map(|(_, content)| content.expires_at_ms()).collect();
        Some(Entry { index, id: text_id(key), routing_key: key.to_vec(), texts, ends_ms, ..Entry::default() })
    }
}

/// The values of an object that become documents. The siblings of a data type are one value, as JSON.
fn contents(props: &BucketProps, object: Object) -> Vec<(Dot, Content)> {
    let typed = props.datatype.and_then(|datatype| datatype.value_of(&object).ok().flatten());
    let object = object.shown(props.conflicts());
    let mut siblings = object.siblings().filter(|sibling| !sibling.content.deleted);
    let Some(typed) = typed else {
        return siblings.map(|sibling| (sibling.dot, sibling.content.clone())).collect();
    };

    let fields = match typed {
        datatype::Value::Counter(_) => json!({ "counter": typed.to_json() }),
        datatype::Value::Set(_) => json!({ "set": typed.to_json() }),
        datatype::Value::Map(_) => typed.to_json(),
        _ => json!({}),
    };
    let content = Content {
        content_type: "application/json".to_owned(),
        ..Content::of(fields.to_string().into_bytes())
    };
    siblings.next().map(|sibling| (sibling.dot, content)).into_iter().collect()
}

/// The metadata of an object that its entry `yz-tags` names as fields.
fn tags(metadata: &BTreeMap<String, String>) -> impl Iterator<Item = (&str, &String)> {
    const HEADER: &str = "x-riak-meta-";
    let get = |name: &str| {
        metadata.iter().find(|(other, _)| other.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    };
    let tag = move |name: &'_ str| {
        name.get(..HEADER.len()).filter(|start| start.eq_ignore_ascii_case(HEADER)).map_or(0, str::len)
    };
    let names = get("yz-tags").into_iter().flat_map(|names| names.split(',')).map(str::trim);
    names.map(move |name| &name[tag(name)..]).filter_map(move |name| Some((name, get(name)?)))
}

/// A key as text.
pub(super) fn text_id(key: &[u8]) -> String {
    std::str::from_utf8(key).map_or_else(|_| hexadecimal_id(key), str::to_owned)
}

fn hexadecimal_id(key: &[u8]) -> String {
    // No UTF-8 key of kv or chat starts with this character.
    key.iter().fold("\u{ffff}".to_owned(), |text, byte| text + &format!("{byte:02x}"))
}

/// The ids that [`text_id`] makes of these keys. Both of its forms keep the order of the keys.
pub(crate) fn id_ranges(keys: &KeySet) -> Vec<IdRange> {
    let of_range = |[start, end]: &[Vec<u8>; 2]| {
        [start.clone()..end.clone(), hexadecimal_id(start).into_bytes()..hexadecimal_id(end).into_bytes()]
    };
    keys.bounds().flat_map(of_range).collect()
}
