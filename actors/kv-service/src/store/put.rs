//! The steps of a put. The bucket's rule for conflicts makes a [`Plan`]: what is read first, and which replica
//! coordinates. All plans then run in the same way.

use super::once::{KeyedUpdate, Once, preferring};
use super::{
    Conflicts, Counter, KvCommand, KvFailure, KvStore, Object, Operation, OperationKey, Outcome, Put,
    PutDone, PutRequest, Request, Write, outcome, unexpected_reply,
};
use ringwork_cluster::context::node_core::NodeCore;
use ringwork_cluster::request::{Objections, Runner};
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::routing::quorum::QuorumOptions;
use ringwork_platform::time::Moment;
use std::time::Duration;

/// If a write of at least this age finds a value that was certainly requested later, it counts as replaced by it.
/// Otherwise the value may come from a node whose clock is ahead, and the write gets a new timestamp.
const LATE_AFTER: Duration = Duration::from_millis(250);

/// What is read before the write.
#[derive(Clone, Copy)]
enum Read {
    Nothing,
    /// What a quorum has. The coordinating vnode may have missed it.
    Quorum,
    /// The same, but the write is refused if too few complete replicas answer.
    ForCertain,
}

/// The replica that coordinates the write.
#[derive(Clone, Copy)]
enum Coordinator {
    /// The first one, and another one if that is slow. The time of the request makes two runs one write.
    Any,
    /// Only the first one that is not late. Conditions and keys are checked atomically only at one replica.
    First,
    /// Only the nearest one, because a second run would make a second sibling.
    Nearest,
}

#[derive(Clone, Copy)]
struct Plan {
    read: Read,
    coordinator: Coordinator,
    /// Another replica can have a value with a later time, which would hide this one.
    is_ordered_by_time: bool,
}

impl Plan {
    fn of(conflicts: Conflicts, put: &PutRequest, has_key: bool) -> Self {
        // An attempt with the same key may be stored already.
        let read = match () {
            () if put.conditions.any() => Read::ForCertain,
            () if has_key => Read::Quorum,
            () => Read::Nothing,
        };

        match conflicts {
            Conflicts::Siblings => Self::keeping_siblings(put, read),
            Conflicts::First => Self::first_value_wins(put, read),
            Conflicts::Latest | Conflicts::Overwrite => Self::latest_value_wins(read),
        }
    }

    fn keeping_siblings(put: &PutRequest, read: Read) -> Self {
        let (read, coordinator) = match read {
            // The answer must have all siblings.
            Read::Nothing if put.return_object => (Read::Quorum, Coordinator::Nearest),
            Read::Nothing => (Read::Nothing, Coordinator::Nearest),
            read => (read, Coordinator::First),
        };
        Self { read, coordinator, is_ordered_by_time: false }
    }

    fn first_value_wins(put: &PutRequest, read: Read) -> Self {
        // The coordinating vnode may have missed the first value. A deletion replaces it anyway.
        let read = if put.content.deleted { read } else { Read::ForCertain };
        Self { read, coordinator: Coordinator::Any, is_ordered_by_time: false }
    }

    fn latest_value_wins(read: Read) -> Self {
        Self { read, coordinator: Coordinator::Any, is_ordered_by_time: true }
    }
}

impl KvStore {
    pub(super) async fn write(
        &self,
        request: &Request<'_>,
        put: PutRequest,
        key: Option<OperationKey>,
        options: QuorumOptions,
        ends: Moment,
    ) -> Result<PutDone, KvFailure> {
        self.check_name(request.name)?;
        let node = &self.calls.core().node;
        let started = node.clock.moment();
        let mut operation = Operation { key, ..Operation::of(node.stamp_above(HybridTime::default())) };
        let read_quorum = request.quorums.read(request.props)?.first;
        let rules = request.props.put_rules();
        let plan = Plan::of(rules.conflicts, &put, key.is_some());

        let PutRequest { content, seen, conditions, return_object } = put;
        if let Some(key) = key.filter(|_| rules.conflicts == Conflicts::Siblings && !content.deleted) {
            // Two attempts can run at two replicas. Siblings of operations with one name are one value.
            operation.name = siphasher::sip::SipHasher13::new_with_keys(key.bits(), 5).hash(&content.value);
        }

        // The rare steps are boxed, so that they do not enlarge the future of every put.
        let name = request.name;
        let once = Once { store: self, request, options, ends };
        let read = match plan.read {
            Read::Nothing => None,
            Read::Quorum => Some(Box::pin(once.read_before()).await?),
            Read::ForCertain => Some(Box::pin(self.read_for_certain(name, read_quorum, ends)).await?),
        };

        let mut put = Put { name: name.clone(), content, seen, read, conditions, rules, return_object };
        if let Some(key) = key.filter(|key| deletes_updates(request, &put, *key)) {
            let command =
                |name| KvCommand::Write(Box::new(Write { put: Put { name, ..put.clone() }, operation }));
            return Box::pin(once.run_keyed(KeyedUpdate { key, is_repeatable: true, command })).await;
        }

        // This ends: a write gets one new time at most, and reads once at most.
        let mut timing = Timing { started, requested_at: operation.at, has_new_time: false };
        let mut may_be_stored = false;
        loop {
            let runner = match plan.coordinator {
                Coordinator::Any => Runner::First,
                Coordinator::First => preferring(once.first().await),
                Coordinator::Nearest => preferring(once.nearest().await),
            };
            let calls = once.calls().by(runner);
            let write = KvCommand::Write(Box::new(Write { put: put.clone(), operation }));
            let mut objections = Objections::default();
            let written = calls.run_checked(write, &mut objections).await?;

            let outcome = match outcome(written) {
                // An earlier attempt may be stored.
                Err(_) if may_be_stored => return Err(KvFailure::Unknown { acks: 0 }),
                outcome => outcome?,
            };
            may_be_stored |= matches!(outcome, Outcome::Done(_));

            // A write that has read first has seen all earlier ones.
            let had_read = put.read.is_some();
            let may_be_hidden = plan.is_ordered_by_time && !had_read;
            match if may_be_hidden { outcome.with_objections(&objections.replies) } else { outcome } {
                Outcome::Done(done) => return Ok(done),
                Outcome::Overtaken(latest, done) => match timing.new_time(node, latest) {
                    Some(time) => operation.at = time,
                    // The write counts as applied and then replaced by the later write.
                    None => return Ok(done),
                },
                Outcome::Behind if had_read => return Err(unexpected_reply()),
                // The writer's context is ahead of the vnode, so retry with the object from a quorum read. If that read
                // is degraded, the values it missed remain as siblings; nothing is lost.
                Outcome::Behind => {
                    put.read = Some(Box::pin(self.read_object(name, read_quorum, ends)).await?.0)
                }
            }
        }
    }
}

/// When a write was requested, by the monotonic clock and by the hybrid one.
struct Timing {
    started: Moment,
    requested_at: HybridTime,
    has_new_time: bool,
}

impl Timing {
    /// The time for another attempt, after a replica has shown a value with the later time `latest`. `None` if that
    /// value really is later, and not only from a clock that is ahead.
    fn new_time(&mut self, node: &NodeCore, latest: HybridTime) -> Option<HybridTime> {
        let is_late = node.clock.moment().saturating_sub(self.started) >= LATE_AFTER;
        let clock_is_behind = latest > node.stamp_above(HybridTime::default()).time;
        let is_later = latest.milliseconds() > self.requested_at.milliseconds() + node.clock_lag_ms();
        if self.has_new_time || (is_late && is_later && !clock_is_behind) {
            return None;
        }
        self.has_new_time = true;

        // A late write must not pass those that were requested after it.
        let just_after = HybridTime(latest.0.saturating_add(1));
        let now = node.stamp_above(latest).time;
        Some(if is_late { just_after } else { now.max(just_after) })
    }
}

/// Whether a write deletes a counter or data type that does not know its key. Such a delete gets a receipt.
fn deletes_updates(request: &Request<'_>, put: &Put, key: OperationKey) -> bool {
    let is_updated =
        |read: &Object| request.props.datatype.is_some() || matches!(Counter::of(read), Ok(Some(_)));
    put.content.deleted && put.read.as_ref().is_some_and(|read| is_updated(read) && !read.has_key(key))
}
