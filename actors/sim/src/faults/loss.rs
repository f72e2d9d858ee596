//! All links lose packets, which are retransmitted and arrive late.

use super::{Evidence, Fault, Happening, Kind, between};
use crate::network::LinkQuality;
use crate::world::World;
use ringwork_core::module::testing::Draw;
use std::rc::Rc;

struct Loss;

inventory::submit!(Kind(&Loss));

impl Fault for Loss {
    fn name(&self) -> &'static str {
        "loss"
    }

    fn is_seen_in(&self, evidence: &Evidence) -> bool {
        evidence.get("packets lost").is_some_and(|count| *count > 0)
    }

    fn happen<'a>(&'a self, world: &'a Rc<World>, draw: &'a mut Draw) -> Happening<'a> {
        Box::pin(async move {
            let lost_per_thousand = 10 + draw.below(290);
            world.note(&format!("{lost_per_thousand} of 1000 packets are lost"));
            world.around.network.set_weather(LinkQuality { lost_per_thousand, ..LinkQuality::default() });
            world.while_faults(between(draw, 500, 10_000)).await;
            world.note("no packets are lost");
            world.around.network.set_weather(LinkQuality::default());
            true
        })
    }
}
