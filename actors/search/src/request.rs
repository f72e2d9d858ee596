//! A search as nodes ask each other, and its answer. Each node answers for the documents of some partitions, and
//! [`Found::join`] makes one answer of several.

use crate::order::{self, SortBy, SortValue};
use ringwork_core::ids::Partition;
use ringwork_core::wire::Wire;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The name under which nodes ask each other for a search.
pub const SERVICE: &str = "search";

/// What one node asks another.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Question {
    /// Find documents.
    Find(Box<Search>),
    /// How often terms occur, for scores that are the same on all nodes.
    Count(Box<Search>),
    /// Make everything searchable that is stored now.
    Refresh,
    /// How far the indexes are.
    Status,
}

/// The answer to a [`Question`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Answer {
    /// To `Find`.
    Found(Box<Found>),
    /// To `Count`.
    Counted(Box<Statistics>),
    /// To `Refresh`.
    Refreshed,
    /// To `Status`.
    Status(Vec<IndexStatus>),
    /// No answer.
    Failed(SearchFailure),
}

impl Wire for Question {}
impl Wire for Answer {}

/// Why there is no answer.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum SearchFailure {
    /// The search is wrong, and would never work.
    #[error("{0}")]
    Wrong(String),
    /// It was stopped, because it took too long.
    #[error("the search took longer than it may; narrow it down, or give it more time with timeAllowed")]
    TooSlow,
    /// This node cannot answer now.
    #[error("{0}")]
    Unavailable(String),
}

/// A search.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Search {
    /// The service whose items are searched.
    pub source: String,
    /// The index.
    pub index: String,
    /// Which index of this name.
    pub incarnation: u64,
    /// The query.
    pub query: String,
    /// Further queries that must match, and do not change the scores.
    pub filters: Vec<String>,
    /// Where to search if the query names no field; `None` for what the schema says.
    pub default_field: Option<String>,
    /// Whether all words must be found; `None` for what the schema says.
    pub needs_all: Option<bool>,
    /// The order of results; the best first if it is empty.
    pub sort: Vec<SortBy>,
    /// The number of results.
    pub results_max: usize,
    /// So many of the first results are needed without their documents.
    pub without_text: usize,
    /// Only results after the one with these values.
    pub after: Option<Vec<SortValue>>,
    /// Whether scores are needed although they do not decide the order.
    pub with_scores: bool,
    /// What to count.
    pub facets: Facets,
    /// Which words to mark.
    pub highlight: Option<Highlight>,
    /// Count the words of fields instead of finding documents.
    pub words: Option<Words>,
    /// The partitions whose documents are searched.
    pub partitions: Vec<Partition>,
    /// How often terms occur in the cluster; `None` if this node has all documents.
    pub statistics: Option<Statistics>,
    /// The present time, for dates such as `NOW`.
    pub now_ms: u64,
    /// How long it may take.
    pub within_ms: u64,
}

impl Search {
    /// The order of results.
    pub fn order(&self) -> Vec<SortBy> {
        if self.sort.is_empty() { vec![SortBy::score()] } else { self.sort.clone() }
    }
}

/// The name under which nodes ask each other for a [`Detailed`] search.
pub const DETAILED_SERVICE: &str = "search-details";

/// A search with what earlier releases cannot be asked. The answer is an [`Answer`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Detailed {
    search: Box<Search>,
    /// [`Details`] as JSON, so that they can gain fields.
    details: String,
}

impl Wire for Detailed {}

impl Detailed {
    /// Joins the two.
    pub fn new(search: Box<Search>, details: &Details) -> Self {
        // Texts and numbers always have a JSON form.
        Self { search, details: serde_json::to_string(details).unwrap_or_default() }
    }

    /// `None` if the details cannot be read.
    pub fn split(self) -> Option<(Box<Search>, Details)> {
        Some((self.search, serde_json::from_str(&self.details).ok()?))
    }
}

/// What a [`Search`] cannot say.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Details {
    /// The patterns of the fields that results need. A large document has only these.
    pub fields: Option<Vec<String>>,
    /// For each field of the facets: the prefix of its values, and how many of the first ones are wanted although no
    /// result has them.
    pub facet_values: Vec<(String, usize)>,
    /// Which words to mark, in place of [`Search::highlight`].
    pub highlights: Vec<Highlight>,
    /// The query whose words are marked, if it is not that of the search.
    pub marked_query: Option<String>,
    /// Whether a word is marked only in the field in which it is searched.
    pub marks_own_field: bool,
    /// Whether marked text is escaped for HTML.
    pub escapes_html: bool,
    /// Whether a field without highlights gives its beginning.
    pub summarises: bool,
    /// Whether all values of a field are returned, also those without highlights.
    pub keeps_values: bool,
    /// Whether scores must be the same on all replicas to their last digit, which takes longer.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_stable_scores: bool,
    /// Whether each result says how its score comes about, under [`EXPLANATION`] in its highlights.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub explains: bool,
    /// Show how the query and each filter are understood, instead of finding documents. The answer has each as the only
    /// value of a facet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub shows_queries: bool,
    /// With [`Search::words`]: count only the words within so many edits of one, and with its first letter. The answer
    /// has a facet for each entry, with the first [`Words::words_max`] words by their edits and then by the alphabet.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub similar_words: Vec<(String, u8)>,
}

/// See [`Details::explains`]. Each line is `VALUE = TEXT`, with two spaces before it for each line that it is part of.
pub const EXPLANATION: &str = "\0explanation";

/// Whether the name of a field matches a pattern with `*` and `?`.
pub fn matches(pattern: &str, name: &str) -> bool {
    let (pattern, name) = (pattern.as_bytes(), name.as_bytes());
    // The places after the last `*`, from which to try again.
    let (mut at, mut of_name, mut star) = (0, 0, None);
    while of_name < name.len() {
        match (pattern.get(at), star) {
            (Some(b'*'), _) => (at, star) = (at + 1, Some((at + 1, of_name))),
            (Some(next), _) if *next == b'?' || *next == name[of_name] => {
                (at, of_name) = (at + 1, of_name + 1)
            }
            (_, Some((after, from))) => (at, of_name, star) = (after, from + 1, Some((after, from + 1))),
            (_, None) => return false,
        }
    }
    pattern[at..].iter().all(|rest| *rest == b'*')
}

/// What to count among all documents that match.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Facets {
    /// The values of these fields.
    pub fields: Vec<String>,
    /// At most so many values of each field, the most frequent ones; 0 for all.
    pub values_max: usize,
    /// Matches of these queries.
    pub queries: Vec<String>,
}

/// Counts in how many documents each word of a field occurs. The answer has them where facets are.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Words {
    /// The fields.
    pub fields: Vec<String>,
    /// Only words that begin so.
    pub prefix: String,
    /// The first ones in the order of the alphabet; 0 for all.
    pub words_max: usize,
}

/// Marks the words that were found.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Highlight {
    /// In these fields.
    pub fields: Vec<String>,
    /// The number of parts of each field.
    pub snippets_max: usize,
    /// The length of a part, about; 0 for the whole field.
    pub characters: usize,
    /// Before a word.
    pub before: String,
    /// After a word.
    pub after: String,
}

/// How often terms occur.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Statistics {
    /// The number of documents.
    pub documents: u64,
    /// The number of words in each field.
    pub words: BTreeMap<String, u64>,
    /// The number of documents with a term of a field.
    pub terms: BTreeMap<(String, Vec<u8>), u64>,
}

impl Statistics {
    /// Adds what another node has.
    pub fn add(&mut self, other: Self) {
        self.documents += other.documents;
        other.words.into_iter().for_each(|(field, count)| *self.words.entry(field).or_default() += count);
        other.terms.into_iter().for_each(|(term, count)| *self.terms.entry(term).or_default() += count);
    }
}

/// What was found.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Found {
    /// The number of documents that match.
    pub total: u64,
    /// The score of the best one.
    pub best_score: Option<f32>,
    /// The first results.
    pub results: Vec<Hit>,
    /// For each field its values with their number.
    pub field_counts: Vec<BTreeMap<String, u64>>,
    /// For each query its number.
    pub query_counts: Vec<u64>,
    /// The partitions that this node could not answer for. Their documents are not included.
    pub unready: Vec<Partition>,
}

/// A document that was found.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Hit {
    /// What it is sorted by, and then a number that decides between equal results.
    pub order: Vec<SortValue>,
    /// Its score; 0 if nobody needs it.
    pub score: f32,
    /// The document as JSON; empty if it is not needed.
    pub text: String,
    /// For each field the parts with words that were found.
    pub highlights: BTreeMap<String, Vec<String>>,
}

impl Found {
    /// Adds what another node has found.
    pub fn join(&mut self, other: Self, sort: &[SortBy], results_max: usize) {
        self.total += other.total;
        self.best_score = match (self.best_score, other.best_score) {
            (Some(one), Some(other)) => Some(one.max(other)),
            (one, other) => one.or(other),
        };
        self.results.extend(other.results);
        self.results.sort_by(|one, other| order::compare(sort, &one.order, &other.order));
        self.results.truncate(results_max);
        self.field_counts.resize(self.field_counts.len().max(other.field_counts.len()), BTreeMap::new());
        for (counts, others) in self.field_counts.iter_mut().zip(other.field_counts) {
            others.into_iter().for_each(|(value, count)| *counts.entry(value).or_default() += count);
        }
        self.query_counts.resize(self.query_counts.len().max(other.query_counts.len()), 0);
        self.query_counts.iter_mut().zip(other.query_counts).for_each(|(count, other)| *count += other);
        self.unready.extend(other.unready);
    }
}

/// How far a node is with an index.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct IndexStatus {
    /// Its name.
    pub index: String,
    /// The service whose items it has.
    pub source: String,
    /// Documents on this node.
    pub documents: u64,
    /// Partitions whose documents this node searches.
    pub partitions: usize,
    /// Those of them that are searchable now.
    pub partitions_ready: usize,
    /// Size on disk.
    pub bytes: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(scores: &[(f32, &str)]) -> Found {
        let hit = |(score, id): &(f32, &str)| Hit {
            order: vec![SortValue::Double(f64::from(*score)), SortValue::Word((*id).to_owned())],
            score: *score,
            text: String::new(),
            highlights: BTreeMap::new(),
        };
        Found {
            total: scores.len() as u64,
            best_score: scores.first().map(|(score, _)| *score),
            results: scores.iter().map(hit).collect(),
            field_counts: vec![BTreeMap::from([("red".to_owned(), 1)])],
            query_counts: vec![2],
            unready: Vec::new(),
        }
    }

    #[test]
    fn patterns_match_names() {
        let matched = |pattern| ["a_s", "a_ss", "b"].map(|name| matches(pattern, name));
        assert_eq!(
            [matched("*"), matched("*_s"), matched("a*s?")],
            [[true; 3], [true, false, false], [false, true, false]]
        );
    }

    #[test]
    fn the_answers_of_two_nodes_become_one() {
        let mut all = Found::default();
        all.join(found(&[(3.0, "a"), (1.0, "b")]), &[SortBy::score()], 3);
        all.join(found(&[(4.0, "d"), (1.0, "a2")]), &[SortBy::score()], 3);
        assert_eq!((all.total, all.best_score), (4, Some(4.0)));
        let ids: Vec<_> = all.results.iter().map(|hit| hit.order[1].clone()).collect();
        assert_eq!(ids, ["d", "a", "a2"].map(|id| SortValue::Word(id.to_owned())));
        assert_eq!((all.field_counts[0]["red"], all.query_counts[0]), (2, 4));
    }
}
