//! Buckets may keep fewer copies than the cluster, and so lose data sooner.

use super::{BUCKETS, Metadata, Overrides, Stage, TYPES, find_namespace};
use std::collections::BTreeSet;

/// The numbers of replicas that active types and buckets have set for themselves.
pub fn own_n_vals(metadata: &Metadata) -> BTreeSet<usize> {
    let namespaces = [TYPES, BUCKETS].into_iter().filter_map(|name| find_namespace(metadata, name));
    let versions = namespaces.flat_map(|entries| entries.versions().map(|(_, _, version)| version));
    let in_use = versions.filter(|version| version.stage == Stage::Active);
    in_use.filter_map(|version| Overrides::from_bytes(&version.value).n_val()).collect()
}
