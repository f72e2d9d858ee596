//! The part of the node that the archive asks: it collects the answers of all members, and keeps one of equal copies.

use super::coverage::{self, Coverage, Replica};
use super::protocol::{AGREED, Batch, Cursor, DISPUTED, Request, StepOrder, StepOutcome};
use crate::Replication;
use crate::members::Question;
use bytes::Bytes;
use futures_util::future::{Either, join_all, select};
use ringwork_cluster::backup::rows;
use ringwork_core::ids::{NodeId, Partition};
use ringwork_core::knobs;
use ringwork_core::replication::directory::FeedId;
use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

/// The answers of all members together. With the largest item they still fit into one message.
const STEP_BYTES: usize = 12 << 20;
const MEMBER_BYTES_MAX: usize = 4 << 20;
/// The simulator allows a member only a few of these.
const BLOCK_BYTES: usize = 400;
const PROBED_AFTER: Duration = Duration::from_millis(500);
/// After a restart of all nodes, one that starts late should not cause a full backup.
const TRUSTED_FEED_AWAITED_MS: u64 = 60_000;

/// What the members have said about one group.
#[derive(Default)]
struct Group {
    replicas: BTreeMap<Partition, Replica>,
    pages: Vec<Bytes>,
}

impl Group {
    /// Appends each distinct copy of each item.
    fn write_items(&self, copies: usize, out: &mut Vec<u8>) {
        let mut all = Vec::new();
        for mut page in self.pages.iter().cloned() {
            all.extend(std::iter::from_fn(|| rows::take(&mut page)));
        }
        // The pages are sorted, so this only merges them.
        all.sort();

        // Replicas that are being rebuilt can agree on a part of an item.
        let has_complete_replica = self.replicas.values().any(|replica| replica.is_complete);
        let mut value = Vec::new();
        for equal in all.chunk_by(|one, other| one == other) {
            let (key, item) = &equal[0];
            let is_agreed =
                has_complete_replica && equal.len() >= self.pages.len() && 2 * equal.len() > copies;

            value.clear();
            value.push(if is_agreed { AGREED } else { DISPUTED });
            value.extend_from_slice(item);
            rows::put(out, key, &value);
        }
    }
}

/// A row for each module that has items.
async fn items_of(modules: &BTreeMap<String, Vec<Group>>, copies: usize) -> Vec<u8> {
    let mut items = Vec::new();
    for (module, groups) in modules {
        // Replicas mostly agree, so a group needs about the room of its largest page.
        let largest_pages = groups.iter().filter_map(|group| group.pages.iter().map(Bytes::len).max());
        let mut of_module = Vec::with_capacity(largest_pages.sum::<usize>() / 8 * 9);
        for group in groups.iter().filter(|group| group.pages.iter().any(|page| !page.is_empty())) {
            group.write_items(copies, &mut of_module);
            // Clients' requests on this thread must not wait until all groups are merged.
            tokio::task::yield_now().await;
        }

        if !of_module.is_empty() {
            rows::put(&mut items, module.as_bytes(), &of_module);
        }
    }
    items
}

async fn ask_members(
    replication: &Replication,
    feed: FeedId,
    order: &StepOrder,
) -> Vec<(NodeId, Result<Batch, String>)> {
    let members = replication.members_up();
    let bytes_max = MEMBER_BYTES_MAX.min(STEP_BYTES / members.len().max(1));
    let bytes_max =
        BLOCK_BYTES * knobs::bound("blocks of a member in a step of an archive", bytes_max / BLOCK_BYTES);
    let turn = order.cursor.step.checked_rem(members.len() as u64).filter(|_| order.cursor.has_large_item);

    let ask = async |(place, member): (u64, NodeId)| {
        let request = Request { feed, order: order.clone(), bytes_max, may_exceed: turn == Some(place) };
        let question = Question::Archive(request);

        // A member that is frozen must not hold up the changes that the others have.
        let answer = pin!(replication.ask::<Batch>(member, &question));
        let silence = pin!(async {
            tokio::time::sleep(PROBED_AFTER).await;
            replication.node.until_silent(member).await
        });
        match select(answer, silence).await {
            Either::Left((answer, _)) => (member, answer),
            Either::Right(_) => (member, Err(format!("node {} is silent", replication.node.name_of(member)))),
        }
    };
    join_all((0..).zip(members).map(&ask)).await
}

/// The reason why marks can have outlasted their items, whose deletion would then never be archived.
fn forgotten_deletions(replication: &Replication, since_ms: u64) -> Option<String> {
    let passed_ms = replication.node.majority_ms().saturating_sub(since_ms);
    let mut modules = replication.services.values().map(|service| service.facts());
    let facts =
        modules.find(|facts| facts.deletions_kept_ms.is_some_and(|kept_ms| passed_ms >= kept_ms / 10 * 9))?;
    Some(format!("the archive was behind for about as long as {} remembers deletions", facts.name))
}

/// Returns the outcome, and for each module a row with its keys and items.
pub(super) async fn run(
    replication: &Replication,
    feed: FeedId,
    order: &StepOrder,
) -> (StepOutcome, Vec<u8>) {
    let node = &replication.node;
    let now_ms = node.majority_ms();
    let before = &order.cursor;
    let cursor =
        Cursor { step: before.step.wrapping_add(1), comparison: before.comparison, ..Cursor::default() };
    let mut outcome = StepOutcome { cursor, is_complete: true, ..StepOutcome::default() };

    let answers = ask_members(replication, feed, order).await;
    let modules = gather(replication, answers, &mut outcome);

    let has_waited = before.unknown_since_ms.is_some_and(|ms| now_ms.abs_diff(ms) > TRUSTED_FEED_AWAITED_MS);
    for (module, groups) in &modules {
        for (number, group) in groups.iter().enumerate() {
            let replicas = Vec::from_iter(group.replicas.values().copied());
            let coverage = coverage::of(&replicas, node.copies(), order.needs_backup || has_waited);
            if coverage::grants_trust(&replicas, coverage) {
                outcome.cursor.trusted.entry(module.clone()).or_default().insert(number as u16);
            }
            note(&mut outcome, coverage, module);
        }
        outcome.modules.insert(module.clone());
    }

    outcome.loss = outcome.loss.or_else(|| forgotten_deletions(replication, before.settled_ms));
    let is_settled = outcome.is_complete || outcome.loss.is_some();
    outcome.cursor.settled_ms = if is_settled { now_ms } else { before.settled_ms };
    outcome.cursor.unknown_since_ms = outcome.is_uncertain.then(|| before.unknown_since_ms.unwrap_or(now_ms));
    (outcome, items_of(&modules, node.copies()).await)
}

/// Sorts the answers by module and group.
fn gather(
    replication: &Replication,
    answers: Vec<(NodeId, Result<Batch, String>)>,
    outcome: &mut StepOutcome,
) -> BTreeMap<String, Vec<Group>> {
    let view = replication.node.ring.load();
    let no_answers = || Vec::from_iter(view.size().partitions().map(|_| Group::default()));
    let mut modules =
        BTreeMap::from_iter(replication.services.keys().map(|module| ((*module).to_owned(), no_answers())));

    for (member, answer) in answers {
        let batch = match answer {
            Ok(batch) => batch,
            Err(why) => {
                outcome.obstacle = Some(why);
                continue;
            }
        };

        outcome.cursor.batches.insert(batch.id);
        outcome.cursor.has_large_item |= batch.has_large_item;
        outcome.has_more |= batch.has_more || batch.has_large_item;
        outcome.fullness_percent = outcome.fullness_percent.max(batch.fullness_percent);
        if let Some(why) = batch.obstacle {
            outcome.obstacle = Some(format!("node {}: {why}", view.name(member)));
        }
        if batch.has_gone_back {
            outcome.loss = Some("the archive was put back from an older copy".to_owned());
        }

        for (module, reports) in batch.modules {
            let groups = modules.entry(module).or_insert_with(no_answers);
            for report in reports {
                let Some(group) = groups.get_mut(usize::from(report.group.0)) else { continue };
                group.pages.push(report.rows.0);
                if report.replica.is_fresh {
                    outcome.cursor.comparison = outcome.cursor.step;
                }

                // While a partition moves, two members can answer for it. Only one of them may count.
                let is_holder = view.state().holder(report.partition) == Some(member);
                let replica = group.replicas.entry(report.partition).or_insert(report.replica);
                let is_fresh = replica.is_fresh || report.replica.is_fresh;
                *replica = Replica { is_fresh, ..if is_holder { report.replica } else { *replica } };
            }
        }
    }
    modules
}

fn note(outcome: &mut StepOutcome, coverage: Coverage, module: &str) {
    outcome.is_complete &= coverage == Coverage::Complete;
    match coverage {
        Coverage::Complete | Coverage::Behind => {}
        Coverage::NeedsComparison => outcome.cursor.needs_comparison = true,
        Coverage::Unknown => outcome.is_uncertain = true,
        Coverage::Lost => {
            let why = || format!("no replica knows all that has changed in {module}");
            outcome.loss.get_or_insert_with(why);
        }
    }
}
