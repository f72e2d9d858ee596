//! A simulated cluster over which a listing can run. Every vnode has its rows in a map, may answer late or not at all,
//! and may fail. For the tests of [`super::state`].

use super::plan::Holders;
use super::state::{
    CoverageFailure, ListingOptions, ListingState, PAGE_WITHIN, PageFailure, PageRequest, Step,
};
use crate::ids::{NodeId, Partition};
use crate::module::page::Page;
use crate::module::question::Row;
use crate::module::testing::Draw;
use crate::ring::{KeyHash, RingSize};
use crate::wire::Wire;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(super) struct Name(pub(super) String);

impl Wire for Name {
    const VERSION: u16 = 1;
}

impl Row for Name {
    fn key(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

pub(super) fn id(n: usize) -> NodeId {
    NodeId([n as u8 + 1; 16])
}

/// A simulated cluster with rows, a clock and injected failures.
pub(super) struct Harness {
    pub(super) size: RingSize,
    pub(super) n: usize,
    /// The number of replicas of keys in every other partition; the other keys have n.
    pub(super) replicas: usize,
    pub(super) nodes: usize,
    pub(super) names: BTreeSet<Name>,
    /// When each of these nodes fails. That is noticed half a second later.
    pub(super) dies: BTreeMap<usize, Duration>,
    /// One in this many answers is lost, refused or late; `None` for no failures.
    pub(super) trouble: Option<u64>,
    pub(super) draw: Draw,
    pub(super) now: Duration,
    pub(super) most_waiting: usize,
    pub(super) pages: usize,
    /// The highest number of pages that one node had to process at a time.
    pub(super) most_busy: usize,
}

impl Harness {
    pub(super) fn new(seed: u64, q: u32, n: usize, nodes: usize, names: usize) -> Self {
        let mut draw = Draw::from_seed(seed);
        let size = RingSize::try_from(q).unwrap();
        let names = (0..names).map(|_| Name(format!("user{}", draw.below(1_000_000)))).collect();
        let dies = BTreeMap::new();
        let trouble = None;
        let now = Duration::from_secs(100);
        let replicas = n;
        Self {
            size,
            n,
            replicas,
            nodes,
            names,
            dies,
            trouble,
            draw,
            now,
            most_waiting: 0,
            pages: 0,
            most_busy: 0,
        }
    }

    fn holder(&self, partition: Partition) -> usize {
        usize::from(partition.0) % self.nodes
    }

    fn lives(&self, node: usize, at: Duration) -> bool {
        self.dies.get(&node).is_none_or(|dies| at < *dies)
    }

    fn holders(&self) -> Holders {
        let seen = self.now.saturating_sub(Duration::from_millis(500));
        let nodes = self.size.partitions().map(|partition| {
            let node = self.holder(partition);
            self.lives(node, seen).then(|| id(node))
        });
        Holders::new(self.size, nodes.collect(), BTreeSet::new())
    }

    fn page(&self, request: &PageRequest) -> Page<Name> {
        let bounds = &request.bounds;
        let has = |name: &&Name| {
            let first = self.size.partition_of(&KeyHash::of("test", name.key()));
            let replicas = if first.0.is_multiple_of(2) { self.n } else { self.replicas };
            let mut places = (0..replicas).map(|step| self.size.clockwise(first, step));
            let filter = bounds.filter;
            places.any(|place| place == request.partition)
                && filter.is_none_or(|filter| filter.contains(self.size, request.partition, first))
                && bounds.after.as_deref() < Some(name.key())
        };
        let mut rows: Vec<Name> =
            self.names.iter().filter(has).take(bounds.rows_max as usize + 1).cloned().collect();
        let mut bytes = 0;
        let fit = rows.iter().take_while(|row| {
            let fits = bytes < bounds.bytes_max as usize;
            bytes += row.bytes();
            fits
        });
        let fit = fit.count().min(bounds.rows_max as usize);
        let more = rows.len() > fit;
        rows.truncate(fit);
        let through = rows.last().filter(|_| more).map(|row| row.key().to_vec());
        Page { rows, through }
    }

    pub(super) fn options(&mut self) -> ListingOptions {
        let deadline = self.now + Duration::from_secs(600);
        let n = self.n;
        let rotation = self.draw.bits();
        ListingOptions { n, held: n, rotation, after: None, rows_max: None, deadline }
    }

    /// Runs a listing to its end. Returns the rows and the result.
    pub(super) fn run(&mut self, options: ListingOptions) -> (Vec<Name>, Result<(), CoverageFailure>) {
        let mut state = ListingState::begin(self.size, options, self.now);
        let mut coming: BTreeMap<(Duration, u64), (PageRequest, bool)> = BTreeMap::new();
        let mut shown = Vec::new();

        loop {
            self.most_waiting = self.most_waiting.max(state.waiting_bytes());
            match state.step(self.now, &|| self.holders()) {
                Step::Ask(request) => {
                    self.pages += 1;
                    let busy = coming.values().filter(|(other, _)| other.node == request.node).count();
                    self.most_busy = self.most_busy.max(busy + 1);

                    let lost = self.trouble.is_some_and(|times| self.draw.one_in(times));
                    let takes = Duration::from_millis(1 + self.draw.below(20));
                    let late = lost && self.draw.one_in(3);
                    let at = self.now + if late { PAGE_WITHIN + takes } else { takes };
                    coming.insert((at, request.ask), (request, lost && !late));
                }
                Step::Rows(rows) => shown.extend(rows),
                Step::Wait(until) => {
                    let next = coming.first_key_value().map(|((at, _), _)| *at);
                    match next.filter(|at| *at <= until) {
                        Some(at) => {
                            let Some(((_, ask), (request, refused))) = coming.pop_first() else { continue };
                            self.now = at;

                            let node = self.holder(request.partition);
                            let answer = if !self.lives(node, at) {
                                continue;
                            } else if refused && self.draw.one_in(2) {
                                Err(PageFailure::Overloaded)
                            } else if refused {
                                Err(PageFailure::Unavailable("it is incomplete".to_owned()))
                            } else {
                                Ok(self.page(&request))
                            };
                            state.answered(self.now, ask, answer);
                        }
                        None => {
                            assert!(until > self.now, "it waits for a time that has passed");
                            self.now = until;
                        }
                    }
                }
                Step::Done => return (shown, Ok(())),
                Step::Failed(failure) => return (shown, Err(failure)),
            }
        }
    }
}
