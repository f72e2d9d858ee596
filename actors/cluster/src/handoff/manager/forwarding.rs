//! A leaving node cannot deliver its hints to a member that is marked as down, and must not wait for that member. So it
//! gives them to a member that stays, which keeps them as a fallback does.

use super::{ABSORBING_MAX, HandoffContext, HandoffManager};
use crate::backup;
use crate::partition::items::{ScanRange, sealed_snapshot};
use crate::partition::switch;
use actix::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use ringwork_core::cluster::membership::Status;
use ringwork_core::gossip::detector::Availability;
use ringwork_core::ids::{NodeId, Partition};
use ringwork_core::limits::{BATCH_BYTES_MAX, BATCH_ITEMS_MAX};
use ringwork_core::routing::preflist::RingView;
use std::collections::BTreeSet;
use std::time::Duration;

const PAUSE: Duration = Duration::from_secs(5);

/// The member that is to keep the hints of this partition, if this node has to get rid of them.
fn heir(view: &RingView, partition: Partition, copies: usize) -> Option<NodeId> {
    let state = view.state();
    let holder = state.holder(partition)?;
    if !matches!(state.status(holder), Some(Status::Down(_)))
        || view.availability(holder) != Availability::Down
    {
        return None;
    }

    // The first partitions behind the replicas are the ones that requests take as fallbacks.
    let behind = (copies..copies + state.size().count()).map(|step| state.size().clockwise(partition, step));
    let stays = |node: &NodeId| {
        state.status(*node) == Some(Status::Valid) && view.availability(*node) == Availability::Up
    };
    behind.filter_map(|other| state.holder(other)).find(stays)
}

impl HandoffManager {
    pub(super) fn forward_hints(
        &mut self,
        view: &RingView,
        hints: &BTreeSet<Partition>,
        ctx: &mut Context<Self>,
    ) {
        let node = self.context.node.clone();
        // While it holds partitions, requests take it as a fallback again.
        let is_last_step = view.state().status(node.id) == Some(Status::Leaving)
            && view.state().held_by(node.id).next().is_none();
        if !is_last_step || node.handoff.paused() {
            return;
        }

        for &partition in hints {
            let Some(heir) = heir(view, partition, node.copies_written()) else { continue };
            let is_busy = self.out.values().any(|out| out.partition == partition);
            if is_busy || self.absorbing.len() >= ABSORBING_MAX || !self.absorbing.insert(partition) {
                continue;
            }

            let context = self.context.clone();
            let forwarded = async move {
                let forwarded = forward(&context, partition, heir).await;
                if let Err(why) = &forwarded {
                    tracing::warn!(
                        partition = partition.0,
                        why,
                        "cannot give hints to another member; retrying"
                    );
                    tokio::time::sleep(PAUSE).await;
                }
                forwarded.is_ok()
            };
            ctx.spawn(forwarded.into_actor(self).map(move |is_forwarded, manager, ctx| {
                manager.absorbing.remove(&partition);
                manager.emptied.extend(Some(partition).filter(|_| is_forwarded));
                manager.reconcile(ctx);
            }));
        }
    }
}

async fn forward(context: &HandoffContext, partition: Partition, heir: NodeId) -> Result<(), String> {
    let node = &context.node;
    if node.generations.sealed(partition).is_empty() {
        switch::seal(node, &context.services, partition).await?;
    }

    for generation in node.generations.sealed(partition) {
        for service in context.services.iter() {
            let found = sealed_snapshot(&node.generations, service.name(), partition, generation.number)?;
            let Some(snapshot) = found else { continue };

            let (items_max, bytes_max) = (BATCH_ITEMS_MAX, BATCH_BYTES_MAX);
            let mut range =
                ScanRange { after: None, items_max, bytes_max, filter: None, with_owner_rows: false };
            loop {
                let scanned = service.scan(snapshot.clone(), range.clone()).await?;
                backup::give_hints(node, heir, service.name(), partition, &scanned.items).await?;
                let Some(last) = scanned.last else { break };
                range.after = Some(last);
            }
        }
        switch::drop_generation(node, partition, generation).await?;
    }
    Ok(())
}
