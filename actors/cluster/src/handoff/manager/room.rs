//! Transfers and the room on this node's disk. A transfer without room is refused or ended, and its sender tries again
//! with backoff. Hints are writes of clients, and may take all but the reserve. Other data stops a little earlier.

use super::HandoffManager;
use crate::context::node_core::NodeCore;
use ringwork_core::handoff::{Kind, MergeTarget, Offer};
use ringwork_core::internal::capacity::{Fullness, size_text};
use ringwork_core::mutant::{Mutant, planted};

/// Refuses more data of this kind if the disk has no room for it.
pub(crate) fn check_room(node: &NodeCore, kind: Kind) -> Result<(), String> {
    let too_full = if kind == Kind::Hinted { Fullness::Full } else { Fullness::Tight };
    if node.disk_fullness() < too_full || planted(Mutant::TransferWithoutRoom) {
        return Ok(());
    }
    Err(format!("the disk of {} is nearly full; the transfer goes on when it has room", node.name))
}

/// The same before a batch. Near the reserve it first waits for the queued writes, which no measurement shows yet.
pub(crate) async fn check_room_for_batch(node: &NodeCore, kind: Kind) -> Result<(), String> {
    let queued_bytes_max = node.storage.limits().bytes_max as u64;
    if node.store.space().is_some_and(|space| space.room_bytes() < 2 * queued_bytes_max) {
        node.storage.barrier(false).await.map_err(|error| error.to_string())?;
    }
    check_room(node, kind).inspect_err(|_| node.note_lack_of_room())
}

impl HandoffManager {
    /// A partition is taken only if all of it fits. Several halves could fill the disk, and none would ever end.
    pub(super) fn admit(&self, offer: &Offer, into: MergeTarget) -> Result<(), String> {
        let node = &self.context.node;
        // An offer without data may only complete a move.
        let has_data = offer.estimate.items > 0 && offer.bequeathed.is_none();
        let Some(space) = node.store.space().filter(|_| has_data && !planted(Mutant::TransferWithoutRoom))
        else {
            return Ok(());
        };

        let promised_bytes: u64 = self.coming.values().map(|coming| coming.promised_bytes).sum();
        let needed_bytes = offer.estimate.bytes + promised_bytes;
        let missing_bytes = needed_bytes.saturating_add_signed(space.usage().spare_bytes().saturating_neg());
        let admitted = match into == MergeTarget::NewInbound && missing_bytes > 0 {
            true => Err(format!(
                "the disk of {} lacks {}; the transfer begins when it has room",
                node.name,
                size_text(missing_bytes)
            )),
            false => check_room(node, offer.kind),
        };
        admitted.inspect_err(|_| node.note_lack_of_room())
    }
}
