//! Collects the best results of each part of the index, and passes all results to the counters. Each result has a key
//! for every criterion, as a number whose order is that of the criterion, so that comparing two results is quick. Only
//! the best results are turned into values that other parts and other nodes understand.

use crate::columns::{BLOCK, Columns, PartColumns, Values, digits_of, sorted_value, sorted_values};
use crate::counts::{Counter, too_many_values};
use crate::deadline::{Deadline, LOOK_EVERY};
use crate::slots::Slot;
use ringwork_search::limits::FACET_VALUES_MAX;
use ringwork_search::order::{SortBy, SortValue, compare};
use ringwork_search::schema::Kind;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BinaryHeap};
use std::sync::{Arc, Mutex, PoisonError};
use tantivy::collector::{Collector, SegmentCollector};
use tantivy::columnar::{ColumnValues, StrColumn};
use tantivy::query::Weight;
use tantivy::{
    DocAddress, DocId, Score, SegmentOrdinal, SegmentReader, f64_to_u64, i64_to_u64, u64_to_f64, u64_to_i64,
};

const BLOCKS_EVERY: u64 = BLOCK as u64;

/// Collects the results of one search.
pub(crate) struct Best {
    pub(crate) columns: Arc<Columns>,
    /// Which partitions count, by their number; `None` if all do.
    pub(crate) partitions: Option<Arc<Vec<bool>>>,
    pub(crate) sort: Vec<SortBy>,
    /// For each criterion its slot. `None` for the score.
    pub(crate) slots: Vec<Option<Slot>>,
    pub(crate) results_max: usize,
    pub(crate) after: Option<Vec<SortValue>>,
    pub(crate) with_scores: bool,
    /// Whether all documents have the score 1, as those in a range.
    pub(crate) is_constant: bool,
    /// The fields whose values are counted.
    pub(crate) facets: Vec<(Slot, Kind)>,
    pub(crate) deadline: Deadline,
    /// The best results of a search in the order by score, of all parts so far. So a later part only looks at documents
    /// that are better than these.
    pub(crate) first: Mutex<First>,
}

/// A result.
pub(crate) struct Ranked {
    pub(crate) order: Vec<SortValue>,
    pub(crate) score: Score,
    pub(crate) at: DocAddress,
}

/// What was collected.
#[derive(Default)]
pub(crate) struct Collected {
    pub(crate) total: u64,
    pub(crate) best_score: Option<Score>,
    pub(crate) results: Vec<Ranked>,
    pub(crate) facets: Vec<BTreeMap<String, u64>>,
    /// Why something is missing.
    pub(crate) failure: Option<String>,
}

/// One criterion in a part of the index.
enum Keys {
    Score,
    Of(Values),
    /// What decides between results that are equal otherwise.
    Number(Arc<dyn ColumnValues<i64>>),
}

/// The keys of a result: smaller ones come first. Between two neighbours there is room for the key of a cursor whose
/// value does not occur here.
type Key = SmallVec<[u128; 3]>;

const MISSING: u128 = u128::MAX;

fn key(value: u64, descending: bool) -> u128 {
    u128::from(if descending { !value } else { value }) << 1 | 1
}

fn of_score(score: Score) -> u64 {
    f64_to_u64(f64::from(score))
}

impl Keys {
    /// The keys of a block of documents. Those beyond its end mean nothing.
    fn of_block(&self, docs: &[DocId], scores: &[Score; BLOCK], descending: bool) -> [u128; BLOCK] {
        let of = |value: Option<u64>| value.map_or(MISSING, |value| key(value, descending));
        match self {
            Self::Score => scores.map(|score| key(of_score(score), descending)),
            Self::Of(Values::Long(column)) => {
                sorted_values(column, docs, descending).map(|value| of(value.map(i64_to_u64)))
            }
            Self::Of(Values::Double(column)) => {
                sorted_values(column, docs, descending).map(|value| of(value.map(f64_to_u64)))
            }
            Self::Of(Values::Word(column)) => sorted_values(column.ords(), docs, descending).map(of),
            _ => std::array::from_fn(|at| docs.get(at).map_or(MISSING, |doc| self.of(*doc, 0.0, descending))),
        }
    }

    fn of(&self, doc: DocId, score: Score, descending: bool) -> u128 {
        let value = match self {
            Self::Score => Some(of_score(score)),
            Self::Of(Values::Long(column)) => sorted_value(column, doc, descending).map(i64_to_u64),
            Self::Of(Values::Double(column)) => sorted_value(column, doc, descending).map(f64_to_u64),
            Self::Of(Values::Word(column)) => sorted_value(column.ords(), doc, descending),
            Self::Of(Values::None) => None,
            Self::Number(numbers) => Some(i64_to_u64(numbers.get_val(doc))),
        };
        value.map_or(MISSING, |value| key(value, descending))
    }

    fn value(&self, doc: DocId, score: Score, descending: bool) -> SortValue {
        let value = match self {
            Self::Score => Some(SortValue::Double(f64::from(score))),
            Self::Of(Values::Long(column)) => sorted_value(column, doc, descending).map(SortValue::Long),
            Self::Of(Values::Double(column)) => sorted_value(column, doc, descending).map(SortValue::Double),
            Self::Of(Values::Word(column)) => {
                sorted_value(column.ords(), doc, descending).map(|ord| SortValue::Word(word(column, ord)))
            }
            Self::Of(Values::None) => None,
            Self::Number(numbers) => Some(SortValue::Long(numbers.get_val(doc))),
        };
        value.unwrap_or(SortValue::Missing)
    }

    /// The key of a value that may not occur here.
    fn bound(&self, value: &SortValue, descending: bool) -> tantivy::Result<u128> {
        Ok(match (self, value) {
            (Self::Of(Values::Word(column)), SortValue::Word(text)) => {
                let dictionary = column.dictionary();
                match dictionary.term_ord(text)? {
                    Some(ord) => key(ord, descending),
                    None => {
                        let next = next_ord(column, text)?;
                        // Just before the next word, or just after it in the other direction.
                        let next = key(next, descending);
                        if descending { next + 1 } else { next - 1 }
                    }
                }
            }
            (_, SortValue::Long(number)) => key(i64_to_u64(*number), descending),
            (_, SortValue::Double(number)) => key(f64_to_u64(*number), descending),
            // No document here has a value, and those come last: the cursor was before them.
            (Self::Of(Values::None), SortValue::Word(_)) => 0,
            _ => MISSING,
        })
    }
}

/// The number of words before a text.
fn next_ord(column: &StrColumn, text: &str) -> tantivy::Result<u64> {
    let dictionary = column.dictionary();
    let (mut low, mut high) = (0, dictionary.num_terms() as u64);
    while low < high {
        let middle = (low + high) / 2;
        if word(column, middle).as_str() < text { low = middle + 1 } else { high = middle }
    }
    Ok(low)
}

fn word(column: &StrColumn, ord: u64) -> String {
    let mut text = String::new();
    // A number that comes from the column itself is in its dictionary.
    let _ = column.ord_to_str(ord, &mut text);
    text
}

/// A result in the heap, whose greatest element is the worst one.
#[derive(PartialEq)]
struct Entry {
    key: Key,
    doc: DocId,
    score: Score,
}

impl Eq for Entry {}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Entry {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.key.cmp(&other.key).then(self.doc.cmp(&other.doc))
    }
}

/// Collects in one part of the index.
pub(crate) struct PartBest {
    part: SegmentOrdinal,
    columns: Arc<PartColumns>,
    partitions: Option<Arc<Vec<bool>>>,
    keys: SmallVec<[(Keys, bool); 2]>,
    after: Option<Key>,
    results_max: usize,
    heap: BinaryHeap<Entry>,
    total: u64,
    best_score: Option<Score>,
    counters: Vec<Counter>,
    /// A facet has more different values than are counted.
    has_too_many: bool,
    deadline: Deadline,
    doc_count: u32,
    /// The documents that wait for their block to be full, and how many they are.
    docs: [DocId; BLOCK],
    scores: [Score; BLOCK],
    waiting: usize,
}

impl PartBest {
    fn counts(&self, doc: DocId) -> bool {
        let of = |wanted: &Arc<Vec<bool>>| {
            wanted.get(self.columns.partitions.get_val(doc) as usize) == Some(&true)
        };
        self.partitions.as_ref().is_none_or(of)
    }

    /// Counts and ranks the documents that wait.
    fn take_block(&mut self) {
        let (count, before) = (std::mem::take(&mut self.waiting), self.total);
        self.total += count as u64;
        if self.has_too_many || !self.deadline.allows(before + BLOCKS_EVERY) {
            return;
        }

        let docs = &self.docs[..count];
        self.best_score = self.scores[..count].iter().copied().chain(self.best_score).reduce(Score::max);
        self.counters.iter_mut().for_each(|counter| counter.count_block(docs));
        self.has_too_many = self.counters.iter().any(|counter| counter.len() > FACET_VALUES_MAX);
        if self.results_max == 0 {
            return;
        }

        let firsts = self.keys[0].0.of_block(docs, &self.scores, self.keys[0].1);
        let (columns, mut worst) = (self.columns.clone(), self.worst());
        for (at, first) in firsts.into_iter().enumerate().take(count) {
            let doc = self.docs[at];
            if first < worst.0
                || first == worst.0 && columns.first_digits(self.doc_count)[doc as usize] <= worst.1
            {
                self.rank(doc, self.scores[at], first);
                worst = self.worst();
            }
        }
    }

    /// What a document has to reach: the first key of the worst result, and the first digits of its number if that
    /// decides between equal ones.
    fn worst(&self) -> (u128, u16) {
        match self.heap.peek().filter(|_| self.heap.len() >= self.results_max).map(|worst| &worst.key[..]) {
            Some([first, number]) => (*first, digits_of((number >> 1) as u64)),
            Some([first, ..]) => (*first, u16::MAX),
            _ => (MISSING, u16::MAX),
        }
    }

    /// Adds a document with this first key to the results, if it is among the best.
    fn rank(&mut self, doc: DocId, score: Score, first: u128) {
        let is_full = self.heap.len() >= self.results_max;
        let rest = self.keys[1..].iter().map(|(keys, descending)| keys.of(doc, score, *descending));
        let key: Key = std::iter::once(first).chain(rest).collect();
        if self.after.as_ref().is_some_and(|after| key <= *after) {
            return;
        }
        let entry = Entry { key, doc, score };
        if !is_full {
            self.heap.push(entry);
        } else if let Some(mut worst) = self.heap.peek_mut()
            && entry < *worst
        {
            *worst = entry;
        }
    }

    /// The place of a document in the order by score alone.
    fn place(score: Score, number: i64) -> u128 {
        u128::from(!of_score(score)) << 64 | u128::from(i64_to_u64(number))
    }

    /// The place of the cursor in this order.
    fn after_place(after: Option<&[SortValue]>) -> Option<u128> {
        match after? {
            [SortValue::Double(score), SortValue::Long(number)] => {
                Some(Self::place(*score as Score, *number))
            }
            _ => None,
        }
    }

    /// Collects documents that all have the score 1: only their numbers decide. Most documents only cost a look at the
    /// first digits of their number.
    fn collect_equal(
        &mut self,
        weight: &dyn Weight,
        part: &SegmentReader,
        after: Option<&[SortValue]>,
        first: &mut First,
        counts: impl Fn(DocId) -> bool,
    ) -> tantivy::Result<()> {
        let (numbers, digits) = (self.columns.numbers.clone(), self.columns.first_digits(part.max_doc()));
        let (after, results_max) = (Self::after_place(after), self.results_max);
        let last_digits =
            |first: &First| first.last(results_max).map_or(u16::MAX, |last| digits_of(last.place as u64));
        let (mut worst, mut total, mut blocks) = (last_digits(first), 0, 0_u64);
        weight.for_each_no_score(part, &mut |docs| {
            blocks += 1;
            if !self.deadline.allows(blocks * BLOCKS_EVERY) {
                return;
            }
            for doc in docs.iter().copied() {
                if !counts(doc) {
                    continue;
                }
                total += 1;
                if digits[doc as usize] > worst {
                    continue;
                }
                let place = Self::place(1.0, numbers.get_val(doc));
                if after.is_none_or(|after| place > after) {
                    first.offer(results_max, Placed { place, part: self.part, doc });
                    worst = last_digits(first);
                }
            }
        })?;
        self.best_score = (total > 0).then_some(1.0);
        self.total = total;
        Ok(())
    }

    /// Collects the best ones by score. Most documents only cost a comparison.
    fn collect_by_score(
        &mut self,
        weight: &dyn Weight,
        part: &SegmentReader,
        after: Option<&[SortValue]>,
        first: &mut First,
        counts: impl Fn(DocId) -> bool,
    ) -> tantivy::Result<()> {
        let (numbers, digits) = (&self.columns.numbers, self.columns.first_digits(part.max_doc()));
        let (after, results_max) = (Self::after_place(after), self.results_max);
        // The score and the first digits of the worst result, once there are enough.
        let worst_of = |first: &First| {
            first
                .last(results_max)
                .map_or((Score::NEG_INFINITY, u16::MAX), |last| (last.score(), digits_of(last.place as u64)))
        };
        let ((mut worst, mut worst_digits), mut best, mut total) = (worst_of(first), Score::NEG_INFINITY, 0);
        weight.for_each(part, &mut |doc, score| {
            if !counts(doc) {
                return;
            }
            total += 1;
            if (total % LOOK_EVERY == 0 && self.deadline.is_over()) || score < worst {
                return;
            }
            best = best.max(score);
            // Short documents often have equal scores.
            if score == worst && digits[doc as usize] > worst_digits {
                return;
            }
            let place = Self::place(score, numbers.get_val(doc));
            if after.is_none_or(|after| place > after) {
                first.offer(results_max, Placed { place, part: self.part, doc });
                (worst, worst_digits) = worst_of(first);
            }
        })?;
        self.best_score = (total > 0).then_some(best);
        self.total = total;
        Ok(())
    }
}

/// A result in the order by score. Its place has its score and its number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Placed {
    place: u128,
    part: SegmentOrdinal,
    doc: DocId,
}

impl Placed {
    fn score(&self) -> Score {
        u64_to_f64(!((self.place >> 64) as u64)) as Score
    }

    fn ranked(&self) -> Ranked {
        let number = SortValue::Long(u64_to_i64(self.place as u64));
        let (score, at) = (self.score(), DocAddress::new(self.part, self.doc));
        Ranked { order: vec![SortValue::Double(f64::from(score)), number], score, at }
    }
}

/// The first results by place, the last of them on top.
#[derive(Default)]
pub(crate) struct First(BinaryHeap<Placed>);

impl First {
    /// The last of them, once there are enough.
    fn last(&self, results_max: usize) -> Option<&Placed> {
        self.0.peek().filter(|_| self.0.len() >= results_max)
    }

    fn offer(&mut self, results_max: usize, entry: Placed) {
        if self.0.len() < results_max {
            self.0.push(entry);
        } else if let Some(mut last) = self.0.peek_mut()
            && entry < *last
        {
            *last = entry;
        }
    }
}

impl Collector for Best {
    type Fruit = Collected;
    type Child = PartBest;

    fn for_segment(&self, part: SegmentOrdinal, segment: &SegmentReader) -> tantivy::Result<PartBest> {
        let columns = self.columns.of(segment)?;
        let mut keys: SmallVec<[(Keys, bool); 2]> = SmallVec::new();
        for (by, slot) in self.sort.iter().zip(&self.slots) {
            let of = match slot {
                _ if by.field.is_none() => Keys::Score,
                Some(slot) => Keys::Of(columns.of(slot, segment)?),
                None => Keys::Of(Values::None),
            };
            keys.push((of, by.descending));
        }
        keys.push((Keys::Number(columns.numbers.clone()), false));
        let after = match &self.after {
            Some(values) => {
                let bounds =
                    keys.iter().zip(values).map(|((keys, descending), value)| keys.bound(value, *descending));
                Some(bounds.collect::<tantivy::Result<Key>>()?)
            }
            None => None,
        };
        let counter = |(slot, kind): &(Slot, Kind)| Ok(Counter::of(columns.of(slot, segment)?, kind));
        Ok(PartBest {
            part,
            counters: self.facets.iter().map(counter).collect::<tantivy::Result<_>>()?,
            columns,
            partitions: self.partitions.clone(),
            keys,
            after,
            results_max: self.results_max,
            heap: BinaryHeap::new(),
            total: 0,
            best_score: None,
            has_too_many: false,
            doc_count: segment.max_doc(),
            docs: [0; BLOCK],
            scores: [0.0; BLOCK],
            waiting: 0,
            deadline: self.deadline.clone(),
        })
    }

    fn requires_scoring(&self) -> bool {
        self.with_scores
    }

    fn collect_segment(
        &self,
        weight: &dyn Weight,
        number: SegmentOrdinal,
        part: &SegmentReader,
    ) -> tantivy::Result<Collected> {
        if self.deadline.is_over() {
            return Ok(Collected::default());
        }
        let mut best = self.for_segment(number, part)?;
        let after = self.after.as_deref();
        let by_score = matches!(self.sort[..], [SortBy { field: None, descending: true }])
            && after.is_none_or(|after| matches!(after, [SortValue::Double(_), SortValue::Long(_)]));
        let is_alive = |doc| part.alive_bitset().is_none_or(|alive| alive.is_alive(doc));
        let (columns, partitions) = (best.columns.clone(), self.partitions.clone());
        let is_wanted = |doc: DocId| {
            let of =
                |wanted: &Arc<Vec<bool>>| wanted.get(columns.partitions.get_val(doc) as usize) == Some(&true);
            partitions.as_ref().is_none_or(of)
        };
        // Without a check for each document if there is none to make.
        let all_count = self.partitions.is_none() && !part.has_deletes();
        if by_score && self.facets.is_empty() && self.results_max > 0 {
            let first = &mut *self.first.lock().unwrap_or_else(PoisonError::into_inner);
            let counts = |doc: DocId| is_alive(doc) && is_wanted(doc);
            match (self.is_constant, all_count) {
                (true, true) => best.collect_equal(weight, part, after, first, |_| true)?,
                (true, false) => best.collect_equal(weight, part, after, first, counts)?,
                (false, true) => best.collect_by_score(weight, part, after, first, |_| true)?,
                (false, false) => best.collect_by_score(weight, part, after, first, counts)?,
            }
        } else if self.with_scores {
            weight.for_each(part, &mut |doc, score| {
                if is_alive(doc) {
                    best.collect(doc, score);
                }
            })?;
        } else {
            weight.for_each_no_score(part, &mut |docs| {
                docs.iter().filter(|doc| is_alive(**doc)).for_each(|doc| best.collect(*doc, 0.0));
            })?;
        }
        Ok(best.harvest())
    }

    fn merge_fruits(&self, parts: Vec<Collected>) -> tantivy::Result<Collected> {
        let mut all = Collected { facets: vec![BTreeMap::new(); self.facets.len()], ..Collected::default() };
        for part in parts {
            all.total += part.total;
            all.best_score = all.best_score.into_iter().chain(part.best_score).reduce(Score::max);
            all.results.extend(part.results);
            all.failure = all.failure.or(part.failure);
            for (counts, others) in all.facets.iter_mut().zip(part.facets) {
                (1..)
                    .zip(others)
                    .take_while(|(step, _)| self.deadline.allows(*step))
                    .for_each(|(_, (value, count))| *counts.entry(value).or_default() += count);
            }
        }
        if all.facets.iter().any(|counts| counts.len() > FACET_VALUES_MAX) {
            all.failure.get_or_insert_with(too_many_values);
        }
        let first = std::mem::take(&mut *self.first.lock().unwrap_or_else(PoisonError::into_inner));
        all.results.extend(first.0.into_sorted_vec().iter().map(Placed::ranked));
        all.results.sort_by(|one, other| compare(&self.sort, &one.order, &other.order));
        all.results.truncate(self.results_max);
        Ok(all)
    }
}

impl SegmentCollector for PartBest {
    type Fruit = Collected;

    #[inline]
    fn collect(&mut self, doc: DocId, score: Score) {
        if !self.counts(doc) {
            return;
        }
        (self.docs[self.waiting], self.scores[self.waiting]) = (doc, score);
        self.waiting += 1;
        if self.waiting == BLOCK {
            self.take_block();
        }
    }

    fn harvest(mut self) -> Collected {
        self.take_block();

        let too_many = self.counters.iter().any(|counter| counter.len() > FACET_VALUES_MAX);
        let failure = too_many.then(too_many_values);
        let keys = &self.keys;
        let result = |Entry { doc, score, .. }| Ranked {
            order: keys.iter().map(|(keys, descending)| keys.value(doc, score, *descending)).collect(),
            score,
            at: DocAddress::new(self.part, doc),
        };
        let results = self.heap.into_iter().take_while(|_| !self.deadline.is_over()).map(result).collect();
        let facets = if too_many {
            Vec::new()
        } else {
            self.counters.into_iter().map(|counter| counter.harvest(&self.deadline)).collect()
        };
        Collected { total: self.total, best_score: self.best_score, results, facets, failure }
    }
}
