//! One listing from its first page to its end. This module decides which page is requested from which vnode and when,
//! the order of rows, which vnode replaces one that fails, and the result: all rows, or the reason why some are
//! missing. It does not know how a vnode is reached, nor who receives the rows.
//!
//! Each part of the plan is a stream of rows in key order. The streams are merged, and a row is returned as soon as no
//! part can have a smaller one. Rows are returned only on request, and pages are requested only as rows are returned.
//! So a slow reader slows down the whole listing, and the number of buffered rows is limited.
//!
//! A part that fails keeps the rows that it has received. Its keys become a part without a vnode, for which a new plan
//! is made. The new vnodes continue after the last key that the old one has covered, so no row is missing and none
//! appears twice.
//!
//! The same happens to the parts of a node that is late, but only if other nodes can list all their keys.

mod failure;

pub use failure::CoverageFailure;

use super::plan::{Holders, Part, Plan, plan};
use crate::backoff::Backoff;
use crate::ids::{NodeId, Partition};
use crate::limits::{
    LISTING_BYTES_MAX, LISTING_PAGE_BYTES_MAX, LISTING_PAGE_BYTES_MIN, LISTING_PAGE_ROWS_MAX,
    LISTING_PAGES_PER_NODE_MAX,
};
use crate::module::page::{Page, PageBounds};
use crate::module::question::Row;
use crate::ring::RingSize;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// The time limit for one page.
pub const PAGE_WITHIN: Duration = Duration::from_secs(4);
/// How often to check whether the vnodes that were asked are still available.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a vnode is avoided after a failure.
const PASSED_OVER: Duration = Duration::from_secs(1);
/// Many obstacles last only a moment. For [`PASSED_OVER`] after a listing has met its first one, it pauses only this
/// long, and counts no failures.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
/// When a page is late. This time doubles whenever parts have moved, so a listing also ends if all nodes are slow.
#[doc(hidden)]
pub const LATE_AFTER: Duration = Duration::from_millis(100);
/// How often in a row a part may fail. With the pauses that takes more than ten seconds, which is longer than a
/// starting node is incomplete.
const FAILURES_MAX: u8 = 12;
/// How often in a row an overloaded vnode is asked again before it is replaced.
const OVERLOADS_MAX: u8 = 5;
/// The pause before the first of these attempts. It doubles each time.
const OVERLOAD_PAUSE: Duration = Duration::from_millis(20);
/// The maximum number of rows returned at a time.
const BATCH_ROWS_MAX: usize = 500;

/// The parameters of a listing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListingOptions {
    /// The minimum number of replicas of each key.
    pub n: usize,
    /// The maximum number of replicas of a key, and so the number of partitions of which a vnode has keys. Each vnode
    /// lists only the requested ones.
    pub held: usize,
    /// Spreads the load; should differ for each listing.
    pub rotation: u64,
    /// Start after this key.
    pub after: Option<Vec<u8>>,
    /// The maximum number of rows; `None` for all.
    pub rows_max: Option<usize>,
    /// When the listing ends, complete or not.
    pub deadline: Duration,
}

/// A request for a page.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PageRequest {
    /// Identifies the answer.
    pub ask: u64,
    /// The vnode's partition.
    pub partition: Partition,
    /// The node that holds it.
    pub node: NodeId,
    /// The page.
    pub bounds: PageBounds,
    /// The deadline for the answer.
    pub until: Duration,
}

/// Why a vnode did not return a page.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PageFailure {
    /// It is overloaded.
    Overloaded,
    /// It is incomplete, no longer the right one, or could not be reached. The text has the reason.
    Unavailable(String),
}

/// The next step of a listing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step<R> {
    /// Request this page, then call `step` again.
    Ask(PageRequest),
    /// The next rows of the list.
    Rows(Vec<R>),
    /// Wait for an answer, or until this time.
    Wait(Duration),
    /// All rows were returned, or as many as requested.
    Done,
    /// There are no further rows, and the list is incomplete.
    Failed(CoverageFailure),
}

/// Counters of a listing for metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ListingCounts {
    /// The number of vnodes that got a part, including replacements.
    pub parts: u64,
    /// The number of parts that failed and were given to other vnodes.
    pub replaced: u64,
    /// The number of rows that were returned.
    pub rows: u64,
}

type StretchId = u64;

/// A part of the listing: the keys that one vnode lists, or that still need a vnode.
struct Stretch<R> {
    keys: Vec<Partition>,
    /// The vnode that lists them; `None` until there is a plan.
    place: Option<Part>,
    /// All rows up to this key have been received.
    floor: Option<Vec<u8>>,
    rows: VecDeque<R>,
    bytes: usize,
    asked: Option<PendingPage>,
    /// When the vnode may be asked again, or the next plan be made.
    rests_until: Duration,
    overloads: u8,
    failures: u8,
    /// All its rows were received, or other parts will have the rest.
    ended: bool,
}

struct PendingPage {
    ask: u64,
    bounds: PageBounds,
    /// `None` if a delay says nothing about the part's node.
    late_at: Option<Duration>,
}

/// The state machine of one listing: it requests pages from vnodes and merges their rows in key order.
pub struct ListingState<R> {
    size: RingSize,
    options: ListingOptions,
    stretches: BTreeMap<StretchId, Stretch<R>>,
    /// The first row of each stretch that has buffered rows.
    heads: BTreeSet<(Vec<u8>, StretchId)>,
    /// Stretches without buffered rows that may get more. No row after the lowest floor of these can be returned.
    dry: BTreeSet<(Option<Vec<u8>>, StretchId)>,
    /// Stretches that have few buffered rows and should get more.
    low: BTreeSet<StretchId>,
    unplaced: BTreeSet<StretchId>,
    /// The requests without an answer, with their deadlines.
    asks: BTreeMap<u64, (StretchId, Duration)>,
    busy: BTreeMap<NodeId, usize>,
    passed_over: BTreeMap<(NodeId, Partition), Duration>,
    polled_at: Duration,
    first_obstacle_at: Option<Duration>,
    /// The nodes that were late when parts last moved.
    late: BTreeSet<NodeId>,
    /// Those, and nodes that were late before. Plans do without them if they can.
    avoided: BTreeSet<NodeId>,
    late_after: Duration,
    /// When to look for late pages again.
    next_look_at: Duration,
    page_bytes: u32,
    page_rows: u32,
    /// The key of the last row that was returned.
    last: Option<Vec<u8>>,
    next_stretch: StretchId,
    next_ask: u64,
    why: Option<String>,
    end: Option<Result<(), CoverageFailure>>,
    counts: ListingCounts,
}

impl<R: Row> ListingState<R> {
    /// Begins a listing. [`Self::step`] returns the first request.
    pub fn begin(size: RingSize, mut options: ListingOptions, now: Duration) -> Self {
        options.n = options.n.min(size.count());
        options.held = options.held.min(size.count()).max(options.n);
        let everything = Stretch::unplaced(size.partitions().collect(), options.after.clone(), 0, now);
        let mut state = Self {
            size,
            options,
            stretches: BTreeMap::new(),
            heads: BTreeSet::new(),
            dry: BTreeSet::new(),
            low: BTreeSet::new(),
            unplaced: BTreeSet::new(),
            asks: BTreeMap::new(),
            busy: BTreeMap::new(),
            passed_over: BTreeMap::new(),
            polled_at: now,
            first_obstacle_at: None,
            late: BTreeSet::new(),
            avoided: BTreeSet::new(),
            late_after: LATE_AFTER,
            next_look_at: now + LATE_AFTER,
            page_bytes: LISTING_PAGE_BYTES_MAX,
            page_rows: LISTING_PAGE_ROWS_MAX,
            last: None,
            next_stretch: 0,
            next_ask: 0,
            why: None,
            end: None,
            counts: ListingCounts::default(),
        };
        state.add(everything);
        state
    }

    /// The counters so far.
    pub fn counts(&self) -> ListingCounts {
        self.counts
    }

    /// The size of all buffered rows.
    pub fn waiting_bytes(&self) -> usize {
        self.stretches.values().map(|stretch| stretch.bytes).sum()
    }

    /// Whether it needs no further page.
    #[doc(hidden)]
    pub fn has_all_pages(&self) -> bool {
        self.has_enough() || self.stretches.values().all(|stretch| stretch.ended)
    }

    fn has_enough(&self) -> bool {
        self.options.rows_max.is_some_and(|max| self.counts.rows >= max as u64)
    }

    /// Drops all buffered rows and open requests. The next step goes on after the last row that was returned.
    #[doc(hidden)]
    pub fn drop_pages(&mut self, now: Duration) {
        let after = self.last.take().or(self.options.after.take());
        let fresh = Self::begin(self.size, ListingOptions { after, ..self.options.clone() }, now);
        *self = Self { next_ask: self.next_ask, counts: self.counts, ..fresh };
    }

    /// Prefers other nodes to these, which were late for other listings.
    #[doc(hidden)]
    pub fn avoid(&mut self, nodes: BTreeSet<NodeId>) {
        self.avoided = nodes;
    }

    /// The nodes that were late when parts last moved.
    #[doc(hidden)]
    pub fn late_nodes(&self) -> &BTreeSet<NodeId> {
        &self.late
    }

    /// Notes that the answer to a request will come from several replicas. Returns the partitions whose keys it is for,
    /// unless the request has ended.
    #[doc(hidden)]
    pub fn widen(&mut self, ask: u64) -> Option<Vec<Partition>> {
        let stretch = self.stretches.get_mut(&self.asks.get(&ask)?.0)?;
        stretch.asked.as_mut()?.late_at = None;
        stretch.place.map(|part| part.keys.of(self.size, part.partition).collect())
    }

    /// Processes an answer. It has no effect after the request has ended.
    pub fn answered(&mut self, now: Duration, ask: u64, answer: Result<Page<R>, PageFailure>) {
        let Some((id, _)) = self.asks.get(&ask).copied() else { return };
        let bounds = self.forget_ask(id);
        let page = match (answer, bounds) {
            (Ok(page), Some(bounds)) => match page.check(&bounds) {
                Ok(()) => page,
                Err(error) => return self.fail(now, id, error.to_string()),
            },
            (Err(PageFailure::Overloaded), _) => return self.overloaded(now, id),
            (Err(PageFailure::Unavailable(why)), _) => return self.fail(now, id, why),
            (Ok(_), None) => return,
        };
        self.change(id, |stretch| {
            (stretch.failures, stretch.overloads) = (0, 0);
            stretch.ended = page.through.is_none();
            stretch.floor = page.through.or_else(|| page.rows.last().map(|row| row.key().to_vec()));
            stretch.bytes += page.rows.iter().map(Row::bytes).sum::<usize>();
            stretch.rows.extend(page.rows);
        });
    }

    /// As [`Self::answered`], but returns the rows in place of listing them. No key is in two pages that return rows.
    #[doc(hidden)]
    pub fn take_page(&mut self, now: Duration, ask: u64, mut page: Page<R>) -> Vec<R> {
        let rows = std::mem::take(&mut page.rows);
        let asked = self.asks.get(&ask).and_then(|(id, _)| self.stretches.get(id)?.asked.as_ref());
        let counts = asked.is_some_and(|asked| page.check(&asked.bounds).is_ok());

        self.answered(now, ask, Ok(page));
        if counts { rows } else { Vec::new() }
    }

    /// Processes the reply that a vnode is not ready to list yet. Other vnodes are tried. The reply does not count
    /// toward the failure limit; each second in which no vnode can list does.
    pub fn postponed(&mut self, now: Duration, ask: u64, why: String) {
        let Some((id, _)) = self.asks.get(&ask).copied() else { return };
        self.forget_ask(id);
        self.give_to_others(now, id, why, 0);
    }

    /// The next step. `holders` is called when a vnode must be found.
    pub fn step(&mut self, now: Duration, holders: &dyn Fn() -> Holders) -> Step<R> {
        if self.has_enough() {
            self.end.get_or_insert(Ok(()));
        }
        self.expire_requests(now, holders);
        if self.end.is_none() && now >= self.options.deadline {
            self.end = Some(Err(CoverageFailure::Deadline));
        }
        if self.end.is_none() {
            self.leave_late_nodes(now, holders);
            self.place(now, holders);
        }
        if self.end.is_none() {
            if let Some(request) = self.next_request(now) {
                return Step::Ask(request);
            }
            let rows = self.take_rows();
            if !rows.is_empty() {
                return Step::Rows(rows);
            }
            if self.stretches.is_empty() {
                self.end = Some(Ok(()));
            }
        }
        match &self.end {
            Some(Ok(())) => Step::Done,
            Some(Err(failure)) => Step::Failed(failure.clone()),
            None => Step::Wait(self.wakes_at(now)),
        }
    }

    /// Ends requests whose deadline has passed, or whose vnode is no longer available.
    fn expire_requests(&mut self, now: Duration, holders: &dyn Fn() -> Holders) {
        let late: Vec<StretchId> =
            self.asks.values().filter(|(_, until)| *until <= now).map(|(id, _)| *id).collect();
        for id in late {
            self.forget_ask(id);
            self.fail(now, id, "it did not answer in time".to_owned());
        }

        if self.asks.is_empty() || now < self.polled_at + POLL_INTERVAL {
            return;
        }
        self.polled_at = now;
        let holders = holders();
        let gone = |(id, _): &(StretchId, Duration)| {
            let place = self.stretches.get(id).and_then(|stretch| stretch.place);
            place.is_some_and(|part| holders.node(part.partition) != Some(part.node)).then_some(*id)
        };
        let gone: Vec<StretchId> = self.asks.values().filter_map(gone).collect();
        for id in gone {
            self.forget_ask(id);
            self.fail(now, id, "its node is down, or holds the partition no more".to_owned());
        }
    }

    /// Takes the parts of late nodes from them, where other nodes can list all their keys.
    fn leave_late_nodes(&mut self, now: Duration, holders: &dyn Fn() -> Holders) {
        if now < self.next_look_at {
            return;
        }
        self.next_look_at = now + LATE_AFTER / 4;

        let late_node = |(id, _): &(StretchId, Duration)| {
            let stretch = self.stretches.get(id)?;
            (stretch.asked.as_ref()?.late_at? <= now).then_some(stretch.place?.node)
        };
        let late: BTreeSet<NodeId> = self.asks.values().filter_map(late_node).collect();
        if late.is_empty() {
            return;
        }

        let holders = holders();
        let has_other_replica = |first| {
            let mut replicas = (0..self.options.n).map(|step| self.size.clockwise(first, step));
            replicas.any(|partition| self.eligible(&holders, partition, &late, now).is_some())
        };
        let can_move = |part: Part| {
            late.contains(&part.node) && part.keys.of(self.size, part.partition).all(has_other_replica)
        };
        let open = self.stretches.iter().filter(|(_, stretch)| !stretch.ended);
        let moving: Vec<StretchId> =
            open.filter(|(_, stretch)| stretch.place.is_some_and(can_move)).map(|(id, _)| *id).collect();
        if moving.is_empty() {
            return;
        }

        for id in moving {
            self.forget_ask(id);
            self.unplace(now, id);
        }
        self.late_after = PAGE_WITHIN.min(self.late_after * 2);
        self.avoided.extend(&late);
        self.late = late;
    }

    /// The node to ask for a vnode, unless it is one of `without`.
    fn eligible(
        &self,
        holders: &Holders,
        partition: Partition,
        without: &BTreeSet<NodeId>,
        now: Duration,
    ) -> Option<NodeId> {
        let node = holders.complete_node(partition).filter(|node| !without.contains(node))?;
        self.passed_over.get(&(node, partition)).is_none_or(|until| *until <= now).then_some(node)
    }

    /// A plan for the keys of these partitions. It has a late node only if it needs one.
    fn plan(&self, holders: &Holders, keys: &[Partition], rotation: u64, now: Duration) -> Plan {
        let without = |nodes: &BTreeSet<NodeId>| {
            let eligible = |partition| self.eligible(holders, partition, nodes, now);
            plan(self.size, self.options.n, keys, &eligible, rotation)
        };
        let mut preferred =
            [&self.avoided, &self.late].into_iter().filter(|nodes| !nodes.is_empty()).map(without);
        preferred.find(|plan| plan.uncovered.is_empty()).unwrap_or_else(|| without(&BTreeSet::new()))
    }

    /// The pause after an obstacle, and as how many failures it counts.
    fn setback(&mut self, now: Duration) -> (Duration, u8) {
        let is_early = now < *self.first_obstacle_at.get_or_insert(now) + PASSED_OVER;
        if is_early { (FIRST_PAUSE, 0) } else { (PASSED_OVER, 1) }
    }

    /// Finds vnodes for stretches that have none.
    fn place(&mut self, now: Duration, holders: &dyn Fn() -> Holders) {
        let due = |id: &StretchId| self.stretches.get(id).is_some_and(|stretch| stretch.rests_until <= now);
        let due: Vec<StretchId> = self.unplaced.iter().copied().filter(due).collect();
        if due.is_empty() {
            return;
        }

        let holders = holders();
        self.passed_over.retain(|_, until| *until > now);
        for id in due {
            let Some(stretch) = self.stretches.get_mut(&id) else { continue };
            let keys = std::mem::take(&mut stretch.keys);
            let floor = stretch.floor.clone();
            let failures = stretch.failures;
            let planned = self.plan(&holders, &keys, self.options.rotation.wrapping_add(id), now);

            // Retry only if a holder is up: it may be incomplete or avoided just for now.
            let hopeless: Vec<Partition> = planned
                .uncovered
                .iter()
                .copied()
                .filter(|first| {
                    let mut steps = 0..self.options.n;
                    !steps.any(|step| holders.node(self.size.clockwise(*first, step)).is_some())
                })
                .collect();
            if !hopeless.is_empty() {
                return self.uncovered(hopeless);
            }

            for part in planned.parts {
                self.counts.parts += 1;
                self.add(Stretch {
                    place: Some(part),
                    ..Stretch::unplaced(Vec::new(), floor.clone(), failures, now)
                });
            }

            if planned.uncovered.is_empty() {
                self.unplaced.remove(&id);
                // Its buffered rows are still returned. The rest comes from the new parts.
                self.change(id, |stretch| stretch.ended = true);
            } else if failures >= FAILURES_MAX {
                return self.uncovered(planned.uncovered);
            } else {
                let (pause, failures) = self.setback(now);
                let Some(stretch) = self.stretches.get_mut(&id) else { continue };
                stretch.keys = planned.uncovered;
                stretch.failures += failures;
                stretch.rests_until = now + pause;
            }
        }

        // Divide the buffer limit among the parts.
        let parts = self.stretches.len().max(1);
        let bytes = LISTING_BYTES_MAX / 2 / parts;
        self.page_bytes = u32::try_from(bytes)
            .unwrap_or(LISTING_PAGE_BYTES_MAX)
            .clamp(LISTING_PAGE_BYTES_MIN, LISTING_PAGE_BYTES_MAX);
        if let Some(max) = self.options.rows_max {
            // Twice the number that each part returns if all have equally many.
            let rows = (2 * max.div_ceil(parts) + 2).min(max).max(1);
            self.page_rows = u32::try_from(rows).unwrap_or(LISTING_PAGE_ROWS_MAX).min(LISTING_PAGE_ROWS_MAX);
        }
    }

    /// The next page to request. Parts that delay the others go first.
    fn next_request(&mut self, now: Duration) -> Option<PageRequest> {
        let ready = |id: &StretchId| {
            let stretch = self.stretches.get(id)?;
            let part = stretch.place?;
            let busy = self.busy.get(&part.node).copied().unwrap_or_default();
            let ready =
                stretch.asked.is_none() && stretch.rests_until <= now && busy < LISTING_PAGES_PER_NODE_MAX;
            ready.then_some((*id, part))
        };
        let mut candidates = self.dry.iter().map(|(_, id)| id).chain(&self.low);
        let (id, part) = candidates.find_map(ready)?;

        let stretch = self.stretches.get_mut(&id)?;
        let bounds = PageBounds {
            filter: part.filter(self.options.held),
            after: stretch.floor.clone(),
            rows_max: self.page_rows,
            bytes_max: self.page_bytes,
        };

        let ask = self.next_ask;
        let until = (now + PAGE_WITHIN).min(self.options.deadline);
        self.next_ask += 1;
        stretch.asked =
            Some(PendingPage { ask, bounds: bounds.clone(), late_at: Some(now + self.late_after) });
        self.low.remove(&id);
        if self.asks.is_empty() {
            self.polled_at = now;
        }
        self.asks.insert(ask, (id, until));
        *self.busy.entry(part.node).or_default() += 1;
        Some(PageRequest { ask, partition: part.partition, node: part.node, bounds, until })
    }

    fn take_rows(&mut self) -> Vec<R> {
        let mut rows = Vec::new();
        let max = self.options.rows_max.map_or(u64::MAX, |max| max as u64);
        while rows.len() < BATCH_ROWS_MAX && self.counts.rows < max {
            let Some((key, id)) = self.heads.first().cloned() else { break };
            if self.dry.first().is_some_and(|(floor, _)| floor.as_ref() < Some(&key)) {
                break;
            }
            let mut taken = None;
            self.change(id, |stretch| {
                taken = stretch.rows.pop_front();
                stretch.bytes -= taken.as_ref().map_or(0, Row::bytes);
            });
            // Two replicas of a key may have been asked, one after the other.
            if self.last.as_ref() < Some(&key)
                && let Some(row) = taken
            {
                self.last = Some(key);
                self.counts.rows += 1;
                rows.push(row);
            }
        }
        rows
    }

    fn wakes_at(&self, now: Duration) -> Duration {
        let resting = self.stretches.values().filter(|stretch| !stretch.ended && stretch.asked.is_none());
        let rested = resting.map(|stretch| stretch.rests_until).filter(|until| *until > now);
        let next_poll = (!self.asks.is_empty()).then_some(self.polled_at + POLL_INTERVAL);
        let answers = self.asks.values().map(|(_, until)| *until);
        let first_late = self.stretches.values().filter_map(|stretch| stretch.asked.as_ref()?.late_at).min();
        let next_look = first_late.map(|late_at| late_at.max(self.next_look_at));
        rested.chain(next_poll).chain(next_look).chain(answers).fold(self.options.deadline, Duration::min)
    }

    fn overloaded(&mut self, now: Duration, id: StretchId) {
        let Some(stretch) = self.stretches.get_mut(&id) else { return };
        if stretch.overloads >= OVERLOADS_MAX {
            return self.fail(now, id, "it has too much to do".to_owned());
        }
        stretch.rests_until =
            now + Backoff::doubling(OVERLOAD_PAUSE, OVERLOADS_MAX.into()).after(stretch.overloads.into());
        stretch.overloads += 1;
        self.change(id, |_| {});
    }

    /// Records a failure, so that other vnodes list the remaining keys.
    fn fail(&mut self, now: Duration, id: StretchId, why: String) {
        self.give_to_others(now, id, why, 1);
    }

    fn give_to_others(&mut self, now: Duration, id: StretchId, why: String, failures_max: u8) {
        let Some(part) = self.unplace(now, id) else { return };
        let (pause, failures) = self.setback(now);
        self.why = Some(why);
        self.passed_over.insert((part.node, part.partition), now + pause);

        let Some(stretch) = self.stretches.get_mut(&id) else { return };
        stretch.failures += failures.min(failures_max);
        if stretch.failures > FAILURES_MAX {
            let keys = stretch.keys.clone();
            self.uncovered(keys);
        }
    }

    /// Takes a stretch from its vnode, and returns that.
    fn unplace(&mut self, now: Duration, id: StretchId) -> Option<Part> {
        let stretch = self.stretches.get_mut(&id)?;
        debug_assert!(stretch.asked.is_none(), "its request would still count for the old node");
        let part = stretch.place.take()?;
        stretch.keys = part.keys.of(self.size, part.partition).collect();
        stretch.overloads = 0;
        stretch.rests_until = now;

        self.counts.replaced += 1;
        self.low.remove(&id);
        self.unplaced.insert(id);
        Some(part)
    }

    fn uncovered(&mut self, partitions: Vec<Partition>) {
        let why = self.why.clone();
        self.end.get_or_insert(Err(CoverageFailure::Uncovered { partitions, why }));
    }

    fn forget_ask(&mut self, id: StretchId) -> Option<PageBounds> {
        let stretch = self.stretches.get_mut(&id)?;
        let asked = stretch.asked.take()?;
        self.asks.remove(&asked.ask);
        if let Some(busy) = stretch.place.and_then(|part| self.busy.get_mut(&part.node)) {
            *busy = busy.saturating_sub(1);
        }
        Some(asked.bounds)
    }

    fn add(&mut self, stretch: Stretch<R>) {
        let id = self.next_stretch;
        self.next_stretch += 1;
        if stretch.place.is_none() {
            self.unplaced.insert(id);
        }
        self.stretches.insert(id, stretch);
        self.change(id, |_| {});
    }

    /// Changes a stretch and updates the indexes. A stretch that has ended and has no more rows is removed.
    fn change(&mut self, id: StretchId, with: impl FnOnce(&mut Stretch<R>)) {
        let Some(stretch) = self.stretches.get_mut(&id) else { return };
        match stretch.rows.front() {
            Some(first) => self.heads.remove(&(first.key().to_vec(), id)),
            None => self.dry.remove(&(stretch.floor.clone(), id)),
        };
        with(stretch);
        let wants_more = !stretch.ended && stretch.asked.is_none() && stretch.place.is_some();
        if wants_more && !stretch.rows.is_empty() && stretch.bytes < self.page_bytes as usize / 2 {
            self.low.insert(id);
        } else {
            self.low.remove(&id);
        }
        match stretch.rows.front() {
            Some(first) => {
                self.heads.insert((first.key().to_vec(), id));
            }
            None if stretch.ended => {
                self.stretches.remove(&id);
            }
            None => {
                self.dry.insert((stretch.floor.clone(), id));
            }
        }
    }
}

impl<R> Stretch<R> {
    fn unplaced(keys: Vec<Partition>, floor: Option<Vec<u8>>, failures: u8, now: Duration) -> Self {
        Self {
            keys,
            place: None,
            floor,
            rows: VecDeque::new(),
            bytes: 0,
            asked: None,
            rests_until: now,
            overloads: 0,
            failures,
            ended: false,
        }
    }
}

#[cfg(test)]
mod tests;
