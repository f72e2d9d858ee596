//! Tasks of the master for transfers: it starts a vnode, holds it back, and ends it so that its next run uses another
//! data generation. The handoff manager and its actors decide when that is due.

use super::{HeldBack, VnodeMaster, VnodeState};
use crate::partition::vnode::{HandoffTask, Retire};
use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use ringwork_core::ids::Partition;
use ringwork_core::module::vnode::Vnode;
use tokio::sync::oneshot;

impl<V: Vnode> VnodeMaster<V> {
    pub(super) fn tell_runners(&mut self, partition: Partition, runs: bool) {
        for runner in self.runners.remove(&partition).unwrap_or_default() {
            let _ = runner.send(runs);
        }
    }

    pub(super) fn run(&mut self, partition: Partition, done: oneshot::Sender<bool>, ctx: &mut Context<Self>) {
        let now = self.service.node.clock.moment();
        match self.lives.get(&partition) {
            Some(VnodeState::Running { .. })
                if self.service.routes.find(partition, |found| found.is_some()) =>
            {
                let _ = done.send(true);
                return;
            }
            Some(VnodeState::Starting { .. }) => {
                self.runners.entry(partition).or_default().push(done);
                return;
            }
            Some(VnodeState::Resting { until, .. }) if now < *until => {
                let _ = done.send(false);
                return;
            }
            Some(VnodeState::Frozen { .. }) => {
                let _ = done.send(false);
                return;
            }
            Some(VnodeState::Running { .. } | VnodeState::Resting { .. }) => {
                self.service.node.telemetry.vnode_restarts.increment();
            }
            None => {}
        }

        if self.stopping {
            let _ = done.send(false);
            return;
        }

        self.runners.entry(partition).or_default().push(done);
        self.lives.insert(partition, VnodeState::Starting { waiting: Vec::new() });
        self.open(partition, ctx);
    }

    pub(super) fn hold(
        &mut self,
        partition: Partition,
        done: oneshot::Sender<Option<HeldBack>>,
        ctx: &mut Context<Self>,
    ) {
        // If the thread of a vnode has ended, the vnode does not run any more either.
        let runs = self.service.routes.find(partition, |found| found.is_some());

        match self.lives.get(&partition) {
            Some(VnodeState::Running { .. }) if runs => {
                let (sender, receiver) = oneshot::channel();
                self.service.routes.find(partition, |postbox| {
                    if let Some(postbox) = postbox {
                        postbox.post_control(HandoffTask::Hold(sender));
                    }
                });

                let replying = async move {
                    let held = receiver.await.ok();
                    let _ = done
                        .send(held.map(|dirty_keys| dirty_keys.map_or(HeldBack::Unmarked, HeldBack::Marked)));
                };
                ctx.spawn(replying.into_actor(self));
            }
            None | Some(VnodeState::Resting { .. } | VnodeState::Running { .. }) if !self.stopping => {
                self.service.node.resting.is_over(V::SERVICE, partition);
                self.lives.insert(partition, VnodeState::Frozen { waiting: Vec::new() });
                let _ = done.send(Some(HeldBack::Unmarked));
            }
            // The vnode is being started, or held back by another caller. The caller tries again later.
            _ => {
                let _ = done.send(None);
            }
        }
    }

    pub(super) fn reopen(
        &mut self,
        partition: Partition,
        done: oneshot::Sender<()>,
        ctx: &mut Context<Self>,
    ) {
        let before = self.lives.remove(&partition);
        let mut held = Vec::new();
        let mut ended = None;
        match before {
            Some(VnodeState::Frozen { waiting } | VnodeState::Starting { waiting }) => held = waiting,
            Some(VnodeState::Running { .. }) => self.service.routes.find(partition, |postbox| {
                if let Some(postbox) = postbox {
                    let (sender, receiver) = oneshot::channel();
                    postbox.post_control(Retire(sender));
                    ended = Some(receiver);
                }
            }),
            Some(VnodeState::Resting { .. }) | None => {}
        }

        self.service.routes.forget(partition);
        self.service.node.resting.is_over(V::SERVICE, partition);
        self.lives.insert(partition, VnodeState::Frozen { waiting: held });

        let retired = async move {
            match ended {
                Some(ended) => ended.await.unwrap_or_default(),
                None => Vec::new(),
            }
        };
        let replying = retired.into_actor(self).map(move |mut requests, master, ctx| {
            match master.lives.remove(&partition) {
                Some(VnodeState::Frozen { waiting }) => requests.extend(waiting),
                Some(other) => {
                    master.lives.insert(partition, other);
                }
                None => {}
            }
            if requests.is_empty() {
                let early = V::starts_early(&master.service.config);
                let view = master.service.node.ring.load();
                if early && view.state().holder(partition) == Some(master.service.node.id) {
                    master.ensure(partition, ctx);
                }
            }
            for request in requests {
                master.route_request(partition, request, ctx);
            }
            let _ = done.send(());
        });
        ctx.spawn(replying);
    }
}
