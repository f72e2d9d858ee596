//! A complete replica has every write that a holder of its partition has confirmed. That is why its "not found" can be
//! trusted. Checked after ownership changes. Writes confirmed by fallbacks are exempt, since a holder that was seen as
//! down cannot know of them yet. So are copies lost with a disk or in a power loss before the sync.

use super::{Invariant, Promise};
use crate::history::{History, WriteFacts};
use crate::world::World;
use ringwork_core::ids::Partition;
use ringwork_core::module::store::{KeyspaceId, Store};
use std::collections::BTreeSet;
use std::time::Duration;

#[derive(Default)]
struct CompleteHasAll {
    /// As in `confirmed_is_kept`.
    hops: u64,
    looked: Duration,
}

/// The minimum interval between checks, since each scans all data.
const LOOK_PAUSE: Duration = Duration::from_millis(300);

inventory::submit!(Promise(|| Box::new(CompleteHasAll::default())));

fn is_on_two_nodes(facts: &WriteFacts) -> bool {
    let holders = facts.confirmed.iter().map(|(_, name)| name).filter(|name| !facts.stand_ins.contains(name));
    holders.collect::<BTreeSet<_>>().len() >= 2
}

impl Invariant for CompleteHasAll {
    fn name(&self) -> &'static str {
        "a complete replica has what was confirmed in its partition"
    }

    fn holds(&mut self, world: &World) -> Result<(), String> {
        let (hops, now) = (super::confirmed_is_kept::hops(world), world.now());
        // With no other fault, each old disk is rebuilt before the next, so no write of two nodes is lost.
        let is_rebuilt = world.plan().faults == ["set-back"];
        if (hops <= self.hops && !is_rebuilt) || now < self.looked + LOOK_PAUSE {
            return Ok(());
        }
        (self.hops, self.looked) = (hops, now);

        let history = world.history.borrow();
        let forgets = history.forgets();
        let writes: Vec<_> = history
            .writes()
            .into_iter()
            .filter(|(_, facts)| {
                facts.acknowledged.is_some()
                    && !facts.deleted
                    && !History::may_be_forgotten(facts, &forgets)
                    && (!history.wiped_since(facts) || is_rebuilt && is_on_two_nodes(facts))
            })
            .collect();

        let service = &world.around.service;
        if service.name() != "chat" {
            return Ok(()); // its items are not single writes
        }

        for machine in world.machines.iter().filter(|machine| machine.serves()) {
            let Some(core) = machine.core().filter(|core| !core.is_outside()) else { continue };
            let view = core.ring.load();
            let store = &machine.disk.memory;
            let keyspaces = store.keyspaces().unwrap_or_default();

            for partition in view.state().held_by(core.id).filter(|p| !view.incomplete().contains(p)) {
                let due = |facts: &WriteFacts| {
                    let by_holder = |name: &String| !facts.stand_ins.contains(name);
                    let sure = history.places_due(facts).any(|place| place == partition.0);
                    let confirmed = &facts.confirmed;
                    sure && confirmed.iter().any(|(of, name)| *of == partition.0 && by_holder(name))
                };
                let mut missing: BTreeSet<u64> =
                    writes.iter().filter(|(_, facts)| due(facts)).map(|(serial, _)| *serial).collect();
                if missing.is_empty() {
                    continue;
                }

                for keyspace in &keyspaces {
                    let KeyspaceId::Vnode { partition: of, generation, .. } = keyspace else { continue };
                    if *of == partition {
                        let items = service.items(store, partition, *generation);
                        let serials = items.values().flat_map(|items| items.values());
                        for serial in serials.filter_map(|item| service.serial_of(item)) {
                            missing.remove(&serial);
                        }
                    }
                }

                if let Some(serial) = missing.first() {
                    let facts = writes.iter().find(|(other, _)| other == serial).map(|(_, facts)| facts);
                    return Err(format!(
                        "{} answers for {} and has not {serial}: {facts:?}",
                        machine.name(),
                        Partition(partition.0),
                    ));
                }
            }
        }
        Ok(())
    }
}
