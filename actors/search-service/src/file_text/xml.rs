//! The text of XML, including that of office files. No tree is built.

use super::{Allowance, FileError, FileText, too_much_text};
use quick_xml::XmlVersion;
use quick_xml::escape::resolve_predefined_entity;
use quick_xml::events::{BytesRef, BytesStart, Event};
use ringwork_search::limits::DOCUMENT_BYTES_MAX;
use ringwork_search::value::shown;

const DEPTH_MAX: usize = 1000;
/// The elements of office formats that end a word: paragraphs, headings, spaces, comments and values of charts.
const ENDING_WORDS: [&str; 15] = [
    "p",
    "h",
    "br",
    "cr",
    "tab",
    "ptab",
    "rt",
    "s",
    "line-break",
    "note-citation",
    "creator",
    "date",
    "comment",
    "cm",
    "pt",
];
/// The elements of office formats whose text is deleted, or repeats other text.
const HIDDEN: [&str; 4] = ["tracked-changes", "moveFrom", "Fallback", "rPh"];

/// Which text of XML counts, and where its words end.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Words {
    EndAtTags,
    /// Office programs also put tags inside words.
    OfOpenDocument,
    /// The same. Besides, most elements hold settings and not text.
    OfOpenXml,
    /// The elements are the metadata of an office file.
    AreMetadata,
}

/// The start or end of an element.
pub(super) struct Tag<'a> {
    /// Without its prefix.
    pub(super) name: &'a str,
    /// The text since the tag before.
    pub(super) text_before: &'a str,
    /// `None` at the end of an element.
    start: Option<&'a BytesStart<'a>>,
}

impl Tag<'_> {
    pub(super) fn is_start(&self) -> bool {
        self.start.is_some()
    }

    pub(super) fn attribute(&self, name: &str) -> Option<String> {
        let attribute = self.start?.try_get_attribute(name).ok()??;
        attribute.normalized_value(XmlVersion::Implicit1_0).ok().map(Into::into)
    }

    /// The attribute `r:id`, with any prefix. In an office file it stands for another part.
    pub(super) fn relation(&self) -> Option<String> {
        let mut attributes = self.start?.attributes();
        let mut attributes = attributes.with_checks(false).map_while(Result::ok);
        attributes
            .find(|attribute| attribute.key.into_inner().ends_with(":id"))
            .map(|found| found.value.into())
    }
}

fn damaged(error: impl std::fmt::Display) -> FileError {
    FileError::Unreadable(format!("its XML is damaged: {error}"))
}

/// Calls `visit` for each tag. With `is_office`, it leaves out the elements that office programs do not show.
pub(super) fn walk(
    xml: &str,
    is_office: bool,
    allowance: &Allowance,
    mut visit: impl FnMut(Tag<'_>) -> Result<(), FileError>,
) -> Result<(), FileError> {
    let mut reader = quick_xml::Reader::from_str(xml);
    reader.config_mut().expand_empty_elements = true;

    let (mut text, mut depth, mut hidden_from) = (String::new(), 0, None);
    for number in 0.. {
        allowance.check_time(number)?;
        match reader.read_event().map_err(damaged)? {
            Event::Start(_) if depth >= DEPTH_MAX => {
                return Err(FileError::Refused(format!("its XML has more than {DEPTH_MAX} nested elements")));
            }
            Event::Start(start) => {
                let name = start.local_name().into_inner();
                if hidden_from.is_none() {
                    visit(Tag { name, text_before: &text, start: Some(&start) })?;
                    hidden_from = (is_office && HIDDEN.contains(&name)).then_some(depth);
                }
                depth += 1;
                text.clear();
            }
            Event::End(end) => {
                depth = depth.saturating_sub(1);
                if hidden_from.is_none() {
                    visit(Tag { name: end.local_name().into_inner(), text_before: &text, start: None })?;
                }
                hidden_from = hidden_from.filter(|from| *from < depth);
                text.clear();
            }
            Event::Text(part) => append(&mut text, &part)?,
            Event::CData(part) => append(&mut text, &part)?,
            Event::GeneralRef(reference) => append(&mut text, &resolved(&reference)?)?,
            Event::Eof => break,
            _ => {}
        }
    }
    if depth == 0 { Ok(()) } else { Err(damaged("it ends inside an element")) }
}

fn append(text: &mut String, part: &str) -> Result<(), FileError> {
    if text.len() + part.len() > DOCUMENT_BYTES_MAX {
        return Err(too_much_text());
    }
    text.push_str(part);
    Ok(())
}

/// A document's own entities can name local files, or expand to gigabytes.
fn resolved(reference: &BytesRef<'_>) -> Result<String, FileError> {
    let letter = reference.resolve_char_ref().map_err(damaged)?.map(String::from);
    letter.or_else(|| resolve_predefined_entity(reference).map(str::to_owned)).ok_or_else(|| {
        FileError::Unreadable(format!(
            "its XML uses the entity {:?}; write its text instead",
            shown(reference)
        ))
    })
}

pub(super) fn read(
    file: &mut FileText,
    xml: &str,
    words: Words,
    allowance: &Allowance,
) -> Result<(), FileError> {
    walk(xml, words != Words::EndAtTags, allowance, |tag| {
        match (words, tag.name) {
            (Words::AreMetadata, "creator" | "initial-creator") => file.note("author", tag.text_before),
            (Words::AreMetadata, "keyword") => file.note("keywords", tag.text_before),
            (Words::AreMetadata, name) => file.note(name, tag.text_before),
            (Words::OfOpenXml, "t" | "text" | "v") if !tag.is_start() => file.push_words(tag.text_before)?,
            (Words::OfOpenXml, _) => {}
            (Words::EndAtTags | Words::OfOpenDocument, _) => file.push_words(tag.text_before)?,
        }
        if words == Words::EndAtTags || ENDING_WORDS.contains(&tag.name) {
            file.end_line();
        }
        Ok(())
    })
}
