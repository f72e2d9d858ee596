//! Local parameters, as in `{!edismax qf='title^2 body' v=$text}`. They choose the parser of a query, and tag filters
//! and facets. A search has only the text of its queries, so parameters of the request also reach the index this way.

use crate::value::shown;

/// The most parameters between the braces.
const PARAMETERS_MAX: usize = 256;

/// The value of a local parameter.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Given {
    Text(String),
    /// `$name`.
    Parameter(String),
}

/// Local parameters. The name of the parser is the parameter `type`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Local(Vec<(String, Given)>);

impl Local {
    /// Reads the local parameters with which a text begins, and returns the rest.
    pub fn split(text: &str) -> Result<(Self, &str), String> {
        let Some(mut rest) = text.strip_prefix("{!") else { return Ok((Self::default(), text)) };
        let mut all = Vec::new();
        while all.len() <= PARAMETERS_MAX {
            rest = rest.trim_start();
            if let Some(rest) = rest.strip_prefix('}') {
                return Ok((Self(all), rest));
            }

            let (name, after) = until(rest, |next| next.is_whitespace() || "=}".contains(next));
            if name.is_empty() {
                return Err(format!("the local parameters of {:?} are not closed with }}", shown(text)));
            }
            let Some(value) = after.strip_prefix('=') else {
                all.push(("type".to_owned(), Given::Text(name.to_owned())));
                rest = after;
                continue;
            };
            let (value, after) =
                given(value).ok_or_else(|| format!("the quote after {}= is not closed", shown(name)))?;
            all.push((name.to_owned(), value));
            rest = after;
        }
        Err(format!("more than {PARAMETERS_MAX} local parameters"))
    }

    /// Replaces each `$name` by the value that `outer` has for it. Without one, the parameter is left out.
    pub fn resolved(self, outer: impl Fn(&str) -> Option<String>) -> Self {
        let resolve = |(name, given)| match given {
            Given::Parameter(other) => Some((name, Given::Text(outer(&other)?))),
            text => Some((name, text)),
        };
        Self(self.0.into_iter().filter_map(resolve).collect())
    }

    /// Adds a parameter.
    pub fn push(&mut self, name: &str, value: &str) {
        self.0.push((name.to_owned(), Given::Text(value.to_owned())));
    }

    /// Removes a parameter, and returns its value.
    pub fn take(&mut self, name: &str) -> Option<String> {
        let value = self.all(name).next().map(str::to_owned);
        self.0.retain(|(other, _)| other != name);
        value
    }

    /// All names with their values.
    pub fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().filter_map(|(name, given)| match given {
            Given::Text(text) => Some((name.as_str(), text.as_str())),
            Given::Parameter(_) => None,
        })
    }

    /// The values of a parameter.
    pub fn all<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a str> {
        self.pairs().filter(move |(other, _)| *other == name).map(|(_, value)| value)
    }

    /// The text of a query with these parameters.
    pub fn before(&self, query: &str) -> String {
        let pair = |(name, value): (&str, &str)| {
            format!("{name}='{}'", value.replace('\\', "\\\\").replace('\'', "\\'"))
        };
        let pairs: Vec<String> = self.pairs().map(pair).collect();
        if pairs.is_empty() { query.to_owned() } else { format!("{{!{}}}{query}", pairs.join(" ")) }
    }
}

/// The names of the parameters that a text may refer to with `=$name`.
pub fn references(text: &str) -> impl Iterator<Item = &str> {
    let is_end = |next: char| !next.is_alphanumeric() && !"_.-".contains(next);
    text.split("=$").skip(1).map(move |rest| until(rest, is_end).0).filter(|name| !name.is_empty())
}

fn until(text: &str, is_end: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(is_end).unwrap_or(text.len()))
}

/// A value, and what follows it. `None` if its quote is not closed.
fn given(text: &str) -> Option<(Given, &str)> {
    let Some(quote) = text.chars().next().filter(|first| "'\"".contains(*first)) else {
        let (value, rest) = until(text, |next| next.is_whitespace() || next == '}');
        let name = value.strip_prefix('$').map(|name| Given::Parameter(name.to_owned()));
        return Some((name.unwrap_or_else(|| Given::Text(value.to_owned())), rest));
    };

    let (mut letters, mut value) = (text[1..].chars(), String::new());
    loop {
        match letters.next()? {
            '\\' => value.push(letters.next()?),
            letter if letter == quote => return Some((Given::Text(value), letters.as_str())),
            letter => value.push(letter),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_read_and_written() {
        let (local, rest) = Local::split(r#"{!edismax qf="a b" mm='it\'s}' v=$text x=$none}rest"#).unwrap();
        let local = local.resolved(|name| (name == "text").then(|| "c:\\d".to_owned()));
        let expected = [("type", "edismax"), ("qf", "a b"), ("mm", "it's}"), ("v", "c:\\d")];
        assert_eq!((local.pairs().collect::<Vec<_>>(), rest), (expected.to_vec(), "rest"));
        assert_eq!(Local::split(&local.before("rest")), Ok((local, "rest")));

        for wrong in ["{!", "{!a b='c}", "{!=}", "{!a=b"] {
            assert!(Local::split(wrong).is_err(), "{wrong}");
        }
    }
}
