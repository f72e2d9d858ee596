//! Takes partitions back from removed members that still hold them or are their target. This can happen if two
//! claimants acted without knowing of each other. The claimant does it by itself. Core decides which partitions, and
//! when; see [`ringwork_core::cluster::membership::ClusterState::wishes_to_removed`]. This module does not know how a
//! plan is computed.

use super::RingManager;
use crate::cluster::claimant;
use ringwork_platform::spawner::spawn;
use std::time::Duration;

/// Pause between two attempts.
const AGAIN_AFTER: Duration = Duration::from_secs(5);

impl RingManager {
    pub(super) fn take_back_from_removed(&mut self) {
        let me = self.node.id;
        for taken in self.state.take_from_removed(me) {
            tracing::warn!(
                partition = taken.partition.0,
                from = %taken.from,
                to = %taken.possession.holder,
                "a partition was held by a removed member; its new holder fetches the data from other replicas"
            );
        }

        let Some(postbox) =
            self.me.clone().filter(|_| !self.placing.get() && self.state.wishes_to_removed(me))
        else {
            return;
        };

        let node = self.node.clone();
        let placing = self.placing.clone();
        placing.set(true);
        spawn(async move {
            let placed = claimant::place_anew(&node, &postbox).await;
            match &placed {
                Ok(()) => {
                    tracing::warn!(
                        "members that are removed or marked down were to get partitions; placed anew"
                    )
                }
                Err(refused) => {
                    tracing::warn!(
                        refused = %refused.detail,
                        "cannot compute a new claim for partitions of absent members yet"
                    );
                    tokio::time::sleep(AGAIN_AFTER).await;
                }
            }

            placing.set(false);
            if placed.is_err() {
                // Makes the ring manager check again, even if the state does not change.
                let _ = claimant::change(&postbox, |_| Ok(())).await;
            }
        });
    }
}
