//! A degraded read, for which too few replicas were complete, asks every node that may have data. So it returns all
//! acknowledged writes if all nodes see each other, are connected, and answer in time.

use super::complete_reads_see_all::lacks;
use super::{Invariant, Promise};
use crate::history::{NewlyEnded, Outcome, Record};
use crate::world::World;
use ringwork_net::Channel;
use std::collections::BTreeSet;
use std::time::Duration;

#[derive(Default)]
struct DegradedReads {
    reads: NewlyEnded,
    /// The last time at which two nodes had no connection. They may still see each other as up through a third node.
    apart: Duration,
}

fn all_are_connected(world: &World) -> bool {
    let cores =
        || world.machines.iter().filter(|machine| machine.serves()).filter_map(|machine| machine.core());
    cores().all(|core| {
        let Some(network) = core.network() else { return false };
        let mut others = cores().filter(|other| other.id != core.id);
        others.all(|other| Channel::ALL.into_iter().all(|channel| network.is_connected(other.id, channel)))
    })
}

/// A read that took longer may have given up on a node as unreachable.
const ALL_ANSWERED_WITHIN: Duration = Duration::from_millis(900);
/// The time that all nodes need to learn which nodes have hinted data.
const KNOWN_AFTER: Duration = Duration::from_secs(3);

inventory::submit!(Promise(|| Box::new(DegradedReads::default())));

impl Invariant for DegradedReads {
    fn name(&self) -> &'static str {
        "a degraded read shows what anybody has"
    }

    fn holds(&mut self, world: &World) -> Result<(), String> {
        if !all_are_connected(world) {
            self.apart = world.now();
        }
        let history = world.history.borrow();
        let ended = self.reads.of(&history);
        let Some(since) = world.all_up_since() else { return Ok(()) };
        let counts = |record: &&Record| {
            matches!(record.outcome, Some(Outcome::Read { degraded: true, .. }))
                && since.max(self.apart) + KNOWN_AFTER <= record.begun
                && record.ended.is_some_and(|ended| ended <= record.begun + ALL_ANSWERED_WITHIN)
        };
        let reads: Vec<&Record> = ended.into_iter().filter(counts).collect();
        if reads.is_empty() {
            return Ok(());
        }
        let keys: BTreeSet<&str> = reads.iter().map(|read| read.operation.key()).collect();
        let (writes, forgets) = (history.writes_where(|key| keys.contains(key)), history.forgets());
        for read in reads {
            let before = read.begun.saturating_sub(KNOWN_AFTER);
            if let Some(what) = lacks(&history, read, &writes, &forgets, true, before) {
                return Err(what);
            }
        }
        Ok(())
    }
}
