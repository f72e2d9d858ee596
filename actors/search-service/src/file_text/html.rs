//! The text of HTML. No tree is built.

use super::{Allowance, FileError, FileText};
use html5gum::{StartTag, Token, Tokenizer, naive_next_state};

/// The HTML elements that can be inside a word.
const INLINE: [&str; 30] = [
    "a", "abbr", "acronym", "b", "bdi", "bdo", "big", "cite", "code", "data", "dfn", "em", "font", "i",
    "ins", "kbd", "mark", "nobr", "s", "samp", "small", "span", "strike", "strong", "sub", "sup", "tt", "u",
    "var", "wbr",
];
/// These contain markup for readers without scripts, frames or plug-ins, as this one is.
const FALLBACKS: [&str; 4] = ["noscript", "noframes", "noembed", "iframe"];
/// The types of `input` whose value is not shown.
const HIDDEN_INPUTS: [&str; 4] = ["hidden", "password", "checkbox", "radio"];

pub(super) fn read(file: &mut FileText, html: &str, allowance: &Allowance) -> Result<(), FileError> {
    let (mut tokens, mut open, mut is_in_picture) = (Tokenizer::new(html), String::new(), false);
    for number in 0.. {
        allowance.check_time(number)?;
        let Some(Ok(token)) = tokens.next() else { break };
        match token {
            Token::StartTag(tag) => {
                let before = std::mem::replace(&mut open, String::from_utf8_lossy(&tag.name).into_owned());
                let is_footnote = matches!((&*before, &*open), ("sup", "a") | ("a", "sup"));
                read_attributes(file, &open, &tag)?;
                if is_footnote || !INLINE.contains(&&*open) {
                    file.end_line();
                }

                // A script has no tags within it. But in XHTML, `<script/>` is already at its end.
                if tag.self_closing {
                    open.clear();
                } else if let Some(state) =
                    naive_next_state(&tag.name).filter(|_| !FALLBACKS.contains(&&*open))
                {
                    tokens.set_state(state);
                }
                is_in_picture |= open == "svg";
            }
            Token::EndTag(tag) => {
                let name = String::from_utf8_lossy(&tag.name);
                open.clear();
                is_in_picture &= name != "svg";
                if !INLINE.contains(&&*name) {
                    file.end_line();
                }
            }
            Token::String(text) => match &*open {
                "script" | "style" | "annotation" => {}
                "title" if !is_in_picture => file.note("title", &String::from_utf8_lossy(&text)),
                _ => file.push_words(&String::from_utf8_lossy(&text))?,
            },
            // In XHTML and SVG this is text.
            Token::Comment(comment) => {
                if let Some(text) = String::from_utf8_lossy(&comment).strip_prefix("[CDATA[") {
                    file.push_words(text.strip_suffix("]]").unwrap_or(&format!("{text}>")))?;
                }
            }
            _ => {}
        }
    }
    Ok(())
}

fn read_attributes(file: &mut FileText, element: &str, tag: &StartTag<()>) -> Result<(), FileError> {
    let attribute =
        |name: &str| tag.attributes.get(name.as_bytes()).map(|value| String::from_utf8_lossy(value));
    if let ("meta", Some(name), Some(value)) = (element, attribute("name"), attribute("content")) {
        file.note(&name, &value);
    }
    if attribute("srcdoc").is_some() {
        file.warn("a page in the attribute srcdoc is not read");
    }

    let is_hidden = || attribute("type").is_some_and(|kind| HIDDEN_INPUTS.contains(&&*kind.to_lowercase()));
    let shown = match element {
        "img" | "area" => attribute("alt"),
        "optgroup" | "option" => attribute("label"),
        "input" | "textarea" if !is_hidden() => {
            attribute("value").filter(|text| !text.is_empty()).or_else(|| attribute("placeholder"))
        }
        _ => None,
    };
    shown.map_or(Ok(()), |text| file.push_line(&text))
}
