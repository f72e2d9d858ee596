//! The time to live (TTL) of values, as the node that receives a request sees it: a write gets its end here, and reads
//! and lists get their time. The module defines what expiry does to an object.

use super::{
    AskedProps, ChangeFailure, Content, KvFailure, KvInputError, KvList, KvStore, Request, directory,
};
use ringwork_cluster::request::{Service, is_supported};
use ringwork_core::internal::features::KV_EXPIRY;
use ringwork_core::routing::quorum::Refusal;
use ringwork_kv::internal::{bucket_ttl, has_expiring_objects, ttl_of_object, type_ttl};
use ringwork_kv::props::Datatype;
use ringwork_kv::props::change::{Problem, PropProblems};
use ringwork_platform::time::Moment;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

const NEEDS_UPGRADE: &str = "objects can expire once every member runs a release that has a ttl";

/// The clocks of other members are known only this well. Without it, a write could find what a read has not found.
const CLOCK_ERROR_MS: u64 = 250;
/// A running vnode sweeps by itself, so only one that has just been moved here waits for this many sweeps.
const SWEEPS_BETWEEN_LOOKS: u32 = 10;

impl KvStore {
    /// Has the vnodes with expiring objects run from now on, also if no request reaches them.
    pub(crate) fn keep_sweeping(&self, sweep_interval: Duration) {
        let service = Arc::downgrade(self.calls.core());
        let look = async move {
            tokio::time::sleep(sweep_interval).await;
            while let Some(calls) = service.upgrade().filter(|it| !it.node.is_stopping()).map(Service::new) {
                // If the pool is full or the store fails, the next look tries again.
                let node = calls.core().node.clone();
                let _ =
                    node.spawner.on_background(move || drop(calls.start_vnodes_with(has_expiring_objects)));
                drop(node);
                tokio::time::sleep(sweep_interval * SWEEPS_BETWEEN_LOOKS).await;
            }
        };
        self.calls.core().node.spawner.on_control(move || drop(actix_rt::spawn(look)));
    }

    /// The time by which readers see values expire. A node whose clock is far ahead uses that of the others.
    pub(super) fn expiry_time_ms(&self) -> u64 {
        self.calls.core().node.majority_ms()
    }

    /// The time by which a write takes values for absent. It then replaces them, so one clock that is ahead must not
    /// decide that.
    pub(super) fn time_of_conditions_ms(&self) -> u64 {
        self.expiry_time_ms().min(self.calls.core().node.reached_ms().saturating_add(CLOCK_ERROR_MS))
    }

    /// Gives a value the end that it asks for, or else that of its bucket. Returns whether it has one.
    pub(super) fn set_end(&self, request: &Request<'_>, content: &mut Content) -> Result<bool, KvFailure> {
        let own_seconds = content.own_ttl_seconds()?;
        if content.expires_at_ms().is_none() {
            let seconds = own_seconds.or_else(|| self.ttl_seconds(request));
            let Some(seconds) = seconds.filter(|seconds| *seconds > 0 && !content.deleted) else {
                return Ok(false);
            };
            content
                .set_expires_at_ms(Some(self.expiry_time_ms().saturating_add(seconds.saturating_mul(1000))));
        }

        let is_datatype =
            Datatype::ALL.iter().any(|datatype| datatype.content_type() == content.content_type);
        if is_datatype || content.deleted {
            let why = "only plain values can expire, not counters and other data types";
            return Err(KvInputError::Expiry(why.to_owned()).into());
        }
        Ok(true)
    }

    fn ttl_seconds(&self, request: &Request<'_>) -> Option<u64> {
        ttl_of_object(&self.calls.core().node.metadata.current(), request.name)
    }

    /// Refuses a counter in a bucket whose objects are expected to expire.
    pub(super) fn check_counter_stays(&self, request: &Request<'_>) -> Result<(), KvFailure> {
        if self.ttl_seconds(request) > Some(0) {
            let why = "the bucket has a ttl, and counters cannot expire; keep them in another bucket";
            return Err(KvInputError::Expiry(why.to_owned()).into());
        }
        Ok(())
    }

    /// Refuses a value that would stay for ever at some member.
    pub(super) async fn check_expiry_is_known(&self, ends: Moment) -> Result<(), KvFailure> {
        let is_known = is_supported(&self.calls.core().node, KV_EXPIRY, ends).await;
        if is_known {
            Ok(())
        } else {
            Err(KvFailure::Refused(Refusal::Unavailable(NEEDS_UPGRADE.to_owned())))
        }
    }

    /// The same for properties.
    pub(super) async fn check_ttl_is_known(&self, asked: &AskedProps) -> Result<(), ChangeFailure> {
        let has_ttl = asked.get("ttl").and_then(Value::as_u64) > Some(0);
        if !has_ttl || self.check_expiry_is_known(self.ends(super::WITHIN_DEFAULT)).await.is_ok() {
            return Ok(());
        }

        let problem = Problem { word: "not_valid", expected: NEEDS_UPGRADE.to_owned() };
        Err(directory::DirectoryError::Props(PropProblems([("ttl".to_owned(), problem)].into())).into())
    }

    /// The list without expired values.
    pub(super) fn unexpired(&self, list: KvList) -> KvList {
        // A member without the feature would answer with no keys.
        let is_known = self.calls.core().node.metadata.is_active(KV_EXPIRY);
        if is_known { list.at(self.expiry_time_ms()) } else { list }
    }

    /// Adds `ttl`, if it is set, to a document with the `props` of a bucket. Without `bucket` they are those of a type.
    pub(crate) fn with_ttl(&self, mut document: Value, bucket_type: &str, bucket: Option<&[u8]>) -> Value {
        let metadata = self.calls.core().node.metadata.current();
        let seconds = match bucket {
            Some(bucket) => bucket_ttl(&metadata, bucket_type, bucket),
            None => type_ttl(&metadata, bucket_type),
        };

        if let Some((props, seconds)) = document["props"].as_object_mut().zip(seconds) {
            props.insert("ttl".to_owned(), seconds.into());
        }
        document
    }
}
