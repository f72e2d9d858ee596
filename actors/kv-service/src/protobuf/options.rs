//! What requests have in common: the name of an object with its permission, quorums, the timeout and the context.

use super::Failure;
use crate::permissions::Action;
use crate::service::{Riak, TIMEOUT_MAX};
use crate::store::{KvFailure, Request, WITHIN_DEFAULT};
use bytes::Bytes;
use ringwork_core::clock::dotted::CausalContext;
use ringwork_core::routing::quorum::Count;
use ringwork_http::front::access::Caller;
use ringwork_kv::limits::check_type;
use ringwork_kv::{BucketProps, DEFAULT_TYPE, ObjectName, Quorums, context};
use std::time::Duration;

pub(super) const ONE: u32 = u32::MAX - 1;
pub(super) const QUORUM: u32 = u32::MAX - 2;
pub(super) const ALL: u32 = u32::MAX - 3;
const DEFAULT: u32 = u32::MAX - 4;

/// A quorum; `None` for the bucket's.
pub(super) fn count(given: Option<u32>) -> Option<Count> {
    match given? {
        ONE => Some(Count::One),
        QUORUM => Some(Count::Quorum),
        ALL => Some(Count::All),
        DEFAULT => None,
        number => Some(Count::Exactly(number as usize)),
    }
}

/// The quorums `w` and `dw`. A write waits for some replica in any case. Riak's Go client sends 0 for those that were
/// not set, so the bucket's count then.
pub(super) fn write_counts(w: Option<u32>, dw: Option<u32>) -> Quorums {
    match (w, dw) {
        (Some(0), None | Some(0)) => Quorums::default(),
        _ => Quorums { w: count(w), dw: count(dw), ..Quorums::default() },
    }
}

pub(super) fn number(given: Option<u32>) -> Option<usize> {
    given.filter(|number| *number != DEFAULT).map(|number| number as usize)
}

/// A timeout in milliseconds. As in Riak, 0 asks for no limit.
pub(super) fn within(given: Option<u32>, default: Duration, max: Duration) -> Duration {
    match given {
        None => default,
        Some(0) => max,
        Some(ms) => Duration::from_millis(ms.into()).min(max),
    }
}

pub(super) fn text<'a>(what: &str, bytes: &'a [u8]) -> Result<&'a str, Failure> {
    std::str::from_utf8(bytes).map_err(|_| Failure::invalid(format!("{what} is not UTF-8")))
}

/// A field that some clients send empty instead of leaving it out.
pub(super) fn given(field: &Option<Bytes>) -> Option<&[u8]> {
    field.as_deref().filter(|bytes| !bytes.is_empty())
}

pub(super) fn bucket_type(field: &Option<Bytes>) -> Result<&str, Failure> {
    let name = given(field).map_or(Ok(DEFAULT_TYPE), |name| text("the bucket type", name))?;
    check_type(name)?;
    Ok(name)
}

/// The object of a request.
pub(super) struct Target {
    pub(super) name: ObjectName,
    pub(super) props: BucketProps,
}

impl Target {
    /// Checks the name and the permission.
    pub(super) fn of(
        riak: &Riak,
        caller: &Caller,
        action: Action,
        of: &Option<Bytes>,
        bucket: &[u8],
        key: &[u8],
    ) -> Result<Self, Failure> {
        let of = bucket_type(of)?;
        let name = ObjectName::new(of, bucket, key)?;
        caller.require(|| action.on_bucket(of, bucket))?;
        Ok(Self { name, props: riak.store.bucket_props(of, bucket)? })
    }

    pub(super) fn request(&self, quorums: Quorums, timeout: Option<u32>) -> Request<'_> {
        Request {
            quorums,
            within: within(timeout, WITHIN_DEFAULT, TIMEOUT_MAX),
            name: &self.name,
            props: &self.props,
        }
    }

    pub(super) fn failure(&self, failure: KvFailure) -> Failure {
        Failure::of(failure, self.props.n_val)
    }

    /// The context that a client has sent, if any.
    pub(super) fn seen(&self, field: &Option<Bytes>) -> Result<Option<CausalContext>, Failure> {
        Ok(given(field).map(|bytes| context::from_bytes(bytes, &self.name)).transpose()?)
    }

    pub(super) fn shown(&self, seen: &CausalContext) -> Bytes {
        context::to_bytes(seen, &self.name).into()
    }
}
