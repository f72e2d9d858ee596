//! The permissions of kv, and which one each action needs. The names are Riak's, except for the service.

use ringwork_http::percent::encode;
use ringwork_server::declare;
use ringwork_server::modules::{Needed, Permissions};

declare!(
    Permissions::of("kv")
        .aliases(&["riak_kv", "riak_core"])
        .read(&[
            "get",
            "list_keys",
            "list_buckets",
            "index",
            "mapreduce",
            "get_bucket",
            "get_bucket_type",
            "get_preflist"
        ])
        .write(&["put", "delete"])
        .administer(&["set_bucket", "set_bucket_type"])
        .implied(&[("kv.get", "kv.get_preflist")])
        .resource_parts_max(
            2,
            "kv has bucket types and buckets, as in default/fruit; write / in a name as %2F"
        )
);

/// What a client asks for, in any protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Action {
    Get,
    Put,
    Delete,
    ListKeys,
    ListBuckets,
    Index,
    MapReduce,
    Preflist,
    GetBucket,
    SetBucket,
    GetType,
    SetType,
}

impl Action {
    fn permission(self) -> &'static str {
        match self {
            Self::Get => "kv.get",
            Self::Put => "kv.put",
            Self::Delete => "kv.delete",
            Self::ListKeys => "kv.list_keys",
            Self::ListBuckets => "kv.list_buckets",
            Self::Index => "kv.index",
            Self::MapReduce => "kv.mapreduce",
            Self::Preflist => "kv.get_preflist",
            Self::GetBucket => "kv.get_bucket",
            Self::SetBucket => "kv.set_bucket",
            Self::GetType => "kv.get_bucket_type",
            Self::SetType => "kv.set_bucket_type",
        }
    }

    pub(super) fn on_any(self) -> Needed {
        Needed::new(self.permission(), &[])
    }

    pub(super) fn on_type(self, bucket_type: &str) -> Needed {
        Needed::new(self.permission(), &[&encode(bucket_type.as_bytes())])
    }

    pub(super) fn on_bucket(self, bucket_type: &str, bucket: &[u8]) -> Needed {
        Needed::new(self.permission(), &[&encode(bucket_type.as_bytes()), &encode(bucket)])
    }
}
