//! Passes the rows of an archive to the groups of this cluster, which may have any number of them.

use super::backup::{at_all, groups_of};
use crate::call::routing::caller::Caller;
use crate::call::wire::requests::{ApplyRows, ClaimStandby, NoteStandby};
use crate::error::EntityError;
use crate::store::archive::Standby;
use crate::store::disk::GroupId;
use crate::store::item::Item;
use crate::store::rows::HORIZON;
use bytes::Bytes;
use futures_util::future::try_join_all;
use ringwork_cluster::backup::rows;
use ringwork_core::wire::blob::Blob;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Afterwards no group takes rows of an earlier command.
pub(crate) async fn claim(caller: &Arc<Caller>, archive: String) -> Result<Standby, EntityError> {
    let standby: Standby = caller.ask(0, ClaimStandby { archive: archive.clone(), command: None }).await?;
    if !standby.is_sealed {
        at_all(caller, ClaimStandby { archive, command: Some(standby.turn.0) }).await?;
    }
    Ok(standby)
}

pub(crate) async fn note(
    caller: &Arc<Caller>,
    archive: String,
    standby: Standby,
) -> Result<Standby, EntityError> {
    // A group that has had no rows for a while may have been recovered meanwhile.
    if standby.is_sealed {
        at_all(caller, ApplyRows { archive: archive.clone(), turn: standby.turn, rows: Vec::new() }).await?;
    }
    caller.ask(0, NoteStandby { archive, standby: standby.clone() }).await.map(|()| standby)
}

/// A row without an item is removed.
pub(crate) async fn apply(
    caller: &Arc<Caller>,
    archive: &str,
    turn: (u64, u64),
    mut batch: Bytes,
) -> Result<(), EntityError> {
    let mut latest = BTreeMap::<Blob, Option<Blob>>::new();
    while !batch.is_empty() {
        let wrong = || EntityError::Wrong("the body does not have rows of an archive".to_owned());
        let (row, item) = rows::take(&mut batch).ok_or_else(wrong)?;
        let value = (!item.is_empty())
            .then(|| Item::decode(&item))
            .transpose()
            .map_err(|_| wrong())?
            .map(|item| item.1);

        // Each group of the source has its own horizon, and the highest counts.
        let (is_horizon, known) = (row.first() == Some(&HORIZON), latest.entry(Blob(row)).or_default());
        *known = if is_horizon { value.max(known.take()) } else { value };
    }

    let layout = caller.layout().await?;
    let mut by_group = BTreeMap::<GroupId, Vec<_>>::new();
    for change in latest {
        groups_of(layout, &change.0)?
            .for_each(|group| by_group.entry(group).or_default().push(change.clone()));
    }
    let write = |(group, rows)| caller.ask(group, ApplyRows { archive: archive.to_owned(), turn, rows });
    try_join_all(by_group.into_iter().map(write)).await.map(drop)
}
