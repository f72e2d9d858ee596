//! The names of the objects that belong to each search index, so that a change of its buckets reads only those.

use super::{BUCKETS, DEFAULT_TYPE, Metadata, bucket_of, bucket_props, find_namespace, type_props, types};
use crate::name::{bucket_prefix, type_prefix};
use crate::object::Conflicts;
use crate::props::BucketProps;
use ringwork_core::routing::quorum::QuorumDefaults;
use std::collections::BTreeMap;

/// Sets of names. A name is in a set if it begins with an odd number of the set's prefixes, each of which ends with a
/// NUL. So the prefixes of a type and of one of its buckets stand for the type without that bucket.
#[derive(Default, Debug)]
#[non_exhaustive]
pub struct SearchedPrefixes {
    /// All objects of the index.
    pub all: Vec<Vec<u8>>,
    /// Those whose readers see siblings.
    pub with_siblings: Vec<Vec<u8>>,
}

/// The objects of each search index.
pub fn searched_prefixes(metadata: &Metadata, quorum: QuorumDefaults) -> BTreeMap<String, SearchedPrefixes> {
    let mut indexes = BTreeMap::<String, SearchedPrefixes>::new();
    let mut toggle = |index: Option<String>, props: &BucketProps, prefix: Vec<u8>| {
        let Some(index) = index else { return };
        let prefixes = indexes.entry(index).or_default();
        prefixes.with_siblings.extend((props.conflicts() == Conflicts::Siblings).then(|| prefix.clone()));
        prefixes.all.push(prefix);
    };

    let names = types(metadata).into_iter().map(|(name, _)| name).chain([DEFAULT_TYPE.to_owned()]);
    let of_types: BTreeMap<String, BucketProps> = names
        .filter_map(|name| type_props(metadata, &name, quorum).ok().map(|props| (name, props)))
        .collect();
    for (name, props) in &of_types {
        toggle(props.search_index.clone(), props, type_prefix(name));
    }

    let buckets = find_namespace(metadata, BUCKETS).into_iter().flat_map(|all| all.keys());
    for (bucket_type, bucket) in buckets.filter_map(bucket_of) {
        let own = bucket_props(metadata, &bucket_type, &bucket, quorum).ok();
        let Some((of_type, own)) = of_types.get(&bucket_type).zip(own) else { continue };

        // The first step takes the bucket out of its type.
        let prefix = bucket_prefix(&bucket_type, &bucket);
        toggle(of_type.search_index.clone(), of_type, prefix.clone());
        toggle(own.index_of(&bucket), &own, prefix);
    }
    indexes
}
