//! The services that a transfer offers. A receiver refuses an offer with a service that it does not run, as happens
//! during a rollout that adds or drops a module. Such a service is left out if it has nothing to send. Its hints go to
//! the other replicas instead, because they would keep the receiver incomplete for all services.

use super::manager::HandoffContext;
use crate::backup;
use crate::partition::items::{ScanRange, sealed_snapshot};
use ringwork_core::handoff::{Kind, SendingPlan};
use ringwork_core::ids::Partition;
use ringwork_core::limits::{BATCH_BYTES_MAX, BATCH_ITEMS_MAX};

/// The services of the plan, without those that the receiver lacks and that have no items.
pub(super) async fn services(context: &HandoffContext, plan: &SendingPlan) -> Vec<String> {
    let source = match plan.kind {
        Kind::Repair { source } => source,
        Kind::Hinted if plan.sealed => plan.partition,
        // The generation is dropped after the transfer, and an empty service may still get items.
        Kind::Hinted | Kind::Ownership => return plan.services.clone(),
    };
    let view = context.node.ring.load_full();
    let report = view.state().reports().get(&plan.to);

    let mut offered = Vec::new();
    for name in &plan.services {
        let is_lacking = report.is_some_and(|report| !report.services.contains(name));
        let may_divert = plan.kind == Kind::Hinted && view.lacks_in_program(plan.to, name);
        let is_left_out = is_lacking
            && (is_empty(context, name, source, plan).await == Some(true)
                || may_divert && divert_hints(context, name, plan).await.is_some());
        if !is_left_out {
            offered.push(name.clone());
        }
    }
    if offered.is_empty() { plan.services.clone() } else { offered }
}

/// Whether a service has no items in the generation of the plan; `None` if that cannot be read.
async fn is_empty(
    context: &HandoffContext,
    name: &str,
    source: Partition,
    plan: &SendingPlan,
) -> Option<bool> {
    // The last turns of the vnode may not be committed yet.
    context.node.storage.barrier(false).await.ok()?;
    let snapshot = sealed_snapshot(&context.node.generations, name, source, plan.generation.number).ok()?;
    let Some(snapshot) = snapshot else { return Some(true) };
    let first = ScanRange { after: None, items_max: 1, bytes_max: 1, filter: None, with_owner_rows: false };
    let scanned = context.by_name(name)?.scan(snapshot, first).await.ok()?;
    Some(scanned.items.is_empty() && scanned.unreadable == 0)
}

/// Gives the hints of a service to the other replicas of their keys. After `None` they have to be kept.
async fn divert_hints(context: &HandoffContext, name: &str, plan: &SendingPlan) -> Option<()> {
    let node = &context.node;
    let snapshot =
        sealed_snapshot(&node.generations, name, plan.partition, plan.generation.number).ok()??;
    let (items_max, bytes_max) = (BATCH_ITEMS_MAX, BATCH_BYTES_MAX);
    let mut range = ScanRange { after: None, items_max, bytes_max, filter: None, with_owner_rows: false };

    loop {
        let scanned = context.by_name(name)?.scan(snapshot.clone(), range.clone()).await.ok()?;
        let scanned = Some(scanned).filter(|scanned| scanned.unreadable == 0)?;
        backup::deliver_elsewhere(node, name, scanned.items).await.ok()?;
        let Some(last) = scanned.last else { return Some(()) };
        range.after = Some(last);
    }
}
