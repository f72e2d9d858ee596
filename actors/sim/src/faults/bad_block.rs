//! Some neighbouring rows of one keyspace cannot be read any more. A read meets them, or the next check of the tables,
//! which may come after a restart. The oracle treats this like a lost disk.

use super::{Evidence, Fault, Happening, Kind, between};
use crate::history::MachineEvent;
use crate::world::World;
use ringwork_core::module::testing::Draw;
use std::rc::Rc;

struct BadBlock;

inventory::submit!(Kind(&BadBlock));

impl Fault for BadBlock {
    fn name(&self) -> &'static str {
        "bad-block"
    }

    fn is_seen_in(&self, evidence: &Evidence) -> bool {
        evidence.get("blocks damaged").is_some_and(|count| *count > 0)
    }

    fn happen<'a>(&'a self, world: &'a Rc<World>, draw: &'a mut Draw) -> Happening<'a> {
        Box::pin(async move {
            let sound = world.copies_are_sound();
            let Some(number) = draw.pick(&world.healthy()).copied().filter(|_| sound) else { return false };
            let machine = world.machine(number);
            let Some(keyspace) = machine.disk.damage_block(draw) else { return false };
            world.note(&format!("a block of {keyspace} goes bad on n{number}"));
            world.count("blocks damaged");
            world.history.borrow_mut().wipes.push(MachineEvent { node: number, at: world.now() });

            if draw.one_in(3) {
                world.while_faults(between(draw, 0, 2500)).await;
                machine.kill(&world.around).await;
                world.while_faults(between(draw, 100, 2000)).await;
                world.start(number);
            }
            world.while_faults(between(draw, 0, 4000)).await;
            machine.disk.verify_tables();
            true
        })
    }
}
