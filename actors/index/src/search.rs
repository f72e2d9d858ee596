//! A whole search in one index of this node: query and filters, order, counts, documents, marked words.

use crate::collect::{Best, Collected, Ranked};
use crate::compile::{Compiled, Compiler, Scope, constant, failed, wrong};
use crate::counts::value_of;
use crate::deadline::{Deadline, TimeIsOver};
use crate::excluded::Excluded;
use crate::explain;
use crate::frequencies::Frequencies;
use crate::highlight::Marker;
use crate::id_ranges::{self, IdRange};
use crate::node_index::NodeIndex;
use crate::slots::{Slot, SlotKind, Slots, whole};
use crate::words::{self, WordCounter};
use ringwork_core::ids::Partition;
use ringwork_search::document::{Fields, with_copies};
use ringwork_search::limits::ANSWER_BYTES_MAX;
use ringwork_search::order::SortBy;
use ringwork_search::request::{
    Details, EXPLANATION, Found, Hit, Search, SearchFailure, Statistics, Words, matches,
};
use ringwork_search::schema::Kind;
use ringwork_search::value::shown;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tantivy::query::{BooleanQuery, ConstScoreQuery, Occur, Query};
use tantivy::schema::Value;
use tantivy::{DocAddress, Searcher, TantivyDocument};

/// From this size on, it pays to leave out the fields of a result that nobody needs.
const LARGE_DOCUMENT_BYTES: usize = 4096;

/// An index as it is at one moment.
pub struct Reading {
    index: Arc<NodeIndex>,
    searcher: Searcher,
    slots: Arc<Slots>,
    hidden: Option<Arc<[IdRange]>>,
}

impl Reading {
    /// The index as it is now.
    pub fn of(index: &Arc<NodeIndex>) -> Self {
        Self { index: index.clone(), searcher: index.reader.searcher(), slots: index.slots(), hidden: None }
    }

    /// The same without the documents whose ids are in these ranges. Their words still count for scores.
    #[doc(hidden)]
    pub fn without(self, hidden: &Arc<[IdRange]>) -> Self {
        Self { hidden: (!hidden.is_empty()).then(|| hidden.clone()), ..self }
    }

    /// The same without the documents that have expired, too.
    #[doc(hidden)]
    pub fn without_expired(self, now_ms: u64) -> Self {
        let Some(expired) = id_ranges::expired(&self.searcher, self.slots.fixed.id, now_ms) else {
            return self;
        };
        let hidden = self.hidden.iter().flat_map(|hidden| hidden.iter().cloned()).chain([expired]).collect();
        Self { hidden: Some(hidden), ..self }
    }

    pub(crate) fn compile(&self, query: &str) -> Result<Compiled, SearchFailure> {
        Run::new(self, &Search::default(), false, endless()).compiler.compile(query)
    }

    /// Finds documents. `has_others` says whether the index can contain documents of other partitions than those that
    /// are asked for.
    pub fn find(
        &self,
        search: &Search,
        has_others: bool,
        time_is_over: TimeIsOver,
    ) -> Result<Found, SearchFailure> {
        self.find_with(search, &Details::default(), has_others, time_is_over)
    }

    /// The same with details.
    pub fn find_with(
        &self,
        search: &Search,
        details: &Details,
        has_others: bool,
        time_is_over: TimeIsOver,
    ) -> Result<Found, SearchFailure> {
        let mut run = Run::new(self, search, has_others, time_is_over);
        run.compiler.adds_in_order = details.has_stable_scores;
        let found = catch_unwind(AssertUnwindSafe(|| run.find(details)));
        let found = found.unwrap_or_else(|_| Err(failed("a search has ended with a panic")));

        if matches!(found, Err(SearchFailure::Unavailable(_))) {
            self.index.is_suspect.store(true, Ordering::Relaxed);
        }
        found
    }

    /// How often the terms of a search occur in its partitions. The arguments are those of [`Self::find`].
    pub fn statistics(
        &self,
        search: &Search,
        has_others: bool,
        time_is_over: TimeIsOver,
    ) -> Result<Statistics, SearchFailure> {
        let mut compiler = Run::new(self, search, has_others, time_is_over).compiler;
        (compiler.expands_patterns, compiler.frequencies.given) = (false, None);
        compiler.with_scores(|| compiler.compile(&search.query))?;

        let documents = compiler.frequencies.documents()?;
        Ok(Statistics { documents, ..compiler.frequencies.counted.into_inner() })
    }

    /// Estimates [`Self::statistics`] as a share of those of all documents here.
    pub fn count(&self, search: &Search, share: f64) -> Result<Statistics, SearchFailure> {
        let mut counted = self.statistics(search, false, endless())?;
        let counts =
            counted.words.values_mut().chain(counted.terms.values_mut()).chain([&mut counted.documents]);
        counts.for_each(|count| *count = (*count as f64 * share).ceil() as u64);
        Ok(counted)
    }
}

/// For what takes no time to speak of.
fn endless() -> TimeIsOver {
    Arc::new(|| false)
}

/// The most frequent values.
fn most(counts: BTreeMap<String, u64>, values_max: usize) -> BTreeMap<String, u64> {
    if values_max == 0 || counts.len() <= values_max {
        return counts;
    }
    let mut all: Vec<(String, u64)> = counts.into_iter().collect();
    all.select_nth_unstable_by(values_max, |one, other| {
        other.1.cmp(&one.1).then_with(|| one.0.cmp(&other.0))
    });
    all.truncate(values_max);
    all.into_iter().collect()
}

/// One search while it runs.
struct Run<'a> {
    reading: &'a Reading,
    search: &'a Search,
    compiler: Compiler<'a>,
    /// `None` if all documents of the index count.
    partitions: Option<Arc<Vec<bool>>>,
}

impl<'a> Run<'a> {
    fn new(reading: &'a Reading, search: &'a Search, has_others: bool, time_is_over: TimeIsOver) -> Self {
        let most = search.partitions.iter().map(|Partition(number)| usize::from(*number) + 1).max();
        let mut partitions = vec![false; most.unwrap_or_default()];
        search.partitions.iter().for_each(|Partition(number)| partitions[usize::from(*number)] = true);
        let (partitions, deadline) = (has_others.then(|| Arc::new(partitions)), Deadline::new(time_is_over));

        let Reading { index, searcher, slots, .. } = reading;
        let (schema, given) = (&index.schema, search.statistics.as_ref());
        let default_field = search.default_field.clone().or(schema.default_field.clone());
        let compiler = Compiler {
            schema,
            frequencies: Frequencies {
                searcher,
                slots,
                columns: &index.columns,
                partitions: partitions.clone(),
                deadline: deadline.clone(),
                are_needed: Default::default(),
                given,
                counted: Default::default(),
            },
            columns: index.columns.clone(),
            outermost: Scope::new(default_field, search.needs_all.unwrap_or(schema.needs_all)),
            now_ms: search.now_ms,
            deadline,
            expands_patterns: true,
            adds_in_order: false,
            describes: Default::default(),
            clauses: Default::default(),
            words: Default::default(),
            sought_phrases: Default::default(),
        };
        Self { reading, search, compiler, partitions }
    }

    fn find(&self, details: &Details) -> Result<Found, SearchFailure> {
        let search = self.search;
        let only = |field_counts| Found { field_counts, ..Found::default() };
        if let Some(words) = &search.words {
            return self.words(words, &details.similar_words).map(only);
        }
        if details.shows_queries {
            let shown = |text: &String| Ok([(explain::shown(&*self.compiler.describe(text)?), 1)].into());
            return [&search.query]
                .into_iter()
                .chain(&search.filters)
                .map(shown)
                .collect::<Result<_, _>>()
                .map(only);
        }

        let sort = search.order();
        let with_scores = search.with_scores || sort.iter().any(|by| by.field.is_none());
        let (query, marker) = self.query(details, with_scores)?;
        let best = Best {
            slots: sort.iter().map(|by| self.sorted(by)).collect::<Result<_, _>>()?,
            with_scores,
            is_constant: query.is::<ConstScoreQuery>() && self.compiler.is_constant(&search.query),
            results_max: search.results_max,
            after: search.after.clone(),
            facets: search
                .facets
                .fields
                .iter()
                .map(|name| self.column(name, "counted"))
                .collect::<Result<_, _>>()?,
            sort,
            ..self.nothing()
        };
        let collected = self.collect(&*query, &best)?;

        let best_score = collected.best_score.filter(|_| best.with_scores);
        let mut found = Found { total: collected.total, best_score, ..Found::default() };
        for (number, (counts, column)) in collected.facets.into_iter().zip(&best.facets).enumerate() {
            let counts = self.with_unused(counts, column, details.facet_values.get(number))?;
            found.field_counts.push(most(counts, search.facets.values_max));
        }
        for text in &search.facets.queries {
            let both = vec![(Occur::Must, query.box_clone()), (Occur::Must, self.compiler.compile(text)?)];
            found.query_counts.push(self.collect(&BooleanQuery::new(both), &self.nothing())?.total);
        }

        found.results = self.hits(collected.results, marker.as_ref(), details)?;
        Ok(found)
    }

    fn hits(
        &self,
        results: Vec<Ranked>,
        marker: Option<&Marker<'_>>,
        details: &Details,
    ) -> Result<Vec<Hit>, SearchFailure> {
        let (search, deadline) = (self.search, &self.compiler.deadline);
        let mut explanations = BTreeMap::new();
        if details.explains {
            let shown: Vec<_> = results.iter().skip(search.without_text).map(|result| result.at).collect();
            let query = self.compiler.with_scores(|| self.compiler.describe(&search.query))?;
            explanations = explain::explain(&*query, &self.reading.searcher, &shown, deadline)?;
        }

        let (mut hits, mut bytes) = (Vec::new(), 0);
        for (place, Ranked { order, score, at }) in results.into_iter().enumerate() {
            deadline.check()?;
            let mut hit = Hit { order, score, text: String::new(), highlights: BTreeMap::new() };
            if place >= search.without_text {
                self.fill(&mut hit, at, marker, details)?;
                hit.highlights.extend(explanations.remove(&at).map(|lines| (EXPLANATION.to_owned(), lines)));
            }

            bytes += hit.text.len() + hit.highlights.values().flatten().map(String::len).sum::<usize>();
            if bytes > ANSWER_BYTES_MAX {
                return wrong(format!(
                    "these documents have more than {ANSWER_BYTES_MAX} bytes; ask for fewer rows"
                ));
            }
            hits.push(hit);
        }
        Ok(hits)
    }

    /// The query with its filters, and what marks its words.
    fn query<'b>(
        &'b self,
        details: &'b Details,
        with_scores: bool,
    ) -> Result<(Compiled, Option<Marker<'b>>), SearchFailure> {
        let (compiler, search) = (&self.compiler, self.search);
        let highlights: Vec<_> = details.highlights.iter().chain(&search.highlight).collect();
        compiler.sought_phrases.replace((!highlights.is_empty()).then(Vec::new));
        let own = || compiler.compile(&search.query);
        let own = || if with_scores { compiler.with_scores(own) } else { own() };
        let query = match &details.marked_query {
            Some(marked) => compiler.compile(marked).and_then(|_| compiler.unmarked(own))?,
            None => own()?,
        };
        let (schema, deadline) = (compiler.schema, &compiler.deadline);
        let marker = compiler.sought_phrases.take().map(|sought_phrases| Marker {
            schema,
            sought_phrases,
            highlights,
            details,
            deadline,
        });

        if search.filters.is_empty() && self.reading.hidden.is_none() {
            return Ok((query, marker));
        }
        let mut all = vec![(Occur::Must, query)];
        if let Some(hidden) = &self.reading.hidden {
            let hidden = id_ranges::query(self.reading.slots.fixed.id, hidden);
            all.push((Occur::MustNot, Box::new(Excluded(hidden))));
        }
        for filter in &search.filters {
            all.push((Occur::Must, constant(compiler.compile(filter)?, 0.0)));
        }
        Ok((compiler.joined(all), marker))
    }

    /// Gives a result its document and its highlights.
    fn fill(
        &self,
        hit: &mut Hit,
        at: DocAddress,
        marker: Option<&Marker<'_>>,
        details: &Details,
    ) -> Result<(), SearchFailure> {
        let document: TantivyDocument = self.reading.searcher.doc(at).map_err(failed)?;
        let text = document
            .get_first(self.reading.slots.fixed.text)
            .and_then(|text| text.as_str())
            .unwrap_or_default();
        let (schema, fields) =
            (self.compiler.schema, || serde_json::from_str::<Fields>(text).unwrap_or_default());
        if let Some(marker) = marker {
            hit.highlights = marker.mark(&with_copies(schema, fields()))?;
        }

        let Some(patterns) = details.fields.as_ref().filter(|_| text.len() >= LARGE_DOCUMENT_BYTES) else {
            hit.text = text.to_owned();
            return Ok(());
        };
        let is_needed = |name: &str| patterns.iter().any(|pattern| matches(pattern, name));
        let mut fields = fields();
        fields.retain(|name, _| is_needed(name) || schema.copies_of(name).any(|(to, _)| is_needed(&to)));
        hit.text = serde_json::Value::Object(fields).to_string();
        Ok(())
    }

    fn sorted(&self, by: &SortBy) -> Result<Option<Slot>, SearchFailure> {
        let Some(name) = &by.field else { return Ok(None) };
        Ok(Some(self.column(name, "sorted by")?.0))
    }

    /// Where the whole values of a field are.
    fn column(&self, name: &str, purpose: &str) -> Result<(Slot, Kind), SearchFailure> {
        let named = self.compiler.named(name)?;
        match named.slot.kind {
            _ if named.field.is_sortable_text => {
                Ok((self.reading.slots.get(&whole(name), SlotKind::Word), Kind::Word))
            }
            SlotKind::Text => {
                let name = shown(name);
                wrong(format!(
                    "the words of {name} cannot be {purpose}; copy it to a string field, such as {name}_s"
                ))
            }
            _ => Ok((named.slot, named.field.definition.kind.clone())),
        }
    }

    /// Keeps the values with a prefix, and adds the first ones that no result has.
    fn with_unused(
        &self,
        mut counts: BTreeMap<String, u64>,
        (slot, kind): &(Slot, Kind),
        wanted: Option<&(String, usize)>,
    ) -> Result<BTreeMap<String, u64>, SearchFailure> {
        let Some((prefix, words_max)) = wanted.cloned() else { return Ok(counts) };
        counts.retain(|value, _| value.starts_with(&prefix));
        if words_max > 0 && (slot.kind == SlotKind::Word || prefix.is_empty()) {
            let counter = WordCounter { partitions: None, count_max: 1, ..self.word_counter(slot)? };
            let all = counter.first(&Words { fields: Vec::new(), prefix, words_max })?;
            all.into_keys().for_each(|word| _ = counts.entry(value_of(word, kind)).or_default());
        }
        Ok(counts)
    }

    /// The counts of the words of each field, or of those that are similar to each of some words.
    fn words(
        &self,
        wanted: &Words,
        similar: &[(String, u8)],
    ) -> Result<Vec<BTreeMap<String, u64>>, SearchFailure> {
        let mut all = Vec::new();
        for name in &wanted.fields {
            let slot = self.compiler.named(name)?.slot;
            if !matches!(slot.kind, SlotKind::Text | SlotKind::Word) {
                return wrong(format!("{} has no words; facet.field counts its values", shown(name)));
            }

            let counter = self.word_counter(&slot)?;
            if similar.is_empty() {
                all.push(counter.first(wanted)?);
            }
            for (word, edits) in similar {
                all.push(words::similar(
                    &self.compiler.frequencies,
                    &counter,
                    (word, *edits),
                    wanted.words_max,
                )?);
            }
        }
        Ok(all)
    }

    fn word_counter<'b>(&'b self, slot: &'b Slot) -> Result<WordCounter<'b>, SearchFailure> {
        let Reading { searcher, slots, hidden, .. } = self.reading;
        let hidden = hidden.as_ref().map(|hidden| id_ranges::documents(searcher, slots.fixed.id, hidden));
        Ok(WordCounter {
            hidden: hidden.transpose().map_err(failed)?.unwrap_or_default(),
            searcher: &self.reading.searcher,
            columns: &self.compiler.columns,
            slot,
            partitions: self.partitions.as_ref().map(|all| all.as_slice()),
            count_max: u64::MAX,
            deadline: &self.compiler.deadline,
        })
    }

    /// Only counts the documents.
    fn nothing(&self) -> Best {
        Best {
            columns: self.compiler.columns.clone(),
            partitions: self.partitions.clone(),
            sort: Vec::new(),
            slots: Vec::new(),
            results_max: 0,
            after: None,
            with_scores: false,
            is_constant: false,
            facets: Vec::new(),
            deadline: self.compiler.deadline.clone(),
            first: Default::default(),
        }
    }

    fn collect(&self, query: &dyn Query, best: &Best) -> Result<Collected, SearchFailure> {
        let collected = self.reading.searcher.search(query, best);
        self.compiler.deadline.check()?;
        let mut collected = collected.map_err(failed)?;
        collected.failure.take().map_or(Ok(collected), wrong)
    }
}
