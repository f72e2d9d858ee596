//! A partition is never transferred in both directions between two nodes at once. A holder that receives hinted data
//! from the new owner stops its ownership transfer, and restarts it when that data has arrived. Otherwise it would
//! report that it has sent everything while data is still coming in.

use super::{Invariant, Promise};
use crate::world::World;
use ringwork_cluster::context::handoff_monitor::Direction;
use ringwork_core::handoff::Kind;
use ringwork_core::ids::Partition;
use std::collections::BTreeMap;
use std::time::Duration;

/// The time since which both transfers have been running, by machine, life and partition.
#[derive(Default)]
struct TransfersDoNotCross {
    seen: BTreeMap<(u8, u32, Partition), Duration>,
}

/// The time that a cancelled transfer may need to be scheduled and to finish its disk operations.
const ENDS_WITHIN: Duration = Duration::from_millis(500);

inventory::submit!(Promise(|| Box::new(TransfersDoNotCross::default())));

impl Invariant for TransfersDoNotCross {
    fn name(&self) -> &'static str {
        "a partition does not travel both ways between two nodes"
    }

    fn holds(&mut self, world: &World) -> Result<(), String> {
        let mut seen = BTreeMap::new();
        for machine in world.machines.iter().filter(|machine| machine.serves()) {
            let Some(core) = machine.core() else { continue };
            let now = core.clock.moment();
            let running = core.handoff.snapshot().running;

            // A transfer that has sent items was accepted. Unanswered offers do not matter.
            let given = running.iter().filter(|line| {
                line.direction == Direction::Out
                    && line.kind == Kind::Ownership
                    && line.progress.sent.items > 0
            });
            for out in given {
                let back = running.iter().any(|line| {
                    (line.direction, line.kind, line.partition, line.peer)
                        == (Direction::In, Kind::Hinted, out.partition, out.peer)
                });
                if !back {
                    continue;
                }

                let place = (machine.number, machine.starts.get(), out.partition);
                let since = self.seen.get(&place).copied().unwrap_or(now);
                seen.insert(place, since);
                if now > since + ENDS_WITHIN && !machine.was_unwell(since, now) {
                    return Err(format!(
                        "{} has been sending {} to {} for {:?} while that sends it what it kept of it",
                        machine.name(),
                        out.partition,
                        core.name_of(out.peer),
                        now - since
                    ));
                }
            }
        }

        // Only transfers that still cross are kept, so a later crossing is timed from its own start.
        self.seen = seen;
        Ok(())
    }
}
