//! Buckets may keep fewer copies than the cluster, and so lose data sooner.

use super::{BUCKETS, Metadata, Overrides, Stage, TYPES, find_namespace};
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
