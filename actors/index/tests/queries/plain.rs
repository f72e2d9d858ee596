//! The reference implementation against which the index is tested. It scans all documents and scores them with
//! BM25 as Lucene does (k1 = 1.2, b = 0.75).

use ringwork_search::document::{Fields, searched};
use ringwork_search::query::{Clause, Edge, Occurs, Piece, Query, parse};
use ringwork_search::schema::{Kind, default_schema};
use ringwork_search::value::{self, Value};
use std::collections::{BTreeMap, BTreeSet};

use crate::DEFAULT_SCHEMA;

pub(crate) const CORPUS: &str = include_str!("corpus.json");
/// One query a line.
pub(crate) const QUERIES: &str = include_str!("queries.txt");
/// 2026-12-31T23:59:59Z
pub(crate) const NOW_MS: u64 = 1_798_761_599_000;

const K1: f64 = 1.2;
const B: f64 = 0.75;
/// The position gap between two values of a field; no phrase in the table spans it.
const BETWEEN_VALUES: usize = 1000;

/// The content of one field of a document.
#[derive(Clone, Default, Debug)]
struct Content {
    /// The words of a text field with their positions; for other fields, the whole text.
    words: Vec<(usize, String)>,
    numbers: Vec<f64>,
    is_text: bool,
}

pub(crate) struct Corpus {
    documents: Vec<(String, BTreeMap<String, Content>)>,
}

pub(crate) fn documents() -> Vec<Fields> {
    serde_json::from_str(CORPUS).unwrap()
}

/// Words are letters and digits, with a dot or an apostrophe between two of them.
fn split(text: &str) -> Vec<String> {
    let letters: Vec<char> = text.to_lowercase().chars().collect();
    let is_inner = |place: usize| {
        let beside = |at: Option<usize>| at.and_then(|at| letters.get(at)).copied().unwrap_or(' ');
        let (before, after) = (beside(place.checked_sub(1)), beside(Some(place + 1)));
        let both = |is: fn(char) -> bool| is(before) && is(after);
        match letters[place] {
            '\'' => both(char::is_alphabetic),
            '.' => both(char::is_alphabetic) || both(char::is_numeric),
            ':' => both(char::is_alphabetic),
            _ => false,
        }
    };
    let (mut words, mut word) = (Vec::new(), String::new());
    for (place, letter) in letters.iter().enumerate() {
        if letter.is_alphanumeric() || is_inner(place) {
            word.push(*letter);
        } else if !word.is_empty() {
            words.push(std::mem::take(&mut word));
        }
    }
    words.extend(Some(word).filter(|word| !word.is_empty()));
    words
}

impl Corpus {
    pub(crate) fn new() -> Self {
        let schema = default_schema();
        let read = |fields: Fields| {
            let mut contents: BTreeMap<String, Content> = BTreeMap::new();
            searched(&schema, &fields, &mut |name, definition, value| {
                let content = contents.entry(name.to_owned()).or_default();
                content.is_text = matches!(definition.kind, Kind::Text(_));
                let from = content.words.last().map_or(0, |(place, _)| place + BETWEEN_VALUES);
                match value {
                    Value::Text(text) if content.is_text => {
                        let words = split(&text).into_iter().enumerate();
                        content.words.extend(words.map(|(place, word)| (from + place, word)));
                    }
                    Value::Text(text) => content.words.push((from, text.into_owned())),
                    Value::Long(truth) if definition.kind == Kind::Boolean => {
                        content.words.push((from, truth.to_string()));
                        content.numbers.push(truth as f64);
                    }
                    Value::Long(number) => content.numbers.push(number as f64),
                    Value::Double(number) => content.numbers.push(number),
                }
            });
            (fields["id"].as_str().unwrap().to_owned(), contents)
        };
        Self { documents: documents().into_iter().map(read).collect() }
    }

    /// The documents that match, the best first, with their scores.
    pub(crate) fn find(&self, query: &str) -> Vec<(String, f64)> {
        let query = parse(query, false).unwrap();
        let scored = |place: usize| Some((self.documents[place].0.clone(), self.score(&query, place)??));
        let mut found: Vec<(String, f64)> = (0..self.documents.len()).filter_map(scored).collect();
        found.sort_by(|one, other| other.1.total_cmp(&one.1).then_with(|| one.0.cmp(&other.0)));
        found
    }

    fn content(&self, place: usize, field: &str) -> Content {
        self.documents[place].1.get(field).cloned().unwrap_or_default()
    }

    fn count(&self, has: impl Fn(&Content) -> bool, field: &str) -> f64 {
        (0..self.documents.len()).filter(|place| has(&self.content(*place, field))).count() as f64
    }

    fn with_field(&self, field: &str) -> f64 {
        self.count(|content| !content.words.is_empty(), field)
    }

    fn idf(&self, field: &str, word: &str) -> f64 {
        let with = self.count(|content| content.words.iter().any(|(_, other)| other == word), field);
        (1.0 + (self.with_field(field) - with + 0.5) / (with + 0.5)).ln()
    }

    fn bm25(&self, place: usize, field: &str, idf: f64, frequency: f64) -> f64 {
        let own = self.content(place, field);
        let all: usize = (0..self.documents.len()).map(|place| self.content(place, field).words.len()).sum();
        let length = if own.is_text { own.words.len() as f64 } else { 1.0 };
        idf * frequency / (frequency + K1 * (1.0 - B + B * length / (all as f64 / self.with_field(field))))
    }

    /// `None`: there is nothing to search for. `Some(None)`: the document does not match.
    fn score(&self, query: &Query, place: usize) -> Option<Option<f64>> {
        let name = |field: &Option<String>| field.clone().unwrap_or_else(|| "text".to_owned());
        let kind = |field: &str| DEFAULT_SCHEMA.definition(field).unwrap().kind.clone();
        let one = |matches: bool| Some(matches.then_some(1.0));
        let any_word = |field: &Option<String>, is: &dyn Fn(&str) -> bool| {
            one(self.content(place, &name(field)).words.iter().any(|(_, word)| is(word)))
        };
        let lower = |field: &Option<String>, text: &str| match kind(&name(field)) {
            Kind::Text(_) => text.to_lowercase(),
            _ => text.to_owned(),
        };
        match query {
            Query::All => one(true),
            Query::Exists(field) => one(self.documents[place].1.contains_key(&name(field))),
            Query::Boost(query, weight) => {
                Some(self.score(query, place)?.map(|score| score * f64::from(*weight)))
            }
            Query::Constant(query, weight) => Some(self.score(query, place)?.map(|_| f64::from(*weight))),
            Query::Term(field, text) | Query::Phrase(field, text, _) => {
                let field = name(field);
                let number = |text: &str| number(&kind(&field), text);
                match kind(&field) {
                    Kind::Text(_) => {
                        let words = split(text);
                        if let Query::Phrase(_, _, others) = query {
                            return self.phrase(place, &field, &words, *others as usize);
                        }
                        let scores: Vec<f64> =
                            words.iter().filter_map(|word| self.word(place, &field, word)).collect();
                        (!words.is_empty()).then(|| (!scores.is_empty()).then(|| scores.iter().sum()))
                    }
                    Kind::Word => Some(self.word(place, &field, text)),
                    Kind::Boolean => Some(self.word(place, &field, &number(text).to_string())),
                    _ => one(self.content(place, &field).numbers.contains(&number(text))),
                }
            }
            Query::Pattern(field, pieces) => {
                let text = |letter: &char| lower(field, &letter.to_string());
                let pieces: Vec<Piece> = pieces
                    .iter()
                    .flat_map(|piece| match piece {
                        Piece::Character(letter) => text(letter).chars().map(Piece::Character).collect(),
                        other => vec![*other],
                    })
                    .collect();
                any_word(field, &|word| fits(&pieces, &word.chars().collect::<Vec<_>>()))
            }
            Query::Regex(field, expression) => any_word(field, &|word| expected_by_hand(expression, word)),
            Query::Fuzzy(field, text, edits) => {
                Some(self.fuzzy(place, &name(field), &lower(field, text), *edits))
            }
            Query::Range(field, from, to) => {
                let field = name(field);
                let content = self.content(place, &field);
                let within = |above: &dyn Fn(&str) -> std::cmp::Ordering| {
                    let low = match from {
                        Edge::Open => true,
                        Edge::Included(edge) => above(edge).is_ge(),
                        Edge::Excluded(edge) => above(edge).is_gt(),
                    };
                    low && match to {
                        Edge::Open => true,
                        Edge::Included(edge) => above(edge).is_le(),
                        Edge::Excluded(edge) => above(edge).is_lt(),
                    }
                };
                let words = content.numbers.is_empty()
                    && content.words.iter().any(|(_, word)| within(&|edge| word.as_str().cmp(edge)));
                let compare = |value: f64, edge: &str| value.total_cmp(&number(&kind(&field), edge));
                one(words || content.numbers.iter().any(|value| within(&|edge| compare(*value, edge))))
            }
            Query::Boolean(clauses) => self.boolean(clauses, place),
        }
    }

    fn boolean(&self, clauses: &[Clause], place: usize) -> Option<Option<f64>> {
        let scored = |clause: &Clause| Some((clause.occurs, self.score(&clause.query, place)?));
        let parts: Vec<(Occurs, Option<f64>)> = clauses.iter().filter_map(scored).collect();
        if parts.is_empty() {
            return None;
        }
        let of =
            |occurs: Occurs| parts.iter().filter(move |(other, _)| *other == occurs).map(|(_, score)| *score);
        let excluded = of(Occurs::MustNot).flatten().next().is_some();
        let must: Option<f64> = of(Occurs::Must).sum();
        let should: Vec<f64> = of(Occurs::Should).flatten().collect();
        let needs_should = of(Occurs::Must).next().is_none() && of(Occurs::Should).next().is_some();
        let only_excludes = parts.iter().all(|(occurs, _)| *occurs == Occurs::MustNot);
        Some(match must {
            _ if excluded || (needs_should && should.is_empty()) => None,
            _ if only_excludes => Some(1.0),
            must => must.map(|must| must + should.iter().sum::<f64>()),
        })
    }

    fn word(&self, place: usize, field: &str, word: &str) -> Option<f64> {
        let content = self.content(place, field);
        let frequency = content.words.iter().filter(|(_, other)| other == word).count();
        let frequency = if content.is_text { frequency } else { frequency.min(1) };
        (frequency > 0).then(|| self.bm25(place, field, self.idf(field, word), frequency as f64))
    }

    /// All similar words count as frequent as the most frequent of them, and less for each edit.
    fn fuzzy(&self, place: usize, field: &str, text: &str, edits: u8) -> Option<f64> {
        let all = (0..self.documents.len())
            .flat_map(|place| self.content(place, field).words)
            .map(|(_, word)| word);
        let similar: BTreeSet<String> =
            all.filter(|word| distance(text, word) <= usize::from(edits)).collect();
        let idf = similar.iter().map(|word| self.idf(field, word)).reduce(f64::min)?;

        let score = |word: &String| {
            let similarity =
                1.0 - distance(text, word) as f64 / text.chars().count().min(word.chars().count()) as f64;
            Some(self.word(place, field, word)? / self.idf(field, word) * idf * similarity.max(0.0))
        };
        similar.iter().filter_map(score).reduce(|one, other| one + other)
    }

    fn phrase(&self, place: usize, field: &str, words: &[String], others: usize) -> Option<Option<f64>> {
        if let [word] = words {
            return Some(self.word(place, field, word));
        }
        let content = self.content(place, field);
        let places: Vec<Vec<isize>> = words
            .iter()
            .enumerate()
            .map(|(number, word)| {
                let of = content.words.iter().filter(|(_, other)| other == word);
                of.map(|(place, _)| *place as isize - number as isize).collect()
            })
            .collect();
        // In an exact match all differences are 0.
        let is_exact = |first: &&isize| places.iter().all(|places| places.contains(first));
        let mut found = places.first()?.iter().filter(is_exact).count() as f64;
        if others > 0 {
            // Two words match wherever one follows the other, and count less for each position that they are off.
            assert_eq!(words.len(), 2);
            let mut all: Vec<_> =
                (0..2).flat_map(|word| places[word].iter().map(move |at| (*at, word))).collect();
            all.sort_unstable();
            let offs =
                all.windows(2).filter(|two| two[0].1 != two[1].1).map(|two| two[0].0.abs_diff(two[1].0));
            found = offs.filter(|off| *off <= others).map(|off| 1.0 / (1.0 + off as f64)).sum();
        }
        let idf: f64 = words.iter().map(|word| self.idf(field, word)).sum();
        (!words.is_empty()).then(|| (found > 0.0).then(|| self.bm25(place, field, idf, found)))
    }
}

fn number(kind: &Kind, text: &str) -> f64 {
    match kind {
        Kind::Date => value::date(text, NOW_MS).unwrap() as f64,
        Kind::Boolean => value::boolean(text).unwrap() as f64,
        _ => text.parse().unwrap(),
    }
}

fn fits(pieces: &[Piece], word: &[char]) -> bool {
    match (pieces.split_first(), word.split_first()) {
        (None, rest) => rest.is_none(),
        (Some((Piece::Any, after)), rest) => {
            fits(after, word) || rest.is_some_and(|(_, rest)| fits(pieces, rest))
        }
        (Some((Piece::One, after)), Some((_, rest))) => fits(after, rest),
        (Some((Piece::Character(letter), after)), Some((first, rest))) => {
            letter == first && fits(after, rest)
        }
        (Some(_), None) => false,
    }
}

/// Matches the few regular expressions of the table without a regex library.
fn expected_by_hand(expression: &str, word: &str) -> bool {
    let letters: Vec<char> = word.chars().collect();
    match expression {
        "r[a-z]ng" => letters.len() == 4 && word.starts_with('r') && word.ends_with("ng") && word.is_ascii(),
        "r.*" => word.starts_with('r'),
        "[a-m]+s" => {
            letters.len() > 1
                && word.ends_with('s')
                && letters[..letters.len() - 1].iter().all(|l| ('a'..='m').contains(l))
        }
        "(rust|ring)" => word == "rust" || word == "ring",
        "rus" => word == "rus",
        other => panic!("say by hand what {other} matches"),
    }
}

/// The edit distance: substitutions, insertions, deletions and swaps of adjacent letters.
fn distance(one: &str, other: &str) -> usize {
    let (one, other): (Vec<char>, Vec<char>) = (one.chars().collect(), other.chars().collect());
    let mut costs = vec![vec![0; other.len() + 1]; one.len() + 1];
    for i in 0..=one.len() {
        for j in 0..=other.len() {
            costs[i][j] = match (i, j) {
                (i, 0) => i,
                (0, j) => j,
                (i, j) => {
                    let changed = costs[i - 1][j - 1] + usize::from(one[i - 1] != other[j - 1]);
                    let mut least = changed.min(costs[i - 1][j] + 1).min(costs[i][j - 1] + 1);
                    if i > 1 && j > 1 && one[i - 1] == other[j - 2] && one[i - 2] == other[j - 1] {
                        least = least.min(costs[i - 2][j - 2] + 1);
                    }
                    least
                }
            };
        }
    }
    costs[one.len()][other.len()]
}
