//! The words that somebody typed into a query, and the query with other words in their places.

use super::super::bad;
use super::super::request::SolrRequest;
use ringwork_http::front::Problem;
use ringwork_index::query_words;
use ringwork_search::limits::{CLAUSES_MAX, QUERY_BYTES_MAX};
use ringwork_search::query::local::Local;
use std::ops::Range;

/// The characters that have a meaning in a query.
const SYNTAX: &str = "+-!():^[]\"{}~*?|&/\\";

pub(super) struct TypedWord {
    /// As the field searches it.
    pub(super) word: String,
    /// Where it is written.
    pub(super) place: Range<usize>,
}

/// The text that is checked, and its words. `spellcheck.q` has no syntax.
pub(super) fn words<'a>(asking: &SolrRequest<'a>, field: &str) -> Result<(&'a str, Vec<TypedWord>), Problem> {
    let plain = asking.parameters.get("spellcheck.q");
    let text = plain.or(asking.parameters.get("q")).unwrap_or_default();
    if text.len() > QUERY_BYTES_MAX {
        return Err(bad(format!("spellcheck takes a text of at most {QUERY_BYTES_MAX} bytes")));
    }

    let parts = if plain.is_some() { std::iter::once(0..text.len()).collect() } else { without_syntax(text) };
    let mut words = Vec::new();
    for part in parts {
        let typed = |(word, place): (String, Range<usize>)| TypedWord {
            word,
            place: part.start + place.start..part.start + place.end,
        };
        words.extend(query_words(&asking.schema, field, &text[part.clone()]).into_iter().map(typed));
    }

    // A number that is not in the index is no typing error.
    words.retain(|typed| {
        typed.word.chars().any(char::is_alphabetic) && text.get(typed.place.clone()).is_some()
    });
    if words.len() > CLAUSES_MAX {
        return Err(bad(format!("spellcheck takes at most {CLAUSES_MAX} words; send fewer in spellcheck.q")));
    }
    Ok((text, words))
}

/// The parts of a query that are words: no local parameters, fields, operators, patterns or ranges.
fn without_syntax(query: &str) -> Vec<Range<usize>> {
    let mut at = Local::split(query).map_or(0, |(_, rest)| query.len() - rest.len());
    let (mut parts, mut is_in_range) = (Vec::new(), false);

    while at < query.len() {
        let is_end = |next: char| next.is_whitespace() || "():^[]\"{}~".contains(next);
        let end = query[at..].find(is_end).map_or(query.len(), |length| at + length);
        let (part, next) = (&query[at..end], query[end..].chars().next());

        // A colon before a space, and a question mark at the end, are punctuation.
        let is_field = next == Some(':') && !query[end + 1..].starts_with(char::is_whitespace);
        let is_pattern =
            part.trim_end_matches('?').contains(['*', '?']) || part.starts_with('/') || next == Some('~');
        let is_operator = ["AND", "OR", "NOT"].contains(&part)
            || next == Some('(') && part.trim_start_matches(['+', '-', '!']) == "filter";
        if !(part.is_empty() || is_in_range || is_field || is_pattern || is_operator) {
            parts.push(at + part.len() - part.trim_start_matches(['+', '-', '!']).len()..end);
        }

        match next {
            Some('[' | '{') => is_in_range = begins_with_range(&query[end..]),
            Some(']' | '}') => is_in_range = false,
            _ => {}
        }
        at = end + next.map_or(0, char::len_utf8);
    }
    parts
}

/// A bracket is no range if there is no `TO` soon after it.
fn begins_with_range(text: &str) -> bool {
    const BYTES_MAX: usize = 256;
    let start = &text[..text.floor_char_boundary(BYTES_MAX)];
    start.split([']', '}']).next().is_some_and(|inner| inner.contains(" TO "))
}

/// The text with other words. They are escaped, because they come from documents.
pub(super) fn corrected(text: &str, changes: &[(&TypedWord, &str)]) -> String {
    let (mut corrected, mut at) = (String::new(), 0);
    for (typed, other) in changes {
        corrected.push_str(&text[at..typed.place.start]);
        for letter in other.chars() {
            corrected.extend((SYNTAX.contains(letter) || letter.is_whitespace()).then_some('\\'));
            corrected.push(letter);
        }
        at = typed.place.end;
    }
    corrected + &text[at..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn syntax_is_not_checked() {
        let parts = |query: &'static str| {
            without_syntax(query).into_iter().map(|part| &query[part]).collect::<Vec<_>>()
        };
        assert_eq!(parts(r#"{!df=name}+title:(rnig OR "réd hta") -caot"#), ["rnig", "réd", "hta", "caot"]);
        assert_eq!(parts("run* r?ng /r.ng/ rnig~ n_i:[abcd TO efgh} +filter(last)"), ["last"]);
        assert_eq!(parts("note: [whre] is it?"), ["note", "whre", "is", "it?"]);
    }

    #[test]
    fn a_suggestion_stays_a_word() {
        let typed = TypedWord { word: "abcd".to_owned(), place: 2..6 };
        assert_eq!(corrected("x abcd y", &[(&typed, "a:b d")]), r"x a\:b\ d y");
    }
}
