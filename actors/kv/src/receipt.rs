//! Receipts make an update with an idempotency key happen once, however busy its object is. The object itself remembers
//! only its last keys. A receipt is an item of its own with the same replicas, and is kept as long as a deletion.
//!
//! An attempt first *claims* the key for one replica, and reads the receipt back. It goes on only if no other replica
//! has a claim, and withdraws its own otherwise. Of two attempts at least one sees the other, so all that go on use
//! the same replica. That one notes the write in the receipt, in the turn in which it does it.
//!
//! A receipt is a buried object, so lists, searches and exports pass over it. All that it says is in its history:
//!
//! | replica id | counter |
//! |---|---|
//! | 40 bits that name an attempt, 8 of its replica's hop, and the partition | 1: claimed. 2: withdrawn |
//! | that of a value which includes the write | that of the value, plus 2 |

use crate::command::PutReply;
use crate::content::Content;
use crate::kv::{Kv, KvError};
use crate::name::ObjectName;
use crate::object::{Conflicts, KvItem, Object};
use crate::operation::Operation;
use ringwork_core::clock::dotted::CausalContext;
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::ids::{Dot, Partition, ReplicaId};
use ringwork_core::module::vnode::Turn;
use ringwork_core::routing::preflist::PreflistEntry;
use std::collections::BTreeSet;

const CLAIMED: u64 = 1;
const WITHDRAWN: u64 = 2;

/// What is known of an idempotency key.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Receipt {
    /// If the write was done, an object that has seen this includes it.
    pub done: Option<CausalContext>,
    /// The replicas that may have done it, or may still.
    pub claimed: BTreeSet<Partition>,
    /// For each claim, how often its partition had been passed on.
    hops: BTreeSet<(Partition, u8)>,
}

impl Receipt {
    /// Reads the history of a receipt.
    pub fn of(history: &CausalContext) -> Self {
        let values = history.dots().filter(|dot| dot.counter > WITHDRAWN);
        let done: CausalContext = values.map(|dot| Dot { counter: dot.counter - WITHDRAWN, ..dot }).collect();
        let claims = history.dots().filter(|dot| dot.counter == CLAIMED);
        let hops: BTreeSet<_> =
            claims.map(|dot| (Partition(dot.actor.0 as u16), (dot.actor.0 >> 16) as u8)).collect();
        Self {
            done: Some(done).filter(|done| !done.is_empty()),
            claimed: hops.iter().map(|(partition, _)| *partition).collect(),
            hops,
        }
    }

    /// Whether an earlier holder of this replica may have done the write. The new one knows once it is complete.
    pub fn has_moved(&self, replica: &PreflistEntry) -> bool {
        self.hops.iter().any(|(partition, hop)| *partition == replica.partition && *hop != hop_of(replica))
    }
}

fn hop_of(replica: &PreflistEntry) -> u8 {
    // A forced change begins at hop 0 again.
    replica.possession.hop.wrapping_add(replica.possession.fence.wrapping_mul(101)) as u8
}

/// The claim of an attempt for a replica, and its withdrawal.
pub fn claim(name: &ObjectName, attempt: &Operation, replica: &PreflistEntry) -> [KvItem; 2] {
    let replica_id =
        ReplicaId(attempt.name << 24 | u64::from(hop_of(replica)) << 16 | u64::from(replica.partition.0));
    [CLAIMED, WITHDRAWN].map(|counter| item(name, [Dot { actor: replica_id, counter }], attempt.at))
}

fn item(name: &ObjectName, dots: impl IntoIterator<Item = Dot>, modified: HybridTime) -> KvItem {
    let (mut object, tombstone) = (Object::new(), Content { modified, ..Content::tombstone() });
    for dot in dots {
        // Of two dots of a replica id the later one comes first, and includes the other.
        let _ = object.put(tombstone.clone(), &CausalContext::new(), dot, Conflicts::Siblings);
    }
    object.bury();
    KvItem { name: name.clone(), object }
}

impl Kv {
    /// Updates the object `name`, unless the receipt says that this was done before.
    pub(crate) fn unless_done(
        &mut self,
        name: &ObjectName,
        receipt: Option<ObjectName>,
        turn: &mut Turn<'_, Self>,
        update: impl FnOnce(&mut Self, &mut Turn<'_, Self>) -> Result<PutReply, KvError>,
    ) -> Result<PutReply, KvError> {
        let Some(receipt) = receipt else { return update(self, turn) };
        let before = self.load_abridged(&receipt)?;
        if let Some(done) = before.as_ref().filter(|item| Receipt::of(&item.object.context()).done.is_some())
        {
            // The other replicas may not have received these. Once they have, the coordinator finds them.
            self.load(name)?.into_iter().chain([done.clone()]).for_each(|item| _ = turn.replicate(item));
            return Ok(PutReply::Behind);
        }

        let reply = update(self, turn)?;
        if let (PutReply::Stored(_), Some(KvItem { object, .. })) = (&reply, self.load_abridged(name)?) {
            let dots =
                object.siblings().map(|value| Dot { counter: value.dot.counter + WITHDRAWN, ..value.dot });
            let mut after = item(&receipt, dots, HybridTime::at_ms(turn.now_ms()));
            before.iter().for_each(|before| after.object.join(&before.object));

            crate::rows::keep(&self.store, before.as_ref(), Some(&after))?;
            // This is the second item of the turn, so the limit is not reached.
            let _ = turn.replicate(after);
        }
        Ok(reply)
    }
}
