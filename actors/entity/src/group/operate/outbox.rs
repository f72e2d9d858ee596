//! The jobs of entities for `ringwork outbox`.

use crate::call::routing::caller::Caller;
use crate::call::wire::requests::{ReadKeys, ReadRow, ReplaceJob};
use crate::error::EntityError;
use crate::store::jobs::StoredJob;
use crate::store::rows::{Address, FAILING};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use ringwork_core::module::outbox::Job;
use ringwork_core::wire::blob::Blob;
use std::sync::Arc;

const JOBS_AT_A_TIME: usize = 32;
const GROUPS_AT_A_TIME: usize = 64;

pub(crate) async fn failing(
    caller: &Arc<Caller>,
    wanted: &dyn Fn(&Job) -> bool,
    most: usize,
) -> Result<Vec<(String, Job)>, EntityError> {
    let read = async |group, from| {
        caller.ask(group, ReadKeys { prefix: vec![FAILING].into(), from, most: JOBS_AT_A_TIME }).await
    };
    let has_any =
        async |group| read(group, Blob::default()).await.map(|page| (!page.is_empty()).then_some(group));
    let groups = stream::iter(caller.layout().await?.groups()).map(has_any).buffered(GROUPS_AT_A_TIME);
    let groups: Vec<_> = groups.try_collect().await?;

    let mut found = Vec::new();
    for group in groups.into_iter().flatten() {
        let mut from = Blob::default();
        while found.len() < most {
            let indexes = read(group, from).await?;
            let Some(last) = indexes.last() else { break };
            from = [last, &[0][..]].concat().into();

            let rows = indexes.iter().map(|index| caller.ask(group, ReadRow { row: index[1..].into() }));
            for (index, row) in indexes.iter().zip(try_join_all(rows).await?) {
                let Some((address, row)) = Address::of_row(index).zip(row) else { continue };
                let job = StoredJob::parse(&row)?.job;
                found.extend(wanted(&job).then(|| (address.entity().to_owned(), job)));
            }
        }
    }
    found.truncate(most);
    Ok(found)
}

pub(crate) async fn replace(caller: &Arc<Caller>, entity: &str, job: Job) -> Result<(), EntityError> {
    let address = Address::new(entity, job.name().key())?;
    caller.ask(caller.layout().await?.group_of(&address), ReplaceJob { address, job }).await.map(drop)
}
