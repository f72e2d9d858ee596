//! How often words occur, and the scores that follow: BM25 as Lucene calculates it. Only the documents that have a
//! word in a field count for its statistics. For scores that are the same on all nodes, the numbers can come from
//! outside.

use crate::columns::{Columns, Values};
use crate::compile::failed;
use crate::slots::{Slot, SlotKind, Slots};
use ringwork_search::request::{SearchFailure, Statistics};
use std::cell::RefCell;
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

/// See the module's head. Deleted documents count until their part of the index is merged.
pub(crate) struct Frequencies<'a> {
    pub(crate) searcher: &'a Searcher,
    pub(crate) slots: &'a Slots,
    pub(crate) columns: &'a Columns,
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

        let documents = self.documents_with(name, slot).map_err(failed)?;
        let words = self.words_in(slot).map_err(failed)?;
        self.counted.borrow_mut().words.extend([(key, documents), (name.to_owned(), words)]);
        Ok(OfField { documents: documents.max(1), words: words.max(1) })
    }

    fn documents_with(&self, name: &str, slot: &Slot) -> tantivy::Result<u64> {
        if slot.kind != SlotKind::Text {
            return self.searcher.doc_freq(&Term::from_field_text(self.slots.fixed.names, name));
        }
        self.searcher.segment_readers().iter().map(|part| self.columns.of(part)?.with_words(slot, part)).sum()
    }

    fn words_in(&self, slot: &Slot) -> tantivy::Result<u64> {
        if !slot.is_shared() {
            return self.searcher.total_num_tokens(slot.field);
        }
        let of_part = |part| {
            Ok(match self.columns.of(part)?.of(slot, part)? {
                Values::Long(lengths) if slot.kind == SlotKind::Text => {
                    lengths.values.iter().map(i64::unsigned_abs).sum()
                }
                Values::Long(values) => values.values.num_vals().into(),
                Values::Word(words) => words.ords().values.num_vals().into(),
                _ => 0,
            })
        };
        self.searcher.segment_readers().iter().map(of_part).sum()
    }

    /// The number of documents with a word.
    pub(crate) fn of_word(&self, name: &str, slot: &Slot, word: &str) -> Result<u64, SearchFailure> {
        self.of_term(name, word, &slot.word(word))
    }

    /// The same for a term that is written in another way.
    pub(crate) fn of_term(&self, name: &str, word: &str, term: &Term) -> Result<u64, SearchFailure> {
        let key = (name.to_owned(), word.as_bytes().to_vec());
        if let Some(given) = self.given.and_then(|given| given.terms.get(&key)) {
            return Ok(*given);
        }
        let documents = self.searcher.doc_freq(term).map_err(failed)?;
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
