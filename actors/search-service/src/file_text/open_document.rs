//! OpenDocument: texts, sheets, slides and drawings. Headers and footers are in the master pages, and each chart or
//! formula is a document in a folder of its own.

use super::archive::{Archive, FILES_MAX};
use super::xml::{Tag, read_metadata, walk};
use super::{Allowance, FileError, FileText, NO_RESULTS};
use std::collections::BTreeSet;

/// The elements that end a word within a paragraph. Outside of paragraphs, all do.
const ENDING_WORDS: [&str; 16] = [
    "p",
    "h",
    "s",
    "tab",
    "line-break",
    "note-citation",
    "ruby-text",
    "creator",
    "date",
    "title",
    "desc",
    "mi",
    "mn",
    "mtext",
    "number",
    "frame",
];
/// The sections of a document with the text of its pages. The others have settings, styles and scripts.
const BODY: &str = "body";
const MASTER_PAGES: &str = "master-styles";
/// In a master page, these fields have only sample values.
const FIELDS: [&str; 4] = ["page-count", "sheet-name", "date", "time"];
const CELL_VALUES: [&str; 5] = ["string-value", "value", "date-value", "time-value", "boolean-value"];

pub(super) fn read(file: &mut FileText, archive: &mut Archive<'_>) -> Result<(), FileError> {
    let mut document = Document::default();
    let content = archive.text(file, "content.xml")?;
    document.read_section(file, &content, BODY, archive.allowance)?;
    if archive.has("styles.xml") {
        let styles = archive.text(file, "styles.xml")?;
        document.read_section(file, &styles, MASTER_PAGES, archive.allowance)?;
    }
    if archive.has("meta.xml") {
        let metadata = archive.text(file, "meta.xml")?;
        read_metadata(file, &metadata, archive.allowance)?;
    }

    for name in archive.names.clone().iter().filter(|name| name.ends_with("/content.xml")) {
        let content = archive.text(file, name)?;
        Document::default().read_section(file, &content, BODY, archive.allowance)?;
    }
    for link in document.objects {
        if !archive.has(&format!("{link}/content.xml")) {
            archive.read_file(file, &link)?;
        }
    }
    Ok(())
}

/// Reads a document that is one XML file, such as `.fodt`.
pub(super) fn read_flat(file: &mut FileText, xml: &str, allowance: &Allowance) -> Result<(), FileError> {
    let mut document = Document::default();
    document.read_section(file, xml, BODY, allowance)?;
    document.read_section(file, xml, MASTER_PAGES, allowance)?;
    file.skipped.extend(document.objects);
    read_metadata(file, xml, allowance)
}

#[derive(Default)]
struct Document {
    /// The element in the body, if that is `text` or `spreadsheet`.
    kind: String,
    used_master_pages: BTreeSet<String>,
    /// The links to inserted files.
    objects: BTreeSet<String>,
    /// What the attributes of the current cell say, as long as it has shown no text.
    cell: Option<Cell>,
    /// The id of the tracked change that was declared last, and the ids of those that are deletions.
    change: Option<String>,
    deletions: BTreeSet<String>,
    /// The deletion that the current text belongs to. Flat files have such text in its place.
    open_deletion: Option<String>,
}

enum Cell {
    Value(String),
    FormulaWithoutResult,
}

impl Document {
    fn read_section(
        &mut self,
        file: &mut FileText,
        xml: &str,
        section: &str,
        allowance: &Allowance,
    ) -> Result<(), FileError> {
        let (mut hidden_from, mut open_paragraphs) = (None, 0_usize);
        walk(xml, true, allowance, |tag| {
            self.note_links(&tag)?;
            match tag.name {
                "list-level-style-number" | "outline-level-style" => {
                    tag.check_list_label(file, &["num-prefix", "num-suffix"])
                }
                // The name of a trend line is in its style.
                "chart-properties" if section == BODY => tag.push_attributes(file, &["regression-name"])?,
                _ => {}
            }
            if let Some(from) = hidden_from {
                hidden_from = (from < tag.depth).then_some(from);
                return Ok(());
            }

            if self.open_deletion.is_none() {
                file.push_words(tag.text_before)?;
            }
            self.note_changes(&tag);
            if open_paragraphs == 0 || ENDING_WORDS.contains(&tag.name) {
                file.end_line();
            }
            if tag.is_start() && self.hides(&tag, section) {
                hidden_from = Some(tag.depth);
                return Ok(());
            }

            if let "p" | "h" = tag.name {
                open_paragraphs = open_paragraphs.saturating_add_signed(if tag.is_start() { 1 } else { -1 });
            }
            self.read_attributes(file, &tag)
        })
    }

    fn note_links(&mut self, tag: &Tag<'_>) -> Result<(), FileError> {
        match tag.name {
            "style" | "page" => self.used_master_pages.extend(tag.attribute("master-page-name")),
            "object" | "object-ole" => self.objects.extend(tag.attribute("href")),
            _ => {}
        }
        if self.used_master_pages.len().max(self.objects.len()) > FILES_MAX {
            return Err(FileError::Refused(format!("it has more than {FILES_MAX} objects or master pages")));
        }
        Ok(())
    }

    fn note_changes(&mut self, tag: &Tag<'_>) {
        let deletion = || tag.attribute("change-id").filter(|id| self.deletions.contains(id));
        match tag.name {
            "changed-region" => self.change = tag.attribute("id"),
            "deletion" => self.deletions.extend(self.change.take()),
            "change-start" if self.open_deletion.is_none() => self.open_deletion = deletion(),
            "change-end" if self.open_deletion == deletion() => self.open_deletion = None,
            _ => {}
        }
    }

    /// Whether nothing in the element is shown as a part of this section.
    fn hides(&self, tag: &Tag<'_>, section: &str) -> bool {
        match tag.name {
            "settings" | "scripts" | "styles" | "automatic-styles" | "index-title-template" => true,
            "tracked-changes" => self.kind != "text",
            "page-number" | "creator-initials" => true,
            // The source of a formula.
            "annotation" => tag.attribute("encoding").is_some(),
            "deletion" | "change-info" => true,
            BODY | MASTER_PAGES | "meta" if tag.depth == 1 => tag.name != section,
            _ if section == BODY => false,

            // A text also reaches its master pages through styles and through each other.
            "master-page" if self.kind != "text" => {
                tag.attribute("name").is_none_or(|name| !self.used_master_pages.contains(&name))
            }
            // Such a frame is a placeholder, as for the title of a slide.
            "frame" => tag.attribute("class").is_some(),
            "handout-master" => true,
            name => FIELDS.contains(&name) || tag.attribute("display").is_some_and(|is| is == "false"),
        }
    }

    fn read_attributes(&mut self, file: &mut FileText, tag: &Tag<'_>) -> Result<(), FileError> {
        if !tag.text_before.trim().is_empty() {
            self.cell = None;
        }

        match tag.name {
            "text" | "spreadsheet" if tag.depth == 2 => self.kind = tag.name.to_owned(),
            "table" if self.kind == "spreadsheet" => tag.push_attributes(file, &["name"])?,
            // Some libraries write the value of a cell, but not the text that shows it.
            "table-cell" if tag.is_start() => {
                let value = CELL_VALUES.iter().find_map(|name| tag.attribute(name)).map(Cell::Value);
                self.cell = value.or_else(|| tag.attribute("formula").map(|_| Cell::FormulaWithoutResult));
            }
            // The result of a formula can be an empty paragraph.
            "p" => drop(self.cell.take_if(|cell| matches!(cell, Cell::FormulaWithoutResult))),
            "table-cell" => match self.cell.take() {
                Some(Cell::Value(value)) => file.push_line(&value)?,
                Some(Cell::FormulaWithoutResult) => file.warn(NO_RESULTS),
                None => {}
            },
            "help-message" | "error-message" => tag.push_attributes(file, &["title"])?,
            "text" | "textarea" | "combobox" | "option" | "button" | "checkbox" | "radio" | "fixed-text"
            | "frame" | "date" => {
                tag.push_attributes(file, &["label", "current-value"])?;
            }
            _ => {}
        }
        Ok(())
    }
}
