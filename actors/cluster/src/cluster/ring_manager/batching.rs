//! Keeps the work of the ring manager in proportion in a large cluster. There, both the number of changes and the cost
//! of publishing one grow with the members, so what other nodes report is published in batches.

use super::RingManager;
use actix::{AsyncContext, Context};
use ringwork_core::cluster::membership::ClusterState;
use ringwork_core::internal::scale;
use std::sync::Arc;
use std::time::Duration;

const BATCH_TIME_PER_MEMBER: Duration = Duration::from_micros(500);
const BATCH_TIME_MAX: Duration = Duration::from_millis(200);

impl RingManager {
    /// Whether the state may be ahead of the published one.
    pub(super) fn is_unsettled(&self) -> bool {
        self.keeping || self.is_batching
    }

    pub(super) fn is_large(&self) -> bool {
        scale::is_large(self.peers.len() + 1)
    }

    pub(super) fn settle_soon(&mut self, ctx: &mut Context<Self>) {
        if !self.is_large() {
            self.settle(ctx);
            return self.answer_hint_questions();
        }
        if self.is_unsettled() {
            return;
        }

        self.is_batching = true;
        ctx.run_later(BATCH_TIME_MAX.min(BATCH_TIME_PER_MEMBER * self.peers.len() as u32), |manager, ctx| {
            manager.is_batching = false;
            manager.settle(ctx);
            if manager.keeping {
                manager.publish_availability();
            }
            manager.answer_hint_questions();
        });
    }

    /// Most changes are of reports or of availability, and leave the stamp as it is.
    pub(super) fn stamp(&self) -> u64 {
        let known = self.stamped.as_ref().filter(|(state, _)| self.state.has_stamp_of(state));
        known.map_or_else(|| self.state.stamp(), |(_, stamp)| *stamp)
    }

    /// Other actors redo their work for each new copy of the state, so an equal one is used again.
    pub(super) fn shared_state(&self, published: &Arc<ClusterState>) -> Arc<ClusterState> {
        if self.state == **published { published.clone() } else { Arc::new(self.state.clone()) }
    }
}
