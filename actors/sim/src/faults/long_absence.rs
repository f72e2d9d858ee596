//! A node is away for longer than the tombstones of a run are kept.

use super::{Evidence, Fault, Happening, Kind, between};
use crate::world::World;
use ringwork_core::module::testing::Draw;
use std::rc::Rc;

struct LongAbsence;

inventory::submit!(Kind(&LongAbsence));

impl Fault for LongAbsence {
    fn name(&self) -> &'static str {
        "long-absence"
    }

    fn is_seen_in(&self, evidence: &Evidence) -> bool {
        evidence.get("restarts").is_some_and(|count| *count > 0)
    }

    fn happen<'a>(&'a self, world: &'a Rc<World>, draw: &'a mut Draw) -> Happening<'a> {
        Box::pin(async move {
            let healthy = world.healthy();
            let Some(number) = draw.pick(&healthy).copied().filter(|_| world.down() == 0) else {
                return false;
            };
            world.machine(number).kill(&world.around).await;
            world.while_faults(between(draw, 25_000, 30_000)).await;
            world.start(number);
            true
        })
    }
}
