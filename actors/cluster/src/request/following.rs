//! Following an item on any node. A node with a replica is notified of changes at once; other nodes poll the item.

use super::{CallError, Service};
use crate::partition::watch::Watch;
use ringwork_core::module::item::ItemFields;
use ringwork_core::module::item_module::{ItemModule, OfItems};
use std::time::Duration;

/// How often an item is read on a node without a replica.
pub(super) const FOLLOW_INTERVAL: Duration = Duration::from_millis(500);
/// How often it is read on a node with a replica, to find writes that reached only the other replicas.
pub(super) const REPLICA_POLL_INTERVAL: Duration = Duration::from_secs(15);

type Key<M> = <<M as ItemModule>::Item as ItemFields>::Key;
type Id<M> = <<M as ItemModule>::Item as ItemFields>::Id;

/// An item that is followed: see [`super::At::follow`]. Dropping it ends the subscription.
pub struct Following<M: ItemModule> {
    service: Service<OfItems<M>>,
    key: Key<M>,
    id: Id<M>,
    watch: Watch<OfItems<M>>,
    /// What was returned last, if anything was.
    shown: Option<Option<M::Item>>,
}

impl<M: ItemModule> Following<M> {
    pub(super) fn new(service: Service<OfItems<M>>, key: Key<M>, id: Id<M>) -> Option<Self> {
        let watch = service.watch(key.as_ref())?;
        Some(Self { service, key, id, watch, shown: None })
    }

    /// Returns the item once it differs from the last one returned; `None` if it is gone. Changes that follow
    /// each other quickly may be returned as one. After an error it can be called again. Safe to cancel.
    pub async fn next(&mut self) -> Result<Option<M::Item>, CallError> {
        loop {
            let now = self.service.at(self.key.clone()).get(self.id.clone()).await?;
            if self.shown.as_ref() != Some(&now) {
                self.shown = Some(now.clone());
                return Ok(now);
            }
            let has_replica = self.service.is_replica(self.key.as_ref());
            let pause = if has_replica { REPLICA_POLL_INTERVAL } else { FOLLOW_INTERVAL };
            tokio::select! {
                _ = self.watch.next() => {}
                () = tokio::time::sleep(pause) => {}
            }
        }
    }
}
