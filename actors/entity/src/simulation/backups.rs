//! Backups and archives in memory, for our own tests.

use super::Client;
use crate::error::EntityError;
use crate::group::consensus::Consensus;
use crate::group::operate::archive::step;
use crate::group::operate::backup;
use crate::store::item::Item;
use crate::store::jobs::{Queued, StoredJob};
use crate::store::rows::{self, Address};
use bytes::Bytes;
use ringwork_core::wire::blob::Blob;
use ringwork_server::operate::backup::protocol::ArchiveCursor;
use std::collections::BTreeMap;

type Rows = BTreeMap<Bytes, Blob>;
/// Keys with their states, and with the messages that a restore would still deliver.
type Restored = Vec<(String, serde_json::Value)>;

#[derive(Default)]
struct Archive {
    cursor: ArchiveCursor,
    rows: Option<Rows>,
    /// The snapshot may be ahead of earlier ones.
    first_cut: Option<u64>,
    unapplied: BTreeMap<u64, Vec<u8>>,
}

fn apply(rows: &mut Rows, mut changes: Bytes) -> Result<(), EntityError> {
    while let Some((row, item)) = ringwork_cluster::backup::rows::take(&mut changes) {
        match item.is_empty() {
            true => rows.remove(&row),
            false => rows.insert(row, Item::decode(&item)?.1),
        };
    }
    Ok(())
}

fn restored(rows: &Rows) -> Result<Restored, EntityError> {
    let mut found = Vec::new();
    for (row, value) in rows {
        let Some(address) = Address::of_row(row) else { continue };
        let job = match row[0] {
            rows::JOB => Some(StoredJob::parse(value)?.job),
            rows::QUEUED => Some(crate::store::disk::parse::<Queued>(value)?.job),
            _ => None,
        };
        if *row == address.state() {
            found.push((address.key().to_owned(), crate::call::api::state::shown(value)));
        } else if let Some(job) = job
            && let Some(action) = job.action().filter(|action| {
                !job.is_timer() && !action.name.starts_with(crate::store::runs::EFFECT_PREFIX)
            })
            && let to = Address::new(&action.service, &action.key)?
            && !rows.contains_key(&to.message_receipt(job.id()))
        {
            found.push((to.key().to_owned(), crate::call::api::state::shown(&action.body)));
        }
    }
    Ok(found)
}

impl<E: crate::call::api::entity::Entity> Client<E> {
    async fn snapshot(&self) -> Result<Rows, EntityError> {
        let local = Consensus::of(&self.entities.caller.node).ok_or(EntityError::Unknown)?.local.clone();
        let (id, mut rows) = (backup::snapshot(&local).await?, Rows::new());
        for group in local.caller.layout().await?.groups() {
            apply(
                &mut rows,
                backup::read(&local.caller, &id, group, Default::default(), usize::MAX).await?.rows.0,
            )?;
        }
        Ok(rows)
    }

    /// What a backup has that is taken now.
    #[doc(hidden)]
    pub async fn backup(&self) -> Result<Restored, EntityError> {
        restored(&self.snapshot().await?)
    }

    /// Lets the run's archive catch up, and returns what it has at each new cut, and at the last one. After a gap,
    /// which is a conflict, it begins anew.
    #[doc(hidden)]
    pub async fn archive(&self) -> Result<Vec<Restored>, EntityError> {
        let shared = self.notes::<std::rc::Rc<tokio::sync::Mutex<Archive>>>().borrow().clone();
        let archive = &mut *shared.try_lock().map_err(|_| EntityError::overloaded())?;
        self.catch_up(archive).await.inspect_err(|error| {
            if *error == EntityError::Conflict {
                *archive = Archive::default()
            }
        })?;

        let Some(rows) = &mut archive.rows else {
            archive.rows = Some(self.snapshot().await?);
            return Ok(Vec::new());
        };
        let (complete, mut found) = (archive.cursor.complete_cut, Vec::new());
        let first = *archive.first_cut.get_or_insert(complete);
        while let Some(next) = archive.unapplied.first_entry().filter(|next| *next.key() < complete) {
            found.extend((*next.key() >= first).then(|| restored(rows)));
            apply(rows, next.remove().into())?;
        }
        found.into_iter().chain([restored(rows)]).collect()
    }

    async fn catch_up(&self, archive: &mut Archive) -> Result<(), EntityError> {
        let (caller, mut has_cut) = (&self.entities.caller, false);
        while !has_cut || archive.cursor.goal.is_some() {
            has_cut |= archive.cursor.goal.is_none();
            let (cursor, cuts) =
                step(archive.cursor.clone(), caller, "simulated", self.now().as_millis() as u64).await?;
            cuts.into_iter()
                .for_each(|(cut, rows)| archive.unapplied.entry(cut).or_default().extend_from_slice(&rows));
            archive.cursor = cursor;
        }
        Ok(())
    }
}
