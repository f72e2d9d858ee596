//! Message ids follow the time on which most members agree. One wrong clock must not sort messages before positions
//! that readers have passed, or after messages that are sent later. Checked only in runs where clock skew is the only
//! fault, since an isolated or newly started node has only its own clock.

use ringwork::chat::MessageId;
use ringwork::chat::id::IdKind;
use ringwork_sim::clock::BEGIN_MS;
use ringwork_sim::history::NewlyEnded;
use ringwork_sim::invariants::{Invariant, Promise};
use ringwork_sim::world::World;
use std::time::Duration;

/// Far less than the skew of the wrong clock, and more than a send with its retries takes.
const DIFFERENCE_MS_MAX: i64 = 60_000;

#[derive(Default)]
struct IdsKeepUp(NewlyEnded);

inventory::submit!(Promise(|| Box::new(IdsKeepUp::default())));

impl Invariant for IdsKeepUp {
    fn name(&self) -> &'static str {
        "ids go by the time of most members"
    }

    fn holds(&mut self, world: &World) -> Result<(), String> {
        let plan = world.plan();
        let right = plan.skews_ms.iter().filter(|skew| skew.abs() < DIFFERENCE_MS_MAX / 2).count();
        if plan.service != "chat" || !plan.faults.is_empty() || 2 * right <= usize::from(plan.nodes()) {
            return Ok(());
        }
        let history = world.history.borrow();
        for record in self.0.of(&history) {
            let id: Option<MessageId> = record.id().and_then(|id| id.parse().ok());
            let Some(id) = id.filter(|id| id.kind() == IdKind::Server) else { continue };
            let at_ms = |moment: Duration| BEGIN_MS + moment.as_millis() as i64;
            let (begun, ended) = (at_ms(record.begun), at_ms(record.ended.unwrap_or_default()));
            let time_ms = id.time_ms() as i64;
            if !(begun - DIFFERENCE_MS_MAX..=ended + DIFFERENCE_MS_MAX).contains(&time_ms) {
                return Err(format!("n{} gave an id that is {} ms off", record.node, time_ms - begun));
            }
        }
        Ok(())
    }
}
