//! A query as one of tantivy's: the type of each field decides what a term of the query means. Words, phrases and fuzzy
//! words of text are found as the field splits text. What has no score of its own, such as ranges, counts 1.

use crate::analysis::{analyzer, normalised};
use crate::deadline::{Deadline, Timed};
use crate::excluded::Excluded;
use crate::slots::{Slot, SlotKind, Slots};
use ringwork_search::limits::{CLAUSES_MAX, EXPANDED_TERMS_MAX, PHRASE_LOOKUPS_MAX, SHORT_PHRASE_WORDS_MAX};
use ringwork_search::query::{Clause, Edge, Occurs, Piece, Query as Asked, parse};
use ringwork_search::request::SearchFailure;
use ringwork_search::schema::{Analysis, Definition, Kind, Schema};
use ringwork_search::value;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::ops::Bound;
use tantivy::query::{
    AllQuery, BooleanQuery, BoostQuery, ConstScoreQuery, EmptyQuery, FuzzyTermQuery, Occur, PhraseQuery,
    Query, RangeQuery, TermQuery, TermSetQuery,
};
use tantivy::schema::IndexRecordOption;
use tantivy::{Searcher, Term};
use tantivy_fst::Regex;

/// What a query is compiled for.
pub(crate) struct Compiler<'a> {
    pub(crate) schema: &'a Schema,
    pub(crate) slots: &'a Slots,
    pub(crate) searcher: &'a Searcher,
    /// Where to search if the query names no field.
    pub(crate) default_field: Option<&'a str>,
    /// Whether all words must be found.
    pub(crate) needs_all: bool,
    pub(crate) now_ms: u64,
    pub(crate) deadline: Deadline,
    /// False if only the words that have a score are wanted. Patterns have none.
    pub(crate) expands_patterns: bool,
    /// The number of clauses so far, of all queries of the search.
    pub(crate) clauses: Cell<usize>,
}

/// This many clauses of a search do not look at the clock: tantivy has faster ways for clauses that it knows, and a few
/// of them cannot take long.
const UNTIMED_CLAUSES_MAX: usize = 4;
/// Words that a pattern is compared with before the time is checked.
const WORDS_AT_A_TIME: usize = 100_000;

type Compiled = Box<dyn Query>;

fn wrong<T>(why: impl Into<String>) -> Result<T, SearchFailure> {
    Err(SearchFailure::Wrong(why.into()))
}

pub(crate) fn failed(error: impl std::fmt::Display) -> SearchFailure {
    SearchFailure::Unavailable(format!("the index cannot be read: {error}"))
}

/// A field that a query names: its name, its definition, and its slot, unless no document has the field.
type Named<'a> = (String, &'a Definition, Option<Slot>);

impl Compiler<'_> {
    /// The query that `text` stands for.
    pub(crate) fn compile(&self, text: &str) -> Result<Compiled, SearchFailure> {
        let query = parse(text, self.needs_all).map_err(|error| SearchFailure::Wrong(error.to_string()))?;
        Ok(self.query(&query)?.unwrap_or_else(|| Box::new(EmptyQuery)))
    }

    /// Whether all documents that match have the score 1.
    pub(crate) fn is_constant(&self, text: &str) -> bool {
        let query = parse(text, self.needs_all);
        matches!(
            query,
            Ok(Asked::All | Asked::Range(..) | Asked::Exists(_) | Asked::Pattern(..) | Asked::Regex(..))
        )
    }

    fn named(&self, field: &Option<String>) -> Result<Named<'_>, SearchFailure> {
        let field = field.as_deref().or(self.default_field).or(self.schema.default_field.as_deref());
        let Some(name) = field else {
            return wrong("the query names no field, and neither df nor the schema has a default one");
        };
        let Some(definition) = self.schema.definition(name) else {
            let shown: String = name.chars().take(80).collect();
            return wrong(format!(
                "undefined field {shown}; to search for a text with a colon, quote it or write \\:"
            ));
        };
        match &definition.kind {
            Kind::Unsupported(why) => wrong(format!("field {name}: {why}")),
            _ if !definition.is_indexed => wrong(format!("field {name} is not indexed")),
            _ => Ok((name.to_owned(), definition, self.slots.get(name))),
        }
    }

    /// `None` if nothing is left to search for, such as in a query that consists of stop words.
    fn query(&self, query: &Asked) -> Result<Option<Compiled>, SearchFailure> {
        self.deadline.check()?;
        // The parser has bounded how deep this goes.
        Ok(Some(match query {
            Asked::All => all(),
            Asked::Boolean(clauses) => return self.boolean(clauses),
            Asked::Boost(query, weight) => {
                let Some(query) = self.query(query)? else { return Ok(None) };
                Box::new(BoostQuery::new(query, *weight))
            }
            Asked::Constant(query, weight) => {
                let Some(query) = self.query(query)? else { return Ok(None) };
                Box::new(ConstScoreQuery::new(query, *weight))
            }
            Asked::Exists(field) => {
                let (name, ..) = self.named(field)?;
                constant(self.term(Term::from_field_text(self.slots.fixed.names, &name)))
            }
            Asked::Term(field, text) => {
                let (name, definition, slot) = self.named(field)?;
                match &definition.kind {
                    Kind::Text(analysis) => return self.words(analysis, slot.as_ref(), text, None),
                    kind => {
                        let Some(slot) = slot else { return self.checked(kind, &name, text) };
                        let term = self.exact(&slot, kind, &name, text)?;
                        if slot.kind == SlotKind::Word { self.term(term) } else { constant(self.term(term)) }
                    }
                }
            }
            Asked::Phrase(field, text, others) => {
                let (name, definition, slot) = self.named(field)?;
                match &definition.kind {
                    Kind::Text(analysis) => {
                        return self.words(analysis, slot.as_ref(), text, Some(*others));
                    }
                    _ => return self.query(&Asked::Term(Some(name), text.clone())),
                }
            }
            Asked::Fuzzy(field, text, edits) => {
                let (name, definition, slot) = self.named(field)?;
                let word = self.pattern_word(definition, &name, text)?;
                let Some(slot) = slot else { return Ok(Some(Box::new(EmptyQuery))) };
                Box::new(FuzzyTermQuery::new(Term::from_field_text(slot.field, &word), *edits, true))
            }
            Asked::Pattern(field, pieces) => {
                let (name, definition, slot) = self.named(field)?;
                let expression = self.expression(definition, &name, pieces)?;
                self.expanded(slot.as_ref(), &expression)?
            }
            Asked::Regex(field, expression) => {
                let (name, definition, slot) = self.named(field)?;
                self.pattern_word(definition, &name, "")?;
                self.expanded(slot.as_ref(), expression)?
            }
            Asked::Range(field, from, to) => {
                let (name, definition, slot) = self.named(field)?;
                self.range(definition, &name, slot.as_ref(), from, to)?
            }
        }))
    }

    fn term(&self, term: Term) -> Compiled {
        Box::new(TermQuery::new(term, IndexRecordOption::WithFreqs))
    }

    /// The words of a text: all in this order, or as the operator between words says.
    fn words(
        &self,
        analysis: &Analysis,
        slot: Option<&Slot>,
        text: &str,
        phrase: Option<u32>,
    ) -> Result<Option<Compiled>, SearchFailure> {
        let mut analyzer = analyzer(analysis);
        let mut stream = analyzer.token_stream(text);
        let mut words = Vec::new();
        while stream.advance() {
            words.push((stream.token().position, stream.token().text.clone()));
        }
        if words.len() > CLAUSES_MAX {
            return wrong(format!("a term or a phrase has more than {CLAUSES_MAX} words"));
        }
        let Some(slot) = slot else {
            return Ok((!words.is_empty()).then(|| -> Compiled { Box::new(EmptyQuery) }));
        };
        let mut terms: Vec<(usize, Term)> = words
            .into_iter()
            .map(|(place, word)| (place, Term::from_field_text(slot.field, &word)))
            .collect();
        Ok(match (terms.len(), phrase) {
            (0, _) => None,
            (1, _) => terms.pop().map(|(_, term)| self.term(term)),
            (_, Some(others)) => {
                self.check_phrase(&terms)?;
                Some(Box::new(PhraseQuery::new_with_offset_and_slop(terms, others)))
            }
            (_, None) => {
                let occur = if self.needs_all { Occur::Must } else { Occur::Should };
                let words = terms.into_iter().map(|(_, term)| (occur, self.term(term)));
                Some(self.joined(words.collect()))
            }
        })
    }

    /// Refuses a long phrase of frequent words. It could not be ended while it looks for its next document.
    fn check_phrase(&self, terms: &[(usize, Term)]) -> Result<(), SearchFailure> {
        if terms.len() <= SHORT_PHRASE_WORDS_MAX {
            return Ok(());
        }
        for (_, term) in terms {
            if self.searcher.doc_freq(term).map_err(failed)? * terms.len() as u64 <= PHRASE_LOOKUPS_MAX {
                return Ok(());
            }
        }
        wrong(format!(
            "a phrase of {} frequent words takes too long; shorten it to {SHORT_PHRASE_WORDS_MAX} words",
            terms.len()
        ))
    }

    /// Several queries as one.
    pub(crate) fn joined(&self, mut clauses: Vec<(Occur, Compiled)>) -> Compiled {
        self.clauses.set(self.clauses.get() + clauses.len());
        if self.clauses.get() > UNTIMED_CLAUSES_MAX {
            let timed = |query| -> Compiled { Box::new(Timed(query, self.deadline.clone())) };
            clauses = clauses.into_iter().map(|(occur, query)| (occur, timed(query))).collect();
        }
        Box::new(BooleanQuery::new(clauses))
    }

    fn boolean(&self, clauses: &[Clause]) -> Result<Option<Compiled>, SearchFailure> {
        let mut parts: Vec<(Occur, Compiled)> = Vec::new();
        for clause in clauses {
            let occur = match clause.occurs {
                Occurs::Must => Occur::Must,
                Occurs::Should => Occur::Should,
                Occurs::MustNot => Occur::MustNot,
            };
            let query = self.query(&clause.query)?.map(|query| -> Compiled {
                let is_safe = occur != Occur::MustNot || query.is::<TermQuery>();
                if is_safe { query } else { Box::new(Excluded(query)) }
            });
            parts.extend(query.map(|query| (occur, query)));
        }
        if parts.is_empty() {
            return Ok(None);
        }
        if parts.iter().all(|(occur, _)| *occur == Occur::MustNot) {
            // Everything but these.
            parts.push((Occur::Must, all()));
        }
        Ok(Some(self.joined(parts)))
    }

    /// The term of a value in a field that is not split into words.
    fn exact(&self, slot: &Slot, kind: &Kind, name: &str, text: &str) -> Result<Term, SearchFailure> {
        let of = |why: String| SearchFailure::Wrong(format!("field {name}: {why}"));
        Ok(match kind {
            Kind::Text(analysis) => Term::from_field_text(slot.field, &normalised(analysis, text)),
            Kind::Word => Term::from_field_text(slot.field, text),
            Kind::Long => Term::from_field_i64(slot.field, value::long(text).map_err(of)?),
            Kind::Date => Term::from_field_i64(slot.field, value::date(text, self.now_ms).map_err(of)?),
            Kind::Boolean => Term::from_field_i64(slot.field, value::boolean(text).map_err(of)?),
            Kind::Double => Term::from_field_f64(slot.field, value::double(text).map_err(of)?),
            Kind::Unsupported(why) => return Err(of(why.clone())),
        })
    }

    /// Nothing, because no document has the field. But the value must be one that the field could have.
    fn checked(&self, kind: &Kind, name: &str, text: &str) -> Result<Option<Compiled>, SearchFailure> {
        let checked = match kind {
            Kind::Long => value::long(text).map(drop),
            Kind::Date => value::date(text, self.now_ms).map(drop),
            Kind::Boolean => value::boolean(text).map(drop),
            Kind::Double => value::double(text).map(drop),
            _ => Ok(()),
        };
        checked.map_err(|why| SearchFailure::Wrong(format!("field {name}: {why}")))?;
        Ok(Some(Box::new(EmptyQuery)))
    }

    /// A word that is not split, for patterns.
    fn pattern_word(&self, definition: &Definition, name: &str, text: &str) -> Result<String, SearchFailure> {
        match &definition.kind {
            Kind::Text(analysis) => Ok(normalised(analysis, text)),
            Kind::Word => Ok(text.to_owned()),
            _ => {
                wrong(format!("field {name} has no text: patterns and fuzzy words do not apply; use a range"))
            }
        }
    }

    /// A pattern as a regular expression.
    fn expression(
        &self,
        definition: &Definition,
        name: &str,
        pieces: &[Piece],
    ) -> Result<String, SearchFailure> {
        let mut expression = "(?s)".to_owned();
        let mut literal = String::new();
        let end_literal = |literal: &mut String, expression: &mut String| -> Result<(), SearchFailure> {
            if !literal.is_empty() {
                for letter in self.pattern_word(definition, name, literal)?.chars() {
                    if !letter.is_alphanumeric() && letter.is_ascii() {
                        // By its number: a backslash before it would give `<` and `>` a meaning.
                        expression.push_str(&format!("\\x{:02x}", u32::from(letter)));
                    } else {
                        expression.push(letter);
                    }
                }
                literal.clear();
            }
            Ok(())
        };
        for piece in pieces {
            match piece {
                Piece::Character(letter) => {
                    literal.push(*letter);
                    continue;
                }
                Piece::One | Piece::Any => end_literal(&mut literal, &mut expression)?,
            }
            expression.push_str(if *piece == Piece::One { "." } else { ".*" });
        }
        end_literal(&mut literal, &mut expression)?;
        self.pattern_word(definition, name, "")?;
        Ok(expression)
    }

    /// All words of a field that match an expression.
    fn expanded(&self, slot: Option<&Slot>, expression: &str) -> Result<Compiled, SearchFailure> {
        if !self.expands_patterns {
            return Ok(Box::new(EmptyQuery));
        }
        let regex = Regex::new(expression).map_err(|error| {
            SearchFailure::Wrong(format!("the pattern {expression:?} cannot be used: {error}"))
        })?;
        let Some(slot) = slot else { return Ok(Box::new(EmptyQuery)) };
        let mut terms = BTreeSet::new();
        for segment in self.searcher.segment_readers() {
            let words = segment.inverted_index(slot.field).map_err(failed)?;
            let words = words.terms();
            // A pattern may have to be compared with all words, and match none: the time is checked in between.
            let parts = if words.num_terms() > WORDS_AT_A_TIME { 256 } else { 1 };
            for part in 0..parts {
                let mut matching = words.search(&regex);
                if part > 0 {
                    matching = matching.ge([part as u8]);
                }
                if part + 1 < parts {
                    matching = matching.lt([part as u8 + 1]);
                }
                let mut stream = matching.into_stream().map_err(failed)?;
                while stream.advance() {
                    terms.insert(Term::from_field_text(slot.field, &String::from_utf8_lossy(stream.key())));
                    if terms.len() > EXPANDED_TERMS_MAX {
                        let why = format!(
                            "a pattern stands for more than {EXPANDED_TERMS_MAX} words; write more of the word"
                        );
                        return wrong(why);
                    }
                }
                self.deadline.check()?;
            }
        }
        if terms.is_empty() {
            return Ok(Box::new(EmptyQuery));
        }
        Ok(constant(Box::new(TermSetQuery::new(terms))))
    }

    fn range(
        &self,
        definition: &Definition,
        name: &str,
        slot: Option<&Slot>,
        from: &Edge,
        to: &Edge,
    ) -> Result<Compiled, SearchFailure> {
        let Some(slot) = slot else {
            for edge in [from, to] {
                if let Edge::Included(text) | Edge::Excluded(text) = edge {
                    self.checked(&definition.kind, name, text)?;
                }
            }
            return Ok(Box::new(EmptyQuery));
        };
        let bound = |edge: &Edge| -> Result<Bound<Term>, SearchFailure> {
            Ok(match edge {
                Edge::Open => Bound::Unbounded,
                Edge::Included(text) => Bound::Included(self.exact(slot, &definition.kind, name, text)?),
                Edge::Excluded(text) => Bound::Excluded(self.exact(slot, &definition.kind, name, text)?),
            })
        };
        Ok(constant(Box::new(RangeQuery::new(bound(from)?, bound(to)?))))
    }
}

fn constant(query: Compiled) -> Compiled {
    Box::new(ConstScoreQuery::new(query, 1.0))
}

/// All documents. Without the constant, tantivy leaves this out of the score in some parts of an index and not in
/// others.
fn all() -> Compiled {
    constant(Box::new(AllQuery))
}
