//! Chosen entities and keys in the rows of a backup, for `export`, `import`, and `restore` with `--rollback` or
//! `--undelete`. This runs in the command.

pub(super) mod check;
mod feed;
mod lines;
mod repair;

use crate::call::api::method::Kind;
use crate::store::disk::parse;
use crate::store::item::Item;
use crate::store::rows::{Address, COLLECTIONS, Collections, ELEMENT, STATE, join, of_keys};
use crate::store::rows::{JOB, QUEUED};
use bytes::Bytes;
use ringwork_backup::extract::{Extract, Reader, Selection, SnapshotRules};
use ringwork_backup::warn;
use ringwork_platform::locks::locked;
use ringwork_server::command::client::{CliError, printable};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

/// The entities of this program, by their stored names. A command has no node that it could ask.
static KINDS: Mutex<BTreeMap<&str, Kind>> = Mutex::new(BTreeMap::new());

inventory::submit!(SnapshotRules {
    module: ringwork_store::groups::SERVICE,
    kind: "entity",
    select,
    export: lines::export,
    entities: || locked(&KINDS).values().map(|kind| (kind.name.to_owned(), kind.version)).collect(),
    feed: |selection| Box::new(feed::ChangedKeys::new(selection)),
    repair: |repair, found| Box::pin(repair::repair(repair, found)),
});

pub(super) fn register(kind: Kind) {
    locked(&KINDS).insert(kind.name, kind);
}

pub(super) fn is_registered(type_id: std::any::TypeId) -> bool {
    locked(&KINDS).values().any(|kind| kind.type_id == type_id)
}

fn kind_named(name: &str) -> Result<Kind, String> {
    let kinds = locked(&KINDS);
    let known = || Vec::from_iter(kinds.values().map(|kind| kind.present_name)).join(", ");
    let found = kinds.values().find(|kind| [kind.name, kind.present_name].contains(&name));
    found.copied().ok_or_else(|| format!("no entity is named {name:?}; there are: {}", known()))
}

fn failed(error: impl std::fmt::Display) -> CliError {
    CliError::Failed(error.to_string())
}

/// Says once for each entity of the stored keys that this program lacks it.
fn warn_if_unknown(entity: &str) {
    static SEEN: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

    let is_new = locked(&SEEN).insert(entity.to_owned());
    if is_new && !entity.is_empty() && kind_named(entity).is_err() {
        warn(&printable(&format!("the entity {entity} is left out: use the program that has it")));
    }
}

/// A name is `ENTITY` or `ENTITY/KEY`. Without any, all entities of the program are meant.
fn select(names: &[&str], is_whole: bool) -> Result<Selection, String> {
    let mut entities = BTreeSet::from_iter(locked(&KINDS).keys().copied().filter(|_| names.is_empty()));
    let mut keys = BTreeSet::new();
    for name in names {
        match name.split_once('/') {
            None => entities.insert(kind_named(name)?.name),
            Some((entity, key)) => keys.insert(
                Address::new(kind_named(entity)?.name, key.as_bytes()).map_err(|error| error.to_string())?,
            ),
        };
    }

    // One range for each kind of row, from the first chosen key to the last. No text has the byte 0xff.
    let is_all = names.is_empty();
    let range = |kind: u8| {
        // The keys of other entities are read only to warn of them.
        if is_all && kind == STATE {
            return Some(join(&[&[STATE]])..join(&[&[STATE + 1]]));
        }

        let of_key = |key: &Address| match kind {
            JOB | QUEUED => [key.rows_of(kind), join(&[&key.rows_of(kind), &[0xff]])],
            ELEMENT => [key.element(0, &[]), key.element(u64::MAX, &[0xff])],
            _ => [
                of_keys(kind, key.entity(), key.key()),
                of_keys(kind, key.entity(), &format!("{}\0", key.key())),
            ],
        };
        let of_entity = |name: &&str| {
            if matches!(kind, ELEMENT | JOB | QUEUED) { join(&[&[kind]]) } else { of_keys(kind, name, "") }
        };
        let of_entities =
            entities.iter().map(of_entity).flat_map(|prefix| [join(&[&prefix, &[0xff]]), prefix]);
        let mut bounds = BTreeSet::from_iter(keys.iter().flat_map(of_key).chain(of_entities));
        Some(bounds.pop_first()?..bounds.pop_last()?)
    };
    let kinds =
        [JOB, COLLECTIONS, QUEUED, ELEMENT, STATE].into_iter().filter(|kind| is_whole || *kind == STATE);
    let ranges = kinds.filter_map(range).collect();

    let has = move |row: &[u8]| {
        let Some(address) = Address::of_row(row) else { return false };
        let is_chosen = entities.contains(address.entity()) || keys.contains(&address);
        if is_all && !is_chosen && row.starts_with(&[STATE]) {
            warn_if_unknown(address.entity());
        }
        is_chosen
    };
    Ok(Selection { ranges, has: Box::new(has) })
}

/// Reads the keys of an extract in their order.
struct Keys<'a> {
    extract: &'a Extract,
    /// By the kind of their rows. Elements and jobs are sorted by the length of their address, so each has a reader.
    readers: BTreeMap<Bytes, Reader>,
}

impl<'a> Keys<'a> {
    fn of(extract: &'a Extract) -> Self {
        Self { extract, readers: BTreeMap::new() }
    }

    /// Takes the next row if it begins with `prefix`, and is `prefix` itself if `is_whole`. Earlier ones are skipped.
    fn take(&mut self, prefix: &Bytes, is_whole: bool) -> Result<Option<(Bytes, Bytes)>, CliError> {
        let reader = match self
            .readers
            .entry(prefix.slice(..if matches!(**prefix, [ELEMENT | JOB, _, ..]) { 3 } else { 1 }))
        {
            Entry::Occupied(open) => open.into_mut(),
            Entry::Vacant(free) => free.insert(self.extract.read(prefix)?),
        };
        while reader.next_if(|row| row < prefix)?.is_some() {}

        let item = reader.next_if(|row| if is_whole { row == prefix } else { row.starts_with(prefix) })?;
        item.map(|item| Item::decode(&item).map(|Item(row, value)| (row.0, value.0)).map_err(failed))
            .transpose()
    }

    fn next_state(&mut self) -> Result<Option<(Address, Bytes)>, CliError> {
        Ok(self
            .take(&Bytes::from_static(&[STATE]), false)?
            .and_then(|(row, state)| Some((Address::of_row(&row)?, state))))
    }

    fn collections(&mut self, address: &Address) -> Result<Vec<u64>, CliError> {
        let listed = self.take(&address.collections(), true)?.map(|(_, value)| parse::<Collections>(&value));
        Ok(listed.transpose().map_err(failed)?.unwrap_or_default().ids)
    }
}
