//! Asks the members for their disks before a change, and puts the result into words. Core has the arithmetic.

use crate::cluster::administration::{AdministrationRefusal, PlannedDisk};
use crate::context::condition;
use crate::context::node_core::NodeCore;
use ringwork_core::cluster::membership::{ClusterState, Plan};
use ringwork_core::ids::NodeId;
use ringwork_core::internal::capacity::{DiskReport, Outlook, outlooks, size_text};
use ringwork_core::mutant::{Mutant, planted};
use std::collections::BTreeMap;

/// The disks of the members that have answered.
pub(crate) struct Forecast(BTreeMap<String, Outlook>);

async fn reports(node: &NodeCore) -> BTreeMap<NodeId, DiskReport> {
    let conditions = condition::survey_with_disks(node).await.into_iter();
    conditions.filter_map(|(member, condition)| Some((member, condition.disk?))).collect()
}

impl Forecast {
    /// What the disks hold if this plan of the state is committed.
    pub(crate) async fn of(node: &NodeCore, state: &ClusterState, plan: &Plan) -> Self {
        let after = state.claimant().and_then(|claimant| state.clone().committed_with(plan, claimant).ok());
        let Some(after) = after.filter(|_| !planted(Mutant::PlanWithoutBytes)) else {
            return Self(BTreeMap::new());
        };
        let reports = reports(node).await;

        let voters =
            |state| node.entity_hooks().map(|hooks| hooks.replicas.voters(state)).unwrap_or_default();
        let found = outlooks((state, &voters(state)), (&after, &voters(&after)), &reports);
        Self(found.into_iter().map(|(member, outlook)| (state.name_of(member), outlook)).collect())
    }

    pub(crate) fn disks(&self) -> Vec<PlannedDisk> {
        let disk = |(name, outlook): (&String, &Outlook)| {
            let Outlook { size_bytes, now_bytes, after_bytes, peak_bytes, limit_bytes, missing_bytes } =
                *outlook;
            let node = name.clone();
            PlannedDisk { node, size_bytes, now_bytes, after_bytes, peak_bytes, limit_bytes, missing_bytes }
        };
        self.0.iter().map(disk).collect()
    }

    /// Refuses a change that does not fit.
    pub(crate) fn check(&self) -> Result<(), AdministrationRefusal> {
        let lack = lack_text(self.0.iter().map(|(name, outlook)| (name.clone(), outlook.missing_bytes)));
        lack.map_or(Ok(()), |lack| Err(AdministrationRefusal::new("no-room", lack)))
    }
}

/// Why the disks cannot take so many copies instead of the present ones.
pub(crate) fn obstacle_to_raise<'a>(
    state: &ClusterState,
    reports: impl Iterator<Item = (NodeId, &'a DiskReport)>,
    before: usize,
    after: usize,
) -> Option<String> {
    lack_text(reports.map(|(member, report)| {
        let parts = report
            .partitions
            .iter()
            .map(|(_, bytes)| bytes)
            .chain(report.groups.iter().map(|(_, bytes)| bytes));
        let gained_bytes = parts.sum::<u64>() / before as u64 * after.saturating_sub(before) as u64;
        let missing_bytes = gained_bytes.saturating_add_signed(report.spare_bytes.saturating_neg());
        (state.name_of(member), if gained_bytes == 0 { 0 } else { missing_bytes })
    }))
}

fn lack_text(missing: impl Iterator<Item = (String, u64)>) -> Option<String> {
    let lacks = missing
        .filter(|(_, bytes)| *bytes > 0)
        .map(|(name, bytes)| format!("{name} lacks {}", size_text(bytes)));
    let lacks = Some(Vec::from_iter(lacks).join(", ")).filter(|lacks| !lacks.is_empty())?;
    Some(format!(
        "the data does not fit on the disks: {lacks}. Add a node, enlarge the disks, or delete data"
    ))
}
