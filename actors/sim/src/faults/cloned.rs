//! A machine is cloned with its disk, and the clone is started while the original runs. The clone must detect the
//! original and exit before it serves anything. A clone that cannot reach the original looks like a node that has moved
//! with an old copy of its disk; `set_back` covers old copies.

use super::{Evidence, Fault, Happening, Kind, between};
use crate::machine::Machine;
use crate::network::LinkQuality;
use crate::world::World;
use ringwork_core::module::testing::Draw;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

/// How long to wait for the clone to exit.
const ENDS_WITHIN: Duration = Duration::from_secs(1);
/// Shorter than a start takes, so that the clone is switched off in time if another fault strikes the original.
const LOOK_EVERY: Duration = Duration::from_millis(1);

struct Cloned;

inventory::submit!(Kind(&Cloned));

impl Fault for Cloned {
    fn name(&self) -> &'static str {
        "cloned"
    }

    fn is_seen_in(&self, evidence: &Evidence) -> bool {
        evidence.get("clones refused").is_some_and(|count| *count > 0)
    }

    fn happen<'a>(&'a self, world: &'a Rc<World>, draw: &'a mut Draw) -> Happening<'a> {
        Box::pin(async move {
            let Some(number) = draw.pick(&world.healthy()).copied() else { return false };
            let clone = world.machine(number).cloned();
            world.while_faults(between(draw, 0, 3000)).await;

            let network = &world.around.network;
            if !world.faults_on() || !world.healthy().contains(&number) || network.listens(clone.number) {
                return false;
            }
            network.set_local_weather(clone.number, number, Some(LinkQuality::default()));
            network.set_local_weather(number, clone.number, Some(LinkQuality::default()));
            world.note(&format!("a clone of n{number} is switched on"));
            clone.start(&world.around, Vec::new());
            watch(world, number, &clone).await;
            clone.kill(&world.around).await;
            true
        })
    }
}

/// Waits for the clone to exit, as long as the original is healthy.
async fn watch(world: &World, original: u8, clone: &Machine) {
    let begun = world.now();
    while world.healthy().contains(&original) && !world.machine(original).was_unwell(begun, world.now()) {
        match clone.ended() {
            Some(why) if why.contains("identity of this node") => return world.count("clones refused"),
            Some(why) => {
                return world.breaks(format!("a clone of n{original} ended for another reason: {why}"));
            }
            None if clone.core().is_some() => {
                return world.breaks(format!("a clone of n{original} runs beside the original"));
            }
            // Another fault holds up the packets to the original.
            None if world.now() > begun + ENDS_WITHIN => return,
            None => sleep(LOOK_EVERY).await,
        }
    }
}
