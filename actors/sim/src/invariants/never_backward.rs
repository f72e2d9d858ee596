//! A node's ring epoch and partition ownership never go backward. This also holds across restarts, since a node
//! persists its ring before it acts on it. The check starts over when a node loses its ring file, which may contain
//! changes that no other node knows yet.

use super::{Invariant, Promise};
use crate::world::World;
use ringwork_core::cluster::membership::Ownership;
use ringwork_core::ids::ClusterId;
use std::collections::BTreeMap;

/// The node's cluster, and how often its ring file has been lost.
type Life = (ClusterId, u64);

#[derive(Default)]
struct NeverBackward {
    /// By machine: its life; in that life the epoch, and ownership by partition.
    known: BTreeMap<u8, (Life, u64, Vec<Ownership>)>,
}

inventory::submit!(Promise(|| Box::new(NeverBackward::default())));

impl Invariant for NeverBackward {
    fn name(&self) -> &'static str {
        "what a node knows never goes backward"
    }

    fn holds(&mut self, world: &World) -> Result<(), String> {
        for machine in &world.machines {
            let Some(core) = machine.core() else { continue };
            let view = core.ring.load();
            let state = view.state();
            let life = (state.cluster(), machine.rings_lost.get());
            let now = (life, state.target().key().epoch, state.ownership().to_vec());
            let before = self.known.insert(machine.number, now.clone());
            // The check starts over when a node joins another cluster.
            let Some((_, epoch, ownership)) = before.filter(|(life, ..)| *life == now.0) else { continue };
            if now.1 < epoch {
                return Err(format!("n{} went from epoch {epoch} to {}", machine.number, now.1));
            }
            for (partition, (was, is)) in ownership.iter().zip(&now.2).enumerate() {
                if is < was {
                    return Err(format!(
                        "n{}, partition {partition}: from {was:?} to {is:?}",
                        machine.number
                    ));
                }
            }
        }
        Ok(())
    }
}
