//! A wall clock is set forward or back: by up to ten minutes, by an hour, as with a wrong time zone, or by years.

use super::{Evidence, Fault, Happening, Kind, between};
use crate::world::World;
use ringwork_core::module::testing::Draw;
use std::rc::Rc;

const HOUR_MS: i64 = 3_600_000;
const YEAR_MS: i64 = 365 * 24 * HOUR_MS;

struct ClockJump;

inventory::submit!(Kind(&ClockJump));

impl Fault for ClockJump {
    fn name(&self) -> &'static str {
        "clock-jump"
    }

    fn is_seen_in(&self, evidence: &Evidence) -> bool {
        evidence.get("clocks set").is_some_and(|count| *count > 0)
    }

    fn happen<'a>(&'a self, world: &'a Rc<World>, draw: &'a mut Draw) -> Happening<'a> {
        Box::pin(async move {
            let number = 1 + draw.below(u64::from(world.plan().nodes())) as u8;
            let clock = &world.machine(number).clock;
            let skew_ms = match draw.below(8) {
                0 => HOUR_MS,
                1 => -HOUR_MS,
                2 => YEAR_MS * [-2, 1, 10][draw.below(3) as usize],
                _ => draw.below(1_200_001) as i64 - 600_000,
            };
            world.note(&format!("the clock of n{number} is set {skew_ms} ms wrong"));
            clock.set_skew_ms(skew_ms);
            world.count("clocks set");
            world.while_faults(between(draw, 1000, 10_000)).await;
            true
        })
    }
}
