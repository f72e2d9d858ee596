//! A whole search in one index of this node: query and filters, order, counts, documents, marked words. For scores that
//! are the same on all nodes, the frequencies of terms can come from outside.

use crate::collect::{Best, Collected};
use crate::columns::Columns;
use crate::compile::{Compiler, failed};
use crate::deadline::{Deadline, TimeIsOver};
use crate::highlight::Marker;
use crate::node_index::NodeIndex;
use crate::slots::{Slot, SlotKind, Slots};
use crate::words;
use ringwork_core::ids::Partition;
use ringwork_search::document::Fields;
use ringwork_search::limits::ANSWER_BYTES_MAX;
use ringwork_search::order::SortBy;
use ringwork_search::request::{Found, Hit, Search, SearchFailure, Statistics, Words};
use ringwork_search::schema::{Definition, Kind};
use std::collections::BTreeMap;
use std::sync::Arc;
use tantivy::query::{Bm25StatisticsProvider, BooleanQuery, ConstScoreQuery, Occur, Query};
use tantivy::schema::{Field, Value};
use tantivy::{Searcher, TantivyDocument, Term};

/// An index as it is at one moment.
pub struct Reading {
    index: Arc<NodeIndex>,
    searcher: Searcher,
}

impl Reading {
    /// The index as it is now.
    pub fn of(index: &Arc<NodeIndex>) -> Self {
        Self { index: index.clone(), searcher: index.reader.searcher() }
    }

    pub(crate) fn compile(&self, query: &str) -> Result<Box<dyn Query>, SearchFailure> {
        let (slots, search) = (self.index.slots(), Search::default());
        Run::new(&self.index, &slots, &self.searcher, &search, endless()).compiler.compile(query)
    }

    /// Finds documents. `has_others` says whether the index can contain documents of other partitions than those that
    /// are asked for.
    pub fn find(
        &self,
        search: &Search,
        has_others: bool,
        time_is_over: TimeIsOver,
    ) -> Result<Found, SearchFailure> {
        let (index, searcher, slots) = (&*self.index, &self.searcher, self.index.slots());
        let mut run = Run::new(index, &slots, searcher, search, time_is_over);
        run.partitions.take_if(|_| !has_others);
        if let Some(words) = &search.words {
            let count = |field: &String| run.words(field, words);
            let field_counts = words.fields.iter().map(count).collect::<Result<_, _>>()?;
            return Ok(Found { field_counts, ..Found::default() });
        }
        let sort = search.order();
        let by_score = sort.iter().any(|by| by.field.is_none());
        let query = run.query()?;
        let facets: Vec<(Option<Slot>, Kind)> =
            search.facets.fields.iter().map(|name| run.facet(name)).collect::<Result<_, _>>()?;
        let best = Best {
            slots: sort.iter().map(|by| run.sorted(by)).collect::<Result<_, _>>()?,
            with_scores: by_score || search.with_scores,
            is_constant: query.is::<ConstScoreQuery>() && run.compiler.is_constant(&search.query),
            results_max: search.results_max,
            after: search.after.clone(),
            facets,
            sort,
            ..run.nothing()
        };
        let collected = run.collect(&*query, &best)?;
        let mut found = Found {
            total: collected.total,
            best_score: collected.best_score.filter(|_| best.with_scores),
            query_counts: Vec::new(),
            field_counts: collected
                .facets
                .into_iter()
                .map(|counts| most(counts, search.facets.values_max))
                .collect(),
            ..Found::default()
        };
        for text in &search.facets.queries {
            let both = vec![(Occur::Must, query.box_clone()), (Occur::Must, run.compiler.compile(text)?)];
            found.query_counts.push(run.collect(&BooleanQuery::new(both), &run.nothing())?.total);
        }
        let marker =
            search.highlight.as_ref().map(|highlight| Marker::new(highlight, index, &slots, &*query));
        let mut bytes = 0;
        for (place, result) in collected.results.into_iter().enumerate() {
            run.compiler.deadline.check()?;
            let mut text = String::new();
            if place >= search.without_text {
                let document: TantivyDocument = searcher.doc(result.at).map_err(failed)?;
                text = document
                    .get_first(slots.fixed.text)
                    .and_then(|text| text.as_str())
                    .unwrap_or_default()
                    .to_owned();
                bytes += text.len();
                if bytes > ANSWER_BYTES_MAX {
                    let why = format!(
                        "these documents have more than {ANSWER_BYTES_MAX} bytes; ask for fewer rows"
                    );
                    return Err(SearchFailure::Wrong(why));
                }
            }
            let fields = || serde_json::from_str::<Fields>(&text).unwrap_or_default();
            let highlights = marker.as_ref().map_or_else(BTreeMap::new, |marker| marker.mark(&fields()));
            found.results.push(Hit { order: result.order, score: result.score, text, highlights });
        }
        Ok(found)
    }

    /// How often the terms of a search occur here. `share` is the part of these documents that nobody else counts.
    pub fn count(&self, search: &Search, share: f64) -> Result<Statistics, SearchFailure> {
        let (searcher, slots) = (&self.searcher, self.index.slots());
        let mut run = Run::new(&self.index, &slots, searcher, search, endless());
        run.compiler.expands_patterns = false;
        let part = |count: u64| (count as f64 * share).ceil() as u64;
        let local = Frequencies::local(searcher, &slots);
        let mut statistics = Statistics { documents: part(local.documents), ..Statistics::default() };
        let query = run.compiler.compile(&search.query)?;
        let mut terms: Vec<Term> = Vec::new();
        query.query_terms(&mut |term, _| terms.push(term.clone()));
        for term in terms {
            let Some(name) = slots.name_of(term.field()) else { continue };
            let count = searcher.doc_freq(&term).map_err(failed)?;
            let key = (name.to_owned(), term.serialized_value_bytes().to_vec());
            statistics.terms.insert(key, part(count));
            let words = local.total_num_tokens(term.field()).map_err(failed)?;
            statistics.words.insert(name.to_owned(), part(words));
        }
        Ok(statistics)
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
    search: &'a Search,
    compiler: Compiler<'a>,
    frequencies: Frequencies<'a>,
    /// `None` if all documents of the index count.
    partitions: Option<Arc<Vec<bool>>>,
    columns: Arc<Columns>,
}

impl<'a> Run<'a> {
    fn new(
        index: &'a NodeIndex,
        slots: &'a Slots,
        searcher: &'a Searcher,
        search: &'a Search,
        time_is_over: TimeIsOver,
    ) -> Self {
        let most = search.partitions.iter().map(|Partition(number)| usize::from(*number) + 1).max();
        let mut partitions = vec![false; most.unwrap_or_default()];
        search.partitions.iter().for_each(|Partition(number)| partitions[usize::from(*number)] = true);
        let mut frequencies = Frequencies::local(searcher, slots);
        frequencies.given = search.statistics.as_ref();
        Self {
            search,
            compiler: Compiler {
                schema: &index.schema,
                slots,
                searcher,
                default_field: search.default_field.as_deref(),
                needs_all: search.needs_all.unwrap_or(index.schema.needs_all),
                now_ms: search.now_ms,
                deadline: Deadline::new(time_is_over),
                expands_patterns: true,
                clauses: Default::default(),
            },
            frequencies,
            partitions: Some(Arc::new(partitions)),
            columns: index.columns.clone(),
        }
    }

    fn query(&self) -> Result<Box<dyn Query>, SearchFailure> {
        let query = self.compiler.compile(&self.search.query)?;
        if self.search.filters.is_empty() {
            return Ok(query);
        }
        let mut all = vec![(Occur::Must, query)];
        for filter in &self.search.filters {
            let filter = ConstScoreQuery::new(self.compiler.compile(filter)?, 0.0);
            all.push((Occur::Must, Box::new(filter)));
        }
        Ok(self.compiler.joined(all))
    }

    fn definition(&self, name: &str) -> Result<&Definition, SearchFailure> {
        let found = self.compiler.schema.definition(name);
        found.ok_or_else(|| {
            SearchFailure::Wrong(format!("undefined field {:?}", name.chars().take(80).collect::<String>()))
        })
    }

    fn sorted(&self, by: &SortBy) -> Result<Option<Slot>, SearchFailure> {
        let Some(name) = &by.field else { return Ok(None) };
        let definition = self.definition(name)?;
        if definition.has_many || matches!(definition.kind, Kind::Text(_)) {
            let why =
                format!("{name} cannot be sorted by: it has many values or words; copy it to a string field");
            return Err(SearchFailure::Wrong(why));
        }
        Ok(self.compiler.slots.get(name))
    }

    fn facet(&self, name: &str) -> Result<(Option<Slot>, Kind), SearchFailure> {
        let definition = self.definition(name)?;
        if matches!(definition.kind, Kind::Text(_)) {
            let why = format!(
                "the words of {name} cannot be counted; copy it to a string field, such as {name}_ss"
            );
            return Err(SearchFailure::Wrong(why));
        }
        Ok((self.compiler.slots.get(name), definition.kind.clone()))
    }

    fn words(&self, name: &str, wanted: &Words) -> Result<BTreeMap<String, u64>, SearchFailure> {
        if !matches!(self.definition(name)?.kind, Kind::Text(_) | Kind::Word) {
            let why = format!("{name} has no words; facet.field counts its values");
            return Err(SearchFailure::Wrong(why));
        }
        let Some(slot) = self.compiler.slots.get(name) else { return Ok(BTreeMap::new()) };
        let partitions = self.partitions.as_ref().map(|all| all.as_slice());
        words::count(
            self.compiler.searcher,
            &self.columns,
            &slot,
            wanted,
            partitions,
            &self.compiler.deadline,
        )
    }

    /// Only counts the documents.
    fn nothing(&self) -> Best {
        Best {
            columns: self.columns.clone(),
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
        let searcher = self.compiler.searcher;
        let collected = searcher.search_with_statistics_provider(query, best, &self.frequencies);
        self.compiler.deadline.check()?;
        let mut collected = collected.map_err(failed)?;
        collected.failure.take().map_or(Ok(collected), |why| Err(SearchFailure::Wrong(why)))
    }
}

/// How often terms occur, for scores: here, or as given for the whole cluster.
struct Frequencies<'a> {
    searcher: &'a Searcher,
    slots: &'a Slots,
    /// With documents that are deleted but still in the index, as terms are counted with them.
    documents: u64,
    given: Option<&'a Statistics>,
}

impl<'a> Frequencies<'a> {
    fn local(searcher: &'a Searcher, slots: &'a Slots) -> Self {
        let documents = searcher.segment_readers().iter().map(|part| u64::from(part.max_doc())).sum();
        Self { searcher, slots, documents, given: None }
    }
}

impl Bm25StatisticsProvider for Frequencies<'_> {
    fn total_num_tokens(&self, field: Field) -> tantivy::Result<u64> {
        let name = self.slots.name_of(field);
        let is_text =
            name.and_then(|name| self.slots.get(name)).is_some_and(|slot| slot.kind == SlotKind::Text);
        if !is_text {
            // The length of these fields does not count, as if all were equally long.
            return self.total_num_docs();
        }
        match (self.given, name) {
            (Some(given), Some(name)) => Ok(given.words.get(name).copied().unwrap_or(given.documents)),
            _ => self.searcher.total_num_tokens(field),
        }
    }

    fn total_num_docs(&self) -> tantivy::Result<u64> {
        Ok(self.given.map_or(self.documents, |given| given.documents).max(1))
    }

    fn doc_freq(&self, term: &Term) -> tantivy::Result<u64> {
        let name = self.slots.name_of(term.field());
        let count = match (self.given, name) {
            (Some(given), Some(name)) => given
                .terms
                .get(&(name.to_owned(), term.serialized_value_bytes().to_vec()))
                .copied()
                .unwrap_or(1),
            _ => self.searcher.doc_freq(term)?,
        };
        Ok(count.min(self.total_num_docs()?))
    }
}
