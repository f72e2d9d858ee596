//! Lists the keys of an entity, and shows or repairs one.

use crate::call::api::inspect::{self, ElementPage, WantedElements};
use crate::call::api::method::ELEMENTS;
use crate::call::routing::caller::{Caller, WITHIN};
use crate::call::wire::protocol::{Call, Identity, Task};
use crate::call::wire::requests::{ReadKeys, ReadRow, ShowRuns};
use crate::error::EntityError;
use crate::store::disk::{GroupId, parse};
use crate::store::jobs::{Repeat, StoredJob};
use crate::store::rows::{self, Address, Collections};
use futures_util::{StreamExt, TryStreamExt, stream};
use ringwork_core::wire::blob::Blob;
use ringwork_core::wire::codec;
use ringwork_server::operate::runs::RunStatus;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

pub(crate) const KEYS_MAX: usize = 1000;
const GROUPS_AT_A_TIME: usize = 16;
const TIMERS_AT_A_TIME: usize = 32;

/// Keys in ascending order.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct EntityKeys {
    pub(crate) keys: Vec<String>,
    /// The value of `after` for the next page; null at the end.
    pub(crate) next: Option<String>,
}

/// One key of an entity.
#[derive(Default, Serialize, JsonSchema)]
pub(crate) struct EntityKey {
    group: GroupId,
    leader: Option<String>,
    /// All stored fields; null if the key has no state.
    state: serde_json::Value,
    /// The version of the entity that has stored the state.
    version: Option<u32>,
    bytes: usize,
    newest_event: u64,
    /// The names of the first thousand.
    timers: Vec<String>,
    /// The same timers with their times. Absent without any.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(default)]
    schedule: Vec<KeyTimer>,
    /// The fields of the type `Map` or `Log` that have rows.
    collections: Vec<KeyCollection>,
    /// Those of workflows, with their last thousand awaits. Absent without any.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(default)]
    runs: Vec<RunStatus>,
}

/// A timer of a key.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct KeyTimer {
    pub(crate) name: String,
    pub(crate) method: String,
    /// Its next attempt in milliseconds since 1970; null if it has been given up.
    pub(crate) due_ms: Option<u64>,
    /// Such as `every 1h`; null if it fires once.
    pub(crate) repeats: Option<String>,
    /// Why its last attempt has failed.
    pub(crate) error: Option<String>,
}

/// A collection of a key.
#[derive(Serialize, JsonSchema)]
struct KeyCollection {
    field: String,
    /// `map` or `log`.
    kind: &'static str,
    elements: u64,
    bytes: u64,
}

/// A key with collections.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct LargeKey {
    pub(crate) entity: String,
    pub(crate) key: String,
    pub(crate) group: GroupId,
    /// Of its state and its elements, rounded down by up to 6 %.
    pub(crate) bytes: u64,
}

impl EntityKey {
    pub(crate) fn unused(group: GroupId) -> Self {
        Self { group, ..Self::default() }
    }
}

/// The keys that have a row of this kind.
pub(crate) async fn list(
    caller: &Arc<Caller>,
    kind: u8,
    entity: &str,
    prefix: &str,
    after: Option<&str>,
    most: usize,
) -> Result<EntityKeys, EntityError> {
    let from =
        Blob(after.map(|after| rows::of_keys(kind, entity, &format!("{after}\0"))).unwrap_or_default());
    let prefix = Blob(rows::of_keys(kind, entity, prefix));
    let groups = caller.layout().await?.groups();
    // Keys spread evenly. If one group has more than this, the page ends with its last one.
    let share = (4 * most / groups.len() + 16).min(most + 1);
    let read =
        |group| caller.ask(group, ReadKeys { prefix: prefix.clone(), from: from.clone(), most: share });
    let pages: Vec<Vec<Blob>> =
        stream::iter(groups).map(read).buffered(GROUPS_AT_A_TIME).try_collect().await?;

    let end = pages.iter().filter_map(|page| page.get(share - 1)).min();
    let mut rows = Vec::from_iter(pages.iter().flatten().filter(|row| end.is_none_or(|end| *row <= end)));
    rows.sort();
    let has_more = end.is_some() || rows.len() > most;

    let keys =
        Vec::from_iter(rows.iter().take(most).filter_map(|row| Some(Address::of_row(row)?.key().to_owned())));
    Ok(EntityKeys { next: keys.last().filter(|_| has_more).cloned(), keys })
}

/// Leaves out the timers that have ended since their rows were listed.
async fn schedule(caller: &Arc<Caller>, group: GroupId, rows: &[Blob]) -> Result<Vec<KeyTimer>, EntityError> {
    let reads = Vec::from_iter(rows.iter().map(|row| caller.ask(group, ReadRow { row: row.clone() })));
    let values: Vec<Option<Blob>> = stream::iter(reads).buffered(TIMERS_AT_A_TIME).try_collect().await?;

    let describe = |value: Blob| {
        let StoredJob { job, beat } = StoredJob::parse(&value)?;
        Ok(KeyTimer {
            name: job.name().timer().unwrap_or_default(),
            method: job.action().map(|action| action.name.clone()).unwrap_or_default(),
            due_ms: job.due_ms(),
            repeats: beat.as_ref().map(Repeat::describe),
            error: job.error().map(str::to_owned),
        })
    };
    values.into_iter().flatten().map(describe).collect()
}

pub(crate) async fn show(caller: &Arc<Caller>, address: &Address) -> Result<EntityKey, EntityError> {
    let group = caller.layout().await?.group_of(address);
    let state: Option<Blob> = caller.ask(group, ReadRow { row: Blob(address.state()) }).await?;
    let newest: Option<Blob> = caller.ask(group, ReadRow { row: Blob(address.newest_event()) }).await?;
    let prefix = Blob(address.timer(""));
    let name_at = prefix.len();
    let timers: Vec<Blob> =
        caller.ask(group, ReadKeys { prefix, from: Blob::default(), most: KEYS_MAX }).await?;

    let shown = state.as_deref().map(crate::call::api::state::shown).unwrap_or_default();
    let listed: Option<Blob> = caller.ask(group, ReadRow { row: Blob(address.collections()) }).await?;
    let listed: Collections = listed.as_deref().map(parse).transpose()?.unwrap_or_default();
    let collections =
        inspect::collections(&shown, "").into_iter().filter(|(_, it)| listed.ids.contains(&it.id));
    let collections = collections.map(|(field, it)| KeyCollection {
        field,
        kind: it.shape.name(),
        elements: it.count,
        bytes: it.bytes,
    });

    let has_runs = caller.ask(group, ReadRow { row: Blob(address.runs()) }).await?.is_some();
    Ok(EntityKey {
        runs: if has_runs { runs(caller, address.clone(), KEYS_MAX).await? } else { Vec::new() },
        collections: collections.collect(),
        schedule: schedule(caller, group, &timers).await?,
        group,
        leader: caller.known_leader(group).map(|node| caller.names(&[node])),
        state: shown,
        version: state.as_deref().map(|state| crate::call::api::state::split(state).0),
        bytes: state.map_or(0, |state| state.len()),
        newest_event: newest.as_deref().map_or(Ok(0), parse)?,
        timers: timers.iter().map(|row| String::from_utf8_lossy(&row[name_at..]).into_owned()).collect(),
    })
}

pub(crate) async fn runs(
    caller: &Arc<Caller>,
    address: Address,
    awaits: usize,
) -> Result<Vec<RunStatus>, EntityError> {
    caller.ask(caller.layout().await?.group_of(&address), ShowRuns { address, awaits }).await
}

pub(crate) async fn elements(
    caller: &Arc<Caller>,
    address: Address,
    wanted: &WantedElements,
) -> Result<ElementPage, EntityError> {
    let (group, arguments) = (caller.layout().await?.group_of(&address), codec::encode(wanted)?.into());
    let call = Call::new(address, ELEMENTS.to_owned(), arguments, Identity::Read);
    let json = caller.run(group, Task::Call(call), WITHIN).await?;
    serde_json::from_slice(&json).map_err(|error| EntityError::Failed(error.to_string()))
}

pub(crate) async fn largest(caller: &Arc<Caller>, most: usize) -> Result<Vec<LargeKey>, EntityError> {
    let read =
        |group| caller.ask(group, ReadKeys { prefix: vec![rows::SIZE].into(), from: Blob::default(), most });
    let layout = caller.layout().await?;
    let mut found: Vec<Blob> =
        stream::iter(layout.groups()).map(read).buffered(GROUPS_AT_A_TIME).try_concat().await?;
    found.sort();

    let described = |row: &Blob| {
        let (address, (inverted, _)) = Address::of_row(row).zip(rows::timed(row))?;
        let (entity, key) = (address.entity().to_owned(), address.key().to_owned());
        Some(LargeKey { entity, key, group: layout.group_of(&address), bytes: !inverted })
    };
    Ok(found.iter().take(most).filter_map(described).collect())
}

/// Runs one of the methods of operators. It waits for its turn like any other call.
pub(crate) async fn repair(
    caller: &Arc<Caller>,
    address: Address,
    method: &str,
    arguments: Blob,
    user: Option<&str>,
) -> Result<Blob, EntityError> {
    let (group, identity) = (caller.layout().await?.group_of(&address), Identity::Call(caller.new_id()));
    let call = Call::new(address, method.to_owned(), arguments, identity).of_operator(user);
    caller.run(group, Task::Call(call), WITHIN).await
}
