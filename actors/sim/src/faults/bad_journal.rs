//! A node comes back with a hole in its journal, or without its end, although these records may have been synced. The
//! oracle treats this like a lost disk.

use super::{Evidence, Fault, Happening, Kind, between};
use crate::disk::JournalDamage;
use crate::history::MachineEvent;
use crate::world::World;
use ringwork_core::module::testing::Draw;
use std::rc::Rc;
use std::time::Duration;

struct BadJournal {
    /// A second node has missed the last writes, and a third one is down afterwards. The first two are then a majority
    /// that lacks them.
    is_worst_moment: bool,
}

inventory::submit!(Kind(&BadJournal { is_worst_moment: false }));
inventory::submit!(Kind(&BadJournal { is_worst_moment: true }));

/// Damages one of the last `records` of the journal. The node stays down.
async fn damage(world: &World, number: u8, records: usize, draw: &mut Draw) {
    let machine = world.machine(number);
    let back = draw.below(records.clamp(1, machine.disk.journal_records().max(1)) as u64) as usize;
    let hole = if back.is_multiple_of(3) { JournalDamage::Hole } else { JournalDamage::WideHole };
    let how = if draw.one_in(2) { hole } else { JournalDamage::Cut };

    world.count("journals damaged");
    world.history.borrow_mut().wipes.push(MachineEvent { node: number, at: world.now() });
    machine.damage_journal(&world.around, back, how, !draw.one_in(3)).await;
}

async fn at_worst_moment(world: &World, victim: u8, draw: &mut Draw) -> bool {
    let mut others = world.healthy();
    others.retain(|other| *other != victim);
    let Some(lagging) = draw.pick(&others).copied() else { return false };
    others.retain(|other| *other != lagging);
    let Some(down) = draw.pick(&others).copied() else { return false };

    // The entry keeps other faults from taking a second disk meanwhile.
    let begun = world.now();
    world.history.borrow_mut().wipes.push(MachineEvent { node: victim, at: begun });
    let network = &world.around.network;
    let pairs = || (1..=world.plan().nodes()).flat_map(|other| [(lagging, other), (other, lagging)]);
    world.note(&format!("n{lagging} is cut off"));
    pairs().filter(|(from, to)| from != to).for_each(|(from, to)| network.cut(from, to));

    let commits = world.machine(victim).disk.commits();
    world.while_faults(between(draw, 1000, 4000)).await;
    let has_lost_power = world.history.borrow().power_losses.last().is_some_and(|loss| loss.at >= begun);
    let can_go_on = world.down() == 0 && !has_lost_power && world.around.service.can_lose_a_disk(world);
    if can_go_on {
        let records = world.machine(victim).disk.commits().saturating_sub(commits);
        world.machine(down).kill(&world.around).await;
        damage(world, victim, records as usize, draw).await;
    }
    pairs().for_each(|(from, to)| network.mend(from, to));

    if can_go_on {
        world.start(victim);
        world.while_faults(Duration::from_secs(4) + between(draw, 0, 6000)).await;
        world.start(down);
    }
    can_go_on
}

impl Fault for BadJournal {
    fn name(&self) -> &'static str {
        if self.is_worst_moment { "bad-journal-while-away" } else { "bad-journal" }
    }

    fn is_seen_in(&self, evidence: &Evidence) -> bool {
        evidence.get("journals damaged").is_some_and(|count| *count > 0)
    }

    fn happen<'a>(&'a self, world: &'a Rc<World>, draw: &'a mut Draw) -> Happening<'a> {
        Box::pin(async move {
            let sound = world.copies_are_sound();
            let Some(number) = draw.pick(&world.healthy()).copied().filter(|_| sound) else { return false };
            if self.is_worst_moment {
                return at_worst_moment(world, number, draw).await;
            }

            damage(world, number, if draw.one_in(2) { 8 } else { usize::MAX }, draw).await;
            world.while_faults(between(draw, 100, 4000)).await;
            world.start(number);
            true
        })
    }
}
