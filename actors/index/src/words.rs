//! The words of a field: which there are in an index, and which a text has.

use crate::analysis;
use crate::columns::Columns;
use crate::compile::failed;
use crate::deadline::Deadline;
use crate::slots::Slot;
use ringwork_search::limits::FACET_VALUES_MAX;
use ringwork_search::request::{SearchFailure, Words};
use ringwork_search::schema::{Kind, Schema};
use ringwork_search::similar::{DocumentWord, DocumentWords};
use std::collections::BTreeMap;
use tantivy::schema::IndexRecordOption;
use tantivy::{DocSet, Searcher, TERMINATED};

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

/// In how many documents of these partitions each word occurs; all documents without partitions. In each part of the
/// index, a word is counted up to `count_max` times.
pub(crate) fn count(
    searcher: &Searcher,
    columns: &Columns,
    slot: &Slot,
    (wanted, count_max): (&Words, u64),
    partitions: Option<&[bool]>,
    deadline: &Deadline,
) -> Result<BTreeMap<String, u64>, SearchFailure> {
    let most = if wanted.words_max == 0 { FACET_VALUES_MAX } else { wanted.words_max };
    let mut counts: BTreeMap<String, u64> = BTreeMap::new();
    let prefix = format!("{}{}", slot.prefix, wanted.prefix);
    for part in searcher.segment_readers() {
        let of_part = columns.of(part).map_err(failed)?;
        let index = part.inverted_index(slot.field).map_err(failed)?;
        let mut words = index.terms().range().ge(&prefix).into_stream().map_err(failed)?;
        let mut found = 0;
        while found < most && words.advance() && words.key().starts_with(prefix.as_bytes()) {
            deadline.check()?;
            let mut documents =
                index.read_postings_from_terminfo(words.value(), IndexRecordOption::Basic).map_err(failed)?;
            let mut count = 0;
            while documents.doc() != TERMINATED && count < count_max {
                let document = documents.doc();
                let is_in =
                    |all: &[bool]| all.get(of_part.partitions.get_val(document) as usize) == Some(&true);
                let is_there = part.alive_bitset().is_none_or(|alive| alive.is_alive(document));
                count += u64::from(is_there && partitions.is_none_or(is_in));
                documents.advance();
            }
            if count > 0 {
                *counts
                    .entry(String::from_utf8_lossy(&words.key()[slot.prefix.len()..]).into_owned())
                    .or_default() += count;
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
