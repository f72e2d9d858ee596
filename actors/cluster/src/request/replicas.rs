//! Requests for actor modules and the outbox: a command that every replica runs, several items in one write, and one
//! read for each partition of the ring.

use super::complete::{wait_after_pause, wait_for_majority};
use super::write::{OnDecline, WriteGather};
use super::{CallError, Degraded, KeyRequest, REPLICATE_WITHIN, Service};
use crate::context::losses;
use crate::partition::messages::ReplyTo;
use crate::partition::remote::Ask;
use futures_util::{Stream, StreamExt, stream};
use ringwork_core::ids::Partition;
use ringwork_core::internal::reason::Reason;
use ringwork_core::module::vnode::Vnode;
use ringwork_core::ring::KeyHash;
use ringwork_core::routing::preflist::Preflist;
use ringwork_core::routing::quorum::{Count, QuorumOptions, Refusal, Verdict};
use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The partitions that are asked at a time.
const GROUPS_IN_FLIGHT_MAX: usize = 16;
const GROUP_WITHIN: Duration = Duration::from_secs(10);
/// The pause before a partition is asked again whose replica still merges its hints.
const GROUP_PAUSE: Duration = Duration::from_millis(50);

/// The options of a read of all partitions.
#[derive(Clone, Copy)]
pub(crate) struct GroupOptions {
    /// For all partitions together. Without it, each has [`GROUP_WITHIN`].
    pub(crate) within: Option<Duration>,
    pub(crate) degraded: Degraded,
}

impl Default for GroupOptions {
    fn default() -> Self {
        Self { within: None, degraded: Degraded::Refused }
    }
}

/// The result of a write as a call returns it.
pub(crate) fn done(verdict: Verdict) -> Result<(), CallError> {
    match verdict {
        Verdict::Done => Ok(()),
        Verdict::Declined => Err(CallError::Conflict),
        Verdict::Refused(refusal) => Err(CallError::Refused(refusal)),
        Verdict::Unknown => Err(CallError::Unknown),
    }
}

/// The same, with the reason why a replica has failed, if that is not a lack of time.
pub(crate) fn done_or_aborted(verdict: Verdict, failure: Option<String>) -> Result<(), CallError> {
    let is_abort = |why: &String| {
        matches!(
            Reason::of(why),
            Some(Reason::ActorEnded | Reason::AnswerUnreadable | Reason::MessageUnreadable)
        )
    };
    match failure.filter(|why| verdict == Verdict::Unknown && is_abort(why)) {
        Some(why) => Err(CallError::Aborted(why)),
        None => done(verdict),
    }
}

/// Only a majority of the replicas that own a key may answer.
pub(crate) fn of_majority(options: QuorumOptions) -> QuorumOptions {
    let majority = Some(Count::Quorum);
    QuorumOptions { r: majority, w: majority, pr: majority, pw: majority, ..options }
}

impl<V: Vnode> Service<V> {
    /// The handle of another module of the same node; `None` if the node does not host it.
    pub fn module<Other: Vnode>(&self) -> Option<Service<Other>> {
        let other: Arc<dyn Any + Send + Sync> = self.0.node.modules.named(Other::SERVICE)?;
        other.downcast().ok().map(Service::new)
    }

    /// Sends each partition a read about the keys that hash to it, and returns the replies in the order of the
    /// partitions. One complete replica answers each. It is asked again while its reply is not `is_usable`.
    pub(crate) fn read_groups<'a>(
        &'a self,
        GroupOptions { within, degraded }: GroupOptions,
        command: impl Fn(Partition) -> Result<V::Command, CallError> + 'a,
        is_usable: fn(&V::Reply) -> bool,
    ) -> impl Stream<Item = Result<V::Reply, CallError>> + 'a {
        let size = self.0.node.ring.load().size();
        let now = || self.0.node.clock.moment();
        let deadline = within.map(|within| now().saturating_add(within));

        let ask = move |group| {
            let command = command(group);
            async move {
                let command = command?;
                let deadline = deadline.unwrap_or_else(|| now() + GROUP_WITHIN);
                let left = || deadline.saturating_sub(now());
                if degraded != Degraded::Allowed {
                    wait_after_pause(&self.0.node, deadline).await.map_err(CallError::Refused)?;
                }
                // Counting the members takes long in a large ring, so it is done for the first partition only.
                if degraded != Degraded::Allowed && group == Partition(0) {
                    wait_for_majority(&self.0.node, deadline).await.map_err(CallError::Refused)?;
                }

                let one = QuorumOptions { r: Some(Count::One), ..QuorumOptions::default() };
                loop {
                    let request = KeyRequest { hash: KeyHash::in_partition(size, group), ..self.key(&[]) };
                    let request = request.quorum(one).within(left()).running_method(true);
                    let reply = request.read_unless(degraded, command.clone()).await??;
                    if is_usable(&reply) {
                        return Ok(reply);
                    }
                    if left() <= 2 * GROUP_PAUSE {
                        return Err(CallError::Refused(Refusal::Incomplete));
                    }
                    tokio::time::sleep(GROUP_PAUSE).await;
                }
            }
        };

        // A command that crashes its node should do so at the first one.
        let mut asked = size.partitions().map(ask);
        stream::iter(asked.next()).buffered(1).chain(stream::iter(asked).buffered(GROUPS_IN_FLIGHT_MAX))
    }
}

impl<V: Vnode> KeyRequest<'_, V> {
    /// Says whether the replicas run code of the module's author for it.
    pub(crate) fn running_method(self, runs_method: bool) -> Self {
        let is_watched = self.service.0.node.modules.quarantine.is_watched.load(Ordering::Relaxed);
        Self { is_cautious: runs_method && is_watched, ..self }
    }

    /// Runs a command at all replicas, and returns the first w replies. Also returns what these replicas have
    /// changed, unless all have changed the same. A replica may get the command twice. Those that do not confirm it get
    /// the changed items later.
    pub(crate) async fn run_everywhere(
        &self,
        command: V::Command,
    ) -> Result<(Vec<V::Reply>, Vec<V::Item>), CallError> {
        let copies = self.service.0.node.record().copies();
        let gather = self.gather(Vec::new(), Some(command)).await?;
        if copies.readable() < copies.written {
            let changed = gather.ran().iter().flat_map(|(_, changed)| changed.iter().cloned()).collect();
            Box::pin(self.merge_all(changed)).await?;
        }

        let ran = gather.ran();
        if ran.iter().any(|(_, changed)| !changed.is_empty()) {
            self.service.0.note_write();
        }

        let are_equal = ran.windows(2).all(|two| two[0].1 == two[1].1);
        let differing = ran.iter().filter(|_| !are_equal).flat_map(|(_, changed)| changed.iter().cloned());
        Ok((ran.iter().map(|(reply, _)| reply.clone()).collect(), differing.collect()))
    }

    /// Writes items of this key. A replica that has later ones counts as a confirmation.
    pub(crate) async fn merge_all(&self, items: Vec<V::Item>) -> Result<(), CallError> {
        if items.is_empty() { Ok(()) } else { self.gather(items, None).await.map(drop) }
    }

    async fn gather(
        &self,
        items: Vec<V::Item>,
        command: Option<V::Command>,
    ) -> Result<Arc<WriteGather<V>>, CallError> {
        let (mut rules, deadline, copies) = self.begin_write()?;
        // A new replica lacks the older items until the raise has filled it, so it must not run a command.
        if command.is_some() && copies.readable() < copies.written {
            rules = self.begin()?.0;
        }

        if let Some(refusal) = self.without_space(&items, command.as_ref()) {
            return Err(CallError::Refused(refusal));
        }
        let preflist = self.preflist(&rules);
        let quorum = self.write_quorum(rules, &preflist).map_err(CallError::Refused)?;

        let sending = self.sending(&rules, OnDecline::CountAsAck, deadline);
        let gather = WriteGather::with_command(self.service, quorum, &preflist, items, command, sending);
        if self.is_cautious {
            gather.send_to_one_first().await;
        } else {
            (0..gather.replicas()).for_each(|replica| gather.send(replica));
        }
        let verdict = self.wait_for(&gather, deadline).await;
        let failure = gather.objections().failure.take();
        done_or_aborted(verdict, failure).map(|()| gather)
    }

    /// Whether each primary that is up has lost data of this module, which no node may have recorded yet.
    pub(crate) async fn have_primaries_lost_data(&self) -> bool {
        let Ok((rules, _)) = self.begin() else { return false };
        let preflist = self.preflist(&rules);
        let primaries =
            preflist.iter().filter(|entry| entry.node == entry.possession.holder).copied().collect();
        !V::IN_MEMORY && losses::have_all_lost(&self.service.0.node, V::SERVICE, primaries, self.within).await
    }

    /// The replicas for a write, unless that would be refused at once.
    pub(crate) fn writable(&self) -> Result<Preflist, CallError> {
        let (rules, _) = self.begin()?;
        let preflist = self.preflist(&rules);
        self.write_quorum(rules, &preflist).map(|_| preflist).map_err(CallError::Refused)
    }

    /// Sends a command to the first `replicas` replicas without waiting. Each sends what it changes to the others.
    pub(crate) fn tell(&self, command: &V::Command, replicas: usize) -> Result<(), CallError> {
        let deadline = self.service.0.node.clock.moment() + REPLICATE_WITHIN;
        for entry in self.writable()?.iter().take(replicas) {
            self.service.0.ask(entry, entry.into(), &Ask::Run(command), ReplyTo::nobody(), deadline, false);
        }
        Ok(())
    }
}
