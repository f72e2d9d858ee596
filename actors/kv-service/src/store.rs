//! The Rust API of the object store: get, put, delete and listings. This file orders the steps of a request, such as
//! reading replicas before a write, and interprets the outcome. The [module](ringwork_kv) defines objects, the effect
//! of a write, and the quorums. HTTP and protocol buffers are built on top of this API.
//!
//! ```
//! use ringwork_kv_service::store::{BucketProps, Content, KvConfig, KvStore, Kv, ObjectName, PutRequest, Request};
//! use ringwork_node::node::{Node, Placement};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! actix_rt::System::new().block_on(async {
//!     let options = ringwork_node::server::trial_options(Placement::Here);
//!     let node = Node::builder(options).service::<Kv>(KvConfig::default()).start().await?;
//!     let store = KvStore::new(node.service::<Kv>().ok_or("kv is not hosted")?);
//!
//!     let name = ObjectName::new("default", b"fruit", b"apple")?;
//!     let props = store.bucket_props("default", b"fruit")?;
//!     let put = PutRequest::of(Content::of("red"));
//!     store.put(&Request::new(&name, &props), put).await?;
//!     let got = store.get(&Request::new(&name, &props)).await?;
//!     assert_eq!(&*got.object.siblings().next().ok_or("nothing")?.content.value, b"red");
//!     node.stop(std::time::Duration::from_secs(5)).await?;
//!     Ok(())
//! })
//! # }
//! ```

mod buckets;
mod datatypes;
mod expiry;
mod indexes;
mod jobs;
mod lists;
mod mapping;
mod old_coordinators;
mod once;
mod put;
mod resends;
pub(super) mod statistics;

pub use buckets::{AskedProps, ChangeFailure};
pub use datatypes::{Fetched, UpdateRequest, Updated};
pub use indexes::{Matches, Paging};
pub use jobs::{JobFailure, RunningJob};
pub use lists::{Buckets, BucketsFailure, Keys};

pub(crate) use jobs::Asker;

use once::{KeyedUpdate, Once, preferring};
use ringwork_cluster::request::{ReadFailure, ReadResult, Service, WriteResult};
use ringwork_core::clock::dotted::CausalContext;
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::cluster::metadata::features::{KV_INDEXES_AND_TYPES, LONG_OBJECT_NAMES};
use ringwork_core::ids::{Dot, NodeId, ReplicaId};
use ringwork_core::module::vnode::Vnode;
use ringwork_core::mutant::{Mutant, planted};
use ringwork_core::routing::quorum::{ImpossibleQuorum, QuorumOptions, Refusal, Verdict};
use ringwork_platform::time::Moment;
use statistics::Statistics;
use std::sync::Arc;
use std::time::Duration;

pub use ringwork_kv::*;

/// The default timeout of a request, as in Riak.
pub const WITHIN_DEFAULT: Duration = Duration::from_secs(60);

/// How long a write waits until it can be searched, in a bucket of Riak Search 1.
const SEARCHABLE_WITHIN: Duration = Duration::from_secs(10);

/// A handle to the object store. Cheap to clone.
#[derive(Clone)]
pub struct KvStore {
    calls: Service<Kv>,
    statistics: Arc<Statistics>,
}

/// The parameters common to all requests for one object.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// The object's name.
    pub name: &'a ObjectName,
    /// Its bucket's properties: [`KvStore::bucket_props`].
    pub props: &'a BucketProps,
    /// Quorums that override those of the bucket.
    pub quorums: Quorums,
    /// The timeout.
    pub within: Duration,
}

impl<'a> Request<'a> {
    /// A request with the bucket's quorums and the default timeout.
    pub fn new(name: &'a ObjectName, props: &'a BucketProps) -> Self {
        Self { name, props, quorums: Quorums::default(), within: WITHIN_DEFAULT }
    }
}

/// The value and options of a write.
#[derive(Clone, Debug, Default)]
pub struct PutRequest {
    /// The value.
    pub content: Content,
    /// The writer's causal context. If it is empty, the write replaces nothing in a bucket that keeps siblings.
    pub seen: CausalContext,
    /// The preconditions of the write.
    pub conditions: Conditions,
    /// Whether the result includes the object.
    pub return_object: bool,
}

impl PutRequest {
    /// A write with an empty causal context and no conditions.
    pub fn of(content: Content) -> Self {
        Self { content, ..Self::default() }
    }
}

/// The result of a read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Got {
    /// The object after the bucket's conflict resolution: one value if the bucket keeps no siblings. A missing object
    /// has no values, and a dead one ([`Object::is_dead`]) has at most tombstones. Use its context for the next write.
    pub object: Object,
    /// Fewer complete replicas than asked for could answer: something acknowledged may be missing.
    pub degraded: bool,
}

/// The result of a read without the values.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Outlined {
    /// The metadata of the values after conflict resolution. Use its context for the next write.
    pub outline: Outline,
    /// See [`Got::degraded`].
    pub degraded: bool,
}

/// The result of a successful write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PutDone {
    /// The reply of the coordinating vnode.
    pub stored: Stored,
    /// The number of replicas that had acknowledged when the call returned.
    pub acks: usize,
    /// The distinct nodes of those replicas.
    pub nodes: Vec<NodeId>,
    /// Several copies were requested, but all are on one node.
    pub alone: bool,
}

/// The result of a delete.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Deleted {
    /// The object was deleted.
    Done {
        /// See [`PutDone::alone`].
        alone: bool,
    },
    /// The object did not exist. Nothing was written.
    NotFound,
}

/// Why a request failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KvFailure {
    /// The input is invalid. Nothing was done.
    #[error(transparent)]
    Input(#[from] KvInputError),
    /// The requested quorum is impossible. Nothing was sent.
    #[error(transparent)]
    Quorum(#[from] ImpossibleQuorum),
    /// The object's state or a limit forbids the write. Nothing was written.
    #[error(transparent)]
    Declined(PutRefusal),
    /// Replicas could not be asked. Nothing was written.
    #[error("{0}")]
    Refused(Refusal),
    /// The deadline passed before enough replicas had answered a read. Nothing was written.
    #[error("too few replicas answered in time")]
    Deadline,
    /// The write may have been applied, or may be applied later.
    #[error(
        "{acks} replicas confirmed, fewer than were asked for; the write may have been stored or may still \
         appear"
    )]
    Unknown {
        /// The number of replicas that acknowledged.
        acks: usize,
    },
    /// The bucket does not exist. Nothing was done.
    #[error(transparent)]
    Bucket(#[from] DirectoryError),
    /// The name, of this many bytes, is too long for a member. Nothing was sent.
    #[error(
        "type, bucket and key have {0} bytes together: at most {max} are allowed until every member of the cluster \
         runs a release that reads longer names",
        max = limits::NAME_BYTES_FIRST_RELEASE
    )]
    LongName(usize),
    /// The bucket keeps one value, so it would lose concurrent additions to a counter. Nothing was sent.
    #[error("Counters require bucket property 'allow_mult=true'")]
    NeedsSiblings,
    /// The bucket has no data type. Nothing was sent.
    #[error("Bucket does not have a valid datatype; use a bucket type with the property datatype")]
    NoDatatype,
    /// The object is not of its bucket's data type. Nothing was written.
    #[error(transparent)]
    OtherValue(#[from] datatype::OtherValue),
    /// An update without a context removes this member or field, and it is not there. Nothing was written.
    #[error("{{precondition,{{not_present,<<{0:?}>>}}}}")]
    NotPresent(String),
}

impl From<ReadFailure> for KvFailure {
    fn from(failure: ReadFailure) -> Self {
        match failure {
            ReadFailure::Refused(refusal) => Self::Refused(refusal),
            ReadFailure::Deadline => Self::Deadline,
        }
    }
}

/// The error for a request that needs a complete read but got a degraded one.
fn uncertain() -> KvFailure {
    let why = "too few complete replicas are reachable to determine the current value";
    KvFailure::Refused(Refusal::Unavailable(why.to_owned()))
}

/// The error for a reply of the wrong kind, which cannot occur among members of one release.
fn unexpected_reply() -> KvFailure {
    KvFailure::Refused(Refusal::Unavailable("a replica sent an unexpected reply".to_owned()))
}

impl KvStore {
    /// Wraps the module's typed service handle.
    pub fn new(calls: Service<Kv>) -> Self {
        calls.core().node.record().report_own_copies(Kv::SERVICE, ringwork_kv::internal::own_n_vals);
        let service = Arc::downgrade(calls.core());
        calls.core().node.record().report_strict_keys(Kv::SERVICE, move || {
            let calls = Service::new(service.upgrade()?);
            ringwork_kv::internal::needing_all_replicas(
                &calls.core().node.metadata.current(),
                calls.quorum_defaults(),
            )
        });

        Self { statistics: Statistics::of(&calls.core().node), calls }
    }

    /// The typed service handle.
    pub fn calls(&self) -> &Service<Kv> {
        &self.calls
    }

    /// The properties of a bucket, as this node knows them. Fails if the type is not active.
    pub fn bucket_props(&self, bucket_type: &str, bucket: &[u8]) -> Result<BucketProps, DirectoryError> {
        let node = &self.calls.core().node;
        directory::bucket_props(&node.metadata.current(), bucket_type, bucket, self.calls.quorum_defaults())
    }

    pub(super) fn statistics(&self) -> &Statistics {
        &self.statistics
    }

    /// A key for a new object. Retries with the same idempotency key get the same one.
    pub fn new_key(&self, idempotency_key: Option<&str>) -> Vec<u8> {
        let (first, second) = match idempotency_key {
            Some(once) => (OperationKey::of(once).bits(), OperationKey::of(&format!("\0{once}")).bits()),
            None => {
                // The node issues each timestamp only once in a boot.
                let stamp = self.calls.core().node.stamp_above(HybridTime::default());
                (
                    u64::from_be_bytes(stamp.node.tag()) ^ u64::from(stamp.boot.0).rotate_right(16),
                    stamp.time.0,
                )
            }
        };
        vtag(Dot { actor: ReplicaId(first), counter: second }).into_bytes()
    }

    /// Refuses a name that some member could not read.
    fn check_name(&self, name: &ObjectName) -> Result<(), KvFailure> {
        let (bytes, metadata) = (name.bytes().len(), &self.calls.core().node.metadata);
        let is_readable = bytes <= limits::NAME_BYTES_FIRST_RELEASE || metadata.is_active(LONG_OBJECT_NAMES);
        if is_readable { Ok(()) } else { Err(KvFailure::LongName(bytes)) }
    }

    /// Refuses a query or an update that some member would misunderstand.
    fn check_upgraded(&self) -> Result<(), KvFailure> {
        if self.calls.core().node.metadata.is_active(KV_INDEXES_AND_TYPES) {
            return Ok(());
        }
        let why =
            "secondary indexes and data types can be used once every member runs a release that has them";
        Err(KvFailure::Refused(Refusal::Unavailable(why.to_owned())))
    }

    /// In a bucket of Riak Search 1, clients expect to find a write as soon as it is acknowledged.
    async fn wait_searchable(&self, props: &BucketProps, ends: Moment) {
        if props.search {
            let within = self.left(ends).min(SEARCHABLE_WITHIN);
            crate::search::wait_searchable(&self.calls.core().node, within).await;
        }
    }

    pub(super) fn now(&self) -> Moment {
        self.calls.core().node.clock.moment()
    }

    fn ends(&self, within: Duration) -> Moment {
        self.now() + within
    }

    fn left(&self, ends: Moment) -> Duration {
        ends.saturating_sub(self.now())
    }

    async fn read(
        &self,
        name: &ObjectName,
        command: KvCommand,
        options: QuorumOptions,
        ends: Moment,
    ) -> Result<ReadResult<KvReply>, KvFailure> {
        self.check_name(name)?;
        let key = self.calls.key(name.bytes()).quorum(options).within(self.left(ends));
        Ok(key.read(command).await??)
    }

    async fn read_object(
        &self,
        name: &ObjectName,
        options: QuorumOptions,
        ends: Moment,
    ) -> Result<(Object, bool), KvFailure> {
        let ReadResult { reply, degraded } =
            self.read(name, KvCommand::Get(name.clone()), options, ends).await?;
        match reply {
            KvReply::Object(item) => Ok((item.map(|item| item.object).unwrap_or_default(), degraded)),
            _ => Err(unexpected_reply()),
        }
    }

    /// Reads an object from a quorum, and fails if the read is degraded. It lacks the values that have expired.
    async fn read_for_certain(
        &self,
        name: &ObjectName,
        options: QuorumOptions,
        ends: Moment,
    ) -> Result<Object, KvFailure> {
        match self.read_object(name, options, ends).await? {
            (mut object, false) => {
                object.expire(|| self.time_of_conditions_ms());
                Ok(object)
            }
            (_, true) => Err(uncertain()),
        }
    }

    /// Reads an object, with read repair of stale replicas.
    pub async fn get(&self, request: &Request<'_>) -> Result<Got, KvFailure> {
        let (object, degraded) = self.get_stored(request).await?;
        Ok(Got { object: object.shown(request.props.conflicts()), degraded })
    }

    /// Reads an object as replicas have it, and says whether the read was degraded.
    async fn get_stored(&self, request: &Request<'_>) -> Result<(Object, bool), KvFailure> {
        let (begun, quorums) = (self.now(), request.quorums.read(request.props)?);
        let (ends, conflicts) = (begun + request.within, request.props.conflicts());
        let unexpired = |(mut object, degraded): (Object, bool)| {
            object.expire(|| self.expiry_time_ms());
            (object, degraded)
        };

        let mut found = self.read_object(request.name, quorums.first, ends).await.map(unexpired);
        let is_missing = || found.as_ref().is_ok_and(|(object, _)| object.is_dead_in(conflicts));
        if let Some(again) = quorums.before_not_found.filter(|_| is_missing()) {
            found = self.read_object(request.name, again, ends).await.map(unexpired);
        }

        self.statistics.note_get(
            (begun, self.now()),
            found.as_ref().ok().map(|(object, _)| object),
            conflicts,
        );
        found
    }

    /// Reads the metadata of an object's values, without the values.
    pub async fn head(&self, request: &Request<'_>) -> Result<Outlined, KvFailure> {
        self.read_outline(request, request.quorums.read(request.props)?, self.ends(request.within)).await
    }

    async fn read_outline(
        &self,
        request: &Request<'_>,
        quorums: ReadQuorums,
        ends: Moment,
    ) -> Result<Outlined, KvFailure> {
        let conflicts = request.props.conflicts();
        let mut found = self.outline(request.name, quorums.first, ends).await?;
        if let Some(again) = quorums.before_not_found.filter(|_| found.outline.is_dead_in(conflicts)) {
            found = self.outline(request.name, again, ends).await?;
        }
        Ok(Outlined { outline: found.outline.shown(conflicts), ..found })
    }

    async fn outline(
        &self,
        name: &ObjectName,
        options: QuorumOptions,
        ends: Moment,
    ) -> Result<Outlined, KvFailure> {
        let ReadResult { reply, degraded } =
            self.read(name, KvCommand::Head(name.clone()), options, ends).await?;
        match reply {
            KvReply::Outline(outline) => Ok(Outlined { outline: outline.unwrap_or_default(), degraded }),
            _ => Err(unexpected_reply()),
        }
    }

    /// Writes a value. The coordinating vnode joins its copy with the result of a quorum read, applies the bucket's
    /// conflict resolution, and then evaluates the conditions. A write that depends on this read is refused if too few
    /// complete replicas are available.
    ///
    /// The write carries the timestamp of this call, so a slow write never replaces a later one. The value expires at
    /// [`Content::expires_at_ms`] if that is set, and otherwise after its time to live, if it has one.
    pub async fn put(&self, request: &Request<'_>, put: PutRequest) -> Result<PutDone, KvFailure> {
        self.put_with_key(request, put, None).await
    }

    /// [`Self::put`] with an idempotency key: retries with the same key write only once, on any node. An object stores
    /// its last 32 keys, which are dropped together with the deleted data.
    pub async fn put_with_key(
        &self,
        request: &Request<'_>,
        mut put: PutRequest,
        key: Option<OperationKey>,
    ) -> Result<PutDone, KvFailure> {
        let (begun, options) = (self.now(), request.quorums.write(request.props)?);
        put.content.check()?;
        put.conditions.check()?;
        if self.set_end(request, &mut put.content)? {
            Box::pin(self.check_expiry_is_known(begun + request.within)).await?;
        }

        let mut done = self.write(request, put, key, options, begun + request.within).await;
        if let Ok(PutDone { stored: Stored { object: Some(object), .. }, .. }) = &mut done {
            object.expire(|| self.expiry_time_ms());
        }
        self.statistics
            .note_put((begun, self.now()), done.as_ref().is_ok_and(|done| done.stored.many_siblings));
        if done.is_ok() {
            self.wait_searchable(request.props, begun + request.within).await;
        }
        done
    }

    /// Adds `amount`, which may be negative, to a Riak 1.4 counter. The bucket must keep siblings. The result contains
    /// the coordinating vnode's copy after the write. After [`KvFailure::Unknown`], the amount may have been added, and
    /// a retry without an idempotency key adds it again.
    pub async fn count(&self, request: &Request<'_>, amount: i64) -> Result<PutDone, KvFailure> {
        self.count_with_key(request, amount, None).await
    }

    /// [`Self::count`] with an idempotency key: retries with the same key count once, on any node.
    pub async fn count_with_key(
        &self,
        request: &Request<'_>,
        amount: i64,
        key: Option<OperationKey>,
    ) -> Result<PutDone, KvFailure> {
        if request.props.conflicts() != Conflicts::Siblings {
            return Err(KvFailure::NeedsSiblings);
        }
        if let Some(other) = request.props.datatype.filter(|datatype| *datatype != Datatype::Counter) {
            let why = format!("the bucket has the data type {}, and takes no counters", other.word());
            return Err(KvInputError::Update(why).into());
        }
        self.check_name(request.name)?;
        self.check_counter_stays(request)?;

        let (begun, options) = (self.now(), request.quorums.write(request.props)?);
        let stamp = self.calls.core().node.stamp_above(HybridTime::default());
        let operation = Operation { key, ..Operation::of(stamp) };
        let command = |name| KvCommand::Add(Box::new(Add { name, amount, operation }));
        let once = Once { store: self, request, options, ends: begun + request.within };
        let done = match key {
            Some(key) => Box::pin(once.run_keyed(KeyedUpdate { key, is_repeatable: false, command })).await,
            None => once
                .run(preferring(once.nearest().await), command(request.name.clone()))
                .await
                .and_then(Outcome::done),
        };
        self.statistics.note_put((begun, self.now()), false);

        let mut done = done?;
        done.stored.object = done.stored.object.map(|object| object.shown(Conflicts::Siblings));
        Ok(done)
    }

    /// Adds to the result of an update the earlier writes that its replica lacks. Also returns whether some may still
    /// be missing. The update is done, so a read that fails is no error.
    pub(super) async fn with_earlier_writes(
        &self,
        request: &Request<'_>,
        own: Object,
        begun: Moment,
    ) -> (Object, bool) {
        let quorums = match request.quorums.read(request.props) {
            Ok(_) if planted(Mutant::ReturnOwnCopy) => return (own, false),
            Ok(quorums) => quorums,
            Err(_) => return (own, true),
        };
        let read = self.read_object(request.name, quorums.first, begun + request.within).await;
        let (mut object, degraded) = read.unwrap_or((Object::new(), true));
        object.join(&own);
        (object, degraded)
    }

    /// Deletes an object by writing a tombstone. It replaces the values that `seen` covers or, without `seen`, those
    /// that a read finds. In a bucket that keeps one value, it replaces both. If there is anything to delete,
    /// conditions are evaluated as for a write.
    ///
    /// If too few complete replicas are available, the read may miss values. In buckets where the latest value wins,
    /// the tombstone is written anyway, because its timestamp hides them. In other buckets, the delete is refused if it
    /// finds nothing or has no `seen`.
    pub async fn delete(
        &self,
        request: &Request<'_>,
        seen: Option<CausalContext>,
        conditions: Conditions,
    ) -> Result<Deleted, KvFailure> {
        self.delete_with_key(request, seen, conditions, None).await
    }

    /// [`Self::delete`] with an idempotency key: see [`Self::put_with_key`].
    pub async fn delete_with_key(
        &self,
        request: &Request<'_>,
        seen: Option<CausalContext>,
        conditions: Conditions,
        key: Option<OperationKey>,
    ) -> Result<Deleted, KvFailure> {
        conditions.check()?;
        self.statistics.deletes.add(self.now());
        let ends = self.ends(request.within);
        let (read, options) = request.quorums.delete(request.props)?;

        if let Some(key) = key
            && self.read_object(request.name, read.first, ends).await?.0.has_deleted(key)
        {
            return Ok(Deleted::Done { alone: false });
        }

        let Outlined { outline, degraded } = self.read_outline(request, read, ends).await?;
        let hides_older = matches!(request.props.conflicts(), Conflicts::Latest | Conflicts::Overwrite);
        if degraded && (outline.is_dead() || seen.is_none()) && (!hides_older || conditions.any()) {
            return Err(uncertain());
        }
        if outline.is_dead() && !degraded {
            return Ok(Deleted::NotFound);
        }

        let mut covers = seen.unwrap_or_else(|| outline.context());
        if request.props.conflicts() != Conflicts::Siblings {
            // This bucket never shows siblings of the tombstone, so none should remain stored.
            covers.merge(&outline.context());
        }

        let put = PutRequest { seen: covers, conditions, ..PutRequest::of(Content::tombstone()) };
        let done = self.write(request, put, key, options, ends).await?;
        self.wait_searchable(request.props, ends).await;
        Ok(Deleted::Done { alone: done.alone })
    }
}

/// The outcome of a coordinated write.
enum Outcome {
    Done(PutDone),
    /// A later write with this timestamp has won. The result describes that write.
    Overtaken(HybridTime, PutDone),
    /// The vnode lacks writes that the writer's context covers.
    Behind,
}

impl Outcome {
    /// The result of a write that cannot have another outcome.
    fn done(self) -> Result<PutDone, KvFailure> {
        if let Self::Done(done) = self { Ok(done) } else { Err(unexpected_reply()) }
    }

    /// Adds what other replicas know: the vnode that ran the write may lack one with a later timestamp.
    fn with_objections(self, objections: &[KvReply]) -> Self {
        let times = objections.iter().filter_map(|objection| match objection {
            KvReply::Outline(Some(outline)) if !planted(Mutant::IgnoreObjection) => Some(outline.latest()),
            _ => None,
        });
        match (self, times.max()) {
            (Self::Done(done) | Self::Overtaken(_, done), Some(latest)) => Self::Overtaken(latest, done),
            (outcome, _) => outcome,
        }
    }
}

fn outcome(written: WriteResult<KvReply>) -> Result<Outcome, KvFailure> {
    let WriteResult { verdict, reply, acks, nodes, alone, .. } = written;
    let reply = match reply {
        Some(KvReply::Put(reply)) => Some(reply),
        Some(_) => return Err(unexpected_reply()),
        None => None,
    };
    match (verdict, reply) {
        (_, Some(PutReply::Behind)) => Ok(Outcome::Behind),
        (_, Some(PutReply::Refused(refusal))) => Err(KvFailure::Declined(refusal)),
        (Verdict::Done, Some(PutReply::Stored(stored))) => {
            Ok(Outcome::Done(PutDone { stored, acks, nodes, alone }))
        }
        (Verdict::Done, Some(PutReply::Overtaken { latest, stored })) => {
            Ok(Outcome::Overtaken(latest, PutDone { stored, acks, nodes, alone }))
        }
        (Verdict::Refused(refusal), None) => Err(KvFailure::Refused(refusal)),
        _ => Err(KvFailure::Unknown { acks }),
    }
}

#[cfg(test)]
mod tests;
