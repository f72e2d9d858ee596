//! Whether the actors of this node work. Their supervisors count messages and report failures, and this module decides
//! when an actor has started, is stuck, or is in a crash loop. It also stops them before the node.

use ringwork_core::ids::Partition;
use ringwork_platform::locks::locked;
use ringwork_platform::time::Moment;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::sync::Notify;

/// An actor has started once it has run this long. That covers the first ticks of most intervals.
const PROBATION: Duration = Duration::from_secs(3);
/// Two runs in a row that are shorter are a crash loop.
const SHORT_RUN: Duration = Duration::from_secs(60);
/// Requests wait ten seconds by default.
const STUCK_AFTER: Duration = Duration::from_secs(8);
/// How long a node that stops waits for its actors, and how often it looks at them.
const STOP_WITHIN: Duration = Duration::from_secs(5);
const STOP_POLL: Duration = Duration::from_millis(2);

/// The counters of one run of an actor.
#[derive(Default)]
pub(crate) struct ActorRun {
    pub(crate) posted: AtomicU64,
    pub(crate) taken: AtomicU64,
    /// When it had got its entries.
    pub(crate) begun_at: OnceLock<Moment>,
    pub(crate) node_stops: Notify,
    /// The vnode has let go of this actor, and may have another one.
    pub(crate) is_dismissed: AtomicBool,
}

/// How a run has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum End<'a> {
    /// Its vnode has let go of it.
    Dismissed,
    /// It has failed while it was handling a message.
    InCall,
    /// It has failed for this reason without one.
    ByItself(&'a str),
}

#[derive(Default)]
struct Actor {
    /// `None` between two runs.
    run: Option<Arc<ActorRun>>,
    /// The number of messages that it had taken, and since when others have waited behind these.
    stall: Option<(u64, Moment)>,
    failure: Option<Failure>,
    /// A message has ended a run. That is no fault of the start, and its sender may go on for long.
    has_met_bad_message: bool,
}

struct Failure {
    why: String,
    run_for: Duration,
    is_repeated: bool,
}

impl Actor {
    /// For how long it has been taking messages.
    fn age(&self, now: Moment) -> Duration {
        let run = self.run.as_ref().filter(|run| run.taken.load(Ordering::Relaxed) > 0);
        run.and_then(|run| run.begun_at.get()).map_or(Duration::ZERO, |at| now.saturating_sub(*at))
    }

    fn watch(&mut self, now: Moment) {
        let run = self.run.as_ref().filter(|run| run.begun_at.get().is_some());
        let counts = run.map(|run| (run.taken.load(Ordering::Relaxed), run.posted.load(Ordering::Relaxed)));
        let waiting = counts.filter(|(taken, posted)| posted > taken).map(|(taken, _)| taken);
        self.stall = waiting.map(|taken| self.stall.filter(|stall| stall.0 == taken).unwrap_or((taken, now)));

        let age = self.age(now);
        self.failure.take_if(|failure| age > 2 * failure.run_for + PROBATION);
    }

    fn fault(&self, now: Moment) -> Option<String> {
        if self.stall.is_some_and(|(_, since)| now >= since + STUCK_AFTER) {
            return Some("takes no messages: an actor waits for something, or blocks".to_owned());
        }
        let failure = self.failure.as_ref().filter(|it| it.is_repeated || it.run_for < PROBATION)?;
        Some(format!("fails soon after each start: {}", failure.why))
    }
}

/// The actors by module and partition, and whether the node has told them to stop.
#[derive(Default)]
pub(crate) struct ActorHealth(Mutex<BTreeMap<&'static str, BTreeMap<Partition, Actor>>>, AtomicBool);

impl ActorHealth {
    /// Records that a module has an actor for each of its partitions.
    pub(crate) fn expect(&self, module: &'static str) {
        locked(&self.0).entry(module).or_default();
    }

    pub(crate) fn note_start(&self, module: &'static str, partition: Partition, run: Arc<ActorRun>) {
        let mut all = locked(&self.0);
        if self.are_stopping() {
            run.node_stops.notify_one();
        }

        let actor = all.entry(module).or_default().entry(partition).or_default();
        (actor.run, actor.stall) = (Some(run), None);
    }

    pub(crate) fn note_end(
        &self,
        (module, partition): (&'static str, Partition),
        run: &Arc<ActorRun>,
        end: End<'_>,
        now: Moment,
    ) {
        let mut all = locked(&self.0);
        let Some(actor) = all.get_mut(module).and_then(|actors| actors.get_mut(&partition)) else { return };
        // A dismissed actor can end after the start of the next one.
        if !actor.run.as_ref().is_some_and(|present| Arc::ptr_eq(present, run)) {
            return;
        }

        let run_for = actor.age(now);
        (actor.run, actor.stall) = (None, None);
        actor.has_met_bad_message |= end == End::InCall;
        if let End::ByItself(why) = end
            && run_for < SHORT_RUN
        {
            actor.failure =
                Some(Failure { why: why.to_owned(), run_for, is_repeated: actor.failure.is_some() });
        }
    }

    /// Whether a later run than this one has the partition.
    pub(crate) fn has_successor(&self, module: &str, partition: Partition, run: &Arc<ActorRun>) -> bool {
        let all = locked(&self.0);
        let present = all.get(module).and_then(|actors| actors.get(&partition)?.run.as_ref());
        present.is_some_and(|present| !Arc::ptr_eq(present, run))
    }

    /// Whether the last runs of this actor have failed soon after their start.
    pub(crate) fn fails_repeatedly(&self, module: &str, partition: Partition) -> bool {
        let all = locked(&self.0);
        let failure = all.get(module).and_then(|actors| actors.get(&partition)?.failure.as_ref());
        failure.is_some_and(|failure| failure.is_repeated)
    }

    /// Whether an actor that has lost its partition is still finishing its calls. It has a minute for that.
    pub(crate) fn has_dismissed(&self) -> bool {
        let all = locked(&self.0);
        let mut runs = all.values().flat_map(BTreeMap::values).filter_map(|actor| actor.run.as_ref());
        runs.any(|run| run.is_dismissed.load(Ordering::Relaxed))
    }

    /// Whether this node has had any actor.
    pub(crate) fn has_any(&self) -> bool {
        locked(&self.0).values().any(|actors| !actors.is_empty())
    }

    pub(crate) fn are_stopping(&self) -> bool {
        self.1.load(Ordering::Relaxed)
    }

    /// Stops all actors while the node can still replicate their last changes. Only the first call waits.
    pub(crate) async fn stop(&self, patience: Duration) {
        let running = || {
            let all = locked(&self.0);
            Vec::from_iter(all.values().flat_map(BTreeMap::values).filter_map(|actor| actor.run.clone()))
        };
        if self.1.swap(true, Ordering::Relaxed) {
            return;
        }
        running().iter().for_each(|run| run.node_stops.notify_one());

        let patience = patience.min(STOP_WITHIN);
        let all_ended = async {
            while !running().is_empty() {
                tokio::time::sleep(STOP_POLL).await;
            }
        };
        if tokio::time::timeout(patience, all_ended).await.is_err() {
            let count = running().len();
            tracing::warn!(count, "actors have not stopped in {patience:?}; their last changes may be lost");
        }
    }

    /// To be called every second.
    pub(crate) fn watch(&self, now: Moment) {
        locked(&self.0).values_mut().flat_map(BTreeMap::values_mut).for_each(|actor| actor.watch(now));
    }

    /// A module whose actor is on probation in one of these partitions.
    pub(crate) fn starting(&self, held: &[Partition], now: Moment) -> Option<&'static str> {
        let is_starting =
            |actor: Option<&Actor>| actor.is_none_or(|it| it.age(now) < PROBATION && !it.has_met_bad_message);
        let all = locked(&self.0);
        let mut modules = all.iter().filter(|(_, actors)| held.iter().any(|it| is_starting(actors.get(it))));
        modules.next().map(|(module, _)| *module)
    }

    /// Describes a module whose actor does not work in one of these partitions.
    pub(crate) fn fault(&self, held: &[Partition], now: Moment) -> Option<String> {
        locked(&self.0).iter().find_map(|(module, actors)| {
            let fault = held.iter().find_map(|partition| actors.get(partition)?.fault(now))?;
            Some(format!("the module {module} {fault}"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AT: fn(u64) -> Moment = Moment::from_secs;
    const HELD: [Partition; 1] = [Partition(0)];

    fn start(health: &ActorHealth, seconds: u64, taken: u64) -> Arc<ActorRun> {
        let run = Arc::new(ActorRun {
            posted: 1.into(),
            taken: taken.into(),
            begun_at: AT(seconds).into(),
            ..ActorRun::default()
        });
        health.note_start("lists", HELD[0], run.clone());
        run
    }

    fn is_faulty_at(health: &ActorHealth, seconds: u64) -> bool {
        health.watch(AT(seconds));
        health.fault(&HELD, AT(seconds)).is_some()
    }

    #[test]
    fn an_actor_that_takes_no_message_has_not_started() {
        let health = ActorHealth::default();
        let run = start(&health, 0, 0);
        assert!(!is_faulty_at(&health, 1) && is_faulty_at(&health, 9));
        assert_eq!(health.starting(&HELD, AT(9)), Some("lists"));

        run.taken.store(1, Ordering::Relaxed);
        assert!(!is_faulty_at(&health, 10) && health.starting(&HELD, AT(10)).is_none());
    }

    #[test]
    fn a_crash_loop_lasts_until_a_run_is_clearly_longer() {
        let health = ActorHealth::default();
        for (begin, is_loop) in [(0, false), (20, true)] {
            let run = start(&health, begin, 1);
            health.note_end(("lists", HELD[0]), &run, End::ByItself("a panic"), AT(begin + 10));
            assert_eq!(is_faulty_at(&health, begin + 10), is_loop);
        }

        start(&health, 40, 1);
        assert!(is_faulty_at(&health, 55) && !is_faulty_at(&health, 64));
    }
}
