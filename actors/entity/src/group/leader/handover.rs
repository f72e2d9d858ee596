//! When a leader that should pass its group on waits for its steps and effects. The next leader would repeat them.
//!
//! Meanwhile it serves calls, but begins no further steps or effects. These rules do no I/O.

use ringwork_cluster::context::draining::{Draining, Unfinished};
use ringwork_platform::time::Moment;
use std::rc::Rc;
use std::time::Duration;

/// A successor that falls behind for a moment does not end the wait.
const WISH_LASTS: Duration = Duration::from_secs(1);
/// A needed handover interrupts what takes longer. When the node stops, its grace period applies instead.
const NEEDED_WITHIN: Duration = Duration::from_secs(30);
/// A handover that only balances the load is postponed after this time, so that new steps do not wait for long.
const OPTIONAL_WITHIN: Duration = Duration::from_secs(10);
const POSTPONED_FOR: Duration = Duration::from_secs(120);

/// Why another node should lead.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wish {
    /// It is the group's preferred node.
    Optional,
    /// It has a newer program, or this node gives the group up.
    Needed,
    /// This node is about to stop.
    Stop,
}

/// A step or an effect, from its start until its result is stored.
pub(super) struct Underway {
    _of_group: Rc<()>,
    _of_node: Unfinished,
}

#[derive(Default)]
pub(super) struct Handover {
    underway: Rc<()>,
    waits_since: Option<Moment>,
    wished_at: Moment,
    postponed_until: Moment,
    is_overdue: bool,
}

impl Handover {
    /// Counts a step or an effect. Ask [`Self::allows_more`] afterwards.
    pub(super) fn count(&self, draining: &Draining) -> Underway {
        Underway { _of_group: self.underway.clone(), _of_node: draining.count() }
    }

    pub(super) fn allows_more(&self, draining: &Draining) -> bool {
        self.waits_since.is_none() && !draining.has_begun()
    }

    pub(super) fn has_to_wait(&self) -> bool {
        Rc::strong_count(&self.underway) > 1 && !self.is_overdue
    }

    pub(super) fn advance(&mut self, wish: Option<Wish>, now: Moment) {
        let Some(wish) = wish.filter(|wish| *wish != Wish::Optional || now >= self.postponed_until) else {
            if self.waits_since.take_if(|_| now > self.wished_at + WISH_LASTS).is_some() {
                self.is_overdue = false;
            }
            return;
        };

        self.wished_at = now;
        let waited = now.saturating_sub(*self.waits_since.get_or_insert(now));
        self.is_overdue = wish == Wish::Needed && waited > NEEDED_WITHIN;
        if wish == Wish::Optional && waited > OPTIONAL_WITHIN {
            self.waits_since = None;
            self.postponed_until = now + POSTPONED_FOR;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_needed_handover_interrupts_a_long_step() {
        for (wish, waits, allows_more) in
            [(Wish::Optional, true, true), (Wish::Needed, false, false), (Wish::Stop, true, false)]
        {
            let draining = Draining::default();
            let mut handover = Handover::default();
            let step = handover.count(&draining);

            handover.advance(Some(wish), Duration::ZERO);
            assert!(handover.has_to_wait() && !handover.allows_more(&draining));

            (1..60).for_each(|second| handover.advance(Some(wish), Duration::from_secs(second)));
            assert_eq!((handover.has_to_wait(), handover.allows_more(&draining)), (waits, allows_more));

            drop(step);
            handover.advance(None, Duration::from_secs(70));
            assert!(!handover.has_to_wait() && handover.allows_more(&draining));
        }
    }
}
