//! Marks the words of a document that a query has found, and cuts out the parts around them.

use crate::analysis::{Word, words};
use crate::deadline::Deadline;
use crate::phrase::Places;
use ringwork_search::document::{Fields, values_of};
use ringwork_search::request::{Details, Highlight, SearchFailure, matches};
use ringwork_search::schema::analyzer::{Analyzer, Tokenizer};
use ringwork_search::schema::{Field, Kind, Schema};
use ringwork_search::value::text_of;
use std::collections::BTreeMap;
use std::sync::Arc;
use tantivy_fst::{Automaton, Regex};

/// The most highlights in one value. Each adds the tags of the request to the answer.
const HIGHLIGHTS_MAX: usize = 10_000;

/// Words or a phrase that a query searches for.
pub(crate) struct SoughtPhrase {
    pub(crate) field: String,
    pub(crate) places: Places,
    pub(crate) slop: u32,
    /// In place of words that are too many to be listed.
    pub(crate) pattern: Option<Arc<Regex>>,
}

impl SoughtPhrase {
    pub(crate) fn of_pattern(field: &str, pattern: Arc<Regex>) -> Self {
        Self { field: field.to_owned(), places: Places::new(), slop: 0, pattern: Some(pattern) }
    }
}

fn is_match(pattern: &Regex, word: &str) -> bool {
    pattern.is_match(&word.bytes().fold(pattern.start(), |state, byte| pattern.accept(&state, byte)))
}

/// Marks the words of one query.
pub(crate) struct Marker<'a> {
    pub(crate) schema: &'a Schema,
    pub(crate) sought_phrases: Vec<SoughtPhrase>,
    /// For each field the first one counts whose patterns match it.
    pub(crate) highlights: Vec<&'a Highlight>,
    pub(crate) details: &'a Details,
    pub(crate) deadline: &'a Deadline,
}

type Span = (usize, usize);

impl Marker<'_> {
    /// The parts of each field that have words that were found.
    pub(crate) fn mark(&self, document: &Fields) -> Result<BTreeMap<String, Vec<String>>, SearchFailure> {
        let mut marked = BTreeMap::new();
        for (name, value) in document {
            let wanted =
                self.highlights.iter().find(|of| of.fields.iter().any(|pattern| matches(pattern, name)));
            let field = self.schema.field(name).filter(|field| field.definition.is_stored);
            let Some((highlight, field)) = wanted.zip(field) else { continue };

            let mut parts = Vec::new();
            for text in values_of(value).iter().filter_map(text_of) {
                let (words, found) = self.found(name, field, &text)?;
                let each = cut(&text, &words, &found, highlight.characters).into_iter();
                parts.extend(
                    each.map(|(part, found)| (found.len(), self.marked(&text, part, found, highlight))),
                );
            }

            let parts = self.best(parts, highlight.snippets_max.max(1));
            if !parts.is_empty() {
                marked.insert(name.clone(), parts);
            }
        }
        Ok(marked)
    }

    /// The parts with the most highlights, in the order of the text.
    fn best(&self, parts: Vec<(usize, String)>, most: usize) -> Vec<String> {
        let mut parts: Vec<_> = parts.into_iter().enumerate().collect();
        if !self.details.keeps_values {
            let has_highlights = parts.iter().any(|(_, (highlighted, _))| *highlighted > 0);
            parts.retain(|(_, (highlighted, _))| {
                *highlighted > 0 || !has_highlights && self.details.summarises
            });
            parts.sort_by_key(|(_, (highlighted, _))| std::cmp::Reverse(*highlighted));
            parts.truncate(most);
            parts.sort_by_key(|(place, _)| *place);
        }
        parts.into_iter().map(|(_, (_, part))| part).collect()
    }

    /// The words of a text, and where it has what the query searches for.
    fn found(&self, name: &str, field: &Field, text: &str) -> Result<(Vec<Word>, Vec<Span>), SearchFailure> {
        let all = match (&field.analyzers, &field.definition.kind) {
            (Some(analyzers), _) => words(&analyzers.index, text),
            (None, Kind::Word) => words(&whole(), text),
            _ => Vec::new(),
        };
        let mut by_text: BTreeMap<&str, Vec<&Word>> = BTreeMap::new();
        all.iter().for_each(|word| by_text.entry(&word.text).or_default().push(word));

        let mut found = Vec::new();
        for sought in
            self.sought_phrases.iter().filter(|sought| !self.details.marks_own_field || sought.field == name)
        {
            if let Some(pattern) = &sought.pattern {
                self.deadline.check()?;
                let matching = all.iter().filter(|word| is_match(pattern, &word.text));
                found.extend(matching.map(|word| (word.begins, word.ends)));
            }

            let Some(((first_offset, firsts), others)) = sought.places.split_first() else { continue };
            for first in firsts.iter().filter_map(|text| by_text.get(text.as_str())).flatten() {
                self.deadline.check()?;
                let near = |(offset, texts): &(usize, Vec<String>)| {
                    let place = first.place + offset - first_offset;
                    let nearest = |same: &'_ Vec<&Word>| {
                        let from = same.partition_point(|word| word.place + (sought.slop as usize) < place);
                        let near =
                            same[from..].iter().take_while(|word| word.place <= place + sought.slop as usize);
                        near.filter(|word| word.place != first.place)
                            .map(|word| (word.begins, word.ends))
                            .next()
                    };
                    texts.iter().find_map(|text| nearest(by_text.get(text.as_str())?))
                };
                // A phrase is marked as a whole.
                let spans = others.iter().map(near).collect::<Option<Vec<_>>>();
                let around = |(begins, ends): Span, other: Span| (begins.min(other.0), ends.max(other.1));
                found.extend(spans.map(|spans| spans.into_iter().fold((first.begins, first.ends), around)));
            }
        }

        found.sort_unstable();
        found.dedup_by(|later, earlier| {
            let overlaps = later.0 < earlier.1;
            earlier.1 = if overlaps { earlier.1.max(later.1) } else { earlier.1 };
            overlaps
        });
        found.truncate(HIGHLIGHTS_MAX);
        Ok((all, found))
    }

    fn marked(&self, text: &str, (begins, ends): Span, found: &[Span], highlight: &Highlight) -> String {
        let (mut marked, mut at) = (String::new(), begins);
        for (from, to) in found {
            self.push(&mut marked, &text[at..*from]);
            marked.push_str(&highlight.before);
            self.push(&mut marked, &text[*from..*to]);
            marked.push_str(&highlight.after);
            at = *to;
        }
        self.push(&mut marked, &text[at..ends]);
        marked
    }

    fn push(&self, marked: &mut String, text: &str) {
        for letter in text.chars() {
            match letter {
                _ if !self.details.escapes_html => marked.push(letter),
                '&' => marked.push_str("&amp;"),
                '<' => marked.push_str("&lt;"),
                '>' => marked.push_str("&gt;"),
                '"' => marked.push_str("&quot;"),
                '\'' => marked.push_str("&#x27;"),
                '/' => marked.push_str("&#x2F;"),
                _ => marked.push(letter),
            }
        }
    }
}

fn whole() -> Analyzer {
    let mut analyzer = Analyzer::default();
    analyzer.tokenizer = Tokenizer::Keyword;
    analyzer
}

/// Cuts a text between words into parts of about this length, each with its highlights. No highlight is cut.
fn cut<'a>(text: &str, words: &[Word], mut found: &'a [Span], characters: usize) -> Vec<(Span, &'a [Span])> {
    let (mut parts, mut begins, mut ends) = (Vec::new(), 0, 0);
    for word in words.iter().filter(|_| characters > 0) {
        if word.ends.saturating_sub(begins) > characters && ends > begins && word.begins >= ends {
            let (own, later) = found.split_at(found.partition_point(|(from, _)| *from < word.begins));
            if own.last().is_none_or(|(_, to)| *to <= ends) {
                parts.push(((begins, ends), own));
                (begins, found) = (word.begins, later);
            }
        }
        ends = ends.max(word.ends);
    }
    parts.push(((begins, text.len()), found));
    parts
}
