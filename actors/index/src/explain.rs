//! Describes a query: how it was understood, and how the score of a document comes about.
//!
//! On request the compiler wraps each word and value of a query with its description. A query that is made of described
//! ones is described, too. So other searches pay nothing, and a query without a description is one that finds nothing.

use crate::compile::{Compiled, failed, wrong};
use crate::deadline::Deadline;
use crate::excluded::Excluded;
use crate::frequencies::{B, K1};
use crate::phrase::{Phrase, Places};
use ringwork_search::limits::ANSWER_BYTES_MAX;
use ringwork_search::query::{Edge, Piece, Query as Asked};
use ringwork_search::request::SearchFailure;
use std::collections::BTreeMap;
use std::sync::Arc;
use tantivy::query::{EnableScoring, Occur, Query, Weight};
use tantivy::{DocAddress, DocId, DocSet, Score, Searcher, SegmentReader};

/// How a query gets its score.
#[derive(Debug)]
enum Scoring {
    /// In the way that the text says, with the parts that follow it.
    Parts(String, Vec<Described>),
    Boost(Described, f32),
    /// As this query, which is only shown in another way.
    Like(Described),
    Words(Box<Rarity>),
}

/// What BM25 knows about a word or a phrase.
#[derive(Debug)]
pub(crate) struct Rarity {
    pub(crate) value: f32,
    /// The number of documents with each word, and with the field.
    pub(crate) documents: (Vec<u64>, u64),
    /// Counts the words in a document. `None` for a value that is not text.
    pub(crate) phrase: Option<Phrase>,
}

/// What is said about a query.
#[derive(Debug)]
pub(crate) struct Description {
    /// The query in Lucene's syntax.
    shown: String,
    scoring: Scoring,
}

/// A query with its description. It finds and scores as without it.
#[derive(Clone, Debug)]
struct Described(Arc<(Compiled, Description)>);

impl Query for Described {
    fn weight(&self, scoring: EnableScoring<'_>) -> tantivy::Result<Box<dyn Weight>> {
        self.0.0.weight(scoring)
    }
}

impl Described {
    fn of(query: &dyn Query) -> Option<Self> {
        let query = query.downcast_ref::<Excluded>().map_or(query, |excluded| &*excluded.0);
        query.downcast_ref::<Self>().cloned()
    }

    fn shown(&self) -> &str {
        &self.0.1.shown
    }
}

/// Adds a description to a query, if there is one.
pub(crate) fn described(description: Option<Description>, query: Compiled) -> Compiled {
    match description {
        Some(description) => Box::new(Described(Arc::new((query, description)))),
        None => query,
    }
}

/// A described query in Lucene's syntax.
pub(crate) fn shown(query: &dyn Query) -> String {
    Described::of(query).map_or("MatchNoDocs".to_owned(), |described| described.shown().to_owned())
}

impl Description {
    /// A query that is shown as it was asked, such as a pattern: the words that it stands for differ between nodes.
    pub(crate) fn as_asked(shown: String, query: &dyn Query) -> Self {
        let constant = || Scoring::Parts(format!("{shown}, a constant"), Vec::new());
        Self { scoring: Described::of(query).map_or_else(constant, Scoring::Like), shown }
    }

    pub(crate) fn words(field: &str, places: &Places, slop: u32, rarity: Rarity) -> Self {
        let (mut words, mut next) = (Vec::new(), 0);
        for (place, texts) in places {
            words.extend((next..*place).map(|_| "?".to_owned()));
            words.push(if let [text] = &texts[..] { text.clone() } else { format!("({})", texts.join("|")) });
            next = place + 1;
        }

        let shown = match (&words[..], slop) {
            ([word], _) => format!("{field}:{word}"),
            (_, 0) => format!("{field}:\"{}\"", words.join(" ")),
            _ => format!("{field}:\"{}\"~{slop}", words.join(" ")),
        };
        Self { shown, scoring: Scoring::Words(Box::new(rarity)) }
    }

    pub(crate) fn boost(query: &dyn Query, weight: f32) -> Option<Self> {
        let part = Described::of(query)?;
        Some(Self { shown: format!("{}^{weight}", part.shown()), scoring: Scoring::Boost(part, weight) })
    }

    pub(crate) fn constant(query: &dyn Query, score: f32) -> Option<Self> {
        let shown = format!("{}^={score}", Described::of(query)?.shown());
        Some(Self { scoring: Scoring::Parts(format!("{shown}, a constant"), Vec::new()), shown })
    }

    /// `needed` of the optional clauses must match.
    pub(crate) fn sum(clauses: &[(Occur, Compiled)], needed: usize) -> Option<Self> {
        clauses.iter().find_map(|(_, query)| Described::of(&**query))?;
        let clause = |(occur, query): &(Occur, Compiled)| match occur {
            Occur::Should => shown(&**query),
            Occur::Must => format!("+{}", shown(&**query)),
            Occur::MustNot => format!("-{}", shown(&**query)),
        };
        let all = clauses.iter().map(clause).collect::<Vec<_>>().join(" ");

        let counting = clauses.iter().filter(|(occur, _)| *occur != Occur::MustNot);
        let parts = counting.filter_map(|(_, query)| Described::of(&**query)).collect();
        let shown = if needed == 0 { format!("({all})") } else { format!("({all})~{needed}") };
        Some(Self { shown, scoring: Scoring::Parts("sum of:".to_owned(), parts) })
    }

    /// The best of several queries counts, and the others `tie` times.
    pub(crate) fn best(each: &[Compiled], tie: f32) -> Option<Self> {
        let parts: Vec<_> = each.iter().filter_map(|query| Described::of(&**query)).collect();
        parts.first()?;

        let all = parts.iter().map(Described::shown).collect::<Vec<_>>().join(" | ");
        let (shown, text) = match tie {
            0.0 => (format!("({all})"), "max of:".to_owned()),
            _ => (format!("({all})~{tie}"), format!("max plus {tie} times others of:")),
        };
        Some(Self { shown, scoring: Scoring::Parts(text, parts) })
    }

    /// The parents or the children of what a query finds. `parser` is `parent which` or `child of`.
    pub(crate) fn relatives(parser: &str, parents: &dyn Query, query: &dyn Query) -> Option<Self> {
        let shown = format!("({{!{parser}={}}}{})", shown(parents), Described::of(query)?.shown());
        Some(Self { scoring: Scoring::Parts(format!("{shown}, from other documents"), Vec::new()), shown })
    }
}

/// What follows the field of a query that is not made of words. `None` for the others.
pub(crate) fn as_asked(query: &Asked) -> Option<String> {
    let edge = |edge: &Edge, [included, excluded]: [char; 2]| match edge {
        Edge::Open => (included, "*".to_owned()),
        Edge::Included(text) => (included, text.clone()),
        Edge::Excluded(text) => (excluded, text.clone()),
    };
    let letter = |piece: &Piece| match piece {
        Piece::Character(letter) => *letter,
        Piece::One => '?',
        Piece::Any => '*',
    };

    Some(match query {
        Asked::Fuzzy(_, text, edits) => format!("{text}~{edits}"),
        Asked::Pattern(_, pieces) => pieces.iter().map(letter).collect(),
        Asked::Regex(_, expression) => format!("/{expression}/"),
        Asked::Exists(_) => "*".to_owned(),
        Asked::Range(_, from, to) => {
            let ((opening, from), (closing, to)) = (edge(from, ['[', '{']), edge(to, [']', '}']));
            format!("{opening}{from} TO {to}{closing}")
        }
        _ => return None,
    })
}

/// The lines that explain the score of each of these results of a described query.
pub(crate) fn explain(
    query: &dyn Query,
    searcher: &Searcher,
    results: &[DocAddress],
    deadline: &Deadline,
) -> Result<BTreeMap<DocAddress, Vec<String>>, SearchFailure> {
    let mut explaining = Explaining { searcher, deadline, lines: BTreeMap::new(), bytes: 0 };
    let Some(query) = Described::of(query) else { return Ok(explaining.lines) };

    // A query goes through the documents of a part once, in their order.
    let mut results = results.to_vec();
    results.sort_unstable();
    for results in results.chunk_by(|one, other| one.segment_ord == other.segment_ord) {
        explaining.add(&query, searcher.segment_reader(results[0].segment_ord), results, 0)?;
    }
    Ok(explaining.lines)
}

struct Explaining<'a> {
    searcher: &'a Searcher,
    deadline: &'a Deadline,
    lines: BTreeMap<DocAddress, Vec<String>>,
    bytes: usize,
}

impl Explaining<'_> {
    /// Adds the lines of a query to those of the results that it finds.
    fn add(
        &mut self,
        query: &Described,
        part: &SegmentReader,
        results: &[DocAddress],
        depth: usize,
    ) -> Result<(), SearchFailure> {
        let scores = self.scores(query, part, results).map_err(failed)?;
        self.deadline.check()?;
        let found: Vec<DocAddress> = scores.iter().map(|(at, _)| *at).collect();
        if found.is_empty() {
            return Ok(());
        }

        match &query.0.1.scoring {
            Scoring::Like(other) => self.add(other, part, &found, depth),
            Scoring::Parts(text, parts) => {
                scores.iter().try_for_each(|(at, score)| self.line(*at, depth, *score, text))?;
                parts.iter().try_for_each(|query| self.add(query, part, &found, depth + 1))
            }
            Scoring::Boost(query, weight) => {
                scores.iter().try_for_each(|(at, score)| self.line(*at, depth, *score, "product of:"))?;
                self.add(query, part, &found, depth + 1)?;
                found.iter().try_for_each(|at| self.line(*at, depth + 1, *weight, "boost"))
            }
            Scoring::Words(rarity) => self.add_words(query.shown(), rarity, part, &scores, depth),
        }
    }

    fn scores(
        &self,
        query: &Described,
        part: &SegmentReader,
        results: &[DocAddress],
    ) -> tantivy::Result<Vec<(DocAddress, Score)>> {
        let weight = query.weight(EnableScoring::enabled_from_searcher(self.searcher))?;
        let mut scorer = weight.scorer(part, 1.0)?;
        let score = |at: &DocAddress| {
            let reached = if scorer.doc() < at.doc_id { scorer.seek(at.doc_id) } else { scorer.doc() };
            (reached == at.doc_id).then(|| (*at, scorer.score()))
        };
        Ok(results.iter().filter_map(score).collect())
    }

    fn add_words(
        &mut self,
        shown: &str,
        rarity: &Rarity,
        part: &SegmentReader,
        scores: &[(DocAddress, Score)],
        depth: usize,
    ) -> Result<(), SearchFailure> {
        let (of_words, of_field) = &rarity.documents;
        let of_words = of_words.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
        let idf = format!("idf, from n = {of_words} of N = {of_field} documents");

        let docs: Vec<DocId> = scores.iter().map(|(at, _)| at.doc_id).collect();
        let counted = rarity.phrase.as_ref().map(|phrase| phrase.counts_and_lengths(part, &docs));
        let mut counted = counted.transpose().map_err(failed)?.into_iter().flatten();

        for (at, score) in scores {
            let tf = match counted.next().zip(rarity.phrase.as_ref()) {
                Some(((count, length), Phrase { average_length, .. })) => {
                    format!(
                        "tf, from freq = {count}, dl = {length}, avgdl = {average_length}, k1 = {K1}, b = {B}"
                    )
                }
                None => "tf".to_owned(),
            };
            self.line(*at, depth, *score, &format!("weight({shown}), by BM25 the product of:"))?;
            self.line(*at, depth + 1, rarity.value, &idf)?;
            self.line(*at, depth + 1, score / rarity.value.max(f32::MIN_POSITIVE), &tf)?;
        }
        Ok(())
    }

    fn line(&mut self, at: DocAddress, depth: usize, value: f32, text: &str) -> Result<(), SearchFailure> {
        let line = format!("{}{value:?} = {text}", "  ".repeat(depth));
        self.bytes += line.len();
        if self.bytes > ANSWER_BYTES_MAX {
            return wrong(format!(
                "the explanations have more than {ANSWER_BYTES_MAX} bytes; ask for fewer rows"
            ));
        }
        self.lines.entry(at).or_default().push(line);
        Ok(())
    }
}
