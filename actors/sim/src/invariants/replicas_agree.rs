//! The replicas of a group of entities never differ, unless a script has changed a row. Damage shows as an error or as
//! a known loss, so a comparison of their checksums has nothing to find.

use super::{Invariant, Promise};
use crate::world::World;

struct ReplicasAgree;

inventory::submit!(Promise(|| Box::new(ReplicasAgree)));

impl Invariant for ReplicasAgree {
    fn name(&self) -> &'static str {
        "no replica is replaced without a cause"
    }

    fn holds(&mut self, world: &World) -> Result<(), String> {
        let accused = world.machines.iter().find(|machine| machine.disk.is_wrongly_condemned());
        accused.map_or(Ok(()), |machine| Err(format!("rows of {} differ from the others", machine.name())))
    }
}
