//! Deletes expired items and old removals. A pass scans all items of the vnode, in steps on the worker pool, and only
//! when something can be deleted.

use super::{ItemModule, ItemsCommand, OfItems};
use crate::limits::SCAN_STEP_ITEMS_MAX;
use crate::module::item::record::{ENDED_KEPT, Record};
use crate::module::keyspace::items::{Items, ItemsError};
use crate::module::store::{Flow, KeyRange};
use crate::module::vnode::{After, Item, Outcome, Turn};
use crate::wire::blob::Blob;
use serde::{Deserialize, Serialize};
use std::ops::Bound;
use std::time::Duration;

/// How often the vnode checks whether a pass is due.
pub(super) const EVERY: Duration = Duration::from_secs(60);
/// The pause between two steps of a pass.
const BETWEEN_STEPS: Duration = Duration::from_millis(100);

/// A step of the vnode's own work.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Sweep {
    /// Begins a pass if something is due.
    Look,
    /// Scans the next items.
    Step {
        /// Those after this key.
        after: Option<Blob>,
        /// When the first of the items before them is due.
        next_ms: u64,
    },
    /// Deletes what a step has found.
    Delete {
        /// Stored keys.
        due: Vec<Blob>,
        /// Where the step has ended; `None` at the end of the pass.
        after: Option<Blob>,
        /// See [`Sweep::Step`].
        next_ms: u64,
    },
}

impl<M: ItemModule> OfItems<M> {
    pub(super) fn sweep(
        &mut self,
        sweep: Sweep,
        turn: &mut Turn<'_, Self>,
    ) -> Result<Outcome<Self>, ItemsError> {
        let horizon = self.horizon;
        let now_ms = horizon.confirmed_ms;
        let (after, next_ms) = match sweep {
            Sweep::Look if now_ms < self.due_ms => {
                turn.later(EVERY, ItemsCommand::Sweep(Sweep::Look));
                return Ok(Outcome::Nothing);
            }
            Sweep::Look => {
                // Writes during the pass lower this again, and so does the result of the pass.
                self.due_ms = u64::MAX;
                (None, u64::MAX)
            }
            Sweep::Step { after, next_ms } => (after, next_ms),
            Sweep::Delete { due, after, next_ms } => {
                for key in due {
                    let stored = self.items.get(&key)?;
                    if let Some(record) = stored.filter(|record| record.is_due(horizon)) {
                        self.items.forget(&record);
                    }
                }

                let (pause, next) = match after {
                    Some(after) => (BETWEEN_STEPS, Sweep::Step { after: Some(after), next_ms }),
                    None => {
                        // Keep passes some minutes apart, so that not every due item causes a scan.
                        let next_ms = next_ms.max(now_ms.saturating_add(ENDED_KEPT.as_millis() as u64 / 2));
                        self.due_ms = self.due_ms.min(next_ms);
                        (EVERY, Sweep::Look)
                    }
                };
                turn.later(pause, ItemsCommand::Sweep(next));
                return Ok(Outcome::Nothing);
            }
        };

        Ok(Outcome::Offload(Box::new(move |snapshot| {
            let start = after.map_or(Bound::Unbounded, |after| Bound::Excluded(after.0));
            let mut due = Vec::new();
            let mut last = None;
            let mut visited = 0;
            let mut next_ms = next_ms;
            Items::fold(snapshot, &KeyRange { start, end: Bound::Unbounded }, &mut |record: Record<
                M::Item,
            >| {
                visited += 1;
                match record.due_ms() {
                    Some(_) if record.is_due(horizon) => due.push(record.key().into()),
                    Some(due_ms) => next_ms = next_ms.min(due_ms),
                    None => {}
                }
                if visited < SCAN_STEP_ITEMS_MAX {
                    return Flow::Continue(());
                }
                last = Some(record.key().into());
                Flow::Break(())
            })?;
            Ok(After::Command(ItemsCommand::Sweep(Sweep::Delete { due, after: last, next_ms })))
        })))
    }
}
