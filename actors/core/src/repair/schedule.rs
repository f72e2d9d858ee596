//! Which pairs of replicas are compared, and when. This module decides the order, the number of concurrent comparisons,
//! and when a busy node postpones them. It does not know what a comparison finds, only how it ended.
//!
//! Each pair has a fixed side that begins: the one whose partition comes first clockwise. So all nodes begin about the
//! same number. The pair that has waited longest goes first.
//!
//! Most pairs are equal most of the time. So the roots of all pairs with one node are compared together first, in a
//! [`RootComparison`], one at a time with each node. Pairs that are not found equal get an exchange.

use super::exchange::{Ending, NotNow, Repaired, SETTLE_MS, Side};
use super::root_comparison::RootMatch;
use crate::backoff::Backoff;
use crate::ids::{NodeId, Partition};
use crate::limits::ROOT_COMPARISON_TREES_MAX;
use crate::ring::RingSize;
use std::collections::{BTreeMap, BTreeSet};

/// The pause after the first exchange that failed. It doubles with each further one.
const PAUSE_MS: u64 = 1000;
/// The longest such pause.
const PAUSE_MS_MAX: u64 = 60_000;
/// After a repair the pair is compared again soon, to verify that it is equal.
const AGAIN_MS: u64 = 2000;
/// The time until the second pass. It is still at least [`SETTLE_MS`] after up to an eighth is subtracted.
const SETTLE_MS_SPREAD: u64 = SETTLE_MS + SETTLE_MS / 7 + 1;
/// If the fullest queue is filled to this percentage, only one exchange runs; from `PRESSURE_STOP` on none is started.
const PRESSURE_SLOW: u8 = 25;
const PRESSURE_STOP: u8 = 60;
/// A replica that refuses this many comparisons in a row is not waited for. A single refusal is common: each replica is
/// incomplete for a moment after another node has returned.
const REFUSALS_MAX: u8 = 2;

/// Two replicas of a group. The first one begins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Pair {
    /// The group: the partition to which the keys hash.
    pub group: Partition,
    /// The partition of the vnode on this node.
    pub mine: Partition,
    /// The partition of the other vnode.
    pub theirs: Partition,
}

/// What the decisions are based on.
#[derive(Clone, Copy)]
pub struct ScheduleInput<'a> {
    /// The size of the ring.
    pub size: RingSize,
    /// The number of replicas of a key.
    pub n: usize,
    /// Partitions held here that are complete, not being transferred, and have trees that are ready.
    pub ready: &'a BTreeSet<Partition>,
    /// Partitions that may have lost data, and must be compared with all other replicas, even if the other side usually
    /// begins.
    pub unverified: &'a BTreeSet<Partition>,
    /// The holder of a partition, if it is up. This node is included.
    pub holder: &'a dyn Fn(Partition) -> Option<NodeId>,
    /// The limit of concurrent exchanges.
    pub limit: usize,
    /// The interval between comparisons of a pair.
    pub interval_ms: u64,
    /// How full this node's fullest queue is, in percent.
    pub pressure: u8,
}

#[doc(hidden)]
#[deprecated(note = "use ScheduleInput")]
pub use ScheduleInput as Surroundings;

/// An exchange that must begin.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Start {
    /// The pair.
    pub pair: Pair,
    /// The node that holds the other replica.
    pub partner: NodeId,
    /// The leaves that differed at the first pass, if this is the second.
    pub before: Option<Vec<u16>>,
}

/// Pairs whose roots must be compared together.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RootComparison {
    /// The node that holds the other replica of each pair.
    pub partner: NodeId,
    /// The pairs, at most [`ROOT_COMPARISON_TREES_MAX`].
    pub pairs: Vec<Pair>,
}

/// What must begin.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Decisions {
    /// Root comparisons. The end of each is reported to [`Schedule::root_comparison_ended`].
    pub surveys: Vec<RootComparison>,
    /// Exchanges. The end of each is reported to [`Schedule::ended`].
    pub starts: Vec<Start>,
}

/// The state of one pair.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct PairState {
    /// An exchange is running.
    running: bool,
    /// Its roots are being compared.
    in_root_comparison: bool,
    next: Next,
    /// When the replicas were last found equal.
    compared_ms: Option<u64>,
    /// The replicas were compared completely, and missing items were sent.
    was_compared: bool,
    /// The own replica has all that the other had, although the other could take nothing.
    has_fetched_all: bool,
    /// A replica has missed a write since the running comparison began.
    is_outdated: bool,
    /// When the last comparison ended; `None` before the first.
    ended_ms: Option<u64>,
    /// The pause after it.
    rest: Rest,
    failures: u32,
    /// How many comparisons in a row the other replica has refused, for a reason other than overload.
    refusals: u8,
    /// How often in a row the trees differed but the items did not.
    trees_differed: u32,
    /// The leaves that differed, if the last comparison was a first pass.
    before: Option<Vec<u16>>,
}

/// The next step for a pair.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Next {
    /// A root comparison together with other pairs, when it is due.
    #[default]
    RootComparison,
    /// An exchange when it is due. Used for a second pass, and for another attempt after a failure: a replica that does
    /// not answer would otherwise delay all others in a root comparison.
    Exchange,
    /// An exchange at once, because the roots were compared and were not found equal.
    ExchangeNow,
}

/// The pause of a pair. It is computed only when needed, because the interval may change in the meantime.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Rest {
    /// The interval.
    #[default]
    Interval,
    /// This many milliseconds, but at most the interval.
    AtMostInterval(u64),
    /// This many milliseconds.
    Of(u64),
}

impl PairState {
    fn is_at_rest(&self) -> bool {
        !self.running && !self.in_root_comparison
    }

    /// Forgets all results. A second pass would only see the differences of the first.
    fn begin_anew(&mut self) {
        self.was_compared = false;
        self.has_fetched_all = false;
        self.refusals = 0;
        self.before = None;
        self.next = Next::RootComparison;
        self.rest = Rest::Of(PAUSE_MS);
    }

    /// When the pair is due. The times are spread over an eighth of the pause, constant for each pair, so that not all
    /// are due at once.
    fn due_ms(&self, pair: &Pair, interval_ms: u64) -> u64 {
        let Some(ended_ms) = self.ended_ms.filter(|_| self.next != Next::ExchangeNow) else { return 0 };
        let pause_ms = match self.rest {
            Rest::Interval => interval_ms,
            Rest::AtMostInterval(pause_ms) => pause_ms.min(interval_ms),
            Rest::Of(pause_ms) => pause_ms,
        };
        let spread = u64::from(pair.group.0) * 7 + u64::from(pair.theirs.0) * 3;
        ended_ms.saturating_add(pause_ms - pause_ms / 8 * (spread % 8) / 8)
    }
}

/// What the caller must do after an exchange.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Consequence {
    /// Nothing.
    Nothing,
    /// One of the trees does not match its items. It is unknown which one, so the trees of this side must be built
    /// again.
    Doubt,
}

/// Pairs with one node that can be compared.
#[derive(Default)]
struct UpcomingPairs {
    one_is_due: bool,
    /// Each pair with the time when it was found equal, and when it is due.
    pairs: Vec<(Option<u64>, u64, Pair)>,
}

/// Decides when this node compares each pair of replicas. Times are in milliseconds of a monotonic clock.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Schedule {
    states: BTreeMap<Pair, PairState>,
    /// The nodes with which a root comparison is running.
    comparing_roots: BTreeSet<NodeId>,
}

/// The pairs that the vnode of `mine` begins.
pub fn pairs_of(size: RingSize, n: usize, mine: Partition) -> impl Iterator<Item = Pair> {
    let n = n.min(size.count());
    (0..n).flat_map(move |steps| {
        let group = size.clockwise(mine, size.count() - steps);
        (steps + 1..n).map(move |further| Pair { group, mine, theirs: size.clockwise(group, further) })
    })
}

/// All pairs of the vnode of `mine`, whichever side begins.
fn pairs_with(size: RingSize, n: usize, mine: Partition) -> impl Iterator<Item = Pair> {
    let n = n.min(size.count());
    (0..n).flat_map(move |steps| {
        let group = size.clockwise(mine, size.count() - steps);
        let others = (0..n).filter(move |other| *other != steps);
        others.map(move |other| Pair { group, mine, theirs: size.clockwise(group, other) })
    })
}

impl Schedule {
    /// Decides what must begin now. Removes pairs that no longer belong to this node.
    pub fn decide(&mut self, now_ms: u64, around: &ScheduleInput<'_>) -> Decisions {
        let wanted: BTreeMap<Pair, NodeId> = around
            .ready
            .iter()
            .flat_map(|mine| pairs_of(around.size, around.n, *mine))
            .chain(
                around
                    .unverified
                    .intersection(around.ready)
                    .flat_map(|mine| pairs_with(around.size, around.n, *mine)),
            )
            .filter_map(|pair| Some((pair, (around.holder)(pair.theirs)?)))
            .collect();

        self.states.retain(|pair, state| !state.is_at_rest() || wanted.contains_key(pair));
        for pair in wanted.keys() {
            let state = self.states.entry(*pair).or_default();
            // A replica waits for this comparison, so the pauses must not grow.
            if !state.was_compared && around.unverified.contains(&pair.mine) {
                state.failures = 0;
            }
        }

        let limit = match around.pressure {
            PRESSURE_STOP.. => 0,
            PRESSURE_SLOW.. => around.limit.min(1),
            _ => around.limit,
        };
        let root_comparisons_max = match around.pressure {
            _ if limit == 0 => 0,
            PRESSURE_SLOW.. => 1_usize.saturating_sub(self.comparing_roots.len()),
            _ => usize::MAX,
        };
        let root_comparisons =
            self.root_comparisons(now_ms, around.interval_ms, &wanted, root_comparisons_max);

        let mut due: Vec<(Option<u64>, u64, Pair, NodeId)> = wanted
            .iter()
            .filter_map(|(pair, partner)| Some((pair, partner, self.states.get(pair)?)))
            .filter(|(_, _, state)| state.is_at_rest() && state.next != Next::RootComparison)
            .map(|(pair, partner, state)| {
                (state.compared_ms, state.due_ms(pair, around.interval_ms), *pair, *partner)
            })
            .filter(|(_, due_ms, ..)| *due_ms <= now_ms)
            .collect();
        due.sort();

        let mut starts = Vec::new();
        for (_, _, pair, partner) in due.into_iter().take(limit.saturating_sub(self.running())) {
            let Some(state) = self.states.get_mut(&pair) else { continue };
            state.running = true;
            starts.push(Start { pair, partner, before: state.before.take() });
        }
        Decisions { surveys: root_comparisons, starts }
    }

    /// For each node with a pair that is due: that pair and all that will be due soon.
    fn root_comparisons(
        &mut self,
        now_ms: u64,
        interval_ms: u64,
        wanted: &BTreeMap<Pair, NodeId>,
        root_comparisons_max: usize,
    ) -> Vec<RootComparison> {
        let mut soon: BTreeMap<NodeId, UpcomingPairs> = BTreeMap::new();
        for (pair, partner) in wanted {
            let Some(state) = self.states.get(pair) else { continue };
            if !state.is_at_rest()
                || state.next != Next::RootComparison
                || self.comparing_roots.contains(partner)
            {
                continue;
            }

            let due_ms = state.due_ms(pair, interval_ms);
            // Includes pairs that are due within the range of the spread. A pair with a pause for another reason is
            // never early.
            let early_ms = if state.rest == Rest::Interval { interval_ms / 8 } else { 0 };
            if due_ms <= now_ms.saturating_add(early_ms) {
                let soon = soon.entry(*partner).or_default();
                soon.one_is_due |= due_ms <= now_ms;
                soon.pairs.push((state.compared_ms, due_ms, *pair));
            }
        }

        let mut root_comparisons = Vec::new();
        let due = soon.into_iter().filter(|(_, soon)| soon.one_is_due).take(root_comparisons_max);
        for (partner, UpcomingPairs { mut pairs, .. }) in due {
            pairs.sort();
            let pairs: Vec<Pair> =
                pairs.into_iter().map(|(.., pair)| pair).take(ROOT_COMPARISON_TREES_MAX).collect();
            for pair in &pairs {
                if let Some(state) = self.states.get_mut(pair) {
                    state.in_root_comparison = true;
                }
            }
            self.comparing_roots.insert(partner);
            root_comparisons.push(RootComparison { partner, pairs });
        }
        root_comparisons
    }

    /// When the next comparison is due, in the past if it is overdue. `None` if there are no pairs, or if all are being
    /// compared.
    pub fn due_ms(&self, interval_ms: u64) -> Option<u64> {
        let resting = self.states.iter().filter(|(_, state)| state.is_at_rest());
        resting.map(|(pair, state)| state.due_ms(pair, interval_ms)).min()
    }

    /// Records the end of a root comparison, with the result of each pair, or `None` if it failed. Returns the results
    /// of pairs that need nothing more. The others wait for an exchange.
    pub fn root_comparison_ended(
        &mut self,
        now_ms: u64,
        root_comparison: &RootComparison,
        sights: Option<&[RootMatch]>,
    ) -> Vec<(Pair, Ending)> {
        self.comparing_roots.remove(&root_comparison.partner);
        let mut ended = Vec::new();
        for (at, pair) in root_comparison.pairs.iter().enumerate() {
            let ending = match sights.and_then(|sights| sights.get(at)) {
                Some(RootMatch::Equal) => Ending::Equal,
                Some(RootMatch::NotNow(side, why)) => Ending::NotNow(*side, *why, Repaired::default()),
                // The exchange will report the reason if there is a problem.
                Some(RootMatch::Unequal) | None => {
                    if let Some(state) = self.states.get_mut(pair) {
                        state.in_root_comparison = false;
                        state.next = Next::ExchangeNow;
                    }
                    continue;
                }
            };
            self.ended(now_ms, *pair, &ending);
            ended.push((*pair, ending));
        }
        ended
    }

    /// Records the end of a comparison, by an exchange or a root comparison.
    pub fn ended(&mut self, now_ms: u64, pair: Pair, ending: &Ending) -> Consequence {
        let Some(state) = self.states.get_mut(&pair) else { return Consequence::Nothing };
        state.running = false;
        state.in_root_comparison = false;

        let is_outdated = std::mem::take(&mut state.is_outdated);
        state.was_compared |= !is_outdated
            && matches!(ending, Ending::Equal | Ending::Repaired { more: false, .. } | Ending::TreesDiffer);
        state.refusals = match ending {
            Ending::NotNow(Side::Theirs, why, _) if *why != NotNow::Busy => state.refusals.saturating_add(1),
            _ => 0,
        };

        state.next = match ending {
            Ending::Unsettled(_) | Ending::GaveUp { .. } => Next::Exchange,
            _ => Next::RootComparison,
        };
        // A first pass has no consequences yet.
        if !matches!(ending, Ending::TreesDiffer | Ending::Unsettled(_)) {
            state.trees_differed = 0;
        }

        let mut consequence = Consequence::Nothing;
        state.rest = match ending {
            Ending::Equal => {
                state.compared_ms = Some(now_ms);
                state.failures = 0;
                Rest::Interval
            }
            // Other pairs are compared in the meantime. Under constant writes every first pass ends like this.
            Ending::Unsettled(leaves) => {
                state.before = Some(leaves.clone());
                Rest::Of(SETTLE_MS_SPREAD)
            }
            Ending::Repaired { .. } => {
                state.failures = 0;
                Rest::AtMostInterval(AGAIN_MS)
            }
            // A single case may be caused by a write in between.
            Ending::TreesDiffer => {
                state.trees_differed += 1;
                if state.trees_differed >= 2 {
                    state.trees_differed = 0;
                    consequence = Consequence::Doubt;
                }
                Rest::AtMostInterval(AGAIN_MS)
            }
            // These conditions end by themselves, and asking again costs only one small message.
            Ending::NotNow(_, NotNow::Building | NotNow::Busy | NotNow::Incomplete, _) => {
                Rest::AtMostInterval(AGAIN_MS)
            }
            Ending::NotNow(..) | Ending::GaveUp { .. } => {
                state.failures = state.failures.saturating_add(1);
                Rest::Of(Backoff::of_ms(PAUSE_MS, PAUSE_MS_MAX).after_ms(state.failures))
            }
        };

        state.ended_ms = Some(now_ms);
        if is_outdated {
            state.begin_anew();
        }
        consequence
    }

    /// Discards the results of comparisons of partitions that have missed a write, including those that still run.
    pub fn compare_anew(&mut self, partitions: &BTreeSet<Partition>) {
        for (_, state) in self.states.iter_mut().filter(|(pair, _)| partitions.contains(&pair.mine)) {
            state.is_outdated = !state.is_at_rest();
            state.begin_anew();
        }
    }

    /// Whether a partition has been compared with all other replicas that can be compared now.
    pub fn is_caught_up(&self, partition: Partition, around: &ScheduleInput<'_>) -> bool {
        let is_done = |state: &PairState| state.was_compared || state.refusals >= REFUSALS_MAX;
        let mut reachable = pairs_with(around.size, around.n, partition)
            .filter(|pair| (around.holder)(pair.theirs).is_some());
        around.ready.contains(&partition) && reachable.all(|pair| self.states.get(&pair).is_some_and(is_done))
    }

    /// Whether a partition that was unverified has been compared with all other replicas since.
    pub fn is_verified(&self, size: RingSize, n: usize, partition: Partition) -> bool {
        self.is_verified_except(size, n, partition, |_| false)
    }

    /// The same, but these replicas need no comparison.
    #[doc(hidden)]
    pub fn is_verified_except(
        &self,
        size: RingSize,
        n: usize,
        partition: Partition,
        is_left_out: impl Fn(Partition) -> bool,
    ) -> bool {
        let lacks_nothing = |state: &PairState| state.was_compared || state.has_fetched_all;
        pairs_with(size, n, partition)
            .all(|pair| is_left_out(pair.theirs) || self.states.get(&pair).is_some_and(lacks_nothing))
    }

    /// To be called before [`Self::ended`] if an exchange has only fetched.
    #[doc(hidden)]
    pub fn note_fetched_all(&mut self, pair: Pair) {
        if let Some(state) = self.states.get_mut(&pair) {
            state.has_fetched_all |= !state.is_outdated;
        }
    }

    /// Whether a pair was compared completely since [`Self::compare_anew`].
    #[doc(hidden)]
    pub fn was_compared(&self, pair: Pair) -> bool {
        self.states.get(&pair).is_some_and(|state| state.was_compared)
    }

    /// The number of pairs that this node begins.
    pub fn pairs(&self) -> usize {
        self.states.len()
    }

    /// The number of exchanges that are running.
    pub fn running(&self) -> usize {
        self.states.values().filter(|state| state.running).count()
    }

    /// The number of pairs that have not been found equal since they were added.
    pub fn never_equal(&self) -> usize {
        self.states.values().filter(|state| state.compared_ms.is_none()).count()
    }

    /// The age of the oldest result among pairs that were found equal.
    pub fn oldest_ms(&self, now_ms: u64) -> Option<u64> {
        let oldest = self.states.values().filter_map(|state| state.compared_ms).min()?;
        Some(now_ms.saturating_sub(oldest))
    }
}

#[cfg(test)]
mod tests;
