//! The groups of one node as a whole: opens them, starts their workers, and passes requests on to these.

mod comparing;
mod creating;
mod hooks;
mod opening;

use crate::call::wire::protocol::{Fault, Frame, ReplyTo, Request, encoded};
use crate::call::wire::requests::{Greet, MayHaveForgotten, Question, ReadSnapshot};
use crate::error::EntityError;
use crate::group::node_state::NodeState;
use crate::group::scan::SharedScan;
use crate::group::worker::{Change, Event, GroupWorker, Stored};
use crate::store::disk::GroupId;
use crate::store::indexes;
use futures_util::future::BoxFuture;
pub(crate) use opening::Registry;
use ringwork_core::ids::NodeId;
use ringwork_platform::locks::locked;
use ringwork_platform::post::{Full, Postbox};
use ringwork_runtime::node::NodeCore;
use std::any::Any;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, OnceLock};
use tokio::sync::{Notify, Semaphore, oneshot};

/// The groups that a node copies at a time.
const COPIES_MAX: usize = 4;

pub(crate) struct Consensus {
    pub(crate) local: Arc<NodeState>,
    workers: OnceLock<Vec<Postbox<GroupWorker>>>,
    /// The stored replicas, until the workers run.
    opened: Mutex<Vec<Stored>>,
    /// The other nodes of those replicas' groups.
    fellows: OnceLock<BTreeSet<NodeId>>,
    creating: Mutex<creating::Creating>,
    /// Wakes the task that greets members and creates the groups.
    wake: Notify,
}

impl Consensus {
    pub(crate) fn of(node: &NodeCore) -> Option<Arc<Self>> {
        let groups: Arc<dyn Any + Send + Sync> = node.entity_hooks()?.lifecycle.clone();
        groups.downcast().ok()
    }

    /// Returns `None` if a thread has ended, or a shared value could not be made.
    async fn start_workers(&self) -> Option<()> {
        let spawner = &self.local.node.spawner;
        let copies = Arc::new(Semaphore::new(COPIES_MAX));
        let mut workers = Vec::new();
        for number in 0..spawner.shard_count() {
            let (sender, started) = oneshot::channel();
            let local = self.local.clone();
            let copies = copies.clone();
            spawner.on_shard(number, move || drop(sender.send(GroupWorker::start(local, number, copies))));
            workers.push(started.await.ok()?);
        }

        hand_over(&workers, std::mem::take(&mut *locked(&self.opened)));
        self.workers.set(workers).ok()?;
        self.tell_workers(|| Event::Tick);
        Some(())
    }

    fn workers(&self) -> &[Postbox<GroupWorker>] {
        self.workers.get().map_or(&[], Vec::as_slice)
    }

    fn tell_workers(&self, event: impl Fn() -> Event) {
        self.workers().iter().for_each(|worker| worker.post_control(event()));
    }

    fn spawn(&self, group: GroupId, task: BoxFuture<'static, ()>) -> bool {
        let number = usize::from(group).checked_rem(self.workers().len());
        number.map(|number| self.workers()[number].post_control(Event::Spawn(task))).is_some()
    }

    fn post(&self, group: GroupId, reply: ReplyTo, event: impl FnOnce(ReplyTo) -> Event) {
        let workers = self.workers();
        let Some(number) = usize::from(group).checked_rem(workers.len()) else {
            return reply.send(Err(Fault::NotLeader));
        };
        if let Err(Full(
            Event::Task { reply, .. } | Event::Compare { reply, .. } | Event::Order(_, _, reply),
        )) = workers[number].post(event(reply))
        {
            reply.send(Err(EntityError::overloaded().into()));
        }
    }

    fn receive(&self, from: NodeId, frame: Frame) {
        let Some((creation, _)) = self.local.creation.get() else { return self.wake.notify_one() };
        {
            let mut detector = locked(&self.local.detector);
            if frame.creation != creation.id || !detector.trusts(from) {
                return;
            }
            detector.hear(frame.progress);
        }

        let mut rest = frame.messages;
        for (group, _) in rest.extract_if(.., |(_, message)| !message.is_plausible()) {
            self.local.node.telemetry.datagrams_refused.increment();
            tracing::warn!(group, %from, "a message for a group of entities is impossible, and is refused");
        }

        let workers = self.workers();
        for (number, worker) in workers.iter().enumerate() {
            let own = Vec::from_iter(
                rest.extract_if(.., |(group, _)| usize::from(*group) % workers.len() == number),
            );
            if !own.is_empty() && worker.post(Event::Change(Change::Messages(from, own))).is_err() {
                self.local.node.telemetry.datagrams_dropped.increment();
            }
        }
    }

    fn answer(&self, from: NodeId, request: Request, reply: ReplyTo) {
        let NodeState { node, caller, creation, snapshots, .. } = &*self.local;
        match request {
            Request::Greet { disk, is_creating } => {
                reply.send(Greet::answer(&self.greeting(from, disk, is_creating)))
            }
            Request::MayHaveForgotten => {
                reply.send(MayHaveForgotten::answer(&self.local.may_have_forgotten()))
            }
            Request::GreetBriefly { disk } => reply.send(Greet::answer(&self.brief_greeting(disk))),
            Request::Leader { leader, within, .. } | Request::Scan { leader, within, .. }
                if leader != node.id =>
            {
                caller.send(leader, request, within, reply)
            }
            Request::Leader { group, within, task, .. } => {
                let arrived = node.clock.moment();
                let deadline = arrived.saturating_add(within);
                self.post(group, reply, |reply| Event::Task { group, task, arrived, deadline, reply });
            }
            Request::Scan { groups, scan, .. } => {
                let shared = SharedScan::new(node.clone(), scan, groups, reply);
                // The groups of a worker that is full are missing in the answer.
                self.workers().iter().for_each(|worker| drop(worker.post(Event::Scan(shared.clone()))));
            }
            Request::Replica { .. } if creation.get().is_none() => reply.send(Err(self.want_creation(from))),
            Request::Replica { group, order } => {
                self.post(group, reply, |reply| Event::Order(group, order, reply))
            }
            Request::KeepSnapshot { id } => {
                locked(snapshots).entry(id).and_modify(|snapshot| snapshot.used_at = node.clock.moment());
                reply.send(encoded(&()));
            }
            Request::ReleaseSnapshot { id } => {
                locked(snapshots).remove(&id);
                reply.send(encoded(&()));
            }
            Request::ReadSnapshot { id, group, from, bytes } => {
                let rows = locked(snapshots).get(&id).and_then(|snapshot| snapshot.rows.get(&group).cloned());
                let Some(rows) = rows else { return reply.send(Err(Fault::NotLeader)) };
                let read =
                    move || ReadSnapshot::answer(&rows.page(&indexes::rows_of_snapshot(from.0), bytes)?);
                let _ = node.spawner.on_pool(move || reply.send(read()));
            }
        }
    }
}

fn hand_over(workers: &[Postbox<GroupWorker>], mut replicas: Vec<Stored>) {
    for (number, worker) in workers.iter().enumerate() {
        let own = replicas.extract_if(.., |(group, ..)| usize::from(*group) % workers.len() == number);
        worker.post_control(Event::Open(own.collect()));
    }
}
