//! What a worker does about damaged or differing rows.
//!
//! A replica with such rows still has its log, so it votes and stores entries as before. It serves no call and no copy,
//! passes its leadership on, and gets new rows from the next leader.

use super::round::Round;
use super::{Change, Event, Group, GroupWorker};
use crate::call::wire::protocol::{Checksum, Checksumming, Fault, ReplyTo, encoded};
use crate::call::wire::requests::{Condemn, Question};
use crate::group::leader::Background;
use crate::group::node_state::NodeState;
use crate::store::disk::{GroupId, Table, rows_id};
use bytes::Bytes;
use ringwork_core::ids::Generation;
use ringwork_core::internal::integrity::Integrity;
use ringwork_core::module::store::{KeyRange, KeyspaceId, StoreError};
use ringwork_platform::locks::locked;
use ringwork_platform::time::Moment;
use std::cell::Cell;
use std::ops::Bound;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use xxhash_rust::xxh3::Xxh3Default;

/// A snapshot keeps replaced rows on the disk, so it ends if the leader does not ask for this long.
const UNASKED_MAX: Duration = Duration::from_secs(60);
const PAGE_BYTES: usize = 256 * 1024;
/// A row costs as much CPU as so many bytes of a table.
const ROW_BYTES: usize = 512;

/// The rows of a replica just after the entry that asked for a comparison.
pub(super) struct Comparand {
    id: u64,
    generation: Generation,
    /// Until the leader first asks.
    snapshot: Option<Table>,
    asked_at: Moment,
    result: Rc<Cell<Checksumming>>,
    _task: Option<Background>,
}

impl Comparand {
    pub(super) fn is_forgotten(&self, now: Moment) -> bool {
        now > self.asked_at + UNASKED_MAX
    }
}

/// Reads the rows at the rate of the scrubbing, one group at a time.
async fn checksum(local: &NodeState, rows: Table) -> Option<u128> {
    let _turn = local.checksums.acquire().await;
    let mut hasher = Box::new(Xxh3Default::new());
    let mut range = Some(KeyRange::all());

    while let Some(rest) = range.take() {
        let rows = rows.clone();
        let hash_page = move || {
            let (mut bytes, mut next) = (0, None);
            rows.scan(&rest, |key, value| {
                for part in [key, value] {
                    hasher.update(&(part.len() as u64).to_le_bytes());
                    hasher.update(part);
                }
                bytes += key.len() + value.len() + ROW_BYTES;
                next = (bytes >= PAGE_BYTES).then(|| Bytes::copy_from_slice(key));
                next.is_none()
            })?;
            Ok::<_, StoreError>((hasher, bytes, next))
        };

        let (bytes, next);
        (hasher, bytes, next) = local.node.spawner.on_pool_in_turn(hash_page).await.ok()?.ok()?;
        range = next.map(|key| KeyRange { start: Bound::Excluded(key), end: Bound::Unbounded });
        tokio::time::sleep(Duration::from_secs_f64(bytes as f64 / local.scrub_bytes_per_second as f64)).await;
    }
    Some(hasher.digest128())
}

/// Runs a step of the store that waits for the disk.
async fn in_store(
    local: &NodeState,
    step: impl FnOnce(&dyn Integrity) -> Result<(), StoreError> + Send + 'static,
) -> Result<(), Fault> {
    let store = local.node.store.clone();
    let done = local.node.spawner.on_pool_in_turn(move || store.integrity().map_or(Ok(()), step));
    Ok(done.await.map_err(|_| Fault::Busy)??)
}

impl Group {
    pub(super) fn is_damaged(&self) -> bool {
        self.rows.as_ref().is_some_and(Table::is_damaged)
    }

    pub(super) fn generation(&self) -> Option<Generation> {
        self.replica.as_ref()?.record().generation
    }

    /// The round that has applied the entry with this id is stored.
    pub(super) fn keep_for_comparison(&mut self, id: u64, now: Moment) {
        self.comparand = self.generation().zip(self.rows.as_ref()).map(|(generation, rows)| Comparand {
            id,
            generation,
            snapshot: Some(rows.snapshot()),
            asked_at: now,
            result: Rc::new(Cell::new(Checksumming::Running)),
            _task: None,
        });
    }
}

impl GroupWorker {
    pub(super) fn note_damage(&mut self, id: GroupId, generation: Generation) {
        let group = self.groups.get(&id).filter(|group| group.generation() == Some(generation));
        if let Some(rows) = group.and_then(|group| group.rows.as_ref()) {
            rows.set_damaged(true);
            self.is_tick_due = true;
        }
    }

    pub(super) fn begin_comparison(&mut self, id: GroupId, comparison: u64, reply: ReplyTo) {
        let Some(Group { leader: Some(leader), replica: Some(replica), .. }) = self.groups.get_mut(&id)
        else {
            return reply.send(Err(Fault::NotLeader));
        };
        let voters = Vec::from_iter(replica.config().voters.values().copied());
        if voters.len() == 1 || replica.is_passing_on() {
            return reply.send(Err(Fault::NotLeader));
        }
        leader.ask_for_comparison(comparison, reply, encoded(&voters));
        self.due.insert(id);
    }

    pub(super) fn checksum(&mut self, id: GroupId, comparison: u64) -> Checksumming {
        let Some(group) = self.groups.get_mut(&id).filter(|group| !group.is_damaged()) else {
            return Checksumming::Failed;
        };
        let Some(comparand) = group.comparand.as_mut().filter(|it| it.id == comparison) else {
            return Checksumming::NotReached;
        };
        comparand.asked_at = self.local.node.clock.moment();

        if let Some(snapshot) = comparand.snapshot.take() {
            let (local, result) = (self.local.clone(), comparand.result.clone());
            let rows = (local.node.boot.0, comparand.generation);
            comparand._task = Some(Background::spawn(async move {
                let sum = checksum(&local, snapshot).await;
                result
                    .set(sum.map_or(Checksumming::Failed, |sum| Checksumming::Done(Checksum { sum, rows })));
            }));
        }
        comparand.result.get()
    }

    /// The store remembers it over a restart, and keeps the files.
    pub(super) fn condemn(&mut self, id: GroupId, generation: Generation, reply: ReplyTo) {
        self.note_damage(id, generation);
        let local = self.local.clone();
        actix_rt::spawn(async move {
            let cause = "its rows differ from those of other replicas, which replace them".to_owned();
            let condemned =
                in_store(&local, move |store| store.condemn(&rows_id(id, generation), cause)).await;
            reply.send(condemned.and_then(|()| Condemn::answer(&())));
        });
    }

    /// An operator has chosen damaged rows, because no better ones are left. `change` follows when they are salvaged.
    pub(super) fn salvage_before(&self, id: GroupId, rows: Table, generation: Generation, change: Change) {
        let (local, postbox): (Arc<NodeState>, _) = (self.local.clone(), self.postbox.clone());
        let keyspace: KeyspaceId = rows_id(id, generation);
        actix_rt::spawn(async move {
            match in_store(&local, move |store| store.salvage(&keyspace)).await {
                Ok(()) => {
                    rows.set_damaged(false);
                    postbox.post_control(Event::Change(change));
                }
                Err(fault) => {
                    tracing::error!(group = id, ?fault, "cannot save the rows of a group of entities")
                }
            }
        });
    }

    /// The keyspace of the logs is damaged. The replicas still have all that they need from it in memory.
    pub(super) fn store_logs_again(&mut self, reply: ReplyTo, round: &mut Round) {
        self.groups.values_mut().filter_map(|group| group.replica.as_mut()).for_each(|it| it.store_again());
        self.due.extend(self.groups.keys());
        locked(&self.local.detector).store_again();
        round.replies.push(reply);
    }
}
