//! A machine is lost permanently and is removed or replaced by force. The new holders rebuild its partitions from the
//! other replicas. Like a disk loss, this fault is skipped while another machine's copies are missing.

use super::{Evidence, Fault, Happening, Kind, between};
use crate::history::MachineEvent;
use crate::world::World;
use ringwork_cluster::cluster::administration::Change;
use ringwork_core::module::testing::Draw;
use std::rc::Rc;
use std::time::Duration;

struct Gone {
    /// The machine is only cut off, from clients too. It is reachable again after its removal, and must then end.
    is_alive: bool,
}

inventory::submit!(Kind(&Gone { is_alive: false }));
inventory::submit!(Kind(&Gone { is_alive: true }));

/// How often the operator tries the change before the machine is brought back. An attempt fails if not all nodes see
/// the machine as down yet, or if the claimant is unreachable.
const ATTEMPTS: usize = 30;

impl Fault for Gone {
    fn name(&self) -> &'static str {
        if self.is_alive { "removed-alive" } else { "gone" }
    }

    fn is_seen_in(&self, evidence: &Evidence) -> bool {
        evidence.get("machines removed").is_some_and(|count| *count > 0)
    }

    fn happen<'a>(&'a self, world: &'a Rc<World>, draw: &'a mut Draw) -> Happening<'a> {
        Box::pin(async move {
            let healthy = world.healthy();
            let invited = world.invited.borrow().clone();
            // Node 1 is the seed of all others, and three nodes must remain.
            let victims: Vec<u8> = healthy.iter().copied().filter(|number| *number != 1).collect();
            let unsound = invited.len() < 5 || !world.copies_are_sound();
            let Some(victim) = draw.pick(&victims).copied().filter(|_| !unsound) else { return false };
            let spare = (1..=world.plan().nodes()).find(|number| world.machine(*number).starts.get() == 0);

            let at = world.now();
            world.history.borrow_mut().wipes.push(MachineEvent { node: victim, at });
            world.invited.borrow_mut().retain(|number| *number != victim);

            let network = &world.around.network;
            let others = || (1..=world.plan().nodes()).filter(|other| *other != victim);
            let links = || others().flat_map(|other| [(victim, other), (other, victim)]);
            let reconnect =
                || links().filter(|_| self.is_alive).for_each(|(from, to)| network.mend(from, to));
            if self.is_alive {
                world.note(&format!("n{victim} is cut off"));
                links().for_each(|(from, to)| network.cut(from, to));
            } else {
                world.machine(victim).kill(&world.around).await;
            }

            let old = format!("n{victim}");
            let change = match spare.filter(|_| draw.one_in(2)) {
                Some(new) => {
                    world.invited.borrow_mut().push(new);
                    world.start(new);
                    Change::ForceReplace { old, new: format!("n{new}") }
                }
                None => Change::ForceRemove { node: old },
            };

            for _ in 0..ATTEMPTS {
                world.while_faults(between(draw, 300, 1500)).await;
                let at = draw.pick(&world.healthy()).copied().filter(|at| *at != victim);
                if let Some(at) = at
                    && world.change(at, change.clone()).await.is_ok()
                {
                    // If the node was restarted meanwhile, the writes that it accepted are lost too.
                    let at = world.now();
                    world.history.borrow_mut().wipes.push(MachineEvent { node: victim, at });
                    world.count("machines removed");
                    world.while_faults(between(draw, 0, 4000)).await;
                    reconnect();
                    return true;
                }
                if !world.faults_on() {
                    break;
                }
            }

            // The change did not succeed in time, or its reply was lost. The machine returns with its data, but may
            // still be removed later, together with the writes that it accepts until then.
            let at = world.now() + Duration::from_secs(60);
            world.history.borrow_mut().wipes.push(MachineEvent { node: victim, at });
            if self.is_alive {
                // Clients come back only when it has found the others again.
                reconnect();
                tokio::time::sleep(Duration::from_secs(10)).await;
            }
            world.invited.borrow_mut().push(victim);
            world.start(victim);
            true
        })
    }
}
