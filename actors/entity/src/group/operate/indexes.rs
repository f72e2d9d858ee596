//! Shows how far the indexes are built, and has them built again.

use crate::call::routing::caller::Caller;
use crate::call::wire::requests::{ReadRow, Reindex};
use crate::error::EntityError;
use crate::group::node_state::NodeState;
use crate::group::operate::backup::at_all;
use crate::store::disk::{GroupId, parse};
use crate::store::indexes::{self, IndexRecord};
use futures_util::future::{join_all, try_join_all};
use ringwork_core::wire::blob::Blob;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// An index of an entity. It answers queries when all groups have built it.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct EntityIndex {
    pub(crate) entity: String,
    pub(crate) name: String,
    pub(crate) built_groups: usize,
    /// Why one of the others does not get further.
    pub(crate) obstacle: Option<String>,
}

async fn record(caller: &Arc<Caller>, group: GroupId, entity: &str) -> Result<IndexRecord, EntityError> {
    caller.require_upgrade("indexes")?;
    let read = ReadRow { row: Blob(indexes::record(entity)) };
    let row = caller.ask_within(group, read, ANSWER_WITHIN).await?;
    Ok(row.as_deref().map(parse).transpose()?.unwrap_or_default())
}

pub(crate) async fn status(local: &NodeState) -> Vec<EntityIndex> {
    let kinds = Vec::from_iter(local.entities.values().filter(|kind| !kind.indexes.is_empty()));
    let records = |entity| {
        join_all(local.caller.likely_layout().groups().map(move |group| record(&local.caller, group, entity)))
    };

    let mut found = Vec::new();
    for (kind, records) in kinds.iter().zip(join_all(kinds.iter().map(|kind| records(kind.name))).await) {
        for index in kind.indexes {
            let is_maintained = |it: &IndexRecord| index.continued(&it.definitions_of(index.name)).is_some();
            let is_built =
                |it: &IndexRecord| is_maintained(it) && it.complete.iter().any(|id| id.name == index.name);
            let mut others = records.iter().filter(|it| !it.as_ref().is_ok_and(is_built));
            let built_groups = records.len() - others.clone().count();
            let obstacle = others.find_map(|record| match record {
                Ok(record) if is_maintained(record) => record.obstacle.clone(),
                Ok(_) => Some("some leaders run a program without it".to_owned()),
                Err(error) => Some(error.to_string()),
            });
            found.push(EntityIndex {
                entity: kind.present_name.to_owned(),
                name: index.name.to_owned(),
                built_groups,
                obstacle,
            });
        }
    }
    found
}

/// An index as the groups store it, for the check before a deploy.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct StoredIndex {
    /// The name under which the entity is stored.
    pub(crate) entity: String,
    pub(crate) name: String,
    /// A hash of the version and the type under which it is stored, and those of later types with more variants.
    pub(crate) definitions: Vec<u32>,
    /// The number of groups that have it with these definitions, and have built it.
    pub(crate) built_groups: usize,
}

pub(crate) async fn stored(local: &NodeState) -> Result<Vec<StoredIndex>, EntityError> {
    let mut found = BTreeMap::new();
    for kind in local.entities.values().filter(|kind| !kind.indexes.is_empty()) {
        let read = ReadRow { row: Blob(indexes::record(kind.name)) };
        for row in at_all(&local.caller, read).await?.into_iter().flatten() {
            let record: IndexRecord = parse(&row)?;
            for id in record.stored() {
                let built: &mut usize =
                    found.entry((kind.name, id.name.clone(), record.definitions_of(&id.name))).or_default();
                *built += usize::from(record.complete.contains(id));
            }
        }
    }

    let describe = |((entity, name, definitions), built_groups): ((&str, _, _), usize)| StoredIndex {
        entity: entity.to_owned(),
        name,
        definitions,
        built_groups,
    };
    Ok(found.into_iter().map(describe).collect())
}

pub(crate) async fn rebuild(caller: &Arc<Caller>, entity: &str) -> Result<(), EntityError> {
    caller.require_upgrade("indexes")?;
    let begin = |group| caller.ask(group, Reindex { entity: entity.to_owned() });
    try_join_all(caller.layout().await?.groups().map(begin)).await.map(drop)
}
