//! Buckets may keep fewer copies than the cluster, and so lose data sooner. They may also need all of them.

use super::{BUCKETS, DEFAULT_TYPE, Metadata, Overrides, Stage, TYPES};
use super::{bucket_of, bucket_props, find_namespace, type_props, types};
use crate::props::BucketProps;
use ringwork_core::routing::quorum::QuorumDefaults;
use std::collections::BTreeMap;

/// The numbers of replicas that active types and buckets have set for themselves, by their entries in the metadata.
pub fn own_n_vals(metadata: &Metadata) -> BTreeMap<String, usize> {
    let namespaces = [TYPES, BUCKETS].into_iter().filter_map(|name| find_namespace(metadata, name));
    let in_use =
        namespaces.flat_map(|entries| entries.versions()).filter(|(.., it)| it.stage == Stage::Active);

    let mut n_vals = BTreeMap::new();
    for (key, _, version) in in_use {
        let Some(n_val) = Overrides::from_bytes(&version.value).n_val() else { continue };
        // Of concurrent versions the one with fewer replicas counts.
        let least = n_vals.entry(key.to_owned()).or_insert(n_val);
        *least = n_val.min(*least);
    }
    n_vals
}

/// Names a type or a bucket whose quorums no fallback can make up for while one replica is away.
pub fn needing_all_replicas(metadata: &Metadata, quorum: QuorumDefaults) -> Option<String> {
    let needs_all = |props: BucketProps| {
        let needed = [props.r, props.pr, props.pw].map(|count| count.of(props.n_val));
        props.n_val > 1 && needed.contains(&props.n_val)
    };

    let mut names = types(metadata).into_iter().map(|(name, _)| name).chain([DEFAULT_TYPE.to_owned()]);
    if let Some(name) = names.find(|name| type_props(metadata, name, quorum).is_ok_and(needs_all)) {
        return Some(format!("the bucket type {name:?}"));
    }

    let mut buckets = find_namespace(metadata, BUCKETS)?.keys().filter_map(bucket_of);
    let (bucket_type, bucket) =
        buckets.find(|(of, bucket)| bucket_props(metadata, of, bucket, quorum).is_ok_and(needs_all))?;
    Some(format!("the bucket {:?} of the type {bucket_type:?}", String::from_utf8_lossy(&bucket)))
}
