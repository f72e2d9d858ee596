//! The store as clients of any protocol get it: with the node's limits, its memory budget, and the permissions that
//! depend on the content of a request. [`super::riak`] and `protobuf` translate to it.

use super::store::mapreduce::{Inputs, Job};
use super::store::{
    AskedProps, Asker, BucketProps, Content, JobFailure, KvFailure, KvInputError, KvStore, RunningJob,
};
use crate::search::Search;
use actix_web::web;
use ringwork_core::routing::preflist::Role;
use ringwork_core::routing::quorum::Refusal;
use ringwork_http::front::access::Caller;
use ringwork_http::front::budget::Reserved;
use ringwork_http::front::{AppState, Problem};
use ringwork_http::percent::encode;
use ringwork_kv::ObjectName;
use ringwork_kv::limits::OBJECT_BYTES_WARN_DEFAULT;
use ringwork_server::modules::Needed;
use std::sync::Arc;
use std::time::Duration;

/// Log filters name the program, not this crate.
const LOG_TARGET: &str = "ringwork::services::kv::service";

/// The Riak release whose interface is implemented.
pub(super) const RIAK_VERSION: &str = "3.2.3";
/// Maximum timeout of a request for one object.
pub(super) const TIMEOUT_MAX: Duration = Duration::from_secs(600);
/// Default timeout of a list or query; enough for several million keys.
pub(super) const LIST_WITHIN: Duration = Duration::from_secs(600);
/// Maximum timeout of a list or query.
pub(super) const LIST_WITHIN_MAX: Duration = Duration::from_secs(3600);
/// Maximum size of a list in one answer. Longer lists must be streamed.
pub(super) const WHOLE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// A stream is ended if its client reads nothing for this long, to make room for other listings.
pub(super) const STALLED_AFTER: Duration = Duration::from_secs(60);

/// The state that the handlers of both protocols share.
pub struct Riak {
    pub(super) app: web::Data<AppState>,
    pub(super) store: KvStore,
    /// `None` if the node does not run search.
    pub(super) search: Option<Arc<dyn Search>>,
    pub(super) object_bytes_max: usize,
    object_bytes_warn: usize,
}

impl Riak {
    /// Creates the state for a node that hosts the store. `object_bytes_max` limits requests that carry an object.
    pub fn new(app: web::Data<AppState>, store: KvStore, object_bytes_max: usize) -> Self {
        Self { app, store, search: None, object_bytes_max, object_bytes_warn: OBJECT_BYTES_WARN_DEFAULT }
    }

    /// Sets the object size above which a write logs a warning.
    pub fn warn_from(self, object_bytes_warn: usize) -> Self {
        Self { object_bytes_warn, ..self }
    }

    /// The object store.
    pub fn store(&self) -> &KvStore {
        &self.store
    }

    /// Takes memory for a large request or answer from the node's budget.
    pub(super) fn reserve(&self, bytes: usize) -> Result<Reserved, KvFailure> {
        self.app.answers.reserve(bytes).ok_or(KvFailure::Refused(Refusal::Overloaded))
    }

    /// Checks a value that a client wants to store.
    pub(super) fn check_value(
        &self,
        name: &ObjectName,
        props: &BucketProps,
        content: &Content,
    ) -> Result<(), KvFailure> {
        let bytes = content.value.len();
        if bytes > self.object_bytes_max {
            return Err(KvInputError::ObjectTooLarge { bytes, max: self.object_bytes_max }.into());
        }
        if let Some(datatype) = props.datatype.filter(|datatype| !datatype.is_portable(content)) {
            let why = format!(
                "the bucket has the data type {}, which takes updates and no values",
                datatype.word()
            );
            return Err(KvInputError::Update(why).into());
        }

        if bytes > self.object_bytes_warn {
            let name: String = format!("{name:?}").chars().take(200).collect();
            tracing::warn!(target: LOG_TARGET, name, bytes, "a large object is written; see kv.object_bytes_warn");
        }
        Ok(())
    }

    /// Properties that connect a bucket to an index let its objects into that index. So they need the permission to
    /// write to it. Without `bucket` they are those of a type.
    pub(super) fn check_index_access(
        &self,
        caller: &Caller,
        bucket_type: &str,
        bucket: Option<&[u8]>,
        asked: &AskedProps,
    ) -> Result<(), Problem> {
        let before = bucket.map_or_else(
            || self.store.type_props(bucket_type),
            |bucket| self.store.bucket_props(bucket_type, bucket),
        );
        let (index_before, search_before) =
            before.map_or((None, false), |before| (before.search_index, before.search));
        let require = |index: Option<&[u8]>| {
            let needed = |permission: &'static str| Needed {
                permission: permission.into(),
                on: index.map(encode).into_iter().collect(),
            };
            if caller.allows(&needed("search.admin")) {
                Ok(())
            } else {
                caller.require(|| needed("search.update"))
            }
        };

        let named = asked.get("search_index").and_then(|index| index.as_str());
        if let Some(index) =
            named.filter(|index| !["_dont_index_", ""].contains(index) && named != index_before.as_deref())
        {
            require(Some(index.as_bytes()))?;
        }
        // With `search` or its hook, the index has the name of the bucket.
        let searches = asked.get("search").is_some_and(|search| search != false && search != "false")
            || asked.get("precommit").is_some_and(|hooks| hooks.get(0).is_some());
        if searches && !search_before { require(bucket) } else { Ok(()) }
    }

    /// The replicas of an object: the number of the partition, the node, and whether it is a primary.
    pub(super) fn preflist(&self, name: &ObjectName, props: &BucketProps) -> Vec<(u16, Arc<str>, bool)> {
        let entries = self.store.calls().preflist(name.bytes(), props.n_val);
        let name = |node| self.app.core.name_of(node);
        entries
            .iter()
            .map(|entry| (entry.partition.0, name(entry.node), entry.role == Role::Primary))
            .collect()
    }

    /// Starts a client's MapReduce job. Its memory counts toward the budget while it waits.
    pub(super) fn run_job(
        &self,
        caller: Caller,
        job: Job,
        request_bytes: usize,
    ) -> Result<RunningJob, JobFailure> {
        let pattern_bytes =
            if let Inputs::Bucket { filter, .. } = &job.inputs { filter.pattern_bytes_max() } else { 0 };
        let room = self.reserve(request_bytes + pattern_bytes)?;
        self.store.run_job_for(job, Some(Asker { caller, search: self.search.clone(), room }))
    }

    /// Completes when the node begins to shut down.
    pub(super) async fn closing(&self) {
        let _ = self.app.closing.clone().wait_for(|is_closing| *is_closing).await;
    }
}

/// Whether a range of this index can return terms. As in Riak, one whose terms are the keys returns only keys.
pub(crate) fn has_own_terms(index: &str) -> bool {
    !["$key", "$bucket"].iter().any(|special| index.eq_ignore_ascii_case(special))
}
