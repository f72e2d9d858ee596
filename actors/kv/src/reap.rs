//! The handling of deleted objects: when the tombstones of an object are removed, so that only its history is left (the
//! object is *buried*), and when the history is forgotten, too. This module does not know whether all replicas have
//! received the delete. That is why the history is kept for a long time.
//!
//! Burying is a change that merges like any other. The vnode that has written the tombstone buries the object soon, and
//! sends the result to the replicas. A replica that has not received it still has the tombstone, but nothing that the
//! buried object lacks.
//!
//! Forgetting does not merge. Each replica forgets objects that died before its *horizon*, which moves in steps and
//! never back. It does not merge dead states of such objects again. So replicas with different horizons do not keep
//! sending them to each other. The horizon is [`crate::KvConfig::tombstone_keep`] behind the cluster's stable time,
//! so no replica, hint or transfer still has the value of a forgotten object.
//!
//! Expired values are removed by the confirmed time. If an object only ever had values that expire, a copy that arrives
//! from anywhere has expired too. Such objects have a horizon of their own, which is the stable time itself.
//! Links and streams can lag far behind that, so with them the history is kept as long as any.

use crate::adoption;
use crate::command::KvCommand;
use crate::kv::{DeleteMode, Kv, KvError};
use crate::limits::REAPED_PER_TURN_MAX;
use crate::name::ObjectName;
use crate::object::{KvItem, Object};
use crate::rows::{self, Horizon, Queue, Queued};
use ringwork_core::clock::hybrid::HybridTime;
use ringwork_core::module::store::Flow;
use ringwork_core::module::vnode::{Turn, Vnode};
use std::collections::VecDeque;
use std::time::Duration;

/// The number of steps in which the horizon moves during `tombstone_keep`: one each hour for ten days.
const HORIZON_STEPS: u64 = 240;
/// If a tombstone is overdue by this time, its vnode has ended. The sweep at the first partition of the key then buries
/// the object.
const OVERDUE: Duration = Duration::from_secs(60);
/// If a tombstone is overdue by this time, the first partition does not have it. Any replica then buries the object.
const LONG_OVERDUE: Duration = Duration::from_secs(600);
/// If a scheduled burial is overdue by this time, its turn has failed.
const LOST_AFTER_MS: u64 = 30_000;
/// Index rows that a sweep reads in one turn.
const LOOKS_PER_TURN_MAX: usize = 2000;
/// The pause before the next turn of an unfinished sweep, so that requests are served in between.
const NEXT_TURN: Duration = Duration::from_millis(100);
/// The pause between turns while values keep expiring. A steady load would otherwise cause a burst at each sweep.
const EXPIRE_EVERY: Duration = Duration::from_secs(5);
/// A turn ends once it has read this much of expired objects.
const EXPIRED_BYTES_PER_TURN_MAX: usize = 4 * 1024 * 1024;
/// By the wall clock, a scheduled turn may run this much before its time.
const EARLY_MS_MAX: u64 = 50;

fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The tombstones that this vnode must remove, in the order of their due times. If the queue is lost, a sweep finds
/// them.
#[derive(Default)]
pub(crate) struct Burials {
    waiting: VecDeque<(u64, Queued)>,
    /// The due time of the last scheduled command. No second one is scheduled until it is overdue by
    /// [`LOST_AFTER_MS`]: each one schedules its successor, so two would stay two.
    asked_for_ms: u64,
}

impl Burials {
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Adds a tombstone. Returns the delay after which the vnode must run [`KvCommand::Bury`], if that is not scheduled
    /// yet.
    pub(crate) fn add(
        &mut self,
        name: ObjectName,
        latest: HybridTime,
        now_ms: u64,
        delay: Duration,
    ) -> Option<Duration> {
        let due_ms = now_ms.saturating_add(ms(delay));
        self.waiting.push_back((due_ms, Queued { time: latest, name }));
        self.ask(now_ms)
    }

    fn ask(&mut self, now_ms: u64) -> Option<Duration> {
        let (due_ms, _) = self.waiting.front()?;
        if self.asked_for_ms.saturating_add(LOST_AFTER_MS) >= now_ms && self.asked_for_ms != 0 {
            return None;
        }
        let wait_ms = due_ms.saturating_sub(now_ms).max(1);
        self.asked_for_ms = now_ms.saturating_add(wait_ms);
        Some(Duration::from_millis(wait_ms))
    }

    fn due(&self, now_ms: u64) -> Vec<Queued> {
        let due = self.waiting.iter().take_while(|(due_ms, _)| *due_ms <= now_ms).take(REAPED_PER_TURN_MAX);
        due.map(|(_, dead)| dead.clone()).collect()
    }

    fn done(&mut self, count: usize) {
        self.waiting.drain(..count.min(self.waiting.len()));
        self.asked_for_ms = 0;
    }
}

/// How far the turns of [`KvCommand::Reap`] have come.
#[derive(Default)]
pub(crate) struct Reaping {
    /// Values that expired before this time were removed. Starting there avoids scanning the removed index rows.
    expired_before_ms: u64,
    next_turn_ms: u64,
}

impl Reaping {
    /// Each sweep starts from the beginning, because an expired value can arrive late, and a turn can fail.
    pub(crate) fn begin_sweep(&mut self) {
        self.expired_before_ms = 0;
    }

    /// Returns whether a turn must be scheduled after `pause`. Each one schedules its successor, so if the turn of a
    /// sweep added a second one, two would stay two.
    fn ask(&mut self, now_ms: u64, pause: Duration) -> bool {
        let is_scheduled =
            (EARLY_MS_MAX..=ms(EXPIRE_EVERY)).contains(&self.next_turn_ms.saturating_sub(now_ms));
        if !is_scheduled {
            self.next_turn_ms = now_ms.saturating_add(ms(pause));
        }
        !is_scheduled
    }
}

impl Kv {
    /// Buries the objects whose tombstones this vnode has written and that are due.
    pub(crate) fn bury_due(&mut self, turn: &mut Turn<'_, Self>) -> Result<(), KvError> {
        let due = self.burials.due(turn.now_ms());
        let buried = self.buried_of(&due)?;
        self.keep_buried(buried, turn)?;
        self.burials.done(due.len());
        if let Some(wait) = self.burials.ask(turn.now_ms()) {
            turn.later(wait, KvCommand::Bury);
        }
        Ok(())
    }

    /// Selects the objects that have not changed since, and returns them with their state before and after burying.
    fn buried_of(&self, dead: &[Queued]) -> Result<Vec<(KvItem, KvItem)>, KvError> {
        let (mut buried, mut seen) = (Vec::new(), std::collections::BTreeSet::new());
        // A tombstone that was written twice is listed twice. The hash trees must learn of its burial only once.
        for Queued { time: latest, name } in
            dead.iter().filter(|dead| seen.insert((dead.time, dead.name.bytes())))
        {
            let Some(before) = self.load_if_readable(name)?.filter(|item| item.object.latest() == *latest)
            else {
                continue;
            };
            let mut after = before.clone();
            if after.object.bury() {
                buried.push((before, after));
            }
        }
        Ok(buried)
    }

    fn keep_buried(&self, buried: Vec<(KvItem, KvItem)>, turn: &mut Turn<'_, Self>) -> Result<(), KvError> {
        for (before, after) in buried {
            rows::keep(&self.store, Some(&before), Some(&after))?;
            // Fewer than a turn may touch. If some were not sent, the next comparison of replicas would send them.
            let _ = turn.replicate(after);
        }
        Ok(())
    }

    /// Buries overdue objects, forgets objects that died long ago, and removes expired values.
    pub(crate) fn reap(&mut self, turn: &mut Turn<'_, Self>) -> Result<(), KvError> {
        let more_to_bury = self.bury_overdue(turn)?;

        let keep_ms = ms(self.config.tombstone_keep);
        let step_ms = (keep_ms / HORIZON_STEPS).max(1);
        let deleted_ms = turn.stable_ms().saturating_sub(keep_ms) / step_ms * step_ms;
        let more_deleted = self.forget(Horizon::Deleted, deleted_ms)?;
        let expired_ms = if turn.is_linked() { deleted_ms } else { turn.stable_ms() };
        let more_expired = self.forget(Horizon::Expired, expired_ms)?;

        let next_expiry = self.remove_expired(turn)?;
        let more_to_adopt = adoption::adopt_some(&self.store)?;
        let pause = (more_to_bury || more_deleted || more_expired || more_to_adopt)
            .then_some(NEXT_TURN)
            .or(next_expiry);
        if let Some(pause) = pause.filter(|pause| self.reaping.ask(turn.now_ms(), *pause)) {
            turn.later(pause, KvCommand::Reap);
        }
        Ok(())
    }

    /// Returns the pause until the next turn, if more values expire before the next sweep.
    fn remove_expired(&mut self, turn: &mut Turn<'_, Self>) -> Result<Option<Duration>, KvError> {
        let confirmed_ms = turn.confirmed_ms();
        let is_due = |queued: &Queued| queued.time.milliseconds() <= confirmed_ms;
        let from_ms = self.reaping.expired_before_ms.min(confirmed_ms);
        let next_sweep_ms = confirmed_ms.saturating_add(ms(self.config.sweep_interval));

        let mut found = Vec::new();
        rows::visit_queue(&self.store, Queue::Expiring, from_ms..=next_sweep_ms, &mut |queued| {
            let goes_on = is_due(&queued) && found.len() < REAPED_PER_TURN_MAX;
            found.push(queued);
            if goes_on { Flow::Continue(()) } else { Flow::Break(()) }
        })?;

        let mut bytes = 0;
        for (done, queued) in found.iter().enumerate() {
            if !is_due(queued) || done == REAPED_PER_TURN_MAX || bytes >= EXPIRED_BYTES_PER_TURN_MAX {
                self.reaping.expired_before_ms = queued.time.milliseconds().min(confirmed_ms);
                return Ok(Some(if is_due(queued) { NEXT_TURN } else { EXPIRE_EVERY }));
            }

            // The index row is also removed if its object no longer matches.
            rows::remove_queued(&self.store, Queue::Expiring, queued);
            let Some(before) = self.load_if_readable(&queued.name)? else { continue };
            bytes += before.object.bytes();

            let mut after = before.clone();
            if after.object.expire(|| confirmed_ms) {
                self.keep_buried(vec![(before, after)], turn)?;
            }
        }

        self.reaping.expired_before_ms = confirmed_ms;
        Ok((!found.is_empty()).then_some(EXPIRE_EVERY))
    }

    fn bury_overdue(&mut self, turn: &mut Turn<'_, Self>) -> Result<bool, KvError> {
        let DeleteMode::After(delay) = self.config.delete_mode else { return Ok(false) };
        let (place, now_ms) = (turn.place(), turn.now_ms());
        let overdue_ms = now_ms.saturating_sub(ms(delay + OVERDUE));
        let long_overdue_ms = now_ms.saturating_sub(ms(delay + LONG_OVERDUE));
        let (mut found, mut looks) = (Vec::new(), 0);
        rows::visit_queue(&self.store, Queue::WithTombstones, 0..=overdue_ms, &mut |dead| {
            looks += 1;
            let anybodys = dead.time.milliseconds() <= long_overdue_ms;
            if anybodys || place.is_first_for(Self::SERVICE, dead.name.bytes()) {
                found.push(dead);
            }
            let full = found.len() >= REAPED_PER_TURN_MAX || looks >= LOOKS_PER_TURN_MAX;
            if full { Flow::Break(()) } else { Flow::Continue(()) }
        })?;
        let full = found.len() >= REAPED_PER_TURN_MAX;
        let buried = self.buried_of(&found)?;
        // If no object could be buried, the next sweep tries again, not the next turn.
        let more = full && !buried.is_empty();
        self.keep_buried(buried, turn)?;
        Ok(more)
    }

    /// The time up to which dead objects are forgotten. One in the future is left from a clock that was ahead, and
    /// would swallow every new tombstone.
    fn horizon_ms(&self, horizon: Horizon) -> Result<u64, KvError> {
        let stored_ms = rows::horizon_ms(&self.store, horizon)?;
        Ok(if self.now_ms > 0 && stored_ms >= self.now_ms { 0 } else { stored_ms })
    }

    /// Whether an object is dead and older than the horizon of this vnode.
    pub(crate) fn is_forgotten(&self, object: &Object) -> Result<bool, KvError> {
        let Some((queue, time)) = object.is_dead().then(|| rows::queue_of(object)).flatten() else {
            return Ok(false);
        };
        let horizon_ms =
            self.horizon_ms(if queue == Queue::Expired { Horizon::Expired } else { Horizon::Deleted })?;
        Ok(horizon_ms > 0 && time.milliseconds() <= horizon_ms)
    }

    /// Moves a horizon towards `target_ms`. Returns whether more objects remain to be forgotten.
    fn forget(&mut self, horizon: Horizon, target_ms: u64) -> Result<bool, KvError> {
        let horizon_ms = self.horizon_ms(horizon)?;
        if horizon_ms != rows::horizon_ms(&self.store, horizon)? {
            rows::set_horizon(&self.store, horizon, horizon_ms);
        }
        if target_ms <= horizon_ms {
            return Ok(false);
        }

        let mut found = Vec::new();
        for queue in horizon.queues() {
            let mut of_kind = 0;
            rows::visit_queue(&self.store, *queue, 0..=target_ms, &mut |dead| {
                found.push((*queue, dead));
                of_kind += 1;
                if of_kind > REAPED_PER_TURN_MAX { Flow::Break(()) } else { Flow::Continue(()) }
            })?;
        }
        // In an empty keyspace no horizon is written, because the keyspace would then count as used forever. And most
        // keyspaces never have an expired object.
        if horizon_ms == 0 && found.is_empty() && (horizon == Horizon::Expired || self.is_empty()?) {
            return Ok(false);
        }

        found.sort_by_key(|(_, dead)| dead.time);
        // Some objects that remain may have died in the same millisecond as the first of them, so the horizon is set
        // before it.
        let (more, through_ms) = match found.get(REAPED_PER_TURN_MAX) {
            Some((_, first_left)) => (true, first_left.time.milliseconds().saturating_sub(1).min(target_ms)),
            None => (false, target_ms),
        };

        for (queue, dead) in found.iter().take(REAPED_PER_TURN_MAX) {
            let is_unchanged = |item: &KvItem| {
                item.object.is_dead()
                    && rows::queue_of(&item.object).is_some_and(|(_, time)| time == dead.time)
            };
            if let Some(item) = self.load_if_readable(&dead.name)?.filter(is_unchanged) {
                rows::keep(&self.store, Some(&item), None)?;
            }
            // The index row is also removed if its object no longer matches.
            rows::remove_queued(&self.store, *queue, dead);
        }

        if through_ms > horizon_ms {
            rows::set_horizon(&self.store, horizon, through_ms);
        }
        Ok(more)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_burial_is_not_scheduled_twice() {
        let (mut burials, name) = (Burials::default(), ObjectName::new("t", b"b", b"k").unwrap());
        let mut add =
            |now_ms| burials.add(name.clone(), HybridTime(1), now_ms, Duration::from_secs(3)).is_some();
        assert_eq!([1_000, 2_000, 4_500, 40_000].map(&mut add), [true, false, false, true]);
    }
}
