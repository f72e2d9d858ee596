//! Has all keys of an entity converted, and shows how far that is.

use super::backup::at_all;
use crate::call::api::method::Kind;
use crate::call::routing::caller::Caller;
use crate::call::wire::requests::{Migrate, ReadKeys, ReadRow};
use crate::error::EntityError;
use crate::store::disk::{GroupId, parse};
use crate::store::migrations::{self, KeyProgress, Search};
use crate::store::placement;
use bytes::Bytes;
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use ringwork_core::wire::Wire;
use ringwork_core::wire::blob::Blob;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

const GROUPS_AT_A_TIME: usize = 16;
/// So many unfinished keys of each group are counted, and so many failures are listed in all.
const KEYS_MAX: usize = 20;

/// How far the keys of an entity are converted to its present version.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Migration {
    pub(crate) entity: String,
    pub(crate) version: u32,
    pub(crate) groups: usize,
    /// The groups that `entities migrate` has asked to look for keys of earlier versions, and those that are through.
    pub(crate) asked_groups: usize,
    pub(crate) searched_groups: usize,
    pub(crate) keys_found: u64,
    /// The keys that are being converted, up to 20 of each group, and about how many elements they have left.
    pub(crate) keys_underway: usize,
    pub(crate) elements_left: u64,
    /// The keys that cannot be converted, up to 20 of each group.
    pub(crate) keys_failed: usize,
    /// The first 20 of them. They are left out where the permission does not cover data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) failures: Vec<FailedKey>,
}

/// A key that cannot be converted.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct FailedKey {
    pub(crate) key: String,
    pub(crate) error: String,
}

impl Migration {
    pub(crate) fn of(kind: &Kind, groups: usize) -> Self {
        Self { entity: kind.present_name.to_owned(), version: kind.version, groups, ..Self::default() }
    }
}

/// Names the members whose entities have other versions than those of this node.
pub(crate) fn with_other_versions(caller: &Caller) -> Option<String> {
    let metadata = caller.node.metadata.current();
    let versions = placement::versions(&metadata);

    let mut others = caller.members();
    others.retain(|member| {
        versions.get(member) != versions.get(&caller.node.id) && metadata.said(*member).is_some()
    });
    (!others.is_empty()).then(|| caller.names(&others))
}

pub(crate) async fn begin(caller: &Arc<Caller>, kind: &Kind) -> Result<(), EntityError> {
    caller.require_migrations()?;

    // A member with an earlier version could lead again, and then create keys of that version.
    if let Some(others) = with_other_versions(caller) {
        return Err(EntityError::Refused(format!(
            "the entities on {others} have other versions; finish the deploy first"
        )));
    }

    at_all(caller, Migrate { entity: kind.name.to_owned(), version: kind.version }).await.map(drop)
}

async fn read_row<T: Wire>(
    caller: &Arc<Caller>,
    group: GroupId,
    row: Bytes,
) -> Result<Option<T>, EntityError> {
    let value: Option<Blob> = caller.ask(group, ReadRow { row: Blob(row) }).await?;
    Ok(value.as_deref().map(parse).transpose()?)
}

pub(crate) async fn status(caller: &Arc<Caller>, kind: &Kind) -> Result<Migration, EntityError> {
    let of_group = async |group| {
        // The search comes first: once it has ended, all keys that it has found are listed or done.
        let search: Option<Search> = read_row(caller, group, migrations::search_row(kind.name)).await?;
        let prefix = Blob(migrations::key_row((kind.name, "")));
        let rows: Vec<Blob> =
            caller.ask(group, ReadKeys { prefix, from: Blob::default(), most: KEYS_MAX }).await?;
        let keys = try_join_all(rows.iter().map(|row| read_row::<KeyProgress>(caller, group, row.0.clone())))
            .await?;
        Ok::<_, EntityError>((search, rows.into_iter().zip(keys)))
    };

    let groups = caller.layout().await?.groups();
    let mut migration = Migration::of(kind, groups.len());
    let mut answers = stream::iter(groups).map(&of_group).buffered(GROUPS_AT_A_TIME);
    while let Some((search, keys)) = answers.try_next().await? {
        if let Some(search) = search.filter(|search| search.version == kind.version) {
            migration.asked_groups += 1;
            migration.searched_groups += usize::from(search.next.is_none());
            migration.keys_found += search.keys_found;
        }

        // A key that has just finished still counts, because further ones may follow those that were listed.
        for (row, progress) in keys {
            let KeyProgress { elements_left, failure, failed_in_term, .. } = progress.unwrap_or_default();
            if let (Some(error), Some(_), Some(address)) =
                (failure, failed_in_term, migrations::address_of(&row))
            {
                migration.keys_failed += 1;
                migration.failures.push(FailedKey { key: address.key().to_owned(), error });
            } else {
                migration.keys_underway += 1;
                migration.elements_left += elements_left;
            }
        }
        migration.failures.truncate(KEYS_MAX);
    }
    Ok(migration)
}
