//! Wildcards, regular expressions and fuzzy words: each stands for the words of the index that match it.

mod many_words;

use super::{Compiled, Compiler, Named, boosted, constant, failed, wrong};
use crate::analysis::normalised;
use crate::deadline::Deadline;
use crate::highlight::SoughtPhrase;
use crate::slots::{Slot, SlotKind};
use levenshtein_automata::{DFA, Distance, LevenshteinAutomatonBuilder, SINK_STATE};
use many_words::ManyWords;
use ringwork_search::limits::EXPANDED_TERMS_MAX;
use ringwork_search::query::Piece;
use ringwork_search::request::SearchFailure;
use ringwork_search::value::shown;
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::{Arc, OnceLock};
use tantivy::postings::TermInfo;
use tantivy::query::{EmptyQuery, Occur, TermSetQuery};
use tantivy::{InvertedIndexReader, Searcher};
use tantivy_fst::{Automaton, Regex};

/// Words that a pattern is compared with before the time is checked.
const WORDS_AT_A_TIME: usize = 100_000;
/// A fuzzy word stands for this many of the most similar words, as in Lucene.
const SIMILAR_WORDS_MAX: usize = 50;
/// The automaton of a fuzzy word grows with its length.
const FUZZY_LETTERS_MAX: usize = 255;

/// Accepts the words within some edits of one.
struct Near(DFA);

impl Near {
    fn new(text: &str, edits: u8) -> Result<Self, SearchFailure> {
        static BUILDERS: [OnceLock<LevenshteinAutomatonBuilder>; 3] = [const { OnceLock::new() }; 3];
        if text.chars().count() > FUZZY_LETTERS_MAX {
            return wrong(format!("a fuzzy word has at most {FUZZY_LETTERS_MAX} letters"));
        }

        let edits = edits.min(2);
        let builder =
            BUILDERS[usize::from(edits)].get_or_init(|| LevenshteinAutomatonBuilder::new(edits, true));
        Ok(Self(builder.build_dfa(text)))
    }
}

impl Automaton for Near {
    type State = u32;

    fn start(&self) -> u32 {
        self.0.initial_state()
    }

    fn is_match(&self, state: &u32) -> bool {
        matches!(self.0.distance(*state), Distance::Exact(_))
    }

    fn can_match(&self, state: &u32) -> bool {
        *state != SINK_STATE
    }

    fn accept(&self, state: &u32, byte: u8) -> u32 {
        self.0.transition(*state, byte)
    }
}

/// Applies an automaton to what follows the first bytes of a word.
struct After<'a, A>(usize, &'a A);

impl<A: Automaton<State: Clone>> Automaton for After<'_, A> {
    type State = (usize, A::State);

    fn start(&self) -> Self::State {
        (self.0, self.1.start())
    }

    fn is_match(&self, (left, state): &Self::State) -> bool {
        *left == 0 && self.1.is_match(state)
    }

    fn can_match(&self, (_, state): &Self::State) -> bool {
        self.1.can_match(state)
    }

    fn accept(&self, (left, state): &Self::State, byte: u8) -> Self::State {
        if *left > 0 { (left - 1, state.clone()) } else { (0, self.1.accept(state, byte)) }
    }
}

/// The words of a field that have the first letter of a word and are within some edits of it, the nearest first.
pub(crate) fn similar_words(
    searcher: &Searcher,
    slot: &Slot,
    word: &str,
    edits: u8,
    deadline: &Deadline,
) -> Result<Vec<String>, SearchFailure> {
    if edits == 0 {
        return Ok(vec![word.to_owned()]);
    }
    let (first, rest) = word.split_at(word.ceil_char_boundary(1));
    let (near, prefix) = (Near::new(rest, edits)?, [&slot.prefix, first].concat().into_bytes());

    let mut found = BTreeSet::new();
    for part in searcher.segment_readers() {
        let index = part.inverted_index(slot.field).map_err(failed)?;
        // No word of UTF-8 has the last byte.
        let words =
            index
                .terms()
                .search(After(prefix.len(), &near))
                .ge(&prefix)
                .lt([&prefix[..], &[u8::MAX]].concat());
        let mut words = words.into_stream().map_err(failed)?;
        while words.advance() {
            deadline.check()?;
            let edits = near.0.eval(&words.key()[prefix.len()..]).to_u8();
            found.insert((edits, String::from_utf8_lossy(&words.key()[slot.prefix.len()..]).into_owned()));
            if found.len() > EXPANDED_TERMS_MAX {
                found.pop_last();
            }
        }
        deadline.check()?;
    }
    Ok(found.into_iter().map(|(_, word)| word).collect())
}

/// A word that is not split, as the field writes it.
fn written(named: &Named<'_>, text: &str) -> Result<String, SearchFailure> {
    match &named.field.analyzers {
        Some(analyzers) => Ok(normalised(&analyzers.query, text)),
        None if named.slot.kind == SlotKind::Word => Ok(text.to_owned()),
        None => wrong(format!(
            "field {} has no text: patterns and fuzzy words do not apply; use a range",
            shown(named.name)
        )),
    }
}

impl Compiler<'_> {
    pub(super) fn wildcard(&self, named: &Named<'_>, pieces: &[Piece]) -> Result<Compiled, SearchFailure> {
        let mut expression = "(?s)".to_owned();
        for piece in pieces {
            match piece {
                Piece::One => expression.push('.'),
                Piece::Any => expression.push_str(".*"),
                // By its number: a backslash before it would give `<` and `>` a meaning.
                Piece::Character(letter) => {
                    let letters = written(named, letter.encode_utf8(&mut [0; 4]))?;
                    expression
                        .extend(letters.chars().map(|letter| format!("\\x{{{:x}}}", u32::from(letter))));
                }
            }
        }
        self.matching(named, &expression)
    }

    pub(super) fn expanded(&self, named: &Named<'_>, expression: &str) -> Result<Compiled, SearchFailure> {
        // The letter after a backslash keeps its case.
        let part = |(number, part): (usize, &str)| {
            let (escaped, rest) = part.split_at(if number == 0 { 0 } else { part.ceil_char_boundary(1) });
            Ok(format!("{escaped}{}", written(named, rest)?))
        };
        let parts =
            expression.split('\\').enumerate().map(part).collect::<Result<Vec<_>, SearchFailure>>()?;
        self.matching(named, &parts.join("\\"))
    }

    fn matching(&self, named: &Named<'_>, expression: &str) -> Result<Compiled, SearchFailure> {
        written(named, "")?;
        if !self.expands_patterns {
            return Ok(Box::new(EmptyQuery));
        }
        let regex = Regex::new(expression).or_else(|error| {
            wrong(format!(
                "the pattern {:?} cannot be used: {}",
                shown(expression),
                shown(&error.to_string())
            ))
        })?;

        let mut words = BTreeSet::new();
        self.each_accepted(named, &regex, |word| {
            words.insert(word);
            if words.len() > EXPANDED_TERMS_MAX { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        if words.is_empty() {
            return Ok(Box::new(EmptyQuery));
        }

        if words.len() > EXPANDED_TERMS_MAX {
            let pattern = Arc::new(regex);
            if let Some(sought_phrases) = &mut *self.sought_phrases.borrow_mut() {
                sought_phrases.push(SoughtPhrase::of_pattern(named.name, pattern.clone()));
            }
            let query = ManyWords { slot: named.slot.clone(), pattern, deadline: self.deadline.clone() };
            return Ok(constant(Box::new(query), 1.0));
        }
        self.mark(named, || (vec![(0, words.iter().cloned().collect())], 0));
        Ok(constant(Box::new(TermSetQuery::new(words.iter().map(|word| named.slot.word(word)))), 1.0))
    }

    /// Each similar word counts less for each edit. All count as equally frequent, so that a rare misspelling does not
    /// come first.
    pub(super) fn fuzzy(&self, named: &Named<'_>, text: &str, edits: u8) -> Result<Compiled, SearchFailure> {
        let text = written(named, text)?;
        let near = Near::new(&text, edits)?;

        let similarity = |word: &str| match near.0.eval(word).to_u8() {
            0 => 1.0,
            edits => 1.0 - f32::from(edits) / word.chars().count().min(text.chars().count()).max(1) as f32,
        };
        let mut nearest = BTreeSet::new();
        self.each_accepted(named, &near, |word| {
            nearest.insert((near.0.eval(&word).to_u8(), word));
            if nearest.len() > EXPANDED_TERMS_MAX {
                nearest.pop_last();
            }
            ControlFlow::Continue(())
        })?;
        let mut words = Vec::from_iter(nearest.into_iter().map(|(_, word)| (similarity(&word), word)));
        words.sort_by(|one, other| other.0.total_cmp(&one.0).then_with(|| one.1.cmp(&other.1)));
        words.truncate(SIMILAR_WORDS_MAX);
        self.spend(words.len())?;

        // Other nodes may have more frequent ones.
        let given = self.frequencies.given.iter().flat_map(|given| &given.terms);
        let given = given.filter(|((name, word), _)| {
            name == named.name && matches!(near.0.eval(word), Distance::Exact(_))
        });
        let mut documents = given.map(|(_, documents)| *documents).max().unwrap_or_default();
        for (_, word) in &words {
            documents = documents.max(self.frequencies.of_word(named.name, &named.slot, word)?);
        }

        let scored = |(similarity, word): (f32, String)| {
            Ok(boosted(self.scored(named, vec![(0, vec![word])], 0, &[documents])?, similarity.max(0.0)))
        };
        let parts = words.into_iter().map(scored).collect::<Result<_, SearchFailure>>()?;
        Ok(self.several(Occur::Should, parts).unwrap_or_else(|| Box::new(EmptyQuery)))
    }

    /// Visits the words of a field that an automaton accepts, once for each part of the index that has them.
    fn each_accepted<A: Automaton<State: Clone>>(
        &self,
        named: &Named<'_>,
        automaton: &A,
        mut visit: impl FnMut(String) -> ControlFlow<()>,
    ) -> Result<(), SearchFailure> {
        for part in self.frequencies.searcher.segment_readers() {
            let index = part.inverted_index(named.slot.field).map_err(failed)?;
            let flow = each_accepted_in(&index, &named.slot, automaton, &self.deadline, |word, _| {
                Ok(visit(String::from_utf8_lossy(word).into_owned()))
            });
            if flow.map_err(failed)?.is_break() {
                break;
            }
        }
        self.deadline.check()
    }
}

/// The same for one part. It also breaks off at the deadline.
fn each_accepted_in<A: Automaton<State: Clone>>(
    index: &InvertedIndexReader,
    slot: &Slot,
    automaton: &A,
    deadline: &Deadline,
    mut visit: impl FnMut(&[u8], &TermInfo) -> std::io::Result<ControlFlow<()>>,
) -> std::io::Result<ControlFlow<()>> {
    let prefix = slot.prefix.as_bytes();
    let mut visited = 0;

    // A pattern may have to be compared with all words, and match none: the time is checked in between. No word of
    // UTF-8 has the last byte.
    let step = if index.terms().num_terms() > WORDS_AT_A_TIME { 1 } else { u8::MAX };
    for first in (0..u8::MAX).step_by(step.into()) {
        let from = if first == 0 { prefix.to_vec() } else { [prefix, &[first]].concat() };
        let until = [prefix, &[first + step]].concat();
        let mut words =
            index.terms().search(After(prefix.len(), automaton)).ge(from).lt(until).into_stream()?;

        while words.advance() {
            visited += 1;
            if !deadline.allows(visited) || visit(&words.key()[prefix.len()..], words.value())?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        if deadline.is_over() {
            return Ok(ControlFlow::Break(()));
        }
    }
    Ok(ControlFlow::Continue(()))
}
