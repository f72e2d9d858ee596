//! A node joins and leaves again while partitions are still being transferred to it, and one sender learns of both
//! changes late. The node therefore hands data back to nodes that are still sending.

use super::{Evidence, Fault, Happening, Kind, between};
use crate::faults::membership::{spare, take_in};
use crate::world::World;
use ringwork_cluster::cluster::administration::Change;
use ringwork_cluster::context::handoff_monitor::Direction;
use ringwork_core::module::testing::Draw;
use std::rc::Rc;
use std::time::Duration;

struct ToAndFro;

inventory::submit!(Kind(&ToAndFro));

/// The maximum number of polls for a running transfer, and their interval.
const LOOKS: usize = 2000;
const LOOK_PAUSE: Duration = Duration::from_millis(1);

impl Fault for ToAndFro {
    fn name(&self) -> &'static str {
        "to-and-fro"
    }

    fn is_seen_in(&self, evidence: &Evidence) -> bool {
        evidence.get("stalled givers").is_some_and(|count| *count > 0)
    }

    fn happen<'a>(&'a self, world: &'a Rc<World>, draw: &'a mut Draw) -> Happening<'a> {
        Box::pin(async move {
            let claimant = world.machines.iter().find_map(|machine| {
                let status = world.status(machine.number)?;
                status.claimant.as_ref()?.trim_start_matches('n').parse::<u8>().ok()
            });
            let (Some(number), Some(at)) = (spare(world), claimant.filter(|at| world.healthy().contains(at)))
            else {
                return false;
            };
            let joins = take_in(world, draw, at, number, None);
            let (joined, giver) = futures_util::future::join(joins, slow_a_giver(world, at, number)).await;
            let Some(giver) = giver.filter(|_| joined) else { return joined };
            world.count("stalled givers");
            // Let the sender send all that it can without an acknowledgement.
            world.while_faults(between(draw, 10, 250)).await;
            let _ = world.change(at, Change::Leave { node: Some(format!("n{number}")) }).await;

            // A plan and a commit ask all members for their disks, and would wait for one that is stalled. The stall
            // also holds up the news of the commit, which is still on its way.
            world.note(&format!("n{giver} hears nothing for a while"));
            world.around.network.stall_towards(giver, 2000, 4000);
            world.while_faults(between(draw, 2000, 6000)).await;
            world.around.network.set_late_answers(giver, number, false);
            true
        })
    }
}

/// Waits until a node other than the claimant has a transfer to the new node, and delays the answers to it.
async fn slow_a_giver(world: &Rc<World>, claimant: u8, to: u8) -> Option<u8> {
    for _ in 0..LOOKS {
        let giver = world.machines.iter().filter(|machine| machine.number != claimant).find(|machine| {
            let Some(core) = machine.core() else { return false };
            let running = core.handoff.snapshot().running;
            running
                .iter()
                .any(|line| line.direction == Direction::Out && *core.name_of(line.peer) == *format!("n{to}"))
        });
        if let Some(giver) = giver {
            world.note(&format!("n{} gives to n{to}, and gets late answers", giver.number));
            world.around.network.set_late_answers(giver.number, to, true);
            return Some(giver.number);
        }
        world.while_faults(LOOK_PAUSE).await;
        if !world.faults_on() {
            return None;
        }
    }
    None
}
