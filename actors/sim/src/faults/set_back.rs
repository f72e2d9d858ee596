//! A node is restarted on an old snapshot of its whole disk. It lacks the later writes, and its vnodes' counters are
//! behind the dots that other nodes have seen. The oracle treats this like a lost disk.

use super::{Evidence, Fault, Happening, Kind, between};
use crate::history::MachineEvent;
use crate::world::World;
use ringwork_core::module::testing::Draw;
use std::rc::Rc;

struct SetBack {
    /// The snapshot is of the node's last run, and is rolled back in place. No file shows that it is old.
    within_run: bool,
}

inventory::submit!(Kind(&SetBack { within_run: false }));
inventory::submit!(Kind(&SetBack { within_run: true }));

impl Fault for SetBack {
    fn name(&self) -> &'static str {
        if self.within_run { "snapshot" } else { "set-back" }
    }

    fn is_seen_in(&self, evidence: &Evidence) -> bool {
        evidence.get("disks set back").is_some_and(|count| *count > 0)
    }

    fn happen<'a>(&'a self, world: &'a Rc<World>, draw: &'a mut Draw) -> Happening<'a> {
        Box::pin(async move {
            let healthy = world.healthy();
            let Some(number) = draw.pick(&healthy).copied().filter(|_| world.down() < 1) else {
                return false;
            };
            if !self.within_run {
                world.machine(number).kill(&world.around).await;
            }
            let copy = world.machine(number).disk.copy();
            world.start(number);
            world.while_faults(between(draw, 4000, 12_000)).await;
            if !world.healthy().contains(&number) || !world.copies_are_sound() {
                return true;
            }
            let at = world.now();
            world.history.borrow_mut().wipes.push(MachineEvent { node: number, at });
            world.count("disks set back");
            world.machine(number).set_back(&world.around, &copy, self.within_run || draw.one_in(2)).await;
            world.while_faults(between(draw, 100, 4000)).await;
            world.start(number);
            true
        })
    }
}
