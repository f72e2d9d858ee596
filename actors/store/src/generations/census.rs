//! Counts partitions in rare states. If a count is 0, callers need not walk over all partitions, which they would do
//! several times a second and which takes long in a large ring. This module decides nothing.

use super::Held;
use super::places::Places;

/// The number of partitions in each of the rare states.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Census {
    pub(super) inbound: usize,
    pub(super) outbound: usize,
    pub(super) intents: usize,
    pub(super) lost: usize,
}

impl Census {
    /// Counts the partitions to which something has happened. The others are in none of these states.
    pub(super) fn of(places: &Places) -> Self {
        let mut census = Self::default();
        places.modified().for_each(|(_, held)| census.count(held, usize::saturating_add));
        census
    }

    /// Updates the counts for one partition whose record changes.
    pub(super) fn change(&mut self, before: &Held, after: &Held) {
        self.count(before, usize::saturating_sub);
        self.count(after, usize::saturating_add);
    }

    fn count(&mut self, held: &Held, change: fn(usize, usize) -> usize) {
        self.inbound = change(self.inbound, usize::from(held.inbound.is_some()));
        self.outbound = change(self.outbound, usize::from(held.outbound.is_some()));
        self.intents = change(self.intents, usize::from(held.intent.is_some()));
        self.lost = change(self.lost, usize::from(held.lost));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::generations::places::StoreNonce;
    use proptest::prelude::*;
    use ringwork_core::cluster::membership::Ownership;
    use ringwork_core::handoff::{GenerationId, Outbound, SessionId};
    use ringwork_core::ids::{NodeId, Partition};

    /// A record with one bit for each state: being collected, being sent, about to be passed on, lost.
    fn held(bits: u8) -> Held {
        let node = NodeId([1; 16]);
        let (ownership, id) = (Ownership::first(node), GenerationId { number: Default::default(), mark: 7 });
        let outbound = || {
            Box::new(Outbound {
                possession: ownership,
                heir: node,
                source: id,
                receiver: id,
                services: Vec::new(),
                begun: SessionId { node, boot: ringwork_core::ids::Boot(1), number: 1 },
            })
        };
        Held {
            inbound: (bits & 1 > 0).then_some((ownership, id)),
            outbound: (bits & 2 > 0).then(outbound),
            intent: (bits & 4 > 0).then(outbound),
            lost: bits & 8 > 0,
            ..super::super::first(None, 7)
        }
    }

    proptest! {
        #[test]
        fn after_any_changes_it_is_what_counting_anew_finds(
            mut all in prop::collection::vec(0u8..16, 1..9),
            changes in prop::collection::vec((0usize..9, 0u8..16), 0..20),
        ) {
            let counted = |all: &[u8]| {
                let mut places = Places::new(StoreNonce(7), all.len());
                all.iter().zip(0u16..).for_each(|(bits, n)| places.put(Partition(n), held(*bits)));
                Census::of(&places)
            };
            let mut census = counted(&all);
            for (place, now) in changes {
                let place = place % all.len();
                census.change(&held(all[place]), &held(now));
                all[place] = now;
            }
            prop_assert_eq!(census, counted(&all));
            prop_assert_eq!(census.lost, all.iter().filter(|bits| **bits & 8 > 0).count());
        }
    }
}
