//! Takes a snapshot of all groups, reads it, and restores it. An item of the backup is one row with its key.

use crate::call::routing::caller::{Caller, WITHIN};
use crate::call::wire::protocol::{Fault, ReplyTo, Request, RestoreStep, Task};
use crate::call::wire::requests::{HoldMessages, Question, ReadMembers, ReadSnapshot, Restore, TakeSnapshot};
use crate::error::EntityError;
use crate::group::node_state::NodeState;
use crate::store::disk::{self, GroupId};
use crate::store::indexes::ALL_TERMS;
use crate::store::item::Item;
use crate::store::placement::Layout;
use crate::store::rows::{Address, HORIZON, MESSAGE_RECEIPT, is_backed_up};
use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use ringwork_cluster::backup::{Page, rows};
use ringwork_cluster::context::condition::is_of_earlier_release;
use ringwork_core::wire::blob::Blob;
use ringwork_platform::locks::locked;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The snapshot of a node that has no groups.
pub(crate) const EMPTY: &str = "empty";
/// How often all members are told that a snapshot is still being read.
const KEEP_EVERY: Duration = Duration::from_secs(1);

/// Waits for all groups, also if one fails.
pub(crate) async fn at_all<Q: Question<Sent = Task> + Clone>(
    caller: &Arc<Caller>,
    question: Q,
) -> Result<Vec<Q::Reply>, EntityError> {
    let results =
        join_all(caller.layout().await?.groups().map(|group| caller.ask(group, question.clone()))).await;
    results.into_iter().collect()
}

/// Returns the id of the snapshot.
pub(crate) async fn snapshot(local: &NodeState) -> Result<String, EntityError> {
    let id = local.random();
    // If a group has no leader, the others need not hold their messages back.
    at_all(&local.caller, ReadMembers {}).await?;
    at_all(&local.caller, HoldMessages { snapshot: id }).await?;
    at_all(&local.caller, TakeSnapshot { snapshot: id }).await.inspect_err(|_| release(&local.caller, id))?;
    Ok(id.to_string())
}

/// Frees a snapshot. At members that miss this, or are too old to know the request, it expires by itself.
pub(crate) fn release(caller: &Caller, id: u64) {
    for node in caller.members().into_iter().filter(|node| !is_of_earlier_release(&caller.node, *node)) {
        caller.send(node, Request::ReleaseSnapshot { id }, WITHIN, ReplyTo::default());
    }
}

pub(crate) async fn read(
    caller: &Caller,
    snapshot: &str,
    group: GroupId,
    from: Bytes,
    bytes: usize,
) -> Result<Page, EntityError> {
    let mut page = Page::default();
    if snapshot == EMPTY || !caller.layout().await?.groups().contains(&group) {
        return Ok(page);
    }
    let gone = || {
        EntityError::Refused(format!("the node with the snapshot of group {group} is down, or was restarted"))
    };
    let id = snapshot.parse().map_err(|_| gone())?;
    let mut members = caller.members();
    let now = caller.node.clock.moment();
    if locked(&caller.snapshot_kept).is_none_or(|(kept, at)| kept != id || now > at + KEEP_EVERY) {
        *locked(&caller.snapshot_kept) = Some((id, now));
        members
            .iter()
            .for_each(|node| caller.send(*node, Request::KeepSnapshot { id }, WITHIN, ReplyTo::default()));
    }

    caller.known_layout()?;
    let intended = caller.intended(group);
    members.sort_by_key(|node| !intended.contains(node));
    for node in caller.known_leader(group).into_iter().chain(members) {
        let request = ReadSnapshot { id, group, from: Blob(from.clone()), bytes };
        let found: disk::Page = match caller.ask_node(node, request, WITHIN).await {
            Ok(found) => found,
            Err(Fault::Error(error)) => return Err(error),
            Err(_) => continue,
        };

        let mut items = Vec::new();
        for (row, value) in
            found.rows.into_iter().filter(|(row, _)| is_backed_up(row) || row.starts_with(&ALL_TERMS))
        {
            rows::put(&mut items, &row, &Item(row.clone(), value).encode()?);
        }
        (page.rows, page.next) = (items.into(), found.next);
        return Ok(page);
    }
    Err(gone())
}

/// [`EntityError::Conflict`] means that the cluster has entities.
pub(crate) async fn begin(caller: &Arc<Caller>, backup: &str) -> Result<(), EntityError> {
    let step = |step| at_all(caller, Restore { backup: backup.to_owned(), step });
    let begun = match step(RestoreStep::Check).await {
        Ok(finished) if !finished.contains(&false) => Err(EntityError::Conflict),
        Ok(_) => step(RestoreStep::Begin).await.map(drop),
        Err(error) => Err(error),
    };

    // An earlier attempt may have closed some groups before a call wrote to another one.
    if begun == Err(EntityError::Conflict) {
        step(RestoreStep::Cancel).await?;
    }
    begun
}

/// Where a row of a backup belongs.
pub(super) fn groups_of(layout: Layout, row: &[u8]) -> Result<std::ops::Range<GroupId>, EntityError> {
    EntityError::limit("bytes in the key of a row", row.len(), ringwork_core::limits::STORE_KEY_BYTES_MAX)?;
    match Address::of_row(row).map(|address| layout.group_of(&address)) {
        Some(group) => Ok(group..group + 1),
        None if row == [HORIZON, MESSAGE_RECEIPT] => Ok(layout.groups()),
        None => Err(EntityError::Wrong("an item is no row of an entity".to_owned())),
    }
}

pub(crate) async fn write(local: &NodeState, backup: &str, items: Vec<Bytes>) -> Result<(), EntityError> {
    let caller = &local.caller;
    let layout = caller.layout().await?;
    let mut by_group: BTreeMap<GroupId, Vec<_>> = BTreeMap::new();
    for item in items {
        let Item(row, value) = Item::decode(&item)?;
        let groups = groups_of(layout, &row)?;
        groups.for_each(|group| by_group.entry(group).or_default().push((row.clone(), value.clone())));
    }

    let write = |(group, rows)| {
        caller.ask_within(
            group,
            Restore { backup: backup.to_owned(), step: RestoreStep::Write(rows) },
            3 * WITHIN,
        )
    };
    try_join_all(by_group.into_iter().map(write)).await.map(drop)
}

pub(crate) async fn finish(caller: &Arc<Caller>, backup: &str) -> Result<(), EntityError> {
    at_all(caller, Restore { backup: backup.to_owned(), step: RestoreStep::Finish }).await.map(drop)
}
