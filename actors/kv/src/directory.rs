//! Bucket types, and the properties of types and buckets. They are entries of the metadata, which every member has (see
//! [`ringwork_core::cluster::metadata`]). This module defines these entries and which changes are allowed. The metadata
//! decides how entries spread, and when all members have a new type.
//!
//! A type is an entry of the namespace `kv-types` with a life cycle: created, ready when every member has it, active.
//! Only an active type can be used. The properties of a bucket are an entry of `kv-buckets`; a bucket without such an
//! entry has the properties of its type.

pub(crate) mod copies;
pub(crate) mod links;
pub(crate) mod searched;
pub(crate) mod ttl;

#[doc(hidden)]
pub use links::kept_from_links;

use crate::limits::{KvInputError, TYPE_BYTES_MAX, check_type};
use crate::name::DEFAULT_TYPE;
use crate::props::BucketProps;
use crate::props::change::{Overrides, PropProblems, Target};
use links::check_repl;
use percent_encoding::percent_decode_str;
use ringwork_core::cluster::metadata::lifecycle::ActivationRefusal;
use ringwork_core::cluster::metadata::{At, EntryRefusal, Metadata, Namespace, NamespaceName, Stage};
use ringwork_core::ids::NodeId;
use ringwork_core::limits::METADATA_KEY_BYTES_MAX;
use ringwork_core::routing::quorum::QuorumDefaults;
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::fmt::Write;

const TYPES: &str = "kv-types";
const BUCKETS: &str = "kv-buckets";
/// In grants this means "every type", so no type can have this name.
const RESERVED: &str = "any";

/// Errors of look-ups and changes. Nothing was changed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DirectoryError {
    /// The type does not exist or is not active.
    #[error("Unknown bucket type: {0}")]
    UnknownType(String),
    /// No type with this name can be created.
    #[error("{0:?} is not for use as a bucket type; choose another name")]
    Reserved(String),
    /// The type is already active. Its properties can be updated.
    #[error("the bucket type {0:?} is active already; update it instead")]
    Active(String),
    /// The name of the bucket is too long for properties of its own.
    #[error("the bucket's name is too long for properties of its own; give them to a bucket type")]
    BucketName,
    /// The name is invalid.
    #[error(transparent)]
    Name(#[from] KvInputError),
    /// Some properties are invalid.
    #[error(transparent)]
    Props(#[from] PropProblems),
    /// The metadata has refused the entry.
    #[error(transparent)]
    Entry(#[from] EntryRefusal),
    /// The type cannot be activated.
    #[error(transparent)]
    Activation(#[from] ActivationRefusal),
}

fn namespace(name: &str) -> Result<NamespaceName, DirectoryError> {
    Ok(NamespaceName::try_from(name)?)
}

/// The key of a bucket in the metadata. Keys are text, so bytes other than letters, digits, `-`, `_` and `.` are
/// written as `%` and their hexadecimal value. Stored keys have lower-case digits, which the library does not write.
fn bucket_key(bucket_type: &str, bucket: &[u8]) -> Result<String, DirectoryError> {
    let mut key = String::with_capacity(bucket_type.len() + 1 + bucket.len());
    for (place, part) in [bucket_type.as_bytes(), bucket].into_iter().enumerate() {
        if place > 0 {
            key.push('/');
        }
        for byte in part {
            if byte.is_ascii_alphanumeric() || b"-_.".contains(byte) {
                key.push(char::from(*byte));
            } else {
                // Writing to a string cannot fail.
                let _ = write!(key, "%{byte:02x}");
            }
        }
    }
    if key.len() > METADATA_KEY_BYTES_MAX { Err(DirectoryError::BucketName) } else { Ok(key) }
}

/// The namespace and key of each entry that has properties of a bucket.
#[doc(hidden)]
pub fn entries_of_bucket(bucket_type: &str, bucket: &[u8]) -> Vec<(&'static str, String)> {
    let own = bucket_key(bucket_type, bucket).ok().map(|key| (BUCKETS, key));
    [(TYPES, bucket_type.to_owned())].into_iter().chain(own).collect()
}

/// The type and the bucket of a key in the metadata.
fn bucket_of(key: &str) -> Option<(String, Vec<u8>)> {
    let (bucket_type, bucket) = key.split_once('/')?;
    Some((percent_decode_str(bucket_type).decode_utf8().ok()?.into(), percent_decode_str(bucket).collect()))
}

/// The search indexes that objects belong to, each with a text that says which buckets do. The text differs as soon as
/// other objects belong to the index.
pub fn search_indexes(metadata: &Metadata, quorum: QuorumDefaults) -> BTreeMap<String, String> {
    let mut indexes: BTreeMap<String, String> = BTreeMap::new();
    let mut note = |index: Option<&String>, line: String| {
        if let Some(index) = index {
            indexes.entry(index.clone()).or_default().push_str(&line);
        }
    };
    let types: Vec<String> =
        types(metadata).into_iter().map(|(name, _)| name).chain([DEFAULT_TYPE.to_owned()]).collect();
    let of_types: BTreeMap<&str, Option<String>> = types
        .iter()
        .filter_map(|name| Some((name.as_str(), type_props(metadata, name, quorum).ok()?.search_index)))
        .collect();
    of_types.iter().for_each(|(name, index)| note(index.as_ref(), format!("{name}\n")));
    let buckets = find_namespace(metadata, BUCKETS);
    for key in buckets.into_iter().flat_map(|all| all.keys()) {
        let Some((bucket_type, bucket)) = bucket_of(key) else { continue };
        let of_type = of_types.get(bucket_type.as_str()).and_then(Option::as_ref);
        let own = bucket_props(metadata, &bucket_type, &bucket, quorum)
            .ok()
            .and_then(|props| props.index_of(&bucket));
        if own.as_ref() != of_type {
            note(of_type, format!("without {key}\n"));
            note(own.as_ref(), format!("{key}\n"));
        }
    }
    indexes
}

/// The search indexes that objects with a data type belong to.
pub fn indexes_of_datatypes(metadata: &Metadata, quorum: QuorumDefaults) -> Vec<String> {
    let of_types =
        types(metadata).into_iter().filter_map(|(name, _)| type_props(metadata, &name, quorum).ok());
    let buckets = find_namespace(metadata, BUCKETS);
    let of_buckets = buckets.into_iter().flat_map(|all| all.keys()).filter_map(|key| {
        let (bucket_type, bucket) = bucket_of(key)?;
        bucket_props(metadata, &bucket_type, &bucket, quorum).ok()
    });
    of_types
        .chain(of_buckets)
        .filter(|props| props.datatype.is_some())
        .filter_map(|props| props.search_index)
        .collect()
}

fn given(metadata: &Metadata, of: &str, key: &str) -> Option<Overrides> {
    find_namespace(metadata, of)?.value(key).map(Overrides::from_bytes)
}

/// There are few namespaces, so a search is cheaper than building a name.
fn find_namespace<'a>(metadata: &'a Metadata, name: &str) -> Option<&'a Namespace> {
    metadata.namespaces().find_map(|(its, namespace)| (its.as_str() == name).then_some(namespace))
}

/// The stage of a type; `None` if it does not exist. The default type is always active.
pub fn type_stage(metadata: &Metadata, bucket_type: &str) -> Option<Stage> {
    if bucket_type == DEFAULT_TYPE {
        return Some(Stage::Active);
    }
    find_namespace(metadata, TYPES)?.stage(bucket_type)
}

/// All types that were created, with their stages.
pub fn types(metadata: &Metadata) -> Vec<(String, Stage)> {
    let Some(all) = find_namespace(metadata, TYPES) else {
        return Vec::new();
    };
    all.keys().filter_map(|key| Some((key.to_owned(), all.stage(key)?))).collect()
}

fn of_type(metadata: &Metadata, bucket_type: &str) -> Result<Overrides, DirectoryError> {
    if bucket_type == DEFAULT_TYPE {
        return Ok(Overrides::default());
    }
    // The name comes from a client and is returned in the error, so it is cut to the longest valid name.
    let shown = |letter: char| if letter.is_control() { char::REPLACEMENT_CHARACTER } else { letter };
    given(metadata, TYPES, bucket_type).ok_or_else(|| {
        DirectoryError::UnknownType(bucket_type.chars().take(TYPE_BYTES_MAX).map(shown).collect())
    })
}

/// The properties of an active type. `quorum` has the defaults of the service.
pub fn type_props(
    metadata: &Metadata,
    bucket_type: &str,
    quorum: QuorumDefaults,
) -> Result<BucketProps, DirectoryError> {
    let of_type = of_type(metadata, bucket_type)?;
    Ok(BucketProps::in_force(bucket_type != DEFAULT_TYPE, quorum, &of_type, &Overrides::default()))
}

/// The properties of a bucket. Every request for an object needs them.
pub fn bucket_props(
    metadata: &Metadata,
    bucket_type: &str,
    bucket: &[u8],
    quorum: QuorumDefaults,
) -> Result<BucketProps, DirectoryError> {
    let of_type = of_type(metadata, bucket_type)?;
    // A bucket with a name that is too long has no properties of its own.
    let own =
        find_namespace(metadata, BUCKETS).and_then(|all| all.value(&bucket_key(bucket_type, bucket).ok()?));
    let own = own.map(Overrides::from_bytes).unwrap_or_default();
    Ok(BucketProps::in_force(bucket_type != DEFAULT_TYPE, quorum, &of_type, &own))
}

/// The lowest number of replicas that this entry has ever had while active, in any of its versions; `None` if it never
/// had one.
fn least_given(metadata: &Metadata, of: &str, key: &str) -> Option<usize> {
    let versions = find_namespace(metadata, of)?.siblings(key);
    let in_use = versions.filter(|version| version.stage == Stage::Active);
    in_use.filter_map(|version| Overrides::from_bytes(&version.value).least_n_val()).min()
}

/// The lowest number of replicas that an object of this bucket can have. This is the lowest number that the bucket has
/// ever had, because objects that were stored at that time may still have no more replicas. Lists of the bucket's keys
/// rely on it.
pub fn least_n_val_of_bucket(metadata: &Metadata, bucket_type: &str, bucket: &[u8], n_val: usize) -> usize {
    let now =
        bucket_props(metadata, bucket_type, bucket, QuorumDefaults::of(n_val)).map_or(1, |props| props.n_val);
    let own = bucket_key(bucket_type, bucket).ok().and_then(|key| least_given(metadata, BUCKETS, &key));
    // The type counts even if the bucket has its own value, because objects may have been stored before it had one.
    let ever = [own, least_given(metadata, TYPES, bucket_type)];
    ever.into_iter().flatten().min().map_or(now, |least| least.clamp(1, now))
}

/// Like [`least_n_val_of_bucket`], for all buckets of a type.
pub fn least_n_val_of_type(metadata: &Metadata, bucket_type: &str, n_val: usize) -> usize {
    let now = type_props(metadata, bucket_type, QuorumDefaults::of(n_val)).map_or(1, |props| props.n_val);
    let within = bucket_key(bucket_type, b"").unwrap_or_default();
    let buckets = find_namespace(metadata, BUCKETS);
    let keys = buckets.into_iter().flat_map(|all| all.keys()).filter(|key| key.starts_with(&within));
    let of_buckets = keys.filter_map(|key| least_given(metadata, BUCKETS, key));
    let ever = of_buckets.chain(least_given(metadata, TYPES, bucket_type)).min();
    ever.map_or(now, |least| least.clamp(1, now))
}

/// Creates a type, or replaces one that is not active yet. It can be activated as soon as every member has it.
pub fn create_type(
    metadata: &mut Metadata,
    bucket_type: &str,
    asked: &Map<String, Value>,
    quorum: QuorumDefaults,
    at: At,
) -> Result<(), DirectoryError> {
    check_type(bucket_type)?;
    if [DEFAULT_TYPE, RESERVED].contains(&bucket_type) {
        return Err(DirectoryError::Reserved(bucket_type.to_owned()));
    }
    if type_stage(metadata, bucket_type) == Some(Stage::Active) {
        return Err(DirectoryError::Active(bucket_type.to_owned()));
    }
    let (none, defaults) = (Overrides::default(), BucketProps::defaults(true, quorum));
    check_repl(metadata, asked)?;
    let given = none.change(asked, &defaults, Target::NewType, quorum.n_val)?;
    Ok(metadata.create(&namespace(TYPES)?, bucket_type, given.to_bytes(), at)?)
}

/// Activates a type. `members` are the nodes that must have it.
pub fn activate_type(
    metadata: &mut Metadata,
    bucket_type: &str,
    members: &[NodeId],
) -> Result<(), DirectoryError> {
    Ok(metadata.activate(&namespace(TYPES)?, bucket_type, members)?)
}

/// Changes the properties of an active type.
pub fn update_type(
    metadata: &mut Metadata,
    bucket_type: &str,
    asked: &Map<String, Value>,
    quorum: QuorumDefaults,
    at: At,
) -> Result<(), DirectoryError> {
    if bucket_type == DEFAULT_TYPE {
        return Err(DirectoryError::Reserved(bucket_type.to_owned()));
    }
    let before = of_type(metadata, bucket_type)?;
    let now = type_props(metadata, bucket_type, quorum)?;
    check_repl(metadata, asked)?;
    let after = before.change(asked, &now, Target::ActiveType, quorum.n_val)?;
    let after = after.remembering(least_given(metadata, TYPES, bucket_type));
    Ok(metadata.put(&namespace(TYPES)?, bucket_type, after.to_bytes(), at)?)
}

/// Changes the properties of a bucket.
pub fn set_bucket(
    metadata: &mut Metadata,
    (bucket_type, bucket): (&str, &[u8]),
    asked: &Map<String, Value>,
    quorum: QuorumDefaults,
    at: At,
) -> Result<(), DirectoryError> {
    let now = bucket_props(metadata, bucket_type, bucket, quorum)?;
    let key = bucket_key(bucket_type, bucket)?;
    let before = given(metadata, BUCKETS, &key).unwrap_or_default();
    check_repl(metadata, asked)?;
    let after = before.change(asked, &now, Target::Bucket, quorum.n_val)?;
    let after = after.remembering(least_given(metadata, BUCKETS, &key));
    Ok(metadata.put(&namespace(BUCKETS)?, &key, after.to_bytes(), at)?)
}

/// Removes the properties of a bucket, which then has those of its type. Returns whether there were any.
pub fn reset_bucket(
    metadata: &mut Metadata,
    bucket_type: &str,
    bucket: &[u8],
    n_val: usize,
    at: At,
) -> Result<bool, DirectoryError> {
    of_type(metadata, bucket_type)?;
    let key = bucket_key(bucket_type, bucket)?;
    let had_any = given(metadata, BUCKETS, &key).is_some_and(|given| !given.is_empty());
    match least_given(metadata, BUCKETS, &key).filter(|least| *least < n_val) {
        Some(least) => {
            let remembered = Overrides::default().remembering(Some(least));
            metadata.put(&namespace(BUCKETS)?, &key, remembered.to_bytes(), at)?;
        }
        None => _ = metadata.remove(&namespace(BUCKETS)?, &key),
    }
    Ok(had_any)
}

#[cfg(test)]
mod tests {
    use super::links::{meaning, replacement};
    use super::*;
    use ringwork_core::clock::hybrid::HybridTime;
    use ringwork_core::cluster::metadata::StatementBody;
    use ringwork_core::ids::{Boot, ClusterId};
    use serde_json::json;

    const THREE: QuorumDefaults = QuorumDefaults::of(3);

    fn at(metadata: &Metadata, time: u64) -> At {
        let now = HybridTime(time);
        At { life: metadata.begin_life(NodeId([1; 16]), now), now }
    }

    fn asked(value: Value) -> Map<String, Value> {
        value.as_object().unwrap().clone()
    }

    fn empty() -> Metadata {
        Metadata::new(ClusterId([7; 16]))
    }

    /// Reports that the only node has all entries, which makes them ready.
    fn everybody_has_it(metadata: &mut Metadata) {
        let node = NodeId([1; 16]);
        let said =
            StatementBody { having: metadata.having(), seen: metadata.stamp(), ..StatementBody::default() };
        metadata.state(node, Boot(1), &said).unwrap();
        assert!(metadata.note_ready(&[node]));
    }

    #[test]
    fn definitions_are_compared_by_meaning() {
        let of = |name, value: Value| meaning(&empty(), name, value.to_string().as_bytes());
        assert_eq!(
            of("kv-types/t", json!({})),
            of("kv-types/t", json!({"r": "quorum", "n_val": 3, "least_n_val": 1}))
        );
        assert_ne!(of("kv-types/t", json!({})), of("kv-types/t", json!({"n_val": 5})));
        assert_eq!(of("kv-buckets/default/b", json!({"allow_mult": false})), None);
        assert!(of("kv-buckets/default/b", json!({"allow_mult": true})).is_some());

        let replaced = |name, old: &str| replacement(&empty(), name, old.as_bytes(), b"{}");
        assert_eq!(replaced("kv-types/t", r#"{"n_val":1}"#).unwrap(), br#"{"least_n_val":1}"#);
        assert!(replaced("kv-types/t", r#"{"datatype":"set"}"#).is_err());
        assert!(replaced("kv-buckets/default/b", r#"{"allow_mult":true}"#).is_err());
    }

    #[test]
    fn a_type_is_created_known_everywhere_and_then_used() {
        let mut metadata = empty();
        let now = at(&metadata, 1);
        assert_eq!(type_props(&metadata, "maps", THREE), Err(DirectoryError::UnknownType("maps".into())));
        create_type(&mut metadata, "maps", &asked(json!({"datatype": "map"})), THREE, now).unwrap();
        assert_eq!(type_stage(&metadata, "maps"), Some(Stage::Created));
        assert!(bucket_props(&metadata, "maps", b"b", THREE).is_err(), "not in use yet");
        let early = activate_type(&mut metadata, "maps", &[NodeId([1; 16])]);
        assert!(matches!(early, Err(DirectoryError::Activation(ActivationRefusal::NotReady { .. }))));
        everybody_has_it(&mut metadata);
        activate_type(&mut metadata, "maps", &[NodeId([1; 16])]).unwrap();
        assert_eq!(types(&metadata), [("maps".to_owned(), Stage::Active)]);
        let props = bucket_props(&metadata, "maps", b"b", THREE).unwrap();
        assert!(props.allow_mult && props.datatype.is_some());
        let again = create_type(&mut metadata, "maps", &Map::new(), THREE, now);
        assert_eq!(again, Err(DirectoryError::Active("maps".into())));
        update_type(&mut metadata, "maps", &asked(json!({"r": 1})), THREE, now).unwrap();
        assert_eq!(type_props(&metadata, "maps", THREE).unwrap().to_json()["r"], json!(1));
        let other = update_type(&mut metadata, "maps", &asked(json!({"datatype": "set"})), THREE, now);
        assert!(matches!(other, Err(DirectoryError::Props(_))));
    }

    #[test]
    fn a_bucket_has_its_own_properties_until_they_are_reset() {
        let mut metadata = empty();
        let now = at(&metadata, 1);
        let name = ("default", b"a/b\0".as_slice());
        set_bucket(&mut metadata, name, &asked(json!({"allow_mult": true, "r": 1})), THREE, now).unwrap();
        set_bucket(&mut metadata, name, &asked(json!({"r": 2})), THREE, now).unwrap();
        let props = bucket_props(&metadata, name.0, name.1, THREE).unwrap();
        assert_eq!((props.allow_mult, &props.to_json()["r"]), (true, &json!(2)));
        assert!(!bucket_props(&metadata, "default", b"a", THREE).unwrap().allow_mult);
        assert_eq!(least_n_val_of_type(&metadata, "none", 3), 1);
        assert!(set_bucket(&mut metadata, ("none", b"b"), &Map::new(), THREE, now).is_err());
        let wrong = set_bucket(&mut metadata, name, &asked(json!({"r": 9, "w": 1})), THREE, now);
        assert!(matches!(wrong, Err(DirectoryError::Props(_))));
        assert_eq!(bucket_props(&metadata, name.0, name.1, THREE).unwrap(), props, "all or nothing");
        assert_eq!(reset_bucket(&mut metadata, name.0, name.1, 3, now), Ok(true));
        assert_eq!(reset_bucket(&mut metadata, name.0, name.1, 3, now), Ok(false));
        assert_eq!(bucket_props(&metadata, name.0, name.1, THREE), Ok(BucketProps::defaults(false, THREE)));
    }

    #[test]
    fn each_index_knows_its_buckets() {
        let mut metadata = empty();
        let now = at(&metadata, 1);
        let mut set = |bucket: &[u8], props: Value| {
            set_bucket(&mut metadata, ("default", bucket), &asked(props), THREE, now)
                .map(|()| search_indexes(&metadata, THREE))
        };
        assert_eq!(set(b"a/b", json!({"search_index": "books"})).unwrap()["books"], "default/a%2fb\n");
        let both = set(b"c", json!({"search": true})).unwrap();
        assert_eq!((both.len(), both["c"].as_str()), (2, "default/c\n"));
        assert_eq!(set(b"a/b", json!({"search_index": "_dont_index_"})).unwrap().len(), 1);
        assert!(set(b"d", json!({"search_index": "books", "n_val": 2})).is_err());
    }

    fn one(other: u8) -> At {
        At { life: empty().begin_life(NodeId([other; 16]), HybridTime(1)), now: HybridTime(5) }
    }

    #[test]
    fn lists_count_on_the_fewest_replicas_that_there_ever_were() {
        let mut metadata = empty();
        let now = at(&metadata, 1);
        let few = ("default", b"few".as_slice());
        let n = |n: usize| asked(json!({ "n_val": n }));
        let least = |metadata: &Metadata| {
            (
                least_n_val_of_bucket(metadata, few.0, few.1, 3),
                least_n_val_of_bucket(metadata, few.0, b"other", 3),
                least_n_val_of_type(metadata, few.0, 3),
            )
        };
        assert_eq!(least(&metadata), (3, 3, 3));
        set_bucket(&mut metadata, few, &n(3), THREE, now).unwrap();
        assert_eq!(least(&metadata), (3, 3, 3));
        set_bucket(&mut metadata, few, &n(2), THREE, now).unwrap();
        assert_eq!(least(&metadata), (2, 3, 2));
        set_bucket(&mut metadata, few, &n(3), THREE, now).unwrap();
        assert_eq!(least(&metadata), (2, 3, 2), "raised again");
        let shown = bucket_props(&metadata, few.0, few.1, THREE).unwrap();
        assert_eq!((shown.n_val, shown.to_json().get("least_n_val")), (3, None));
        let given = set_bucket(&mut metadata, few, &asked(json!({"least_n_val": 3})), THREE, now);
        assert!(matches!(given, Err(DirectoryError::Props(_))), "nobody gives it");
        assert_eq!(reset_bucket(&mut metadata, few.0, few.1, 3, now), Ok(true));
        assert_eq!(reset_bucket(&mut metadata, few.0, few.1, 3, now), Ok(false));
        assert_eq!(least(&metadata), (2, 3, 2), "taken away");
        set_bucket(&mut metadata, few, &n(1), THREE, now).unwrap();
        set_bucket(&mut metadata, few, &n(3), THREE, now).unwrap();
        assert_eq!(least(&metadata), (1, 3, 1));
    }

    #[test]
    fn of_two_changes_at_once_the_fewer_replicas_count_also_when_one_of_them_is_overwritten() {
        let (mut metadata, mut other) = (empty(), empty());
        let bucket = ("default", b"b".as_slice());
        let n = |n: usize| asked(json!({ "n_val": n }));
        set_bucket(&mut metadata, bucket, &n(3), THREE, one(2)).unwrap();
        set_bucket(&mut other, bucket, &n(1), THREE, one(1)).unwrap();
        metadata.join(&other, |_| true).unwrap();
        let found = |metadata: &Metadata| {
            let now = bucket_props(metadata, bucket.0, bucket.1, THREE).unwrap().n_val;
            (now, least_n_val_of_bucket(metadata, bucket.0, bucket.1, 3))
        };
        assert_eq!(found(&metadata), (3, 1));
        set_bucket(&mut metadata, bucket, &n(3), THREE, one(2)).unwrap();
        assert_eq!(found(&metadata), (3, 1));
    }

    #[test]
    fn what_a_type_had_counts_for_its_buckets_once_it_is_in_use() {
        let mut metadata = empty();
        let now = at(&metadata, 1);
        let n = |n: usize| asked(json!({ "n_val": n }));
        create_type(&mut metadata, "t", &n(1), THREE, now).unwrap();
        create_type(&mut metadata, "t", &n(2), THREE, now).unwrap();
        everybody_has_it(&mut metadata);
        activate_type(&mut metadata, "t", &[NodeId([1; 16])]).unwrap();
        let least = |metadata: &Metadata| {
            (least_n_val_of_bucket(metadata, "t", b"b", 3), least_n_val_of_type(metadata, "t", 3))
        };
        assert_eq!(least(&metadata), (2, 2), "with one replica nothing was put");
        update_type(&mut metadata, "t", &n(3), THREE, now).unwrap();
        set_bucket(&mut metadata, ("t", b"b"), &n(3), THREE, now).unwrap();
        assert_eq!(type_props(&metadata, "t", THREE).unwrap().n_val, 3);
        assert_eq!(least(&metadata), (2, 2));
    }

    #[test]
    fn names_that_cannot_be_are_refused() {
        let mut metadata = empty();
        let now = at(&metadata, 1);
        for name in ["default", "any"] {
            let refused = create_type(&mut metadata, name, &Map::new(), THREE, now);
            assert_eq!(refused, Err(DirectoryError::Reserved(name.into())));
        }
        assert!(matches!(
            create_type(&mut metadata, "", &Map::new(), THREE, now),
            Err(DirectoryError::Name(_))
        ));
        let long = set_bucket(&mut metadata, ("default", &[0; 300]), &Map::new(), THREE, now);
        assert_eq!(long, Err(DirectoryError::BucketName));
        assert_eq!(bucket_key("t", b"a/b%").unwrap(), "t/a%2fb%25");
    }
}
