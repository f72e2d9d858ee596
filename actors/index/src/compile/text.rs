//! Words and phrases of text fields. A field may make several words of one: parts that follow each other, and synonyms
//! that stand for each other. So a text is cut into *steps*, each with the ways in which it can be written.

use super::{Compiled, Compiler, Named, Outcome, Scope, occur, wrong};
use crate::analysis::{Word, words};
use crate::explain::{Description, Rarity, described};
use crate::frequencies::Scored;
use crate::highlight::SoughtPhrase;
use crate::phrase::{Phrase, Places};
use ringwork_search::limits::CLAUSES_MAX;
use ringwork_search::query::{Clause, Query as Asked};
use ringwork_search::request::SearchFailure;
use std::borrow::Cow;
use tantivy::query::Occur;

/// The most ways to write a step, or a phrase.
const WAYS_MAX: usize = 256;

/// Words that overlap, and the ways through them.
struct Step {
    place: usize,
    /// The number of places that it takes.
    length: usize,
    /// The places of each way are counted from its beginning.
    ways: Vec<Places>,
}

fn too_many_ways<T>() -> Result<T, SearchFailure> {
    wrong(format!(
        "with its synonyms and parts, a text can be written in more than {WAYS_MAX} ways; shorten it"
    ))
}

fn steps(named: &Named<'_>, text: &str) -> Result<Vec<Step>, SearchFailure> {
    let all =
        named.field.analyzers.as_ref().map(|analyzers| words(&analyzers.query, text)).unwrap_or_default();
    if all.len() > CLAUSES_MAX {
        return wrong(format!("a term or a phrase has more than {CLAUSES_MAX} words"));
    }

    let (mut steps, mut rest) = (Vec::new(), &all[..]);
    while let Some(first) = rest.first() {
        let (mut end, mut count) = (first.place + 1, 0);
        let is_within = |word: &&Word, end: usize| word.place < end || word.is_inner;
        while let Some(word) = rest.get(count).filter(|word| is_within(word, end)) {
            (end, count) = (end.max(word.place + word.length), count + 1);
        }

        let together = &rest[..count];
        let mut ways = Vec::new();
        if end == first.place + 1 {
            let mut texts: Vec<String> = together.iter().map(|word| word.text.clone()).collect();
            texts.sort_unstable();
            ways.push(vec![(0, texts)]);
        } else {
            follow(together, first.place, None, &mut Vec::new(), &mut ways)?;
        }
        steps.push(Step { place: first.place, length: end - first.place, ways });
        rest = &rest[count..];
    }
    Ok(steps)
}

/// Adds the ways that go on at a place, within one synonym.
fn follow(
    words: &[Word],
    place: usize,
    synonym: Option<usize>,
    way: &mut Places,
    ways: &mut Vec<Places>,
) -> Result<(), SearchFailure> {
    let fits = |word: &&Word| word.place >= place && synonym.is_none_or(|synonym| synonym == word.synonym);
    let Some(next) = words.iter().find(fits).map(|word| word.place) else {
        ways.push(way.clone());
        return if ways.len() > WAYS_MAX { too_many_ways() } else { Ok(()) };
    };

    // The place of a stop word stays empty.
    let at = way.last().map_or(0, |(before, _)| before + 1 + next - place);
    for word in words.iter().filter(fits).filter(|word| word.place == next) {
        way.push((at, vec![word.text.clone()]));
        follow(words, next + word.length, Some(word.synonym), way, ways)?;
        way.pop();
    }
    Ok(())
}

impl Compiler<'_> {
    /// The words of a text, as the operator between words says.
    pub(super) fn text(&self, named: &Named<'_>, text: &str, scope: &Scope) -> Outcome {
        let makes_phrases = named.field.analyzers.as_ref().is_some_and(|analyzers| analyzers.makes_phrases);
        if makes_phrases && !text.contains(' ') {
            return self.phrase(named, text, 0);
        }
        let parts = self.each_step(named, text)?;
        Ok(self.several(occur(scope.usual()), parts))
    }

    /// A query for each step of a text.
    pub(super) fn each_step(&self, named: &Named<'_>, text: &str) -> Result<Vec<Compiled>, SearchFailure> {
        let all_words = |way: Places| {
            let parts = way.into_iter().map(|(_, texts)| self.at_places(named, vec![(0, texts)], 0));
            Ok(self.several(Occur::Must, parts.collect::<Result<_, _>>()?))
        };
        let any_way = |step: Step| {
            let ways = step.ways.into_iter().filter_map(|way| all_words(way).transpose());
            Ok(self.several(Occur::Should, ways.collect::<Result<_, SearchFailure>>()?))
        };
        steps(named, text)?.into_iter().filter_map(|step| any_way(step).transpose()).collect()
    }

    /// The words of a text one after the other, in any of the ways to write them.
    pub(super) fn phrase(&self, named: &Named<'_>, text: &str, slop: u32) -> Outcome {
        self.phrase_of(named, text, slop, 1)
    }

    /// The same, if the text has at least `steps_min` steps.
    pub(super) fn phrase_of(&self, named: &Named<'_>, text: &str, slop: u32, steps_min: usize) -> Outcome {
        let steps = steps(named, text)?;
        let Some(mut end) = steps.first().map(|step| step.place).filter(|_| steps.len() >= steps_min) else {
            return Ok(None);
        };

        let mut phrases: Vec<Places> = vec![Vec::new()];
        for step in steps {
            if phrases.len() * step.ways.len() > WAYS_MAX {
                return too_many_ways();
            }
            let longer = |(mut phrase, way): (Places, &Places)| {
                let from = phrase.last().map_or(0, |(last, _)| last + 1 + step.place - end);
                phrase.extend(way.iter().map(|(place, texts)| (from + place, texts.clone())));
                phrase
            };
            let copies = phrases.into_iter().flat_map(|phrase| std::iter::repeat_n(phrase, step.ways.len()));
            phrases = copies.zip(step.ways.iter().cycle()).map(longer).collect();
            end = step.place + step.length;
        }
        let phrases = phrases.into_iter().map(|places| self.at_places(named, places, slop));
        Ok(self.several(Occur::Should, phrases.collect::<Result<_, _>>()?))
    }

    pub(super) fn several(&self, occur: Occur, mut parts: Vec<Compiled>) -> Option<Compiled> {
        match parts.len() {
            0 | 1 => parts.pop(),
            _ => Some(self.joined(parts.into_iter().map(|part| (occur, part)).collect())),
        }
    }

    /// Words as they are in the index.
    pub(super) fn at_places(
        &self,
        named: &Named<'_>,
        places: Places,
        slop: u32,
    ) -> Result<Compiled, SearchFailure> {
        self.spend(places.iter().map(|(_, texts)| texts.len()).sum())?;
        let texts = places.iter().flat_map(|(_, texts)| texts);
        let counts = texts.map(|text| self.frequencies.of_word(named.name, &named.slot, text));
        let mut counts = counts.collect::<Result<Vec<_>, _>>()?;

        // Synonyms count as one word, which is as frequent as the most frequent of them.
        if places.len() == 1 {
            counts = counts.into_iter().max().into_iter().collect();
        }
        self.scored(named, places, slop, &counts)
    }

    /// `counts` has the number of documents for each word that adds to the score.
    pub(super) fn scored(
        &self,
        named: &Named<'_>,
        places: Places,
        slop: u32,
        counts: &[u64],
    ) -> Result<Compiled, SearchFailure> {
        self.mark(named, || (places.clone(), slop));
        let (field, slot) = (self.frequencies.of_field(named.name, &named.slot)?, &named.slot);

        let is_text = named.field.analyzers.is_some();
        let phrase = |places, rarity| {
            let (average_length, omits_norms) = (field.average_length(), named.field.omits_norms);
            let (slot, columns, deadline) = (slot.clone(), self.columns.clone(), self.deadline.clone());
            Phrase { slot, places, slop, rarity, average_length, omits_norms, columns, deadline }
        };
        let description = |value| {
            self.describes.get().then(|| {
                let phrase = is_text.then(|| phrase(places.clone(), value));
                let rarity = Rarity { value, documents: (counts.to_vec(), field.documents), phrase };
                Description::words(named.name, &places, slop, rarity)
            })
        };

        if let ([(_, texts)], [documents]) = (&places[..], counts)
            && let [text] = &texts[..]
            && !(is_text && (slot.is_shared() || named.field.omits_norms))
        {
            let word = Scored { term: slot.word(text), field, documents: *documents };
            return Ok(described(description(field.rarity(*documents)), Box::new(word)));
        }

        let rarity = counts.iter().filter(|count| **count > 0).map(|count| field.rarity(*count)).sum();
        Ok(described(description(rarity), Box::new(phrase(places, rarity))))
    }

    pub(super) fn mark(&self, named: &Named<'_>, what: impl FnOnce() -> (Places, u32)) {
        if let Some(sought_phrases) = &mut *self.sought_phrases.borrow_mut() {
            let (places, slop) = what();
            sought_phrases.push(SoughtPhrase { field: named.name.to_owned(), places, slop, pattern: None });
        }
    }

    /// Joins words without an operator between them, if their field has synonyms of several words.
    pub(super) fn with_words_joined<'b>(&self, clauses: &'b [Clause], scope: &Scope) -> Cow<'b, [Clause]> {
        let field_of = |clause: &'b Clause| match &clause.query {
            Asked::Term(field, _) if clause.occurs == scope.usual() && scope.spread.is_none() => {
                let analyzers = self
                    .schema
                    .field(field.as_ref().or(scope.default_field.as_ref())?)?
                    .analyzers
                    .as_ref()?;
                analyzers.query.joins_words().then_some(field)
            }
            _ => None,
        };
        if scope.parameter("sow") == Some("true") || !clauses.iter().any(|clause| field_of(clause).is_some())
        {
            return clauses.into();
        }

        let (mut joined, mut before) = (Vec::<Clause>::new(), None);
        for clause in clauses {
            let field = field_of(clause);
            match (joined.last_mut().map(|last| &mut last.query), &clause.query) {
                (Some(Asked::Term(_, text)), Asked::Term(_, next)) if field.is_some() && field == before => {
                    text.extend([" ", next]);
                }
                _ => joined.push(clause.clone()),
            }
            before = field;
        }
        joined.into()
    }
}
