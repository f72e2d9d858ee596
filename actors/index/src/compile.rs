//! A query as one of tantivy's: the type of each field decides what a term of the query means. What has no score of its
//! own, such as a range, counts 1.
//!
//! `text` compiles words and phrases, `patterns` wildcards and fuzzy words, `parsers` queries with local parameters,
//! and `dismax` those of search boxes.

mod dismax;
mod parsers;
mod patterns;
mod text;

use crate::analysis::{normalised, words};
use crate::columns::Columns;
use crate::deadline::{Deadline, Timed};
use crate::excluded::Excluded;
use crate::explain::{Description, Rarity, as_asked, described};
use crate::frequencies::{Frequencies, Scored};
use crate::highlight::SoughtPhrase;
use crate::in_order::InOrder;
use crate::slots::{Slot, SlotKind};
use dismax::Spread;
pub(crate) use patterns::similar_words;
use ringwork_search::document::VERSION;
use ringwork_search::limits::CLAUSES_MAX;
use ringwork_search::query::local::Local;
use ringwork_search::query::{Clause, Edge, NESTED, Occurs, Query as Asked, parse};
use ringwork_search::request::SearchFailure;
use ringwork_search::schema::{Field, Kind, Schema};
use ringwork_search::value::{self, Zone, shown};
use std::cell::{Cell, RefCell};
use std::ops::Bound;
use std::sync::Arc;
use tantivy::Term;
use tantivy::query::{
    AllQuery, BooleanQuery, BoostQuery, ConstScoreQuery, EmptyQuery, Occur, Query, RangeQuery, TermQuery,
};
use tantivy::schema::IndexRecordOption;

/// This many clauses of a search do not look at the clock: tantivy has faster ways for clauses that it knows, and a few
/// of them cannot take long.
const UNTIMED_CLAUSES_MAX: usize = 4;
/// The most words that one query is compiled to, with all their fields and synonyms.
const COMPILED_WORDS_MAX: usize = 64 * CLAUSES_MAX;

pub(crate) type Compiled = Box<dyn Query>;
/// `None` if nothing is left to search for, such as in a query that consists of stop words.
type Outcome = Result<Option<Compiled>, SearchFailure>;

/// What a query is compiled for.
pub(crate) struct Compiler<'a> {
    pub(crate) schema: &'a Schema,
    pub(crate) frequencies: Frequencies<'a>,
    pub(crate) columns: Arc<Columns>,
    pub(crate) outermost: Scope,
    pub(crate) now_ms: u64,
    pub(crate) deadline: Deadline,
    /// False if only the words that have a score are wanted. Patterns have none.
    pub(crate) expands_patterns: bool,
    /// Whether scores must be the same on all replicas to their last digit, see [`crate::in_order`].
    pub(crate) adds_in_order: bool,
    /// Whether queries get descriptions, see [`crate::explain`].
    pub(crate) describes: Cell<bool>,
    /// The number of clauses so far, of all queries of the search.
    pub(crate) clauses: Cell<usize>,
    /// The number of words and nested queries so far, of the present query.
    pub(crate) words: Cell<usize>,
    /// What the queries so far search for, while that is wanted.
    pub(crate) sought_phrases: RefCell<Option<Vec<SoughtPhrase>>>,
}

/// What holds for a part of a query.
#[derive(Clone, Default)]
pub(crate) struct Scope {
    /// Where to search if the query names no field.
    default_field: Option<String>,
    /// Whether all words must be found.
    needs_all: bool,
    zone: Zone,
    /// The fields that stand for the default one.
    spread: Option<Arc<Spread>>,
    /// The local parameters of the queries around this one, the innermost first.
    parameters: Vec<Arc<Local>>,
}

impl Scope {
    pub(crate) fn new(default_field: Option<String>, needs_all: bool) -> Self {
        Self { default_field, needs_all, ..Self::default() }
    }

    /// What clauses without an operator mean.
    fn usual(&self) -> Occurs {
        if self.needs_all { Occurs::Must } else { Occurs::Should }
    }
}

/// A field that a query names.
pub(crate) struct Named<'a> {
    pub(crate) name: &'a str,
    pub(crate) field: &'a Field,
    pub(crate) slot: Slot,
}

pub(crate) fn wrong<T>(why: impl Into<String>) -> Result<T, SearchFailure> {
    Err(SearchFailure::Wrong(why.into()))
}

pub(crate) fn failed(error: impl std::fmt::Display) -> SearchFailure {
    SearchFailure::Unavailable(format!("the index cannot be read: {error}"))
}

impl<'a> Compiler<'a> {
    /// The query that `text` stands for.
    pub(crate) fn compile(&self, text: &str) -> Result<Compiled, SearchFailure> {
        self.words.set(0);
        Ok(self.with_parser(text, &self.outermost)?.unwrap_or_else(|| Box::new(EmptyQuery)))
    }

    /// Compiles queries whose scores are needed. For the others, no words are counted.
    pub(crate) fn with_scores<T>(&self, compile: impl FnOnce() -> T) -> T {
        self.frequencies.are_needed.set(true);
        let compiled = compile();
        self.frequencies.are_needed.set(false);
        compiled
    }

    /// The query that `text` stands for, with its description.
    pub(crate) fn describe(&self, text: &str) -> Result<Compiled, SearchFailure> {
        self.describes.set(true);
        let query = self.compile(text);
        self.describes.set(false);
        query
    }

    /// Describes a query that is not made of words, if that is wanted.
    fn shown_as(&self, query: Compiled, shown: impl FnOnce() -> String) -> Compiled {
        described(self.describes.get().then(|| Description::as_asked(shown(), &*query)), query)
    }

    /// All documents. Without the constant, tantivy leaves this out of the score in some parts of an index and not in
    /// others.
    fn all(&self) -> Compiled {
        self.shown_as(constant(Box::new(AllQuery), 1.0), || "*:*".to_owned())
    }

    /// Whether all documents that match have the score 1.
    pub(crate) fn is_constant(&self, text: &str) -> bool {
        let query = parse(text, self.outermost.needs_all);
        matches!(
            query,
            Ok(Asked::All | Asked::Range(..) | Asked::Exists(_) | Asked::Pattern(..) | Asked::Regex(..))
        )
    }

    /// A field that can be searched.
    pub(crate) fn named<'b>(&self, name: &'b str) -> Result<Named<'b>, SearchFailure>
    where
        'a: 'b,
    {
        let Some(field) = self.schema.field(name) else {
            let name = shown(name);
            return wrong(format!(
                "undefined field {name}; to search for a text with a colon, quote it or write \\:"
            ));
        };
        match (&field.definition.kind, SlotKind::of(&field.definition.kind)) {
            _ if name == VERSION => wrong(format!("{VERSION} can be shown, but not searched or sorted by")),
            (Kind::Unsupported(why), _) => wrong(format!("field {}: {why}", shown(name))),
            (_, Some(kind)) if field.definition.is_indexed => {
                Ok(Named { name, field, slot: self.frequencies.slots.get(name, kind) })
            }
            _ => wrong(format!("field {} is not indexed", shown(name))),
        }
    }

    /// Counts the work of compiling.
    fn spend(&self, words: usize) -> Result<(), SearchFailure> {
        self.words.set(self.words.get() + words);
        if self.words.get() > COMPILED_WORDS_MAX {
            return wrong(format!(
                "the query stands for more than {COMPILED_WORDS_MAX} words in all of its fields"
            ));
        }
        self.deadline.check()
    }

    fn query(&self, query: &Asked, scope: &Scope) -> Outcome {
        self.spend(1)?;
        // The parser has bounded how deep this goes.
        let field = match query {
            Asked::All => return Ok(Some(self.all())),
            Asked::Boolean(clauses) => {
                return Ok(self.clauses_of(clauses, scope)?.map(|parts| self.boolean(parts, 0)));
            }
            Asked::Boost(query, weight) => {
                return Ok(self.query(query, scope)?.map(|query| boosted(query, *weight)));
            }
            Asked::Constant(query, weight) => {
                return Ok(self.query(query, scope)?.map(|query| constant(query, *weight)));
            }
            Asked::Term(field, text) | Asked::Phrase(field, text, _) if field.as_deref() == Some(NESTED) => {
                return self.with_parser(text, scope);
            }
            Asked::Term(field, _)
            | Asked::Phrase(field, ..)
            | Asked::Pattern(field, _)
            | Asked::Regex(field, _)
            | Asked::Fuzzy(field, ..)
            | Asked::Range(field, ..)
            | Asked::Exists(field) => field,
        };

        match (field, &scope.spread, &scope.default_field) {
            (None, Some(spread), _) => self.spread(query, spread, scope),
            (Some(name), Some(_), _) => self.typed_in_field(query, &self.named(name)?, scope),
            (Some(name), ..) | (None, None, Some(name)) => self.in_field(query, &self.named(name)?, scope),
            (None, None, None) => {
                wrong("the query names no field, and neither df nor the schema has a default one")
            }
        }
    }

    /// Whether the fields of a query make no word of it.
    fn is_empty(&self, query: &Asked, scope: &Scope) -> bool {
        let (field, text) = match query {
            Asked::Term(field, text) | Asked::Phrase(field, text, _) => (field, text),
            Asked::Boost(query, _) | Asked::Constant(query, _) => return self.is_empty(query, scope),
            Asked::Boolean(clauses) => {
                return clauses.iter().all(|clause| self.is_empty(&clause.query, scope));
            }
            _ => return false,
        };
        let is_empty_in = |name: &str| {
            // Compiling then fails, so the answer does not matter.
            if self.deadline.is_over() {
                return false;
            }
            let named =
                self.named(name).ok().filter(|named| name != NESTED && named.slot.kind == SlotKind::Text);
            let analyzers = named.and_then(|named| named.field.analyzers.as_ref());
            analyzers.is_some_and(|analyzers| words(&analyzers.query, text).is_empty())
        };

        match (field, &scope.spread) {
            (None, Some(spread)) => spread.fields.iter().all(|(name, _)| is_empty_in(name)),
            _ => field.as_deref().or(scope.default_field.as_deref()).is_some_and(is_empty_in),
        }
    }

    /// A query without parts, in this field.
    fn in_field(&self, query: &Asked, named: &Named<'_>, scope: &Scope) -> Outcome {
        let compiled = match query {
            Asked::Term(_, text) if named.slot.kind == SlotKind::Text => {
                return self.text(named, text, scope);
            }
            Asked::Phrase(_, text, slop) if named.slot.kind == SlotKind::Text => {
                let slop = scope.spread.as_ref().filter(|_| *slop == 0).map_or(*slop, |spread| spread.slop);
                return self.phrase(named, text, slop);
            }
            Asked::Term(_, text) | Asked::Phrase(_, text, _) => {
                return self.value(named, text, scope).map(Some);
            }
            Asked::Fuzzy(_, text, edits) => self.fuzzy(named, text, *edits)?,
            Asked::Pattern(_, pieces) => self.wildcard(named, pieces)?,
            Asked::Regex(_, expression) => self.expanded(named, expression)?,
            Asked::Range(_, from, to) => self.range(named, from, to, scope)?,
            _ => term(Term::from_field_text(self.frequencies.slots.fixed.names, named.name)),
        };
        Ok(Some(
            self.shown_as(compiled, || format!("{}:{}", named.name, as_asked(query).unwrap_or_default())),
        ))
    }

    /// A value as it is in the index.
    fn value(&self, named: &Named<'_>, text: &str, scope: &Scope) -> Result<Compiled, SearchFailure> {
        match named.slot.kind {
            SlotKind::Text | SlotKind::Word => self.at_places(named, vec![(0, vec![text.to_owned()])], 0),
            _ if named.field.definition.kind == Kind::Boolean => {
                let (term, field) =
                    (self.exact(named, text, scope)?, self.frequencies.of_field(named.name, &named.slot)?);
                let documents = self.frequencies.of_term(named.name, text, &term)?;
                let description = self.describes.get().then(|| {
                    let (value, documents) = (field.rarity(documents), (vec![documents], field.documents));
                    let rarity = Rarity { value, documents, phrase: None };
                    Description::words(named.name, &vec![(0, vec![text.to_owned()])], 0, rarity)
                });
                Ok(described(description, Box::new(Scored { documents, term, field })))
            }
            _ => {
                Ok(self.shown_as(term(self.exact(named, text, scope)?), || format!("{}:{text}", named.name)))
            }
        }
    }

    /// Several queries as one.
    pub(crate) fn joined(&self, clauses: Vec<(Occur, Compiled)>) -> Compiled {
        described(Description::sum(&clauses, 0), self.summed(BooleanQuery::new(self.timed(clauses))))
    }

    fn summed(&self, query: BooleanQuery) -> Compiled {
        if self.needs_order(query.clauses().len()) {
            Box::new(InOrder { query, tie: None })
        } else {
            Box::new(query)
        }
    }

    /// The sum of two numbers is the same in any order.
    fn needs_order(&self, clauses: usize) -> bool {
        self.adds_in_order && clauses > 2
    }

    fn timed(&self, clauses: Vec<(Occur, Compiled)>) -> Vec<(Occur, Compiled)> {
        self.clauses.set(self.clauses.get() + clauses.len());
        if self.clauses.get() <= UNTIMED_CLAUSES_MAX {
            return clauses;
        }
        let timed = |query| -> Compiled { Box::new(Timed(query, self.deadline.clone())) };
        clauses.into_iter().map(|(occur, query)| (occur, timed(query))).collect()
    }

    /// Compiles what must not be found, or does not count: its words are not marked.
    pub(crate) fn unmarked<T>(&self, compile: impl FnOnce() -> T) -> T {
        let sought_phrases = self.sought_phrases.take();
        let compiled = compile();
        self.sought_phrases.replace(sought_phrases);
        compiled
    }

    /// `None` if no clause has anything to search for.
    fn clauses_of(
        &self,
        clauses: &[Clause],
        scope: &Scope,
    ) -> Result<Option<Vec<(Occur, Compiled)>>, SearchFailure> {
        let mut parts = Vec::new();
        for clause in self.with_words_joined(clauses, scope).iter() {
            let query = match clause.occurs {
                Occurs::MustNot => self.unmarked(|| self.query(&clause.query, scope))?,
                _ => self.query(&clause.query, scope)?,
            };
            parts.extend(query.map(|query| (occur(clause.occurs), query)));
        }
        Ok(Some(parts).filter(|parts| !parts.is_empty()))
    }

    /// `needed` of the optional clauses must match.
    fn boolean(&self, parts: Vec<(Occur, Compiled)>, needed: usize) -> Compiled {
        let guarded = |(occur, query): (Occur, Compiled)| -> (Occur, Compiled) {
            let is_safe = occur != Occur::MustNot || query.is::<Scored>();
            (occur, if is_safe { query } else { Box::new(Excluded(query)) })
        };
        let mut parts: Vec<_> = parts.into_iter().map(guarded).collect();
        if parts.iter().all(|(occur, _)| *occur == Occur::MustNot) {
            // Everything but these.
            parts.push((Occur::Must, self.all()));
        }

        match needed {
            0 => self.joined(parts),
            _ => described(
                Description::sum(&parts, needed),
                self.summed(BooleanQuery::with_minimum_required_clauses(self.timed(parts), needed)),
            ),
        }
    }

    /// The term of a value that is not split into words.
    fn exact(&self, named: &Named<'_>, text: &str, scope: &Scope) -> Result<Term, SearchFailure> {
        let slot = &named.slot;
        let term = match (&named.field.definition.kind, &named.field.analyzers) {
            (_, Some(analyzers)) => Ok(slot.word(&normalised(&analyzers.query, text))),
            (Kind::Long, _) => value::long(text).map(|number| slot.long(number)),
            (Kind::Date, _) => value::date_in(text, self.now_ms, scope.zone).map(|ms| slot.long(ms)),
            (Kind::Boolean, _) => value::boolean(text).map(|truth| slot.long(truth)),
            (Kind::Double, _) => value::double(text).map(|number| slot.double(number)),
            _ => Ok(slot.word(text)),
        };
        term.or_else(|why| wrong(format!("field {}: {why}", shown(named.name))))
    }

    fn range(
        &self,
        named: &Named<'_>,
        from: &Edge,
        to: &Edge,
        scope: &Scope,
    ) -> Result<Compiled, SearchFailure> {
        let is_number = |edge: &Edge| match edge {
            Edge::Open => true,
            Edge::Included(text) | Edge::Excluded(text) => value::double(text).is_ok(),
        };
        if named.field.is_catch_all && named.slot.kind == SlotKind::Text && is_number(from) && is_number(to) {
            let name = shown(named.name);
            return wrong(format!(
                "field {name} is text, in which 20 comes before 5; for numbers, name it {name}_d"
            ));
        }

        let slot = &named.slot;
        let bound = |edge: &Edge, open: Bound<Term>| -> Result<Bound<Term>, SearchFailure> {
            Ok(match edge {
                Edge::Open if slot.is_shared() => open,
                Edge::Open => Bound::Unbounded,
                Edge::Included(text) => Bound::Included(self.exact(named, text, scope)?),
                Edge::Excluded(text) => Bound::Excluded(self.exact(named, text, scope)?),
            })
        };
        let end = Term::from_field_text(slot.field, &slot.end());
        let range =
            RangeQuery::new(bound(from, Bound::Included(slot.word("")))?, bound(to, Bound::Excluded(end))?);
        Ok(constant(Box::new(range), 1.0))
    }
}

fn occur(occurs: Occurs) -> Occur {
    match occurs {
        Occurs::Must => Occur::Must,
        Occurs::Should => Occur::Should,
        Occurs::MustNot => Occur::MustNot,
    }
}

pub(crate) fn constant(query: Compiled, score: f32) -> Compiled {
    described(Description::constant(&*query, score), Box::new(ConstScoreQuery::new(query, score)))
}

fn boosted(query: Compiled, weight: f32) -> Compiled {
    if weight == 1.0 {
        return query;
    }
    described(Description::boost(&*query, weight), Box::new(BoostQuery::new(query, weight)))
}

/// A term without a score of its own.
fn term(term: Term) -> Compiled {
    constant(Box::new(TermQuery::new(term, IndexRecordOption::Basic)), 1.0)
}
