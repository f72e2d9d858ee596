//! Status and settings of this node's transfers: how many run at a time, how fast one may be, whether they are paused,
//! which partitions are to be repaired. This module decides which ended transfers are remembered and which settings are
//! valid. The handoff manager decides when a transfer is due, senders and receivers how it runs; they read settings and
//! report progress here, from any thread.
//!
//! The lock is held only to copy a few values, never while other code is called.

use super::foreground::Foreground;
pub use super::foreground::TransferPriority;
use ringwork_core::handoff::{Amount, Kind, Progress, SessionId};
use ringwork_core::ids::{NodeId, Partition};
use ringwork_core::internal::advice::PROGRAM;
use ringwork_core::limits::{
    HANDOFF_BYTES_PER_SECOND_MAX, HANDOFF_BYTES_PER_SECOND_MIN, HANDOFF_LIMIT_DEFAULT, HANDOFF_LIMIT_MAX,
};
use ringwork_platform::locks::locked;
use ringwork_platform::time::Clock;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// How many ended transfers are remembered: enough to see the outcome of those that ran a moment ago. A new attempt at
/// the same transfer replaces the previous one in the list.
const ENDED_MAX: usize = 32;

/// The initial settings of a node. Operators can change them while it runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HandoffSettings {
    /// Maximum number of transfers that run in each direction.
    pub limit: u32,
    /// Bytes per second that each transfer out of the node may send; `None`: no limit.
    pub bytes_per_second: Option<u64>,
}

impl Default for HandoffSettings {
    fn default() -> Self {
        Self { limit: HANDOFF_LIMIT_DEFAULT, bytes_per_second: None }
    }
}

/// Direction of a transfer, as seen by this node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Direction {
    /// Into this node.
    In,
    /// Out of it.
    Out,
}

impl Direction {
    /// Both directions.
    pub const ALL: [Self; 2] = [Self::In, Self::Out];

    /// `in` or `out`.
    pub fn word(self) -> &'static str {
        match self {
            Self::In => "in",
            Self::Out => "out",
        }
    }
}

/// Names of the kinds of transfers.
pub const KIND_WORDS: [&str; 3] = ["hinted", "ownership", "repair"];

/// The name of a kind: one of [`KIND_WORDS`].
pub fn kind_word(kind: Kind) -> &'static str {
    match kind {
        Kind::Hinted => "hinted",
        Kind::Ownership => "ownership",
        Kind::Repair { .. } => "repair",
    }
}

/// A running transfer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TransferLine {
    /// The session.
    pub session: SessionId,
    /// The direction.
    pub direction: Direction,
    /// The kind.
    pub kind: Kind,
    /// The partition.
    pub partition: Partition,
    /// The node at the other end.
    pub peer: NodeId,
    /// Its progress; times are in milliseconds of [`Clock::moment`].
    pub progress: Progress,
}

/// A transfer that is due but does not run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WaitingLine {
    /// The kind.
    pub kind: Kind,
    /// The partition.
    pub partition: Partition,
    /// The node that it goes to.
    pub peer: NodeId,
    /// The reason why it waits, as text.
    pub why: String,
}

/// The result of a transfer.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct End {
    /// Whether all items arrived.
    pub completed: bool,
    /// The amount that was acknowledged.
    pub amount: Amount,
    /// Items that were skipped because they could not be read.
    pub unreadable: u64,
    /// How it ended, as text.
    pub text: String,
}

/// A transfer that has ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EndedLine {
    /// The direction.
    pub direction: Direction,
    /// The kind.
    pub kind: Kind,
    /// The partition.
    pub partition: Partition,
    /// The node at the other end.
    pub peer: NodeId,
    /// The result.
    pub end: End,
    /// The time of the end, in milliseconds of [`Clock::moment`].
    pub ended_ms: u64,
}

/// A repair of one of this node's partitions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RepairLine {
    /// The partition that is repaired.
    pub partition: Partition,
    /// The sources whose data has not arrived completely: partition and holder.
    pub from: Vec<(Partition, NodeId)>,
    /// The state of the repair, as text.
    pub text: String,
}

/// Totals of transfers since the node's start, including the progress of running ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Totals {
    /// Transfers that completed.
    pub completed: u64,
    /// Transfers that ended before they were complete. Most of them are resumed later.
    pub ended: u64,
    /// The amount that was acknowledged.
    pub amount: Amount,
    /// The amount that was sent, acknowledged or not. The difference is what was sent again after interruptions.
    pub sent: Amount,
    /// Items that were skipped because they could not be read.
    pub unreadable: u64,
}

impl Totals {
    fn moved(&mut self, amount: Amount, sent: Amount, unreadable: u64) {
        self.amount.add(amount);
        self.sent.add(sent);
        self.unreadable = self.unreadable.saturating_add(unreadable);
    }
}

/// Status and settings at one moment.
#[derive(Clone, Debug)]
pub struct HandoffSnapshot {
    /// That moment, in milliseconds of [`Clock::moment`].
    pub now_ms: u64,
    /// The settings.
    pub settings: HandoffSettings,
    /// Whether transfers are paused.
    pub paused: bool,
    /// Running transfers, incoming ones first, in the order of their sessions.
    pub running: Vec<TransferLine>,
    /// Transfers that are due but do not run.
    pub waiting: Vec<WaitingLine>,
    /// Recently ended transfers, the latest first.
    pub ended: Vec<EndedLine>,
    /// Repairs that have begun.
    pub repairing: Vec<RepairLine>,
    /// Partitions for which a repair was requested and has not begun.
    pub wished: BTreeSet<Partition>,
    /// Totals for every combination of direction and kind.
    pub totals: BTreeMap<(Direction, &'static str), Totals>,
}

/// Numbers of transfers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HandoffCounts {
    /// Running transfers into this node.
    pub running_in: usize,
    /// Running transfers out of it.
    pub running_out: usize,
    /// Transfers out of it that are due but do not run.
    pub waiting: usize,
    /// Whether transfers are paused.
    pub paused: bool,
}

/// Why a setting was refused. Nothing was changed. The text says what is valid.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SettingRefusal {
    /// The limit is 0.
    #[error("a limit of 0 would let nothing move; pause transfers instead ('{PROGRAM} handoff pause')")]
    NoTransfers,
    /// The limit is too high.
    #[error("the limit must be from 1 to {HANDOFF_LIMIT_MAX}, and is to be {0}")]
    Limit(u32),
    /// The rate is too low or too high.
    #[error(
        "bytes_per_second must be from {HANDOFF_BYTES_PER_SECOND_MIN} to {HANDOFF_BYTES_PER_SECOND_MAX}, or none, \
         and is to be {0}; to stop transfers pause them ('{PROGRAM} handoff pause')"
    )]
    Rate(u64),
}

type ChangeCallback = Arc<dyn Fn() + Send + Sync>;

#[derive(Default)]
struct State {
    settings: HandoffSettings,
    paused: bool,
    running: BTreeMap<(Direction, SessionId), TransferLine>,
    waiting: Vec<WaitingLine>,
    /// Describes a transfer that keeps failing.
    failure: Option<String>,
    /// In order of their ends, the latest last.
    ended: VecDeque<EndedLine>,
    repairing: Vec<RepairLine>,
    requested_repairs: BTreeSet<Partition>,
    totals: BTreeMap<(Direction, &'static str), Totals>,
    changed: Option<ChangeCallback>,
    foreground: Foreground,
}

/// The status and settings of this node's transfers, shared by all threads.
pub struct HandoffMonitor {
    clock: Clock,
    state: Mutex<State>,
}

impl HandoffMonitor {
    /// Creates a status without transfers. Settings outside their range are set to the nearest valid value, except that
    /// the rate may be lower than operators can set it, for simulations.
    pub fn new(settings: HandoffSettings, clock: Clock) -> Self {
        let settings = HandoffSettings {
            limit: settings.limit.clamp(1, HANDOFF_LIMIT_MAX),
            bytes_per_second: settings
                .bytes_per_second
                .map(|rate| rate.clamp(1, HANDOFF_BYTES_PER_SECOND_MAX)),
        };
        let totals = Direction::ALL
            .iter()
            .flat_map(|direction| KIND_WORDS.map(|kind| ((*direction, kind), Totals::default())))
            .collect();
        Self { clock, state: Mutex::new(State { settings, totals, ..State::default() }) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        locked(&self.state)
    }

    /// Changes the state, and calls the registered function if the change made a difference.
    fn change(&self, change: impl FnOnce(&mut State) -> bool) {
        let mut state = self.state();
        let different = change(&mut state);
        let changed = state.changed.clone().filter(|_| different);
        drop(state);
        if let Some(changed) = changed {
            changed();
        }
    }

    /// Maximum number of transfers that run in each direction.
    pub fn limit(&self) -> u32 {
        self.state().settings.limit
    }

    /// Whether transfers are paused.
    pub fn paused(&self) -> bool {
        self.state().paused
    }

    /// Bytes per second that each transfer out of this node may send; `None`: no limit.
    pub fn bytes_per_second(&self) -> Option<u64> {
        self.state().settings.bytes_per_second
    }

    /// Whether transfers or requests have priority.
    pub fn priority(&self) -> TransferPriority {
        self.state().foreground.priority()
    }

    /// Sets whether transfers or requests have priority.
    pub fn set_priority(&self, priority: TransferPriority) {
        self.state().foreground.set_priority(priority);
    }

    /// Registers the function that is called when an operator has changed or requested something. Replaces the previous
    /// one.
    pub fn on_change(&self, changed: Box<dyn Fn() + Send + Sync>) {
        self.state().changed = Some(changed.into());
    }

    /// Sets the limit and the rate (`Some(None)`: no limit); a value that is `None` stays unchanged. After a refusal
    /// both do. The limit takes effect at once, the rate for transfers that begin from now on.
    pub fn set(
        &self,
        limit: Option<u32>,
        bytes_per_second: Option<Option<u64>>,
    ) -> Result<(), SettingRefusal> {
        match limit {
            Some(0) => return Err(SettingRefusal::NoTransfers),
            Some(limit) if limit > HANDOFF_LIMIT_MAX => return Err(SettingRefusal::Limit(limit)),
            _ => {}
        }
        let range = HANDOFF_BYTES_PER_SECOND_MIN..=HANDOFF_BYTES_PER_SECOND_MAX;
        if let Some(Some(rate)) =
            bytes_per_second.filter(|rate| rate.is_some_and(|rate| !range.contains(&rate)))
        {
            return Err(SettingRefusal::Rate(rate));
        }

        self.change(|state| {
            let before = state.settings;
            state.settings = HandoffSettings {
                limit: limit.unwrap_or(before.limit),
                bytes_per_second: bytes_per_second.unwrap_or(before.bytes_per_second),
            };
            state.settings != before
        });
        Ok(())
    }

    /// Pauses or resumes transfers.
    pub fn set_paused(&self, paused: bool) {
        self.change(|state| std::mem::replace(&mut state.paused, paused) != paused);
    }

    /// Requests a repair of these partitions of this node.
    pub fn wish_repair(&self, partitions: BTreeSet<Partition>) {
        self.change(|state| {
            let before = state.requested_repairs.len();
            state.requested_repairs.extend(partitions);
            state.requested_repairs.len() > before
        });
    }

    /// Returns the requested repairs and clears the list. The caller has to carry them out.
    pub fn take_wished_repairs(&self) -> BTreeSet<Partition> {
        std::mem::take(&mut self.state().requested_repairs)
    }

    /// Replaces the list of repairs that have begun.
    pub fn set_repairing(&self, repairing: Vec<RepairLine>) {
        self.state().repairing = repairing;
    }

    /// Maximum number of items of a transfer that one turn of a vnode may merge. There is no limit while the node
    /// serves no requests. `messages` is the number of messages from other nodes since this node's start.
    pub fn turn_items(&self, messages: u64) -> usize {
        let now = self.clock.moment();
        self.state().foreground.turn_items(now, messages)
    }

    /// How long a transfer waits before its next turn.
    pub fn rest_due(&self) -> Duration {
        let now = self.clock.moment();
        self.state().foreground.rest_due(now)
    }

    /// Records that a turn has merged items of a transfer since `begun`. While the node serves requests, transfers
    /// pause in proportion.
    pub fn worked(&self, begun: Duration, messages: u64) {
        let now = self.clock.moment();
        self.state().foreground.worked(now, messages, now.saturating_sub(begun));
    }

    /// Adds a running transfer or updates its progress.
    pub fn show(&self, line: TransferLine) {
        self.state().running.insert((line.direction, line.session), line);
    }

    /// Records the end of a transfer. One that was never shown had not begun, and is not counted.
    pub fn ended(&self, session: SessionId, direction: Direction, mut end: End) {
        let ended_ms = self.now_ms();
        let mut state = self.state();
        let Some(line) = state.running.remove(&(direction, session)) else { return };

        // An end may be reported without the progress of the transfer. The last known progress is kept, so that totals
        // never decrease.
        let shown = line.progress.done;
        let amount = end.amount;
        end.amount = Amount { items: amount.items.max(shown.items), bytes: amount.bytes.max(shown.bytes) };
        end.unreadable = end.unreadable.max(line.progress.unreadable);
        let totals = state.totals.entry((direction, kind_word(line.kind))).or_default();
        totals.moved(end.amount, line.progress.sent, end.unreadable);
        match end.completed {
            true => totals.completed += 1,
            false => totals.ended += 1,
        }

        let TransferLine { kind, partition, peer, .. } = line;
        let new = (direction, kind, partition, peer);
        state
            .ended
            .retain(|old| old.end.completed || (old.direction, old.kind, old.partition, old.peer) != new);
        if state.ended.len() >= ENDED_MAX {
            state.ended.pop_front();
        }
        state.ended.push_back(EndedLine { direction, kind, partition, peer, end, ended_ms });
        debug_assert!(state.ended.len() <= ENDED_MAX, "the list of ended transfers exceeds its limit");
    }

    /// Replaces the list of transfers that are due but do not run.
    pub fn set_waiting(&self, waiting: Vec<WaitingLine>) {
        self.state().waiting = waiting;
    }

    pub(crate) fn set_failure(&self, failure: Option<String>) {
        self.state().failure = failure;
    }

    pub(crate) fn failure(&self) -> Option<String> {
        self.state().failure.clone()
    }

    fn now_ms(&self) -> u64 {
        self.clock.moment().as_millis() as u64
    }

    /// The numbers of transfers.
    pub fn counts(&self) -> HandoffCounts {
        let state = self.state();
        let running_in = state.running.keys().filter(|(direction, _)| *direction == Direction::In).count();
        HandoffCounts {
            running_in,
            running_out: state.running.len() - running_in,
            waiting: state.waiting.len(),
            paused: state.paused,
        }
    }

    /// The complete status and settings.
    pub fn snapshot(&self) -> HandoffSnapshot {
        let now_ms = self.now_ms();
        let state = self.state();
        let mut totals = state.totals.clone();
        for line in state.running.values() {
            let total = totals.entry((line.direction, kind_word(line.kind))).or_default();
            total.moved(line.progress.done, line.progress.sent, line.progress.unreadable);
        }
        HandoffSnapshot {
            now_ms,
            settings: state.settings,
            paused: state.paused,
            running: state.running.values().cloned().collect(),
            waiting: state.waiting.clone(),
            ended: state.ended.iter().rev().cloned().collect(),
            repairing: state.repairing.clone(),
            wished: state.requested_repairs.clone(),
            totals,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwork_core::ids::Boot;
    use ringwork_platform::time::TimeSource;
    use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
    use std::time::Duration;

    struct Hand(Arc<AtomicU64>);

    impl TimeSource for Hand {
        fn wall_ms(&self) -> u64 {
            self.0.load(Ordering::Relaxed)
        }

        fn moment(&self) -> Duration {
            Duration::from_millis(self.0.load(Ordering::Relaxed))
        }
    }

    fn progress() -> (HandoffMonitor, Arc<AtomicU64>) {
        let now = Arc::new(AtomicU64::new(1000));
        let clock = Clock::of(Arc::new(Hand(now.clone())));
        (HandoffMonitor::new(HandoffSettings::default(), clock), now)
    }

    fn line(number: u64, direction: Direction, kind: Kind, items: u64) -> TransferLine {
        let mut progress = Progress::new(1000, Amount { items: 100, bytes: 1000 });
        progress.moved(1500, Amount { items, bytes: items * 10 });
        let session = SessionId { node: NodeId([7; 16]), boot: Boot(1), number };
        TransferLine { session, direction, kind, partition: Partition(3), peer: NodeId([9; 16]), progress }
    }

    #[test]
    fn operator_settings_are_bounded_and_each_change_notifies_once() {
        let (progress, _) = progress();
        let notifications = Arc::new(AtomicUsize::new(0));
        let heard = notifications.clone();
        progress.on_change(Box::new(move || {
            heard.fetch_add(1, Ordering::Relaxed);
        }));
        assert_eq!((progress.limit(), progress.bytes_per_second(), progress.paused()), (4, None, false));
        progress.set(Some(64), Some(Some(50_000_000))).unwrap();
        assert_eq!((progress.limit(), progress.bytes_per_second()), (64, Some(50_000_000)));
        progress.set(None, Some(None)).unwrap();
        assert_eq!((progress.limit(), progress.bytes_per_second()), (64, None));
        for (limit, rate, refusal) in [
            (Some(0), Some(None), SettingRefusal::NoTransfers),
            (Some(65), None, SettingRefusal::Limit(65)),
            (Some(8), Some(Some(0)), SettingRefusal::Rate(0)),
            (None, Some(Some(u64::MAX)), SettingRefusal::Rate(u64::MAX)),
        ] {
            assert_eq!(progress.set(limit, rate), Err(refusal), "{refusal}");
        }
        assert_eq!(
            (progress.limit(), progress.bytes_per_second()),
            (64, None),
            "nothing of what was refused is set"
        );
        assert_eq!(notifications.load(Ordering::Relaxed), 2);
        progress.set(Some(64), None).unwrap();
        progress.set_paused(false);
        assert_eq!(notifications.load(Ordering::Relaxed), 2, "nothing is different");
        progress.set_paused(true);
        assert!(progress.paused());
        progress.wish_repair([Partition(1), Partition(2)].into());
        progress.wish_repair([Partition(2)].into());
        assert_eq!(notifications.load(Ordering::Relaxed), 4);
        assert_eq!(progress.take_wished_repairs(), [Partition(1), Partition(2)].into());
        assert_eq!(progress.take_wished_repairs(), BTreeSet::new());
    }

    #[test]
    fn a_change_listener_may_query_the_monitor() {
        let (progress, _) = progress();
        let progress = Arc::new(progress);
        let weak = Arc::downgrade(&progress);
        let seen = Arc::new(AtomicUsize::new(0));
        let heard = seen.clone();
        progress.on_change(Box::new(move || {
            let limit = weak.upgrade().map_or(0, |progress| progress.limit() as usize);
            heard.store(limit, Ordering::Relaxed);
        }));
        progress.set(Some(7), None).unwrap();
        assert_eq!(seen.load(Ordering::Relaxed), 7);
    }

    #[test]
    fn settings_out_of_range_are_brought_into_it() {
        let progress = |limit, bytes_per_second| {
            HandoffMonitor::new(HandoffSettings { limit, bytes_per_second }, Clock::system())
        };
        let (low, high) = (progress(0, Some(0)), progress(1000, Some(u64::MAX)));
        assert_eq!((low.limit(), low.bytes_per_second()), (1, Some(1)));
        assert_eq!((high.limit(), high.bytes_per_second()), (64, Some(HANDOFF_BYTES_PER_SECOND_MAX)));
    }

    #[test]
    fn what_has_moved_is_counted_from_its_beginning_and_never_less() {
        let (progress, now) = progress();
        let of = |progress: &HandoffMonitor| progress.snapshot().totals[&(Direction::Out, "ownership")];
        let running = line(1, Direction::Out, Kind::Ownership, 30);
        progress.show(line(1, Direction::Out, Kind::Ownership, 10));
        progress.show(running.clone());
        progress.show(line(1, Direction::In, Kind::Hinted, 1));
        let counts = progress.counts();
        assert_eq!((counts.running_in, counts.running_out, counts.waiting, counts.paused), (1, 1, 0, false));
        assert_eq!((of(&progress).amount.items, of(&progress).completed), (30, 0));
        // The thread of the transfer has ended, so the end is reported without progress.
        now.store(4000, Ordering::Relaxed);
        progress.ended(running.session, Direction::Out, End { text: "gone".to_owned(), ..End::default() });
        assert_eq!(of(&progress).amount, Amount { items: 30, bytes: 300 });
        assert_eq!((of(&progress).completed, of(&progress).ended), (0, 1));
        progress.show(line(2, Direction::Out, Kind::Ownership, 5));
        let amount = Amount { items: 70, bytes: 700 };
        let end = End { completed: true, amount, unreadable: 2, text: "completed".to_owned() };
        progress.ended(line(2, Direction::Out, Kind::Ownership, 0).session, Direction::Out, end.clone());
        let totals = of(&progress);
        assert_eq!((totals.completed, totals.ended, totals.amount.items, totals.unreadable), (1, 1, 100, 2));
        let snapshot = progress.snapshot();
        assert_eq!(snapshot.running.len(), 1, "what comes in under the same session is another transfer");
        let ended: Vec<_> =
            snapshot.ended.iter().map(|line| (line.end.text.as_str(), line.ended_ms)).collect();
        assert_eq!(ended, [("completed", 4000)], "of attempts at the same transfer the last counts");
        // A transfer that ends without having been shown had not begun.
        progress.ended(line(3, Direction::Out, Kind::Hinted, 0).session, Direction::Out, end);
        assert_eq!(progress.snapshot().ended.len(), 1);
        assert_eq!(progress.snapshot().totals.len(), 6);
    }

    #[test]
    fn only_so_many_ended_ones_are_remembered_the_latest_first() {
        let (progress, _) = progress();
        for number in 0..100 {
            let mut line = line(number, Direction::In, Kind::Repair { source: Partition(2) }, 1);
            line.partition = Partition(number as u16);
            progress.show(line.clone());
            let end = End { completed: number % 2 == 0, text: number.to_string(), ..End::default() };
            progress.ended(line.session, Direction::In, end);
        }
        let snapshot = progress.snapshot();
        assert_eq!((snapshot.ended.len(), snapshot.ended[0].end.text.as_str()), (32, "99"));
        let totals = snapshot.totals[&(Direction::In, "repair")];
        assert_eq!((totals.completed, totals.ended, totals.amount.items), (50, 50, 100));
    }
}
