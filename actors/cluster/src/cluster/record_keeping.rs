//! The task that keeps the [record of the cluster](crate::context::cluster_record) true. Every node adds the losses
//! that it finds. The claimant records the program and the retention, and takes a raise of the number of copies through
//! its steps.

use crate::cluster::capacity;
use crate::context::cluster_record::{self, COPIES_KEY, PROGRAM_KEY, RETENTION_KEY, Record, Retention};
use crate::context::condition::{self, Condition};
use crate::context::losses;
use crate::context::metadata::change_here;
use crate::context::node_core::{Ending, NodeCore};
use crate::context::stability::admitted;
use crate::context::troubles;
use ringwork_core::cluster::membership::{ClusterState, Status};
use ringwork_core::gossip::detector::Availability;
use ringwork_core::ids::{Boot, NodeId};
use ringwork_core::internal::copies::{Copies, Step};
use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;

const IDLE_INTERVAL: Duration = Duration::from_secs(1);
const RAISING_INTERVAL: Duration = Duration::from_millis(200);

/// The members, each with its run. Their settings and programs change only when this does.
type Runs = Vec<(NodeId, Status, Option<Boot>)>;

/// Runs until the node stops.
pub async fn run(node: Weak<NodeCore>) {
    let mut compared = Runs::new();
    while let Some(node) = node.upgrade().filter(|node| !node.is_stopping()) {
        if let Some(objection) = node.record().current().objection_to(node.quorum.n_val) {
            return node.end(Ending::Failed(objection));
        }

        if !node.is_outside() {
            raise_retention(&node).await;
            update(&node, &mut compared).await;
            losses::examine(&node, &Vec::from_iter(losses::missing_here(&node).into_keys())).await;
            troubles::watch(&node);
        }

        let is_raising = node.record().copies().step != Step::Done;
        let pause = node.ticker.until_next(if is_raising { RAISING_INTERVAL } else { IDLE_INTERVAL });
        drop(node);
        tokio::time::sleep(pause).await;
    }
}

/// Stops the others from deleting what this node wants to keep. That cannot wait for the claimant or an absent member.
async fn raise_retention(node: &NodeCore) {
    let own = node.record().own.retention.clone();
    let raised = move |recorded: &Retention| {
        let mut raised = most_careful([recorded, &own].into_iter().map(Some));
        raised.retain(|setting, _| recorded.contains_key(setting));
        (raised != *recorded).then_some(raised)
    };
    let is_member = admitted(node.ring.load().state()).any(|member| member == node.id);
    if !is_member || raised(&node.record().current().retention).is_none() {
        return;
    }

    let changed = change_here(node, move |metadata, at| {
        let raised = raised(&Record::of(metadata).unwrap_or_default().retention);
        raised.map_or(Ok(()), |raised| cluster_record::put(metadata, RETENTION_KEY, &raised, at))
    });
    if let Some(refusal) = changed.await.err().filter(|_| !node.is_stopping()) {
        tracing::warn!(%refusal, "cannot record this node's retention");
    }
}

/// The claimant's part. It needs the answers of all members.
async fn update(node: &NodeCore, compared: &mut Runs) {
    let view = node.ring.load_full();
    let state = view.state();
    if state.claimant() != Some(node.id) || !node.metadata.is_confirmed() && state.members().count() > 1 {
        return;
    }

    let boot_of = |member| state.reports().get(&member).map(|report| report.boot);
    let runs = Runs::from_iter(state.members().map(|(id, member)| (id, member.status(), boot_of(id))));
    let can_answer = |member| {
        view.availability(member) == Availability::Up && !condition::is_of_earlier_release(node, member)
    };
    // Not the record in force: a node that has joined a brand-new cluster has one that nobody has stored.
    let record = Record::of(&node.metadata.current()).unwrap_or_default();
    let is_done = record.copies.is_some_and(|copies| copies.step == Step::Done);
    if is_done && runs == *compared || !state.members().all(|(member, _)| can_answer(member)) {
        return;
    }

    let conditions = condition::survey(node).await;
    let Some(mut next) = next_record(state, &record, &conditions) else { return };
    if next == record {
        *compared = runs;
        return;
    }

    let is_raise = |(before, after): &(Copies, Copies)| after.written > before.written;
    if let Some((before, after)) = record.copies.zip(next.copies).filter(is_raise) {
        let conditions = condition::survey_with_disks(node).await;
        let disks = conditions.iter().filter_map(|(member, it)| Some((*member, it.disk.as_ref()?)));
        if capacity::obstacle_to_raise(state, disks, before.written, after.written).is_some() {
            // `doctor` says why the raise waits.
            next.copies = record.copies;
        }
    }
    if next == record {
        return;
    }

    if let Some(copies) = next.copies.filter(|next| record.copies.is_some_and(|before| before != *next)) {
        tracing::info!(copies = copies.written, step = ?copies.step, "raising the number of copies");
    }
    compared.clear();
    let cluster = state.cluster();
    let changed = change_here(node, move |metadata, at| {
        // The node may have joined another cluster meanwhile, or another claimant may be further.
        if metadata.cluster() != cluster || Record::of(metadata).unwrap_or_default().copies != record.copies {
            return Ok(());
        }
        if next.retention != record.retention {
            cluster_record::put(metadata, RETENTION_KEY, &next.retention, at)?;
        }
        cluster_record::put(metadata, COPIES_KEY, &next.copies, at)?;
        cluster_record::put(metadata, PROGRAM_KEY, &next.program, at)
    });
    if let Some(refusal) = changed.await.err().filter(|_| !node.is_stopping()) {
        tracing::warn!(%refusal, "cannot record the cluster's number of copies and its program");
    }
}

/// `None` while a member has not answered, or has not completed the present step.
fn next_record(
    state: &ClusterState,
    record: &Record,
    conditions: &BTreeMap<NodeId, Condition>,
) -> Option<Record> {
    let stamp = state.stamp();
    let is_ready = |condition: &Condition| {
        record.copies.is_none()
            || condition.copies == record.copies && condition.step_completed_in == Some(stamp)
    };
    if !state.members().all(|(member, _)| conditions.get(&member).is_some_and(is_ready)) {
        return None;
    }

    let admitted = || {
        conditions
            .iter()
            .filter(|(member, _)| state.status(**member) != Some(Status::Joining))
            .map(|(_, it)| it)
    };
    let copies = match record.copies {
        Some(copies) => copies.next(conditions.values().map(|it| it.configured_copies).min()?),
        // Before there was a record, each member has written as many copies as its own setting said.
        None => Copies::of(admitted().map(|it| it.configured_copies).min()?),
    };

    let program = record.program.updated(&Vec::from_iter(admitted().map(|it| &it.program)));
    let retention = most_careful(admitted().map(|it| it.retention.as_ref()));
    copies.is_valid().then(|| Record { copies: Some(copies), program, lost: record.lost.clone(), retention })
}

/// The largest value of each setting. A member that does not tell its settings may want to keep everything.
fn most_careful<'a>(members: impl Iterator<Item = Option<&'a Retention>>) -> Retention {
    let mut largest = Retention::new();
    for member in members {
        let Some(settings) = member else { return Retention::new() };
        for (name, value) in settings {
            let kept = largest.entry(name.clone()).or_default();
            *kept = (*kept).max(*value);
        }
    }

    largest.retain(|_, value| *value < u64::MAX);
    largest
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwork_core::cluster::membership::Member;
    use ringwork_core::ids::ClusterId;

    #[test]
    fn the_member_that_keeps_most_decides() {
        let of = |age, count| Retention::from([("age".to_owned(), age), ("count".to_owned(), count)]);
        let members = [of(5, 1), of(30, u64::MAX)];
        assert_eq!(most_careful(members.iter().map(Some)), [("age".to_owned(), 30)].into());
        assert_eq!(most_careful([Some(&members[0]), None].into_iter()), Retention::new());
    }

    #[test]
    fn the_first_record_is_made_although_a_member_has_a_provisional_one() {
        let id = NodeId([1; 16]);
        let member = Member::new("n1", "127.0.0.1:1", None, Status::Valid, id).unwrap();
        let state = ClusterState::born(ClusterId([7; 16]), 12.try_into().unwrap(), id, member);
        let condition =
            Condition { configured_copies: 3, copies: Some(Copies::of(3)), ..Condition::default() };

        let next = next_record(&state, &Record::default(), &[(id, condition)].into());
        assert_eq!(next.and_then(|record| record.copies), Some(Copies::of(3)));
    }
}
