//! Reads and updates of data types. This file decides what an update has to read first. The
//! [module](ringwork_kv::datatype) defines their values.

use super::datatype::{Change, Lookup, OtherValue, Update, Value};
use super::once::{KeyedUpdate, Once, preferring};
use super::{
    Blob, Conditions, Datatype, KvCommand, KvFailure, KvReply, KvStore, Object, Operation, OperationKey,
    Outcome, Put, PutDone, PutRefusal, PutReply, Request, Write, uncertain,
};
use ringwork_cluster::request::Degraded;
use ringwork_core::clock::dotted::CausalContext;
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::cluster::metadata::features::MEMBER_LOOKUPS;
use ringwork_core::routing::preflist::Role;
use ringwork_core::routing::quorum::{Count, QuorumOptions};
use ringwork_platform::time::Moment;
use std::collections::BTreeSet;

/// The result of reading a data type.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Fetched {
    /// The value; `None` if there is no object.
    pub value: Option<Value>,
    /// The context for an update that removes something.
    pub context: CausalContext,
    /// See [`super::Got::degraded`].
    pub degraded: bool,
}

/// An update with its options.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct UpdateRequest {
    /// The update.
    pub update: Update,
    /// The context of a read. Removals cover what that read has seen. Without it they cover what a read sees now, and
    /// fail if that lacks something that they name.
    pub seen: Option<CausalContext>,
    /// Whether the result includes the value.
    pub return_value: bool,
    /// See [`KvStore::count_with_key`].
    pub key: Option<OperationKey>,
    /// Whether a removal without a context also covers what this update adds to the same set.
    pub(crate) adds_first: bool,
}

impl UpdateRequest {
    /// An update without options.
    pub fn of(update: Update) -> Self {
        Self { update, seen: None, return_value: false, key: None, adds_first: false }
    }
}

/// The result of an update.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Updated {
    /// The value after the update, if requested.
    pub fetched: Option<Fetched>,
    /// See [`PutDone::alone`].
    pub alone: bool,
}

fn fetched(datatype: Datatype, object: &Object, degraded: bool) -> Result<Fetched, KvFailure> {
    Ok(Fetched { value: datatype.value_of(object)?, context: object.context(), degraded })
}

/// The update without the additions of members that it also removes.
fn without_undone(update: &Update) -> Update {
    match update {
        Update::Members { add, remove } => {
            let removed: BTreeSet<_> = remove.iter().collect();
            let add = add.iter().filter(|member| !removed.contains(member)).cloned().collect();
            Update::Members { add, remove: remove.clone() }
        }
        Update::Fields { update, remove } => {
            let update =
                update.iter().map(|(field, update)| (field.clone(), without_undone(update))).collect();
            Update::Fields { update, remove: remove.clone() }
        }
        other => other.clone(),
    }
}

/// The members that must be there for an update without a context.
fn required_members(update: &Update) -> Vec<&Blob> {
    match update {
        Update::Members { add, remove } => {
            let added: BTreeSet<_> = add.iter().collect();
            remove.iter().filter(|member| !added.contains(member)).collect()
        }
        Update::Fields { update, .. } => {
            update.iter().flat_map(|(_, update)| required_members(update)).collect()
        }
        _ => Vec::new(),
    }
}

fn not_present(name: &[u8]) -> KvFailure {
    KvFailure::NotPresent(String::from_utf8_lossy(name).chars().take(200).collect())
}

fn put_of(request: &Request<'_>, change: &Change, seen: CausalContext) -> Result<Put, KvFailure> {
    Ok(Put {
        name: request.name.clone(),
        content: change.to_content()?,
        seen,
        read: None,
        conditions: Conditions::default(),
        rules: request.props.put_rules(),
        return_object: false,
    })
}

impl KvStore {
    /// Reads an object of a bucket with a data type.
    pub async fn fetch(&self, request: &Request<'_>) -> Result<Fetched, KvFailure> {
        let datatype = request.props.datatype.ok_or(KvFailure::NoDatatype)?;
        let (object, degraded) = self.get_stored(request).await?;
        fetched(datatype, &object, degraded)
    }

    /// Reads a set as if it had no other member than this one. The result has no context.
    pub(crate) async fn fetch_member(
        &self,
        request: &Request<'_>,
        member: &[u8],
    ) -> Result<Fetched, KvFailure> {
        let Some(datatype @ (Datatype::Set | Datatype::GrowOnlySet)) = request.props.datatype else {
            return Err(super::KvInputError::Update(
                "only a set or gset can be asked for a member".to_owned(),
            )
            .into());
        };
        let ends = self.ends(request.within);
        let result = |is_there: Option<bool>, degraded| {
            let value = is_there.map(|is_there| Value::Set(Vec::from_iter(is_there.then(|| member.into()))));
            Ok(Fetched { value, context: CausalContext::new(), degraded })
        };

        let head = self.head(request).await?;
        if head.outline.is_dead() {
            return result(None, head.degraded);
        }

        // One replica can answer if it has all that the quorum has seen.
        let once = Once { store: self, request, options: request.quorums.read(request.props)?.first, ends };
        if self.has_lookups()
            && let Some(replica) = once.first_even_if_late().await
        {
            let mut put = put_of(request, &Change::test(datatype, member)?, head.outline.context())?;
            Lookup::Test.ask_in(&mut put.content);
            let test = KvCommand::Write(Box::new(Write {
                put,
                operation: self.operation_after(HybridTime::default()),
            }));
            let reply = once.ask_patiently(&replica, &test).await;
            if let Some(KvReply::Put(PutReply::Refused(found @ (Lookup::PRESENT | Lookup::ABSENT)))) = reply {
                return result(Some(found == Lookup::PRESENT), head.degraded);
            }
        }

        let whole = self.fetch(&Request { within: self.left(ends), ..*request }).await?;
        let has_member = |value| matches!(value, Value::Set(members) if members.contains(&member.into()));
        result(whole.value.map(has_member), whole.degraded)
    }

    fn has_lookups(&self) -> bool {
        self.calls.core().node.metadata.is_active(MEMBER_LOOKUPS)
    }

    fn operation_after(&self, latest: HybridTime) -> Operation {
        let stamp = self.calls.core().node.stamp_above(latest);
        Operation { at: stamp.time.max(latest.successor()), ..Operation::of(stamp) }
    }

    /// Updates an object of a bucket with a data type, or creates it.
    pub async fn update(&self, request: &Request<'_>, update: UpdateRequest) -> Result<Updated, KvFailure> {
        let datatype = request.props.datatype.ok_or(KvFailure::NoDatatype)?;
        let (begun, return_value) = (self.now(), update.return_value);
        let done = match (datatype, &update.update) {
            (Datatype::Counter, Update::Increment(amount)) => {
                self.count_with_key(request, *amount, update.key).await
            }
            _ => {
                let net =
                    (update.adds_first && update.seen.is_none()).then(|| without_undone(&update.update));
                let change = Change::new(
                    datatype,
                    net.as_ref().unwrap_or(&update.update),
                    request.props.hll_precision,
                )?;
                let done = self.run_change(request, datatype, &change, update).await;
                self.statistics.note_put((begun, self.now()), false);
                done
            }
        };

        let done = done.map_err(|failure| match failure {
            KvFailure::Declined(PutRefusal::NoCounter) => OtherValue::of(datatype).into(),
            other => other,
        })?;
        self.wait_searchable(request.props, begun + request.within).await;
        let Some(own) = done.stored.object.filter(|_| return_value) else {
            return Ok(Updated { fetched: None, alone: done.alone });
        };
        let (object, degraded) = self.with_earlier_writes(request, own, begun).await;
        Ok(Updated { fetched: fetched(datatype, &object, degraded).ok(), alone: done.alone })
    }

    async fn run_change(
        &self,
        request: &Request<'_>,
        datatype: Datatype,
        change: &Change,
        asked: UpdateRequest,
    ) -> Result<PutDone, KvFailure> {
        self.check_upgraded()?;
        self.check_name(request.name)?;
        let (name, ends) = (request.name, self.ends(request.within));
        let (options, before) =
            (request.quorums.write(request.props)?, request.quorums.read(request.props)?.first);
        let once = Once { store: self, request, options, ends };

        // A fallback has none of the parts of a large set, so it needs the whole object.
        let replicas = self.calls.preflist(name.bytes(), request.props.n_val);
        let has_fallback = replicas.iter().any(|entry| entry.role != Role::Primary);
        if !has_fallback
            && change.lookups().is_some()
            && let Some(done) = Box::pin(self.remove_by_lookup(once, change, &asked, before)).await?
        {
            return Ok(done);
        }
        let UpdateRequest { update, seen, return_value, key, .. } = asked;

        // The vnode may have missed the first attempt with this key, or the delete of a HyperLogLog.
        let reads_first = key.is_some() || datatype == Datatype::HyperLogLog;
        let lacks_context = change.has_removals() && seen.is_none();
        let read = match (lacks_context, reads_first) {
            (true, _) => Some(self.read_for_certain(name, before, ends).await?),
            (_, true) => Some(once.read_before().await?),
            _ => None,
        };
        if let Some(read) =
            read.as_ref().filter(|read| lacks_context && !key.is_some_and(|key| read.has_key(key)))
            && let Some(missing) = update.missing_in(datatype.value_of(read)?.as_ref())
            // An earlier attempt may have removed it. Only its replica knows.
            && !Box::pin(once.was_tried(key)).await?
        {
            return Err(not_present(&missing));
        }

        // An assignment must be later than those that were acknowledged before, whichever clock they came from.
        let latest = match &read {
            Some(read) => read.latest(),
            None if change.has_assignments() => once.outline_before(name, Degraded::Allowed).await?.latest(),
            None => HybridTime::default(),
        };
        let operation = Operation { key, ..self.operation_after(latest) };

        let seen = seen.or_else(|| read.as_ref().map(Object::context)).unwrap_or_default();
        let mut put = Put { read, return_object: return_value, ..put_of(request, change, seen)? };
        if change.has_removals() && put.read.as_ref().is_some_and(|read| !read.context().descends(&put.seen))
        {
            put.read = Some(self.read_observed(request, &put.seen, before, ends).await?);
        }
        if !change.has_removals() && has_fallback {
            put.read.get_or_insert_default();
        }
        self.send_change(once, change, Write { put, operation }, before).await
    }

    /// Removes members without reading the whole value. `None` if nothing was done, because that must be read after
    /// all.
    async fn remove_by_lookup(
        &self,
        once: Once<'_>,
        change: &Change,
        asked: &UpdateRequest,
        before: QuorumOptions,
    ) -> Result<Option<PutDone>, KvFailure> {
        if asked.key.is_some() || change.has_assignments() || !self.has_lookups() {
            return Ok(None);
        }

        let required = required_members(&asked.update);
        let (lookup, seen, latest) = match &asked.seen {
            Some(seen) => (Lookup::Remove, seen.clone(), HybridTime::default()),
            None if change.lookups() != Some(required.len()) => return Ok(None),
            None => match self.outline(once.request.name, before, once.ends).await? {
                read if read.degraded => return Err(uncertain()),
                read => (Lookup::RemovePresent, read.outline.context(), read.outline.latest()),
            },
        };
        let mut put = Put { return_object: asked.return_value, ..put_of(once.request, change, seen)? };
        lookup.ask_in(&mut put.content);

        let write = Write { put, operation: self.operation_after(latest) };
        match (self.send_change(once, change, write, before).await, required.as_slice()) {
            (Err(KvFailure::Declined(Lookup::ABSENT)), [only]) => Err(not_present(only)),
            // Only a read tells which member is missing, or whether one is.
            (Err(KvFailure::Declined(Lookup::ABSENT | Lookup::UNSEEN)), _) => Ok(None),
            (done, _) => done.map(Some),
        }
    }

    /// Sends an update, and again if the replica has not done it.
    async fn send_change(
        &self,
        once: Once<'_>,
        change: &Change,
        mut write: Write,
        before: QuorumOptions,
    ) -> Result<PutDone, KvFailure> {
        // All releases that have lookups also hide the history.
        if self.has_lookups() {
            Change::ask_for_history(&mut write.put.content);
        }

        if let Some(key) = write.operation.key {
            let command =
                |name| KvCommand::Write(Box::new(Write { put: Put { name, ..write.put.clone() }, ..write }));
            // Even a second addition to a set does harm: a removal that has seen only the first one would leave it.
            return Box::pin(once.run_keyed(KeyedUpdate { key, is_repeatable: false, command })).await;
        }

        let (mut nearest, mut tried) = (once.nearest().await, write.clone());
        let is_first = nearest == once.calls().replicas()?.first().copied();
        let is_marked =
            !is_first && tried.put.read.is_none() && change.mark_only_for_small(&mut tried.put.content);
        let mut outcome = once.run(preferring(nearest), KvCommand::Write(Box::new(tried))).await?;
        if is_marked && matches!(outcome, Outcome::Behind) {
            nearest = Box::pin(once.first_even_if_late()).await;
            outcome = once.run(preferring(nearest), KvCommand::Write(Box::new(write.clone()))).await?;
        }
        if !matches!(outcome, Outcome::Behind) {
            return outcome.done();
        }

        write.put.read = Some(self.read_observed(once.request, &write.put.seen, before, once.ends).await?);
        once.run(preferring(nearest), KvCommand::Write(Box::new(write))).await?.done()
    }

    /// Reads a state that includes what a client has seen. A removal could not cover the rest, so that would return.
    pub(super) async fn read_observed(
        &self,
        request: &Request<'_>,
        seen: &CausalContext,
        quorum: QuorumOptions,
        ends: Moment,
    ) -> Result<Object, KvFailure> {
        let (object, _) = self.read_object(request.name, quorum, ends).await?;
        if object.context().descends(seen) {
            return Ok(object);
        }

        // What no replica has was forgotten or invented.
        match self.read_object(request.name, QuorumOptions { r: Some(Count::All), ..quorum }, ends).await? {
            (object, degraded) if !degraded || object.context().descends(seen) => Ok(object),
            _ => Err(uncertain()),
        }
    }
}
