//! How often words occur, and the scores that follow: BM25 as Lucene calculates it. Only the documents that have a
//! word in a field count for its statistics. Where no node has all documents, the numbers come from outside: they are
//! the sums of what each node has counted for its partitions.

use crate::columns::Columns;
use crate::compile::failed;
use crate::deadline::Deadline;
use crate::slots::{Slot, Slots};
use crate::tallies::Tally;
use ringwork_search::request::{SearchFailure, Statistics};
use std::cell::{Cell, RefCell};
use std::sync::Arc;
use tantivy::query::{Bm25StatisticsProvider, BoostWeight, EnableScoring, Query, TermQuery, Weight};
use tantivy::schema::{Field, IndexRecordOption};
use tantivy::{Searcher, Term};

pub(crate) const K1: f32 = 1.2;
pub(crate) const B: f32 = 0.75;

/// The statistics of a field.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OfField {
    pub(crate) documents: u64,
    words: u64,
}

impl OfField {
    /// How much a word says that so many documents have.
    pub(crate) fn rarity(self, documents: u64) -> f32 {
        let documents = documents.min(self.documents) as f64;
        (1.0 + (self.documents as f64 - documents + 0.5) / (documents + 0.5)).ln() as f32
    }

    pub(crate) fn average_length(self) -> f32 {
        self.words as f32 / self.documents as f32
    }
}

/// The statistics of words for the scores of one search.
pub(crate) struct Frequencies<'a> {
    pub(crate) searcher: &'a Searcher,
    pub(crate) slots: &'a Slots,
    pub(crate) columns: &'a Columns,
    /// Whose documents count, by their number; `None` if all do.
    pub(crate) partitions: Option<Arc<Vec<bool>>>,
    pub(crate) deadline: Deadline,
    /// False while queries are compiled whose scores nobody needs. All numbers are 1 then.
    pub(crate) are_needed: Cell<bool>,
    pub(crate) given: Option<&'a Statistics>,
    /// All that was counted here.
    pub(crate) counted: RefCell<Statistics>,
}

/// The entry of [`Statistics::words`] that has the number of documents with a field.
fn documents_key(name: &str) -> String {
    format!("\0{name}")
}

impl Frequencies<'_> {
    pub(crate) fn of_field(&self, name: &str, slot: &Slot) -> Result<OfField, SearchFailure> {
        if !self.are_needed.get() {
            return Ok(OfField { documents: 1, words: 1 });
        }

        let key = documents_key(name);
        let of = |statistics: &Statistics| {
            Some(OfField {
                documents: *statistics.words.get(&key)?.max(&1),
                words: *statistics.words.get(name)?.max(&1),
            })
        };
        if let Some(known) = self.given.and_then(of).or_else(|| of(&self.counted.borrow())) {
            return Ok(known);
        }

        let (mut documents, mut words) = (0, 0);
        for tally in self.tallies() {
            let of_part = tally?.of_field(slot).map_err(failed)?;
            (documents, words) = (documents + of_part.0, words + of_part.1);
        }
        self.counted.borrow_mut().words.extend([(key, documents), (name.to_owned(), words)]);
        Ok(OfField { documents: documents.max(1), words: words.max(1) })
    }

    /// One for each part of the index, while there is time.
    fn tallies(&self) -> impl Iterator<Item = Result<Tally<'_>, SearchFailure>> {
        let partitions = self.partitions.as_ref().map(|all| all.as_slice());
        self.searcher.segment_readers().iter().map(move |part| {
            self.deadline.check()?;
            Ok(Tally { part, columns: self.columns.of(part).map_err(failed)?, partitions })
        })
    }

    /// The number of all documents.
    pub(crate) fn documents(&self) -> Result<u64, SearchFailure> {
        self.tallies().map(|tally| Ok(tally?.documents())).sum()
    }

    /// The number of documents with a term here.
    pub(crate) fn documents_with(&self, term: &Term) -> Result<u64, SearchFailure> {
        self.tallies().map(|tally| tally?.documents_with(term).map_err(failed)).sum()
    }

    /// The number of documents with a word.
    pub(crate) fn of_word(&self, name: &str, slot: &Slot, word: &str) -> Result<u64, SearchFailure> {
        self.of_term(name, word, &slot.word(word))
    }

    /// The same for a term that is written in another way.
    pub(crate) fn of_term(&self, name: &str, word: &str, term: &Term) -> Result<u64, SearchFailure> {
        if !self.are_needed.get() {
            return Ok(1);
        }

        let key = (name.to_owned(), word.as_bytes().to_vec());
        if let Some(given) = self.given.and_then(|given| given.terms.get(&key)) {
            return Ok(*given);
        }
        let documents = self.documents_with(term)?;
        self.counted.borrow_mut().terms.insert(key, documents);
        Ok(documents)
    }
}

/// A word of a field with a slot of its own. Tantivy finds and scores it, with our statistics.
#[derive(Clone, Debug)]
pub(crate) struct Scored {
    pub(crate) term: Term,
    pub(crate) field: OfField,
    pub(crate) documents: u64,
}

impl Query for Scored {
    fn weight(&self, scoring: EnableScoring<'_>) -> tantivy::Result<Box<dyn Weight>> {
        let query = TermQuery::new(self.term.clone(), IndexRecordOption::WithFreqs);
        let EnableScoring::Enabled { searcher, .. } = scoring else { return query.weight(scoring) };

        // Lucene leaves out the constant factor of the textbook formula.
        let weight = query.weight(EnableScoring::enabled_from_statistics_provider(self, searcher))?;
        Ok(Box::new(BoostWeight::new(weight, 1.0 / (K1 + 1.0))))
    }
}

impl Bm25StatisticsProvider for Scored {
    fn total_num_tokens(&self, _: Field) -> tantivy::Result<u64> {
        Ok(self.field.words)
    }

    fn total_num_docs(&self) -> tantivy::Result<u64> {
        Ok(self.field.documents)
    }

    fn doc_freq(&self, _: &Term) -> tantivy::Result<u64> {
        Ok(self.documents.min(self.field.documents))
    }
}
