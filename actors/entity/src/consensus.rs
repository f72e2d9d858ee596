//! The groups of one node as a whole: opens them, starts their hosts, and passes requests on to these.

mod comparing;
mod creating;
mod hooks;
mod opening;

use crate::caller::locked;
use crate::disk::GroupId;
use crate::error::EntityError;
use crate::host::{Change, Event, Host, Stored};
use crate::local::Local;
use crate::protocol::{Fault, Frame, ReplyTo, Request, encoded};
use crate::rows;
pub(crate) use opening::Registry;
use ringwork_core::ids::NodeId;
use ringwork_runtime::node::NodeCore;
use ringwork_runtime::platform::post::{Full, Postbox};
use std::any::Any;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, OnceLock};
use tokio::sync::{Notify, Semaphore, oneshot};

/// The groups that a node copies at a time.
const COPIES_MAX: usize = 4;

pub(crate) struct Consensus {
    pub(crate) local: Arc<Local>,
    hosts: OnceLock<Vec<Postbox<Host>>>,
    /// The stored replicas, until the hosts run.
    opened: Mutex<Vec<Stored>>,
    /// The other nodes of those replicas' groups.
    fellows: OnceLock<BTreeSet<NodeId>>,
    creating: Mutex<creating::Creating>,
    /// Wakes the task that greets members and creates the groups.
    wake: Notify,
}

impl Consensus {
    pub(crate) fn of(node: &NodeCore) -> Option<Arc<Self>> {
        let groups: Arc<dyn Any + Send + Sync> = node.groups()?;
        groups.downcast().ok()
    }

    /// Returns `None` if a thread has ended, or a shared value could not be made.
    async fn start_hosts(&self) -> Option<()> {
        let spawner = &self.local.node.spawner;
        let copies = Arc::new(Semaphore::new(COPIES_MAX));
        let mut hosts = Vec::new();
        for number in 0..spawner.shard_count() {
            let (sender, started) = oneshot::channel();
            let local = self.local.clone();
            let copies = copies.clone();
            spawner.on_shard(number, move || drop(sender.send(Host::start(local, number, copies))));
            hosts.push(started.await.ok()?);
        }

        hand_over(&hosts, std::mem::take(&mut *locked(&self.opened)));
        self.hosts.set(hosts).ok()?;
        self.tell_hosts(|| Event::Tick);
        Some(())
    }

    fn hosts(&self) -> &[Postbox<Host>] {
        self.hosts.get().map_or(&[], Vec::as_slice)
    }

    fn tell_hosts(&self, event: impl Fn() -> Event) {
        self.hosts().iter().for_each(|host| host.post_control(event()));
    }

    fn post(&self, group: GroupId, reply: ReplyTo, event: impl FnOnce(ReplyTo) -> Event) {
        let hosts = self.hosts();
        let Some(number) = usize::from(group).checked_rem(hosts.len()) else {
            return reply.send(Err(Fault::Elsewhere));
        };
        if let Err(Full(
            Event::Task { reply, .. } | Event::Compare { reply, .. } | Event::Order(_, _, reply),
        )) = hosts[number].post(event(reply))
        {
            reply.send(Err(EntityError::overloaded().into()));
        }
    }

    fn receive(&self, from: NodeId, frame: Frame) {
        let Some((creation, _)) = self.local.creation.get() else { return self.wake.notify_one() };
        {
            let mut witness = locked(&self.local.witness);
            if frame.creation != creation.id || !witness.trusts(from) {
                return;
            }
            witness.hear(frame.progress);
        }

        let mut rest = frame.messages;
        for (group, _) in rest.extract_if(.., |(_, message)| !message.is_plausible()) {
            self.local.node.telemetry.datagrams_refused.increment();
            tracing::warn!(group, %from, "a message for a group of entities is impossible, and is refused");
        }

        let hosts = self.hosts();
        for (number, host) in hosts.iter().enumerate() {
            let own =
                Vec::from_iter(rest.extract_if(.., |(group, _)| usize::from(*group) % hosts.len() == number));
            if !own.is_empty() && host.post(Event::Change(Change::Messages(from, own))).is_err() {
                self.local.node.telemetry.datagrams_dropped.increment();
            }
        }
    }

    fn answer(&self, from: NodeId, request: Request, reply: ReplyTo) {
        let Local { node, caller, creation, snapshots, .. } = &*self.local;
        match request {
            Request::Greet { disk, is_creating } => {
                reply.send(encoded(&self.greeting(from, disk, is_creating)))
            }
            Request::Leader { leader, within, .. } if leader != node.id => {
                caller.send(leader, request, within, reply)
            }
            Request::Leader { group, within, task, .. } => {
                let deadline = node.clock.moment().saturating_add(within);
                self.post(group, reply, |reply| Event::Task { group, task, deadline, reply });
            }
            Request::Replica { .. } if creation.get().is_none() => reply.send(Err(self.want_creation())),
            Request::Replica { group, order } => {
                self.post(group, reply, |reply| Event::Order(group, order, reply))
            }
            Request::KeepSnapshot { id } => {
                locked(snapshots).entry(id).and_modify(|snapshot| snapshot.used_at = node.clock.moment());
                reply.send(encoded(&()));
            }
            Request::ReadSnapshot { id, group, from, bytes } => {
                let rows = locked(snapshots).get(&id).and_then(|snapshot| snapshot.rows.get(&group).cloned());
                let Some(rows) = rows else { return reply.send(Err(Fault::Elsewhere)) };
                let read = move || encoded(&rows.page(&rows::backed_up(from.0), bytes)?);
                let _ = node.spawner.on_pool(move || reply.send(read()));
            }
        }
    }
}

fn hand_over(hosts: &[Postbox<Host>], mut replicas: Vec<Stored>) {
    for (number, host) in hosts.iter().enumerate() {
        let own = replicas.extract_if(.., |(group, ..)| usize::from(*group) % hosts.len() == number);
        host.post_control(Event::Open(own.collect()));
    }
}
