//! The text of HTML. No tree is built.

use super::{Allowance, FileError, FileText};
use html5gum::{DefaultEmitter, Token, Tokenizer};

/// The HTML elements that can be inside a word.
const INLINE: [&str; 16] = [
    "a", "abbr", "b", "code", "em", "font", "i", "mark", "s", "small", "span", "strong", "sub", "sup", "u",
    "wbr",
];

pub(super) fn read(file: &mut FileText, html: &str, allowance: &Allowance) -> Result<(), FileError> {
    let mut emitter = DefaultEmitter::default();
    emitter.naively_switch_states(true);

    let mut open = String::new();
    for (number, token) in Tokenizer::new_with_emitter(html, emitter).flatten().enumerate() {
        allowance.check_time(number)?;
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
