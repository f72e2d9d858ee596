//! What links to other clusters need to know of types and buckets: which must not be sent, when two clusters mean the
//! same, and when one cluster's definition may replace another's.

use super::{BUCKETS, TYPES, bucket_of, bucket_props, find_namespace, of_type, type_props, types};
use crate::name::{DEFAULT_TYPE, bucket_prefix, type_prefix};
use crate::object::Conflicts;
use crate::props::BucketProps;
use crate::props::change::{Overrides, PropProblems};
use ringwork_core::cluster::metadata::Metadata;
use ringwork_core::limits::N_VAL_MAX;
use ringwork_core::replication::directory::Directory;
use ringwork_core::routing::quorum::QuorumDefaults;
use serde_json::{Map, Value};
use std::collections::BTreeMap;

fn forbids_links(repl: Option<&Value>) -> bool {
    repl.is_some_and(|repl| *repl == false || *repl == "false")
}

/// A type or bucket with `repl=false`, which must not be sent to another cluster.
pub fn kept_from_links(metadata: &Metadata) -> Option<String> {
    [TYPES, BUCKETS].into_iter().filter_map(|name| find_namespace(metadata, name)).find_map(|all| {
        let forbids = |key: &&str| {
            all.latest(key)
                .is_some_and(|(_, latest)| forbids_links(Overrides::from_bytes(&latest.value).get("repl")))
        };
        all.keys().find(forbids).map(str::to_owned)
    })
}

/// What a type, or a bucket beside its type, means for clients. `name` is the namespace and key of its entry. `None` if
/// a bucket is like its type.
pub fn meaning(metadata: &Metadata, name: &str, value: &[u8]) -> Option<Vec<u8>> {
    let (none, own) = (Overrides::default(), Overrides::from_bytes(value));
    let shown = |typed, of_type: &Overrides, of_bucket: &Overrides| {
        // Both clusters must use the same defaults here. Nearly all have three replicas.
        let mut props = BucketProps::in_force(typed, QuorumDefaults::of(3), of_type, of_bucket).to_json();
        props.extend(
            of_bucket.get("n_val").or(of_type.get("n_val")).map(|given| ("n_val".into(), given.clone())),
        );
        let ttl = of_bucket.ttl().or(of_type.ttl()).filter(|seconds| *seconds > 0 || of_type.ttl() > Some(0));
        props.extend(ttl.map(|seconds| ("ttl".into(), seconds.into())));
        props
    };
    let Some((BUCKETS, key)) = name.split_once('/') else {
        return Some(Value::from(shown(true, &own, &none)).to_string().into());
    };

    let (bucket_type, _) = bucket_of(key).unwrap_or_default();
    let (typed, of_type) = (bucket_type != DEFAULT_TYPE, of_type(metadata, &bucket_type).unwrap_or_default());
    let (usual, mut props) = (shown(typed, &of_type, &none), shown(typed, &of_type, &own));
    props.retain(|name, value| usual.get(name) != Some(value));
    (!props.is_empty()).then(|| Value::from(props).to_string().into())
}

/// The value with which the properties of another cluster take the place of `old`.
pub fn replacement(metadata: &Metadata, name: &str, old: &[u8], new: &[u8]) -> Result<Vec<u8>, String> {
    let bucket_type =
        name.strip_prefix(BUCKETS).and_then(|key| bucket_of(key.get(1..)?)).map(|(name, _)| name);
    let typed = bucket_type.as_deref() != Some(DEFAULT_TYPE);
    let of_type = bucket_type.and_then(|name| of_type(metadata, &name).ok()).unwrap_or_default();

    let [old, new] = [old, new].map(Overrides::from_bytes);
    let in_force = |own| BucketProps::in_force(typed, QuorumDefaults::of(N_VAL_MAX), &of_type, own);
    let (before, after) = (in_force(&old), in_force(&new));
    if before.conflicts() == Conflicts::Siblings && after.conflicts() != Conflicts::Siblings {
        return Err("it keeps siblings, which would be lost; if that is right, change it there".to_owned());
    }
    if (before.datatype, before.write_once) != (after.datatype, after.write_once) {
        return Err("it has another datatype or write_once, and those never change".to_owned());
    }

    // Objects with fewer replicas must still be listed.
    let least = old.least_n_val().into_iter().chain(new.least_n_val()).min();
    Ok(new.remembering(least).to_bytes())
}

/// Why a cluster with so many copies would refuse the requests for a type or bucket with these properties.
pub fn objection(value: &[u8], copies: usize) -> Option<String> {
    let props = Overrides::from_bytes(value);
    let number = |value: &Value| value.as_u64().or_else(|| value.as_str()?.parse().ok());
    ["r", "w", "dw", "rw", "pr", "pw", "node_confirms"].into_iter().find_map(|name| {
        let count = number(props.get(name)?).filter(|count| *count > copies as u64)?;
        Some(format!(
            "it has {name} = {count}, and that cluster has quorum.n_val = {copies}. Raise that there, or lower \
             {name} here"))
    })
}

/// The rule for siblings of each type, and of each bucket that has another one, by the prefix of their objects' names.
pub fn rules_for_siblings(metadata: &Metadata) -> BTreeMap<Vec<u8>, String> {
    let quorum = QuorumDefaults::of(N_VAL_MAX);
    let of_type = |name: &str| Some(type_props(metadata, name, quorum).ok()?.conflicts());
    let of_types =
        types(metadata).into_iter().filter_map(|(name, _)| Some((type_prefix(&name), of_type(&name)?)));

    let keys = find_namespace(metadata, BUCKETS).into_iter().flat_map(|all| all.keys());
    let of_buckets = keys.filter_map(bucket_of).filter_map(|(bucket_type, bucket)| {
        let own = bucket_props(metadata, &bucket_type, &bucket, quorum).ok()?.conflicts();
        (Some(own) != of_type(&bucket_type)).then(|| (bucket_prefix(&bucket_type, &bucket), own))
    });
    of_types.chain(of_buckets).map(|(prefix, rule)| (prefix, format!("{rule:?}"))).collect()
}

pub(super) fn check_repl(metadata: &Metadata, asked: &Map<String, Value>) -> Result<(), PropProblems> {
    if !forbids_links(asked.get("repl")) || !Directory::of(metadata).replicates("kv") {
        return Ok(());
    }
    let mut problems = PropProblems::default();
    problems.add("repl", ("not_valid", "a link sends all buckets to another cluster".to_owned()));
    Err(problems)
}
