//! All packets of one node are delayed for some seconds, and arrive just before its connections would time out. Its
//! writes therefore reach their replicas after their retries and after newer writes.

use super::{Evidence, Fault, Happening, Kind, between};
use crate::world::World;
use ringwork_core::module::testing::Draw;
use std::rc::Rc;

struct LatePackets;

inventory::submit!(Kind(&LatePackets));

impl Fault for LatePackets {
    fn name(&self) -> &'static str {
        "late-packets"
    }

    fn is_seen_in(&self, evidence: &Evidence) -> bool {
        evidence.get("packets held").is_some_and(|count| *count > 0)
    }

    fn happen<'a>(&'a self, world: &'a Rc<World>, draw: &'a mut Draw) -> Happening<'a> {
        Box::pin(async move {
            let Some(number) = draw.pick(&world.healthy()).copied() else { return false };
            let network = &world.around.network;
            let others = || (1..=world.plan().nodes()).filter(move |other| *other != number);
            world.note(&format!("the packets of n{number} are held up"));
            others().for_each(|other| network.cut(number, other));

            world.while_faults(between(draw, 3000, 4000)).await;
            world.note(&format!("the packets of n{number} arrive"));
            others().for_each(|other| network.mend_at_once(number, other));
            true
        })
    }
}
