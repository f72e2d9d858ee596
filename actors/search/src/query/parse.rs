//! Reads a query. AND, OR and NOT mean what they mean in Lucene, which is not what they mean in logic: AND makes both
//! of its neighbours necessary, and OR leaves them as they are. What this parser does not know is an error, never
//! another query.

use super::{Clause, Edge, NESTED, Occurs, Piece, Query, local};
use crate::limits::{CLAUSES_MAX, DEPTH_MAX, QUERY_BYTES_MAX};

/// Why a text is no query.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{why}, at character {at} of the query")]
pub struct ParseError {
    /// The place, counted from 1.
    pub at: usize,
    /// What is wrong there.
    pub why: String,
}

/// Reads a query. `needs_all` makes AND the operator between clauses that have none. An empty text matches nothing.
pub fn parse(text: &str, needs_all: bool) -> Result<Query, ParseError> {
    parse_skipping(text, needs_all, &|_| false)
}

/// Whether a clause has nothing to search for, such as a stop word.
#[doc(hidden)]
pub type IsEmpty<'a> = &'a dyn Fn(&Query) -> bool;

/// Reads a query in which AND and OR refer to the last clause before them that is not empty, as in Lucene.
#[doc(hidden)]
pub fn parse_skipping(text: &str, needs_all: bool, is_empty: IsEmpty<'_>) -> Result<Query, ParseError> {
    if text.len() > QUERY_BYTES_MAX {
        let why = format!("the query has {} bytes, and at most {QUERY_BYTES_MAX} are allowed", text.len());
        return Err(ParseError { at: 1, why });
    }
    let mut parser =
        Parser { text: text.chars().collect(), at: 0, needs_all, is_empty, clauses: 0, depth: 0 };
    let query = parser.clauses(None)?;
    match parser.peek() {
        None => Ok(query),
        Some(extra) => parser.fail(format!("{extra:?} closes nothing; to search for it, write \\{extra}")),
    }
}

struct Parser<'a> {
    text: Vec<char>,
    at: usize,
    needs_all: bool,
    is_empty: IsEmpty<'a>,
    clauses: usize,
    depth: usize,
}

/// The word before a clause.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Conjunction {
    None,
    And,
    Or,
}

type Parsed<T> = Result<T, ParseError>;

/// Characters that end a word unless `\` stands before them.
const ENDS_WORD: &str = "()[]{}\"^~:";

impl Parser<'_> {
    fn peek(&self) -> Option<char> {
        self.text.get(self.at).copied()
    }

    fn starts(&self, word: &str) -> bool {
        word.chars().enumerate().all(|(place, letter)| self.text.get(self.at + place) == Some(&letter))
    }

    fn eat(&mut self, word: &str) -> bool {
        let found = self.starts(word);
        self.at += if found { word.chars().count() } else { 0 };
        found
    }

    /// An operator that is a word of its own.
    fn eat_word(&mut self, word: &str) -> bool {
        let end = self.at + word.len();
        let ends = self.text.get(end).is_none_or(|next| next.is_whitespace() || "(\"[{".contains(*next));
        self.starts(word) && ends && self.eat(word)
    }

    fn skip_space(&mut self) {
        while self.peek().is_some_and(char::is_whitespace) {
            self.at += 1;
        }
    }

    fn fail<T>(&self, why: impl Into<String>) -> Parsed<T> {
        Err(ParseError { at: self.at + 1, why: why.into() })
    }

    fn clauses(&mut self, field: Option<&str>) -> Parsed<Query> {
        self.depth += 1;
        if self.depth > DEPTH_MAX + 1 {
            return self.fail(format!("parentheses are nested deeper than {DEPTH_MAX} times"));
        }
        let mut clauses: Vec<Clause> = Vec::new();
        loop {
            self.skip_space();
            let mut conjunction = Conjunction::None;
            if self.eat_word("AND") || self.eat("&&") {
                conjunction = Conjunction::And;
            } else if self.eat_word("OR") || self.eat("||") {
                conjunction = Conjunction::Or;
            }
            self.skip_space();
            // A sign that stands alone is a word.
            let is_sign = self.text.get(self.at + 1).is_none_or(|next| !next.is_whitespace());
            let negated = self.eat_word("NOT") || is_sign && (self.eat("!") || self.eat("-"));
            let required = !negated && is_sign && self.eat("+");
            self.skip_space();
            if self.peek().is_none_or(|next| next == ')') {
                if conjunction != Conjunction::None || negated || required {
                    return self.fail("something is missing after an operator");
                }
                break;
            }
            if conjunction != Conjunction::None && clauses.is_empty() {
                return self
                    .fail("something is missing before AND or OR; to search for these words, quote them");
            }
            let query = self.clause(field)?;
            self.clauses += 1;
            if self.clauses > CLAUSES_MAX {
                return self.fail(format!("more than {CLAUSES_MAX} clauses"));
            }
            if conjunction != Conjunction::None {
                while clauses.pop_if(|before| (self.is_empty)(&before.query)).is_some() {}
            }
            if let Some(before) = clauses.last_mut().filter(|before| before.occurs != Occurs::MustNot) {
                match conjunction {
                    Conjunction::And => before.occurs = Occurs::Must,
                    Conjunction::Or if self.needs_all => before.occurs = Occurs::Should,
                    _ => {}
                }
            }
            let must = if self.needs_all {
                conjunction != Conjunction::Or
            } else {
                required || conjunction == Conjunction::And
            };
            let occurs = match () {
                () if negated => Occurs::MustNot,
                () if must => Occurs::Must,
                () => Occurs::Should,
            };
            clauses.push(Clause { occurs, query });
        }
        self.depth -= 1;
        Ok(match clauses.pop() {
            Some(Clause { occurs: Occurs::Must | Occurs::Should, query }) if clauses.is_empty() => query,
            last => {
                clauses.extend(last);
                Query::Boolean(clauses)
            }
        })
    }

    fn clause(&mut self, field: Option<&str>) -> Parsed<Query> {
        if self.starts("{!") {
            let query = self.nested()?;
            return self.boosted(query);
        }
        if self.starts("filter(") && self.eat("filter") {
            let query = Query::Constant(Box::new(self.primary(field)?), 0.0);
            return self.boosted(query);
        }
        let own = self.field()?;
        let field = own.as_deref().or(field);
        let query = self.primary(field)?;
        self.boosted(query)
    }

    /// Local parameters, and the word that follows them.
    fn nested(&mut self) -> Parsed<Query> {
        let rest: String = self.text[self.at..].iter().collect();
        let after = local::Local::split(&rest).or_else(|why| self.fail(why))?.1;
        let word =
            after.find(|next: char| next.is_whitespace() || "){^".contains(next)).unwrap_or(after.len());
        let text = &rest[..rest.len() - after.len() + word];
        self.at += text.chars().count();
        Ok(Query::Term(Some(NESTED.to_owned()), text.to_owned()))
    }

    /// The name before a colon, if there is one.
    fn field(&mut self) -> Parsed<Option<String>> {
        let begun = self.at;
        if self.starts("*:") {
            self.at += 2;
            return Ok(Some("*".to_owned()));
        }
        if self.peek().is_some_and(|first| "/\"([{".contains(first)) {
            return Ok(None);
        }
        let name = self.word()?;
        if self.eat(":")
            && !name.is_empty()
            && !name.iter().any(|piece| !matches!(piece, Piece::Character(_)))
        {
            self.skip_space();
            if self.peek().is_none() {
                return self.fail("a value is missing after the colon; to search for a colon, write \\:");
            }
            return Ok(Some(text_of(&name)));
        }
        self.at = begun;
        Ok(None)
    }

    fn primary(&mut self, field: Option<&str>) -> Parsed<Query> {
        let named = field.map(str::to_owned);
        match self.peek() {
            Some('(') => {
                self.at += 1;
                let query = self.clauses(field)?;
                if !self.eat(")") {
                    return self.fail("a parenthesis is not closed");
                }
                Ok(query)
            }
            Some('"') => {
                let text = self.quoted('"')?;
                let others = if self.eat("~") { self.number()?.unwrap_or(0.0) } else { 0.0 };
                Ok(Query::Phrase(named, text, others as u32))
            }
            Some('/') => {
                let expression = self.quoted('/')?;
                Ok(Query::Regex(named, expression))
            }
            Some('[' | '{') => self.range(named),
            _ => self.words(named),
        }
    }

    fn words(&mut self, field: Option<String>) -> Parsed<Query> {
        let word = self.word()?;
        if word.is_empty() {
            let found = self.peek().map_or_else(|| "the end".to_owned(), |found| format!("{found:?}"));
            return self
                .fail(format!("a word is missing before {found}; to search for it, write \\ before it"));
        }
        let everything = word == [Piece::Any];
        if self.eat("~") {
            let (text, given) = (text_of(&word), self.number()?.unwrap_or(2.0));
            if word.iter().any(|piece| !matches!(piece, Piece::Character(_))) {
                return self.fail("a word with * or ? cannot be fuzzy, too");
            }
            // A number below 1 is the similarity of older releases of Lucene.
            let edits = if given < 1.0 && given > 0.0 {
                ((1.0 - given) * text.chars().count() as f32) as u8
            } else {
                given as u8
            };
            return match edits {
                0 => Ok(Query::Term(field, text)),
                edits => Ok(Query::Fuzzy(field, text, edits.min(2))),
            };
        }
        Ok(match field.as_deref() {
            Some("*") | None if everything => Query::All,
            Some("*") => return self.fail("only *:* searches all fields"),
            _ if everything => Query::Exists(field),
            _ if word.iter().all(|piece| matches!(piece, Piece::Character(_))) => {
                Query::Term(field, text_of(&word))
            }
            _ => Query::Pattern(field, word),
        })
    }

    /// The characters up to the end of a word.
    fn word(&mut self) -> Parsed<Vec<Piece>> {
        let mut word = Vec::new();
        while let Some(next) = self.peek() {
            if next.is_whitespace() || ENDS_WORD.contains(next) {
                break;
            }
            self.at += 1;
            word.push(match next {
                '*' => Piece::Any,
                '?' => Piece::One,
                '\\' => Piece::Character(self.escaped()?),
                other => Piece::Character(other),
            });
        }
        Ok(word)
    }

    fn escaped(&mut self) -> Parsed<char> {
        let Some(escaped) = self.peek() else {
            return self.fail("nothing follows the last \\; to search for it, write \\\\");
        };
        self.at += 1;
        Ok(escaped)
    }

    /// The text between two of these characters.
    fn quoted(&mut self, quote: char) -> Parsed<String> {
        let begun = self.at;
        self.at += 1;
        let mut text = String::new();
        while let Some(next) = self.peek() {
            self.at += 1;
            match next {
                '\\' if quote == '/' => {
                    // A regular expression has its own meaning for all but the slash.
                    let escaped = self.escaped()?;
                    if escaped != '/' {
                        text.push('\\');
                    }
                    text.push(escaped);
                }
                '\\' => text.push(self.escaped()?),
                _ if next == quote => return Ok(text),
                other => text.push(other),
            }
        }
        self.at = begun;
        self.fail(format!("the {quote} is not closed; to search for it, write \\{quote}"))
    }

    fn range(&mut self, field: Option<String>) -> Parsed<Query> {
        let with_first = self.peek() == Some('[');
        self.at += 1;
        let first = self.edge()?;
        self.skip_space();
        if !self.eat_word("TO") {
            return self.fail("a range is written [from TO to], with * for an open end");
        }
        let last = self.edge()?;
        self.skip_space();
        let with_last = self.starts("]");
        if !with_last && !self.starts("}") {
            return self.fail("the range is not closed with ] or }");
        }
        self.at += 1;
        let edge = |value: Option<String>, included| match value {
            None => Edge::Open,
            Some(value) if included => Edge::Included(value),
            Some(value) => Edge::Excluded(value),
        };
        match (edge(first, with_first), edge(last, with_last)) {
            (Edge::Open, Edge::Open) => Ok(Query::Exists(field)),
            (from, to) => Ok(Query::Range(field, from, to)),
        }
    }

    /// A value in a range; `None` for `*`.
    fn edge(&mut self) -> Parsed<Option<String>> {
        self.skip_space();
        if self.peek() == Some('"') {
            return self.quoted('"').map(Some);
        }
        let (mut text, mut escaped) = (String::new(), false);
        while let Some(next) = self.peek().filter(|next| !next.is_whitespace() && !"]}".contains(*next)) {
            self.at += 1;
            if next == '\\' {
                escaped = true;
                text.push(self.escaped()?);
            } else {
                text.push(next);
            }
        }
        match text.as_str() {
            "" => self.fail("a value is missing in the range; * stands for an open end"),
            "*" if !escaped => Ok(None),
            _ => Ok(Some(text)),
        }
    }

    fn number(&mut self) -> Parsed<Option<f32>> {
        let begun = self.at;
        while self.peek().is_some_and(|next| next.is_ascii_digit() || next == '.') {
            self.at += 1;
        }
        let text: String = self.text[begun..self.at].iter().collect();
        if text.is_empty() {
            return Ok(None);
        }
        match text.parse::<f32>().ok().filter(|number| number.is_finite()) {
            Some(number) => Ok(Some(number)),
            None => self.fail(format!("{text:?} is not a number")),
        }
    }

    fn boosted(&mut self, query: Query) -> Parsed<Query> {
        if !self.eat("^") {
            return Ok(query);
        }
        let constant = self.eat("=");
        match self.number()? {
            Some(weight) if constant => Ok(Query::Constant(Box::new(query), weight)),
            Some(weight) => Ok(Query::Boost(Box::new(query), weight)),
            None => self.fail("a number is missing after ^; to search for it, write \\^"),
        }
    }
}

fn text_of(word: &[Piece]) -> String {
    let letter = |piece: &Piece| match piece {
        Piece::Character(letter) => *letter,
        Piece::One => '?',
        Piece::Any => '*',
    };
    word.iter().map(letter).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// A query as it is understood, with every operator written out.
    fn shown(query: &Query) -> String {
        let named =
            |field: &Option<String>| field.as_ref().map_or_else(String::new, |field| format!("{field}:"));
        match query {
            Query::All => "all".to_owned(),
            Query::Term(field, text) => format!("{}{text}", named(field)),
            Query::Phrase(field, text, 0) => format!("{}\"{text}\"", named(field)),
            Query::Phrase(field, text, others) => format!("{}\"{text}\"~{others}", named(field)),
            Query::Pattern(field, pieces) => format!("{}pattern {}", named(field), text_of(pieces)),
            Query::Regex(field, expression) => format!("{}regex {expression}", named(field)),
            Query::Fuzzy(field, text, edits) => format!("{}{text}~{edits}", named(field)),
            Query::Range(field, from, to) => format!("{}{from:?} to {to:?}", named(field)),
            Query::Exists(field) => format!("{}any", named(field)),
            Query::Boost(query, weight) => format!("{}^{weight}", shown(query)),
            Query::Constant(query, weight) => format!("{}^={weight}", shown(query)),
            Query::Boolean(clauses) => {
                let sign = |occurs| match occurs {
                    Occurs::Must => "+",
                    Occurs::Should => "",
                    Occurs::MustNot => "-",
                };
                let clauses =
                    clauses.iter().map(|clause| format!("{}{}", sign(clause.occurs), shown(&clause.query)));
                format!("({})", clauses.collect::<Vec<_>>().join(" "))
            }
        }
    }

    fn understood(text: &str, needs_all: bool) -> String {
        parse(text, needs_all).map_or_else(|error| format!("error: {error}"), |query| shown(&query))
    }

    #[test]
    fn queries_mean_what_they_mean_in_lucene() {
        for (text, expected) in [
            ("", "()"),
            ("rust", "rust"),
            ("*:*", "all"),
            ("a b", "(a b)"),
            ("a AND b", "(+a +b)"),
            ("a OR b AND c", "(a +b +c)"),
            ("a AND b OR c", "(+a +b c)"),
            ("a && b || c", "(+a +b c)"),
            ("+a -b c", "(+a -b c)"),
            ("a AND NOT b", "(+a -b)"),
            ("a !b", "(a -b)"),
            ("-b", "(-b)"),
            ("NOT b", "(-b)"),
            ("a AND-b", "(a AND-b)"),
            ("title:rust body:(actors +ring)", "(title:rust (body:actors +body:ring))"),
            ("title:(a body:b)", "(title:a body:b)"),
            ("\"in rust\"~3^2", "\"in rust\"~3^2"),
            ("title:\"a \\\" b\"", "title:\"a \" b\""),
            ("ru* r?st r\\*", "(pattern ru* pattern r?st r*)"),
            ("rust~ rust~1 rust~0.8 rusty~0.5", "(rust~2 rust~1 rust rusty~2)"),
            ("title:/ru[a-z]+\\/\\d/", "title:regex ru[a-z]+/\\d"),
            ("price:[10 TO 20}", "price:Included(\"10\") to Excluded(\"20\")"),
            ("price:{* TO \"a b\"]", "price:Open to Included(\"a b\")"),
            ("price:[* TO *] price:*", "(price:any price:any)"),
            ("at:[NOW-1DAY TO NOW]", "at:Included(\"NOW-1DAY\") to Included(\"NOW\")"),
            ("title:rust^=1.5", "title:rust^=1.5"),
            ("(a (b c))^2", "(a (b c))^2"),
            ("wi-fi a+b R&D what?! 3/4", "(wi-fi a+b R&D pattern what?! 3/4)"),
            ("a\u{3000}b\nc", "(a b c)"),
            ("ORDER ANDROID NOTE", "(ORDER ANDROID NOTE)"),
            ("12\\:30", "12:30"),
            ("a - b title: c", "(a - b title:c)"),
            ("+{!term f='a}'}b c", "(+_query_:{!term f='a}'}b c)"),
        ] {
            assert_eq!(understood(text, false), expected, "{text}");
        }
        for (text, expected) in [
            ("a b", "(+a +b)"),
            ("a OR b", "(a b)"),
            ("a b OR c", "(+a b c)"),
            ("a -b", "(+a -b)"),
            ("a AND b OR c", "(+a b c)"),
        ] {
            assert_eq!(understood(text, true), expected, "{text}");
        }
    }

    #[test]
    fn what_is_no_query_is_an_error_that_names_the_place() {
        for (text, at) in [
            ("(a", 3),
            ("a)", 2),
            ("a \"b", 3),
            ("a AND", 6),
            ("AND a", 5),
            ("OR", 3),
            ("a:", 3),
            ("[1 2]", 4),
            ("[1 TO 2", 8),
            ("[1 TO ]", 7),
            ("a^", 3),
            ("a^x", 3),
            ("a\\", 3),
            ("ru*~", 5),
            ("*:a", 4),
            ("{!term f=a b", 1),
            ("a^1.2.3", 8),
            ("~1", 1),
        ] {
            match parse(text, false) {
                Err(error) => assert_eq!(error.at, at, "{text}: {error}"),
                Ok(query) => panic!("{text}: {query:?}"),
            }
        }
        assert!(parse(&"(".repeat(10_000), false).is_err());
        assert!(parse(&"a ".repeat(CLAUSES_MAX + 1), false).unwrap_err().why.contains("clauses"));
        assert!(parse(&"a".repeat(QUERY_BYTES_MAX + 1), false).is_err());
    }

    proptest! {
        #[test]
        fn no_text_makes_it_panic(text in "[ab:()\\[\\]{}\"^~*?/\\\\+\\-!&|é 0-9.AND OR TO]{0,40}", needs_all: bool) {
            let _ = parse(&text, needs_all);
        }
    }
}
