//! The property `ttl`: the time to live, in seconds, that writes give their values. Programs can list the fields of
//! [`crate::BucketProps`] in full, so it is not one of them.

use super::{BUCKETS, DEFAULT_TYPE, Metadata, Overrides, TYPES, bucket_key, find_namespace};
use crate::name::ObjectName;

/// The time to live of a type. 0 means that values do not expire, and `None` that it is not set.
pub fn type_ttl(metadata: &Metadata, bucket_type: &str) -> Option<u64> {
    if bucket_type == DEFAULT_TYPE {
        return None;
    }
    ttl_in(find_namespace(metadata, TYPES)?.value(bucket_type)?)
}

/// The time to live of a bucket, or else of its type.
pub fn bucket_ttl(metadata: &Metadata, bucket_type: &str, bucket: &[u8]) -> Option<u64> {
    let own = || ttl_in(find_namespace(metadata, BUCKETS)?.value(&bucket_key(bucket_type, bucket).ok()?)?);
    own().or_else(|| type_ttl(metadata, bucket_type))
}

/// [`bucket_ttl`] for the bucket of an object. Every put asks for it.
pub fn ttl_of_object(metadata: &Metadata, name: &ObjectName) -> Option<u64> {
    match find_namespace(metadata, BUCKETS) {
        Some(_) => bucket_ttl(metadata, name.bucket_type(), &name.bucket()),
        None => type_ttl(metadata, name.bucket_type()),
    }
}

/// Most entries have none, and are not parsed.
fn ttl_in(stored: &[u8]) -> Option<u64> {
    const NAME: &[u8] = b"\"ttl\"";
    stored.windows(NAME.len()).any(|window| window == NAME).then(|| Overrides::from_bytes(stored).ttl())?
}
