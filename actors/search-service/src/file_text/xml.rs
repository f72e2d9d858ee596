//! Walks through XML, and reads its text or the metadata of an office file. No tree is built.

use super::{Allowance, FileError, FileText, too_much_text};
use quick_xml::XmlVersion;
use quick_xml::escape::resolve_predefined_entity;
use quick_xml::events::{BytesRef, BytesStart, Event};
use ringwork_search::limits::DOCUMENT_BYTES_MAX;
use ringwork_search::value::shown;
use std::collections::BTreeMap;

const DEPTH_MAX: usize = 1000;
/// The elements of office formats whose text is deleted, repeats other text, or is an encoded picture.
const HIDDEN: [&str; 5] = ["del", "moveFrom", "Fallback", "rPh", "binary-data"];

/// The start or end of an element.
pub(super) struct Tag<'a> {
    /// Without its prefix.
    pub(super) name: &'a str,
    /// The text since the tag before.
    pub(super) text_before: &'a str,
    /// The number of elements around it.
    pub(super) depth: usize,
    /// `None` at the end of an element.
    start: Option<&'a BytesStart<'a>>,
}

impl Tag<'_> {
    pub(super) fn is_start(&self) -> bool {
        self.start.is_some()
    }

    /// The attribute with this name and any prefix.
    pub(super) fn attribute(&self, name: &str) -> Option<String> {
        let mut attributes = self.start?.attributes();
        let attribute = attributes.with_checks(false).map_while(Result::ok).find(|attribute| {
            attribute.key.local_name().into_inner() == name && attribute.key.as_namespace_binding().is_none()
        })?;
        attribute.normalized_value(XmlVersion::Implicit1_0).ok().map(Into::into)
    }

    /// Adds a line for each of these attributes that it has.
    pub(super) fn push_attributes(&self, file: &mut FileText, names: &[&str]) -> Result<(), FileError> {
        let mut texts = names.iter().filter_map(|name| self.attribute(name)).filter(|text| !text.is_empty());
        texts.try_for_each(|text| file.push_line(&text))
    }

    /// Warns if it defines a label for list items that has a word, such as "Article 1".
    pub(super) fn check_list_label(&self, file: &mut FileText, names: &[&str]) {
        let has_word = |label: String| label.chars().filter(|letter| letter.is_alphabetic()).count() > 1;
        if names.iter().filter_map(|name| self.attribute(name)).any(has_word) {
            file.warn("the words in the labels of lists are not read");
        }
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
                    visit(Tag { name, text_before: &text, depth, start: Some(&start) })?;
                    hidden_from = (is_office && HIDDEN.contains(&name)).then_some(depth);
                }
                depth += 1;
                text.clear();
            }
            Event::End(end) => {
                depth = depth.saturating_sub(1);
                if hidden_from.is_none() {
                    visit(Tag {
                        name: end.local_name().into_inner(),
                        text_before: &text,
                        depth,
                        start: None,
                    })?;
                }
                hidden_from = hidden_from.filter(|from| *from < depth);
                text.clear();
            }
            Event::Text(_) if hidden_from.is_some() => {}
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

/// Adds the text of XML whose format is not known, so each tag ends a word.
pub(super) fn read(file: &mut FileText, xml: &str, allowance: &Allowance) -> Result<(), FileError> {
    walk(xml, false, allowance, |tag| file.push_line(tag.text_before))
}

/// Notes the metadata of an office file or a book. An element can be repeated, as for each keyword.
pub(super) fn read_metadata(file: &mut FileText, xml: &str, allowance: &Allowance) -> Result<(), FileError> {
    /// Each element with its field. OpenDocument calls the last editor the creator, so the first one comes first.
    const FIELDS: [(&str, &str); 7] = [
        ("initial-creator", "author"),
        ("creator", "author"),
        ("title", "title"),
        ("subject", "subject"),
        ("description", "description"),
        ("keywords", "keywords"),
        ("keyword", "keywords"),
    ];
    /// Deeper elements belong to the body of a flat OpenDocument file.
    const METADATA_DEPTH_MAX: usize = 3;

    let mut values = BTreeMap::<&str, String>::new();
    walk(xml, true, allowance, |tag| {
        let (known, text) = (FIELDS.iter().find(|(element, _)| *element == tag.name), tag.text_before.trim());
        if let Some((element, _)) = known.filter(|_| tag.depth <= METADATA_DEPTH_MAX && !text.is_empty()) {
            let value = values.entry(element).or_default();
            value.extend([if value.is_empty() { "" } else { ", " }, text]);
        }
        Ok(())
    })?;

    for (element, field) in FIELDS {
        file.note(field, values.get(element).map_or("", String::as_str));
    }
    Ok(())
}
