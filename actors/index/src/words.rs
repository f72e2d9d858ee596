//! The words of a field: which there are in an index, and which a text has.

use crate::analysis;
use crate::columns::Columns;
use crate::compile::{failed, similar_words};
use crate::deadline::Deadline;
use crate::frequencies::Frequencies;
use crate::slots::{Slot, SlotKind, digits};
use ringwork_search::limits::FACET_VALUES_MAX;
use ringwork_search::request::{SearchFailure, Words};
use ringwork_search::schema::analyzer::Filter;
use ringwork_search::schema::{Kind, Schema};
use ringwork_search::similar::{DocumentWord, DocumentWords};
use std::collections::BTreeMap;
use std::ops::Range;
use tantivy::postings::SegmentPostings;
use tantivy::schema::IndexRecordOption;
use tantivy::{BitSet, DocSet, Searcher, SegmentReader, TERMINATED, Term};

/// The words of a text as a field splits it.
pub fn words_of(schema: &Schema, field: &str, text: &str) -> DocumentWords {
    let mut words = DocumentWords::new();
    let mut add = |word: String, written: &str| {
        let new = || DocumentWord { written: written.to_owned(), count: 0 };
        words.entry((field.to_owned(), word)).or_insert_with(new).count += 1;
    };
    match schema.field(field).map(|field| (&field.definition.kind, &field.analyzers)) {
        Some((_, Some(analyzers))) => {
            let all = analysis::words(&analyzers.index, text).into_iter();
            all.for_each(|word| add(word.text, &text[word.begins..word.ends]));
        }
        Some((Kind::Word, _)) => add(text.to_owned(), text),
        _ => {}
    }
    words
}

/// The words that a field searches for a text, each with the place where it is written. Synonyms are left out, and so
/// is a word that overlaps an earlier one.
pub fn query_words(schema: &Schema, field: &str, text: &str) -> Vec<(String, Range<usize>)> {
    let Some(analyzers) = schema.field(field).and_then(|field| field.analyzers.as_ref()) else {
        return vec![(text.to_owned(), 0..text.len())];
    };

    let mut words: Vec<(String, Range<usize>)> = Vec::new();
    for word in analysis::words_with(&analyzers.query, text, |filter| !matches!(filter, Filter::Synonyms(_)))
    {
        if words.last().is_none_or(|(_, before)| before.end <= word.begins) {
            words.push((word.text, word.begins..word.ends));
        }
    }
    words
}

/// The first of the words within some edits of one, each with the number of its documents.
pub(crate) fn similar(
    frequencies: &Frequencies<'_>,
    counter: &WordCounter<'_>,
    to: (&str, u8),
    words_max: usize,
) -> Result<BTreeMap<String, u64>, SearchFailure> {
    let mut counts = BTreeMap::new();
    let (original, edits) = to;
    let slot = counter.slot;
    for word in similar_words(frequencies.searcher, slot, original, edits, &frequencies.deadline)? {
        if counts.len() == words_max {
            break;
        }
        let term = slot.word(&word);
        let count =
            if counter.hidden.is_empty() { frequencies.documents_with(&term)? } else { counter.of(&term)? };
        counts.extend((count > 0).then_some((word, count)));
    }
    Ok(counts)
}

/// Counts in how many documents the words of a field occur.
pub(crate) struct WordCounter<'a> {
    pub(crate) searcher: &'a Searcher,
    pub(crate) columns: &'a Columns,
    pub(crate) slot: &'a Slot,
    /// Whose documents count, by their number; `None` if all do.
    pub(crate) partitions: Option<&'a [bool]>,
    /// For each part of the index, documents that do not count. It is empty if there are none.
    pub(crate) hidden: Vec<BitSet>,
    /// In each part of the index, counting a word may end at this number.
    pub(crate) count_max: u64,
    pub(crate) deadline: &'a Deadline,
}

impl WordCounter<'_> {
    /// The first words with a prefix. Numbers are written as by [`digits`].
    pub(crate) fn first(&self, wanted: &Words) -> Result<BTreeMap<String, u64>, SearchFailure> {
        let most = if wanted.words_max == 0 { FACET_VALUES_MAX } else { wanted.words_max };
        let mut counts: BTreeMap<String, u64> = BTreeMap::new();
        let prefix = format!("{}{}", self.slot.prefix, wanted.prefix);

        for (number, part) in self.searcher.segment_readers().iter().enumerate() {
            let index = part.inverted_index(self.slot.field).map_err(failed)?;
            let mut words = index.terms().range().ge(&prefix).into_stream().map_err(failed)?;
            let mut found = 0;
            while found < most && words.advance() && words.key().starts_with(prefix.as_bytes()) {
                let documents = index.read_postings_from_terminfo(words.value(), IndexRecordOption::Basic);
                let count = self.count(part, self.hidden.get(number), documents.map_err(failed)?)?;
                if count > 0 {
                    *counts.entry(self.word(words.key())).or_default() += count;
                    found += 1;
                }
            }
            if wanted.words_max == 0 && counts.len() >= FACET_VALUES_MAX {
                let why =
                    format!("there are more than {FACET_VALUES_MAX} words that begin so; write more of them");
                return Err(SearchFailure::Wrong(why));
            }
        }

        while counts.len() > most {
            counts.pop_last();
        }
        Ok(counts)
    }

    fn of(&self, term: &Term) -> Result<u64, SearchFailure> {
        let of_part = |(number, part): (usize, &SegmentReader)| {
            let index = part.inverted_index(term.field()).map_err(failed)?;
            let documents = index.read_postings(term, IndexRecordOption::Basic).map_err(failed)?;
            documents.map_or(Ok(0), |documents| self.count(part, self.hidden.get(number), documents))
        };
        self.searcher.segment_readers().iter().enumerate().map(of_part).sum()
    }

    fn word(&self, key: &[u8]) -> String {
        match (self.slot.kind, <[u8; 8]>::try_from(key)) {
            (SlotKind::Long | SlotKind::Double, Ok(bytes)) if !self.slot.is_shared() => {
                digits(u64::from_be_bytes(bytes))
            }
            _ => String::from_utf8_lossy(&key[self.slot.prefix.len()..]).into_owned(),
        }
    }

    fn count(
        &self,
        part: &SegmentReader,
        hidden: Option<&BitSet>,
        mut documents: SegmentPostings,
    ) -> Result<u64, SearchFailure> {
        self.deadline.check()?;
        if self.partitions.is_none() && hidden.is_none() && !part.has_deletes() {
            return Ok(documents.doc_freq().into());
        }

        let (of_part, mut count) = (self.columns.of(part).map_err(failed)?, 0);
        while documents.doc() != TERMINATED && count < self.count_max {
            let document = documents.doc();
            let is_in = |all: &[bool]| all.get(of_part.partitions.get_val(document) as usize) == Some(&true);
            let is_there = part.alive_bitset().is_none_or(|alive| alive.is_alive(document));
            let is_shown = hidden.is_none_or(|hidden| !hidden.contains(document));
            count += u64::from(is_there && is_shown && self.partitions.is_none_or(is_in));
            documents.advance();
        }
        Ok(count)
    }
}
