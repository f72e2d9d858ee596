//! The text of HTML. No tree is built.

use super::{Allowance, FileError, FileText};
use html5gum::{Token, Tokenizer, naive_next_state};

/// The HTML elements that can be inside a word.
const INLINE: [&str; 16] = [
    "a", "abbr", "b", "code", "em", "font", "i", "mark", "s", "small", "span", "strong", "sub", "sup", "u",
    "wbr",
];

pub(super) fn read(file: &mut FileText, html: &str, allowance: &Allowance) -> Result<(), FileError> {
    let (mut tokens, mut open) = (Tokenizer::new(html), String::new());
    for number in 0.. {
        allowance.check_time(number)?;
        let Some(Ok(token)) = tokens.next() else { break };
        match token {
            Token::StartTag(tag) => {
                open = String::from_utf8_lossy(&tag.name).into_owned();
                let attribute =
                    |name: &[u8]| tag.attributes.get(name).map(|value| String::from_utf8_lossy(value));
                if let ("meta", Some(name), Some(value)) = (&*open, attribute(b"name"), attribute(b"content"))
                {
                    file.note(&name, &value);
                }
                if !INLINE.contains(&&*open) {
                    file.end_line();
                }

                // A script has no tags within it. But in XHTML, `<script/>` is already at its end.
                if tag.self_closing {
                    open.clear();
                } else if let Some(state) = naive_next_state(&tag.name) {
                    tokens.set_state(state);
                }
            }
            Token::EndTag(tag) => {
                open.clear();
                if !INLINE.contains(&&*String::from_utf8_lossy(&tag.name)) {
                    file.end_line();
                }
            }
            Token::String(text) => match &*open {
                "script" | "style" | "noscript" | "iframe" => {}
                "title" => file.note("title", &String::from_utf8_lossy(&text)),
                _ => file.push_words(&String::from_utf8_lossy(&text))?,
            },
            _ => {}
        }
    }
    Ok(())
}
