//! Queries from a search box, for Solr's parsers `dismax` and `edismax`. What people type is never an error: what is
//! no valid syntax is searched as words. The index spreads the words over the fields.

use super::{Clause, IsEmpty, NESTED, Occurs, ParseError, Query, parse, parse_skipping};
use crate::value::shown;

/// A part of what was typed, between spaces.
#[derive(Debug)]
struct Part {
    /// `+`, `-` or nothing.
    sign: &'static str,
    field: Option<String>,
    text: String,
    is_phrase: bool,
    /// The part as it was typed.
    typed: String,
}

/// What was typed.
#[derive(Debug)]
pub struct Typed(Vec<Part>);

const OPERATORS: [&str; 4] = ["AND", "OR", "NOT", "TO"];
const SYNTAX: &str = "+-!():^[]\"{}~*?|&/\\";

fn escaped(text: &str) -> String {
    text.chars()
        .flat_map(|letter| SYNTAX.contains(letter).then_some('\\').into_iter().chain([letter]))
        .collect()
}

impl Typed {
    /// Splits a text. A colon after a name for which `is_field` is false is part of a word.
    pub fn read(text: &str, is_field: impl Fn(&str) -> bool) -> Self {
        let has_pairs = text.replace("\\\"", "").matches('"').count().is_multiple_of(2);
        let (mut parts, mut rest) = (Vec::new(), text.trim_start());
        while !rest.is_empty() {
            let sign = ["+", "-"].into_iter().find(|sign| rest.starts_with(sign)).unwrap_or_default();
            let mut body = &rest[sign.len()..];

            let opening = body.len() - body.trim_start_matches(['(', '+', '-']).len();
            let name =
                body[opening..].split_once(':').filter(|(_, value)| !value.is_empty()).map(|(name, _)| name);
            let is_name =
                |name: &&str| name.chars().all(|letter| letter.is_alphanumeric() || "_.-@".contains(letter));
            let field =
                name.filter(is_name).filter(|name| !name.is_empty() && *name != NESTED && is_field(name));
            body = &body[field.map_or(0, |name| opening + name.len() + 1)..];

            let is_phrase = has_pairs && body.starts_with('"');
            let (text, after) = word(body, is_phrase);
            let mut typed = rest[..rest.len() - after.len()].to_owned();
            if field.is_none() && !is_phrase && !typed.contains("*:*") {
                typed = typed.replace("\\:", ":").replace(':', "\\:");
            }
            // What follows a phrase without a space belongs to it: `~2`, `^3`, `)`.
            let (suffix, after) = if is_phrase && after.starts_with(['~', '^', ')']) {
                word(after, false)
            } else {
                (String::new(), after)
            };
            typed.push_str(&suffix);

            let (sign, text) =
                if text.is_empty() && !is_phrase { ("", sign.to_owned()) } else { (sign, text) };
            parts.push(Part { sign, field: field.map(str::to_owned), text, is_phrase, typed });
            rest = after.trim_start();
        }
        Self(parts)
    }

    /// With Lucene's syntax, as far as it is valid.
    pub fn extended(
        &self,
        needs_all: bool,
        lower_case_operators: bool,
        is_empty: IsEmpty<'_>,
    ) -> Result<Query, ParseError> {
        let typed = |(place, part): (usize, &Part)| match part.typed.to_uppercase() {
            word if lower_case_operators
                && (1..self.0.len() - 1).contains(&place)
                && ["AND", "OR"].contains(&word.as_str()) =>
            {
                word
            }
            _ => part.typed.replace("{!", "\\{\\!"),
        };
        let text: Vec<String> = self.0.iter().enumerate().map(typed).collect();
        parse_skipping(&text.join(" "), needs_all, is_empty).or_else(|_| self.simple(needs_all))
    }

    /// With signs, fields and phrases only.
    pub fn simple(&self, needs_all: bool) -> Result<Query, ParseError> {
        self.with(&[], needs_all)
    }

    /// Also with `AND`, `OR` and `NOT`, where they stand as operators can.
    #[doc(hidden)]
    pub fn with_operators(&self, needs_all: bool) -> Result<Query, ParseError> {
        self.with(&["AND", "OR", "NOT"], needs_all).or_else(|_| self.simple(needs_all))
    }

    fn with(&self, operators: &[&str], needs_all: bool) -> Result<Query, ParseError> {
        let plain = |part: &Part| {
            let field = part.field.as_ref().map_or_else(String::new, |name| format!("{}:", escaped(name)));
            let is_word =
                OPERATORS.contains(&part.text.as_str()) && !operators.contains(&part.typed.as_str());
            let quote = if part.is_phrase || is_word { "\"" } else { "" };
            format!("{}{field}{quote}{}{quote}", part.sign, escaped(&part.text))
        };
        parse(&self.0.iter().map(plain).collect::<Vec<_>>().join(" "), needs_all)
    }

    /// Whether the parts say themselves which of them are needed.
    pub fn has_operators(&self) -> bool {
        self.0.iter().any(|part| !part.sign.is_empty() || ["OR", "NOT"].contains(&part.typed.as_str()))
    }

    /// All words and phrases.
    pub fn texts(&self) -> Vec<&str> {
        self.0.iter().map(|part| part.text.as_str()).collect()
    }

    /// The words without a field, which count more if they follow each other.
    pub fn words(&self) -> Vec<&str> {
        let is_word = |part: &&Part| {
            part.field.is_none() && !part.is_phrase && !OPERATORS.contains(&part.text.as_str())
        };
        self.0.iter().filter(is_word).map(|part| part.text.as_str()).collect()
    }
}

/// The text of a word or phrase without its escapes, and what follows it.
fn word(text: &str, is_phrase: bool) -> (String, &str) {
    let (mut letters, mut word) = (text[usize::from(is_phrase)..].chars(), String::new());
    loop {
        let before = letters.as_str();
        match letters.next() {
            Some('\\') => word.push(letters.next().unwrap_or('\\')),
            Some('"') if is_phrase => return (word, letters.as_str()),
            Some(letter) if is_phrase || !letter.is_whitespace() => word.push(letter),
            _ => return (word, before),
        }
    }
}

/// The text of clauses that are nothing but words without a field, all with the same operator.
pub fn plain_text(query: &Query, usual: Occurs) -> Option<String> {
    let word = |clause: &Clause| match &clause.query {
        Query::Term(None, word) if clause.occurs == usual => Some(word.as_str().to_owned()),
        _ => None,
    };
    match query {
        Query::Term(None, word) => Some(word.clone()),
        Query::Boolean(clauses) => Some(clauses.iter().map(word).collect::<Option<Vec<_>>>()?.join(" ")),
        _ => None,
    }
}

/// Reads fields with their slop and weight, as in `title~2^3 body`.
pub fn weighted_fields(text: &str) -> Result<Vec<(String, Option<u32>, f32)>, String> {
    let field = |part: &str| {
        let (rest, weight) = part.split_once('^').unwrap_or((part, "1"));
        let (name, slop) = rest.split_once('~').map_or((rest, None), |(name, slop)| (name, Some(slop)));
        let weight = weight.parse::<f32>().ok().filter(|weight| weight.is_finite() && *weight >= 0.0)?;
        Some((name.to_owned(), slop.map(str::parse).transpose().ok()?, weight))
    };
    let wrong = |part: &str| format!("{:?} is no field with a weight, such as title^2", shown(part));
    text.split_whitespace().map(|part| field(part).ok_or_else(|| wrong(part))).collect()
}

/// How many of the optional clauses must match, by a rule such as `2`, `-25%` or `2<-1 5<80%`.
pub fn needed_clauses(rule: &str, clauses: usize) -> Result<usize, String> {
    let wrong = || format!("mm={:?} is no number, percentage, or list such as 2<-1 5<80%", shown(rule));
    let all = i64::try_from(clauses).unwrap_or_default();
    let count = |text: &str| {
        let number = i64::from(text.trim_end_matches('%').parse::<i32>().map_err(|_| wrong())?);
        let part = if text.ends_with('%') { all * number / 100 } else { number };
        Ok::<_, String>(if number < 0 { all + part } else { part })
    };

    let rule = rule.split('<').map(str::trim).collect::<Vec<_>>().join("<");
    let mut needed = if rule.contains('<') { all } else { count(&rule)? };
    for step in rule.split_whitespace().filter(|_| rule.contains('<')) {
        let (above, then) = step.split_once('<').ok_or_else(wrong)?;
        if all <= above.parse().map_err(|_| wrong())? {
            break;
        }
        needed = count(then)?;
    }
    Ok(usize::try_from(needed.clamp(0, all)).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn rules_say_how_many_clauses_are_needed() {
        let needed = |rule| [1, 3, 4, 10].map(|clauses| needed_clauses(rule, clauses).unwrap());
        assert_eq!([needed("2"), needed("75%"), needed("-25%")], [[1, 2, 2, 2], [0, 2, 3, 7], [1, 3, 3, 8]]);
        assert_eq!(needed("2 < -1 5<80%"), [1, 2, 3, 8]);
        assert!(needed_clauses("most", 3).is_err());
    }

    proptest! {
        #[test]
        fn nothing_that_people_type_is_an_error(
            text in "([ab:()\\[\\]{}\"^~*?/\\\\+\\-!&|é 0-9.]|AND |OR |NOT ){0,30}"
        ) {
            let typed = Typed::read(&text, |name| name == "a");
            prop_assert!(typed.extended(false, true, &|_| false).is_ok(), "{:?}", typed);
            prop_assert!(typed.with_operators(false).is_ok(), "{:?}", typed);
        }
    }
}
