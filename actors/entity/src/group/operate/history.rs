//! Lists the runs that have ended, from all groups.

use crate::call::routing::caller::Caller;
use crate::call::wire::protocol::{FoundRuns, RunSearch};
use crate::call::wire::requests::FindEndedRuns;
use crate::error::EntityError;
use crate::store::disk::parse;
use futures_util::{StreamExt, TryStreamExt, stream};
use ringwork_core::wire::blob::Blob;
use ringwork_server::operate::runs::EndedRun;
use std::sync::Arc;

const GROUPS_AT_A_TIME: usize = 16;

/// The latest runs of a search, and the end of the range for its next page.
pub(crate) async fn ended_runs(
    caller: &Arc<Caller>,
    search: RunSearch,
) -> Result<(Vec<EndedRun>, Option<Blob>), EntityError> {
    // Runs spread evenly. If one group has more than its share, the page ends with its last one.
    let groups = caller.layout().await?.groups();
    let of_group =
        RunSearch { most: (4 * search.most / groups.len() + 16).min(search.most), ..search.clone() };
    let read = |group| caller.ask(group, FindEndedRuns { search: of_group.clone() });
    let found: Vec<FoundRuns> =
        stream::iter(groups).map(read).buffered(GROUPS_AT_A_TIME).try_collect().await?;

    // Only down to here have all groups been searched.
    let reached = found.iter().filter_map(|of_group| of_group.stopped_at.clone()).max();
    let mut rows = Vec::from_iter(found.into_iter().flat_map(|of_group| of_group.rows));
    rows.retain(|(row, _)| reached.as_ref().is_none_or(|reached| row >= reached));
    rows.sort_unstable_by(|one, other| other.cmp(one));

    let has_more = rows.len() > search.most;
    rows.truncate(search.most);
    let next = if has_more { rows.last().map(|(row, _)| row.clone()) } else { reached };
    Ok((rows.iter().map(|(_, value)| parse(value)).collect::<Result<_, _>>()?, next))
}
