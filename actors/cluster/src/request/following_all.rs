//! Following all items of a key on any node. A node with a replica hears of changes at once; other nodes poll the key.

use super::following::{FOLLOW_INTERVAL, REPLICA_POLL_INTERVAL};
use super::{CallError, Service};
use crate::partition::watch::{Watch, WatchEvent};
use ringwork_core::module::item::ItemFields;
use ringwork_core::module::item::record::Record;
use ringwork_core::module::item_module::{ItemModule, ItemsCommand, OfItems};
use ringwork_core::module::vnode::Item;
use ringwork_platform::time::Moment;
use std::collections::BTreeMap;

/// The most items, and removals of the last days, that a followed key may have. Each subscription keeps a copy.
const RECORDS_MAX: usize = 10_000;

type Key<M> = <<M as ItemModule>::Item as ItemFields>::Key;
type Id<M> = <<M as ItemModule>::Item as ItemFields>::Id;

/// An item's id, and the item unless it is gone.
type Change<M> = (Id<M>, Option<<M as ItemModule>::Item>);

/// The items of a key that are followed: see [`super::At::follow_all`]. Dropping it ends the subscription.
pub struct FollowingAll<M: ItemModule> {
    service: Service<OfItems<M>>,
    key: Key<M>,
    watch: Watch<OfItems<M>>,
    /// The latest record under each stored key, and whether its item was there when it was last looked at.
    known: BTreeMap<Vec<u8>, (Record<M::Item>, bool)>,
    changes: BTreeMap<Vec<u8>, Change<M>>,
    /// When all items are read next.
    read_at: Moment,
}

impl<M: ItemModule> FollowingAll<M> {
    pub(super) fn new(service: Service<OfItems<M>>, key: Key<M>) -> Option<Self> {
        let watch = service.watch(key.as_ref())?;
        Some(Self {
            service,
            key,
            watch,
            known: BTreeMap::new(),
            changes: BTreeMap::new(),
            read_at: Moment::ZERO,
        })
    }

    /// Returns each item as it is, and then each change: the id, with the item or `None` if it is gone. Changes of one
    /// item that follow each other quickly may be returned as one. After an error it can be called again. Safe to
    /// cancel.
    pub async fn next(&mut self) -> Result<Change<M>, CallError> {
        loop {
            if let Some((_, change)) = self.changes.pop_first() {
                return Ok(change);
            }

            let left = self.read_at.saturating_sub(self.service.core().node.clock.moment());
            if left.is_zero() {
                self.read().await?;
                continue;
            }
            match tokio::time::timeout(left, self.watch.next()).await {
                Ok(WatchEvent::Item(record)) => self.learn(record)?,
                Ok(WatchEvent::Lagged) | Err(_) => self.read_at = Moment::ZERO,
            }
        }
    }

    async fn read(&mut self) -> Result<(), CallError> {
        let service = self.service.clone();
        let mut after = None;
        let at = service.at(self.key.clone());
        at.check_key()?;
        loop {
            let key = self.key.as_ref().into();
            let records =
                at.read(ItemsCommand::List { key, after, most: u32::MAX, only_free: false }).await?;
            let Some(last) = records.last() else { break };
            after = Some(last.key().into());
            records.into_iter().try_for_each(|record| self.learn(record))?;
        }

        let has_replica = service.is_replica(self.key.as_ref());
        let pause = if has_replica { REPLICA_POLL_INTERVAL } else { FOLLOW_INTERVAL };
        self.read_at = service.core().node.clock.moment() + pause;
        Ok(())
    }

    fn learn(&mut self, record: Record<M::Item>) -> Result<(), CallError> {
        let Some(id) = record.id() else { return Ok(()) };
        let key = record.key();
        let now_ms = self.service.core().node.clock.wall_ms();
        let before = self.known.remove(&key);
        if self.known.len() >= RECORDS_MAX {
            return Err(CallError::Wrong(format!(
                "a key with more than {RECORDS_MAX} items cannot be followed"
            )));
        }

        let joined = before.iter().fold(record, |record, (before, _)| record.join(before.clone()));
        let item = joined.clone().at(now_ms);
        let shown = before.filter(|(_, was_there)| *was_there).and_then(|(before, _)| before.at(0));
        self.known.insert(key.clone(), (joined, item.is_some()));
        if item != shown {
            self.changes.insert(key, (id, item));
        }
        Ok(())
    }
}
