//! Counts the values that the results have in a field, for facets.

use crate::columns::{Values, first_values};
use crate::deadline::Deadline;
use ringwork_search::limits::FACET_VALUES_MAX;
use ringwork_search::schema::Kind;
use ringwork_search::value::date_text;
use std::collections::BTreeMap;
use tantivy::columnar::{Column, StrColumn};
use tantivy::{DocId, f64_to_u64, u64_to_f64, u64_to_i64};

/// How often words occur, by their places in the dictionary.
pub(crate) enum WordCounts {
    /// A place for each word, where there are few.
    All(Vec<u32>),
    Some(BTreeMap<u64, u32>),
}

impl WordCounts {
    fn of(column: &StrColumn) -> Self {
        let words = column.dictionary().num_terms();
        if words <= FACET_VALUES_MAX { Self::All(vec![0; words]) } else { Self::Some(BTreeMap::new()) }
    }

    fn count(&mut self, word: u64) {
        match self {
            Self::All(counts) => {
                if let Some(count) = counts.get_mut(word as usize) {
                    *count += 1;
                }
            }
            Self::Some(counts) => *counts.entry(word).or_default() += 1,
        }
    }

    /// The words, from the dictionary read once: a look-up of each takes a hundred times as long.
    fn harvest(self, column: &StrColumn, deadline: &Deadline) -> BTreeMap<String, u64> {
        let counted: Vec<(u64, u32)> = match self {
            Self::All(counts) => (0..).zip(counts).filter(|(_, count)| *count > 0).collect(),
            Self::Some(counts) => counts.into_iter().collect(),
        };
        let places: Vec<u64> = counted.iter().map(|(place, _)| *place).collect();
        let (mut counts, mut found) = (counted.into_iter(), Vec::new());
        // The places come from the column itself, so all are in its dictionary.
        let _ = column.dictionary().sorted_ords_to_term_cb(&places, |word| {
            let count = counts.next().map_or(0, |(_, count)| u64::from(count));
            if deadline.allows(found.len() as u64) {
                found.push((String::from_utf8_lossy(word).into_owned(), count));
            }
        });
        found.into_iter().collect()
    }
}

/// Counts the values of a field.
pub(crate) enum Counter {
    Word(StrColumn, WordCounts),
    Long(Column<i64>, BTreeMap<i64, u64>, Kind),
    Double(Column<f64>, BTreeMap<u64, (f64, u64)>),
    None,
}

impl Counter {
    pub(crate) fn of(values: Values, kind: &Kind) -> Self {
        match values {
            Values::Word(column) => {
                let counts = WordCounts::of(&column);
                Self::Word(column, counts)
            }
            Values::Long(column) => Self::Long(column, BTreeMap::new(), kind.clone()),
            Values::Double(column) => Self::Double(column, BTreeMap::new()),
            Values::None => Self::None,
        }
    }

    pub(crate) fn count_block(&mut self, docs: &[DocId]) {
        match self {
            Self::Word(column, counts) if !column.ords().get_cardinality().is_multivalue() => {
                first_values(column.ords(), docs).into_iter().flatten().for_each(|word| counts.count(word));
            }
            _ => docs.iter().for_each(|doc| self.count(*doc)),
        }
    }

    fn count(&mut self, doc: DocId) {
        match self {
            Self::Word(column, counts) => {
                column.ords().values_for_doc(doc).for_each(|word| counts.count(word));
            }
            Self::Long(column, counts, _) => {
                column.values_for_doc(doc).for_each(|value| *counts.entry(value).or_default() += 1);
            }
            Self::Double(column, counts) => column.values_for_doc(doc).for_each(|value| {
                counts.entry(f64_to_u64(value)).or_insert((value, 0)).1 += 1;
            }),
            Self::None => {}
        }
    }

    pub(crate) fn len(&self) -> usize {
        match self {
            // As many as there can be at the most, where each has its place.
            Self::Word(_, WordCounts::All(_)) => 0,
            Self::Word(_, WordCounts::Some(counts)) => counts.len(),
            Self::Long(_, counts, _) => counts.len(),
            Self::Double(_, counts) => counts.len(),
            Self::None => 0,
        }
    }

    pub(crate) fn harvest(self, deadline: &Deadline) -> BTreeMap<String, u64> {
        match self {
            Self::Word(column, counts) => counts.harvest(&column, deadline),
            Self::Long(_, counts, kind) => {
                counts.into_iter().map(|(value, count)| (long_text(value, &kind), count)).collect()
            }
            Self::Double(_, counts) => {
                counts.into_values().map(|(value, count)| (value.to_string(), count)).collect()
            }
            Self::None => BTreeMap::new(),
        }
    }
}

pub(crate) fn too_many_values() -> String {
    format!("a facet would count more than {FACET_VALUES_MAX} different values; narrow the search")
}

fn long_text(value: i64, kind: &Kind) -> String {
    match kind {
        Kind::Date => date_text(value),
        Kind::Boolean => (value != 0).to_string(),
        _ => value.to_string(),
    }
}

/// A word of the index as the value that it stands for. Numbers are written as by [`crate::slots::digits`].
pub(crate) fn value_of(word: String, kind: &Kind) -> String {
    match (kind, u64::from_str_radix(&word, 16)) {
        (Kind::Double, Ok(number)) => u64_to_f64(number).to_string(),
        (Kind::Long | Kind::Date | Kind::Boolean, Ok(number)) => long_text(u64_to_i64(number), kind),
        _ => word,
    }
}
