//! Reads a range of rows from all groups: one request for each node that leads any, and a merge of the answers.

use crate::call::routing::caller::{Caller, past_deadline};
use crate::call::wire::protocol::{Fault, Request, Scan, Scanned};
use crate::call::wire::requests::{ReadMembers, ReadRow};
use crate::error::EntityError;
use crate::store::disk::{GroupId, parse};
use crate::store::indexes::{self, IndexId, IndexRecord, UNINDEXED_MAX};
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use ringwork_core::wire::blob::Blob;
use ringwork_platform::locks::locked;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const REQUESTS_AT_A_TIME: usize = 64;
/// After this time without an answer, the groups of a node look for other leaders. It doubles with each such timeout.
const FIRST_PATIENCE: Duration = Duration::from_millis(500);
/// The index of a new or small group is built within this time, so a query waits for it.
const BUILD_AWAITED_FOR: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// Keys spread evenly, so a node seldom has more of the first rows than this.
fn likely_share(most: usize, groups: usize, of_all: usize) -> usize {
    let even = (most * groups).div_ceil(of_all);
    (even + 2 * even.isqrt() + 2).min(most)
}

/// Whether the asking program can use the entries of an index that a group has with these definitions.
pub(crate) type CanUse<'a> = &'a (dyn Fn(&[u32]) -> bool + Sync);

/// The definition under which the groups have last been seen to store an index of this program.
pub(crate) fn stored_id(caller: &Caller, entity: &str, present: IndexId) -> IndexId {
    let name = (entity.to_owned(), present);
    locked(&caller.stored_indexes).get(&name).cloned().unwrap_or(name.1)
}

/// Reads under which definition a group maintains the index of a scan, and remembers that for later queries.
async fn learn_stored_id(
    caller: &Arc<Caller>,
    group: GroupId,
    scan: &Scan,
    can_use: CanUse<'_>,
    within: Duration,
) -> Result<Option<IndexId>, EntityError> {
    let Some(present) = &scan.index else { return Ok(None) };
    let row = caller.ask_within(group, ReadRow { row: Blob(indexes::record(&scan.entity)) }, within).await?;
    let record: IndexRecord = row.as_deref().map(parse).transpose()?.unwrap_or_default();

    let stored = record
        .stored()
        .find(|id| id.name == present.name && can_use(&record.definitions_of(&id.name)))
        .cloned();
    if let Some(stored) = &stored {
        locked(&caller.stored_indexes).insert((scan.entity.clone(), present.clone()), stored.clone());
    }
    Ok(stored)
}

/// The result of a scan.
pub(crate) struct Covered {
    pub(crate) rows: Vec<Blob>,
    /// The keys whose terms could not be computed.
    pub(crate) unindexed: BTreeSet<String>,
}

/// It sees all calls that have ended before it.
pub(crate) async fn scan(
    caller: &Arc<Caller>,
    scan: &Scan,
    can_use: CanUse<'_>,
    within: Duration,
) -> Result<Covered, EntityError> {
    let (layout, within) = caller.layout_within(within).await?;
    let (deadline, of_all) = (caller.node.clock.moment() + within, layout.count);
    let (covered, cuts) =
        gather(caller, scan, can_use, within, &|groups| likely_share(scan.most, groups, of_all)).await?;
    if !cuts.iter().any(|cut| covered.rows.contains(cut)) {
        return Ok(covered);
    }

    let left = deadline.saturating_sub(caller.node.clock.moment());
    Ok(gather(caller, scan, can_use, left, &|_| scan.most).await?.0)
}

/// Asks a node with so many groups for its `share`. Returns the first rows, and those behind which some may be missing.
async fn gather(
    caller: &Arc<Caller>,
    scan: &Scan,
    can_use: CanUse<'_>,
    within: Duration,
    share: &(dyn Fn(usize) -> usize + Sync),
) -> Result<(Covered, Vec<Blob>), EntityError> {
    let begun = caller.node.clock.moment();
    let elapsed = || caller.node.clock.moment().saturating_sub(begun);
    let (mut open, mut rows, mut patience) =
        (BTreeSet::from_iter(caller.layout().await?.groups()), Vec::<Blob>::new(), FIRST_PATIENCE);
    let mut cuts = Vec::new();
    let mut unindexed = BTreeSet::new();
    let mut index = scan.index.clone().map(|present| stored_id(caller, &scan.entity, present));

    loop {
        caller.require_upgrade("queries")?;
        let mut by_route = BTreeMap::<_, Vec<GroupId>>::new();
        for (route, group) in open.iter().filter_map(|group| Some((caller.known_route(*group)?, *group))) {
            by_route.entry(route).or_default().push(group);
        }

        let time = patience.min(within.saturating_sub(elapsed()));
        let requests = Vec::from_iter(by_route.into_iter().map(|((leader, to), groups)| {
            let most = share(groups.len());
            let scan = Scan { most, index: index.clone(), ..scan.clone() };
            let request = Request::Scan { leader, groups, within: time, scan };
            caller.encoded_answer(to, request, time).map(move |answer| Ok((Scanned::decode(&answer?)?, most)))
        }));
        let (mut answers, mut unbuilt) = (stream::iter(requests).buffer_unordered(REQUESTS_AT_A_TIME), None);
        while let Some(answer) = answers.next().await {
            match answer {
                Ok((scanned, most)) => {
                    scanned.groups.iter().for_each(|group| _ = open.remove(group));
                    cuts.extend(scanned.rows.get(most - 1).filter(|_| most < scan.most).cloned());
                    rows.extend(scanned.rows);
                    rows.sort_by(|one, other| if scan.is_reversed { other.cmp(one) } else { one.cmp(other) });
                    rows.truncate(scan.most);
                    unbuilt = unbuilt.or(scanned.unbuilt);
                    unindexed.extend(scanned.unindexed);
                }
                Err(Fault::Error(error)) => return Err(error),
                Err(Fault::NoAnswer) => patience = 2 * time,
                Err(_) => {}
            }
        }

        if unindexed.len() > UNINDEXED_MAX {
            return Err(EntityError::Refused(format!(
                "the terms of more than {UNINDEXED_MAX} keys of {} cannot be computed; 'doctor' says why",
                scan.entity
            )));
        }
        let Some(group) = open.first() else { return Ok((Covered { rows, unindexed }, cuts)) };
        let left = within.saturating_sub(elapsed() + RETRY_PAUSE);
        if unbuilt.is_some() && !left.is_zero() {
            // The group may have the index under a definition with fewer variants.
            let stored = learn_stored_id(caller, *group, scan, can_use, left).await?;
            if stored.is_some() && stored != index {
                index = stored;
                continue;
            }
        }
        if left.is_zero() || unbuilt.is_some() && elapsed() >= BUILD_AWAITED_FOR {
            return Err(EntityError::Refused(unbuilt.unwrap_or_else(|| past_deadline(*group, within))));
        }

        // Any read finds the present leader of a group, or says why it has none.
        let reads = Vec::from_iter(open.iter().map(|group| caller.ask_within(*group, ReadMembers {}, left)));
        stream::iter(reads).buffer_unordered(REQUESTS_AT_A_TIME).try_collect::<Vec<_>>().await?;
        tokio::time::sleep(if unbuilt.is_some() { 10 * RETRY_PAUSE } else { RETRY_PAUSE }).await;
    }
}
