//! A machine loses its disk and returns as the same node with an empty one, then rebuilds its partitions from the other
//! replicas. The fault is skipped while another node rebuilds or has not had time to sync, because losing copies in
//! quick succession loses data permanently.

use super::{Evidence, Fault, Happening, Kind, between};
use crate::history::MachineEvent;
use crate::world::World;
use ringwork_core::module::testing::Draw;
use std::rc::Rc;

struct Wipe;

inventory::submit!(Kind(&Wipe));

impl Fault for Wipe {
    fn name(&self) -> &'static str {
        "wipe"
    }

    fn is_seen_in(&self, evidence: &Evidence) -> bool {
        evidence.get("disks lost").is_some_and(|count| *count > 0)
    }

    fn happen<'a>(&'a self, world: &'a Rc<World>, draw: &'a mut Draw) -> Happening<'a> {
        Box::pin(async move {
            let healthy = world.healthy();
            let sound = world.copies_are_sound();
            let Some(number) = draw.pick(&healthy).copied().filter(|_| sound) else { return false };
            let at = world.now();
            world.history.borrow_mut().wipes.push(MachineEvent { node: number, at });
            world.count("disks lost");
            // Without its ring, the first seed would found a new cluster or ask itself, and a single node would have no
            // other node to ask.
            let alone = world.invited.borrow().len() < 2;
            world.machine(number).wipe(&world.around, number == 1 || alone || draw.one_in(2)).await;
            world.while_faults(between(draw, 500, 8000)).await;
            world.start(number);
            true
        })
    }
}
