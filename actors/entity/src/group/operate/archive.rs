//! Makes the [cuts](crate::store::archive) for an archive, and reads the logs of all groups up to them.

use crate::call::routing::caller::Caller;
use crate::call::wire::protocol::Task;
use crate::call::wire::protocol::{Fault, LogPage, Peeked};
use crate::call::wire::requests::{
    BeginArchive, CutArchive, PeekArchive, Question, ReadEntries, ReadMembers,
};
use crate::error::EntityError;
use crate::mutant::{Mutant, planted};
use crate::raft::message::{Config, Position};
use crate::store::archive::{LogPlace, Reader};
use crate::store::disk::GroupId;
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use ringwork_core::wire::blob::Blob;
use ringwork_server::operate::backup::protocol::ArchiveCursor;

use std::sync::Arc;
use std::time::Duration;

/// A step takes no further page beyond this size.
const STEP_BYTES: usize = 8 * 1024 * 1024;
const GROUPS_AT_A_TIME: usize = 16;
const PAGE_WITHIN: Duration = Duration::from_secs(3);

async fn ask_all<Q: Question<Sent = Task>>(
    caller: &Arc<Caller>,
    question: impl Fn(usize) -> Q,
) -> Result<Vec<Q::Reply>, EntityError> {
    try_join_all(caller.layout().await?.groups().map(|group| caller.ask(group, question(group.into())))).await
}

async fn read(
    caller: &Arc<Caller>,
    group: GroupId,
    after: LogPlace,
    through: u64,
) -> Result<LogPage, EntityError> {
    let ask = |node| caller.ask_node(node, ReadEntries { group, after, through }, PAGE_WITHIN);
    if let Some(leader) = caller.known_leader(group)
        && let Ok(Some(page)) = ask(leader).await
    {
        return Ok(page);
    }

    let (_, config): (Position, Config) = caller.ask(group, ReadMembers {}).await?;
    let (leader, mut is_lost) = (caller.known_leader(group), true);
    for (id, node) in config.all().filter(|(_, node)| caller.reaches(*node) || Some(*node) == leader) {
        match ask(node).await {
            Ok(Some(page)) => return Ok(page),
            Ok(None) | Err(Fault::Error(EntityError::Failed(_))) => {}
            Err(_) => is_lost &= !config.is_voter(id),
        }
    }

    match is_lost && leader.is_some() {
        true => Err(EntityError::Conflict),
        false => Err(EntityError::Refused(format!("the log of group {group} cannot be read now"))),
    }
}

/// Returns the next rows, each group's in their order, with their cuts. [`EntityError::Conflict`] means a gap.
/// `until_ms` is the last time that the archive can restore.
pub(crate) async fn step(
    mut cursor: ArchiveCursor,
    caller: &Arc<Caller>,
    archive: &str,
    until_ms: u64,
) -> Result<(ArchiveCursor, Vec<(u64, Blob)>), EntityError> {
    if cursor.places.is_empty() {
        let begun: Vec<(Position, Config)> =
            ask_all(caller, |_| BeginArchive { archive: archive.to_owned() }).await?;
        cursor.places.extend(begun.into_iter().map(|(Position { term, index }, _)| LogPlace {
            term,
            index,
            cut: 0,
        }));
    }
    if cursor.places.len() != caller.layout().await?.groups().len() {
        return Err(EntityError::Conflict);
    }
    if cursor.goal.is_none() {
        make_cut(&mut cursor, caller, archive, until_ms).await?;
    }
    let Some((cut, indexes)) = cursor.goal.clone() else { return Ok((cursor, Vec::new())) };

    let is_behind = |place: &LogPlace, index: &u64| place.index != *index;
    let unread =
        (0..).zip(cursor.places.clone()).zip(&indexes).filter(|((_, place), index)| is_behind(place, index));
    let read_one = async |((group, place), index): (_, &u64)| {
        read(caller, group, place, *index).await.map(|page| (group, page))
    };
    let (mut pages, mut rows, mut bytes) =
        (stream::iter(unread).map(&read_one).buffered(GROUPS_AT_A_TIME), Vec::new(), 0);
    while bytes < STEP_BYTES
        && let Some((group, page)) = pages.try_next().await?
    {
        cursor.places[usize::from(group)] = page.last;
        bytes += page.cuts.iter().map(|(_, rows)| rows.len()).sum::<usize>();
        rows.extend(page.cuts);
    }

    if !cursor.places.iter().zip(&indexes).any(|(place, index)| is_behind(place, index)) {
        (cursor.complete_cut, cursor.goal) = (cut, None);
    }
    Ok((cursor, rows))
}

/// Sets the goal, unless nothing has changed.
async fn make_cut(
    cursor: &mut ArchiveCursor,
    caller: &Arc<Caller>,
    archive: &str,
    until_ms: u64,
) -> Result<(), EntityError> {
    let reader = |group: usize, cut| Reader {
        archive: archive.to_owned(),
        place: cursor.places[group],
        cut,
        until_ms,
    };
    let peeked: Vec<Peeked> =
        ask_all(caller, |group| PeekArchive { reader: reader(group, cursor.complete_cut) }).await?;
    if peeked.contains(&Peeked::Gap) {
        return Err(EntityError::Conflict);
    }
    cursor.is_final = peeked.iter().all(|it| matches!(it, Peeked::Follows { is_closed: true, .. }));
    if !peeked.iter().any(|it| matches!(it, Peeked::Follows { has_changed: true, .. })) {
        return Ok(());
    }

    // The replies have brought the cuts of all leaders, so each call that has ended is below this one.
    let cut = caller.cut.raise(caller.cut.get() + 1);
    let reached: Vec<(Position, Config)> =
        ask_all(caller, |group| CutArchive { reader: reader(group, cut) }).await?;
    let mut indexes = Vec::from_iter(reached.iter().map(|(position, _)| position.index));
    if planted(Mutant::ApplyPartialCut) {
        indexes
            .iter_mut()
            .zip(&cursor.places)
            .step_by(2)
            .for_each(|(index, place)| *index = place.index.midpoint(*index));
    }
    cursor.goal = Some((cut, indexes));
    Ok(())
}
