//! Prepares what a person has typed for the query parser. Times, links, paths and addresses would be read as Lucene's
//! syntax or as several words, so they are put into quotes. The rest of the syntax keeps its meaning.

use ringwork_search::limits::FIELD_NAME_BYTES_MAX;

/// A colon is an operator only after a name for which `is_field` holds.
pub(super) fn as_query(typed: &str, is_field: impl Fn(&str) -> bool) -> String {
    let (mut query, mut rest, mut groups) = (String::new(), typed, 0);
    while !rest.is_empty() {
        let word = rest.trim_start_matches(|sign: char| sign.is_whitespace() || "()+-!".contains(sign));
        let before = &rest[..rest.len() - word.len()];
        groups = (groups + before.matches('(').count()).saturating_sub(before.matches(')').count());
        query.push_str(before);

        // Without a bound, each word would search the whole rest for a colon.
        let start = &word[..word.floor_char_boundary(FIELD_NAME_BYTES_MAX + 1)];
        let name = start.split_once(':').map(|(name, _)| name).filter(|name| *name == "*" || is_field(name));
        let length = match name.map(|name| name.len() + 1).or_else(|| enclosed_bytes(word)) {
            Some(length) => {
                query.push_str(&word[..length]);
                length
            }
            None => {
                let word = &word[..word_bytes(word, groups)];
                query.push_str(&as_text(word));
                word.len()
            }
        };
        rest = &word[length..];
    }
    if query.trim().is_empty() { typed.to_owned() } else { query }
}

/// The length of the phrase, range or regular expression that a text begins with. `filter` has its own group.
fn enclosed_bytes(text: &str) -> Option<usize> {
    if text.starts_with("filter(") {
        return Some("filter".len());
    }
    let ends: &[char] = match text.chars().next()? {
        '"' => &['"'],
        '/' => &['/'],
        '[' | '{' => &[']', '}'],
        _ => return None,
    };

    // The parser says what is wrong with one that is not closed. A slash within a word belongs to a path.
    let end = unescaped(text).skip(1).find(|(_, letter)| ends.contains(letter)).map(|(place, _)| place + 1);
    let is_path =
        |end: usize| text[end..].starts_with(|next: char| !next.is_whitespace() && !")^".contains(next));
    if text.starts_with('/') { end.filter(|end| !is_path(*end)) } else { end.or(Some(text.len())) }
}

/// The characters that no backslash escapes, with their places.
fn unescaped(text: &str) -> impl Iterator<Item = (usize, char)> {
    let mut is_escaped = false;
    text.char_indices().filter(move |(_, letter)| {
        let counts = !is_escaped;
        is_escaped = counts && *letter == '\\';
        counts
    })
}

/// A word ends before a space, or before the parenthesis that closes one of the open `groups`.
fn word_bytes(text: &str, groups: usize) -> usize {
    let mut own = 0;
    let end = unescaped(text).find(|(_, letter)| {
        own += i32::from(*letter == '(') - i32::from(*letter == ')');
        letter.is_whitespace() || own < 0 && groups > 0
    });
    end.map_or(text.len(), |(place, _)| place)
}

fn as_text(word: &str) -> String {
    let quoted = |text: &str| format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""));
    let is_plain = |text: &str| text.chars().all(char::is_alphanumeric);
    let asked = word.trim_end_matches(['?', '!', '.']);
    match &word[asked.len()..] {
        _ if unescaped(word).any(|(_, letter)| ":/@=".contains(letter)) && !word.contains('*') => {
            quoted(word)
        }
        _ if unescaped(word).any(|(_, letter)| letter == ':') => quoted(word),
        end if !end.contains('?') => word.to_owned(),
        // It follows a group or a phrase.
        _ if asked.is_empty() => String::new(),
        _ if !is_plain(asked) => word.to_owned(),
        // It ends a question, or is a wildcard.
        end if end.chars().all(|sign| sign == '?') => format!("({} OR {word})", quoted(asked)),
        _ => quoted(asked),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn query(typed: &str) -> String {
        as_query(typed, |name| ["message", "at"].contains(&name))
    }

    #[test]
    fn times_links_and_paths_are_text() {
        for (typed, expected) in [
            ("at 10:30", r#"at "10:30""#),
            ("Note: call :)", r#""Note:" call ":)""#),
            ("+(http://a.b/c_(d)?e=1 OR message:9:15)", r#"+("http://a.b/c_(d)?e=1" OR message:"9:15")"#),
            (r"/usr/bin C:\temp", r#""/usr/bin" "C:\\temp""#),
            ("are you?", r#"are ("you" OR you?)"#),
            (r#""lunch"? there?! ann@b.c"#, r#""lunch" "there" "ann@b.c""#),
        ] {
            assert_eq!(query(typed), expected);
        }
    }

    #[test]
    fn the_syntax_stays() {
        for typed in [
            "*:* -message:(a OR b*) te?t~1",
            r#""at 10:30"~2 10\:30 /a:b c/^2 filter(message:a)"#,
            "at:[2026-01-01T10:30:00Z TO NOW/DAY}",
            "\"open 1:2",
        ] {
            assert_eq!(query(typed), typed);
        }
    }
}
